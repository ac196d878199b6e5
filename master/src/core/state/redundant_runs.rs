//! Redundant runs of a job: different nodes run the same chunks, and their outputs are compared.
//!
//! A job has redundant runs if it requests `redundancy`, or while it runs on nodes rented through a
//! market agreement. Each redundant run is a job of its own, and the original job then runs nothing
//! itself. A chunk is decided when more than half of the requested runs have produced the same
//! output, and it is then canceled in the other runs. Without a majority, the chunk runs once more
//! on a worker of another owner, or else it fails. The outputs of redundant runs are hidden until
//! the job has ended, so that a worker cannot plagiarize another.
//!
//! Comparing never changes pay. Under an agreement, a wrong output costs its seller reputation.

mod comparison;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use ledger::{Ledger, Name};
use node::core::range_map::complement;
use wire::event::LogEvent;
use wire::job::{Dependency, JobAdditions, JobControl, JobSpec, RedundantRun};
use wire::record::NodeRecord;
use wire::run::Run;
use wire::{AccountId, ChunkRange, ChunkSet, JobId, NodeId, Role, WallTime};

use super::super::entry::submit_of;
use super::job::{JobChanges, JobPlacement};
use super::paid_jobs::protocol_of;
use super::{AcceptedJob, AppliedEntry, RequestOutcome, State};

/// Maximum number of redundant runs that a job may request. The same limit applies to the runs that
/// are added for chunks without a majority.
const REDUNDANCY_MAX: u32 = 100;
/// Maximum number of chunks in a job with redundant runs. Their results stay in memory until they
/// are compared.
pub(super) const COMPARED_MAX: u64 = 1_000_000;

/// The owner of workers. Owners may not see each other's redundant runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum NodeOwner {
    /// A node that belongs to no account.
    Itself(NodeId),
    Account(AccountId),
}

impl AcceptedJob {
    /// The `submit_job` message of the next redundant run.
    fn frame_of_redundant_run(&self, redundant_run: JobId, seller: Option<Name>) -> Vec<u8> {
        let is_open = |after: &&Dependency| self.dependencies.jobs().any(|open| open == after.job);
        let added = RedundantRun {
            original: self.job,
            original_number: self.number,
            number: self.redundant_runs.len() as u32 + 1,
            seller: seller.map(Name::account),
            after: self
                .settings
                .after
                .iter()
                .filter(is_open)
                .copied()
                .collect(),
            is_check: false,
        };
        self.frame_with(
            redundant_run,
            &JobAdditions {
                redundant_run: Some(added),
                service: None,
            },
        )
    }

    /// The seller who runs this redundant run under an agreement.
    fn seller(&self) -> Option<Name> {
        self.settings.redundant_run.as_ref()?.seller.map(Name::of)
    }

    /// Keeps the digests of new results until they are compared.
    pub(super) fn keep_digests(&mut self, runs: &[Run]) {
        for run in runs {
            for open in self.open_in(run.range()) {
                for (part, result) in run.within(open) {
                    self.digests.remove(part);
                    if let Some(bundle) = result.bundle.filter(|bundle| !bundle.digest.is_nil()) {
                        self.digests.insert(part, bundle.digest);
                    }
                }
            }
        }
    }
}

impl State {
    /// The original job of a redundant run, as long as their outputs are being compared.
    fn original(&self, redundant_run: JobId) -> Option<&AcceptedJob> {
        let original = self.jobs.get(
            &self.jobs[&redundant_run]
                .settings
                .redundant_run
                .as_ref()?
                .original,
        )?;
        original
            .redundant_runs
            .contains(&redundant_run)
            .then_some(original)
    }

    /// The redundant run of a job that a seller runs, as long as it is being compared.
    fn redundant_run_for(&self, job: JobId, seller: Name) -> Option<JobId> {
        self.jobs[&job]
            .redundant_runs
            .iter()
            .copied()
            .find(|redundant_run| self.jobs[redundant_run].seller() == Some(seller))
    }

    /// The job number that the job's programs see. For a redundant run, this is the number of the
    /// original.
    pub fn number_for_programs(&self, job: &AcceptedJob) -> u64 {
        job.settings
            .redundant_run
            .as_ref()
            .map_or(job.number, |redundant_run| redundant_run.original_number)
    }

    /// Refuses a job that has too many chunks to compare, or needs more redundant runs than there
    /// are owners of workers.
    pub(super) fn check_redundancy(
        &self,
        spec: &JobSpec,
        owner: AccountId,
    ) -> Result<(), RequestOutcome> {
        let Some(redundant_runs) = spec.redundancy else {
            return Ok(());
        };
        if spec.array.count() > COMPARED_MAX {
            let detail = format!(
                "with --redundancy, a job is limited to {COMPARED_MAX} chunks: submit several jobs"
            );
            return Err(RequestOutcome::refused(detail));
        }

        let protocol = protocol_of(self.payer(spec)?, spec);
        let most = self
            .worker_owners(owner, &self.admitted_for(protocol))
            .len()
            .min(REDUNDANCY_MAX as usize);
        if redundant_runs as usize > most {
            let detail = format!(
                "--redundancy {redundant_runs} needs workers of {redundant_runs} different owners, but the maximum here is {most}"
            );
            return Err(RequestOutcome::refused(detail));
        }
        Ok(())
    }

    /// The owners of the workers that serve `account` or are admitted, each with its nodes.
    fn worker_owners(
        &self,
        account: AccountId,
        admitted: &BTreeMap<NodeId, u64>,
    ) -> BTreeMap<NodeOwner, BTreeSet<NodeId>> {
        let mut owners = BTreeMap::<NodeOwner, BTreeSet<NodeId>>::new();
        let serves = |node: &&NodeRecord| {
            node.role == Role::Worker && node.serves(account) || admitted.contains_key(&node.node)
        };
        for node in self.nodes.values().filter(serves) {
            owners
                .entry(self.node_owner(node.node))
                .or_default()
                .insert(node.node);
        }
        owners
    }

    fn node_owner(&self, node: NodeId) -> NodeOwner {
        self.owner_of_node(node)
            .map_or(NodeOwner::Itself(node), NodeOwner::Account)
    }

    /// Creates the redundant runs of a new job.
    pub(super) fn add_redundant_runs(&mut self, job: JobId, applied: &mut AppliedEntry<'_>) {
        let known = self.jobs.get_mut(&job).expect("the job exists");
        // The job's dependencies may have failed already.
        let Some(count) = known.settings.redundancy.filter(|_| known.is_live()) else {
            return;
        };

        known.requested_redundancy = count;
        for _ in 0..count {
            self.add_redundant_run(job, None, JobPlacement::default(), None, applied);
        }
        self.place_redundant_runs(job, applied);
        self.report_control(job, applied);
    }

    /// Divides the allowed workers among the redundant runs of a job, so that no two runs use
    /// workers of the same owner. An owner stays assigned to the same run. Runs that were added
    /// later get no new workers.
    pub(super) fn place_redundant_runs(&mut self, id: JobId, applied: &mut AppliedEntry<'_>) {
        let job = &self.jobs[&id];
        let admitted = self.admitted_hosts(job);
        let mut placed: Vec<(&AcceptedJob, BTreeSet<NodeId>)> = job
            .redundant_runs
            .iter()
            .map(|redundant_run| (&self.jobs[redundant_run], BTreeSet::new()))
            .collect();
        placed.sort_by_key(|(redundant_run, _)| redundant_run.number);
        let requested = placed.len().min(job.requested_redundancy as usize);
        let before =
            |redundant_run: &AcceptedJob| redundant_run.placement.clone().unwrap_or_default();

        let mut redundant_run_of = BTreeMap::new();
        for (position, (redundant_run, nodes)) in placed.iter_mut().enumerate() {
            let JobPlacement {
                nodes: known,
                admitted: was_admitted,
                dismissed,
                ..
            } = before(redundant_run);
            if position < requested {
                redundant_run_of.extend(
                    known
                        .iter()
                        .chain(&dismissed)
                        .map(|node| (self.node_owner(*node), position)),
                );
            }
            nodes.extend(
                known
                    .into_iter()
                    .filter(|node| !was_admitted.contains_key(node) || admitted.contains_key(node)),
            );
        }

        for (owner, nodes) in self.worker_owners(job.owner, &admitted) {
            let smallest = (0..requested).min_by_key(|position| placed[*position].1.len());
            if let Some(position) = redundant_run_of.get(&owner).copied().or(smallest) {
                placed[position].1.extend(nodes);
            }
        }

        let live = placed
            .into_iter()
            .filter(|(redundant_run, _)| redundant_run.is_live());
        for (redundant_run, nodes) in live
            .map(|(redundant_run, nodes)| (redundant_run.job, nodes))
            .collect::<Vec<_>>()
        {
            self.place(redundant_run, nodes, &admitted, applied);
        }
    }

    /// Runs the checks of agreements, and then their jobs on the nodes that they have rented.
    pub(super) fn serve_agreements(&mut self, applied: &mut AppliedEntry<'_>) {
        self.serve_checks(applied);
        let Some(ledger) = &self.ledger else { return };
        let served = ledger
            .served_agreements()
            .map(|(address, job, agreement)| (JobId(job), (address, agreement.clone())));
        let served: BTreeMap<_, _> = served.collect();

        let is_over = |job: &&JobId| {
            let known = &self.jobs[job];
            known.settings.redundancy.is_none()
                && !known.redundant_runs.is_empty()
                && !served.contains_key(job)
        };
        let over: Vec<JobId> = self.jobs_live.iter().filter(is_over).copied().collect();
        for job in over {
            self.end_redundant_runs(job, applied);
        }

        for (job, (address, agreement)) in served {
            let Some(known) = self
                .jobs
                .get_mut(&job)
                .filter(|known| !known.open.is_empty())
            else {
                let stamp = self.stamp.0;
                let ended = self
                    .ledger
                    .as_mut()
                    .map(|ledger| ledger.end_agreement(address, stamp).record);
                applied.journal.extend(ended.unwrap_or_default());
                continue;
            };

            if known.redundant_runs.is_empty() {
                known.requested_redundancy = agreement.redundancy;
                for worker in agreement.serving() {
                    let placement = JobPlacement {
                        is_exclusive: true,
                        ..JobPlacement::on(NodeId(worker.node))
                    };
                    self.add_redundant_run(job, Some(worker.account), placement, None, applied);
                }
                self.report_control(job, applied);
            }

            for worker in agreement.workers.iter().filter(|worker| worker.has_left) {
                if let Some(redundant_run) = self.redundant_run_for(job, worker.account) {
                    self.cancel_whole(redundant_run, applied);
                }
            }
        }
    }

    /// Adds a redundant run for the chunks in `only`, or else for all open chunks.
    fn add_redundant_run(
        &mut self,
        job: JobId,
        seller: Option<Name>,
        placement: JobPlacement,
        only: Option<&ChunkSet>,
        applied: &mut AppliedEntry<'_>,
    ) {
        let holder = seller.map_or(self.jobs[&job].redundant_runs.len() as u64 + 1, |seller| {
            seller.0
        });
        // The first choice of uuid may be taken: anybody can predict it, and an earlier redundant
        // run may have been kept.
        let mut redundant_run = JobId(ledger::redundant_run_id(job.0, holder));
        while self.jobs.contains_key(&redundant_run)
            || self.graphs.contains_key(&redundant_run)
            || self.forgotten.names(redundant_run)
        {
            redundant_run = JobId(ledger::redundant_run_id(redundant_run.0, holder));
        }

        let original = &self.jobs[&job];
        let owner = original.owner;
        let control = original.control;
        let open = original.open.clone();
        let pinned_owner = original.pinned_owner.clone();
        let frame = original.frame_of_redundant_run(redundant_run, seller);
        let submit = submit_of(&frame).expect("the original was valid");
        self.add_job(&submit, owner);

        let known = self
            .jobs
            .get_mut(&redundant_run)
            .expect("it was just added");
        known.placement = Some(placement);
        known.pinned_owner = pinned_owner;
        known.is_hidden = true;
        known.control = JobControl {
            is_held: false,
            ..control
        };

        let owner = self.owner_of(&self.jobs[&redundant_run]);
        let number = self.number_for_programs(&self.jobs[&redundant_run]);
        let accepted = Cow::Owned(frame.clone());
        applied.events.push(LogEvent::JobAccepted {
            number,
            owner,
            frame: accepted,
        });
        self.report_placement(redundant_run, applied);
        self.report_control(redundant_run, applied);

        let run = only.unwrap_or(&open);
        let stamp = self.stamp;
        let skipped = complement(ChunkRange::new(0, submit.chunk_count), run.ranges());
        let skip = |redundant_run: &mut AcceptedJob| {
            skipped
                .iter()
                .map(|range| redundant_run.cancel(*range, &[], stamp))
                .collect()
        };
        let skipped: Vec<JobChanges> = self.change(redundant_run, skip).expect("it was just added");
        for changes in skipped {
            changes.events(redundant_run, &mut applied.events);
        }

        self.jobs
            .get_mut(&job)
            .expect("found above")
            .redundant_runs
            .insert(redundant_run);
        self.wait_for_others(redundant_run, applied);
    }

    pub(super) fn report_placement(&self, job: JobId, applied: &mut AppliedEntry<'_>) {
        applied.events.extend(placed_event(&self.jobs[&job]));
    }

    pub(super) fn report_control(&self, job: JobId, applied: &mut AppliedEntry<'_>) {
        applied.events.push(LogEvent::JobChanged {
            job,
            control: self.jobs[&job].dispatch_control(),
        });
    }

    /// Cancels the redundant runs of a job that continues without them. Its open chunks return to
    /// waiting.
    fn end_redundant_runs(&mut self, job: JobId, applied: &mut AppliedEntry<'_>) {
        let redundant_runs = std::mem::take(
            &mut self
                .jobs
                .get_mut(&job)
                .expect("the job exists")
                .redundant_runs,
        );
        for redundant_run in &redundant_runs {
            self.cancel_whole(*redundant_run, applied);
        }
        self.forget_redundant_runs(job, &redundant_runs, applied);
        self.report_control(job, applied);
    }

    /// Deletes the redundant runs of an ended job. Redundant runs that disagreed with the majority
    /// are kept for inspection.
    pub(super) fn forget_redundant_runs(
        &mut self,
        job: JobId,
        redundant_runs: &BTreeSet<JobId>,
        applied: &mut AppliedEntry<'_>,
    ) {
        self.report_wrong_sellers(job, redundant_runs, applied);

        for redundant_run in redundant_runs {
            self.change(*redundant_run, |redundant_run| {
                redundant_run.is_hidden = false
            })
            .expect("the redundant run exists");
            if !self.jobs[redundant_run].has_differed {
                // This fails, and the redundant run is kept, if another job uses its results.
                let _ = self.forget(*redundant_run);
            }

            if let Some(number) = self.jobs.get(redundant_run).map(|kept| kept.number) {
                self.jobs
                    .get_mut(&job)
                    .expect("the job exists")
                    .kept_redundant_runs
                    .push(number);
                self.report_control(*redundant_run, applied);
            }
        }
    }

    /// Reports to the ledger the sellers whose redundant runs had wrong outputs. Called after the
    /// comparison has ended.
    fn report_wrong_sellers(
        &mut self,
        job: JobId,
        redundant_runs: &BTreeSet<JobId>,
        applied: &mut AppliedEntry<'_>,
    ) {
        let Some(ledger) = &mut self.ledger else {
            return;
        };
        let original = &self.jobs[&job];
        let redundant_runs = redundant_runs
            .iter()
            .map(|redundant_run| &self.jobs[redundant_run]);

        // With a nondeterministic program, every redundant run is outvoted sooner or later.
        let agreeing = redundant_runs
            .clone()
            .filter(|redundant_run| !redundant_run.has_differed)
            .count();
        if agreeing * 2 <= original.requested_redundancy as usize {
            return;
        }

        let owner = if original.owner.is_first() {
            ledger.cluster_account()
        } else {
            Name::of(original.owner)
        };
        let wrong = redundant_runs.filter(|redundant_run| redundant_run.wrong_chunk.is_some());
        for seller in wrong.filter_map(AcceptedJob::seller) {
            // The ledger revises a verdict, so the agreement is settled first.
            let settled = Self::end_agreement_of(ledger, job, self.stamp);
            applied.journal.extend(settled);

            let judged = ledger.judge_wrong_output(job.0, owner, seller, self.stamp.0);
            applied.journal.extend(judged.record);
        }
    }

    /// Propagates ended chunks between a job and its redundant runs. For a redundant run, compares
    /// its ended chunks with the other runs. For an original job, cancels its ended chunks in all
    /// its redundant runs. Returns the other jobs that changed.
    pub(super) fn follow_redundant_runs(
        &mut self,
        job: JobId,
        changes: &JobChanges,
        applied: &mut AppliedEntry<'_>,
    ) -> Vec<(JobId, JobChanges)> {
        let ended: Vec<ChunkRange> = changes.ended().iter().flatten().copied().collect();
        if let Some(original) = self.original(job).map(|original| original.job) {
            return self
                .compare(original, &ended, applied)
                .map(|changes| (original, changes))
                .into_iter()
                .collect();
        }

        let redundant_runs = self.jobs[&job].redundant_runs.clone();
        let stamp = self.stamp;

        let mut others = Vec::new();
        for redundant_run in redundant_runs {
            for range in &ended {
                let changes = self
                    .change(redundant_run, |redundant_run| {
                        redundant_run.cancel(*range, &[], stamp)
                    })
                    .ok();
                others.extend(
                    changes
                        .filter(|changes| changes.changed > 0)
                        .map(|changes| (redundant_run, changes)),
                );
            }
        }
        others
    }

    /// Ends the agreement, if any, under which an ended job ran.
    pub(super) fn end_agreement_of(ledger: &mut Ledger, job: JobId, stamp: WallTime) -> Vec<u8> {
        let found = ledger
            .served_agreements()
            .find(|(_, served, _)| *served == job.0)
            .map(|(address, ..)| address);
        found
            .map(|address| ledger.end_agreement(address, stamp.0).record)
            .unwrap_or_default()
    }
}

/// The event that announces a job's placement. `None` if the job may run anywhere.
pub fn placed_event(job: &AcceptedJob) -> Option<LogEvent<'static>> {
    let JobPlacement {
        nodes,
        is_exclusive,
        admitted,
        ..
    } = job.placement.clone()?;
    let nodes = nodes.into_iter().collect();
    let admitted = admitted.into_iter().collect();
    Some(LogEvent::JobPlaced {
        job: job.job,
        nodes,
        is_exclusive,
        admitted,
    })
}
