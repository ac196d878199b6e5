//! Parses selections of jobs, such as `5`, `1,3,5-8`, `2-10:2`, `all`, `last` or the beginning of a UUID, and of
//! chunks, such as `36.1` or `36.1-3`.

use std::fmt;
use std::str::FromStr;

use wire::{ArraySpec, ChunkState, JobId};

use crate::ParseError;

/// A selection of jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobSelector {
    /// A number, a UUID, a unique prefix of one, or `last`. The masters resolve it.
    One(String),
    /// Job numbers.
    Numbers(ArraySpec),
    All,
}

/// A selection of chunks of one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkSelector {
    pub job: String,
    /// The numbers of the chunks in the job's array. `None` = all.
    pub chunks: Option<ArraySpec>,
    /// Only chunks in this state.
    pub state: Option<ChunkState>,
}

/// Jobs, or chunks of one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    Jobs(JobSelector),
    Chunks(ChunkSelector),
}

impl FromStr for Selector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        if text.contains('.') { text.parse().map(Self::Chunks) } else { text.parse().map(Self::Jobs) }
    }
}

/// Minimum length of a UUID prefix, as required by the masters.
const PREFIX_LENGTH_MIN: usize = 4;

impl FromStr for JobSelector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        match text {
            "all" => return Ok(Self::All),
            "last" => return Ok(Self::One(text.into())),
            _ => {}
        }
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        // Job UUIDs begin with a timestamp, whose first digit will be 0 for centuries. Job numbers never begin with 0.
        // So `0192-3` is a prefix, and `5-8` is a range.
        let is_prefix = text.parse::<JobId>().is_ok()
            || text.len() >= PREFIX_LENGTH_MIN
                && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
                && (text.starts_with('0') || text.bytes().any(|byte| byte.is_ascii_alphabetic()));
        if is_number || is_prefix {
            return Ok(Self::One(text.into()));
        }
        let examples = "'5', '1,3,5-8', 'last', 'all', or the first 4 or more digits of a UUID";
        let wrong = || ParseError { value: text.into(), what: "a valid job", examples };
        if text.contains('%') {
            return Err(wrong());
        }
        ArraySpec::parse(text).map(Self::Numbers).map_err(|_| wrong())
    }
}

impl FromStr for ChunkSelector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let examples = "36 (all of job 36), 36.1, 36.1-3,7, 36.failed or last.1";
        let wrong = || ParseError { value: text.into(), what: "a valid chunk", examples };
        let is_single_job = |job: &str| matches!(job.parse(), Ok(JobSelector::One(_)));
        let Some((job, chunks)) = text.split_once('.') else {
            return if is_single_job(text) {
                Ok(Self { job: text.into(), chunks: None, state: None })
            } else {
                Err(wrong())
            };
        };
        if let Some(state) = ChunkState::from_word(chunks).filter(|_| is_single_job(job)) {
            return Ok(Self { job: job.into(), chunks: None, state: Some(state) });
        }
        let list = match chunks.strip_prefix('[') {
            Some(inside) => inside.strip_suffix(']').ok_or_else(wrong)?,
            None => chunks,
        };
        if !is_single_job(job) || list.contains('%') {
            return Err(wrong());
        }
        Ok(Self { job: job.into(), chunks: Some(ArraySpec::parse(list).map_err(|_| wrong())?), state: None })
    }
}

impl ChunkSelector {
    /// True if the chunk with this number and state is selected.
    pub fn includes(&self, number: u64, state: ChunkState) -> bool {
        self.chunks.as_ref().is_none_or(|chunks| chunks.index(number).is_some())
            && self.state.is_none_or(|wanted| wanted == state)
    }
}

impl fmt::Display for JobSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(text) => f.write_str(text),
            Self::Numbers(array) => f.write_str(&array_text(array)),
            Self::All => f.write_str("all"),
        }
    }
}

/// Formats an array as `--array` accepts it.
pub fn array_text(array: &ArraySpec) -> String {
    let part = |(first, last, step): &(u64, u64, u64)| match (first == last, step) {
        (true, _) => first.to_string(),
        (false, 1) => format!("{first}-{last}"),
        (false, step) => format!("{first}-{last}:{step}"),
    };
    let cap = array.running_max.map(|max| format!("%{max}")).unwrap_or_default();
    array.parts.iter().map(part).collect::<Vec<_>>().join(",") + &cap
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(text: &str) -> JobSelector {
        JobSelector::Numbers(ArraySpec::parse(text).unwrap())
    }

    #[test]
    fn a_job_is_selected_by_number_uuid_prefix_or_last() {
        for text in ["5", "12", "last", "0192", "0192-7", "01927a3e-0000-7000-8000-000000000001", "beef"] {
            assert_eq!(text.parse(), Ok(JobSelector::One(text.into())), "{text}");
        }
        assert_eq!("all".parse(), Ok(JobSelector::All));
    }

    #[test]
    fn jobs_are_selected_by_their_numbers() {
        for text in ["1,3,5-8", "2-10:2", "5-8"] {
            assert_eq!(text.parse(), Ok(numbers(text)), "{text}");
            assert_eq!(text.parse::<JobSelector>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn an_error_contains_the_value_and_examples() {
        for text in ["", "x", "1,,2", "8-5", "1-3%2", "beg", "-"] {
            let error = text.parse::<JobSelector>().unwrap_err().to_string();
            assert!(error.contains(&format!("'{text}' is not a valid job")) && error.contains("last"), "{error}");
        }
    }

    #[test]
    fn chunks_are_selected_within_a_job() {
        let one: ChunkSelector = "36.1".parse().unwrap();
        assert!(one.includes(1, ChunkState::Failed) && !one.includes(2, ChunkState::Failed) && one.job == "36");
        assert_eq!("last.[1-3,7]".parse::<ChunkSelector>(), "last.1-3,7".parse());
        let some: ChunkSelector = "last.1-3,7".parse().unwrap();
        assert!(
            some.includes(3, ChunkState::Failed)
                && some.includes(7, ChunkState::Failed)
                && !some.includes(4, ChunkState::Failed)
                && some.job == "last"
        );
        let all: ChunkSelector = "0192".parse().unwrap();
        assert!(all.includes(99, ChunkState::Failed) && all.job == "0192");
        let failed: ChunkSelector = "36.failed".parse().unwrap();
        assert!(failed.includes(1, ChunkState::Failed) && !failed.includes(1, ChunkState::Finished));
        for text in ["36.", "36.[", "36.[1", "36.x", ".1", "36.[1%2]", "all", "1,2", "x.1"] {
            assert!(text.parse::<ChunkSelector>().is_err(), "{text}");
        }
    }
}
