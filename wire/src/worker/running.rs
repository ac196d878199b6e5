//! The running chunks of a worker: the body of its heartbeat.
//!
//! The body lists the running ranges, then how long each chunk has run and what it uses. It
//! contains durations instead of start times because the clocks of two machines may differ.

use crate::record::{ChunkItem, RunLoad, RunTotals, records_bytes, records_of};
use crate::{DecodeError, Duration, JobId, Reader, Writer};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunningChunk {
    pub job: JobId,
    pub chunk: u32,
    pub attempt: u32,
    /// How long the chunk has been running.
    pub age: Duration,
    /// The chunk's resource usage; `None` if it is not measured.
    pub load: Option<RunLoad>,
}

/// Builds the body. `runs` has the age and the load of each chunk of `items`, in order.
pub fn encode_running(
    items: &[ChunkItem],
    runs: impl IntoIterator<Item = (Duration, Option<RunLoad>)>,
) -> Vec<u8> {
    let mut to = Writer::new();
    to.raw(records_bytes(items));

    for (age, load) in runs {
        to.varint(u64::try_from(age.as_micros()).unwrap_or(u64::MAX));
        let Some(load) = load else {
            to.varint(0);
            continue;
        };

        let totals = load.totals.unwrap_or_default();
        to.varint(load.cpus_milli.saturating_add(1))
            .varint(load.memory)
            .varint(totals.cpu_us)
            .varint(totals.memory_peak);
    }
    to.bytes
}

/// Returns the running chunks. Workers may omit the durations of the last chunks; these chunks are
/// skipped.
pub fn decode_running(
    body: &[u8],
    num_items: u32,
) -> Result<impl Iterator<Item = RunningChunk> + '_, DecodeError> {
    let items = records_of::<ChunkItem>(body, num_items)?;
    let mut ages = Reader::new(&body[size_of_val(items)..]);
    let chunks = items.iter().flat_map(|item| {
        let job = item.job();
        let attempt = item.attempt;
        item.range()
            .chunks()
            .map(move |chunk| (job, chunk, attempt))
    });

    Ok(chunks.map_while(move |(job, chunk, attempt)| {
        let (age, load) = read_run(&mut ages)?;
        Some(RunningChunk {
            job,
            chunk,
            attempt,
            age,
            load,
        })
    }))
}

/// Reads the age and the load of a chunk.
fn read_run(from: &mut Reader<'_>) -> Option<(Duration, Option<RunLoad>)> {
    let age = Duration::from_micros(from.varint().ok()?);
    let load = match from.varint().ok()?.checked_sub(1) {
        Some(cpus_milli) => Some(RunLoad {
            cpus_milli,
            memory: from.varint().ok()?,
            totals: Some(RunTotals {
                cpu_us: from.varint().ok()?,
                memory_peak: from.varint().ok()?,
            }),
        }),
        None => None,
    };
    Some((age, load))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChunkRange, record::holding};

    #[test]
    fn chunks_without_a_duration_are_skipped() {
        let job = JobId([1; 16]);
        let item = |range, attempt| ChunkItem::new(job, range, attempt, holding::RUNNING);
        let items = [
            item(ChunkRange::new(4, 2), 1),
            item(ChunkRange::one(9), 3),
            item(ChunkRange::new(0, u32::MAX), 1),
        ];
        let body = encode_running(
            &items,
            [7, 900, 5].map(|age| (Duration::from_micros(age), None)),
        );
        let running: Vec<_> = decode_running(&body, 3)
            .unwrap()
            .map(|r| (r.chunk, r.attempt, r.age.as_micros()))
            .collect();
        assert_eq!(running, [(4, 1, 7), (5, 1, 900), (9, 3, 5)]);
        assert_eq!(decode_running(records_bytes(&items), 3).unwrap().count(), 0);
        assert!(decode_running(&body, 4).is_err());
    }
}
