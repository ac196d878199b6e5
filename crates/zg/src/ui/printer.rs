//! Printing the output of a job's chunks while the job runs, for `zg run` and `zg submit --follow`.
//!
//! The output of a job with a single chunk is printed as it is written. If there are several, the
//! output of each is printed when that chunk ends.

use std::io::{self, IsTerminal, Write};

use clap::Args;
use client::escape::printable;
use client::explain::waiting::logged_reason;
use client::report::Failure;
use client::request::COMMON;
use client::{
    ClientError, Connection, JobDraft, LoadedTable, Patience, ReadError, ReadList, Streams,
    Submitted,
};
use submit::local::program;
use terminal::output::{Output, eprint};
use terminal::status_line::{self, ProgramOutput};
use wire::record::ChunkRecord;
use wire::{
    ArraySpec, Cause, ChunkRange, ChunkSet, ChunkState, Duration, ErrorCode, Instant, JobId,
};

use super::label::LineLabel;
use super::live::LiveOutput;
use super::progress::{self, JobBar, JobSummary};
use super::screen::TerminalMode;
use super::wait;

/// Maximum number of chunk records in one request.
const CHUNKS_PER_REQUEST: u32 = 1_000;
/// Interval at which the job's state is queried, even if no event arrives.
const STATE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval that replaces `STATE_INTERVAL` after events were missed.
const STATE_INTERVAL_AFTER_GAP: Duration = Duration::from_secs(1);
/// The interval that replaces `STATE_INTERVAL` while the program handles Ctrl-C.
const STATE_INTERVAL_WHILE_ENDING: Duration = Duration::from_millis(200);

const BAR_INTERVAL: Duration = Duration::from_millis(200);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args, Clone, Copy, Default)]
pub struct PrintOptions {
    /// Prefix each line of output with the row or number of its chunk
    #[arg(long)]
    pub label: bool,
    /// Print output in the order of the chunks
    #[arg(short, long, help_heading = COMMON)]
    pub keep_order: bool,
    /// True if the job is one of several.
    #[arg(skip)]
    is_stage: bool,
}

impl PrintOptions {
    pub fn of_stages(self, is_stage: bool) -> Self {
        Self { is_stage, ..self }
    }
}

pub struct Printer<'a> {
    pub connection: &'a mut Connection,
    pub submitted: Submitted,
    /// The name of the job, which messages show if it is one of several.
    name: String,
    /// The chunks of a stage that have the result of an earlier job.
    kept: ChunkSet,
    array: ArraySpec,
    pub chunk_count: u32,
    unprinted: ChunkSet,
    /// Set for a job with a single chunk.
    live: Option<LiveOutput>,
    /// False if standard output has the output of another attempt than the chunk's result.
    is_output_intact: bool,
    /// If set, `print_while` returns at this time, and calls `continues` more often.
    pub deadline: Option<Instant>,
    output: &'a Output,
    table: LoadedTable,
    options: PrintOptions,
    /// The chunks that have ended, but are held back until earlier chunks are printed.
    held: ChunkSet,
    bar: Option<JobBar>,
    has_shown_failure: bool,
    /// True once a canceled or aborted chunk has been named.
    has_shown_stop: bool,
    hold: wait::HoldNotice,
    pub summary: JobSummary,
    /// The message to print if a chunk's program is not found. It is printed only once.
    not_found: Option<String>,
    /// True if the program is a file of this machine that was not sent.
    has_unsent_program: bool,
    /// Why the first unsuccessful chunk did not finish.
    pub reason: Option<String>,
    /// Number of printed chunks that failed, or were canceled or aborted.
    pub unfinished: u32,
    /// The exit code of `zg`. For a single chunk, the chunk's exit code; otherwise 1 if any chunk
    /// did not finish.
    pub exit: u8,
}

impl<'a> Printer<'a> {
    pub fn new(
        connection: &'a mut Connection,
        streams: &Streams,
        submitted: Submitted,
        draft: JobDraft,
        table: LoadedTable,
        output: &'a Output,
        options: PrintOptions,
    ) -> Result<Self, ClientError> {
        let chunk_count = draft.chunk_count()?;
        let has_bar = chunk_count > 1 && progress::is_shown_with_output(output);
        status_line::erase();

        let has_checkpoints = draft.spec.outputs.checkpoint_ms.is_some();
        let name = printable(&draft.spec.name);
        let mut kept = ChunkSet::new();
        if options.is_stage && draft.spec.study.is_some() {
            let job = connection.job_by_id(submitted.job)?;
            for origin in connection.study_record(&job)?.origins.values() {
                kept.union_with(&origin.chunks);
            }
        }

        let may_be_old = !kept.is_empty() || options.is_stage && draft.spec.cache.is_some();
        let live = (chunk_count == 1 && !may_be_old).then(|| {
            let number = draft.spec.array.number(0);
            let label = LineLabel::new(options.label.then_some(&table), number)
                .of_stage(options.is_stage.then_some(&name));
            LiveOutput::start(
                streams.clone(),
                submitted.job,
                number,
                label,
                has_checkpoints,
                draft.spec.inputs.client_stdin.is_streamed(),
            )
        });

        Ok(Self {
            not_found: Some(program::not_found_reason(&draft)),
            has_unsent_program: program::is_unsent(&draft.spec.project),
            connection,
            submitted,
            name,
            kept,
            array: draft.spec.array,
            chunk_count,
            unprinted: ChunkSet::full(chunk_count),
            live,
            is_output_intact: true,
            deadline: None,
            output,
            table,
            options,
            held: ChunkSet::new(),
            bar: has_bar.then(JobBar::default),
            has_shown_failure: false,
            has_shown_stop: false,
            hold: wait::HoldNotice::default(),
            summary: JobSummary::default(),
            reason: None,
            unfinished: 0,
            exit: 0,
        })
    }

    /// Prints the output of all chunks. Returns when all have ended.
    ///
    /// Calls `continues` every few seconds, and returns early if it returns false.
    pub fn print_while(
        &mut self,
        mut continues: impl FnMut(&mut Connection) -> bool,
    ) -> Result<(), ReadError> {
        // If its dependencies have already ended, a job can end in the same log entry that accepts
        // it.
        let mut after = self.submitted.index - 1;
        let mut checked_at = self.connection.clock().now();
        let mut explain_at = Some(checked_at + wait::UNEXPLAINED_MAX);
        let mut check_at = checked_at;
        let mut draw_at = checked_at;

        while !self.unprinted.is_empty() {
            if let Some(bar) = self
                .bar
                .as_mut()
                .filter(|_| self.connection.clock().now() >= draw_at)
            {
                let job = self.connection.job_by_id(self.submitted.job)?;
                bar.show(self.connection, &job);
                draw_at = self.connection.clock().now() + BAR_INTERVAL;
            }

            let end = self
                .deadline
                .map(|_| self.connection.clock().now() + STATE_INTERVAL_WHILE_ENDING);
            let change = self.connection.watch_job(self.submitted.job, after, end)?;
            after = change.index;
            let record = change
                .record
                .filter(|chunk| chunk.state.is_terminal() && !self.unprinted.is_empty());
            match record {
                Some(chunk) => {
                    let mut list = self.list_outputs(std::slice::from_ref(&chunk));
                    self.take_chunk(&mut list, &chunk)?;
                }
                None => self.print_ended(&change.ended)?,
            }
            if change.is_gap {
                check_at = check_at.min(checked_at + STATE_INTERVAL_AFTER_GAP);
            }

            let now = self.connection.clock().now();
            if explain_at.take_if(|at| *at <= now).is_some() && !self.unprinted.is_empty() {
                wait::explain(self.connection, self.output, self.submitted.job)?;
            }
            if change.job_ended || now >= check_at || self.deadline.is_some() {
                self.print_missed()?;
                if self.deadline.is_some_and(|it| it <= now) || !continues(self.connection) {
                    break;
                }
                checked_at = now;
                check_at = now + STATE_INTERVAL;
            }

            self.live.as_ref().map_or(Ok(()), LiveOutput::check)?;
        }

        status_line::erase();
        Ok(())
    }

    /// True if the output of all chunks is printed.
    pub fn is_complete(&self) -> bool {
        self.unprinted.is_empty()
    }

    /// Returns the failure to report if a restart has left the wrong output in a file or pipe.
    pub fn output_failure(&self) -> Option<Failure> {
        if self.is_output_intact {
            return None;
        }

        let number = self.submitted.number;
        let message = format!(
            "job {number} was restarted, and the printed output is not the output of its last attempt"
        );
        let hint = format!("To get the right output: zg logs {number} --stdout");
        let failure = Failure::new(ErrorCode::OutputChanged, message).hint(hint);
        Some(failure.exit(self.exit.max(1)))
    }

    /// Prints changes that no event has reported: a hold, and chunks whose end events were missed.
    fn print_missed(&mut self) -> Result<(), ReadError> {
        if self.unprinted.is_empty() {
            return Ok(());
        }

        let record = self.connection.job_by_id(self.submitted.job)?;
        self.hold.update(self.connection, self.output, &record);

        let ended = record.counts.ended();
        // Compare the counts first: usually no event was missed, and listing all chunks is
        // expensive.
        if ended + self.unprinted.len() - self.held.len() > u64::from(self.chunk_count) {
            self.print_ended(&[ChunkRange::new(0, self.chunk_count)])?;
        }
        Ok(())
    }

    /// Prints the chunks of these ranges that have ended and are not printed yet, above the bar.
    fn print_ended(&mut self, ranges: &[ChunkRange]) -> Result<(), ReadError> {
        self.print_ranges(ranges)?;

        let first = self.unprinted.first();
        let ready = self.held.ranges().next();
        if let Some(ready) = ready.filter(|ready| Some(ready.first) == first) {
            self.held.remove(ready);
            self.print_ranges(&[ready])?;
        }

        if let Some(bar) = &self.bar {
            bar.redraw();
        }
        Ok(())
    }

    fn print_ranges(&mut self, ranges: &[ChunkRange]) -> Result<(), ReadError> {
        let mut wanted = ChunkSet::new();
        for range in ranges.iter().flat_map(|it| self.unprinted.ranges_in(*it)) {
            wanted.insert(range);
        }

        // One request covers all ranges that are near each other.
        while let Some(first) = wanted.first() {
            let reach = ChunkRange::new(first, CHUNKS_PER_REQUEST.min(u32::MAX - first));
            let end = wanted
                .ranges_in(reach)
                .last()
                .map_or(reach.end(), |it| it.end());
            let count = (end - u64::from(first)) as u32;
            let mut chunks = self
                .connection
                .chunks_from(self.submitted.job, first, count)?;

            let Some(last) = chunks.last() else { break };
            let answered = ChunkRange::new(first, last.chunk - first + 1);
            chunks.retain(|chunk| wanted.contains(chunk.chunk) && chunk.state.is_terminal());
            wanted.remove(answered);

            let mut list = self.list_outputs(&chunks);
            for chunk in &chunks {
                self.take_chunk(&mut list, chunk)?;
            }
        }
        Ok(())
    }

    fn list_outputs(&mut self, chunks: &[ChunkRecord]) -> ReadList {
        let bundles = chunks.iter().filter_map(|chunk| chunk.result?.bundle);
        let streams = bundles.flat_map(|bundle| [bundle.stdout(), bundle.stderr()]);
        self.connection.piece_list(streams.flatten())
    }

    /// Prints a chunk that has ended, unless it has to wait for its turn.
    fn take_chunk(&mut self, list: &mut ReadList, chunk: &ChunkRecord) -> Result<(), ReadError> {
        let range = ChunkRange::one(chunk.chunk);
        if !self.options.keep_order || self.unprinted.first() == Some(chunk.chunk) {
            self.unprinted.remove(range);
            self.held.remove(range);
            return self.print_chunk(list, chunk);
        }
        self.held.insert(range);
        if chunk.state == ChunkState::Failed
            && !std::mem::replace(&mut self.has_shown_failure, true)
        {
            let name = progress::chunk_name(&self.table, self.array.number(chunk.chunk));
            progress::show_failure(self.connection, self.output, &name, chunk);
        }
        Ok(())
    }

    /// The text before a message about a chunk, which says to which job of a graph it belongs.
    fn stage_prefix(&self) -> String {
        if self.options.is_stage && !self.name.is_empty() {
            format!("{}: ", self.name)
        } else {
            String::new()
        }
    }

    fn print_chunk(&mut self, list: &mut ReadList, chunk: &ChunkRecord) -> Result<(), ReadError> {
        let number = self.array.number(chunk.chunk);
        if let Some(live) = &self.live {
            self.is_output_intact = live.finish(self.connection, chunk)?;
        } else if let Some(bundle) = chunk.result.as_ref().and_then(|result| result.bundle) {
            // A pipeline does not repeat old logs. Redirected output is data, and stays complete.
            let is_reused = chunk.result.is_some_and(|result| result.is_reused());
            let is_new = !self.options.is_stage || !is_reused && !self.kept.contains(chunk.chunk);
            let stdout = bundle
                .stdout()
                .filter(|_| is_new || !io::stdout().is_terminal());
            let streams: [(_, &mut dyn Write); 2] = [
                (stdout, &mut ProgramOutput::new(io::stdout())),
                (
                    bundle.stderr().filter(|_| is_new),
                    &mut ProgramOutput::new(io::stderr()),
                ),
            ];
            for (address, to) in streams {
                let Some(address) = address else { continue };
                let mut label = LineLabel::new(self.options.label.then_some(&self.table), number)
                    .of_stage(self.options.is_stage.then_some(&self.name));
                self.connection
                    .read_piece(list, address, &mut label.writer(to))?;
                label.finish(to).map_err(ReadError::Output)?;
            }
        }

        self.summary.add(chunk);
        let exit = exit_code(chunk);
        let mut reason = failure_reason(chunk);
        if self.chunk_count == 1 && chunk.state == ChunkState::Aborted {
            let job = self.connection.job_by_id(self.submitted.job)?;
            reason = logged_reason(&job)
                .map(|why| format!("was aborted: {}", why.text))
                .or(reason);
        }
        // A worker on this machine has the file, but the job's user may not have access to it.
        let is_missing =
            is_not_found(chunk) || self.has_unsent_program && could_not_start(chunk, 126);
        let reason = reason.or_else(|| self.not_found.take_if(|_| is_missing));

        // Chunks are canceled and aborted by the thousand, and the summary counts them.
        let is_stopped = matches!(chunk.state, ChunkState::Canceled | ChunkState::Aborted);
        let is_repeated = is_stopped && std::mem::replace(&mut self.has_shown_stop, true);

        if let Some(reason) = &reason
            && !is_repeated
            && !self.output.is_json()
        {
            // In a graph, the number of a job's only chunk does not tell which job is meant.
            let subject = if self.chunk_count == 1 && chunk.state == ChunkState::Aborted {
                format!("job {}", self.submitted.number)
            } else {
                format!("chunk {}", progress::chunk_name(&self.table, number))
            };
            eprint(&format!("zg: {}{subject} {reason}\n", self.stage_prefix()));
        } else if chunk.state == ChunkState::Failed
            && self.chunk_count > 1
            && !self.has_shown_failure
        {
            self.output.note(&format!(
                "zg: {}chunk {} {}",
                self.stage_prefix(),
                progress::chunk_name(&self.table, number),
                progress::failure_text(chunk)
            ));
        }
        self.has_shown_failure |= chunk.state == ChunkState::Failed;

        if exit != 0 {
            let reason = reason.unwrap_or_else(|| format!("ended with exit code {exit}"));
            self.reason
                .get_or_insert_with(|| format!("chunk {number} {reason}"));
            self.unfinished += 1;
            self.exit = if self.chunk_count == 1 { exit } else { 1 };
        }
        Ok(())
    }
}

/// Cancels the jobs of submission `number` if the user pressed Ctrl-C or closed the output. After
/// any other error, they keep running. A closed pipe then ends this process, without a message.
pub fn stop(connection: &mut Connection, error: ReadError, number: u64, jobs: &[JobId]) -> Failure {
    TerminalMode::restore();
    let is_pipe_closed =
        matches!(&error, ReadError::Output(it) if it.kind() == io::ErrorKind::BrokenPipe);
    let failure = match error {
        ReadError::Client(error) if !matches!(error, ClientError::Interrupted) => {
            return error.into();
        }
        ReadError::Client(_) | ReadError::Output(_) => Failure::from(error),
    };

    connection.ignore_signals();
    connection.patience = Patience::None;
    connection.timeout = CANCEL_TIMEOUT;
    // Cancel the last job first. Otherwise, canceling a job could start one that waits for it to
    // end.
    let ranges: Vec<_> = jobs
        .iter()
        .rev()
        .map(|job| (*job, ChunkRange::new(0, u32::MAX)))
        .collect();
    match connection
        .cancel_each(&ranges)
        .map(|counts| counts.iter().sum::<u64>())
    {
        Ok(_) if is_pipe_closed => node::signal::end_by_broken_pipe(),
        Ok(0) => failure.hint(format!(
            "Job {number} had already ended. See: zg job info {number}"
        )),
        Ok(_) => failure.hint(format!("Job {number} was canceled")),
        Err(error) => failure.hint(format!(
            "Job {number} could not be canceled ({error}). Try: zg job cancel {number}"
        )),
    }
}

/// The exit code of the program, 128+N for signal N, or 1 if the program did not run to its end.
fn exit_code(chunk: &ChunkRecord) -> u8 {
    if chunk.state == ChunkState::Finished {
        return 0;
    }
    let Some(result) = chunk.result else { return 1 };
    match (result.exit_code, result.signal) {
        (Some(0) | None, None) => 1,
        (Some(code), None) => code,
        (_, Some(signal)) => 128u8.saturating_add(signal),
    }
}

/// True if the program was not found on the worker.
fn is_not_found(chunk: &ChunkRecord) -> bool {
    could_not_start(chunk, 127)
}

/// Returns true if the chunk got `exit_code` because its program could not start. A program that
/// itself exited with this code has a nonzero run time.
fn could_not_start(chunk: &ChunkRecord, exit_code: u8) -> bool {
    chunk
        .result
        .is_some_and(|result| result.exit_code == Some(exit_code) && result.duration_us == 0)
}

/// Describes why a chunk did not finish. Returns `None` if it finished, or if the program itself
/// failed and could print its own error.
fn failure_reason(chunk: &ChunkRecord) -> Option<String> {
    match chunk.state {
        ChunkState::Canceled | ChunkState::Aborted => return Some(format!("was {}", chunk.state)),
        ChunkState::Waiting | ChunkState::Running | ChunkState::Stopping | ChunkState::Finished => {
            return None;
        }
        ChunkState::Failed => {}
    }
    let signal = chunk.result.and_then(|result| result.signal);
    match (
        chunk.result.map_or(Cause::None, |result| result.cause),
        signal,
    ) {
        (Cause::Exit, None) => None,
        (Cause::Exit | Cause::Signal, Some(signal)) => {
            Some(format!("was killed by signal {signal}"))
        }
        _ => Some(progress::failure_text(chunk)),
    }
}

#[cfg(test)]
mod tests {
    use wire::result::ChunkResult;
    use wire::{Executor, SandboxLevel, WallTime};

    use super::*;

    fn ended(
        state: ChunkState,
        exit_code: Option<u8>,
        signal: Option<u8>,
        cause: Cause,
    ) -> ChunkRecord {
        let result = ChunkResult {
            started_at: Some(WallTime(1)),
            duration_us: 1,
            cpu_us: 1,
            max_rss_kib: 1,
            executor: Executor::Process,
            sandbox: SandboxLevel::None,
            exit_code,
            signal,
            cause,
            bundle: None,
            cache: None,
        };
        let node = None;
        let started_at = result.started_at;
        let finished_at = result.finished_at();
        ChunkRecord {
            chunk: 0,
            state,
            attempt: 1,
            failures: 0,
            stops: 0,
            members: Vec::new(),
            node,
            started_at,
            finished_at,
            result: Some(result),
            load: None,
        }
    }

    #[test]
    fn a_single_chunk_sets_the_exit_code() {
        let finished = ended(ChunkState::Finished, Some(0), None, Cause::None);
        assert_eq!((exit_code(&finished), failure_reason(&finished)), (0, None));
        let failed = ended(ChunkState::Failed, Some(127), None, Cause::Exit);
        assert_eq!((exit_code(&failed), failure_reason(&failed)), (127, None));
        assert!(!is_not_found(&failed), "it ran for a microsecond");
        let never_ran = failed.result.map(|result| ChunkResult {
            duration_us: 0,
            ..result
        });
        assert!(is_not_found(&ChunkRecord {
            result: never_ran,
            ..failed
        }));
        let killed = ended(ChunkState::Failed, None, Some(9), Cause::Signal);
        assert_eq!(
            (exit_code(&killed), failure_reason(&killed)),
            (137, Some("was killed by signal 9".into()))
        );
        let late = ended(ChunkState::Failed, None, Some(15), Cause::Timeout);
        assert_eq!(
            (exit_code(&late), failure_reason(&late)),
            (
                143,
                Some("reached its time limit (see --time-limit)".into())
            )
        );
        let missing = ended(ChunkState::Failed, Some(0), None, Cause::Policy);
        assert_eq!(
            (exit_code(&missing), failure_reason(&missing)),
            (
                1,
                Some("failed: an output is missing, or could not be kept".into())
            )
        );
        let canceled = ChunkRecord {
            result: None,
            ..ended(ChunkState::Canceled, None, None, Cause::None)
        };
        assert_eq!(
            (exit_code(&canceled), failure_reason(&canceled)),
            (1, Some("was canceled".into()))
        );
    }
}
