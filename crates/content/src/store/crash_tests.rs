//! Tests with a crash or disk error before every step of a commit: afterwards a file is absent or
//! complete, and all acknowledged files exist.

use std::path::Path;

use proptest::prelude::*;
use wire::{FileId, NodeId};

use super::disk::faults::{Fault, Faults};
use super::{Commit, CommittedFile, Expected, Store, StoreError};
use crate::hash_bytes;

const NODE: NodeId = NodeId([1; 16]);

fn open(dir: &Path) -> Store {
    Store::open(dir, NODE).expect("reopened after a crash")
}

/// Stores `content` in pieces of `piece` bytes.
fn put(
    store: &Store,
    upload: u64,
    content: &[u8],
    piece: usize,
) -> Result<CommittedFile, StoreError> {
    store.begin(upload, Some(content.len() as u64))?;
    for (number, bytes) in content.chunks(piece).enumerate() {
        store.write(upload, (number * piece) as u64, bytes)?;
    }
    store.commit(
        upload,
        Expected::Hash(hash_bytes(content)),
        content.len() as u64,
    )
}

/// Stores all `contents` with one commit, in uploads numbered from `upload`.
fn put_each(
    store: &Store,
    upload: u64,
    contents: &[Vec<u8>],
) -> Vec<Result<CommittedFile, StoreError>> {
    let mut commits = Vec::new();
    for (upload, content) in (upload..).zip(contents) {
        let length = content.len() as u64;
        // If this fails the upload is unknown at the commit.
        let _ = store
            .begin(upload, Some(length))
            .and_then(|_| store.write(upload, 0, content));
        commits.push(Commit {
            upload,
            expected: Expected::Hash(hash_bytes(content)),
            length,
        });
    }
    store.commit_each(&commits)
}

fn is_whole(store: &Store, content: &[u8]) -> bool {
    let file = FileId::of(hash_bytes(content));
    match store.path(file) {
        Ok(path) => {
            assert_eq!(
                std::fs::read(path).expect("found"),
                content,
                "a visible file is complete"
            );
            assert_eq!(store.stat(file).expect("found").hash, hash_bytes(content));
            true
        }
        Err(StoreError::FileUnknown(_)) => false,
        Err(error) => panic!("{error}"),
    }
}

fn staging_is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir.join("staging"))
        .expect("found")
        .next()
        .is_none()
}

/// Stores a file with one fault, then restarts. Returns whether the fault was reached.
fn survives(content: &[u8], piece: usize, fault: Fault) -> bool {
    let dir = tempfile::tempdir().expect("a directory");
    let before = b"acknowledged before".as_slice();
    let (hit, result, bad) = {
        let store = open(dir.path());
        put(&store, 1, before, 64).expect("no fault yet");
        *store.disk.faults.lock() = Faults::plan(fault);
        let result = put(&store, 2, content, piece);
        if store.disk.is_bad() {
            assert!(
                matches!(store.begin(3, None), Err(StoreError::Bad)),
                "a bad store accepts no uploads"
            );
            assert!(
                matches!(
                    store.stat(FileId::of(hash_bytes(before))),
                    Err(StoreError::Bad)
                ),
                "a bad store returns no files"
            );
        }
        let hit = store.disk.faults.lock().hit;
        (hit, result, store.disk.is_bad())
    };

    let store = open(dir.path());
    assert!(!store.disk.is_bad(), "a restart clears the error");
    assert!(staging_is_empty(dir.path()));
    assert!(is_whole(&store, before), "an acknowledged file is missing");
    let there = is_whole(&store, content);
    assert!(there || result.is_err(), "an acknowledged file is missing");
    assert!(
        !bad || result.is_err(),
        "a failed fsync is never acknowledged"
    );

    let again = put(&store, 4, content, piece).expect("no fault any more");
    assert_eq!(again.already_there, there);
    assert!(is_whole(&store, content));
    hit
}

#[test]
fn a_crash_before_any_step_leaves_a_file_absent_or_complete() {
    let steps = (0..)
        .take_while(|step| survives(b"some bytes to keep", 7, Fault::Crash { step: *step }))
        .count();
    // Create, reserve, 3 writes, hash, seal, sync, 2 directories with 2 syncs, rename, sync.
    assert_eq!(steps, 14);
}

#[test]
fn a_full_disk_at_any_step_leaves_no_partial_file() {
    let refuse = |step: &usize| {
        survives(
            b"some bytes to keep",
            7,
            Fault::Refuse {
                step: *step,
                errno: libc::ENOSPC,
            },
        )
    };
    assert_eq!((0..).take_while(refuse).count(), 14);
}

/// Stores several files with one commit and one fault, then restarts. Returns whether the fault was
/// reached.
fn survive_together(contents: &[Vec<u8>], fault: Fault) -> bool {
    let dir = tempfile::tempdir().expect("a directory");
    let (hit, answers, bad) = {
        let store = open(dir.path());
        *store.disk.faults.lock() = Faults::plan(fault);
        let answers = put_each(&store, 1, contents);
        for content in contents {
            let file = FileId::of(hash_bytes(content));
            let is_acknowledged = answers
                .iter()
                .flatten()
                .any(|committed| committed.file == file);
            assert_eq!(
                store.have(file),
                is_acknowledged,
                "only durable files are visible"
            );
        }
        let hit = store.disk.faults.lock().hit;
        (hit, answers, store.disk.is_bad())
    };

    let store = open(dir.path());
    assert!(staging_is_empty(dir.path()));
    for (content, answer) in contents.iter().zip(&answers) {
        assert!(
            is_whole(&store, content) || answer.is_err(),
            "an acknowledged file is missing"
        );
        assert!(
            !bad || answer.is_err(),
            "a failed sync is never acknowledged"
        );
    }

    for answer in put_each(&store, 9, contents) {
        answer.expect("no fault any more");
    }
    assert!(contents.iter().all(|content| is_whole(&store, content)));
    hit
}

fn some_contents() -> [Vec<u8>; 4] {
    [
        b"one".to_vec(),
        Vec::new(),
        b"three".to_vec(),
        b"one".to_vec(),
    ]
}

#[test]
fn a_crash_before_any_step_of_a_batch_commit_loses_no_acknowledged_file() {
    let steps = (0..)
        .take_while(|step| survive_together(&some_contents(), Fault::Crash { step: *step }))
        .count();
    // Create and reserve 4, 3 writes, hash, seal and sync 4, 6 directories and 3 renames, 7 syncs
    // of directories, the duplicate upload is deleted.
    assert_eq!(steps, 4 * 2 + 3 + 4 * 3 + 6 + 3 + 7 + 1);
}

#[test]
fn a_disk_error_at_any_step_of_a_batch_commit_fails_the_affected_files() {
    for errno in [libc::ENOSPC, libc::EIO] {
        let refuse =
            |step: &usize| survive_together(&some_contents(), Fault::Refuse { step: *step, errno });
        assert_eq!((0..).take_while(refuse).count(), 40);
    }
}

#[test]
fn each_upload_of_a_batch_commit_gets_its_own_result() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let here = put(&store, 1, b"here", 64).expect("stored");
    let contents = [b"new".to_vec(), b"here".to_vec(), b"new".to_vec()];
    for (upload, content) in (2..).zip(&contents) {
        store.begin(upload, None).expect("begun");
        store.write(upload, 0, content).expect("written");
    }

    let commit = |upload, content: &[u8]| {
        let expected = Expected::Hash(hash_bytes(content));
        let length = content.len() as u64;
        Commit {
            upload,
            expected,
            length,
        }
    };
    let commits = [
        commit(2, b"new"),
        commit(3, b"here"),
        commit(4, b"new"),
        commit(2, b"new"),
        commit(5, b"no"),
        commit(6, b""),
    ];
    store.begin(5, None).expect("begun");
    let answers = store.commit_each(&commits);

    let [
        Ok(new),
        Ok(known),
        Ok(twin),
        Err(again),
        Err(wrong),
        Err(unknown),
    ] = &answers[..]
    else {
        panic!("{answers:?}")
    };
    assert_eq!(
        (new.file, new.already_there),
        (FileId::of(hash_bytes(b"new")), false)
    );
    assert_eq!(
        *known,
        CommittedFile {
            already_there: true,
            ..here
        }
    );
    assert_eq!(
        *twin,
        CommittedFile {
            already_there: true,
            ..*new
        }
    );
    assert!(
        matches!(again, StoreError::UploadUnknown(2)),
        "it is in the same commit twice"
    );
    assert!(
        matches!(wrong, StoreError::Mismatch(_)) && matches!(unknown, StoreError::UploadUnknown(6))
    );
    assert_eq!(store.list().len(), 2);
    assert!(staging_is_empty(dir.path()));
}

#[test]
fn a_full_disk_is_reported_and_the_reserved_space_is_released() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let fault = Fault::Refuse {
        step: 1,
        errno: libc::ENOSPC,
    };
    *store.disk.faults.lock() = Faults::plan(fault);
    assert!(matches!(
        store.begin(1, Some(10)),
        Err(StoreError::DiskFull)
    ));
    assert!(staging_is_empty(dir.path()));
    assert_eq!(store.begin(1, Some(10)).expect("there is room again"), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn any_content_survives_any_fault(
        content in proptest::collection::vec(any::<u8>(), 0..5_000),
        piece in 1_000usize..6_000,
        step in 0usize..20,
        errno in prop_oneof![Just(0), Just(libc::EIO), Just(libc::ENOSPC)],
    ) {
        let fault = if errno == 0 { Fault::Crash { step } } else { Fault::Refuse { step, errno } };
        survives(&content, piece, fault);
    }
}
