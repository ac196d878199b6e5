//! Runs the steps of a long command, and reports the time and the verdict of each.

use std::time::{Duration, Instant};

use crate::Result;

/// The steps that have run so far.
#[derive(Default)]
pub(crate) struct Steps(Vec<Step>);

struct Step {
    name: String,
    time: Duration,
    result: Result,
}

impl Steps {
    /// Runs a step, and returns true if it has passed.
    #[expect(clippy::disallowed_methods, reason = "this is not a core")]
    pub(crate) fn run(&mut self, name: &str, work: impl FnOnce() -> Result) -> bool {
        eprintln!("\n== {name}");
        let started_at = Instant::now();
        let result = work();
        let time = started_at.elapsed();
        eprintln!("== {name}: {} s", time.as_secs());

        let has_passed = result.is_ok();
        let name = name.to_owned();
        self.0.push(Step { name, time, result });
        has_passed
    }

    /// Prints a table of the steps, and returns the errors of all that have failed.
    pub(crate) fn finish(self) -> Result {
        let total: Duration = self.0.iter().map(|step| step.time).sum();

        eprintln!();
        let mut errors = Vec::new();
        for Step { name, time, result } in self.0 {
            let verdict = if result.is_ok() { "ok" } else { "FAILED" };
            eprintln!("{:>6} s  {verdict:<6}  {name}", time.as_secs());
            if let Err(error) = result {
                errors.push(format!("{name}: {error}"));
            }
        }
        eprintln!("{:>6} s  in all", total.as_secs());

        if errors.is_empty() {
            Ok(())
        } else {
            Err(errors.join("\n"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_success_does_not_hide_a_failure() {
        let mut steps = Steps::default();
        assert!(!steps.run("first", || Err("broken".into())));
        assert!(steps.run("second", || Ok(())));
        assert_eq!(steps.finish(), Err("first: broken".into()));
    }
}
