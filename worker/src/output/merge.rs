//! Appends the standard output and error of the other members of a gang to those of member 0.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use node::Outbox;
use node::disk::{free_bytes, is_full};
use wire::gang::MemberEnd;
use wire::result::Bundle;
use wire::{Cause, Duration, FileAddress};

use super::collect::OutputLimits;
use super::outbox::{Piece, RunOutputs};
use crate::host::directory::Directory;
use crate::mount::fetcher::{FetcherHandle, InputError, StoredReader};
use crate::stage::cache::Cache;

/// Bytes that are fetched at once.
const PIECE_SIZE: u64 = 16 << 20;
/// How long storage may be unreachable before the chunk has to run again.
const FETCH_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(crate) struct Merger {
    pub directory: Directory,
    pub cache: Arc<Cache>,
    pub fetcher: FetcherHandle,
    pub limits: OutputLimits,
    pub done: Outbox<Merged>,
}

pub(crate) struct Merged {
    pub outputs: RunOutputs,
    /// True if output is missing through no fault of the job.
    pub is_interrupted: bool,
}

#[derive(Debug, thiserror::Error)]
enum MergeError {
    #[error("{}", .0.why)]
    Fetch(InputError),
    #[error(transparent)]
    Write(#[from] io::Error),
    #[error("together they exceed the limit of {0} bytes")]
    TooLarge(u64),
}

impl Merger {
    /// Merges on a thread of its own, because large streams take long.
    pub fn start(&self, own: Arc<RunOutputs>, ends: Vec<MemberEnd>, is_success: bool) {
        let merger = self.clone();
        let outputs = copy_of(&own);
        let thread = thread::Builder::new().name("merger".into());
        let started = thread.spawn(move || {
            merger
                .done
                .send(merger.merge(outputs, &ends, is_success))
                .is_ok()
        });

        if let Err(error) = started {
            let error = MergeError::Fetch(InputError::temporary(error.to_string()));
            let _ = self.done.send(failed(copy_of(&own), &error));
        }
    }

    fn merge(&self, mut outputs: RunOutputs, ends: &[MemberEnd], is_success: bool) -> Merged {
        outputs.is_result = is_success;
        note_ends(&mut outputs, ends);

        let bundles = ends.iter().map(|end| end.result?.bundle);
        let bundles: Vec<Bundle> = bundles.map(Option::unwrap_or_default).collect();
        let is_small = is_small(&outputs, &bundles, self.limits.free_bytes_min);
        match self.add_streams(&mut outputs, &bundles) {
            Ok(()) => Merged {
                outputs,
                is_interrupted: false,
            },
            Err(MergeError::Write(error)) if is_small && is_full(&error) => {
                failed(outputs, &MergeError::Fetch(InputError::temporary(error)))
            }
            Err(error) => failed(outputs, &error),
        }
    }

    fn add_streams(&self, outputs: &mut RunOutputs, bundles: &[Bundle]) -> Result<(), MergeError> {
        for bundle in bundles {
            for (name, piece, address) in [
                ("stdout", &mut outputs.stdout, bundle.stdout()),
                ("stderr", &mut outputs.stderr, bundle.stderr()),
            ] {
                let Some(address) = address else { continue };

                let path = self.directory.outbox(outputs.run.id, name);
                let mut file = match piece {
                    Piece::Bytes(bytes) => open_at_end(&path, bytes)?,
                    Piece::File { .. } => open_at_end(&path, &[])?,
                };
                let fetched = self.fetch(address, &mut file);
                let length = file.stream_position()?;
                *piece = Piece::File { path, length };
                fetched?;
            }
        }
        Ok(())
    }

    /// Appends a piece of a stored file.
    fn fetch(&self, address: FileAddress, to: &mut File) -> Result<(), MergeError> {
        let (offset, length) = address.piece.unwrap_or_default();
        if self.limits.size_max < to.stream_position()?.saturating_add(length) {
            return Err(MergeError::TooLarge(self.limits.size_max));
        }

        for start in (0..length).step_by(PIECE_SIZE as usize) {
            if free_bytes(self.directory.root()) < self.limits.free_bytes_min {
                return Err(io::Error::from(io::ErrorKind::StorageFull).into());
            }

            let piece = Some((offset.saturating_add(start), PIECE_SIZE.min(length - start)));
            let read = self.reader().read_all(&[FileAddress { piece, ..address }]);
            to.write_all(&read.map_err(MergeError::Fetch)?[0])?;
        }
        Ok(())
    }

    fn reader(&self) -> StoredReader<'_> {
        StoredReader {
            fetcher: &self.fetcher,
            cache: &*self.cache,
            timeout: FETCH_TIMEOUT,
        }
    }
}

/// True if the outputs of all members are too small to be blamed for a full disk. The limit is the
/// same as for a running program.
fn is_small(own: &RunOutputs, others: &[Bundle], free_bytes_min: u64) -> bool {
    let others = others.iter().map(|it| it.end().saturating_sub(it.offset));
    others.fold(own.size(), u64::saturating_add) < free_bytes_min / 4
}

/// Outputs that refer to the same files in the outbox.
fn copy_of(own: &RunOutputs) -> RunOutputs {
    RunOutputs {
        stdout: own.stdout.clone(),
        stderr: own.stderr.clone(),
        notes: own.notes.clone(),
        pack: own.pack.clone(),
        failure: own.failure.clone(),
        ..RunOutputs::new(own.run.clone())
    }
}

/// Opens or creates a file in the outbox, and appends `bytes`.
fn open_at_end(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut file = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW)
        .open(path)?;
    file.write_all(bytes)?;
    file.seek(SeekFrom::End(0))?;
    Ok(file)
}

fn failed(mut outputs: RunOutputs, error: &MergeError) -> Merged {
    outputs.failure = Some(format!("cannot join the outputs of the members: {error}"));
    Merged {
        outputs,
        is_interrupted: matches!(error, MergeError::Fetch(_)),
    }
}

/// Names the members that have ended the attempt.
fn note_ends(outputs: &mut RunOutputs, ends: &[MemberEnd]) {
    let peers = outputs.run.roster.iter().flat_map(|it| &it.peers);
    for ((rank, peer), end) in peers.enumerate().skip(1).zip(ends) {
        let what = match end.result.map(|result| result.cause) {
            Some(Cause::None | Cause::Canceled | Cause::Timeout) => continue,
            Some(cause) => format!("has ended the attempt: {cause}"),
            None => "was lost".into(),
        };
        outputs
            .notes
            .push(format!("member {rank} on {} {what}", peer.worker));
    }
}
