//! Checks that the record of an ended chunk never changes, whether a master or a segment on storage
//! holds it.

use std::collections::BTreeMap;

use content::segment::Segment;
use master::core::state::{AcceptedJob, State};
use wire::record::ChunkRecord;
use wire::{ChunkRange, FileId, JobId};

use crate::machine::Machine;
use crate::role::Process;

#[derive(Clone, Debug, Default)]
pub struct RecordChecker {
    /// The record that each chunk had when it ended.
    by_job: BTreeMap<JobId, BTreeMap<u32, ChunkRecord>>,
}

impl RecordChecker {
    pub fn on_ended(&mut self, job: &AcceptedJob, range: ChunkRange) {
        let known = self.by_job.entry(job.job).or_default();
        known.extend(
            kept(job, range)
                .into_iter()
                .map(|record| (record.chunk, record)),
        );
    }

    pub fn of(&self, job: JobId, range: ChunkRange) -> impl Iterator<Item = &ChunkRecord> {
        let last = u32::try_from(range.end()).unwrap_or(u32::MAX);
        self.by_job
            .get(&job)
            .into_iter()
            .flat_map(move |known| known.range(range.first..last))
            .map(|(_, record)| record)
    }

    /// Checks that the records on the masters and in segments together equal those that `on_ended`
    /// saved.
    pub fn check(&self, state: &State, machines: &[Machine]) {
        for (id, known) in &self.by_job {
            let Some(job) = state.jobs.get(id) else {
                continue;
            };

            let mut found: Vec<ChunkRecord> = Vec::new();
            for (range, file) in job.segments.iter() {
                let bytes = read(state, file, machines);
                let segment = Segment::decode(bytes).expect("segments on storage are intact");
                assert_eq!(
                    (segment.job, segment.range()),
                    (*id, range),
                    "file {file} is another segment"
                );
                found.extend(segment.records);
            }
            for gap in job.segments.gaps(job.range()) {
                found.extend(
                    kept(job, gap)
                        .into_iter()
                        .filter(|record| record.state.is_terminal()),
                );
            }
            found.sort_by_key(|record| record.chunk);

            for (found, known) in found.iter().zip(known.values()) {
                assert_eq!(
                    found, known,
                    "the record of chunk {} of job {} has changed",
                    known.chunk, job.number
                );
            }
            assert_eq!(
                found.len(),
                known.len(),
                "job {} has missing or surplus records",
                job.number
            );
        }
    }
}

/// Returns the records that the masters still hold for ended chunks.
fn kept(job: &AcceptedJob, range: ChunkRange) -> Vec<ChunkRecord> {
    let accepted = job.results.read(range);
    let mut accepted = accepted.iter().peekable();
    let ended = range.chunks().filter(|chunk| !job.open.contains(*chunk));
    ended
        .map(|chunk| job.ended_record(chunk, accepted.next_if(|accepted| accepted.chunk == chunk)))
        .collect()
}

fn read<'a>(state: &State, file: FileId, machines: &'a [Machine]) -> &'a [u8] {
    let replicas = &state
        .files
        .get(file)
        .expect("segments of a job are not deleted")
        .replicas;
    let held = machines
        .iter()
        .filter(|machine| replicas.contains(&machine.node))
        .find_map(|machine| {
            let Some(Process::Storage(storage)) = machine.process.as_ref() else {
                return None;
            };
            storage.disk.read(file)
        });
    held.unwrap_or_else(|| panic!("segment {file} is missing on its storage nodes"))
}
