//! Names, inodes and listings of inputs.

use std::collections::BTreeSet;

use content::tree::{PACKED_SIZE_MAX, TreeWriter};
use wire::workspace::{JobWorkspace, WorkspaceRoot};
use wire::{Hash, bytes_text};

use super::*;
use crate::mount::fetcher::InputError;
use crate::mount::listing::ReadableFiles;
use crate::mount::{
    FetchedNews, InputKind, LayerRole, MountedWorkspace, PublishedInput, WorkspaceSource,
};
use crate::plan::workspace::TreeBytes;

const JOB: JobId = JobId([1; 16]);

fn content(number: u8, length: u64) -> Content {
    let hash = Hash([number; 32]);
    Content::whole(FileId::of(hash), Some(hash), length)
}

fn file(path: &[u8], number: u8) -> PublishedInput {
    let kind = InputKind::File {
        content: content(number, 10),
        mode: PLAIN,
        modified: 77.into(),
    };
    PublishedInput {
        path: path.into(),
        kind,
    }
}

/// A tree with a small file, a large one, an empty one, a symbolic link, and a directory that
/// contains the small file again.
fn a_tree() -> InputTree {
    let mut to = TreeWriter::new(50);
    let pack = to.add_stored(Hash([8; 32]), 30);
    let whole_file = to.add_stored(Hash([9; 32]), PACKED_SIZE_MAX + 1);
    to.open_directory(0);
    let deep = to.add_directory(b"d", 51, 0o755);
    let empty = to.add_file(b"empty", 52, 0o444, 0);
    let large = to.add_file(b"large", 54, 0o755, PACKED_SIZE_MAX + 1);
    to.add_symlink(b"link", 53, b"d/small");
    let small = to.add_file(b"small", 55, 0o644, 7);
    to.close_directory(0);
    to.open_directory(deep);
    let again = to.add_file(b"small", 56, 0o755, 7);
    to.close_directory(deep);
    to.set_content(empty, Hash([7; 32]), None);
    to.set_content(large, Hash([9; 32]), Some((whole_file, 0)));
    to.set_content(small, Hash([6; 32]), Some((pack, 20)));
    to.set_content(again, Hash([6; 32]), Some((pack, 20)));
    InputTree::decode(FileId::of(Hash([5; 32])), TreeBytes(Arc::new(to.finish()))).expect("a tree")
}

fn find(inodes: &InodeTable, path: &str) -> Option<Attr> {
    let mut found = inodes.attr(ROOT);
    for name in path.split('/') {
        found = match inodes.lookup(found?.inode, name.as_bytes()) {
            Lookup::Found(attr) => Some(attr),
            _ => None,
        };
    }
    found
}

fn inputs(job: JobId, path: &str) -> String {
    format!("job/{job}/{path}")
}

fn names(inodes: &InodeTable, inode: u64, at_once: usize) -> Vec<String> {
    let mut names = Vec::new();
    let mut from = 0;
    loop {
        let mut taken = 0;
        let is_directory = inodes.entries(inode, from, &mut |next, name, attr| {
            assert_eq!(inodes.lookup(inode, name), Lookup::Found(*attr));
            if taken == at_once {
                return true;
            }
            taken += 1;
            from = next;
            names.push(bytes_text(name));
            false
        });
        assert!(is_directory);
        if taken == 0 {
            return names;
        }
    }
}

#[test]
fn inputs_are_found_by_name_and_by_id() {
    let mut inodes = InodeTable::new(77, 0);
    let odd = b"a b/\xff\n'\"";
    inodes
        .publish(
            JOB,
            0,
            None,
            vec![file(b"x", 1), file(odd, 2), file(b"a b/c", 1)],
        )
        .expect("it has no base");
    let x = find(&inodes, &inputs(JOB, "x")).expect("it is visible");
    assert_eq!((x.kind, x.length, x.modified.s), (EntryKind::File, 10, 77));
    assert_eq!(inodes.content(x.inode), Some(content(1, 10)));
    let directory = find(&inodes, &inputs(JOB, "a b")).expect("it is visible");
    assert!(
        matches!(inodes.lookup(directory.inode, &odd[4..]), Lookup::Found(attr) if attr.inode != x.inode)
    );
    assert_eq!(
        find(&inodes, &inputs(JOB, "a b/c")),
        Some(x),
        "the same file under two names"
    );
    assert_eq!(
        find(&inodes, &format!("by-id/{}", content(1, 10).file)),
        Some(x)
    );
    for at_once in [1, 2, 9] {
        assert_eq!(
            names(&inodes, directory.inode, at_once),
            ["c".to_owned(), bytes_text(&odd[4..])]
        );
        assert_eq!(names(&inodes, ROOT, at_once), ["by-id", "job"]);
        assert_eq!(names(&inodes, JOBS, at_once), [JOB.to_string()]);
    }
    assert!(names(&inodes, BY_ID, 1).is_empty());
    assert!(!inodes.entries(x.inode, 0, &mut |_, _, _| false));
}

#[test]
fn only_names_that_can_never_exist_are_absent() {
    let mut inodes = InodeTable::new(0, 0);
    inodes
        .publish(JOB, 0, None, vec![file(b"x", 1)])
        .expect("it has no base");
    let job = find(&inodes, &format!("job/{JOB}"))
        .expect("it is visible")
        .inode;
    assert_eq!(inodes.lookup(job, b"out"), Lookup::Absent);
    assert_eq!(inodes.lookup(ROOT, b"proc"), Lookup::Absent);
    assert_eq!(inodes.lookup(JOBS, b"x"), Lookup::Absent);
    assert_eq!(
        inodes.lookup(JOBS, JobId([2; 16]).to_string().as_bytes()),
        Lookup::Missing
    );
    let upper = FileId([0xab; 16]).to_string().to_uppercase();
    assert_eq!(
        inodes.lookup(BY_ID, upper.as_bytes()),
        Lookup::Absent,
        "it is found under one name"
    );
    assert_eq!(
        inodes.lookup(BY_ID, FileId([0xab; 16]).to_string().as_bytes()),
        Lookup::ById(FileId([0xab; 16]))
    );
    let added = inodes.add_by_id(Content::whole(FileId([0xab; 16]), None, 5));
    assert_eq!(
        inodes.lookup(BY_ID, FileId([0xab; 16]).to_string().as_bytes()),
        Lookup::Found(added)
    );
}

#[test]
fn files_keep_their_inodes_when_jobs_come_and_go() {
    let mut inodes = InodeTable::new(0, 0);
    inodes
        .publish(JOB, 0, None, vec![file(b"x", 1)])
        .expect("it has no base");
    let directory = find(&inodes, &inputs(JOB, "x"));
    let x = find(&inodes, &format!("job/{JOB}"));
    let other = JobId([2; 16]);
    inodes
        .publish(other, 0, None, vec![file(b"y", 1)])
        .expect("it has no base");
    assert_eq!(find(&inodes, &inputs(other, "y")), directory);
    let files = BTreeSet::from([content(1, 10).file]);
    assert_eq!(inodes.withdraw(JOB), files);
    assert!(inodes.withdraw(JOB).is_empty());
    assert_eq!(find(&inodes, &format!("job/{JOB}")), None);
    assert_eq!(inodes.attr(x.expect("it was shown").inode), None);
    inodes
        .publish(JOB, 0, None, vec![file(b"x", 1)])
        .expect("it has no base");
    assert_eq!(find(&inodes, &inputs(JOB, "x")), directory);
    assert_ne!(find(&inodes, &format!("job/{JOB}")), x);
    assert_eq!(inodes.withdraw(other), files);
}

#[test]
fn the_inputs_of_a_chunk_replace_the_inputs_of_its_job_without_changing_them() {
    let mut inodes = InodeTable::new(0, 0);
    let run = JobId([2; 16]);
    let directory = |path: &[u8]| PublishedInput {
        path: path.into(),
        kind: InputKind::Directory,
    };
    let own = vec![
        file(b"t/d/new", 1),
        file(b"t/small", 2),
        file(b"t/link/x", 3),
        directory(b"t/empty"),
        directory(b"u"),
    ];
    assert_eq!(
        inodes.publish(run, 0, Some(JOB), own.clone()),
        Err(BaseWithdrawn)
    );
    let tree = |path: &[u8]| PublishedInput {
        path: path.into(),
        kind: InputKind::Tree(Arc::new(a_tree())),
    };
    inodes
        .publish(JOB, 0, None, vec![tree(b"t"), tree(b"u")])
        .expect("it has no base");
    inodes
        .publish(run, 0, Some(JOB), own)
        .expect("the base is published");
    let at = |job, path: &str| find(&inodes, &inputs(job, path)).expect("it is visible");
    assert_eq!(names(&inodes, at(run, "t/d").inode, 9), ["new", "small"]);
    assert_eq!(names(&inodes, at(JOB, "t/d").inode, 9), ["small"]);
    assert_eq!(at(run, "t/d").modified, at(JOB, "t/d").modified);
    assert_eq!(
        [
            at(run, "t/small").length,
            at(JOB, "t/small").length,
            at(run, "t/link/x").length
        ],
        [10, 7, 10]
    );
    assert_eq!(at(run, "t/empty").kind, EntryKind::Directory);
    assert_eq!(
        at(run, "u/d/small"),
        at(JOB, "u/d/small"),
        "they share the kernel's pages"
    );
    assert_ne!(
        at(run, "u/d").inode,
        at(JOB, "u/d").inode,
        "a directory has only one parent"
    );
}

#[test]
fn write_protected_inputs_stay_so() {
    let mut single = file(b"x", 1);
    if let InputKind::File { mode, .. } = &mut single.kind {
        *mode = 0o555;
    }
    let tree = PublishedInput {
        path: "t".into(),
        kind: InputKind::Tree(Arc::new(a_tree())),
    };
    let mut inodes = InodeTable::new(0, 0);
    inodes
        .publish(JOB, 0, None, vec![tree, single])
        .expect("it has no base");

    let mode = |path| find(&inodes, &inputs(JOB, path)).map(|attr| attr.mode);
    assert_eq!([mode("t/empty"), mode("x")], [Some(0o444), Some(0o555)]);
}

#[test]
fn a_tree_is_shown_with_its_names_times_and_contents() {
    let mut inodes = InodeTable::new(0, 0);
    let tree = Arc::new(a_tree());
    let plain = PublishedInput {
        path: "t".into(),
        kind: InputKind::Tree(tree.clone()),
    };
    inodes
        .publish(JOB, 0, None, vec![plain.clone(), file(b"x", 1)])
        .expect("it has no base");

    let at =
        |inodes: &InodeTable, path: &str| find(inodes, &inputs(JOB, path)).expect("it is visible");
    assert_eq!(
        names(&inodes, at(&inodes, "t").inode, 2),
        ["d", "empty", "large", "link", "small"]
    );

    let small = at(&inodes, "t/small");
    assert_eq!((small.length, small.modified.s, small.mode), (7, 55, 0o644));
    let hash = Hash([8; 32]);
    let expected = Content {
        file: FileId::of(hash),
        hash: Some(hash),
        file_length: 30,
        offset: 20,
        length: 7,
    };
    assert_eq!(inodes.content(small.inode), Some(expected));
    assert_eq!(
        inodes.content(at(&inodes, "t/d/small").inode),
        Some(expected)
    );
    assert_eq!(at(&inodes, "t/d/small").mode, 0o755);

    assert_eq!(
        inodes
            .content(at(&inodes, "t/empty").inode)
            .map(|content| content.length),
        Some(0)
    );
    assert_eq!(
        inodes.symlink_target(at(&inodes, "t/link").inode),
        Some(&b"d/small"[..])
    );
    assert_eq!(inodes.symlink_target(small.inode), None);

    let large = at(&inodes, "t/large");
    assert!(
        inodes
            .content(large.inode)
            .expect("it is a file")
            .is_whole()
            && large.mode == 0o755
    );
    assert_eq!(
        inodes.lookup(at(&inodes, "t/d").inode, b"none"),
        Lookup::Absent
    );

    // The tree stays visible as long as any job uses it.
    let other = JobId([2; 16]);
    inodes
        .publish(
            other,
            0,
            None,
            vec![
                plain.clone(),
                PublishedInput {
                    path: "u".into(),
                    ..plain
                },
            ],
        )
        .expect("it has no base");
    assert_eq!(find(&inodes, &inputs(other, "u/small")), Some(small));
    assert_eq!(find(&inodes, &inputs(other, "t/large")), Some(large));
    assert_eq!(
        inodes.jobs_with(FileId::of(hash)).collect::<Vec<_>>(),
        [JOB, other]
    );
    assert_eq!(
        inodes.jobs_with(content(1, 10).file).collect::<Vec<_>>(),
        [JOB]
    );

    assert!(inodes.withdraw(JOB).contains(&content(1, 10).file));
    assert_eq!(inodes.attr(small.inode), Some(small));
    assert_eq!(
        inodes.withdraw(other).len(),
        3,
        "the tree, its pack and its large file"
    );
    assert_eq!(inodes.attr(small.inode), None);

    let again = PublishedInput {
        path: "again".into(),
        kind: InputKind::Tree(tree),
    };
    inodes
        .publish(JOB, 0, None, vec![again])
        .expect("it has no base");
    assert_eq!(
        at(&inodes, "again/small"),
        small,
        "the kernel may have pages of it"
    );
}

#[derive(Debug)]
struct AllFiles;

impl ReadableFiles for AllFiles {
    fn missing(&self, _: &[FileId]) -> Result<BTreeSet<FileId>, InputError> {
        Ok(BTreeSet::new())
    }
}

#[test]
fn directories_above_the_chunks_of_an_array_need_no_page() {
    let array = wire::ArraySpec::parse("1-3").expect("an array");
    let paths = ["lr=2/seed=1", "lr=1/seed=2", "lr=1/seed=1"].map(Vec::from);
    let listing = Listing::new(
        JobId([3; 16]),
        array,
        Vec::new(),
        paths.to_vec(),
        Box::new(AllFiles),
    );
    let input = PublishedInput {
        path: "r".into(),
        kind: InputKind::Listing(Arc::new(listing)),
    };

    let mut inodes = InodeTable::new(5, 0);
    inodes
        .publish(JOB, 0, None, vec![input, file(b"x", 1)])
        .expect("it has no base");
    let at = |path: &str| find(&inodes, &inputs(JOB, path)).map(|attr| attr.inode);
    let [top, inner, chunk] = ["r", "r/lr=1", "r/lr=1/seed=2"].map(|it| at(it).expect("visible"));

    assert_eq!(names(&inodes, top, 1), ["lr=1", "lr=2"]);
    assert_eq!(names(&inodes, inner, 1), ["seed=1", "seed=2"]);
    assert_eq!([at("r/1"), at("r/lr=2/seed=2")], [None, None]);
    assert!(inodes.unlisted(inner).is_none());
    assert_eq!(inodes.lookup(chunk, b"part"), Lookup::Unlisted);
}

#[test]
fn results_of_an_array_are_listed_a_page_at_a_time() {
    let count = PAGE_CHUNKS + 8;
    let (hash, range) = (Hash([4; 32]), wire::ChunkRange::new(0, count));
    let segments = vec![wire::record::SegmentRecord {
        range,
        file: FileId::of(hash),
        hash,
        length: 1,
    }];
    let array = wire::ArraySpec::parse(&format!("1-{count}")).expect("an array");
    let listing = Listing::new(
        JobId([3; 16]),
        array,
        segments,
        Vec::new(),
        Box::new(AllFiles),
    );
    let input = PublishedInput {
        path: "r".into(),
        kind: InputKind::Listing(Arc::new(listing)),
    };

    let mut inodes = InodeTable::new(5, 0);
    inodes
        .publish(JOB, 0, None, vec![input.clone(), file(b"x", 1)])
        .expect("it has no base");
    let at = |inodes: &InodeTable, path: &str| find(inodes, &inputs(JOB, path));
    let results = at(&inodes, "r").expect("it is visible").inode;
    let all = names(&inodes, results, 100);
    assert_eq!((all.len(), &*all[0], &*all[519]), (520, "001", "520"));
    assert_eq!(
        (at(&inodes, "r/1"), at(&inodes, "r/521"), at(&inodes, "r/x")),
        (None, None, None)
    );

    let chunk = at(&inodes, "r/002").expect("it is visible");
    assert_eq!(inodes.lookup(chunk.inode, b"part"), Lookup::Unlisted);
    assert!(!inodes.entries(chunk.inode, 0, &mut |_, _, _| false));
    assert_eq!(inodes.unlisted(chunk.inode).map(|(_, page)| page), Some(0));
    assert!(inodes.unlisted(results).is_none());

    let mut to = TreeWriter::new(0);
    let pack = to.add_stored(Hash([8; 32]), 30);
    to.open_directory(0);
    let directories = [&b"001"[..], b"002"].map(|name| to.add_directory(name, 1, 0o755));
    to.close_directory(0);
    to.open_directory(directories[0]);
    to.close_directory(directories[0]);
    to.open_directory(directories[1]);
    let part = to.add_file(b"part", 9, 0o644, 7);
    to.close_directory(directories[1]);
    to.set_content(part, Hash([6; 32]), Some((pack, 20)));
    let tree =
        InputTree::decode(FileId([9; 16]), TreeBytes(Arc::new(to.finish()))).expect("a tree");
    inodes.add_page(chunk.inode, 0, Arc::new(tree));

    assert_eq!(
        at(&inodes, "r/002").map(|attr| attr.inode),
        Some(chunk.inode),
        "the kernel knows it"
    );
    assert_eq!(names(&inodes, chunk.inode, 9), ["part"]);
    assert_eq!(at(&inodes, "r/002/part").map(|attr| attr.length), Some(7));
    assert_eq!(
        names(
            &inodes,
            at(&inodes, "r/001").expect("it is visible").inode,
            9
        ),
        [""; 0]
    );

    let last = at(&inodes, "r/520").expect("it is visible").inode;
    assert_eq!(inodes.unlisted(last).map(|(_, page)| page), Some(1));
    assert_eq!(
        inodes
            .jobs_with(FileId::of(Hash([8; 32])))
            .collect::<Vec<_>>(),
        [JOB]
    );

    assert_eq!(inodes.withdraw(JOB).len(), 3, "the listing, the pack and x");
    assert_eq!(
        (inodes.attr(results), inodes.attr(chunk.inode)),
        (None, None)
    );

    inodes.add_page(last, 1, Arc::new(a_tree()));
    inodes
        .publish(JOB, 0, None, vec![input])
        .expect("it has no base");
    assert!(
        at(&inodes, "r").expect("it is visible").inode > last,
        "the kernel may remember the old names"
    );
}

#[test]
fn inputs_are_owned_by_the_user_of_their_job() {
    let mut inodes = InodeTable::new(0, 0);
    let other = JobId([2; 16]);
    let tree = |path: &[u8]| PublishedInput {
        path: path.into(),
        kind: InputKind::Tree(Arc::new(a_tree())),
    };
    inodes
        .publish(JOB, 1_001, None, vec![file(b"x", 1), tree(b"t")])
        .expect("it has no base");
    inodes
        .publish(other, 1_002, None, vec![file(b"x", 1), tree(b"t")])
        .expect("it has no base");
    for (job, user) in [(JOB, 1_001), (other, 1_002)] {
        for path in ["x", "t", "t/d/small", "t/large", "t/link"] {
            let found = find(&inodes, &inputs(job, path)).expect("it is visible");
            assert_eq!(found.user, user, "{path}");
            assert_eq!(inodes.attr(found.inode), Some(found));
        }
    }
    let files = [JOB, other].map(|job| {
        find(&inodes, &inputs(job, "x"))
            .expect("it is visible")
            .inode
    });
    assert_ne!(files[0], files[1]);
    assert_eq!(inodes.content(files[0]), inodes.content(files[1]));
    assert_eq!(inodes.attr(JOBS).map(|directory| directory.user), Some(0));
}

struct NoSource;

impl WorkspaceSource for NoSource {
    fn ask(&self, _: Vec<Vec<u8>>, _: u32) -> Result<FetchedNews, InputError> {
        unreachable!("the table sends no file requests")
    }
}

/// A layer with the directory `/data` and these files in it.
fn data_layer(state: EntryState, files: &[(&str, EntryState)]) -> Arc<InputTree> {
    let mut to = TreeWriter::new(0);
    to.open_directory(0);
    let data = to.add_directory(b"data", 0, 0o755);
    to.set_state(data, state, 0.into());
    to.close_directory(0);

    to.open_directory(data);
    for (name, state) in files {
        let file = to.add_file(name.as_bytes(), 0, 0o644, 1);
        to.set_state(file, *state, 0.into());
    }
    to.close_directory(data);

    let bytes = to.finish_layer();
    let file = FileId::of(content::hash_bytes(&bytes));
    let layer = InputTree::decode_layer(file, TreeBytes(Arc::new(bytes)), LayerRole::Other);
    Arc::new(layer.expect("a layer"))
}

#[test]
fn an_unlisted_directory_with_an_input_still_gets_its_names_from_uploads() {
    use EntryState::{Absent, Pending, Present};

    let spec = JobWorkspace {
        roots: vec![WorkspaceRoot {
            path: "/data".into(),
            real: "/data".into(),
        }],
        ..JobWorkspace::default()
    };
    let mounted = Arc::new(MountedWorkspace::new(
        JOB,
        spec,
        Box::new(NoSource),
        wire::Duration::ZERO,
    ));
    let workspace = PublishedInput {
        path: "w".into(),
        kind: InputKind::Workspace {
            workspace: mounted.clone(),
            layers: vec![data_layer(Pending, &[("known", Pending)])],
            path: "/".into(),
        },
    };
    let mut inodes = InodeTable::new(5, 0);
    inodes
        .publish(JOB, 0, None, vec![workspace, file(b"w/data/input", 1)])
        .expect("it has no base");

    let data = find(&inodes, &inputs(JOB, "w/data")).expect("it is visible");
    let data = data.inode;
    assert!(matches!(inodes.lookup(data, b"known"), Lookup::Found(_)));
    assert_eq!(inodes.lookup(data, b"a"), Lookup::Unknown);
    let missing = inodes.missing(data, Some(b"a")).expect("it is unknown");
    assert_eq!(missing.path.to_str(), Some("/data/a"));

    inodes.add_uploads(&mounted, &[data_layer(Pending, &[("a", Absent)])]);
    assert_eq!(inodes.lookup(data, b"a"), Lookup::Absent);
    assert!(inodes.missing(data, Some(b"a")).is_none());
    assert!(inodes.missing(data, None).is_some());

    let all = ["a", "b", "input", "known"].map(|name| (name, Pending));
    inodes.add_uploads(&mounted, &[data_layer(Present, &all)]);
    assert!(inodes.missing(data, None).is_none());
    assert_eq!(names(&inodes, data, 1), ["input", "known", "b"]);
    assert!(mounted.hidden_paths().is_empty());
}
