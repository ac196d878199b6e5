//! Prints the output of a job's only chunk as it is written.
//!
//! A separate thread prints it, so that the caller can watch the job, and can handle Ctrl-C even if
//! the reader of the output has paused.
//!
//! If the chunk restarts, the output that it repeats is skipped. Output that differs is printed
//! from its beginning, with a note. The exception is standard output to a file or pipe, where a
//! program would take the mix of two attempts for a result: nothing more is written to it. The
//! attempts of a job with `--checkpoint` continue each other, so their outputs are appended.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread;
use std::time::Duration;

use client::{
    Cluster, Connection, FollowedOutput, Follower, LiveEvent, OutputCursor, ReadError, ReadOutcome,
    Streams,
};
use terminal::output::eprint;
use terminal::status_line::ProgramOutput;
use wire::record::ChunkRecord;
use wire::{ChunkState, JobId, OutputStream};

use super::label::LineLabel;
use super::wait;

/// Delay before the stream is opened. A chunk that ends within this time needs no stream.
const START_DELAY: Duration = Duration::from_millis(30);
/// The position of standard output in a pair of outputs. Standard error follows it.
const STDOUT: usize = 0;

pub struct LiveOutput {
    state: Arc<Mutex<LiveState>>,
}

struct LiveState {
    job: JobId,
    /// The number of the chunk in its array.
    number: u64,
    is_appending: bool,
    /// True if standard output must be the output of a single attempt.
    is_exact: bool,
    /// The attempt that is being printed. Unless they are appended, all attempts count as the first.
    attempt: u32,
    cursors: BTreeMap<u32, [OutputCursor; 2]>,
    labels: [LineLabel; 2],
    /// True once an attempt has contradicted the standard output. The chunk's result may still
    /// match it.
    is_stdout_paused: bool,
    error: Option<ReadError>,
    is_finished: bool,
}

impl LiveOutput {
    pub fn start(
        streams: Streams,
        job: JobId,
        number: u64,
        label: LineLabel,
        is_appending: bool,
    ) -> Self {
        let state = Arc::new(Mutex::new(LiveState {
            job,
            number,
            is_appending,
            is_exact: !is_appending && !io::stdout().is_terminal(),
            attempt: 1,
            cursors: BTreeMap::new(),
            labels: [label.clone(), label],
            is_stdout_paused: false,
            error: None,
            is_finished: false,
        }));

        let shared = state.clone();
        thread::spawn(move || {
            thread::sleep(START_DELAY);
            follow(&streams, job, &shared);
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

    /// Stops the thread, and prints the rest of the output from storage. Returns false if standard
    /// output has the output of another attempt than the chunk's result.
    pub fn finish(
        &self,
        connection: &mut Connection,
        chunk: &ChunkRecord,
    ) -> Result<bool, ReadError> {
        let mut state = lock(&self.state);
        state.is_finished = true;
        state.error.take().map_or(Ok(()), Err)?;

        if state.is_appending {
            state.append_stored(connection, chunk, u32::MAX)?;
            return Ok(true);
        }
        state.print_stored(connection, chunk)
    }
}

fn follow(streams: &Streams, job: JobId, state: &Mutex<LiveState>) {
    let mut follower = Follower::new(streams.clone(), job, 0);
    while !lock(state).is_finished {
        // The caller notices an outage of the cluster itself.
        let event = follower.wait().unwrap_or(LiveEvent::Idle);

        let mut state = lock(state);
        if state.is_finished || matches!(event, LiveEvent::Over) {
            return;
        }
        match state.print(&mut follower, event, streams.cluster()) {
            Ok(()) => {}
            Err(ReadError::Client(error)) if error.is_outage() => {}
            // `finish` tries again, and reports the error.
            Err(ReadError::Client(_)) => return,
            Err(error @ ReadError::Output(_)) => {
                state.error = Some(error);
                return;
            }
        }
    }
}

impl LiveState {
    fn print(
        &mut self,
        follower: &mut Follower,
        event: LiveEvent,
        cluster: &Cluster,
    ) -> Result<(), ReadError> {
        if let LiveEvent::Started(stream) = &event
            && self.is_appending
            && self.attempt != stream.attempt
        {
            let mut connection = Connection::open(cluster.clone())?;
            let chunk = connection.chunk_at(self.job, 0)?;
            self.append_stored(&mut connection, &chunk, stream.attempt)?;
            self.attempt = stream.attempt;
        }

        let first = usize::from(self.is_stdout_paused);
        let [mut to_output, mut to_error] = targets();
        let ([output, error], [output_label, error_label]) = self.outputs();
        let outputs = &mut [
            FollowedOutput {
                cursor: output,
                to: &mut output_label.writer(&mut to_output),
            },
            FollowedOutput {
                cursor: error,
                to: &mut error_label.writer(&mut to_error),
            },
        ];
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
    }

    /// Prints the stored output of the attempts from the current one up to, but excluding, `end`.
    fn append_stored(
        &mut self,
        connection: &mut Connection,
        chunk: &ChunkRecord,
        end: u32,
    ) -> Result<(), ReadError> {
        let attempts = self.attempt..end;
        for run in connection.stored_runs(self.job, chunk)? {
            // The result may come from an earlier attempt, whose worker has come back.
            if attempts.contains(&run.attempt) || self.is_finished && run == *chunk {
                self.attempt = run.attempt;
                self.print_stored(connection, &run)?;
            }
        }
        Ok(())
    }

    /// Prints the rest of a run's stored output. Returns false if that is impossible for standard
    /// output.
    fn print_stored(
        &mut self,
        connection: &mut Connection,
        run: &ChunkRecord,
    ) -> Result<bool, ReadError> {
        let mut is_intact = true;
        for (position, mut to) in targets().into_iter().enumerate() {
            loop {
                let (cursors, labels) = self.outputs();
                let label = &mut labels[position];
                let outcome = connection.read_stored_output(
                    &mut cursors[position],
                    run.clone(),
                    &mut label.writer(&mut to),
                )?;
                label.finish(&mut to).map_err(ReadError::Output)?;

                let ReadOutcome::Changed { rerun } = outcome else {
                    break;
                };
                // A run that has lost its worker has stored less than was printed.
                let is_cut_short = rerun.is_none() && run.state != ChunkState::Finished;
                if position == STDOUT && self.is_exact {
                    is_intact = is_cut_short;
                    break;
                }
                if is_cut_short && self.is_appending {
                    break;
                }
                self.restart(position, rerun)?;
            }
        }
        Ok(is_intact)
    }

    /// The cursors of the current attempt, and their labels.
    fn outputs(&mut self) -> (&mut [OutputCursor; 2], &mut [LineLabel; 2]) {
        let cursors = self.cursors.entry(self.attempt).or_insert_with(|| {
            [OutputStream::Output, OutputStream::Error]
                .map(|stream| OutputCursor::new(self.job, 0, stream, 0))
        });
        (cursors, &mut self.labels)
    }

    /// Prepares to print an output from its beginning.
    fn restart(&mut self, position: usize, rerun: Option<u32>) -> Result<(), ReadError> {
        let number = self.number;
        let (cursors, labels) = self.outputs();
        labels[position]
            .finish(&mut targets()[position])
            .map_err(ReadError::Output)?;
        wait::restart_output(&mut cursors[position], number, rerun);
        Ok(())
    }
}

/// The standard output and error of this process.
fn targets() -> [Box<dyn Write>; 2] {
    [
        Box::new(ProgramOutput::new(io::stdout())),
        Box::new(ProgramOutput::new(io::stderr())),
    ]
}

fn lock(state: &Mutex<LiveState>) -> MutexGuard<'_, LiveState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
