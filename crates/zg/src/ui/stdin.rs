//! Passes the standard input of `zg run` to the program of its only chunk.
//!
//! The first bytes are only peeked at. Nothing is consumed until the program has read, so that
//! `while read x; do zg run …; done < list` works. A later attempt gets the same bytes, or fails.

use std::fs::{File, Metadata};
use std::io::{self, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::thread;

use client::records::{PAYLOAD_SIZE_MAX, RecordSocket};
use client::{GraphDraft, Streams};
use content::Stamp;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::net::RecvFlags;
use rustix::pipe::SpliceFlags;
use wire::JobId;
use wire::stream::{ClientStdin, FromChunk, OFFER_SIZE_MAX, StreamPurpose, ToChunk};

use super::screen::{RestoreTerminal, TerminalMode};
use super::session::send_keys;

/// Maximum number of bytes of a pipe that are kept for a later attempt.
const REPLAY_SIZE_MAX: usize = 64 << 20;

/// Why the input cannot be provided. The text appears in the chunk's standard error.
#[derive(Debug, thiserror::Error)]
enum InputError {
    #[error("cannot read the standard input of zg: {0}")]
    Read(#[from] io::Error),
    #[error(
        "an earlier attempt has read standard input that cannot be repeated. To store it first, add --stdin -"
    )]
    NotRepeatable,
    #[error("the terminal was used by an earlier attempt. For its files: zg get JOB --attempt N")]
    TerminalUsed,
}

/// The standard input of this process, if it is not a terminal and has not ended.
pub struct OwnInput {
    file: File,
    metadata: Metadata,
    /// The position of a regular file at the start.
    start: Option<u64>,
    /// Number of bytes that were read from `file`.
    consumed: u64,
    /// The consumed bytes, unless they can be read again or there are too many.
    kept: Vec<u8>,
}

/// Makes the chunks of these jobs fail if they read their standard input, because this process has
/// input that is not forwarded to them.
pub fn withhold(graph: &mut GraphDraft) {
    if OwnInput::find().is_none() {
        return;
    }
    for draft in &mut graph.jobs {
        if !draft.spec.has_stdin_file() && !draft.spec.command.is_noop {
            draft.spec.inputs.client_stdin = ClientStdin::Withheld;
        }
    }
}

/// Passes the keys of this process's terminal to a job's only chunk, for the rest of this process.
pub fn pass_terminal(streams: Streams, job: JobId) {
    thread::spawn(move || {
        let mut is_used = false;
        for_each_run(&streams, job, |socket| {
            if is_used {
                return Err(InputError::TerminalUsed);
            }
            // Until the terminal is raw, Ctrl-C cancels the job.
            TerminalMode::lock().set_raw(true);
            let _restore = RestoreTerminal;
            is_used = send_keys(socket, &streams);
            Ok(())
        });
    });
}

fn for_each_run(
    streams: &Streams,
    job: JobId,
    mut send: impl FnMut(&RecordSocket) -> Result<(), InputError>,
) {
    // If no stream can be opened, the worker fails a run that needs its input.
    while let Ok(Some(stream)) = streams.open_when_running(job, 0, &StreamPurpose::Stdin) {
        let socket = RecordSocket::new(stream.socket);
        if let Err(error) = send(&socket) {
            let _ = socket.send(&ToChunk::Refuse(error.to_string()));
        }
        // The worker ends the stream with the run.
        while socket.receive::<FromChunk>().is_some() {}
    }
}

impl OwnInput {
    /// Returns this process's standard input, if it has data to forward. An open pipe counts even
    /// if it is empty, because its data may come later.
    pub fn find() -> Option<Self> {
        let mut file = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
        let metadata = file.metadata().ok()?;
        let is_null =
            metadata.file_type().is_char_device() && metadata.rdev() == rustix::fs::makedev(1, 3);
        if is_null || metadata.is_dir() || file.is_terminal() {
            return None;
        }

        let input = Self {
            start: file.stream_position().ok().filter(|_| metadata.is_file()),
            file,
            metadata,
            consumed: 0,
            kept: Vec::new(),
        };
        let mut polled = [PollFd::new(&input.file, PollFlags::IN)];
        let is_ready = poll(&mut polled, Some(&Timespec::default())) == Ok(1);
        let has_ended = is_ready
            && input
                .peek()
                .is_ok_and(|it| it.is_some_and(|it| it.is_empty()));
        (!has_ended).then_some(input)
    }

    /// Passes the input to a job's only chunk, for the rest of this process.
    pub fn pass(mut self, streams: Streams, job: JobId) {
        thread::spawn(move || for_each_run(&streams, job, |socket| self.send(socket)));
    }

    /// Sends the input to one run. Returns early if the stream ends.
    fn send(&mut self, socket: &RecordSocket) -> Result<(), InputError> {
        let Some(first) = self.first_bytes(socket)? else {
            return Ok(());
        };
        let mut offset = first.len() as u64;
        if !first.is_empty() {
            let _ = socket.send(&ToChunk::Input(first.clone()));
            if socket.receive() != Some(FromChunk::HasRead) {
                return Ok(());
            }
            if self.consumed == 0 && self.consume(first.len())? != first {
                return Err(io::Error::other("another process reads it too").into());
            }
        }

        loop {
            let bytes = if offset < self.consumed {
                self.read_again(offset, PAYLOAD_SIZE_MAX)?
            } else if self.wait_for_input(socket) {
                self.consume(PAYLOAD_SIZE_MAX)?
            } else {
                return Ok(());
            };

            offset += bytes.len() as u64;
            if bytes.is_empty() {
                let _ = socket.send(&ToChunk::End);
                return Ok(());
            }
            if socket.send(&ToChunk::Input(bytes)).is_err() {
                return Ok(());
            }
        }
    }

    /// The bytes to offer to a program: none if the input is empty. `None` if the stream has ended.
    fn first_bytes(&mut self, socket: &RecordSocket) -> Result<Option<Vec<u8>>, InputError> {
        if self.consumed > 0 {
            return self.read_again(0, OFFER_SIZE_MAX).map(Some);
        }
        if !self.wait_for_input(socket) {
            return Ok(None);
        }
        match self.peek()? {
            Some(bytes) => Ok(Some(bytes)),
            None => Ok(Some(self.consume(OFFER_SIZE_MAX)?)),
        }
    }

    /// Waits until the input can be read. Returns false if the stream ends first.
    fn wait_for_input(&self, socket: &RecordSocket) -> bool {
        let mut polled = [
            PollFd::new(&self.file, PollFlags::IN),
            PollFd::new(socket.socket(), PollFlags::empty()),
        ];
        retry_on_intr(|| poll(&mut polled, None)).is_ok() && polled[1].revents().is_empty()
    }

    /// Returns the next bytes without consuming them. Returns `None` for a device, which does not
    /// support that.
    fn peek(&self) -> io::Result<Option<Vec<u8>>> {
        let kind = self.metadata.file_type();
        let mut bytes = vec![0; OFFER_SIZE_MAX];
        let length = if let Some(start) = self.start {
            self.file.read_at(&mut bytes, start)?
        } else if kind.is_socket() {
            rustix::net::recv(&self.file, &mut bytes[..], RecvFlags::PEEK)?.0
        } else if kind.is_fifo() {
            let (mut reader, writer) = io::pipe()?;
            let length = rustix::pipe::tee(&self.file, &writer, bytes.len(), SpliceFlags::empty())?;
            reader.read_exact(&mut bytes[..length])?;
            length
        } else {
            return Ok(None);
        };

        bytes.truncate(length);
        Ok(Some(bytes))
    }

    /// Reads at most `length` further bytes.
    fn consume(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let length = retry_on_intr(|| rustix::io::read(&self.file, &mut bytes[..]))?;
        bytes.truncate(length);

        self.consumed += length as u64;
        if self.start.is_none() && self.consumed <= REPLAY_SIZE_MAX as u64 {
            self.kept.extend(&bytes);
        } else {
            self.kept = Vec::new();
        }
        Ok(bytes)
    }

    /// Returns at least one of the consumed bytes from `offset` on, and at most `length`.
    fn read_again(&self, offset: u64, length: usize) -> Result<Vec<u8>, InputError> {
        let length = (self.consumed - offset).min(length as u64) as usize;
        let Some(start) = self.start else {
            let kept = self.kept.get(offset as usize..offset as usize + length);
            return kept.map(<[u8]>::to_vec).ok_or(InputError::NotRepeatable);
        };

        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, start + offset)?;
        if Stamp::of(&self.file.metadata()?) != Stamp::of(&self.metadata) {
            return Err(InputError::NotRepeatable);
        }
        Ok(bytes)
    }
}
