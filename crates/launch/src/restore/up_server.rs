//! Finds the server of `zg up` on this machine into which a backup is restored by default.

use std::path::{Path, PathBuf};

use client::report::Failure;
use master::core::Backup;
use master::core::state::State;
use node::directory::ProcessDir;
use wire::Role;

use super::master_dir::{load_master, master_in};
use crate::up::agent::servers_of_this_machine;

/// The directory of a server that `zg up` has created. Its data may be lost.
pub(super) struct UpServer {
    /// The name of the machine in the cluster.
    pub machine: String,
    pub dir: PathBuf,
}

impl UpServer {
    /// Returns the server that this machine had in the cluster of the backup, if `zg up` made one.
    pub fn of_backup(backup: &Backup, state: &State) -> Result<Option<Self>, Failure> {
        // A machine can be in two clusters under one name, so a master's identity decides first.
        let mut without_master = Vec::new();
        for (machine, dir) in servers_of_this_machine() {
            let server = Self { machine, dir };
            let Some(settings) = master_in(&server.dir) else {
                without_master.push(server);
                continue;
            };
            let (_, _, node) = load_master(&settings)?;
            if state.members.contains_key(&node) {
                return Ok(Some(server));
            }
        }

        for server in without_master {
            if server.machine == backup.name {
                return Ok(Some(server));
            }

            // The other nodes would not find a master whose key belongs to another machine.
            let mut masters = state.nodes.values().filter(|it| it.role == Role::Master);
            if masters.any(|master| master.name == server.machine) {
                let message = format!(
                    "{} has lost the key of its master, and the backup has only the key of {}",
                    server.machine, backup.name
                );
                return Err(Failure::usage(message).hint(format!(
                    "Run this command on {}. If that machine is lost, add --dir NEW_DIRECTORY",
                    backup.name
                )));
            }
        }
        Ok(None)
    }

    /// Marks the directory of a server without a master as incomplete, so that it is laid out
    /// again. Fails if the server is running.
    pub fn reopen(&self) -> Result<(), Failure> {
        let cluster_file = self.dir.join("cluster.toml");
        if !cluster_file.exists() {
            return Ok(());
        }

        let _lock = crate::layout::lock(&self.dir)
            .map_err(|failure| failure.hint("Stop the cluster first: zg down"))?;
        std::fs::remove_file(&cluster_file).map_err(|error| Failure::io(&cluster_file, &error))
    }

    /// True if the master with these settings belongs to a server of `zg up`.
    pub fn has_master(settings: &Path) -> bool {
        let key_in =
            |settings: &Path| ProcessDir(settings.parent()?.to_owned()).public_key(Role::Master);
        let servers = servers_of_this_machine().into_iter();
        let mut masters = servers.filter_map(|(_, dir)| master_in(&dir));
        masters.any(|other| key_in(&other) == key_in(settings))
    }
}
