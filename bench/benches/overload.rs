//! What happens under five times the load, if a master and a storage node are also slow?
//!
//! Each client submits one large job after the other and waits for its end. With five times as many
//! clients, the leader receives more than it accepts at once: it answers `busy`, and the clients
//! try again later. The slow nodes run a tenth of the time. The benchmark counts the jobs that
//! ended, and reports the highest memory use of a master.

#![allow(clippy::disallowed_methods)]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use bench::BenchCluster;
use client::{Connection, JobDraft};
use rustix::process::{Pid, Signal, kill_process};
use wire::Role;
use wire::record::NodeRecord;

/// Number of clients at normal load. Five times as many send 40 MiB of requests at once, more than
/// the 32 MiB that a leader accepts.
const CLIENTS: usize = 16;
const PROGRAM_SIZE: usize = 512 << 10;
const LENGTH: Duration = Duration::from_secs(15);
const MEMORY_MAX_MIB: u32 = 1024;

struct Measured {
    /// Jobs that ended per second.
    rate: f64,
    /// Submissions that a master refused as busy.
    busy: u64,
    /// Highest memory use of a master so far, in MiB.
    memory: f64,
}

fn connect(cluster: &BenchCluster) -> Connection {
    Connection::open(client::Cluster::load(cluster.dir()).expect("it runs")).expect("an endpoint")
}

fn nodes(cluster: &BenchCluster) -> Vec<NodeRecord> {
    connect(cluster).nodes().expect("a master answers")
}

/// Runs this many clients. Each submits its next job as soon as the previous one has ended.
fn submit(cluster: &BenchCluster, clients: usize) -> Measured {
    let done = AtomicU64::new(0);
    let busy = Arc::new(AtomicU64::new(0));
    let is_over = AtomicBool::new(false);
    let all_connected = Barrier::new(clients + 1);

    std::thread::scope(|scope| {
        for _ in 0..clients {
            let done = &done;
            let is_over = &is_over;
            let all_connected = &all_connected;
            let busy = busy.clone();
            scope.spawn(move || {
                let mut connection = connect(cluster);
                connection.on_waiting = Some(Box::new(move |why| {
                    let is_busy = why.is_some_and(|why| why.contains("in progress"));
                    busy.fetch_add(u64::from(is_busy), Ordering::Relaxed);
                }));
                connection.status().expect("a master answers");
                all_connected.wait();

                while !is_over.load(Ordering::Relaxed) {
                    let mut draft = JobDraft::new(Vec::new());
                    draft.spec.command.is_noop = true;
                    draft.program = vec![b'#'; PROGRAM_SIZE];
                    connection
                        .submit(&draft)
                        .expect("it is accepted in the end");
                    connection
                        .wait_job(draft.job, None, |_, _| {})
                        .expect("it ends");
                    done.fetch_add(
                        u64::from(!is_over.load(Ordering::Relaxed)),
                        Ordering::Relaxed,
                    );
                }
            });
        }

        all_connected.wait();
        std::thread::sleep(LENGTH);
        is_over.store(true, Ordering::Relaxed);
    });

    let masters = nodes(cluster)
        .into_iter()
        .filter(|node| node.role == Role::Master);
    let memory = masters.map(|node| memory_of(node.pid)).fold(0.0, f64::max);
    Measured {
        rate: done.load(Ordering::Relaxed) as f64 / LENGTH.as_secs_f64(),
        busy: busy.load(Ordering::Relaxed),
        memory,
    }
}

/// Highest memory use of a process so far, in MiB.
fn memory_of(pid: u32) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .expect("Linux reports it");
    line.trim()
        .trim_end_matches(" kB")
        .parse::<f64>()
        .expect("a number")
        / 1024.0
}

/// Lets processes run only a tenth of the time during `work`.
fn slowed<T>(pids: &[u32], work: impl FnOnce() -> T) -> T {
    let signal = |signal| {
        for pid in pids {
            kill_process(Pid::from_raw(*pid as i32).expect("a pid"), signal)
                .expect("the node is running");
        }
    };
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                signal(Signal::STOP);
                std::thread::sleep(Duration::from_millis(45));
                signal(Signal::CONT);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let result = work();
        is_over.store(true, Ordering::Relaxed);
        result
    })
}

fn main() {
    let cluster = BenchCluster::start(&["--phase", "3", "--workers", "1"]);
    submit(&cluster, CLIENTS);
    let peak = submit(&cluster, CLIENTS);

    let listed = nodes(&cluster);
    let follower = listed
        .iter()
        .find(|node| node.role == Role::Master && !node.is_leader)
        .expect("there are three");
    let storage = listed
        .iter()
        .find(|node| node.role == Role::Storage)
        .expect("there are two");
    let overload = slowed(&[follower.pid, storage.pid], || {
        submit(&cluster, 5 * CLIENTS)
    });

    println!(
        "| clients | jobs/s | ratio | target | refused as busy | memory of a master | target |\n|---|---|---|---|---|---|---|"
    );
    let memory = |measured: &Measured| format!("{:.0} MiB", measured.memory);
    println!(
        "| {CLIENTS} | {:.0} | 1 | | {} | {} | |",
        peak.rate,
        peak.busy,
        memory(&peak)
    );
    let many = 5 * CLIENTS;
    let ratio = overload.rate / peak.rate;
    let target = format!("< {MEMORY_MAX_MIB} MiB");
    println!(
        "| {many}, two slow nodes | {:.0} | {ratio:.2} | >= 0.7 | {} | {} | {target} |",
        overload.rate,
        overload.busy,
        memory(&overload)
    );
}
