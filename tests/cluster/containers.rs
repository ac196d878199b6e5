//! Jobs in container images: the programs' environment, their exit status, and cleanup.
//!
//! These tests need busybox, crun and root.

use std::fs;
use std::path::Path;

use crate::support::{Dev, Mark, an_image, until};

/// Starts a cluster whose project directory has the image `plain.tar`.
fn with_plain_image(workers: u32) -> Dev {
    let dev = Dev::start(workers);
    an_image(dev.directory(), "plain", "{}", &[]);
    dev
}

/// Lists the container mounts below `directory`, in the mount namespaces of all processes on this
/// machine.
fn mounts_below(directory: &Path) -> Vec<String> {
    let directory = directory.to_str().expect("text");
    let entries = fs::read_dir("/proc").expect("it reads").flatten();
    let tables =
        entries.filter_map(|entry| fs::read_to_string(entry.path().join("mountinfo")).ok());
    let is_meant = |line: &&str| line.contains(directory) && line.contains("/container/root");
    tables
        .flat_map(|table| {
            table
                .lines()
                .filter(is_meant)
                .map(str::to_owned)
                .collect::<Vec<_>>()
        })
        .collect()
}

/// Runs images, and asserts what their programs see and how they end, whichever executor runs them.
pub fn expect_images_run(dev: &Dev, executor: &str) {
    dev.map_to_root();
    let settings = r#"{"Env":["PATH=/bin","OF_IMAGE=yes"],"Cmd":["/bin/echo","its own command"]}"#;
    an_image(dev.directory(), "image", settings, &[]);
    an_image(
        dev.directory(),
        "entry",
        r#"{"Entrypoint":["/bin/sh","-c"],"User":"web","WorkingDir":"/srv"}"#,
        &[],
    );
    dev.write("in.txt", "an input\n");

    let script = "set -e; test ! -e /mark; touch /mark; cat \"$ZG_INPUT_DIR/in.txt\"
        ! touch \"$ZG_INPUT_DIR/x\" 2> /dev/null
        echo $ZG_CHUNK > \"$ZG_OUTPUT_DIR/out\"; echo $ZG_CHUNK > here.txt; echo to error >&2
        test $(ls /proc | grep -c '^[0-9]*$') -lt 8; echo $OF_IMAGE $OF_JOB $(grep -c : /proc/net/dev)";
    let run = [
        "run",
        "--image",
        "image.tar",
        "--array",
        "1-8",
        "--input",
        "in.txt",
        "--env",
        "OF_JOB=too",
    ];
    let outcome = dev
        .zg(&[&run[..], &["--output", "*.txt", "--", "sh", "-c", script]].concat())
        .expect_success();

    // Each container has its own root directory and process table, and no network interface except
    // loopback.
    assert_eq!(outcome.text(), "an input\nyes too 1\n".repeat(8));
    assert_eq!(outcome.stderr.matches("to error").count(), 8, "{outcome:?}");
    for chunk in dev.chunks("last") {
        let outputs = chunk["outputs"].as_array().map(Vec::len);
        assert_eq!(
            (&chunk["executor"], outputs),
            (&executor.into(), Some(2)),
            "{chunk}"
        );
    }

    dev.write("own.sh", "#!/bin/sh\necho ${0##*/}; pwd\n");
    assert_eq!(
        dev.zg(&["run", "--image", "image.tar", "./own.sh"])
            .expect_success()
            .text(),
        "own.sh\n/zg/work\n"
    );
    assert_eq!(
        dev.zg(&["run", "--image", "image.tar"])
            .expect_success()
            .text(),
        "its own command\n"
    );

    // The container's `/tmp` is deleted, so a symlink into it is replaced by its target.
    let script = "echo kept > /tmp/file; busybox ln -s /tmp/file link";
    dev.zg(&["run", "--image", "image.tar", "--", "sh", "-c", script])
        .expect_success();
    assert_eq!(dev.zg(&["job", "cat", "last/link"]).text(), "kept\n");

    let script = "cd /sys/fs/cgroup; cd memory; for name in memory.max memory.limit_in_bytes; do
        echo 1 > $name; cat $name; done; busybox mkdir new; busybox find . -type d";
    for (memory, limit) in [("100MiB", "104857600\n.\n"), ("50MiB", "52428800\n.\n")] {
        let seen = dev.zg(&[
            "run",
            "--mem",
            memory,
            "--image",
            "image.tar",
            "--",
            "sh",
            "-c",
            script,
        ]);
        assert_eq!(seen.text(), limit, "{seen:?}");
    }

    let script = "id -u; pwd; cat /proc/sys/kernel/hostname; echo x > $ZG_OUTPUT_DIR/o && echo x > $ZG_ERROR_FILE; exit 3";
    let who = dev.zg(&["run", "--image", "entry.tar", "--", script]);
    // The host name consists of job, chunk and attempt.
    let name = format!("{}.0.1", dev.job("last")["number"]);
    assert_eq!(
        (who.code, who.text()),
        (Some(3), format!("1234\n/srv\n{name}\n")),
        "{who:?}"
    );
    dev.zg(&["run", "--image", "image.tar", "--", "no-such-program"])
        .expect_error(127, &["no-such-program"]);

    let job = dev.submit(&[
        "--image",
        "image.tar",
        "--",
        "sh",
        "-c",
        "echo data > state; sleep 1000",
    ]);
    let shell = |script: &str| dev.zg(&["job", "shell", &job, "--", "sh", "-c", script]);
    dev.wait_until("the container runs", || {
        shell("cat state").text() == "data\n"
    });
    let beside = shell("echo $OF_IMAGE; pwd; test -e /bin/busybox; exit 7");
    assert_eq!(
        (beside.code, beside.text().as_str()),
        (Some(7), "yes\n/zg/work\n"),
        "{beside:?}"
    );
    dev.zg(&["job", "cancel", &job]).expect_success();

    let cause = |more: &[&str]| {
        let job = dev.submit(&[&["--image", "image.tar"], more].concat());
        dev.wait(&job);
        dev.chunks(&job)[0]["cause"].clone()
    };
    assert_eq!(
        cause(&["--time-limit", "1s", "--", "sleep", "1000"]),
        "timeout"
    );
    let grow = "BEGIN { s = \"x\"; while (1) s = s s }";
    assert_eq!(cause(&["--mem", "64MiB", "--", "awk", grow]), "oom");
}

#[test]
#[ignore = "ci"]
fn crun_runs_images() {
    as_root!(Cgroups, Program("crun"), Program("/bin/busybox"));
    let dev = Dev::start(1);
    expect_images_run(&dev, "crun");
}

#[test]
#[ignore = "ci"]
fn programs_do_not_affect_each_other_and_start_errors_are_clear() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = with_plain_image(1);
    dev.map_to_root();

    // If a program changes no file, the next program reuses the container's directories, with modes
    // and owners reset.
    let script =
        "/bin/busybox stat -c %a%u / && /bin/busybox chmod 700 / && /bin/busybox chown 7 /";
    let outcome = dev
        .zg(&[
            "run",
            "--image",
            "plain.tar",
            "--array",
            "1-20",
            "--",
            "sh",
            "-c",
            script,
        ])
        .expect_success();
    assert_eq!(outcome.text(), "7550\n".repeat(20));

    let run = |image: &str, more: &[&str]| dev.zg(&[&["run", "--image", image], more].concat());
    run("plain.tar", &["--", "/etc/passwd"]).expect_error(126, &["ermission denied"]);
    run("plain.tar", &[]).expect_error(126, &["no command of its own"]);

    // A program that is sent with the job also runs inside the image.
    dev.write("program", "#!/bin/sh\nls /\necho \"$1\"; exit 4\n");
    let shipped = run("plain.tar", &["--", "./program", "an argument"]);
    assert_eq!(
        (shipped.code, shipped.text().ends_with("an argument\n")),
        (Some(4), true),
        "{shipped:?}"
    );
}

#[test]
#[ignore = "ci"]
fn a_slot_runs_the_next_chunk_of_a_job_after_one_was_killed() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = with_plain_image(1);

    // Process 1 of a container ignores SIGTERM, so the first two chunks have to be killed at their
    // time limit.
    let script = "test $ZG_CHUNK -gt 2 || exec sleep 1000";
    let run = [
        "--image",
        "plain.tar",
        "--array",
        "1-8",
        "--time-limit",
        "2s",
        "--",
        "sh",
        "-c",
        script,
    ];
    let job = dev.submit(&run);
    dev.wait(&job);
    let chunks = dev.chunks(&job);
    let causes: Vec<_> = chunks.iter().map(|chunk| chunk["cause"].as_str()).collect();
    assert_eq!(
        causes,
        [&[Some("timeout"); 2][..], &[None; 6]].concat(),
        "{chunks:?}"
    );
}

#[test]
#[ignore = "ci"]
fn nothing_of_a_container_outlives_its_chunk_or_its_worker() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = with_plain_image(1);
    let mark = Mark::new();
    // One process is left behind in a session of its own.
    let script = "busybox setsid sleep 1000 & sleep 1000; exit";
    let job = dev.submit(&[
        "--image",
        "plain.tar",
        "--env",
        mark.variable(),
        "--",
        "sh",
        "-c",
        script,
    ]);
    mark.wait_for(3);
    assert!(!mounts_below(dev.directory()).is_empty());

    let first = mark.processes();
    let worker = until("it runs", || {
        dev.chunks(&job)[0]["node"].as_str().map(str::to_owned)
    });
    dev.restart(&[&dev.name_of("id", worker)]);
    dev.wait_until("the chunk runs again, and only once", || {
        mark.processes().len() == 3 && mark.processes().iter().all(|pid| !first.contains(pid))
    });

    dev.zg(&["job", "cancel", &job]).expect_success();
    mark.expect_gone();
    dev.wait_until("no mount is left", || {
        mounts_below(dev.directory()).is_empty()
    });
}

#[test]
#[ignore = "ci"]
fn a_hostile_image_fails_its_chunks_and_reports_why() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = with_plain_image(1);
    fs::create_dir_all(dev.directory().join("hostile")).expect("made");
    dev.write("hostile/harm", "harm");
    an_image(dev.directory(), "hostile", "{}", &["../harm"]);
    dev.zg(&["run", "--image", "hostile.tar", "--", "true"])
        .expect_error(126, &["image", "../harm", "outside the image"]);
    dev.write("text", "no image");
    dev.zg(&["run", "--image", "text", "--", "true"])
        .expect_error(126, &["image", "docker save"]);

    // A symlink created in a container never resolves outside it, even when its outputs are
    // collected.
    let script =
        "/bin/busybox ln -s /etc link; /bin/busybox ln -s /etc/passwd \"$ZG_OUTPUT_DIR/passwd\"";
    let outcome = dev.zg(&[
        "run",
        "--image",
        "plain.tar",
        "--output",
        "link/passwd",
        "--",
        "sh",
        "-c",
        script,
    ]);
    assert_ne!(outcome.code, Some(0), "{outcome:?}");
    assert!(
        outcome.stderr.contains("no output matches 'link/passwd'"),
        "{outcome:?}"
    );
}

/// Configures a worker to run containers through a Docker Engine.
pub fn use_docker(dev: &Dev, worker: &str, socket: &Path) {
    dev.configure(&[worker], |settings| {
        format!("docker_socket = '{}'\n{settings}", socket.display())
    });
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn a_worker_that_runs_no_containers_reports_why_and_leaves_them_to_others() {
        as_root!(Program("crun"), Program("/bin/busybox"));
        let dev = with_plain_image(2);
        use_docker(&dev, "worker1", Path::new("/nowhere/docker.sock"));
        let able = dev.node("worker2")["id"].clone();
        dev.zg(&[
            "run",
            "--image",
            "plain.tar",
            "--array",
            "1-8",
            "--",
            "true",
        ])
        .expect_success();
        let chunks = dev.chunks("last");
        assert!(
            chunks
                .iter()
                .all(|chunk| chunk["node"] == able && chunk["executor"] == "crun"),
            "{chunks:?}"
        );

        use_docker(&dev, "worker2", Path::new("/nowhere/docker.sock"));
        let outcome = dev.zg(&["run", "--image", "plain.tar", "--", "true"]);
        outcome.expect_error(2, &["no worker has a container runtime", "docker_socket"]);
    }
}
