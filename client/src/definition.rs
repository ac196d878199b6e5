//! The definition of a job as JSON, as shown by `zg job info` and accepted by `POST /api/v1/jobs` and job files.

use ledger::action::text::{base64, from_base64};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

use wire::job::{EarlySignal, JobSpec, RetryOn};
use wire::{ArraySpec, Cause, FileAddress, JobId, Keep};

use crate::quantity::{cpus_text, parse_wait_ms};
use crate::{JobDraft, ParseError, RETRY_WAIT_MS, array_text};

/// The causes that `retry_on` can name.
const RETRY_CAUSES: [Cause; 5] = [Cause::Exit, Cause::Signal, Cause::Oom, Cause::Timeout, Cause::InputMissing];

const BASE64: &str = "base64:";

/// Parses a list such as `exit=1,signal,oom`.
pub fn parse_retry_on(text: &str) -> Result<RetryOn, String> {
    let mut causes = BTreeSet::new();
    let mut codes = Vec::new();
    for item in text.split(',') {
        causes.insert(match item.split_once('=') {
            Some(("exit", code)) => {
                let code = code.parse().ok().filter(|code| *code != 0);
                codes.push(code.ok_or(format!("'{item}': the exit code must be from 1 to 255"))?);
                Cause::Exit
            }
            _ => RETRY_CAUSES.into_iter().find(|cause| cause.word() == item).ok_or_else(|| {
                let causes = "exit, exit=CODE, signal, oom, timeout or input_missing";
                format!("unknown cause '{item}': expected {causes}")
            })?,
        });
    }
    let is_limited = !codes.is_empty() && text.split(',').all(|item| item != "exit");
    Ok(RetryOn { causes, exit_codes: is_limited.then_some(codes) })
}

fn retry_on_text(retry_on: &RetryOn) -> String {
    let mut words = Vec::new();
    for cause in &retry_on.causes {
        match &retry_on.exit_codes {
            Some(codes) if *cause == Cause::Exit => words.extend(codes.iter().map(|code| format!("exit={code}"))),
            _ => words.push(cause.word().to_owned()),
        }
    }
    words.join(",")
}

/// The signals that a program can handle, by their names without `SIG`.
const SIGNALS: [(&str, i32); 10] = [
    ("HUP", libc::SIGHUP),
    ("INT", libc::SIGINT),
    ("QUIT", libc::SIGQUIT),
    ("USR1", libc::SIGUSR1),
    ("USR2", libc::SIGUSR2),
    ("ALRM", libc::SIGALRM),
    ("TERM", libc::SIGTERM),
    ("CONT", libc::SIGCONT),
    ("URG", libc::SIGURG),
    ("XCPU", libc::SIGXCPU),
];
const CHILDREN: &str = "children:";

/// Parses `USR1@90s`. A plain number is in seconds, and the default is 60. `children:` may precede the signal.
pub fn parse_signal(text: &str) -> Result<EarlySignal, ParseError> {
    let wrong =
        || ParseError { value: text.into(), what: "a signal and a time", examples: "USR1@60s, TERM@5m or INT@30s" };
    let rest = text.strip_prefix(CHILDREN).unwrap_or(text);
    let (name, before) = rest.split_once('@').unwrap_or((rest, "60"));
    let name = name.to_uppercase();
    let is_named =
        |(known, number): &(&str, i32)| *known == name.trim_start_matches("SIG") || number.to_string() == name;
    let (_, number) = SIGNALS.into_iter().find(is_named).ok_or_else(wrong)?;
    let before_ms = parse_wait_ms(before).or_else(|_| parse_wait_ms(&format!("{before}s"))).map_err(|_| wrong())?;
    Ok(EarlySignal { number: number as u8, before_ms, is_for_children: text.starts_with(CHILDREN) })
}

fn signal_text(signal: EarlySignal) -> String {
    let name = SIGNALS.into_iter().find(|(_, number)| *number == i32::from(signal.number));
    let name = name.map_or_else(|| signal.number.to_string(), |(name, _)| name.to_owned());
    format!("{}{name}@{}", if signal.is_for_children { CHILDREN } else { "" }, duration(signal.before_ms))
}

/// Converts a program to text. A program that is not UTF-8 becomes `base64:`, followed by its bytes in base64.
fn program_text(program: &[u8]) -> String {
    std::str::from_utf8(program).map_or_else(|_| format!("{BASE64}{}", base64(program)), str::to_owned)
}

/// The reverse of `program_text`. `None` = invalid base64.
pub fn program_bytes(text: &str) -> Option<Vec<u8>> {
    text.strip_prefix(BASE64).map_or_else(|| Some(text.as_bytes().to_vec()), from_base64)
}

/// Formats a size in the largest unit that needs no fraction, e.g. as `4GiB`.
fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units.into_iter().find(|(bits, _)| bytes.trailing_zeros() >= *bits);
    unit.map_or_else(|| bytes.to_string(), |(bits, unit)| format!("{}{unit}", bytes >> bits))
}

fn duration(ms: u64) -> String {
    if ms.is_multiple_of(1_000) { format!("{}s", ms / 1_000) } else { format!("{ms}ms") }
}

/// The job's definition, without the options that were not set. `number_of` returns the number of another job.
pub fn definition(draft: &JobDraft, number_of: impl Fn(JobId) -> String) -> Value {
    let JobDraft { spec, program, inputs, .. } = draft;
    let standard = JobSpec::default();
    let string = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let text = |bytes: &[u8]| Value::from(string(bytes));
    let texts = |list: &[Vec<u8>]| Value::from(list.iter().map(|item| text(item)).collect::<Vec<_>>());
    let address = |position: Option<u32>| {
        let position = position? as usize;
        let file = FileAddress { file: *inputs.get(position)?, piece: spec.inputs.files.get(position)?.piece };
        Some(file.to_string())
    };
    let special = [spec.inputs.stdin, spec.inputs.program, spec.inputs.image];
    let files = (0..).zip(&spec.inputs.files).filter(|(position, _)| !special.contains(&Some(*position)));
    let files = files
        .map(|(position, input)| format!("{}:{}", address(Some(position)).unwrap_or_default(), string(&input.path)));
    let results = spec.inputs.results.iter().map(|result| {
        let chunk = if result.is_same_chunk { ".%{CHUNK}" } else { "" };
        let path = if result.path.is_empty() { String::new() } else { format!("/{}", string(&result.path)) };
        format!("job:{}{chunk}{path}:{}", number_of(result.job), string(&result.to))
    });
    let is_array = spec.array != ArraySpec::plain(spec.entries.len().max(1) as u32);
    let fields = [
        ("name", (!spec.name.is_empty()).then(|| text(&spec.name))),
        ("command", Some(texts(&spec.command.arguments))),
        ("program", (!program.is_empty()).then(|| program_text(program).into())),
        ("program_file", address(spec.inputs.program).map(Value::from)),
        ("array", is_array.then(|| array_text(&spec.array).into())),
        ("entries", (!spec.entries.is_empty()).then(|| texts(&spec.entries))),
        ("replace", spec.command.replace.as_deref().map(text)),
        ("image", address(spec.inputs.image).map(Value::from)),
        ("stdin", address(spec.inputs.stdin).map(Value::from)),
        ("input", Some(files.chain(results).collect::<Vec<String>>()).filter(|list| !list.is_empty()).map(Value::from)),
        ("output", (!spec.outputs.patterns.is_empty()).then(|| texts(&spec.outputs.patterns))),
        ("stdout", spec.host.stdout.as_deref().map(text)),
        ("stderr", spec.host.stderr.as_deref().map(text)),
        ("cwd", spec.host.cwd.as_deref().map(text)),
        (
            "env",
            (!spec.command.environment.is_empty()).then(|| {
                let pairs = spec.command.environment.iter().map(|(name, value)| (string(name), text(value)));
                Value::Object(pairs.collect())
            }),
        ),
        (
            "chunk_env",
            (!spec.command.chunk_environment.is_empty()).then(|| {
                let pairs = spec.command.chunk_environment.iter().map(|(name, value)| (string(name), text(value)));
                Value::Object(pairs.collect())
            }),
        ),
        (
            "cpus",
            (spec.limits.cpus_milli != standard.limits.cpus_milli).then(|| cpus_text(spec.limits.cpus_milli).into()),
        ),
        ("mem", spec.limits.memory.map(size).map(Value::from)),
        ("time_limit", spec.limits.time_limit_ms.map(duration).map(Value::from)),
        ("signal", spec.limits.signal.map(|signal| signal_text(signal).into())),
        ("priority", (spec.start.priority != 0).then(|| spec.start.priority.into())),
        ("retries", (spec.retry.count != 0).then(|| spec.retry.count.into())),
        (
            "retry_wait",
            (spec.retry.count != 0 && spec.retry.wait_ms != RETRY_WAIT_MS).then(|| duration(spec.retry.wait_ms).into()),
        ),
        ("retry_on", (spec.retry.on != standard.retry.on).then(|| retry_on_text(&spec.retry.on).into())),
        ("crash_limit", (spec.retry.crash_limit != standard.retry.crash_limit).then(|| spec.retry.crash_limit.into())),
        ("max_fails", spec.retry.max_fails.map(Value::from)),
        ("redundancy", (spec.redundancy.is_some()).then(|| spec.redundancy.into())),
        ("save_every", spec.outputs.save_every_ms.map(duration).map(Value::from)),
        ("grace", (spec.limits.grace_ms != standard.limits.grace_ms).then(|| duration(spec.limits.grace_ms).into())),
        ("keep", (spec.outputs.keep != Keep::All).then(|| spec.outputs.keep.word().into())),
        ("researcher", spec.payment.as_ref().map(|payment| payment.researcher.to_string().into())),
        ("protocol", spec.payment.as_ref().and_then(|payment| payment.protocol).map(|owner| owner.to_string().into())),
        (
            "after",
            (!spec.start.after.is_empty()).then(|| {
                json!(
                    spec.start
                        .after
                        .iter()
                        .map(|after| format!("{}:{}", after.kind, number_of(after.job)))
                        .collect::<Vec<_>>()
                )
            }),
        ),
        ("prefetch", spec.inputs.prefetch.then_some(true.into())),
        ("no_sandbox", spec.host.no_sandbox.then_some(true.into())),
        ("host_tmp", spec.host.host_tmp.then_some(true.into())),
        ("noop", spec.command.is_noop.then_some(true.into())),
        ("hold", spec.start.is_held.then_some(true.into())),
    ];
    let given = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Value::Object(given.collect::<Map<String, Value>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_separated_by_commas() {
        let read = parse_retry_on("exit=1,signal,exit=75").unwrap();
        assert_eq!(read, RetryOn { causes: [Cause::Exit, Cause::Signal].into(), exit_codes: Some(vec![1, 75]) });
        assert_eq!(retry_on_text(&read), "exit=1,exit=75,signal");
        assert_eq!(parse_retry_on("exit=1,exit").unwrap().exit_codes, None);
        for text in ["", "exit=0", "exit=256", "worker_lost", "Signal"] {
            assert!(parse_retry_on(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_signal_has_a_name_or_number_and_a_time() {
        let again = |text| parse_signal(text).ok().map(signal_text);
        assert_eq!(again("USR1").as_deref(), Some("USR1@60s"));
        assert_eq!(again("children:sigterm@90").as_deref(), Some("children:TERM@90s"));
        assert_eq!(again("2@1500ms").as_deref(), Some("INT@1500ms"));
        assert!(["", "KILL", "9@1", "USR1@", "USR1@soon", "B:USR1"].into_iter().all(|text| again(text).is_none()));
    }

    #[test]
    fn a_program_survives_conversion_to_text_and_back() {
        for program in [&b"#!/bin/sh\ntrue\n"[..], b"\x7fELF\xff\0", b""] {
            assert_eq!(program_bytes(&program_text(program)).as_deref(), Some(program));
        }
        assert_eq!(program_bytes("base64:?"), None);
    }

    #[test]
    fn only_options_that_were_set_are_shown() {
        let script = "true; ".repeat(100);
        let mut draft = JobDraft::new(vec![b"sh".to_vec(), b"-c".to_vec(), script.clone().into_bytes()]);
        assert_eq!(definition(&draft, |_| String::new()), json!({ "command": ["sh", "-c", script] }));
        draft.spec.limits.memory = Some(1 << 30);
        draft.spec.command.environment = [(b"A".to_vec(), b"1".to_vec())].into();
        draft.spec.limits.time_limit_ms = Some(1_500);
        let shown = definition(&draft, |_| String::new());
        assert_eq!(
            (&shown["mem"], &shown["env"]["A"], &shown["time_limit"]),
            (&json!("1GiB"), &json!("1"), &json!("1500ms"))
        );
    }
}
