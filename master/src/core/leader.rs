//! Proposes log entries as the leader, and replies to their requests when they are applied.

use raft::eraftpb::ConfChangeType;
use wire::change::MasterStep;
use wire::record::NodeList;
use wire::{
    BootNonce, Committed, ErrorCode, FixedPart, Hash, Instant, JobAccepted, LedgerReply, NodeId,
    NodeWelcome, Record, ResultConfirmed, Role, Writer,
};

use super::backlog::{PendingReply, ReplyKind};
use super::entry::MasterChange;
use super::event::{ErrorReply, LogLevel, Turn};
use super::raft_id::raft_id;
use super::state::RequestOutcome;
use super::{Core, log};

impl Core {
    /// Returns the time at which to propose the next entry.
    pub(super) fn flush_deadline(&self, now: Instant) -> Option<Instant> {
        let entry_bytes_max = self.config.limits.entry_bytes_max;
        let interval = self.config.timings.results_interval_ms;
        let deadline =
            self.backlog
                .next_deadline(now, self.raft.is_persisting(), entry_bytes_max, interval);
        deadline.filter(|_| self.raft.is_leader() && self.switch.is_none())
    }

    /// Proposes the queued requests, if their deadline is reached.
    pub(super) fn flush(&mut self, turn: &mut Turn<'_>) {
        if self
            .flush_deadline(turn.now)
            .is_none_or(|deadline| deadline > turn.now)
        {
            return;
        }

        if let Some((reply, change, frame)) = self.backlog.take_change() {
            self.propose_change(reply, &change, &frame, turn);
        }

        let (replies, frames) = self.backlog.take_queued(turn.now);
        if replies.is_empty() {
            return;
        }

        let entry = log::encode_entry(turn.wall, frames.iter().map(|frame| &frame[..]));
        match self
            .raft
            .propose(log::with_build(&self.config.build, &entry))
        {
            Some(index) => self.backlog.on_proposed(index, replies),
            None => {
                for reply in replies {
                    self.backlog.remove(&reply);
                    self.refuse(
                        &reply,
                        ErrorReply::new(ErrorCode::Busy, "too many uncommitted log entries"),
                        turn,
                    );
                }
            }
        }
    }

    fn propose_change(
        &mut self,
        reply: PendingReply,
        change: &MasterChange,
        frame: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let entry = log::with_build(&self.config.build, &log::encode_entry(turn.wall, [frame]));
        let kind = match change.step {
            MasterStep::Add(_) => ConfChangeType::AddLearnerNode,
            MasterStep::Promote => ConfChangeType::AddNode,
            MasterStep::Remove => ConfChangeType::RemoveNode,
        };
        match self.raft.propose_change(raft_id(change.node), kind, entry) {
            Some(index) => self.backlog.on_proposed(index, vec![reply]),
            None => {
                self.backlog.remove(&reply);
                self.refuse(&reply, ErrorReply::change_in_progress(), turn);
            }
        }
    }

    /// Replies to a request with its outcome. `index` is the index of its entry, or of the state
    /// that already contained the request.
    pub(super) fn answer(
        &self,
        reply: &PendingReply,
        outcome: &RequestOutcome,
        index: u64,
        turn: &mut Turn<'_>,
    ) {
        let Some(to) = reply.to else { return };
        let request = reply.request;
        let error = match outcome {
            RequestOutcome::Accepted { number, index, .. } => {
                let number = *number;
                let term = self.term_of(*index);
                let fixed = JobAccepted {
                    request,
                    number,
                    term,
                    index: *index,
                    ..JobAccepted::DEFAULT
                };
                return turn.send(to, fixed.frame(turn.node, b""));
            }
            RequestOutcome::Changed { changed } => {
                match self.confirmation(reply, *changed, index) {
                    Ok(frame) => return turn.send(to, frame),
                    Err(error) => error,
                }
            }
            RequestOutcome::Replied { reply, .. } => {
                let fixed = LedgerReply {
                    request,
                    term: self.term_of(index),
                    index,
                    ..LedgerReply::DEFAULT
                };
                return turn.send(to, fixed.frame(turn.node, reply));
            }
            RequestOutcome::ExistsDifferent { detail } => {
                ErrorReply::new(ErrorCode::ExistsDifferent, detail.as_str())
            }
            RequestOutcome::UnknownJob { job } => ErrorReply::unknown_job(*job),
            RequestOutcome::UnknownFile { file } => {
                let detail =
                    format!("file {file} is not stored, or is being deleted: upload it again");
                ErrorReply::new(ErrorCode::FileUnknown, detail)
            }
            RequestOutcome::NeededFile { file } => {
                ErrorReply::new(ErrorCode::InvalidRequest, format!("file {file} is in use"))
            }
            RequestOutcome::StaleEpoch { current } => ErrorReply::new(
                ErrorCode::StaleEpoch,
                format!("the current epoch is {current}"),
            ),
            RequestOutcome::Refused(error) => error.clone().into(),
        };
        self.refuse(reply, error, turn);
    }

    /// Returns the term of an entry, or 0 if the log no longer contains the entry.
    fn term_of(&self, index: u64) -> u64 {
        self.raft.log().term_of(index).unwrap_or(0)
    }

    fn confirmation(
        &self,
        reply: &PendingReply,
        changed: u64,
        index: u64,
    ) -> Result<Vec<u8>, ErrorReply> {
        let node = self.config.node;
        Ok(match reply.reply {
            ReplyKind::ResultConfirmed => ResultConfirmed {
                batch: reply.request,
                index: self.state.index,
                ..ResultConfirmed::DEFAULT
            }
            .frame(node, b""),
            ReplyKind::NodeWelcome { node, boot } => self.welcome(reply.request, node, boot)?,
            ReplyKind::Lease(to) => self.lease_reply(reply.request, to)?,
            ReplyKind::Committed => {
                let request = reply.request;
                let term = self.term_of(index);
                Committed {
                    request,
                    term,
                    index,
                    changed,
                    ..Committed::DEFAULT
                }
                .frame(node, b"")
            }
        })
    }

    /// The answer to a `node_hello`, unless a newer boot of the node is registered.
    fn welcome(&self, request: u64, node: NodeId, boot: BootNonce) -> Result<Vec<u8>, ErrorReply> {
        if let Some(newer) = self
            .state
            .nodes
            .get(&node)
            .filter(|record| record.boot > boot)
        {
            let detail = format!(
                "a newer boot of {} is registered: {}",
                newer.name,
                newer.boot.start_counter()
            );
            return Err(ErrorReply::new(ErrorCode::InvalidRequest, detail));
        }

        let mut list = NodeList::default();
        let mut size = 0;
        for record in self.state.listed_nodes() {
            // With thousands of storage nodes, the list does not fit. The node fetches the rest
            // with a query.
            if size >= wire::limit::BLOCK_SIZE {
                break;
            }
            let record = self.with_bulk_token(node, record.clone());
            // The number of the field and the length take at most four bytes.
            size += record.record_size() + 4;
            list.nodes.push(record);
        }

        let role = self
            .state
            .nodes
            .get(&node)
            .map_or(Role::Client, |record| record.role);
        let keys = self.state.directory.admitted(role);
        let num_keys = keys.len() as u32;
        let mut body = Writer::new();
        body.raw(&list.to_record()).plain(&keys[..]);

        let fixed = NodeWelcome {
            request,
            index: self.state.index,
            term: self.raft.term(),
            nodes_version: self.state.welcome_version(node),
            replicas: self.config.replicas,
            num_keys,
            generation: self.state.generation(),
            seal_key: if role == Role::LoadBalancer {
                content::seal_key(&self.config.receipt_key)
            } else {
                Hash::NIL
            },
            ..NodeWelcome::DEFAULT
        };
        Ok(fixed.frame(self.config.node, &body.bytes))
    }

    /// Replies to a request with an error.
    pub(super) fn refuse(&self, reply: &PendingReply, error: ErrorReply, turn: &mut Turn<'_>) {
        let Some(to) = reply.to else { return };
        // `Busy` is not logged, because it may occur thousands of times per second.
        if error.code != ErrorCode::Busy {
            turn.log(
                LogLevel::Debug,
                format!("{:?} refused, {}: {}", reply.kind, error.code, error.detail),
            );
        }
        turn.refuse(to, reply.kind, reply.request, reply.job, &error);
    }
}
