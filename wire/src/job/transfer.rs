//! Jobs that reach data outside the cluster. See `doc/decisions/0024-urls-and-secrets.md`.

use super::{JobSpec, TableRow};

/// The first argument of a *transfer*: a job that lists, fetches or writes objects. Its program is
/// a part of the worker.
pub const TRANSFER_NAME: &[u8] = b":transfer";

/// What the names of the columns that describe an object add to the name of the column with its
/// path: its URL, its version, and its size in bytes.
pub const OBJECT_SUFFIXES: [&str; 3] = ["_url", "_version", "_size"];

/// The names of the four columns of an object: `column` for its path, then those of
/// `OBJECT_SUFFIXES`.
pub fn object_columns(column: &str) -> Vec<String> {
    [""].iter()
        .chain(&OBJECT_SUFFIXES)
        .map(|suffix| format!("{column}{suffix}"))
        .collect()
}

/// True if a word begins like a URL, as `s3://bucket` does.
pub fn is_url(word: &[u8]) -> bool {
    let scheme = word
        .iter()
        .take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'+')
        .count();
    word.first().is_some_and(u8::is_ascii_alphabetic) && word[scheme..].starts_with(b"://")
}

impl TableRow {
    /// True for a column that describes the object whose path is in another column.
    pub(super) fn is_about_object(&self, column: &str) -> bool {
        let mut others = OBJECT_SUFFIXES
            .iter()
            .filter_map(|suffix| column.strip_suffix(suffix));
        others.any(|other| {
            object_columns(other)
                .iter()
                .all(|name| self.cell(name).is_some())
        })
    }
}

impl JobSpec {
    pub fn is_transfer(&self) -> bool {
        self.command
            .arguments
            .first()
            .is_some_and(|name| name == TRANSFER_NAME)
    }

    /// Returns the rule for transfers and objects that the job breaks, if any.
    pub(super) fn check_transfer(&self) -> Result<(), String> {
        let columns = self.table.columns();
        let mut needed = self
            .project
            .object_columns
            .iter()
            .flat_map(|column| object_columns(column));
        if let Some(missing) = needed.find(|name| !columns.contains(&&**name)) {
            return Err(format!(
                "the table has no column '{missing}' for the objects of its chunks"
            ));
        }

        let what = match self.is_transfer() {
            true => "a transfer",
            false if self.project.object_columns.is_empty() => return Ok(()),
            false => "--each-file with a URL",
        };

        let obstacles = [
            (self.inputs.image.is_some(), "--image"),
            (self.host.cwd.is_some(), "--cwd"),
            (self.redundancy.is_some(), "--redundancy"),
            (self.payment.is_some(), "a paid job"),
        ];
        match obstacles.iter().find(|(applies, _)| *applies) {
            Some((_, option)) => Err(format!(
                "{what} cannot be used with {option}. Import the objects with --input"
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scheme_and_two_slashes_make_a_url() {
        let words = [
            "s3://b/k",
            "hdfs:///pi",
            "git+ssh://h",
            "job:1/a://b",
            "./s3://b",
            "s3:/b",
            "://b",
            "",
        ];
        assert_eq!(
            words.map(|word| is_url(word.as_bytes())),
            [true, true, true, false, false, false, false, false]
        );
    }
}
