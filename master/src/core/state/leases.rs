//! Grants and releases the holders of chunks. See `doc/internals/decisions/0030-leases.md`.

use std::collections::{BTreeMap, BTreeSet};

use wire::limit::{HELD_CHUNKS_MAX, LEASES_PER_REQUEST_MAX};
use wire::record::{NodeRecord, holding};
use wire::{ChunkSet, JobId};

use super::super::entry::{Abandon, Cancel, LeaseList, ResultBatch};
use super::job::Release;
use super::{AcceptedJob, AppliedEntry, Holder, State, WorkerBoot};

impl LeaseList<'_> {
    pub fn sender(&self) -> WorkerBoot {
        WorkerBoot {
            worker: self.worker,
            boot: self.boot,
        }
    }
}

impl ResultBatch {
    pub fn sender(&self) -> WorkerBoot {
        WorkerBoot {
            worker: self.worker,
            boot: self.boot,
        }
    }
}

/// A chunk to lease.
struct Grant {
    job: JobId,
    chunk: u32,
    attempt: u32,
}

impl State {
    /// The chunks that a boot holds.
    pub fn held_by(&self, of: WorkerBoot) -> impl Iterator<Item = (&AcceptedJob, u32, &Holder)> {
        self.held
            .get(&of)
            .into_iter()
            .flatten()
            .map(move |(id, chunk)| {
                let job = &self.jobs[id];
                let holder = job.holders_of(*chunk).find(|holder| holder.of == of);
                (job, *chunk, holder.expect("only holders are listed"))
            })
    }

    /// True if the request grants or releases a chunk, and so needs a log entry.
    pub(crate) fn changes_leases(&self, list: &LeaseList<'_>) -> bool {
        !self.grants(list).is_empty() || !self.omitted(list).is_empty() || self.changes_gangs(list)
    }

    /// Applies a `lease_request`. Returns the number of chunks that it has granted or released.
    pub(super) fn lease(&mut self, list: &LeaseList<'_>, applied: &mut AppliedEntry<'_>) -> u64 {
        let omitted = self.omitted(list);
        self.release_all(list.sender(), &omitted, Release::Returned, applied);

        let grants = self.grants(list);
        for grant in &grants {
            let job = &self.jobs[&grant.job];
            let known = job.holders.get(&grant.chunk);
            // A lease with the earlier timeout may still be in force.
            let holder = Holder {
                of: list.sender(),
                attempt: grant.attempt,
                wait_ms: known.map_or(list.wait_ms, |known| known.wait_ms),
                request: known.map_or(0, |known| known.request).max(list.number),
                since: known.map_or(self.stamp, |known| known.since),
            };

            if known.is_none() {
                applied.events.push(job.leased_event(grant.chunk, &holder));
            }
            self.hold(grant.job, grant.chunk, holder);
        }
        (omitted.len() + grants.len()) as u64 + self.change_gangs(list, applied)
    }

    /// The record of a worker whose boot may hold further chunks.
    pub(super) fn lessee(&self, of: WorkerBoot) -> Option<&NodeRecord> {
        let has_capacity = self.held.get(&of).map_or(0, BTreeSet::len) < HELD_CHUNKS_MAX;
        let record = self.nodes.get(&of.worker);
        record.filter(|record| record.boot == of.boot && has_capacity)
    }

    /// The chunks that the request asks to start, and that its sender may start.
    fn grants(&self, list: &LeaseList<'_>) -> Vec<Grant> {
        let sender = list.sender();
        let record = self.lessee(sender);

        let asked = list
            .items
            .iter()
            .filter(|item| item.state == holding::QUEUED && item.range().is_within(u32::MAX))
            .flat_map(|item| {
                item.range().chunks().map(|chunk| Grant {
                    job: item.job(),
                    chunk,
                    attempt: item.attempt,
                })
            });

        let mut grants = Vec::new();
        for grant in asked.take(LEASES_PER_REQUEST_MAX) {
            let Some(job) = self.jobs.get(&grant.job) else {
                continue;
            };

            // The reply lists all chunks that the sender holds, and the sender then starts the
            // chunk. So the log must record this request even if the chunk has ended, or an earlier
            // request could release the chunk.
            let holder = job.holders.get(&grant.chunk);
            let is_own = holder.is_some_and(|it| it.of == sender && it.attempt == grant.attempt);
            let is_served = record.is_some_and(|record| job.is_served_by(record));
            if is_own || is_served && job.may_lease(grant.chunk, grant.attempt) {
                grants.push(grant);
            }
        }
        grants
    }

    /// The chunks that the sender of the request holds, but no longer lists or may not keep.
    fn omitted(&self, list: &LeaseList<'_>) -> Vec<(JobId, u32)> {
        let mut listed = BTreeMap::<JobId, ChunkSet>::new();
        for item in list.items {
            if item.range().is_within(u32::MAX) {
                listed.entry(item.job()).or_default().insert(item.range());
            }
        }

        let record = self.nodes.get(&list.worker);
        let mut omitted = Vec::new();
        for (job, chunk, holder) in self.held_by(list.sender()) {
            let is_listed = listed.get(&job.job).is_some_and(|set| set.contains(chunk));
            // Otherwise a seller could keep a job from ever ending. This is safe because a seller's
            // worker cannot access the buyer's paths.
            let may_keep = record.is_none_or(|record| {
                record.serves(job.owner) || job.is_served_by(record) && job.open.contains(chunk)
            });
            if !may_keep || !is_listed && holder.request < list.number {
                omitted.push((job.job, chunk));
            }
        }
        omitted
    }

    /// Abandons the runs that have timed out. Returns the number of abandoned runs.
    pub(super) fn abandon(&mut self, abandon: Abandon, applied: &mut AppliedEntry<'_>) -> u64 {
        let of = WorkerBoot {
            worker: abandon.worker,
            boot: abandon.boot,
        };
        let due: Vec<(JobId, u32)> = self
            .held_by(of)
            .filter(|(job, chunk, holder)| {
                job.is_overdue(*chunk, holder, abandon.silence_ms, self.stamp)
            })
            .map(|(job, chunk, _)| (job.job, chunk))
            .collect();

        self.release_all(of, &due, Release::Abandoned, applied);
        due.len() as u64
    }

    /// The chunks whose holders have ended with these results.
    pub(crate) fn reported(&self, results: &ResultBatch) -> Vec<(JobId, u32)> {
        let Some(job) = self.jobs.get(&results.job).filter(|_| results.has_ended()) else {
            return Vec::new();
        };

        let sender = results.sender();
        let mut reported = BTreeSet::new();
        for run in &results.runs {
            for (chunk, holder) in job.holders_in(run.range()) {
                // An open chunk must leave this attempt. Otherwise the result could release the
                // next holder, if it arrived twice.
                let is_decided = results.changes_chunks() || !job.open.contains(chunk);
                if holder.of == sender && holder.attempt == results.attempt && is_decided {
                    reported.insert((job.job, chunk));
                }
            }
        }
        reported.into_iter().collect()
    }

    /// Makes the runs that are being canceled the holders of their chunks. Call this before the
    /// cancel is applied.
    pub(super) fn hold_canceled(&mut self, cancel: &Cancel) {
        for run in &cancel.running {
            let job = self.jobs.get(&cancel.job);
            let record = self.nodes.get(&run.worker);
            let (Some(job), Some(record), Some(wait_ms)) = (job, record, run.wait_ms) else {
                continue;
            };

            // The masters end redundant runs and reserved containers themselves, and delete them at
            // once.
            let is_plain = job.settings.redundant_run.is_none() && job.settings.port.is_none();
            let chunk = run.range.first;
            let is_canceled = cancel.range.contains(chunk)
                && job.open.contains(chunk)
                && job.tries.of(chunk).counts(run.worker, run.attempt);
            let is_held = job.has_members() || job.holders.contains_key(&chunk);
            if is_plain && is_canceled && !is_held && record.serves(job.owner) {
                let holder = Holder {
                    of: WorkerBoot {
                        worker: run.worker,
                        boot: record.boot,
                    },
                    attempt: run.attempt,
                    wait_ms,
                    request: 0,
                    since: self.stamp,
                };
                self.hold(cancel.job, chunk, holder);
            }
        }
    }

    fn hold(&mut self, id: JobId, chunk: u32, holder: Holder) {
        let job = self.jobs.get_mut(&id).expect("the caller has found it");
        job.holders.insert(chunk, holder);
        self.held.entry(holder.of).or_default().insert((id, chunk));
    }

    /// Removes a boot from the holders of these chunks, and applies the consequences.
    pub(super) fn release_all(
        &mut self,
        of: WorkerBoot,
        chunks: &[(JobId, u32)],
        why: Release,
        applied: &mut AppliedEntry<'_>,
    ) {
        let stamp = self.stamp;
        for &(id, chunk) in chunks {
            let held = self.held.get_mut(&of).expect("every holder is listed");
            held.remove(&(id, chunk));
            if held.is_empty() {
                self.held.remove(&of);
            }

            self.announce_release(id, chunk, applied);
            let changes = self
                .change(id, |job| job.release(chunk, of, why, stamp))
                .expect("a job with a holder is live");
            self.release_member_files(id);
            self.finish_changes(id, changes, applied);
        }
    }
}
