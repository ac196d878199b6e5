//! How many commands does the ledger apply per second?
//!
//! Random signed commands of every kind, some of them invalid, are applied the way a master applies
//! them. At regular intervals, the benchmark checks that all balances and escrows add up to the
//! money supply. The baseline only verifies the signatures. The number of commands is an argument:
//! `cargo bench -p bench --bench ledger -- 10000000`.

#![allow(clippy::disallowed_methods)]

use std::time::{Duration, Instant};

use ledger::action::{self, encode};
use ledger::{Genesis, Kind, Ledger, Name, SignedCommand};
use serde_json::{Value, json};

const COMMANDS: u64 = 200_000;
const PEOPLE: [&str; 6] = ["operator", "clusterjobs", "alice", "bob", "carol", "dora"];
const CLUSTER: [u8; 16] = [7; 16];
const NOW: u64 = 1_700_000_000_000_000;
/// A block ends every `BLOCK` commands, and the money supply is checked every `SUM` commands.
const BLOCK: u64 = 1000;
const SUM: u64 = 100_000;

fn name(text: &str) -> Name {
    text.parse().expect("it is a valid name")
}

/// Random numbers, the same in each run.
struct Chance(u64);

impl Chance {
    fn below(&mut self, end: u64) -> u64 {
        // xorshift64*, by Vigna.
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) % end
    }

    fn who(&mut self) -> &'static str {
        PEOPLE[self.below(PEOPLE.len() as u64) as usize]
    }
}

struct People {
    chance: Chance,
    nonce: u64,
}

impl People {
    fn secret(who: &str) -> [u8; 32] {
        [1 + PEOPLE
            .iter()
            .position(|known| *known == who)
            .expect("it is a known account") as u8; 32]
    }

    fn sign(&mut self, who: &str, kind: Kind, arguments: &Value) -> Vec<u8> {
        self.nonce += 1;
        let body = encode(kind, arguments.as_object().expect("it is an object"))
            .expect("the arguments are valid");
        action::sign(
            CLUSTER,
            name(who),
            self.nonce,
            kind,
            &body,
            &Self::secret(who),
        )
    }

    /// Creates accounts with money, and two protocols with funds.
    fn setup(&mut self) -> Vec<Vec<u8>> {
        let mut commands = Vec::new();
        for who in &PEOPLE[2..] {
            let key = action::text::hex(&action::public_key(&Self::secret(who)));
            commands.push(self.sign(
                who,
                Kind::RegisterAccount,
                &json!({ "account": who, "pubkey": key }),
            ));
        }

        let token = json!({ "contract": "zgtoken", "issuer": "operator", "maximum_supply": "100000000000.0000 ZIG" });
        commands.push(self.sign("operator", Kind::CreateToken, &token));
        commands.push(self.sign(
            "clusterjobs",
            Kind::ConnectRegistry,
            &json!({ "registry_contract": "clusterreg" }),
        ));

        for who in &PEOPLE[2..] {
            let issue =
                json!({ "contract": "zgtoken", "to": who, "quantity": "1000000000.0000 ZIG" });
            commands.push(self.sign("operator", Kind::IssueToken, &issue));
            commands.push(self.sign(
                who,
                Kind::GrantCode,
                &json!({ "account": who, "code": "clusterreg" }),
            ));
        }

        for who in ["alice", "bob"] {
            commands.push(self.sign(
                who,
                Kind::AddProtocol,
                &json!({
                    "title": "Pi", "owner": who, "researcher": who, "fundaccount": who, "fund": "900000000.0000 ZIG",
                    "tokencontract": "zgtoken", "dispatcher_pay": "0.1 ZIG/cpu-hour", "pay": "0.5 ZIG/cpu-hour",
                }),
            ));
        }
        commands
    }

    fn command(&mut self) -> Vec<u8> {
        let one = self.chance.who();
        let other = self.chance.who();
        let third = self.chance.who();
        let researcher = ["alice", "bob"][self.chance.below(2) as usize];
        let amount = format!(
            "{}.{:04} ZIG",
            self.chance.below(1000),
            self.chance.below(10_000)
        );
        let time = self.chance.below(1 << 40);

        match self.chance.below(12) {
            0..4 => {
                let transfer = json!({ "contract": "zgtoken", "from": one, "to": other, "quantity": amount });
                self.sign(one, Kind::Transfer, &transfer)
            }
            4 => self.sign("clusterjobs", Kind::RegisterWorker, &json!({ "worker": one, "researcher": researcher })),
            5..8 => {
                let job = json!({ "researcher": researcher, "worker": one, "time": time });
                self.sign("clusterjobs", Kind::NewJob, &job)
            }
            8 | 9 => self.sign(researcher, Kind::Payout, &json!({
                "owner": researcher, "funder": researcher, "researcher": researcher, "contributor": one, "type": "worker",
            })),
            10 => {
                let worker = json!({ "max_length": 100, "price": self.chance.below(50), "name": "w", "tester": true });
                self.sign(third, Kind::RegisterMarketWorker, &worker)
            }
            _ => {
                let purchase = json!({ "redundancy": 1 + self.chance.below(2), "length": 5, "value": 10_000 });
                self.sign(one, Kind::BuyContract, &purchase)
            }
        }
    }
}

fn main() {
    let count = std::env::args()
        .skip(1)
        .find_map(|argument| argument.parse().ok())
        .unwrap_or(COMMANDS);
    let key = |who: &str| action::public_key(&People::secret(who));
    let genesis = Genesis {
        cluster: CLUSTER,
        jobs_contract: (name("clusterjobs"), Some(key("clusterjobs"))),
        ..Genesis::new(vec![(name("operator"), key("operator"))])
    };
    let (mut ledger, _) = Ledger::new(&genesis, NOW);

    // Signing takes as long as verifying, so it runs in another thread.
    let (sender, commands) = node::channel::bounded::<Vec<u8>>(10_000);
    let signer = std::thread::spawn(move || {
        let mut people = People {
            chance: Chance(88_172_645_463_325_252),
            nonce: 0,
        };
        let setup = people.setup();
        for command in setup
            .into_iter()
            .chain((0..count).map(|_| people.command()))
        {
            sender.send(command).expect("the receiver waits for all");
        }
    });

    let mut applying = Duration::ZERO;
    let mut verifying = Duration::ZERO;
    let mut done = 0u64;
    let mut effective = 0u64;
    for command in commands {
        let begun = Instant::now();
        let applied = ledger.apply(&command, NOW + done);
        applying += begun.elapsed();

        if done.is_multiple_of(16) {
            let parsed = SignedCommand::decode(&command).expect("it is a valid command");
            let key = ledger
                .account(parsed.account)
                .and_then(|account| account.pubkey())
                .expect("every account has a key");
            let begun = Instant::now();
            assert!(parsed.is_signed_by(&key));
            verifying += begun.elapsed() * 16;
        }

        done += 1;
        effective += u64::from(applied.reply.outcome.is_ok());
        if done.is_multiple_of(BLOCK) {
            ledger.tick(NOW + done);
        }
        if done.is_multiple_of(SUM) {
            ledger.check_invariants();
        }
    }

    signer.join().expect("the signer does not panic");
    ledger.check_invariants();

    let rate = |time: Duration| done as f64 / time.as_secs_f64();
    println!("| commands | with an effect | applied | signatures only | ratio |");
    println!("|---|---|---|---|---|");
    println!(
        "| {done} | {effective} | {:.0}/s | {:.0}/s | {:.2} |",
        rate(applying),
        rate(verifying),
        rate(applying) / rate(verifying)
    );
}
