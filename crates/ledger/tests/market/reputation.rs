//! How uptime, wrong outputs and testers change a seller's score and rental.

use super::*;

/// Returns bob's score after a rental in which his node is up for `up` blocks and then down for
/// `down` blocks. `ender` ends the rental.
fn score_after(up: u64, down: u64, ender: &str) -> u64 {
    let mut world = World::with_money();
    world.offer("bob", json!({}));
    let wanted = Wanted {
        redundancy: 1,
        length: 2_000,
        ..PLAIN
    };
    let deal = bought(&world.accept("alice", Kind::BuyContract, wanted.body()));

    world.tick_with(&["bob"], up);
    world.tick_until(up + down);
    let address = Body::default().raw(&deal.address);
    world.accept(ender, Kind::EndAgreement, address);
    world.ledger.reputation(name("bob")).score()
}

#[test]
fn a_worker_fails_if_it_is_down_for_more_than_a_tenth_of_its_blocks_or_a_minute() {
    assert_eq!(score_after(3, 27, "alice"), 333);
    assert_eq!(score_after(90, 10, "alice"), 666);
    assert_eq!(score_after(89, 11, "alice"), 333);
    assert_eq!(score_after(1_000, 60, "alice"), 666);
    assert_eq!(score_after(1_000, 61, "alice"), 333);
}

#[test]
fn a_client_cannot_turn_a_few_missed_blocks_into_a_failure() {
    assert_eq!(score_after(0, 0, "alice"), 500);
    assert_eq!(score_after(1, 5, "alice"), 500);
}

#[test]
fn a_seller_who_ends_a_rental_earns_no_pass_and_escapes_no_failure() {
    assert_eq!(score_after(30, 0, "bob"), 500);
    assert_eq!(score_after(3, 27, "bob"), 333);
}

#[test]
fn the_uptime_of_a_rented_node_falls_with_each_block_that_it_misses() {
    let mut world = World::with_money();
    world.offer("bob", json!({}));
    buy_from(&mut world, &["bob"]);

    for second in 1..=40 {
        let now = NOW + second * 1_000_000;
        if second <= 10 {
            world.ledger.on_nodes_up(&[node_of("bob")], now);
        }
        world.ledger.tick(now);
    }

    let offer = world.ledger.offer(node_of("bob")).unwrap();
    assert_eq!(world.ledger.uptime(offer), 250);
}

/// Runs a job of `owner` on alice's agreement with all sellers, in which bob's output is wrong.
/// Returns bob's verdict.
fn run_with_wrong_output(world: &mut World, owner: &str) -> Value {
    let deal = buy_from(world, &ALL);
    world.accept("alice", Kind::AttachJob, attach(deal.address));
    world.tick_with(&ALL, deal.end);

    let mut replay = Replay {
        ledger: Some(world.ledger.clone()),
    };
    let judged = world
        .ledger
        .judge_wrong_output([5; 16], name(owner), name("bob"), NOW);
    let record = JournalRecord::decode(&mut &judged.record[..]).expect("a record");
    assert_eq!(replay.take(record), Ok(()));

    shown(world, deal.address)["workers"][0]["verdict"].clone()
}

#[test]
fn wrong_outputs_cost_a_seller_every_pass_but_one_failure_for_each_client() {
    let mut world = a_market();

    assert_eq!(run_with_wrong_output(&mut world, "alice"), "fail");
    assert_eq!(run_with_wrong_output(&mut world, "alice"), Value::Null);

    let scores = ALL.map(|seller| world.ledger.reputation(name(seller)).score());
    assert_eq!(scores, [333, 750, 750]);
    assert_eq!(world.units("bob"), 2 * 40 * 3, "pay is for time");
}

#[test]
fn a_seller_cannot_outvote_a_rival_with_a_job_of_her_own() {
    let mut world = a_market();

    assert_eq!(run_with_wrong_output(&mut world, "carol"), Value::Null);
    assert_eq!(world.ledger.reputation(name("bob")).score(), 500);
}

/// A result that comes after the end has no effect.
#[test]
fn a_check_that_a_worker_fails_and_the_testers_pass_ends_its_rental() {
    let mut world = a_market();
    let before = world.units("alice");
    let deal = a_tested_deal(&mut world);
    assert_eq!(
        (deal.cost, testers(&world, deal.address)),
        (320 + 30, vec!["dave".into()])
    );
    assert_eq!(
        world.ledger.served_agreements().count(),
        0,
        "the buyer's job must not be able to disturb the check"
    );
    check(&mut world, deal.address, &[("bob", 1), ("dave", 1)]);
    assert_eq!(
        world.ledger.running_checks().count(),
        1,
        "carol still has time"
    );
    check(
        &mut world,
        deal.address,
        &[("bob", 1), ("carol", 2), ("dave", 1)],
    );
    check(
        &mut world,
        deal.address,
        &[("bob", 2), ("carol", 1), ("dave", 1)],
    );
    // bob alone is not a majority of two. Everybody is paid for the time so far.
    assert_eq!(state(&world, deal.address), AgreementState::Settled);
    assert_eq!(
        [
            world.units("bob"),
            world.units("carol"),
            world.units("dave")
        ],
        [15, 25, 5]
    );
    assert_eq!(world.units("alice"), before - 45);
    let [bob, carol, dave] = ALL.map(|account| world.ledger.reputation(name(account)));
    assert_eq!(
        (
            bob.score(),
            carol.score(),
            dave.reports,
            dave.agreed_with_majority
        ),
        (666, 333, 1, 1)
    );
}

#[test]
fn a_tester_that_lies_or_fails_ends_no_rental() {
    for lie in [0, 2] {
        let mut world = a_market();
        let deal = a_tested_deal(&mut world);
        check(
            &mut world,
            deal.address,
            &[("bob", 1), ("carol", 1), ("dave", lie)],
        );
        assert_eq!(world.ledger.served_agreements().count(), 1);
        world.tick_with(&ALL, 1040);
        let [bob, _, dave] = ALL.map(|account| world.ledger.reputation(name(account)));
        assert_eq!(
            (
                world.units("bob"),
                bob.passed,
                dave.reports,
                dave.agreed_with_majority
            ),
            (120, 1, 1, 0)
        );
    }
}
