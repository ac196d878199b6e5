//! Decompresses layers and whole archives: gzip and zstd, recognized by their first bytes.

use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::MultiGzDecoder;

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The largest window that the `zstd` program writes is 2 GiB, with `--long=31`. By default, the
/// decoder would refuse more than 128 MiB.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;

pub(crate) fn is_compressed(part: impl Read) -> io::Result<bool> {
    let mut magic = Vec::new();
    part.take(4).read_to_end(&mut magic)?;
    Ok(magic.starts_with(GZIP_MAGIC) || is_zstd(&magic))
}

/// Decompresses bytes that may be plain, gzip or zstd.
pub(crate) fn decompress<'a>(part: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut layer = BufReader::new(part);
    let magic = layer.fill_buf()?;
    Ok(if magic.starts_with(GZIP_MAGIC) {
        Box::new(MultiGzDecoder::new(layer))
    } else if is_zstd(magic) {
        let mut decoder = zstd::Decoder::with_buffer(layer)?;
        decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
        Box::new(decoder)
    } else {
        Box::new(layer)
    })
}

/// Whether a file starts with a zstd frame, possibly a skippable one.
fn is_zstd(magic: &[u8]) -> bool {
    magic.starts_with(b"\x28\xb5\x2f\xfd")
        || magic.len() >= 4 && magic[0] & 0xf0 == 0x50 && magic[1..4] == *b"\x2a\x4d\x18"
}
