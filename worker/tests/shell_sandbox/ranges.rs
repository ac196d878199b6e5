//! A slot process runs and collects appended runs by itself.

use std::fs;

use rustix::process::Signal;
use sandbox::{Collected, NextRun, PackManifest, SlotEvent, SlotReport};
use wire::SandboxLevel;
use worker::core::RunEnd;

use super::Sandboxed;
use crate::site::mounted::signal;
use crate::site::slot_dir::report;

impl Sandboxed {
    /// Starts the first script, and appends the others. They are the runs 1, 2, and so on.
    fn start_range(&mut self, first: &str, others: &[&str]) {
        self.set_modes();
        let mut start = self.script_with_inputs(first);
        start.pack_on_success = Some(self.pack_order(start.run, start.files.inputs.clone()));
        self.slot.start(start).expect("short enough");

        let mut runs = Vec::new();
        for script in others {
            let start = self.script(script);
            runs.push(NextRun {
                start,
                patterns: Vec::new(),
            });
        }
        assert_eq!(self.slot.append(runs), others.len());
        assert!(matches!(
            report(&mut self.slot),
            SlotReport::Started { run: 1, .. }
        ));
    }

    fn next_end(&mut self) -> (u64, RunEnd, Option<Collected>) {
        match report(&mut self.slot) {
            SlotReport::Exited {
                run,
                end,
                collected,
                ..
            } => (run, end, collected),
            other => panic!("a run was to end, not {other:?}"),
        }
    }

    fn next_collected(&mut self) -> Collected {
        self.next_end().2.expect("the slot collects the run")
    }
}

test_at_both_levels!(nothing_of_one_run_reaches_the_next);
fn nothing_of_one_run_reaches_the_next(mut sandboxed: Sandboxed) {
    let look = "find /zg/work /zg/out /zg/tmp /tmp/ /dev/shm | sort; cat /proc/sysvipc/shm
        set -- /proc/[0-9]*; echo $# processes; ls /proc/self/fd; umask; ulimit -n";
    let litter = "for at in . sub /zg/out /tmp /dev/shm; do echo x > $at/new; done; mkdir -p /tmp/a/b
        ipcmk -M 100 > /dev/null; setsid sleep 100 & umask 0; ulimit -n 50; echo out; echo error >&2";
    sandboxed.start_range(look, &[litter, look]);

    let clean = sandboxed.next_collected();
    assert!(clean.is_reset && clean.pack.is_none() && !clean.stdout.is_empty());

    let littered = sandboxed.next_collected();
    assert_eq!(
        [littered.stdout, littered.stderr],
        [&b"out\n"[..], b"error\n"]
    );
    let pack = std::io::Cursor::new(littered.pack.expect("it has outputs"));
    assert_eq!(PackManifest::read(pack, u64::MAX).unwrap().files.len(), 3);

    assert_eq!(sandboxed.next_collected(), clean);
}

test_at_both_levels!(a_range_ends_with_a_run_that_the_slot_cannot_collect);
fn a_range_ends_with_a_run_that_the_slot_cannot_collect(mut sandboxed: Sandboxed) {
    sandboxed.start_range("true", &["seq 5000", "echo wrong"]);
    sandboxed.next_collected();

    assert_eq!(sandboxed.next_end(), (2, RunEnd::Code(0), None));
    assert!(sandboxed.slot.is_idle());
    assert_eq!(sandboxed.dir.stdout().len(), 23_893);

    let start = sandboxed.script("echo right");
    assert_eq!(sandboxed.run(start), "right\n");
}

test_at_both_levels!(recalled_runs_never_start);
fn recalled_runs_never_start(mut sandboxed: Sandboxed) {
    let waiting = "echo 1 > /tmp/pid; while [ -s /tmp/pid ]; do sleep 0.01; done";
    sandboxed.start_range(waiting, &["echo wrong", "echo wrong"]);

    sandboxed.dir.pid_in("zg/tmp/pid");
    assert_eq!(sandboxed.slot.recall(), Some(2));
    fs::write(sandboxed.path("zg/tmp/pid"), "").unwrap();
    assert_eq!(sandboxed.next_end().0, 1);

    let start = sandboxed.script("echo right");
    assert_eq!(sandboxed.run(start), "right\n");
}

test_at_both_levels!(a_slot_that_dies_does_not_hide_which_run_has_started);
fn a_slot_that_dies_does_not_hide_which_run_has_started(mut sandboxed: Sandboxed) {
    sandboxed.start_range("true", &["true", "echo 1 > /tmp/pid; sleep 100", "true"]);
    sandboxed.dir.pid_in("zg/tmp/pid");
    signal(sandboxed.slot.pid(), Signal::KILL);

    assert_eq!([sandboxed.next_end().0, sandboxed.next_end().0], [1, 2]);
    let Some(SlotEvent::Died { unfinished, .. }) = sandboxed.slot.recv().unwrap() else {
        panic!("the slot was to die");
    };
    assert_eq!(unfinished, [3]);
}
