//! Prefixes each line of a chunk's output with the chunk's row or number, for `--label`.

use std::io::{self, Write};

use client::LoadedTable;
use client::escape::printable;

/// Maximum number of bytes buffered for one line. A longer line is written in parts, without
/// waiting for its end.
const LINE_SIZE_MAX: usize = 64 << 10;

/// Labels one stream of a chunk. Output arrives in pieces; a line is written when it is complete,
/// so that the lines of several streams do not mix on a terminal. A progress bar completes its line
/// with a carriage return, and each new state of the bar gets the label again.
#[derive(Clone, Default)]
pub struct LineLabel {
    /// The prefix of each line. If it is empty, the output is passed on unchanged.
    text: Vec<u8>,
    /// Labeled output that has not been written yet.
    held: Vec<u8>,
    /// The last byte of an incomplete line; `None` at the start of a line.
    last_byte: Option<u8>,
}

impl LineLabel {
    /// Creates the label for a chunk. `table` is `None` if lines get no labels.
    pub fn new(table: Option<&LoadedTable>, chunk: u64) -> Self {
        let name = table.map(|table| {
            table
                .name(chunk)
                .map_or(chunk.to_string(), |name| printable(&name))
        });
        Self {
            text: name.map_or(Vec::new(), |name| format!("{name}: ").into_bytes()),
            ..Self::default()
        }
    }

    /// Begins the label with the name of a stage, if there is a label and a name.
    pub fn of_stage(mut self, stage: Option<&String>) -> Self {
        if let Some(stage) = stage.filter(|stage| !stage.is_empty() && !self.text.is_empty()) {
            self.text.splice(..0, format!("{stage}/").bytes());
        }
        self
    }

    /// Returns a writer that labels lines and passes them on to `to`.
    pub fn writer<'a>(&'a mut self, to: &'a mut dyn Write) -> LabelWriter<'a> {
        LabelWriter { label: self, to }
    }

    /// Ends the last line, so that the next output begins a new one.
    pub fn finish(&mut self, to: &mut dyn Write) -> io::Result<()> {
        if self.last_byte.take().is_some() {
            self.held.push(b'\n');
        }
        to.write_all(&std::mem::take(&mut self.held))?;
        to.flush()
    }
}

pub struct LabelWriter<'a> {
    label: &'a mut LineLabel,
    to: &'a mut dyn Write,
}

impl Write for LabelWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let LineLabel {
            text,
            held,
            last_byte,
        } = &mut *self.label;
        if text.is_empty() {
            return self.to.write(bytes);
        }

        for line in bytes.split_inclusive(ends_line) {
            let overwrites = *last_byte == Some(b'\r') && !ends_line(&line[0]);
            if last_byte.is_none() || overwrites {
                held.extend_from_slice(text);
            }
            held.extend_from_slice(line);
            *last_byte = line.last().copied().filter(|byte| *byte != b'\n');
        }

        let complete = held.iter().rposition(ends_line).map_or(0, |at| at + 1);
        let ready = if held.len() - complete > LINE_SIZE_MAX {
            held.len()
        } else {
            complete
        };
        self.to.write_all(&held[..ready])?;
        held.drain(..ready);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

pub fn ends_line(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the output after each piece, and after the end.
    fn written(label: &mut LineLabel, pieces: &[&str]) -> Vec<String> {
        let mut texts = Vec::new();
        let mut take = |to: Vec<u8>| texts.push(String::from_utf8(to).unwrap());
        for piece in pieces {
            let mut to = Vec::new();
            label.writer(&mut to).write_all(piece.as_bytes()).unwrap();
            take(to);
        }
        let mut to = Vec::new();
        label.finish(&mut to).unwrap();
        take(to);
        texts
    }

    #[test]
    fn each_line_has_a_label_however_it_arrives() {
        let mut label = LineLabel::new(Some(&LoadedTable::default()), 12);
        assert_eq!(
            written(&mut label, &["a\nb", "c", "\n\n"]),
            ["12: a\n", "", "12: bc\n12: \n", ""]
        );
        assert_eq!(written(&mut label, &["no end"]), ["", "12: no end\n"]);
        assert_eq!(written(&mut label, &[""]), ["", ""]);
    }

    #[test]
    fn a_progress_bar_keeps_its_label() {
        let mut label = LineLabel::new(Some(&LoadedTable::default()), 1);
        assert_eq!(
            written(&mut label, &["\r5%", "\r9%", "\r", "\na\r\n"]),
            ["1: \r", "1: 5%\r", "1: 9%\r", "\n1: a\r\n", ""]
        );
    }

    #[test]
    fn without_a_label_nothing_changes() {
        assert_eq!(
            written(&mut LineLabel::new(None, 12), &["a\nb", "c"]),
            ["a\nb", "c", ""]
        );
    }

    #[test]
    fn the_beginning_of_a_very_long_line_is_not_held_back() {
        let long = "x".repeat(LINE_SIZE_MAX);
        let written = written(
            &mut LineLabel::new(Some(&LoadedTable::default()), 1),
            &[&long, "y\nz"],
        );
        assert_eq!(
            written,
            [format!("1: {long}"), "y\n".into(), "1: z\n".into()]
        );
    }
}
