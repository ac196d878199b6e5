//! `zg file list`.

use clap::Args;
use client::escape::printable;
use client::json;
use terminal::context::{CommandResult, Context};
use terminal::output::local_time;
use wire::record::FileRecord;

use crate::ui::ids;

/// List stored files
///
/// By default, only files that were stored with `zg file put` or through the dashboard are listed.
#[derive(Args)]
pub struct ListCommand {
    /// Also list job inputs, job results and the cluster's internal files
    #[arg(short, long)]
    all: bool,
}

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self { all } = self;

        let mut files = connection.files()?;
        let total = files.len();
        files.retain(|file| all || !file.name.is_empty());

        output.value("files", files.iter().map(json::file).collect(), || {
            let row = |file: &FileRecord| {
                vec![
                    file.file.to_string(),
                    file.length.to_string(),
                    file.class.word().to_owned(),
                    file.replicas.to_string(),
                    local_time(file.stored_at),
                    printable(&file.name),
                ]
            };
            let rows: Vec<Vec<String>> = files.iter().map(row).collect();
            ids::or_table(
                output,
                &["FILE", ">BYTES", "CLASS", ">REPLICAS", "STORED", "NAME"],
                &rows,
            )
        });

        if files.len() < total {
            output.note(&format!(
                "zg: {} files of jobs and the cluster are not shown; use --all",
                total - files.len()
            ));
        }
        Ok(0)
    }
}
