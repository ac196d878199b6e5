//! A queue of messages that libzmq did not accept at once, for one peer.
//!
//! Messages are dropped after `AGE_MAX`. This is safe because senders repeat all important
//! messages, and it spares a peer that reconnects a backlog of stale heartbeats.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use wire::Instant;

use crate::Frames;

/// Maximum time that a message stays in the queue.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct SendQueue {
    messages: VecDeque<(Instant, Frames)>,
    bytes: usize,
    /// Bytes in all queues of the endpoint.
    total: Arc<AtomicUsize>,
}

/// Limits in bytes: for one queue, and for all queues of the endpoint together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimits {
    pub(crate) bytes_max: usize,
    pub(crate) total_max: usize,
}

impl SendQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Creates a queue that adds its size to `total`.
    pub(crate) fn new(total: Arc<AtomicUsize>) -> SendQueue {
        SendQueue {
            messages: VecDeque::new(),
            bytes: 0,
            total,
        }
    }

    /// Appends a message. Returns false if a limit would be exceeded.
    pub(crate) fn push(&mut self, frames: Frames, now: Instant, limits: QueueLimits) -> bool {
        let size = cost(&frames);
        if self.bytes + size > limits.bytes_max
            || self.total.load(Ordering::Relaxed) + size > limits.total_max
        {
            return false;
        }
        self.bytes += size;
        self.total.fetch_add(size, Ordering::Relaxed);
        self.messages.push_back((now, frames));
        true
    }

    /// Drops messages that have waited too long, and returns the first of the others.
    pub(crate) fn front(&mut self, now: Instant) -> Option<&mut Frames> {
        while self
            .messages
            .front()
            .is_some_and(|(since, _)| now.since(*since) > AGE_MAX)
        {
            self.pop();
        }
        self.messages.front_mut().map(|(_, frames)| frames)
    }

    pub(crate) fn pop(&mut self) {
        if let Some((_, frames)) = self.messages.pop_front() {
            let size = cost(&frames);
            self.bytes -= size;
            self.total.fetch_sub(size, Ordering::Relaxed);
        }
    }
}

impl Drop for SendQueue {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Returns the number of bytes that a message counts for. Each frame has a fixed cost, so that many
/// small messages also reach the limit.
fn cost(frames: &Frames) -> usize {
    const FRAME_COST: usize = 128;
    frames.size() + frames.0.len() * FRAME_COST
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: QueueLimits = QueueLimits {
        bytes_max: 10_000,
        total_max: 15_000,
    };

    fn fill(queue: &mut SendQueue) -> usize {
        let mut held = 0;
        while queue.push(vec![0; 872].into(), Instant(0), LIMITS) {
            held += 1;
        }
        held
    }

    #[test]
    fn each_queue_and_all_together_have_a_limit() {
        let total = Arc::new(AtomicUsize::new(0));
        let mut first = SendQueue::new(total.clone());
        let mut second = SendQueue::new(total.clone());
        assert_eq!(fill(&mut first), 10);
        assert_eq!(fill(&mut second), 5);
        first.pop();
        assert_eq!(fill(&mut second), 1);
        drop(second);
        assert_eq!(fill(&mut first), 1);
        drop(first);
        assert_eq!(total.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn old_messages_are_dropped() {
        let mut queue = SendQueue::default();
        assert!(queue.push(vec![1].into(), Instant(0), LIMITS));
        assert!(queue.push(vec![2].into(), Instant(0) + AGE_MAX, LIMITS));
        let front = queue.front(Instant(1) + AGE_MAX).unwrap();
        assert_eq!(*front.0[0], [2]);
        queue.pop();
        assert!(queue.is_empty());
        assert_eq!(queue.bytes, 0);
    }
}
