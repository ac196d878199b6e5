//! `zg job resubmit`.

use clap::Args;
use client::jobs::selection::select_chunks;
use client::quantity::parse_duration_ms;
use client::report::Failure;
use client::request::MemoryLimit;
use client::{ChunkSelector, Connection, GraphDraft, Rerun};
use submit::environment::consent;
use submit::workspace::{UserRules, complete_environments};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::ChunkState;

use super::submit::attend::Attendance;

/// Submit a job, or some of its chunks, again as a new job
///
/// The new job has the same command, options and stored files, and its chunks have the same numbers
/// and rows. It keeps the same owner, even if an operator resubmits it. It starts immediately, even
/// if the old job was held or had dependencies.
///
/// If the job has --checkpoint, its unfinished chunks continue from their last checkpoints.
///
/// With 36.failed, the new job also takes over the results of the finished chunks. To rerun the
/// failed chunks with changed files, repeat the original command with --resume instead.
#[derive(Args)]
pub struct ResubmitCommand {
    /// A job or some of its chunks, e.g. 36, 36.failed or 36.1-3
    chunks: ChunkSelector,
    /// Also resubmit the owner's jobs that were aborted because of this job
    #[arg(long)]
    with_dependents: bool,
    /// New maximum run time of a chunk; 0s = no limit
    #[arg(short, long, value_name = "TIME", value_parser = parse_duration_ms)]
    time_limit: Option<u64>,
    /// New memory per chunk, e.g. 8GiB
    #[arg(long, value_name = "SIZE")]
    mem: Option<MemoryLimit>,
    #[command(flatten)]
    attendance: Attendance,
}

impl ResubmitCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        connection.settle_to_change(&mut self.chunks)?;
        let output = &context.output;
        let Self {
            chunks,
            with_dependents,
            time_limit,
            mem,
            attendance,
        } = self;

        attendance.check(false)?;
        let mut graph = again(connection, output, &chunks, with_dependents)?;

        let rules = UserRules::of_cluster(&connection.cluster().dir)?;
        for spec in graph.jobs.iter_mut().map(|job| &mut job.spec) {
            if consent::is_allowed(&rules, spec)? {
                spec.requirements.computer = None;
            }
        }

        let limits = &mut graph.jobs[0].spec.limits;
        if let Some(milliseconds) = time_limit {
            limits.time_limit_ms = (milliseconds > 0).then_some(milliseconds);
        }
        if let Some(mem) = mem {
            limits.memory = Some(mem.bytes());
        }
        attendance.submit(connection, output, graph)
    }
}

/// Builds the jobs that `zg job resubmit` submits.
fn again(
    connection: &mut Connection,
    output: &Output,
    selector: &ChunkSelector,
    with_dependents: bool,
) -> Result<GraphDraft, Failure> {
    let job = connection.job(&selector.job)?;
    let is_whole = selector.chunks.is_none() && selector.state.is_none();
    let chunks = if is_whole {
        Vec::new()
    } else {
        select_chunks(connection, &job, selector)?
    };
    let chunks: Vec<u32> = chunks.iter().map(|chunk| chunk.chunk).collect();
    let rerun = match selector.state {
        _ if is_whole => Rerun::All,
        None | Some(ChunkState::Finished) => Rerun::Only(&chunks),
        Some(_) => Rerun::Repair(&chunks),
    };
    let mut graph = connection.again(&job, rerun, with_dependents)?;
    complete_environments(connection, job.job, &mut graph.jobs[0])?;

    if graph.jobs[0].spec.rerun_of.is_some() {
        output.note(&format!("zg: the new job belongs to {}", job.owner));
    }

    let number = job.number;
    let others = job.counts.total() - job.counts.finished;
    if matches!(rerun, Rerun::Repair(_)) {
        output.note(&format!(
            "zg: this uses the stored files of job {number}; to use changed files, repeat the original command with --resume"
        ));
        match connection.can_resume(&job, &graph.jobs[0])? {
            Err(why) if graph.resumed.is_empty() => output.note(&format!(
                "zg: the new job will not include the other results of job {number}: {why}"
            )),
            _ if others > chunks.len() as u64 => {
                output.note("zg: its other unfinished chunks do not run, and count as canceled")
            }
            _ => {}
        }
    }
    Ok(graph)
}
