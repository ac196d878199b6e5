//! `--agreement`: runs a job on the workers whose time was bought.

use client::report::Failure;
use client::{ClientError, Connection, Submitted, escaped};
use ledger::Kind;
use wire::record::JobRecord;
use wire::{Duration, ErrorCode};

use crate::commands::ledger::contracts::parse_name;
use crate::commands::ledger::contracts::signing_account::SigningAccount;
use crate::ui::json_text::plain;

/// Interval at which a waiting client checks whether its agreement has ended.
const SERVED_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the account that bought an agreement. Fails if its key is not on this machine.
pub fn client_of(connection: &mut Connection, agreement: &str) -> Result<SigningAccount, Failure> {
    let found = connection
        .view(&format!("market/agreements/{}", escaped(agreement)))?
        .body;
    if found["state"] == "SETTLED" {
        let message = format!("agreement {agreement} has ended");
        return Err(Failure::of_ledger("state_invalid", message)
            .hint("To buy time again: zg ledger market buy"));
    }
    let name = parse_name(&plain(&found["client"]))?;
    SigningAccount::open(connection, name)
}

/// Attaches a held job to an agreement, whose workers then run it.
pub fn attach(
    connection: &mut Connection,
    client: &SigningAccount,
    agreement: &str,
    submitted: Submitted,
) -> Result<(), Failure> {
    let arguments = [
        ("agreement", agreement.to_owned()),
        ("job", submitted.job.to_string()),
    ];
    let arguments = arguments
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value.into()))
        .collect();
    let attached = client
        .act(connection, Kind::AttachJob, arguments)
        .and_then(|reply| Ok(reply.outcome?));
    attached.map(drop).map_err(|failure| {
        let number = submitted.number;
        failure.hint(format!(
            "Job {number} is held. To run it without the agreement: zg job release {number}"
        ))
    })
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
