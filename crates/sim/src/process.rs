//! The programs that workers run, and the journal of their runs.
//!
//! A program's behaviour is encoded in its job's arguments, so a corrupted job body is noticed. The
//! journal is independent of the cores: it contains what really ran.

use std::collections::{BTreeMap, BTreeSet};

use wire::{BootNonce, Duration, FileId, Instant, JobId, NodeId};

use crate::network::Host;
use crate::random::Random;

/// The behaviour of a job's chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Behaviour {
    /// Minimum and maximum duration of a run.
    pub duration_min_us: u64,
    pub duration_max_us: u64,
    /// Number of leading chunks that take the minimum duration. If it is not 0, all other chunks
    /// take the maximum.
    pub short_chunks: u64,
    /// Runs per thousand that fail with exit code 3.
    pub fail_per_mille: u64,
    /// The highest attempt number that always fails.
    pub fail_attempt_max: u64,
    /// Runs per thousand that write output.
    pub output_per_mille: u64,
    /// If true, each run crashes the worker's machine.
    pub is_poison: bool,
    /// Maximum number of uploads to the job's workspace that a chunk needs before it does its work.
    pub uploads_max: u64,
}

impl Default for Behaviour {
    fn default() -> Self {
        Self {
            duration_min_us: 2_000,
            duration_max_us: 20_000,
            short_chunks: 0,
            fail_per_mille: 0,
            fail_attempt_max: 0,
            output_per_mille: 0,
            is_poison: false,
            uploads_max: 0,
        }
    }
}

impl Behaviour {
    pub fn lasting(duration: Duration) -> Self {
        let us = duration.as_micros() as u64;
        Self {
            duration_min_us: us,
            duration_max_us: us,
            ..Self::default()
        }
    }

    /// Returns the job's arguments that encode this behaviour.
    pub fn arguments(&self) -> Vec<Vec<u8>> {
        let numbers = [
            self.duration_min_us,
            self.duration_max_us,
            self.short_chunks,
            self.fail_per_mille,
            self.fail_attempt_max,
            self.output_per_mille,
            u64::from(self.is_poison),
            self.uploads_max,
        ];
        std::iter::once(b"sim".to_vec())
            .chain(numbers.iter().map(|n| n.to_string().into_bytes()))
            .collect()
    }

    /// Decodes `arguments`.
    pub fn parse(arguments: &[Vec<u8>]) -> Option<Self> {
        let [name, numbers @ ..] = arguments else {
            return None;
        };
        let numbers: Vec<u64> = numbers
            .iter()
            .map(|text| std::str::from_utf8(text).ok()?.parse().ok())
            .collect::<Option<_>>()?;
        let [
            duration_min_us,
            duration_max_us,
            short_chunks,
            fail_per_mille,
            fail_attempt_max,
            output_per_mille,
            is_poison,
            uploads_max,
        ] = numbers[..]
        else {
            return None;
        };
        let is_poison = is_poison == 1;
        let behaviour = Self {
            duration_min_us,
            duration_max_us,
            short_chunks,
            fail_per_mille,
            fail_attempt_max,
            output_per_mille,
            is_poison,
            uploads_max,
        };
        (name == b"sim").then_some(behaviour)
    }

    /// Returns the number of uploads that this chunk needs.
    pub fn uploads_of(&self, chunk: u32) -> usize {
        (u64::from(chunk + 1) % (self.uploads_max + 1)) as usize
    }

    pub fn duration(&self, chunk: u32, random: &mut Random) -> Duration {
        Duration::from_micros(match self.short_chunks {
            0 => random.between(self.duration_min_us, self.duration_max_us + 1),
            short if u64::from(chunk) < short => self.duration_min_us,
            _ => self.duration_max_us,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    Succeeded,
    Failed,
    /// Ended by a signal that the worker sent.
    Signal(u8),
    /// The machine or the worker crashed.
    Killed,
}

/// The exit code of member 0 if another member has ended before it, as with `mpirun`.
pub const EXIT_CODE_PEER_GONE: u8 = 9;

/// The place of a run in its gang.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SimMember {
    /// The gang's secret, which is the same for all members.
    pub secret: wire::Hash,
    pub rank: u32,
    pub width: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunEntry {
    pub host: Host,
    pub worker: NodeId,
    pub boot: BootNonce,
    pub job: JobId,
    /// The job id that programs see. For a redundant run, this is the original job's id.
    pub shown_job: JobId,
    pub chunk: u32,
    pub attempt: u32,
    pub member: Option<SimMember>,
    pub started_at: Instant,
    pub ended: Option<(Instant, Ending)>,
}

/// Index of a run in the journal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RunNumber(pub usize);

/// A record of every program run in the simulation.
#[derive(Debug, Default)]
pub struct RunJournal {
    pub runs: Vec<RunEntry>,
    by_chunk: BTreeMap<(JobId, u32), Vec<RunNumber>>,
    /// The runs on shared paths that have not ended, each with the time from which it is frozen.
    pub leases: BTreeMap<RunNumber, Instant>,
    /// For each job, the longest list of workspace uploads that a worker has seen.
    pub uploads: BTreeMap<JobId, Vec<FileId>>,
    /// Number of runs that slots have started by themselves.
    pub appended_count: u64,
}

impl RunJournal {
    /// Returns the members that have started in the gang of this run, including itself.
    pub fn gang_of(&self, run: &RunEntry) -> Vec<&RunEntry> {
        let secret = |run: &RunEntry| run.member.map(|member| member.secret);
        let of_chunk = self.of_chunk(run.job, run.chunk);
        of_chunk
            .filter(|other| other.member.is_some() && secret(other) == secret(run))
            .collect()
    }

    /// Checks that all workers see the same uploads.
    pub fn see_uploads(&mut self, job: JobId, seen: &[FileId]) {
        let known = self.uploads.entry(job).or_default();
        assert!(
            known.starts_with(seen) || seen.starts_with(known),
            "workers have got different answers about job {job}: {known:?} and {seen:?}"
        );
        if seen.len() > known.len() {
            *known = seen.to_vec();
        }
    }

    pub fn start(&mut self, run: RunEntry) -> RunNumber {
        let number = RunNumber(self.runs.len());
        for job in BTreeSet::from([run.job, run.shown_job]) {
            self.by_chunk
                .entry((job, run.chunk))
                .or_default()
                .push(number);
        }
        self.runs.push(run);
        number
    }

    pub fn end(&mut self, number: RunNumber, at: Instant, ending: Ending) {
        let run = &mut self.runs[number.0];
        assert!(run.ended.is_none(), "{run:?} ends twice");
        run.ended = Some((at, ending));
        self.leases.remove(&number);
    }

    /// Returns all runs of a chunk, including redundant runs, in order.
    pub fn of_chunk(&self, job: JobId, chunk: u32) -> impl Iterator<Item = &RunEntry> {
        self.by_chunk
            .get(&(job, chunk))
            .into_iter()
            .flatten()
            .map(|number| &self.runs[number.0])
    }
}
