//! Prints the output of a job's only chunk as it is written.
//!
//! A separate thread prints it, so that the caller can watch the job, and can handle Ctrl-C even if
//! the reader of the output has paused.
//!
//! If the chunk restarts, the output that it repeats is skipped. Output that differs is printed
//! from its beginning, with a note. The exception is standard output to a file or pipe, where a
//! program would take the mix of two attempts for a result: nothing more is written to it. With
//! `--checkpoint`, the output continues at the first line that differs, wherever it goes.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use client::{
    Connection, FollowedOutput, Follower, LiveEvent, OutputCursor, ReadError, ReadOutcome, Streams,
};
use parking_lot::Mutex;
use terminal::output::eprint;
use terminal::status_line::ProgramOutput;
use wire::record::ChunkRecord;
use wire::{ChunkState, JobId, OutputStream};

use super::label::LineLabel;
use super::printed_lines::PrintedLines;
use super::wait;

/// Delay before the stream is opened, unless the job has streams anyway. A chunk that ends within this
/// time needs none.
const START_DELAY: Duration = Duration::from_millis(250);
/// The position of standard output in a pair of outputs. Standard error follows it.
const STDOUT: usize = 0;

pub struct LiveOutput {
    state: Arc<Mutex<LiveState>>,
}

struct LiveState {
    /// Standard output and error.
    outputs: [(OutputCursor, Target); 2],
    /// The number of the chunk in its array.
    number: u64,
    /// True if standard output must be the output of a single attempt.
    is_exact: bool,
    /// True once an attempt has contradicted the standard output. The chunk's result may still
    /// match it.
    is_stdout_paused: bool,
    /// The last attempt that was reported to have gone back to a checkpoint.
    noted_attempt: Option<u32>,
    error: Option<ReadError>,
    is_finished: bool,
}

/// Writes to one stream of this process.
struct Target {
    to: Box<dyn Write + Send>,
    label: LineLabel,
    /// Set if the job has checkpoints.
    lines: Option<PrintedLines>,
}

impl LiveOutput {
    pub fn start(
        streams: Streams,
        job: JobId,
        number: u64,
        label: LineLabel,
        has_checkpoints: bool,
        has_streams: bool,
    ) -> Self {
        let output = |stream, to: Box<dyn Write + Send>| {
            let target = Target {
                to,
                label: label.clone(),
                lines: has_checkpoints.then(PrintedLines::default),
            };
            (OutputCursor::new(job, 0, stream, 0), target)
        };
        let state = Arc::new(Mutex::new(LiveState {
            outputs: [
                output(
                    OutputStream::Output,
                    Box::new(ProgramOutput::new(io::stdout())),
                ),
                output(
                    OutputStream::Error,
                    Box::new(ProgramOutput::new(io::stderr())),
                ),
            ],
            number,
            is_exact: !has_checkpoints && !io::stdout().is_terminal(),
            is_stdout_paused: false,
            noted_attempt: None,
            error: None,
            is_finished: false,
        }));

        let shared = state.clone();
        thread::spawn(move || {
            if !has_streams {
                thread::sleep(START_DELAY);
            }
            follow(Follower::new(streams, job, 0), &shared);
        });
        Self { state }
    }

    /// Fails if the output could not be written.
    pub fn check(&self) -> Result<(), ReadError> {
        let error = self
            .state
            .try_lock()
            .and_then(|mut state| state.error.take());
        error.map_or(Ok(()), Err)
    }

    /// Stops the thread, and prints the rest of the output from storage. Returns false if standard
    /// output has the output of another attempt than the chunk's result.
    pub fn finish(
        &self,
        connection: &mut Connection,
        chunk: &ChunkRecord,
    ) -> Result<bool, ReadError> {
        let mut state = self.state.lock();
        state.is_finished = true;
        state.error.take().map_or(Ok(()), Err)?;
        state.print_stored(connection, chunk)
    }
}

fn follow(mut follower: Follower, state: &Mutex<LiveState>) {
    while !state.lock().is_finished {
        // The caller notices an outage of the cluster itself.
        let event = follower.wait().unwrap_or(LiveEvent::Idle);

        let mut state = state.lock();
        if state.is_finished || matches!(event, LiveEvent::Over) {
            return;
        }
        if let Err(error) = state.print(&mut follower, event) {
            state.error = Some(error);
            return;
        }
    }
}

impl LiveState {
    fn print(&mut self, follower: &mut Follower, event: LiveEvent) -> Result<(), ReadError> {
        let first = usize::from(self.is_stdout_paused);
        let outputs = self.outputs.each_mut();
        let mut outputs = outputs.map(|(cursor, to)| FollowedOutput { cursor, to });
        let Some((position, attempt)) = follower.deliver(event, &mut outputs[first..])? else {
            return Ok(());
        };

        if first + position == STDOUT && self.is_exact {
            self.is_stdout_paused = true;
            let number = self.number;
            eprint(&format!(
                "zg: chunk {number} was restarted and its standard output differs in attempt {attempt}; printing no more of it\n"
            ));
            return Ok(());
        }
        self.restart(first + position, Some(attempt))
            .map_err(ReadError::Output)
    }

    /// Prints the rest of the stored output. Returns false if that is impossible for standard
    /// output.
    fn print_stored(
        &mut self,
        connection: &mut Connection,
        chunk: &ChunkRecord,
    ) -> Result<bool, ReadError> {
        let mut positions = [STDOUT, STDOUT + 1];
        positions.sort_by_key(|position| !self.outputs[*position].0.is_within_line());

        let mut is_intact = true;
        for position in positions {
            loop {
                let (cursor, target) = &mut self.outputs[position];
                let outcome = connection.read_stored_output(cursor, chunk.clone(), target)?;
                let ReadOutcome::Changed { rerun } = outcome else {
                    break;
                };

                // A run that has lost its worker has stored less than was printed.
                let is_cut_short = rerun.is_none() && chunk.state != ChunkState::Finished;
                if position == STDOUT && self.is_exact {
                    is_intact = is_cut_short;
                    break;
                }
                if is_cut_short && target.lines.is_some() {
                    break;
                }
                self.restart(position, rerun).map_err(ReadError::Output)?;
            }

            let (_, target) = &mut self.outputs[position];
            target.finish().map_err(ReadError::Output)?;
        }
        Ok(is_intact)
    }

    /// Prepares to read an output from its beginning.
    fn restart(&mut self, position: usize, rerun: Option<u32>) -> io::Result<()> {
        let number = self.number;
        let (cursor, target) = &mut self.outputs[position];
        let Some(lines) = &mut target.lines else {
            target.finish()?;
            wait::restart_output(cursor, number, rerun);
            return Ok(());
        };

        lines.restart(&mut target.label.writer(&mut target.to))?;
        target.flush()?;
        cursor.restart();
        if std::mem::replace(&mut self.noted_attempt, rerun) != rerun {
            eprint(&format!(
                "zg: chunk {number} went back to its last checkpoint, and prints the output since then again\n"
            ));
        }
        Ok(())
    }
}

impl Target {
    /// Writes everything that is held back.
    fn finish(&mut self) -> io::Result<()> {
        if let Some(lines) = &mut self.lines {
            lines.end_replay(&mut self.label.writer(&mut self.to))?;
        }
        self.label.finish(&mut self.to)?;
        self.to.flush()
    }
}

impl Write for Target {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut to = self.label.writer(&mut self.to);
        match &mut self.lines {
            Some(lines) => lines.write(bytes, &mut to).map(|()| bytes.len()),
            None => to.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.label.writer(&mut self.to).flush()
    }
}
