//! The user's list of clusters, and the selection of one of them.

use std::path::Path;

use client::cluster::CLUSTER_VARIABLE;
use client::cluster::known::KnownClusters;
use client::escape::quoted;
use client::report::Failure;
use terminal::context::Context;

pub fn known_clusters() -> Result<KnownClusters, Failure> {
    KnownClusters::of_user()
        .ok_or_else(|| Failure::usage("HOME is not set").hint("Name a directory with --cluster"))
}

/// Selects the cluster in `dir` for later commands, or explains how to select it.
pub fn use_new_cluster(context: &Context, name: &str, dir: &Path) {
    match known_clusters()
        .ok()
        .map(|known| known.add(name, dir).and_then(|name| known.choose(&name)))
    {
        Some(Ok(())) => warn_of_variable(context),
        Some(Err(_)) | None => context
            .output
            .note(&format!("to use it: export ZG_CLUSTER={}", quoted(dir))),
    }
}

/// Warns if the environment overrides the selection in this shell.
pub fn warn_of_variable(context: &Context) {
    if std::env::var_os(CLUSTER_VARIABLE).is_some_and(|dir| !dir.is_empty()) {
        context.output.note(&format!(
            "{CLUSTER_VARIABLE} is set, and overrides this choice: unset {CLUSTER_VARIABLE}"
        ));
    }
}
