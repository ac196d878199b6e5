//! The replicated state, and how log entries change it.
//!
//! `State::apply` is a pure function of the state and an entry's bytes. It accepts any bytes. Masters that applied the
//! same entries hold the same state, so time comes only from the entries' stamps.

pub mod access;
mod access_change;
mod admin_events;
mod adoption;
mod allocators;
mod archive;
mod canceled;
mod checks;
mod consistency;
mod copies;
mod definitions;
mod directory;
mod file_use;
mod files;
mod forget;
mod graphs;
mod identity;
mod job;
mod job_settings;
mod journal;
#[cfg(test)]
mod layout_tests;
mod leaps;
mod ledger;
mod limits;
mod masters;
mod meter;
mod node_index;
mod nodes;
mod outcome;
mod paid;
mod projects;
mod restore;
mod results;
mod reuse;
mod secrets;
mod services;
mod serving;
mod snapshot;
mod submit;
mod timed_job;
mod tries;
mod unknown;
mod usage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ::ledger::ProtocolKey;
use wire::event::{JobOwner, LogEvent};
use wire::quota::Quotas;
use wire::record::{ChunkItem, NodeRecord, Totals};
use wire::run::Alike;
use wire::{
    AccountId, Audience, ChunkRange, ClientKey, FileClass, FileId, Hash, JobId, Lost, NodeId,
    StatusState, WallTime, log,
};

use wire::change::Sharing;

use super::entry::{
    ArchivedDefinition, ArchivedSegment, Cancel, EpochGrant, JobChange, JobShare, LogRequest,
    ResultBatch, split_account,
};

pub use admin_events::{AdminEvents, describe};
pub use canceled::CanceledRun;
pub use copies::placed_event;
use definitions::Definitions;
pub use directory::{AccountDirectory, Caller, gateway_account};
pub use files::{FileTable, TrackedFile};
use forget::DeletedJobs;
pub use graphs::JobGraph;
pub use job::{AcceptedJob, JobPlacement, event_ranges};
use job::{BillingClock, ChunkHolder, EndedChunks, JobChanges};
pub use job_settings::JobSettings;
use limits::JobTallies;
use node_index::NodeIndex;
use outcome::Changed;
pub use outcome::{AppliedEntry, Epoch, Membership, RequestOutcome};
pub use restore::UsedNumbers;
pub use results::AcceptedResult;
use secrets::SecretTable;
use timed_job::TimedJob;
pub use tries::Tries;
pub use usage::{UsageKey, day_of};

/// Maximum number of accounts with which a job can be shared.
const SHARES_MAX: usize = 100;

/// Everything that all masters agree on.
///
/// A snapshot is the record of this struct. The fields that it ignores are derived when it is loaded (`snapshot.rs`).
#[derive(Clone, PartialEq, Debug, Default, bilrost::Message)]
#[bilrost(default_per_field)]
pub struct State {
    /// Index of the last applied entry.
    #[bilrost(1)]
    pub index: u64,
    /// Hash chain over all entries, outcomes and events. Two masters whose chains are equal hold equal states.
    #[bilrost(2)]
    pub chain: Hash,
    /// Stamp of the newest entry. It never decreases.
    #[bilrost(3)]
    pub stamp: WallTime,
    /// The latest value at which `stamp` stood still, because the masters' clocks were set back.
    #[bilrost(4)]
    pub(crate) stalled_at: WallTime,
    #[bilrost(5)]
    pub epoch: Epoch,
    // Number 6 is retired.
    /// Identifies the group of masters. Derived from the uuids of its founders; 0 while this master waits to join a
    /// group.
    #[bilrost(7)]
    pub group: u64,
    #[bilrost(8)]
    pub members: BTreeMap<NodeId, Membership>,
    /// Removed masters and the index of the entry that removed them. They can never be added again.
    #[bilrost(9)]
    pub removed: BTreeMap<NodeId, u64>,
    /// Version of the node list that `node_welcome` contains: masters, load balancers and storage nodes.
    #[bilrost(10)]
    pub nodes_version: u64,
    /// Version of the keys that `node_welcome` contains. Workers get none.
    #[bilrost(23)]
    pub keys_version: u64,
    #[bilrost(11)]
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    #[bilrost(ignore)]
    pub(crate) node_index: NodeIndex,
    #[bilrost(22)]
    pub quotas: Quotas,
    #[bilrost(ignore)]
    pub(crate) tallies: JobTallies,
    #[bilrost(12)]
    pub directory: AccountDirectory,
    #[bilrost(13)]
    pub admin_events: AdminEvents,
    #[bilrost(24)]
    pub secrets: SecretTable,
    #[bilrost(14)]
    pub files: FileTable,
    #[bilrost(15)]
    pub jobs: BTreeMap<JobId, AcceptedJob>,
    /// Jobs and graphs.
    #[bilrost(ignore)]
    pub jobs_by_number: BTreeMap<u64, JobId>,
    #[bilrost(16)]
    pub graphs: BTreeMap<JobId, JobGraph>,
    #[bilrost(ignore)]
    pub(crate) graph_numbers: BTreeMap<u64, JobId>,
    /// Number of the newest job or graph, which may have been deleted since.
    #[bilrost(17)]
    pub last_job_number: u64,
    /// Jobs that have not ended.
    #[bilrost(ignore)]
    pub jobs_live: BTreeSet<JobId>,
    /// Ended jobs, ordered by the time of their end.
    #[bilrost(ignore)]
    pub(crate) jobs_ended: BTreeSet<TimedJob>,
    /// Those of `jobs_ended` that have remains.
    #[bilrost(ignore)]
    pub(crate) with_remains: BTreeSet<TimedJob>,
    /// Live jobs that request redundancy.
    #[bilrost(ignore)]
    pub(crate) redundant: BTreeSet<JobId>,
    #[bilrost(18)]
    pub(crate) forgotten: DeletedJobs,
    /// For each live job, the jobs that wait for its end.
    #[bilrost(ignore)]
    pub(crate) dependents: BTreeMap<JobId, BTreeSet<JobId>>,
    /// Live jobs with a delayed start, ordered by start time.
    #[bilrost(ignore)]
    pub(crate) begins: BTreeSet<TimedJob>,
    /// Live jobs that a protocol (a funding contract in the ledger) pays for, by job number.
    #[bilrost(ignore)]
    pub(crate) paid: BTreeMap<ProtocolKey, BTreeMap<u64, JobId>>,
    /// Ended jobs that can be submitted again.
    #[bilrost(ignore)]
    pub(crate) definitions: Definitions,
    /// For each file of a shared job, the shared jobs that give access to it.
    #[bilrost(ignore)]
    pub(crate) shared_files: BTreeMap<FileId, BTreeSet<JobId>>,
    #[bilrost(19)]
    pub totals: Totals,
    #[bilrost(25)]
    pub meter: meter::Meter,
    #[bilrost(26)]
    pub usage: usage::UsageTable,
    #[bilrost(27)]
    pub projects: projects::Projects,
    /// The jobs that run the checks of agreements.
    #[bilrost(tag(28), encoding(packed))]
    pub(crate) checks: BTreeSet<JobId>,
    #[bilrost(29)]
    pub journal: journal::StoredJournal,
    #[bilrost(30)]
    pub recovery: restore::RecoveryHistory,
    #[bilrost(31)]
    pub(crate) leaps: leaps::Leaps,
    /// The account whose request is being applied. After a panic, it names the cause.
    #[bilrost(ignore)]
    pub applying: Option<AccountId>,
    /// Sum of `AcceptedJob::record_bytes`.
    #[bilrost(ignore)]
    pub record_bytes: u64,
    /// Accounts, money and contracts. `None` if this cluster has no ledger.
    #[bilrost(ignore)]
    pub ledger: Option<::ledger::Ledger>,
    /// Files that contain archived rows of the ledger. They are never deleted.
    #[bilrost(tag(20), encoding(packed))]
    pub(crate) shard_files: BTreeSet<FileId>,
    /// The images of tasks. Each is kept until its task is refreshed or removed.
    #[bilrost(tag(21), encoding(packed))]
    pub(crate) image_files: BTreeSet<FileId>,
    /// Configured number of copies of each file. This is a setting of this master, not part of the log.
    #[bilrost(ignore)]
    pub(crate) copies: u32,
}

impl State {
    /// The state of a new group. Without founders, the state of a master that waits to join a group.
    pub fn founded(founders: &[NodeId]) -> Self {
        let members: BTreeMap<_, _> = founders
            .iter()
            .map(|node| (*node, Membership::Voter))
            .collect();
        let names: Vec<u8> = members.keys().flat_map(|node| node.0).collect();
        let hash = content::hash_bytes(&names).0;
        let group = u64::from_le_bytes(hash[..8].try_into().expect("a hash has 32 bytes")).max(1);
        Self {
            group: if members.is_empty() { 0 } else { group },
            members,
            ..Self::default()
        }
    }

    /// The uuid of the cluster, with its bytes in text order. Signatures are valid for one cluster only.
    pub fn cluster(&self) -> [u8; 16] {
        let hash =
            content::hash_bytes(&[b"cluster".as_slice(), &self.group.to_le_bytes()].concat());
        *hash.0.first_chunk().expect("a hash has 32 bytes")
    }

    /// True if `node` is the only master of its group.
    pub fn is_lone(&self, node: NodeId) -> bool {
        self.members.len() == 1 && self.members.contains_key(&node)
    }

    /// Applies the entry at `index`. Accepts any bytes and never panics.
    pub fn apply<'a>(&mut self, index: u64, entry: &'a [u8]) -> AppliedEntry<'a> {
        self.index = index;
        let mut applied = AppliedEntry::default();

        self.applying = Some(AccountId::Operators);
        self.apply_requests(entry, &mut applied);
        self.applying = None;

        self.journal.tail.extend(&applied.journal);
        self.chain = applied.chained(self.chain, entry);
        applied
    }

    fn apply_requests<'a>(&mut self, entry: &'a [u8], applied: &mut AppliedEntry<'a>) {
        // The first entry of each term is empty. `entry::payload` has refused unreadable ones.
        let Ok((stamp, frames)) = log::decode_entry(entry) else {
            return;
        };

        if self.stamp.0.saturating_sub(stamp.0) >= BillingClock::STALL_MIN_US {
            self.stalled_at = self.stamp;
        }
        if let Some(leap) = self.leaps.note(self.stamp, stamp) {
            self.files.extend_pins(leap.from, leap.to);
        }
        self.stamp = self.stamp.max(stamp);
        self.follow_calendar(applied);

        for frame in frames {
            let first_event = applied.events.len();
            let outcome = self.apply_frame(frame, applied);
            self.settle_work(&applied.events[first_event..], &mut applied.journal);
            self.cover_jobs(&mut applied.events);
            applied.outcomes.push(outcome);
        }
    }

    /// Decodes one request of an entry, and applies it if its sender may make it.
    fn apply_frame<'a>(
        &mut self,
        frame: &'a [u8],
        applied: &mut AppliedEntry<'a>,
    ) -> RequestOutcome {
        let (key, frame) = split_account(frame);
        let key = key.unwrap_or_default();
        let by = self.caller(key);
        let account = self.directory.acting_account(by);
        self.applying = Some(account);

        let request = match LogRequest::decode(frame) {
            Ok(request) => request,
            Err(error) => return RequestOutcome::Refused(error),
        };
        if let Err(refused) = access::check(self, by, self.directory.scope(key), &request) {
            return refused;
        }

        // The description comes first, because the request may remove the node or job that it names.
        let event = describe(self, account, &request)
            .filter(|text| !self.admin_events.is_routine(account, text, self.stamp));
        let outcome = self.apply_request(request, by, key, applied);
        if let (Some(event), RequestOutcome::Changed { changed: 1.. }) = (event, &outcome) {
            self.admin_events.push(self.stamp, account, event);
        }
        outcome
    }

    fn apply_request<'a>(
        &mut self,
        request: LogRequest<'a>,
        by: Caller,
        key: ClientKey,
        applied: &mut AppliedEntry<'a>,
    ) -> RequestOutcome {
        match request {
            LogRequest::Submit(submit) => self.submit(&submit, by.account(), applied),
            LogRequest::SubmitGraph(graph) => self.submit_graph(&graph, by.account(), applied),
            LogRequest::Cancel(cancel) => self.cancel(&cancel, applied).into(),
            LogRequest::RecordFile(recorded) => self.record_file(&recorded, by.account()).into(),
            LogRequest::Results(results) => self.results(&results, applied).into(),
            LogRequest::Register(record) => RequestOutcome::Changed {
                changed: self.register(*record, applied),
            },
            LogRequest::Lost(lost, items) => self.lost(&lost, items, applied).into(),
            LogRequest::Survived(items) => RequestOutcome::Changed {
                changed: self.forgive(items),
            },
            LogRequest::GrantEpoch(grant) => self.grant_epoch(grant, applied).into(),
            LogRequest::ArchiveSegment(archived) => self.archive(&archived).into(),
            LogRequest::ArchiveDefinition(archived) => self.archive_definition(&archived).into(),
            LogRequest::ArchiveShard(archived) => {
                self.archive_shard(&archived, &mut applied.journal)
            }
            LogRequest::ArchiveJournal(file) => self.archive_journal(&file).into(),
            LogRequest::ChangeMaster(change) => self.change_master(change, applied).into(),
            LogRequest::SwitchBuild(build) => {
                if let Some(ledger) = &mut self.ledger {
                    applied.journal.extend(ledger.change_rules().record);
                }
                applied.switch = Some(build);
                RequestOutcome::Changed { changed: 1 }
            }
            LogRequest::DropFiles(drop, files) => self.drop_copies(&drop, files).into(),
            LogRequest::Pin(file, step) => self.pin(file, &step, by.account()).into(),
            LogRequest::Forget(job) => self.forget_now(job).into(),
            LogRequest::Expire(expiry) => self.expire(expiry).into(),
            LogRequest::ChangeNode(change) => self.change_node(change, applied).into(),
            LogRequest::ChangeAccess(change) => self.change_access(change, key, applied).into(),
            LogRequest::Share(share) => self.share(share).into(),
            LogRequest::ChangeJob(change) => self.change_job(change, applied).into(),
            LogRequest::Adopt(adoption) => self.adopt(&adoption, applied).into(),
            LogRequest::StoreSecret(secret) => {
                self.secrets.set(by.account(), *secret, self.stamp).into()
            }
            LogRequest::ShareKey(shares) => self.secrets.share_key(shares).into(),
            LogRequest::ImportKeys(seeds) => {
                let changed = self.directory.import(seeds, self.stamp);
                self.keys_version += changed;
                RequestOutcome::Changed { changed }
            }
            LogRequest::Command(command) => {
                let outcome = self.command(command, key, &mut applied.journal);
                self.follow_ledger(applied);
                outcome
            }
            LogRequest::Meter(report) => {
                self.meter_progress(&report, applied);
                RequestOutcome::Changed { changed: 0 }
            }
            LogRequest::RunTask(command, submit) => {
                self.run_task(command, &submit, by.account(), applied)
            }
            LogRequest::FoundLedger(genesis) => self.found_ledger(&genesis, &mut applied.journal),
            LogRequest::TickLedger { alive, running } => {
                let outcome = self.tick_ledger(&alive, &mut applied.journal);
                self.serve_agreements(applied);
                let liveness = services::Liveness {
                    nodes: &alive,
                    jobs: &running,
                };
                self.serve_reservations(Some(&liveness), applied);
                outcome
            }
        }
    }

    /// Starts, places and stops jobs as the ledger now demands.
    fn follow_ledger(&mut self, applied: &mut AppliedEntry<'_>) {
        self.place_paid_jobs(applied);
        self.serve_agreements(applied);
        self.serve_reservations(None, applied);
    }

    /// The files that the ledger refers to.
    fn files_of_ledger(&self) -> impl Iterator<Item = FileId> {
        self.shard_files
            .iter()
            .chain(&self.image_files)
            .copied()
            .chain(self.journal.files())
    }

    /// The caller with this key. `key` is zero for nodes and operators.
    pub fn caller(&self, key: ClientKey) -> Caller {
        self.directory.caller(key, self.stamp)
    }

    fn billing_clock(&self) -> BillingClock {
        BillingClock {
            stamp: self.stamp,
            stalled_at: self.stalled_at,
        }
    }

    /// Updates a job's dependencies after chunks of another job have ended. Returns the changes if this aborts chunks.
    fn settle(
        &mut self,
        job: JobId,
        parent: JobId,
        ended: &EndedChunks,
        applied: &mut AppliedEntry<'_>,
    ) -> Option<JobChanges> {
        let (number, stamp) = (self.jobs[&parent].number, self.stamp);
        let (released, changes) = self
            .change(job, |job| job.settle(parent, number, ended, stamp))
            .ok()?;

        applied.events.extend(
            event_ranges(released)
                .into_iter()
                .map(|ranges| LogEvent::ChunksReleased { job, ranges }),
        );

        if self.jobs[&job]
            .dependencies
            .jobs()
            .all(|other| other != parent)
        {
            self.forget_dependent(parent, job);
        }
        (changes.changed > 0).then_some(changes)
    }

    fn forget_dependent(&mut self, parent: JobId, job: JobId) {
        if let Some(dependents) = self.dependents.get_mut(&parent) {
            dependents.remove(&job);
            if dependents.is_empty() {
                self.dependents.remove(&parent);
            }
        }
    }

    /// Changes how the chunks of a job are started.
    fn change_job(&mut self, change: JobChange, applied: &mut AppliedEntry<'_>) -> Changed<bool> {
        let id = change.job;
        let job = self
            .jobs
            .get_mut(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        let (before, is_live) = (job.control, job.is_live());
        change.step.apply(&mut job.control);
        let control = job.control;
        if !is_live || control == before {
            job.control = before;
            return Ok(false);
        }

        if let Some(at) = before.begin_at {
            self.begins.remove(&TimedJob::new(at, id));
        }
        self.begins
            .extend(control.begin_at.map(|at| TimedJob::new(at, id)));
        applied.events.push(LogEvent::JobChanged {
            job: id,
            control: job.dispatch_control(),
        });

        for copy in job.copies.clone() {
            self.change_job(
                JobChange {
                    job: copy,
                    step: change.step,
                },
                applied,
            )?;
        }
        Ok(true)
    }

    /// The owner of a job, with the Unix user that runs it.
    pub fn owner_of(&self, job: &AcceptedJob) -> JobOwner {
        self.directory
            .owner(job.owner)
            .of_job(job.settings.uses_machine)
    }

    fn cancel(&mut self, cancel: &Cancel, applied: &mut AppliedEntry<'_>) -> Changed {
        let stamp = self.stamp;
        let changes = self.change(cancel.job, |job| {
            job.cancel(cancel.range, &cancel.running, stamp)
        })?;
        Ok(self.finish_changes(cancel.job, changes, applied))
    }

    /// Cancels what is left of a job, if it exists.
    fn cancel_whole(&mut self, job: JobId, applied: &mut AppliedEntry<'_>) {
        // A job that ends deletes its copies.
        if let Some(range) = self.jobs.get(&job).map(AcceptedJob::range) {
            self.cancel(
                &Cancel {
                    job,
                    range,
                    running: Vec::new(),
                },
                applied,
            )
            .expect("the job exists");
        }
    }

    fn share(&mut self, share: JobShare) -> Changed<bool> {
        let JobShare {
            job: id,
            sharing: Sharing { with, is_shared },
        } = share;
        if let Audience::Account(account) = with
            && !self.directory.has(account)
        {
            return Err(RequestOutcome::refused(format!(
                "no account {account}: see zg user list"
            )));
        }

        let job = self
            .jobs
            .get_mut(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        let is_another =
            is_shared && with != Audience::Everybody && !job.shared_with.contains(&with);
        if is_another && job.shared_with.len() >= SHARES_MAX {
            return Err(RequestOutcome::refused(format!(
                "a job can be shared with {SHARES_MAX} accounts, or with all"
            )));
        }

        let has_changed = if is_shared {
            job.shared_with.insert(with)
        } else {
            job.shared_with.remove(&with)
        };

        let files = job.references();
        if job.shared_with.is_empty() {
            self.hide_files(id, files)
        } else {
            self.show_files(id, files)
        }
        Ok(has_changed)
    }

    fn results(&mut self, results: &ResultBatch, applied: &mut AppliedEntry<'_>) -> Changed {
        let ResultBatch {
            job: id,
            worker,
            boot,
            attempt,
            state,
            ref runs,
            ..
        } = *results;
        let Some(job) = self.jobs.get(&id).filter(|job| !job.has_dismissed(worker)) else {
            self.meter_results(results, 0, applied);
            return if self.jobs.contains_key(&id) {
                Ok(0)
            } else {
                Err(RequestOutcome::UnknownJob { job: id })
            };
        };
        job.check_runs(runs)?;
        self.check_reused(job, results)?;

        let stamp = self.stamp;
        let (is_success, is_copy) = (state == StatusState::Succeeded, job.settings.copy.is_some());
        let memory_max = if state == StatusState::Failed {
            self.memory_max(job.owner)
        } else {
            0
        };
        if is_copy && results.changes_chunks() {
            self.jobs
                .get_mut(&id)
                .expect("found above")
                .keep_digests(runs);
        }

        let mut changes = self.change(id, |job| {
            if is_success {
                job.succeed(worker, attempt, runs, stamp)
            } else if results.changes_chunks() {
                job.fail(worker, attempt, runs, memory_max, stamp)
            } else {
                JobChanges::default()
            }
        })?;
        changes.holder = (state == StatusState::Failed).then_some(ChunkHolder {
            worker,
            boot,
            attempt_max: attempt,
        });

        // Only results that changed nothing or led to a retry can become remains (see `job/remains.rs`), but any result
        // can replace existing remains.
        let all: u64 = runs.iter().map(|run| u64::from(run.range().count)).sum();
        let may_remain = !is_success || changes.changed < all;
        let job = self
            .jobs
            .get_mut(&id)
            .filter(|job| may_remain || !job.remains.is_empty());
        let (remains, unused) = job
            .map(|job| job.keep_remains(worker, attempt, is_success, runs))
            .unwrap_or_default();

        self.meter_results(results, changes.changed, applied);
        if changes.changed > 0 {
            self.count_attempts(id, results);
        }

        self.keep_result_files(results, changes.changed > 0, remains > 0);
        self.release_files(id, &unused);
        self.note_remains(id);

        Ok(self.finish_changes(id, changes, applied) + remains)
    }

    /// Records the files of a batch, and keeps those that hold accepted results or remains.
    fn keep_result_files(&mut self, results: &ResultBatch, has_changed: bool, has_remains: bool) {
        let id = results.job;
        for file in &results.files {
            // If two files have the same uuid but different content, the first one stays.
            if self.files.store(file, &[], self.stamp).is_err() {
                continue;
            }
            let job = &self.jobs[&id];
            self.files.hold(file.file, job.owner);

            // Keep the file for the job's lifetime only if it holds an accepted result, not just
            // retried failures.
            if has_changed && job.results.has_file(file.file) {
                self.keep_for(id, file.file);
            }

            let job = self.jobs.get_mut(&id).expect("the caller has found it");
            if has_remains && job.remains.files.insert(file.file) {
                self.files.need(file.file);
                self.show_files(id, [file.file]);
            }
        }

        for file in &results.references {
            if has_changed && self.jobs[&id].results.has_file(*file) {
                self.keep_for(id, *file);
            }
        }
    }

    /// Adds attempts of a job to the totals.
    fn count_attempts(&mut self, job: JobId, results: &ResultBatch) {
        let submitted_at = self.jobs[&job].submitted_at.0;
        for Alike { count, result } in results.runs.iter().flat_map(|run| &run.results) {
            let count = u64::from(*count);
            self.totals.ran.add(result.duration_us, count);
            self.totals.cpu_us = self
                .totals
                .cpu_us
                .saturating_add(result.cpu_us.saturating_mul(count));
            if let Some(started_at) = result.started_at.filter(|_| results.attempt == 1) {
                self.totals
                    .waited
                    .add(started_at.0.saturating_sub(submitted_at), count);
            }
        }

        let bytes = results
            .files
            .iter()
            .map(|file| file.length)
            .fold(0, u64::saturating_add);
        self.totals.output_bytes = self.totals.output_bytes.saturating_add(bytes);
    }

    /// Memory of the largest worker that runs jobs of this account, in bytes.
    fn memory_max(&self, account: AccountId) -> u64 {
        let kinds = self
            .worker_kinds()
            .filter(|(kind, _)| kind.account.is_none_or(|only| only == account));
        kinds.map(|(kind, _)| kind.total.memory).max().unwrap_or(0)
    }

    fn lost(
        &mut self,
        lost: &Lost,
        items: &[ChunkItem],
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        self.epoch.check_sender(lost)?;
        // This boot has ended, so it no longer holds any chunk at any attempt.
        let holder = ChunkHolder {
            worker: lost.worker_uuid,
            boot: lost.worker_boot,
            attempt_max: u32::MAX,
        };
        let is_crash = !lost.was_stopped;

        let mut changed = 0;
        for item in items {
            let stamp = self.stamp;
            // A load balancer that lags may name a deleted job.
            let change =
                |job: &mut AcceptedJob| job.lose(item.range(), item.attempt, is_crash, stamp);
            let Ok(mut changes) = self.change(item.job(), change) else {
                continue;
            };
            changes.holder = Some(holder);
            changed += self.finish_changes(item.job(), changes, applied);
        }
        Ok(changed)
    }

    /// Stops counting the crashes that these runs have survived. Returns their number.
    fn forgive(&mut self, items: &[ChunkItem]) -> u64 {
        let mut count = 0;
        for item in items {
            let forgiven = self.change(item.job(), |job| {
                job.forgive(item.range().first, item.attempt)
            });
            count += u64::from(forgiven.unwrap_or(false));
        }
        count
    }

    fn grant_epoch(&mut self, grant: EpochGrant, applied: &mut AppliedEntry<'_>) -> Changed {
        let EpochGrant {
            load_balancer,
            boot,
            epoch,
        } = grant;
        if epoch <= self.epoch.number {
            return Err(RequestOutcome::StaleEpoch {
                current: self.epoch.number,
            });
        }

        self.epoch = Epoch {
            number: epoch,
            load_balancer,
            boot,
        };
        applied.events.push(LogEvent::EpochGranted {
            load_balancer,
            boot,
            epoch,
        });
        Ok(1)
    }

    /// Replaces the records of a segment with a reference to the stored file, if its content matches this state.
    fn archive(&mut self, archived: &ArchivedSegment) -> Changed {
        let ArchivedSegment {
            job: id,
            range,
            ref file,
        } = *archived;
        let job = self
            .jobs
            .get(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        if job.segments.with(range.first) == Some((range, file.file)) {
            return Ok(0);
        }

        let bytes = job
            .segment(range)
            .map_err(RequestOutcome::refused)?
            .encode();
        if (content::hash_bytes(&bytes), bytes.len() as u64) != (file.hash, file.length) {
            let detail = format!("file {} is not {range:?} of job {}", file.file, job.number);
            return Err(RequestOutcome::refused(detail));
        }

        self.files.store(file, &[], self.stamp)?;
        self.files.set_class(file.file, FileClass::Segment);
        self.files.hold(file.file, self.jobs[&id].owner);
        self.change(id, |job| job.archive(range, file.file))?;
        self.keep_for(id, file.file);
        Ok(1)
    }

    /// Changes a job, if it exists, and updates `record_bytes`.
    fn change<T>(&mut self, id: JobId, change: impl FnOnce(&mut AcceptedJob) -> T) -> Changed<T> {
        let job = self
            .jobs
            .get_mut(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        let before = job.record_bytes();
        let changed = change(job);
        self.record_bytes = self.record_bytes - before + job.record_bytes();
        Ok(changed)
    }

    /// Reports the changes of a job as events, and releases its inputs if it has ended. Then does the same for
    /// dependent jobs that these changes have aborted. Returns the number of changed chunks of the first job.
    fn finish_changes(
        &mut self,
        job: JobId,
        changes: JobChanges,
        applied: &mut AppliedEntry<'_>,
    ) -> u64 {
        let changed = changes.changed;
        let mut open = VecDeque::from([(job, changes)]);
        let mut compared = BTreeSet::new();
        while let Some((job, changes)) = open.pop_front() {
            open.extend(self.follow_copies(job, &changes, applied));
            if !self.jobs[&job].copies.is_empty() {
                compared.insert(job);
            }

            let dependents = self.dependents.get(&job).cloned().unwrap_or_default();
            let ended = (!dependents.is_empty())
                .then(|| EndedChunks::in_change(&self.jobs[&job], &changes));
            self.count_ended(&changes);

            changes.events(job, &mut applied.events);
            self.end_job(job);
            for (dependent, ended) in dependents.into_iter().zip(ended.iter().cycle()) {
                open.extend(
                    self.settle(dependent, job, ended, applied)
                        .map(|changes| (dependent, changes)),
                );
            }
        }

        for job in compared {
            let known = self.jobs.get_mut(&job).expect("found above");
            if !known.is_live() {
                let copies = std::mem::take(&mut known.copies);
                self.forget_copies(job, &copies, applied);
            }
        }
        changed
    }

    /// Adds ended chunks to the totals.
    fn count_ended(&mut self, changes: &JobChanges) {
        let [finished, failed, canceled, aborted] = changes.ended().each_ref().map(|ranges| {
            ranges
                .iter()
                .map(|range| u64::from(range.count))
                .sum::<u64>()
        });
        self.totals.finished += finished;
        self.totals.failed += failed;
        self.totals.canceled += canceled;
        self.totals.aborted += aborted;
    }

    /// If the job has ended, releases the resources that only live jobs need.
    fn end_job(&mut self, job: JobId) {
        let known = &self.jobs[&job];
        if known.is_live() || !self.jobs_live.remove(&job) {
            return;
        }

        self.jobs_ended.insert(TimedJob::new(known.ended_at(), job));
        self.tallies.end(known);
        self.meter.close(known);
        self.redundant.remove(&job);
        let inputs = known.input_files().to_vec();
        if let Some(at) = known.control.begin_at {
            self.begins.remove(&TimedJob::new(at, job));
        }
        if let Some(protocol) = known.protocol()
            && let Some(jobs) = self.paid.get_mut(&protocol)
        {
            jobs.remove(&known.number);
            if jobs.is_empty() {
                self.paid.remove(&protocol);
            }
        }
        for parent in known.dependencies.jobs().collect::<Vec<JobId>>() {
            self.forget_dependent(parent, job);
        }

        self.release_files(job, &inputs);
        self.note_remains(job);
        let ended = self.jobs.get_mut(&job).expect("the job exists");
        ended.close();
        self.definitions.insert(ended);
        while let Some(oldest) = self.definitions.lost() {
            self.drop_definition(oldest);
        }
    }

    fn drop_definition(&mut self, job: JobId) {
        let job = self.jobs.get_mut(&job).expect("it is in the state");
        self.definitions.remove(job);
        self.tallies.remove(job);
        job.drop_definition();
        self.tallies.add(job);
    }

    /// Replaces the definition of an ended job with a reference to the stored file, if the file's content matches.
    fn archive_definition(&mut self, archived: &ArchivedDefinition) -> Changed {
        let ArchivedDefinition { job: id, ref file } = *archived;
        let job = self
            .jobs
            .get(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        let Some(definition) = job.definition().filter(|_| !job.is_live()) else {
            return Ok(0);
        };

        if (content::hash_bytes(definition), definition.len() as u64) != (file.hash, file.length) {
            let detail = format!(
                "file {} is not the definition of job {}",
                file.file, job.number
            );
            return Err(RequestOutcome::refused(detail));
        }

        self.files.store(file, &[], self.stamp)?;
        self.files.set_class(file.file, FileClass::Segment);
        self.files.hold(file.file, self.jobs[&id].owner);

        self.drop_definition(id);
        self.jobs
            .get_mut(&id)
            .expect("it was found above")
            .definition_file = Some(file.file);
        self.keep_for(id, file.file);
        Ok(1)
    }

    /// For each job, the jobs that wait for its end.
    pub(super) fn find_dependents(&self) -> BTreeMap<JobId, BTreeSet<JobId>> {
        let mut dependents = BTreeMap::<JobId, BTreeSet<JobId>>::new();
        for (id, job) in self.jobs.iter().filter(|(_, job)| job.is_live()) {
            for parent in job.dependencies.jobs() {
                dependents.entry(parent).or_default().insert(*id);
            }
        }
        dependents
    }

    pub(super) fn find_graph_numbers(&self) -> BTreeMap<u64, JobId> {
        self.graphs
            .values()
            .map(|graph| (graph.number, graph.graph))
            .collect()
    }

    pub(super) fn find_remains(&self) -> BTreeSet<TimedJob> {
        self.jobs_ended
            .iter()
            .copied()
            .filter(|ended| !self.jobs[&ended.job].remains.is_empty())
            .collect()
    }

    pub(super) fn find_redundant(&self) -> BTreeSet<JobId> {
        self.jobs_live
            .iter()
            .copied()
            .filter(|job| self.jobs[job].settings.redundancy.is_some())
            .collect()
    }

    pub(super) fn find_begins(&self) -> BTreeSet<TimedJob> {
        let live = self.jobs.values().filter(|job| job.is_live());
        live.filter_map(|job| Some(TimedJob::new(job.control.begin_at?, job.job)))
            .collect()
    }

    pub(super) fn find_paid(&self) -> BTreeMap<ProtocolKey, BTreeMap<u64, JobId>> {
        let mut paid = BTreeMap::<_, BTreeMap<u64, JobId>>::new();
        for (id, job) in self.jobs.iter().filter(|(_, job)| job.is_live()) {
            let Some(protocol) = job.protocol() else {
                continue;
            };
            paid.entry(protocol).or_default().insert(job.number, *id);
        }
        paid
    }

    pub(super) fn find_shared_files(&self) -> BTreeMap<FileId, BTreeSet<JobId>> {
        let mut found = BTreeMap::<FileId, BTreeSet<JobId>>::new();
        for (id, job) in self
            .jobs
            .iter()
            .filter(|(_, job)| !job.shared_with.is_empty())
        {
            for file in job.references() {
                found.entry(file).or_default().insert(*id);
            }
        }
        found
    }

    /// Panics if the state is inconsistent.
    pub fn check_invariants(&self) {
        self.check_job_lists();
        self.check_indexes();

        let mut segments = self.jobs.values().flat_map(|job| job.segments.iter());
        assert!(
            segments.all(|(_, file)| self.files.get(file).is_some()),
            "the file of every segment exists"
        );
        let needs = self.jobs.values().flat_map(AcceptedJob::references);
        self.files
            .check_invariants(needs.chain(self.files_of_ledger()));

        if let Some(ledger) = &self.ledger {
            ledger.check_invariants();
        }
        self.usage.check_invariants();
        assert!(
            self.removed
                .keys()
                .all(|node| !self.members.contains_key(node)),
            "removed masters are not members"
        );
    }

    fn check_job_lists(&self) {
        for (id, job) in &self.jobs {
            assert!(job.is_consistent(), "{job:?}");
            assert_eq!(
                self.jobs_by_number.get(&job.number),
                Some(id),
                "job {id} is listed under its number"
            );
            assert_eq!(
                self.jobs_live.contains(id),
                job.is_live(),
                "job {id} is live exactly while it has open chunks"
            );
        }

        let numbered = self.jobs.len() + self.graphs.len();
        assert_eq!(
            numbered,
            self.jobs_by_number.len(),
            "every job and every graph has its own number"
        );
        assert!(
            self.graphs
                .values()
                .all(|graph| self.jobs_of(graph).next().is_some()),
            "graphs have jobs"
        );

        let ended = self
            .jobs
            .values()
            .filter(|job| !job.is_live())
            .map(|job| TimedJob::new(job.ended_at(), job.job));
        assert_eq!(
            ended.collect::<BTreeSet<_>>(),
            self.jobs_ended,
            "jobs_ended contains exactly the ended jobs"
        );
        assert!(
            self.jobs.keys().all(|job| !self.forgotten.names(*job)),
            "deleted jobs are not in the state"
        );
    }

    fn check_indexes(&self) {
        assert_eq!(self.graph_numbers, self.find_graph_numbers());
        assert_eq!(self.dependents, self.find_dependents());
        assert_eq!(self.begins, self.find_begins());
        assert_eq!(self.shared_files, self.find_shared_files());
        assert_eq!(self.paid, self.find_paid());
        assert_eq!(self.definitions, Definitions::of(self.jobs.values()));
        assert_eq!(self.with_remains, self.find_remains());
        assert_eq!(self.redundant, self.find_redundant());
        assert_eq!(self.tallies, JobTallies::of(self.jobs.values()));
        assert_eq!(self.node_index, NodeIndex::of(self.nodes.values()));

        let record_bytes: u64 = self.jobs.values().map(AcceptedJob::record_bytes).sum();
        assert_eq!(
            self.record_bytes, record_bytes,
            "record_bytes is the sum over all jobs"
        );
    }
}
