//! A slot process runs real programs, reports how they ended and what they used, and leaves no
//! process behind.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command as Program, Stdio};

use crate::site::mounted::signal;
use crate::site::slot_dir::{
    EXECUTABLE, SlotDir, a_slot, end, failure, no_sandbox, report, run, started, string,
};
use crate::site::{children, is_alive};
use rustix::process::Signal;
use sandbox::{SlotCommand, SlotEvent, SlotReport};
use worker::core::RunEnd;

#[test]
fn a_program_that_does_nothing_exits_with_0() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let end = run(&mut slot, dir.program("/bin/true", &[]));
    assert_eq!(end.end, RunEnd::Code(0));
    assert!(
        end.usage.max_rss_kib > 0 && end.usage.duration_us > 0,
        "{end:?}"
    );
    assert!(slot.is_idle());
    assert_eq!(slot.try_recv(), None);
}

#[test]
fn exit_codes_and_signals_are_distinguished() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    assert_eq!(
        run(&mut slot, dir.script("exit 137")).end,
        RunEnd::Code(137)
    );
    assert_eq!(
        run(&mut slot, dir.script("kill -9 $$")).end,
        RunEnd::Signal(libc::SIGKILL as u8)
    );
    assert_eq!(
        run(&mut slot, dir.script("exit 255")).end,
        RunEnd::Code(255)
    );
}

#[test]
fn a_missing_program_fails_with_127() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let missing = [
        &b"/no/such/program"[..],
        b"no-such-program",
        b"./no-such-program",
        b"",
    ];
    for program in missing {
        let (exit_code, message) = failure(&mut slot, dir.program(program, &[]));
        assert_eq!(
            (exit_code, message.contains("No such file")),
            (127, true),
            "{message}"
        );
    }
    assert_eq!(run(&mut slot, dir.script("")).end, RunEnd::Code(0));
}

#[test]
fn a_program_that_cannot_be_executed_fails_with_126_and_a_reason() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    dir.file("data", "", 0o644);
    let (exit_code, message) = failure(&mut slot, dir.program("./data", &[]));
    assert_eq!(
        (exit_code, message.contains("Permission denied")),
        (126, true),
        "{message}"
    );
    let (exit_code, message) = failure(&mut slot, dir.program("/tmp", &[]));
    assert_eq!(
        (exit_code, message.contains("/tmp")),
        (126, true),
        "{message}"
    );

    let mut start = dir.program("/bin/true", &[]);
    start.directory = string("/no/such/directory");
    let (exit_code, message) = failure(&mut slot, start);
    assert_eq!(
        (exit_code, message.contains("/no/such/directory")),
        (126, true),
        "{message}"
    );

    let mut start = dir.program("/bin/true", &[]);
    start.streams.stdin_inputs = Some(string("/"));
    start.streams.stdin = Some(string("no/such/input"));
    let (exit_code, message) = failure(&mut slot, start);
    assert_eq!(
        (exit_code, message.contains("standard input")),
        (126, true),
        "{message}"
    );

    // More than the kernel accepts, in total and in one argument.
    let many = vec![&[b'x'; 1000][..]; 7000];
    for arguments in [&many[..], &[&[b'x'; 200_000]]] {
        let (exit_code, message) = failure(&mut slot, dir.program("/bin/true", arguments));
        assert_eq!(
            (exit_code, message.contains("Argument list too long")),
            (126, true),
            "{message}"
        );
    }
    assert_eq!(run(&mut slot, dir.script("")).end, RunEnd::Code(0));
}

#[test]
fn a_script_that_names_no_interpreter_runs_in_the_shell() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    dir.file("script", "printf '%s,' \"$@\"; exit 3\n", 0o755);
    assert_eq!(
        run(&mut slot, dir.program("./script", &[b"a b", b"c"])).end,
        RunEnd::Code(3)
    );
    assert_eq!(dir.stdout(), b"a b,c,");
}

#[test]
fn a_bare_name_is_found_in_the_path_of_the_run() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    fs::create_dir_all(dir.path("bin/true")).expect("the temporary directory is writable");
    fs::create_dir(dir.path("own")).expect("the temporary directory is writable");
    dir.file("own/true", "#!/bin/sh\necho own\n", 0o755);
    let mut start = dir.program("true", &[]);
    start.variables = vec![string("PATH=/nowhere:bin:own:/bin")];
    assert_eq!(run(&mut slot, start).end, RunEnd::Code(0));
    assert_eq!(dir.stdout(), b"own\n");
}

#[test]
fn arguments_and_variables_arrive_byte_for_byte() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let words = [
        &b"two words"[..],
        b"",
        b"new\nline",
        b"\xff\xfe",
        b"'\"$x\\",
    ];
    let mut arguments = vec![
        &b"-c"[..],
        b"printf '%s\\0' \"$@\" \"$ODD\"; grep -zc = /proc/$$/environ",
        b"sh",
    ];
    arguments.extend(words);
    let mut start = dir.program("/bin/sh", &arguments);
    start.variables = vec![
        string("PATH=/bin:/usr/bin"),
        string(b"ODD=\xfe\tx"),
        string("PWD=/"),
    ];
    assert_eq!(run(&mut slot, start).end, RunEnd::Code(0));
    let mut expected = words.join(&0);
    // The environment contains only these three environment variables, and none of the worker's.
    expected.extend_from_slice(b"\0\xfe\tx\x003\n");
    assert_eq!(dir.stdout(), expected);
}

#[test]
fn a_megabyte_of_arguments_arrives() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let mut arguments = vec![&b"-c"[..], b"echo $#", b"sh"];
    arguments.extend(vec![&[b'x'; 1000][..]; 1000]);
    assert_eq!(
        run(&mut slot, dir.program("/bin/sh", &arguments)).end,
        RunEnd::Code(0)
    );
    assert_eq!(dir.stdout(), b"1000\n");
}

#[test]
fn a_program_starts_with_no_signal_blocked_or_ignored_and_only_its_three_files() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    // The fourth open file is the directory that `ls` is listing.
    let script =
        "sed -n 's/^Sig\\(Blk\\|Ign\\):\t//p' /proc/self/status; ls /proc/self/fd | wc -l; nice";
    assert_eq!(run(&mut slot, dir.script(script)).end, RunEnd::Code(0));
    let stdout = String::from_utf8(dir.stdout()).expect("numbers");
    let [blocked, ignored, files, niceness] = stdout.lines().collect::<Vec<_>>()[..] else {
        panic!("{stdout}")
    };
    let signals = |mask| u64::from_str_radix(mask, 16).expect("a hexadecimal mask");
    // glibc keeps two real-time signals for itself. Its posix_spawn, which has started this test,
    // ignores them.
    assert_eq!(
        (signals(blocked), signals(ignored) & !0x1_8000_0000, files),
        (0, 0, "4")
    );
    let own = Program::new("nice").output().expect("nice is there");
    let own: i32 = String::from_utf8_lossy(&own.stdout)
        .trim()
        .parse()
        .expect("a number");
    assert_eq!(niceness, (own + 5).min(19).to_string());
}

#[test]
fn a_spool_file_holds_the_output_of_the_last_run_only() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    assert_eq!(
        run(&mut slot, dir.script("echo a long line; echo error >&2")).end,
        RunEnd::Code(0)
    );
    assert_eq!(dir.stdout(), b"a long line\n");
    assert_eq!(
        fs::read(dir.path("stderr")).expect("a run created it"),
        b"error\n"
    );
    assert_eq!(run(&mut slot, dir.script("echo b")).end, RunEnd::Code(0));
    assert_eq!(dir.stdout(), b"b\n");
    assert_eq!(fs::read(dir.path("stderr")).expect("a run created it"), b"");
}

#[test]
fn opening_standard_output_again_truncates_nothing() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    assert_eq!(
        run(
            &mut slot,
            dir.script("seq 3; echo 4 >/dev/stdout; echo 5 >/proc/self/fd/1")
        )
        .end,
        RunEnd::Code(0)
    );
    assert_eq!(dir.stdout(), b"1\n2\n3\n4\n5\n");
}

#[test]
fn a_program_may_write_to_a_file_of_the_machine() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    for _ in 0..2 {
        let mut start = dir.script("echo line; echo why >&2");
        start.streams.stdout_file = Some(string(dir.path("log").as_os_str().as_bytes()));
        assert_eq!(run(&mut slot, start).end, RunEnd::Code(0));
    }
    assert_eq!(
        fs::read(dir.path("log")).expect("it was created"),
        b"line\nline\n"
    );
    assert!(!dir.path("stdout").exists());
    let mut start = dir.script("true");
    start.streams.stdout_file = Some(string("/dev/null/log"));
    let (exit_code, message) = failure(&mut slot, start);
    assert_eq!(
        (
            exit_code,
            message.contains("cannot write standard output to /dev/null/log")
        ),
        (126, true),
        "{message}"
    );
}

#[test]
fn a_program_whose_output_exceeds_the_limit_is_killed_and_the_beginning_is_kept() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let mut start = dir.script("yes");
    start.limits.output_size_max = 1_000_000;
    assert_eq!(run(&mut slot, start).end, RunEnd::OutputTooLarge);
    assert_eq!(dir.stdout().len(), 1_000_000);
    assert_eq!(run(&mut slot, dir.script("echo b")).end, RunEnd::Code(0));
    assert_eq!(dir.stdout(), b"b\n");
}

#[test]
fn a_program_uses_only_the_cpus_that_it_was_given() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let own = rustix::thread::sched_getaffinity(None).expect("this thread has CPUs");
    let first = (0..)
        .find(|cpu| own.is_set(*cpu as usize))
        .expect("there is one");

    for (cpus, count) in [(vec![first], 1), (Vec::new(), own.count())] {
        let mut start = dir.script("nproc");
        start.limits.cpus = cpus;
        assert_eq!(run(&mut slot, start).end, RunEnd::Code(0));
        assert_eq!(String::from_utf8_lossy(&dir.stdout()), format!("{count}\n"));
    }
}

#[test]
fn a_stack_limit_applies_to_one_run_and_leaves_the_hard_limit() {
    let mut dir = SlotDir::new();
    let mut slot = a_slot();
    let mut limits = |stack_limit| -> Vec<String> {
        let mut start = dir.script("ulimit -Ss; ulimit -Hs");
        start.limits.stack = stack_limit;
        assert_eq!(run(&mut slot, start).end, RunEnd::Code(0));
        let output = String::from_utf8(dir.stdout()).expect("it is text");
        output.lines().map(str::to_owned).collect()
    };

    let own = limits(None);
    let hard = own[1].as_str();
    assert_eq!(limits(Some(3 << 20)), ["3072", hard]);
    assert_eq!(limits(Some(u64::MAX)), [hard, hard]);
    assert_eq!(limits(None), own);
}

#[test]
fn standard_input_comes_from_its_file() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let mut start = dir.program("/bin/cat", &[]);
    dir.file("input", "given", 0o644);
    start.streams.stdin_inputs = Some(string(dir.directory.path().as_os_str().as_bytes()));
    start.streams.stdin = Some(string("input"));
    assert_eq!(run(&mut slot, start).end, RunEnd::Code(0));
    assert_eq!(dir.stdout(), b"given");
}

#[test]
fn daemons_have_ended_when_the_end_of_the_run_is_reported() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    // A daemon in a new session that keeps standard output open and ignores signals.
    dir.file(
        "daemon.sh",
        "#!/bin/sh\ntrap '' TERM HUP\nsleep 1000 &\necho $$ >daemon\nwait\n",
        0o755,
    );
    let start =
        dir.script("setsid sh -c './daemon.sh &' & while [ ! -s daemon ]; do sleep 0.01; done");
    assert_eq!(run(&mut slot, start).end, RunEnd::Code(0));
    let daemon = dir.pid_in("daemon");
    assert!(!Path::new(&format!("/proc/{daemon}")).exists());
    assert_eq!(children(slot.pid()), "");
}

#[test]
fn a_program_that_forks_and_exits_forever_is_killed() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    dir.file("runner", "#!/bin/sh\n./runner &\n./runner2 &\n", 0o755);
    dir.file(
        "runner2",
        "#!/bin/sh\necho here >ran\nsleep 0.01\nexec ./runner2\n",
        0o755,
    );
    let end = run(&mut slot, dir.program("./runner", &[]));
    assert_eq!(end.end, RunEnd::Code(0));
    assert_eq!(children(slot.pid()), "");
    assert!(end.usage.duration_us < 2_000_000, "{end:?}");
}

#[test]
fn a_program_may_handle_sigterm() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    // A child that is forked after `trap` has the handler for a moment, and may swallow the signal.
    let start = dir.script("sleep 1000 & trap 'exit 7' TERM; echo $$ >ready; wait");
    let run = start.run;
    started(&mut slot, start);
    dir.pid_in("ready");
    slot.terminate(run, String::new());
    assert_eq!(end(&mut slot, run).end, RunEnd::Code(7));
}

#[test]
fn a_program_that_ignores_sigterm_is_killed() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let start =
        dir.script("trap '' TERM; sh -c 'echo $$ >child; exec sleep 1000' & echo $$ >ready; while :; do wait; done");
    let run = start.run;
    let pid = started(&mut slot, start);
    assert_eq!(dir.pid_in("ready"), pid);
    let child = dir.pid_in("child");
    slot.terminate(run, String::new());
    slot.kill(run);
    assert_eq!(end(&mut slot, run).end, RunEnd::Signal(libc::SIGKILL as u8));
    assert_eq!((is_alive(pid), is_alive(child)), (false, false));
    // Commands that arrive after the run has ended have no effect.
    slot.kill(run);
    assert_eq!(
        self::run(&mut slot, dir.script("exit 4")).end,
        RunEnd::Code(4)
    );
}

#[test]
fn a_waiting_run_starts_after_the_previous_one_unless_it_is_cancelled() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let first = started(&mut slot, dir.script("sleep 1000"));
    slot.start(dir.script("exit 2")).expect("short enough");
    slot.start(dir.script("exit 3")).expect("short enough");
    slot.terminate(2, String::new());
    assert_eq!(end(&mut slot, 2).end, RunEnd::Signal(libc::SIGTERM as u8));
    assert!(is_alive(first));
    slot.kill(1);
    assert_eq!(end(&mut slot, 1).end, RunEnd::Signal(libc::SIGKILL as u8));
    assert!(matches!(
        report(&mut slot),
        SlotReport::Started { run: 3, .. }
    ));
    assert_eq!(end(&mut slot, 3).end, RunEnd::Code(3));
}

#[test]
fn the_cpu_time_of_every_descendant_counts() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    dir.file(
        "busy",
        "#!/bin/sh\ni=0; while [ $i -lt 100000 ]; do i=$((i+1)); done; echo $$ >done\n",
        0o755,
    );
    // The busy process is an orphan, so only the slot process can reap it and see its CPU time.
    let orphan = "(setsid ./busy &) ; while [ ! -s done ]; do sleep 0.01; done";
    let nothing = run(
        &mut slot,
        dir.script("while [ ! -s /etc/passwd ]; do sleep 0.01; done"),
    );
    let end = run(&mut slot, dir.script(orphan));
    assert_eq!(end.end, RunEnd::Code(0));
    assert!(
        end.usage.cpu_us > nothing.usage.cpu_us + 20_000,
        "{end:?} {nothing:?}"
    );
    // The next run starts at zero.
    let next = run(&mut slot, dir.script(""));
    assert!(next.usage.cpu_us < 20_000, "{next:?}");
}

#[test]
fn closing_the_link_ends_the_slot_process_and_its_run() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let start = dir.script("setsid sh -c 'echo $$ >daemon; exec sleep 1000' & sleep 1000");
    let pids = [started(&mut slot, start), dir.pid_in("daemon"), slot.pid()];
    drop(slot);
    assert_eq!(pids.map(is_alive), [false; 3]);
}

#[test]
fn killing_the_worker_ends_the_slot_process_and_its_run() {
    let mut dir = SlotDir::new();
    let (link, other) = UnixStream::pair().expect("a socket pair");
    let mut slot = Program::new(EXECUTABLE)
        .arg("slot")
        .stdin(OwnedFd::from(other))
        .spawn()
        .expect("it exists");
    let start =
        dir.script("trap '' TERM HUP; setsid sh -c 'echo $$ >daemon; exec sleep 1000' & echo $$ >main; sleep 1000");
    let mut frame = Vec::new();
    SlotCommand::Open(no_sandbox())
        .append_to(&mut frame)
        .expect("short enough");
    SlotCommand::Start(start)
        .append_to(&mut frame)
        .expect("short enough");
    std::io::Write::write_all(&mut &link, &frame).expect("the slot process reads it");
    let pids = [dir.pid_in("main"), dir.pid_in("daemon"), slot.id()];
    // This `sleep` stands in for the worker: from now on it is the only process that holds the
    // link.
    let mut worker = Program::new("sleep")
        .arg("1000")
        .stdin(OwnedFd::from(link))
        .spawn()
        .expect("sleep exists");
    assert_eq!(pids.map(is_alive), [true; 3]);
    worker.kill().expect("it runs");
    worker.wait().expect("it was killed");
    assert!(slot.wait().expect("it exits").success());
    assert_eq!(pids.map(is_alive), [false; 3]);
}

#[test]
fn the_death_of_a_slot_process_is_an_event_and_kills_its_run() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    let start = dir.script("sleep 1000");
    let run = start.run;
    let pid = started(&mut slot, start);
    signal(slot.pid(), Signal::KILL);
    match slot.recv().expect("the link is readable") {
        Some(SlotEvent::Died {
            unfinished,
            status,
            died_before_ready: false,
            is_out_of_memory: false,
        }) => {
            assert_eq!(unfinished, [run]);
            assert_eq!(
                std::os::unix::process::ExitStatusExt::signal(&status),
                Some(libc::SIGKILL)
            );
        }
        other => panic!("the slot process died, but {other:?}"),
    }
    assert!(!is_alive(pid));
    assert_eq!(slot.recv().expect("the link is readable"), None);
}

#[test]
fn the_slot_process_ignores_signals() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    // Run a program first: until its first report, the slot process reacts to signals like any
    // other process.
    assert_eq!(run(&mut slot, dir.script("exit 0")).end, RunEnd::Code(0));
    for number in [
        Signal::TERM,
        Signal::INT,
        Signal::HUP,
        Signal::USR1,
        Signal::PIPE,
        Signal::TSTP,
    ] {
        signal(slot.pid(), number);
    }
    assert_eq!(run(&mut slot, dir.script("exit 5")).end, RunEnd::Code(5));
}

#[test]
fn a_thousand_runs_leave_no_zombie() {
    let (mut dir, mut slot) = (SlotDir::new(), a_slot());
    for _ in 0..1000 {
        assert_eq!(
            run(&mut slot, dir.program("/bin/true", &[])).end,
            RunEnd::Code(0)
        );
    }
    assert_eq!(children(slot.pid()), "");
    assert!(slot.is_idle());
}

#[test]
fn a_slot_process_without_a_link_exits_with_an_error() {
    let output = Program::new(EXECUTABLE)
        .arg("slot")
        .stdin(Stdio::null())
        .output()
        .expect("it exists");
    assert_eq!(output.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("Socket operation on non-socket"),
        "{output:?}"
    );
}
