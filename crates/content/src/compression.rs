//! Compresses blocks for the network.
//!
//! Compression pays off if the connection is slower than the compressor. An encrypted connection
//! always is, because libzmq encrypts on one thread. So blocks are compressed exactly when they are
//! encrypted. On a network that is fast enough to turn encryption off, they are sent uncompressed.

use std::cell::RefCell;

use wire::limit::BLOCK_SIZE;
use zstd::bulk::{Compressor, Decompressor};

/// The fastest level that compresses literals. Machine code shrinks much less at lower levels.
const LEVEL: i32 = 1;
/// Shorter blocks fit into one packet anyway.
const SIZE_MIN: usize = 1024;
/// Size of the sample that is compressed first for a large block, so that little time is wasted on
/// incompressible data such as images and model weights.
const SAMPLE_SIZE: usize = 8 * 1024;
const SAMPLES: usize = 4;

thread_local! {
    static COMPRESSOR: RefCell<Compressor<'static>> =
        RefCell::new(Compressor::new(LEVEL).expect("the level is valid"));
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// Returns `None` unless the block shrinks by an eighth.
pub(crate) fn compress(block: &[u8]) -> Option<Vec<u8>> {
    if block.len() < SIZE_MIN {
        return None;
    }

    if block.len() >= 2 * SAMPLES * SAMPLE_SIZE {
        let mut parts = block.chunks_exact(block.len() / SAMPLES);
        parts.find_map(|part| shrink(&part[..SAMPLE_SIZE]))?;
    }
    shrink(block)
}

fn shrink(bytes: &[u8]) -> Option<Vec<u8>> {
    let compressed = COMPRESSOR.with_borrow_mut(|compressor| compressor.compress(bytes));
    compressed
        .ok()
        .filter(|compressed| compressed.len() <= bytes.len() - bytes.len() / 8)
}

/// Returns `None` unless these bytes are a compressed block of exactly `length` bytes. Never
/// allocates more than one block, even for malicious input.
pub fn decompress(compressed: &[u8], length: u64) -> Option<Vec<u8>> {
    let length = usize::try_from(length)
        .ok()
        .filter(|it| *it <= BLOCK_SIZE)?;

    let mut block = Vec::with_capacity(length);
    DECOMPRESSOR
        .with_borrow_mut(|decompressor| decompressor.decompress_to_buffer(compressed, &mut block))
        .ok()?;
    (block.len() == length).then_some(block)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = BLOCK_SIZE as u64;

    fn noise(length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        bytes
    }

    #[test]
    fn only_what_shrinks_is_compressed() {
        assert_eq!(compress(&noise(BLOCK_SIZE)), None);
        assert_eq!(compress(&noise(5_000)), None);

        let half = [noise(BLOCK_SIZE / 2), vec![7; BLOCK_SIZE / 2]].concat();
        let compressed = compress(&half).expect("its second half shrinks");
        assert_eq!(decompress(&compressed, BLOCK), Some(half));
    }

    #[test]
    fn a_block_must_have_the_length_that_was_announced() {
        let compressed = compress(&[0; 5_000]).expect("zeros shrink");
        for length in [0, 4_999, 5_001, BLOCK + 1, u64::MAX] {
            assert_eq!(decompress(&compressed, length), None, "{length}");
        }
        assert_eq!(decompress(&compressed[1..], 5_000), None);
    }

    #[test]
    fn a_small_frame_cannot_expand_beyond_a_block() {
        let one = compress(&vec![0; 64 * BLOCK_SIZE]).expect("zeros shrink");
        let bomb = one.repeat(BLOCK_SIZE / one.len());

        assert_eq!(decompress(&bomb, BLOCK), None);
        assert_eq!(decompress(&one, 64 * BLOCK), None);
    }
}
