//! A file that is open on a server.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::connection::Backend;
use crate::message::{Request, Target};

/// The file is closed on the server when this is dropped.
pub(super) struct Handle {
    pub backend: Arc<dyn Backend>,
    /// The server's number for the file.
    pub number: u64,
    pub is_live: bool,
    pub is_writable: bool,
    /// True if other machines can notice that the file is open, because it has been locked or may
    /// be mapped for writing.
    pub is_claimed: AtomicBool,
    /// A nearer copy of the content, and the epoch of the node in which it is valid.
    pub copy: Option<(u64, LocalCopy)>,
}

pub(super) enum LocalCopy {
    Bytes(Vec<u8>),
    Snapshot(File),
}

impl Handle {
    pub(super) fn target(&self) -> Target {
        Target {
            handle: Some(self.number),
            ..Target::default()
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.backend.send(Request::Close(self.number));
    }
}
