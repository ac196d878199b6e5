//! Reservations.

mod orders;
mod signatures;

use crate::support::*;
use ed25519_dalek::Signer;
use ledger::{Category, EventValue, Genesis, Kind, NextAction, ResultKey, WorkloadId, parse_gwid};
use serde_json::json;

fn a_world() -> World {
    World::with_a_farmer(&genesis())
}

fn reservation(json: &str, customer: u32) -> Body {
    Body::default().text(json).u32(customer).raw(&[0])
}

fn sign(id: u32, tid: u32, signature: &[u8]) -> Body {
    Body::default().u32(id).u32(tid).raw(signature)
}

fn step(world: &World, id: u32) -> NextAction {
    world
        .ledger
        .reservation(id)
        .expect("a registered reservation")
        .next_action
}

/// Number of workloads that the node has to provide or delete.
fn workloads(world: &World) -> usize {
    let view = world
        .ledger
        .view(&format!("reservations/workloads?node_id={NODE}"))
        .expect("a list");
    view.body.as_array().map_or(0, Vec::len)
}

/// Adds six reservations, so that the next one is number 7 as in the vectors.
fn with_six(world: &mut World) {
    for number in 0..6 {
        let other = JSON.replace("demo", &format!("other {number}"));
        world.accept(
            &account_of(41),
            Kind::RegisterReservation,
            reservation(&other, 41),
        );
    }
}

#[test]
fn reservations_and_agreements_are_deleted_90_days_after_their_end() {
    const DAY_US: u64 = 86_400_000_000;
    let mut world = a_world();
    with_six(&mut world);
    let mut market = World::with_money();
    market.give("bob", 1_000);
    market.accept(
        "bob",
        Kind::RegisterMarketWorker,
        Body::default()
            .u64(100)
            .u64(1)
            .text("w")
            .text("")
            .raw(&[0, 0]),
    );
    market.accept(
        "alice",
        Kind::BuyContract,
        Body::default()
            .u32(1)
            .u64(2)
            .u64(100)
            .raw(&[0])
            .text("")
            .u32(0),
    );
    market.tick_with(&["bob"], 40);
    let agreements = |world: &World| {
        world
            .ledger
            .view("market/agreements")
            .expect("a list")
            .body
            .as_array()
            .map(Vec::len)
    };
    let (size, money) = (world.ledger.encode().len(), market.units("bob"));
    // The first of these days is a clock jump of several years.
    for day in 1_000..1_091 {
        assert_eq!(
            (world.ledger.reservation(1).is_some(), agreements(&market)),
            (true, Some(1)),
            "day {day}"
        );
        for ledger in [&mut world.ledger, &mut market.ledger] {
            ledger.tick(NOW + day * DAY_US);
            ledger.check_invariants();
        }
    }
    assert_eq!(
        (world.ledger.reservation(1).is_some(), agreements(&market)),
        (false, Some(0))
    );
    assert!(world.ledger.reservation(6).is_some() && world.ledger.encode().len() < size);
    assert_eq!(market.units("bob"), money);
}

#[test]
fn a_reservation_passes_through_all_states() {
    let mut world = a_world();
    with_six(&mut world);
    let returned = world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(JSON, 41),
    );
    assert_eq!(
        returned,
        [
            &7_u32.to_le_bytes()[..],
            &1_700_000_000_u64.to_le_bytes(),
            &[0]
        ]
        .concat()
    );

    world.accept(
        "alice",
        Kind::SignCustomer,
        Body::default().u32(7).raw(&hex(R1)),
    );
    assert_eq!(step(&world, 7), NextAction::Sign);
    world.accept("alice", Kind::SignProvision, sign(7, 42, &hex(R2)));
    assert_eq!(step(&world, 7), NextAction::Pay);
    assert_eq!(workloads(&world), 0);

    let result = |category: u8, state: u8| {
        let body = Body::default()
            .text("7-1")
            .raw(&[category, state])
            .text("deployed")
            .text(r#"{"path":"/vol/7-1"}"#);
        body.raw(&hex(R5))
    };
    assert_eq!(
        world.submit(&account_of(43), Kind::SetResult, result(3, 1)),
        Err("state_invalid")
    );

    world.accept("alice", Kind::SignFarmer, sign(7, 43, &hex(R3)));
    assert_eq!(
        (step(&world, 7), workloads(&world)),
        (NextAction::Deploy, 1)
    );

    // A result needs the signature of its node.
    assert_eq!(
        world.submit("alice", Kind::SetResult, result(3, 1)),
        Err("not_authorized")
    );
    assert_eq!(
        world.submit(&account_of(43), Kind::SetResult, result(2, 1)),
        Err("category_mismatch")
    );
    assert_eq!(
        world.submit(&account_of(43), Kind::SetResult, result(3, 2)),
        Err("result_state_invalid")
    );
    assert_eq!(
        world.submit(&account_of(43), Kind::SetResult, result(3, 0)),
        Err("signature_invalid")
    );
    assert_eq!(
        world.submit(&account_of(43), Kind::SetResult, result(9, 1)),
        Err("body_malformed")
    );

    let told = |data: &str| {
        Body::default()
            .text("7-1")
            .raw(&[3, 1])
            .text("")
            .text(data)
            .raw(&hex(R5))
    };
    assert_eq!(
        world.submit(&account_of(43), Kind::SetResult, told(r#" {"load":0.5}"#)),
        Err("signature_invalid")
    );
    assert_eq!(
        world.submit(&account_of(43), Kind::SetResult, told("[]")),
        Err("json_invalid")
    );

    world.accept(&account_of(43), Kind::SetResult, result(3, 1));
    let results = &world.ledger.reservation(7).unwrap().results;
    assert_eq!(results[&ResultKey::new(1, NODE)].category, Category::Volume);

    let deleted = || Body::default().text("30064771073").text("");
    assert_eq!(
        world.submit(&account_of(43), Kind::DeleteWorkload, deleted()),
        Err("state_invalid")
    );
    world.accept("alice", Kind::SignDelete, sign(7, 42, &hex(R4)));
    assert_eq!(step(&world, 7), NextAction::Delete);
    world.accept(&account_of(43), Kind::DeleteWorkload, deleted());
    assert_eq!(step(&world, 7), NextAction::Deleted);
}

/// A reservation of containers on the node, each with this many CPUs.
fn containers(cpus: &[u32]) -> String {
    let container = |(id, cpu): (usize, &u32)| {
        format!(
            r#"{{"capacity":{{"cpu":{cpu}}},"flist":"redis","node_id":"{NODE}","workload_id":{id}}}"#
        )
    };
    let containers: Vec<String> = (1..).zip(cpus).map(container).collect();
    let volumes = JSON.find(r#""volumes""#).expect("it has a volume");
    format!(
        r#"{}"containers":[{}]}}"#,
        &JSON[..volumes],
        containers.join(",")
    )
}

/// Registers a reservation and adds all signatures that its nodes need to deploy it.
fn deploy(world: &mut World, json: &str) -> u32 {
    let id = world.reserve(json, 41);
    world.accept(
        "alice",
        Kind::SignProvision,
        sign(id, 42, &reservation_signature(42, id, json, "provision")),
    );
    world.accept(
        "alice",
        Kind::SignFarmer,
        sign(id, 43, &reservation_signature(43, id, json, "farmer")),
    );
    assert_eq!(step(world, id), NextAction::Deploy);
    id
}

#[test]
fn workload_ids_have_one_form() {
    assert_eq!(parse_gwid("7-3"), Ok(WorkloadId::new(7, 3)));
    for text in [
        "07-3",
        "7-0",
        "7",
        "7-3-1",
        "+7-3",
        "",
        "7-",
        "-3",
        "4294967296-1",
    ] {
        assert_eq!(parse_gwid(text).unwrap_err().code, "gwid_invalid", "{text}");
    }
    let mut world = a_world();
    with_six(&mut world);
    world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(JSON, 41),
    );
    // Reservation 7 exists and has one workload.
    for (text, code) in [
        ("7-3", "workload_unknown"),
        ("30064771075", "workload_unknown"),
        ("34359738369", "reservation_unknown"),
        ("7", "gwid_invalid"),
        ("30064771072", "gwid_invalid"),
        ("030064771075", "gwid_invalid"),
        ("18446744073709551616", "gwid_invalid"),
    ] {
        let deleted = Body::default().text(text).text("");
        assert_eq!(
            world.submit(&account_of(43), Kind::DeleteWorkload, deleted),
            Err(code),
            "{text}"
        );
    }
}

#[test]
fn reservations_expire_at_the_exact_second() {
    let mut world = a_world();
    let with = |text: &str| JSON.replace("demo", text);
    let (unsigned, signed, waiting) = (with("unsigned"), with("signed"), with("waiting"));
    let up = deploy(&mut world, JSON);
    world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(&unsigned, 41),
    );
    for json in [&signed, &waiting] {
        world.reserve(json, 41);
    }

    let at = |world: &mut World, seconds: u64, kind, body| {
        let command = world.command("alice", kind, body);
        let outcome = world
            .ledger
            .apply(&command, seconds * 1_000_000)
            .reply
            .outcome;
        outcome.map_or_else(|rejection| rejection.code.into_owned(), |_| String::new())
    };
    let provision =
        |id: u32, json: &str| sign(id, 42, &reservation_signature(42, id, json, "provision"));
    assert_eq!(
        at(
            &mut world,
            1_700_000_599,
            Kind::SignProvision,
            provision(3, &signed)
        ),
        ""
    );

    let steps = |world: &World| [1, 2, 3, 4].map(|id| step(world, id));
    let before = [
        NextAction::Deploy,
        NextAction::Create,
        NextAction::Pay,
        NextAction::Sign,
    ];
    assert_eq!((up, steps(&world)), (1, before));

    let customer = Body::default()
        .u32(2)
        .raw(&key(41).sign(unsigned.as_bytes()).to_bytes());
    for (kind, body) in [
        (Kind::SignCustomer, customer),
        (Kind::SignProvision, provision(4, &waiting)),
        (
            Kind::SignFarmer,
            sign(3, 43, &reservation_signature(43, 3, &signed, "farmer")),
        ),
    ] {
        assert_eq!(
            at(&mut world, 1_700_000_600, kind, body),
            "reservation_expired",
            "{kind:?}"
        );
    }
    assert_eq!(
        steps(&world),
        before,
        "only a Tick ends an expired reservation"
    );

    let tick = |world: &mut World, seconds: u64| world.ledger.tick(seconds * 1_000_000);
    tick(&mut world, 1_700_000_600);
    assert_eq!(
        steps(&world),
        [
            NextAction::Deploy,
            NextAction::Invalid,
            NextAction::Invalid,
            NextAction::Invalid
        ]
    );

    tick(&mut world, 1_700_003_599);
    assert_eq!(step(&world, 1), NextAction::Deploy);
    let delete = sign(1, 42, &reservation_signature(42, 1, JSON, "delete"));
    assert_eq!(
        at(&mut world, 1_700_003_600, Kind::SignDelete, delete),
        "reservation_expired"
    );
    tick(&mut world, 1_700_003_600);
    assert_eq!(step(&world, 1), NextAction::Delete);
}

#[test]
fn a_tick_handles_reservations_in_the_order_of_their_ids() {
    let mut world = a_world();
    world.reserve(JSON, 41);
    world.reserve(&JSON.replace("1700000600", "1700000500"), 41);
    let events = world.ledger.tick(1_700_000_600_000_000).events;
    let ids: Vec<EventValue> = events
        .iter()
        .map(|event| event.fields[0].1.clone())
        .collect();
    assert_eq!(ids, [EventValue::Number(1), EventValue::Number(2)]);
}

#[test]
fn unprovisioned_reservations_are_deleted_if_configured() {
    for cancels_unprovisioned in [false, true] {
        let mut world = World::with_a_farmer(&Genesis {
            cancels_unprovisioned,
            ..genesis()
        });
        let provided = deploy(&mut world, JSON);
        let failed = deploy(&mut world, &JSON.replace("demo", "failed"));
        let silent = deploy(&mut world, &JSON.replace("demo", "silent"));
        let result = |id: u32, state: u8| {
            let signature = key(44).sign(&[state]).to_bytes();
            let body = Body::default()
                .text(&format!("{id}-1"))
                .raw(&[3, state])
                .text("")
                .text("");
            body.raw(&signature)
        };
        world.accept(&account_of(43), Kind::SetResult, result(provided, 1));
        world.accept(&account_of(43), Kind::SetResult, result(failed, 0));
        let steps = |world: &World| [provided, failed, silent].map(|id| step(world, id));
        world.ledger.tick(1_700_000_599_000_000);
        assert_eq!(steps(&world), [NextAction::Deploy; 3]);
        world.ledger.tick(1_700_000_600_000_000);
        let then = if cancels_unprovisioned {
            NextAction::Delete
        } else {
            NextAction::Deploy
        };
        assert_eq!(steps(&world), [NextAction::Deploy, then, then]);

        // A failure after provisioning has expired does not delete the reservation.
        world.accept(&account_of(43), Kind::SetResult, result(provided, 0));
        world.ledger.tick(1_700_003_599_000_000);
        assert_eq!(step(&world, provided), NextAction::Deploy);
        world.ledger.tick(1_700_003_600_000_000);
        assert_eq!(steps(&world), [NextAction::Delete; 3]);
    }
}

#[test]
fn farmers_need_a_proof_of_payment_if_configured() {
    let mut world = World::with_a_farmer(&Genesis {
        needs_payment_proof: true,
        ..genesis()
    });
    let create = Body::default()
        .name("zgtoken")
        .name("operator")
        .asset("1000.0000 ZIG");
    world.accept("operator", Kind::CreateToken, create);
    for tid in [41, 42] {
        let issue = Body::default()
            .name("zgtoken")
            .name(&account_of(tid))
            .asset("10.0000 ZIG")
            .text("");
        world.accept("operator", Kind::IssueToken, issue);
    }

    let pay = |world: &mut World, from: u8, to: u8, memo: &str| {
        let transfer = Body::default()
            .name("zgtoken")
            .name(&account_of(from))
            .name(&account_of(to));
        world.accept(
            &account_of(from),
            Kind::Transfer,
            transfer.asset("1.0000 ZIG").text(memo),
        );
    };

    pay(&mut world, 41, 43, "reservation 1");
    world.reserve(JSON, 41);
    world.accept(
        "alice",
        Kind::SignProvision,
        sign(1, 42, &reservation_signature(42, 1, JSON, "provision")),
    );
    let farmer = || sign(1, 43, &reservation_signature(43, 1, JSON, "farmer"));
    assert_eq!(
        world.submit("alice", Kind::SignFarmer, farmer()),
        Err("payment_missing"),
        "the transfer was made before the reservation"
    );

    for (from, to, memo) in [
        (42, 43, "reservation 1"),
        (41, 42, "reservation 1"),
        (41, 43, "reservation 2"),
        (41, 43, "reservation 01"),
        (41, 43, "for reservation 1"),
        (41, 43, ""),
    ] {
        pay(&mut world, from, to, memo);
        assert_eq!(
            world.submit("alice", Kind::SignFarmer, farmer()),
            Err("payment_missing"),
            "{from} {to} {memo}"
        );
    }

    pay(&mut world, 41, 43, "reservation 1");
    world.accept("alice", Kind::SignFarmer, farmer());
    assert_eq!(step(&world, 1), NextAction::Deploy);

    // Customer and farmer are the same: there is nothing to pay.
    let id = world.reserve(JSON, 43);
    world.accept(
        "alice",
        Kind::SignProvision,
        sign(id, 42, &reservation_signature(42, id, JSON, "provision")),
    );
    world.accept(
        "alice",
        Kind::SignFarmer,
        sign(id, 43, &reservation_signature(43, id, JSON, "farmer")),
    );
}

#[test]
fn operators_report_deletions_for_a_lost_node() {
    let mut world = a_world();
    let id = deploy(&mut world, JSON);
    let gone = |node: &str| Body::default().text("1-1").text(node);
    world.ledger.tick(1_700_003_600_000_000);
    assert_eq!(
        world.submit("operator", Kind::DeleteWorkload, gone("")),
        Err("not_authorized")
    );
    assert_eq!(
        world.submit("operator", Kind::DeleteWorkload, gone("another")),
        Err("not_authorized")
    );
    assert_eq!(
        world.submit(&account_of(41), Kind::DeleteWorkload, gone(NODE)),
        Err("not_authorized")
    );
    world.accept("operator", Kind::DeleteWorkload, gone(NODE));
    assert_eq!(step(&world, id), NextAction::Deleted);
}

#[test]
fn invalid_reservations_are_rejected() {
    let mut world = a_world();
    let volume = r#"{"farmer_tid":43,"node_id":"AzXW61LgzhJTXN1so7rBR5auU2oCSzRyNEqFxPkZct3G","size":10,"type":"SSD","workload_id":1}"#;
    let second = |id: u32| {
        format!(
            "{volume},{}",
            volume.replace(r#""workload_id":1"#, &format!(r#""workload_id":{id}"#))
        )
    };
    let with = |from: &str, to: &str| JSON.replace(from, to);
    let container = |image: &str, volume: &str| {
        format!(
            r#"{{"containers":[{{"farmer_tid":43,"flist":"{image}","node_id":"{NODE}","secret_environment":{{"KEY":"NAME"}},"volumes":[{{"mountpoint":"/","volume_id":"{volume}"}}],"workload_id":2}}],"description""#
        )
    };

    let cases = [
        (with(volume, ""), "workloads_empty"),
        (with(volume, &second(3)), "workload_ids_invalid"),
        (with(volume, &second(1)), "workload_ids_invalid"),
        (
            with(
                r#""quorum_min":1,"signers":[42]"#,
                r#""quorum_min":2,"signers":[42,42]"#,
            ),
            "quorum_invalid",
        ),
        (
            with(r#""signers":[42]"#, r#""signers":[99]"#),
            "signer_unknown",
        ),
        (with(NODE, "moon"), "node_unknown"),
        (with(r#""description""#, r#""colour""#), "field_unknown"),
        // The ledger assigns ids.
        (
            with(r#"{"description""#, r#"{"id":7,"description""#),
            "field_unknown",
        ),
        (with(r#""size":10"#, r#""size":0"#), "field_invalid"),
        (with(r#""size":10"#, r#""size":"10""#), "field_invalid"),
        (with(r#""type":"SSD""#, r#""type":"TAPE""#), "field_invalid"),
        (with(r#""size":10"#, r#""size":-1"#), "field_invalid"),
        (
            with(r#""size":10"#, r#""size":4294967296"#),
            "field_invalid",
        ),
        (
            with(r#""size":10"#, r#""size":18446744073709551616"#),
            "json_invalid",
        ),
        (
            with(r#""size":10"#, r#""size":10,"size":10"#),
            "json_invalid",
        ),
        (
            with(r#"{"description""#, &container("Redis", "-1")),
            "field_invalid",
        ),
        (
            with(r#"{"description""#, &container("redis", "-2")),
            "volume_unknown",
        ),
        (
            with(r#""expiration_provisioning":1700000600,"#, ""),
            "expiration_missing",
        ),
        (with("1700000600", "1700000000"), "expiration_invalid"),
        (with("1700003600", "1700000599"), "expiration_invalid"),
        (with(NODE, ""), "node_missing"),
        (
            with(
                r#"{"description":"demo""#,
                r#"{"cluster_id":"x","description":"demo""#,
            ),
            "cluster_mismatch",
        ),
        (with(r#""size":10"#, r#""size":10.0"#), "json_invalid"),
        (format!(" {JSON}"), "json_invalid"),
    ];

    for (json, code) in cases {
        assert_eq!(
            world.submit(
                &account_of(41),
                Kind::RegisterReservation,
                reservation(&json, 41)
            ),
            Err(code),
            "{json}"
        );
    }

    assert_eq!(
        world.submit(
            &account_of(41),
            Kind::RegisterReservation,
            reservation(JSON, 99)
        ),
        Err("customer_unknown")
    );
    assert_eq!(
        world.submit("alice", Kind::RegisterReservation, reservation(JSON, 41)),
        Err("not_authorized")
    );

    world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(JSON, 41),
    );
    assert_eq!(
        world.submit(
            &account_of(41),
            Kind::RegisterReservation,
            reservation(JSON, 41)
        ),
        Err("reservation_duplicate")
    );

    world.accept(
        &account_of(42),
        Kind::RegisterReservation,
        reservation(JSON, 42),
    );
    world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(&format!("{JSON} "), 41),
    );
    world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(&with("demo", "zürich ✓"), 41),
    );
    world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(&with("1700003600", &u64::MAX.to_string()), 41),
    );
    let whole = with(r#"{"description""#, &container("redis", "-1"));
    world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(&whole, 41),
    );
}

#[test]
fn farmers_are_paid_every_minute_for_the_time_in_which_their_node_was_up() {
    let mut world = a_world();
    let issue = Body::default()
        .name("zgtoken")
        .name(&account_of(41))
        .asset("3.0000 ZIG")
        .text("");
    world.accept("operator", Kind::IssueToken, issue);
    let prices = json!({ "price": "0.75 ZIG/cpu-hour", "memory_price": "1 ZIG/gib-hour", "sign_orders": true });
    world.offer(&account_of(43), prices);
    let units = |world: &World| (world.units(&account_of(41)), world.units(&account_of(43)));
    let dear = containers(&[4]);
    let id = world.reserve(&dear, 41);
    world.accept(
        "alice",
        Kind::SignProvision,
        sign(id, 42, &reservation_signature(42, id, &dear, "provision")),
    );
    let last = sign(id, 43, &reservation_signature(43, id, &dear, "farmer"));
    assert_eq!(
        (world.submit("alice", Kind::SignFarmer, last), units(&world)),
        (Err("balance_insufficient"), (30_000, 0))
    );

    let id = deploy(&mut world, &containers(&[2]));
    assert_eq!(
        units(&world),
        (10_000, 0),
        "an hour of two CPUs and half a GiB is locked"
    );
    let container = world
        .ledger
        .reserved_container(WorkloadId::new(id, 1))
        .expect("its node is known");
    assert_eq!(
        (container.cpus, container.memory, container.node),
        (2, 512, node_of(&account_of(43)))
    );
    let extension = |seconds| Body::default().u32(id).u64(seconds);
    assert_eq!(
        world.submit(&account_of(41), Kind::ExtendReservation, extension(1_801)),
        Err("balance_insufficient")
    );
    assert_eq!(
        world.submit("alice", Kind::ExtendReservation, extension(1)),
        Err("not_authorized")
    );
    world.accept(&account_of(41), Kind::ExtendReservation, extension(1_800));

    // The node is up for the first quarter of an hour, and for the last half.
    for second in 1..=5_400 {
        let now = NOW + second * 1_000_000;
        if !(901..=3_600).contains(&second) {
            world.ledger.on_nodes_up(&[container.node], now);
        }
        assert_eq!(step(&world, id), NextAction::Deploy);
        world.ledger.tick(now);
        assert!(second != 900 || units(&world) == (0, 5_000));
    }
    world.ledger.check_invariants();
    assert_eq!(
        (units(&world), step(&world, id)),
        ((15_000, 15_000), NextAction::Delete)
    );
}

#[test]
fn reservations_need_their_package_to_be_started() {
    let mut world = World::new();
    let operators = vec![(name("operator"), public(9)), (name("alice"), public(2))];
    let genesis = ledger::Genesis {
        operators,
        has_reservations: false,
        ..genesis()
    };
    world.ledger = ledger::Ledger::new(&genesis, NOW).0;
    assert_eq!(
        world.submit("operator", Kind::RegisterReservation, reservation(JSON, 1)),
        Err("package_not_started")
    );
    assert_eq!(
        world.submit(
            "operator",
            Kind::StartPackage,
            Body::default().text("minesweeper")
        ),
        Err("package_unknown")
    );
    world.accept(
        "operator",
        Kind::StartPackage,
        Body::default().text("workloadmanager"),
    );
    assert_eq!(
        world.submit("operator", Kind::RegisterReservation, reservation(JSON, 1)),
        Err("node_unknown")
    );
}
