//! Lists the output files of chunks.

use content::{RangeCheck, StoredRange};
use wire::record::ChunkRecord;
use wire::result::{Bundle, OutputEntry, OutputIndex};

use crate::{ClientError, Connection, ReadList};

/// Maximum size of a chunk's output index (the list of its output files), in bytes. An entry takes
/// about 100 bytes.
const OUTPUT_INDEX_SIZE_MAX: u64 = 256 << 20;

impl Connection {
    /// Lists the outputs of each chunk. A list that cannot be read, for example because its file is
    /// lost, does not affect the others: the inner `Err` has the reason.
    pub fn outputs_of(
        &mut self,
        chunks: &[ChunkRecord],
    ) -> Result<Vec<Result<Vec<OutputEntry>, ClientError>>, ClientError> {
        let bundle = |chunk: &ChunkRecord| {
            chunk
                .result
                .and_then(|result| result.bundle)
                .filter(Bundle::has_outputs)
        };
        let bundles: Vec<Bundle> = chunks.iter().filter_map(bundle).collect();
        let mut list = self.index_list(&bundles);

        let mut lists = Vec::with_capacity(chunks.len());
        let mut outage = None;
        for bundle in chunks.iter().map(bundle) {
            let Some(bundle) = bundle else {
                lists.push(Ok(Vec::new()));
                continue;
            };
            if let Some(why) = &outage {
                lists.push(Err(ClientError::clone(why)));
                continue;
            }

            lists.push(match self.output_index(&mut list, &bundle) {
                Ok(index) => Ok(index.map_or(Vec::new(), |index| index.outputs)),
                Err(error) if error.affects_all() => return Err(error),
                Err(error @ ClientError::NoStorage { .. }) => Err(outage.insert(error).clone()),
                Err(error) => Err(error),
            });
        }
        Ok(lists)
    }

    /// Reads the output index of each bundle that has one.
    pub(crate) fn output_indexes(
        &mut self,
        bundles: &[Bundle],
    ) -> Result<Vec<Option<OutputIndex>>, ClientError> {
        let mut list = self.index_list(bundles);
        let read = |bundle| self.output_index(&mut list, bundle);
        bundles.iter().map(read).collect()
    }

    fn index_list(&mut self, bundles: &[Bundle]) -> ReadList {
        let ranges = bundles.iter().filter_map(index_range);
        self.read_list(ranges.filter(|range| range.length <= OUTPUT_INDEX_SIZE_MAX))
    }

    fn output_index(
        &mut self,
        list: &mut ReadList,
        bundle: &Bundle,
    ) -> Result<Option<OutputIndex>, ClientError> {
        let Some(range) = index_range(bundle) else {
            return Ok(None);
        };
        if range.length > OUTPUT_INDEX_SIZE_MAX {
            return Err(ClientError::Protocol(format!(
                "an output index has {} bytes, the limit is {OUTPUT_INDEX_SIZE_MAX}",
                range.length
            )));
        }

        let mut bytes = Vec::new();
        self.read_range(list, range, &mut bytes)?;
        Ok(Some(OutputIndex::decode(&bytes)?))
    }
}

/// It is safe to read from a damaged replica: a damaged index fails to decode, or its hashes do not
/// match the files.
fn index_range(bundle: &Bundle) -> Option<StoredRange> {
    StoredRange::of_piece(bundle.index()?, RangeCheck::Caller)
}
