//! Message filters for scenarios: drop messages, or hold them back until they are released.

use super::World;
use crate::network::Envelope;

pub(super) struct Filter {
    pub(super) which: Box<dyn Fn(&Envelope) -> bool>,
    /// The messages held back, in order; `None` if the filter drops messages.
    pub(super) held: Option<Vec<Envelope>>,
    pub(super) is_on: bool,
}

impl std::fmt::Debug for Filter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Filter(on: {}, held: {:?})", self.is_on, self.held)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FilterId(usize);

impl World {
    /// Holds back all matching messages until `release`.
    pub fn hold(&mut self, which: impl Fn(&Envelope) -> bool + 'static) -> FilterId {
        self.filters.push(Filter {
            which: Box::new(which),
            held: Some(Vec::new()),
            is_on: true,
        });
        FilterId(self.filters.len() - 1)
    }

    /// Drops all matching messages until `release`.
    pub fn lose(&mut self, which: impl Fn(&Envelope) -> bool + 'static) -> FilterId {
        self.filters.push(Filter {
            which: Box::new(which),
            held: None,
            is_on: true,
        });
        FilterId(self.filters.len() - 1)
    }

    /// Returns the messages that a filter holds back.
    pub fn held(&self, filter: FilterId) -> &[Envelope] {
        self.filters[filter.0].held.as_deref().unwrap_or_default()
    }

    /// Removes a filter, and delivers the messages that it holds back.
    pub fn release(&mut self, filter: FilterId) {
        self.filters[filter.0].is_on = false;
        for envelope in self.filters[filter.0].held.take().unwrap_or_default() {
            self.network.deliver(envelope, self.now);
        }
    }

    /// Removes a filter, and drops the messages that it holds back.
    pub fn forget(&mut self, filter: FilterId) {
        self.filters[filter.0].is_on = false;
    }
}
