//! Account quotas and cluster pools: how much of each is held by chunks, and how much is reserved
//! for waiting chunks.
//!
//! This module calls both *quotas*: amounts that are shared by the chunks on all workers.
//! Preemptible chunks are neither limited by nor counted towards their account's quotas.

use std::collections::BTreeMap;

use job::{JobShape, WorkerKind};
use wire::quota::{QuotaKind, Quotas};
use wire::{AccountId, Duration, Instant, JobId};

use super::backfill;
use super::load::JobLoad;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Quota {
    /// An account's quota, in thousandths of CPUs or of GPUs.
    Account(AccountId, QuotaKind),
    Pool(String),
}

/// The properties of a chunk that determine its quota usage.
#[derive(Clone, Copy, Debug)]
pub struct Claimant<'a> {
    pub account: AccountId,
    pub shape: &'a JobShape,
    /// The kind of worker, which determines how many CPUs the chunk is billed for. `None` = the
    /// CPUs that the chunk requests.
    pub kind: Option<&'a WorkerKind>,
}

/// The amount of a quota that one chunk needs.
#[derive(Clone, Debug)]
pub struct QuotaNeed {
    pub quota: Quota,
    /// The total over all of the chunk's members. Never 0.
    pub each: u64,
    pub size: u64,
    pub held: u64,
}

/// A reservation in a quota.
#[derive(Clone, Copy, Debug)]
pub struct KeptAmount {
    pub job: JobId,
    pub amount: u64,
    /// The time until which other chunks may use the amount; `None` if the time limits do not
    /// determine it.
    pub needed_at: Option<Instant>,
    pub is_preemptible: bool,
}

#[derive(Debug, Default)]
struct HeldAmount {
    total: u64,
    /// The amounts that become free by a known time, keyed by that time.
    ends: BTreeMap<Instant, u64>,
}

#[derive(Debug, Default)]
pub struct QuotaUsage {
    pub quotas: Quotas,
    held: BTreeMap<Quota, HeldAmount>,
    kept: BTreeMap<Quota, Vec<KeptAmount>>,
}

impl QuotaNeed {
    pub fn free(&self) -> u64 {
        self.size.saturating_sub(self.held)
    }
}

/// The amount of each quota that the chunks of a load hold.
fn amounts_of(load: &JobLoad) -> impl Iterator<Item = (Quota, u64)> {
    let quota_usage = [
        (
            Quota::Account(load.account, QuotaKind::Cpus),
            load.billed_cpus,
        ),
        (
            Quota::Account(load.account, QuotaKind::Gpus),
            load.held.gpus_milli,
        ),
    ];
    let pools = load.held.named.iter();

    quota_usage
        .into_iter()
        .filter(|_| !load.is_preemptible)
        .chain(pools.map(|(name, amount)| (Quota::Pool(name.clone()), *amount)))
        .filter(|(_, amount)| *amount > 0)
}

impl QuotaUsage {
    pub fn add(&mut self, load: &JobLoad) {
        for (quota, amount) in amounts_of(load) {
            let held = self.held.entry(quota).or_default();
            held.total = held.total.saturating_add(amount);
            if let Some(at) = load.ends_at {
                let freed = held.ends.entry(at).or_default();
                *freed = freed.saturating_add(amount);
            }
        }
    }

    pub fn remove(&mut self, load: &JobLoad) {
        for (quota, amount) in amounts_of(load) {
            let held = self.held.entry(quota).or_default();
            held.total = held.total.saturating_sub(amount);
            if let Some(at) = load.ends_at
                && let Some(freed) = held.ends.remove(&at)
                && amount < freed
            {
                held.ends.insert(at, freed - amount);
            }
        }
    }

    pub fn held(&self, quota: &Quota) -> u64 {
        self.held.get(quota).map_or(0, |held| held.total)
    }

    /// Returns the quotas that apply to a chunk, in the order in which the chunk reserves them.
    pub fn needs<'a>(&'a self, chunk: Claimant<'a>) -> impl Iterator<Item = QuotaNeed> + use<'a> {
        let Claimant {
            account,
            shape,
            kind,
        } = chunk;
        let requirements = &shape.requirements;

        let quota_usage = [QuotaKind::Gpus, QuotaKind::Cpus]
            .into_iter()
            .filter(|_| !requirements.is_preemptible)
            .filter_map(move |limit| {
                let size = self.quotas.limit(account, limit)?;
                let each = if limit == QuotaKind::Gpus {
                    requirements.gpus_milli
                } else {
                    kind.map_or(shape.cpus_milli, |kind| shape.billed_cpus_on(kind))
                };
                Some((Quota::Account(account, limit), each, size))
            });
        let pools = requirements.named.iter().filter_map(|(name, each)| {
            let size = *self.quotas.pools.get(name)?;
            Some((Quota::Pool(name.clone()), *each, size))
        });

        quota_usage
            .chain(pools)
            .filter(|(_, each, _)| *each > 0)
            .map(|(quota, each, size)| QuotaNeed {
                held: self.held(&quota),
                quota,
                each: each.saturating_mul(shape.width()),
                size,
            })
    }

    /// Number of further chunks that the quotas allow, ignoring reservations.
    pub fn count_free(&self, chunk: Claimant<'_>) -> u64 {
        let counts = self.needs(chunk).map(|need| need.free() / need.each);
        counts.min().unwrap_or(u64::MAX)
    }

    /// Number of further chunks with this time limit that the quotas and their reservations allow.
    pub fn count(&self, chunk: Claimant<'_>, time_limit: Option<Duration>, now: Instant) -> u64 {
        let counts = self.needs(chunk).map(|need| {
            let kept = self.kept_from(&need.quota, chunk.shape, time_limit, now);
            kept.fold(need.free(), |free, kept| free.saturating_sub(kept.amount)) / need.each
        });
        counts.min().unwrap_or(u64::MAX)
    }

    /// The reservations in a quota that a chunk with this time limit must respect. A preemptible
    /// chunk does not backfill, because it may just have been stopped for the reservation.
    pub fn kept_from(
        &self,
        quota: &Quota,
        shape: &JobShape,
        time_limit: Option<Duration>,
        now: Instant,
    ) -> impl Iterator<Item = &KeptAmount> {
        self.kept
            .get(quota)
            .into_iter()
            .flatten()
            .filter(move |kept| {
                shape.requirements.is_preemptible
                    || !kept.is_preemptible
                        && !backfill::fits(time_limit, kept.needed_at, shape.grace, now)
            })
    }

    /// The sum of the reservations in a quota.
    pub fn kept(&self, quota: &Quota) -> u64 {
        let all = self.kept.get(quota).into_iter().flatten();
        all.fold(0, |sum, kept| sum.saturating_add(kept.amount))
    }

    pub fn keeps_any(&self) -> bool {
        !self.kept.is_empty()
    }

    pub fn keep(&mut self, quota: Quota, kept: KeptAmount) {
        self.kept.entry(quota).or_default().push(kept);
    }

    /// Ends all reservations, and returns their quotas.
    pub fn release(&mut self) -> impl Iterator<Item = Quota> + use<> {
        std::mem::take(&mut self.kept).into_keys()
    }

    /// The amount that has to become free before a chunk fits alongside the reservations.
    pub fn shortfall(&self, need: &QuotaNeed) -> u64 {
        need.held
            .saturating_add(self.kept(&need.quota))
            .saturating_add(need.each)
            .saturating_sub(need.size)
    }

    /// Returns the time by which `amount` of a quota becomes free, or `None` if the time limits do
    /// not determine it.
    pub fn freed_at(&self, quota: &Quota, mut amount: u64) -> Option<Instant> {
        for (at, freed) in &self.held.get(quota)?.ends {
            amount = amount.saturating_sub(*freed);
            if amount == 0 {
                return Some(*at);
            }
        }
        None
    }

    /// False if a pool does not have enough free capacity for a chunk of this shape.
    pub fn has_pools_for(&self, shape: &JobShape) -> bool {
        shape.requirements.named.iter().all(|(name, each)| {
            let held = self.held(&Quota::Pool(name.clone()));
            let size = self.quotas.pools.get(name);
            size.is_none_or(|size| *each <= size.saturating_sub(held))
        })
    }

    pub fn uses_pool(&self, shape: &JobShape) -> bool {
        let mut names = shape.requirements.named.keys();
        names.any(|name| self.quotas.pools.contains_key(name))
    }
}
