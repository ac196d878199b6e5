//! Encoding and decoding of the whole state.
//!
//! Values that can be derived from others are not encoded, so that a snapshot cannot contradict
//! itself.

use ledger::Ledger;
use wire::{DecodeError, Hash, NodeState, Reader, Record, Writer};

use super::State;
use super::consistency::require;
use super::definitions::Definitions;
use super::node_index::NodeIndex;
use super::quotas::JobTallies;
use super::timed_job::TimedJob;

/// Upper bound of all counters. No cluster reaches it, and it leaves enough headroom that
/// increments cannot overflow.
const COUNT_MAX: u64 = u64::MAX / 2;

impl State {
    /// Encodes the state: its record, then the ledger in its own encoding. Equal states have equal
    /// encodings.
    pub fn encode(&self) -> Vec<u8> {
        // The record is a string. Its length is inserted in place, because a copy would double the
        // memory that a snapshot needs.
        let mut bytes = self.to_record();
        let mut length = Writer::new();
        length.varint(bytes.len() as u64);
        bytes.splice(..0, length.bytes);

        let mut to = Writer { bytes };
        // The hash detects damage that `Ledger::decode` cannot.
        let ledger = self.ledger.as_ref().map(Ledger::encode).unwrap_or_default();
        to.plain(&content::hash_bytes(&ledger)).string(&ledger);
        to.bytes
    }

    /// Decodes a state. Fails if it is inconsistent, or has a field that this version does not
    /// know.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        let mut state = Self::from_record(from.string()?)?;
        let hash = *from.plain::<Hash>()?;
        let ledger = from.string()?;
        from.end()?;

        let damaged = DecodeError::Body {
            what: "the ledger is damaged",
        };
        if hash != content::hash_bytes(ledger) {
            return Err(damaged);
        }
        if !ledger.is_empty() {
            state.ledger = Some(Ledger::decode(ledger).ok_or(damaged)?);
        }

        state.restore()?;
        Ok(state)
    }

    /// Checks the fields that were read, and derives the others.
    fn restore(&mut self) -> Result<(), DecodeError> {
        let counts = [
            self.index,
            self.nodes_version,
            self.keys_version,
            self.files.last_number,
            self.last_job_number,
        ];
        require(
            counts.iter().all(|count| *count <= COUNT_MAX),
            "a counter is too large",
        )?;
        require(
            self.removed
                .keys()
                .all(|node| !self.members.contains_key(node)),
            "a removed master is a member",
        )?;
        require(
            self.nodes.iter().all(|(id, node)| *id == node.node),
            "a node is listed under another uuid",
        )?;

        self.files.restore()?;
        for node in self
            .nodes
            .values()
            .filter(|node| node.state == NodeState::Draining)
        {
            self.files.set_leaving(node.node, true);
        }
        for file in self.files_of_ledger().collect::<Vec<_>>() {
            require(
                self.files.get(file).is_some(),
                "a file of the ledger is unknown",
            )?;
            self.files.need(file);
        }

        self.forgotten.restore()?;
        self.restore_jobs()?;
        self.restore_graphs()?;

        self.graph_numbers = self.find_graph_numbers();
        self.dependents = self.find_dependents();
        self.held = self.find_held();
        self.begins = self.find_begins();
        self.shared_files = self.find_shared_files();
        self.paid = self.find_paid();
        self.definitions = Definitions::of(self.jobs.values());
        self.redundant = self.find_redundant();
        self.tallies = JobTallies::of(self.jobs.values());
        self.node_index = NodeIndex::of(self.nodes.values());
        Ok(())
    }

    fn restore_jobs(&mut self) -> Result<(), DecodeError> {
        for (id, job) in &mut self.jobs {
            job.restore()?;
            let needed = job.references();
            let are_segments_kept = job
                .segments
                .iter()
                .all(|(_, file)| job.files.contains(&file));
            let are_known = needed.iter().all(|file| self.files.get(*file).is_some());
            require(
                are_segments_kept && are_known,
                "a job refers to an unknown file",
            )?;
            for file in needed {
                self.files.need(file);
            }

            self.record_bytes += job.record_bytes();
            match job.finished_at {
                None => self.jobs_live.insert(*id),
                Some(at) => self.jobs_ended.insert(TimedJob::new(at, *id)),
            };

            let is_new = self.jobs_by_number.insert(job.number, *id).is_none();
            let is_in_place =
                *id == job.job && job.number <= self.last_job_number && !self.forgotten.names(*id);
            require(
                is_new && is_in_place,
                "two jobs have the same uuid or number",
            )?;
        }

        let mut redundant_runs = self
            .jobs
            .values()
            .flat_map(|job| &job.redundant_runs)
            .chain(&self.checks);
        require(
            redundant_runs.all(|redundant_run| self.jobs.contains_key(redundant_run)),
            "a redundant run of a job is missing",
        )
    }

    fn restore_graphs(&mut self) -> Result<(), DecodeError> {
        for (id, graph) in &self.graphs {
            let is_new = self.jobs_by_number.insert(graph.number, *id).is_none();
            let is_in_place =
                *id == graph.graph && !self.jobs.contains_key(id) && !self.forgotten.names(*id);
            require(
                is_new && is_in_place && graph.number <= self.last_job_number,
                "a graph has a wrong number",
            )?;
            let is_in_range = (1..=wire::limit::GRAPH_JOBS_MAX as u64).contains(&graph.num_jobs);
            require(
                is_in_range && self.jobs_of(graph).next().is_some(),
                "a graph has a wrong number of jobs",
            )?;
        }
        Ok(())
    }
}
