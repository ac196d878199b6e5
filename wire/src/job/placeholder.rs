//! Substitutions that are made for each chunk, all in one pass, so that a substituted value is
//! never expanded again.
//!
//! `{lr}` is replaced only if the job has such a column, so every other brace reaches the program
//! as it was typed. Paths on the worker's machine and the environment variables of `--chunk-env`
//! may also contain placeholders such as `%{CHUNK}`.

use std::borrow::Cow;
use std::ops::Range;

use super::{FILE_COLUMN, JobSpec, LINE_COLUMN, TableRow};

/// A path contains a `%` that does not start a known placeholder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown placeholder '{name}' in '{value}' (known: %{{JOB}}, %{{CHUNK}}, %{{ATTEMPT}}, %{{RESTARTS}}, %{{NODE}}, \
     %{{CHUNK_ID}}, %{{CPUS}}, %{{GPUS}}, %{{HOST}}, %{{HOSTS}}, %{{HOST_CPUS}}, \
     numbers with leading zeros such as %{{CHUNK:4}}, and %% for a percent sign)"
)]
pub struct PlaceholderError {
    pub name: String,
    pub value: String,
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
        let path = super::as_path(cell);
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
        match self.cell_at(&rest[1..]) {
            Some((length, _)) if rest.get(1 + length) == Some(&b'}') => {
                Some((length + 2, Substitute::Literal(&rest[1..=length])))
            }
            _ => self.cell_at(rest),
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

/// Fills in the texts of one chunk.
#[derive(Clone, Copy, Debug)]
pub struct ChunkValues<'a> {
    pub row: &'a TableRow,
    /// The text of `-I`.
    pub replace: Option<&'a [u8]>,
    pub placeholders: PlaceholderValues<'a>,
}

impl ChunkValues<'_> {
    /// Expands an argument or an input path.
    pub fn argument(&self, text: &[u8]) -> Vec<u8> {
        self.escaped(text, |value, _| value.to_vec())
    }

    /// Expands the script of `--shell`. Each value becomes one shell word, or a part of one.
    pub fn script(&self, text: &[u8]) -> Vec<u8> {
        // Without quotes, a value could become part of a shell variable's name or a user name.
        // Digits before a redirection would be read as a file descriptor.
        let has_names = text.contains(&b'$') || text.contains(&b'~');
        self.escaped(text, |value, rest| {
            shell_word(value, has_names || matches!(rest, [b'<' | b'>' | b'=', ..]))
        })
    }

    /// Like `argument`. `escape` gets each value and the text that follows it.
    pub fn escaped(&self, text: &[u8], escape: impl Fn(&[u8], &[u8]) -> Vec<u8>) -> Vec<u8> {
        let filled = self.fill(text, escape, |literal| {
            Ok::<_, std::convert::Infallible>(literal.to_vec())
        });
        filled.unwrap_or_else(|never| match never {})
    }

    /// Expands a path on the worker's machine, or the value of an environment variable.
    /// Placeholders are replaced in these, but the text of `-I` is not.
    pub fn with_placeholders(&self, text: &[u8]) -> Result<Vec<u8>, PlaceholderError> {
        let values = Self {
            replace: None,
            ..*self
        };
        values.fill(
            text,
            |value, _| value.to_vec(),
            |literal| expand(literal, &self.placeholders),
        )
    }

    fn fill<E>(
        &self,
        text: &[u8],
        escape: impl Fn(&[u8], &[u8]) -> Vec<u8>,
        literal: impl Fn(&[u8]) -> Result<Vec<u8>, E>,
    ) -> Result<Vec<u8>, E> {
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
            filled.extend(literal(&text[end..range.start])?);
            end = range.end;
            filled.extend(match by {
                Substitute::Literal(literal) => literal.to_vec(),
                Substitute::Cell(column, part) => escape(
                    part.of(self.row.cell(column).unwrap_or_default()),
                    &text[end..],
                ),
                Substitute::Replaced => escape(&self.replaced(), &text[end..]),
            });
        }
        filled.extend(literal(&text[end..])?);
        Ok(filled)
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

/// Quotes a value for a POSIX shell if it has special characters, or if `is_forced`.
pub fn shell_word(value: &[u8], is_forced: bool) -> Vec<u8> {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_./+@%:".contains(byte);
    if !is_forced && !value.is_empty() && value.iter().all(is_plain) {
        value.to_vec()
    } else {
        [b"'", &*replace(value, b"'", br"'\''"), b"'"].concat()
    }
}

impl PlaceholderValues<'_> {
    /// Returns the value of a name such as `CHUNK` or `CHUNK:4`.
    fn get(&self, name: &str) -> Option<String> {
        let (name, width) = match name.split_once(':') {
            Some((name, width)) => (
                name,
                width
                    .parse()
                    .ok()
                    .filter(|width| (1..=WIDTH_MAX).contains(width))?,
            ),
            None => (name, 0),
        };

        let number = match name {
            "JOB" => self.job,
            "CHUNK" => self.chunk,
            "CHUNK_ID" => chunk_id(self.job, self.index),
            "ATTEMPT" => self.attempt.into(),
            "RESTARTS" => self.attempt.saturating_sub(1).into(),
            "CPUS" => self.cpus.into(),
            "NODE" if width == 0 => return Some(self.node.to_owned()),
            "HOST" if width == 0 => {
                let host = self.hosts.get(self.rank);
                return Some(host.map_or(self.node, |host| &host.name).to_owned());
            }
            "HOSTS" if width == 0 => {
                let names: Vec<&str> = self.hosts.iter().map(|host| &*host.name).collect();
                return Some(names.join(","));
            }
            "HOST_CPUS" if width == 0 => {
                let cpus: Vec<u32> = self.hosts.iter().map(|host| host.cpus).collect();
                return Some(crate::gang::counts_text(&cpus));
            }
            "GPUS" if width == 0 => {
                let indexes: Vec<String> = self.gpus.iter().map(usize::to_string).collect();
                return Some(indexes.join(","));
            }
            _ => return None,
        };
        Some(format!("{number:0width$}"))
    }
}

/// Returns the value of `%{CHUNK_ID}` for the chunk with this index. The masters reserve the
/// numbers that follow the job's own, so that no other job or chunk has them.
pub fn chunk_id(job: u64, index: u32) -> u64 {
    job.saturating_add(1 + u64::from(index))
}

impl JobSpec {
    /// Returns true if an environment variable or a path contains `%{CHUNK_ID}`.
    pub fn has_chunk_ids(&self) -> bool {
        let host = &self.host;
        let paths = [&host.cwd, &host.stdin, &host.stdout, &host.stderr];
        let variables = self.command.chunk_environment.values();
        let mut patterns = variables.chain(paths.into_iter().flatten());

        let first = PlaceholderValues::default();
        let second = PlaceholderValues { index: 1, ..first };
        patterns.any(|pattern| expand(pattern, &first) != expand(pattern, &second))
    }
}

/// Fails on an unknown placeholder, so that it is refused when the job is submitted.
pub fn check_placeholders(pattern: &[u8]) -> Result<(), PlaceholderError> {
    expand(pattern, &PlaceholderValues::default()).map(drop)
}

/// Replaces the placeholders by their values.
pub fn expand(pattern: &[u8], values: &PlaceholderValues<'_>) -> Result<Vec<u8>, PlaceholderError> {
    let mut expanded = Vec::with_capacity(pattern.len());
    let mut rest = pattern;
    while let Some(at) = rest.iter().position(|byte| *byte == b'%') {
        expanded.extend_from_slice(&rest[..at]);
        rest = &rest[at..];
        let end = rest
            .iter()
            .position(|byte| *byte == b'}')
            .filter(|_| rest.starts_with(b"%{"));
        let name = &rest[..end.map_or(rest.len().min(2), |end| end + 1)];

        let text = match name {
            b"%%" => Some("%".to_owned()),
            [b'%', b'{', inner @ .., b'}'] => std::str::from_utf8(inner)
                .ok()
                .and_then(|inner| values.get(inner)),
            _ => None,
        };
        let wrong = || PlaceholderError {
            name: crate::bytes_text(name),
            value: crate::bytes_text(pattern),
        };

        expanded.extend(text.ok_or_else(wrong)?.into_bytes());
        rest = &rest[name.len()..];
    }

    expanded.extend_from_slice(rest);
    Ok(expanded)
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
            chunk: 7,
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
        let literal = "${lr} ${{lr}} {} {1} {line} {{line}} {lr.ext} { lr } %{CHUNK} {";
        assert_eq!(argument(literal), literal);
    }

    #[test]
    fn a_value_is_never_searched_again() {
        assert_eq!(
            filled(Some("1"), |values| values.argument(b"{lr} 1")),
            "0.1 a b/it's {lr}%.tar.gz"
        );
        let path = filled(None, |values| {
            values.with_placeholders(b"%{CHUNK}/{file.name}%%").unwrap()
        });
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
    fn placeholders_in_paths_are_replaced() {
        let values = PlaceholderValues {
            job: 7,
            chunk: 12,
            attempt: 2,
            node: "w1",
            cpus: 1,
            ..PlaceholderValues::default()
        };
        let expand = |pattern: &str| {
            expand(pattern.as_bytes(), &values).map(|path| String::from_utf8(path).unwrap())
        };

        assert_eq!(
            expand("/a/%{JOB}/%{CHUNK}.%%out"),
            Ok("/a/7/12.%out".into())
        );
        assert_eq!(
            expand("%{NODE}-%{ATTEMPT}-%{CHUNK:4}%{JOB:1}"),
            Ok("w1-2-00127".into())
        );
        assert_eq!(expand("{}"), Ok("{}".into()));
        assert_eq!(expand("%{RESTARTS}"), Ok("1".into()));

        for (pattern, name) in [
            ("a %{CHUNKS}", "%{CHUNKS}"),
            ("%{JOB:0}", "%{JOB:0}"),
            ("%{CHUNK:21}", "%{CHUNK:21}"),
            ("%{NODE:2}", "%{NODE:2}"),
            ("%A_%a", "%A"),
            ("100%", "%"),
            ("%{JOB", "%{"),
        ] {
            assert_eq!(
                expand(pattern).map_err(|error| (error.name, error.value)),
                Err((name.into(), pattern.into()))
            );
        }
    }

    #[test]
    fn only_the_chosen_text_is_replaced_in_arguments() {
        assert_eq!(replace(b"{}/x{}", b"{}", b"a b"), &b"a b/xa b"[..]);
        assert_eq!(replace(b"%{CHUNK} {}", b"", b"1"), &b"%{CHUNK} {}"[..]);
        assert_eq!(replace(b"@@@", b"@@", b"@"), &b"@@"[..]);
        assert_eq!(replace(b"a", b"long", b"x"), &b"a"[..]);
    }
}
