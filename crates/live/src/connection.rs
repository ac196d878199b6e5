//! The connection from a mount to a file server in another process.
//!
//! A request waits for its reply however long that takes. If the stream ends, it waits forever,
//! because programs take an error for a missing file. The owner of the mount has to kill them.

use std::collections::HashMap;
use std::io::{self, BufReader, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use node::channel::{self, Sender};
use parking_lot::Mutex;
use rustix::io::Errno;

use crate::message::{Reply, Request, encode_frame, read_frame, write_frame};

/// A file server, as a mount sees it.
pub trait Backend: Send + Sync {
    /// Performs a request. The reply is never `Reply::Failed`.
    fn call(&self, request: Request) -> Result<Reply, Errno>;

    /// Sends a request whose reply is not needed.
    fn send(&self, request: Request) {
        let _ = self.call(request);
    }
}

pub struct Connection {
    writer: Mutex<Box<dyn Write + Send>>,
    last_number: AtomicU64,
    /// The callers that wait for a reply, by the numbers of their requests.
    callers: Mutex<HashMap<u64, Sender<Reply>>>,
}

impl Connection {
    /// A thread must call `receive_replies` with the other half of the stream.
    pub fn new(writer: impl Write + Send + 'static) -> Self {
        Self {
            writer: Mutex::new(Box::new(writer)),
            last_number: AtomicU64::new(0),
            callers: Mutex::default(),
        }
    }

    /// Passes the replies to their callers, and returns why the stream has ended.
    pub fn receive_replies(&self, reader: impl Read) -> io::Error {
        let mut reader = BufReader::new(reader);
        loop {
            match read_frame(&mut reader, usize::MAX) {
                Ok((number, reply)) => {
                    if let Some(caller) = self.callers.lock().remove(&number) {
                        let _ = caller.send(reply);
                    }
                }
                Err(error) => return error,
            }
        }
    }

    fn write(&self, number: u64, request: &Request) {
        let frame = encode_frame(number, request);
        // `receive_replies` notices if the stream has ended.
        let _ = write_frame(&mut *self.writer.lock(), &frame);
    }
}

impl Backend for Connection {
    fn call(&self, request: Request) -> Result<Reply, Errno> {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let (caller, replies) = channel::bounded(1);
        self.callers.lock().insert(number, caller);
        self.write(number, &request);

        match replies.recv().expect("a caller is removed by its reply") {
            Reply::Failed(number) => Err(Errno::from_raw_os_error(number.clamp(1, 511))),
            reply => Ok(reply),
        }
    }

    fn send(&self, request: Request) {
        self.write(0, &request);
    }
}
