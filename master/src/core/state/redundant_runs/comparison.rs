//! Compares the outputs of a job's redundant runs, and decides its chunks.

use std::collections::{BTreeMap, BTreeSet};

use wire::result::ChunkResult;
use wire::run::Run;
use wire::{Cause, ChunkRange, ChunkSet, ChunkState, FileId, Hash, JobId, NodeId, WallTime};

use super::super::job::{JobChanges, JobPlacement};
use super::super::{AcceptedJob, AcceptedResult, AppliedEntry, State};
use super::{NodeOwner, REDUNDANCY_MAX};

/// The outcome of a chunk in one redundant run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct RedundantRunOutput {
    exit_code: Option<u8>,
    signal: Option<u8>,
    cause: Cause,
    digest: Hash,
}

/// The result of a chunk in one redundant run.
#[derive(Clone, Copy, Debug)]
struct Vote {
    redundant_run: JobId,
    output: RedundantRunOutput,
    accepted: AcceptedResult,
}

/// How a chunk ends.
#[derive(Clone, Copy, Debug)]
enum Verdict {
    Accepted(AcceptedResult),
    Lost(u32),
    /// No output has a majority.
    Disputed(AcceptedResult),
    /// Every redundant run was canceled.
    Canceled(u32),
}

/// The outcome of comparing some chunks across the redundant runs of a job.
#[derive(Default)]
struct Tally {
    /// The chunks that have a majority.
    verdicts: Vec<Verdict>,
    /// The redundant runs that were outvoted.
    differing: BTreeSet<JobId>,
    /// For each outvoted run that reported success with a wrong output, the first such chunk.
    wrong: BTreeMap<JobId, u32>,
    /// The chunks that have ended in all redundant runs without a majority, with their votes.
    disputed: Vec<(u32, Vec<Vote>)>,
}

impl Tally {
    fn of(redundant_runs: &[&AcceptedJob], chunks: &ChunkSet, requested: usize) -> Self {
        let mut tally = Self::default();
        for (chunk, votes) in chunks
            .ranges()
            .flat_map(|range| votes_in(redundant_runs, range))
        {
            let outputs: Vec<RedundantRunOutput> = votes.iter().map(|vote| vote.output).collect();
            if let Some(right) = ledger::majority(&outputs, requested) {
                for vote in votes.iter().filter(|vote| vote.output != *right) {
                    tally.differing.insert(vote.redundant_run);
                    // A failure on either side may be due to a slow or small machine.
                    if vote.output.cause == Cause::None && right.cause == Cause::None {
                        tally.wrong.entry(vote.redundant_run).or_insert(chunk);
                    }
                }
                if let Some(vote) = votes.iter().find(|vote| vote.output == *right) {
                    tally.verdicts.push(Verdict::Accepted(vote.accepted));
                }
            } else if redundant_runs
                .iter()
                .all(|redundant_run| !redundant_run.open.contains(chunk))
            {
                tally.disputed.push((chunk, votes));
            }
        }
        tally
    }
}

impl AcceptedJob {
    /// True if this redundant run of the job was added for chunks without a majority.
    fn has_added(&self, redundant_run: &AcceptedJob) -> bool {
        redundant_run
            .settings
            .redundant_run
            .as_ref()
            .is_some_and(|redundant_run| redundant_run.number > self.requested_redundancy)
    }

    /// True if the chunk has finished or failed in this job.
    fn has_tried(&self, chunk: u32) -> bool {
        matches!(
            self.ended_state(chunk),
            Some(ChunkState::Finished | ChunkState::Failed)
        )
    }

    fn conclude(&mut self, verdicts: &[Verdict], stamp: WallTime) -> JobChanges {
        let mut changes = JobChanges::default();
        for verdict in verdicts {
            let (chunk, state) = match *verdict {
                Verdict::Accepted(AcceptedResult {
                    chunk,
                    attempt,
                    worker,
                    result,
                }) => {
                    self.accept(
                        worker,
                        attempt,
                        ChunkRange::one(chunk),
                        &Run::new(chunk, [result]),
                    );
                    (
                        chunk,
                        if result.cause == Cause::None {
                            ChunkState::Finished
                        } else {
                            ChunkState::Failed
                        },
                    )
                }
                Verdict::Disputed(AcceptedResult {
                    chunk,
                    attempt,
                    worker,
                    result,
                }) => {
                    let result = ChunkResult {
                        cause: Cause::Policy,
                        bundle: None,
                        ..result
                    };
                    self.accept(
                        worker,
                        attempt,
                        ChunkRange::one(chunk),
                        &Run::new(chunk, [result]),
                    );
                    (chunk, ChunkState::Failed)
                }
                Verdict::Lost(chunk) => {
                    self.lost.insert(ChunkRange::one(chunk));
                    (chunk, ChunkState::Failed)
                }
                Verdict::Canceled(chunk) => (chunk, ChunkState::Canceled),
            };
            self.end(ChunkRange::one(chunk), state, &mut changes);
        }

        self.finish(stamp, &mut changes);
        changes
    }
}

impl State {
    /// Decides the chunks in `ended` that have a majority, and handles the chunks that can no
    /// longer get one.
    pub(super) fn compare(
        &mut self,
        original: JobId,
        ended: &[ChunkRange],
        applied: &mut AppliedEntry<'_>,
    ) -> Option<JobChanges> {
        let job = &self.jobs[&original];
        let redundant_runs: Vec<&AcceptedJob> = job
            .redundant_runs
            .iter()
            .map(|redundant_run| &self.jobs[redundant_run])
            .collect();
        let requested = job.requested_redundancy as usize;
        // While an added redundant run is live, other chunks without a majority wait for the next
        // added run.
        let is_adding = redundant_runs
            .iter()
            .any(|redundant_run| redundant_run.is_live() && job.has_added(redundant_run));
        let mut chunks: ChunkSet = ended
            .iter()
            .flat_map(|range| job.open.ranges_in(*range))
            .collect();
        if !is_adding && redundant_runs.len() > requested {
            let mut waiting = job.open.clone();
            for redundant_run in &redundant_runs {
                waiting.subtract(&redundant_run.open);
            }
            chunks.union_with(&waiting);
        }

        let Tally {
            mut verdicts,
            mut differing,
            wrong,
            disputed,
        } = Tally::of(&redundant_runs, &chunks, requested);

        // A disputed chunk runs once more, on the worker of a further owner, or else it fails.
        let mut further: Option<(BTreeSet<NodeId>, ChunkSet)> = None;
        let admitted = self.admitted_hosts(job);
        let may_add = job.settings.redundancy.is_some()
            && redundant_runs.len() < requested + REDUNDANCY_MAX as usize;
        let owners = if may_add && !disputed.is_empty() {
            self.worker_owners(job.owner, &admitted)
        } else {
            BTreeMap::new()
        };

        for (chunk, votes) in disputed {
            let nodes = self.nodes_without_vote(&owners, &votes);
            let was_added = redundant_runs.iter().any(|redundant_run| {
                job.has_added(redundant_run) && redundant_run.has_tried(chunk)
            });

            if nodes.is_empty() || was_added || votes.is_empty() {
                differing.extend(votes.iter().map(|vote| vote.redundant_run));
                verdicts.push(match votes.first() {
                    Some(vote) => Verdict::Disputed(vote.accepted),
                    None if redundant_runs
                        .iter()
                        .any(|redundant_run| redundant_run.lost.contains(chunk)) =>
                    {
                        Verdict::Lost(chunk)
                    }
                    None => Verdict::Canceled(chunk),
                });
            } else if !is_adding {
                let (chosen, chunks) =
                    further.get_or_insert_with(|| (nodes.clone(), ChunkSet::new()));
                if chosen.is_subset(&nodes) {
                    chunks.insert(ChunkRange::one(chunk));
                }
            }
        }

        for (redundant_run, chunk) in wrong {
            let redundant_run = self
                .jobs
                .get_mut(&redundant_run)
                .expect("the redundant run exists");
            redundant_run.wrong_chunk.get_or_insert(chunk);
        }

        let changes = (!verdicts.is_empty()).then(|| self.decide(original, &verdicts, differing));
        if let Some((nodes, chunks)) = further.filter(|_| self.jobs[&original].is_live()) {
            let admitted = admitted
                .into_iter()
                .filter(|(node, _)| nodes.contains(node))
                .collect();
            let placement = JobPlacement {
                nodes,
                admitted,
                ..JobPlacement::default()
            };
            self.add_redundant_run(original, None, placement, Some(&chunks), applied);
        }
        changes
    }

    /// The nodes of the owners who have not cast any of these votes.
    fn nodes_without_vote(
        &self,
        owners: &BTreeMap<NodeOwner, BTreeSet<NodeId>>,
        votes: &[Vote],
    ) -> BTreeSet<NodeId> {
        let voters: BTreeSet<NodeOwner> = votes
            .iter()
            .map(|vote| self.node_owner(vote.accepted.worker))
            .collect();
        let others = owners.iter().filter(|(owner, _)| !voters.contains(owner));
        others
            .flat_map(|(_, nodes)| nodes.iter().copied())
            .collect()
    }

    /// Ends chunks of a job. The `differing` redundant runs are kept for inspection.
    fn decide(
        &mut self,
        original: JobId,
        verdicts: &[Verdict],
        differing: BTreeSet<JobId>,
    ) -> JobChanges {
        let stamp = self.stamp;
        let changes = self
            .change(original, |job| job.conclude(verdicts, stamp))
            .expect("the job exists");

        let file_of = |verdict: &Verdict| match verdict {
            Verdict::Accepted(accepted) => accepted.result.bundle.map(|bundle| bundle.file),
            Verdict::Disputed(_) | Verdict::Lost(_) | Verdict::Canceled(_) => None,
        };
        for file in verdicts
            .iter()
            .filter_map(file_of)
            .collect::<BTreeSet<FileId>>()
        {
            self.keep_for(original, file);
        }

        let AcceptedJob {
            number,
            redundant_runs,
            ..
        } = &self.jobs[&original];
        let number = *number;
        for id in redundant_runs.clone() {
            let redundant_run = self.jobs.get_mut(&id).expect("the redundant run exists");
            for range in changes.ended().iter().flatten() {
                redundant_run.digests.remove(*range);
            }
            if differing.contains(&id) && !std::mem::replace(&mut redundant_run.has_differed, true)
            {
                let detail = format!(
                    "outputs of job {} differ from other redundant runs of job {number}",
                    redundant_run.number
                );
                self.admin_events.push(stamp, redundant_run.owner, detail);
            }
        }
        changes
    }
}

/// Each chunk of `range`, with its results in the redundant runs that have one.
fn votes_in<'a>(
    redundant_runs: &'a [&AcceptedJob],
    range: ChunkRange,
) -> impl Iterator<Item = (u32, Vec<Vote>)> + 'a {
    let mut results: Vec<_> = redundant_runs
        .iter()
        .map(|redundant_run| redundant_run.results.read(range).into_iter().peekable())
        .collect();

    range.chunks().map(move |chunk| {
        let votes =
            redundant_runs
                .iter()
                .zip(&mut results)
                .filter_map(|(redundant_run, results)| {
                    let accepted = results.next_if(|accepted| accepted.chunk == chunk)?;
                    let ChunkResult {
                        exit_code,
                        signal,
                        cause,
                        ..
                    } = accepted.result;
                    let digest = redundant_run
                        .digests
                        .with(chunk)
                        .map_or(Hash::NIL, |(_, digest)| digest);
                    Some(Vote {
                        redundant_run: redundant_run.job,
                        output: RedundantRunOutput {
                            exit_code,
                            signal,
                            cause,
                            digest,
                        },
                        accepted,
                    })
                });
        (chunk, votes.collect())
    })
}
