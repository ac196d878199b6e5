//! `squeue`, `sacct` and `sinfo`: tables for people and for the tools that parse them.

use std::ffi::OsString;

use chrono::{Local, NaiveDateTime, NaiveTime};
use clap::Parser;
use client::Connection;
use wire::record::{JobRecord, NodeRecord};
use wire::resources::WHOLE;
use wire::{ErrorCode, NodeState, Role, WallTime};

use super::super::context::{CommandResult, Context};
use super::super::failure::Failure;
use super::super::output::print;
use super::format::{Column, FormatPiece, line, of_letters, of_names};
use super::id::{SlurmId, parse_list};
use super::place::gres;
use super::row::{PENDING, RUNNING, Row, RowFilter, STATES, Style, parse_states, read};
use super::{CLUSTER, PARTITION, user_name};

/// How long `squeue` still lists a job after its end. This is Slurm's `MinJobAge`.
const ENDED_AGE_MAX_US: u64 = 300 * 1_000_000;

/// Letters of `squeue --format`.
const QUEUE_LETTERS: &[(char, &str, &str)] = &[
    ('A', "JobIDRaw", "JOBID"),
    ('B', "BatchHost", "EXEC_HOST"),
    ('C', "NumCPUs", "CPUS"),
    ('D', "NumNodes", "NODES"),
    ('E', "Dependency", "DEPENDENCY"),
    ('F', "ArrayJobID", "ARRAY_JOB_ID"),
    ('K', "ArrayTaskID", "ARRAY_TASK_ID"),
    ('L', "TimeLeft", "TIME_LEFT"),
    ('M', "TimeUsed", "TIME"),
    ('N', "NodeList", "NODELIST"),
    ('P', "Partition", "PARTITION"),
    ('Q', "PriorityLong", "PRIORITY"),
    ('R', "ReasonList", "NODELIST(REASON)"),
    ('S', "StartTime", "START_TIME"),
    ('T', "State", "STATE"),
    ('U', "UserID", "UID"),
    ('V', "SubmitTime", "SUBMIT_TIME"),
    ('Z', "WorkDir", "WORK_DIR"),
    ('a', "Account", "ACCOUNT"),
    ('b', "Gres", "TRES_PER_NODE"),
    ('c', "MinCPUs", "MIN_CPUS"),
    ('e', "EndTime", "END_TIME"),
    ('f', "Features", "FEATURES"),
    ('g', "GroupName", "GROUP"),
    ('h', "OverSubscribe", "OVER_SUBSCRIBE"),
    ('i', "JobID", "JOBID"),
    ('j', "Name", "NAME"),
    ('k', "Comment", "COMMENT"),
    ('l', "TimeLimit", "TIME_LIMIT"),
    ('m', "MinMemory", "MIN_MEMORY"),
    ('o', "Command", "COMMAND"),
    ('p', "PriorityLong", "PRIORITY"),
    ('q', "QOS", "QOS"),
    ('r', "Reason", "REASON"),
    ('t', "StateCompact", "ST"),
    ('u', "UserName", "USER"),
];
const QUEUE_FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const QUEUE_FORMAT_LONG: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const ACCOUNTING_FORMAT: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";

/// The job filters shared by `squeue`, `sacct` and `scancel`.
#[derive(clap::Args)]
pub struct Choice {
    /// Jobs, such as 12,13_4
    #[arg(short, long = "jobs", alias = "job", value_name = "LIST", action = clap::ArgAction::Append)]
    jobs: Vec<String>,
    #[arg(short, long = "user", alias = "users", alias = "uid", value_name = "LIST")]
    user: Option<String>,
    #[arg(long)]
    me: bool,
    #[arg(long = "name", alias = "jobname", value_name = "LIST")]
    name: Option<String>,
    #[arg(short = 't', long = "states", alias = "state", value_name = "LIST")]
    pub states: Option<String>,
    #[arg(short = 'p', long = "partition", value_name = "LIST")]
    partition: Option<String>,
    #[arg(short = 'M', long = "clusters", value_name = "LIST")]
    clusters: Option<String>,
    #[arg(short = 'A', long = "account", alias = "accounts", value_name = "LIST")]
    account: Option<String>,
}

impl Choice {
    pub fn ids(&self, further: &[String]) -> Result<Vec<SlurmId>, Failure> {
        let lists = self.jobs.iter().chain(further).map(|list| parse_list(list));
        let lists = lists.collect::<Result<Vec<_>, _>>().map_err(|error| Failure::usage(error.to_string()))?;
        Ok(lists.concat())
    }

    /// Fails if there is a filter that cannot be applied, for example because jobs do not record what it compares.
    pub fn check_exact(&self, ids: &[String]) -> Result<(), Failure> {
        // An empty value is usually an unset variable, and must not widen the selection.
        let mut values = ids.iter().chain(&self.jobs).chain(&self.user).chain(&self.name).chain(&self.states);
        if values.any(|value| value.trim_matches([' ', ',']).is_empty()) {
            return Err(Failure::usage("an empty job id or filter is not supported, so nothing was canceled"));
        }
        if let Some(step) = ids.iter().chain(&self.jobs).find(|id| id.contains('.')) {
            let message = format!("{step}: canceling a step is not supported, so nothing was canceled");
            return Err(Failure::usage(message).hint("To cancel the whole job, give only its id"));
        }
        let is_other = |clusters: &&String| !clusters.split(',').any(|name| name == "all" || name == CLUSTER);
        let filters = [
            ("--me with --user", self.user.as_ref().filter(|_| self.me)),
            ("--partition", self.partition.as_ref()),
            ("--account", self.account.as_ref()),
            ("--clusters", self.clusters.as_ref().filter(is_other)),
        ];
        let Some((option, value)) = filters.into_iter().find_map(|(option, value)| Some((option, value?))) else {
            return Ok(());
        };
        let message = format!("{option} {value}: this filter is not supported, so nothing was canceled");
        Err(Failure::usage(message).hint("Select the jobs by their ids, or with --name, --user or --state"))
    }

    /// True if the options filter jobs by user or name.
    pub fn is_narrow(&self) -> bool {
        self.me || self.user.is_some() || self.name.is_some()
    }

    /// Returns the jobs that match the user and name filters and `ids`. `ended` includes jobs that have ended.
    pub fn jobs(&self, connection: &mut Connection, ids: &[SlurmId], ended: bool) -> Result<Vec<JobRecord>, Failure> {
        let own = user_name();
        let users: Vec<&str> = self.user.iter().flat_map(|users| users.split(',')).collect();
        let is_own = self.me || !users.is_empty() && users.iter().all(|user| *user == own);
        let mut jobs = connection.jobs_of(ended || !ids.is_empty(), !is_own)?;
        let names: Vec<&str> = self.name.iter().flat_map(|names| names.split(',')).collect();
        jobs.retain(|job| {
            let owner = client::shape::owner(job);
            let is_of_user = is_own || users.is_empty() || users.contains(&owner.as_deref().unwrap_or(&own));
            let has_name = names.is_empty() || names.iter().any(|name| name.as_bytes() == job.name);
            is_of_user && has_name && (ids.is_empty() || ids.iter().any(|id| id.job == job.number))
        });
        Ok(jobs)
    }
}

#[derive(Parser)]
#[command(name = "squeue", no_binary_name = true, disable_help_flag = true, infer_long_args = true)]
struct SqueueCommand {
    #[command(flatten)]
    choice: Choice,
    #[arg(short = 'h', long)]
    noheader: bool,
    #[arg(short = 'o', long, value_name = "FORMAT")]
    format: Option<String>,
    #[arg(short = 'O', long = "Format", value_name = "FIELDS")]
    fields: Option<String>,
    #[arg(short, long)]
    long: bool,
    /// One row for each element of an array
    #[arg(short = 'r', long)]
    array: bool,
    #[arg(long = "only-job-state")]
    _only_job_state: bool,
    #[arg(short = 'a', long = "all")]
    _all: bool,
    #[arg(short = 'S', long = "sort", value_name = "LIST", allow_hyphen_values = true)]
    _sort: Option<String>,
    #[arg(long = "start")]
    _start: bool,
    #[arg(short = 'w', long = "nodelist", value_name = "LIST")]
    _nodelist: Option<String>,
    #[arg(short = 's', long = "steps")]
    _steps: bool,
}

pub fn squeue(context: &Context, words: Vec<OsString>) -> CommandResult {
    let command = parsed::<SqueueCommand>(with_name(words))?;
    let states = match &command.choice.states {
        Some(states) => parse_states(states)?,
        None => vec![PENDING, RUNNING],
    };
    let ids = command.choice.ids(&[])?;
    let pieces = match &command.fields {
        Some(fields) => of_names(fields, ':', 20, false).into_iter().map(FormatPiece::Column).collect(),
        None => {
            let default = if command.long { QUEUE_FORMAT_LONG } else { QUEUE_FORMAT };
            let format = command.format.or_else(|| std::env::var("SQUEUE_FORMAT").ok());
            of_letters(format.as_deref().unwrap_or(default), QUEUE_LETTERS)?
        }
    };
    let mut connection = context.connect()?;
    let now = connection.clock().wall();
    let wants_ended = states.iter().any(|state| ![PENDING, RUNNING].contains(state));
    let jobs = command.choice.jobs(&mut connection, &ids, wants_ended)?;
    if let ([id], true) = (&ids[..], jobs.is_empty()) {
        return Err(Failure::new(
            ErrorCode::UnknownJob,
            format!("slurm_load_jobs error: Invalid job id specified: {}", id.job),
        )
        .exit(1));
    }
    let is_listed = |job: &JobRecord| job.finished_at.is_none_or(|end| now.0.saturating_sub(end.0) < ENDED_AGE_MAX_US);
    let jobs = jobs.into_iter().filter(is_listed).collect();
    let rows = read(&mut connection, jobs, &RowFilter { ids, states, each: command.array })?;
    if !command.noheader {
        print(line(&pieces, |column| column.header.to_uppercase()).trim_end());
    }
    print_rows(&rows, &pieces, Style::Queue, now)
}

fn print_rows(rows: &[Row], pieces: &[FormatPiece], style: Style, now: WallTime) -> CommandResult {
    let columns =
        pieces.iter().filter_map(|piece| if let FormatPiece::Column(column) = piece { Some(column) } else { None });
    for Column { field, .. } in columns {
        if rows.first().is_some_and(|row| row.field(field, style, now).is_none()) {
            return Err(Failure::usage(format!("Invalid field requested: \"{field}\"")).hint("See doc/slurm.md"));
        }
    }
    let value = |row: &Row, column: &Column| row.field(&column.field, style, now).unwrap_or_default();
    let lines: Vec<String> = rows.iter().map(|row| line(pieces, |column| value(row, column))).collect();
    if !lines.is_empty() {
        print(&lines.join("\n"));
    }
    Ok(0)
}

#[derive(Parser)]
#[command(name = "sacct", no_binary_name = true, disable_help_flag = true, infer_long_args = true)]
struct SacctCommand {
    #[command(flatten)]
    choice: Choice,
    /// Omit job steps
    #[arg(short = 'X', long)]
    allocations: bool,
    #[arg(short = 'n', long)]
    noheader: bool,
    #[arg(short = 'P', long)]
    parsable2: bool,
    #[arg(long)]
    parsable: bool,
    #[arg(long, default_value = "|")]
    delimiter: String,
    #[arg(short = 'o', long, value_name = "FIELDS", default_value = ACCOUNTING_FORMAT)]
    format: String,
    #[arg(short = 'S', long, value_name = "TIME")]
    starttime: Option<String>,
    #[arg(short = 'E', long, value_name = "TIME")]
    endtime: Option<String>,
    #[arg(short = 'a', long = "allusers")]
    _allusers: bool,
    #[arg(short = 'D', long = "duplicates")]
    _duplicates: bool,
    #[arg(short = 'L', long = "allclusters")]
    _allclusters: bool,
    #[arg(long = "noconvert")]
    _noconvert: bool,
    #[arg(long = "units", value_name = "UNIT")]
    _units: Option<String>,
    #[arg(short = 'N', long = "nodelist", value_name = "LIST")]
    _nodelist: Option<String>,
    #[arg(short, long)]
    brief: bool,
}

/// The default width of a `sacct` column.
fn width(field: &str) -> usize {
    match field.to_ascii_lowercase().as_str() {
        "submit" | "start" | "end" | "eligible" => 19,
        "reason" => 26,
        "nodelist" | "jobidraw" => 15,
        "jobid" => 12,
        "exitcode" => 8,
        _ => 10,
    }
}

/// Parses a time such as `2026-01-31T08:00`, `2026-01-31`, `08:00`, `now` or `now-2days`.
fn time(text: &str) -> Result<WallTime, Failure> {
    let now = Local::now();
    let wrong = || Failure::usage(format!("'{text}' is not a time such as 2026-01-31T08:00, 08:00 or now-2days"));
    let at = |time: NaiveDateTime| {
        let local = time.and_local_timezone(Local).earliest().ok_or_else(wrong)?;
        Ok(WallTime(u64::try_from(local.timestamp_micros()).unwrap_or(0)))
    };
    if let Some(before) = text.strip_prefix("now") {
        let before = before.trim_start_matches('-');
        let digits = before.find(|character: char| !character.is_ascii_digit()).unwrap_or(before.len());
        let (number, unit) = before.split_at(digits);
        let seconds = match unit.trim_end_matches('s') {
            "" | "second" => 1,
            "minute" => 60,
            "hour" => 3_600,
            "day" => 86_400,
            "week" => 604_800,
            _ => return Err(wrong()),
        };
        let number: u64 = if number.is_empty() { 0 } else { number.parse().map_err(|_| wrong())? };
        let seconds = number.saturating_mul(seconds);
        return Ok(WallTime((now.timestamp_micros() as u64).saturating_sub(seconds.saturating_mul(1_000_000))));
    }
    let dates = ["%Y-%m-%dT%H:%M:%S", "%Y-%m-%dT%H:%M"];
    if let Some(date) = dates.iter().find_map(|format| NaiveDateTime::parse_from_str(text, format).ok()) {
        return at(date);
    }
    if let Ok(day) = chrono::NaiveDate::parse_from_str(text, "%Y-%m-%d") {
        return at(day.and_time(NaiveTime::MIN));
    }
    let hours = ["%H:%M:%S", "%H:%M"].iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok());
    at(now.date_naive().and_time(hours.ok_or_else(wrong)?))
}

pub fn sacct(context: &Context, words: Vec<OsString>) -> CommandResult {
    // These letters mean something else in the other commands.
    let words = words.into_iter().map(|word| match word.to_str() {
        Some("-p") => "--parsable".into(),
        Some("-s") => "--states".into(),
        _ => word,
    });
    let words = words.collect();
    let command = parsed::<SacctCommand>(words)?;
    let ids = command.choice.ids(&[])?;
    let states = command.choice.states.as_deref().map(parse_states).transpose()?.unwrap_or(STATES.to_vec());
    let format = if command.brief { "JobID,State,ExitCode" } else { &command.format };
    let mut columns = of_names(format, '%', 0, true);
    for column in columns.iter_mut().filter(|column| column.width == 0) {
        column.width = width(&column.field);
    }
    let mut connection = context.connect()?;
    let now = connection.clock().wall();
    // Without a start time or job IDs, list the jobs since midnight.
    let since = command.starttime.as_deref().or(ids.is_empty().then_some("00:00")).map(time).transpose()?;
    let until = command.endtime.as_deref().map(time).transpose()?;
    let mut jobs = command.choice.jobs(&mut connection, &ids, true)?;
    jobs.retain(|job| {
        let is_late = job.finished_at.zip(since).is_none_or(|(end, since)| end >= since);
        is_late && until.is_none_or(|until| job.submitted_at <= until)
    });
    let mut rows = Vec::new();
    for row in read(&mut connection, jobs, &RowFilter { ids, states, each: false })? {
        let has_step = !command.allocations && row.state != PENDING;
        rows.push(row.clone());
        rows.extend(has_step.then(|| row.step()));
    }
    let is_parsable = command.parsable || command.parsable2;
    let mut pieces = Vec::new();
    for (position, column) in columns.iter().enumerate() {
        if position > 0 {
            pieces.push(FormatPiece::Text(if is_parsable { command.delimiter.clone() } else { " ".into() }));
        }
        pieces
            .push(FormatPiece::Column(Column { width: if is_parsable { 0 } else { column.width }, ..column.clone() }));
    }
    if command.parsable {
        pieces.push(FormatPiece::Text(command.delimiter));
    }
    if !command.noheader {
        print(&line(&pieces, |column| column.header.clone()));
        if !is_parsable {
            print(&line(&pieces, |column| "-".repeat(column.width)));
        }
    }
    print_rows(&rows, &pieces, Style::Accounting, now)
}

#[derive(Parser)]
#[command(name = "sinfo", no_binary_name = true, disable_help_flag = true, infer_long_args = true)]
struct SinfoCommand {
    #[arg(short = 'h', long)]
    noheader: bool,
    #[arg(short = 'o', long, value_name = "FORMAT")]
    format: Option<String>,
    /// One row for each node
    #[arg(short = 'N', long = "Node")]
    node: bool,
    #[arg(short = 'l', long = "long")]
    _long: bool,
    #[arg(short = 's', long = "summarize")]
    _summarize: bool,
    #[arg(short = 'a', long = "all")]
    _all: bool,
    #[arg(short = 'e', long = "exact")]
    _exact: bool,
    #[arg(short = 'p', long = "partition", value_name = "LIST")]
    _partition: Option<String>,
    #[arg(short = 'M', long = "clusters", value_name = "LIST")]
    _clusters: Option<String>,
    #[arg(short = 't', long = "states", value_name = "LIST")]
    _states: Option<String>,
    #[arg(short = 'n', long = "nodes", value_name = "LIST")]
    _nodes: Option<String>,
}

const INFO_LETTERS: &[(char, &str, &str)] = &[
    ('A', "nodes_ai", "NODES(A/I)"),
    ('C', "cpus_aiot", "CPUS(A/I/O/T)"),
    ('D', "nodes", "NODES"),
    ('F', "nodes_aiot", "NODES(A/I/O/T)"),
    ('G', "gres", "GRES"),
    ('N', "nodelist", "NODELIST"),
    ('P', "partition", "PARTITION"),
    ('R', "partition_name", "PARTITION"),
    ('T', "state", "STATE"),
    ('a', "up", "AVAIL"),
    ('c', "cpus", "CPUS"),
    ('f', "features", "AVAIL_FEATURES"),
    ('l', "infinite", "TIMELIMIT"),
    ('m', "memory", "MEMORY"),
    ('n', "nodelist", "HOSTNAMES"),
    ('t', "state", "STATE"),
];

pub fn sinfo(context: &Context, words: Vec<OsString>) -> CommandResult {
    let command = parsed::<SinfoCommand>(words)?;
    let default = if command.node { "%N %.6D %.9P %6t" } else { "%.9P %.5a %.10l %.6D %.6t %N" };
    let pieces = of_letters(command.format.as_deref().unwrap_or(default), INFO_LETTERS)?;
    let mut nodes = context.connect()?.nodes()?;
    nodes.retain(|node| node.role == Role::Worker);
    if !command.noheader {
        print(line(&pieces, |column| column.header.clone()).trim_end());
    }
    // Nodes in the same state and of the same size share a row.
    let size = |node: &NodeRecord| (node_state(node), node.kind());
    let mut groups: Vec<Vec<NodeRecord>> = Vec::new();
    for node in nodes {
        match groups.iter_mut().find(|group| !command.node && size(&group[0]) == size(&node)) {
            Some(group) => group.push(node),
            None => groups.push(vec![node]),
        }
    }
    let mut lines: Vec<String> =
        groups.iter().map(|group| line(&pieces, |column| info_field(group, &column.field))).collect();
    // `%P` alone lists the partition once.
    lines.dedup();
    if !lines.is_empty() {
        print(&lines.join("\n"));
    }
    Ok(0)
}

fn node_state(node: &NodeRecord) -> &'static str {
    match node.state {
        NodeState::Lost => "down",
        NodeState::Draining => "drain",
        _ if node.health.chunks_running == 0 => "idle",
        _ if node.health.chunks_running * 1_000 >= node.cpus_milli.into() => "alloc",
        _ => "mix",
    }
}

/// The value of a field for nodes in the same state.
fn info_field(nodes: &[NodeRecord], field: &str) -> String {
    let (count, state) = (nodes.len(), node_state(&nodes[0]));
    let cpus: u64 = nodes.iter().map(|node| u64::from(node.cpus_milli / 1_000)).sum();
    let used: u64 = nodes.iter().map(|node| node.health.held.cpus_milli.div_ceil(1_000)).sum::<u64>().min(cpus);
    let (is_down, is_idle) = (["down", "drain"].contains(&state), state == "idle");
    let [allocated, idle, other] = [!is_down && !is_idle, is_idle, is_down].map(|is_it| if is_it { count } else { 0 });
    let listed = |words: Vec<String>| if words.is_empty() { "(null)".into() } else { words.join(",") };
    match field {
        "nodes_ai" => format!("{allocated}/{idle}"),
        "nodes_aiot" => format!("{allocated}/{idle}/{other}/{count}"),
        "cpus_aiot" if is_down => format!("0/0/{cpus}/{cpus}"),
        "cpus_aiot" => format!("{used}/{}/0/{cpus}", cpus - used),
        "nodes" => count.to_string(),
        "nodelist" => nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(","),
        "partition" => format!("{PARTITION}*"),
        "partition_name" => PARTITION.into(),
        "state" => state.into(),
        "cpus" => (nodes[0].cpus_milli / 1_000).to_string(),
        "memory" => (nodes[0].memory >> 20).to_string(),
        "gres" => listed(gres(u64::from(nodes[0].offer.gpus) * WHOLE, &nodes[0].offer.pools)),
        "features" => listed(nodes[0].offer.labels.iter().map(|(key, value)| format!("{key}={value}")).collect()),
        word => word.into(),
    }
}

/// Rewrites `-n` to `--name`. The shared options cannot define it, because for `sacct` it means `--noheader`.
pub fn with_name(words: Vec<OsString>) -> Vec<OsString> {
    words.into_iter().map(|word| if word == "-n" { "--name".into() } else { word }).collect()
}

/// Parses the arguments of a Slurm command.
pub fn parsed<T: Parser>(words: Vec<OsString>) -> Result<T, Failure> {
    T::try_parse_from(words).map_err(|error| {
        let message = error.to_string();
        let message = message.split("\n\n").next().unwrap_or_default();
        Failure::usage(message.trim_start_matches("error: ")).hint("See doc/slurm.md")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_of_known_tools_are_parsed() {
        let words = |line: &str| line.split_whitespace().map(OsString::from).collect::<Vec<_>>();
        for line in ["--noheader -o %i-%t -t all -u ann", "--me -h -O JobID,State", "--job 1,2 --format=%i", "-p main"]
        {
            assert!(parsed::<SqueueCommand>(words(line)).is_ok(), "{line}");
        }
        for line in [
            "-X --parsable2 --clusters all --noheader --format=JobIdRaw,State --starttime 2026-01-01T00:00 --endtime now --name x",
            "-o JobID,State,NodeList --parsable2 -j 12 -j 13_1",
        ] {
            assert!(parsed::<SacctCommand>(words(line)).is_ok(), "{line}");
        }
        assert!(time("now-2days").unwrap() < time("now").unwrap());
        assert!(time("2026-01-31").is_ok() && time("soon").is_err());
    }

    #[test]
    fn formats_use_known_letters() {
        for format in [QUEUE_FORMAT, QUEUE_FORMAT_LONG] {
            assert!(of_letters(format, QUEUE_LETTERS).is_ok());
        }
    }
}
