//! Chooses the range of a large file that is uploaded for a read.

use std::ops::Range;

/// A range consists of aligned blocks of this many bytes.
const BLOCK_SIZE: u64 = 2 << 20;
/// The most blocks that are added on each side of a read.
const AHEAD_MAX: usize = 4;
/// The distance, in blocks, within which uploaded blocks show in which direction a file is read.
const NEARBY: usize = 8;
/// One range must contain a whole read, so it overlaps the next block by the size of a usual read.
const OVERLAP: u64 = 128 << 10;

/// Returns a range that contains `wanted`, which is a part of a file of `length` bytes. It reaches as
/// far to each side as the `uploaded` ranges do nearby on the other side.
pub(super) fn range_for(wanted: Range<u64>, uploaded: &[Range<u64>], length: u64) -> Range<u64> {
    let is_uploaded = |block: &u64| {
        let start = block * BLOCK_SIZE;
        let end = length.min(start + BLOCK_SIZE);
        let mut ranges = uploaded.iter();
        ranges.any(|range| range.start <= start && end <= range.end)
    };
    let is_missing = |block: &u64| !is_uploaded(block);

    let touched = wanted.start / BLOCK_SIZE..wanted.end.div_ceil(BLOCK_SIZE);
    let missing = Vec::from_iter(touched.filter(is_missing));
    let Some(&first) = missing.first() else {
        return wanted;
    };
    let last = missing[missing.len() - 1];

    let before = || (0..first).rev();
    let after = || last + 1..length.div_ceil(BLOCK_SIZE);
    let ahead = before().take(NEARBY).filter(is_uploaded).count();
    let behind = after().take(NEARBY).filter(is_uploaded).count();

    let added = before().take_while(is_missing).take(behind.min(AHEAD_MAX));
    let start = added.last().unwrap_or(first) * BLOCK_SIZE;
    let added = after().take_while(is_missing).take(ahead.min(AHEAD_MAX));
    let end = (added.last().unwrap_or(last) + 1) * BLOCK_SIZE + OVERLAP;
    start.min(wanted.start)..end.max(wanted.end).min(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: u64 = 400 * BLOCK_SIZE + 5;
    const READ: u64 = 100_000;

    fn ranges_for_reads(starts: impl Iterator<Item = u64>) -> Vec<Range<u64>> {
        let mut uploaded: Vec<Range<u64>> = Vec::new();
        for start in starts {
            let wanted = start..LENGTH.min(start + READ);
            let covers = |range: &Range<u64>| range.start <= start && wanted.end <= range.end;
            if !uploaded.iter().any(covers) {
                let range = range_for(wanted.clone(), &uploaded, LENGTH);
                assert!(covers(&range) && range.end <= LENGTH);
                uploaded.push(range);
            }
        }
        uploaded
    }

    #[test]
    fn a_file_that_is_read_in_either_direction_takes_few_ranges_and_few_bytes_twice() {
        let starts = Vec::from_iter((0..LENGTH).step_by(READ as usize));
        let forward = ranges_for_reads(starts.iter().copied());
        let backward = ranges_for_reads(starts.into_iter().rev());
        for ranges in [forward, backward] {
            let bytes: u64 = ranges.iter().map(|range| range.end - range.start).sum();
            assert!(ranges.len() < 100 && bytes < LENGTH + LENGTH / 25);
        }
    }

    #[test]
    fn distant_reads_get_one_block_each() {
        let ranges = ranges_for_reads([7, 50 * BLOCK_SIZE + 7].into_iter());
        let second = 50 * BLOCK_SIZE..51 * BLOCK_SIZE + OVERLAP;
        assert_eq!(ranges, [0..BLOCK_SIZE + OVERLAP, second]);
    }

    #[test]
    fn a_long_read_across_two_ranges_gets_only_its_own_bytes() {
        let uploaded = [0..BLOCK_SIZE + OVERLAP, BLOCK_SIZE..2 * BLOCK_SIZE];
        let wanted = BLOCK_SIZE - 1..BLOCK_SIZE + 2 * OVERLAP;
        assert_eq!(range_for(wanted.clone(), &uploaded, LENGTH), wanted);
    }
}
