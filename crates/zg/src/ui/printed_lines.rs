//! Remembers the printed lines of a stream, so that it can continue where a new version differs.
//!
//! After the loss of its worker, the output of a chunk with checkpoints goes back to the last save.
//! The lines before that point must not be printed twice, and none after it may be missed.

use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Write};

use super::label::ends_line;

#[derive(Default)]
pub struct PrintedLines {
    /// The hashes of the complete lines.
    hashes: Vec<u64>,
    /// The hash of the last line so far, if that is incomplete.
    incomplete: Option<DefaultHasher>,
    /// Set while the stream repeats printed lines.
    replay: Option<Replay>,
}

#[derive(Default)]
struct Replay {
    /// Number of lines that were repeated.
    count: usize,
    /// The beginning of the next line.
    held: Vec<u8>,
}

impl PrintedLines {
    /// Prints the next bytes of the stream, except for repeated lines.
    pub fn write(&mut self, bytes: &[u8], to: &mut dyn Write) -> io::Result<()> {
        let mut rest = bytes;
        while let Some(replay) = &mut self.replay {
            let Some(end) = rest.iter().position(ends_line) else {
                replay.held.extend_from_slice(rest);
                return Ok(());
            };
            replay.held.extend_from_slice(&rest[..=end]);
            rest = &rest[end + 1..];

            let mut hasher = DefaultHasher::new();
            hasher.write(&replay.held);
            if self.hashes.get(replay.count) == Some(&hasher.finish()) {
                replay.count += 1;
                replay.held.clear();
            } else {
                self.end_replay(to)?;
            }
        }

        for line in rest.split_inclusive(ends_line) {
            self.incomplete.get_or_insert_default().write(line);
            if line.last().is_some_and(ends_line) {
                self.hashes
                    .extend(self.incomplete.take().map(|it| it.finish()));
            }
        }
        to.write_all(rest)
    }

    /// Expects the stream from its beginning again.
    pub fn restart(&mut self, to: &mut dyn Write) -> io::Result<()> {
        self.replay = Some(Replay::default());
        match self.incomplete.take() {
            Some(_) => to.write_all(b"\n"),
            None => Ok(()),
        }
    }

    /// Prints the held bytes, and skips no more lines. It must be called at the end of the stream.
    pub fn end_replay(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let Some(Replay { count, held }) = self.replay.take() else {
            return Ok(());
        };
        self.hashes.truncate(count);
        self.write(&held, to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prints the versions of a stream, each in pieces of `size` bytes.
    fn printed(versions: &[&str], size: usize) -> String {
        let mut lines = PrintedLines::default();
        let mut to = Vec::new();
        for version in versions {
            lines.restart(&mut to).unwrap();
            for piece in version.as_bytes().chunks(size) {
                lines.write(piece, &mut to).unwrap();
            }
        }
        lines.end_replay(&mut to).unwrap();
        String::from_utf8(to).unwrap()
    }

    #[test]
    fn a_stream_continues_at_its_first_different_line() {
        for size in [1, 3, 100] {
            let printed = |versions| printed(versions, size);
            assert_eq!(printed(&["1\n2a\n3\n", "1\n2b\n3\n"]), "1\n2a\n3\n2b\n3\n");
            assert_eq!(printed(&["1\n2a", "1\n2b"]), "1\n2a\n2b");
            assert_eq!(printed(&["1\n2\n", "1\n"]), "1\n2\n");
            assert_eq!(printed(&["1\ra\r", "1\rb\r", "1\rb\rc"]), "1\ra\rb\rc");
        }
    }
}
