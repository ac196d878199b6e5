//! The report of a run, in Markdown: the effects of each kind of fault, and figures about the load.

use super::fault::Fault;
use super::history::{LoadHistory, Stall};

/// Targets for the median and the longest stall after a fault. They apply only if
/// `Fault::is_bounded`.
const STALL_MEDIAN_MAX_US: u64 = 1_000_000;
const STALL_MAX_US: u64 = 3_000_000;

pub(super) fn report(history: &LoadHistory, errors: &[String], machine: &str) -> String {
    let mut text = String::from(
        "| fault | times | longest submit: median, max | longest gap between chunks: median, max | limits: 1 s, 3 s |\n\
         |---|---|---|---|---|\n",
    );
    let stalls = history.stalls();
    text.extend(Fault::all().filter_map(|fault| fault_row(fault, &stalls)));
    text += "\nKills are instantaneous; all other faults lasted 1 to 10 s.\n";

    text += "\n| load | |\n|---|---|\n";
    for (name, value) in load_figures(history) {
        text += &format!("| {name} | {value} |\n");
    }
    text += &format!("| violations | {} |\n", errors.len());
    text += &format!("\nMeasured with {machine}.\n");

    if !errors.is_empty() {
        text += "\nViolations:\n\n";
        text.extend(errors.iter().map(|error| format!("- {error}\n")));
    }
    text
}

/// The row of a fault in the table of stalls, if it was injected.
fn fault_row(fault: Fault, stalls: &[Stall]) -> Option<String> {
    let stalls = stalls.iter().filter(|stall| stall.fault == fault);
    let submits: Vec<u64> = stalls.clone().map(|stall| stall.submit).collect();
    let starts: Vec<u64> = stalls.map(|stall| stall.start).collect();

    let mut row = format!("| {} | {} |", fault.name(), submits.len());
    let mut is_met = true;
    for mut lengths in [submits, starts] {
        lengths.sort();
        let max = *lengths.last()?;
        let median = median(&lengths);
        is_met &= median < STALL_MEDIAN_MAX_US && max < STALL_MAX_US;
        row += &format!(" {:.2} s, {:.2} s |", median as f64 / 1e6, max as f64 / 1e6);
    }

    let verdict = match (fault.is_bounded(), is_met) {
        (false, _) => "",
        (true, true) => "met",
        (true, false) => "**missed**",
    };
    Some(format!("{row} {verdict} |\n"))
}

/// The names and values in the table of the load.
fn load_figures(history: &LoadHistory) -> Vec<(&'static str, String)> {
    let (begun, ended) = history.span();
    let seconds = ended.saturating_sub(begun) as f64 / 1e6;

    let mut latencies: Vec<u64> = history
        .submits()
        .map(|submit| submit.ended - submit.begun)
        .collect();
    latencies.sort();
    let submits = latencies.len();

    let count = |verb: &str| {
        history
            .answers
            .iter()
            .filter(|answer| answer.verb == verb)
            .count()
    };
    let (jobs, chunks) = history.totals();
    let (interrupted, made) = history.interrupted_payments();

    vec![
        (
            "acknowledged jobs",
            format!(
                "{submits} in {seconds:.0} s: {:.0}/s",
                submits as f64 / seconds
            ),
        ),
        (
            "median latency of a submit",
            format!("{:.1} ms", median(&latencies) as f64 / 1e3),
        ),
        ("answered cancels", count("cancel").to_string()),
        ("answered queries", count("query").to_string()),
        ("answered waits", count("wait").to_string()),
        (
            "requests without an answer",
            history.failures.len().to_string(),
        ),
        ("jobs and chunks at the end", format!("{jobs}, {chunks}")),
        (
            "started chunks of 20 ms, restarts",
            format!("{}, {}", history.journal.len(), history.journal.reruns()),
        ),
        (
            "stored files, reads of files",
            format!("{}, {}", history.files.len(), history.reads.len()),
        ),
        (
            "temporary users who joined and had their key revoked",
            history.guests.len().to_string(),
        ),
        ("payments", history.payments.len().to_string()),
        (
            "payments interrupted by a leader kill, those already made",
            format!("{interrupted}, {made}"),
        ),
    ]
}

/// The median of a sorted list, zero if it is empty.
fn median(sorted: &[u64]) -> u64 {
    sorted.get(sorted.len() / 2).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_shows_the_median_and_maximum_stall_of_each_fault() {
        let text = "submit 0 10000 1 1 a 1 1\nharm 20000 kill-leader m1\nsubmit 15000 415000 2 2 b 2 1\n\
            harm 500000 kill-leader m2\nsubmit 490000 5490000 3 3 c 3 1\n";
        let report = report(
            &LoadHistory::parse(text, "0.3 b 0 1 n\n").unwrap(),
            &[],
            "two cores",
        );
        assert!(
            report.contains("| kill-leader | 2 | 4.99 s, 4.99 s | 4.99 s, 4.99 s | **missed** |"),
            "{report}"
        );
        assert!(
            report.contains("| acknowledged jobs | 3 in 5 s: 1/s |"),
            "{report}"
        );
    }
}
