//! Jobs that reach data outside the cluster. See `doc/decisions/0024-urls-and-secrets.md`.

use std::collections::BTreeMap;

use super::{
    ChunkInput, ChunkValues, FILE_COLUMN, JobSpec, LINE_COLUMN, STDIN_PATH, Substitute, TableRow,
    TemplateNames,
};
use crate::JobId;

/// The input with the `ObjectList` of the URLs that single chunks get.
pub const OBJECTS_PATH: &[u8] = b".zg/table/objects";

/// The name of the manifest object, which lists a job's results and confirms that all of them are
/// below its prefix.
pub const MANIFEST_NAME: &str = "_zg_manifest";

/// The input in which a transfer that writes results finds their list, as lines of JSON.
pub const WRITTEN_LIST_PATH: &str = "written";

/// The prefix of the version for an object without an ETag. Such an object gets a new version in
/// each listing.
pub const UNVERSIONED: &str = "none:";

/// The name of an object whose URL has none.
pub const NAMELESS_OBJECT: &str = "object";

/// Transfers get the job's environment variables and secrets whose names begin with one of these
/// prefixes, ignoring case.
const TRANSFER_PREFIXES: [&str; 7] = [
    "HADOOP_",
    "KRB5",
    "SSL_CERT_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "ZG_TRANSFER_TIMEOUT",
];

/// One version of an object.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RemoteObject {
    /// The object's path below the listed URL; empty if the URL names the object itself.
    #[bilrost(1)]
    pub path: String,
    #[bilrost(2)]
    pub url: String,
    /// The object's ETag. For objects without one, see `UNVERSIONED`.
    #[bilrost(3)]
    pub version: String,
    /// Size in bytes; `None` if the server does not report it.
    #[bilrost(4)]
    pub size: Option<u64>,
}

/// The objects that URLs named when their job was submitted.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ObjectList {
    #[bilrost(tag(1), encoding(map<general, packed>))]
    pub by_url: BTreeMap<String, Vec<RemoteObject>>,
}

/// A URL that is an input of one chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowUrl {
    pub url: String,
    /// The input path at which the chunk finds the URL's content.
    pub to: Vec<u8>,
    /// The column whose cell is the whole URL; `None` if the URL is assembled from several parts.
    pub column: Option<String>,
    /// The column whose cell is a URL with which this URL begins. For the program, that cell is
    /// replaced by its key.
    pub base: Option<String>,
}

/// The instructions for a transfer that writes results.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteOrder<'a> {
    pub job: JobId,
    /// A URL without a slash at its end.
    pub prefix: &'a [u8],
    /// See `ResultLayout::template`.
    pub template: Option<&'a [u8]>,
    pub is_merged: bool,
    /// True if the transfer writes the manifest, and false if it writes the files.
    pub is_manifest: bool,
}

/// The first argument of a *transfer*: a job that lists, fetches or writes objects. Its program is
/// a part of the worker.
pub const TRANSFER_NAME: &[u8] = b":transfer";

/// The suffixes of the columns that describe an object, appended to the name of its path column:
/// its URL, its version, and its size in bytes.
pub const OBJECT_SUFFIXES: [&str; 3] = ["_url", "_version", "_size"];

/// Returns the names of the four columns of an object: `column` for its path, then one for each of
/// `OBJECT_SUFFIXES`.
pub fn object_columns(column: &str) -> Vec<String> {
    [""].iter()
        .chain(&OBJECT_SUFFIXES)
        .map(|suffix| format!("{column}{suffix}"))
        .collect()
}

/// Returns true if an argument begins like a URL, as `s3://bucket` does.
pub fn is_url(word: &[u8]) -> bool {
    let scheme = word
        .iter()
        .take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'+')
        .count();
    word.first().is_some_and(u8::is_ascii_alphabetic) && word[scheme..].starts_with(b"://")
}

pub fn is_for_transfers(variable: &str) -> bool {
    let name = variable.to_uppercase();
    TRANSFER_PREFIXES.iter().any(|it| name.starts_with(it))
}

/// Returns the names of a URL after its bucket or host, without its query.
fn names_of(url: &str) -> impl Iterator<Item = &str> {
    let is_web = url.starts_with("http");
    let path = url
        .split(['?', '#'])
        .next()
        .filter(|_| is_web)
        .unwrap_or(url);

    path.split('/').skip(3).filter(|name| !name.is_empty())
}

/// Returns the directory above the first wildcard of a URL that was typed as a pattern, or else all
/// of it.
pub fn above_wildcards(url: &str) -> &str {
    let first = url.find(['*', '?']).filter(|_| !url.starts_with("http"));
    let above = first.and_then(|at| url[..at].rsplit_once('/'));
    above.map_or(url, |(directory, _)| directory)
}

/// Returns the last name in a URL, or else its bucket or host.
pub fn name_of_url(url: &str) -> &str {
    let host = url.split(['/', '?', '#']).nth(2);
    let name = names_of(url).last().or(host);
    name.filter(|name| !name.is_empty() && !name.contains(':'))
        .unwrap_or(NAMELESS_OBJECT)
}

/// Returns the relative path that stands for a URL: its key in the store.
fn key_of_url(url: &str) -> String {
    match Vec::from_iter(names_of(url)).join("/") {
        key if key.is_empty() => name_of_url(url).to_owned(),
        key => key,
    }
}

impl ChunkInput {
    /// Returns the URL of this input for the chunk with these values, or `None` if the input is a
    /// local file.
    pub fn url_of(&self, values: &ChunkValues<'_>) -> Option<RowUrl> {
        let word = values.argument(&self.path);
        let url = is_url(&word).then(|| String::from_utf8_lossy(&word).into_owned())?;

        let columns = values.row.0.iter().map(|(column, _)| column.as_str());
        let names = TemplateNames {
            columns: columns.collect(),
            replace: values.replace,
        };
        let first = names.find(&self.path).into_iter().next();
        let base = match first.filter(|it| it.range.start == 0).map(|it| it.by) {
            Some(Substitute::Cell(column, _)) => Some(column),
            Some(Substitute::Replaced) => [LINE_COLUMN, FILE_COLUMN]
                .into_iter()
                .find(|column| values.row.cell(column).is_some()),
            Some(_) | None => None,
        };
        let base = base.filter(|column| values.row.cell(column).is_some_and(is_url));
        let column = base.filter(|column| values.row.cell(column) == Some(&word));

        let row = &values.row.with_keys();
        let with_keys = ChunkValues { row, ..*values };
        let to = match &self.to {
            Some(to) => with_keys.argument(to),
            None if base.is_some() => {
                let path = self.literal_part(&url, &with_keys);
                path.strip_prefix("./").unwrap_or(&path).into()
            }
            None => name_of_url(&self.literal_part(&url, values)).into(),
        };
        Some(RowUrl {
            url,
            to,
            column: column.map(str::to_owned),
            base: base.filter(|_| self.to.is_none()).map(str::to_owned),
        })
    }

    /// Expands this input with the chunk's values. If `url` is a pattern, returns only the
    /// directory above the first wildcard. A wildcard character in a cell is treated literally.
    pub fn literal_part(&self, url: &str, values: &ChunkValues<'_>) -> String {
        let wildcard = self.path.iter().position(|byte| b"*?".contains(byte));
        let wildcard = wildcard.filter(|_| !url.starts_with("http"));

        let head = values.argument(&self.path[..wildcard.unwrap_or(self.path.len())]);
        let head = String::from_utf8_lossy(&head);
        match wildcard {
            Some(_) => head.rsplit_once('/').map_or("", |(it, _)| it).to_owned(),
            None => head.into_owned(),
        }
    }
}

impl TableRow {
    /// Returns this row with its URLs replaced by keys.
    pub(super) fn with_keys(&self) -> Self {
        let mut row = self.clone();
        for (_, cell) in row.0.iter_mut().filter(|(_, cell)| is_url(cell)) {
            *cell = key_of_url(&String::from_utf8_lossy(cell)).into();
        }
        row
    }

    /// Replaces each cell that is one of these URLs, or the beginning of one, by the corresponding
    /// input path. `directory` is the input directory, or `None` if the program runs in it.
    pub fn replace_urls(&mut self, urls: &[RowUrl], directory: Option<&[u8]>) {
        for (column, cell) in &mut self.0 {
            let mut own = urls.iter().filter(|it| it.column.as_ref() == Some(column));
            let to = match own.find(|it| it.to != STDIN_PATH) {
                Some(url) => url.to.clone(),
                None if urls.iter().any(|it| it.base.as_ref() == Some(column)) => {
                    key_of_url(&String::from_utf8_lossy(cell)).into()
                }
                None => continue,
            };

            // A name that begins with a dash would be taken for an option.
            *cell = match directory.or(to.starts_with(b"-").then_some(b".")) {
                Some(directory) => [directory, b"/", &to].concat(),
                None => to,
            };
        }
    }

    /// Returns true for a column that describes the object whose path is in another column.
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

    /// Returns true if single chunks get objects from outside the cluster.
    pub fn has_objects(&self) -> bool {
        self.input_at(OBJECTS_PATH).is_some()
    }

    /// Returns the instructions of a transfer that writes results, or `None` for any other job. The
    /// transfer's arguments are `put` or `manifest`, `merged` or `results`, the prefix, and the
    /// template.
    pub fn write_order(&self) -> Option<WriteOrder<'_>> {
        let [name, verb, layout, prefix, template] = &self.command.arguments[..] else {
            return None;
        };
        let is_manifest = verb == b"manifest";
        if name != TRANSFER_NAME || verb != b"put" && !is_manifest {
            return None;
        }

        let results = self.inputs.results.first()?;
        Some(WriteOrder {
            job: results.job,
            prefix,
            template: (!template.is_empty()).then_some(template),
            is_merged: layout == b"merged"
                || results.chunks == super::ResultChunks::Merged && !is_manifest,
            is_manifest,
        })
    }

    /// Returns the rule for transfers that the job breaks, if any.
    pub(super) fn check_transfer(&self) -> Result<(), String> {
        if !self.is_transfer() {
            return Ok(());
        }

        let obstacles = [
            (self.inputs.image.is_some(), "--image"),
            (self.host.cwd.is_some(), "--cwd"),
            (self.redundancy.is_some(), "--redundancy"),
            (self.payment.is_some(), "a paid job"),
        ];
        match obstacles.iter().find(|(applies, _)| *applies) {
            Some((_, option)) => Err(format!("a transfer cannot be used with {option}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_that_is_a_url_becomes_the_path_of_its_object() {
        let cells = [
            ("r1", "s3://b/one/a?.fq"),
            ("r2", "s3://b/-2/a.fq"),
            ("s", "x"),
        ];
        let mut row = TableRow(cells.map(|(name, cell)| (name.into(), cell.into())).into());
        let values = ChunkValues {
            row: &row,
            replace: None,
            placeholders: Default::default(),
        };

        let inputs = [
            "{r1}",
            "{r2}",
            "s3://b/three/{s}.fq",
            "s3://b/{s}/*.fq",
            "local/{s}",
            "{r1}.fai",
            "{r1.dir}/b.fq",
            "{r1}.*",
        ];
        let urls = Vec::from_iter(inputs.iter().filter_map(|path| {
            let path = path.as_bytes().to_vec();
            ChunkInput { path, to: None }.url_of(&values)
        }));
        let paths = Vec::from_iter(urls.iter().map(|it| crate::bytes_text(&it.to)));
        assert_eq!(
            paths,
            [
                "one/a?.fq",
                "-2/a.fq",
                "x.fq",
                "x",
                "one/a?.fq.fai",
                "one/b.fq",
                "one"
            ]
        );

        row.replace_urls(&urls, None);
        assert_eq!(row.name(), b"r1=one/a?.fq r2=./-2/a.fq s=x");
    }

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
