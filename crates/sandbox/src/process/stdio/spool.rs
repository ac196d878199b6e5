//! Copies the standard output and error of a run from pipes to spool files.
//!
//! Every run gets new pipes, so a program that opens `/dev/stdout` again does not truncate earlier
//! output. When all processes of the run have ended, the rest of the output is read without waiting
//! for the end of the pipes: a process outside of the run may still have them open.
//!
//! A thread reads the pipes while a program runs, so that a slow disk does not delay signals. Most
//! programs end before they fill a pipe, and their output is read at the end without the thread.
//! The thread is started only when it is first needed, because programs start faster from a
//! single-threaded process.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::event::{EventfdFlags, epoll, eventfd};
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, ioctl_fionbio, retry_on_intr};
use rustix::pipe::{PipeFlags, pipe_with};
use wire::OutputStream;

use crate::protocol::credentials::Credentials;
use crate::protocol::outcome::SHORT_STREAM_SIZE_MAX;
use crate::security::user::AsUser;

/// Bytes per read: the usual capacity of a pipe.
const READ_SIZE: usize = 64 * 1024;
/// Maximum number of reads from one pipe before the other gets its turn. This also limits the reads
/// after a run has ended. It is enough to drain a pipe, which holds at most 1 MiB, and stops if a
/// process outside the run keeps writing.
const READS_MAX: u32 = 16;
/// Stack size of the thread in bytes. It calls few functions.
const STACK_SIZE: usize = 128 * 1024;
/// Number of pipes of a run: standard output and error.
const PIPES: usize = 2;

/// Why the output of a run cannot be stored completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overflow {
    Limit,
    /// The disk is full, or does not work.
    Disk,
}

/// The streams of the slot's runs, one run after another.
pub(crate) struct Streams {
    /// Files that contain output of an earlier run.
    used: Vec<PathBuf>,
    /// The current run's streams, unless they were handed to the thread.
    current: Option<RunStreams>,
    /// The current run's streams while the thread reads them.
    watched: Arc<Mutex<Option<RunStreams>>>,
    /// The epoll instance for the pipes that the thread reads.
    epoll: Arc<OwnedFd>,
    /// A descriptor that becomes readable once the output of a run cannot be stored.
    alarm: Arc<OwnedFd>,
    has_thread: bool,
    /// The read buffer, reused by all runs.
    buffer: Vec<u8>,
}

/// The pipes of a run, with the files that their content goes to.
struct RunStreams {
    pipes: Vec<Pipe>,
    /// Bytes that may still be stored.
    space: u64,
    overflow: Option<Overflow>,
}

struct Pipe {
    reader: OwnedFd,
    /// `None` if `file` is one that the job has named.
    spool: Option<Spool>,
    /// A spool file is opened when the first bytes arrive.
    file: Option<File>,
    /// Bytes that were read from the pipe, and are not in the file yet.
    unstored: Vec<u8>,
    /// The user with whose rights the file is written, so that quotas apply and a set-user-id bit
    /// is cleared.
    user: Option<Credentials>,
}

/// The file in which the worker expects a stream.
pub(crate) struct Spool {
    pub(crate) stream: OutputStream,
    pub(crate) path: PathBuf,
}

impl Streams {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            used: Vec::new(),
            current: None,
            watched: Arc::default(),
            epoll: Arc::new(epoll::create(epoll::CreateFlags::CLOEXEC)?),
            alarm: Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?),
            has_thread: false,
            buffer: Vec::with_capacity(READ_SIZE),
        })
    }

    /// Starts the thread, which runs as long as the process.
    fn start_thread(&self) -> io::Result<()> {
        let watched = self.watched.clone();
        let epoll = self.epoll.clone();
        let alarm = self.alarm.clone();
        let thread = std::thread::Builder::new()
            .name("streams".into())
            .stack_size(STACK_SIZE);
        thread.spawn(move || {
            let mut buffer = Vec::with_capacity(READ_SIZE);
            let mut ready = Vec::with_capacity(PIPES);
            loop {
                ready.clear();
                if let Err(errno) =
                    retry_on_intr(|| epoll::wait(&*epoll, spare_capacity(&mut ready), None))
                {
                    return eprintln!("zg-worker slot: cannot wait for output: {errno}");
                }
                // The lock is released after each round, so that `end` can take the streams back.
                while watched
                    .lock()
                    .as_mut()
                    .is_some_and(|streams| streams.store_more(&mut buffer, &alarm))
                {
                }
            }
        })?;
        Ok(())
    }

    /// Begins a run that may write `size_max` bytes in total. Empties the files of earlier runs.
    pub(crate) fn begin(&mut self, size_max: u64) -> io::Result<()> {
        let truncate =
            OFlags::WRONLY | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        for path in self.used.drain(..) {
            match rustix::fs::open(path, truncate, Mode::empty()) {
                // The worker may have moved the file away.
                Ok(_) | Err(Errno::NOENT) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        self.current = Some(RunStreams {
            pipes: Vec::with_capacity(PIPES),
            space: size_max,
            overflow: None,
        });
        Ok(())
    }

    /// Returns the writing end of a new pipe whose content goes to `spool`.
    pub(crate) fn pipe_to(&mut self, spool: Spool) -> io::Result<OwnedFd> {
        self.add_pipe(Some(spool), None, None)
    }

    /// Like `pipe_to`, for a file that is open already. Its bytes do not count towards the limit.
    pub(crate) fn pipe_to_open(
        &mut self,
        file: File,
        user: Option<Credentials>,
    ) -> io::Result<OwnedFd> {
        self.add_pipe(None, Some(file), user)
    }

    /// Copies the output of the terminal with this master to the file at `path`.
    pub(crate) fn add_terminal(&mut self, master: OwnedFd, path: PathBuf) -> io::Result<()> {
        self.add(Pipe {
            reader: master,
            spool: Some(Spool {
                stream: OutputStream::Output,
                path,
            }),
            file: None,
            unstored: Vec::new(),
            user: None,
        })
    }

    fn add_pipe(
        &mut self,
        spool: Option<Spool>,
        file: Option<File>,
        user: Option<Credentials>,
    ) -> io::Result<OwnedFd> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        self.add(Pipe {
            reader,
            spool,
            file,
            unstored: Vec::new(),
            user,
        })?;
        Ok(writer)
    }

    fn add(&mut self, pipe: Pipe) -> io::Result<()> {
        ioctl_fionbio(&pipe.reader, true)?;
        let streams = self.current.as_mut().expect("a run has begun");
        streams.pipes.push(pipe);
        Ok(())
    }

    /// Starts the spool file of `stream`, if the run has one, with the output of earlier attempts.
    pub(crate) fn continue_from(
        &mut self,
        stream: OutputStream,
        mut earlier: impl Read,
    ) -> io::Result<()> {
        let streams = self.current.as_mut().expect("a run has begun");
        if let Some(pipe) = streams.spooled(stream) {
            let length = io::copy(&mut earlier, &mut pipe.open()?)?;
            streams.space = streams.space.saturating_sub(length);
        }
        Ok(())
    }

    /// Stores what a frozen run has written to `stream`, and returns the length of its spool file.
    pub(crate) fn flush(&mut self, stream: OutputStream) -> io::Result<u64> {
        let mut watched = self.watched.lock();
        let Some(streams) = self.current.as_mut().or(watched.as_mut()) else {
            return Err(io::Error::other("the run has ended"));
        };

        if streams.store_more(&mut self.buffer, &self.alarm) {
            streams.store_more(&mut self.buffer, &self.alarm);
        }
        if streams.overflow.is_some() {
            return Err(io::Error::other("the output cannot be stored"));
        }

        let file = streams.spooled(stream).and_then(|pipe| pipe.file.as_ref());
        file.map_or(Ok(0), |file| Ok(file.metadata()?.len()))
    }

    /// Hands the pipes to the thread. Called if the run has not ended shortly after its start.
    pub(crate) fn watch(&mut self) -> io::Result<()> {
        if !self.has_thread {
            if let Err(error) = self.start_thread() {
                // The run may have used up the slot's process limit. The next call tries again.
                eprintln!("zg-worker slot: cannot start a thread yet: {error}");
                return Ok(());
            }
            self.has_thread = true;
        }
        let Some(streams) = self.current.take() else {
            return Ok(());
        };
        // Take the lock first: bytes that are already in a pipe wake the thread only once, and it
        // must then find the streams.
        let mut watched = self.watched.lock();
        for pipe in &streams.pipes {
            let flags = epoll::EventFlags::IN | epoll::EventFlags::ET;
            epoll::add(
                &*self.epoll,
                &pipe.reader,
                epoll::EventData::new_u64(0),
                flags,
            )?;
        }
        *watched = Some(streams);
        Ok(())
    }

    /// Returns a descriptor that becomes readable when the current run must be killed because its
    /// output cannot be stored.
    pub(crate) fn alarm(&self) -> BorrowedFd<'_> {
        self.alarm.as_fd()
    }

    /// Resets the alarm. Returns true if it was set.
    pub(crate) fn take_alarm(&self) -> bool {
        rustix::io::read(&*self.alarm, &mut [0; 8]).is_ok()
    }

    /// True if the current run has pipes that the thread does not read yet.
    pub(crate) fn are_unwatched(&self) -> bool {
        self.current.is_some()
    }

    /// Returns the standard output and error of the current run, unless one of them is long. All
    /// processes of the run must have ended. Output that is still in its pipe needs no file.
    pub(crate) fn read_short(&mut self) -> Option<[Vec<u8>; 2]> {
        if self.current.is_none() {
            self.current = self.watched.lock().take();
        }
        let streams = self.current.as_mut()?;

        let mut short = [Vec::new(), Vec::new()];
        let mut unstored = 0;
        for pipe in &mut streams.pipes {
            let is_error = pipe.spool.as_ref()?.stream == OutputStream::Error;
            short[usize::from(is_error)] = pipe.read_short(&mut self.buffer)?;
            unstored += pipe.unstored.len() as u64;
        }
        (streams.overflow.is_none() && unstored <= streams.space).then_some(short)
    }

    /// Ends the current run after `read_short`, and empties its spool files.
    pub(crate) fn discard(&mut self) -> io::Result<()> {
        for pipe in self.current.iter().flat_map(|streams| &streams.pipes) {
            if let Some(file) = &pipe.file {
                file.set_len(0)?;
            }
        }
        self.current = None;
        Ok(())
    }

    /// Stores the rest of the current run's output and closes its pipes. All processes of the run
    /// must have ended.
    pub(crate) fn end(&mut self) -> Option<Overflow> {
        let mut streams = self.current.take().or_else(|| self.watched.lock().take())?;
        // A terminal holds a little more than one round of its short reads.
        if streams.store(&mut self.buffer) {
            streams.store(&mut self.buffer);
        }
        let used = streams.pipes.into_iter().filter(|pipe| pipe.file.is_some());
        self.used
            .extend(used.filter_map(|pipe| Some(pipe.spool?.path)));
        streams.overflow
    }
}

impl RunStreams {
    fn spooled(&mut self, stream: OutputStream) -> Option<&mut Pipe> {
        let mut pipes = self.pipes.iter_mut();
        pipes.find(|pipe| pipe.spool.as_ref().is_some_and(|it| it.stream == stream))
    }

    /// Stores the content of the pipes. Returns true if more may follow.
    fn store(&mut self, buffer: &mut Vec<u8>) -> bool {
        let Self {
            pipes,
            space,
            overflow,
        } = self;
        let mut has_more = false;
        for pipe in pipes {
            let unstored = std::mem::take(&mut pipe.unstored);
            if !unstored.is_empty() && overflow.is_none() {
                *overflow = pipe.append(&unstored, space).err();
            }

            let mut reads = 0;
            while reads < READS_MAX {
                buffer.clear();
                match retry_on_intr(|| rustix::io::read(&pipe.reader, spare_capacity(buffer))) {
                    Ok(0) | Err(_) => break,
                    // Discarded: the run is being killed.
                    Ok(_) if overflow.is_some() => {}
                    Ok(_) => *overflow = pipe.append(buffer, space).err(),
                }
                reads += 1;
            }
            has_more |= reads == READS_MAX;
        }
        has_more
    }

    fn store_more(&mut self, buffer: &mut Vec<u8>, alarm: &OwnedFd) -> bool {
        let was_complete = self.overflow.is_none();
        let has_more = self.store(buffer);
        if was_complete && self.overflow.is_some() {
            let _ = rustix::io::write(alarm, &1u64.to_ne_bytes());
        }
        has_more
    }
}

impl Pipe {
    /// Returns the bytes of the file and of the pipe, unless there are too many.
    fn read_short(&mut self, buffer: &mut Vec<u8>) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(file) = &self.file {
            let length = file.metadata().ok()?.len();
            if length > SHORT_STREAM_SIZE_MAX {
                return None;
            }
            bytes.resize(length as usize, 0);
            file.read_exact_at(&mut bytes, 0).ok()?;
        }

        // A terminal, and a pipe in packet mode, return their content in several parts.
        while (bytes.len() + self.unstored.len()) as u64 <= SHORT_STREAM_SIZE_MAX {
            buffer.clear();
            if let Ok(0) | Err(_) =
                retry_on_intr(|| rustix::io::read(&self.reader, spare_capacity(buffer)))
            {
                bytes.extend(&self.unstored);
                return Some(bytes);
            }
            self.unstored.extend(&*buffer);
        }
        None
    }

    /// Appends as many bytes as the remaining limit `space` allows.
    fn append(&mut self, bytes: &[u8], space: &mut u64) -> Result<(), Overflow> {
        let space = if self.spool.is_some() {
            space
        } else {
            &mut { u64::MAX }
        };
        let kept = bytes
            .len()
            .min(usize::try_from(*space).unwrap_or(usize::MAX));
        let _acting = AsUser::of(self.user.as_ref()).map_err(|_| Overflow::Disk)?;
        self.open()
            .and_then(|mut file| file.write_all(&bytes[..kept]))
            .map_err(|error| {
                eprintln!("zg-worker slot: cannot store the output of a run: {error}");
                Overflow::Disk
            })?;
        *space -= kept as u64;
        if kept < bytes.len() {
            Err(Overflow::Limit)
        } else {
            Ok(())
        }
    }

    fn open(&mut self) -> io::Result<&File> {
        if let Some(Spool { path, .. }) = self.spool.as_ref().filter(|_| self.file.is_none()) {
            // Without a sandbox, a program may have put a FIFO there, which must not block.
            let flags = OFlags::RDWR
                | OFlags::CREATE
                | OFlags::NOFOLLOW
                | OFlags::NONBLOCK
                | OFlags::CLOEXEC;
            let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);

            // After a truncation, even of an empty file, ext4 writes to the disk at `close`.
            if file.metadata()?.len() > 0 {
                file.set_len(0)?;
            }
            self.file = Some(file);
        }
        Ok(self.file.as_ref().expect("just opened"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(pipe: &OwnedFd, bytes: &[u8]) {
        assert_eq!(rustix::io::write(pipe, bytes), Ok(bytes.len()));
    }

    fn stdout_at(path: &std::path::Path) -> Spool {
        Spool {
            stream: OutputStream::Output,
            path: path.to_owned(),
        }
    }

    #[test]
    fn a_save_has_the_earlier_output_and_the_bytes_that_are_still_in_the_pipe() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("stdout");
        let mut streams = Streams::new().expect("created");
        streams.begin(9).expect("begun");
        let pipe = streams.pipe_to(stdout_at(&path)).expect("a pipe");

        for stream in [OutputStream::Output, OutputStream::Error] {
            streams.continue_from(stream, &b"one "[..]).expect("copied");
        }
        write(&pipe, b"two ");
        assert_eq!(streams.flush(OutputStream::Output).ok(), Some(8));
        assert_eq!(streams.flush(OutputStream::Error).ok(), Some(0));

        write(&pipe, b"three");
        assert_eq!(streams.end(), Some(Overflow::Limit));
        assert_eq!(std::fs::read(&path).expect("it exists"), b"one two t");
    }

    #[test]
    fn each_run_gets_its_own_output_even_if_an_earlier_pipe_is_still_open() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("stdout");
        let mut streams = Streams::new().expect("created");
        let mut run = |text: &[u8], size_max, is_watched| {
            streams.begin(size_max).expect("the file can be truncated");
            let pipe = streams.pipe_to(stdout_at(&path)).expect("a pipe");
            if is_watched {
                streams.watch().expect("watched");
            }
            write(&pipe, text);
            let overflow = streams.end();
            (std::fs::read(&path).unwrap_or_default(), overflow, pipe)
        };
        let first = run(b"one", 9, false);
        assert_eq!((&first.0[..], first.1), (&b"one"[..], None));
        let _ = rustix::io::write(&first.2, b"late");
        assert_eq!(run(b"", 9, true).0, b"");
        assert_eq!(run(b"two", 9, true).0, b"two");
        let cut = run(b"three", 3, false);
        assert_eq!((&cut.0[..], cut.1), (&b"thr"[..], Some(Overflow::Limit)));
    }

    #[test]
    fn the_thread_stores_output_while_a_program_runs_and_raises_the_alarm_at_the_limit() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("stdout");
        let mut streams = Streams::new().expect("created");
        streams.begin(1 << 20).expect("begun");
        let pipe = streams.pipe_to(stdout_at(&path)).expect("a pipe");
        write(&pipe, &[1; 60_000]);
        streams.watch().expect("watched");
        // More than a pipe holds: this blocks until the thread reads.
        (0..20).for_each(|_| write(&pipe, &[1; 60_000]));
        rustix::event::poll(
            &mut [rustix::event::PollFd::new(
                &streams.alarm(),
                rustix::event::PollFlags::IN,
            )],
            None,
        )
        .expect("the limit is exceeded");
        assert_eq!(streams.end(), Some(Overflow::Limit));
        assert_eq!(std::fs::metadata(&path).expect("it exists").len(), 1 << 20);
    }
}
