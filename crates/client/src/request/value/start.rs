//! The values of the options that decide when a job starts.

use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use chrono::{DateTime, Days, Local, NaiveDate, NaiveDateTime, NaiveTime};
use wire::{DependencyKind, WallTime};

use super::amount::Delay;
use super::error::ValueError;
use crate::{ClientError, JobSelector};

/// A condition for the start of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum After {
    /// `job` selects one job or graph. If `chunk` is set, the condition applies only to the chunk
    /// with that number.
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
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let (kind, job) = match text.split_once(':') {
            None if text == SINGLETON => return Ok(Self::Singleton),
            None | Some(("name", _)) => ("ok", text),
            Some(parts) => parts,
        };
        let kind = DependencyKind::from_word(kind).ok_or_else(|| ValueError::Unknown {
            what: "condition",
            value: kind.into(),
            expected: "ok, any, fail, notok or each, e.g. ok:36",
        })?;

        let (job, chunk) = match crate::jobs::selector::split_job(job) {
            (job, Some(chunk)) => {
                let wrong = |_| ValueError::NotOneChunk {
                    value: chunk.into(),
                };
                (job, Some(chunk.parse().map_err(wrong)?))
            }
            (job, None) => (job, None),
        };

        match job.parse() {
            Ok(JobSelector::One(job)) => Ok(Self::Job { kind, job, chunk }),
            _ => Err(ValueError::NotOneJob { value: job.into() }),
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
    /// The next occurrence of this local time of day.
    LocalTime(NaiveTime),
    LocalDate(NaiveDateTime),
}

impl Begin {
    /// Resolves a local time, using this machine's clock and time zone.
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
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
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

        text.parse().map(Self::After).map_err(ValueError::Begin)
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobPriority(pub i32);

impl FromStr for JobPriority {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        text.parse().map(Self).map_err(|_| ValueError::OutOfRange {
            value: text.into(),
            min: i32::MIN.into(),
            max: i32::MAX.into(),
        })
    }
}
