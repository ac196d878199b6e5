//! Several keys of one account, and accounts that are closed.

use crate::support::*;
use ledger::journal::{JournalRecord, Replay};
use ledger::{Admission, Kind, Ledger};

fn pay(to: &str) -> Body {
    Body::default()
        .name("zgtoken")
        .name("alice")
        .name(to)
        .asset("1.0000 ZIG")
        .text("")
}

fn is_admitted(ledger: &Ledger, command: &[u8]) -> bool {
    ledger.admit(command) == Admission::Propose
}

#[test]
fn each_key_has_its_own_nonces_and_never_comes_back() {
    let mut world = World::with_money();
    let (alice, second) = (name("alice"), |nonce| {
        command(7, "alice", nonce, Kind::Transfer, &pay("bob"))
    });
    assert!(!is_admitted(&world.ledger, &second(1)));
    world
        .ledger
        .add_key(alice, public(7), [1; 32], NOW)
        .reply
        .outcome
        .unwrap();
    world
        .apply(&command(2, "alice", u64::MAX, Kind::Transfer, &pay("bob")))
        .reply
        .outcome
        .unwrap();
    world.apply(&second(5)).reply.outcome.unwrap();
    assert!(!is_admitted(&world.ledger, &second(4)) && is_admitted(&world.ledger, &second(6)));
    // A login has one key.
    world
        .ledger
        .add_key(alice, public(8), [1; 32], NOW)
        .reply
        .outcome
        .unwrap();
    assert!(!is_admitted(&world.ledger, &second(6)));
    for (account, key) in [
        ("alice", 7),
        ("alice", 8),
        ("alice", 3),
        ("clusterjobs", 20),
        ("zgtoken", 20),
    ] {
        assert!(
            world
                .ledger
                .add_key(name(account), public(key), [2; 32], NOW)
                .reply
                .outcome
                .is_err(),
            "{account} {key}"
        );
    }
}

#[test]
fn an_audit_accepts_the_signatures_of_a_key_that_was_revoked_later() {
    let (mut ledger, mut journal) = Ledger::new(&genesis(), NOW);
    let (operator, roles) = (name("operator"), Body::default().name("clusterreg").u16(2));
    journal.extend(ledger.add_key(operator, public(7), [1; 32], NOW).record);
    journal.extend(
        ledger
            .apply(&command(7, "operator", 1, Kind::SetRoles, &roles), NOW)
            .record,
    );
    journal.extend(ledger.end_logins(&[(operator, [1; 32])], NOW).record);
    assert!(!is_admitted(
        &ledger,
        &command(7, "operator", 2, Kind::SetRoles, &roles)
    ));
    let (mut replay, mut rest) = (Replay::default(), &journal[..]);
    while let Some(record) = JournalRecord::decode(&mut rest) {
        replay.take(record).unwrap();
    }
    assert_eq!((replay.number(), replay.ledger), (4, Some(ledger)));
}

#[test]
fn two_keys_cannot_buy_the_same_agreement() {
    let mut world = World::with_money();
    world.give("bob", 1_000);
    let offer = Body::default()
        .u64(100)
        .u64(1)
        .text("w")
        .text("")
        .raw(&[0, 0]);
    world.accept("bob", Kind::RegisterMarketWorker, offer);
    world
        .ledger
        .add_key(name("alice"), public(7), [1; 32], NOW)
        .reply
        .outcome
        .unwrap();
    let purchase = |length| {
        Body::default()
            .u32(1)
            .u64(length)
            .u64(100)
            .raw(&[0])
            .text("")
            .u32(0)
    };
    world
        .apply(&command(2, "alice", 99, Kind::BuyContract, &purchase(1)))
        .reply
        .outcome
        .unwrap();
    world.tick_with(&["bob"], 3);
    let again = world.apply(&command(7, "alice", 99, Kind::BuyContract, &purchase(2)));
    assert_eq!(again.reply.outcome.unwrap_err().code, "nonce_replayed");
}

#[test]
fn the_heir_of_a_closed_account_gets_what_is_left_after_its_debts_and_what_comes_later() {
    let mut world = World::with_protocol("500.0000 ZIG", 0, ONE);
    world.accept("operator", Kind::NewJob, job(10_000));
    world
        .ledger
        .close_account(name("alice"), Some(name("carol")), NOW);
    world.ledger.check_invariants();
    assert_eq!(
        ["alice", "bob", "carol"].map(|account| world.units(account)),
        [0, 10_000, 9_990_000]
    );
    assert!(!is_admitted(
        &world.ledger,
        &command(2, "alice", 99, Kind::Transfer, &pay("bob"))
    ));
    world
        .ledger
        .close_account(name("carol"), Some(name("alice")), NOW);
    world.accept(
        "bob",
        Kind::Transfer,
        Body::default()
            .name("zgtoken")
            .name("bob")
            .name("alice")
            .pay(1)
            .text(""),
    );
    assert_eq!((world.units("alice"), world.units("carol")), (0, 9_990_001));
}
