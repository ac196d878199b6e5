//! On-disk layout of a worker, and the state of its directories after a program has used them.
//!
//! ```text
//! NODE  BOOT  LOCK  FORMAT    identity of the worker, and format of this directory
//! SCRATCH                     the path of the scratch directory, if that is another one; see `scratch.rs`
//! volumes/<id>/               a volume of a reservation; see `volumes.rs`
//! ```
//!
//! The rest is in the scratch directory:
//!
//! ```text
//! OVERLAY                     exists if an overlay has worked here
//! cache/                      input files (a content store)
//! jobs/<uuid>/bin/            a job's program, if it came as bytes
//! jobs/<uuid>/files/          its inputs, if they are not mounted; laid out as in the mount (`mount/inodes.rs`)
//! images/<file>/rootfs        an unpacked container image, shared by all jobs that use it
//! points/                     empty mount points for containers
//! slot/<n>/zg/                the current run's /zg: work/, out/, tmp/, the mount points in/ and bin/, and
//!                             the error file; reused by the next run
//! slot/<n>/overlay/           used by the kernel while inputs are shown there
//! slot/<n>/container/         changes that a containerized run makes to its image, and the runtime's settings
//! slot/<n>/spool/             standard output and error of the run
//! slot/<n>/passwd, group      the user database that the run sees
//! slot/<n>/run                the run in the slot; see `run/record.rs`
//! slot/<n>/stamps             shows which copies of inputs in zg/ are unchanged
//! slot/<n>/saved              shows which files are unchanged since the last checkpoint
//! view/<n>/                   the overlay of a run in slot <n> that has no sandbox
//! mount/                      the mount of a worker that is not root
//! outbox/<run>.*              outputs that are not confirmed yet: the pack, links to large files, and long streams
//! checkpoints/<run>/          the checkpoint that the run starts in: its pack and its streams
//! left/                       the directory `slot` of the worker's earlier process, until its outputs are collected
//! trash/<n>                   files to be deleted
//! ```
//!
//! Programs without a sandbox see these paths, so `<n>` gets a random suffix for each of their jobs.
//!
//! Only the identity, the cache, the volumes and the outputs of interrupted runs survive a restart.
//! Everything else is deleted at the next start.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use node::remove::{metadata, remove_tree, set_directory_mode};
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, openat2, statat};
use rustix::io::Errno;
use sandbox::directory_state::remove_program_attributes;
use sandbox::remove_overlay;
use wire::job::InputRole;
use wire::path::RelativePath;
use wire::{JobId, OutputStream};

use crate::ShellError;
use crate::core::DiskResource;

/// The subdirectories that are emptied at each start.
const CLEARED: [&str; 9] = [
    "slot",
    "view",
    "mount",
    "jobs",
    "images",
    "outbox",
    "checkpoints",
    "trash",
    "points",
];

/// The paths below a worker's data directory.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    /// The worker's own directory.
    own: PathBuf,
    /// The scratch directory.
    root: PathBuf,
    /// Mount point of the inputs, if they are mounted.
    pub(crate) mount: Option<PathBuf>,
}

impl Directory {
    /// Refuses a directory that no node has used yet, if a start would delete something in it.
    pub(crate) fn check_own(root: &Path) -> Result<(), ShellError> {
        match CLEARED
            .iter()
            .map(|name| root.join(name))
            .find(|path| path.exists())
        {
            Some(path) if !root.join("NODE").exists() => Err(format!(
                "a worker would delete {}: give it a directory of its own",
                path.display()
            )
            .into()),
            Some(_) | None => Ok(()),
        }
    }

    /// Deletes leftovers of the previous process and creates the directories. The paths become
    /// absolute, because programs see them.
    pub(crate) fn open(own: &Path, scratch: &Path) -> io::Result<Self> {
        let directory = Self {
            own: own.canonicalize()?,
            root: scratch.canonicalize()?,
            mount: None,
        };
        remove_workspaces(&directory.root);

        let left = directory.left();
        remove_tree(&left)?;
        match fs::rename(directory.root.join("slot"), &left) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }

        for name in CLEARED {
            remove_tree(&directory.root.join(name))?;
            fs::create_dir(directory.root.join(name))?;
        }
        for name in ["zg", "proc", "dev", "sys", "tmp"] {
            fs::create_dir(directory.mount_points().join(name))?;
        }
        fs::create_dir_all(directory.volumes())?;
        fs::create_dir_all(directory.cache())?;

        // Keep other users out. They must not read the files of jobs, nor change them while root
        // works on them, and a program that runs as root in a container could leave setuid programs
        // there.
        let cleared = CLEARED.iter().filter(|name| **name != "points");
        let kept = [directory.cache(), directory.volumes()];
        for private in cleared.map(|name| directory.root.join(name)).chain(kept) {
            fs::set_permissions(private, Permissions::from_mode(0o700))?;
        }
        Ok(directory)
    }

    /// The paths below a directory that need not exist.
    #[cfg(test)]
    pub(crate) fn at(root: PathBuf, mount: Option<PathBuf>) -> Self {
        Self {
            own: root.clone(),
            root,
            mount,
        }
    }

    /// Deletes the cache and the slots in a directory that is no longer the scratch directory.
    pub(crate) fn vacate(scratch: &Path) -> io::Result<()> {
        remove_workspaces(scratch);
        for name in CLEARED.iter().chain(&["cache", "left"]) {
            remove_tree(&scratch.join(name))?;
        }
        Ok(())
    }

    pub(crate) fn own(&self) -> &Path {
        &self.own
    }

    pub(crate) fn mounts(&self) -> PathBuf {
        self.root.join("mount")
    }

    pub(crate) fn cache(&self) -> PathBuf {
        self.root.join("cache")
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn job(&self, job: JobId) -> PathBuf {
        self.root.join("jobs").join(job.to_string())
    }

    /// Directory that inputs are written to if they are not mounted.
    pub(crate) fn staged_files(&self, job: JobId) -> PathBuf {
        self.job(job).join("files")
    }

    /// Directory with the job's program, if it has a program file.
    pub(crate) fn program(&self, job: JobId) -> PathBuf {
        self.job(job).join("bin")
    }

    pub(crate) fn images(&self) -> PathBuf {
        self.root.join("images")
    }

    /// The slots of the worker's earlier process.
    pub(crate) fn left(&self) -> PathBuf {
        self.root.join("left")
    }

    pub(crate) fn volumes(&self) -> PathBuf {
        self.own.join("volumes")
    }

    pub(crate) fn mount_points(&self) -> PathBuf {
        self.root.join("points")
    }

    pub(crate) fn slot(&self, slot: u32) -> PathBuf {
        self.root.join("slot").join(slot.to_string())
    }

    /// The disk usage of the outputs that are not confirmed yet.
    pub(crate) fn held_by_outbox(&self) -> Held {
        held_by_tree(&self.root.join("outbox"), HELD_ENTRIES_MAX)
    }

    /// A file with outputs of a run. `part` is `pack`, `links`, `stdout` or `stderr`.
    pub(crate) fn outbox(&self, run: u64, part: &str) -> PathBuf {
        self.root.join("outbox").join(format!("{run}.{part}"))
    }

    /// The directory with the checkpoint that a run starts in: `pack`, `stdout` and `stderr`.
    pub(crate) fn checkpoint(&self, run: u64) -> PathBuf {
        self.root.join("checkpoints").join(run.to_string())
    }

    pub(crate) fn trash(&self) -> PathBuf {
        self.root.join("trash")
    }
}

/// The spool file of the current run of the slot at `slot`.
pub(crate) fn stream_of(slot: &Path, stream: OutputStream) -> PathBuf {
    slot.join("spool").join(match stream {
        OutputStream::Output => "stdout",
        OutputStream::Error => "stderr",
    })
}

/// The directory at which the overlay of the slot at `slot` is mounted on the machine. It is not in
/// the slot's directory, which the worker walks: the overlay leads to the worker's own mount.
pub(crate) fn overlay_of(slot: &Path) -> PathBuf {
    let number = slot.file_name().expect("a slot has a number");
    let slots = slot.parent().expect("a slot has a number");
    slots.with_file_name("view").join(number)
}

/// Unmounts the overlays that killed slot processes have left.
fn remove_workspaces(scratch: &Path) {
    for workspace in fs::read_dir(scratch.join("view"))
        .into_iter()
        .flatten()
        .flatten()
    {
        remove_overlay(&workspace.path());
    }
}

/// Returns the path of an input relative to `Chunk::job_files`. Inputs appear in the working
/// directory, except for the ones that the client has put below `.zg`, such as standard input and
/// software.
pub(crate) fn place_of(path: &[u8]) -> RelativePath {
    match InputRole::of(path) {
        InputRole::File(inner) if inner.is_empty() => WORK_PLACE.into(),
        InputRole::File(_) => [WORK_PLACE.as_bytes(), path].join(&b'/').into(),
        _ => path.into(),
    }
}

/// The working directory, relative to `Chunk::job_files`.
pub(crate) const WORK_PLACE: &str = "zg/work";
/// The rest of the workspace, relative to `Chunk::job_files`.
pub(crate) const WORKSPACE_PLACE: &str = "zg/view";

/// Maximum number of directory entries visited to estimate the size of a tree. A tree with more is
/// large anyway.
pub(crate) const HELD_ENTRIES_MAX: u64 = 100_000;

/// The disk usage of a set of files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Held {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

impl Held {
    pub(crate) fn of(self, resource: DiskResource) -> u64 {
        match resource {
            DiskResource::Bytes => self.bytes,
            DiskResource::Inodes => self.inodes,
        }
    }
}

/// Estimates the disk usage of a directory tree. The size of a file is divided among its hard
/// links. A tree that is too large or too deep to be visited counts as `entries_max` inodes.
pub(crate) fn held_by_tree(path: &Path, entries_max: u64) -> Held {
    let mut held = Held::default();
    let Ok(root) = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) else {
        return held;
    };

    let mut waiting = vec![PathBuf::from(".")];
    let mut linked = BTreeSet::new();
    let mut seen = 0;
    while let Some(path) = waiting.pop() {
        // A running program may replace a directory with a symlink. Unreadable and vanished
        // directories count as empty.
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        let directory = match openat2(&root, &path, flags, Mode::empty(), resolve) {
            Ok(directory) => directory,
            Err(Errno::NAMETOOLONG) => {
                held.inodes = held.inodes.max(entries_max);
                continue;
            }
            Err(_) => continue,
        };

        for entry in Dir::read_from(&directory).into_iter().flatten().flatten() {
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }
            seen += 1;
            if seen > entries_max {
                held.inodes = held.inodes.max(entries_max);
                return held;
            }

            let Ok(found) = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) else {
                continue;
            };
            held.bytes +=
                (i128::from(found.st_blocks) * 512 / i128::from(found.st_nlink).max(1)) as u64;
            held.inodes += u64::from(found.st_nlink == 1 || linked.insert(found.st_ino));
            if FileType::from_raw_mode(found.st_mode).is_dir() {
                waiting.push(path.join(name));
            }
        }
    }
    held
}

/// Restores a directory's mode, and removes its ACLs and other attributes. Does not follow symlinks.
pub(crate) fn restore_mode(path: &Path, mode: u32) -> io::Result<()> {
    if metadata(path)?.is_some_and(|it| it.is_dir() && it.mode() & 0o7777 != mode) {
        set_directory_mode(CWD, path, mode)?;
    }
    remove_program_attributes(path)
}

/// Turns `path` into an empty directory. It deletes immediately, because moving to the trash may fail
/// on a full disk.
pub(crate) fn make_empty_now(path: &Path) -> io::Result<()> {
    remove_tree(path)?;
    fs::create_dir_all(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_deletes_everything_but_the_cache() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["cache/files", "slot/0/work", "jobs/x/in"] {
            fs::create_dir_all(dir.path().join(name)).expect("created");
        }
        fs::write(dir.path().join("cache/files/f"), "12345").expect("written");
        let names = |name: &str| fs::read_dir(dir.path().join(name)).map_or(0, Iterator::count);
        Directory::open(dir.path(), dir.path()).expect("we own it");
        assert_eq!(
            (names("cache/files"), names("slot"), names("jobs")),
            (1, 0, 0)
        );
        // Other users of the machine cannot read what programs leave.
        for name in ["slot", "outbox", "trash"] {
            let metadata = fs::metadata(dir.path().join(name)).expect("it exists");
            assert_eq!(metadata.mode() & 0o777, 0o700, "{name}");
        }
    }

    #[test]
    fn the_size_of_a_tree_is_its_disk_space() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(dir.path().join("a/b")).expect("created");
        let empty = held_by_tree(dir.path(), 100).bytes;
        fs::write(dir.path().join("a/b/f"), vec![1; 1 << 20]).expect("written");
        // A sparse file has a length but uses no disk space.
        fs::File::create(dir.path().join("sparse"))
            .and_then(|file| file.set_len(1 << 30))
            .expect("created");
        std::os::unix::fs::symlink("/", dir.path().join("link")).expect("created");
        let held = held_by_tree(dir.path(), 100).bytes - empty;
        assert!((1 << 20..2 << 20).contains(&held), "{held}");
        assert_eq!(
            held_by_tree(&dir.path().join("nowhere"), 100),
            Held::default()
        );
    }

    #[test]
    fn a_tree_cannot_hide_its_inodes_by_its_size_or_depth() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(dir.path().join("a/b")).expect("created");
        fs::write(dir.path().join("a/b/f"), "").expect("written");
        fs::hard_link(dir.path().join("a/b/f"), dir.path().join("same")).expect("linked");
        assert_eq!(held_by_tree(dir.path(), 100).inodes, 3);
        assert_eq!(held_by_tree(dir.path(), 2).inodes, 2);

        let name = "d".repeat(250);
        let mut parent =
            rustix::fs::open(dir.path(), OFlags::DIRECTORY, Mode::empty()).expect("opened");
        for _ in 0..20 {
            rustix::fs::mkdirat(&parent, &name, Mode::RWXU).expect("created");
            parent = rustix::fs::openat(&parent, &name, OFlags::DIRECTORY, Mode::empty())
                .expect("opened");
        }
        assert!(held_by_tree(dir.path(), 100).inodes >= 100);
    }
}
