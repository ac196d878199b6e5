//! The replicated state, and how log entries change it.
//!
//! `State::apply` is a pure function of the state and an entry's bytes. It accepts any bytes.
//! Masters that applied the same entries hold the same state, so time comes only from the entries'
//! stamps.

pub mod access;
mod access_change;
mod admin_events;
mod adoption;
mod aging_clock;
mod agreement_checks;
mod allocators;
mod archive;
mod billing_clock;
mod canceled;
mod consistency;
mod cover;
mod definitions;
mod directory;
mod file_requests;
mod file_use;
mod files;
mod forget;
mod gangs;
mod graphs;
mod indexes;
mod job;
mod job_change;
mod job_end;
mod job_settings;
mod journal;
mod leases;
mod ledger;
mod ledger_keys;
mod masters;
mod meter;
mod node_index;
mod nodes;
mod outcome;
mod paid_jobs;
mod projects;
mod quotas;
mod redundant_runs;
mod reports;
mod restore;
mod results;
mod reuse;
mod secrets;
mod services;
mod snapshot;
mod submit;
mod timed_job;
mod tries;
mod unreadable;
mod usage;
mod worker_access;
mod worker_boot;
mod written_results;

use std::collections::{BTreeMap, BTreeSet};

use wire::change::{ClientId, client_of};
use wire::event::LogEvent;
use wire::owner::JobOwner;
use wire::quota::Quotas;
use wire::recent_use::RecentUse;
use wire::record::{NodeRecord, Totals};
use wire::{AccountId, ClientKey, FileId, Hash, JobId, NodeId, ToMaster, WallTime};

use super::entry::{EpochGrant, LogRequest, split_account};
use super::log;
use ::ledger::ProtocolKey;

pub use admin_events::{AdminEvents, describe};
use billing_clock::BillingClock;
pub use canceled::CanceledRun;
pub(crate) use cover::{COVERED_MS, Source};
use definitions::Definitions;
pub use directory::{AccountDirectory, Caller, gateway_account};
pub use files::{FileTable, TrackedFile};
use forget::DeletedJobs;
pub use graphs::JobGraph;
pub use job::{AGE_DIVISOR, AcceptedJob, Holder, JobPlacement, event_ranges};
pub use job_settings::JobSettings;
use node_index::NodeIndex;
use outcome::Changed;
pub use outcome::{AppliedEntry, Epoch, Membership, RequestOutcome};
use quotas::JobTallies;
pub use redundant_runs::placed_event;
pub use restore::UsedNumbers;
pub use results::AcceptedResult;
use secrets::SecretTable;
use timed_job::TimedJob;
pub use tries::Tries;
pub use usage::{UsageKey, day_of};
pub use worker_boot::WorkerBoot;

/// Everything that all masters agree on.
///
/// A snapshot is the record of this struct. The fields that it ignores are derived when it is
/// loaded (`snapshot.rs`).
#[derive(Clone, PartialEq, Debug, Default, bilrost::Message)]
#[bilrost(default_per_field)]
pub struct State {
    /// Index of the last applied entry.
    #[bilrost(1)]
    pub index: u64,
    /// Hash chain over all entries, outcomes and events. Two masters whose chains are equal hold
    /// equal states.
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
    /// Identifies the group of masters. Derived from the uuids of its initial masters; 0 while this
    /// master waits to join a group.
    #[bilrost(7)]
    pub group: u64,
    #[bilrost(8)]
    pub members: BTreeMap<NodeId, Membership>,
    /// Removed masters and the index of the entry that removed them. They can never be added again.
    #[bilrost(9)]
    pub removed: BTreeMap<NodeId, u64>,
    /// Version of the node list that `node_welcome` contains: masters, load balancers and storage
    /// nodes.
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
    /// Ended jobs, ordered by end time.
    #[bilrost(ignore)]
    pub(crate) jobs_ended: BTreeSet<TimedJob>,
    /// Live jobs that request redundancy.
    #[bilrost(ignore)]
    pub(crate) redundant: BTreeSet<JobId>,
    #[bilrost(18)]
    pub(crate) forgotten: DeletedJobs,
    /// For each live job, the jobs that wait for its end.
    #[bilrost(ignore)]
    pub(crate) dependents: BTreeMap<JobId, BTreeSet<JobId>>,
    /// For each boot of a worker, the chunks that name it as their holder.
    #[bilrost(ignore)]
    pub(crate) held: BTreeMap<WorkerBoot, BTreeSet<(JobId, u32)>>,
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
    pub(crate) leaps: aging_clock::Leaps,
    #[bilrost(32)]
    pub recent_use: RecentUse,
    /// The account whose request is being applied. After a panic, this identifies the account that
    /// caused it.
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
    /// Configured number of replicas of each file. This is a setting of this master, not part of
    /// the log.
    #[bilrost(ignore)]
    pub(crate) replicas: u32,
}

impl State {
    /// Creates the state of a new group with the given initial masters. If the list is empty,
    /// creates the state of a master that waits to join a group.
    pub fn with_initial_masters(initial_masters: &[NodeId]) -> Self {
        let members: BTreeMap<_, _> = initial_masters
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

    /// The uuid of the cluster, with its bytes in text order. Signatures are valid for one cluster
    /// only.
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

        self.applying = Some(AccountId::First);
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
        let owner = match access::check(self, by, self.directory.scope(key), &request) {
            Ok(owner) => owner,
            Err(refused) => return refused,
        };

        // The description comes first, because the request may remove the node or job that it
        // names.
        let event = describe(self, account, &request)
            .filter(|text| !self.admin_events.is_routine(account, text, self.stamp));
        let last_job_number = self.last_job_number;

        // From here on, the request's job references these files.
        let client = ToMaster::decode(frame).map_or(0, |message| client_of(message.request()));
        for file in request.inputs() {
            self.files.end_claims(file, client);
        }
        let outcome = self.apply_request(request, owner, key, client, applied);

        let has_effect = matches!(outcome, RequestOutcome::Changed { changed: 1.. })
            || self.last_job_number > last_job_number;
        if let Some(event) = event.filter(|_| has_effect) {
            self.admin_events.push(self.stamp, account, event);
        }
        outcome
    }

    /// Applies one request. `account` owns the jobs and files that the request creates.
    fn apply_request<'a>(
        &mut self,
        request: LogRequest<'a>,
        account: AccountId,
        key: ClientKey,
        client: ClientId,
        applied: &mut AppliedEntry<'a>,
    ) -> RequestOutcome {
        match request {
            LogRequest::Submit(submit) => self.submit(&submit, account, applied),
            LogRequest::SubmitGraph(graph) => self.submit_graph(&graph, account, applied),
            LogRequest::Cancel(cancel) => self.cancel(&cancel, applied).into(),
            LogRequest::RecordFile(recorded) => self.record_file(&recorded, account, client).into(),
            LogRequest::Results(results) => self.results(&results, applied).into(),
            LogRequest::Register(record) => RequestOutcome::Changed {
                changed: self.register(*record, applied),
            },
            LogRequest::Lost(lost, items) => self.lost(&lost, items, applied).into(),
            LogRequest::Survived(worker, items) => RequestOutcome::Changed {
                changed: self.record_survivors(worker, items),
            },
            LogRequest::Lease(list) => RequestOutcome::Changed {
                changed: self.lease(&list, applied),
            },
            LogRequest::Abandon(abandon) => RequestOutcome::Changed {
                changed: self.abandon(abandon, applied),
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
            LogRequest::DropFiles(drop, files) => self.drop_replicas(&drop, files).into(),
            LogRequest::Pin(file, step) => self.pin(file, &step, account, client).into(),
            LogRequest::Forget(job) => self.forget_now(job).into(),
            LogRequest::Expire(expiry) => self.expire(expiry).into(),
            LogRequest::ChangeNode(change) => self.change_node(change, applied).into(),
            LogRequest::ChangeAccess(change) => self.change_access(change, key, applied).into(),
            LogRequest::Share(share) => self.share(share).into(),
            LogRequest::ChangeJob(change) => self.change_job(change, applied).into(),
            LogRequest::AddFileRequests(asked) => self.add_file_requests(asked, applied).into(),
            LogRequest::ExtendWorkspace(job, upload) => {
                self.add_upload(job, &upload, applied).into()
            }
            LogRequest::AbandonFileRequests(job) => self.abandon_file_requests(job, applied).into(),
            LogRequest::Adopt(adoption) => self.adopt(&adoption, applied).into(),
            LogRequest::StoreSecret(secret) => {
                self.secrets.set(account, *secret, self.stamp).into()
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
                for cover in &report.covers {
                    self.set_cover(*cover, applied);
                }
                RequestOutcome::Changed { changed: 0 }
            }
            LogRequest::RunTask(command, submit) => {
                self.run_task(command, &submit, account, applied)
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

    /// The caller with this key. `key` is zero for the nodes of the cluster.
    pub fn caller(&self, key: ClientKey) -> Caller {
        self.directory.caller(key, self.stamp)
    }

    fn billing_clock(&self) -> BillingClock {
        BillingClock {
            stamp: self.stamp,
            stalled_at: self.stalled_at,
        }
    }

    /// The owner of a job, with the Unix user that runs it.
    pub fn owner_of(&self, job: &AcceptedJob) -> JobOwner {
        match &job.pinned_owner {
            Some(owner) => JobOwner::clone(owner),
            None => self
                .directory
                .owner(job.owner)
                .of_job(job.settings.has_host_options),
        }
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
}
