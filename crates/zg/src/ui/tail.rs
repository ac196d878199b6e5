//! Finds the last lines of a stream without reading all of it, for `zg job logs --tail`.

/// Number of bytes at the end of a stream that are read first.
pub const FIRST_SIZE: u64 = 64 << 10;
const GROWTH_FACTOR: u64 = 8;

/// Returns the last `count` lines of a stream. `read_end` returns the given number of bytes from
/// the end of the stream, or the whole stream if it is shorter.
pub fn last_lines<E>(
    count: usize,
    mut read_end: impl FnMut(u64) -> Result<Vec<u8>, E>,
) -> Result<Vec<u8>, E> {
    let mut size = FIRST_SIZE;
    loop {
        let mut bytes = read_end(size)?;
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let length: usize = lines.rev().take(count).map(<[u8]>::len).sum();

        // The first of the lines may begin before the bytes that were read.
        if length < bytes.len() || (bytes.len() as u64) < size {
            return Ok(bytes.split_off(bytes.len() - length));
        }
        size *= GROWTH_FACTOR;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the last lines of `text`, and the number of reads.
    fn tail(text: &str, count: usize) -> (String, usize) {
        let mut reads = 0;
        let lines = last_lines(count, |size| {
            reads += 1;
            let start = text.len().saturating_sub(size as usize);
            Ok::<_, ()>(text.as_bytes()[start..].to_vec())
        });
        (String::from_utf8(lines.unwrap()).unwrap(), reads)
    }

    #[test]
    fn lines_are_counted_as_by_tail() {
        assert_eq!(tail("a\nb\n\n", 2).0, "b\n\n");
        assert_eq!(tail("a\nb\nc", 2).0, "b\nc");
        assert_eq!(tail("a\nb\n", 5).0, "a\nb\n");
        assert_eq!(tail("a\n", 0).0, "");
        assert_eq!(tail("", 1).0, "");
    }

    #[test]
    fn more_is_read_only_if_the_lines_are_long() {
        let long = "x".repeat(FIRST_SIZE as usize);
        let text = format!("a\n{long}\nb\n");

        assert_eq!(tail(&text, 1), ("b\n".into(), 1));
        assert_eq!(tail(&text, 2), (format!("{long}\nb\n"), 2));
    }
}
