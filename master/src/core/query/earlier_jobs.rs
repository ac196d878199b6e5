//! Chooses the jobs whose results a new cached job may reuse.
//!
//! The newest jobs are the most likely to match, but small runs must not hide a large one. So the
//! jobs that have computed the most results come next. Each worker reads the cache keys of all
//! chosen jobs, which limits their total size.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use wire::JobId;
use wire::job::EARLIER_JOBS_MAX;

use crate::core::state::AcceptedJob;

/// Number of jobs that are chosen for being the newest.
const NEWEST_COUNT: usize = 3;

/// Maximum number of results of the chosen jobs, in addition to `LARGEST_FACTOR` times the number
/// of results of the largest job.
const RESULTS_MAX: u64 = 200_000;
const LARGEST_FACTOR: u64 = 4;

/// A cached job with the same name or the same command as the new job.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedJob {
    job: JobId,
    /// Whether the name matches, and whether the command matches.
    likeness: (bool, bool),
    finished: u64,
    /// Number of finished chunks that were not reused.
    computed: u64,
    is_refresh: bool,
    has_finished_all: bool,
}

impl CachedJob {
    pub(super) fn of(job: &AcceptedJob, likeness: (bool, bool)) -> Self {
        let counts = job.counts();
        let cache = job.settings.cache.as_ref();
        Self {
            job: job.job,
            likeness,
            finished: counts.finished,
            computed: counts.finished - job.reused,
            is_refresh: cache.is_some_and(|cache| cache.is_refresh()),
            has_finished_all: counts.finished == counts.total(),
        }
    }
}

/// Chooses the jobs whose results may be reused. Both `jobs` and the result are sorted newest
/// first.
pub(super) fn choose(jobs: &[CachedJob]) -> Vec<JobId> {
    // A refresh marks the older results of its rows as stale. Rows that it has not finished have no
    // cache keys, so their stale results cannot be identified. Therefore all jobs before an
    // unfinished refresh are ignored.
    let is_unfinished = |job: &CachedJob| job.is_refresh && !job.has_finished_all;
    let end = jobs.iter().position(is_unfinished);
    let jobs = &jobs[..end.map_or(jobs.len(), |at| at + 1)];

    let mut order = Vec::from_iter((0..jobs.len()).filter(|at| jobs[*at].finished > 0));
    order.sort_by_key(|at| Reverse(jobs[*at].likeness));
    let older = order.get_mut(NEWEST_COUNT..).unwrap_or_default();
    older.sort_by_key(|at| Reverse((jobs[*at].likeness, jobs[*at].computed, jobs[*at].finished)));

    let largest = jobs.iter().map(|job| job.finished).max().unwrap_or(0);
    let results_max = RESULTS_MAX + LARGEST_FACTOR * largest;
    let refreshes = (0..jobs.len()).filter(|at| jobs[*at].is_refresh && jobs[*at].finished > 0);
    let refreshes = Vec::from_iter(refreshes.take(EARLIER_JOBS_MAX));

    let mut chosen = BTreeSet::new();
    for at in order {
        // Include the newer refreshes. Otherwise the results that they replaced would be reused.
        let mut more = chosen.clone();
        more.insert(at);
        more.extend(refreshes.iter().filter(|newer| **newer < at));

        let results: u64 = more.iter().map(|at| jobs[*at].finished).sum();
        if more.len() <= EARLIER_JOBS_MAX && results <= results_max {
            chosen = more;
        }
        if chosen.len() == EARLIER_JOBS_MAX {
            break;
        }
    }
    chosen.into_iter().map(|at| jobs[at].job).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(computed: u64) -> CachedJob {
        CachedJob {
            job: JobId::NIL,
            likeness: (false, true),
            finished: computed,
            computed,
            is_refresh: false,
            has_finished_all: true,
        }
    }

    fn refresh() -> CachedJob {
        CachedJob {
            is_refresh: true,
            ..job(1)
        }
    }

    /// The positions of the chosen jobs.
    fn chosen(mut jobs: Vec<CachedJob>) -> Vec<u8> {
        for (position, job) in (0..).zip(&mut jobs) {
            job.job.0[0] = position;
        }
        choose(&jobs).iter().map(|job| job.0[0]).collect()
    }

    #[test]
    fn any_number_of_small_runs_does_not_hide_a_large_one() {
        let chosen = chosen([vec![job(1); 100], vec![job(1_000)]].concat());
        assert_eq!(chosen, Vec::from_iter((0..31).chain([100])));
    }

    #[test]
    fn no_job_is_chosen_without_the_refreshes_since() {
        let jobs = [vec![job(2); 50], vec![refresh(), job(1_000)]].concat();
        assert!(chosen(jobs).ends_with(&[50, 51]));

        let jobs = [vec![refresh(); 50], vec![job(1_000)]].concat();
        assert_eq!(chosen(jobs), Vec::from_iter(0..32));
    }

    #[test]
    fn an_unfinished_refresh_hides_all_older_jobs() {
        let failed = CachedJob {
            has_finished_all: false,
            ..refresh()
        };
        assert_eq!(chosen(vec![job(1), failed, job(9)]), [0, 1]);
    }

    #[test]
    fn workers_need_not_read_many_large_jobs() {
        assert_eq!(chosen(vec![job(1_000_000); 20]), [0, 1, 2, 3]);
    }
}
