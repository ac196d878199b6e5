//! `zg job info`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use client::escape::{printable, printable_path};
use client::explain::waiting;
use client::quantity::{cpus_text, size_text};
use client::{Connection, SentFiles, array_text, json};
use content::workspace::LayerEntry;
use job::looks_private;
use serde_json::{Map, Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, fields, local_time, shortened};
use wire::ArraySpec;
use wire::record::{ChunkCounts, JobRecord};
use wire::{EntryKind, FileId};

use crate::ui::jobs::{Jobs, LIST_EXPENDABLE, LIST_HEADERS, list_row, one_or_all};
use crate::ui::json_text;

/// A short timeout, so that slow storage does not delay the rest of the job's details.
const STORAGE_TIMEOUT: wire::Duration = wire::Duration::from_secs(1);

/// Maximum width of a value. Longer values are truncated, so that each fits on one line.
const VALUE_WIDTH_MAX: usize = 80;
/// Maximum number of directories whose uploads are listed.
const PLACES_MAX: usize = 5;

/// Show the details of jobs
///
/// With --json, it also prints the job's UUID and its whole definition.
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
            let is_readable = spec.as_ref().is_some_and(|it| it.contains_key("places"));
            let sent = is_readable
                .then(|| sent_by_place(connection, job))
                .flatten();

            let mut lines = record_lines(output, job);
            lines.extend(spec.iter().flatten().filter_map(option_line));
            let places = spec.as_ref().and_then(|it| it.get("places"));
            lines.extend(place_lines(places.unwrap_or(&Value::Null)));
            lines.extend(sent_lines(sent.as_deref().unwrap_or_default()));
            let mut text = fields(&lines);

            if job.num_jobs.is_some() {
                let now = connection.clock().wall();
                let rows: Vec<Vec<String>> = connection
                    .jobs_in(job)?
                    .iter()
                    .map(|job| list_row(job, now))
                    .collect();
                text.push('\n');
                text += &output.table_with_expendable(LIST_HEADERS, &rows, LIST_EXPENDABLE);
            }
            texts.push(text);

            let mut value = Value::from(json::job(job));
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

/// The lines for the git commit, for copy mode and for the directories that chunks use in place.
/// `places` is that field of the job's definition.
fn place_lines(places: &Value) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    if let Some(commit) = places["workspace"]["git_commit"].as_str() {
        lines.push(("git commit", printable(commit.as_bytes())));
    }
    if places["is_copy"] == true {
        lines.push(("mode", "copy".to_owned()));
    }

    let lists = ["shared", "in_place"].map(|name| places["workspace"][name].as_array());
    let paths = lists.into_iter().flatten().flatten().map(json_text::line);
    let text = Vec::from_iter(paths).join(", ");
    if !text.is_empty() {
        lines.push(("in place", shortened(&text, VALUE_WIDTH_MAX)));
    }
    lines
}

/// The workspace directories from which files were uploaded, with the number of files and bytes for
/// each. Returns `None` if the job has no workspace, or if its files cannot be read now.
fn sent_by_place(connection: &mut Connection, job: &JobRecord) -> Option<Vec<(PathBuf, u64, u64)>> {
    let timeout = std::mem::replace(&mut connection.timeout, STORAGE_TIMEOUT);
    let sent = connection.uploaded_files(job);
    connection.timeout = timeout;

    let SentFiles {
        spec, workspace, ..
    } = sent.ok()??;
    let spec = spec.project.workspace?;

    let mut places: BTreeMap<PathBuf, (BTreeSet<PathBuf>, u64)> = BTreeMap::new();
    for (layer, tree) in workspace.layers().enumerate() {
        for (position, entry) in tree.entries().iter().enumerate() {
            if entry.kind() != EntryKind::File || entry.place().is_none() {
                continue;
            }
            let path = workspace.path(LayerEntry { layer, position });
            let path = content::ranges::file_of(&path).unwrap_or(path);
            let is_at_top = path.parent() == spec.project_dir() && !looks_private(&path);
            let place = spec.project_dir().filter(|_| is_at_top);
            let place = place.unwrap_or_else(|| job::path_to_allow(&spec, &path));

            let (files, bytes) = places.entry(place.to_owned()).or_default();
            files.insert(path);
            *bytes += entry.length();
        }
    }

    let places = places.into_iter();
    let rows = places.map(|(path, (files, bytes))| (path, files.len() as u64, bytes));
    Some(rows.collect())
}

/// The uploads from the directories that have the most bytes.
fn sent_lines(sent: &[(PathBuf, u64, u64)]) -> Vec<(&'static str, String)> {
    let mut sent = Vec::from_iter(sent);
    sent.sort_by_key(|(.., bytes)| Reverse(*bytes));

    let mut lines = Vec::new();
    for (path, count, bytes) in sent.iter().take(PLACES_MAX) {
        let name = if lines.is_empty() { "uploaded" } else { "" };
        let files = if *count == 1 { "file" } else { "files" };
        let path = printable_path(path);
        let text = format!("{count} {files} ({}) from {path}", size_text(*bytes));
        lines.push((name, shortened(&text, VALUE_WIDTH_MAX)));
    }
    if sent.len() > PLACES_MAX {
        let others = sent.len() - PLACES_MAX;
        lines.push(("", format!("and {others} more, which --json lists")));
    }
    lines
}

/// The line for a field of the job's definition. `None` if the record has the same fact, or if the
/// field is bookkeeping of `zg`.
fn option_line<'a>((name, value): (&'a String, &Value)) -> Option<(&'a str, String)> {
    let text = match (name.as_str(), value) {
        (
            "name" | "command" | "array" | "cpus" | "mem" | "priority" | "after" | "urgent" | "tag",
            _,
        )
        | (
            "places" | "uses" | "result_names" | "withholds_stdin" | "slurm" | "stack_limit"
            | "writable",
            _,
        ) => {
            return None;
        }
        ("env", Value::Object(variables)) => environment_text(variables),
        ("inherited", _) => inherited_text(value),
        ("input", Value::Array(inputs)) => {
            let paths = inputs.iter().filter_map(|it| input_path(it.as_str()?));
            printable(Vec::from_iter(paths).join(", ").as_bytes())
        }
        _ => without_file_ids(&json_text::line(value)),
    };
    (!text.is_empty()).then(|| (name.as_str(), shortened(&text, VALUE_WIDTH_MAX)))
}

fn environment_text(variables: &Map<String, Value>) -> String {
    let mut listed = Vec::new();
    for (name, value) in variables {
        let name = printable(name.as_bytes());
        listed.push(format!("{name}={}", json_text::line(value)));
    }
    listed.join(" ")
}

/// Counts the inherited variables, and names those that keep the job on one computer.
fn inherited_text(inherited: &Value) -> String {
    let mut text = match inherited["env"].as_array().map_or(0, Vec::len) {
        0 => return String::new(),
        count => format!("{count} variables"),
    };
    if let Some(only_on) = inherited.get("only_on") {
        let [host, names] = ["host_name", "because_of"].map(|it| json_text::line(&only_on[it]));
        text += &format!("; runs only on {host} until you allow {names}");
    }
    text
}

/// The path at which a stored input appears. `None` for the inputs that `zg` has added itself.
fn input_path(input: &str) -> Option<&str> {
    let input = input.strip_prefix("executable:").unwrap_or(input);
    let path = match input.split_once(':') {
        Some((address, path)) if starts_with_file_id(address) => path,
        _ => input,
    };
    (!path.starts_with(".zg/")).then_some(path)
}

/// Replaces the UUIDs of stored files, which mean nothing to a reader.
fn without_file_ids(text: &str) -> String {
    let mut replaced = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        if starts_with_file_id(rest) {
            replaced += "(stored)";
            rest = &rest[FILE_ID_LENGTH..];
        } else {
            replaced.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    replaced
}

const FILE_ID_LENGTH: usize = 36;

fn starts_with_file_id(text: &str) -> bool {
    text.get(..FILE_ID_LENGTH)
        .is_some_and(|start| start.parse::<FileId>().is_ok())
}

/// Formats chunk counts, for example: 4 finished, 2 failed
fn counts_text(counts: &ChunkCounts) -> String {
    let states = [
        (counts.waiting, "waiting"),
        (counts.running, "running"),
        (counts.finished, "finished"),
        (counts.failed, "failed"),
        (counts.canceled, "canceled"),
        (counts.aborted, "aborted"),
    ];
    let present = states.iter().filter(|(count, _)| *count > 0);
    Vec::from_iter(present.map(|(count, state)| format!("{count} {state}"))).join(", ")
}

fn record_lines<'a>(output: &Output, job: &JobRecord) -> Vec<(&'a str, String)> {
    let is_graph = job.num_jobs.is_some();
    let after: Vec<String> = job.after.iter().map(ToString::to_string).collect();
    let tags: Vec<String> = job
        .tags
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let reason = waiting::logged_reason(job).map(|reason| reason.text);

    let lines = [
        (
            if is_graph { "graph" } else { "job" },
            Some(job.number.to_string()),
        ),
        ("name", (!job.name.is_empty()).then(|| printable(&job.name))),
        (
            "tags",
            (!tags.is_empty()).then(|| printable(tags.join(", ").as_bytes())),
        ),
        ("state", Some(output.state(job.state.word(), 0))),
        ("reason", reason),
        ("after", (!after.is_empty()).then(|| after.join(", "))),
        ("command", Some(printable(&job.command))),
        (
            "array",
            (!is_graph && job.counts.total() > 1).then(|| {
                // `zg job set` may have changed the limit.
                array_text(&ArraySpec {
                    running_max: job.control.running_max,
                    ..job.array.clone()
                })
            }),
        ),
        ("cpus", (!is_graph).then(|| cpus_text(job.cpus_milli))),
        ("memory", job.control.memory.map(size_text)),
        (
            "priority",
            (job.control.priority != 0).then(|| job.control.priority.to_string()),
        ),
        ("urgent", job.control.is_urgent.then(|| "true".into())),
        ("chunks", Some(counts_text(&job.counts))),
        ("submitted", Some(local_time(job.submitted_at))),
        ("started", job.started_at.map(local_time)),
        ("finished", job.finished_at.map(local_time)),
        ("expires", expiry(job)),
        (
            "stored",
            job.stored.filter(|bytes| *bytes > 0).map(size_text),
        ),
        ("project", job.project.map(|project| project.to_string())),
        ("usage", client::admin::usage::summary(&job.used)),
        (
            "cost",
            (job.used.cost_nanos > 0).then(|| client::admin::usage::cost_text(job.used.cost_nanos)),
        ),
        ("reused", job.reused.map(|count| format!("{count} chunks"))),
        (
            "lost files",
            (job.files_lost != 0).then(|| format!("{}. See: zg file fsck", job.files_lost)),
        ),
    ];

    lines
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}

fn expiry(job: &JobRecord) -> Option<String> {
    match job.expires_at {
        Some(at) => Some(local_time(at)),
        None if job.is_kept => Some("never, because the job is kept".into()),
        None if job.awaits_download => Some("not before you have downloaded its files".into()),
        None => None,
    }
}
