//! Time contributed to each researcher, by account. All times are durations in microseconds.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};

use super::shards::Shards;
use crate::reply::require;
use crate::word::worded;
use crate::{Name, NodeUuid, Result};

pub(crate) const TIME_MAX: u64 = i64::MAX as u64;

worded!(
    /// The role in which an account works for a researcher.
    ContributorRole { Worker = "worker", Dispatcher = "dispatcher" }
);

/// Identifies a protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct ProtocolKey {
    pub owner: Name,
    pub researcher: Name,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct ContributionKey {
    pub(crate) role: ContributorRole,
    pub(crate) contributor: Name,
    pub(crate) researcher: Name,
}

impl ContributionKey {
    pub(crate) fn new(role: ContributorRole, contributor: Name, researcher: Name) -> Self {
        Self {
            role,
            contributor,
            researcher,
        }
    }
}

/// Time that a contributor worked for a researcher.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Contribution {
    pub total_time: u64,
    pub unpaid_time: u64,
}

impl Contribution {
    pub(crate) fn add(self, time: u64) -> Result<Self> {
        let Self {
            total_time: before,
            unpaid_time,
        } = self;
        let total_time = before.checked_add(time).filter(|sum| *sum <= TIME_MAX);
        let total_time = require!(
            total_time,
            "time_overflow",
            "{before} us plus {time} us exceeds 2^63 - 1"
        );
        // This cannot overflow: unpaid time is a part of the total.
        Ok(Self {
            total_time,
            unpaid_time: unpaid_time + time,
        })
    }
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Jobs {
    /// True if a registry contract is connected.
    pub(crate) is_connected: bool,
    pub(crate) contributions: BTreeMap<ContributionKey, Contribution>,
    pub(crate) shards: Shards,
    /// Metered time that is not recorded as a job row yet.
    pub(crate) metered: BTreeMap<Metered, u64>,
}

/// The key of metered time: its contributor and the protocol that pays for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Metered {
    pub(crate) role: ContributorRole,
    pub(crate) protocol: ProtocolKey,
    pub(crate) contributor: Name,
    pub(crate) job: u64,
}

impl Jobs {
    pub(crate) fn find(
        &self,
        role: ContributorRole,
        contributor: Name,
        researcher: Name,
    ) -> Result<Contribution> {
        let found = self
            .contributions
            .get(&ContributionKey::new(role, contributor, researcher))
            .copied();
        Ok(require!(
            found,
            "not_registered",
            "'{contributor}' is not a {} of '{researcher}'",
            role.word()
        ))
    }

    /// Notes that recorded time has been paid.
    pub(crate) fn settle(
        &mut self,
        role: ContributorRole,
        contributor: Name,
        researcher: Name,
        time: u64,
    ) {
        if let Some(contribution) =
            self.contributions
                .get_mut(&ContributionKey::new(role, contributor, researcher))
        {
            contribution.unpaid_time -= time;
        }
    }

    pub(crate) fn check_invariants(&self) {
        assert!(
            self.contributions
                .values()
                .all(|it| it.unpaid_time <= it.total_time && it.total_time <= TIME_MAX)
        );
        self.shards.check_invariants();
    }
}

/// The time for which runs of a paid job occupied a node, regardless of their outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct MeteredWork {
    /// Number of the job.
    pub job: u64,
    /// Owner of the protocol that pays.
    pub owner: Name,
    pub researcher: Name,
    /// The node that did the work. `None` means a node of the cluster, for which the first operator
    /// is paid.
    pub node: Option<NodeUuid>,
    /// The protocol had no work for any node before this time, in microseconds since 1970.
    pub since_us: u64,
    /// CPUs multiplied by microseconds.
    pub time: u64,
}
