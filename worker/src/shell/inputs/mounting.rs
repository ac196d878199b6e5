//! Mounts inputs, and detects runs that may have read wrong data.
//!
//! A read from the mount can fail, the mount can disappear while programs run, and the kernel reads
//! some files directly, without the worker's checks. Therefore, when a run ends, the shell first
//! checks whether the run may have missed an input or read wrong data.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use content::LocalIdentity;
use sandbox::SlotEvent;

use super::cache::Cache;
use crate::config::Config;
use crate::core::{Disturbance, Event, SlotIndex};
use crate::mount::{Missed, Mount, MountSettings};
use crate::shell::{Shell, ShellError};
use crate::supply::Supplier;

/// Mounts the input file system. Returns `None` if inputs must be written out instead.
pub(crate) fn mount(
    config: &Config,
    identity: &LocalIdentity,
    cache: &Arc<Cache>,
    supplier: &Supplier,
    gate: &Arc<Mutex<()>>,
) -> Option<Arc<Mount>> {
    let Some(dir) = config.mount_dir.clone().or_else(runtime_dir) else {
        tracing::warn!(
            "inputs are written out, not mounted: set mount_dir or $XDG_RUNTIME_DIR, or run as root"
        );
        return None;
    };

    let settings = MountSettings {
        node: identity.node,
        boot: identity.boot.0,
        dir,
        mtime_s: content::SEALED_AT.as_secs() as i64,
        read_timeout: config.read_timeout,
        gate: gate.clone(),
    };
    match Mount::open(settings, cache.clone(), supplier.clone()) {
        Ok(mount) => {
            tracing::info!(path = %mount.path().display(), "inputs are mounted");
            Some(Arc::new(mount))
        }
        Err(error) => {
            tracing::warn!(%error, "inputs are written out, not mounted");
            None
        }
    }
}

/// Directory for runtime files of this user.
fn runtime_dir() -> Option<PathBuf> {
    let base = if rustix::process::geteuid().is_root() {
        Some("/run".into())
    } else {
        std::env::var_os("XDG_RUNTIME_DIR")
    };
    base.map(|base| PathBuf::from(base).join("ziggurat"))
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
                    missed.push(Event::Disturbed {
                        run: current.run.id,
                        by: error.kind,
                    });
                }
                Missed::Job(job) => missed.push(match self.runs.slots.run_with_own_inputs(job) {
                    Some(run) => Event::Disturbed {
                        run,
                        by: error.kind,
                    },
                    None => Event::JobDisturbed {
                        job,
                        by: error.kind,
                    },
                }),
            }
        }

        for event in missed {
            self.step(event)?;
        }
        Ok(())
    }
}
