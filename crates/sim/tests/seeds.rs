//! Runs the seeds that once failed, and new ones.
//!
//! `SIM_SEEDS` sets the number of new seeds (default 50), and `SIM_FIRST_SEED` the first one, which otherwise
//! depends on the date.

use std::time::{SystemTime, UNIX_EPOCH};

use sim::many;
use sim::seed::{self, CheckLevel, SeedReport};

/// One seed per line, followed by a description of the bug.
const ONCE_FAILED: &str = include_str!("../seeds.txt");

/// Minimum numbers of faults and acknowledged requests per seed, averaged over many seeds.
const FAULTS_MIN: f64 = 20.0;
const ACKNOWLEDGED_MIN: f64 = 300.0;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Runs seeds, and panics if one fails.
fn run(seeds: impl IntoIterator<Item = u64>) -> Vec<SeedReport> {
    let seeds: Vec<u64> = seeds.into_iter().collect();
    let results = many::on_all_cpus(&seeds, |number| seed::run_quickly(*number));
    let failures: Vec<String> = results
        .iter()
        .filter_map(|result| Some(result.as_ref().err()?.to_string()))
        .collect();
    assert!(failures.is_empty(), "\n{}\n", failures.join("\n"));
    results.into_iter().flatten().collect()
}

#[test]
fn seeds_that_once_failed_pass() {
    let lines = ONCE_FAILED.lines().filter(|line| !line.starts_with('#'));
    run(lines
        .filter_map(|line| line.split_whitespace().next())
        .map(|text| text.parse().expect("a seed")));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the date only selects the seeds")]
fn new_seeds_pass() {
    let day = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs() / 86_400);
    let first = number("SIM_FIRST_SEED").unwrap_or(day * 1_000_000);
    let reports = run(first..first + number("SIM_SEEDS").unwrap_or(50));
    // The average of a few seeds varies too much.
    if reports.len() >= 50 {
        assert_eq!(too_little(&reports), None);
    }
}

/// Returns an error message if the seeds have, on average, too few faults or requests to find bugs.
fn too_little(reports: &[SeedReport]) -> Option<String> {
    let average = |of: fn(&SeedReport) -> u64| {
        reports.iter().map(of).sum::<u64>() as f64 / reports.len() as f64
    };
    let (faults, acknowledged) = (
        average(|report| report.faults),
        average(|report| report.acknowledged),
    );
    let is_too_little = faults < FAULTS_MIN || acknowledged < ACKNOWLEDGED_MIN;
    is_too_little.then(|| {
        format!("a seed has {faults:.1} faults and {acknowledged:.1} acknowledgements on average")
    })
}

#[test]
fn seeds_with_few_faults_or_requests_are_reported() {
    let report = |faults, acknowledged| SeedReport {
        faults,
        acknowledged,
        runs: 0,
        steps: 0,
        excused: 0,
        trace_hash: 0,
    };
    assert_eq!(too_little(&[report(10, 600), report(30, 0)]), None);
    let few_faults =
        Some("a seed has 19.5 faults and 300.0 acknowledgements on average".to_owned());
    assert_eq!(too_little(&[report(10, 600), report(29, 0)]), few_faults);
    let few_requests =
        Some("a seed has 20.0 faults and 299.5 acknowledgements on average".to_owned());
    assert_eq!(too_little(&[report(10, 599), report(30, 0)]), few_requests);
}

#[test]
fn a_seed_always_gives_the_same_run() {
    let twice = |number: &u64| {
        [CheckLevel::Quick, CheckLevel::Thorough]
            .map(|level| seed::run(*number, level).expect("it passes"))
    };
    let seeds = [3, 4];
    for (number, [first, again]) in seeds.iter().zip(many::on_all_cpus(&seeds, twice)) {
        assert_eq!(first, again, "seed {number} gave two different runs");
        assert!(
            first.faults >= 10 && first.acknowledged > 100 && first.runs > 1_000,
            "{first:?}"
        );
    }
}
