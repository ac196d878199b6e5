//! URLs among the inputs of single chunks, and the paths at which their objects appear.

use wire::job::{ChunkInput, InputRole};

use super::placeholder::{ChunkValues, Substitute, TemplateNames};
use super::table::{FILE_COLUMN, LINE_COLUMN, TableRow};

/// The name of an object whose URL has none.
pub const NAMELESS_OBJECT: &str = "object";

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

/// Returns true if an argument begins like a URL, as `s3://bucket` does.
pub fn is_url(word: &[u8]) -> bool {
    let scheme = word
        .iter()
        .take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'+')
        .count();
    word.first().is_some_and(u8::is_ascii_alphabetic) && word[scheme..].starts_with(b"://")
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

impl RowUrl {
    /// Returns the URL of an input for the chunk with these values, or `None` if the input is a
    /// local file.
    pub fn of(input: &ChunkInput, values: &ChunkValues<'_>) -> Option<Self> {
        let word = values.argument(&input.path);
        let url = is_url(&word).then(|| String::from_utf8_lossy(&word).into_owned())?;

        let columns = values.row.0.iter().map(|(column, _)| column.as_str());
        let names = TemplateNames {
            columns: columns.collect(),
            replace: values.replace,
        };
        let first = names.find(&input.path).into_iter().next();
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
        let to = match &input.to {
            Some(to) => with_keys.argument(to),
            None if base.is_some() => {
                let path = literal_part(input, &url, &with_keys);
                path.strip_prefix("./").unwrap_or(&path).into()
            }
            None => name_of_url(&literal_part(input, &url, values)).into(),
        };
        Some(Self {
            url,
            to,
            column: column.map(str::to_owned),
            base: base.filter(|_| input.to.is_none()).map(str::to_owned),
        })
    }
}

/// Expands an input with the chunk's values. If `url` is a pattern, returns only the
/// directory above the first wildcard. A wildcard character in a cell is treated literally.
pub fn literal_part(input: &ChunkInput, url: &str, values: &ChunkValues<'_>) -> String {
    let wildcard = input.path.iter().position(|byte| b"*?".contains(byte));
    let wildcard = wildcard.filter(|_| !url.starts_with("http"));

    let head = values.argument(&input.path[..wildcard.unwrap_or(input.path.len())]);
    let head = String::from_utf8_lossy(&head);
    match wildcard {
        Some(_) => head.rsplit_once('/').map_or("", |(it, _)| it).to_owned(),
        None => head.into_owned(),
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
            let to = match own.find(|it| InputRole::of(&it.to) != InputRole::Stdin) {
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
            RowUrl::of(&ChunkInput { path, to: None }, &values)
        }));
        let paths = Vec::from_iter(urls.iter().map(|it| wire::bytes_text(&it.to)));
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
