//! A real master process with sockets and a disk.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use node::{Certificate, Clock, Endpoint, EndpointConfig, PeerClass};
use rustix::process::{Pid, Signal, kill_process};
use wire::query::{ListJobs, TypedQuery};
use wire::record::JobRecord;
use wire::{BootNonce, JobId, Message, NodeId, PeerId, Role};

use crate::scenario::frames::*;

/// Longer than any step takes on a busy machine. Reached only if a test fails.
const PATIENCE: Duration = Duration::from_secs(60);

/// A directory with the keys and settings of a master, and the key of a client.
struct Site {
    dir: tempfile::TempDir,
    master: Certificate,
    client: Certificate,
}

impl Site {
    fn new(more_settings: &str) -> Site {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let master = Certificate::new()
            .with("role", "master")
            .with("node", MASTER);
        let client = Certificate::new().with("role", "client");
        std::fs::create_dir(path("certificates")).unwrap();
        master.save_secret(path("master.key_secret")).unwrap();
        client.save_public(path("certificates/client.key")).unwrap();
        content::save_receipt_key(&path("receipt.key"), &RECEIPT_KEY).unwrap();
        let settings = format!(
            "dir = 'data'\nname = 'm1'\nnode = '{MASTER}'\ncertificate = 'master.key_secret'\n\
             certificates_dir = 'certificates'\nbind = 'tcp://127.0.0.1:*'\nreceipt_key = 'receipt.key'\n{more_settings}"
        );
        std::fs::write(path("master.toml"), settings).unwrap();
        std::fs::create_dir(path("data")).unwrap();
        std::fs::write(path("data/INITIAL_MASTERS"), format!("{MASTER}\n")).unwrap();
        Site {
            dir,
            master,
            client,
        }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_zg-master"));
        command
            .arg(self.dir.path().join("master.toml"))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Starts a master and waits until it leads.
    fn start(&self) -> Running {
        let mut child = self.command().stderr(Stdio::null()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();
        let address = line
            .trim()
            .strip_prefix("ready: ")
            .unwrap_or_else(|| panic!("unexpected output '{line}'"))
            .to_owned();
        let config = EndpointConfig::new(CLIENT, BootNonce(1), self.client.clone());
        let mut endpoint = Endpoint::open(config).unwrap();
        let peer = endpoint
            .connect(
                &address,
                Some(self.master.public),
                Role::Master,
                PeerClass::Control,
            )
            .unwrap();
        Running {
            child,
            endpoint,
            peer,
        }
    }

    /// Starts a master that must fail, and returns its error.
    fn refused(&self) -> String {
        let mut child = self.command().spawn().unwrap();
        let mut replies = String::new();
        child
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut replies)
            .unwrap();
        let status = child.wait().unwrap();
        assert_eq!(status.code(), Some(1), "{replies}");
        replies.lines().last().unwrap_or_default().to_owned()
    }
}

struct Running {
    child: Child,
    endpoint: Endpoint,
    peer: PeerId,
}

impl Running {
    fn send(&mut self, frame: Vec<u8>) {
        self.endpoint.send(self.peer, frame).unwrap();
    }

    /// The next message from the master.
    fn next(&mut self) -> Vec<u8> {
        self.next_unless_exited().expect("the master runs")
    }

    fn next_unless_exited(&mut self) -> Option<Vec<u8>> {
        let clock = Clock::new();
        let end = clock.now() + PATIENCE;
        let mut next = None;
        let mut has_exited = false;
        while next.is_none() && !has_exited {
            assert!(clock.now() < end, "the master sends no message");
            has_exited = self.child.try_wait().unwrap().is_some();
            self.endpoint
                .wait(Some(clock.now() + Duration::from_millis(100)));
            self.endpoint
                .drain(1, &mut |_, _, frames| next = Some(frames[0].to_vec()));
        }
        next
    }

    fn next_text(&mut self) -> String {
        let frame = self.next();
        crate::scenario::describe(PeerId(0), &frame)
    }

    /// All jobs of the master.
    fn jobs(&mut self) -> Vec<JobRecord> {
        self.send(
            ListJobs {
                with_ended: true,
                ..ListJobs::default()
            }
            .frame(CLIENT, 9, 0),
        );
        let frame = self.next();
        let Ok(Message::Answer(_, body)) = Message::decode(&frame) else {
            panic!("{}", crate::scenario::describe(PeerId(0), &frame))
        };
        ListJobs::read_answer(body).unwrap().items
    }

    fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

const MASTER: NodeId = crate::scenario::MASTER;

fn job(n: u32) -> JobId {
    let mut id = [7; 16];
    id[..4].copy_from_slice(&n.to_be_bytes());
    JobId(id)
}

#[test]
fn acknowledged_jobs_survive_kill_9() {
    let site = Site::new("");
    let mut master = site.start();
    master.send(submit(1, job(1), &a_spec(1_000_000)));
    assert_eq!(master.next_text(), "0: job_accepted #1 number 1");
    // Send more requests than the master can answer before it is killed.
    for n in 2..=400 {
        master.send(submit(n.into(), job(n), &a_spec(3)));
    }
    let acknowledged: Vec<String> = (0..100).map(|_| master.next_text()).collect();
    assert_eq!(acknowledged[99], "0: job_accepted #101 number 101");
    master.kill();

    let mut master = site.start();
    let jobs = master.jobs();
    assert!(jobs.len() >= 101, "{} jobs came back", jobs.len());
    let numbered = jobs
        .iter()
        .zip(1..)
        .all(|(record, n)| record.number == u64::from(n) && record.job == job(n));
    assert!(numbered, "jobs keep their numbers");
    assert_eq!(jobs[0].counts.waiting, 1_000_000);
    master.send(submit(77, job(5), &a_spec(3)));
    assert_eq!(master.next_text(), "0: job_accepted #77 number 5");
}

// The page cache survives `kill -9`, so the test above would also pass without fsync.
#[test]
#[ignore = "ci"]
fn a_master_whose_fsync_fails_acknowledges_nothing_and_exits() {
    xtask::needs!(Root, Ptrace, Program("strace"));
    let site = Site::new("");
    let mut master = site.start();
    master.send(submit(1, job(1), &a_spec(3)));
    assert_eq!(master.next_text(), "0: job_accepted #1 number 1");

    let mut strace = Command::new("strace")
        .args(["-f", "-o", "/dev/null", "--inject=fdatasync:error=EIO"])
        .arg(format!("--attach={}", master.child.id()))
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(strace.stderr.take().unwrap()).lines();
    let line = lines.next().unwrap().unwrap();
    assert!(line.contains("attached"), "{line}");

    master.send(submit(2, job(2), &a_spec(3)));
    assert_eq!(master.next_unless_exited(), None);
    assert!(!master.child.wait().unwrap().success());
    strace.wait().unwrap();
}

#[test]
fn a_master_restarts_from_its_snapshot() {
    let site = Site::new("[timings]\nsnapshot_entries = 5\n");
    let mut master = site.start();
    for n in 1..=60 {
        master.send(submit(n.into(), job(n), &a_spec(2)));
        master.next_text();
    }
    master.send(cancel(99, job(3), 0, 1));
    assert_eq!(master.next_text(), "0: committed #99 changed 1");
    // Snapshots are written by a separate thread.
    let clock = Clock::new();
    let end = clock.now() + PATIENCE;
    while snapshots(&site.data()).is_empty() {
        assert!(clock.now() < end, "no snapshot was written");
        std::thread::park_timeout(Duration::from_millis(5));
    }
    master.kill();

    let mut master = site.start();
    let jobs = master.jobs();
    assert_eq!(jobs.len(), 60);
    assert_eq!((jobs[2].counts.canceled, jobs[2].counts.waiting), (1, 1));
    master.kill();

    let newest = snapshots(&site.data()).pop().unwrap();
    let mut bytes = std::fs::read(&newest).unwrap();
    bytes[3] ^= 1;
    std::fs::write(&newest, bytes).unwrap();
    let replies = site.refused();
    assert!(
        replies.contains(newest.to_str().unwrap()) && replies.contains("damaged"),
        "{replies}"
    );
}

fn snapshots(data: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(data.join("snapshots")).unwrap();
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|e| e == "snapshot"))
        .collect();
    paths.sort();
    paths
}

#[test]
fn a_master_does_not_start_in_an_empty_directory() {
    let site = Site::new("");
    std::fs::remove_dir_all(site.data()).unwrap();
    let replies = site.refused();
    assert!(
        replies.contains("zg cluster init") && replies.contains("data contains no master"),
        "{replies}"
    );
    assert!(!site.data().exists(), "no directory is created");
}

#[test]
fn a_directory_can_be_used_by_one_process_only() {
    let site = Site::new("");
    let _running = site.start();
    let replies = site.refused();
    assert!(replies.contains("in use"), "{replies}");
}

#[test]
fn a_master_with_a_full_disk_keeps_running() {
    let site = Site::new("free_bytes_min = 9000000000000000000\n");
    let mut child = site.command().stdout(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let answers = lines.find(|line| {
        line.as_ref()
            .is_ok_and(|line| line.contains("disk is full"))
    });
    assert!(answers.is_some(), "the log contains the reason");
    kill_process(Pid::from_child(&child), Signal::TERM).expect("the process exists");
    drop(lines);
    assert!(child.wait().unwrap().success());
}

#[test]
fn sigterm_stops_a_master() {
    let site = Site::new("");
    let mut master = site.start();
    kill_process(Pid::from_child(&master.child), Signal::TERM).expect("the process exists");
    assert!(master.child.wait().unwrap().success());
}
