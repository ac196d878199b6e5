//! Sessions: commands that users run beside the program of a chunk (`zg job shell`, `--forward`).
//!
//! A command has a terminal or three pipes. One thread writes its input, and another one sends its
//! output and then its exit code. The command is killed when its stream ends.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use node::channel::{self, Receiver, Sender, TryRecvError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionbio};
use sandbox::outcome::EXIT_CODE_NOT_STARTABLE;
use sandbox::process::set_terminal_size;
use stream::records::{PAYLOAD_SIZE_MAX, RecordSocket};
use wire::OutputStream;
use wire::stream::{FromChunk, ToChunk};

use super::{spawn, write_all};

/// Interval at which a command is checked for having exited while its output is still open. Its
/// background processes may keep the output open.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of reads after a command has exited. They are enough to drain a pipe or a
/// terminal, and stop if a background process keeps writing.
const LAST_READS_MAX: u32 = 32;
const KILL_TIME_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Session {
    /// The socket to the client. Set until the command's streams are open.
    socket: Option<RecordSocket>,
    exit: Option<Sender<u8>>,
}

impl Session {
    pub(crate) fn new(socket: RecordSocket) -> Self {
        Self {
            socket: Some(socket),
            exit: None,
        }
    }

    /// Starts the threads. `files` are the command's terminal, or its three pipes.
    pub(crate) fn start(
        &mut self,
        mut files: Vec<OwnedFd>,
        on_abandoned: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let socket = self.socket.clone().ok_or(io::ErrorKind::AlreadyExists)?;
        let input = match &files[..] {
            [terminal] => terminal.try_clone()?,
            [_, _, _] => files.remove(0),
            _ => return Err(io::ErrorKind::InvalidInput.into()),
        };
        ioctl_fionbio(&input, true)?;

        let (exit, exited) = channel::unbounded();
        let sender = socket.clone();
        spawn("session-output", move || {
            send_output(files, &sender, &exited);
            sender.close();
        })?;
        self.socket = None;
        self.exit = Some(exit);

        spawn("session-input", move || {
            let input = write_input(input, &socket);
            on_abandoned();

            // The command must not mistake a lost client for the end of its input, so its input
            // stays open until it is killed.
            if let Some(input) = input {
                let timeout = Timespec::try_from(KILL_TIME_MAX).expect("it is short");
                let _ = poll(
                    &mut [PollFd::new(&input, PollFlags::empty())],
                    Some(&timeout),
                );
            }
        })
    }

    /// Sends the client the reason why its command did not start. These few bytes fit into a new
    /// socket's buffer.
    pub(crate) fn refuse(self, why: &str) {
        if let Some(socket) = &self.socket {
            let why = &why[..why.floor_char_boundary(1_000)];
            let _ = socket.send(&FromChunk::Output {
                stream: OutputStream::Error,
                bytes: format!("zg-worker: {why}\n").into_bytes(),
            });
            let _ = socket.send(&FromChunk::Exited(EXIT_CODE_NOT_STARTABLE));
        }
    }

    pub(crate) fn end(self, exit_code: u8) {
        match &self.exit {
            Some(exit) => drop(exit.send(exit_code)),
            None => self.refuse("cannot open the standard streams of the command"),
        }
    }
}

/// Writes the client's input until the stream ends. Returns `input` unless the client has closed it
/// too.
fn write_input(input: OwnedFd, socket: &RecordSocket) -> Option<OwnedFd> {
    let mut input = Some(input);
    while let Some(record) = socket.receive() {
        match (record, &input) {
            (ToChunk::Input(bytes), Some(file)) => {
                write_all(file, &bytes, socket);
            }
            (ToChunk::Resize(size), Some(file)) => set_terminal_size(file, size),
            (ToChunk::End, _) => input = None,
            _ => {}
        }
    }
    input
}

fn send_output(files: Vec<OwnedFd>, socket: &RecordSocket, exited: &Receiver<u8>) -> Option<()> {
    let mut outputs: Vec<_> = [OutputStream::Output, OutputStream::Error]
        .into_iter()
        .zip(files)
        .collect();

    let exit_code = loop {
        match exited.try_recv() {
            Ok(exit_code) => break exit_code,
            Err(TryRecvError::Empty) if outputs.is_empty() => break exited.recv().ok()?,
            Err(TryRecvError::Empty) => send_ready(&mut outputs, socket, CHECK_INTERVAL)?,
            Err(TryRecvError::Disconnected) => return None,
        };
    };

    for _ in 0..LAST_READS_MAX {
        if !send_ready(&mut outputs, socket, Duration::ZERO)? {
            break;
        }
    }
    socket.send(&FromChunk::Exited(exit_code)).ok()
}

/// Reads once from each output that is ready, and removes those that have ended. Returns true if
/// any was ready, and `None` if the stream has ended.
fn send_ready(
    outputs: &mut Vec<(OutputStream, OwnedFd)>,
    socket: &RecordSocket,
    timeout: Duration,
) -> Option<bool> {
    let files = outputs.iter().map(|(_, file)| file);
    let mut polled: Vec<_> = files.map(|file| PollFd::new(file, PollFlags::IN)).collect();
    let _ = poll(&mut polled, Timespec::try_from(timeout).ok().as_ref());
    let ready: Vec<usize> = (0..polled.len())
        .filter(|at| !polled[*at].revents().is_empty())
        .collect();

    for &at in ready.iter().rev() {
        let (stream, file) = &outputs[at];
        let mut bytes = vec![0; PAYLOAD_SIZE_MAX];
        match rustix::io::read(file, &mut bytes) {
            Ok(length @ 1..) => {
                bytes.truncate(length);
                let stream = *stream;
                socket.send(&FromChunk::Output { stream, bytes }).ok()?;
            }
            Err(Errno::INTR | Errno::AGAIN) => {}
            // A terminal reports its end as an error.
            Ok(_) | Err(_) => drop(outputs.remove(at)),
        }
    }
    Some(!ready.is_empty())
}
