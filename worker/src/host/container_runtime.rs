//! Finds the container runtime of this machine.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use image::engine::EngineError;
use image::{Engine, PATH_DEFAULT};
use wire::{Executor, NodeId};

/// The runtime that is used without a Docker Engine.
const RUNTIME: &str = "crun";

/// Why this worker has no container runtime.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NoRuntime {
    #[error("this worker runs no containers: it must run as root")]
    NotRoot,
    #[error("this worker runs no containers: {0}")]
    Engine(Arc<EngineError>),
    #[error("this worker runs no containers: install the package {0} and restart the worker")]
    NotInstalled(&'static str),
}

/// The program or service that runs containers.
#[derive(Clone, Debug)]
pub(crate) enum ContainerRuntime {
    /// The crun executable.
    Crun(PathBuf),
    Docker(Engine),
}

impl ContainerRuntime {
    /// Finds the container runtime. The error says why jobs with an image cannot run here.
    pub(crate) fn find(docker_socket: Option<&Path>, node: NodeId) -> Result<Self, NoRuntime> {
        // Only root can make the container's user the owner of the slot's directories.
        if !rustix::process::geteuid().is_root() {
            return Err(NoRuntime::NotRoot);
        }

        if let Some(socket) = docker_socket {
            let engine = Engine {
                socket: socket.to_owned(),
                owner: format!("ziggurat-{node}"),
            };
            // A killed worker may have left containers.
            engine
                .sweep()
                .map_err(|error| NoRuntime::Engine(error.into()))?;
            return Ok(Self::Docker(engine));
        }

        let search = std::env::var_os("PATH").unwrap_or_else(|| PATH_DEFAULT.into());
        let found = std::env::split_paths(&search)
            .map(|directory| directory.join(RUNTIME))
            .find(|path| path.is_file());
        found
            .map(Self::Crun)
            .ok_or(NoRuntime::NotInstalled(RUNTIME))
    }

    pub(crate) fn executor(&self) -> Executor {
        match self {
            Self::Crun(_) => Executor::Crun,
            Self::Docker(_) => Executor::Docker,
        }
    }
}
