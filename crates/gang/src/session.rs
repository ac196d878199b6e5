//! The client side of a command that runs on a member.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::thread;

use node::channel::unbounded;

use crate::channel::{self, Receiver, Sender};
use crate::lines::write_lines;
use crate::message::{Message, RemoteCommand};
use crate::{Roster, input};

pub(crate) struct Session {
    pub sender: Sender,
    receiver: Receiver,
    /// See `input::send`.
    taken: Option<node::channel::Sender<()>>,
}

impl Session {
    pub fn start(roster: &Roster, rank: usize, command: RemoteCommand) -> io::Result<Self> {
        let (sender, receiver) = channel::call(roster, rank)?;
        sender.send(&Message::Run(command))?;

        Ok(Self {
            sender,
            receiver,
            taken: None,
        })
    }

    /// Sends the standard input of this process to the command, on another thread.
    pub fn feed(&mut self) {
        let (tx, rx) = unbounded();
        self.taken = Some(tx);

        let sender = self.sender.clone();
        thread::spawn(move || {
            // The command must not mistake a read error for the end of its input.
            if let Err(error) = input::send(&sender, &rx) {
                eprintln!("zg on: cannot read standard input: {error}");
                sender.close();
            }
        });
    }

    /// Prints the output of the command until it has ended.
    pub fn wait(mut self) -> io::Result<ExitStatus> {
        loop {
            match self.receiver.receive()? {
                Message::Output(bytes) => write_lines(io::stdout().lock(), &bytes)?,
                Message::Error(bytes) => write_lines(io::stderr().lock(), &bytes)?,
                Message::Taken => _ = self.taken.as_ref().map(|tx| tx.send(())),
                Message::Exited(status) => return Ok(ExitStatus::from_raw(status)),
                Message::Describe
                | Message::Variables(_)
                | Message::Files(_)
                | Message::Run(_)
                | Message::Input(_)
                | Message::Peeked(_)
                | Message::Signal(_) => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }
}
