//! Compression of large, repetitive values: snapshots, and the jobs of a graph.

use crate::{DecodeError, Reader, Writer};

/// Values are compressed in pieces of this size, so that a damaged length cannot cause a large
/// allocation.
const PIECE_SIZE: usize = crate::limit::MIB;

/// Appends the length of `bytes` as a varint, then its pieces, each as a string in the LZ4 block
/// format.
pub fn compress(bytes: &[u8], to: &mut Writer) {
    to.varint(bytes.len() as u64);
    for piece in bytes.chunks(PIECE_SIZE) {
        to.string(&lz4_flex::block::compress(piece));
    }
}

/// Reads a value of at most `size_max` bytes.
pub fn decompress(from: &mut Reader<'_>, size_max: u64) -> Result<Vec<u8>, DecodeError> {
    let length = from.varint()?;
    if length > size_max {
        return Err(DecodeError::Body {
            what: "compressed data is too large",
        });
    }
    let mut bytes = Vec::new();
    let mut piece = vec![0; PIECE_SIZE.min(length as usize)];
    while (bytes.len() as u64) < length {
        let size = piece.len().min((length - bytes.len() as u64) as usize);
        let read = lz4_flex::block::decompress_into(from.string()?, &mut piece[..size]);
        if read.ok() != Some(size) {
            return Err(DecodeError::Body {
                what: "compressed data is damaged",
            });
        }
        bytes.extend_from_slice(&piece[..size]);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_length_is_accepted() {
        for size in [0, 1, PIECE_SIZE, PIECE_SIZE + 9] {
            let bytes = vec![7; size];
            let mut to = Writer::new();
            compress(&bytes, &mut to);
            assert_eq!(
                decompress(&mut Reader::new(&to.bytes), size as u64),
                Ok(bytes)
            );
            assert!(size == 0 || decompress(&mut Reader::new(&to.bytes), size as u64 - 1).is_err());
        }
        for wrong in [0, 4, 6, PIECE_SIZE as u64, u64::MAX] {
            let mut to = Writer::new();
            to.varint(wrong)
                .string(&lz4_flex::block::compress(b"hello"));
            let read = decompress(&mut Reader::new(&to.bytes), u64::MAX);
            assert!(read.is_err() || wrong == 0, "{wrong}");
        }
    }
}
