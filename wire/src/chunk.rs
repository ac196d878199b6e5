//! Ranges and sets of chunks, and the chunk numbers of `--array`.

use std::fmt;
use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

use crate::encoding::Encoding;
use crate::tagged::field_as;
use crate::{DecodeError, Reader, Writer};

/// `count` chunks of one job, starting at index `first`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, bilrost::Message)]
pub struct ChunkRange {
    #[bilrost(1)]
    pub first: u32,
    #[bilrost(2)]
    pub count: u32,
}

impl ChunkRange {
    pub fn new(first: u32, count: u32) -> Self {
        Self { first, count }
    }

    pub fn one(chunk: u32) -> Self {
        Self {
            first: chunk,
            count: 1,
        }
    }

    /// One past the last index. A u64, because a range may end at 2^32.
    pub fn end(self) -> u64 {
        u64::from(self.first) + u64::from(self.count)
    }

    pub fn contains(self, chunk: u32) -> bool {
        chunk >= self.first && u64::from(chunk) < self.end()
    }

    pub fn is_within(self, chunk_count: u32) -> bool {
        self.end() <= u64::from(chunk_count)
    }

    /// The chunks that are in both ranges; `None` if there are none.
    pub fn within(self, other: ChunkRange) -> Option<ChunkRange> {
        let first = self.first.max(other.first);
        let count = self
            .end()
            .min(other.end())
            .checked_sub(u64::from(first))
            .filter(|count| *count > 0)?;
        u32::try_from(count)
            .ok()
            .map(|count| ChunkRange::new(first, count))
    }

    pub fn chunks(self) -> impl Iterator<Item = u32> {
        (u64::from(self.first)..self.end()).map(|chunk| chunk as u32)
    }
}

/// Ranges of at least this length are subtracted as a set.
const LONG_RANGE: u32 = 1 << 24;

/// A set of chunk indexes as a compressed bitmap: a million neighbouring chunks take a few bytes.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct ChunkSet(RoaringBitmap);

field_as!(
    ChunkSet, Vec<u8>, PlainBytes,
    empty ChunkSet::new(),
    to ChunkSet::to_bytes,
    from |bytes| ChunkSet::from_bytes(&bytes).ok()
);

impl fmt::Debug for ChunkSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.ranges().map(|r| (r.first, r.end())))
            .finish()
    }
}

impl ChunkSet {
    pub fn new() -> Self {
        Self::default()
    }

    /// All chunks of a job.
    pub fn full(chunk_count: u32) -> Self {
        let mut set = Self::new();
        set.insert(ChunkRange::new(0, chunk_count));
        set
    }

    pub fn insert(&mut self, range: ChunkRange) {
        if let Some(bounds) = bounds(range) {
            self.0.insert_range(bounds);
        }
    }

    pub fn remove(&mut self, range: ChunkRange) {
        let Some(bounds) = bounds(range) else { return };
        if range.count < LONG_RANGE {
            self.0.remove_range(bounds);
        } else {
            // `remove_range` takes quadratic time: seconds for the longest jobs.
            let mut removed = RoaringBitmap::new();
            removed.insert_range(bounds);
            self.0 -= removed;
        }
    }

    pub fn contains(&self, chunk: u32) -> bool {
        self.0.contains(chunk)
    }

    pub fn len(&self) -> u64 {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many chunks of `range` are in the set.
    pub fn count_in(&self, range: ChunkRange) -> u64 {
        bounds(range).map_or(0, |bounds| self.0.range_cardinality(bounds))
    }

    pub fn first(&self) -> Option<u32> {
        self.0.min()
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.iter()
    }

    /// Chunks from index `from` on, in order.
    pub fn iter_from(&self, from: u32) -> impl Iterator<Item = u32> + '_ {
        self.0.range(from..)
    }

    /// The ranges of neighbouring chunks in the set, in order.
    pub fn ranges(&self) -> impl Iterator<Item = ChunkRange> + '_ {
        let mut iter = self.0.iter();
        std::iter::from_fn(move || {
            iter.next_range()
                .map(|r| ChunkRange::new(*r.start(), r.end() - r.start() + 1))
        })
    }

    /// The ranges of neighbouring chunks in the set, cut to `within`, in order.
    pub fn ranges_in(&self, within: ChunkRange) -> impl Iterator<Item = ChunkRange> + '_ {
        let mut iter = bounds(within).map(|bounds| self.0.range(bounds));
        std::iter::from_fn(move || {
            iter.as_mut()?
                .next_range()
                .map(|r| ChunkRange::new(*r.start(), r.end() - r.start() + 1))
        })
    }

    pub fn union_with(&mut self, other: &ChunkSet) {
        self.0 |= &other.0;
    }

    pub fn subtract(&mut self, other: &ChunkSet) {
        self.0 -= &other.0;
    }

    /// Removes and returns the first range of neighbouring chunks, at most `count_max` of them.
    pub fn take_first(&mut self, count_max: u32) -> Option<ChunkRange> {
        let run = self.ranges().next()?;
        let taken = ChunkRange::new(run.first, run.count.min(count_max));
        self.remove(taken);
        Some(taken)
    }

    /// Serializes the set in the portable format of Roaring, as compact as possible.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bitmap = self.0.clone();
        bitmap.optimize();
        let mut bytes = Vec::with_capacity(bitmap.serialized_size());
        bitmap
            .serialize_into(&mut bytes)
            .expect("writing into memory does not fail");
        bytes
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        RoaringBitmap::deserialize_from(bytes)
            .map(Self)
            .map_err(|_| DecodeError::Body {
                what: "malformed chunk set",
            })
    }
}

/// The first and last index of a range; `None` if it is empty.
fn bounds(range: ChunkRange) -> Option<RangeInclusive<u32>> {
    let last = range.end().min(1 << 32).checked_sub(1)?;
    (range.count > 0).then_some(range.first..=last as u32)
}

impl FromIterator<ChunkRange> for ChunkSet {
    fn from_iter<I: IntoIterator<Item = ChunkRange>>(ranges: I) -> Self {
        let mut set = Self::new();
        ranges.into_iter().for_each(|range| set.insert(range));
        set
    }
}

/// The numbers of a job's chunks as given by `--array`, such as `1-1000:2%50` or `1,3,5-8`. The chunk with index `i`
/// has the i-th number of the list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ArraySpec {
    /// `(first, last, step)` in the order given. No number is listed twice.
    pub parts: Vec<(u64, u64, u64)>,
    /// Maximum number of chunks that run at once; `None` = no limit.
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
            let (first, span, step) = (from.varint()?, from.varint()?, from.varint()?);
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

/// An invalid value of `--array`.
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

/// Maximum number of comparisons between overlapping ranges, so that checking a malicious list cannot take long.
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

/// Returns the first number that both ranges contain. Uses the Chinese remainder theorem, because ranges may be long.
fn first_common_number(a: (u64, u64, u64), b: (u64, u64, u64)) -> Option<u64> {
    let (a, b) = (a.min(b), a.max(b));
    let (divisor, inverse) = divisor_and_inverse(a.2, b.2);
    let distance = b.0 - a.0;
    if !distance.is_multiple_of(divisor) {
        return None;
    }
    let modulus = u128::from(b.2 / divisor);
    let steps = u128::from(distance / divisor) % modulus * inverse % modulus;
    let (mut number, period) = (
        u128::from(a.0) + u128::from(a.2) * steps,
        u128::from(a.2) * modulus,
    );
    if number < b.0.into() {
        number += (u128::from(b.0) - number).div_ceil(period) * period;
    }
    u64::try_from(number)
        .ok()
        .filter(|number| *number <= a.1.min(b.1))
}

/// Returns the greatest common divisor `d` of both, and the inverse of `a / d` modulo `b / d`.
fn divisor_and_inverse(a: u64, b: u64) -> (u64, u128) {
    let (mut rest, mut next) = (i128::from(a), i128::from(b));
    let (mut factor, mut next_factor) = (1i128, 0i128);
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
    pub(crate) fn check_distinct(&self) -> Result<(), Repetition> {
        let mut parts = self.parts.clone();
        parts.sort_unstable();
        // Sorted by their first numbers, a range can overlap only with those that have not ended before it starts.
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

    /// An array of `count` chunks, numbered from 0.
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

    /// The number of the chunk with this index.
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

    /// The number of a chunk with leading zeros, so that all have the same length.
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

    /// The name of the directory with the results of a chunk. `None` if the job is not an array, because only arrays
    /// have a directory per chunk.
    pub fn directory(&self, index: u32) -> Option<String> {
        (self.count() > 1 || self.number(0) != 0).then(|| self.padded(index))
    }

    /// Returns the indexes of the chunks whose numbers are in `numbers`.
    pub fn positions(&self, numbers: &ArraySpec) -> ChunkSet {
        let mut found = ChunkSet::new();
        let mut start = 0;
        for (first, last, step) in &self.parts {
            for (low, high, stride) in &numbers.parts {
                let (low, high) = ((*low).max(*first), (*high).min(*last));
                if low > high {
                    continue;
                }
                if (*step, *stride) == (1, 1) {
                    found.insert(ChunkRange::new(
                        (start + low - first) as u32,
                        (high - low + 1) as u32,
                    ));
                } else {
                    // This visits each chunk of the part at most once, so the size of the job bounds the work.
                    let ours = |number: &u64| {
                        (number - first).is_multiple_of(*step) && numbers.index(*number).is_some()
                    };
                    let skipped = (low - first).div_ceil(*step) * step;
                    let matching = (first + skipped..=high)
                        .step_by(*step as usize)
                        .filter(ours);
                    matching.for_each(|number| {
                        found.insert(ChunkRange::one((start + (number - first) / step) as u32))
                    });
                }
            }
            start += (last - first) / step + 1;
        }
        found
    }

    /// The index of the chunk with this number.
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
    fn a_chunk_set_has_ranges_and_round_trips() {
        let mut set = ChunkSet::full(10);
        set.remove(ChunkRange::new(3, 2));
        assert_eq!(
            set.ranges().collect::<Vec<_>>(),
            [ChunkRange::new(0, 3), ChunkRange::new(5, 5)]
        );
        assert_eq!(
            set.ranges_in(ChunkRange::new(2, 4)).collect::<Vec<_>>(),
            [ChunkRange::new(2, 1), ChunkRange::new(5, 1)]
        );
        assert_eq!(set.ranges_in(ChunkRange::new(5, 0)).count(), 0);
        assert_eq!(
            set.ranges_in(ChunkRange::new(u32::MAX, u32::MAX)).count(),
            0
        );
        assert_eq!(set.take_first(2), Some(ChunkRange::new(0, 2)));
        assert_eq!(ChunkSet::from_bytes(&set.to_bytes()).unwrap(), set);
        assert!(ChunkSet::from_bytes(&[1, 2, 3]).is_err());
        assert!(ChunkSet::full(1_000_000).to_bytes().len() < 300);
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

    #[test]
    fn a_chunk_set_holds_the_largest_job() {
        let mut set = ChunkSet::full(u32::MAX);
        assert_eq!(set.len(), u64::from(u32::MAX));
        assert!(!set.contains(u32::MAX));
        set.remove(ChunkRange::new(1, u32::MAX - 2));
        assert_eq!(set.iter().collect::<Vec<u32>>(), [0, u32::MAX - 1]);
    }
}
