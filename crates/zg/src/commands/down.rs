//! `zg down`.

use std::io;
use std::path::Path;

use clap::Args;
use client::cluster::up_command;
use client::report::Failure;
use launch::up::down::shut_down;
use launch::up::error::HostError;
use launch::up::host::Host;
use launch::up::record::UpRecord;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::eprint;
use wire::ErrorCode;

use super::up::{cluster_dir, failure_line};

/// Stop the cluster that `zg up` started
///
/// Its jobs and files are kept, and `zg up` starts it again. Chunks that were running are then
/// restarted.
#[derive(Args)]
pub struct DownCommand {
    /// Also delete the cluster with all its jobs and files, and everything else that zg up created
    ///
    /// You are asked to confirm first. In a script, use: echo yes | zg down --purge
    #[arg(long)]
    purge: bool,
}

impl DownCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let dir = cluster_dir(context)?;
        let Some(record) = UpRecord::load(&dir)? else {
            let message = "no cluster was created with zg up on this computer";
            return Err(
                Failure::new(ErrorCode::ClusterUnknown, message).hint("See: zg cluster list")
            );
        };
        if self.purge {
            confirm(&dir, &record)?;
        }

        let hosts = shut_down(&dir, record, self.purge)?;
        Ok(self.report(context, &hosts))
    }

    /// Prints one line for each machine, and returns the exit code.
    fn report(&self, context: &Context, hosts: &[Host]) -> u8 {
        let done = if self.purge {
            "stopped and deleted"
        } else {
            "stopped"
        };
        let line = |host: &Host| match &host.failure {
            Some(error) => failure_line(host.name(), error),
            None => format!("{}: {done}\n", host.name()),
        };
        let values = hosts.iter().map(|host| {
            let error = host.failure.as_ref().map(HostError::to_string);
            json!({"name": host.name(), "error": error})
        });
        context.output.value("machines", values.collect(), || {
            hosts.iter().map(line).collect()
        });

        let has_failed = hosts.iter().any(|host| !host.is_usable());
        if has_failed {
            context
                .output
                .note("zg: repeat this command when the other machines can be reached");
        }
        u8::from(has_failed)
    }
}

fn confirm(dir: &Path, record: &UpRecord) -> Result<(), Failure> {
    eprint(&format!(
        "This deletes the cluster on {}, with all its jobs, results and files. Type yes to continue: ",
        record.names()
    ));

    let mut reply = String::new();
    // An error leaves the reply empty.
    let _ = io::stdin().read_line(&mut reply);
    if !io::IsTerminal::is_terminal(&io::stdin()) {
        eprint("\n");
    }
    if ["y", "yes"].contains(&&*reply.trim().to_lowercase()) {
        return Ok(());
    }
    Err(
        Failure::usage("nothing was stopped or deleted").hint(format!(
            "To confirm in a script: echo yes | {}",
            up_command(dir, "down --purge")
        )),
    )
}
