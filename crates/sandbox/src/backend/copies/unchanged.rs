//! Hides the copies of inputs that a program has not changed.
//!
//! The remaining files are the ones that an overlay would have stored, so results do not depend on
//! whether a worker uses copies or overlays.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::area::{Area, WorkArea, check_time, is_same_file, joined};
use crate::protocol::relocation::Relocation;
use crate::stamps::Stamps;

/// See `Changes::select`. `inner` is the `copy_path` of `work`, which has no inputs after a restart
/// of the worker.
pub(super) fn unlist(
    work: &mut WorkArea,
    inner: &Path,
    stamps: &Stamps,
    relocation: Option<&Relocation>,
    directory: Option<&Path>,
) -> Vec<PathBuf> {
    let WorkArea { changes, inputs } = work;
    // Reading a disposable area would change the modes in it.
    let is_disposable = std::mem::replace(&mut changes.is_disposable, false);

    let mut search = Search {
        work: changes,
        inputs: inputs.as_ref(),
        inner,
        stamps,
        relocation,
        directory,
        unchanged: BTreeSet::new(),
        deleted: Vec::new(),
    };
    // A file that cannot be examined stays listed, and its error is reported when it is packed.
    let _ = search.visit_directory(&changes.prefix);

    let deleted = search.deleted;
    changes.unlisted = search.unchanged;
    changes.is_disposable = is_disposable;
    deleted
}

struct Search<'a> {
    work: &'a Area,
    inputs: Option<&'a Area>,
    inner: &'a Path,
    stamps: &'a Stamps,
    relocation: Option<&'a Relocation>,
    /// The working directory, which is an area of its own.
    directory: Option<&'a Path>,
    unchanged: BTreeSet<Vec<u8>>,
    deleted: Vec<PathBuf>,
}

impl Search<'_> {
    /// Returns true if all entries are unchanged, and none was deleted.
    fn visit_directory(&mut self, directory: &[u8]) -> io::Result<bool> {
        let names: BTreeSet<Vec<u8>> = self.work.names(directory)?.collect::<io::Result<_>>()?;
        let deleted_before = self.deleted.len();
        if let Some(inputs) = self.inputs.filter(|_| self.work.origin.is_some()) {
            let before = inputs.names(directory).into_iter().flatten().flatten();
            for name in before.filter(|name| !names.contains(name)) {
                let path = self.work.origin_of(&joined(directory, &name));
                self.deleted.extend(path);
            }
        }

        let mut are_unchanged = self.deleted.len() == deleted_before;
        for name in names {
            check_time()?;
            let path = joined(directory, &name);
            if self.visit(&path).unwrap_or(false) {
                self.unchanged.insert(path);
            } else {
                are_unchanged = false;
            }
        }
        Ok(are_unchanged)
    }

    /// Returns true if the file, symlink or directory is unchanged.
    fn visit(&mut self, path: &[u8]) -> io::Result<bool> {
        let found = self.work.metadata(path)?;
        let copy = self.copy_path(path);
        let has_stamp = self.stamps.vouch_for(&copy, &found);

        match self.inputs {
            _ if found.is_dir() && self.is_working_directory(path) => Ok(false),
            _ if has_stamp && !found.is_dir() => Ok(true),
            Some(inputs) if found.is_file() => {
                Ok(is_same_file(self.work, inputs, path)? || self.is_relocated(inputs, path)?)
            }
            Some(inputs) if found.is_symlink() => {
                Ok(self.work.symlink_target(path)? == inputs.symlink_target(path)?)
            }
            Some(inputs) if found.is_dir() => {
                Ok(inputs.metadata(path)?.is_dir() && self.visit_directory(path)?)
            }
            None if found.is_dir() => Ok(self.visit_directory(path)? && has_stamp),
            Some(_) | None => Ok(false),
        }
    }

    fn is_working_directory(&self, name: &[u8]) -> bool {
        self.directory.is_some() && self.work.origin_of(name).as_deref() == self.directory
    }

    /// The path of a name in the directory of the copies.
    fn copy_path(&self, name: &[u8]) -> PathBuf {
        self.inner.join(self.work.inner(name))
    }

    /// True if a file differs from its input only in the paths that have moved.
    fn is_relocated(&self, inputs: &Area, path: &[u8]) -> io::Result<bool> {
        let length = inputs.metadata(path)?.len();
        let Some(relocation) = self
            .relocation
            .filter(|it| it.covers(&self.copy_path(path), length))
        else {
            return Ok(false);
        };

        let mut input = Vec::new();
        inputs.open_file(path)?.read_to_end(&mut input)?;
        let expected = relocation.adapt(&input);
        if expected == input {
            return Ok(false);
        }

        let mut found = Vec::new();
        let file = self.work.open_file(path)?;
        file.take(expected.len() as u64 + 1)
            .read_to_end(&mut found)?;
        Ok(found == expected)
    }
}
