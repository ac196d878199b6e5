//! `zg dev` from its first start to its end.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use node::Clock;
use serde_json::json;
use xtask::DevProcess;

use crate::support::{
    Dev, Mark, Process, ZG, copy_program, mounts_of, processes_of, run, short_directory,
    wait_until, zg,
};

#[test]
fn a_stopped_cluster_resumes_and_neither_stop_nor_kill_leaves_anything_behind() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let (dir, mark) = (dev.cluster.clone(), Mark::new());
    dev.write("kept", "kept");
    let file = dev.put("kept");
    dev.zg(&["run", "--", "true"]).expect_success();
    let job = dev.submit(&["--env", mark.variable(), "--", "sleep", "1000"]);
    mark.wait_for(1);

    let directory = dev.stop();
    assert!(processes_of(&dir).is_empty(), "{:?}", processes_of(&dir));
    assert_eq!(mark.processes(), [0; 0]);

    let mut dev = Dev::start_in(directory, 1, &[]);
    assert_eq!(
        dev.zg(&["file", "cat", &file]).expect_success().text(),
        "kept"
    );
    assert_eq!(dev.job("1")["state"], "finished");
    assert_eq!(
        dev.job(&job)["exit"],
        json!(null),
        "an acknowledged job survives"
    );
    mark.wait_for(1);

    let mut run = dev
        .command(&["run", "--", "sleep", "1000"])
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    dev.wait_until("both jobs are listed", || {
        dev.list(&["job", "list"], "jobs").len() == 2
    });

    dev.kill_dev();
    let clock = Clock::new();
    let killed_at = clock.now();
    let mut told = String::new();
    BufReader::new(run.stderr.take().expect("piped"))
        .read_line(&mut told)
        .expect("text");
    assert!(
        told.contains("job 3 is out of reach; waiting for a master at tcp://"),
        "{told}"
    );
    assert!(
        clock.now().since(killed_at) < wire::Duration::from_secs(15),
        "a waiting command reports the wait promptly"
    );

    run.kill().expect("it runs");
    run.wait().expect("it is ours");
    dev.wait_until("no process is left", || processes_of(&dir).is_empty());
    dev.wait_until("no mount is left", || mounts_of(&dir).is_empty());
    mark.expect_gone();
}

#[test]
fn a_temporary_cluster_is_found_while_it_runs_and_removes_its_directory() {
    rootless!();
    let directory = short_directory();
    let mut command = zg(&["dev", "--workers", "1"]);
    command
        .env("TMPDIR", directory.path())
        .env("XDG_RUNTIME_DIR", directory.path());

    let mut dev = DevProcess::start(command.stderr(Stdio::null())).expect("it starts");

    let found = run(zg(&["run", "--", "echo", "found"]).env("XDG_RUNTIME_DIR", directory.path()));
    let status = dev.stop().expect("it is ours");
    assert_eq!(found.expect_success().text(), "found\n");
    assert!(status.success(), "{status}");
    let left: Vec<_> = std::fs::read_dir(directory.path())
        .expect("it is there")
        .flatten()
        .map(|e| e.path())
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
#[ignore = "ci"]
fn an_ordinary_user_gets_a_core_for_each_worker_and_a_clean_end_and_a_login_wins() {
    as_root!();
    const NOBODY: u32 = 65_534;
    let (directory, other) = (short_directory(), Dev::start(1));
    let (home, temporary) = (directory.path(), directory.path().join("tmp"));
    std::fs::create_dir(&temporary).expect("made");
    copy_program(ZG, home.join("zg"));
    [home, &temporary]
        .iter()
        .for_each(|path| chown(path, Some(NOBODY), Some(NOBODY)).expect("we are root"));

    let own = |arguments: &[&str]| {
        let mut command = Command::new(home.join("zg"));
        command
            .args(arguments)
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", home)
            .env("TMPDIR", &temporary);
        command
            .env("XDG_RUNTIME_DIR", home)
            .current_dir(home)
            .uid(NOBODY)
            .gid(NOBODY);
        command
    };

    let mut dev = Process::of(&mut own(&["dev", "--workers", "2"]), &home.join("log"));
    let workers = || {
        run(&mut own(&["node", "list"]))
            .text()
            .matches(" worker ")
            .count()
    };
    wait_until("both workers are listed", || workers() == 2);

    // A listed worker may not have reached the load balancer yet, so each is asked by name.
    let script = "grep Cpus_allowed_list /proc/self/status";
    let [first, second] = ["worker1", "worker2"].map(|worker| {
        let arguments = [
            "run", "--input", "log", "--node", worker, "--", "sh", "-c", script,
        ];
        run(&mut own(&arguments)).expect_success().text()
    });
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    assert!(cores != 2 || first != second, "both have {first}");

    other.zg(&["user", "add", "ann"]).expect_success();
    std::fs::write(
        home.join("invitation"),
        std::fs::read(other.directory().join("ann.invitation")).expect("written"),
    )
    .expect("copied");
    run(&mut own(&["login", "invitation"])).expect_success();
    assert!(run(&mut own(&["whoami"])).text().starts_with("ann\n"));
    dev.stop();
    assert_eq!(
        std::fs::read_dir(&temporary).expect("it is there").count(),
        0
    );
}
