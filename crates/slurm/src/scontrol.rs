//! `scontrol`: shows and changes jobs, and shows information about the cluster.

use std::ffi::OsString;

use client::report::Failure;
use client::{ChunkSelector, Connection};
use terminal::context::CommandResult;
use terminal::job::requeue;
use terminal::output::{print, print_failure};
use wire::change::JobStep;
use wire::record::JobRecord;
use wire::{Role, WallTime};

use crate::id::{SlurmId, parse_list};
use crate::place::hosts;
use crate::request::size;
use crate::row::{Row, RowFilter, Style, add_requests, read};
use crate::state::STATES;
use crate::time::{next_moment, time_limit};
use crate::{CLUSTER, Context, PARTITION};

pub const CONTROLS: &str = "show job|hostnames|partition|node|config, update, hold, release, requeue, write batch_script and ping";

/// Runs `scontrol`. See `CONTROLS` for the subcommands.
pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
    let words: Vec<String> = words
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let is_one_line = words
        .iter()
        .any(|word| word == "-o" || word == "--oneliner");
    let words = without_options(&words)?;
    let unknown = || {
        Failure::usage(format!("'{}' is not supported", words.join(" ")))
            .hint(format!("Supported: {CONTROLS}"))
    };

    match &words[..] {
        ["show", "hostnames" | "hostname", rest @ ..] => show_hostnames(rest)?,
        ["show", "job" | "jobs" | "jobid", rest @ ..] => show_jobs(context, rest, is_one_line)?,
        ["show", "partition" | "partitions", rest @ ..] => show_partition(context, rest)?,
        ["show", "node" | "nodes", rest @ ..] => show_nodes(context, rest)?,
        ["show", "config"] => show_config(),
        [change @ ("hold" | "uhold" | "release"), rest @ ..] if !rest.is_empty() => {
            hold_or_release(context, change, rest)?
        }
        ["write", "batch_script", id, rest @ ..] => {
            let mut connection = context.connect()?;
            let id = ids(&mut connection, &[id])?.pop().ok_or_else(unknown)?;
            write_script(&mut connection, &id, rest)?;
        }
        ["requeue", rest @ ..] if !rest.is_empty() => return requeue_jobs(context, rest),
        ["update", rest @ ..] => update(context, rest)?,
        ["ping"] => {
            let status = context.connect()?.status()?;
            print(&format!("Slurmctld(primary) at {} is UP", status.leader));
        }
        _ => return Err(unknown()),
    }
    Ok(0)
}

/// Returns the arguments that are not options. Fails for an option that is not supported.
fn without_options(words: &[String]) -> Result<Vec<&str>, Failure> {
    const OPTIONS: [&str; 7] = ["-o", "--oneliner", "-d", "-dd", "--details", "-a", "--all"];

    let mut plain = Vec::new();
    for word in words.iter().map(String::as_str) {
        if !word.starts_with('-') || word == "-" {
            plain.push(word);
        } else if !OPTIONS.contains(&word) {
            return Err(Failure::usage(format!("{word} is not supported")));
        }
    }
    Ok(plain)
}

fn show_hostnames(rest: &[&str]) -> Result<(), Failure> {
    let nodes = rest
        .first()
        .map(|list| (*list).to_owned())
        .or_else(|| std::env::var("SLURM_JOB_NODELIST").ok());
    let nodes =
        nodes.ok_or_else(|| Failure::usage("no hosts given, and SLURM_JOB_NODELIST is not set"))?;

    for name in hosts(&nodes)? {
        print(&name);
    }
    Ok(())
}

fn show_jobs(context: &Context, lists: &[&str], is_one_line: bool) -> Result<(), Failure> {
    let mut connection = context.connect()?;
    let ids = ids(&mut connection, lists)?;

    let now = connection.clock().wall();
    let jobs = if ids.is_empty() {
        connection.jobs(false)?
    } else {
        ids.iter()
            .map(|id| connection.job(&id.job.to_string()))
            .collect::<Result<Vec<_>, _>>()?
    };
    let filter = RowFilter {
        ids,
        states: STATES.to_vec(),
        each: false,
    };
    let mut rows = read(&mut connection, jobs, &filter)?;
    add_requests(&mut connection, &mut rows, ["WorkDir"].into_iter());

    let texts: Vec<String> = rows
        .iter()
        .map(|row| job_text(row, now, is_one_line))
        .collect();
    let separator = if is_one_line { "\n" } else { "\n\n" };
    print(texts.join(separator).trim_end());
    Ok(())
}

fn show_partition(context: &Context, rest: &[&str]) -> Result<(), Failure> {
    let partition = rest.first().unwrap_or(&PARTITION);
    let is_default = if *partition == PARTITION { "YES" } else { "NO" };

    let nodes = context.connect()?.nodes()?;
    let workers = nodes.iter().filter(|node| node.role == Role::Worker);
    let (names, cpus): (Vec<String>, Vec<u32>) = workers
        .map(|node| (node.full_name(), node.cpus_milli / 1_000))
        .unzip();
    let count = names.len();
    let cpus = cpus.iter().sum::<u32>();
    let names = names.join(",");

    print(&format!(
        "PartitionName={partition}\n   Default={is_default} MaxTime=UNLIMITED State=UP\n   \
         Nodes={names}\n   TotalCPUs={cpus} TotalNodes={count}"
    ));
    Ok(())
}

fn show_nodes(context: &Context, rest: &[&str]) -> Result<(), Failure> {
    let mut connection = context.connect()?;
    let user = connection.own_account()?;
    let nodes = connection.nodes()?;

    for node in nodes.iter().filter(|node| node.role == Role::Worker) {
        let name = node.node_name();
        if rest.first().is_some_and(|word| !name.matches(word, user)) {
            continue;
        }

        let cpus = node.cpus_milli / 1_000;
        let memory = node.memory >> 20;
        print(&format!(
            "NodeName={name} CPUTot={cpus} RealMemory={memory} State={}",
            crate::sinfo::state_of(node).1.to_uppercase()
        ));
    }
    Ok(())
}

fn show_config() {
    print(&format!(
        "ClusterName             = {CLUSTER}\nMaxArraySize            = {}",
        wire::limit::CHUNKS_MAX
    ));
    print("MinJobAge               = 300 sec\nSLURM_VERSION           = 24.05.0");
}

fn hold_or_release(context: &Context, change: &str, lists: &[&str]) -> Result<(), Failure> {
    let mut connection = context.connect()?;
    for id in ids(&mut connection, lists)? {
        if id.elements.is_some() {
            let message = format!(
                "an array can only be held as a whole: scontrol {change} {}",
                id.job
            );
            return Err(Failure::usage(message));
        }

        let job = connection.job(&id.job.to_string())?;
        let step = if change == "release" {
            JobStep::Release
        } else {
            JobStep::Hold
        };
        connection.change_job(job.job, step)?;
    }
    Ok(())
}

fn write_script(connection: &mut Connection, id: &SlurmId, rest: &[&str]) -> Result<(), Failure> {
    let record = connection.job(&id.job.to_string())?;
    let script = connection.definition(&record)?.program;

    match rest.first() {
        Some(&"-") => print(String::from_utf8_lossy(&script).trim_end()),
        path => {
            let path =
                path.map_or_else(|| format!("slurm-{}.sh", id.job), |path| (*path).to_owned());
            std::fs::write(&path, script)
                .map_err(|error| Failure::unwritable(path.as_ref(), &error))?;
        }
    }
    Ok(())
}

/// Runs a command such as `scontrol update JobId=12 TimeLimit=30`. Changes nothing unless all
/// arguments are valid.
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
    for id in ids(&mut connection, &[list])? {
        if id.elements.is_some() {
            return Err(Failure::usage(format!(
                "an array can only be updated as a whole: JobId={}",
                id.job
            )));
        }
        let job = connection.job(&id.job.to_string())?;
        for (key, value) in &settings {
            changes.push((job.clone(), step_of(&job, key, value)?));
        }
    }

    for (job, step) in changes {
        connection.change_job(job.job, step)?;
        if let Some(warning) = connection.extension_warning(&job, &[step])? {
            terminal::output::eprint(&format!("scontrol: warning: {warning}\n"));
        }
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

fn requeue_jobs(context: &Context, lists: &[&str]) -> CommandResult {
    let mut connection = context.connect()?;
    let mut exit = 0;
    for id in ids(&mut connection, lists)? {
        let selector = ChunkSelector {
            chunks: id.elements,
            ..ChunkSelector::whole(id.job.to_string())
        };
        if let Err(failure) = check_requeue(&mut connection, id.job)
            .and_then(|()| requeue(&mut connection, &selector))
        {
            // Slurm exits with 1, whatever the failure.
            let _ = print_failure(&failure.at("scontrol"), false);
            exit = 1;
        }
    }
    Ok(exit)
}

/// Refuses a job that was submitted with `--no-requeue`.
fn check_requeue(connection: &mut Connection, number: u64) -> Result<(), Failure> {
    let job = connection.job(&number.to_string())?;
    if !job.state.is_terminal() && connection.definition(&job)?.spec.retry.crash_limit == 0 {
        return Err(
            Failure::usage(format!("job {number} has --no-requeue")).hint(format!(
                "To run it again as a new job: scancel {number}; zg job resubmit {number}"
            )),
        );
    }
    Ok(())
}

fn ids(connection: &mut Connection, lists: &[&str]) -> Result<Vec<SlurmId>, Failure> {
    let mut ids =
        parse_list(&lists.join(",")).map_err(|error| Failure::usage(error.to_string()))?;
    for id in &mut ids {
        id.resolve(connection)?;
    }
    Ok(ids)
}

/// The lines of `scontrol show job`: the name under which each field is printed, and the field.
const JOB_LINES: [&[(&str, &str)]; 12] = [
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

fn job_text(row: &Row, now: WallTime, is_one_line: bool) -> String {
    let value = |field: &str| match field {
        "Dependency" => row.field(field, Style::Queue, now).unwrap_or_default(),
        "StartTime" => row
            .field(field, Style::Queue, now)
            .unwrap_or_default()
            .replace("N/A", "Unknown"),
        _ => row.field(field, Style::Accounting, now).unwrap_or_default(),
    };

    let is_array = value("ArrayTaskID") != "N/A";
    let mut lines = Vec::new();
    for line in JOB_LINES {
        let mut pairs = Vec::new();
        for (name, field) in line {
            if *name == "UserId" {
                pairs.push(format!("{name}={}({})", value(field), value("UID")));
            } else if is_array || !name.starts_with("Array") {
                pairs.push(format!("{name}={}", value(field)));
            }
        }
        lines.push(pairs.join(" "));
    }
    lines.join(if is_one_line { " " } else { "\n   " })
}
