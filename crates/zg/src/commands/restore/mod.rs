//! `zg restore`: restores a cluster from a backup or from the files of a master.

pub mod master_dir;

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Args;
use client::escape::quoted;
use client::report::Failure;
use launch::layout::{self, Layout, Place, PlaceKind};
use launch::server_dir::SERVER_ROLES;
use master::core::Backup;
use master::core::state::{State, UsedNumbers};
use master::shell::programs::own_build;
use master::shell::{RestoreError, StoppedMaster};
use node::directory::{ProcessDir, SETTINGS, default_dir, host_name};
use node::settings::Server;
use node::settings::file::{carry_over, masters_line};
use node::{Certificate, Clock};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::local_time;
use wire::record::AdmittedKey;
use wire::{ErrorCode, FileId, Hash, NodeId, Role};

use super::backup::{self, read};
use super::cluster::known::use_new_cluster;
use master_dir::{endpoints_of, invalid, load_master, master_in, no_master};

/// The settings of a master that do not depend on its machine.
const CARRIED_OVER: [&str; 6] = [
    "replicas",
    "free_bytes_min",
    "backup_dir",
    "timings",
    "records",
    "retention",
];

/// Restore a cluster from a backup or a surviving master
///
/// Stop all masters first. The cluster continues with a single master, and all changes made after
/// the backup are lost. Other nodes do not need to be restarted. Nothing is deleted until you run
/// `zg cluster resume-deletion`.
#[derive(Args)]
pub struct RestoreCommand {
    /// A file from `zg backup`, or the directory of a master or server to restore in place
    #[arg(value_name = "FILE|DATA_DIR")]
    source: PathBuf,
    /// Drop this log entry and all later ones; use this if an entry crashes the masters
    #[arg(long, value_name = "INDEX")]
    before: Option<u64>,
    /// Directory of the master or server to restore into; a new directory becomes a server
    /// [default: as for zg server]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Host name or IP address at which other machines reach this one
    #[arg(long, value_name = "HOST", value_parser = node::parse_host)]
    address: Option<String>,
    /// Only upload the stored files in the backup; do this once the restored cluster is running
    #[arg(long, conflicts_with_all = ["before", "dir", "address"])]
    files: bool,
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
struct Restored {
    state: State,
    /// The settings file of the master.
    settings: PathBuf,
    /// The cluster directory with the new key.
    operator: PathBuf,
    /// The directory with the data that was replaced.
    replaced: Option<PathBuf>,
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

impl RestoreCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        if self.files {
            return store_files(context, &self.source);
        }

        let restored = if self.source.is_dir() {
            if self.dir.is_some() {
                return Err(Failure::usage(
                    "a directory is restored in place: leave out --dir",
                ));
            }
            self.in_place(
                &master_in(&self.source).ok_or_else(|| no_master(&self.source))?,
                None,
            )?
        } else {
            let file = File::open(&self.source)
                .map_err(|error| Failure::unreadable(&self.source, &error))?;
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

            let dir = self.dir.clone().unwrap_or_else(|| default_dir("server"));
            let used = UsedNumbers::of(&state, header.term);
            let saved = SavedState {
                state,
                used,
                is_of_other_build: header.writer != *own_build(),
            };
            match master_in(&dir) {
                Some(settings) => self.in_place(&settings, Some(saved))?,
                None => self.as_new_server(&dir, &backup, saved)?,
            }
        };
        report(context, &restored)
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
        let masters = masters_line(&[Server {
            endpoint,
            key: certificate.public,
        }]);
        layout::write(&operator.join("cluster.toml"), &masters, 0o600)?;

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

    /// Creates a server whose master has the identity from the backup. Its other processes are new.
    fn as_new_server(
        &self,
        dir: &Path,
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
                .with("name", &backup.name),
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
        let place = |role: Role| Place {
            name: free_name(&state, role),
            directory: role.word().into(),
            role,
            location: PlaceKind::Here {
                address: self.address.clone(),
                port: old_port.filter(|_| role == Role::Master),
            },
        };
        Layout::init(
            &dir,
            SERVER_ROLES.map(place).into(),
            Some(backup.receipt_key),
        )?;

        let new = fs::read_to_string(own.settings())
            .map_err(|error| Failure::io(&own.settings(), &error))?;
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
}

/// A name for a new node on this machine that no node of the cluster has.
fn free_name(state: &State, role: Role) -> String {
    let first = format!("{}-{role}", host_name());
    let numbered = (2..).map(|number| format!("{first}{number}"));
    std::iter::once(first.clone())
        .chain(numbered)
        .find(|name| state.nodes.values().all(|node| node.full_name() != *name))
        .expect("there are enough numbers")
}

/// The account, kind, owner and text of each valid key.
fn key_rows(state: &State) -> Vec<Vec<String>> {
    let mut keys = Vec::new();
    for account in state.directory.records() {
        let row = |key: &wire::record::KeyRecord| {
            let node = state
                .nodes
                .values()
                .find(|node| node.public_key == key.key)
                .map(wire::record::NodeRecord::full_name);
            let held_by = node.unwrap_or_else(|| key.role.to_string());
            vec![
                account.account.to_string(),
                key.kind.to_string(),
                held_by,
                wire::z85(&key.key.0),
            ]
        };
        keys.extend(account.keys.iter().map(row));
        keys.extend(account.keys.is_empty().then(|| {
            vec![
                account.account.to_string(),
                "-".into(),
                "-".into(),
                "-".into(),
            ]
        }));
    }
    keys
}

fn report(context: &Context, restored: &Restored) -> CommandResult {
    let Restored {
        state,
        settings,
        operator,
        replaced,
    } = restored;
    let (config, certificate, node) = load_master(settings)?;
    let [_, endpoint] = endpoints_of(&config);
    let key = wire::hex(&certificate.public.0);
    let restore = state.recovery.restores.last().expect("it was just added");
    let keys = key_rows(state);

    let to_json = |row: &Vec<String>| {
        json!({
            "account": row[0],
            "kind": row[1],
            "holder": row[2],
            "key": row[3],
        })
    };
    let value = json!({
        "generation": restore.generation, "kept_until": client::json::time(restore.kept_until), "jobs": state.jobs.len(),
        "endpoint": endpoint, "key": key, "operator": operator, "keys": keys.iter().map(to_json).collect::<Vec<_>>(),
    });

    let until = local_time(restore.kept_until);
    let jobs = state.jobs.len();
    let next = state.last_job_number + 1;
    let mut text = format!(
        "restored the cluster as of {until}, with {jobs} jobs; the next is job {next}\n\
             Everything after that time is lost, and chunks that had not ended by then run again.\n\n\
             These accounts and keys are valid again, even if you have removed them since:\n"
    );
    text += &context
        .output
        .table(&["ACCOUNT", "KIND", "HOLDER", "KEY"], &keys);
    text += &format!("\nA new operator key is in {}\n", quoted(operator));
    text.extend(
        replaced
            .iter()
            .map(|old| format!("The replaced data is in {}\n", quoted(old))),
    );

    let server = settings
        .parent()
        .filter(|dir| dir.ends_with("master"))
        .and_then(Path::parent);
    let server = server.filter(|dir| dir.join("lock").exists());
    text += &match server {
        Some(dir) => format!(
            "\nStart the server as before, or with: zg server init --dir {}\n",
            quoted(dir)
        ),
        None => format!(
            "\nStart the master as before, or with: zg master {}\n",
            quoted(settings)
        ),
    };
    if let Some(old) = state
        .nodes
        .get(&node)
        .filter(|old| old.endpoint != endpoint)
    {
        let old = &old.endpoint;
        text += &format!(
            "If {old} no longer reaches this machine, run on each machine: zg cluster move {endpoint} {key}\n"
        );
    }
    text += "Nothing is deleted until you run: zg cluster resume-deletion\n";

    context.output.value("restore", value, || text);
    use_new_cluster(context, "restored", operator);
    Ok(0)
}

/// `zg restore --files`: uploads the files of a backup to a running cluster.
pub fn store_files(context: &Context, path: &Path) -> CommandResult {
    let failed = |error: io::Error| Failure::unreadable(path, &error);
    let mut from = BufReader::new(File::open(path).map_err(failed)?);
    let (_, state, _) = read(&mut from, path)?;

    let mut connection = context.connect()?;
    let mut stored = 0_usize;
    let mut damaged = 0;
    let mut hash = Hash::NIL;
    let mut length = [0; 8];
    while from
        .read_exact(&mut hash.0)
        .and_then(|()| from.read_exact(&mut length))
        .is_ok()
    {
        let (content, staged) =
            client::stage_reader(from.by_ref().take(u64::from_le_bytes(length)))?;
        if staged.hash == hash {
            connection.store(content, &staged)?;
            stored += 1;
        } else {
            damaged += 1;
        }
    }

    let listed = state
        .files
        .all_after(FileId::NIL)
        .filter(|(_, known)| !known.is_condemned)
        .count();
    if stored + damaged == 0 && listed > 0 {
        return Err(Failure::usage(format!(
            "{} has no stored files: it was written without --files",
            quoted(path)
        )));
    }

    context.output.value("files", stored.into(), || {
        format!("stored {stored} of the {listed} files of the backup\n")
    });
    if stored >= listed {
        return Ok(0);
    }
    let message = format!(
        "{} files are missing from the backup or damaged there",
        listed - stored
    );
    Err(Failure::new(ErrorCode::FileUnknown, message)
        .exit(1)
        .hint("To see whether they are lost: zg file fsck"))
}
