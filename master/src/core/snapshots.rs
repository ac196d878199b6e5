//! Saves this master's snapshots, offers them to followers, and fetches snapshots from the leader.
//!
//! A follower that needs deleted log entries is offered a snapshot, and fetches it from the leader
//! in parts. raft-rs learns of the snapshot only when it is durable on the follower. If another
//! build continues from the snapshot, only its header is read, and that build is run.

use std::collections::BTreeMap;

use content::{Ask, Download, Outline, ServeRefusal};
use raft::eraftpb::{ConfState, Message};
use wire::{
    BuildName, Duration, ErrorCode, FileId, FileRequest, FileResponse, Hash, Instant, NodeId,
    PeerId, ToClient,
};

use super::event::{Action, LogLevel, Ticket, Turn};
use super::raft::Raft;
use super::raft::frame::SnapshotFile;
use super::raft_id::raft_id;
use super::recovery::{SnapshotHeader, decode_snapshot, encode_snapshot};
use super::state::State;
use crate::config::{CoreConfig, Limits};

/// Identifies the leader in a download, where it is the only source.
const LEADER: PeerId = PeerId(0);
/// Maximum size of an offered snapshot, in bytes. No master could hold a larger snapshot in memory.
const LENGTH_MAX: u64 = 1 << 38;
/// Number of ticks without a request after which the leader assumes that a follower has stopped
/// fetching the snapshot.
const OFFER_TICKS: u32 = 100;

/// This master's newest snapshot, and the snapshot that it is fetching.
#[derive(Debug)]
pub(super) struct Snapshots {
    /// The build of this program.
    build: BuildName,
    /// The other builds that this master has installed. Set only while the master waits to join.
    /// The master rejects a snapshot that needs any other build, so that it can still join after
    /// the group has switched to its build.
    joins_with: Option<Vec<BuildName>>,
    /// Index of the newest snapshot. It may not be durable yet.
    pub index: u64,
    /// Bytes of the entries applied since the newest snapshot.
    pub log_bytes: usize,
    /// True if the members have changed since the newest snapshot.
    pub has_new_members: bool,
    /// Index of the newest durable snapshot. After a crash, only entries up to here are known to be
    /// committed: the log does not record which later ones were.
    pub durable_index: u64,
    saving: Option<SavingSnapshot>,
    fetch: Option<SnapshotFetch>,
    /// The newest durable snapshot, for followers. Not kept in a group of one.
    offered: Option<OfferedSnapshot>,
    /// Time at which each member was offered the snapshot or last requested a part of it, by raft
    /// id.
    pub requested_at: BTreeMap<u64, Instant>,
}

/// A snapshot of this master that is being written.
#[derive(Debug)]
struct SavingSnapshot {
    ticket: Ticket,
    index: u64,
    term: u64,
    members: ConfState,
    /// The encoded snapshot; `None` if this is the only master.
    bytes: Option<Vec<u8>>,
}

/// A durable snapshot that other masters can fetch.
#[derive(Debug)]
struct OfferedSnapshot {
    index: u64,
    bytes: Vec<u8>,
    outline: Outline,
}

impl OfferedSnapshot {
    fn new(index: u64, bytes: Vec<u8>) -> Self {
        Self {
            index,
            outline: content::outline_file(&bytes[..]).expect("reading a slice cannot fail"),
            bytes,
        }
    }

    fn hash(&self) -> Hash {
        self.outline
            .root()
            .expect("a computed outline has the hash")
    }
}

/// A snapshot that is being fetched from the leader.
#[derive(Debug)]
struct SnapshotFetch {
    /// The offer. raft-rs receives it when the snapshot is durable.
    offer: Message,
    file: SnapshotFile,
    from: NodeId,
    download: Download,
    /// The verified blocks so far.
    bytes: Vec<u8>,
    /// Set when all bytes have arrived and are being written.
    saving: Option<Ticket>,
}

impl Snapshots {
    /// Creates the state for a master that starts from a snapshot at `index`.
    pub(super) fn new(index: u64, config: &CoreConfig, is_joining: bool) -> Self {
        Self {
            build: config.build.clone(),
            joins_with: is_joining.then(|| config.next_build.iter().cloned().collect()),
            index,
            log_bytes: 0,
            has_new_members: false,
            durable_index: index,
            saving: None,
            fetch: None,
            offered: None,
            requested_at: BTreeMap::new(),
        }
    }

    /// Saves the state if enough entries were applied since the newest snapshot, or if the members
    /// have changed. A joining master needs a snapshot that lists it as a member, and a removed
    /// master keeps running until its removal is in a durable snapshot.
    pub(super) fn save_if_due(
        &mut self,
        state: &State,
        raft: &Raft,
        config: &CoreConfig,
        turn: &mut Turn<'_>,
    ) {
        let is_due = state.index - self.index >= config.timings.snapshot_entries.max(1)
            || self.log_bytes >= config.limits.snapshot_log_bytes_max
            || self.has_new_members;
        if !is_due || self.saving.is_some() {
            return;
        }

        let index = state.index;
        let term = raft
            .log()
            .term_of(index)
            .expect("the log contains the last applied entry");
        let ticket = turn.next_ticket();
        let bytes = encode_snapshot(term, state, &self.build, &self.build);
        let kept = (!state.is_lone(config.node)).then(|| bytes.clone());

        self.saving = Some(SavingSnapshot {
            ticket,
            index,
            term,
            members: state.conf_state(),
            bytes: kept,
        });
        self.index = index;
        self.log_bytes = 0;
        self.has_new_members = false;

        turn.log(
            LogLevel::Debug,
            format!("snapshot at index {index}, {} bytes", bytes.len()),
        );
        turn.actions.push(Action::SaveSnapshot {
            ticket,
            index,
            term,
            bytes,
        });
    }

    /// Returns the build that continues from the fetched snapshot with this ticket, if it differs
    /// from the running build.
    pub(super) fn other_build_after(&self, ticket: Ticket) -> Option<BuildName> {
        let fetch = self
            .fetch
            .as_ref()
            .filter(|fetch| fetch.saving == Some(ticket))?;
        SnapshotHeader::decode(&fetch.bytes)
            .ok()
            .map(|header| header.successor)
            .filter(|build| *build != self.build)
    }

    /// Handles the confirmation that a snapshot is durable, and deletes the log entries that it
    /// replaces.
    pub(super) fn on_saved(
        &mut self,
        ticket: Ticket,
        raft: &mut Raft,
        limits: &Limits,
        turn: &mut Turn<'_>,
    ) {
        if let Some(fetch) = self.fetch.take_if(|fetch| fetch.saving == Some(ticket)) {
            return self.on_fetched(fetch, raft);
        }
        let Some(saved) = self.saving.take_if(|saving| saving.ticket == ticket) else {
            return;
        };
        self.durable_index = saved.index;
        if let Some(bytes) = saved.bytes {
            self.offer(saved.index, saved.term, saved.members, bytes, raft);
        }

        let unneeded = raft.log().all_but_last(
            saved.index,
            limits.log_entries_kept,
            limits.log_entry_bytes_kept,
        );
        // Keep the entries that active followers need, unless the log becomes too large. Then they
        // get the snapshot.
        let is_small = raft.log().size() <= limits.log_bytes_kept_max;
        let index = if raft.is_leader() && is_small {
            unneeded.min(raft.matched_by_others())
        } else {
            unneeded
        };

        raft.compact(index);
        turn.actions.push(Action::Compact {
            index: raft.log().compacted_index(),
        });
    }

    /// Passes the leader's offer to raft-rs. It accepts the snapshot, unless this master has newer
    /// entries by now.
    fn on_fetched(&mut self, fetch: SnapshotFetch, raft: &mut Raft) {
        let members = fetch
            .offer
            .get_snapshot()
            .get_metadata()
            .get_conf_state()
            .clone();
        self.durable_index = fetch.file.index;
        self.offered = Some(OfferedSnapshot::new(fetch.file.index, fetch.bytes));
        raft.offer_snapshot(fetch.file, members);
        let _ = raft.step(fetch.offer);
    }

    /// The state in the fetched snapshot, which raft-rs has accepted.
    pub(super) fn restore(&mut self, index: u64) -> State {
        let offered = self
            .offered
            .as_ref()
            .expect("raft-rs accepts fetched snapshots only");
        assert_eq!(
            offered.index, index,
            "raft-rs accepts the last fetched snapshot"
        );
        self.index = index;
        self.log_bytes = 0;
        self.joins_with = None;
        decode_snapshot(&offered.bytes)
            .expect("the snapshot was decoded when it arrived")
            .0
    }

    /// Offers a durable snapshot to followers that need deleted entries.
    pub(super) fn offer(
        &mut self,
        index: u64,
        term: u64,
        members: ConfState,
        bytes: Vec<u8>,
        raft: &mut Raft,
    ) {
        if self
            .offered
            .as_ref()
            .is_none_or(|offered| offered.index < index)
        {
            let offered = self.offered.insert(OfferedSnapshot::new(index, bytes));
            let file = SnapshotFile {
                index,
                term,
                length: offered.outline.length(),
                hash: offered.hash(),
            };
            raft.offer_snapshot(file, members);
        }
    }

    /// True if a snapshot is being fetched from this master.
    pub(super) fn is_fetching_from(&self, node: NodeId) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| fetch.from == node)
    }

    /// Handles an offer from the leader, which no longer has the entries that this master needs.
    pub(super) fn on_offer(
        &mut self,
        from: NodeId,
        offer: Message,
        raft: &mut Raft,
        applied: u64,
        turn: &mut Turn<'_>,
    ) {
        let Some(file) = SnapshotFile::of_step(&offer).filter(|file| file.length <= LENGTH_MAX)
        else {
            return;
        };
        if offer.term < raft.term() || file.index <= applied {
            // raft-rs replies that this master has these entries.
            return drop(raft.step(offer));
        }

        if self
            .fetch
            .as_ref()
            .is_none_or(|fetch| fetch.saving.is_none() && fetch.file != file)
        {
            let mut download = Download::of_file(turn.node, 1, file.hash, file.length);
            download.set_replicas(&[(LEADER, format!("master {from}"))], turn.now);
            self.fetch = Some(SnapshotFetch {
                offer,
                file,
                from,
                download,
                bytes: Vec::new(),
                saving: None,
            });
            self.advance_fetch(turn);
        }
    }

    /// Answers the request of another master for a part of the offered snapshot.
    pub(super) fn on_request(&mut self, from: NodeId, fixed: &FileRequest, turn: &mut Turn<'_>) {
        let ask = Ask::of(fixed);
        let Some(offered) = self
            .offered
            .as_ref()
            .filter(|offered| FileId::of(offered.hash()) == ask.file)
        else {
            let detail = "a newer snapshot has replaced this one".into();
            let refusal = ServeRefusal {
                code: ErrorCode::FileUnknown,
                detail,
            };
            return turn.send_to_master(from, ask.refusal(turn.node, &refusal));
        };
        self.requested_at.insert(raft_id(from), turn.now);
        let (frame, payload) = match ask.read_memory(&offered.bytes, &offered.outline) {
            Ok(payload) => (
                ask.response(turn.node, offered.outline.length(), 0),
                payload,
            ),
            Err(refusal) => (ask.refusal(turn.node, &refusal), Vec::new()),
        };
        turn.actions.push(Action::ToMaster {
            to: from,
            frame,
            payload,
        });
    }

    /// Handles a part of the snapshot that this master fetches.
    pub(super) fn on_part(
        &mut self,
        from: NodeId,
        fixed: &FileResponse,
        payload: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let Some(fetch) = self
            .fetch
            .as_mut()
            .filter(|fetch| fetch.saving.is_none() && fetch.from == from)
        else {
            return;
        };
        fetch.download.on_message(
            LEADER,
            ToClient::FileResponse(*fixed, &[]),
            payload.to_vec().into(),
            turn.now,
        );
        self.advance_fetch(turn);
    }

    /// Collects the blocks that have arrived and requests more. A complete snapshot is checked and
    /// saved.
    fn advance_fetch(&mut self, turn: &mut Turn<'_>) {
        let Some(fetch) = &mut self.fetch else { return };
        while let Some(block) = fetch.download.next_block(turn.now) {
            fetch.bytes.extend_from_slice(&block);
        }
        for (_, frame) in fetch.download.take_requests() {
            turn.send_to_master(fetch.from, frame);
        }

        let has_failed = fetch.download.check().is_err();
        if !has_failed && !fetch.download.is_complete() {
            return;
        }

        let SnapshotFile { index, term, .. } = fetch.file;
        let is_valid = |header: SnapshotHeader| {
            (header.index, header.term) == (index, term)
                && (header.successor != self.build || decode_snapshot(&fetch.bytes).is_ok())
        };
        if has_failed || !SnapshotHeader::decode(&fetch.bytes).is_ok_and(is_valid) {
            turn.log(
                LogLevel::Warn,
                format!(
                    "rejected a damaged snapshot at index {index} from master {}",
                    fetch.from
                ),
            );
            self.fetch = None;
            return;
        }

        let needed = SnapshotHeader::decode(&fetch.bytes)
            .expect("it was decoded above")
            .successor;
        if needed != self.build
            && self
                .joins_with
                .as_ref()
                .is_some_and(|builds| !builds.contains(&needed))
        {
            let line = format!(
                "this master waits, because it needs build {needed}. Restart it with that build installed"
            );
            turn.log(LogLevel::Warn, line);
            self.fetch = None;
            return;
        }

        let ticket = turn.next_ticket();
        fetch.saving = Some(ticket);
        turn.actions.push(Action::SaveSnapshot {
            ticket,
            index,
            term,
            bytes: fetch.bytes.clone(),
        });
    }

    /// Reports members that have stopped fetching the offered snapshot, and repeats a request that
    /// was not answered.
    pub(super) fn on_tick(&mut self, raft: &mut Raft, tick: Duration, turn: &mut Turn<'_>) {
        for member in raft.snapshotting() {
            let requested_at = *self.requested_at.entry(member).or_insert(turn.now);
            if turn.now.since(requested_at) >= tick * OFFER_TICKS {
                self.requested_at.remove(&member);
                raft.on_snapshot_failed(member);
            }
        }
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.saving.is_none()) else {
            return;
        };
        if raft.term() > fetch.offer.term {
            // Another leader was elected. It offers its own snapshot.
            self.fetch = None;
        } else {
            fetch.download.tick(turn.now);
            self.advance_fetch(turn);
        }
    }
}
