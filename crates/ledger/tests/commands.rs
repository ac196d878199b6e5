//! Signed commands, their nonces and replies.

use crate::support::*;
use ledger::action::text;
use ledger::{Admission, Asset, Kind};
use sha2::Digest;

/// newjob(alice, bob, 250) by clusterjobs with nonce 1.
const C1: &str = "5a4743317766554433221100ffeeddccbbaa998800f0a1efaa8c754401000000000000000601180000000000000000855c340000000000000e3dfa00000000000000";
const C1_SIGNATURE: &str = "569dbb0d988b83fb6adbfed72f53e3589e796390e73def1221010246df91074d2748b090cb024092e74149f108760a8d1c7b2f76c1a2ee3c8ee1a4df8a04ff03";

fn c1() -> Vec<u8> {
    hex(&[C1, C1_SIGNATURE].concat())
}

/// A world in which the `newjob` test vector succeeds.
fn a_world() -> World {
    World::with_protocol("500.0000 ZIG", ONE_TENTH, HALF)
}

/// Expects the command to be refused before it enters the log, and returns the error code.
fn refused(world: &World, command: &[u8]) -> String {
    let Admission::Refused(reply) = world.ledger.admit(command) else {
        panic!("the command would enter the log")
    };
    reply
        .outcome
        .expect_err("a refusal is an error")
        .code
        .into_owned()
}

#[test]
fn a_resent_command_has_one_effect_and_the_same_reply() {
    let mut world = a_world();
    let first = world.apply(&c1());
    assert_eq!((first.reply.outcome.is_ok(), first.events.len()), (true, 1));
    let again = world.apply(&c1());
    assert!(again.events.is_empty() && again.reply.is_replayed);
    assert_eq!(
        ledger::Reply {
            is_replayed: false,
            ..again.reply.clone()
        },
        first.reply
    );
    assert_eq!(world.ledger.admit(&c1()), Admission::Answered(again.reply));
    let bob = world
        .ledger
        .contribution(ledger::ContributorRole::Worker, name("bob"), name("alice"))
        .unwrap();
    assert_eq!((bob.total_time, bob.unpaid_time), (250, 250));

    let other = command(1, "clusterjobs", 1, Kind::NewJob, &job(300));
    assert_eq!(refused(&world, &other), "nonce_replayed");
    assert_eq!(
        world
            .ledger
            .account(name("clusterjobs"))
            .unwrap()
            .last_nonce(),
        1
    );
}

#[test]
fn a_changed_command_is_refused() {
    let mut world = a_world();
    let last_nonce = |world: &World| {
        world
            .ledger
            .account(name("clusterjobs"))
            .unwrap()
            .last_nonce()
    };
    let by_another = signed(2, hex(C1));
    assert_eq!(refused(&world, &by_another), "signature_invalid");
    assert_eq!(
        world.apply(&by_another).reply.outcome.unwrap_err().code,
        "signature_invalid"
    );
    let mut elsewhere = hex(C1);
    elsewhere[4] ^= 1;
    assert_eq!(refused(&world, &signed(1, elsewhere)), "cluster_mismatch");
    assert_eq!(last_nonce(&world), 0);

    let mut longer = [&hex(C1)[..], &[0]].concat();
    longer[38] = 25;
    assert_eq!(
        world
            .apply(&signed(1, longer))
            .reply
            .outcome
            .unwrap_err()
            .code,
        "body_malformed"
    );
    assert_eq!(last_nonce(&world), 1);
}

#[test]
fn malformed_unsigned_and_replayed_commands_stay_out_of_the_log() {
    let mut world = World::new();
    let connect = |n, sender, nonce| {
        command(
            n,
            sender,
            nonce,
            Kind::ConnectRegistry,
            &Body::default().name("clusterreg"),
        )
    };
    assert_eq!(
        refused(&world, &connect(1, "clusterjobs", 0)),
        "nonce_replayed"
    );
    assert_eq!(refused(&world, &connect(7, "nobody", 1)), "sender_unknown");
    assert_eq!(
        refused(&world, &vec![0; (1 << 20) + 1]),
        "command_too_large"
    );
    let whole = connect(1, "clusterjobs", 1);
    for cut in [0, 41, 105] {
        assert_eq!(refused(&world, &whole[..cut]), "envelope_malformed");
    }
    for (at, field) in [(0, "magic"), (38, "body_length")] {
        let mut changed = whole[..whole.len() - 64].to_vec();
        changed[at] ^= 1;
        assert_eq!(
            refused(&world, &signed(1, changed)),
            "envelope_malformed",
            "{field}"
        );
    }
    assert_eq!(
        world
            .ledger
            .account(name("clusterjobs"))
            .unwrap()
            .last_nonce(),
        0
    );

    // Nonces may have gaps.
    assert!(
        world
            .apply(&connect(1, "clusterjobs", 9_000_000_000_000))
            .reply
            .outcome
            .is_ok()
    );
    assert_eq!(
        refused(&world, &connect(1, "clusterjobs", 2)),
        "nonce_replayed"
    );
}

#[test]
fn a_rejected_command_uses_up_its_nonce() {
    let mut world = a_world();
    let before = world.ledger.account(name("alice")).unwrap().last_nonce();
    assert_eq!(
        world.submit("alice", Kind::NewJob, job(250)),
        Err("not_authorized")
    );
    assert_eq!(
        world.ledger.account(name("alice")).unwrap().last_nonce(),
        before + 1
    );
    let unknown = ledger::command::message(CLUSTER, name("alice"), before + 2, 0xffff, b"");
    let applied = world.apply(&signed(2, unknown));
    assert_eq!(applied.reply.outcome.unwrap_err().code, "kind_unknown");
}

#[test]
fn the_last_16_replies_are_kept() {
    let mut world = World::with_money();
    let pay = || {
        Body::default()
            .name("zgtoken")
            .name("alice")
            .name("bob")
            .asset("0.0001 ZIG")
            .text("")
    };
    let commands: Vec<_> = (0..17)
        .map(|_| world.command("alice", Kind::Transfer, pay()))
        .collect();
    commands
        .iter()
        .for_each(|command| assert!(world.apply(command).reply.outcome.is_ok()));
    assert_eq!(refused(&world, &commands[0]), "nonce_replayed");
    assert!(
        matches!(world.ledger.admit(&commands[1]), Admission::Answered(reply) if reply.is_replayed)
    );
    let (_, has) = world.ledger.balances(name("bob")).next().unwrap();
    assert_eq!(has, Asset { amount: 17, ..has });
}

#[test]
fn after_the_largest_nonce_every_command_is_refused() {
    let mut world = World::new();
    let last = |kind| command(2, "alice", u64::MAX, kind, &Body::default());
    world.apply(&last(Kind::NewJob));
    assert_eq!(refused(&world, &last(Kind::Payout)), "nonce_replayed");
    assert_eq!(
        world
            .apply(&last(Kind::Payout))
            .reply
            .outcome
            .unwrap_err()
            .code,
        "nonce_replayed"
    );
}

#[test]
fn rejection_messages_have_at_most_256_bytes() {
    let mut world = World::with_money();
    let pay = Body::default()
        .name("zgtoken")
        .name("alice")
        .name("bob")
        .asset("0.0001 ZIG");
    let command = world.command(
        "alice",
        Kind::Transfer,
        pay.text(&"é\u{7f}".repeat(100_000)),
    );
    let refusal = world.apply(&command).reply.outcome.unwrap_err();
    assert_eq!(refusal.code, "text_invalid");
    assert!(refusal.message.len() <= 256);
}

#[test]
fn block_hashes_match_their_test_vectors() {
    let mut world = World::new();
    let hash = |world: &World| world.ledger.block_hash().to_vec();
    assert_eq!(
        hash(&world),
        hex("cfcf40c285f947ba0066bb7f90ef628cf4c3d494e720499e0073d526324dbd67")
    );
    // The next two hashes are for a ledger without alice's registration.
    world.ledger = ledger::Ledger::new(&genesis(), NOW).0;
    world.ledger.tick(NOW);
    assert_eq!(
        hash(&world),
        hex("0371823591608930f782b974f894d6c1716f9fe8a90d504f32eeca4172bcc398")
    );
    // The `newjob` command is rejected, but the block hash covers it.
    assert_eq!(
        world.apply(&c1()).reply.outcome.unwrap_err().code,
        "protocol_unknown"
    );
    world.ledger.tick(NOW - 1);
    assert_eq!(
        hash(&world),
        hex("1b1cc336b0d67b05d047aae9c06e4535d533ad4b341c8b459744c4dfa8521ff6")
    );
    assert_eq!(
        (world.ledger.height(), world.ledger.epoch()),
        (2, NOW / 1_000_000)
    );
}

#[test]
fn journal_and_snapshot_formats_are_stable() {
    let mut world = World::with_money();
    let pay = |quantity| {
        Body::default()
            .name("zgtoken")
            .name("alice")
            .name("bob")
            .asset(quantity)
            .text("")
    };
    world.accept("alice", Kind::Transfer, pay("12.3456 ZIG"));
    assert_eq!(
        world.submit("alice", Kind::Transfer, pay("12.345 ZIG")),
        Err("symbol_mismatch")
    );
    // If these hashes change, existing journals fail their audit and snapshots cannot be loaded
    // after an upgrade. The only harmless cause is a reworded rejection message: the snapshot
    // contains its text.
    let hash = "b690865a6dd1644e7ee0bf9cd8965191757a701ee6c264f81b0bc2236dc74e74";
    let snapshot = "6c2079465ebf32d5feecd4b0a42983a7e32c961ecf1c0c6fb42015345cd669cb";
    let encoded = sha2::Sha256::digest(world.ledger.encode());
    assert_eq!(
        [&world.ledger.hash()[..], &encoded].map(text::hex),
        [hash, snapshot]
    );
}
