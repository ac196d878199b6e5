//! The gangs of a job: for each chunk, the workers that hold its current attempt together.
//!
//! A gang holds its chunk until its last member is released. Only the result of member 0 can end
//! the chunk, and only if all others have reported before.

use wire::gang::{GangPhase, MemberAddress};
use wire::result::ChunkResult;
use wire::run::{Alike, Run};
use wire::{Cause, ChunkRange, FileId, NodeId, WallTime};

use super::super::worker_boot::WorkerBoot;
use super::{AcceptedJob, ChunkHolder, Holder, JobChanges, Release};

/// Maximum number of a job's chunks whose workers are remembered after their gangs have ended.
const PAST_GANGS_MAX: usize = 1_024;

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Gang {
    /// Start time of the gang; `None` while its members are only candidates.
    #[bilrost(1)]
    pub started_at: Option<WallTime>,
    #[bilrost(2)]
    pub phase: GangPhase,
    /// The members, ordered by rank once the gang has started. Invariant: at least one is not
    /// released.
    #[bilrost(3)]
    pub members: Vec<Member>,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Member {
    #[bilrost(1)]
    pub holder: Holder,
    #[bilrost(2)]
    pub address: MemberAddress,
    /// The reason for the member's release; `None` while the member holds the chunk.
    #[bilrost(3)]
    pub release: Option<Release>,
    #[bilrost(4)]
    pub result: Option<ChunkResult>,
}

/// The workers of a gang, by rank.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GangWorkers {
    #[bilrost(tag(1), encoding(packed))]
    pub workers: Vec<NodeId>,
}

impl Gang {
    /// The members that are not released.
    pub fn holders(&self) -> impl Iterator<Item = &Holder> {
        let holding = self.members.iter().filter(|it| it.release.is_none());
        holding.map(|member| &member.holder)
    }

    fn position_of(&self, of: WorkerBoot) -> Option<usize> {
        let mut members = self.members.iter();
        members.position(|it| it.holder.of == of && it.release.is_none())
    }

    /// Returns the rank of a member that has started and is not released.
    pub fn rank_of(&self, of: WorkerBoot) -> Option<usize> {
        self.started_at.and(self.position_of(of))
    }

    pub fn workers(&self) -> Vec<NodeId> {
        self.members.iter().map(|it| it.holder.of.worker).collect()
    }

    /// True if all members have reported, and member 0 does not report success while another member
    /// reports failure.
    fn has_verdict(&self) -> bool {
        let causes = self.members.iter().map(|it| Some(it.result?.cause));
        let Some(causes) = causes.collect::<Option<Vec<Cause>>>() else {
            return false;
        };
        causes[0] != Cause::None || causes.iter().all(|cause| *cause == Cause::None)
    }
}

impl AcceptedJob {
    pub fn has_members(&self) -> bool {
        self.settings.shape.has_members()
    }

    /// Number of workers that a chunk needs at once.
    pub fn width(&self) -> u64 {
        self.settings.shape.width()
    }

    pub fn started_gang(&self, chunk: u32) -> Option<&Gang> {
        self.gangs.get(&chunk).filter(|it| it.started_at.is_some())
    }

    /// False if this worker's run of the chunk is a member other than 0, or of a gang that has
    /// ended.
    pub fn is_led_by(&self, chunk: u32, worker: NodeId) -> bool {
        let gang = self.started_gang(chunk);
        !self.has_members() || gang.is_some_and(|it| it.members[0].holder.of.worker == worker)
    }

    /// Returns the workers of the chunk's current gang, or of the gang that ended the chunk,
    /// ordered by rank.
    pub fn workers_of(&self, chunk: u32) -> Vec<NodeId> {
        if let Some(gang) = self.started_gang(chunk) {
            return gang.workers();
        }

        let past = self.past_gangs.get(&chunk);
        let past = past.filter(|_| !self.open.contains(chunk));
        past.map(|it| it.workers.clone()).unwrap_or_default()
    }

    /// The files with the outputs that members have reported.
    pub(super) fn member_files(&self) -> impl Iterator<Item = FileId> {
        let members = self.gangs.values().flat_map(|gang| &gang.members);
        members.filter_map(|member| Some(member.result?.bundle?.file))
    }

    /// True if this worker may become a candidate for the attempt.
    pub fn may_join(&self, chunk: u32, attempt: u32, worker: NodeId) -> bool {
        let gang = self.gangs.get(&chunk);
        self.has_members()
            && self.open.contains(chunk)
            && self.tries.of(chunk).attempt == attempt
            && gang.is_none_or(|it| it.started_at.is_none() && !it.workers().contains(&worker))
    }

    /// Adds a candidate, or records the candidate's newer request. Returns true if this starts the
    /// gang.
    pub fn join(
        &mut self,
        chunk: u32,
        holder: Holder,
        address: &MemberAddress,
        stamp: WallTime,
    ) -> bool {
        let width = self.width();
        let gang = self.gangs.entry(chunk).or_insert(Gang {
            started_at: None,
            phase: GangPhase::Running,
            members: Vec::new(),
        });

        if let Some(position) = gang.position_of(holder.of) {
            let known = &mut gang.members[position];
            if known.holder.request < holder.request && gang.started_at.is_none() {
                known.address = address.clone();
            }
            known.holder.request = known.holder.request.max(holder.request);
            return false;
        }

        gang.members.push(Member {
            holder,
            address: address.clone(),
            release: None,
            result: None,
        });
        if (gang.members.len() as u64) < width {
            return false;
        }

        gang.members
            .sort_by(|a, b| a.address.name.cmp(&b.address.name));
        gang.started_at = Some(stamp);
        true
    }

    /// The parts of these results that come from member 0 of a gang.
    pub fn runs_of_head(&self, sender: WorkerBoot, attempt: u32, runs: &[Run]) -> Vec<Run> {
        let mut of_head = Vec::new();
        for (range, result) in runs.iter().flat_map(|run| run.within(run.range())) {
            for (chunk, holder) in self.holders_in(range) {
                let is_own = holder.of == sender && holder.attempt == attempt;
                if is_own && self.is_led_by(chunk, sender.worker) {
                    of_head.push(Run {
                        first: chunk,
                        results: vec![Alike { count: 1, result }],
                    });
                }
            }
        }
        of_head
    }

    /// Keeps the result of a member that is about to be released.
    pub fn keep_member_result(&mut self, chunk: u32, of: WorkerBoot, runs: &[Run]) {
        let mut found = runs
            .iter()
            .flat_map(|run| run.within(ChunkRange::one(chunk)));
        if let Some(gang) = self.gangs.get_mut(&chunk)
            && let Some(rank) = gang.rank_of(of)
        {
            gang.members[rank].result = found.next().map(|(_, result)| result);
        }
    }

    /// See `release`.
    pub(super) fn release_member(
        &mut self,
        chunk: u32,
        of: WorkerBoot,
        why: Release,
        stamp: WallTime,
    ) -> JobChanges {
        let mut gang = self.gangs.remove(&chunk).expect("the chunk has a gang");
        let position = gang.position_of(of).expect("the boot holds the chunk");
        let attempt = gang.members[position].holder.attempt;
        let has_started = gang.started_at.is_some();

        if has_started {
            gang.members[position].release = Some(why);
            if gang.phase == GangPhase::Running {
                gang.phase = GangPhase::Stopping;
            }
        } else {
            gang.members.remove(position);
        }

        let mut changes = JobChanges::default();
        if gang.holders().next().is_some() {
            self.gangs.insert(chunk, gang);
        } else {
            changes = self.end_gang(chunk, &gang, position, stamp);
        }

        // A load balancer may have assigned the same attempt to a former candidate again.
        if has_started && why != Release::Reported {
            changes.freed = self.open_in(ChunkRange::one(chunk));
            changes.holder = Some(ChunkHolder {
                worker: of.worker,
                boot: of.boot,
                attempt_max: attempt,
            });
        }
        changes
    }

    /// Applies the release of a gang's last member, which had the rank `last`.
    fn end_gang(&mut self, chunk: u32, gang: &Gang, last: usize, stamp: WallTime) -> JobChanges {
        if gang.started_at.is_some() {
            if self.past_gangs.len() == PAST_GANGS_MAX {
                self.past_gangs.pop_first();
            }
            let workers = gang.workers();
            self.past_gangs.insert(chunk, GangWorkers { workers });
        }

        if !self.open.contains(chunk) {
            return self.end_stopping(chunk, stamp);
        }
        if gang.started_at.is_none() || last == 0 && gang.has_verdict() {
            return JobChanges::default();
        }

        let mut releases = gang.members.iter().map(|member| member.release);
        let is_crash = releases.any(|why| why == Some(Release::Abandoned));
        let attempt = gang.members[last].holder.attempt;
        self.lose(ChunkRange::one(chunk), attempt, is_crash, stamp)
    }
}
