//! Collects the outputs of a run from its slot: the streams directly, and the files through the
//! packer.
//!
//! The slot stays occupied until its packer has ended. Long streams are renamed into the outbox,
//! and short ones are read into memory. A run that has left no files needs no packer.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use node::remove::metadata;
use sandbox::outcome::SHORT_STREAM_SIZE_MAX;
use sandbox::{PackOrder, PackScope};

use super::outbox::{Piece, RunOutputs};
use crate::core::Take;
use crate::host::directory::Directory;
use crate::run::current_run::CurrentRun;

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

impl OutputLimits {
    /// The limits that remain for the files of a slot's run, beside its standard output and error.
    pub(crate) fn beside_streams(self, slot: &Path) -> Self {
        let (stdout, stderr) = stream_lengths(slot);
        let size_max = self.size_max.saturating_sub(stdout + stderr);
        Self { size_max, ..self }
    }
}

/// Selects what the packer takes from a slot. Returns `None` if there is nothing to take.
pub(crate) fn scope_of(current: &CurrentRun, take: Take) -> Option<PackScope> {
    let scope = match take {
        _ if current.not_started.is_some() => return None,
        Take::Nothing | Take::Heads => return None,
        Take::Streams => PackScope::ErrorFile,
        Take::PartialOutputs => PackScope::PartialOutputs,
        // Even without files, the next attempt continues the streams.
        Take::Checkpoint => return Some(PackScope::Checkpoint),
        Take::Everything => PackScope::Results,
    };

    scope
        .needs_pack(current.contents, &current.packing.outputs)
        .then_some(scope)
}

/// The command that packs the files of a run, under the number of the run or of a save.
pub(crate) fn pack_order(
    current: &CurrentRun,
    number: u64,
    scope: PackScope,
    directory: &Directory,
    limits: OutputLimits,
) -> PackOrder {
    PackOrder {
        number,
        user: current.packing.user.clone(),
        scope,
        inputs: current.packing.inputs.clone(),
        outputs: current.packing.outputs.clone(),
        pack: directory.outbox(number, "pack"),
        links: directory.outbox(number, "links"),
        size_max: limits.size_max,
        free_bytes_min: limits.free_bytes_min,
        may_send: false,
    }
}

/// Takes the streams of a run that has ended. Streams of up to `read_size_max` bytes are read into
/// memory.
pub(crate) fn collect_streams(
    slot: &Path,
    current: &mut CurrentRun,
    read_size_max: u64,
    directory: &Directory,
) -> RunOutputs {
    let mut outputs = RunOutputs::new(current.run.clone());
    let take = current.take.expect("the run has ended");
    if take == Take::Nothing {
        return outputs;
    }

    let reasons = [&current.not_started, &current.overfull, &current.note];
    outputs
        .notes
        .extend(reasons.into_iter().find_map(Option::clone));
    if current.not_started.is_some() {
        // The spool files still belong to the previous run.
        return outputs;
    }

    if let Some(collected) = current.collected.take() {
        outputs.stdout = Piece::Bytes(collected.stdout);
        outputs.stderr = Piece::Bytes(collected.stderr);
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

/// Reads the first `SHORT_STREAM_SIZE_MAX` bytes of a file.
fn read_head(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    File::options()
        .read(true)
        .custom_flags(flags)
        .open(path)?
        .take(SHORT_STREAM_SIZE_MAX)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}
