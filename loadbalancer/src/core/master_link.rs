//! Registration with the masters, and heartbeats to all of them.

use node::core::MasterLink;
use wire::recent_use::RecentUse;
use wire::suspicion::{Suspicion, Suspicions};
use wire::{
    FixedPart, Instant, LeaderHeartbeat, LoadBalancerHeartbeat, NodeHello, NodeId, NodeNames,
    NodeWelcome, PeerId, Record, Role, Writer,
};

use super::{Action, CoreConfig, LoadBalancer, Timer};

/// Maximum number of suspect workers in one heartbeat. The same limit applies to the workers that
/// are suspect for a buyer.
const SUSPECTS_MAX: usize = 1024;
/// Maximum number of unready workers in one heartbeat. A full list fills half of a frame.
const UNREADY_MAX: usize = 65_536;

pub(super) fn link(config: &CoreConfig, now: Instant) -> MasterLink {
    let hello = NodeHello {
        boot: config.boot,
        role: Role::LoadBalancer as u8,
        public_key: config.public_key,
        pid: config.pid,
        subject: config.node,
        ..NodeHello::DEFAULT
    };
    let names = NodeNames {
        name: config.name.clone(),
        endpoint: config.endpoint.clone(),
        ..NodeNames::default()
    };
    MasterLink::new(&config.masters, config.generation, hello, &names, now)
}

impl LoadBalancer {
    /// The connection to the masters.
    pub fn master_link(&self) -> &MasterLink {
        &self.masters
    }

    /// Returns the leader, or the master to try while no leader is known.
    pub(super) fn leader(&self) -> PeerId {
        self.masters.target().expect("the settings name a master")
    }

    pub(super) fn on_node_welcome(&mut self, from: PeerId, welcome: &NodeWelcome, body: &[u8]) {
        let was_registered = self.masters.is_registered();
        let listed = self
            .masters
            .on_welcome(from, welcome, body, self.now, &mut self.actions);
        if listed.is_some() && !was_registered {
            self.note(format!(
                "registered with the masters at log index {}",
                welcome.index
            ));
            self.dispatch_soon();
        }
    }

    pub(super) fn on_leader_heartbeat(
        &mut self,
        from: PeerId,
        heartbeat: &LeaderHeartbeat,
        body: &[u8],
    ) {
        self.masters.on_leader_heartbeat(from, heartbeat, self.now);

        if heartbeat.is_leader
            && self.masters.contains(from)
            && let Ok(published) = RecentUse::from_record_lenient(body)
        {
            self.indexes.order.set_recent_use(published, self.now);
            self.find_overdue();
        }
    }

    /// The workers that do not answer the commands of this primary.
    fn unready_workers(&self) -> Vec<NodeId> {
        if self.primary.is_none() {
            return Vec::new();
        }
        self.workers
            .values()
            .filter(|worker| !self.is_responsive(worker))
            .map(|worker| worker.node)
            .take(UNREADY_MAX)
            .collect()
    }

    /// Sends a heartbeat to every master, since any of them may lead next and should know this boot
    /// by then.
    pub(super) fn send_heartbeat(&mut self) {
        self.health.failing.retain(|(account, node)| {
            let worker = self.workers.get(node);
            worker.is_some_and(|it| it.windows.contains_key(account))
        });

        let mut suspects: Vec<NodeId> = Vec::new();
        let mut suspicions = Suspicions::default();
        let mut accounts: Vec<_> = self.health.failing.iter().map(|(of, _)| *of).collect();
        accounts.dedup();
        for account in accounts {
            for view in self.suspects_of(account) {
                let worker = view.node;
                if let Some(buyer) = view.windows[&account].buyer {
                    suspicions.all.push(Suspicion { worker, buyer });
                } else if view.kind.account.is_none_or(|only| only == account) {
                    suspects.push(worker);
                }
            }
        }

        suspects.sort_unstable();
        suspects.dedup();
        suspects.truncate(SUSPECTS_MAX);
        suspicions.all.truncate(SUSPECTS_MAX);

        let unready = self.unready_workers();
        let heartbeat = LoadBalancerHeartbeat {
            boot: self.config.boot,
            epoch: self.epoch().unwrap_or(0),
            index: self.log.index,
            workers_seen: self.connected.len() as u32,
            num_suspects: suspects.len() as u32,
            num_unready: unready.len() as u32,
            ..LoadBalancerHeartbeat::DEFAULT
        };
        let mut body = Writer::new();
        body.plain(&suspects[..])
            .plain(&unready[..])
            .raw(&suspicions.to_record());
        let frame = heartbeat.frame(self.config.node, &body.bytes);

        let send = |to| Action::Send {
            to,
            frame: frame.clone(),
        };
        self.actions.extend(self.masters.peers().map(send));
        self.timers.set(
            Timer::Heartbeat,
            self.now + self.config.timings.heartbeat_interval,
        );
    }
}
