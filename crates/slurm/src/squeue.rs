//! `squeue`: lists the jobs that wait or run.

use std::ffi::OsString;

use clap::Parser;
use client::report::Failure;
use terminal::context::CommandResult;
use terminal::output::print;
use wire::ErrorCode;

use crate::Context;
use crate::choice::{Choice, parsed};
use crate::format::{FormatPiece, columns, line, of_letters, of_long_names};
use crate::row::{RowFilter, Style, add_requests, check_fields, print_rows};
use crate::state::{LIVE, PENDING, parse_states};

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

/// List pending and running jobs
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
    /// Print one row for each array element
    #[arg(short = 'r', long)]
    array: bool,
    /// Has no effect, because the query is equally fast without it
    #[arg(long = "only-job-state")]
    _only_job_state: bool,
    /// Has no effect, because no partition is hidden
    #[arg(short = 'a', long = "all")]
    _all: bool,
    /// Fields to sort by, as --format letters; prefix a letter with - for descending order
    #[arg(short = 'S', long, value_name = "LIST", allow_hyphen_values = true, default_value = QUEUE_ORDER)]
    sort: String,
    /// List only pending jobs
    #[arg(long)]
    start: bool,
    #[arg(short, long, hide = true)]
    steps: bool,
}

impl SqueueCommand {
    /// The columns to print, and the text between them.
    fn pieces(&self) -> Result<Vec<FormatPiece>, Failure> {
        if let Some(fields) = &self.fields {
            return Ok(of_long_names(fields, QUEUE_LETTERS));
        }

        let default = if self.start {
            QUEUE_FORMAT_START
        } else if self.long {
            QUEUE_FORMAT_LONG
        } else {
            QUEUE_FORMAT
        };
        let format = self
            .format
            .clone()
            .or_else(|| std::env::var("SQUEUE_FORMAT").ok());
        of_letters(format.as_deref().unwrap_or(default), QUEUE_LETTERS)
    }
}

pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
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
        None => LIVE.to_vec(),
    };
    let mut ids = command.choice.ids(&[])?;
    let pieces = command.pieces()?;
    check_fields(&pieces)?;

    let mut connection = context.connect()?;
    let now = connection.clock().wall();
    let wants_ended = states.iter().any(|state| !LIVE.contains(state));
    let mut jobs = command
        .choice
        .jobs(&mut connection, &mut ids, wants_ended)?;
    if let [id] = &ids[..]
        && jobs.is_empty()
        && !command.choice.is_narrow()
    {
        let message = format!(
            "slurm_load_jobs error: Invalid job id specified: {}",
            id.job
        );
        return Err(Failure::new(ErrorCode::UnknownJob, message).exit(1));
    }

    jobs.retain(|job| {
        job.finished_at
            .is_none_or(|end| now.0.saturating_sub(end.0) < ENDED_AGE_MAX_US)
    });
    let filter = RowFilter {
        ids,
        states,
        each: command.array,
    };
    let mut rows = command.choice.rows(&mut connection, jobs, &filter)?;
    add_requests(
        &mut connection,
        &mut rows,
        columns(&pieces).map(|column| &*column.field),
    );

    for (field, is_descending) in order.into_iter().rev() {
        if is_descending {
            rows.sort_by_cached_key(|row| std::cmp::Reverse(row.sort_key(field, now)));
        } else {
            rows.sort_by_cached_key(|row| row.sort_key(field, now));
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

/// Parses a list such as `P,-p`. Returns each field, paired with true if its order is descending.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_of_known_tools_are_parsed() {
        for line in [
            "--noheader -o %i-%t -t all -u ann",
            "--me -h -O JobID,State",
            "--job 1,2 --format=%i",
            "-p main",
        ] {
            let words = line.split_whitespace().map(OsString::from).collect();
            assert!(parsed::<SqueueCommand>(words).is_ok(), "{line}");
        }
    }

    #[test]
    fn formats_use_known_letters() {
        for format in [QUEUE_FORMAT, QUEUE_FORMAT_LONG, QUEUE_FORMAT_START] {
            assert!(of_letters(format, QUEUE_LETTERS).is_ok());
        }
    }
}
