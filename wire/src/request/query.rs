//! Queries to the masters. Each is a record that names the type of its answer.
//!
//! The table at the end of this file lists them all. An answer contains only what the sender may
//! see.

use std::collections::BTreeMap;

use crate::allocator::{AllocatorRecord, WorkerDemand};
use crate::capability_report::NodeCapabilityReport;
use crate::dashboard_session::EndedSessions;
use crate::file_systems::{Machine, MachineError, SharedDirectories, check_paths};
use crate::health::MasterHealth;
use crate::job::{EncryptedVariables, Input, PlainVariables};
use crate::limit::MOUNTS_MAX;
use crate::record::SegmentRecord;
use crate::record::{
    AccountRecord, ChunkRecord, EventRecord, FileRecord, JobRecord, NodeInputs, NodeRecord,
    StateRecord, StatusRecord, StudyRecord,
};
use crate::secret::{AssignmentProof, RegistryLogin, SecretRecord, SecretsAnswer};
use crate::usage::{BudgetRecord, ProjectRecord, UsageGroup, UsageRecord};
use crate::workspace::{AskingJobs, LayerReads, WorkspaceUpdate};
use crate::{
    AccountId, ClientKey, DecodeError, FileId, FixedPart, Hash, JobId, NodeId, Query, Record,
    choice_record,
};

/// Maximum number of items in a page.
pub const PAGE_ITEMS_MAX: u32 = 10_000;

/// A query whose answer has a known type.
pub trait TypedQuery: Clone + Into<AnyQuery> {
    type Answer: for<'a> Record<'a>;

    /// Builds the `query` message. The answer will include the log up to `index` at least.
    fn frame(&self, sender: NodeId, request: u64, index: u64) -> Vec<u8> {
        let query: AnyQuery = self.clone().into();
        Query {
            request,
            index,
            ..Query::DEFAULT
        }
        .frame(sender, &query.to_record())
    }

    /// Reads the body of the `answer` message.
    fn read_answer(body: &[u8]) -> Result<Self::Answer, DecodeError> {
        Self::Answer::from_record_lenient(body)
    }
}

/// A query for a list, which is answered page by page.
pub trait ListQuery: TypedQuery<Answer = Page<Self::Item>> {
    type Item;

    fn paging(&mut self) -> &mut Paging;
}

/// Selects a page of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Paging {
    /// The key at which the page starts, usually `Page::next` of the previous page; `None` for the
    /// first page.
    #[bilrost(1)]
    pub start: Option<u64>,
    /// Maximum number of items. Defaults to `PAGE_ITEMS_MAX`.
    #[bilrost(2)]
    pub limit: Option<u32>,
}

impl Paging {
    pub fn new(start: u64, limit: u32) -> Self {
        Self {
            start: Some(start),
            limit: Some(limit),
        }
    }

    pub fn starting_at(start: u64) -> Self {
        Self {
            start: Some(start),
            limit: None,
        }
    }
}

/// A part of a list.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Page<T> {
    #[bilrost(1)]
    pub items: Vec<T>,
    /// The key of the next page; `None` if this is the last page.
    #[bilrost(2)]
    pub next: Option<u64>,
}

/// Lists jobs and graphs. The key is the number of the job before the page. Jobs of other accounts
/// are listed without name and command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListJobs {
    #[bilrost(1)]
    pub with_ended: bool,
    #[bilrost(2)]
    pub of_all_users: bool,
    #[bilrost(3)]
    pub is_newest_first: bool,
    #[bilrost(4)]
    pub page: Paging,
}

/// Reads a job or a graph.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetJob {
    #[bilrost(1)]
    pub job: JobId,
}

/// Finds a job or a graph by an identifier. The identifier is tried as a uuid, a number or `last`,
/// then as a name (selecting the sender's newest job or graph with that name), and finally as a
/// uuid prefix. `name:X` is always a name.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct FindJob {
    #[bilrost(1)]
    pub word: String,
    /// If true, a name that is shared by several unfinished jobs is refused.
    #[bilrost(2)]
    pub is_for_change: bool,
}

/// Lists the chunks of a job, except those whose records are in a segment. The key is the index of
/// the first chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListChunks {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub page: Paging,
}

/// Lists the segments of a job. The key is the index of a chunk in the first segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListSegments {
    #[bilrost(1)]
    pub job: JobId,
    /// Makes the masters start moving the records of all ended chunks to segments.
    #[bilrost(2)]
    pub wants_all: bool,
    #[bilrost(3)]
    pub page: Paging,
}

/// Lists the set of a job's chunks in each state except waiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListStates {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub page: Paging,
}

/// Lists the runs that left outputs but did not become their chunk's result, by chunk and attempt:
/// earlier attempts and canceled runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListPartialOutputs {
    #[bilrost(1)]
    pub job: JobId,
    /// Index of the first chunk to list.
    #[bilrost(2)]
    pub first_chunk: u32,
    #[bilrost(3)]
    pub page: Paging,
}

/// Lists the input files of a job. The key is the number of files to skip.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListJobInputs {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub page: Paging,
}

/// An input of a job, with its stored file.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct StoredInput {
    #[bilrost(1)]
    pub file: FileId,
    #[bilrost(2)]
    pub input: Input,
}

/// Reads the `submit_job` message of a job, as its owner sent it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetDefinition {
    #[bilrost(1)]
    pub job: JobId,
}

/// Reads what a job has taken over from earlier jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetStudy {
    #[bilrost(1)]
    pub job: JobId,
}

/// Decrypts the environment variables of a job whose definition is a stored file.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct DecryptVariables {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub encrypted: EncryptedVariables,
}

/// Where the `submit_job` message of a job is.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum DefinitionPlace {
    #[bilrost(tag(1), encoding(plainbytes))]
    Here(Vec<u8>),
    #[bilrost(2)]
    Stored(FileId),
}

choice_record!(DefinitionPlace, 1 - 2);

/// Lists the chunks that run on a worker as of its last heartbeat, starting with the newest job.
/// There is only one page.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListRunning {
    #[bilrost(1)]
    pub worker: NodeId,
    #[bilrost(2)]
    pub page: Paging,
}

/// A chunk, with its job.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ChunkOfJob {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub chunk: ChunkRecord,
}

/// Lists stored files in the order in which they were recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListFiles {
    #[bilrost(1)]
    pub is_newest_first: bool,
    #[bilrost(2)]
    pub page: Paging,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetFile {
    #[bilrost(1)]
    pub file: FileId,
}

/// Lists the jobs that use a file, directly or in a tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListFileUsers {
    #[bilrost(1)]
    pub file: FileId,
    #[bilrost(2)]
    pub page: Paging,
}

/// For storage nodes: checks the permissions of a key.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct CheckReadable {
    #[bilrost(1)]
    pub key: ClientKey,
    /// The files to read. The nil uuid stands for storing a file.
    #[bilrost(tag(2), encoding(packed))]
    pub files: Vec<FileId>,
}

/// The answer to `CheckReadable`.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct KeyRights {
    /// Whether access is allowed, for each file of the query, in order.
    #[bilrost(tag(1), encoding(packed))]
    pub are_allowed: Vec<bool>,
    /// Set if the query asks about storing, and the key's account has a `stored` quota.
    #[bilrost(2)]
    pub quota: Option<StorageQuota>,
}

/// An account's storage quota and usage.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct StorageQuota {
    #[bilrost(1)]
    pub account: AccountId,
    /// The quota in bytes.
    #[bilrost(2)]
    pub limit: u64,
    /// Total size of the account's recorded files, in bytes.
    #[bilrost(3)]
    pub used: u64,
    /// The files in the query that the account has recorded, even if it has since deleted them,
    /// with their lengths.
    #[bilrost(4)]
    pub recorded: BTreeMap<FileId, u64>,
}

/// For workers: checks which files the trees among a job's inputs may expose.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct CheckShown {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(tag(2), encoding(packed))]
    pub files: Vec<FileId>,
}

/// For workers: checks which of their cached files still exist. To a worker that serves one
/// account, a file exists only if that account may read it.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct CheckStored {
    #[bilrost(tag(1), encoding(packed))]
    pub files: Vec<FileId>,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct FileVerdicts {
    /// The result for each file of the query, in order.
    #[bilrost(tag(1), encoding(packed))]
    pub are_allowed: Vec<bool>,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ExistingFiles {
    /// The result for each file of the query, in order.
    #[bilrost(tag(1), encoding(packed))]
    pub are_stored: Vec<bool>,
    /// Number of files that were ever deleted early. When it changes, workers check all their files.
    #[bilrost(2)]
    pub removals: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListNodes {
    #[bilrost(1)]
    pub page: Paging,
}

/// Lists how the programs on each worker read their inputs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListInputCounts {
    #[bilrost(1)]
    pub page: Paging,
}

/// Lists the capability reports of workers. A worker gets only its own report.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListCapabilityReports {
    #[bilrost(1)]
    pub page: Paging,
    /// The worker whose report is requested; `None` for all workers.
    #[bilrost(2)]
    pub node: Option<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetStatus;

/// Lists all accounts for an operator, starting with the operators' own. Others get only their own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListAccounts {
    #[bilrost(1)]
    pub page: Paging,
}

/// Reads the account of the sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetOwnAccount;

/// Finds the account that owns an access token. The record lists only this key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct FindTokenOwner {
    /// The public key of the token.
    #[bilrost(1)]
    pub key: ClientKey,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct TokenAccount {
    /// The token's account; `None` if there is no such token.
    #[bilrost(1)]
    pub account: Option<AccountRecord>,
    #[bilrost(2)]
    pub ended_sessions: EndedSessions,
}

/// Lists administrative changes and refused requests, newest first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListEvents {
    #[bilrost(1)]
    pub page: Paging,
}

/// For storage nodes and masters: reads the key with which receipts are created and verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetReceiptKey;

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ClusterSecret {
    #[bilrost(1)]
    pub key: Hash,
}

/// For gateways: reads the secret key of the ledger account that they share.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetGatewayKey;

/// Lists the allocators whose workers run jobs of the sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListAllocators {
    /// If set, lists the allocators whose workers could run this job instead.
    #[bilrost(1)]
    pub job: Option<JobId>,
    #[bilrost(2)]
    pub page: Paging,
}

/// Computes what the waiting jobs need from an allocator of the sender's account.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetDemand {
    #[bilrost(1)]
    pub allocator: String,
}

/// Lists the newest of the sender's cached jobs that have finished chunks and this name or this
/// command. If there are too many, jobs that match both are preferred, and then jobs that match the
/// name. Jobs older than a matching job that refreshes the cache are omitted. There is only one
/// page.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListCachedJobs {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub name: Vec<u8>,
    #[bilrost(tag(2), encoding(plainbytes))]
    pub arguments: Vec<Vec<u8>>,
    #[bilrost(3)]
    pub page: Paging,
    /// Lists the jobs of this job's owner instead of the sender's. See `JobSpec::rerun_of`.
    #[bilrost(4)]
    pub rerun_of: Option<JobId>,
}

/// Lists the secrets of the sender's account, without their values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListSecrets {
    #[bilrost(1)]
    pub page: Paging,
}

/// For workers: reads the secrets of a job of which the sender holds a chunk.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetJobSecrets {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub proof: AssignmentProof,
}

/// For gateways: reads the password with which the image of a task is imported, while that import
/// is under way.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetRegistryLogin {
    #[bilrost(1)]
    pub task: u64,
    /// Host and port.
    #[bilrost(2)]
    pub registry: String,
}

/// Sums the usage that the sender may see. An operator sees all usage; other accounts see the usage
/// of their own jobs, of the projects that they own, and on their own nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListUsage {
    #[bilrost(1)]
    pub by: UsageGroup,
    /// The first day, counted from 1970. A month whose daily totals have been merged is counted as
    /// a whole.
    #[bilrost(2)]
    pub since: u32,
    /// Only the jobs of this account or project.
    #[bilrost(3)]
    pub of: Option<AccountId>,
    #[bilrost(4)]
    pub page: Paging,
}

/// Lists budgets. An operator sees all of them; other accounts see the budgets of their account and
/// projects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListBudgets {
    #[bilrost(1)]
    pub page: Paging,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ListProjects {
    #[bilrost(1)]
    pub page: Paging,
}

/// Reads a view of the ledger.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ViewLedger {
    /// The path of the view, such as `market/workers?idle=true`.
    #[bilrost(1)]
    pub path: String,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum LedgerAnswer {
    /// The view as JSON, and the key of its next page.
    #[bilrost(tag(1), message)]
    View { json: String, next: Option<String> },
    #[bilrost(tag(2), message)]
    Rejected { code: String, message: String },
}

choice_record!(LedgerAnswer, 1 - 2);

/// Reads the ledger's journal from this byte on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ReadJournal {
    #[bilrost(1)]
    pub position: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct JournalPart {
    /// The requested part of the journal. Empty at the end of the journal, and if the part is in a
    /// stored file.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub bytes: Vec<u8>,
    /// The stored file that contains the requested position, and the position of that file in the
    /// journal.
    #[bilrost(2)]
    pub file: Option<(FileId, u64)>,
}

/// Asks a master about itself. Unlike all other queries, it needs no leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GetHealth;

/// For operators: reads a backup of the leader, with its secret keys, from this byte on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ReadBackup {
    /// Identifies the backup; chosen by the sender. The leader makes a backup when it gets position
    /// 0 with a new number.
    #[bilrost(1)]
    pub number: u64,
    #[bilrost(2)]
    pub position: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct BackupPart {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub bytes: Vec<u8>,
    /// Length of the whole backup, in bytes.
    #[bilrost(2)]
    pub length: u64,
}

/// For the owner of a job and its workers: reads the file requests and uploads of the job's
/// workspace.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RequestFiles {
    #[bilrost(1)]
    pub job: JobId,
    /// Number of uploads that the sender already has.
    #[bilrost(2)]
    pub known: u32,
    /// Real paths that are missing from these uploads. They become file requests, unless there are
    /// newer uploads.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub paths: Vec<Vec<u8>>,
}

/// For the workers of a job's account: reports which blocks of an environment programs have read,
/// and returns the blocks that programs have read on other workers. Only the leader keeps this
/// information, and only as a hint.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ShareReads {
    #[bilrost(1)]
    pub job: JobId,
    /// The layer of the environment.
    #[bilrost(2)]
    pub layer: FileId,
    /// A hash that is equal for jobs that probably read the same blocks.
    #[bilrost(3)]
    pub command: Hash,
    #[bilrost(4)]
    pub read: LayerReads,
}

/// Finds the sender's unfinished jobs whose workspaces come from one computer. If there are such
/// jobs, but none has a file request, the leader delays its answer for up to a second, or until one
/// has. A computer that is uploading is answered at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ListAsking {
    /// See `WorkspaceOrigin::computer`.
    #[bilrost(1)]
    pub computer: Hash,
    /// True while that computer is uploading, so that runs keep waiting.
    #[bilrost(2)]
    pub is_uploading: bool,
    /// The job that was served last, and the number of its uploads that the sender has. This saves
    /// the `RequestFiles` for that job.
    #[bilrost(3)]
    pub served: Option<(JobId, u32)>,
}

/// Finds out which of the listed workers the chunks of other accounts are waiting for.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct FindWanted {
    /// A worker is listed once for each chunk of the sender that could release resources there.
    #[bilrost(tag(1), encoding(packed))]
    pub workers: Vec<NodeId>,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct WantedWorkers {
    /// The items of `FindWanted::workers` whose resources are needed.
    #[bilrost(tag(1), encoding(packed))]
    pub workers: Vec<NodeId>,
}

/// Compares the sender's computer with the workers and allocators that serve its account.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct FindShared {
    #[bilrost(1)]
    pub computer: Machine,
    /// The real paths of the directories to compare.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub directories: Vec<Vec<u8>>,
}

impl FindShared {
    /// Returns the rule that the query breaks, if any.
    pub fn check(&self) -> Result<(), MachineError> {
        if self.directories.len() > MOUNTS_MAX {
            return Err(MachineError::TooManyCompared);
        }
        check_paths(self.directories.iter())?;
        self.computer.check()
    }
}

/// Implements the traits of the queries, and defines `AnyQuery`. A list has the type of its
/// items in brackets.
macro_rules! queries {
    (@answer $name:ident [$item:ty]) => {
        queries!(@answer $name (Page<$item>));

        impl ListQuery for $name {
            type Item = $item;

            fn paging(&mut self) -> &mut Paging {
                &mut self.page
            }
        }
    };
    (@answer $name:ident $answer:tt) => {
        impl TypedQuery for $name {
            #[allow(unused_parens, reason = "they make the type one token")]
            type Answer = $answer;
        }
    };
    ($($number:tt $name:ident $word:literal -> $answer:tt;)*) => {
        /// The body of a `query`.
        #[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
        pub enum AnyQuery { $(#[bilrost($number)] $name($name)),* }

        choice_record!(AnyQuery, $($number),*);

        impl AnyQuery {
            /// Returns the subject of the query, for use in messages.
            pub fn word(&self) -> &'static str {
                match self { $(Self::$name(_) => $word),* }
            }
        }

        /// The number, name and answer of each query, for doc/internals/wire.md.
        pub(crate) const QUERIES: &[(u32, &str, &str)] = &[$(($number, stringify!($name), stringify!($answer))),*];

        $(
            impl From<$name> for AnyQuery {
                fn from(query: $name) -> Self {
                    Self::$name(query)
                }
            }

            queries!(@answer $name $answer);
        )*
    };
}

// Numbers are never reused.
queries! {
    1 ListJobs "jobs" -> [JobRecord];
    2 GetJob "job" -> JobRecord;
    3 FindJob "find job" -> JobRecord;
    4 ListChunks "chunks" -> [ChunkRecord];
    5 ListSegments "segments" -> [SegmentRecord];
    6 ListStates "states" -> [StateRecord];
    7 ListPartialOutputs "partial_outputs" -> [ChunkRecord];
    8 ListJobInputs "job inputs" -> [StoredInput];
    9 GetDefinition "definition" -> DefinitionPlace;
    10 ListRunning "running" -> [ChunkOfJob];
    11 ListFiles "files" -> [FileRecord];
    12 GetFile "file" -> FileRecord;
    13 ListFileUsers "file users" -> [JobRecord];
    14 CheckReadable "readable" -> KeyRights;
    15 CheckShown "shown" -> FileVerdicts;
    16 ListNodes "nodes" -> [NodeRecord];
    17 ListInputCounts "inputs" -> [NodeInputs];
    18 GetStatus "status" -> StatusRecord;
    19 ListAccounts "accounts" -> [AccountRecord];
    20 GetOwnAccount "own account" -> AccountRecord;
    21 FindTokenOwner "token owner" -> TokenAccount;
    22 ListEvents "events" -> [EventRecord];
    23 GetReceiptKey "receipt key" -> ClusterSecret;
    24 ViewLedger "ledger" -> LedgerAnswer;
    25 ReadJournal "journal" -> JournalPart;
    26 GetGatewayKey "gateway key" -> ClusterSecret;
    27 ListAllocators "allocators" -> [AllocatorRecord];
    28 GetDemand "demand" -> WorkerDemand;
    29 ListCachedJobs "cached jobs" -> [JobRecord];
    30 ListSecrets "secrets" -> [SecretRecord];
    31 GetJobSecrets "job secrets" -> SecretsAnswer;
    32 GetRegistryLogin "registry login" -> RegistryLogin;
    33 CheckStored "stored" -> ExistingFiles;
    34 ListUsage "usage" -> [UsageRecord];
    35 ListBudgets "budgets" -> [BudgetRecord];
    36 ListProjects "projects" -> [ProjectRecord];
    37 ReadBackup "backup" -> BackupPart;
    38 GetHealth "health" -> MasterHealth;
    39 ListCapabilityReports "capability_reports" -> [NodeCapabilityReport];
    40 RequestFiles "request_files" -> WorkspaceUpdate;
    41 ListAsking "asking jobs" -> AskingJobs;
    42 ShareReads "reads" -> LayerReads;
    43 FindWanted "wanted workers" -> WantedWorkers;
    44 FindShared "shared directories" -> SharedDirectories;
    45 DecryptVariables "variables" -> PlainVariables;
    46 GetStudy "study" -> StudyRecord;
}
