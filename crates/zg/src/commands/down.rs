//! `zg down`.

use std::io;
use std::path::Path;

use clap::Args;
use client::cluster::up_command;
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::eprint;
use wire::ErrorCode;

use super::up::agent::{Part, Step};
use super::up::host::{self, Host, Program, RunAs};
use super::up::record::UpRecord;
use super::up::{cluster_dir, failure_line, lock, remove_cluster_dir};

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
        let lock = lock(&dir)?;

        let listed = record.machines.iter().cloned();
        let mut hosts: Vec<Host> = listed
            .map(|it| Host::new(it, &record.cluster, record.dir.clone()))
            .collect();
        stop(&mut hosts)?;
        // An interrupted `zg up` may have recorded a host name that is not reachable.
        hosts.retain(|host| host.is_installed || !host.listed.is_untried);
        if self.purge {
            host::each(&mut hosts, purge);
        }
        // The ssh connections are no longer needed.
        for session in hosts
            .iter()
            .filter_map(|host| host.session().ok().flatten())
        {
            session.close();
        }

        drop(lock);
        if self.purge {
            forget(&dir, record, &hosts)?;
        }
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
            Some(why) => failure_line(host.name(), why),
            None => format!("{}: {done}\n", host.name()),
        };
        let values = hosts
            .iter()
            .map(|it| json!({"name": it.name(), "error": it.failure}));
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

/// Stops the workers first, so that they can still return their chunks.
fn stop(hosts: &mut [Host]) -> Result<(), Failure> {
    let program = Program::running()?;
    host::prepare_all(hosts, &program);

    host::each(hosts, |host| {
        host.prepare_root(&program)?;
        if host.is_foreign() {
            return Err("it belongs to another cluster now, and was not changed".into());
        }
        if host.of_root.is_some() {
            host.order(RunAs::Root, Step::Stop(Part::Worker))?;
        }
        host.order(RunAs::User, Step::Stop(Part::Worker)).map(drop)
    });
    host::each(hosts, |host| {
        host.order(RunAs::User, Step::Stop(Part::Server)).map(drop)
    });
    Ok(())
}

fn purge(host: &mut Host) -> Result<(), String> {
    if host.of_root.is_some() {
        host.purge(RunAs::Root)?;
    }
    host.purge(RunAs::User)
}

/// Deletes the login, and remembers only the machines that still have to be purged.
fn forget(dir: &Path, mut record: UpRecord, hosts: &[Host]) -> Result<(), Failure> {
    remove_cluster_dir(dir)?;

    let is_left = |host: &&Host| !host.is_usable() && !host.is_foreign();
    record.machines = Vec::from_iter(hosts.iter().filter(is_left).map(|it| it.listed.clone()));
    if record.machines.is_empty() {
        return Ok(());
    }
    record.is_purged = true;
    record.save(dir)
}
