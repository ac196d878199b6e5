//! The ledger on the masters: blocks, commands and queries. Each command takes effect only once.

mod market;
mod paid_jobs;
mod shards;

use ledger::journal::{JournalRecord, Replay};
use ledger::mailbox::Draft;
use ledger::{Genesis, Kind, Ledger, Name};
use master::core::Event;
use serde_json::json;
use wire::query::{ReadJournal, TypedQuery, ViewLedger};
use wire::record::NodeRecord;
use wire::{ClientKey, Duration, FixedPart, LedgerCommand, PeerId, Role};

use crate::scenario::frames::*;
use crate::scenario::group::{Group, SECONDS};
use crate::scenario::*;

const OPERATOR: [u8; 32] = [9; 32];
const STORAGE_PEER: PeerId = PeerId(9);
/// Longer than the delay after which a shard with too many rows is archived.
const LONG: Duration = Duration::from_secs(62);

pub fn name(text: &str) -> Name {
    text.parse().expect("a valid name")
}

pub fn genesis() -> Genesis {
    Genesis::new(vec![(
        name("operator"),
        ledger::action::public_key(&OPERATOR),
    )])
}

/// A master whose ledger has a token, but no units of it.
fn a_master_with_money() -> Scenario {
    with_money(a_master())
}

fn with_money(master: Builder) -> Scenario {
    let mut master = master.genesis(genesis()).build();
    master.wait(Duration::from_millis(100));
    let body = [
        &name("zgtoken").0.to_le_bytes()[..],
        &name("operator").0.to_le_bytes(),
        &amount(1 << 40),
    ]
    .concat();
    let replies = master.receives(
        CLIENT_PEER,
        command(&master, 1, 1, Kind::CreateToken, &body),
    );
    assert_eq!(replies, ["1: reply #1 done"]);
    master
}

fn amount(units: i64) -> [u8; 16] {
    let one: ledger::Asset = "0.0001 ZIG".parse().expect("a valid amount");
    ledger::Asset {
        amount: units,
        ..one
    }
    .encode()
}

fn command(master: &Scenario, request: u64, nonce: u64, kind: Kind, body: &[u8]) -> Vec<u8> {
    command_for(master.core.state().cluster(), request, nonce, kind, body)
}

fn command_for(cluster: [u8; 16], request: u64, nonce: u64, kind: Kind, body: &[u8]) -> Vec<u8> {
    let command = ledger::action::sign(cluster, name("operator"), nonce, kind, body, &OPERATOR);
    LedgerCommand {
        request,
        ..LedgerCommand::DEFAULT
    }
    .frame(CLIENT, &command)
}

/// A command that issues one unit.
fn issue(master: &Scenario, request: u64, nonce: u64) -> Vec<u8> {
    let body = [
        &name("zgtoken").0.to_le_bytes()[..],
        &name("operator").0.to_le_bytes(),
        &amount(1),
        &[0; 4],
    ]
    .concat();
    command(master, request, nonce, Kind::IssueToken, &body)
}

/// Sends a command of the operator, which must succeed.
fn does(master: &mut Scenario, nonce: u64, kind: Kind, arguments: serde_json::Value) {
    assert_eq!(asks(master, nonce, kind, &arguments), "done");
}

/// Sends a command of the operator and returns the reply.
fn asks(master: &mut Scenario, nonce: u64, kind: Kind, arguments: &serde_json::Value) -> String {
    let replies = master.receives(
        CLIENT_PEER,
        command(master, nonce, nonce, kind, &packed(kind, arguments)),
    );
    let [replies] = &replies[..] else {
        panic!("expected one reply: {replies:?}")
    };
    replies
        .strip_prefix(&format!("1: reply #{nonce} "))
        .unwrap_or_else(|| panic!("{replies}"))
        .into()
}

fn packed(kind: Kind, arguments: &serde_json::Value) -> Vec<u8> {
    ledger::action::encode(kind, arguments.as_object().expect("an object"))
        .expect("valid arguments")
}

/// Commands after which the operator can pay for work: issue tokens and register a protocol and a
/// worker.
fn research() -> [(Kind, serde_json::Value); 4] {
    research_at("180000 ZIG/cpu-hour")
}

fn research_at(rate: &str) -> [(Kind, serde_json::Value); 4] {
    let operator = || json!("operator");
    let protocol = json!({
        "title":"Pi", "owner":operator(), "researcher":operator(), "fundaccount":operator(), "fund":"5.0000 ZIG",
        "tokencontract":"zgtoken", "dispatcher_pay":rate, "pay":rate, "pay_by_hand":true,
    });
    [
        (
            Kind::IssueToken,
            json!({"contract":"zgtoken","to":operator(),"quantity":"9.0000 ZIG"}),
        ),
        (
            Kind::ConnectRegistry,
            json!({"registry_contract":"clusterreg"}),
        ),
        (Kind::AddProtocol, protocol),
        (
            Kind::RegisterWorker,
            json!({"worker":operator(),"researcher":operator()}),
        ),
    ]
}

fn query(path: &str) -> Vec<u8> {
    ViewLedger { path: path.into() }.frame(CLIENT, 7, 0)
}

fn money(master: &Scenario) -> i64 {
    let ledger = master
        .core
        .state()
        .ledger
        .as_ref()
        .expect("the ledger exists");
    ledger
        .balances(name("operator"))
        .map(|(_, of)| of.amount)
        .sum()
}

#[test]
fn a_ledger_is_created_once_and_adds_few_blocks_while_it_is_idle() {
    let mut master = a_master().build();
    master.wait(Duration::from_secs(3));
    assert!(
        master.core.state().ledger.is_none(),
        "no operators are configured"
    );
    let replies = master.receives(CLIENT_PEER, issue(&master, 1, 1));
    assert!(
        replies[0].starts_with("1: error invalid_request #1: this cluster has no ledger"),
        "{replies:?}"
    );

    let mut master = a_master().genesis(genesis()).build();
    master.wait(Duration::from_secs(1_250));
    let height = |master: &Scenario| {
        master
            .core
            .state()
            .ledger
            .as_ref()
            .expect("the ledger exists")
            .height()
    };
    assert_eq!(height(&master), 10);
    let (cluster, number) = (
        master.core.state().cluster(),
        master.core.state().ledger.as_ref().unwrap().number(),
    );
    let mut master = master.crash_and_restart();
    master.wait(Duration::from_secs(1));
    let ledger = master.core.state().ledger.as_ref().unwrap();
    assert!(ledger.number() > number, "the ledger continues");
    assert!(
        ledger.view("ledger").unwrap().body["cluster"]
            .as_str()
            .unwrap()
            .starts_with(&format!("{:02x}", cluster[0]))
    );
}

#[test]
fn commands_without_effect_are_answered_without_an_entry() {
    let mut master = a_master_with_money();
    assert_eq!(
        master.receives(CLIENT_PEER, issue(&master, 2, 2)),
        ["1: reply #2 done"]
    );
    let index = master.core.state().index;
    assert_eq!(
        master.receives(CLIENT_PEER, issue(&master, 3, 2)),
        ["1: reply #3 done before"]
    );
    assert_eq!(
        master.receives(
            CLIENT_PEER,
            command(&master, 4, 2, Kind::UnregisterMarketWorker, b"")
        ),
        ["1: reply #4 nonce_replayed"]
    );
    let mut forged = issue(&master, 5, 3);
    *forged.last_mut().expect("a signature") ^= 1;
    assert_eq!(
        master.receives(CLIENT_PEER, forged),
        ["1: reply #5 signature_invalid"]
    );
    assert_eq!(master.core.state().index, index);
    assert_eq!(money(&master), 1);
}

#[test]
fn a_payout_repeated_after_a_crash_is_paid_once() {
    let mut master = a_master_with_money();
    let worker = "clusterreg";
    (2..)
        .zip(research())
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    does(
        &mut master,
        6,
        Kind::GrantCode,
        json!({"account":"operator","code":"clusterreg"}),
    );
    does(
        &mut master,
        7,
        Kind::RegisterWorker,
        json!({"worker":worker,"researcher":"operator"}),
    );

    let payout = json!({"owner":"operator","funder":"operator","researcher":"operator","contributor":worker,"type":"worker"});
    let mut owed = 0;
    for round in 0..100 {
        let (time, nonce) = (100 + 2 * round, 8 + 2 * round);
        does(
            &mut master,
            nonce,
            Kind::NewJob,
            json!({"researcher":"operator","worker":worker,"time":time}),
        );
        // The pay is half a unit per microsecond.
        owed += time as i64 / 2;

        let bytes = command(
            &master,
            nonce + 1,
            nonce + 1,
            Kind::Payout,
            &packed(Kind::Payout, &payout),
        );

        // Crash before or after the payout is logged. In both cases the reply is lost.
        master.step(master::core::Event::Received {
            from: CLIENT_PEER,
            role: None,
            key: ClientKey::default(),
            frame: &bytes,
        });
        if round % 2 == 0 {
            master.tick();
        }
        master = master.crash_and_restart();

        let before = if round % 2 == 0 { " before" } else { "" };
        assert_eq!(
            master.receives(CLIENT_PEER, bytes),
            [format!("1: reply #{} done{before}", nonce + 1)]
        );
        let ledger = master
            .core
            .state()
            .ledger
            .as_ref()
            .expect("the ledger exists");
        assert_eq!(
            ledger
                .balances(name(worker))
                .map(|(_, of)| of.amount)
                .sum::<i64>(),
            owed,
            "round {round}"
        );
    }
}

#[test]
fn replaying_the_journal_restores_the_ledger() {
    let mut master = a_master_with_money();
    for nonce in 2..9 {
        master.receives(CLIENT_PEER, issue(&master, nonce, nonce));
        master.wait(Duration::from_millis(700));
    }
    let (mut records, mut replay) = (&master.core.state().journal.tail[..], Replay::default());
    while let Some(record) = JournalRecord::decode(&mut records) {
        replay.take(record).unwrap();
    }
    assert!(records.is_empty());
    let ledger = master.core.state().ledger.as_ref().unwrap();
    assert_eq!(replay.ledger.unwrap().hash(), ledger.hash());
}

#[test]
fn ledger_queries_are_answered_with_content_or_an_error() {
    let mut master = a_master_with_money();
    let replies = master.receives(CLIENT_PEER, query("accounts/operator"));
    assert!(
        replies[0].starts_with("1: shown #7 {") && replies[0].contains("\"tid\":1"),
        "{replies:?}"
    );
    let replies = master.receives(CLIENT_PEER, query("accounts/nobody"));
    assert!(
        replies[0].starts_with("1: shown #7 account_unknown"),
        "{replies:?}"
    );
}

/// A message from the operator to the key K(3).
fn mailbox_message(request: u64, cluster: [u8; 16]) -> Vec<u8> {
    let to = ledger::action::public_key(&[3; 32]);
    let draft = Draft {
        from: name("operator"),
        to,
        topic: [7; 20],
        ttl: 1000,
        payload: b"sealed",
    };
    let message = draft.sign(cluster, &OPERATOR);
    LedgerCommand {
        request,
        ..LedgerCommand::DEFAULT
    }
    .frame(CLIENT, &message)
}

fn mailbox_query() -> Vec<u8> {
    let to = ledger::action::text::hex(&ledger::action::public_key(&[3; 32]));
    query(&format!(
        "market/mailbox?to={to}&topic=0x{}",
        "07".repeat(20)
    ))
}

#[test]
fn a_mailbox_message_is_kept_once_and_not_logged() {
    let mut master = a_master_with_money();
    let (cluster, index) = (master.core.state().cluster(), master.core.state().index);
    assert_eq!(
        master.receives(CLIENT_PEER, mailbox_query()),
        ["1: shown #7 []"]
    );
    for request in 2..4 {
        let replies = master.receives(CLIENT_PEER, mailbox_message(request, cluster));
        assert_eq!(replies, [format!("1: reply #{request} done")]);
    }
    assert_eq!(
        master.receives(CLIENT_PEER, mailbox_message(4, [0; 16])),
        ["1: reply #4 cluster_mismatch"]
    );
    let replies = master.receives(CLIENT_PEER, mailbox_query());
    assert_eq!(
        replies[0].matches("\"from\":\"operator\"").count(),
        1,
        "{replies:?}"
    );
    assert_eq!(master.core.state().index, index);
}

#[test]
fn mailbox_messages_are_lost_when_the_leader_changes() {
    let mut group = Group::with(3, |config| config.genesis = Some(genesis()));
    group.run(SECONDS);
    let (old, cluster) = (group.leader(), group.core(group.leader()).state().cluster());
    group.ask(old, &mailbox_message(1, cluster));
    group.ask(old, &mailbox_query());
    group.run(Duration::from_millis(1));
    let answers = group.answers();
    assert_eq!(answers[0], (old, "1: reply #1 done".into()));
    assert!(
        answers[1].1.contains("\"from\":\"operator\""),
        "{answers:?}"
    );

    group.step(old, Event::Stop);
    group.run(SECONDS);
    let new = group.leader();
    assert_ne!(new, old);
    group.ask(new, &mailbox_query());
    // A former leader does not keep its messages either.
    group.crash(
        (0..3)
            .find(|n| ![old, new].contains(n))
            .expect("there are three masters"),
    );
    group.run(SECONDS);
    group.step(new, Event::Stop);
    group.run(SECONDS);
    assert_eq!(group.leader(), old);
    group.ask(old, &mailbox_query());
    group.run(Duration::from_millis(1));
    assert_eq!(
        group.answers(),
        [
            (new, "1: shown #7 []".into()),
            (old, "1: shown #7 []".into())
        ]
    );
}

fn ledger_of(master: &Scenario) -> &Ledger {
    master
        .core
        .state()
        .ledger
        .as_ref()
        .expect("the ledger exists")
}

#[test]
fn the_journal_is_read_in_parts() {
    let mut master = a_master_with_money();
    master.wait(Duration::from_secs(5));
    let whole = master.core.state().journal.tail.clone();
    let mut read = |position: usize| {
        master
            .asks(ReadJournal {
                position: position as u64,
            })
            .expect("a part")
            .bytes
    };
    assert_eq!(read(0), whole);
    assert_eq!(read(9), whole[9..]);
    assert_eq!(read(whole.len()), b"");
}

#[test]
fn an_oversized_answer_is_reported_to_the_client_as_an_error() {
    let mut master = a_master_with_money();
    asks(
        &mut master,
        3,
        Kind::StartPackage,
        &json!({ "name": "workloadmanager" }),
    );
    let node = offer_node(&mut master);
    // The answer fills in defaults for all omitted fields, which makes it much larger than the
    // request.
    let volume = json!({ "workload_id": 1, "node_id": node, "farmer_tid": 1, "size": 1, "stats_aggregator": vec![json!({}); 80_000] });
    let order = json!({
        "volumes": [volume],
        "expiration_provisioning": WALL / 1_000_000 + 600,
        "expiration_reservation": 4_000_000_000_u64,
    });
    let arguments = json!({ "customer_tid": 1, "data_reservation": order });
    let registered = asks(&mut master, 7, Kind::RegisterReservation, &arguments);
    assert!(registered.contains("done"), "{registered}");
    let replies = master.receives(CLIENT_PEER, query("reservations/workloads/1-1"));
    assert!(
        replies[0].contains("too_large"),
        "{}",
        replies[0].chars().take(300).collect::<String>()
    );
}

/// Offers W1 for reservations, as the operator. Returns its node id in the ledger.
fn offer_node(master: &mut Scenario) -> String {
    let mut node = NodeRecord {
        cpus_milli: 4_000,
        memory: 1 << 30,
        ..a_node(W1, Role::Worker, 1)
    };
    node.offer.host = "127.0.0.1".into();
    master.registers(W1_PEER, &node);
    does(
        master,
        6,
        Kind::OfferNode,
        json!({"disk":10,"sign_orders":true}),
    );
    ledger::node_id(&W1.0)
}
