//! Substitutions that are made for each chunk, all in one pass, so that a substituted value is
//! never expanded again.
//!
//! The placeholders are the job's columns, such as `{lr}`, the chunk's number `{#}`, and the values
//! of the run, such as `{zg.job}`. Every other brace reaches the program as it was typed.

use std::borrow::Cow;
use std::ops::Range;

use wire::bytes_text;
use wire::job::{Invocation, JobSpec};
use wire::path::as_path;

use super::table::{FILE_COLUMN, LINE_COLUMN, TableRow, VARIABLE_PREFIX};
use super::word::script_word;
use crate::gang::counts_text;

/// A placeholder that cannot be replaced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlaceholderError {
    #[error(
        "unknown placeholder {0}. Use {{#}}, {known}, or pad a number as in {{#:4}}. \
         For the text itself, write {{{0}}}",
        known = RunValue::listed()
    )]
    Unknown(String),
    #[error("{0} is not known before the chunk runs. Use a column or {{#}} here")]
    OnlyOnWorker(String),
}

/// Maximum width of a zero-padded number.
const WIDTH_MAX: usize = 20;

/// The values of the placeholders.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlaceholderValues<'a> {
    /// Number of the job.
    pub job: u64,
    /// Number of the chunk in the job's array.
    pub chunk: u64,
    /// Index of the chunk.
    pub index: u32,
    pub attempt: u32,
    /// Name of the worker.
    pub node: &'a str,
    /// The CPUs that the run holds, rounded up.
    pub cpus: u32,
    /// The indexes of the run's GPUs on the machine.
    pub gpus: &'a [usize],
    /// The hosts of the chunk's members, or the only one of a plain run.
    pub hosts: &'a [ChunkHost],
    /// The position of this run in `hosts`.
    pub rank: usize,
}

/// A machine of a chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunkHost {
    /// A name or an address that the chunk's programs can resolve.
    pub name: String,
    /// The CPUs that the chunk holds there, rounded up.
    pub cpus: u32,
}

/// The names that a job replaces.
#[derive(Clone, Debug, Default)]
pub struct TemplateNames<'a> {
    pub columns: Vec<&'a str>,
    /// The text of `-I`.
    pub replace: Option<&'a [u8]>,
}

/// A part of a text that is replaced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Substitution<'a> {
    pub range: Range<usize>,
    pub by: Substitute<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Substitute<'a> {
    /// `{{lr}}` stands for this text, `{lr}`.
    Literal(&'a [u8]),
    /// The cell of a column, or a part of it.
    Cell(&'a str, PathPart),
    /// The value of `-I`.
    Replaced,
    /// The chunk's number, padded with zeros to `width` digits.
    Number { width: usize },
    /// A value such as `{zg.job}`. A number is padded with zeros to `width` digits.
    Run { value: RunValue, width: usize },
    /// A misspelled placeholder such as `{zg.x}`, for which the job is refused.
    Unknown,
}

impl Substitute<'_> {
    /// Returns true if the value comes from the chunk's row.
    pub fn is_of_row(self) -> bool {
        matches!(self, Self::Cell(..) | Self::Replaced)
    }

    /// Returns true if the value is known only when the chunk runs.
    pub fn needs_worker(self) -> bool {
        matches!(self, Self::Run { value, .. } if !matches!(value, RunValue::Dollar | RunValue::Brace))
    }

    /// Returns true if the value consists of digits.
    pub fn is_numeric(self) -> bool {
        match self {
            Self::Number { .. } => true,
            Self::Run { value, .. } => value.is_numeric(),
            Self::Literal(_) | Self::Cell(..) | Self::Replaced | Self::Unknown => false,
        }
    }
}

/// The placeholders that begin with `zg.`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunValue {
    Job,
    ChunkId,
    Attempt,
    Restarts,
    Cpus,
    Gpus,
    Node,
    Host,
    Hosts,
    HostCpus,
    /// `$`, which would otherwise keep a placeholder after it from being replaced.
    Dollar,
    /// `{`, for the same purpose.
    Brace,
}

impl RunValue {
    const NAMES: [(&str, Self); 12] = [
        ("zg.job", Self::Job),
        ("zg.chunk_id", Self::ChunkId),
        ("zg.attempt", Self::Attempt),
        ("zg.restarts", Self::Restarts),
        ("zg.cpus", Self::Cpus),
        ("zg.gpus", Self::Gpus),
        ("zg.node", Self::Node),
        ("zg.host", Self::Host),
        ("zg.hosts", Self::Hosts),
        ("zg.host_cpus", Self::HostCpus),
        ("zg.dollar", Self::Dollar),
        ("zg.brace", Self::Brace),
    ];

    fn is_numeric(self) -> bool {
        matches!(
            self,
            Self::Job | Self::ChunkId | Self::Attempt | Self::Restarts | Self::Cpus
        )
    }

    fn listed() -> String {
        Self::NAMES
            .map(|(name, _)| format!("{{{name}}}"))
            .join(", ")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PathPart {
    Whole,
    /// The file name: `b.tar.gz` for `a/b.tar.gz`.
    Name,
    /// The file name without its last extension: `b.tar` for `a/b.tar.gz`.
    Stem,
    /// The directory: `a` for `a/b.tar.gz`, or `.` if there is no directory.
    Directory,
}

impl PathPart {
    const SUFFIXES: [(&str, Self); 4] = [
        ("", Self::Whole),
        (".name", Self::Name),
        (".stem", Self::Stem),
        (".dir", Self::Directory),
    ];

    fn of(self, cell: &[u8]) -> &[u8] {
        let path = as_path(cell);
        let part = match self {
            Self::Whole => return cell,
            Self::Name => path.file_name(),
            Self::Stem => path.file_stem(),
            Self::Directory => {
                Some(path.parent().unwrap_or(path).as_os_str()).filter(|parent| !parent.is_empty())
            }
        };
        part.map_or(
            if self == Self::Directory { b"." } else { cell },
            std::ffi::OsStr::as_encoded_bytes,
        )
    }
}

impl<'a> TemplateNames<'a> {
    /// Returns the names that a job replaces.
    pub fn of(spec: &'a JobSpec) -> Self {
        Self {
            columns: spec.table.columns(),
            replace: spec.command.replace.as_deref(),
        }
    }

    /// Returns the parts of `text` that are replaced, in order.
    pub fn find(&self, text: &'a [u8]) -> Vec<Substitution<'a>> {
        let mut found = Vec::new();
        let mut at = 0;
        while at < text.len() {
            match self.find_at(text, at) {
                Some((length, by)) => {
                    found.push(Substitution {
                        range: at..at + length,
                        by,
                    });
                    at += length;
                }
                // `${{lr}}` is left alone too.
                None if text[at..].starts_with(b"${{") && self.replace.is_none() => at += 3,
                None => at += 1,
            }
        }
        found
    }

    /// Returns true if `text` differs from chunk to chunk.
    pub fn is_in(&self, text: &'a [u8]) -> bool {
        self.find(text)
            .iter()
            .any(|found| !matches!(found.by, Substitute::Literal(_)))
    }

    /// Returns true if `text` has a value of the row, as a placeholder or as a variable.
    pub fn uses_row(&self, text: &[u8]) -> bool {
        let lossy = String::from_utf8_lossy(text);
        self.find(text).iter().any(|found| found.by.is_of_row())
            || lossy.contains(VARIABLE_PREFIX)
            || lossy.contains("ZG_ENTRY")
    }

    /// Returns true if `text` has `{#}`, `{zg.chunk_id}`, or the text of `-I` where that stands for
    /// the chunk's number.
    pub fn has_number(&self, text: &'a [u8]) -> bool {
        self.find(text).iter().any(|found| match found.by {
            Substitute::Number { .. } => true,
            Substitute::Run { value, .. } => value == RunValue::ChunkId,
            Substitute::Replaced => {
                !self.columns.contains(&LINE_COLUMN) && !self.columns.contains(&FILE_COLUMN)
            }
            Substitute::Literal(_) | Substitute::Cell(..) | Substitute::Unknown => false,
        })
    }

    /// Returns the names that are replaced in environment variables, in `--output`, and in paths on
    /// the worker's machine: all but the text of `-I`.
    pub fn without_replace(&self) -> Self {
        Self {
            columns: self.columns.clone(),
            replace: None,
        }
    }

    /// Returns the template that expands to `text`. The text of `-I` cannot be escaped.
    pub fn escape(&self, text: &[u8]) -> Vec<u8> {
        let mut escaped = Vec::with_capacity(text.len());
        let mut end = 0;
        for Substitution { range, .. } in self.without_replace().find(text) {
            escaped.extend(&text[end..range.start]);
            end = range.end;
            escaped.extend([b"{", &text[range], b"}"].concat());
        }
        escaped.extend(&text[end..]);
        escaped
    }

    /// Returns the expansion of a template, or `None` if it has a placeholder.
    pub fn unescape(&self, template: &[u8]) -> Option<Vec<u8>> {
        let mut text = Vec::with_capacity(template.len());
        let mut end = 0;
        for Substitution { range, by } in self.find(template) {
            let Substitute::Literal(literal) = by else {
                return None;
            };
            text.extend(&template[end..range.start]);
            text.extend(literal);
            end = range.end;
        }
        text.extend(&template[end..]);
        Some(text)
    }

    /// Fails if a worker could not expand `text`.
    pub fn check(&self, text: &[u8]) -> Result<(), PlaceholderError> {
        let mut found = self.find(text).into_iter();
        match found.find(|it| it.by == Substitute::Unknown) {
            Some(it) => Err(PlaceholderError::Unknown(bytes_text(&text[it.range]))),
            None => Ok(()),
        }
    }

    /// Fails if a client could not expand `text`.
    pub fn check_for_client(&self, text: &[u8]) -> Result<(), PlaceholderError> {
        self.check(text)?;

        let mut found = self.find(text).into_iter();
        match found.find(|it| it.by.needs_worker()) {
            Some(it) => Err(PlaceholderError::OnlyOnWorker(bytes_text(&text[it.range]))),
            None => Ok(()),
        }
    }

    /// Returns the position of the last colon that is not part of a placeholder such as `{#:4}`.
    pub fn last_colon(&self, text: &[u8]) -> Option<usize> {
        let found = self.find(text);
        let is_outside = |at: &usize| !found.iter().any(|it| it.range.contains(at));
        (0..text.len()).rfind(|at| text[*at] == b':' && is_outside(at))
    }

    fn find_at(&self, text: &'a [u8], at: usize) -> Option<(usize, Substitute<'a>)> {
        let rest = &text[at..];
        if let Some(replace) = self
            .replace
            .filter(|replace| !replace.is_empty() && rest.starts_with(replace))
        {
            return Some((replace.len(), Substitute::Replaced));
        }

        if rest[0] != b'{' || text[..at].ends_with(b"$") {
            return None;
        }
        match self.placeholder_at(&rest[1..]) {
            Some((length, _)) if rest.get(1 + length) == Some(&b'}') => {
                Some((length + 2, Substitute::Literal(&rest[1..=length])))
            }
            _ => self.placeholder_at(rest),
        }
    }

    /// Reads the placeholder at the start of `text`, and returns its length. A column cannot hide a
    /// built-in name.
    fn placeholder_at(&self, text: &[u8]) -> Option<(usize, Substitute<'a>)> {
        match built_in_at(text) {
            unknown @ (None | Some((_, Substitute::Unknown))) => self.cell_at(text).or(unknown),
            known => known,
        }
    }

    /// Reads `{lr}` or `{file.stem}` at the start of `text`, and returns its length.
    fn cell_at(&self, text: &[u8]) -> Option<(usize, Substitute<'a>)> {
        let inner = text.strip_prefix(b"{")?;
        for (suffix, part) in PathPart::SUFFIXES {
            for column in &self.columns {
                let rest = inner
                    .strip_prefix(column.as_bytes())
                    .and_then(|rest| rest.strip_prefix(suffix.as_bytes()));
                if rest.is_some_and(|rest| rest.starts_with(b"}")) {
                    return Some((
                        column.len() + suffix.len() + 2,
                        Substitute::Cell(column, part),
                    ));
                }
            }
        }
        None
    }
}

/// Reads `{#}`, `{#:4}` or `{zg.job}` at the start of `text`, and returns its length.
fn built_in_at(text: &[u8]) -> Option<(usize, Substitute<'static>)> {
    let inner = text.strip_prefix(b"{")?;
    let is_of_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"#._-:".contains(byte);
    let length = inner.iter().position(|byte| !is_of_name(byte))?;
    if inner[length] != b'}' {
        return None;
    }

    let inner = str::from_utf8(&inner[..length]).ok()?;
    let (name, width) = match inner.split_once(':') {
        Some((name, digits)) => {
            let width = digits.parse().ok();
            (name, width.filter(|it| (1..=WIDTH_MAX).contains(it)))
        }
        None => (inner, Some(0)),
    };
    if name != "#" && !name.starts_with("zg.") {
        return None;
    }

    let known = RunValue::NAMES.into_iter().find(|(it, _)| *it == name);
    let by = match (known, width) {
        (None, Some(width)) if name == "#" => Substitute::Number { width },
        (Some((_, value)), Some(width)) if width == 0 || value.is_numeric() => {
            Substitute::Run { value, width }
        }
        _ => Substitute::Unknown,
    };
    Some((length + 2, by))
}

/// Fills in the texts of one chunk.
#[derive(Clone, Copy, Debug)]
pub struct ChunkValues<'a> {
    pub row: &'a TableRow,
    /// The text of `-I`.
    pub replace: Option<&'a [u8]>,
    pub placeholders: PlaceholderValues<'a>,
}

impl ChunkValues<'_> {
    /// Expands all arguments of a command.
    pub fn arguments(&self, command: &Invocation) -> Vec<Vec<u8>> {
        match command.arguments.split_last() {
            Some((script, shell)) if command.is_shell => {
                shell.iter().cloned().chain([self.script(script)]).collect()
            }
            _ => command
                .arguments
                .iter()
                .map(|argument| self.argument(argument))
                .collect(),
        }
    }

    /// Expands an argument or an input path.
    pub fn argument(&self, text: &[u8]) -> Vec<u8> {
        self.escaped(text, <[u8]>::to_vec)
    }

    /// Expands the script of `--shell`. Each value becomes one shell word, or a part of one.
    /// Numbers such as `{#}` are not quoted, so they may also stand inside quotes.
    pub fn script(&self, text: &[u8]) -> Vec<u8> {
        self.fill(text, script_word)
    }

    /// Expands a path on the worker's machine, or the value of an environment variable. The text of
    /// `-I` is not replaced in these.
    pub fn with_placeholders(&self, text: &[u8]) -> Vec<u8> {
        let values = Self {
            replace: None,
            ..*self
        };
        values.argument(text)
    }

    /// Like `argument`. `escape` gets each value that is not numeric.
    pub fn escaped(&self, text: &[u8], escape: impl Fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
        self.fill(text, |value, _, _| escape(value))
    }

    /// Like `escaped`. `escape` also gets the texts before and after the value.
    fn fill(&self, text: &[u8], escape: impl Fn(&[u8], &[u8], &[u8]) -> Vec<u8>) -> Vec<u8> {
        let columns = self
            .row
            .0
            .iter()
            .map(|(column, _)| column.as_str())
            .collect();
        let names = TemplateNames {
            columns,
            replace: self.replace,
        };

        let mut filled = Vec::with_capacity(text.len());
        let mut end = 0;
        for Substitution { range, by } in names.find(text) {
            filled.extend(&text[end..range.start]);
            end = range.end;

            let escape = |value: &[u8]| escape(value, &filled, &text[end..]);
            let value = match by {
                Substitute::Literal(literal) => literal.to_vec(),
                Substitute::Cell(column, part) => {
                    escape(part.of(self.row.cell(column).unwrap_or_default()))
                }
                Substitute::Replaced => escape(&self.replaced()),
                Substitute::Number { width } => {
                    format!("{:0width$}", self.placeholders.chunk).into()
                }
                Substitute::Run { value, width } if value.is_numeric() => {
                    format!("{:0>width$}", self.placeholders.text(value)).into()
                }
                Substitute::Run { value, .. } => escape(self.placeholders.text(value).as_bytes()),
                Substitute::Unknown => text[range].to_vec(),
            };
            filled.extend(value);
        }
        filled.extend(&text[end..]);
        filled
    }

    /// Returns the value of `-I`: the chunk's line or file, or else its number.
    fn replaced(&self) -> Cow<'_, [u8]> {
        let cell = self.row.cell(LINE_COLUMN).or(self.row.cell(FILE_COLUMN));
        cell.map_or_else(
            || self.placeholders.chunk.to_string().into_bytes().into(),
            Cow::Borrowed,
        )
    }
}

impl PlaceholderValues<'_> {
    fn text(&self, value: RunValue) -> String {
        match value {
            RunValue::Job => self.job.to_string(),
            RunValue::ChunkId => chunk_id(self.job, self.index).to_string(),
            RunValue::Attempt => self.attempt.to_string(),
            RunValue::Restarts => self.attempt.saturating_sub(1).to_string(),
            RunValue::Cpus => self.cpus.to_string(),
            RunValue::Gpus => Vec::from_iter(self.gpus.iter().map(usize::to_string)).join(","),
            RunValue::Node => self.node.to_owned(),
            RunValue::Host => {
                let host = self.hosts.get(self.rank);
                host.map_or(self.node, |host| &host.name).to_owned()
            }
            RunValue::Hosts => Vec::from_iter(self.hosts.iter().map(|it| &*it.name)).join(","),
            RunValue::HostCpus => counts_text(&Vec::from_iter(self.hosts.iter().map(|it| it.cpus))),
            RunValue::Dollar => "$".to_owned(),
            RunValue::Brace => "{".to_owned(),
        }
    }
}

/// Returns the value of `{zg.chunk_id}` for the chunk with this index. The masters reserve the
/// numbers that follow the job's own, so that no other job or chunk has them.
pub fn chunk_id(job: u64, index: u32) -> u64 {
    job.saturating_add(1 + u64::from(index))
}

/// Returns the texts that may have values of the run: the arguments, the environment variables,
/// the output patterns, and the paths on the worker's machine.
pub fn templates(spec: &JobSpec) -> impl Iterator<Item = &[u8]> {
    let host = &spec.host;
    let paths = [&host.cwd, &host.stdin, &host.stdout, &host.stderr];
    let arguments = spec.command.arguments.iter();
    arguments
        .chain(spec.command.chunk_environment.values())
        .chain(&spec.outputs.patterns)
        .chain(paths.into_iter().flatten())
        .map(Vec::as_slice)
}

/// Returns true if the job uses `{zg.chunk_id}`.
pub fn has_chunk_ids(spec: &JobSpec) -> bool {
    if let Some(encrypted) = &spec.command.encrypted {
        return encrypted.has_chunk_ids;
    }

    let names = TemplateNames::of(spec).without_replace();
    let mut found = templates(spec).flat_map(|text| names.find(text));
    found.any(|it| matches!(it.by, Substitute::Run { value, .. } if value == RunValue::ChunkId))
}

/// Returns the template that expands to `text` in a job without a table.
pub fn escape_placeholders(text: impl AsRef<[u8]>) -> Vec<u8> {
    TemplateNames::default().escape(text.as_ref())
}

/// Replaces each `pattern` in an argument by `with`. An empty pattern replaces nothing.
pub fn replace<'a>(argument: &'a [u8], pattern: &[u8], with: &[u8]) -> Cow<'a, [u8]> {
    let next = |rest: &[u8]| {
        rest.windows(pattern.len())
            .position(|window| window == pattern)
    };
    if pattern.is_empty() || next(argument).is_none() {
        return Cow::Borrowed(argument);
    }

    let mut replaced = Vec::with_capacity(argument.len() + with.len());
    let mut rest = argument;
    while let Some(at) = next(rest) {
        replaced.extend_from_slice(&rest[..at]);
        replaced.extend_from_slice(with);
        rest = &rest[at + pattern.len()..];
    }
    replaced.extend_from_slice(rest);
    Cow::Owned(replaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(replace: Option<&str>, fill: impl Fn(&ChunkValues<'_>) -> Vec<u8>) -> String {
        let cells = [("lr", "0.1"), ("file", "a b/it's {lr}%.tar.gz"), ("n", "2")];
        let row = TableRow(cells.map(|(name, cell)| (name.into(), cell.into())).into());
        let placeholders = PlaceholderValues {
            job: 30,
            chunk: 7,
            attempt: 2,
            node: "w 1",
            gpus: &[1, 3],
            ..PlaceholderValues::default()
        };
        String::from_utf8(fill(&ChunkValues {
            row: &row,
            replace: replace.map(str::as_bytes),
            placeholders,
        }))
        .unwrap()
    }

    #[test]
    fn only_the_columns_of_the_job_are_replaced() {
        let argument = |text: &str| filled(None, |values| values.argument(text.as_bytes()));
        assert_eq!(
            argument("{file.dir}|{file.stem}|{file.name}"),
            "a b|it's {lr}%.tar|it's {lr}%.tar.gz"
        );
        assert_eq!(
            argument(r#"{"lr":{lr}} {{lr}} {lr.dir} {{lr}"#),
            r#"{"lr":0.1} {lr} . {0.1"#
        );
        let literal =
            "${lr} ${{lr}} {} {1} {line} {{line}} {lr.ext} { lr } ${#} ${#x} {#x} {zg} 1% {";
        assert_eq!(argument(literal), literal);
    }

    #[test]
    fn a_value_is_never_searched_again() {
        assert_eq!(
            filled(Some("1"), |values| values.argument(b"{lr} 1")),
            "0.1 a b/it's {lr}%.tar.gz"
        );
        let path = filled(None, |values| values.with_placeholders(b"{#}/{file.name}%"));
        assert_eq!(path, "7/it's {lr}%.tar.gz%");
    }

    #[test]
    fn values_in_a_script_are_quoted() {
        let script = filled(None, |values| {
            values.script(b"echo {lr} {file.stem}.txt {n}>out")
        });
        assert_eq!(script, r"echo 0.1 'it'\''s {lr}%.tar'.txt '2'>out");
    }

    #[test]
    fn numbers_in_a_script_are_not_quoted() {
        let script = filled(None, |values| {
            values.script(br#"echo "$x {#} {zg.job}" {zg.node}"#)
        });
        assert_eq!(script, r#"echo "$x 7 30" 'w 1'"#);
    }

    #[test]
    fn the_number_and_the_values_of_the_run_are_replaced() {
        let argument = |text: &str| filled(None, |values| values.argument(text.as_bytes()));
        assert_eq!(
            argument("{#} {#:4}{zg.job:1} {zg.attempt:2} {zg.restarts} {zg.node} {zg.gpus}"),
            "7 000730 02 1 w 1 1,3"
        );
        assert_eq!(
            argument("{{#}} {{zg.job}} {{zg.x}} {zg.dollar}{#} {zg.brace}{#}}"),
            "{#} {zg.job} {zg.x} $7 {7}"
        );
    }

    #[test]
    fn a_column_does_not_hide_the_number() {
        let names = TemplateNames {
            columns: vec!["#", "zg"],
            replace: None,
        };
        let found = Vec::from_iter(names.find(b"{#}{zg.name}").into_iter().map(|it| it.by));
        assert_eq!(
            found,
            [
                Substitute::Number { width: 0 },
                Substitute::Cell("zg", PathPart::Name)
            ]
        );
    }

    #[test]
    fn misspelled_placeholders_are_refused() {
        for name in ["{zg.jobs}", "{zg.job:0}", "{#:21}", "{zg.node:2}"] {
            assert_eq!(
                TemplateNames::default().check(format!("a {name}").as_bytes()),
                Err(PlaceholderError::Unknown(name.into()))
            );
        }
    }

    #[test]
    fn every_escaped_text_expands_to_itself() {
        let names = TemplateNames {
            columns: vec!["lr"],
            replace: None,
        };
        let parts = ["{", "}", "$", "{#}", "{lr}", "{zg.x}", "#"];
        for number in 0..parts.len().pow(6) {
            let digits = (0..6).map(|place| number / parts.len().pow(place) % parts.len());
            let text = String::from_iter(digits.map(|digit| parts[digit]));

            let escaped = names.escape(text.as_bytes());
            assert_eq!(filled(None, |values| values.argument(&escaped)), text);
            assert_eq!(names.unescape(&escaped), Some(text.into()));
        }
    }

    #[test]
    fn only_the_chosen_text_is_replaced_in_arguments() {
        assert_eq!(replace(b"{}/x{}", b"{}", b"a b"), &b"a b/xa b"[..]);
        assert_eq!(replace(b"{#} {}", b"", b"1"), &b"{#} {}"[..]);
        assert_eq!(replace(b"@@@", b"@@", b"@"), &b"@@"[..]);
        assert_eq!(replace(b"a", b"long", b"x"), &b"a"[..]);
    }
}
