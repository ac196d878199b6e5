//! Damaged data directories: a start either restores all acknowledged data, or fails with an error
//! that names the path.

use std::collections::BTreeMap;
use std::fs;
use std::sync::OnceLock;

use proptest::prelude::*;
use proptest::sample::Index;
use wire::{BootNonce, Instant, NodeId};

use super::*;
use crate::CoreConfig;
use crate::core::state::State;
use crate::core::{Core, encode_snapshot};
use crate::shell::programs::own_build;

const NODE: NodeId = NodeId([1; 16]);

/// Returns a configuration with small files, so that there are several of each kind.
fn small() -> raft_engine::Config {
    let (purge_threshold, target_file_size) = (ReadableSize::kb(12), ReadableSize::kb(4));
    raft_engine::Config {
        purge_threshold,
        target_file_size,
        ..engine_config()
    }
}

/// The files of a directory, by relative path.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn files(dir: &Path) -> Files {
    let mut files = Files::new();
    for directory in ["", LOG, "snapshots"] {
        for entry in fs::read_dir(dir.join(directory)).unwrap() {
            let path = entry.unwrap().path();
            if path.is_file() && !path.ends_with("LOCK") {
                files.insert(
                    path.strip_prefix(dir).unwrap().to_owned(),
                    fs::read(&path).unwrap(),
                );
            }
        }
    }
    files
}

fn put(dir: &Path, files: &Files) {
    for (path, bytes) in files {
        fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
        fs::write(dir.join(path), bytes).unwrap();
    }
}

fn log_thread(dir: &Path) -> LogThread {
    let OpenedDisk {
        engine,
        last_write,
        mark,
        ..
    } = OpenedDisk::read(dir, small()).unwrap();
    let (outbox, _) = to_owner(1, &Bell::new().unwrap());
    let (dir, writes) = (dir.to_owned(), Arc::default());
    LogThread {
        engine,
        last_write,
        mark,
        dir,
        free_bytes_min: 0,
        is_low: false,
        done: outbox,
        writes,
    }
}

fn entry(index: u64, term: u64, size: usize) -> Entry {
    let data: Vec<u8> = (0..size)
        .map(|at| (index as usize * 7 + at * at) as u8)
        .collect();
    Entry {
        index,
        term,
        data: data.into(),
        ..Entry::default()
    }
}

fn state_at(index: u64) -> State {
    State {
        index,
        ..State::default()
    }
}

/// Writes a log that was extended, partly overwritten, compacted and purged.
fn a_directory(dir: &Path) {
    let mut log = log_thread(dir);
    let write = |log: &mut LogThread, entries: Vec<Entry>, term, commit| {
        let hard_state = HardState {
            term,
            commit,
            ..HardState::default()
        };
        log.write(&[Persist {
            entries,
            hard_state,
            ..Persist::default()
        }]);
    };

    for index in 1..=20 {
        write(&mut log, vec![entry(index, 1, 400)], 1, index - 1);
    }
    // Large enough to be compressed. Replaces two entries of an earlier leader.
    write(&mut log, vec![entry(19, 2, 9_000), entry(20, 2, 30)], 2, 18);

    for index in [8, 15] {
        snapshot::save(
            dir,
            index,
            encode_snapshot(1, &state_at(index), own_build(), own_build()),
        )
        .unwrap();
    }
    log.compact(15);

    for index in 21..=30 {
        write(&mut log, vec![entry(index, 2, 1_500)], 2, index - 1);
    }
    log.compact(15);
    for index in 31..=37 {
        write(&mut log, vec![entry(index, 3, 1_500)], 3, index - 1);
    }
    write(&mut log, vec![entry(38, 3, 10), entry(39, 3, 10)], 3, 37);
}

/// Entries after the snapshot, the hard state, and the state in the snapshot.
type Known = (Vec<Entry>, HardState, State);

/// Starts a core from the directory. `Err` contains the error.
fn start(dir: &Path) -> Result<Known, String> {
    let opened = OpenedDisk::read(dir, small()).map_err(|error| {
        assert!(matches!(error, LoadError::Damaged(_)), "{error:?}");
        error.to_string()
    })?;
    let Recovered {
        entries,
        hard_state,
        ..
    } = opened.recovered.clone();
    let config = CoreConfig::new(NODE, BootNonce(1), [0; 32]);
    let core = Core::new(config, opened.recovered, Instant(0))
        .map_err(|error| format!("{}: {error}", dir.display()))?;
    // The log may repeat entries from before the snapshot.
    let entries = entries
        .into_iter()
        .filter(|entry| entry.index > core.state().index)
        .collect();
    Ok((entries, hard_state, core.state().clone()))
}

/// Damage to one file. Positions are relative to its length.
#[derive(Clone, Debug)]
enum Damage {
    /// Inverts a bit.
    Flip { at: Index, bit: u8 },
    /// Truncates the file.
    Cut { at: Index },
    /// Overwrites a part with zeros.
    Zero { at: Index, length: usize },
    /// Exchanges two parts of the file.
    Swap {
        at: Index,
        other: Index,
        length: usize,
    },
    /// Overwrites a part with bytes from another file.
    Misplace {
        at: Index,
        other: Index,
        other_at: Index,
        length: usize,
    },
    /// Appends bytes.
    Grow { by: Vec<u8> },
    /// Deletes the file.
    Remove,
}

fn a_damage() -> impl Strategy<Value = Damage> {
    let place = any::<Index>;
    prop_oneof![
        4 => (place(), 0..8u8).prop_map(|(at, bit)| Damage::Flip { at, bit }),
        2 => place().prop_map(|at| Damage::Cut { at }),
        2 => (place(), 1..5_000usize).prop_map(|(at, length)| Damage::Zero { at, length }),
        1 => (place(), place(), 1..2_000usize).prop_map(|(at, other, length)| Damage::Swap { at, other, length }),
        1 => (place(), place(), place(), 1..5_000usize)
            .prop_map(|(at, other, other_at, length)| Damage::Misplace { at, other, other_at, length }),
        1 => proptest::collection::vec(any::<u8>(), 1..3_000).prop_map(|by| Damage::Grow { by }),
        1 => Just(Damage::Remove),
    ]
}

impl Damage {
    fn spoil(&self, path: &Path, files: &mut Files) {
        let whole = files.clone();
        let bytes = files.get_mut(path).expect("the file exists");
        let size = bytes.len();
        match self {
            Self::Flip { at, bit } => bytes[at.index(size)] ^= 1 << bit,
            Self::Cut { at } => bytes.truncate(at.index(size)),
            Self::Zero { at, length } => {
                let start = at.index(size);
                bytes[start..size.min(start + length)].fill(0);
            }
            Self::Swap { at, other, length } => {
                let (one, other) = (at.index(size), other.index(size));
                for step in 0..(*length)
                    .min(size - one.max(other))
                    .min(one.abs_diff(other))
                {
                    bytes.swap(one + step, other + step);
                }
            }
            Self::Misplace {
                at,
                other,
                other_at,
                length,
            } => {
                let others: Vec<&Vec<u8>> = whole
                    .iter()
                    .filter(|(name, _)| *name != path)
                    .map(|(_, bytes)| bytes)
                    .collect();
                let other = others[other.index(others.len())];
                let (start, from) = (at.index(size), other_at.index(other.len()));
                let length = (*length).min(size - start).min(other.len() - from);
                bytes[start..start + length].copy_from_slice(&other[from..from + length]);
            }
            Self::Grow { by } => bytes.extend_from_slice(by),
            Self::Remove => {
                files.remove(path);
            }
        }
    }
}

/// An undamaged directory, and its content after a start.
fn a_whole() -> &'static (Files, Known) {
    static WHOLE: OnceLock<(Files, Known)> = OnceLock::new();
    WHOLE.get_or_init(|| {
        let dir = tempfile::tempdir().unwrap();
        a_directory(dir.path());
        let whole = files(dir.path());
        (whole, start(dir.path()).unwrap())
    })
}

#[test]
fn an_undamaged_directory_is_restored() {
    let (files, (entries, hard_state, state)) = a_whole();
    let names: Vec<&str> = files
        .keys()
        .filter_map(|path| path.extension()?.to_str())
        .collect();
    for (kind, count) in [("raftlog", 2), ("rewrite", 1), ("snapshot", 2)] {
        assert!(
            names.iter().filter(|name| **name == kind).count() >= count,
            "{names:?}"
        );
    }

    let expected: Vec<(u64, u64)> = (16..=39)
        .map(|index| {
            (
                index,
                [1, 2, 3][usize::from(index > 18) + usize::from(index > 30)],
            )
        })
        .collect();
    assert_eq!(
        entries
            .iter()
            .map(|entry| (entry.index, entry.term))
            .collect::<Vec<_>>(),
        expected
    );
    assert_eq!(
        (hard_state.term, hard_state.commit, state.index),
        (3, 37, 15)
    );
}

proptest! {
    // `PROPTEST_CASES` sets the number of cases.
    #[test]
    fn a_damaged_directory_is_restored_completely_or_refused(
        file in any::<Index>(), damage in a_damage(),
    ) {
        let (whole, known) = a_whole();
        let path = whole.keys().nth(file.index(whole.len())).expect("the index is valid");
        let mut spoilt = whole.clone();
        damage.spoil(path, &mut spoilt);
        let dir = tempfile::tempdir().unwrap();
        put(dir.path(), &spoilt);
        for _ in 0..2 {
            match start(dir.path()) {
                Ok(read) => prop_assert!(read == *known, "{} gave {read:?}", path.display()),
                Err(why) => prop_assert!(why.contains(dir.path().to_str().unwrap()), "{why}"),
            }
        }
    }
}

#[test]
fn a_panic_for_lack_of_descriptors_or_threads_is_not_damage() {
    for errno in [Errno::MFILE, Errno::NOMEM, Errno::AGAIN] {
        let error = raft_engine::Error::Io(errno.into());
        let message = format!("called `Result::unwrap()` on an `Err` value: {error:?}");
        assert!(!is_damage(&error_of_panic(message)), "{errno}");
    }
    assert!(is_damage(&error_of_panic("index out of bounds".into())));
}
