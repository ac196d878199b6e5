//! `sstat`: the resource usage of running jobs. A worker measures a job as a whole, so all usage is
//! attributed to the batch step.

use std::ffi::OsString;

use clap::Parser;
use client::report::Failure;
use terminal::context::CommandResult;
use terminal::output::eprint;
use wire::WallTime;

use crate::Context;
use crate::choice::parsed;
use crate::format::field_not_among;
use crate::id::parse_list;
use crate::row::{Row, RowFilter, Style, duration, read};
use crate::state::RUNNING;
use crate::table::{TableOptions, table_columns};

/// The headers and default widths of all fields. The fields from `MaxVMSize` on are not measured.
/// They are accepted but stay empty, because common commands list them along with the others.
#[rustfmt::skip]
const STATUS_COLUMNS: &[(&str, usize)] = &[
    ("JobID", 12), ("MaxRSS", 10), ("MaxRSSNode", 10), ("MaxRSSTask", 10), ("AveRSS", 10),
    ("MinCPU", 10), ("MinCPUNode", 10), ("MinCPUTask", 10), ("AveCPU", 10), ("NTasks", 8),
    ("Nodelist", 20), ("MaxVMSize", 10), ("AveVMSize", 10), ("MaxPages", 8), ("AvePages", 10),
    ("MaxDiskRead", 12), ("AveDiskRead", 12), ("MaxDiskWrite", 12), ("AveDiskWrite", 12),
];
const STATUS_FORMAT: &str = "JobID,MaxRSS,MaxRSSNode,AveRSS,AveCPU,NTasks";

/// Show the resource usage of running jobs
#[derive(Parser)]
#[command(
    name = "sstat",
    no_binary_name = true,
    disable_help_flag = true,
    infer_long_args = true
)]
pub struct SstatCommand {
    /// Jobs, such as 12,13_4.batch
    #[arg(short, long, value_name = "LIST")]
    jobs: Vec<String>,
    /// Has no effect, because the only step is always shown
    #[arg(short = 'a', long = "allsteps")]
    _allsteps: bool,
    #[arg(short = 'o', long, alias = "fields", value_name = "FIELDS", default_value = STATUS_FORMAT)]
    format: Vec<String>,
    #[command(flatten)]
    table: TableOptions,
    ids: Vec<String>,
}

pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
    let command = parsed::<SstatCommand>(words)?;
    let list = [command.jobs, command.ids].concat().join(",");
    let mut ids = parse_list(&list).map_err(|error| Failure::usage(error.to_string()))?;
    if ids.is_empty() {
        return Err(Failure::usage("no job given").hint("E.g. sstat -j 12"));
    }

    let columns = table_columns(&command.format.join(","), STATUS_COLUMNS);
    for column in &columns {
        if STATUS_COLUMNS
            .iter()
            .all(|(header, _)| *header != column.header)
        {
            let known = STATUS_COLUMNS.iter().map(|(header, _)| *header);
            return Err(field_not_among(&column.field, known));
        }
    }

    let mut connection = context.connect()?;
    let jobs = connection.jobs_of(false, true)?;
    for id in &mut ids {
        id.resolve_among(&jobs);
    }
    let filter = RowFilter {
        ids,
        states: vec![RUNNING],
        each: false,
    };
    let rows = read(&mut connection, jobs, &filter)?;
    let steps: Vec<Row> = rows.into_iter().map(Row::step).collect();

    // As in Slurm, this is not an error.
    for id in &filter.ids {
        if steps.iter().all(|step| step.job.number != id.job) {
            eprint(&format!(
                "sstat: error: No steps running for job {}\n",
                id.job
            ));
        }
    }
    command.table.print(columns, &steps, |step, column| {
        field(step, &column.header).unwrap_or_default()
    })
}

/// Returns the value of a field, or `None` if it is not measured.
fn field(step: &Row, header: &str) -> Option<String> {
    Some(match header {
        "JobID" => step.field("JobIDRaw", Style::Accounting, WallTime(0))?,
        "MaxRSS" => format!("{}K", step.load()?.totals?.memory_peak >> 10),
        "AveRSS" => format!("{}K", step.load()?.memory >> 10),
        "MinCPU" | "AveCPU" => duration(step.load()?.totals?.cpu_us / 1_000_000, Style::Accounting),
        "MaxRSSNode" | "MinCPUNode" | "Nodelist" => step.nodes.first()?.clone(),
        "MaxRSSTask" | "MinCPUTask" => "0".into(),
        "NTasks" => "1".into(),
        _ => return None,
    })
}
