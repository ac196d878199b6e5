//! Runs the build that the log needs, and performs the actions of a switch.

use std::error::Error;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::thread;

use node::Bell;
use node::channel::{Inbox, Outbox, to_owner};
use node::trial::try_program;
use wire::{BuildName, Role};

use super::data_dir::{initial_masters_of, numbered_files};
use super::load_error::LoadError;
use super::programs::{self, CHECK_SNAPSHOT, KeptProgram, own_build, program_path};
use super::snapshot;
use crate::config::Config;
use crate::core::Ticket;

/// Directory for the backups that are made at switches, and the number of backups that are kept.
const BACKUPS: &str = "switches";
const BACKUPS_KEPT: usize = 3;

/// The role of this program in a data directory.
pub(super) enum Duty {
    /// This program is the build of the log.
    Run(ProgramReport),
    /// The build of the log is missing.
    Wait,
}

/// The information about its programs that a master reports to the others.
pub(super) struct ProgramReport {
    /// The installed build, if it differs from the running one.
    pub(super) next_build: Option<BuildName>,
    /// See `NodeRecord::program_trouble`.
    pub(super) trouble: Option<String>,
}

impl ProgramReport {
    fn of(dir: &Path, installed: BuildName) -> Self {
        let is_kept = |build: &BuildName| program_path(dir, build).exists();
        let missing = [own_build(), &installed]
            .into_iter()
            .find(|build| !is_kept(build));
        Self {
            trouble: missing.map(|build| {
                format!(
                    "it has no copy of build {build}, so it cannot be upgraded. Is its disk full?"
                )
            }),
            next_build: Some(installed).filter(|build| build != own_build() && is_kept(build)),
        }
    }
}

/// Keeps a copy of this program, and replaces the process if the log belongs to another build.
pub(super) fn choose(config: &Config, settings: &Path) -> Result<Duty, Box<dyn Error>> {
    let dir = &config.dir;
    let own = own_build();
    let installed = programs::installed_build();
    initial_masters_of(dir)?;
    let _lock = node::identity::lock(dir)?;
    if installed == *own
        && let Err(error) = programs::keep_own(dir, config.free_bytes_min)
    {
        let path = program_path(dir, own);
        tracing::warn!(path = %path.display(), %error, "cannot keep a copy of this program, which an upgrade needs");
    }

    let Some(needed) = programs::build_of(dir) else {
        programs::set_first_build(dir, own).map_err(|source| LoadError::Io {
            path: dir.clone(),
            source,
        })?;
        return Ok(Duty::Run(ProgramReport::of(dir, installed)));
    };

    // A damaged header could name any build. The damage is reported when the log is opened.
    if needed == *own || snapshot::load(dir, 0).is_err() {
        return Ok(Duty::Run(ProgramReport::of(dir, installed)));
    }

    let error = match KeptProgram::open(dir, &needed) {
        Ok(program) => {
            tracing::info!("the log belongs to build {needed}: starting its program");
            program.command(Role::Master).arg(settings).exec()
        }
        Err(error) => error,
    };
    tracing::error!(
        "this master waits, because it needs build {needed} and is build {own}. Restart it with that build installed. \
         Cannot start {}: {error}",
        program_path(dir, &needed).display()
    );
    Ok(Duty::Wait)
}

/// Has other builds load snapshots, each on a separate thread.
pub(super) struct BuildChecks {
    dir: PathBuf,
    outbox: Outbox<(Ticket, Option<String>)>,
    /// The finished checks, each with the reason if the build has refused the snapshot.
    pub(super) done: Inbox<(Ticket, Option<String>)>,
}

impl BuildChecks {
    pub(super) fn new(dir: &Path, bell: &Bell) -> Self {
        let (outbox, done) = to_owner(1, bell);
        Self {
            dir: dir.to_owned(),
            outbox,
            done,
        }
    }

    pub(super) fn start(&self, ticket: Ticket, build: BuildName, snapshot: Vec<u8>) {
        let dir = self.dir.clone();
        let outbox = self.outbox.clone();
        thread::spawn(move || {
            let failed = |error| {
                format!(
                    "cannot run {}: {error}",
                    program_path(&dir, &build).display()
                )
            };
            let check = |program: KeptProgram| {
                try_program(
                    program.command(Role::Master).arg(CHECK_SNAPSHOT),
                    &snapshot,
                    "",
                )
                .map_err(|error| error.to_string())
            };
            let _ = outbox.send((
                ticket,
                KeptProgram::open(&dir, &build)
                    .map_err(failed)
                    .and_then(check)
                    .err(),
            ));
        });
    }
}

/// Writes the backup of a switch, and deletes old backups.
pub(super) fn keep_backup(dir: &Path, index: u64, bytes: &[u8]) -> io::Result<()> {
    let dir = dir.join(BACKUPS);
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    node::disk::replace_file(&dir.join(format!("{index}.backup")), bytes, 0o600)?;
    numbered_files(&dir, ".backup")?
        .iter()
        .rev()
        .skip(BACKUPS_KEPT)
        .try_for_each(|(_, old)| fs::remove_file(old))
}
