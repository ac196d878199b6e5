//! Reads a sheet: a header and rows, whose cells are separated by commas, semicolons or tabs.
//!
//! Each separator gives one reading, and the readings are ranked by their headers alone. Only the
//! best are read further, so a malformed row is an error, and never selects another separator. If
//! they give different rows, the sheet is refused.
//!
//! A title looks like the header of a single column with notes beside its values, and a line of
//! metadata like a header that leaves columns unnamed. Only a column that the command uses decides
//! between them.

use std::cmp::Reverse;
use std::path::Path;

use super::Cells;
use super::records::{QuoteError, Record, Records};

const SEPARATORS: [char; 3] = [',', ';', '\t'];
/// Stands for a separator that does not occur in the text. No decoded text has this character.
const NO_SEPARATOR: char = '\0';

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum SheetError {
    #[error(transparent)]
    Quote(#[from] QuoteError),
    #[error(
        "line {line} has {values} values, but the header in line {header} has {columns}{}",
        if *.values > *.columns { MORE_VALUES } else { FEWER_VALUES }
    )]
    ValueCount {
        line: usize,
        values: usize,
        header: usize,
        columns: usize,
    },
    #[error(
        "line {line} can be split at {one:?} or at {other:?}. Name the separator in a new first \
         line: sep={other}"
    )]
    Ambiguous { line: usize, one: char, other: char },
    #[error("line {line} repeats the header. If files were joined, keep only the first header")]
    RepeatedHeader { line: usize },
}

const MORE_VALUES: &str = ". Put quotes around a value that contains the separator, and name every \
                           column (in R: row.names = FALSE)";
const FEWER_VALUES: &str = ". Complete the row, or delete the lines above the real header";

/// Why another line could be the header, if the command uses none of the columns.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum HeaderDoubt {
    #[error(
        "line {first} could be the header, or a title above the header in line {header}. Use a \
         column in the command, for example as an argument: {{NAME}}. Or, if it is a title, delete it"
    )]
    Title { first: usize, header: usize },
    #[error(
        "line {header} has no name for column {column}, so it may not be the header. Name the column, \
         delete the lines above the header, or use a column in the command, for example as an \
         argument: {{NAME}}"
    )]
    Unnamed { header: usize, column: usize },
}

#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Sheet {
    /// The filled cells above the header.
    pub title: Vec<String>,
    pub cells: Cells,
    /// If set, the job must be refused.
    pub doubt: Option<HeaderDoubt>,
}

/// A sheet, split by one separator.
struct Reading<'a> {
    records: Records<'a>,
    /// `None` if the sheet is empty.
    header: Result<Option<Record<'a>>, QuoteError>,
}

/// How well a header fits, from worst to best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    OneColumn,
    Malformed,
    /// The earlier header wins, so that no row is taken for a title.
    Columns {
        line: Reverse<usize>,
    },
}

/// Reads the sheet that `path` has. `is_used` returns true for a column that the command uses.
pub(super) fn read(
    path: &Path,
    text: &str,
    is_used: &dyn Fn(&str) -> bool,
) -> Result<Sheet, SheetError> {
    let mut readings = Vec::new();
    for records in candidates(text) {
        let header = find_header(records.clone(), is_used);
        readings.push(Reading { records, header });
    }

    let is_tsv = path
        .extension()
        .is_some_and(|it| it.eq_ignore_ascii_case("tsv"));
    let rank = |reading: &Reading<'_>| {
        let (used, fit) = reading.fit(is_used);
        let is_named = is_tsv && reading.records.separator == '\t' && fit != Fit::OneColumn;
        (used, fit, is_named)
    };
    let best = readings.iter().map(rank).max();
    readings.retain(|reading| Some(rank(reading)) == best);

    let mut found: Option<(Sheet, char)> = None;
    let mut first_error = None;
    for reading in &readings {
        let separator = reading.records.separator;
        match (reading.rows(is_used), &found) {
            (Err(error), _) => drop(first_error.get_or_insert(error)),
            (Ok(sheet), None) => found = Some((sheet, separator)),
            (Ok(sheet), Some((known, _))) if sheet == *known => {}
            (Ok(_), Some((_, one))) => {
                let header = reading.header.iter().flatten().next();
                return Err(SheetError::Ambiguous {
                    line: header.map_or(1, |header| header.line),
                    one: *one,
                    other: separator,
                });
            }
        }
    }

    match found {
        Some((sheet, _)) => Ok(sheet),
        None => Err(first_error.expect("there is a reading")),
    }
}

/// The ways to split a text. Excel's first line `sep=;` leaves only one.
fn candidates(text: &str) -> Vec<Records<'_>> {
    let (first, rest) = text.split_once('\n').unwrap_or_default();
    let named = first.strip_prefix("sep=").and_then(|it| it.parse().ok());
    if let Some(separator) = named {
        return vec![Records {
            rest,
            line: 2,
            separator,
        }];
    }

    let mut separators = SEPARATORS.to_vec();
    separators.retain(|separator| text.contains(*separator));
    if separators.len() < SEPARATORS.len() {
        separators.push(NO_SEPARATOR);
    }
    let records = |separator| Records {
        rest: text,
        line: 1,
        separator,
    };
    separators.into_iter().map(records).collect()
}

/// Returns the first row with several filled cells. A row above it is the header instead, if only
/// that row names a column that the command uses. A sheet of one column has no title.
fn find_header<'a>(
    mut records: Records<'a>,
    is_used: &dyn Fn(&str) -> bool,
) -> Result<Option<Record<'a>>, QuoteError> {
    let Some(first) = records.clone().next().transpose()? else {
        return Ok(None);
    };
    if records.separator == NO_SEPARATOR {
        return Ok(Some(first));
    }

    let mut used = None;
    while let Some(record) = records.next().transpose()? {
        let has_used = record.filled().any(is_used);
        if record.filled().count() > 1 {
            return Ok(used.filter(|_| !has_used).or(Some(record)));
        }
        if has_used && used.is_none() {
            used = Some(record);
        }
    }
    Ok(used.filter(|record| record.cells.len() > 1).or(Some(first)))
}

impl Reading<'_> {
    /// The number of the header's columns that the command uses, and its fit otherwise.
    fn fit(&self, is_used: &dyn Fn(&str) -> bool) -> (usize, Fit) {
        let header = match &self.header {
            Ok(Some(header)) => header,
            Ok(None) => return (0, Fit::OneColumn),
            Err(_) => return (0, Fit::Malformed),
        };

        let used = header.filled().filter(|name| is_used(name)).count();
        let line = Reverse(header.line);
        match header.cells.len() {
            1 => (used, Fit::OneColumn),
            _ => (used, Fit::Columns { line }),
        }
    }

    fn rows(&self, is_used: &dyn Fn(&str) -> bool) -> Result<Sheet, SheetError> {
        let Some(header) = self.header.clone()? else {
            return Ok(Sheet::default());
        };
        let width = header.cells.len();

        let mut title = Vec::new();
        let mut cells = Vec::new();
        let mut first = header.line;
        for record in self.records.clone() {
            let record = record?;
            if record.line < header.line {
                first = first.min(record.line);
                title.extend(record.filled().map(str::to_owned));
            } else if record.cells.len() != width {
                return Err(SheetError::ValueCount {
                    line: record.line,
                    values: record.cells.len(),
                    header: header.line,
                    columns: width,
                });
            } else if record.line > header.line {
                if width > 1 && record.repeats(&header) {
                    return Err(SheetError::RepeatedHeader { line: record.line });
                }
                cells.extend(
                    record
                        .cells
                        .into_iter()
                        .map(|cell| cell.into_owned().into_bytes()),
                );
            }
        }

        let doubt = doubt(first, &header, &cells);
        let cells = with_names(&header, cells);
        let doubt = doubt.filter(|_| !cells.0.iter().any(|column| is_used(column)));
        Ok(Sheet {
            title,
            cells,
            doubt,
        })
    }
}

/// Returns a doubt unless the header is in line `first`, and names every column that has a value.
/// The first column needs no name, because pandas and R write their row numbers there.
fn doubt(first: usize, header: &Record<'_>, cells: &[Vec<u8>]) -> Option<HeaderDoubt> {
    let width = header.cells.len();
    let is_unnamed = |position: &usize| {
        header.cells[*position].trim().is_empty() && has_values(cells, *position, width)
    };

    let header = header.line;
    if first < header {
        return Some(HeaderDoubt::Title { first, header });
    }
    let column = (1..width).find(is_unnamed)? + 1;
    Some(HeaderDoubt::Unnamed { header, column })
}

fn has_values(cells: &[Vec<u8>], position: usize, width: usize) -> bool {
    let mut values = cells.iter().skip(position).step_by(width);
    values.any(|value| !value.is_empty())
}

/// Names the columns. pandas and R write their row numbers under an empty name, and spreadsheets
/// write columns with neither a name nor a value, which are dropped.
fn with_names(header: &Record<'_>, mut cells: Vec<Vec<u8>>) -> Cells {
    let width = header.cells.len();

    let mut columns = Vec::new();
    let mut is_kept = Vec::new();
    for (position, name) in header.cells.iter().map(|name| name.trim()).enumerate() {
        is_kept.push(!name.is_empty() || has_values(&cells, position, width));
        if !name.is_empty() {
            columns.push(name.to_owned());
        } else if is_kept[position] {
            columns.push(format!("column{}", position + 1));
        }
    }

    let mut is_kept = is_kept.into_iter().cycle();
    cells.retain(|_| is_kept.next() == Some(true));
    (columns, cells)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The title, the columns and the cells, or the error.
    fn read_for(used: &str, text: &str) -> String {
        let is_used = |name: &str| name.eq_ignore_ascii_case(used);
        match read(Path::new("sheet.csv"), text, &is_used) {
            Ok(Sheet {
                doubt: Some(doubt), ..
            }) => doubt.to_string(),
            Ok(Sheet { title, cells, .. }) => {
                let title = String::from_iter(title.iter().map(|line| format!("[{line}] ")));
                let values = String::from_utf8(cells.1.join(&b'|')).unwrap();
                format!("{title}{}: {values}", cells.0.join("|"))
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn separators_empty_rows_and_spaces_do_not_change_the_rows() {
        for text in [
            "id,dose\ns1,0.5\ns2,\"a, \"\"b\"\"\"\n",
            "\n;\nid;dose\n  \ns1;0.5\n;\ns2;a, \"b\"",
            "id\tdose\ns1\t0.5\ns2\ta, \"b\"\n\n",
            "id, dose\ns1, 0.5\ns2, \"a, \"\"b\"\"\" \n",
            "sep=|\nid|dose\ns1|0.5\ns2|a, \"b\"\n",
            ",id,dose,\n,s1,0.5,\n,s2,\"a, \"\"b\"\"\",\n",
            "\"id\";\"dose\"\n\"s1\";\"0.5\"\n\"s2\";\"a, \"\"b\"\"\"\n",
        ] {
            for used in ["id", ""] {
                let expected = "id|dose: s1|0.5|s2|a, \"b\"";
                assert_eq!(read_for(used, text), expected, "{text:?}");
            }
        }
    }

    #[test]
    fn values_stay_as_they_were_written() {
        let text = "a,b,\n007 ,\" x\ny\",5\" disk\n";
        assert_eq!(read_for("a", text), "a|b|column3: 007 | x\ny|5\" disk");
    }

    #[test]
    fn rows_with_one_filled_cell_above_the_header_are_a_title() {
        for (text, title) in [
            ("Study 5\n\nid,dose\ns1,1\n", "[Study 5]"),
            ("Study 5;\n;March\nid;dose\ns1;1\n", "[Study 5] [March]"),
            ("Study 5, March\nid;dose\ns1;1\n", "[Study 5, March]"),
            ("ID\nid,dose\ns1,1\n", "[ID]"),
        ] {
            assert_eq!(read_for("id", text), format!("{title} id|dose: s1|1"));
        }
    }

    #[test]
    fn a_column_that_the_command_uses_is_no_title() {
        assert_eq!(read_for("id", ",id\n0,s1\n1,s2\n"), "column1|id: 0|s1|1|s2");
        assert_eq!(read_for("id", "id\nDoe, J\nRoe, K\n"), "id: Doe, J|Roe, K");
        assert_eq!(read_for("", "id\ns1\ns2\n"), "id: s1|s2");
    }

    #[test]
    fn if_the_command_uses_no_column_the_first_row_must_name_them_all() {
        for (text, error) in [
            (
                "id,\ns1,\ns2,repeat\ns3,\n",
                "line 1 could be the header, or a title above the header in line 3",
            ),
            (",id\n0,s1\n1,s2\n", "line 1 could be the header"),
            ("\nid\nDoe, J\nRoe, K\n", "line 2 could be the header"),
            (
                "Date:,2027-01-01,\nid,dose,site\ns1,1,a\n",
                "line 1 has no name for column 3",
            ),
        ] {
            let read = read_for("", text);
            assert!(read.starts_with(error), "{text:?}: {read}");
        }

        assert_eq!(read_for("", ",a,b,\n0,x,y,\n"), "column1|a|b: 0|x|y");
        let noted = "id,\ns1,\ns2,repeat\n";
        assert_eq!(read_for("id", noted), "id|column2: s1||s2|repeat");
    }

    #[test]
    fn the_columns_of_the_command_decide_between_separators() {
        let text = "id;dose (mg, oral)\ns1;0,5\n";

        assert_eq!(read_for("id", text), "id|dose (mg, oral): s1|0,5");
        assert!(read_for("", text).starts_with("line 1 can be split at ',' or at ';'"));
    }

    #[test]
    fn a_malformed_sheet_is_an_error_that_names_the_line() {
        for (text, error) in [
            (
                "a,b\n1,2\n\n3\n",
                "line 4 has 1 values, but the header in line 1 has 2",
            ),
            ("a,b\n1,2\n\u{feff}a,b\n3,4\n", "line 3 repeats the header"),
            ("a,b\n1,x;y\n2,x;y,z\n", "line 3 has 3 values"),
            (
                "a,b\n\"1\n\",2\n3,\"4\n5,6\n",
                "the quote in line 4 is never closed",
            ),
            ("a,\"b\n1,2\n", "the quote in line 1 is never closed"),
            (
                "a\tb\n\"x\" y\t2\n",
                "a quoted value in line 2 is followed by more text",
            ),
            ("\"a\",\"b\"\n\"1\",\"x\",\"y\"\n", "row.names = FALSE"),
        ] {
            for used in ["a", ""] {
                let read = read_for(used, text);
                assert!(read.contains(error), "{text:?}: {read}");
            }
        }
    }
}
