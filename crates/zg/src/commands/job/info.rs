//! `zg job info`.

use clap::Args;
use client::escape::printable;
use client::quantity::{cpus_text, size_text};
use client::{array_text, reason, shape};
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, fields, local_time};
use wire::record::JobRecord;

use crate::ui::jobs::{Jobs, LIST_HEADERS, list_row, one_or_all};

/// Show the details of jobs
#[derive(Args)]
pub struct InfoCommand {
    #[command(flatten)]
    jobs: Jobs,
}

impl InfoCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &self.jobs.selector()?;

        let jobs = connection.select_jobs(selector, true)?;
        let mut values = Vec::new();
        let mut texts = Vec::new();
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
