//! Admits the messages of nodes and clients, and passes each to its handler.

use wire::JobExplained;
use wire::WorkerStatus;
use wire::{
    ChunkRequeued, ChunkSaved, ChunkSignaled, ClientKey, ErrorCode, JobId, Kind, OutputRead,
    PeerId, Role, StreamOpened, ToMaster,
};

use super::Core;
use super::event::{Action, ErrorReply, Received, Turn};
use super::output::ChunkRequest;
use super::reads::PendingRead;
use super::state::{Caller, access};
use super::streams::StreamRequest;
use super::watch::{self, WatchSource};

impl Core {
    pub(super) fn on_received(
        &mut self,
        from: PeerId,
        role: Option<Role>,
        key: ClientKey,
        frame: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let message = match ToMaster::decode(frame) {
            Ok(message) => message,
            Err(error) => {
                let refusal = wire::refusal(turn.node, frame, error);
                return turn
                    .actions
                    .extend(refusal.map(|frame| Action::Send { to: from, frame }));
            }
        };

        let received = Received {
            from,
            role,
            key,
            message,
            frame,
        };
        if self.answer_health(received, turn) {
            return;
        }
        if !self.is_ready() {
            self.note_before_leading(received, turn);
            return self.redirect(received, turn);
        }

        let Some(by) = self.admit(received, turn) else {
            return;
        };
        self.dispatch(received, by, turn);
    }

    /// Records a heartbeat that arrives while this master does not lead.
    fn note_before_leading(&mut self, received: Received<'_>, turn: &mut Turn<'_>) {
        let message = received.message;
        if let ToMaster::LoadBalancerHeartbeat(fixed, body) = message {
            // Ignore a decoding error: the message is redirected in any case.
            let _ = self
                .presence
                .on_balancer_heartbeat(&self.state, &fixed, body, turn.now);
        } else if let ToMaster::WorkerStatus(fixed @ WorkerStatus { num_runs: 0, .. }, body) =
            message
            && access::admit(
                &self.state,
                received.sender(&self.state, turn.wall),
                &message,
            )
            .is_ok()
        {
            self.note_heartbeat(&fixed, body, turn);
        }
    }

    /// Passes an admitted message to its handler.
    fn dispatch(&mut self, received: Received<'_>, by: Caller, turn: &mut Turn<'_>) {
        let from = received.from;
        match received.message {
            ToMaster::SubmitJob(..)
            | ToMaster::SubmitGraph(..)
            | ToMaster::CancelJob(..)
            | ToMaster::RecordFile(..)
            | ToMaster::NodeHello(..)
            | ToMaster::ChangeMaster(..)
            | ToMaster::SwitchBuild(..)
            | ToMaster::DropFiles(..)
            | ToMaster::PinFile(..)
            | ToMaster::ForgetJob(..)
            | ToMaster::ChangeNode(..)
            | ToMaster::ChangeAccess(..)
            | ToMaster::ShareJob(..)
            | ToMaster::ChangeJob(..)
            | ToMaster::ExtendWorkspace(..)
            | ToMaster::AdoptResults(..)
            | ToMaster::LedgerCommand(..)
            | ToMaster::LeaseRequest(..)
            | ToMaster::Lost(..) => self.on_request(received, false, turn),
            ToMaster::WorkerStatus(fixed, _) if fixed.num_runs > 0 => {
                self.on_request(received, false, turn)
            }
            ToMaster::WorkerStatus(fixed, body) => self.on_heartbeat(from, &fixed, body, turn),
            ToMaster::LoadBalancerHeartbeat(fixed, body) => {
                self.on_balancer_heartbeat(from, &fixed, body, turn)
            }
            ToMaster::WorkerCapabilityReport(fixed, body) => {
                self.presence
                    .on_capability_report(&self.state, &fixed, body)
            }
            ToMaster::Query(..) => self.answer_when_confirmed(received, turn),
            // Only a watch that is ahead of this state needs leadership confirmed. Other answers
            // name the range of indexes that they cover, so they are correct even if this leader
            // was replaced.
            ToMaster::Watch(fixed, _) if watch::is_ahead(&fixed, &self.state) => {
                self.answer_when_confirmed(received, turn);
            }
            ToMaster::Watch(fixed, _) => self.on_watch(from, by, &fixed, turn),
            ToMaster::ReadOutput(fixed, _) => self.relay(from, by, ChunkRequest::Read(fixed), turn),
            ToMaster::RequeueChunk(fixed, _) => {
                self.relay(from, by, ChunkRequest::Requeue(fixed), turn)
            }
            ToMaster::SignalChunk(fixed, _) => {
                self.relay(from, by, ChunkRequest::Signal(fixed), turn)
            }
            ToMaster::SaveChunk(fixed, _) => self.relay(from, by, ChunkRequest::Save(fixed), turn),
            ToMaster::OpenStream(fixed, body) => {
                let request = StreamRequest {
                    from,
                    by,
                    fixed,
                    purpose: body.to_vec(),
                };
                self.on_open_stream(request, turn);
            }
            ToMaster::OutputRead(fixed, body) => {
                self.outputs.on_answer(
                    from,
                    fixed.request,
                    |read| OutputRead {
                        request: read.request,
                        ..fixed
                    },
                    body,
                    turn,
                );
            }
            ToMaster::ChunkRequeued(fixed, body) => {
                self.outputs.on_answer(
                    from,
                    fixed.request,
                    |read| ChunkRequeued {
                        request: read.request,
                        ..fixed
                    },
                    body,
                    turn,
                );
            }
            ToMaster::ChunkSignaled(fixed, body) => {
                self.outputs.on_answer(
                    from,
                    fixed.request,
                    |read| ChunkSignaled {
                        request: read.request,
                        ..fixed
                    },
                    body,
                    turn,
                );
            }
            ToMaster::ChunkSaved(fixed, body) => {
                self.outputs.on_answer(
                    from,
                    fixed.request,
                    |read| ChunkSaved {
                        request: read.request,
                        ..fixed
                    },
                    body,
                    turn,
                );
            }
            ToMaster::StreamOpened(fixed, body) => {
                self.outputs.on_answer(
                    from,
                    fixed.request,
                    // The client uses the worker's identity to decide whether it trusts the stream.
                    |read| StreamOpened {
                        request: read.request,
                        worker_uuid: read.worker,
                        ..fixed
                    },
                    body,
                    turn,
                );
            }
            ToMaster::ExplainJob(fixed, _) => {
                if let Err(error) = self.outputs.on_explain(from, by, fixed, &self.state, turn) {
                    turn.refuse(
                        from,
                        Kind::ExplainJob,
                        fixed.request,
                        fixed.job_uuid,
                        &error,
                    );
                }
            }
            ToMaster::JobExplained(fixed, body) => {
                self.outputs.on_answer(
                    from,
                    fixed.request,
                    |read| JobExplained {
                        request: read.request,
                        ..fixed
                    },
                    body,
                    turn,
                );
            }
            // A master expects no replies on this socket, so it ignores errors.
            ToMaster::Error(..) => {}
            ToMaster::FileRequest(fixed, _) => {
                let error = ErrorReply::new(
                    ErrorCode::FileUnknown,
                    "masters store no files: ask a storage node",
                );
                turn.refuse(from, Kind::FileRequest, fixed.request, JobId::NIL, &error);
            }
        }
    }

    /// Returns the sender of a message, or refuses the message if the sender may not send it.
    pub(super) fn admit(&self, received: Received<'_>, turn: &mut Turn<'_>) -> Option<Caller> {
        let sender = received.sender(&self.state, turn.wall);
        match access::admit(&self.state, sender, &received.message) {
            Ok(()) => Some(sender.by),
            Err(why) => {
                turn.refuse_received(
                    received,
                    &ErrorReply::new(ErrorCode::NotAllowed, why.to_string()),
                );
                None
            }
        }
    }

    /// Forwards a request to the worker that runs its chunk.
    fn relay(&mut self, from: PeerId, by: Caller, request: ChunkRequest, turn: &mut Turn<'_>) {
        if let Err(error) =
            self.outputs
                .on_request(from, by, request, &self.state, &self.presence, turn)
        {
            turn.refuse(
                from,
                request.kind(),
                request.number(),
                request.job(),
                &error,
            );
        }
    }

    fn on_watch(&mut self, from: PeerId, by: Caller, fixed: &wire::Watch, turn: &mut Turn<'_>) {
        let source = WatchSource {
            state: &self.state,
            receipt_key: &self.config.receipt_key,
            term: self.raft.term(),
        };
        let hold = self.config.timings.watch_hold_ms;
        if let Err(error) = self
            .watchers
            .on_watch((from, by), fixed, source, hold, turn)
        {
            turn.refuse(from, Kind::Watch, fixed.request, fixed.job_uuid, &error);
        }
    }

    /// Answers a message after the other masters have confirmed that this master is still the
    /// leader.
    pub(super) fn answer_when_confirmed(&mut self, received: Received<'_>, turn: &mut Turn<'_>) {
        let owner = received.sender(&self.state, turn.wall).by.into();
        if !self.reads.push(
            PendingRead::new(received, owner),
            self.config.limits.reads_max,
        ) {
            let error = ErrorReply::new(ErrorCode::Busy, "too many queries are waiting");
            turn.refuse_received(received, &error);
        }
    }

    pub(super) fn answer_reads(&mut self, turn: &mut Turn<'_>) {
        for read in self.reads.take_confirmed(self.state.index) {
            let received = read.received();
            // The key may have been revoked since the message arrived.
            let Some(by) = self.admit(received, turn) else {
                continue;
            };
            if let ToMaster::Query(fixed, body) = received.message {
                self.on_query(read.from, by, &fixed, body, turn);
            } else if let ToMaster::Watch(fixed, _) = received.message {
                self.on_watch(read.from, by, &fixed, turn);
            } else {
                self.on_request(received, true, turn);
            }
        }
    }

    /// Fails the requests for output that a worker has not answered in time.
    pub(super) fn expire_output_reads(&mut self, turn: &mut Turn<'_>) {
        while let Some(read) = self.outputs.pop_expired(turn.now) {
            let node = self.state.nodes.get(&read.worker);
            let name = node.map_or("the worker".into(), |node| {
                format!("{} {}", node.role, node.full_name())
            });
            let error = ErrorReply::new(ErrorCode::NotReady, format!("{name} does not answer"));
            turn.refuse(read.from, read.kind, read.request, read.job, &error);
        }
    }
}
