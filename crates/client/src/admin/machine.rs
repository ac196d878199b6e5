//! The nodes and keys of one machine, their state, and their removal.
//!
//! The record of a server's master lists the keys of the server's other processes. Every node has
//! the name of its machine.

use std::collections::BTreeSet;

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

/// The roles of a server that register as nodes.
const SERVER_ROLES: [Role; 3] = [Role::Master, Role::LoadBalancer, Role::Storage];

/// Orders the nodes of a machine: the server's come first.
pub fn role_position(node: &NodeRecord) -> usize {
    let position = SERVER_ROLES.iter().position(|role| *role == node.role);
    position.unwrap_or(SERVER_ROLES.len())
}

/// One machine as it is shown to users: the nodes that have the same name and owner.
#[derive(Clone, Debug)]
pub struct MachineNodes<'a> {
    /// Never empty. It has at most one worker, which is last.
    pub nodes: Vec<&'a NodeRecord>,
}

impl<'a> MachineNodes<'a> {
    /// Groups `nodes` into machines, sorted by name. A further worker with the same name is listed
    /// separately, because it has resources of its own.
    pub fn among(nodes: &'a [NodeRecord]) -> Vec<Self> {
        let mut sorted: Vec<&NodeRecord> = nodes.iter().collect();
        sorted.sort_by_cached_key(|node| (node.full_name(), role_position(node)));

        let machines = sorted.chunk_by(|node, next| {
            node.node_name() == next.node_name() && node.role != Role::Worker
        });
        machines
            .map(|nodes| Self {
                nodes: nodes.to_vec(),
            })
            .collect()
    }

    pub fn name(&self) -> String {
        self.nodes[0].full_name()
    }

    pub fn worker(&self) -> Option<&'a NodeRecord> {
        let mut nodes = self.nodes.iter().copied();
        nodes.find(|node| node.role == Role::Worker)
    }

    /// Lists the machine's roles, such as `server,worker`.
    pub fn roles_text(&self) -> String {
        role_words(self.nodes.iter().copied()).join(",")
    }

    /// Returns the state of all nodes, or else the roles that are not up, as in `storage:lost`.
    pub fn state_text(&self) -> String {
        let states: BTreeSet<&str> = self.nodes.iter().map(|node| state_word(node)).collect();
        if states.len() == 1 {
            return state_word(self.nodes[0]).to_owned();
        }

        let mut words = Vec::new();
        for state in states.into_iter().filter(|state| *state != "up") {
            let nodes = self.nodes.iter().copied();
            for role in role_words(nodes.filter(|node| state_word(node) == state)) {
                words.push(format!("{role}:{state}"));
            }
        }
        words.join(",")
    }

    /// Names the part of the machine that is affected by something: `h2` for all of it, and
    /// otherwise `h2 (storage)`. `None` if no node is affected.
    pub fn part_text(&self, is_affected: impl Fn(&NodeRecord) -> bool) -> Option<String> {
        let mut affected = self.nodes.clone();
        affected.retain(|node| is_affected(node));

        match affected.len() {
            0 => None,
            count if count == self.nodes.len() => Some(self.name()),
            _ => Some(format!(
                "{} ({})",
                self.name(),
                role_words(affected).join(", ")
            )),
        }
    }
}

/// Returns the roles of `nodes`, with the word `server` for all the roles of a server.
fn role_words<'a>(nodes: impl IntoIterator<Item = &'a NodeRecord>) -> Vec<&'static str> {
    let roles: Vec<Role> = nodes.into_iter().map(|node| node.role).collect();
    let is_server = SERVER_ROLES.iter().all(|role| roles.contains(role));

    let mut words = Vec::new();
    for role in roles {
        let is_merged = is_server && SERVER_ROLES.contains(&role);
        words.push(if is_merged { "server" } else { role.word() });
    }
    words.dedup();
    words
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
        &self.master.name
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
        let mut machine = Self::default();
        for node in nodes {
            if node.name != name || !node.serves(user) {
                continue;
            }
            if node.role == Role::Master {
                machine.keys.extend(&node.server_keys);
            }
            machine.nodes.push(node.clone());
        }

        let count = |role| machine.nodes.iter().filter(|it| it.role == role).count();
        if count(Role::Master) > 1 || count(Role::Worker) > 1 {
            return Err(ClientError::Refused {
                code: wire::ErrorCode::InvalidRequest,
                detail: format!("several machines have the name '{name}': use the ID of a node"),
            });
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

#[cfg(test)]
mod tests {
    use wire::NodeId;

    use super::*;

    fn a_node(name: &str, role: Role, state: NodeState) -> NodeRecord {
        NodeRecord {
            name: name.into(),
            state,
            ..NodeRecord::new(NodeId::NIL, role)
        }
    }

    /// The nodes of `h1` with a server and a worker, of which those with these roles are lost.
    fn a_machine(lost: &[Role]) -> Vec<NodeRecord> {
        let mut nodes = Vec::new();
        for role in [
            Role::Worker,
            Role::Storage,
            Role::Master,
            Role::LoadBalancer,
        ] {
            let is_lost = lost.contains(&role);
            let state = if is_lost {
                NodeState::Lost
            } else {
                NodeState::Up
            };
            nodes.push(a_node("h1", role, state));
        }
        nodes
    }

    #[test]
    fn a_machine_is_listed_once_and_each_further_worker_separately() {
        let mut nodes = a_machine(&[]);
        nodes.push(a_node("h1", Role::Worker, NodeState::Up));
        nodes.push(a_node("disks", Role::Storage, NodeState::Up));
        nodes.push(NodeRecord {
            account: "bob".parse().ok(),
            ..a_node("h1", Role::Worker, NodeState::Up)
        });

        let rows: Vec<String> = MachineNodes::among(&nodes)
            .iter()
            .map(|machine| format!("{} {}", machine.name(), machine.roles_text()))
            .collect();
        let expected = [
            "bob/h1 worker",
            "disks storage",
            "h1 server,worker",
            "h1 worker",
        ];
        assert_eq!(rows, expected);
    }

    #[test]
    fn a_machine_shows_which_of_its_roles_are_not_up() {
        let all = [
            Role::Master,
            Role::LoadBalancer,
            Role::Storage,
            Role::Worker,
        ];
        for (lost, state, part) in [
            (&[][..], "up", None),
            (&[Role::Storage], "storage:lost", Some("h1 (storage)")),
            (&SERVER_ROLES, "server:lost", Some("h1 (server)")),
            (&all, "lost", Some("h1")),
        ] {
            let nodes = a_machine(lost);
            let machine = &MachineNodes::among(&nodes)[0];
            assert_eq!(machine.state_text(), state);

            let shown = machine.part_text(|node| node.state == NodeState::Lost);
            assert_eq!(shown.as_deref(), part);
        }
    }
}
