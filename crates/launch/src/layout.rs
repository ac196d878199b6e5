//! The directory of a new cluster: the files of its operator, and a directory for each process.
//!
//! `zg dev` and `zg server init` create one for processes on this machine. `zg cluster init`
//! creates one whose subdirectories are copied to other machines. Further processes join with an
//! invitation, and get the same kind of directory: see `crates/node/src/membership/directory.rs`.

mod directory;
mod plan;
mod share;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use client::cluster::key;
use client::report::Failure;
use ledger::GATEWAY_ACCOUNT;
use ledger::action::text::hex;
use node::Certificate;
use node::directory::{CERTIFICATES, ProcessDir, SETTINGS};
use node::settings::Server;
use node::settings::file::{MasterEntry, ProcessSettings, masters_line};
use rustix::process::geteuid;
use wire::owner::NamedUser;
use wire::{ErrorCode, Hash, NodeId, Role};

use plan::FreePorts;
use share::MachineShare;

pub use directory::{check_formats, lock, open_kept, write};
pub use plan::{BoundEndpoints, LOOPBACK, NodePlan, Place, PlaceKind};
pub use share::Pretence;

/// The account that operates the ledger.
pub const OPERATOR: &str = "operator";

/// The settings of the workers.
#[derive(Clone, Copy, Debug)]
pub struct WorkerChoices {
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
    /// Creates or completes the cluster directory at `dir`, or creates a temporary one. `counts`
    /// has the number of processes of each role.
    pub fn make(
        dir: Option<&Path>,
        counts: &[(Role, u16)],
        workers: WorkerChoices,
    ) -> Result<Layout, Failure> {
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
        let made = directory::check_free_space(&dir)
            .and_then(|()| directory::check_path_length(&dir))
            .and_then(|()| Self::fill(dir.clone(), places.collect(), workers, is_temporary, None));
        if made.is_err() && is_temporary {
            // Ignore errors from the cleanup, so that the original error is reported.
            let _ = fs::remove_dir_all(&dir);
        }
        made
    }

    /// Creates a cluster directory for processes on the machines in `places`. A restored cluster
    /// has a receipt key already.
    pub fn init(
        dir: &Path,
        places: Vec<Place>,
        receipt_key: Option<Hash>,
    ) -> Result<Layout, Failure> {
        if dir.join("cluster.toml").exists() {
            let message = format!("{} already contains a cluster", dir.display());
            return Err(Failure::usage(message)
                .hint("Choose a new directory. To add a machine: zg invite --help"));
        }

        let workers = WorkerChoices {
            sharing: None,
            mounts_inputs: true,
            reads_storage_dirs: false,
        };
        Self::fill(
            directory::open_kept(dir)?,
            places,
            workers,
            false,
            receipt_key,
        )
    }

    fn fill(
        dir: PathBuf,
        places: Vec<Place>,
        workers: WorkerChoices,
        is_temporary: bool,
        receipt_key: Option<Hash>,
    ) -> Result<Layout, Failure> {
        if dir.to_str().is_none() {
            return Err(Failure::usage(format!(
                "the path {} is not valid UTF-8",
                dir.display()
            )));
        }

        let lock = directory::lock(&dir)?;
        let is_new = !dir.join("cluster.toml").exists();
        if !is_new {
            check_masters(&dir, &places)?;
        }

        let mut ports = FreePorts::default();
        let nodes = places
            .into_iter()
            .map(|place| NodePlan::new(&dir, place, &mut ports));
        let layout = Layout {
            nodes: nodes.collect::<Result<_, _>>()?,
            dir,
            is_temporary,
            _lock: lock,
        };

        let receipt_key = receipt_key.map_or_else(|| layout.receipt_key(is_new), Ok)?;
        let masters: Vec<Server> = layout
            .of_role(Role::Master)
            .map(|node| Server {
                endpoint: node.endpoint(&node.bind),
                key: node.certificate.public,
            })
            .collect();
        layout.write_settings(&masters, workers, receipt_key, is_new)?;

        // Written last: a directory with a cluster.toml is complete.
        write(
            &layout.dir.join("cluster.toml"),
            &masters_line(&masters),
            0o600,
        )?;
        Ok(layout)
    }

    /// Writes the settings of each process into its directory.
    fn write_settings(
        &self,
        masters: &[Server],
        workers: WorkerChoices,
        receipt_key: Hash,
        is_new: bool,
    ) -> Result<(), Failure> {
        let count = self.of_role(Role::Worker).count();
        let mut shares = workers
            .sharing
            .into_iter()
            .flat_map(|pretence| share::of_this_machine(count, pretence));

        for plan in &self.nodes {
            let binds = (plan.bind.clone(), plan.second_bind.clone());
            let common = ProcessSettings::new(
                &plan.certificate,
                binds,
                masters.iter().map(MasterEntry::from).collect(),
            );
            let common = ProcessSettings {
                address: plan.address.clone(),
                ..common
            };

            if matches!(plan.role, Role::Master | Role::Storage) {
                plan.dir.write_receipt_key(receipt_key)?;
            }
            match plan.role {
                Role::Master => self.write_master(plan, common, receipt_key, is_new)?,
                Role::Worker => {
                    let settings = self.worker_settings(common, workers, shares.next());
                    plan.dir.write(SETTINGS, &settings.to_toml())?;
                }
                Role::Gateway => {
                    let listen = plan.bind.trim_start_matches("tcp://");
                    plan.dir.write_gateway(
                        masters,
                        content::gateway_key(&receipt_key.0),
                        listen,
                    )?;
                }
                Role::LoadBalancer | Role::Storage | Role::Client => {
                    plan.dir.write(SETTINGS, &common.to_toml())?
                }
            }
        }
        Ok(())
    }

    fn of_role(&self, role: Role) -> impl Iterator<Item = &NodePlan> {
        self.nodes.iter().filter(move |node| node.role == role)
    }

    /// The key that masters and storage nodes share.
    fn receipt_key(&self, is_new: bool) -> Result<Hash, Failure> {
        let path = self
            .of_role(Role::Master)
            .next()
            .expect("a cluster has a master")
            .dir
            .receipt_key();
        let key = if is_new {
            content::new_receipt_key()
        } else {
            content::load_receipt_key(&path)
        };
        key.map(Hash).map_err(|error| Failure::io(&path, &error))
    }

    fn write_master(
        &self,
        plan: &NodePlan,
        common: ProcessSettings,
        receipt_key: Hash,
        is_new: bool,
    ) -> Result<(), Failure> {
        // A master that has run before must not create a new Raft group, even if its data is lost.
        if is_new {
            plan.dir.write_initial_masters(
                &self
                    .of_role(Role::Master)
                    .map(|master| master.node)
                    .collect::<Vec<NodeId>>(),
            )?;
        }

        // The first master to lead imports these certificates. All other processes get the keys
        // from the masters.
        let operator = ProcessDir(self.dir.clone()).certificate(Role::Client, "client")?;
        for own in self
            .nodes
            .iter()
            .map(|node| &node.certificate)
            .chain([&operator])
        {
            let name = format!(
                "{CERTIFICATES}/{}.key",
                own.node().expect("the certificate names a node")
            );
            if !plan.dir.0.join(&name).exists() {
                plan.dir
                    .write(&name, &Certificate::to_public(own).to_string())?;
            }
        }

        let member = |other: &NodePlan| MasterEntry {
            node: Some(other.node),
            key: other.certificate.public,
            endpoint: other.endpoint(&other.second_bind),
        };
        let masters = self
            .of_role(Role::Master)
            .filter(|other| other.node != plan.node)
            .map(member)
            .collect();
        let mut text = ProcessSettings {
            certificates_dir: CERTIFICATES.into(),
            starter: Some(starter().to_string()),
            masters,
            ..common
        }
        .to_toml();

        let public_key = |secret: &key::Secret| hex(&ledger::action::public_key(secret));
        let operator = public_key(&key::make(
            &self.dir,
            OPERATOR.parse().expect("a valid account name"),
        )?);
        let gateway = public_key(&content::gateway_key(&receipt_key.0).0);
        text += &format!("[ledger]\noperators = {{ {OPERATOR} = \"{operator}\" }}\n");
        text += &format!("gateways = {{ {GATEWAY_ACCOUNT} = \"{gateway}\" }}\n");
        Ok(plan.dir.write(SETTINGS, &text)?)
    }

    fn worker_settings(
        &self,
        common: ProcessSettings,
        choices: WorkerChoices,
        share: Option<MachineShare>,
    ) -> ProcessSettings {
        let storage = self
            .of_role(Role::Storage)
            .filter(|_| choices.reads_storage_dirs);
        ProcessSettings {
            // Only `zg dev` shares a machine, and all its accounts belong to one person. A root
            // worker does not need this trust if it has a sandbox, and must not grant it without
            // one.
            trust_all_accounts: (share.is_some() && !geteuid().is_root()).then_some(true),
            allow_root: Some(true),
            slots: share.as_ref().map(|share| share.slots),
            memory: share.as_ref().map(|share| share.memory),
            cpus: share.map(|share| share.cpus).unwrap_or_default(),
            fuse: Some(choices.mounts_inputs),
            storage_dirs: storage.map(|node| format!("../{}", node.name)).collect(),
            // Programs must not see the keys in the cluster directory. The worker's own directory
            // may be copied elsewhere.
            hidden: vec![self.dir.display().to_string()],
            ..common
        }
    }

    /// Adds an address for metrics to the settings of each process, and lists them in metrics.json
    /// for Prometheus (`file_sd_configs`).
    pub fn serve_metrics(&self) -> Result<(), Failure> {
        let mut ports = FreePorts::default();
        let mut targets = Vec::new();
        let read = |node: &NodePlan| {
            fs::read_to_string(node.dir.settings())
                .map_err(|error| Failure::io(&node.dir.settings(), &error))
        };

        // The processes have not started yet, so their own ports look free. Skip all ports that the
        // settings mention.
        let taken = self
            .nodes
            .iter()
            .map(read)
            .collect::<Result<Vec<String>, Failure>>()?
            .concat();

        // A gateway serves its metrics on its usual address.
        for node in self.nodes.iter().filter(|node| node.role != Role::Gateway) {
            let address = loop {
                let address = ports.pick()?.trim_start_matches("tcp://").to_owned();
                if !taken.contains(&format!("{address}\"")) {
                    break address;
                }
            };
            let settings = read(node)?;
            node.dir
                .write(SETTINGS, &format!("metrics = \"{address}\"\n{settings}"))?;
            let labels = serde_json::json!({ "node": node.name, "role": node.role.to_string() });
            targets.push(serde_json::json!({ "targets": [address], "labels": labels }));
        }

        write(
            &self.dir.join("metrics.json"),
            &serde_json::Value::from(targets).to_string(),
            0o600,
        )
    }

    pub fn remove_if_temporary(self) -> io::Result<()> {
        // NFS cannot delete a directory in which a file is open.
        drop(self._lock);
        if self.is_temporary {
            node::remove::remove_tree(&self.dir)
        } else {
            Ok(())
        }
    }
}

/// The Unix user that runs this process. A user without a passwd entry is named by its ID.
fn starter() -> NamedUser {
    let id = geteuid().as_raw();
    let name = node::users::own_name().and_then(|name| String::from_utf8(name).ok());
    NamedUser {
        id,
        name: name.unwrap_or_else(|| id.to_string()),
    }
}

/// Refuses to change the masters of an existing cluster: creating a new Raft group would lose
/// acknowledged log entries.
fn check_masters(dir: &Path, places: &[Place]) -> Result<(), Failure> {
    let wanted = places
        .iter()
        .filter(|place| place.role == Role::Master)
        .count();
    let is_complete = |number: &u8| ProcessDir(dir.join(format!("master{number}"))).is_complete();
    let existing: Vec<u8> = (1..=u8::MAX).filter(is_complete).collect();
    let count = existing.len();
    let dir = dir.display();

    if existing
        .last()
        .is_none_or(|last| usize::from(*last) != count)
    {
        let message = format!(
            "the cluster in {dir} was not created by this version of zg dev, or has no master"
        );
        return Err(Failure::new(ErrorCode::ClusterInvalid, message).hint("Choose a new directory"));
    }

    if count == wanted {
        return Ok(());
    }
    let message = format!("the cluster in {dir} has {count} masters, not {wanted}");
    Err(Failure::usage(message).hint(format!(
        "Start it with --masters {count}, or choose a new directory"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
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
        Layout::make(Some(dir), &counts(1, workers), INPUTS)
            .unwrap_or_else(|error| panic!("{error:?}"))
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
        drop(Layout::make(Some(dir.path()), &counts(1, 1), without_mount));
        assert!(
            read("worker1/settings.toml").contains("\nfuse = false\n"),
            "each start sets whether inputs are mounted"
        );
    }

    #[test]
    fn masters_list_each_other_and_their_number_cannot_change() {
        let dir = tempfile::tempdir().unwrap();
        let start = |masters| Layout::make(Some(dir.path()), &counts(masters, 1), INPUTS);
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
    fn a_cluster_directory_is_initialized_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let place = |role, text| Place::parse(role, text).unwrap();
        let places = vec![
            place(Role::Master, "m1=10.0.0.1"),
            place(Role::Master, "m2=10.0.0.2"),
            place(Role::Storage, "s1=10.0.0.3"),
        ];
        let layout = Layout::init(&dir.path().join("c"), places.clone(), None).unwrap();
        let read = |path: &str| {
            fs::read_to_string(layout.dir.join(path))
                .unwrap_or_else(|error| panic!("{path}: {error}"))
        };
        assert_eq!(read("m1/INITIAL_MASTERS").lines().count(), 2);
        assert_eq!(read("m1/INITIAL_MASTERS"), read("m2/INITIAL_MASTERS"));
        assert!(
            read("m1/settings.toml").contains("endpoint = \"tcp://10.0.0.2:7002\""),
            "{}",
            read("m1/settings.toml")
        );
        assert!(
            read("s1/settings.toml").contains("bulk_bind = \"tcp://10.0.0.3:7202\""),
            "{}",
            read("s1/settings.toml")
        );
        assert!(client::Cluster::load(&layout.dir).unwrap().masters.len() == 2);
        let refused = format!("{:?}", Layout::init(&layout.dir, places, None).unwrap_err());
        assert!(refused.contains("already contains a cluster"), "{refused}");
    }

    #[test]
    fn a_directory_is_used_by_one_cluster_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let _running = make(dir.path(), 1);
        let refused = Layout::make(Some(dir.path()), &counts(1, 1), INPUTS).unwrap_err();
        assert!(
            format!("{refused:?}").contains("another zg dev"),
            "{refused:?}"
        );
    }
}
