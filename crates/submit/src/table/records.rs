//! Splits the text of a sheet into records, by RFC 4180 with any separator.
//!
//! The `csv` package never reports a misplaced quote: it drops the quote, or joins the rest of the
//! file into one cell. Here both are errors.

use std::borrow::Cow;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum QuoteError {
    #[error("the quote in line {line} is never closed")]
    Unclosed { line: usize },
    #[error(
        "a quoted value in line {line} is followed by more text. Separate values by commas, \
         semicolons or tabs, and write a quote inside quotes twice"
    )]
    TextAfter { line: usize },
}

/// One row of a sheet.
#[derive(Clone, Debug)]
pub(super) struct Record<'a> {
    /// The number of its first line, from 1.
    pub line: usize,
    pub cells: Vec<Cow<'a, str>>,
}

impl Record<'_> {
    /// The cells that are not blank, without the white space around them.
    pub(super) fn filled(&self) -> impl Iterator<Item = &str> {
        let cells = self.cells.iter().map(|cell| cell.trim());
        cells.filter(|cell| !cell.is_empty())
    }

    /// Returns true if the cells are equal, apart from the byte order mark of a joined file.
    pub(super) fn repeats(&self, other: &Self) -> bool {
        let cells = self.cells.iter();
        cells
            .map(|cell| cell.trim_start_matches('\u{feff}'))
            .eq(&other.cells)
    }
}

/// The records of a text that have a filled cell. There are none after an error.
#[derive(Clone)]
pub(super) struct Records<'a> {
    pub rest: &'a str,
    /// The number of the line at which `rest` begins.
    pub line: usize,
    pub separator: char,
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, QuoteError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            match self.record() {
                Ok(record) if record.filled().next().is_none() => {}
                read => return Some(read.inspect_err(|_| self.rest = "")),
            }
        }
        None
    }
}

impl<'a> Records<'a> {
    fn record(&mut self) -> Result<Record<'a>, QuoteError> {
        let line = self.line;
        let mut cells = Vec::new();
        loop {
            cells.push(self.cell()?);

            let mut characters = self.rest.chars();
            match characters.next() {
                None | Some('\n') => {
                    self.rest = characters.as_str();
                    self.line += 1;
                    return Ok(Record { line, cells });
                }
                Some(next) if next == self.separator => {
                    self.rest = characters.as_str().trim_start_matches(' ');
                }
                Some(_) => return Err(QuoteError::TextAfter { line }),
            }
        }
    }

    fn cell(&mut self) -> Result<Cow<'a, str>, QuoteError> {
        let Some(inside) = self.rest.strip_prefix('"') else {
            let end = self.rest.find([self.separator, '\n']);
            let (cell, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
            self.rest = rest;
            return Ok(cell.into());
        };

        let mut length = 0;
        loop {
            let quote = inside[length..].find('"');
            length += quote.ok_or(QuoteError::Unclosed { line: self.line })?;
            if !inside[length..].starts_with("\"\"") {
                break;
            }
            length += 2;
        }

        let cell = &inside[..length];
        self.rest = inside[length + 1..].trim_start_matches(' ');
        self.line += cell.matches('\n').count();
        Ok(cell.replace("\"\"", "\"").into())
    }
}
