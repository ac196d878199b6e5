//! The ledger on the masters: blocks, commands and archived shards. Each command takes effect only once.

use ledger::journal::{JournalRecord, Replay};
use ledger::mailbox::Draft;
use ledger::{Genesis, Kind, Ledger, Name};
use master::core::Event;
use master::core::entry::ArchivedShard;
use master::core::state::{RequestOutcome, State};
use serde_json::json;
use wire::change::{JobStep, PinStep};
use wire::job::{ChunkLimits, JobPayment, StartRules};
use wire::query::{Question, ReadJournal, ViewLedger};
use wire::record::{ChunkItem, NodeRecord};
use wire::{ClientKey, Duration, FileClass, FixedPart, LedgerCommand, PeerId, Role, hex, log};

use crate::scenario::frames::*;
use crate::scenario::group::{Group, SECONDS};
use crate::scenario::*;

const OPERATOR: [u8; 32] = [9; 32];
const STORAGE_PEER: PeerId = PeerId(9);
/// The operator's job rows with the times in `TIMES` all fall into this shard.
const SHARD: u16 = 1;
const TIMES: [u64; 4] = [2, 786, 1282, 1401];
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

/// Commands after which the operator can pay for work: issue tokens and register a protocol and a worker.
fn research() -> [(Kind, serde_json::Value); 4] {
    research_at("180000 ZIG/cpu-hour")
}

/// A worker and the cluster together earn 10,000 units for a minute of a CPU.
const CHEAP: &str = "30 ZIG/cpu-hour";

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

fn question(path: &str) -> Vec<u8> {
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
    let replies = master.receives(CLIENT_PEER, question("accounts/operator"));
    assert!(
        replies[0].starts_with("1: shown #7 {") && replies[0].contains("\"tid\":1"),
        "{replies:?}"
    );
    let replies = master.receives(CLIENT_PEER, question("accounts/nobody"));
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
    question(&format!(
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

#[test]
fn cpu_time_is_credited_to_workers_when_the_job_ends() {
    let mut master = a_master_with_money();
    (2..)
        .zip(research())
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));

    let spec = paid(3, 3_600_000);
    master.receives(CLIENT_PEER, submit(7, J1, &spec));
    let total = |master: &Scenario| {
        let ledger = master
            .core
            .state()
            .ledger
            .as_ref()
            .expect("the ledger exists");
        ledger
            .contribution(
                ledger::ContributorRole::Worker,
                name("operator"),
                name("operator"),
            )
            .expect("a contribution")
            .total_time
    };

    // A worker is never paid for more time than has passed.
    master.wait(Duration::from_secs(1));
    let first = succeeded(W1, J1, &[a_run(0, &[used(100), used(0)])]).number(1);
    master.receives(W1_PEER, first.frame());
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(1, &[used(7)])]).number(2).frame(),
    );
    assert_eq!(total(&master), 0, "the job has not ended");

    let mut master = master.crash_and_restart();
    master.wait(Duration::from_millis(100));
    // The run of chunk 1 is counted already.
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(1, &[used(9), used(50)])])
            .number(3)
            .frame(),
    );
    assert_eq!(total(&master), 150);

    for (spec, word) in [
        (
            wire::job::JobSpec {
                payment: Some(JobPayment {
                    researcher: account("nobody"),
                    protocol: None,
                }),
                ..paid(1, 1)
            },
            "'nobody' has no protocol",
        ),
        (
            wire::job::JobSpec {
                payment: Some(JobPayment {
                    researcher: account("operator"),
                    protocol: Some(account("nobody")),
                }),
                ..paid(1, 1)
            },
            "'nobody' has no protocol",
        ),
    ] {
        let replies = master.receives(CLIENT_PEER, submit(8, J2, &spec));
        assert!(replies[0].contains(word), "{replies:?}");
    }
}

#[test]
fn work_is_counted_in_full_while_the_time_of_the_log_stands_still() {
    let mut master = a_master_with_money();
    (2..)
        .zip(research())
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.set_back_us = 3_600_000_000;
    master.receives(CLIENT_PEER, submit(7, J1, &paid(1, 10)));
    master.wait(Duration::from_secs(1));
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[used(100)])])
            .number(1)
            .frame(),
    );
    let ledger = master
        .core
        .state()
        .ledger
        .as_ref()
        .expect("the ledger exists");
    let counted = ledger.contribution(
        ledger::ContributorRole::Worker,
        name("operator"),
        name("operator"),
    );
    assert_eq!(counted.expect("a contribution").total_time, 100);
}

/// A job of the operator's research.
fn paid(chunks: u32, time_limit_ms: u64) -> wire::job::JobSpec {
    wire::job::JobSpec {
        payment: Some(JobPayment {
            researcher: account("operator"),
            protocol: None,
        }),
        limits: ChunkLimits {
            time_limit_ms: (time_limit_ms > 0).then_some(time_limit_ms),
            ..a_spec(chunks).limits
        },
        ..a_spec(chunks)
    }
}

/// The result of a chunk that was busy all the time.
fn used(cpu_us: u64) -> wire::result::ChunkResult {
    wire::result::ChunkResult {
        cpu_us,
        duration_us: cpu_us,
        ..a_result()
    }
}

const J3: wire::JobId = wire::JobId([3; 16]);

#[test]
fn paid_chunks_start_only_if_the_fund_covers_them() {
    let mut master = a_master_with_money();
    (2..)
        .zip(research_at(CHEAP))
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let running_max = |master: &Scenario, job| {
        let control = master.core.state().jobs[&job].dispatch_control();
        if control.is_held {
            None
        } else {
            Some(control.running_max.unwrap_or(0))
        }
    };

    // The fund holds 50,000 units, so it covers the next minute of five chunks.
    master.receives(CLIENT_PEER, submit(7, J1, &paid(4, 10)));
    master.receives(CLIENT_PEER, submit(8, J2, &paid(8, 10)));
    assert_eq!(
        (running_max(&master, J1), running_max(&master, J2)),
        (Some(0), Some(1)),
        "the first job has no limit"
    );

    let index = master.core.state().index;
    master.receives(CLIENT_PEER, submit(9, J3, &paid(1, 10)));
    let told = master.receives(PeerId(8), watch(1, index, None, false));
    assert!(
        told[0].contains("accepted 3; changed"),
        "load balancers must not start it: {told:?}"
    );
    assert_eq!(running_max(&master, J3), None, "nothing is left for it");

    master.wait(Duration::from_secs(40));
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[used(20_000_000), used(30_000_000)])])
            .number(1)
            .frame(),
    );
    assert_eq!(
        (running_max(&master, J1), running_max(&master, J2)),
        (Some(0), Some(2))
    );

    let mut master = master.crash_and_restart();
    master.wait(Duration::from_millis(100));
    assert_eq!(
        (running_max(&master, J2), running_max(&master, J3)),
        (Some(2), None)
    );

    let protocol = || json!({"owner":"operator","researcher":"operator"});
    let delete = packed(Kind::DeleteProtocol, &protocol());
    let refused = master.receives(
        CLIENT_PEER,
        command(&master, 7, 7, Kind::DeleteProtocol, &delete),
    );
    assert!(refused[0].contains("pays for job 1"), "{refused:?}");

    let more = json!({"owner":"operator","researcher":"operator","quantity":"4.0000 ZIG"});
    does(&mut master, 8, Kind::FundProtocol, more);
    assert_eq!(
        (running_max(&master, J2), running_max(&master, J3)),
        (Some(6), None)
    );

    for (request, job) in [(10, J1), (11, J2)] {
        master.receives(CLIENT_PEER, cancel(request, job, 0, u32::MAX));
    }
    assert_eq!(running_max(&master, J3), Some(0));
    master.receives(CLIENT_PEER, cancel(12, J3, 0, u32::MAX));
    // Stopped chunks may still have to be paid.
    master.wait(2 * LONG);
    does(&mut master, 9, Kind::DeleteProtocol, protocol());
    assert_eq!(money(&master), 90_000, "all of it went to the operator");
}

#[test]
fn a_job_that_may_run_keeps_its_share_of_the_fund() {
    let mut master = a_master_with_money();
    (2..)
        .zip(research_at(CHEAP))
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    let covered =
        |master: &Scenario| [J1, J2].map(|job| master.core.state().jobs[&job].covered_count());
    master.receives(
        CLIENT_PEER,
        submit(
            7,
            J1,
            &wire::job::JobSpec {
                start: StartRules {
                    is_held: true,
                    ..paid(4, 10).start
                },
                ..paid(4, 10)
            },
        ),
    );
    master.receives(CLIENT_PEER, submit(8, J2, &paid(8, 10)));
    assert_eq!(covered(&master), [0, 5], "a held job needs nothing");
    master.receives(CLIENT_PEER, change_job(J1, JobStep::Release));
    assert_eq!(
        covered(&master),
        [0, 5],
        "chunks of J2 may already be running"
    );
    master.receives(CLIENT_PEER, cancel(10, J2, 0, 6));
    assert_eq!(covered(&master), [3, 2]);
}

fn work(time: u64) -> serde_json::Value {
    json!({"researcher":"operator","worker":"operator","time":time})
}

/// A master with a storage node and a limit of two rows per shard. One shard has three rows. The next nonce is 9.
fn a_master_with_a_long_shard() -> Scenario {
    let mut master = with_money(a_master().limits(|limits| limits.shard_rows_max = 2));
    master.registers(STORAGE_PEER, &a_node(STORAGE, Role::Storage, 1));
    let rows = TIMES[..3].iter().map(|time| (Kind::NewJob, work(*time)));
    let all = research().into_iter().chain(rows);
    (2..)
        .zip(all)
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    master
}

fn ledger_of(master: &Scenario) -> &Ledger {
    master
        .core
        .state()
        .ledger
        .as_ref()
        .expect("the ledger exists")
}

/// Completes the oldest pending upload. Returns the file and its bytes.
fn stores(master: &mut Scenario) -> (wire::record::StoredFile, Vec<u8>) {
    let (ticket, bytes) = master.segments.pop_front().expect("a pending upload");
    let file = a_file(&bytes);
    master.step(Event::SegmentStored {
        ticket,
        file: &file,
    });
    master.tick();
    (file, bytes)
}

#[test]
fn a_shard_with_too_many_rows_is_archived_permanently() {
    let mut master = a_master_with_a_long_shard();
    // This row is in another shard, which is not full.
    does(&mut master, 9, Kind::NewJob, work(12));
    master.wait(LONG);
    assert_eq!(master.segments.len(), 1, "one upload at a time");
    let content = ledger_of(&master).shard_content(SHARD);
    let (file, bytes) = stores(&mut master);
    assert!(bytes == content);
    assert!(ledger_of(&master).rows().map(|row| row.time).eq([12]));
    assert_eq!(
        asks(&mut master, 10, Kind::NewJob, &work(TIMES[0])),
        "job_exists"
    );
    let replies = master.receives(CLIENT_PEER, question("contracts/jobs/shards"));
    assert!(
        replies[0].contains(&format!("\"shard_uri\":\"{}\"", file.file)),
        "{replies:?}"
    );
    master.wait(LONG);
    assert!(master.segments.is_empty(), "no second upload");

    let state = master.core.state();
    assert_eq!(
        state.files.get(file.file).expect("the file exists").class,
        FileClass::Segment
    );
    let read = State::decode(&state.encode()).expect("a valid snapshot");
    read.check_invariants();
    assert!(
        read.encode() == state.encode(),
        "a snapshot contains the whole state"
    );
    // An earlier leader may have logged the same request.
    let frame = ArchivedShard {
        shard: SHARD,
        file: file.clone(),
    }
    .frame();
    let (mut twice, entry) = (state.clone(), log::encode_entry(state.stamp, [&frame[..]]));
    let applied = twice.apply(state.index + 1, &entry);
    assert!(
        matches!(applied.outcomes[..], [RequestOutcome::Refused(_)]) && applied.journal.is_empty()
    );
    assert!(twice.ledger == state.ledger && twice.files == state.files);

    master.receives(CLIENT_PEER, pin_file(file.file, PinStep::Delete));
    assert!(
        master.core.state().files.get(file.file).is_some(),
        "the file cannot be deleted"
    );

    let (mut records, mut replay) = (&master.core.state().journal.tail[..], Replay::default());
    while let Some(record) = JournalRecord::decode(&mut records) {
        replay.take(record).unwrap();
    }
    assert_eq!(
        replay.ledger.expect("the ledger exists").hash(),
        ledger_of(&master).hash()
    );
}

#[test]
fn a_seller_offers_only_an_own_worker_that_can_build_the_sandbox() {
    let mut master = a_master_with_money();
    let (invitation, key) = (ClientKey([120; 32]), ClientKey([20; 32]));
    assert_eq!(
        master.receives(CLIENT_PEER, invite(invitation, "bob", Role::Worker)),
        ["1: committed #1 changed 1"]
    );
    master.receives_from(invitation, join(key, W1));
    master.registers(W2_PEER, &a_node(W2, Role::Worker, 1));

    let secret = [3; 32];
    let sends = |master: &mut Scenario, nonce, kind, arguments| {
        let cluster = master.core.state().cluster();
        let command = ledger::action::sign(
            cluster,
            name("bob"),
            nonce,
            kind,
            &packed(kind, &arguments),
            &secret,
        );
        master
            .receives(
                CLIENT_PEER,
                LedgerCommand {
                    request: nonce,
                    ..LedgerCommand::DEFAULT
                }
                .frame(CLIENT, &command),
            )
            .concat()
    };

    sends(
        &mut master,
        1,
        Kind::RegisterAccount,
        json!({"account":"bob","pubkey":hex(&ledger::action::public_key(&secret))}),
    );

    for (start, node, words) in [
        (1, W1, "cannot build the sandbox"),
        (2, W2, "owns no worker"),
        (3, W1, "done"),
    ] {
        let mut record = NodeRecord {
            public_key: key,
            ..a_node(W1, Role::Worker, start)
        };
        record.offer.isolates = start > 1;
        master.step(Event::Received {
            from: W1_PEER,
            role: Some(Role::Worker),
            key,
            frame: &hello(1, &record),
        });
        master.tick();

        let reply = sends(
            &mut master,
            1 + u64::from(start),
            Kind::OfferNode,
            json!({"node":node.to_string()}),
        );
        assert!(reply.contains(words), "{reply}");
    }

    assert_eq!(
        ledger_of(&master).offer(W1.0).map(|offer| offer.seller),
        Some(name("bob"))
    );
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
fn offers_follow_the_heartbeats_of_their_nodes_and_otherwise_need_few_blocks() {
    let mut master = a_master_with_money();
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));

    does(
        &mut master,
        3,
        Kind::RegisterMarketWorker,
        json!({"max_length":9,"price":"0","name":"w"}),
    );
    // Returns the number of blocks in that time, and the uptime at its end.
    let mut work = |seconds, is_up: bool| {
        let before = ledger_of(&master).height();
        for _ in 0..seconds {
            if is_up {
                master.receives(W1_PEER, heartbeat(W1, boot(1)));
            }
            master.wait(Duration::from_secs(1));
        }
        let ledger = ledger_of(&master);
        (
            ledger.height() - before,
            ledger.uptime(ledger.offer(W1.0).expect("it is offered")),
        )
    };
    assert!(matches!(work(10_800, true), (89..=92, 1000)));
    // The worker counts as up for at most a minute after its last heartbeat.
    assert!(matches!(work(80, false), (30..=61, 990..1000)));
    assert!(matches!(work(10_800, false), (89..=92, 495..505)));
    // One block tells the ledger that it is back.
    assert!(matches!(work(60, true), (1..=2, _)));
}

#[test]
fn rows_are_archived_only_in_a_file_that_contains_them() {
    let mut master = a_master_with_a_long_shard();
    let content = ledger_of(&master).shard_content(SHARD);
    let digest =
        ledger::action::text::hex(&ledger::StoredShard::new(SHARD, [0; 16], &content).digest);
    let push = |file: &wire::record::StoredFile| {
        packed(
            Kind::PushCold,
            &json!({"shard": SHARD, "file": file.file.to_string(), "digest": digest}),
        )
    };
    let (right, other) = (a_file(&content), a_file(b"something else"));
    let refused = master.receives(
        CLIENT_PEER,
        command(&master, 9, 9, Kind::PushCold, &push(&right)),
    );
    assert!(refused[0].contains("file_unknown"), "{refused:?}");
    for file in [&right, &other] {
        master.receives(CLIENT_PEER, record_file(10, file));
    }
    let refused = master.receives(
        CLIENT_PEER,
        command(&master, 11, 9, Kind::PushCold, &push(&other)),
    );
    assert!(refused[0].contains("does not match shard"), "{refused:?}");
    assert_eq!(ledger_of(&master).rows().count(), 3);
    assert_eq!(
        master.receives(
            CLIENT_PEER,
            command(&master, 12, 9, Kind::PushCold, &push(&right))
        ),
        ["1: reply #12 done"]
    );
    assert_eq!(ledger_of(&master).rows().count(), 0);
    master.core.state().check_invariants();
}

#[test]
fn a_row_added_during_the_upload_of_its_shard_is_archived_next() {
    let mut master = a_master_with_a_long_shard();
    master.wait(LONG);
    does(&mut master, 9, Kind::NewJob, work(TIMES[3]));
    let root = ledger_of(&master).jobs_root();
    let (file, _) = stores(&mut master);
    assert_eq!(
        (
            ledger_of(&master).rows().count(),
            ledger_of(&master).jobs_root()
        ),
        (4, root)
    );
    assert!(
        master.core.state().files.get(file.file).is_none(),
        "the file is not recorded"
    );
    master.wait(LONG);
    stores(&mut master);
    assert_eq!(ledger_of(&master).rows().count(), 0);
}

#[test]
fn rows_loaded_from_a_file_stay_in_memory_for_a_while() {
    let mut master = a_master_with_a_long_shard();
    master.wait(LONG);
    let (file, bytes) = stores(&mut master);
    assert_eq!(
        asks(&mut master, 9, Kind::RemoveJob, &work(TIMES[0])),
        "row_cold"
    );
    let content = ledger::action::text::base64(&bytes);
    does(
        &mut master,
        10,
        Kind::LoadCold,
        json!({"shard":SHARD,"file":file.file.to_string(),"content":content}),
    );
    master.wait(Duration::from_secs(50));
    assert!(master.segments.is_empty());
    does(&mut master, 11, Kind::RemoveJob, work(TIMES[0]));
    does(&mut master, 12, Kind::NewJob, work(TIMES[3]));
    master.wait(LONG);
    stores(&mut master);
    assert_eq!(ledger_of(&master).rows().count(), 0);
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
    // The answer fills in defaults for all omitted fields, which makes it much larger than the request.
    let volume = json!({ "workload_id": 1, "node_id": node, "farmer_tid": 1, "size": 1, "stats_aggregator": vec![json!({}); 80_000] });
    let order = json!({
        "volumes": [volume],
        "expiration_provisioning": WALL / 1_000_000 + 600,
        "expiration_reservation": 4_000_000_000_u64,
    });
    let arguments = json!({ "customer_tid": 1, "data_reservation": order });
    let registered = asks(&mut master, 7, Kind::RegisterReservation, &arguments);
    assert!(registered.contains("done"), "{registered}");
    let replies = master.receives(CLIENT_PEER, question("reservations/workloads/1-1"));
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

/// The operator reserves a container on its own node W1. Also returns the signature that ends the reservation.
fn a_master_with_a_reservation() -> (Scenario, String) {
    let mut master = a_master_with_money();
    let image = a_file(b"an image");
    master.receives(CLIENT_PEER, record_file(2, &image));
    does(
        &mut master,
        3,
        Kind::StartPackage,
        json!({"name":"workloadmanager"}),
    );
    let node = offer_node(&mut master);
    let json = json!({
        "containers":[{"workload_id":1,"node_id":node,"flist":format!("file:{}", image.file),"capacity":{"cpu":2,"memory":512},
            "volumes":[{"volume_id":"-2","mountpoint":"/data"}]}],
        "volumes":[{"workload_id":2,"node_id":node,"size":1}],
        "signing_request_delete":{"signers":[1],"quorum_min":1},
        "expiration_provisioning":WALL / 1_000_000 + 600,"expiration_reservation":4_000_000_000_u64,
    });
    let json = json.to_string();
    let signature = |message: String| {
        ledger::action::text::hex(&ledger::action::signature(&OPERATOR, message.as_bytes()))
    };
    let customer = signature(json.clone());
    does(
        &mut master,
        7,
        Kind::RegisterReservation,
        json!({"json":json,"customer_tid":1,"customer_signature":customer}),
    );
    assert!(
        master.core.state().services().next().is_none(),
        "the farmer has not agreed yet"
    );
    does(
        &mut master,
        8,
        Kind::SignFarmer,
        json!({"reservation_id":1,"tid":1,"signature":signature(format!("1{json}farmer1"))}),
    );
    (master, signature(format!("1{json}delete1")))
}

#[test]
fn a_reserved_container_is_a_job_of_its_node_until_the_reservation_ends() {
    let (mut master, deletion) = a_master_with_a_reservation();
    let service = master
        .core
        .state()
        .services()
        .next()
        .expect("it starts when all have signed");
    assert_eq!(
        (service.settings.port, service.settings.limits.cpus_milli),
        (Some(31_000), 2_000)
    );
    assert!(
        service
            .placement
            .as_ref()
            .is_some_and(|placement| placement.nodes.iter().eq([&W1]))
    );

    let job = service.job;
    let shown = |master: &Scenario| {
        let reservation = ledger_of(master)
            .view("reservations/1")
            .expect("it exists")
            .body;
        let results = reservation["results"].as_array().expect("a list");
        let state = |result: &serde_json::Value| {
            format!("{} {}", result["workload_id"], result["state"]).replace('"', "")
        };
        (
            reservation["next_action"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            results.iter().map(state).collect::<Vec<_>>(),
        )
    };

    assert_eq!(
        shown(&master),
        ("DEPLOY".into(), vec!["1-2 OK".into()]),
        "only the volume has a result"
    );

    let runs = |items: &[ChunkItem]| {
        heartbeat_running(W1, boot(1), items, &vec![Duration::ZERO; items.len()])
    };
    master.receives(W1_PEER, runs(&[an_item(job, 0, 1, 1)]));
    master.wait(Duration::from_secs(2));
    assert_eq!(shown(&master).1, ["1-1 OK", "1-2 OK"]);
    let data = ledger_of(&master)
        .view("reservations/1")
        .expect("it exists")
        .body["results"][0]["data_json"]
        .to_string();
    assert!(data.contains("127.0.0.1:31000"), "{data}");

    does(
        &mut master,
        9,
        Kind::SignDelete,
        json!({"reservation_id":1,"tid":1,"signature":deletion}),
    );
    assert!(!master.core.state().jobs[&job].is_live());
    assert_eq!(shown(&master).0, "DELETE", "the node still runs it");
    master.wait(Duration::from_secs(2));
    assert_eq!(shown(&master).0, "DELETE");
    master.receives(W1_PEER, runs(&[]));
    master.wait(Duration::from_secs(2));
    assert_eq!(
        shown(&master),
        (
            "DELETED".into(),
            vec!["1-1 DELETED".into(), "1-2 DELETED".into()]
        )
    );
    master.core.state().check_invariants();
}

#[test]
fn a_reserved_container_is_started_again_whenever_it_fails() {
    let (mut master, _) = a_master_with_a_reservation();
    let job = master
        .core
        .state()
        .services()
        .next()
        .expect("it has started")
        .job;
    for attempt in 1..=100 {
        let ended = failed(W1, job, attempt, &[a_run(0, &[exit(1)])]).number(attempt.into());
        let reply = master.receives(W1_PEER, ended.frame());
        assert!(
            master.core.state().jobs[&job].is_live(),
            "attempt {attempt}: {reply:?}"
        );
    }
}
