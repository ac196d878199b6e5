//! The settings files that `zg` writes for the processes of a cluster.

use std::net::IpAddr;

use node::settings::Server;
use node::settings::file::{MasterEntry, ProcessSettings};
use wire::Role;

use super::plan::{GATEWAY, NodePlan};
use super::share::MachineShare;

/// The information about the rest of the cluster that goes into the settings of a process.
pub struct Peers {
    /// The control sockets of all masters.
    pub masters: Vec<Server>,
    /// All masters, with their Raft endpoints.
    pub group: Vec<MasterEntry>,
    /// Data directories of storage nodes that workers on this machine read directly, relative to the cluster directory.
    pub storage_dirs: Vec<String>,
    /// True if workers mount inputs instead of copying them.
    pub mounts_inputs: bool,
}

/// The settings file of a process. Paths in it are relative to the cluster directory.
pub fn settings(plan: &NodePlan, peers: &Peers, share: Option<MachineShare>) -> String {
    let NodePlan { name, role, node, bind, second_bind, .. } = plan;
    if *role == Role::Gateway {
        // A gateway is a client of its cluster, with an account of its own.
        let listen = bind.trim_start_matches("tcp://");
        return format!("cluster = \"{GATEWAY}\"\nupload_dir = \"uploads\"\nlisten = \"{listen}\"\n");
    }
    let common = ProcessSettings {
        dir: name.clone(),
        name: name.clone(),
        node: *node,
        certificate: format!("keys/{name}.key_secret"),
        bind: bindable(bind),
        endpoint: bind.clone(),
        masters: peers.masters.iter().map(MasterEntry::from).collect(),
        ..ProcessSettings::default()
    };
    let receipt_key = String::from("receipt.key");
    let settings = match role {
        Role::Master => ProcessSettings {
            // The first master to lead imports these certificates. All other processes get the keys from the masters.
            certificates_dir: "certificates".into(),
            receipt_key,
            raft_bind: bindable(second_bind),
            raft_endpoint: second_bind.clone(),
            masters: peers.group.iter().filter(|member| member.node != Some(*node)).cloned().collect(),
            ..common
        },
        Role::Storage => ProcessSettings {
            receipt_key,
            bulk_bind: bindable(second_bind),
            bulk_endpoint: second_bind.clone(),
            ..common
        },
        Role::Worker => ProcessSettings {
            // Only `zg dev` shares a machine, and all its accounts are one person.
            trust_all_accounts: share.is_some().then_some(true),
            slots: share.as_ref().map(|share| share.slots),
            memory: share.as_ref().map(|share| share.memory),
            cpus: share.map(|share| share.cpus).unwrap_or_default(),
            fuse: Some(peers.mounts_inputs),
            storage_dirs: peers.storage_dirs.clone(),
            // Programs must not see the keys in the cluster directory.
            hidden: vec![".".into()],
            ..common
        },
        Role::LoadBalancer | Role::Gateway | Role::Client => common,
    };
    settings.to_toml()
}

/// The address to bind for an endpoint. ZeroMQ cannot bind host names.
fn bindable(endpoint: &str) -> String {
    let host_and_port = endpoint.strip_prefix("tcp://").and_then(|address| address.rsplit_once(':'));
    match host_and_port {
        Some((host, port)) if host.trim_matches(['[', ']']).parse::<IpAddr>().is_err() => {
            format!("tcp://0.0.0.0:{port}")
        }
        Some(_) | None => endpoint.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_is_bound_on_all_addresses() {
        for (endpoint, bound) in [
            ("tcp://host.example:7001", "tcp://0.0.0.0:7001"),
            ("tcp://10.0.0.1:7001", "tcp://10.0.0.1:7001"),
            ("tcp://[::1]:7001", "tcp://[::1]:7001"),
            ("ipc:///run/x", "ipc:///run/x"),
        ] {
            assert_eq!(bindable(endpoint), bound);
        }
    }
}
