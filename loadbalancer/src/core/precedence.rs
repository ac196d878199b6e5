//! An exception to the order (`order.rs`), which keeps reservations from wasting resources.
//!
//! While a worker drains, the accounts whose chunks end move ahead in the order. If they took the
//! worker back, it would have been idle for nothing. So once reserved resources are idle, their job
//! has *precedence*: it stays first in its tier until one of its chunks starts, or it stops
//! waiting. A reservation of resources that are all still in use gives none, or accounts with
//! narrow chunks would take turns regardless of their shares.

use wire::JobId;

use super::LoadBalancer;
use super::order::WaitingJob;

#[derive(Debug, Default)]
pub struct Precedence {
    /// The jobs that have precedence, in the order in which they got it.
    jobs: Vec<JobId>,
    /// The jobs that have reserved a worker or a pool in this dispatch, in order.
    reservers: Vec<JobId>,
}

impl Precedence {
    pub fn includes(&self, job: JobId) -> bool {
        self.jobs.contains(&job)
    }

    /// Records a reservation of a worker or a pool. The jobs that have reserved before this one get
    /// precedence with it, so that it does not overtake them.
    pub fn on_reserved(&mut self, job: JobId, is_partly_idle: bool) {
        self.reservers.push(job);
        if !is_partly_idle || self.includes(job) {
            return;
        }

        for reserver in &self.reservers {
            if !self.jobs.contains(reserver) {
                self.jobs.push(*reserver);
            }
        }
    }

    /// Ends the precedence of a job that has had its turn.
    pub fn on_served(&mut self, job: JobId) {
        self.jobs.retain(|other| *other != job);
        self.reservers.retain(|other| *other != job);
    }
}

impl LoadBalancer {
    /// Forgets the last dispatch, and ends the precedence of jobs that no longer wait.
    pub(super) fn renew_precedence(&mut self) {
        let jobs = self.jobs_with_precedence().map(|it| it.rank.job).collect();
        self.indexes.precedence = Precedence {
            jobs,
            reservers: Vec::new(),
        };
    }

    /// The waiting jobs that have precedence, in the order in which they got it.
    pub(super) fn jobs_with_precedence(&self) -> impl Iterator<Item = &WaitingJob> {
        let jobs = self.indexes.precedence.jobs.iter();
        jobs.filter_map(|job| self.log.jobs.get(job)?.listed.as_ref())
    }
}
