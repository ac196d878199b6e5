//! `zg restore`.

use std::path::{Path, PathBuf};

use clap::Args;
use client::escape::quoted;
use client::report::Failure;
use launch::backup::BackedUpFiles;
use launch::restore::master_dir::{endpoints_of, load_master};
use launch::restore::{Restore, Restored};
use master::core::state::State;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::local_time;
use wire::ErrorCode;

use super::cluster::known::use_new_cluster;

/// Restore a cluster from a backup or a surviving master
///
/// Stop all masters first. The cluster continues with a single master, and all changes made after
/// the backup are lost. Other nodes do not need to be restarted. Nothing is deleted until you run
/// `zg cluster resume-deletion`.
#[derive(Args)]
pub struct RestoreCommand {
    /// A file from `zg backup`, or the directory of a master or server to restore in place
    #[arg(value_name = "FILE|DATA_DIR")]
    source: PathBuf,
    /// Drop this log entry and all later ones; use this if an entry crashes the masters
    #[arg(long, value_name = "INDEX")]
    before: Option<u64>,
    /// Directory of the master or server to restore into; a new directory becomes a server
    /// [default: the server that zg up has created here, or as for zg server]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Host name or IP address at which other machines reach this one
    #[arg(long, value_name = "HOST", value_parser = node::parse_host)]
    address: Option<String>,
    /// Only upload the stored files in the backup; do this once the restored cluster is running
    #[arg(long, conflicts_with_all = ["before", "dir", "address"])]
    files: bool,
}

impl RestoreCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        if self.files {
            return store_files(context, &self.source);
        }

        let restore = Restore {
            source: self.source,
            before: self.before,
            dir: self.dir,
            address: self.address,
        };
        report(context, &restore.run()?)
    }
}

/// The account, kind, owner and text of each valid key.
fn key_rows(state: &State) -> Vec<Vec<String>> {
    let mut keys = Vec::new();
    for account in state.directory.records() {
        let row = |key: &wire::record::KeyRecord| {
            let node = state
                .nodes
                .values()
                .find(|node| node.public_key == key.key)
                .map(wire::record::NodeRecord::full_name);
            let held_by = node.unwrap_or_else(|| key.role.to_string());
            vec![
                account.account.to_string(),
                key.kind.to_string(),
                held_by,
                wire::z85(&key.key.0),
            ]
        };
        keys.extend(account.keys.iter().map(row));
        keys.extend(account.keys.is_empty().then(|| {
            vec![
                account.account.to_string(),
                "-".into(),
                "-".into(),
                "-".into(),
            ]
        }));
    }
    keys
}

fn report(context: &Context, restored: &Restored) -> CommandResult {
    let Restored {
        state,
        settings,
        operator,
        replaced,
    } = restored;
    let (config, certificate, node) = load_master(settings)?;
    let [_, endpoint] = endpoints_of(&config);
    let key = wire::hex(&certificate.public.0);
    let restore = state.recovery.restores.last().expect("it was just added");
    let keys = key_rows(state);

    let to_json = |row: &Vec<String>| {
        json!({
            "account": row[0],
            "kind": row[1],
            "holder": row[2],
            "key": row[3],
        })
    };
    let value = json!({
        "generation": restore.generation, "kept_until": client::json::time(restore.kept_until), "jobs": state.jobs.len(),
        "endpoint": endpoint, "key": key, "operator": operator, "keys": keys.iter().map(to_json).collect::<Vec<_>>(),
    });

    let until = local_time(restore.kept_until);
    let jobs = state.jobs.len();
    let next = state.last_job_number + 1;
    let mut text = format!(
        "restored the cluster as of {until}, with {jobs} jobs; the next is job {next}\n\
             Everything after that time is lost, and chunks that had not ended by then run again.\n\n\
             These accounts and keys are valid again, even if you have removed them since:\n"
    );
    text += &context
        .output
        .table(&["ACCOUNT", "KIND", "HOLDER", "KEY"], &keys);
    text += &format!("\nA new operator key is in {}\n", quoted(operator));
    text.extend(
        replaced
            .iter()
            .map(|old| format!("The replaced data is in {}\n", quoted(old))),
    );

    let server = settings
        .parent()
        .filter(|dir| dir.ends_with("master"))
        .and_then(Path::parent);
    let server = server.filter(|dir| dir.join("lock").exists());
    let is_of_up = restored.is_of_up();
    text += &match server {
        _ if is_of_up => "\nTo start the cluster, run zg up where you ran it before\n".into(),
        Some(dir) => format!(
            "\nStart the server as before, or with: zg server init --dir {}\n",
            quoted(dir)
        ),
        None => format!(
            "\nStart the master as before, or with: zg master {}\n",
            quoted(settings)
        ),
    };
    if let Some(old) = state
        .nodes
        .get(&node)
        .filter(|old| old.endpoint != endpoint)
    {
        let old = &old.endpoint;
        text += &format!(
            "If {old} no longer reaches this machine, run on each machine: zg cluster move {endpoint} {key}\n"
        );
    }
    text += "Nothing is deleted until you run: zg cluster resume-deletion\n";

    context.output.value("restore", value, || text);
    if !is_of_up {
        use_new_cluster(context, "restored", operator);
    }
    Ok(0)
}

/// `zg restore --files`: uploads the files of a backup to a running cluster.
fn store_files(context: &Context, path: &Path) -> CommandResult {
    let mut files = BackedUpFiles::open(path)?;
    let stored = files.upload(&mut context.connect()?)?;
    let listed = files.listed;

    context.output.value("files", stored.into(), || {
        format!("stored {stored} of the {listed} files of the backup\n")
    });
    if stored >= listed {
        return Ok(0);
    }
    let message = format!(
        "{} files are missing from the backup or damaged there",
        listed - stored
    );
    Err(Failure::new(ErrorCode::FileUnknown, message)
        .exit(1)
        .hint("To see whether they are lost: zg file fsck"))
}
