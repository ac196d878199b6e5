//! Fetches files over real sockets into a real cache, from storage nodes that are honest,
//! unresponsive or send wrong data.

use std::ffi::CString;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::{fs, thread};

use content::{
    Ask, AskRange, Expected, FetchError, FetcherSettings, Fetching, NeededData, ReplicaAddress,
    Store, Wanted, hash_bytes,
};
use node::{Bind, Certificate, Clock, Endpoint, EndpointConfig, Frame, PeerClass, SendError};
use rustix::mount::{MountFlags, UnmountFlags};
use wire::limit::MIB;
use wire::{BootNonce, Duration, FileId, Message, NodeId, Role};
use worker::mount::fetcher::{FetcherHandle, FileCache};

const HONEST: u8 = 0;
const LYING: u8 = 1;
const SILENT: u8 = 2;
/// A storage node that supports only the original protocol.
const BARE: u8 = 3;
const BARE_AND_LYING: u8 = 4;
const END: u8 = 5;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A simulated storage node.
struct Storage {
    address: ReplicaAddress,
    behavior: Arc<AtomicU8>,
    blocks_asked: Arc<AtomicU64>,
    thread: Option<thread::JoinHandle<()>>,
    store: Arc<Store>,
}

impl Storage {
    fn start(dir: &Path, name: &str) -> Self {
        let store = Arc::new(Store::open(&dir.join(name), NodeId::random()).expect("a store"));
        let endpoint = format!("ipc://{}", dir.join(format!("{name}.ipc")).display());
        let bind = Bind {
            address: endpoint.clone(),
            class: PeerClass::Bulk,
        };
        let mut socket = Endpoint::open(EndpointConfig {
            binds: vec![bind],
            ..EndpointConfig::new(NodeId::random(), BootNonce::new(1, 1), Certificate::new())
        })
        .expect("a socket");
        let (behavior, blocks_asked) =
            (Arc::new(AtomicU8::new(HONEST)), Arc::new(AtomicU64::new(0)));
        let (its_behavior, its_store, count) =
            (behavior.clone(), store.clone(), blocks_asked.clone());
        let thread = thread::spawn(move || {
            let clock = Clock::new();
            while its_behavior.load(Ordering::Relaxed) != END {
                socket.wait(Some(clock.now() + Duration::from_millis(20)));
                let mut came = Vec::new();
                socket.drain(64, &mut |from, _, frames| came.push((from, frames)));
                for (from, frames) in came {
                    let Ok(Message::FileRequest(request, _)) = Message::decode(&frames[0]) else {
                        continue;
                    };
                    if request.length > 0 && request.part == 0 {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                    let behavior = its_behavior.load(Ordering::Relaxed);
                    let mut ask = Ask::of(&request);
                    if matches!(behavior, BARE | BARE_AND_LYING) {
                        ask.range = AskRange::Whole;
                    }
                    let mut answer = ask.answer(&its_store, NodeId([9; 16]));
                    match behavior {
                        SILENT => continue,
                        LYING | BARE_AND_LYING if answer.0.len() > 1 && !answer.0[1].is_empty() => {
                            let mut bytes = answer.0[1].to_vec();
                            bytes[0] ^= 1;
                            answer.0[1] = Frame::from(bytes);
                        }
                        _ => {}
                    }
                    // A fetcher may be dropped before it has the blocks that it reads ahead.
                    match socket.send(from, answer) {
                        Ok(()) | Err(SendError::Unreachable) => {}
                        Err(error) => panic!("cannot send an answer: {error}"),
                    }
                }
            }
        });
        let address = ReplicaAddress {
            endpoint,
            key: None,
            role: Role::Storage,
            class: PeerClass::Bulk,
            is_drained: false,
        };
        Self {
            address,
            behavior,
            blocks_asked,
            thread: Some(thread),
            store,
        }
    }

    fn put(&self, bytes: &[u8]) {
        let upload = u64::from_le_bytes(*hash_bytes(bytes).0.first_chunk().expect("32 bytes"));
        self.store
            .begin(upload, Some(bytes.len() as u64))
            .expect("disk space");
        self.store.write(upload, 0, bytes).expect("disk space");
        self.store
            .commit(upload, Expected::Anything, bytes.len() as u64)
            .expect("valid content");
    }

    fn set_behavior(&self, behavior: u8) {
        self.behavior.store(behavior, Ordering::Relaxed);
    }

    fn blocks_asked(&self) -> u64 {
        self.blocks_asked.load(Ordering::Relaxed)
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        self.set_behavior(END);
        let _ = self.thread.take().expect("it runs until here").join();
    }
}

struct Cache {
    store: Store,
    /// Files that may be evicted.
    idle: Mutex<Vec<FileId>>,
}

impl FileCache for Cache {
    fn store(&self) -> &Store {
        &self.store
    }

    fn update_size(&self, _: FileId) {}

    fn on_filled(&self, _: &Arc<content::Cached>, _: u64) -> Vec<(FileId, u64)> {
        Vec::new()
    }

    fn evictions(&self) -> u64 {
        0
    }

    fn space_ahead(&self) -> u64 {
        u64::MAX
    }

    fn overflow(&self) -> Option<String> {
        None
    }

    fn pin(&self, _: FileId) {}

    fn unpin(&self, _: FileId) {}

    fn make_space(&self, _: FileId) {
        let mut idle = self.idle.lock().expect("not poisoned");
        for file in idle.drain(..) {
            self.store.evict(file).expect("removed");
        }
    }

    fn if_unneeded(&self, _: FileId, cancel: &dyn Fn()) {
        cancel();
    }
}

struct Site {
    storages: Vec<Storage>,
    cache: Arc<Cache>,
    fetcher: FetcherHandle,
    // Declared last, so that all files in the directory are closed before it is deleted.
    dir: tempfile::TempDir,
}

fn a_site(storages: usize) -> Site {
    let dir = tempfile::tempdir().expect("a directory");
    let storages: Vec<Storage> = (0..storages)
        .map(|at| Storage::start(dir.path(), &format!("s{at}")))
        .collect();
    let cache = a_cache(dir.path());
    site_of(storages, cache, dir)
}

fn a_cache(dir: &Path) -> Arc<Cache> {
    let store = Store::open_cache(&dir.join("cache"), NodeId([1; 16])).expect("a store");
    Arc::new(Cache {
        store,
        idle: Mutex::default(),
    })
}

/// An in-memory file system, unmounted when dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: &Path, mebibytes: u32) -> Self {
        fs::create_dir(path).expect("created");
        let size = CString::new(format!("size={mebibytes}m")).expect("no NUL");
        let mounted = rustix::mount::mount(
            c"tmpfs",
            path,
            c"tmpfs",
            MountFlags::empty(),
            size.as_c_str(),
        );
        mounted.expect("root can mount");
        Self(path.to_owned())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // If it fails, a directory is left in /tmp.
        let _ = rustix::mount::unmount(&self.0, UnmountFlags::DETACH);
    }
}

fn site_of(storages: Vec<Storage>, cache: Arc<Cache>, dir: tempfile::TempDir) -> Site {
    let ourselves = content::LocalIdentity {
        node: NodeId([1; 16]),
        boot: BootNonce::new(1, 1),
        certificate: Certificate::new(),
        via: node::Via::default(),
    };
    let fetcher = FetcherHandle::start(&ourselves, cache.clone(), FetcherSettings::default());
    let fetcher = fetcher.expect("started");
    fetcher.set_replicas(
        storages
            .iter()
            .map(|storage| storage.address.clone())
            .collect(),
    );
    Site {
        storages,
        cache,
        fetcher,
        dir,
    }
}

fn bytes(length: usize, seed: u64) -> Vec<u8> {
    (0..length as u64)
        .map(|at| ((at + seed).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8)
        .collect()
}

impl Site {
    /// Creates a file of this length on every storage node.
    fn file(&self, length: usize) -> (Vec<u8>, Wanted) {
        let content = bytes(length, length as u64);
        self.storages
            .iter()
            .for_each(|storage| storage.put(&content));
        let hash = hash_bytes(&content);
        (
            content,
            Wanted {
                file: FileId::of(hash),
                hash: Some(hash),
                length: Some(length as u64),
            },
        )
    }

    fn read(&self, wanted: Wanted, offset: u64, length: usize) -> Result<Vec<u8>, FetchError> {
        let need = NeededData::Range {
            offset,
            length: length as u64,
        };
        let file_length = self.fetcher.fetch(wanted, need, TIMEOUT)?;
        let cached = self
            .cache
            .store
            .cached(wanted.file, wanted.hash, file_length)
            .expect("it exists");
        let mut bytes = vec![0; length];
        cached.read_at(&mut bytes, offset).expect("it is held");
        Ok(bytes)
    }
}

#[test]
fn files_of_any_size_are_fetched_completely_and_sealed() {
    let site = a_site(1);
    for length in [0, 1, MIB - 1, MIB, MIB + 1, 5 * MIB + 7] {
        let (content, wanted) = site.file(length);
        for wanted in [
            Wanted {
                hash: None,
                length: None,
                ..wanted
            },
            wanted,
        ] {
            assert_eq!(
                site.fetcher.fetch(wanted, NeededData::Whole, TIMEOUT),
                Ok(length as u64)
            );
        }
        let path = site
            .cache
            .store
            .path(wanted.file)
            .expect("it is in the store");
        assert!(fs::read(path).expect("it exists") == content, "{length}");
    }
}

#[test]
fn files_of_any_size_are_fetched_from_a_peer_that_knows_only_the_original_protocol() {
    let site = a_site(1);
    site.storages[0].set_behavior(BARE);
    for length in [0, 1, MIB, MIB + 1, 40 * MIB + 7] {
        let (content, wanted) = site.file(length);
        let by_id = Wanted {
            hash: None,
            length: None,
            ..wanted
        };
        assert_eq!(
            site.fetcher.fetch(by_id, NeededData::Whole, TIMEOUT),
            Ok(length as u64)
        );
        let path = site
            .cache
            .store
            .path(wanted.file)
            .expect("it is in the store");
        assert!(fs::read(path).expect("it exists") == content, "{length}");
    }
    let (content, wanted) = site.file(9 * MIB);
    assert!(site.read(wanted, 7 * MIB as u64, 9).expect("fetched") == content[7 * MIB..][..9]);
    assert_eq!(
        site.storages[0].blocks_asked(),
        0,
        "the first response has all blocks"
    );
}

#[test]
fn no_block_of_a_bare_response_is_used_if_any_is_wrong() {
    let site = a_site(1);
    for length in [9, 3 * MIB] {
        site.storages[0].set_behavior(BARE_AND_LYING);
        let (_, wanted) = site.file(length);
        let failed = site.read(wanted, length as u64 - 1, 1);
        assert!(
            matches!(failed, Err(FetchError::Wrong { .. })),
            "{failed:?}"
        );
        site.storages[0].set_behavior(BARE);
        assert_eq!(
            site.fetcher.fetch(wanted, NeededData::Whole, TIMEOUT),
            Ok(length as u64)
        );
    }
}

#[test]
fn a_read_fetches_only_its_block_and_keeps_it_in_memory() {
    let site = a_site(1);
    let (content, wanted) = site.file(40 * MIB);
    for block in [30, 3, 17] {
        let (tx, rx) = mpsc::channel();
        let offset = (block * MIB + 77) as u64;
        site.fetcher.request(
            wanted,
            NeededData::Range { offset, length: 5 },
            TIMEOUT,
            move |answer| {
                let block = answer
                    .expect("storage has it")
                    .recent_block
                    .expect("it was just fetched");
                tx.send(block.covers(offset, 5).expect("it has the range").to_vec())
                    .expect("the test waits");
            },
        );
        let got = rx.recv_timeout(TIMEOUT).expect("answered");
        assert_eq!(got, content[offset as usize..offset as usize + 5]);
        // Later reads find the block in memory too, until a reader frees it.
        let block = site
            .fetcher
            .recent_block(wanted.file, offset + 5)
            .expect("it is recent");
        assert_eq!(
            block.covers(offset + 5, 5),
            Some(&content[offset as usize + 5..offset as usize + 10])
        );
        site.fetcher.free_block(&block);
        assert!(site.fetcher.recent_block(wanted.file, offset + 5).is_none());
    }
    assert_eq!(site.storages[0].blocks_asked(), 3);
    assert_eq!(site.fetcher.bytes_fetched(), 3 * MIB as u64);
}

#[test]
fn wrong_data_and_unresponsive_nodes_are_skipped() {
    let site = a_site(2);
    let (content, wanted) = site.file(3 * MIB + 1);
    site.storages[0].set_behavior(LYING);
    assert!(
        site.read(wanted, MIB as u64, MIB)
            .expect("the other node has it")
            == content[MIB..2 * MIB]
    );
    let (content, wanted) = site.file(2 * MIB + 1);
    site.storages[0].set_behavior(HONEST);
    site.storages[1].set_behavior(SILENT);
    site.fetcher.set_replicas(vec![
        site.storages[1].address.clone(),
        site.storages[0].address.clone(),
    ]);
    assert!(
        site.read(wanted, 2 * MIB as u64, 1)
            .expect("the other node has it")
            == content[2 * MIB..]
    );
}

#[test]
fn a_read_fails_if_all_nodes_send_wrong_data_or_none_has_the_file() {
    let site = a_site(1);
    let (_, wanted) = site.file(2 * MIB);
    site.storages[0].set_behavior(LYING);
    let need = NeededData::Range {
        offset: 0,
        length: 9,
    };
    let failed = site
        .fetcher
        .fetch(wanted, need, TIMEOUT)
        .expect_err("every byte of it is wrong");
    let FetchError::Wrong { replicas, .. } = &failed else {
        panic!("{failed:?}")
    };
    assert_eq!(replicas, &[site.storages[0].address.endpoint.clone()]);
    let hash = hash_bytes(b"nobody has it");
    let unknown = Wanted {
        file: FileId::of(hash),
        hash: Some(hash),
        length: None,
    };
    let other = a_site(1);
    let failed = other.fetcher.fetch(unknown, NeededData::Length, TIMEOUT);
    assert!(
        matches!(failed, Err(FetchError::FileUnknown(_))),
        "{failed:?}"
    );
}

#[test]
fn a_damaged_file_fails_immediately_until_it_is_repaired_and_delays_no_others() {
    let site = a_site(1);
    let clock = Clock::new();
    let (content, rotten) = site.file(3 * MIB);
    let path = site.storages[0]
        .store
        .path(rotten.file)
        .expect("it is stored");
    let write = |byte| {
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("we own it");
        let file = fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .expect("it exists");
        file.write_all_at(&[byte], MIB as u64).expect("written");
    };
    write(content[MIB] ^ 1);
    let good: Vec<Wanted> = (1..100).map(|length| site.file(length).1).collect();
    site.fetcher.want(rotten, Fetching::Whole);
    let started = clock.now();
    let failed = site.fetcher.fetch(rotten, NeededData::Whole, TIMEOUT);
    assert!(
        matches!(failed, Err(FetchError::Wrong { .. })),
        "{failed:?}"
    );
    for wanted in good {
        assert_eq!(
            site.fetcher.fetch(wanted, NeededData::Whole, TIMEOUT),
            Ok(wanted.length.expect("it is told"))
        );
    }
    assert!(
        clock.now().since(started) < Duration::from_secs(10),
        "a request waited for the damaged file"
    );
    assert!(site.read(rotten, 0, MIB).expect("that block is right") == content[..MIB]);
    assert!(
        site.storages[0].blocks_asked() <= 99 + 4,
        "correct blocks are not fetched again"
    );
    write(content[MIB]);
    assert_eq!(
        site.fetcher.fetch(rotten, NeededData::Whole, TIMEOUT),
        Ok(3 * MIB as u64)
    );
}

#[test]
fn blocks_fetched_before_a_restart_are_verified_and_not_fetched_again() {
    let site = a_site(1);
    let (content, wanted) = site.file(9 * MIB);
    // These blocks are too far apart for read-ahead, whose requests would be counted below.
    for block in [8, 0, 4] {
        site.read(wanted, (block * MIB) as u64, 1).expect("fetched");
    }
    assert_eq!(site.storages[0].blocks_asked(), 3);

    let Site {
        storages,
        cache,
        fetcher,
        dir,
    } = site;
    drop(fetcher);
    // The threads release the cache when they end.
    while Arc::strong_count(&cache) > 1 {
        thread::yield_now();
    }
    drop(cache);
    let part = dir
        .path()
        .join(format!("cache/partial/{}.part", wanted.file));
    // One bit is flipped meanwhile.
    let file = fs::OpenOptions::new()
        .write(true)
        .open(part)
        .expect("it exists");
    file.write_all_at(&[content[4 * MIB] ^ 1], 4 * MIB as u64)
        .expect("written");
    let cache = a_cache(dir.path());
    let site = site_of(storages, cache, dir);
    for (block, asked) in [(0, 3), (8, 3), (4, 4)] {
        assert!(
            site.read(wanted, (block * MIB) as u64, MIB)
                .expect("fetched")
                == content[block * MIB..][..MIB]
        );
        assert_eq!(site.storages[0].blocks_asked(), asked, "block {block}");
    }
}

#[test]
fn a_file_removed_while_it_is_read_is_fetched_again() {
    let site = a_site(1);
    let (content, wanted) = site.file(3 * MIB);
    assert!(site.read(wanted, 0, 9).expect("fetched") == content[..9]);
    site.cache.store.evict(wanted.file).expect("removed");
    assert!(site.read(wanted, 0, 9).expect("fetched") == content[..9]);
    assert_eq!(site.storages[0].blocks_asked(), 2);
}

#[test]
fn a_full_disk_evicts_files_once_and_then_reports_an_error() {
    xtask::needs!(Root);
    let dir = tempfile::tempdir().expect("a directory");
    let _disk = SmallDisk::mount(&dir.path().join("disk"), 8);
    let storages = vec![Storage::start(dir.path(), "s0")];
    let cache = a_cache(&dir.path().join("disk"));
    let site = site_of(storages, cache, dir);
    let (_, idle) = site.file(4 * MIB);
    let (content, wanted) = site.file(6 * MIB);
    let (_, too_large) = site.file(9 * MIB);
    assert_eq!(
        site.fetcher.fetch(idle, NeededData::Whole, TIMEOUT),
        Ok(4 * MIB as u64)
    );
    site.cache
        .idle
        .lock()
        .expect("not poisoned")
        .push(idle.file);
    assert_eq!(
        site.fetcher.fetch(wanted, NeededData::Whole, TIMEOUT),
        Ok(6 * MIB as u64)
    );
    assert!(site.read(wanted, 0, 6 * MIB).expect("it is cached") == content);
    assert!(!site.cache.store.have(idle.file));
    let failed = site
        .fetcher
        .fetch(too_large, NeededData::Whole, TIMEOUT)
        .expect_err("there is no room");
    assert!(
        failed.to_string().ends_with("no space left on the disk"),
        "{failed}"
    );
    assert!(site.read(wanted, 0, 6 * MIB).expect("it is here still") == content);
}

#[test]
fn files_are_fetched_in_the_background() {
    let site = a_site(1);
    let (_, wanted) = site.file(20 * MIB);
    site.fetcher.want(wanted, Fetching::Whole);
    assert_eq!(
        site.fetcher.fetch(wanted, NeededData::Whole, TIMEOUT),
        Ok(20 * MIB as u64)
    );
    assert_eq!(site.storages[0].blocks_asked(), 20);
}

#[test]
fn a_stuck_thread_leaves_heartbeats_unanswered() {
    let site = a_site(1);
    let (_, wanted) = site.file(9);
    assert_eq!(site.fetcher.send_heartbeat(), 0);
    let (free, waits) = mpsc::channel::<()>();
    let (stuck, is_stuck) = mpsc::channel();
    site.fetcher
        .request(wanted, NeededData::Length, TIMEOUT, move |_| {
            stuck.send(()).expect("the test waits");
            // An error means that the test has failed already.
            let _ = waits.recv();
        });
    is_stuck.recv_timeout(TIMEOUT).expect("answered");
    site.fetcher.send_heartbeat();
    let missed = site.fetcher.send_heartbeat();
    assert_eq!(site.fetcher.send_heartbeat(), missed + 1);
    free.send(()).expect("the thread waits");
    site.fetcher
        .fetch(wanted, NeededData::Length, TIMEOUT)
        .expect("the thread continues");
    assert_eq!(site.fetcher.send_heartbeat(), 0);
}
