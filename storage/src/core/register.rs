//! Registration with the masters, and heartbeats.

use node::core::MasterLink;
use wire::{
    Duration, ErrorCode, FixedPart, Instant, Kind, NodeHello, NodeNames, NodeWelcome, PeerId, Role,
    WorkerStatus,
};

use super::{Action, CoreConfig, Storage, Timer};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn link(config: &CoreConfig, now: Instant) -> MasterLink {
    let hello = NodeHello {
        boot: config.boot,
        role: Role::Storage as u8,
        public_key: config.public_key,
        pid: config.pid,
        cpus_milli: config.cpus_milli,
        memory: config.memory,
        subject: config.node,
        weight: config.placement.weight,
        ..NodeHello::DEFAULT
    };
    let names = NodeNames {
        name: config.name.clone(),
        endpoint: config.endpoint.clone(),
        bulk_endpoint: config.bulk_endpoint.clone(),
        failure_domain: config.placement.failure_domain.clone(),
        ..NodeNames::default()
    };
    MasterLink::new(&config.masters, config.generation, hello, &names, now)
}

impl Storage {
    /// The connection to the masters.
    pub fn master_link(&self) -> &MasterLink {
        &self.masters
    }

    /// The leader, if this node is registered with it.
    pub(super) fn leader(&self) -> Option<PeerId> {
        self.masters.leader().filter(|_| self.is_registered())
    }

    /// True once a leader has accepted the registration of this process.
    pub fn is_registered(&self) -> bool {
        self.masters.is_registered()
    }

    pub(super) fn on_node_welcome(&mut self, from: PeerId, welcome: &NodeWelcome, body: &[u8]) {
        if let Some(nodes) =
            self.masters
                .on_welcome(from, welcome, body, self.now, &mut self.actions)
        {
            self.replica_targets
                .update(nodes, self.config.node, welcome.replicas);
        }
    }

    /// Sends a heartbeat to the leader, or to every master while the leader is unknown.
    pub(super) fn on_heartbeat_due(&mut self) {
        if self.is_registered() {
            let boot = self.config.boot;
            let is_full = self.is_full || self.now < self.out_of_space_until;
            let is_stalled = self.is_stalled;
            let frame = WorkerStatus {
                boot,
                is_full,
                is_stalled,
                disk_free: self.space.free,
                disk_size: self.space.size,
                damaged_files: self.reconciler.damaged_count,
                ..WorkerStatus::DEFAULT
            }
            .frame(self.config.node, &[]);
            let send = |to| Action::Send {
                to,
                frame: frame.clone(),
            };
            self.actions
                .extend(self.masters.recipients().into_iter().map(send));
            self.ask_to_drop();
            self.review_unrecorded();
        }
        self.timers
            .set(Timer::Heartbeat, self.now + HEARTBEAT_INTERVAL);
    }

    pub(super) fn on_error(&mut self, from: PeerId, error: &wire::Error, detail: &[u8]) {
        let code = ErrorCode::from_number(error.code);
        self.masters
            .on_error(from, code, detail, self.now, &mut self.actions);
        if let Some(code) = code.filter(|_| error.regarding == Kind::DropFiles as u8) {
            self.on_request_refused(error.request, code);
        }
    }
}
