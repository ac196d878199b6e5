//! The names of the result directories of a job's chunks.
//!
//! A name follows from the identity of its row, so it does not change when the table grows or when
//! another cell is corrected. `lr=0.1/seed=3` is the layout of Hive's partitions, which DuckDB,
//! Spark and Arrow read.

use wire::job::JobTable;
use wire::{ArraySpec, Hash, ResultNaming, hex};

use super::identity::RowIdentities;
use super::placeholder::{ChunkValues, PlaceholderValues, TemplateNames};
use super::table::TableRow;

/// Maximum size in bytes of a whole directory path, and of one name in it. An S3 key has at most
/// 1,024 bytes.
const DIRECTORY_SIZE_MAX: usize = 768;
const NAME_SIZE_MAX: usize = 240;

/// If an identity has more columns than this, only the first column gets its own directory level,
/// followed by a level with a hash of the row.
const COLUMNS_MAX: usize = 12;

/// The name that Hive uses for an empty value.
const EMPTY_VALUE: &str = "__HIVE_DEFAULT_PARTITION__";

/// The characters that Hive escapes, plus the marker that precedes hashes and counters.
const SPECIAL: &str = "\"#%'*/:=?\\{[]^~";

/// Names the results of one job.
#[derive(Clone, Copy, Debug)]
pub struct ResultLayout<'a> {
    pub naming: ResultNaming,
    /// A path with columns, which replaces `naming`.
    pub template: Option<&'a [u8]>,
    pub array: &'a ArraySpec,
    pub table: &'a JobTable,
    pub identities: &'a RowIdentities,
    pub hash: fn(&[u8]) -> Hash,
}

impl ResultLayout<'_> {
    /// Returns the directory of the chunk with this index and row. Returns `None` if the job is not
    /// an array.
    pub fn directory(&self, index: u32, row: &TableRow) -> Option<Vec<u8>> {
        if let Some(template) = self.template {
            let values = ChunkValues {
                row: &row.with_keys(),
                replace: None,
                placeholders: PlaceholderValues {
                    chunk: self.array.number(index),
                    ..PlaceholderValues::default()
                },
            };
            return Some(values.argument(template));
        }

        let directory = match (self.naming, &row.with_keys().0[..]) {
            (ResultNaming::Numbers, _) | (_, []) => self.array.directory(index)?,
            (ResultNaming::File, [(_, path)]) => self.of_file(path),
            (ResultNaming::File | ResultNaming::Columns, _) => {
                self.of_columns(self.array.number(index), row)
            }
        };
        Some(directory.into_bytes())
    }

    /// Returns the relative path of a file. Readers of partitions skip names that begin with `.` or
    /// `_`.
    fn of_file(&self, path: &[u8]) -> String {
        let names = path.split(|byte| *byte == b'/');
        let names = names.filter(|name| !matches!(*name, b"" | b"." | b".."));
        let names = names.map(|name| self.shortened(visible(escaped(name, "%")), NAME_SIZE_MAX));

        let directory = Vec::from_iter(names).join("/");
        if directory.is_empty() || directory.len() > DIRECTORY_SIZE_MAX {
            return self.shortened(visible(escaped(path, SPECIAL)), NAME_SIZE_MAX);
        }
        directory
    }

    /// Returns the directory that is named after a row's identity. Rows that repeat an earlier one
    /// get `~2`, `~3` and so on.
    fn of_columns(&self, number: u64, row: &TableRow) -> String {
        let mut names = Vec::new();
        for cell in self.identities.of(self.table, number, row).cells() {
            let column = visible(escaped(cell.column.as_bytes(), SPECIAL));
            let value = value_in_directory(&cell.value);
            names.push(match cell.repeats {
                0 => format!("{column}={value}"),
                before => format!("{column}={value}~{}", before + 1),
            });
        }

        if names.len() > COLUMNS_MAX {
            let all = self.digest(&names.join("/"));
            names.truncate(1);
            names.push(format!("row={all}"));
        }
        let size_max = NAME_SIZE_MAX.min(DIRECTORY_SIZE_MAX / names.len());
        let names = names.into_iter().map(|it| self.shortened(it, size_max));
        Vec::from_iter(names).join("/")
    }

    /// Replaces the end of a long name by a hash of all of it.
    fn shortened(&self, name: String, size_max: usize) -> String {
        if name.len() <= size_max {
            return name;
        }

        let digest = self.digest(&name);
        let kept = &name[..name.floor_char_boundary(size_max - digest.len() - 1)];
        let half_escape = kept.rfind('%').filter(|at| kept.len() - at < 3);
        format!("{}~{digest}", &kept[..half_escape.unwrap_or(kept.len())])
    }

    fn digest(&self, text: &str) -> String {
        hex(&(self.hash)(text.as_bytes()).0[..10])
    }
}

/// Returns a value as the directory of its row has it.
pub fn value_in_directory(value: &[u8]) -> String {
    match value {
        b"" => EMPTY_VALUE.to_owned(),
        value if value == EMPTY_VALUE.as_bytes() => escaped(value, "_"),
        value => escaped(value, SPECIAL),
    }
}

/// Writes `%XX` for the `special` characters, control characters, and bytes that are not valid
/// UTF-8.
fn escaped(bytes: &[u8], special: &str) -> String {
    let mut text = String::new();
    for part in bytes.utf8_chunks() {
        for character in part.valid().chars() {
            if character.is_ascii_control() || special.contains(character) {
                text += &format!("%{:02X}", character as u8);
            } else {
                text.push(character);
            }
        }
        text.extend(part.invalid().iter().map(|byte| format!("%{byte:02X}")));
    }
    text
}

fn visible(name: String) -> String {
    match name.as_bytes() {
        [first @ (b'.' | b'_'), ..] => format!("%{first:02X}{}", &name[1..]),
        _ => name,
    }
}

/// Splits a result directory or URL before the first path component that has a placeholder.
pub fn split_template<'a>(path: &'a [u8], table: &JobTable) -> (&'a [u8], Option<&'a [u8]>) {
    let names = TemplateNames {
        columns: table.columns(),
        replace: None,
    };
    let Some(first) = names.find(path).first().map(|found| found.range.start) else {
        return (path, None);
    };

    let slash = path[..first].iter().rposition(|byte| *byte == b'/');
    let (prefix, template) = path.split_at(slash.map_or(0, |at| at + 1));
    (
        prefix,
        Some(template.strip_suffix(b"/").unwrap_or(template)),
    )
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::template::RowError;
    use crate::template::tests::hash;
    use wire::job::{FactorRows, TableFactor};

    fn directories(naming: ResultNaming, columns: &[&str], cells: &[&str]) -> Vec<String> {
        let factor = TableFactor {
            columns: columns.iter().map(|it| it.to_string()).collect(),
            rows: FactorRows::Listed {
                cells: cells.iter().map(|it| it.as_bytes().to_vec()).collect(),
            },
        };
        let table = JobTable {
            factors: vec![factor],
        };
        let layout = ResultLayout {
            naming,
            template: None,
            array: &ArraySpec {
                parts: vec![(1, table.count(), 1)],
                running_max: None,
            },
            table: &table,
            identities: &RowIdentities::find(&table, |_, _| Err(RowError::TooShort)).unwrap(),
            hash,
        };

        let directory = |index| {
            let row = TableRow::read(&table, u64::from(index) + 1, |_, _| Err(RowError::TooShort));
            String::from_utf8(layout.directory(index, &row.unwrap()).unwrap()).unwrap()
        };
        (0..table.count() as u32).map(directory).collect()
    }

    #[test]
    fn values_are_escaped_and_only_repeats_are_counted() {
        let cells = ["0.1", "a/b", "0.1", "", "0.1", "a/b", "..", "a%2Fb~2"];
        assert_eq!(
            directories(ResultNaming::Columns, &["lr", "_x"], &cells),
            [
                "lr=0.1/%5Fx=a%2Fb",
                "lr=0.1/%5Fx=__HIVE_DEFAULT_PARTITION__",
                "lr=0.1/%5Fx=a%2Fb~2",
                "lr=../%5Fx=a%252Fb%7E2"
            ]
        );
    }

    #[test]
    fn a_file_keeps_its_relative_path() {
        let cells = [
            "data/a b.csv",
            "../x/.git",
            "/srv/y=1/c",
            "./-n",
            "s3://b/raw/k",
        ];
        assert_eq!(
            directories(ResultNaming::File, &["file"], &cells),
            ["data/a b.csv", "x/%2Egit", "srv/y=1/c", "-n", "raw/k"]
        );
    }

    #[test]
    fn long_and_wide_rows_stay_short_and_distinct() {
        let long = ["ä/".repeat(300) + "1", "ä/".repeat(300) + "2"];
        let wide = Vec::from_iter((0..40).map(|number| number.to_string()));
        let wide = Vec::from_iter(wide.iter().map(String::as_str));
        let cells = [&wide[..], &wide[..39], &["other"]].concat();

        for found in [
            directories(ResultNaming::Columns, &["x"], &[&long[0], &long[1]]),
            directories(ResultNaming::File, &["x"], &[&long[0], &long[1]]),
            directories(ResultNaming::Columns, &wide, &cells),
        ] {
            assert_ne!(found[0], found[1]);
            assert!(found.iter().all(|it| it.len() <= NAME_SIZE_MAX));
        }
    }
}
