//! Mounts inputs, and detects runs that may have read wrong data.
//!
//! A read from the mount can fail, the mount can disappear while programs run, and the kernel reads
//! some files directly, without the worker's checks. Therefore, when a run ends, the shell first
//! checks whether the run may have missed an input or read wrong data.

use std::sync::Arc;

use rustix::process::geteuid;
use wire::capabilities::{Capability, MissingCapability};

use super::cache::Cache;
use crate::host::missing_capabilities;
use crate::host::startup::Startup;
use crate::mount::fetcher::FetcherHandle;
use crate::mount::{Mount, MountSettings};

/// Where root mounts inputs, unless the settings say otherwise.
const MOUNT_DIR: &str = "/run/ziggurat";

/// Mounts the input file system. Without it, inputs must be written out.
pub(crate) fn mount(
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
