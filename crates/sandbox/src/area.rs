//! An area is a directory that outputs are collected from. This module opens its files and
//! symlinks.
//!
//! Names are opened beneath the directory, without following symlinks. Symlinks are resolved by the
//! kernel: in a sandbox exactly as for the program, and elsewhere only as long as they stay in the
//! run's directories.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, BufRead, BufReader};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use content::Stamp;
use job::TMP_DIRECTORIES;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, fstat, openat2, unlinkat};
use rustix::io::Errno;
use rustix::process::Signal;
use wire::limit::MIB;

use crate::linux::path::descriptor_path;
use crate::protocol::paths::{SLOT, WORKSPACE};

/// Pause before a file is opened again while another process holds a lease on it.
const LEASE_PAUSE: Duration = Duration::from_millis(10);

/// Makes the packer stop reading and report the remaining files as omitted. This is not SIGTERM,
/// which a batch system sends to all processes at once.
pub(crate) const STOP: Signal = Signal::XCPU;

const BENEATH: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_SYMLINKS);

pub(crate) struct Area {
    directory: OwnedFd,
    /// True if the directory belongs to the run alone and the run has ended. The packer may then
    /// modify the directory's contents.
    pub(crate) is_disposable: bool,
    symlinks: SymlinkScope,
    /// Paths that no listing contains: the copies of inputs that are unchanged.
    pub(crate) unlisted: BTreeSet<Vec<u8>>,
    /// The name of the area itself among the results. All names in the area begin with this prefix.
    pub(crate) prefix: Vec<u8>,
    /// For a part of a workspace, its path on the user's machine.
    pub(crate) origin: Option<PathBuf>,
    /// A path at which this process sees the area as the program did, together with its inputs.
    pub(crate) merged: Option<PathBuf>,
}

/// An area in which a program has changed its inputs.
pub(crate) struct WorkArea {
    pub(crate) changes: Area,
    /// The inputs that the area started with, under the same names.
    pub(crate) inputs: Option<Area>,
}

/// How the symlinks of an area are resolved.
pub(crate) enum SymlinkScope {
    /// From the root directory, in which the area has the path `area`. `project_dirs` are the other
    /// paths of `/zg/work`, and `roots` are the workspace's root paths.
    Sandbox {
        area: PathBuf,
        project_dirs: Vec<PathBuf>,
        roots: Vec<PathBuf>,
    },
    /// Beneath `base`, in which the area has the path `area`. The program saw `base` at the path
    /// `seen`. With `has_tmp`, it saw `base/tmp` at `/tmp`.
    Beneath {
        base: OwnedFd,
        area: PathBuf,
        seen: PathBuf,
        has_tmp: bool,
    },
}

impl Area {
    pub(crate) fn new(directory: OwnedFd, is_disposable: bool, symlinks: SymlinkScope) -> Self {
        if is_disposable {
            allow(&directory, 0o700);
        }
        Self {
            directory,
            is_disposable,
            symlinks,
            unlisted: BTreeSet::new(),
            prefix: Vec::new(),
            origin: None,
            merged: None,
        }
    }

    /// The path of a name in the area's directory.
    pub(crate) fn inner<'a>(&self, name: &'a [u8]) -> &'a Path {
        let inner = name.strip_prefix(&self.prefix[..]).unwrap_or(name);
        path(inner.strip_prefix(b"/").unwrap_or(inner))
    }

    /// The path of a name on the user's machine, if the area is part of a workspace.
    pub(crate) fn origin_of(&self, name: &[u8]) -> Option<PathBuf> {
        let joined = self.origin.as_ref()?.join(self.inner(name));
        Some(joined.components().collect())
    }

    /// The path at which this process sees a name as the program did, if there is one.
    pub(crate) fn seen(&self, name: &[u8]) -> Option<PathBuf> {
        Some(self.merged.as_ref()?.join(self.inner(name)))
    }

    /// Makes the target of a symlink relative if it names the slot by its path on this machine,
    /// which a later attempt does not have.
    pub(crate) fn portable_target(&self, symlink: &[u8], target: Vec<u8>) -> Vec<u8> {
        let SymlinkScope::Beneath { base, area, .. } = &self.symlinks else {
            return target;
        };
        let Some(in_slot) = real_path(base).and_then(|it| path(&target).strip_prefix(it).ok())
        else {
            return target;
        };

        let from = area.join(self.inner(symlink));
        let up = from.iter().skip(1).map(|_| OsStr::new(".."));
        let relative: PathBuf = up.chain(in_slot).collect();
        relative.as_os_str().as_bytes().to_vec()
    }

    /// True if a path returned by `resolve` is in the job's workspace.
    pub(crate) fn is_in_workspace(&self, real: &Path) -> bool {
        let slot = match &self.symlinks {
            SymlinkScope::Sandbox { .. } => Some(SLOT.into()),
            SymlinkScope::Beneath { base, .. } => real_path(base),
        };
        let inner = slot.and_then(|slot| real.strip_prefix(slot).ok());
        self.origin.is_some()
            && inner.is_some_and(|it| it.starts_with("work") || it.starts_with(WORKSPACE))
    }

    /// Opens a name without reading it. An empty name refers to the area itself.
    fn find(&self, name: &[u8]) -> io::Result<File> {
        open(
            &self.directory,
            self.inner(name),
            OFlags::PATH | OFlags::NOFOLLOW,
            BENEATH,
        )
    }

    pub(crate) fn metadata(&self, name: &[u8]) -> io::Result<Metadata> {
        self.find(name)?.metadata()
    }

    pub(crate) fn symlink_target(&self, name: &[u8]) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(self.find(name)?, c"", Vec::new())?.into_bytes())
    }

    /// Lists the names in a directory, in arbitrary order.
    pub(crate) fn names(
        &self,
        name: &[u8],
    ) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
        let directory = self.open_allowed(name, OFlags::RDONLY | OFlags::DIRECTORY, 0o700)?;
        if self.is_disposable {
            // A directory that can be listed may still forbid opening its entries.
            allow(&directory, 0o700);
        }

        let names = rustix::fs::Dir::new(directory)?
            .map(|entry| Ok(entry?.file_name().to_bytes().to_vec()));
        Ok(names.filter(move |entry| match entry.as_deref() {
            Ok(b"." | b"..") => false,
            Ok(entry) => !self.unlisted.contains(&joined(name, entry)),
            Err(_) => true,
        }))
    }

    /// Opens a regular file for reading.
    pub(crate) fn open_file(&self, name: &[u8]) -> io::Result<File> {
        open_regular(|flags| self.open_allowed(name, flags, 0o400))
    }

    /// Opens a name. In a disposable area, gives its owner the permissions `bits` if necessary.
    fn open_allowed(&self, name: &[u8], flags: OFlags, bits: u32) -> io::Result<File> {
        match open(&self.directory, self.inner(name), flags, BENEATH) {
            Err(error) if self.is_disposable && error.kind() == io::ErrorKind::PermissionDenied => {
                allow(&self.find(name)?, bits);
                open(&self.directory, self.inner(name), flags, BENEATH)
            }
            opened => opened,
        }
    }

    /// Deletes a file. Only for a disposable area.
    pub(crate) fn remove_file(&self, name: &[u8]) -> io::Result<()> {
        let parent = self.find(parent_of(name))?;
        let last = path(name).file_name().expect("a file has a name");
        Ok(unlinkat(parent, last, AtFlags::empty())?)
    }

    /// The path of the area, in the terms of [`Area::resolve`].
    pub(crate) fn real_path(&self) -> Option<PathBuf> {
        self.path_of(&self.open_linked(b"", b".", OFlags::PATH).ok()?)
    }

    /// The real path of a file. If a file in `/zg` has several paths, returns the one in `/zg`.
    fn path_of(&self, file: &File) -> Option<PathBuf> {
        let real = real_path(file)?;
        let SymlinkScope::Sandbox {
            project_dirs,
            roots,
            ..
        } = &self.symlinks
        else {
            return Some(real);
        };
        let within = |seen: &Path, own: &str| {
            Some(
                Path::new(SLOT)
                    .join(own)
                    .join(real.strip_prefix(seen).ok()?),
            )
        };
        let in_work = project_dirs
            .iter()
            .find_map(|project_dir| within(project_dir, "work"));
        let in_workspace = || {
            let is_shown = roots.iter().any(|root| real.starts_with(root));
            within(Path::new("/"), WORKSPACE).filter(|_| is_shown)
        };
        let in_tmp = || {
            TMP_DIRECTORIES
                .iter()
                .find_map(|tmp| within(Path::new(tmp), "tmp"))
        };
        Some(
            in_work
                .or_else(in_workspace)
                .or_else(in_tmp)
                .unwrap_or(real.clone()),
        )
    }

    /// Returns the real path and the metadata of a symlink's target. If the target is itself a
    /// symlink, it is followed only if `follows` is set.
    pub(crate) fn resolve(
        &self,
        symlink: &[u8],
        target: &[u8],
        follows: bool,
    ) -> Option<(PathBuf, Metadata)> {
        let flags = if follows {
            OFlags::PATH
        } else {
            OFlags::PATH | OFlags::NOFOLLOW
        };
        let file = self.open_linked(symlink, target, flags).ok()?;
        Some((self.path_of(&file)?, file.metadata().ok()?))
    }

    /// Opens the regular file that a symlink points to, if it still has the path that `resolve`
    /// returned.
    pub(crate) fn open_target(
        &self,
        symlink: &[u8],
        target: &[u8],
        real: &Path,
    ) -> io::Result<File> {
        if self.is_disposable && real.starts_with(SLOT) {
            allow(&self.open_linked(symlink, target, OFlags::PATH)?, 0o400);
        }
        let file = open_regular(|flags| self.open_linked(symlink, target, flags))?;
        if self.path_of(&file).as_deref() == Some(real) {
            Ok(file)
        } else {
            Err(io::Error::other("it has changed"))
        }
    }

    /// True if a file with this real path disappears with the run, or is in the area itself.
    pub(crate) fn is_of_run(&self, real: &Path) -> bool {
        match &self.symlinks {
            SymlinkScope::Sandbox { .. } => {
                real.starts_with(SLOT) || self.real_path().is_some_and(|own| real.starts_with(own))
            }
            SymlinkScope::Beneath { .. } => true,
        }
    }

    /// True if a symlink's target is deleted when the run ends. `real` is the path that `resolve`
    /// returned.
    pub(crate) fn is_fleeting(&self, target: &[u8], real: Option<&Path>) -> bool {
        let is_private = |path: &Path| {
            [SLOT, "/tmp", "/var/tmp", "/dev/shm"]
                .iter()
                .any(|own| path.starts_with(own))
        };
        match (real, &self.symlinks) {
            (Some(real), _) => self.is_of_run(real) || is_private(real),
            (None, SymlinkScope::Sandbox { .. }) => false,
            // The symlink cannot be followed from this process.
            (None, SymlinkScope::Beneath { base, .. }) => {
                is_private(path(target))
                    || real_path(base).is_some_and(|base| path(target).starts_with(base))
            }
        }
    }

    fn open_linked(&self, symlink: &[u8], target: &[u8], flags: OFlags) -> io::Result<File> {
        let parent = self.inner(parent_of(symlink));
        let target = path(target);
        match &self.symlinks {
            SymlinkScope::Sandbox { area, .. } => open(
                CWD,
                &area.join(parent).join(target),
                flags,
                ResolveFlags::NO_MAGICLINKS,
            ),
            SymlinkScope::Beneath {
                base,
                area,
                seen,
                has_tmp,
            } => {
                let is_in_tmp = *has_tmp && target.starts_with("/tmp");
                let seen = if is_in_tmp { Path::new("/") } else { seen };

                // Without a sandbox, the program saw the real path.
                let in_base = target
                    .strip_prefix(seen)
                    .ok()
                    .or_else(|| target.strip_prefix(real_path(base)?).ok());
                let whole = in_base.map_or_else(
                    || area.join(parent).join(target),
                    |rest| Path::new(".").join(rest),
                );
                open(
                    base,
                    &whole,
                    flags,
                    ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS,
                )
            }
        }
    }
}

/// True if the file has the content, mode and time of its input.
pub(crate) fn is_same_file(work: &Area, inputs: &Area, name: &[u8]) -> io::Result<bool> {
    let input = inputs.metadata(name)?;
    let left = work.metadata(name)?;
    let Stamp {
        length, modified, ..
    } = Stamp::of(&input);
    if left.mode() != input.mode() || !Stamp::of(&left).matches(length, modified) {
        return Ok(false);
    }

    let open = |area: &Area| {
        area.open_file(name)
            .map(|file| BufReader::with_capacity(MIB, file))
    };
    let mut left = open(work)?;
    let mut input = open(inputs)?;
    loop {
        check_time()?;
        let one = left.fill_buf()?;
        let other = input.fill_buf()?;
        let length = one.len().min(other.len());
        if length == 0 || one[..length] != other[..length] {
            return Ok(one.is_empty() && other.is_empty());
        }
        left.consume(length);
        input.consume(length);
    }
}

/// Fails once the packer has received [`STOP`]. Like all signals in a slot process, that signal is
/// blocked and stays pending.
pub(crate) fn check_time() -> io::Result<()> {
    let mut pending = MaybeUninit::uninit();
    // SAFETY: `sigpending` initialises the set.
    let is_stopped = unsafe {
        libc::sigpending(pending.as_mut_ptr());
        libc::sigismember(pending.as_ptr(), STOP.as_raw()) == 1
    };
    if is_stopped {
        Err(io::Error::other("there was no time left to read it"))
    } else {
        Ok(())
    }
}

/// Opens a directory beneath another one, without following symlinks.
pub(crate) fn open_directory(base: &OwnedFd, name: &Path) -> io::Result<OwnedFd> {
    Ok(open(
        base,
        &Path::new(".").join(name),
        OFlags::PATH | OFlags::DIRECTORY,
        BENEATH,
    )?
    .into())
}

/// Opens a directory as the program would, but does not follow the magic symlinks to the open files
/// of processes.
pub(crate) fn open_directory_of_machine(name: &Path) -> io::Result<OwnedFd> {
    Ok(open(
        CWD,
        name,
        OFlags::PATH | OFlags::DIRECTORY,
        ResolveFlags::NO_MAGICLINKS,
    )?
    .into())
}

fn open(base: impl AsFd, name: &Path, flags: OFlags, resolve: ResolveFlags) -> io::Result<File> {
    loop {
        match openat2(&base, name, flags | OFlags::CLOEXEC, Mode::empty(), resolve) {
            // A lease is being broken, or a rename elsewhere has disturbed the lookup.
            Err(Errno::AGAIN) => {
                check_time()?;
                std::thread::sleep(LEASE_PAUSE);
            }
            opened => return Ok(opened?.into()),
        }
    }
}

/// Opens a regular file by calling `open` with the flags to use. Fails on a named pipe instead of
/// blocking.
fn open_regular(open: impl FnOnce(OFlags) -> io::Result<File>) -> io::Result<File> {
    let file = open(OFlags::NONBLOCK | OFlags::NOCTTY)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("it is not a regular file"))
    }
}

/// Gives the owner of a file or directory these permissions. If that fails, so does the access that
/// follows.
pub(crate) fn allow(file: &(impl AsFd + AsRawFd), bits: u32) {
    if let Ok(found) = fstat(file)
        && !FileType::from_raw_mode(found.st_mode).is_symlink()
        && found.st_mode & bits != bits
    {
        let mode = Permissions::from_mode(found.st_mode | bits);
        let _ = fs::set_permissions(descriptor_path(file), mode);
    }
}

fn real_path(file: &impl AsRawFd) -> Option<PathBuf> {
    fs::read_link(descriptor_path(file)).ok()
}

pub(crate) fn path(name: &[u8]) -> &Path {
    Path::new(if name.is_empty() {
        OsStr::new(".")
    } else {
        OsStr::from_bytes(name)
    })
}

pub(crate) fn parent_of(name: &[u8]) -> &[u8] {
    &name[..name.iter().rposition(|byte| *byte == b'/').unwrap_or(0)]
}

pub(crate) fn joined(directory: &[u8], name: &[u8]) -> Vec<u8> {
    if directory.is_empty() {
        name.to_vec()
    } else {
        [directory, b"/", name].concat()
    }
}
