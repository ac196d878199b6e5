//! `zg file fsck`.

use clap::Args;
use client::report::Failure;
use client::{Checked, FileCheck};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::FileId;
use wire::record::FileRecord;

use super::record::{jobs_text, jobs_with, unknown};

/// Verify the replicas of stored files, and replace damaged ones
#[derive(Args)]
pub struct FsckCommand {
    /// UUIDs of the files [default: all files]
    files: Vec<FileId>,
}

impl FsckCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        connection.on_progress = output.transfer_progress(connection.clock());
        let files = &self.files;

        let records = if files.is_empty() {
            connection.files()?
        } else {
            let record = |file: &FileId| connection.file(*file)?.ok_or_else(|| unknown(*file));
            files
                .iter()
                .map(record)
                .collect::<Result<Vec<FileRecord>, Failure>>()?
        };
        let check = connection.check_files(records)?;

        // A replica is known to be missing only if every storage node has responded.
        let is_complete = check.silent.is_empty();
        // A file that was lost earlier has zero recorded replicas, hence `max(1)`.
        let damaged: Vec<&Checked> = check
            .files
            .iter()
            .filter(|file| is_complete && file.right < file.record.replicas.max(1))
            .collect();

        let mut users = Vec::new();
        for file in &damaged {
            users.push(if file.right == 0 {
                jobs_with(connection, file.record.file)?
            } else {
                Vec::new()
            });
        }
        let lost = damaged.iter().filter(|file| file.right == 0).count();

        let mut damaged_json = Vec::new();
        for (file, jobs) in damaged.iter().zip(&users) {
            damaged_json.push(json!({
                "id": file.record.file.to_string(),
                "replicas": file.record.replicas,
                "right": file.right,
                "jobs": jobs,
            }));
        }
        let value = json!({
            "checked": check.files.len(),
            "damaged": damaged_json,
            "nodes_not_checked": check.silent,
        });
        output.value("check", value, || text(&check, &damaged, &users, lost));

        if !is_complete {
            output.note(&format!(
                "no answer from {}. See: zg node list",
                check.silent.join(", ")
            ));
        }
        Ok(u8::from(lost > 0 || !is_complete))
    }
}

/// Formats the report. `users` lists the jobs that use each of the `damaged` files, and `lost` is
/// the number of files that have no replica left.
fn text(check: &FileCheck, damaged: &[&Checked], users: &[Vec<u64>], lost: usize) -> String {
    let count = check.files.len();
    if !check.silent.is_empty() {
        let intact: u32 = check.files.iter().map(|file| file.right).sum();
        return format!(
            "{count} files checked: {intact} replicas are intact on the nodes that answered\n"
        );
    }
    if damaged.is_empty() {
        return format!("{count} files checked: all replicas are intact\n");
    }

    let mut text = format!(
        "{count} files checked: {} lack a replica, {lost} are lost\n",
        damaged.len() - lost
    );
    for (file, jobs) in damaged.iter().zip(users) {
        text += &match (file.right, &jobs[..]) {
            (0, []) => format!("{}: lost\n", file.record.file),
            (0, jobs) => {
                format!(
                    "{}: lost, used by {}. Store it again to repair it\n",
                    file.record.file,
                    jobs_text(jobs)
                )
            }
            (right, _) => format!(
                "{}: {right} of {} replicas are intact\n",
                file.record.file, file.record.replicas
            ),
        };
    }
    if damaged.len() > lost {
        text += "Damaged replicas are being replaced. See: zg status\n";
    }
    text
}
