//! Simulates a market to show that cheating never pays. It includes workers that fake outputs, testers that collude
//! with them, and accounts that come back under new names.

use std::collections::BTreeMap;

use crate::support::*;
use ed25519_dalek::SigningKey;
use ledger::{ComparedChunks, Kind, Name, majority};

const ROUNDS: u64 = 10_000;
/// Length of an agreement in blocks, and the price per block.
const LENGTH: u64 = 10;
const PRICE: u64 = 5;
const DEPOSIT: u64 = LENGTH * PRICE;
/// Number of chunks per job, and how many of them the testers run again.
const CHUNKS: u64 = 100;
const SAMPLE: u64 = 8;

/// How an account behaves when it works or tests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Conduct {
    Honest,
    /// Invents all outputs, different ones each time.
    Liar,
    /// Invents one output in ten, to earn the full price with less work.
    LazyLiar,
    /// Makes the same false outputs as its accomplices, and confirms theirs.
    Accomplice,
}

use Conduct::{Accomplice, Honest, LazyLiar, Liar};

/// A simple random number generator (SplitMix64), so that every run is the same.
struct Chance(u64);

impl Chance {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % end
    }

    /// The output of a chunk; 0 is the correct one.
    fn output(&mut self, conduct: Conduct, chunk: u64) -> u64 {
        match conduct {
            Honest => 0,
            LazyLiar if !chunk.is_multiple_of(10) => 0,
            Liar | LazyLiar => 2 + self.below(1 << 60),
            Accomplice => 1,
        }
    }
}

struct Market {
    world: World,
    conduct: BTreeMap<Name, Conduct>,
    /// Money that accounts of each conduct have brought to the market.
    brought: BTreeMap<Conduct, i64>,
}

impl Market {
    /// Adds a worker account with a deposit. Its name and key are derived from a counter.
    fn join(&mut self, conduct: Conduct) {
        let number = self.conduct.len();
        let letter = |place: u32| char::from(b'a' + (number / 26_usize.pow(place) % 26) as u8);
        let account: String = ['w', letter(2), letter(1), letter(0)].into_iter().collect();
        let secret = std::array::from_fn(|at| if at < 8 { (number as u64).to_le_bytes()[at] } else { 99 });
        self.world.register_with(&account, SigningKey::from_bytes(&secret));
        self.world.give(&account, DEPOSIT);
        let offer = Body::default().u64(LENGTH).u64(PRICE).text("w").text("").raw(&[1, 1]).u64(DEPOSIT);
        self.world.accept(&account, Kind::RegisterMarketWorker, offer);
        self.conduct.insert(name(&account), conduct);
        *self.brought.entry(conduct).or_default() += DEPOSIT as i64;
    }

    /// Buys the time of one worker, runs a job on it, and lets the testers run a sample again.
    fn round(&mut self, chance: &mut Chance) {
        let world = &mut self.world;
        let everybody: Vec<Name> = self.conduct.keys().copied().collect();
        let wanted = Body::default().u32(1).u64(LENGTH).u64(DEPOSIT).raw(&[0]).text("").u32(0);
        // Bypass `World::accept`, whose checks get slower with each round.
        let mut accept = |kind, body| {
            let command = world.command("alice", kind, body);
            world.ledger.apply(&command, NOW).reply.outcome.expect("it is valid")
        };
        let returned = accept(Kind::BuyContract, wanted);
        let address = *returned.first_chunk().expect("an address");
        assert_ne!(address, [0; 20], "{:?}", &returned[48..]);
        accept(Kind::AttachJob, Body::default().raw(&address).raw(&[7; 16]));
        world.ledger.on_worker_heartbeats(&everybody, NOW);
        world.ledger.tick(NOW);

        let agreement = world.ledger.agreement(address).expect("it was bought").clone();
        let accounts: Vec<Name> = std::iter::once(agreement.workers[0].account)
            .chain(agreement.testers.iter().map(|tester| tester.account))
            .collect();
        assert_eq!(accounts.len(), 3);
        let first = chance.below(CHUNKS);
        let mut compared: Vec<ComparedChunks> =
            accounts.iter().map(|account| ComparedChunks { account: *account, agreed: 0, differed: 0 }).collect();
        for chunk in 0..CHUNKS {
            let is_sampled = ((chunk + CHUNKS - first) % CHUNKS).is_multiple_of(CHUNKS / SAMPLE);
            let runs = &accounts[..if is_sampled { 3 } else { 1 }];
            let outputs: Vec<u64> = runs.iter().map(|account| chance.output(self.conduct[account], chunk)).collect();
            let Some(right) = majority(&outputs) else { continue };
            for (output, chunks) in outputs.iter().zip(&mut compared) {
                *(if output == right { &mut chunks.agreed } else { &mut chunks.differed }) += 1;
            }
        }
        world.ledger.compare(address, &compared, NOW);
        world.ledger.on_worker_heartbeats(&everybody, NOW);
        world.ledger.tick(NOW);
        world.ledger.end_agreement(address, NOW);
    }

    /// The profit of all accounts that behave in one way: their money now, less the money that they began with.
    fn gain(&self, conduct: Conduct) -> i64 {
        let accounts = self.conduct.iter().filter(|(_, of)| **of == conduct);
        let owned = accounts.map(|(account, _)| {
            let deposit = self.world.ledger.market_worker(*account).map_or(0, |worker| worker.deposit as i64);
            deposit + self.world.units(&account.to_string())
        });
        owned.sum::<i64>() - self.brought.get(&conduct).copied().unwrap_or(0)
    }
}

#[test]
fn ten_thousand_rounds_cheating_earns_less_than_its_deposit() {
    let mut market = Market { world: World::with_money(), conduct: BTreeMap::new(), brought: BTreeMap::new() };
    for conduct in [Honest, Liar, Honest, LazyLiar, Honest, Accomplice, Honest, Accomplice, Honest, Honest] {
        market.join(conduct);
    }
    let mut chance = Chance(1);
    for round in 0..ROUNDS {
        market.round(&mut chance);
        // An account that has lost its deposit returns under a new name.
        let is_out = |account: &Name| market.world.ledger.market_worker(*account).unwrap().deposit < DEPOSIT;
        let out = market.conduct.iter().filter(|(account, _)| is_out(account));
        let missing = out.count() + 10 - market.conduct.len();
        if round % 100 == 0 && missing > 0 {
            let conduct = [Liar, LazyLiar, Accomplice][(round / 100 % 3) as usize];
            market.join(conduct);
        }
    }
    market.world.ledger.check_invariants();
    assert!(market.gain(Honest) > 0);
    for cheat in [Liar, LazyLiar, Accomplice] {
        let (gain, brought) = (market.gain(cheat), market.brought[&cheat]);
        assert!(gain < 0, "{cheat:?}: gained {gain} with deposits of {brought}");
    }
}
