//! What do a start, a snapshot and a take-over cost the load balancer, with 100 workers and with
//! 10,000?
//!
//! Runs the real cores in virtual time, with 100,000 jobs of 1,000 accounts and a heartbeat from
//! every worker each second. Writes the plot `bench/scale.svg`.

use std::fmt::Write;

use bench::virtual_cluster::{TurnTimes, VirtualCluster};
use bench::workload::{WorkloadJob, numbered_account};
use sim::hardware::{GIB, Hardware};
use sim::random::Random;
use wire::Duration;

const WORKERS: [usize; 3] = [100, 1_000, 10_000];
const JOBS: usize = 100_000;
const ACCOUNTS: u64 = 1_000;
/// The steady state is measured for at least this many starts and seconds.
const STARTS_MIN: usize = 5_000;
const SECONDS_MIN: u32 = 10;
const SECOND: Duration = Duration::from_secs(1);

struct ScaleCosts {
    steps_per_start: f64,
    /// Total time spent in timers and dispatching, divided by the number of starts.
    start: Duration,
    /// The longest turn in the steady state, and the real time used per virtual second.
    turn: Duration,
    busy: Duration,
    master_turn: Duration,
    master_busy: Duration,
    /// The time a new load balancer needs to read the snapshot, and the further time until all
    /// workers have registered with it.
    snapshot: Duration,
    take_over: Duration,
}

type CostTime = fn(&ScaleCosts) -> Duration;

fn a_job(random: &mut Random) -> WorkloadJob {
    let cpus = *random.pick(&[1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64]);
    let duration = Duration::from_millis(random.between(5_000, 120_000));
    WorkloadJob {
        arrival: Duration::ZERO,
        account: numbered_account(random.between(0, ACCOUNTS) as usize),
        chunks: *random.pick(&[1, 1, 2, 20]),
        cpus_milli: cpus * 1_000,
        // Combined with the CPU counts, this yields about 450 shapes.
        memory: Some(u64::from(cpus) * random.between(1, 39) * GIB / 10),
        gpus_milli: 0,
        duration,
        time_limit: random.happens(800).then_some(duration * 2),
    }
}

fn measure(workers: usize) -> ScaleCosts {
    let hardware = vec![
        Hardware {
            memory: 256 * GIB,
            ..Hardware::with_cpus(64)
        };
        workers
    ];
    let mut cluster = VirtualCluster::start(&hardware, SECOND);
    let mut random = Random::new(1);
    for number in 0..ACCOUNTS as usize {
        cluster.add_account(numbered_account(number));
    }
    for _ in 0..JOBS {
        cluster.submit(&a_job(&mut random));
        cluster.run_for(Duration::from_micros(50));
    }
    cluster.run_for(SECOND * 15);
    assert_eq!(cluster.refusals, [""; 0]);

    (cluster.balancer_times, cluster.master_times) = Default::default();
    cluster.starts.clear();
    let steps = cluster.balancer.steps();
    let mut seconds = 0;
    while cluster.starts.len() < STARTS_MIN || seconds < SECONDS_MIN {
        cluster.run_for(SECOND);
        seconds += 1;
    }
    let steady = cluster.balancer_times;
    let master = cluster.master_times;
    let starts = cluster.starts.len() as u32;
    let steps_per_start = (cluster.balancer.steps() - steps) as f64 / f64::from(starts);

    cluster.restart_balancer();
    cluster.balancer_times = TurnTimes::default();
    cluster.run_until(|cluster| cluster.balancer.index() > 0);
    let snapshot = std::mem::take(&mut cluster.balancer_times).all;
    cluster.starts.clear();
    while cluster.starts.is_empty() || !cluster.knows_all_workers() {
        cluster.run_for(SECOND / 100);
    }
    ScaleCosts {
        steps_per_start,
        start: steady.ticks / starts,
        turn: steady.longest,
        busy: steady.all / seconds,
        master_turn: master.longest,
        master_busy: master.all / seconds,
        snapshot,
        take_over: cluster.balancer_times.all,
    }
}

/// Both axes are logarithmic.
fn plot(costs: &[ScaleCosts]) -> Result<String, std::fmt::Error> {
    let x = |workers: usize| 70.0 + 180.0 * ((workers as f64).log10() - 2.0);
    let y = |time: Duration| 270.0 - 40.0 * (time.as_secs_f64().log10() + 5.0);

    let mut svg = String::new();
    writeln!(
        svg,
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 560 320" font-family="sans-serif">"#
    )?;
    writeln!(
        svg,
        r#"<rect width="560" height="320" fill="white"/><g font-size="13">"#
    )?;

    for time in (1..=7).map(|power| Duration::from_micros(10u64.pow(power))) {
        writeln!(svg, r##"<path d="M70 {:.0}H430" stroke="#ddd"/>"##, y(time))?;
        writeln!(
            svg,
            r#"<text x="62" y="{:.0}" text-anchor="end">{time:?}</text>"#,
            y(time) + 4.0
        )?;
    }
    for workers in WORKERS {
        writeln!(
            svg,
            r#"<text x="{:.0}" y="300" text-anchor="middle">{workers} workers</text>"#,
            x(workers)
        )?;
    }

    let lines: [(_, _, CostTime); 4] = [
        ("a start", "#1b7837", |costs| costs.start),
        ("longest turn", "#2166ac", |costs| costs.turn),
        ("a snapshot", "#b35806", |costs| costs.snapshot),
        ("a take-over", "#762a83", |costs| costs.take_over),
    ];
    let mut label_y = f64::MAX;
    for (name, color, time) in lines {
        let point = |(workers, costs)| format!("{:.0},{:.0} ", x(workers), y(time(costs)));
        let points: String = WORKERS.into_iter().zip(costs).map(point).collect();
        writeln!(
            svg,
            r#"<polyline points="{points}" fill="none" stroke="{color}" stroke-width="2"/>"#
        )?;
        label_y = (y(time(&costs[costs.len() - 1])) + 4.0).min(label_y - 14.0);
        writeln!(
            svg,
            r#"<text x="438" y="{label_y:.0}" fill="{color}">{name}</text>"#
        )?;
    }

    Ok(svg + "</g></svg>\n")
}

fn main() {
    println!(
        "| workers | steps per start | ratio | a start | longest turn | busy per second | a snapshot | a take-over | \
         master: longest turn | master: busy per second |\n|---|---|---|---|---|---|---|---|---|---|"
    );
    let mut all = Vec::<ScaleCosts>::new();
    for workers in WORKERS {
        let costs = measure(workers);
        let ScaleCosts {
            steps_per_start,
            start,
            turn,
            busy,
            master_turn,
            master_busy,
            snapshot,
            take_over,
        } = costs;
        let ratio = steps_per_start / all.first().unwrap_or(&costs).steps_per_start;
        println!(
            "| {workers} | {steps_per_start:.0} | {ratio:.2} | {start:.0?} | {turn:.1?} | {busy:.0?} | {snapshot:.1?} | \
             {take_over:.1?} | {master_turn:.1?} | {master_busy:.0?} |"
        );
        all.push(costs);
    }
    let svg = plot(&all).expect("a string accepts all text");
    std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/scale.svg"), svg)
        .expect("the plot is written");
}
