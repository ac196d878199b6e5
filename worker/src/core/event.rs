//! The events that a worker's core handles, the actions that it returns, and the data in them.

use std::collections::{BTreeMap, BTreeSet};

use node::core::{Contacts, MasterAction};
pub use sandbox::outcome::{RunEnd, Usage};
use wire::AccountId;
use wire::capability_report::Unreachable;
use wire::gang::{GangStart, MemberAddress, MemberEnd};
use wire::job::{CacheMark, JobAdditions, JobBody, JobSpec};
use wire::machine_use::MachineUse;
use wire::owner::{USER_ID_FIRST, UserRefusal};
use wire::query::AnyQuery;
use wire::record::DiskSpace;
use wire::record::RunLoad;
use wire::record::{InputCounts, NodeRecord, StoredFile};
use wire::result::Bundle;
use wire::stream::{RelayAddress, StreamPurpose};
use wire::{
    ErrorCode, FileId, JobId, Keep, MasterAddress, OutputRead, OutputStream, PeerId, StreamId,
    StreamOpened, WallTime, WorkerRequest,
};

use super::gpus::GpuSample;
use super::settings::ServerAddress;

/// The number of a slot, from 0.
pub type SlotIndex = u32;

/// Why a program could not be started now, although a later try may succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartTrouble {
    /// The machine lacks memory, processes or file descriptors.
    NoResources,
    /// Since they were last measured, chunks without a memory limit have grown into the memory that
    /// this chunk needs.
    MemoryInUse,
    /// The Docker Engine is unavailable.
    EngineAway,
    /// The inputs are not mounted.
    NoMount,
    /// The slot's process is being replaced, or its directories cannot be prepared.
    SlotNotReady,
}

/// Something that must work for a worker to be healthy. If several fail, the first one is reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum HealthCheck {
    /// A leader responds. The core checks this itself.
    Masters,
    /// At least one storage node is reachable.
    Storage,
    /// The cache can be written.
    Cache,
    /// The `health_command` passes.
    Command,
}

/// A disk resource that can be exhausted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskResource {
    Bytes,
    Inodes,
}

/// A breakdown of the worker's disk usage. All amounts are in units of `resource`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskUsage {
    pub resource: DiskResource,
    pub free: u64,
    /// The amount that must stay free.
    pub free_min: u64,
    /// The usage of outputs that are waiting for upload.
    pub outbox: u64,
    /// The usage of each run whose program is still running.
    pub runs: BTreeMap<u64, u64>,
}

/// An external problem that affected a run. If several apply, the last one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Disturbance {
    /// A problem in the engine, such as unreachable storage. The chunk runs again without using a
    /// retry.
    Temporary,
    /// The user's computer has not uploaded a workspace file. The chunk is held until the file is
    /// uploaded.
    NotUploaded,
    /// An input does not exist, or can never be provided. The chunk fails.
    InputMissing,
}

/// The uploaded outputs of one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Parcel {
    pub run: u64,
    /// Where the outputs are stored. `None` = there were none.
    pub bundle: Option<Bundle>,
    /// True if something that should have been kept is missing: the chunk fails with cause
    /// `policy`.
    pub is_refused: bool,
}

/// The key of a run of a cached job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyedRun {
    pub mark: CacheMark,
    /// If the run is reused: the outputs of the earlier chunk, unless it has none.
    pub bundle: Option<Bundle>,
}

/// A chunk that a slot starts by itself, in the resources of the run before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppendedRun {
    pub run: u64,
    pub chunk: u32,
    pub attempt: u32,
    /// See `Action::Start`.
    pub lease_end: Option<u64>,
}

/// The data that the shell needs to run chunks of a job.
#[derive(Clone, PartialEq, Debug)]
pub struct JobDetails {
    pub id: JobId,
    /// The job number shown to users; 0 if the sender implements only the original protocol.
    pub number: u64,
    pub chunk_count: u32,
    /// The program's bytes; empty if the spec names it.
    pub program: Vec<u8>,
    /// The input files, in the order of `spec.inputs`. If the spec lists no inputs, programs see
    /// each file under its uuid.
    pub inputs: Vec<FileId>,
    pub spec: JobSpec,
    pub additions: JobAdditions,
    pub account: AccountId,
    /// The user that the job's programs run as, if this worker can switch users.
    pub user: JobUser,
    /// True if this worker belongs to another account than the job.
    pub is_foreign: bool,
    /// See `WorkerRequest::is_of_owner`.
    pub is_of_owner: bool,
}

/// The Unix user that the masters have specified for a job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JobUser {
    Root,
    /// The id that the cluster has allocated to the account, from `USER_ID_FIRST` on.
    Allocated(u32),
    /// A user of this machine.
    Named {
        name: Vec<u8>,
        id: u32,
    },
}

impl JobUser {
    fn of(request: &WorkerRequest) -> Self {
        let padded = request.user_name.iter().copied();
        let name: Vec<u8> = padded.take_while(|byte| *byte != 0).collect();

        match request.user_id {
            // The original protocol does not specify a user.
            0 if name.is_empty() => Self::Allocated(USER_ID_FIRST),
            0 => Self::Root,
            id if name.is_empty() => Self::Allocated(id),
            id => Self::Named { name, id },
        }
    }

    /// The id in the request.
    pub fn id(&self) -> u32 {
        match self {
            Self::Root => 0,
            Self::Allocated(id) | Self::Named { id, .. } => *id,
        }
    }
}

impl JobDetails {
    /// A job without a program file and without inputs, which runs as root.
    pub fn of_spec(id: JobId, number: u64, spec: JobSpec) -> Self {
        Self {
            id,
            number,
            chunk_count: spec.array.count() as u32,
            program: Vec::new(),
            inputs: Vec::new(),
            spec,
            additions: JobAdditions::default(),
            account: AccountId::First,
            user: JobUser::Root,
            is_foreign: false,
            is_of_owner: false,
        }
    }

    /// The port that a reserved container listens on: its own `PORT` environment variable, or else
    /// the port of its node.
    pub fn container_port(&self) -> Option<u16> {
        let own = self
            .spec
            .command
            .environment
            .get(&b"PORT"[..])
            .and_then(|port| str::from_utf8(port).ok()?.parse().ok());
        self.additions
            .service
            .as_ref()
            .map(|service| own.unwrap_or(service.port as u16))
    }

    /// Returns the job uuid that programs see. It is the same in all copies of a job.
    pub fn shown_id(&self) -> JobId {
        self.additions
            .redundant_run
            .as_ref()
            .map_or(self.id, |redundant_run| redundant_run.original)
    }

    /// True if programs get input files.
    pub fn has_inputs(&self) -> bool {
        let project = &self.spec.project;
        let has_mounts = project.project_dir.is_some() || !project.mounts.is_empty();
        !self.inputs.is_empty()
            || !self.spec.inputs.results.is_empty()
            || has_mounts
            || self.spec.has_objects()
    }

    /// True if files must be fetched, or a table examined, before the job's first chunk starts.
    pub fn has_files(&self) -> bool {
        !self.program.is_empty()
            || self.has_inputs()
            || self.spec.cache.is_some()
            || self.spec.table.is_listed()
    }

    /// Decodes and checks the body of a request. The masters have already checked it, but the check
    /// is repeated because the names in it become paths on this machine.
    pub(super) fn decode(
        request: &WorkerRequest,
        body: &[u8],
        has_bash: bool,
    ) -> Result<Self, MalformedJob> {
        let parts = JobBody::decode(body, request.program_length, request.num_input_files)?;
        let (mut spec, additions) = parts.read()?;
        // A peer that implements only the original protocol sends no spec.
        if !parts.spec.is_empty() {
            job::check_spec(&spec, &parts, request.chunk_count)?;
        }
        if spec.command.encrypted.is_some() {
            return Err(MalformedJob::Encrypted);
        }
        choose_shell(&mut spec, has_bash);

        Ok(Self {
            id: request.job_uuid,
            number: request.job_number,
            chunk_count: request.chunk_count,
            program: parts.program.to_vec(),
            inputs: parts.inputs.to_vec(),
            user: JobUser::of(request),
            spec,
            additions,
            account: AccountId::from_padded(&request.account).ok_or(MalformedJob::Account)?,
            is_foreign: request.is_foreign,
            is_of_owner: request.is_of_owner,
        })
    }
}

/// Makes bash run the script of `--shell`, if it exists where the program runs.
fn choose_shell(spec: &mut JobSpec, has_bash: bool) {
    // Otherwise bash reads `~/.bashrc` if its standard input is a socket.
    const BASH: [&str; 3] = ["bash", "--norc", "-c"];
    const IN_IMAGE: [&str; 3] = [
        "sh",
        "-c",
        r#"command -v bash >/dev/null && exec bash --norc -c "$0"; exec sh -c "$0""#,
    ];

    let shell = match spec.inputs.image {
        Some(_) => IN_IMAGE,
        None if has_bash => BASH,
        None => return,
    };
    let arguments = &mut spec.command.arguments;
    if let Some(script) = arguments.pop_if(|_| spec.command.is_shell) {
        *arguments = shell.map(Vec::from).into();
        arguments.push(script);
    }
}

/// Why the body of a request does not describe a job.
#[derive(Debug, thiserror::Error)]
pub(super) enum MalformedJob {
    #[error(transparent)]
    Decode(#[from] wire::DecodeError),
    #[error(transparent)]
    Spec(#[from] job::SpecError),
    #[error("the name of the account is invalid")]
    Account,
    #[error("the masters could not decrypt its environment variables")]
    Encrypted,
}

/// An event for a worker's core.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// Reports the peer id of the connection that `ConnectMaster` requested.
    ConnectingMaster {
        peer: PeerId,
        address: &'a MasterAddress,
    },
    /// Reports the peer id of the connection that `Connect` requested.
    Connecting {
        peer: PeerId,
        endpoint: &'a str,
    },
    /// A connection to a load balancer was established or reestablished.
    Connected {
        peer: PeerId,
        endpoint: &'a str,
    },
    Received {
        from: PeerId,
        frame: &'a [u8],
    },
    /// The program and the inputs of the job are ready.
    Staged {
        job: JobId,
    },
    /// Each run of the job needs a copy of `size` bytes, and the disk has `free_bytes` bytes
    /// available for the copies of all jobs. Precedes `Staged`.
    CopiesMeasured {
        job: JobId,
        size: u64,
        free_bytes: u64,
    },
    /// The program or an input of the job could not be fetched. If that is temporary, they are
    /// fetched again. Otherwise the job's chunks are started, and the shell ends them at once with
    /// the reason.
    StageFailed {
        job: JobId,
        is_temporary: bool,
    },
    /// This worker cannot switch to the job's Unix user.
    UserRefused {
        job: JobId,
        refusal: UserRefusal,
    },
    /// `CLOCK_BOOTTIME` is now at least this far ahead of the core's clock, which stands still
    /// while the machine is suspended.
    ClockOffset {
        offset_us: i64,
    },
    /// Statistics of input reads so far. Sent with the next heartbeat or result.
    InputsCounted {
        counts: InputCounts,
    },
    /// The endpoints of `Worker::needed_endpoints` were dialed. The event lists the ones that did
    /// not respond.
    Dialed {
        unreachable: Vec<Unreachable>,
    },
    /// An external problem affected the run, so its exit code is meaningless.
    Disturbed {
        run: u64,
        by: Disturbance,
    },
    /// A disturbed run cannot succeed any more, so its program is to be stopped.
    Abandoned {
        run: u64,
    },
    /// The run may have used files that are not in its key, so its result must not be reused.
    Unkeyed {
        run: u64,
    },
    /// Like `Disturbed`, but the affected run of the job is unknown.
    JobDisturbed {
        job: JobId,
        by: Disturbance,
    },
    /// Answers `BindPorts`. `None` = the ports could not be bound.
    PortsBound {
        job: JobId,
        chunk: u32,
        address: Option<MemberAddress>,
    },
    /// The other members' outputs could not be added to this run's outputs. `Uploaded` follows.
    MergeFailed {
        run: u64,
    },
    /// A save that should include the files of the slot's run has only its streams. `Uploaded`
    /// follows.
    FilesNotSaved {
        slot: SlotIndex,
        save: u64,
    },
    /// The cache key of a run is known. If an earlier result is reused, `Exited` follows and no
    /// program is started.
    Keyed {
        run: u64,
        keyed: KeyedRun,
    },
    /// The program of a run could not be started at `at`, but a later try may succeed.
    StartFailed {
        run: u64,
        trouble: StartTrouble,
        at: WallTime,
    },
    /// The slot process has exited while no program was running, so a start that is waiting for a
    /// new slot process can continue.
    SlotProcessEnded {
        slot: SlotIndex,
    },
    /// The run has succeeded, and its slot has collected its outputs and can run a range. The next
    /// appended chunk counts as started. `Exited` follows.
    SlotReset {
        run: u64,
    },
    /// The chunks that were appended in the slot will not start there, from the run `first` on.
    Recalled {
        slot: SlotIndex,
        first: u64,
    },
    /// The program of the run has ended, and no signal that stops the worker can have caused that.
    /// `Exited` follows.
    Unsignaled {
        run: u64,
    },
    /// The program of a run ended at `at`, and none of its processes is left.
    Exited {
        run: u64,
        end: RunEnd,
        usage: Usage,
        at: WallTime,
    },
    /// The slot is clean again. `is_kept` = the run has outputs to upload.
    Collected {
        run: u64,
        is_kept: bool,
    },
    /// Like `Collected`, but the slot could not be cleaned.
    CleanFailed {
        run: u64,
        is_kept: bool,
    },
    /// The outputs in `parcels` are durably stored in `file`, which is `None` if none of the runs
    /// had outputs.
    Uploaded {
        file: Option<&'a StoredFile>,
        /// The `ContentsFile` of the only parcel, if it has one.
        contents: Option<&'a StoredFile>,
        /// If the only parcel is a save: the files of earlier checkpoints that it refers to.
        references: &'a [FileId],
        parcels: &'a [Parcel],
    },
    /// Whether the disk is almost full. No chunk starts until it has space again.
    DiskLow {
        is_low: bool,
    },
    /// Whether disk writes are taking many seconds. No chunk starts while the disk is stalled.
    DiskStalled {
        is_stalled: bool,
    },
    /// The outcome of a check. It holds until the next such event.
    HealthChecked {
        check: HealthCheck,
        failure: Option<String>,
    },
    /// These runs are waiting for their files, for a read, or for the rest of a streamed input.
    InputsAwaited {
        runs: &'a BTreeSet<u64>,
    },
    /// The free space of the scratch directory's disk was measured.
    SpaceMeasured {
        space: DiskSpace,
    },
    /// The disk is almost full, and no space can be freed from the cache or the trash.
    DiskMeasured {
        usage: &'a DiskUsage,
    },
    /// The program of this run has failed, and writes to the disk failed while it ran. `usage` was
    /// measured at that time. `Exited` follows.
    FailedOnFullDisk {
        run: u64,
        usage: &'a DiskUsage,
    },
    /// The measured resource usage of some runs.
    Measured {
        loads: &'a BTreeMap<u64, RunLoad>,
    },
    /// The use of the machine's CPUs and memory, measured together with the preceding `Measured`.
    MachineMeasured {
        machine: MachineUse,
        /// The memory of the processes of the runs that `Measured` has omitted, in bytes.
        resident: &'a BTreeMap<u64, u64>,
    },
    /// A sample of the GPUs. It was begun some time after the previous sample was reported.
    GpusMeasured {
        sample: GpuSample,
    },
    /// Send a query to the masters. The shell chooses the request number.
    Ask {
        request: u64,
        query: AnyQuery,
    },
    /// The worker is shutting down. It starts no more chunks, and returns the chunks that it holds.
    Stop,
    /// The process of this slot has received SIGTERM, so its programs probably have too.
    SlotSignaled {
        slot: SlotIndex,
    },
    /// Handles due timers. The wall time `at` is recorded as the end time of chunks that have no
    /// program.
    Tick {
        at: WallTime,
    },
}

/// Which outputs of a run are collected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Take {
    /// Standard output and error, and the output files. A declared output that is missing is an
    /// error.
    Everything,
    /// Partial outputs: like `Everything`, but for a failed or canceled run, so declared outputs
    /// may be missing.
    PartialOutputs,
    /// Like `PartialOutputs`, in a form that the next attempt can start in.
    Checkpoint,
    /// Standard output and error.
    Streams,
    /// The beginnings of standard output and error, because the disk is almost full.
    Heads,
    Nothing,
}

impl Take {
    /// Selects the outputs to collect from a failed run.
    pub fn of_failed(keep: Keep) -> Self {
        match keep {
            Keep::All => Self::PartialOutputs,
            Keep::Streams => Self::Streams,
            Keep::None => Self::Nothing,
        }
    }
}

/// The masters have refused a query, and repeating it does not help.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct Refusal {
    /// The error code; `None` if this build does not know the code.
    pub code: Option<ErrorCode>,
    pub detail: String,
}

/// An action for the shell. Actions are performed in order.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    Send {
        to: PeerId,
        frame: Vec<u8>,
    },
    /// The masters have answered or refused the query with this number.
    Answered {
        request: u64,
        /// The body of the answer, or the reason for the refusal.
        answer: Result<Vec<u8>, Refusal>,
    },
    /// Connect to a master. Answered by `ConnectingMaster`.
    ConnectMaster {
        address: MasterAddress,
    },
    /// Connect to a load balancer. Answered by `Connecting`, and by `Connected` once established.
    Connect {
        server: ServerAddress,
    },
    Disconnect {
        peer: PeerId,
    },
    /// Persist the contacts for the next start.
    Remember {
        contacts: Contacts,
    },
    /// Use these storage nodes from now on.
    UseStorage {
        nodes: Vec<NodeRecord>,
    },
    /// Keep the details of a job until `RemoveJob`.
    AddJob {
        details: Box<JobDetails>,
    },
    /// Find the Unix user of the job, and fetch its program and inputs. Answered by `Staged`,
    /// `StageFailed` or `UserRefused`.
    Stage {
        job: JobId,
    },
    /// Delete the details and the files of the job.
    RemoveJob {
        job: JobId,
    },
    /// Reserve the ports for a member with this many CPUs, until its program starts. Answered by
    /// `PortsBound`.
    BindPorts {
        job: JobId,
        chunk: u32,
        cpus: u32,
    },
    /// Release these ports, if they are still reserved.
    ClosePorts {
        job: JobId,
        chunk: u32,
    },
    /// Start the program of a chunk. Answered by `Exited` or `StartFailed`.
    Start {
        slot: SlotIndex,
        run: u64,
        job: JobId,
        chunk: u32,
        attempt: u32,
        /// Memory limit in bytes.
        memory: Option<u64>,
        /// The numbers of the CPUs that the program may use.
        cpus: Vec<u32>,
        /// The program's share of these CPUs, in thousandths of a CPU.
        cpus_milli: u32,
        /// The indexes of the program's GPUs in the worker's list of GPUs.
        gpus: Vec<u32>,
        /// The program is frozen from this time on, in microseconds of `CLOCK_BOOTTIME`. `None` =
        /// never.
        lease_end: Option<u64>,
        /// Set for a member. The outputs of member 0 are kept even if they are empty.
        gang: Option<Box<GangStart>>,
    },
    /// Let the slot start these chunks of its run's job, one after the other. They are dropped
    /// when a run of the slot ends or fails to start without `SlotReset`. The shell may refuse
    /// some with `Recalled`.
    Append {
        slot: SlotIndex,
        runs: Vec<AppendedRun>,
    },
    /// Take back the appended chunks that have not started, answering `Recalled` if there are any.
    /// Then report the runs that the slot has ended, without delay.
    Recall {
        slot: SlotIndex,
    },
    /// Change the `lease_end` of a run, and thaw the run if it is frozen.
    Renew {
        slot: SlotIndex,
        run: u64,
        lease_end: u64,
    },
    /// Retry a start that has failed. Answered like `Start`.
    StartAgain {
        slot: SlotIndex,
        run: u64,
    },
    /// Upload the outputs that a running program has written so far. Answered by `Uploaded` with
    /// `save` as the run number, and without a bundle if nothing has changed.
    Save {
        slot: SlotIndex,
        run: u64,
        save: u64,
        /// Include the run's files.
        is_checkpoint: bool,
    },
    /// The masters have not kept the last save of the slot's run, so the next one must not refer to
    /// it.
    ForgetSave {
        slot: SlotIndex,
    },
    /// Send a signal that the job's owner has asked for.
    Signal {
        slot: SlotIndex,
        run: u64,
        number: u8,
        target: wire::SignalTarget,
    },
    /// Send SIGTERM to all processes of the run.
    Terminate {
        slot: SlotIndex,
        run: u64,
        /// The reason in Slurm's wording, which tools look for after `CANCELLED AT` and a time.
        reason: &'static str,
    },
    /// Send SIGKILL to all processes of the run.
    Kill {
        slot: SlotIndex,
        run: u64,
    },
    /// Like `Kill`, because the disk is almost full and the run uses the most of it.
    Evict {
        slot: SlotIndex,
        run: u64,
        resource: DiskResource,
        /// The amount of the disk resource that the run uses.
        held: u64,
        /// True if there would be enough disk space without the outputs that are waiting for
        /// upload.
        is_engine_to_blame: bool,
    },
    /// Collect the run's outputs and clean its slot. Answered by `Collected` or `CleanFailed`.
    Collect {
        slot: SlotIndex,
        run: u64,
        take: Take,
    },
    /// Retry the cleaning of a slot. Answered like `Collect`.
    Clean {
        slot: SlotIndex,
        run: u64,
        is_kept: bool,
    },
    /// Stop reading the run's files, and report the remaining ones as omitted.
    StopCollecting {
        slot: SlotIndex,
        run: u64,
    },
    /// Upload the collected outputs, and retry until it succeeds. Answered by `Uploaded`.
    Upload {
        job: JobId,
        run: u64,
    },
    /// Like `Upload`, after adding the outputs of the members from rank 1 on. If one of them has no
    /// result, only the streams are kept.
    Merge {
        job: JobId,
        run: u64,
        ends: Vec<MemberEnd>,
        is_success: bool,
    },
    /// Delete the collected outputs.
    Release {
        run: u64,
    },
    /// Send at most `length` bytes of a run's output from `offset`, or an empty answer if the run
    /// has ended.
    SendOutput {
        to: PeerId,
        slot: SlotIndex,
        run: u64,
        part: OutputPart,
        length: u32,
        /// The fixed part of the answer.
        answer: OutputRead,
    },
    /// Open a stream to a run or move it to another relay, and answer the leader.
    OpenStream(Box<StreamRequest>),
}

/// The part of a run's output that a client reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutputPart {
    /// A stream from this offset on.
    From(OutputStream, u64),
    /// The end of the stream that was written last.
    Latest,
}

/// The leader's request for a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamRequest {
    pub from: PeerId,
    pub stream: StreamId,
    pub relay: RelayAddress,
    /// The slot and the number of the run to connect a new stream to, and the stream's purpose.
    /// `None` = the stream must exist already.
    pub new: Option<(SlotIndex, u64, StreamPurpose)>,
    /// The answer if the stream is open.
    pub answer: StreamOpened,
}

impl From<MasterAction> for Action {
    fn from(action: MasterAction) -> Self {
        match action {
            MasterAction::Send { to, frame } => Self::Send { to, frame },
            MasterAction::Connect { address } => Self::ConnectMaster { address },
            MasterAction::Disconnect { peer } => Self::Disconnect { peer },
            MasterAction::Remember { contacts } => Self::Remember { contacts },
        }
    }
}
