//! A program never runs twice at once in one directory. All its runs append to one file, which
//! shows any overlap.

use std::fs;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use crate::support::{Dev, Gate, Mark, signal, try_signal};

/// Appends lines of its attempt and a count to `lines`, until it has seen the file `go`.
const WRITER: &str = r#"i=0
until [ -e go ]; do i=$((i + 1)); echo "$ZG_ATTEMPT $i" >> lines; sleep 0.05; done"#;

/// Two workers, whose leased runs are frozen after 5.6 s without contact and abandoned after 7 s.
fn a_cluster() -> Dev {
    let dev = Dev::start_with(2, &["--no-borrow", "--no-gateway"]);
    dev.configure(&["master1"], |settings| {
        format!("{settings}[timings]\nabandon_after_ms = 7000\n")
    });
    dev
}

/// A job that runs `WRITER` in a directory of the machine.
struct Writer {
    job: String,
    directory: PathBuf,
    /// The name and the process of its first worker.
    worker: String,
    pid: libc::pid_t,
}

impl Writer {
    fn start(dev: &Dev, options: &[&str], script: &str) -> Self {
        let directory = dev.directory().join("shared");
        fs::create_dir(&directory).expect("made");
        let cwd = directory.to_str().expect("it is text");
        let job = dev.submit(&[options, &["--cwd", cwd, "--", "sh", "-c", script]].concat());

        dev.wait_until("it writes", || {
            directory.join("lines").exists() && dev.chunks(&job)[0]["state"] == "running"
        });
        let worker = dev.name_of("id", dev.chunks(&job)[0]["node"].clone());
        Self {
            job,
            directory,
            pid: dev.pid(&worker),
            worker,
        }
    }

    fn text(&self) -> String {
        fs::read_to_string(self.directory.join("lines")).expect("it was written")
    }

    /// Returns the attempts that have written to the file, in order. An attempt appears twice if it
    /// wrote after another attempt had begun.
    fn attempts(&self) -> Vec<u32> {
        let text = self.text();
        let mut attempts: Vec<u32> = text
            .lines()
            .map(|line| line.split(' ').next().unwrap().parse().unwrap())
            .collect();
        attempts.dedup();
        attempts
    }

    fn is_frozen(&self) -> bool {
        let before = self.text();
        sleep(Duration::from_millis(500));
        self.text() == before
    }

    fn finish(&self, dev: &Dev) {
        fs::write(self.directory.join("go"), "").expect("written");
        dev.expect_finished(&self.job);
    }
}

#[test]
#[ignore = "ci"]
fn a_run_is_frozen_before_it_starts_elsewhere_even_if_its_worker_hangs() {
    as_root!(Ptrace);
    let dev = a_cluster();
    let writer = Writer::start(&dev, &[], WRITER);

    signal(writer.pid, libc::SIGSTOP);
    dev.restart(&["loadbalancer1"]);
    dev.wait_until("it runs again", || writer.attempts().contains(&2));

    signal(writer.pid, libc::SIGCONT);
    dev.wait_until("the first run is gone", || {
        let node = dev.node(&writer.worker);
        node["state"] == "up" && node["chunks_running"] == 0
    });
    sleep(Duration::from_secs(2));

    writer.finish(&dev);
    assert_eq!(writer.attempts(), [1, 2]);
}

#[test]
#[ignore = "ci"]
fn a_stopped_worker_returns_its_run_only_when_that_has_ended() {
    as_root!(Ptrace);
    let dev = Dev::start_with(2, &["--no-borrow", "--no-gateway"]);
    let script = format!("trap '' TERM; {WRITER}");
    let writer = Writer::start(&dev, &["--grace", "3s"], &script);

    signal(writer.pid, libc::SIGTERM);
    dev.wait_until("it runs again", || writer.attempts().len() > 1);
    sleep(Duration::from_secs(1));

    writer.finish(&dev);
    assert_eq!(writer.attempts(), [1, 2]);
}

#[test]
fn a_killed_worker_frees_its_run_when_it_is_back() {
    rootless!(Ptrace);
    let dev = Dev::start_with(2, &["--no-borrow", "--no-gateway"]);
    let writer = Writer::start(&dev, &[], WRITER);

    dev.restart(&[&writer.worker]);
    dev.wait_until("it runs again", || writer.attempts().len() > 1);

    writer.finish(&dev);
    assert_eq!(writer.attempts(), [1, 2]);
}

#[test]
fn dependent_jobs_see_what_a_canceled_run_writes_while_it_stops() {
    rootless!(Ptrace);
    let dev = Dev::start_with(2, &["--no-borrow", "--no-gateway"]);
    let gate = Gate::closed();
    let script = format!(
        "trap '{}; echo saved > checkpoint; exit' TERM; {WRITER}",
        gate.wait()
    );
    let options = ["--name", "train", "--host-tmp", "--grace", "60s"];
    let writer = Writer::start(&dev, &options, &script);

    dev.zg(&["job", "cancel", &writer.job]).expect_success();
    assert_eq!(dev.job(&writer.job)["state"], "stopping");
    assert_eq!(dev.chunks(&writer.job)[0]["state"], "stopping");

    let cwd = writer.directory.to_str().expect("it is text");
    let any = format!("any:{}", writer.job);
    let dependents = [any.as_str(), "singleton"].map(|after| {
        let options = ["--name", "train", "--after", after, "--cwd", cwd];
        dev.submit(&[&options[..], &["--", "cat", "checkpoint"]].concat())
    });
    // A later job overtakes the waiting jobs, so they have had their chance to start too early.
    dev.zg(&["run", "--no-input", "--", "true"])
        .expect_success();
    gate.open();
    for job in dependents {
        dev.expect_finished(&job);
    }
    assert_eq!(dev.job(&writer.job)["state"], "canceled");
}

#[test]
#[ignore = "ci"]
fn a_canceled_run_without_a_lease_is_stopping_too() {
    as_root!(Ptrace);
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    let gate = Gate::closed();
    let script = format!("trap '' TERM; echo ready; {}", gate.wait());
    let job = dev.submit(&["--host-tmp", "--grace", "60s", "--", "sh", "-c", &script]);
    dev.wait_until("it ignores SIGTERM", || {
        dev.zg(&["job", "logs", &job]).text().contains("ready")
    });

    dev.zg(&["job", "cancel", &job]).expect_success();

    assert_eq!(dev.job(&job)["chunks"]["stopping"], 1);
    gate.open();
    assert_eq!(dev.wait(&job)["state"], "canceled");
}

#[test]
#[ignore = "ci"]
fn copies_that_would_share_a_directory_are_refused() {
    as_root!(Ptrace);
    let dev = Dev::start_with(2, &["--no-borrow", "--no-gateway"]);

    let output = dev.zg(&["submit", "--redundancy", "2", "--cwd", "/tmp", "--", "true"]);

    assert_ne!(output.code, Some(0));
    assert!(output.stderr.contains("same paths"), "{}", output.stderr);
}

#[test]
#[ignore = "ci"]
fn a_run_that_may_not_be_repeated_fails_when_its_worker_stops() {
    as_root!(Ptrace);
    let dev = Dev::start_with(2, &["--no-borrow", "--no-gateway"]);
    let writer = Writer::start(&dev, &["--crash-limit", "0"], WRITER);

    signal(writer.pid, libc::SIGTERM);

    assert_eq!(dev.wait(&writer.job)["state"], "failed");
    assert_eq!(writer.attempts(), [1]);
}

#[test]
#[ignore = "ci"]
fn neither_a_resubmission_nor_the_next_chunk_starts_beside_a_stopping_run() {
    as_root!(Ptrace);
    let dev = Dev::start_with(2, &["--no-borrow", "--no-gateway"]);
    let script = format!(
        "mkdir lock || exit 1; trap 'sleep 2; rmdir lock; exit' TERM; {WRITER}; rmdir lock"
    );
    let writer = Writer::start(&dev, &["--array", "1-2%1"], &script);

    let first = format!("{}.1", writer.job);
    dev.zg(&["job", "cancel", &first]).expect_success();
    dev.wait_until("the next chunk has started", || {
        dev.chunks(&writer.job)[1]["state"] != "waiting"
    });
    sleep(Duration::from_millis(500));
    assert_eq!(dev.chunks(&writer.job)[1]["state"], "running");

    dev.zg(&["job", "cancel", &writer.job]).expect_success();
    let again = dev.json(&["job", "resubmit", &writer.job])["job"]["number"].to_string();
    fs::write(writer.directory.join("go"), "").expect("written");
    dev.expect_finished(&again);
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn a_worker_that_hangs_for_less_than_the_wait_restarts_nothing_even_if_it_is_forgotten() {
        as_root!(Ptrace);
        let dev = Dev::start_with(2, &["--no-borrow", "--no-gateway"]);
        let writer = Writer::start(&dev, &[], WRITER);

        signal(writer.pid, libc::SIGSTOP);
        dev.wait_until("the worker is lost", || {
            dev.node(&writer.worker)["state"] == "lost"
        });
        sleep(Duration::from_secs(2));
        assert_eq!(dev.job(&writer.job)["state"], "running");

        dev.zg(&["node", "forget", &writer.worker]).expect_success();
        sleep(Duration::from_secs(3));
        assert_eq!(dev.job(&writer.job)["state"], "running");
        assert_eq!(writer.attempts(), [1]);
        assert!(!writer.is_frozen());
        signal(writer.pid, libc::SIGCONT);
    }

    #[test]
    #[ignore = "soak"]
    fn a_master_that_hangs_pauses_the_run_and_its_time_limit() {
        as_root!(Ptrace);
        let dev = a_cluster();
        let writer = Writer::start(&dev, &["--time-limit", "12s"], WRITER);

        let master = dev.pid("master1");
        signal(master, libc::SIGSTOP);
        dev.wait_until("it is frozen", || writer.is_frozen());
        sleep(Duration::from_secs(7));

        signal(master, libc::SIGCONT);
        dev.wait_until("it is thawed", || !writer.is_frozen());
        writer.finish(&dev);
        assert_eq!(writer.attempts(), [1]);
    }

    #[test]
    #[ignore = "soak"]
    fn a_frozen_run_does_not_notice_it_and_no_signal_wakes_it() {
        as_root!(Ptrace, Program("script"));
        let dev = a_cluster();
        // `script` stops itself when its child is stopped.
        let script = r#"script -qec 'sh -c "$INNER"' /dev/null"#;
        let inner = format!("INNER=trap 'echo 9 9 >> lines' CONT; {WRITER}");
        let mark = Mark::new();
        let writer = Writer::start(&dev, &["--env", &inner, "--env", mark.variable()], script);

        let master = dev.pid("master1");
        signal(master, libc::SIGSTOP);
        dev.wait_until("it is frozen", || writer.is_frozen());
        signal(master, libc::SIGCONT);
        dev.wait_until("it is thawed", || !writer.is_frozen());
        assert_eq!(writer.attempts(), [1], "it has received SIGCONT");

        signal(master, libc::SIGSTOP);
        dev.wait_until("it is frozen", || writer.is_frozen());
        for process in mark.processes() {
            try_signal(process, libc::SIGCONT);
        }
        assert!(writer.is_frozen());

        signal(master, libc::SIGCONT);
        writer.finish(&dev);
    }
}
