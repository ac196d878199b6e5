//! Kernel requests that are waiting for storage.
//!
//! They may wait for minutes, and a process cannot be killed until the worker has answered its
//! request. So the requests of processes that are being stopped are failed early.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The reply to a waiting request. The first thread to take it answers the request.
pub(super) struct SharedReply<R> {
    reply: Mutex<Option<R>>,
    fail: fn(R),
}

impl<R> SharedReply<R> {
    pub(super) fn take(&self) -> Option<R> {
        self.reply.lock().take()
    }

    pub(super) fn is_taken(&self) -> bool {
        self.reply.lock().is_none()
    }
}

trait Failable: Send + Sync {
    fn fail(&self);
}

impl<R: Send> Failable for SharedReply<R> {
    fn fail(&self) {
        if let Some(reply) = self.take() {
            (self.fail)(reply);
        }
    }
}

struct WaitingRequest {
    /// The process id that the kernel has reported.
    reader: u32,
    reply: Weak<dyn Failable>,
    /// True if the request was already waiting at the previous check.
    is_slow: bool,
}

#[derive(Default)]
pub(super) struct WaitingRequests(Mutex<Vec<WaitingRequest>>);

impl WaitingRequests {
    /// Registers a request. `fail` answers it with an error.
    pub(super) fn add<R: Send + 'static>(
        &self,
        reader: u32,
        reply: R,
        fail: fn(R),
    ) -> Arc<SharedReply<R>> {
        let shared = Arc::new(SharedReply {
            reply: Mutex::new(Some(reply)),
            fail,
        });
        let reply = Arc::downgrade(&shared) as Weak<SharedReply<R>>;
        self.0.lock().push(WaitingRequest {
            reader,
            reply,
            is_slow: false,
        });
        shared
    }

    /// The processes whose requests were already waiting at the last call of `fail_slow`.
    pub(super) fn slow_readers(&self) -> Vec<u32> {
        let requests = self.0.lock();
        let slow = requests
            .iter()
            .filter(|request| request.is_slow && request.reply.strong_count() > 0);
        slow.map(|request| request.reader).collect()
    }

    /// Fails the requests that have waited since the previous call, if `is_ending` is true for
    /// their process.
    pub(super) fn fail_slow(&self, is_ending: impl Fn(u32) -> bool) {
        let mut slow = Vec::new();
        self.0.lock().retain_mut(|request| {
            let Some(reply) = request.reply.upgrade() else {
                return false;
            };
            if std::mem::replace(&mut request.is_slow, true) {
                slow.push((request.reader, reply));
            }
            true
        });
        for (_, reply) in slow.into_iter().filter(|(reader, _)| is_ending(*reader)) {
            reply.fail();
        }
    }
}
