//! Adapts a job's environments to the actual path of its project directory, in a slot without a
//! sandbox.
//!
//! An environment contains the project directory's absolute path in the first lines of its scripts,
//! and in the files that make a package editable. On a worker, that path does not exist or refers
//! to files that are not the chunk's. So the path is rewritten in the copies of these text files,
//! as conda does when it installs an environment.

use std::ffi::CString;
use std::ops::Range;
use std::path::Path;

use wire::job::{WORK_DIRECTORY, as_path};
use wire::limit::MIB;

use crate::c_text::CText;

/// Larger files are assumed to be data, and are not searched for paths.
pub const TEXT_SIZE_MAX: u64 = MIB as u64;

/// A project directory that has a different path on the worker.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Relocation {
    /// The project directory's absolute paths on the user's machine.
    #[bilrost(tag(1), encoding(unpacked<CText>))]
    pub from: Vec<CString>,
    /// The absolute path of the working directory.
    #[bilrost(tag(2), encoding(CText))]
    pub to: CString,
    /// The environments in the project directory, relative to the working directory.
    #[bilrost(tag(3), encoding(unpacked<CText>))]
    pub environments: Vec<CString>,
}

impl Relocation {
    /// True if the input at this relative path, with `length` bytes, may have to be adapted.
    pub(crate) fn covers(&self, path: &Path, length: u64) -> bool {
        let mut environments = self.environments.iter();
        length <= TEXT_SIZE_MAX && environments.any(|it| path.starts_with(as_path(it.as_bytes())))
    }

    /// Returns the content of an input with the paths rewritten.
    pub(crate) fn adapt(&self, content: &[u8]) -> Vec<u8> {
        if !is_text(content) {
            return content.to_vec();
        }

        let mut mentions: Vec<_> = working_directories_in(content).collect();
        for from in &self.from {
            let starts = mentions_of(content, from.as_bytes());
            mentions.extend(starts.map(|start| start..start + from.count_bytes()));
        }
        mentions.sort_by_key(|mention| mention.start);

        let mut adapted = Vec::new();
        let mut copied = 0;
        for mention in mentions {
            // Matches can overlap, because one path of the project directory may be a suffix of
            // another.
            if copied <= mention.start {
                adapted.extend(&content[copied..mention.start]);
                adapted.extend(self.to.as_bytes());
                copied = mention.end;
            }
        }
        adapted.extend(&content[copied..]);
        adapted
    }
}

/// False for binary files such as compiled programs, which contain the paths of their sources.
pub fn is_text(content: &[u8]) -> bool {
    memchr::memchr(0, content).is_none()
}

/// True if `text` contains `path`, other than as part of a longer name.
pub fn names_path(text: &[u8], path: &[u8]) -> bool {
    mentions_of(text, path).next().is_some()
}

/// The offsets of the matches that `names_path` looks for.
fn mentions_of<'a>(text: &'a [u8], path: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    memchr::memmem::find_iter(text, path).filter(|start| {
        let before = &text[..*start];
        let after = &text[start + path.len()..];

        // As in `-I/home/ann/project`.
        let is_in_option = matches!(before, [b'-', _] | [.., b' ', b'-', _]);
        let begins = !before.last().is_some_and(is_of_name) || is_in_option;
        begins && !after.first().is_some_and(is_of_name)
    })
}

/// The paths of working directories in an environment that a job has built, with or without a
/// sandbox.
fn working_directories_in(text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    memchr::memmem::find_iter(text, WORK_DIRECTORY).filter_map(|at| {
        let end = at + WORK_DIRECTORY.len();
        let before = text[..at].iter().rev();
        let word = at
            - before
                .take_while(|it| is_of_name(it) || **it == b'/')
                .count();
        let start = word + memchr::memchr(b'/', &text[word..])?;

        (!text.get(end).is_some_and(is_of_name)).then_some(start..end)
    })
}

fn is_of_name(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_found_in_a_text_unless_it_is_part_of_another() {
        for text in [
            "/a/b",
            "/a/b/c",
            "--in=/a/b",
            "cat '/a/b/c'",
            "-I/a/b",
            "cc -I/a/b/c",
        ] {
            assert!(names_path(text.as_bytes(), b"/a/b"), "{text}");
        }
        for text in ["/a/bc", "/a/b.old", "/x/a/b", "./a/b", "a/b", ""] {
            assert!(!names_path(text.as_bytes(), b"/a/b"), "{text}");
        }
    }

    #[test]
    fn each_path_of_the_project_dir_is_replaced_once_and_only_in_text() {
        let relocation = Relocation {
            from: vec![c"/a".into(), c"/link".into()],
            to: c"/link/slot".into(),
            environments: Vec::new(),
        };

        assert_eq!(
            relocation.adapt(b"#!/a/python\n/link:/ab"),
            b"#!/link/slot/python\n/link/slot:/ab"
        );
        assert_eq!(
            relocation.adapt(b"#!/w/slot/0-1f/zg/work/sh -I/zg/work /zg/works"),
            b"#!/link/slot/sh -I/link/slot /zg/works"
        );
        assert_eq!(relocation.adapt(b"\0/a"), b"\0/a");
    }
}
