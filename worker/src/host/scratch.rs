//! Chooses the directory for a worker's cache and slots.
//!
//! The candidates are the worker's own directory, and a new one below `$TMPDIR`, `/var/tmp`, `/tmp`
//! or `/dev/shm`. Each is tested for the features that chunks need. The first candidate on a local
//! disk wins, with a preference for one on which overlays work. A file system in memory is the last
//! resort. If there is none either, the worker stays on its network file system.
//!
//! A choice outside the worker's directory is recorded there, and kept for as long as it exists:
//! the next boot must find the slots of this one.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use node::disk::{free_bytes, is_full, replace_file};
use node::remove::remove_tree;
use rustix::fs::{Access, access, ioctl_ficlone, statfs};
use rustix::process::geteuid;
use wire::NodeId;
use wire::path::as_path;

use super::subprocess;
use crate::config::Config;

/// The file in the worker's directory that stores the path of an external scratch directory.
const RECORD: &str = "SCRATCH";
/// The file in an external scratch directory that stores the path of `RECORD`.
const OWNER: &str = "OWNER";
/// An empty file in a scratch directory in which an overlay has worked.
const HAD_OVERLAY: &str = "OVERLAY";
const PREFIX: &str = "zg-scratch-";
/// The subdirectory in which a candidate is tested.
const TRIAL: &str = "zg-trial";

const SHARED_PARENTS: [&str; 3] = ["/var/tmp", "/tmp", "/dev/shm"];

/// The magic numbers of tmpfs and ramfs.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];
/// The magic numbers of file systems that other machines serve, or may serve.
const ON_NETWORK: [u32; 16] = [
    0x0000_6969, // NFS
    0x0000_517b, // SMB
    0xff53_4d42, // CIFS
    0xfe53_4d42, // SMB 2
    0x0bd0_0bd0, // Lustre
    0x4750_4653, // GPFS
    0x1983_0326, // BeeGFS
    0xaad7_aaea, // PanFS
    0x1803_1977, // WekaFS
    0x00c3_6400, // Ceph
    0x5346_414f, // OpenAFS
    0x6b41_4653, // kAFS
    0x0116_1970, // GFS2
    0x7461_636f, // OCFS2
    0x0102_1997, // 9P
    0x6573_5546, // FUSE
];

/// The medium that stores a file system, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Medium {
    Disk,
    Memory,
    Network,
}

impl Medium {
    fn of(path: &Path) -> io::Result<Self> {
        let kind = statfs(path)?.f_type as u32;
        Ok(if IN_MEMORY.contains(&kind) {
            Self::Memory
        } else if ON_NETWORK.contains(&kind) {
            Self::Network
        } else {
            Self::Disk
        })
    }
}

/// A directory that has passed the tests. If it is temporary, it is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Scratch {
    /// The directory's absolute path, without symlinks.
    pub(crate) path: PathBuf,
    pub(crate) medium: Medium,
    /// The result of trying an overlay.
    pub(crate) overlay: io::Result<()>,
    /// True if a copy of a file takes no space.
    pub(crate) has_reflinks: bool,
    is_temporary: bool,
    /// A lock on the directory: `systemd-tmpfiles` deletes nothing in a locked directory.
    _lock: File,
}

impl Scratch {
    /// Returns the directory that the last boot of the worker has used.
    pub(crate) fn previous(config: &Config) -> PathBuf {
        let recorded = fs::read(config.dir.join(RECORD)).unwrap_or_default();
        let recorded = as_path(&recorded);

        // The directory may have been deleted, and recreated by another user.
        if is_private(recorded) {
            recorded.to_owned()
        } else {
            config.dir.canonicalize().unwrap_or(config.dir.clone())
        }
    }

    /// Chooses the directory. The error lists each candidate and why it was rejected.
    pub(crate) fn choose(config: &Config) -> io::Result<Self> {
        let own = config.dir.canonicalize()?;
        let parents = parents(config, &own)?;

        let previous = Self::previous(config);
        let is_wanted = config.scratch_dir.is_none() || previous.parent() == Some(&parents[0]);
        let mut scratch = match previous != own && is_wanted {
            true => Self::try_out(previous, false).or_else(|_| best(config, &own, &parents))?,
            false => best(config, &own, &parents)?,
        };

        let record = own.join(RECORD);
        if scratch.path == own {
            remove_tree(&record)?;
            return Ok(scratch);
        }

        if scratch.is_temporary {
            replace_file(&record, scratch.path.as_os_str().as_bytes(), 0o600)?;
            fs::write(scratch.path.join(OWNER), record.as_os_str().as_bytes())?;
        }
        // The scratch directory lives as long as the worker's directory.
        scratch.is_temporary = config.ephemeral.is_some() || Medium::of(&own)? == Medium::Memory;
        if scratch.medium != Medium::Network {
            remove_abandoned(scratch.path.parent().expect("it has a name"));
        }
        Ok(scratch)
    }

    /// Creates a directory below `parent`, and tries it.
    fn create(parent: &Path) -> io::Result<Self> {
        let path = parent.join(format!("{PREFIX}{}", &NodeId::random().to_string()[..8]));
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        Self::try_out(path.clone(), true).inspect_err(|_| drop(remove_tree(&path)))
    }

    fn try_out(path: PathBuf, is_temporary: bool) -> io::Result<Self> {
        let lock = File::open(&path)?;
        // A network file system may have no locks.
        let _ = lock.try_lock_shared();
        let medium = Medium::of(&path)?;

        let trial = path.join(TRIAL);
        remove_tree(&trial)?;
        let has_reflinks = fs::create_dir(&trial).and_then(|()| try_files(&trial));
        let overlay = try_overlay(&path, has_reflinks.as_ref().is_err_and(is_full));
        remove_tree(&trial)?;

        Ok(Self {
            // A worker must start on a full disk, so that it can report the problem and free disk
            // space.
            has_reflinks: has_reflinks.or_else(|error| match is_full(&error) && !is_temporary {
                true => Ok(false),
                false => Err(error),
            })?,
            path,
            medium,
            overlay,
            is_temporary,
            _lock: lock,
        })
    }

    /// Returns a sort key for choosing among candidates. Lower is better.
    fn rank(&self) -> (Medium, bool) {
        (self.medium, self.overlay.is_err())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if self.is_temporary
            && let Err(error) = remove_tree(&self.path)
        {
            tracing::warn!(dir = %self.path.display(), %error, "cannot remove the scratch directory");
        }
    }
}

/// The worker's own directory, and the directories in which a scratch directory may be created, in
/// order.
fn parents(config: &Config, own: &Path) -> io::Result<Vec<PathBuf>> {
    if let Some(chosen) = &config.scratch_dir {
        let found = fs::create_dir_all(chosen).and_then(|()| chosen.canonicalize());
        let found =
            found.map_err(|error| io::Error::other(format!("{}: {error}", chosen.display())))?;
        return Ok(vec![found]);
    }

    let mut parents = vec![own.to_owned()];
    let shared = SHARED_PARENTS.map(PathBuf::from);
    let of_user = std::env::var_os("TMPDIR").map(PathBuf::from);
    for parent in of_user.into_iter().chain(shared) {
        let Ok(parent) = parent.canonicalize() else {
            continue;
        };
        let is_local = Medium::of(&parent).is_ok_and(|medium| medium != Medium::Network);
        let has_space = free_bytes(&parent) / 2 > config.free_bytes_min;
        if is_local && has_space && !parents.contains(&parent) {
            parents.push(parent);
        }
    }
    Ok(parents)
}

fn best(config: &Config, own: &Path, parents: &[PathBuf]) -> io::Result<Scratch> {
    let mut best: Option<Scratch> = None;
    let mut faults = Vec::new();
    for parent in parents {
        let tried = if parent == own {
            Scratch::try_out(own.to_owned(), false)
        } else {
            Scratch::create(parent)
        };

        match tried {
            Ok(found) if found.rank() == (Medium::Disk, false) => return Ok(found),
            // The overlay test fails on a full disk, which is not a reason to choose another
            // directory.
            Ok(found) if parent == own && is_full_disk(&found, config) => return Ok(found),
            Ok(found)
                if best
                    .as_ref()
                    .is_some_and(|best| best.rank() <= found.rank()) => {}
            Ok(found) => best = Some(found),
            Err(error) => faults.push(format!("{}: {error}", parent.display())),
        }
    }

    best.ok_or_else(|| io::Error::other(faults.join("; ")))
}

fn is_full_disk(scratch: &Scratch, config: &Config) -> bool {
    scratch.medium == Medium::Disk && free_bytes(&scratch.path) < config.free_bytes_min
}

/// Tests whether an overlay can be mounted. That needs disk space, so on a full disk the earlier
/// result stands. Otherwise the worker would lack overlays even after space has been freed.
fn try_overlay(scratch: &Path, is_full: bool) -> io::Result<()> {
    let record = scratch.join(HAD_OVERLAY);
    if is_full && record.exists() {
        return Ok(());
    }

    let outcome = subprocess::run(subprocess::command("try-overlay").arg(scratch.join(TRIAL)));
    // A worker must start even if it cannot write the record.
    let _ = match outcome {
        Ok(()) => fs::write(record, ""),
        Err(_) => fs::remove_file(record),
    };
    outcome
}

/// Tests, in an empty directory, the file operations that workers and programs need. Returns
/// whether reflinks are supported.
fn try_files(trial: &Path) -> io::Result<bool> {
    let program = trial.join("file");
    fs::write(&program, "text")?;
    fs::set_permissions(&program, Permissions::from_mode(0o751))?;
    if fs::metadata(&program)?.mode() & 0o777 != 0o751 {
        return Err(io::Error::other("it does not keep the modes of files"));
    }
    if access(&program, Access::EXEC_OK).is_err() {
        return Err(io::Error::other("its files cannot be executed"));
    }
    if trial.join("FILE").exists() {
        return Err(io::Error::other("it ignores the case of names"));
    }

    fs::hard_link(&program, trial.join("hard"))?;
    symlink("file", trial.join("soft"))?;

    let clone = File::create(trial.join("clone"))?;
    Ok(ioctl_ficlone(&clone, File::open(&program)?).is_ok())
}

/// True for a directory that only this user can enter.
fn is_private(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| {
        found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o077 == 0
    })
}

/// True for a scratch directory that a worker has created, as opposed to the worker's own
/// directory.
fn was_made(scratch: &Path) -> bool {
    let name = scratch.file_name().unwrap_or_default();
    name.as_bytes().starts_with(PREFIX.as_bytes()) && scratch.join(OWNER).exists()
}

/// Removes a former scratch directory, unless it is the worker's own directory.
pub(crate) fn remove_if_made(scratch: &Path) -> io::Result<()> {
    if was_made(scratch) {
        remove_tree(scratch)?;
    }
    Ok(())
}

/// Removes this user's scratch directories whose workers have been deleted, or have moved.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        if was_made(&path) && is_private(&path) && is_abandoned(&path) {
            // Another worker may be removing the directory too.
            let _ = remove_tree(&path);
        }
    }
}

fn is_abandoned(scratch: &Path) -> bool {
    let is_unused = File::open(scratch).is_ok_and(|directory| directory.try_lock().is_ok());
    let Some(record) = fs::read(scratch.join(OWNER)).ok().filter(|_| is_unused) else {
        return false;
    };

    match fs::read(as_path(&record)) {
        Ok(recorded) => as_path(&recorded) != scratch,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}
