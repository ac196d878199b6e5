//! Random commands: money is conserved, replicas agree, and resending has no effect.

use crate::support::*;
use ledger::Kind;
use proptest::prelude::*;

const PEOPLE: [&str; 4] = ["alice", "bob", "operator", "clusterjobs"];

fn an_account() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&PEOPLE[..])
}

/// Small, ordinary and extreme amounts.
fn an_amount() -> impl Strategy<Value = i64> {
    prop_oneof![
        0..20_i64,
        1..20_000_000_i64,
        Just(i64::MAX),
        Just(i64::MIN),
        Just((1 << 62) - 1)
    ]
}

fn a_time() -> impl Strategy<Value = u64> {
    prop_oneof![
        0..4_u64,
        1..1_000_000_u64,
        Just(i64::MAX as u64),
        Just(u64::MAX)
    ]
}

#[derive(Clone, Debug)]
struct Request {
    sender: &'static str,
    kind: Kind,
    body: Vec<u8>,
}

fn a_request() -> impl Strategy<Value = Request> {
    let symbol = asset("1.0000 ZIG").symbol.raw();
    (
        an_account(),
        an_account(),
        an_account(),
        an_amount(),
        a_time(),
        0..12_u8,
    )
        .prop_map(move |(sender, one, other, amount, time, what)| {
            let start = Body::default;
            let money = |body: Body| body.u64(amount as u64).u64(symbol).text("");
            let (kind, body) = match what {
                0..3 => (
                    Kind::Transfer,
                    money(start().name("zgtoken").name(one).name(other)),
                ),
                3 => (Kind::IssueToken, money(start().name("zgtoken").name(one))),
                4 => (Kind::RetireToken, money(start().name("zgtoken"))),
                5 => {
                    let body = start()
                        .text("t")
                        .name(one)
                        .name("alice")
                        .text("")
                        .name(other)
                        .u64(amount as u64)
                        .u64(symbol);
                    (
                        Kind::AddProtocol,
                        body.name("zgtoken").u32(0x3f800000).u32(0x3f000000),
                    )
                }
                6 => (Kind::DeleteProtocol, start().name(one).name("alice")),
                7 => (Kind::RegisterWorker, start().name(one).name("alice")),
                8 | 9 => (Kind::NewJob, start().name("alice").name(one).u64(time)),
                10 => (
                    Kind::Payout,
                    start()
                        .name(one)
                        .name(sender)
                        .name("alice")
                        .name(other)
                        .text("worker"),
                ),
                _ => (Kind::GrantCode, start().name(one).name("clusterreg")),
            };
            Request {
                sender,
                kind,
                body: body.0,
            }
        })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn money_is_conserved_and_masters_agree(asked in prop::collection::vec(a_request(), 1..60)) {
        let mut world = World::with_money();
        let mut other = world.ledger.clone();
        for Request { sender, kind, body } in asked {
            let command = world.command(sender, kind, Body(body));
            // `apply` checks that all balances add up to the supply.
            let applied = world.apply(&command);
            prop_assert_eq!(&other.apply(&command, NOW), &applied);
            let before = world.ledger.clone();
            let again = world.apply(&command);
            prop_assert!(again.reply.is_replayed && again.events.is_empty());
            prop_assert!(world.ledger == before);
        }
        prop_assert!(world.ledger == other);
    }
}
