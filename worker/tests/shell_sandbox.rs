//! Programs are isolated in a sandbox, whether the worker runs as root or as an ordinary user.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::site::slot_dir::{EXECUTABLE, SlotDir, end, failure, install, run, started, string};
use crate::site::{Site, TIMEOUT, children, wait_until, words};
use sandbox::{
    BackendOrder, Mount, OverlayOrder, RunFiles, RunInputs, SlotLink, SlotSettings, Source,
    StartProgram, Writable,
};
use wire::job::{Input, Invocation, JobInputs, JobOutputs, JobSpec};
use wire::{ArraySpec, Cause, SandboxLevel};
use worker::core::RunEnd;

/// An ordinary user.
const USER: u32 = 65_534;

/// Makes two tests of a function that takes a [`Sandboxed`]: one for each level of the sandbox.
macro_rules! test_at_both_levels {
    ($check:ident) => {
        mod $check {
            use super::*;

            #[test]
            fn as_an_ordinary_user() {
                xtask::needs!(UserNamespaces);
                $check(Sandboxed::new(SandboxLevel::User));
            }

            #[test]
            fn as_root() {
                xtask::needs!(Root);
                $check(Sandboxed::new(SandboxLevel::Full));
            }
        }
    };
}

// They use the macro above.
mod packing;
mod ranges;

/// A slot in a sandbox, with a directory of inputs.
struct Sandboxed {
    dir: SlotDir,
    slot: SlotLink,
}

impl Sandboxed {
    fn new(level: SandboxLevel) -> Self {
        Self::with(level, false)
    }

    /// A slot for the jobs of other accounts.
    fn foreign() -> Self {
        Self::with(SandboxLevel::Full, true)
    }

    fn with(level: SandboxLevel, is_foreign: bool) -> Self {
        let dir = SlotDir::new();
        for name in [
            "zg/work",
            "zg/out",
            "zg/tmp",
            "zg/in",
            "zg/bin",
            "overlay",
            "spool",
            "job/work/sub",
            "keys",
        ] {
            fs::create_dir_all(dir.path(name)).expect("created");
        }
        dir.file("job/work/a.txt", "a\n", 0o644);
        dir.file("job/work/sub/b.txt", "b\n", 0o644);
        dir.file("keys/secret", "secret", 0o644);
        let mut executable = PathBuf::from(EXECUTABLE);
        if level == SandboxLevel::User && rustix::process::geteuid().is_root() {
            let copy = dir.path("zg-worker");
            install(Path::new(EXECUTABLE), &copy, 0o755);
            let own = format!("--reuid {USER} --regid {USER} --clear-groups");
            let text = format!(
                "#!/bin/sh\nexec setpriv {own} '{}' \"$@\"\n",
                copy.display()
            );
            executable = dir.file("run", &text, 0o755);
            give(dir.directory.path());
        }
        let directory = dir.directory.path().to_owned();
        let settings = SlotSettings {
            level,
            directory,
            is_foreign,
            hidden: vec![dir.path("keys")],
            group: Vec::new(),
            namespaces: None,
        };
        let mut slot =
            SlotLink::spawn(&executable, settings).expect("the worker's executable is there");
        assert!(
            slot.wait_until_ready().expect("the link is readable"),
            "this machine allows no sandbox of level {level}"
        );
        Self { dir, slot }
    }

    fn script(&mut self, script: &str) -> StartProgram {
        StartProgram {
            directory: string("/zg/work"),
            ..self.dir.script(script)
        }
    }

    /// The path on the machine of a file in the slot's directory.
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path(name)
    }

    /// A script that finds the files of `job` in an overlay.
    fn script_with_inputs(&mut self, script: &str) -> StartProgram {
        let inputs = self.path("job");
        let files = RunFiles {
            mounts: vec![Mount::new("/zg/in", Source::Inputs(inputs.clone()), "work").read_only()],
            inputs: RunInputs {
                directory: Some(inputs),
                backend: BackendOrder::Overlay(OverlayOrder {
                    at: "/zg".into(),
                    layers: Vec::new(),
                    common_directory: None,
                }),
            },
            ..RunFiles::default()
        };
        StartProgram {
            files,
            ..self.script(script)
        }
    }

    /// Makes a file of `job` the standard input of a program.
    fn reading(&self, input: &str, mut start: StartProgram) -> StartProgram {
        start.streams.stdin_inputs = Some(self.path("job"));
        start.streams.stdin = Some(input.into());
        start
    }

    /// Runs a script that must succeed, and returns its output.
    fn run(&mut self, start: StartProgram) -> String {
        let ended = run(&mut self.slot, start);
        let read = |name: &str| fs::read_to_string(self.dir.path(name)).unwrap_or_default();
        assert_eq!(
            ended.end,
            RunEnd::Code(0),
            "{}{}",
            read("stdout"),
            read("stderr")
        );
        read("stdout")
    }
}

/// Gives a directory tree to the ordinary user.
fn give(path: &Path) {
    chown(path, Some(USER), Some(USER)).expect("we are root");
    if path.is_dir() {
        fs::read_dir(path)
            .expect("readable")
            .for_each(|entry| give(&entry.expect("readable").path()));
    }
}

test_at_both_levels!(a_program_finds_neither_keys_nor_other_processes_nor_other_slots);
fn a_program_finds_neither_keys_nor_other_processes_nor_other_slots(mut sandboxed: Sandboxed) {
    let (dir, keys) = (
        sandboxed.dir.directory.path().to_owned(),
        sandboxed.dir.path("keys/secret"),
    );
    let script = format!(
            "cat '{}' 2>/dev/null; ls '{}' 2>/dev/null; ls -A -I sys /.host 2>/dev/null; ls /proc/1/root /proc/1/cwd/ 2>/dev/null
            umount /.host 2>/dev/null; unshare -Urm umount /.host 2>/dev/null
            set -- /proc/[0-9]*; echo $#; find / -xdev -name secret 2>/dev/null; touch /new 2>/dev/null; ls -A /tmp",
            keys.display(),
            dir.display(),
        );
    let start = sandboxed.script(&script);
    // The only visible processes are the slot process and the shell.
    assert_eq!(sandboxed.run(start), "2\n");
}

test_at_both_levels!(a_mount_point_may_be_deleted_on_the_machine_between_runs);
fn a_mount_point_may_be_deleted_on_the_machine_between_runs(mut sandboxed: Sandboxed) {
    // It is outside `/tmp`, which the sandbox replaces.
    let homes = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("created");
    fs::set_permissions(homes.path(), fs::Permissions::from_mode(0o755)).expect("set");
    let points = ["missing", "ann", "bob/project"].map(|name| homes.path().join(name));
    for point in &points[1..] {
        fs::create_dir_all(point).expect("created");
    }
    sandboxed.dir.file("zg/tmp/shown", "a", 0o644);

    for changes in [1, 2] {
        let mut start = sandboxed.script(r#"for point; do cat "$point/shown"; done"#);
        start.arguments.push("sh".into());
        start.changes = changes;
        for point in &points {
            start.arguments.push(point.into());
            start
                .files
                .mounts
                .push(Mount::new(point, Source::Slot, "tmp"));
        }
        assert_eq!(sandboxed.run(start), "aaa");

        for name in ["ann", "bob"] {
            let _ = fs::remove_dir_all(homes.path().join(name));
        }
    }
}

test_at_both_levels!(the_machine_is_read_only_except_for_the_writable_directories);
fn the_machine_is_read_only_except_for_the_writable_directories(mut sandboxed: Sandboxed) {
    let machine = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("created");
    let shared = machine.path().join("shared");
    fs::create_dir(&shared).expect("created");
    for directory in [machine.path(), &shared] {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o777)).expect("set");
    }

    let script = r#"touch "$0/shared/a" /tmp/a /dev/shm/a a; touch "$0/a" 2>&1 | cut -d: -f3"#;
    let mut start = sandboxed.script(script);
    start.arguments.push(machine.path().into());
    start.files.writable = Some(Writable {
        directories: vec![shared.clone()],
    });

    assert_eq!(sandboxed.run(start), " Read-only file system\n");
    assert!(shared.join("a").exists());
}

test_at_both_levels!(no_path_leads_out_through_the_open_files_of_the_slot);
fn no_path_leads_out_through_the_open_files_of_the_slot(mut sandboxed: Sandboxed) {
    symlink("/proc/self/fd", sandboxed.dir.path("zg/out/link")).expect("created");
    for from in ["/proc/self/fd", "/proc/1/fd", "/dev/fd", "/zg/out/link"] {
        for number in 3..20 {
            let start = sandboxed.script("true");
            let outside = StartProgram {
                directory: string(format!("{from}/{number}")),
                ..start
            };
            failure(&mut sandboxed.slot, outside);
            let start = sandboxed.script("true");
            let outside = StartProgram {
                program: string(format!("{from}/{number}/bin/true")),
                ..start
            };
            failure(&mut sandboxed.slot, outside);
        }
    }
    let look = "for fd in /proc/1/fd/*; do ls $fd/ 2>/dev/null; done; ls /dev/pts
            for at in /dev/*; do test -b $at && echo $at; done; true";
    let start = sandboxed.script(look);
    assert_eq!(
        sandboxed.run(start),
        "ptmx\n",
        "no foreign terminal and no disk is visible"
    );
}

test_at_both_levels!(no_interpreter_is_found_through_the_open_files_of_the_slot);
fn no_interpreter_is_found_through_the_open_files_of_the_slot(mut sandboxed: Sandboxed) {
    install(
        Path::new("/bin/echo"),
        &sandboxed.dir.path("keys/echo"),
        0o755,
    );
    let hidden = sandboxed.dir.path("keys/echo");

    for number in 3..20 {
        let text = format!("#!/proc/1/fd/{number}{}\n", hidden.display());
        sandboxed.dir.file("zg/work/script", &text, 0o755);
        let start = StartProgram {
            program: string("./script"),
            ..sandboxed.script("true")
        };
        failure(&mut sandboxed.slot, start);
    }
}

test_at_both_levels!(the_search_for_a_program_reveals_no_hidden_file);
fn the_search_for_a_program_reveals_no_hidden_file(mut sandboxed: Sandboxed) {
    let keys = sandboxed.dir.path("keys");
    for number in 3..20 {
        let search = format!("PATH=/proc/self/fd/{number}{}", keys.display());
        let start = StartProgram {
            program: string("secret"),
            variables: vec![string(search)],
            ..sandboxed.script("true")
        };
        let (exit_code, message) = failure(&mut sandboxed.slot, start);
        assert_eq!(exit_code, 127, "{message}");
    }
}

test_at_both_levels!(standard_input_is_a_file_that_cannot_be_changed);
fn standard_input_is_a_file_that_cannot_be_changed(mut sandboxed: Sandboxed) {
    let start =
        sandboxed.script("cat; echo b > /dev/stdin; cat /dev/stdin; readlink /proc/self/fd/0");
    let start = sandboxed.reading("work/a.txt", start);
    assert_eq!(sandboxed.run(start), "a\na\n/work/a.txt\n");

    let start = sandboxed.script("true");
    let start = sandboxed.reading("work", start);
    let (_, message) = failure(&mut sandboxed.slot, start);
    assert!(message.contains("Is a directory"), "{message}");
}

#[test]
fn a_stream_cannot_be_a_file_that_the_sandbox_hides() {
    xtask::needs!(Root);
    expect_hidden_streams_refused(Sandboxed::new(SandboxLevel::Full));
}

#[test]
fn a_stream_cannot_be_a_file_that_the_sandbox_of_an_ordinary_user_hides() {
    xtask::needs!(UserNamespaces);
    expect_hidden_streams_refused(Sandboxed::new(SandboxLevel::User));
}

fn expect_hidden_streams_refused(mut sandboxed: Sandboxed) {
    let shared = tempfile::NamedTempFile::new_in("/dev/shm").expect("made");
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o666)).expect("it is ours");
    symlink("/proc/1/cmdline", sandboxed.dir.path("link")).expect("linked");
    let hidden = [
        sandboxed.path("keys/secret"),
        sandboxed.path("keys/new"),
        sandboxed.path("link"),
        string(format!("/proc/{}/cmdline", std::process::id())),
        string("/proc/self/environ"),
        string("/proc/self/comm"),
        shared.path().to_owned(),
    ];

    for path in hidden {
        let mut reads = sandboxed.script("true");
        reads.streams.stdin = Some(path.clone());
        let mut writes = sandboxed.script("true");
        writes.streams.stdout_file = Some(path);
        for start in [reads, writes] {
            let (_, message) = failure(&mut sandboxed.slot, start);
            assert!(message.contains("Permission denied"), "{message}");
        }
    }
    assert!(!sandboxed.dir.path("keys/new").exists());
}

test_at_both_levels!(a_stream_below_tmp_is_a_file_of_the_machine);
fn a_stream_below_tmp_is_a_file_of_the_machine(mut sandboxed: Sandboxed) {
    let mut start = sandboxed.script("cat");
    start.streams.stdin = Some(sandboxed.path("job/work/a.txt"));
    start.streams.stdout_file = Some(sandboxed.path("log"));
    start.streams.stderr_file = Some("/dev/null".into());
    sandboxed.run(start);

    let log = fs::read_to_string(sandboxed.dir.path("log")).expect("it is there");
    assert_eq!(log, "a\n");
}

test_at_both_levels!(a_symlink_below_tmp_is_resolved_inside_the_sandbox);
fn a_symlink_below_tmp_is_resolved_inside_the_sandbox(mut sandboxed: Sandboxed) {
    symlink("/", sandboxed.dir.path("root")).expect("linked");
    let script = "set -- proc/[0-9]*; echo $#; ls -A .host dev/shm";
    let start = StartProgram {
        directory: sandboxed.path("root"),
        ..sandboxed.script(script)
    };
    assert_eq!(sandboxed.run(start), "2\n.host:\nsys\n\ndev/shm:\n");

    symlink("/proc", sandboxed.dir.path("proc")).expect("linked");
    let start = StartProgram {
        directory: sandboxed.path("proc"),
        ..sandboxed.script("true")
    };
    let (_, message) = failure(&mut sandboxed.slot, start);
    assert!(message.contains("Permission denied"), "{message}");
}

test_at_both_levels!(inputs_are_in_the_working_directory_and_changes_stay_in_the_slot);
fn inputs_are_in_the_working_directory_and_changes_stay_in_the_slot(mut sandboxed: Sandboxed) {
    let change = "cat a.txt sub/b.txt; echo more >>a.txt; rm sub/b.txt; touch sub/new; mv a.txt /tmp/x
            mv /tmp/x ../out/a.txt; ls -R; cat /zg/in/a.txt; echo x 2>/dev/null >/zg/in/a.txt || echo read-only";
    let start = StartProgram {
        changes: 1,
        ..sandboxed.script_with_inputs(change)
    };
    assert_eq!(
        sandboxed.run(start),
        "a\nb\n.:\nsub\n\n./sub:\nnew\na\nread-only\n"
    );
    assert_eq!(
        fs::read_to_string(sandboxed.dir.path("zg/out/a.txt")).expect("it is there"),
        "a\nmore\n"
    );
    assert_eq!(
        fs::read_to_string(sandboxed.dir.path("job/work/a.txt")).expect("it is there"),
        "a\n"
    );
    // Clean the slot as the worker would.
    for name in ["zg/work", "zg/out"] {
        fs::remove_dir_all(sandboxed.dir.path(name)).expect("removed");
        fs::create_dir(sandboxed.dir.path(name)).expect("created");
        chown(sandboxed.dir.path(name), Some(USER), Some(USER)).unwrap_or_default();
    }
    for changes in [2, 2, 3] {
        let start = StartProgram {
            changes,
            ..sandboxed.script_with_inputs("cat a.txt sub/*")
        };
        assert_eq!(sandboxed.run(start), "a\nb\n");
    }
    let start = sandboxed.script("ls -A . /zg/in");
    assert_eq!(
        sandboxed.run(start),
        ".:\n\n/zg/in:\n",
        "a run without inputs"
    );
}

test_at_both_levels!(a_run_leaves_no_shared_memory_and_no_daemon);
fn a_run_leaves_no_shared_memory_and_no_daemon(mut sandboxed: Sandboxed) {
    let script = "echo x >/dev/shm/x; ipcmk -M 4096 >/dev/null; setsid sh -c 'trap \"\" TERM; sleep 1000' & exec true";
    let start = sandboxed.script(script);
    sandboxed.run(start);
    let start =
        sandboxed.script("ls -A /dev/shm; ipcs -m | grep -c 4096; set -- /proc/[0-9]*; echo $#");
    assert_eq!(
        sandboxed.run(start),
        "0\n2\n",
        "the slot process and the shell"
    );
}

test_at_both_levels!(a_run_that_ignores_signals_ends_with_a_kill);
fn a_run_that_ignores_signals_ends_with_a_kill(mut sandboxed: Sandboxed) {
    let start =
        sandboxed.script("trap '' TERM; echo begun; setsid sleep 1000 & while :; do sleep 1; done");
    let run = start.run;
    started(&mut sandboxed.slot, start);
    sandboxed.slot.terminate(run, String::new());
    sandboxed.slot.kill(run);
    assert_eq!(
        end(&mut sandboxed.slot, run).end,
        RunEnd::Signal(libc::SIGKILL as u8)
    );
    let inside = children(sandboxed.slot.pid());
    assert_eq!(
        children(inside.trim().parse().expect("process 1 of the sandbox")),
        ""
    );
}

test_at_both_levels!(a_directory_of_the_machine_below_tmp_is_visible_if_the_job_runs_there);
fn a_directory_of_the_machine_below_tmp_is_visible_if_the_job_runs_there(mut sandboxed: Sandboxed) {
    let directory = sandboxed.path("job/work");
    let start = StartProgram {
        directory: directory.clone(),
        ..sandboxed.script("cat a.txt; ls -A /tmp | wc -l")
    };
    assert_eq!(sandboxed.run(start), "a\n1\n");
    let script = "cat a.txt; ls ../..; ls ../../keys | wc -l";
    let mut start = sandboxed.script(script);
    start.directory = directory;
    start.files.host_tmp = true;
    let output = sandboxed.run(start);
    assert!(
        output.starts_with("a\n") && output.contains("keys\n") && output.ends_with("\n0\n"),
        "{output}"
    );
    let start = StartProgram {
        directory: string("/tmp/none"),
        ..sandboxed.script("true")
    };
    let (exit_code, message) = failure(&mut sandboxed.slot, start);
    assert_eq!(
        (exit_code, message.contains("/tmp/none")),
        (126, true),
        "{message}"
    );
}

#[test]
fn identical_chunks_produce_identical_output_in_every_slot() {
    xtask::needs!(UserNamespaces);
    let mut site = Site::new();
    let mut running = site.start_in_cluster_with("sandbox = true");
    let text = b"int main() { return 0; }\n";
    let (file, hash) = site.store(text);
    let input = Input {
        hash,
        file_length: text.len() as u64,
        path: "main.c".into(),
        ..Input::default()
    };
    let script = "pwd; env | grep /; realpath main.c; ls; echo 1 >>main.c; cat main.c; echo >/dev/shm/x; ls -l /proc/self/cwd | tail -c 9";
    let spec = JobSpec {
        array: ArraySpec::parse("1-8").expect("an array"),
        inputs: JobInputs {
            files: vec![input],
            ..JobInputs::default()
        },
        outputs: JobOutputs {
            patterns: words(&["*.c"]),
            ..JobOutputs::default()
        },
        ..JobSpec::of_command(words(&["sh", "-c", script]))
    };
    let job = site.run(b"", &[file], &spec);
    let streams: Vec<_> = (0..8)
        .map(|chunk| site.streams(site.results[&(job, chunk)].bundle))
        .collect();
    assert!(
        streams[0].stdout().starts_with("/zg/work\n"),
        "{:?}",
        streams[0]
    );
    assert_eq!(
        streams[0].outputs["main.c"],
        b"int main() { return 0; }\n1\n"
    );
    assert!(
        streams.iter().all(|other| *other == streams[0]),
        "{streams:?}"
    );
    assert_eq!(
        site.results[&(job, 0)].sandbox,
        site.results[&(job, 7)].sandbox
    );

    // An unchanged input does not count as an output, and a program sent with the job has the same
    // path in every slot.
    let declared = JobSpec {
        array: ArraySpec::plain(1),
        command: Invocation {
            arguments: words(&["./tool"]),
            ..spec.command
        },
        ..spec
    };
    let job = site.run(b"#!/bin/sh\necho $0\n", &[file], &declared);
    let result = site.results[&(job, 0)];
    assert_eq!(
        (result.cause, site.streams(result.bundle).stdout()),
        (Cause::Policy, "/zg/bin/tool\n")
    );
    fs::set_permissions(site.path("data"), fs::Permissions::from_mode(0o755)).expect("ours");
    let (result, streams) = site.shell(
        "find /tmp /var/tmp /zg /.host -name 'worker.key*'; ls /run/ziggurat; true",
        JobSpec::default(),
    );
    assert_eq!((result.cause, streams.stdout()), (Cause::None, ""));
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_root_worker_runs_programs_as_other_users() {
    xtask::needs!(Root);
    let mut sandboxed = Sandboxed::new(SandboxLevel::Full);
    for name in ["zg", "zg/work", "zg/out", "zg/tmp"] {
        chown(sandboxed.dir.path(name), Some(70_001), Some(70_002)).expect("we are root");
    }
    let as_user = |start| StartProgram {
        user: Some(sandbox::Credentials {
            user: 70_001,
            group: 70_002,
            groups: Vec::new(),
            is_of_cluster: true,
        }),
        ..start
    };
    let script = "id -u; id -g; id -G; grep -E 'CapEff|NoNewPrivs' /proc/self/status; echo reopened > /dev/stdout
        touch a ../out/b /tmp/c /dev/shm/d && stat -c %u a
        touch /etc/zg-test 2>/dev/null || echo denied; kill -9 1 2>/dev/null || echo denied
        cat /etc/shadow 2>/dev/null || echo denied; ls /proc/1/fd 2>/dev/null || echo denied";
    let start = as_user(sandboxed.script(script));
    let output = sandboxed.run(start);
    let expected = "70001\n70002\n70002\nCapEff:\t0000000000000000\nNoNewPrivs:\t1\nreopened\n70001\ndenied\ndenied\n\
                    denied\ndenied\n";
    assert_eq!(output, expected);
    // The next program runs as root again, and the slot process can still mount.
    let start = sandboxed.script_with_inputs("id -u; id -g; cat a.txt");
    assert_eq!(sandboxed.run(start), "0\n0\na\n");
}

/// Runs a Python program as the ordinary user, and returns its output.
fn python(sandboxed: &mut Sandboxed, program: &str) -> String {
    give(&sandboxed.dir.path("zg"));
    let start = StartProgram {
        directory: string("/zg/work"),
        user: Some(sandbox::Credentials {
            user: USER,
            group: USER,
            groups: Vec::new(),
            is_of_cluster: true,
        }),
        ..sandboxed
            .dir
            .program("/usr/bin/python3", &[b"-c", program.as_bytes()])
    };
    sandboxed.run(sandboxed.reading("work/a.txt", start))
}

/// Passes a descriptor of the directory `keys` to a program, as a gap in the sandbox would. Returns
/// what the program reads through it.
fn read_through_gap(mut sandboxed: Sandboxed) -> String {
    let send = "import os, socket
listener = socket.socket(socket.AF_UNIX); listener.settimeout(60)
listener.bind('zg/out/new'); listener.listen(); os.rename('zg/out/new', 'zg/out/gap')
socket.send_fds(listener.accept()[0], [b'x'], [os.open('keys', os.O_RDONLY)])";
    let mut sender = Command::new("/usr/bin/python3")
        .args(["-c", send])
        .current_dir(sandboxed.dir.directory.path())
        .spawn()
        .expect("Python is installed");
    wait_until("it listens", TIMEOUT, || {
        sandboxed.dir.path("zg/out/gap").exists()
    });

    let receive = "import os, socket
gap = socket.socket(socket.AF_UNIX); gap.connect('/zg/out/gap')
keys = socket.recv_fds(gap, 1, 1)[1][0]
try: print(os.read(os.open('secret', os.O_RDONLY, dir_fd=keys), 9).decode())
except PermissionError: print('denied')";
    let output = python(&mut sandboxed, receive);
    assert!(sender.wait().expect("it is ours").success());
    output
}

#[test]
fn a_gap_in_the_sandbox_gives_a_job_of_another_account_no_file() {
    xtask::needs!(Root, Program("/usr/bin/python3"));
    // SAFETY: with this flag, the call only returns the version of Landlock.
    let version = unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, 0, 0, 1) };
    let expected = if version >= 2 { "denied\n" } else { "secret\n" };

    assert_eq!(read_through_gap(Sandboxed::foreign()), expected);
    assert_eq!(
        read_through_gap(Sandboxed::new(SandboxLevel::Full)),
        "secret\n"
    );
}

#[test]
fn only_jobs_of_other_accounts_lose_keyrings_and_user_namespaces() {
    xtask::needs!(Root, UserNamespaces, Program("/usr/bin/python3"));
    let program = format!(
        "import ctypes, os
libc = ctypes.CDLL(None)
def works(*arguments):
    if os.fork() == 0: os._exit(libc.syscall(*map(ctypes.c_long, arguments)) < 0)
    return os.wait()[1] == 0
print(works({keyctl}, 0, -3, 0), works({unshare}, {new_user}), works({clone}, {new_user} | 17, 0, 0, 0, 0))",
        keyctl = libc::SYS_keyctl,
        unshare = libc::SYS_unshare,
        clone = libc::SYS_clone,
        new_user = libc::CLONE_NEWUSER,
    );

    let mut own = Sandboxed::new(SandboxLevel::Full);
    assert_eq!(python(&mut own, &program), "True True True\n");
    assert_eq!(
        python(&mut Sandboxed::foreign(), &program),
        "False False False\n"
    );
}

#[test]
fn ordinary_programs_work_under_seccomp_and_landlock() {
    xtask::needs!(Root, Program("/usr/bin/python3"));
    let program = "import multiprocessing, os, pty, subprocess, threading
thread = threading.Thread(target=os.listdir, args=['/']); thread.start(); thread.join()
pty.openpty(); multiprocessing.Lock()
open('/tmp/a', 'w').write('#!/bin/sh\\nwhoami > /dev/stdout; cat /dev/stdin 2> /dev/null')
os.chmod('/tmp/a', 0o755); os.rename('/tmp/a', '/zg/out/a'); os.link('/zg/out/a', 'a')
subprocess.run('./a', check=True); print('usr' in os.listdir('/'))";

    assert_eq!(
        python(&mut Sandboxed::foreign(), program),
        "ziggurat\na\nTrue\n"
    );
}
