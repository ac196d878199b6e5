//! The process on a simulated machine: one of the shells, or a client.

use wire::{Instant, PeerId};

use crate::client::Client;
use crate::context::{MachineDisk, TurnContext};
use crate::network::Host;
use crate::shell::{LoadBalancerShell, MasterShell, StorageShell, WorkerShell};

#[derive(Debug)]
pub enum Process {
    Master(Box<MasterShell>),
    LoadBalancer(Box<LoadBalancerShell>),
    Storage(Box<StorageShell>),
    Worker(Box<WorkerShell>),
    Client(Box<Client>),
}

impl Process {
    pub fn receive(&mut self, from: PeerId, frames: &[Vec<u8>], context: &mut TurnContext<'_>) {
        match self {
            Self::Master(shell) => shell.receive(from, frames, context),
            Self::LoadBalancer(shell) => shell.receive(from, frames, context),
            Self::Storage(shell) => shell.receive(from, frames, context),
            Self::Worker(shell) => shell.receive(from, frames, context),
            Self::Client(client) => client.receive(from, frames, context),
        }
    }

    /// Called when a timer that the shell has set expires.
    pub fn due(&mut self, number: u64, context: &mut TurnContext<'_>) {
        match self {
            Self::Master(shell) => shell.due(number, context),
            Self::LoadBalancer(_) => unreachable!("a load balancer sets no timers"),
            Self::Storage(shell) => shell.due(number, context),
            Self::Worker(shell) => shell.due(number, context),
            Self::Client(_) => unreachable!("a client sets no timers"),
        }
    }

    /// Called when the connection to a restarted server is restored.
    pub fn reconnected(&mut self, server: Host, context: &mut TurnContext<'_>) {
        match self {
            Self::Master(_) | Self::LoadBalancer(_) | Self::Storage(_) | Self::Client(_) => {}
            Self::Worker(shell) => shell.reconnected(server, context),
        }
    }

    /// Called on a server when a caller's connection is closed.
    pub fn peer_gone(&mut self, peer: PeerId, context: &mut TurnContext<'_>) {
        match self {
            Self::Master(shell) => shell.peer_gone(peer, context),
            Self::LoadBalancer(shell) => shell.peer_gone(peer, context),
            Self::Storage(_) | Self::Worker(_) | Self::Client(_) => {}
        }
    }

    pub fn tick(&mut self, context: &mut TurnContext<'_>) {
        match self {
            Self::Master(shell) => shell.tick(context),
            Self::LoadBalancer(shell) => shell.tick(context),
            Self::Storage(shell) => shell.tick(context),
            Self::Worker(shell) => shell.tick(context),
            Self::Client(client) => client.tick(context),
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Master(shell) => shell.next_deadline(),
            Self::LoadBalancer(shell) => shell.core.next_deadline(),
            Self::Storage(shell) => shell.next_deadline(),
            Self::Worker(shell) => shell.next_deadline(),
            Self::Client(client) => client.next_deadline(),
        }
    }

    /// Returns true for a node that has seen a newer generation, and must start afresh.
    pub fn is_outdated(&self) -> bool {
        match self {
            Self::LoadBalancer(shell) => shell.core.master_link().is_outdated(),
            Self::Storage(shell) => shell.core.master_link().is_outdated(),
            Self::Worker(shell) => shell.core.master_link().is_outdated(),
            Self::Master(_) | Self::Client(_) => false,
        }
    }

    pub fn check_invariants(&mut self) {
        match self {
            Self::Master(shell) => shell.check_invariants(),
            Self::LoadBalancer(shell) => shell.core.check_invariants(),
            Self::Storage(shell) => shell.core.check_invariants(),
            Self::Worker(shell) => shell.check_invariants(),
            Self::Client(_) => {}
        }
    }

    /// Kills the process, and returns the disk as a crash leaves it.
    pub fn crash(self, context: &mut TurnContext<'_>) -> MachineDisk {
        match self {
            Self::Master(shell) => MachineDisk::Master(shell.crash(context)),
            Self::Storage(shell) => MachineDisk::Storage(shell.crash(context)),
            Self::Worker(shell) => {
                shell.crash(context);
                MachineDisk::None
            }
            Self::LoadBalancer(_) | Self::Client(_) => MachineDisk::None,
        }
    }
}
