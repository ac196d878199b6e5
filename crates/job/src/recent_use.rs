//! Accumulates the recent usage of accounts, and lets it decay.
//!
//! The usage of all accounts decays together, in steps of a 48th of the half-life. Only integers
//! are used, so that all masters compute the same numbers.

use wire::recent_use::RecentUse;
use wire::resources::WHOLE;
use wire::{AccountId, Duration, WallTime};

const STEPS_PER_HALF_LIFE: u64 = 48;
/// 2^(-1/48), multiplied by 2^32.
const STEP_FACTOR: u64 = 4233391203;
/// Maximum number of accounts, so that the record fits into a message. The account with the
/// smallest usage is dropped.
const ACCOUNTS_MAX: usize = 16_384;

/// Returns the time between two steps of decay. The resources that an account holds are charged
/// this far in advance.
pub fn step(recent: &RecentUse) -> Duration {
    recent.half_life() / STEPS_PER_HALF_LIFE as u32
}

/// Returns the account's share of the usage of all accounts, in billionths.
pub fn share_of(recent: &RecentUse, account: AccountId) -> u64 {
    let total: u128 = recent.accounts.values().copied().map(u128::from).sum();
    (u128::from(recent.of(account)) * 1_000_000_000 / total.max(1)) as u64
}

/// Adds the usage of `worth_milli` thousandths of a CPU for this time.
pub fn add(recent: &mut RecentUse, account: AccountId, worth_milli: u64, time: Duration) {
    let more = use_of(worth_milli, time);
    if more == 0 {
        return;
    }

    let used = recent.accounts.entry(account).or_default();
    *used = used.saturating_add(more);

    if recent.accounts.len() > ACCOUNTS_MAX
        && let Some((&least, _)) = recent.accounts.iter().min_by_key(|(_, used)| **used)
    {
        recent.accounts.remove(&least);
    }
}

/// Applies the steps of decay that are due at `now`.
pub fn decay_to(recent: &mut RecentUse, now: WallTime) {
    let step_us = use_of(WHOLE, step(recent)).max(1);
    let steps = now.0.saturating_sub(recent.decayed_at.0) / step_us;
    if steps == 0 {
        return;
    }
    recent.decayed_at.0 += steps * step_us;

    let halvings = (steps / STEPS_PER_HALF_LIFE).min(64);
    let mut factor = 1_u64 << 32;
    for _ in 0..steps % STEPS_PER_HALF_LIFE {
        factor = (factor * STEP_FACTOR) >> 32;
    }

    recent.accounts.retain(|_, used| {
        *used = ((u128::from(*used) * u128::from(factor)) >> (32 + halvings)) as u64;
        *used > 0
    });
}

/// Adopts the half-life and the time of `other`, and keeps the larger usage for each account.
pub fn merge(recent: &mut RecentUse, mut other: RecentUse) {
    recent.half_life_ms = other.half_life_ms;
    if recent.decayed_at > WallTime(0) {
        decay_to(recent, other.decayed_at);
    }

    for (account, own) in &recent.accounts {
        let used = other.accounts.entry(*account).or_default();
        *used = (*used).max(*own);
    }
    *recent = other;
}

/// Returns the usage of `worth_milli` thousandths of a CPU for this time, in CPU microseconds.
pub fn use_of(worth_milli: u64, time: Duration) -> u64 {
    let used = time.as_micros().saturating_mul(worth_milli.into()) / u128::from(WHOLE);
    u64::try_from(used).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::usage::HOUR_US;

    const ACCOUNT: AccountId = AccountId::First;

    fn one_second() -> RecentUse {
        let mut recent = RecentUse::default();
        add(&mut recent, ACCOUNT, WHOLE, Duration::from_secs(1));
        recent
    }

    #[test]
    fn use_halves_in_two_days_however_often_it_decays() {
        for interval_us in [HOUR_US / 60, HOUR_US * 16, HOUR_US * 48] {
            let mut recent = one_second();
            for time in (0..=48 * HOUR_US).step_by(interval_us as usize) {
                decay_to(&mut recent, WallTime(time));
            }
            assert!(recent.of(ACCOUNT).abs_diff(500_000) < 50, "{recent:?}");
        }
    }

    #[test]
    fn old_use_is_forgotten() {
        let mut recent = one_second();
        decay_to(&mut recent, WallTime(u64::MAX));
        assert!(recent.accounts.is_empty());
    }

    #[test]
    fn use_that_both_sides_know_counts_once() {
        let mut recent = one_second();
        merge(&mut recent, one_second());
        assert_eq!(recent, one_second());
    }
}
