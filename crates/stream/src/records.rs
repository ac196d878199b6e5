//! Records on the socket of a stream. Each is a frame without a header.

use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::retry_on_intr;
use rustix::net::SendFlags;
use wire::{Record, frame};

/// Maximum number of bytes of input or output in one record.
pub const PAYLOAD_SIZE_MAX: usize = 64 << 10;
/// Maximum size of a record. The other end may be hostile, so a larger record ends the stream.
const RECORD_SIZE_MAX: usize = 2 * PAYLOAD_SIZE_MAX;

/// A socket on which several threads can send records, and one can receive them. It is closed with
/// its last clone.
#[derive(Clone, Debug)]
pub struct RecordSocket {
    socket: Arc<UnixStream>,
    /// Held while a record is sent.
    sending: Arc<Mutex<()>>,
}

impl RecordSocket {
    pub fn new(socket: UnixStream) -> Self {
        Self {
            socket: Arc::new(socket),
            sending: Arc::default(),
        }
    }

    /// Blocks until the stream has accepted the record. Fails if the stream has ended.
    pub fn send<'a>(&self, record: &impl Record<'a>) -> io::Result<()> {
        let mut bytes = Vec::new();
        frame::append(&mut bytes, &[], &[&record.to_record()]);

        let _sending = self.sending.lock();
        send_all(&self.socket, &bytes)
    }

    /// Blocks until a record arrives. Returns `None` at the end of the stream, if the stream ends
    /// within a record, or if this version cannot read the record.
    pub fn receive<T: for<'a> Record<'a>>(&self) -> Option<T> {
        let ([], body) = frame::read(&mut &*self.socket, RECORD_SIZE_MAX).ok()?;
        T::from_record_lenient(&body).ok()
    }

    /// Ends the stream after the records that were sent, and wakes the threads that use it.
    pub fn close(&self) {
        // The shutdown fails only if the stream has already ended.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    pub fn socket(&self) -> &UnixStream {
        &self.socket
    }
}

/// Like `write_all`, but a closed socket never raises SIGPIPE.
pub fn send_all(socket: &UnixStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match retry_on_intr(|| rustix::net::send(socket, bytes, SendFlags::NOSIGNAL))? {
            0 => return Err(ErrorKind::WriteZero.into()),
            length => bytes = &bytes[length..],
        }
    }
    Ok(())
}
