//! Tests of cached files: filled block by block, reopened, damaged, modified by other processes,
//! and interrupted by crashes.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions, Permissions};
use std::io::Write;
use std::mem::MaybeUninit;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use wire::limit::MIB;
use wire::{FileId, Hash, NodeId};

use super::disk::faults::{Fault, Faults};
use super::*;
use crate::{OutlineHasher, hash_bytes};

const NODE: NodeId = NodeId([1; 16]);

/// A file on a storage node.
struct Remote {
    content: Vec<u8>,
    hash: Hash,
    file: FileId,
    outline: Vec<u8>,
}

impl Remote {
    fn new(length: usize) -> Self {
        let content: Vec<u8> = (0..length).map(|at| (at * 31 % 251) as u8).collect();
        let mut hasher = OutlineHasher::default();
        hasher.update(&content);
        let hash = hash_bytes(&content);
        Self {
            hash,
            file: FileId::of(hash),
            outline: hasher.finish().encode(),
            content,
        }
    }

    fn in_cache(&self, store: &Store) -> Arc<Cached> {
        store
            .cached(self.file, Some(self.hash), self.content.len() as u64)
            .expect("opened")
    }

    fn block(&self, block: u64) -> &[u8] {
        self.content.chunks(MIB).nth(block as usize).unwrap_or(&[])
    }

    /// Verifies the unverified blocks, adds the missing ones, and seals the file.
    fn complete(&self, store: &Store) -> Result<Arc<Cached>, StoreError> {
        let cached = self.in_cache(store);
        cached.take_outline(&self.outline).expect("valid");
        for block in 0..crate::blocks(cached.length) {
            if cached.state(block) == BlockState::Unverified {
                cached.recheck(block)?;
            }
            if cached.state(block) == BlockState::Absent {
                cached.fill(block, self.block(block))?;
            }
        }
        store.seal(&cached)?;
        Ok(cached)
    }

    fn is_read_right(&self, cached: &Cached) -> bool {
        let mut bytes = vec![0; self.content.len()];
        cached.read_at(&mut bytes, 0).expect("found");
        bytes == self.content
    }
}

fn open(dir: &Path) -> Store {
    Store::open_cache(dir, NODE).expect("opened")
}

fn part(dir: &Path, remote: &Remote) -> PathBuf {
    dir.join("partial").join(format!("{}.part", remote.file))
}

/// Changes one byte of a file, and keeps its permissions.
fn flip(path: &Path, at: u64) {
    let rights = fs::metadata(path).expect("found").permissions();
    fs::set_permissions(path, Permissions::from_mode(0o600)).expect("permitted");
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .expect("permitted");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("found");
    file.write_all_at(&[byte[0] ^ 1], at).expect("written");
    fs::set_permissions(path, rights).expect("permitted");
}

#[test]
fn the_length_of_a_file_that_a_crash_has_truncated_is_not_known() {
    for length in [100, 2 * MIB + 100] {
        let dir = tempfile::tempdir().expect("a directory");
        let store = open(dir.path());
        let remote = Remote::new(length);
        remote.complete(&store).expect("sealed");
        assert_eq!(store.known_length(remote.file), Some(length as u64));

        let path = store.layout.of(remote.file).1;
        drop(store);
        fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("permitted");
        fs::write(&path, &remote.content[..length - 50]).expect("written");

        let store = open(dir.path());
        assert_eq!(store.known_length(remote.file), None);
        assert!(remote.is_read_right(&remote.complete(&store).expect("fetched again")));
    }
}

#[test]
fn blocks_can_be_filled_in_any_order_and_read_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let remote = Remote::new(3 * MIB + 7);
    let cached = remote.in_cache(&store);
    assert!(
        !part(dir.path(), &remote).exists(),
        "an unused file takes no disk space"
    );

    assert!(matches!(
        cached.fill(3, remote.block(3)),
        Err(StoreError::OutlineUnknown(_))
    ));
    assert!(cached.take_outline(&remote.outline[1..]).is_err());
    cached.take_outline(&remote.outline).expect("valid");
    assert_eq!(cached.hash(), Some(remote.hash));

    cached.fill(3, remote.block(3)).expect("valid");
    assert!(matches!(
        cached.fill(1, remote.block(0)),
        Err(StoreError::Mismatch(_))
    ));
    assert_eq!(
        cached.state(1),
        BlockState::Absent,
        "a wrong block is not written"
    );
    cached.fill(1, remote.block(1)).expect("valid");
    assert!(
        cached.holds(MIB as u64 + 5, 100)
            && cached.holds(3 * MIB as u64, 1 << 40)
            && !cached.holds(0, 4 << 20)
    );
    assert!(!cached.holds(2 * MIB as u64 - 1, 2) && !cached.is_whole() && !cached.is_sealed());

    let mut bytes = [0; 7];
    cached.read_at(&mut bytes, 3 * MIB as u64).expect("held");
    assert_eq!(bytes, remote.content[3 * MIB..]);
    assert!(
        matches!(store.seal(&cached), Err(StoreError::Mismatch(_))),
        "an incomplete file is not sealed"
    );

    cached.fill(0, remote.block(0)).expect("valid");
    cached.fill(2, remote.block(2)).expect("valid");
    assert!(!cached.is_sealed());
    let committed = store.seal(&cached).expect("complete");
    assert_eq!(
        (committed.file, committed.hash, committed.length),
        (remote.file, remote.hash, cached.length)
    );
    assert!(cached.is_sealed() && remote.is_read_right(&cached));

    let metadata = fs::metadata(store.path(remote.file).expect("found")).expect("found");
    assert_eq!(
        (metadata.permissions().mode() & 0o7777, metadata.mtime()),
        (0o444, 315_619_200)
    );
    assert_eq!(
        store.outline(remote.file).expect("stored").encode(),
        remote.outline
    );
    assert_eq!(
        fs::read_dir(dir.path().join("partial"))
            .expect("found")
            .count(),
        0
    );
}

#[test]
fn files_of_all_sizes_around_a_block_are_cached() {
    let dir = tempfile::tempdir().expect("a directory");
    for length in [0, 1, MIB - 1, MIB, MIB + 1, 2 * MIB] {
        let store = open(dir.path());
        let remote = Remote::new(length);
        let cached = remote.complete(&store).expect("complete");
        assert!(
            cached.is_sealed() && remote.is_read_right(&cached),
            "{length}"
        );
        drop(store);
        let store = open(dir.path());
        let cached = remote.in_cache(&store);
        assert!(!cached.is_sealed());
        assert!(cached.check().expect("verified"), "{length}");
    }
}

#[test]
fn a_file_of_one_block_needs_only_its_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let remote = Remote::new(100);
    let cached = store.cached(remote.file, None, 100).expect("opened");
    assert!(matches!(
        cached.fill(0, &[7; 100]),
        Err(StoreError::Mismatch(_))
    ));
    cached.fill(0, &remote.content).expect("valid");
    assert_eq!(store.seal(&cached).expect("complete").hash, remote.hash);
}

#[test]
fn blocks_are_unverified_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let remote = Remote::new(5 * MIB);
    {
        let store = open(dir.path());
        let cached = remote.in_cache(&store);
        cached.take_outline(&remote.outline).expect("valid");
        for block in [1, 4] {
            cached.fill(block, remote.block(block)).expect("valid");
        }
        let space = fs::metadata(part(dir.path(), &remote))
            .expect("found")
            .blocks()
            * 512;
        assert!(
            space < 3 * MIB as u64,
            "absent blocks take no disk space: {space}"
        );
    }

    let store = open(dir.path());
    let cached = remote.in_cache(&store);
    let states: Vec<BlockState> = (0..5).map(|block| cached.state(block)).collect();
    use BlockState::{Absent, Held, Unverified};
    assert_eq!(states, [Absent, Unverified, Absent, Absent, Unverified]);
    assert!(
        !cached.holds(MIB as u64, 1),
        "unverified blocks are not held"
    );
    assert!(cached.outline().is_some(), "the outline is stored");
    assert!(cached.recheck(1).expect("verified") && !cached.recheck(0).expect("absent"));
    assert_eq!(cached.state(1), Held);
}

#[test]
fn damage_of_a_partial_file_is_detected_and_repaired() {
    let dir = tempfile::tempdir().expect("a directory");
    let remote = Remote::new(3 * MIB);
    let fill = |store: &Store| {
        let cached = remote.in_cache(store);
        cached.take_outline(&remote.outline).expect("valid");
        for block in 0..2 {
            cached.fill(block, remote.block(block)).expect("valid");
        }
    };
    fill(&open(dir.path()));
    flip(&part(dir.path(), &remote), 77);
    let store = open(dir.path());
    let cached = remote.in_cache(&store);
    assert!(!cached.recheck(0).expect("verified") && cached.recheck(1).expect("verified"));
    assert_eq!(cached.state(0), BlockState::Absent);
    // Without a restart the write is detected by the metadata.
    cached.fill(0, remote.block(0)).expect("valid");
    assert!(cached.holds(0, 2 * MIB as u64));
    flip(&part(dir.path(), &remote), MIB as u64);
    assert!(!cached.is_sealed());
    assert_eq!(
        (cached.state(0), cached.state(1)),
        (BlockState::Unverified, BlockState::Unverified)
    );
    assert!(cached.recheck(0).expect("verified") && !cached.recheck(1).expect("verified"));
    remote.complete(&store).expect("complete");
    assert!(cached.is_sealed() && remote.is_read_right(&cached));
}

#[test]
fn a_damaged_sealed_file_loses_only_the_wrong_block() {
    let dir = tempfile::tempdir().expect("a directory");
    let remote = Remote::new(3 * MIB);
    let store = open(dir.path());
    let cached = remote.complete(&store).expect("complete");
    let path = store.path(remote.file).expect("found");
    let inode = fs::metadata(&path).expect("found").ino();

    flip(&path, MIB as u64 + 9);
    assert!(!cached.is_sealed() && !cached.holds(0, 1));
    assert!(!cached.check().expect("verified"));
    assert_eq!(
        (cached.state(0), cached.state(1)),
        (BlockState::Held, BlockState::Absent)
    );
    remote.complete(&store).expect("complete");
    assert!(cached.is_sealed() && remote.is_read_right(&cached));
    let metadata = fs::metadata(&path).expect("found");
    assert_eq!(
        (metadata.ino(), metadata.permissions().mode() & 0o7777),
        (inode, 0o444)
    );

    // The file is truncated.
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("permitted");
    OpenOptions::new()
        .write(true)
        .open(&path)
        .and_then(|file| file.set_len(10))
        .expect("cut");
    assert!(!cached.is_sealed());
    remote.complete(&store).expect("complete");
    assert!(cached.is_sealed() && remote.is_read_right(&cached));

    // The file is extended.
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("permitted");
    OpenOptions::new()
        .append(true)
        .open(&path)
        .and_then(|mut file| file.write_all(b"!"))
        .expect("appended");
    assert!(!cached.is_sealed() && !cached.check().expect("verified"));
    remote.complete(&store).expect("complete");
    assert!(cached.is_sealed() && remote.is_read_right(&cached));
    assert_eq!(fs::metadata(&path).expect("found").len(), cached.length);

    fs::remove_file(&path).expect("removed");
    assert!(!cached.is_sealed());
    assert_eq!(cached.state(0), BlockState::Absent);
    remote.complete(&store).expect("complete");
    assert!(cached.is_sealed() && remote.is_read_right(&cached));
}

#[test]
fn blocks_with_extents_but_wrong_data_are_detected() {
    let dir = tempfile::tempdir().expect("a directory");
    let remote = Remote::new(3 * MIB);
    {
        let store = open(dir.path());
        let cached = remote.in_cache(&store);
        cached.take_outline(&remote.outline).expect("valid");
        cached.fill(0, remote.block(0)).expect("valid");
    }
    // A power failure may leave a block of zeroes, or half a block.
    let path = part(dir.path(), &remote);
    let file = OpenOptions::new()
        .write(true)
        .open(&path)
        .expect("permitted");
    file.write_all_at(&vec![0; MIB], MIB as u64)
        .expect("written");
    file.write_all_at(&remote.block(2)[..MIB / 2], 2 * MIB as u64)
        .expect("written");
    let store = open(dir.path());
    let cached = remote.in_cache(&store);
    assert_eq!(
        (cached.state(1), cached.state(2)),
        (BlockState::Unverified, BlockState::Absent)
    );
    assert!(cached.recheck(0).expect("verified") && !cached.recheck(1).expect("verified"));
    remote.complete(&store).expect("complete");
    assert!(remote.is_read_right(&cached));
}

#[test]
fn the_missing_outline_of_a_sealed_file_is_computed() {
    let dir = tempfile::tempdir().expect("a directory");
    let remote = Remote::new(2 * MIB + 1);
    for is_right in [true, false] {
        let path = {
            let store = open(dir.path());
            remote.complete(&store).expect("complete");
            store.path(remote.file).expect("found")
        };
        fs::remove_file(path.with_extension("out")).expect("found");
        if !is_right {
            flip(&path, 5);
        }
        let store = open(dir.path());
        let cached = remote.in_cache(&store);
        assert!(cached.outline().is_none());
        assert_eq!(cached.check().expect("verified"), is_right);
        assert_eq!(path.with_extension("out").exists(), is_right);
    }
}

#[test]
fn an_evicted_file_frees_its_disk_space_and_can_be_fetched_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let whole = Remote::new(2 * MIB);
    let lazy = Remote::new(3 * MIB);
    whole.complete(&store).expect("complete");
    let cached = lazy.in_cache(&store);
    cached.take_outline(&lazy.outline).expect("valid");
    cached.fill(0, lazy.block(0)).expect("valid");
    let used: Vec<(FileId, bool)> = store
        .usage()
        .expect("listed")
        .into_iter()
        .map(|(file, bytes)| (file, bytes >= MIB as u64))
        .collect();
    assert_eq!(used.len(), 2);
    assert!(used.contains(&(whole.file, true)) && used.contains(&(lazy.file, true)));
    for (remote, size) in [(&whole, 2 * MIB as u64), (&lazy, MIB as u64)] {
        let freed = store.evict(remote.file).expect("evicted");
        assert!((size..size + 64 * 1024).contains(&freed), "{freed}");
        assert_eq!(store.evict(remote.file).expect("evicted"), 0);
    }
    assert!(store.list().is_empty() && store.usage().expect("listed").is_empty());
    let directories = fs::read_dir(store.layout.files()).expect("listed");
    assert_eq!(directories.count(), 0, "their inodes are free too");
    assert_eq!(lazy.in_cache(&store).state(0), BlockState::Absent);
    assert!(whole.is_read_right(&whole.complete(&store).expect("complete again")));
}

#[test]
fn a_wrong_hash_or_length_is_refused_once_the_right_one_is_known() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let remote = Remote::new(2 * MIB);
    let mut other = remote.hash;
    other.0[31] ^= 1;
    assert!(remote.file.names(other));
    let length = remote.content.len() as u64;

    // A wrong hash or length before the first block must not affect later callers.
    let wrong = store
        .cached(remote.file, Some(other), length)
        .expect("not known to be wrong");
    assert!(wrong.take_outline(&remote.outline).is_err());
    let wrong = store
        .cached(remote.file, None, 5)
        .expect("not known to be wrong");
    assert!(wrong.fill(0, &remote.content[..5]).is_err());

    let cached = remote.in_cache(&store);
    cached.take_outline(&remote.outline).expect("valid");
    assert!(matches!(
        store.cached(remote.file, Some(other), length),
        Err(StoreError::ExistsDifferent { .. })
    ));
    assert!(matches!(
        store.cached(remote.file, None, 5),
        Err(StoreError::Mismatch(_))
    ));
    assert!(Arc::ptr_eq(
        &cached,
        &store.cached(remote.file, None, length).expect("the same")
    ));
}

#[test]
fn the_number_of_open_files_is_limited() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let all: Vec<(Remote, Arc<Cached>)> = (1..400)
        .map(|length| {
            let remote = Remote::new(length);
            let cached = remote.complete(&store).expect("complete");
            (remote, cached)
        })
        .collect();
    assert!(
        all.iter()
            .all(|(remote, cached)| remote.is_read_right(cached))
    );
    let open = fs::read_dir("/proc/self/fd").expect("listed").count();
    assert!(open < 350, "{open}");
}

/// Fetches a file with one fault, and again after a restart. Returns whether the fault was reached.
fn survives(remote: &Remote, fault: Fault) -> bool {
    let dir = tempfile::tempdir().expect("a directory");
    let hit = {
        let store = open(dir.path());
        *store.disk.faults.lock() = Faults::plan(fault);
        let brought = remote.complete(&store);
        let hit = store.disk.faults.lock().hit;
        if let Ok(cached) = brought {
            assert!(remote.is_read_right(&cached));
        } else if !store.disk.is_bad() {
            // Held blocks are right even without a restart.
            let cached = remote.in_cache(&store);
            for block in (0..3).filter(|block| cached.state(*block) == BlockState::Held) {
                let mut bytes = vec![0; remote.block(block).len()];
                cached.read_at(&mut bytes, block << 20).expect("held");
                assert_eq!(bytes, remote.block(block));
            }
        }
        hit
    };

    let store = open(dir.path());
    store.usage().expect("readable");
    let cached = remote.complete(&store).expect("no fault any more");
    let ([_, directory], _) = store.layout.of(remote.file);
    let entries = fs::read_dir(directory).expect("found").flatten();
    for path in entries.map(|entry| entry.path()) {
        assert_eq!(path.file_stem(), Some(remote.file.to_string().as_ref()));
    }
    assert!(cached.is_sealed() && remote.is_read_right(&cached));
    assert_eq!(store.list(), [(remote.file, remote.content.len() as u64)]);
    assert_eq!(
        fs::read_dir(dir.path().join("partial"))
            .expect("found")
            .count(),
        0
    );
    hit
}

#[test]
fn a_file_can_be_completed_after_a_crash_or_a_full_disk_at_any_step() {
    let remote = Remote::new(2 * MIB + 1);
    let crash = |step: &usize| survives(&remote, Fault::Crash { step: *step });
    // Directory, outline (create, write, move), open, size, 3 writes with a reservation between,
    // hash, seal, 2 directories, 2 moves. A move has 3 steps, and nothing is synced.
    assert_eq!((0..).take_while(crash).count(), 22);
    let refuse = |step: &usize| {
        survives(
            &remote,
            Fault::Refuse {
                step: *step,
                errno: libc::ENOSPC,
            },
        )
    };
    assert_eq!((0..).take_while(refuse).count(), 22);
}

/// Calls `act`, and returns the number of renames from one of these directories to any other.
fn renames_out_of(directories: &[PathBuf], act: impl FnOnce()) -> usize {
    let watcher = inotify::init(CreateFlags::NONBLOCK).expect("inotify");
    for directory in directories {
        fs::create_dir_all(directory).expect("created");
        inotify::add_watch(&watcher, directory, WatchFlags::MOVE).expect("watched");
    }
    act();

    // The two events of a rename have the same cookie.
    let mut unmatched = BTreeSet::new();
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(&watcher, &mut buffer);
    while let Ok(event) = events.next() {
        if event.events().contains(ReadFlags::MOVED_FROM) {
            unmatched.insert((event.wd(), event.cookie()));
        } else {
            unmatched.remove(&(event.wd(), event.cookie()));
        }
    }
    unmatched.len()
}

#[test]
fn a_cache_never_renames_between_directories() {
    let remote = Remote::new(2 * MIB + 1);
    let upload = |store: &Store| {
        store.begin(1, None).expect("disk space");
        store.write(1, 0, &remote.content).expect("disk space");
        let length = remote.content.len() as u64;
        store.commit(1, Expected::Anything, length).expect("valid");
    };
    let count_renames = |open: fn(&Path, NodeId) -> Result<Store, StoreError>| {
        let dir = tempfile::tempdir().expect("a directory");
        let store = open(dir.path(), NODE).expect("opened");
        let ([_, sealed], path) = store.layout.of(remote.file);
        let directories = [store.layout.staging(), store.layout.partial(), sealed];

        renames_out_of(&directories, || {
            remote.complete(&store).expect("fetched");
            flip(&path, 0);
            store.check(remote.file).expect_err("it is set aside");
            upload(&store);
            store.trash(remote.file).expect("deleted");
        })
    };

    assert_eq!(count_renames(Store::open), 7, "renames are detected");
    assert_eq!(count_renames(Store::open_cache), 0);
}

#[test]
fn a_deleted_file_leaves_no_empty_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(dir.path(), NODE).expect("opened");

    for _ in 0..2 {
        store.begin(1, None).expect("disk space");
        store.write(1, 0, b"text").expect("disk space");
        let stored = store.commit(1, Expected::Anything, 4).expect("valid");

        store.delete(stored.file).expect("deleted");
        let directories = fs::read_dir(store.layout.files()).expect("listed");
        assert_eq!(directories.count(), 0);
    }
}

#[test]
fn a_cache_works_on_a_filesystem_without_hard_links() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let (from, to) = (store.layout.part(1), store.layout.trash().join("moved"));
    fs::write(&from, "text").expect("written");
    *store.disk.faults.lock() = Faults::plan(Fault::Refuse {
        step: 0,
        errno: libc::EPERM,
    });

    store.disk.move_file(&from, &to).expect("renamed");

    assert_eq!(fs::read(to).expect("found"), b"text");
    assert!(!from.exists());
}

#[test]
fn a_new_link_leaves_a_file_sealed_and_a_write_through_it_does_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let remote = Remote::new(MIB + 1);
    let cached = remote.complete(&store).expect("complete");
    let link = |name: &str| {
        cached
            .place(|path| fs::hard_link(path, dir.path().join(name)))
            .expect("linked")
            .is_some()
    };
    assert!(link("a") && link("b"));
    assert!(cached.is_sealed());

    flip(&dir.path().join("a"), 9);
    assert!(!link("c"), "a modified file is not linked");
    assert!(!cached.check().expect("verified"));

    let cached = {
        store.evict(remote.file).expect("evicted");
        remote.complete(&store).expect("complete again")
    };
    let copied = cached.place(|path| {
        fs::copy(path, dir.path().join("copy"))?;
        flip(path, 3);
        Ok(())
    });
    assert_eq!(
        copied.expect("copied"),
        None,
        "the file was modified while it was copied"
    );
}

#[test]
fn changed_content_is_detected_later_and_changed_links_are_ignored() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let remote = Remote::new(MIB + 1);
    let cached = remote.in_cache(&store);
    cached.take_outline(&remote.outline).expect("valid");
    cached.fill(0, remote.block(0)).expect("valid");
    let in_part = cached.observe();
    cached.fill(1, remote.block(1)).expect("valid");
    store.seal(&cached).expect("complete");
    let sealed = cached.observe();
    assert!(!in_part.was_sealed() && sealed.was_sealed());

    let path = store.path(remote.file).expect("found");
    fs::hard_link(&path, dir.path().join("a")).expect("linked");
    fs::remove_file(dir.path().join("a")).expect("removed");
    assert!(
        ![in_part, sealed]
            .iter()
            .any(|observation| cached.was_changed_since(observation))
    );

    flip(&path, 9);
    assert!(cached.was_changed_since(&sealed), "before any other check");
    assert!(!cached.check().expect("verified"));
    let cached = remote.complete(&store).expect("repaired");
    assert!(
        [in_part, sealed]
            .iter()
            .all(|observation| cached.was_changed_since(observation)),
        "programs may have read the wrong content"
    );

    let again = cached.observe();
    assert!(again.was_sealed() && !cached.was_changed_since(&again));
    store.evict(remote.file).expect("evicted");
    assert!(cached.was_changed_since(&again));
}

/// Returns the store of a storage node on this machine that has the file.
fn lender(remote: &Remote) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(dir.path(), NodeId([2; 16])).expect("opened");
    store.begin(1, None).expect("begun");
    store.write(1, 0, &remote.content).expect("written");
    store
        .commit(1, Expected::Hash(remote.hash), remote.content.len() as u64)
        .expect("right");
    let path = store.path(remote.file).expect("found");
    (dir, path)
}

#[test]
fn a_borrowed_file_is_verified_and_read_in_place() {
    let remote = Remote::new(9 * MIB + 7);
    let ((lender, path), dir) = (lender(&remote), tempfile::tempdir().expect("a directory"));
    let store = open(dir.path());
    let cached = remote.in_cache(&store);
    assert!(!cached.borrow().expect("no lender"), "there are no lenders");

    store.borrow_from(&[lender.path().to_owned()]);
    assert!(cached.borrow().expect("found"));
    assert_eq!(
        cached.state(3),
        BlockState::Unverified,
        "it is not verified yet"
    );
    assert!(cached.outline().is_some(), "the lender has it");
    assert!(!cached.is_sealed() && store.borrowed(remote.file).is_none());

    let before = fs::metadata(&path).expect("found");
    let cached = remote.complete(&store).expect("valid");
    assert!(cached.is_sealed() && remote.is_read_right(&cached));
    assert!(store.borrowed(remote.file).is_some());
    let copied = cached
        .place(|from| fs::copy(from, dir.path().join("copy")).map(drop))
        .expect("read");
    assert!(copied.is_some());
    assert_eq!(
        (store.size_on_disk(remote.file), store.list()),
        (0, vec![]),
        "it takes no space in the cache"
    );

    let after = fs::metadata(&path).expect("found");
    let look = |found: &fs::Metadata| {
        (
            found.ino(),
            found.mtime(),
            found.ctime(),
            found.nlink(),
            found.mode(),
        )
    };
    assert_eq!(
        look(&before),
        look(&after),
        "the lender's file is unchanged"
    );

    store.evict(remote.file).expect("evicted");
    assert_eq!(fs::read(&path).expect("found"), remote.content);
}

#[test]
fn a_damaged_borrowed_file_is_replaced_by_a_copy_and_never_written() {
    let remote = Remote::new(9 * MIB);
    let ((lender, path), dir) = (lender(&remote), tempfile::tempdir().expect("a directory"));
    flip(&path, 5 * MIB as u64);
    let rotten = fs::read(&path).expect("found");
    let store = open(dir.path());
    store.borrow_from(&[lender.path().to_owned()]);
    let cached = remote.in_cache(&store);
    assert!(cached.borrow().expect("found"));
    assert!(cached.recheck(4).expect("read") && !cached.recheck(5).expect("read"));
    cached.fill(5, remote.block(5)).expect("valid");
    assert_eq!(
        (cached.state(5), cached.state(4)),
        (BlockState::Held, BlockState::Absent),
        "the cache starts a copy"
    );
    cached
        .read_at(&mut [0; 8], 4 * MIB as u64)
        .expect_err("a reader that saw block 4 as held gets no zeros");
    assert!(part(dir.path(), &remote).exists() && !cached.borrow().expect("found"));
    let cached = remote.complete(&store).expect("valid");
    assert!(cached.is_sealed() && remote.is_read_right(&cached));
    assert_eq!(
        fs::read(&path).expect("found"),
        rotten,
        "the lender's file is unchanged"
    );
}

#[test]
fn a_borrowed_file_is_listed_and_not_kept_open() {
    let remote = Remote::new(9 * MIB);
    let (lender, _) = lender(&remote);
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    store.borrow_from(&[lender.path().to_owned()]);
    assert!(remote.in_cache(&store).borrow().expect("found"));

    let cached = remote.complete(&store).expect("valid");
    let descriptor = std::sync::Arc::downgrade(&cached.file().expect("opened"));

    assert!(descriptor.upgrade().is_none(), "it is still open");
    assert_eq!(store.borrowed_files(), [remote.file]);
}

#[test]
fn a_changed_or_deleted_borrowed_file_is_detected() {
    let remote = Remote::new(9 * MIB);
    let ((lender, path), dir) = (lender(&remote), tempfile::tempdir().expect("a directory"));
    let store = open(dir.path());
    store.borrow_from(&[lender.path().to_owned()]);
    let cached = remote.in_cache(&store);
    assert!(cached.borrow().expect("found"));
    remote.complete(&store).expect("valid");
    let observation = cached.observe();
    assert!(observation.was_sealed() && !cached.was_changed_since(&observation));
    flip(&path, 5 * MIB as u64);
    assert!(cached.was_changed_since(&observation) && !cached.is_sealed());
    assert_eq!(cached.state(5), BlockState::Unverified);
    fs::remove_file(&path).expect("removed");
    assert!(!cached.is_sealed() && cached.state(5) == BlockState::Absent);
    let cached = remote.complete(&store).expect("complete");
    assert!(cached.is_sealed() && remote.is_read_right(&cached));
}
