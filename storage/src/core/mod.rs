//! The decisions of a storage node: uploads, reads, replication, deletions, and relaying streams.
//!
//! File contents never pass through the core. The shell keeps the bytes, and the core sees only
//! their length. Each disk operation (an order) has a ticket, which comes back with the result. A
//! reply that depends on an order is sent only after the result has arrived.

#![warn(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]

mod disk;
mod grace_period;
mod pending;
mod quota;
mod read;
mod readers;
mod reconcile;
mod register;
mod relay;
mod replica_targets;
mod replicas;
mod upload;
mod upload_table;

use std::collections::{BTreeMap, BTreeSet};

use content::{Ask, ServeRefusal, StoreError};
use node::core::{Contacts, MasterAction, MasterLink, TimerTable};
use wire::limit::{BLOCK_SIZE, MIB};
use wire::record::{DiskSpace, Placement};
use wire::stream::PACKET_SIZE_MAX;
use wire::{
    BootNonce, ClientKey, Duration, ErrorCode, FileId, FileRequest, FixedPart, Instant, JobId,
    Kind, MasterAddress, NodeId, PeerId, StreamPacket, ToStorage,
};

pub use disk::{DiskError, DiskOrder, DiskOutput, DiskResult, DiskTicket, Sealed};

use grace_period::GracePeriods;
use pending::PendingOrder;
use quota::UnrecordedFiles;
use readers::{LimitedAccount, MAY_WRITE, Readers, SenderRights};
use reconcile::TRASH_INTERVAL;
use relay::Relay;
use replica_targets::ReplicaTargets;
use upload_table::UploadTable;

/// Limits of one storage node.
#[derive(Clone, Copy, Debug)]
pub struct StorageLimits {
    /// Maximum number of simultaneous uploads. Further uploads are refused with `busy`.
    pub uploads_max: usize,
    /// Maximum number of blocks in flight per upload.
    pub blocks_per_upload_max: u32,
    /// Maximum number of blocks in flight across all uploads.
    pub blocks_in_flight_max: u32,
    /// Maximum number of files that wait to be checked.
    pub checks_max: usize,
    /// Maximum number of bytes that the disk may be reading for peers at the same time.
    pub read_bytes_max: u64,
    /// Maximum number of simultaneous reads and other requests of one peer.
    pub reads_per_peer_max: usize,
    /// Time after which an upload without progress is aborted.
    pub upload_idle_timeout: Duration,
    /// Maximum size of a file in bytes.
    pub file_size_max: u64,
    /// How long a file is protected from deletion after it was reported to a peer as stored.
    pub grace_period: Duration,
    /// How long deleted files stay in the trash, if there is enough disk space.
    pub trash_time: Duration,
}

impl Default for StorageLimits {
    fn default() -> Self {
        Self {
            uploads_max: 256,
            blocks_per_upload_max: 16,
            blocks_in_flight_max: 128,
            checks_max: 64,
            read_bytes_max: 512 * MIB as u64,
            reads_per_peer_max: 256,
            upload_idle_timeout: Duration::from_secs(120),
            file_size_max: 1 << 44,
            grace_period: Duration::from_secs(3_600),
            trash_time: Duration::from_secs(3_600),
        }
    }
}

/// The identity of this node, its masters, and its limits.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub node: NodeId,
    pub boot: BootNonce,
    pub name: String,
    /// Address of the control socket.
    pub endpoint: String,
    /// Address of the bulk socket; empty = none.
    pub bulk_endpoint: String,
    pub public_key: ClientKey,
    pub pid: u32,
    /// The machine's CPUs, in thousandths.
    pub cpus_milli: u32,
    /// The machine's memory in bytes.
    pub memory: u64,
    pub placement: Placement,
    pub receipt_key: [u8; 32],
    /// The masters in the settings and the connections to them, in the order of the settings.
    pub masters: Vec<(PeerId, MasterAddress)>,
    /// The highest generation of the cluster that an earlier boot has seen.
    pub generation: u64,
    pub limits: StorageLimits,
}

/// An input of the core.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// The first frame of a message, and its second frame, which is empty if there is none. The
    /// shell drops the second frame after this event, unless an action uses it. `key` is the key of
    /// an account or a worker, or zero for other peers.
    Received {
        from: PeerId,
        key: ClientKey,
        frame: &'a [u8],
        payload: &'a [u8],
    },
    /// The disk has finished an order.
    Performed {
        ticket: DiskTicket,
        result: DiskResult,
    },
    /// The answer to `Action::Connect`: the id of the new connection, which may not be established
    /// yet.
    Connecting {
        peer: PeerId,
        address: MasterAddress,
    },
    /// The disk has no space for new input files. The core detects by itself when there is space
    /// again.
    DiskFull,
    /// The disk has become stalled (writes take many seconds), or has recovered.
    DiskStalled { is_stalled: bool },
    /// The free space of the disk was measured.
    SpaceMeasured { space: DiskSpace },
    /// A deadline has passed, or the shell has delivered all pending events.
    Tick,
}

/// An output of the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a message.
    Send { to: PeerId, frame: Vec<u8> },
    /// Send `frame`, followed by the content that the finished order has read.
    SendContent { to: PeerId, frame: Vec<u8> },
    /// Use these bytes as the second frame from now on: the core resumes a message that has waited.
    RestorePayload { payload: Vec<u8> },
    /// Give an order to the disk. The answer is `Event::Performed`.
    Order {
        ticket: DiskTicket,
        order: DiskOrder,
    },
    /// Connect to a master. The answer is `Event::Connecting`.
    Connect { address: MasterAddress },
    /// Close the connection to a master.
    Disconnect { peer: PeerId },
    /// Accept connections from exactly the keys in `contacts`, and save `contacts` for the next
    /// start.
    Remember { contacts: Contacts },
}

impl From<MasterAction> for Action {
    fn from(action: MasterAction) -> Self {
        match action {
            MasterAction::Send { to, frame } => Self::Send { to, frame },
            MasterAction::Connect { address } => Self::Connect { address },
            MasterAction::Disconnect { peer } => Self::Disconnect { peer },
            MasterAction::Remember { contacts } => Self::Remember { contacts },
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Timer {
    /// Send a heartbeat to the leader.
    Heartbeat,
    /// Abort uploads without progress.
    IdleUploads,
    /// Clean up the trash.
    Trash,
    /// Check the next file that is due, to find damage while intact replicas still exist elsewhere.
    Scrub,
    /// Check whether unavailable storage nodes are back.
    Unavailable,
}

/// Counters since the start of the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StorageCounts {
    /// Number of files that other nodes have stored as replicas.
    pub replicas: u64,
    pub scrubbed_files: u64,
    pub scrubbed_bytes: u64,
    pub damaged_files: u64,
}

/// A `drop_files` request to the masters.
#[derive(Debug)]
struct DropRequest {
    request: u64,
    files: BTreeSet<FileId>,
    /// True if the files are missing or damaged.
    are_lost: bool,
    /// True if the files are deleted to free space, so that they bypass the trash.
    are_removed: bool,
    /// True if the masters have agreed, and the disk is deleting the files.
    is_agreed: bool,
}

/// State of the deletion of files and of the search for damaged ones.
#[derive(Debug, Default)]
struct Reconciler {
    grace_periods: GracePeriods,
    /// Shorter grace periods, used instead of `grace_periods` for files that a user has deleted.
    short_grace_periods: GracePeriods,
    /// True if an upload was refused for lack of disk space since the last cleanup of the trash.
    needs_space: bool,
    dropping: Option<DropRequest>,
    /// True while the disk compares a page of the masters' file list with the store.
    is_comparing: bool,
    /// Files that became durable during the comparison, which may have missed them.
    stored_meanwhile: BTreeSet<FileId>,
    /// Missing and damaged files not yet reported to the masters.
    damaged: BTreeSet<FileId>,
    /// Number of damaged files that the store kept aside at the last scrub.
    damaged_count: u32,
    /// True while the masters have paused deletion.
    keeps_all: bool,
}

/// The state machine of a storage node.
#[derive(Debug)]
pub struct Storage {
    config: CoreConfig,
    timers: TimerTable<Timer>,
    masters: MasterLink,
    uploads: UploadTable,
    replica_targets: ReplicaTargets,
    reconciler: Reconciler,
    /// Number of the last request to the masters.
    last_request: u64,
    /// Unfinished orders to the disk.
    pending: BTreeMap<DiskTicket, PendingOrder>,
    last_ticket: DiskTicket,
    /// Files that are being checked.
    checks: BTreeSet<FileId>,
    /// The files that were checked at the request of a worker, with the time of that request.
    worker_checks: BTreeMap<FileId, Instant>,
    /// Bytes that the pending reads may return.
    read_bytes: u64,
    counts: StorageCounts,
    /// True if the disk has no space for new input files.
    is_full: bool,
    /// The time until which the disk also counts as full, because the contents of a result did not
    /// fit.
    out_of_space_until: Instant,
    is_stalled: bool,
    space: DiskSpace,
    readers: Readers,
    relay: Relay,
    unrecorded: BTreeMap<LimitedAccount, UnrecordedFiles>,
    /// Time of the current event.
    now: Instant,
    /// Actions caused by the current event.
    actions: Vec<Action>,
}

impl Storage {
    pub fn new(config: CoreConfig, now: Instant) -> Self {
        let mut timers = TimerTable::default();
        timers.set(Timer::IdleUploads, now + config.limits.upload_idle_timeout);
        // A node without masters deletes nothing, and there are no other replicas of damaged files.
        if !config.masters.is_empty() {
            timers.set(Timer::Heartbeat, now);
            timers.set(Timer::Trash, now + TRASH_INTERVAL);
            timers.set(Timer::Scrub, now + TRASH_INTERVAL);
        }

        let mut storage = Self {
            masters: register::link(&config, now),
            replica_targets: ReplicaTargets::new(config.placement.failure_domain.clone()),
            config,
            timers,
            uploads: UploadTable::default(),
            reconciler: Reconciler::default(),
            last_request: 0,
            pending: BTreeMap::new(),
            last_ticket: DiskTicket(0),
            checks: BTreeSet::new(),
            worker_checks: BTreeMap::new(),
            read_bytes: 0,
            counts: StorageCounts::default(),
            is_full: false,
            out_of_space_until: Instant::default(),
            is_stalled: false,
            space: DiskSpace::default(),
            readers: Readers::default(),
            relay: Relay::default(),
            unrecorded: BTreeMap::new(),
            now,
            actions: Vec::new(),
        };
        storage.renew_all_grace_periods();
        storage
    }

    /// Applies one event, and appends the resulting actions in order.
    pub fn step(&mut self, event: Event<'_>, now: Instant, actions: &mut Vec<Action>) {
        self.now = now;
        let leader = self.leader();
        match event {
            Event::Received {
                from,
                key,
                frame,
                payload,
            } => self.on_frame(from, key, frame, payload),
            Event::Performed { ticket, result } => self.on_performed(ticket, result),
            Event::Connecting { peer, address } => {
                self.masters.on_connecting(peer, address, &mut self.actions)
            }
            Event::DiskFull => self.set_full(true),
            Event::DiskStalled { is_stalled } => self.is_stalled = is_stalled,
            Event::SpaceMeasured { space } => self.space = space,
            Event::Tick => {}
        }

        while let Some(timer) = self.timers.pop_due(now) {
            self.on_timer(timer);
        }
        self.masters.tick(now, &mut self.actions);

        if self.leader() != leader {
            // While there was no leader, clients could not record the files that they stored.
            self.renew_all_grace_periods();
        }
        actions.append(&mut self.actions);
    }

    /// Returns the time at which `step` needs the next `Event::Tick`.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers
            .next_deadline()
            .into_iter()
            .chain(self.masters.next_deadline())
            .min()
    }

    pub fn counts(&self) -> StorageCounts {
        self.counts
    }

    /// Number of open uploads.
    pub fn upload_count(&self) -> usize {
        self.uploads.open.len()
    }

    fn on_frame(&mut self, from: PeerId, key: ClientKey, frame: &[u8], payload: &[u8]) {
        if !self.masters.screen(from, frame, &mut self.actions) {
            return;
        }

        let message = match ToStorage::decode(frame) {
            Ok(message) => message,
            Err(error) => {
                let refusal = wire::refusal(self.config.node, frame, error);
                return self
                    .actions
                    .extend(refusal.map(|frame| Action::Send { to: from, frame }));
            }
        };

        if let Some(rights) = self.rights_of(from, key, [frame, payload], &message) {
            self.on_message(from, message, &rights, payload.len() as u64);
        }
    }

    fn on_message(
        &mut self,
        from: PeerId,
        message: ToStorage<'_>,
        rights: &SenderRights,
        payload: u64,
    ) {
        let sender = message.header().sender();
        let kind = message.kind();
        // A block has no request number, so a refusal names the upload.
        let request = if let ToStorage::PutBlock(block, _) = message {
            block.upload
        } else {
            message.request()
        };

        let result = match message {
            ToStorage::HaveRequest(have, body) => {
                self.on_have_request(from, &have, body, rights.is_worker, |file| {
                    rights.may_read(file)
                })
            }
            // Senders switch to another node if this node is silent, as they do if it is dead.
            ToStorage::PutBegin(..) | ToStorage::PutBlock(..) | ToStorage::PutCommit(..)
                if self.is_stalled =>
            {
                return;
            }
            ToStorage::PutBegin(..) if !rights.is_worker && !rights.may_read(MAY_WRITE) => {
                Err(refusal(
                    ErrorCode::NotAllowed,
                    "this key does not allow storing files",
                ))
            }
            ToStorage::PutBegin(begin, _) => {
                self.on_put_begin(from, rights, sender, &begin, payload)
            }
            ToStorage::PutBlock(block, _) => self.on_put_block(from, sender, &block, payload),
            ToStorage::PutCommit(commit, _) => {
                let may_read = rights.may_read(FileId::of(commit.hash));
                self.on_put_commit(from, sender, &commit, may_read)
            }
            ToStorage::FileRequest(request, _) if !rights.may_read(request.file_uuid) => {
                return self.refuse_read(from, &request, rights.is_worker);
            }
            ToStorage::FileRequest(request, _) => {
                return self.on_file_request(from, Ask::of(&request));
            }
            ToStorage::Answer(answer, body) if self.leader() == Some(from) => {
                return self.on_answer(&answer, body);
            }
            ToStorage::Answer(..) => return,
            ToStorage::StreamPacket(packet, body) => {
                return self.on_stream_packet(from, rights, &packet, body);
            }
            ToStorage::NodeWelcome(welcome, body) => {
                return self.on_node_welcome(from, &welcome, body);
            }
            ToStorage::LeaderHeartbeat(heartbeat, _) => {
                return self.masters.on_leader_heartbeat(from, &heartbeat, self.now);
            }
            ToStorage::Error(error, detail) => return self.on_error(from, &error, detail),
            ToStorage::ReplicateFiles(fixed, body) => {
                return self.on_replicate_files(from, fixed.num_files, body);
            }
            ToStorage::ReconcileFiles(page, body) => {
                return self.on_reconcile_files(from, &page, body);
            }
            ToStorage::Committed(committed, _) => {
                return self.on_request_committed(committed.request);
            }
        };

        if let Err(refusal) = result {
            self.refuse(from, kind, request, &refusal);
        }
    }

    fn on_stream_packet(
        &mut self,
        from: PeerId,
        rights: &SenderRights,
        packet: &StreamPacket,
        body: &[u8],
    ) {
        let SenderRights { key, is_worker, .. } = *rights;
        let is_account = !is_worker && key != ClientKey::default();
        if packet.is_from_worker && is_account || body.len() > PACKET_SIZE_MAX {
            return;
        }

        let other = self
            .relay
            .route(packet.stream, from, key, packet.is_from_worker, self.now);
        if let Some(other) = other {
            self.send(other, packet, body);
        }
    }

    /// Refuses a request for a file that its sender may not read.
    fn refuse_read(&mut self, to: PeerId, request: &FileRequest, is_worker: bool) {
        // The job may just have ended. The worker must not conclude that the file is lost.
        let why = if is_worker {
            refusal(
                ErrorCode::NotAllowed,
                "no live job of this worker needs the file",
            )
        } else {
            StoreError::FileUnknown(request.file_uuid).into()
        };

        let frame = Ask::of(request).refusal(self.config.node, &why);
        self.actions.push(Action::Send { to, frame });
    }

    fn on_performed(&mut self, ticket: DiskTicket, result: DiskResult) {
        let pending = self
            .pending
            .remove(&ticket)
            .expect("the disk performs each order once");
        match pending {
            PendingOrder::Begin { key, request } => self.on_begun(key, request, result),
            PendingOrder::Write { key, upload } => self.on_written(key, upload, result),
            PendingOrder::Commit {
                key,
                upload,
                request,
                to,
                is_replica,
            } => {
                self.on_committed(key, upload, request, to, is_replica, result);
            }
            PendingOrder::Copy { replicas } => self.on_copied(replicas, result),
            PendingOrder::BackgroundReplication { node } => self.on_background_copied(node, result),
            PendingOrder::Read { to, ask } => self.on_read(to, ask, result),
            PendingOrder::Have {
                to,
                request,
                num_files,
            } => self.on_had(to, request, num_files, result),
            PendingOrder::Check { file } => self.on_checked(file, result),
            PendingOrder::Compare { to_go, is_removed } => {
                self.on_compared(to_go, is_removed, result)
            }
            PendingOrder::Discard => self.reconciler.dropping = None,
            PendingOrder::EmptyTrash => {
                self.set_full(matches!(
                    result,
                    Ok(DiskOutput::TrashEmptied { is_full: true })
                ));
            }
            PendingOrder::Abort => {}
            PendingOrder::Scrub => self.on_scrubbed(result),
        }
    }

    fn on_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Heartbeat => self.on_heartbeat_due(),
            Timer::IdleUploads => self.on_idle_uploads(),
            Timer::Trash => self.on_trash_due(),
            Timer::Scrub => self.order(PendingOrder::Scrub, DiskOrder::Scrub),
            Timer::Unavailable => self.on_unavailable_due(),
        }
    }

    fn order(&mut self, pending: PendingOrder, order: DiskOrder) {
        self.last_ticket.0 += 1;
        self.pending.insert(self.last_ticket, pending);
        self.actions.push(Action::Order {
            ticket: self.last_ticket,
            order,
        });
    }

    /// Checks the content of a file, unless a check is already pending. Returns false if too many
    /// checks are pending.
    fn check_file(&mut self, file: FileId) -> bool {
        if self.checks.contains(&file) {
            return true;
        }
        if self.checks.len() >= self.config.limits.checks_max {
            return false;
        }

        self.checks.insert(file);
        self.order(PendingOrder::Check { file }, DiskOrder::Check { file });
        true
    }

    fn on_checked(&mut self, file: FileId, result: DiskResult) {
        let Ok(DiskOutput::Checked { is_right }) = result else {
            unreachable!("a check returned {result:?}")
        };
        self.checks.remove(&file);
        self.continue_uploads(file);
        if !is_right {
            self.on_damaged(file);
        }
    }

    /// The number of a new request to the masters.
    fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    fn send(&mut self, to: PeerId, message: &impl FixedPart, body: &[u8]) {
        self.actions.push(Action::Send {
            to,
            frame: message.frame(self.config.node, body),
        });
    }

    fn refuse(&mut self, to: PeerId, kind: Kind, request: u64, refusal: &ServeRefusal) {
        let ServeRefusal { code, detail } = refusal;
        let frame = wire::error_frame(
            self.config.node,
            *code,
            Some(kind),
            request,
            JobId::NIL,
            detail,
        );
        self.actions.push(Action::Send { to, frame });
    }

    /// Panics if an invariant is broken.
    pub fn check_invariants(&self) {
        let limits = &self.config.limits;
        assert!(self.uploads.open.len() <= limits.uploads_max);

        let mut read_bytes = 0;
        let mut writes: BTreeMap<u64, u32> = BTreeMap::new();
        let mut checks = BTreeSet::new();
        for order in self.pending.values() {
            if let PendingOrder::Read { ask, .. } = order {
                read_bytes += ask.size_max();
            } else if let PendingOrder::Write { upload, .. } = order {
                *writes.entry(*upload).or_default() += 1;
            } else if let PendingOrder::Check { file } = order {
                assert!(checks.insert(*file), "{file} is checked twice");
            }
        }

        assert!(self.checks == checks && checks.len() <= limits.checks_max);
        assert_eq!(read_bytes, self.read_bytes);
        assert!(self.read_bytes <= limits.read_bytes_max);
        let blocks: u32 = writes.values().sum();
        assert_eq!(blocks, self.uploads.blocks_in_flight);
        assert!(blocks <= limits.blocks_in_flight_max);
        self.uploads
            .check_invariants(&writes, &self.checks, limits.blocks_per_upload_max);
    }
}

fn refusal(code: ErrorCode, detail: impl Into<String>) -> ServeRefusal {
    ServeRefusal {
        code,
        detail: detail.into(),
    }
}

fn busy(detail: impl Into<String>) -> ServeRefusal {
    refusal(ErrorCode::Busy, detail)
}

const _: () = assert!(BLOCK_SIZE == MIB, "`Limits` counts blocks of 1 MiB");
