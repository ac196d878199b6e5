//! The market.

mod reputation;

use crate::support::*;
use ledger::journal::{JournalRecord, Replay};
use ledger::{Address, AgreementState, CheckResult, Kind, MarketRules};
use serde_json::{Value, json};

/// The offer of a whole worker, at a price for each block.
fn offer(price: u64, max_length: u64, is_tester: bool) -> Body {
    Body::default()
        .u64(max_length)
        .u64(price)
        .text("w")
        .text("")
        .raw(&[u8::from(is_tester)])
}

struct Wanted<'a> {
    redundancy: u32,
    length: u64,
    value: u64,
    max_price: Option<u64>,
    app_type: &'a str,
    workers: &'a [&'a str],
}

impl Wanted<'_> {
    fn body(&self) -> Body {
        let body = Body::default()
            .u32(self.redundancy)
            .u64(self.length)
            .u64(self.value);
        let body = match self.max_price {
            Some(price) => body.raw(&[1]).u64(price),
            None => body.raw(&[0]),
        };
        let body = body.text(self.app_type).u32(self.workers.len() as u32);
        self.workers
            .iter()
            .fold(body, |body, worker| body.name(worker))
    }
}

const PLAIN: Wanted<'static> = Wanted {
    redundancy: 2,
    length: 40,
    value: 400,
    max_price: None,
    app_type: "",
    workers: &[],
};

#[derive(PartialEq, Debug)]
struct Bought {
    address: Address,
    cost: u64,
    returned: u64,
    end: u64,
    reason: String,
}

fn bought(returns: &[u8]) -> Bought {
    let word = |at: usize| u64::from_le_bytes(returns[at..at + 8].try_into().unwrap());
    let reason = String::from_utf8(returns[48..returns.len() - 8].to_vec()).unwrap();
    Bought {
        address: returns[..20].try_into().unwrap(),
        cost: word(20),
        returned: word(28),
        end: word(36),
        reason,
    }
}

fn refused(value: u64, reason: &str) -> Bought {
    Bought {
        address: [0; 20],
        cost: 0,
        returned: value,
        end: 0,
        reason: reason.into(),
    }
}

/// A market at height 1000 in which bob, carol and dave each offer time, with a price and a maximum
/// agreement length.
fn a_market() -> World {
    let mut world = World::with_money();
    for (n, (worker, price, max_length)) in
        (20..).zip([("bob", 3, 100), ("carol", 5, 50), ("dave", 4, 80)])
    {
        if worker != "bob" {
            world.register(worker, n);
        }

        world.accept(
            worker,
            Kind::RegisterMarketWorker,
            offer(price, max_length, false),
        );
    }
    world.tick_with(&ALL, 1000);
    world
}

const ALL: [&str; 3] = ["bob", "carol", "dave"];

/// Buys 40 blocks of time from bob and carol for 320 units.
fn a_deal(world: &mut World) -> Bought {
    let wanted = Wanted {
        workers: &["bob", "carol"],
        ..PLAIN
    };
    bought(&world.accept("alice", Kind::BuyContract, wanted.body()))
}

/// Lets alice buy 40 blocks from each of these sellers.
fn buy_from(world: &mut World, workers: &[&str]) -> Bought {
    let wanted = Wanted {
        redundancy: workers.len() as u32,
        value: 1_000,
        workers,
        ..PLAIN
    };
    bought(&world.accept("alice", Kind::BuyContract, wanted.body()))
}

fn attach(address: Address) -> Body {
    Body::default().raw(&address).raw(&[5; 16])
}

/// Ends the running check. Output 0 is a failure, and workers that are not listed have not
/// answered.
fn check(world: &mut World, address: Address, outputs: &[(&str, u8)]) {
    let result = |output: u8| {
        if output == 0 {
            CheckResult::Failed
        } else {
            CheckResult::Output([output; 32])
        }
    };
    let results: Vec<_> = outputs
        .iter()
        .map(|(worker, output)| (node_of(worker), result(*output)))
        .collect();
    world.ledger.end_check(address, &results, NOW);
    world.ledger.check_invariants();
}

fn shown(world: &World, address: Address) -> Value {
    world
        .ledger
        .view(&format!(
            "market/agreements/{}",
            ledger::text::address(address)
        ))
        .unwrap()
        .body
}

/// Like `a_deal`, with dave as the tester. One of his CPUs costs one unit per block.
fn a_tested_deal(world: &mut World) -> Bought {
    world.accept("dave", Kind::RegisterMarketWorker, offer(8, 80, true));
    let deal = a_deal(world);
    world.accept("alice", Kind::AttachJob, attach(deal.address));
    world.tick_with(&ALL, 1005);
    deal
}

fn testers(world: &World, address: Address) -> Vec<String> {
    let agreement = world.ledger.agreement(address).unwrap();
    agreement
        .testers
        .iter()
        .map(|tester| tester.account.to_string())
        .collect()
}

fn state(world: &World, address: Address) -> AgreementState {
    world.ledger.agreement(address).unwrap().state
}

#[test]
fn the_agreement_address_matches_its_test_vector() {
    let c5 = hex(C5);
    assert_eq!(c5, command(2, "alice", 8, Kind::BuyContract, &PLAIN.body()));
    let mut world = a_market();
    let first = world.apply(&c5).reply.outcome.unwrap();
    assert_eq!(bought(&first).address.to_vec(), hex(C5_ADDRESS));
    // A command that is sent twice buys only one agreement.
    let before = world.units("alice");
    let again = world.apply(&c5).reply;
    assert!(again.is_replayed && again.outcome == Ok(first) && world.units("alice") == before);
}

#[test]
fn the_cheapest_workers_serve_and_are_paid_for_the_blocks_in_which_they_were_up() {
    let mut world = a_market();
    let before = world.units("alice");
    let wanted = Wanted {
        workers: &["bob", "carol"],
        ..PLAIN
    };
    let returns = world.accept(
        "alice",
        Kind::BuyContract,
        Wanted {
            value: 319,
            ..wanted
        }
        .body(),
    );
    assert_eq!(bought(&returns), refused(319, "value_too_low"));
    assert_eq!(world.units("alice"), before);

    let deal = a_deal(&mut world);
    // The end is a height, not a length.
    assert_eq!(
        (deal.cost, deal.returned, deal.end, deal.reason.as_str()),
        (320, 80, 1040, "")
    );
    assert_eq!(world.units("alice"), before - 320);
    assert!(
        testers(&world, deal.address).is_empty(),
        "nobody has offered to test"
    );

    world.tick_with(&["bob"], 1001);
    assert_eq!(state(&world, deal.address), AgreementState::Created);
    world.tick_with(&ALL, 1002);
    assert_eq!(state(&world, deal.address), AgreementState::Active);

    // A new price does not change the agreement.
    world.accept("bob", Kind::ChangePrice, Body::default().u64(2));
    // Registering again does not release bob.
    world.accept("bob", Kind::RegisterMarketWorker, offer(3, 100, false));
    assert_eq!(
        world.ledger.view("market/workers/bob").unwrap().body["busy"],
        true
    );

    // carol's node goes down after ten blocks.
    world.tick_with(&ALL, 1011);
    world.tick_with(&["bob"], 1039);
    assert_eq!(state(&world, deal.address), AgreementState::Active);
    world.tick_with(&["bob"], 1040);
    assert_eq!(state(&world, deal.address), AgreementState::Settled);

    assert_eq!(
        (
            world.units("bob"),
            world.units("carol"),
            world.units("alice")
        ),
        (120, 50, before - 170)
    );
    let score = |who: &str| world.ledger.reputation(name(who)).score();
    assert_eq!(
        (score("bob"), score("carol"), score("nobody")),
        (666, 333, 500)
    );
}

#[test]
fn workers_are_paid_until_the_job_ends_whatever_it_does_and_the_rest_is_refunded() {
    let mut world = a_market();
    let before = world.units("alice");
    let deal = a_deal(&mut world);
    world.accept("alice", Kind::AttachJob, attach(deal.address));
    assert_eq!(
        world.submit("alice", Kind::AttachJob, attach(deal.address)),
        Err("job_attached")
    );
    world.tick_with(&ALL, 1025);
    assert_eq!(world.ledger.served_agreements().count(), 1);
    assert_eq!(
        world.units("bob"),
        20 * 3,
        "leases are settled every minute, and 1020 is one"
    );
    world.ledger.end_agreement(deal.address, NOW);
    world.ledger.check_invariants();
    assert_eq!(state(&world, deal.address), AgreementState::Settled);
    assert_eq!(
        (
            world.units("bob"),
            world.units("carol"),
            world.units("alice")
        ),
        (25 * 3, 25 * 5, before - 25 * 8)
    );
    assert!(
        world
            .ledger
            .end_agreement(deal.address, NOW)
            .record
            .is_empty(),
        "it ends only once"
    );
}

#[test]
fn a_rental_is_extended_at_its_price_and_either_side_ends_it() {
    let mut world = a_market();
    let before = world.units("alice");
    let one = Wanted {
        redundancy: 1,
        workers: &["bob"],
        ..PLAIN
    };
    for ender in ["alice", "bob"] {
        let deal = bought(&world.accept("alice", Kind::BuyContract, one.body()));
        let (address, start) = (|| Body::default().raw(&deal.address), world.ledger.height());
        assert_eq!(
            world.submit("bob", Kind::ExtendAgreement, address().u64(10)),
            Err("not_authorized")
        );
        assert_eq!(
            world.submit("alice", Kind::ExtendAgreement, address().u64(61)),
            Err("length_too_long")
        );
        world.accept("alice", Kind::ExtendAgreement, address().u64(20));
        world.accept("bob", Kind::ChangePrice, Body::default().u64(4));
        assert_eq!(
            world.submit("alice", Kind::ExtendAgreement, address().u64(1)),
            Err("price_too_high")
        );
        world.accept("bob", Kind::ChangePrice, Body::default().u64(3));
        world.tick_with(&ALL, start + 50);
        assert_eq!(
            world.submit("carol", Kind::EndAgreement, address()),
            Err("not_authorized")
        );
        world.accept(ender, Kind::EndAgreement, address());
        assert_eq!(state(&world, deal.address), AgreementState::Settled);
    }
    assert_eq!(
        (world.units("bob"), world.units("alice")),
        (300, before - 300)
    );
}

#[test]
fn a_seller_offers_any_number_of_workers_and_says_to_whom() {
    let mut world = World::with_money();
    world.register("carol", 20);
    world.offer("bob", json!({ "to": ["carol"] }));
    let one = || {
        Wanted {
            redundancy: 1,
            workers: &["bob"],
            ..PLAIN
        }
        .body()
    };
    assert_eq!(
        bought(&world.accept("alice", Kind::BuyContract, one())).reason,
        "not_offered"
    );
    world.offer(
        "bob/2",
        json!({ "price": "0.36 ZIG/cpu-hour", "memory_price": "0.0225 ZIG/gib-hour" }),
    );
    assert_eq!(
        world.submit("bob", Kind::UnregisterMarketWorker, Body::default()),
        Err("node_ambiguous")
    );
    // 8 CPUs cost 8 units per block, and 16 GiB cost one more unit.
    let deal = bought(&world.accept("alice", Kind::BuyContract, one()));
    assert_eq!(
        (
            deal.cost,
            world.ledger.agreement(deal.address).unwrap().workers[0].node
        ),
        (360, node_of("bob/2"))
    );
}

#[test]
fn a_registration_keeps_the_buyers_and_the_kind_of_work_of_an_offer() {
    let mut world = World::with_money();
    world.register("carol", 20);
    world.offer("bob", json!({ "to": ["carol"], "app_type": "render" }));

    world.accept("bob", Kind::RegisterMarketWorker, offer(3, 100, false));

    let shown = world.ledger.view("market/workers/bob").unwrap().body;
    assert_eq!(shown["price"], "0.0003 ZIG");
    assert_eq!(shown["to"], json!(["carol"]));
    assert_eq!(shown["app_type"], "render");
    assert_eq!(buy_from(&mut world, &["bob"]).reason, "not_offered");

    world.offer("bob", json!({}));
    assert_eq!(buy_from(&mut world, &["bob"]).reason, "");
}

#[test]
fn a_refused_purchase_names_its_reason_and_costs_nothing() {
    let mut world = a_market();
    let before = world.units("alice");
    // Each reason alone is enough.
    for (wanted, reason) in [
        (
            Wanted {
                redundancy: 0,
                ..PLAIN
            },
            "redundancy_invalid",
        ),
        (Wanted { length: 0, ..PLAIN }, "length_invalid"),
        (
            Wanted {
                workers: &["bob"],
                ..PLAIN
            },
            "redundancy_mismatch",
        ),
        (
            Wanted {
                workers: &["bob", "bob"],
                ..PLAIN
            },
            "worker_duplicate",
        ),
        (
            Wanted {
                workers: &["bob", "operator"],
                ..PLAIN
            },
            "worker_unknown",
        ),
        (
            Wanted {
                workers: &["bob", "dave"],
                length: 81,
                ..PLAIN
            },
            "length_too_long",
        ),
        (
            Wanted {
                max_price: Some(4),
                workers: &["bob", "carol"],
                ..PLAIN
            },
            "price_too_high",
        ),
        (
            Wanted {
                max_price: Some(3),
                ..PLAIN
            },
            "workers_unavailable",
        ),
        (
            Wanted {
                redundancy: 4,
                ..PLAIN
            },
            "workers_unavailable",
        ),
    ] {
        let returns = world.accept("alice", Kind::BuyContract, wanted.body());
        assert_eq!(bought(&returns), refused(400, reason));
    }

    let free = |max_length| {
        Body::default()
            .u64(max_length)
            .u64(0)
            .text("w")
            .text("")
            .raw(&[0])
    };
    world.accept("bob", Kind::RegisterMarketWorker, free(u64::MAX));
    let endless = Wanted {
        redundancy: 1,
        length: u64::MAX,
        workers: &["bob"],
        ..PLAIN
    };
    assert_eq!(
        bought(&world.accept("alice", Kind::BuyContract, endless.body())).reason,
        "amount_overflow"
    );

    let own = Wanted {
        redundancy: 1,
        workers: &["bob"],
        ..PLAIN
    };
    world.give("bob", 400);
    assert_eq!(
        bought(&world.accept("bob", Kind::BuyContract, own.body())).reason,
        "worker_is_client"
    );

    let rich = Wanted {
        value: 1 << 61,
        ..PLAIN
    };
    assert_eq!(
        world.submit("alice", Kind::BuyContract, rich.body()),
        Err("balance_insufficient")
    );
    let proud = Wanted {
        max_price: Some(1 << 62),
        ..PLAIN
    };
    assert_eq!(
        world.submit("alice", Kind::BuyContract, proud.body()),
        Err("amount_overflow")
    );
    assert_eq!(world.units("alice"), before - 400);

    let exact = Wanted {
        redundancy: 1,
        value: 200,
        workers: &["carol"],
        ..PLAIN
    };
    assert_eq!(
        bought(&world.accept("alice", Kind::BuyContract, exact.body())).returned,
        0
    );

    let busy = Wanted {
        redundancy: 1,
        workers: &["carol"],
        ..PLAIN
    };
    assert_eq!(
        bought(&world.accept("alice", Kind::BuyContract, busy.body())).reason,
        "worker_busy"
    );

    // dave's node has sent no heartbeat for longer than the window.
    world.tick_with(&["bob", "carol"], 1061);
    let down = Wanted {
        redundancy: 1,
        workers: &["dave"],
        ..PLAIN
    };
    assert_eq!(
        bought(&world.accept("alice", Kind::BuyContract, down.body())).reason,
        "worker_down"
    );
}

#[test]
fn workers_serve_only_their_own_kind_of_work() {
    let mut world = a_market();
    let painter = Body::default()
        .u64(100)
        .u64(3)
        .text("w")
        .text("für alle")
        .raw(&[0, 0]);
    world.accept("bob", Kind::RegisterMarketWorker, painter);
    let wanted = |app_type| {
        Wanted {
            redundancy: 1,
            app_type,
            workers: &["bob"],
            ..PLAIN
        }
        .body()
    };
    for other in ["fur alle", "Für alle"] {
        let returns = world.accept("alice", Kind::BuyContract, wanted(other));
        assert_eq!(bought(&returns), refused(400, "app_type_mismatch"));
    }
    let deal = bought(&world.accept("alice", Kind::BuyContract, wanted("für alle")));
    assert_eq!(
        world.ledger.agreement(deal.address).unwrap().app_type,
        "für alle"
    );
}

#[test]
fn workers_acknowledge_with_endpoint_and_ports() {
    let mut world = a_market();
    let deal = a_deal(&mut world);
    let ports = |address: Address| Body::default().raw(&address).u16(7).u16(8);
    assert_eq!(
        world.submit("bob", Kind::SetPorts, ports([0; 20])),
        Err("agreement_unknown")
    );
    assert_eq!(
        world.submit("dave", Kind::SetPorts, ports(deal.address)),
        Err("not_authorized")
    );
    assert_eq!(
        world.submit("bob", Kind::SetPorts, ports(deal.address)),
        Err("state_invalid")
    );
    let endpoint = Body::default()
        .raw(&deal.address)
        .text("tcp://10.0.0.5:7021")
        .u16(1208)
        .u16(7021);
    world.accept("bob", Kind::Acknowledge, endpoint);
    world.accept("bob", Kind::SetPorts, ports(deal.address));
    let bob = &world.ledger.agreement(deal.address).unwrap().workers[0];
    assert_eq!(
        (bob.endpoint.as_str(), bob.dtport, bob.port),
        ("tcp://10.0.0.5:7021", 7, 8)
    );
}

#[test]
fn only_the_client_attaches_a_job() {
    let mut world = a_market();
    let deal = a_deal(&mut world);
    assert_eq!(
        world.submit("bob", Kind::AttachJob, attach(deal.address)),
        Err("not_authorized")
    );
    let command = world.command("alice", Kind::AttachJob, attach(deal.address));
    assert_eq!(ledger::Ledger::attached_job(&command), Some([5; 16]));
    assert_eq!(world.apply(&command).reply.outcome, Ok(Vec::new()));
    world.tick_with(&ALL, 1040);
    assert_eq!(
        world.submit("alice", Kind::AttachJob, attach(deal.address)),
        Err("state_invalid")
    );
}

#[test]
fn testers_rotate_if_configured() {
    let rules = MarketRules {
        rotate_testers_every: 10,
        ..MarketRules::default()
    };
    let mut world = World::with_money_of(&ledger::Genesis {
        market: rules,
        ..genesis()
    });
    let volunteers = ["carol", "dave", "erin", "frank", "gina"];

    world.accept("bob", Kind::RegisterMarketWorker, offer(3, 100, true));
    for (n, tester) in (20..).zip(volunteers.iter().chain(&["hank"])) {
        world.register(tester, n);

        world.accept(
            tester,
            Kind::RegisterMarketWorker,
            offer(3, 100, *tester != "hank"),
        );
    }
    let all = [&volunteers[..], &["bob", "hank"]].concat();
    world.tick_with(&all, 7);
    let wanted = Wanted {
        redundancy: 1,
        length: 100,
        value: 400,
        workers: &["bob"],
        ..PLAIN
    };
    let deal = bought(&world.accept("alice", Kind::BuyContract, wanted.body()));
    let first = testers(&world, deal.address);
    assert_eq!(first.len(), 2);
    let passed: Vec<_> = all.iter().map(|worker| (*worker, 1)).collect();
    for height in 8..=106 {
        world.tick_with(&all, height);
        check(&mut world, deal.address, &passed);
        assert!(height > 16 || testers(&world, deal.address) == first);
    }
    // Different volunteers, neither client nor worker.
    let mut drawn = testers(&world, deal.address);
    assert_eq!(
        drawn[..2],
        first,
        "earlier testers stay listed, with their reports"
    );
    drawn.sort();
    drawn.dedup();
    assert_eq!(drawn, volunteers);
    world.tick_with(&all, 107);
    assert_eq!(world.units("bob"), 300);
}

#[test]
fn workers_that_do_not_acknowledge_are_dropped_and_refunded() {
    let mut world = a_market();
    let before = world.units("alice");
    let deal = bought(
        &world.accept(
            "alice",
            Kind::BuyContract,
            Wanted {
                redundancy: 3,
                value: 480,
                ..PLAIN
            }
            .body(),
        ),
    );
    world.tick_with(&["bob", "dave"], 1029);
    assert_eq!(state(&world, deal.address), AgreementState::Created);
    world.tick_with(&["bob", "dave"], 1030);
    let agreement = shown(&world, deal.address);
    assert_eq!(
        [
            &agreement["state"],
            &agreement["price"],
            &agreement["escrow"]
        ],
        ["ACTIVE", "0.0007 ZIG", "0.0140 ZIG"]
    );
    assert_eq!(
        (
            world.units("alice"),
            world.ledger.reputation(name("carol")).no_show
        ),
        (before - 280, 1)
    );
    let late = Body::default().raw(&deal.address).text("x").u16(1).u16(1);
    assert_eq!(
        world.submit("carol", Kind::Acknowledge, late),
        Err("state_invalid")
    );
    world.tick_with(&["bob", "dave"], 1040);
    assert_eq!(world.units("bob"), 120);

    // Case 10: nodes that are down from the first to the last block.
    let wanted = Wanted {
        redundancy: 1,
        workers: &["bob"],
        ..PLAIN
    };
    let deal = bought(&world.accept("alice", Kind::BuyContract, wanted.body()));
    world.tick_until(1080);
    assert_eq!(state(&world, deal.address), AgreementState::Settled);
    assert_eq!(world.units("alice"), before - 280, "everything is refunded");
}

#[test]
fn a_majority_needs_more_than_half() {
    assert_eq!(ledger::majority(&["x"], 1), Some(&"x"));
    assert_eq!(ledger::majority(&["x"], 2), None);
    assert_eq!(ledger::majority(&["x", "x"], 3), Some(&"x"));
    assert_eq!(ledger::majority(&["x", "x"], 2), Some(&"x"));
    assert_eq!(ledger::majority(&["x", "y"], 2), None);
    assert_eq!(ledger::majority(&["y", "x", "x"], 3), Some(&"x"));
    assert_eq!(ledger::majority(&["x", "y", "z"], 3), None);
    assert_eq!(ledger::majority(&["x", "x", "y", "y"], 4), None);
}

#[test]
fn names_are_limited_in_bytes_and_uptime_by_a_window() {
    let mut world = World::with_money();
    world.ledger = {
        let rules = MarketRules {
            heartbeat_window: 10,
            ..MarketRules::default()
        };
        let genesis = ledger::Genesis {
            operators: vec![(name("alice"), public(2))],
            market: rules,
            ..genesis()
        };
        ledger::Ledger::new(&genesis, NOW).0
    };
    let named = |text: &str| Body::default().u64(1).u64(1).text(text).text("").raw(&[0]);
    let uptime = |world: &World| {
        world
            .ledger
            .uptime(world.ledger.offer(node_of("alice")).unwrap())
    };
    assert_eq!(
        world.submit("alice", Kind::RegisterMarketWorker, named(&"ü".repeat(17))),
        Err("field_too_long")
    );
    assert_eq!(
        world.submit("alice", Kind::RegisterMarketWorker, named("")),
        Err("text_invalid")
    );
    world.accept("alice", Kind::RegisterMarketWorker, named(&"ü".repeat(16)));
    assert_eq!(uptime(&world), 1000);
    for second in 1..=40 {
        world.ledger.tick(NOW + second * 1_000_000);
        if [10, 30].contains(&second) {
            world.ledger.on_nodes_up(&[node_of("alice")], NOW);
        }
    }
    assert_eq!(uptime(&world), 750);
    world.ledger.tick(NOW + 60_000_000);
    assert_eq!(uptime(&world), 500, "a long block counts for its length");
}
