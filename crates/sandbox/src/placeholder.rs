//! Notices when a program uses a file of its view that the worker has not copied.
//!
//! Such a file has a *placeholder*, of one of two kinds:
//!
//! - A link to a *trap*, which is a link to itself. Following it fails with `ELOOP`, and changes the
//!   trap's access time. The traps are in `/dev/shm`, because a disk may not record that time.
//! - For a file of another row, a sparse file with its size, mode and time, so that `find` and `ls`
//!   are right. It has the sticky bit, which no input can have, and inotify reports its use.
//!
//! A program may ignore the error, so the slot process ends the run, and the worker fails it.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use node::remove::remove_tree;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{AtFlags, CWD, OFlags, Timespec, Timestamps, utimensat};
use rustix::io::Errno;
use wire::job::as_path;

use crate::c_text::CText;
use crate::input::InputDirectory;
use crate::protocol::c_path;

/// The directory of the traps in a sandbox. Their names are numbers.
pub const TRAPS: &str = "/dev/shm/.zg-missing";
/// Without a sandbox, all slots share `/dev/shm`. This link in the slot's `zg` leads to its traps.
pub const TRAPS_LINK: &str = ".zg-missing";
/// The bit in the mode of a regular file that makes it a placeholder.
pub const PLACEHOLDER_MODE: u32 = 0o1000;

/// The placeholders of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct PlaceholderOrder {
    /// The slot's directory, as the program sees it.
    #[bilrost(tag(1), encoding(CText))]
    pub zg: CString,
    #[bilrost(2)]
    pub trap_count: u32,
    /// The directories with sparse files, relative to `zg`.
    #[bilrost(tag(3), encoding(unpacked<CText>))]
    pub watched: Vec<CString>,
    /// Without a sandbox: the directory with the project's siblings, relative to `zg`. They get
    /// links in `zg`, which is `..` for the program.
    #[bilrost(tag(4), encoding(CText))]
    pub siblings: Option<CString>,
}

/// The placeholder that a program has used.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof, bilrost::Message)]
pub enum UsedPlaceholder {
    /// The kernel has dropped events, so any sparse file may have been used.
    #[bilrost(empty)]
    Unknown,
    #[bilrost(1)]
    Trap(u32),
    /// A sparse file, relative to the slot's `zg`.
    #[bilrost(tag(2), encoding(CText))]
    File(CString),
}

pub(crate) fn is_placeholder(file: &Metadata) -> bool {
    file.is_file() && file.mode() & PLACEHOLDER_MODE != 0
}

pub(crate) fn is_trap(target: &[u8]) -> bool {
    as_path(target)
        .parent()
        .is_some_and(|it| it.ends_with(TRAPS_LINK))
}

/// Watches the placeholders of one run after another.
#[derive(Default)]
pub(crate) struct PlaceholderWatch {
    /// Kept from run to run, because closing it takes milliseconds.
    inotify: Option<OwnedFd>,
    /// The watched directories of the current run, by their watch descriptors.
    watched: BTreeMap<i32, PathBuf>,
    /// The run's inputs, which tell the placeholders from the other files in those directories.
    inputs: Option<InputDirectory>,
    traps: Vec<PathBuf>,
    /// What was created for the current run.
    created: Vec<PathBuf>,
    used: Option<UsedPlaceholder>,
}

impl PlaceholderWatch {
    /// Prepares for a run. `inputs` is its directory of inputs.
    pub(crate) fn begin(
        &mut self,
        order: &PlaceholderOrder,
        inputs: &CStr,
        has_sandbox: bool,
    ) -> io::Result<()> {
        let zg = as_path(order.zg.to_bytes());
        if order.trap_count > 0 {
            self.set_traps(order.trap_count, zg, has_sandbox)
                .map_err(|error| io::Error::other(format!("cannot use /dev/shm: {error}")))?;
        }
        if let Some(siblings) = &order.siblings {
            self.link_siblings(zg, as_path(siblings.to_bytes()))?;
        }

        if !order.watched.is_empty() {
            self.inputs = Some(InputDirectory::open(inputs)?);
            self.watch(zg, &order.watched).map_err(|error| {
                io::Error::other(format!(
                    "cannot watch the files of other rows: {error}. Raise the limits in \
                     /proc/sys/fs/inotify, or submit with --no-input"
                ))
            })?;
        }
        Ok(())
    }

    fn set_traps(&mut self, count: u32, zg: &Path, has_sandbox: bool) -> io::Result<()> {
        let mut directory = PathBuf::from(TRAPS);
        if !has_sandbox {
            let suffix = wire::hex(&wire::NodeId::random().0[..8]);
            directory.set_extension(suffix);
            symlink(&directory, zg.join(TRAPS_LINK))?;
            self.created.push(zg.join(TRAPS_LINK));
        }
        fs::create_dir(&directory)?;
        self.created.push(directory.clone());
        fs::set_permissions(&directory, Permissions::from_mode(0o755))?;

        let probe = directory.join("probe");
        set_trap(&probe)?;
        if probe.exists() || !was_followed(&probe) {
            return Err(io::Error::other("it does not record access times"));
        }

        for number in 0..count {
            let trap = directory.join(number.to_string());
            set_trap(&trap)?;
            self.traps.push(trap);
        }
        Ok(())
    }

    fn link_siblings(&mut self, zg: &Path, siblings: &Path) -> io::Result<()> {
        for entry in fs::read_dir(zg.join(siblings)).into_iter().flatten() {
            let name = entry?.file_name();
            // The program may write `$ZG_ERROR_FILE`.
            if name == "error" {
                continue;
            }

            match symlink(siblings.join(&name), zg.join(&name)) {
                Ok(()) => self.created.push(zg.join(name)),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn watch(&mut self, zg: &Path, directories: &[CString]) -> io::Result<()> {
        let inotify = match &self.inotify {
            Some(inotify) => inotify,
            None => {
                let created = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
                self.inotify.insert(created)
            }
        };

        let uses = WatchFlags::OPEN | WatchFlags::MODIFY | WatchFlags::ATTRIB;
        let flags = uses | WatchFlags::MOVED_FROM | WatchFlags::ONLYDIR | WatchFlags::DONT_FOLLOW;
        for directory in directories {
            let directory = as_path(directory.to_bytes());
            match inotify::add_watch(inotify, zg.join(directory), flags) {
                Ok(descriptor) => drop(self.watched.insert(descriptor, directory.to_owned())),
                // Another input has taken its place.
                Err(Errno::NOENT | Errno::NOTDIR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// True while the current run has placeholders.
    pub(crate) fn is_active(&self) -> bool {
        !self.traps.is_empty() || !self.watched.is_empty()
    }

    /// True once the current run has used a placeholder.
    pub(crate) fn check(&mut self) -> bool {
        if self.used.is_none() {
            let trap = || self.traps.iter().position(|trap| was_followed(trap));
            let trap = || trap().map(|number| UsedPlaceholder::Trap(number as u32));
            self.used = self.read_events().or_else(trap);
        }
        self.used.is_some()
    }

    /// Reads all waiting events, and returns the first that concerns a placeholder.
    fn read_events(&self) -> Option<UsedPlaceholder> {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(self.inotify.as_ref()?, &mut buffer);

        let mut used = None;
        while let Ok(event) = events.next() {
            if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                used.get_or_insert(UsedPlaceholder::Unknown);
            } else if let Some(name) = event.file_name().filter(|_| used.is_none()) {
                used = self.sparse_file(event.wd(), name);
            }
        }
        used
    }

    fn sparse_file(&self, descriptor: i32, name: &CStr) -> Option<UsedPlaceholder> {
        let directory = self.watched.get(&descriptor)?;
        let path = c_path(&directory.join(as_path(name.to_bytes()))).ok()?;

        let input = self.inputs.as_ref()?.open_below(&path, OFlags::PATH).ok()?;
        let input = fs::File::from(input).metadata().ok()?;
        is_placeholder(&input).then_some(UsedPlaceholder::File(path))
    }

    /// Removes what `begin` has set up, and returns the first placeholder that the run has used.
    pub(crate) fn end(&mut self) -> Option<UsedPlaceholder> {
        if self.is_active() {
            self.check();
        }

        let watched = std::mem::take(&mut self.watched);
        if let Some(inotify) = self.inotify.as_ref().filter(|_| !watched.is_empty()) {
            for descriptor in watched.into_keys() {
                // The watch of a deleted directory is gone already.
                let _ = inotify::remove_watch(inotify, descriptor);
            }
            self.read_events();
        }

        self.inputs = None;
        self.traps.clear();
        for path in self.created.drain(..) {
            // What a program has put in place of a link is left to the packer.
            if path.is_symlink() || path.parent() == Path::new(TRAPS).parent() {
                let _ = remove_tree(&path);
            }
        }
        self.used.take()
    }
}

fn set_trap(path: &Path) -> io::Result<()> {
    symlink(path, path)?;

    let never = Timespec::default();
    let times = Timestamps {
        last_access: never,
        last_modification: never,
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// A trap that was deleted proves nothing, so it counts as followed.
fn was_followed(trap: &Path) -> bool {
    fs::symlink_metadata(trap).map_or(true, |found| found.atime() != 0)
}
