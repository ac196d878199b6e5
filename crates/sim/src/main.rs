//! The command line of the simulator: replays one seed, or runs many.

use std::process::ExitCode;
use std::time::Instant;

use sim::many;
use sim::seed::{self, CheckLevel, SeedReport};

const USAGE: &str = "usage: sim --seed N [--trace | --quick] | sim --seeds N [--first F]";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let number = |name: &str| -> Option<u64> {
        let position = arguments.iter().position(|argument| argument == name)?;
        arguments.get(position + 1)?.parse().ok()
    };

    let first = number("--first").unwrap_or(1);
    match (number("--seed"), number("--seeds")) {
        (Some(one), None) => {
            let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
            let level = match (has("--trace"), has("--quick")) {
                (true, _) => CheckLevel::Traced,
                (_, true) => CheckLevel::Quick,
                _ => CheckLevel::Thorough,
            };
            run_one(one, level)
        }
        (None, Some(count)) => run_many(first, count),
        _ => {
            eprintln!("{USAGE}");
            ExitCode::from(2)
        }
    }
}

fn run_one(number: u64, level: CheckLevel) -> ExitCode {
    match seed::run(number, level) {
        Ok(report) => {
            println!("seed {number}: {report:?}");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            println!("{failure}");
            ExitCode::FAILURE
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this measures how fast seeds run; it does not affect them"
)]
fn run_many(first: u64, count: u64) -> ExitCode {
    let began = Instant::now();
    let seeds: Vec<u64> = (first..first + count).collect();

    let mut sum = SeedReport {
        faults: 0,
        acknowledged: 0,
        runs: 0,
        steps: 0,
        excused: 0,
        trace_hash: 0,
    };
    let mut failures = 0;
    let results = many::on_all_cpus(&seeds, |number| {
        seed::run_quickly(*number)
            .inspect(|_| eprintln!("seed {number} passed"))
            .inspect_err(|failure| println!("{failure}"))
    });
    for result in results {
        match result {
            Ok(report) => {
                sum.faults += report.faults;
                sum.acknowledged += report.acknowledged;
                sum.runs += report.runs;
                sum.steps += report.steps;
                sum.excused += report.excused;
            }
            Err(failure) => {
                // Print the failure again, because the output of later seeds has scrolled it away.
                println!("{failure}");
                failures += 1;
            }
        }
    }

    let seconds = began.elapsed().as_secs_f64();
    let passed = (count - failures).max(1) as f64;
    println!(
        "{count} seeds from {first}: {failures} failed; {:.1} seeds/s; a seed has {:.1} faults, {:.1} acknowledgements, \
         {:.0} runs of programs ({:.1} of them allowed second runs), {:.0} events",
        count as f64 / seconds,
        sum.faults as f64 / passed,
        sum.acknowledged as f64 / passed,
        sum.runs as f64 / passed,
        sum.excused as f64 / passed,
        sum.steps as f64 / passed,
    );
    if failures == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
