//! `zg job logs`: prints the standard output and error of chunks, including running ones.

use std::io::{self, Write};

use clap::Args;
use client::escape::printable;
use client::jobs::selection::{parts_of, select_chunks};
use client::report::Failure;
use client::study::{SelectedRows, Versions};
use client::{
    ChunkSelector, Connection, FollowedOutput, LoadedTable, OutputCursor, ReadError, ReadList,
    ReadOutcome, RowSelector, Streams,
};
use submit::resume::record_output;
use terminal::context::{CommandResult, Context};
use terminal::job::survive_outages;
use terminal::output::eprint;
use wire::record::{ChunkRecord, JobRecord};
use wire::{ChunkState, ErrorCode, FileAddress, OutputStream};

use crate::ui::label::LineLabel;
use crate::ui::{tail, wait};

/// Number of chunks whose states `--follow` asks for at once.
const REFRESHED_COUNT: u32 = 256;

/// Print the output of chunks, including running ones
#[derive(Args)]
pub struct LogsCommand {
    /// A job or some of its chunks, e.g. 36, 36.1, 36.1-3, a name or NAME/lr=0.1
    #[arg(default_value = "last")]
    chunks: RowSelector,
    #[command(flatten)]
    options: LogOptions,
}

/// How the lines of one job are labeled.
struct Labels {
    /// `None` if lines get no labels.
    table: Option<LoadedTable>,
    stage: Option<String>,
}

impl LogsCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let options = self.options;

        let live = Streams::new(connection.cluster());
        let mut exit = 0;
        for part in select(connection, &self.chunks.0, options.label)? {
            let SelectedRows {
                job, mut chunks, ..
            } = part;
            record_output(job.job);
            let labels = Labels {
                table: options.label.then_some(part.table),
                stage: part.stage_directory.map(|_| printable(&job.name)),
            };
            if options.follow {
                survive_outages(connection, output, job.number);
            }

            let is_single = chunks.len() == 1;
            let mut rest = &mut chunks[..];
            loop {
                let stored_count = rest
                    .iter()
                    .take_while(|chunk| options.is_stored(chunk))
                    .count();
                let stored = rest.split_off_mut(..stored_count).expect("counted above");
                if !stored.is_empty() {
                    print_stored(connection, &job, stored, options, &labels)?;
                }
                let Some(chunk) = rest.split_off_first_mut() else {
                    break;
                };

                // A running chunk may be listed as waiting, because masters track only the first
                // thousand running ranges. So if only one chunk is selected, try to read its output
                // even if it is listed as waiting.
                if options.follow || is_single || chunk.state == ChunkState::Running {
                    let mut streams = options.streams(&labels, job.array.number(chunk.chunk));
                    let code = if options.follow {
                        follow(connection, &live, &job, chunk.chunk, &mut streams)?
                    } else {
                        print_running(connection, &job, chunk.chunk, &mut streams)?
                    };
                    exit = exit.max(code);
                    for PrintedStream { to, label, .. } in &mut streams {
                        label.finish(to).map_err(ReadError::Output)?;
                    }
                }

                if options.follow {
                    refresh(connection, &job, rest)?;
                }
            }
        }
        Ok(exit)
    }
}

/// Updates the first of these chunks, so that those which have ended meanwhile are read together.
fn refresh(
    connection: &mut Connection,
    job: &JobRecord,
    chunks: &mut [ChunkRecord],
) -> Result<(), Failure> {
    let Some(first) = chunks.first() else {
        return Ok(());
    };

    for record in connection.chunks_from(job.job, first.chunk, REFRESHED_COUNT)? {
        if let Ok(index) = chunks.binary_search_by_key(&record.chunk, |chunk| chunk.chunk) {
            chunks[index] = record;
        }
    }
    Ok(())
}

/// Returns the selected chunks. Their tables are read only if they are needed.
fn select(
    connection: &mut Connection,
    word: &str,
    needs_tables: bool,
) -> Result<Vec<SelectedRows>, Failure> {
    if let Some(rows) = connection.select_rows(word, Versions::Newest)? {
        return rows.into_rows();
    }

    let mut selector: ChunkSelector = word.parse()?;
    connection.settle_chunks(&mut selector)?;
    let found = if selector.chunks.is_none() && selector.state.is_none() {
        connection.job_or_graph(&selector.job)?
    } else {
        connection.job(&selector.job)?
    };

    let mut parts = Vec::new();
    for (job, stage_directory) in parts_of(connection, &found)? {
        let table = needs_tables
            .then(|| connection.table_of(&job))
            .transpose()?;
        parts.push(SelectedRows {
            chunks: select_chunks(connection, &job, &selector)?,
            table: table.unwrap_or_default(),
            job,
            is_left_out: false,
            stage_directory,
        });
    }
    Ok(parts)
}

#[derive(Args, Clone, Copy)]
pub struct LogOptions {
    /// Print only the standard output of the chunks [default: both streams, kept separate]
    #[arg(long, conflicts_with = "stderr")]
    stdout: bool,
    /// Print only the standard error of the chunks, and write it to standard output
    #[arg(long)]
    stderr: bool,
    /// Keep printing new output until all chunks have ended
    #[arg(short, long)]
    follow: bool,
    /// Print only the last N lines of each stream of each chunk; with --follow, begin there
    #[arg(long, value_name = "N")]
    tail: Option<usize>,
    /// Prefix each line with the row or number of its chunk
    #[arg(long)]
    label: bool,
    /// Print the output of this attempt [default: the last one]
    #[arg(
        long,
        value_name = "N",
        hide_short_help = true,
        conflicts_with = "follow"
    )]
    attempt: Option<u32>,
}

impl LogOptions {
    /// True if the wanted attempt of a chunk has ended.
    fn is_stored(self, chunk: &ChunkRecord) -> bool {
        chunk.state.is_terminal() || self.attempt.is_some_and(|attempt| attempt < chunk.attempt)
    }

    fn streams(self, labels: &Labels, number: u64) -> Vec<PrintedStream> {
        let printed = |stream, to| PrintedStream {
            stream,
            to,
            label: LineLabel::new(labels.table.as_ref(), number).of_stage(labels.stage.as_ref()),
            tail: self.tail,
            attempt: self.attempt,
        };
        let first = printed(
            if self.stderr {
                OutputStream::Error
            } else {
                OutputStream::Output
            },
            Box::new(io::stdout()),
        );
        let second = (!self.stdout && !self.stderr)
            .then(|| printed(OutputStream::Error, Box::new(io::stderr())));
        [first].into_iter().chain(second).collect()
    }
}

/// One stream of a chunk, and where it is printed.
struct PrintedStream {
    stream: OutputStream,
    to: Box<dyn Write>,
    label: LineLabel,
    /// The value of `--tail`.
    tail: Option<usize>,
    /// The value of `--attempt`.
    attempt: Option<u32>,
}

impl PrintedStream {
    fn cursor(&self, job: &JobRecord, chunk: u32) -> OutputCursor {
        OutputCursor::new(job.job, chunk, self.stream, 0).of_attempt(self.attempt)
    }

    /// Prints the last `count` lines that a running chunk has written. Returns the position after
    /// them, and the outcome of the read.
    fn print_tail(
        &mut self,
        connection: &mut Connection,
        job: &JobRecord,
        chunk: u32,
        count: usize,
    ) -> Result<(OutputCursor, ReadOutcome), ReadError> {
        let mut last_read = None;
        let lines = tail::last_lines(count, |size| {
            loop {
                let mut cursor = self.cursor(job, chunk).tail(size);
                let mut bytes = Vec::new();
                let outcome = connection.read_output(&mut cursor, &mut bytes)?;
                if !matches!(outcome, ReadOutcome::Changed { .. }) {
                    last_read = Some((cursor, outcome));
                    return Ok::<_, ReadError>(bytes);
                }
            }
        })?;

        let mut to = self.label.writer(&mut self.to);
        to.write_all(&lines).map_err(ReadError::Output)?;
        Ok(last_read.expect("the stream was read"))
    }
}

fn print_stored(
    connection: &mut Connection,
    job: &JobRecord,
    chunks: &[ChunkRecord],
    options: LogOptions,
    labels: &Labels,
) -> Result<(), Failure> {
    let runs = connection.attempts_of(job.job, chunks, options.attempt)?;
    let address = |run: &ChunkRecord, stream| run.result?.bundle?.stream(stream);

    let streams = options.streams(labels, job.array.number(0));
    let mut pieces = Vec::new();
    for run in runs.iter().flatten() {
        pieces.extend(streams.iter().filter_map(|it| address(run, it.stream)));
    }
    if options.tail.is_some() {
        pieces = Vec::from_iter(pieces.iter().filter_map(|it| it.last(tail::FIRST_SIZE)));
    }
    let mut list = connection.piece_list(pieces);

    for (chunk, run) in chunks.iter().zip(&runs) {
        let number = job.array.number(chunk.chunk);
        if let (None, Some(attempt)) = (run, options.attempt) {
            let message = format!("attempt {attempt} of chunk {number} left no output");
            return Err(Failure::new(ErrorCode::NotFound, message)
                .hint(format!("See: zg chunk info {}.{number}", job.number)));
        }

        for PrintedStream {
            stream,
            to,
            label,
            tail,
            ..
        } in &mut options.streams(labels, number)
        {
            if let Some(address) = run.as_ref().and_then(|run| address(run, *stream)) {
                print_piece(connection, &mut list, address, *tail, &mut label.writer(to))?;
            }
            label.finish(to).map_err(ReadError::Output)?;
        }
    }
    Ok(())
}

/// Prints a stored stream, or its last `count` lines.
fn print_piece(
    connection: &mut Connection,
    list: &mut ReadList,
    address: FileAddress,
    count: Option<usize>,
    to: &mut dyn Write,
) -> Result<(), ReadError> {
    let Some(count) = count else {
        return connection.read_piece(list, address, to).map(drop);
    };

    let lines = tail::last_lines(count, |size| {
        let mut bytes = Vec::new();
        if let Some(end) = address.last(size) {
            connection.read_piece(list, end, &mut bytes)?;
        }
        Ok::<_, ReadError>(bytes)
    })?;
    to.write_all(&lines).map_err(ReadError::Output)
}

/// Prints the output so far.
fn print_running(
    connection: &mut Connection,
    job: &JobRecord,
    chunk: u32,
    streams: &mut [PrintedStream],
) -> CommandResult {
    let number = job.array.number(chunk);
    for printed in streams {
        let mut cursor = printed.cursor(job, chunk);
        loop {
            let outcome = match printed.tail {
                Some(count) => printed.print_tail(connection, job, chunk, count)?.1,
                None => {
                    let mut to = printed.label.writer(&mut printed.to);
                    connection.read_output(&mut cursor, &mut to)?
                }
            };

            match outcome {
                ReadOutcome::Changed { rerun } => {
                    let PrintedStream { to, label, .. } = printed;
                    label.finish(to).map_err(ReadError::Output)?;
                    wait::restart_output(&mut cursor, number, rerun);
                }
                ReadOutcome::NoAnswer => {
                    eprint(&format!(
                        "zg: chunk {number} is running, but its worker does not respond\n"
                    ));
                    return Ok(1);
                }
                ReadOutcome::Ended(_) | ReadOutcome::Partial | ReadOutcome::UpToDate => break,
            }
        }
    }
    Ok(0)
}

/// Prints the output until the chunk ends.
fn follow(
    connection: &mut Connection,
    streams: &Streams,
    job: &JobRecord,
    chunk: u32,
    printed: &mut [PrintedStream],
) -> CommandResult {
    let mut cursors = Vec::new();
    for stream in printed.iter_mut() {
        cursors.push(match stream.tail {
            Some(count) => stream.print_tail(connection, job, chunk, count)?.0,
            None => stream.cursor(job, chunk),
        });
    }

    loop {
        let mut writers: Vec<_> = printed
            .iter_mut()
            .map(|it| it.label.writer(&mut it.to))
            .collect();
        let mut outputs = Vec::new();
        for (cursor, to) in cursors.iter_mut().zip(&mut writers) {
            outputs.push(FollowedOutput { cursor, to });
        }

        let (ReadOutcome::Changed { rerun }, position) =
            connection.follow_output(streams, &mut outputs)?
        else {
            return Ok(0);
        };
        drop(writers);
        let PrintedStream { to, label, .. } = &mut printed[position];
        label.finish(to).map_err(ReadError::Output)?;
        wait::restart_output(&mut cursors[position], job.array.number(chunk), rerun);
    }
}
