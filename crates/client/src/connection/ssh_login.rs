//! Decides when ssh may ask the user for a password.
//!
//! A connection falls back to ssh by itself, but never with a prompt: a server that is down looks
//! like one behind a firewall. The user is asked only if a command cannot do without ssh.

use node::ssh::Prompts;
use wire::record::NodeRecord;
use wire::{Duration, NodeState};

use crate::Connection;

/// Time that the first request waits before ssh may ask. An election takes less.
const PROMPT_DELAY: Duration = Duration::from_millis(1_500);

impl Connection {
    /// Lets ssh ask if the leader is out of reach for a request that has `waited` so long. Returns
    /// true if ssh has logged in.
    pub(super) fn log_in_for_leader(&mut self, waited: Duration) -> bool {
        // A command that has reached the cluster waits out a restart, which a prompt would block.
        if waited < PROMPT_DELAY || self.has_answer {
            return false;
        }

        let is_in_reach = match self.named_leader {
            Some(leader) => self.endpoint.is_connected(leader),
            None => self
                .masters
                .peers()
                .any(|it| self.endpoint.is_connected(it)),
        };
        !is_in_reach && self.log_in()
    }

    /// Lets ssh ask if all running storage nodes have been tried, and none is connected.
    pub(super) fn log_in_for_storage(&mut self, storages: &[NodeRecord]) {
        let is_out_of_reach = |node: &NodeRecord| {
            let known = self.storages.get(&node.node);
            known.is_some_and(|(_, peer)| !self.endpoint.is_connected(*peer))
        };

        let running = storages.iter().filter(|it| it.state != NodeState::Lost);
        let mut running = running.peekable();
        if running.peek().is_some() && running.all(is_out_of_reach) {
            self.log_in();
        }
    }

    /// Returns true if ssh has asked and logged in. After a failure, it does not ask again, and the
    /// error of the request includes ssh's error.
    fn log_in(&mut self) -> bool {
        if self.prompts == Prompts::Never {
            return false;
        }

        self.cluster.via.connect().unwrap_or_else(|_| {
            self.prompts = Prompts::Never;
            false
        })
    }
}
