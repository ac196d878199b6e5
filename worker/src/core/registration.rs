//! The worker's connections to the masters and to every load balancer listed in the settings or by
//! the masters.

use node::core::MasterLink;
use wire::change::NodeStep;
use wire::machine_use::MachineUse;
use wire::record::NodeRecord;
use wire::{
    ChangeNode, ClientKey, FixedPart, Instant, NodeHello, NodeNames, NodeWelcome, PeerId, Record,
    Role, StatusState, WorkerStatus,
};

use super::event::Action;
use super::settings::{CoreConfig, ServerAddress};
use super::{Timer, Worker};

/// Maximum average number of early heartbeats that program starts may trigger per heartbeat
/// interval.
const START_REPORTS_PER_INTERVAL: u32 = 4;
/// Maximum number of heartbeat intervals whose unused early heartbeats a worker may accumulate.
const SAVED_INTERVALS_MAX: u32 = 2;

/// A load balancer that this worker is connected to, or should be.
#[derive(Debug)]
struct Link {
    server: ServerAddress,
    /// The load balancer's peer id; `None` until the connection is established.
    peer: Option<PeerId>,
    /// The connection that was requested, whether or not it is established yet.
    attempt: Option<PeerId>,
    is_requested: bool,
    /// True if the load balancer is listed in the settings. It is then kept even if the masters do
    /// not list it.
    is_fixed: bool,
    /// True if this load balancer is waiting for an inventory, which is sent once the worker has
    /// registered.
    wants_inventory: bool,
}

#[derive(Debug, Default)]
pub(super) struct LoadBalancers {
    links: Vec<Link>,
    /// True once this worker has returned its chunks. The worker then stops communicating with load
    /// balancers.
    pub(super) has_left: bool,
}

impl LoadBalancers {
    pub(super) fn new(settings: &CoreConfig) -> Self {
        let mut load_balancers = Self::default();
        settings
            .load_balancers
            .iter()
            .for_each(|server| load_balancers.add(server.clone(), true));
        load_balancers
    }

    pub(super) fn contains(&self, peer: PeerId) -> bool {
        self.peers().any(|known| known == peer)
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = PeerId> {
        self.links.iter().filter_map(|link| link.peer)
    }

    /// Updates the load balancers to the masters' list, keeping those from the settings. Returns
    /// the connections to close.
    fn follow(&mut self, nodes: &[NodeRecord]) -> Vec<PeerId> {
        let listed: Vec<ServerAddress> = nodes
            .iter()
            .filter(|node| node.role == Role::LoadBalancer)
            .map(ServerAddress::of)
            .collect();
        let mut left = Vec::new();
        self.links.retain(|link| {
            let stays = link.is_fixed || listed.contains(&link.server);
            if !stays {
                left.extend(link.peer.or(link.attempt));
            }
            stays
        });
        listed
            .into_iter()
            .for_each(|server| self.add(server, false));
        left
    }

    /// Adds a load balancer unless it is known. Load balancers are identified by key, because a new
    /// one may have the address of a lost one.
    fn add(&mut self, server: ServerAddress, is_fixed: bool) {
        let is_same = |link: &Link| match (link.server.key, server.key) {
            (Some(known), Some(new)) => known == new,
            (None, _) | (_, None) => link.server.endpoint == server.endpoint,
        };
        if !server.endpoint.is_empty() && !self.links.iter().any(is_same) {
            let peer = None;
            let attempt = None;
            self.links.push(Link {
                server,
                peer,
                attempt,
                is_requested: false,
                is_fixed,
                wants_inventory: false,
            });
        }
    }
}

impl ServerAddress {
    fn of(node: &NodeRecord) -> Self {
        let key = (node.public_key != ClientKey::default()).then_some(node.public_key);
        Self {
            endpoint: node.endpoint.clone(),
            key,
        }
    }
}

pub(super) fn master_link(settings: &CoreConfig, now: Instant) -> MasterLink {
    let hello = NodeHello {
        boot: settings.boot,
        role: Role::Worker as u8,
        public_key: settings.public_key,
        pid: settings.pid,
        cpus_milli: settings.slots * 1_000,
        memory: settings.memory,
        subject: settings.node,
        sandbox: settings.sandbox as u8,
        serves_one_account: settings.serves_one_account,
        ..NodeHello::DEFAULT
    };
    let names = NodeNames {
        name: settings.name.clone(),
        endpoint: settings.endpoint.clone(),
        offer: settings.offer.clone(),
        program_trouble: settings.program_trouble.clone(),
        ..NodeNames::default()
    };
    let mut link = MasterLink::new(&settings.masters, settings.generation, hello, &names, now);
    link.heartbeat_interval = link.heartbeat_interval.max(settings.heartbeat_interval);
    link
}

impl Worker {
    /// The connection to the masters.
    pub fn master_link(&self) -> &MasterLink {
        &self.masters
    }

    /// Returns the messages to send at shutdown, after all programs have ended. No answer is
    /// expected.
    ///
    /// The messages let the load balancers reassign this worker's chunks. A worker without runs and
    /// results also deregisters, so that the masters do not list it as lost.
    pub fn farewell(&self) -> Vec<(PeerId, Vec<u8>)> {
        if !self.masters.is_registered() {
            return Vec::new();
        }
        let node = self.settings.node;
        let mut messages = self.lease_returns();
        messages.extend(self.stopped_notices());
        if self.running_count() == 0 && self.unconfirmed_count() == 0 {
            let leave = ChangeNode {
                request: 1,
                subject: node,
                ..ChangeNode::DEFAULT
            };
            let leave = leave.frame(
                node,
                &NodeStep::Leave {
                    boot: self.settings.boot,
                }
                .to_record(),
            );
            messages.extend(
                self.masters
                    .recipients()
                    .into_iter()
                    .map(|to| (to, leave.clone())),
            );
        }
        messages
    }

    /// The role of a peer that this worker has connected to.
    pub(super) fn role_of(&self, peer: PeerId) -> Option<Role> {
        if self.masters.contains(peer) {
            return Some(Role::Master);
        }
        self.load_balancers
            .contains(peer)
            .then_some(Role::LoadBalancer)
    }

    /// Returns true if an inventory may be sent to this load balancer now. Otherwise it is sent
    /// after registration. The inventory must wait because it includes a log index that the masters
    /// provide at registration: any results that they accepted from earlier boots of this worker
    /// are at or before that index.
    pub(super) fn may_send_inventory(&mut self, to: PeerId) -> bool {
        let is_settled = self.masters.is_registered() || self.settings.masters.is_empty();
        if let Some(link) = self
            .load_balancers
            .links
            .iter_mut()
            .find(|link| link.peer == Some(to))
        {
            link.wants_inventory = !is_settled;
        }
        is_settled
    }

    pub(super) fn connect_load_balancers(&mut self, actions: &mut Vec<Action>) {
        for link in self
            .load_balancers
            .links
            .iter_mut()
            .filter(|link| !link.is_requested)
        {
            link.is_requested = true;
            actions.push(Action::Connect {
                server: link.server.clone(),
            });
        }
    }

    /// Records the peer id of a requested connection to a load balancer. The connection may never
    /// be established.
    pub(super) fn on_connecting(
        &mut self,
        peer: PeerId,
        endpoint: &str,
        actions: &mut Vec<Action>,
    ) {
        let is_it = |link: &&mut Link| link.server.endpoint == endpoint && link.attempt.is_none();
        match self.load_balancers.links.iter_mut().find(is_it) {
            Some(link) => link.attempt = Some(peer),
            // The masters no longer list this load balancer.
            None => actions.push(Action::Disconnect { peer }),
        }
    }

    /// Sends the first messages on a newly established connection to a load balancer.
    pub(super) fn on_connected(
        &mut self,
        peer: PeerId,
        endpoint: &str,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let is_it = |link: &&mut Link| {
            link.server.endpoint == endpoint && link.attempt.is_none_or(|attempt| attempt == peer)
        };
        let Some(link) = self.load_balancers.links.iter_mut().find(is_it) else {
            return actions.push(Action::Disconnect { peer });
        };
        link.peer = Some(peer);
        self.send(peer, self.idle_status(0), &[], actions);
        // Without masters, the load balancer may implement only the original protocol, which has no
        // inventory.
        if !self.settings.masters.is_empty() {
            self.send_inventory(peer, now, actions);
        }
    }

    pub(super) fn on_welcome(
        &mut self,
        from: PeerId,
        welcome: &NodeWelcome,
        body: &[u8],
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let was_registered = self.masters.is_registered();
        let Some(nodes) = self.masters.on_welcome(from, welcome, body, now, actions) else {
            return;
        };
        self.lease.is_offered = true;
        if !was_registered {
            // Any results that the masters accepted from an earlier boot of this node are at or
            // before this index.
            self.assignment.confirmed_index = self.assignment.confirmed_index.max(welcome.index);
        }

        self.capability_report.follow(&nodes);
        let left = self.load_balancers.follow(&nodes);
        actions.extend(left.into_iter().map(|peer| Action::Disconnect { peer }));
        self.connect_load_balancers(actions);

        let storage = nodes
            .into_iter()
            .filter(|node| node.role == Role::Storage)
            .collect();
        actions.push(Action::UseStorage { nodes: storage });

        let waiting = self
            .load_balancers
            .links
            .iter()
            .filter(|link| link.wants_inventory);
        for peer in waiting.filter_map(|link| link.peer).collect::<Vec<_>>() {
            self.send_inventory(peer, now, actions);
        }
    }

    /// Reports a program start with an early heartbeat. If many programs start, a leaky bucket
    /// delays the heartbeat, so that short chunks do not cost one message each.
    pub(super) fn report_soon(&mut self, now: Instant) {
        let saved_max = self.settings.heartbeat_interval * SAVED_INTERVALS_MAX;
        let earliest = self.reports_drained_at - saved_max;
        self.timers.set_earlier(
            Timer::Heartbeat,
            earliest.max(now + self.settings.start_report_delay),
        );
    }

    pub(super) fn on_heartbeat_due(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let interval = self.settings.heartbeat_interval;
        self.timers.set(Timer::Heartbeat, now + interval);
        let drained_at = self
            .reports_drained_at
            .clamp(now, now + interval * SAVED_INTERVALS_MAX);
        self.reports_drained_at = drained_at + interval / START_REPORTS_PER_INTERVAL;

        self.check_activity(now);
        self.review_health(now);
        let (num_items, running) = self.running_body(now);
        let status = self.idle_status(num_items);
        // Any master may become the next leader, and should then know which chunks are running.
        for peer in self.masters.peers() {
            self.send(peer, status, &running, actions);
        }
        self.send_credit(num_items, &running, now, actions);
        self.renew_lease(now, actions);
        self.send_queries(0, actions);
        self.send_saves(now, actions);
    }

    pub(super) fn idle_status(&self, num_items: u32) -> WorkerStatus {
        let status = WorkerStatus {
            state: StatusState::Idle as u8,
            num_items,
            // Only heartbeats report disk space.
            disk_free: self.disk_space.free,
            disk_size: self.disk_space.size,
            ..self.status()
        };
        let machine = MachineUse {
            gpus: self.slots.gpus.count(),
            gpus_used: self.slots.gpus.count_used(),
            ..self.machine
        };
        machine.add_to(self.inputs.add_to(status))
    }
}
