//! How does Ziggurat compare with HyperQueue, the closest other engine?
//!
//! Needs `hq` on `PATH`. Each side has one worker with all CPUs, and is used through its command
//! line. Ziggurat has three masters with synced logs, runs each program in a sandbox and keeps its
//! output. HyperQueue has one server without a journal and discards the output.

use std::process::{Child, Command, Stdio};

use bench::{BenchCluster, Rounds, wait_for};

const PROGRAMS: u32 = 4_000;
const ROUNDS: usize = 7;

/// A server and a worker. Dropping it stops them.
struct HyperQueue {
    dir: tempfile::TempDir,
    processes: Vec<Child>,
}

impl HyperQueue {
    fn start() -> Self {
        let mut hq = Self {
            dir: tempfile::tempdir().expect("a temporary directory"),
            processes: Vec::new(),
        };
        hq.spawn(&["server", "start", "--host", "localhost"]);
        wait_for("the server of HyperQueue to start", || {
            hq.command()
                .args(["server", "info"])
                .status()
                .is_ok_and(|status| status.success())
        });
        hq.spawn(&["worker", "start"]);
        run(hq.command(), &["worker", "wait", "1"]);
        hq
    }

    fn spawn(&mut self, arguments: &[&str]) {
        self.processes.push(
            self.command()
                .args(arguments)
                .spawn()
                .expect("hq is on PATH"),
        );
    }

    fn command(&self) -> Command {
        let mut hq = Command::new("hq");
        hq.env("HQ_SERVER_DIR", self.dir.path())
            .current_dir(self.dir.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        hq
    }
}

impl Drop for HyperQueue {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}

fn run(mut command: Command, arguments: &[&str]) {
    assert!(
        command
            .args(arguments)
            .status()
            .expect("it starts")
            .success(),
        "{command:?} failed"
    );
}

fn main() {
    let hq = HyperQueue::start();
    let cluster = BenchCluster::start(&["--masters", "3", "--workers", "1"]);
    let sides: [(&dyn Fn() -> Command, &[&str]); 2] = [
        (&|| hq.command(), &["--stdout", "none", "--stderr", "none"]),
        (&|| cluster.zg(), &["--no-input"]),
    ];
    let many = format!("1-{PROGRAMS}");

    println!("| | HyperQueue | Ziggurat | ratio |\n|---|---|---|---|");
    for (name, options) in [
        ("run one program", &["--wait"][..]),
        (
            &format!("run {PROGRAMS} programs"),
            &["--wait", "--array", &many],
        ),
        ("accept an array of a million", &["--array", "1-1000000"]),
    ] {
        let mut rounds = [Vec::new(), Vec::new()];
        for _ in 0..=ROUNDS {
            for ((command, own), rounds) in sides.iter().zip(&mut rounds) {
                let arguments = [&["submit"], *own, options, &["--", "/bin/true"]].concat();
                rounds.push(bench::time(|| run(command(), &arguments)));
                run(command(), &["job", "cancel", "all"]);
                // The cleanup after a cancel must not slow down the other side.
                run(
                    command(),
                    &[&["submit", "--wait"], *own, &["--", "/bin/true"]].concat(),
                );
            }
        }

        // The first round is a warm-up.
        let [theirs, ours] =
            rounds.map(|rounds| Rounds::of(rounds[1..].to_vec()).median.as_secs_f64() * 1e3);
        println!(
            "| {name} | {theirs:.0} ms | {ours:.0} ms | {:.2} |",
            theirs / ours
        );
    }
}
