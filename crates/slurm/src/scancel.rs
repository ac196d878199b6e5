//! `scancel`: cancels jobs, or sends them a signal.

use std::cmp::Reverse;
use std::ffi::OsString;

use clap::Parser;
use client::report::Failure;
use client::request::signal_number;
use client::{ClientError, Connection};
use terminal::context::CommandResult;
use terminal::output::eprint;
use wire::record::ChunkRecord;
use wire::{ChunkRange, ErrorCode, JobId, SignalTarget};

use crate::Context;
use crate::choice::{Choice, check_cluster, parsed};
use crate::id::SlurmId;
use crate::row::{Row, RowFilter};
use crate::state::{PENDING, RUNNING, parse_states};

/// The only signal with which Slurm cancels a job. Any other signal is delivered, and the job may
/// continue.
const CANCELING_SIGNAL: [&str; 2] = ["KILL", "9"];

/// Cancel jobs, or send them a signal
#[derive(Parser)]
#[command(
    name = "scancel",
    no_binary_name = true,
    disable_help_flag = true,
    infer_long_args = true
)]
pub struct ScancelCommand {
    #[command(flatten)]
    choice: Choice,
    /// Send this signal to the steps of the jobs, instead of canceling them
    #[arg(short, long)]
    signal: Option<String>,
    /// Signal only the script
    #[arg(short, long)]
    batch: bool,
    /// Signal the script and all processes that it has started
    #[arg(short, long)]
    full: bool,
    #[arg(short = 'Q', long = "quiet")]
    quiet: bool,
    ids: Vec<String>,
}

impl ScancelCommand {
    /// Returns the signal to send, or `None` if the jobs are to be canceled.
    fn signal_to_send(&self) -> Result<Option<u8>, Failure> {
        let Some(name) = &self.signal else {
            return Ok(None);
        };
        if CANCELING_SIGNAL.contains(&name.to_uppercase().trim_start_matches("SIG")) {
            return Ok(None);
        }

        let Some(number) = signal_number(name) else {
            let message = format!("--signal {name} is not supported, so nothing was done");
            return Err(Failure::usage(message)
                .hint("Use a signal that a program can handle, such as USR1 or TERM"));
        };
        Ok(Some(number))
    }
}

pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
    let command = parsed::<ScancelCommand>(words)?;
    let signal = command.signal_to_send()?;
    command.choice.check_exact(&command.ids)?;
    let mut ids = command.choice.ids(&command.ids)?;
    let states = command
        .choice
        .states
        .as_deref()
        .map(parse_states)
        .transpose()?;
    if ids.is_empty() && !command.choice.is_narrow() && states.is_none() {
        return Err(Failure::usage("no job identification provided")
            .hint("E.g. scancel 12, or scancel --me"));
    }

    let mut connection = context.connect()?;
    if let Some(signal) = signal {
        return send_signal(&mut connection, &command, ids, signal);
    }

    // The newest jobs are canceled first. Otherwise, canceling a job could start a later job that
    // waits for it with `afterany` or `afternotok`.
    let mut exit = 0;
    if states.is_none() && !command.choice.is_narrow() {
        check_cluster(command.choice.clusters.as_deref())?;
        for id in &mut ids {
            id.resolve(&mut connection)?;
        }
        ids.sort_by_key(|id| Reverse(id.job));

        for id in &ids {
            if !cancel(&mut connection, id)? {
                exit = 1;
                if !command.quiet {
                    eprint(&format!(
                        "scancel: error: Kill job error on job id {}: Invalid job id specified\n",
                        id.job
                    ));
                }
            }
        }
        return Ok(exit);
    }

    let jobs = command.choice.jobs(&mut connection, &mut ids, false)?;
    let states = states.unwrap_or(vec![PENDING, RUNNING]);
    let mut rows = command.choice.rows(
        &mut connection,
        jobs,
        &RowFilter {
            ids,
            states,
            each: true,
        },
    )?;
    rows.sort_by_key(|row| Reverse(row.job.number));
    let ranges: Vec<(JobId, ChunkRange)> =
        rows.iter().map(|row| (row.job.job, row.range())).collect();
    connection.cancel_each(&ranges)?;
    Ok(exit)
}

fn send_signal(
    connection: &mut Connection,
    command: &ScancelCommand,
    mut ids: Vec<SlurmId>,
    signal: u8,
) -> CommandResult {
    let target = match (command.full, command.batch) {
        (true, _) => SignalTarget::All,
        (false, true) => SignalTarget::Program,
        (false, false) => SignalTarget::Steps,
    };

    let jobs = command.choice.jobs(connection, &mut ids, false)?;
    let states = command
        .choice
        .states
        .as_deref()
        .map_or(Ok(vec![PENDING, RUNNING]), parse_states)?;
    let rows = command.choice.rows(
        connection,
        jobs,
        &RowFilter {
            ids: ids.clone(),
            states,
            each: true,
        },
    )?;

    let mut reached = Vec::new();
    for rows in rows.chunk_by(|one, other| one.job.job == other.job.job) {
        let job = &rows[0].job;
        let selected: std::collections::BTreeSet<Option<u64>> =
            rows.iter().map(Row::element).collect();
        let is_selected = |chunk: &ChunkRecord| {
            selected.contains(&None) || selected.contains(&Some(job.array.number(chunk.chunk)))
        };
        let chunks: Vec<ChunkRecord> = connection
            .chunks(job.job)?
            .into_iter()
            .filter(is_selected)
            .collect();

        // The command of a job that `srun` has submitted is its step.
        let is_step = target == SignalTarget::Steps
            && connection
                .definition(job)?
                .spec
                .command
                .environment
                .contains_key(&b"SLURM_STEP_ID"[..]);
        if connection.signal(
            job.job,
            &chunks,
            signal,
            if is_step { SignalTarget::All } else { target },
        )? > 0
        {
            reached.push(job.number);
        }
    }

    match ids.iter().find(|id| !reached.contains(&id.job)) {
        Some(id) => Err(Failure::new(
            ErrorCode::NotRunning,
            format!("job {} is not running, so no signal was sent", id.job),
        )),
        None => Ok(0),
    }
}

/// Cancels a job or some elements. Returns false if there is no such job.
fn cancel(connection: &mut Connection, id: &SlurmId) -> Result<bool, Failure> {
    let job = match connection.job_or_graph(&id.job.to_string()) {
        Ok(job) => job,
        Err(
            ClientError::NotFound(_)
            | ClientError::Refused {
                code: ErrorCode::UnknownJob,
                ..
            },
        ) => return Ok(false),
        Err(error) => return Err(error.into()),
    };

    let mut ranges = Vec::new();
    match &id.elements {
        None => ranges.push((job.job, ChunkRange::new(0, u32::MAX))),
        Some(elements) => {
            let numbers = (0..elements.count() as u32).map(|at| elements.number(at));
            let chunks = numbers.filter_map(|number| job.array.index(number));
            ranges.extend(chunks.map(|chunk| (job.job, ChunkRange::one(chunk))));
        }
    }
    connection.cancel_each(&ranges)?;
    Ok(!ranges.is_empty())
}
