//! `zg file info`.

use clap::Args;
use client::json;
use client::quantity::size_text;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::{fields, local_time};
use wire::{FileClass, FileId};

use super::record::{jobs_text, jobs_with, unknown};

/// Show the details of a stored file
#[derive(Args)]
pub struct InfoCommand {
    /// UUID of the file
    file: FileId,
}

impl InfoCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self { file } = self;

        let record = connection.file(file)?;
        let record = record.ok_or_else(|| unknown(file))?;
        let users = jobs_with(connection, file)?;
        let mut value = serde_json::Value::from(json::file(&record));
        value["jobs"] = json!(users);

        let mut lines = vec![
            ("file", record.file.to_string()),
            (
                "length",
                format!("{} ({})", record.length, size_text(record.length)),
            ),
            ("blake3", record.hash.to_string()),
            ("class", record.class.word().to_owned()),
            ("replicas", record.replicas.to_string()),
            ("stored", local_time(record.stored_at)),
            (
                "used by",
                match &users[..] {
                    [] if record.needed_by > 0 => "a directory or a task".into(),
                    [] => "none".into(),
                    jobs => jobs_text(jobs),
                },
            ),
            (
                "pinned",
                match record.pinned_until {
                    None => "no".into(),
                    Some(until) => format!("until {}", local_time(until)),
                },
            ),
        ];

        if record.class == FileClass::Tree {
            connection.on_progress = None;
            let tree = connection.tree(file, record.length)?;
            value["tree"] = json::tree(&tree);
            lines.push(("contents", json::tree_text(&tree)));
        }
        output.value("file", value, || fields(&lines));
        Ok(0)
    }
}
