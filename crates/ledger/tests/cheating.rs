//! Buyers, sellers and testers perform random actions that the market allows. The test keeps its
//! own accounts, independent of the ledger, of how much each must have been paid.

use std::collections::BTreeMap;

use crate::support::*;
use ledger::{Address, CheckResult, Kind};
use serde_json::json;

/// Each of these accounts buys, sells and tests. The first three compute checks correctly.
const PEOPLE: [&str; 6] = ["bob", "carol", "dave", "eve", "fay", "gus"];
const HONEST: usize = 3;
const MONEY: i64 = 1_000_000;

/// A simple random number generator (SplitMix64), so that every run is the same.
struct Chance(u64);

impl Chance {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % end
    }
}

struct Market {
    world: World,
    chance: Chance,
    /// The price of one CPU for a block, by seller.
    prices: BTreeMap<String, i64>,
    /// The value of `prices` when each agreement was bought.
    bought: BTreeMap<Address, BTreeMap<String, i64>>,
    /// The expected gain of each account.
    gains: BTreeMap<String, i64>,
}

impl Market {
    fn offer(&mut self, seller: &str) {
        let price = self.chance.below(4) as i64;
        self.world.offer(
            seller,
            json!({ "price": format!("{}.{:02} ZIG/cpu-hour", 36 * price / 100, 36 * price % 100), "tester": true }),
        );
        self.prices.insert(seller.into(), price);
    }

    /// Sends a command from a random account. The command may be refused.
    fn command(&mut self) {
        let who = PEOPLE[self.chance.below(6) as usize];
        let known = self
            .bought
            .keys()
            .filter(|address| self.world.ledger.agreement(**address).unwrap().is_open());
        let address = Body::default().raw(
            known
                .copied()
                .nth(self.chance.below(2) as usize)
                .as_ref()
                .unwrap_or(&[0; 20]),
        );
        let length = 1 + self.chance.below(90);
        let (kind, body) = match self.chance.below(8) {
            0 => return self.offer(who),
            1 => (Kind::UnregisterMarketWorker, Body::default()),
            2 => (Kind::EndAgreement, address),
            3 => (Kind::ExtendAgreement, address.u64(length)),
            4 => (Kind::Acknowledge, address.text("x").u16(1).u16(1)),
            _ => {
                let wanted = json!({ "redundancy": 1 + self.chance.below(3), "length": length, "value": 10_000 });
                (Kind::BuyContract, named(Kind::BuyContract, wanted))
            }
        };
        let returned = self
            .world
            .submit(who, kind, body)
            .ok()
            .filter(|_| kind == Kind::BuyContract);
        if let Some(address) = returned
            .map(|it| *it.first_chunk().unwrap())
            .filter(|address| *address != [0; 20])
        {
            self.bought.insert(address, self.prices.clone());
        }
    }

    /// Adds a block in which some nodes are down.
    fn block(&mut self) {
        let up: Vec<&str> = PEOPLE
            .into_iter()
            .filter(|_| self.chance.below(10) > 0)
            .collect();
        self.world
            .ledger
            .on_nodes_up(&up.iter().copied().map(node_of).collect::<Vec<_>>(), NOW);
        for (address, prices) in &self.bought {
            let agreement = self.world.ledger.agreement(*address).unwrap();
            let testers = self
                .world
                .ledger
                .current_testers(agreement)
                .filter(|_| agreement.check.is_some());
            let held = agreement
                .serving()
                .map(|it| (it.account, 8))
                .chain(testers.map(|it| (it.account, 1)));
            for (seller, cpus) in held.map(|(seller, cpus)| (seller.to_string(), cpus)) {
                let pay = if up.contains(&&*seller) {
                    cpus * prices[&seller]
                } else {
                    0
                };
                *self.gains.entry(seller).or_default() += pay;
                *self.gains.entry(agreement.client.to_string()).or_default() -= pay;
            }
        }
        self.world.ledger.tick(NOW);
    }

    /// Answers the running checks. Each cheating node invents its own output, fails, or does not
    /// answer.
    fn answer_checks(&mut self) {
        for (address, ..) in self.world.ledger.running_checks().collect::<Vec<_>>() {
            let results = PEOPLE.iter().enumerate().map(|(number, who)| {
                let result = match self.chance.below(4) {
                    _ if number < HONEST => CheckResult::Output([0; 32]),
                    0 => CheckResult::Output([0; 32]),
                    1 => CheckResult::Failed,
                    2 => CheckResult::Missing,
                    _ => CheckResult::Output([number as u8; 32]),
                };
                (node_of(who), result)
            });
            self.world
                .ledger
                .end_check(address, &results.collect::<Vec<_>>(), NOW);
        }
    }
}

#[test]
fn everybody_gets_the_price_of_the_time_that_a_node_was_held_and_up() {
    let mut world = World::with_money();
    (20..)
        .zip(&PEOPLE[1..])
        .for_each(|(key, who)| world.register(who, key));
    PEOPLE.iter().for_each(|who| world.give(who, MONEY as u64));
    let (prices, bought, gains) = Default::default();
    let mut market = Market {
        world,
        chance: Chance(1),
        prices,
        bought,
        gains,
    };
    PEOPLE.iter().for_each(|who| market.offer(who));
    for _ in 0..3_000 {
        market.command();
        market.block();
        market.answer_checks();
    }
    while market
        .bought
        .keys()
        .any(|address| market.world.ledger.agreement(*address).unwrap().is_open())
    {
        market.block();
    }
    assert!(market.bought.len() > 100, "{}", market.bought.len());
    for who in PEOPLE {
        assert_eq!(market.world.units(who) - MONEY, market.gains[who], "{who}");
    }
    let agreements = market
        .bought
        .keys()
        .map(|address| market.world.ledger.agreement(*address).unwrap());
    let failed: Vec<String> = agreements
        .flat_map(|it| &it.workers)
        .filter(|it| it.has_failed_check)
        .map(|it| it.account.to_string())
        .collect();
    assert!(
        !failed.is_empty() && failed.iter().all(|who| PEOPLE[HONEST..].contains(&&**who)),
        "{failed:?}"
    );
}
