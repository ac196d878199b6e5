//! The recent usage of accounts, by which load balancers order them. `job::recent_use` computes it.

use std::collections::BTreeMap;

use crate::{AccountId, Duration, WallTime};

pub const HALF_LIFE_DEFAULT: Duration = Duration::from_secs(2 * 24 * 3_600);

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct RecentUse {
    /// The half-life in milliseconds. Defaults to `HALF_LIFE_DEFAULT`.
    #[bilrost(1)]
    pub half_life_ms: Option<u64>,
    /// The time of the last step of decay.
    #[bilrost(2)]
    pub decayed_at: WallTime,
    /// The usage of each account, in CPU microseconds. See `job::WorkerKind::worth_of`.
    #[bilrost(3)]
    pub accounts: BTreeMap<AccountId, u64>,
}

impl RecentUse {
    pub fn half_life(&self) -> Duration {
        self.half_life_ms
            .map_or(HALF_LIFE_DEFAULT, Duration::from_millis)
    }

    /// Returns the usage of an account, in CPU microseconds.
    pub fn of(&self, account: AccountId) -> u64 {
        self.accounts.get(&account).copied().unwrap_or(0)
    }
}
