//! `scancel`, `scontrol` and `sacctmgr`: change jobs, and answer questions about the cluster.

use std::ffi::OsString;

use clap::Parser;
use client::report::Failure;
use client::request::signal_number;
use client::{ChunkSelector, ClientError, Connection};
use terminal::context::CommandResult;
use terminal::job::requeue;
use terminal::output::{eprint, print, print_failure};
use wire::change::JobStep;
use wire::record::{ChunkRecord, JobRecord};
use wire::{ChunkRange, ErrorCode, JobId, Role, SignalTarget, WallTime};

use crate::format::{FormatPiece, line, of_names};
use crate::id::{SlurmId, parse_list};
use crate::place::hosts;
use crate::queue::{Choice, check_cluster, parsed};
use crate::request::size;
use crate::row::{
    PENDING, RUNNING, Row, RowFilter, STATES, Style, add_requests, parse_states, read,
};
use crate::time::{next_moment, time_limit};
use crate::{CLUSTER, Context, PARTITION, QOS, user_name};

pub const CONTROLS: &str = "show job|hostnames|partition|node|config, update, hold, release, requeue, write batch_script and ping";
pub const SACCTMGR_USAGE: &str =
    "Usage: sacctmgr [-n] [-P] show user|association|account|cluster|qos [format=FIELDS]";

/// The only signal with which Slurm cancels a job. It sends all others, and the job may go on.
const CANCELING_SIGNAL: [&str; 2] = ["KILL", "9"];

/// Cancel jobs, or send them a signal
#[derive(Parser)]
#[command(
    name = "scancel",
    no_binary_name = true,
    disable_help_flag = true,
    infer_long_args = true
)]
pub struct ScancelCommand {
    #[command(flatten)]
    choice: Choice,
    /// Send this signal to the steps of the jobs, instead of canceling them
    #[arg(short, long)]
    signal: Option<String>,
    /// Signal only the script
    #[arg(short, long)]
    batch: bool,
    /// Signal the script and all that it has started
    #[arg(short, long)]
    full: bool,
    #[arg(short = 'Q', long = "quiet")]
    quiet: bool,
    ids: Vec<String>,
}

pub fn scancel(context: &Context, words: Vec<OsString>) -> CommandResult {
    let command = parsed::<ScancelCommand>(words)?;
    let is_canceling =
        |name: &&String| CANCELING_SIGNAL.contains(&name.to_uppercase().trim_start_matches("SIG"));
    let signal = command
        .signal
        .as_ref()
        .filter(|name| !is_canceling(name))
        .map(|name| {
            let wrong = || {
                Failure::usage(format!(
                    "--signal {name} is not supported, so nothing was done"
                ))
            };
            signal_number(name).ok_or_else(|| {
                wrong().hint("Use a signal that a program can handle, such as USR1 or TERM")
            })
        });
    let signal = signal.transpose()?;
    command.choice.check_exact(&command.ids)?;
    let ids = command.choice.ids(&command.ids)?;
    let states = command
        .choice
        .states
        .as_deref()
        .map(parse_states)
        .transpose()?;
    if ids.is_empty() && !command.choice.is_narrow() && states.is_none() {
        return Err(Failure::usage("no job identification provided")
            .hint("E.g. scancel 12, or scancel --me"));
    }
    let mut connection = context.connect()?;
    if let Some(signal) = signal {
        return send_signal(&mut connection, &command, ids, signal);
    }
    let mut exit = 0;
    if states.is_none() && !command.choice.is_narrow() {
        check_cluster(command.choice.clusters.as_deref())?;
        for id in &ids {
            if !cancel(&mut connection, id)? {
                exit = 1;
                if !command.quiet {
                    eprint(&format!(
                        "scancel: error: Kill job error on job id {}: Invalid job id specified\n",
                        id.job
                    ));
                }
            }
        }
        return Ok(exit);
    }
    let jobs = command.choice.jobs(&mut connection, &ids, false)?;
    let states = states.unwrap_or(vec![PENDING, RUNNING]);
    let rows = command.choice.rows(
        &mut connection,
        jobs,
        &RowFilter {
            ids,
            states,
            each: true,
        },
    )?;
    let ranges: Vec<(JobId, ChunkRange)> =
        rows.iter().map(|row| (row.job.job, row.range())).collect();
    connection.cancel_each(&ranges)?;
    Ok(exit)
}

fn send_signal(
    connection: &mut Connection,
    command: &ScancelCommand,
    ids: Vec<SlurmId>,
    signal: u8,
) -> CommandResult {
    let target = match (command.full, command.batch) {
        (true, _) => SignalTarget::All,
        (false, true) => SignalTarget::Program,
        (false, false) => SignalTarget::Steps,
    };
    let jobs = command.choice.jobs(connection, &ids, false)?;
    let states = command
        .choice
        .states
        .as_deref()
        .map_or(Ok(vec![PENDING, RUNNING]), parse_states)?;
    let rows = command.choice.rows(
        connection,
        jobs,
        &RowFilter {
            ids: ids.clone(),
            states,
            each: true,
        },
    )?;
    let mut reached = Vec::new();
    for rows in rows.chunk_by(|one, other| one.job.job == other.job.job) {
        let job = &rows[0].job;
        let selected: std::collections::BTreeSet<Option<u64>> =
            rows.iter().map(Row::element).collect();
        let is_selected = |chunk: &ChunkRecord| {
            selected.contains(&None) || selected.contains(&Some(job.array.number(chunk.chunk)))
        };
        let chunks: Vec<ChunkRecord> = connection
            .chunks(job.job)?
            .into_iter()
            .filter(is_selected)
            .collect();
        // The command of a job that `srun` has submitted is its step.
        let is_step = target == SignalTarget::Steps
            && connection
                .definition(job)?
                .spec
                .command
                .environment
                .contains_key(&b"SLURM_STEP_ID"[..]);
        if connection.signal(
            job.job,
            &chunks,
            signal,
            if is_step { SignalTarget::All } else { target },
        )? > 0
        {
            reached.push(job.number);
        }
    }
    match ids.iter().find(|id| !reached.contains(&id.job)) {
        Some(id) => Err(Failure::new(
            ErrorCode::NotRunning,
            format!("job {} is not running, and got no signal", id.job),
        )),
        None => Ok(0),
    }
}

/// `scontrol update JobId=12 TimeLimit=30`. Changes nothing unless it understands all words.
fn update(context: &Context, words: &[&str]) -> Result<(), Failure> {
    let (id, settings) = match words {
        [key, id, settings @ ..] if ["job", "jobid"].contains(&&*key.to_lowercase()) => {
            (Some(*id), settings)
        }
        settings => (None, settings),
    };
    let pairs = settings
        .iter()
        .map(|word| word.split_once('=').unwrap_or((word, "")));
    let (named, settings): (Vec<_>, Vec<_>) =
        pairs.partition(|(key, _)| ["job", "jobid"].contains(&&*key.to_lowercase()));
    let Some(list) = id.or(named.first().map(|(_, id)| *id)) else {
        return Err(Failure::usage("only jobs can be updated")
            .hint("E.g. scontrol update JobId=12 TimeLimit=30"));
    };
    let mut connection = context.connect()?;
    let mut changes = Vec::new();
    for id in ids(list)? {
        if id.elements.is_some() {
            return Err(Failure::usage(format!(
                "an array can only be updated as a whole: JobId={}",
                id.job
            )));
        }
        let job = connection.job(&id.job.to_string())?;
        for (key, value) in &settings {
            changes.push((job.job, step_of(&job, key, value)?));
        }
    }
    for (job, step) in changes {
        connection.change_job(job, step)?;
    }
    Ok(())
}

fn step_of(job: &JobRecord, key: &str, value: &str) -> Result<JobStep, Failure> {
    let no_number = |_| Failure::usage(format!("{key}: '{value}' is not a number"));
    // Both `TimeLimit+=5` and `TimeLimit=+5` add five minutes.
    let signed = format!("{}{value}", key.trim_start_matches(char::is_alphabetic));
    Ok(
        match key.trim_end_matches(['+', '-']).to_lowercase().as_str() {
            "timelimit" if signed.starts_with(['+', '-']) => {
                let change = time_limit(&signed[1..])?.unwrap_or(0);
                let changed = |limit: u64| {
                    if signed.starts_with('+') {
                        limit.checked_add(change)
                    } else {
                        limit.checked_sub(change)
                    }
                };
                let limit = job
                    .control
                    .time_limit_ms
                    .and_then(changed)
                    .filter(|limit| *limit > 0);
                let wrong = || {
                    Failure::usage(format!(
                        "{key}: job {} has no time limit to change by {signed}",
                        job.number
                    ))
                };
                JobStep::SetTimeLimit(Some(limit.ok_or_else(wrong)?))
            }
            "timelimit" => JobStep::SetTimeLimit(time_limit(value)?),
            "nice" => {
                JobStep::SetPriority(signed.parse::<i32>().map_err(no_number)?.saturating_neg())
            }
            "arraytaskthrottle" => JobStep::SetRunningMax(
                Some(signed.parse().map_err(no_number)?).filter(|max| *max > 0),
            ),
            "starttime" | "eligibletime" if value.eq_ignore_ascii_case("now") => {
                JobStep::BeginAt(None)
            }
            "starttime" | "eligibletime" => JobStep::BeginAt(Some(next_moment(value)?)),
            "minmemorynode" => JobStep::SetMemory(size(&signed)?),
            _ => {
                let known =
                    "Supported: TimeLimit, Nice, ArrayTaskThrottle, StartTime and MinMemoryNode";
                return Err(Failure::usage(format!(
                    "{key} cannot be updated, so nothing was changed"
                ))
                .hint(known));
            }
        },
    )
}

/// Cancels a job or some elements. Returns false if there is no such job.
fn cancel(connection: &mut Connection, id: &SlurmId) -> Result<bool, Failure> {
    let job = match connection.job_or_graph(&id.job.to_string()) {
        Ok(job) => job,
        Err(
            ClientError::NotFound(_)
            | ClientError::Refused {
                code: ErrorCode::UnknownJob,
                ..
            },
        ) => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    let mut ranges = Vec::new();
    match &id.elements {
        None => ranges.push((job.job, ChunkRange::new(0, u32::MAX))),
        Some(elements) => {
            let numbers = (0..elements.count() as u32).map(|at| elements.number(at));
            let chunks = numbers.filter_map(|number| job.array.index(number));
            ranges.extend(chunks.map(|chunk| (job.job, ChunkRange::one(chunk))));
        }
    }
    connection.cancel_each(&ranges)?;
    Ok(!ranges.is_empty())
}

/// See `CONTROLS`.
pub fn scontrol(context: &Context, words: Vec<OsString>) -> CommandResult {
    let words: Vec<String> = words
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let is_one_line = words
        .iter()
        .any(|word| word == "-o" || word == "--oneliner");
    let is_harmless = |word: &str| {
        !word.starts_with('-')
            || [
                "-",
                "-o",
                "--oneliner",
                "-d",
                "-dd",
                "--details",
                "-a",
                "--all",
            ]
            .contains(&word)
    };
    if let Some(option) = words.iter().find(|word| !is_harmless(word)) {
        return Err(Failure::usage(format!("{option} is not supported")));
    }
    let words: Vec<&str> = words
        .iter()
        .map(String::as_str)
        .filter(|word| !word.starts_with('-') || *word == "-")
        .collect();
    let unknown = || {
        Failure::usage(format!("'{}' is not supported", words.join(" ")))
            .hint(format!("Supported: {CONTROLS}"))
    };
    match &words[..] {
        ["show", "hostnames" | "hostname", rest @ ..] => {
            let nodes = rest
                .first()
                .map(|list| (*list).to_owned())
                .or_else(|| std::env::var("SLURM_JOB_NODELIST").ok());
            let nodes = nodes.ok_or_else(|| {
                Failure::usage("no hosts given, and SLURM_JOB_NODELIST is not set")
            })?;
            hosts(&nodes)?.iter().for_each(|name| print(name));
        }
        ["show", "job" | "jobs" | "jobid", rest @ ..] => {
            let ids = rest
                .iter()
                .map(|id| ids(id))
                .collect::<Result<Vec<_>, _>>()?
                .concat();
            let mut connection = context.connect()?;
            let now = connection.clock().wall();
            let jobs = match ids.is_empty() {
                true => connection.jobs(false)?,
                false => ids
                    .iter()
                    .map(|id| connection.job(&id.job.to_string()))
                    .collect::<Result<Vec<_>, _>>()?,
            };
            let mut rows = read(
                &mut connection,
                jobs,
                &RowFilter {
                    ids,
                    states: STATES.to_vec(),
                    each: false,
                },
            )?;
            add_requests(&mut connection, &mut rows, ["WorkDir"].into_iter());
            let texts: Vec<String> = rows
                .iter()
                .map(|row| job_text(row, now, is_one_line))
                .collect();
            print(
                texts
                    .join(if is_one_line { "\n" } else { "\n\n" })
                    .trim_end(),
            );
        }
        ["show", "partition" | "partitions", rest @ ..] => {
            let partition = rest.first().unwrap_or(&PARTITION);
            let is_default = if *partition == PARTITION { "YES" } else { "NO" };
            let nodes = context.connect()?.nodes()?;
            let workers = nodes.iter().filter(|node| node.role == Role::Worker);
            let (names, cpus): (Vec<&str>, Vec<u32>) = workers
                .map(|node| (&*node.name, node.cpus_milli / 1_000))
                .unzip();
            let (count, cpus) = (names.len(), cpus.iter().sum::<u32>());
            let names = names.join(",");
            print(&format!(
                "PartitionName={partition}\n   Default={is_default} MaxTime=UNLIMITED State=UP\n   Nodes={names}\n   TotalCPUs={cpus} TotalNodes={count}"
            ));
        }
        ["show", "node" | "nodes", rest @ ..] => {
            let nodes = context.connect()?.nodes()?;
            let workers = nodes.iter().filter(|node| node.role == Role::Worker);
            for node in workers.filter(|node| rest.first().is_none_or(|name| **name == node.name)) {
                let (name, cpus, memory) = (&node.name, node.cpus_milli / 1_000, node.memory >> 20);
                print(&format!(
                    "NodeName={name} CPUTot={cpus} RealMemory={memory} State={}",
                    node.state.word().to_uppercase()
                ));
            }
        }
        ["show", "config"] => {
            print(&format!(
                "ClusterName             = {CLUSTER}\nMaxArraySize            = {}",
                wire::limit::CHUNKS_MAX
            ));
            print("MinJobAge               = 300 sec\nSLURM_VERSION           = 24.05.0");
        }
        [change @ ("hold" | "uhold" | "release"), rest @ ..] if !rest.is_empty() => {
            let mut connection = context.connect()?;
            for id in rest
                .iter()
                .map(|id| ids(id))
                .collect::<Result<Vec<_>, _>>()?
                .concat()
            {
                if id.elements.is_some() {
                    let message = format!(
                        "an array can only be held as a whole: scontrol {change} {}",
                        id.job
                    );
                    return Err(Failure::usage(message));
                }
                let job = connection.job(&id.job.to_string())?;
                connection.change_job(
                    job.job,
                    if *change == "release" {
                        JobStep::Release
                    } else {
                        JobStep::Hold
                    },
                )?;
            }
        }
        ["write", "batch_script", id, rest @ ..] => {
            let mut connection = context.connect()?;
            let id = ids(id)?.pop().ok_or_else(unknown)?;
            let record = connection.job(&id.job.to_string())?;
            let script = connection.definition(&record)?.program;
            match rest.first() {
                Some(&"-") => print(String::from_utf8_lossy(&script).trim_end()),
                path => {
                    let path = path
                        .map_or_else(|| format!("slurm-{}.sh", id.job), |path| (*path).to_owned());
                    std::fs::write(&path, script)
                        .map_err(|error| Failure::unwritable(path.as_ref(), &error))?;
                }
            }
        }
        ["requeue", rest @ ..] if !rest.is_empty() => {
            let (mut connection, mut exit) = (context.connect()?, 0);
            for id in rest
                .iter()
                .map(|id| ids(id))
                .collect::<Result<Vec<_>, _>>()?
                .concat()
            {
                let selector = ChunkSelector {
                    job: id.job.to_string(),
                    chunks: id.elements,
                    state: None,
                };
                if let Err(failure) = check_requeue(&mut connection, id.job)
                    .and_then(|()| requeue(&mut connection, &selector))
                {
                    print_failure(&failure.at("scontrol"), false);
                    exit = 1;
                }
            }
            return Ok(exit);
        }
        ["update", rest @ ..] => update(context, rest)?,
        ["ping"] => {
            let status = context.connect()?.status()?;
            print(&format!("Slurmctld(primary) at {} is UP", status.leader));
        }
        _ => return Err(unknown()),
    }
    Ok(0)
}

/// Refuses a job that was submitted with `--no-requeue`.
fn check_requeue(connection: &mut Connection, number: u64) -> Result<(), Failure> {
    let job = connection.job(&number.to_string())?;
    if !job.state.is_terminal() && connection.definition(&job)?.spec.retry.crash_limit == 1 {
        return Err(Failure::usage(format!("job {number} has --no-requeue"))
            .hint(format!("To insist: zg job requeue {number}")));
    }
    Ok(())
}

fn ids(text: &str) -> Result<Vec<SlurmId>, Failure> {
    parse_list(text).map_err(|error| Failure::usage(error.to_string()))
}

fn job_text(row: &Row, now: WallTime, is_one_line: bool) -> String {
    let lines: [&[(&str, &str)]; 12] = [
        &[
            ("JobId", "JobIDRaw"),
            ("ArrayJobId", "ArrayJobID"),
            ("ArrayTaskId", "ArrayTaskID"),
            ("JobName", "Name"),
        ],
        &[
            ("UserId", "UserName"),
            ("Account", "Account"),
            ("Priority", "Priority"),
            ("Nice", "Nice"),
            ("QOS", "QOS"),
        ],
        &[
            ("JobState", "State"),
            ("Reason", "Reason"),
            ("Dependency", "Dependency"),
        ],
        &[
            ("Requeue", "Requeue"),
            ("Restarts", "RestartCnt"),
            ("ExitCode", "ExitCode"),
        ],
        &[
            ("SubmitTime", "SubmitTime"),
            ("StartTime", "StartTime"),
            ("EndTime", "EndTime"),
            ("RunTime", "Elapsed"),
        ],
        &[
            ("TimeLimit", "TimeLimit"),
            ("Partition", "Partition"),
            ("NodeList", "NodeList"),
            ("BatchHost", "BatchHost"),
        ],
        &[
            ("NumNodes", "NumNodes"),
            ("NumCPUs", "NumCPUs"),
            ("NumTasks", "NumTasks"),
            ("CPUs/Task", "cpus-per-task"),
        ],
        &[("MinMemoryNode", "MinMemory"), ("Comment", "Comment")],
        &[("Command", "Command")],
        &[("WorkDir", "WorkDir")],
        &[("StdErr", "StdErr")],
        &[("StdOut", "StdOut")],
    ];
    let value = |field: &str| match field {
        "Dependency" => row.field(field, Style::Queue, now).unwrap_or_default(),
        "StartTime" => row
            .field(field, Style::Queue, now)
            .unwrap_or_default()
            .replace("N/A", "Unknown"),
        _ => row.field(field, Style::Accounting, now).unwrap_or_default(),
    };
    let is_array = value("ArrayTaskID") != "N/A";
    let pairs = |line: &[(&str, &str)]| {
        let shown = line
            .iter()
            .filter(|(name, _)| is_array || !name.starts_with("Array"));
        let pair = |(name, field): &(&str, &str)| match *name {
            "UserId" => format!("{name}={}({})", value(field), value("UID")),
            _ => format!("{name}={}", value(field)),
        };
        shown.map(pair).collect::<Vec<_>>().join(" ")
    };
    lines
        .map(pairs)
        .join(if is_one_line { " " } else { "\n   " })
}

/// `sacctmgr show user|association|account|cluster|qos`, for tools that look for their account.
pub fn sacctmgr(_: &Context, words: Vec<OsString>) -> CommandResult {
    let words: Vec<String> = words
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let has = |letter: char, name: &str| {
        words.iter().any(|word| {
            word == name
                || word.starts_with('-') && !word.starts_with("--") && word.contains(letter)
        })
    };
    let (is_bare, is_parsable) = (
        has('n', "--noheader"),
        has('P', "--parsable2") || has('p', "--parsable"),
    );
    let plain: Vec<&String> = words.iter().filter(|word| !word.starts_with('-')).collect();
    let subject = match &plain[..] {
        [verb, subject, ..] if ["show", "list"].contains(&verb.as_str()) => {
            subject.trim_end_matches('s').to_lowercase()
        }
        _ => {
            return Err(Failure::usage("accounts are managed with zg user")
                .hint("Only sacctmgr show is supported"));
        }
    };
    let default = match subject.as_str() {
        "user" => "User,DefaultAccount,AdminLevel",
        "assoc" | "association" => "Cluster,Account,User,Partition,QOS",
        "account" => "Account,Descr,Org",
        "cluster" => "Cluster,ControlHost",
        "qo" => "Name,Priority",
        _ => {
            return Err(Failure::usage(format!(
                "'{subject}' is unknown: use user, association, account, cluster or qos"
            )));
        }
    };
    let format = plain.iter().find_map(|word| {
        word.to_lowercase()
            .strip_prefix("format=")
            .map(str::to_owned)
    });
    let mut pieces = Vec::new();
    for (position, mut column) in of_names(format.as_deref().unwrap_or(default), 10)
        .into_iter()
        .enumerate()
    {
        if position > 0 {
            pieces.push(FormatPiece::Text(if is_parsable {
                "|".into()
            } else {
                " ".into()
            }));
        }
        column.width = if is_parsable { 0 } else { column.width };
        pieces.push(FormatPiece::Column(column));
    }
    if !is_bare {
        print(&line(&pieces, |column| column.header.clone()));
    }
    print(&line(&pieces, |column| {
        match column.field.to_lowercase().as_str() {
            "user" | "account" | "defaultaccount" | "defacct" | "descr" | "org" => user_name(),
            "cluster" => CLUSTER.into(),
            "name" | "qos" | "defaultqos" => QOS.into(),
            "adminlevel" => "None".into(),
            _ => String::new(),
        }
    }));
    Ok(0)
}
