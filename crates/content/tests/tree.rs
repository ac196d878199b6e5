//! Tests that trees have the expected bytes, that invalid trees are refused, and that a decoded
//! tree never panics.

use content::tree::{PACK_SIZE_MAX, Tree, TreeError, TreeWriter};
use wire::{EntryKind, Hash, hex};

const HASH: Hash = Hash([0xaa; 32]);
const PACK: Hash = Hash([0xbb; 32]);

/// Returns a tree with the directory `a`, the executable `a/x`, the symlink `b` to `a/x`, and the
/// empty file `c`.
fn a_tree() -> TreeWriter {
    let mut to = TreeWriter::new(1);
    let pack = to.add_stored(PACK, 9);
    to.open_directory(0);
    let a = to.add_directory(b"a", 2, 0o755);
    to.add_symlink(b"b", 3, b"a/x");
    let c = to.add_file(b"c", 4, 0o644, 0);
    to.close_directory(0);
    to.open_directory(a);
    let x = to.add_file(b"x", 5, 0o755, 7);
    to.close_directory(a);
    to.set_content(c, HASH, None);
    to.set_content(x, HASH, Some((pack, 2)));
    to
}

/// Calls every method of a decoded tree.
fn walk(tree: &Tree<&[u8]>) -> usize {
    let entries = tree.entries();
    for entry in entries {
        let range = tree.children(entry);
        assert!(range.end <= entries.len());
        for at in range {
            assert_eq!(tree.find(entry, tree.name(&entries[at])), Some(at));
        }
        assert_eq!(tree.find(entry, b"not there at all"), None);
        let _ = (
            tree.target(entry),
            tree.length(),
            entry.place(),
            entry.modified(),
            entry.is_executable(),
        );
    }
    entries.len()
}

#[test]
fn a_tree_has_these_bytes() {
    let nil = "00".repeat(32);
    let none = "ffffffff";
    let word = |value: u64| hex(&value.to_le_bytes());
    let entry = |name: u64,
                 name_length: &str,
                 kind: &str,
                 file: &str,
                 first: u64,
                 length: u64,
                 mtime: u64,
                 hash: &str| {
        let mode = match (kind, mtime) {
            ("0000", 4) => 0o644,
            ("0200", _) => 0o777,
            _ => 0o755,
        };
        // The lower half of the last word holds the nanoseconds of the modification time, which are
        // 0 here.
        let numbers = [first, length, mtime, mode << 32].map(word).concat();
        format!("{}{name_length}{kind}{file}{numbers}{hash}", word(name))
    };

    let expected = [
        &hex(b"zgtree2\n"),
        "01000000",
        "05000000",
        &word(7),
        &PACK.to_string(),
        &word(9),
        &entry(0, "0000", "0100", none, 1, 3, 1, &nil),
        &entry(0, "0100", "0100", none, 4, 1, 2, &nil),
        &entry(1, "0100", "0200", none, 2, 3, 3, &nil),
        &entry(5, "0100", "0000", none, 0, 0, 4, &HASH.to_string()),
        &entry(6, "0100", "0000", "00000000", 2, 7, 5, &HASH.to_string()),
        &hex(b"aba/xcx"),
    ];
    assert_eq!(hex(&a_tree().finish()), expected.concat());
}

#[test]
fn a_tree_can_be_read() {
    let bytes = a_tree().finish();
    let tree = Tree::decode(&bytes[..]).expect("it is right");
    assert_eq!(walk(&tree), 5);

    let root = &tree.entries()[0];
    let a = &tree.entries()[tree.find(root, b"a").expect("it is there")];
    let x = &tree.entries()[tree.find(a, b"x").expect("it is there")];
    assert_eq!(
        (x.kind(), x.is_executable(), x.place(), x.length()),
        (EntryKind::File, true, Some((0, 2)), 7)
    );
    assert_eq!(
        (
            x.hash(),
            x.modified().s,
            tree.files()[0].hash,
            tree.length()
        ),
        (HASH, 5, PACK, 7)
    );

    let b = &tree.entries()[tree.find(root, b"b").expect("it is there")];
    assert_eq!(
        (b.kind(), tree.target(b), tree.children(b)),
        (EntryKind::Symlink, &b"a/x"[..], 0..0)
    );
    assert_eq!(tree.find(root, b"x"), None);

    let empty = TreeWriter::new(0).finish();
    assert!(
        Tree::decode(&empty[..]).is_err(),
        "even an empty root is opened and closed"
    );
}

/// Builds and decodes a tree with the symlinks `in_root` in its root and the symlinks `in_d` in its
/// directory `d`.
fn symlinks(in_root: &[(&str, &str)], in_d: &[(&str, &str)]) -> Result<(), TreeError> {
    let mut to = TreeWriter::new(0);
    to.open_directory(0);
    let d = to.add_directory(b"d", 0, 0o755);
    for (name, target) in in_root {
        to.add_symlink(name.as_bytes(), 0, target.as_bytes());
    }
    to.close_directory(0);
    to.open_directory(d);
    for (name, target) in in_d {
        to.add_symlink(name.as_bytes(), 0, target.as_bytes());
    }
    to.close_directory(d);
    Tree::decode(&to.finish()[..]).map(drop)
}

#[test]
fn invalid_names_and_symlinks_are_refused() {
    assert_eq!(
        symlinks(
            &[("l", "d/x"), ("m", "missing/./x/")],
            &[("l", "../l"), ("m", "..")]
        ),
        Ok(())
    );

    for name in ["", ".", "..", "a/b", "a\0b", &"x".repeat(256)] {
        assert!(
            matches!(symlinks(&[], &[(name, "x")]), Err(TreeError::Name { .. })),
            "{name:?}"
        );
    }

    for target in ["", "x\0", &"x".repeat(4096)] {
        let refused = symlinks(&[("l", target)], &[]);
        assert!(
            matches!(&refused, Err(TreeError::Name { name, .. }) if name == "l"),
            "{target:?}: {refused:?}"
        );
    }

    for pair in [[("l", "x"), ("l", "y")], [("m", "x"), ("l", "y")]] {
        assert!(
            matches!(symlinks(&[], &pair), Err(TreeError::Name { .. })),
            "{pair:?}"
        );
    }

    assert_eq!(
        symlinks(&[("l", "/etc/passwd"), ("m", "../x")], &[]),
        Ok(()),
        "links may lead anywhere"
    );
}

#[test]
fn entries_that_extend_beyond_their_stored_file_are_refused() {
    let with = |place: Option<(u32, u64)>, length: u64| {
        let mut to = TreeWriter::new(0);
        to.add_stored(PACK, 9);
        to.open_directory(0);
        let file = to.add_file(b"f", 0, 0o644, length);
        to.close_directory(0);
        to.set_content(file, HASH, place);
        Tree::decode(&to.finish()[..]).map(drop)
    };

    assert_eq!(with(Some((0, 2)), 7), Ok(()));
    assert_eq!(with(None, 0), Ok(()));
    assert!(
        with(Some((0, 0)), 9).is_err(),
        "an entry that covers a whole stored file must have its hash"
    );

    let mut to = TreeWriter::new(0);
    let large = to.add_stored(PACK, PACK_SIZE_MAX + 1);
    to.open_directory(0);
    let file = to.add_file(b"f", 0, 0o644, PACK_SIZE_MAX);
    to.close_directory(0);
    to.set_content(file, HASH, Some((large, 0)));
    assert!(
        Tree::decode(&to.finish()[..]).is_ok(),
        "an entry can be a part of a large file"
    );

    for (place, length) in [
        (Some((0, 3)), 7),
        (Some((1, 0)), 1),
        (Some((0, u64::MAX)), 2),
        (None, 1),
        (Some((0, 0)), 0),
    ] {
        assert!(
            matches!(with(place, length), Err(TreeError::Entry { entry: 1, .. })),
            "{place:?} {length}"
        );
    }
}

#[test]
fn wrong_counts_are_refused_without_allocating() {
    let mut bytes = a_tree().finish();
    for (at, width) in [(8, 4), (12, 4), (16, 8)] {
        let whole = bytes.clone();
        bytes[at..at + width].fill(0xff);
        assert!(matches!(
            Tree::decode(&bytes[..]),
            Err(TreeError::Layout { .. })
        ));
        bytes = whole;
    }
    assert!(Tree::decode(&bytes[..bytes.len() - 1]).is_err());
    bytes.push(0);
    assert!(Tree::decode(&bytes[..]).is_err());
}

#[test]
fn bytes_that_change_after_decoding_never_cause_a_panic() {
    struct Changed(std::cell::Cell<bool>, Vec<u8>, Vec<u8>);
    impl AsRef<[u8]> for Changed {
        fn as_ref(&self) -> &[u8] {
            if self.0.get() { &self.2 } else { &self.1 }
        }
    }
    let right = a_tree().finish();
    for wrong in [vec![0xff; right.len()], vec![0; right.len()], Vec::new()] {
        let tree = Tree::decode(Changed(false.into(), right.clone(), wrong)).expect("it is right");
        tree.bytes().0.set(true);
        for entry in tree.entries() {
            let _ = (
                tree.name(entry),
                tree.target(entry),
                tree.find(entry, b"x"),
                entry.place(),
            );
            assert!(tree.children(entry).end <= 5);
        }
    }
}
