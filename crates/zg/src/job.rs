//! `zg job`: list, show, await, cancel and forget jobs, and print their output.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Subcommand;
use client::quantity::{age_text, cpus_text, parse_duration_ms, size_text};
use client::reason::WaitReason;
use client::request::{Begin, MemoryLimit};
use client::{
    ChunkSelector, Connection, GraphDraft, JobSelector, Rerun, Selector, array_text, reason, shape,
};
use serde_json::{Value, json};
use wire::Cause;
use wire::change::JobStep;
use wire::record::JobRecord;
use wire::{
    Audience, ChunkRange, ChunkState, Duration, ErrorCode, JobId, JobState, UserNameError, WallTime,
};

use super::attend::Attendance;
use super::chunk;
use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::get::{self, GetOptions};
use super::logs::{self, LogOptions};
use super::output::{Output, fields, local_time, printable};
use super::reuse::Reuse;
use super::{progress, requeue, results, shell, table, timeline, wait};

#[derive(Subcommand)]
pub enum JobCommand {
    /// List jobs
    List {
        /// Include jobs that have ended
        #[arg(long)]
        all: bool,
        /// List only jobs in these states, ended or not, e.g. failed,canceled
        #[arg(long, value_name = "STATES", value_delimiter = ',', value_parser = parse_state)]
        filter: Vec<JobState>,
        /// Include the jobs of other users
        #[arg(long)]
        all_users: bool,
    },
    /// Show the details of jobs
    Info {
        /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
        job: JobSelector,
    },
    /// Wait until jobs have ended, and show their progress; fail if a chunk failed
    #[command(visible_alias = "progress")]
    Wait {
        /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
        job: JobSelector,
        /// Stop waiting after this time, and exit with code 124
        #[arg(long, value_name = "TIME", value_parser = parse_duration_ms)]
        timeout: Option<u64>,
        /// Exit with 0 even if a chunk failed
        #[arg(long)]
        ignore_failures: bool,
    },
    /// Cancel jobs
    Cancel {
        /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix; or chunks, e.g. 36.5-9
        job: Selector,
    },
    /// Submit a job, or some of its chunks, again as a new job
    ///
    /// The new job has the same command, options and stored files, and its chunks have the same numbers and rows. It
    /// starts immediately, even if the old one was held or had dependencies. With 36.failed, it also has the results of
    /// the chunks that have finished. To run them with changed files, repeat the command with --resume.
    Resubmit {
        /// A job or some of its chunks, e.g. 36, 36.failed or 36.1-3
        chunks: ChunkSelector,
        /// Also resubmit the jobs that were aborted because of this one
        #[arg(long)]
        with_dependents: bool,
        #[command(flatten)]
        attendance: Attendance,
    },
    /// Stop running chunks and start them again, as a new attempt of the same job
    ///
    /// The programs get SIGTERM. This does not count as a retry. The next attempt finds their files in
    /// $ZG_PREVIOUS_DIR.
    Requeue {
        /// A job or some of its chunks, e.g. 36, 36.1 or 36.1-3
        chunks: ChunkSelector,
    },
    /// Hold jobs: start no new chunks, but let running ones continue
    Hold {
        /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
        job: JobSelector,
    },
    /// Release held jobs
    Release {
        /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
        job: JobSelector,
    },
    /// Change jobs that have not ended
    Set {
        /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
        job: JobSelector,
        /// Priority among your own jobs; higher numbers run first
        #[arg(long, value_name = "N", allow_negative_numbers = true)]
        priority: Option<i32>,
        /// Start before the jobs of all accounts; only for operators
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        urgent: Option<bool>,
        /// Number of chunks that may run at the same time; 0 = no limit
        #[arg(long, value_name = "N")]
        running_max: Option<u32>,
        /// Defer the start by a duration, e.g. 8h, or until a local time, e.g. 16:00; 0s = start now
        #[arg(long, value_name = "TIME")]
        begin: Option<Begin>,
        /// Maximum run time of a chunk, including running ones; 0s = no limit
        #[arg(short, long, value_name = "TIME", value_parser = parse_duration_ms)]
        time_limit: Option<u64>,
        /// Memory for each chunk that starts from now on, e.g. 4GiB
        #[arg(long, value_name = "SIZE")]
        mem: Option<MemoryLimit>,
    },
    /// Print a trace of when and where a job's chunks ran, for https://ui.perfetto.dev or chrome://tracing
    Timeline {
        /// A job or some of its chunks, e.g. 36, 36.failed or 36.1-3
        chunks: ChunkSelector,
    },
    /// Print a CSV table of a job's chunks: parameters, state, time, memory and last line of output
    Table {
        /// A job or some of its chunks, e.g. 36, 36.failed or 36.1-3
        chunks: ChunkSelector,
    },
    /// Explain why a job is waiting, and summarize its failures
    Explain {
        /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
        job: JobSelector,
    },
    /// Let other users read the command, output and files of a job
    ///
    /// They can use its files as inputs, but cannot change the job or see its environment.
    Share {
        /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
        job: JobSelector,
        /// Accounts to share the job with, or `all`
        #[arg(required = true, value_parser = parse_reader)]
        accounts: Vec<Audience>,
        /// Stop sharing the job with these accounts
        #[arg(long)]
        stop: bool,
    },
    /// Delete the records of ended jobs
    ///
    /// Output files that no other job uses are deleted within a minute.
    Forget {
        /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
        job: JobSelector,
    },
    /// List the result files of a job
    Ls {
        #[command(flatten)]
        selection: results::Selection,
    },
    /// Print result files of a job
    Cat {
        #[command(flatten)]
        selection: results::Selection,
    },
    /// Copy the result files of a job to this machine
    ///
    /// For an array, each chunk has a directory. A local file is replaced only if an earlier get wrote it or it was sent
    /// to the job, and it has not changed since. Large files that are already complete are not copied again.
    Get {
        #[command(flatten)]
        selection: results::Selection,
        /// Destination [default: the name of the job, or job-NUMBER]
        directory: Option<PathBuf>,
        #[command(flatten)]
        options: GetOptions,
    },
    /// Open a shell in a running chunk, or in the files of a chunk that has ended
    ///
    /// For a running chunk, the shell has the program's files, environment and permissions, whichever machine it runs
    /// on. Otherwise the shell starts on this machine, in a copy of the chunk's files.
    Shell {
        /// A chunk, e.g. 36.1
        chunk: ChunkSelector,
        /// Use the files of this attempt [default: the last one]
        #[arg(long, value_name = "N")]
        attempt: Option<u32>,
        /// Run this command instead of a shell
        #[arg(last = true)]
        command: Vec<OsString>,
    },
    /// Print the output of chunks, including running ones
    Logs {
        /// A job or some of its chunks, e.g. 36, 36.1 or 36.1-3
        chunks: ChunkSelector,
        #[command(flatten)]
        options: LogOptions,
    },
}

impl JobCommand {
    /// The word that selects the job, if the verb changes one.
    fn word_to_change(&mut self) -> Option<&mut String> {
        match self {
            Self::Cancel {
                job: Selector::Jobs(JobSelector::One(word)),
            }
            | Self::Cancel {
                job: Selector::Chunks(ChunkSelector { job: word, .. }),
            }
            | Self::Requeue {
                chunks: ChunkSelector { job: word, .. },
            }
            | Self::Hold {
                job: JobSelector::One(word),
            }
            | Self::Release {
                job: JobSelector::One(word),
            }
            | Self::Set {
                job: JobSelector::One(word),
                ..
            }
            | Self::Share {
                job: JobSelector::One(word),
                ..
            }
            | Self::Forget {
                job: JobSelector::One(word),
            } => Some(word),
            _ => None,
        }
    }

    pub fn execute(mut self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        if let Some(word) = self.word_to_change() {
            *word = connection.job_to_change(word)?.job.to_string();
        }
        let output = &context.output;
        match self {
            Self::List {
                all,
                filter,
                all_users,
            } => list(&mut connection, output, all, &filter, all_users),
            Self::Info { job } => info(&mut connection, output, &job),
            Self::Wait {
                job,
                timeout,
                ignore_failures,
            } => wait(&mut connection, output, &job, timeout, ignore_failures),
            Self::Cancel { job } => cancel(&mut connection, output, &job),
            Self::Resubmit {
                chunks,
                with_dependents,
                attendance,
            } => {
                attendance.check(false)?;
                let graph = again(&mut connection, output, &chunks, with_dependents)?;
                attendance.submit(&mut connection, output, graph)
            }
            Self::Requeue { chunks } => requeue::execute(&mut connection, output, &chunks),
            Self::Hold { job } => change(&mut connection, output, &job, &[JobStep::Hold], "held"),
            Self::Release { job } => change(
                &mut connection,
                output,
                &job,
                &[JobStep::Release],
                "released",
            ),
            Self::Set {
                job,
                priority,
                urgent,
                running_max,
                begin,
                time_limit,
                mem,
            } => {
                let now = connection.clock().wall();
                let mut changes = Vec::new();
                changes.extend(priority.map(JobStep::SetPriority));
                changes.extend(urgent.map(JobStep::SetUrgent));
                changes.extend(
                    running_max.map(|max| JobStep::SetRunningMax((max > 0).then_some(max))),
                );
                if let Some(begin) = begin {
                    let at = begin.without_local_time()?.time(now)?;
                    changes.push(JobStep::BeginAt((at > now).then_some(at)));
                }
                changes.extend(
                    time_limit
                        .map(|limit_ms| JobStep::SetTimeLimit((limit_ms > 0).then_some(limit_ms))),
                );
                changes.extend(mem.map(|memory| JobStep::SetMemory(memory.bytes())));
                if changes.is_empty() {
                    return Err(Failure::usage("nothing to change").hint(
                        "Use --priority, --urgent, --running-max, --begin, --time-limit or --mem",
                    ));
                }
                change(&mut connection, output, &job, &changes, "changed")
            }
            Self::Timeline { chunks } => timeline::print(&mut connection, &chunks),
            Self::Explain { job } => explain(&mut connection, output, &job),
            Self::Share {
                job,
                accounts,
                stop,
            } => share(&mut connection, output, &job, &accounts, !stop),
            Self::Forget { job } => forget(&mut connection, output, &job),
            Self::Ls { selection } => results::list(&mut connection, output, &selection),
            Self::Cat { selection } => results::print(&mut connection, output, &selection),
            Self::Get {
                selection,
                directory,
                options,
            } => get::get(&mut connection, output, &selection, directory, options),
            Self::Table { chunks } => table::print(&mut connection, output, &chunks),
            Self::Shell {
                chunk,
                attempt,
                command,
            } => shell::open(&mut connection, output, &chunk, attempt, &command),
            Self::Logs { chunks, options } => {
                logs::print(&mut connection, output, &chunks, options)
            }
        }
    }
}

/// Applies changes to the selected jobs that have not ended. `verb` names the change in the output, e.g. "held".
fn change(
    connection: &mut Connection,
    output: &Output,
    selector: &JobSelector,
    changes: &[JobStep],
    verb: &str,
) -> CommandResult {
    let mut jobs = connection.select_parts(selector, matches!(selector, JobSelector::One(_)))?;
    if let Some(ended) = jobs
        .first()
        .filter(|_| jobs.iter().all(|job| job.state.is_terminal()))
    {
        return Err(Failure::new(
            ErrorCode::InvalidRequest,
            format!("job {} has already ended", ended.number),
        )
        .exit(1));
    }
    jobs.retain(|job| !job.state.is_terminal());
    for job in &mut jobs {
        for change in changes {
            connection.change_job(job.job, *change)?;
        }
        *job = connection.job_by_id(job.job)?;
    }
    let (key, value) = one_or_all(
        selector,
        jobs.iter().map(shape::job).map(Value::from).collect(),
    );
    output.value(key, value, || {
        jobs.iter()
            .map(|job| format!("job {} {verb}\n", job.number))
            .collect()
    });
    Ok(0)
}

fn explain(connection: &mut Connection, output: &Output, selector: &JobSelector) -> CommandResult {
    let (mut values, mut texts) = (Vec::new(), Vec::new());
    for job in connection.select_parts(selector, matches!(selector, JobSelector::One(_)))? {
        let (reason, failures) = (connection.wait_reason(&job)?, connection.failures(&job)?);
        let reuse = Reuse::of(connection, &job)?;
        let mut value: serde_json::Value =
            shape::explanation(&job, reason.as_ref(), &failures).into();
        if let Some(reuse) = &reuse {
            value["reuse"] = reuse.json();
        }
        let difference = super::difference::of_job(connection, &job)?;
        if let Some(difference) = &difference {
            value["difference"] = difference.as_str().into();
        }
        values.push(value);
        let why = reason.as_ref().map_or_else(String::new, |reason| {
            format!(": {}", printable(reason.text.as_bytes()))
        });
        let verb = if job.state.is_terminal() { "" } else { "is " };
        let mut text = format!("job {} {verb}{}{why}\n", job.number, job.state);
        for line in reason.iter().flat_map(WaitReason::details) {
            text += &format!("  {}\n", printable(line.as_bytes()));
        }
        text.extend(reuse.map(|reuse| reuse.text() + "\n"));
        let table = if failures.is_empty() {
            None
        } else {
            connection.table_of(&job).ok()
        }
        .unwrap_or_default();
        for group in failures {
            let (chunk, line) = group.example;
            let chunk = progress::chunk_name(&table, chunk);
            let line = if line.is_empty() {
                String::new()
            } else {
                format!(": {}", printable(line.as_bytes()))
            };
            text += &format!(
                "{} failed with {}, e.g. chunk {chunk}{line}\n",
                group.count, group.cause
            );
            if group.cause == Cause::WorkerEnded.word() {
                text += &format!("  {}\n", progress::WORKER_ENDED);
            } else if let Some(worker) = group.only_worker.map(|name| printable(name.as_bytes())) {
                text += &format!(
                    "  all of them on {worker}, which finished none; to avoid it: --exclude-node {worker}\n"
                );
            }
        }
        text.extend(difference.map(|difference| difference + "\n"));
        if job.state.is_terminal() && job.counts.failed > 0 {
            let command = format!("zg job resubmit {}.failed --with-dependents", job.number);
            text += &format!(
                "to rerun the failed chunks and the jobs that depend on them: {command}\n"
            );
            text += "to rerun them after you have changed a file: the same command with --resume\n";
        }
        texts.push(text);
    }
    let (key, value) = one_or_all(selector, values);
    output.value(key, value, || texts.concat());
    Ok(0)
}

fn parse_reader(text: &str) -> Result<Audience, UserNameError> {
    if text == "all" {
        Ok(Audience::Everybody)
    } else {
        text.parse().map(Audience::Account)
    }
}

fn share(
    connection: &mut Connection,
    output: &Output,
    selector: &JobSelector,
    accounts: &[Audience],
    is_shared: bool,
) -> CommandResult {
    let jobs = connection.select_parts(selector, true)?;
    let mut changed = 0;
    for job in &jobs {
        for account in accounts {
            changed += u64::from(connection.share_job(job.job, *account, is_shared)?);
        }
    }
    output.value("changed", changed.into(), || {
        let name = |reader: &Audience| match reader {
            Audience::Everybody => "all users".to_owned(),
            Audience::Account(account) => account.to_string(),
        };
        let names: Vec<String> = accounts.iter().map(name).collect();
        let verb = if is_shared {
            "can read"
        } else {
            "can no longer read"
        };
        jobs.iter()
            .map(|job| format!("{} {verb} job {}\n", names.join(", "), job.number))
            .collect()
    });
    Ok(0)
}

fn list(
    connection: &mut Connection,
    output: &Output,
    all: bool,
    filter: &[JobState],
    all_users: bool,
) -> CommandResult {
    let mut jobs = connection.jobs_of(all || !filter.is_empty(), all_users)?;
    if !filter.is_empty() {
        jobs.retain(|job| filter.contains(&job.state));
    }
    if jobs.is_empty() && !all && filter.is_empty() {
        output.note("no job is waiting or running. See: zg job list --all");
    }
    // Building the JSON of many jobs takes longer than all the rest.
    let value = if output.is_json() {
        jobs.iter().map(shape::job).collect()
    } else {
        Value::Null
    };
    output.value("jobs", value, || {
        let now = connection.clock().wall();
        // One line for each graph. `zg job info` shows its jobs.
        let numbers: std::collections::BTreeSet<u64> = jobs.iter().map(|job| job.number).collect();
        let is_listed = |job: &&JobRecord| job.graph.is_none_or(|graph| !numbers.contains(&graph));
        let jobs: Vec<&JobRecord> = jobs.iter().filter(is_listed).collect();
        let mut rows: Vec<Vec<String>> = jobs.iter().map(|job| list_row(job, now)).collect();
        let mut headers = LIST_HEADERS.to_vec();
        if all_users {
            headers.insert(1, "OWNER");
            rows.iter_mut()
                .zip(&jobs)
                .for_each(|(row, job)| row.insert(1, shape::owner(job).unwrap_or_default()));
        }
        output.fitted_table(&headers, &rows, LIST_EXPENDABLE)
    });
    Ok(0)
}

/// The columns of `list_row`.
pub const LIST_HEADERS: &[&str] = &[
    ">JOB",
    "NAME",
    "STATE",
    ">CHUNKS",
    ">RUNNING",
    ">ENDED",
    ">FAILED",
    "SUBMITTED",
    ">TIME",
    "COMMAND",
];

/// The columns that a narrow terminal lacks, the least important first.
pub const LIST_EXPENDABLE: &[&str] = &[
    "SUBMITTED",
    "RUNNING",
    "ENDED",
    "TIME",
    "FAILED",
    "NAME",
    "CHUNKS",
];

pub fn list_row(job: &JobRecord, now: WallTime) -> Vec<String> {
    let counts = &job.counts;
    let end = job.finished_at.unwrap_or(now);
    let run_time = job
        .started_at
        .map(|start| age_text(end.0.saturating_sub(start.0) / 1_000));
    let number = |number: u64| number.to_string();
    vec![
        number(job.number),
        printable(&job.name),
        job.state.word().into(),
        number(counts.total()),
        number(counts.running),
        number(counts.ended()),
        number(counts.failed),
        local_time(job.submitted_at),
        run_time.unwrap_or_else(|| "-".into()),
        printable(&job.command),
    ]
}

fn info(connection: &mut Connection, output: &Output, selector: &JobSelector) -> CommandResult {
    let jobs = connection.select_jobs(selector, true)?;
    let (mut values, mut texts) = (Vec::new(), Vec::new());
    for job in &jobs {
        let spec = connection.request_of(job)?.map(|request| request.to_json());
        let mut text = info_text(output, job);
        let options = spec.iter().flatten().filter(|(_, value)| *value != "");
        // `info_text` has already printed these options.
        let is_new = |name: &str| {
            !matches!(
                name,
                "name" | "command" | "array" | "cpus" | "mem" | "priority" | "after" | "urgent"
            )
        };
        for (name, value) in options.filter(|(name, _)| is_new(name)) {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), |text| printable(text.as_bytes()));
            text += &format!("{name:<11} {value}\n");
        }
        if job.num_jobs.is_some() {
            let now = connection.clock().wall();
            let rows: Vec<Vec<String>> = connection
                .jobs_in(job)?
                .iter()
                .map(|job| list_row(job, now))
                .collect();
            text += &format!("\n{}", output.table(LIST_HEADERS, &rows));
        }
        texts.push(text);
        let mut value = Value::from(shape::job(job));
        value["spec"] = spec.into();
        values.push(value);
    }
    let (key, value) = one_or_all(selector, values);
    output.value(key, value, || texts.join("\n"));
    Ok(0)
}

/// The JSON key and value of the selected jobs: one object for a single job, else a list.
fn one_or_all(selector: &JobSelector, mut values: Vec<Value>) -> (&'static str, Value) {
    match selector {
        JobSelector::One(_) => ("job", values.pop().unwrap_or_default()),
        JobSelector::Numbers(_) | JobSelector::All => ("jobs", values.into()),
    }
}

fn info_text(output: &Output, job: &JobRecord) -> String {
    let counts = &job.counts;
    let is_graph = job.num_jobs.is_some();
    let number = |number: u64| number.to_string();
    let after: Vec<String> = job.after.iter().map(ToString::to_string).collect();
    let tags: Vec<String> = job
        .tags
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let reason = reason::logged_reason(job).map(|reason| reason.text);
    let lines = [
        (
            if is_graph { "graph" } else { "job" },
            Some(number(job.number)),
        ),
        ("id", Some(job.job.to_string())),
        ("name", Some(printable(&job.name))),
        (
            "tags",
            (!tags.is_empty()).then(|| printable(tags.join(", ").as_bytes())),
        ),
        ("state", Some(output.state(job.state.word(), 0))),
        ("reason", reason),
        ("after", (!after.is_empty()).then(|| after.join(", "))),
        ("command", Some(printable(&job.command))),
        ("array", (!is_graph).then(|| array_text(&job.array))),
        ("cpus", (!is_graph).then(|| cpus_text(job.cpus_milli))),
        ("memory", job.control.memory.map(size_text)),
        (
            "priority",
            (job.control.priority != 0).then(|| job.control.priority.to_string()),
        ),
        ("urgent", job.control.is_urgent.then(|| "true".into())),
        ("chunks", Some(number(counts.total()))),
        ("  waiting", Some(number(counts.waiting))),
        ("  running", Some(number(counts.running))),
        ("  finished", Some(number(counts.finished))),
        ("  failed", Some(number(counts.failed))),
        ("  canceled", Some(number(counts.canceled))),
        ("  aborted", Some(number(counts.aborted))),
        ("submitted", Some(local_time(job.submitted_at))),
        (
            "started",
            Some(local_time(job.started_at.unwrap_or_default())),
        ),
        (
            "finished",
            Some(local_time(job.finished_at.unwrap_or_default())),
        ),
        ("project", job.project.map(|project| project.to_string())),
        ("usage", client::usage::summary(&job.used)),
        (
            "cost",
            (job.used.cost_nanos > 0).then(|| client::usage::cost_text(job.used.cost_nanos)),
        ),
        ("reused", job.reused.map(|count| format!("{count} chunks"))),
        (
            "lost files",
            (job.files_lost != 0).then(|| format!("{}. See: zg file fsck", job.files_lost)),
        ),
    ];
    fields(
        &lines
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect::<Vec<_>>(),
    )
}

fn wait(
    connection: &mut Connection,
    output: &Output,
    selector: &JobSelector,
    timeout_ms: Option<u64>,
    ignore_failures: bool,
) -> CommandResult {
    let deadline =
        timeout_ms.map(|timeout| connection.clock().now() + Duration::from_millis(timeout));
    let jobs = connection.select_jobs(selector, false)?;
    let mut ended = Vec::new();
    for job in jobs {
        let record = wait::wait_all(connection, output, &job, deadline)?;
        wait::summarize(connection, output, &record, None);
        ended.push(record);
    }
    if output.is_json() {
        let (key, value) = one_or_all(
            selector,
            ended.iter().map(shape::job).map(Value::from).collect(),
        );
        output.value(key, value, String::new);
    }
    wait::report_ended(output, &ended, ignore_failures)
}

fn cancel(connection: &mut Connection, output: &Output, selector: &Selector) -> CommandResult {
    let mut ranges: Vec<(JobRecord, ChunkRange)> = Vec::new();
    let named = match selector {
        Selector::Jobs(jobs) => {
            let all = |job: JobRecord| (job, ChunkRange::new(0, u32::MAX));
            // Cancel the newest job first. Otherwise, canceling a job could start a later job that waits for it to end.
            ranges.extend(
                connection
                    .select_parts(jobs, false)?
                    .into_iter()
                    .rev()
                    .map(all),
            );
            jobs.clone()
        }
        Selector::Chunks(chunks) => {
            let job = connection.job(&chunks.job)?;
            let selected = match (&chunks.chunks, chunks.state) {
                // Do not fetch the chunk records: there may be many.
                (Some(numbers), None) if numbers.count() > 1 => job.array.positions(numbers),
                _ => chunk::select(connection, &job, chunks)?
                    .iter()
                    .map(|it| ChunkRange::one(it.chunk))
                    .collect(),
            };
            if selected.is_empty() {
                let message = format!(
                    "job {} has no such chunks; its array is {}",
                    job.number,
                    array_text(&job.array)
                );
                return Err(Failure::new(ErrorCode::NotFound, message));
            }
            ranges.extend(selected.ranges().map(|range| (job.clone(), range)));
            JobSelector::One(chunks.job.clone())
        }
    };
    let each: Vec<(JobId, ChunkRange)> = ranges
        .iter()
        .map(|(job, range)| (job.job, *range))
        .collect();
    let mut canceled: Vec<(JobRecord, u64)> = Vec::new();
    for ((job, _), count) in ranges.into_iter().zip(connection.cancel_each(&each)?) {
        match canceled.last_mut() {
            Some((last, sum)) if last.job == job.job => *sum += count,
            _ => canceled.push((job, count)),
        }
    }
    canceled.reverse();
    if canceled.is_empty() {
        output.note("no job is waiting or running: nothing to cancel");
    }
    let values = canceled
        .iter()
        .map(|(job, count)| canceled_json(job, *count))
        .collect();
    let (key, value) = one_or_all(&named, values);
    output.value(key, value, || {
        let line = |(job, count): &(JobRecord, u64)| match count {
            // The job has ended in the meantime, perhaps because it depended on another canceled job.
            0 => format!("job {}: nothing to cancel\n", job.number),
            1 => format!("job {}: 1 chunk canceled\n", job.number),
            _ => format!("job {}: {count} chunks canceled\n", job.number),
        };
        canceled.iter().map(line).collect()
    });
    Ok(0)
}

/// Builds the jobs that `zg job resubmit` submits.
fn again(
    connection: &mut Connection,
    output: &Output,
    selector: &ChunkSelector,
    with_dependents: bool,
) -> Result<GraphDraft, Failure> {
    let job = connection.job(&selector.job)?;
    let is_whole = selector.chunks.is_none() && selector.state.is_none();
    let chunks = if is_whole {
        Vec::new()
    } else {
        chunk::select(connection, &job, selector)?
    };
    let chunks: Vec<u32> = chunks.iter().map(|chunk| chunk.chunk).collect();
    let rerun = match selector.state {
        _ if is_whole => Rerun::All,
        None | Some(ChunkState::Finished) => Rerun::Only(&chunks),
        Some(_) => Rerun::Repair(&chunks),
    };
    let graph = connection.again(&job, rerun, with_dependents)?;
    let (number, others) = (job.number, job.counts.total() - job.counts.finished);
    if matches!(rerun, Rerun::Repair(_)) {
        output.note(&format!(
            "zg: this runs the files of job {number} again; for your changes, repeat its command with --resume"
        ));
        match connection.can_resume(&job, &graph.jobs[0])? {
            Err(why) if graph.resumed.is_empty() => output.note(&format!(
                "zg: the new job lacks the other results of job {number}: {why}"
            )),
            _ if others > chunks.len() as u64 => {
                output.note("zg: its other unfinished chunks do not run, and count as canceled")
            }
            _ => {}
        }
    }
    Ok(graph)
}

fn forget(connection: &mut Connection, output: &Output, selector: &JobSelector) -> CommandResult {
    let mut jobs = connection.select_parts(selector, true)?;
    // `all` means all ended jobs. A job that was named and has not ended is an error.
    if matches!(selector, JobSelector::All) {
        jobs.retain(|job| job.state.is_terminal());
    }
    if let Some(live) = jobs.iter().find(|job| !job.state.is_terminal()) {
        let message = format!("job {} has not ended; no job was forgotten", live.number);
        let hint = format!("Cancel it first: zg job cancel {}", live.number);
        return Err(Failure::new(ErrorCode::InvalidRequest, message)
            .exit(1)
            .hint(hint));
    }
    for job in &jobs {
        connection.forget_job(job.job)?;
    }
    let values = jobs
        .iter()
        .map(|job| json!({ "id": job.job.to_string(), "number": job.number }))
        .collect();
    let (key, value) = one_or_all(selector, values);
    output.value(key, value, || {
        jobs.iter()
            .map(|job| format!("job {} forgotten\n", job.number))
            .collect()
    });
    Ok(0)
}

fn canceled_json(job: &JobRecord, count: u64) -> Value {
    json!({ "id": job.job.to_string(), "number": job.number, "canceled": count })
}

fn parse_state(word: &str) -> Result<JobState, String> {
    let words = || {
        JobState::ALL
            .iter()
            .map(|state| state.word())
            .collect::<Vec<_>>()
            .join(", ")
    };
    JobState::from_word(word).ok_or_else(|| format!("expected one of {}", words()))
}
