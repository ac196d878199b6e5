//! Reads the last lines that chunks have written.

use wire::record::ChunkRecord;
use wire::{ChunkState, FileAddress, FixedPart, JobId, OutputStream, ReadOutput, ToClient};

use crate::{ClientError, Connection, ReadList};

/// Number of bytes at the end of a stream that are searched for each of its last lines.
const LINE_SIZE: u64 = 1 << 10;
/// Like `LINE_SIZE`, but for a long line that may be an error message or a JSON object.
const LONG_LINE_SIZE: u64 = 256 << 10;
/// Like `LINE_SIZE`, but for a running chunk, whose line is read only once.
const LATEST_LINE_SIZE: u32 = 4 << 10;

/// The last line of a chunk, or why its output cannot be read.
pub(crate) type LastLine = Result<Option<String>, ClientError>;

impl Connection {
    /// Returns the last lines that a chunk has written to a stream, or no lines if storage does not
    /// respond.
    pub fn last_lines(
        &mut self,
        chunk: &ChunkRecord,
        stream: OutputStream,
        count: usize,
    ) -> Vec<String> {
        let end = end_of(chunk, stream, LINE_SIZE * count as u64);
        let bytes = end.and_then(|end| self.read_bytes(end).ok());
        last_lines_in(&bytes.unwrap_or_default(), count)
    }

    /// Returns the line that each of these running chunks has written last, on either stream, as a
    /// terminal would show it. There is none if the chunk has ended or its worker does not respond.
    pub fn latest_lines(&mut self, job: JobId, chunks: &[u32]) -> Vec<Option<String>> {
        let sender = self.cluster.node;
        let answers = self.request_each(chunks.len(), |position, request| {
            ReadOutput {
                request,
                job_uuid: job,
                chunk: chunks[position],
                // The worker chooses the stream that was written last.
                stream: 0,
                length: LATEST_LINE_SIZE,
                ..ReadOutput::DEFAULT
            }
            .frame(sender, b"")
        });

        let mut lines = Vec::new();
        for answer in answers {
            lines.push(match answer.as_deref().map(ToClient::decode) {
                Some(Ok(ToClient::OutputRead(_, bytes))) => latest_line_in(bytes),
                _ => None,
            });
        }
        lines
    }

    /// Returns the last line of each chunk: from standard error if the chunk failed and wrote any,
    /// otherwise from standard output.
    pub(crate) fn last_line_of_each(
        &mut self,
        chunks: &[ChunkRecord],
    ) -> Result<Vec<LastLine>, ClientError> {
        let ends = chunks.iter().flat_map(|chunk| ends_of(chunk, LINE_SIZE));
        let mut list = self.piece_list(ends);
        let mut lines = Vec::with_capacity(chunks.len());
        let mut cut = Vec::new();
        for (position, chunk) in chunks.iter().enumerate() {
            let (line, is_cut) = self.last_line(&mut list, chunk, LINE_SIZE)?;
            let is_object = matches!(&line, Ok(Some(text)) if text.ends_with('}'));
            if is_cut && (is_object || chunk.state == ChunkState::Failed) {
                cut.push(position);
            }
            lines.push(line);
        }

        let ends = cut
            .iter()
            .flat_map(|position| ends_of(&chunks[*position], LONG_LINE_SIZE));
        let mut list = self.piece_list(ends);
        for position in cut {
            let (line, is_cut) = self.last_line(&mut list, &chunks[position], LONG_LINE_SIZE)?;
            if !is_cut {
                lines[position] = line.map(|line| line.map(shortened));
            }
        }
        Ok(lines)
    }

    /// Returns a chunk's last line, and whether that line may begin before the last `size` bytes.
    fn last_line(
        &mut self,
        list: &mut ReadList,
        chunk: &ChunkRecord,
        size: u64,
    ) -> Result<(LastLine, bool), ClientError> {
        for end in ends_of(chunk, size) {
            let mut bytes = Vec::new();
            match self
                .read_piece(list, end, &mut bytes)
                .map_err(ClientError::from)
            {
                Err(error @ ClientError::Refused { .. }) => {
                    return Ok((Err(error), false));
                }
                read => read?,
            };

            if let Some(line) = last_lines_in(&bytes, 1).pop() {
                let has_beginning = bytes.trim_ascii_end().iter().any(|it| b"\r\n".contains(it));
                let is_cut = bytes.len() as u64 == size && !has_beginning;
                return Ok((Ok(Some(line)), is_cut));
            }
        }
        Ok((Ok(None), false))
    }
}

/// Truncates a long line, unless it may be a JSON object.
fn shortened(mut line: String) -> String {
    let end = line.floor_char_boundary(LINE_SIZE as usize);
    if end < line.len() && !line.trim_start().starts_with('{') {
        line.replace_range(end.., "…");
    }
    line
}

/// Returns the file ranges to search for a chunk's last line, in order.
fn ends_of(chunk: &ChunkRecord, size: u64) -> impl Iterator<Item = FileAddress> {
    let error =
        end_of(chunk, OutputStream::Error, size).filter(|_| chunk.state == ChunkState::Failed);
    error
        .into_iter()
        .chain(end_of(chunk, OutputStream::Output, size))
}

/// The last `size` bytes of a stream.
fn end_of(chunk: &ChunkRecord, stream: OutputStream, size: u64) -> Option<FileAddress> {
    chunk.result?.bundle?.stream(stream)?.last(size)
}

/// The last lines as a terminal shows them, without colors.
fn last_lines_in(bytes: &[u8], count: usize) -> Vec<String> {
    let text = anstream::adapter::strip_str(&String::from_utf8_lossy(bytes)).to_string();
    // A progress bar overwrites its line.
    let shown = |line: &str| {
        line.rsplit('\r')
            .find(|part| !part.is_empty())
            .unwrap_or_default()
            .to_owned()
    };
    let lines: Vec<String> = text.trim_end().lines().map(shown).collect();
    lines[lines.len().saturating_sub(count)..].to_vec()
}

fn latest_line_in(bytes: &[u8]) -> Option<String> {
    Some(last_lines_in(bytes, 1).pop()?.replace('\t', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_line_of_a_progress_bar_is_its_latest_state() {
        let latest = |text: &str| latest_line_in(text.as_bytes());

        assert_eq!(latest("loading\n\r 1%|\r 2%|#  ").unwrap(), " 2%|#");
        // The inner bar of two nested ones moves the cursor up afterwards.
        assert_eq!(latest("\router\n\rinner\x1b[A\n").unwrap(), "inner");
        assert_eq!(latest("\x1b[1;32mok\x1b[0m\t3\r\n").unwrap(), "ok 3");
        assert_eq!(latest("\r  \r"), None);
    }

    #[test]
    fn a_json_line_in_color_is_json() {
        let printed = b"\x1b[1;39m{\x1b[0m\"loss\":\x1b[0;39m1\x1b[1;39m}\x1b[0m\n\x1b[0m";
        assert_eq!(last_lines_in(printed, 1), [r#"{"loss":1}"#]);
    }
}
