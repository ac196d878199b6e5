//! The events that a master handles, and the actions that it requests.

use wire::event::LogEvent;
use wire::record::{AdmittedKey, NodeRecord, StoredFile};
use wire::{
    Audience, BuildName, ClientKey, ErrorCode, Instant, JobId, Kind, NodeId, PeerId, Role,
    ToMaster, WallTime,
};

use super::entry::{EntryError, RequestError};
use super::state::access::MessageSender;
use super::state::{Caller, State};
use raft::eraftpb::{Entry, HardState};

/// An event for a master.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A message from an admitted peer. `role` is the role in its certificate, or `None` for a
    /// local socket, which is trusted. `key` is the key of the sender's account, or zero for peers
    /// with a certificate.
    Received {
        from: PeerId,
        role: Option<Role>,
        key: ClientKey,
        frame: &'a [u8],
    },
    /// A message from another master over the connection `peer`. `payload` is part of a snapshot,
    /// or empty.
    FromMaster {
        peer: PeerId,
        from: NodeId,
        frame: &'a [u8],
        payload: &'a [u8],
    },
    /// A message to another master could not be sent.
    MasterUnreachable { node: NodeId },
    /// All data up to the `Persist` with this ticket is durable.
    Persisted { ticket: Ticket },
    /// The snapshot with this ticket is durable.
    SnapshotSaved { ticket: Ticket },
    /// The segment with this ticket is stored.
    SegmentStored {
        ticket: Ticket,
        file: &'a StoredFile,
    },
    /// No storage node accepted the segment with this ticket.
    SegmentNotStored { ticket: Ticket },
    /// The result of the `CheckBuild` with this ticket. `refusal` is the reason why that build
    /// cannot continue from the snapshot.
    BuildChecked {
        ticket: Ticket,
        refusal: Option<&'a str>,
    },
    /// The disk has no space for a `Persist`. The shell keeps retrying the write. The disk counts
    /// as full until the next `Persisted`.
    DiskFull,
    /// The free disk space fell below the reserve, or rose above it. The reserve is for requests
    /// that end or delete jobs, files or other data.
    DiskLow { is_low: bool },
    /// The time of this master's newest daily backup.
    BackedUp { at: WallTime },
    /// The connection is closed. Its id is never used again.
    PeerGone { peer: PeerId },
    /// The process is about to end. A leader transfers leadership.
    Stop,
    /// A timer expired, or the turn ends: requests of this turn are proposed now.
    Tick,
}

/// Data to make durable before `Event::Persisted` returns the ticket. Tickets are in order.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Persist {
    pub ticket: Ticket,
    /// Entries to append. They replace all entries on disk from the first one's index on.
    pub entries: Vec<Entry>,
    /// Replaces the previous hard state.
    pub hard_state: HardState,
    /// Index and term of a durable snapshot that replaces the whole log on disk.
    pub snapshot: Option<(u64, u64)>,
}

/// Identifies a `Persist`, `SaveSnapshot`, `StoreSegment` or `CheckBuild` until it is done.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Ticket(pub u64);

/// An action that a master requests. Actions must be performed in order.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Sends a message.
    Send { to: PeerId, frame: Vec<u8> },
    /// Sends a message to another master. `payload` is part of a snapshot, or empty.
    ToMaster {
        to: NodeId,
        frame: Vec<u8>,
        payload: Vec<u8>,
    },
    /// Connects to another master of the group, or changes the connection.
    ConnectMaster {
        node: NodeId,
        endpoint: String,
        key: ClientKey,
    },
    /// Closes the connection to a removed master.
    DisconnectMaster { node: NodeId },
    /// Replaces the list of keys that may connect in addition to those with a certificate.
    Admit { keys: Vec<AdmittedKey> },
    /// Makes data durable, then returns the ticket.
    Persist(Persist),
    /// Makes a snapshot durable and keeps the previous one, then returns the ticket. A restart
    /// begins with the newest snapshot: see `Recovered`.
    SaveSnapshot {
        ticket: Ticket,
        index: u64,
        term: u64,
        bytes: Vec<u8>,
    },
    /// Stores a segment on one of the given storage nodes, then reports the result.
    StoreSegment {
        ticket: Ticket,
        bytes: Vec<u8>,
        nodes: Vec<NodeRecord>,
    },
    /// Deletes the log entries up to `index`.
    Compact { index: u64 },
    /// Ends the process: this master was removed, or its state may be wrong.
    Halt { why: String },
    /// Has the program of the given build load a snapshot, then reports the result.
    CheckBuild {
        ticket: Ticket,
        build: BuildName,
        snapshot: Vec<u8>,
    },
    /// Keeps an encoded `Backup` of the state at a switch.
    KeepBackup { index: u64, bytes: Vec<u8> },
    /// Replaces the process with the program of the given build. This is the core's last action.
    RunBuild { build: BuildName },
    /// Ends the process, because it cannot apply an entry. The core does nothing more.
    RefuseEntry { error: EntryError },
    /// Writes a line to the log of the process.
    Log { level: LogLevel, line: String },
}

/// The importance of a log line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
}

/// A message from a node or client.
#[derive(Clone, Copy)]
pub(super) struct Received<'a> {
    pub from: PeerId,
    /// See `Event::Received`.
    pub role: Option<Role>,
    pub key: ClientKey,
    pub message: ToMaster<'a>,
    pub frame: &'a [u8],
}

impl Received<'_> {
    /// Identifies the sender. `now` decides whether a token has expired.
    pub(super) fn sender(&self, state: &State, now: WallTime) -> MessageSender {
        let by = match state.directory.caller(self.key, state.stamp.max(now)) {
            // The shell passes no key for a worker that was invited for all accounts.
            Caller::Operator(_) if self.role == Some(Role::Worker) => {
                Caller::Worker(Audience::Everybody)
            }
            by @ (Caller::Operator(_)
            | Caller::Account(_)
            | Caller::Worker(_)
            | Caller::Invited(_)
            | Caller::Revoked) => by,
        };
        MessageSender {
            by,
            role: self.role,
            scope: state.directory.scope(self.key),
        }
    }
}

/// An error message to send in reply to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ErrorReply {
    pub code: ErrorCode,
    pub detail: String,
}

impl ErrorReply {
    pub(super) fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self {
            code,
            detail: detail.into(),
        }
    }

    pub(super) fn unknown_job(job: JobId) -> Self {
        Self::new(ErrorCode::UnknownJob, format!("no job {job}"))
    }

    pub(super) fn change_in_progress() -> Self {
        Self::new(
            ErrorCode::Busy,
            "another change of the masters is in progress",
        )
    }

    pub(super) fn disk_busy() -> Self {
        let detail = "the disk of the master is full: the request waits for free space";
        Self::new(ErrorCode::Busy, detail)
    }

    pub(super) fn disk_full() -> Self {
        Self::new(ErrorCode::DiskFull, "the disk of the master is full")
    }

    pub(super) fn no_ledger() -> Self {
        let detail = "this cluster has no ledger: set its operators under [ledger] in the settings of all masters";
        Self::new(ErrorCode::InvalidRequest, detail)
    }
}

impl From<RequestError> for ErrorReply {
    fn from(error: RequestError) -> Self {
        let code = match error {
            RequestError::Malformed(_) => ErrorCode::Malformed,
            RequestError::Rule(_) => ErrorCode::InvalidRequest,
            RequestError::NotAllowed(_) => ErrorCode::NotAllowed,
        };
        Self::new(code, error.to_string())
    }
}

/// The context in which a master handles an event.
pub(super) struct Turn<'a> {
    pub now: Instant,
    /// The time that the masters agree on. It stamps the entries of the log.
    pub wall: WallTime,
    /// The clock of this master.
    pub own_wall: WallTime,
    /// The uuid of this master.
    pub node: NodeId,
    /// The most recently issued ticket.
    pub last_ticket: Ticket,
    pub actions: &'a mut Vec<Action>,
}

impl Turn<'_> {
    pub(super) fn send(&mut self, to: PeerId, frame: Vec<u8>) {
        self.actions.push(Action::Send { to, frame });
    }

    pub(super) fn send_to_master(&mut self, to: NodeId, frame: Vec<u8>) {
        self.actions.push(Action::ToMaster {
            to,
            frame,
            payload: Vec::new(),
        });
    }

    pub(super) fn log(&mut self, level: LogLevel, line: String) {
        self.actions.push(Action::Log { level, line });
    }

    /// Logs an event of the replicated log, except changes of single chunks.
    pub(super) fn log_event(&mut self, event: &LogEvent<'_>) {
        let line = match event {
            LogEvent::JobAccepted { number, .. } => format!("job {number} accepted"),
            LogEvent::GraphAccepted { number, .. } => format!("graph {number} accepted"),
            LogEvent::JobEnded { job, state, .. } => format!("job {job} ended: {state}"),
            LogEvent::EpochGranted {
                load_balancer,
                epoch,
                ..
            } => {
                format!("epoch {epoch} granted to load balancer {load_balancer}")
            }
            LogEvent::NodeRegistered { node } if node.has_left => {
                format!("worker {} has left", node.full_name())
            }
            LogEvent::NodeRegistered {
                node:
                    NodeRecord {
                        name,
                        role,
                        node,
                        boot,
                        ..
                    },
            } => {
                format!(
                    "{role} {name} registered: node {node}, boot {}",
                    boot.start_counter()
                )
            }
            LogEvent::ChunksEnded { .. }
            | LogEvent::HolderFreed { .. }
            | LogEvent::ChunksLeased { .. }
            | LogEvent::ChunksWaiting { .. }
            | LogEvent::ChunksReleased { .. }
            | LogEvent::ChunksBlocked { .. }
            | LogEvent::JobChanged { .. }
            | LogEvent::JobPlaced { .. }
            | LogEvent::QuotasChanged { .. }
            | LogEvent::JobSnapshot { .. } => return,
        };
        self.log(LogLevel::Info, line);
    }

    /// Returns the ticket for a new action.
    pub(super) fn next_ticket(&mut self) -> Ticket {
        self.last_ticket.0 += 1;
        self.last_ticket
    }

    /// Replies with an error to a message.
    pub(super) fn refuse_received(&mut self, received: Received<'_>, error: &ErrorReply) {
        let Received { from, message, .. } = received;
        self.refuse(from, message.kind(), message.request(), JobId::NIL, error);
    }

    /// Replies with an error to a message of kind `regarding`.
    pub(super) fn refuse(
        &mut self,
        to: PeerId,
        regarding: Kind,
        request: u64,
        job: JobId,
        error: &ErrorReply,
    ) {
        let frame = wire::error_frame(
            self.node,
            error.code,
            Some(regarding),
            request,
            job,
            &error.detail,
        );
        self.send(to, frame);
    }
}
