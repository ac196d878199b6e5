//! The cluster directory: keys, settings and data directories of all processes.
//!
//! `zg dev` creates one for processes on this machine. `zg cluster init` creates one whose parts are copied to other
//! machines. Further processes join with an invitation.

mod directory;
mod plan;
mod settings;
mod share;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use client::key;
use ledger::GATEWAY_ACCOUNT;
use ledger::action::text::hex;
use node::settings::Server;
use node::settings::file::{MasterEntry, masters_line};
use wire::Role;

use crate::failure::Failure;
pub use directory::write;
use plan::{FreePorts, GATEWAY};
pub use plan::{NodePlan, Place};
use settings::{Peers, settings};
pub use share::Pretence;

/// The account that operates the ledger.
pub const OPERATOR: &str = "operator";
/// The file in a new master's data directory that lists the initial members of the Raft group. See `zg-master`.
const FOUNDERS: &str = "FOUNDERS";

/// The settings of the workers.
#[derive(Clone, Copy, Debug)]
pub struct WorkerOptions {
    /// Set if the workers share this machine.
    pub sharing: Option<Pretence>,
    pub mounts_inputs: bool,
    /// True if workers read the files of storage nodes on this machine directly.
    pub reads_storage_dirs: bool,
}

/// A complete cluster directory.
#[derive(Debug)]
pub struct Layout {
    /// The absolute path of the directory.
    pub dir: PathBuf,
    /// The processes, in the order in which they are started.
    pub nodes: Vec<NodePlan>,
    is_temporary: bool,
    /// Held until the cluster has stopped, so that no other `zg dev` uses the directory.
    _lock: File,
}

impl Layout {
    /// Creates or completes the cluster directory at `dir`, or creates a temporary one. `counts` has the number of
    /// processes of each role.
    pub fn make(dir: Option<&Path>, counts: &[(Role, u16)], workers: WorkerOptions) -> Result<Layout, Failure> {
        let is_temporary = dir.is_none();
        let dir = match dir {
            Some(dir) => directory::open_kept(dir)?,
            None => directory::create_temporary()?,
        };
        let place = |role, number| Place { name: format!("{role}{number}"), role, address: None };
        let places = counts.iter().flat_map(|(role, count)| (1..=*count).map(move |number| place(*role, number)));
        let made = directory::check_free_space(&dir)
            .and_then(|()| directory::check_path_length(&dir))
            .and_then(|()| Self::fill(dir.clone(), places.collect(), workers, is_temporary));
        if made.is_err() && is_temporary {
            // The first error is the one to report.
            let _ = fs::remove_dir_all(&dir);
        }
        made
    }

    /// Creates a cluster directory for processes on the machines in `places`.
    pub fn init(dir: &Path, places: Vec<Place>) -> Result<Layout, Failure> {
        if dir.join("cluster.toml").exists() {
            let message = format!("{} already contains a cluster", dir.display());
            return Err(Failure::usage(message).hint("Choose a new directory. To add a master: zg invite master"));
        }
        let workers = WorkerOptions { sharing: None, mounts_inputs: true, reads_storage_dirs: false };
        Self::fill(directory::open_kept(dir)?, places, workers, false)
    }

    fn fill(dir: PathBuf, places: Vec<Place>, workers: WorkerOptions, is_temporary: bool) -> Result<Layout, Failure> {
        let dir_text =
            dir.to_str().ok_or_else(|| Failure::usage(format!("the path {} is not valid UTF-8", dir.display())))?;
        let lock = directory::lock(&dir)?;
        for (name, mode) in [("certificates", 0o755), ("keys", 0o700)] {
            directory::create_dir(&dir.join(name), mode)?;
        }
        directory::create_receipt_key(&dir.join("receipt.key"))?;
        check_master_count(&dir, &places)?;

        plan::certificate(&dir, "client", Role::Client)?;
        plan::certificate(&dir, GATEWAY, Role::Gateway)?;
        directory::create_for_gateways(&dir)?;
        let mut ports = FreePorts::default();
        let mut nodes = Vec::new();
        for place in places {
            let endpoints = place.endpoints().map_or_else(|| ports.endpoints(dir_text, &place), Ok)?;
            nodes.push(NodePlan::new(&dir, &place, endpoints)?);
        }
        let of_role = |role| nodes.iter().filter(move |node: &&NodePlan| node.role == role);
        let storage_dirs = of_role(Role::Storage).filter(|_| workers.reads_storage_dirs).map(|node| node.name.clone());
        let peers = Peers {
            masters: of_role(Role::Master).map(|node| Server { endpoint: node.bind.clone(), key: node.key }).collect(),
            group: of_role(Role::Master)
                .map(|node| MasterEntry { node: Some(node.node), key: node.key, endpoint: node.second_bind.clone() })
                .collect(),
            storage_dirs: storage_dirs.collect(),
            mounts_inputs: workers.mounts_inputs,
        };
        let public_key = |account: &str| -> Result<String, Failure> {
            let secret = key::make(&dir, account.parse().expect("a valid account name"))?;
            Ok(hex(&ledger::action::public_key(&secret)))
        };
        let (operator, gateway) = (public_key(OPERATOR)?, public_key(GATEWAY_ACCOUNT)?);
        let count = of_role(Role::Worker).count();
        let mut shares = workers.sharing.into_iter().flat_map(|pretence| share::of_this_machine(count, pretence));
        for plan in &nodes {
            let share = if plan.role == Role::Worker { shares.next() } else { None };
            let data_dir = dir.join(&plan.name);
            directory::create_dir(&data_dir, 0o700)?;
            let mut text = settings(plan, &peers, share);
            if plan.role == Role::Master {
                // A master whose settings exist has run before. It must not bootstrap a new Raft group, even if its
                // data directory is now empty.
                if !plan.settings.exists() {
                    let masters = nodes.iter().filter(|node| node.role == Role::Master);
                    let founders: String = masters.map(|master| format!("{}\n", master.node)).collect();
                    write(&data_dir.join(FOUNDERS), &founders, 0o600)?;
                }
                text += &format!("[ledger]\noperators = {{ {OPERATOR} = \"{operator}\" }}\n");
                text += &format!("gateways = {{ {GATEWAY_ACCOUNT} = \"{gateway}\" }}\n");
            }
            write(&plan.settings, &text, 0o600)?;
        }
        // Written last: a directory with a cluster.toml is complete.
        write(&dir.join("cluster.toml"), &masters_line(&peers.masters), 0o600)?;
        Ok(Layout { dir, nodes, is_temporary, _lock: lock })
    }

    /// Adds an address for metrics to the settings of each process, and lists them in metrics.json for Prometheus
    /// (`file_sd_configs`).
    pub fn serve_metrics(&self) -> Result<(), Failure> {
        let mut ports = FreePorts::default();
        let mut targets = Vec::new();
        let read =
            |node: &NodePlan| fs::read_to_string(&node.settings).map_err(|error| Failure::io(&node.settings, &error));
        // The processes have not started yet, so their own ports look free. Skip all ports that the settings mention.
        let taken = self.nodes.iter().map(read).collect::<Result<Vec<String>, Failure>>()?.concat();
        // A gateway serves its metrics on its usual address.
        for node in self.nodes.iter().filter(|node| node.role != Role::Gateway) {
            let address = loop {
                let address = ports.pick()?.trim_start_matches("tcp://").to_owned();
                if !taken.contains(&format!("{address}\"")) {
                    break address;
                }
            };
            let settings = read(node)?;
            write(&node.settings, &format!("metrics = \"{address}\"\n{settings}"), 0o600)?;
            let labels = serde_json::json!({ "node": node.name, "role": node.role.to_string() });
            targets.push(serde_json::json!({ "targets": [address], "labels": labels }));
        }
        write(&self.dir.join("metrics.json"), &serde_json::Value::from(targets).to_string(), 0o600)
    }

    pub fn remove_if_temporary(self) -> io::Result<()> {
        if self.is_temporary { node::remove::remove_tree(&self.dir) } else { Ok(()) }
    }
}

/// Refuses to change the number of masters of an existing cluster: bootstrapping a new Raft group would lose
/// acknowledged log entries.
fn check_master_count(dir: &Path, places: &[Place]) -> Result<(), Failure> {
    let wanted = places.iter().filter(|place| place.role == Role::Master).count();
    let existing = (1..=u8::MAX).take_while(|number| dir.join(format!("master{number}.toml")).exists()).count();
    if existing == 0 || existing == wanted {
        return Ok(());
    }
    let message = format!("the cluster in {} has {existing} masters, not {wanted}", dir.display());
    Err(Failure::usage(message).hint(format!("Start it with --masters {existing}, or choose a new directory")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use node::Certificate;
    use std::os::unix::fs::PermissionsExt;

    const INPUTS: WorkerOptions = WorkerOptions { sharing: None, mounts_inputs: true, reads_storage_dirs: true };

    fn counts(masters: u16, workers: u16) -> [(Role, u16); 4] {
        [(Role::Master, masters), (Role::LoadBalancer, 1), (Role::Storage, 1), (Role::Worker, workers)]
    }

    fn make(dir: &Path, workers: u16) -> Layout {
        Layout::make(Some(dir), &counts(1, workers), INPUTS).unwrap_or_else(|error| panic!("{error:?}"))
    }

    #[test]
    fn a_client_can_use_a_new_cluster_directory() {
        let dir = tempfile::tempdir().unwrap();
        let layout = make(&dir.path().join("c"), 2);
        let names: Vec<&str> = layout.nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["master1", "loadbalancer1", "storage1", "worker1", "worker2"]);
        let cluster = client::Cluster::load(&layout.dir).unwrap();
        let master = Certificate::load(layout.dir.join("certificates/master1.key")).unwrap();
        assert_eq!(cluster.masters[0].key, master.public);
        assert_eq!(fs::metadata(&layout.dir).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn keys_and_ports_are_kept_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        drop(make(dir.path(), 1));
        let files = ["cluster.toml", "worker1.toml", "keys/worker1.key_secret", "receipt.key"];
        let before = files.map(read);
        drop(make(dir.path(), 2));
        assert_eq!(files.map(read), before);
        assert!(dir.path().join("worker2.toml").exists());
        assert!(before[1].contains("\nfuse = true\n"), "{}", before[1]);
        let without_mount = WorkerOptions { sharing: None, mounts_inputs: false, reads_storage_dirs: false };
        drop(Layout::make(Some(dir.path()), &counts(1, 1), without_mount));
        assert!(read("worker1.toml").contains("\nfuse = false\n"), "each start sets whether inputs are mounted");
    }

    #[test]
    fn masters_list_each_other_and_their_number_cannot_change() {
        let dir = tempfile::tempdir().unwrap();
        let start = |masters| Layout::make(Some(dir.path()), &counts(masters, 1), INPUTS);
        drop(start(3));
        let settings: Vec<_> =
            (1..=3).map(|n| fs::read_to_string(dir.path().join(format!("master{n}.toml"))).unwrap()).collect();
        for (n, text) in settings.iter().enumerate() {
            for other in (0..3).filter(|other| *other != n) {
                let endpoint = toml_value(&settings[other], "raft_bind");
                assert!(text.contains(&format!("endpoint = \"{endpoint}\"")), "{text}");
            }
        }
        assert_eq!(client::Cluster::load(dir.path()).unwrap().masters.len(), 3);
        let refused = format!("{:?}", start(1).unwrap_err());
        assert!(refused.contains("has 3 masters, not 1") && refused.contains("--masters 3"), "{refused}");
        drop(start(3).unwrap());
    }

    fn toml_value(text: &str, key: &str) -> String {
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("{key} = "))).expect("the key exists");
        line.trim_matches('"').to_owned()
    }

    #[test]
    fn a_cluster_directory_is_initialized_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let place = |role, text| Place::parse(role, text).unwrap();
        let places = vec![
            place(Role::Master, "m1=10.0.0.1"),
            place(Role::Master, "m2=10.0.0.2"),
            place(Role::Storage, "s1=10.0.0.3"),
        ];
        let layout = Layout::init(&dir.path().join("c"), places.clone()).unwrap();
        let read =
            |path: &str| fs::read_to_string(layout.dir.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
        assert_eq!(read("m1/FOUNDERS").lines().count(), 2);
        assert_eq!(read("m1/FOUNDERS"), read("m2/FOUNDERS"));
        assert!(read("m1.toml").contains("endpoint = \"tcp://10.0.0.2:7002\""), "{}", read("m1.toml"));
        assert!(read("s1.toml").contains("bulk_bind = \"tcp://10.0.0.3:7202\""), "{}", read("s1.toml"));
        assert!(client::Cluster::load(&layout.dir).unwrap().masters.len() == 2);
        let refused = format!("{:?}", Layout::init(&layout.dir, places).unwrap_err());
        assert!(refused.contains("already contains a cluster"), "{refused}");
    }

    #[test]
    fn a_directory_is_used_by_one_cluster_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let _running = make(dir.path(), 1);
        let refused = Layout::make(Some(dir.path()), &counts(1, 1), INPUTS).unwrap_err();
        assert!(format!("{refused:?}").contains("another zg dev"), "{refused:?}");
    }
}
