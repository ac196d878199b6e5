//! Runs interrupted by the death of the worker. After a restart, the worker collects their outputs
//! from the slots.
//!
//! `slot/<n>/run` identifies the run in a slot. New runs are recorded only about once a second, so
//! most short runs cause no write. The file is read only after a restart. A power failure may lose
//! it, along with the program's latest output.

use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::{io, thread};

use node::channel::Outbox;
use node::remove::remove_tree;
use sandbox::{Credentials, PackOrder, SlotLink, SlotSettings, WORKER_EXECUTABLE, c_string};
use wire::job::{JobOutputs, JobSpec};
use wire::{DecodeError, JobId, Reader, Record, SandboxLevel, WallTime, Writer};

use super::collect::{OutputLimits, PackError, collect_streams, pack_order, scope_of};
use super::outbox::{Pack, READ_SIZE_MAX, RunOutputs};
use crate::core::{COLLECT_TIME_MAX, JobDetails, LeftRun, Take};
use crate::host::directory::Directory;
use crate::plan::chunk::Chunk;
use crate::plan::outputs::Outputs;
use crate::run::current_run::CurrentRun;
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
        let mut outputs = run.job.spec.outputs.clone();
        outputs.patterns.clone_from(&current.outputs.patterns);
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
            ids: current.outputs.user.clone(),
            has_copies: current.outputs.has_copies,
            workspace_areas: current.outputs.workspace.clone(),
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
fn read(slot: &Path, number: u64) -> Result<Option<(CurrentRun, WallTime)>, DecodeError> {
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
    let outputs = Outputs {
        user: ids,
        patterns: run.output_patterns(),
        has_copies,
        workspace: workspace_areas,
        ..Outputs::default()
    };

    Ok(Some((
        CurrentRun {
            outputs,
            take,
            note,
            ..CurrentRun::new(ChunkRun::new(run))
        },
        started_at,
    )))
}

/// Returns the runs that the earlier process of this worker left, which are numbered from 1. For
/// each of them, a thread sends the outputs to `done`. All slots of that process are deleted.
pub(crate) fn collect_left(
    directory: &Directory,
    limits: OutputLimits,
    now: WallTime,
    done: &Outbox<RunOutputs>,
) -> io::Result<Vec<LeftRun>> {
    let mut found = Vec::new();
    for slot in fs::read_dir(directory.left())
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
    {
        let recorded = read(&slot, found.len() as u64 + 1).unwrap_or_else(|error| {
            tracing::warn!(slot = %slot.display(), %error, "cannot read the run record of this slot");
            None
        });
        if let Some((CurrentRun { run, .. }, started_at)) = &recorded {
            let job = run.job.id;
            let chunk = run.chunk;
            let attempt = run.attempt;
            tracing::info!(%job, chunk, attempt, "found an earlier run");
            found.push(LeftRun {
                job,
                chunk,
                attempt,
                started_at: *started_at,
                found_at: now,
            });
        }

        let directory = directory.clone();
        let done = done.clone();
        thread::Builder::new().name("left".into()).spawn(move || {
            if let Some((current, _)) = recorded {
                // An error means that the worker is stopping.
                let _ = done.send(collect(&slot, &current, &directory, limits));
            }
            if let Err(error) = remove_tree(&slot) {
                tracing::warn!(slot = %slot.display(), %error, "cannot delete a slot of the earlier process");
            }
        })?;
    }
    Ok(found)
}

fn collect(
    slot: &Path,
    current: &CurrentRun,
    directory: &Directory,
    limits: OutputLimits,
) -> RunOutputs {
    let scope = scope_of(
        slot,
        false,
        current,
        current.take.expect("the run has ended"),
    );
    let packed = scope.map(|scope| {
        let order = pack_order(slot, current, current.run.id, scope, directory, limits)?;
        pack(slot, order).map_err(PackError::Slot)
    });
    let mut outputs = collect_streams(slot, current, READ_SIZE_MAX, directory);
    match packed {
        None => {}
        Some(Ok(())) => outputs.pack = Some(Pack::File(directory.outbox(current.run.id, "pack"))),
        Some(Err(why)) => outputs.failure = Some(format!("cannot collect the outputs: {why}")),
    }
    outputs
}

/// Runs the packer in a slot process without a sandbox, and waits for it.
fn pack(slot: &Path, order: PackOrder) -> io::Result<()> {
    let directory = c_string(slot.as_os_str().as_bytes()).map_err(io::Error::other)?;
    let settings = SlotSettings {
        level: SandboxLevel::None,
        directory,
        hidden: Vec::new(),
        is_foreign: false,
        group: Vec::new(),
        namespaces: None,
    };
    let mut link = SlotLink::spawn(Path::new(WORKER_EXECUTABLE), settings)?;
    let number = order.number;
    link.pack(order).map_err(io::Error::other)?;
    if link.recv_within(Some(COLLECT_TIME_MAX))?.is_none() {
        link.stop_pack(number);
        link.recv()?;
    }
    Ok(())
}
