//! Recognizes files that no program has changed, without reading them: the copies of inputs, and
//! the files of the last checkpoint.
//!
//! A stamp is unreliable in two cases, and the file then gets none:
//!
//! - The file system's clock has not advanced since the copy. A write within the same tick would
//!   leave the `ctime` unchanged.
//! - The file system does not detect writes through a memory mapping, like tmpfs.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

use bilrost::{Message, OwnedMessage};
use content::Stamp;
use wire::EntryTime;

/// The wait for the next tick of the file system's clock. It covers the kernel's slowest timer.
const TICK_PAUSE: Duration = Duration::from_millis(1);
const TICK_PAUSES_MAX: u32 = 20;

/// The stamps of files in a slot. The keys are the `copy_path` of copies, and the
/// names of the outputs for a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Message)]
pub struct Stamps {
    #[bilrost(tag(1), encoding(map<plainbytes, general>))]
    by_path: BTreeMap<Vec<u8>, Stamp>,
}

impl Stamps {
    /// Reads the stamps from a file. An empty or damaged file yields no stamps.
    pub(crate) fn read(mut file: &File) -> Self {
        let mut bytes = Vec::new();
        let _ = file.read_to_end(&mut bytes);
        Self::decode(&bytes[..]).unwrap_or_default()
    }

    pub fn write(&self, file: &File) -> io::Result<()> {
        let bytes = self.encode_to_vec();
        file.write_all_at(&bytes, 0)?;
        file.set_len(bytes.len() as u64)
    }

    pub(crate) fn insert(&mut self, path: &Path, file: &Metadata) {
        let path = path.as_os_str().as_encoded_bytes();
        self.by_path.insert(path.to_vec(), Stamp::of(file));
    }

    /// Keeps only the stamps of the paths that `is_kept` accepts.
    pub fn retain(&mut self, is_kept: impl Fn(&[u8]) -> bool) {
        self.by_path.retain(|path, _| is_kept(path));
    }

    /// True if the file at this path has not changed since it got its stamp.
    pub(crate) fn vouch_for(&self, path: &Path, file: &Metadata) -> bool {
        self.by_path.get(path.as_os_str().as_encoded_bytes()) == Some(&Stamp::of(file))
    }

    /// Removes the stamps that a later change might not alter. `probe` is an unused path on the
    /// file system of the copies.
    pub(crate) fn keep_reliable(&mut self, probe: &Path) -> io::Result<()> {
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create_new(true)
            .open(probe)?;
        let checked = self.check_with(&file);
        drop(file);
        fs::remove_file(probe).and(checked)
    }

    /// Like `keep_reliable`, with an empty file that is open for reading and writing.
    pub(crate) fn check_with(&mut self, probe: &File) -> io::Result<()> {
        if !notices_mapped_writes(probe)? {
            self.by_path.clear();
            return Ok(());
        }

        let newest = self.by_path.values().map(|stamp| stamp.changed).max();
        let mut now = clock_of(probe)?;
        for _ in 0..TICK_PAUSES_MAX {
            if newest < Some(now) {
                break;
            }
            std::thread::sleep(TICK_PAUSE);
            now = clock_of(probe)?;
        }

        self.by_path.retain(|_, stamp| stamp.changed < now);
        Ok(())
    }
}

/// False if a process may have the file open for writing. Such a process can write through a
/// mapping without changing the stamp.
pub(crate) fn has_no_writer(file: &File) -> bool {
    node::disk::has_writer(file).is_ok_and(|has_writer| !has_writer)
}

/// The current time of the file system that `probe` is on. A file server's clock can differ from
/// this machine's.
fn clock_of(probe: &File) -> io::Result<EntryTime> {
    probe.set_modified(SystemTime::UNIX_EPOCH)?;
    Ok(Stamp::of(&probe.metadata()?).changed)
}

/// Reads and then writes a byte through a mapping, and checks that the file's time has changed.
fn notices_mapped_writes(probe: &File) -> io::Result<bool> {
    probe.write_all_at(&[0], 0)?;
    probe.set_modified(SystemTime::UNIX_EPOCH)?;

    // SAFETY: the mapping is one byte long, like the file, and nothing else refers to it.
    unsafe {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let anywhere = std::ptr::null_mut();
        let mapping = libc::mmap(anywhere, 1, access, libc::MAP_SHARED, probe.as_raw_fd(), 0);
        if mapping == libc::MAP_FAILED {
            return Ok(false);
        }
        let byte = mapping.cast::<u8>();
        byte.write_volatile(byte.read_volatile() ^ 1);
        libc::munmap(mapping, 1);
    }

    Ok(probe.metadata()?.mtime() != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rewrites a file immediately after it got its stamp, preserving its length and modification
    /// time.
    #[test]
    fn a_write_right_after_the_copy_is_noticed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");

        for _ in 0..50 {
            fs::write(&path, "old").expect("written");
            let copied = fs::metadata(&path).expect("it exists");
            let mut stamps = Stamps::default();
            stamps.insert(Path::new("file"), &copied);
            let probe = dir.path().join("probe");
            stamps.keep_reliable(&probe).expect("we own it");

            let file = File::options().write(true).open(&path).expect("opened");
            file.write_all_at(b"new", 0).expect("written");
            file.set_modified(copied.modified().expect("it has one"))
                .expect("we own it");

            assert!(!stamps.vouch_for(Path::new("file"), &file.metadata().expect("it is open")));
        }
    }

    #[test]
    fn a_write_through_a_mapping_is_noticed_in_memory_too() {
        let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let file = tempfile::tempfile_in(&dir).expect("a file");
        file.write_all_at(&[0], 0).expect("written");
        let mut stamps = Stamps::default();
        stamps.insert(Path::new("file"), &file.metadata().expect("it is open"));
        let probe = dir.path().join("probe");
        stamps.keep_reliable(&probe).expect("we own it");

        // SAFETY: the mapping is one byte long, like the file.
        unsafe {
            let access = libc::PROT_READ | libc::PROT_WRITE;
            let anywhere = std::ptr::null_mut();
            let mapping = libc::mmap(anywhere, 1, access, libc::MAP_SHARED, file.as_raw_fd(), 0);
            let byte = mapping.cast::<u8>();
            byte.write_volatile(byte.read_volatile() + 1);
        }

        assert!(!stamps.vouch_for(Path::new("file"), &file.metadata().expect("it is open")));
    }
}
