//! Turns a plan into the command for its slot process, and creates the files that a container
//! runtime needs. Nothing is decided here.

use std::path::Path;

use image::cdi::ContainerEdits;
use sandbox::{Connected, StartProgram};

use super::error::ProgramError;
use super::{container, slot_process};
use crate::host::directory::Directory;
use crate::plan::outputs::Outputs;
use crate::plan::run::{RunPlan, SessionPlan};

/// Returns the command that starts a run in the slot at `slot`, and the part of the plan that
/// applies after the run.
pub(crate) fn prepare_run(
    plan: RunPlan,
    slot: &Path,
    directory: &Directory,
    edits: &ContainerEdits,
) -> Result<(StartProgram, Outputs), ProgramError> {
    let mut start = slot_process::start(plan.command, plan.environment, plan.user)?;
    slot_process::set_streams(&mut start, plan.streams, slot)?;
    slot_process::set_checkpoints(&mut start, &plan.mounts, &plan.outputs)?;
    slot_process::set_mounts(&mut start, plan.mounts)?;
    slot_process::set_limits(&mut start, plan.limits)?;
    start.live = plan.live;

    if let Some(container) = &plan.container {
        start = container::start(container, start, slot, directory, edits)?;
    }
    Ok((start, plan.outputs))
}

/// Returns the command that starts a session beside the run in the slot at `slot`.
pub(crate) fn prepare_session(
    plan: SessionPlan,
    session: u64,
    connected: Connected,
    slot: &Path,
) -> Result<StartProgram, ProgramError> {
    let start = match plan {
        SessionPlan::InSlot {
            command,
            environment,
            user,
        } => slot_process::start(command, environment, user)?,
        SessionPlan::InContainer {
            runtime,
            words,
            variable,
        } => {
            let has_terminal = matches!(connected, Connected::Terminal(_));
            container::join(&runtime, session, words, variable, has_terminal, slot)?
        }
    };
    Ok(StartProgram { connected, ..start })
}
