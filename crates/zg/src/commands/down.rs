//! `zg down`.

use std::io;
use std::path::Path;

use clap::Args;
use client::Cluster;
use client::cluster::{Owner, up_command};
use client::escape::{printable, quoted};
use client::report::Failure;
use launch::up::down::shut_down;
use launch::up::drain::RunningChunks;
use launch::up::error::HostError;
use launch::up::host::Host;
use launch::up::record::UpRecord;
use launch::up::remove::{RemovedMachine, remove_machines};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, eprint};
use wire::ErrorCode;

use super::up::cluster_dir;

/// Stop the cluster that `zg up` started, or remove machines from it
///
/// Without hosts, this stops all machines. The jobs and files are kept, and `zg up` starts the
/// cluster again. Chunks that were running are then restarted.
///
/// With hosts, it waits for their running chunks, moves their replicas and their votes to other
/// machines, stops them, and deletes everything that zg up created there. It refuses to remove the
/// last server or to lose data. If you interrupt it, repeat it to continue, or undo it with:
/// zg up HOST
#[derive(Args)]
pub struct DownCommand {
    /// Machines to remove from the cluster [default: stop all machines, and remove none]
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,
    /// Requeue the chunks that run on the hosts, instead of waiting for them
    ///
    /// This does not count as a retry. Chunks with --crash-limit 0 cannot be requeued, and are still
    /// waited for.
    #[arg(long, requires = "hosts")]
    now: bool,
    /// Also delete the cluster with all its jobs and files, and everything else that zg up created
    ///
    /// In somebody else's cluster, this deletes only your workers.
    ///
    /// You are asked to confirm first. In a script, use: echo yes | zg down --purge
    #[arg(long)]
    purge: bool,
}

impl DownCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let dir = cluster_dir(context, !self.hosts.is_empty())?;
        let Some(mut record) = UpRecord::load(&dir)? else {
            let message = if dir.exists() {
                "zg up on this computer has added no machines to this cluster"
            } else {
                "no cluster was created with zg up on this computer"
            };
            return Err(
                Failure::new(ErrorCode::ClusterUnknown, message).hint("See: zg cluster list")
            );
        };
        if !self.hosts.is_empty() {
            return self.remove_hosts(context, &dir, &record);
        }
        if self.purge {
            check_selected(context, &dir)?;
            record.machines.append(&mut record.removed);
            confirm(&dir, &record)?;
        }

        let hosts = shut_down(&dir, record, self.purge)?;
        Ok(self.report(context, &dir, &hosts))
    }

    fn remove_hosts(&self, context: &Context, dir: &Path, record: &UpRecord) -> CommandResult {
        if self.purge {
            let command = up_command(dir, &format!("down {}", self.hosts.join(" ")));
            return Err(
                Failure::usage("--purge deletes the whole cluster, so it takes no hosts").hint(
                    format!("To remove machines, and delete the files of zg up on them: {command}"),
                ),
            );
        }

        let chunks = if self.now {
            RunningChunks::Requeue
        } else {
            RunningChunks::Await
        };
        let removed = remove_machines(dir, record, &self.hosts, chunks, &context.output)?;
        Ok(report_removal(&context.output, dir, &removed))
    }

    /// Prints one line for each machine, and returns the exit code.
    fn report(&self, context: &Context, dir: &Path, hosts: &[Host]) -> u8 {
        let done = if self.purge {
            "stopped and deleted"
        } else {
            "stopped"
        };
        let line = |host: &Host| match &host.failure {
            Some(error) => error.line(host.name()),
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
            let command = up_command(dir, if self.purge { "down --purge" } else { "down" });
            context.output.note(&format!(
                "zg: when the other machines can be reached, repeat: {command}"
            ));
        }
        u8::from(has_failed)
    }
}

/// Prints one line for each removed machine, and returns the exit code.
fn report_removal(output: &Output, dir: &Path, removed: &[RemovedMachine]) -> u8 {
    let mut text = String::new();
    let mut values = Vec::new();
    let mut not_erased = Vec::new();
    for RemovedMachine { name, failure } in removed {
        let error = failure.as_ref().map(HostError::to_string);
        match &error {
            None => text += &format!("{name}: removed from the cluster, stopped and deleted\n"),
            Some(why) => {
                let why = printable(why.as_bytes());
                text += &format!("{name}: removed from the cluster, but not cleaned up: {why}\n");
                not_erased.push(name.as_str());
            }
        }
        values.push(json!({"name": name, "error": error}));
    }
    output.value("machines", values.into(), || text);

    if not_erased.is_empty() {
        return 0;
    }
    output.note(&format!(
        "zg: files remain on {}, and processes may still run there. To clean up later: {}",
        not_erased.join(", "),
        up_command(dir, &format!("down {}", not_erased.join(" ")))
    ));
    1
}

/// A purge that is repeated must not go on to the next cluster. So it deletes only a cluster that is
/// current, or named, or has no login because its creation or deletion was interrupted.
fn check_selected(context: &Context, dir: &Path) -> Result<(), Failure> {
    let is_current = Cluster::find(None).is_ok_and(|current| current == dir);
    if is_current || context.cluster.is_some() || !dir.join("cluster.toml").exists() {
        return Ok(());
    }

    let name = quoted(dir.file_name().unwrap_or_default());
    Err(
        Failure::usage("no cluster of zg up is selected, so nothing was deleted").hint(format!(
            "To delete the cluster {name}: zg down --purge --cluster {name}"
        )),
    )
}

fn confirm(dir: &Path, record: &UpRecord) -> Result<(), Failure> {
    let names = record.names();
    let what = match record.cluster_owner {
        Owner::Me => format!("the cluster on {names}, with all its jobs, results and files"),
        Owner::Other => format!("your workers on {names}"),
    };
    eprint(&format!("This deletes {what}. Type yes to continue: "));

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
