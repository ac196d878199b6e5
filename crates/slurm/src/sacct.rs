//! `sacct`: lists jobs, including those that have ended, with what they have used.

use std::ffi::OsString;

use clap::Parser;
use terminal::context::CommandResult;

use crate::Context;
use crate::choice::{Choice, parsed};
use crate::format::invalid_field;
use crate::row::{Row, RowFilter, Style, add_requests};
use crate::state::{STATES, parse_states};
use crate::table::{TableOptions, table_columns};
use crate::time::moment;

/// The headers and default widths of the fields of `sacct`. Others are 10 wide, and have the header
/// that was typed.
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

/// List today's jobs, or the jobs with these IDs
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
    #[command(flatten)]
    table: TableOptions,
    #[arg(short = 'o', long, alias = "fields", value_name = "FIELDS")]
    format: Vec<String>,
    #[arg(short = 'S', long, value_name = "TIME")]
    starttime: Option<String>,
    #[arg(short = 'E', long, value_name = "TIME")]
    endtime: Option<String>,
    #[arg(short = 'a', long)]
    allusers: bool,
    /// Has no effect, because IDs are never reused
    #[arg(short = 'D', long = "duplicates")]
    _duplicates: bool,
    /// Has no effect, because there is only one cluster
    #[arg(short = 'L', long = "allclusters")]
    _allclusters: bool,
    #[arg(short, long)]
    brief: bool,
}

impl SacctCommand {
    /// The fields to print, separated by commas.
    fn field_list(&self) -> String {
        let mut lists = self.format.clone();
        if self.brief {
            lists.push("JobID,State,ExitCode".into());
        }
        if lists.is_empty() {
            return std::env::var("SACCT_FORMAT").unwrap_or_else(|_| ACCOUNTING_FORMAT.into());
        }
        lists.join(",")
    }
}

pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
    let mut command = parsed::<SacctCommand>(words)?;
    let mut ids = command.choice.ids(&[])?;
    let states = command
        .choice
        .states
        .as_deref()
        .map(parse_states)
        .transpose()?
        .unwrap_or(STATES.to_vec());
    command.choice.me |= ids.is_empty() && command.choice.user.is_none() && !command.allusers;
    let columns = table_columns(&command.field_list(), ACCOUNTING_COLUMNS);
    if let Some(column) = columns.iter().find(|it| !Row::has_field(&it.field)) {
        return Err(invalid_field(&column.field));
    }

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
    let mut jobs = command.choice.jobs(&mut connection, &mut ids, true)?;
    jobs.retain(|job| {
        let is_late = job
            .finished_at
            .zip(since)
            .is_none_or(|(end, since)| end >= since);
        is_late && until.is_none_or(|until| job.submitted_at <= until)
    });

    let filter = RowFilter {
        ids,
        states,
        each: false,
    };
    let mut rows = Vec::new();
    for row in command.choice.rows(&mut connection, jobs, &filter)? {
        let has_step = !command.allocations && row.has_started();
        rows.push(row.clone());
        rows.extend(has_step.then(|| row.step()));
    }
    add_requests(
        &mut connection,
        &mut rows,
        columns.iter().map(|column| &*column.field),
    );

    command.table.print(columns, &rows, |row, column| {
        row.field(&column.field, Style::Accounting, now)
            .unwrap_or_default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_of_known_tools_are_parsed() {
        for line in [
            "-X --parsable2 --clusters all --noheader --format=JobIdRaw,State --starttime 2026-01-01T00:00 --endtime now --name x",
            "-o JobID,State,NodeList --parsable2 -j 12 -j 13_1",
        ] {
            let words = line.split_whitespace().map(OsString::from).collect();
            assert!(parsed::<SacctCommand>(words).is_ok(), "{line}");
        }
    }
}
