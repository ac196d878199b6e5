//! The paths below `/tmp` that a command names. Such a job gets a `/tmp` that is part of its
//! workspace, and has only these entries at first.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use job::{TMP_DIRECTORIES, can_be_covered};

use super::ObservedJob;

/// The characters at which a shell begins to expand a name.
const EXPANDED: &[u8] = b"$*?[{";

#[derive(Default)]
pub(super) struct TemporaryPaths {
    /// See `JobWorkspace::temporary`.
    pub directories: BTreeSet<&'static Path>,
    /// Their existing entries that the command names, or that a pattern in it may match.
    pub roots: BTreeSet<PathBuf>,
    /// The real directories that the command names. Like its files, they need no consent.
    pub sent: BTreeSet<PathBuf>,
}

impl TemporaryPaths {
    /// Adds a word of a chunk's command.
    pub(super) fn add(&mut self, word: &Path, job: ObservedJob<'_>) {
        let mut directories = TMP_DIRECTORIES.map(Path::new).into_iter();
        let found = directories.find_map(|tmp| Some((tmp, word.strip_prefix(tmp).ok()?)));
        let Some((tmp, name)) = found.and_then(|(tmp, inner)| Some((tmp, inner.iter().next()?)))
        else {
            return;
        };

        let top = tmp.join(name);
        let is_known = job.mode.kinds.of(word).is_some()
            || word.starts_with(job.surroundings.here.project_dir());
        if is_known || !can_be_covered(&top) {
            return;
        }

        self.directories.insert(tmp);
        let name = name.as_bytes();
        if top.is_file() || top.is_dir() {
            self.roots.insert(top);
        } else if let Some(length @ 1..) = name.iter().position(|byte| EXPANDED.contains(byte)) {
            self.roots.extend(own_entries(tmp, &name[..length]));
        }
        if word.is_dir() && word.canonicalize().is_ok_and(|real| real == word) {
            self.sent.insert(word.to_owned());
        }
    }
}

/// The user's files and directories in `directory` whose names begin with `prefix`.
fn own_entries(directory: &Path, prefix: &[u8]) -> impl Iterator<Item = PathBuf> {
    let user = rustix::process::getuid().as_raw();
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let own = entries.filter(move |entry| {
        entry.file_name().as_bytes().starts_with(prefix)
            && entry
                .metadata()
                .is_ok_and(|found| found.uid() == user && (found.is_file() || found.is_dir()))
    });
    own.map(|entry| entry.path())
}
