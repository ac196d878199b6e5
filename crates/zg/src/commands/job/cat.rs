//! `zg job cat`.

use std::io::{self, Write};

use clap::Args;
use client::ReadError;
use client::report::Failure;
use client::results::Selection;
use client::results::missing::report;
use terminal::context::{CommandResult, Context};
use wire::EntryKind;

/// Print result files of a job
#[derive(Args)]
pub struct CatCommand {
    #[command(flatten)]
    selection: Selection,
}

impl CatCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        connection.settle_results(&mut self.selection.results)?;
        let output = &context.output;
        let Self { selection } = self;

        let job = connection.job(&selection.results.chunks.job)?;
        if selection.results.pattern.is_none() {
            let message = "no file specified; use JOB/PATH or JOB.CHUNK/PATH";
            return Err(Failure::usage(message).hint(format!(
                "See: zg job ls {0}. To print standard output: zg job logs {0}",
                job.number
            )));
        }

        let mut pages = selection.pages(connection, output, &job)?;
        let mut stdout = io::stdout().lock();
        let mut count = 0;
        while let Some(page) = pages.next(connection)? {
            let mut list = connection.result_list(&page);
            for result in page
                .iter()
                .filter(|result| result.entry.kind == EntryKind::File)
            {
                connection.read_result(&mut list, result, &mut stdout)?;
                count += 1;
            }
        }
        stdout.flush().map_err(ReadError::Output)?;
        drop(stdout);

        report(
            output,
            &job,
            &pages,
            count,
            selection.results.pattern.is_some(),
        )
    }
}
