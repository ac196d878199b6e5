//! `finished` means that all outputs were kept, and `failed` means that the program failed. A
//! problem in the engine never counts against a chunk.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::thread::sleep;
use std::time::Duration;

use crate::support::{
    Dev, Gate, Mark, SmallDisk, descendants, short_directory, try_signal, with_own_scratch,
};

#[test]
#[ignore = "ci"]
fn a_chunk_whose_files_cannot_all_be_kept_fails_and_keeps_the_rest() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    let many = "echo 42 > result; mkdir d; cd d; seq 66000 | xargs touch";
    dev.zg(&["run", "--", "sh", "-c", many])
        .expect_error(1, &["not kept"]);
    assert_eq!(
        dev.zg(&["job", "cat", "last.0/result"])
            .expect_success()
            .text(),
        "42\n"
    );

    dev.zg(&[
        "run",
        "--",
        "sh",
        "-c",
        "echo 42 > result; mkdir d; echo 1 > d/f; chmod 0 d",
    ]);
    assert_eq!(
        dev.zg(&["job", "cat", "last.0/result"])
            .expect_success()
            .text(),
        "42\n"
    );
    let is_kept = dev.zg(&["job", "cat", "last.0/d/f"]).text() == "1\n";
    assert_eq!(
        dev.job("last")["state"],
        if is_kept { "finished" } else { "failed" }
    );
}

#[test]
#[ignore = "ci"]
fn a_declared_symlink_to_a_directory_that_is_not_kept_fails_its_chunk() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    let script = "mkdir r; echo r > r/f; ln -s r res; ln -s /tmp scratch; mkfifo pipe";
    dev.zg(&["run", "--output", "res", "--", "sh", "-c", script])
        .expect_error(1, &["'res' is a symlink to 'r'"]);
    dev.zg(&["run", "--output", "[pr]*", "--", "sh", "-c", script])
        .expect_success();
    dev.zg(&["run", "--", "sh", "-c", script]).expect_success();
}

#[test]
#[ignore = "ci"]
fn a_program_behind_a_shell_gets_its_grace() {
    as_root!(Program("/usr/bin/python3"));
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    let simulate = "import os, signal, sys, time
n = int(open('state').read()) if os.path.exists('state') else 0
if n == 2: print('continued'); sys.exit(0)
def save(*_): time.sleep(0.3); open('state', 'w').write(str(n + 1)); sys.exit(1)
signal.signal(signal.SIGTERM, save); time.sleep(100)";
    dev.write("simulate", simulate);
    let script = "/usr/bin/python3 simulate; exit";
    dev.zg(&[
        "run",
        "--checkpoint",
        "--input",
        "simulate",
        "--time-limit",
        "2s",
        "--retries",
        "4",
        "--",
        "sh",
        "-c",
        script,
    ])
    .expect_success();
    assert_eq!(dev.zg(&["job", "logs", "last"]).text(), "continued\n");
}

#[test]
#[ignore = "ci"]
fn chunks_that_run_together_have_different_process_ids() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    let gate = Gate::closed();
    let script = format!("echo $$; {}", gate.wait());
    let job = dev.submit(&["--array", "1-2", "--host-tmp", "--shell", &script]);
    dev.wait_until("both run", || dev.job(&job)["chunks"]["running"] == 2);
    gate.open();
    dev.expect_finished(&job);

    let ids = dev.zg(&["logs", &job]).expect_success().text();
    assert_eq!(ids.lines().collect::<BTreeSet<_>>().len(), 2, "{ids}");
}

/// Signals all processes of the worker within 100 ms, the programs first, as Slurm and Kubernetes
/// may do.
pub fn signal_all(dev: &Dev, rounds: u32) {
    let mark = Mark::new();
    let script = "trap 'exit 0' TERM; sleep 1000 & wait";
    let job = dev.submit(&[
        "--array",
        "1-2",
        "--env",
        mark.variable(),
        "--",
        "sh",
        "-c",
        script,
    ]);

    for round in 0..rounds {
        mark.wait_for(4);
        sleep(Duration::from_secs(2));
        let worker = dev.pid("worker1");
        let (programs, others) = (mark.processes(), descendants(worker));
        programs
            .iter()
            .for_each(|pid| try_signal(*pid, libc::SIGTERM));
        sleep(Duration::from_millis(u64::from(round) * 37 % 100));
        others
            .iter()
            .chain([&worker])
            .for_each(|pid| try_signal(*pid, libc::SIGTERM));
        dev.wait_until("the worker is back", || {
            dev.nodes()
                .iter()
                .any(|it| it["name"] == "worker1" && it["pid"] != worker)
        });
        let counts = dev.job(&job)["chunks"].clone();
        assert!(
            counts["finished"] == 0 && counts["failed"] == 0,
            "round {round}: {counts}"
        );
    }

    mark.wait_for(4);
    dev.zg(&["job", "cancel", &job]).expect_success();
    mark.expect_gone();
}

#[test]
#[ignore = "ci"]
fn a_worker_whose_processes_all_get_sigterm_returns_its_chunks() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    signal_all(&dev, 2);
}

/// Stops the only storage node while chunks read their inputs, write their results, and wait to
/// start.
pub fn stop_storage(dev: &Dev, away: Duration) {
    dev.write(
        "large",
        (0..40_000_000_u32)
            .map(|at| (at / 251) as u8)
            .collect::<Vec<u8>>(),
    );
    let large = format!("{}:large", dev.put("large"));

    let mark = Mark::new();
    let read = "sleep 1; cksum large > sum; cat sum";
    let job = dev.submit(&[
        "--array",
        "1-6",
        "--input",
        &large,
        "--env",
        mark.variable(),
        "--",
        "sh",
        "-c",
        read,
    ]);
    let late = dev.submit(&["--hold", "--input", "dev.log", "--", "wc", "dev.log"]);

    mark.wait_for(1);
    dev.signal("storage1", libc::SIGSTOP);
    dev.zg(&["job", "release", &late]).expect_success();
    sleep(away);
    dev.signal("storage1", libc::SIGCONT);

    dev.expect_finished(&job);
    dev.expect_finished(&late);
    assert_eq!(
        dev.zg(&["job", "logs", &job])
            .text()
            .lines()
            .collect::<BTreeSet<_>>()
            .len(),
        1
    );
}

#[test]
#[ignore = "ci"]
fn chunks_wait_while_storage_is_away() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);

    // Reads time out, and the chunks run again although they have no retries.
    dev.configure(&["worker1"], |settings| {
        format!("read_timeout_ms = 2000\nstage_timeout_ms = 2000\n{settings}")
    });
    stop_storage(&dev, Duration::from_secs(7));
}

/// Starts a cluster whose only worker has a disk of 450 MiB.
fn with_small_worker(disk: &SmallDisk, arguments: &[&str]) -> Dev {
    let arguments = [&["--no-borrow", "--no-gateway"], arguments].concat();
    let directory = Dev::start_in(short_directory(), 1, &arguments).stop();
    let before = directory.path().join("cluster/worker1");
    fs::create_dir(disk.path("w")).expect("made");
    // The masters may still have the record of the first boot, so the next one must be newer.
    for name in ["FORMAT", "NODE", "BOOT", "settings.toml", "own.key_secret"] {
        fs::copy(before.join(name), disk.path("w").join(name)).expect("copied");
    }
    node::remove::remove_tree(&before).expect("removed");
    symlink(disk.path("w"), before).expect("linked");

    let dev = Dev::start_in(directory, 1, &arguments);
    dev.configure(&["worker1"], with_own_scratch);
    dev
}

/// Reads `files` of 20 MiB and one file of `large` MiB, while another job holds a few bytes.
pub fn stream(files: u32, large: u32) {
    let disk = SmallDisk::mount(450);
    let dev = with_small_worker(&disk, &[]);
    let make = format!(
        "mkdir data; cd data; for n in $(seq {files}); do head -c 20M /dev/urandom > $n; done"
    );
    let make = format!("{make}; head -c {large}M /dev/urandom > large; cksum * > ../sums");
    assert!(
        std::process::Command::new("sh")
            .args(["-c", &make])
            .current_dir(dev.directory())
            .status()
            .expect("ran")
            .success()
    );

    let go = dev.directory().join("go");
    let wait = format!(
        "head -c 3M /dev/zero > own; until [ -e {} ]; do sleep 0.1; done",
        go.display()
    );
    let neighbour = dev.submit(&["--host-tmp", "--", "sh", "-c", &wait]);
    let sums = dev
        .zg(&[
            "run",
            "--input",
            "data",
            "--",
            "sh",
            "-c",
            "cd data; cksum *",
        ])
        .expect_success()
        .text();
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    assert_eq!(
        lines(&sums),
        lines(&fs::read_to_string(dev.directory().join("sums")).expect("written"))
    );

    fs::write(go, "").expect("written");
    dev.expect_finished(&neighbour);
    assert_eq!(dev.chunks(&neighbour)[0]["attempt"], 1);
}

#[test]
#[ignore = "ci"]
fn an_incomplete_save_does_not_replace_a_complete_one() {
    as_root!();
    let disk = SmallDisk::mount(450);
    let dev = with_small_worker(&disk, &[]);

    let script = "cd $ZG_OUTPUT_DIR; echo 1 > state; sleep 2; chmod 0 state; echo 2 > state.new; echo next; sleep 100";
    let job = dev.submit(&["--checkpoint=1s", "--", "sh", "-c", script]);
    dev.wait_until("it has gone on", || {
        dev.zg(&["job", "logs", &job]).text() == "next\n"
    });
    sleep(Duration::from_secs(2));
    assert_eq!(
        dev.zg(&["job", "cat", &format!("{job}.0/state")]).text(),
        "1\n"
    );
    dev.zg(&["job", "cancel", &job]).expect_success();
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn the_documented_examples_work_with_200_chunks() {
        as_root!();
        let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
        let run = |arguments: &[&str]| {
            dev.zg(&[&["run"], arguments].concat())
                .expect_success()
                .text()
        };
        let numbers: String = (1..=200).map(|number| format!("{number}\n")).collect();

        let job = dev.submit(&[
            "--array",
            "1-200",
            "-I",
            "N",
            "--",
            "sh",
            "-c",
            "echo N > count.txt",
        ]);

        // The first job starts while its parent runs, and the others after the parent has ended.
        for _ in 0..3 {
            let input = format!("job:{job}.{{#}}/count.txt");
            let next = dev.submit(&[
                "--array",
                "1-200",
                "--input",
                &input,
                "--",
                "cat",
                "count.txt",
            ]);
            dev.expect_finished(&next);
            assert_eq!(dev.zg(&["job", "logs", &next]).text(), numbers);
        }

        assert_eq!(
            run(&[
                "--input",
                &format!("job:{job}:parts"),
                "--",
                "sh",
                "-c",
                "cat parts/*/count.txt"
            ]),
            numbers
        );
        assert_eq!(
            run(&[
                "--input",
                &format!("job:{job}/*/count.txt:all.txt"),
                "--",
                "cat",
                "all.txt"
            ]),
            numbers
        );

        dev.zg(&["job", "get", &format!("{job}/*/count.txt"), "counts"])
            .expect_success();
        dev.write(
            "lines",
            (1..=200)
                .map(|number| format!("counts/{number:03}/count.txt\n"))
                .collect::<String>(),
        );
        let each = dev.submit(&[
            "--each-line",
            "lines",
            "-I",
            "{}",
            "--input",
            "{}",
            "--",
            "cat",
            "{}",
        ]);
        dev.expect_finished(&each);
        assert_eq!(dev.zg(&["job", "logs", &each]).text(), numbers);
    }

    #[test]
    #[ignore = "soak"]
    fn a_run_that_survives_the_loss_of_its_worker_counts_no_crash() {
        as_root!();
        let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
        let (mark, go) = (Mark::new(), dev.directory().join("go"));
        let script = format!("until [ -e {} ]; do sleep 0.1; done", go.display());
        let job = dev.submit(&[
            "--crash-limit",
            "2",
            "--host-tmp",
            "--env",
            mark.variable(),
            "--",
            "sh",
            "-c",
            &script,
        ]);
        mark.wait_for(1);
        for attempt in [2, 3] {
            dev.signal("worker1", libc::SIGSTOP);
            dev.wait_until("the worker is lost", || {
                dev.chunks(&job)[0]["state"] == "failed"
                    || dev.chunks(&job)[0]["attempt"] == attempt
            });
            dev.signal("worker1", libc::SIGCONT);
            dev.wait_until("the worker is back", || {
                dev.node("worker1")["state"] == "up"
            });
            sleep(Duration::from_secs(2));
        }
        fs::write(go, "").expect("written");
        dev.expect_finished(&job);
    }

    #[test]
    #[ignore = "soak"]
    fn more_than_the_disk_of_a_worker_streams_through_a_job() {
        as_root!();
        stream(15, 480);
    }

    #[test]
    #[ignore = "soak"]
    fn no_run_pays_for_the_copy_of_its_outputs() {
        as_root!();
        let disk = SmallDisk::mount(450);
        let dev = with_small_worker(&disk, &[]);

        dev.zg(&[
            "run",
            "--",
            "sh",
            "-c",
            "for n in $(seq 40); do head -c 6M /dev/zero > $n; done",
        ])
        .expect_success();
        let script = "head -c 180M /dev/zero > $ZG_OUTPUT_DIR/state; sleep 3";
        dev.zg(&["run", "--checkpoint=1s", "--", "sh", "-c", script])
            .expect_success();
    }

    #[test]
    #[ignore = "soak"]
    fn no_run_pays_for_outputs_that_wait_for_storage() {
        as_root!();
        let disk = SmallDisk::mount(450);
        let dev = with_small_worker(&disk, &[]);

        dev.signal("storage1", libc::SIGSTOP);
        let job = dev.submit(&[
            "--no-input",
            "--array",
            "1-12",
            "--",
            "sh",
            "-c",
            "head -c 50M /dev/zero > f; sleep 0.5",
        ]);
        sleep(Duration::from_secs(6));
        dev.signal("storage1", libc::SIGCONT);
        dev.expect_finished(&job);
    }

    #[test]
    #[ignore = "soak"]
    fn too_many_open_inputs_fail_only_their_reader() {
        as_root!(Program("/usr/bin/python3"));
        let disk = SmallDisk::mount(450);
        let dev = with_small_worker(&disk, &[]);

        fs::create_dir(dev.directory().join("small")).expect("made");
        (0..75)
            .for_each(|number| drop(dev.write(&format!("small/{number}"), vec![number; 7 << 20])));
        let neighbour = dev.submit(&[
            "--",
            "sh",
            "-c",
            "while head -c 1M /dev/zero > f; do sleep 0.1; done",
        ]);

        let read = |count: u32| {
            let script = format!(
                "[f.read(1) for f in [open(f'small/{{n}}', 'rb') for n in range({count})]]"
            );
            dev.zg(&[
                "run",
                "--input",
                "small",
                "--",
                "/usr/bin/python3",
                "-c",
                &script,
            ])
        };
        read(40).expect_success();
        assert!(read(75).stderr.contains("the open inputs need more than"));
        assert_eq!(dev.chunks(&neighbour)[0]["state"], "running");
        assert_eq!(dev.chunks(&neighbour)[0]["attempt"], 1);
        dev.zg(&["job", "cancel", &neighbour]).expect_success();
    }

    #[test]
    #[ignore = "soak"]
    fn inputs_that_can_never_fit_fail_their_chunk_once_with_both_sizes() {
        as_root!();
        let disk = SmallDisk::mount(450);
        let dev = with_small_worker(&disk, &["--no-fuse"]);
        dev.write("large", vec![7; 240 << 20]);
        let output = dev.zg(&["run", "--input", "large", "--", "wc", "-c", "large"]);
        assert!(
            output.stderr.contains("480.0 MiB") && output.stderr.contains("which has only"),
            "{output:?}"
        );
        assert_eq!(dev.chunks("last")[0]["attempt"], 1);

        // Cached inputs of ended jobs are evicted.
        for number in 0..3 {
            dev.write("large", vec![number; 100 << 20]);
            dev.expect_finished(&dev.submit(&["--input", "large", "--", "wc", "-c", "large"]));
        }
    }
}
