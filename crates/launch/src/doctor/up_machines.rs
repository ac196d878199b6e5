//! The findings that `zg up` repairs: machines that have stopped, or that run an older version.

use std::collections::BTreeSet;

use master::shell::programs::own_build;
use wire::record::{NodeRecord, StatusRecord};
use wire::{BuildName, ClientKey, Role};

use crate::ready::is_alive;
use crate::upgrade::is_newer_than_own;

/// The machines on which this computer's `zg up` runs nodes.
#[derive(Clone, Debug)]
pub struct UpMachines {
    /// `zg up`, with the option that selects the cluster.
    pub up_command: String,
    /// The command that removes a machine.
    pub down_command: String,
    /// False if the machines only add workers to another person's cluster.
    pub has_servers: bool,
    pub machines: Vec<UpMachine>,
}

#[derive(Clone, Debug)]
pub struct UpMachine {
    pub name: String,
    pub worker_key: Option<ClientKey>,
}

impl UpMachines {
    /// True if `zg up` starts and upgrades this node.
    pub fn runs(&self, node: &NodeRecord) -> bool {
        self.machines.iter().any(|machine| {
            if node.role == Role::Worker {
                machine.worker_key == Some(node.public_key)
            } else {
                self.has_servers && machine.name == node.name
            }
        })
    }

    /// The names of the machines with a node that is not running.
    pub fn stopped<'a>(&'a self, nodes: &'a [NodeRecord]) -> BTreeSet<&'a str> {
        let lost = nodes.iter().filter(|it| self.runs(it) && !is_alive(it));

        // A worker that has stopped cleanly is not listed.
        let is_listed = |key| nodes.iter().any(|node| node.public_key == key);
        let machines = self.machines.iter();
        let unlisted = machines.filter(|it| !it.worker_key.is_some_and(is_listed));

        let names = lost.map(|node| node.name.as_str());
        names.chain(unlisted.map(|it| it.name.as_str())).collect()
    }

    /// True if `zg up` runs this node, and its version is not newer than this program.
    pub fn upgrades(&self, node: &NodeRecord) -> bool {
        self.runs(node) && !is_newer_than_own(&node.version)
    }

    /// True if `zg up` would switch the masters to this build.
    pub fn switches_to(&self, build: &BuildName) -> bool {
        self.has_servers && build == own_build()
    }

    /// The names of the running machines that `zg up` would upgrade.
    /// A restarting worker needs no further step.
    pub fn outdated<'a>(
        &self,
        status: &StatusRecord,
        nodes: &'a [NodeRecord],
    ) -> BTreeSet<&'a str> {
        let is_outdated = |node: &NodeRecord| match node.role {
            Role::Master => status.build.as_ref() != Some(own_build()),
            _ => node.version != own_build().release() && !node.is_restarting,
        };
        let running = nodes.iter().filter(|it| self.upgrades(it) && is_alive(it));
        let outdated = running.filter(|node| is_outdated(node));
        outdated.map(|node| node.name.as_str()).collect()
    }
}
