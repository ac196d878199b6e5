//! The worker's own directories as the runs of a cached job see them.
//!
//! The view has what a sandbox would show, except for the operating system and the paths that the
//! workspace covers. It is read with the rights of the job's user, and never through a symlink, so
//! the text of a path decides whether it is hidden.
//!
//! A run records the stamp of the very answer that it gets, and a later run compares it with the
//! stamp of the same question. A file that changes during a run therefore causes a miss.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use content::reads::{Access, BYTECODE_DIRECTORY};
use job::{can_be_covered, is_in_tmp, is_of_system};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, Statx, StatxFlags, accessat, openat2,
    readlinkat, statat, statx,
};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};
use sandbox::{AsUser, Credentials};
use wire::workspace::JobWorkspace;
use wire::{EntryKind, EntryTime, Hash};

use crate::plan::machine::{Homes, MachineLayout};
use crate::plan::places::{in_place_directories, in_place_directory_of};

/// Top-level directories that are in the view only where a job uses them in place.
const UNTRACED: [&str; 3] = ["/tmp", "/var", "/run"];

/// The only directory of the system that is in the view. Administrators install tools in it.
const LOCAL_SOFTWARE: &str = "/usr/local";

const READ: u32 = 0o400;
const WRITE: u32 = 0o200;
const EXECUTE: u32 = 0o100;

/// A file, directory or symlink of the view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MachineEntry {
    pub kind: EntryKind,
    /// Length of a file or of a symlink's target, in bytes.
    pub length: u64,
    /// Permission bits. The owner's bits are the rights of the job's user.
    pub mode: u32,
    pub modified: EntryTime,
    /// The target of a symlink.
    pub target: Vec<u8>,
}

/// The names in a directory, sorted, with their kinds.
pub type MachineListing = Vec<(Vec<u8>, EntryKind)>;

/// The worker's directories for one job.
#[derive(Debug)]
pub struct MachineView {
    /// `None` = the user of the worker.
    user: Option<Credentials>,
    pub layout: MachineLayout,
}

impl MachineView {
    /// `hidden` are the real paths that every sandbox of this worker hides.
    pub fn new(
        workspace: &JobWorkspace,
        user: Option<Credentials>,
        mut homes: Homes,
        hidden: &[PathBuf],
    ) -> io::Result<Self> {
        let _acting = AsUser::of(user.as_ref())?;
        homes.variable = homes.variable.and_then(|it| it.canonicalize().ok());
        let layout = MachineLayout {
            hidden: hidden.iter().cloned().collect(),
            homes,
            ..MachineLayout::default()
        };
        let mut view = Self { user, layout };

        let symlinks = view.add_top_level()?;
        view.add_workspace(workspace);

        // A sandbox replaces such a symlink with a mount of its target.
        for symlink in symlinks.keys() {
            if view.layout.is_on_way(symlink) && !view.layout.points.contains(symlink) {
                view.resolve(symlink, true);
                view.layout
                    .tops
                    .extend(view.layout.real_path(symlink).map(|_| symlink.clone()));
            }
        }

        view.layout.root_stamp = view.stamp_top_level(workspace, &symlinks);
        Ok(view)
    }

    /// Adds the top-level directories and `LOCAL_SOFTWARE`. Returns the top-level symlinks with
    /// their targets.
    fn add_top_level(&mut self) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
        let mut symlinks = BTreeMap::new();
        for entry in fs::read_dir("/")? {
            let entry = entry?;
            let path = entry.path();
            if is_of_system(&path) || UNTRACED.iter().any(|it| path == Path::new(it)) {
                continue;
            }

            let kind = entry.file_type()?;
            if kind.is_symlink() {
                symlinks.insert(path.clone(), fs::read_link(path)?);
            } else if kind.is_dir() {
                self.layout.borders.insert(path.clone(), true);
                self.layout.tops.insert(path);
            }
        }

        let local = PathBuf::from(LOCAL_SOFTWARE);
        if local.canonicalize().is_ok_and(|real| real == local) {
            self.layout.borders.insert(local.clone(), true);
            self.layout.points.insert(local.clone());
            self.layout.tops.insert(local);
        }
        Ok(symlinks)
    }

    /// Removes the roots of a workspace from the view, and adds its directories in place.
    fn add_workspace(&mut self, workspace: &JobWorkspace) {
        let is_in_place = |path: &Path| in_place_directory_of(workspace, path).is_some();

        let mut used = BTreeSet::new();
        for root in &workspace.roots {
            self.layout.points.insert(root.path.to_path_buf());
            self.layout.borders.insert(root.path.to_path_buf(), false);
            used.insert(&*root.real);
        }
        used.extend(workspace.project_dir());
        for path in used.iter().filter(|path| !is_in_place(path)) {
            self.layout.points.insert(path.into());
            self.layout.borders.insert(path.into(), false);
        }
        used.extend(workspace.home());

        // Any other directory is in the view already. Its file server may not respond.
        let is_shared = |path: &Path| workspace.shared.iter().any(|it| it == path);
        used.extend(
            in_place_directories(workspace).filter(|it| !self.layout.has(it) || is_shared(it)),
        );

        // Any job may name directories in place, even one that may not use `--host-tmp`.
        let is_of_cluster = self.user.as_ref().is_some_and(|user| user.is_of_cluster);
        for path in used {
            if let Some(directory) = in_place_directory_of(workspace, path) {
                self.resolve(path, is_shared(directory) || !is_of_cluster);
            }
        }

        let hidden = workspace.hidden.iter().map(|path| &**path);
        for path in hidden.filter(|path| is_in_place(path)) {
            let parent = path.parent().and_then(|it| it.canonicalize().ok());
            let unresolved = parent.zip(path.file_name()).map(|(it, name)| it.join(name));
            self.layout.hidden.insert(path.into());
            self.layout
                .hidden
                .extend(path.canonicalize().ok().or(unresolved));
        }
    }

    /// Adds the directory that a path leads to.
    fn resolve(&mut self, path: &Path, may_use_tmp: bool) {
        let real = path.canonicalize().ok().filter(|real| {
            let is_allowed = may_use_tmp || !is_in_tmp(real);
            is_allowed && (can_be_covered(real) || self.layout.tops.contains(real)) && real.is_dir()
        });

        if let Some(real) = &real {
            self.layout.borders.insert(real.clone(), true);
            self.layout.points.extend([path.into(), real.clone()]);
        }
        self.layout.resolved.insert(path.into(), real);
    }

    fn stamp_top_level(
        &self,
        workspace: &JobWorkspace,
        symlinks: &BTreeMap<PathBuf, PathBuf>,
    ) -> Hash {
        let points = self.layout.points.iter().map(PathBuf::as_path);
        let paths = points.chain(in_place_directories(workspace));
        let paths = paths.filter(|it| !is_untraced(it));
        let names = BTreeSet::from_iter(paths.filter_map(|it| it.iter().nth(1)));

        // The symlinks to the kernel, such as `/vmlinuz`, belong to the operating system.
        let mut redirected = symlinks.clone();
        redirected.retain(|_, target| !Path::new("/").join(target).starts_with("/boot"));
        for (path, real) in &self.layout.resolved {
            if let Some(real) = real.as_ref().filter(|it| *it != path || is_untraced(path)) {
                redirected.insert(path.clone(), real.clone());
            }
        }
        content::hash_bytes(format!("{names:?} {redirected:?}").as_bytes())
    }

    /// The id of the user who appears to own all entries.
    pub fn owner(&self) -> u32 {
        let user = self.user.as_ref();
        user.map_or_else(|| geteuid().as_raw(), |it| it.user)
    }

    /// Looks up a path. `None` means that it does not exist.
    pub fn entry(&self, path: &Path) -> Result<Option<MachineEntry>, Errno> {
        let parent = path.parent().unwrap_or(path);
        let found = if self.layout.has(path) && !self.layout.is_hidden(parent) {
            self.read_entry(parent, path)
        } else {
            Err(Errno::NOENT)
        };

        match found {
            Ok(entry) => Ok(Some(entry)),
            Err(Errno::ACCESS) if !self.layout.is_on_way(parent) => Err(Errno::ACCESS),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::ACCESS) => {
                let way = || MachineEntry::empty(EntryKind::Directory);
                Ok(self.layout.is_on_way(path).then(way))
            }
            Err(error) => Err(error),
        }
    }

    fn read_entry(&self, parent: &Path, path: &Path) -> Result<MachineEntry, Errno> {
        let _acting = AsUser::of(self.user.as_ref())?;
        let name = path.file_name().ok_or(Errno::NOENT)?;
        let parent = open(parent, OFlags::PATH | OFlags::DIRECTORY)?;

        // Every run looks up these directories, so they must not wait for a file server.
        let is_mounted = self.layout.tops.contains(path) || self.layout.is_on_way(path);
        let mut flags = AtFlags::SYMLINK_NOFOLLOW;
        flags.set(AtFlags::STATX_DONT_SYNC, is_mounted);
        let found = statx(&parent, name, flags, StatxFlags::BASIC_STATS)?;

        let file_type = FileType::from_raw_mode(found.stx_mode.into());
        let mut entry = MachineEntry::empty(kind_of(file_type));
        if self.layout.hidden.contains(path) && !file_type.is_symlink() {
            return Ok(entry);
        }
        entry.modified = modified_of(&found);

        let mut rights = 0;
        if file_type.is_symlink() {
            entry.target = readlinkat(&parent, name, Vec::new())?.into_bytes();
            entry.length = entry.target.len() as u64;
            rights = READ | WRITE | EXECUTE;
        } else if file_type.is_dir() && is_mounted {
            rights = READ | EXECUTE | self.write_bit(&found);
        } else if file_type.is_dir() || file_type.is_file() {
            entry.length = found.stx_size;
            for (access, bit) in [
                (rustix::fs::Access::READ_OK, READ),
                (rustix::fs::Access::WRITE_OK, WRITE),
                (rustix::fs::Access::EXEC_OK, EXECUTE),
            ] {
                if accessat(&parent, name, access, AtFlags::empty()).is_ok() {
                    rights |= bit;
                }
            }
        }

        entry.mode = rights | (u32::from(found.stx_mode) & 0o077);
        Ok(entry)
    }

    /// `WRITE` if the permission bits of a directory let the job's user write to it, or else 0.
    fn write_bit(&self, found: &Statx) -> u32 {
        let is_member = match &self.user {
            Some(user) => user.group == found.stx_gid || user.groups.contains(&found.stx_gid),
            None => getegid().as_raw() == found.stx_gid,
        };
        let shift = match found.stx_uid == self.owner() {
            true => 0,
            false if is_member => 3,
            false => 6,
        };
        (u32::from(found.stx_mode) << shift) & WRITE
    }

    pub fn listing(&self, directory: &Path) -> Result<MachineListing, Errno> {
        let mut names = BTreeMap::new();
        if self.layout.is_native(directory) {
            match self.read_names(directory) {
                Ok(found) => names = found,
                Err(Errno::NOENT | Errno::ACCESS) if self.layout.is_on_way(directory) => {}
                Err(error) => return Err(error),
            }
        }

        for name in self
            .layout
            .points_below(directory)
            .filter_map(|it| it.iter().next())
        {
            let name = name.as_bytes().to_vec();
            names.entry(name).or_insert(EntryKind::Directory);
        }
        Ok(names.into_iter().collect())
    }

    fn read_names(&self, directory: &Path) -> Result<BTreeMap<Vec<u8>, EntryKind>, Errno> {
        let _acting = AsUser::of(self.user.as_ref())?;
        let directory = open(directory, OFlags::RDONLY | OFlags::DIRECTORY)?;

        let mut names = BTreeMap::new();
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }

            let mut file_type = entry.file_type();
            if file_type == FileType::Unknown
                && let Ok(found) = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)
            {
                file_type = FileType::from_raw_mode(found.st_mode);
            }
            names.insert(name.to_bytes().to_vec(), kind_of(file_type));
        }
        Ok(names)
    }

    /// Opens the file that `entry` has returned for a path. Fails if the file has changed since.
    pub fn open_file(&self, path: &Path, entry: &MachineEntry) -> Result<File, Errno> {
        if self.layout.is_hidden(path) {
            return File::open("/dev/null").map_err(|_| Errno::IO);
        }

        let _acting = AsUser::of(self.user.as_ref())?;
        let file = open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY)?;
        let found = statx(&file, c"", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
        if !FileType::from_raw_mode(found.stx_mode.into()).is_file() {
            return Err(Errno::ACCESS);
        }
        if found.stx_size != entry.length || modified_of(&found) != entry.modified {
            return Err(Errno::STALE);
        }
        Ok(file.into())
    }

    /// The stamp that a run would now record for this access. `None` means unknown, and never
    /// matches.
    pub fn stamp(&self, access: Access, path: &Path) -> Option<Hash> {
        if path.parent().is_none() {
            return Some(self.layout.root_stamp);
        }

        // The workspace may cover a path that an earlier job has read from the worker.
        match access {
            Access::MachineListing if self.is_covered(path) => None,
            Access::MachineListing => listing_stamp(&self.listing(path)),
            _ if path.parent().is_some_and(|it| self.is_covered(it)) => None,
            _ => entry_stamp(&self.entry(path)),
        }
    }

    /// True if a sandbox shows the workspace at this path, and no directory of the view below it.
    fn is_covered(&self, path: &Path) -> bool {
        let border = path.ancestors().find_map(|it| self.layout.borders.get(it));
        let leads_to_view = self
            .layout
            .points_below(path)
            .any(|it| self.layout.has(&path.join(it)));
        border.is_some_and(|begins| !begins) && !leads_to_view
    }
}

impl MachineEntry {
    /// A file or directory that has no content, and that cannot be written.
    pub fn empty(kind: EntryKind) -> Self {
        let is_directory = kind == EntryKind::Directory;
        Self {
            kind,
            length: 0,
            mode: if is_directory { 0o555 } else { 0o444 },
            modified: EntryTime::default(),
            target: Vec::new(),
        }
    }
}

/// The stamp of a result of `MachineView::entry`.
pub(super) fn entry_stamp(found: &Result<Option<MachineEntry>, Errno>) -> Option<Hash> {
    let entry = match found {
        Ok(Some(entry)) => entry,
        Ok(None) => return Some(content::hash_bytes(b"absent")),
        Err(error) => return error_stamp(*error),
    };

    let rights = entry.mode & (READ | EXECUTE);
    let EntryTime { s, ns } = entry.modified;
    let text = match entry.kind {
        EntryKind::File => format!("file {rights} {} {s}.{ns}", entry.length).into_bytes(),
        EntryKind::Directory => format!("directory {rights}").into_bytes(),
        EntryKind::Symlink => [b"symlink ", &entry.target[..]].concat(),
    };
    Some(content::hash_bytes(&text))
}

/// The stamp of a result of `MachineView::listing`.
pub(super) fn listing_stamp(found: &Result<MachineListing, Errno>) -> Option<Hash> {
    let names = match found {
        Ok(names) => names,
        Err(error) => return error_stamp(*error),
    };

    let mut hasher = content::Hasher::default();
    for (name, kind) in names {
        if name != BYTECODE_DIRECTORY.as_bytes() {
            hasher.update(name);
            hasher.update(&[b'/', *kind as u8]);
        }
    }
    Some(hasher.finish())
}

/// Only the errors that recur as long as the files stay the same have a stamp.
fn error_stamp(error: Errno) -> Option<Hash> {
    let is_lasting = matches!(error, Errno::ACCESS | Errno::NAMETOOLONG);
    is_lasting.then(|| content::hash_bytes(format!("error {}", error.raw_os_error()).as_bytes()))
}

fn is_untraced(path: &Path) -> bool {
    UNTRACED.iter().any(|it| path.starts_with(it))
}

fn open(path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::CLOEXEC;
    openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
}

/// A socket, pipe or device appears as a file that cannot be opened.
fn kind_of(file_type: FileType) -> EntryKind {
    match file_type {
        FileType::Directory => EntryKind::Directory,
        FileType::Symlink => EntryKind::Symlink,
        _ => EntryKind::File,
    }
}

fn modified_of(found: &Statx) -> EntryTime {
    EntryTime {
        s: found.stx_mtime.tv_sec,
        ns: found.stx_mtime.tv_nsec,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// A shared directory with a project, some data, and the secrets of the worker and of the user.
    struct Disk(tempfile::TempDir);

    impl Disk {
        fn new() -> Self {
            let disk = Self(tempfile::tempdir().expect("a directory"));
            for name in ["data/a", "worker/key", "home/.netrc", "home/p/notes"] {
                disk.write(name, "1");
            }
            disk
        }

        fn path(&self, name: &str) -> PathBuf {
            let top = self.0.path().canonicalize().expect("it exists");
            top.iter().chain(Path::new(name)).collect()
        }

        fn write(&self, name: &str, content: &str) {
            let path = self.path(name);
            fs::create_dir_all(path.parent().expect("it has one")).expect("created");
            fs::write(path, content).expect("written");
        }

        fn view(&self, project_dir: &str) -> MachineView {
            let bytes = |name| self.path(name).into_os_string().into_encoded_bytes();
            let workspace = JobWorkspace {
                project_dir: Some(bytes(project_dir).into()),
                shared: vec![bytes("").into()],
                hidden: vec![bytes("home/.netrc").into()],
                ..JobWorkspace::default()
            };
            MachineView::new(&workspace, None, Homes::default(), &[self.path("worker")])
                .expect("a view")
        }
    }

    #[test]
    fn the_view_has_nothing_that_a_sandbox_hides_or_covers() {
        let disk = Disk::new();
        symlink("../worker", disk.path("data/link")).expect("created");
        let view = disk.view("home/p");

        for name in ["worker/key", "home/p/notes"] {
            assert_eq!(view.entry(&disk.path(name)), Ok(None), "{name}");
        }
        for name in ["worker", "home/p"] {
            assert_eq!(view.listing(&disk.path(name)), Ok(Vec::new()), "{name}");
        }
        for path in ["/etc/passwd", "/proc/self", "/dev/null"] {
            assert_eq!(view.entry(Path::new(path)), Ok(None), "{path}");
        }
        assert_eq!(view.entry(&disk.path("data/link/key")), Err(Errno::LOOP));

        for (name, content) in [("data/a", "1"), ("home/.netrc", "")] {
            let path = disk.path(name);
            let entry = view.entry(&path).expect("no error").expect("it exists");
            let file = view.open_file(&path, &entry).expect("opened");
            assert_eq!(io::read_to_string(file).expect("read"), content);
        }
    }

    #[test]
    fn a_stamp_changes_only_with_the_answer_to_its_question() {
        let disk = Disk::new();
        let view = disk.view("home/p");
        let stamp = |access, name| view.stamp(access, &disk.path(name)).expect("it is known");
        let stamps = || {
            [
                stamp(Access::MachineEntry, "data"),
                stamp(Access::MachineEntry, "data/a"),
                stamp(Access::MachineEntry, "data/b"),
                stamp(Access::MachineListing, "data"),
            ]
        };

        for (name, expected) in [
            ("data/__pycache__/a.pyc", [false, false, false, false]),
            ("data/a", [false, true, false, false]),
            ("data/b", [false, false, true, true]),
        ] {
            let before = stamps();
            disk.write(name, "22");
            let after = stamps();
            assert_eq!(
                [0, 1, 2, 3].map(|at| before[at] != after[at]),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn a_file_that_has_changed_since_its_lookup_is_not_opened() {
        let disk = Disk::new();
        let view = disk.view("home/p");
        let path = disk.path("data/a");
        let entry = view.entry(&path).expect("no error").expect("it exists");

        disk.write("data/a", "22");

        assert_eq!(view.open_file(&path, &entry).err(), Some(Errno::STALE));
    }

    #[test]
    fn a_read_never_matches_once_the_workspace_covers_its_path() {
        let disk = Disk::new();
        let view = disk.view("data");

        assert_eq!(view.stamp(Access::MachineEntry, &disk.path("data/b")), None);
        assert_eq!(view.stamp(Access::MachineListing, &disk.path("data")), None);
    }

    #[test]
    fn the_way_to_a_mount_point_has_the_same_stamp_whether_or_not_it_exists() {
        let disk = Disk::new();
        let stamp = || {
            disk.view("new/p")
                .stamp(Access::MachineEntry, &disk.path("new"))
        };
        let missing = stamp();

        disk.write("new/other", "1");

        assert!(missing.is_some() && missing == stamp());
    }
}
