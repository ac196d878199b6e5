//! Runs the checks of agreements: one short job on each bought worker and each tester.
//!
//! The jobs belong to the operators, so that neither the buyer nor a seller can change or read
//! them.

use std::borrow::Cow;
use std::collections::BTreeSet;

use ledger::{AgreementCheck, CheckResult};
use wire::event::LogEvent;
use wire::job::{JobAdditions, JobBody, JobSpec, RedundantRun};
use wire::{AccountId, Cause, ChunkRange, FixedPart, Hash, JobId, NodeId, Record, SubmitJob};

use super::super::entry::submit_of;
use super::{AppliedEntry, JobPlacement, State};

/// The time limit of a check, in milliseconds.
const TIME_LIMIT_MS: u64 = 20_000;

impl State {
    /// Starts the jobs of new checks, reports their results, and deletes the jobs of ended checks.
    pub(super) fn serve_checks(&mut self, applied: &mut AppliedEntry<'_>) {
        let Some(ledger) = &self.ledger else { return };
        let mut needed = BTreeSet::new();
        for (address, check, nodes) in ledger.running_checks().collect::<Vec<_>>() {
            let jobs: Vec<JobId> = nodes
                .iter()
                .map(|node| job_of(&check, NodeId(*node)))
                .collect();
            for (job, node) in jobs.iter().zip(&nodes) {
                if self.known_job(*job, &[]).is_none() {
                    self.start_check(*job, &check, NodeId(*node), applied);
                }
            }

            let results: Vec<_> = nodes
                .iter()
                .zip(&jobs)
                .map(|(node, job)| (*node, self.check_result(*job)))
                .collect();
            let record = self
                .ledger
                .as_mut()
                .expect("it has checks")
                .end_check(address, &results, self.stamp.0)
                .record;
            if record.is_empty() {
                needed.extend(jobs);
            }
            applied.journal.extend(record);
        }

        for job in self
            .checks
            .extract_if(.., |job| !needed.contains(job))
            .collect::<Vec<_>>()
        {
            self.cancel_whole(job, applied);
            self.change(job, |job| job.is_hidden = false)
                .expect("a check is hidden until now");
            // Deleting the job fails only if another job of an operator uses its results.
            let _ = self.forget(job);
        }
    }

    fn start_check(
        &mut self,
        id: JobId,
        check: &AgreementCheck,
        node: NodeId,
        applied: &mut AppliedEntry<'_>,
    ) {
        let mut spec = JobSpec::of_command(
            self.ledger
                .as_ref()
                .expect("it has checks")
                .check_command_line(),
        );
        spec.name = b"check".to_vec();
        spec.command.environment.insert(
            b"CHECK_SEED".to_vec(),
            ledger::text::hex(&check.seed).into_bytes(),
        );
        spec.limits.time_limit_ms = Some(TIME_LIMIT_MS);
        spec.limits.grace_ms = 1_000;
        spec.start.is_urgent = true;

        let original = JobId(*check.seed.first_chunk().expect("a hash has 32 bytes"));
        let redundant_run = RedundantRun {
            original,
            original_number: 0,
            number: 1,
            seller: None,
            after: Vec::new(),
            is_check: true,
        };
        let additions = JobAdditions {
            redundant_run: Some(redundant_run),
            service: None,
        }
        .to_record();
        let body = JobBody {
            program: b"",
            inputs: &[],
            spec: &spec.to_record(),
            additions: &additions,
        }
        .to_bytes();
        let frame = SubmitJob {
            job_uuid: id,
            chunk_count: 1,
            ..SubmitJob::DEFAULT
        }
        .frame(NodeId::NIL, &body);

        // A command that is not a valid job produces no result on any node, so the check has no
        // effect.
        let Ok(submit) = submit_of(&frame) else {
            return;
        };
        let number = self.add_job(&submit, AccountId::First);
        let job = self.jobs.get_mut(&id).expect("it was just added");
        job.is_hidden = true;
        // A tester's own work must not keep the check waiting.
        job.placement = Some(JobPlacement {
            is_exclusive: true,
            ..JobPlacement::on(node)
        });
        self.checks.insert(id);
        self.keep_unmapped(id);

        let owner = self.owner_of(&self.jobs[&id]);
        let frame = Cow::Owned(frame.clone());
        applied.events.push(LogEvent::JobAccepted {
            number,
            owner,
            frame,
        });
        self.report_placement(id, applied);
    }

    fn check_result(&self, id: JobId) -> CheckResult {
        let Some(job) = self.jobs.get(&id).filter(|_| self.checks.contains(&id)) else {
            return CheckResult::Missing;
        };
        match job
            .results
            .read(ChunkRange::one(0))
            .first()
            .map(|accepted| accepted.result.cause)
        {
            Some(Cause::None) => CheckResult::Output(
                job.digests
                    .with(0)
                    .map_or(Hash::NIL, |(_, digest)| digest)
                    .0,
            ),
            Some(_) => CheckResult::Failed,
            None => CheckResult::Missing,
        }
    }
}

/// The uuid of the job that runs a check on a node.
fn job_of(check: &AgreementCheck, node: NodeId) -> JobId {
    let hash = content::hash_bytes(&[&check.seed[..], &node.0].concat());
    JobId(ledger::redundant_run_id(
        *hash.0.first_chunk().expect("a hash has 32 bytes"),
        0,
    ))
}
