//! Reads the output of a chunk, even while it runs, and delivers each byte once and in order.
//!
//! While the chunk runs, its output so far comes from the worker, through the leader, and further
//! output through a stream (`follow.rs`). After the chunk has ended, the rest is read from storage.
//!
//! If a worker is lost, the chunk runs again, and most programs write the same output again. The
//! repeated part is compared with the delivered bytes, and only new bytes are delivered. A program
//! may also overwrite its output, as `echo > /dev/stderr` does. If the output no longer matches,
//! the caller decides how to continue.

use std::io::{self, Write};

use content::Hasher;
use wire::limit::OUTPUT_READ_SIZE_MAX;
use wire::record::ChunkRecord;
use wire::{
    ChunkState, Duration, FileAddress, FixedPart, JobId, NodeId, OutputRead, OutputStream,
    ReadOutput, ToClient,
};

use crate::{ClientError, Connection, ReadError};

/// Time to wait for a worker's answer, before the state of the chunk is checked again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two reads, which protects the leader.
const READ_PAUSE: Duration = Duration::from_millis(300);
/// Maximum number of answers, 1 MiB in total, that one read fetches from a worker. The limit
/// protects the leader, which forwards them.
const ANSWERS_PER_READ: usize = 16;
/// Size of the beginning of the output that is compared with the stored output.
const HEAD_SIZE_MAX: u64 = 4 << 20;

/// A position in one output stream of a chunk.
pub struct OutputCursor {
    job: JobId,
    chunk: u32,
    pub stream: OutputStream,
    /// The only attempt whose output is delivered. `None` follows the chunk through its attempts.
    attempt: Option<u32>,
    /// Offset of the first byte to deliver.
    begin: u64,
    /// If set, `begin` moves to this many bytes before the end as soon as the stream's length is
    /// known.
    tail: Option<u64>,
    /// Length of the stream in the last answer.
    written: u64,
    delivered: Delivered,
    /// The run that wrote the last delivered bytes.
    run: Option<RunIdentity>,
    /// The output of a later run so far. Set only until that run has caught up with `delivered`.
    repeated: Option<Delivered>,
}

/// Length and hashes of the bytes of a stream after `begin`.
#[derive(Clone, Default)]
struct Delivered {
    length: u64,
    hasher: Hasher,
    /// Hash of the first `HEAD_SIZE_MAX` bytes.
    head: Hasher,
    last_byte: Option<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RunIdentity {
    pub(crate) worker: NodeId,
    pub(crate) attempt: u32,
    /// The worker's number for the run. `None` if the run is known only from its result.
    pub(crate) number: Option<u64>,
}

/// Why a read returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The running chunk has written more than was read.
    Partial,
    /// All output so far was delivered.
    UpToDate,
    /// The chunk, or the cursor's attempt, is not running, and all its output was delivered.
    Ended(Box<ChunkRecord>),
    /// The chunk is running, but its worker did not answer, or is just reporting the result.
    NoAnswer,
    /// The output differs from the delivered bytes. `rerun` is the attempt that wrote the new
    /// output, or `None` if the program overwrote its output or only a part of it was stored.
    /// `OutputCursor::restart` starts over.
    Changed { rerun: Option<u32> },
}

impl Delivered {
    fn update(&mut self, bytes: &[u8]) {
        let rest = HEAD_SIZE_MAX.saturating_sub(self.length);
        self.head.update(&bytes[..bytes.len().min(rest as usize)]);
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
        self.last_byte = bytes.last().copied().or(self.last_byte);
    }
}

impl RunIdentity {
    fn is_same(&self, other: &RunIdentity) -> bool {
        let same_number =
            self.number.is_none() || other.number.is_none() || self.number == other.number;
        (self.worker, self.attempt) == (other.worker, other.attempt) && same_number
    }
}

impl OutputCursor {
    /// Starts at byte `offset` of the output of the chunk with index `chunk`.
    pub fn new(job: JobId, chunk: u32, stream: OutputStream, offset: u64) -> Self {
        let delivered = Delivered::default();
        Self {
            job,
            chunk,
            stream,
            attempt: None,
            begin: offset,
            tail: None,
            written: 0,
            delivered,
            run: None,
            repeated: None,
        }
    }

    /// Skips the output that already exists at the first read, except for its last `length` bytes.
    pub fn tail(self, length: u64) -> Self {
        Self {
            tail: Some(length),
            ..self
        }
    }

    /// Makes `Connection::read_output` deliver only the output of this attempt.
    pub fn of_attempt(self, attempt: Option<u32>) -> Self {
        Self { attempt, ..self }
    }

    /// Returns to the first byte, to deliver the output again.
    pub fn restart(&mut self) {
        *self = Self::new(self.job, self.chunk, self.stream, 0).of_attempt(self.attempt);
    }

    /// True if the delivered output ends with a part of a line. This stream must then continue
    /// before the other one, or a terminal would show the other's output within that line.
    pub fn is_within_line(&self) -> bool {
        self.delivered.last_byte.is_some_and(|byte| byte != b'\n')
    }

    pub(crate) fn chunk(&self) -> (JobId, u32) {
        (self.job, self.chunk)
    }

    /// Offset of the next byte to read.
    pub(crate) fn offset(&self) -> u64 {
        self.begin
            .saturating_add(self.repeated.as_ref().unwrap_or(&self.delivered).length)
    }

    /// Records the current length of the stream. Returns false if `offset` has changed.
    fn set_length(&mut self, written: u64) -> bool {
        self.written = written;
        let before = self.begin;
        if let Some(tail) = self.tail.take() {
            self.begin = before.max(written.saturating_sub(tail));
        }
        self.begin == before
    }

    /// True if the stream is now shorter than the output already delivered from the same run.
    fn is_truncated(&self) -> bool {
        self.repeated.is_none() && self.delivered.length > 0 && self.written < self.offset()
    }

    /// Records which run writes the next bytes. Returns false if `offset` has changed.
    pub(crate) fn set_run(&mut self, run: RunIdentity) -> bool {
        let before = self.run.replace(run);
        if before.is_none_or(|before| before.is_same(&run)) || self.delivered.length == 0 {
            return true;
        }
        self.repeated = Some(Delivered::default());
        false
    }

    /// Takes the next bytes and delivers the new ones. Returns false if they differ from what was
    /// delivered.
    pub(crate) fn take(&mut self, mut bytes: &[u8], to: &mut dyn Write) -> io::Result<bool> {
        if let Some(repeated) = &mut self.repeated {
            let rest = self.delivered.length - repeated.length;
            let (old, new) =
                bytes.split_at(bytes.len().min(usize::try_from(rest).unwrap_or(usize::MAX)));
            repeated.update(old);
            bytes = new;
            if repeated.length == self.delivered.length {
                if repeated.hasher.finish() != self.delivered.hasher.finish() {
                    return Ok(false);
                }
                self.repeated = None;
            }
        }
        to.write_all(bytes)?;
        self.delivered.update(bytes);
        Ok(true)
    }
}

/// Passes stored output through a cursor.
struct CursorWriter<'a> {
    cursor: &'a mut OutputCursor,
    to: &'a mut dyn Write,
    differs: bool,
}

impl Write for CursorWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.differs = self.differs || !self.cursor.take(bytes, self.to)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

impl Connection {
    /// Reads at most 1 MiB of a running chunk's output.
    fn read_part(
        &mut self,
        cursor: &mut OutputCursor,
        to: &mut dyn Write,
    ) -> Result<ReadOutcome, ReadError> {
        for _ in 0..ANSWERS_PER_READ {
            let Some((read, bytes)) = self.read_running(cursor)? else {
                return self.read_ended(cursor, to);
            };

            let attempt = read.attempt;
            if cursor.attempt.is_some_and(|wanted| wanted != attempt) {
                let chunk = self.chunk_at(cursor.job, cursor.chunk)?;
                return self.read_stored_output(cursor, chunk, to);
            }

            let run = RunIdentity {
                worker: read.worker_uuid,
                attempt,
                number: Some(read.run),
            };
            if !cursor.set_run(run) || !cursor.set_length(read.length) {
                continue;
            }

            if cursor.is_truncated() {
                return Ok(ReadOutcome::Changed { rerun: None });
            }
            if !cursor.take(&bytes, to).map_err(ReadError::Output)? {
                return Ok(ReadOutcome::Changed {
                    rerun: Some(attempt),
                });
            }
            if bytes.len() < OUTPUT_READ_SIZE_MAX {
                return Ok(ReadOutcome::UpToDate);
            }
        }
        Ok(ReadOutcome::Partial)
    }

    /// Writes the output so far to `to`, and flushes it.
    pub fn read_output(
        &mut self,
        cursor: &mut OutputCursor,
        to: &mut dyn Write,
    ) -> Result<ReadOutcome, ReadError> {
        let deadline = self.clock.now() + ANSWER_TIMEOUT;
        // Without a fixed end, a chunk that writes faster than it is read would be read forever.
        let mut end = None;
        loop {
            let outcome = self.read_part(cursor, to)?;
            to.flush().map_err(ReadError::Output)?;

            let is_done = match outcome {
                ReadOutcome::Partial => cursor.offset() >= *end.get_or_insert(cursor.written),
                ReadOutcome::NoAnswer => self.clock.now() >= deadline,
                ReadOutcome::UpToDate | ReadOutcome::Ended(_) | ReadOutcome::Changed { .. } => true,
            };
            if is_done {
                cursor.tail = None;
                return Ok(outcome);
            }
            std::thread::sleep(READ_PAUSE);
        }
    }

    /// Reads from the worker. Returns `None` if the chunk is not running or the worker does not
    /// answer.
    fn read_running(
        &mut self,
        cursor: &OutputCursor,
    ) -> Result<Option<(OutputRead, Vec<u8>)>, ClientError> {
        let sender = self.cluster.node;
        let end = self.clock.now() + ANSWER_TIMEOUT;
        let answer =
            self.request_until(Some(end), ANSWER_TIMEOUT, self.query_timeout, |request| {
                let fixed = ReadOutput {
                    request,
                    job_uuid: cursor.job,
                    chunk: cursor.chunk,
                    stream: cursor.stream as u8,
                    offset: cursor.offset(),
                    ..ReadOutput::DEFAULT
                };
                fixed.frame(sender, b"")
            })?;
        let Some(frame) = answer else { return Ok(None) };
        let ToClient::OutputRead(read, bytes) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol(
                "unexpected message in answer to a read of output".into(),
            ));
        };
        Ok((read.attempt > 0).then(|| (read, bytes.to_vec())))
    }

    /// Reads the rest of the stored output if the chunk has ended.
    fn read_ended(
        &mut self,
        cursor: &mut OutputCursor,
        to: &mut dyn Write,
    ) -> Result<ReadOutcome, ReadError> {
        let chunk = self.chunk_at(cursor.job, cursor.chunk)?;
        // A restarted worker stores the output of an attempt before the masters learn of its end.
        let is_stored = cursor.attempt.is_some()
            && self
                .attempt_of(cursor.job, &chunk, cursor.attempt)?
                .is_some();
        match chunk.state {
            _ if is_stored => {}
            ChunkState::Waiting => return Ok(ReadOutcome::UpToDate),
            ChunkState::Running => return Ok(ReadOutcome::NoAnswer),
            ChunkState::Stopping => return Ok(ReadOutcome::UpToDate),
            ChunkState::Finished
            | ChunkState::Failed
            | ChunkState::Canceled
            | ChunkState::Aborted => {}
        }
        self.read_stored_output(cursor, chunk, to)
    }

    /// Writes the rest of the output of a chunk that has ended.
    pub fn read_stored_output(
        &mut self,
        cursor: &mut OutputCursor,
        chunk: ChunkRecord,
        to: &mut dyn Write,
    ) -> Result<ReadOutcome, ReadError> {
        // A canceled chunk has no result, but its last run may have left output.
        let run = self.attempt_of(cursor.job, &chunk, cursor.attempt)?;
        let Some(ChunkRecord {
            result: Some(result),
            node: Some(worker),
            attempt,
            ..
        }) = run
        else {
            return Ok(ReadOutcome::Ended(Box::new(chunk)));
        };

        cursor.set_run(RunIdentity {
            worker,
            attempt,
            number: None,
        });
        let address = result
            .bundle
            .and_then(|bundle| bundle.stream(cursor.stream));
        cursor.set_length(
            address
                .and_then(|address| address.piece)
                .map_or(0, |(_, length)| length),
        );

        let mut writer = CursorWriter {
            cursor,
            to,
            differs: false,
        };
        if let Some(address) = address {
            if writer.cursor.is_truncated() || !self.has_delivered_head(address, writer.cursor)? {
                return Ok(ReadOutcome::Changed { rerun: None });
            }
            if let Some(address) = address.skip(writer.cursor.offset()) {
                self.read_to(address, &mut writer)?;
            }
        }

        // `repeated` is still set if this run wrote less than the previous one.
        if writer.differs || writer.cursor.repeated.is_some() {
            return Ok(ReadOutcome::Changed {
                rerun: Some(attempt),
            });
        }
        Ok(ReadOutcome::Ended(Box::new(chunk)))
    }

    /// True if the stored output begins like the delivered output. Comparing the beginning is
    /// enough, because a program that overwrites its output starts at the first byte.
    fn has_delivered_head(
        &mut self,
        address: FileAddress,
        cursor: &OutputCursor,
    ) -> Result<bool, ReadError> {
        let length = cursor.delivered.length.min(HEAD_SIZE_MAX);
        // The output of another run is compared completely, in `take`.
        let is_needed = length > 0 && cursor.repeated.is_none();
        let Some(rest) = address.skip(cursor.begin).filter(|_| is_needed) else {
            return Ok(true);
        };
        let mut stored = Hasher::default();
        self.read_to(
            FileAddress {
                piece: rest.piece.map(|(begin, _)| (begin, length)),
                ..rest
            },
            &mut stored,
        )?;
        Ok(stored.finish() == cursor.delivered.head.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const W1: NodeId = NodeId([1; 16]);
    const W2: NodeId = NodeId([2; 16]);

    fn a_run(worker: NodeId, attempt: u32, number: u64) -> RunIdentity {
        RunIdentity {
            worker,
            attempt,
            number: Some(number),
        }
    }

    fn a_cursor(offset: u64) -> OutputCursor {
        OutputCursor::new(JobId([1; 16]), 0, OutputStream::Output, offset)
    }

    /// Returns the bytes that are delivered, or `None` if they differ.
    fn take(cursor: &mut OutputCursor, bytes: &str) -> Option<String> {
        let mut delivered = Vec::new();
        let is_same = cursor.take(bytes.as_bytes(), &mut delivered).unwrap();
        is_same.then(|| String::from_utf8(delivered).unwrap())
    }

    #[test]
    fn a_repeated_run_delivers_only_new_output() {
        let mut cursor = a_cursor(10);
        assert!(cursor.set_run(a_run(W1, 1, 7)));
        assert_eq!(take(&mut cursor, "one two "), Some("one two ".into()));
        assert_eq!(cursor.offset(), 18);
        assert!(!cursor.set_run(a_run(W2, 2, 3)));
        assert_eq!(cursor.offset(), 10);
        assert_eq!(take(&mut cursor, "one"), Some(String::new()));
        assert!(cursor.set_run(a_run(W2, 2, 3)));
        assert_eq!(
            (cursor.offset(), take(&mut cursor, " two three")),
            (13, Some("three".into()))
        );
        // The result of the same run.
        assert!(cursor.set_run(RunIdentity {
            number: None,
            ..a_run(W2, 2, 3)
        }));
        assert_eq!(cursor.offset(), 23);
    }

    #[test]
    fn different_output_of_a_repeated_run_is_detected_and_can_be_read_from_the_beginning() {
        let mut cursor = a_cursor(0);
        cursor.set_run(a_run(W1, 1, 7));
        take(&mut cursor, "one");
        // The worker restarted the same attempt.
        assert!(!cursor.set_run(a_run(W1, 1, 8)));
        assert_eq!(take(&mut cursor, "once more"), None);
        cursor.restart();
        assert_eq!(
            (cursor.offset(), take(&mut cursor, "once more")),
            (0, Some("once more".into()))
        );
    }

    #[test]
    fn a_run_that_is_lost_while_it_repeats_output_is_compared_from_the_beginning() {
        let mut cursor = a_cursor(0);
        cursor.set_run(a_run(W1, 1, 7));
        take(&mut cursor, "one two");
        cursor.set_run(a_run(W2, 2, 3));
        take(&mut cursor, "one");
        assert!(!cursor.set_run(a_run(W1, 3, 9)));
        assert_eq!(
            (cursor.offset(), take(&mut cursor, "one two three")),
            (0, Some(" three".into()))
        );
    }

    #[test]
    fn without_delivered_output_the_next_run_continues_at_the_same_offset() {
        let mut cursor = a_cursor(5);
        cursor.set_run(a_run(W1, 1, 7));
        assert!(cursor.set_run(a_run(W2, 2, 3)));
        assert_eq!(
            (cursor.offset(), take(&mut cursor, "a")),
            (5, Some("a".into()))
        );
    }

    #[test]
    fn overwritten_output_is_detected_when_it_is_shorter_than_what_was_delivered() {
        let mut cursor = a_cursor(10);
        cursor.set_run(a_run(W1, 1, 7));
        assert!(
            cursor.set_length(4) && !cursor.is_truncated(),
            "nothing was delivered yet"
        );
        assert!(cursor.set_length(14));
        take(&mut cursor, "one ");
        assert!(!cursor.is_truncated());
        cursor.set_length(13);
        assert!(cursor.is_truncated());
        // Another run may have written less so far.
        cursor.set_run(a_run(W2, 2, 3));
        assert!(!cursor.is_truncated());
    }

    #[test]
    fn a_line_is_incomplete_until_its_end_is_delivered_also_by_a_later_run() {
        let mut cursor = a_cursor(0);
        cursor.set_run(a_run(W1, 1, 7));
        assert!(!cursor.is_within_line());
        take(&mut cursor, "one\ntwo");
        cursor.set_run(a_run(W2, 2, 3));

        take(&mut cursor, "one\n");
        assert!(cursor.is_within_line());
        take(&mut cursor, "two\n");
        assert!(!cursor.is_within_line());
    }

    #[test]
    fn a_tail_is_relative_to_the_length_at_the_first_read() {
        let mut cursor = a_cursor(10).tail(100);
        assert!(cursor.set_length(50));
        assert_eq!(
            (cursor.offset(), cursor.set_length(5_000)),
            (10, true),
            "only the first length counts"
        );
        let mut cursor = a_cursor(10).tail(100);
        assert!(!cursor.set_length(5_000));
        assert_eq!((cursor.offset(), cursor.set_length(5_000)), (4_900, true));
    }

    #[test]
    fn skip_removes_the_first_bytes_of_a_piece() {
        let address = FileAddress {
            file: wire::FileId::NIL,
            piece: Some((100, 10)),
        };
        assert_eq!(address.skip(4).unwrap().piece, Some((104, 6)));
        assert_eq!((address.skip(10), address.skip(u64::MAX)), (None, None));
    }
}
