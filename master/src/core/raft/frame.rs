//! Encoding of raft-rs messages as frames. Protobuf from the network is never parsed.
//!
//! The sender is the node named in the frame's header. The endpoint has already checked it against
//! the connection's key.

use raft::eraftpb::{Entry, EntryType, Message as Step, MessageType};
use wire::{
    BootNonce, DecodeError, FixedPart, Hash, NodeId, RaftMessage, Reader, U64, WallTime, Writer,
};

use super::super::raft_id::raft_id;

/// The message types that masters exchange. A frame identifies the type by its position in this
/// array.
const STEPS: [MessageType; 10] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgTimeoutNow,
];
const KINDS: [EntryType; 3] = [
    EntryType::EntryNormal,
    EntryType::EntryConfChange,
    EntryType::EntryConfChangeV2,
];
const LEARNER: u8 = 1;
/// Maximum number of entries per frame. An entry takes at least 5 bytes, so a higher count is
/// invalid.
const ENTRIES_MAX: usize = wire::limit::FRAME_SIZE_MAX / 5;

/// Describes a snapshot in a message. The receiver fetches the snapshot from the sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) struct SnapshotFile {
    pub index: u64,
    pub term: u64,
    pub length: u64,
    pub hash: Hash,
}

impl SnapshotFile {
    const SIZE: usize = 8 + 32;

    /// The data of a raft-rs snapshot.
    pub(in crate::core) fn data(&self) -> Vec<u8> {
        let mut to = Writer::new();
        to.plain(&self.length).plain(&self.hash);
        to.bytes
    }

    pub(in crate::core) fn of_step(step: &Step) -> Option<Self> {
        let snapshot = step.get_snapshot();
        let metadata = snapshot.get_metadata();
        let (length, hash) = snapshot
            .data
            .split_at_checked(8)
            .filter(|_| snapshot.data.len() == Self::SIZE)?;
        let length = u64::from_le_bytes(length.try_into().ok()?);
        let hash = Hash(hash.try_into().ok()?);
        Some(Self {
            index: metadata.index,
            term: metadata.term,
            length,
            hash,
        })
    }
}

/// The sender of a message.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Sender {
    pub node: NodeId,
    pub boot: BootNonce,
    /// See `State::group`.
    pub group: u64,
    /// The time on the sender's clock.
    pub wall: WallTime,
}

/// Encodes a message to the master `to`. `None` if the message is local to raft-rs.
pub(in crate::core) fn encode(step: &Step, from: &Sender, to: NodeId) -> Option<Vec<u8>> {
    let number = STEPS.iter().position(|kind| *kind == step.msg_type)?;
    let file = SnapshotFile::of_step(step);
    let conf = step.get_snapshot().get_metadata().get_conf_state();

    let mut body = Writer::new();
    body.raw(&step.context);
    let mut num_members = 0;
    if file.is_some() {
        let learners = conf.learners.iter().map(|id| (id, LEARNER));
        for (id, flags) in conf.voters.iter().map(|id| (id, 0)).chain(learners) {
            body.plain(id).raw(&[flags]);
            num_members += 1;
        }
    }

    for entry in &step.entries {
        let kind = KINDS
            .iter()
            .position(|kind| *kind == entry.entry_type)
            .expect("all kinds are listed");
        body.varint(entry.term)
            .varint(entry.index)
            .raw(&[kind as u8])
            .string(&entry.context)
            .string(&entry.data);
    }

    let fixed = RaftMessage {
        to_uuid: to,
        term: step.term,
        log_term: step.log_term,
        index: step.index,
        commit: step.commit,
        commit_term: step.commit_term,
        reject_hint: step.reject_hint,
        request_snapshot: step.request_snapshot,
        snapshot_index: file.map_or(0, |file| file.index),
        snapshot_term: file.map_or(0, |file| file.term),
        snapshot_length: file.map_or(0, |file| file.length),
        snapshot_hash: file.map_or(Hash::NIL, |file| file.hash),
        context_length: step.context.len() as u32,
        num_entries: step.entries.len() as u32,
        num_members,
        step: number as u8,
        reject: step.reject.into(),
        boot: from.boot,
        group: from.group,
        wall: from.wall.0,
        ..RaftMessage::DEFAULT
    };
    Some(fixed.frame(from.node, &body.bytes))
}

/// Decodes a message to the master `me`.
pub(in crate::core) fn decode(
    fixed: &RaftMessage,
    body: &[u8],
    me: NodeId,
) -> Result<Step, DecodeError> {
    let wrong = |what| DecodeError::Body { what };
    if fixed.to_uuid != me {
        return Err(wrong("the message is for another master"));
    }

    let from = &mut Reader::new(body);
    let mut step = Step::default();
    step.msg_type = *STEPS
        .get(usize::from(fixed.step))
        .ok_or(wrong("unknown message type"))?;
    step.from = raft_id(fixed.header.sender());
    step.to = raft_id(me);
    step.term = fixed.term;
    step.log_term = fixed.log_term;
    step.index = fixed.index;
    step.commit = fixed.commit;
    step.commit_term = fixed.commit_term;
    step.reject_hint = fixed.reject_hint;
    step.request_snapshot = fixed.request_snapshot;
    step.reject = fixed.reject != 0;
    step.context = from.raw(fixed.context_length as usize)?.to_vec().into();

    if step.msg_type == MessageType::MsgSnapshot {
        let file = SnapshotFile {
            index: fixed.snapshot_index,
            term: fixed.snapshot_term,
            length: fixed.snapshot_length,
            hash: fixed.snapshot_hash,
        };
        let snapshot = step.mut_snapshot();
        snapshot.data = file.data().into();
        let metadata = snapshot.mut_metadata();
        metadata.index = file.index;
        metadata.term = file.term;
        for _ in 0..fixed.num_members {
            let id = from.plain::<U64>()?.get();
            let flags = from.raw(1)?[0];
            let conf = metadata.mut_conf_state();
            if flags & LEARNER != 0 {
                conf.learners.push(id)
            } else {
                conf.voters.push(id)
            }
        }
    }

    let count = fixed.num_entries as usize;
    if count > ENTRIES_MAX {
        return Err(wrong("too many entries"));
    }
    let mut entries = Vec::new();
    for _ in 0..count {
        entries.push(Entry {
            term: from.varint()?,
            index: from.varint()?,
            entry_type: *KINDS
                .get(usize::from(from.raw(1)?[0]))
                .ok_or(wrong("unknown entry type"))?,
            context: from.string()?.to_vec().into(),
            data: from.string()?.to_vec().into(),
            ..Entry::default()
        });
    }
    step.entries = entries.into();

    from.end()?;
    Ok(step)
}
