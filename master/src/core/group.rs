//! Messages between masters, and changes of the group and of its leader.

use std::collections::BTreeMap;

use raft::eraftpb::{ConfChangeType, Message, MessageType};
use wire::{
    BootNonce, ErrorCode, Instant, JobId, Kind, MasterAddress, NodeId, PeerId, RaftMessage, Role,
    ToMember, WallTime,
};

use super::Core;
use super::backlog::RequestKey;
use super::entry::{LogRequest, hello_frame};
use super::event::{Action, ErrorReply, LogLevel, Received, Turn};
use super::raft::StepError;
use super::raft::frame::{self, Sender};
use super::raft_id::raft_id;
use super::state::Membership;

/// Ticks between two registrations of a follower.
const HELLO_TICKS: u32 = 10;

impl Core {
    /// True if this master is the only one of its group.
    pub(super) fn is_lone(&self) -> bool {
        self.state.is_lone(self.config.node)
    }

    /// True if this master waits to join a group.
    fn is_joining(&self) -> bool {
        self.state.members.is_empty()
    }

    /// True if this master takes no part in elections yet. See `MasterPeers::no_vote_until`.
    pub(super) fn is_vote_suspended(&self, now: Instant) -> bool {
        now < self.peers.no_vote_until && !self.is_lone()
    }

    /// Handles a message from another master.
    pub(super) fn on_master(
        &mut self,
        peer: PeerId,
        from: NodeId,
        frame: &[u8],
        payload: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let Ok(message) = ToMember::decode(frame) else {
            return;
        };

        // A leader that joined recently may be missing from this master's state until its snapshot
        // has been fetched.
        let is_member = from != turn.node
            && (self.snapshots.is_fetching_from(from) || self.state.members.contains_key(&from));

        match message {
            ToMember::RaftMessage(fixed, body) => self.on_raft(peer, from, &fixed, body, turn),
            ToMember::Error(error, detail) => self.on_excluded(from, &error, detail, turn),
            ToMember::MasterNotice(notice, _) => self.on_notice(from, &notice, turn),
            _ if !is_member => log_stranger(from, turn),
            ToMember::StateHash(fixed, _) => {
                self.hashes
                    .on_received(from, (fixed.index, fixed.hash), &self.state, turn);
            }
            ToMember::NodeHello(..) => self.on_member_hello(from, frame),
            ToMember::FileRequest(fixed, _) => self.snapshots.on_request(from, &fixed, turn),
            ToMember::FileResponse(fixed, _) => self.snapshots.on_part(from, &fixed, payload, turn),
        }
    }

    /// The newest known boot of a master.
    fn newest_boot(&self, node: NodeId) -> BootNonce {
        let registered = self
            .state
            .nodes
            .get(&node)
            .map_or(BootNonce::NONE, |record| record.boot);
        let received = self
            .peers
            .boots
            .get(&node)
            .copied()
            .unwrap_or(BootNonce::NONE);
        let own = if node == self.config.node {
            self.config.boot
        } else {
            BootNonce::NONE
        };
        registered.max(received).max(own)
    }

    /// Checks whether the sender of a message is a member with undamaged data. Each master counts
    /// its boots in its data directory. A count below the known one means that the directory was
    /// lost; a different boot with the same count means that it was copied. Such a process may lack
    /// entries that were acknowledged under its identity, so it is excluded.
    fn accepts_sender(
        &mut self,
        peer: PeerId,
        from: NodeId,
        fixed: &RaftMessage,
        turn: &mut Turn<'_>,
    ) -> bool {
        let boot = fixed.boot;
        let known = self.newest_boot(from);
        let own_group = self.state.group;
        let is_other_group = own_group != 0 && fixed.group != 0 && fixed.group != own_group;
        // A master without a group may only request a snapshot from the group that it joins.
        let is_unknown = fixed.group == 0 && !self.state.members.contains_key(&from);
        if is_other_group || (is_unknown && !self.is_joining()) {
            log_stranger(from, turn);
            return false;
        }

        // Exclude a removed master only once its removal is durable here. Until then, a crash could
        // undo the removal, and this master would need the removed master's vote again.
        let removed_at = self
            .state
            .removed
            .get(&from)
            .filter(|index| **index <= self.snapshots.durable_index);
        if let Some(index) = removed_at {
            let detail = format!("it was removed from the group at entry {index}");
            self.exclude(peer, from, boot, &detail, turn);
            return false;
        }

        let is_copy = boot != known && boot.start_counter() == known.start_counter();
        if boot < known || is_copy {
            let detail = format!(
                "another process runs as this master with boot {}, and this one has boot {}: its data directory is a \
                 copy, or was emptied",
                known.start_counter(),
                boot.start_counter()
            );
            self.exclude(peer, from, boot, &detail, turn);
            return false;
        }

        if from == turn.node {
            // The other masters accept the process with the newer boot.
            if boot > known {
                let why = "another process was started with a copy of this master's data directory"
                    .to_owned();
                turn.actions.push(Action::Halt { why });
            }
            return false;
        }

        self.peers.boots.insert(from, boot);
        self.peers.extend([from]);
        true
    }

    fn exclude(
        &self,
        peer: PeerId,
        node: NodeId,
        boot: BootNonce,
        detail: &str,
        turn: &mut Turn<'_>,
    ) {
        turn.log(
            LogLevel::Warn,
            format!("excluded boot {} of master {node}", boot.start_counter()),
        );
        let code = ErrorCode::Excluded;
        let kind = Some(Kind::RaftMessage);
        let frame = wire::error_frame(turn.node, code, kind, boot.0, JobId::NIL, detail);
        // Reply on the sender's connection: `Action::ToMaster` could reach the legitimate process
        // instead.
        turn.actions.push(Action::Send { to: peer, frame });
    }

    /// Handles the notice that another master has excluded this one.
    fn on_excluded(&self, from: NodeId, error: &wire::Error, detail: &[u8], turn: &mut Turn<'_>) {
        let is_excluded = ErrorCode::from_number(error.code) == Some(ErrorCode::Excluded);
        if is_excluded && error.request == self.config.boot.0 {
            let name = self
                .state
                .nodes
                .get(&from)
                .map_or(from.to_string(), |record| record.name.clone());
            let why = format!(
                "master {name} has excluded this master: {}",
                wire::bytes_text(detail)
            );
            turn.actions.push(Action::Halt { why });
        }
    }

    fn on_raft(
        &mut self,
        peer: PeerId,
        from: NodeId,
        fixed: &RaftMessage,
        body: &[u8],
        turn: &mut Turn<'_>,
    ) {
        if !self.accepts_sender(peer, from, fixed, turn) {
            return;
        }

        if let Some(record) = self.state.nodes.get(&from) {
            let boot = record.boot;
            self.presence.on_contact(&self.state, from, boot, turn.now);
        }
        self.clocks.read(from, WallTime(fixed.wall), turn.now);

        let Ok(step) = frame::decode(fixed, body, turn.node) else {
            return;
        };
        if step.from != raft_id(from) {
            return;
        }

        if step.msg_type == MessageType::MsgSnapshot {
            return self
                .snapshots
                .on_offer(from, step, &mut self.raft, self.state.index, turn);
        }
        let is_election = matches!(
            step.msg_type,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if is_election && (self.is_joining() || self.is_vote_suspended(turn.now)) {
            return;
        }
        if self.is_joining() && step.msg_type == MessageType::MsgAppend {
            return self.request_first_snapshot(from, &step, turn);
        }

        let is_from_leader = matches!(
            step.msg_type,
            MessageType::MsgAppend | MessageType::MsgHeartbeat
        );
        match self.raft.step(step) {
            // `step` fails if this master has lost acknowledged entries.
            Ok(()) if is_from_leader => self.peers.no_vote_until = turn.now,
            Ok(()) | Err(StepError::Invalid) => {}
            Err(why @ (StepError::Forgotten { .. } | StepError::OtherCommitted { .. })) => {
                turn.actions.push(Action::Halt {
                    why: why.to_string(),
                });
            }
        }
    }

    /// Rejects entries and requests a snapshot in which this master is a member. A joining master
    /// cannot start from the entries alone, because no entry lists the initial masters.
    fn request_first_snapshot(&self, to: NodeId, step: &Message, turn: &mut Turn<'_>) {
        let index = step.index;
        let reject = true;
        let request_snapshot = 1;
        let answer = self.message(MessageType::MsgAppendResponse, step.from, step.term);
        let answer = Message {
            index,
            reject,
            request_snapshot,
            ..answer
        };
        self.send_step(&answer, to, turn);
    }

    /// Builds a Raft message directly, bypassing raft-rs.
    fn message(&self, msg_type: MessageType, to: u64, term: u64) -> Message {
        Message {
            msg_type,
            from: raft_id(self.config.node),
            to,
            term,
            ..Message::default()
        }
    }

    fn send_step(&self, step: &Message, to: NodeId, turn: &mut Turn<'_>) {
        let sender = Sender {
            node: turn.node,
            boot: self.config.boot,
            group: self.state.group,
            wall: turn.own_wall,
        };
        if let Some(frame) = frame::encode(step, &sender, to) {
            turn.send_to_master(to, frame);
        }
    }

    /// Sends the messages of raft-rs to other masters.
    pub(super) fn send_steps(&mut self, steps: Vec<Message>, turn: &mut Turn<'_>) {
        for step in steps {
            let Some(to) = self.peers.node(step.to) else {
                continue;
            };
            if step.msg_type == MessageType::MsgSnapshot {
                self.snapshots.requested_at.insert(step.to, turn.now);
            }
            self.send_step(&step, to, turn);
        }
    }

    /// Registers a follower in the list of nodes.
    fn on_member_hello(&mut self, from: NodeId, frame: &[u8]) {
        let Ok(LogRequest::Register(record)) = LogRequest::decode(frame) else {
            return;
        };
        let is_new = self
            .state
            .nodes
            .get(&from)
            .is_none_or(|known| known.boot < record.boot);
        if self.is_ready() && record.node == from && record.role == Role::Master && is_new {
            self.propose_own(
                RequestKey::MemberRegistration { node: from },
                Kind::NodeHello,
                frame.to_vec(),
            );
        }
    }

    /// Sends this follower's registration to the leader, and repeats it until the log contains the
    /// current boot.
    fn send_hello(&mut self, turn: &mut Turn<'_>) {
        let leader = self
            .peers
            .node(self.raft.leader())
            .filter(|leader| *leader != turn.node);
        let record = self.own_record();
        let is_member = self.state.members.contains_key(&turn.node);
        let is_registered = self.state.nodes.get(&record.node) == Some(&record);
        if let Some(to) =
            leader.filter(|_| is_member && !is_registered && self.is_hello_due(turn.now))
        {
            self.peers.hello_at = Some(turn.now);
            turn.send_to_master(to, hello_frame(&record));
        }
    }

    fn is_hello_due(&self, now: Instant) -> bool {
        let interval = self.config.timings.tick_ms * HELLO_TICKS;
        self.peers
            .hello_at
            .is_none_or(|at| now.since(at) >= interval)
    }

    /// Performs periodic work concerning the other masters.
    pub(super) fn tick_group(&mut self, turn: &mut Turn<'_>) {
        self.send_hello(turn);
        self.connect_members(turn);
        self.send_notices(turn);
        self.promote_learners();
        self.request_exclusion(turn);
        let tick = self.config.timings.tick_ms;
        self.snapshots.on_tick(&mut self.raft, tick, turn);
    }

    /// The address of the leader, in the format of the `not_leader` error. Empty if unknown.
    fn leader_address(&self) -> String {
        let leader = self
            .peers
            .node(self.raft.leader())
            .and_then(|node| self.state.nodes.get(&node));
        leader
            .and_then(MasterAddress::of)
            .map_or_default(|address| address.to_string())
    }

    /// Handles an entry that may have changed the members.
    pub(super) fn on_members_changed(
        &mut self,
        before: &BTreeMap<NodeId, Membership>,
        turn: &mut Turn<'_>,
    ) {
        let after = &self.state.members;
        let changed = before
            .keys()
            .chain(after.keys())
            .find(|node| before.get(node) != after.get(node))
            .copied();
        let Some(node) = changed else { return };

        let (kind, change) = match after.get(&node) {
            Some(Membership::Learner) => (
                ConfChangeType::AddLearnerNode,
                "joined the group as a learner",
            ),
            Some(Membership::Voter) => {
                (ConfChangeType::AddNode, "has caught up and is now a voter")
            }
            None => (ConfChangeType::RemoveNode, "was removed from the group"),
        };
        turn.log(LogLevel::Info, format!("master {node} {change}"));

        self.peers.extend([node]);
        self.raft.apply_change(raft_id(node), kind);
        self.snapshots.has_new_members = true;
        self.connect_members(turn);
    }

    /// After its removal, this master keeps running until another master confirms that it can exit.
    /// The only purpose of the message sent here is to trigger that confirmation.
    fn request_exclusion(&mut self, turn: &mut Turn<'_>) {
        if !self.is_hello_due(turn.now) || !self.state.removed.contains_key(&turn.node) {
            return;
        }
        self.peers.hello_at = Some(turn.now);
        for to in self.state.members.keys() {
            let step = self.message(
                MessageType::MsgHeartbeatResponse,
                raft_id(*to),
                self.raft.term(),
            );
            self.send_step(&step, *to, turn);
        }
    }

    /// Connects to masters that are new or have moved, and disconnects from removed ones.
    fn connect_members(&mut self, turn: &mut Turn<'_>) {
        let others = self.state.members.keys().filter(|node| **node != turn.node);
        let records = others
            .filter_map(|node| self.state.nodes.get(node))
            .chain(self.former_masters(turn.wall));
        let reachable = records.filter(|record| !record.bulk_endpoint.is_empty());
        let wanted: BTreeMap<_, _> = reachable
            .map(|it| (it.node, (it.bulk_endpoint.clone(), it.public_key)))
            .collect();

        for (node, address) in &wanted {
            if self.peers.connected.insert(*node, address.clone()).as_ref() != Some(address) {
                let (endpoint, key) = address.clone();
                turn.actions.push(Action::ConnectMaster {
                    node: *node,
                    endpoint,
                    key,
                });
            }
        }

        let removed = self
            .peers
            .connected
            .extract_if(.., |node, _| !wanted.contains_key(node));
        turn.actions
            .extend(removed.map(|(node, _)| Action::DisconnectMaster { node }));
    }

    /// Handles the loss of leadership. Clients are redirected to the new leader, and repeat their
    /// requests there.
    pub(super) fn resign(&mut self, turn: &mut Turn<'_>) {
        self.leading_since = None;
        self.presence = Default::default();
        self.archiver = Default::default();
        self.ephemeral_workers = Default::default();
        self.mailbox = Default::default();
        self.due_reports = Default::default();
        self.cover = Default::default();

        let term = self.raft.term();
        let index = self.state.index;
        turn.log(
            LogLevel::Info,
            format!("no longer leading: term {term}, index {index}"),
        );

        let not_leader = ErrorReply::new(ErrorCode::NotLeader, self.leader_address());
        for reply in self.backlog.take_all() {
            self.refuse(&reply, not_leader.clone(), turn);
        }
        self.abandon_switch(not_leader.clone(), turn);
        for read in self.reads.take_all() {
            self.redirect(read.received(), turn);
        }
        for (peer, request, job) in self.watchers.take_all() {
            turn.refuse(peer, Kind::Watch, request, job, &not_leader);
        }
    }

    /// Answers a message for the leader with the leader's address.
    pub(super) fn redirect(&self, received: Received<'_>, turn: &mut Turn<'_>) {
        // A master that is alone or was just elected can answer in a moment.
        let error = if self.is_lone() || self.raft.is_leader() {
            ErrorReply::new(ErrorCode::NotReady, "this master is starting")
        } else {
            ErrorReply::new(ErrorCode::NotLeader, self.leader_address())
        };
        turn.refuse_received(received, &error);
    }
}

fn log_stranger(node: NodeId, turn: &mut Turn<'_>) {
    let line = format!("ignored a message from master {node}, which is not a member of this group");
    turn.log(LogLevel::Warn, line);
}
