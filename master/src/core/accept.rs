//! Checks requests before the leader adds them to the log.
//!
//! Entries cannot be removed from the log, so invalid requests are refused here. A request is
//! invalid if it breaks a rule, names an unknown file, has an invalid receipt, needs resources that
//! no worker has, or reports a live worker as lost. Conditions that depend on other requests are
//! checked again when the entry is applied; checking them here only avoids useless entries.

mod jobs;
mod nodes;

use content::SealedRange;
use ledger::{Admission, Mailbox};
use wire::record::{Receipt, StoredFile};
use wire::{
    AccountId, ChunkSet, ClientKey, ErrorCode, Kind, Lost, StatusState, ToMaster, WallTime,
};

use wire::change::{AccessChange, ClientId, PinStep, client_of};

use super::backlog::{PendingReply, ReplyKind, RequestKey};
use super::entry::{
    CANCEL_RUNNING_MAX, Cancel, LogRequest, RecordedFile, ResultBatch, from_account,
};
use super::event::{ErrorReply, LogLevel, Received, Turn};
use super::state::{Caller, RequestOutcome, access};
use super::{Core, task};

/// The result of checking a request. `Ok(None)` means that the request needs a log entry.
/// `Ok(Some(outcome))` answers it without an entry, for example because it was applied before or
/// has no effect.
type Check = Result<Option<RequestOutcome>, ErrorReply>;

const PROPOSE: Check = Ok(None);
const UNCHANGED: Check = Ok(Some(RequestOutcome::Changed { changed: 0 }));

fn refuse(code: ErrorCode, detail: impl Into<String>) -> Check {
    Err(ErrorReply::new(code, detail))
}

impl Core {
    /// Handles a message that may need a log entry. `is_current` is true if this master has
    /// confirmed, after the message arrived, that it still leads.
    pub(super) fn on_request(
        &mut self,
        received: Received<'_>,
        is_current: bool,
        turn: &mut Turn<'_>,
    ) {
        let Received {
            from,
            message,
            frame,
            ..
        } = received;
        let sender = received.sender(&self.state, turn.wall);
        let kind = message.kind();
        let request = message.request();
        let key = RequestKey::Numbered {
            from,
            kind,
            request,
        };
        let common = PendingReply::none(key, kind, frame.len());
        let mut reply = PendingReply {
            to: Some(from),
            owner: sender.by.into(),
            request,
            ..common
        };

        let parsed = match LogRequest::decode(frame) {
            Ok(parsed) => parsed,
            Err(error) => return self.refuse(&reply, error.into(), turn),
        };

        // The request that enters the log instead of the one that was received.
        let mut replacement = None;
        let check = match access::check(&self.state, sender.by, sender.scope, &parsed) {
            Ok(_) => self.check_request(
                &parsed,
                received,
                sender.by,
                &mut reply,
                &mut replacement,
                turn,
            ),
            // A tree directly follows the records of its parts. Access is checked again when it is applied.
            Err(RequestOutcome::UnknownFile { .. })
                if let LogRequest::RecordFile(recorded) = &parsed
                    && self.backlog.has_any(from, Kind::RecordFile) =>
            {
                self.check_receipts(&recorded.file).and(PROPOSE)
            }
            Err(refused) => {
                // The request is checked again once leadership is confirmed. Record the refusal
                // only then.
                if let (RequestOutcome::Refused(why), Caller::Account(account), true) =
                    (&refused, sender.by, is_current)
                {
                    self.refused
                        .push(turn.wall, account, format!("refused: {why}"));
                }
                Ok(Some(refused))
            }
        };

        match check {
            // Another master may lead by now and have newer state, so confirm leadership before
            // answering. Proposals need no such confirmation, because a replaced leader cannot
            // commit them.
            Ok(Some(_)) | Err(_) if !is_current => self.answer_when_confirmed(received, turn),
            Ok(Some(outcome)) => self.answer(&reply, &outcome, self.state.index, turn),
            Err(error) => {
                if let LogRequest::Lost(Lost { worker_uuid, .. }, _) = &parsed {
                    let line = format!(
                        "did not declare worker {worker_uuid} lost: {}",
                        error.detail
                    );
                    turn.log(LogLevel::Info, line);
                }
                self.refuse(&reply, error, turn)
            }
            Ok(None) => self.enter(parsed, received, reply, replacement, turn),
        }
    }

    /// Checks a request that its sender is authorized to make, and fills in how to reply to it.
    fn check_request(
        &mut self,
        request: &LogRequest<'_>,
        received: Received<'_>,
        by: Caller,
        reply: &mut PendingReply,
        replacement: &mut Option<Vec<u8>>,
        turn: &Turn<'_>,
    ) -> Check {
        let owner = match self.state.owner_of_new(by, &request.submits()) {
            Ok(owner) => owner,
            Err(refused) => return Ok(Some(refused)),
        };

        match request {
            LogRequest::Submit(submit) => {
                reply.job = submit.job;
                self.check_submission(request, received.frame, owner, replacement, turn)
            }
            LogRequest::SubmitGraph(graph) => {
                reply.job = graph.graph;
                self.check_submission(request, received.frame, owner, replacement, turn)
            }
            LogRequest::Cancel(cancel) => {
                reply.job = cancel.job;
                self.check_cancel(cancel)
            }
            LogRequest::RecordFile(recorded) => {
                self.check_file(recorded, by.account(), client_of(reply.request))
            }
            LogRequest::Results(results) => {
                reply.job = results.job;
                reply.reply = ReplyKind::ResultConfirmed;
                reply.key = RequestKey::Batch {
                    worker: results.worker,
                    boot: results.boot,
                    batch: results.batch,
                };
                self.on_results(results, received, turn)
            }
            LogRequest::Register(record) => {
                reply.reply = ReplyKind::NodeWelcome {
                    node: record.node,
                    boot: record.boot,
                };
                let check = self.check_registration(record);
                self.presence
                    .on_contact(&self.state, record.node, record.boot, turn.now);
                check
            }
            LogRequest::Lost(lost, items) => self.check_lost(lost, items, replacement, turn.now),
            LogRequest::Lease(list) => {
                reply.reply = ReplyKind::Lease(list.sender());
                self.check_lease(list, replacement, turn.now)
            }
            LogRequest::ChangeMaster(change) => {
                reply.key = RequestKey::MasterChange;
                self.check_master_change(change)
            }
            LogRequest::SwitchBuild(build) if *build == self.config.build => UNCHANGED,
            LogRequest::SwitchBuild(_) if self.switch.is_some() => {
                refuse(ErrorCode::Busy, "a switch is in progress")
            }
            LogRequest::SwitchBuild(build) => self.check_voters_have(build).and(PROPOSE),
            LogRequest::DropFiles(..) => PROPOSE,
            // Deleting files cannot help an upload that is larger than every disk.
            LogRequest::Pin(_, PinStep::MakeSpace { bytes, .. })
                if self.presence.exceeds_storage(&self.state, *bytes) =>
            {
                UNCHANGED
            }
            LogRequest::Pin(_, PinStep::MakeSpace { .. }) => PROPOSE,
            LogRequest::Pin(file, _) if self.state.files.get(*file).is_none() => {
                Ok(Some(RequestOutcome::UnknownFile { file: *file }))
            }
            LogRequest::Pin(..) => PROPOSE,
            LogRequest::Forget(job) => {
                reply.job = *job;
                match self.state.jobs.get(job) {
                    None if self.state.is_forgotten(*job) => UNCHANGED,
                    None => Ok(Some(RequestOutcome::UnknownJob { job: *job })),
                    Some(_) => PROPOSE,
                }
            }
            LogRequest::ChangeNode(_) if matches!(by, Caller::Worker(_)) => PROPOSE,
            LogRequest::ChangeNode(change) => self.check_node_change(*change, turn.now),
            LogRequest::Share(share) => {
                if self.state.jobs.contains_key(&share.job) {
                    PROPOSE
                } else {
                    Ok(Some(RequestOutcome::UnknownJob { job: share.job }))
                }
            }
            LogRequest::ChangeJob(change) => self.check_job_change(*change, turn),
            LogRequest::ChangeAccess(AccessChange::SetSecret(secret)) => {
                *replacement = Some(self.encrypt_secret(by.account(), secret)?);
                PROPOSE
            }
            LogRequest::ChangeAccess(_)
            | LogRequest::Adopt(_)
            | LogRequest::ExtendWorkspace(..) => PROPOSE,
            LogRequest::Command(command)
                if self.state.authorized_key(command, received.key).is_some() =>
            {
                PROPOSE
            }
            LogRequest::Command(command) => self.check_command(command),
            LogRequest::GrantEpoch(_)
            | LogRequest::Survived(..)
            | LogRequest::Abandon(_)
            | LogRequest::Meter(_)
            | LogRequest::AddFileRequests(_)
            | LogRequest::AbandonFileRequests(_)
            | LogRequest::ArchiveSegment(_)
            | LogRequest::ArchiveShard(_)
            | LogRequest::ArchiveDefinition(_)
            | LogRequest::ArchiveJournal(_)
            | LogRequest::Expire(_)
            | LogRequest::ImportKeys(_)
            | LogRequest::StoreSecret(_)
            | LogRequest::ShareKey(_)
            | LogRequest::FoundLedger(_)
            | LogRequest::TickLedger { .. }
            | LogRequest::RunTask(..) => {
                refuse(ErrorCode::NotAllowed, "only the leader makes this request")
            }
        }
    }

    /// Records the contact with a worker, and checks its results.
    fn on_results(
        &mut self,
        results: &ResultBatch,
        received: Received<'_>,
        turn: &Turn<'_>,
    ) -> Check {
        let Received {
            from,
            role,
            message,
            ..
        } = received;
        self.presence
            .on_contact(&self.state, results.worker, results.boot, turn.now);
        self.outputs.on_contact(results.worker, from);
        if let ToMaster::WorkerStatus(status, _) = message {
            self.presence.on_inputs(&self.state, &status);
        }

        // A peer without a role uses a local socket, and is trusted.
        match role.is_some() && results.has_ended() && !self.is_sealed(results) {
            true => refuse(
                ErrorCode::NotAllowed,
                "these chunks were not assigned to this worker",
            ),
            false => self.check_results(results),
        }
    }

    /// Adds the fields that the leader sets and the sender's key to a checked request, and queues
    /// it for the log.
    fn enter(
        &mut self,
        parsed: LogRequest<'_>,
        received: Received<'_>,
        mut reply: PendingReply,
        replacement: Option<Vec<u8>>,
        turn: &mut Turn<'_>,
    ) {
        let Received {
            key: sender, frame, ..
        } = received;
        if let LogRequest::ChangeMaster(change) = parsed {
            return self.backlog.push_change(reply, change, frame.to_vec());
        }

        let extended = if let LogRequest::Cancel(cancel) = &parsed {
            self.stamp_cancel(cancel)
        } else if let LogRequest::Command(command) = &parsed {
            task::with_job(&self.state, command, turn.node)
        } else {
            replacement
        };

        let mut frame = extended.unwrap_or_else(|| frame.to_vec());
        if sender != ClientKey::default() {
            frame = from_account(sender, &frame);
        }

        if let LogRequest::SwitchBuild(build) = parsed {
            return self.begin_switch(build, reply, frame);
        }
        reply.size = frame.len();
        self.queue(reply, frame, turn);
    }

    /// Adds the list of running chunks to a cancel request. Only the leader knows which chunks run,
    /// and all masters must distinguish them from waiting ones.
    fn stamp_cancel(&self, cancel: &Cancel) -> Option<Vec<u8>> {
        let job = &self.state.jobs[&cancel.job];
        let mut running = self.presence.running_of(job, cancel.range);
        running.truncate(CANCEL_RUNNING_MAX);
        (!running.is_empty()).then(|| Cancel { running, ..*cancel }.frame())
    }

    /// Adds a request to the next entry, unless it is in progress already.
    fn queue(&mut self, reply: PendingReply, frame: Vec<u8>, turn: &mut Turn<'_>) {
        if self.backlog.contains(reply.key) {
            // The earlier copy of the request may still be committed, so the repetition must not
            // fail permanently. On a full disk, reply `Busy` so that the client does not consider
            // this master dead.
            if self.is_disk_full && matches!(reply.key, RequestKey::Numbered { .. }) {
                self.refuse(&reply, ErrorReply::disk_busy(), turn);
            }
            return;
        }

        let is_new = matches!(
            reply.kind,
            Kind::SubmitJob | Kind::SubmitGraph | Kind::RecordFile
        );
        // When disk space is low, requests that end or delete something are accepted, because they
        // may free space.
        if self.is_disk_full || (self.is_disk_low && is_new) {
            return self.refuse(&reply, self.no_disk_space(turn.now), turn);
        }

        let limits = &self.config.limits;
        if !self
            .backlog
            .has_capacity(&reply, limits.backlog_max, limits.backlog_bytes_max)
        {
            let error = ErrorReply::new(ErrorCode::Busy, "too many requests are in progress");
            return self.refuse(&reply, error, turn);
        }

        self.backlog.push(reply, frame);
    }

    fn check_cancel(&self, cancel: &Cancel) -> Check {
        match self.state.jobs.get(&cancel.job) {
            None => Ok(Some(RequestOutcome::UnknownJob { job: cancel.job })),
            Some(job) if job.open.count_in(cancel.range) == 0 => UNCHANGED,
            Some(_) => PROPOSE,
        }
    }

    fn check_file(&self, recorded: &RecordedFile, account: AccountId, client: ClientId) -> Check {
        let RecordedFile { file, parts, .. } = recorded;
        self.check_receipts(file)?;
        // A known file needs a new entry only if this client has no recent claim on it.
        let half = self.config.retention.idle_files_s.as_micros() as u64 / 2;
        let since = WallTime(self.state.stamp.0.saturating_sub(half));
        let is_new = !self.state.files.is_held(file.file, account)
            || !self.state.files.is_stored(file, parts, client, since);
        if is_new { PROPOSE } else { UNCHANGED }
    }

    /// Checks that storage nodes have confirmed the file, and that at least one of them still
    /// exists.
    pub(super) fn check_receipts(&self, file: &StoredFile) -> Result<(), ErrorReply> {
        let is_valid = |receipt: &Receipt| {
            let key = &self.config.receipt_key;
            content::verify_receipt(
                key,
                receipt.node,
                file.file,
                file.hash,
                file.length,
                &receipt.mac,
            )
        };
        let exists = |receipt: &Receipt| !self.state.files.gone.contains(&receipt.node);
        if file.receipts.iter().any(exists) && file.receipts.iter().all(is_valid) {
            return Ok(());
        }

        let detail = format!(
            "file {} of {} bytes has no valid receipt",
            file.file, file.length
        );
        Err(ErrorReply::new(ErrorCode::ReceiptInvalid, detail))
    }

    /// True if a load balancer assigned all chunks of these results to the worker. The proof is the
    /// seals: the MACs that load balancers attach to assignments.
    fn is_sealed(&self, results: &ResultBatch) -> bool {
        let ResultBatch {
            job,
            attempt,
            epoch,
            worker,
            ref seals,
            ref runs,
            ..
        } = *results;

        let key = content::seal_key(&self.config.receipt_key);
        let mut assigned = ChunkSet::new();
        for claimed in seals {
            let range = claimed.range();
            let sealed = SealedRange {
                job,
                range,
                attempt,
                epoch,
                worker,
            };
            if range.is_within(u32::MAX) && content::seal(key, &sealed) == *claimed {
                assigned.insert(range);
            }
        }

        runs.iter()
            .all(|run| assigned.count_in(run.range()) == u64::from(run.range().count))
    }

    fn check_results(&self, results: &ResultBatch) -> Check {
        let is_metered = self.state.meter.has_news(results);
        let Some(job) = self.state.jobs.get(&results.job) else {
            return if is_metered {
                PROPOSE
            } else {
                Ok(Some(RequestOutcome::UnknownJob { job: results.job }))
            };
        };
        job.check_runs(&results.runs)?;
        if let Err(refused) = self.state.check_reused(job, results) {
            return Ok(Some(refused));
        }
        if job.partial_outputs.lacks_references(results) {
            return refuse(
                ErrorCode::ReceiptInvalid,
                "this checkpoint refers to an earlier one that is no longer kept",
            );
        }

        let ResultBatch {
            attempt,
            state,
            ref runs,
            ..
        } = *results;
        let is_closed = runs.iter().all(|run| job.open.count_in(run.range()) == 0);
        let is_success = state == StatusState::Succeeded;
        if (is_closed || !results.changes_chunks())
            && !job.wants_partial_outputs(attempt, is_success, runs)
            && !is_metered
            && self.state.reported(results).is_empty()
        {
            return UNCHANGED;
        }

        // The worker keeps the results and sends them again.
        if self.is_full_of_records() {
            return refuse(
                ErrorCode::Busy,
                "too many results are waiting to be archived",
            );
        }
        results
            .files
            .iter()
            .try_for_each(|file| self.check_receipts(file))?;
        PROPOSE
    }

    /// Answers ledger commands that need no log entry.
    fn check_command(&mut self, command: &[u8]) -> Check {
        match &self.state.ledger {
            // After the leadership is confirmed, the command is checked again and gets the same
            // answer.
            Some(ledger) if Mailbox::takes(command) => {
                let reply = self.mailbox.post(ledger, command).encode();
                Ok(Some(RequestOutcome::Replied {
                    reply,
                    hash: ledger.hash(),
                }))
            }
            Some(ledger) => match ledger.admit(command) {
                Admission::Propose => Ok(self.state.check_secrets_of_order(command).err()),
                Admission::Answered(reply) | Admission::Refused(reply) => {
                    Ok(Some(RequestOutcome::Replied {
                        reply: reply.encode(),
                        hash: ledger.hash(),
                    }))
                }
            },
            None if self.config.genesis.is_some() => {
                refuse(ErrorCode::NotReady, "the ledger is being created")
            }
            None => Err(ErrorReply::no_ledger()),
        }
    }
}
