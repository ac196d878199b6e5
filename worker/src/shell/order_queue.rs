//! Passes work to a helper thread without blocking the main loop.

use std::collections::VecDeque;

use node::channel::Orders;

/// Sends requests to a helper thread, and buffers them while its channel is full.
pub(super) struct OrderQueue<T> {
    orders: Orders<T>,
    /// The buffered requests. Their number is bounded by the jobs and unconfirmed runs that the
    /// core allows.
    waiting: VecDeque<T>,
}

impl<T> OrderQueue<T> {
    pub(super) fn new(orders: Orders<T>) -> Self {
        Self {
            orders,
            waiting: VecDeque::new(),
        }
    }

    pub(super) fn push(&mut self, order: T) {
        self.waiting.push_back(order);
        self.flush();
    }

    pub(super) fn flush(&mut self) {
        while let Some(order) = self.waiting.pop_front() {
            if let Err(full) = self.orders.try_send(order) {
                return self.waiting.push_front(full.into_inner());
            }
        }
    }
}
