//! Passes work to a helper thread without blocking the main loop.

use std::collections::VecDeque;

use node::channel::Orders;

/// Maximum number of reports from helper threads that are queued for the main loop.
pub(crate) const REPORTS_MAX: usize = 1024;

/// Sends requests to a helper thread, and buffers them while its channel is full.
pub(crate) struct OrderQueue<T> {
    orders: Orders<T>,
    /// The buffered requests. Their number is bounded by the jobs and unconfirmed runs that the
    /// core allows.
    waiting: VecDeque<T>,
}

impl<T> OrderQueue<T> {
    pub(crate) fn new(orders: Orders<T>) -> Self {
        Self {
            orders,
            waiting: VecDeque::new(),
        }
    }

    pub(crate) fn push(&mut self, order: T) {
        self.waiting.push_back(order);
        self.flush();
    }

    pub(crate) fn flush(&mut self) {
        while let Some(order) = self.waiting.pop_front() {
            if let Err(full) = self.orders.try_send(order) {
                return self.waiting.push_front(full.into_inner());
            }
        }
    }
}
