//! Tests of a store without crashes.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};

use wire::limit::MIB;

use super::*;
use crate::hash_bytes;

const NODE: NodeId = NodeId([1; 16]);

fn a_store() -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(dir.path(), NODE).expect("created");
    (dir, store)
}

fn put(store: &Store, content: &[u8]) -> Result<CommittedFile, StoreError> {
    let upload = 7;
    assert_eq!(store.begin(upload, Some(content.len() as u64))?, 0);
    for (number, block) in content.chunks(MIB).enumerate() {
        store.write(upload, (number * MIB) as u64, block)?;
    }
    store.commit(
        upload,
        Expected::Hash(hash_bytes(content)),
        content.len() as u64,
    )
}

fn bytes(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at * 31 % 251) as u8).collect()
}

#[test]
fn files_of_all_sizes_around_a_block_are_stored() {
    let (_dir, store) = a_store();
    for length in [0, 1, MIB - 1, MIB, MIB + 1] {
        let content = bytes(length);
        let committed = put(&store, &content).expect("stored");
        assert_eq!(committed.file, FileId::of(hash_bytes(&content)));
        assert_eq!(
            (committed.length, committed.already_there),
            (length as u64, false)
        );
        assert_eq!(
            &store.map(committed.file).expect("mapped")[..],
            &content[..]
        );
        assert_eq!(
            store.stat(committed.file).expect("found"),
            Stat {
                length: length as u64,
                hash: hash_bytes(&content)
            }
        );
    }
    assert_eq!(store.list().len(), 5);
}

#[test]
fn a_stored_file_is_read_only_at_the_path_of_its_id() {
    let (dir, store) = a_store();
    let file = put(&store, b"abc").expect("stored").file;
    let name = file.to_string();
    let path = dir
        .path()
        .join("files")
        .join(&name[0..2])
        .join(&name[2..4])
        .join(format!("{name}.dat"));
    assert_eq!(store.path(file).expect("found"), path);
    assert_eq!(
        fs::metadata(path).expect("found").permissions().mode() & 0o7777,
        0o444
    );
}

#[test]
fn storing_the_same_content_again_succeeds() {
    let (_dir, store) = a_store();
    assert!(!put(&store, b"abc").expect("stored").already_there);
    assert!(put(&store, b"abc").expect("stored").already_there);
    // The first response was lost, and the upload no longer exists.
    let again = store
        .commit(99, Expected::Hash(hash_bytes(b"abc")), 3)
        .expect("found");
    assert!(again.already_there);
}

#[test]
fn unexpected_content_is_refused_and_deleted() {
    let (dir, store) = a_store();
    store.begin(1, Some(3)).expect("begun");
    store.write(1, 0, b"abc").expect("written");
    assert!(matches!(
        store.commit(1, Expected::Hash(hash_bytes(b"abd")), 3),
        Err(StoreError::Mismatch(_))
    ));
    assert!(matches!(
        store.write(1, 0, b"abc"),
        Err(StoreError::UploadUnknown(1))
    ));

    store.begin(2, Some(3)).expect("begun");
    assert!(matches!(
        store.write(2, 0, b"abcd"),
        Err(StoreError::Mismatch(_))
    ));

    store.begin(3, None).expect("begun");
    store.write(3, 0, b"ab").expect("written");
    assert!(matches!(
        store.commit(3, Expected::Id(FileId::of(hash_bytes(b"abc"))), 3),
        Err(StoreError::Mismatch(_))
    ));

    assert!(store.list().is_empty());
    assert_eq!(
        fs::read_dir(dir.path().join("staging"))
            .expect("found")
            .count(),
        0
    );
}

#[test]
fn content_with_the_id_of_another_file_is_refused() {
    let (_dir, store) = a_store();
    let (here, path) = {
        let file = put(&store, b"abc").expect("stored").file;
        (file, store.path(file).expect("found"))
    };
    // An attacker would need 2^61 hashes to create this: the same 122 bits, but another full hash.
    let mut other = hash_bytes(b"abc");
    other.0[31] ^= 1;
    assert!(here.names(other));
    assert!(matches!(
        store.commit(5, Expected::Hash(other), 3),
        Err(StoreError::ExistsDifferent { .. })
    ));
    assert_eq!(fs::read(path).expect("found"), b"abc");
}

#[test]
fn an_upload_tolerates_repetitions_overlaps_and_gaps() {
    let (_dir, store) = a_store();
    assert_eq!(store.begin(1, None).expect("begun"), 0);
    assert_eq!(store.write(1, 0, b"abc").expect("written"), 3);
    assert_eq!(store.write(1, 0, b"abc").expect("a repetition"), 3);
    assert_eq!(store.write(1, 5, b"fgh").expect("a gap"), 3);
    assert_eq!(store.begin(1, None).expect("begun again"), 3);
    assert_eq!(store.write(1, 1, b"bcde").expect("an overlap"), 5);
    assert_eq!(store.write(1, u64::MAX, b"x").expect("far away"), 5);
    let committed = store.commit(1, Expected::Anything, 5).expect("stored");
    assert_eq!(&store.map(committed.file).expect("mapped")[..], b"abcde");
}

#[test]
fn a_reopened_store_has_its_files_and_no_unfinished_uploads() {
    let (dir, store) = a_store();
    let file = put(&store, b"abc").expect("stored").file;
    store.begin(8, Some(100)).expect("begun");
    store.write(8, 0, b"half").expect("written");
    drop(store);
    let store = Store::open(dir.path(), NODE).expect("reopened");
    assert_eq!(store.list(), [(file, 3)]);
    assert!(matches!(
        store.write(8, 4, b"more"),
        Err(StoreError::UploadUnknown(8))
    ));
    assert_eq!(
        fs::read_dir(dir.path().join("staging"))
            .expect("found")
            .count(),
        0
    );
}

#[test]
fn a_store_belongs_to_one_node_one_format_and_one_process() {
    let (dir, store) = a_store();
    assert!(
        matches!(
            Store::open(dir.path(), NODE),
            Err(StoreError::Unusable { .. })
        ),
        "the store is open already"
    );
    drop(store);
    assert!(matches!(
        Store::open(dir.path(), NodeId([2; 16])),
        Err(StoreError::Unusable { .. })
    ));
    fs::write(dir.path().join("VERSION"), "2\n").expect("written");
    assert!(matches!(
        Store::open(dir.path(), NODE),
        Err(StoreError::Unusable { .. })
    ));
}

#[test]
fn a_damaged_file_is_set_aside_when_its_hash_is_computed() {
    let (_dir, store) = a_store();
    let file = put(&store, b"abc").expect("stored").file;
    let path = store.path(file).expect("found");
    fs::remove_file(&path).expect("removed");
    fs::write(&path, b"abd").expect("damaged, and the attribute is gone");
    assert!(matches!(store.stat(file), Err(StoreError::FileUnknown(_))));
    assert!(!store.have(file));
    assert_eq!(store.damaged(file).expect("set aside").1, 3);
    assert!(!put(&store, b"abc").expect("stored again").already_there);
}

#[test]
fn a_missing_or_wrong_outline_is_computed_again() {
    let (dir, store) = a_store();
    let content = bytes(2 * MIB + 9);
    let file = put(&store, &content).expect("stored").file;
    let path = store.path(file).expect("found").with_extension("out");
    let kept = fs::read(&path).expect("found");
    assert_eq!(kept.len(), 96);
    let outline = store.outline(file).expect("found");
    assert_eq!(
        (outline.encode(), outline.root()),
        (kept.clone(), Some(hash_bytes(&content)))
    );

    for wrong in [None, Some(b"torn".to_vec()), Some(vec![7; 96])] {
        fs::remove_file(&path).expect("found");
        if let Some(wrong) = wrong {
            fs::write(&path, wrong).expect("written");
        }
        assert_eq!(store.outline(file).expect("computed"), outline);
        assert_eq!(fs::read(&path).expect("stored"), kept);
    }

    drop(store);
    fs::remove_file(path.with_extension("dat")).expect("found");
    let store = Store::open(dir.path(), NODE).expect("reopened");
    assert!(!path.exists(), "an outline without a file is deleted");
    assert!(matches!(
        store.outline(file),
        Err(StoreError::FileUnknown(_))
    ));

    let small = put(&store, b"abc").expect("stored").file;
    assert_eq!(
        store.outline(small).expect("found").root(),
        Some(hash_bytes(b"abc"))
    );
    assert!(
        !store
            .path(small)
            .expect("found")
            .with_extension("out")
            .exists()
    );
}

#[test]
fn no_outline_is_computed_for_a_damaged_file() {
    let (_dir, store) = a_store();
    let file = put(&store, &bytes(MIB + 1)).expect("stored").file;
    let path = store.path(file).expect("found");
    fs::remove_file(path.with_extension("out")).expect("found");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("permitted");
    fs::OpenOptions::new()
        .write(true)
        .open(&path)
        .and_then(|to| to.write_all_at(b"x", 77))
        .expect("damaged");
    assert!(matches!(
        store.outline(file),
        Err(StoreError::FileUnknown(_))
    ));
    assert!(!store.have(file));
}

#[test]
fn a_check_detects_a_missing_file() {
    let (_dir, store) = a_store();
    let file = put(&store, b"abc").expect("stored").file;
    let path = store.path(file).expect("found");
    fs::remove_file(&path).expect("removed");
    assert!(matches!(store.check(file), Err(StoreError::FileUnknown(_))));
    assert!(!put(&store, b"abc").expect("stored again").already_there);
}

/// Changes one byte of a file.
fn flip(path: &std::path::Path, at: u64) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).expect("permitted");
    let file = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .expect("found");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("read");
    file.write_all_at(&[byte[0] ^ 1], at).expect("written");
}

fn forget_hash(path: &std::path::Path) {
    // Only root may change the attributes of a read-only file.
    let before = fs::metadata(path).expect("found").permissions();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("permitted");
    let _ = rustix::fs::removexattr(path, "user.zg.blake3");
    fs::set_permissions(path, before).expect("permitted");
}

#[test]
fn a_modified_file_is_unchecked_until_it_is_verified() {
    let (_dir, store) = a_store();
    let content = bytes(2 * MIB);
    let hash = hash_bytes(&content);
    let file = put(&store, &content).expect("stored").file;
    let path = store.path(file).expect("found");
    let stat = Stat {
        length: content.len() as u64,
        hash,
    };
    let is_unchecked = || {
        !store.looks_sealed(file)
            && matches!(store.sealed(file), Err(StoreError::Unchecked(unchecked)) if unchecked == file)
    };
    assert_eq!(store.sealed(file).expect("unmodified"), stat);

    flip(&path, 5);
    assert!(is_unchecked());
    let again = store.commit(99, Expected::Hash(hash), stat.length);
    assert!(matches!(again, Err(StoreError::Unchecked(_))), "{again:?}");

    flip(&path, 5);
    assert!(
        is_unchecked(),
        "the content is right again, but not verified"
    );
    assert_eq!(store.check(file).expect("verified"), stat);
    assert_eq!(store.sealed(file).expect("verified"), stat);
    assert_eq!(
        fs::metadata(&path).expect("found").permissions().mode() & 0o777,
        0o444
    );

    flip(&path, 5);
    assert!(matches!(store.check(file), Err(StoreError::FileUnknown(_))));
    assert!(matches!(
        store.sealed(file),
        Err(StoreError::FileUnknown(_))
    ));
    assert_eq!(store.damaged(file).expect("set aside").1, stat.length);

    // A shortened file must not be sent from a mapping: reading beyond its end would kill the
    // process.
    put(&store, &content).expect("stored again");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("permitted");
    fs::OpenOptions::new()
        .write(true)
        .open(&path)
        .and_then(|to| to.set_len(9))
        .expect("cut");
    assert!(is_unchecked());
}

#[test]
fn a_new_upload_replaces_a_modified_file() {
    let (dir, store) = a_store();
    let content = bytes(MIB + 1);
    let file = put(&store, &content).expect("stored").file;
    assert_eq!(&store.map(file).expect("mapped")[..], &content[..]);
    flip(&store.path(file).expect("found"), 7);
    assert!(!put(&store, &content).expect("stored again").already_there);
    assert_eq!(
        &store.map(file).expect("mapped")[..],
        &content[..],
        "the old mapping is not used any more"
    );
    assert_eq!(
        store.sealed(file).expect("valid").hash,
        hash_bytes(&content)
    );
    assert!(put(&store, &content).expect("found").already_there);
    assert_eq!(
        fs::read_dir(dir.path().join("staging"))
            .expect("found")
            .count(),
        0
    );
}

#[test]
fn without_user_attributes_a_file_is_read_at_most_once() {
    let (dir, store) = a_store();
    let content = bytes(2 * MIB + 9);
    let file = put(&store, &content).expect("stored").file;
    let small = put(&store, b"abc").expect("stored").file;
    let path = store.path(file).expect("found");

    drop(store);
    forget_hash(&path);
    let store = Store::open(dir.path(), NODE).expect("reopened");
    forget_hash(&store.path(small).expect("found"));
    assert_eq!(
        store.sealed(small).expect("verified").hash,
        hash_bytes(b"abc")
    );
    let stat = Stat {
        length: content.len() as u64,
        hash: hash_bytes(&content),
    };
    assert_eq!(store.sealed(file).expect("known from the outline"), stat);

    drop(store);
    fs::remove_file(path.with_extension("out")).expect("found");
    let store = Store::open(dir.path(), NODE).expect("reopened");
    assert!(
        matches!(store.sealed(file), Err(StoreError::Unchecked(_))),
        "the whole file would have to be read"
    );
    store.check(file).expect("valid");
    forget_hash(&path);
    fs::remove_file(path.with_extension("out")).expect("found");
    assert_eq!(store.sealed(file).expect("remembered"), stat);

    flip(&path, 5);
    assert!(
        matches!(store.sealed(file), Err(StoreError::Unchecked(_))),
        "the remembered hash is dropped after a write"
    );
}
