//! `zg ledger market meet`: the client and the workers of an agreement exchange their endpoints
//! (ledger-rules.md, "Mailbox").
//!
//! At first they have only each other's public keys, so they exchange encrypted letters through the
//! masters. Letters can be lost. The client repeats its requests until every worker has answered. A
//! worker that receives no request answers anyway.

use client::report::Failure;
use client::{Connection, escaped};
use ledger::{Kind, Name};
use serde_json::{Map, Value, json};
use terminal::context::{CommandResult, Context};
use wire::{Duration, ErrorCode};

use super::letter::LetterText;
use super::signing_account::SigningAccount;
use crate::ui::json_text::{self, plain};

/// Interval for polling the ledger, which adds at most one block per second.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of times that a worker polls for its client's request.
const REQUEST_POLLS_MAX: u32 = 10;
/// Maximum number of times that a client polls for the endpoints of its workers.
const ANSWER_POLLS_MAX: u32 = 30;

pub fn meet(context: &Context, name: Name, arguments: &Map<String, Value>) -> CommandResult {
    let mut connection = context.connect()?;
    // This command may run for a long time, so a short outage of the cluster must not end it.
    connection.query_timeout = connection.timeout;
    let account = SigningAccount::open(&mut connection, name)?;
    let agreement = arguments.get("agreement").map(plain);
    match (arguments.get("endpoint"), agreement) {
        (Some(endpoint), agreement) => serve(context, &mut connection, &account, agreement, &plain(endpoint)),
        (None, Some(agreement)) => find_workers(context, &mut connection, &account, &agreement),
        (None, None) => Err(Failure::usage("AGREEMENT or --endpoint is required").hint(
            "As a client, name an agreement (see: zg ledger market agreements); as a worker, pass your endpoint: --endpoint",
        )),
    }
}

fn agreement_view(connection: &mut Connection, agreement: &str) -> Result<Value, Failure> {
    Ok(connection
        .view(&format!("market/agreements/{}", escaped(agreement)))?
        .body)
}

fn workers(agreement: &Value) -> &[Value] {
    agreement["workers"].as_array().map_or(&[], Vec::as_slice)
}

/// The letters that request the endpoints of all workers of an agreement.
pub fn endpoint_requests(
    connection: &mut Connection,
    account: &SigningAccount,
    agreement: &str,
) -> Result<Vec<Vec<u8>>, Failure> {
    let cluster = connection.ledger_uuid()?;
    let view = agreement_view(connection, agreement)?;
    let request = |worker: &Value| {
        account.letter(
            cluster,
            &plain(&worker["pubkey"]),
            agreement,
            LetterText::EndpointRequest,
        )
    };
    workers(&view).iter().map(request).collect()
}

/// Sends letters. A letter that is refused because its recipient's mailbox is full counts as lost.
pub fn send(connection: &mut Connection, letters: &[Vec<u8>]) -> Result<(), Failure> {
    for letter in letters {
        connection.command(letter)?;
    }
    Ok(())
}

/// Waits until every worker has answered or the deadline has passed, and prints their endpoints.
fn find_workers(
    context: &Context,
    connection: &mut Connection,
    account: &SigningAccount,
    agreement: &str,
) -> CommandResult {
    let mut view = agreement_view(connection, agreement)?;
    let client = plain(&view["client"]);
    if client != account.name.to_string() {
        let message = format!(
            "this agreement belongs to {client}, not to {}",
            account.name
        );
        return Err(Failure::new(ErrorCode::NotAuthorized, message)
            .hint(format!("Sign as its client: --as {client}")));
    }

    let is_waiting = |view: &Value| {
        view["state"] != "SETTLED" && workers(view).iter().any(|it| it["endpoint"] == "")
    };
    if is_waiting(&view) {
        let missing = workers(&view)
            .iter()
            .filter(|it| it["endpoint"] == "")
            .map(|it| plain(&it["account"]));
        let missing = missing.collect::<Vec<_>>().join(", ");
        context.output.note(&format!(
            "waiting for {missing} to run: zg ledger market meet --endpoint tcp://ADDRESS"
        ));
        let requests = endpoint_requests(connection, account, agreement)?;
        for _ in 0..ANSWER_POLLS_MAX {
            send(connection, &requests)?;
            std::thread::sleep(POLL_INTERVAL);
            view = agreement_view(connection, agreement)?;
            if !is_waiting(&view) {
                break;
            }
        }
    }

    let letters = account.letters(connection, agreement)?;
    let endpoint = |worker: &Value| {
        let answers = letters
            .iter()
            .rev()
            .filter(|letter| worker["account"] == letter.from.as_str());
        let answers = answers.filter_map(|letter| match letter.text()? {
            LetterText::Endpoint(endpoint) => Some(endpoint),
            LetterText::EndpointRequest => None,
        });
        // Letters expire, so fall back to the endpoint in the worker's acknowledgement, which is
        // empty if the worker never answered.
        let endpoint = answers
            .chain(worker["endpoint"].as_str())
            .find(|endpoint| !endpoint.is_empty());
        json!({ "account": worker["account"], "endpoint": endpoint })
    };
    let endpoints: Vec<Value> = workers(&view).iter().map(endpoint).collect();

    context
        .output
        .value("workers", endpoints.clone().into(), || {
            json_text::table(&context.output, &["account", "endpoint"], &endpoints)
        });
    Ok(endpoints
        .iter()
        .all(|worker| worker["endpoint"].is_null())
        .into())
}

/// Waits for a client, sends it the endpoint of this worker, and acknowledges the agreement.
fn serve(
    context: &Context,
    connection: &mut Connection,
    account: &SigningAccount,
    agreement: Option<String>,
    endpoint: &str,
) -> CommandResult {
    let agreement = agreement.map_or_else(|| wait_for_agreement(connection, account.name), Ok)?;
    let mut view = agreement_view(connection, &agreement)?;
    let client = plain(&view["client"]);
    for _ in 0..REQUEST_POLLS_MAX {
        let letters = account.letters(connection, &agreement)?;
        let is_request = |text| text == Some(LetterText::EndpointRequest);
        let is_requested = letters
            .iter()
            .any(|letter| letter.from == client && is_request(letter.text()));
        if is_requested || !can_answer(&view, account.name) {
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
        view = agreement_view(connection, &agreement)?;
    }

    let cluster = connection.ledger_uuid()?;
    let pubkey = plain(&view["client_pubkey"]);
    let answer = account.letter(cluster, &pubkey, &agreement, LetterText::Endpoint(endpoint))?;
    send(connection, &[answer])?;
    let port = endpoint
        .rsplit(':')
        .next()
        .and_then(|port| port.parse::<u16>().ok())
        .unwrap_or(0);
    let arguments =
        json!({ "agreement": agreement, "endpoint": endpoint, "dtport": port, "port": port });
    let arguments = arguments.as_object().cloned().unwrap_or_default();
    account
        .act(connection, Kind::Acknowledge, arguments)?
        .outcome?;
    let value = json!({ "address": agreement, "client": client, "endpoint": endpoint });
    context.output.value("agreement", value, || {
        format!(
            "{} serves {client} at {endpoint}, agreement {agreement}",
            account.name
        )
    });
    Ok(0)
}

/// Waits until a client has bought this worker's time, and returns the agreement.
fn wait_for_agreement(connection: &mut Connection, worker: Name) -> Result<String, Failure> {
    loop {
        let offer = connection.view(&format!("market/workers/{worker}"))?.body;
        if let Some(agreement) = offer["agreement"].as_str()
            && can_answer(&agreement_view(connection, agreement)?, worker)
        {
            return Ok(agreement.to_owned());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// True if the worker has not sent its endpoint yet, and the agreement is not settled.
fn can_answer(agreement: &Value, worker: Name) -> bool {
    let is_open =
        |assigned: &Value| assigned["account"] == worker.to_string() && assigned["endpoint"] == "";
    agreement["state"] != "SETTLED" && workers(agreement).iter().any(is_open)
}
