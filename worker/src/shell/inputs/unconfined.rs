//! The software and the outside files of a job whose programs run without a sandbox.
//!
//! Nothing can be mounted at its own path then. What lies inside the folder moves with the folder.
//! For the rest, the program finds the worker's own files, so the job runs only if they are the
//! same.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use wire::Hash;
use wire::job::{Project, ROOT_PATH, as_path};
use wire::tree::{Entry, EntryKind, EntryTime, Tree};

use super::layout::InputLayout;
use super::machine::Unfit;
use super::stage::{InputFile, Stager};
use crate::fetcher::InputError;
use crate::shell::directory::WORK_PLACE;

impl Stager {
    /// Moves the inputs for absolute paths into the working directory, or checks and drops them.
    /// Returns why the job cannot run here, if it cannot.
    pub(super) fn unconfine(
        &self,
        project: &Project,
        layout: &mut InputLayout,
    ) -> Result<Option<Unfit>, InputError> {
        for mut input in std::mem::take(&mut layout.files) {
            let Some(path) = input.path.strip_prefix(ROOT_PATH).map(as_path) else {
                layout.files.push(input);
                continue;
            };

            if let Some(inner) = project.in_project_dir(path) {
                input.path = [WORK_PLACE, b"/", inner.as_os_str().as_bytes()].concat();
                layout.files.push(input);
            } else if let Some(other) = self.first_difference(&input, path)? {
                return Ok(Some(Unfit::OtherFile(other)));
            }
        }
        Ok(None)
    }

    /// Returns a file of the input that the machine does not have at `path`.
    fn first_difference(
        &self,
        input: &InputFile,
        path: &Path,
    ) -> Result<Option<PathBuf>, InputError> {
        if !input.is_tree {
            let hash = self.content_of(input)?;
            return Ok((!has_content(path, hash)).then(|| path.to_owned()));
        }

        // The results of an array are a listing, which no machine has.
        Ok(match Tree::decode(self.read_tree(input)?) {
            Ok(tree) => first_difference_of_tree(&tree, path),
            Err(_) => Some(path.to_owned()),
        })
    }
}

fn first_difference_of_tree(tree: &Tree<Vec<u8>>, root: &Path) -> Option<PathBuf> {
    for (entry, path) in entries_of(tree, root) {
        let is_same = match entry.kind() {
            EntryKind::Directory => path.is_dir(),
            // The client may have rewritten the target.
            EntryKind::Symlink => path.is_symlink(),
            EntryKind::File => {
                has_length_and_time(&path, entry.length(), entry.modified())
                    || has_content(&path, entry.hash())
            }
        };
        if !is_same {
            return Some(path);
        }
    }
    None
}

/// The entries of a tree at `root` with their paths, parents first. Python's bytecode is left out.
pub(super) fn entries_of<'a>(tree: &'a Tree<Vec<u8>>, root: &Path) -> Vec<(&'a Entry, PathBuf)> {
    let mut entries = Vec::new();
    let mut waiting = vec![(&tree.entries()[0], root.to_owned())];
    while let Some((entry, path)) = waiting.pop() {
        if entry.kind() == EntryKind::Directory {
            for child in &tree.entries()[tree.children(entry)] {
                let name = tree.name(child);
                if name != b"__pycache__" {
                    waiting.push((child, path.join(as_path(name))));
                }
            }
        }
        entries.push((entry, path));
    }
    entries
}

/// A time of whole seconds proves too little: packages give one such time to all of their files.
fn has_length_and_time(path: &Path, length: u64, modified: EntryTime) -> bool {
    fs::metadata(path).is_ok_and(|found| {
        let time = (found.mtime(), found.mtime_nsec());
        modified.ns != 0 && found.len() == length && time == (modified.s, modified.ns.into())
    })
}

fn has_content(path: &Path, hash: Hash) -> bool {
    let read = || -> io::Result<Hash> { Ok(content::hash_file(File::open(path)?)?.0) };
    path.is_file() && read().is_ok_and(|found| found == hash)
}
