//! Renews the leases of workers, and decides when their runs are abandoned.
//!
//! The worker counts a lease from the time at which it sent the request. The leader counts its
//! timeout from the arrival of the request, or later. So a run is always frozen before it is
//! abandoned. See `doc/internals/decisions/0030-leases.md`.

use std::collections::{BTreeMap, BTreeSet};

use wire::gang::{GangStart, GangState, GangStates, MemberEnd};
use wire::record::{ChunkItem, holding, records_bytes};
use wire::{
    ChunkRange, Duration, ErrorCode, FixedPart, GangChanged, Instant, Kind, LeaseReply, Record,
    WallTime,
};

use super::Core;
use super::backlog::RequestKey;
use super::entry::Abandon;
use super::event::{ErrorReply, LogLevel, Turn};
use super::state::{AGE_DIVISOR, AcceptedJob, WorkerBoot};

/// Maximum normal gap between two ticks. A longer gap means that this master was paused, and could
/// not receive messages.
const TICK_GAP_MAX: Duration = Duration::from_secs(1);

/// Tracks how long each lease holder has been silent, as seen by this leader.
#[derive(Debug, Default)]
pub(super) struct LeaseWatch {
    /// Time of each holder's last `lease_request`, or at which this leader first saw the holder.
    silent_since: BTreeMap<WorkerBoot, Instant>,
    checked_at: Option<Instant>,
}

impl LeaseWatch {
    pub(super) fn on_request(&mut self, from: WorkerBoot, now: Instant) {
        self.silent_since.insert(from, now);
    }

    /// Excludes the time for which this master was paused from every holder's silence.
    fn skip_pause(&mut self, now: Instant) {
        let gap = self.checked_at.replace(now).map(|before| now.since(before));
        let Some(gap) = gap.filter(|gap| *gap > TICK_GAP_MAX) else {
            return;
        };
        for since in self.silent_since.values_mut() {
            *since = (*since + gap).min(now);
        }
    }
}

impl Core {
    /// Returns how long a worker may be silent before a leased run is abandoned.
    pub(super) fn wait_max(&self) -> Duration {
        let timings = &self.config.timings;
        timings.abandon_after_ms.max(timings.grace_ms)
    }

    /// Returns how long a worker may be silent before a run of this age is abandoned.
    pub(super) fn wait_for(&self, job: &AcceptedJob, age: Duration) -> Duration {
        if job.settings.forbids_overlap {
            return self.wait_max();
        }
        (age / AGE_DIVISOR).clamp(self.config.timings.grace_ms, self.wait_max())
    }

    /// Abandons the runs of holders that have been silent for too long, or have restarted.
    pub(super) fn consider_holders(&mut self, turn: &mut Turn<'_>) {
        if !self.is_ready() {
            return;
        }
        let now = turn.now;
        self.leases.skip_pause(now);

        let held = &self.state.held;
        let silent_since = &mut self.leases.silent_since;
        silent_since.retain(|holder, _| held.contains_key(holder));
        for holder in held.keys() {
            silent_since.entry(*holder).or_insert(now);
        }

        let due: Vec<Abandon> = self
            .leases
            .silent_since
            .iter()
            .filter_map(|(holder, since)| {
                self.abandon_time_of(*holder, now.since(*since), turn.wall)
            })
            .collect();
        for abandon in due {
            let worker = abandon.worker;
            let key = RequestKey::Abandon { worker };
            if !self.is_disk_full && !self.backlog.contains(key) {
                let line = format!("abandoning runs of boot {:x} of {worker}", abandon.boot.0);
                turn.log(LogLevel::Info, line);
                self.propose_own(key, Kind::Lost, abandon.frame());
            }
        }
    }

    fn abandon_time_of(
        &self,
        holder: WorkerBoot,
        silence: Duration,
        wall: WallTime,
    ) -> Option<Abandon> {
        let WorkerBoot { worker, boot } = holder;
        // A worker registers only after the processes of its earlier boots have ended.
        let record = self.state.nodes.get(&worker);
        let silence_ms = if record.is_some_and(|record| record.boot > boot) {
            u64::MAX
        } else if silence >= self.config.timings.grace_ms {
            silence.as_millis() as u64
        } else {
            return None;
        };

        let mut runs = self.state.held_by(holder);
        let is_due = runs.any(|(job, chunk, run)| job.is_overdue(chunk, run, silence_ms, wall));
        is_due.then_some(Abandon {
            worker,
            boot,
            silence_ms,
        })
    }

    /// The answer to a `lease_request`. A majority must have confirmed this leader since the
    /// request arrived.
    pub(super) fn lease_reply(&self, request: u64, to: WorkerBoot) -> Result<Vec<u8>, ErrorReply> {
        if self
            .backlog
            .contains(RequestKey::Abandon { worker: to.worker })
        {
            let detail = "runs of this worker are being abandoned";
            return Err(ErrorReply::new(ErrorCode::Busy, detail));
        }

        let mut items = Vec::new();
        let mut gangs = GangStates::default();
        let mut wait_ms = None;
        for (job, chunk, holder) in self.state.held_by(to) {
            gangs.all.extend(self.gang_state(job, chunk, to));
            if job.settings.is_leased {
                let range = ChunkRange::one(chunk);
                items.push(ChunkItem::new(
                    job.job,
                    range,
                    holder.attempt,
                    holding::RUNNING,
                ));
                let own_ms = job.leased_wait_ms(holder);
                wait_ms = Some(own_ms.min(wait_ms.unwrap_or(u64::MAX)));
            }
        }

        let reply = LeaseReply {
            request,
            boot: to.boot,
            lease_ms: wait_ms.unwrap_or(0) / 5 * 4,
            num_items: items.len() as u32,
            ..LeaseReply::DEFAULT
        };
        let body = [records_bytes(&items), &gangs.to_record()].concat();
        Ok(reply.frame(self.config.node, &body))
    }

    /// Returns the state of a chunk's gang, or `None` unless the boot is a member of a gang that
    /// has started.
    fn gang_state(&self, job: &AcceptedJob, chunk: u32, to: WorkerBoot) -> Option<GangState> {
        let gang = job.gangs.get(&chunk)?;
        let rank = gang.rank_of(to)?;

        let mut ends = Vec::new();
        if rank == 0 && gang.holders().count() == 1 {
            let others = gang.members[1..].iter();
            ends.extend(others.map(|it| MemberEnd { result: it.result }));
        }

        let addresses = gang.members.iter().map(|member| &member.address);
        let nonces = addresses.clone().map(|address| address.nonce);
        Some(GangState {
            job: job.job,
            chunk,
            attempt: gang.members[rank].holder.attempt,
            start: GangStart {
                rank: rank as u32,
                members: addresses.cloned().collect(),
                secret: content::gang_secret(&self.config.receipt_key, nonces),
            },
            phase: gang.phase,
            ends,
        })
    }

    /// Prompts these workers to request the state of their gangs now, instead of at their next
    /// heartbeat.
    pub(super) fn announce_gangs(&self, members: &BTreeSet<WorkerBoot>, turn: &mut Turn<'_>) {
        for &WorkerBoot { worker, boot } in members {
            if let Some(to) = self.outputs.peer_of(worker) {
                let changed = GangChanged {
                    boot,
                    ..GangChanged::DEFAULT
                };
                turn.send(to, changed.frame(turn.node, b""));
            }
        }
    }
}
