//! Runs interrupted by the death of the worker. After a restart, the worker collects their outputs from the slots.
//!
//! `slot/<n>/run` identifies the run in a slot. New runs are recorded only about once a second, so most short runs
//! cause no write. The file is read only after a restart. A power failure may lose it, along with the program's latest
//! output.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use wire::job::{JobBody, JobSpec};
use wire::{DecodeError, JobId, Reader, SandboxLevel, WallTime, Writer};

use super::collect::collect;
use super::current_run::CurrentRun;
use super::directory::Directory;
use super::outbox::RunOutputs;
use super::program::ChunkRun;
use crate::core::{JobDetails, LeftRun, Take};

/// The file that names the run of a slot.
#[derive(Debug)]
pub(super) struct RunRecord(File);

impl RunRecord {
    pub(super) fn create(slot: &Path) -> io::Result<Self> {
        fs::create_dir_all(slot)?;
        File::create(slot.join("run")).map(Self)
    }

    pub(super) fn set(&self, run: &ChunkRun, started_at: WallTime) -> io::Result<()> {
        let JobSpec { outputs, output_size_max, keep, cwd, .. } = &run.job.spec;
        // If the job has its own working directory on the machine, its outputs stay there and need not be collected.
        let outputs = if cwd.is_empty() { outputs.clone() } else { Vec::new() };
        let spec = JobSpec { outputs, output_size_max: *output_size_max, keep: *keep, ..JobSpec::default() };
        let mut to = Writer::new();
        to.raw(&[1]).plain(&run.job.id).varint(run.job.number).varint(run.chunk.into()).varint(run.attempt.into());
        to.varint(started_at.0).string(&JobBody::encode(b"", &[], &spec));
        self.0.write_all_at(&to.bytes, 0)
    }

    /// Marks the slot as having no run. Called when the run's outputs are collected.
    pub(super) fn clear(&self) -> io::Result<()> {
        self.0.write_all_at(&[0], 0)
    }
}

/// Reads the run record of a slot. Returns `None` if the slot had no run.
fn read(slot: &Path, number: u64) -> Result<Option<(ChunkRun, WallTime)>, DecodeError> {
    let bytes = fs::read(slot.join("run")).unwrap_or_default();
    let from = &mut Reader::new(&bytes);
    if from.is_empty() || from.raw(1)? != [1] {
        return Ok(None);
    }
    let id: JobId = *from.plain()?;
    let (job_number, chunk, attempt) = (from.varint()?, from.varint32()?, from.varint32()?);
    let started_at = WallTime(from.varint()?);
    let spec = JobSpec::decode(from.string()?)?;
    let job = JobDetails {
        id,
        number: job_number,
        chunk_count: 0,
        program: Vec::new(),
        inputs: Vec::new(),
        spec,
        user_id: 0,
        user_name: Vec::new(),
    };
    let (memory, inputs, has_previous, user, node) = (job.spec.memory, job.id, false, None, "".into());
    let job = Arc::new(job);
    Ok(Some((ChunkRun { id: number, job, chunk, attempt, memory, inputs, has_previous, user, node }, started_at)))
}

/// Collects the outputs of all runs that the earlier process of this worker left. The runs are numbered from 1.
pub(super) fn collect_left(directory: &Directory, now: WallTime) -> Vec<(LeftRun, RunOutputs)> {
    let mut found = Vec::new();
    for slot in fs::read_dir(directory.left()).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let (run, started_at) = match read(&slot, found.len() as u64 + 1) {
            Ok(Some(read)) => read,
            Ok(None) => continue,
            Err(error) => {
                tracing::warn!(slot = %slot.display(), %error, "cannot read the run record of this slot");
                continue;
            }
        };
        let left = LeftRun { job: run.job.id, chunk: run.chunk, attempt: run.attempt, started_at, found_at: now };
        let take = Take::of_failed(run.job.spec.keep);
        let note = "the worker stopped while this program was running".to_owned();
        let current = CurrentRun { note: Some(note), ..CurrentRun::new(run, SandboxLevel::None) };
        if let Some(outputs) = collect(&slot, false, current, take, true, directory) {
            tracing::info!(job = %left.job, chunk = left.chunk, attempt = left.attempt, "found outputs of an earlier run");
            found.push((left, outputs));
        }
    }
    found
}
