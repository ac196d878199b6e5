//! How long do jobs wait, compared with a plain scheduler that has one queue and EASY backfill?
//!
//! Runs the real cores in virtual time.
//! `cargo bench -p bench --bench schedule -- JOBS.csv WORKERS.csv` replays a workload;
//! `bench/src/workload.rs` describes the files. Without arguments it generates some.

use std::path::Path;
use std::process::ExitCode;

use bench::reference;
use bench::virtual_cluster::{ProgramStart, VirtualCluster};
use bench::workload::{self, WorkloadJob, numbered_account};
use sim::hardware::{GIB, Hardware};
use sim::random::Random;
use wire::{Duration, Instant, Resources};

/// Nothing fails here, and heartbeats would take most of the time.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3_600);
const LOAD: f64 = 0.8;

fn main() -> ExitCode {
    let files: Vec<String> = std::env::args()
        .skip(1)
        .filter(|word| !word.starts_with("--"))
        .collect();
    let workloads = match &files[..] {
        [] => Ok((1..=3)
            .flat_map(|seed| [generate(seed, 1), generate(seed, 20)])
            .collect()),
        [jobs, workers] => workload::read_jobs(Path::new(jobs)).and_then(|read| {
            Ok(vec![(
                jobs.clone(),
                read,
                workload::read_workers(Path::new(workers))?,
            )])
        }),
        _ => Err("usage: schedule [JOBS.csv WORKERS.csv]".into()),
    };
    let Ok(workloads) = workloads.inspect_err(|error| eprintln!("error: {error}")) else {
        return ExitCode::FAILURE;
    };
    println!(
        "| workload | scheduler | CPUs used | GPUs used | mean wait | ratio | median | 95 % | longest |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    for (name, jobs, hardware) in workloads {
        compare(&name, jobs, &hardware);
    }
    ExitCode::SUCCESS
}

fn compare(name: &str, mut jobs: Vec<WorkloadJob>, hardware: &[Hardware]) {
    let count = jobs.len();
    let totals = hardware
        .iter()
        .map(|machine| machine.kind().total)
        .collect::<Vec<_>>();
    jobs.retain(|job| {
        totals
            .iter()
            .any(|total| total.covers(&job.shape().resources()))
    });
    if jobs.len() < count {
        eprintln!("left out {} jobs that fit on no worker", count - jobs.len());
    }

    let (jobs, ours) = run_cores(jobs, hardware);
    let Some(first) = jobs.first() else { return };
    let mut capacity = Resources::default();
    for total in &totals {
        capacity.add(total, 1);
    }

    let mut baseline = None;
    for (scheduler, starts) in [
        ("reference", reference::schedule(&jobs, hardware)),
        ("Ziggurat", ours),
    ] {
        assert_eq!(
            starts.len() as u64,
            jobs.iter().map(|job| u64::from(job.chunks)).sum::<u64>(),
            "{scheduler}"
        );

        let minutes = |start: &ProgramStart| {
            start
                .at
                .since(Instant(0) + jobs[start.job].arrival)
                .as_secs_f64()
                / 60.0
        };
        let mut waits: Vec<f64> = starts.iter().map(minutes).collect();
        waits.sort_by(f64::total_cmp);
        let mean = waits.iter().sum::<f64>() / waits.len() as f64;

        let end = starts
            .iter()
            .map(|start| start.at + jobs[start.job].run_time())
            .max()
            .expect("there are jobs");
        let used = |amount: fn(&WorkloadJob) -> u64, total: u64| {
            let work = jobs.iter().map(|job| {
                amount(job) as f64 * f64::from(job.chunks) * job.run_time().as_secs_f64()
            });
            let share = work.sum::<f64>()
                / total as f64
                / end.since(Instant(0) + first.arrival).as_secs_f64();
            if total == 0 {
                "-".into()
            } else {
                format!("{:.1} %", share * 100.0)
            }
        };
        let cpus = used(|job| job.cpus_milli.into(), capacity.cpus_milli);
        let gpus = used(|job| job.gpus_milli, capacity.gpus_milli);

        let [median, high, longest] =
            [50, 95, 100].map(|per_cent| waits[(waits.len() - 1) * per_cent / 100]);
        let ratio = mean / *baseline.get_or_insert(mean);
        println!(
            "| {name} | {scheduler} | {cpus} | {gpus} | {mean:.1} min | {ratio:.2} | {median:.1} min | {high:.1} min | \
             {longest:.0} min |"
        );
    }
}

/// Returns the jobs that the master has accepted, and the starts of their chunks.
fn run_cores(
    jobs: Vec<WorkloadJob>,
    hardware: &[Hardware],
) -> (Vec<WorkloadJob>, Vec<ProgramStart>) {
    let mut cluster = VirtualCluster::start(hardware, HEARTBEAT_INTERVAL);
    for job in &jobs {
        cluster.add_account(job.account);
    }
    let begin = cluster.now;
    // For each submitted job, its index among the accepted jobs.
    let mut accepted = Vec::new();
    let mut positions = Vec::new();
    for job in jobs {
        cluster.run_for((begin + job.arrival).since(cluster.now));
        cluster.submit(&job);
        cluster.run_for(Duration::from_millis(1));
        positions.push(accepted.len());
        match cluster.refusals.pop() {
            Some(why) => eprintln!("left out the job that arrives at {:?}: {why}", job.arrival),
            None => accepted.push(job),
        }
    }
    cluster.run_until(|cluster| !cluster.has_live_jobs());
    let relative = |start: &ProgramStart| ProgramStart {
        job: positions[start.job],
        at: Instant(start.at.0 - begin.0),
    };
    (accepted, cluster.starts.iter().map(relative).collect())
}

/// 3,000 jobs for 16 workers of 32 CPUs. They arrive at random, take from a minute to two hours,
/// and have time limits of twice that.
fn generate(seed: u64, accounts: u64) -> (String, Vec<WorkloadJob>, Vec<Hardware>) {
    let hardware = vec![
        Hardware {
            memory: 128 * GIB,
            ..Hardware::with_cpus(32)
        };
        16
    ];

    let mut random = Random::new(seed);
    let fraction = |random: &mut Random| random.between(1, 1 << 30) as f64 / f64::from(1 << 30);
    let mut jobs = Vec::new();
    for _ in 0..3_000 {
        let cpus = *random.pick(&[1, 1, 1, 1, 2, 2, 4, 4, 8, 16, 32]);
        let duration = Duration::from_secs_f64(60.0 * 120f64.powf(fraction(&mut random)));
        jobs.push(WorkloadJob {
            arrival: Duration::ZERO,
            account: numbered_account((random.draw() % accounts) as usize),
            chunks: *random.pick(&[1, 1, 1, 1, 2, 4, 8, 32]),
            cpus_milli: cpus * 1_000,
            memory: Some(u64::from(cpus) * random.pick(&[1, 2, 4]) * GIB),
            gpus_milli: 0,
            duration,
            time_limit: Some(duration * 2),
        });
    }

    let work = jobs
        .iter()
        .map(|job| f64::from(job.chunks * job.cpus_milli / 1_000) * job.duration.as_secs_f64());
    let mean_gap = work.sum::<f64>() / (LOAD * 32.0 * hardware.len() as f64) / jobs.len() as f64;
    let mut arrival = 0.0;
    for job in &mut jobs {
        arrival -= mean_gap * fraction(&mut random).ln();
        job.arrival = Duration::from_secs_f64(arrival);
    }

    (
        format!(
            "seed {seed}, {accounts} account{}",
            if accounts == 1 { "" } else { "s" }
        ),
        jobs,
        hardware,
    )
}
