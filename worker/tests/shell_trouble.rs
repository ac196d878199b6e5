//! A worker survives anything that programs do to its directories and slot processes.

use std::fs;

use crate::site::{Site, TIMEOUT, children, is_alive, wait_until, words};
use rustix::process::{Pid, Resource, Rlimit, Signal, WaitOptions, kill_process, prlimit, waitpid};
use wire::job::{ChunkLimits, JobSpec};
use wire::{Cause, JobId};

/// Runs the script once in each slot, then twice a program that writes output.
fn runs_succeed_after(site: &mut Site, script: &str) {
    for _ in 0..2 {
        site.shell(script, JobSpec::default());
    }
    for _ in 0..2 {
        let (result, streams) = site.shell(
            "echo out; echo err >&2; echo x >\"$ZG_OUTPUT_DIR/x\"",
            JobSpec::default(),
        );
        assert_eq!(result.cause, Cause::None, "after {script}: {streams:?}");
        assert_eq!(
            (streams.stdout(), streams.stderr()),
            ("out\n", "err\n"),
            "after {script}"
        );
        assert_eq!(streams.outputs["x"], b"x\n", "after {script}");
    }
}

#[test]
fn a_program_may_delete_its_slot_and_the_trash() {
    let mut site = Site::new();
    let mut running = site.start_in_cluster();
    for script in [
        "rm -rf \"$ZG_OUTPUT_DIR/..\"",
        "rm -rf \"$ZG_OUTPUT_DIR/../..\"",
        "rm -rf \"$ZG_OUTPUT_DIR/../../..\"",
        "rm -rf \"$ZG_OUTPUT_DIR/../../../../trash\"; touch \"$ZG_OUTPUT_DIR/x\"",
        "rm -rf \"$ZG_OUTPUT_DIR/../../../../trash\" \"$ZG_OUTPUT_DIR\"; touch \"$ZG_OUTPUT_DIR\"",
        "rm -rf \"$ZG_OUTPUT_DIR/../../spool\"; touch \"$ZG_OUTPUT_DIR/../../spool\"",
    ] {
        runs_succeed_after(&mut site, script);
    }
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_spool_path_that_is_not_a_file_does_not_break_its_slot() {
    let mut site = Site::new();
    let _running = site.start_in_cluster();
    for what in [
        "mkdir -p %/x",
        "mkfifo %",
        "ln -s /nowhere %",
        "ln -s /etc/passwd %",
    ] {
        for name in ["../spool/stdout", "../spool/stderr", "error"] {
            let path = format!("\"$(dirname \"$ZG_ERROR_FILE\")/{name}\"");
            runs_succeed_after(
                &mut site,
                &format!("rm -f {path}; {}", what.replace('%', &path)),
            );
        }
    }
}

#[test]
fn a_slot_that_cannot_be_cleaned_is_not_used() {
    let mut site = Site::new();
    let mut running = site.start_in_cluster();
    let script = "cd /; slots=${ZG_OUTPUT_DIR%/*/zg/out}; rm -rf \"$slots\"; touch \"$slots\"";
    let spec = JobSpec::of_command(words(&["sh", "-c", script]));
    let job = JobId::now();
    site.assign(job, 0, 1, b"", &[], &spec);
    let slots = site.path("data/slot");
    site.until("the program is there", |_| slots.is_file());
    for _ in 0..100 {
        site.serve();
    }
    assert!(
        !site.results.contains_key(&(job, 0)),
        "its slot cannot be cleaned yet"
    );
    assert_eq!(
        running.child.try_wait().expect("we own it"),
        None,
        "the worker has ended"
    );
    fs::remove_file(&slots).expect("it exists");
    site.until("the result", |site| site.results.contains_key(&(job, 0)));
    runs_succeed_after(&mut site, "true");
}

#[test]
#[ignore = "ci"]
fn outputs_nested_ten_thousand_directories_deep_fail_only_their_chunk() {
    xtask::needs!(Program("perl"));
    let mut site = Site::new();
    let mut running = site.start_in_cluster();
    let script = "echo out; exec perl -e 'chdir $ENV{ZG_OUTPUT_DIR}; for (1..10000) { mkdir q(d); chdir q(d) }'";
    let (result, streams) = site.shell(script, JobSpec::default());
    assert_eq!((result.cause, result.exit_code), (Cause::Policy, Some(0)));
    assert_eq!(streams.stdout(), "out\n");
    assert!(
        streams
            .stderr()
            .ends_with("is not kept: it is nested more than 256 directories deep\n")
    );
    runs_succeed_after(&mut site, "true");
    // Wait for the worker to delete the outputs: they are nested too deeply for the cleanup of the
    // test directory.
    let is_gone = |name: &str| {
        fs::read_dir(site.path(name)).is_ok_and(|mut entries| entries.next().is_none())
    };
    wait_until("the outputs are deleted", TIMEOUT, || {
        is_gone("data/outbox") && is_gone("data/trash")
    });
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn the_death_of_slot_processes_does_not_stop_the_worker() {
    let mut site = Site::new();
    let mut running = site.start_in_cluster();
    // The first chunk kills its slot process; others end at the same moment and start in its slot.
    let script = "[ $ZG_CHUNK = 0 ] || exec true; kill -9 $PPID; sleep 100";
    for _ in 0..10 {
        let spec = JobSpec {
            array: wire::ArraySpec::parse("0-7").expect("an array"),
            ..JobSpec::of_command(words(&["sh", "-c", script]))
        };
        let job = site.run(b"", &[], &spec);
        assert_eq!(site.results[&(job, 0)].cause, Cause::Signal);
        assert_eq!(site.results[&(job, 7)].cause, Cause::None);
    }
    // Times out if the worker has stopped.
    let (result, _) = site.shell(
        "true",
        JobSpec {
            limits: ChunkLimits {
                time_limit_ms: Some(10_000),
                ..ChunkLimits::default()
            },
            ..JobSpec::default()
        },
    );
    assert_eq!(result.cause, Cause::None);
    assert_eq!(running.terminate(), Some(0));
}

/// Returns the descendants of a process at this depth. Below a worker are the processes outside the
/// sandboxes (1), the slot processes (2), and the programs (3).
fn descendants(pid: u32, depth: u32) -> Vec<u32> {
    if depth == 0 {
        return vec![pid];
    }
    children(pid)
        .split_whitespace()
        .flat_map(|child| descendants(child.parse().expect("an id"), depth - 1))
        .collect()
}

/// Kills a slot process. Its sandbox cannot end until the test reaps `traced`, which is a process
/// in the sandbox.
fn kill_slowly(slot: u32, traced: u32) -> Pid {
    // SAFETY: this request takes no pointers.
    let result = unsafe { libc::ptrace(libc::PTRACE_SEIZE, traced, 0_usize, 0_usize) };
    assert_eq!(result, 0);

    let pid = |pid: u32| Pid::from_raw(pid as i32).expect("not zero");
    kill_process(pid(slot), Signal::KILL).expect("it runs");
    wait_until("the traced process is killed", TIMEOUT, || {
        !is_alive(traced)
    });
    pid(traced)
}

#[test]
fn other_slots_work_while_the_processes_of_a_dead_slot_are_ending() {
    xtask::needs!(UserNamespaces, Ptrace);
    let mut site = Site::new();
    let mut running = site.start_in_cluster_with("sandbox = true");
    let (worker, job) = (running.child.id(), JobId::now());
    site.assign(
        job,
        0,
        1,
        b"",
        &[],
        &JobSpec::of_command(words(&["sleep", "100"])),
    );
    site.until("the program runs", |_| !descendants(worker, 3).is_empty());
    let traced = kill_slowly(descendants(worker, 2)[0], descendants(worker, 3)[0]);

    assert_eq!(site.shell("true", JobSpec::default()).0.cause, Cause::None);
    assert!(
        !site.results.contains_key(&(job, 0)),
        "the worker has waited for the dead slot"
    );
    waitpid(Some(traced), WaitOptions::empty()).expect("this thread traces it");
    site.until("the result", |site| site.results.contains_key(&(job, 0)));
    assert_eq!(site.results[&(job, 0)].cause, Cause::Interrupted);
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_chunk_waits_until_its_dead_slot_is_replaced() {
    xtask::needs!(UserNamespaces, Ptrace);
    let mut site = Site::new();
    let running = site.start_in_cluster_with("sandbox = true");
    let (worker, job) = (running.child.id(), JobId::now());
    let slot = descendants(worker, 2)[0];
    let traced = kill_slowly(slot, slot);
    let threads = || {
        fs::read_dir(format!("/proc/{worker}/task"))
            .expect("it runs")
            .flatten()
    };
    let is_killer = |thread: fs::DirEntry| {
        fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"slot-killer\n")
    };
    site.until("the worker has noticed the death", |_| {
        threads().any(is_killer)
    });

    site.assign(
        job,
        0,
        2,
        b"",
        &[],
        &JobSpec {
            array: wire::ArraySpec::parse("0-1").expect("an array"),
            ..JobSpec::of_command(words(&["true"]))
        },
    );
    site.until("the result from the other slot", |site| {
        site.results.contains_key(&(job, 1))
    });
    waitpid(Some(traced), WaitOptions::empty()).expect("this thread traces it");
    site.until("the result", |site| site.results.contains_key(&(job, 0)));
    assert_eq!(site.results[&(job, 0)].cause, Cause::None);
}

#[test]
fn changed_limits_of_a_slot_do_not_affect_the_next_program() {
    let mut site = Site::new();
    let _running = site.start_in_cluster();
    let (_, streams) = site.shell("ulimit -n; echo $PPID", JobSpec::default());
    let text = streams.stdout();
    let (limit, slot) = text.trim().split_once('\n').expect("two lines");
    let slot = Pid::from_raw(slot.parse().expect("a number"));
    // With this limit, the slot process could not open the files of a program.
    prlimit(
        slot,
        Resource::Nofile,
        Rlimit {
            current: Some(4),
            maximum: Some(1024),
        },
    )
    .expect("the process exists");
    let (result, streams) = site.shell("ulimit -n", JobSpec::default());
    assert_eq!(
        (result.cause, streams.stdout().trim()),
        (Cause::None, limit),
        "{streams:?}"
    );
}
