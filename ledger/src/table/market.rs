//! The market: its rules, workers' offers, reputations, and the agreements that were bought (ledger spec §4.2).

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use serde::Serialize;

use super::agreement::{Address, Agreement};
use crate::{Asset, Name, PublicKey, Symbol};

/// Parameters of the market, fixed when the ledger is created.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
pub struct MarketRules {
    /// Contract and symbol of the market's currency.
    pub token: (Name, Symbol),
    pub tester_count: usize,
    /// Blocks after which new testers are drawn; 0 = never.
    pub rotate_testers_every: u64,
    /// Blocks within which a worker has to acknowledge.
    pub ack_blocks: u64,
    /// Maximum number of blocks of uptime credited for one heartbeat.
    pub heartbeat_window: u64,
}

impl Default for MarketRules {
    fn default() -> Self {
        Self {
            token: ("zgtoken".parse().expect("a valid name"), Symbol::MONEY),
            tester_count: 2,
            rotate_testers_every: 0,
            ack_blocks: 30,
            heartbeat_window: 60,
        }
    }
}

/// A worker's offer.
#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct MarketWorker {
    /// Order of first registration, from 0.
    pub index: u32,
    /// The key that has signed the offer. Letters to the worker are sealed for it.
    pub pubkey: PublicKey,
    pub name: String,
    /// Price per block, in smallest units.
    pub price: u64,
    /// Maximum length of an agreement, in blocks.
    pub max_length: u64,
    /// Kind of work; empty = any.
    pub app_type: String,
    pub is_tester: bool,
    /// Money that the worker can forfeit for wrong outputs, in smallest units. Also the most that the worker can earn
    /// from one agreement.
    pub deposit: u64,
    /// Block height of the registration.
    pub registered_at: u64,
    /// Block height of the last heartbeat.
    pub last_heartbeat: u64,
    /// Blocks of uptime until the last heartbeat.
    pub up_blocks: u64,
    /// The agreement that the worker serves now.
    pub agreement: Option<Address>,
}

/// An account's record as a worker and as a tester. It is never deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize, Serialize)]
pub struct Reputation {
    pub agreements: u64,
    pub passed: u64,
    pub failed: u64,
    pub no_show: u64,
    pub blocks_served: u64,
    pub reports: u64,
    pub agreed_with_majority: u64,
}

impl Reputation {
    /// From 0 to 1000; without a record it is 500.
    pub fn score(&self) -> u64 {
        1000 * (self.passed + 1) / (self.passed + self.failed + self.no_show + 2)
    }
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(crate) struct Market {
    pub(crate) rules: MarketRules,
    pub(crate) workers: BTreeMap<Name, MarketWorker>,
    /// Number of registrations so far.
    pub(crate) registrations: u32,
    pub(crate) reputation: BTreeMap<Name, Reputation>,
    pub(crate) agreements: BTreeMap<Address, Agreement>,
    /// Agreements that are not settled, in the order of purchase.
    pub(crate) open: BTreeMap<u64, Address>,
}

impl Market {
    pub(crate) fn new(rules: MarketRules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// An amount of the market's token.
    pub(crate) fn money(&self, amount: u64) -> Asset {
        Asset { amount: amount as i64, symbol: self.rules.token.1 }
    }

    /// True if the account serves or tests an agreement that is not settled.
    pub(crate) fn is_engaged(&self, account: Name) -> bool {
        self.open.values().map(|address| &self.agreements[address]).any(|agreement| {
            agreement.workers.iter().any(|worker| worker.account == account && !worker.is_no_show)
                || agreement.testers.iter().any(|tester| tester.account == account)
        })
    }

    /// An agreement that is known to exist, because its address was just looked up.
    pub(crate) fn agreement(&mut self, address: Address) -> &mut Agreement {
        self.agreements.get_mut(&address).expect("the agreement exists")
    }
}
