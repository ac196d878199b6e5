//! Job ids as Slurm's tools expect them.
//!
//! The id of a job is its number. Each element of an array also has an id of its own, as in Slurm:
//! one of the numbers that follow the job's. Programs use it as a seed or to choose a port, so it
//! is small.
//!
//! Those numbers are not reserved for a very large array, or for one from `zg submit`. Its elements
//! have long ids: the job's number, followed by the element's number padded to ten digits.

use client::{ClientError, Connection, ParseError};
use job::chunk_id;
use wire::ArraySpec;
use wire::limit::CHUNK_IDS_MAX;
use wire::record::JobRecord;

use crate::pattern::placeholder;

/// Number of digits at the end of a long id that hold the element's number.
const ELEMENT_DIGITS: u32 = 10;
const ELEMENTS: u64 = 10_u64.pow(ELEMENT_DIGITS);

/// A job, or some elements of an array.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlurmId {
    pub job: u64,
    /// The selected array elements, or `None` for the whole job.
    pub elements: Option<ArraySpec>,
}

impl SlurmId {
    fn element(job: u64, element: u64) -> Self {
        let elements = ArraySpec {
            parts: vec![(element, element, 1)],
            running_max: None,
        };
        Self {
            job,
            elements: Some(elements),
        }
    }

    /// If this ID is the individual ID of an element of one of `jobs`, replaces it with that job
    /// and element.
    pub fn resolve_among(&mut self, jobs: &[JobRecord]) {
        if self.elements.is_some() {
            return;
        }

        for job in jobs.iter().filter(|job| job.has_chunk_ids) {
            let index = self.job.checked_sub(chunk_id(job.number, 0));
            if let Some(index) = index.filter(|index| *index < job.array.count()) {
                *self = Self::element(job.number, job.array.number(index as u32));
                return;
            }
        }
    }

    /// Like `resolve_among`, for all jobs of the cluster.
    pub fn resolve(&mut self, connection: &mut Connection) -> Result<(), ClientError> {
        if self.elements.is_none() {
            self.resolve_among(connection.job_before(self.job)?.as_slice());
        }
        Ok(())
    }
}

/// The individual ID of a new job or of its elements, as a pattern for `--env` and
/// `--stdout`. It is padded to `width` digits.
pub fn pattern(array: Option<&ArraySpec>, width: usize) -> String {
    match array {
        None => placeholder("zg.job", width),
        Some(array) if array.count() <= CHUNK_IDS_MAX => placeholder("zg.chunk_id", width),
        Some(_) => format!("{{zg.job}}{{#:{ELEMENT_DIGITS}}}"),
    }
}

pub fn of_element(job: &JobRecord, element: u64) -> u64 {
    match job.array.index(element).filter(|_| job.has_chunk_ids) {
        Some(index) => chunk_id(job.number, index),
        None => job.number.saturating_mul(ELEMENTS).saturating_add(element),
    }
}

/// Joins ascending numbers into the parts of an array.
pub fn runs(numbers: impl IntoIterator<Item = u64>) -> Vec<(u64, u64, u64)> {
    let mut parts: Vec<(u64, u64, u64)> = Vec::new();
    for number in numbers {
        match parts.last_mut().filter(|(_, last, _)| last + 1 == number) {
            Some((_, last, _)) => *last = number,
            None => parts.push((number, number, 1)),
        }
    }
    parts
}

impl std::str::FromStr for SlurmId {
    type Err = ParseError;

    /// Parses `12`, `12_3`, `12_[1-5,7]` or `120000000003`. A step such as `12.batch` refers to its
    /// job.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError {
            value: text.into(),
            what: "a job id",
            examples: "12, 12_3 or 12_[1-5]",
        };

        let id = text.split('.').next().unwrap_or(text);
        let (job, elements) = id
            .split_once('_')
            .map_or((id, None), |(job, elements)| (job, Some(elements)));
        let number: u64 = job.parse().map_err(|_| wrong())?;

        let elements = match elements {
            Some("*") => None,
            Some(list) => {
                let list = list.trim_start_matches('[').trim_end_matches(']');
                Some(ArraySpec::parse(list).map_err(|_| wrong())?)
            }
            None if number >= ELEMENTS => {
                return Ok(Self::element(number / ELEMENTS, number % ELEMENTS));
            }
            None => None,
        };
        Ok(Self {
            job: number,
            elements,
        })
    }
}

/// Parses ids that are separated by commas. The elements in brackets may contain commas too.
pub fn parse_list(text: &str) -> Result<Vec<SlurmId>, ParseError> {
    let mut depth = 0;
    let parts = text.split(|character| {
        depth += i32::from(character == '[') - i32::from(character == ']');
        character == ',' && depth == 0
    });
    parts
        .filter(|part| !part.trim().is_empty())
        .map(|part| part.trim().parse())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_has_two_ids() {
        for text in ["12_3", "120000000003", "12_3.batch"] {
            assert_eq!(text.parse(), Ok(SlurmId::element(12, 3)), "{text}");
        }
        assert_eq!(
            "12.batch".parse(),
            Ok(SlurmId {
                job: 12,
                elements: None
            })
        );
    }

    #[test]
    fn lists_may_have_commas_in_brackets() {
        let list = parse_list("1,12_[1-3,7],4_*").unwrap();
        assert_eq!(list.len(), 3);
        assert_eq!(list[1].elements, Some(ArraySpec::parse("1-3,7").unwrap()));
        assert_eq!(
            list[2],
            SlurmId {
                job: 4,
                elements: None
            }
        );
        for text in ["x", "1_", "1_a", "-1"] {
            assert!(parse_list(text).is_err(), "{text}");
        }
    }
}
