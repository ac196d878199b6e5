//! The file server of a live directory. No request may crash it, or reach beyond its root.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::sync::Arc;

use fuzz::Plan;
use live::message::{Bytes, Change, Lock, LockKind, Open, Request, Target};
use live::{FileServer, Unrestricted};
use wire::Record;

use crate::for_each_plan;

const CANARY: &[u8] = b"the content of a file outside";
const NAMES: [&str; 9] = ["a", "b", "up", "key", "outside", "canary", "..", ".", ""];

fn path(plan: &mut Plan<'_>) -> Bytes {
    let names = Vec::from_iter((0..=plan.below(3)).map(|_| *plan.pick(&NAMES)));
    Bytes(names.join("/").into_bytes())
}

fn target(plan: &mut Plan<'_>) -> Target {
    Target {
        path: path(plan),
        handle: plan.one_in(3).then(|| handle(plan)),
    }
}

fn handle(plan: &mut Plan<'_>) -> u64 {
    plan.below(5) as u64
}

fn lock(plan: &mut Plan<'_>) -> Lock {
    Lock {
        handle: handle(plan),
        owner: plan.one_in(2).then(|| handle(plan)),
        kind: *plan.pick(&[LockKind::Unlock, LockKind::Shared, LockKind::Exclusive]),
        start: plan.number(),
        length: plan.one_in(2).then(|| plan.number()),
    }
}

fn request(plan: &mut Plan<'_>) -> Request {
    match plan.below(18) {
        0 => Request::Stat(target(plan)),
        1 => Request::Change(Change {
            target: target(plan),
            mode: plan.one_in(2).then(|| plan.number() as u32 | 0o700),
            size: plan.one_in(2).then(|| plan.number()),
            accessed: None,
            modified: Some((plan.number() as i64, plan.number() as u32)),
        }),
        2 => Request::ReadLink(path(plan)),
        3 => Request::Make {
            path: path(plan),
            mode: (plan.below(16) as u32) << 12 | 0o6777,
        },
        4 => Request::Symlink {
            path: path(plan),
            target: path(plan),
        },
        5 => Request::Link {
            from: path(plan),
            to: path(plan),
        },
        6 => Request::Rename {
            from: path(plan),
            to: path(plan),
            may_replace: plan.one_in(2),
        },
        7 => Request::Remove {
            path: path(plan),
            is_directory: plan.one_in(2),
        },
        8 => Request::List(path(plan)),
        9 => Request::Read {
            handle: handle(plan),
            offset: plan.number(),
            length: plan.number() as u32,
        },
        10 => Request::Write {
            handle: handle(plan),
            offset: plan.one_in(2).then(|| plan.number()),
            bytes: path(plan),
        },
        11 => Request::Sync(target(plan)),
        12 => Request::Close(handle(plan)),
        13 => Request::Lock(lock(plan)),
        14 => Request::TestLock(lock(plan)),
        _ => Request::Open(Open {
            path: path(plan),
            reads: plan.one_in(2),
            writes: plan.one_in(2),
            truncates: plan.one_in(4),
            mode: plan.one_in(2).then_some(0o6777),
            is_exclusive: plan.one_in(4),
        }),
    }
}

/// Any change of an entry changes this.
fn version(path: &Path) -> (i64, i64, u32, u64) {
    let found = path.symlink_metadata().expect("it is still there");
    (
        found.mtime(),
        found.mtime_nsec(),
        found.mode(),
        found.nlink(),
    )
}

#[test]
fn a_file_server_stays_in_its_root() {
    for_each_plan!(600, |plan: &mut Plan<'_>| {
        let temporary = tempfile::tempdir().expect("a directory");
        let root = temporary.path().join("root");
        let outside = temporary.path().join("outside");
        let canary = outside.join("canary");
        fs::create_dir(&root).expect("a directory");
        fs::create_dir(&outside).expect("a directory");
        fs::write(&canary, CANARY).expect("a file");
        symlink("..", root.join("up")).expect("a symlink");
        symlink(&outside, root.join("outside")).expect("a symlink");
        symlink(&canary, root.join("key")).expect("a symlink");
        let watched = [temporary.path(), &outside, &canary];
        for path in watched {
            let time = std::time::UNIX_EPOCH;
            let file = File::open(path).expect("it exists");
            file.set_modified(time).expect("it is ours");
        }
        let before = watched.map(version);

        let server = FileServer::new(File::open(&root).expect("it exists").into());
        let session = server.session(Arc::new(Unrestricted));
        let mut frames = Vec::new();
        while !plan.is_over() {
            let mut record = request(plan).to_record();
            if plan.one_in(100) {
                let others = [record.clone()];
                plan.damage(&mut record, &others);
            }
            frames.extend((record.len() as u32).to_le_bytes());
            frames.extend(1_u64.to_le_bytes());
            frames.extend(record);
        }
        let mut replies = Vec::new();
        session.serve(&frames[..], &mut replies);

        assert!(!replies.windows(CANARY.len()).any(|it| it == CANARY));
        assert_eq!(watched.map(version), before);
    });
}
