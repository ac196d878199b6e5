//! The parameters of a ledger, fixed when the cluster is created (ledger-rules.md,
//! "Cluster parameters").

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::crypto::is_usable;
use crate::packed::pack;
use crate::reply::ensure;
use crate::{MarketRules, Name, PublicKey, Result};

#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Genesis {
    /// The cluster's uuid, in text order.
    pub cluster: [u8; 16],
    pub operators: Vec<(Name, PublicKey)>,
    /// Accounts of gateways, which import the images of tasks.
    pub gateways: Vec<(Name, PublicKey)>,
    /// Name and optional key of the jobs contract. Without a key, only operators can act for a
    /// contract.
    pub jobs_contract: (Name, Option<PublicKey>),
    pub registry_contract: (Name, Option<PublicKey>),
    /// True if any key holder may register an account.
    pub is_registration_open: bool,
    pub market: MarketRules,
    /// Enables reservations from the start. Otherwise an operator can enable them by starting the
    /// package `workloadmanager`.
    pub has_reservations: bool,
    /// Deletes a reservation if a node has not provided its workloads when provisioning expires.
    pub cancels_unprovisioned: bool,
    /// If true, a farmer can sign a reservation only after the customer has paid by a transfer in
    /// the ledger.
    pub needs_payment_proof: bool,
    /// Number of blocks after which metered work is recorded, even if its job is still running.
    pub meter_flush_ticks: u64,
}

impl Genesis {
    /// Default parameters. The caller has to set `cluster`.
    pub fn new(operators: Vec<(Name, PublicKey)>) -> Self {
        let contract = |name: &str| (name.parse().expect("a valid name"), None);
        Self {
            cluster: [0; 16],
            operators,
            gateways: Vec::new(),
            jobs_contract: contract("clusterjobs"),
            registry_contract: contract("clusterreg"),
            is_registration_open: true,
            market: MarketRules::default(),
            has_reservations: true,
            cancels_unprovisioned: false,
            needs_payment_proof: false,
            meter_flush_ticks: 60,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        pack(self)
    }

    /// Returns `None` if the bytes are malformed or the parameters invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        borsh::from_slice(bytes)
            .ok()
            .filter(|genesis: &Self| genesis.check().is_ok())
    }

    /// Checks that there is an operator, that names and keys are unique, and that no period is
    /// zero.
    pub fn check(&self) -> Result<()> {
        let MarketRules {
            ack_blocks,
            heartbeat_window,
            ..
        } = self.market;
        ensure!(
            self.meter_flush_ticks > 0,
            "length_invalid",
            "meter_flush_ticks must be at least 1"
        );
        ensure!(
            ack_blocks.max(heartbeat_window) <= u32::MAX.into(),
            "length_invalid",
            "ack_blocks and heartbeat_window must be below 2^32"
        );
        ensure!(
            !self.operators.is_empty(),
            "account_unknown",
            "at least one operator is required"
        );

        let people = self
            .operators
            .iter()
            .chain(&self.gateways)
            .map(|(name, key)| (*name, Some(*key)));
        let mut names = BTreeSet::new();
        let mut keys = BTreeSet::new();
        for (name, key) in people.chain([self.jobs_contract, self.registry_contract]) {
            ensure!(
                name.0 != 0,
                "account_exists",
                "an account has an empty name"
            );
            ensure!(
                names.insert(name),
                "account_exists",
                "two accounts have the name '{name}'"
            );
            let is_valid = key.is_none_or(|key| is_usable(&key) && keys.insert(key));
            ensure!(
                is_valid,
                "pubkey_invalid",
                "'{name}' needs a valid Ed25519 key that no other account has"
            );
        }
        Ok(())
    }
}
