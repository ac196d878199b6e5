//! Recording the CPU time of chunks in the jobs contract: ledger spec §7, K-2 and K-3.

use crate::support::*;
use ledger::journal::{JournalRecord, Replay};
use ledger::{ContributorRole, EventValue, Genesis, Kind, Ledger, LedgerEvent, MeteredWork};

const BOB: [u8; 16] = [3; 16];
const LB1: [u8; 16] = [4; 16];

/// bob and lb1 have a node each. Only bob is registered for alice.
fn at_work() -> World {
    let mut world = World::with_protocol("500.0000 ZIG", 0, ONE);
    world.register("lb1", 4);
    for (account, node) in [("bob", BOB), ("lb1", LB1)] {
        let mut halves = node;
        halves[..8].reverse();
        halves[8..].reverse();
        world.accept("operator", Kind::BindNode, Body::default().name(account).raw(&[1]).raw(&halves));
    }
    world
}

fn work(cpu_us: u64) -> MeteredWork {
    let (owner, researcher) = (name("alice"), name("alice"));
    MeteredWork { job: 7, owner, researcher, worker: BOB, worker_owner: None, dispatcher: LB1, cpu_us }
}

fn times(ledger: &Ledger, role: ContributorRole, who: &str) -> Option<(u64, u64)> {
    ledger.contribution(role, name(who), name("alice")).map(|it| (it.total_time, it.unpaid_time))
}

fn rows(ledger: &Ledger) -> Vec<u64> {
    ledger.rows().map(|row| row.time).collect()
}

fn dropped(events: &[LedgerEvent]) -> Vec<(EventValue, EventValue)> {
    let dropped = events.iter().filter(|event| event.kind == "jobs.meter_dropped");
    dropped.map(|event| (event.fields[0].1.clone(), event.fields[1].1.clone())).collect()
}

#[test]
fn e61_e62_each_job_adds_one_row_with_the_time_of_its_chunks() {
    let mut world = at_work();
    for (row, total) in [(250, 250), (251, 500)] {
        world.ledger.meter(&work(100), NOW);
        world.ledger.meter(&work(150), NOW);
        assert_eq!(times(&world.ledger, ContributorRole::Worker, "bob"), Some((total - 250, total - 250)));
        world.ledger.settle_work(7, NOW);
        assert!(rows(&world.ledger).contains(&row));
        assert_eq!(times(&world.ledger, ContributorRole::Worker, "bob"), Some((total, total)));
    }
    assert_eq!(times(&world.ledger, ContributorRole::Dispatcher, "lb1"), None);
    assert_eq!(rows(&world.ledger).len(), 2);
    assert!(world.ledger.settle_work(7, NOW).record.is_empty());
}

#[test]
fn registered_dispatchers_are_credited_without_a_row() {
    let mut world = at_work();
    world.accept("clusterjobs", Kind::RegisterDispatcher, Body::default().name("lb1").name("alice"));
    world.ledger.meter(&work(7), NOW);
    // The worker is unknown: only the dispatcher is credited.
    world.ledger.meter(&MeteredWork { worker: [9; 16], ..work(5) }, NOW);
    world.ledger.settle_work(7, NOW);
    assert_eq!(times(&world.ledger, ContributorRole::Dispatcher, "lb1"), Some((12, 12)));
    assert_eq!((times(&world.ledger, ContributorRole::Worker, "bob"), rows(&world.ledger)), (Some((7, 7)), vec![7]));
}

#[test]
fn contributors_need_no_registration() {
    let mut world = at_work();
    world.register("carol", 6);
    // No account is bound to the machine.
    let hers = MeteredWork { worker: [9; 16], worker_owner: Some(name("carol")), ..work(50) };
    world.ledger.meter(&hers, NOW);
    world.ledger.settle_work(7, NOW);
    assert_eq!(times(&world.ledger, ContributorRole::Worker, "carol"), Some((50, 50)));
    assert_eq!(world.accept("carol", Kind::Claim, Body::default())[4..], asset("0.0050 ZIG").encode());
    let history = world.ledger.view("accounts/carol/history").unwrap().body;
    let [earning] = &history.as_array().unwrap()[..] else { panic!("{history}") };
    assert_eq!((&earning["job"], &earning["sum"]), (&7.into(), &"0.0050 ZIG".into()), "{history}");
}

#[test]
fn a_fund_covers_its_debts_before_new_work() {
    let mut world = at_work();
    let covered = |world: &World| world.ledger.covered_time(name("alice"), name("alice"));
    assert_eq!(covered(&world), 5_000_000);
    world.ledger.meter(&work(1_000_000), NOW);
    assert_eq!(covered(&world), 4_000_000, "metered time counts even before it is recorded");
    world.ledger.settle_work(7, NOW);
    assert_eq!(covered(&world), 4_000_000);
    world.accept("bob", Kind::Claim, Body::default());
    assert_eq!(covered(&world), 4_000_000);
    assert_eq!(world.ledger.covered_time(name("bob"), name("alice")), 0);
}

#[test]
fn work_without_an_account_or_protocol_changes_nothing() {
    let mut world = at_work();
    let before = world.ledger.clone();
    let unknown = Some(name("nobody"));
    for work in [
        MeteredWork { researcher: name("bob"), ..work(5) },
        MeteredWork { worker: [9; 16], worker_owner: unknown, ..work(5) },
    ] {
        assert!(world.ledger.meter(&work, NOW).record.is_empty());
    }
    assert_eq!(world.ledger, before);
}

#[test]
fn metered_time_is_recorded_every_meter_flush_ticks() {
    let mut world = at_work();
    world.ledger.meter(&work(5), NOW);
    let ticks = Genesis::new(Vec::new()).meter_flush_ticks;
    for _ in 1..ticks {
        world.ledger.tick(NOW);
    }
    assert_eq!(times(&world.ledger, ContributorRole::Worker, "bob"), Some((0, 0)));
    world.ledger.tick(NOW);
    assert_eq!(times(&world.ledger, ContributorRole::Worker, "bob"), Some((5, 5)));
}

#[test]
fn metered_time_that_cannot_be_recorded_emits_an_event() {
    let mut world = at_work();
    world.ledger.meter(&work(5), NOW);
    world.accept("clusterjobs", Kind::ConnectRegistry, Body::default().name("x"));
    assert_eq!(dropped(&world.ledger.settle_work(7, NOW).events), [], "the time is kept until a registry is connected");
    let delete = Body::default().name("alice").name("alice");
    assert_eq!(world.submit("alice", Kind::DeleteProtocol, delete), Err("not_connected"));
    world.accept("clusterjobs", Kind::ConnectRegistry, Body::default().name("clusterreg"));
    world.ledger.settle_work(7, NOW);
    assert_eq!(times(&world.ledger, ContributorRole::Worker, "bob"), Some((5, 5)));

    let mut world = at_work();
    world.ledger.meter(&work(u64::MAX / 2), NOW);
    // The sum would overflow: the new time is dropped, the old one stays.
    let applied = world.ledger.meter(&work(1), NOW);
    assert_eq!(dropped(&applied.events), [(1.into(), "time_overflow".into())]);
    world.ledger.settle_work(7, NOW);
    assert_eq!(times(&world.ledger, ContributorRole::Worker, "bob"), Some((u64::MAX / 2, u64::MAX / 2)));
}

#[test]
fn the_journal_replays_metered_work() {
    let (mut ledger, mut journal) = Ledger::new(&genesis(), NOW);
    let mut world = at_work();
    for command in &world.commands {
        journal.extend(ledger.apply(command, NOW).record);
    }
    journal.extend(ledger.meter(&work(5), NOW).record);
    journal.extend(ledger.settle_work(7, NOW).record);
    world.ledger.meter(&work(5), NOW);
    world.ledger.settle_work(7, NOW);
    assert_eq!(world.ledger.hash(), ledger.hash());
    let mut replay = Replay::default();
    let mut rest = &journal[..];
    while !rest.is_empty() {
        replay.take(JournalRecord::decode(&mut rest).unwrap()).unwrap();
    }
    assert_eq!(replay.ledger, Some(ledger));
}
