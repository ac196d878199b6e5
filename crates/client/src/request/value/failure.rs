//! The values of the options for failure handling: retries, signals and which outputs to keep.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use wire::job::{EarlySignal, RetryOn};
use wire::{Cause, Keep, SignalTarget};

use super::amount::Delay;
use super::error::ValueError;
use crate::ParseError;
use crate::quantity::parse_wait_ms;

/// The failures after which a chunk is retried, such as `exit=1,signal,oom`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Causes(pub RetryOn);

impl FromStr for Causes {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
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
                    codes.push(code.ok_or_else(|| ValueError::ExitCode { value: item.into() })?);
                    Cause::Exit
                }
                _ => CAUSES
                    .into_iter()
                    .find(|cause| cause.word() == item)
                    .ok_or_else(|| ValueError::Unknown {
                        what: "cause",
                        value: item.into(),
                        expected: "exit, exit=CODE, signal, oom, timeout or input_missing",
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

/// Parses a name or number such as `USR1`, `SIGUSR1` or `10` as a signal that a program can handle.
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

/// A signal before the time limit, such as `USR1@90s`. A plain number is in seconds, and the
/// default is 60. A target such as `children:` may precede the signal.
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

/// The outputs to keep if a chunk does not finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept(pub Keep);

impl FromStr for Kept {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        Keep::from_word(text)
            .map(Self)
            .ok_or_else(|| ValueError::Unknown {
                what: "value",
                value: text.into(),
                expected: "all, streams or none",
            })
    }
}

impl Display for Kept {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
