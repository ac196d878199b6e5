//! The requests that open files, and that read or change their contents and attributes.

use std::fs::{File, Metadata};
use std::io::IoSlice;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, chmod,
    openat, utimensat,
};
use rustix::io::{Errno, ReadWriteFlags, pwritev2};

use super::names::{PERMISSIONS, undo_umask};
use super::paths::{self, checked, descriptor_path, errno_of, open_parent, outdated};
use super::policy::{Access, Origin};
use super::{FileId, Session, id_of};
use crate::message::{Bytes, Change, DATA_SIZE_MAX, NOW, Open, Opened, Reply, Target, Time};

/// Maximum number of files that one session has open.
pub(super) const FILES_MAX: usize = 16_384;

/// Maximum size of a file whose content is sent when it is opened, in bytes.
const CONTENT_SIZE_MAX: u64 = 128 << 10;

pub(super) struct OpenFile {
    pub file: File,
    pub id: FileId,
    /// The path by which the file was opened.
    path: PathBuf,
    pub is_writable: bool,
}

impl Session {
    pub(super) fn file(&self, handle: u64) -> Result<Arc<OpenFile>, Errno> {
        self.files.lock().get(&handle).cloned().ok_or(Errno::BADF)
    }

    pub(super) fn open(&self, open: &Open) -> Result<Opened, Errno> {
        let path = checked(&open.path)?;
        let policy = &self.policy;
        if self.files.lock().len() >= FILES_MAX {
            return Err(Errno::MFILE);
        }

        let is_change = open.writes || open.truncates || open.mode.is_some();
        let names = is_change.then(|| self.server.share_names());
        if is_change {
            policy.check(path, Access::Write(FileType::RegularFile))?;
        }
        if open.reads || !open.writes {
            policy.check(path, Access::Read)?;
        }
        let file = self.open_or_create(path, open)?;
        drop(names);

        let metadata = file.metadata().map_err(errno_of)?;
        if !metadata.is_file() {
            return Err(Errno::STALE);
        }
        let file = OpenFile {
            file,
            id: id_of(&metadata),
            path: path.to_owned(),
            is_writable: open.writes,
        };
        Ok(self.add_file(file, &metadata))
    }

    fn open_or_create(&self, path: &Path, open: &Open) -> Result<File, Errno> {
        let mut flags = match (open.reads, open.writes) {
            (true, true) => OFlags::RDWR,
            (false, true) => OFlags::WRONLY,
            (_, false) => OFlags::RDONLY,
        };
        // The entry may have become a FIFO or a terminal.
        flags |= OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        flags.set(OFlags::TRUNC, open.truncates);

        let Some(mode) = open.mode else {
            return paths::open(&self.server.root, path, flags);
        };
        let (directory, name) = open_parent(&self.server.root, path)?;
        let permissions = Mode::from_raw_mode(mode & PERMISSIONS);
        flags |= OFlags::CREATE;
        match openat(&directory, name, flags | OFlags::EXCL, permissions) {
            Ok(file) => {
                let file = File::from(file);
                undo_umask(&file, mode)?;
                Ok(file)
            }
            Err(Errno::EXIST) if !open.is_exclusive => {
                let opened = openat(&directory, name, flags, permissions);
                opened.map(File::from).map_err(outdated)
            }
            Err(errno) => Err(errno),
        }
    }

    fn add_file(&self, file: OpenFile, metadata: &Metadata) -> Opened {
        let mut opened = Opened {
            handle: self.server.next_number(),
            ..Opened::default()
        };

        if file.is_writable {
            let mut writers = self.server.writers.lock();
            writers.entry(file.id).or_default().push(self.number);
            drop(writers);
            opened.is_locked_locally = self.is_locked_locally(&file);
        } else if self.policy.origin(&file.path, metadata) == Origin::Snapshot {
            opened.is_in_snapshot = true;
        } else if metadata.len() <= CONTENT_SIZE_MAX {
            // If this fails, so does the read that the mount sends instead.
            opened.content = read_at(&file.file, 0, metadata.len() as usize).ok();
        }

        // Of two writers that open the file at once, at least one sees the other.
        opened.attributes = self.attributes(metadata);
        self.files.lock().insert(opened.handle, Arc::new(file));
        opened
    }

    pub(super) fn close_file(&self, handle: u64) {
        let Some(file) = self.files.lock().remove(&handle) else {
            return;
        };
        self.locks.lock().release(file.id, handle);

        let mut writers = self.server.writers.lock();
        if let Some(sessions) = writers.get_mut(&file.id).filter(|_| file.is_writable) {
            let own = sessions.iter().position(|it| *it == self.number);
            sessions.swap_remove(own.expect("it was added with the handle"));
            if sessions.is_empty() {
                writers.remove(&file.id);
            }
        }
    }

    pub(super) fn read(&self, handle: u64, offset: u64, length: u32) -> Result<Reply, Errno> {
        let length = DATA_SIZE_MAX.min(length as usize);
        read_at(&self.file(handle)?.file, offset, length).map(Reply::Bytes)
    }

    pub(super) fn write(
        &self,
        handle: u64,
        offset: Option<u64>,
        bytes: &[u8],
    ) -> Result<Reply, Errno> {
        let file = &self.file(handle)?.file;
        let length = match offset {
            Some(offset) => file.write_at(bytes, offset).map_err(errno_of)?,
            None => pwritev2(file, &[IoSlice::new(bytes)], 0, ReadWriteFlags::APPEND)?,
        };
        Ok(Reply::Written(length as u32))
    }

    pub(super) fn sync(&self, target: &Target) -> Result<(), Errno> {
        if let Some(handle) = target.handle {
            return self.file(handle)?.file.sync_all().map_err(errno_of);
        }

        let path = checked(&target.path)?;
        self.policy.check(path, Access::Look)?;
        let directory = paths::open(&self.server.root, path, OFlags::DIRECTORY)?;
        directory.sync_all().map_err(errno_of)
    }

    pub(super) fn stat(&self, target: &Target) -> Result<Reply, Errno> {
        if let Some(handle) = target.handle {
            let metadata = self.file(handle)?.file.metadata().map_err(errno_of)?;
            return Ok(Reply::Attributes(self.attributes(&metadata)));
        }

        let path = checked(&target.path)?;
        self.describe(path, &self.find(path)?)
    }

    pub(super) fn change(&self, change: &Change) -> Result<Reply, Errno> {
        if let Some(handle) = change.target.handle {
            let open = self.file(handle)?;
            if !open.is_writable {
                self.check_change(&open.path, &open.file)?;
            }
            apply(change, &open.file, open.is_writable)?;
            return self.stat(&change.target);
        }

        let path = checked(&change.target.path)?;
        let entry = self.find(path)?;
        self.check_change(path, &entry)?;
        if let Some(mode) = change.mode
            && entry.metadata().map_err(errno_of)?.is_dir()
        {
            self.policy.check_directory_mode(mode)?;
        }
        apply(change, &entry, false)?;
        self.describe(path, &entry)
    }
}

fn apply(change: &Change, entry: &File, is_writable: bool) -> Result<(), Errno> {
    let path = descriptor_path(entry);
    let metadata = entry.metadata().map_err(errno_of)?;

    if let Some(mode) = change.mode {
        if metadata.is_symlink() {
            return Err(Errno::OPNOTSUPP);
        }
        // The setgid bit of a directory only selects the group of new files.
        let allowed = PERMISSIONS | if metadata.is_dir() { libc::S_ISGID } else { 0 };
        chmod(&path, Mode::from_raw_mode(mode & allowed))?;
    }

    if let Some(size) = change.size {
        let truncated = if is_writable {
            entry.set_len(size)
        } else if metadata.is_file() {
            let file = File::options().write(true).open(&path);
            file.and_then(|file| file.set_len(size))
        } else {
            return Err(Errno::INVAL);
        };
        truncated.map_err(errno_of)?;
    }

    if change.accessed.or(change.modified).is_some() {
        let times = Timestamps {
            last_access: timespec(change.accessed),
            last_modification: timespec(change.modified),
        };
        utimensat(CWD, &path, &times, AtFlags::empty())?;
    }
    Ok(())
}

fn timespec(time: Option<Time>) -> Timespec {
    let (tv_sec, tv_nsec) = match time {
        None => (0, UTIME_OMIT),
        Some((_, NOW)) => (0, UTIME_NOW),
        Some((seconds, nanoseconds)) => (seconds, nanoseconds.into()),
    };
    Timespec { tv_sec, tv_nsec }
}

/// Reads `length` bytes, or up to the end of the file.
pub(crate) fn read_at(file: &File, offset: u64, length: usize) -> Result<Bytes, Errno> {
    let mut bytes = vec![0; length];
    let mut done = 0;
    while done < length {
        let read = file.read_at(&mut bytes[done..], offset.saturating_add(done as u64));
        match read.map_err(errno_of)? {
            0 => break,
            count => done += count,
        }
    }
    bytes.truncate(done);
    Ok(Bytes(bytes))
}
