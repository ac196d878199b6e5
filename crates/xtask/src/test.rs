//! `cargo xtask test`: builds everything once, and runs the first tier of tests, or both.
//!
//! A commit must always get the same verdict. All seeds are therefore fixed here, and steps run one
//! after the other: a compiler running next to a real cluster would make its timeouts expire.
//! Nondeterministic checks belong in `soak`.

mod flushes;
mod guarantees;
mod junit;
mod report;
mod runner;

use std::process::Command;

use crate::steps::Steps;
use crate::{Result, cargo, execute, setup, tidy};
use flushes::without_flushes;
pub(crate) use report::Report;
pub(crate) use runner::Runner;

/// The filterset of the tests that only `cargo xtask soak` runs. Our own `soak.rs` has none.
pub(crate) const SOAK: &str = "(test(/(^|::)soak::/) - package(xtask))";
/// The test that runs a real job even in a plain container. No complete run passes without it.
const REAL_JOB: &str = "jobs::a_job_runs_on_any_machine";

struct Tier {
    name: &'static str,
    /// The value of nextest's `--run-ignored`.
    run_ignored: &'static str,
    pytest_arguments: &'static [&'static str],
    python: &'static setup::Venv,
    /// With this limit, a new end-to-end case replaces an old one, and the tier stays fast.
    end_to_end_cases_max: usize,
}

const TEST: Tier = Tier {
    name: "test",
    run_ignored: "default",
    pytest_arguments: &[],
    python: &setup::PYTEST,
    end_to_end_cases_max: 200,
};

const CI: Tier = Tier {
    name: "ci",
    run_ignored: "only",
    pytest_arguments: &["-m", "ci"],
    python: &setup::PYTEST_FOR_CI,
    end_to_end_cases_max: 520,
};

#[derive(Default)]
struct Options<'a> {
    includes_ci: bool,
    forbids_skips: bool,
    filter: Filter<'a>,
}

/// Selects the tests to run.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Filter<'a> {
    #[default]
    All,
    Crate(&'a str),
    /// A part of their names.
    Name(&'a str),
}

impl<'a> Options<'a> {
    fn parse(words: &[&'a str], crates: &[String]) -> Result<Self> {
        let mut options = Self::default();
        for &word in words {
            let is_name = word
                .chars()
                .all(|it| it.is_alphanumeric() || "_:".contains(it));
            match word {
                "--ci" => options.includes_ci = true,
                "--no-skips" => options.forbids_skips = true,
                _ if is_name && options.filter == Filter::All => {
                    options.filter = if crates.iter().any(|name| name == word) {
                        Filter::Crate(word)
                    } else {
                        Filter::Name(word)
                    };
                }
                _ => {
                    return Err(format!(
                        "unexpected '{word}'. Give one crate or one part of a test's name: \
                         cargo xtask test [--ci] [--no-skips] [FILTER]"
                    ));
                }
            }
        }
        Ok(options)
    }
}

pub(crate) fn test(words: &[&str]) -> Result {
    let options = Options::parse(words, &tidy::crate_names()?)?;
    let install = if options.includes_ci {
        setup::for_ci
    } else {
        setup::for_test
    };

    let mut steps = Steps::default();
    if !(steps.run("setup", install) && steps.run("build", build)) {
        return steps.finish();
    }

    let mut report = Report::default();
    run_tier(&TEST, options.filter, &mut steps, &mut report);
    if options.includes_ci {
        run_tier(&CI, options.filter, &mut steps, &mut report);
    }

    steps.run("summary", || {
        eprint!("{report}");
        check_completeness(&report, &options)
    });
    steps.finish()
}

fn run_tier(tier: &Tier, filter: Filter<'_>, steps: &mut Steps, report: &mut Report) {
    let name = tier.name;
    let cases_before = report.end_to_end_count();

    let selected = match filter {
        Filter::All => format!("all() - {SOAK}"),
        Filter::Crate(name) => format!("package(={name}) - {SOAK}"),
        Filter::Name(part) => format!("test({part}) - {SOAK}"),
    };
    let end_to_end = format!("binary_id({})", junit::END_TO_END_BINARY);

    steps.run(&format!("{name}: without a cluster"), || {
        let filterset = format!("({selected}) - {end_to_end}");
        let mut tests = rust_tests(tier, &filterset, cpu_count())?;
        report.run(&Runner::Nextest, &mut tests)
    });
    // These tests spend much of their time waiting, so run one more at a time than there are CPUs.
    steps.run(&format!("{name}: end to end, in Rust"), || {
        let filterset = format!("({selected}) & {end_to_end}");
        let tests = rust_tests(tier, &filterset, cpu_count() + 1)?;
        report.run(&Runner::Nextest, &mut without_flushes(tests))
    });
    if !matches!(filter, Filter::Crate(_)) {
        steps.run(&format!("{name}: end to end, in Python"), || {
            python_tests(tier, filter, report)
        });
    }

    steps.run(&format!("{name}: limit of end-to-end cases"), || {
        check_limit(tier, report.end_to_end_count() - cases_before)
    });
}

fn rust_tests(tier: &Tier, filterset: &str, threads: usize) -> Result<Command> {
    let mut tests = Runner::Nextest.command()?;
    tests
        .args(["--filterset", filterset, "--run-ignored", tier.run_ignored])
        .args(["--no-tests=pass", "--status-level=slow"])
        .arg(format!("--test-threads={threads}"));
    Ok(tests)
}

fn python_tests(tier: &Tier, filter: Filter<'_>, report: &mut Report) -> Result {
    if !setup::PYTHON.is_present() {
        let reason = format!("pytest, with all its cases, needs {}", setup::PYTHON);
        report.skip(reason);
        return Ok(());
    }

    let runner = Runner::Pytest(tier.python);
    let mut tests = runner.command()?;
    tests.args(tier.pytest_arguments).arg(on_all_cpus());
    if let Filter::Name(part) = filter {
        tests.args(["-k", part]);
    }
    report.run(&runner, &mut without_flushes(tests))
}

fn check_limit(tier: &Tier, count: usize) -> Result {
    let limit = tier.end_to_end_cases_max;
    eprintln!("{count} of at most {limit}");
    if limit < count {
        return Err(format!(
            "there are {count}, but the limit is {limit}. Test a rule in a lower layer, or move a \
             case to a later tier: see CONTRIBUTING.md"
        ));
    }
    Ok(())
}

/// Fails if a run has left out more than it may.
fn check_completeness(report: &Report, options: &Options<'_>) -> Result {
    let skipped = report.skipped_count();
    if options.forbids_skips && 0 < skipped {
        return Err(format!("{skipped} skipped, but --no-skips allows none"));
    }

    match options.filter {
        Filter::Crate(filter) | Filter::Name(filter) if report.is_empty() => Err(format!(
            "no test matches '{filter}'. CONTRIBUTING.md shows how to run the later tiers"
        )),
        Filter::All if !report.has_passed(REAL_JOB) => Err(format!("{REAL_JOB} has not passed")),
        Filter::All if options.includes_ci && options.forbids_skips => {
            guarantees::check(|name| report.has_passed_function(name))
        }
        Filter::All | Filter::Crate(_) | Filter::Name(_) => Ok(()),
    }
}

/// The option that makes pytest use all CPUs.
pub(crate) fn on_all_cpus() -> String {
    format!("--numprocesses={}", cpu_count())
}

fn cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Builds the tests, and the programs that they start.
pub(crate) fn build() -> Result {
    let line = "build --locked --workspace --bins --examples --tests";
    execute(&mut cargo(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_case_beyond_the_limit_fails_its_tier() {
        assert_eq!(check_limit(&TEST, 200), Ok(()));
        assert!(check_limit(&TEST, 201).is_err());
        assert_eq!(check_limit(&CI, 520), Ok(()));
        assert!(check_limit(&CI, 521).is_err());
    }

    fn completeness(report: &Report, words: &[&str]) -> Result {
        check_completeness(report, &Options::parse(words, &[]).unwrap())
    }

    #[test]
    fn only_the_flag_makes_a_skip_fail() {
        let mut report = Report::default();
        report.skip("needs crun".into());

        assert_eq!(completeness(&report, &["--ci", "images"]), Ok(()));
        assert!(completeness(&report, &["--no-skips", "images"]).is_err());
    }

    #[test]
    fn a_run_without_a_real_job_fails() {
        let mut report = Report::default();
        report.skip("needs crun".into());

        assert!(completeness(&report, &[]).unwrap_err().contains(REAL_JOB));
    }

    #[test]
    fn a_filter_that_matches_nothing_fails() {
        let error = completeness(&Report::default(), &["tpyo"]).unwrap_err();
        assert!(error.starts_with("no test matches 'tpyo'"));
    }
}
