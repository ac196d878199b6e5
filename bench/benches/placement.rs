//! How close do real processes come to the ideal schedule?
//!
//! The cases come from `crates/sim/tests/scheduling.rs`. The chunks sleep, and the workers
//! advertise more CPUs than they have.

#![allow(clippy::disallowed_methods)]

use std::process::{Command, Stdio};
use std::time::Duration;

use bench::{BenchCluster, time};

struct PlacementCase {
    name: &'static str,
    workers: u32,
    cpus: u32,
    /// The options and the shell script of the jobs that are submitted first.
    before: &'static [(&'static str, &'static str)],
    /// Seconds between submitting the `before` jobs and submitting the timed job.
    pause: f64,
    timed: (&'static str, &'static str),
    /// Seconds until the timed job ends in the ideal schedule.
    ideal: f64,
}

const ONE_WORKER: PlacementCase = PlacementCase {
    name: "",
    workers: 1,
    cpus: 8,
    before: &[],
    pause: 0.0,
    timed: ("", "true"),
    ideal: 0.0,
};

const CASES: [PlacementCase; 7] = [
    PlacementCase {
        name: "narrow chunks beside a chunk of all CPUs",
        workers: 2,
        before: &[("--cpus 8", "sleep 20")],
        timed: ("--array 1-8", "sleep 1"),
        ideal: 1.0,
        ..ONE_WORKER
    },
    PlacementCase {
        name: "narrow chunks beside a chunk of all memory",
        workers: 2,
        before: &[("--mem 16G", "sleep 20")],
        timed: ("--array 1-8", "sleep 1"),
        ideal: 1.0,
        ..ONE_WORKER
    },
    PlacementCase {
        name: "wide chunks, of which the first is long",
        workers: 2,
        timed: (
            "--array 1-12 --cpus 8",
            "if [ $ZG_CHUNK = 1 ]; then sleep 12; else sleep 1; fi",
        ),
        ideal: 12.0,
        ..ONE_WORKER
    },
    PlacementCase {
        name: "a higher priority behind wide chunks",
        before: &[("--array 1-30 --cpus 8", "sleep 1")],
        pause: 0.5,
        timed: ("--priority 100", "true"),
        ideal: 0.5,
        ..ONE_WORKER
    },
    PlacementCase {
        name: "a higher priority behind very short chunks",
        before: &[("--array 1-1000000", "true")],
        pause: 1.0,
        timed: ("--priority 100 --cpus 8", "true"),
        ideal: 0.1,
        ..ONE_WORKER
    },
    PlacementCase {
        name: "backfill before a wide chunk",
        before: &[("--time-limit 16s", "sleep 15"), ("--cpus 8", "true")],
        timed: ("--array 1-70 --time-limit 2s", "sleep 1"),
        ideal: 10.0,
        ..ONE_WORKER
    },
    PlacementCase {
        name: "tenths of a CPU",
        cpus: 2,
        timed: ("--array 1-40 --cpus 0.1", "sleep 3"),
        ideal: 6.0,
        ..ONE_WORKER
    },
];

fn submit(mut zg: Command, options: &str, script: &str) {
    zg.args(["submit", "--no-input"])
        .args(options.split_whitespace())
        .args(["--", "sh", "-c", script]);
    assert!(
        zg.stderr(Stdio::inherit())
            .status()
            .expect("zg starts")
            .success(),
        "{options} {script}"
    );
}

fn main() {
    println!("| case | ideal | measured | over the ideal |\n|---|---|---|---|");
    for PlacementCase {
        name,
        workers,
        cpus,
        before,
        pause,
        timed: (options, script),
        ideal,
    } in CASES
    {
        let workers = workers.to_string();
        let cpus = cpus.to_string();
        let cluster = BenchCluster::start(&[
            "--workers",
            &workers,
            "--cpus",
            &cpus,
            "--mem",
            "16G",
            "--no-gateway",
        ]);
        // A worker is listed as up shortly before the load balancer receives its credit.
        std::thread::sleep(Duration::from_secs(2));

        for (options, script) in before.iter() {
            submit(cluster.zg(), options, script);
        }
        std::thread::sleep(Duration::from_secs_f64(pause));

        let took =
            time(|| submit(cluster.zg(), &format!("--wait {options}"), script)).as_secs_f64();
        println!(
            "| {name} | {ideal} s | {took:.2} s | {:.2} s |",
            took - ideal
        );
        assert!(cluster.zg().args(["job", "cancel", "all"]).status().is_ok());
    }
}
