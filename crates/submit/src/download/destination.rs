//! Decides which local files a result may replace or delete.
//!
//! A file may be replaced if it equals the file that the job saw at that path, or if `zg job get`
//! wrote it into a directory that `zg job get` created. No other content is ever lost. A deleted
//! file is only moved aside.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::{ResultEntry, SeenFile, SentFiles};
use content::{DirectoryEntry, DirectoryHandle, Hasher, Stamp, hash_bytes};
use wire::job::OutputRole;
use wire::{EntryKind, Hash};

use crate::tree::{FileStamp, HashIndex};
use crate::workspace::scan::CACHE_TAG;

/// The subdirectory of a destination that keeps deleted files, and replaced files whose content is
/// not stored on the cluster.
const REPLACED: &str = ".zg/replaced";

/// The local directory to which results are written. The paths that its methods take are relative
/// to it, or else absolute. No symlink in them is followed.
#[derive(Debug)]
pub(super) struct Destination {
    /// Replace or delete any file or symlink.
    pub is_forced: bool,
    /// True while results are written to a directory that `zg job get` created.
    pub is_refreshed: bool,
    /// The number of the job, and the files that it saw, if they are still stored.
    pub job: (u64, Option<Arc<SentFiles>>),
    directory: PathBuf,
    handle: DirectoryHandle,
    written: HashIndex,
    /// The `written` files that came from an unfinished chunk. A later version replaces them.
    partial: HashIndex,
}

/// The action to take on the local entry at the path of a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Replacement {
    /// The entry already has the content of the result.
    Needless,
    Safe,
    AfterMovingAside,
}

impl Destination {
    /// Opens a destination. `directory` is the real path of `handle`.
    pub(super) fn open(handle: DirectoryHandle, directory: &Path, is_forced: bool) -> Self {
        Self {
            is_forced,
            is_refreshed: false,
            job: (0, None),
            directory: directory.to_owned(),
            handle,
            written: HashIndex::of_written(directory),
            partial: HashIndex::of_partial(directory),
        }
    }

    /// The real path of the directory.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the entry at a path, and creates the directories above it.
    pub(super) fn entry(&self, path: &Path) -> io::Result<DirectoryEntry> {
        match path.strip_prefix("/") {
            Ok(inner) => DirectoryHandle::open(Path::new("/"))?.entry(inner),
            Err(_) => self.handle.entry(path),
        }
    }

    /// Returns the entry at a path, if it exists. Creates nothing, and fails if a symlink or a file
    /// is above the path.
    fn existing(&self, path: &Path) -> io::Result<Option<(DirectoryEntry, Metadata)>> {
        let full = self.directory.join(path);
        let mut above = full.ancestors().skip(1);
        let nearest = above.find(|it| it.symlink_metadata().is_ok());
        let nearest = nearest.ok_or(ErrorKind::NotFound)?;
        if !nearest.is_dir() || nearest.canonicalize()? != nearest {
            let why = format!(
                "'{}' is, or is below, a symlink or a file",
                nearest.display()
            );
            return Err(io::Error::new(ErrorKind::NotADirectory, why));
        }
        if Some(nearest) != full.parent() {
            return Ok(None);
        }

        let entry = self.entry(path)?;
        Ok(entry.metadata()?.map(|found| (entry, found)))
    }

    /// True in a tree with a `CACHEDIR.TAG`. It may hold what a build has produced, and nothing in
    /// it is the user's work.
    pub(super) fn is_in_cache(&self, path: &Path) -> bool {
        let above = path.ancestors().skip(1);
        let mut above = above.filter(|directory| !directory.is_empty());
        above.any(|directory| self.directory.join(directory).join(CACHE_TAG).exists())
    }

    /// Fails with `ErrorKind::AlreadyExists` if `to` has different content that must be kept.
    pub(super) fn check(
        &self,
        result: &ResultEntry,
        to: &DirectoryEntry,
    ) -> io::Result<Replacement> {
        let Some(found) = to.metadata()? else {
            return Ok(Replacement::Safe);
        };
        if found.is_dir() {
            return conflict("a directory with this name exists");
        }

        let sent = self.job.1.as_ref();
        let seen = sent.and_then(|sent| sent.seen(result.chunk, &result.entry.name));
        let written = self.written.peek(FileStamp::of_file(&found));
        let may_be_known = found.len() == result.entry.length || has_stored_length(seen, &found);
        let local = match written {
            Some(_) => written,
            None => local_hash(to, &found, may_be_known)?,
        };

        let is_symlink = result.entry.kind == EntryKind::Symlink;
        if local == Some(hash_of(result)) && found.is_symlink() == is_symlink {
            return Ok(Replacement::Needless);
        }
        let is_partial = self.partial.peek(FileStamp::of_file(&found)).is_some();
        let is_forced = self.is_forced || self.is_in_cache(&result.path);
        if is_partial || written.is_some() && (is_forced || self.is_refreshed) {
            return Ok(Replacement::Safe);
        }

        match seen.and_then(|seen| replacement_of(seen, &found, local)) {
            Some(replacement) => Ok(replacement),
            None if is_forced => Ok(Replacement::AfterMovingAside),
            None => conflict("a different file already exists; to replace it, add --force"),
        }
    }

    /// Fails with `ErrorKind::AlreadyExists` if a path that the job has deleted must be kept.
    /// Changes nothing.
    fn check_deletion(&self, path: &Path) -> io::Result<()> {
        let Some((entry, found)) = self.existing(path)? else {
            return Ok(());
        };
        if found.is_dir() || self.is_forced {
            return Ok(());
        }

        let sent = self.job.1.as_ref();
        let seen = sent.and_then(|sent| sent.seen_at(&self.directory.join(path)));
        let local = local_hash(&entry, &found, has_stored_length(seen, &found))?;
        match seen.and_then(|seen| replacement_of(seen, &found, local)) {
            Some(_) => Ok(()),
            None => conflict("the job did not see this version; to delete it anyway, add --force"),
        }
    }

    /// Moves a file or symlink aside, or removes a directory if it is empty.
    pub(super) fn delete(&self, path: &Path) -> io::Result<()> {
        self.check_deletion(path)?;
        match self.existing(path)? {
            None => Ok(()),
            Some((_, found)) if found.is_dir() => match fs::remove_dir(self.directory.join(path)) {
                Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
                removed => removed,
            },
            Some((entry, _)) => self.move_aside(path, &entry),
        }
    }

    /// Moves a file aside if a download has written it and it is unchanged. Returns true if it did.
    pub(super) fn move_aside_if_written(&self, path: &Path) -> bool {
        let Ok(Some((entry, found))) = self.existing(path) else {
            return false;
        };
        let is_written = self.written.peek(FileStamp::of_file(&found)).is_some();
        is_written && self.move_aside(path, &entry).is_ok()
    }

    /// The directory to which the replaced and deleted files of the current job are moved.
    pub(super) fn replaced_directory(&self) -> PathBuf {
        let number = self.job.0;
        self.directory.join(format!("{REPLACED}/job-{number}"))
    }

    pub(super) fn move_aside(&self, path: &Path, from: &DirectoryEntry) -> io::Result<()> {
        let role = if path.is_absolute() {
            OutputRole::Outside(path)
        } else {
            OutputRole::File(path)
        };
        let aside = self.replaced_directory().join(role.name());
        let inner = aside.strip_prefix(&self.directory).expect("it is in there");
        let to = self.entry(inner)?;
        if to.metadata()?.is_some() {
            let aside = aside.display();
            return conflict(&format!("it cannot be moved aside: {aside} exists"));
        }

        let ignore_file = self.directory.join(REPLACED).join(".gitignore");
        if ignore_file.symlink_metadata().is_err() {
            fs::write(ignore_file, "*\n")?;
        }

        match from.rename_to(&to) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                copy(from, &to).inspect_err(|_| drop(to.remove()))?;
                from.remove()
            }
            renamed => renamed,
        }
    }

    /// Remembers that a result was written.
    pub(super) fn record(&mut self, result: &ResultEntry, stamp: FileStamp) {
        self.written.insert(stamp, hash_of(result));
        if result.is_partial {
            self.partial.insert(stamp, hash_of(result));
        }
    }
}

/// Saves the index even after an error or an interrupt, so that the next fetch knows which files
/// this one wrote.
impl Drop for Destination {
    fn drop(&mut self) {
        self.written.save();
        self.partial.save();
    }
}

fn conflict<T>(why: &str) -> io::Result<T> {
    Err(io::Error::new(ErrorKind::AlreadyExists, why))
}

/// Copies a file or symlink with its mode and modification time.
fn copy(from: &DirectoryEntry, to: &DirectoryEntry) -> io::Result<()> {
    let found = from.metadata()?.ok_or(ErrorKind::NotFound)?;
    if found.is_symlink() {
        let modified = Stamp::of(&found).modified;
        return to.create_symlink(&from.symlink_target()?, modified);
    }

    let mut file = to.create_file(found.mode() & 0o777)?;
    io::copy(&mut from.open()?, &mut file)?;
    file.set_modified(found.modified()?)?;
    file.sync_all()
}

fn has_stored_length(seen: Option<SeenFile>, found: &Metadata) -> bool {
    matches!(seen, Some(SeenFile::Stored { length, .. }) if length == found.len())
}

/// Hashes the target of a symlink, or the content of a file that `may_be_known`.
fn local_hash(
    entry: &DirectoryEntry,
    found: &Metadata,
    may_be_known: bool,
) -> io::Result<Option<Hash>> {
    if found.is_symlink() {
        return Ok(Some(hash_bytes(&entry.symlink_target()?)));
    }
    if !found.is_file() || !may_be_known {
        return Ok(None);
    }

    let mut hasher = Hasher::default();
    io::copy(&mut entry.open()?, &mut hasher)?;
    Ok(Some(hasher.finish()))
}

/// Decides how to replace a local entry. Returns `None` if the entry differs from the file that the
/// job saw. `local` is the hash of the entry's content, if known.
fn replacement_of(seen: SeenFile, found: &Metadata, local: Option<Hash>) -> Option<Replacement> {
    match seen {
        SeenFile::Stored { hash, .. } => {
            (found.is_file() && local == Some(hash)).then_some(Replacement::Safe)
        }
        SeenFile::Symlink { target } => {
            (found.is_symlink() && local == Some(target)).then_some(Replacement::Safe)
        }
        SeenFile::Listed { length, modified } => {
            let is_same = Stamp::of(found).matches(length, modified);
            (found.is_file() && is_same).then_some(Replacement::AfterMovingAside)
        }
    }
}

fn hash_of(result: &ResultEntry) -> Hash {
    if result.entry.kind == EntryKind::Symlink {
        hash_bytes(&result.entry.target)
    } else {
        result.entry.hash
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use client::LoadedTable;
    use content::tree::{EntryState, Tree, TreeWriter};
    use wire::job::JobSpec;
    use wire::result::OutputEntry;

    use super::*;

    /// A directory with the files `a` and `b`, which the job saw in this state.
    fn a_destination(state: EntryState, is_copy: bool) -> (tempfile::TempDir, Destination) {
        let temporary = tempfile::tempdir().expect("a directory");
        let real = temporary.path().canonicalize().expect("it exists");
        let never = wire::EntryTime { s: 0, ns: 0 };

        let mut layer = TreeWriter::new(never);
        let mut parent = 0;
        for name in real.iter().skip(1) {
            layer.open_directory(parent);
            let child = layer.add_directory(name.as_encoded_bytes(), never, 0o755);
            layer.close_directory(parent);
            parent = child;
        }

        layer.open_directory(parent);
        for name in ["a", "b"] {
            let file = fs::File::create(real.join(name)).expect("created");
            file.set_modified(std::time::UNIX_EPOCH).expect("set");

            let at = layer.add_file(name.as_bytes(), never, 0o644, 0);
            if state == EntryState::Present {
                layer.set_content(at, hash_bytes(b""), None);
            }
            layer.set_state(at, state, never);
        }
        layer.close_directory(parent);

        let mut spec = JobSpec::default();
        spec.project.is_copy = is_copy;
        let mut sent = SentFiles::new(&spec, LoadedTable::default(), |_| Ok(None)).expect("empty");
        let layer = Tree::decode_layer(layer.finish_layer()).expect("a layer");
        sent.workspace.push(layer);

        let handle = DirectoryHandle::open(&real).expect("it exists");
        let mut destination = Destination::open(handle, &real, false);
        destination.job = (7, Some(Arc::new(sent)));
        (temporary, destination)
    }

    fn delete(destination: &Destination, path: &str) -> Result<(), ErrorKind> {
        let deleted = destination.delete(Path::new(path));
        deleted.map_err(|error| error.kind())
    }

    #[test]
    fn only_the_version_that_the_job_saw_is_deleted() {
        for state in [EntryState::Present, EntryState::Pending] {
            let (directory, mut destination) = a_destination(state, false);
            let path = directory.path();
            fs::write(path.join("b"), "edited").expect("written");
            fs::write(path.join("new"), "").expect("written");

            assert_eq!(delete(&destination, "a"), Ok(()));
            assert_eq!(delete(&destination, "a"), Ok(()));
            assert_eq!(delete(&destination, "b"), Err(ErrorKind::AlreadyExists));
            assert_eq!(delete(&destination, "new"), Err(ErrorKind::AlreadyExists));
            assert!(!path.join("a").exists() && path.join(".zg/replaced/job-7/a").exists());

            destination.is_forced = true;
            assert_eq!(delete(&destination, "b"), Ok(()));
            let kept = fs::read(path.join(".zg/replaced/job-7/b")).expect("moved");
            assert_eq!(kept, b"edited");
        }
    }

    #[test]
    fn a_forced_result_moves_a_file_that_the_job_has_not_seen_aside() {
        let (_directory, mut destination) = a_destination(EntryState::Present, false);
        let absolute = destination.directory().join("new");
        fs::write(&absolute, "never uploaded").expect("written");
        destination.is_forced = true;

        for path in [Path::new("new"), &absolute] {
            let result = ResultEntry {
                path: path.to_path_buf().into(),
                entry: OutputEntry::empty(),
                place: None,
                is_match: false,
                chunk: 0,
                is_partial: false,
            };
            let to = destination.entry(&result.path).expect("it exists");
            let replacement = destination.check(&result, &to).expect("it is forced");
            assert_eq!(replacement, Replacement::AfterMovingAside, "{path:?}");
        }
    }

    #[test]
    fn a_file_that_a_copy_lacked_is_kept() {
        let (_directory, destination) = a_destination(EntryState::Pending, true);
        assert_eq!(delete(&destination, "a"), Err(ErrorKind::AlreadyExists));
    }

    #[test]
    fn a_deletion_removes_only_empty_directories_and_follows_no_symlink() {
        let (directory, mut destination) = a_destination(EntryState::Present, false);
        let path = directory.path();
        fs::create_dir_all(path.join("d/e")).expect("created");
        symlink(".", path.join("here")).expect("created");
        destination.is_forced = true;

        assert_eq!(delete(&destination, "d"), Ok(()));
        assert_eq!(
            delete(&destination, "here/a"),
            Err(ErrorKind::NotADirectory)
        );
        assert!(path.join("d/e").exists() && path.join("a").exists());

        assert_eq!(delete(&destination, "d/e"), Ok(()));
        assert!(!path.join("d/e").exists());
    }
}
