//! Registration with the masters, and heartbeats to all of them.

use wire::record::{RunningItem, records_bytes};
use wire::{
    ChunkRange, FixedPart, Instant, LoadBalancerHeartbeat, MasterLink, NodeHello, NodeNames, NodeWelcome, PeerId, Role,
};

use super::worker_view::WorkerView;
use super::{Action, CoreConfig, LoadBalancer, QUIET_AFTER, Timer};

/// Maximum number of running ranges in one heartbeat.
const RUNNING_ITEMS_MAX: usize = 1024;

pub(super) fn link(config: &CoreConfig, now: Instant) -> MasterLink {
    let hello = NodeHello {
        boot: config.boot,
        role: Role::LoadBalancer as u8,
        public_key: config.public_key,
        pid: config.pid,
        subject: config.node,
        ..NodeHello::DEFAULT
    };
    let names = NodeNames { name: config.name.clone(), endpoint: config.endpoint.clone(), ..NodeNames::default() };
    MasterLink::new(&config.masters, hello, &names, now)
}

impl LoadBalancer {
    /// The leader, or the master to try while none is known to lead.
    pub(super) fn leader(&self) -> PeerId {
        self.masters.target().expect("the settings name a master")
    }

    pub(super) fn on_node_welcome(&mut self, from: PeerId, welcome: &NodeWelcome, body: &[u8]) {
        let was_registered = self.masters.is_registered();
        let listed = self.masters.on_welcome(from, welcome, body, self.now, &mut self.actions);
        if listed.is_some() && !was_registered {
            self.note(format!("registered with the masters at log index {}", welcome.index));
            self.dispatch_soon();
        }
    }

    /// Sends a heartbeat to every master, since any of them may lead next and should know this boot by then.
    pub(super) fn send_heartbeat(&mut self) {
        let is_up = |last_received: Instant| self.now.since(last_received) < QUIET_AFTER;
        let up = self.workers.values().filter(|worker| worker.peer.is_some() && is_up(worker.last_received));
        let items = if self.primary.is_some() { self.running_items() } else { Vec::new() };
        let heartbeat = LoadBalancerHeartbeat {
            boot: self.config.boot,
            epoch: self.epoch().unwrap_or(0),
            index: self.log.index,
            workers_seen: up.count() as u32,
            num_items: items.len() as u32,
            ..LoadBalancerHeartbeat::DEFAULT
        };
        let frame = heartbeat.frame(self.config.node, records_bytes(&items));
        let send = |to| Action::Send { to, frame: frame.clone() };
        self.actions.extend(self.masters.peers().map(send));
        self.timers.set(Timer::Heartbeat, self.now + self.config.timings.heartbeat_interval);
    }

    /// The chunks that workers reported as running. A chunk that has ended since is still included: its worker has
    /// probably started the next one, so the masters' count stays right. A worker's report is trusted only for jobs
    /// that it serves.
    fn running_items(&self) -> Vec<RunningItem> {
        let serves = |worker: &WorkerView, job| self.log.jobs.get(&job).is_some_and(|view| worker.serves(view));
        let alive = self.workers.iter().filter(|(_, worker)| self.now.since(worker.last_received) < QUIET_AFTER);
        let items = alive.flat_map(|(node, worker)| {
            let reported = worker.running.iter().filter(move |item| serves(worker, item.job()));
            reported.map(|item| {
                let ChunkRange { first, count } = item.range();
                let (job_uuid, attempt, worker_uuid) = (item.job_uuid, item.attempt, node.0);
                RunningItem { job_uuid, first, count, attempt, worker_uuid }
            })
        });
        items.take(RUNNING_ITEMS_MAX).collect()
    }
}
