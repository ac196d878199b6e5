//! Forwards standard input to a command on another member.
//!
//! The caller only peeks at the first byte until the command has read it. Unlike ssh, `zg on`
//! therefore does not consume the input of a surrounding `while read` loop.

use std::io::{self, Read, Write};
use std::process::ChildStdin;
use std::thread;
use std::time::Duration;

use node::channel::{Receiver, RecvTimeoutError, bounded};
use rustix::io::{ioctl_fionread, pread};
use rustix::pipe::{SpliceFlags, tee};

use crate::channel::Sender;
use crate::message::{Message, PIECE_SIZE_MAX};

/// Maximum number of `Input` messages not yet acknowledged by `Taken`. The limit ensures that the
/// agent can always keep reading, and so sees a signal or a closed connection immediately.
const INPUTS_MAX: usize = 16;
/// No event reports a read from a pipe, so the agent checks at this interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Sends the standard input of this process. `taken` receives an item for each `Taken` message.
pub(crate) fn send(sender: &Sender, taken: &Receiver<()>) -> io::Result<()> {
    let mut input = io::stdin();
    if let Some(first) = peek() {
        if sender.send(&Message::Peeked(vec![first])).is_err() || taken.recv().is_err() {
            return Ok(());
        }
        input.read_exact(&mut [0])?;
    }

    let mut buffer = vec![0; PIECE_SIZE_MAX];
    for count in 1.. {
        let length = input.read(&mut buffer)?;
        let sent = sender.send(&Message::Input(buffer[..length].to_vec()));
        if sent.is_err() || length == 0 || INPUTS_MAX <= count && taken.recv().is_err() {
            break;
        }
    }
    Ok(())
}

/// Waits for the first byte of a file or pipe, and returns it without consuming it.
fn peek() -> Option<u8> {
    let mut byte = [0];
    let length = match rustix::fs::tell(io::stdin()) {
        Ok(offset) => pread(io::stdin(), &mut byte, offset).ok()?,
        Err(_) => {
            let (mut copy, writer) = io::pipe().ok()?;
            tee(io::stdin(), writer, 1, SpliceFlags::empty()).ok()?;
            copy.read(&mut byte).ok()?
        }
    };
    (length == 1).then_some(byte[0])
}

/// Starts a thread that writes the messages `Peeked` and `Input` to a command.
pub(crate) fn receive(stdin: Option<ChildStdin>, sender: Sender) -> node::channel::Sender<Message> {
    let (tx, rx) = bounded(INPUTS_MAX);
    if let Some(stdin) = stdin {
        thread::spawn(move || write(stdin, &rx, &sender));
    }
    tx
}

fn write(mut stdin: ChildStdin, messages: &Receiver<Message>, sender: &Sender) -> io::Result<()> {
    for message in messages {
        if let Message::Peeked(bytes) = message {
            stdin.write_all(&bytes)?;
            while 0 < ioctl_fionread(&stdin)? {
                if messages.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return Ok(());
                }
            }
        } else if let Message::Input(bytes) = message
            && !bytes.is_empty()
        {
            stdin.write_all(&bytes)?;
        } else {
            break;
        }
        sender.send(&Message::Taken)?;
    }
    Ok(())
}
