//! Full disks: a job that fills a disk fails, and other jobs are not affected. Each cluster has a
//! small disk of its own.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use serde_json::json;

use crate::support::{Dev, Gate, SmallDisk};

#[test]
#[ignore = "ci"]
fn a_chunk_that_fills_the_disk_fails_alone_and_reports_why() {
    as_root!();
    let disk = SmallDisk::mount(256);
    let dev = Dev::start_on(&disk);

    let starts = dev.write("starts", "");
    let gate = Gate::closed();
    let script = format!(
        "echo start >>{}; {}; echo neighbour",
        starts.display(),
        gate.wait()
    );
    let neighbour = dev.submit(&["--host-tmp", "--", "sh", "-c", &script]);
    let started = || {
        fs::read_to_string(&starts)
            .expect("it is there")
            .lines()
            .count()
    };
    dev.wait_until("the neighbour runs", || started() == 1);

    let floods = [
        "head -c 400000000 /dev/zero",
        "for n in $(seq 400); do head -c 1000000 /dev/zero >\"$ZG_SCRATCH_DIR/$n\" || exit 1; done",
        "head -c 400000000 /dev/zero >\"$ZG_OUTPUT_DIR/x\"; sleep 60",
        // An open file that was deleted takes space, but appears in no directory.
        "exec 3>x; rm x; head -c 400000000 /dev/zero >&3; sleep 60",
    ];
    for flood in floods {
        let job = dev.submit(&[
            "--retries",
            "2",
            "--",
            "sh",
            "-c",
            &format!("echo begun; {flood}"),
        ]);
        let record = dev.wait(&job);
        assert_eq!(record["state"], "failed", "{flood}: {record}");
        let chunks = dev.chunks(&job);
        assert_eq!(
            (&chunks[0]["cause"], &chunks[0]["attempt"]),
            (&json!("policy"), &json!(1)),
            "{flood}"
        );
        let logs = dev
            .zg(&["job", "logs", &job, "--stderr"])
            .expect_success()
            .text();
        assert!(
            logs.contains("filled the disk of its worker"),
            "{flood}: {logs}"
        );
        assert!(
            dev.zg(&["job", "logs", &job])
                .expect_success()
                .text()
                .starts_with("begun\n"),
            "{flood}"
        );
        // The space has been freed, so the next job runs.
        assert_eq!(
            dev.zg(&["run", "--", "echo", "next"])
                .expect_success()
                .text(),
            "next\n"
        );
    }

    gate.open();
    dev.expect_finished(&neighbour);
    assert_eq!(started(), 1, "the neighbour ran once");
}

#[test]
#[ignore = "ci"]
fn a_job_is_accepted_right_after_the_master_has_seen_a_full_disk() {
    as_root!();
    let disk = SmallDisk::mount(256);
    let dev = Dev::start_on(&disk);
    let held = dev.submit(&["--no-input", "--hold", "--", "true"]);

    // The master checks its disk when it writes.
    fs::write(disk.path("flood"), vec![0; 220 << 20]).expect("written");
    dev.zg(&["job", "cancel", &held]).expect_success();
    fs::remove_file(disk.path("flood")).expect("removed");

    let job = dev.submit(&["--no-input", "--", "true"]);
    dev.expect_finished(&job);
    let log = fs::read_to_string(dev.cluster.join("master1.log")).expect("a log");
    assert!(log.contains("the disk is almost full"), "{log}");
}

#[test]
#[ignore = "ci"]
fn a_chunk_that_takes_all_inodes_fails_alone_and_reports_why() {
    as_root!();
    let disk = SmallDisk::with_inodes(4_000);
    let dev = Dev::start_on(&disk);

    let stop = dev.directory().join("stop");
    let script = format!(
        "set -e; until test -e {}; do date >new; mv new result; sleep 0.1; done",
        stop.display()
    );
    let neighbour = dev.submit(&["--host-tmp", "--", "sh", "-c", &script]);
    dev.wait_until("the neighbour runs", || {
        dev.job(&neighbour)["state"] == "running"
    });

    // Each script ignores its errors, and keeps the space that it has used.
    let files = "for n in $(seq 5000); do true >$n; done";
    let name = "d".repeat(250);
    let floods = [
        format!("cd /tmp; {files}"),
        "mkdir $(seq 5000)".to_owned(),
        format!("for n in $(seq 20); do mkdir {name}; cd -P {name}; done; {files}"),
        "for n in $(seq 10); do (for n in $(seq 500); do exec {fd}>$BASHPID.$n; done; rm $BASHPID.*; \
         sleep 600) & sleep 0.2; done"
            .to_owned(),
    ];
    for flood in floods {
        let script = format!("exec 2>/dev/null; {flood}; sleep 600");
        let job = dev.submit(&["--", "bash", "-c", &script]);
        assert_eq!(dev.wait(&job)["state"], "failed", "{flood}");
        assert_eq!(dev.chunks(&job)[0]["cause"], "policy", "{flood}");

        let logs = dev.zg(&["job", "logs", &job, "--stderr"]);
        let logs = logs.expect_success().text();
        assert!(logs.contains("inodes must stay free"), "{flood}: {logs}");
    }

    dev.write("stop", "");
    dev.expect_finished(&neighbour);
}

#[test]
#[ignore = "ci"]
fn outputs_too_large_for_storage_fail_only_their_own_chunk() {
    as_root!();
    let disk = SmallDisk::mount(256);
    let dev = Dev::start_on(&disk);

    // The disk has space for one copy of the output, but not for two plus the reserve.
    let large = dev.submit(&[
        "--",
        "sh",
        "-c",
        "echo begun; head -c 110000000 /dev/zero >\"$ZG_OUTPUT_DIR/x\"",
    ]);
    dev.wait_until("storage has no room", || {
        let log = |name: &str| fs::read_to_string(dev.cluster.join(name)).expect("a log");
        ["worker1.log", "worker2.log"]
            .iter()
            .any(|name| log(name).contains("cannot upload outputs yet"))
    });

    // Both workers have small outputs to store.
    dev.zg(&["run", "--array", "1-8", "--", "echo", "next"])
        .expect_success();
    assert_ne!(
        dev.job(&large)["state"],
        "failed",
        "the worker gave up too soon"
    );

    assert_eq!(dev.wait(&large)["state"], "failed");
    assert_eq!(dev.chunks(&large)[0]["cause"], "policy");
    let logs = dev
        .zg(&["job", "logs", &large, "--stderr"])
        .expect_success()
        .text();
    assert!(
        logs.contains("storage has no disk space for the outputs"),
        "{logs}"
    );
    assert_eq!(
        dev.zg(&["job", "logs", &large]).expect_success().text(),
        "begun\n"
    );
}

#[test]
#[ignore = "ci"]
fn a_file_that_one_storage_node_has_no_space_for_is_stored_on_the_other() {
    as_root!();
    let disk = SmallDisk::mount(150);
    let arguments = ["--phase", "3", "--no-borrow"];
    let dev = Dev::start_with(1, &arguments);
    // Clients ask the first storage node first.
    let name = dev.name_of("role", "storage");

    let directory = dev.stop();
    let (before, now) = (directory.path().join("cluster").join(&name), disk.path("s"));
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&before, &now])
            .status()
            .expect("cp runs")
            .success()
    );
    fs::remove_dir_all(&before).expect("removed");
    symlink(&now, &before).expect("linked");

    let dev = Dev::start_in(directory, 1, &arguments);
    dev.write("large", vec![7; 40_000_000]);
    let id = dev.put("large");
    assert_eq!(dev.replicas(&id), 1);
    assert_eq!(
        dev.zg(&["file", "cat", &id]).expect_success().stdout.len(),
        40_000_000
    );
}
