//! `zg submit`: submits a job or a graph, and follows it if asked to.

mod agreement;
pub mod attend;
pub mod command_line;

use clap::Args;
use client::JobDraft;
use client::report::Failure;
use submit::draft::{self, Defaults};
use terminal::context::{CommandResult, Context};

use crate::help;
use agreement::{attach, client_of};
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
    /// Run the job on the workers of an agreement; see `zg ledger market buy`
    #[arg(
        long,
        value_name = "ADDRESS",
        conflicts_with = "file",
        help_heading = "Payment and verification"
    )]
    agreement: Option<String>,
    /// Store the job's files and print its definition, for --file or the REST API; submit nothing
    #[arg(long, conflicts_with_all = ["agreement", "resume", "dry_run", "wait", "follow", "get", "put"])]
    #[arg(help_heading = "Command and environment")]
    store_only: bool,
    #[command(flatten)]
    attendance: Attendance,
}

impl SubmitCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        self.job.check()?;
        self.attendance.check(false)?;
        if self.job.dry_run {
            return self.job.print_commands(&context.output);
        }

        let mut connection = context.connect()?;
        let agreement = self.agreement.as_deref();
        let client = agreement
            .map(|agreement| client_of(&mut connection, agreement))
            .transpose()?;
        self.job.request.hold |= client.is_some();
        let defaults = if client.is_some() {
            Defaults::Nothing
        } else {
            Defaults::Project
        };
        let prepared = self
            .job
            .prepare(&mut connection, defaults, &context.output)?;

        if self.store_only {
            let [draft] = &prepared.graph.jobs[..] else {
                return Err(Failure::usage(
                    "--store-only takes a single job, but the file has several",
                ));
            };
            let definition = serde_json::Value::from(connection.request_for(draft).to_json());
            let notes: Vec<&String> = prepared
                .advice
                .iter()
                .filter(|line| *line != draft::NO_FOLDER)
                .collect();
            context.output.object(
                serde_json::json!({ "spec": definition, "notes": notes }),
                || format!("{definition:#}\n"),
            );
            return Ok(0);
        }

        self.attendance.check_jobs(&prepared.graph)?;
        let is_unpaid_only = |job: &JobDraft| {
            job.spec.cache.is_some() || !job.spec.project.object_columns.is_empty()
        };
        if agreement.is_some() && prepared.graph.jobs.iter().any(is_unpaid_only) {
            return Err(Failure::usage(
                "a job with --agreement cannot use --cache, or --each-file with a URL",
            ));
        }

        let submitted = connection.submit_graph(&prepared.graph)?;
        if let Some((client, agreement)) = client.zip(agreement) {
            attach(&mut connection, &client, agreement, submitted)?;
        }
        self.attendance.attend(
            &mut connection,
            &context.output,
            submitted,
            prepared,
            agreement,
        )
    }
}
