//! The encrypted streams between the members' mounts and the file server of member 0.

use std::io::{self, Read, Write};
use std::net::TcpListener;

use crate::agent::{take_port, wait_for};
use crate::channel::{self, Receiver, Sender};
use crate::message::Message;
use crate::{ROSTER_VARIABLE, Roster};

pub struct FilesReader {
    receiver: Receiver,
    unread: io::Cursor<Vec<u8>>,
}

pub struct FilesWriter(Sender);

/// The roster that the worker has given to this process, if it runs in a member.
pub fn given_roster() -> io::Result<Option<Roster>> {
    let json = std::env::var(ROSTER_VARIABLE).ok();
    Ok(json.as_deref().map(serde_json::from_str).transpose()?)
}

/// Binds the port of the file server.
pub fn listen(roster: &Roster) -> io::Result<TcpListener> {
    take_port(roster, roster.files_port)
}

/// Calls `serve` for the stream of each member, on a thread of its own. Never returns.
pub fn accept(
    listener: &TcpListener,
    roster: &Roster,
    serve: impl Fn(FilesReader, FilesWriter) + Sync,
) {
    channel::accept(listener, roster, |sender, receiver, _| {
        serve(FilesReader::new(receiver), FilesWriter(sender));
    });
}

/// Connects to the file server, once member 0 has started.
pub fn connect(roster: &Roster) -> io::Result<(FilesReader, FilesWriter)> {
    let (sender, receiver) = wait_for(roster, 0, roster.files_port)?;
    sender.send(&Message::Files(Vec::new()))?;
    Ok((FilesReader::new(receiver), FilesWriter(sender)))
}

/// True if the file server accepts connections.
pub fn is_served(roster: &Roster) -> bool {
    channel::call_port(roster, 0, roster.files_port).is_ok()
}

impl FilesReader {
    fn new(receiver: Receiver) -> Self {
        Self {
            receiver,
            unread: io::Cursor::default(),
        }
    }
}

impl Read for FilesReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.position() == self.unread.get_ref().len() as u64 {
            let Message::Files(bytes) = self.receiver.receive()? else {
                return Err(io::ErrorKind::InvalidData.into());
            };
            self.unread = io::Cursor::new(bytes);
        }
        self.unread.read(buffer)
    }
}

impl Write for FilesWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(&Message::Files(bytes.to_vec()))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
