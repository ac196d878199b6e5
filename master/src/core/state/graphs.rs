//! Graphs: jobs that were submitted in one request.
//!
//! A graph is only a name for a group of jobs, which are numbered consecutively after the graph's
//! number. It has no state: a client applies an operation on a graph to each of its jobs.

use std::collections::BTreeMap;

use wire::event::LogEvent;
use wire::record::ChunkCounts;
use wire::{AccountId, DependencyKind, Hash, JobId, WallTime};

use super::super::entry::{Submit, SubmittedGraph};
use super::{AcceptedJob, AppliedEntry, RequestOutcome, State};

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct JobGraph {
    #[bilrost(1)]
    pub graph: JobId,
    #[bilrost(2)]
    pub number: u64,
    /// Number of jobs, some of which may have been deleted.
    #[bilrost(3)]
    pub num_jobs: u64,
    #[bilrost(4)]
    pub owner: AccountId,
    #[bilrost(tag(5), encoding(plainbytes))]
    pub name: Vec<u8>,
    #[bilrost(6)]
    pub submitted_at: WallTime,
    /// Index of the entry that accepted the graph.
    #[bilrost(7)]
    index: u64,
    /// Hash of the request, to recognize repetitions.
    #[bilrost(8)]
    hash: Hash,
}

impl JobGraph {
    fn last_number(&self) -> u64 {
        self.number.saturating_add(self.num_jobs)
    }
}

impl State {
    /// Accepts all jobs of a graph, or none.
    pub(super) fn submit_graph<'a>(
        &mut self,
        graph: &SubmittedGraph<'a>,
        owner: AccountId,
        applied: &mut AppliedEntry<'a>,
    ) -> RequestOutcome {
        if let Some(outcome) = self
            .known_graph(graph)
            .or_else(|| self.check_age(graph.graph, owner).err())
        {
            return outcome;
        }

        let submits = graph.submits();
        let mut earlier: BTreeMap<JobId, &Submit<'_>> = BTreeMap::new();
        for submit in &submits {
            if submit.job == graph.graph {
                let detail = format!(
                    "the graph and one of its jobs have the same uuid {}",
                    submit.job
                );
                return RequestOutcome::ExistsDifferent { detail };
            }
            if self.known_job(submit.job, submit.frame).is_some()
                || earlier.contains_key(&submit.job)
            {
                let detail = format!("job {} of the graph was submitted before", submit.job);
                return RequestOutcome::ExistsDifferent { detail };
            }
            if let Err(refused) = self.check_submit(submit, owner, &earlier) {
                return refused;
            }
            // The jobs of a graph have consecutive numbers.
            if job::has_chunk_ids(&submit.spec) {
                return RequestOutcome::refused("{zg.chunk_id} cannot be used in a graph");
            }
            earlier.insert(submit.job, submit);
        }

        self.last_job_number += 1;
        let id = graph.graph;
        let number = self.last_job_number;
        let submitted_at = self.stamp;
        let accepted = JobGraph {
            graph: id,
            number,
            num_jobs: submits.len() as u64,
            owner,
            name: graph.body.name.clone(),
            submitted_at,
            index: self.index,
            hash: graph.hash(),
        };
        self.jobs_by_number.insert(number, id);
        self.graph_numbers.insert(number, id);
        self.graphs.insert(id, accepted);

        let owner_of = self.directory.owner(owner);
        applied.events.push(LogEvent::GraphAccepted {
            number,
            owner: owner_of,
            frame: graph.frame.into(),
        });

        for submit in &submits {
            self.add_job(submit, owner);
            self.wait_for_others(submit.job, applied);
        }
        for submit in &submits {
            self.add_redundant_runs(submit.job, applied);
        }
        RequestOutcome::Accepted {
            job: id,
            number,
            index: self.index,
        }
    }

    /// The outcome of a request whose uuid is in use, or belonged to a deleted graph. `None` if the
    /// uuid is new.
    pub fn known_graph(&self, graph: &SubmittedGraph<'_>) -> Option<RequestOutcome> {
        let id = graph.graph;
        let known = self
            .graphs
            .get(&id)
            .filter(|known| known.hash == graph.hash());
        if let Some(JobGraph { number, index, .. }) = known {
            return Some(RequestOutcome::Accepted {
                job: id,
                number: *number,
                index: *index,
            });
        }

        if self.is_forgotten(id) {
            let detail = format!("graph {id} has ended and was forgotten; submit it as a new one");
            return Some(RequestOutcome::refused(detail));
        }
        let is_used = self.graphs.contains_key(&id) || self.jobs.contains_key(&id);
        let detail = format!("the uuid {id} is in use already, with other content");
        is_used.then_some(RequestOutcome::ExistsDifferent { detail })
    }

    /// The graph that a job belongs to.
    pub fn graph_of(&self, job: &AcceptedJob) -> Option<&JobGraph> {
        // A graph's jobs directly follow its number, so the last graph before the job is the only
        // candidate.
        let before = self.graph_numbers.range(..job.number).next_back()?;
        self.graphs
            .get(before.1)
            .filter(|graph| job.number <= graph.last_number())
    }

    /// The jobs of a graph that were not deleted, in order.
    pub fn jobs_of(&self, graph: &JobGraph) -> impl Iterator<Item = &AcceptedJob> {
        let numbers = graph.number.saturating_add(1)..=graph.last_number();
        self.jobs_by_number
            .range(numbers)
            .filter_map(|(_, job)| self.jobs.get(job))
    }

    /// Deletes the graph of a deleted job, if the graph has no other jobs left.
    pub(super) fn forget_graph(&mut self, job: &AcceptedJob) {
        let Some(graph) = self
            .graph_of(job)
            .filter(|graph| self.jobs_of(graph).next().is_none())
        else {
            return;
        };
        let id = graph.graph;
        let number = graph.number;
        self.graphs.remove(&id);
        self.graph_numbers.remove(&number);
        self.jobs_by_number.remove(&number);
        self.forgotten.insert(id, job.owner);
    }

    /// Counts a graph's chunks in each state. The second value excludes unneeded jobs, which wait
    /// for a failure that did not happen or for another unneeded job.
    pub fn graph_counts(
        &self,
        graph: &JobGraph,
        counts: impl Fn(&AcceptedJob) -> ChunkCounts,
    ) -> (ChunkCounts, ChunkCounts) {
        let mut all = ChunkCounts::default();
        let mut needed = ChunkCounts::default();
        let mut unneeded: Vec<u64> = Vec::new();
        for job in self.jobs_of(graph) {
            let counts = counts(job);
            all = all.plus(&counts);

            let is_for_failure = || {
                let mut after = job.settings.after.iter().filter(|after| {
                    matches!(after.kind, DependencyKind::Fail | DependencyKind::NotOk)
                });
                after.any(|after| {
                    self.jobs
                        .get(&after.job)
                        .is_some_and(|parent| Some(parent.number) == job.unmet)
                })
            };
            let is_unneeded = counts.aborted == counts.total()
                && job.unmet.is_some_and(|unmet| {
                    unneeded.binary_search(&unmet).is_ok() || is_for_failure()
                });

            if is_unneeded {
                unneeded.push(job.number);
            } else {
                needed = needed.plus(&counts);
            }
        }
        (all, needed)
    }
}
