//! The plans of the allocators that are running. See `wire/src/cluster/allocator.rs`.

use std::collections::BTreeMap;

use wire::allocator::{AllocatorPlan, AllocatorRecord, PLAN_LIFETIME};
use wire::{AccountId, WallTime};

use super::outcome::{Changed, RequestOutcome};

const ALLOCATORS_PER_ACCOUNT_MAX: usize = 32;

/// The allocators of each account. Expired allocators are dropped when any plan is recorded.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Allocators(#[bilrost(1)] BTreeMap<AccountId, Vec<AllocatorRecord>>);

impl Allocators {
    pub(super) fn set(
        &mut self,
        account: AccountId,
        plan: AllocatorPlan,
        stamp: WallTime,
    ) -> Changed {
        self.retain(|known| {
            known.expires_at > stamp && (known.account, &known.plan.name) != (account, &plan.name)
        });
        let own = self.0.entry(account).or_default();
        if own.len() >= ALLOCATORS_PER_ACCOUNT_MAX {
            let detail = format!(
                "this account runs {ALLOCATORS_PER_ACCOUNT_MAX} allocators, which is the limit"
            );
            return Err(RequestOutcome::not_allowed(detail));
        }
        let expires_at = WallTime(stamp.0.saturating_add(PLAN_LIFETIME.as_micros() as u64));
        own.push(AllocatorRecord {
            account,
            plan,
            expires_at,
        });
        Ok(1)
    }

    pub(super) fn remove(&mut self, account: AccountId, name: &str) -> u64 {
        let existed = self
            .0
            .get(&account)
            .is_some_and(|own| own.iter().any(|known| known.plan.name == name));
        self.retain(|known| known.account != account || known.plan.name != name);
        existed.into()
    }

    fn retain(&mut self, is_kept: impl Fn(&AllocatorRecord) -> bool) {
        for own in self.0.values_mut() {
            own.retain(&is_kept);
        }
        self.0.retain(|_, own| !own.is_empty());
    }

    /// The plan of the running allocator that has requested this allocation.
    pub(super) fn plan_of(
        &self,
        account: AccountId,
        allocation: &str,
        now: WallTime,
    ) -> Option<&AllocatorPlan> {
        let running = self
            .0
            .get(&account)?
            .iter()
            .filter(|it| it.expires_at > now);
        running
            .map(|it| &it.plan)
            .find(|plan| plan.owns(allocation))
    }

    /// The allocators whose workers run the jobs of `owner`.
    pub fn serving(
        &self,
        owner: AccountId,
        now: WallTime,
    ) -> impl Iterator<Item = &AllocatorRecord> {
        let records = self.0.values().flatten();
        records.filter(move |known| known.serves(owner) && known.expires_at > now)
    }
}
