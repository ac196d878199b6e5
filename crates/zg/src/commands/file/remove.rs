//! `zg file remove`.

use clap::Args;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::FileId;

use super::record::{jobs_text, jobs_with};

/// Delete stored files that are not in use
///
/// An input is in use until its job has ended. An output is in use until its job is removed.
#[derive(Args)]
pub struct RemoveCommand {
    /// UUIDs of the files
    #[arg(required = true)]
    files: Vec<FileId>,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let files = &self.files;

        let mut removed = Vec::with_capacity(files.len());
        for file in files {
            let is_deleted = connection.delete_file(*file)?;
            let users = if is_deleted {
                Vec::new()
            } else {
                jobs_with(connection, *file)?
            };
            removed.push((*file, is_deleted, users));
        }

        let value = removed
            .iter()
            .map(|(file, is_deleted, jobs)| {
                json!({
                    "id": file.to_string(),
                    "deleted": is_deleted,
                    "jobs": jobs,
                })
            })
            .collect();
        output.value("files", value, || {
            let line = |(file, is_deleted, jobs): &(FileId, bool, Vec<u64>)| match (
                is_deleted,
                &jobs[..],
            ) {
                (true, _) => format!("{file} deleted\n"),
                (false, []) => format!(
                    "{file} not deleted: a directory contains it, or it is the image of a task\n"
                ),
                (false, jobs) => format!("{file} not deleted: used by {}\n", jobs_text(jobs)),
            };
            removed.iter().map(line).collect()
        });
        Ok(u8::from(
            removed.iter().any(|(_, is_deleted, _)| !is_deleted),
        ))
    }
}
