//! The client's end of a session: its input, its terminal, and its output.

use std::io::{self, Read, Write};
use std::time::Duration;

use client::Streams;
use client::records::{PAYLOAD_SIZE_MAX, RecordSocket};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use wire::OutputStream;
use wire::stream::{FromChunk, ToChunk};

use super::screen::{TerminalMode, terminal_size};

/// Interval at which the size of the terminal is read.
const SIZE_INTERVAL: Duration = Duration::from_millis(200);
const CTRL_C: u8 = 3;

/// Sends all of `input`. If it cannot be read, the stream is closed, so that the command does not
/// mistake the error for the end of its input.
pub fn send_input(mut input: impl Read, socket: &RecordSocket) {
    let mut buffer = vec![0; PAYLOAD_SIZE_MAX];
    loop {
        let sent = match input.read(&mut buffer) {
            Ok(0) => return drop(socket.send(&ToChunk::End)),
            Ok(length) => socket.send(&ToChunk::Input(buffer[..length].to_vec())),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            Err(_) => return socket.close(),
        };
        if sent.is_err() {
            return;
        }
    }
}

/// Sends the keys and the size of a raw terminal, until the stream ends or the terminal is
/// restored. Returns true if it has sent any key.
///
/// While the worker is out of reach, Ctrl-C interrupts this process instead.
pub fn send_keys(socket: &RecordSocket, streams: &Streams) -> bool {
    let timeout = Timespec::try_from(SIZE_INTERVAL).expect("it is short");
    let stdin = io::stdin();
    let mut size = None;
    let mut has_sent = false;

    loop {
        let current = terminal_size();
        if size.replace(current) != Some(current) {
            let _ = socket.send(&ToChunk::Resize(current));
        }

        let mut polled = [
            PollFd::new(&stdin, PollFlags::IN),
            PollFd::new(socket.socket(), PollFlags::empty()),
        ];
        let _ = poll(&mut polled, Some(&timeout));
        let keys = read_keys().filter(|_| polled[1].revents().is_empty());
        let Some(keys) = keys else {
            return has_sent;
        };

        if keys.contains(&CTRL_C) && streams.is_interrupted() {
            let _ = node::signal::send(std::process::id() as i32, libc::SIGINT);
        } else if !keys.is_empty() {
            has_sent = true;
            let _ = socket.send(&ToChunk::Input(keys));
        }
    }
}

/// The keys that have been typed. Returns `None` if the terminal was closed, or is no longer raw.
fn read_keys() -> Option<Vec<u8>> {
    // A prompt may have consumed the keys in the meantime.
    let mode = TerminalMode::lock();
    let stdin = io::stdin();
    let mut polled = [PollFd::new(&stdin, PollFlags::IN)];
    let is_ready = poll(&mut polled, Some(&Timespec::default())) == Ok(1);
    if !mode.is_raw() || !is_ready {
        return mode.is_raw().then(Vec::new);
    }

    let mut keys = [0; 4096];
    let length = rustix::io::read(&stdin, &mut keys)
        .ok()
        .filter(|it| *it > 0)?;
    Some(keys[..length].to_vec())
}

/// Writes the output of a session's command. Returns its exit code, or `None` if the stream has
/// ended before the command.
pub fn receive_output(
    socket: &RecordSocket,
    mut output: impl Write,
    mut error: impl Write,
) -> io::Result<Option<u8>> {
    while let Some(record) = socket.receive() {
        match record {
            FromChunk::Output { stream, bytes } => {
                let to: &mut dyn Write = match stream {
                    OutputStream::Output => &mut output,
                    OutputStream::Error => &mut error,
                };
                to.write_all(&bytes)?;
                to.flush()?;
            }
            FromChunk::Exited(code) => return Ok(Some(code)),
            FromChunk::HasRead => {}
        }
    }
    Ok(None)
}
