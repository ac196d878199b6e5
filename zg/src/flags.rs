//! The flags of a job in `zg submit`, `zg run` and the `#ZG` lines of a script.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::SINGLETON;
use client::definition::{parse_retry_on, parse_signal};
use client::quantity::{parse_cpus_milli, parse_duration_ms, parse_size, parse_wait_ms};
use wire::job::{EarlySignal, RetryOn};
use wire::{AccountId, ArraySpec, DependencyKind, Keep};

use super::flag_value::begin_ms;

#[derive(Args, Clone, Default)]
pub struct JobFlags {
    /// Name of the job
    #[arg(short = 'J', long)]
    pub name: Option<OsString>,
    /// Run one chunk for each number, e.g. 1-1000, 1-1000:2 or 1,3,5-8
    ///
    /// Add %N to run at most N chunks at the same time, e.g. 1-1000%50.
    #[arg(short, long, value_name = "LIST", allow_hyphen_values = true, value_parser = ArraySpec::parse)]
    pub array: Option<ArraySpec>,
    /// Run one chunk for each line of a file; $ZG_ENTRY contains the line
    ///
    /// FILE can be - for standard input.
    #[arg(long, value_name = "FILE")]
    pub each_line: Option<PathBuf>,
    /// Replace STR in the arguments with the line of --each-line, or else with the chunk's number
    ///
    /// As in xargs. STR is also replaced in --input, once for each chunk: `-I {} --input {}` sends the files that the
    /// lines name, and every chunk finds them under the same relative paths. Without this option, arguments reach the
    /// program as they were typed.
    #[arg(short = 'I', long, value_name = "STR", value_parser = NonEmptyStringValueParser::new())]
    pub replace: Option<String>,
    /// File for the program's standard input: a local path, or the UUID of a stored file
    ///
    /// If FILE is -, the standard input of this command is used. It is read to its end before the job starts, and every
    /// chunk gets all of it.
    #[arg(long, value_name = "FILE")]
    pub stdin: Option<OsString>,
    /// Append standard output to a file on the worker's machine, instead of keeping it as a result
    ///
    /// The path may contain %{JOB} (the job's number), %{CHUNK} (the chunk's number) and the other placeholders of
    /// --chunk-env. Without %{CHUNK}, all chunks append to the same file.
    #[arg(long, value_name = "PATH")]
    pub stdout: Option<PathBuf>,
    /// Append standard error to a file on the worker's machine; see --stdout
    #[arg(long, value_name = "PATH")]
    pub stderr: Option<PathBuf>,
    /// Container image to run the command in
    ///
    /// An archive from `docker save`, or the UUID of a stored one. Without COMMAND, the image's own command runs. The
    /// container has no network.
    #[arg(long, value_name = "FILE")]
    pub image: Option<OsString>,
    /// Directory on the worker's machine to run in [default: a new one for each chunk]
    ///
    /// For file systems that all machines share. The path may contain %{JOB}, %{CHUNK} and %%, as in --stdout.
    #[arg(long, value_name = "DIR")]
    pub cwd: Option<PathBuf>,
    /// Run directly on the worker's machine, without a sandbox
    #[arg(long)]
    pub no_sandbox: bool,
    /// Show the machine's /tmp in the sandbox instead of a private one
    #[arg(long)]
    pub host_tmp: bool,
    /// Set an environment variable; without a value, copy it from this shell
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub env: Vec<OsString>,
    /// Set an environment variable that differs for each chunk, e.g. SEED=7%{CHUNK}
    ///
    /// The value may contain %{JOB}, %{CHUNK}, %{ATTEMPT}, %{RESTARTS} (the attempt minus 1), and %{NODE}, the name of
    /// the worker. %{CHUNK:4} is padded with zeros to four digits, and %% is a percent sign.
    #[arg(long, value_name = "NAME=VALUE")]
    pub chunk_env: Vec<OsString>,
    /// CPUs that each chunk needs, e.g. 2 or 0.5 [default: 1]
    #[arg(short, long, value_name = "N", value_parser = parse_cpus_milli)]
    pub cpus: Option<u32>,
    /// Memory that each chunk needs, e.g. 4GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    pub mem: Option<u64>,
    /// Maximum run time of a chunk, e.g. 90s, 1h30m or HH:MM:SS
    #[arg(short, long, value_name = "TIME", value_parser = parse_positive_time)]
    pub time_limit: Option<u64>,
    /// Send a signal to the program some time before its time limit, e.g. USR1@60s
    ///
    /// The program can then save its state. With children:USR1@60s, its child processes get the signal instead. The
    /// signal is sent only if the time limit is longer than the given time. Cannot be used with --image.
    #[arg(long, value_name = "SIGNAL@TIME", value_parser = parse_signal)]
    pub signal: Option<EarlySignal>,
    /// Priority of the job; higher numbers run first [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub priority: Option<i32>,
    /// Number of times to retry a failed chunk [default: 0]
    #[arg(long, value_name = "N")]
    pub retries: Option<u32>,
    /// Delay before the first retry; doubles with each retry [default: 1s]
    #[arg(long, value_name = "TIME", value_parser = parse_wait_ms)]
    pub retry_wait: Option<u64>,
    /// Failures to retry: exit, exit=CODE, signal, oom, timeout, input_missing [default: all]
    #[arg(long, value_name = "CAUSES", value_parser = parse_retry_on)]
    pub retry_on: Option<RetryOn>,
    /// Fail a chunk after it has lost its worker this many times [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub crash_limit: Option<u32>,
    /// Abort the job when more than N chunks have failed
    #[arg(long, value_name = "N")]
    pub max_fails: Option<u32>,
    /// Run N copies of the job on workers of different owners, and accept the majority's output
    ///
    /// The program's output must be deterministic. Standard error is not compared. A chunk without a majority fails.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    pub redundancy: Option<u32>,
    /// Start when other jobs have ended, e.g. 36 or ok:36,any:last
    ///
    /// ok:JOB, or just JOB, waits until all chunks of JOB have finished successfully. any:JOB waits until JOB has ended
    /// in any state, and fail:JOB until it has failed. With each:JOB, each chunk waits until the chunk of JOB with the
    /// same number has finished; both jobs need the same --array. singleton waits until your earlier jobs with the same
    /// --name have ended. If a condition can no longer be met, the chunks that wait for it are aborted.
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse_after)]
    pub after: Vec<AfterJob>,
    /// Submit the job in a held state; start it with `zg job release`
    #[arg(long)]
    pub hold: bool,
    /// Defer the start by a duration, e.g. 8h, or until a local time, e.g. 16:00 or 2027-01-31T08:00
    #[arg(long, value_name = "TIME", value_parser = begin_ms)]
    pub begin: Option<u64>,
    /// Owner of the research protocol that pays for the job; requires --time-limit
    #[arg(long, value_name = "ACCOUNT")]
    pub protocol: Option<AccountId>,
    /// Researcher that the job is for [default: your own account]
    #[arg(long, value_name = "ACCOUNT")]
    pub researcher: Option<AccountId>,
    /// File or directory that each chunk finds in its working directory; can be repeated
    ///
    /// SRC is a local path, the UUID of a stored file, or a quoted pattern such as '*.csv'. DST is the path that the
    /// program uses [default: the name of SRC]; for a pattern, DST is the directory in which the files appear.
    /// $ZG_INPUT_DIR contains the same files, read-only.
    ///
    /// job:JOB, job:JOB.CHUNK and job:JOB/PATH select results of another job, as listed by `zg job ls`. If DST is `.`,
    /// the results are placed directly in the working directory. A quoted pattern such as 'job:JOB/*/part.txt'
    /// concatenates the files in chunk order.
    ///
    /// If the other job has not ended, this one waits for it. 'job:JOB.%{CHUNK}' selects the results of the chunk with
    /// the same number: each chunk starts when its counterpart has finished, as with --after each:JOB.
    #[arg(long, value_name = "SRC[:DST]")]
    pub input: Vec<OsString>,
    /// Fetch all inputs completely, instead of only the parts that are read
    #[arg(long)]
    pub prefetch: bool,
    /// Run nothing: each chunk succeeds as soon as it could start
    #[arg(long)]
    pub noop: bool,
    /// Files to keep from the working directory, e.g. '*.txt'; can be repeated
    ///
    /// A chunk fails if a pattern matches no file. `zg --json chunk list` shows the UUIDs of the stored files.
    #[arg(long, value_name = "GLOB")]
    pub output: Vec<OsString>,
    /// Save the files in $ZG_OUTPUT_DIR at this interval while the program runs, e.g. 10m
    ///
    /// If the worker is lost, the next attempt finds them in $ZG_PREVIOUS_DIR. Without this option, only standard
    /// output and error are saved, every 30 s.
    #[arg(long, value_name = "TIME", value_parser = parse_positive_time)]
    pub save_every: Option<u64>,
    /// Time from SIGTERM to SIGKILL after a cancel or the time limit [default: 30s]
    ///
    /// All processes of the chunk get this time. Workers allow at most two minutes, unless their settings say otherwise.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_ms)]
    pub grace: Option<u64>,
    /// Outputs to keep if a chunk fails or is canceled: all, streams (stdout and stderr) or none [default: all]
    #[arg(long, value_name = "WHAT", value_parser = parse_keep)]
    pub keep: Option<Keep>,
    /// Key that makes submitting safe to repeat: the same key does not create a second job
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub idempotency_key: Option<String>,
}

/// A dependency on another job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AfterJob {
    pub kind: DependencyKind,
    /// A job selector that the masters resolve: a number, `last`, or the beginning of a UUID.
    pub job: String,
}

fn parse_after(text: &str) -> Result<AfterJob, String> {
    if text == SINGLETON {
        return Ok(AfterJob { kind: DependencyKind::Any, job: text.into() });
    }
    let (kind, job) = text.split_once(':').unwrap_or(("ok", text));
    let kind = DependencyKind::from_word(kind)
        .ok_or_else(|| format!("unknown condition '{kind}': expected ok, any, fail or each, e.g. ok:36"))?;
    match job.parse() {
        Ok(client::JobSelector::One(job)) => Ok(AfterJob { kind, job }),
        _ => Err(format!("'{job}' is not a single job: expected a number, last, or the beginning of a UUID")),
    }
}

impl JobFlags {
    /// Merges these flags with those of a script. `self` takes precedence; the values of repeatable flags are combined.
    pub fn over(self, script: JobFlags) -> JobFlags {
        let added = |script: Vec<OsString>, own: Vec<OsString>| [script, own].concat();
        JobFlags {
            name: self.name.or(script.name),
            array: self.array.or(script.array),
            each_line: self.each_line.or(script.each_line),
            replace: self.replace.or(script.replace),
            stdin: self.stdin.or(script.stdin),
            stdout: self.stdout.or(script.stdout),
            stderr: self.stderr.or(script.stderr),
            image: self.image.or(script.image),
            cwd: self.cwd.or(script.cwd),
            no_sandbox: self.no_sandbox || script.no_sandbox,
            host_tmp: self.host_tmp || script.host_tmp,
            env: added(script.env, self.env),
            chunk_env: added(script.chunk_env, self.chunk_env),
            cpus: self.cpus.or(script.cpus),
            mem: self.mem.or(script.mem),
            time_limit: self.time_limit.or(script.time_limit),
            signal: self.signal.or(script.signal),
            priority: self.priority.or(script.priority),
            retries: self.retries.or(script.retries),
            retry_wait: self.retry_wait.or(script.retry_wait),
            retry_on: self.retry_on.or(script.retry_on),
            crash_limit: self.crash_limit.or(script.crash_limit),
            max_fails: self.max_fails.or(script.max_fails),
            redundancy: self.redundancy.or(script.redundancy),
            after: [script.after, self.after].concat(),
            hold: self.hold || script.hold,
            begin: self.begin.or(script.begin),
            protocol: self.protocol.or(script.protocol),
            researcher: self.researcher.or(script.researcher),
            input: added(script.input, self.input),
            prefetch: self.prefetch || script.prefetch,
            noop: self.noop || script.noop,
            output: added(script.output, self.output),
            save_every: self.save_every.or(script.save_every),
            grace: self.grace.or(script.grace),
            keep: self.keep.or(script.keep),
            idempotency_key: self.idempotency_key.or(script.idempotency_key),
        }
    }
}

/// Smallest memory limit, in bytes. The process that launches the program needs this much.
const MEMORY_MIN: u64 = 4 << 20;

pub fn parse_memory(text: &str) -> Result<u64, String> {
    match parse_size(text).map_err(|error| error.to_string())? {
        ..MEMORY_MIN => Err("no program can start with less than 4 MiB. Without a unit, the number is in bytes".into()),
        size => Ok(size),
    }
}

/// Parses a duration, and returns milliseconds. Zero is refused, because a request uses it for "no limit".
fn parse_positive_time(text: &str) -> Result<u64, String> {
    match parse_duration_ms(text) {
        Ok(0) => Err("must be positive; to disable it, omit the option".into()),
        Ok(limit) => Ok(limit),
        Err(error) => Err(error.to_string()),
    }
}

fn parse_keep(text: &str) -> Result<Keep, String> {
    Keep::from_word(text).ok_or_else(|| format!("unknown value '{text}': expected all, streams or none"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_can_follow_another_one() {
        let after = |kind, job: &str| Ok(AfterJob { kind, job: job.into() });
        assert_eq!(parse_after("36"), after(DependencyKind::Ok, "36"));
        assert_eq!(parse_after("each:last"), after(DependencyKind::Each, "last"));
        assert!(parse_after("later:3").is_err_and(|error| error.contains("'later'")));
        for text in ["1-3", "any:all", "", "ok:"] {
            assert!(parse_after(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_time_limit_is_not_zero() {
        assert_eq!(parse_positive_time("500ms"), Ok(500));
        for text in ["0s", "0ms", "00:00:00", "0.0001s"] {
            assert!(parse_positive_time(text).is_err_and(|error| error.contains("must be positive")), "{text}");
        }
    }

    #[test]
    fn the_command_line_takes_precedence_over_the_script_and_lists_add_up() {
        let script = JobFlags { cpus: Some(2000), priority: Some(1), env: vec!["A=1".into()], ..JobFlags::default() };
        let line = JobFlags { cpus: Some(500), env: vec!["B=2".into()], ..JobFlags::default() };
        let flags = line.over(script);
        assert_eq!((flags.cpus, flags.priority), (Some(500), Some(1)));
        assert_eq!(flags.env, ["A=1", "B=2"]);
    }
}
