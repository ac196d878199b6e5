//! The rules that a job can break, with their messages.

use wire::file_systems::MachineError;
use wire::gang::MEMBERS_MAX;
use wire::job::EARLIER_JOBS_MAX;
use wire::limit::WRITABLE_MAX;
use wire::path::PathError;
use wire::resources::{WordError, thousandths_text};
use wire::secret::NAMED_MAX;
use wire::workspace::HIDDEN_MAX;
use wire::{JobId, Repetition, limit};

use crate::secret::SecretError;
use crate::template::PlaceholderError;

/// A rule that a job breaks, with the invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("the array is empty: a job has at least one chunk")]
    NoChunks,
    #[error("the array has {listed} chunks, but the request has {chunk_count}")]
    CountDiffers { listed: u64, chunk_count: u32 },
    #[error("the array {0}")]
    Repetition(#[from] Repetition),
    #[error("invalid table: {0}")]
    Table(TableError),
    #[error("the table has rows 1 to {rows}, but the array has chunk {number}")]
    NoSuchRow { number: u64, rows: u64 },
    #[error(transparent)]
    Project(#[from] ProjectError),
    #[error("the input '{path}' is missing, or of the wrong kind")]
    ReservedInput { path: String },
    #[error("no command given")]
    NoCommand,
    #[error("{what} '{value}' contains a NUL byte")]
    Nul { what: &'static str, value: String },
    #[error("{what}: {size} bytes exceed the limit of {max}")]
    TooLarge {
        what: &'static str,
        size: usize,
        max: usize,
    },
    #[error("{what} is {amount}, but must be at least {min}")]
    TooSmall {
        what: &'static str,
        amount: u64,
        min: u64,
    },
    #[error(transparent)]
    Name(#[from] PathError),
    #[error("the path '{path}' is taken by another input")]
    InputTwice { path: String },
    #[error(
        "{inputs} inputs exceed the limit of {}: submit a directory instead",
        limit::INPUTS_MAX
    )]
    TooManyInputs { inputs: usize },
    #[error("the spec has {inputs} inputs, but the body has {uuids}")]
    InputsDiffer { inputs: usize, uuids: usize },
    #[error("{what} refers to input {position}, but there are only {inputs}")]
    NoSuchInput {
        what: &'static str,
        position: u32,
        inputs: usize,
    },
    #[error("the piece {offset}+{length} exceeds the input of {file_length} bytes")]
    PieceBeyondFile {
        offset: u64,
        length: u64,
        file_length: u64,
    },
    #[error("input '{path}' is a directory: it cannot be {what}, and has no pieces")]
    TreeMisused { path: String, what: &'static str },
    #[error("environment name '{value}' is empty or contains '='")]
    EnvironmentName { value: String },
    #[error("{0}")]
    Placeholder(#[from] PlaceholderError),
    #[error(
        "the results of job {job} are an input, but that job is missing from the spec's list of used jobs"
    )]
    NotUsed { job: JobId },
    #[error("a chunk needs more than 0 cpus")]
    NoCpu,
    #[error("--nodes is {members}, but must be from 1 to {MEMBERS_MAX}")]
    Members { members: u32 },
    #[error(
        "a chunk cannot have {} gpus: use a whole number, or a fraction below 1",
        thousandths_text(*gpus_milli)
    )]
    GpuFraction { gpus_milli: u64 },
    #[error(
        "a job can name at most {} resources and labels, and {} nodes",
        limit::LABELS_MAX,
        limit::NAMED_NODES_MAX
    )]
    TooManyRequirements,
    #[error(transparent)]
    Word(#[from] WordError),
    #[error("the amount of the resource '{name}' must be at least 1")]
    NoAmount { name: String },
    #[error("'{name}' cannot be the name of a node")]
    NodeName { name: String },
    #[error("{option} cannot be used with {other}")]
    Conflict {
        option: &'static str,
        other: &'static str,
    },
    #[error("{option} needs {other}")]
    Needs {
        option: &'static str,
        other: &'static str,
    },
    #[error("--cache cannot be used with {other}: {why}. Remove one of them")]
    CacheConflict {
        other: &'static str,
        why: &'static str,
    },
    #[error("--cache names {count} jobs, but the limit is {EARLIER_JOBS_MAX}")]
    TooManyEarlierJobs { count: usize },
    #[error("the input '{path}' is not a normalized absolute path")]
    InPlaceInput { path: String },
    #[error("the job names {count} secrets, the limit is {NAMED_MAX}")]
    TooManySecrets { count: usize },
    #[error("{name} is both a secret and an environment variable of the job. Remove one of them")]
    SecretIsVariable { name: String },
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(
        "the job's tags have {size} bytes, the limit is {}",
        limit::TAGS_SIZE_MAX
    )]
    TagsTooLarge { size: usize },
    #[error("'{key}' is not a tag such as run=first")]
    Tag { key: String },
    #[error("{umask:o} is not a umask from 0 to 777")]
    Umask { umask: u32 },
    #[error("the chunks that wait for an earlier job are out of range, or overlap")]
    AwaitedChunks,
    #[error("a job can have at most {WRITABLE_MAX} writable directories")]
    TooManyWritable,
    #[error("'{path}' cannot be made writable: name an absolute path outside the system")]
    Writable { path: String },
    #[error("{number} is not a signal from 1 to 31")]
    Signal { number: u8 },
    #[error("a program in a container image cannot get a signal before its time limit")]
    SignalInImage,
    #[error(
        "--preemptible starts a stopped chunk again, which --crash-limit 0 forbids: omit one of the two"
    )]
    PreemptibleOnce,
    #[error(
        "--preemptible runs a job after all others, but --urgent runs it first: omit one of the two"
    )]
    PreemptibleUrgent,
}

/// A rule that a table breaks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    #[error("'{0}' cannot be the name of a column")]
    ColumnName(String),
    #[error("two columns are named '{0}': rename one of them")]
    ColumnTwice(String),
    #[error("the rows of '{0}' do not have a cell for each column")]
    Irregular(String),
    #[error("'{0}' has no rows, but a job needs at least one chunk")]
    NoRows(String),
    #[error("the value '{0}' contains a NUL byte")]
    Nul(String),
    #[error("it has more than {} rows", limit::CHUNKS_MAX)]
    TooManyRows,
    #[error("a stored factor has no file")]
    NoFile,
}

/// A rule that the project or the workspace of a job breaks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProjectError {
    #[error("{0} directories are to be mounted, but the limit is {max}", max = limit::MOUNTS_MAX)]
    TooManyMounts(usize),
    #[error("the workspace has {0} mount points, but the limit is {max}", max = limit::MOUNTS_MAX)]
    TooManyRoots(usize),
    #[error("the workspace has {0} hidden paths, but the limit is {HIDDEN_MAX}")]
    TooManyHidden(usize),
    #[error("nothing can be mounted at '{0}'")]
    MountPoint(String),
    #[error("a path of the workspace is not a normalized absolute path")]
    WorkspacePath,
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error("'{0}' is not a program of the system")]
    Interpreter(String),
    #[error("'{0}' is not a version of Python, such as 3.11")]
    PythonVersion(String),
    #[error("an image cannot show software or files at their absolute paths")]
    MountsInImage,
    #[error("the job has both a project directory and a working directory on the worker's machine")]
    TwoDirectories,
    #[error("a paid or redundant job cannot have a workspace: it gets only its inputs")]
    ForbiddenWorkspace,
}
