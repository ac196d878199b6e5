//! Checks the names in `--node` and `--exclude-node` against the machines of the cluster.
//!
//! A job that asks for an unknown machine is refused. In an exclusion, or if the job waits for
//! workers, the name only causes a warning, because the machine may join later.

use std::collections::BTreeSet;

use job::WAIT_HINT;
use wire::job::JobSpec;
use wire::record::NodeRecord;
use wire::{AccountId, ErrorCode, Role};

use crate::escape::printable;
use crate::report::listed;
use crate::{ClientError, Connection, JobDraft};

impl Connection {
    /// Fails if a job asks for an unknown machine. Otherwise returns the warnings for the user.
    pub fn check_machine_names(
        &mut self,
        drafts: &[JobDraft],
    ) -> Result<BTreeSet<String>, ClientError> {
        let mut warnings = BTreeSet::new();
        let has_names = |draft: &JobDraft| {
            let requirements = &draft.spec.requirements;
            !requirements.nodes.is_empty() || !requirements.excluded_nodes.is_empty()
        };
        if !drafts.iter().any(has_names) {
            return Ok(warnings);
        }

        let nodes = self.nodes()?;
        let owner = self.own_account()?;
        // The names in the job of another account mean that account's workers.
        for draft in drafts.iter().filter(|draft| draft.spec.rerun_of.is_none()) {
            warnings.extend(check(&draft.spec, &nodes, owner)?);
        }
        Ok(warnings)
    }
}

fn check(
    spec: &JobSpec,
    nodes: &[NodeRecord],
    owner: AccountId,
) -> Result<Vec<String>, ClientError> {
    let mut warnings = Vec::new();
    for name in &spec.requirements.nodes {
        if nodes.iter().any(|it| it.node_name().matches(name, owner)) {
            continue;
        }

        let unknown = unknown_text(name, nodes, owner);
        if !spec.start.waits_for_workers {
            return Err(ClientError::Refused {
                code: ErrorCode::Impossible,
                detail: format!("{unknown}{WAIT_HINT}"),
            });
        }
        warnings.push(format!("warning: {unknown}"));
    }

    // A plain name excludes the workers of all owners.
    for name in &spec.requirements.excluded_nodes {
        let is_meant = |it: &NodeRecord| it.name == *name || it.node_name().matches(name, owner);
        if !nodes.iter().any(is_meant) {
            let unknown = unknown_text(name, nodes, owner);
            warnings.push(format!("warning: --exclude-node: {unknown}"));
        }
    }
    Ok(warnings)
}

/// Says that `name` is unknown, and which names `owner` can use instead.
fn unknown_text(name: &str, nodes: &[NodeRecord], owner: AccountId) -> String {
    let known: BTreeSet<String> = nodes
        .iter()
        .filter(|node| node.role == Role::Worker && node.serves(owner))
        .map(|node| node.name.clone())
        .collect();

    let remark = if nodes.iter().any(|node| node.name == name) {
        " (the worker of another account is OWNER/NAME)".to_owned()
    } else if known.is_empty() {
        String::new()
    } else {
        format!(" (known names: {})", listed(known))
    };
    printable(format!("no machine has the name '{name}'{remark}").as_bytes())
}

#[cfg(test)]
mod tests {
    use wire::{NodeId, NodeState};

    use super::*;

    /// Returns the warnings or the error for a job of ann. `h2` is lost, and `pc` belongs to bob.
    fn checked(wanted: &[&str], excluded: &[&str], waits: bool) -> Result<Vec<String>, String> {
        let mut nodes = ["h1", "h2", "pc"].map(|name| NodeRecord {
            name: name.into(),
            ..NodeRecord::new(NodeId::NIL, Role::Worker)
        });
        nodes[1].state = NodeState::Lost;
        nodes[2].account = "bob".parse().ok();

        let mut spec = JobSpec::default();
        spec.requirements.nodes = wanted.iter().map(ToString::to_string).collect();
        spec.requirements.excluded_nodes = excluded.iter().map(ToString::to_string).collect();
        spec.start.waits_for_workers = waits;
        check(&spec, &nodes, "ann".parse().expect("a valid name"))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn known_names_cause_no_message_even_if_the_machine_is_lost() {
        assert_eq!(checked(&["h1", "h2", "bob/pc"], &[], false), Ok(vec![]));
        assert_eq!(checked(&[], &["h2", "pc", "bob/pc"], false), Ok(vec![]));
    }

    #[test]
    fn an_unknown_name_is_an_error_even_beside_a_known_one() {
        let error = checked(&["h1", "h9"], &[], false).unwrap_err();
        assert!(error.contains("'h9' (known names: h1, h2)"), "{error}");

        let error = checked(&["pc"], &[], false).unwrap_err();
        assert!(error.contains("OWNER/NAME"), "{error}");
    }

    #[test]
    fn an_unknown_name_is_a_warning_in_an_exclusion_or_if_the_job_waits() {
        let unknown = "no machine has the name 'h9' (known names: h1, h2)";
        assert_eq!(
            checked(&["h9"], &[], true),
            Ok(vec![format!("warning: {unknown}")])
        );
        assert_eq!(
            checked(&[], &["h9"], false),
            Ok(vec![format!("warning: --exclude-node: {unknown}")])
        );
    }
}
