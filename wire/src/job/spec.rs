//! The spec of a job: all the options that its owner has requested, grouped by subject.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::cache::JobCache;
use super::environment::{EncryptedVariables, Inherited, PlainVariables, Variables};
use super::project::{ChunkInput, Project};
use super::result_input::ResultInput;
use super::role::{InputRole, TablePart};
use super::study::JobStudy;
use super::table::JobTable;
use crate::file_systems::ComputerName;
use crate::path::{RelativePath, UserPath};
use crate::resources::NamedAmounts;
use crate::stream::ClientStdin;
use crate::{
    AccountId, ArraySpec, Cause, DependencyKind, Hash, JobId, Keep, ResultNaming, SignalTarget,
    WallTime,
};

/// The first argument of a *transfer*: a job that lists, fetches or writes objects. Its program is
/// a part of the worker.
pub const TRANSFER_NAME: &[u8] = b":transfer";

/// Everything about a job except the bytes of its program and the uuids of its inputs.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct JobSpec {
    /// Display name; may be empty.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub name: Vec<u8>,
    #[bilrost(2)]
    pub array: ArraySpec,
    #[bilrost(4)]
    pub command: Invocation,
    #[bilrost(5)]
    pub inputs: JobInputs,
    #[bilrost(6)]
    pub outputs: JobOutputs,
    #[bilrost(7)]
    pub host: HostAccess,
    #[bilrost(8)]
    pub limits: ChunkLimits,
    #[bilrost(9)]
    pub retry: RetryPolicy,
    #[bilrost(10)]
    pub start: StartRules,
    /// Who pays for the job; `None` if the job is unpaid.
    #[bilrost(11)]
    pub payment: Option<JobPayment>,
    /// Number of redundant runs, at least 2, on nodes of different owners, so that their outputs
    /// can be compared. `None` if the job runs normally.
    #[bilrost(12)]
    pub redundancy: Option<u32>,
    #[bilrost(13)]
    pub table: JobTable,
    #[bilrost(14)]
    pub project: Project,
    #[bilrost(15)]
    pub requirements: Requirements,
    /// The settings for reusing results. If `None`, every chunk runs, and its result has no key.
    #[bilrost(16)]
    pub cache: Option<JobCache>,
    /// The project that the job's usage is charged to.
    #[bilrost(17)]
    pub charge: Option<AccountId>,
    /// The owner's notes, which have no effect. Every account can see them, except `PRIVATE_TAG`.
    #[bilrost(18)]
    pub tags: Tags,
    /// The job of another account that an operator runs again. The new job has the same owner.
    #[bilrost(19)]
    pub rerun_of: Option<JobId>,
    /// Set if the job resumes earlier jobs.
    #[bilrost(20)]
    pub study: Option<JobStudy>,
}

/// A job of one chunk, without a command.
impl Default for JobSpec {
    fn default() -> Self {
        Self {
            name: Vec::new(),
            array: ArraySpec::plain(1),
            command: Invocation::default(),
            inputs: JobInputs::default(),
            outputs: JobOutputs::default(),
            host: HostAccess::default(),
            limits: ChunkLimits::default(),
            retry: RetryPolicy::default(),
            start: StartRules::default(),
            payment: None,
            redundancy: None,
            table: JobTable::default(),
            project: Project::default(),
            requirements: Requirements::default(),
            cache: None,
            charge: None,
            tags: Tags::new(),
            rerun_of: None,
            study: None,
        }
    }
}

impl JobSpec {
    /// Creates a job of one chunk that runs this command.
    pub fn of_command<W: Into<Vec<u8>>>(words: impl IntoIterator<Item = W>) -> Self {
        let mut spec = Self::default();
        spec.command.arguments = words.into_iter().map(Into::into).collect();
        spec
    }

    /// Returns the settings that can be changed later, as they were submitted.
    pub fn control(&self) -> JobControl {
        JobControl {
            is_held: self.start.is_held,
            priority: self.start.priority,
            running_max: self.array.running_max,
            begin_at: self.start.begin_at,
            time_limit_ms: self.limits.time_limit_ms,
            memory: self.limits.memory,
            is_urgent: self.start.is_urgent,
            is_local: self.requirements.computer.is_some(),
        }
    }

    /// Replaces the settings that can be changed later.
    pub fn set_control(&mut self, control: JobControl) {
        let JobControl {
            is_held,
            priority,
            running_max,
            begin_at,
            time_limit_ms,
            memory,
            is_urgent,
            is_local,
        } = control;
        self.start.is_held = is_held;
        self.start.priority = priority;
        self.array.running_max = running_max;
        self.start.begin_at = begin_at;
        self.limits.time_limit_ms = time_limit_ms;
        self.limits.memory = memory;
        self.start.is_urgent = is_urgent;
        self.requirements.computer.take_if(|_| !is_local);
    }

    /// Returns the position in `inputs.files` of the input with this path.
    pub fn input_at(&self, path: &RelativePath) -> Option<usize> {
        self.inputs
            .files
            .iter()
            .position(|input| input.path == *path)
    }

    /// Returns the position of the input with this role.
    pub fn input_with(&self, role: InputRole<'_>) -> Option<usize> {
        self.input_at(&role.path())
    }

    pub fn is_transfer(&self) -> bool {
        self.command
            .arguments
            .first()
            .is_some_and(|name| name == TRANSFER_NAME)
    }

    /// Returns true if single chunks get objects from outside the cluster.
    pub fn has_objects(&self) -> bool {
        self.input_with(InputRole::Table(TablePart::Objects))
            .is_some()
    }

    /// Returns the jobs whose results this job needs until it has ended.
    pub fn needed_jobs(&self) -> impl Iterator<Item = JobId> {
        self.inputs
            .uses
            .iter()
            .chain(self.cache.iter().flat_map(|cache| &cache.earlier))
            .copied()
    }

    /// Returns true if an option names a file as the standard input of the programs.
    pub fn has_stdin_file(&self) -> bool {
        self.host.stdin.is_some() || self.has_stored_stdin()
    }

    /// Returns true if the standard input of the programs is a stored file.
    pub fn has_stored_stdin(&self) -> bool {
        let mut own = self.project.chunk_inputs.iter();
        self.inputs.stdin.is_some() || own.any(ChunkInput::is_stdin)
    }

    /// See `Invocation::is_of_slurm`.
    pub fn is_of_slurm(&self) -> bool {
        self.command.is_of_slurm
    }

    /// Returns true if all members of a chunk use the files of member 0. Otherwise they work in a
    /// directory that their machines share.
    pub fn members_share_files(&self) -> bool {
        let has_others = self.requirements.members.is_some_and(|count| count > 1);
        let has_own_files = self.host.cwd.is_none() || self.project.needs_mount(false);
        has_others && has_own_files && !self.is_of_slurm()
    }

    /// Returns true if only a worker that can mount files may run the job.
    pub fn needs_mount(&self) -> bool {
        self.project.needs_mount(self.inputs.image.is_some()) || self.members_share_files()
    }
}

/// The tags of a job, by key.
pub type Tags = BTreeMap<String, String>;

/// The key of the tag that is visible only to accounts that may read the job.
pub const PRIVATE_TAG: &str = "comment";

/// The program of a job, with its arguments and environment.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Invocation {
    /// The name of the program, then its arguments. The program is looked up on the worker unless
    /// it is in the body.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub arguments: Vec<Vec<u8>>,
    /// Environment variables added to the base environment of the worker. They are not expanded.
    #[bilrost(tag(2), encoding(map<plainbytes, plainbytes>))]
    pub environment: Variables,
    /// Additional environment variables, whose values contain placeholders such as `{#}`.
    #[bilrost(tag(3), encoding(map<plainbytes, plainbytes>))]
    pub chunk_environment: Variables,
    /// Pattern to replace in the arguments. It is replaced by the chunk's line or file, or else by
    /// its number.
    #[bilrost(tag(4), encoding(plainbytes))]
    pub replace: Option<Vec<u8>>,
    /// Directory in which `zg submit` was called.
    #[bilrost(5)]
    pub submit_dir: Option<UserPath>,
    /// Run no program: each chunk succeeds as soon as it could start.
    #[bilrost(6)]
    pub is_noop: bool,
    /// True if the last argument is a shell script, so the values that are substituted into it are
    /// quoted.
    #[bilrost(7)]
    pub is_shell: bool,
    /// The names of the owner's secrets that programs get as environment variables.
    #[bilrost(8)]
    pub secrets: BTreeSet<String>,
    /// The prefixes of the owner's stores whose settings are passed to transfers. Programs never
    /// get these settings.
    #[bilrost(9)]
    pub stores: BTreeSet<String>,
    /// If true, all members of a chunk run the program, instead of only member 0.
    #[bilrost(10)]
    pub is_on_each: bool,
    /// True for a job of `sbatch` or `srun`, whose programs expect the environment of Slurm.
    #[bilrost(11)]
    pub is_of_slurm: bool,
    #[bilrost(12)]
    pub inherited: Inherited,
    /// Replaces `environment` and `chunk_environment` in the masters' log and state.
    #[bilrost(13)]
    pub encrypted: Option<EncryptedVariables>,
}

impl Invocation {
    /// Adds the decrypted content of `encrypted`.
    pub fn add_variables(&mut self, plain: PlainVariables) {
        self.environment.extend(plain.environment);
        self.chunk_environment.extend(plain.chunk_environment);
    }
}

/// The files that the programs of a job read.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobInputs {
    /// Stored files, in the order of the uuids in the body.
    #[bilrost(1)]
    pub files: Vec<Input>,
    /// Position in `files` of the file for standard input; `None` means /dev/null.
    #[bilrost(2)]
    pub stdin: Option<u32>,
    /// Position in `files` of the program, if it is a stored file.
    #[bilrost(3)]
    pub program: Option<u32>,
    /// Position in `files` of the container image in which the command runs; `None` if it runs
    /// without a container.
    #[bilrost(4)]
    pub image: Option<u32>,
    /// Inputs produced by other jobs. These jobs are also in `uses`.
    #[bilrost(5)]
    pub results: Vec<ResultInput>,
    /// Jobs whose results are inputs. They cannot be deleted before this job has ended.
    #[bilrost(tag(6), encoding(packed))]
    pub uses: Vec<JobId>,
    #[bilrost(8)]
    pub client_stdin: ClientStdin,
    /// True if programs use the current files of the client, which serves them on a stream. Where
    /// those cannot be mounted, the project directory is read-only.
    #[bilrost(9)]
    pub has_live_files: bool,
}

/// An input file, as the program sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Input {
    /// Hash of the whole file; nil if the client does not know it.
    #[bilrost(1)]
    pub hash: Hash,
    /// Length of the whole file in bytes.
    #[bilrost(2)]
    pub file_length: u64,
    /// The piece of the file to use, as `(offset, length)`; `None` for the whole file.
    #[bilrost(3)]
    pub piece: Option<(u64, u64)>,
    /// Relative path under `$ZG_INPUT_DIR`. A tree with an empty path is that directory itself; any
    /// other input replaces what this tree has at its path.
    #[bilrost(4)]
    pub path: RelativePath,
    #[bilrost(5)]
    pub executable: bool,
    /// True if the file is a tree. The program finds its contents under `path`.
    #[bilrost(6)]
    pub is_tree: bool,
    /// Modification time of a file in nanoseconds since 1970. `None` means just after all other
    /// inputs, so that `make` never considers an old result up to date.
    #[bilrost(7)]
    pub modified_ns: Option<u64>,
    /// For a tree, the total length of the stored files that it lists, in bytes; `None` if unknown.
    /// It only guides the choice of workers, and is not verified.
    #[bilrost(8)]
    pub parts_length: Option<u64>,
}

impl Invocation {
    /// The directory that the relative paths of rows start in.
    pub fn base_dir(&self) -> &Path {
        self.submit_dir.as_deref().unwrap_or(Path::new("/"))
    }
}

impl Input {
    pub fn role(&self) -> InputRole<'_> {
        InputRole::of(self.path.as_bytes())
    }

    /// Returns true for a layer of the job's workspace.
    pub fn is_layer(&self) -> bool {
        matches!(self.role(), InputRole::Layer(_))
    }
}

/// Which outputs of a chunk are kept.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobOutputs {
    /// Patterns of output files. Each must match at least one file in the working directory.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub patterns: Vec<Vec<u8>>,
    /// Interval at which the files of running programs are saved, in milliseconds. If it is set, an
    /// attempt starts in the last checkpoint of its chunk; otherwise it starts clean.
    #[bilrost(2)]
    pub checkpoint_ms: Option<u64>,
    #[bilrost(3)]
    pub keep: Keep,
    #[bilrost(4)]
    pub naming: ResultNaming,
    /// The URL to which a transfer writes the result files. Their contents are stored apart from
    /// the logs, so that a full storage node can drop them afterwards.
    #[bilrost(5)]
    pub destination: Option<String>,
    /// The jobs that this one resubmits, newest first. A chunk without a checkpoint of its own
    /// starts in the checkpoint of their chunk with the same number. They are also in
    /// `JobInputs::uses`.
    #[bilrost(6)]
    pub continues: Vec<JobId>,
}

/// The parts of the worker's machine that a job uses beyond its sandbox. Paths may contain
/// placeholders.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct HostAccess {
    /// Working directory. If `None`, each run gets a private directory.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub cwd: Option<Vec<u8>>,
    /// File that standard output is appended to; `None` if the output is stored as a result.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub stdout: Option<Vec<u8>>,
    /// Like `stdout`, for standard error.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub stderr: Option<Vec<u8>>,
    /// Run the program on the machine itself, without a sandbox.
    #[bilrost(4)]
    pub no_sandbox: bool,
    /// Show the machine's /tmp instead of a private one.
    #[bilrost(5)]
    pub host_tmp: bool,
    /// File to read as standard input.
    #[bilrost(tag(6), encoding(plainbytes))]
    pub stdin: Option<Vec<u8>>,
    /// If true, each attempt first truncates the files of `stdout` and `stderr`.
    #[bilrost(7)]
    pub truncates: bool,
    /// The program's file mode creation mask, at most 0o777. Defaults to the worker's umask.
    #[bilrost(8)]
    pub umask: Option<u32>,
    /// The program's soft stack limit in bytes, as far as the worker's hard limit allows. As for
    /// `setrlimit`, `u64::MAX` is unlimited. Defaults to the worker's soft limit.
    #[bilrost(9)]
    pub stack_limit: Option<u64>,
    /// If set, the machine's other directories are read-only, except for temporary ones.
    #[bilrost(10)]
    pub writable: Option<WritableDirectories>,
}

/// The directories of a worker's machine in which programs may write. Chunks need a lease unless
/// there are none.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct WritableDirectories {
    #[bilrost(1)]
    pub paths: Vec<UserPath>,
}

/// The resources and the time that each chunk gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ChunkLimits {
    /// CPUs, in thousandths.
    #[bilrost(1)]
    pub cpus_milli: u32,
    /// Memory in bytes; `None` if not specified.
    #[bilrost(2)]
    pub memory: Option<u64>,
    /// Time limit in milliseconds; `None` if there is no limit.
    #[bilrost(3)]
    pub time_limit_ms: Option<u64>,
    #[bilrost(4)]
    pub signal: Option<EarlySignal>,
    /// Time from SIGTERM to SIGKILL. A worker may allow less.
    #[bilrost(5)]
    pub grace_ms: u64,
}

impl Default for ChunkLimits {
    fn default() -> Self {
        Self {
            cpus_milli: 1000,
            memory: None,
            time_limit_ms: None,
            signal: None,
            grace_ms: 30_000,
        }
    }
}

/// What a chunk needs from its worker, besides CPUs and memory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct Requirements {
    /// Thousandths of a GPU: a part of one device, or whole devices.
    #[bilrost(1)]
    pub gpus_milli: u64,
    /// Amounts from the pools of the worker or of the cluster.
    #[bilrost(2)]
    pub named: NamedAmounts,
    /// Rules that the worker's labels must all satisfy. A rule lists choices, separated by `|`. A
    /// choice is `KEY=VALUE`, or a single name that matches the key or the value of a label.
    #[bilrost(3)]
    pub labels: BTreeSet<String>,
    /// The names of the workers that may run the job; empty allows all workers.
    #[bilrost(4)]
    pub nodes: BTreeSet<String>,
    #[bilrost(5)]
    pub excluded_nodes: BTreeSet<String>,
    /// If true, a chunk holds all CPUs of its worker.
    #[bilrost(6)]
    pub is_exclusive: bool,
    /// If true, a chunk runs only while no other chunk needs its resources. CPU and GPU quotas do
    /// not apply to such a chunk.
    #[bilrost(8)]
    pub is_preemptible: bool,
    /// Number of workers on which each chunk has a member. All other amounts are per member. `None`
    /// means that a chunk is a plain run.
    #[bilrost(9)]
    pub members: Option<u32>,
    /// The only computer whose workers may run the job, as long as `JobControl::is_local` is set.
    #[bilrost(10)]
    pub computer: Option<ComputerName>,
}

impl Requirements {
    /// Returns the number of workers that a chunk needs at once.
    pub fn width(&self) -> u64 {
        self.members.unwrap_or(1).max(1).into()
    }
}

/// A signal that a program gets before its time limit, so that it can save its state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct EarlySignal {
    /// Number of the signal in Linux, from 1 to 31.
    #[bilrost(tag(1), encoding(varint))]
    pub number: u8,
    /// Time before the limit, in milliseconds.
    #[bilrost(2)]
    pub before_ms: u64,
    #[bilrost(3)]
    pub target: SignalTarget,
}

/// What happens after a chunk has failed.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RetryPolicy {
    /// Number of retries after a failure that `on` lists.
    #[bilrost(1)]
    pub count: u32,
    #[bilrost(2)]
    pub on: RetryOn,
    /// Delay before the first retry. It doubles with each further retry.
    #[bilrost(3)]
    pub wait_ms: u64,
    /// Number of lost attempts after which the chunk fails. With 0, the chunk also fails if the
    /// engine ends its run for any other reason, such as a shutdown of its worker.
    #[bilrost(4)]
    pub crash_limit: u32,
    /// Maximum number of failed chunks, beyond which the job is aborted; `None` if there is no
    /// limit.
    #[bilrost(5)]
    pub max_fails: Option<u32>,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            count: 0,
            on: RetryOn::default(),
            wait_ms: 0,
            crash_limit: 3,
            max_fails: None,
        }
    }
}

/// The failures after which a chunk is retried.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RetryOn {
    #[bilrost(tag(1), encoding(packed))]
    pub causes: BTreeSet<Cause>,
    /// Limits `Cause::Exit` to these exit codes; `None` matches all codes.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub exit_codes: Option<Vec<u8>>,
}

impl Default for RetryOn {
    fn default() -> Self {
        Self {
            causes: [Cause::Exit, Cause::Signal, Cause::Oom, Cause::Timeout].into(),
            exit_codes: None,
        }
    }
}

impl RetryOn {
    pub fn lists(&self, cause: Cause, exit_code: Option<u8>) -> bool {
        let has_code = |codes: &Vec<u8>| exit_code.is_some_and(|code| codes.contains(&code));
        self.causes.contains(&cause)
            && (cause != Cause::Exit || self.exit_codes.as_ref().is_none_or(has_code))
    }
}

/// When the chunks of a job may start.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct StartRules {
    /// Among the jobs of one account, those with a higher priority run first.
    #[bilrost(1)]
    pub priority: i32,
    /// Jobs that have to end before this job starts.
    #[bilrost(2)]
    pub after: Vec<Dependency>,
    /// Start nothing until the job is released.
    #[bilrost(3)]
    pub is_held: bool,
    /// Start nothing before this time.
    #[bilrost(4)]
    pub begin_at: Option<WallTime>,
    /// If true, the job is served before the jobs of all accounts. Only operators may set this.
    #[bilrost(5)]
    pub is_urgent: bool,
    /// Accept the job even if no present worker can run it.
    #[bilrost(6)]
    pub waits_for_workers: bool,
}

/// A job that has to end before another one starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub struct Dependency {
    #[bilrost(1)]
    pub kind: DependencyKind,
    #[bilrost(2)]
    pub job: JobId,
    /// The number, in the array of `job`, of the only chunk that counts; `None` if the whole job
    /// counts.
    #[bilrost(3)]
    pub chunk: Option<u64>,
}

impl Dependency {
    /// Creates a dependency on a whole job.
    pub fn on(kind: DependencyKind, job: JobId) -> Self {
        Self {
            kind,
            job,
            chunk: None,
        }
    }

    /// Returns true if this dependency waits for the whole of `job`, either at once or chunk by
    /// chunk.
    pub fn is_on(&self, job: JobId) -> bool {
        self.job == job && self.chunk.is_none()
    }
}

/// Who pays for a job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub struct JobPayment {
    #[bilrost(1)]
    pub researcher: AccountId,
    /// Owner of the ledger protocol that pays; `None` if the researcher's main protocol pays.
    #[bilrost(2)]
    pub protocol: Option<AccountId>,
}

/// The settings that decide when the chunks of a job start. They can be changed until it ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobControl {
    /// If true, no further chunks are started.
    #[bilrost(1)]
    pub is_held: bool,
    #[bilrost(2)]
    pub priority: i32,
    /// Maximum number of chunks that run at the same time; `None` if there is no limit.
    #[bilrost(3)]
    pub running_max: Option<u32>,
    /// No chunk starts before this time. Once the time has passed, the masters remove it.
    #[bilrost(4)]
    pub begin_at: Option<WallTime>,
    /// Time limit for each chunk; `None` if there is no limit.
    #[bilrost(5)]
    pub time_limit_ms: Option<u64>,
    /// Memory for each chunk, in bytes; `None` if not specified. It grows when a chunk is retried
    /// after running out of memory.
    #[bilrost(6)]
    pub memory: Option<u64>,
    /// See `StartRules::is_urgent`.
    #[bilrost(7)]
    pub is_urgent: bool,
    /// True while `Requirements::computer` applies.
    #[bilrost(8)]
    pub is_local: bool,
}
