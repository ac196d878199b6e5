//! `zg backup`.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::PathBuf;

use clap::Args;
use client::escape::quoted;
use client::quantity::size_text;
use client::report::Failure;
use launch::backup::{copy_files, state_of};
use master::core::{Backup, SnapshotHeader};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::ErrorCode;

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
