//! The chunk numbers of an array, and the check that none is listed twice.

use super::chunk::{ChunkRange, ChunkSet};
use crate::encoding::{Encoding, field_as};
use crate::{DecodeError, Reader, Writer};

/// The numbers of a job's chunks, such as `1-1000:2%50` or `1,3,5-8`. The
/// chunk with index `i` has the i-th number of the list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ArraySpec {
    /// `(first, last, step)` in the order given. No number is listed twice.
    pub parts: Vec<(u64, u64, u64)>,
    /// Maximum number of chunks that run at once; `None` if there is no limit.
    pub running_max: Option<u32>,
}

field_as!(
    ArraySpec, Vec<u8>, PlainBytes,
    empty ArraySpec::default(),
    to |array| {
        let mut to = Writer::new();
        array.put(&mut to);
        to.bytes
    },
    from |bytes| ArraySpec::take(&mut Reader::new(&bytes)).ok()
);

impl Encoding<'_> for ArraySpec {
    fn put(&self, to: &mut Writer) {
        to.varint(self.parts.len() as u64);
        for (first, last, step) in &self.parts {
            to.varint(*first).varint(last - first).varint(*step);
        }
        to.varint(self.running_max.unwrap_or(0).into());
    }

    fn take(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let wrong = DecodeError::Body {
            what: "malformed array",
        };
        let count = from.varint()?;
        let mut parts = Vec::new();
        let mut chunks = 0u128;
        for _ in 0..count {
            let first = from.varint()?;
            let span = from.varint()?;
            let step = from.varint()?;
            let last = first.checked_add(span).ok_or(wrong)?;
            chunks += u128::from(span.checked_div(step).ok_or(wrong)?) + 1;
            parts.push((first, last, step));
        }
        if chunks > u128::from(crate::limit::CHUNKS_MAX) {
            return Err(wrong);
        }
        Ok(Self {
            parts,
            running_max: Some(from.varint32()?).filter(|max| *max != 0),
        })
    }
}

/// An invalid text of an array.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArraySpecError {
    #[error("invalid array '{value}': expected for example 1-1000, 1-1000:2%50 or 1,3,5-8")]
    Syntax { value: String },
    #[error("array '{value}' is empty: its last number is below its first")]
    Empty { value: String },
    #[error("array '{value}' has {count} chunks, but the limit is {max}", max = crate::limit::CHUNKS_MAX)]
    TooMany { value: String, count: u128 },
    #[error("array '{value}' {why}")]
    Repetition { value: String, why: Repetition },
}

/// Maximum number of comparisons between overlapping ranges, so that checking a malicious list
/// cannot take long.
const COMPARISONS_MAX: usize = 100_000;

/// Why an array is refused: a number is, or may be, listed twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Repetition {
    #[error("lists {0} twice")]
    Of(u64),
    /// Checking takes more than `COMPARISONS_MAX` comparisons.
    #[error("has too many overlapping ranges")]
    Unknown,
}

/// Returns the first number that both ranges contain. Uses the Chinese remainder theorem, because
/// ranges may be long.
fn first_common_number(a: (u64, u64, u64), b: (u64, u64, u64)) -> Option<u64> {
    let (a, b) = (a.min(b), a.max(b));
    let (divisor, inverse) = divisor_and_inverse(a.2, b.2);
    let distance = b.0 - a.0;
    if !distance.is_multiple_of(divisor) {
        return None;
    }
    let modulus = u128::from(b.2 / divisor);
    let steps = u128::from(distance / divisor) % modulus * inverse % modulus;
    let mut number = u128::from(a.0) + u128::from(a.2) * steps;
    let period = u128::from(a.2) * modulus;
    if number < b.0.into() {
        number += (u128::from(b.0) - number).div_ceil(period) * period;
    }
    u64::try_from(number)
        .ok()
        .filter(|number| *number <= a.1.min(b.1))
}

/// Returns the greatest common divisor `d` of `a` and `b`, and the inverse of `a / d` modulo `b /
/// d`.
fn divisor_and_inverse(a: u64, b: u64) -> (u64, u128) {
    let mut rest = i128::from(a);
    let mut next = i128::from(b);
    let mut factor = 1i128;
    let mut next_factor = 0i128;
    while next != 0 {
        let quotient = rest / next;
        (rest, next) = (next, rest - quotient * next);
        (factor, next_factor) = (next_factor, factor - quotient * next_factor);
    }
    (rest as u64, factor.rem_euclid(i128::from(b) / rest) as u128)
}

impl ArraySpec {
    pub fn parse(value: &str) -> Result<Self, ArraySpecError> {
        let syntax = || ArraySpecError::Syntax {
            value: value.into(),
        };
        let number = |text: &str| -> Result<u64, ArraySpecError> {
            if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
                return Err(syntax());
            }
            text.parse().map_err(|_| syntax())
        };

        let (list, running_max) = match value.split_once('%') {
            Some((list, max)) => (
                list,
                Some(u32::try_from(number(max)?).map_err(|_| syntax())?),
            ),
            None => (value, None),
        };
        if running_max == Some(0) {
            return Err(syntax());
        }

        let mut parts = Vec::new();
        for part in list.split(',') {
            let (range, step) = match part.split_once(':') {
                Some((range, step)) => (range, number(step)?),
                None => (part, 1),
            };
            let (first, last) = match range.split_once('-') {
                Some((first, last)) => (number(first)?, number(last)?),
                None => (number(range)?, number(range)?),
            };
            if step == 0 {
                return Err(syntax());
            }
            if last < first {
                return Err(ArraySpecError::Empty {
                    value: value.into(),
                });
            }

            // A single number has no step, so that it is read as it is printed.
            parts.push((first, last, if first == last { 1 } else { step }));
        }

        let spec = Self { parts, running_max };
        let count: u128 = spec
            .parts
            .iter()
            .map(|(first, last, step)| u128::from((last - first) / step) + 1)
            .sum();
        if count > u128::from(crate::limit::CHUNKS_MAX) {
            return Err(ArraySpecError::TooMany {
                value: value.into(),
                count,
            });
        }

        spec.check_distinct()
            .map_err(|why| ArraySpecError::Repetition {
                value: value.into(),
                why,
            })?;
        Ok(spec)
    }

    /// Fails if a number is listed twice.
    pub fn check_distinct(&self) -> Result<(), Repetition> {
        let mut parts = self.parts.clone();
        parts.sort_unstable();
        // Sorted by their first numbers, a range can overlap only with those that have not ended
        // before it starts.
        let mut open: Vec<(u64, u64, u64)> = Vec::new();
        let mut comparisons = 0;
        for part in parts {
            open.retain(|before| before.1 >= part.0);
            comparisons += open.len();
            if comparisons > COMPARISONS_MAX {
                return Err(Repetition::Unknown);
            }
            if let Some(number) = open
                .iter()
                .find_map(|before| first_common_number(*before, part))
            {
                return Err(Repetition::Of(number));
            }
            open.push(part);
        }
        Ok(())
    }

    /// Returns an array of `count` chunks, numbered from 0.
    pub fn plain(count: u32) -> Self {
        if count == 0 {
            Self::default()
        } else {
            Self {
                parts: vec![(0, u64::from(count) - 1, 1)],
                running_max: None,
            }
        }
    }

    pub fn count(&self) -> u64 {
        self.parts
            .iter()
            .map(|(first, last, step)| (last - first) / step + 1)
            .sum()
    }

    /// Returns the number of the chunk with this index.
    pub fn number(&self, index: u32) -> u64 {
        let mut index = u64::from(index);
        for (first, last, step) in &self.parts {
            let count = (last - first) / step + 1;
            if index < count {
                return first + index * step;
            }
            index -= count;
        }
        index
    }

    /// Returns the number of a chunk with leading zeros, so that all have the same length.
    pub fn padded(&self, index: u32) -> String {
        let last = self
            .parts
            .iter()
            .map(|(_, last, _)| *last)
            .max()
            .unwrap_or(0);
        let width = last.to_string().len();
        format!("{:0width$}", self.number(index))
    }

    /// Returns the name of the directory with the results of a chunk. Returns `None` if the job is
    /// not an array, because only arrays have a directory per chunk.
    pub fn directory(&self, index: u32) -> Option<String> {
        (self.count() > 1 || self.number(0) != 0).then(|| self.padded(index))
    }

    /// Returns the indexes of the chunks whose numbers are in `numbers`.
    pub fn positions(&self, numbers: &ArraySpec) -> ChunkSet {
        let mut found = ChunkSet::new();
        let mut start = 0;
        for (first, last, step) in &self.parts {
            for (low, high, stride) in &numbers.parts {
                let low = (*low).max(*first);
                let high = (*high).min(*last);
                if low > high {
                    continue;
                }

                if (*step, *stride) == (1, 1) {
                    found.insert(ChunkRange::new(
                        (start + low - first) as u32,
                        (high - low + 1) as u32,
                    ));
                } else {
                    // This visits each chunk of the part at most once, so the size of the job
                    // bounds the work.
                    let ours = |number: &u64| {
                        (number - first).is_multiple_of(*step) && numbers.index(*number).is_some()
                    };
                    let skipped = (low - first).div_ceil(*step) * step;
                    let matching = (first + skipped..=high)
                        .step_by(*step as usize)
                        .filter(ours);
                    for number in matching {
                        found.insert(ChunkRange::one((start + (number - first) / step) as u32))
                    }
                }
            }
            start += (last - first) / step + 1;
        }
        found
    }

    /// Returns the index of the chunk with this number.
    pub fn index(&self, number: u64) -> Option<u32> {
        let mut before = 0;
        for (first, last, step) in &self.parts {
            if number >= *first && number <= *last && (number - first).is_multiple_of(*step) {
                return Some((before + (number - first) / step) as u32);
            }
            before += (last - first) / step + 1;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_maps_indexes_to_numbers_and_back() {
        let spec = ArraySpec::parse("5-10:2,1%3").unwrap();
        assert_eq!(spec.count(), 4);
        assert_eq!(
            (0..4).map(|i| spec.number(i)).collect::<Vec<_>>(),
            [5, 7, 9, 1]
        );
        assert_eq!(
            (spec.index(9), spec.index(1), spec.index(6)),
            (Some(2), Some(3), None)
        );
        assert_eq!(spec.running_max, Some(3));
    }

    #[test]
    fn an_invalid_array_is_refused_with_its_reason() {
        for text in [
            "", "-", "1-", "a", "1-2-3", "1:0", "1-5%", "1-5%0", "-1", "1,,2", "1-5%x", "+1",
        ] {
            assert!(
                matches!(ArraySpec::parse(text), Err(ArraySpecError::Syntax { .. })),
                "{text}"
            );
        }
        assert!(matches!(
            ArraySpec::parse("5-1"),
            Err(ArraySpecError::Empty { .. })
        ));
        assert!(matches!(
            ArraySpec::parse("0-1099511627775"),
            Err(ArraySpecError::TooMany { .. })
        ));
        assert!(matches!(
            ArraySpec::parse("0-18446744073709551615"),
            Err(ArraySpecError::TooMany { .. })
        ));
        assert_eq!(
            ArraySpec::parse("1-5,4").unwrap_err().to_string(),
            "array '1-5,4' lists 4 twice"
        );
        assert!(ArraySpec::parse("1-9:2,2-8:2").is_ok());
    }

    #[test]
    fn long_ranges_are_checked_for_repeated_numbers_quickly() {
        let twice = |text: &str| match ArraySpec::parse(text) {
            Ok(_) => None,
            Err(ArraySpecError::Repetition {
                why: Repetition::Of(number),
                ..
            }) => Some(number),
            Err(other) => panic!("{other}"),
        };

        assert_eq!(twice("0-8000000000:2,1-8000000001:4000000000"), None);
        assert_eq!(
            twice("0-8000000000:2,7-8000000007:3999999999"),
            Some(4_000_000_006)
        );
        let end = u64::MAX;
        assert_eq!(
            twice(&format!(
                "0-{end}:18446744073709551614,1-{end}:18446744073709551613"
            )),
            Some(end - 1)
        );

        let many: Vec<String> = (0..1_000)
            .map(|n| format!("{n}-{}:1000", 3_000_000 + n))
            .collect();
        let refused = ArraySpec::parse(&many.join(","));
        assert!(matches!(
            refused,
            Err(ArraySpecError::Repetition {
                why: Repetition::Unknown,
                ..
            })
        ));

        let list: Vec<String> = (0..100_000)
            .map(|n| (n * 7 % 100_000).to_string())
            .collect();
        assert!(ArraySpec::parse(&list.join(",")).is_ok());
    }

    #[test]
    fn the_first_common_number_of_two_ranges_is_found() {
        let parts: Vec<(u64, u64, u64)> = (0..6)
            .flat_map(|first| {
                (1..7).flat_map(move |step| [(first, first + 9, step), (first, 40, step)])
            })
            .collect();
        let numbers = |(first, last, step): (u64, u64, u64)| (first..=last).step_by(step as usize);
        for a in &parts {
            for b in &parts {
                let expected = numbers(*a).find(|number| numbers(*b).any(|other| other == *number));
                assert_eq!(first_common_number(*a, *b), expected, "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn numbers_select_positions() {
        let array = ArraySpec::parse("1-10,20-30:5").expect("an array");
        for (numbers, positions) in [
            ("3-5", vec![2, 3, 4]),
            ("9-22", vec![8, 9, 10]),
            ("25,1", vec![0, 11]),
            ("0-40:10", vec![9, 10, 12]),
            ("11-19", vec![]),
        ] {
            let found = array.positions(&ArraySpec::parse(numbers).expect("numbers"));
            assert_eq!(found.iter().collect::<Vec<u32>>(), positions, "{numbers}");
        }
    }
}
