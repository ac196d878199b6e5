//! Writes inputs to the worker's disk. Used when they are not mounted.
//!
//! The inputs of a job are written once, and hard-linked into the directory of each chunk that has
//! inputs of its own.

mod tree;

use std::fs::{self, File, FileTimes, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::Path;
use std::sync::Arc;

use content::tree::{Tree, TreeFile};
use content::{DirectoryEntry, DirectoryHandle, SEALED_AT, write_tree};
use node::remove::remove_tree;
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use wire::path::as_path;
use wire::{EntryTime, JobId};

use super::Destination;
use super::fetch_ahead::FetchAhead;
use crate::core::JobDetails;
use crate::host::directory::{Directory, WORK_PLACE, WORKSPACE_PLACE};
use crate::host::user::give;
use crate::mount::fetcher::{CachePin, InputError};
use crate::mount::listing::Listing;
use crate::plan::command::program_name;
use crate::stage::input_file::{InputFile, stored_at};
use crate::stage::layout::InputLayout;
use crate::stage::stored_files::StoredFiles;
use tree::CacheReader;

/// Shows inputs by writing them to the worker's directory.
pub(crate) struct WrittenInputs {
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) directory: Directory,
    /// Locked while an executable file is open for writing.
    pub(crate) gate: Arc<Mutex<()>>,
}

impl WrittenInputs {
    /// Writes inputs to the directory of their id, on top of hard links to those of their base.
    pub(crate) fn write(
        &self,
        job: &JobDetails,
        layout: &InputLayout,
        to: Destination,
    ) -> Result<(), InputError> {
        let staged = self.directory.staged_files(to.id);
        let write = || {
            fs::create_dir_all(staged.join("zg"))?;
            if let Some(base) = to.base {
                let shared = self.directory.staged_files(base);
                for place in [WORK_PLACE, WORKSPACE_PLACE] {
                    if shared.join(place).is_dir() {
                        link_tree(&shared.join(place), &staged.join(place))?;
                    }
                }
            }
            self.copy_inputs(to.id, &layout.files, &staged)?;
            for path in &layout.directories {
                make_directories(&staged, path)?;
            }
            give(&staged, to.owner)?;
            if to.base.is_none() {
                protect_standard_input(job, &staged)?;
            }
            Ok(())
        };
        // The space may be needed before the job is tried again.
        write().inspect_err(|_| drop(remove_tree(&staged)))
    }

    /// Copies inputs to the directory `staged`.
    fn copy_inputs(&self, id: JobId, files: &[InputFile], staged: &Path) -> Result<(), InputError> {
        let mut trees = Vec::with_capacity(files.len());
        let (mut total, mut largest) = (0_u64, 0);
        for input in files {
            let tree = input
                .is_tree
                .then(|| self.files.whole_tree(input))
                .transpose();
            let tree = tree.map_err(|error| error.about(input.address))?;
            let (length, cached) = match (&tree, input.address.piece) {
                (Some(tree), _) => {
                    let lengths = tree
                        .entries()
                        .iter()
                        .filter(|it| it.place().is_some())
                        .map(|entry| entry.length());
                    let cached = tree.files().iter().map(|file| file.length.get()).max();
                    (lengths.fold(0, u64::saturating_add), cached.unwrap_or(0))
                }
                (None, Some((_, length))) => (length, 0),
                (None, None) => (
                    input.file_length.unwrap_or(0),
                    input.file_length.unwrap_or(0),
                ),
            };
            (total, largest) = (total.saturating_add(length), largest.max(cached));
            trees.push(tree);
        }
        // Each file passes through the cache.
        self.files
            .check_space("the inputs need", total.saturating_add(largest))?;
        let mut ahead = FetchAhead::start(&self.files, id, files.iter())?;

        let root = DirectoryHandle::open(staged)?;
        for (input, tree) in files.iter().zip(trees) {
            clear_way(staged, &input.path)?;
            ahead.reach(input.address.file);
            let written =
                root.entry(&input.path)
                    .map_err(InputError::from)
                    .and_then(|to| match tree {
                        Some(tree) => {
                            let listing = input.listing.as_deref();
                            self.write_tree(&tree, listing, &to, &input.path, &mut ahead)
                        }
                        None => self.write_input(input, &to),
                    });
            written.map_err(|error| error.about(input.address))?;
        }
        Ok(())
    }

    fn write_tree(
        &self,
        tree: &Tree<Vec<u8>>,
        listing: Option<&Listing>,
        to: &DirectoryEntry,
        name: &Path,
        ahead: &mut FetchAhead<'_>,
    ) -> Result<(), InputError> {
        let open = |stored: &TreeFile| {
            ahead.reach(stored.file());
            let _pin = CachePin::new(&*self.files.cache, stored.file());
            listing.map_or(Ok(()), |listing| {
                listing.restore(stored.file(), &self.files.reader())
            })?;
            self.files
                .open_whole(stored.file(), Some(stored.hash))
                .map_err(|error| error.about(stored.file()))
        };
        let mut from = CacheReader {
            gate: &self.gate,
            open,
        };
        write_tree(tree, &to.create_directory()?, name, &mut from)
    }

    fn write_input(&self, input: &InputFile, to: &DirectoryEntry) -> Result<(), InputError> {
        let (mode, modified) = (input.mode | 0o400, input.modified.unwrap_or_default());
        if input.file_length == Some(0) {
            return Ok(self.write_file(to, mode, modified, |_| Ok(()))?);
        }
        let Some((offset, length)) = input.address.piece else {
            let mut from = self.files.open_whole(input.address.file, input.hash)?;
            return Ok(self.write_file(to, mode, modified, |to| io::copy(&mut from, to).map(drop))?);
        };
        let wanted = input.wanted();
        if mode & 0o111 == 0 {
            let write = |file: &mut File| self.files.copy_range(wanted, offset, length, file);
            return to.write_file(mode, modified, write);
        }
        // Fetch the file first: no slot process can start while an executable file is being
        // written.
        self.files.cache.with_all_blocks(wanted.file, || {
            self.files
                .copy_range(wanted, offset, length, &mut io::sink())?;
            let write = |to: &mut File| {
                self.files
                    .copy_range(wanted, offset, length, to)
                    .map_err(io::Error::other)
            };
            Ok(self.write_file(to, mode, modified, write)?)
        })
    }

    /// Writes a program that came as bytes, in the request or as a stored file, under the name of
    /// its first argument.
    pub(crate) fn write_program(&self, job: &JobDetails) -> Result<(), InputError> {
        let input = stored_at(job, job.spec.inputs.program);
        if input.is_none() && job.program.is_empty() {
            return Ok(());
        }

        let directory = self.directory.program(job.id);
        fs::create_dir(&directory)?;
        let to = DirectoryHandle::open(&directory)?.entry(as_path(program_name(&job.spec)))?;
        let Some((file, input)) = input else {
            return Ok(
                self.write_file(&to, 0o755, program_time(), |to| to.write_all(&job.program))?
            );
        };

        let (offset, length) = input.piece.unwrap_or((0, u64::MAX));
        // Copy the program instead of running it from the mount: a process cannot be killed while
        // it waits for its first page.
        let mut cached = self
            .files
            .open_whole(file, (!input.hash.is_nil()).then_some(input.hash))?;
        cached.seek(SeekFrom::Start(offset))?;
        Ok(self.write_file(&to, 0o755, program_time(), |to| {
            io::copy(&mut cached.take(length), to).map(drop)
        })?)
    }

    /// Writes a new file.
    fn write_file(
        &self,
        to: &DirectoryEntry,
        mode: u32,
        modified: EntryTime,
        write: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<()> {
        // A process forked meanwhile would inherit the open file, and a file that is open for
        // writing cannot be executed.
        let _gate = (mode & 0o111 != 0).then(|| self.gate.lock());
        to.write_file(mode, modified, write)
    }
}

fn program_time() -> EntryTime {
    (SEALED_AT.as_secs() as i64).into()
}

/// Creates the directories of a relative path, replacing any symlink or file. No program can reach
/// `root` yet.
fn make_directories(root: &Path, path: &Path) -> io::Result<()> {
    let mut at = root.to_owned();
    for name in path {
        at.push(name);
        match fs::symlink_metadata(&at) {
            Ok(found) if found.is_dir() => continue,
            Ok(_) => fs::remove_file(&at)?,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        fs::create_dir(&at)?;
    }
    Ok(())
}

/// Frees a path for an input.
fn clear_way(root: &Path, path: &Path) -> io::Result<()> {
    make_directories(root, path.parent().expect("an input has a name"))?;
    remove_tree(&root.join(path))
}

/// Creates the directory `to` with hard links to the files below `from`.
fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            link_tree(&entry.path(), &copy)?
        } else {
            fs::hard_link(entry.path(), copy)?
        }
    }
    let metadata = fs::symlink_metadata(from)?;
    let directory = File::open(to)?;
    directory.set_permissions(metadata.permissions())?;
    directory.set_times(FileTimes::new().set_modified(metadata.modified()?))
}

/// Makes the copy of a job's standard input read-only. All chunks share it, and could open it again
/// for writing.
fn protect_standard_input(job: &JobDetails, staged: &Path) -> io::Result<()> {
    let Some(input) = job
        .spec
        .inputs
        .stdin
        .and_then(|at| job.spec.inputs.files.get(at as usize))
    else {
        return Ok(());
    };
    // A file among the visible inputs belongs to the user, who may change it in the working
    // directory.
    if input.role().is_file() {
        return Ok(());
    }

    // A crafted job can put a symlink from one of its trees at this path.
    let file = File::from(openat2(
        File::open(staged)?,
        &*input.path,
        OFlags::RDONLY | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS,
    )?);
    fchown(&file, Some(rustix::process::geteuid().as_raw()), None)?;
    file.set_permissions(Permissions::from_mode(0o444))
}

#[cfg(test)]
mod tests {
    use wire::job::{Input, JobSpec};

    use super::*;

    #[test]
    fn a_symlink_in_place_of_standard_input_changes_no_file_of_the_machine() {
        let staged = tempfile::tempdir().expect("a directory");
        let private = tempfile::NamedTempFile::new().expect("a file");
        fs::create_dir(staged.path().join(".zg")).expect("created");
        std::os::unix::fs::symlink(&private, staged.path().join(".zg/link")).expect("linked");

        let mut spec = JobSpec::default();
        spec.inputs.stdin = Some(0);
        spec.inputs.files.push(Input {
            path: ".zg/link".into(),
            ..Input::default()
        });
        let job = JobDetails::of_spec(JobId([1; 16]), 1, spec);

        assert!(protect_standard_input(&job, staged.path()).is_err());
        let metadata = fs::metadata(&private).expect("it is there");
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    }
}
