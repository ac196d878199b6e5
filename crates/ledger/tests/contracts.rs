//! The jobs and the registry contract.

use crate::support::*;
use ledger::{ContributorRole, JobRow, Kind};

fn bob_for_alice() -> Body {
    Body::default().name("bob").name("alice")
}

fn payout(contributor: &str, role: &str) -> Body {
    Body::default()
        .name("alice")
        .name("alice")
        .name("alice")
        .name(contributor)
        .text(role)
}

fn times(world: &World, who: &str, role: ContributorRole) -> (u64, u64) {
    let it = world
        .ledger
        .contribution(role, name(who), name("alice"))
        .expect("a registered contributor");
    (it.total_time, it.unpaid_time)
}

#[test]
fn work_is_recorded_once_and_paid_once() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, HALF);
    world.accept("clusterjobs", Kind::NewJob, job(250));
    assert_eq!(
        world.submit("clusterjobs", Kind::NewJob, job(250)),
        Err("job_exists")
    );
    world.accept("clusterjobs", Kind::NewJob, job(300));
    world.accept("clusterjobs", Kind::RemoveJob, job(250));
    assert_eq!(
        world.submit("clusterjobs", Kind::RemoveJob, job(250)),
        Err("job_unknown")
    );
    assert_eq!(times(&world, "bob", ContributorRole::Worker), (550, 550));
    let returned = world.accept("alice", Kind::Payout, payout("bob", "worker"));
    assert_eq!(returned, [&asset("0.0275 ZIG").encode()[..], &[1]].concat());
    assert_eq!(
        (
            times(&world, "bob", ContributorRole::Worker),
            world.units("bob")
        ),
        ((550, 0), 275)
    );
    assert_eq!(
        world
            .ledger
            .protocol(name("alice"), name("alice"))
            .unwrap()
            .fund,
        asset("499.9725 ZIG")
    );
    assert_eq!(
        world.submit("alice", Kind::Payout, payout("bob", "worker")),
        Err("nothing_to_pay")
    );
    world.accept("clusterjobs", Kind::NewJob, job(250));
}

/// Adds a protocol of alice for carol's research, with bob as a worker.
fn with_carol(world: &mut World) {
    world.register("carol", 6);
    let protocol = Body::default()
        .text("e")
        .name("alice")
        .name("carol")
        .text("")
        .name("alice")
        .asset("1.0000 ZIG");
    world.accept(
        "alice",
        Kind::AddProtocol,
        protocol.name("zgtoken").pay(ONE).pay(ONE),
    );
    world.accept(
        "operator",
        Kind::RegisterWorker,
        Body::default().name("bob").name("carol"),
    );
}

#[test]
fn contributors_are_registered_once() {
    let mut world = World::with_money();
    let roles = [
        (Kind::RegisterWorker, Kind::DeleteWorker),
        (Kind::RegisterDispatcher, Kind::DeleteDispatcher),
    ];
    for (register, _) in roles {
        assert_eq!(
            world.submit("clusterjobs", register, bob_for_alice()),
            Err("protocol_unknown")
        );
    }

    world.accept(
        "alice",
        Kind::AddProtocol,
        protocol("Pi", "500.0000 ZIG", ONE, HALF),
    );
    for (register, delete) in roles {
        let nobody = Body::default().name("nobody").name("alice");
        assert_eq!(
            world.submit("clusterjobs", register, nobody),
            Err("account_unknown")
        );
        assert_eq!(
            world.submit("bob", register, bob_for_alice()),
            Err("not_authorized")
        );

        world.accept("clusterjobs", register, bob_for_alice());
        assert_eq!(
            world.submit("clusterjobs", register, bob_for_alice()),
            Err("already_registered")
        );

        assert_eq!(
            world.submit("bob", delete, bob_for_alice()),
            Err("not_authorized")
        );
        world.accept("clusterjobs", delete, bob_for_alice());
        assert_eq!(
            world.submit("clusterjobs", delete, bob_for_alice()),
            Err("not_registered")
        );
    }

    assert_eq!(
        world.submit("clusterjobs", Kind::UpdateDispatcher, job(1)),
        Err("not_registered")
    );
    world.accept("clusterjobs", Kind::RegisterDispatcher, bob_for_alice());
    world.accept("clusterjobs", Kind::UpdateDispatcher, job(1));
    world.accept("clusterjobs", Kind::UpdateDispatcher, job(1));
    for (time, code) in [
        (0, "time_zero"),
        (1 << 63, "time_overflow"),
        (i64::MAX as u64, "time_overflow"),
    ] {
        assert_eq!(
            world.submit("clusterjobs", Kind::UpdateDispatcher, job(time)),
            Err(code),
            "{time}"
        );
    }

    assert_eq!(
        (
            times(&world, "bob", ContributorRole::Dispatcher),
            world.ledger.rows().count()
        ),
        ((2, 2), 0)
    );
    assert_eq!(
        world.submit("clusterjobs", Kind::DeleteDispatcher, bob_for_alice()),
        Err("unpaid_remaining")
    );
}

#[test]
fn payout_uses_the_rate_of_the_role_and_names_the_protocol() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, HALF);
    world.accept("clusterjobs", Kind::RegisterDispatcher, bob_for_alice());
    world.accept("clusterjobs", Kind::NewJob, job(100));
    world.accept("clusterjobs", Kind::UpdateDispatcher, job(100));
    for (role, quantity) in [("worker", "0.0050 ZIG"), ("dispatcher", "0.0100 ZIG")] {
        let command = world.command("alice", Kind::Payout, payout("bob", role));
        let events = world.apply(&command).events;
        assert_eq!(events[0].kind, "token.transferred");
        let memo = format!("payout {role}: Pi ⅔");
        for field in [
            ("memo".into(), memo.as_str().into()),
            ("quantity".into(), asset(quantity).into()),
        ] {
            assert!(events[0].fields.contains(&field), "{events:?}");
        }
    }
}

#[test]
fn only_its_owner_deletes_a_protocol() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, HALF);
    let of = |owner: &str, researcher: &str| Body::default().name(owner).name(researcher);
    assert_eq!(
        world.submit("bob", Kind::DeleteProtocol, of("alice", "alice")),
        Err("not_authorized")
    );
    assert_eq!(
        world.submit("alice", Kind::DeleteProtocol, of("alice", "bob")),
        Err("protocol_unknown")
    );
    assert_eq!(world.units("alice"), 5_000_000, "the fund is locked");
    world.accept("alice", Kind::DeleteProtocol, of("alice", "alice"));
    assert_eq!(
        (
            world.ledger.protocol(name("alice"), name("alice")),
            world.units("alice")
        ),
        (None, 10_000_000)
    );
    assert_eq!(
        world.submit("clusterjobs", Kind::NewJob, job(1)),
        Err("protocol_unknown")
    );
}

#[test]
fn payout_finds_the_protocol_by_its_owner() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, HALF);
    with_carol(&mut world);
    world.accept(
        "operator",
        Kind::NewJob,
        Body::default().name("carol").name("bob").u64(300),
    );
    let by = |owner: &str| {
        Body::default()
            .name(owner)
            .name("alice")
            .name("carol")
            .name("bob")
            .text("worker")
    };
    assert_eq!(
        world.submit("alice", Kind::Payout, by("carol")),
        Err("protocol_unknown")
    );
    world.accept("alice", Kind::Payout, by("alice"));
}

#[test]
fn times_are_unique_per_worker_and_limited() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, HALF);
    world.accept("operator", Kind::NewJob, job(300));
    with_carol(&mut world);
    let for_carol = || Body::default().name("carol").name("bob").u64(300);
    assert_eq!(
        world.submit("operator", Kind::NewJob, for_carol()),
        Err("job_exists")
    );
    // The row belongs to another researcher.
    assert_eq!(
        world.submit("operator", Kind::RemoveJob, for_carol()),
        Err("researcher_mismatch")
    );
    assert_eq!(
        world.submit("operator", Kind::NewJob, job(0)),
        Err("time_zero")
    );
    assert_eq!(
        world.submit("operator", Kind::NewJob, job(1 << 63)),
        Err("time_overflow")
    );
    assert_eq!(
        world.submit("operator", Kind::NewJob, job(i64::MAX as u64)),
        Err("time_overflow")
    );
}

#[test]
fn payout_needs_a_valid_type_and_all_grants() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, ONE);
    world.accept("clusterjobs", Kind::NewJob, job(10));
    for role in ["Worker", "wörker", ""] {
        assert_eq!(
            world.submit("alice", Kind::Payout, payout("bob", role)),
            Err("type_invalid"),
            "{role}"
        );
    }
    assert_eq!(
        world.submit("alice", Kind::Payout, payout("bob", "dispatcher")),
        Err("not_registered")
    );
    let registry = || Body::default().name("clusterreg").name("clusterreg");
    world.accept("operator", Kind::RevokeCode, registry());
    assert_eq!(
        world.submit("alice", Kind::Payout, payout("bob", "worker")),
        Err("grant_missing")
    );
    world.accept("operator", Kind::GrantCode, registry());
    let by_bob = Body::default()
        .name("alice")
        .name("bob")
        .name("alice")
        .name("bob")
        .text("worker");
    assert_eq!(
        world.submit("bob", Kind::Payout, by_bob),
        Err("funder_mismatch")
    );
    world.register("carol", 6);
    assert_eq!(
        world.submit("carol", Kind::Payout, payout("bob", "worker")),
        Err("not_authorized")
    );
    // `registry.payout` cannot be called directly.
    assert_eq!(
        world.submit("alice", Kind::PayProtocol, Body::default()),
        Err("contract_only")
    );
    assert_eq!(times(&world, "bob", ContributorRole::Worker), (10, 10));
}

#[test]
fn a_fund_pays_what_it_covers_and_owes_the_rest() {
    let mut world = World::with_protocol("0.0100 ZIG", ONE, ONE);
    world.accept("clusterjobs", Kind::NewJob, job(301));
    // The fund covers only 100 of the 301 microseconds.
    let paid = world.accept("alice", Kind::Payout, payout("bob", "worker"));
    assert_eq!(paid, [&asset("0.0100 ZIG").encode()[..], &[1]].concat());
    assert_eq!(times(&world, "bob", ContributorRole::Worker), (301, 201));
    assert_eq!(
        world.submit("alice", Kind::Payout, payout("bob", "worker")),
        Err("fund_exhausted")
    );
    let of = || Body::default().name("alice").name("alice");
    assert_eq!(
        world.submit("alice", Kind::DeleteProtocol, of()),
        Err("fund_exhausted")
    );
    for (quantity, code) in [
        ("1.00 ZIG", "symbol_mismatch"),
        ("0.0000 ZIG", "asset_invalid"),
        ("999.9901 ZIG", "balance_insufficient"),
    ] {
        assert_eq!(
            world.submit("alice", Kind::FundProtocol, of().asset(quantity)),
            Err(code),
            "{quantity}"
        );
    }
    // Any account can add money. The next automatic payout pays the rest.
    world.accept("bob", Kind::FundProtocol, of().asset("0.0100 ZIG"));
    world.accept("alice", Kind::FundProtocol, of().asset("0.0200 ZIG"));
    world.tick_until(60);
    assert_eq!(
        (
            times(&world, "bob", ContributorRole::Worker),
            world.units("bob")
        ),
        ((301, 0), 201)
    );
}

#[test]
fn many_small_payments_are_worth_as_much_as_a_large_one() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, ONE_TENTH);
    for time in [101, 103, 107, 109, 113] {
        world.accept("clusterjobs", Kind::NewJob, job(time));
        world.accept("alice", Kind::Payout, payout("bob", "worker"));
    }
    assert_eq!(world.units("bob"), 53, "a tenth of 533");
}

#[test]
fn work_is_paid_when_its_protocol_is_deleted() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, ONE);
    world.accept("clusterjobs", Kind::NewJob, job(5));
    // Deletion would forfeit the unpaid time.
    assert_eq!(
        world.submit("clusterjobs", Kind::DeleteWorker, bob_for_alice()),
        Err("unpaid_remaining")
    );
    world.accept(
        "alice",
        Kind::DeleteProtocol,
        Body::default().name("alice").name("alice"),
    );
    assert_eq!((world.units("bob"), world.units("alice")), (5, 9_999_995));
    world.accept("clusterjobs", Kind::DeleteWorker, bob_for_alice());
    assert_eq!(
        world.submit("clusterjobs", Kind::DeleteWorker, bob_for_alice()),
        Err("not_registered")
    );
}

#[test]
fn money_can_be_promised_only_once() {
    let mut world = World::with_protocol("600.0000 ZIG", ONE, ONE);
    world.register("carol", 6);
    let second = |fund: &str| {
        let body = Body::default()
            .text("2")
            .name("alice")
            .name("carol")
            .text("")
            .name("alice")
            .asset(fund);
        body.name("zgtoken").pay(ONE).pay(ONE)
    };
    assert_eq!(
        world.submit("alice", Kind::AddProtocol, second("600.0000 ZIG")),
        Err("balance_insufficient")
    );
    let away = Body::default()
        .name("zgtoken")
        .name("alice")
        .name("bob")
        .asset("400.0001 ZIG")
        .text("");
    assert_eq!(
        world.submit("alice", Kind::Transfer, away),
        Err("balance_insufficient")
    );
    world.accept("alice", Kind::AddProtocol, second("400.0000 ZIG"));
}

#[test]
fn paying_oneself_returns_money_from_the_fund() {
    let mut world = World::with_protocol("0.0050 ZIG", ONE, ONE);
    world.accept(
        "clusterjobs",
        Kind::RegisterDispatcher,
        Body::default().name("alice").name("alice"),
    );
    let time = Body::default().name("alice").name("alice").u64(10);
    world.accept("clusterjobs", Kind::UpdateDispatcher, time);
    let returned = world.accept("alice", Kind::Payout, payout("alice", "dispatcher"));
    assert_eq!(
        returned.last(),
        Some(&0),
        "no money goes to another account"
    );
    assert_eq!(
        world
            .ledger
            .protocol(name("alice"), name("alice"))
            .unwrap()
            .fund,
        asset("0.0040 ZIG")
    );
    assert_eq!(
        (
            times(&world, "alice", ContributorRole::Dispatcher),
            world.units("alice")
        ),
        ((10, 0), 9_999_960)
    );
}

#[test]
fn invalid_protocols_are_rejected() {
    let mut world = World::with_money();
    for (title, code) in [
        ("é".repeat(65), "field_too_long"),
        (String::new(), "text_invalid"),
    ] {
        assert_eq!(
            world.submit(
                "alice",
                Kind::AddProtocol,
                protocol(&title, "1.0000 ZIG", ONE, ONE)
            ),
            Err(code)
        );
    }

    assert_eq!(
        world.submit(
            "alice",
            Kind::AddProtocol,
            protocol("a", "1.0000 ZIG", ONE, -1)
        ),
        Err("rate_invalid")
    );
    for (fund, code) in [
        ("0.0000 ZIG", "asset_invalid"),
        ("1.00 ZIG", "symbol_mismatch"),
        ("1.0000 GOLD", "token_unknown"),
        ("1000.0001 ZIG", "balance_insufficient"),
    ] {
        assert_eq!(
            world.submit("alice", Kind::AddProtocol, protocol("a", fund, ONE, ONE)),
            Err(code),
            "{fund}"
        );
    }

    // The fund account needs a balance row.
    let of_bob = Body::default()
        .text("a")
        .name("alice")
        .name("alice")
        .text("")
        .name("bob")
        .asset("1.0000 ZIG");
    let of_bob = || Body(of_bob.0.clone()).name("zgtoken").pay(ONE).pay(ONE);
    assert_eq!(
        world.submit("alice", Kind::AddProtocol, of_bob()),
        Err("grant_missing"),
        "it is bob's money"
    );
    world.accept(
        "bob",
        Kind::GrantCode,
        Body::default().name("bob").name("alice"),
    );
    assert_eq!(
        world.submit("alice", Kind::AddProtocol, of_bob()),
        Err("balance_row_missing")
    );

    assert_eq!(
        world.submit(
            "bob",
            Kind::AddProtocol,
            protocol("a", "1.0000 ZIG", ONE, ONE)
        ),
        Err("not_authorized")
    );

    world.accept(
        "alice",
        Kind::AddProtocol,
        protocol(&"é".repeat(64), "1.0000 ZIG", ONE, ONE),
    );
    assert_eq!(
        world.submit(
            "alice",
            Kind::AddProtocol,
            protocol("b", "1.0000 ZIG", ONE, ONE)
        ),
        Err("protocol_exists")
    );
}

#[test]
fn without_a_registry_nothing_is_recorded() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, ONE);
    let connect = |registry: &str| Body::default().name(registry);
    // Only the contract's account and operators may connect a registry.
    assert_eq!(
        world.submit("alice", Kind::ConnectRegistry, connect("x")),
        Err("not_authorized")
    );
    assert_eq!(
        world.submit("clusterjobs", Kind::ConnectRegistry, connect("alice")),
        Err("registry_unknown")
    );
    world.accept("clusterjobs", Kind::ConnectRegistry, connect("x"));
    assert_eq!(
        world.submit("clusterjobs", Kind::NewJob, job(1)),
        Err("not_connected")
    );
    assert_eq!(
        world.submit("alice", Kind::Payout, payout("bob", "worker")),
        Err("not_connected")
    );
}

#[test]
fn archive_hashes_match_their_test_vectors() {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, ONE);
    let root = |world: &World| world.ledger.jobs_root().to_vec();
    let empty = hex("e4d347b3d1f774cbe546519c7c404830b1646a147cd57f3acd32dea1b5cc17fa");
    assert_eq!(world.ledger.shard_root(0).to_vec(), empty);
    assert_eq!(
        root(&world),
        hex("bc9ebba8f9ab8eeb95aa1f2fe3721d6abebb8739e8a9de9eead790c222fd4fca")
    );

    world.accept("clusterjobs", Kind::NewJob, job(250));
    let rows_in = |shard: u16, bucket: usize| world.ledger.shard_content(shard)[4 * bucket];
    assert_eq!((rows_in(898, 39), rows_in(898, 40)), (0, 1));

    world.accept("clusterjobs", Kind::NewJob, job(300));
    world.accept("clusterjobs", Kind::RemoveJob, job(250));
    let content = world.ledger.shard_content(120);
    assert_eq!((content.len(), content[4 * 5]), (280, 1));
    assert_eq!(
        world.ledger.shard_root(120).to_vec(),
        hex("a405c72508a07b4d0094c27cc3e8df769e809cdba162f5f1b9f140e26f069943")
    );
    assert_eq!(
        root(&world),
        hex("3bdd4e9cf0808a64d87c16401edd1f85ccd0610b3bea37fa239f40ce5649ad62")
    );

    let digest = hex("cdf59f7a93d6a81063a64a7f03277255f362781fbd86e118a32201975dca5725");
    let push = |shard: u16, digest: &[u8]| Body::default().u16(shard).raw(&[7; 16]).raw(digest);
    assert_eq!(
        world.submit("clusterjobs", Kind::PushCold, push(120, &[0; 32])),
        Err("shard_hash_mismatch")
    );
    assert_eq!(
        world.submit("clusterjobs", Kind::PushCold, push(1024, &digest)),
        Err("shard_unknown")
    );

    world.accept("clusterjobs", Kind::PushCold, push(120, &digest));
    assert_eq!(
        world.ledger.shard_root(120).to_vec(),
        hex("9b12dff7953505825077898204516d4982d9600899812fcc210a70644c33d93f")
    );
    assert_eq!(
        (
            world.ledger.rows().count(),
            world.submit("clusterjobs", Kind::NewJob, job(300))
        ),
        (0, Err("job_exists"))
    );
    assert_eq!(
        world.submit("clusterjobs", Kind::RemoveJob, job(300)),
        Err("row_cold")
    );

    let load = |file: u8, content: &[u8]| {
        Body::default()
            .u16(120)
            .raw(&[file; 16])
            .u32(content.len() as u32)
            .raw(content)
    };
    assert_eq!(
        world.submit("clusterjobs", Kind::LoadCold, load(8, &content)),
        Err("segment_unknown")
    );
    assert_eq!(
        world.submit("clusterjobs", Kind::LoadCold, load(7, &content[1..])),
        Err("shard_hash_mismatch")
    );
    world.accept("clusterjobs", Kind::LoadCold, load(7, &content));
    let row = JobRow {
        worker: name("bob"),
        time: 300,
        researcher: name("alice"),
    };
    assert!(world.ledger.rows().eq([row]));
    world.accept("clusterjobs", Kind::RemoveJob, job(300));
}
