//! A `zg-storage` process that runs out of descriptors, or whose disk fails.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use content::{Source, hash_bytes};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use wire::{FileClass, FileId, FixedPart, HaveRequest, Message, PutBegin, PutBlock, PutCommit};

use crate::process::{RawClient, Running, Site, bytes, fetch};

const TIMEOUT: Duration = Duration::from_secs(30);
const ANY_PORT: &str = "tcp://127.0.0.1:*";

fn limit_files(running: &Running, files_max: u64) {
    let limit = Rlimit {
        current: Some(files_max),
        ..getrlimit(Resource::Nofile)
    };
    let pid = Pid::from_child(&running.child);
    prlimit(Some(pid), Resource::Nofile, limit).expect("the limit can be changed");
}

/// Lowers the limit of open files so that the process cannot open another one.
fn take_all_descriptors(running: &Running) {
    let open = PathBuf::from(format!("/proc/{}/fd", running.child.id()));
    let first_free = (0_u64..).find(|number| !open.join(number.to_string()).is_symlink());
    limit_files(running, first_free.expect("there is one"));
}

#[test]
fn a_commit_without_descriptors_succeeds_and_nothing_counts_as_damaged() {
    let site = Site::new();
    let running = site.start(ANY_PORT);
    let mut client = RawClient::connect(&site, &running);
    let content = b"committed without a descriptor";
    let hash = hash_bytes(content);
    let file_length = content.len() as u64;

    let begin = PutBegin {
        upload: 1,
        file_length,
        hash,
        ..PutBegin::DEFAULT
    };
    client.request(begin.frame(client.node, &[]));
    let block = PutBlock {
        upload: 1,
        ..PutBlock::DEFAULT
    };
    client.request([block.frame(client.node, &[]), content.to_vec()]);

    take_all_descriptors(&running);
    let commit = PutCommit {
        upload: 1,
        file_length,
        hash,
        ..PutCommit::DEFAULT
    };
    let answer = client.request(commit.frame(client.node, &[]));
    let message = Message::decode(&answer[0]).expect("a message");
    assert!(matches!(message, Message::PutDone(..)), "{message:?}");

    limit_files(&running, 256);
    let check = HaveRequest {
        num_files: 1,
        is_checked: true,
        ..HaveRequest::DEFAULT
    };
    let answer = client.request(check.frame(client.node, &FileId::of(hash).0));
    let message = Message::decode(&answer[0]).expect("a message");
    assert!(
        matches!(message, Message::HaveResponse(_, [1])),
        "{message:?}"
    );
}

#[test]
fn files_are_stored_while_strangers_keep_connecting() {
    let site = Site::new();
    let running = site.start(ANY_PORT);
    limit_files(&running, 128);
    let address = running.control.strip_prefix("tcp://").expect("it is TCP");

    let mut strangers = Vec::new();
    for round in 0..4 {
        for _ in 0..200 {
            strangers.push(TcpStream::connect(address).expect("it listens"));
        }

        let mut replica = site.connect(&running);
        let content = bytes(100 + round);
        let mut source = Source::of_bytes(content.clone());
        let stored = replica
            .put(&mut source, FileClass::Input, TIMEOUT)
            .expect("stored");
        assert_eq!(fetch(&mut replica, &stored, None).expect("read"), content);
    }
}

/// A mounted file system, which is unmounted when this is dropped.
struct Mounted(PathBuf);

impl Mounted {
    fn at(path: PathBuf, arguments: &[&str], source: &Path) -> Self {
        std::fs::create_dir(&path).expect("made");
        let mut mount = Command::new("mount");
        mount.args(arguments).arg(source).arg(&path);
        assert!(mount.status().expect("mount runs").success());
        Self(path)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // If this fails, a temporary directory is left.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn a_node_whose_fsync_fails_acknowledges_nothing_and_exits() {
    xtask::needs!(Root, LoopDevices, Program("mkfs.ext4"));
    // The disk has a size of 512 MiB, but only 16 MiB of backing storage. Writes succeed, and their
    // fsync fails.
    let site = Site::new();
    let tmpfs = ["-t", "tmpfs", "-o", "size=16m"];
    let backing = Mounted::at(site.path("backing"), &tmpfs, Path::new("tmpfs"));
    let image = backing.0.join("image");
    let mut mkfs = Command::new("mkfs.ext4");
    mkfs.args(["-q", "-N", "1000", "-O", "^has_journal"]);
    mkfs.arg(&image).arg("512M");
    assert!(mkfs.output().expect("mkfs runs").status.success());
    let _disk = Mounted::at(site.path("data"), &["-o", "loop"], &image);

    let mut running = site.start(ANY_PORT);
    let mut replica = site.connect_bulk(&running);
    let mut source = Source::of_bytes(vec![7; 32 << 20]);
    let put = replica.put(&mut source, FileClass::Input, Duration::from_secs(5));

    assert!(put.is_err(), "{put:?}");
    let status = running.child.try_wait().expect("it is our child");
    assert_eq!(status.map(|status| status.code()), Some(Some(1)));
}
