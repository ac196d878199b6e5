//! Reads the output of running programs on a helper thread, because the file may be on a slow disk.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{io, thread};

use node::Bell;
use node::channel::{self, Inbox, Orders};
use wire::{FixedPart, NodeId, OutputRead, OutputStream, PeerId};

use crate::core::{OutputPart, SlotIndex};
use crate::host::directory::stream_of;

/// Maximum number of queued requests. Further requests are dropped; the client repeats them.
const REQUESTS_MAX: usize = 64;

/// A request to read the output of a run.
pub(crate) struct ReadRequest {
    pub(crate) to: PeerId,
    pub(crate) slot: SlotIndex,
    pub(crate) run: u64,
    pub(crate) slot_path: PathBuf,
    pub(crate) part: OutputPart,
    /// Maximum number of bytes to read.
    pub(crate) length: u32,
    /// Header of the response.
    pub(crate) answer: OutputRead,
}

/// The response to a request.
pub(crate) struct ReadResponse {
    pub(crate) to: PeerId,
    pub(crate) slot: SlotIndex,
    pub(crate) run: u64,
    /// Response if the run still occupies the slot.
    pub(crate) frame: Vec<u8>,
    /// Response if the run has ended.
    pub(crate) empty: Vec<u8>,
}

pub(crate) struct OutputReader {
    node: NodeId,
    requests: Orders<ReadRequest>,
    read: Inbox<ReadResponse>,
}

impl OutputReader {
    pub(crate) fn start(node: NodeId, bell: &Bell) -> io::Result<Self> {
        let (requests, waiting) = channel::to_helper::<ReadRequest>(REQUESTS_MAX);
        let (done, read) = channel::to_owner(REQUESTS_MAX, bell);
        thread::Builder::new()
            .name("reader".into())
            .spawn(move || {
                for ReadRequest {
                    to,
                    slot,
                    run,
                    slot_path,
                    part,
                    length,
                    answer,
                } in waiting
                {
                    let empty = empty(&answer, node);
                    let (path, offset) = locate(&slot_path, part, length);
                    let frame = match read_spool(&path, offset, length) {
                        Ok((written, bytes)) => OutputRead {
                            length: written,
                            ..answer
                        }
                        .frame(node, &bytes),
                        // The file appears with the first output.
                        Err(error) if error.kind() == io::ErrorKind::NotFound => {
                            answer.frame(node, b"")
                        }
                        Err(error) => {
                            tracing::warn!(slot, run, %error, "cannot read the output of a run");
                            empty.clone()
                        }
                    };
                    if done
                        .send(ReadResponse {
                            to,
                            slot,
                            run,
                            frame,
                            empty,
                        })
                        .is_err()
                    {
                        return;
                    }
                }
            })?;
        Ok(Self {
            node,
            requests,
            read,
        })
    }

    pub(crate) fn request(&self, requests: ReadRequest) {
        if self.requests.try_send(requests).is_err() {
            tracing::debug!("too many requests for the output of runs");
        }
    }

    /// Returns the response for a run that does not exist.
    pub(crate) fn empty(&self, answer: &OutputRead) -> Vec<u8> {
        empty(answer, self.node)
    }

    pub(crate) fn next(&self) -> Option<ReadResponse> {
        self.read.try_recv().ok()
    }
}

fn empty(answer: &OutputRead, node: NodeId) -> Vec<u8> {
    OutputRead {
        request: answer.request,
        ..OutputRead::DEFAULT
    }
    .frame(node, b"")
}

/// Returns the spool file and the offset at which to read `length` bytes of `part`.
fn locate(slot: &Path, part: OutputPart, length: u32) -> (PathBuf, u64) {
    if let OutputPart::From(stream, offset) = part {
        return (stream_of(slot, stream), offset);
    }

    // The clock of a file system is coarse. Standard output comes last, so that it wins a tie.
    let paths = [OutputStream::Error, OutputStream::Output].map(|it| stream_of(slot, it));
    let latest = paths
        .iter()
        .filter_map(|path| Some((path, path.symlink_metadata().ok()?)))
        .filter(|(_, metadata)| metadata.len() > 0)
        .max_by_key(|(_, metadata)| metadata.modified().ok());
    match latest {
        Some((path, metadata)) => (path.clone(), metadata.len().saturating_sub(length.into())),
        None => (stream_of(slot, OutputStream::Output), 0),
    }
}

/// Returns the length of a spool file and its bytes from `offset` on. A program may replace the
/// file: anything but a regular file counts as empty.
pub(crate) fn read_spool(path: &Path, offset: u64, length: u32) -> io::Result<(u64, Vec<u8>)> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    let written = if metadata.is_file() {
        metadata.len()
    } else {
        0
    };
    let mut bytes = vec![0; written.saturating_sub(offset).min(length.into()) as usize];
    let mut read = 0;
    while read < bytes.len() {
        match file.read_at(&mut bytes[read..], offset + read as u64)? {
            // The file was truncated meanwhile.
            0 => break,
            more => read += more,
        }
    }
    bytes.truncate(read);
    Ok((written, bytes))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn the_latest_output_is_the_end_of_the_stream_that_was_written_last() {
        let slot = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(slot.path().join("spool")).expect("created");
        let latest_after = |stream, text: &str, seconds| {
            let path = stream_of(slot.path(), stream);
            std::fs::write(&path, text).expect("written");
            let file = File::open(path).expect("it opens");
            file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds))
                .expect("it is ours");

            let (path, offset) = locate(slot.path(), OutputPart::Latest, 4);
            read_spool(&path, offset, 4).expect("readable").1
        };

        assert_eq!(latest_after(OutputStream::Error, "10%", 1), b"10%");
        assert_eq!(latest_after(OutputStream::Output, "", 2), b"10%");
        assert_eq!(latest_after(OutputStream::Output, "loaded", 2), b"aded");
        assert_eq!(latest_after(OutputStream::Error, "10% 20%", 3), b" 20%");
    }

    #[test]
    fn only_regular_files_are_read_from_any_offset() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("stdout");
        std::fs::write(&path, "0123456789").expect("written");
        let read = |offset, length| read_spool(&path, offset, length).expect("readable");
        assert_eq!(
            (read(0, 4), read(4, 100)),
            ((10, b"0123".to_vec()), (10, b"456789".to_vec()))
        );
        assert_eq!(
            [10, 11, u64::MAX].map(|offset| read(offset, 4)),
            [(); 3].map(|()| (10, vec![]))
        );
        let symlink = dir.path().join("link");
        std::os::unix::fs::symlink("/etc/passwd", &symlink).expect("created");
        read_spool(&symlink, 0, 4).expect_err("a link is not followed");
        assert_eq!(
            read_spool(Path::new("/dev/zero"), 0, 4).expect("it opens"),
            (0, vec![])
        );
    }
}
