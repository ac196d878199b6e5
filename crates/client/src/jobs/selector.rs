//! Parses selections of jobs, such as `5`, `1,3,5-8`, `2-10:2`, `all`, `last`, a name or the
//! beginning of a UUID, and of chunks, such as `36.1` or `36.1-3`.

use std::fmt;
use std::str::FromStr;

use wire::{ArraySpec, ChunkState, JobId};

use crate::ParseError;

/// A selection of jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobSelector {
    /// A selector that the masters resolve: see `wire::query::FindJob`.
    One(String),
    /// Job numbers.
    Numbers(ArraySpec),
    All,
    /// The union of several selectors.
    Several(Vec<JobSelector>),
}

/// A selection of chunks of one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkSelector {
    pub job: String,
    /// The numbers of the chunks in the job's array. `None` selects all chunks.
    pub chunks: Option<ArraySpec>,
    /// If set, selects only the chunks in this state.
    pub state: Option<ChunkState>,
    /// The whole argument, if it could also be the name of a job, as `v1.2` can.
    pub name: Option<String>,
}

/// Jobs, or chunks of one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    Jobs(JobSelector),
    Chunks(ChunkSelector),
}

/// An argument that may also name a study, a stage or rows. See `Connection::select_rows`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowSelector(pub String);

impl FromStr for RowSelector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        // Only the cluster knows where the name ends in an argument with a slash.
        if !text.contains('/') {
            text.parse::<Selector>()?;
        }
        Ok(Self(text.into()))
    }
}

impl FromStr for Selector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        if split_job(text).1.is_some() {
            text.parse().map(Self::Chunks)
        } else {
            text.parse().map(Self::Jobs)
        }
    }
}

/// Returns true if an argument consists only of digits and list punctuation. Such an argument is
/// not a name, unless it is a single number. A date is a name, because a range has one dash.
fn is_numeric(word: &str) -> bool {
    let is_of_list = |byte: u8| byte.is_ascii_digit() || b",-:%[]".contains(&byte);
    word.bytes().all(is_of_list) && word.split(',').all(|range| range.matches('-').count() < 2)
}

/// Splits `JOB.CHUNKS` at its last dot, unless the dot is part of a name such as `train.py`. After
/// `name:`, every dot is part of the name.
pub fn split_job(text: &str) -> (&str, Option<&str>) {
    let Some((job, chunks)) = text.rsplit_once('.').filter(|_| !text.starts_with("name:")) else {
        return (text, None);
    };
    let is_chunks = is_numeric(chunks) || ChunkState::from_word(chunks).is_some();
    if !job.trim_matches('.').is_empty() && (is_chunks || is_numeric(job) || job == "last") {
        (job, Some(chunks))
    } else {
        (text, None)
    }
}

/// Returns true if a job with this name is selected by it, and the name means nothing else.
pub fn can_be_name(name: &str) -> bool {
    let (job, chunks) = split_job(name);
    let has_other_meaning = is_numeric(job) || job == "last" || job.parse::<JobId>().is_ok();
    let is_malformed = chunks.is_some() && name.parse::<ChunkSelector>().is_err();
    !has_other_meaning && !is_malformed && name != "all" && !name.starts_with("name:")
}

impl FromStr for JobSelector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        if text == "all" {
            return Ok(Self::All);
        }
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        // Job UUIDs begin with a timestamp, whose first digit will be 0 for centuries. Job numbers
        // never begin with 0. So `0192-3` is a prefix, and `5-8` is a range.
        let is_prefix = text.starts_with('0') && text.len() >= 4 && !text.contains([',', ':']);
        if is_number || is_prefix || !is_numeric(text) || text.parse::<JobId>().is_ok() {
            return Ok(Self::One(text.into()));
        }
        let examples =
            "'5', '1,3,5-8', 'last', 'all', a name, or the first 4 or more digits of a UUID";
        let wrong = || ParseError {
            value: text.into(),
            what: "a valid job",
            examples,
        };
        if text.contains('%') {
            return Err(wrong());
        }
        ArraySpec::parse(text)
            .map(Self::Numbers)
            .map_err(|_| wrong())
    }
}

impl JobSelector {
    /// Combines the selectors from a command line. A list of numbers, such as the output of `zg
    /// list -q`, becomes `Numbers`, which does not need a query for each job.
    pub fn union(words: &[Self]) -> Self {
        if let [word] = words {
            return word.clone();
        }

        let texts: Vec<String> = words.iter().map(Self::to_string).collect();
        // An argument that begins with 0 is the prefix of a UUID.
        let has_prefix = texts.iter().any(|text| text.starts_with('0'));
        match ArraySpec::parse(&texts.join(",")) {
            Ok(numbers) if !has_prefix && numbers.running_max.is_none() => Self::Numbers(numbers),
            _ => Self::Several(words.to_vec()),
        }
    }
}

impl FromStr for ChunkSelector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let examples = "36 (all of job 36), 36.1, 36.1-3,7, 36.failed, last.1 or NAME.1";
        let wrong = || ParseError {
            value: text.into(),
            what: "a valid chunk",
            examples,
        };

        let (job, chunks) = split_job(text);
        let Ok(JobSelector::One(job)) = job.parse() else {
            return Err(wrong());
        };
        let whole = Self::whole(job);
        let Some(chunks) = chunks else {
            return Ok(whole);
        };
        let name = can_be_name(&whole.job).then(|| text.to_owned());
        if let Some(state) = ChunkState::from_word(chunks) {
            return Ok(Self {
                state: Some(state),
                name,
                ..whole
            });
        }

        let list = match chunks.strip_prefix('[') {
            Some(inside) => inside.strip_suffix(']').ok_or_else(wrong)?,
            None => chunks,
        };
        if list.contains('%') {
            return Err(wrong());
        }
        Ok(Self {
            chunks: Some(ArraySpec::parse(list).map_err(|_| wrong())?),
            name,
            ..whole
        })
    }
}

impl ChunkSelector {
    /// Selects all chunks of a job.
    pub fn whole(job: String) -> Self {
        Self {
            job,
            chunks: None,
            state: None,
            name: None,
        }
    }

    /// The whole argument, if it may be a name, and otherwise nothing.
    pub(crate) fn word(&self) -> String {
        let is_whole = self.chunks.is_none() && self.state.is_none();
        let whole = is_whole.then(|| self.job.clone());
        self.name.clone().or(whole).unwrap_or_default()
    }

    /// True if the chunk with this number and state is selected.
    pub fn includes(&self, number: u64, state: ChunkState) -> bool {
        self.chunks
            .as_ref()
            .is_none_or(|chunks| chunks.index(number).is_some())
            && self.state.is_none_or(|wanted| wanted == state)
    }
}

impl fmt::Display for JobSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(text) => f.write_str(text),
            Self::Numbers(array) => f.write_str(&array_text(array)),
            Self::All => f.write_str("all"),
            Self::Several(selectors) => {
                let words: Vec<String> = selectors.iter().map(Self::to_string).collect();
                f.write_str(&words.join(" "))
            }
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
    let cap = array
        .running_max
        .map(|max| format!("%{max}"))
        .unwrap_or_default();
    array.parts.iter().map(part).collect::<Vec<_>>().join(",") + &cap
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(text: &str) -> JobSelector {
        JobSelector::Numbers(ArraySpec::parse(text).unwrap())
    }

    #[test]
    fn a_job_is_selected_by_number_name_uuid_prefix_or_last() {
        for text in [
            "5",
            "12",
            "last",
            "0192",
            "0192-7",
            "01927a3e-0000-7000-8000-000000000001",
            "beef",
            "train.py",
            "name:all",
        ] {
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
    fn several_words_may_be_of_any_kind() {
        let words = |line: &str| -> Vec<JobSelector> {
            line.split(' ').map(|word| word.parse().unwrap()).collect()
        };
        let union = |line| JobSelector::union(&words(line));

        assert_eq!(union("train"), JobSelector::One("train".into()));
        assert_eq!(union("9 1,3 5-8"), numbers("9,1,3,5-8"));
        for line in ["1 train", "1 all", "1 last", "1 0192", "1 0192-3000", "1 1"] {
            assert_eq!(union(line), JobSelector::Several(words(line)));
        }
    }

    #[test]
    fn an_error_contains_the_value_and_examples() {
        for text in ["", "1,,2", "8-5", "1-3%2", "-"] {
            let error = text.parse::<JobSelector>().unwrap_err().to_string();
            assert!(
                error.contains(&format!("'{text}' is not a valid job")) && error.contains("last"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_dot_belongs_to_a_name_unless_chunks_follow() {
        assert_eq!(split_job("train.py"), ("train.py", None));
        assert_eq!(split_job("train.py.failed"), ("train.py", Some("failed")));
        assert_eq!(split_job("model.1"), ("model", Some("1")));
        assert_eq!(split_job("name:model.1"), ("name:model.1", None));
    }

    #[test]
    fn a_name_must_select_its_job() {
        for name in [
            "train",
            "v1.2",
            "run.failed",
            "exp/1",
            "a.b.3",
            "10x",
            "2027-01-06",
            ".hidden",
            "all.2x",
        ] {
            assert!(can_be_name(name), "{name}");
        }
        for name in [
            "all", "last", "10-12", "2024", "007", "1.2", "last.1", "name:a", "v.3-1",
        ] {
            assert!(!can_be_name(name), "{name}");
        }
    }

    #[test]
    fn chunks_are_selected_within_a_job() {
        let one: ChunkSelector = "36.1".parse().unwrap();
        assert!(
            one.includes(1, ChunkState::Failed)
                && !one.includes(2, ChunkState::Failed)
                && one.job == "36"
        );
        assert_eq!(
            "last.[1-3,7]".parse::<ChunkSelector>(),
            "last.1-3,7".parse()
        );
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
        assert!(
            failed.includes(1, ChunkState::Failed) && !failed.includes(1, ChunkState::Finished)
        );
        for text in [
            "36.", "36.[", "36.[1", "36.x", "36.[1%2]", "all", "1,2", "last.x",
        ] {
            assert!(text.parse::<ChunkSelector>().is_err(), "{text}");
        }
    }
}
