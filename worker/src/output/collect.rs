//! Collects the outputs of a run from its slot: the streams directly, and the files through the
//! packer.
//!
//! The slot stays occupied until its packer has ended. Long streams are renamed into the outbox,
//! and short ones are read into memory. A run that has left no files needs no packer: it costs a
//! few checks and no change on disk.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use node::remove::metadata;
use sandbox::directory_state::{DirState, directory_state};
use sandbox::{
    MACHINE, NulByte, PackOrder, PackScope, SLOT, WORKSPACE, WorkingDirectory, c_path, c_string,
};

use super::outbox::{Piece, READ_SIZE_MAX, RunOutputs};
use crate::core::Take;
use crate::host::directory::Directory;
use crate::plan::isolation::WorkLayer;
use crate::run::current_run::CurrentRun;
use crate::stage::copy_mode::moves_files;

/// Memory limit for small unconfirmed outputs, in bytes. Further outputs stay on disk.
pub(crate) const OUTBOX_MEMORY_MAX: usize = 64 << 20;

/// The limits on the outputs of runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutputLimits {
    /// Limit for the outputs of a chunk whose job sets none, in bytes.
    pub(crate) size_max: u64,
    /// Minimum free disk space, in bytes. Below it, no pack grows.
    pub(crate) free_bytes_min: u64,
}

/// Why the packer could not be started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PackError {
    #[error(transparent)]
    Order(#[from] NulByte),
    #[error(transparent)]
    Slot(#[from] io::Error),
}

/// Selects what the packer takes from a slot. Returns `None` if there is nothing to take.
/// `is_untouched` means that the program left no files in the slot.
pub(crate) fn scope_of(
    slot: &Path,
    is_untouched: bool,
    current: &CurrentRun,
    take: Take,
) -> Option<PackScope> {
    let scope = match take {
        _ if current.not_started.is_some() => return None,
        Take::Nothing | Take::Heads => return None,
        Take::Streams => PackScope::ErrorFile,
        Take::PartialOutputs => PackScope::PartialOutputs,
        Take::Everything => PackScope::Results,
    };

    // If permission to check is denied, assume that there is an error file.
    let has_error_file = || !is_untouched && !matches!(metadata(&slot.join("zg/error")), Ok(None));
    let has_files = || {
        let directories = if current.foreign_directory.is_some() {
            &["out", WORKSPACE][..]
        } else {
            &["out", "work", WORKSPACE, MACHINE]
        };
        let is_declared = !current.run.job.spec.outputs.patterns.is_empty();
        is_declared || !is_untouched && directories.iter().any(|name| has_something(slot, name))
    };
    let has_checks = !current.run.shared_inputs.is_empty() || current.relocation(slot).is_some();
    let needs_packer = scope != PackScope::ErrorFile && has_files() || has_checks;
    (needs_packer || has_error_file()).then_some(scope)
}

/// True if everything that the packer would read is in the slot, which the slot process sees as
/// `/zg`. The files of other accounts are always left to a process without privileges.
pub(crate) fn may_pack_in_slot(current: &CurrentRun) -> bool {
    let isolation = current.isolation;
    isolation.has_sandbox()
        && !isolation.has_image
        && isolation.layer == WorkLayer::Overlay
        && current.foreign_directory.is_none()
        && !current.run.job.is_foreign
}

/// True unless this directory in `/zg` is empty or missing.
pub(crate) fn has_something(slot: &Path, name: &str) -> bool {
    !matches!(
        directory_state(&slot.join("zg").join(name)),
        Ok(DirState::Empty | DirState::Absent)
    )
}

/// The command that packs the files of a run, under the number of the run or of a save.
pub(crate) fn pack_order(
    slot: &Path,
    current: &CurrentRun,
    number: u64,
    scope: PackScope,
    directory: &Directory,
    limits: OutputLimits,
) -> Result<PackOrder, PackError> {
    let working_directory = match &current.foreign_directory {
        None => WorkingDirectory::Slot,
        Some(foreign) if current.image.is_some() => WorkingDirectory::Container(c_path(foreign)?),
        Some(foreign) => WorkingDirectory::Machine(c_path(foreign)?),
    };

    let project = &current.run.job.spec.project;
    let place = current.isolation.project_dir_place(project);
    let in_workspace = place
        .starts_with(WORKSPACE)
        .then(|| Path::new(SLOT).join(place));
    let is_mounted = !moves_files(&current.run.job.spec);

    let overlay = current.isolation.machine_overlay(slot);
    let inputs = current
        .run
        .has_inputs()
        .then(|| current.run.own_files(directory));
    let (stdout, stderr) = stream_lengths(slot);

    Ok(PackOrder {
        number,
        user: current.ids.clone(),
        pack: c_path(&directory.outbox(number, "pack"))?,
        scope,
        directory: working_directory,
        patterns: current
            .run
            .output_patterns()
            .into_iter()
            .map(c_string)
            .collect::<Result<_, _>>()?,
        inputs: inputs.map(|files| c_path(&files.join("zg"))).transpose()?,
        project_dirs: project
            .project_dir_paths()
            .chain(in_workspace.as_deref())
            .filter(|_| is_mounted)
            .map(c_path)
            .collect::<Result<_, _>>()?,
        has_copies: current.isolation.layer == WorkLayer::Copies,
        machine_overlay: overlay.as_deref().map(c_path).transpose()?,
        workspace: current.workspace_areas.clone(),
        shared_inputs: current.run.shared_inputs.clone(),
        relocation: current.relocation(slot),
        size_max: limits.size_max.saturating_sub(stdout + stderr),
        free_bytes_min: limits.free_bytes_min,
        may_send: false,
        is_partial: current.run.roster.is_some(),
    })
}

/// Takes the streams of a run that has ended. Streams of up to `read_size_max` bytes are read into
/// memory.
pub(crate) fn collect_streams(
    slot: &Path,
    current: &CurrentRun,
    read_size_max: u64,
    directory: &Directory,
) -> RunOutputs {
    let mut outputs = RunOutputs::new(current.run.clone());
    let take = current.take.expect("the run has ended");
    if take == Take::Nothing {
        return outputs;
    }

    let reasons = [&current.not_started, &current.overfull, &current.note];
    outputs.notes.extend(current.run.previous_note.clone());
    outputs
        .notes
        .extend(reasons.into_iter().find_map(Option::clone));
    if current.not_started.is_some() {
        // The spool files still belong to the previous run.
        return outputs;
    }

    let take_stream = |name: &str, length: u64| {
        let from = slot.join("spool").join(name);
        match length {
            0 => Ok(Piece::default()),
            _ if take == Take::Heads => read_head(&from).map(Piece::Bytes),
            _ => {
                // If reading fails, descriptors may have run out. Renaming needs none.
                if length <= read_size_max
                    && let Ok(bytes) = read_head(&from)
                {
                    return Ok(Piece::Bytes(bytes));
                }
                let path = directory.outbox(current.run.id, name);
                fs::rename(from, &path).map(|()| Piece::File { path, length })
            }
        }
    };

    let lengths = stream_lengths(slot);
    for (name, length, piece) in [
        ("stdout", lengths.0, &mut outputs.stdout),
        ("stderr", lengths.1, &mut outputs.stderr),
    ] {
        match take_stream(name, length) {
            Ok(taken) => *piece = taken,
            Err(error) => {
                // Most likely the disk is full. The chunk must not count as successful without its
                // outputs.
                tracing::error!(run = current.run.id, %error, "cannot collect outputs");
                outputs.failure = Some(format!("cannot collect the outputs: {error}"));
            }
        }
    }
    outputs
}

/// Lengths of the spool files of standard output and error, in bytes.
pub(crate) fn stream_lengths(slot: &Path) -> (u64, u64) {
    let length = |name: &str| {
        let found = metadata(&slot.join("spool").join(name)).ok().flatten();
        found
            .filter(|file| file.is_file())
            .map_or(0, |file| file.len())
    };
    (length("stdout"), length("stderr"))
}

pub(crate) fn stream_in_slot(slot: &Path, name: &str, length: u64) -> Piece {
    if length == 0 {
        Piece::default()
    } else {
        Piece::File {
            path: slot.join("spool").join(name),
            length,
        }
    }
}

/// Reads the first `READ_SIZE_MAX` bytes of a file.
fn read_head(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    File::options()
        .read(true)
        .custom_flags(flags)
        .open(path)?
        .take(READ_SIZE_MAX)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}
