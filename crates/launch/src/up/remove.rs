//! `zg down HOST`: takes machines out of the cluster, and deletes the files of `zg up` on them.
//!
//! Each step acts on what the masters still list, so a run can be interrupted and repeated. A
//! machine is erased only after the masters have removed its storage node, which they refuse while
//! it has the only replica of a file. From then on, the record lists the machine as removed.

use std::path::Path;

use client::admin::machine::Machine;
use client::cluster::{Owner, up_command};
use client::report::Failure;
use client::{ClientError, Cluster, Connection};
use master::shell::programs::own_build;
use terminal::output::Output;
use wire::record::{DiskState, NodeRecord};
use wire::{ClientKey, ErrorCode, NodeState, Role};

use super::down::erase_removed;
use super::drain::{Drain, RunningChunks, forget_dead_storage};
use super::error::HostError;
use super::host::{Host, RunAs};
use super::order::{Part, Step};
use super::record::UpRecord;
use super::servers::{forget_stopped, wait_until_up};
use super::{UpOptions, UpRun, lock, remove_record};

/// A machine that is no longer in the cluster.
pub struct RemovedMachine {
    pub name: String,
    /// The reason why its files could not be deleted, if they remain.
    pub failure: Option<HostError>,
}

/// Removes the machines that `words` name from the cluster whose directory is `dir`.
pub fn remove_machines(
    dir: &Path,
    record: &UpRecord,
    words: &[String],
    chunks: RunningChunks,
    output: &Output,
) -> Result<Vec<RemovedMachine>, Failure> {
    let names = resolve_names(record, words)?;

    let mut members = names.clone();
    members.retain(|name| record.machines.iter().any(|it| it.name == *name));
    if !members.is_empty() {
        check_created(dir)?;
        let mut run = UpRun::prepare(dir, UpOptions::default(), output)?;
        let outcome = run.remove(&members, chunks);
        run.print_failures();
        run.finish()?;
        outcome?;
    }

    let _lock = lock(dir)?;
    let mut record = UpRecord::load_or_begin(dir)?;
    let mut hosts = erase_removed(dir, &mut record, &names)?;
    let is_empty = record.machines.is_empty() && record.removed.is_empty();
    if record.cluster_owner == Owner::Other && is_empty && !hosts.is_empty() {
        remove_record(dir)?;
    }

    let mut removed = Vec::new();
    for name in names {
        let host = hosts.iter_mut().find(|host| host.name() == name);
        let failure = host.and_then(|host| host.failure.take());
        removed.push(RemovedMachine { name, failure });
    }
    Ok(removed)
}

/// Without a login, a run would create the cluster first.
fn check_created(dir: &Path) -> Result<(), Failure> {
    if dir.join("cluster.toml").exists() {
        return Ok(());
    }
    Err(
        Failure::usage("the cluster has not been created completely").hint(format!(
            "Complete it with {}, or delete it with {}",
            up_command(dir, "up"),
            up_command(dir, "down --purge")
        )),
    )
}

/// Returns the names of the machines that the user has given by name or by ssh destination.
fn resolve_names(record: &UpRecord, words: &[String]) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for word in words {
        let Some(machine) = record.find(word) else {
            let message = format!("no machine '{word}' was added with zg up on this computer");
            let failure = Failure::new(ErrorCode::NodeUnknown, message);
            return Err(match record.machines.is_empty() {
                true => failure,
                false => failure.hint(format!("The machines are: {}", record.names())),
            });
        };
        if !names.contains(&machine.name) {
            names.push(machine.name.clone());
        }
    }
    Ok(names)
}

impl UpRun<'_> {
    /// Takes the machines out of the cluster, and records them as removed.
    fn remove(&mut self, names: &[String], chunks: RunningChunks) -> Result<(), Failure> {
        let runs_server = |host: &Host| host.own.running.contains(&Part::Server);
        if self.record.cluster_owner == Owner::Me && !self.hosts.iter().any(runs_server) {
            self.output.note(&format!(
                "zg: starting the servers, which must agree to this. To stop them afterwards: {}",
                up_command(&self.dir, "down")
            ));
        }
        let mut connection = self.log_in()?;

        let nodes = connection.nodes()?;
        let leaving = self.machines_of(names, &nodes);
        let has_server = leaving.nodes.iter().any(|node| node.role != Role::Worker);
        if has_server {
            connection = self.prepare_successors(connection, names)?;
        }

        let nodes = connection.nodes()?;
        let drain = Drain {
            output: self.output,
            dir: &self.dir,
            names,
            leaving: self.machines_of(names, &nodes).nodes,
            unreachable_keys: self.keys_out_of_reach(names, &nodes),
            chunks,
        };
        drain.run(&mut connection)?;

        for name in names {
            self.take_out(&mut connection, name)?;
        }
        if has_server {
            self.update_routes(&mut connection)?;
        }
        Ok(())
    }

    /// Lets other machines become servers, and fails unless the cluster can then do without the
    /// leaving ones. Returns a connection that reaches all servers.
    fn prepare_successors(
        &mut self,
        mut connection: Connection,
        names: &[String],
    ) -> Result<Connection, Failure> {
        // `log_in` may just have started a server, which must not count as lost.
        for host in &mut self.hosts {
            if host.own.has_server() && !names.contains(&host.listed.name) {
                host.attempt(|host| wait_until_up(&mut connection, host, Part::Server));
            }
        }

        // The masters refuse to remove a dead storage node with the only replica of a file. That
        // must be known before another machine is changed.
        let nodes = connection.nodes()?;
        let is_candidate = |host: &Host| {
            host.is_usable() && !host.own.has_server() && !names.contains(&host.listed.name)
        };
        if !self.hosts.iter().any(is_candidate) {
            self.check_remaining(names, &nodes)?;
        }
        let keys = self.keys_out_of_reach(names, &nodes);
        forget_dead_storage(&mut connection, &self.dir, &nodes, &keys)?;

        // A server of this build cannot join before `zg up` has upgraded the others.
        if connection.status()?.build.as_ref() == Some(own_build()) {
            self.replace_server(&mut connection, names)?;
            self.save_route()?;
        }

        let mut connection = Connection::open(Cluster::load(&self.dir)?)?;
        self.check_remaining(names, &connection.nodes()?)?;
        Ok(connection)
    }

    fn check_remaining(&self, names: &[String], nodes: &[NodeRecord]) -> Result<(), Failure> {
        let leaving = self.machines_of(names, nodes).nodes;
        let Some(shortage) = Shortage::without(&leaving, nodes) else {
            return Ok(());
        };

        let add = up_command(&self.dir, "up HOST");
        let hint = match shortage {
            Shortage::LastServer => format!(
                "Add a machine first: {add}. To delete the cluster: {}",
                up_command(&self.dir, "down --purge")
            ),
            Shortage::Majority { .. } | Shortage::Role(_) => {
                format!("See zg node list, or add a machine first: {add}")
            }
        };
        let message = format!("cannot remove {}: {shortage}", names.join(", "));
        Err(Failure::new(ErrorCode::InvalidRequest, message).hint(hint))
    }

    /// Stops a drained machine, removes its nodes and keys from the cluster, and records that.
    fn take_out(&mut self, connection: &mut Connection, name: &str) -> Result<(), Failure> {
        let Some(position) = self.hosts.iter().position(|host| host.name() == name) else {
            return Ok(());
        };
        let machine = self.machine_of(&self.hosts[position], &connection.nodes()?);
        let (masters, others): (Vec<_>, Vec<_>) = machine
            .nodes
            .into_iter()
            .partition(|node| node.role == Role::Master);

        // The master leaves while it runs, because the majority may need its vote for that. Its
        // record lists the server's other keys, so those without a node are revoked with it.
        let mut keys = machine.keys;
        keys.retain(|key| {
            let mut nodes = masters.iter().chain(&others);
            nodes.all(|node| node.public_key != *key)
        });
        let without_nodes = Machine {
            nodes: masters,
            keys,
        };
        connection.forget_machine(&without_nodes, false)?;

        let host = &mut self.hosts[position];
        host.attempt(stop);
        if !host.is_usable() {
            // Nodes that cannot be stopped are locked out, and then count as lost.
            for node in others.iter().filter(|node| node.state != NodeState::Lost) {
                connection.revoke_key(node.public_key, false)?;
            }
        }
        let stopped = Machine {
            nodes: others,
            keys: Vec::new(),
        };
        forget_stopped(connection, &stopped)?;

        // An interrupted run may have removed the master from the cluster, but not from this file.
        if let Some(key) = host.own.key(Role::Master) {
            connection.cluster().remove_master(key)?;
        }
        self.hosts.remove(position);
        self.save_route()?;
        self.record.mark_removed(name);
        self.record.save(&self.dir)
    }

    /// Puts the machines that the user has named back into service, which undoes an interrupted
    /// removal.
    pub(super) fn undrain_named(&self, connection: &mut Connection) -> Result<(), ClientError> {
        let nodes = connection.nodes()?;
        for node in self.machines_of(&self.named, &nodes).nodes {
            if node.state == NodeState::Draining {
                connection.drain_node(node.node, false)?;
                let note = format!("zg: {} {} is back in service", node.role, node.name);
                self.output.note(&note);
            }
        }
        Ok(())
    }

    fn hosts_named(&self, names: &[String]) -> impl Iterator<Item = &Host> {
        let hosts = self.hosts.iter();
        hosts.filter(|host| names.contains(&host.listed.name))
    }

    /// The nodes and keys of all these machines.
    fn machines_of(&self, names: &[String], nodes: &[NodeRecord]) -> Machine {
        let mut all = Machine::default();
        for host in self.hosts_named(names) {
            let machine = self.machine_of(host, nodes);
            all.nodes.extend(machine.nodes);
            all.keys.extend(machine.keys);
        }
        all
    }

    /// The nodes and keys that this record's `zg up` has created on a machine. A worker is
    /// recognized only by its key, because other users' workers there have the same name.
    fn machine_of(&self, host: &Host, nodes: &[NodeRecord]) -> Machine {
        let mut machine = Machine::default();
        machine.keys.extend(host.listed.worker_key());
        if !host.is_foreign() {
            machine.keys.extend(host.keys());
        }

        let has_own_servers = self.record.cluster_owner == Owner::Me;
        for node in nodes {
            let is_ours = match node.role {
                Role::Worker => machine.keys.contains(&node.public_key),
                _ => has_own_servers && node.name == host.name(),
            };
            if is_ours {
                machine.keys.extend(&node.server_keys);
                machine.nodes.push(node.clone());
            }
        }
        machine
    }

    /// The keys of the nodes of these machines that cannot be started, because their machine has
    /// failed or their directory is gone.
    fn keys_out_of_reach(&self, names: &[String], nodes: &[NodeRecord]) -> Vec<ClientKey> {
        let mut keys = Vec::new();
        for host in self.hosts_named(names) {
            for node in self.machine_of(host, nodes).nodes {
                if !host.is_usable() || !host.keys().contains(&node.public_key) {
                    keys.push(node.public_key);
                }
            }
        }
        keys
    }
}

fn stop(host: &mut Host) -> Result<(), HostError> {
    host.stop_worker()?;
    host.order(RunAs::User, Step::Stop(Part::Server)).map(drop)
}

/// What a cluster would lack without some of its nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
enum Shortage {
    #[error("the last server would be gone, and no other machine can replace it")]
    LastServer,
    #[error("only {up} of the {remaining} remaining servers would be up, which is not a majority")]
    Majority { up: usize, remaining: usize },
    #[error("no other {0} node is up and can take over")]
    Role(Role),
}

impl Shortage {
    fn without(leaving: &[NodeRecord], nodes: &[NodeRecord]) -> Option<Self> {
        let is_leaving = |node: &NodeRecord| leaving.iter().any(|it| it.node == node.node);
        let staying = |role: Role| {
            let of_role = nodes.iter().filter(move |node| node.role == role);
            of_role.filter(|node| !is_leaving(node) && !node.is_learner)
        };

        let remaining = staying(Role::Master).count();
        let up = staying(Role::Master)
            .filter(|node| node.state == NodeState::Up)
            .count();
        if remaining == 0 {
            return Some(Self::LastServer);
        }
        if up * 2 <= remaining {
            return Some(Self::Majority { up, remaining });
        }

        let can_take_over =
            |node: &NodeRecord| node.state == NodeState::Up && node.health.disk != DiskState::Full;
        [Role::LoadBalancer, Role::Storage]
            .into_iter()
            .find(|role| !staying(*role).any(can_take_over))
            .map(Self::Role)
    }
}

#[cfg(test)]
mod tests {
    use wire::NodeId;

    use super::*;

    /// The master, load balancer and storage node of each server, in that order.
    fn servers(states: &[NodeState]) -> Vec<NodeRecord> {
        let mut nodes = Vec::new();
        for state in states {
            for role in [Role::Master, Role::LoadBalancer, Role::Storage] {
                let id = NodeId([nodes.len() as u8 + 1; 16]);
                nodes.push(NodeRecord {
                    state: *state,
                    ..NodeRecord::new(id, role)
                });
            }
        }
        nodes
    }

    fn without_first(nodes: &[NodeRecord]) -> Option<Shortage> {
        Shortage::without(&nodes[..3], nodes)
    }

    #[test]
    fn a_server_leaves_only_if_a_majority_of_the_others_is_up() {
        use NodeState::{Lost, Up};

        assert_eq!(without_first(&servers(&[Up])), Some(Shortage::LastServer));
        assert_eq!(without_first(&servers(&[Up, Up])), None);
        assert_eq!(without_first(&servers(&[Lost, Up, Up])), None);
        assert_eq!(without_first(&servers(&[Up, Lost, Up, Up])), None);
        assert_eq!(
            without_first(&servers(&[Up, Lost, Up])),
            Some(Shortage::Majority {
                up: 1,
                remaining: 2
            })
        );
    }

    #[test]
    fn a_learner_or_a_full_or_drained_storage_node_is_no_successor() {
        let two = servers(&[NodeState::Up; 2]);

        let mut nodes = two.clone();
        nodes[3].is_learner = true;
        assert_eq!(without_first(&nodes), Some(Shortage::LastServer));

        let mut nodes = two.clone();
        nodes[5].health.disk = DiskState::Full;
        assert_eq!(without_first(&nodes), Some(Shortage::Role(Role::Storage)));

        let mut nodes = two;
        nodes[5].state = NodeState::Draining;
        assert_eq!(without_first(&nodes), Some(Shortage::Role(Role::Storage)));
    }
}
