//! The directory of a new cluster: the files of its operator, and a directory for each process.
//!
//! `Layout::create` writes every such directory: for `zg dev`, for the first server of `zg server
//! init`, `zg up` and `zg restore`, and for `zg cluster init`, whose subdirectories are copied to
//! other machines. The commands differ only in their list of places. Further processes join with an
//! invitation, and get the same kind of directory: see `crates/node/src/membership/directory.rs`.

pub(crate) mod directory;
mod plan;
mod share;

use std::fs::File;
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

use directory::write;
use plan::FreePorts;
use share::MachineShare;

pub(crate) use directory::{check_formats, lock, open_kept};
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
    /// Held until the cluster has stopped, so that no other `zg dev` uses the directory.
    _lock: File,
}

impl Layout {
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
        Self::create(directory::open_kept(dir)?, places, workers, receipt_key)
    }

    /// Creates or completes the cluster in the existing directory `dir`, and locks it.
    pub(crate) fn create(
        dir: PathBuf,
        places: Vec<Place>,
        workers: WorkerChoices,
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
        write_masters(&layout.dir, &masters)?;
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
            node::text::read(node.dir.settings())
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
}

/// Writes the `cluster.toml` of a cluster directory.
pub(crate) fn write_masters(dir: &Path, masters: &[Server]) -> Result<(), Failure> {
    write(&dir.join("cluster.toml"), &masters_line(masters), 0o600)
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

    #[test]
    fn a_cluster_directory_is_initialized_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let place = |name, role, host: &str| {
            let host = host.to_owned();
            let port = node::settings::file::default_port(role);
            Place::new(name, role, PlaceKind::At { host, port })
        };
        let places = vec![
            place("m1", Role::Master, "10.0.0.1"),
            place("m2", Role::Master, "10.0.0.2"),
            place("s1", Role::Storage, "10.0.0.3"),
        ];
        let layout = Layout::init(&dir.path().join("c"), places.clone(), None).unwrap();
        let read = |path: &str| {
            std::fs::read_to_string(layout.dir.join(path))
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
}
