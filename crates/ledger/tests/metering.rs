//! Recording the CPU time of chunks in the jobs contract.

use crate::support::*;
use ledger::journal::{JournalRecord, Replay};
use ledger::{
    ContributorRole, EventValue, Genesis, Kind, Ledger, LedgerEvent, MeteredWork, ProtocolKey,
};
use serde_json::json;

/// The time of all work: an hour after bob's worker was admitted.
const LATER: u64 = NOW + HOUR;
const HOUR: u64 = 3_600_000_000;

/// Creates a world in which alice's protocol pays one unit per microsecond, and has admitted two
/// CPUs of bob's worker.
fn at_work() -> World {
    let mut world = World::with_protocol("500.0000 ZIG", 0, ONE);
    world.offer("bob", json!({ "to": ["alice"], "price": "1 ZIG/cpu-hour" }));
    world.accept("alice", Kind::RegisterWorker, admission("bob", 2));
    world
}

fn admission(worker: &str, cpus: u32) -> Body {
    named(
        Kind::RegisterWorker,
        json!({ "worker": worker, "researcher": "alice", "cpus": cpus }),
    )
}

fn work(time: u64) -> MeteredWork {
    MeteredWork {
        job: 7,
        owner: name("alice"),
        researcher: name("alice"),
        node: Some(node_of("bob")),
        since_us: NOW,
        time,
    }
}

fn times(ledger: &Ledger, role: ContributorRole, who: &str) -> Option<(u64, u64)> {
    ledger
        .contribution(role, name(who), name("alice"))
        .map(|it| (it.total_time, it.unpaid_time))
}

fn rows(ledger: &Ledger) -> Vec<u64> {
    ledger.rows().map(|row| row.time).collect()
}

fn dropped(events: &[LedgerEvent]) -> Vec<(EventValue, EventValue)> {
    let dropped = events
        .iter()
        .filter(|event| event.kind == "jobs.meter_dropped");
    dropped
        .map(|event| (event.fields[0].1.clone(), event.fields[1].1.clone()))
        .collect()
}

#[test]
fn each_job_adds_one_row_with_the_time_of_its_chunks() {
    let mut world = at_work();
    for (row, total) in [(250, 250), (251, 500)] {
        world.ledger.meter(&work(100), LATER);
        world.ledger.meter(&work(150), LATER);
        assert_eq!(
            times(&world.ledger, ContributorRole::Worker, "bob"),
            Some((total - 250, 0))
        );
        world.ledger.settle_work(7, LATER);
        assert!(rows(&world.ledger).contains(&row));
        assert_eq!(
            times(&world.ledger, ContributorRole::Worker, "bob"),
            Some((total, 0))
        );
        assert_eq!(world.units("bob"), total as i64);
    }
    assert_eq!(
        times(&world.ledger, ContributorRole::Dispatcher, "operator"),
        None
    );
    assert_eq!(rows(&world.ledger).len(), 2);
    assert!(world.ledger.settle_work(7, LATER).record.is_empty());
}

#[test]
fn the_cluster_is_paid_for_its_own_nodes_and_as_the_dispatcher() {
    let mut world = World::with_protocol("500.0000 ZIG", HALF, ONE);
    world.ledger.meter(
        &MeteredWork {
            node: None,
            ..work(100)
        },
        LATER,
    );
    world.ledger.settle_work(7, LATER);
    assert_eq!(
        times(&world.ledger, ContributorRole::Dispatcher, "operator"),
        Some((100, 0))
    );
    assert_eq!(
        (world.units("operator"), rows(&world.ledger)),
        (150, vec![100])
    );
}

fn dispatcher(account: &str) -> Body {
    Body::default().name(account).name("alice")
}

/// Runs a job of alice's protocol for 100 microseconds on a node of the cluster.
fn run_a_job(world: &mut World) {
    let work = MeteredWork {
        node: None,
        ..work(100)
    };
    world.ledger.meter(&work, LATER);
    world.ledger.settle_work(7, LATER);
}

/// Adds carol, who owns a second protocol for alice.
fn add_second_owner(world: &mut World) {
    world.register("carol", 6);
    world.give("carol", 10_000);
    let protocol = json!({
        "title": "Second", "owner": "carol", "researcher": "alice", "fundaccount": "carol",
        "fund": "1.0000 ZIG", "tokencontract": "zgtoken", "datadir": "",
        "dispatcher_pay": "1.0000 ZIG/cpu-hour", "pay": "1.0000 ZIG/cpu-hour",
    });
    let protocol = named(Kind::AddProtocol, protocol);
    world.accept("carol", Kind::AddProtocol, protocol);
}

#[test]
fn the_dispatcher_that_the_owner_registers_is_paid_until_it_is_deleted() {
    let mut world = World::with_protocol("500.0000 ZIG", HALF, ONE);
    world.accept("alice", Kind::RegisterDispatcher, dispatcher("bob"));
    run_a_job(&mut world);
    assert_eq!(
        times(&world.ledger, ContributorRole::Dispatcher, "bob"),
        Some((100, 0))
    );
    assert_eq!((world.units("bob"), world.units("operator")), (50, 100));

    world.accept("alice", Kind::DeleteDispatcher, dispatcher("bob"));
    run_a_job(&mut world);
    assert_eq!((world.units("bob"), world.units("operator")), (50, 250));
}

#[test]
fn a_replaced_dispatcher_keeps_the_time_that_was_metered_for_it() {
    let mut world = World::with_protocol("500.0000 ZIG", HALF, ONE);
    world.register("carol", 6);
    world.accept("alice", Kind::RegisterDispatcher, dispatcher("bob"));
    let first = MeteredWork {
        node: None,
        ..work(20)
    };
    world.ledger.meter(&first, LATER);

    world.accept("alice", Kind::RegisterDispatcher, dispatcher("carol"));
    run_a_job(&mut world);
    assert_eq!((world.units("bob"), world.units("carol")), (10, 50));
}

#[test]
fn the_owner_of_another_protocol_cannot_replace_or_delete_the_dispatcher() {
    let mut world = World::with_protocol("500.0000 ZIG", HALF, ONE);
    add_second_owner(&mut world);
    world.accept("alice", Kind::RegisterDispatcher, dispatcher("bob"));

    assert_eq!(
        world.submit("carol", Kind::DeleteDispatcher, dispatcher("bob")),
        Err("not_registered")
    );
    world.accept("carol", Kind::RegisterDispatcher, dispatcher("bob"));
    world.accept("carol", Kind::DeleteDispatcher, dispatcher("bob"));
    world.accept("carol", Kind::RegisterDispatcher, dispatcher("carol"));

    run_a_job(&mut world);
    assert_eq!((world.units("bob"), world.units("carol")), (50, 0));
}

#[test]
fn a_contributor_that_is_registered_again_starts_without_unpaid_time() {
    let mut world = World::with_protocol("500.0000 ZIG", 0, ONE);
    world.accept("alice", Kind::RegisterDispatcher, dispatcher("bob"));
    run_a_job(&mut world);
    world.accept("alice", Kind::DeleteDispatcher, dispatcher("bob"));
    world.accept("alice", Kind::RegisterDispatcher, dispatcher("bob"));

    let protocol = Body::default().name("alice").name("alice");
    world.accept("alice", Kind::DeleteProtocol, protocol);
    assert_eq!(
        times(&world.ledger, ContributorRole::Dispatcher, "bob"),
        Some((0, 0))
    );
}

#[test]
fn a_node_is_paid_for_at_most_its_admitted_cpus_on_the_clock_of_the_masters() {
    let mut world = at_work();
    let claims = |world: &mut World, since_us, at| {
        let work = MeteredWork {
            since_us,
            ..work(u64::MAX)
        };
        let paid = world.ledger.paid_time(&work, at);
        world.ledger.meter(&work, at);
        paid
    };
    assert_eq!(
        claims(&mut world, 0, NOW + 10),
        20,
        "not for time before its admission"
    );
    assert_eq!(claims(&mut world, 0, NOW + 10), 0, "not twice");
    assert_eq!(
        claims(&mut world, NOW + 90, NOW + 100),
        20,
        "not for time without a job"
    );
    world.accept("alice", Kind::RegisterWorker, admission("bob", 8));
    assert_eq!(claims(&mut world, 0, NOW + 110), 80);
    let protocol = ProtocolKey {
        owner: name("alice"),
        researcher: name("alice"),
    };
    world.ledger.suspend(protocol, node_of("bob"), NOW + 110);
    assert!(
        world
            .ledger
            .admitted_nodes(name("alice"), name("alice"))
            .is_empty()
    );
    claims(&mut world, 0, LATER);
    assert_eq!(
        claims(&mut world, 0, LATER + HOUR),
        0,
        "a suspect worker earns nothing more"
    );
    world.accept("alice", Kind::RegisterWorker, admission("bob", 1));
    assert_eq!(claims(&mut world, 0, LATER + HOUR), HOUR);
}

#[test]
fn both_sides_agree_to_an_admission() {
    let mut world = at_work();
    world.register("carol", 6);
    let admitted = |world: &World| {
        world
            .ledger
            .admitted_nodes(name("alice"), name("alice"))
            .len()
    };
    assert_eq!(
        world.submit("alice", Kind::RegisterWorker, admission("carol", 1)),
        Err("worker_unknown")
    );
    for (terms, cpus, code) in [
        (json!({ "to": ["bob"] }), 1, "not_offered"),
        (
            json!({ "price": "360001 ZIG/cpu-hour" }),
            1,
            "price_too_high",
        ),
        (json!({}), 9, "cpus_invalid"),
    ] {
        world.offer("carol", terms);
        assert_eq!(
            world.submit("alice", Kind::RegisterWorker, admission("carol", cpus)),
            Err(code)
        );
    }
    assert_eq!(
        world.submit("carol", Kind::RegisterWorker, admission("carol", 1)),
        Err("not_authorized")
    );
    assert_eq!(admitted(&world), 1);
    world.offer("bob", json!({ "price": "360001 ZIG/cpu-hour" }));
    assert_eq!(admitted(&world), 0);
}

#[test]
fn a_fund_that_pays_by_hand_owes_until_its_payout_and_the_statement_shows_both_sides() {
    let mut world = World::with_money();
    world.accept(
        "alice",
        Kind::AddProtocol,
        protocol("Pi", "500.0000 ZIG", 0, ONE).raw(&[1]),
    );
    world.offer("bob", json!({}));
    world.accept("alice", Kind::RegisterWorker, admission("bob", 2));
    world.ledger.meter(&work(50), LATER);
    world.tick_until(60);
    assert_eq!(
        (
            times(&world.ledger, ContributorRole::Worker, "bob"),
            world.units("bob")
        ),
        (Some((50, 50)), 0)
    );
    let statement = |account: &str| {
        world
            .ledger
            .view(&format!("accounts/{account}/statement"))
            .unwrap()
            .body
    };
    assert_eq!(
        statement("bob")["earned"],
        json!([{ "with": "alice", "sum": "0.0050 ZIG", "due": "0.0050 ZIG" }])
    );
    assert_eq!(
        statement("alice")["spent"],
        json!([{ "with": "bob", "sum": "0.0050 ZIG", "due": "0.0050 ZIG" }])
    );
    assert_eq!(
        statement("alice")["locked"],
        json!([{ "for": "fund of alice", "sum": "500.0000 ZIG" }])
    );
    let payout = Body::default()
        .name("alice")
        .name("alice")
        .name("alice")
        .name("bob")
        .text("worker");
    world.accept("alice", Kind::Payout, payout);
    assert_eq!(world.units("bob"), 50);
    for (account, sum) in [("bob", "0.0050 ZIG"), ("alice", "-0.0050 ZIG")] {
        let history = world
            .ledger
            .view(&format!("accounts/{account}/history"))
            .unwrap()
            .body;
        assert_eq!(
            (&history[0]["job"], &history[0]["sum"]),
            (&7.into(), &sum.into()),
            "{history}"
        );
    }
}

#[test]
fn a_fund_covers_its_debts_before_new_work() {
    let mut world = at_work();
    let covered = |world: &World| world.ledger.covered_time(name("alice"), name("alice"));
    assert_eq!(covered(&world), 5_000_000);
    world.ledger.meter(&work(1_000_000), LATER);
    assert_eq!(
        covered(&world),
        4_000_000,
        "metered time counts even before it is recorded"
    );
    world.ledger.settle_work(7, LATER);
    assert_eq!(covered(&world), 4_000_000);

    assert_eq!(world.ledger.covered_time(name("bob"), name("alice")), 0);
}

#[test]
fn work_without_an_admission_or_protocol_changes_nothing() {
    let mut world = at_work();
    let before = world.ledger.clone();

    for work in [
        MeteredWork {
            researcher: name("bob"),
            ..work(5)
        },
        MeteredWork {
            node: Some([9; 16]),
            ..work(5)
        },
    ] {
        assert!(world.ledger.meter(&work, LATER).record.is_empty());
    }
    assert_eq!(world.ledger, before);
}

#[test]
fn metered_time_is_recorded_every_meter_flush_ticks() {
    let mut world = at_work();
    world.ledger.meter(&work(5), LATER);
    let ticks = Genesis::new(Vec::new()).meter_flush_ticks;
    for _ in 1..ticks {
        world.ledger.tick(NOW);
    }
    assert_eq!(
        times(&world.ledger, ContributorRole::Worker, "bob"),
        Some((0, 0))
    );
    world.ledger.tick(NOW);
    assert_eq!(
        times(&world.ledger, ContributorRole::Worker, "bob"),
        Some((5, 0))
    );
}

#[test]
fn metered_time_that_cannot_be_recorded_emits_an_event() {
    let mut world = at_work();
    world.ledger.meter(&work(5), LATER);
    world.accept(
        "clusterjobs",
        Kind::ConnectRegistry,
        Body::default().name("x"),
    );
    assert_eq!(
        dropped(&world.ledger.settle_work(7, LATER).events),
        [],
        "the time is kept until a registry is connected"
    );
    let delete = Body::default().name("alice").name("alice");
    assert_eq!(
        world.submit("alice", Kind::DeleteProtocol, delete),
        Err("not_connected")
    );
    world.accept(
        "clusterjobs",
        Kind::ConnectRegistry,
        Body::default().name("clusterreg"),
    );
    world.ledger.settle_work(7, LATER);
    assert_eq!(
        times(&world.ledger, ContributorRole::Worker, "bob"),
        Some((5, 0))
    );

    let mut world = at_work();
    let work = |time| MeteredWork {
        node: None,
        ..work(time)
    };
    world.ledger.meter(&work(u64::MAX / 2), LATER);
    // The sum would overflow: the new time is dropped, the old one stays.
    let applied = world.ledger.meter(&work(1), LATER);
    assert_eq!(
        dropped(&applied.events),
        [(1.into(), "time_overflow".into())]
    );
    world.ledger.settle_work(7, LATER);
    assert_eq!(
        times(&world.ledger, ContributorRole::Worker, "operator").map(|times| times.0),
        Some(u64::MAX / 2)
    );
}

#[test]
fn the_journal_replays_metered_work() {
    let (mut ledger, mut journal) = Ledger::new(&genesis(), NOW);
    let mut world = at_work();
    for command in &world.commands {
        journal.extend(
            ledger
                .apply_on(command, offered(command).as_ref(), NOW)
                .record,
        );
    }
    journal.extend(ledger.meter(&work(5), LATER).record);
    journal.extend(ledger.settle_work(7, LATER).record);
    world.ledger.meter(&work(5), LATER);
    world.ledger.settle_work(7, LATER);
    assert_eq!(world.ledger.hash(), ledger.hash());
    let mut replay = Replay::default();
    let mut rest = &journal[..];
    while !rest.is_empty() {
        replay
            .take(JournalRecord::decode(&mut rest).unwrap())
            .unwrap();
    }
    assert_eq!(replay.ledger, Some(ledger));
}
