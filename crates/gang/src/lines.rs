//! Passes the output of a command on, so that the lines of several commands do not mix.

use std::io::{self, PipeReader, Read, Write};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionread};

use crate::message::PIECE_SIZE_MAX;

/// Time without output after which the beginning of a line is passed on, such as a prompt.
const LINE_WAIT: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

/// A longer line is passed on in pieces.
const LINE_SIZE_MAX: usize = 64 << 20;

/// Passes all that arrives in `pipe` to `send`, until its end.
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

/// Like `forward`, in whole lines. Once the other end of `exited` is closed, it passes on only what
/// is in the pipe already.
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

/// Writes in pieces that end with a line, and that a pipe does not mix with those of other writers.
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
