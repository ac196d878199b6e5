//! Tests which local files are included in a tree, how they are packed, and which are read.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use content::tree::{EntryState, PACK_SIZE_MAX, PACKED_SIZE_MAX};
use wire::{EntryKind, WallTime, bytes_text};

use super::*;

/// A directory with these files, each of which contains its own path. `a>b` is a symlink, and `a=b`
/// has the content `b`.
fn a_directory(entries: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for entry in entries.split(' ') {
        let (name, rest) = entry.split_once(['>', '=']).unwrap_or((entry, entry));
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let rest = rest.replace("TOP", dir.path().to_str().unwrap());
        if entry.contains('>') {
            symlink(rest, path)
        } else {
            fs::write(path, rest)
        }
        .unwrap();
    }
    dir
}

fn set_of(path: &Path, rules: &WalkRules<'_>) -> FileSet {
    let mut set = FileSet::default();
    set.add(Path::new(""), path, rules).unwrap();
    set
}

fn read(path: &Path, rules: &WalkRules<'_>) -> LocalTree {
    LocalTree::read(path, set_of(path, rules), &mut HashIndex::default()).unwrap()
}

fn assert_contents_match(local: &LocalTree) {
    let contents = local.contents();
    for (position, file) in local.tree().files().iter().enumerate() {
        assert_eq!(contents.source(position).hash().unwrap(), file.hash);
    }
}

/// The files and symlinks of a tree, in the notation of `a_directory`.
fn listed(local: &LocalTree) -> String {
    let tree = local.tree();
    let mut found = Vec::new();
    let mut open = vec![(0, String::new())];
    while let Some((directory, prefix)) = open.pop() {
        for at in tree.children(&tree.entries()[directory]) {
            let entry = &tree.entries()[at];
            let path = prefix.clone() + &bytes_text(tree.name(entry));
            match entry.kind() {
                EntryKind::Directory => open.push((at, path + "/")),
                EntryKind::File => found.push(path),
                EntryKind::Symlink => {
                    found.push(format!("{path}>{}", bytes_text(tree.target(entry))))
                }
            }
        }
    }
    found.sort();
    found.join(" ")
}

#[test]
fn small_files_are_packed_and_equal_files_are_stored_once() {
    let dir = a_directory("a=same b/x=same b/run nothing=");
    fs::set_permissions(dir.path().join("b/run"), fs::Permissions::from_mode(0o750)).unwrap();
    for name in ["large", "b/large"] {
        fs::write(dir.path().join(name), vec![1; PACKED_SIZE_MAX as usize + 1]).unwrap();
    }

    let local = read(dir.path(), &WalkRules::default());
    let tree = local.tree();
    let at = |path: &str| &tree.entries()[tree.find_path(path).unwrap()];
    assert_eq!(
        tree.files().len(),
        2,
        "one pack and one large file: {:?}",
        tree.files()
    );
    assert_eq!(
        (at("a").place(), at("large").place()),
        (at("b/x").place(), at("b/large").place())
    );
    assert_eq!((at("nothing").place(), at("b/run").mode()), (None, 0o750));
    assert_eq!(
        content::entry_time(at("a").modified()),
        dir.path().join("a").metadata().unwrap().modified().unwrap()
    );

    assert_contents_match(&local);
    assert_eq!(
        read(dir.path(), &WalkRules::default()).staged(),
        local.staged()
    );

    let part = Tree::decode(tree.subtree(tree.find_path("b").unwrap())).unwrap();
    assert_eq!(
        (part.entries().len(), part.length()),
        (4, PACKED_SIZE_MAX + 10)
    );
}

#[test]
fn ignore_files_and_patterns_leave_entries_out() {
    let dir = a_directory(".zgignore=*.o\nlog a.o log out/x s/.zgignore=!keep.o s/keep.o s/b.o b");
    assert_eq!(
        listed(&read(dir.path(), &WalkRules::default())),
        ".zgignore b out/x s/.zgignore s/keep.o"
    );

    let rules = WalkRules {
        exclude: &["!a.o".into(), "/s".into()],
        ..WalkRules::default()
    };
    assert_eq!(listed(&read(dir.path(), &rules)), ".zgignore a.o b out/x");
}

#[test]
fn symlinks_that_leave_the_directory_are_followed() {
    let symlinks = "p/in>s/x p/s/abs>TOP/p/s/x p/out>../q p/up>.. p/null>/dev/null p/none>../none q/y q/back>../p/s/x q/z>y";
    let dir = a_directory(&format!("p/s/x {symlinks}"));
    let rules = WalkRules {
        symlinks: SymlinkRule::FollowLeaving,
        ..WalkRules::default()
    };
    let expected =
        "in>s/x none>../none null>/dev/null out/back out/y out/z>y s/abs>./../s/x s/x up>..";
    assert_eq!(listed(&read(&dir.path().join("p"), &rules)), expected);

    assert_eq!(
        listed(&read(&dir.path().join("q"), &WalkRules::default())),
        "back>../p/s/x y z>y"
    );
    let follows = WalkRules {
        symlinks: SymlinkRule::Follow,
        ..WalkRules::default()
    };
    assert_eq!(listed(&read(&dir.path().join("q"), &follows)), "back y z");
}

#[test]
fn a_walk_refuses_a_socket() {
    let dir = a_directory("a b");
    let _socket = std::os::unix::net::UnixListener::bind(dir.path().join("s")).unwrap();
    let error = FileSet::default()
        .add(Path::new(""), dir.path(), &WalkRules::default())
        .unwrap_err()
        .to_string();
    assert!(error.contains("/s: a socket"), "{error}");
}

#[test]
fn a_layer_describes_a_file_as_it_was_read_even_if_it_has_changed_since_its_listing() {
    let dir = a_directory("grows=1 goes=2 stays=3");
    let mut set = FileSet::layer();
    for name in ["grows", "goes", "stays"] {
        let path = dir.path().join(name);
        set.put(&path, &path.metadata().unwrap(), EntryState::Present);
    }
    fs::write(dir.path().join("grows"), "4567").unwrap();
    fs::remove_file(dir.path().join("goes")).unwrap();

    let layer = LocalTree::read(dir.path(), set, &mut HashIndex::default()).unwrap();
    let entry = |name: &str| {
        let path = dir.path().strip_prefix("/").unwrap().join(name);
        let tree = layer.tree();
        let entry = tree.entries()[tree.find_path(path).unwrap()];
        (entry.state(), entry.length(), entry.hash())
    };
    assert_eq!(
        entry("grows"),
        (EntryState::Present, 4, hash_bytes(b"4567"))
    );
    assert_eq!(entry("stays"), (EntryState::Present, 1, hash_bytes(b"3")));
    assert_eq!(entry("goes").0, EntryState::Changed);
}

#[test]
fn one_more_file_changes_at_most_two_packs_and_unchanged_files_are_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: String| fs::write(dir.path().join(&name), name.repeat(5_000)).unwrap();
    (0..600).for_each(|number| write(format!("{number:04}")));
    let mut index = HashIndex::default();
    let mut packs = |set: &FileSet, now| -> Result<BTreeSet<(Hash, u64)>, ClientError> {
        let tree = Tree::decode(pack::pack(set, &mut index, WallTime(now))?).unwrap();
        let packs = tree.files().iter();
        Ok(packs.map(|pack| (pack.hash, pack.length.get())).collect())
    };
    let walk = || set_of(dir.path(), &WalkRules::default());

    let mut before = packs(&walk(), u64::MAX).unwrap();
    assert!(
        (5..=25).contains(&before.len()) && before.iter().all(|pack| pack.1 <= PACK_SIZE_MAX),
        "{before:?}"
    );

    for number in (0..600).step_by(40) {
        write(format!("{number:04}+"));
        let after = packs(&walk(), u64::MAX).unwrap();
        assert!((1..=2).contains(&after.difference(&before).count()));
        before = after;
    }

    let unchanged = walk();
    write("recent".into());
    let with_recent = walk();
    packs(&with_recent, 0).unwrap();
    fs::remove_dir_all(dir.path()).unwrap();
    assert_eq!(packs(&unchanged, u64::MAX).unwrap(), before);
    assert!(
        packs(&with_recent, u64::MAX).is_err(),
        "a file that had just changed is read again"
    );
}

#[test]
fn an_edit_changes_a_small_part_of_the_packs_of_a_project() {
    let dir = tempfile::tempdir().unwrap();
    let write = |number: usize, line: &str| {
        let text = format!("{number:04}").repeat(2_125) + line;
        fs::write(dir.path().join(format!("{number}.py")), text).unwrap();
    };
    let packs = || -> BTreeSet<(Hash, u64)> {
        let mut set = set_of(dir.path(), &WalkRules::default());
        set.expect_edits();
        let local = LocalTree::read(dir.path(), set, &mut HashIndex::default()).unwrap();
        assert!(local.is_small());
        local
            .staged_parts()
            .map(|it| (it.hash, it.length))
            .collect()
    };
    for number in 0..200 {
        write(number, "");
    }

    let mut before = packs();
    let mut stored = 0;
    for number in (0..200).step_by(10) {
        write(number, "one more line");
        let after = packs();
        stored += after.difference(&before).map(|pack| pack.1).sum::<u64>();
        before = after;
    }
    assert!(stored / 20 < 80_000, "{stored} bytes for 20 edits");
}

/// A directory whose tree is kept for reuse.
struct Reused {
    dir: tempfile::TempDir,
    cache: tempfile::TempDir,
}

impl Reused {
    fn new(entries: &str) -> Self {
        Self {
            dir: a_directory(entries),
            cache: tempfile::tempdir().unwrap(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn set(&self) -> FileSet {
        set_of(self.dir.path(), &WalkRules::default())
    }

    fn read_at(&self, set: FileSet, now: WallTime) -> LocalTree {
        let index = &mut HashIndex::at(Some(self.cache.path().join("index")));
        LocalTree::reuse_or_read_at(self.dir.path(), b"name", set, index, now).unwrap()
    }

    /// Reads a set long after its last change.
    fn read(&self, set: FileSet) -> LocalTree {
        self.read_at(set, WallTime(u64::MAX))
    }

    /// Asserts that the tree of a set is built once, and then reused.
    fn assert_is_built_once(&self, set: impl Fn() -> FileSet) {
        let expected = LocalTree::read(self.dir.path(), set(), &mut HashIndex::default()).unwrap();
        for is_reused in [false, true] {
            let local = self.read(set());
            assert_eq!(local.is_reused, is_reused);
            assert_eq!(local.staged(), expected.staged());
            assert_contents_match(&local);
        }
    }
}

#[test]
fn a_tree_is_reused_until_an_entry_changes() {
    let tree = Reused::new("a=1 same=1 b/c=2 b/d=3 link>a");
    tree.assert_is_built_once(|| tree.set());

    let changes: [&dyn Fn() -> std::io::Result<()>; 7] = [
        &|| fs::write(tree.path("b/c"), "longer"),
        &|| fs::write(tree.path("b/new"), ""),
        &|| fs::rename(tree.path("b/d"), tree.path("b/e")),
        &|| fs::remove_file(tree.path("same")),
        &|| fs::set_permissions(tree.path("a"), fs::Permissions::from_mode(0o700)),
        &|| fs::remove_file(tree.path("link")).and(symlink("b", tree.path("link"))),
        &|| fs::create_dir(tree.path("empty")),
    ];
    for change in changes {
        change().unwrap();
        tree.assert_is_built_once(|| tree.set());
    }
}

#[test]
fn a_file_with_the_size_and_time_of_its_predecessor_is_not_mistaken_for_it() {
    let tree = Reused::new("a=1");
    let other = a_directory("a=2");
    tree.assert_is_built_once(|| tree.set());

    let modified = tree.path("a").metadata().unwrap().modified().unwrap();
    let file = fs::File::open(other.path().join("a")).unwrap();
    file.set_modified(modified).unwrap();
    tree.assert_is_built_once(|| {
        let mut set = tree.set();
        let source = other.path().join("a");
        set.add(Path::new("a"), &source, &WalkRules::default())
            .unwrap();
        set
    });
}

#[test]
fn a_layer_is_not_reused_if_the_rules_treat_a_file_differently() {
    let tree = Reused::new("a=1 b=2");
    let layer = |state, content: Option<&[u8]>| {
        let mut set = FileSet::layer();
        for (name, state) in [("a", EntryState::Present), ("b", state)] {
            set.put(
                &tree.path(name),
                &tree.path(name).metadata().unwrap(),
                state,
            );
        }
        if let Some(content) = content {
            set.replace_content(&tree.path("b"), content).unwrap();
        }
        set
    };

    for state in [EntryState::Present, EntryState::Pending, EntryState::Hidden] {
        tree.assert_is_built_once(|| layer(state, None));
    }
    for content in [b"x", b"y"] {
        tree.assert_is_built_once(|| layer(EntryState::Present, Some(content)));
    }
}

#[test]
fn a_tree_with_a_file_that_has_just_changed_is_not_reused() {
    let tree = Reused::new("a=1");
    let changed = tree.path("a").metadata().unwrap().modified().unwrap();
    let changed = changed.duration_since(std::time::UNIX_EPOCH).unwrap();

    tree.read_at(tree.set(), WallTime(changed.as_micros() as u64 + 10_000));
    tree.assert_is_built_once(|| tree.set());
}

#[test]
fn a_damaged_tree_is_not_reused() {
    let tree = Reused::new("name=1");
    let file = tree.read(tree.set()).saved_in.unwrap();

    let mut bytes = fs::read(&file).unwrap();
    let name = bytes.windows(4).position(|it| it == b"name").unwrap();
    bytes[name] = b'g';
    fs::write(&file, bytes).unwrap();
    tree.assert_is_built_once(|| tree.set());
}
