//! What becomes of local files: which are taken, how they are packed, and which are read.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use wire::tree::{EntryKind, PACK_SIZE_MAX, PACKED_SIZE_MAX};
use wire::{WallTime, bytes_text};

use super::*;

/// A directory with these files, each of which contains its own path. `a>b` is a link, and `a=b`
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

fn set_of(path: &Path, rules: &WalkRules<'_>) -> (FileSet, WalkReport) {
    let mut set = FileSet::default();
    let report = set.add(Path::new(""), path, rules).unwrap();
    (set, report)
}

fn read(path: &Path, rules: &WalkRules<'_>) -> LocalTree {
    LocalTree::read(path, &set_of(path, rules).0, &mut HashIndex::default()).unwrap()
}

/// The files and links of a tree, in the notation of `a_directory`.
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
    let at = |path: &str| &tree.entries()[tree.find_path(path.as_bytes()).unwrap()];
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

    for content in &local.contents {
        assert_eq!(content.source().hash().unwrap(), content.hash);
    }
    assert_eq!(
        read(dir.path(), &WalkRules::default()).staged(),
        local.staged()
    );

    let part = Tree::decode(tree.subtree(tree.find_path(b"b").unwrap())).unwrap();
    assert_eq!(
        (part.entries().len(), part.length()),
        (4, PACKED_SIZE_MAX + 10)
    );
}

#[test]
fn ignore_files_count_from_the_top_of_the_repository_down() {
    let dir = a_directory(
        ".git/HEAD .gitignore=*.o\nout/\n p/.zgignore=!keep.o\nlog p/a.o p/keep.o p/log p/out/x p/s/.gitignore=/b p/s/b p/b",
    );
    let rules = WalkRules {
        ignore_files: &[GIT_IGNORE, ZG_IGNORE],
        ..WalkRules::default()
    };
    assert_eq!(
        listed(&read(&dir.path().join("p"), &rules)),
        ".zgignore b keep.o s/.gitignore"
    );

    let ignored: BTreeSet<PathBuf> = set_of(&dir.path().join("p"), &rules)
        .1
        .ignored
        .into_iter()
        .collect();
    assert_eq!(
        ignored,
        ["a.o", "log", "out", "s/b"]
            .map(|name| dir.path().join("p").join(name))
            .into()
    );

    let rules = WalkRules {
        ignore_files: &[ZG_IGNORE],
        exclude: &["*.o".into(), "/s".into()],
        ..rules
    };
    assert_eq!(
        listed(&read(&dir.path().join("p"), &rules)),
        ".zgignore b out/x"
    );
}

#[test]
fn links_that_leave_the_directory_are_followed_or_named() {
    let links = "p/in>s/x p/s/abs>TOP/p/s/x p/out>../q p/up>.. p/null>/dev/null p/none>../none q/y q/back>../p/s/x q/z>y";
    let dir = a_directory(&format!("p/s/x {links}"));
    let rules = WalkRules {
        links: LinkRule::FollowLeaving(&[]),
        ..WalkRules::default()
    };
    let expected =
        "in>s/x none>../none null>/dev/null out/back out/y out/z>y s/abs>./../s/x s/x up>..";
    assert_eq!(listed(&read(&dir.path().join("p"), &rules)), expected);

    let leaving: BTreeSet<PathBuf> = set_of(&dir.path().join("p"), &rules)
        .1
        .leaving
        .into_iter()
        .collect();
    assert_eq!(
        leaving,
        ["none", "null", "up"]
            .map(|name| dir.path().join("p").join(name))
            .into()
    );

    assert_eq!(
        listed(&read(&dir.path().join("q"), &WalkRules::default())),
        "back>../p/s/x y z>y"
    );
    let follows = WalkRules {
        links: LinkRule::Follow,
        ..WalkRules::default()
    };
    assert_eq!(listed(&read(&dir.path().join("q"), &follows)), "back y z");
}

#[test]
fn a_walk_refuses_or_names_a_socket_and_stops_at_its_limit() {
    let dir = a_directory("a b");
    let _socket = std::os::unix::net::UnixListener::bind(dir.path().join("s")).unwrap();
    let error = FileSet::default()
        .add(Path::new(""), dir.path(), &WalkRules::default())
        .unwrap_err()
        .to_string();
    assert!(error.contains("/s: a socket"), "{error}");
    let lenient = WalkRules {
        is_lenient: true,
        ..WalkRules::default()
    };
    assert_eq!(set_of(dir.path(), &lenient).1.unfit, [dir.path().join("s")]);
    let (set, report) = set_of(
        dir.path(),
        &WalkRules {
            size_max: Some(300),
            ..lenient
        },
    );
    assert!(set.is_empty() && report.is_too_large);
}

#[test]
fn one_more_file_changes_at_most_two_packs_and_unchanged_files_are_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: String| fs::write(dir.path().join(&name), name.repeat(5_000)).unwrap();
    (0..600).for_each(|number| write(format!("{number:04}")));
    let mut index = HashIndex::default();
    let mut packs = |set: &FileSet, now| -> Result<BTreeSet<(Hash, u64)>, ClientError> {
        Ok(pack::pack(set, &mut index, WallTime(now))?
            .1
            .iter()
            .map(|pack| (pack.hash, pack.length))
            .collect())
    };
    let walk = || set_of(dir.path(), &WalkRules::default()).0;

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
