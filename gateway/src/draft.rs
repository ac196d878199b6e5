//! Builds a job from the JSON body of a request. The fields have the names of the flags of `zg submit`.
//!
//! Inputs have to be stored files: a path would name a file of the gateway's machine.

use std::borrow::Cow;

use client::definition::{parse_retry_on, parse_signal, program_bytes};
use client::quantity::{parse_cpus_milli, parse_duration_ms, parse_size, parse_wait_ms};
use client::{Connection, FutureResults, InputSource, JobDraft, ParentJob, ParseError, RETRY_WAIT_MS};
use serde_json::Value;
use wire::job::{Dependency, Input, JobPayment, Variables, replace};
use wire::{AccountId, ArraySpec, DependencyKind, FileAddress, Keep, WallTime};

use crate::field::FieldType::{Flag, Number, Text};
use crate::field::{ACCOUNT, COUNT, JsonBody, PAIRS, TEXTS, objects};
use crate::problem::Problem;

objects! {
    pub JOB_REQUEST "JobRequest" {
        "command"?: TEXTS, "The program, looked up on the worker, and its arguments";
        "program"?: Text, "Text of a script to run. For a binary: the prefix base64: and its encoded bytes";
        "program_file"?: Text, "Address of a stored file to run as the program";
        "image"?: Text, "Address of a stored archive from docker save: the command runs in this image";
        "name"?: Text, "Display name";
        "array"?: Text, "One chunk per number: 1-1000, 1-1000:2 or 1,3,5-8; with %N, at most N at a time";
        "entries"?: TEXTS, "Run one chunk per entry, available as $ZG_ENTRY";
        "replace"?: Text, "Text in the command to replace with the chunk's entry or, without entries, its number";
        "stdin"?: Text, "Address of a stored file to use as standard input";
        "stdout"?: Text, "Absolute path on the worker's machine: standard output is appended to this file. %{JOB} and %{CHUNK} are \
            replaced by numbers, and %% by a percent sign";
        "stderr"?: Text, "Like stdout, for standard error";
        "cwd"?: Text, "Directory of the worker's machine to run in. Default: a new one for each chunk";
        "no_sandbox"?: Flag, "Run on the worker's machine itself, without a sandbox";
        "host_tmp"?: Flag, "Show the machine's /tmp in the sandbox instead of a private one";
        "env"?: PAIRS, "Environment variables";
        "chunk_env"?: PAIRS, "Environment variables that may contain %{JOB}, %{CHUNK}, %{ATTEMPT}, %{RESTARTS} and %{NODE}";
        "cpus"?: Text, "CPUs per chunk, such as 2 or 0.5";
        "mem"?: Text, "Memory per chunk, such as 4GiB";
        "time_limit"?: Text, "Maximum run time of a chunk, such as 90s or 1h30m";
        "signal"?: Text, "Signal that the program gets some time before its time limit, such as USR1@60s";
        "priority"?: Number(i32::MIN as i64, i32::MAX as u64), "Higher priorities run first";
        "retries"?: COUNT, "How many times to retry a failed chunk";
        "retry_wait"?: Text, "Delay before the first retry, such as 10s; it doubles with each retry [default: 1s]";
        "retry_on"?: Text, "Failures to retry, such as exit=1,signal,oom,timeout [default: all]";
        "crash_limit"?: COUNT, "A chunk fails after this many of its workers were lost";
        "max_fails"?: COUNT, "Abort the job when more chunks than this have failed";
        "redundancy"?: COUNT, "Number of copies to run on workers of different owners, whose outputs are compared";
        "input"?: TEXTS, "Stored files to provide in $ZG_INPUT_DIR: ADDRESS or ADDRESS:NAME. Results of other jobs: job:JOB or \
            job:JOB/PATH:NAME, and those of the chunk with the same number: job:JOB.%{CHUNK}";
        "output"?: TEXTS, "Patterns of output files to keep";
        "save_every"?: Text, "Interval at which $ZG_OUTPUT_DIR is saved while the program runs, such as 10m";
        "grace"?: Text, "Time from SIGTERM to SIGKILL, such as 10s; 30s by default";
        "keep"?: Text, "Outputs to keep from failed and canceled chunks: all, streams or none";
        "prefetch"?: Flag, "Fetch all inputs completely, instead of only the parts that are read";
        "noop"?: Flag, "Run nothing: each chunk succeeds as soon as it could start";
        "after"?: TEXTS, "Jobs that have to end first: ok:JOB, any:JOB, fail:JOB or each:JOB, with the number of the job. singleton: \
            your earlier jobs with the same name";
        "hold"?: Flag, "Hold the job until it is released";
        "begin"?: Text, "Delay the start of the job by this duration, such as 8h";
        "protocol"?: ACCOUNT, "Owner of the research protocol that pays; the job then needs a time_limit";
        "researcher"?: ACCOUNT, "Account of the researcher that the job runs for";
        "idempotency_key"?: Text, "Any text; requests with the same key submit the job only once";
    }
}

fn bytes(texts: Option<Vec<String>>) -> Vec<Vec<u8>> {
    texts.unwrap_or_default().into_iter().map(String::into_bytes).collect()
}

/// Reads a field that may be a string or a number, and returns it as a string.
fn quantity(fields: &JsonBody, name: &str) -> Result<Option<String>, Problem> {
    fields.read(name, "a string", |value| match value {
        Value::Number(number) => Some(number.to_string()),
        value => value.as_str().map(str::to_owned),
    })
}

fn number(fields: &JsonBody, name: &str) -> Result<Option<u32>, Problem> {
    fields.read(name, "a number from 0 to 4294967295", |value| value.as_u64()?.try_into().ok())
}

/// Reads an absolute path. Relative paths are refused because a job submitted over HTTP has no submit directory.
fn absolute_path(fields: &JsonBody, name: &str) -> Result<Option<Vec<u8>>, Problem> {
    match fields.text(name)?.unwrap_or_default() {
        path if path.is_empty() => Ok(None),
        path if path.starts_with('/') => Ok(Some(path.into_bytes())),
        path => Err(Problem::field(name, format!("'{path}' is not an absolute path"))),
    }
}

pub fn read(connection: &mut Connection, fields: &JsonBody) -> Result<JobDraft, Problem> {
    let wrong = |name: &'static str| move |error: ParseError| Problem::field(name, error);
    let mut draft = JobDraft::new(bytes(fields.texts("command")?));
    if let Some(key) = fields.text("idempotency_key")?.filter(|key| !key.is_empty()) {
        draft.job = connection.job_of_key(&key)?;
    }
    let spec = &mut draft.spec;
    spec.command.is_noop = fields.flag("noop")?;
    if spec.command.arguments.is_empty() && fields.get("image").is_none() {
        if !spec.command.is_noop {
            return Err(Problem::field("command", "missing").hint(r#"Example: "command": ["echo", "hi"]"#));
        }
        spec.command.arguments = vec![b":noop".to_vec()];
    }
    spec.name = fields.text("name")?.unwrap_or_default().into_bytes();
    if let Some(text) = fields.text("replace")?.filter(|text| !text.is_empty()) {
        let is_in = |argument: &Vec<u8>| matches!(replace(argument, text.as_bytes(), b""), Cow::Owned(_));
        if !spec.command.arguments.iter().any(is_in) {
            return Err(Problem::field("replace", format!("the command does not contain '{text}'")));
        }
        spec.command.replace = Some(text.into_bytes());
    }
    spec.host.cwd = fields.text("cwd")?.map(String::into_bytes);
    (spec.host.stdout, spec.host.stderr) = (absolute_path(fields, "stdout")?, absolute_path(fields, "stderr")?);
    (spec.host.no_sandbox, spec.host.host_tmp) = (fields.flag("no_sandbox")?, fields.flag("host_tmp")?);
    let variables = |name| -> Result<Variables, Problem> {
        Ok(fields.pairs(name)?.into_iter().map(|(name, value)| (name.into_bytes(), value.into_bytes())).collect())
    };
    (spec.command.environment, spec.command.chunk_environment) = (variables("env")?, variables("chunk_env")?);
    let entries = fields.texts("entries")?;
    if entries.as_ref().is_some_and(Vec::is_empty) {
        return Err(Problem::field("entries", "the list is empty, but a job needs at least one chunk"));
    }
    spec.entries = bytes(entries);
    if !spec.entries.is_empty() {
        spec.array = ArraySpec::plain(u32::try_from(spec.entries.len()).unwrap_or(u32::MAX));
    }
    if let Some(array) = fields.text("array")? {
        spec.array = ArraySpec::parse(&array).map_err(|error| Problem::field("array", error))?;
    }
    if let Some(cpus) = quantity(fields, "cpus")? {
        spec.limits.cpus_milli = parse_cpus_milli(&cpus).map_err(wrong("cpus"))?;
    }
    if let Some(memory) = quantity(fields, "mem")? {
        spec.limits.memory = Some(parse_size(&memory).map_err(wrong("mem"))?);
    }
    if let Some(limit) = fields.text("time_limit")? {
        spec.limits.time_limit_ms = Some(parse_duration_ms(&limit).map_err(wrong("time_limit"))?);
    }
    spec.limits.signal =
        fields.text("signal")?.map(|signal| parse_signal(&signal).map_err(wrong("signal"))).transpose()?;
    if let Some(interval) = fields.text("save_every")? {
        spec.outputs.save_every_ms = Some(parse_duration_ms(&interval).map_err(wrong("save_every"))?);
    }
    if let Some(time) = fields.text("grace")? {
        spec.limits.grace_ms = parse_duration_ms(&time).map_err(wrong("grace"))?;
    }
    if let Some(word) = fields.text("keep")? {
        let unknown = || Problem::field("keep", format!("'{word}' is not all, streams or none"));
        spec.outputs.keep = Keep::from_word(&word).ok_or_else(unknown)?;
    }
    let priority = |value: &Value| value.as_i64()?.try_into().ok();
    spec.start.priority = fields.read("priority", "an integer", priority)?.unwrap_or(0);
    spec.retry.count = number(fields, "retries")?.unwrap_or(0);
    let retry_wait = fields.text("retry_wait")?.map(|wait| parse_wait_ms(&wait).map_err(wrong("retry_wait")));
    spec.retry.wait_ms = retry_wait.transpose()?.unwrap_or(RETRY_WAIT_MS);
    if let Some(text) = fields.text("retry_on")? {
        spec.retry.on = parse_retry_on(&text).map_err(|error| Problem::field("retry_on", error))?;
    }
    spec.retry.crash_limit = number(fields, "crash_limit")?.unwrap_or(spec.retry.crash_limit);
    spec.retry.max_fails = number(fields, "max_fails")?;
    spec.redundancy = number(fields, "redundancy")?;
    spec.outputs.patterns = bytes(fields.texts("output")?);
    spec.inputs.prefetch = fields.flag("prefetch")?;
    spec.start.is_held = fields.flag("hold")?;
    if let Some(wait) = fields.text("begin")? {
        let wait_ms = parse_wait_ms(&wait).map_err(wrong("begin"))?;
        spec.start.begin_at = Some(WallTime(connection.clock().wall().0 + wait_ms * 1_000));
    }
    for text in fields.texts("after")?.unwrap_or_default() {
        if text == client::SINGLETON {
            spec.start.after.extend(connection.after_namesakes(&spec.name)?);
            continue;
        }
        let (kind, job) = text.split_once(':').unwrap_or(("ok", &text));
        let unknown = || Problem::field("after", format!("'{text}' does not begin with ok:, any:, fail: or each:"));
        let kind = DependencyKind::from_word(kind).ok_or_else(unknown)?;
        spec.start.after.push(Dependency { kind, job: connection.job(job)?.job });
    }
    let account = |name| -> Result<Option<AccountId>, Problem> {
        fields.text(name)?.map(|text| text.parse().map_err(|error| Problem::field(name, error))).transpose()
    };
    let protocol = account("protocol")?;
    spec.payment = account("researcher")?.map(|researcher| JobPayment { researcher, protocol });
    let program = fields.text("program")?.unwrap_or_default();
    draft.program = program_bytes(&program).ok_or_else(|| Problem::field("program", "invalid base64"))?;
    if let Some(address) = fields.text("program_file")? {
        let position = add_input(connection, &mut draft, "program_file", &address, ".zg/program")?;
        draft.spec.inputs.files[position as usize].executable = true;
        draft.spec.inputs.program = Some(position);
    }
    if let Some(address) = fields.text("image")? {
        draft.spec.inputs.image = Some(add_input(connection, &mut draft, "image", &address, ".zg/image")?);
    }
    if let Some(address) = fields.text("stdin")? {
        draft.spec.inputs.stdin = Some(add_input(connection, &mut draft, "stdin", &address, ".zg/stdin")?);
    }
    for input in fields.texts("input")?.unwrap_or_default() {
        if let Some(word) = input.strip_prefix("job:") {
            let results = FutureResults::parse(word);
            if results.is_partial {
                return Err(Problem::field("input", format!("'{input}': only `zg submit` supports .finished")));
            }
            let parent = connection.job(results.job)?;
            results.add_to(&mut draft.spec, &ParentJob::of(&parent))?;
            continue;
        }
        let (address, path) = input.split_once(':').unwrap_or((&input, input.split('@').next().unwrap_or(&input)));
        add_input(connection, &mut draft, "input", address, path)?;
    }
    if fields.get("idempotency_key").is_some() {
        let is_singleton =
            fields.texts("after")?.is_some_and(|after| after.iter().any(|text| text == client::SINGLETON));
        connection.keep_first_times(&mut draft, is_singleton)?;
    }
    draft.check()?;
    Ok(draft)
}

/// Adds a stored file to the inputs and returns its index.
fn add_input(
    connection: &mut Connection,
    draft: &mut JobDraft,
    field: &str,
    address: &str,
    path: &str,
) -> Result<u32, Problem> {
    let malformed = |_| Problem::field(field, format!("'{address}' is not the address of a stored file"));
    let address: FileAddress = address.parse().map_err(malformed)?;
    let staged = connection.describe(&InputSource::Stored(address))?;
    draft.inputs.push(staged.file);
    draft.spec.inputs.files.push(Input {
        hash: staged.hash,
        file_length: staged.length,
        piece: staged.piece,
        path: path.as_bytes().to_vec(),
        executable: staged.executable,
        is_tree: staged.is_tree,
    });
    Ok(draft.inputs.len() as u32 - 1)
}
