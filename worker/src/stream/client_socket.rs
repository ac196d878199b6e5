//! A socket of a run that waits for the stream of its client.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

use node::channel::{self, Sender};
use parking_lot::Mutex;

use super::spawn;

pub(crate) struct ClientSocket {
    socket: Arc<Mutex<Option<Arc<OwnedFd>>>>,
    attached: Sender<()>,
}

impl ClientSocket {
    /// Closes the socket unless it is taken within `timeout`.
    pub(crate) fn new(socket: OwnedFd, timeout: Duration) -> io::Result<Self> {
        let (attached, client) = channel::unbounded();
        let socket = Arc::new(Mutex::new(Some(Arc::new(socket))));

        let unattached = socket.clone();
        spawn("client-socket", move || {
            if client.recv_timeout(timeout).is_err() {
                unattached.lock().take();
            }
        })?;
        Ok(Self { socket, attached })
    }

    /// A reference that does not keep the socket open.
    pub(crate) fn downgrade(&self) -> Weak<OwnedFd> {
        self.socket.lock().as_ref().map_or_default(Arc::downgrade)
    }

    /// Returns `None` if the client comes too late, or for the second time.
    pub(crate) fn take(&self) -> Option<Arc<OwnedFd>> {
        let socket = self.socket.lock().take();
        let _ = self.attached.send(());
        socket
    }
}
