//! Decompresses layers and whole archives: gzip and zstd, recognized by their first bytes.

use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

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
        Box::new(ZstdReader {
            from: layer,
            decoder: FrameDecoder::new(),
            is_in_frame: false,
        })
    } else {
        Box::new(layer)
    })
}

/// Whether a file starts with a zstd frame, possibly a skippable one.
fn is_zstd(magic: &[u8]) -> bool {
    magic.starts_with(b"\x28\xb5\x2f\xfd")
        || magic.len() >= 4 && magic[0] & 0xf0 == 0x50 && magic[1..4] == *b"\x2a\x4d\x18"
}

/// Decompresses all zstd frames of a file. The `ruzstd` crate decodes only one frame at a time.
struct ZstdReader<R> {
    from: R,
    decoder: FrameDecoder,
    is_in_frame: bool,
}

impl<R: BufRead> Read for ZstdReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.decoder.can_collect() > 0 {
                return self.decoder.read(buffer);
            }
            if self.is_in_frame && !self.decoder.is_finished() {
                let decoded = self
                    .decoder
                    .decode_blocks(&mut self.from, BlockDecodingStrategy::UptoBlocks(1));
                decoded.map_err(io::Error::other)?;
                continue;
            }
            if self.from.fill_buf()?.is_empty() {
                return Ok(0);
            }
            match self.decoder.reset(&mut self.from) {
                Ok(()) => self.is_in_frame = true,
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    io::copy(&mut self.from.by_ref().take(length.into()), &mut io::sink())?;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}
