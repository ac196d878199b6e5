//! Answers queries, from the replicated state and the latest heartbeats.

mod chunks;
mod demand;
mod earlier_jobs;
mod jobs;
mod nodes;
mod page;
mod select;
mod sharing;
mod usage;

use std::cmp::Reverse;

use ledger::{Rejection, View};
use wire::limit::{FRAME_SIZE_MAX, KIB};
use wire::query::{
    AnyQuery, CheckReadable, CheckShown, CheckStored, ClusterSecret, ExistingFiles, FileVerdicts,
    KeyRights, LedgerAnswer, ListFiles, Page, Paging, TokenAccount, TypedQuery,
};
use wire::record::NodeRecord;
use wire::record::{AccountRecord, EventRecord, FileRecord};
use wire::{
    AccountId, Answer, Duration, ErrorCode, FileId, FixedPart, Hash, Instant, JobId, Kind, NodeId,
    PeerId, Query, Record, Scope, ToMaster, WallTime,
};

use super::Core;
use super::event::{ErrorReply, Received, Turn};
use super::state::Caller;
use super::state::access::owns;
use page::{after_previous, by_position, numbered, page_of};

pub(super) use chunks::only_ended_chunk;

/// Maximum size of an answer in bytes. A single record may exceed the page size, but must fit into
/// a message.
const ANSWER_SIZE_MAX: usize = FRAME_SIZE_MAX - KIB;
/// Maximum time for which a master that has just started waits for the heartbeats of workers before
/// it answers queries without them.
const BLIND_MAX: Duration = Duration::from_secs(2);

/// The sender and the time of a query.
#[derive(Clone, Copy)]
struct Asker {
    by: Caller,
    node: NodeId,
    now: Instant,
    wall: WallTime,
}

/// Encodes an answer. The types guarantee that the answer matches the query.
fn encoded<Q: TypedQuery>(_: &Q, answer: Q::Answer) -> Vec<u8> {
    answer.to_record()
}

impl Core {
    pub(super) fn on_query(
        &mut self,
        from: PeerId,
        by: Caller,
        fixed: &Query,
        body: &[u8],
        turn: &mut Turn<'_>,
    ) {
        if let Err(error) = self.try_query(from, by, fixed, body, turn) {
            turn.refuse(from, Kind::Query, fixed.request, JobId::NIL, &error);
        }
    }

    fn try_query(
        &mut self,
        from: PeerId,
        by: Caller,
        fixed: &Query,
        body: &[u8],
        turn: &mut Turn<'_>,
    ) -> Result<(), ErrorReply> {
        let query = AnyQuery::from_record(body).map_err(|error| {
            ErrorReply::new(error.code(), format!("cannot read the query: {error}"))
        })?;

        if fixed.index > self.state.index {
            let detail = format!(
                "this master is at index {}, not yet at {}",
                self.state.index, fixed.index
            );
            return Err(ErrorReply::new(ErrorCode::NotReady, detail));
        }
        if is_about_runs(&query) && self.is_blind(turn.now) {
            let detail = "this master has just become leader and is waiting for status reports";
            return Err(ErrorReply::new(ErrorCode::NotReady, detail));
        }

        if let AnyQuery::ListAsking(list) = query
            && self.park_if_idle(from, by, fixed.request, list, turn.now)
        {
            return Ok(());
        }

        let asker = Asker {
            by,
            node: fixed.header.sender(),
            now: turn.now,
            wall: self.state.stamp.max(turn.wall),
        };
        let answer = self.answer_to(asker, &query)?;
        if answer.len() > ANSWER_SIZE_MAX {
            let detail = format!(
                "the answer has {} bytes, and the limit is {ANSWER_SIZE_MAX}",
                answer.len()
            );
            return Err(ErrorReply::new(ErrorCode::TooLarge, detail));
        }

        if let AnyQuery::ListSegments(list) = query
            && list.wants_all
        {
            self.archiver.want(list.job);
        }
        self.send_answer(from, fixed.request, &answer, turn);
        Ok(())
    }

    fn answer_to(&mut self, asker: Asker, query: &AnyQuery) -> Result<Vec<u8>, ErrorReply> {
        let by = asker.by;
        Ok(match query {
            AnyQuery::ListJobs(list) => encoded(list, self.jobs(by, list)),
            AnyQuery::GetJob(get) => encoded(get, self.record_of(self.visible(by, get.job)?)),
            AnyQuery::FindJob(find) => encoded(find, self.record_of(self.find(by, find)?)),
            AnyQuery::ListChunks(list) => {
                encoded(list, self.chunks(self.job(by, list.job)?, list.page))
            }
            AnyQuery::ListSegments(list) => {
                encoded(list, self.segments(self.job(by, list.job)?, list.page))
            }
            AnyQuery::ListStates(list) => {
                encoded(list, self.states(self.job(by, list.job)?, list.page))
            }
            AnyQuery::ListPartialOutputs(list) => {
                encoded(list, chunks::partial_outputs(self.job(by, list.job)?, list))
            }
            AnyQuery::ListJobInputs(list) => {
                encoded(list, jobs::inputs(by, self.job(by, list.job)?, list.page))
            }
            AnyQuery::GetDefinition(get) => encoded(get, self.definition(by, get.job)?),
            AnyQuery::GetStudy(get) => encoded(get, self.job(by, get.job)?.study_record()),
            AnyQuery::DecryptVariables(query) => encoded(query, self.decrypt_variables(by, query)?),
            AnyQuery::ListRunning(list) => encoded(list, self.running_on(by, list)),
            AnyQuery::ListFiles(list) => encoded(list, self.files(by.account(), list)),
            AnyQuery::GetFile(get) => encoded(get, self.file(by.account(), get.file)?),
            AnyQuery::ListFileUsers(list) => encoded(list, self.file_users(by, list)),
            AnyQuery::CheckReadable(check) => encoded(check, self.readable(check, asker.wall)),
            AnyQuery::CheckShown(check) => encoded(check, self.shown(by, check)?),
            AnyQuery::CheckStored(check) => encoded(check, self.stored(by, check)),
            AnyQuery::ListNodes(list) => encoded(list, self.nodes(asker, list.page)),
            AnyQuery::ListInputCounts(list) => {
                encoded(list, by_position(self.presence.inputs(), list.page))
            }
            AnyQuery::ListCapabilityReports(list) => {
                let own = matches!(by, Caller::Worker(_)).then_some(asker.node);
                let capability_reports = self
                    .presence
                    .capability_reports(&self.state, own.or(list.node));
                encoded(list, by_position(capability_reports, list.page))
            }
            AnyQuery::GetStatus(get) => encoded(get, self.status(asker.now)),
            AnyQuery::ListAccounts(list) => encoded(list, self.accounts(by, list.page)),
            AnyQuery::GetOwnAccount(get) => encoded(get, self.own_account(by)?),
            AnyQuery::FindTokenOwner(find) => encoded(
                find,
                TokenAccount {
                    account: self.state.directory.token_owner(find.key, asker.wall),
                    ended_sessions: self.state.directory.ended_sessions(find.key),
                },
            ),
            AnyQuery::ListEvents(list) => encoded(list, self.events(by, list.page)),
            AnyQuery::GetReceiptKey(get) => encoded(
                get,
                ClusterSecret {
                    key: Hash(self.config.receipt_key),
                },
            ),
            AnyQuery::GetGatewayKey(get) => encoded(
                get,
                ClusterSecret {
                    key: content::gateway_key(&self.config.receipt_key),
                },
            ),
            AnyQuery::ListAllocators(list) => encoded(list, self.allocators(asker, list)?),
            AnyQuery::GetDemand(get) => encoded(get, self.worker_demand(asker, &get.allocator)?),
            AnyQuery::ListCachedJobs(list) => encoded(list, self.cached_jobs(by, list)),
            AnyQuery::ListSecrets(list) => encoded(
                list,
                by_position(self.state.secrets.records(by.account()), list.page),
            ),
            AnyQuery::GetJobSecrets(get) => encoded(get, self.job_secrets(by, asker.node, get)?),
            AnyQuery::GetRegistryLogin(get) => encoded(get, self.registry_login(get)?),
            AnyQuery::ListUsage(list) => encoded(list, self.usage(by, list)),
            AnyQuery::ListBudgets(list) => encoded(list, self.budgets(by, list.page)),
            AnyQuery::ListProjects(list) => encoded(
                list,
                by_position(self.state.projects.records().cloned(), list.page),
            ),
            AnyQuery::ViewLedger(view) => encoded(view, self.ledger_view(by, &view.path)?),
            AnyQuery::ReadJournal(read) => {
                self.state
                    .ledger
                    .as_ref()
                    .ok_or_else(ErrorReply::no_ledger)?;
                encoded(read, self.state.journal.read(read.position))
            }
            AnyQuery::RequestFiles(ask) => {
                encoded(ask, self.workspace_update(by, ask, asker.now, asker.wall)?)
            }
            AnyQuery::ListAsking(list) => encoded(
                list,
                self.asking_jobs_with_update(by, *list, asker.now, asker.wall),
            ),
            AnyQuery::FindWanted(find) => encoded(find, self.wanted_workers(asker, find)),
            AnyQuery::FindShared(find) => encoded(find, self.shared_directories(asker, find)?),
            AnyQuery::ShareReads(share) => encoded(share, self.share_reads(by, share)?),
            AnyQuery::GetHealth(_) => unreachable!("it is answered at once"),
            AnyQuery::ReadBackup(read) => encoded(read, self.read_backup(read, asker.now)?),
        })
    }

    /// Answers `GetHealth`, which needs no leader. Returns false for any other message.
    pub(super) fn answer_health(&self, received: Received<'_>, turn: &mut Turn<'_>) -> bool {
        let ToMaster::Query(fixed, body) = received.message else {
            return false;
        };
        let Ok(AnyQuery::GetHealth(get)) = AnyQuery::from_record(body) else {
            return false;
        };
        if let Some(by) = self.admit(received, turn) {
            self.send_answer(
                received.from,
                fixed.request,
                &encoded(&get, self.own_health(by, turn)),
                turn,
            );
        }
        true
    }

    pub(super) fn send_answer(&self, to: PeerId, request: u64, body: &[u8], turn: &mut Turn<'_>) {
        let answer = Answer {
            request,
            index: self.state.index,
            term: self.raft.term(),
            ..Answer::DEFAULT
        };
        turn.send(to, answer.frame(turn.node, body));
    }

    /// True if this master has just started, and does not know yet which chunks are running.
    fn is_blind(&self, now: Instant) -> bool {
        let is_unheard = |node: &NodeRecord| !node.has_left && !self.presence.knows_runs(node.node);
        now.since(self.started_at) < BLIND_MAX
            && self
                .state
                .jobs_live
                .iter()
                .any(|job| self.state.jobs[job].index <= self.index_at_start)
            && self
                .state
                .worker_kinds()
                .any(|(_, mut workers)| workers.any(is_unheard))
    }

    fn files(&self, account: AccountId, list: &ListFiles) -> Page<FileRecord> {
        let account = self.state.file_viewer(account);
        let files = &self.state.files;
        let held = numbered(&files.by_number, list.is_newest_first, list.page)
            .filter(|id| files.is_held(**id, account));
        let records =
            held.filter_map(|id| Some((files.get(*id)?.number, files.record(*id, account)?)));
        page_of(after_previous(records, list.page), list.page)
    }

    fn file(&self, account: AccountId, id: FileId) -> Result<FileRecord, ErrorReply> {
        let record = self
            .state
            .files
            .record(id, self.state.file_viewer(account))
            .filter(|_| self.state.may_read(id, account));
        record.ok_or_else(|| ErrorReply::new(ErrorCode::FileUnknown, format!("no file {id}")))
    }

    fn readable(&self, check: &CheckReadable, wall: WallTime) -> KeyRights {
        let reader = self.state.directory.caller(check.key, wall);
        let may_write = self.state.directory.scope(check.key) >= Scope::Write;
        let may_read = |file: &FileId| match reader {
            Caller::Operator(_) | Caller::Account(_) | Caller::Worker(_) if file.is_nil() => {
                may_write
            }
            Caller::Operator(_) => true,
            Caller::Account(account) => self.state.may_read(*file, account),
            Caller::Worker(audience) => self.state.is_file_needed(audience, *file),
            Caller::Invited(_) | Caller::Revoked => false,
        };

        let quota = match reader {
            Caller::Operator(_) | Caller::Account(_) if check.files.contains(&FileId::NIL) => {
                self.state.storage_quota_of(reader.account(), &check.files)
            }
            Caller::Operator(_)
            | Caller::Account(_)
            | Caller::Worker(_)
            | Caller::Invited(_)
            | Caller::Revoked => None,
        };
        KeyRights {
            are_allowed: check.files.iter().map(may_read).collect(),
            quota,
        }
    }

    fn shown(&self, by: Caller, check: &CheckShown) -> Result<FileVerdicts, ErrorReply> {
        let job = self.job(by, check.job)?;
        Ok(FileVerdicts {
            are_allowed: check
                .files
                .iter()
                .map(|file| self.state.may_show(job, *file))
                .collect(),
        })
    }

    fn stored(&self, by: Caller, check: &CheckStored) -> ExistingFiles {
        let account = by.account();
        ExistingFiles {
            removals: self.state.files.removals,
            are_stored: check
                .files
                .iter()
                .map(|file| self.state.may_read(*file, account))
                .collect(),
        }
    }

    fn accounts(&self, by: Caller, paging: Paging) -> Page<AccountRecord> {
        let directory = &self.state.directory;
        let all = by.is_operator().then(|| directory.records());
        let own = directory.record(by.account()).filter(|_| all.is_none());
        let records = own.into_iter().chain(all.into_iter().flatten());

        let held = self.held_by_accounts();
        by_position(records.map(|record| self.with_uses(record, &held)), paging)
    }

    fn own_account(&self, by: Caller) -> Result<AccountRecord, ErrorReply> {
        let record = self.state.directory.record(by.account());
        let record = record.map(|record| self.with_uses(record, &self.held_by_accounts()));
        record.ok_or_else(|| ErrorReply::new(ErrorCode::NotAllowed, "this account was removed"))
    }

    fn events(&self, by: Caller, paging: Paging) -> Page<EventRecord> {
        let is_own = |event: &&EventRecord| by.is_operator() || event.account == by.account();
        let mut events: Vec<&EventRecord> = self
            .state
            .admin_events
            .iter()
            .chain(self.refused.iter())
            .filter(is_own)
            .collect();
        events.sort_by_key(|event| Reverse(event.at));
        by_position(events.into_iter().cloned(), paging)
    }

    fn ledger_view(&self, by: Caller, path: &str) -> Result<LedgerAnswer, ErrorReply> {
        let ledger = self
            .state
            .ledger
            .as_ref()
            .ok_or_else(ErrorReply::no_ledger)?;

        let mut view = match ledger.view_with(&self.mailbox, path) {
            Ok(view) => view,
            Err(Rejection { code, message }) => {
                return Ok(LedgerAnswer::Rejected {
                    code: code.into(),
                    message,
                });
            }
        };

        if !by.is_operator() {
            let job = |uuid: &str| self.state.jobs.get(&uuid.parse().ok()?);
            view.hide_runs(|uuid| job(uuid).is_some_and(|job| owns(by, job)));
        }
        let View { body, next } = view;
        Ok(LedgerAnswer::View {
            json: body.to_string(),
            next,
        })
    }
}

/// True if the answer to this query depends on which chunks are running.
fn is_about_runs(query: &AnyQuery) -> bool {
    matches!(
        query,
        AnyQuery::ListJobs(_)
            | AnyQuery::GetJob(_)
            | AnyQuery::FindJob(_)
            | AnyQuery::ListChunks(_)
            | AnyQuery::ListStates(_)
            | AnyQuery::ListRunning(_)
            | AnyQuery::GetStatus(_)
            | AnyQuery::GetDemand(_)
            | AnyQuery::FindWanted(_)
    )
}
