//! The order in which waiting jobs are served, and the limits of accounts.
//!
//! Between accounts, the smallest dominant share of held resources goes first, divided by the
//! account's weight; ties go to the account that was served longest ago. Within an account the
//! highest priority goes first, then jobs that hold nothing, then the oldest. Reserved containers
//! and urgent jobs go before all others.
//!
//! The jobs of one account and shape form a queue. A queue that the account's limits stop is
//! *closed*: it is left out of the indexes, so that no search has to step over it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use wire::job::JobShape;
use wire::quota::{LimitKind, Quotas};
use wire::resources::WHOLE;
use wire::{AccountId, Duration, JobId, Resources};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tier {
    /// A reserved container. No limit applies to it.
    Service,
    Urgent,
    Ordinary,
}

/// The place of a job among those of its account. The smallest is served first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JobRank {
    pub tier: Tier,
    pub priority: Reverse<i32>,
    pub holds_some: bool,
    pub number: u64,
    pub job: JobId,
}

/// The place of an account among those with waiting jobs of one tier. The smallest is served first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AccountRank {
    pub tier: Tier,
    /// The weighted share, in billionths.
    pub share: u64,
    /// See `AccountView::served`.
    served: u64,
    pub account: AccountId,
}

/// The place of a job among all waiting jobs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PlaceInLine {
    pub account: AccountRank,
    pub job: JobRank,
}

/// A job with chunks that may be assigned now, as the indexes have it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaitingJob {
    pub account: AccountId,
    pub rank: JobRank,
    pub shape: Rc<JobShape>,
    pub time_limit: Option<Duration>,
}

#[derive(Debug, Default)]
struct ShapeQueue {
    jobs: BTreeSet<JobRank>,
    /// Its entry in `AccountView::heads`; `None` = it is closed.
    head: Option<JobRank>,
}

#[derive(Debug, Default)]
struct AccountView {
    /// What its chunks hold on all workers.
    held: Resources,
    /// The part of that on workers that serve all accounts.
    shared: Resources,
    /// What reservations keep for it.
    kept: Resources,
    /// The value of `Order::starts` when it last got chunks.
    served: u64,
    share: u64,
    queues: BTreeMap<Rc<JobShape>, ShapeQueue>,
    /// The first job of each open queue.
    heads: BTreeMap<JobRank, Rc<JobShape>>,
    /// Its entries in `Order::line`.
    ranks: Vec<AccountRank>,
}

/// The waiting jobs of one shape.
#[derive(Debug, Default)]
pub struct ShapeView {
    /// The accounts whose queues are open.
    pub accounts: BTreeSet<AccountId>,
    /// All jobs, by time limit.
    pub by_limit: BTreeSet<(Option<Duration>, JobRank, AccountId)>,
}

#[derive(Debug, Default)]
pub struct Order {
    quotas: Quotas,
    /// The resources of the workers that serve all accounts.
    capacity: Resources,
    /// What all chunks hold. Only the amounts from the cluster's pools matter.
    held: Resources,
    accounts: BTreeMap<AccountId, AccountView>,
    line: BTreeSet<AccountRank>,
    pub shapes: BTreeMap<Rc<JobShape>, ShapeView>,
    /// Shapes that may fit on a worker although that worker has not changed.
    pub fresh_shapes: BTreeSet<Rc<JobShape>>,
    /// Number of starts so far.
    starts: u64,
}

impl JobRank {
    pub fn first_of(tier: Tier) -> Self {
        Self {
            tier,
            priority: Reverse(i32::MAX),
            holds_some: false,
            number: 0,
            job: JobId::NIL,
        }
    }
}

impl AccountView {
    fn heads_of(&self, tier: Tier) -> impl Iterator<Item = (&JobRank, &Rc<JobShape>)> {
        self.heads
            .range(JobRank::first_of(tier)..)
            .take_while(move |(rank, _)| rank.tier == tier)
    }
}

impl Order {
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub fn set_quotas(&mut self, quotas: Quotas) {
        self.quotas = quotas;
        for account in self.accounts.keys().copied().collect::<Vec<_>>() {
            self.list_queues(account);
            self.rank_account(account);
        }
        self.fresh_shapes.extend(self.shapes.keys().cloned());
    }

    pub fn set_capacity(&mut self, capacity: &Resources) {
        if self.capacity != *capacity {
            self.capacity = capacity.clone();
            for account in self.accounts.keys().copied().collect::<Vec<_>>() {
                self.rank_account(account);
            }
        }
    }

    pub fn insert(&mut self, job: &WaitingJob) {
        let WaitingJob {
            account,
            rank,
            ref shape,
            time_limit,
        } = *job;
        self.accounts
            .entry(account)
            .or_default()
            .queues
            .entry(shape.clone())
            .or_default()
            .jobs
            .insert(rank);
        self.shapes
            .entry(shape.clone())
            .or_default()
            .by_limit
            .insert((time_limit, rank, account));
        self.list_queue(account, shape);
        self.rank_account(account);
    }

    pub fn remove(&mut self, job: &WaitingJob) {
        let WaitingJob {
            account,
            rank,
            ref shape,
            time_limit,
        } = *job;
        let queue = self
            .accounts
            .get_mut(&account)
            .and_then(|view| view.queues.get_mut(shape));
        queue
            .expect("a waiting job is in its queue")
            .jobs
            .remove(&rank);
        self.list_queue(account, shape);
        self.rank_account(account);
        let of_shape = self
            .shapes
            .get_mut(shape)
            .expect("a waiting job is listed under its shape");
        of_shape.by_limit.remove(&(time_limit, rank, account));
        if of_shape.by_limit.is_empty() {
            self.shapes.remove(shape);
            self.fresh_shapes.remove(shape);
        }
    }

    /// Records that an account holds `after` instead of `before` on some worker.
    pub fn change_held(
        &mut self,
        account: AccountId,
        before: &Resources,
        after: &Resources,
        is_shared: bool,
    ) {
        let view = self.accounts.entry(account).or_default();
        for sum in [&mut self.held, &mut view.held]
            .into_iter()
            .chain(is_shared.then_some(&mut view.shared))
        {
            sum.subtract(before, 1);
            sum.add(after, 1);
        }
        if self.is_limited(account) {
            self.list_queues(account);
        }
        self.rank_account(account);
        let is_freed = |name: &String| after.named.get(name) < before.named.get(name);
        if before.named.keys().any(is_freed) {
            let uses_pool = |shape: &&Rc<JobShape>| shape.requirements.named.keys().any(is_freed);
            self.fresh_shapes
                .extend(self.shapes.keys().filter(uses_pool).cloned());
        }
    }

    /// Counts a reservation towards the account's share.
    pub fn keep(&mut self, account: AccountId, resources: &Resources) {
        self.accounts
            .entry(account)
            .or_default()
            .kept
            .add(resources, 1);
        self.rank_account(account);
    }

    /// Ends the counting of all reservations of an account.
    pub fn stop_keeping(&mut self, account: AccountId) {
        self.accounts.entry(account).or_default().kept = Resources::default();
        self.rank_account(account);
    }

    pub fn on_served(&mut self, account: AccountId) {
        self.starts += 1;
        self.accounts.entry(account).or_default().served = self.starts;
        self.rank_account(account);
    }

    fn list_queues(&mut self, account: AccountId) {
        for shape in self.accounts[&account]
            .queues
            .keys()
            .cloned()
            .collect::<Vec<_>>()
        {
            self.list_queue(account, &shape);
            // How much of the limit such a chunk needs depends on its worker.
            if shape.requirements.is_exclusive {
                self.fresh_shapes.insert(shape);
            }
        }
    }

    /// Opens or closes a queue, and updates its head.
    fn list_queue(&mut self, account: AccountId, shape: &Rc<JobShape>) {
        let is_within_limits = self.count_within_limits(account, &shape.resources()) > 0;
        let view = self
            .accounts
            .get_mut(&account)
            .expect("the account has a queue");
        let queue = view.queues.get_mut(shape).expect("the queue exists");
        let head = queue
            .jobs
            .first()
            .copied()
            .filter(|head| is_within_limits || head.tier == Tier::Service);
        let before = std::mem::replace(&mut queue.head, head);
        if queue.jobs.is_empty() {
            view.queues.remove(shape);
        }
        if before == head {
            return;
        }
        let accounts = &mut self
            .shapes
            .get_mut(shape)
            .expect("the shape has a queue")
            .accounts;
        match before {
            Some(before) => drop(view.heads.remove(&before)),
            None => drop(self.fresh_shapes.insert(shape.clone())),
        }
        match head {
            Some(head) => {
                view.heads.insert(head, shape.clone());
                accounts.insert(account);
            }
            None => drop(accounts.remove(&account)),
        }
    }

    /// Updates the account's share and its entries in `line`.
    fn rank_account(&mut self, account: AccountId) {
        let view = self
            .accounts
            .get_mut(&account)
            .expect("the account is known");
        let mut counted = Resources {
            named: BTreeMap::new(),
            ..view.shared
        };
        counted.add(&view.kept, 1);
        view.share = weighted(
            counted.dominant_share(&self.capacity),
            self.quotas.weight(account),
        );
        for rank in view.ranks.drain(..) {
            self.line.remove(&rank);
        }
        for tier in [Tier::Service, Tier::Urgent, Tier::Ordinary] {
            if view.heads_of(tier).next().is_some() {
                let rank = AccountRank {
                    tier,
                    share: view.share,
                    served: view.served,
                    account,
                };
                view.ranks.push(rank);
                self.line.insert(rank);
            }
        }
    }

    /// The accounts with open queues, in order.
    pub fn line(&self) -> impl Iterator<Item = &AccountRank> {
        self.line.iter()
    }

    /// The first job and the shape of each open queue of an account and tier, in order.
    pub fn heads(&self, of: &AccountRank) -> impl Iterator<Item = (&JobRank, &Rc<JobShape>)> {
        self.accounts[&of.account].heads_of(of.tier)
    }

    /// The jobs of one queue, in order.
    pub fn queue(
        &self,
        account: AccountId,
        shape: &JobShape,
    ) -> impl Iterator<Item = &JobRank> + use<'_> {
        self.accounts[&account].queues[shape].jobs.iter()
    }

    /// All queues of an account, also the closed ones.
    pub fn queues(&self, account: AccountId) -> impl Iterator<Item = &BTreeSet<JobRank>> {
        self.accounts
            .get(&account)
            .into_iter()
            .flat_map(|view| view.queues.values().map(|queue| &queue.jobs))
    }

    pub fn place(&self, account: AccountId, job: JobRank) -> PlaceInLine {
        let (share, served) = self
            .accounts
            .get(&account)
            .map_or((0, 0), |view| (view.share, view.served));
        PlaceInLine {
            account: AccountRank {
                tier: job.tier,
                share,
                served,
                account,
            },
            job,
        }
    }

    /// The dominant share that an account holds, without weight and reservations, in billionths.
    pub fn held_share(&self, account: AccountId) -> u64 {
        self.accounts
            .get(&account)
            .map_or(0, |view| view.shared.dominant_share(&self.capacity))
    }

    /// By how much one chunk can raise the weighted share of its account.
    pub fn share_of(&self, account: AccountId, need: &Resources) -> u64 {
        weighted(
            need.dominant_share(&self.capacity),
            self.quotas.weight(account),
        )
    }

    pub fn is_limited(&self, account: AccountId) -> bool {
        [LimitKind::Cpus, LimitKind::Gpus]
            .into_iter()
            .any(|kind| self.quotas.limit(account, kind).is_some())
    }

    /// True if the account holds more than a limit allows, because that limit was lowered.
    pub fn is_over_limit(&self, account: AccountId) -> bool {
        let is_over = |kind| {
            self.quotas
                .limit(account, kind)
                .is_some_and(|limit| limit < self.held_by(account, kind))
        };
        is_over(LimitKind::Cpus) || is_over(LimitKind::Gpus)
    }

    pub fn uses_pool(&self, shape: &JobShape) -> bool {
        shape
            .requirements
            .named
            .keys()
            .any(|name| self.quotas.pools.contains_key(name))
    }

    /// What the account holds of the CPUs or GPUs.
    pub fn held_by(&self, account: AccountId, kind: LimitKind) -> u64 {
        self.accounts
            .get(&account)
            .map_or(0, |view| limited_amount(&view.held, kind))
    }

    /// Number of further chunks with this need that one limit of the account allows.
    pub fn count_within(&self, kind: LimitKind, account: AccountId, need: &Resources) -> u64 {
        let Some(limit) = self.quotas.limit(account, kind) else {
            return u64::MAX;
        };
        limit
            .saturating_sub(self.held_by(account, kind))
            .checked_div(limited_amount(need, kind))
            .unwrap_or(u64::MAX)
    }

    pub fn count_within_limits(&self, account: AccountId, need: &Resources) -> u64 {
        self.count_within(LimitKind::Cpus, account, need)
            .min(self.count_within(LimitKind::Gpus, account, need))
    }

    /// What chunks hold of a pool of the cluster.
    pub fn held_of_pool(&self, name: &str) -> u64 {
        self.held.named.get(name).copied().unwrap_or(0)
    }

    /// Number of further chunks of this shape that the pools of the cluster allow.
    pub fn count_within_pools(&self, shape: &JobShape) -> u64 {
        let count = |(name, each): (&String, &u64)| {
            self.quotas
                .pools
                .get(name)?
                .saturating_sub(self.held_of_pool(name))
                .checked_div(*each)
        };
        shape
            .requirements
            .named
            .iter()
            .filter_map(count)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Panics unless the indexes contain exactly `jobs`, and the accounts hold so many thousandths
    /// of a CPU.
    pub fn check_invariants<'a>(
        &self,
        jobs: impl Iterator<Item = &'a WaitingJob>,
        cpus: &BTreeMap<AccountId, u64>,
    ) {
        let mut count = 0;
        for WaitingJob {
            account,
            rank,
            shape,
            time_limit,
        } in jobs
        {
            assert!(
                self.accounts[account].queues[shape].jobs.contains(rank),
                "{rank:?} is not in its queue"
            );
            assert!(
                self.shapes[shape]
                    .by_limit
                    .contains(&(*time_limit, *rank, *account)),
                "{rank:?} is not listed"
            );
            count += 1;
        }
        assert_eq!(
            self.shapes
                .values()
                .map(|shape| shape.by_limit.len())
                .sum::<usize>(),
            count
        );
        assert_eq!(
            self.accounts
                .values()
                .map(|view| view.ranks.len())
                .sum::<usize>(),
            self.line.len()
        );
        for (account, view) in &self.accounts {
            assert_eq!(
                view.held.cpus_milli,
                cpus.get(account).copied().unwrap_or(0),
                "{account} holds other CPUs"
            );
            assert_eq!(
                view.heads.is_empty(),
                view.ranks.is_empty(),
                "{account} is in line exactly while it waits"
            );
            for (shape, queue) in &view.queues {
                let is_open = self.count_within_limits(*account, &shape.resources()) > 0;
                let head = queue
                    .jobs
                    .first()
                    .copied()
                    .filter(|head| is_open || head.tier == Tier::Service);
                assert_eq!(queue.head, head, "a queue of {account} has a wrong head");
            }
        }
    }
}

fn weighted(share: u64, weight: u64) -> u64 {
    share.saturating_mul(WHOLE) / weight
}

fn limited_amount(resources: &Resources, kind: LimitKind) -> u64 {
    if kind == LimitKind::Gpus {
        resources.gpus_milli
    } else {
        resources.cpus_milli
    }
}
