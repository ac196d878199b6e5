//! The bodies of the requests that change jobs, files, nodes and access. Each is a record.

use crate::BootNonce;
use crate::allocator::AllocatorPlan;
use crate::job::JobControl;
use crate::owner::NamedUser;
use crate::quota::QuotaChange;
use crate::secret::NewSecret;
use crate::usage::{Budget, BudgetUnit, ProjectStep};
use crate::{AccountId, Audience, ClientKey, Hash, NodeId, Role, Scope, WallTime, choice_record};

/// The body of `change_job`: a change of how the chunks of a job are started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum JobStep {
    /// Start no more chunks.
    #[bilrost(tag(1), message)]
    Hold,
    #[bilrost(tag(2), message)]
    Release,
    #[bilrost(3)]
    SetPriority(i32),
    /// Sets the maximum number of chunks that run at the same time; `None` removes the limit.
    #[bilrost(tag(4), message)]
    SetRunningMax(Option<u32>),
    /// Sets the earliest start time; `None` means now.
    #[bilrost(tag(5), message)]
    BeginAt(Option<WallTime>),
    /// Sets the time limit, in milliseconds; `None` removes the limit.
    #[bilrost(tag(6), message)]
    SetTimeLimit(Option<u64>),
    /// Sets the memory limit, in bytes.
    #[bilrost(7)]
    SetMemory(u64),
    #[bilrost(8)]
    SetUrgent(bool),
    /// Ends `JobControl::is_local`.
    #[bilrost(tag(9), message)]
    AllowOtherMachines,
    /// Exempts the job from expiry, or ends that.
    #[bilrost(10)]
    SetKept(bool),
    /// Records that the job's owner has all its result files.
    #[bilrost(tag(11), message)]
    MarkDownloaded,
}

choice_record!(JobStep, 1 - 11);

impl JobStep {
    pub fn apply(self, control: &mut JobControl) {
        match self {
            Self::Hold => control.is_held = true,
            Self::Release => control.is_held = false,
            Self::AllowOtherMachines => control.is_local = false,
            Self::SetPriority(priority) => control.priority = priority,
            Self::SetRunningMax(running_max) => control.running_max = running_max,
            Self::BeginAt(at) => control.begin_at = at,
            Self::SetTimeLimit(limit_ms) => control.time_limit_ms = limit_ms,
            Self::SetMemory(memory) => control.memory = Some(memory),
            Self::SetUrgent(is_urgent) => control.is_urgent = is_urgent,
            Self::SetKept(_) | Self::MarkDownloaded => {}
        }
    }
}

/// The body of `share_job`: grants or withdraws read access to the command, logs and files of a
/// job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Sharing {
    #[bilrost(1)]
    pub with: Audience,
    #[bilrost(2)]
    pub is_shared: bool,
}

/// The body of `pin_file`.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum PinStep {
    /// Keeps the file for this long from now, even if it is unused.
    #[bilrost(tag(1), message)]
    Pin {
        seconds: u64,
        /// The name that `zg file ls` shows, at most 255 bytes; `None` keeps the current name.
        #[bilrost(encoding(plainbytes))]
        name: Option<Vec<u8>>,
    },
    #[bilrost(tag(2), message)]
    Unpin,
    /// Unpins the file, and deletes it at once if it is unreferenced.
    #[bilrost(tag(3), message)]
    Delete,
    /// Keeps the file until this client (see `ClientId`) submits it with a job, or for as long as
    /// an unused file is kept. Refused unless the stored file has this hash. Recording a file also
    /// claims it.
    #[bilrost(tag(4), message)]
    Claim { hash: Hash },
    /// Deletes unused files, because storage has refused this one. The answer counts the bytes that
    /// become free.
    #[bilrost(tag(5), message)]
    MakeSpace {
        bytes: u64,
        /// True if the account's quota is exhausted, and false if the disk is full.
        is_for_quota: bool,
    },
}

choice_record!(PinStep, 1 - 5);

/// Distinguishes the clients that share a key. It is the upper bits of a client's request numbers,
/// which begin at a random value.
pub type ClientId = u32;

/// Number of the lower bits of a request number, which change from one request to the next.
const COUNTER_BITS: u32 = 44;

/// Returns a client's first request number. At least 2^43 further numbers have the same `ClientId`.
pub fn first_request(random: u64) -> u64 {
    (random >> 1) & !(1 << (COUNTER_BITS - 1))
}

/// Returns the client that has sent the request with this number.
pub fn client_of(request: u64) -> ClientId {
    (request >> COUNTER_BITS) as ClientId
}

/// The body of `change_node`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum NodeStep {
    /// The node gets no new work or files.
    #[bilrost(tag(1), message)]
    Drain,
    /// The node gets work and files again.
    #[bilrost(tag(2), message)]
    Undrain,
    /// Removes the node and revokes its key. Refused if it has the only replica of a file, unless
    /// `are_lost` accepts the loss of such files.
    #[bilrost(tag(3), message)]
    Forget { are_lost: bool },
    /// This boot of a worker has shut down and holds no chunks. The worker may come back.
    #[bilrost(tag(4), message)]
    Leave { boot: BootNonce },
    /// This boot of a worker finishes its running chunks, and then starts the installed program.
    /// `Undrain` cancels the restart.
    #[bilrost(tag(5), message)]
    Restart { boot: BootNonce },
}

choice_record!(NodeStep, 1 - 5);

/// The body of `change_master`.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum MasterStep {
    /// Adds a learner, which is promoted once it has caught up.
    #[bilrost(1)]
    Add(NewMaster),
    /// Makes a learner a voter. Only the leader proposes this.
    #[bilrost(tag(2), message)]
    Promote,
    #[bilrost(tag(3), message)]
    Remove,
}

choice_record!(MasterStep, 1 - 3);

/// A master to add. These values are used until it registers itself.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NewMaster {
    #[bilrost(1)]
    pub public_key: ClientKey,
    #[bilrost(2)]
    pub name: String,
    /// Endpoint of the control socket; may be empty.
    #[bilrost(3)]
    pub endpoint: String,
    /// Endpoint that other masters connect to.
    #[bilrost(4)]
    pub raft_endpoint: String,
}

/// The body of `change_access`: a change of who may use the cluster.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
#[expect(
    clippy::large_enum_variant,
    reason = "changes are rare, and are not kept in bulk"
)]
pub enum AccessChange {
    /// Creates an invitation, and the account if there is none.
    #[bilrost(1)]
    Invite(NewInvitation),
    /// Registers a key of the invited person or node. The sender connects with the invitation's
    /// key.
    #[bilrost(tag(2), message)]
    Join {
        key: ClientKey,
        node: NodeId,
        /// True for an ephemeral worker, whose key is dropped when it leaves or has been silent for
        /// a long time.
        is_ephemeral: bool,
    },
    /// Removes an account and cancels its jobs. Unless another account inherits its files, only
    /// operators can use them.
    #[bilrost(tag(3), message)]
    Remove {
        account: AccountId,
        heir: Option<AccountId>,
    },
    /// Revokes a key, with the tokens and invitations that it made.
    #[bilrost(tag(4), message)]
    Revoke {
        key: ClientKey,
        /// Also revokes the keys that joined through it, except the keys of masters.
        with_joined: bool,
    },
    #[bilrost(5)]
    AddToken(NewToken),
    /// Sets the Unix user that runs the programs of an account. `None` selects the id that the
    /// cluster has allocated.
    #[bilrost(tag(6), message)]
    SetUnixUser {
        account: AccountId,
        user: Option<NamedUser>,
    },
    /// Changes the quotas of accounts, or the pools of the cluster.
    #[bilrost(tag(7), message)]
    SetQuotas { changes: Vec<QuotaChange> },
    /// Records or renews the plan of an allocator of the sender's account.
    #[bilrost(8)]
    SetAllocator(AllocatorPlan),
    /// Removes the plan of an allocator of the sender's account.
    #[bilrost(tag(9), message)]
    RemoveAllocator { name: String },
    /// Sets a secret of the sender's account. This request itself never enters the log.
    #[bilrost(10)]
    SetSecret(NewSecret),
    #[bilrost(tag(11), message)]
    RemoveSecret { name: String },
    /// Sets a budget of an account or a project. `None` removes it.
    #[bilrost(tag(12), message)]
    SetBudget {
        holder: AccountId,
        unit: BudgetUnit,
        budget: Option<Budget>,
    },
    #[bilrost(tag(13), message)]
    ChangeProject { name: AccountId, step: ProjectStep },
    /// Lets the cluster delete jobs and files again after a restore.
    #[bilrost(tag(14), message)]
    ResumeDeletion,
    /// Records that an operator has written a backup.
    #[bilrost(tag(15), message)]
    NoteBackup,
    /// Ends a dashboard session that was started with this key's token.
    #[bilrost(tag(16), message)]
    EndDashboardSession { key: ClientKey, session: u64 },
    /// Grants or withdraws the rights of an operator.
    #[bilrost(tag(17), message)]
    SetOperator {
        account: AccountId,
        is_operator: bool,
    },
    /// Maps the first account to the Unix user who has started the cluster, for jobs with host
    /// options. Changes nothing if its user has ever been set. Only the leader proposes this.
    #[bilrost(18)]
    MapStarter(NamedUser),
}

choice_record!(AccessChange, 1 - 18);

/// An invitation to create.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NewInvitation {
    /// The account to join. Nodes that join the first account belong to the cluster.
    #[bilrost(1)]
    pub account: AccountId,
    #[bilrost(2)]
    pub key: ClientKey,
    /// Role of the invited process.
    #[bilrost(3)]
    pub role: Role,
    /// Number of keys that can be registered with the invitation.
    #[bilrost(4)]
    pub uses: u32,
    /// Number of seconds until the invitation expires.
    #[bilrost(5)]
    pub seconds: u64,
    /// The name of the allocation whose ephemeral worker is invited. Such an invitation admits only
    /// ephemeral workers.
    #[bilrost(6)]
    pub allocation: Option<String>,
    /// If true, workers of the first account serve only that account, like the workers of any other
    /// account.
    #[bilrost(7)]
    pub is_private: bool,
}

impl NewInvitation {
    /// Creates an invitation for one use.
    pub fn new(account: AccountId, key: ClientKey, role: Role, seconds: u64) -> Self {
        Self {
            account,
            key,
            role,
            uses: 1,
            seconds,
            allocation: None,
            is_private: false,
        }
    }
}

/// An access token to create.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NewToken {
    #[bilrost(1)]
    pub account: AccountId,
    #[bilrost(2)]
    pub key: ClientKey,
    #[bilrost(3)]
    pub scope: Scope,
    /// Number of seconds until the token expires; `None` if it never expires.
    #[bilrost(4)]
    pub seconds: Option<u64>,
    #[bilrost(5)]
    pub note: String,
}
