//! This computer's record of the cluster that `zg up` created.
//!
//! The record is in the cluster directory. It only lists where to look: each machine's inventory is
//! read from the machine on every run.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use client::cluster::{Owner, UP_FILE, up_command};
use client::escape::quoted;
use client::report::Failure;
use node::directory::{ProcessDir, host_name};
use serde::{Deserialize, Serialize};
use wire::{ClientKey, ErrorCode, NodeId};

use super::share::Share;
use crate::doctor::{UpMachine, UpMachines};

#[derive(Serialize, Deserialize, Debug)]
pub struct UpRecord {
    /// A random string that identifies the machines of this cluster.
    pub cluster: String,
    pub cluster_owner: Owner,
    /// The last `--servers`.
    pub servers: Option<usize>,
    /// The machine on which creation of the cluster has begun. No other machine may create it.
    pub initial_master: Option<String>,
    /// The last `--dir`.
    pub dir: Option<PathBuf>,
    pub machines: Vec<ListedMachine>,
    /// Machines that have left the cluster, but still have files of it.
    pub removed: Vec<ListedMachine>,
    /// True if the cluster was purged, except on the listed machines, which could not be reached.
    pub is_purged: bool,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ListedMachine {
    /// The name of the machine's nodes and of its directory.
    pub name: String,
    /// The ssh destination, or `None` for this computer.
    pub destination: Option<String>,
    /// True if the machine's worker runs as root, through sudo.
    pub has_root_worker: bool,
    /// The public key of the machine's worker, in Z85.
    pub worker_key: Option<String>,
    /// The share that a new worker on the machine gets.
    pub share: Share,
    /// True until `zg up` has found out whether it can use the machine.
    pub is_untried: bool,
}

impl UpRecord {
    fn new(cluster_owner: Owner) -> Self {
        Self {
            cluster: NodeId::random().to_string(),
            cluster_owner,
            servers: None,
            initial_master: None,
            dir: None,
            machines: Vec::new(),
            removed: Vec::new(),
            is_purged: false,
        }
    }

    /// Loads the record. Returns `None` if `zg up` did not create the cluster in this directory.
    pub fn load(dir: &Path) -> Result<Option<Self>, Failure> {
        let path = dir.join(UP_FILE);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| Failure::io(&path, &error))?,
        };
        serde_json::from_str(&text).map_err(|error| {
            Failure::new(
                ErrorCode::ClusterInvalid,
                format!("{}: {error}", path.display()),
            )
        })
    }

    /// Loads the record, or starts a new one if the cluster directory does not exist or has only a
    /// login.
    pub(super) fn load_or_begin(dir: &Path) -> Result<Self, Failure> {
        match Self::load(dir)? {
            Some(record) if record.is_purged => {
                let message = format!(
                    "the previous cluster has not been deleted yet on {}",
                    record.names()
                );
                Err(Failure::new(ErrorCode::Exists, message).hint(format!(
                    "Run: {}. If those machines will not come back: rm -r {}",
                    up_command(dir, "down --purge"),
                    quoted(dir)
                )))
            }
            Some(record) => Ok(record),
            None if dir.join("cluster.toml").exists() && !dir.is_symlink() => {
                Ok(Self::new(Owner::Other))
            }
            None if dir.read_dir().is_ok_and(|mut it| it.next().is_some()) => {
                let message = format!("{} exists, but was not created by zg up", quoted(dir));
                Err(Failure::usage(message).hint("Give the new cluster a name: --cluster NAME"))
            }
            None => Ok(Self::new(Owner::Me)),
        }
    }

    pub fn save(&self, dir: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(self)
            .map_err(|error| Failure::usage(format!("--dir: {error}")))?;
        Ok(ProcessDir(dir.to_owned()).write(UP_FILE, &text)?)
    }

    /// Describes the machines of the cluster in `dir` for the doctor, if `zg up` has set up any.
    pub fn machines_for_doctor(dir: &Path) -> Option<UpMachines> {
        let dir = dir.canonicalize().ok()?;
        let record = Self::load(&dir).ok()??;

        let tried = record.machines.iter().filter(|it| !it.is_untried);
        let machines = tried.map(|machine| UpMachine {
            name: machine.name.clone(),
            worker_key: machine.worker_key(),
        });
        Some(UpMachines {
            up_command: up_command(&dir, "up"),
            down_command: up_command(&dir, "down HOST"),
            has_servers: record.cluster_owner == Owner::Me,
            machines: machines.collect(),
        })
    }

    /// True for a cluster on this computer alone.
    pub fn is_local(&self) -> bool {
        self.machines.iter().any(|it| it.destination.is_none())
    }

    /// The names of the machines, for display.
    pub fn names(&self) -> String {
        Vec::from_iter(self.machines.iter().map(|it| &*it.name)).join(", ")
    }

    /// Adds a machine, or updates the existing machine with the same name.
    pub fn put_machine(&mut self, machine: ListedMachine) {
        match self.machines.iter_mut().find(|it| it.name == machine.name) {
            Some(listed) => *listed = machine,
            None => self.machines.push(machine),
        }
    }

    /// Finds a current or removed machine by its name or its ssh destination.
    pub fn find(&self, word: &str) -> Option<&ListedMachine> {
        let mut all = self.machines.iter().chain(&self.removed);
        all.find(|it| it.name == word || it.destination.as_deref() == Some(word))
    }

    /// Records that a machine has left the cluster, and that its files must still be deleted.
    pub(super) fn mark_removed(&mut self, name: &str) {
        self.removed.retain(|it| it.name != name);
        let machine = self.take_machine(name);
        self.removed.extend(machine);
    }

    pub fn take_machine(&mut self, name: &str) -> Option<ListedMachine> {
        let position = self.machines.iter().position(|it| it.name == name)?;
        Some(self.machines.remove(position))
    }
}

impl ListedMachine {
    pub fn this_computer() -> Self {
        Self {
            name: name_of(&host_name()),
            destination: None,
            has_root_worker: false,
            worker_key: None,
            share: Share::default(),
            is_untried: true,
        }
    }

    pub fn at(destination: &str) -> Self {
        Self {
            name: name_of(destination),
            destination: Some(destination.to_owned()),
            has_root_worker: false,
            worker_key: None,
            share: Share::default(),
            is_untried: true,
        }
    }

    pub fn worker_key(&self) -> Option<ClientKey> {
        wire::parse_z85(self.worker_key.as_deref()?).map(ClientKey)
    }
}

/// Extracts the host from an ssh destination, as a name that is safe in a path and in a shell.
fn name_of(destination: &str) -> String {
    let host = destination.trim_start_matches("ssh://");
    let host = host.rsplit('@').next().unwrap_or(host);
    let word = host.replace(
        |it: char| !it.is_ascii_alphanumeric() && !"._".contains(it),
        "-",
    );
    match word.trim_matches(['-', '.']) {
        "" => "host".into(),
        word => word.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_named_after_its_host() {
        let destinations = [
            "h1",
            "ann@h1.example",
            "ssh://ann@h1:2222",
            "[fd00::1]",
            "../..",
        ];
        assert_eq!(
            destinations.map(name_of),
            ["h1", "h1.example", "h1-2222", "fd00--1", "host"]
        );
    }
}
