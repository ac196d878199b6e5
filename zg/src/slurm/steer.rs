//! `scancel`, `scontrol` and `sacctmgr`: change jobs, and answer questions about the cluster.

use std::ffi::OsString;

use clap::Parser;
use client::{ChunkSelector, ClientError, Connection};
use serde_json::Value;
use wire::change::JobStep;
use wire::job::PlaceholderValues;
use wire::job::expand;
use wire::{ChunkRange, ErrorCode, JobId, Role, WallTime, bytes_text};

use super::super::context::{CommandResult, Context};
use super::super::failure::Failure;
use super::super::output::{eprint, print};
use super::super::requeue::requeue;
use super::format::{FormatPiece, line, of_names};
use super::id::{SlurmId, parse_list};
use super::queue::{Choice, parsed};
use super::row::{PENDING, RUNNING, Row, RowFilter, STATES, Style, parse_states, read};
use super::{CLUSTER, PARTITION, user_name};

/// The only signal with which Slurm cancels a job. It sends all others, and the job may go on.
const CANCELING_SIGNAL: [&str; 2] = ["KILL", "9"];

#[derive(Parser)]
#[command(name = "scancel", no_binary_name = true, disable_help_flag = true, infer_long_args = true)]
struct ScancelCommand {
    #[command(flatten)]
    choice: Choice,
    #[arg(short, long)]
    signal: Option<String>,
    #[arg(short = 'b', long = "batch")]
    _batch: bool,
    #[arg(short = 'f', long = "full")]
    _full: bool,
    #[arg(short = 'Q', long = "quiet")]
    quiet: bool,
    ids: Vec<String>,
}

pub fn scancel(context: &Context, words: Vec<OsString>) -> CommandResult {
    let command = parsed::<ScancelCommand>(super::queue::with_name(words))?;
    if let Some(signal) = &command.signal {
        let name = signal.to_uppercase();
        if !CANCELING_SIGNAL.contains(&name.trim_start_matches("SIG")) {
            let message = format!("--signal {signal}: sending signals is not supported, so nothing was done");
            return Err(Failure::usage(message).hint("To cancel the job, use scancel without --signal"));
        }
    }
    command.choice.check_exact(&command.ids)?;
    let ids = command.choice.ids(&command.ids)?;
    let states = command.choice.states.as_deref().map(parse_states).transpose()?;
    if ids.is_empty() && !command.choice.is_narrow() && states.is_none() {
        return Err(Failure::usage("no job identification provided").hint("E.g. scancel 12, or scancel --me"));
    }
    let mut connection = context.connect()?;
    let mut exit = 0;
    if states.is_none() && !command.choice.is_narrow() {
        for id in &ids {
            if !cancel(&mut connection, id)? {
                exit = 1;
                if !command.quiet {
                    eprint(&format!("scancel: error: Kill job error on job id {}: Invalid job id specified\n", id.job));
                }
            }
        }
        return Ok(exit);
    }
    let jobs = command.choice.jobs(&mut connection, &ids, false)?;
    let states = states.unwrap_or(vec![PENDING, RUNNING]);
    let rows = read(&mut connection, jobs, &RowFilter { ids, states, each: true })?;
    let ranges: Vec<(JobId, ChunkRange)> = rows.iter().map(|row| (row.job.job, row.range())).collect();
    connection.cancel_each(&ranges)?;
    Ok(exit)
}

/// Cancels a job or some elements. Returns false if there is no such job.
fn cancel(connection: &mut Connection, id: &SlurmId) -> Result<bool, Failure> {
    let job = match connection.job_or_graph(&id.job.to_string()) {
        Ok(job) => job,
        Err(ClientError::NotFound(_) | ClientError::Refused { code: ErrorCode::UnknownJob, .. }) => return Ok(false),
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

/// `scontrol show job|hostnames|partition|node|config`, `hold`, `release`, `requeue`, `write batch_script` and `ping`.
pub fn scontrol(context: &Context, words: Vec<OsString>) -> CommandResult {
    let words: Vec<String> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let is_one_line = words.iter().any(|word| word == "-o" || word == "--oneliner");
    let words: Vec<&str> =
        words.iter().map(String::as_str).filter(|word| !word.starts_with('-') || *word == "-").collect();
    let unknown = || {
        let known = "show job|hostnames|partition|node|config, hold, release, requeue, write batch_script and ping";
        Failure::usage(format!("'{}' is not supported", words.join(" "))).hint(format!("Supported: {known}"))
    };
    match &words[..] {
        ["show", "hostnames" | "hostname", rest @ ..] => {
            let nodes =
                rest.first().map(|list| (*list).to_owned()).or_else(|| std::env::var("SLURM_JOB_NODELIST").ok());
            let nodes = nodes.ok_or_else(|| Failure::usage("no hosts given, and SLURM_JOB_NODELIST is not set"))?;
            hostnames(&nodes).iter().for_each(|name| print(name));
        }
        ["show", "job" | "jobs" | "jobid", rest @ ..] => {
            let ids = rest.iter().map(|id| ids(id)).collect::<Result<Vec<_>, _>>()?.concat();
            let mut connection = context.connect()?;
            let now = connection.clock().wall();
            let jobs = match ids.is_empty() {
                true => connection.jobs(false)?,
                false => ids.iter().map(|id| connection.job(&id.job.to_string())).collect::<Result<Vec<_>, _>>()?,
            };
            let rows = read(&mut connection, jobs, &RowFilter { ids, states: STATES.to_vec(), each: false })?;
            let mut texts = Vec::new();
            for row in &rows {
                // The definition of another account's job is not readable.
                let spec = connection.request_of(&row.job).ok().flatten().unwrap_or_default();
                texts.push(job_text(row, &spec.to_json().into(), now, is_one_line));
            }
            print(texts.join(if is_one_line { "\n" } else { "\n\n" }).trim_end());
        }
        ["show", "partition" | "partitions", ..] => {
            let nodes = context.connect()?.nodes()?;
            let workers = nodes.iter().filter(|node| node.role == Role::Worker);
            let (names, cpus): (Vec<&str>, Vec<u32>) =
                workers.map(|node| (&*node.name, node.cpus_milli / 1_000)).unzip();
            let (count, cpus) = (names.len(), cpus.iter().sum::<u32>());
            let names = names.join(",");
            print(&format!(
                "PartitionName={PARTITION}\n   Default=YES MaxTime=UNLIMITED State=UP\n   Nodes={names}\n   TotalCPUs={cpus} TotalNodes={count}"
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
            for id in rest.iter().map(|id| ids(id)).collect::<Result<Vec<_>, _>>()?.concat() {
                if id.elements.is_some() {
                    let message = format!("an array can only be held as a whole: scontrol {change} {}", id.job);
                    return Err(Failure::usage(message));
                }
                let job = connection.job(&id.job.to_string())?;
                connection.change_job(job.job, if *change == "release" { JobStep::Release } else { JobStep::Hold })?;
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
                    let path = path.map_or_else(|| format!("slurm-{}.sh", id.job), |path| (*path).to_owned());
                    std::fs::write(&path, script).map_err(|error| Failure::unwritable(path.as_ref(), &error))?;
                }
            }
        }
        ["requeue", rest @ ..] if !rest.is_empty() => {
            let (mut connection, mut exit) = (context.connect()?, 0);
            for id in rest.iter().map(|id| ids(id)).collect::<Result<Vec<_>, _>>()?.concat() {
                let selector = ChunkSelector { job: id.job.to_string(), chunks: id.elements, state: None };
                if let Err(failure) = requeue(&mut connection, &selector) {
                    failure.at("scontrol").print(false);
                    exit = 1;
                }
            }
            return Ok(exit);
        }
        ["ping"] => {
            let status = context.connect()?.status()?;
            print(&format!("Slurmctld(primary) at {} is UP", status.leader));
        }
        _ => return Err(unknown()),
    }
    Ok(0)
}

/// Expands a list such as `a,n[1-3,5]`.
fn hostnames(list: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut rest = list;
    while !rest.is_empty() {
        let end = rest.find([',', '[']).unwrap_or(rest.len());
        let (name, after) = rest.split_at(end);
        let Some((numbers, after)) = after.strip_prefix('[').and_then(|after| after.split_once(']')) else {
            names.extend((!name.is_empty()).then(|| name.to_owned()));
            rest = after.get(1..).unwrap_or_default();
            continue;
        };
        for part in numbers.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (width, first, last) = (first.len(), first.parse::<u32>(), last.parse::<u32>());
            let numbers = first.unwrap_or(1)..=last.unwrap_or(0);
            names.extend(numbers.map(|number| format!("{name}{number:0width$}")));
        }
        rest = after.trim_start_matches(',');
    }
    names
}

fn ids(text: &str) -> Result<Vec<SlurmId>, Failure> {
    parse_list(text).map_err(|error| Failure::usage(error.to_string()))
}

fn job_text(row: &Row, spec: &Value, now: WallTime, is_one_line: bool) -> String {
    let lines: [&[(&str, &str)]; 6] = [
        &[("JobId", "JobIDRaw"), ("ArrayJobId", "ArrayJobID"), ("ArrayTaskId", "ArrayTaskID"), ("JobName", "Name")],
        &[("UserId", "UserName"), ("Account", "Account"), ("Priority", "Priority"), ("QOS", "QOS")],
        &[("JobState", "State"), ("Reason", "Reason"), ("Dependency", "Dependency"), ("ExitCode", "ExitCode")],
        &[("SubmitTime", "SubmitTime"), ("StartTime", "StartTime"), ("EndTime", "EndTime"), ("RunTime", "Elapsed")],
        &[("TimeLimit", "TimeLimit"), ("Partition", "Partition"), ("NodeList", "NodeList"), ("BatchHost", "BatchHost")],
        &[("NumNodes", "NumNodes"), ("NumCPUs", "NumCPUs"), ("MinMemoryNode", "MinMemory"), ("Command", "Command")],
    ];
    let is_array = row.field("ArrayTaskID", Style::Queue, now).is_some_and(|element| element != "N/A");
    let pairs = |line: &[(&str, &str)]| {
        let shown = line.iter().filter(|(name, _)| is_array || !name.starts_with("Array"));
        let pair = |(name, field): &(&str, &str)| {
            format!("{name}={}", row.field(field, Style::Accounting, now).unwrap_or_default())
        };
        shown.map(pair).collect::<Vec<_>>().join(" ")
    };
    let values = PlaceholderValues { job: row.job.number, chunk: row.element().unwrap_or(0), ..Default::default() };
    let path = |name: &str| {
        let pattern = spec[name].as_str().unwrap_or_default();
        expand(pattern.as_bytes(), &values).map_or_else(|_| pattern.to_owned(), |path| bytes_text(&path))
    };
    let paths = [("WorkDir", "cwd"), ("StdOut", "stdout"), ("StdErr", "stderr")];
    let paths = paths.map(|(name, field)| format!("{name}={}", path(field)));
    lines.map(pairs).into_iter().chain(paths).collect::<Vec<_>>().join(if is_one_line { " " } else { "\n   " })
}

/// `sacctmgr show user|association|account|cluster|qos`, for tools that look for their account.
pub fn sacctmgr(_: &Context, words: Vec<OsString>) -> CommandResult {
    let words: Vec<String> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let has = |letter: char, name: &str| {
        words
            .iter()
            .any(|word| word == name || word.starts_with('-') && !word.starts_with("--") && word.contains(letter))
    };
    let (is_bare, is_parsable) = (has('n', "--noheader"), has('P', "--parsable2") || has('p', "--parsable"));
    let plain: Vec<&String> = words.iter().filter(|word| !word.starts_with('-')).collect();
    let subject = match &plain[..] {
        [verb, subject, ..] if ["show", "list"].contains(&verb.as_str()) => {
            subject.trim_end_matches('s').to_lowercase()
        }
        _ => return Err(Failure::usage("accounts are managed with zg user").hint("Only sacctmgr show is supported")),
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
    let format = plain.iter().find_map(|word| word.to_lowercase().strip_prefix("format=").map(str::to_owned));
    let mut pieces = Vec::new();
    for (position, mut column) in of_names(format.as_deref().unwrap_or(default), '%', 10, true).into_iter().enumerate()
    {
        if position > 0 {
            pieces.push(FormatPiece::Text(if is_parsable { "|".into() } else { " ".into() }));
        }
        column.width = if is_parsable { 0 } else { column.width };
        pieces.push(FormatPiece::Column(column));
    }
    if !is_bare {
        print(&line(&pieces, |column| column.header.clone()));
    }
    print(&line(&pieces, |column| match column.field.to_lowercase().as_str() {
        "user" | "account" | "defaultaccount" | "defacct" | "descr" | "org" => user_name(),
        "cluster" => CLUSTER.into(),
        "name" | "qos" | "defaultqos" => "normal".into(),
        "adminlevel" => "None".into(),
        _ => String::new(),
    }));
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_hosts_are_expanded() {
        assert_eq!(hostnames("a,n[1-3,5],x[08-10]"), ["a", "n1", "n2", "n3", "n5", "x08", "x09", "x10"]);
        assert_eq!(hostnames("worker1"), ["worker1"]);
    }
}
