//! Encoding and decoding of the whole state.
//!
//! Values that can be derived from others are not encoded, so that a snapshot cannot contradict itself.

use ledger::Ledger;
use wire::record::{NodeRecord, Totals};
use wire::{BootNonce, DecodeError, FileId, Hash, NodeState, Reader, WallTime, Writer};

use super::definitions::Definitions;
use super::{AcceptedJob, AccountDirectory, AdminEvents, DeletedJobs, Epoch, FileTable, JobGraph, Membership, State};

/// Version of the layout: the first byte.
const VERSION: u8 = 17;

/// Upper bound of all counters. No cluster reaches it, and it leaves enough headroom that increments cannot overflow.
const COUNT_MAX: u64 = u64::MAX / 2;

impl State {
    /// The bytes of the state. Equal states have equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut to = Writer::new();
        to.raw(&[VERSION]).varint(self.index).plain(&self.chain).varint(self.stamp.0).varint(self.stalled_at.0);
        to.varint(self.epoch.number).plain(&self.epoch.load_balancer).varint(self.epoch.boot.0);
        to.varint(self.dispatchers.len() as u64);
        for (epoch, load_balancer) in &self.dispatchers {
            to.varint(*epoch).plain(load_balancer);
        }
        to.varint(self.group).varint(self.members.len() as u64);
        for (node, standing) in &self.members {
            to.plain(node).raw(&[u8::from(*standing == Membership::Learner)]);
        }
        to.varint(self.removed.len() as u64);
        for (node, index) in &self.removed {
            to.plain(node).varint(*index);
        }
        to.varint(self.nodes_version).varint(self.nodes.len() as u64);
        self.nodes.values().for_each(|node| node.encode(&mut to));
        self.directory.encode(&mut to);
        self.admin_events.encode(&mut to);
        self.files.encode(&mut to);
        self.forgotten.encode(&mut to);
        to.varint(self.last_job_number);
        self.totals.encode(&mut to);
        to.varint(self.jobs.len() as u64);
        self.jobs.values().for_each(|job| job.encode(&mut to));
        to.varint(self.graphs.len() as u64);
        self.graphs.values().for_each(|graph| graph.encode(&mut to));
        // The hash detects damage that `Ledger::decode` cannot.
        let ledger = self.ledger.as_ref().map(Ledger::encode).unwrap_or_default();
        to.plain(&content::hash_bytes(&ledger)).string(&ledger);
        to.list(&self.shard_files).list(&self.image_files);
        to.bytes
    }

    /// Decodes a state.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        if from.raw(1)?[0] != VERSION {
            return Err(DecodeError::Body { what: "unsupported snapshot version" });
        }
        let (index, chain, stamp) = (from.varint()?, *from.plain()?, WallTime(from.varint()?));
        let mut state = Self { index, chain, stamp, stalled_at: WallTime(from.varint()?), ..Self::default() };
        state.epoch = Epoch { number: from.varint()?, load_balancer: *from.plain()?, boot: BootNonce(from.varint()?) };
        for _ in 0..from.varint()? {
            state.dispatchers.insert(from.varint()?, *from.plain()?);
        }
        state.group = from.varint()?;
        for _ in 0..from.varint()? {
            let (node, is_learner) = (*from.plain()?, from.raw(1)?[0] != 0);
            state.members.insert(node, if is_learner { Membership::Learner } else { Membership::Voter });
        }
        for _ in 0..from.varint()? {
            state.removed.insert(*from.plain()?, from.varint()?);
        }
        if state.removed.keys().any(|node| state.members.contains_key(node)) {
            return Err(DecodeError::Body { what: "a removed master is a member" });
        }
        state.nodes_version = from.varint()?;
        for _ in 0..from.varint()? {
            let node = NodeRecord::decode(from)?;
            state.nodes.insert(node.node, node);
        }
        state.directory = AccountDirectory::decode(from)?;
        state.admin_events = AdminEvents::decode(from)?;
        state.files = FileTable::decode(from)?;
        let leaving = state.nodes.values().filter(|node| node.state == NodeState::Draining);
        leaving.for_each(|node| state.files.set_leaving(node.node, true));
        state.forgotten = DeletedJobs::decode(from)?;
        state.last_job_number = from.varint()?;
        state.totals = Totals::decode(from)?;
        for _ in 0..from.varint()? {
            let job = AcceptedJob::decode(from)?;
            let needed = job.references();
            let is_segment_kept = job.segments.iter().all(|(_, file)| job.files.contains(&file));
            if !is_segment_kept || needed.iter().any(|file| state.files.get(*file).is_none()) {
                return Err(DecodeError::Body { what: "a job refers to an unknown file" });
            }
            needed.iter().for_each(|file| state.files.need(*file));
            state.record_bytes += job.record_bytes();
            let is_taken = state.jobs_by_number.insert(job.number, job.job).is_some();
            if job.is_live() {
                state.jobs_live.insert(job.job);
            } else {
                state.jobs_ended.insert((job.finished_at, job.job));
            }
            let is_out_of_place = job.number > state.last_job_number || state.forgotten.names(job.job);
            if state.jobs.insert(job.job, job).is_some() || is_taken || is_out_of_place {
                return Err(DecodeError::Body { what: "two jobs have the same uuid or number" });
            }
        }
        for _ in 0..from.varint()? {
            let graph = JobGraph::decode(from)?;
            let is_new = state.jobs_by_number.insert(graph.number, graph.graph).is_none();
            let is_in_place = !state.jobs.contains_key(&graph.graph) && !state.forgotten.names(graph.graph);
            if !is_new || !is_in_place || graph.number > state.last_job_number || state.jobs_of(&graph).next().is_none()
            {
                return Err(DecodeError::Body { what: "a graph has a wrong number, or no jobs" });
            }
            if state.graphs.insert(graph.graph, graph).is_some() {
                return Err(DecodeError::Body { what: "two graphs have the same uuid" });
            }
        }
        let are_known = |job: &AcceptedJob| job.copies.iter().all(|copy| state.jobs.contains_key(copy));
        if !state.jobs.values().all(are_known) {
            return Err(DecodeError::Body { what: "a copy of a job is missing" });
        }
        state.graph_numbers = state.find_graph_numbers();
        (state.dependents, state.begins) = (state.find_dependents(), state.find_begins());
        (state.shared_files, state.paid) = (state.find_shared_files(), state.find_paid());
        state.definitions = Definitions::of(state.jobs.values());
        let (hash, ledger) = (*from.plain::<Hash>()?, from.string()?);
        let damaged = DecodeError::Body { what: "the ledger is damaged" };
        if hash != content::hash_bytes(ledger) {
            return Err(damaged);
        }
        if !ledger.is_empty() {
            state.ledger = Some(Ledger::decode(ledger).ok_or(damaged)?);
        }
        for files in [&mut state.shard_files, &mut state.image_files] {
            for file in from.list::<FileId>()? {
                if state.files.get(*file).is_none() || !files.insert(*file) {
                    return Err(DecodeError::Body { what: "a file of the ledger is unknown or repeated" });
                }
                state.files.need(*file);
            }
        }
        from.end()?;
        let counts = [state.index, state.nodes_version, state.files.last_number, state.last_job_number];
        if counts.iter().any(|count| *count > COUNT_MAX) {
            return Err(DecodeError::Body { what: "a counter is too large" });
        }
        Ok(state)
    }
}
