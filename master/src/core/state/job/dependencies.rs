//! Dependencies of a job's chunks on other jobs, or on single chunks of other jobs.
//!
//! Load balancers do not track dependencies: events announce which chunks may start. The cost of a
//! change depends on the number of ranges, not of chunks.

use std::collections::BTreeMap;

use wire::job::{Dependency, JobStudy};
use wire::{ArraySpec, ChunkRange, ChunkSet, ChunkState, DependencyKind, JobId, JobState};

use super::{AcceptedJob, JobChanges, TERMINAL};

/// The dependencies of a job that are still open.
#[derive(Clone, PartialEq, Debug, Default, bilrost::Message)]
pub struct Dependencies {
    #[bilrost(1)]
    open: Vec<OpenDependency>,
    /// The chunks that wait for the same rows of earlier jobs. See `JobStudy::awaited`.
    #[bilrost(2)]
    awaited: BTreeMap<JobId, ChunkSet>,
}

#[derive(Clone, PartialEq, Debug, bilrost::Message)]
struct OpenDependency {
    #[bilrost(1)]
    on: Dependency,
    /// Chunks that still wait for this dependency.
    #[bilrost(2)]
    waiting: ChunkSet,
}

/// The ended chunks of a job that are not stopping, and its final state if the whole job has ended.
#[derive(Default, Debug)]
pub struct EndedChunks {
    finished: Vec<ChunkRange>,
    /// The chunks that failed, or were canceled or aborted.
    others: Vec<ChunkRange>,
    /// The chunks in `others` that were canceled.
    canceled: Vec<ChunkRange>,
    job: Option<JobState>,
    array: ArraySpec,
}

/// Chunks that no longer wait for their dependencies.
#[derive(Default, PartialEq, Debug)]
pub struct Settled {
    /// Chunks whose dependencies are all met.
    pub released: Vec<ChunkRange>,
    /// Chunks with a dependency that can never be met.
    pub unmet: Vec<ChunkRange>,
}

impl EndedChunks {
    /// All chunks of the job that have ended so far.
    pub fn of(job: &AcceptedJob) -> Self {
        let state = (!job.is_live()).then(|| job.counts().job_state());
        let mut ended = Self {
            job: state,
            array: job.settings.array.clone(),
            ..Self::default()
        };
        for (state, set) in job.ended_sets() {
            ended.add(state, set.ranges().flat_map(|range| job.unheld(range)));
        }
        ended
    }

    /// The chunks that ended in one change.
    pub fn in_change(job: &AcceptedJob, changes: &JobChanges) -> Self {
        let mut ended = Self {
            job: changes.end_state(),
            array: job.settings.array.clone(),
            ..Self::default()
        };
        for (state, ranges) in TERMINAL.into_iter().zip(changes.ended()) {
            ended.add(state, ranges.iter().flat_map(|range| job.unheld(*range)));
        }
        if let Some(chunk) = changes.stopped {
            let state = job.ended_state(chunk).expect("the chunk has ended");
            ended.add(state, std::iter::once(ChunkRange::one(chunk)));
        }
        ended
    }

    fn add(&mut self, state: ChunkState, ranges: impl Iterator<Item = ChunkRange>) {
        for range in ranges {
            if state == ChunkState::Finished {
                self.finished.push(range)
            } else {
                self.others.push(range)
            }
            self.canceled
                .extend((state == ChunkState::Canceled).then_some(range));
        }
    }

    /// The ranges of all ended chunks, each with true if they have finished.
    pub fn ranges(&self) -> impl Iterator<Item = (ChunkRange, bool)> {
        let finished = self.finished.iter().map(|range| (*range, true));
        finished.chain(self.others.iter().map(|range| (*range, false)))
    }

    /// Returns the final state of the job or chunk that a dependency refers to. A single chunk is
    /// treated like a job with only that chunk.
    fn end_of(&self, on: &Dependency) -> Option<JobState> {
        let Some(number) = on.chunk else {
            return self.job;
        };
        let chunk = self.array.index(number)?;
        let has_it = |ranges: &[ChunkRange]| ranges.iter().any(|range| range.contains(chunk));
        let ends = [
            (&self.finished, JobState::Finished),
            (&self.canceled, JobState::Canceled),
            (&self.others, JobState::Failed),
        ];
        ends.into_iter()
            .find(|(ranges, _)| has_it(ranges))
            .map(|(_, state)| state)
    }
}

/// True if a job that ended in this state satisfies the dependency.
fn is_met(kind: DependencyKind, state: JobState) -> bool {
    match kind {
        DependencyKind::Ok | DependencyKind::Each => state == JobState::Finished,
        DependencyKind::Any => true,
        DependencyKind::Fail => matches!(state, JobState::Failed | JobState::Aborted),
        DependencyKind::NotOk => state != JobState::Finished,
    }
}

impl Dependencies {
    pub fn new(after: &[Dependency], chunk_count: u32) -> Self {
        let open = |on: &Dependency| OpenDependency {
            on: *on,
            waiting: ChunkSet::full(chunk_count),
        };
        Self {
            open: after.iter().map(open).collect(),
            awaited: BTreeMap::new(),
        }
    }

    /// Adds the chunks that a study leaves to earlier jobs.
    pub fn awaiting(mut self, study: Option<&JobStudy>) -> Self {
        for (job, ranges) in study.iter().flat_map(|study| &study.awaited) {
            let chunks = ranges.iter().map(|awaited| awaited.range()).collect();
            self.awaited.insert(*job, chunks);
        }
        self.awaited.retain(|_, chunks| !chunks.is_empty());
        self
    }

    /// The chunks that wait for the same rows of earlier jobs.
    pub fn awaited(&self) -> impl Iterator<Item = ChunkRange> {
        self.awaited.values().flat_map(ChunkSet::ranges)
    }

    /// Ends the wait of these chunks for the rows of `job`. Returns the chunks that may start now.
    pub fn stop_awaiting(&mut self, job: JobId, range: ChunkRange) -> ChunkSet {
        let Some(waiting) = self.awaited.get_mut(&job) else {
            return ChunkSet::new();
        };
        let mut released: ChunkSet = waiting.ranges_in(range).collect();
        waiting.remove(range);
        if waiting.is_empty() {
            self.awaited.remove(&job);
        }

        for open in &self.open {
            for blocked in open.waiting.ranges_in(range) {
                released.remove(blocked);
            }
        }
        released
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.awaited.is_empty()
    }

    /// The jobs that this job still waits for. A job may appear more than once.
    pub fn jobs(&self) -> impl Iterator<Item = JobId> + '_ {
        let awaited = self.awaited.keys().copied();
        self.open.iter().map(|open| open.on.job).chain(awaited)
    }

    /// Returns the chunks that still wait for a dependency.
    pub fn blocked(&self) -> ChunkSet {
        let mut blocked: ChunkSet = self.awaited().collect();
        for open in &self.open {
            blocked.union_with(&open.waiting);
        }
        blocked
    }

    pub fn blocks(&self, chunk: u32) -> bool {
        self.open.iter().any(|open| open.waiting.contains(chunk))
            || self.awaited.values().any(|chunks| chunks.contains(chunk))
    }

    /// Updates the dependencies after chunks of another job have ended.
    pub fn settle(&mut self, job: JobId, ended: &EndedChunks) -> Settled {
        let whole = ChunkRange::new(0, u32::MAX);
        let mut done = Vec::new();
        let mut failed = Vec::new();
        for open in self.open.iter_mut().filter(|open| open.on.job == job) {
            let (met, unmet) = match (open.on.kind, ended.end_of(&open.on)) {
                (DependencyKind::Each, _) => (ended.finished.clone(), ended.others.clone()),
                (_, None) => (Vec::new(), Vec::new()),
                (kind, Some(state)) if is_met(kind, state) => (vec![whole], Vec::new()),
                (_, Some(_)) => (Vec::new(), vec![whole]),
            };

            let mut take = |ranges: Vec<ChunkRange>, taken: &mut Vec<ChunkRange>| {
                for range in ranges {
                    let waiting: Vec<ChunkRange> = open.waiting.ranges_in(range).collect();
                    for range in &waiting {
                        open.waiting.remove(*range);
                    }
                    taken.extend(waiting);
                }
            };
            take(met, &mut done);
            take(unmet, &mut failed);
        }
        self.open.retain(|open| !open.waiting.is_empty());

        // Several dependencies on this job may fail for the same chunk, which ends only once.
        let unmet: ChunkSet = failed.into_iter().collect();
        let mut released: ChunkSet = done.into_iter().collect();
        released.subtract(&unmet);
        for open in &self.open {
            released.subtract(&open.waiting);
        }
        for chunks in self.awaited.values() {
            released.subtract(chunks);
        }
        Settled {
            released: released.ranges().collect(),
            unmet: unmet.ranges().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(number: u8) -> JobId {
        JobId([number; 16])
    }

    fn r(first: u32, count: u32) -> ChunkRange {
        ChunkRange::new(first, count)
    }

    fn after(dependencies: &[(DependencyKind, u8)]) -> Dependencies {
        let after: Vec<Dependency> = dependencies
            .iter()
            .map(|(kind, number)| Dependency::on(*kind, job(*number)))
            .collect();
        Dependencies::new(&after, 10)
    }

    fn end(state: JobState) -> EndedChunks {
        EndedChunks {
            job: Some(state),
            ..EndedChunks::default()
        }
    }

    #[test]
    fn each_dependency_kind_is_met_by_its_end_states() {
        use JobState::{Aborted, Canceled, Failed, Finished};
        let cases = [
            (DependencyKind::Ok, vec![Finished]),
            (
                DependencyKind::Any,
                vec![Finished, Failed, Aborted, Canceled],
            ),
            (DependencyKind::Fail, vec![Failed, Aborted]),
            (DependencyKind::NotOk, vec![Failed, Aborted, Canceled]),
        ];
        for (kind, met) in cases {
            for state in [Finished, Failed, Aborted, Canceled] {
                let mut waits = after(&[(kind, 1)]);
                assert_eq!(
                    waits.settle(job(2), &end(state)),
                    Settled::default(),
                    "another job"
                );
                let (all, none) = (vec![r(0, 10)], Vec::new());
                let (released, unmet) = if met.contains(&state) {
                    (all, none)
                } else {
                    (none, all)
                };
                assert_eq!(
                    waits.settle(job(1), &end(state)),
                    Settled { released, unmet },
                    "{kind} after {state}"
                );
                assert!(waits.is_empty());
            }
        }
    }

    #[test]
    fn a_dependency_on_one_chunk_follows_only_that_chunk() {
        let array = ArraySpec::parse("10-14").unwrap();
        let (all, none) = (vec![r(0, 10)], Vec::new());
        for (kind, state, is_met) in [
            (DependencyKind::Ok, ChunkState::Finished, true),
            (DependencyKind::Ok, ChunkState::Failed, false),
            (DependencyKind::Fail, ChunkState::Failed, true),
            (DependencyKind::Fail, ChunkState::Canceled, false),
            (DependencyKind::NotOk, ChunkState::Canceled, true),
            (DependencyKind::NotOk, ChunkState::Finished, false),
            (DependencyKind::Any, ChunkState::Canceled, true),
        ] {
            let mut waits = Dependencies::new(
                &[Dependency {
                    chunk: Some(12),
                    ..Dependency::on(kind, job(1))
                }],
                10,
            );
            let ended = |range: ChunkRange| {
                let mut ended = EndedChunks {
                    array: array.clone(),
                    ..EndedChunks::default()
                };
                ended.add(state, [range].into_iter());
                ended
            };
            assert_eq!(
                waits.settle(job(1), &ended(r(0, 2))),
                Settled::default(),
                "other chunks"
            );
            let (released, unmet) = if is_met {
                (all.clone(), none.clone())
            } else {
                (none.clone(), all.clone())
            };
            assert_eq!(
                waits.settle(job(1), &ended(r(2, 1))),
                Settled { released, unmet },
                "{kind} after {state}"
            );
        }
    }

    #[test]
    fn chunks_start_when_all_dependencies_are_met() {
        let mut waits = after(&[
            (DependencyKind::Each, 1),
            (DependencyKind::Each, 2),
            (DependencyKind::Any, 3),
        ]);
        let finished = |ranges: &[ChunkRange]| EndedChunks {
            finished: ranges.to_vec(),
            ..EndedChunks::default()
        };
        assert_eq!(waits.settle(job(1), &finished(&[r(0, 4)])).released, []);
        assert_eq!(waits.settle(job(3), &end(JobState::Canceled)).released, []);
        assert_eq!(
            waits.settle(job(2), &finished(&[r(2, 8)])).released,
            [r(2, 2)]
        );
        assert!(waits.blocks(0) && !waits.blocks(2) && waits.blocks(4));
        // Repeating the notification changes nothing.
        assert_eq!(waits.settle(job(2), &finished(&[r(2, 8)])).released, []);
        let others = EndedChunks {
            others: vec![r(5, 1)],
            finished: vec![r(4, 1), r(6, 4)],
            ..EndedChunks::default()
        };
        assert_eq!(
            waits.settle(job(1), &others),
            Settled {
                released: vec![r(4, 1), r(6, 4)],
                unmet: vec![r(5, 1)]
            }
        );
        assert_eq!(waits.blocked().ranges().collect::<Vec<_>>(), [r(0, 2)]);
    }
}
