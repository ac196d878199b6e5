//! Jobs and chunks as arguments, as rows of tables, and as JSON.

use clap::Args;
use client::escape::printable;
use client::quantity::{age_text, size_text};
use client::request::Text;
use client::{JobSelector, json};
use job::TableRow;
use serde_json::{Map, Value, json};
use terminal::output::local_minute;
use wire::WallTime;
use wire::record::{JobRecord, RunLoad};
use wire::resources::thousandths_text;

// The argument of the commands that take several jobs.
#[derive(Args)]
pub struct Jobs {
    /// Jobs, e.g. 5, 1 3 5-8, last, all, a name, or a UUID prefix
    #[arg(required = true)]
    pub job: Vec<JobSelector>,
}

impl Jobs {
    pub fn selector(&self) -> JobSelector {
        JobSelector::union(&self.job)
    }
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
    ">SIZE",
    "COMMAND",
];

/// The columns that are dropped on a narrow terminal, the least important first.
pub const LIST_EXPENDABLE: &[&str] = &[
    "RUNNING",
    "ENDED",
    "TIME",
    "FAILED",
    "CHUNKS",
    "SIZE",
    "SUBMITTED",
    "NAME",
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
        local_minute(job.submitted_at),
        run_time.unwrap_or_else(|| "-".into()),
        job.stored.map_or_else(|| "-".into(), size_text),
        printable(&job.command),
    ]
}

/// The JSON key and value of the selected jobs: one object for a single job, else a list.
pub fn one_or_all(selector: &JobSelector, mut values: Vec<Value>) -> (&'static str, Value) {
    match selector {
        JobSelector::One(_) => ("job", values.pop().unwrap_or_default()),
        JobSelector::Numbers(_) | JobSelector::All | JobSelector::Several(_) => {
            ("jobs", values.into())
        }
    }
}

/// A row as a JSON object.
pub fn row_json(row: &TableRow) -> Value {
    row.0
        .iter()
        .map(|(column, cell)| (column.clone(), json!(Text(cell.clone()))))
        .collect::<Map<_, _>>()
        .into()
}

/// Formats the CPUs in use next to the CPUs requested, which are given in thousandths.
pub fn used_cpus(load: Option<RunLoad>, asked_milli: u64) -> String {
    let used = load.map_or("-".into(), |load| {
        format!("{:.1}", json::whole(load.cpus_milli))
    });
    format!("{used}/{}", thousandths_text(asked_milli))
}

/// Formats the memory in use next to the bytes requested.
pub fn used_memory(load: Option<RunLoad>, asked: Option<u64>) -> String {
    let text = |bytes: Option<u64>| bytes.map_or("-".into(), size_text);
    format!(
        "{}/{}",
        text(load.map(|load| load.memory)),
        text(asked.filter(|bytes| *bytes > 0))
    )
}
