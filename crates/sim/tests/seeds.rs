//! Runs whole seeds: a cluster under random load and faults.
//!
//! The fixed seeds cover each kind of cluster that a seed can select. They are not regression tests
//! for particular bugs, because the events of a seed change with the code.

use sim::seed::{self, CheckLevel, SeedReport};

/// Minimum numbers of faults and acknowledged requests per seed, averaged over many seeds.
const FAULTS_MIN: f64 = 20.0;
const ACKNOWLEDGED_MIN: f64 = 300.0;

fn assert_passes(number: u64) {
    if let Err(failure) = seed::run_quickly(number) {
        panic!("{failure}");
    }
}

#[test]
#[ignore = "ci"]
fn a_seed_with_two_storage_nodes_passes() {
    assert_passes(35);
}

#[test]
#[ignore = "ci"]
fn a_seed_with_two_storage_nodes_and_other_faults_passes() {
    assert_passes(2_002);
}

#[test]
#[ignore = "ci"]
fn a_seed_with_a_spare_storage_node_passes() {
    assert_passes(1_220);
}

#[test]
#[ignore = "ci"]
fn a_seed_with_three_replicas_passes() {
    assert_passes(91_500_176);
}

#[test]
#[ignore = "ci"]
fn a_seed_with_switches_of_builds_passes() {
    assert_passes(20_808_000_090);
}

#[test]
#[ignore = "ci"]
fn a_seed_with_switches_of_builds_and_a_spare_storage_node_passes() {
    assert_passes(20_808_000_012);
}

fn assert_repeats(number: u64, level: CheckLevel) {
    let first = seed::run(number, CheckLevel::Quick).expect("it passes");
    let again = seed::run(number, level).expect("it passes");

    assert_eq!(first, again, "seed {number} gave two different runs");
    assert!(
        first.faults >= 10 && first.acknowledged > 100 && first.runs > 1_000,
        "{first:?}"
    );
}

#[test]
#[ignore = "ci"]
fn a_seed_always_gives_the_same_run() {
    assert_repeats(3, CheckLevel::Quick);
}

/// Returns an error message if the seeds have, on average, too few faults or requests to find bugs.
fn too_little(reports: &[SeedReport]) -> Option<String> {
    let average = |of: fn(&SeedReport) -> u64| {
        reports.iter().map(of).sum::<u64>() as f64 / reports.len() as f64
    };
    let faults = average(|report| report.faults);
    let acknowledged = average(|report| report.acknowledged);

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

mod soak {
    use std::time::{SystemTime, UNIX_EPOCH};

    use sim::many;

    use super::*;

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

    /// `SIM_SEEDS` sets the number of seeds, and `SIM_FIRST_SEED` the first one.
    #[test]
    #[ignore = "soak"]
    #[expect(clippy::disallowed_methods, reason = "the time only selects the seeds")]
    fn fresh_seeds_pass() {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let first = number("SIM_FIRST_SEED").unwrap_or(now.as_secs() * 1_000);
        let count = number("SIM_SEEDS").unwrap_or(50);
        println!("replay: cargo run --bin sim -- --seeds {count} --first {first}");

        let reports = run(first..first + count);
        // The average of a few seeds varies too much.
        if reports.len() >= 50 {
            assert_eq!(too_little(&reports), None);
        }
    }

    #[test]
    #[ignore = "soak"]
    fn more_fixed_seeds_pass() {
        run([
            49,
            43_918,
            1_012,
            731_000_252,
            880_000_028,
            890_000_316,
            731_000_148,
            890_001_414,
            1_798_200_000_143,
            20_816_000_038,
        ]);
    }

    #[test]
    #[ignore = "soak"]
    fn checks_after_every_event_do_not_change_a_run() {
        many::on_all_cpus(&[3, 4], |number| {
            assert_repeats(*number, CheckLevel::Thorough)
        });
    }
}
