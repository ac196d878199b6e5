//! The mounts and the top-level directories of this machine.
//!
//! Nothing here touches a network file system: a dead server would block the caller, and autofs
//! would mount directories that nobody uses.

mod machine;
mod top;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::path_walk::{PathWalk, Step};

pub use top::{TopDirectory, empty_top_directories, top_directories};

/// The types of the kernel's network file systems.
const NETWORK_TYPES: [&str; 16] = [
    "nfs", "nfs4", "cifs", "smb3", "lustre", "gpfs", "beegfs", "ceph", "panfs", "wekafs", "afs",
    "pvfs2", "dvs", "gfs2", "ocfs2", "coda",
];
/// The FUSE file systems that are known to need no network.
const LOCAL_FUSE_TYPES: [&str; 8] = [
    "fuse.bindfs",
    "fuse.encfs",
    "fuse.fuse-overlayfs",
    "fuse.gocryptfs",
    "fuse.lxcfs",
    "fuse.mergerfs",
    "fuse.snapfuse",
    "fuse.squashfuse",
];

/// A line of `/proc/self/mountinfo`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Mount {
    id: u64,
    /// The mount on which this one is mounted; `None` if that mount is not listed.
    parent: Option<u64>,
    /// Major and minor number.
    pub device: (u32, u32),
    /// The mounted directory, as a path in its file system.
    pub root: PathBuf,
    pub point: PathBuf,
    /// The type of the file system, such as `ext4`.
    pub kind: String,
    pub source: String,
    /// The options of the file system, separated by commas.
    pub options: String,
}

/// The mounts that this process sees.
#[derive(Clone, Hash, Debug, Default)]
pub struct MountTable {
    by_point: BTreeMap<PathBuf, Vec<Mount>>,
}

/// Reads all mounts in the kernel's order, including those that others hide.
pub fn read_mounts() -> io::Result<Vec<Mount>> {
    Ok(parse_mounts(&fs::read("/proc/self/mountinfo")?))
}

/// Parses the text of `/proc/self/mountinfo`.
pub fn parse_mounts(text: &[u8]) -> Vec<Mount> {
    let lines = text.split(|byte| *byte == b'\n');
    let mut mounts: Vec<Mount> = lines.filter_map(Mount::parse).collect();

    let ids: BTreeSet<u64> = mounts.iter().map(|mount| mount.id).collect();
    for mount in &mut mounts {
        mount.parent = mount
            .parent
            .filter(|it| *it != mount.id && ids.contains(it));
    }
    mounts
}

impl Mount {
    /// Parses a line such as `36 35 0:98 / /mnt rw shared:1 - nfs4 host:/export rw,addr=10.0.0.1`.
    fn parse(line: &[u8]) -> Option<Self> {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let dash = fields.iter().position(|field| *field == b"-")?;
        let text =
            |at: usize| Some(String::from_utf8_lossy(&unescape(fields.get(at)?)).into_owned());
        let path = |at: usize| Some(PathBuf::from(OsString::from_vec(unescape(fields.get(at)?))));

        let device = text(2)?;
        let (major, minor) = device.split_once(':')?;
        Some(Self {
            id: text(0)?.parse().ok()?,
            parent: text(1)?.parse().ok(),
            device: (major.parse().ok()?, minor.parse().ok()?),
            root: path(3)?,
            point: path(4)?,
            kind: text(dash + 1)?,
            source: text(dash + 2)?,
            options: text(dash + 3)?,
        })
    }

    fn is_fuse(&self) -> bool {
        self.kind == "fuse" || self.kind.starts_with("fuse.")
    }

    fn is_remote(&self) -> bool {
        self.kind == "autofs"
            || NETWORK_TYPES.contains(&&*self.kind)
            || self.is_fuse() && !LOCAL_FUSE_TYPES.contains(&&*self.kind)
    }
}

impl MountTable {
    /// Reads the table. It is empty if `/proc` is not mounted.
    pub fn read() -> Self {
        Self::new(read_mounts().unwrap_or_default())
    }

    pub fn new(mounts: Vec<Mount>) -> Self {
        let mut table = Self::default();
        for mount in mounts {
            let stack = table.by_point.entry(mount.point.clone()).or_default();
            stack.push(mount);
        }
        table
    }

    /// Returns true if the path, read as if it had no symlinks, lies on a network, autofs or
    /// non-local FUSE mount. The root file system never counts, because nothing runs without it.
    pub fn is_remote(&self, path: &Path) -> bool {
        self.remote_mount_of(path).is_some()
    }

    /// Returns true if the path is the mount point of such a mount.
    pub fn is_remote_point(&self, path: &Path) -> bool {
        self.remote_mount_of(path)
            .is_some_and(|mount| mount.point == path)
    }

    /// The mount points for which `is_remote_point` is true.
    pub fn remote_points(&self) -> impl Iterator<Item = &Path> {
        let mounts = self.by_point.iter();
        let remote = mounts.filter(|(point, stack)| {
            stack.iter().any(Mount::is_remote) && self.is_remote_point(point)
        });
        remote.map(|(point, _)| point.as_path())
    }

    /// Resolves the symlinks of an absolute path up to the first remote mount, and appends the rest
    /// unchecked. Returns `None` if a local part does not exist.
    pub fn real_path(&self, path: &Path) -> Option<PathBuf> {
        self.real_path_in(Path::new("/"), path)
    }

    /// Like `real_path`, for a path that is relative to a real and local directory.
    pub fn real_path_in(&self, directory: &Path, path: &Path) -> Option<PathBuf> {
        let mut real = directory.to_owned();
        let mut walk = PathWalk::new(path);
        let mut is_remote = false;
        while let Some(step) = walk.next() {
            step.apply_to(&mut real);
            is_remote = is_remote || self.is_remote(&real);

            let is_checked = !is_remote && matches!(step, Step::Child(_));
            if is_checked && real.symlink_metadata().ok()?.is_symlink() {
                walk.follow(&real.read_link().ok()?).then_some(())?;
                real.pop();
            }
        }
        Some(real)
    }

    fn remote_mount_of(&self, path: &Path) -> Option<&Mount> {
        let mount = self.mounts_towards(path).pop()?;
        (mount.is_remote() && mount.point != Path::new("/")).then_some(mount)
    }

    /// Returns the mounts that the kernel enters on its way to a path, from the root on.
    fn mounts_towards(&self, path: &Path) -> Vec<&Mount> {
        let directories: Vec<&Path> = path.ancestors().collect();
        let stacks = directories.iter().rev();

        let mut entered = Vec::new();
        let mut current = None;
        for stack in stacks.filter_map(|directory| self.by_point.get(*directory)) {
            for _ in 0..stack.len() {
                let Some(mount) = stack.iter().find(|mount| mount.parent == current) else {
                    break;
                };
                current = Some(mount.id);
                entered.push(mount);
            }
        }
        entered
    }
}

/// Decodes the octal escapes that the kernel writes for spaces and some other characters.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, after)) = rest.split_first() {
        let digits = after
            .get(..3)
            .filter(|_| *first == b'\\')
            .and_then(|digits| std::str::from_utf8(digits).ok());
        match digits.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                plain.push(byte);
                rest = &after[3..];
            }
            None => {
                plain.push(*first);
                rest = after;
            }
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Returns a table with a local root that has the id 1, and these further lines.
    pub(super) fn table(lines: &str) -> MountTable {
        let text = format!("{lines}\n1 0 8:1 / / rw - ext4 /dev/sda1 rw\n");
        MountTable::new(parse_mounts(text.as_bytes()))
    }

    #[test]
    fn the_topmost_visible_mount_decides_whether_a_path_is_remote() {
        let table = table(
            "2 1 0:2 / /a\\040b rw shared:1 - nfs4 s:/a rw\n\
             3 2 8:3 / /a\\040b/disk rw - ext4 /dev/sdb rw\n\
             4 1 0:4 / /c/hidden rw - nfs s:/c rw\n\
             5 1 0:5 / /c rw - tmpfs tmpfs rw\n\
             6 1 0:6 / /net rw - autofs -hosts rw\n\
             7 1 0:7 / /ssh rw - fuse.sshfs h: rw",
        );

        for path in ["/a b", "/a b/x", "/net/h", "/ssh"] {
            assert!(table.is_remote(Path::new(path)), "{path}");
        }
        for path in ["/", "/a", "/a b/disk/x", "/c/hidden"] {
            assert!(!table.is_remote(Path::new(path)), "{path}");
        }
        assert!(table.is_remote_point(Path::new("/net")));
        assert!(!table.is_remote_point(Path::new("/net/h")));
    }

    #[test]
    fn symlinks_are_resolved_up_to_the_first_remote_mount() {
        let temporary = tempfile::tempdir().unwrap();
        let top = temporary.path().canonicalize().unwrap();
        fs::create_dir(top.join("local")).unwrap();
        for (target, name) in [
            ("../nfs/x", "local/far"),
            ("local", "near"),
            ("loop", "loop"),
        ] {
            symlink(target, top.join(name)).unwrap();
        }
        let table = table(&format!("2 1 0:2 / {}/nfs rw - nfs s:/ rw", top.display()));

        let real = |path: &str| table.real_path(&top.join(path));
        assert_eq!(real("near"), Some(top.join("local")));
        assert_eq!(real("near/far/y"), Some(top.join("nfs/x/y")));
        assert_eq!(real("near/missing"), None);
        assert_eq!(real("loop"), None);
    }
}
