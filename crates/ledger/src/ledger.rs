//! The state of a ledger: its tables, its clock, and the events and records of its changes.
//!
//! The contracts in `contract/` change the state, and `apply.rs` dispatches each input to its
//! contract.

use std::borrow::Cow;
use std::collections::VecDeque;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::crypto::sha256;
use crate::event::{EventValue, LedgerEvent};
use crate::packed::{halves_of, pack};
use crate::record::{JournalRecord, LedgerInput};
use crate::table::accounts::{Account, Accounts, GATEWAY, Grant, OPERATOR};
use crate::table::earnings::{Earning, Earnings, Work};
use crate::table::jobs::Jobs;
use crate::table::market::{Currency, Market};
use crate::table::registry::Registry;
use crate::table::rental::RentalTable;
use crate::table::reservations::Reservations;
use crate::table::tasks::Tasks;
use crate::table::tokens::Tokens;
use crate::{Digest, Genesis, Name, NodeUuid, PublicKey, Reply, Result};

const BLOCK_HASHES_MAX: usize = 256;
/// Number of past events kept for reading.
const EVENTS_MAX: usize = 1024;

/// The result of an input.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    pub reply: Reply,
    pub events: Vec<LedgerEvent>,
    /// The encoded `JournalRecord` for the journal; empty if the input changed nothing.
    pub record: Vec<u8>,
}

#[derive(Clone, PartialEq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Ledger {
    /// Number of inputs so far.
    number: u64,
    /// Hash chained over all inputs, replies and events.
    hash: Digest,
    pub(crate) cluster: [u8; 16],
    pub(crate) is_registration_open: bool,
    pub(crate) jobs_contract: Name,
    pub(crate) registry_contract: Name,
    pub(crate) meter_flush_ticks: u64,
    /// The block height: the number of ticks so far.
    height: u64,
    pub(crate) epoch_us: u64,
    /// The time at which the current block began.
    pub(crate) block_us: u64,
    /// Hashes of the last blocks, the newest last.
    block_hashes: VecDeque<Digest>,
    /// Digests of the commands since the last tick.
    pub(crate) logged: Vec<Digest>,
    /// Number of the last event.
    pub(crate) seq: u64,
    /// Events of the current input.
    events: Vec<LedgerEvent>,
    /// The last events, the oldest first.
    pub(crate) recent: VecDeque<LedgerEvent>,
    pub(crate) accounts: Accounts,
    pub(crate) tokens: Tokens,
    pub(crate) registry: Registry,
    pub(crate) jobs: Jobs,
    pub(crate) earnings: Earnings,
    pub(crate) market: Market,
    pub(crate) rentals: RentalTable,
    pub(crate) reservations: Reservations,
    pub(crate) tasks: Tasks,
}

impl Ledger {
    /// Creates a ledger, and the first record of its journal.
    pub fn new(genesis: &Genesis, epoch_us: u64) -> (Self, Vec<u8>) {
        let Genesis {
            cluster,
            jobs_contract,
            registry_contract,
            ..
        } = *genesis;
        let mut ledger = Self {
            number: 0,
            hash: Digest::default(),
            cluster,
            is_registration_open: genesis.is_registration_open,
            jobs_contract: jobs_contract.0,
            registry_contract: registry_contract.0,
            meter_flush_ticks: genesis.meter_flush_ticks,
            height: 0,
            epoch_us,
            block_us: epoch_us,
            block_hashes: VecDeque::from([sha256(&[b"ZGB0", &halves_of(cluster)])]),
            logged: Vec::new(),
            seq: 0,
            events: Vec::new(),
            recent: VecDeque::new(),
            accounts: Accounts::default(),
            tokens: Tokens::default(),
            registry: Registry::default(),
            jobs: Jobs {
                is_connected: true,
                ..Jobs::default()
            },
            earnings: Earnings::default(),
            market: Market::new(genesis.market.clone()),
            rentals: RentalTable::default(),
            reservations: Reservations {
                is_started: genesis.has_reservations,
                cancels_unprovisioned: genesis.cancels_unprovisioned,
                needs_payment_proof: genesis.needs_payment_proof,
                ..Reservations::default()
            },
            tasks: Tasks::default(),
        };
        ledger.open_first_accounts(genesis);

        let record = ledger.record(LedgerInput::Genesis(genesis.clone()), &[]);
        (ledger, record)
    }

    /// Opens the accounts of the operators, the gateways and the contracts.
    fn open_first_accounts(&mut self, genesis: &Genesis) {
        for (name, key) in &genesis.operators {
            self.open_first_account(*name, Some(*key), OPERATOR);
        }
        for (name, key) in &genesis.gateways {
            self.open_first_account(*name, Some(*key), GATEWAY);
        }
        for (name, key) in [genesis.jobs_contract, genesis.registry_contract] {
            self.open_first_account(name, key, 0);
        }

        let registry = self.registry_contract;
        self.accounts.grants.insert(Grant {
            account: registry,
            code: registry,
        });

        // Otherwise the first user to register this name could issue the market's token.
        let token = genesis.market.token.contract;
        if !self.accounts.by_name.contains_key(&token) {
            let account = Account {
                created: self.epoch(),
                ..Account::default()
            };
            self.accounts.open(token, account);
        }
    }

    fn open_first_account(&mut self, name: Name, key: Option<PublicKey>, roles: u16) {
        let account = Account {
            roles,
            created: self.epoch(),
            ..Account::with_key(key)
        };
        self.accounts.open(name, account);
    }

    /// Encodes the whole state for a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        pack(self)
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        borsh::from_slice(bytes).ok()
    }

    /// Records the state in the journal, so that an audit can start replaying here under the new
    /// rules.
    pub fn change_rules(&mut self) -> Applied {
        let mut public = self.clone();
        for run in public.tasks.runs.values_mut() {
            run.command.clear();
            run.parameters.clear();
        }
        self.finish(LedgerInput::RulesChanged(public.encode()))
    }

    /// Number of inputs that changed this ledger; also the number of its last record.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns the hash of the ledger. Two ledgers with the same hash have the same history,
    /// including replies.
    pub fn hash(&self) -> Digest {
        self.hash
    }

    /// The block height: the number of ticks so far.
    pub fn height(&self) -> u64 {
        self.height
    }

    /// The replicated time in seconds since 1970. It never decreases.
    pub fn epoch(&self) -> u64 {
        self.epoch_us / 1_000_000
    }

    /// When the current block began, in seconds since 1970.
    pub fn block_epoch(&self) -> u64 {
        self.block_us / 1_000_000
    }

    /// True if no block is needed before `epoch` (seconds since 1970), so that blocks can be
    /// produced less often. An offer needs blocks while the ledger and `is_up` disagree about its
    /// node.
    pub fn is_idle_until(&self, epoch: u64, is_up: impl Fn(NodeUuid) -> bool) -> bool {
        let are_offers_current = self
            .market
            .offers
            .iter()
            .all(|(node, offer)| self.is_up(offer) == is_up(*node));
        let is_market_idle =
            are_offers_current && self.market.open.is_empty() && self.rentals.open.is_empty();
        let is_all_paid = (self.jobs.metered.is_empty() || !self.jobs.is_connected)
            && self.payable_debts().next().is_none();
        let is_due = self
            .reservations
            .due
            .first()
            .is_some_and(|first| first.at <= epoch);
        // Containers that are still running after their rentals have ended are reported with each
        // block.
        let has_workloads = self.active_workloads().next().is_some();
        is_market_idle && is_all_paid && !is_due && !has_workloads && self.logged.is_empty()
    }

    pub(crate) fn advance_time(&mut self, epoch_us: u64) {
        self.epoch_us = self.epoch_us.max(epoch_us);
    }

    /// Hash of the last block.
    pub fn block_hash(&self) -> Digest {
        *self.block_hashes.back().expect("block 0 always has a hash")
    }

    /// Starts a block whose hash covers the commands since the last one.
    pub(crate) fn next_block(&mut self) {
        self.height += 1;
        self.block_us = self.epoch_us;
        let commands = sha256(
            &self
                .logged
                .iter()
                .map(|digest| &digest[..])
                .collect::<Vec<_>>(),
        );
        let hash = sha256(&[
            b"ZGB1",
            &self.block_hash(),
            &self.height.to_le_bytes(),
            &commands,
        ]);

        self.logged.clear();
        self.block_hashes.push_back(hash);
        if self.block_hashes.len() > BLOCK_HASHES_MAX {
            self.block_hashes.pop_front();
        }
    }

    /// The seed for drawing testers.
    ///
    /// The seed includes the leader's time stamp. The block hash is not enough: a client knows it
    /// before signing, and could try nonces until it gets the testers it wants.
    pub(crate) fn chance(&self) -> Digest {
        sha256(&[&self.block_hash(), &self.epoch_us.to_le_bytes()])
    }

    /// Adds an event. The macro `emit!` is shorter where the names of the fields are fixed.
    pub(crate) fn emit(
        &mut self,
        kind: impl Into<Cow<'static, str>>,
        fields: impl IntoIterator<Item = (&'static str, EventValue)>,
    ) {
        self.seq += 1;
        let seq = self.seq;
        let height = self.height;
        let epoch = self.epoch();
        let fields = fields
            .into_iter()
            .map(|(name, value)| (name.into(), value))
            .collect();
        let event = LedgerEvent {
            seq,
            height,
            epoch,
            kind: kind.into(),
            fields,
        };

        if self.recent.len() == EVENTS_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(event.clone());
        self.events.push(event);
    }

    /// Records that an account has earned something.
    pub(crate) fn earn(&mut self, account: Name, customer: Name, work: Work) {
        self.earnings.add(Earning {
            seq: self.seq,
            epoch: self.epoch(),
            customer,
            account,
            work,
        });
    }

    /// The account that owns the cluster's nodes, which is the first operator's account.
    pub fn cluster_account(&self) -> Name {
        self.accounts
            .name_of(1)
            .expect("the genesis has an operator")
    }

    pub(crate) fn reply(&self, outcome: Result<Vec<u8>>) -> Reply {
        Reply {
            is_replayed: false,
            height: self.height,
            epoch: self.epoch(),
            seq: self.seq,
            outcome,
        }
    }

    /// Adds an input, its reply and its events to the hash, and returns its record.
    fn record(&mut self, input: LedgerInput, reply: &[u8]) -> Vec<u8> {
        self.number += 1;
        let effects = sha256(&[&pack(&(reply, &self.events))]);
        let record = JournalRecord {
            number: self.number,
            epoch_us: self.epoch_us,
            input,
            effects,
            hash: self.hash,
        };
        self.hash = record.chained(&self.hash);
        JournalRecord {
            hash: self.hash,
            ..record
        }
        .encode()
    }

    /// Completes an input other than a command.
    pub(crate) fn finish(&mut self, input: LedgerInput) -> Applied {
        let reply = self.reply(Ok(Vec::new()));
        self.applied(input, reply)
    }

    /// Completes an input that changed the ledger.
    pub(crate) fn applied(&mut self, input: LedgerInput, reply: Reply) -> Applied {
        let record = self.record(input, &reply.encode_without_message());
        Applied {
            reply,
            events: std::mem::take(&mut self.events),
            record,
        }
    }

    /// Completes an input that changed nothing. It is not recorded.
    pub(crate) fn unchanged(&self, outcome: Result<()>) -> Applied {
        Applied {
            reply: self.reply(outcome.map(|()| Vec::new())),
            events: Vec::new(),
            record: Vec::new(),
        }
    }

    /// Panics if the state is inconsistent.
    pub fn check_invariants(&self) {
        self.accounts.check_invariants();
        self.tokens.check_invariants();
        self.registry.check_invariants();
        self.jobs.check_invariants();
        self.check_market();
    }

    fn check_market(&self) {
        self.rentals.check_invariants();
        let Market {
            rules,
            agreements,
            open,
            ..
        } = &self.market;
        let Currency { contract, symbol } = rules.token;
        let escrows: u64 = self.rentals.open_ones().map(|rental| rental.escrow).sum();
        let funds = self.registry.protocols.values();
        let funds = funds.filter(|protocol| {
            (protocol.tokencontract, protocol.fund.symbol) == (contract, symbol)
        });
        let locked = escrows as i64 + funds.map(|protocol| protocol.fund.amount).sum::<i64>();
        assert_eq!(
            self.tokens.locked(contract, symbol),
            locked,
            "all escrow belongs to rentals and protocols"
        );

        for agreement in agreements.values() {
            for worker in &agreement.workers {
                assert_eq!(worker.has_left, !self.rentals.open.contains(&worker.rental));
            }
            assert!(
                agreement.is_open()
                    || agreement
                        .rentals()
                        .all(|rental| !self.rentals.open.contains(&rental))
            );
        }
        assert_eq!(
            agreements
                .values()
                .filter(|agreement| agreement.is_open())
                .count(),
            open.len()
        );
    }
}
