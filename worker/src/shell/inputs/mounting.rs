//! Mounts inputs, and detects runs that may have read wrong data.
//!
//! A read from the mount can fail, the mount can disappear while programs run, and the kernel reads
//! some files directly, without the worker's checks. Therefore, when a run ends, the shell first
//! checks whether the run may have missed an input or read wrong data.

use std::sync::Arc;

use rustix::process::geteuid;
use sandbox::SlotEvent;
use wire::capabilities::{Capability, MissingCapability};

use super::cache::Cache;
use crate::core::{Disturbance, Event, SlotIndex};
use crate::fetcher::FetcherHandle;
use crate::mount::{Missed, Mount, MountSettings};
use crate::shell::{Shell, ShellError, Startup, missing_capabilities};

/// Where root mounts inputs, unless the settings say otherwise.
const MOUNT_DIR: &str = "/run/ziggurat";

/// Mounts the input file system. Without it, inputs must be written out.
pub(super) fn mount(
    startup: &Startup<'_>,
    cache: &Arc<Cache>,
    fetcher: &FetcherHandle,
) -> Result<Arc<Mount>, MissingCapability> {
    let config = startup.config;
    if !config.fuse {
        return Err(missing_capabilities::turned_off(Capability::Mount, "fuse"));
    }

    let dir = match &config.mount_dir {
        _ if !geteuid().is_root() => startup.directory.mounts(),
        Some(dir) => dir.clone(),
        None => MOUNT_DIR.into(),
    };
    let settings = MountSettings {
        node: startup.ourselves.node,
        boot: startup.ourselves.boot.0,
        dir,
        mtime_s: content::SEALED_AT.as_secs() as i64,
        read_timeout: config.read_timeout,
        gate: startup.gate.clone(),
    };

    let mount = Mount::open(settings, cache.clone(), fetcher.clone())
        .map_err(|error| missing_capabilities::failed(Capability::Mount, error))?;
    tracing::info!(path = %mount.path().display(), "inputs are mounted");
    Ok(Arc::new(mount))
}

/// Unmounts when the worker exits, for whatever reason.
pub(crate) struct Mounted(pub(crate) Option<Arc<Mount>>);

impl Drop for Mounted {
    fn drop(&mut self) {
        if let Some(mount) = &self.0 {
            mount.close();
        }
    }
}

impl Shell {
    /// Reports to the core the runs that may have missed an input or read wrong data. Called before
    /// the `ended` runs are reported.
    pub(crate) fn check_inputs(
        &mut self,
        ended: &[(SlotIndex, SlotEvent)],
    ) -> Result<(), ShellError> {
        let Some(mount) = self.inputs.mount.clone() else {
            return Ok(());
        };

        let mut missed = Vec::new();
        let mut has_inputs = false;
        for (slot, _) in ended.iter().filter(|(_, event)| event.is_end()) {
            let Some(current) = &self.runs.slots.at(*slot).current else {
                continue;
            };

            has_inputs |= current.mount.is_some();
            if current.mount.is_some() && current.mount != mount.current() {
                // The run may have started without its inputs, or lost them.
                missed.push(Event::Disturbed {
                    run: current.run.id,
                    by: Disturbance::Temporary,
                });
            }
        }
        if has_inputs {
            mount.check_open_files();
        }

        for (who, error) in mount.take_missed() {
            match who {
                Missed::Process(process) => {
                    let Some(current) = self.runs.slots.run_of(process) else {
                        continue;
                    };
                    current.note = Some(format!("cannot read an input: {error}"));
                    let run = current.run.id;
                    missed.push(Event::Disturbed {
                        run,
                        by: error.kind,
                    });

                    // The program may swallow the error, and then wait for one file after another.
                    if current.isolation.workspace.is_some() && error.kind != Disturbance::Temporary
                    {
                        missed.push(Event::Abandoned { run });
                    }
                }
                Missed::Job(job) => {
                    let by = error.kind;
                    let note = format!("cannot read an input: {error}");
                    for current in self.runs.slots.runs_of_workspace(job) {
                        current.note = Some(note.clone());
                    }
                    missed.push(match self.runs.slots.run_with_own_inputs(job) {
                        Some(run) => Event::Disturbed { run, by },
                        None => Event::JobDisturbed { job, by },
                    });
                }
            }
        }

        for event in missed {
            self.step(event)?;
        }
        Ok(())
    }
}
