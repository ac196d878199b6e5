//! Channels between the owner, which is the thread that runs a core, and its helper threads.
//!
//! The owner never blocks on a channel; helpers may. A helper pushes its item, then wakes the owner
//! through its `Bell`. A channel to helpers can be `unbounded` if the core limits the number of
//! items.

use crossbeam::channel::SendError;
pub use crossbeam::channel::{
    Receiver, RecvTimeoutError, Sender, TryRecvError, TrySendError, bounded, unbounded,
};

use crate::Bell;

/// Creates a channel from helpers to the owner with a capacity of `items_max` items.
pub fn to_owner<T>(items_max: usize, bell: &Bell) -> (Outbox<T>, Inbox<T>) {
    let (tx, rx) = bounded(items_max);
    (
        Outbox {
            tx,
            bell: bell.clone(),
        },
        Inbox { rx },
    )
}

/// Creates a channel from the owner to helpers with a capacity of `items_max` items. Helpers block
/// on the receiver.
pub fn to_helper<T>(items_max: usize) -> (Orders<T>, Receiver<T>) {
    let (tx, rx) = bounded(items_max);
    (Orders { tx }, rx)
}

/// The sending end of a helper.
#[derive(Debug)]
pub struct Outbox<T> {
    tx: Sender<T>,
    bell: Bell,
}

impl<T> Clone for Outbox<T> {
    fn clone(&self) -> Self {
        Self {
            tx: self.tx.clone(),
            bell: self.bell.clone(),
        }
    }
}

impl<T> Outbox<T> {
    /// Blocks while the channel is full. An error means that the owner has exited and the helper
    /// should stop.
    pub fn send(&self, item: T) -> Result<(), SendError<T>> {
        let sent = self.tx.send(item);
        self.bell.ring();
        sent
    }

    pub fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        let sent = self.tx.try_send(item);
        self.bell.ring();
        sent
    }
}

/// The receiving end of the owner.
#[derive(Debug)]
pub struct Inbox<T> {
    rx: Receiver<T>,
}

impl<T> Inbox<T> {
    /// Returns the next item. The error distinguishes an empty channel from one whose senders have
    /// all been dropped.
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        self.rx.try_recv()
    }
}

/// The sending end of the owner.
#[derive(Debug)]
pub struct Orders<T> {
    tx: Sender<T>,
}

impl<T> Orders<T> {
    /// Returns the item in the error if the channel is full; the owner then keeps it in its own
    /// bounded queue.
    pub fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        self.tx.try_send(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_is_in_the_channel_when_the_bell_rings() {
        let bell = Bell::new().unwrap();
        let (outbox, inbox) = to_owner(1, &bell);
        outbox.send(7).unwrap();
        assert!(!bell.begin_sleep());
        assert_eq!(outbox.try_send(8), Err(TrySendError::Full(8)));
        assert_eq!(inbox.try_recv(), Ok(7));
        drop(outbox);
        assert_eq!(inbox.try_recv(), Err(TryRecvError::Disconnected));
    }

    #[test]
    fn a_full_channel_returns_the_item() {
        let (orders, tasks) = to_helper(1);
        orders.try_send(1).unwrap();
        assert_eq!(orders.try_send(2), Err(TrySendError::Full(2)));
        assert_eq!(tasks.recv(), Ok(1));
    }
}
