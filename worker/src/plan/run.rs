//! The plan of a run: everything that is needed to start its program and to collect its outputs.

use std::ffi::CString;

use sandbox::{Credentials, LiveOrder, c_string};
use wire::stream::SessionCommand;

use super::chunk::Chunk;
use super::command::Command;
use super::container::{ContainerPlan, credentials_of};
use super::environment::{roster_variable, variables};
use super::error::{PlanError, UnusableImage};
use super::host::Host;
use super::limits::Limits;
use super::live;
use super::mounts::Mounts;
use super::outputs::Outputs;
use super::planner::Planner;
use super::slot::SlotPlace;
use super::staged::StagedInputs;
use super::streams::Streams;
use crate::host::container_runtime::{ContainerRuntime, NoRuntime};

/// Plain data, like the runtime specification of an OCI container.
#[derive(Debug)]
pub(crate) struct RunPlan {
    pub(crate) command: Command,
    /// The complete environment, with each environment variable as `NAME=value`.
    pub(crate) environment: Vec<CString>,
    /// `None` = the user of the worker.
    pub(crate) user: Option<Credentials>,
    pub(crate) streams: Streams,
    pub(crate) mounts: Mounts,
    pub(crate) live: Option<LiveOrder>,
    pub(crate) limits: Limits,
    pub(crate) outputs: Outputs,
    /// Set if a container runtime starts the program. Otherwise the slot process does.
    pub(crate) container: Option<ContainerPlan>,
}

impl RunPlan {
    pub(crate) fn new(
        host: &Host,
        chunk: &Chunk,
        staged: &StagedInputs<'_>,
        slot: &SlotPlace<'_>,
    ) -> Result<Self, PlanError> {
        let planner = &Planner::new(host, chunk, staged, slot);
        let limits = Limits::new(planner);
        let mounts = Mounts::new(planner)?;
        let mut user = chunk.user.as_ref().map(|user| user.ids.clone());

        let mut container = None;
        let command = match staged.image {
            Some(unpacked) => {
                let runtime = unpacked.runtime.as_ref().map_err(NoRuntime::clone)?;
                let image = unpacked.image.as_ref().map_err(UnusableImage::clone)?;
                let command = Command::in_image(planner, image)?;

                // The container runs as the user of the job's account. Only operators' containers
                // run as the user that the image specifies.
                let ids = user.get_or_insert_with(|| credentials_of(image));
                let root = &unpacked.root;
                container = Some(ContainerPlan::new(
                    planner, runtime, root, image, ids, &mounts,
                )?);
                command
            }
            None => live::wrap_program(planner, Command::new(planner)?)?,
        };

        let mut environment = variables(planner, &limits)?;
        if let Some(roster) = chunk.roster.as_ref().filter(|_| container.is_none()) {
            environment.insert(0, roster_variable(roster)?);
        }
        environment.extend(live::attach_variable(planner));

        Ok(Self {
            command,
            environment,
            live: live::order(planner, &mounts)?,
            streams: Streams::new(planner),
            outputs: Outputs::new(planner, &mounts, user.clone())?,
            user,
            mounts,
            limits,
            container,
        })
    }
}

/// The plan of a session (`zg job shell`), which has the same files, environment variables and
/// permissions as the program of its run.
#[derive(Debug)]
pub(crate) enum SessionPlan {
    /// The slot process starts the command.
    InSlot {
        command: Command,
        environment: Vec<CString>,
        user: Option<Credentials>,
    },
    /// The runtime adds a process to the run's container, with one more environment variable.
    InContainer {
        runtime: ContainerRuntime,
        words: Vec<CString>,
        variable: CString,
    },
}

impl SessionPlan {
    pub(crate) fn new(
        host: &Host,
        chunk: &Chunk,
        staged: &StagedInputs<'_>,
        slot: &SlotPlace<'_>,
        session: &SessionCommand,
    ) -> Result<Self, PlanError> {
        let words = session.words.iter().map(|word| c_string(&**word));
        let words = words.collect::<Result<Vec<_>, _>>()?;
        let variable = c_string([b"TERM=", &session.terminal_type[..]].concat())?;
        if let Some(image) = staged.image {
            return Ok(Self::InContainer {
                runtime: image.runtime.clone()?,
                words,
                variable,
            });
        }

        let planner = &Planner::new(host, chunk, staged, slot);
        let mut environment = variables(planner, &Limits::new(planner))?;
        environment.push(variable);
        Ok(Self::InSlot {
            command: live::wrap_session(planner, Command::of_session(planner, words)?)?,
            environment,
            user: chunk.user.as_ref().map(|user| user.ids.clone()),
        })
    }
}
