//! The nodes and keys of one machine, their state, and their removal.
//!
//! The record of a server's master lists the keys of the server's other processes. Servers and
//! workers are named after their machine by default, as `NAME-master` and `NAME-worker`.

use wire::record::{DiskState, NodeRecord};
use wire::{AccountId, ClientKey, KeyKind, NodeState, Role};

use crate::{ClientError, Connection};

/// The state of a node as it is shown to users.
pub fn state_word(node: &NodeRecord) -> &'static str {
    match node.state {
        NodeState::Up if node.is_restarting => "restarting",
        NodeState::Up if node.health.disk != DiskState::Ok => node.health.disk.word(),
        NodeState::Up if node.health.failure.is_some() => "unhealthy",
        NodeState::Up if node.health.is_suspect => "suspect",
        state => state.word(),
    }
}

/// The nodes of one server.
#[derive(Clone, Debug)]
pub struct ServerNodes<'a> {
    pub master: &'a NodeRecord,
    /// The server's load balancer and storage node, if they are registered.
    pub others: Vec<&'a NodeRecord>,
}

impl<'a> ServerNodes<'a> {
    /// Groups `nodes` into servers.
    pub fn among(nodes: &'a [NodeRecord]) -> Vec<Self> {
        let masters = nodes.iter().filter(|node| !node.server_keys.is_empty());
        let server = |master: &'a NodeRecord| Self {
            master,
            others: nodes
                .iter()
                .filter(|node| master.server_keys.contains(&node.public_key))
                .collect(),
        };
        masters.map(server).collect()
    }

    /// The name of the server's machine.
    pub fn name(&self) -> &'a str {
        let name = &self.master.name;
        name.strip_suffix("-master").unwrap_or(name)
    }

    /// Returns the server's nodes, starting with the master.
    pub fn nodes(&self) -> impl Iterator<Item = &'a NodeRecord> {
        std::iter::once(self.master).chain(self.others.iter().copied())
    }
}

/// The nodes and keys that belong to one machine.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub nodes: Vec<NodeRecord>,
    /// Keys that belong to no registered node, such as a gateway's key.
    pub keys: Vec<ClientKey>,
}

impl Machine {
    /// Returns the server and the workers of the machine with this name, excluding workers of
    /// accounts other than `user`. The result is empty if there is no such machine.
    pub fn named(name: &str, nodes: &[NodeRecord], user: AccountId) -> Result<Self, ClientError> {
        let mut servers = ServerNodes::among(nodes);
        servers.retain(|server| server.name() == name);
        let workers: Vec<&NodeRecord> = nodes
            .iter()
            .filter(|node| node.role == Role::Worker && node.serves(user))
            .filter(|node| node.name == name || node.name.strip_suffix("-worker") == Some(name))
            .collect();
        if servers.len() > 1 || workers.len() > 1 {
            return Err(ClientError::Refused {
                code: wire::ErrorCode::InvalidRequest,
                detail: format!("several machines have the name '{name}': use the ID of a node"),
            });
        }

        let mut machine = Self::default();
        machine.nodes.extend(workers.into_iter().cloned());
        if let Some(server) = servers.pop() {
            machine.nodes.extend(server.nodes().cloned());
            machine.keys.extend(&server.master.server_keys);
        }
        Ok(machine)
    }
}

impl Connection {
    /// Permanently removes the nodes of a stopped machine, and revokes its keys, except for the key
    /// of this connection. `are_files_lost` permits the loss of files. Returns the roles of the
    /// revoked keys.
    ///
    /// The call can be retried after an error, because the master, whose record lists the other
    /// nodes, is removed last.
    pub fn forget_machine(
        &mut self,
        machine: &Machine,
        are_files_lost: bool,
    ) -> Result<Vec<Role>, ClientError> {
        // Remove storage nodes first: their removal is the most likely to be refused, and in that
        // case nothing has changed yet.
        let mut nodes: Vec<&NodeRecord> = machine.nodes.iter().collect();
        nodes.sort_by_key(|node| node.role != Role::Storage);
        let (masters, others): (Vec<&NodeRecord>, Vec<&NodeRecord>) = nodes
            .into_iter()
            .partition(|node| node.role == Role::Master);
        for node in others {
            self.forget_node(node.node, are_files_lost)?;
        }

        let own_key = self.cluster.certificate.public;
        let mut revoked = Vec::new();
        for (key, role) in self.connection_keys()? {
            if machine.keys.contains(&key) && key != own_key {
                self.revoke_key(key, false)?;
                revoked.push(role);
            }
        }

        for master in masters {
            self.remove_master(master.node)?;
            self.revoke_key(master.public_key, false)?;
            self.cluster.remove_master(master.public_key)?;
        }
        Ok(revoked)
    }

    /// The valid keys of the people and processes that this account may see, with their roles.
    pub fn connection_keys(&mut self) -> Result<Vec<(ClientKey, Role)>, ClientError> {
        let keys = self
            .accounts()?
            .into_iter()
            .flat_map(|account| account.keys);
        let held = keys.filter(|key| key.kind == KeyKind::Connection);
        Ok(held.map(|key| (key.key, key.role)).collect())
    }
}
