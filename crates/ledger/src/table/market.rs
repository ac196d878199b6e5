//! The market: its rules, the offers of nodes, reputations, and the agreements that were bought.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use serde::Serialize;

use super::agreement::Agreement;
use super::id::{Address, NodeUuid};
use super::workload::NodeCapacity;
use crate::reply::require;
use crate::{Asset, Name, PublicKey, Rate, Result, Symbol};

/// Number of blocks in an hour.
pub(crate) const HOUR_BLOCKS: u64 = 3600;

/// The token in which the market pays.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Currency {
    pub contract: Name,
    pub symbol: Symbol,
}

impl Currency {
    pub(crate) fn is(self, contract: Name, symbol: Symbol) -> bool {
        self == Self { contract, symbol }
    }
}

/// Parameters of the market, fixed when the ledger is created.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct MarketRules {
    pub token: Currency,
    pub tester_count: usize,
    /// Number of blocks after which new testers are drawn; 0 = never.
    pub rotate_testers_every: u64,
    /// Number of blocks within which a worker has to acknowledge an agreement.
    pub ack_blocks: u64,
    /// Number of blocks for which a node counts as up after a heartbeat.
    pub heartbeat_window: u64,
}

impl Default for MarketRules {
    fn default() -> Self {
        Self {
            token: Currency {
                contract: "zgtoken".parse().expect("a valid name"),
                symbol: Symbol::MONEY,
            },
            tester_count: 2,
            rotate_testers_every: 0,
            ack_blocks: 30,
            heartbeat_window: 60,
        }
    }
}

/// The masters' description of a worker that the sender of a command owns.
#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct OwnedWorker {
    pub uuid: NodeUuid,
    /// The node's name in orders. See `node_id`.
    pub node_id: String,
    /// The node's name in the cluster.
    pub name: String,
    pub cpus: u32,
    /// Memory in MiB.
    pub memory: u64,
}

/// A seller's prices for a node. All amounts are smallest units of the market's token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub enum Prices {
    /// Hourly prices per CPU, per GiB of memory, and per GiB of volumes.
    Hourly { cpu: u64, memory: u64, disk: u64 },
    /// The price of the whole node per block.
    PerBlock(u64),
}

/// The terms on which a node works for other accounts.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Offer {
    /// The offer's position in the order of first registration, starting at 0.
    pub index: u32,
    pub seller: Name,
    /// The key that signed the offer. Letters to the worker are encrypted for this key.
    pub pubkey: PublicKey,
    pub machine: OwnedWorker,
    /// The name that the market shows.
    pub name: String,
    /// The projects and accounts that the node serves; empty = all.
    pub to: Vec<Name>,
    pub prices: Prices,
    /// Disk space for volumes, in GiB.
    pub disk: u64,
    /// Maximum length of an agreement, in blocks.
    pub max_length: u64,
    /// Kind of work; empty = any.
    pub app_type: String,
    pub is_tester: bool,
    /// True if the seller signs each order. Otherwise the offer itself counts as the seller's
    /// signature.
    pub signs_orders: bool,
    /// Block height of the last heartbeat.
    pub last_heartbeat: u64,
    /// Time since the registration, and the part of that time in which the node was up, in
    /// microseconds.
    pub offered_us: u64,
    pub up_us: u64,
}

impl Offer {
    pub(crate) fn serves(&self, buyer: Name) -> bool {
        self.to.is_empty() || self.to.contains(&buyer)
    }

    /// The hourly prices per CPU, per GiB of memory, and per GiB of volumes.
    pub(crate) fn unit_prices(&self) -> [u64; 3] {
        match self.prices {
            Prices::Hourly { cpu, memory, disk } => [cpu, memory, disk],
            Prices::PerBlock(price) => [
                (price * HOUR_BLOCKS).div_ceil(self.machine.cpus.max(1).into()),
                0,
                0,
            ],
        }
    }

    pub(crate) fn capacity(&self) -> NodeCapacity {
        NodeCapacity {
            cpu: self.machine.cpus.into(),
            memory: self.machine.memory,
            disk: self.disk,
        }
    }

    /// Returns the hourly price of the resources in `part`.
    pub(crate) fn price_of(&self, part: NodeCapacity) -> Rate {
        let [cpu, memory, disk] = self.unit_prices().map(u128::from);
        let of_memory = (memory * u128::from(part.memory)).div_ceil(1024);
        Rate::of_money(cpu * u128::from(part.cpu) + of_memory + disk * u128::from(part.disk))
    }

    /// The hourly price of all the node's CPUs and memory.
    pub(crate) fn whole_price(&self) -> Rate {
        match self.prices {
            Prices::Hourly { .. } => self.price_of(NodeCapacity {
                disk: 0,
                ..self.capacity()
            }),
            Prices::PerBlock(price) => Rate::of_money((price * HOUR_BLOCKS).into()),
        }
    }

    /// The hourly price of one CPU.
    pub(crate) fn cpu_price(&self) -> Rate {
        self.price_of(NodeCapacity {
            cpu: 1,
            ..NodeCapacity::default()
        })
    }
}

/// An account's record as a worker and as a tester. It is never deleted.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize, Serialize,
)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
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
    /// Returns the account's score, from 0 to 1000. An account without a history has 500.
    pub fn score(&self) -> u64 {
        1000 * (self.passed + 1) / (self.passed + self.failed + self.no_show + 2)
    }
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Market {
    pub(crate) rules: MarketRules,
    pub(crate) offers: BTreeMap<NodeUuid, Offer>,
    /// Number of registrations so far.
    pub(crate) registrations: u32,
    pub(crate) reputation: BTreeMap<Name, Reputation>,
    pub(crate) agreements: BTreeMap<Address, Agreement>,
    /// Agreements that are not settled, in the order of purchase.
    pub(crate) open: BTreeMap<u64, Address>,
    /// The command of check jobs; empty = the built-in one.
    pub(crate) check: Vec<String>,
}

impl Market {
    pub(crate) fn new(rules: MarketRules) -> Self {
        Self {
            rules,
            ..Self::default()
        }
    }

    /// An amount of the market's token.
    pub(crate) fn money(&self, amount: u64) -> Asset {
        Asset {
            amount: amount as i64,
            symbol: self.rules.token.symbol,
        }
    }

    /// Finds a seller's offer by the name or the `node_id` of its node. An empty `node` selects the
    /// seller's only offer.
    pub(crate) fn offer_of(&self, seller: Name, node: &str) -> Result<&Offer> {
        let is_named = |offer: &&Offer| {
            node.is_empty() || offer.machine.name == node || offer.machine.node_id == node
        };
        let mut found = self
            .offers
            .values()
            .filter(|offer| offer.seller == seller)
            .filter(is_named);
        let of_node = if node.is_empty() {
            String::new()
        } else {
            format!(" for a node '{node}'")
        };
        let offer = require!(
            found.next(),
            "worker_unknown",
            "'{seller}' has no offer{of_node}: see zg node offer"
        );
        require!(
            found.next().is_none().then_some(()),
            "node_ambiguous",
            "'{seller}' has several offers: name the node"
        );
        Ok(offer)
    }

    /// The offer of the node that orders call `node_id`.
    pub(crate) fn offer_by_id(&self, node_id: &str) -> Option<&Offer> {
        self.offers
            .values()
            .find(|offer| offer.machine.node_id == node_id)
    }

    /// Returns an agreement that is known to exist, because its address was just looked up.
    pub(crate) fn agreement(&mut self, address: Address) -> &mut Agreement {
        self.agreements
            .get_mut(&address)
            .expect("the agreement exists")
    }
}
