//! The values of a request's options. Each type has one parser, which serves the command line and JSON alike, and
//! prints what that parser reads.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fmt::{self, Display, Formatter};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::str::FromStr;

use chrono::{DateTime, Days, Local, NaiveDate, NaiveDateTime, NaiveTime};
use content::PathPattern;
use ledger::action::text::{base64, from_base64};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use wire::job::{EarlySignal, RetryOn, Variables};
use wire::resources::{check_word, thousandths_text};
use wire::{AccountId, ArraySpec, Cause, DependencyKind, Keep, SignalTarget, WallTime};

use crate::quantity::{
    cpus_text, parse_cpus_milli, parse_duration_ms, parse_size, parse_thousandths, parse_wait_ms,
};
use crate::{ClientError, JobSelector, ParseError, array_text};

/// The text of a JSON string or number.
pub(super) fn scalar(value: Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text),
        // Some programs write 5 as 5.0.
        Value::Number(number) if number.is_f64() => {
            Ok(number.as_f64().unwrap_or_default().to_string())
        }
        Value::Number(number) => Ok(number.to_string()),
        other => Err(format!("expected a string or a number, not {other}")),
    }
}

/// Gives types with `FromStr` their JSON form. `$json` turns a value into what is serialized.
macro_rules! json_form {
    ($json:expr, $schema:tt, $($type:ty),*) => { $(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                let json: fn(&Self) -> _ = $json;
                json(self).serialize(to)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                scalar(Value::deserialize(from)?).map_err(D::Error::custom)?.parse().map_err(D::Error::custom)
            }
        }

        json_form!(@schema $schema, $type);
    )* };
    (@schema $schema:tt, $type:ty) => {
        impl JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        }
    };
}

json_form!(
    ToString::to_string,
    { "type": "string" },
    AccountName, After, Array, Begin, Causes, Cpus, Delay, GpuAmount, Interval, MemoryLimit, OutputPattern, PoolAmount,
    ProgramBytes, Signal, Tag, Umask
);
json_form!(ToString::to_string, { "type": "string", "enum": ["all", "streams", "none"] }, Kept);
json_form!(|count| count.0, { "type": "integer", "minimum": Self::MIN, "maximum": u32::MAX }, Count, Count<1>, Count<2>);
json_form!(|priority| priority.0, { "type": "integer", "minimum": i32::MIN, "maximum": i32::MAX }, JobPriority);

/// Reads a list, or a single value as a list of one.
pub(super) fn list<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    let items = match Value::deserialize(from)? {
        Value::Array(items) => items,
        single => vec![single],
    };
    items
        .into_iter()
        .map(|item| T::deserialize(item).map_err(D::Error::custom))
        .collect()
}

/// Like `list`. Each item may have several values, separated by commas.
pub(super) fn comma_list<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<After>, D::Error> {
    let items: Vec<Text> = list(from)?;
    let joined: Vec<String> = items.iter().map(Text::to_string).collect();
    joined
        .iter()
        .flat_map(|item| item.split(','))
        .map(|word| word.parse().map_err(D::Error::custom))
        .collect()
}

/// Any bytes, such as an argument or a path. In JSON, those that are not UTF-8 are a NUL followed by their base64: no
/// argument, name or path can contain a NUL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Text(pub Vec<u8>);

impl Text {
    pub fn as_os_str(&self) -> &OsStr {
        OsStr::from_bytes(&self.0)
    }

    pub fn as_path(&self) -> &Path {
        Path::new(self.as_os_str())
    }

    /// True if this text is not empty and occurs in `word`.
    pub fn is_in(&self, word: &[u8]) -> bool {
        !self.0.is_empty() && word.windows(self.0.len()).any(|window| window == self.0)
    }

    fn to_json(&self) -> String {
        str::from_utf8(&self.0).map_or_else(|_| format!("\0{}", base64(&self.0)), str::to_owned)
    }

    fn from_json(text: String) -> Self {
        let encoded = text
            .strip_prefix('\0')
            .and_then(from_base64)
            .filter(|bytes| str::from_utf8(bytes).is_err());
        Self(encoded.unwrap_or_else(|| text.into_bytes()))
    }
}

impl<T: Into<OsString>> From<T> for Text {
    fn from(word: T) -> Self {
        Self(word.into().into_vec())
    }
}

/// For messages: bytes that are not UTF-8 are replaced.
impl Display for Text {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(to)
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        scalar(Value::deserialize(from)?)
            .map(Self::from_json)
            .map_err(D::Error::custom)
    }
}

json_form!(@schema { "type": "string" }, Text);

/// `NAME=VALUE`, or `NAME` for a variable that `zg` copies from its environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variable {
    pub name: Text,
    pub value: Option<Text>,
}

impl<T: Into<OsString>> From<T> for Variable {
    fn from(word: T) -> Self {
        let bytes = word.into().into_vec();
        match bytes.iter().position(|byte| *byte == b'=') {
            Some(at) => Self {
                name: Text(bytes[..at].to_vec()),
                value: Some(Text(bytes[at + 1..].to_vec())),
            },
            None => Self {
                name: Text(bytes),
                value: None,
            },
        }
    }
}

impl Variable {
    /// Of two variables with the same name, the later one counts.
    pub(super) fn collect(field: &str, list: Vec<Self>) -> Result<Variables, ClientError> {
        let mut variables = Variables::new();
        for Self { name, value } in list {
            if name.0.is_empty() {
                return Err(ClientError::field(
                    field,
                    "a variable has no name; use NAME=VALUE",
                ));
            }
            let local = || {
                ClientError::local_form(field, format!("the value of ${name}"), "give the value")
            };
            let value = value.ok_or_else(local)?;
            variables.insert(name.0, value.0);
        }
        Ok(variables)
    }

    pub(super) fn list(variables: Variables) -> Vec<Self> {
        variables
            .into_iter()
            .map(|(name, value)| Self {
                name: Text(name),
                value: Some(Text(value)),
            })
            .collect()
    }
}

/// Variables in JSON: an object, in which null stands for a missing value. A list of `NAME=VALUE` is read too.
pub(super) mod variables {
    use super::*;

    pub fn serialize<S: Serializer>(variables: &[Variable], to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(
            variables
                .iter()
                .map(|variable| (&variable.name, &variable.value)),
        )
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Variable>, D::Error> {
        let mut variables = Vec::new();
        match Value::deserialize(from)? {
            Value::Object(pairs) => {
                for (name, value) in pairs {
                    let value = Option::deserialize(value).map_err(D::Error::custom)?;
                    variables.push(Variable {
                        name: Text::from_json(name),
                        value,
                    });
                }
            }
            words => {
                let words: Vec<Text> = list(words).map_err(D::Error::custom)?;
                variables.extend(words.iter().map(|word| Variable::from(word.as_os_str())));
            }
        }
        Ok(variables)
    }
}

/// The content of a program. One that is not UTF-8 is written as `base64:`, followed by its bytes in base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramBytes(pub Vec<u8>);

const BASE64: &str = "base64:";

impl FromStr for ProgramBytes {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix(BASE64) {
            Some(encoded) => from_base64(encoded)
                .map(Self)
                .ok_or("invalid base64 after the prefix 'base64:'"),
            None => Ok(Self(text.into())),
        }
    }
}

impl Display for ProgramBytes {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match str::from_utf8(&self.0) {
            Ok(text) if !text.starts_with(BASE64) => f.write_str(text),
            Ok(_) | Err(_) => write!(f, "{BASE64}{}", base64(&self.0)),
        }
    }
}

/// The numbers of a job's chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Array(pub ArraySpec);

impl FromStr for Array {
    type Err = wire::ArraySpecError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        ArraySpec::parse(text).map(Self)
    }
}

impl Display for Array {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&array_text(&self.0))
    }
}

/// A pattern that can match a file in the working directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputPattern(String);

impl OutputPattern {
    pub(super) fn unchecked(pattern: Vec<u8>) -> Self {
        Self(Text(pattern).to_string())
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0.into_bytes()
    }
}

impl FromStr for OutputPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let inside = "use a path in the working directory, e.g. '*.txt'";
        if text.is_empty() {
            return Err(format!("the pattern is empty; {inside}"));
        }
        if text.starts_with('/') || text.split('/').any(|component| component == "..") {
            return Err(format!("'{text}' leaves the working directory; {inside}"));
        }
        PathPattern::new(text).map_err(|error| error.to_string())?;
        Ok(Self(text.into()))
    }
}

impl Display for OutputPattern {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Thousandths of a CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cpus(pub u32);

impl FromStr for Cpus {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_cpus_milli(text).map(Self)
    }
}

impl Display for Cpus {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&cpus_text(self.0))
    }
}

/// Thousandths of a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GpuAmount(pub u64);

impl FromStr for GpuAmount {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError {
            value: text.into(),
            what: "a number of GPUs",
            examples: "1, 0.25 or 8",
        };
        parse_thousandths(text).map(Self).ok_or_else(wrong)
    }
}

impl Display for GpuAmount {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&thousandths_text(self.0))
    }
}

/// `NAME=N`: an amount of a named resource. `NAME` alone is 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolAmount {
    pub name: String,
    pub amount: u64,
}

impl FromStr for PoolAmount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, amount) = text.split_once('=').unwrap_or((text, "1"));
        check_word("the name of a resource", name)?;
        let amount = amount
            .parse()
            .map_err(|_| format!("'{amount}' is not a whole number; for example: {name}=2"))?;
        Ok(Self {
            name: name.into(),
            amount,
        })
    }
}

impl Display for PoolAmount {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.amount)
    }
}

/// Like `list`. An object stands for the list of its `NAME=VALUE` pairs.
pub(super) fn pair_list<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    let value = match Value::deserialize(from)? {
        Value::Object(pairs) => {
            let words = pairs
                .into_iter()
                .map(|(name, value)| Ok(format!("{name}={}", scalar(value)?)));
            words
                .collect::<Result<Value, String>>()
                .map_err(D::Error::custom)?
        }
        other => other,
    };
    list(value).map_err(D::Error::custom)
}

/// A memory limit with which a program can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit(u64);

impl MemoryLimit {
    /// The process that launches the program needs this many bytes.
    const MIN: u64 = 4 << 20;

    pub fn new(bytes: u64) -> Result<Self, String> {
        if bytes < Self::MIN {
            return Err(format!(
                "{bytes} bytes are too few: no program can start with less than 4 MiB"
            ));
        }
        Ok(Self(bytes))
    }

    pub(super) fn unchecked(bytes: u64) -> Self {
        Self(bytes)
    }

    pub fn bytes(self) -> u64 {
        self.0
    }
}

impl FromStr for MemoryLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bytes = parse_size(text).map_err(|error| error.to_string())?;
        Self::new(bytes).map_err(|why| format!("{why}. Without a unit, the number is in bytes"))
    }
}

/// In the largest unit that needs no fraction, e.g. `4GiB`.
impl Display for MemoryLimit {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
        let (bits, unit) = units
            .into_iter()
            .find(|(bits, _)| self.0.trailing_zeros() >= *bits)
            .unwrap_or((0, ""));
        write!(f, "{}{unit}", self.0 >> bits)
    }
}

/// A time to wait, in milliseconds. It may be zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay(pub u64);

impl FromStr for Delay {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_wait_ms(text).map(Self)
    }
}

impl Display for Delay {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.0.is_multiple_of(1_000) {
            write!(f, "{}s", self.0 / 1_000)
        } else {
            write!(f, "{}ms", self.0)
        }
    }
}

/// A duration above zero, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval(pub u64);

impl FromStr for Interval {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match parse_duration_ms(text).map_err(|error| error.to_string())? {
            0 => Err(format!(
                "'{text}' must be positive; to disable it, omit the option"
            )),
            milliseconds => Ok(Self(milliseconds)),
        }
    }
}

impl Display for Interval {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Delay(self.0).fmt(f)
    }
}

/// A number of at least `MIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count<const MIN: u32 = 0>(pub u32);

impl<const MIN: u32> Count<MIN> {
    const MIN: u32 = MIN;
}

impl<const MIN: u32> FromStr for Count<MIN> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let count = text.parse().ok().filter(|count| *count >= MIN);
        count
            .map(Self)
            .ok_or_else(|| format!("'{text}' is not a number from {MIN} to {}", u32::MAX))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobPriority(pub i32);

impl FromStr for JobPriority {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse()
            .map(Self)
            .map_err(|_| format!("'{text}' is not a number from {} to {}", i32::MIN, i32::MAX))
    }
}

/// The failures after which a chunk is retried, such as `exit=1,signal,oom`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Causes(pub RetryOn);

impl FromStr for Causes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const CAUSES: [Cause; 5] = [
            Cause::Exit,
            Cause::Signal,
            Cause::Oom,
            Cause::Timeout,
            Cause::InputMissing,
        ];
        let mut causes = BTreeSet::new();
        let mut codes = Vec::new();
        for item in text.split(',') {
            causes.insert(match item.split_once('=') {
                Some(("exit", code)) => {
                    let code = code.parse().ok().filter(|code| *code != 0);
                    codes.push(
                        code.ok_or(format!("'{item}': the exit code must be from 1 to 255"))?,
                    );
                    Cause::Exit
                }
                _ => CAUSES
                    .into_iter()
                    .find(|cause| cause.word() == item)
                    .ok_or_else(|| {
                        let causes = "exit, exit=CODE, signal, oom, timeout or input_missing";
                        format!("unknown cause '{item}': expected {causes}")
                    })?,
            });
        }
        let is_limited = !codes.is_empty() && text.split(',').all(|item| item != "exit");
        Ok(Self(RetryOn {
            causes,
            exit_codes: is_limited.then_some(codes),
        }))
    }
}

impl Display for Causes {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut words = Vec::new();
        for cause in &self.0.causes {
            match &self.0.exit_codes {
                Some(codes) if *cause == Cause::Exit => {
                    words.extend(codes.iter().map(|code| format!("exit={code}")))
                }
                _ => words.push(cause.word().to_owned()),
            }
        }
        f.write_str(&words.join(","))
    }
}

/// The signals that a program can handle, by their names without `SIG`.
const SIGNALS: [(&str, i32); 11] = [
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
    ("TSTP", libc::SIGTSTP),
];

/// The number of a signal that a program can handle, from a word such as `USR1`, `SIGUSR1` or `10`.
pub fn signal_number(word: &str) -> Option<u8> {
    let word = word.to_uppercase();
    let is_named = |(name, number): &(&str, i32)| {
        *name == word.trim_start_matches("SIG") || number.to_string() == word
    };
    SIGNALS
        .into_iter()
        .find(is_named)
        .map(|(_, number)| number as u8)
}

/// A signal before the time limit, such as `USR1@90s`. A plain number is in seconds, and the default is 60. A target
/// such as `children:` may precede the signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal(pub EarlySignal);

impl FromStr for Signal {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError {
            value: text.into(),
            what: "a signal and a time",
            examples: "USR1@60s, TERM@5m or INT@30s",
        };
        let (target, rest) = text
            .split_once(':')
            .filter(|(target, _)| !target.contains('@'))
            .unwrap_or(("program", text));
        let target = SignalTarget::from_word(target).ok_or_else(wrong)?;
        let (name, before) = rest.split_once('@').unwrap_or((rest, "60"));
        let number = signal_number(name).ok_or_else(wrong)?;
        let before_ms = parse_wait_ms(before)
            .or_else(|_| parse_wait_ms(&format!("{before}s")))
            .map_err(|_| wrong())?;
        Ok(Self(EarlySignal {
            number,
            before_ms,
            target,
        }))
    }
}

impl Display for Signal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let EarlySignal {
            number,
            before_ms,
            target,
        } = self.0;
        let name = SIGNALS
            .into_iter()
            .find(|(_, known)| *known == i32::from(number));
        let name = name.map_or_else(|| number.to_string(), |(name, _)| name.to_owned());
        if target != SignalTarget::Program {
            write!(f, "{target}:")?;
        }
        write!(f, "{name}@{}", Delay(before_ms))
    }
}

/// A note on a job: `KEY=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tag {
    pub key: String,
    pub value: String,
}

impl FromStr for Tag {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError {
            value: text.into(),
            what: "a tag",
            examples: "run=first",
        };
        let (key, value) = text.split_once('=').ok_or_else(wrong)?;
        Ok(Self {
            key: key.into(),
            value: value.into(),
        })
    }
}

impl Display for Tag {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key, self.value)
    }
}

/// A file mode creation mask, in octal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Umask(pub u32);

impl FromStr for Umask {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError {
            value: text.into(),
            what: "a umask",
            examples: "022 or 077",
        };
        u32::from_str_radix(text, 8)
            .ok()
            .filter(|mask| *mask <= 0o777)
            .map(Self)
            .ok_or_else(wrong)
    }
}

impl Display for Umask {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:03o}", self.0)
    }
}

/// The outputs that are kept of a chunk that did not finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept(pub Keep);

impl FromStr for Kept {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Keep::from_word(text)
            .map(Self)
            .ok_or_else(|| format!("unknown value '{text}': expected all, streams or none"))
    }
}

impl Display for Kept {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountName(pub AccountId);

impl FromStr for AccountName {
    type Err = wire::UserNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

impl Display for AccountName {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A condition for the start of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum After {
    /// `job` is a word that selects one job or graph. With `chunk`, only the chunk of that number counts.
    Job {
        kind: DependencyKind,
        job: String,
        chunk: Option<u64>,
    },
    /// The earlier jobs of this account with the same name have ended.
    Singleton,
}

const SINGLETON: &str = "singleton";

impl FromStr for After {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, job) = match text.split_once(':') {
            None if text == SINGLETON => return Ok(Self::Singleton),
            None | Some(("name", _)) => ("ok", text),
            Some(parts) => parts,
        };
        let kind = DependencyKind::from_word(kind).ok_or_else(|| {
            format!("unknown condition '{kind}': expected ok, any, fail or each, e.g. ok:36")
        })?;
        let (job, chunk) = match crate::selector::split_job(job) {
            (job, Some(chunk)) => {
                let wrong =
                    |_| format!("'{chunk}' is not a single chunk: expected a number, e.g. ok:36.2");
                (job, Some(chunk.parse().map_err(wrong)?))
            }
            (job, None) => (job, None),
        };
        match job.parse() {
            Ok(JobSelector::One(job)) => Ok(Self::Job { kind, job, chunk }),
            _ => Err(format!(
                "'{job}' is not a single job: expected a number, a name, last, or the beginning of a UUID"
            )),
        }
    }
}

impl Display for After {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Job {
                kind,
                job,
                chunk: None,
            } => write!(f, "{kind}:{job}"),
            Self::Job {
                kind,
                job,
                chunk: Some(chunk),
            } => write!(f, "{kind}:{job}.{chunk}"),
            Self::Singleton => f.write_str(SINGLETON),
        }
    }
}

/// The earliest start of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    After(Delay),
    At(WallTime),
    /// The next time that the local clock shows this.
    LocalTime(NaiveTime),
    LocalDate(NaiveDateTime),
}

impl Begin {
    /// Replaces a local time, by the clock and the zone of this machine.
    pub fn without_local_time(self) -> Result<Self, ClientError> {
        let now = Local::now().naive_local();
        let at = match self {
            Self::After(_) | Self::At(_) => return Ok(self),
            Self::LocalTime(time) if time < now.time() => now.date().and_time(time) + Days::new(1),
            Self::LocalTime(time) => now.date().and_time(time),
            Self::LocalDate(at) => at,
        };
        let skipped = || {
            ClientError::field(
                "begin",
                format!("the local time {self} is skipped by a clock change"),
            )
        };
        let at = at
            .and_local_timezone(Local)
            .earliest()
            .ok_or_else(skipped)?;
        Ok(Self::At(WallTime(at.timestamp_micros().max(1) as u64)))
    }

    /// The time of the start. Fails for a local time.
    pub fn time(self, now: WallTime) -> Result<WallTime, ClientError> {
        match self {
            Self::After(delay) => Ok(WallTime(now.0 + delay.0 * 1_000)),
            Self::At(at) => Ok(at),
            Self::LocalTime(_) | Self::LocalDate(_) => {
                let instead = "use a duration, or a time with a zone such as 2027-01-31T08:00:00Z";
                Err(ClientError::local_form(
                    "begin",
                    format!("the local time {self}"),
                    instead,
                ))
            }
        }
    }
}

impl FromStr for Begin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let with_seconds = DateTime::parse_from_rfc3339(text);
        if let Ok(at) =
            with_seconds.or_else(|_| DateTime::parse_from_str(text, "%Y-%m-%dT%H:%M%#z"))
        {
            return Ok(Self::At(WallTime(at.timestamp_micros().max(1) as u64)));
        }
        for format in ["%H:%M", "%H:%M:%S"] {
            if let Ok(time) = NaiveTime::parse_from_str(text, format) {
                return Ok(Self::LocalTime(time));
            }
        }
        for format in ["%Y-%m-%dT%H:%M", "%Y-%m-%dT%H:%M:%S", "%Y-%m-%d %H:%M"] {
            if let Ok(at) = NaiveDateTime::parse_from_str(text, format) {
                return Ok(Self::LocalDate(at));
            }
        }
        if let Ok(day) = NaiveDate::parse_from_str(text, "%Y-%m-%d") {
            return Ok(Self::LocalDate(day.and_time(NaiveTime::MIN)));
        }
        let times = "or a time such as 16:00, 2027-01-31T08:00 or 2027-01-31T08:00:00Z";
        text.parse()
            .map(Self::After)
            .map_err(|error| format!("{error}; {times}"))
    }
}

impl Display for Begin {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::After(delay) => delay.fmt(f),
            Self::At(at) => f.write_str(&at.rfc3339()),
            Self::LocalTime(time) => time.format("%H:%M:%S").fmt(f),
            Self::LocalDate(at) => at.format("%Y-%m-%dT%H:%M:%S").fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_in_json_reaches_the_program_with_all_its_digits() {
        for text in (1..1000).map(|divisor| (1.0 / f64::from(divisor)).to_string()) {
            assert_eq!(scalar(serde_json::from_str(&text).expect("JSON")), Ok(text));
        }
    }
}
