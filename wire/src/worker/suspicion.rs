//! Sold workers that are suspected of failing the jobs of one of their buyers.

use crate::NodeId;
use crate::job::JobPayment;

/// A sold worker on which the chunks of one buyer keep failing, while they succeed elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub struct Suspicion {
    #[bilrost(1)]
    pub worker: NodeId,
    /// The fund that pays for these jobs.
    #[bilrost(2)]
    pub buyer: JobPayment,
}

/// The last part of a load balancer's heartbeat.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Suspicions {
    #[bilrost(1)]
    pub all: Vec<Suspicion>,
}
