//! Queries each master, and connects to each address that a node has announced. Every step has a
//! timeout.

use std::collections::{BTreeMap, BTreeSet};

use client::cluster::start_command;
use client::{ClientError, Cluster, Connection};
use node::Clock;
use node::reachability::{Dialed, dial, host_and_port};
use node::settings::Server;
use wire::health::MasterHealth;
use wire::query::GetHealth;
use wire::record::{NodeRecord, StatusRecord};
use wire::{Duration, MasterAddress, WallTime};

use super::up_machines::UpMachines;
use crate::parallel::in_parallel;

const TIMEOUT: Duration = Duration::from_secs(3);

pub struct MasterAnswer {
    pub health: MasterHealth,
    /// Lower bound on how far the master's clock is ahead of this machine's clock, in microseconds.
    /// Negative if it is behind.
    pub ahead_us: i64,
}

/// Why a master has not answered.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("it does not know your key")]
    KeyRefused,
    #[error("the request timed out")]
    TimedOut,
    #[error(transparent)]
    Client(#[from] ClientError),
}

pub struct ClusterProbe {
    /// The addresses that were queried, each with its response or error.
    pub masters: Vec<(Server, Result<MasterAnswer, AskError>)>,
    pub addresses: BTreeMap<String, Dialed>,
    /// The cluster status and the list of nodes from the leader, if there is one.
    pub leader: Option<(StatusRecord, Vec<NodeRecord>)>,
    pub now: WallTime,
    /// The command that starts the masters, if `zg up` or `zg dev` created them.
    pub start_command: Option<String>,
    pub up: Option<UpMachines>,
}

impl ClusterProbe {
    pub fn take(cluster: &Cluster, up: Option<UpMachines>) -> Self {
        let masters = in_parallel(cluster.masters.clone(), |master| ask(cluster, master));
        let mut probe = Self {
            masters,
            addresses: BTreeMap::new(),
            leader: None,
            now: Clock::new().wall(),
            start_command: start_command(&cluster.dir),
            up,
        };

        let listed = probe.listed().to_vec();
        let announced = listed
            .iter()
            .filter_map(MasterAddress::of)
            .map(|it| Server {
                endpoint: it.endpoint,
                key: it.key,
            });
        let others: Vec<Server> = announced
            .filter(|master| !cluster.masters.contains(master))
            .collect();
        probe
            .masters
            .extend(in_parallel(others, |master| ask(cluster, master)));

        let announced = listed
            .iter()
            .flat_map(|node| [&node.endpoint, &node.bulk_endpoint]);
        let all = announced.chain(probe.masters.iter().map(|(master, _)| &master.endpoint));
        let over_tcp: BTreeSet<String> = all
            .filter(|address| host_and_port(address).is_some())
            .cloned()
            .collect();
        probe.addresses = in_parallel(over_tcp, |address| dial(address, &cluster.via))
            .into_iter()
            .collect();

        let leader = probe
            .masters
            .iter()
            .find(|(_, answer)| answer.as_ref().is_ok_and(|it| it.health.is_leader));
        probe.leader = leader.and_then(|(leader, _)| {
            let mut connection = connect(cluster, leader).ok()?;
            Some((
                connection.status().ok()?,
                connection.list(wire::query::ListNodes::default()).ok()?,
            ))
        });
        probe
    }

    /// The responses of the masters. One master may have responded at several addresses.
    pub fn answers(&self) -> impl Iterator<Item = &MasterAnswer> {
        self.masters
            .iter()
            .filter_map(|(_, answer)| answer.as_ref().ok())
    }

    /// True if `zg up` on this computer starts the node.
    pub fn is_of_up(&self, node: &NodeRecord) -> bool {
        self.up.as_ref().is_some_and(|up| up.runs(node))
    }

    /// The answer with the newest state.
    pub fn newest(&self) -> Option<&MasterHealth> {
        self.answers()
            .map(|answer| &answer.health)
            .max_by_key(|health| health.index)
    }

    /// Masters, load balancers and storage nodes.
    pub fn listed(&self) -> &[NodeRecord] {
        self.newest().map_or(&[], |health| &health.nodes)
    }
}

fn connect(cluster: &Cluster, master: &Server) -> Result<Connection, ClientError> {
    let mut connection = Connection::open(Cluster {
        masters: vec![master.clone()],
        ..cluster.clone()
    })?;
    connection.timeout = TIMEOUT;
    Ok(connection)
}

fn ask(cluster: &Cluster, master: &Server) -> Result<MasterAnswer, AskError> {
    let mut connection = connect(cluster, master)?;
    let before = connection.clock().wall();
    let health = connection.ask(&GetHealth).map_err(|error| match error {
        ClientError::NoMaster { .. } if connection.is_key_refused() => AskError::KeyRefused,
        ClientError::NoMaster { .. } => AskError::TimedOut,
        error => error.into(),
    })?;
    // The master read its clock at some point during the query.
    let nearest = health.wall.max(before).min(connection.clock().wall());
    Ok(MasterAnswer {
        ahead_us: health.wall.0.wrapping_sub(nearest.0) as i64,
        health,
    })
}
