//! `squeue` and `sacct`: tables for people and for the tools that parse them.

use std::ffi::OsString;

use clap::Parser;
use client::Connection;
use client::report::Failure;
use terminal::context::CommandResult;
use terminal::output::print;
use wire::ErrorCode;
use wire::record::JobRecord;

use crate::format::{Column, FormatPiece, columns, line, of_letters, of_long_names, of_names};
use crate::id::{SlurmId, parse_list};
use crate::place::hosts;
use crate::row::{
    PENDING, RUNNING, Row, RowFilter, STATES, Style, add_requests, parse_states, read, tag,
};
use crate::time::moment;
use crate::{CLUSTER, Context, user_name};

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
    ('y', "Nice", "NICE"),
];
const QUEUE_FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const QUEUE_FORMAT_LONG: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const QUEUE_FORMAT_START: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %R";
const QUEUE_ORDER: &str = "P,t,-p";
/// The headers and default widths of the fields of `sacct`. Others are 10 wide, and have the header that was typed.
#[rustfmt::skip]
const ACCOUNTING_COLUMNS: &[(&str, usize)] = &[
    ("Account", 10), ("AllocCPUS", 10), ("AllocTRES", 10), ("AveRSS", 10), ("Cluster", 10), ("Comment", 14),
    ("CPUTime", 10), ("CPUTimeRAW", 10), ("Elapsed", 10), ("ElapsedRaw", 10), ("Eligible", 19), ("End", 19),
    ("ExitCode", 8), ("JobID", 12), ("JobIDRaw", 12), ("JobName", 10), ("MaxRSS", 10), ("NCPUS", 10), ("NNodes", 8),
    ("NodeList", 15), ("NTasks", 8), ("Partition", 10), ("QOS", 10), ("Reason", 22), ("ReqCPUS", 8), ("ReqMem", 10),
    ("ReqTRES", 10), ("Start", 19), ("State", 10), ("Submit", 19), ("Timelimit", 10), ("TotalCPU", 10), ("User", 9),
    ("WorkDir", 20),
];
const ACCOUNTING_FORMAT: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";

/// The job filters shared by `squeue`, `sacct` and `scancel`.
#[derive(clap::Args)]
pub struct Choice {
    /// Jobs, such as 12,13_4
    #[arg(short, long = "jobs", alias = "job", value_name = "LIST", action = clap::ArgAction::Append)]
    jobs: Vec<String>,
    #[arg(
        short,
        long = "user",
        alias = "users",
        alias = "uid",
        value_name = "LIST"
    )]
    user: Option<String>,
    #[arg(long)]
    me: bool,
    #[arg(short = 'n', long = "name", alias = "jobname", value_name = "LIST")]
    name: Option<String>,
    #[arg(short = 't', long = "states", alias = "state", value_name = "LIST")]
    pub states: Option<String>,
    #[arg(short = 'p', long = "partition", value_name = "LIST")]
    partition: Option<String>,
    #[arg(short = 'M', long = "clusters", value_name = "LIST")]
    pub clusters: Option<String>,
    #[arg(short = 'A', long = "account", alias = "accounts", value_name = "LIST")]
    account: Option<String>,
    #[arg(short, long, value_name = "LIST")]
    qos: Option<String>,
    #[arg(short = 'w', long, value_name = "LIST")]
    nodelist: Option<String>,
}

/// Refuses a `--clusters` that does not name this one.
pub fn check_cluster(list: Option<&str>) -> Result<(), Failure> {
    match list.filter(|list| !list.split(',').any(|name| name == "all" || name == CLUSTER)) {
        Some(list) => Err(Failure::usage(format!(
            "--clusters {list} is not supported: this cluster is {CLUSTER}"
        ))),
        None => Ok(()),
    }
}

impl Choice {
    pub fn ids(&self, further: &[String]) -> Result<Vec<SlurmId>, Failure> {
        let lists = self.jobs.iter().chain(further).map(|list| parse_list(list));
        let lists = lists
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| Failure::usage(error.to_string()))?;
        Ok(lists.concat())
    }

    /// Fails if the selection may be wider than what was meant.
    pub fn check_exact(&self, ids: &[String]) -> Result<(), Failure> {
        // An empty value is usually an unset variable, and must not widen the selection.
        let mut values = ids
            .iter()
            .chain(&self.jobs)
            .chain(self.filters())
            .chain(&self.states);
        if values.any(|value| value.trim_matches([' ', ',']).is_empty()) {
            return Err(Failure::usage(
                "an empty job id or filter is not supported, so nothing was canceled",
            ));
        }
        if let Some(step) = ids.iter().chain(&self.jobs).find(|id| id.contains('.')) {
            let message =
                format!("{step}: canceling a step is not supported, so nothing was canceled");
            return Err(Failure::usage(message).hint("To cancel the whole job, give only its id"));
        }
        if self.me && self.user.is_some() {
            return Err(Failure::usage(
                "--me with --user is not supported, so nothing was canceled",
            ));
        }
        Ok(())
    }

    fn filters(&self) -> impl Iterator<Item = &String> {
        [
            &self.user,
            &self.name,
            &self.partition,
            &self.account,
            &self.qos,
            &self.nodelist,
        ]
        .into_iter()
        .flatten()
    }

    /// True if the options filter jobs by more than ids and states.
    pub fn is_narrow(&self) -> bool {
        self.me || self.filters().next().is_some()
    }

    /// Reads the rows of these jobs that are on the chosen nodes.
    pub fn rows(
        &self,
        connection: &mut Connection,
        jobs: Vec<JobRecord>,
        filter: &RowFilter,
    ) -> Result<Vec<Row>, Failure> {
        let nodes = self.nodelist.as_deref().map(hosts).transpose()?;
        let mut rows = read(connection, jobs, filter)?;
        rows.retain(|row| nodes.as_ref().is_none_or(|nodes| nodes.contains(&row.node)));
        Ok(rows)
    }

    /// Returns the jobs that match the filters and `ids`. `ended` includes jobs that have ended.
    pub fn jobs(
        &self,
        connection: &mut Connection,
        ids: &[SlurmId],
        ended: bool,
    ) -> Result<Vec<JobRecord>, Failure> {
        check_cluster(self.clusters.as_deref())?;
        let own = user_name();
        let users: Vec<&str> = self
            .user
            .iter()
            .flat_map(|users| users.split(','))
            .collect();
        let is_own = self.me || !users.is_empty() && users.iter().all(|user| *user == own);
        let mut jobs = connection.jobs_of(ended || !ids.is_empty(), !is_own)?;
        let names: Vec<&str> = self
            .name
            .iter()
            .flat_map(|names| names.split(','))
            .collect();
        jobs.retain(|job| {
            let owner = client::shape::owner(job);
            let is_of_user =
                is_own || users.is_empty() || users.contains(&owner.as_deref().unwrap_or(&own));
            let has_name = names.is_empty() || names.iter().any(|name| name.as_bytes() == job.name);
            let has_tag = |(key, wanted): (&str, &Option<String>)| {
                let is_listed = |list: &String| {
                    tag(job, key)
                        .split(',')
                        .any(|own| list.split(',').any(|it| it == own))
                };
                wanted.as_ref().is_none_or(is_listed)
            };
            let has_tags = [
                ("partition", &self.partition),
                ("account", &self.account),
                ("qos", &self.qos),
            ]
            .into_iter()
            .all(has_tag);
            is_of_user
                && has_name
                && has_tags
                && (ids.is_empty() || ids.iter().any(|id| id.job == job.number))
        });
        Ok(jobs)
    }
}

/// List the jobs that wait or run
#[derive(Parser)]
#[command(
    name = "squeue",
    no_binary_name = true,
    disable_help_flag = true,
    infer_long_args = true
)]
pub struct SqueueCommand {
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
    /// As fast either way
    #[arg(long = "only-job-state")]
    _only_job_state: bool,
    /// No partition is hidden anyway
    #[arg(short = 'a', long = "all")]
    _all: bool,
    /// Letters of --format; with a minus, in descending order
    #[arg(short = 'S', long, value_name = "LIST", allow_hyphen_values = true, default_value = QUEUE_ORDER)]
    sort: String,
    /// List the jobs that wait
    #[arg(long)]
    start: bool,
    #[arg(short, long, hide = true)]
    steps: bool,
}

pub fn squeue(context: &Context, words: Vec<OsString>) -> CommandResult {
    let command = parsed::<SqueueCommand>(words)?;
    if command.steps {
        return Err(Failure::usage(
            "--steps is not supported: steps are not recorded",
        ));
    }
    let order = parse_order(&command.sort)?;
    let states = match &command.choice.states {
        Some(states) => parse_states(states)?,
        None if command.start => vec![PENDING],
        None => vec![PENDING, RUNNING],
    };
    let ids = command.choice.ids(&[])?;
    let pieces = match &command.fields {
        Some(fields) => of_long_names(fields, QUEUE_LETTERS),
        None => {
            let default = match (command.start, command.long) {
                (true, _) => QUEUE_FORMAT_START,
                (false, true) => QUEUE_FORMAT_LONG,
                (false, false) => QUEUE_FORMAT,
            };
            let format = command
                .format
                .or_else(|| std::env::var("SQUEUE_FORMAT").ok());
            of_letters(format.as_deref().unwrap_or(default), QUEUE_LETTERS)?
        }
    };
    check_fields(&pieces)?;
    let mut connection = context.connect()?;
    let now = connection.clock().wall();
    let wants_ended = states
        .iter()
        .any(|state| ![PENDING, RUNNING].contains(state));
    let jobs = command.choice.jobs(&mut connection, &ids, wants_ended)?;
    if let ([id], true) = (&ids[..], jobs.is_empty() && !command.choice.is_narrow()) {
        return Err(Failure::new(
            ErrorCode::UnknownJob,
            format!(
                "slurm_load_jobs error: Invalid job id specified: {}",
                id.job
            ),
        )
        .exit(1));
    }
    let is_listed = |job: &JobRecord| {
        job.finished_at
            .is_none_or(|end| now.0.saturating_sub(end.0) < ENDED_AGE_MAX_US)
    };
    let jobs = jobs.into_iter().filter(is_listed).collect();
    let mut rows = command.choice.rows(
        &mut connection,
        jobs,
        &RowFilter {
            ids,
            states,
            each: command.array,
        },
    )?;
    add_requests(
        &mut connection,
        &mut rows,
        columns(&pieces).map(|column| &*column.field),
    );
    for (field, is_descending) in order.into_iter().rev() {
        match is_descending {
            true => rows.sort_by_cached_key(|row| std::cmp::Reverse(row.sort_key(field, now))),
            false => rows.sort_by_cached_key(|row| row.sort_key(field, now)),
        }
    }
    if !command.noheader {
        print(&line(&pieces, |column| column.header.clone()));
    }
    print_rows(&rows, &pieces, |row, column| {
        row.field(&column.field, Style::Queue, now)
            .unwrap_or_default()
    })
}

/// Parses a list such as `P,-p`. Returns each field, and true if it descends.
fn parse_order(list: &str) -> Result<Vec<(&'static str, bool)>, Failure> {
    let key = |item: &str| {
        let found = QUEUE_LETTERS
            .iter()
            .find(|(letter, ..)| item.trim_start_matches(['+', '-']) == letter.to_string());
        let (_, field, _) = found.ok_or_else(|| {
            Failure::usage(format!("--sort: '{item}' is not a letter of --format"))
        })?;
        Ok((*field, item.starts_with('-')))
    };
    list.split(',').map(key).collect()
}

fn check_fields(pieces: &[FormatPiece]) -> Result<(), Failure> {
    match columns(pieces).find(|column| !Row::has_field(&column.field)) {
        Some(column) => Err(Failure::usage(format!(
            "Invalid field requested: \"{}\"",
            column.field
        ))
        .hint("See the manual's chapter on Slurm")),
        None => Ok(()),
    }
}

fn print_rows(
    rows: &[Row],
    pieces: &[FormatPiece],
    value: impl Fn(&Row, &Column) -> String,
) -> CommandResult {
    let lines: Vec<String> = rows
        .iter()
        .map(|row| line(pieces, |column| value(row, column)))
        .collect();
    if !lines.is_empty() {
        print(&lines.join("\n"));
    }
    Ok(0)
}

/// List the jobs of today, or those with these ids
#[derive(Parser)]
#[command(
    name = "sacct",
    no_binary_name = true,
    disable_help_flag = true,
    infer_long_args = true
)]
#[command(mut_arg("name", |it| it.short(None)), mut_arg("partition", |it| it.short('r')))]
#[command(mut_arg("states", |it| it.short('s')), mut_arg("nodelist", |it| it.short('N')))]
pub struct SacctCommand {
    #[command(flatten)]
    choice: Choice,
    /// Omit job steps
    #[arg(short = 'X', long)]
    allocations: bool,
    #[arg(short = 'n', long)]
    noheader: bool,
    #[arg(short = 'P', long)]
    parsable2: bool,
    #[arg(short, long)]
    parsable: bool,
    #[arg(long, default_value = "|")]
    delimiter: String,
    #[arg(short = 'o', long, alias = "fields", value_name = "FIELDS")]
    format: Vec<String>,
    #[arg(short = 'S', long, value_name = "TIME")]
    starttime: Option<String>,
    #[arg(short = 'E', long, value_name = "TIME")]
    endtime: Option<String>,
    #[arg(short = 'a', long)]
    allusers: bool,
    /// Ids are never used twice
    #[arg(short = 'D', long = "duplicates")]
    _duplicates: bool,
    /// There is one cluster
    #[arg(short = 'L', long = "allclusters")]
    _allclusters: bool,
    /// Show memory in the unit in which it is recorded
    #[arg(long)]
    noconvert: bool,
    #[arg(long, value_name = "UNIT", value_parser = ["K", "M", "G", "T"])]
    units: Option<String>,
    #[arg(short, long)]
    brief: bool,
}

/// Writes an amount such as `2048M` in `unit`, or else in the largest unit that divides it.
pub fn converted(amount: &str, unit: Option<&str>) -> String {
    const UNITS: [&str; 4] = ["K", "M", "G", "T"];
    let kibibytes = (0..)
        .zip(UNITS)
        .find_map(|(at, unit)| Some(amount.strip_suffix(unit)?.parse::<u64>().ok()? << (10 * at)));
    let Some(kibibytes) = kibibytes.filter(|kibibytes| *kibibytes > 0) else {
        return amount.into();
    };
    let is_whole = |at: &usize| kibibytes % (1 << (10 * at)) == 0;
    let at = UNITS
        .iter()
        .position(|known| Some(*known) == unit)
        .or((0..UNITS.len()).rfind(is_whole))
        .unwrap_or(0);
    let number = kibibytes as f64 / (1_u64 << (10 * at)) as f64;
    format!(
        "{number:.decimals$}{}",
        UNITS[at],
        decimals = if is_whole(&at) { 0 } else { 2 }
    )
}

fn accounting_columns(format: &str) -> Vec<Column> {
    let mut columns = of_names(format, 0);
    for column in &mut columns {
        let known = ACCOUNTING_COLUMNS
            .iter()
            .find(|(header, _)| header.eq_ignore_ascii_case(&column.field));
        let (header, width) = known.map_or((column.header.clone(), 10), |(header, width)| {
            ((*header).into(), *width)
        });
        column.header = header;
        if column.width == 0 {
            column.width = width;
            column.is_right = !column.header.starts_with("JobID");
        }
    }
    columns
}

pub fn sacct(context: &Context, words: Vec<OsString>) -> CommandResult {
    let mut command = parsed::<SacctCommand>(words)?;
    let ids = command.choice.ids(&[])?;
    let states = command
        .choice
        .states
        .as_deref()
        .map(parse_states)
        .transpose()?
        .unwrap_or(STATES.to_vec());
    command.choice.me |= ids.is_empty() && command.choice.user.is_none() && !command.allusers;
    command
        .format
        .extend(command.brief.then(|| "JobID,State,ExitCode".into()));
    if command.format.is_empty() {
        command
            .format
            .push(std::env::var("SACCT_FORMAT").unwrap_or_else(|_| ACCOUNTING_FORMAT.into()));
    }
    let columns = accounting_columns(&command.format.join(","));
    let mut connection = context.connect()?;
    let now = connection.clock().wall();
    // Without a start time or job IDs, list the jobs since midnight.
    let since = command
        .starttime
        .as_deref()
        .or(ids.is_empty().then_some("00:00"))
        .map(moment)
        .transpose()?;
    let until = command.endtime.as_deref().map(moment).transpose()?;
    let mut jobs = command.choice.jobs(&mut connection, &ids, true)?;
    jobs.retain(|job| {
        let is_late = job
            .finished_at
            .zip(since)
            .is_none_or(|(end, since)| end >= since);
        is_late && until.is_none_or(|until| job.submitted_at <= until)
    });
    let mut rows = Vec::new();
    for row in command.choice.rows(
        &mut connection,
        jobs,
        &RowFilter {
            ids,
            states,
            each: false,
        },
    )? {
        let has_step = !command.allocations && row.has_started();
        rows.push(row.clone());
        rows.extend(has_step.then(|| row.step()));
    }
    add_requests(
        &mut connection,
        &mut rows,
        columns.iter().map(|column| &*column.field),
    );
    let is_parsable = command.parsable || command.parsable2;
    let mut pieces = Vec::new();
    for (position, column) in columns.iter().enumerate() {
        if position > 0 {
            pieces.push(FormatPiece::Text(if is_parsable {
                command.delimiter.clone()
            } else {
                " ".into()
            }));
        }
        pieces.push(FormatPiece::Column(Column {
            width: if is_parsable { 0 } else { column.width },
            ..column.clone()
        }));
    }
    if !command.parsable2 {
        pieces.push(FormatPiece::Text(if is_parsable {
            command.delimiter
        } else {
            " ".into()
        }));
    }
    check_fields(&pieces)?;
    if !command.noheader {
        print(&line(&pieces, |column| column.header.clone()));
        if !is_parsable {
            print(&line(&pieces, |column| "-".repeat(column.width)));
        }
    }
    print_rows(&rows, &pieces, |row, column| {
        let mut value = row
            .field(&column.field, Style::Accounting, now)
            .unwrap_or_default();
        let is_memory = ["ReqMem", "MaxRSS", "AveRSS"].contains(&&*column.header);
        if is_memory && !command.noconvert {
            value = converted(&value, command.units.as_deref());
        }
        // A plus shows that a value was cut.
        if column.width > 0 && value.chars().count() > column.width {
            value = value.chars().take(column.width - 1).chain(['+']).collect();
        }
        value
    })
}

/// Parses the arguments of a Slurm command.
pub fn parsed<T: Parser>(words: Vec<OsString>) -> Result<T, Failure> {
    T::try_parse_from(words).map_err(|error| {
        let message = error.to_string();
        let message = message.split("\n\n").next().unwrap_or_default();
        Failure::usage(message.trim_start_matches("error: "))
            .hint("See the manual's chapter on Slurm")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_of_known_tools_are_parsed() {
        let words = |line: &str| {
            line.split_whitespace()
                .map(OsString::from)
                .collect::<Vec<_>>()
        };
        for line in [
            "--noheader -o %i-%t -t all -u ann",
            "--me -h -O JobID,State",
            "--job 1,2 --format=%i",
            "-p main",
        ] {
            assert!(parsed::<SqueueCommand>(words(line)).is_ok(), "{line}");
        }
        for line in [
            "-X --parsable2 --clusters all --noheader --format=JobIdRaw,State --starttime 2026-01-01T00:00 --endtime now --name x",
            "-o JobID,State,NodeList --parsable2 -j 12 -j 13_1",
        ] {
            assert!(parsed::<SacctCommand>(words(line)).is_ok(), "{line}");
        }
    }

    #[test]
    fn formats_use_known_letters() {
        for format in [QUEUE_FORMAT, QUEUE_FORMAT_LONG, QUEUE_FORMAT_START] {
            assert!(of_letters(format, QUEUE_LETTERS).is_ok());
        }
    }
}
