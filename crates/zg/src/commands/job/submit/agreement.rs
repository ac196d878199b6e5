//! `--agreement`: runs a job on the workers whose time was bought.

use clap::Args;
use client::report::Failure;
use client::{ClientError, Connection, GraphDraft, JobDraft, Submitted, escaped};
use ledger::Kind;
use submit::Caller;
use wire::record::JobRecord;
use wire::{Duration, ErrorCode};

use super::command_line::JobCommandLine;
use crate::commands::ledger::contracts::parse_name;
use crate::commands::ledger::contracts::signing_account::SigningAccount;
use crate::ui::json_text::plain;

/// Interval at which a waiting client checks whether its agreement has ended.
const SERVED_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Args, Default)]
pub struct AgreementOption {
    /// Run the job on the workers of an agreement; see `zg ledger market buy`
    #[arg(
        long,
        value_name = "ADDRESS",
        conflicts_with = "file",
        help_heading = "Payment and verification"
    )]
    agreement: Option<String>,
}

impl AgreementOption {
    /// Looks up the agreement, if one is given. Fails if it has ended, or if the key of its client
    /// is not on this machine.
    pub fn open(self, connection: &mut Connection) -> Result<Option<OpenAgreement>, Failure> {
        let Some(address) = self.agreement else {
            return Ok(None);
        };

        let found = connection
            .view(&format!("market/agreements/{}", escaped(&address)))?
            .body;
        if found["state"] == "SETTLED" {
            let message = format!("agreement {address} has ended");
            return Err(Failure::of_ledger("state_invalid", message)
                .hint("To buy time again: zg ledger market buy LENGTH VALUE"));
        }

        let name = parse_name(&plain(&found["client"]))?;
        let client = SigningAccount::open(connection, name)?;
        Ok(Some(OpenAgreement { address, client }))
    }
}

/// An agreement that has not ended, with the account that bought it.
pub struct OpenAgreement {
    pub address: String,
    client: SigningAccount,
}

impl OpenAgreement {
    /// Holds a job until it is attached, and returns its caller. Sellers can read everything that
    /// is sent with the job, so it gets only the files and environment variables that it names.
    pub fn adapt(job: &mut JobCommandLine) -> Caller {
        job.request.hold = true;
        Caller::Buyer
    }

    /// Submits a held job and attaches it to the agreement, whose workers then run it.
    pub fn submit(
        &self,
        connection: &mut Connection,
        graph: &GraphDraft,
    ) -> Result<Submitted, Failure> {
        let is_unpaid_only = |job: &JobDraft| job.spec.cache.is_some() || job.spec.has_objects();
        if graph.jobs.iter().any(is_unpaid_only) {
            return Err(Failure::usage(
                "a job with --agreement cannot use --cache, or a URL for each chunk",
            ));
        }

        if graph.jobs.iter().any(|job| job.spec.redundancy.is_some()) {
            let failure =
                Failure::usage("a job with --agreement has the redundancy of its agreement");
            return Err(failure
                .hint("To buy redundant runs: zg ledger market buy LENGTH VALUE --redundancy N"));
        }

        let submitted = connection.submit_graph(graph)?;
        self.attach(connection, submitted).map_err(|failure| {
            let number = submitted.number;
            failure.hint(format!(
                "Job {number} is held. To run it without the agreement: zg job release {number}"
            ))
        })?;
        Ok(submitted)
    }

    fn attach(&self, connection: &mut Connection, submitted: Submitted) -> Result<(), Failure> {
        let mut arguments = serde_json::Map::new();
        arguments.insert("agreement".into(), self.address.as_str().into());
        arguments.insert("job".into(), submitted.job.to_string().into());

        let reply = self.client.act(connection, Kind::AttachJob, arguments)?;
        reply.outcome?;
        Ok(())
    }
}

/// Waits until a job that runs on an agreement has ended. Fails if the agreement ends first.
pub fn wait_served(
    connection: &mut Connection,
    agreement: &str,
    submitted: Submitted,
) -> Result<JobRecord, Failure> {
    loop {
        let soon = connection.clock().now() + SERVED_INTERVAL;
        match connection.wait_job(submitted.job, Some(soon), |_, _| {}) {
            Err(ClientError::TimedOut { .. }) => check_served(connection, agreement, submitted)?,
            ended => return Ok(ended?),
        }
    }
}

/// Fails if the agreement has ended before its job.
pub fn check_served(
    connection: &mut Connection,
    agreement: &str,
    submitted: Submitted,
) -> Result<(), Failure> {
    let has_ended = connection
        .view(&format!("market/agreements/{}", escaped(agreement)))?
        .body["state"]
        == "SETTLED";
    // The last results may have ended both the job and the agreement.
    if !has_ended || connection.job_by_id(submitted.job)?.state.is_terminal() {
        return Ok(());
    }
    let number = submitted.number;
    let message = format!("the agreement ended before job {number} did; the job is now held");
    let hint = format!(
        "Buy time again, then: zg ledger market attach ADDRESS {number}. Or run it without an agreement: \
         zg job release {number}"
    );
    Err(Failure::new(ErrorCode::AgreementEnded, message).hint(hint))
}
