//! The recent usage of accounts, by which load balancers order them.
//!
//! The usage of all accounts decays together, in steps of a 48th of the half-life. Only integers
//! are used, so that all masters compute the same numbers.

use std::collections::BTreeMap;

use crate::resources::WHOLE;
use crate::{AccountId, Duration, WallTime};

pub const HALF_LIFE_DEFAULT: Duration = Duration::from_secs(2 * 24 * 3_600);
const STEPS_PER_HALF_LIFE: u64 = 48;
/// 2^(-1/48), multiplied by 2^32.
const STEP_FACTOR: u64 = 4233391203;
/// Maximum number of accounts, so that the record fits into a message. The account with the
/// smallest usage is dropped.
const ACCOUNTS_MAX: usize = 16_384;

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct RecentUse {
    /// The half-life in milliseconds. Defaults to `HALF_LIFE_DEFAULT`.
    #[bilrost(1)]
    pub half_life_ms: Option<u64>,
    /// The time of the last step of decay.
    #[bilrost(2)]
    decayed_at: WallTime,
    /// The usage of each account, in CPU microseconds. See `WorkerKind::worth_of`.
    #[bilrost(3)]
    accounts: BTreeMap<AccountId, u64>,
}

impl RecentUse {
    pub fn half_life(&self) -> Duration {
        self.half_life_ms
            .map_or(HALF_LIFE_DEFAULT, Duration::from_millis)
    }

    /// Returns the time between two steps of decay. The resources that an account holds are charged
    /// this far in advance.
    pub fn step(&self) -> Duration {
        self.half_life() / STEPS_PER_HALF_LIFE as u32
    }

    /// Returns the usage of an account, in CPU microseconds.
    pub fn of(&self, account: AccountId) -> u64 {
        self.accounts.get(&account).copied().unwrap_or(0)
    }

    /// Returns the account's share of the usage of all accounts, in billionths.
    pub fn share_of(&self, account: AccountId) -> u64 {
        let total: u128 = self.accounts.values().copied().map(u128::from).sum();
        (u128::from(self.of(account)) * 1_000_000_000 / total.max(1)) as u64
    }

    /// Adds the usage of `worth_milli` thousandths of a CPU for this time.
    pub fn add(&mut self, account: AccountId, worth_milli: u64, time: Duration) {
        let more = use_of(worth_milli, time);
        if more == 0 {
            return;
        }

        let used = self.accounts.entry(account).or_default();
        *used = used.saturating_add(more);

        if self.accounts.len() > ACCOUNTS_MAX
            && let Some((&least, _)) = self.accounts.iter().min_by_key(|(_, used)| **used)
        {
            self.accounts.remove(&least);
        }
    }

    /// Applies the steps of decay that are due at `now`.
    pub fn decay_to(&mut self, now: WallTime) {
        let step_us = use_of(WHOLE, self.step()).max(1);
        let steps = now.0.saturating_sub(self.decayed_at.0) / step_us;
        if steps == 0 {
            return;
        }
        self.decayed_at.0 += steps * step_us;

        let halvings = (steps / STEPS_PER_HALF_LIFE).min(64);
        let mut factor = 1_u64 << 32;
        for _ in 0..steps % STEPS_PER_HALF_LIFE {
            factor = (factor * STEP_FACTOR) >> 32;
        }

        self.accounts.retain(|_, used| {
            *used = ((u128::from(*used) * u128::from(factor)) >> (32 + halvings)) as u64;
            *used > 0
        });
    }

    /// Adopts the half-life and the time of `other`, and keeps the larger usage for each account.
    pub fn merge(&mut self, mut other: Self) {
        self.half_life_ms = other.half_life_ms;
        if self.decayed_at > WallTime(0) {
            self.decay_to(other.decayed_at);
        }

        for (account, own) in &self.accounts {
            let used = other.accounts.entry(*account).or_default();
            *used = (*used).max(*own);
        }
        *self = other;
    }
}

/// Returns the usage of `worth_milli` thousandths of a CPU for this time, in CPU microseconds.
pub fn use_of(worth_milli: u64, time: Duration) -> u64 {
    let used = time.as_micros().saturating_mul(worth_milli.into()) / u128::from(WHOLE);
    u64::try_from(used).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::HOUR_US;

    const ACCOUNT: AccountId = AccountId::First;

    fn one_second() -> RecentUse {
        let mut recent = RecentUse::default();
        recent.add(ACCOUNT, WHOLE, Duration::from_secs(1));
        recent
    }

    #[test]
    fn use_halves_in_two_days_however_often_it_decays() {
        for interval_us in [HOUR_US / 60, HOUR_US * 16, HOUR_US * 48] {
            let mut recent = one_second();
            for time in (0..=48 * HOUR_US).step_by(interval_us as usize) {
                recent.decay_to(WallTime(time));
            }
            assert!(recent.of(ACCOUNT).abs_diff(500_000) < 50, "{recent:?}");
        }
    }

    #[test]
    fn old_use_is_forgotten() {
        let mut recent = one_second();
        recent.decay_to(WallTime(u64::MAX));
        assert!(recent.accounts.is_empty());
    }

    #[test]
    fn use_that_both_sides_know_counts_once() {
        let mut recent = one_second();
        recent.merge(one_second());
        assert_eq!(recent, one_second());
    }
}
