//! Formats the findings of `zg doctor`, which `zg up`, `zg dev` and `zg join` print too.

use client::escape::printable;
use launch::doctor::{Finding, WorkerFindings};

pub fn text(findings: &[Finding]) -> String {
    let lines = |finding: &Finding| {
        format!(
            "{}: {}\n  next: {}\n",
            finding.severity.word(),
            printable(finding.what.as_bytes()),
            printable(finding.next.as_bytes())
        )
    };
    findings.iter().map(lines).collect()
}

/// Formats the findings about workers, and the number of workers that passed.
pub fn workers_text(workers: &WorkerFindings) -> String {
    text(&workers.findings()) + &passed_text(workers)
}

pub fn passed_text(workers: &WorkerFindings) -> String {
    match workers.passed.len() {
        0 => String::new(),
        1 => "a test job succeeded on 1 worker\n".into(),
        count => format!("a test job succeeded on {count} workers\n"),
    }
}
