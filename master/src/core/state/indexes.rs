//! Computes the indexes of the state from its tables, to load a snapshot and to check invariants.

use std::collections::{BTreeMap, BTreeSet};

use ledger::ProtocolKey;
use wire::{FileId, JobId};

use super::definitions::Definitions;
use super::node_index::NodeIndex;
use super::quotas::JobTallies;
use super::timed_job::TimedJob;
use super::{AcceptedJob, State, WorkerBoot};

impl State {
    /// For each job, the jobs that wait for its end.
    pub(super) fn find_dependents(&self) -> BTreeMap<JobId, BTreeSet<JobId>> {
        let mut dependents = BTreeMap::<JobId, BTreeSet<JobId>>::new();
        for (id, job) in self.jobs.iter().filter(|(_, job)| job.is_live()) {
            for parent in job.dependencies.jobs() {
                dependents.entry(parent).or_default().insert(*id);
            }
        }
        dependents
    }

    pub(super) fn find_held(&self) -> BTreeMap<WorkerBoot, BTreeSet<(JobId, u32)>> {
        let mut held = BTreeMap::<WorkerBoot, BTreeSet<_>>::new();
        for (id, job) in &self.jobs {
            for (chunk, holder) in job.holders_in(job.range()) {
                held.entry(holder.of).or_default().insert((*id, chunk));
            }
        }
        held
    }

    pub(super) fn find_graph_numbers(&self) -> BTreeMap<u64, JobId> {
        self.graphs
            .values()
            .map(|graph| (graph.number, graph.graph))
            .collect()
    }

    pub(super) fn find_redundant(&self) -> BTreeSet<JobId> {
        self.jobs_live
            .iter()
            .copied()
            .filter(|job| self.jobs[job].settings.redundancy.is_some())
            .collect()
    }

    pub(super) fn find_begins(&self) -> BTreeSet<TimedJob> {
        let live = self.jobs.values().filter(|job| job.is_live());
        live.filter_map(|job| Some(TimedJob::new(job.control.begin_at?, job.job)))
            .collect()
    }

    pub(super) fn find_paid(&self) -> BTreeMap<ProtocolKey, BTreeMap<u64, JobId>> {
        let mut paid = BTreeMap::<_, BTreeMap<u64, JobId>>::new();
        for (id, job) in self.jobs.iter().filter(|(_, job)| job.is_live()) {
            let Some(protocol) = job.protocol() else {
                continue;
            };
            paid.entry(protocol).or_default().insert(job.number, *id);
        }
        paid
    }

    pub(super) fn find_shared_files(&self) -> BTreeMap<FileId, BTreeSet<JobId>> {
        let mut found = BTreeMap::<FileId, BTreeSet<JobId>>::new();
        for (id, job) in self
            .jobs
            .iter()
            .filter(|(_, job)| !job.shared_with.is_empty())
        {
            for file in job.shared_references() {
                found.entry(file).or_default().insert(*id);
            }
        }
        found
    }

    /// Panics if the state is inconsistent.
    pub fn check_invariants(&self) {
        self.check_job_lists();
        self.check_indexes();

        let mut segments = self.jobs.values().flat_map(|job| job.segments.iter());
        assert!(
            segments.all(|(_, file)| self.files.get(file).is_some()),
            "the file of every segment exists"
        );
        let needs = self.jobs.values().flat_map(AcceptedJob::references);
        self.files
            .check_invariants(needs.chain(self.files_of_ledger()));

        if let Some(ledger) = &self.ledger {
            ledger.check_invariants();
        }
        self.usage.check_invariants();
        assert!(
            self.removed
                .keys()
                .all(|node| !self.members.contains_key(node)),
            "removed masters are not members"
        );
    }

    fn check_job_lists(&self) {
        for (id, job) in &self.jobs {
            assert!(job.is_consistent(), "{job:?}");
            assert_eq!(
                self.jobs_by_number.get(&job.number),
                Some(id),
                "job {id} is listed under its number"
            );
            assert_eq!(
                self.jobs_live.contains(id),
                job.is_live(),
                "job {id} is live exactly while it has open or stopping chunks"
            );
        }

        let numbered = self.jobs.len() + self.graphs.len();
        assert_eq!(
            numbered,
            self.jobs_by_number.len(),
            "every job and every graph has its own number"
        );
        assert!(
            self.graphs
                .values()
                .all(|graph| self.jobs_of(graph).next().is_some()),
            "graphs have jobs"
        );

        let ended = self
            .jobs
            .values()
            .filter(|job| !job.is_live())
            .map(|job| TimedJob::new(job.ended_at(), job.job));
        assert_eq!(
            ended.collect::<BTreeSet<_>>(),
            self.jobs_ended,
            "jobs_ended contains exactly the ended jobs"
        );
        assert!(
            self.jobs.keys().all(|job| !self.forgotten.names(*job)),
            "deleted jobs are not in the state"
        );
    }

    fn check_indexes(&self) {
        assert_eq!(self.graph_numbers, self.find_graph_numbers());
        assert_eq!(self.dependents, self.find_dependents());
        assert_eq!(self.held, self.find_held());
        assert_eq!(self.begins, self.find_begins());
        assert_eq!(self.shared_files, self.find_shared_files());
        assert_eq!(self.paid, self.find_paid());
        assert_eq!(self.definitions, Definitions::of(self.jobs.values()));
        assert_eq!(self.redundant, self.find_redundant());
        assert_eq!(self.tallies, JobTallies::of(self.jobs.values()));
        assert_eq!(self.node_index, NodeIndex::of(self.nodes.values()));

        let record_bytes: u64 = self.jobs.values().map(AcceptedJob::record_bytes).sum();
        assert_eq!(
            self.record_bytes, record_bytes,
            "record_bytes is the sum over all jobs"
        );
    }
}
