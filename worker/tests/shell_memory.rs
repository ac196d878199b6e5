//! A worker limits the memory of its runs, and leaves no cgroup behind.

use std::fs;
use std::path::Path;
use std::process::ExitStatus;

use crate::site::{Running, Site, children, groups_of, is_alive, words};
use rustix::process::{Pid, Signal, kill_process};
use wire::Cause;
use wire::job::{ChunkLimits, JobSpec};

const MIB: u64 = 1 << 20;
/// `tail` keeps all 200 MB in memory, because its input contains no newline.
const TAKE_200_MB: &str = "head -c 200000000 /dev/zero | tail | wc -c";

fn with_memory(memory: u64) -> JobSpec {
    JobSpec {
        limits: ChunkLimits {
            memory: Some(memory),
            ..ChunkLimits::default()
        },
        ..JobSpec::default()
    }
}

/// Signals processes, some of which may have ended.
fn signal_all(pids: &str, signal: Signal) {
    for pid in pids.split_whitespace() {
        let pid = Pid::from_raw(pid.parse().expect("a number")).expect("it is not 0");
        let _ = kill_process(pid, signal);
    }
}

/// Waits for a worker that stops by itself.
fn ended(site: &mut Site, running: &mut Running) -> ExitStatus {
    let mut status = None;
    site.until("the worker's end", |_| {
        status = running.child.try_wait().expect("we own it");
        status.is_some()
    });
    status.expect("the loop ends with one")
}

#[test]
fn a_chunk_beyond_its_memory_limit_fails_and_reports_its_usage() {
    xtask::needs!(Root, Cgroups);
    let mut site = Site::new();
    let mut running = site.start_in_cluster();
    let (result, streams) = site.shell(
        &format!("echo begun >&2; {TAKE_200_MB}; exit 0"),
        with_memory(64 * MIB),
    );
    assert_eq!(
        (result.cause, result.exit_code, result.signal),
        (Cause::Oom, None, Some(9))
    );
    let output = streams.stderr().lines().collect::<Vec<_>>();
    let last = output[output.len() - 1];
    assert_eq!(output[0], "begun");
    assert!(
        last.starts_with("zg: killed: out of memory: 6"),
        "{output:?}"
    );
    assert!(last.ends_with(" MiB used (limit: 64 MiB)"), "{output:?}");

    let (result, streams) = site.shell(TAKE_200_MB, with_memory(512 * MIB));
    assert_eq!(
        (result.cause, streams.stdout()),
        (Cause::None, "200000000\n")
    );
    let (result, _) = site.shell(TAKE_200_MB, JobSpec::default());
    assert_eq!(result.cause, Cause::None);
    assert!(!groups_of(site.node()).is_empty());
    assert_eq!(running.terminate(), Some(0));
    assert!(groups_of(site.node()).is_empty());
}

#[test]
fn without_groups_a_program_that_keeps_too_much_memory_is_killed() {
    xtask::needs!(Program("perl"));
    let mut site = Site::new();
    let mut running = site.start_in_cluster_with("groups = false");
    let hold = "echo begun; exec perl -e '$x = \"x\" x 200_000_000; sleep 100'";
    let (result, streams) = site.shell(hold, with_memory(64 * MIB));
    assert_eq!((result.cause, streams.stdout()), (Cause::Oom, "begun\n"));
    assert_eq!(
        site.shell(TAKE_200_MB, with_memory(1 << 30)).0.cause,
        Cause::None
    );
    assert!(groups_of(site.node()).is_empty());
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_killed_worker_leaves_neither_process_nor_group() {
    xtask::needs!(Root, Cgroups);
    let mut site = Site::new();
    let mut running = site.start_in_cluster();
    let pids = start_a_daemon(&mut site);
    running.kill();
    site.until("all processes have ended", |site| {
        !pids.iter().any(is_alive) && groups_of(site.node()).is_empty()
    });
}

#[test]
fn processes_left_by_a_killed_worker_and_its_slots_are_killed_at_the_next_start() {
    xtask::needs!(Root, Cgroups);
    let mut site = Site::new();
    let mut running = site.start_in_cluster();
    let pids = start_a_daemon(&mut site);
    let slots = children(running.child.id());
    // Stopped slot processes cannot clean up when the worker dies.
    signal_all(&slots, Signal::STOP);
    running.kill();
    signal_all(&slots, Signal::KILL);
    assert!(
        pids.iter().all(is_alive),
        "no process was left to kill them"
    );
    assert!(!groups_of(site.node()).is_empty());
    let mut running = site.start_in_cluster();
    site.until("all processes have ended", |_| !pids.iter().any(is_alive));
    assert_eq!(
        site.shell("true", with_memory(64 * MIB)).0.cause,
        Cause::None
    );
    assert_eq!(running.terminate(), Some(0));
    assert!(groups_of(site.node()).is_empty());
}

/// Starts a chunk that keeps running and has a daemon, and returns both process ids.
fn start_a_daemon(site: &mut Site) -> Vec<String> {
    let path = site.path("pids");
    let script = format!(
        "echo $$ >{0}.1; setsid sh -c 'echo $$ >{0}.2; mv {0}.1 {0}; cat {0}.2 >>{0}; exec sleep 1000' & sleep 1000",
        path.display()
    );
    let spec = JobSpec::of_command(words(&["sh", "-c", &script]));
    site.assign(wire::JobId::now(), 0, 1, b"", &[], &spec);
    let mut pids = Vec::new();
    site.until("both run", |_| {
        pids = fs::read_to_string(Path::new(&path))
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect();
        pids.len() == 2
    });
    pids
}

#[test]
fn a_program_that_repeatedly_kills_its_slot_process_does_not_stop_the_worker() {
    let mut site = Site::new();
    let mut running = site.start_in_cluster();
    for _ in 0..8 {
        let spec = JobSpec {
            array: wire::ArraySpec::parse("0-3").expect("an array"),
            ..JobSpec::default()
        };
        let (result, _) = site.shell("kill -9 $PPID", spec);
        assert_eq!(result.cause, Cause::Signal);
    }
    assert_eq!(site.shell("true", JobSpec::default()).0.cause, Cause::None);
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_worker_whose_slot_processes_cannot_start_exits_without_failing_a_chunk() {
    let mut site = Site::new();
    // Without a mount, the worker's only children are slot processes. With one, it would keep
    // restarting its watchdog.
    let mut running = site.start_in_cluster_with("fuse = false");
    assert_eq!(site.shell("true", JobSpec::default()).0.cause, Cause::None);
    // Simulates an upgrade of the machine: from now on the executable cannot be loaded.
    fs::create_dir(site.path("lib")).expect("created");
    fs::write(site.path("lib/libc.so.6"), "half of a library").expect("written");
    signal_all(&children(running.child.id()), Signal::KILL);
    site.until("the slot processes are gone", |_| {
        children(running.child.id()).is_empty()
    });
    let job = wire::JobId::now();
    site.assign(job, 0, 1, b"", &[], &JobSpec::of_command(["true"]));
    assert_eq!(ended(&mut site, &mut running).code(), Some(1));
    assert!(!site.results.contains_key(&(job, 0)), "it has not started");
    assert!(groups_of(site.node()).is_empty());
}
