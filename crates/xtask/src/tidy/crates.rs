//! Checks dependencies between the crates of the workspace, and that each package is used by its
//! home crate only.
//!
//! The comment beside a package's version in the root manifest names its home crate, the only place
//! to change if the package is replaced.

use super::Violations;
use std::collections::BTreeMap;

/// The crates that each crate may depend on. Roles never depend on one another.
const MAY_IMPORT: &[(&str, &[&str])] = &[
    ("wire", &[]),
    ("job", &["wire"]),
    ("node", &["job", "wire"]),
    ("content", &["node", "wire"]),
    ("stream", &["node", "wire"]),
    ("gang", &["node", "job", "wire"]),
    ("live", &["node", "wire"]),
    ("image", &[]),
    ("remote", &["content", "job", "wire"]),
    ("ledger", &["wire"]),
    ("master", &["ledger", "content", "node", "job", "wire"]),
    ("loadbalancer", &["content", "node", "job", "wire"]),
    ("storage", &["content", "node", "job", "wire"]),
    ("sandbox", &["content", "node", "job", "wire"]),
    (
        "worker",
        &[
            "sandbox", "content", "gang", "image", "live", "remote", "stream", "node", "job",
            "wire",
        ],
    ),
    (
        "client",
        &["ledger", "content", "stream", "node", "job", "wire"],
    ),
    (
        "gateway",
        &["client", "image", "ledger", "content", "node", "wire"],
    ),
    ("terminal", &["client", "node", "wire"]),
    (
        "submit",
        &["client", "content", "gang", "live", "node", "job", "wire"],
    ),
    (
        "executor",
        &["client", "content", "node", "submit", "job", "wire"],
    ),
    (
        "slurm",
        &[
            "client", "gang", "node", "submit", "terminal", "job", "wire",
        ],
    ),
    (
        "launch",
        &[
            "client", "content", "ledger", "master", "node", "terminal", "job", "wire",
        ],
    ),
    (
        "zg",
        &[
            "executor",
            "gang",
            "launch",
            "slurm",
            "submit",
            "terminal",
            "master",
            "loadbalancer",
            "storage",
            "worker",
            "gateway",
            "client",
            "ledger",
            "content",
            "node",
            "job",
            "wire",
        ],
    ),
    (
        "sim",
        &[
            "master",
            "loadbalancer",
            "storage",
            "worker",
            "ledger",
            "content",
            "job",
            "wire",
        ],
    ),
    (
        "fuzz",
        &[
            "master",
            "loadbalancer",
            "storage",
            "worker",
            "ledger",
            "content",
            "live",
            "node",
            "job",
            "wire",
        ],
    ),
    (
        "bench",
        &[
            "sim",
            "master",
            "loadbalancer",
            "storage",
            "worker",
            "ledger",
            "client",
            "content",
            "node",
            "job",
            "wire",
        ],
    ),
    ("xtask", &[]),
];

/// The crate that the tests of all others may use.
const TEST_SUPPORT: &str = "xtask";

/// The crate that may use any package, because it compares our crates with the packages that they
/// use.
const WITHOUT_HOMES: &str = "bench";

/// Returns the home crate of each package: the first word of the comment beside its version, if
/// that is a member.
pub(super) fn homes(workspace: &str, members: &[String]) -> BTreeMap<String, String> {
    let mut homes = BTreeMap::new();
    for (_, name, line) in dependencies(workspace) {
        let home = line
            .rsplit_once('#')
            .map(|(_, comment)| comment.trim().split([':', ' ']).next().unwrap_or_default());
        if let Some(home) = home.filter(|home| members.iter().any(|member| member == home)) {
            homes.insert(name.to_owned(), home.to_owned());
        }
    }
    homes
}

/// Checks all dependencies of a crate, including its test dependencies.
pub(super) fn check_manifest(
    member: &str,
    path: &str,
    manifest: &str,
    members: &[String],
    homes: &BTreeMap<String, String>,
    violations: &mut Violations,
) {
    let Some((_, may_import)) = MAY_IMPORT.iter().find(|(name, _)| *name == member) else {
        violations.push(format!(
            "{path}:1: `{member}` is missing in MAY_IMPORT (crates/xtask/src/tidy/crates.rs)"
        ));
        return;
    };
    for (line_number, name, line) in dependencies(manifest) {
        let is_allowed = may_import.contains(&name) || name == TEST_SUPPORT;
        if members.iter().any(|member| member == name) && !is_allowed {
            violations.push(format!(
                "{path}:{line_number}: `{member}` must not depend on `{name}`"
            ));
        }
        if let Some(home) = homes
            .get(name)
            .filter(|home| *home != member && member != WITHOUT_HOMES)
        {
            violations.push(format!(
                "{path}:{line_number}: only `{home}` may depend on `{name}`"
            ));
        }
        if !line.contains("workspace = true") {
            violations.push(format!(
                "{path}:{line_number}: specify the version of `{name}` in the root Cargo.toml"
            ));
        }
    }
}

/// Returns the entries of all dependency tables: line number, package, line.
fn dependencies(manifest: &str) -> Vec<(usize, &str, &str)> {
    let mut inside = false;
    let mut found = Vec::new();
    for (index, line) in manifest.lines().enumerate() {
        if line.starts_with('[') {
            inside = line.trim_end().ends_with("dependencies]");
        } else if let Some((name, _)) = line
            .split_once('=')
            .filter(|_| inside && !line.starts_with('#'))
        {
            let name = name.trim().trim_end_matches(".workspace");
            found.push((index + 1, name, line));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKSPACE: &str = "[workspace]\nmembers = [\"wire\", \"node\", \"worker\", \"storage\", \"bench\"]\n\
        [workspace.dependencies]\nzmq = \"0.10\"   # node\nlibc = \"0.2\"\nwire = { path = \"wire\" }\n";

    fn check(member: &str, dependencies: &str) -> Violations {
        let members = ["wire", "node", "worker", "storage", "bench"].map(String::from);
        let mut violations = Vec::new();
        let manifest = format!("[package]\nname = \"{member}\"\n[dependencies]\n{dependencies}\n");
        check_manifest(
            member,
            "x/Cargo.toml",
            &manifest,
            &members,
            &homes(WORKSPACE, &members),
            &mut violations,
        );
        violations
    }

    #[test]
    fn a_role_may_depend_on_the_crates_below_it() {
        assert_eq!(
            check(
                "worker",
                "node.workspace = true\nwire.workspace = true\nlibc.workspace = true"
            ),
            [""; 0]
        );
    }

    #[test]
    fn a_role_must_not_depend_on_another() {
        let expected = ["x/Cargo.toml:4: `worker` must not depend on `storage`"];
        assert_eq!(check("worker", "storage.workspace = true"), expected);
    }

    #[test]
    fn only_the_home_crate_and_bench_may_use_a_package() {
        let expected = ["x/Cargo.toml:4: only `node` may depend on `zmq`"];
        assert_eq!(check("worker", "zmq.workspace = true"), expected);
        assert_eq!(check("bench", "zmq.workspace = true"), [""; 0]);
    }

    #[test]
    fn versions_belong_in_the_root_manifest() {
        let expected = ["x/Cargo.toml:4: specify the version of `libc` in the root Cargo.toml"];
        assert_eq!(check("worker", "libc = \"0.2\""), expected);
    }

    #[test]
    fn a_new_crate_must_be_added_to_the_table() {
        let expected =
            ["x/Cargo.toml:1: `blob` is missing in MAY_IMPORT (crates/xtask/src/tidy/crates.rs)"];
        assert_eq!(check("blob", ""), expected);
    }
}
