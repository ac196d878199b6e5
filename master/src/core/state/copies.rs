//! Copies of a job: different nodes run the same chunks, and their outputs are compared.
//!
//! A job has copies if it requests `redundancy`, or while it runs on nodes bought through a market agreement. The
//! original job then runs nothing itself. A chunk ends once it has ended in all copies, and takes the output that more
//! than half of them produced. The outputs of copies are hidden until the job has ended, so that a worker cannot
//! plagiarize another.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use ledger::{ComparedChunks, Ledger, Name};
use wire::event::LogEvent;
use wire::job::{Dependency, JobAdditions, JobControl, JobCopy, JobSpec};
use wire::range_map::complement;
use wire::record::NodeRecord;
use wire::result::ChunkResult;
use wire::run::Run;
use wire::{AccountId, Cause, ChunkRange, ChunkSet, ChunkState, FileId, Hash, JobId, NodeId, Role, WallTime};

use super::super::entry::submit_of;
use super::job::BillingClock;
use super::job::{JobChanges, JobPlacement};
use super::{AcceptedJob, AcceptedResult, AppliedEntry, RequestOutcome, State};

/// Maximum number of a job's chunks that testers run again.
const SAMPLE_MAX: u64 = 8;
/// Maximum number of copies of a job.
const REDUNDANCY_MAX: u32 = 100;
/// Maximum number of chunks in a job with copies. Their results stay in memory until they are compared.
pub(super) const COMPARED_MAX: u64 = 1_000_000;

/// Ledger blocks without a heartbeat after which chunks are decided without that worker.
const SILENCE_MAX: u64 = 10;

/// The outcome of a chunk in one copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CopyOutput {
    Made {
        exit_code: Option<u8>,
        signal: Option<u8>,
        cause: Cause,
        digest: Hash,
    },
    /// The chunk's workers were lost too often.
    Lost,
}

/// How a chunk ends after all copies have run it.
#[derive(Clone, Copy, Debug)]
enum Verdict {
    Accepted(AcceptedResult),
    Lost(u32),
    /// No output has a majority.
    Disputed(AcceptedResult),
    /// Every copy was canceled.
    Canceled(u32),
}

/// The owner of workers. Owners may not see each other's copies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum NodeOwner {
    /// A node that belongs to no account.
    Itself(NodeId),
    Account(Name),
}

impl AcceptedJob {
    /// The `submit_job` message of the next copy.
    fn frame_of_copy(&self, copy: JobId, seller: Option<Name>) -> Vec<u8> {
        let is_open = |after: &&Dependency| self.dependencies.jobs().any(|open| open == after.job);
        let added = JobCopy {
            original: self.job,
            original_number: self.number,
            number: self.copies.len() as u32 + 1,
            seller: seller.map(Name::account),
            after: self.settings.after.iter().filter(is_open).copied().collect(),
        };
        self.frame_with(copy, &JobAdditions { copy: Some(added), service: None })
    }

    /// The seller who runs this copy under an agreement.
    fn seller(&self) -> Option<Name> {
        self.settings.copy.as_ref()?.seller.map(Name::of)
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

    fn conclude(&mut self, verdicts: &[Verdict], stamp: WallTime) -> JobChanges {
        let mut changes = JobChanges::default();
        for verdict in verdicts {
            let (chunk, state) = match *verdict {
                Verdict::Accepted(AcceptedResult { chunk, attempt, worker, result }) => {
                    self.accept(worker, attempt, ChunkRange::one(chunk), &Run::new(chunk, [result]));
                    (chunk, if result.cause == Cause::None { ChunkState::Finished } else { ChunkState::Failed })
                }
                Verdict::Disputed(AcceptedResult { chunk, attempt, worker, result }) => {
                    let result = ChunkResult { cause: Cause::Policy, bundle: None, ..result };
                    self.accept(worker, attempt, ChunkRange::one(chunk), &Run::new(chunk, [result]));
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
    /// The original job of a copy, as long as their outputs are being compared.
    fn original(&self, copy: JobId) -> Option<&AcceptedJob> {
        let original = self.jobs.get(&self.jobs[&copy].settings.copy.as_ref()?.original)?;
        original.copies.contains(&copy).then_some(original)
    }

    /// The copy of a job that a seller runs, as long as it is being compared.
    fn copy_for(&self, job: JobId, seller: Name) -> Option<JobId> {
        self.jobs[&job].copies.iter().copied().find(|copy| self.jobs[copy].seller() == Some(seller))
    }

    /// The job number that the job's programs see. For a copy, this is the number of the original.
    pub fn number_for_programs(&self, job: &AcceptedJob) -> u64 {
        job.settings.copy.as_ref().map_or(job.number, |copy| copy.original_number)
    }

    /// Refuses a job that has too many chunks to compare, or needs more copies than there are owners of workers.
    pub(super) fn check_redundancy(&self, spec: &JobSpec, owner: AccountId) -> Result<(), RequestOutcome> {
        let Some(copies) = spec.redundancy else { return Ok(()) };
        if spec.array.count() > COMPARED_MAX {
            let detail = format!("with --redundancy, a job is limited to {COMPARED_MAX} chunks: submit several jobs");
            return Err(RequestOutcome::refused(detail));
        }
        let most = self.worker_owners(owner).len().min(REDUNDANCY_MAX as usize);
        if copies as usize > most {
            let detail = format!(
                "--redundancy {copies} needs workers of {copies} different owners, but the maximum here is {most}"
            );
            return Err(RequestOutcome::refused(detail));
        }
        Ok(())
    }

    /// The owners of the workers that may run jobs of `account`, each with its nodes.
    fn worker_owners(&self, account: AccountId) -> BTreeMap<NodeOwner, BTreeSet<NodeId>> {
        let mut owners = BTreeMap::<NodeOwner, BTreeSet<NodeId>>::new();
        let serves = |node: &&NodeRecord| node.role == Role::Worker && node.serves(account);
        for node in self.nodes.values().filter(serves) {
            owners.entry(self.node_owner(node)).or_default().insert(node.node);
        }
        owners
    }

    fn node_owner(&self, node: &NodeRecord) -> NodeOwner {
        let bound = self.ledger.as_ref().and_then(|ledger| ledger.account_of_node(node.node.0));
        let inviter = node.account.filter(|account| !account.is_operators()).map(Name::of);
        bound.or(inviter).map_or(NodeOwner::Itself(node.node), NodeOwner::Account)
    }

    /// Creates the copies of a new job that requests redundancy. No two copies run on workers of the same owner.
    pub(super) fn add_redundant_copies(&mut self, job: JobId, applied: &mut AppliedEntry<'_>) {
        let known = &self.jobs[&job];
        // Its dependencies may have failed already.
        let Some(count) = known.settings.redundancy.filter(|_| known.is_live()) else { return };
        let (count, owner) = (count as usize, known.owner);
        let mut placements = vec![JobPlacement::default(); count];
        for (position, nodes) in self.worker_owners(owner).into_values().enumerate() {
            placements[position % count].nodes.extend(nodes);
        }
        for placement in placements {
            self.add_copy(job, None, placement, None, applied);
        }
        self.report_control(job, applied);
    }

    /// Adds a new worker to the placement of one copy of each redundant job.
    pub(super) fn share_new_worker(&mut self, node: &NodeRecord, applied: &mut AppliedEntry<'_>) {
        let owner = self.node_owner(node);
        let originals = self.redundant.iter().map(|id| &self.jobs[id]);
        let mut placed = Vec::new();
        for job in originals.filter(|job| node.serves(job.owner)) {
            let copies: Vec<(JobId, &BTreeSet<NodeId>)> =
                job.copies.iter().filter_map(|id| Some((*id, &self.jobs[id].placement.as_ref()?.nodes))).collect();
            let is_same = |other: &NodeId| self.nodes.get(other).is_some_and(|known| self.node_owner(known) == owner);
            let known = copies.iter().find(|(_, nodes)| nodes.iter().any(is_same));
            let smallest = copies.iter().min_by_key(|(_, nodes)| nodes.len());
            placed.extend(known.or(smallest).filter(|(_, nodes)| !nodes.contains(&node.node)).map(|(id, _)| *id));
        }
        for copy in placed {
            let placement = self.jobs.get_mut(&copy).and_then(|job| job.placement.as_mut()).expect("found above");
            placement.nodes.insert(node.node);
            self.report_placement(copy, applied);
        }
    }

    /// Runs the jobs of active agreements on the nodes that the agreements have bought. Testers get a random sample of
    /// the chunks.
    pub(super) fn serve_agreements(&mut self, applied: &mut AppliedEntry<'_>) {
        let Some(ledger) = &self.ledger else { return };
        let mut served = BTreeMap::new();
        for (address, job, agreement) in ledger.served_agreements() {
            let workers = agreement.workers.iter().filter(|worker| !worker.is_no_show);
            let workers = workers.map(|worker| (worker.account, false));
            let accounts: Vec<(Name, bool)> =
                workers.chain(agreement.testers.iter().map(|tester| (tester.account, true))).collect();
            served.insert(JobId(job), (address, accounts));
        }
        let is_over = |job: &&JobId| {
            let known = &self.jobs[job];
            known.settings.redundancy.is_none() && !known.copies.is_empty() && !served.contains_key(job)
        };
        let over: Vec<JobId> = self.jobs_live.iter().filter(is_over).copied().collect();
        for job in over {
            self.end_copies(job, applied);
        }
        for (job, (address, accounts)) in served {
            if !self.jobs.get(&job).is_some_and(AcceptedJob::is_live) {
                let stamp = self.stamp.0;
                let ended = self.ledger.as_mut().map(|ledger| ledger.end_agreement(address, stamp).record);
                applied.journal.extend(ended.unwrap_or_default());
                continue;
            }
            let sample = self.sample(job);
            let had_copies = !self.jobs[&job].copies.is_empty();
            let silent: Vec<Name> =
                accounts.iter().map(|(account, _)| *account).filter(|it| self.is_silent(*it)).collect();
            for (account, is_tester) in accounts {
                let Some(node) = self.node_of(account) else { continue };
                let placement = JobPlacement { nodes: BTreeSet::from([node]), is_exclusive: !is_tester };
                self.add_copy(job, Some(account), placement, is_tester.then_some(&sample), applied);
            }
            if !had_copies {
                self.report_control(job, applied);
            }
            for account in silent {
                self.decide_without(job, account, applied);
            }
        }
    }

    /// True if the masters have received no heartbeat from a seller's node for a while.
    fn is_silent(&self, account: Name) -> bool {
        self.ledger.as_ref().is_some_and(|ledger| ledger.silence(account) > SILENCE_MAX)
    }

    /// Cancels chunks in the copy of a silent worker if more than half of the expected workers have already run them,
    /// so that these chunks can be decided. Otherwise the work of the other workers would be lost when the agreement
    /// ends.
    fn decide_without(&mut self, job: JobId, account: Name, applied: &mut AppliedEntry<'_>) {
        let Some(silent) = self.copy_for(job, account) else { return };
        let copies: Vec<&AcceptedJob> = self.jobs[&job].copies.iter().map(|copy| &self.jobs[copy]).collect();
        let is_decided = |chunk: &u32| {
            let has_run = |copy: &&&AcceptedJob| {
                copy.lost.contains(*chunk) || !copy.results.read(ChunkRange::one(*chunk)).is_empty()
            };
            copies.iter().filter(has_run).count() > copies.iter().filter(|copy| copy.open.contains(*chunk)).count()
        };
        let decided: ChunkSet = self.jobs[&silent].open.iter().filter(is_decided).map(ChunkRange::one).collect();
        let stamp = self.stamp;
        for range in decided.ranges() {
            // A failure in an earlier range may have ended the job and deleted its copies.
            let Ok(changes) = self.change(silent, |copy| copy.cancel(range, &[], stamp)) else { return };
            self.finish_changes(silent, changes, applied);
        }
    }

    /// The worker that provides the capacity which an account has sold.
    fn node_of(&self, account: Name) -> Option<NodeId> {
        let bound = self.ledger.as_ref()?.account(account)?.node.map(NodeId);
        let mut own = self.workers_of(|owner| Name::of(owner) == account);
        bound.filter(|node| self.nodes.contains_key(node)).or_else(|| own.next().map(|node| node.node))
    }

    /// Picks random chunks that have not ended, for testers. Workers cannot predict them, because the seed is `chain`,
    /// which only masters have.
    fn sample(&self, job: JobId) -> ChunkSet {
        let open = &self.jobs[&job].open;
        let count = u64::from(self.jobs[&job].settings.chunk_count);
        let mut sample = ChunkSet::new();
        for number in 0..SAMPLE_MAX * 8 {
            let hash = content::hash_bytes(&[&self.chain.0[..], &job.0, &number.to_le_bytes()].concat()).0;
            let random = u64::from_le_bytes(*hash.first_chunk().expect("a hash has 32 bytes"));
            // If the random chunk has ended, take the next open one.
            let chunk = open.iter_from((random % count) as u32).next().or_else(|| open.first());
            sample.insert(ChunkRange::one(chunk.expect("a live job has open chunks")));
            if sample.len() == SAMPLE_MAX.min(open.len()) {
                break;
            }
        }
        sample
    }

    /// Adds a copy, unless it exists. If a sample is given, the copy runs only those chunks.
    fn add_copy(
        &mut self,
        job: JobId,
        seller: Option<Name>,
        placement: JobPlacement,
        sample: Option<&ChunkSet>,
        applied: &mut AppliedEntry<'_>,
    ) {
        if seller.is_some_and(|seller| self.copy_for(job, seller).is_some()) {
            return;
        }
        let holder = seller.map_or(self.jobs[&job].copies.len() as u64 + 1, |seller| seller.0);
        // The first choice can be taken: anybody can predict it, and an earlier copy may have been kept.
        let mut copy = JobId(ledger::copy_id(job.0, holder));
        while self.jobs.contains_key(&copy) || self.graphs.contains_key(&copy) || self.forgotten.names(copy) {
            copy = JobId(ledger::copy_id(copy.0, holder));
        }
        let original = &self.jobs[&job];
        let (owner, control, open) = (original.owner, original.control, original.open.clone());
        let frame = original.frame_of_copy(copy, seller);
        let submit = submit_of(&frame).expect("the original was valid");
        self.add_job(&submit, owner);
        let known = self.jobs.get_mut(&copy).expect("it was just added");
        (known.placement, known.is_hidden) = (Some(placement), true);
        known.control = JobControl { is_held: false, ..control };
        let owner = self.owner_of(&self.jobs[&copy]);
        let number = self.number_for_programs(&self.jobs[&copy]);
        let accepted = Cow::Owned(frame.clone());
        applied.events.push(LogEvent::JobAccepted { number, submitted_at: self.stamp, owner, frame: accepted });
        self.report_placement(copy, applied);
        self.report_control(copy, applied);
        let run = sample.unwrap_or(&open);
        let stamp = self.stamp;
        let skipped = complement(ChunkRange::new(0, submit.chunk_count), run.ranges());
        let skip = |copy: &mut AcceptedJob| skipped.iter().map(|range| copy.cancel(*range, &[], stamp)).collect();
        let skipped: Vec<JobChanges> = self.change(copy, skip).expect("it was just added");
        skipped.into_iter().for_each(|changes| changes.events(copy, &mut applied.events));
        self.jobs.get_mut(&job).expect("found above").copies.insert(copy);
        self.wait_for_others(copy, applied);
    }

    pub(super) fn report_placement(&self, job: JobId, applied: &mut AppliedEntry<'_>) {
        applied.events.extend(placed_event(&self.jobs[&job]));
    }

    pub(super) fn report_control(&self, job: JobId, applied: &mut AppliedEntry<'_>) {
        applied.events.push(LogEvent::JobChanged { job, control: self.jobs[&job].dispatch_control() });
    }

    /// Cancels the copies of a job that continues without them. Its open chunks return to waiting.
    fn end_copies(&mut self, job: JobId, applied: &mut AppliedEntry<'_>) {
        let copies = std::mem::take(&mut self.jobs.get_mut(&job).expect("the job exists").copies);
        for copy in &copies {
            let (range, stamp) = (self.jobs[copy].range(), self.stamp);
            let changes = self.change(*copy, |copy| copy.cancel(range, &[], stamp)).expect("the copy exists");
            self.finish_changes(*copy, changes, applied);
        }
        self.forget_copies(&copies, applied);
        self.report_control(job, applied);
    }

    /// Deletes the copies of an ended job. Copies that disagreed with the majority are kept for inspection.
    pub(super) fn forget_copies(&mut self, copies: &BTreeSet<JobId>, applied: &mut AppliedEntry<'_>) {
        for copy in copies {
            self.change(*copy, |copy| copy.is_hidden = false).expect("the copy exists");
            if !self.jobs[copy].has_differed {
                // This fails, and the copy stays, if another job uses its results.
                let _ = self.forget(*copy);
            }
            if self.jobs.contains_key(copy) {
                self.report_control(*copy, applied);
            }
        }
    }

    /// Propagates ended chunks between a job and its copies. If the job is a copy, compares its ended chunks with the
    /// other copies. If it is an original, cancels its canceled and aborted chunks in all copies. Returns the other
    /// jobs that changed.
    pub(super) fn follow_copies(
        &mut self,
        job: JobId,
        changes: &JobChanges,
        applied: &mut AppliedEntry<'_>,
    ) -> Vec<(JobId, JobChanges)> {
        let [finished, failed, canceled, aborted] = changes.ended();
        if let Some(original) = self.original(job).map(|original| original.job) {
            let ended: Vec<ChunkRange> = [finished, failed, canceled, aborted].into_iter().flatten().copied().collect();
            return self.compare(original, &ended, applied).map(|changes| (original, changes)).into_iter().collect();
        }
        let stopped: Vec<ChunkRange> = canceled.iter().chain(aborted).copied().collect();
        let (copies, stamp) = (self.jobs[&job].copies.clone(), self.stamp);
        let copies = copies.into_iter().filter(|_| !stopped.is_empty());
        let mut others = Vec::new();
        for copy in copies {
            for range in &stopped {
                others.extend(self.change(copy, |copy| copy.cancel(*range, &[], stamp)).ok().map(|it| (copy, it)));
            }
        }
        others
    }

    /// Decides the chunks in `ended` that have ended in all copies.
    fn compare(&mut self, original: JobId, ended: &[ChunkRange], applied: &mut AppliedEntry<'_>) -> Option<JobChanges> {
        let job = &self.jobs[&original];
        let copies: Vec<&AcceptedJob> = job.copies.iter().map(|copy| &self.jobs[copy]).collect();
        let mut decided: ChunkSet = ended.iter().flat_map(|range| job.open.ranges_in(*range)).collect();
        for copy in &copies {
            decided.subtract(&copy.open);
        }
        if decided.is_empty() {
            return None;
        }
        let mut tally: Vec<ComparedChunks> = copies
            .iter()
            .map(|copy| ComparedChunks { account: copy.seller().unwrap_or_default(), ..Default::default() })
            .collect();
        let mut used = BTreeMap::new();
        let verdicts: Vec<Verdict> = decided
            .ranges()
            .flat_map(|range| compare_range(&copies, range, &mut tally, &mut used, self.billing_clock()))
            .collect();
        let is_file = |verdict: &Verdict| match verdict {
            Verdict::Accepted(accepted) => accepted.result.bundle.map(|bundle| bundle.file),
            Verdict::Disputed(_) | Verdict::Lost(_) | Verdict::Canceled(_) => None,
        };
        let files: BTreeSet<FileId> = verdicts.iter().filter_map(is_file).collect();
        let ids: Vec<JobId> = job.copies.iter().copied().collect();
        let (number, is_paid) = (job.number, job.payer.is_some());
        let stamp = self.stamp;
        let changes = self.change(original, |job| job.conclude(&verdicts, stamp)).expect("the job exists");
        files.into_iter().for_each(|file| self.keep_for(original, file));
        for (copy, chunks) in ids.iter().zip(&tally) {
            let known = self.jobs.get_mut(copy).expect("the copy exists");
            decided.ranges().for_each(|range| drop(known.digests.remove(range)));
            if chunks.differed > 0 && !std::mem::replace(&mut known.has_differed, true) {
                let detail = format!(
                    "outputs of job {} differ from those of the other copies of job {number} in {} chunks",
                    known.number, chunks.differed
                );
                self.admin_events.push(stamp, known.owner, detail);
            }
        }
        for (worker, cpu_us) in used.into_iter().filter(|_| is_paid) {
            self.meter(original, (worker, self.epoch.number), cpu_us, &mut applied.journal);
        }
        self.report_comparison(original, &tally, &mut applied.journal);
        Some(changes)
    }

    /// Reports to the ledger which workers agreed with the majority, if an agreement serves the job.
    fn report_comparison(&mut self, job: JobId, tally: &[ComparedChunks], journal: &mut Vec<u8>) {
        let Some(ledger) = &mut self.ledger else { return };
        let found = ledger.served_agreements().find(|(_, served, _)| *served == job.0).map(|(address, ..)| address);
        if let Some(address) = found {
            journal.extend(ledger.compare(address, tally, self.stamp.0).record);
        }
    }

    /// Ends the agreement, if any, under which an ended job ran.
    pub(super) fn end_agreement_of(ledger: &mut Ledger, job: JobId, stamp: WallTime) -> Vec<u8> {
        let found = ledger.served_agreements().find(|(_, served, _)| *served == job.0).map(|(address, ..)| address);
        found.map(|address| ledger.end_agreement(address, stamp.0).record).unwrap_or_default()
    }
}

/// The event that announces a job's placement. `None` if the job may run anywhere.
pub fn placed_event(job: &AcceptedJob) -> Option<LogEvent<'static>> {
    let JobPlacement { nodes, is_exclusive } = job.placement.as_ref()?;
    Some(LogEvent::JobPlaced { job: job.job, nodes: nodes.iter().copied().collect(), is_exclusive: *is_exclusive })
}

/// Compares chunks that have ended in all copies. Records in `tally` which copies agreed with the majority. Adds the
/// billable CPU time to `used`: the least time that any copy needed for the same output.
fn compare_range(
    copies: &[&AcceptedJob],
    range: ChunkRange,
    tally: &mut [ComparedChunks],
    used: &mut BTreeMap<NodeId, u64>,
    clock: BillingClock,
) -> Vec<Verdict> {
    let mut results: Vec<_> = copies.iter().map(|copy| copy.results.read(range).into_iter().peekable()).collect();
    let mut decide = |chunk: u32| {
        let mut outputs: Vec<(usize, CopyOutput, Option<AcceptedResult>)> = Vec::new();
        for (position, (copy, results)) in copies.iter().zip(&mut results).enumerate() {
            let result = results.next_if(|accepted| accepted.chunk == chunk);
            if let Some(AcceptedResult { result: ChunkResult { exit_code, signal, cause, .. }, .. }) = result {
                let digest = copy.digests.with(chunk).map_or(Hash::NIL, |(_, digest)| digest);
                outputs.push((position, CopyOutput::Made { exit_code, signal, cause, digest }, result));
            } else if copy.lost.contains(chunk) {
                outputs.push((position, CopyOutput::Lost, None));
            }
        }
        let made: Vec<CopyOutput> = outputs.iter().map(|(_, output, _)| *output).collect();
        let Some(right) = ledger::majority(&made) else {
            let any = outputs.iter().find_map(|(.., result)| *result);
            return any.map_or(Verdict::Canceled(chunk), Verdict::Disputed);
        };
        let agreed = || outputs.iter().filter(|(_, output, _)| output == right);
        let times = agreed()
            .filter_map(|(position, _, result)| Some(copies[*position].claimed_time(&result.as_ref()?.result, clock)));
        let time = times.min().unwrap_or(0);
        for (position, output, result) in &outputs {
            let chunks = &mut tally[*position];
            if output == right {
                chunks.agreed += 1;
                if let Some(made) = result.filter(|made| made.result.cause == Cause::None) {
                    *used.entry(made.worker).or_default() += time;
                }
            } else {
                chunks.differed += 1;
            }
        }
        let result = agreed().find_map(|(.., result)| *result);
        result.map_or(Verdict::Lost(chunk), Verdict::Accepted)
    };
    range.chunks().map(&mut decide).collect()
}
