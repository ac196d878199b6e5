//! Forwards a command's output so that lines from several commands do not interleave.

use std::io::{self, PipeReader, Read, Write};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionread};

use crate::message::PIECE_SIZE_MAX;

/// An incomplete line, such as a prompt, is forwarded after this long without further output.
const LINE_WAIT: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

/// Lines longer than this are forwarded in pieces.
const LINE_SIZE_MAX: usize = 64 << 20;

/// Forwards all data from `pipe` to `send`, until end of file.
pub(crate) fn forward(
    pipe: &mut PipeReader,
    send: impl Fn(Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let mut buffer = vec![0; PIECE_SIZE_MAX];
    loop {
        match pipe.read(&mut buffer)? {
            0 => return Ok(()),
            length => send(buffer[..length].to_vec())?,
        }
    }
}

/// Like `forward`, but sends whole lines. Once the other end of `exited` is closed, it forwards
/// only the data that is already in the pipe.
pub(crate) fn forward_lines(
    pipe: &mut PipeReader,
    exited: &PipeReader,
    send: impl Fn(Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let mut pending = Vec::new();
    loop {
        let mut files = [&*pipe, exited].map(|file| PollFd::new(file, PollFlags::IN));
        match poll(&mut files, (!pending.is_empty()).then_some(&LINE_WAIT)) {
            Err(Errno::INTR) => continue,
            polled => polled?,
        };
        let [is_readable, has_exited] = files.map(|file| !file.revents().is_empty());

        let start = pending.len();
        let available = ioctl_fionread(&*pipe)?;
        pipe.by_ref().take(available).read_to_end(&mut pending)?;
        let is_over = has_exited || is_readable && available == 0;

        let length = match pending[start..]
            .iter()
            .rposition(|byte| matches!(byte, b'\n' | b'\r'))
        {
            _ if is_over || !is_readable => pending.len(),
            Some(last) => start + last + 1,
            None if LINE_SIZE_MAX < pending.len() => pending.len(),
            None => 0,
        };
        if 0 < length {
            send(pending.drain(..length).collect())?;
        }
        if is_over {
            return Ok(());
        }
    }
}

/// Writes in pieces that end at a line break and are small enough for a pipe to write atomically.
pub(crate) fn write_lines(mut to: impl Write, mut bytes: &[u8]) -> io::Result<()> {
    while libc::PIPE_BUF < bytes.len() {
        let is_end = |byte: &u8| *byte == b'\n';
        let within = bytes[..libc::PIPE_BUF].iter().rposition(is_end);
        let Some(last) = within.or_else(|| bytes.iter().position(is_end)) else {
            break;
        };

        to.write_all(&bytes[..=last])?;
        bytes = &bytes[last + 1..];
    }
    to.write_all(bytes)?;
    to.flush()
}
