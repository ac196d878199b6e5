//! Reads the names in one local directory, and the status of each entry. This applies no policy.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use content::Stamp;
use node::file_systems::MountTable;
use rustix::fs::{AtFlags, Dir, Mode, OFlags, fstat, fstatfs, open, statat};
use rustix::io::Errno;

use super::parallel;
use crate::tree::FileStatus;

/// Minimum number of a directory's entries for which a thread is worthwhile.
pub(super) const ENTRIES_PER_THREAD_MIN: usize = 256;
/// The file systems on which every change of a directory's names changes its stamp: ext2 to ext4,
/// XFS, Btrfs, F2FS, ZFS, tmpfs and overlays. Network and FUSE file systems make no such promise.
#[rustfmt::skip]
const EXACT_FILE_SYSTEMS: [u32; 7] = [
    0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, 0x0102_1994, 0x794c_7630,
];

/// The sorted names in a directory. Each follows its length, which has two bytes.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, bilrost::Message)]
pub(crate) struct Names(#[bilrost(tag(1), encoding(plainbytes))] Vec<u8>);

/// The mount points of network file systems. They are not touched, since a server may not respond.
#[derive(Hash, Default)]
pub(crate) struct NetworkMounts(BTreeSet<PathBuf>);

pub(super) struct Listing {
    /// The directory's stamp before its names were read.
    pub stamp: Stamp,
    /// True if the names stay the same for as long as the stamp does.
    pub is_exact: bool,
    pub names: Names,
    /// The status for each name, or `None` if the entry is gone. A network mount has the status of the
    /// directory.
    pub statuses: Vec<Option<FileStatus>>,
}

impl Names {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            rest = after;
            rest.split_off(..usize::from(u16::from_le_bytes(*length)))
        })
    }

    fn read(directory: &OwnedFd) -> Option<Self> {
        let mut found = Vec::new();
        for entry in Dir::read_from(directory).ok()? {
            found.push(entry.ok()?.file_name().to_bytes().to_vec());
        }
        found.retain(|name| name != b"." && name != b"..");
        found.sort_unstable();
        found.dedup();

        let mut bytes = Vec::new();
        for name in found {
            bytes.extend(u16::try_from(name.len()).ok()?.to_le_bytes());
            bytes.extend(name);
        }
        Some(Self(bytes))
    }
}

impl NetworkMounts {
    pub(crate) fn of(mounts: &MountTable) -> Self {
        Self(mounts.remote_points().map(Path::to_owned).collect())
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.0.contains(path)
    }

    /// True if a path is one of the mount points, or lies below one.
    pub(super) fn covers(&self, path: &Path) -> bool {
        self.0.iter().any(|point| path.starts_with(point))
    }

    fn names_in(&self, directory: &Path) -> Vec<&OsStr> {
        let inside = self
            .0
            .iter()
            .filter(|point| point.parent() == Some(directory));
        inside.filter_map(|point| point.file_name()).collect()
    }
}

impl Listing {
    /// Returns `None` if the directory cannot be listed. `known_names` returns the names that the
    /// directory has had with this stamp, if there are any.
    pub(super) fn read<'a>(
        path: &Path,
        mounts: &NetworkMounts,
        known_names: impl FnOnce(&Stamp) -> Option<&'a Names>,
    ) -> Option<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = open(path, flags, Mode::empty()).ok()?;
        let own = FileStatus::of_stat(&fstat(&directory).ok()?);

        let known = known_names(&own.stamp);
        let is_exact = known.is_some()
            || fstatfs(&directory)
                .is_ok_and(|found| EXACT_FILE_SYSTEMS.contains(&(found.f_type as u32)));
        let names = known.cloned().or_else(|| Names::read(&directory))?;

        let skipped = mounts.names_in(path);
        let all = Vec::from_iter(names.iter().map(OsStr::from_bytes));
        let statuses = parallel::map(&all, ENTRIES_PER_THREAD_MIN, |name| {
            if skipped.contains(name) {
                return Some(Some(own));
            }
            match statat(&directory, *name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => Some(Some(FileStatus::of_stat(&stat))),
                Err(Errno::ACCESS | Errno::PERM) => None,
                Err(_) => Some(None),
            }
        });

        Some(Self {
            stamp: own.stamp,
            is_exact,
            statuses: statuses.into_iter().collect::<Option<_>>()?,
            names,
        })
    }
}
