//! `zg job set`.

use clap::Args;
use client::quantity::parse_duration_ms;
use client::report::Failure;
use client::request::{Begin, MemoryLimit};
use terminal::context::{CommandResult, Context};
use wire::change::JobStep;

use super::change::{change, to_change};
use crate::ui::jobs::Jobs;

/// Change the settings of jobs that have not ended
#[derive(Args)]
pub struct SetCommand {
    #[command(flatten)]
    jobs: Jobs,
    /// Priority among your own jobs; higher numbers run first
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Schedule the job before the jobs of all accounts (operators only)
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    urgent: Option<bool>,
    /// Run at most N chunks at once; 0 = no limit
    #[arg(short = 'j', long = "jobs", value_name = "N")]
    running_max: Option<u32>,
    /// Defer the start by a duration, e.g. 8h, or until a local time, e.g. 16:00; 0s = start now
    #[arg(long, value_name = "TIME")]
    begin: Option<Begin>,
    /// Maximum run time of a chunk, including running ones; 0s = no limit
    #[arg(short, long, value_name = "TIME", value_parser = parse_duration_ms)]
    time_limit: Option<u64>,
    /// Memory for each chunk that starts from now on, e.g. 4GiB
    #[arg(long, value_name = "SIZE")]
    mem: Option<MemoryLimit>,
}

impl SetCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self {
            jobs,
            priority,
            urgent,
            running_max,
            begin,
            time_limit,
            mem,
        } = self;
        let connection = &mut context.connect()?;
        let job = to_change(connection, &jobs.job)?;

        let now = connection.clock().wall();
        let mut changes = Vec::new();
        changes.extend(priority.map(JobStep::SetPriority));
        changes.extend(urgent.map(JobStep::SetUrgent));
        changes.extend(running_max.map(|max| JobStep::SetRunningMax((max > 0).then_some(max))));
        if let Some(begin) = begin {
            let at = begin.without_local_time()?.time(now)?;
            changes.push(JobStep::BeginAt((at > now).then_some(at)));
        }
        changes.extend(
            time_limit.map(|limit_ms| JobStep::SetTimeLimit((limit_ms > 0).then_some(limit_ms))),
        );
        changes.extend(mem.map(|memory| JobStep::SetMemory(memory.bytes())));

        if changes.is_empty() {
            return Err(Failure::usage("nothing to change")
                .hint("Use --priority, --urgent, --jobs, --begin, --time-limit or --mem"));
        }
        change(connection, &context.output, &job, &changes, "changed")
    }
}
