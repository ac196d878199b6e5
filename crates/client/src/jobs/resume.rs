//! Submits jobs that take over the finished chunks of earlier jobs, so that only the remaining
//! chunks run.
//!
//! Such a job is submitted held, adopts the earlier results, and is then released. If the client
//! stops in between, the job stays held: it never runs with only some of the results.

use std::collections::BTreeMap;

use content::segment::Segment;
use wire::change::JobStep;
use wire::limit::RESULTS_MAX;
use wire::record::{ChunkRecord, JobRecord, KeptResults};
use wire::{AdoptResults, ArraySpec, ChunkRange, ChunkSet, ChunkState, FixedPart};

use crate::{ClientError, Connection, GraphDraft, JobDraft, Resumption, Submitted, array_text};

/// The records to adopt, by the number of the job that has computed them and by their new index.
type KeptRecords = BTreeMap<u64, BTreeMap<u32, ChunkRecord>>;

/// Why a job cannot take over the results of an earlier one.
#[derive(Debug, thiserror::Error)]
pub enum NotResumable {
    #[error(
        "it has not ended. Wait for it (zg job wait {number}), or stop it: zg job cancel {number}"
    )]
    NotEnded { number: u64 },
    #[error("it belongs to another account")]
    OtherOwner,
    #[error("a job with --redundancy cannot reuse earlier results")]
    Redundant,
    #[error("it has chunks {}, not {}", array_text(.earlier), array_text(.new))]
    OtherChunks { earlier: ArraySpec, new: ArraySpec },
}

impl Connection {
    /// Checks whether `draft` can take over the results of `earlier`. If it cannot, the inner error
    /// is the reason.
    pub fn can_resume(
        &mut self,
        earlier: &JobRecord,
        draft: &JobDraft,
    ) -> Result<Result<(), NotResumable>, ClientError> {
        let number = earlier.number;
        Ok(if !earlier.state.is_terminal() {
            Err(NotResumable::NotEnded { number })
        } else if draft.spec.rerun_of != Some(earlier.job) && earlier.owner != self.own_account()? {
            Err(NotResumable::OtherOwner)
        } else if draft.spec.redundancy.is_some() {
            Err(NotResumable::Redundant)
        } else if earlier.array.parts != draft.spec.array.parts {
            Err(NotResumable::OtherChunks {
                earlier: earlier.array.clone(),
                new: draft.spec.array.clone(),
            })
        } else {
            Ok(())
        })
    }

    pub(crate) fn submit_resumed(&mut self, draft: &GraphDraft) -> Result<Submitted, ClientError> {
        let is_resumed =
            |job: &JobDraft| draft.resumed.iter().any(|resumed| resumed.job == job.job);
        let mut held = draft.clone();
        for job in held.jobs.iter_mut().filter(|job| is_resumed(job)) {
            job.spec.start.is_held = true;
        }
        let submitted = self.submit_jobs(&held)?;

        if let Err(error) = draft
            .resumed
            .iter()
            .try_for_each(|resumed| self.adopt(resumed))
        {
            self.ignore_signals();
            let all: Vec<_> = draft
                .jobs
                .iter()
                .rev()
                .map(|job| (job.job, ChunkRange::new(0, u32::MAX)))
                .collect();
            // Ignore errors from the cleanup, so that the original error is reported.
            let _ = self.cancel_each(&all);
            return Err(error);
        }

        for job in draft
            .jobs
            .iter()
            .filter(|job| is_resumed(job) && !job.spec.start.is_held)
        {
            self.change_job(job.job, JobStep::Release)?;
        }
        Ok(submitted)
    }

    fn adopt(&mut self, resumed: &Resumption) -> Result<(), ClientError> {
        let earlier = &resumed.earlier;
        let origins = self.study_record(earlier)?.origins;

        let mut next = 0;
        let mut skipped = ChunkSet::new();
        let mut kept = KeptRecords::new();
        while u64::from(next) < earlier.counts.total() {
            let records = self.chunks_from(earlier.job, next, RESULTS_MAX as u32)?;
            let missing = || {
                ClientError::Protocol(format!(
                    "job {} has no record of chunk {next}",
                    earlier.number
                ))
            };
            next = records.last().ok_or_else(missing)?.chunk + 1;

            for record in records {
                let index = record.chunk;
                if record.state != ChunkState::Finished {
                    if resumed
                        .only
                        .as_ref()
                        .is_some_and(|only| !only.contains(index))
                    {
                        skipped.insert(ChunkRange::one(index));
                    }
                    continue;
                }

                let moved = resumed.moved.as_ref();
                if let Some(&chunk) = moved.map_or(Some(&index), |moved| moved.get(&index)) {
                    let origin = KeptResults::origin_of(&origins, index).unwrap_or(earlier.number);
                    let of_origin = kept.entry(origin).or_default();
                    of_origin.insert(chunk, ChunkRecord { chunk, ..record });
                }
            }

            // Only moved records have to be collected, to be sent in their new order.
            if resumed.moved.is_none() {
                self.send_kept(resumed, std::mem::take(&mut kept))?;
            }
        }
        self.send_kept(resumed, kept)?;

        let skipped: Vec<_> = skipped.ranges().map(|range| (resumed.job, range)).collect();
        self.cancel_each(&skipped).map(drop)
    }

    /// Each request covers a range of adjacent chunks. Unfinished chunks in the range are ignored.
    fn send_kept(&mut self, resumed: &Resumption, kept: KeptRecords) -> Result<(), ClientError> {
        for (origin, mut waiting) in kept {
            while let Some((&first, _)) = waiting.first_key_value() {
                let rest = waiting.split_off(&first.saturating_add(RESULTS_MAX as u32));
                let page = std::mem::replace(&mut waiting, rest);
                let (&last, sample) = page.last_key_value().expect("it has the first");

                let filler = |chunk| ChunkRecord {
                    chunk,
                    state: ChunkState::Canceled,
                    result: None,
                    ..sample.clone()
                };
                let records = (first..=last)
                    .map(|chunk| page.get(&chunk).cloned().unwrap_or_else(|| filler(chunk)));
                self.send_records(resumed, origin, records.collect())?;
            }
        }
        Ok(())
    }

    fn send_records(
        &mut self,
        resumed: &Resumption,
        origin: u64,
        records: Vec<ChunkRecord>,
    ) -> Result<(), ClientError> {
        let sender = self.cluster.node;
        let job = resumed.earlier.job;
        let body = Segment { job, records }.encode();

        self.commit(|request| {
            let fixed = AdoptResults {
                request,
                job_uuid: resumed.job,
                origin,
                ..AdoptResults::DEFAULT
            };
            fixed.frame(sender, &body)
        })?;
        Ok(())
    }
}
