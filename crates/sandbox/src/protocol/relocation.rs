//! Adapts a job's environments to the paths that its files have in copy mode.
//!
//! An environment contains absolute paths in the first lines of its scripts, and in the files that
//! make a package editable. On a worker, these paths do not exist or refer to files that are not
//! the chunk's. So they are rewritten in the copies of these text files, as conda does when it
//! installs an environment.

use std::cmp::Reverse;
use std::ops::Range;
use std::path::{Path, PathBuf};

use wire::job::WORK_DIRECTORY;
use wire::limit::MIB;

use super::os_text::OsText;
use super::paths::{SLOT, WORKSPACE};

/// Larger files are assumed to be data, and are not searched for paths.
const TEXT_SIZE_MAX: u64 = MIB as u64;

/// The directories that have other paths on the worker, and the environments that may name them.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Relocation {
    /// The longest match applies, and the last of equal ones.
    #[bilrost(1)]
    pub moved: Vec<MovedPath>,
    /// See `copy_path`.
    #[bilrost(tag(2), encoding(unpacked<OsText>))]
    pub environments: Vec<PathBuf>,
}

/// A directory's absolute path on the user's computer, and the path at which the program sees it.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct MovedPath {
    #[bilrost(tag(1), encoding(OsText))]
    pub from: PathBuf,
    #[bilrost(tag(2), encoding(OsText))]
    pub to: PathBuf,
}

impl Relocation {
    /// True if the input at this path, with `length` bytes, may have to be adapted.
    pub(crate) fn covers(&self, path: &Path, length: u64) -> bool {
        let mut environments = self.environments.iter();
        length <= TEXT_SIZE_MAX && environments.any(|top| path.starts_with(top))
    }

    /// Returns the content of an input with the paths rewritten.
    pub(crate) fn adapt(&self, content: &[u8]) -> Vec<u8> {
        if !is_text(content) {
            return content.to_vec();
        }

        let mut mentions = Vec::new();
        for MovedPath { from, to } in self.moved.iter().rev() {
            let from = from.as_os_str().as_encoded_bytes();
            let in_slot = if from == WORK_DIRECTORY.as_bytes() {
                from.to_vec()
            } else {
                [SLOT.as_bytes(), b"/", WORKSPACE.as_bytes(), from].concat()
            };

            let found = mentions_of(content, from).chain(slot_paths_in(content, &in_slot));
            mentions.extend(found.map(|mention| (mention, to)));
        }
        mentions.sort_by_key(|(mention, _)| (mention.start, Reverse(mention.end)));

        let mut adapted = Vec::new();
        let mut copied = 0;
        for (mention, to) in mentions {
            // Matches can overlap, because one path may be a part of another.
            if copied <= mention.start {
                adapted.extend(&content[copied..mention.start]);
                adapted.extend(to.as_os_str().as_encoded_bytes());
                copied = mention.end;
            }
        }
        adapted.extend(&content[copied..]);
        adapted
    }
}

/// False for binary files such as compiled programs, which contain the paths of their sources.
fn is_text(content: &[u8]) -> bool {
    memchr::memchr(0, content).is_none()
}

/// The places at which `text` contains `path`, other than as part of a longer name.
fn mentions_of<'a>(text: &'a [u8], path: &'a [u8]) -> impl Iterator<Item = Range<usize>> {
    let found = memchr::memmem::find_iter(text, path).map(|start| start..start + path.len());
    found.filter(|mention| {
        let before = &text[..mention.start];
        let after = &text[mention.end..];

        // As in `-I/home/ann/project`.
        let is_in_option = matches!(before, [b'-', _] | [.., b' ', b'-', _]);
        let begins = !before.last().is_some_and(is_of_name) || is_in_option;
        begins && !after.first().is_some_and(is_of_name)
    })
}

/// The places at which an environment that a job has built names a path below `/zg`. Without a
/// sandbox, the path of that job's slot comes before it.
fn slot_paths_in<'a>(text: &'a [u8], path: &'a [u8]) -> impl Iterator<Item = Range<usize>> {
    memchr::memmem::find_iter(text, path).filter_map(|at| {
        let end = at + path.len();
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
            "/a/b/",
            "--in=/a/b",
            "cat '/a/b/c'",
            "-I/a/b",
            "cc -I/a/b/",
        ] {
            assert_eq!(mentions_of(text.as_bytes(), b"/a/b").count(), 1, "{text}");
        }
        for text in ["/a/bc", "/a/b.old", "/x/a/b", "./a/b", "a/b", ""] {
            assert_eq!(mentions_of(text.as_bytes(), b"/a/b").count(), 0, "{text}");
        }
    }

    #[test]
    fn each_moved_path_is_replaced_once_and_only_in_text() {
        let moved = [
            ("/a", "/link/slot"),
            ("/link", "/link/slot"),
            ("/zg/work", "/link/slot"),
            ("/a/nfs", "/a/nfs"),
        ];
        let moved = moved.map(|(from, to)| MovedPath {
            from: from.into(),
            to: to.into(),
        });
        let relocation = Relocation {
            moved: moved.into(),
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
        assert_eq!(
            relocation.adapt(b"/a/slot/0/zg/view/a/venv /a/nfs/x"),
            b"/link/slot/venv /a/nfs/x"
        );
        assert_eq!(relocation.adapt(b"\0/a"), b"\0/a");
    }
}
