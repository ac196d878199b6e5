//! The results of an array as one input: a small stored file that lists the job's segments. A
//! worker fetches the segments and the results on demand, so a job that uses a million results
//! starts as fast as one that uses ten.

use crate::encoding::{Encoding, encode_fields};
use crate::segment::SegmentRecord;
use crate::{ArraySpec, ChunkRange, DecodeError, JobId, Reader, Writer};

/// The first bytes of such a file.
const MAGIC: &[u8] = b"zgarray1\n";

encode_fields! { ArrayResults: job, array, segments; }

/// All results of a job whose chunks have finished. The files of each chunk are in a directory
/// named by its padded number.
#[derive(Clone, PartialEq, Debug)]
pub struct ArrayResults {
    pub job: JobId,
    pub array: ArraySpec,
    /// The segments with the records of all chunks, in order.
    pub segments: Vec<SegmentRecord>,
}

impl ArrayResults {
    pub fn encode(&self) -> Vec<u8> {
        let mut to = Writer::new();
        self.put(to.raw(MAGIC));
        to.bytes
    }

    /// Reads a stored file. `None` if it is something else, such as a tree.
    pub fn decode(bytes: &[u8]) -> Option<Result<Self, DecodeError>> {
        let from = &mut Reader::new(bytes.strip_prefix(MAGIC)?);
        Some(Self::take(from).and_then(|results| {
            from.end()?;
            if results.is_complete() {
                Ok(results)
            } else {
                Err(DecodeError::Body {
                    what: "the segments do not contain every chunk once",
                })
            }
        }))
    }

    pub fn count(&self) -> u32 {
        self.array.count() as u32
    }

    fn is_complete(&self) -> bool {
        let mut end = 0;
        let mut follows = |range: ChunkRange| {
            let is_next = u64::from(range.first) == end && range.count > 0;
            end = range.end();
            is_next
        };
        self.segments.iter().all(|segment| follows(segment.range)) && end == self.array.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FileId, Hash};

    #[test]
    fn the_segments_contain_every_chunk_once() {
        let segment = |first, count| SegmentRecord {
            range: ChunkRange::new(first, count),
            file: FileId([1; 16]),
            hash: Hash([2; 32]),
            length: 9,
        };
        let of = |segments: &[SegmentRecord]| {
            let array = ArraySpec::parse("1-20:2").expect("an array");
            ArrayResults {
                job: JobId([3; 16]),
                array,
                segments: segments.to_vec(),
            }
        };

        let whole = of(&[segment(0, 4), segment(4, 6)]);
        assert_eq!(ArrayResults::decode(&whole.encode()), Some(Ok(whole)));

        for wrong in [
            &[segment(0, 4)][..],
            &[segment(0, 4), segment(5, 5)],
            &[segment(0, 6), segment(4, 6)],
            &[],
        ] {
            assert!(
                matches!(ArrayResults::decode(&of(wrong).encode()), Some(Err(_))),
                "{wrong:?}"
            );
        }
        assert_eq!(ArrayResults::decode(b"zgtree2\n"), None);
    }
}
