//! Collects the cases of a run, decides which are retried, and summarizes them.
//!
//! A busy machine can make a real cluster time out, so such a case gets one more attempt. No other
//! failure is retried: a wrong result is a bug even if it does not repeat.

use std::collections::BTreeMap;
use std::fmt;
use std::process::Command;

use super::junit::{Case, Outcome};
use super::runner::Runner;
use crate::Result;

/// The number of cases that one run may retry.
const RETRIES_MAX: usize = 2;
/// The number of cases that the summary lists as the slowest.
const SLOWEST_COUNT: usize = 10;

#[derive(Default)]
pub(crate) struct Report {
    cases: Vec<Case>,
    retries: usize,
}

impl Report {
    /// Runs a command of `runner`, and adds its cases. Fails if one of them does.
    pub(crate) fn run(&mut self, runner: &Runner, tests: &mut Command) -> Result {
        self.add(runner.run(tests)?, |name| runner.retry(name))
    }

    fn add(&mut self, cases: Vec<Case>, mut retry: impl FnMut(&str) -> Result<bool>) -> Result {
        // pytest lists a case twice if its teardown has failed too.
        let mut wrong = cases.clone();
        wrong.retain(|case| case.outcome == Outcome::Failed);

        let mut failed = 0;
        for mut case in cases {
            if let Outcome::TimedOut { message } = &case.outcome
                && case.is_end_to_end
                && wrong.iter().all(|other| other.name != case.name)
                && self.retries < RETRIES_MAX
            {
                self.retries += 1;
                if retry(&case.name)? {
                    let first_failure = message.clone();
                    case.outcome = Outcome::Flaky { first_failure };
                }
            }

            failed += usize::from(case.has_failed());
            self.cases.push(case);
        }

        if failed == 0 {
            Ok(())
        } else {
            Err(format!("{failed} failed"))
        }
    }

    /// Records that a runner cannot start on this machine.
    pub(super) fn skip(&mut self, reason: String) {
        self.cases.push(Case {
            name: String::new(),
            is_end_to_end: false,
            seconds: 0.0,
            outcome: Outcome::Skipped { reason },
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.cases.is_empty()
    }

    pub(super) fn has_passed(&self, name: &str) -> bool {
        self.cases
            .iter()
            .any(|case| case.name == name && case.has_passed())
    }

    /// True if a test with this function name has passed, in any module and with any parameters.
    pub(super) fn has_passed_function(&self, function: &str) -> bool {
        self.cases.iter().any(|case| {
            let path = case.name.split(['[', '@']).next().unwrap_or_default();
            path.rsplit("::").next() == Some(function) && case.has_passed()
        })
    }

    pub(super) fn end_to_end_count(&self) -> usize {
        self.count(|case| case.is_end_to_end)
    }

    pub(super) fn skipped_count(&self) -> usize {
        self.count(|case| matches!(case.outcome, Outcome::Skipped { .. }))
    }

    fn count(&self, is_counted: fn(&Case) -> bool) -> usize {
        self.cases.iter().filter(|case| is_counted(case)).count()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut by_time: Vec<&Case> = self.cases.iter().collect();
        by_time.retain(|case| 1.0 <= case.seconds);
        by_time.sort_by(|one, other| other.seconds.total_cmp(&one.seconds));
        for case in by_time.iter().take(SLOWEST_COUNT) {
            writeln!(out, "slowest  {:>3.0} s  {}", case.seconds, case.name)?;
        }

        let mut skips = BTreeMap::<&str, usize>::new();
        for Case { name, outcome, .. } in &self.cases {
            match outcome {
                Outcome::Passed => {}
                Outcome::Skipped { reason } => *skips.entry(reason).or_default() += 1,
                Outcome::Failed => writeln!(out, "FAILED   {name}")?,
                Outcome::TimedOut { message } => writeln!(out, "FAILED   {name}\n  {message}")?,
                Outcome::Flaky { first_failure } => {
                    writeln!(out, "FLAKY    {name}\n  first failure: {first_failure}")?
                }
            }
        }
        for (reason, count) in skips {
            writeln!(out, "skipped  {count:>5}  {reason}")?;
        }

        writeln!(
            out,
            "{} passed, {} failed, {} skipped, {} retried",
            self.count(Case::has_passed),
            self.count(Case::has_failed),
            self.skipped_count(),
            self.retries
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a_timeout(name: &str) -> Case {
        let message = "TIMED OUT: it ends".to_owned();
        Case {
            name: name.to_owned(),
            is_end_to_end: true,
            seconds: 0.0,
            outcome: Outcome::TimedOut { message },
        }
    }

    #[test]
    fn a_timeout_that_passes_when_retried_is_reported_with_its_first_failure() {
        let mut report = Report::default();
        assert_eq!(report.add(vec![a_timeout("a")], |_| Ok(true)), Ok(()));
        assert_eq!(
            report.to_string(),
            "FLAKY    a\n  first failure: TIMED OUT: it ends\n\
             1 passed, 0 failed, 0 skipped, 1 retried\n"
        );
    }

    #[test]
    fn a_failed_retry_fails() {
        let result = Report::default().add(vec![a_timeout("a")], |_| Ok(false));
        assert_eq!(result, Err("1 failed".into()));
    }

    #[test]
    fn the_third_timeout_of_a_run_fails() {
        let mut report = Report::default();
        let results = ["a", "b", "c"].map(|name| report.add(vec![a_timeout(name)], |_| Ok(true)));
        assert_eq!(results, [Ok(()), Ok(()), Err("1 failed".into())]);
    }

    #[test]
    fn wrong_results_and_deterministic_tests_are_never_retried() {
        let wrong = Case {
            outcome: Outcome::Failed,
            ..a_timeout("a")
        };
        let its_teardown = a_timeout("a");
        let deterministic = Case {
            is_end_to_end: false,
            ..a_timeout("b")
        };

        let cases = vec![wrong, its_teardown, deterministic];
        let result = Report::default().add(cases, |name| panic!("{name} was retried"));
        assert_eq!(result, Err("3 failed".into()));
    }
}
