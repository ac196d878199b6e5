//! Sends the state of a local path to a process.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::records::send_all;
use content::Hasher;
use rustix::fs::OFlags;
use wire::Hash;

use crate::frame::{self, DATA, FILE_END, FileHeader, FileKind, PIECE_SIZE_MAX};
use crate::history::Version;

pub(crate) struct Push {
    pub path: PathBuf,
    pub version: Version,
    /// If set, the content to send instead of the local file.
    pub frozen: Option<Arc<FrozenModule>>,
    /// False if the process may no longer have the content that it was sent before.
    pub may_append: bool,
}

/// A module as it was at the start of the executor.
pub(crate) struct FrozenModule {
    metadata: Metadata,
    content: Vec<u8>,
}

/// The lengths and hashes of the files sent to one process, so that a log file is not sent in full
/// whenever it grows.
#[derive(Default)]
pub(crate) struct SentFiles(HashMap<PathBuf, (u64, Hash)>);

impl FrozenModule {
    /// Reads a module. Returns `None` if the path is not a regular file, or has more than
    /// `size_max` bytes.
    pub(crate) fn read(path: &Path, size_max: u64) -> Option<Self> {
        let metadata = path.symlink_metadata().ok();
        Some(Self {
            metadata: metadata.filter(|it| it.is_file() && it.len() <= size_max)?,
            content: fs::read(path).ok()?,
        })
    }
}

impl SentFiles {
    /// Discards the record of a file, because the process has changed its copy.
    pub(crate) fn forget(&mut self, path: &Path) {
        self.0.remove(path);
    }

    /// Sends one path to the process. Fails if the stream has ended, or if the file cannot be read
    /// to its end.
    pub(crate) fn send(&mut self, push: &Push, socket: &UnixStream) -> io::Result<()> {
        let before = self.0.remove(&push.path).filter(|_| push.may_append);
        let header = |kind, metadata: Option<&Metadata>| FileHeader {
            kind,
            version: push.version,
            mode: metadata.map_or(0, |it| it.mode() & 0o7777),
            modified_ns: metadata.map_or(0, |it| it.mtime() * 1_000_000_000 + it.mtime_nsec()),
            offset: 0,
            is_claim: false,
            path: push.path.clone(),
        };
        if let Some(module) = &push.frozen {
            let header = header(FileKind::File, Some(&module.metadata));
            return send_file(socket, &header, &module.content[..], &mut Hasher::default())
                .map(drop);
        }

        // The upload policy was applied to the real path, so symlinks are not followed.
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32;
        let opened = File::options()
            .read(true)
            .custom_flags(flags)
            .open(&push.path);
        let found = opened.and_then(|file| Ok((file.metadata()?, file)));
        let (metadata, mut file) = match (found, push.path.read_link()) {
            (Ok((metadata, file)), _) if metadata.is_file() => (metadata, file),
            (Ok((metadata, _)), _) if metadata.is_dir() => {
                return send_entry(socket, &header(FileKind::Directory, Some(&metadata)), b"");
            }
            (_, Ok(target)) => {
                return send_entry(
                    socket,
                    &header(FileKind::Symlink, None),
                    target.as_os_str().as_bytes(),
                );
            }
            _ => return send_entry(socket, &header(FileKind::Removed, None), b""),
        };

        let mut header = header(FileKind::File, Some(&metadata));
        let mut hasher = Hasher::default();
        if let Some((length, hash)) = before {
            io::copy(&mut (&file).take(length), &mut hasher)?;
            if hasher.finish() == hash {
                header.offset = length;
            } else {
                hasher = Hasher::default();
                file.rewind()?;
            }
        }

        let rest = file.take(metadata.len().saturating_sub(header.offset));
        let length = header.offset + send_file(socket, &header, rest, &mut hasher)?;
        self.0.insert(push.path.clone(), (length, hasher.finish()));
        Ok(())
    }
}

fn send_entry(socket: &UnixStream, header: &FileHeader, content: &[u8]) -> io::Result<()> {
    send_file(socket, header, content, &mut Hasher::default()).map(drop)
}

/// Sends the content of a file, and returns its length.
fn send_file(
    socket: &UnixStream,
    header: &FileHeader,
    mut content: impl Read,
    hasher: &mut Hasher,
) -> io::Result<u64> {
    let mut frames = Vec::new();
    header.append_to(&mut frames);

    let mut length = 0;
    loop {
        let mut piece = Vec::new();
        (&mut content)
            .take(PIECE_SIZE_MAX as u64)
            .read_to_end(&mut piece)?;
        hasher.update(&piece);
        length += piece.len() as u64;
        frame::append(&mut frames, DATA, &[&piece]);

        if piece.len() < PIECE_SIZE_MAX {
            frame::append(&mut frames, FILE_END, &[]);
            return send_all(socket, &frames).map(|()| length);
        }
        send_all(socket, &std::mem::take(&mut frames))?;
    }
}
