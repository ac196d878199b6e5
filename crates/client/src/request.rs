//! The request for a job: the one definition of its options. Flags, `#ZG` lines, graph files,
//! `sbatch`, REST and Python all fill it, and its comments are the help text and the OpenAPI
//! description.
//!
//! A request becomes a job in three steps:
//! 1. `zg` replaces what is local to its machine, such as paths, by stored files and plain values.
//! 2. `Connection::draft` looks up the files and jobs that the request names.
//! 3. `JobRequest::to_draft` builds the spec. It reads no file, variable or clock, and refuses what
//!    is still local. That step and its reverse are in `spec.rs`.

mod cache;
mod graph;
mod inherit;
mod input;
mod json;
mod lookup;
mod project;
mod referents;
mod shell;
mod spec;
mod table;
mod value;
mod view;

use std::collections::BTreeMap;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use cache::CacheChoice;
pub use graph::{GraphJob, GraphRequest};
pub use input::{FutureResults, StoredSource};
pub use lookup::DATADIR_PATH;
pub use project::ProjectRequest;
pub use referents::{ParentJob, ParentRows, Referents};
pub use table::{TABLE, TableSource, TableSources, split_column};
pub use value::{
    AccountName, After, Array, Begin, Causes, Count, Cpus, Delay, GpuAmount, Interval, JobPriority,
    Kept, MemoryLimit, OutputPattern, PoolAmount, ProgramBytes, ResultNames, Signal, Tag, Text,
    Umask, Variable, signal_number,
};

// The headings of `--help`.
/// The heading of the options in daily use, which `zg run -h` shows.
pub const COMMON: &str = "Common options";
const COMMAND: &str = "Command and environment";
const FAILURES: &str = "Failures";
const START: &str = "When to start";
const WHERE: &str = "Where to run";
const MACHINE: &str = "Files of the worker's machine";
const PAYMENT: &str = "Payment and verification";

// clap would show a doc comment here as the description of each command that takes these options.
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
    /// Text of a script to run as the program. For a binary: the prefix base64: and its encoded
    /// bytes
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
    /// The view, and the paths at which inputs appear; zg derives them from its options
    #[arg(skip)]
    pub places: Option<ProjectRequest>,
    /// With cache and a table: the program does not use $ZG_CHUNK, so a row's results are reused
    /// even if its number has changed. zg sets it unless the command or an input has that word
    #[arg(skip)]
    pub ignores_chunk_numbers: bool,
    /// With cache: the same for $ZG_CHUNK_COUNT, so that results are reused in a longer array
    #[arg(skip)]
    pub ignores_chunk_count: bool,
    /// What the directories of results are named after: numbers, columns, or the file that is a row's
    /// only cell [default: columns if the job has a table]
    #[arg(skip)]
    pub result_names: Option<ResultNames>,
    /// Prefixes of your stores whose settings the job's transfers get; zg derives them from its URLs
    #[arg(skip)]
    #[serde(deserialize_with = "value::list")]
    pub stores: Vec<String>,
    /// URL to which a transfer writes the results, after which a full storage node may drop them; zg
    /// sets it for --get URL
    #[arg(skip)]
    pub destination: Option<String>,
    /// In a file: the value of --get for this job
    #[arg(skip)]
    #[schemars(skip)]
    pub get: Option<Text>,
    /// In a file: --merge for this job
    #[arg(skip)]
    #[schemars(skip)]
    pub merge: bool,
    /// A chunk that reads its standard input fails. zg sets it if it has input that it cannot pass on
    #[arg(skip)]
    pub withholds_stdin: bool,

    /// Run one chunk for each number, e.g. 1-1000, 1-1000:2 or 1,3,5-8
    ///
    /// Add %N to run at most N chunks at the same time, e.g. 1-1000%50. If the job has a table, the
    /// numbers select its rows, which count from 1.
    #[arg(short, long, value_name = "LIST", allow_hyphen_values = true, help_heading = COMMON)]
    pub array: Option<Array>,
    /// File or directory to send with the job; can be repeated
    ///
    /// Chunks see your project and your home anyway, and ask for the files that they use. An input
    /// is stored at once and needs no permission. It keeps its path, or appears at DST in the
    /// working directory. A job without a view finds it there by its name.
    ///
    /// SRC is a local path, the UUID of a stored file, or a quoted pattern such as '*.csv'. For a
    /// pattern, DST is the directory in which the files appear. With executable:UUID, a stored file
    /// can be run. A path with a column, such as 'reads/{sample}.fq', names the file of each chunk.
    ///
    /// SRC may be a URL: s3://BUCKET/PREFIX, hdfs://HOST:PORT/PATH, or https:// for one file. Its
    /// objects are imported once, and again only when they have changed. With a column, each chunk's
    /// worker fetches its own, and a cell that is such a URL stands for the file.
    ///
    /// job:JOB, job:JOB.CHUNK and job:JOB/PATH select results of another job, as listed by
    /// `zg job ls`. If DST is `.`, the results are placed directly in the working directory. A
    /// quoted pattern such as 'job:JOB/*/part.txt' concatenates the files in chunk order.
    /// job:JOB.merged is one directory with the files of all chunks.
    ///
    /// If the other job has not ended, this one waits for it. 'job:JOB.%{CHUNK}' selects the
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
    /// $CUDA_VISIBLE_DEVICES names them, and the chunk sees no others. Chunks that share a GPU
    /// belong to one account, and nothing limits their use of it.
    #[arg(long, value_name = "N", help_heading = COMMON)]
    pub gpus: Option<GpuAmount>,
    /// Maximum run time of a chunk, e.g. 90s, 1h30m or HH:MM:SS
    #[arg(short, long, value_name = "TIME", help_heading = COMMON)]
    pub time_limit: Option<Interval>,
    /// Name by which other commands select the job
    #[arg(short = 'J', long, help_heading = COMMON)]
    pub name: Option<Text>,
    /// Run at most N chunks at once; 0 = no limit
    #[arg(short, long, value_name = "N", help_heading = COMMON)]
    pub jobs: Option<Count>,

    /// The factors of the job's table. Each combination of their rows is a chunk, and {NAME} is its
    /// cell of a column
    #[command(flatten)]
    pub table: TableSources,

    /// Command line for sh, instead of COMMAND, e.g. 'gzip < {file} > {file.name}.gz'
    ///
    /// The values of columns are quoted, so that a file name is never code. Do not put quotes
    /// around them.
    #[arg(long, value_name = "SCRIPT", help_heading = COMMON)]
    pub shell: Option<Text>,
    /// Use an environment that another job has built, and put its bin first in PATH; can be
    /// repeated
    ///
    /// It appears read-only at the path at which it was built.
    #[arg(long, value_name = "job:JOB/DIR", help_heading = COMMAND)]
    #[serde(deserialize_with = "value::list")]
    #[schemars(skip)]
    pub software: Vec<Text>,
    /// Show the job only its inputs, and no view of your project and your home
    #[arg(long, help_heading = COMMAND)]
    #[schemars(skip)]
    pub no_input: bool,
    /// Replace STR in the arguments with the chunk's line or file, or else with its number
    ///
    /// As in xargs. STR is also replaced in --input: `-I {} --input {}` gives each chunk the file
    /// that its line names.
    #[arg(short = 'I', long, value_name = "STR", help_heading = COMMAND)]
    pub replace: Option<Text>,
    /// Set an environment variable; without a value, copy it from this shell
    ///
    /// 'PREFIX*' copies all variables that begin with PREFIX. All are copied by default, except
    /// those of this session or machine, such as SSH_* and TMPDIR, and those that look secret.
    #[arg(long, value_name = "NAME[=VALUE]", help_heading = COMMON)]
    #[serde(with = "value::variables")]
    #[schemars(with = "BTreeMap<String, Text>")]
    pub env: Vec<Variable>,
    /// Copy all environment variables from this shell, including any secrets in them
    #[arg(long, help_heading = COMMAND)]
    #[schemars(skip)]
    pub env_all: bool,
    /// Set the variable NAME to your secret of that name; see `zg secret set`
    ///
    /// The job holds only the name. For the keys of S3, see `zg store add`.
    #[arg(long, value_name = "NAME", help_heading = COMMAND)]
    #[serde(deserialize_with = "value::list")]
    pub secret: Vec<String>,
    /// Reuse the results of chunks that had the same command and variables, and read the same files
    ///
    /// They come from your earlier jobs with --cache and the same name or command, or from JOB.
    /// With --cache=refresh, all chunks run again. The network, the clock and the worker's own
    /// files are not compared, unless the command names them. `zg explain` says why chunks ran.
    #[arg(long, value_name = "JOB", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = COMMAND)]
    pub cache: Option<CacheChoice>,
    /// Set an environment variable that differs for each chunk, e.g. SEED=7%{CHUNK}
    ///
    /// The value may contain columns, and %{JOB}, %{CHUNK}, %{ATTEMPT}, %{RESTARTS} (the attempt
    /// minus 1), %{CPUS}, %{GPUS} (their indexes on the machine), %{NODE} (the name of the worker),
    /// and %{CHUNK_ID}, a number that no other job or chunk has. %{CHUNK:4} is padded with zeros to
    /// four digits, and %% is a percent sign. A variable with %{RESTARTS} is not set in the first
    /// attempt. With --nodes, %{HOST} is the member, and %{HOSTS} and %{HOST_CPUS} describe all.
    #[arg(long, value_name = "NAME=VALUE", help_heading = COMMAND)]
    #[serde(with = "value::variables")]
    #[schemars(with = "BTreeMap<String, Text>")]
    pub chunk_env: Vec<Variable>,
    /// File for the program's standard input: a local path, or the UUID of a stored file
    ///
    /// If FILE is -, the standard input of this command is used. It is read to its end before the
    /// job starts, and every chunk gets all of it. With a column, as in `--stdin {file}`, each
    /// chunk reads its own file.
    ///
    /// Without this option, `zg run` streams piped or redirected input to a job of one chunk. In any
    /// other job, a chunk that reads such input fails.
    #[arg(long, value_name = "FILE", help_heading = COMMAND)]
    pub stdin: Option<Text>,
    /// Container image to run the command in
    ///
    /// An archive from `docker save`, or the UUID of a stored one. Without COMMAND, the image's own
    /// command runs. The container has no network.
    #[arg(long, value_name = "FILE", help_heading = COMMAND)]
    pub image: Option<Text>,
    /// Note to keep with the job, e.g. run=first; can be repeated
    ///
    /// Tags have no effect. Every account can see them, except the one with the key `comment`.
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
    /// Fail a chunk after it has lost its worker this many times; with 0, also if its worker is stopped
    /// [default: 3]
    #[arg(long, value_name = "N", help_heading = FAILURES)]
    pub crash_limit: Option<Count>,
    /// Abort the job when more than N chunks have failed
    #[arg(long, value_name = "N", help_heading = FAILURES)]
    pub max_fails: Option<Count>,
    /// Send a signal to the program some time before its time limit, e.g. USR1@60s
    ///
    /// The program can then save its state. With children:USR1@60s, its child processes get the
    /// signal instead; with steps:, those that srun has started; with all:, the program and its
    /// children. The signal is sent only if the time limit is longer than the given time. Cannot be
    /// used with --image.
    #[arg(long, value_name = "SIGNAL@TIME", help_heading = FAILURES)]
    pub signal: Option<Signal>,
    /// Time from SIGTERM to SIGKILL after a cancel or the time limit [default: 30s]
    ///
    /// All processes of the chunk get this time. Workers allow at most two minutes, unless their
    /// settings say otherwise.
    #[arg(long, value_name = "TIME", help_heading = FAILURES)]
    pub grace: Option<Delay>,
    /// Save the files in $ZG_OUTPUT_DIR at this interval while the program runs, e.g. 10m
    ///
    /// If the worker is lost, the next attempt finds them in $ZG_PREVIOUS_DIR. Without this option,
    /// only standard output and error are saved, every 30 s.
    #[arg(long, value_name = "TIME", help_heading = FAILURES)]
    pub save_every: Option<Interval>,
    /// Outputs to keep if a chunk fails or is canceled: all, streams (stdout and stderr) or none
    /// [default: all]
    #[arg(long, value_name = "WHAT", help_heading = FAILURES)]
    pub keep: Option<Kept>,

    /// Start when other jobs have ended, e.g. 36, prepare or ok:36,any:last
    ///
    /// ok:JOB, or just JOB, waits until all chunks of JOB have finished successfully. any:JOB waits
    /// until JOB has ended in any state, and fail:JOB until it has failed. With each:JOB, each
    /// chunk waits until the chunk of JOB with the same number has finished; both jobs need the
    /// same --array. singleton waits until your earlier jobs with the same --name have ended.
    /// ok:36.2 waits only for chunk 2 of job 36. If a condition can no longer be met, the chunks
    /// that wait for it are aborted.
    #[arg(long, value_name = "LIST", value_delimiter = ',', help_heading = COMMON)]
    #[serde(deserialize_with = "value::comma_list")]
    pub after: Vec<After>,
    /// Submit the job in a held state; start it with `zg job release`
    #[arg(long, help_heading = START)]
    pub hold: bool,
    /// Defer the start by a duration, e.g. 8h, or until a local time, e.g. 16:00 or
    /// 2027-01-31T08:00
    ///
    /// A time with a zone, such as 2027-01-31T08:00:00Z, is the same on every machine.
    #[arg(long, value_name = "TIME", help_heading = START)]
    pub begin: Option<Begin>,
    /// Priority among your own jobs; higher numbers run first [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = START)]
    pub priority: Option<JobPriority>,
    /// Start before the jobs of all accounts; only for operators
    #[arg(long, help_heading = START)]
    pub urgent: bool,
    /// Accept the job even if no present worker can run it
    #[arg(long, help_heading = START)]
    pub wait_for_workers: bool,
    /// Key that makes submitting safe to repeat: the same key does not create a second job
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new(), help_heading = START)]
    pub idempotency_key: Option<String>,

    /// Amount that each chunk holds of a pool of its worker or of the cluster, e.g. matlab=1; can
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
    /// Run only on the workers with these names; that of another account is OWNER/NAME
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
    /// Use idle room beyond your limits, and give it up when another job needs it
    ///
    /// A chunk is then stopped with at most 30s of --grace. It starts again with its saved files,
    /// and uses no retry.
    #[arg(long, help_heading = WHERE)]
    pub preemptible: bool,
    /// Give each chunk this many workers at once, for MPI and the like
    ///
    /// The chunk has a member on each, with the job's --cpus, --mem and --gpus. Member 0 runs the
    /// command, and reaches the others with `mpirun` or `zg on`. Members see the files that the
    /// others write only with --cwd.
    #[arg(long, value_name = "N", help_heading = WHERE)]
    pub nodes: Option<Count>,
    /// Run the command on all members of --nodes; all must succeed
    #[arg(long, help_heading = WHERE)]
    pub on_each: bool,

    /// Directory on the worker's machine to run in [default: a new one for each chunk]
    ///
    /// For file systems that all machines share. The path may contain %{JOB}, %{CHUNK} and %%, as
    /// in --stdout.
    #[arg(long, value_name = "DIR", help_heading = MACHINE)]
    pub cwd: Option<Text>,
    /// Append standard output to a file on the worker's machine, instead of keeping it as a result
    ///
    /// The path may contain %{JOB} (the job's number), %{CHUNK} (the chunk's number) and the other
    /// placeholders of --chunk-env. Without %{CHUNK}, all chunks append to the same file.
    #[arg(long, value_name = "PATH", help_heading = MACHINE)]
    pub stdout: Option<Text>,
    /// Append standard error to a file on the worker's machine; see --stdout
    ///
    /// If the chunk is canceled, or runs out of time or memory, a line in this file says so.
    #[arg(long, value_name = "PATH", help_heading = MACHINE)]
    pub stderr: Option<Text>,
    /// Empty the files of --stdout and --stderr whenever a chunk starts
    #[arg(long, help_heading = MACHINE)]
    pub truncate: bool,
    /// Read standard input from a file on the worker's machine; the path is as for --stdout
    #[arg(long, value_name = "PATH", help_heading = MACHINE)]
    pub host_stdin: Option<Text>,
    /// Permissions that the program's new files do not get, e.g. 077 [default: as for the worker]
    #[arg(long, value_name = "MASK", help_heading = MACHINE)]
    pub umask: Option<Umask>,
    /// Show the machine's /tmp in the sandbox instead of a private one
    #[arg(long, help_heading = MACHINE)]
    pub host_tmp: bool,
    /// Run directly on the worker's machine, without a sandbox
    #[arg(long, help_heading = MACHINE)]
    pub no_sandbox: bool,

    /// Charge the job to a project of which you are a member, as OWNER/NAME if another account has
    /// created it; if the project has a fund, that pays for it
    #[arg(long, value_name = "NAME", help_heading = PAYMENT)]
    pub project: Option<AccountName>,
    /// Owner of the research protocol that pays for the job
    #[arg(long, value_name = "ACCOUNT", help_heading = PAYMENT)]
    pub protocol: Option<AccountName>,
    /// Researcher that the job is for [default: your own account]
    #[arg(long, value_name = "ACCOUNT", help_heading = PAYMENT)]
    pub researcher: Option<AccountName>,
    /// Run N copies of the job on workers of different owners, and accept the majority's output
    ///
    /// The program's output must be deterministic. Standard error is not compared. A chunk without
    /// a majority fails.
    #[arg(long, value_name = "N", help_heading = PAYMENT)]
    pub redundancy: Option<Count<2>>,
}
