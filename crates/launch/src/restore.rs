//! Restores a cluster from a backup or from the files of a master.

pub mod master_dir;
mod up_server;

use std::fs::{self, File};
use std::io::BufReader;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::escape::quoted;
use client::report::Failure;
use master::core::Backup;
use master::core::state::{State, UsedNumbers};
use master::shell::programs::own_build;
use master::shell::{RestoreError, StoppedMaster};
use node::directory::{ProcessDir, SETTINGS, default_dir, host_name};
use node::settings::Server;
use node::settings::file::carry_over;
use node::{Certificate, Clock};
use wire::record::AdmittedKey;
use wire::{NodeId, Role};

use crate::layout::LOOPBACK;
use crate::server::ServerDir;
use crate::{backup, layout};
use master_dir::{endpoints_of, invalid, load_master, master_in, no_master};
use up_server::UpServer;

/// The settings of a master that do not depend on its machine.
const CARRIED_OVER: [&str; 6] = [
    "replicas",
    "free_bytes_min",
    "backup_dir",
    "timings",
    "records",
    "retention",
];

/// What to restore, and where.
pub struct Restore {
    /// A backup, or the directory of a master or server to restore in place.
    pub source: PathBuf,
    /// The index of the first log entry that is dropped.
    pub before: Option<u64>,
    /// The directory into which a backup is restored.
    pub dir: Option<PathBuf>,
    /// The setting `address` of the restored nodes.
    pub address: Option<String>,
}

/// The state that a restore continues from.
struct SavedState {
    state: State,
    used: UsedNumbers,
    is_of_other_build: bool,
}

impl SavedState {
    /// Returns the first state of the next generation, and its term. See `State::begin_generation`.
    fn revive(mut self, master: NodeId, operator: AdmittedKey, seen: UsedNumbers) -> (State, u64) {
        let term =
            self.state
                .begin_generation(master, operator, self.used, seen, Clock::new().wall());
        if self.is_of_other_build {
            self.state.change_rules();
        }
        (self.state, term)
    }
}

/// The result of a restore.
pub struct Restored {
    pub state: State,
    /// The settings file of the master.
    pub settings: PathBuf,
    /// The cluster directory with the new key.
    pub operator: PathBuf,
    /// The directory with the data that was replaced.
    pub replaced: Option<PathBuf>,
}

impl Restored {
    /// True if `zg up` starts the restored master.
    pub fn is_of_up(&self) -> bool {
        UpServer::has_master(&self.settings)
    }
}

fn restore_failure(error: RestoreError) -> Failure {
    let is_running = matches!(
        error,
        RestoreError::Locked(node::IdentityError::InUse { .. })
    );
    invalid(error).hint(if is_running {
        "Stop the master first"
    } else {
        ""
    })
}

/// Creates the key of a new operator in this cluster directory.
fn new_operator(dir: &Path) -> Result<AdmittedKey, Failure> {
    let own = ProcessDir(dir.to_owned()).certificate(Role::Client, "")?;
    let node = own.node().expect("the certificate names a node");
    Ok(AdmittedKey {
        key: own.public,
        node,
        role: Role::Client as u8,
        ..AdmittedKey::default()
    })
}

impl Restore {
    pub fn run(&self) -> Result<Restored, Failure> {
        if !self.source.is_dir() {
            return self.restore_backup();
        }

        if self.dir.is_some() {
            return Err(Failure::usage(
                "a directory is restored in place: leave out --dir",
            ));
        }
        let settings = master_in(&self.source).ok_or_else(|| no_master(&self.source))?;
        self.in_place(&settings, None)
    }

    fn restore_backup(&self) -> Result<Restored, Failure> {
        let file =
            File::open(&self.source).map_err(|error| Failure::unreadable(&self.source, &error))?;
        let (backup, mut state, header) = backup::read(BufReader::new(file), &self.source)?;
        state.recovery.backed_up_at = Some(state.stamp);
        if let Some(before) = self.before.filter(|before| *before <= state.index) {
            let message = format!(
                "the backup includes entry {before}: it ends at entry {}",
                state.index
            );
            return Err(Failure::usage(message)
                .hint("Use an older backup, or the data directory of a master"));
        }

        let up_server = match self.dir {
            Some(_) => None,
            None => UpServer::of_backup(&backup, &state)?,
        };
        let dir = match &up_server {
            Some(server) => server.dir.clone(),
            None => self.dir.clone().unwrap_or_else(|| default_dir("server")),
        };

        let used = UsedNumbers::of(&state, header.term);
        let saved = SavedState {
            state,
            used,
            is_of_other_build: header.writer != *own_build(),
        };
        match (master_in(&dir), up_server) {
            (Some(settings), _) => self.in_place(&settings, Some(saved)),
            (None, Some(server)) => {
                server.reopen()?;
                let old = saved.state.nodes.get(&backup.node);
                let was_on_loopback = old.is_some_and(|old| node::is_loopback(&old.endpoint));
                let address = self
                    .address
                    .as_deref()
                    .or(was_on_loopback.then_some(LOOPBACK));
                as_new_server(&dir, &server.machine, address, &backup, saved)
            }
            (None, None) => {
                as_new_server(&dir, &host_name(), self.address.as_deref(), &backup, saved)
            }
        }
    }

    /// Restores an existing master from a backup, or from its own state.
    fn in_place(&self, settings: &Path, backup: Option<SavedState>) -> Result<Restored, Failure> {
        let (config, certificate, node) = load_master(settings)?;
        let owner = fs::metadata(&config.dir)
            .map_err(|error| Failure::io(&config.dir, &error))?
            .uid();
        if owner != rustix::process::geteuid().as_raw() {
            let message = format!(
                "{} belongs to user {owner}, who could not read the new files",
                quoted(&config.dir)
            );
            return Err(Failure::usage(message).hint("Run this command as that user"));
        }

        let master = StoppedMaster::open(&config.dir).map_err(restore_failure)?;
        let (seen, saved) = match backup {
            // The master's own data may be the part that is broken.
            Some(saved) => (master.read(None).map_or(saved.used, |(_, own)| own), saved),
            None => master
                .read(self.before)
                .map_err(restore_failure)
                .map(|(state, used)| {
                    (
                        used,
                        SavedState {
                            state,
                            used,
                            is_of_other_build: false,
                        },
                    )
                })?,
        };
        if !saved.state.members.contains_key(&node) {
            let message = format!(
                "{} belongs to a different cluster than {}, or joined later",
                config.name,
                quoted(&self.source)
            );
            return Err(Failure::usage(message)
                .hint("Use another master, or restore a backup with --dir NEW_DIRECTORY"));
        }

        let dir = ProcessDir(settings.parent().expect("it is a file").to_owned());
        if let Some(address) = &self.address {
            dir.set_address(Some(address))?;
        }

        let now = Clock::new().wall();
        let operator = dir.0.join(format!("operator-{}", now.0 / 1_000_000));
        let (state, term) = saved.revive(node, new_operator(&operator)?, seen);
        let [endpoint, _] = endpoints_of(&config);
        let master_address = Server {
            endpoint,
            key: certificate.public,
        };
        layout::write_masters(&operator, &[master_address])?;

        let replaced = master
            .replace(node, &state, term)
            .map_err(|error| Failure::io(&config.dir, &error))?;
        Ok(Restored {
            state,
            settings: settings.to_owned(),
            operator,
            replaced,
        })
    }
}

/// Creates a server whose master has the identity from the backup. Its other processes are new,
/// unless they have a directory already.
fn as_new_server(
    dir: &Path,
    machine: &str,
    address: Option<&str>,
    backup: &Backup,
    saved: SavedState,
) -> Result<Restored, Failure> {
    let dir = layout::open_kept(dir)?;
    if dir.join("cluster.toml").exists() {
        return Err(no_master(&dir).hint(
            "Name one master with --dir, such as DIR/master1 of zg dev, or a new directory",
        ));
    }

    let lock = layout::lock(&dir)?;
    let own = ProcessDir(dir.join("master"));
    let certificate = Certificate::from_secret(backup.secret_key.0);
    own.write_certificate(
        &certificate
            .with("role", Role::Master)
            .with("node", backup.node)
            .with("name", machine),
    )?;

    // The state is written before the settings: without the state, the master would create an
    // empty cluster.
    let seen = saved.used;
    let (state, term) = saved.revive(backup.node, new_operator(&dir)?, seen);
    let master = StoppedMaster::open(&own.0).map_err(restore_failure)?;
    master
        .replace(backup.node, &state, term)
        .map_err(|error| Failure::io(&own.0, &error))?;
    drop(lock);

    let old_port = state
        .nodes
        .get(&backup.node)
        .and_then(|old| old.endpoint.rsplit_once(':')?.1.parse().ok());
    ServerDir(dir.clone()).lay_out(machine, address, old_port, Some(backup.receipt_key))?;

    let new =
        node::text::read(own.settings()).map_err(|error| Failure::io(&own.settings(), &error))?;
    own.write(
        SETTINGS,
        &carry_over(&new, &backup.settings, &CARRIED_OVER).map_err(invalid)?,
    )?;
    Ok(Restored {
        state,
        settings: own.settings(),
        operator: dir,
        replaced: None,
    })
}
