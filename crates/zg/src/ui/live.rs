//! Prints the output of a job's only chunk as it is written.
//!
//! A separate thread prints it, so that the caller can watch the job, and can handle Ctrl-C even if
//! the reader of the output has paused.

use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread;
use std::time::Duration;

use client::{
    Connection, FollowedOutput, Follower, LiveEvent, OutputCursor, ReadError, ReadOutcome, Streams,
};
use terminal::status_line::ProgramOutput;
use wire::record::ChunkRecord;
use wire::{JobId, OutputStream};

use super::label::LineLabel;
use super::wait;

/// Delay before the stream is opened. A chunk that ends within this time needs no stream.
const START_DELAY: Duration = Duration::from_millis(30);

pub struct LiveOutput {
    state: Arc<Mutex<LiveState>>,
}

struct LiveState {
    /// Standard output and error.
    outputs: [(OutputCursor, LineLabel); 2],
    /// The number of the chunk in its array.
    number: u64,
    error: Option<ReadError>,
    is_finished: bool,
}

impl LiveOutput {
    pub fn start(streams: Streams, job: JobId, number: u64, label: impl Fn() -> LineLabel) -> Self {
        let outputs = [OutputStream::Output, OutputStream::Error]
            .map(|stream| (OutputCursor::new(job, 0, stream, 0), label()));
        let state = Arc::new(Mutex::new(LiveState {
            outputs,
            number,
            error: None,
            is_finished: false,
        }));

        let shared = state.clone();
        thread::spawn(move || {
            thread::sleep(START_DELAY);
            follow(Follower::new(streams, job, 0), &shared);
        });
        Self { state }
    }

    /// Fails if the output could not be written.
    pub fn check(&self) -> Result<(), ReadError> {
        let error = match self.state.try_lock() {
            Ok(mut state) => state.error.take(),
            Err(TryLockError::WouldBlock | TryLockError::Poisoned(_)) => None,
        };
        error.map_or(Ok(()), Err)
    }

    /// Stops the thread, and prints the rest of the output from storage.
    pub fn finish(
        &self,
        connection: &mut Connection,
        chunk: &ChunkRecord,
    ) -> Result<(), ReadError> {
        let mut state = lock(&self.state);
        state.is_finished = true;
        state.error.take().map_or(Ok(()), Err)?;

        let number = state.number;
        let targets: [&mut dyn Write; 2] = [
            &mut ProgramOutput::new(io::stdout()),
            &mut ProgramOutput::new(io::stderr()),
        ];
        for ((cursor, label), to) in state.outputs.iter_mut().zip(targets) {
            loop {
                let outcome =
                    connection.read_stored_output(cursor, chunk.clone(), &mut label.writer(to))?;
                label
                    .finish(to)
                    .and_then(|()| to.flush())
                    .map_err(ReadError::Output)?;

                let ReadOutcome::Changed { rerun } = outcome else {
                    break;
                };
                wait::restart_output(cursor, number, rerun);
            }
        }
        Ok(())
    }
}

fn follow(mut follower: Follower, state: &Mutex<LiveState>) {
    while !lock(state).is_finished {
        // The caller notices an outage of the cluster itself.
        let event = follower.wait().unwrap_or(LiveEvent::Idle);

        let mut state = lock(state);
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
        let mut targets: [&mut dyn Write; 2] = [
            &mut ProgramOutput::new(io::stdout()),
            &mut ProgramOutput::new(io::stderr()),
        ];
        let [(output, output_label), (error, error_label)] = &mut self.outputs;
        let [to_output, to_error] = &mut targets;

        let changed = follower.deliver(
            event,
            &mut [
                FollowedOutput {
                    cursor: output,
                    to: &mut output_label.writer(to_output),
                },
                FollowedOutput {
                    cursor: error,
                    to: &mut error_label.writer(to_error),
                },
            ],
        )?;

        if let Some((position, attempt)) = changed {
            let (cursor, label) = &mut self.outputs[position];
            label.finish(targets[position]).map_err(ReadError::Output)?;
            wait::restart_output(cursor, self.number, Some(attempt));
        }
        Ok(())
    }
}

fn lock(state: &Mutex<LiveState>) -> MutexGuard<'_, LiveState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
