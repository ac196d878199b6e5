//! `zg doctor`: `probe` collects the facts, `findings` interprets them, and `workers` examines the
//! workers.

mod findings;
mod probe;
mod self_test;
mod workers;

use client::escape::printable;
use client::report::Failure;
use client::{ClientError, Cluster};
use serde_json::json;
use submit::workspace::UserRules;
use submit::workspace::sharing::Sharing;
use terminal::context::{CommandResult, Context};

use crate::ui::sharing::summary;
use findings::{Finding, Severity};
use probe::ClusterProbe;
use wire::Role;
use wire::health::DiskState;
use wire::record::NodeRecord;
pub use workers::WorkerFindings;

pub fn execute(context: &Context) -> CommandResult {
    let mut findings = Vec::new();
    let mut examined = "this machine";
    let mut workers = WorkerFindings::default();
    let mut sharing = Sharing::default();
    match context.connect() {
        Ok(mut connection) => {
            let probe = ClusterProbe::take(connection.cluster());
            examined = "the cluster and this machine";
            findings = findings::of(&probe);

            if let Some((_, nodes)) = &probe.leader {
                let is_full =
                    |it: &NodeRecord| it.role == Role::Storage && it.health.disk == DiskState::Full;
                if nodes.iter().any(is_full) {
                    findings.extend(findings::largest_jobs(connection.jobs(true)?));
                }

                match WorkerFindings::examine(&mut connection, nodes, None) {
                    Ok(found) => workers = found,
                    Err(error @ ClientError::Interrupted) => return Err(error.into()),
                    Err(error) => findings.push(Finding::problem(
                        format!("cannot examine the workers: {error}"),
                        "zg status",
                    )),
                }

                sharing = Sharing::detect(&mut connection).unwrap_or_default();
                let rules = UserRules::of_cluster(&connection.cluster().dir).unwrap_or_default();
                let undecided = &mut sharing.with_other_user;
                undecided.retain(|path| !rules.paths.keys().any(|it| path.starts_with(it)));
            }
        }
        Err(failure) => findings.push(Finding::problem(failure.message, "zg cluster list")),
    }
    findings.extend(workers.findings());
    findings.extend(findings::unused_sharing(&sharing));
    findings.sort_by_key(|finding| finding.severity);

    let to_json =
        |it: &Finding| json!({ "severity": it.severity.word(), "what": it.what, "next": it.next });
    let problems = findings
        .iter()
        .filter(|finding| finding.severity == Severity::Problem)
        .count();
    context
        .output
        .value("findings", findings.iter().map(to_json).collect(), || {
            let count = if problems == 0 {
                "no".into()
            } else {
                problems.to_string()
            };
            let shared = summary(&sharing).map(|line| line + "\n");
            text(&findings)
                + &workers.passed_text()
                + &shared.unwrap_or_default()
                + &format!(
                    "examined {examined}: {count} problem{}\n",
                    if problems == 1 { "" } else { "s" }
                )
        });
    Ok(u8::from(problems > 0))
}

fn text(findings: &[Finding]) -> String {
    let lines = |Finding {
                     severity,
                     what,
                     next,
                 }: &Finding| {
        format!(
            "{}: {}\n  next: {}\n",
            severity.word(),
            printable(what.as_bytes()),
            printable(next.as_bytes())
        )
    };
    findings.iter().map(lines).collect()
}

/// Extends a failure to reach the leader with the problems that the individual masters report.
pub fn explain(failure: Failure, cluster: &Cluster) -> Failure {
    let mut findings = findings::of(&ClusterProbe::take(cluster));
    findings.retain(|finding| finding.severity == Severity::Problem);
    if findings.is_empty() {
        return failure;
    }
    failure.hint(format!(
        "zg doctor finds:\n  {}",
        text(&findings).trim_end().replace('\n', "\n  ")
    ))
}
