//! Tables: reads the local files that a job's rows come from.

mod placeholders;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::request::{TableSource, Text, split_column};
use client::{JobRequest, LoadedTable};
use job::{
    ChunkValues, FILE_COLUMN, LINE_COLUMN, PlaceholderValues, ROW_SIZE_MAX, TemplateNames,
    encode_rows, is_url,
};
use serde_json::{Map, Value};
use wire::ArraySpec;
use wire::job::{FactorRows, TableFactor};

use crate::local::{is_stdin, pattern};

/// Maximum size in bytes of a factor that is kept in the log. A larger factor is stored as a file.
const LISTED_SIZE_MAX: usize = 16 * 1024;
/// Maximum size of a file of rows, in bytes. It is read into memory.
const FILE_SIZE_MAX: u64 = 2 << 30;

/// The rows of a job that is about to be submitted.
pub struct LocalRows {
    pub table: LoadedTable,
    pub array: ArraySpec,
    /// The columns of `--each-file` with local files.
    pub file_columns: Vec<String>,
    /// The columns of `--each-file` with a URL.
    pub url_columns: Vec<String>,
    /// The files that the rows were read from.
    pub files: Vec<PathBuf>,
    /// The text of `-I`.
    replace: Option<Text>,
}

/// Supplies the factors of a table that are not on this machine.
pub trait RemoteRows {
    /// Returns the file of the stored factor at this index, which is already an input of the
    /// request.
    fn stored(&mut self, position: usize) -> Result<Vec<u8>, Failure>;

    /// The rows of the objects that a URL names.
    fn objects(&mut self, column: &str, url: &Text) -> Result<Cells, Failure>;

    /// The content of one object.
    fn download(&mut self, url: &Text) -> Result<Vec<u8>, Failure>;
}

impl LocalRows {
    /// Reads the sources of a request's table, and replaces them by their rows.
    pub fn read(request: &mut JobRequest, remote: &mut dyn RemoteRows) -> Result<Self, Failure> {
        check_stdin(request)?;

        let mut table = LoadedTable::default();
        let mut file_columns = Vec::new();
        let mut url_columns = Vec::new();
        let mut read_files = Vec::new();
        for (position, source) in request.table.0.iter_mut().enumerate() {
            let (columns, cells) = match source {
                TableSource::EachLine(word) => {
                    let (column, path) = named(word, LINE_COLUMN);
                    let text = read_any(&path, remote, &mut read_files)?;
                    lines(column, path.as_path(), &text)?
                }
                TableSource::EachFile(word)
                    if let (column, url) = split_column(word, FILE_COLUMN)
                        && is_url(&url.0) =>
                {
                    remote
                        .objects(&column, &url)
                        .inspect(|_| url_columns.push(column))?
                }
                TableSource::EachFile(word) => {
                    files(word).inspect(|(columns, _)| file_columns.extend(columns.clone()))?
                }
                TableSource::EachRow(word) => {
                    let text = read_any(word, remote, &mut read_files)?;
                    rows(word.as_path(), &text)?
                }
                TableSource::Param(_) | TableSource::Listed { .. } | TableSource::Stored { .. } => {
                    let is_stored = matches!(source, TableSource::Stored { .. });
                    table.stored.push(if is_stored {
                        remote.stored(position)?
                    } else {
                        Vec::new()
                    });
                    continue;
                }
            };
            let (factor, file) = factor(columns, cells)?;
            *source = TableSource::of(factor);
            table.stored.push(file);
        }

        table.table = request.table.to_table()?;
        let array = request.chunks(&table.table);
        job::check_array(&table.table, &array).map_err(client::ClientError::from)?;

        Ok(Self {
            table,
            array,
            file_columns,
            url_columns,
            files: read_files,
            replace: request.replace.clone(),
        })
    }

    pub fn names(&self) -> TemplateNames<'_> {
        TemplateNames {
            columns: self.table.table.columns(),
            replace: self.replace.as_ref().map(|text| &text.0[..]),
        }
    }

    /// Calls `visit` with the values of each chunk, for up to `count_max` chunks.
    pub fn for_each(
        &self,
        count_max: u64,
        mut visit: impl FnMut(&ChunkValues<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let numbers = self
            .array
            .parts
            .iter()
            .flat_map(|(first, last, step)| (*first..=*last).step_by(*step as usize));
        for chunk in numbers.take(count_max as usize) {
            let placeholders = PlaceholderValues {
                chunk,
                ..PlaceholderValues::default()
            };
            let replace = self.replace.as_ref().map(|text| &text.0[..]);
            visit(&ChunkValues {
                row: &self.table.row(chunk)?,
                replace,
                placeholders,
            })?;
        }
        Ok(())
    }
}

fn check_stdin(request: &JobRequest) -> Result<(), Failure> {
    let reader = |source: &TableSource| match source {
        TableSource::EachLine(word) if is_stdin(named(word, LINE_COLUMN).1.as_path()) => {
            Some("--each-line")
        }
        TableSource::EachRow(word) if is_stdin(word.as_path()) => Some("--each-row"),
        _ => None,
    };
    let mut readers: Vec<&str> = request.table.0.iter().filter_map(reader).collect();
    readers.extend(
        request
            .stdin
            .iter()
            .filter(|stdin| is_stdin(stdin.as_path()))
            .map(|_| "--stdin"),
    );
    match readers[..] {
        [one, other, ..] => Err(Failure::usage(format!(
            "{one} and {other} cannot both read standard input"
        ))
        .hint("Write one of them to a file first")),
        _ => Ok(()),
    }
}

/// Names of columns, and the cells of all rows.
pub type Cells = (Vec<String>, Vec<Vec<u8>>);

/// Returns the factor, and its file if it is too large to be listed.
pub fn factor(
    columns: Vec<String>,
    cells: Vec<Vec<u8>>,
) -> Result<(TableFactor, Vec<u8>), Failure> {
    let size_of = |cells: &[Vec<u8>]| cells.iter().map(|cell| cell.len() + 1).sum::<usize>();
    for (number, row) in (1..).zip(cells.chunks(columns.len())) {
        if row.iter().any(|cell| cell.contains(&0)) {
            return Err(Failure::usage(format!(
                "row {number} of '{}' contains a NUL byte",
                columns.join(", ")
            )));
        }
        if size_of(row) as u64 > ROW_SIZE_MAX {
            let message = format!(
                "row {number} has {} bytes, but the limit is {ROW_SIZE_MAX}",
                size_of(row)
            );
            return Err(
                Failure::usage(message).hint("Put long values into files, and use --each-file")
            );
        }
    }

    if size_of(&cells) <= LISTED_SIZE_MAX {
        return Ok((
            TableFactor {
                columns,
                rows: FactorRows::Listed { cells },
            },
            Vec::new(),
        ));
    }

    let count = (cells.len() / columns.len()) as u32;
    let file = encode_rows(&cells, columns.len());
    Ok((
        TableFactor {
            columns,
            rows: FactorRows::Stored(count),
        },
        file,
    ))
}

/// Splits `NAME=PATH`, unless the whole argument is the name of a file, or begins with the name of
/// a directory.
fn named(word: &Text, default: &str) -> (String, Text) {
    let first = word.as_path().iter().next().map(Path::new);
    if first.is_some_and(Path::exists) {
        (default.to_owned(), word.clone())
    } else {
        split_column(word, default)
    }
}

/// Reads an object or a local file. The latter is added to `read_files`.
fn read_any(
    word: &Text,
    remote: &mut dyn RemoteRows,
    read_files: &mut Vec<PathBuf>,
) -> Result<Vec<u8>, Failure> {
    if is_url(&word.0) {
        return remote.download(word);
    }
    read_files.push(word.as_path().to_owned());
    read(word.as_path())
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let failed = |error: io::Error| Failure::unreadable(path, &error);

    let mut text = Vec::new();
    let mut length = 0;
    if is_stdin(path) {
        // Do not reopen /dev/stdin: that would not advance our own descriptor, so `zg run` would
        // warn that standard input was not read.
        io::stdin()
            .lock()
            .take(FILE_SIZE_MAX + 1)
            .read_to_end(&mut text)
            .map_err(failed)?;
    } else {
        let file = File::open(path).map_err(failed)?;
        length = file.metadata().map_err(failed)?.len();
        // The length of a pipe is not known in advance.
        file.take(if length > FILE_SIZE_MAX {
            0
        } else {
            FILE_SIZE_MAX + 1
        })
        .read_to_end(&mut text)
        .map_err(failed)?;
    }

    match length.max(text.len() as u64) {
        length if length > FILE_SIZE_MAX => {
            let message = format!(
                "{} has {length} bytes, but the limit for a table is {FILE_SIZE_MAX}",
                path.display()
            );
            Err(Failure::usage(message).hint(
                "Pass the file with --input, and let each chunk select its part by $ZG_CHUNK",
            ))
        }
        _ => Ok(text),
    }
}

fn no_rows(path: &Path, what: &str) -> Failure {
    Failure::usage(format!(
        "{} has no {what}, but a job needs at least one chunk",
        path.display()
    ))
}

/// Lines end only at newlines, as in `xargs` and GNU parallel.
fn lines(column: String, path: &Path, text: &[u8]) -> Result<Cells, Failure> {
    if text.is_empty() {
        return Err(no_rows(path, "lines"));
    }
    let lines = text
        .strip_suffix(b"\n")
        .unwrap_or(text)
        .split(|byte| *byte == b'\n');
    Ok((vec![column], lines.map(<[u8]>::to_vec).collect()))
}

fn files(word: &Text) -> Result<Cells, Failure> {
    let (column, pattern) = named(word, FILE_COLUMN);
    let found =
        pattern::expand(pattern.as_os_str())?.unwrap_or_else(|| vec![pattern.as_path().to_owned()]);
    // A name that begins with a dash would be mistaken for an option.
    let cell = |path| match Text::from(path).0 {
        cell if cell.starts_with(b"-") => [b"./", &cell[..]].concat(),
        cell => cell,
    };
    Ok((vec![column], found.into_iter().map(cell).collect()))
}

/// Why the file of `--each-row` cannot be read as a table.
#[derive(Debug, thiserror::Error)]
enum RowsError {
    #[error(transparent)]
    Csv(#[from] csv::Error),
    #[error("line {line} has {values} values, but the header has {columns}")]
    ValueCount {
        line: u64,
        values: usize,
        columns: usize,
    },
    #[error("line {line} is not a JSON object: {error}")]
    NotObject { line: u64, error: serde_json::Error },
    #[error("line {line} does not have the keys of the first line: {}", .columns.join(", "))]
    OtherKeys { line: u64, columns: Vec<String> },
}

fn rows(path: &Path, text: &[u8]) -> Result<Cells, Failure> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let read = if text.trim_ascii_start().starts_with(b"{") {
        json_lines(text)
    } else {
        separated(text)
    };
    let (columns, cells) =
        read.map_err(|why| Failure::usage(format!("{}: {why}", path.display())))?;
    if cells.is_empty() {
        Err(no_rows(path, "rows below its header"))
    } else {
        Ok((columns, cells))
    }
}

/// Reads comma-separated values. Tabs or semicolons are used as the separator if the header has
/// them instead.
fn separated(text: &[u8]) -> Result<Cells, RowsError> {
    let header = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let delimiter = [b'\t', b',', b';']
        .into_iter()
        .find(|delimiter| header.contains(delimiter))
        .unwrap_or(b',');
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .flexible(true)
        .from_reader(text);

    let names = reader.headers()?.iter();
    // pandas and R write their row numbers under an empty name.
    let name = |(at, name): (usize, &str)| {
        if name.trim().is_empty() {
            format!("column{}", at + 1)
        } else {
            name.trim().into()
        }
    };
    let columns: Vec<String> = names.enumerate().map(name).collect();

    let mut cells = Vec::new();
    for record in reader.byte_records() {
        let record = record?;
        // Spreadsheets write their empty lines as `,,`.
        if record.len() > 1 && record.iter().all(<[u8]>::is_empty) {
            continue;
        }

        if record.len() != columns.len() {
            let line = record.position().map_or(0, csv::Position::line);
            return Err(RowsError::ValueCount {
                line,
                values: record.len(),
                columns: columns.len(),
            });
        }
        cells.extend(record.iter().map(<[u8]>::to_vec));
    }
    Ok((columns, cells))
}

/// Reads one object for each line. A value other than a string keeps the text that it has in the
/// file.
fn json_lines(text: &[u8]) -> Result<Cells, RowsError> {
    let mut columns = Vec::new();
    let mut cells = Vec::new();
    for (number, line) in (1..)
        .zip(text.split(|byte| *byte == b'\n'))
        .filter(|(_, line)| !line.trim_ascii().is_empty())
    {
        let wrong = |error| RowsError::NotObject {
            line: number,
            error,
        };
        let values: std::collections::BTreeMap<String, &serde_json::value::RawValue> =
            serde_json::from_slice(line).map_err(wrong)?;
        if columns.is_empty() {
            columns = serde_json::from_slice::<Map<String, Value>>(line)
                .map_err(wrong)?
                .keys()
                .cloned()
                .collect();
        }

        if values.is_empty()
            || values.len() != columns.len()
            || columns.iter().any(|name| !values.contains_key(name))
        {
            return Err(RowsError::OtherKeys {
                line: number,
                columns,
            });
        }

        for column in &columns {
            let text = values[column].get();
            cells.push(
                serde_json::from_str::<String>(text)
                    .unwrap_or_else(|_| text.to_owned())
                    .into_bytes(),
            );
        }
    }
    Ok((columns, cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_with(read: impl Fn(&Path, &[u8]) -> Result<Cells, Failure>, text: &str) -> String {
        match read(Path::new("table"), text.as_bytes()) {
            Ok((columns, cells)) => format!(
                "{}: {}",
                columns.join("|"),
                String::from_utf8_lossy(&cells.join(&b'|'))
            ),
            Err(failure) => failure.message,
        }
    }

    #[test]
    fn lines_end_only_at_newlines() {
        let read = |text| read_with(|path, text| lines("line".into(), path, text), text);
        assert_eq!(
            [read("a b\n\nc\r\nd"), read("one\n"), read("\n")],
            ["line: a b||c\r|d", "line: one", "line: "]
        );
        assert!(read("").contains("has no lines"));
    }

    #[test]
    fn rows_are_read_as_spreadsheets_and_programs_write_them() {
        let read = |text| read_with(rows, text);
        assert_eq!(
            read("\u{feff}a, b\r\n\"x,\"\"y\"\"\n\",2\r\n"),
            "a|b: x,\"y\"\n|2"
        );
        assert_eq!(
            [read("a\tb\n1,5\t2\n"), read(";b\n1;2")],
            ["a|b: 1,5|2", "column1|b: 1|2"]
        );
        assert_eq!(
            read("{\"b\": 1.10, \"a\": \"x\\n\"}\n\n{\"a\": [1], \"b\": 1e-3}"),
            "b|a: 1.10|x\n|1e-3|[1]"
        );
        assert_eq!(read("a,b\n1,\n,\n"), "a|b: 1|");
        assert!(read("a,b\n1,2\n3\n").ends_with("line 3 has 1 values, but the header has 2"));
        assert!(read("{\"a\": 1}\n{\"b\": 1}").contains("line 2 does not have the keys"));
        assert!(read("a,b\n").contains("no rows") && read("").contains("no rows"));
    }
}
