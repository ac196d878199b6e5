//! What does a job of a million chunks cost: log size, memory and time?
//!
//! Log size and memory are measured in this process, on the state of a master, with an allocator
//! that counts live bytes. Then three masters as real processes run jobs whose chunks run nothing,
//! and clusters of one and of three masters run `/bin/true`.
//!
//! `cargo bench -p bench --bench million -- memory` (or `cluster`, `masters`) runs one of the three
//! parts.

#![allow(clippy::disallowed_methods)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use bench::{BenchCluster, Rounds};
use client::{Connection, JobDraft};
use master::core::log;
use master::core::state::State;
use wire::job::JobBody;
use wire::result::ChunkResult;
use wire::run::{Alike, Run, encode_results};
use wire::{
    ArraySpec, BootNonce, Cause, ChunkState, Executor, FixedPart, JobId, NodeId, Role,
    SandboxLevel, StatusState, SubmitJob, WallTime, WorkerStatus,
};

struct Counting;

static ALIVE: AtomicI64 = AtomicI64::new(0);

// SAFETY: every call goes to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALIVE.fetch_add(layout.size() as i64, Ordering::Relaxed);
        // SAFETY: the caller keeps GlobalAlloc's contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALIVE.fetch_sub(layout.size() as i64, Ordering::Relaxed);
        // SAFETY: the caller keeps GlobalAlloc's contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const MILLION: u32 = 1_000_000;
/// Wall time in the entries.
const NOW: u64 = 1_795_513_666_000_000;
const JOB: JobId = JobId([7; 16]);
/// Number of chunks in each round of the `masters` part of the benchmark.
const PROCESSES: u32 = 4_000;
const TURNS: usize = 5;
const SUBMITS: usize = 20;

fn main() {
    let asked: Vec<String> = std::env::args()
        .skip(1)
        .filter(|word| !word.starts_with('-'))
        .collect();
    let is_asked = |part: &str| asked.is_empty() || asked.iter().any(|word| word == part);
    if is_asked("memory") {
        memory();
    }
    if is_asked("cluster") {
        cluster();
    }
    if is_asked("masters") {
        masters();
    }
}

fn submit_entry(chunk_count: u32) -> Vec<u8> {
    let mut draft = JobDraft::new(vec![b"/bin/true".to_vec()]);
    draft.spec.array = ArraySpec::plain(chunk_count);
    let body = JobBody::encode(&draft.program, &draft.inputs, &draft.spec);
    let fixed = SubmitJob {
        job_uuid: JOB,
        chunk_count,
        ..SubmitJob::DEFAULT
    };
    log::encode_entry(WallTime(NOW), [&fixed.frame(NodeId([1; 16]), &body)[..]])
}

/// How results are reported: `batch` chunks per batch, with `alike` consecutive chunks sharing the
/// same result.
struct Shape {
    name: &'static str,
    batch: u32,
    alike: u32,
}

const SHAPES: [Shape; 3] = [
    Shape {
        name: "that run nothing: identical results, 1,024 per batch",
        batch: 1024,
        alike: 1024,
    },
    Shape {
        name: "that run a short program: 64 per batch, each with its own times",
        batch: 64,
        alike: 1,
    },
    Shape {
        name: "the same, one per batch, from four workers in turn",
        batch: 1,
        alike: 1,
    },
];

/// Returns a log entry in which one of four workers reports a batch of results, starting at chunk
/// `first`.
fn results_entry(first: u32, shape: &Shape) -> Vec<u8> {
    let count = shape.batch.min(MILLION - first);
    let result = |chunk: u32| {
        let spread = u64::from(chunk.wrapping_mul(2_654_435_761) >> 24);
        let program = ChunkResult {
            started_at: Some(WallTime(NOW + u64::from(chunk) * 400 + spread)),
            duration_us: 700 + spread,
            cpu_us: 500 + spread,
            max_rss_kib: 1_500 + spread % 4 * 128,
            executor: Executor::Process,
            sandbox: SandboxLevel::None,
            exit_code: Some(0),
            signal: None,
            cause: Cause::None,
            bundle: None,
            cache: None,
        };
        if shape.alike == 1 {
            return program;
        }
        ChunkResult {
            started_at: Some(WallTime(NOW + u64::from(chunk))),
            duration_us: 0,
            cpu_us: 0,
            max_rss_kib: 0,
            executor: Executor::Process,
            sandbox: SandboxLevel::None,
            ..program
        }
    };

    let groups = (0..count).step_by(shape.alike as usize);
    let results = groups
        .map(|at| Alike {
            count: shape.alike.min(count - at),
            result: result(first + at),
        })
        .collect();

    let batch = u64::from(first / shape.batch);
    let fixed = WorkerStatus {
        job_uuid: JOB,
        state: StatusState::Succeeded as u8,
        boot: BootNonce(1 << 32),
        batch,
        num_runs: 1,
        ..WorkerStatus::DEFAULT
    };
    let frame = fixed.frame(
        NodeId([2 + batch as u8 % 4; 16]),
        &encode_results(&[], &[Run { first, results }]),
    );
    log::encode_entry(WallTime(NOW), [&frame[..]])
}

fn memory() {
    println!(
        "| a job of | bytes in the log | bytes of memory per waiting chunk | target |\n|---|---|---|---|"
    );
    for chunk_count in [1, 1_000, MILLION] {
        let entry = submit_entry(chunk_count);
        let mut state = State::default();
        let before = ALIVE.load(Ordering::Relaxed);
        state.apply(1, &entry);
        let taken = ALIVE.load(Ordering::Relaxed) - before;
        let each = taken as f64 / f64::from(chunk_count);
        let target = if chunk_count == MILLION { "< 1" } else { "" };
        println!(
            "| {chunk_count} chunks | {} | {each:.4} ({taken} in total) | {target} |",
            entry.len()
        );
    }

    println!(
        "\n| a million ended chunks | bytes in the log per chunk | bytes of memory per chunk | target |"
    );
    println!("|---|---|---|---|");
    for shape in &SHAPES {
        let mut state = State::default();
        let before = ALIVE.load(Ordering::Relaxed);
        state.apply(1, &submit_entry(MILLION));
        let mut bytes = 0;
        for (index, first) in (2..).zip((0..MILLION).step_by(shape.batch as usize)) {
            let entry = results_entry(first, shape);
            bytes += entry.len();
            state.apply(index, &entry);
        }
        let taken = ALIVE.load(Ordering::Relaxed) - before;
        let counts = state.jobs[&JOB].counts();
        assert_eq!((counts.finished, counts.waiting), (u64::from(MILLION), 0));

        let each = |bytes: f64| bytes / f64::from(MILLION);
        let log = each(bytes as f64);
        let memory = each(taken as f64);
        let target = if shape.batch > 1 {
            "<= 16 of memory"
        } else {
            ""
        };
        println!("| {} | {log:.2} | {memory:.2} | {target} |", shape.name);
    }
    println!();
}

fn connect(cluster: &BenchCluster) -> Connection {
    Connection::open(client::Cluster::load(cluster.dir()).expect("a cluster"))
        .expect("a connection")
}

/// A job of a million chunks that run nothing.
fn a_million() -> JobDraft {
    let mut draft = JobDraft::new(vec![b":noop".to_vec()]);
    draft.spec.array = ArraySpec::plain(MILLION);
    draft.spec.command.is_noop = true;
    draft
}

/// Resident memory of all masters, and data that they have written to disk, in bytes.
fn taken(connection: &mut Connection) -> (u64, u64) {
    let nodes = connection.nodes().expect("nodes");
    let number = |pid: u32, file: &str, name: &str| {
        let text =
            std::fs::read_to_string(format!("/proc/{pid}/{file}")).expect("a master that runs");
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .expect("every process has one");
        line.trim()
            .trim_end_matches(" kB")
            .parse::<u64>()
            .expect("a number")
    };
    let pids = nodes
        .iter()
        .filter(|node| node.role == Role::Master)
        .map(|node| node.pid);
    let each = pids.map(|pid| {
        (
            number(pid, "status", "VmRSS:") * 1024,
            number(pid, "io", "write_bytes:"),
        )
    });
    each.fold((0, 0), |sum, (resident, written)| {
        (sum.0 + resident, sum.1 + written)
    })
}

/// Reads and checks the records of all chunks, and returns how long reading took.
fn read_all(connection: &mut Connection, job: JobId) -> Duration {
    let begun = Instant::now();
    let chunks = connection.chunks(job).expect("the chunks");
    let spent = begun.elapsed();
    assert_eq!(chunks.len(), MILLION as usize);
    for (number, chunk) in (0..).zip(&chunks) {
        assert_eq!(
            (chunk.chunk, chunk.state, chunk.attempt),
            (number, ChunkState::Finished, 1)
        );
        assert!(
            chunk
                .result
                .is_some_and(|result| result.exit_code == Some(0) && result.started_at.is_some())
        );
    }
    spent
}

fn cluster() {
    let cluster = BenchCluster::start(&["--masters", "3", "--workers", "1"]);
    let mut connection = connect(&cluster);
    let wait = |connection: &mut Connection, job: JobId| {
        connection.wait_job(job, None, |_, _| {}).expect("it ends")
    };

    // The first job is a warm-up.
    let first = connection.submit(&a_million()).expect("accepted");
    wait(&mut connection, first.job);
    let acknowledged: Vec<Duration> = (0..SUBMITS)
        .map(|_| {
            let draft = a_million();
            let spent = bench::time(|| {
                connection.submit(&draft).expect("accepted");
            });
            connection.cancel(draft.job, None).expect("canceled");
            wait(&mut connection, draft.job);
            spent
        })
        .collect();
    let rounds = Rounds::of(acknowledged);
    let in_ms = |duration: Duration| duration.as_secs_f64() * 1e3;
    println!("| | result | target |\n|---|---|---|");
    let slowest = in_ms(rounds.fastest) * rounds.spread;
    println!(
        "| time until a submit is acknowledged, median of {SUBMITS} | {:.2} ms (slowest {slowest:.2} ms) | <= 20 ms |",
        in_ms(rounds.median)
    );

    let mut jobs = Vec::new();
    let before = taken(&mut connection);
    for _ in 0..TURNS {
        let draft = a_million();
        let spent = bench::time(|| {
            connection.submit(&draft).expect("accepted");
            let record = wait(&mut connection, draft.job);
            assert_eq!(record.counts.finished, u64::from(MILLION));
        });
        jobs.push((draft.job, spent));
    }
    let after = taken(&mut connection);
    let rounds = Rounds::of(jobs.iter().map(|(_, spent)| *spent).collect());
    let rate = |duration: Duration| f64::from(MILLION) / duration.as_secs_f64();
    let median = rate(rounds.median);
    let fastest = rate(rounds.fastest);
    println!(
        "| chunks/s from submit to end, median of {TURNS} | {median:.0} (fastest {fastest:.0}) | >= 300,000 |"
    );
    let chunks = (TURNS as u64 * u64::from(MILLION) * 3) as f64;
    let each = |before: u64, after: u64| (after as f64 - before as f64) / chunks;
    println!(
        "| resident memory of a master per chunk | {:.2} bytes | <= 16 bytes |",
        each(before.0, after.0)
    );
    println!(
        "| data that a master writes to disk per chunk | {:.2} bytes | |",
        each(before.1, after.1)
    );
    let read = read_all(&mut connection, jobs[0].0);
    println!(
        "| time to read the records of all chunks | {:.2} s | |\n",
        read.as_secs_f64()
    );
}

fn masters() {
    let clusters = [
        BenchCluster::start(&["--phase", "1", "--workers", "1"]),
        BenchCluster::start(&["--masters", "3", "--workers", "1"]),
    ];

    let mut rounds = [Vec::new(), Vec::new()];
    for turn in 0..=TURNS {
        for (cluster, rounds) in clusters.iter().zip(&mut rounds) {
            let spent = bench::time(|| cluster.run_true(PROCESSES as usize));
            // The first round is a warm-up.
            if turn > 0 {
                rounds.push(spent);
            }
        }
    }

    let [one, three] = rounds.map(Rounds::of);
    let rate = |rounds: &Rounds| f64::from(PROCESSES) / rounds.median.as_secs_f64();
    println!("| | chunks/s | ratio | slowest/fastest | target |\n|---|---|---|---|---|");
    println!(
        "| one master | {:.0} | 1 | {:.2} | |",
        rate(&one),
        one.spread
    );
    println!(
        "| three masters | {:.0} | {:.2} | {:.2} | >= 0.8 |",
        rate(&three),
        rate(&three) / rate(&one),
        three.spread
    );
}
