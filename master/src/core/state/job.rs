//! A job: its settings, and the state of its chunks. `job/chunks.rs` changes that state.

mod changes;
mod chunks;
mod dependencies;
mod file_requests;
mod gang;
mod holders;
mod message;
mod partial_outputs;

use std::collections::{BTreeMap, BTreeSet};

use job::JobShape;
use ledger::{Name, ProtocolKey};
use node::core::range_map::RangeMap;
use wire::job::JobControl;
use wire::owner::JobOwner;
use wire::record::{ChunkCounts, KeptResults, NodeRecord};
use wire::result::ChunkResult;
use wire::usage::MeteredUse;
use wire::{
    AccountId, Audience, ChunkRange, ChunkSet, ChunkState, DecodeError, FileId, Hash, JobId,
    NodeId, WallTime,
};

use super::super::entry::Submit;
use super::canceled::CanceledRuns;
use super::consistency::require;
use super::job_settings::JobSettings;
use super::results::ResultRuns;
use super::tries::TryMap;
use changes::TERMINAL;
pub use changes::{ChunkHolder, JobChanges, event_ranges};
use dependencies::Dependencies;
pub use dependencies::EndedChunks;
use file_requests::FileRequests;
pub use file_requests::PendingFileRequest;
pub use gang::{Gang, GangWorkers};
pub use holders::{AGE_DIVISOR, Holder, Release};
use partial_outputs::PartialOutputs;

/// A job that the log has accepted.
#[derive(Clone, PartialEq, Debug, bilrost::Message)]
#[bilrost(default_per_field)]
pub struct AcceptedJob {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub number: u64,
    #[bilrost(3)]
    pub owner: AccountId,
    /// The accounts that may read the job's command, logs and files.
    #[bilrost(4)]
    pub shared_with: BTreeSet<Audience>,
    /// Index of the entry that accepted the job.
    #[bilrost(5)]
    pub index: u64,
    #[bilrost(6)]
    pub submitted_at: WallTime,
    /// Earliest start of any chunk, as reported by results, checkpoints and cancels.
    #[bilrost(7)]
    pub started_at: Option<WallTime>,
    /// Time at which the last chunk ended. `None` while the job is live.
    #[bilrost(8)]
    pub finished_at: Option<WallTime>,
    /// The `submit_job` message. After the job has ended, only the parts that are displayed.
    #[bilrost(tag(9), encoding(plainbytes))]
    pub frame: Vec<u8>,
    /// Hash of the original `submit_job`, to recognize repeated requests once `frame` is trimmed.
    /// `None` while the job is live.
    #[bilrost(10)]
    submit_hash: Option<Hash>,
    /// True if `frame` is still the complete message as submitted.
    #[bilrost(11)]
    has_definition: bool,
    /// The file with the `submit_job` message of an ended job.
    #[bilrost(12)]
    pub definition_file: Option<FileId>,
    #[bilrost(ignore)]
    pub settings: JobSettings,
    /// Chunks that have not ended.
    #[bilrost(ignore)]
    pub open: ChunkSet,
    /// Ended chunks, by `TERMINAL` state.
    #[bilrost(tag(13), encoding(packed))]
    ended: [ChunkSet; 4],
    /// Number of chunks in each set of `ended`.
    #[bilrost(ignore)]
    ended_counts: [u64; 4],
    /// Chunks that failed because their workers were lost too often. They have no result.
    #[bilrost(14)]
    pub lost: ChunkSet,
    #[bilrost(15)]
    pub tries: TryMap,
    #[bilrost(16)]
    pub results: ResultRuns,
    /// The chunks that were running when they were canceled, with worker and start time.
    #[bilrost(17)]
    pub canceled: CanceledRuns,
    /// Number of chunks that were running when they were canceled, including archived ones.
    #[bilrost(18)]
    killed: u64,
    /// The files with the records of archived chunks. For these chunks, only the terminal state is
    /// kept in memory.
    #[bilrost(19)]
    pub segments: RangeMap<FileId>,
    #[bilrost(20)]
    pub control: JobControl,
    /// Owner of the protocol (a funding contract in the ledger) that pays for the job; `None` = the
    /// job is unpaid.
    #[bilrost(21)]
    pub payer: Option<AccountId>,
    /// Maximum number of chunks that may run, as covered by the job's fund and budgets; `None` =
    /// all.
    #[bilrost(22)]
    pub covered: Option<u32>,
    #[bilrost(23)]
    pub dependencies: Dependencies,
    /// Job number of the unmet dependency that aborted chunks of this job.
    #[bilrost(24)]
    pub unmet: Option<u64>,
    /// Files that are kept until the job is deleted: its outputs and its segments.
    #[bilrost(tag(25), encoding(packed))]
    pub files: BTreeSet<FileId>,
    #[bilrost(26)]
    pub partial_outputs: PartialOutputs,
    /// Redundant runs that run in place of this job, and whose outputs are compared. See
    /// `redundant_runs.rs`.
    #[bilrost(tag(27), encoding(packed))]
    pub redundant_runs: BTreeSet<JobId>,
    /// If this job is a redundant run: the output digests that await comparison.
    #[bilrost(28)]
    pub(super) digests: RangeMap<Hash>,
    /// True for a redundant run whose outputs are hidden until the original job has ended.
    #[bilrost(29)]
    pub is_hidden: bool,
    /// True for a redundant run whose outputs differed from the majority.
    #[bilrost(30)]
    pub has_differed: bool,
    /// The nodes that may run the job; `None` = any worker that serves its owner.
    #[bilrost(31)]
    pub placement: Option<JobPlacement>,
    /// Number of finished chunks that have taken the result of an earlier job.
    #[bilrost(32)]
    pub reused: u64,
    /// The project that the job is charged to.
    #[bilrost(33)]
    pub project: Option<AccountId>,
    /// The resources that the job's runs, including its redundant runs, have held and used.
    #[bilrost(34)]
    pub used: MeteredUse,
    /// True while a budget of the job's owner or project is used up.
    #[bilrost(35)]
    pub is_over_budget: bool,
    /// The number of redundant runs that were requested or bought. More than half of them must
    /// agree to decide a chunk.
    #[bilrost(36)]
    pub(super) requested_redundancy: u32,
    /// Numbers of the redundant runs that were kept after the job ended.
    #[bilrost(tag(37), encoding(packed))]
    pub kept_redundant_runs: Vec<u64>,
    /// The latest failed run of a reserved container.
    #[bilrost(38)]
    pub(super) last_failure: Option<FailedRun>,
    /// The job's Unix user, if it differs from the current Unix user of its account.
    #[bilrost(39)]
    pub(super) pinned_owner: Option<Box<JobOwner>>,
    /// If this job is a redundant run: the first chunk that succeeded here and in the majority, but
    /// with different outputs.
    #[bilrost(40)]
    pub wrong_chunk: Option<u32>,
    /// The leased and canceled runs that may still be running, by chunk.
    #[bilrost(41)]
    pub holders: BTreeMap<u32, Holder>,
    #[bilrost(42)]
    pub file_requests: FileRequests,
    /// True if the job is held because a budget has stopped its chunks.
    #[bilrost(43)]
    pub is_held_by_budget: bool,
    /// The current gang of each chunk. Used instead of `holders` if the job's chunks have members.
    #[bilrost(44)]
    pub gangs: BTreeMap<u32, Gang>,
    /// The workers of the last gang of a chunk, for a limited number of chunks.
    #[bilrost(45)]
    past_gangs: BTreeMap<u32, GangWorkers>,
    /// The inputs that are kept from the end of the job until it is deleted.
    #[bilrost(tag(50), encoding(packed))]
    pub code: BTreeSet<FileId>,
    /// True if the job is exempt from expiry.
    #[bilrost(51)]
    pub is_kept: bool,
    /// True once the job's owner has downloaded all its result files.
    #[bilrost(52)]
    pub is_downloaded: bool,
    /// True if results have been archived, and none of them has files. It is never set for a job
    /// that 0.3.0 could hold, so that a downgrade stays possible.
    #[bilrost(53)]
    pub has_archived_only_logs: bool,
    /// The adopted results, by the number of the job that has computed them.
    #[bilrost(54)]
    pub origins: BTreeMap<u64, KeptResults>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub(super) struct FailedRun {
    #[bilrost(0)]
    pub recorded_at: WallTime,
    #[bilrost(1)]
    pub result: ChunkResult,
}

/// The nodes on which a job may run.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobPlacement {
    #[bilrost(tag(1), encoding(packed))]
    pub nodes: BTreeSet<NodeId>,
    /// True if `nodes` start no other job while this job is live.
    #[bilrost(2)]
    pub is_exclusive: bool,
    /// See `JobShape::admitted`.
    #[bilrost(3)]
    pub admitted: BTreeMap<NodeId, u64>,
    /// Nodes that were admitted before. Their last runs are still counted, but their results are
    /// not accepted.
    #[bilrost(tag(4), encoding(packed))]
    pub dismissed: BTreeSet<NodeId>,
}

impl JobPlacement {
    pub fn on(node: NodeId) -> Self {
        Self {
            nodes: BTreeSet::from([node]),
            ..Self::default()
        }
    }
}

impl AcceptedJob {
    /// Creates a job whose chunks are all waiting.
    pub fn new(
        submit: &Submit<'_>,
        number: u64,
        owner: AccountId,
        index: u64,
        submitted_at: WallTime,
    ) -> Self {
        let settings = JobSettings::new(&submit.spec, &submit.additions, submit.chunk_count);
        Self {
            job: submit.job,
            number,
            owner,
            shared_with: BTreeSet::new(),
            index,
            submitted_at,
            started_at: None,
            finished_at: None,
            is_kept: false,
            is_downloaded: false,
            has_archived_only_logs: false,
            origins: BTreeMap::new(),
            frame: submit.frame.to_vec(),
            submit_hash: None,
            has_definition: true,
            definition_file: None,
            open: ChunkSet::full(settings.chunk_count),
            control: submit.spec.control(),
            payer: None,
            covered: None,
            dependencies: Dependencies::new(&settings.after, settings.chunk_count)
                .awaiting(settings.study.as_deref()),
            unmet: None,
            settings,
            ended: Default::default(),
            ended_counts: [0; 4],
            lost: ChunkSet::new(),
            tries: TryMap::default(),
            results: ResultRuns::default(),
            canceled: CanceledRuns::default(),
            killed: 0,
            segments: RangeMap::default(),
            files: BTreeSet::new(),
            partial_outputs: PartialOutputs::default(),
            redundant_runs: BTreeSet::new(),
            digests: RangeMap::default(),
            is_hidden: false,
            has_differed: false,
            wrong_chunk: None,
            placement: None,
            reused: 0,
            project: None,
            used: MeteredUse::default(),
            is_over_budget: false,
            is_held_by_budget: false,
            requested_redundancy: 0,
            kept_redundant_runs: Vec::new(),
            last_failure: None,
            pinned_owner: None,
            holders: BTreeMap::new(),
            gangs: BTreeMap::new(),
            past_gangs: BTreeMap::new(),
            code: BTreeSet::new(),
            file_requests: FileRequests::default(),
        }
    }

    pub fn is_shared_with(&self, account: AccountId) -> bool {
        self.shared_with.contains(&Audience::Account(account))
            || self.shared_with.contains(&Audience::Everybody)
    }

    /// True if only workers of the cluster and of the job's owner can have run the job so far.
    /// Other workers get a job through a fund, through the redundant runs of an agreement, or by
    /// being named in its placement. Each of these leaves a trace in the job even after the worker
    /// has left.
    pub fn ran_on_own_workers(&self) -> bool {
        self.payer.is_none() && self.requested_redundancy == 0 && self.placement.is_none()
    }

    /// The protocol that pays for the job.
    pub fn protocol(&self) -> Option<ProtocolKey> {
        Some(ProtocolKey {
            owner: Name::of(self.payer?),
            researcher: Name::of(self.settings.payment?.researcher),
        })
    }

    /// Returns the end time of a job that has ended.
    pub fn ended_at(&self) -> WallTime {
        self.finished_at.expect("the job has ended")
    }

    /// The files that the job's programs may read: its inputs, and the uploads for its workspace.
    pub fn readable_files(&self) -> impl Iterator<Item = FileId> {
        let inputs = self.input_files().iter();
        inputs.chain(&self.file_requests.uploads).copied()
    }

    /// The files that the job references: `readable_files` until it ends and `code` afterwards, its
    /// outputs, partial outputs and segments, and the code of its adopted results.
    pub fn references(&self) -> Vec<FileId> {
        let inputs = self.is_live().then(|| self.readable_files());
        let inputs = inputs
            .into_iter()
            .flatten()
            .chain(self.code.iter().copied());
        let kept = self.origins.values().flat_map(|kept| &kept.layers);
        inputs.chain(kept.copied()).chain(self.made()).collect()
    }

    /// The `references` that sharing the job gives access to: all except its workspace.
    pub fn shared_references(&self) -> Vec<FileId> {
        let inputs = self.is_live().then(|| self.described_inputs());
        let shared = inputs.into_iter().flatten();
        let shared = shared.filter_map(|(file, input)| (!input.is_layer()).then_some(file));
        shared.chain(self.made()).collect()
    }

    fn made(&self) -> impl Iterator<Item = FileId> {
        self.files
            .iter()
            .chain(&self.partial_outputs.files)
            .copied()
    }

    /// The settings for load balancers: the job's own, limited by budgets and by the fund that pays
    /// for it. A job with redundant runs starts no chunks itself.
    pub fn dispatch_control(&self) -> JobControl {
        if !self.redundant_runs.is_empty() || self.is_over_budget {
            return JobControl {
                is_held: true,
                ..self.control
            };
        }
        let Some(covered) = self.covered else {
            return self.control;
        };

        let running_max = Some(
            self.control
                .running_max
                .map_or(covered, |max| max.min(covered)),
        );
        JobControl {
            is_held: self.control.is_held || covered == 0,
            running_max,
            ..self.control
        }
    }

    /// Returns the number of chunks that the job's fund and budgets cover.
    pub fn covered_count(&self) -> u64 {
        self.covered.map_or(self.counts().waiting, u64::from)
    }

    /// Number of chunks that could run at the same time if all were covered.
    pub fn ready_count(&self) -> u64 {
        if self.control.is_held || self.is_over_budget || self.control.begin_at.is_some() {
            return 0;
        }

        let ready = self.counts().waiting - self.blocked_count();
        ready.min(self.control.running_max.map_or(u64::MAX, u64::from))
    }

    /// The resources that each chunk currently needs from a worker.
    pub fn shape(&self) -> JobShape {
        let placement = self
            .placement
            .as_ref()
            .map(|placement| placement.nodes.clone());
        let admitted = self
            .placement
            .as_ref()
            .map(|placement| placement.admitted.clone())
            .unwrap_or_default();
        let mut shape = JobShape {
            placement,
            admitted,
            ..self.settings.shape.clone()
        };
        shape.set_control(&self.control);
        shape
    }

    /// True if the job may be assigned to this worker.
    pub fn is_served_by(&self, worker: &NodeRecord) -> bool {
        worker.serves(self.owner)
            || self
                .placement
                .as_ref()
                .is_some_and(|it| it.nodes.contains(&worker.node))
    }

    /// True if this worker was admitted for the job, and no longer is.
    pub fn has_dismissed(&self, worker: NodeId) -> bool {
        self.placement
            .as_ref()
            .is_some_and(|placement| placement.dismissed.contains(&worker))
    }

    /// The range of all chunks.
    pub fn range(&self) -> ChunkRange {
        ChunkRange::new(0, self.settings.chunk_count)
    }

    /// True while a chunk is open or stopping.
    pub fn is_live(&self) -> bool {
        !self.open.is_empty() || self.held_chunks().next().is_some()
    }

    /// Number of chunks in each state. Running chunks count as waiting, because the log does not
    /// contain assignments.
    pub fn counts(&self) -> ChunkCounts {
        let [finished, failed, canceled, aborted] = self.ended_counts;
        let waiting = u64::from(self.settings.chunk_count) - finished - failed - canceled - aborted;
        ChunkCounts {
            waiting,
            running: 0,
            finished,
            failed,
            canceled,
            aborted,
            killed: self.killed,
            stopping: self.stopping().count() as u64,
        }
    }

    /// The chunks that wait for other jobs, or for the upload of a workspace file.
    pub fn blocked(&self) -> ChunkSet {
        let mut blocked = self.dependencies.blocked();
        blocked.union_with(&self.file_requests.held);
        blocked
    }

    /// Number of the open chunks among `blocked`.
    pub fn blocked_count(&self) -> u64 {
        self.count_open(&self.blocked())
    }

    /// Returns the number of chunks in `chunks` that have not ended.
    pub fn count_open(&self, chunks: &ChunkSet) -> u64 {
        chunks.ranges().map(|range| self.open.count_in(range)).sum()
    }

    /// The terminal state of a chunk. `None` if it has not ended.
    pub fn ended_state(&self, chunk: u32) -> Option<ChunkState> {
        let position = self.ended.iter().position(|set| set.contains(chunk))?;
        Some(TERMINAL[position])
    }

    /// The non-empty sets of ended chunks.
    pub fn ended_sets(&self) -> impl Iterator<Item = (ChunkState, &ChunkSet)> {
        TERMINAL
            .into_iter()
            .zip(&self.ended)
            .filter(|(_, set)| !set.is_empty())
    }

    /// Checks a job that was read from a snapshot, and derives the fields that the snapshot omits.
    pub fn restore(&mut self) -> Result<(), DecodeError> {
        self.settings = self.read_settings()?;
        self.open = ChunkSet::full(self.settings.chunk_count);
        for (set, count) in self.ended.iter().zip(&mut self.ended_counts) {
            self.open.subtract(set);
            *count = set.len();
        }

        self.results.restore()?;
        self.partial_outputs.restore()?;
        let are_ranges_valid = self.tries.is_valid()
            && self.canceled.is_valid()
            && self.segments.is_valid()
            && self.digests.is_valid();
        require(are_ranges_valid, "ranges of chunks overlap or are invalid")?;
        require(
            self.is_consistent(),
            "the chunk states of a job are inconsistent",
        )
    }

    /// Checks that each chunk is in exactly one state, and that results, canceled runs and segments
    /// match these states.
    pub fn is_consistent(&self) -> bool {
        let total = self.open.len() + self.ended_counts.iter().sum::<u64>();
        let mut union = self.open.clone();
        for set in &self.ended {
            union.union_with(set);
        }
        let counts_hold = self.ended.iter().map(ChunkSet::len).eq(self.ended_counts);

        let [_, _, canceled, _] = &self.ended;
        let are_canceled = self
            .canceled
            .ranges()
            .all(|range| canceled.count_in(range) == u64::from(range.count));

        let in_segments: u64 = self
            .segments
            .iter()
            .map(|(range, _)| self.count_of_result(range))
            .sum();
        let [_, failed, ..] = &self.ended;
        let are_failed = self
            .lost
            .ranges()
            .all(|range| failed.count_in(range) == u64::from(range.count));
        let are_kept = self.results.ranges().all(|range| {
            self.count_of_result(range)
                .saturating_sub(self.lost.count_in(range))
                == u64::from(range.count)
        });
        let with_result =
            (self.ended_counts[0] + self.ended_counts[1]).checked_sub(self.lost.len());

        total == u64::from(self.settings.chunk_count)
            && union.len() == total
            && counts_hold
            && are_canceled
            && self.held_chunks().all(|chunk| self.range().contains(chunk))
            && self.gangs.values().all(|it| it.holders().next().is_some())
            && self.killed <= self.ended_counts[2]
            && self.reused <= self.ended_counts[0]
            && are_failed
            && are_kept
            && Some(self.results.count() + in_segments) == with_result
            && self.has_consistent_segments()
            && self.finished_at.is_none() == self.is_live()
            && self.submit_hash.is_none() == self.is_live()
            && (self.code.is_empty() || !self.is_live())
    }

    /// Number of finished and failed chunks in the range.
    fn count_of_result(&self, range: ChunkRange) -> u64 {
        let [finished, failed, ..] = &self.ended;
        finished.count_in(range) + failed.count_in(range)
    }
}
