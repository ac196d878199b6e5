//! The cluster directory as a client uses it, and how a client finds it.
//!
//! A client needs two files: `cluster.toml` with the masters' endpoints and public keys, and its
//! own certificate, `keys/client.key_secret`. A directory that `zg dev` created also contains the
//! keys, settings, logs and data of all nodes.

pub mod dev_notes;
pub mod key;
pub mod known;

use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use dev_notes::running_dev;
use key::Secret;
use known::KnownClusters;
use node::settings::Server;
use node::settings::file::client_settings;
use node::{Certificate, Via};
use serde::{Deserialize, Serialize};
use wire::{ClientKey, NodeId, Role};

use crate::ClientError;
use crate::escape::quoted;

/// The environment variable with the path of the cluster directory.
pub const CLUSTER_VARIABLE: &str = "ZG_CLUSTER";

/// The file that marks a cluster directory as created by `zg up`, and lists the cluster's machines.
pub const UP_FILE: &str = "up.json";

/// The name of the cluster that the first `zg up HOST` creates.
pub const UP_NAME: &str = "up";

/// The name of the cluster that `zg up` creates on this computer alone.
pub const LOCAL_NAME: &str = "local";

/// Maximum number of endpoints of one master that cluster.toml keeps.
const ENDPOINTS_PER_MASTER_MAX: usize = 3;

/// The contents of a cluster directory that a client needs.
#[derive(Debug, Clone)]
pub struct Cluster {
    pub dir: PathBuf,
    /// The control sockets of the masters.
    pub masters: Vec<Server>,
    /// How this machine reaches the nodes.
    pub via: Via,
    /// The client's certificate, with its secret key.
    pub certificate: Certificate,
    /// The node ID in the certificate.
    pub node: NodeId,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterFile {
    masters: Vec<Server>,
    #[serde(default)]
    via: Via,
}

/// Who runs the servers of a cluster that has an `UP_FILE`.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// This user, with `zg up`.
    Me,
    /// Somebody else. This user has logged in with `zg login`, and only adds workers.
    Other,
}

impl Owner {
    fn of(dir: &Path) -> Option<Self> {
        #[derive(Deserialize)]
        struct UpFile {
            cluster_owner: Owner,
        }

        let text = fs::read_to_string(dir.join(UP_FILE)).ok()?;
        Some(serde_json::from_str::<UpFile>(&text).ok()?.cluster_owner)
    }
}

/// The name of the current cluster, if `zg login` or `zg up` has created its directory.
fn current_login(known: &KnownClusters) -> Option<String> {
    let dir = Cluster::find(None).ok()?;
    let name = dir.file_name()?.to_str()?;
    let is_login = known.path_of(name) == dir && !dir.is_symlink();
    (is_login && dir.join("cluster.toml").exists()).then(|| name.to_owned())
}

/// Returns the name of the cluster that `zg up` or `zg down` acts on without `--cluster`.
///
/// That is the current cluster, but with hosts, `up` takes the place of `local`, which never grows.
/// If no login is current, it is `up` with hosts or if that exists, and otherwise `local`.
pub fn default_up_name(has_hosts: bool) -> String {
    let known = KnownClusters::of_user();
    let current = known.as_ref().and_then(current_login);
    let has_up = known.is_some_and(|known| known.path_of(UP_NAME).join(UP_FILE).exists());
    match current {
        Some(name) if !has_hosts || name != LOCAL_NAME => name,
        _ if has_hosts || has_up => UP_NAME.into(),
        _ => LOCAL_NAME.into(),
    }
}

/// Returns the command line `zg WORDS` for the cluster in `dir`, where `words` begin with `up` or
/// `down`. It has `--cluster` if the command would act on another cluster.
pub fn up_command(dir: &Path, words: &str) -> String {
    let has_hosts = words
        .split(' ')
        .nth(1)
        .is_some_and(|it| !it.starts_with('-'));
    match dir
        .file_name()
        .filter(|it| **it != *default_up_name(has_hosts))
    {
        Some(name) => format!("zg {words} --cluster {}", quoted(name)),
        None => format!("zg {words}"),
    }
}

/// Returns the command that starts the cluster in `dir`, if `zg up` or `zg dev` created it.
pub fn start_command(dir: &Path) -> Option<String> {
    if Owner::of(dir) == Some(Owner::Me) {
        Some(up_command(&dir.canonicalize().ok()?, "up"))
    } else if dir.join("master1").exists() {
        Some(format!("zg dev --dir {}", quoted(dir)))
    } else {
        None
    }
}

impl Cluster {
    /// Reads the cluster directory at `dir`.
    pub fn load(dir: &Path) -> Result<Self, ClientError> {
        let broken = |why: String| ClientError::Cluster {
            path: dir.to_owned(),
            why,
        };

        match fs::metadata(dir) {
            Ok(found) if !found.is_dir() => return Err(broken("not a directory".into())),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(broken("does not exist".into()));
            }
            Err(error) => return Err(broken(format!("cannot read it: {error}"))),
        }

        let path = dir.join("cluster.toml");
        match fs::File::open(&path) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(broken("contains no cluster.toml".into()));
            }
            Err(error) => return Err(broken(format!("cannot read cluster.toml: {error}"))),
        }
        let file: ClusterFile =
            node::settings::load(&path).map_err(|error| broken(error.to_string()))?;
        if file.masters.is_empty() {
            return Err(broken("cluster.toml lists no masters".into()));
        }

        let path = dir.join(node::directory::CLIENT_CERTIFICATE);
        let certificate = Certificate::load(&path).map_err(|error| broken(error.to_string()))?;
        if certificate.secret.is_none() {
            return Err(broken(format!("{} has no secret key", path.display())));
        }
        if !matches!(certificate.role(), Some(Role::Client | Role::Gateway)) {
            return Err(broken(format!(
                "{} is not the certificate of a client",
                path.display()
            )));
        }
        let node = certificate
            .node()
            .ok_or_else(|| broken(format!("{} has no node ID", path.display())))?;

        Ok(Self {
            dir: dir.to_owned(),
            masters: file.masters,
            via: file.via,
            certificate,
            node,
        })
    }

    /// Returns a copy of this cluster whose connections act for the owner of an access token. The
    /// token is a secret key, and is passed as `secret`.
    pub fn with_token(&self, secret: Secret) -> Self {
        let certificate = Certificate::from_secret(secret);
        // All connections with the same key are the same node.
        let node = NodeId(
            *content::hash_bytes(&certificate.public.0)
                .0
                .first_chunk()
                .expect("a hash is longer"),
        );
        Self {
            certificate,
            node,
            ..self.clone()
        }
    }

    /// Adds a master to cluster.toml, or changes its endpoint there. Open connections are not
    /// affected. Comments in the file are lost.
    pub fn add_master(&self, endpoint: &str, key: ClientKey) -> Result<(), ClientError> {
        self.change_masters(
            |masters| match masters.iter_mut().find(|master| master.key == key) {
                Some(master) => endpoint.clone_into(&mut master.endpoint),
                None => masters.push(Server {
                    endpoint: endpoint.to_owned(),
                    key,
                }),
            },
        )
    }

    /// Moves a master to the top of cluster.toml. Its other endpoints are kept, because they may
    /// work from other networks.
    pub fn put_first(&self, endpoint: &str, key: ClientKey) -> Result<(), ClientError> {
        let first = Server {
            endpoint: endpoint.to_owned(),
            key,
        };
        self.change_masters(|masters| {
            masters.retain(|master| *master != first);
            masters.insert(0, first);
            let mut own = 0;
            masters.retain(|master| {
                own += usize::from(master.key == key);
                master.key != key || own <= ENDPOINTS_PER_MASTER_MAX
            });
        })
    }

    /// Removes a master from cluster.toml, unless it is the last one. Open connections are not
    /// affected.
    pub fn remove_master(&self, key: ClientKey) -> Result<(), ClientError> {
        self.change_masters(|masters| masters.retain(|master| master.key != key))
    }

    /// Changes the hosts in cluster.toml through which the cluster is reached. Open connections are
    /// not affected.
    pub fn set_via(&self, via: Via) -> Result<(), ClientError> {
        self.change_file(|file| file.via = via)
    }

    fn change_masters(&self, change: impl FnOnce(&mut Vec<Server>)) -> Result<(), ClientError> {
        self.change_file(|file| change(&mut file.masters))
    }

    fn change_file(&self, change: impl FnOnce(&mut ClusterFile)) -> Result<(), ClientError> {
        let broken = |why: String| ClientError::Cluster {
            path: self.dir.clone(),
            why,
        };
        let path = self.dir.join("cluster.toml");
        let read =
            |path: &Path| node::settings::load(path).map_err(|error| broken(error.to_string()));

        let before: ClusterFile = read(&path)?;
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(());
        }
        if after.masters.is_empty() {
            return Err(broken(
                "cannot remove the last master from cluster.toml".into(),
            ));
        }

        let text = client_settings(&after.masters, &after.via);
        let fresh = self
            .dir
            .join(format!("cluster.toml.{}.new", NodeId::random()));
        let written = write_like(&path, &fresh, &text)
            .map_err(|error| broken(format!("cluster.toml: {error}")));
        // The endpoint may contain characters that break the file.
        let is_valid = || read(&fresh).is_ok_and(|file: ClusterFile| file == after);
        let replaced = written.and_then(|()| {
            if !is_valid() {
                return Err(broken(
                    "the new endpoint is not valid in cluster.toml".into(),
                ));
            }
            fs::rename(&fresh, &path).map_err(|error| broken(format!("cluster.toml: {error}")))
        });
        if replaced.is_err() {
            // Ignore errors from the cleanup, so that the original error is reported.
            let _ = fs::remove_file(&fresh);
        }
        replaced
    }

    /// Finds the cluster directory. In order of precedence: `given`, `ZG_CLUSTER`, the cluster that
    /// the user has selected, and the running `zg dev`. The first two may be cluster names instead
    /// of paths.
    pub fn find(given: Option<&Path>) -> Result<PathBuf, ClientError> {
        let known = KnownClusters::of_user();
        let variable = std::env::var_os(CLUSTER_VARIABLE)
            .filter(|dir| !dir.is_empty())
            .map(PathBuf::from);
        if let Some(dir) = given.map(Path::to_owned).or(variable) {
            let named = || {
                known
                    .as_ref()?
                    .find(dir.to_str()?)
                    .filter(|_| !dir.join("cluster.toml").exists())
            };
            return Ok(named().unwrap_or(dir));
        }

        known
            .and_then(|known| known.chosen())
            .or_else(running_dev)
            .ok_or(ClientError::NoCluster)
    }
}

/// Writes the new file `fresh` with the permissions of the file `like`.
fn write_like(like: &Path, fresh: &Path, text: &str) -> std::io::Result<()> {
    let permissions = fs::metadata(like)?.permissions();
    let mut file = fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(permissions.mode() & 0o777)
        .open(fresh)?;
    file.set_permissions(permissions)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn a_cluster(dir: &Path) -> Certificate {
        let master = Certificate::new();
        let text = format!(
            "masters = [{{ endpoint = \"tcp://127.0.0.1:1\", key = \"{}\" }}]\n",
            node::certificate::z85(&master.public.0)
        );
        fs::write(dir.join("cluster.toml"), text).unwrap();
        fs::create_dir(dir.join("keys")).unwrap();
        let certificate = Certificate::new()
            .with("role", "client")
            .with("node", NodeId([7; 16]))
            .with("name", "client");
        certificate
            .save_secret(dir.join("keys/client.key_secret"))
            .unwrap();
        master
    }

    #[test]
    fn a_cluster_directory_is_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let master = a_cluster(dir.path());
        let cluster = Cluster::load(dir.path()).unwrap();
        assert_eq!(
            cluster.masters,
            [Server {
                endpoint: "tcp://127.0.0.1:1".into(),
                key: master.public
            }]
        );
        assert_eq!(cluster.node, NodeId([7; 16]));
    }

    #[test]
    fn masters_are_added_to_and_removed_from_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let first = a_cluster(dir.path()).public;
        let path = dir.path().join("cluster.toml");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let cluster = Cluster::load(dir.path()).unwrap();
        let endpoints = || -> Vec<(String, ClientKey)> {
            let masters = Cluster::load(dir.path()).unwrap().masters;
            masters
                .into_iter()
                .map(|master| (master.endpoint, master.key))
                .collect()
        };

        let second = Certificate::new().public;
        cluster.add_master("tcp://127.0.0.1:2", second).unwrap();
        assert_eq!(
            endpoints(),
            [
                ("tcp://127.0.0.1:1".into(), first),
                ("tcp://127.0.0.1:2".into(), second)
            ]
        );
        cluster.add_master("tcp://127.0.0.1:3", first).unwrap();
        assert_eq!(
            endpoints(),
            [
                ("tcp://127.0.0.1:3".into(), first),
                ("tcp://127.0.0.1:2".into(), second)
            ]
        );
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o640
        );

        let before = fs::metadata(&path).unwrap().ino();
        cluster.add_master("tcp://127.0.0.1:2", second).unwrap();
        cluster.remove_master(Certificate::new().public).unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().ino(),
            before,
            "an unchanged file is not rewritten"
        );

        cluster.remove_master(first).unwrap();
        assert_eq!(endpoints(), [("tcp://127.0.0.1:2".into(), second)]);

        let refused = [
            cluster.remove_master(second),
            cluster.add_master("tcp://\"x", first),
        ];
        for (refused, why) in refused
            .into_iter()
            .zip(["the last master", "not valid in cluster.toml"])
        {
            let message = refused.unwrap_err().to_string();
            assert!(message.contains(why), "{message}");
        }
        assert_eq!(endpoints(), [("tcp://127.0.0.1:2".into(), second)]);
        let names: Vec<_> = fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        assert_eq!(names.len(), 2, "{names:?}");
    }

    #[test]
    fn errors_name_the_directory_and_the_reason() {
        let error = |dir: &Path| Cluster::load(dir).unwrap_err().to_string();
        assert!(error(Path::new("/nowhere/at all")).contains("/nowhere/at all: does not exist"));
        let dir = tempfile::tempdir().unwrap();
        assert!(error(dir.path()).contains("no cluster.toml"));
        let file = dir.path().join("file");
        let looped = dir.path().join("looped");
        fs::write(&file, "").unwrap();
        assert!(error(&file).contains("file: not a directory"));
        // Use a symlink loop, because file permissions would not stop root.
        std::os::unix::fs::symlink(&looped, &looped).unwrap();
        assert!(
            error(&looped).contains("looped: cannot read it: "),
            "{}",
            error(&looped)
        );
        a_cluster(dir.path());
        fs::write(dir.path().join("cluster.toml"), "masters = []").unwrap();
        assert!(error(dir.path()).contains("lists no masters"));
        fs::write(
            dir.path().join("cluster.toml"),
            "masters = [{ endpoint = 'x', key = 'short' }]",
        )
        .unwrap();
        assert!(error(dir.path()).contains("'short'"));
    }
}
