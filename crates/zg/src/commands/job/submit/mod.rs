//! `zg submit`: submits a job or a graph, and follows it if asked to.

pub mod agreement;
pub mod attend;
pub mod command_line;
pub mod deliveries;

use clap::Args;
use client::report::Failure;
use client::{Connection, GraphDraft};
use submit::Caller;
use submit::draft::Purpose;
use terminal::context::{CommandResult, Context};

use crate::help;
use crate::ui::stdin;
use agreement::{AgreementOption, OpenAgreement};
use attend::Attendance;
use command_line::JobCommandLine;

pub const EXAMPLES: &str = "\
Examples:
  zg submit --name sim --array 1-1000 -- ./simulate.sh
  zg submit --param lr=0.1,0.01 --param seed=1-10 -- python train.py --lr {lr} --seed {seed}
  zg submit --after sim --input job:sim:runs --get plots -- ./plot.sh runs
  zg submit --file graph.toml --wait";

/// Submit a job: an array of chunks that run the same command
#[derive(Args)]
#[command(after_help = EXAMPLES, mut_args = help::shorten)]
pub struct SubmitCommand {
    #[command(flatten)]
    pub job: JobCommandLine,
    #[command(flatten)]
    agreement: AgreementOption,
    /// Store the job's files and print its definition for --file or the REST API, without
    /// submitting it
    #[arg(long, conflicts_with_all = ["agreement", "resume", "dry_run", "wait", "follow", "get"])]
    #[arg(help_heading = attend::HEADING)]
    store_only: bool,
    #[command(flatten)]
    attendance: Attendance,
}

impl SubmitCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        self.job.check()?;
        self.attendance.check(false)?;
        if self.job.dry_run {
            return self.job.print_dry_run(context, Caller::Detached);
        }

        let mut connection = context.connect()?;
        let agreement = self.agreement.open(&mut connection)?;
        let caller = if agreement.is_some() {
            OpenAgreement::adapt(&mut self.job)
        } else {
            Caller::Detached
        };
        self.attendance.add_target(&mut self.job.request);
        let purpose = if self.store_only {
            Purpose::Print
        } else {
            Purpose::SubmitWithTrees
        };
        let mut prepared = self
            .job
            .prepare(&mut connection, caller, purpose, &context.output)?;

        if self.store_only {
            let [draft] = &prepared.graph.jobs[..] else {
                return Err(Failure::usage(
                    "--store-only takes a single job, but the file has several",
                ));
            };
            let definition = serde_json::Value::from(connection.request_for(draft).to_json());
            context.output.object(
                serde_json::json!({ "spec": definition, "notes": prepared.notes }),
                || format!("{definition:#}\n"),
            );
            return Ok(0);
        }

        stdin::withhold(&mut prepared.graph);
        let deliveries = self
            .attendance
            .deliveries(&mut connection, &context.output, &prepared)?;
        let submit = |connection: &mut Connection, graph: &GraphDraft| match &agreement {
            Some(agreement) => agreement.submit(connection, graph),
            None => Ok(connection.submit_graph(graph)?),
        };
        let submitted = prepared.trees.submit(
            &mut connection,
            &context.output,
            &mut prepared.graph,
            submit,
        )?;
        self.attendance.attend(
            &mut connection,
            &context.output,
            submitted,
            prepared,
            &deliveries,
            agreement.as_ref().map(|open| open.address.as_str()),
        )
    }
}
