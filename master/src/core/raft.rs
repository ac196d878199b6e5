//! Consensus: raft-rs, with a log in memory and a disk that confirms writes later.
//!
//! raft-rs decides which data must be durable, which messages to send, and which entries are
//! committed. Messages that depend on a `Persist` are kept here until its ticket returns. If a vote
//! or an acknowledgement were sent earlier, a crash could revoke it.

pub(super) mod frame;
mod log;

use std::collections::VecDeque;

use raft::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, Message as Step, MessageType};
use raft::prelude::RawNode;
use raft::{Config as RaftConfig, ReadOnlyOption, SnapshotStatus, StateRole};
use wire::limit::MIB;
use wire::{Instant, NodeId};

use super::event::{Action, Persist, Ticket, Turn};
use super::raft_id::raft_id;
use frame::SnapshotFile;
pub use log::{Log, LogError};

/// Number of ticks without a leader after which a follower may campaign. The actual timeout is
/// random, between this value and twice this value.
const ELECTION_TICKS: usize = 10;
const HEARTBEAT_TICKS: usize = 2;

/// A `Ready` of raft-rs that is not durable yet.
struct PendingReady {
    number: u64,
    /// The ticket of the write; `None` if the `Ready` is durable, or contains nothing to persist.
    /// Even then the `Ready` stays queued, because raft-rs must be notified in order.
    ticket: Option<Ticket>,
    since: Instant,
    /// Messages to send once the `Ready` is durable.
    steps: Vec<Step>,
    /// Index of the snapshot in the `Ready`. raft-rs considers the snapshot applied once it is
    /// durable.
    snapshot: Option<u64>,
}

/// The work that raft-rs requests.
#[derive(Default)]
pub struct RaftOutput {
    /// Messages to send now.
    pub steps: Vec<Step>,
    /// Committed entries to apply, in order.
    pub committed: Vec<Entry>,
    /// Index of a snapshot that replaces the state, before any entry is applied.
    pub snapshot: Option<u64>,
    /// Confirmed reads: the number from `read_index`, and the index that must be applied before the
    /// read is answered.
    pub reads: Vec<(u64, u64)>,
}

/// Upper bound of terms and indexes in messages. raft-rs increments these numbers, which must not
/// overflow.
const COUNT_MAX: u64 = u64::MAX / 2;

/// An error for a message that would make raft-rs panic. No correct master sends such a message,
/// unless the receiving master has lost data.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StepError {
    #[error(
        "a majority counts on entry {acknowledged} as durable here, and the log ends at {last}: this master lost \
         entries that it acknowledged"
    )]
    Forgotten { acknowledged: u64, last: u64 },
    #[error(
        "entry {index} was committed here in term {committed}, but differs on the leader of term {term}"
    )]
    OtherCommitted {
        index: u64,
        committed: u64,
        term: u64,
    },
    /// The message is ignored.
    #[error("the message is invalid")]
    Invalid,
}

/// A member of the group.
pub struct Raft {
    node: RawNode<Log>,
    seed: u64,
    /// Work of raft-rs that waits for the disk, oldest first.
    unpersisted: VecDeque<PendingReady>,
    /// Messages whose `Ready` has become durable.
    released: Vec<Step>,
    last_read: u64,
}

impl Raft {
    /// Creates a member whose state machine has applied all entries before the start of `log`.
    pub fn new(id: NodeId, log: Log, seed: u64) -> Self {
        let config = RaftConfig {
            id: raft_id(id),
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            // The index of the snapshot, not the commit index: entries after the snapshot are
            // applied again.
            applied: log.compacted_index(),
            max_size_per_msg: MIB as u64,
            max_inflight_msgs: 64,
            max_uncommitted_size: 64 * MIB as u64,
            max_committed_size_per_ready: 4 * MIB as u64,
            pre_vote: true,
            check_quorum: true,
            read_only_option: ReadOnlyOption::Safe,
            ..RaftConfig::default()
        };
        // A core performs no output, so the log lines of raft-rs are discarded.
        let silent = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, log, &silent)
            .expect("the settings are valid and the log is complete");
        Self {
            node,
            seed,
            unpersisted: VecDeque::new(),
            released: Vec::new(),
            last_read: 0,
        }
    }

    pub fn log(&self) -> &Log {
        self.node.store()
    }

    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// True if this leader has applied all entries of earlier leaders. Only then can it answer
    /// reads.
    pub fn is_current(&self) -> bool {
        self.is_leader() && self.node.raft.apply_to_current_term()
    }

    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub fn commit_index(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// Returns the index of the last entry, including entries that were just proposed.
    pub fn proposed_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// Starts an election at once. A single voter wins it with its own vote.
    pub fn campaign(&mut self) {
        self.node.campaign().expect("campaigning is a local step");
    }

    pub fn tick(&mut self) {
        // raft-rs draws timeouts from a thread-local generator, which would make a simulation
        // irreproducible.
        let drawn = mix(self.seed ^ mix(self.node.raft.id) ^ mix(self.term().wrapping_add(1)));
        let timeout = ELECTION_TICKS + (drawn % ELECTION_TICKS as u64) as usize;
        self.node.raft.set_randomized_election_timeout(timeout);
        self.node.tick();
    }

    /// Appends an entry and returns its index. `None` if raft-rs has too many uncommitted entries.
    pub fn propose(&mut self, data: Vec<u8>) -> Option<u64> {
        assert!(self.is_leader(), "only a leader proposes");
        self.node.propose(Vec::new(), data).ok()?;
        Some(self.node.raft.raft_log.last_index())
    }

    /// Appends an entry that changes the members. Its requests are in `context`. `None` if the
    /// previous change is not applied yet.
    pub fn propose_change(
        &mut self,
        member: u64,
        kind: ConfChangeType,
        context: Vec<u8>,
    ) -> Option<u64> {
        assert!(self.is_leader(), "only a leader proposes");
        // raft-rs would replace a second change with an empty entry.
        if self.node.raft.has_pending_conf() {
            return None;
        }
        let change = ConfChange {
            node_id: member,
            change_type: kind,
            ..ConfChange::default()
        };
        self.node.propose_conf_change(context, change).ok()?;
        Some(self.node.raft.raft_log.last_index())
    }

    /// Applies a change of the members.
    pub fn apply_change(&mut self, member: u64, kind: ConfChangeType) {
        let change = ConfChange {
            node_id: member,
            change_type: kind,
            ..ConfChange::default()
        };
        let members = self
            .node
            .apply_conf_change(&change)
            .expect("members change one at a time, and one voter remains");
        self.node.mut_store().members = members;
    }

    /// True if a change of the members is proposed but not applied.
    pub fn is_changing(&self) -> bool {
        self.node.raft.has_pending_conf()
    }

    /// True if this leader recently received a message from the member.
    pub fn is_active(&self, member: u64) -> bool {
        self.node
            .raft
            .prs()
            .get(member)
            .is_some_and(|progress| progress.recent_active)
    }

    /// Returns the number of committed entries that the member is not known to have. Only a leader
    /// knows this number.
    pub fn lag(&self, member: u64) -> u64 {
        let matched = self
            .node
            .raft
            .prs()
            .get(member)
            .map_or(0, |progress| progress.matched);
        self.commit_index().saturating_sub(matched)
    }

    /// True if this leader recently received a message from the member, and the member is at most
    /// `lag_max` entries behind.
    pub fn has_caught_up(&self, member: u64, lag_max: u64) -> bool {
        let progress = self
            .node
            .raft
            .prs()
            .get(member)
            .filter(|progress| progress.recent_active);
        progress.is_some_and(|progress| {
            progress.state == raft::ProgressState::Replicate
                && progress.matched + lag_max >= self.commit_index()
        })
    }

    /// Handles a message from another master.
    pub fn step(&mut self, step: Step) -> Result<(), StepError> {
        self.check_step(&step)?;
        if step.msg_type == MessageType::MsgAppendResponse && !step.reject && self.is_leader() {
            let progress = self.node.raft.prs().get(step.from);
            let has_snapshot = progress.is_some_and(|progress| {
                progress.state == raft::ProgressState::Snapshot
                    && progress.pending_snapshot <= step.index
            });
            // Report that the follower has the snapshot, or raft-rs would continue to offer it.
            if has_snapshot {
                self.node.report_snapshot(step.from, SnapshotStatus::Finish);
            }
        }
        // raft-rs rejects messages from nodes that are not members. These are ignored.
        let _ = self.node.step(step);
        Ok(())
    }

    /// Rejects messages that would make raft-rs panic.
    fn check_step(&self, step: &Step) -> Result<(), StepError> {
        if raft::raw_node::is_local_msg(step.msg_type) {
            return Err(StepError::Invalid);
        }

        let counts = [
            step.term,
            step.log_term,
            step.index,
            step.commit,
            step.reject_hint,
            step.request_snapshot,
        ];
        let last = self.node.raft.raft_log.last_index();
        let is_current = step.term >= self.term();
        // No follower can have acknowledged more than this leader's log, and only index 0 has no
        // term.
        let is_beyond = step.msg_type == MessageType::MsgAppendResponse
            && step.term == self.term()
            && self.is_leader()
            && step.index > last;
        let is_nowhere =
            step.msg_type == MessageType::MsgAppend && step.index > 0 && step.log_term == 0;
        // raft-rs treats a message without a term as a local one, and does not check it further.
        if step.term == 0
            || counts.iter().any(|count| *count > COUNT_MAX)
            || is_beyond
            || is_nowhere
        {
            return Err(StepError::Invalid);
        }

        if step.msg_type == MessageType::MsgHeartbeat && is_current && step.commit > last {
            return Err(StepError::Forgotten {
                acknowledged: step.commit,
                last,
            });
        }

        let mut before = (step.index, step.log_term);
        for entry in &step.entries {
            if entry.index != before.0 + 1 || entry.term < before.1 {
                return Err(StepError::Invalid);
            }
            before = (entry.index, entry.term);
            let here = self
                .log()
                .term_of(entry.index)
                .filter(|_| entry.index <= self.commit_index());
            if let Some(committed) = here.filter(|here| is_current && *here != entry.term) {
                return Err(StepError::OtherCommitted {
                    index: entry.index,
                    committed,
                    term: step.term,
                });
            }
        }
        Ok(())
    }

    /// The raft id of the leader. 0 if unknown.
    pub fn leader(&self) -> u64 {
        self.node.raft.leader_id
    }

    /// Asks the other members to confirm that this master still leads. The returned number appears
    /// in `RaftOutput::reads`, unless a message is lost.
    pub fn read_index(&mut self) -> u64 {
        self.last_read += 1;
        self.node.read_index(self.last_read.to_le_bytes().to_vec());
        self.last_read
    }

    /// Reports that a message did not reach this member.
    pub fn on_unreachable(&mut self, member: u64) {
        self.node.report_unreachable(member);
    }

    /// Reports that a member did not fetch the snapshot that it was offered.
    pub fn on_snapshot_failed(&mut self, member: u64) {
        self.node.report_snapshot(member, SnapshotStatus::Failure);
    }

    /// Members that were offered a snapshot and have not confirmed it.
    pub fn snapshotting(&self) -> Vec<u64> {
        if !self.is_leader() {
            return Vec::new();
        }
        let members = self.node.raft.prs().iter();
        members
            .filter(|(_, progress)| progress.state == raft::ProgressState::Snapshot)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the index up to which all other active members have the log, or `u64::MAX` if there
    /// are no such members. Only a leader knows this index.
    pub fn matched_by_others(&self) -> u64 {
        let me = self.node.raft.id;
        let others = self
            .node
            .raft
            .prs()
            .iter()
            .filter(|(id, progress)| **id != me && progress.recent_active);
        others
            .map(|(_, progress)| progress.matched)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Transfers leadership to the active voter with the longest log, if there is one. `is_fit` may
    /// rule members out.
    pub fn transfer_leader(&mut self, is_fit: impl Fn(u64) -> bool) {
        if !self.is_leader() {
            return;
        }
        let me = self.node.raft.id;
        let voters = self.node.raft.prs().conf().to_conf_state().voters;
        let members = self.node.raft.prs().iter();
        let others = members
            .filter(|(id, progress)| **id != me && progress.recent_active && voters.contains(id));
        if let Some(heir) = others
            .filter(|(id, _)| is_fit(**id))
            .max_by_key(|(_, progress)| progress.matched)
            .map(|(id, _)| *id)
        {
            self.node.transfer_leader(heir);
        }
    }

    /// True while this leader transfers leadership.
    pub fn is_handing_over(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    /// Returns the work that raft-rs requests. Data to persist is appended to the turn's actions
    /// instead.
    pub(super) fn take_ready(&mut self, turn: &mut Turn<'_>) -> RaftOutput {
        let mut output = RaftOutput::default();
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            output.steps.extend(ready.take_messages());
            output.committed.extend(ready.take_committed_entries());
            for read in ready.take_read_states() {
                let number = read
                    .request_ctx
                    .as_slice()
                    .try_into()
                    .map(u64::from_le_bytes);
                output
                    .reads
                    .extend(number.ok().map(|number| (number, read.index)));
            }

            let log = self.node.mut_store();
            let metadata = ready.snapshot().get_metadata();
            let snapshot = (metadata.index > 0).then_some((metadata.index, metadata.term));
            if let Some(snapshot) = snapshot {
                log.restart(snapshot, metadata.get_conf_state().clone());
                output.snapshot = Some(snapshot.0);
            }

            let steps = ready.take_persisted_messages();
            let entries = ready.take_entries();
            if let Some(hard_state) = ready.hs() {
                log.hard_state = hard_state.clone();
            }
            log.append(&entries);

            let is_durable = ready.must_sync() || !entries.is_empty() || snapshot.is_some();
            let ticket = is_durable.then(|| turn.next_ticket());
            let number = ready.number();
            self.node.advance_append_async(ready);
            self.unpersisted.push_back(PendingReady {
                number,
                since: turn.now,
                ticket,
                steps,
                snapshot: snapshot.map(|(index, _)| index),
            });

            if let Some(ticket) = ticket {
                let hard_state = self.node.store().hard_state.clone();
                // The log on disk may be older than the snapshot if a crash happened after the
                // snapshot was fetched.
                let snapshot = snapshot.or_else(|| self.node.mut_store().take_disk_restart());
                turn.actions.push(Action::Persist(Persist {
                    ticket,
                    entries,
                    hard_state,
                    snapshot,
                }));
            }
            self.release();
        }

        output.steps.append(&mut self.released);
        output
    }

    /// Handles the confirmation that all data up to this ticket is durable.
    pub fn on_persisted(&mut self, ticket: Ticket) {
        for waiting in &mut self.unpersisted {
            waiting.ticket = waiting.ticket.filter(|waiting| *waiting > ticket);
        }
        self.release();
    }

    /// True while the disk is writing.
    pub fn is_persisting(&self) -> bool {
        self.unpersisted
            .iter()
            .any(|waiting| waiting.ticket.is_some())
    }

    /// The time at which the oldest unfinished write was requested.
    pub fn persisting_since(&self) -> Option<Instant> {
        self.unpersisted
            .iter()
            .find(|waiting| waiting.ticket.is_some())
            .map(|waiting| waiting.since)
    }

    /// Reports that all entries up to `index` are applied.
    pub fn on_applied(&mut self, index: u64) {
        self.node.advance_apply_to(index);
    }

    /// Deletes the entries up to `index`. A durable snapshot must contain them.
    pub fn compact(&mut self, index: u64) {
        self.node.mut_store().compact(index);
    }

    /// Sets the snapshot to offer to members that need entries which were deleted.
    pub fn offer_snapshot(&mut self, file: SnapshotFile, members: ConfState) {
        self.node.mut_store().offered = Some((file, members));
    }

    /// Notifies raft-rs of durable work, in order, and releases the messages that waited for it.
    fn release(&mut self) {
        while let Some(ready) = self
            .unpersisted
            .pop_front_if(|ready| ready.ticket.is_none())
        {
            self.node.on_persist_ready(ready.number);
            if let Some(index) = ready.snapshot {
                self.node.advance_apply_to(index);
            }
            self.released.extend(ready.steps);
        }
    }
}

/// Scrambles a number with the finalizer of splitmix64.
fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
