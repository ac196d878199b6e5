//! Runs interrupted by the death of the worker. After a restart, the worker collects their outputs
//! from the slots.

use std::fs;
use std::path::Path;
use std::{io, thread};

use node::channel::Outbox;
use node::remove::remove_tree;
use sandbox::outcome::SHORT_STREAM_SIZE_MAX;
use sandbox::{PackOrder, SlotLink, SlotSettings, WORKER_EXECUTABLE};
use wire::{SandboxLevel, WallTime};

use super::collect::{OutputLimits, collect_streams, pack_order, scope_of};
use super::outbox::RunOutputs;
use super::pack::Pack;
use crate::core::{COLLECT_TIME_MAX, LeftRun};
use crate::host::directory::Directory;
use crate::run::current_run::CurrentRun;
use crate::run::record;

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
        let recorded = record::read(&slot, found.len() as u64 + 1).unwrap_or_else(|error| {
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
            if let Some((mut current, _)) = recorded {
                // An error means that the worker is stopping.
                let _ = done.send(collect(&slot, &mut current, &directory, limits));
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
    current: &mut CurrentRun,
    directory: &Directory,
    limits: OutputLimits,
) -> RunOutputs {
    let scope = scope_of(current, current.take.expect("the run has ended"));
    let packed = scope.map(|scope| {
        let order = pack_order(
            current,
            current.run.id,
            scope,
            directory,
            limits.beside_streams(slot),
        );
        pack(slot, order)
    });
    let mut outputs = collect_streams(slot, current, SHORT_STREAM_SIZE_MAX, directory);
    match packed {
        None => {}
        Some(Ok(())) => {
            let user = current.packing.user.as_ref();
            outputs.pack = Some(Pack::in_outbox(directory, current.run.id, user));
        }
        Some(Err(why)) => outputs.failure = Some(format!("cannot collect the outputs: {why}")),
    }
    outputs
}

/// Runs the packer in a slot process without a sandbox, and waits for it.
fn pack(slot: &Path, order: PackOrder) -> io::Result<()> {
    let settings = SlotSettings {
        level: SandboxLevel::None,
        directory: slot.to_owned(),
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
