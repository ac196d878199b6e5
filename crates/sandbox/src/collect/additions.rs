//! Finds out what a run has left in its slot, and deletes it for the next run.
//!
//! Most programs only add files. The slot process deletes these through the overlay, which then
//! serves the next chunk of the job. After any other change, and if there are very many files, the
//! worker replaces the slot's directories, and the next run gets a new overlay.
//!
//! The scan begins when all processes of the run have ended. It opens only directories, follows no
//! symlink, and reads a directory only if it has changed since the last scan.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use content::Stamp;
use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, UTIME_NOW,
    fstat, futimens, openat2, statat, unlinkat, utimensat,
};
use rustix::io::Errno;
use wire::limit::MIB;

use crate::linux::directory_state::{is_settled, program_attributes};
use crate::protocol::outcome::SlotContents;
use crate::protocol::paths::{
    MACHINE, MOUNT_POINT_MODE, SLOT_DIRECTORIES, WORKSPACE, slot_directory_mode,
};

/// Maximum number of entries in a slot that are deleted one by one.
const ENTRIES_MAX: usize = 1024;
/// Maximum total size of the files that the slot process packs itself, in bytes. Hashing them takes
/// about as long as starting a packer process.
const SMALL_SIZE_MAX: u64 = MIB as u64;
/// Maximum size of a directory, in bytes. A directory does not shrink when its entries are deleted.
const DIRECTORY_SIZE_MAX: u64 = 64 * 1024;

/// The differences between a slot and a clean slot. All paths are relative to `/zg`.
#[derive(Debug, Default)]
pub(crate) struct Additions {
    /// Each directory comes before its entries.
    added: Vec<(PathBuf, FileType)>,
    /// The input directories that were written to, with their original timestamps.
    touched: Vec<(PathBuf, Timestamps)>,
    /// The copies of input directories that must not stay, each after its subdirectories.
    copies: Vec<PathBuf>,
    /// Total size of the added files, in bytes.
    size: u64,
    /// True if there is a symlink, a special file, or a file that its owner may not read.
    has_odd_file: bool,
    /// True if a directory was not scanned.
    is_partial: bool,
}

/// The directories of a slot.
pub(crate) struct SlotLayers<'a> {
    /// The directory that holds the changes to `/zg`.
    pub(crate) upper: OwnedFd,
    /// The inputs beneath `upper`, if the run has an overlay.
    pub(crate) inputs: Option<OwnedFd>,
    /// See `OverlayOrder::common_directory`.
    pub(crate) common_directory: Option<&'a Path>,
    /// See `Backend::own_directories`.
    pub(crate) unscanned: &'static [&'static str],
    /// The directories that the sandbox has created in `/zg` to mount on. They stay for the next
    /// run, as do their ancestors.
    pub(crate) mount_points: &'a [PathBuf],
}

/// The directories in which the last scan has found no addition.
#[derive(Debug, Default)]
pub(crate) struct CleanDirectories(BTreeMap<PathBuf, CleanDirectory>);

#[derive(Debug)]
struct CleanDirectory {
    stamp: Stamp,
    subdirectories: Vec<OsString>,
}

impl Additions {
    /// Returns `None` unless the run has only added up to `ENTRIES_MAX` entries. Updates `clean`.
    pub(crate) fn find(layers: &SlotLayers<'_>, clean: &mut CleanDirectories) -> Option<Self> {
        let mut scan = Scan {
            layers,
            earlier: std::mem::take(clean),
            clean,
            additions: Self::default(),
            entry_count: 0,
            slot_directory_count: 0,
        };

        scan.visit(Path::new(""), &fstat(&layers.upper).ok()?)?;
        let is_complete = scan.slot_directory_count == SLOT_DIRECTORIES.len();
        is_complete.then_some(scan.additions)
    }

    pub(crate) fn contents(&self) -> SlotContents {
        let is_output = |path: &Path| {
            let places = ["out", "work", "error", WORKSPACE, MACHINE];
            places.iter().any(|place| path.starts_with(place))
        };

        let has_output = self.added.iter().any(|(path, _)| is_output(path));
        if has_output || self.is_partial || !self.touched.is_empty() || self.has_copies() {
            SlotContents::Outputs
        } else if self.added.is_empty() {
            SlotContents::Nothing
        } else {
            SlotContents::Scratch
        }
    }

    /// True if `remove` deletes copies of input directories.
    pub(crate) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// True if the files can neither redirect nor hold up the process that reads them.
    pub(crate) fn are_small_and_plain(&self) -> bool {
        self.size <= SMALL_SIZE_MAX && !self.has_odd_file
    }

    /// True if something may have been added below `directory`, but not below `except`.
    pub(crate) fn has_below(&self, directory: &Path, except: Option<&Path>) -> bool {
        let mut paths = self.added.iter().map(|(path, _)| path);
        self.is_partial
            || paths.any(|path| {
                path.starts_with(directory) && !except.is_some_and(|it| path.starts_with(it))
            })
    }

    /// Deletes the additions below `top`. If an overlay stays mounted, `top` must be its root, so
    /// that the overlay notices the deletions.
    pub(crate) fn remove(&self, top: &OwnedFd) -> io::Result<()> {
        let are_siblings = |a: &(PathBuf, _), b: &(PathBuf, _)| a.0.parent() == b.0.parent();
        for siblings in self.added.chunk_by(are_siblings).rev() {
            let parent = open_directory(top, siblings[0].0.parent().expect("it is not empty"))?;
            for (path, kind) in siblings {
                let mut flags = AtFlags::empty();
                flags.set(AtFlags::REMOVEDIR, kind.is_dir());
                unlinkat(&parent, path.file_name().expect("it is not empty"), flags)?;
            }
        }

        for path in &self.copies {
            let parent = open_directory(top, path.parent().expect("it is not empty"))?;
            let name = path.file_name().expect("it is not empty");
            unlinkat(&parent, name, AtFlags::REMOVEDIR)?;
        }

        for (path, times) in &self.touched {
            futimens(open_directory(top, path)?, times)?;
        }
        Ok(())
    }
}

/// A scan of a slot. Its methods return `None` as soon as they find anything but an addition.
struct Scan<'a> {
    layers: &'a SlotLayers<'a>,
    earlier: CleanDirectories,
    clean: &'a mut CleanDirectories,
    additions: Additions,
    entry_count: usize,
    /// Number of `SLOT_DIRECTORIES` that were found.
    slot_directory_count: usize,
}

impl Scan<'_> {
    /// Visits an entry that is not in an added directory.
    fn visit(&mut self, path: &Path, found: &Stat) -> Option<()> {
        let is_slot_directory = SLOT_DIRECTORIES.iter().any(|name| path == Path::new(name));
        self.slot_directory_count += usize::from(is_slot_directory);

        if self
            .layers
            .unscanned
            .iter()
            .any(|name| path == Path::new(name))
        {
            self.additions.is_partial = true;
            return kind_of(found).is_dir().then_some(());
        }

        if let Some(known) = self.earlier.0.remove(path)
            && known.stamp == Stamp::of_status(found)
        {
            return self.visit_unchanged(path, known);
        }
        if is_slot_directory || path == Path::new("") {
            return self.visit_own_directory(path, found, slot_directory_mode(path.to_str()?));
        }
        if self
            .layers
            .mount_points
            .iter()
            .any(|point| point.starts_with(path))
        {
            return self.visit_own_directory(path, found, MOUNT_POINT_MODE);
        }

        let input = match &self.layers.inputs {
            Some(inputs) => statat(inputs, path, AtFlags::SYMLINK_NOFOLLOW),
            None => Err(Errno::NOENT),
        };
        match input {
            Ok(input) => self.visit_input(path, found, &input),
            Err(Errno::NOENT) => self.add(path, found),
            Err(_) => None,
        }
    }

    fn visit_unchanged(&mut self, path: &Path, known: CleanDirectory) -> Option<()> {
        self.count(known.subdirectories.len())?;
        for name in &known.subdirectories {
            let inner = path.join(name);
            let found = statat(&self.layers.upper, &inner, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            self.visit(&inner, &found)?;
        }

        self.clean.0.insert(path.to_owned(), known);
        Some(())
    }

    /// Visits a directory that a clean slot has, with this mode.
    fn visit_own_directory(&mut self, path: &Path, found: &Stat, mode: u32) -> Option<()> {
        if !kind_of(found).is_dir() || found.st_mode & 0o7777 != mode {
            return None;
        }

        // A program may have chosen the times, as `cp -a` does.
        if (found.st_mtime, found.st_mtime_nsec) != (found.st_ctime, found.st_ctime_nsec) {
            let now = Timespec {
                tv_sec: 0,
                tv_nsec: UTIME_NOW,
            };
            let times = Timestamps {
                last_access: now,
                last_modification: now,
            };
            let name = Path::new(".").join(path);
            utimensat(&self.layers.upper, name, &times, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        }
        self.visit_entries(path, found).map(drop)
    }

    /// The overlay copies a directory of the inputs when something is written below it.
    fn visit_input(&mut self, path: &Path, found: &Stat, input: &Stat) -> Option<()> {
        let describe = |it: &Stat| (it.st_mode, it.st_uid, it.st_gid);
        if !kind_of(found).is_dir() || describe(found) != describe(input) {
            return None;
        }

        let copy_count = self.additions.copies.len();
        let has_additions = self.visit_entries(path, found)?;
        let loses_entries = has_additions || self.additions.copies.len() > copy_count;

        let times = times_of(input);
        let common = self.layers.common_directory;
        if common.is_some_and(|common| !common.starts_with(path)) {
            self.clean.0.remove(path);
            self.additions.copies.push(path.to_owned());
        } else if loses_entries || times_of(found).last_modification != times.last_modification {
            self.clean.0.remove(path);
            self.additions.touched.push((path.to_owned(), times));
        }
        Some(())
    }

    /// Visits the entries of a directory that stays. Returns true if one of them was added.
    fn visit_entries(&mut self, path: &Path, found: &Stat) -> Option<bool> {
        let stamp = Stamp::of_status(found);
        let is_settled = is_settled(&stamp);

        let directory = self.open(path, found)?;
        // An extended attribute also marks a directory that was deleted and recreated.
        if !program_attributes(&directory).ok()?.is_empty() {
            return None;
        }

        let count_before = self.additions.added.len();
        let mut names = Vec::new();
        for (name, entry) in self.list(directory)? {
            self.visit(&path.join(&name), &entry)?;
            names.push(name);
        }

        let mut added = self.additions.added[count_before..].iter();
        let has_additions = added.any(|(added, _)| added.parent() == Some(path));
        if is_settled && !has_additions {
            let known = CleanDirectory {
                stamp,
                subdirectories: names,
            };
            self.clean.0.insert(path.to_owned(), known);
        }
        Some(has_additions)
    }

    /// Records an added entry and everything below it.
    fn add(&mut self, path: &Path, found: &Stat) -> Option<()> {
        let kind = kind_of(found);
        self.additions.added.push((path.to_owned(), kind));

        if kind.is_dir() {
            let directory = self.open(path, found)?;
            for (name, entry) in self.list(directory)? {
                self.add(&path.join(name), &entry)?;
            }
        } else if kind.is_file() && found.st_mode & 0o400 != 0 {
            let size = found.st_size.unsigned_abs();
            self.additions.size = self.additions.size.saturating_add(size);
        } else {
            self.additions.has_odd_file = true;
        }
        Some(())
    }

    /// Opens a directory, unless the packer would change its mode to read it.
    fn open(&self, path: &Path, found: &Stat) -> Option<OwnedFd> {
        if found.st_mode & 0o700 != 0o700 || found.st_size.unsigned_abs() > DIRECTORY_SIZE_MAX {
            return None;
        }
        open_directory(&self.layers.upper, path).ok()
    }

    fn list(&mut self, directory: OwnedFd) -> Option<Vec<(OsString, Stat)>> {
        let mut listed = Vec::new();
        let mut entries = Dir::new(directory).ok()?;
        while let Some(entry) = entries.read() {
            let entry = entry.ok()?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }

            self.count(1)?;
            let found = statat(entries.fd().ok()?, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            listed.push((name.to_owned(), found));
        }
        Some(listed)
    }

    fn count(&mut self, entries: usize) -> Option<()> {
        self.entry_count += entries;
        (self.entry_count <= ENTRIES_MAX).then_some(())
    }
}

fn kind_of(status: &Stat) -> FileType {
    FileType::from_raw_mode(status.st_mode)
}

fn times_of(status: &Stat) -> Timestamps {
    let time = |tv_sec, nanoseconds: u64| Timespec {
        tv_sec,
        tv_nsec: nanoseconds.cast_signed(),
    };
    Timestamps {
        last_access: time(status.st_atime, status.st_atime_nsec),
        last_modification: time(status.st_mtime, status.st_mtime_nsec),
    }
}

fn open_directory(base: &OwnedFd, path: &Path) -> Result<OwnedFd, Errno> {
    openat2(
        base,
        Path::new(".").join(path),
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV,
    )
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::time::{Duration, SystemTime};

    use rustix::fs::{XattrFlags, setxattr};

    use super::*;
    use crate::linux::path::open_path;

    /// A slot in which an earlier chunk has written below the input directory `work/data`.
    struct Slot {
        directory: tempfile::TempDir,
        clean: CleanDirectories,
        common_directory: Option<&'static Path>,
    }

    impl Slot {
        fn new() -> Self {
            let directory = tempfile::tempdir().expect("a directory");
            let mut slot = Self {
                directory,
                clean: CleanDirectories::default(),
                common_directory: None,
            };

            for name in [""].iter().chain(SLOT_DIRECTORIES) {
                let mode = Permissions::from_mode(slot_directory_mode(name));
                fs::create_dir(slot.path(name)).expect("created");
                fs::set_permissions(slot.path(name), mode).expect("set");
            }
            for data in [slot.path("work/data"), slot.path("../inputs/work/data")] {
                fs::create_dir_all(&data).expect("created");
                set_modified(&data, 1);
            }
            fs::write(slot.path("../inputs/work/input"), "old").expect("written");

            // The first scan resets the times, and a later one finds all stamps settled.
            while slot.clean.0.len() < SLOT_DIRECTORIES.len() + 2 {
                assert_eq!(slot.contents(), SlotContents::Nothing);
                std::thread::sleep(Duration::from_millis(2));
            }
            slot
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join("zg").join(name)
        }

        fn find(&mut self) -> Option<Additions> {
            let layers = SlotLayers {
                mount_points: &[],
                upper: open_path(&self.path("")).expect("it exists"),
                inputs: open_path(&self.path("../inputs")).ok(),
                unscanned: &[],
                common_directory: self.common_directory,
            };
            Additions::find(&layers, &mut self.clean)
        }

        fn contents(&mut self) -> SlotContents {
            self.find().expect("only additions").contents()
        }
    }

    fn set_modified(path: &Path, seconds: u64) {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let file = File::open(path).expect("it exists");
        file.set_modified(time).expect("set");
    }

    #[test]
    fn additions_below_unchanged_directories_are_found_and_removed() {
        let mut slot = Slot::new();
        fs::create_dir_all(slot.path("work/data/a/b")).expect("created");
        for name in ["work/data/a/b/c", "work/data/a/d", "work/data/e"] {
            fs::write(slot.path(name), "new").expect("written");
        }

        let additions = slot.find().expect("only additions");
        assert_eq!((additions.added.len(), additions.size), (5, 9));
        assert!(additions.are_small_and_plain());

        let top = open_path(&slot.path("")).expect("it exists");
        additions.remove(&top).expect("removed");
        assert_eq!(slot.contents(), SlotContents::Nothing);
    }

    #[test]
    fn before_other_inputs_only_the_copy_of_the_common_directory_stays() {
        let mut slot = Slot::new();
        slot.common_directory = Some(Path::new("work/data"));
        fs::create_dir_all(slot.path("../inputs/work/data/own/inner")).expect("created");
        fs::create_dir_all(slot.path("work/data/own/inner")).expect("created");
        fs::write(slot.path("work/data/own/inner/result"), "new").expect("written");
        for data in [slot.path("work/data"), slot.path("../inputs/work/data")] {
            set_modified(&data, 1);
        }

        let top = open_path(&slot.path("")).expect("it exists");
        let additions = slot.find().expect("only additions");
        additions.remove(&top).expect("removed");

        let data = slot.path("work/data");
        assert_eq!(fs::read_dir(data).expect("it stays").count(), 0);
        assert_eq!(slot.contents(), SlotContents::Nothing);
    }

    #[test]
    fn temporary_files_are_not_outputs() {
        for (name, contents) in [
            ("tmp/file", SlotContents::Scratch),
            ("out/file", SlotContents::Outputs),
            ("error", SlotContents::Outputs),
        ] {
            let mut slot = Slot::new();
            fs::write(slot.path(name), "").expect("written");
            assert_eq!(slot.contents(), contents, "{name}");
        }
    }

    #[test]
    fn a_chosen_time_of_an_input_directory_is_restored() {
        let mut slot = Slot::new();
        set_modified(&slot.path("work/data"), 2);

        // Without the removal, each scan finds it again.
        for _ in 0..5 {
            std::thread::sleep(Duration::from_millis(5));
            assert_eq!(slot.find().expect("only times").touched.len(), 1);
        }
    }

    #[test]
    fn large_and_odd_files_are_left_to_a_packer_process() {
        let changes: [fn(&Path); 2] = [
            |path| symlink("/", path).expect("created"),
            |path| fs::write(path, vec![0; SMALL_SIZE_MAX as usize + 1]).expect("written"),
        ];
        for change in changes {
            let mut slot = Slot::new();
            change(&slot.path("out/result"));
            assert!(!slot.find().expect("an addition").are_small_and_plain());
        }
    }

    #[test]
    fn any_other_change_is_not_an_addition() {
        let changes: [fn(&Slot) -> io::Result<()>; 7] = [
            |slot| fs::write(slot.path("work/input"), "new"),
            |slot| fs::remove_dir(slot.path("out")),
            |slot| fs::set_permissions(slot.path("tmp"), Permissions::from_mode(0o755)),
            |slot| fs::set_permissions(slot.path("work/data"), Permissions::from_mode(0o711)),
            |slot| {
                Ok(setxattr(
                    slot.path("out"),
                    "user.a",
                    b"",
                    XattrFlags::empty(),
                )?)
            },
            |slot| {
                fs::remove_dir(slot.path("out"))?;
                symlink("tmp", slot.path("out"))
            },
            |slot| {
                for number in 0..ENTRIES_MAX {
                    fs::write(slot.path(&format!("tmp/{number}")), "")?;
                }
                Ok(())
            },
        ];

        for (number, change) in changes.iter().enumerate() {
            let mut slot = Slot::new();
            change(&slot).expect("we own the slot");
            assert!(slot.find().is_none(), "change {number}");
        }
    }
}
