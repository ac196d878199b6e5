//! The state of one client, and the state that all clients share.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{ClientError, Cluster, Connection};
use node::Clock;
use wire::{FileId, JobId};

/// The state shared by all clients.
pub struct Shared {
    pub clock: Clock,
    pub is_over: AtomicBool,
    /// The jobs that were acknowledged last.
    pub recent: Mutex<VecDeque<JobId>>,
    /// The stored files, each with the seed from which its content is generated.
    pub files: Mutex<Vec<(FileId, u64)>>,
    /// The program and arguments of a long job.
    pub program: Vec<Vec<u8>>,
}

pub struct Client<'a> {
    pub connection: Connection,
    pub shared: &'a Shared,
    pub number: u64,
    random: u64,
}

impl<'a> Client<'a> {
    pub fn open(cluster: &Cluster, shared: &'a Shared, number: u64) -> Result<Self, ClientError> {
        let connection = Connection::open(cluster.clone())?;
        let random = shared.clock.now().0 ^ (number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        Ok(Self {
            connection,
            shared,
            number,
            random,
        })
    }

    pub fn is_over(&self) -> bool {
        self.shared.is_over.load(Ordering::SeqCst)
    }

    /// A random number below `bound`.
    pub fn random_below(&mut self, bound: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % bound
    }
}
