//! `zg submit --file`: reads a graph of jobs from a TOML file, or from JSON as `zg job info` prints it.
//!
//! The keys of a job are the options of `zg submit` (with `_` for `-`), plus `command`, `program`, `program_file` and
//! `entries`. Top-level keys apply to all jobs. Jobs refer to each other by name in `after` and `input`, and are sorted
//! so that each depends only on earlier ones.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use client::definition::program_bytes;
use client::{Connection, GraphDraft};
use content::hash_bytes;
use serde_json::{Map, Value};
use wire::JobId;

use super::draft::{DraftBuilder, JobSource};
use super::failure::Failure;
use super::flags::JobFlags;
use super::output::Output;
use super::{flag_value, script};

/// The keys of a job that are not options of `zg submit`.
const CONTENT_KEYS: [&str; 4] = ["command", "program", "program_file", "entries"];

/// A job of the file.
struct FileJob {
    /// The job's location in the file, for error messages.
    place: String,
    id: JobId,
    values: Map<String, Value>,
    /// Positions of the jobs that this one depends on.
    needs: Vec<usize>,
}

/// Reads a file, and stores the inputs of its jobs. `flags` apply to all jobs.
pub fn prepare(
    connection: &mut Connection,
    path: &Path,
    mut flags: JobFlags,
    output: &Output,
) -> Result<GraphDraft, Failure> {
    let mut shared = read(path)?;
    let wrong = |what: String| Failure::usage(format!("{}: {what}", path.display()));
    let graph = super::draft::job_id(connection, flags.idempotency_key.take().as_deref())?;
    let mut tables = match shared.remove("job") {
        Some(Value::Array(jobs)) if !jobs.is_empty() => jobs,
        Some(_) => return Err(wrong("'job' is not a list of jobs".into()).hint("Begin each job with [[job]]")),
        // A file with one job needs no list.
        None if shared.contains_key("command") => vec![Value::Object(std::mem::take(&mut shared))],
        None => {
            return Err(
                wrong("the file defines no jobs".into()).hint("Begin each job with [[job]], and give it a command")
            );
        }
    };
    let has_list = tables.len() > 1 || !shared.is_empty();
    let name = match (flags.name.take(), shared.remove("name")) {
        (Some(name), _) => name.into_encoded_bytes(),
        (None, Some(Value::String(name))) => name.into_bytes(),
        (None, Some(_)) => return Err(wrong("'name' is not a string".into())),
        (None, None) if has_list => path.file_stem().unwrap_or_default().as_encoded_bytes().to_vec(),
        (None, None) => Vec::new(),
    };
    let mut jobs = Vec::with_capacity(tables.len());
    let mut names: BTreeMap<String, usize> = BTreeMap::new();
    for (position, table) in tables.iter_mut().enumerate() {
        let Value::Object(mut values) = table.take() else {
            return Err(wrong(format!("job {} is not a table", position + 1)));
        };
        // A job with its own command or program inherits neither.
        let has_program = ["command", "program", "program_file"].iter().any(|key| values.contains_key(*key));
        let inherited = if has_program { &["entries"][..] } else { &CONTENT_KEYS };
        for (key, value) in shared.iter().filter(|(key, _)| inherited.contains(&key.as_str())) {
            values.entry(key).or_insert_with(|| value.clone());
        }
        let mut place = format!("{}: job {}", path.display(), position + 1);
        if let Some(Value::String(name)) = values.get("name") {
            place = format!("{}: job '{name}'", path.display());
            if names.insert(name.clone(), position).is_some() {
                return Err(wrong(format!("two jobs are named '{name}'")));
            }
        }
        // Derive the ID from the graph's, so that a repeated request has the same job IDs.
        let id = graph.part(hash_bytes(&[&graph.0[..], &position.to_le_bytes()].concat()));
        jobs.push(FileJob { place, id, values, needs: Vec::new() });
    }
    let ids: Vec<JobId> = jobs.iter().map(|job| job.id).collect();
    for job in &mut jobs {
        for key in ["after", "input"] {
            let Some(value) = job.values.get_mut(key) else { continue };
            for text in texts(value) {
                let prefix = if key == "input" { "job:" } else { "" };
                let Some(position) = replace_name(text, prefix, &names, &ids) else { continue };
                job.needs.push(position);
            }
        }
    }
    let mut builder = DraftBuilder::new(connection, output);
    for position in in_order(&jobs).map_err(wrong)? {
        let FileJob { place, id, values, .. } = &jobs[position];
        if !["command", "image", "noop"].iter().any(|key| values.contains_key(*key) || shared.contains_key(*key)) {
            let hint = "For example: command = [\"sh\", \"-c\", \"make all\"]";
            return Err(Failure::usage(format!("{place}: no command given")).hint(hint));
        }
        let mut source = source(place, values)?;
        source.flags = flags.clone().over(source.flags.over(self::source(&path.display().to_string(), &shared)?.flags));
        source.flags.idempotency_key = Some(id.to_string());
        builder.add(source).map_err(|failure| failure.at(place))?;
    }
    Ok(GraphDraft { graph, name, jobs: builder.finish()? })
}

fn read(path: &Path) -> Result<Map<String, Value>, Failure> {
    let text = flag_value::text(path)?;
    let parsed: Result<Value, String> = match text.trim_start().starts_with('{') {
        true => serde_json::from_str(&text).map_err(|error| error.to_string()),
        false => node::settings::parse(&text),
    };
    match parsed {
        Ok(Value::Object(values)) => Ok(values),
        Ok(_) => Err(Failure::usage(format!("{}: the top level is not a table", path.display()))),
        Err(error) => {
            // Drop the excerpt of the file that the parser prints below the error's position.
            let lines: Vec<&str> = error.lines().filter(|line| !line.contains('|')).collect();
            Err(Failure::usage(format!("{}: {}", path.display(), lines.join(": "))))
        }
    }
}

/// The strings in a value: the value itself, or the items of a list.
fn texts(value: &mut Value) -> Vec<&mut String> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(list) => list.iter_mut().flat_map(texts).collect(),
        _ => Vec::new(),
    }
}

/// Replaces the name of a job in the file with its UUID, and returns the job's position. The name starts after `prefix`
/// or a condition such as `any:`, and extends to the end of the text or to a `.`, `/` or `:`.
fn replace_name(text: &mut String, prefix: &str, names: &BTreeMap<String, usize>, ids: &[JobId]) -> Option<usize> {
    let start = match prefix {
        "" => text.find(':').map_or(0, |colon| colon + 1),
        _ => text.strip_prefix(prefix).map(|_| prefix.len())?,
    };
    let rest = &text[start..];
    let is_named = |name: &&String| {
        rest.strip_prefix(name.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '/', ':']))
    };
    let name = names.keys().filter(is_named).max_by_key(|name| name.len())?;
    let position = names[name];
    let end = start + name.len();
    text.replace_range(start..end, &ids[position].to_string());
    Some(position)
}

/// Returns the positions of the jobs in dependency order. Fails if the dependencies form a cycle.
fn in_order(jobs: &[FileJob]) -> Result<Vec<usize>, String> {
    let mut order = Vec::with_capacity(jobs.len());
    let mut is_placed = vec![false; jobs.len()];
    while order.len() < jobs.len() {
        let before = order.len();
        for (position, job) in jobs.iter().enumerate() {
            if !is_placed[position] && job.needs.iter().all(|need| is_placed[*need]) {
                is_placed[position] = true;
                order.push(position);
            }
        }
        if order.len() == before {
            let waiting = jobs.iter().zip(&is_placed).filter(|(_, is_placed)| !**is_placed);
            let names: Vec<&str> =
                waiting.map(|(job, _)| job.place.rsplit(": ").next().unwrap_or_default()).take(5).collect();
            return Err(format!("these jobs wait for each other: {}", names.join(", ")));
        }
    }
    Ok(order)
}

/// Turns the keys of a job into its flags and command.
fn source(place: &str, values: &Map<String, Value>) -> Result<JobSource, Failure> {
    let wrong = |key: &str, what: &str| Failure::usage(format!("{place}: '{key}' is not {what}"));
    let list = |key: &str| match values.get(key) {
        None => Ok(Vec::new()),
        Some(Value::Array(list)) => {
            list.iter().map(|item| word(item).ok_or_else(|| wrong(key, "a list of strings"))).collect()
        }
        Some(_) => Err(wrong(key, "a list").hint(format!("For example: {key} = [\"sh\", \"-c\", \"make all\"]"))),
    };
    let mut flags: Vec<OsString> = Vec::new();
    for (key, value) in values {
        let flag = format!("--{}", key.replace('_', "-"));
        let items = match value {
            _ if CONTENT_KEYS.contains(&key.as_str()) => continue,
            Value::Bool(false) | Value::Null => continue,
            Value::Bool(true) => {
                flags.push(flag.into());
                continue;
            }
            Value::Object(pairs) => {
                let pair = |(name, value): (&String, &Value)| Some(format!("{name}={}", word(value)?));
                pairs.iter().map(pair).collect::<Option<Vec<String>>>()
            }
            Value::Array(list) => list.iter().map(word).collect(),
            value => word(value).map(|word| vec![word]),
        };
        let items = items.ok_or_else(|| wrong(key, "a string, a number, or a list of them"))?;
        flags.extend(items.into_iter().map(|item| format!("{flag}={item}").into()));
    }
    if matches!(values.get("entries"), Some(Value::Array(entries)) if entries.is_empty()) {
        return Err(wrong("entries", "a list of at least one line"));
    }
    let program = match values.get("program") {
        None => None,
        Some(Value::String(text)) => {
            Some(program_bytes(text).ok_or_else(|| wrong("program", "valid base64 after its prefix 'base64:'"))?)
        }
        Some(_) => return Err(wrong("program", "a string")),
    };
    let address = |value: &Value| value.as_str()?.parse().ok();
    let program_file = values.get("program_file").map(|value| {
        address(value).ok_or_else(|| wrong("program_file", "the address of a stored file").hint("See: zg file list"))
    });
    Ok(JobSource {
        flags: script::parse(place, flags)?,
        command: list("command")?.into_iter().map(OsString::from).collect(),
        program,
        program_file: program_file.transpose()?,
        entries: list("entries")?.into_iter().map(String::into_bytes).collect(),
    })
}

fn word(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a_job(name: &str, needs: &[usize]) -> FileJob {
        FileJob { place: format!("f: job '{name}'"), id: JobId::NIL, values: Map::new(), needs: needs.to_vec() }
    }

    #[test]
    fn jobs_are_sorted_in_dependency_order() {
        let order = in_order(&[a_job("a", &[2]), a_job("b", &[]), a_job("c", &[1])]);
        assert_eq!(order, Ok(vec![1, 2, 0]));
        let circle = in_order(&[a_job("a", &[1]), a_job("b", &[0]), a_job("c", &[])]);
        assert_eq!(circle, Err("these jobs wait for each other: job 'a', job 'b'".into()));
    }

    #[test]
    fn only_names_that_refer_to_a_job_are_replaced() {
        let names = BTreeMap::from([("map".to_owned(), 0), ("map.2".to_owned(), 1)]);
        let ids = [JobId([1; 16]), JobId([2; 16])];
        let replaced = |text: &str, prefix| {
            let mut text = text.to_owned();
            let position = replace_name(&mut text, prefix, &names, &ids);
            (position, text.replace(&ids[0].to_string(), "A").replace(&ids[1].to_string(), "B"))
        };
        assert_eq!(replaced("map", ""), (Some(0), "A".into()));
        assert_eq!(replaced("each:map.2", ""), (Some(1), "each:B".into()));
        assert_eq!(replaced("ok:36", ""), (None, "ok:36".into()));
        assert_eq!(replaced("job:map.%{CHUNK}/map:in", "job:"), (Some(0), "job:A.%{CHUNK}/map:in".into()));
        assert_eq!(replaced("map:data", "job:"), (None, "map:data".into()));
        assert_eq!(replaced("job:maps/x", "job:"), (None, "job:maps/x".into()));
    }
}
