//! The decisions of a master. This module performs no I/O and reads no clock.
//!
//! A request passes through these steps:
//!
//! 1. `receive` admits its sender, and `accept` checks it and adds it to the backlog.
//!    All requests of a turn share one log entry.
//! 2. `leader` proposes the entry, and `raft` replicates it.
//! 3. When a majority has made it durable, every master applies it to the replicated `state`.
//! 4. `leader` replies to the client, and `watch` sends the resulting events to watchers.
//!
//! `query` answers from the replicated state and from `presence`, which contains the latest
//! heartbeats.
#![warn(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]

mod accept;
mod archive;
mod backlog;
mod backup;
mod build_switch;
mod clocks;
mod cover;
mod duties;
pub mod entry;
mod ephemeral_workers;
mod event;
mod fair_shares;
mod file_requests;
mod file_sync;
mod group;
mod health;
mod heartbeat;
mod leader;
mod leases;
pub mod log;
mod metering;
mod notices;
mod output;
mod peers;
mod presence;
mod primary_balancer;
mod query;
mod raft;
mod raft_id;
mod read_hints;
mod reads;
mod receive;
mod recovery;
mod retention;
mod secrets;
mod snapshots;
pub mod state;
mod state_hash;
mod streams;
mod task;
mod variables;
mod watch;

use std::collections::BTreeSet;

use ::ledger::Mailbox;
use node::core::TimerTable;
use wire::event::LogEvent;
use wire::record::NodeRecord;
use wire::{Instant, NodeId, Role, WallTime};

use crate::config::CoreConfig;
use ::raft::eraftpb::EntryType;

pub use ::raft::eraftpb::{Entry, HardState};
pub use backup::Backup;
pub use event::{Action, Event, LogLevel, Persist, Ticket};
pub use raft::LogError;
pub use raft_id::raft_id;
pub use recovery::{
    RecoverError, Recovered, SnapshotHeader, SwitchError, check_snapshot, decode_snapshot,
    encode_snapshot,
};

use archive::Archiver;
use backlog::{Backlog, ReplyKind, RequestKey};
use build_switch::{Departure, PendingSwitch};
use clocks::MasterClocks;
use ephemeral_workers::EphemeralWorkerWatch;
use event::Turn;
use file_requests::ServingComputers;
use file_sync::FileSync;
use leases::LeaseWatch;
use output::OutputRelay;
use peers::MasterPeers;
use presence::Presence;
use primary_balancer::Succession;
use raft::Raft;
use read_hints::ReadHints;
use reads::PendingReads;
use retention::RetentionClock;
use snapshots::Snapshots;
use state::{AdminEvents, State};
use state_hash::StateHashes;
use streams::ParkedRequests;
use watch::{Topic, WatchSource, Watchers};

/// Number of ticks after a restart during which a master takes no part in elections. If there is a
/// leader, it contacts the master within this time.
const NO_VOTE_TICKS: u32 = 20;

/// The timers of a master.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Timer {
    /// Starts an election. Set once at startup if this is the only master, which need not wait for
    /// an election timeout.
    Campaign,
    /// A tick of raft-rs, and periodic work. Runs at most once per turn.
    Tick,
    /// The next entry is proposed.
    Flush,
    /// A watch reaches its time limit.
    Watch,
}

/// The core of a master.
pub struct Core {
    config: CoreConfig,
    raft: Raft,
    state: State,
    snapshots: Snapshots,
    peers: MasterPeers,
    clocks: MasterClocks,
    hashes: StateHashes,
    presence: Presence,
    watchers: Watchers,
    timers: TimerTable<Timer>,
    last_ticket: Ticket,
    started_at: Instant,
    /// Index of the last log entry when this master started.
    index_at_start: u64,
    /// True once the state has all keys of the certificate directory.
    are_seeds_imported: bool,
    is_disk_full: bool,
    /// True if a storage node was full at this master's last check as the leader.
    is_storage_full: bool,
    is_disk_low: bool,
    /// Until this time, requests that hit a low or full disk get a retryable error.
    disk_patience_ends_at: Instant,
    /// Time of the newest daily backup of this master.
    backed_up_at: Option<WallTime>,
    troubles: health::Troubles,
    /// Time at which this master became leader and had applied all earlier entries. `None` if it
    /// does not lead.
    leading_since: Option<Instant>,
    /// The term in which this master became leader.
    leading_term: u64,
    departure: Option<Departure>,
    // The following fields are only used while this master leads.
    backlog: Backlog,
    reads: PendingReads,
    outputs: OutputRelay,
    parked: ParkedRequests,
    file_sync: FileSync,
    succession: Succession,
    retention: RetentionClock,
    computers: ServingComputers,
    read_hints: ReadHints,
    archiver: Archiver,
    ephemeral_workers: EphemeralWorkerWatch,
    leases: LeaseWatch,
    due_reports: metering::DueReports,
    cover: cover::CoverPlan,
    /// Messages between accounts, which are never in the log.
    mailbox: Mailbox,
    /// Time at which the last block of the ledger was proposed.
    ledger_tick_at: Option<Instant>,
    /// Requests from accounts that this leader has refused.
    refused: AdminEvents,
    /// Version of the account directory whose keys were last passed to the shell.
    admitted: u64,
    offered_backup: Option<backup::OfferedBackup>,
    switch: Option<PendingSwitch>,
}

impl Core {
    /// Creates a master from the content of its disk, which is empty at the first start.
    pub fn new(
        config: CoreConfig,
        recovered: Recovered,
        now: Instant,
    ) -> Result<Self, RecoverError> {
        if !config.members.is_empty() && !config.members.contains(&config.node) {
            return Err(RecoverError::NoMember {
                members: config.members.len(),
            });
        }
        if let Some(other) = recovered.successor().filter(|build| *build != config.build) {
            return Err(RecoverError::OtherBuild(other));
        }

        let snapshot = recovered.snapshot.clone();
        let (mut state, log) = recovered.restore(&config.members)?;
        state.set_replicas(config.replicas);

        let is_new = state.index == 0 && log.last() == 0;
        let no_vote_until = if is_new {
            now
        } else {
            now + config.timings.tick_ms * NO_VOTE_TICKS
        };
        let peers = MasterPeers::new(
            config.members.iter().chain(state.members.keys()).copied(),
            no_vote_until,
        );

        let mut timers = TimerTable::default();
        if state.is_lone(config.node) {
            timers.set(Timer::Campaign, now);
        }
        timers.set(Timer::Tick, now + config.timings.tick_ms);

        let index = state.index;
        let term = log.term_of(state.index).unwrap_or(0);
        let mut core = Self {
            index_at_start: log.last(),
            raft: Raft::new(config.node, log, config.seed),
            snapshots: Snapshots::new(index, &config, state.members.is_empty()),
            peers,
            clocks: MasterClocks::default(),
            hashes: StateHashes::default(),
            presence: Presence::default(),
            watchers: Watchers::new(
                index,
                config.limits.event_bytes_max,
                config.limits.watches_max,
            ),
            timers,
            last_ticket: Ticket::default(),
            started_at: now,
            are_seeds_imported: false,
            is_disk_full: false,
            is_storage_full: false,
            is_disk_low: false,
            disk_patience_ends_at: now,
            backed_up_at: None,
            troubles: health::Troubles::default(),
            leading_since: None,
            leading_term: 0,
            backlog: Backlog::default(),
            reads: PendingReads::default(),
            outputs: OutputRelay::default(),
            parked: ParkedRequests::default(),
            file_sync: FileSync::default(),
            succession: Succession::default(),
            retention: RetentionClock::default(),
            computers: ServingComputers::default(),
            read_hints: ReadHints::default(),
            archiver: Archiver::default(),
            ephemeral_workers: EphemeralWorkerWatch::default(),
            leases: LeaseWatch::default(),
            mailbox: Mailbox::default(),
            due_reports: Default::default(),
            cover: Default::default(),
            ledger_tick_at: None,
            refused: AdminEvents::default(),
            admitted: 0,
            offered_backup: None,
            switch: None,
            departure: None,
            state,
            config,
        };

        if let Some(bytes) = snapshot.filter(|_| !core.is_lone()) {
            core.snapshots
                .offer(index, term, core.state.conf_state(), bytes, &mut core.raft);
        }
        Ok(core)
    }

    /// Handles an event and appends the requested actions. `wall` is the clock of this machine.
    pub fn step(
        &mut self,
        event: Event<'_>,
        now: Instant,
        wall: WallTime,
        actions: &mut Vec<Action>,
    ) {
        let node = self.config.node;
        self.clocks.read(node, wall, now);
        let own_wall = wall;
        let wall = self.clocks.agreed(&self.state, own_wall, now);
        let turn = &mut Turn {
            now,
            wall,
            own_wall,
            node,
            last_ticket: self.last_ticket,
            actions,
        };

        if let Event::SnapshotSaved { ticket } = event {
            self.depart_after(ticket, turn);
        }
        if self.departure.is_some() {
            return;
        }

        self.on_event(event, turn);

        self.advance(turn);
        if self.is_ready() {
            self.reads
                .start_round(&mut self.raft, self.config.timings.tick_ms, now);
        }
        self.advance(turn);

        if self.admitted != self.state.directory.version {
            self.admitted = self.state.directory.version;
            turn.actions.push(Action::Admit {
                keys: self.state.directory.admitted(Role::Master),
            });
        }

        self.last_ticket = turn.last_ticket;
        for (timer, deadline) in [
            (Timer::Flush, self.flush_deadline(now)),
            (Timer::Watch, self.watchers.next_deadline()),
        ] {
            match deadline {
                Some(deadline) => self.timers.set(timer, deadline),
                None => self.timers.stop(timer),
            }
        }
    }

    fn on_event(&mut self, event: Event<'_>, turn: &mut Turn<'_>) {
        let now = turn.now;

        match event {
            Event::Received {
                from,
                role,
                key,
                frame,
            } => {
                self.on_received(from, role, key, frame, turn);
                if self
                    .backlog
                    .is_full_entry(self.config.limits.entry_bytes_max)
                {
                    self.flush(turn);
                }
            }
            Event::FromMaster {
                peer,
                from,
                frame,
                payload,
            } => {
                self.on_master(peer, from, frame, payload, turn);
            }
            Event::MasterUnreachable { node } => self.raft.on_unreachable(raft_id(node)),
            Event::Persisted { ticket } => {
                self.is_disk_full = false;
                self.raft.on_persisted(ticket);
            }
            Event::SnapshotSaved { ticket } => {
                self.snapshots
                    .on_saved(ticket, &mut self.raft, &self.config.limits, turn);
            }
            Event::SegmentStored { ticket, file } => self.on_segment_stored(ticket, file, now),
            Event::SegmentNotStored { ticket } => self.archiver.on_not_stored(ticket, now),
            Event::BuildChecked { ticket, refusal } => self.on_build_checked(ticket, refusal, turn),
            Event::DiskFull => {
                self.start_disk_patience(now);
                self.is_disk_full = true;
                self.step_down_if_sick(now);
            }
            Event::DiskLow { is_low } => {
                self.start_disk_patience(now);
                self.is_disk_low = is_low;
                self.step_down_if_sick(now);
            }
            Event::BackedUp { at } => self.backed_up_at = Some(at),
            Event::Stop => self.raft.transfer_leader(|_| true),
            Event::PeerGone { peer } => {
                self.watchers.on_peer_gone(peer);
                self.outputs.on_peer_gone(peer);
            }
            Event::Tick => self.on_tick(turn),
        }
    }

    /// The time at which `step` needs a `Tick`, unless another event occurs before.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers
            .next_deadline()
            .filter(|_| self.departure.is_none())
    }

    /// The build of this program.
    pub fn build(&self) -> &wire::BuildName {
        &self.config.build
    }

    /// The replicated state.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// True if this master leads and has applied all earlier entries.
    pub fn is_ready(&self) -> bool {
        self.leading_since.is_some()
    }

    /// True while a new leader gives this node time to send its first message. During that time,
    /// the node does not count as lost.
    fn awaits_contact(&self, node: NodeId, now: Instant) -> bool {
        self.presence.last_contact(node).is_none()
            && self
                .leading_since
                .is_some_and(|since| now.since(since) < self.config.timings.grace_ms)
    }

    /// Index of the last entry in the log, which may not be committed.
    pub fn last_index(&self) -> u64 {
        self.raft.log().last()
    }

    /// The current term of raft.
    pub fn term(&self) -> u64 {
        self.raft.term()
    }

    /// True if this master follows a known leader.
    pub fn follows(&self) -> bool {
        self.raft.leader() != 0 && !self.raft.is_leader() && !self.state.members.is_empty()
    }

    /// True if this master has a leader, and has applied the log at least up to its own start.
    pub fn is_up_to_date(&self) -> bool {
        let is_registered = self
            .state
            .nodes
            .get(&self.config.node)
            .is_some_and(|own| own.boot == self.config.boot);
        (self.is_ready() || self.follows()) && is_registered && self.are_seeds_imported
    }

    /// Panics if the core is inconsistent. `checked` holds the index of the last state that was
    /// checked, so that an unchanged state is skipped. It must be `None` for a new core.
    pub fn check_invariants(&self, checked: &mut Option<u64>) {
        if checked.replace(self.state.index) != Some(self.state.index) {
            self.state.check_invariants();
        }
        self.backlog.check_invariants();
        self.watchers.check_invariants();
        self.reads.check_invariants();

        assert!(
            self.state.index <= self.raft.commit_index(),
            "only committed entries are applied"
        );
        assert!(
            self.snapshots.index <= self.state.index,
            "a snapshot contains only applied entries"
        );
    }

    fn on_tick(&mut self, turn: &mut Turn<'_>) {
        while let Some(timer) = self.timers.pop_due(turn.now) {
            match timer {
                Timer::Campaign => {
                    // Apply committed entries first.
                    self.advance(turn);
                    if self.departure.is_some() {
                        return;
                    }
                    self.raft.campaign();
                }
                Timer::Tick => {
                    // After a pause, missed ticks are not repeated: they would only cause
                    // elections.
                    self.timers
                        .set(Timer::Tick, turn.now + self.config.timings.tick_ms);
                    if !self.is_vote_suspended(turn.now) {
                        self.raft.tick();
                    }

                    self.tick_group(turn);
                    self.step_down_if_sick(turn.now);
                    self.log_troubles(turn);
                    self.hashes
                        .resend(&self.state, self.config.timings.tick_ms, turn);

                    self.consider_epoch(turn.now);
                    self.consider_archive(turn);
                    self.consider_retention(turn.now, turn.wall);
                    self.consider_ledger(turn.now, turn.wall);
                    self.consider_meter(turn.now, turn.wall);
                    self.consider_starter();
                    self.consider_seeds();
                    self.consider_key_shares();
                    self.consider_begins(turn.wall);
                    self.consider_file_requests(turn.now, turn.wall);
                    self.consider_ephemeral_workers(turn.now);
                    self.consider_holders(turn);

                    self.expire_output_reads(turn);
                    self.parked.expire(turn);
                    self.expire_parked_queries(turn);
                    self.expire_backup(turn.now);
                    self.presence.expire_runs(turn.now);
                }
                Timer::Flush => {}
                Timer::Watch => {
                    let source = WatchSource {
                        state: &self.state,
                        receipt_key: &self.config.receipt_key,
                        term: self.raft.term(),
                    };
                    self.watchers.answer_expired(source, turn);
                }
            }
        }
        self.flush(turn);
    }

    /// Performs the work that raft-rs requests: persists data, sends messages and applies committed
    /// entries.
    fn advance(&mut self, turn: &mut Turn<'_>) {
        let mut topics = BTreeSet::new();
        while self.departure.is_none() {
            // Resign before applying a new leader's entries. They may have the same indexes as this
            // master's proposals, whose clients would then get the wrong replies.
            if self.is_ready() && !(self.raft.is_leader() && self.raft.term() == self.leading_term)
            {
                self.resign(turn);
            }

            let output = self.raft.take_ready(turn);
            self.send_steps(output.steps, turn);
            for (number, index) in output.reads {
                self.reads.on_confirmed(number, index);
            }

            if let Some(index) = output.snapshot {
                self.state = self.snapshots.restore(index);
                self.state.set_replicas(self.config.replicas);
                self.peers.extend(self.state.members.keys().copied());
                self.watchers.restart(index);
                turn.log(
                    LogLevel::Info,
                    format!("installed a snapshot from the leader at index {index}"),
                );
            }

            if output.committed.is_empty() {
                break;
            }
            for entry in output.committed {
                if self.departure.is_none() {
                    self.apply(&entry, &mut topics, turn);
                }
            }
            self.consider_epoch(turn.now);
        }
        if self.departure.is_some() {
            return;
        }

        self.consider_switch(turn);
        if self.raft.is_current() && !self.is_ready() {
            self.lead(turn);
        }

        self.answer_reads(turn);
        let source = WatchSource {
            state: &self.state,
            receipt_key: &self.config.receipt_key,
            term: self.raft.term(),
        };
        self.watchers.answer_topics(&topics, source, turn);
        for topic in &topics {
            if let Topic::Job(job) = topic {
                self.parked.decline_ended(*job, &self.state, turn);
            }
        }

        self.report_records(turn);
        self.snapshots
            .save_if_due(&self.state, &self.raft, &self.config, turn);
    }

    /// Starts the work of a leader.
    fn lead(&mut self, turn: &mut Turn<'_>) {
        let term = self.raft.term();
        let index = self.state.index;
        self.leading_since = Some(turn.now);
        self.leading_term = term;
        self.archiver = Archiver::new(&self.state, self.config.limits.segment_chunks);
        self.retention = RetentionClock::new(&self.state, turn.now);
        self.leases = LeaseWatch::default();

        turn.log(
            LogLevel::Info,
            format!("leading in term {term} from index {index}"),
        );
        self.register_self();
        self.consider_epoch(turn.now);
    }

    fn apply(&mut self, entry: &Entry, topics: &mut BTreeSet<Topic>, turn: &mut Turn<'_>) {
        let (data, index) = match entry::payload(entry, &self.config.build) {
            Ok(data) => (data, entry.index),
            Err(error) => return self.on_entry_error(error, turn),
        };

        let members =
            (entry.entry_type != EntryType::EntryNormal).then(|| self.state.members.clone());
        let nodes_version = self.state.nodes_version;
        let keys_version = self.state.keys_version;
        let mut applied = self.state.apply(index, data);
        if let Some(before) = members {
            self.on_members_changed(&before, turn);
        }

        self.raft.on_applied(index);
        self.hashes.on_applied(&self.state, turn);
        self.snapshots.log_bytes += data.len();

        for event in &applied.events {
            turn.log_event(event);
            if let LogEvent::NodeRegistered {
                node:
                    NodeRecord {
                        node,
                        has_left: true,
                        ..
                    },
            } = event
            {
                self.presence.forget(*node, &self.state);
            }
        }
        for event in &mut applied.events {
            variables::decrypt_event(&self.config.receipt_key, event);
        }
        self.watchers.push(index, &applied.events, topics, turn.now);

        if self.is_ready() && self.state.nodes_version != nodes_version {
            self.announce_nodes(turn);
        } else if self.is_ready() && self.state.keys_version != keys_version {
            self.announce_keys(turn);
        }
        if self.is_ready() {
            self.announce_gangs(&applied.members, turn);
            self.wake_computers(&applied.asking, turn);
            self.archiver.on_events(
                &applied.events,
                &self.state,
                self.config.limits.segment_chunks,
            );
        }

        for (position, reply) in self.backlog.take_applied(index).into_iter().enumerate() {
            if let ReplyKind::NodeWelcome { node, boot } = reply.reply {
                // The node was unknown when its first `node_hello` arrived.
                self.presence.on_contact(&self.state, node, boot, turn.now);

                let role = self.state.nodes.get(&node).map(|record| record.role);
                if let (Some(Role::Worker), Some(peer)) = (role, reply.to) {
                    self.presence
                        .on_worker_registered(node, peer, self.watchers.last());
                }
            }
            if reply.key == RequestKey::Archive {
                self.on_archived(turn);
            }
            let outcome = applied
                .outcomes
                .get(position)
                .expect("this leader's entry has an outcome per request");
            self.answer(&reply, outcome, index, turn);
        }

        if let Some(build) = applied.switch {
            self.on_switched(build, entry.term, turn);
        }
    }

    /// The record of this master in the list of nodes.
    fn own_record(&self) -> NodeRecord {
        let CoreConfig {
            node,
            boot,
            public_key,
            pid,
            ..
        } = self.config;
        NodeRecord {
            boot,
            pid,
            public_key,
            name: self.config.name.clone(),
            version: self.config.build.release().into(),
            next_build: self.config.next_build.clone(),
            program_trouble: self.config.program_trouble.clone(),
            server_keys: self.config.server_keys.clone(),
            endpoint: self.config.endpoint.clone(),
            bulk_endpoint: self.config.raft_endpoint.clone(),
            ..NodeRecord::new(node, Role::Master)
        }
    }
}
