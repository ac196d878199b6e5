//! The order in which waiting jobs are served.
//!
//! Jobs are ordered by tier first. Within a tier, accounts are ordered by their share: their recent
//! use, plus their current resources projected a short time ahead, divided by their weight. Ties go
//! to the account that was served longest ago. Within an account the highest priority goes first,
//! then jobs that hold no resources, then the oldest.
//!
//! The masters publish the recent use, but learn of a run up to a minute late. So this module also
//! accumulates the time for which chunks are held, and uses the larger of the two numbers.
//!
//! The jobs of one account and shape form a queue. A queue that is blocked by the account's quotas
//! is *closed*: it is left out of the indexes, so that searches do not have to skip it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use job::JobShape;
use job::recent_use::{self, use_of};
use wire::quota::{QuotaKind, Quotas};
use wire::recent_use::RecentUse;
use wire::resources::WHOLE;
use wire::{AccountId, Duration, Instant, JobId};

use super::load::JobLoad;
use super::quota_usage::{Claimant, Quota, QuotaUsage};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tier {
    /// A reserved container. No quota applies to it.
    Service,
    Urgent,
    /// See `review.rs`.
    Overdue,
    Ordinary,
    Preemptible,
}

const TIERS: [Tier; 5] = [
    Tier::Service,
    Tier::Urgent,
    Tier::Overdue,
    Tier::Ordinary,
    Tier::Preemptible,
];

/// The position of a job among the jobs of equal priority that hold no resources. Each start moves
/// the job behind the next younger job, so that no job has to wait for a whole array.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Turn {
    /// The job's own number, or the number of the last job that it was moved behind.
    number: u64,
    /// The value of `Order::starts` at the job's last start.
    served: u64,
}

impl Turn {
    /// The turn of the job with this number before its first start.
    pub fn of(number: u64) -> Self {
        Self { number, served: 0 }
    }
}

/// The position of a job among its account's jobs. The smallest is served first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JobRank {
    pub tier: Tier,
    pub priority: Reverse<i32>,
    pub holds_some: bool,
    pub turn: Turn,
    pub job: JobId,
}

/// The place of an account among those with waiting jobs of one tier. The smallest is served first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AccountRank {
    pub tier: Tier,
    /// Recent use plus projected use, in CPU microseconds, divided by the weight.
    pub share: u128,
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

/// The index entry of a job with chunks that may be assigned now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaitingJob {
    pub account: AccountId,
    pub number: u64,
    pub rank: JobRank,
    pub shape: Rc<JobShape>,
    pub time_limit: Option<Duration>,
}

#[derive(Debug, Default)]
struct ShapeQueue {
    jobs: BTreeSet<JobRank>,
    /// The queue's entry in `AccountView::heads`; `None` if the queue is closed.
    head: Option<JobRank>,
    /// The queue's entry in `AccountView::firsts`.
    first: Option<JobRank>,
}

#[derive(Debug, Default)]
struct AccountView {
    /// The worth of the resources that the account's chunks hold, in thousandths of a CPU.
    held: u64,
    /// The time up to which `held` has been added to the account's recent use.
    counted_at: Instant,
    /// The worth of the resources that are reserved for the account.
    kept: u64,
    /// The value of `Order::starts` when the account last got chunks.
    served: u64,
    share: u128,
    /// The numbers of the account's waiting jobs. Redundant runs of a job share a number.
    numbers: BTreeSet<(u64, JobId)>,
    queues: BTreeMap<Rc<JobShape>, ShapeQueue>,
    /// The first job of each open queue.
    heads: BTreeMap<JobRank, Rc<JobShape>>,
    /// The first job of each queue, open or closed.
    firsts: BTreeSet<JobRank>,
    /// The account's entries in `Order::line`.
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
    pub quota_usage: QuotaUsage,
    recent: RecentUse,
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
            turn: Turn::of(0),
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
    /// Returns an order without jobs or loads, but with the same recent use.
    pub fn emptied(&self) -> Self {
        Self {
            recent: self.recent.clone(),
            ..Self::default()
        }
    }

    pub fn recent_use(&self) -> &RecentUse {
        &self.recent
    }

    pub fn set_quotas(&mut self, quotas: Quotas) {
        self.quota_usage.quotas = quotas;
        for account in self.accounts.keys().copied().collect::<Vec<_>>() {
            self.list_queues(account);
            self.rank_account(account);
        }
        self.fresh_shapes.extend(self.shapes.keys().cloned());
    }

    /// Applies the recent use that the masters have published.
    pub fn set_recent_use(&mut self, published: RecentUse, now: Instant) {
        let accounts: Vec<AccountId> = self.accounts.keys().copied().collect();
        for account in &accounts {
            self.count_use(*account, now);
        }

        recent_use::merge(&mut self.recent, published);
        for account in accounts {
            self.rank_account(account);
        }
    }

    pub fn insert(&mut self, job: &WaitingJob) {
        let WaitingJob {
            account,
            number,
            rank,
            ref shape,
            time_limit,
        } = *job;
        let view = self.accounts.entry(account).or_default();
        view.numbers.insert((number, rank.job));
        view.queues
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
            number,
            rank,
            ref shape,
            time_limit,
        } = *job;
        let view = self.accounts.entry(account).or_default();
        view.numbers.remove(&(number, rank.job));
        view.queues
            .get_mut(shape)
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

    /// Records that a job of this account has the load `after` instead of `before` on some worker.
    pub fn change_load(
        &mut self,
        account: AccountId,
        before: &JobLoad,
        after: &JobLoad,
        now: Instant,
    ) {
        self.quota_usage.remove(before);
        self.quota_usage.add(after);
        if before.held == after.held
            && before.worth == after.worth
            && before.billed_cpus == after.billed_cpus
        {
            return;
        }

        let view = self.count_use(account, now);
        view.held = view.held - before.worth + after.worth;
        if self.quota_usage.quotas.is_limited(account) {
            self.list_queues(account);
            if after.billed_cpus < before.billed_cpus {
                self.freshen_account(account);
            }
        }
        self.rank_account(account);

        for (name, amount) in &before.held.named {
            if after.held.named.get(name) < Some(amount) {
                self.freshen_pool(name);
            }
        }
    }

    /// Adds the resources that the account has held until now to its recent use.
    fn count_use(&mut self, account: AccountId, now: Instant) -> &mut AccountView {
        let view = self.accounts.entry(account).or_default();
        recent_use::add(
            &mut self.recent,
            account,
            view.held,
            now.since(view.counted_at),
        );
        view.counted_at = now;
        view
    }

    /// Makes the shapes of the account's open queues fresh.
    pub fn freshen_account(&mut self, account: AccountId) {
        if let Some(view) = self.accounts.get(&account) {
            self.fresh_shapes.extend(view.heads.values().cloned());
        }
    }

    fn freshen_pool(&mut self, name: &str) {
        let shapes = self.shapes.keys();
        let of_pool = shapes.filter(|shape| shape.requirements.named.contains_key(name));
        self.fresh_shapes.extend(of_pool.cloned());
    }

    /// Ends all reservations in quotas and pools.
    pub fn release_quotas(&mut self) {
        for quota in self.quota_usage.release() {
            match quota {
                Quota::Account(account, _) => self.freshen_account(account),
                Quota::Pool(name) => self.freshen_pool(&name),
            }
        }
    }

    /// Counts a reservation of this worth as held by the account.
    pub fn keep(&mut self, account: AccountId, worth: u64) {
        self.accounts.entry(account).or_default().kept += worth;
        self.rank_account(account);
    }

    /// Stops counting an account's reservations as held.
    pub fn stop_keeping(&mut self, account: AccountId) {
        self.accounts.entry(account).or_default().kept = 0;
        self.rank_account(account);
    }

    /// Records that the account's job with this turn got chunks, and returns its next turn.
    pub fn on_served(&mut self, account: AccountId, turn: Turn) -> Turn {
        self.starts += 1;
        let view = self.accounts.entry(account).or_default();
        view.served = self.starts;

        let mut younger = view
            .numbers
            .range((turn.number.saturating_add(1), JobId::NIL)..);
        let number = younger.next().map_or(turn.number, |(number, _)| *number);
        self.rank_account(account);
        Turn {
            number,
            served: self.starts,
        }
    }

    /// False if the account's quotas allow no further chunk of this shape on any worker.
    fn is_open(&self, account: AccountId, shape: &JobShape) -> bool {
        let mut needs = self.quota_usage.needs(Claimant {
            account,
            shape,
            kind: None,
        });
        needs.all(|need| matches!(need.quota, Quota::Pool(_)) || need.each <= need.free())
    }

    fn list_queues(&mut self, account: AccountId) {
        for shape in self.accounts[&account]
            .queues
            .keys()
            .cloned()
            .collect::<Vec<_>>()
        {
            self.list_queue(account, &shape);
        }
    }

    /// Opens or closes a queue, and updates its head.
    fn list_queue(&mut self, account: AccountId, shape: &Rc<JobShape>) {
        let is_within_limits = self.is_open(account, shape);
        let view = self
            .accounts
            .get_mut(&account)
            .expect("the account has a queue");
        let queue = view.queues.get_mut(shape).expect("the queue exists");

        let first = queue.jobs.first().copied();
        if let Some(before) = std::mem::replace(&mut queue.first, first) {
            view.firsts.remove(&before);
        }
        view.firsts.extend(first);

        let head = first.filter(|head| is_within_limits || head.tier == Tier::Service);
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
        let view = &self.accounts[&account];
        let share = self.past_share(account) + self.share_of(account, view.held + view.kept);

        let view = self.accounts.entry(account).or_default();
        view.share = share;
        for rank in view.ranks.drain(..) {
            self.line.remove(&rank);
        }
        for tier in TIERS {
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

    /// The first job of each of an account's queues, including closed queues, in order.
    pub fn firsts(&self, account: AccountId) -> impl Iterator<Item = &JobRank> {
        self.accounts
            .get(&account)
            .into_iter()
            .flat_map(|view| &view.firsts)
    }

    /// The jobs of one queue, in order.
    pub fn queue(
        &self,
        account: AccountId,
        shape: &JobShape,
    ) -> impl Iterator<Item = &JobRank> + use<'_> {
        self.accounts[&account].queues[shape].jobs.iter()
    }

    /// All queues of an account, including closed queues.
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

    /// The share that the account would have without any chunks.
    fn past_share(&self, account: AccountId) -> u128 {
        self.weighted(account, self.recent.of(account))
    }

    /// The increase in the account's share when chunks of this worth start.
    pub fn share_of(&self, account: AccountId, worth: u64) -> u128 {
        self.weighted(account, use_of(worth, recent_use::step(&self.recent)))
    }

    fn weighted(&self, account: AccountId, used: u64) -> u128 {
        u128::from(used) * u128::from(WHOLE) / u128::from(self.quota_usage.quotas.weight(account))
    }

    /// The place that a job had before its account made reservations.
    pub fn place_without_kept(&self, account: AccountId, job: JobRank) -> PlaceInLine {
        let held = self.accounts.get(&account).map_or(0, |view| view.held);
        let mut place = self.place(account, job);
        place.account.share = self.past_share(account) + self.share_of(account, held);
        place
    }

    /// True if `own` would still go before `other` once the chunks of both have ended. Otherwise a
    /// reservation would drain a worker for an account that has already used more.
    pub fn may_reserve_against(&self, own: AccountRank, other: AccountRank) -> bool {
        (own.tier, self.past_share(own.account)) <= (other.tier, self.past_share(other.account))
    }

    /// True if a job of a tier before this one is waiting.
    pub fn has_jobs_before(&self, tier: Tier) -> bool {
        let mut firsts = self.accounts.values().filter_map(|it| it.firsts.first());
        firsts.any(|first| first.tier < tier)
    }

    /// True if no waiting job of another account can overtake `own` within `time`, even if all
    /// chunks of that account end now.
    pub fn stays_ahead(&self, own: AccountRank, time: Duration) -> bool {
        let held = self.accounts.get(&own.account).map_or(0, |view| view.held);
        let highest = own.share + self.weighted(own.account, use_of(held, time));
        let halvings = time
            .as_millis()
            .div_ceil(self.recent.half_life().as_millis().max(1));

        let mut others = self
            .accounts
            .iter()
            .filter(|(other, _)| **other != own.account);
        others.all(|(other, view)| {
            let lowest = self.past_share(*other) >> halvings.min(127);
            let first = view.firsts.first();
            first.is_none_or(|first| (own.tier, highest) < (first.tier, lowest))
        })
    }

    /// Panics unless the indexes contain exactly `jobs`, and the accounts hold the given number of
    /// thousandths of a CPU.
    pub fn check_invariants<'a>(
        &self,
        jobs: impl Iterator<Item = &'a WaitingJob>,
        cpus: &BTreeMap<AccountId, u64>,
    ) {
        let mut count = 0;
        for WaitingJob {
            account,
            number: _,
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
                self.quota_usage
                    .held(&Quota::Account(*account, QuotaKind::Cpus)),
                cpus.get(account).copied().unwrap_or(0),
                "{account} holds other CPUs"
            );
            assert_eq!(
                view.heads.is_empty(),
                view.ranks.is_empty(),
                "{account} is in line exactly while it waits"
            );
            for (shape, queue) in &view.queues {
                let is_open = self.is_open(*account, shape);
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
