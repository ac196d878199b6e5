//! `zg job share`.

use clap::Args;
use client::JobSelector;
use terminal::context::{CommandResult, Context};
use wire::{Audience, UserNameError};

use super::change::to_change;

/// Let other users read the command, output and files of a job
///
/// They can use its files as inputs, but cannot change the job or see its environment variables.
#[derive(Args)]
pub struct ShareCommand {
    /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
    job: JobSelector,
    /// Accounts to share the job with, or `all`
    #[arg(required = true, value_parser = parse_reader)]
    accounts: Vec<Audience>,
    /// Stop sharing the job with these accounts
    #[arg(long)]
    stop: bool,
}

impl ShareCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &to_change(connection, &[self.job])?;
        let accounts = &self.accounts;
        let is_shared = !self.stop;

        let jobs = connection.select_parts(selector, true)?;
        let mut changed = 0;
        for job in &jobs {
            for account in accounts {
                changed += u64::from(connection.share_job(job.job, *account, is_shared)?);
            }
        }
        output.value("changed", changed.into(), || {
            let name = |reader: &Audience| match reader {
                Audience::Everybody => "all users".to_owned(),
                Audience::Account(account) => account.to_string(),
            };
            let names: Vec<String> = accounts.iter().map(name).collect();
            let verb = if is_shared {
                "can read"
            } else {
                "can no longer read"
            };
            jobs.iter()
                .map(|job| format!("{} {verb} job {}\n", names.join(", "), job.number))
                .collect()
        });
        Ok(0)
    }
}

fn parse_reader(text: &str) -> Result<Audience, UserNameError> {
    if text == "all" {
        Ok(Audience::Everybody)
    } else {
        text.parse().map(Audience::Account)
    }
}
