//! Connects the standard input of a run to its client.
//!
//! The program sees the end of its input only if the client has sent it. In all other cases the
//! pipe stays open until the run has ended, and the run fails if it needs more.
//!
//! No event reports that a program is waiting for input. So the pipe starts with the smallest size
//! and a few bytes, and becomes writable when they are read. If there is no input to offer, a NUL
//! byte is written instead, and reading it fails the run.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{ioctl_fionbio, ioctl_fionread};
use rustix::pipe::fcntl_setpipe_size;
use sandbox::process::set_terminal_size;
use stream::records::RecordSocket;
use wire::stream::{ClientStdin, FromChunk, OFFER_SIZE_MAX, ToChunk};

use super::client_socket::ClientSocket;
use super::{spawn, write_all};

/// The usual size of a pipe.
const PIPE_SIZE: usize = 64 << 10;
/// Interval at which a pipe is checked for partial reads.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

const WITHHELD: &str = "the program reads its standard input, which only `zg run` passes to a job of one \
                        chunk. To give all of it to each chunk, add --stdin -. For empty input, add < /dev/null";
const LOST: &str = "the program needs its standard input, but the client that submitted the job has exited, \
                    or was unreachable for longer than the worker's client_timeout_ms";
const ENGINE: &str = "this worker runs images in a Docker Engine, which reads standard input even if the \
                      program does not. To pass it, add --stdin -. For empty input, add < /dev/null";

pub(crate) struct RunStdin {
    pub(crate) socket: ClientSocket,
    /// The state of the input; `None` for `ClientStdin::Socket`.
    state: Option<Arc<Mutex<InputState>>>,
    /// Keeps the stream open until the run ends, which signals the client to wait for the next run.
    own: Option<RecordSocket>,
}

#[derive(Default)]
struct InputState {
    /// The pipe or terminal; `None` after the end of the input.
    file: Option<Arc<OwnedFd>>,
    /// Number of bytes in the pipe before the program has read any.
    offered: u64,
    has_read: bool,
    is_terminal: bool,
    /// Why the run fails if the program reads.
    failure: Option<String>,
}

/// The thread that writes to the pipe or terminal.
struct InputWriter {
    state: Arc<Mutex<InputState>>,
    file: Arc<OwnedFd>,
    socket: RecordSocket,
    has_terminal: bool,
    has_engine: bool,
}

impl InputState {
    fn is_used(&mut self) -> bool {
        let unread = self
            .file
            .as_ref()
            .and_then(|file| ioctl_fionread(file).ok());
        self.has_read = self.has_read || unread.is_none_or(|unread| unread < self.offered);
        self.has_read
    }
}

impl RunStdin {
    /// Connects a run's standard input. `files` has the other end of the program's standard input.
    /// `on_failure` is called when `failure` returns a reason.
    pub(crate) fn start(
        mut files: Vec<OwnedFd>,
        kind: ClientStdin,
        has_engine: bool,
        client_timeout: Duration,
        on_failure: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let file = files.pop().ok_or(io::ErrorKind::NotFound)?;
        if kind == ClientStdin::Socket {
            return Ok(Self {
                socket: ClientSocket::new(file, client_timeout)?,
                state: None,
                own: None,
            });
        }

        let has_terminal = matches!(kind, ClientStdin::Terminal(_));
        ioctl_fionbio(&file, true)?;
        if !has_terminal {
            fcntl_setpipe_size(&file, OFFER_SIZE_MAX)?;
        }
        let file = Arc::new(file);
        let state = Arc::new(Mutex::new(InputState {
            file: Some(file.clone()),
            has_read: has_terminal,
            is_terminal: has_terminal,
            ..InputState::default()
        }));

        let (of_relay, own) = UnixStream::pair()?;
        let own = RecordSocket::new(own);
        let socket = ClientSocket::new(of_relay.into(), client_timeout)?;
        let writer = InputWriter {
            state: state.clone(),
            file,
            socket: own.clone(),
            has_terminal,
            has_engine,
        };
        spawn("stdin", move || {
            let why = match kind {
                ClientStdin::Withheld if has_engine => Some(ENGINE.to_owned()),
                ClientStdin::Withheld => Some(WITHHELD.to_owned()),
                _ => writer.copy_input(),
            };
            if why.is_some_and(|why| writer.fail_on_read(why)) {
                on_failure();
            }
        })?;

        Ok(Self {
            socket,
            state: Some(state),
            own: Some(own),
        })
    }

    /// True for a socket, and for an empty pipe whose end has not arrived. A terminal does not
    /// count: a new attempt could not continue its session.
    pub(crate) fn awaits_input(&self) -> bool {
        self.state.as_ref().is_none_or(|state| {
            let state = state.lock();
            let is_empty = state
                .file
                .as_ref()
                .is_some_and(|it| ioctl_fionread(it) == Ok(0));
            !state.is_terminal && is_empty && state.failure.is_none()
        })
    }

    /// True if the result of the run may depend on its input.
    pub(crate) fn is_used(&self) -> bool {
        self.state
            .as_ref()
            .is_none_or(|state| state.lock().is_used())
    }

    /// Returns the reason why the run has to fail, regardless of what its program does.
    pub(crate) fn failure(&self) -> Option<String> {
        let mut state = self.state.as_ref()?.lock();
        state.failure.clone().filter(|_| state.is_used())
    }
}

impl Drop for RunStdin {
    fn drop(&mut self) {
        if let Some(own) = &self.own {
            own.close();
        }
    }
}

impl InputWriter {
    fn state(&self) -> MutexGuard<'_, InputState> {
        self.state.lock()
    }

    /// Writes the client's input. Returns why the input is incomplete, unless the program has
    /// stopped reading.
    fn copy_input(&self) -> Option<String> {
        while let Some(record) = self.socket.receive() {
            match record {
                ToChunk::Input(_) if self.has_engine && !self.has_terminal => {
                    return Some(ENGINE.to_owned());
                }
                ToChunk::Input(bytes) if !self.state().has_read => {
                    self.offer(bytes.get(..OFFER_SIZE_MAX).unwrap_or(&bytes));
                    self.wait_until_read()?;
                    // This fails for a user who has many pipes. The small pipe is only slower.
                    let _ = fcntl_setpipe_size(&*self.file, PIPE_SIZE);
                    let _ = self.socket.send(&FromChunk::HasRead);
                }
                ToChunk::Input(bytes) => {
                    if !write_all(&self.file, &bytes, &self.socket) {
                        return self.has_reader().then(|| LOST.to_owned());
                    }
                }
                ToChunk::End => {
                    self.state().file = None;
                    return None;
                }
                ToChunk::Resize(size) => set_terminal_size(&self.file, size),
                ToChunk::Refuse(why) => return Some(why),
                ToChunk::Follow { .. } => {}
            }
        }
        Some(LOST.to_owned())
    }

    /// Puts bytes into the empty pipe.
    fn offer(&self, bytes: &[u8]) {
        let mut state = self.state();
        state.offered = rustix::io::write(&*self.file, bytes).unwrap_or(0) as u64;
    }

    /// Waits until the program has read from the pipe. Returns `None` if the program has closed the
    /// pipe instead.
    fn wait_until_read(&self) -> Option<()> {
        let timeout = Timespec::try_from(CHECK_INTERVAL).expect("it is short");
        let mut flags = PollFlags::OUT;
        while !self.state().is_used() {
            let mut polled = [PollFd::new(&self.file, flags)];
            let _ = poll(&mut polled, Some(&timeout));
            if !self.has_reader() {
                return self.state().is_used().then_some(());
            }
            // If the pipe is writable although nothing was read, the program has enlarged it.
            flags.remove(polled[0].revents());
        }
        Some(())
    }

    fn has_reader(&self) -> bool {
        let mut polled = [PollFd::new(&self.file, PollFlags::empty())];
        poll(&mut polled, Some(&Timespec::default())) != Ok(1)
    }

    /// Makes the run fail if its program has read, or reads later. Returns true when that happens.
    fn fail_on_read(&self, why: String) -> bool {
        let has_read = self.state().is_used();
        self.state().failure = Some(why);
        if !has_read {
            self.offer(&[0]);
        }
        self.wait_until_read().is_some()
    }
}
