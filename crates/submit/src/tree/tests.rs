//! Tests which local files are included in a tree, how they are packed, and which are read.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use content::tree::{EntryState, PACK_SIZE_MAX, PACKED_SIZE_MAX};
use content::workspace::{NodeContent, Workspace};
use wire::workspace::FileRequest;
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

fn status_of(path: &Path) -> FileStatus {
    FileStatus::of(&path.symlink_metadata().unwrap())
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
        set.put(&path, status_of(&path), EntryState::Present);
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

/// A directory whose layer is saved.
struct Saved {
    dir: tempfile::TempDir,
    cache: tempfile::TempDir,
}

impl Saved {
    fn new(entries: &str) -> Self {
        let saved = Self {
            dir: a_directory(entries),
            cache: tempfile::tempdir().unwrap(),
        };
        saved.save(saved.layer(), WallTime(u64::MAX));
        saved
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn file(&self) -> CacheFile {
        CacheFile(Some(self.cache.path().join("tree")))
    }

    fn layer(&self) -> FileSet {
        let mut set = FileSet::layer();
        let mut open = vec![self.dir.path().to_owned()];
        while let Some(path) = open.pop() {
            set.put(&path, status_of(&path), EntryState::Present);
            if status_of(&path).is_dir() {
                open.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            }
        }
        set
    }

    fn build(&self, set: FileSet) -> LocalTree {
        LocalTree::read(self.dir.path(), set, &mut HashIndex::default()).unwrap()
    }

    fn save(&self, set: FileSet, read_at: WallTime) {
        LocalTree {
            read_at,
            ..self.build(set)
        }
        .save(&self.file());
    }

    fn compare(&self, set: &FileSet) -> Difference {
        SavedTree::load(&self.file(), set).unwrap().compare(set)
    }

    /// The directory as a job with these layers sees it.
    fn seen(&self, layers: &[&Tree<Vec<u8>>]) -> Vec<String> {
        let mut workspace = Workspace::default();
        for layer in layers {
            workspace.push(Tree::clone(layer));
        }

        let mut seen = Vec::new();
        let mut open = vec![workspace.find(self.dir.path()).node().unwrap()];
        while let Some(node) = open.pop() {
            let NodeContent::Known(at) = workspace.content(&node) else {
                panic!("{:?} is not stored", workspace.path(node.first));
            };
            let tree = workspace.tree(node.first);
            let entry = workspace.entry(node.first);
            let attributes = (
                entry.mode(),
                entry.modified(),
                tree.changed(entry),
                tree.target(entry),
            );
            seen.push(format!(
                "{:?} {attributes:?} {}",
                workspace.path(at),
                workspace.entry(at).hash()
            ));
            open.extend(workspace.children(&node, 0).map(|(_, _, child)| child));
        }
        seen.sort();
        seen
    }
}

#[test]
fn edits_above_the_saved_layer_show_the_same_as_a_new_layer() {
    let tree = Saved::new("a=1 same=1 b/c=2 b/d=3 link>a");
    let base = SavedTree::load(&tree.file(), &tree.layer()).unwrap().tree;
    assert_eq!(tree.compare(&tree.layer()).count, 0);

    let changes: [&dyn Fn() -> std::io::Result<()>; 6] = [
        &|| fs::write(tree.path("b/c"), "longer"),
        &|| fs::write(tree.path("b/new"), ""),
        &|| fs::set_permissions(tree.path("a"), fs::Permissions::from_mode(0o700)),
        &|| fs::remove_file(tree.path("link")).and(symlink("b", tree.path("link"))),
        &|| fs::create_dir_all(tree.path("e/f")).and(fs::write(tree.path("e/f/g"), "4")),
        &|| fs::write(tree.path("next"), "9").and(fs::rename(tree.path("next"), tree.path("b/d"))),
    ];
    for change in changes {
        change().unwrap();
        let difference = tree.compare(&tree.layer());
        assert!(!difference.has_removals);

        let edits = tree.build(difference.edits);
        assert_contents_match(&edits);
        assert!(!listed(&edits).contains("same"));
        assert_eq!(
            tree.seen(&[edits.tree(), &base]),
            tree.seen(&[tree.build(tree.layer()).tree()])
        );
    }
}

#[test]
fn an_entry_that_is_gone_or_has_another_kind_is_a_removal() {
    let changes: [fn(&Saved) -> std::io::Result<()>; 4] = [
        |tree| fs::remove_file(tree.path("a")),
        |tree| fs::remove_file(tree.path("b/z")),
        |tree| fs::rename(tree.path("b/c"), tree.path("b/d")),
        |tree| fs::remove_file(tree.path("a")).and(fs::create_dir(tree.path("a"))),
    ];
    for change in changes {
        let tree = Saved::new("a=1 b/c=2 b/z=3");
        change(&tree).unwrap();
        assert!(tree.compare(&tree.layer()).has_removals);
    }
}

#[test]
fn an_entry_that_the_rules_treat_differently_is_a_removal() {
    let tree = Saved::new("a=1 b/c=2");
    for name in ["a", "b"] {
        for state in [EntryState::Pending, EntryState::Hidden] {
            let mut set = tree.layer();
            set.put(&tree.path(name), status_of(&tree.path(name)), state);
            assert!(tree.compare(&set).has_removals, "{name} {state:?}");
        }
    }
}

#[test]
fn a_file_with_the_size_and_times_of_its_predecessor_is_not_mistaken_for_it() {
    let tree = Saved::new("a=1");
    let mut status = status_of(&tree.path("a"));
    status.stamp.inode += 1;

    let mut set = tree.layer();
    set.put(&tree.path("a"), status, EntryState::Present);
    assert_eq!(tree.compare(&set).count, 1);
}

#[test]
fn a_file_that_had_just_changed_is_read_again() {
    let tree = Saved::new("a=1");
    let changed = changed_at(&status_of(&tree.path("a")).stamp);

    tree.save(tree.layer(), WallTime(changed.0 + 10_000));
    assert_eq!(tree.compare(&tree.layer()).count, 1);
}

#[test]
fn a_damaged_tree_is_not_reused() {
    let tree = Saved::new("name=1");
    let file = tree.file().0.unwrap();

    let mut bytes = fs::read(&file).unwrap();
    let name = bytes.windows(4).position(|it| it == b"name").unwrap();
    bytes[name] = b'g';
    fs::write(&file, bytes).unwrap();
    assert!(SavedTree::load(&tree.file(), &tree.layer()).is_none());
}

#[test]
fn a_listing_stores_only_the_kept_files_and_ranges() {
    let tree = Saved::new("kept=1 other=2 large=0123456789");
    let kept = tree.path("kept");
    let large = tree.path("large");
    let range = |offset, length| FileRequest::Range {
        path: &large,
        offset,
        length,
    };

    let mut set = tree.layer();
    set.keep_only(&[
        FileRequest::Content(&kept),
        range(2, 3),
        range(8, 100),
        range(10, 1),
    ]);
    let listing = tree.build(set);
    assert_contents_match(&listing);

    let mut workspace = Workspace::default();
    workspace.push(Tree::clone(listing.tree()));
    let is_stored = |name| {
        workspace.content(&workspace.find(&tree.path(name)).node().unwrap()) != NodeContent::Pending
    };
    assert_eq!(
        ["kept", "other", "large"].map(is_stored),
        [true, false, false]
    );

    let ranges = workspace.ranges_of(&large).iter();
    let ranges = Vec::from_iter(
        ranges.map(|range| (range.bytes.clone(), workspace.entry(range.entry).hash())),
    );
    assert_eq!(
        ranges,
        [(2..5, hash_bytes(b"234")), (8..10, hash_bytes(b"89"))]
    );
    assert!(
        workspace
            .find(Path::new(content::ranges::DIRECTORY))
            .node()
            .is_none()
    );
}

#[test]
fn a_range_of_a_file_that_has_changed_is_not_stored() {
    let tree = Saved::new("large=0123456789");
    let mut set = FileSet::layer();
    set.put_range(&tree.path("large"), status_of(&tree.path("large")), 2..5);
    fs::write(tree.path("large"), "another text").unwrap();

    let mut workspace = Workspace::default();
    workspace.push(Tree::clone(tree.build(set).tree()));
    assert_eq!(workspace.ranges_of(&tree.path("large")), []);
}
