//! `zg job info`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use client::escape::printable;
use client::quantity::{cpus_text, size_text};
use client::{Connection, SentFiles};
use client::{array_text, reason, shape};
use content::view::LayerEntry;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, fields, local_time};
use wire::EntryKind;
use wire::record::JobRecord;
use wire::view::looks_private;

use crate::ui::jobs::{Jobs, LIST_HEADERS, list_row, one_or_all};

/// The other facts about a job must not wait long for storage.
const STORAGE_TIMEOUT: wire::Duration = wire::Duration::from_secs(1);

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
        let selector = &self.jobs.selector();

        let jobs = connection.select_jobs(selector, true)?;
        let mut values = Vec::new();
        let mut texts = Vec::new();
        for job in &jobs {
            let spec = connection.request_of(job)?.map(|request| request.to_json());
            let mut text = info_text(output, job);

            let is_readable = spec.as_ref().is_some_and(|it| it.contains_key("places"));
            let sent = is_readable
                .then(|| sent_by_place(connection, job))
                .flatten();
            for (position, (path, count, bytes)) in sent.iter().flatten().enumerate() {
                let name = if position == 0 { "sent" } else { "" };
                let files = if *count == 1 { "file" } else { "files" };
                let path = printable(path.as_os_str().as_encoded_bytes());
                text += &format!(
                    "{name:<11} {path} ({count} {files}, {})\n",
                    size_text(*bytes)
                );
            }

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
            if let Some(sent) = sent {
                let entry = |(path, files, length): (PathBuf, u64, u64)| json!({ "path": path.to_string_lossy(), "files": files, "length": length });
                value["sent"] = sent.into_iter().map(entry).collect();
            }
            values.push(value);
        }

        let (key, value) = one_or_all(selector, values);
        output.value(key, value, || texts.join("\n"));
        Ok(0)
    }
}

/// The directories of a job's view from which files were stored, with their number and bytes. `None`
/// if it has no view, or if its files cannot be read now.
fn sent_by_place(connection: &mut Connection, job: &JobRecord) -> Option<Vec<(PathBuf, u64, u64)>> {
    let timeout = std::mem::replace(&mut connection.timeout, STORAGE_TIMEOUT);
    let sent = connection.answered_files(job);
    connection.timeout = timeout;

    let SentFiles { spec, view, .. } = sent.ok()??;
    let spec = spec.project.view?;

    let mut places: BTreeMap<PathBuf, (u64, u64)> = BTreeMap::new();
    for (layer, tree) in view.layers().enumerate() {
        for (position, entry) in tree.entries().iter().enumerate() {
            if entry.kind() != EntryKind::File || entry.place().is_none() {
                continue;
            }
            let path = view.path(LayerEntry { layer, position });
            let is_at_top = path.parent() == spec.folder() && !looks_private(&path);
            let place = spec.folder().filter(|_| is_at_top);
            let place = place.unwrap_or_else(|| spec.path_to_allow(&path));

            let (count, bytes) = places.entry(place.to_owned()).or_default();
            *count += 1;
            *bytes += entry.length();
        }
    }

    let places = places.into_iter();
    let rows = places.map(|(path, (count, bytes))| (path, count, bytes));
    Some(rows.collect())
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
