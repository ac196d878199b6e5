//! Records the run of a slot, so that its outputs can be collected if the worker is killed.
//!
//! `slot/<n>/run` identifies the run in a slot. New runs are recorded only about once a second, so
//! most short runs cause no write. The file is read only after a restart. A power failure may lose
//! it, along with the program's latest output.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use sandbox::{BackendOrder, CopyOrder, Credentials};
use wire::job::{JobOutputs, JobSpec};
use wire::{DecodeError, JobId, Reader, Record, WallTime, Writer};

use super::current_run::{CurrentRun, Packing};
use crate::core::{JobDetails, Take};
use crate::plan::chunk::Chunk;
use crate::stage::chunk_run::ChunkRun;

/// The file that names the run of a slot.
#[derive(Debug)]
pub(crate) struct RunRecord(File);

/// The content of a `RunRecord`.
#[derive(Debug, bilrost::Message)]
struct WrittenRun {
    #[bilrost(1)]
    job: JobId,
    #[bilrost(2)]
    job_number: u64,
    #[bilrost(3)]
    chunk: u32,
    #[bilrost(4)]
    attempt: u32,
    #[bilrost(5)]
    started_at: WallTime,
    #[bilrost(6)]
    outputs: JobOutputs,
    #[bilrost(7)]
    ids: Option<Credentials>,
    #[bilrost(8)]
    has_copies: bool,
    #[bilrost(9)]
    workspace_areas: Option<sandbox::WorkspaceAreas>,
}

impl RunRecord {
    pub(crate) fn create(slot: &Path) -> io::Result<Self> {
        fs::create_dir_all(slot)?;
        File::create(slot.join("run")).map(Self)
    }

    pub(crate) fn set(&self, current: &CurrentRun, started_at: WallTime) -> io::Result<()> {
        let run = &current.run;
        let packing = &current.packing;
        let mut outputs = run.job.spec.outputs.clone();
        outputs.patterns.clone_from(&packing.outputs.patterns);
        // If the job has its own working directory on the machine, its outputs stay there and need
        // not be collected.
        if run.job.spec.host.cwd.is_some() {
            outputs.patterns.clear();
        }

        let written = WrittenRun {
            job: run.job.id,
            job_number: run.job.number,
            chunk: run.chunk,
            attempt: run.attempt,
            started_at,
            outputs,
            ids: packing.user.clone(),
            has_copies: matches!(packing.inputs.backend, BackendOrder::Copies(_)),
            workspace_areas: packing.outputs.workspace.clone(),
        };
        let mut to = Writer::new();
        to.raw(&[1]).string(&written.to_record());
        self.0.write_all_at(&to.bytes, 0)
    }

    /// Marks the slot as having no run. Called when the run's outputs are collected.
    pub(crate) fn clear(&self) -> io::Result<()> {
        self.0.write_all_at(&[0], 0)
    }
}

/// Reads the run record of a slot. Returns `None` if the slot had no run.
pub(crate) fn read(
    slot: &Path,
    number: u64,
) -> Result<Option<(CurrentRun, WallTime)>, DecodeError> {
    let bytes = fs::read(slot.join("run")).unwrap_or_default();
    let from = &mut Reader::new(&bytes);
    if from.is_empty() || from.raw(1)? != [1] {
        return Ok(None);
    }

    let WrittenRun {
        job: id,
        job_number,
        chunk,
        attempt,
        started_at,
        outputs,
        ids,
        has_copies,
        workspace_areas,
    } = Record::from_record(from.string()?)?;
    let take = Some(Take::of_failed(outputs.keep));
    let spec = JobSpec {
        outputs,
        ..JobSpec::default()
    };
    let note = Some("the worker stopped while this program was running".to_owned());
    let job = Arc::new(JobDetails::of_spec(id, job_number, spec));
    let run = Chunk::new(number, job, Arc::default(), chunk, attempt);

    let mut packing = Packing {
        user: ids,
        ..Packing::default()
    };
    packing.outputs.patterns = run.output_patterns();
    packing.outputs.workspace = workspace_areas;
    if has_copies {
        packing.inputs.backend = BackendOrder::Copies(CopyOrder::default());
    }

    Ok(Some((
        CurrentRun {
            packing,
            take,
            note,
            ..CurrentRun::new(ChunkRun::new(run))
        },
        started_at,
    )))
}
