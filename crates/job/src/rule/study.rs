//! The rules for the chunks of a job that wait for earlier jobs of its study.

use wire::ChunkSet;
use wire::job::JobSpec;

use super::SpecError;

pub(super) fn check_study(spec: &JobSpec, chunk_count: u32) -> Result<(), SpecError> {
    let mut waiting = ChunkSet::new();
    for ranges in spec.study.iter().flat_map(|study| study.awaited.values()) {
        let mut earlier_end = 0;
        for awaited in ranges {
            let is_valid = awaited.count > 0
                && awaited.range().is_within(chunk_count)
                && awaited.earlier_range().is_within(u32::MAX)
                && earlier_end <= u64::from(awaited.earlier)
                && waiting.count_in(awaited.range()) == 0;
            if !is_valid || spec.redundancy.is_some() {
                return Err(SpecError::AwaitedChunks);
            }

            earlier_end = awaited.earlier_range().end();
            waiting.insert(awaited.range());
        }
    }
    Ok(())
}
