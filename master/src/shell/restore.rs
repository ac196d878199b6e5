//! Reads the data directory of a stopped master, and replaces its state with the state of a new
//! generation.
//!
//! The old data moves to `replaced-GENERATION`. That directory is called `replaced.partial` until
//! the new data is complete, and the next restore finishes or undoes a restore that a crash has
//! interrupted. Meanwhile, the master has either all of its old data, or all of the new, or refuses
//! to start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use node::IdentityError;
use wire::{AccountId, BuildName, NodeId};

use super::data_dir::{DataDirError, INITIAL_MASTERS, LOG, MEMBERS, initial_masters_of, write_new};
use super::load_error::LoadError;
use super::programs::{own_build, program_path};
use super::{disk, mark, panics, snapshot};
use crate::core::entry::EntryError;
use crate::core::state::{State, UsedNumbers};
use crate::core::{RecoverError, encode_snapshot, entry};

const PARTIAL: &str = "replaced.partial";
/// The files and directories that a restore replaces. A master does not start without the first
/// two.
const DATA: [&str; 5] = [INITIAL_MASTERS, MEMBERS, LOG, mark::NAME, snapshot::DIR];
/// Marker file in `PARTIAL` which shows that all old data has been moved there.
const MOVED: &str = "MOVED";

/// Reports why the data of a master cannot be read for a restore.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Locked(#[from] IdentityError),
    #[error("cannot finish or undo the restore in {}: {source}", path.display())]
    Interrupted { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Directory(#[from] DataDirError),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error("entry {before} is not in the log, which has the entries from {first} up to {last}")]
    NotInLog { before: u64, first: u64, last: u64 },
    #[error("{}", panics::poisoned(*index, *account))]
    Poisoned { index: u64, account: AccountId },
    #[error(
        "log entry {index} is unreadable. To drop the log from this entry on, add --before {index}"
    )]
    Unreadable { index: u64 },
    #[error("only build {build} may apply this log. Run this command with its zg, such as {}", program.display())]
    OtherBuild { build: BuildName, program: PathBuf },
}

/// A locked data directory.
pub struct StoppedMaster {
    dir: PathBuf,
    _lock: File,
}

impl StoppedMaster {
    /// Opens and locks a data directory. Fails if the master is running.
    pub fn open(dir: &Path) -> Result<Self, RestoreError> {
        let _lock = node::identity::lock(dir)?;
        let master = Self {
            dir: dir.to_owned(),
            _lock,
        };
        master
            .settle()
            .map_err(|source| RestoreError::Interrupted {
                path: dir.join(PARTIAL),
                source,
            })?;
        Ok(master)
    }

    /// Returns the state after all entries of the log, or after the entries before an index, and
    /// the numbers that this master has used.
    ///
    /// Entries count even if this master does not know that they were committed: they may have been
    /// acknowledged.
    pub fn read(&self, before: Option<u64>) -> Result<(State, UsedNumbers), RestoreError> {
        let initial_masters = initial_masters_of(&self.dir)?;
        let recovered = disk::read(&self.dir)?;
        let other_build = |build| RestoreError::OtherBuild {
            program: program_path(&self.dir, &build),
            build,
        };
        if let Some(build) = recovered.successor().filter(|build| build != own_build()) {
            return Err(other_build(build));
        }

        let (mut state, term, entries) = recovered.into_unapplied(&initial_masters)?;
        let last = entries.last().map_or(state.index, |entry| entry.index);
        if let Some(before) = before.filter(|before| !(state.index + 1..=last).contains(before)) {
            return Err(RestoreError::NotInLog {
                before,
                first: state.index + 1,
                last,
            });
        }

        let mut switch = None;
        for entry in entries
            .iter()
            .take_while(|entry| before.is_none_or(|before| entry.index < before))
        {
            let data = match (entry::payload(entry, own_build()), &switch) {
                (Ok(data), _) => data,
                (Err(EntryError::OtherBuild { build, .. }), Some((index, snapshot))) => {
                    // That build has written an entry, so the switch was committed, and that build
                    // can continue from there.
                    let saved = snapshot::save(&self.dir, *index, Vec::clone(snapshot));
                    saved.map_err(|source| LoadError::Io {
                        path: self.dir.clone(),
                        source,
                    })?;
                    return Err(other_build(build));
                }
                (Err(EntryError::OtherBuild { build, .. }), None) => {
                    return Err(other_build(build));
                }
                (Err(EntryError::Unreadable { index }), _) => {
                    return Err(RestoreError::Unreadable { index });
                }
            };

            match panics::caught(|| state.apply(entry.index, data).switch) {
                Ok(None) => {}
                Ok(Some(next)) => {
                    switch = Some((
                        entry.index,
                        encode_snapshot(entry.term, &state, own_build(), &next),
                    ))
                }
                Err(_) => {
                    return Err(RestoreError::Poisoned {
                        index: entry.index,
                        account: state.applying.unwrap_or_default(),
                    });
                }
            }
        }

        let used = UsedNumbers {
            index: last,
            ..UsedNumbers::of(&state, term)
        };
        Ok((state, used))
    }

    /// Makes `state` the only data of the master `node`. Returns the directory with the old data,
    /// if there was any.
    pub fn replace(&self, node: NodeId, state: &State, term: u64) -> io::Result<Option<PathBuf>> {
        let has_data = DATA.iter().any(|name| self.dir.join(name).exists());
        for step in self.steps(node, state, term) {
            step()?;
            File::open(&self.dir)?.sync_all()?;
        }
        let kept = self.kept(state.generation());
        if has_data {
            Ok(Some(kept))
        } else {
            fs::remove_dir_all(kept).map(|()| None)
        }
    }

    fn kept(&self, generation: u64) -> PathBuf {
        self.dir.join(format!("replaced-{generation}"))
    }

    /// The steps of `replace`. A crash may happen after each.
    fn steps<'a>(
        &'a self,
        node: NodeId,
        state: &'a State,
        term: u64,
    ) -> Vec<Box<dyn Fn() -> io::Result<()> + 'a>> {
        let partial = || self.dir.join(PARTIAL);
        let mut steps: Vec<Box<dyn Fn() -> io::Result<()>>> =
            vec![Box::new(move || fs::create_dir(partial()))];
        steps.extend(
            DATA.map(|name| Box::new(move || move_if_there(name, &self.dir, &partial())) as Box<_>),
        );
        steps.extend([
            Box::new(move || {
                write_new(
                    &partial().join(MOVED),
                    state.generation().to_string().as_bytes(),
                )
            }) as Box<_>,
            Box::new(|| fs::create_dir(self.dir.join(snapshot::DIR))) as Box<_>,
            Box::new(move || {
                snapshot::save(
                    &self.dir,
                    state.index,
                    encode_snapshot(term, state, own_build(), own_build()),
                )
            }) as Box<_>,
            Box::new(move || {
                write_new(
                    &self.dir.join(INITIAL_MASTERS),
                    format!("{node}\n").as_bytes(),
                )
            }) as Box<_>,
            Box::new(|| self.settle()) as Box<dyn Fn() -> io::Result<()>>,
        ]);
        steps
    }

    /// Finishes an interrupted restore if its new data is complete, and otherwise undoes it.
    fn settle(&self) -> io::Result<()> {
        let partial = self.dir.join(PARTIAL);
        if !partial.exists() {
            return Ok(());
        }
        if let Ok(generation) = fs::read_to_string(partial.join(MOVED)) {
            if [INITIAL_MASTERS, MEMBERS]
                .iter()
                .any(|name| self.dir.join(name).exists())
            {
                return fs::rename(&partial, self.kept(generation.parse().unwrap_or(0)));
            }
            node::remove::remove_tree(&self.dir.join(snapshot::DIR))?;
            fs::remove_file(partial.join(MOVED))?;
        }
        DATA.iter()
            .rev()
            .try_for_each(|name| move_if_there(name, &partial, &self.dir))?;
        fs::remove_dir_all(partial)
    }
}

fn move_if_there(name: &str, from: &Path, to: &Path) -> io::Result<()> {
    if from.join(name).exists() {
        fs::rename(from.join(name), to.join(name))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use wire::WallTime;
    use wire::record::AdmittedKey;

    use super::super::data_dir::DataDir;
    use super::*;

    const NODE: NodeId = NodeId([1; 16]);

    /// Performs the data directory steps of a master's start, and returns the generation of its
    /// state.
    fn start(dir: &Path) -> Option<u64> {
        let data = DataDir::open(dir, Some(NODE)).ok()?;
        let recovered = disk::read(dir).unwrap();
        data.mark_initialized().unwrap();
        Some(
            recovered
                .into_unapplied(&data.initial_masters)
                .unwrap()
                .0
                .generation(),
        )
    }

    fn of_generation(generation: u64) -> State {
        let mut state = State::with_initial_masters(&[NODE]);
        let none = UsedNumbers::default();
        state.begin_generation(
            NODE,
            AdmittedKey::default(),
            none,
            none,
            WallTime(generation * 1_000_000),
        );
        state
    }

    #[test]
    fn after_a_crash_at_any_step_the_data_is_the_old_or_the_new() {
        let (old, new) = (of_generation(5), of_generation(9));
        let mut found = Vec::new();
        for count in 0..=DATA.len() + 6 {
            let dir = tempfile::tempdir().unwrap();
            assert_eq!(
                StoppedMaster::open(dir.path())
                    .unwrap()
                    .replace(NODE, &old, 1)
                    .unwrap(),
                None
            );
            assert_eq!(start(dir.path()), Some(5));
            let master = StoppedMaster::open(dir.path()).unwrap();
            for step in &master.steps(NODE, &new, 2)[..count] {
                step().unwrap();
            }
            drop(master);
            let started = start(dir.path());
            let settled = StoppedMaster::open(dir.path())
                .unwrap()
                .read(None)
                .unwrap()
                .0
                .generation();
            assert!(
                started.is_none_or(|started| started == settled)
                    && start(dir.path()) == Some(settled)
            );
            assert_eq!(
                dir.path().join("replaced-9").join(LOG).exists(),
                settled == 9
            );
            found.push(settled);
        }
        assert_eq!(found, [5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 9, 9]);
    }
}
