//! Reads the last lines that chunks have written.

use wire::record::ChunkRecord;
use wire::{ChunkState, FileAddress, FixedPart, JobId, OutputStream, ReadOutput, ToClient};

use crate::results::table::fields::{Fields, fields_of};
use crate::{ClientError, Connection, ReadList};

/// Number of bytes at the end of a stream that are searched for each of its last lines.
const LINE_SIZE: u64 = 1 << 10;
/// Like `LINE_SIZE`, but for a long line that may be an error message or a JSON object.
const LONG_LINE_SIZE: u64 = 256 << 10;
/// Like `LINE_SIZE`, but for a running chunk, whose line is read only once.
const LATEST_LINE_SIZE: u32 = 4 << 10;

/// The end of the output of a chunk.
pub(crate) struct OutputEnd {
    /// The last line: from standard error if the chunk failed and wrote any, otherwise from standard
    /// output. An error means that the output cannot be read.
    pub line: Result<Option<String>, ClientError>,
    /// The last line of standard output that is a JSON object, if that is near the end.
    pub fields: Option<Fields>,
    /// True if the line, or a JSON object, may begin before the bytes that were read.
    is_line_cut: bool,
    are_fields_cut: bool,
}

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
        // For stream 0, the worker returns the end of the stream that was written last.
        let ends = self.read_running_each(job, chunks, 0, &vec![0; chunks.len()]);
        ends.iter()
            .map(|(_, bytes)| latest_line_in(bytes))
            .collect()
    }

    /// Like `latest_lines`, for the last JSON object on standard output.
    pub(crate) fn latest_fields(&mut self, job: JobId, chunks: &[u32]) -> Vec<Option<Fields>> {
        let stream = OutputStream::Output as u8;
        let starts = self.read_running_each(job, chunks, stream, &vec![0; chunks.len()]);
        let offsets = starts
            .iter()
            .map(|(length, _)| length.saturating_sub(LATEST_LINE_SIZE.into()));

        let ends = self.read_running_each(job, chunks, stream, &Vec::from_iter(offsets));
        ends.iter()
            .map(|(_, bytes)| last_fields_in(bytes))
            .collect()
    }

    /// Returns the length of a stream of each chunk, and its bytes from the chunk's offset on.
    fn read_running_each(
        &mut self,
        job: JobId,
        chunks: &[u32],
        stream: u8,
        offsets: &[u64],
    ) -> Vec<(u64, Vec<u8>)> {
        let sender = self.cluster.node;
        let answers = self.request_each(chunks.len(), |position, request| {
            ReadOutput {
                request,
                job_uuid: job,
                chunk: chunks[position],
                stream,
                offset: offsets[position],
                length: LATEST_LINE_SIZE,
                ..ReadOutput::DEFAULT
            }
            .frame(sender, b"")
        });

        let mut read = Vec::new();
        for answer in answers {
            read.push(match answer.as_deref().map(ToClient::decode) {
                Some(Ok(ToClient::OutputRead(fixed, bytes))) => (fixed.length, bytes.to_vec()),
                _ => (0, Vec::new()),
            });
        }
        read
    }

    /// Reads the end of the output of each chunk.
    pub(crate) fn output_ends(
        &mut self,
        chunks: &[ChunkRecord],
    ) -> Result<Vec<OutputEnd>, ClientError> {
        let pieces = chunks.iter().flat_map(|chunk| ends_of(chunk, LINE_SIZE));
        let mut list = self.piece_list(pieces.map(|(_, address)| address));
        let mut ends = Vec::with_capacity(chunks.len());
        let mut cut = Vec::new();
        for (position, chunk) in chunks.iter().enumerate() {
            let end = self.output_end(&mut list, chunk, LINE_SIZE)?;
            if end.are_fields_cut || end.is_line_cut && chunk.state == ChunkState::Failed {
                cut.push(position);
            }
            ends.push(end);
        }

        let pieces = cut
            .iter()
            .flat_map(|position| ends_of(&chunks[*position], LONG_LINE_SIZE));
        let mut list = self.piece_list(pieces.map(|(_, address)| address));
        for position in cut {
            let long = self.output_end(&mut list, &chunks[position], LONG_LINE_SIZE)?;
            ends[position].fields = long.fields;
            if !long.is_line_cut {
                ends[position].line = long.line.map(|line| line.map(shortened));
            }
        }
        Ok(ends)
    }

    /// Examines the last `size` bytes of a chunk's streams.
    fn output_end(
        &mut self,
        list: &mut ReadList,
        chunk: &ChunkRecord,
        size: u64,
    ) -> Result<OutputEnd, ClientError> {
        let mut end = OutputEnd {
            line: Ok(None),
            fields: None,
            is_line_cut: false,
            are_fields_cut: false,
        };
        for (stream, address) in ends_of(chunk, size) {
            let mut bytes = Vec::new();
            match self
                .read_piece(list, address, &mut bytes)
                .map_err(ClientError::from)
            {
                Err(error @ ClientError::Refused { .. }) => {
                    end.line = Err(error);
                    return Ok(end);
                }
                read => read?,
            };

            let is_full = bytes.len() as u64 == size;
            if matches!(end.line, Ok(None)) {
                let has_beginning = bytes.trim_ascii_end().iter().any(|it| b"\r\n".contains(it));
                end.line = Ok(last_lines_in(&bytes, 1).pop());
                end.is_line_cut = is_full && !has_beginning;
            }
            if stream == OutputStream::Output && bytes.contains(&b'}') {
                end.fields = last_fields_in(&bytes);
                let first = last_lines_in(&bytes, usize::MAX).into_iter().next();
                end.are_fields_cut = is_full
                    && end.fields.is_none()
                    && first.is_some_and(|line| line.ends_with('}'));
            }
        }
        Ok(end)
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
fn ends_of(chunk: &ChunkRecord, size: u64) -> impl Iterator<Item = (OutputStream, FileAddress)> {
    let error = (chunk.state == ChunkState::Failed).then_some(OutputStream::Error);
    let streams = error.into_iter().chain([OutputStream::Output]);
    streams.filter_map(move |stream| Some((stream, end_of(chunk, stream, size)?)))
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

fn last_fields_in(bytes: &[u8]) -> Option<Fields> {
    let lines = last_lines_in(bytes, usize::MAX);
    lines.iter().rev().find_map(|line| fields_of(line))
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
    fn text_after_the_last_object_does_not_hide_it() {
        let fields = last_fields_in(b"{\"a\": 1}\n{\"a\": 2}\nsaved {model}\n{\"a\": ").unwrap();
        assert_eq!(fields["a"], 2);
    }

    #[test]
    fn a_json_line_in_color_is_json() {
        let printed = b"\x1b[1;39m{\x1b[0m\"loss\":\x1b[0;39m1\x1b[1;39m}\x1b[0m\n\x1b[0m";
        assert_eq!(last_lines_in(printed, 1), [r#"{"loss":1}"#]);
    }
}
