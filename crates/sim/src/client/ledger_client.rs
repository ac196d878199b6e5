//! The ledger commands of a client.
//!
//! Each client issues coins of its own token, one at a time. At the end, its balance must equal the
//! number of coins that it issued: a lower balance means that an acknowledged command was lost, a
//! higher one that a command was applied twice. The first client also pays for work: it funds a
//! protocol and runs a task repeatedly.

use std::collections::VecDeque;

use ledger::action::{self, text};
use ledger::{Genesis, Kind, Ledger, Name, tasks};
use serde_json::{Value, json};
use wire::record::StoredFile;
use wire::{FixedPart, LedgerCommand, NodeId, Role};

use crate::network::Host;
use crate::process::Behaviour;
use crate::random::Random;

/// The market's token contract, in which operators may create tokens.
const CONTRACT: &str = "zgtoken";
/// Initial fund of the researcher's protocol.
const FUND: u64 = 500;
/// Commands per thousand that run the task, once it exists.
const RUNS_PER_MILLE: u64 = 600;
/// Name of the task and its program.
const TASK: &str = "sim";

/// Returns the initial ledger of a simulated cluster. Every client is an operator.
pub fn genesis(roles: &[Role]) -> Genesis {
    let clients = hosts(roles, Role::Client);
    Genesis::new(
        clients
            .map(|host| {
                (
                    name(&account("client", host)),
                    action::public_key(&secret(host)),
                )
            })
            .collect(),
    )
}

fn hosts(roles: &[Role], wanted: Role) -> impl Iterator<Item = Host> {
    roles
        .iter()
        .enumerate()
        .filter(move |(_, role)| **role == wanted)
        .map(|(host, _)| Host(host))
}

fn letter(host: Host) -> char {
    char::from(b'a' + u8::try_from(host.0).expect("there are few hosts"))
}

fn account(role: &str, host: Host) -> String {
    format!("{role}{}", letter(host))
}

fn name(text: &str) -> Name {
    text.parse().expect("it is a valid name")
}

fn secret(host: Host) -> [u8; 32] {
    [host.0 as u8 + 1; 32]
}

#[derive(Debug)]
pub struct LedgerClient {
    host: Host,
    cluster: [u8; 16],
    /// Nonce of the last command.
    nonce: u64,
    /// Number of issued coins. Includes the protocol's fund, which never shrinks because no run is
    /// long enough to earn a coin.
    coins: u64,
    /// Commands that must run first.
    setup: VecDeque<(Kind, Value)>,
    is_researcher: bool,
    /// True if the task's program still has to be uploaded.
    pub needs_program: bool,
    /// True once the task exists.
    has_task: bool,
    /// For each run of the task, the number of chunks requested (`times`).
    runs: Vec<u64>,
    /// True while a command is unanswered.
    pub is_waiting: bool,
}

impl LedgerClient {
    /// Creates the ledger client of `host`. `roles` is indexed by host.
    pub fn new(host: Host, cluster: [u8; 16], roles: &[Role]) -> Self {
        let me = account("client", host);
        let is_researcher = hosts(roles, Role::Client).next() == Some(host);
        let token =
            json!({ "contract": CONTRACT, "issuer": me, "maximum_supply": coins(host, 1 << 40) });
        let mut setup = VecDeque::from([(Kind::CreateToken, token)]);
        let mut add = |kind, arguments| setup.push_back((kind, arguments));
        if is_researcher {
            let fund = coins(host, FUND);
            add(
                Kind::IssueToken,
                json!({ "contract": CONTRACT, "to": me, "quantity": fund }),
            );
            add(
                Kind::GrantCode,
                json!({ "account": me, "code": "clusterreg" }),
            );
            add(
                Kind::ConnectRegistry,
                json!({ "registry_contract": "clusterreg" }),
            );
            let pay = format!("{}/cpu-hour", coins(host, 1));
            let protocol = json!({
                "title": "Pi", "owner": me, "researcher": me, "fundaccount": me, "fund": fund, "tokencontract": CONTRACT,
                "dispatcher_pay": pay, "pay": pay,
            });
            add(Kind::AddProtocol, protocol);
        }

        Self {
            host,
            cluster,
            nonce: 0,
            coins: 0,
            setup,
            is_researcher,
            needs_program: is_researcher,
            has_task: false,
            runs: Vec::new(),
            is_waiting: false,
        }
    }

    /// Queues the commands that create a task for the program. Called once the program is stored.
    pub fn take_program(&mut self, file: &StoredFile) {
        let create = json!({ "repository": format!("file:{}", file.file), "name": TASK });
        let ready = json!({
            "task_id": 1, "status": "READY", "digest": text::hex(&file.hash.0), "size": file.length, "error": tasks::PROGRAM,
        });
        let importing = json!({ "task_id": 1, "status": "IMPORTING" });
        let steps = [
            (Kind::CreateTask, create),
            (Kind::SetTaskStatus, importing),
            (Kind::SetTaskStatus, ready),
        ];
        self.setup.extend(steps);
        self.has_task = true;
    }

    /// Returns the next command: a setup command if any is left, and otherwise one that runs the
    /// task or issues a coin.
    pub fn frame(&mut self, sender: NodeId, request: u64, random: &mut Random) -> Vec<u8> {
        self.is_waiting = true;

        let me = account("client", self.host);
        let (kind, arguments) = match self.setup.pop_front() {
            Some(step) => {
                if step.0 == Kind::IssueToken {
                    self.coins += FUND;
                }
                step
            }
            None if self.has_task && random.happens(RUNS_PER_MILLE) => {
                let times = random.between(1, 6);
                self.runs.push(times);
                let behaviour = Behaviour {
                    fail_per_mille: 100,
                    ..Behaviour::default()
                };
                let command: Vec<_> = behaviour.arguments()[1..]
                    .iter()
                    .map(|it| wire::bytes_text(it))
                    .collect();
                let run =
                    json!({ "task_id": 1, "times": times, "command": command, "researcher": me });
                (Kind::RunTask, run)
            }
            None => {
                self.coins += 1;
                let one =
                    json!({ "contract": CONTRACT, "to": me, "quantity": coins(self.host, 1) });
                (Kind::IssueToken, one)
            }
        };

        self.nonce += 1;
        let account = name(&me);
        let body = action::encode(kind, arguments.as_object().expect("it is an object"))
            .unwrap_or_else(|rejection| panic!("{kind:?} {arguments}: {rejection:?}"));
        let command = action::sign(
            self.cluster,
            account,
            self.nonce,
            kind,
            &body,
            &secret(self.host),
        );

        LedgerCommand {
            request,
            ..LedgerCommand::DEFAULT
        }
        .frame(sender, &command)
    }

    /// Checks the ledger after all commands are answered and all jobs have ended.
    pub fn check_end(&self, ledger: Option<&Ledger>) {
        let Some(ledger) = ledger else {
            return assert_eq!(self.coins, 0, "coins were issued without a ledger");
        };
        let me = account("client", self.host);
        let is_own =
            |of: &ledger::Asset| of.to_string().ends_with(&format!(" {}", token(self.host)));
        let has: i64 = ledger
            .balances(name(&me))
            .filter(|(_, of)| is_own(of))
            .map(|(_, of)| of.amount)
            .sum();
        let fund = ledger
            .protocol(name(&me), name(&me))
            .map_or(0, |protocol| protocol.fund.amount);
        assert_eq!(
            has + fund,
            self.coins as i64,
            "balance of {me}, and its fund"
        );
        let known: Vec<u64> = (1..)
            .map_while(|id| ledger.run(id).ok())
            .map(|run| run.times)
            .collect();
        assert!(
            !self.is_researcher || known == self.runs,
            "runs {:?} were requested, but the ledger has {known:?}",
            self.runs
        );
    }
}

fn token(host: Host) -> char {
    letter(host).to_ascii_uppercase()
}

fn coins(host: Host, amount: u64) -> String {
    format!("{amount} {}", token(host))
}
