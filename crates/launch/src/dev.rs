//! The cluster of `zg dev`: all roles on the loopback address of this machine, under one
//! supervisor.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use client::admin::account;
use client::report::Failure;
use client::{ClientError, Cluster, Connection};
use node::{Certificate, Endpoint, EndpointConfig};
use terminal::output::eprint;
use wire::capabilities::Capability;
use wire::{AccountId, BootNonce, ClientKey, Duration, ErrorCode, NodeId, Role};

use crate::doctor::WorkerFindings;
use crate::layout::{Layout, NodePlan, Place, PlaceKind, WorkerChoices, directory};
use crate::ready::{PROBE_INTERVAL, READY_TIMEOUT, can_run};
use crate::supervisor::{Signals, Supervised, Supervisor};
use crate::upgrade::{self, NextBuild};

/// How long to wait for the workers' capability reports.
const CAPABILITY_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The directory of a cluster that runs on this machine.
#[derive(Debug)]
pub struct DevCluster {
    pub layout: Layout,
    /// True if the directory is deleted when the cluster stops.
    pub is_temporary: bool,
}

impl DevCluster {
    /// Creates or completes the cluster directory at `dir`, or creates a temporary one. `counts`
    /// has the number of processes of each role.
    pub fn create(
        dir: Option<&Path>,
        counts: &[(Role, u16)],
        workers: WorkerChoices,
    ) -> Result<Self, Failure> {
        let is_temporary = dir.is_none();
        let dir = match dir {
            Some(dir) => {
                directory::check_path_length(
                    &std::path::absolute(dir).map_err(|error| Failure::io(dir, &error))?,
                )?;
                directory::open_kept(dir)?
            }
            None => directory::create_temporary()?,
        };

        let place =
            |role, number| Place::new(&format!("{role}{number}"), role, PlaceKind::Loopback);
        let places = counts
            .iter()
            .flat_map(|(role, count)| (1..=*count).map(move |number| place(*role, number)));
        let layout = directory::check_free_space(&dir)
            .and_then(|()| directory::check_path_length(&dir))
            .and_then(|()| Layout::create(dir.clone(), places.collect(), workers, None));
        if layout.is_err() && is_temporary {
            // Ignore errors from the cleanup, so that the original error is reported.
            let _ = fs::remove_dir_all(&dir);
        }
        Ok(Self {
            layout: layout?,
            is_temporary,
        })
    }

    /// Starts all processes, each with a log beside its directory.
    pub fn start<'a>(&self, signals: &'a Signals) -> Result<Supervisor<'a>, Failure> {
        let plan = |node: &NodePlan| Supervised {
            name: node.name.clone(),
            role: node.role,
            dir: node.dir.clone(),
            log: Some(node.dir.0.with_added_extension("log")),
            server_keys: Vec::new(),
        };
        let mut supervisor = Supervisor::new("zg dev", self.layout.nodes.iter().map(plan), signals);

        supervisor.start(Some(Cluster::load(&self.layout.dir)?), is_ready, true)?;
        Ok(supervisor)
    }

    /// Connects as the operator.
    pub fn connect(&self) -> Result<Connection, ClientError> {
        Connection::open(Cluster::load(&self.layout.dir)?)
    }

    /// Returns the capabilities that the workers of this directory report as missing.
    pub fn missing_capabilities(
        &self,
        connection: &mut Connection,
    ) -> Result<WorkerFindings, ClientError> {
        let is_own = |node: NodeId| self.layout.nodes.iter().any(|own| own.node == node);
        connection.timeout = CAPABILITY_REPORT_TIMEOUT;
        let mut workers = connection.nodes()?;
        workers.retain(|node| node.role == Role::Worker && is_own(node.node) && !node.has_left);

        // A worker sends its capability report right after it has registered.
        let deadline = connection.clock().now() + CAPABILITY_REPORT_TIMEOUT;
        let mut capability_reports = Vec::new();
        while capability_reports.len() < workers.len() && connection.clock().now() < deadline {
            std::thread::sleep(PROBE_INTERVAL);
            capability_reports = connection.capability_reports(None)?;
            capability_reports.retain(|found| is_own(found.node));
        }

        let mut found = WorkerFindings::default();
        for worker in &workers {
            let capability_report = capability_reports
                .iter()
                .find(|found| found.node == worker.node);
            for missing in capability_report
                .iter()
                .flat_map(|it| &it.capability_report.capabilities.missing_capabilities)
            {
                // On the user's own machine, weaker resource limits are not worth a warning at each
                // start.
                if missing.capability != Capability::Cgroups {
                    found.add_missing_capability(worker, missing);
                }
            }
        }
        Ok(found)
    }

    pub fn remove_if_temporary(self) -> io::Result<()> {
        let dir = self.layout.dir.clone();
        // NFS cannot delete a directory in which a file is open, such as the lock of the layout.
        drop(self.layout);
        if self.is_temporary {
            node::remove::remove_tree(&dir)
        } else {
            Ok(())
        }
    }
}

/// Adds an account, and creates its cluster directory at `dir`.
pub fn add_user(
    connection: &mut Connection,
    user: AccountId,
    dir: &Path,
) -> Result<Cluster, Failure> {
    connection.timeout = READY_TIMEOUT;
    let invitation = connection.invite(Role::Client, user, 1, READY_TIMEOUT)?;
    Ok(account::accept(&invitation, dir, &node::Via::default())?)
}

/// Fails if libzmq has no CURVE encryption. CURVE is missing if `zg` was built without the
/// repository's cargo settings.
pub fn check_libzmq() -> Result<(), Failure> {
    let certificate = Certificate {
        public: ClientKey::default(),
        secret: None,
        metadata: BTreeMap::new(),
    };
    let config = EndpointConfig::new(NodeId::NIL, BootNonce::NONE, certificate);
    let opened = Endpoint::open(config).map(drop);
    opened.map_err(|error| {
        Failure::new(ErrorCode::Library, error.to_string())
            .hint("Build zg by running cargo in the repository's directory")
    })
}

fn is_ready(connection: &mut Connection, nodes: &[NodeId]) -> Result<bool, Failure> {
    Ok(runs_own_build(connection)? && can_run(connection, nodes)?)
}

/// If the cluster's masters run another build, switches them to this build once it is installed on
/// all of them. Returns false until then.
fn runs_own_build(connection: &mut Connection) -> Result<bool, Failure> {
    let (Ok(status), Ok(nodes)) = (connection.status(), connection.nodes()) else {
        return Ok(false);
    };
    let own = master::shell::programs::own_build();
    let is_ready = |next: &NextBuild| next.build == *own && next.lacking.is_empty();
    if NextBuild::of(&nodes, status.build.as_ref())
        .iter()
        .any(is_ready)
    {
        eprint(&format!("switching the cluster to build {own}\n"));
        upgrade::switch(connection, own).map_err(|failure| {
            failure.hint("Use the zg that last ran this cluster, or a new --dir")
        })?;
    }
    Ok(status.build.as_ref() == Some(own))
}

#[cfg(test)]
mod tests {
    use super::*;
    use node::Certificate;
    use std::os::unix::fs::PermissionsExt;

    const INPUTS: WorkerChoices = WorkerChoices {
        sharing: None,
        mounts_inputs: true,
        reads_storage_dirs: true,
    };

    fn counts(masters: u16, workers: u16) -> [(Role, u16); 4] {
        [
            (Role::Master, masters),
            (Role::LoadBalancer, 1),
            (Role::Storage, 1),
            (Role::Worker, workers),
        ]
    }

    fn make(dir: &Path, workers: u16) -> Layout {
        DevCluster::create(Some(dir), &counts(1, workers), INPUTS)
            .unwrap_or_else(|error| panic!("{error:?}"))
            .layout
    }

    #[test]
    fn a_client_can_use_a_new_cluster_directory() {
        let dir = tempfile::tempdir().unwrap();
        let layout = make(&dir.path().join("c"), 2);
        let names: Vec<&str> = layout.nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(
            names,
            ["master1", "loadbalancer1", "storage1", "worker1", "worker2"]
        );
        let cluster = client::Cluster::load(&layout.dir).unwrap();
        let master = Certificate::load(layout.dir.join("master1/own.key_secret")).unwrap();
        assert_eq!(cluster.masters[0].key, master.public);
        assert_eq!(
            fs::metadata(&layout.dir).unwrap().permissions().mode() & 0o777,
            0o700
        );
    }

    #[test]
    fn keys_and_ports_are_kept_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        drop(make(dir.path(), 1));
        let files = [
            "cluster.toml",
            "worker1/settings.toml",
            "worker1/own.key_secret",
            "storage1/receipt.key",
        ];
        let before = files.map(read);
        drop(make(dir.path(), 2));
        assert_eq!(files.map(read), before);
        assert!(dir.path().join("worker2/settings.toml").exists());
        assert!(before[1].contains("\nfuse = true\n"), "{}", before[1]);
        let without_mount = WorkerChoices {
            sharing: None,
            mounts_inputs: false,
            reads_storage_dirs: false,
        };
        drop(DevCluster::create(
            Some(dir.path()),
            &counts(1, 1),
            without_mount,
        ));
        assert!(
            read("worker1/settings.toml").contains("\nfuse = false\n"),
            "each start sets whether inputs are mounted"
        );
    }

    #[test]
    fn masters_list_each_other_and_their_number_cannot_change() {
        let dir = tempfile::tempdir().unwrap();
        let start = |masters| DevCluster::create(Some(dir.path()), &counts(masters, 1), INPUTS);
        drop(start(3));
        let settings: Vec<_> = (1..=3)
            .map(|n| {
                fs::read_to_string(dir.path().join(format!("master{n}/settings.toml"))).unwrap()
            })
            .collect();
        for (n, text) in settings.iter().enumerate() {
            for other in (0..3).filter(|other| *other != n) {
                let endpoint = toml_value(&settings[other], "raft_bind");
                assert!(
                    text.contains(&format!("endpoint = \"{endpoint}\"")),
                    "{text}"
                );
            }
        }
        assert_eq!(client::Cluster::load(dir.path()).unwrap().masters.len(), 3);
        let refused = format!("{:?}", start(1).unwrap_err());
        assert!(
            refused.contains("has 3 masters, not 1") && refused.contains("--masters 3"),
            "{refused}"
        );
        drop(start(3).unwrap());
    }

    fn toml_value(text: &str, key: &str) -> String {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(&format!("{key} = ")))
            .expect("the key exists");
        line.trim_matches('"').to_owned()
    }

    #[test]
    fn a_directory_is_used_by_one_cluster_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let _running = make(dir.path(), 1);
        let refused = DevCluster::create(Some(dir.path()), &counts(1, 1), INPUTS).unwrap_err();
        assert!(
            format!("{refused:?}").contains("another zg dev"),
            "{refused:?}"
        );
    }
}
