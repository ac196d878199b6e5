//! Invariants of a worker, checked after every step by tests and the simulator.

use std::collections::{BTreeMap, BTreeSet};

use wire::{ChunkRange, ChunkSet, JobId};

use super::Worker;
use super::queue::Queued;
use super::settings::UNCONFIRMED_MAX;

impl Worker {
    /// Panics if resources are overcommitted, a chunk is held twice, or a counter is wrong.
    pub fn check_invariants(&self) {
        self.check_slots();
        self.check_chunks();
        self.check_ranges();
        self.results.check_invariants();
        let live = self.queued_count() + self.running_count() as u64;
        let credit = u64::from(self.chunks_accepted());
        assert!(credit == 0 || live + self.results.len() as u64 + credit <= UNCONFIRMED_MAX as u64);
    }

    fn check_slots(&self) {
        let runs: BTreeSet<u64> = self.slots.runs().map(|(_, run)| run.run).collect();
        assert_eq!(
            runs.len(),
            self.running_count(),
            "two slots have the same run"
        );
        assert_eq!(self.cpus.run_count(), runs.len(), "a run has kept its CPUs");
        self.slots.check_invariants();
    }

    fn check_ranges(&self) {
        let appended = self.queue.entries().filter(|queued| queued.is_appended);
        let mut marked = Vec::from_iter(
            appended
                .flat_map(Queued::singles)
                .map(|queued| (queued.job, queued.range.first)),
        );
        let mut in_slots = Vec::from_iter(self.ranges.chunks());

        marked.sort();
        in_slots.sort();
        assert_eq!(marked, in_slots, "the queue and the ranges disagree");
    }

    fn check_chunks(&self) {
        let mut held: BTreeMap<JobId, ChunkSet> = BTreeMap::new();
        let mut count: BTreeMap<JobId, u64> = BTreeMap::new();
        let mut hold = |job: JobId, range: ChunkRange| {
            held.entry(job).or_default().insert(range);
            *count.entry(job).or_default() += u64::from(range.count);
        };

        let mut queued = 0;
        for entry in self.queue.entries() {
            queued += u64::from(entry.range.count);
            hold(entry.job, entry.range);
        }
        assert_eq!(queued, self.queue.chunk_count());
        for (_, run) in self.slots.runs() {
            hold(run.job, ChunkRange::one(run.chunk));
        }
        for (job, chunk) in self.results.ended.keys() {
            hold(*job, ChunkRange::one(*chunk));
        }

        for (id, job) in self.jobs.all() {
            assert_eq!(
                job.running as usize,
                self.slots.runs().filter(|(_, run)| run.job == id).count()
            );
            let waiting = job
                .holding
                .checked_sub(job.running)
                .expect("each run holds resources");
            assert!(
                u64::from(waiting) <= self.queue.count_of(id),
                "job {id} holds resources for no chunk"
            );

            let found = held.remove(&id).unwrap_or_default();
            assert_eq!(
                job.held, found,
                "the set of held chunks of job {id} is wrong"
            );
            assert_eq!(
                count.remove(&id).unwrap_or(0),
                found.len(),
                "a chunk of job {id} is held twice"
            );
        }
        assert!(held.is_empty(), "chunks of unknown jobs are held: {held:?}");
    }
}
