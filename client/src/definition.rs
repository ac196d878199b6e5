//! The definition of a job as JSON, as shown by `zg job info` and accepted by `POST /api/v1/jobs` and job files.

use ledger::action::text::{base64, from_base64};
use serde_json::{Map, Value, json};
use wire::job::{EarlySignal, JobSpec};
use wire::{ArraySpec, Cause, FileAddress, JobId, Keep};

use crate::quantity::{cpus_text, parse_wait_ms};
use crate::{JobDraft, ParseError, RETRY_WAIT_MS, array_text};

/// The causes that `retry_on` can name.
const RETRY_CAUSES: [Cause; 5] = [Cause::Exit, Cause::Signal, Cause::Oom, Cause::Timeout, Cause::InputMissing];

const BASE64: &str = "base64:";

/// The failures after which a chunk is retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetryOn {
    /// A bit for each `Cause`.
    pub causes: u32,
    /// The exit codes to retry. Empty = all.
    pub exit_codes: Vec<u8>,
}

impl std::str::FromStr for RetryOn {
    type Err = String;

    /// Parses a list such as `exit=1,signal,oom`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut retry_on = Self { causes: 0, exit_codes: Vec::new() };
        let mut any_exit = false;
        for item in text.split(',') {
            let cause = match item.split_once('=') {
                Some(("exit", code)) => {
                    let code = code.parse().ok().filter(|code| *code != 0);
                    retry_on.exit_codes.push(code.ok_or(format!("'{item}': the exit code must be from 1 to 255"))?);
                    Cause::Exit
                }
                _ => RETRY_CAUSES.into_iter().find(|cause| cause.word() == item).ok_or_else(|| {
                    let causes = "exit, exit=CODE, signal, oom, timeout or input_missing";
                    format!("unknown cause '{item}': expected {causes}")
                })?,
            };
            any_exit |= item == "exit";
            retry_on.causes |= cause.bit();
        }
        if any_exit {
            retry_on.exit_codes.clear();
        }
        Ok(retry_on)
    }
}

impl RetryOn {
    fn text(&self) -> String {
        let codes = || self.exit_codes.iter().map(|code| format!("exit={code}")).collect::<Vec<_>>();
        let words = RETRY_CAUSES.into_iter().filter(|cause| self.causes & cause.bit() != 0).flat_map(|cause| {
            let has_codes = cause == Cause::Exit && !self.exit_codes.is_empty();
            if has_codes { codes() } else { vec![cause.word().to_owned()] }
        });
        words.collect::<Vec<_>>().join(",")
    }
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
        let file = FileAddress { file: *inputs.get(position)?, piece: spec.inputs.get(position)?.piece };
        Some(file.to_string())
    };
    let special = [spec.stdin_input, spec.program_input, spec.image_input];
    let files = (0..).zip(&spec.inputs).filter(|(position, _)| !special.contains(&Some(*position)));
    let files = files
        .map(|(position, input)| format!("{}:{}", address(Some(position)).unwrap_or_default(), string(&input.path)));
    let results = spec.results.iter().map(|result| {
        let chunk = if result.is_same_chunk { ".%{CHUNK}" } else { "" };
        let path = if result.path.is_empty() { String::new() } else { format!("/{}", string(&result.path)) };
        format!("job:{}{chunk}{path}:{}", number_of(result.job), string(&result.to))
    });
    let retry_on = RetryOn { causes: spec.retry_on, exit_codes: spec.retry_exit_codes.clone() };
    let is_array = spec.array != ArraySpec::plain(spec.entries.len().max(1) as u32);
    let fields = [
        ("name", (!spec.name.is_empty()).then(|| text(&spec.name))),
        ("command", Some(texts(&spec.arguments))),
        ("program", (!program.is_empty()).then(|| program_text(program).into())),
        ("program_file", address(spec.program_input).map(Value::from)),
        ("array", is_array.then(|| array_text(&spec.array).into())),
        ("entries", (!spec.entries.is_empty()).then(|| texts(&spec.entries))),
        ("replace", (!spec.replace.is_empty()).then(|| text(&spec.replace))),
        ("image", address(spec.image_input).map(Value::from)),
        ("stdin", address(spec.stdin_input).map(Value::from)),
        ("input", Some(files.chain(results).collect::<Vec<String>>()).filter(|list| !list.is_empty()).map(Value::from)),
        ("output", (!spec.outputs.is_empty()).then(|| texts(&spec.outputs))),
        ("stdout", (!spec.stdout.is_empty()).then(|| text(&spec.stdout))),
        ("stderr", (!spec.stderr.is_empty()).then(|| text(&spec.stderr))),
        ("cwd", (!spec.cwd.is_empty()).then(|| text(&spec.cwd))),
        (
            "env",
            (!spec.environment.is_empty()).then(|| {
                let pairs = spec.environment.iter().map(|(name, value)| (string(name), text(value)));
                Value::Object(pairs.collect())
            }),
        ),
        (
            "chunk_env",
            (!spec.chunk_environment.is_empty()).then(|| {
                let pairs = spec.chunk_environment.iter().map(|(name, value)| (string(name), text(value)));
                Value::Object(pairs.collect())
            }),
        ),
        ("cpus", (spec.cpus_milli != standard.cpus_milli).then(|| cpus_text(spec.cpus_milli).into())),
        ("mem", (spec.memory != 0).then(|| size(spec.memory).into())),
        ("time_limit", (spec.time_limit_ms != 0).then(|| duration(spec.time_limit_ms).into())),
        ("signal", spec.signal.map(|signal| signal_text(signal).into())),
        ("priority", (spec.priority != 0).then(|| spec.priority.into())),
        ("retries", (spec.retries != 0).then(|| spec.retries.into())),
        (
            "retry_wait",
            (spec.retries != 0 && spec.retry_wait_ms != RETRY_WAIT_MS).then(|| duration(spec.retry_wait_ms).into()),
        ),
        (
            "retry_on",
            (spec.retries != 0 && spec.retry_on != standard.retry_on || !spec.retry_exit_codes.is_empty())
                .then(|| retry_on.text().into()),
        ),
        ("crash_limit", (spec.crash_limit != standard.crash_limit).then(|| spec.crash_limit.into())),
        ("max_fails", spec.max_fails.map(Value::from)),
        ("redundancy", (spec.redundancy != 0).then(|| spec.redundancy.into())),
        ("save_every", (spec.save_every_ms != 0).then(|| duration(spec.save_every_ms).into())),
        ("grace", (spec.grace_ms != standard.grace_ms).then(|| duration(spec.grace_ms).into())),
        ("keep", (spec.keep != Keep::All).then(|| spec.keep.word().into())),
        ("researcher", (spec.researcher != 0).then(|| ledger::Name(spec.researcher).to_string().into())),
        ("protocol", (spec.payer != 0).then(|| ledger::Name(spec.payer).to_string().into())),
        (
            "after",
            (!spec.after.is_empty()).then(|| {
                json!(
                    spec.after
                        .iter()
                        .map(|after| format!("{}:{}", after.kind, number_of(after.job)))
                        .collect::<Vec<_>>()
                )
            }),
        ),
        ("prefetch", spec.prefetch.then_some(true.into())),
        ("no_sandbox", spec.no_sandbox.then_some(true.into())),
        ("host_tmp", spec.host_tmp.then_some(true.into())),
        ("noop", spec.is_noop.then_some(true.into())),
        ("hold", spec.is_held.then_some(true.into())),
    ];
    let given = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Value::Object(given.collect::<Map<String, Value>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_separated_by_commas() {
        let read = "exit=1,signal,exit=75".parse::<RetryOn>().unwrap();
        assert_eq!(read, RetryOn { causes: Cause::Exit.bit() | Cause::Signal.bit(), exit_codes: vec![1, 75] });
        assert_eq!(read.text(), "exit=1,exit=75,signal");
        assert_eq!("input_missing".parse::<RetryOn>().unwrap().causes, Cause::InputMissing.bit());
        assert!("exit=1,exit".parse::<RetryOn>().unwrap().exit_codes.is_empty());
        for text in ["", "exit=0", "exit=256", "worker_lost", "Signal"] {
            assert!(text.parse::<RetryOn>().is_err(), "{text}");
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
        draft.spec.memory = 1 << 30;
        draft.spec.environment = vec![(b"A".to_vec(), b"1".to_vec())];
        draft.spec.time_limit_ms = 1_500;
        let shown = definition(&draft, |_| String::new());
        assert_eq!(
            (&shown["mem"], &shown["env"]["A"], &shown["time_limit"]),
            (&json!("1GiB"), &json!("1"), &json!("1500ms"))
        );
    }
}
