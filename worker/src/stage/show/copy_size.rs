//! Finds the size of inputs that are copied as a whole.

use content::NeededData;

use crate::mount::fetcher::InputError;
use crate::stage::input_file::InputFile;
use crate::stage::layout::InputLayout;
use crate::stage::stored_files::StoredFiles;

/// The unit in which most file systems allocate space, in bytes.
const DISK_BLOCK_SIZE: u64 = 4096;

/// Bytes that each slot needs for a copy of the inputs.
pub(crate) fn copy_size(files: &StoredFiles, layout: &InputLayout) -> Result<u64, InputError> {
    let mut total = 0_u64;
    for (_, input) in layout.in_slot() {
        let lengths = lengths_in(files, input);
        for length in lengths.map_err(|error| error.about(input.address))? {
            let blocks = length.div_ceil(DISK_BLOCK_SIZE).max(1);
            total = total.saturating_add(blocks.saturating_mul(DISK_BLOCK_SIZE));
        }
    }
    Ok(total)
}

/// The length of a file, or the lengths of the entries of a tree.
fn lengths_in(files: &StoredFiles, input: &InputFile) -> Result<Vec<u64>, InputError> {
    if input.is_tree {
        let tree = files.whole_tree(input)?;
        let entries = tree.entries().iter();
        let lengths = entries.map(|entry| entry.place().map_or(0, |_| entry.length()));
        return Ok(lengths.collect());
    }

    let length = match (input.address.piece, input.file_length) {
        (Some((_, length)), _) | (None, Some(length)) => length,
        (None, None) => files.fetch(input.address.file, input.hash, None, NeededData::Length)?,
    };
    Ok(vec![length])
}
