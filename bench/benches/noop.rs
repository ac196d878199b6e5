//! How many chunks run per second?
//!
//! Both sides run `/bin/true`. The baseline starts it with `posix_spawn` and waits, with as many
//! threads as the cluster has slots. The cluster has one master, which syncs its log (phase 1).

#![allow(clippy::disallowed_methods)]

use std::process::{Command, Stdio};
use std::time::Instant;

use bench::{BenchCluster, Pair};

const SLOTS: usize = 2;
const CHUNKS: usize = 4_000;

/// std uses `posix_spawn` if nothing has to happen between fork and exec.
fn spawn_loop(chunks: usize) {
    std::thread::scope(|scope| {
        for _ in 0..SLOTS {
            scope.spawn(|| {
                for _ in 0..chunks / SLOTS {
                    let status = Command::new("/bin/true")
                        .stdin(Stdio::null())
                        .status()
                        .expect("/bin/true starts");
                    assert!(status.success());
                }
            });
        }
    });
}

fn main() {
    // Two workers would compete with each other. A machine has one worker with several slots.
    let cluster = BenchCluster::start(&["--phase", "1", "--workers", "1"]);
    let pair = Pair::measure(|| spawn_loop(CHUNKS), || cluster.run_true(CHUNKS));
    let per_second = |total: std::time::Duration| CHUNKS as f64 / total.as_secs_f64();
    println!("| | chunks/s | ratio |\n|---|---|---|");
    println!(
        "| bare `posix_spawn` loop, {SLOTS} threads | {:.0} | 1 |",
        per_second(pair.baseline)
    );
    println!(
        "| `zg submit --wait` | {:.0} | {:.2} |",
        per_second(pair.candidate),
        pair.speed_ratio()
    );
    println!("\nslowest/fastest round of `zg submit`: {:.2}", pair.spread);
    let start = Instant::now();
    cluster.run_true(1);
    println!(
        "a single small job: {:.1} ms",
        start.elapsed().as_secs_f64() * 1e3
    );
}
