//! The plan of a run: everything that is needed to start its program and to collect its outputs.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use sandbox::{Checkpoint, Limits, NextRun, NulByte, Outputs, StartProgram, WorkingDirectory};
use wire::stream::SessionCommand;

use super::command::Command;
use super::container::ContainerPlan;
use super::environment::{roster_variable, variables};
use super::error::{PlanError, UnusableImage};
use super::job::WorkLayer;
use super::planner::Planner;
use super::streams::streams;
use super::{files, live};
use crate::host::container_runtime::{ContainerRuntime, NoRuntime};

/// Plain data, like the runtime specification of an OCI container.
#[derive(Debug)]
pub(crate) struct RunPlan {
    pub(crate) start: StartProgram,
    /// Set if a container runtime starts the program. Otherwise the slot process does.
    pub(crate) container: Option<ContainerPlan>,
    pub(crate) outputs: Outputs,
    /// True if everything that the packer would read is in the slot, which the slot process sees as
    /// `/zg`. The files of other accounts are always left to a process without privileges.
    pub(crate) may_pack_in_slot: bool,
}

impl RunPlan {
    pub(crate) fn new(planner: &Planner<'_>) -> Result<Self, PlanError> {
        let Planner {
            chunk,
            spec,
            job_plan,
            ..
        } = planner;
        let files = files::table(planner);
        let outputs = files::outputs(planner);
        let checkpoint = planner.checkpoint().map(|directory| Checkpoint {
            directory,
            workspace: outputs.workspace.clone(),
        });
        let may_pack_in_slot = job_plan.has_sandbox()
            && job_plan.layer != Some(WorkLayer::Copies)
            && outputs.directory == WorkingDirectory::Slot
            && !chunk.job.is_foreign;

        let mut start = StartProgram {
            variables: variables(planner),
            umask: spec.host.umask.or(spec.command.inherited.umask),
            streams: streams(planner),
            live: live::order(planner, &files.mounts),
            files,
            limits: limits(planner),
            has_checkpoints: chunk.has_checkpoints(),
            checkpoint,
            ..of_run(planner)
        };
        start.variables.extend(live::attach_variable(planner));

        let mut container = None;
        if let Some(unpacked) = planner.staged.image {
            let runtime = unpacked.runtime.as_ref().map_err(NoRuntime::clone)?;
            let image = unpacked.image.as_ref().map_err(UnusableImage::clone)?;
            Command::in_image(planner, image)?.set_in(&mut start);
            let plan = ContainerPlan::new(planner, runtime, &unpacked.root, image, &mut start);
            container = Some(plan?);
        } else {
            live::wrap_program(planner, Command::new(planner)).set_in(&mut start);
            start
                .variables
                .splice(..0, chunk.roster.as_deref().map(roster_variable));
        }

        start.check()?;
        Ok(Self {
            start,
            container,
            outputs,
            may_pack_in_slot,
        })
    }
}

/// Plans a run that follows another one of its job in a range. See `JobPlan::allows_ranges`.
pub(crate) fn next_run(planner: &Planner<'_>) -> Result<NextRun, PlanError> {
    let mut start = StartProgram {
        run: planner.chunk.id,
        variables: variables(planner),
        streams: streams(planner),
        ..StartProgram::default()
    };
    live::wrap_program(planner, Command::new(planner)).set_in(&mut start);
    start.check()?;

    let patterns = planner.chunk.output_patterns();
    Ok(NextRun { start, patterns })
}

/// The part of a command that a run shares with its sessions.
fn of_run(planner: &Planner<'_>) -> StartProgram {
    let chunk = planner.chunk;
    StartProgram {
        run: chunk.id,
        user: chunk.user.as_ref().map(|user| user.ids.clone()),
        ..StartProgram::default()
    }
}

fn limits(planner: &Planner<'_>) -> Limits {
    let Planner {
        host,
        chunk,
        spec,
        slot,
        ..
    } = planner;
    let denied = slot.gpus.iter().flat_map(|gpus| &gpus.denied_devices);

    Limits {
        memory: chunk.memory,
        shown_memory: chunk.memory.unwrap_or(host.memory),
        stack: spec.host.stack_limit.or(spec.command.inherited.stack_limit),
        cpus_milli: chunk.cpus_milli,
        cpus: slot.cpus.to_vec(),
        output_size_max: host.output_size_max,
        denied_devices: denied.cloned().collect(),
    }
}

/// The plan of a session (`zg job shell`), which has the same files, environment variables and
/// permissions as the program of its run.
#[derive(Debug)]
pub(crate) enum SessionPlan {
    /// The slot process starts the command.
    InSlot(Box<StartProgram>),
    /// The runtime adds a process to the run's container, with one more environment variable.
    InContainer {
        runtime: ContainerRuntime,
        words: Vec<OsString>,
        variable: OsString,
    },
}

impl SessionPlan {
    pub(crate) fn new(planner: &Planner<'_>, session: &SessionCommand) -> Result<Self, PlanError> {
        let words: Vec<_> = session
            .words
            .iter()
            .cloned()
            .map(OsString::from_vec)
            .collect();
        let variable = OsString::from_vec([b"TERM=", &session.terminal_type[..]].concat());
        words
            .iter()
            .chain([&variable])
            .try_for_each(NulByte::check)?;
        if let Some(image) = planner.staged.image {
            return Ok(Self::InContainer {
                runtime: image.runtime.clone()?,
                words,
                variable,
            });
        }

        let mut start = of_run(planner);
        live::wrap_session(planner, Command::of_session(planner, words)?).set_in(&mut start);
        start.variables = variables(planner);
        start.variables.push(variable);
        Ok(Self::InSlot(start.into()))
    }
}
