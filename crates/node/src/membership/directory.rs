//! The directory of one process: its settings, its keys and its data.
//!
//! Joining, `zg server init`, `zg cluster init` and `zg dev` all write this layout:
//!
//! ```text
//! settings.toml     written last, so it marks the directory as complete
//! own.key_secret    the certificate of the process
//! receipt.key       masters and storage nodes: the key that they share
//! INITIAL_MASTERS          a master that has not started yet; see master/src/shell/data_dir.rs
//! certificates/     an initial master: the public certificates of the first nodes and operators
//! ```
//!
//! A gateway is a client, so it has the files of a client's cluster directory instead of
//! `own.key_secret`.

use std::fmt::Display;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use wire::{ClientKey, Hash, NodeId, Role};

use crate::membership::join_error::JoinError;
use crate::security::certificate::Certificate;
use crate::settings::Server;
use crate::settings::file::{CERTIFICATE, RECEIPT_KEY, masters_line};
use crate::system::disk::{parent, replace_file};

pub const SETTINGS: &str = "settings.toml";
pub const CERTIFICATES: &str = "certificates";
const INITIAL_MASTERS: &str = "INITIAL_MASTERS";
/// The certificate in the cluster directory of a client.
pub const CLIENT_CERTIFICATE: &str = "keys/client.key_secret";

/// The directory of one process. It need not exist yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProcessDir(pub PathBuf);

impl ProcessDir {
    pub fn settings(&self) -> PathBuf {
        self.0.join(SETTINGS)
    }

    pub fn is_complete(&self) -> bool {
        self.settings().exists()
    }

    /// Loads the certificate of the process. If there is none, creates the directory and a
    /// certificate with a new node id.
    pub fn certificate(&self, role: Role, name: &str) -> Result<Certificate, JoinError> {
        let path = self.0.join(certificate_name(role));
        if !path.exists() && !self.is_complete() {
            create_private(parent(&path))?;
            Certificate::new()
                .with("role", role)
                .with("node", NodeId::random())
                .with("name", name)
                .save_secret(&path)?;
        }
        let own = Some(path)
            .filter(|path| path.exists())
            .map(Certificate::load)
            .transpose()?;
        let own = own.filter(|own| own.role() == Some(role) && own.node().is_some());
        own.ok_or_else(|| JoinError::Directory {
            dir: self.0.display().to_string(),
            role,
        })
    }

    /// Creates the directory of a master whose certificate exists already.
    pub fn write_certificate(&self, own: &Certificate) -> Result<(), JoinError> {
        create_private(&self.0)?;
        Ok(own.save_secret(self.0.join(CERTIFICATE))?)
    }

    /// Fails if the directory contains any files other than the leftovers of an interrupted join of
    /// this role.
    pub(crate) fn check_unused(&self, role: Role) -> Result<(), JoinError> {
        let own = certificate_name(role);
        let first = own.split_once('/').map_or(own, |(directory, _)| directory);
        // The root of a volume has lost+found, and the name of a half-written file begins with its
        // final name.
        let is_foreign = |name: &str| name != "lost+found" && !name.starts_with(first);
        let mut entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        if !self.0.join(own).exists()
            && entries.any(|entry| is_foreign(&entry.file_name().to_string_lossy()))
        {
            return Err(JoinError::NotEmpty {
                dir: self.0.display().to_string(),
                role,
            });
        }
        Ok(())
    }

    /// Creates or replaces a file that only the owner can read.
    pub fn write(&self, name: &str, text: &str) -> Result<(), JoinError> {
        let path = self.0.join(name);
        create_private(parent(&path))?;
        replace_file(&path, text.as_bytes(), 0o600).map_err(|source| JoinError::Io { path, source })
    }

    pub fn write_receipt_key(&self, key: Hash) -> Result<(), JoinError> {
        self.write(RECEIPT_KEY, &format!("{}\n", wire::hex(&key.0)))
    }

    /// Returns the path of the receipt key.
    pub fn receipt_key(&self) -> PathBuf {
        self.0.join(RECEIPT_KEY)
    }

    /// Allows a master to start without data. If the list of initial masters is empty, the master
    /// joins an existing group.
    pub fn write_initial_masters(&self, initial_masters: &[NodeId]) -> Result<(), JoinError> {
        let lines: String = initial_masters
            .iter()
            .map(|initial_master| format!("{initial_master}\n"))
            .collect();
        self.write(
            INITIAL_MASTERS,
            if lines.is_empty() { "joined\n" } else { &lines },
        )
    }

    /// Completes the directory of a gateway. `account_key` is the secret key of the gateways'
    /// account in the ledger.
    pub fn write_gateway(
        &self,
        masters: &[Server],
        account_key: Hash,
        listen: &str,
    ) -> Result<(), JoinError> {
        self.write("cluster.toml", &masters_line(masters))?;
        self.write(
            "accounts/gateway.key",
            &format!("{}\n", wire::hex(&account_key.0)),
        )?;
        self.write(
            SETTINGS,
            &format!("cluster = \".\"\nupload_dir = \"uploads\"\nlisten = \"{listen}\"\n"),
        )
    }

    /// Changes or removes the setting `address`, and keeps all other lines.
    pub fn set_address(&self, address: Option<&str>) -> Result<(), JoinError> {
        self.set_setting("address", address.map(|address| format!("\"{address}\"")))
    }

    /// Changes or removes a top-level setting, and keeps all other lines. `value` is in TOML.
    pub fn set_setting(&self, name: &str, value: Option<impl Display>) -> Result<(), JoinError> {
        let path = self.settings();
        let old = crate::text::read(&path).map_err(|source| JoinError::Io { path, source })?;

        let mut lines: Vec<&str> = old.lines().collect();
        let present = lines
            .iter()
            .take_while(|line| !line.starts_with('['))
            .position(|line| line.split('=').next().map(str::trim) == Some(name))
            .map(|position| lines.remove(position));
        let wanted = value.map(|value| format!("{name} = {value}"));
        if present == wanted.as_deref() {
            return Ok(());
        }

        let lines = wanted.as_deref().into_iter().chain(lines);
        let new: String = lines.map(|line| format!("{line}\n")).collect();
        self.write(SETTINGS, &new)
    }

    /// Returns the public key of the process of this role, if the directory has one.
    pub fn public_key(&self, role: Role) -> Option<ClientKey> {
        let own = Certificate::load(self.0.join(certificate_name(role))).ok()?;
        Some(own.public)
    }
}

fn certificate_name(role: Role) -> &'static str {
    if matches!(role, Role::Gateway | Role::Client) {
        CLIENT_CERTIFICATE
    } else {
        CERTIFICATE
    }
}

fn create_private(dir: &Path) -> Result<(), JoinError> {
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir);
    created.map_err(|source| JoinError::Io {
        path: dir.to_owned(),
        source,
    })
}

/// Returns the directory that contains the default directories of this user's processes.
pub fn state_dir() -> PathBuf {
    if rustix::process::geteuid().is_root() {
        return "/var/lib/ziggurat".into();
    }
    let home = env::var_os("HOME").map_or_else(|| PathBuf::from("/tmp"), PathBuf::from);
    env::var_os("XDG_STATE_HOME")
        .map_or_else(|| home.join(".local/state"), PathBuf::from)
        .join("ziggurat")
}

/// Returns the default directory of a role, or of a `server`. For non-root users it includes the
/// host name, because several machines may share a home directory.
pub fn default_dir(kind: &str) -> PathBuf {
    let is_root = rustix::process::geteuid().is_root();
    state_dir().join(if is_root {
        kind.to_owned()
    } else {
        format!("{kind}-{}", host_name())
    })
}

/// Returns the name of this machine, without its domain.
pub fn host_name() -> String {
    let system = rustix::system::uname();
    let name = system.nodename().to_string_lossy();
    name.split('.')
        .next()
        .filter(|short| !short.is_empty())
        .unwrap_or("localhost")
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_belongs_to_one_role() {
        let directory = tempfile::tempdir().unwrap();
        let dir = ProcessDir(directory.path().join("a/b"));
        let own = dir.certificate(Role::Storage, "s1").unwrap();
        assert_eq!(dir.certificate(Role::Storage, "other").unwrap(), own);
        dir.write(SETTINGS, "").unwrap();
        for role in [Role::Worker, Role::Gateway] {
            assert!(matches!(
                dir.certificate(role, "x"),
                Err(JoinError::Directory { .. })
            ));
        }
    }

    #[test]
    fn a_new_address_keeps_the_other_settings() {
        let directory = tempfile::tempdir().unwrap();
        let dir = ProcessDir(directory.path().to_owned());
        dir.write(SETTINGS, "# mine\naddress='old'\n[labels]\naddress='x'\n")
            .unwrap();
        dir.set_address(Some("new")).unwrap();
        assert_eq!(
            fs::read_to_string(dir.settings()).unwrap(),
            "address = \"new\"\n# mine\n[labels]\naddress='x'\n"
        );
    }
}
