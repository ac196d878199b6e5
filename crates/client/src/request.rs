//! The job request, which is the single definition of a job's options. Flags, `#ZG` lines, graph
//! files, `sbatch`, REST and Python all fill it in, and its comments are the help text and the
//! OpenAPI description.
//!
//! A request becomes a job in three steps:
//! 1. `zg` resolves values that are local to its machine, such as paths, to stored files and plain
//!    values.
//! 2. `Connection::draft` looks up the files and jobs that the request names.
//! 3. `JobRequest::to_draft` builds the spec. It reads no file, environment variable or clock, and
//!    refuses values that are still local. That step and its reverse are in `spec.rs`.

mod cache;
mod definition;
mod graph;
mod inherit;
mod inherited;
mod input;
mod json;
mod lookup;
mod placeholders;
mod project;
mod referents;
mod shell;
mod spec;
mod table;
mod value;
mod workspace;

use std::collections::BTreeMap;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use cache::CacheChoice;
pub use graph::{GraphJob, GraphRequest};
pub use inherited::{InheritedRequest, OnlyOn};
pub use input::{FutureResults, StoredSource};
pub use lookup::DATADIR_PATH;
pub use placeholders::UsedColumns;
pub use project::ProjectRequest;
pub use referents::{ParentJob, ParentRows, ParentTable, Referents};
pub use table::{TABLE, TableSource, TableSources, split_column};
pub use value::{
    AccountName, After, Array, Begin, Causes, Count, Cpus, Delay, GpuAmount, Interval, JobPriority,
    Kept, MemoryLimit, OutputPattern, PoolAmount, ProgramBytes, ResultNames, Signal, Tag, Text,
    TooLittleMemory, Umask, ValueError, Variable, signal_number,
};

// The headings of `--help`.
/// The heading of the most commonly used options, which `zg run -h` shows.
pub const COMMON: &str = "Common options";
const COMMAND: &str = "Command and environment";
const FAILURES: &str = "Failures";
const START: &str = "When to start";
const WHERE: &str = "Where to run";
const MACHINE: &str = "Files of the worker's machine";
const PAYMENT: &str = "Payment and verification";

// This is not a doc comment, because clap would show it as the description of every command that
// accepts these options.
#[derive(Args, Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(default, deny_unknown_fields)]
#[schemars(transform = table::describe_short_forms)]
#[schemars(
    description = "The options of `zg submit`. Files are addresses of stored files, and paths are absolute."
)]
pub struct JobRequest {
    /// The program, which is looked up on the worker, and its arguments
    #[arg(skip)]
    pub command: Vec<Text>,
    /// Text of a script to run as the program. For a binary, use the prefix base64: followed by its
    /// encoded bytes
    #[arg(skip)]
    pub program: Option<ProgramBytes>,
    /// Address of a stored file to run as the program
    #[arg(skip)]
    pub program_file: Option<Text>,
    /// Jobs whose results are among the inputs. They cannot be deleted before this job has ended
    #[arg(skip)]
    #[serde(deserialize_with = "value::list")]
    pub uses: Vec<Text>,
    /// Value of $ZG_SUBMIT_DIR; zg sets it to its current directory
    #[arg(skip)]
    pub submit_dir: Option<Text>,
    /// The workspace, and the paths at which inputs appear; zg derives them from its options
    #[arg(skip)]
    pub places: Option<ProjectRequest>,
    /// With cache: absolute paths of the workers that are used in place, and compared by names,
    /// sizes and modification times; zg derives them from --input
    #[arg(skip)]
    #[serde(deserialize_with = "value::list")]
    pub in_place_inputs: Vec<Text>,
    /// How to name the result directories: after numbers, columns, or the file that is a row's only
    /// cell [default: columns if the job has a table]
    #[arg(skip)]
    pub result_names: Option<ResultNames>,
    /// Prefixes of the stores whose settings the job's transfers may use; zg derives them from the
    /// job's URLs
    #[arg(skip)]
    #[serde(deserialize_with = "value::list")]
    pub stores: Vec<String>,
    /// URL to which a transfer writes the results. Once they are written, a full storage node may
    /// delete them. zg sets this for --get URL
    #[arg(skip)]
    pub destination: Option<String>,
    /// In a job file: the value of --get for this job
    #[arg(skip)]
    #[schemars(skip)]
    pub get: Option<Text>,
    /// In a job file: --merge for this job
    #[arg(skip)]
    #[schemars(skip)]
    pub merge: bool,
    /// Fail any chunk that reads its standard input. zg sets this if it has input that it cannot
    /// forward
    #[arg(skip)]
    pub withholds_stdin: bool,
    /// Give programs the environment that they would have under Slurm. sbatch and srun set this
    #[arg(skip)]
    pub slurm: bool,
    /// The soft stack limit of programs in bytes, at most the worker's hard limit. sbatch and srun
    /// set this
    #[arg(skip)]
    pub stack_limit: Option<u64>,
    /// What the job has taken from the shell that submitted it; zg sets this
    #[arg(skip)]
    pub inherited: Option<InheritedRequest>,

    /// Run one chunk for each number, e.g. 1-1000, 1-1000:2 or 1,3,5-8
    ///
    /// Append %N to run at most N chunks at the same time, e.g. 1-1000%50. If the job has a table,
    /// the numbers select its rows, which are numbered from 1.
    #[arg(short, long, value_name = "LIST", allow_hyphen_values = true, help_heading = COMMON)]
    pub array: Option<Array>,
    /// File or directory to send with the job; can be repeated
    ///
    /// Most jobs do not need this option: chunks see your project and home directories, and files
    /// are uploaded when they are read. An input is uploaded in advance, without asking for
    /// permission. It keeps its path, or appears at DST in the working directory. In a job without
    /// a workspace, it appears in the working directory under its own name.
    ///
    /// SRC is a local path, the UUID of a stored file, or a quoted pattern such as '*.csv'. For a
    /// pattern, DST is the directory in which the files appear. Use executable:UUID to make a
    /// stored file executable. A path that contains a column, such as 'reads/{sample}.fq', gives
    /// each chunk its own file.
    ///
    /// SRC can also be a URL: s3://BUCKET/PREFIX, hdfs://HOST:PORT/PATH, or https:// for a single
    /// file. Its objects are imported once, and again only if they change. If the URL contains a
    /// column, each chunk's worker fetches that chunk's objects directly, and a table cell that
    /// holds such a URL is replaced with the path of the file.
    ///
    /// job:JOB, job:JOB.CHUNKS and job:JOB/PATH select results of another job, in the directories
    /// that --get makes. If DST is `.`, the results are placed directly in the working directory. A quoted
    /// pattern such as 'job:JOB/*/part.txt' concatenates the files in chunk order. job:JOB.merged
    /// is one directory with the files of all chunks.
    ///
    /// This job waits until the selected chunks have finished. job:JOB.finished waits until the
    /// other job has ended, and skips the chunks that did not finish. 'job:JOB.{#}' selects the
    /// results of the chunk with the same number: each chunk starts when its counterpart has
    /// finished, as with --after each:JOB.
    #[arg(long, value_name = "SRC[:DST]", help_heading = COMMON)]
    #[serde(deserialize_with = "value::list")]
    pub input: Vec<Text>,
    /// Files to keep from the working directory, e.g. '*.txt'; can be repeated
    ///
    /// A chunk fails if a pattern matches no file. `zg --json chunk list` shows the UUIDs of the
    /// stored files.
    #[arg(long, value_name = "GLOB", help_heading = COMMON)]
    #[serde(deserialize_with = "value::list")]
    pub output: Vec<OutputPattern>,
    /// CPUs per chunk, e.g. 2 or 0.5 [default: 1]
    #[arg(short, long, value_name = "N", help_heading = COMMON)]
    pub cpus: Option<Cpus>,
    /// Memory per chunk, e.g. 4GiB
    #[arg(long, value_name = "SIZE", help_heading = COMMON)]
    pub mem: Option<MemoryLimit>,
    /// GPUs per chunk, e.g. 2 or 0.25
    ///
    /// A chunk can see only its own GPUs, which are listed in $CUDA_VISIBLE_DEVICES. A GPU is
    /// shared only among chunks of the same account, and their shares of it are not enforced.
    #[arg(long, value_name = "N", help_heading = COMMON)]
    pub gpus: Option<GpuAmount>,
    /// Maximum run time of a chunk, e.g. 90s, 1h30m or HH:MM:SS
    #[arg(short, long, value_name = "TIME", help_heading = COMMON)]
    pub time_limit: Option<Interval>,
    /// Job name, which other commands accept as JOB
    ///
    /// It cannot be a word that selects other jobs, such as all, last, 2024 or 10-12.
    #[arg(short = 'J', long, help_heading = COMMON)]
    pub name: Option<Text>,
    /// Run at most N chunks at once; 0 = no limit
    #[arg(short, long, value_name = "N", help_heading = COMMON)]
    pub jobs: Option<Count>,

    /// The factors of the job's table. Each combination of their rows is one chunk, and {NAME} is
    /// replaced with that chunk's value in column NAME
    #[command(flatten)]
    pub table: TableSources,

    /// Command line for bash, instead of COMMAND, e.g. 'gzip < {file} > {file.name}.gz'
    ///
    /// Column values are quoted automatically, so a file name is never interpreted as code. Do not
    /// put quotes around them. A worker or image without bash uses sh.
    #[arg(long, value_name = "SCRIPT", help_heading = COMMON)]
    pub shell: Option<Text>,
    /// Use a software environment that another job has built; can be repeated
    ///
    /// The environment appears read-only at the path where it was built, and its bin directory
    /// comes first in PATH.
    #[arg(long, value_name = "job:JOB/DIR", help_heading = COMMAND)]
    #[serde(deserialize_with = "value::list")]
    #[schemars(skip)]
    pub software: Vec<Text>,
    /// Run without a workspace: the job sees only its inputs, not your project or home directory
    #[arg(long, help_heading = COMMAND)]
    #[schemars(skip)]
    pub no_input: bool,
    /// Run in a private copy of the project and of --input, at another path
    ///
    /// Everything else is the worker's own. The home is yours if it is shared, and otherwise empty.
    /// Any worker can run such a job. This is the default if no worker can mount your files.
    #[arg(long, help_heading = COMMAND)]
    #[schemars(skip)]
    pub copy: bool,
    /// Replace STR in the arguments with the chunk's line, file or number
    ///
    /// This works as in xargs. The chunk's number is used if it has no line or file. STR is also
    /// replaced in --input: `-I {} --input {}` gives each chunk the file that its line names.
    #[arg(short = 'I', long, value_name = "STR", help_heading = COMMAND)]
    pub replace: Option<Text>,
    /// Set an environment variable; without a value, copy it from this shell
    ///
    /// VALUE may contain placeholders, as in SEED={#}. Copied values are never expanded.
    ///
    /// 'PREFIX*' copies all environment variables whose names begin with PREFIX. By default, the
    /// job gets all of your environment variables, except for those that are specific to this
    /// session or machine, such as SSH_* and TMPDIR. You are asked once about those that look
    /// secret; see `zg allow --env`.
    #[arg(long, value_name = "NAME[=VALUE]", help_heading = COMMON)]
    #[serde(with = "value::variables")]
    #[schemars(with = "BTreeMap<String, Text>")]
    pub env: Vec<Variable>,
    /// Copy all environment variables from this shell, including any secrets in them
    #[arg(long, help_heading = COMMAND)]
    #[schemars(skip)]
    pub env_all: bool,
    /// Set the environment variable NAME to your secret of that name; see `zg secret set`
    ///
    /// Only the name of the secret is stored with the job. For S3 credentials, see `zg store add`.
    #[arg(long, value_name = "NAME", help_heading = COMMAND)]
    #[serde(deserialize_with = "value::list")]
    pub secret: Vec<String>,
    /// Reuse the results of earlier chunks that did the same work
    ///
    /// A result is reused if the command, the environment variables and the files that were read
    /// are all unchanged. Results come from JOB, or by default from your earlier jobs that used
    /// --cache and had the same name or command. With --cache=refresh, all chunks run again.
    ///
    /// The network, the clock and the operating system are not compared, except for the command's
    /// program. Files in shared directories and on the workers are compared by size and
    /// modification time, and are read-only. In copy mode, such files are compared only if --input
    /// or the chunk's row names them. `zg explain` shows why chunks had to run.
    #[arg(long, value_name = "JOB", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = COMMAND)]
    pub cache: Option<CacheChoice>,
    /// File for the program's standard input: a local path, or the UUID of a stored file
    ///
    /// If FILE is -, the standard input of this command is used. It is read to its end before the
    /// job starts, and every chunk gets all of it. With a column, as in `--stdin {file}`, each
    /// chunk reads its own file.
    ///
    /// Without this option, `zg run` streams piped or redirected input to the job if it has a
    /// single chunk. In any other job, a chunk fails if it tries to read that input.
    #[arg(long, value_name = "FILE", help_heading = COMMAND)]
    pub stdin: Option<Text>,
    /// Container image to run the command in
    ///
    /// FILE is an archive from `docker save`, or the UUID of a stored archive. Without COMMAND, the
    /// image's default command runs. The container has no network access.
    #[arg(long, value_name = "FILE", help_heading = COMMAND)]
    pub image: Option<Text>,
    /// Attach a tag to the job, e.g. run=first; can be repeated
    ///
    /// Tags do not affect how the job runs. They are visible to every account, except for the tag
    /// with the key `comment`.
    #[arg(long, value_name = "KEY=VALUE", help_heading = COMMAND)]
    #[serde(deserialize_with = "value::pair_list")]
    pub tag: Vec<Tag>,
    /// Run nothing: each chunk succeeds as soon as it could start
    #[arg(long, help_heading = COMMAND)]
    pub noop: bool,

    /// Retries of a failed chunk [default: 0]
    #[arg(long, value_name = "N", help_heading = COMMON)]
    pub retries: Option<Count>,
    /// Delay before the first retry; doubles with each retry [default: 1s]
    #[arg(long, value_name = "TIME", help_heading = FAILURES)]
    pub retry_wait: Option<Delay>,
    /// Failures to retry: exit, exit=CODE, signal, oom, timeout, input_missing [default: all]
    #[arg(long, value_name = "CAUSES", help_heading = FAILURES)]
    pub retry_on: Option<Causes>,
    /// Fail a chunk after it has lost its worker this many times [default: 3]
    ///
    /// With 0, the chunk also fails if its worker is stopped.
    #[arg(long, value_name = "N", help_heading = FAILURES)]
    pub crash_limit: Option<Count>,
    /// Abort the job when more than N chunks have failed
    #[arg(long, value_name = "N", help_heading = FAILURES)]
    pub max_fails: Option<Count>,
    /// Send a signal to the program some time before its time limit, e.g. USR1@60s
    ///
    /// This gives the program a chance to save its state. To signal its child processes instead,
    /// write children:USR1@60s. The prefix `steps:` selects the processes that srun has started,
    /// and `all:` selects both the program and its children.
    ///
    /// The signal is sent only if the time limit is longer than the given time. Cannot be used with
    /// --image.
    #[arg(long, value_name = "SIGNAL@TIME", help_heading = FAILURES)]
    pub signal: Option<Signal>,
    /// Time between SIGTERM and SIGKILL when a chunk is canceled or times out [default: 30s]
    ///
    /// The grace period applies to all processes of the chunk. By default, workers allow at most
    /// two minutes.
    #[arg(long, value_name = "TIME", help_heading = FAILURES)]
    pub grace: Option<Delay>,
    /// Start each new attempt in the files of the last one, as a local program would after kill -9
    ///
    /// The files that would be results are saved when an attempt ends, and at this interval while
    /// it runs (10m by default). Shared directories are not rolled back. Without this option, each
    /// attempt starts clean.
    #[arg(long, value_name = "INTERVAL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = value::CHECKPOINT_INTERVAL, help_heading = FAILURES)]
    #[serde(deserialize_with = "value::checkpoint_interval")]
    pub checkpoint: Option<Interval>,
    /// Outputs to keep if a chunk fails or is canceled: all, streams (stdout and stderr) or none
    /// [default: all]
    #[arg(long, value_name = "WHAT", help_heading = FAILURES)]
    pub keep: Option<Kept>,

    /// Start when other jobs have ended, e.g. 36, prepare or ok:36,any:last
    ///
    /// ok:JOB, or just JOB, waits until all chunks of JOB have finished successfully. ok:36.2 waits
    /// only for chunk 2 of job 36. any:JOB waits until JOB has ended in any state, fail:JOB
    /// until it has failed, and notok:JOB until it has failed or was canceled.
    ///
    /// With each:JOB, each chunk waits until the chunk of JOB with the same number has finished;
    /// both jobs need the same --array. singleton waits until your earlier jobs with the same
    /// --name have ended.
    ///
    /// If a condition can no longer be met, the chunks that wait for it are aborted.
    #[arg(long, value_name = "LIST", value_delimiter = ',', help_heading = COMMON)]
    #[serde(deserialize_with = "value::comma_list")]
    pub after: Vec<After>,
    /// Submit the job in a held state; start it with `zg job release`
    #[arg(long, help_heading = START)]
    pub hold: bool,
    /// Defer the start by a duration, e.g. 8h, or until a local time, e.g. 16:00 or
    /// 2027-01-31T08:00
    ///
    /// A time with a time zone, such as 2027-01-31T08:00:00Z, means the same on every machine.
    #[arg(long, value_name = "TIME", help_heading = START)]
    pub begin: Option<Begin>,
    /// Priority among your own jobs; higher numbers run first [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = START)]
    pub priority: Option<JobPriority>,
    /// Schedule the job before the jobs of all accounts (operators only)
    #[arg(long, help_heading = START)]
    pub urgent: bool,
    /// Accept the job even if none of the current workers can run it
    #[arg(long, help_heading = START)]
    pub wait_for_workers: bool,
    /// Make the submission safe to repeat: the same key never creates a second job
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new(), help_heading = START)]
    pub idempotency_key: Option<String>,

    /// Reserve this amount of a worker or cluster resource pool for each chunk, e.g. matlab=1; can
    /// be repeated
    #[arg(long, value_name = "NAME=N", value_delimiter = ',', help_heading = WHERE)]
    #[serde(deserialize_with = "value::pair_list")]
    pub resource: Vec<PoolAmount>,
    /// Run only on workers with this label; can be repeated
    ///
    /// A single word matches the key or the value of a label. Alternatives are separated by |, e.g.
    /// 'site=a|site=b'. `zg node info` shows the labels of a worker.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', help_heading = WHERE)]
    #[serde(deserialize_with = "value::pair_list")]
    pub require: Vec<String>,
    /// Run only on the workers with these names; use OWNER/NAME for another account's worker
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = WHERE)]
    #[serde(deserialize_with = "value::list")]
    pub node: Vec<String>,
    /// Do not run on the workers with these names
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = WHERE)]
    #[serde(deserialize_with = "value::list")]
    pub exclude_node: Vec<String>,
    /// Give each chunk all CPUs of its worker
    #[arg(long, help_heading = WHERE)]
    pub exclusive: bool,
    /// Run on idle resources, even above your quota, until another job needs them
    ///
    /// A preempted chunk is stopped with a --grace of at most 30s. It later restarts with its saved
    /// files, which does not count as a retry.
    #[arg(long, help_heading = WHERE)]
    pub preemptible: bool,
    /// Run each chunk on this many workers at once, e.g. for MPI
    ///
    /// The chunk has one member on each worker, and each member gets the job's --cpus, --mem and
    /// --gpus. Member 0 runs the command, and reaches the other members with `mpirun` or `zg on`.
    /// All members share the files of member 0.
    #[arg(long, value_name = "N", help_heading = WHERE)]
    pub nodes: Option<Count>,
    /// With --nodes, run the command on every member; all must succeed
    #[arg(long, help_heading = WHERE)]
    pub on_each: bool,

    /// Directory on the worker's machine to run in [default: a new one for each chunk]
    ///
    /// Use this with a file system that all machines share. The path may contain placeholders, as
    /// in --stdout.
    #[arg(long, value_name = "DIR", help_heading = MACHINE)]
    pub cwd: Option<Text>,
    /// Append standard output to a file on the worker's machine, instead of keeping it as a result
    ///
    /// The path may contain placeholders, such as a column, {#} (the chunk's number) and {zg.job}
    /// (the job's number). Chunks with the same path append to the same file.
    #[arg(long, value_name = "PATH", help_heading = MACHINE)]
    pub stdout: Option<Text>,
    /// Append standard error to a file on the worker's machine; see --stdout
    ///
    /// If the chunk is canceled, or runs out of time or memory, a message is added to this file.
    #[arg(long, value_name = "PATH", help_heading = MACHINE)]
    pub stderr: Option<Text>,
    /// Truncate the --stdout and --stderr files whenever a chunk starts
    #[arg(long, help_heading = MACHINE)]
    pub truncate: bool,
    /// Read standard input from a file on the worker's machine; see --stdout for the path
    #[arg(long, value_name = "PATH", help_heading = MACHINE)]
    pub host_stdin: Option<Text>,
    /// File mode creation mask for the program, e.g. 077 [default: your umask]
    #[arg(long, value_name = "MASK", help_heading = MACHINE)]
    pub umask: Option<Umask>,
    /// Let the program write to this directory of its worker, where the files then stay
    ///
    /// The worker's other directories are read-only, unless they are shared, temporary or on a
    /// network mount.
    #[arg(long, value_name = "DIR", help_heading = MACHINE)]
    pub writable: Option<Vec<Text>>,
    /// Use the machine's /tmp in the sandbox instead of a private one
    #[arg(long, help_heading = MACHINE)]
    pub host_tmp: bool,
    /// Run directly on the worker's machine, without a sandbox
    #[arg(long, help_heading = MACHINE)]
    pub no_sandbox: bool,

    /// Charge the job to a project of which you are a member
    ///
    /// Use OWNER/NAME for a project that another account has created. If the project has a fund,
    /// the fund pays for the job.
    #[arg(long, value_name = "NAME", help_heading = PAYMENT)]
    pub project: Option<AccountName>,
    /// Owner of the research protocol that pays for the job
    #[arg(long, value_name = "ACCOUNT", help_heading = PAYMENT)]
    pub protocol: Option<AccountName>,
    /// Researcher that the job is for [default: your own account]
    #[arg(long, value_name = "ACCOUNT", help_heading = PAYMENT)]
    pub researcher: Option<AccountName>,
    /// Run the job N times on workers of different owners, and accept the majority's output
    ///
    /// The program's output must be deterministic. Standard error is not compared. A chunk fails if
    /// its redundant runs have no majority.
    #[arg(long, value_name = "N", help_heading = PAYMENT)]
    pub redundancy: Option<Count<2>>,
}
