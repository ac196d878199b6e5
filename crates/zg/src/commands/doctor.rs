//! `zg doctor`.

use client::Cluster;
use client::report::Failure;
use launch::doctor::{self, Diagnosis, Finding, Severity};
use launch::up::record::UpRecord;
use serde_json::json;
use submit::workspace::UserRules;
use submit::workspace::sharing::Sharing;
use terminal::context::{CommandResult, Context};

use crate::ui::findings::{passed_text, text};
use crate::ui::sharing::{summary, words};

pub fn execute(context: &Context) -> CommandResult {
    let mut diagnosis = Diagnosis::default();
    let mut examined = "this machine";
    let mut sharing = Sharing::default();
    match context.connect() {
        Ok(mut connection) => {
            let up = UpRecord::machines_for_doctor(&connection.cluster().dir);
            diagnosis = Diagnosis::of(&mut connection, up)?;
            examined = "the cluster and this machine";

            if diagnosis.has_leader {
                sharing = Sharing::detect(&mut connection).unwrap_or_default();
                let rules = UserRules::of_cluster(&connection.cluster().dir).unwrap_or_default();
                let undecided = &mut sharing.with_other_user;
                undecided.retain(|path| !rules.paths.keys().any(|it| path.starts_with(it)));
            }
        }
        Err(failure) => {
            let finding = Finding::problem(failure.message, "zg cluster list");
            diagnosis.findings.push(finding);
        }
    }

    let mut findings = diagnosis.findings;
    findings.extend(diagnosis.workers.findings());
    findings.extend(unused_sharing(&sharing));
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
                + &passed_text(&diagnosis.workers)
                + &shared.unwrap_or_default()
                + &format!(
                    "examined {examined}: {count} problem{}\n",
                    if problems == 1 { "" } else { "s" }
                )
        });
    Ok(u8::from(problems > 0))
}

/// Reports the shared directories that jobs do not use in place, because of their Unix user.
fn unused_sharing(sharing: &Sharing) -> Option<Finding> {
    if sharing.with_other_user.is_empty() || sharing.is_only_this_computer {
        return None;
    }

    let paths = words(&sharing.with_other_user);
    Some(Finding::advice(
        format!(
            "all workers have {paths}, but chunks run as another Unix user, so files there are \
             uploaded"
        ),
        format!("to use them in place: zg allow --shared {paths}"),
    ))
}

/// Extends a failure to reach the leader with the problems that the individual masters report.
pub fn explain(failure: Failure, cluster: &Cluster) -> Failure {
    let up = UpRecord::machines_for_doctor(&cluster.dir);
    let findings = doctor::problems_of_masters(cluster, up);
    if findings.is_empty() {
        return failure;
    }
    failure.hint(format!(
        "zg doctor finds:\n  {}",
        text(&findings).trim_end().replace('\n', "\n  ")
    ))
}
