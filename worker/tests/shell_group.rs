//! Cgroups limit memory and processes, and leave no process behind.

use std::fs;
use std::process::Command;

use crate::site::mounted::signal;
use crate::site::slot_dir::{EXECUTABLE, SlotDir, no_sandbox, report, run, started, string};
use crate::site::{TIMEOUT, children, groups_of, is_alive, wait_until};
use rustix::process::Signal;
use sandbox::{Groups, SlotEvent, SlotLink, SlotReport, SlotSettings, StartError};
use wire::NodeId;
use worker::core::RunEnd;

const MIB: u64 = 1 << 20;
/// A limit at which the kernel prefers even a tiny program to the slot process. It adds the limit
/// to the program's size, and counts all mapped code of the slot process: 25 MiB in this build.
const ABOVE_SLOT_PROCESS: u64 = 64 * MIB;

/// A shell function that uses `$1` bytes of memory and prints that number.
const TAKE: &str = "take() { head -c $1 /dev/zero | tail | wc -c; }";

fn some_groups(node: NodeId) -> Groups {
    Groups::open(node).expect("root can create groups")
}

fn slot_in(groups: &Groups, slot: u32) -> SlotLink {
    let group = groups
        .slot(slot, false)
        .expect("it can be made")
        .expect("there are groups");
    let group = group
        .directories()
        .iter()
        .map(|path| string(path.as_os_str().as_encoded_bytes()))
        .collect();
    let settings = SlotSettings {
        group,
        ..no_sandbox()
    };
    SlotLink::spawn(EXECUTABLE.as_ref(), settings).expect("the worker's executable is there")
}

#[test]
fn a_run_beyond_its_memory_limit_is_killed_with_all_its_processes() {
    xtask::needs!(Root, Cgroups);
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    let slot_process = slot.pid();

    let mut start = dir.script(&format!("{TAKE}; take 200000000; sleep 1000"));
    start.limits.memory = Some(64 * MIB);
    let over = run(&mut slot, start);
    assert_eq!(over.end, RunEnd::OutOfMemory);
    assert!(
        (60 * MIB..=64 * MIB).contains(&over.memory_peak_bytes.unwrap_or(0)),
        "{over:?}"
    );

    let mut start = dir.script(&format!("{TAKE}; take 20000000"));
    start.limits.memory = Some(64 * MIB);
    let within = run(&mut slot, start);
    assert_eq!(
        (within.end, within.memory_peak_bytes),
        (RunEnd::Code(0), None)
    );
    assert_eq!(dir.stdout(), b"20000000\n");

    // The limit applied to that run, not to the slot.
    assert_eq!(
        run(&mut slot, dir.script(&format!("{TAKE}; take 200000000"))).end,
        RunEnd::Code(0)
    );
    assert_eq!(dir.stdout(), b"200000000\n");
    assert_eq!(slot.pid(), slot_process);
    assert!(is_alive(slot_process));
}

#[test]
fn an_out_of_memory_kill_counts_even_if_the_program_exits_with_0() {
    xtask::needs!(Root, Cgroups);
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    let mut start = dir.script(&format!("{TAKE}; take 200000000; exit 0"));
    start.limits.memory = Some(32 * MIB);
    assert_eq!(run(&mut slot, start).end, RunEnd::OutOfMemory);
}

#[test]
fn the_kernel_kills_a_process_of_the_run_and_not_the_slot_process() {
    xtask::needs!(Root, Cgroups);
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    for _ in 0..3 {
        // The slot process has the program's OOM score until it is scheduled again after the start.
        let wait = "while [ $(cat /proc/$PPID/oom_score_adj) = 1000 ]; do :; done";
        let mut start = dir.script(&format!("{wait}; while :; do sleep 1000 & done"));
        start.limits.memory = Some(ABOVE_SLOT_PROCESS);
        assert_eq!(run(&mut slot, start).end, RunEnd::OutOfMemory);
    }
    // On a busy machine, killed processes may take longer to end than the slot process waits before
    // it reports.
    wait_until("all processes are reaped", TIMEOUT, || {
        children(slot.pid()).is_empty()
    });
    assert_eq!(slot.try_recv(), None);
}

#[test]
fn leftover_in_memory_files_do_not_kill_the_slot_process() {
    xtask::needs!(Root, Cgroups);
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    let path = format!("/dev/shm/zg-{node}");
    let mut start = dir.script(&format!(
        "head -c 100000000 /dev/zero >{path}; exec tail -c +1 {path} | tail >{path}2"
    ));
    start.limits.memory = Some(ABOVE_SLOT_PROCESS);
    let ended = run(&mut slot, start).end;
    // The slot process itself needs memory to receive the next command.
    let long = vec![b'x'; 100_000];
    let arguments = [&[&b"-c"[..], b"exit 3"], &[&long[..]; 20][..]].concat();
    let after = run(&mut slot, dir.program("/bin/sh", &arguments)).end;
    let _ = (fs::remove_file(&path), fs::remove_file(format!("{path}2")));
    assert_eq!((ended, after), (RunEnd::OutOfMemory, RunEnd::Code(3)));
}

#[test]
fn an_out_of_memory_kill_between_two_runs_does_not_count_for_the_second() {
    xtask::needs!(Root, Cgroups);
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    let mut start = dir.script("exit 0");
    start.limits.memory = Some(ABOVE_SLOT_PROCESS);
    assert_eq!(run(&mut slot, start).end, RunEnd::Code(0));

    // This process stands for one that has outlived the main process of the first run.
    let script = r#"for group; do echo $$ > "$group/0/cgroup.procs"; done
        echo 1000 > /proc/self/oom_score_adj
        head -c 200000000 /dev/zero | tail > /dev/null"#;
    let mut leftover = Command::new("sh");
    leftover.args(["-c", script, "sh"]).args(groups_of(node));
    let status = leftover.status().expect("sh exists");
    assert!(!status.success(), "the kernel kills it");

    assert_eq!(run(&mut slot, dir.script("exit 3")).end, RunEnd::Code(3));
}

#[test]
fn a_memory_limit_below_the_current_usage_fails_the_start() {
    xtask::needs!(Root, Cgroups);
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    let mut start = dir.script("exit 0");
    start.limits.memory = Some(1);
    slot.start(start).expect("short enough");
    let error = match report(&mut slot) {
        SlotReport::Failed { error, .. } => error,
        other => panic!("one byte is not enough for a program, but {other:?}"),
    };
    let StartError {
        exit_code,
        errno,
        message,
    } = error;
    assert_eq!((exit_code, errno), (126, libc::EBUSY));
    assert!(
        message.contains("cannot limit memory to 1 bytes"),
        "{message}"
    );
    assert_eq!(run(&mut slot, dir.script("exit 0")).end, RunEnd::Code(0));
}

#[test]
fn a_fork_bomb_is_stopped_by_the_process_limit() {
    xtask::needs!(Root, Cgroups, Program("/bin/dash"));
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    let mut limits = groups_of(node)
        .into_iter()
        .map(|home| home.join("0/pids.max"))
        .filter(|path| path.exists());
    let limit = limits.next().expect("processes are counted here");
    assert_eq!(fs::read_to_string(&limit).expect("a file"), "4096\n");
    // Lower the limit, so that the fork bomb does not overload the machine.
    fs::write(&limit, "50").expect("ours");
    let start = dir.program("/bin/dash", &[b"-c", b"while :; do sleep 1000 & done"]);
    // Unlike bash, this shell exits at once when it cannot fork.
    assert_eq!(run(&mut slot, start).end, RunEnd::Code(2));
    assert_eq!(children(slot.pid()), "");
    assert_eq!(run(&mut slot, dir.script("exit 0")).end, RunEnd::Code(0));
}

#[test]
fn daemons_die_with_their_slot_process() {
    xtask::needs!(Root, Cgroups);
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    let start = dir.script("setsid sh -c 'echo $$ >daemon; exec sleep 1000' & sleep 1000");
    let main = started(&mut slot, start);
    let daemon = dir.pid_in("daemon");
    signal(slot.pid(), Signal::KILL);
    let died = slot.recv().expect("the link is readable");
    let Some(SlotEvent::Died {
        died_before_ready: false,
        is_out_of_memory: false,
        ..
    }) = died
    else {
        panic!("{died:?}")
    };
    assert_eq!([main, daemon].map(is_alive), [false; 2]);
    // The cgroup is reused.
    let mut slot = slot_in(&groups, 0);
    assert_eq!(run(&mut slot, dir.script("exit 0")).end, RunEnd::Code(0));
}

#[test]
fn a_death_before_the_slot_process_is_ready_is_reported_as_such() {
    let mut slot = SlotLink::spawn("/bin/false".as_ref(), no_sandbox()).expect("it exists");
    let died = slot.recv().expect("the link is readable");
    let Some(SlotEvent::Died {
        died_before_ready: true,
        ..
    }) = died
    else {
        panic!("{died:?}")
    };
}

#[test]
fn groups_are_removed_with_their_last_user() {
    xtask::needs!(Root, Cgroups);
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    let other = slot_in(&groups, 1);
    // A program may create its own cgroups and move there.
    let homes = groups_of(node);
    let inner = homes[0].join("0/inner");
    let hide = format!(
        "mkdir {0}; echo 0 >{0}/cgroup.procs; echo $$ >hidden; sleep 1000",
        inner.display()
    );
    let start = dir.script(&hide);
    let hidden = started(&mut slot, start);
    assert_eq!(dir.pid_in("hidden"), hidden);
    drop(slot);
    assert!(!is_alive(hidden));
    assert!(
        homes
            .iter()
            .all(|home| !home.join("0").exists() && home.join("1").exists()),
        "{homes:?}"
    );
    drop(other);
    drop(groups);
    assert!(groups_of(node).is_empty());
}

#[test]
fn the_next_start_kills_leftover_processes() {
    xtask::needs!(Root, Cgroups);
    let node = NodeId::random();
    let groups = some_groups(node);
    let (mut dir, mut slot) = (SlotDir::new(), slot_in(&groups, 0));
    let main = started(&mut slot, dir.script("setsid sleep 1000 & sleep 1000"));
    // The worker and its slot process are killed at the same time, so neither cleans up.
    signal(slot.pid(), Signal::KILL);
    std::mem::forget((slot, groups));
    assert!(is_alive(main));
    let groups = some_groups(node);
    wait_until("the program is killed", TIMEOUT, || !is_alive(main));
    assert!(groups_of(node).iter().all(|home| !home.join("0").exists()));
    let mut slot = slot_in(&groups, 0);
    assert_eq!(run(&mut slot, dir.script("exit 0")).end, RunEnd::Code(0));
}
