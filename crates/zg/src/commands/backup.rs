//! `zg backup`, and the format of its file.
//!
//! The file begins with the masters' `Backup`. With `--files`, stored files follow, each as its
//! hash, its length in 8 bytes, and its content.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use client::escape::quoted;
use client::quantity::size_text;
use client::report::Failure;
use client::{Connection, ReadError};
use content::StoredRange;
use master::core::state::State;
use master::core::{Backup, SnapshotHeader, decode_snapshot};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::{ErrorCode, FileId};

/// Back up a running cluster
///
/// The backup contains all jobs, results, accounts and secrets, and the ledger. It also contains
/// the cluster's keys, so anyone who can read it controls the cluster. For daily backups, set
/// backup_dir in the settings of a master.
#[derive(Args)]
pub struct BackupCommand {
    /// File to write; only you can read it
    file: PathBuf,
    /// Also copy the stored files: inputs, outputs and the older part of the ledger's journal
    #[arg(long)]
    files: bool,
}

impl BackupCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let path =
            std::path::absolute(&self.file).map_err(|error| Failure::io(&self.file, &error))?;
        let failed = |error: io::Error| Failure::unwritable(&self.file, &error);
        if path.exists() && !path.is_file()
            || File::open(&path).is_ok_and(|old| Backup::check_format(old).is_err())
        {
            let message = format!(
                "{} exists, and is not a backup in the current format",
                quoted(&self.file)
            );
            return Err(Failure::usage(message).hint("Choose another name"));
        }

        let dir = path
            .parent()
            .expect("it is not a directory, so it is not /");
        let mut file = tempfile::NamedTempFile::new_in(dir).map_err(failed)?;

        let mut connection = context.connect()?;
        connection.catch_signals();
        let bytes = connection.read_backup()?;
        let backup =
            Backup::read(&bytes[..]).map_err(|error| Failure::unreadable(&self.file, &error))?;
        let index = SnapshotHeader::decode(&backup.snapshot)
            .map_err(client::ClientError::from)?
            .index;
        // The masters may be newer than this program, which then cannot list the jobs and files.
        let state = state_of(&backup, &self.file).map(|(state, _)| state);
        let jobs = state.as_ref().ok().map(|state| state.jobs.len());

        file.write_all(&bytes).map_err(failed)?;
        let (copied, missing) = if self.files {
            copy_files(&mut connection, &state?, file.as_file_mut(), &self.file)?
        } else {
            (0, Vec::new())
        };
        let size = file
            .as_file()
            .sync_all()
            .and_then(|()| file.stream_position())
            .map_err(failed)?;
        file.persist(&path).map_err(|error| failed(error.error))?;
        File::open(dir)
            .and_then(|dir| dir.sync_all())
            .map_err(failed)?;
        connection.note_backup()?;

        let value =
            json!({ "file": path, "bytes": size, "index": index, "jobs": jobs, "files": copied });

        let files = if self.files {
            format!("{copied} stored files")
        } else {
            "no stored files".into()
        };
        let file = quoted(&self.file);
        let size = size_text(size);
        let jobs = jobs.map_or("all".into(), |count| count.to_string());
        let text = format!(
            "wrote {file} ({size}): {jobs} jobs, {files}. It contains the cluster's keys: keep it secret\n"
        );
        context.output.value("backup", value, || text);

        let Some(first) = missing.first() else {
            return Ok(0);
        };
        let message = format!(
            "{} stored files could not be read, and are not in the backup. {first}",
            missing.len()
        );
        Err(Failure::new(ErrorCode::FileUnknown, message)
            .exit(1)
            .hint("See: zg file fsck"))
    }
}

/// Reads the beginning of a backup. Also returns the state that it contains, and that state's
/// header.
pub fn read(from: impl Read, path: &Path) -> Result<(Backup, State, SnapshotHeader), Failure> {
    let backup = Backup::read(from).map_err(|error| Failure::unreadable(path, &error))?;
    let (state, header) = state_of(&backup, path)?;
    Ok((backup, state, header))
}

fn state_of(backup: &Backup, path: &Path) -> Result<(State, SnapshotHeader), Failure> {
    decode_snapshot(&backup.snapshot).map_err(|error| {
        let hint = SnapshotHeader::decode(&backup.snapshot)
            .map(|header| format!("Use zg from build {}", header.writer));
        let error = io::Error::other(format!("its state is unreadable: {error}"));
        Failure::unreadable(path, &error).hint(hint.unwrap_or_default())
    })
}

/// Appends the stored files that a state lists. Returns their number, and an error for each file
/// that still exists but cannot be read.
fn copy_files(
    from: &mut Connection,
    state: &State,
    to: &mut File,
    path: &Path,
) -> Result<(u64, Vec<String>), Failure> {
    let failed = |error: io::Error| Failure::unwritable(path, &error);
    let mut copied = 0;
    let mut missing = Vec::new();

    let files = state.files.all_after(FileId::NIL);
    let files: Vec<_> = files.filter(|(_, known)| !known.is_condemned).collect();
    let ranges = files
        .iter()
        .map(|(_, it)| StoredRange::of_file(it.hash, it.length));
    let mut list = from.read_list(ranges);

    for (file, known) in files {
        let start = to.stream_position().map_err(failed)?;
        to.write_all(&[&known.hash.0[..], &known.length.to_le_bytes()].concat())
            .map_err(failed)?;
        let range = StoredRange::of_file(known.hash, known.length);
        let error = match from.read_range(&mut list, range, to) {
            Ok(_) => {
                copied += 1;
                continue;
            }
            Err(ReadError::Output(error)) => return Err(failed(error)),
            Err(ReadError::Client(error)) if error.affects_all() => return Err(error.into()),
            Err(ReadError::Client(error @ client::ClientError::NoStorage { .. })) => {
                return Err(error.into());
            }
            Err(ReadError::Client(error)) => error,
        };

        to.set_len(start)
            .and_then(|()| to.seek(SeekFrom::Start(start)))
            .map_err(failed)?;
        missing.extend(from.file(file)?.map(|_| format!("{file}: {error}")));
    }
    Ok((copied, missing))
}
