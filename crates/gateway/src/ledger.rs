//! The ledger over HTTP (ledger-rules.md, "REST").
//!
//! Reads return the masters' views unchanged. Commands are signed by the client: the gateway has no
//! user's key, it only assembles the signed bytes from the parts of the request, and the masters
//! verify the signature.

use std::sync::LazyLock;

use axum::http::{Method, StatusCode};
use axum::response::IntoResponse;
use client::Connection;
use ledger::action::{self, text};
use ledger::mailbox::Draft;
use ledger::view::{
    AccountJson, AgreementJson, BalanceJson, ContributionJson, CurrencyJson, EarningsJson,
    LedgerJson, LetterJson, OfferJson, PaymentJson, QuoteJson, RecordedWorkJson, RegistryJson,
    ResearchProtocolJson, ReservationJson, ShardsJson, StatementJson, WorkloadJson,
};
use ledger::{Kind, Name};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};
use wire::{ErrorCode, Scope};

use crate::call::{BodyKind, Call, Route, Success, get, post};
use crate::field::FieldType::{AnyObject, Flag, List, Number, Pattern, Text};
use crate::field::{
    ACCOUNT, AFTER, AGREEMENT, ApiField, COUNT, FieldType, KEY, LIMIT, NUMBER, SIGNATURE,
    WORKLOAD_ID, after, derived, missing, objects, optional, required,
};
use crate::problem::Problem;
use crate::reply::{self, ApiResult};

const OF_ACCOUNT: ApiField = required("account", ACCOUNT, "Name of the account");
const OF_RESEARCHER: ApiField = required("researcher", ACCOUNT, "Account of the researcher");
const WORKER: ApiField = optional("worker", ACCOUNT, "Filter by worker");
const RESEARCHER: ApiField = optional("researcher", ACCOUNT, "Filter by researcher");
const NODE: ApiField = optional("node_id", Text, "Filter by node: the node_id of its offer");
const SINCE: ApiField = optional(
    "epoch",
    NUMBER,
    "Only reservations after this time, in seconds since 1970",
);
const CURSOR: ApiField = optional("cursor", COUNT, "Only reservations from this number on");
const STATE: ApiField = optional("state", Text, "Filter by states, separated by commas");
const AFTER_PAIR: ApiField = after(Pattern("^[a-z1-5]{1,12}-[a-z1-5]{1,12}$"));

/// Reads: ID, path, description, parameters and response. The masters serve each view under the
/// same path.
#[rustfmt::skip]
const VIEWS: &[(&str, &str, &str, &[ApiField], FieldType)] = &[
    ("get_ledger", "/api/v1/ledger", "Get the state of the ledger", &[], derived::<LedgerJson>()),
    ("list_accounts", "/api/v1/accounts", "List accounts", &[after(ACCOUNT), LIMIT], derived::<Vec<AccountJson>>()),
    ("get_account", "/api/v1/accounts/{account}", "Get an account", &[OF_ACCOUNT], derived::<AccountJson>()),
    ("list_balances", "/api/v1/accounts/{account}/balances", "List the balances of an account",
        &[OF_ACCOUNT, after(Pattern("^[a-z1-5]{1,12}-[A-Z]{1,7}$")), LIMIT], derived::<Vec<BalanceJson>>()),
    ("list_payments", "/api/v1/accounts/{account}/history", "List an account's earnings and payments, newest first",
        &[OF_ACCOUNT, AFTER, LIMIT], derived::<Vec<PaymentJson>>()),
    ("get_statement", "/api/v1/accounts/{account}/statement", "Get an account's balances, locked funds, earnings and spending",
        &[OF_ACCOUNT], derived::<StatementJson>()),
    ("list_earnings", "/api/v1/earnings", "List the sums that accounts have earned from each customer",
        &[optional("customer", ACCOUNT, "Filter by paying account"),
            optional("account", ACCOUNT, "Filter by earning account"),
            after(Pattern("^[a-z1-5]{1,12}-[a-z1-5]{1,12}-[0-9]{1,18}$")), LIMIT],
        derived::<Vec<EarningsJson>>()),
    ("list_grants", "/api/v1/accounts/{account}/grants", "List the contracts that may spend for an account",
        &[OF_ACCOUNT, after(ACCOUNT), LIMIT], List(&Text)),
    ("get_token", "/api/v1/tokens/{contract}/{code}", "Get a currency token",
        &[required("contract", ACCOUNT, "Contract of the token, such as zgtoken"),
            required("code", Pattern("^[A-Z]{1,7}$"), "Code of the token, such as ZIG")],
        derived::<CurrencyJson>()),
    ("get_registry", "/api/v1/contracts/jobs/reg", "Get the connected registry", &[], derived::<RegistryJson>()),
    ("list_workers", "/api/v1/contracts/jobs/workers", "List workers by researcher",
        &[WORKER, RESEARCHER, AFTER_PAIR, LIMIT], derived::<Vec<ContributionJson>>()),
    ("get_worker", "/api/v1/contracts/jobs/workers/{worker}/{researcher}", "Get a worker's work for a researcher",
        &[required("worker", ACCOUNT, "Account of the worker"), OF_RESEARCHER], derived::<ContributionJson>()),
    ("list_dispatchers", "/api/v1/contracts/jobs/dispatchers", "List dispatchers by researcher",
        &[optional("dispatcher", ACCOUNT, "Filter by dispatcher"), RESEARCHER, AFTER_PAIR, LIMIT],
        derived::<Vec<ContributionJson>>()),
    ("get_dispatcher", "/api/v1/contracts/jobs/dispatchers/{dispatcher}/{researcher}",
        "Get a dispatcher's work for a researcher",
        &[required("dispatcher", ACCOUNT, "Account of the dispatcher"), OF_RESEARCHER], derived::<ContributionJson>()),
    ("list_work", "/api/v1/contracts/jobs/jobs", "List recorded work",
        &[WORKER, RESEARCHER, after(Pattern("^[a-z1-5]{1,12}-[0-9]{1,18}$")), LIMIT], derived::<Vec<RecordedWorkJson>>()),
    ("get_shards", "/api/v1/contracts/jobs/shards", "List the shards of recorded work", &[], derived::<ShardsJson>()),
    ("list_protocols", "/api/v1/protocols", "List research protocols and their pay rates",
        &[optional("owner", ACCOUNT, "Filter by owner"), RESEARCHER, AFTER_PAIR, LIMIT], derived::<Vec<ResearchProtocolJson>>()),
    ("get_protocol", "/api/v1/protocols/{owner}/{researcher}", "Get a protocol",
        &[required("owner", ACCOUNT, "Account that owns the protocol"), OF_RESEARCHER], derived::<ResearchProtocolJson>()),
    ("list_offers", "/api/v1/market/workers", "List workers for sale",
        &[optional("min_length", NUMBER, "Only workers that accept agreements of this many blocks"),
            optional("max_price", Pattern("^[0-9]{1,12}(([.][0-9]{1,4})? ZIG)?$"), "Highest price for a block"),
            optional("app_type", Text, "Only workers for this kind of work"),
            optional("idle", Flag, "Only workers that are not rented"), optional("account", ACCOUNT, "Filter by seller"),
            optional("to", ACCOUNT, "Only workers that serve this project or account"), after(COUNT), LIMIT],
        derived::<Vec<OfferJson>>()),
    ("get_offer", "/api/v1/market/workers/{account}", "Get the only offer of an account", &[OF_ACCOUNT], derived::<OfferJson>()),
    ("get_quote", "/api/v1/market/quote", "Get a price quote for workers and their testers",
        &[required("length", Number(1, u32::MAX as u64), "Number of blocks"), optional("client", ACCOUNT, "The buyer"),
            optional("redundancy", Number(1, u32::MAX as u64), "Number of workers"), optional("app_type", Text, "Kind of work")],
        derived::<QuoteJson>()),
    ("list_agreements", "/api/v1/market/agreements", "List agreements",
        &[optional("client", ACCOUNT, "Filter by buyer"), WORKER,
            optional("tester", ACCOUNT, "Filter by tester"), STATE, after(AGREEMENT), LIMIT],
        derived::<Vec<AgreementJson>>()),
    ("get_agreement", "/api/v1/market/agreements/{agreement}", "Get an agreement",
        &[required("agreement", AGREEMENT, "Address of the agreement")], derived::<AgreementJson>()),
    ("list_letters", "/api/v1/market/mailbox", "List the letters to a key",
        &[required("to", KEY, "Public key of the recipient, in hex"),
            optional("topic", AGREEMENT, "Filter by agreement"), after(KEY), LIMIT],
        derived::<Vec<LetterJson>>()),
    ("list_reservations", "/api/v1/reservations", "List reservations",
        &[NODE, STATE, SINCE, CURSOR, after(COUNT), LIMIT], derived::<Vec<ReservationJson>>()),
    ("get_reservation", "/api/v1/reservations/{reservation_id}", "Get a reservation",
        &[required("reservation_id", COUNT, "Number of the reservation")], derived::<ReservationJson>()),
    ("list_workloads", "/api/v1/reservations/workloads", "List workloads of nodes",
        &[NODE, SINCE, CURSOR, after(WORKLOAD_ID), LIMIT], derived::<Vec<WorkloadJson>>()),
    ("get_workload", "/api/v1/reservations/workloads/{gwid}", "Get a workload",
        &[required("gwid", WORKLOAD_ID, "The workload, as RESERVATION-NUMBER")], derived::<WorkloadJson>()),
];

/// Commands: ID, method, path, action, HTTP status on success, and description. Parameters in the
/// path are arguments of the action.
#[rustfmt::skip]
const COMMANDS: &[(&str, Method, &str, Kind, u16, &str)] = &[
    ("register_account", Method::POST, "/api/v1/accounts", Kind::RegisterAccount, 201,
        "Register an account"),
    ("set_roles", Method::PUT, "/api/v1/accounts/{account}/roles", Kind::SetRoles, 200,
        "Set the roles of an account"),
    ("grant_code", Method::POST, "/api/v1/accounts/{account}/grants", Kind::GrantCode, 200,
        "Allow a contract to spend from an account"),
    ("revoke_code", Method::DELETE, "/api/v1/accounts/{account}/grants/{code}", Kind::RevokeCode, 200,
        "Stop a contract from spending from an account"),
    ("create_token", Method::POST, "/api/v1/tokens", Kind::CreateToken, 201,
        "Create a currency token"),
    ("issue_token", Method::POST, "/api/v1/tokens/{contract}/issue", Kind::IssueToken, 200,
        "Issue money"),
    ("retire_token", Method::POST, "/api/v1/tokens/{contract}/retire", Kind::RetireToken, 200,
        "Destroy money"),
    ("transfer", Method::POST, "/api/v1/transfers", Kind::Transfer, 200,
        "Transfer money"),
    ("connect_registry", Method::POST, "/api/v1/contracts/jobs/conntoreg", Kind::ConnectRegistry, 200,
        "Connect the registry contract"),
    ("register_worker", Method::POST, "/api/v1/contracts/jobs/regworker", Kind::RegisterWorker, 200,
        "Register a worker for a researcher"),
    ("delete_worker", Method::POST, "/api/v1/contracts/jobs/delworker", Kind::DeleteWorker, 200,
        "Unregister a worker"),
    ("register_dispatcher", Method::POST, "/api/v1/contracts/jobs/regdisptch", Kind::RegisterDispatcher, 200,
        "Register a dispatcher for a researcher"),
    ("delete_dispatcher", Method::POST, "/api/v1/contracts/jobs/deldisptch", Kind::DeleteDispatcher, 200,
        "Unregister a dispatcher"),
    ("record_work", Method::POST, "/api/v1/contracts/jobs/newjob", Kind::NewJob, 200,
        "Record work"),
    ("remove_work", Method::POST, "/api/v1/contracts/jobs/removejob", Kind::RemoveJob, 200,
        "Remove recorded work"),
    ("update_dispatcher", Method::POST, "/api/v1/contracts/jobs/updatedptch", Kind::UpdateDispatcher, 200,
        "Record the work of a dispatcher"),
    ("payout", Method::POST, "/api/v1/contracts/jobs/payout", Kind::Payout, 200,
        "Pay a contributor"),
    ("push_cold", Method::POST, "/api/v1/contracts/jobs/coldpush", Kind::PushCold, 200,
        "Move a shard to a stored file"),
    ("load_cold", Method::POST, "/api/v1/contracts/jobs/coldload", Kind::LoadCold, 200,
        "Load a shard from a stored file"),
    ("add_protocol", Method::POST, "/api/v1/protocols", Kind::AddProtocol, 201,
        "Add a research protocol"),
    ("fund_protocol", Method::POST, "/api/v1/protocols/{owner}/{researcher}/fund", Kind::FundProtocol, 200,
        "Add money to the fund of a protocol"),
    ("delete_protocol", Method::DELETE, "/api/v1/protocols/{owner}/{researcher}", Kind::DeleteProtocol, 200,
        "Delete a protocol"),
    ("register_market_worker", Method::POST, "/api/v1/market/workers", Kind::RegisterMarketWorker, 201,
        "Offer a worker for sale"),
    ("offer_node", Method::POST, "/api/v1/market/offers", Kind::OfferNode, 201, "Offer a worker by the hour"),
    ("change_price", Method::PUT, "/api/v1/market/workers/{account}/price", Kind::ChangePrice, 200,
        "Change the price of a worker"),
    ("unregister_market_worker", Method::DELETE, "/api/v1/market/workers/{account}", Kind::UnregisterMarketWorker, 200,
        "Withdraw the offer of a worker"),
    ("buy_contract", Method::POST, "/api/v1/market/agreements", Kind::BuyContract, 201,
        "Buy worker time"),
    ("extend_agreement", Method::POST, "/api/v1/market/agreements/{agreement}/extend", Kind::ExtendAgreement, 200,
        "Add blocks to an agreement"),
    ("end_agreement", Method::POST, "/api/v1/market/agreements/{agreement}/end", Kind::EndAgreement, 200,
        "End an agreement, or one of its rentals"),
    ("set_check", Method::PUT, "/api/v1/market/check", Kind::SetCheck, 200, "Set the command that checks run"),
    ("acknowledge", Method::POST, "/api/v1/market/agreements/{agreement}/acknowledge", Kind::Acknowledge, 200,
        "Accept an agreement as its worker"),
    ("set_ports", Method::POST, "/api/v1/market/agreements/{agreement}/ports", Kind::SetPorts, 200,
        "Set the ports of a worker in an agreement"),
    ("attach_job", Method::POST, "/api/v1/market/agreements/{agreement}/job", Kind::AttachJob, 200,
        "Run a held job in an agreement"),
    ("register_reservation", Method::POST, "/api/v1/reservations", Kind::RegisterReservation, 201,
        "Register a reservation"),
    ("sign_customer", Method::POST, "/api/v1/reservations/{reservation_id}/sign/customer", Kind::SignCustomer, 201,
        "Sign a reservation as its customer"),
    ("sign_provision", Method::POST, "/api/v1/reservations/{reservation_id}/sign/provision", Kind::SignProvision, 201,
        "Approve provisioning a reservation"),
    ("sign_farmer", Method::POST, "/api/v1/reservations/{reservation_id}/sign/farmer", Kind::SignFarmer, 201,
        "Sign a reservation as a farmer"),
    ("sign_delete", Method::POST, "/api/v1/reservations/{reservation_id}/sign/delete", Kind::SignDelete, 201,
        "Approve deleting a reservation"),
    ("extend_reservation", Method::POST, "/api/v1/reservations/{reservation_id}/extend", Kind::ExtendReservation, 200,
        "Move the end of a reservation"),
    ("set_workload_result", Method::PUT, "/api/v1/reservations/workloads/{gwid}/result", Kind::SetResult, 200,
        "Report the result of a workload"),
    ("delete_workload", Method::DELETE, "/api/v1/reservations/workloads/{gwid}", Kind::DeleteWorkload, 200,
        "Report that a workload is deleted"),
    ("start_package", Method::POST, "/api/v1/packages/{name}/start", Kind::StartPackage, 200,
        "Start a package"),
];

/// The headers of a command.
const SIGNED: &[ApiField] = &[
    required("Zg-Account", ACCOUNT, "The account that signs"),
    required(
        "Zg-Nonce",
        Pattern("^[0-9]{1,19}$"),
        "A number above the nonce of the account's last command",
    ),
    required(
        "Zg-Signature",
        SIGNATURE,
        "Ed25519 signature of the bytes that encode_command returns, in hex",
    ),
];

const BASE64: FieldType =
    Pattern("^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$");

objects! {
    LETTER "LetterRequest" {
        "from": ACCOUNT, "The sender's account";
        "to": KEY, "The recipient's public key, in hex";
        "topic": AGREEMENT, "The address of the agreement";
        "ttl": COUNT, "Number of blocks to keep the letter";
        "payload": BASE64, "The content, sealed for the recipient, in base64";
        "signature": SIGNATURE, "The sender's signature, in hex";
    }
    ENCODE "EncodeRequest" {
        "account": ACCOUNT, "The account that will sign";
        "nonce": NUMBER, "A number above the nonce of the account's last command";
        "action": Text, "The name of the action, such as toktransfer. See the description of each signed call";
        "args"?: AnyObject, "The arguments of the action, including those in the path of its call";
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CommandReply")]
pub struct CommandReplyJson {
    /// Always true
    ok: bool,
    /// Number of the current block
    height: u64,
    /// Time of the ledger, in seconds since 1970
    epoch: u64,
    /// Number of the last event
    seq: u64,
    /// True if the command was already executed; the original reply is returned
    replayed: bool,
    /// The results of the action
    #[schemars(with = "Map<String, Value>")]
    result: Value,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "EncodedCommand")]
struct EncodedCommandJson {
    /// Number of the action
    kind: u16,
    /// The bytes to sign, in hex
    message: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SentLetter")]
struct SentLetterJson {
    /// Hash of the letter, in hex
    id: String,
}

static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let views = VIEWS.iter().map(|(id, path, about, parameters, kind)| {
        get(id, path, about, view)
            .parameters(parameters)
            .returns(*kind)
    });
    let commands = COMMANDS
        .iter()
        .map(|(id, method, path, kind, status, about)| {
            let route = post(id, path, about, command)
                .method(method)
                .parameters(SIGNED)
                .body(BodyKind::Command(*kind));
            // A purchase that finds no worker creates nothing.
            let others: &[Success] = if *kind == Kind::BuyContract {
                &[Success::Command(200, Kind::BuyContract)]
            } else {
                &[]
            };
            route.responds(Success::Command(*status, *kind)).or(others)
        });
    views
        .chain(commands)
        .chain(OTHERS.iter().copied())
        .collect()
});

static OTHERS: &[Route] = &[
    get(
        "download_shard",
        "/api/v1/contracts/jobs/shards/{shard}",
        "Get the part of a shard that is in memory, in the format of its file",
        shard,
    )
    .parameters(&[required("shard", Text, "Number of the shard")])
    .sends(&["application/octet-stream"]),
    post("send_letter", "/api/v1/market/mailbox", "Send a letter to the owner of a key", send_letter)
        .body(BodyKind::Json(LETTER))
        .creates(derived::<SentLetterJson>()),
    post(
        "submit_command",
        "/api/v1/commands",
        "Submit a signed command: the bytes of encode_command, followed by the 64 bytes of their signature",
        raw_command,
    )
    .body(BodyKind::Bytes)
    .returns(derived::<CommandReplyJson>())
    .or(&[Success::Json(201, derived::<CommandReplyJson>())]),
    post("encode_command", "/api/v1/commands/encode", "Get the bytes to sign for a command; changes nothing", encode)
        .scope(Scope::Read)
        .body(BodyKind::Json(ENCODE))
        .returns(derived::<EncodedCommandJson>()),
    post("pay_protocol", "/api/v1/protocols/payout", "Always refused: only the jobs contract pays out", |_, _| {
        Err(Problem::of_ledger("contract_only", "registry.payout is called by jobs.payout only"))
    })
    .body(BodyKind::Bytes),
];

pub fn routes() -> &'static [Route] {
    &ROUTES
}

/// Returns the masters' view with the same path.
pub fn view(connection: &mut Connection, call: &Call) -> ApiResult {
    let query: Vec<String> = call
        .query
        .iter()
        .map(|(name, value)| format!("{name}={}", client::escaped(value)))
        .collect();
    let path = call.path.trim_start_matches("/api/v1/");
    let view = connection.view(&format!("{path}?{}", query.join("&")))?;
    call.page(view.body, view.next)
}

fn shard(connection: &mut Connection, call: &Call) -> ApiResult {
    let shard = connection
        .view(call.path.trim_start_matches("/api/v1/"))?
        .body;
    let content = shard["content"].as_str().and_then(text::from_base64);
    let content = content.ok_or_else(|| Problem::internal("the masters returned no content"))?;
    Ok(reply::bytes("application/octet-stream", content))
}

fn signature(name: &str, hex: &str) -> Result<[u8; 64], Problem> {
    let malformed = || {
        Problem::of_ledger(
            "signature_malformed",
            format!("{name} must have 128 lowercase hex digits"),
        )
    };
    text::from_hex(hex).ok_or_else(malformed)
}

/// Submits the command that the headers and arguments of a request describe.
fn command(connection: &mut Connection, call: &Call) -> ApiResult {
    let BodyKind::Command(kind) = call.body else {
        unreachable!("all routes of this handler have a command")
    };
    let header = |name: &str| {
        call.header(name).ok_or_else(|| {
            Problem::new(ErrorCode::Unauthorized, format!("header {name} is missing"))
                .hint("POST /api/v1/commands/encode returns the bytes to sign")
        })
    };
    let account: Name = header("Zg-Account")?.parse()?;
    let nonce = header("Zg-Nonce")?
        .parse()
        .map_err(|_| Problem::field("Zg-Nonce", "expected a number"))?;
    let signature = signature("Zg-Signature", header("Zg-Signature")?)?;
    let mut arguments = call.fields.0.clone();
    for (name, value) in &call.parts {
        for (argument, _) in kind.action().arguments {
            if is_argument(argument, name) {
                arguments.insert((*argument).into(), value.as_str().into());
            }
        }
    }
    let message = message(connection, account, nonce, kind, &arguments)?;
    submit(connection, kind, &[&message[..], &signature].concat())
}

/// Returns whether a path parameter is this argument of a command. The path parameter `gwid`
/// matches any argument whose name ends in `workload_id`.
fn is_argument(argument: &str, parameter: &str) -> bool {
    argument == parameter || (parameter == "gwid" && argument.ends_with("workload_id"))
}

/// Returns the arguments of a command that are not in its path.
pub fn body_arguments(
    kind: Kind,
    route: &Route,
) -> impl Iterator<Item = &'static action::ActionField> {
    let arguments = kind.action().arguments.iter();
    arguments.filter(move |(name, _)| {
        !route
            .path_parameters()
            .any(|parameter| is_argument(name, parameter))
    })
}

/// Returns the bytes that the account signs.
fn message(
    connection: &mut Connection,
    account: Name,
    nonce: u64,
    kind: Kind,
    arguments: &Map<String, Value>,
) -> Result<Vec<u8>, Problem> {
    let body = action::encode(kind, arguments)?;
    Ok(ledger::command::message(
        connection.ledger_uuid()?,
        account,
        nonce,
        kind as u16,
        &body,
    ))
}

fn submit(connection: &mut Connection, kind: Kind, command: &[u8]) -> ApiResult {
    let reply = connection.command(command).map_err(Problem::of_change)?;
    let result = action::result(kind, &reply.outcome?)?;
    // A purchase that found no worker succeeds with a reason, and creates nothing.
    let is_refused = result["reason"]
        .as_str()
        .is_some_and(|reason| !reason.is_empty());
    let known = COMMANDS
        .iter()
        .find(|(_, _, _, known, ..)| *known == kind && !is_refused);
    let status = if known.is_some_and(|(.., status, _)| *status == 201) {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let body = CommandReplyJson {
        ok: true,
        height: reply.height,
        epoch: reply.epoch,
        seq: reply.seq,
        replayed: reply.is_replayed,
        result,
    };
    Ok((status, axum::Json(body)).into_response())
}

fn raw_command(connection: &mut Connection, call: &Call) -> ApiResult {
    let kind = ledger::SignedCommand::decode(&call.bytes).map(|command| command.kind)?;
    let unknown = || Problem::of_ledger("kind_unknown", format!("no command has kind {kind:#06x}"));
    submit(
        connection,
        Kind::from_number(kind).ok_or_else(unknown)?,
        &call.bytes,
    )
}

fn send_letter(connection: &mut Connection, call: &Call) -> ApiResult {
    let text = |name: &str| call.fields.required_text(name);
    let malformed = |name: &'static str| move || Problem::field(name, "malformed");
    let payload = text::from_base64(&text("payload")?).ok_or_else(malformed("payload"))?;
    let ttl = call
        .fields
        .get("ttl")
        .and_then(Value::as_u64)
        .and_then(|ttl| ttl.try_into().ok());
    let draft = Draft {
        from: text("from")?.parse()?,
        to: ledger::public_key_of(&text("to")?)?,
        topic: text("topic")?
            .strip_prefix("0x")
            .and_then(text::from_hex)
            .ok_or_else(malformed("topic"))?,
        ttl: ttl.ok_or_else(malformed("ttl"))?,
        payload: &payload,
    };
    let signature = signature("signature", &text("signature")?)?;
    let letter = draft.with_signature(connection.ledger_uuid()?, &signature);
    let reply = connection.command(&letter).map_err(Problem::of_change)?;
    Ok((
        StatusCode::CREATED,
        axum::Json(SentLetterJson {
            id: text::hex(&reply.outcome?),
        }),
    )
        .into_response())
}

fn encode(connection: &mut Connection, call: &Call) -> ApiResult {
    let account = call.fields.required_text("account")?.parse()?;
    let nonce = call
        .fields
        .get("nonce")
        .and_then(Value::as_u64)
        .ok_or_else(|| missing("nonce"))?;
    let kind = Kind::from_name(&call.fields.required_text("action")?)?;
    let none = Map::new();
    let arguments = call
        .fields
        .get("args")
        .and_then(Value::as_object)
        .unwrap_or(&none);
    let message = message(connection, account, nonce, kind, arguments)?;
    reply::json(EncodedCommandJson {
        kind: kind as u16,
        message: text::hex(&message),
    })
}
