//! Decides what is wrong with a cluster, and what to do next.

use std::collections::{BTreeMap, BTreeSet};

use client::explain::waiting::nodes::balancer_mismatch;
use client::quantity::age_text;
use node::reachability::Dialed;
use wire::health::{Upkeep, VERSION};
use wire::record::{DiskState, JobRecord, NodeRecord, StatusRecord};
use wire::{NodeId, NodeState, Role, WallTime};

use super::probe::ClusterProbe;
use super::up_machines::UpMachines;
use crate::upgrade::{self, NextBuild};

/// Smallest difference between two clocks that is reported, in microseconds.
const CLOCK_ERROR_MIN_US: i64 = 2_000_000;
const BACKUP_AGE_MAX_MS: u64 = 2 * 86_400_000;
/// Maximum number of nodes that one finding names.
const NAMES_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Something does not work.
    Problem,
    /// Everything works, but there is a risk or a restriction.
    Advice,
}

impl Severity {
    pub fn word(self) -> &'static str {
        if self == Self::Problem {
            "problem"
        } else {
            "advice"
        }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Finding {
    pub severity: Severity,
    pub what: String,
    pub next: String,
}

impl Finding {
    pub fn problem(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            severity: Severity::Problem,
            what: what.into(),
            next: next.into(),
        }
    }

    pub fn advice(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            severity: Severity::Advice,
            ..Self::problem(what, next)
        }
    }
}

pub fn of(probe: &ClusterProbe) -> Vec<Finding> {
    let mut all = [
        majority(probe),
        addresses(probe),
        disks(probe),
        damaged_files(probe),
        clocks(probe),
        versions(probe),
    ]
    .concat();
    all.extend(
        probe
            .leader
            .iter()
            .flat_map(|(status, nodes)| of_leader(probe, status, nodes)),
    );

    // Each master knows only its own daily backups.
    let backed_up_at = probe
        .answers()
        .filter_map(|it| it.health.upkeep.as_ref()?.backed_up_at)
        .max();
    let newest = probe.newest().and_then(|health| health.upkeep.as_ref());
    all.extend(
        newest
            .into_iter()
            .flat_map(|newest| upkeep(newest, backed_up_at, probe.now)),
    );
    all
}

pub fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeRecord>) -> String {
    let names: BTreeSet<String> = nodes.into_iter().map(NodeRecord::full_name).collect();
    shortened(names.iter().map(String::as_str))
}

fn shortened<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names = Vec::from_iter(names);
    match names.len().saturating_sub(NAMES_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMES_MAX].join(", ")),
    }
}

/// Suggests how to start a node that has stopped, and that `zg up` does not start.
fn start_hint(probe: &ClusterProbe) -> String {
    match probe.start_command.as_ref().filter(|_| probe.up.is_none()) {
        Some(command) => format!("if the cluster or a machine has stopped: {command}"),
        None => {
            "start it on its machine. For the log of a service: journalctl -u 'ziggurat-*'".into()
        }
    }
}

fn has_answered(probe: &ClusterProbe, node: NodeId) -> bool {
    probe.answers().any(|answer| answer.health.node == node)
}

fn majority(probe: &ClusterProbe) -> Vec<Finding> {
    let how = match &probe.start_command {
        Some(command) => format!(": {command}"),
        None => String::new(),
    };
    if probe.newest().is_none() {
        let silent = probe.masters.iter().map(|(master, answer)| {
            let why = answer
                .as_ref()
                .err()
                .map(ToString::to_string)
                .unwrap_or_default();
            dial_finding("a master", &master.endpoint, probe).unwrap_or_else(|| {
                let next = if why.contains("key") {
                    "with a new invitation: zg login FILE. Or on its machine: zg key recover".into()
                } else {
                    start_hint(probe)
                };
                let what = format!("a master at {} does not answer: {why}", master.endpoint);
                Finding::problem(what, next)
            })
        });
        // One command starts all servers of `zg up`, so they need no advice of their own.
        let are_of_up = probe.up.as_ref().is_some_and(|up| up.has_servers);
        let silent = silent.filter(|finding| !are_of_up || finding.next != start_hint(probe));

        let next = format!("start the masters{how}. If their data is lost: zg restore BACKUP");
        return [Finding::problem("no master answers", next)]
            .into_iter()
            .chain(silent)
            .collect();
    }

    let masters = || {
        probe
            .listed()
            .iter()
            .filter(|node| node.role == Role::Master)
    };
    let voters = masters().filter(|node| !node.is_learner).count();
    let up = masters()
        .filter(|node| !node.is_learner && has_answered(probe, node.node))
        .count();
    let has_leader = probe.answers().any(|answer| answer.health.is_leader);

    let mut all = Vec::new();
    if !has_leader && 2 * up <= voters {
        let what = format!(
            "there is no majority: {up} of {voters} masters answer, so nothing can be changed or read"
        );
        all.push(Finding::problem(
            what,
            format!("start the others{how}. If their data is lost, stop a surviving master, then: zg restore DATA_DIR"),
        ));
    } else if !has_leader {
        let next = "run zg doctor on each master's machine: the masters must reach each other's second port";
        all.push(Finding::problem(
            "a majority of the masters answers, but there is no leader",
            next,
        ));
    }

    let is_lost =
        |node: &NodeRecord| state_of(probe, node.node).is_none_or(|state| state == NodeState::Lost);
    let others = masters().filter(|node| !probe.is_of_up(node));
    for dead in others.filter(|node| !has_answered(probe, node.node) && is_lost(node)) {
        let replace = if has_leader {
            format!(
                ". If it will not come back: zg node remove-master {}",
                dead.name
            )
        } else {
            String::new()
        };
        all.push(Finding::problem(
            format!("master {} does not answer at {}", dead.name, dead.endpoint),
            start_hint(probe) + &replace,
        ));
    }
    for cut in masters().filter(|node| {
        has_answered(probe, node.node) && state_of(probe, node.node) == Some(NodeState::Lost)
    }) {
        let what = format!(
            "master {} runs, but the leader receives no messages from it",
            cut.name
        );
        all.push(Finding::problem(what, "on its machine: zg doctor"));
    }
    all
}

/// The state of a node according to the leader.
fn state_of(probe: &ClusterProbe, node: NodeId) -> Option<NodeState> {
    probe
        .leader
        .as_ref()?
        .1
        .iter()
        .find(|known| known.node == node)
        .map(|known| known.state)
}

fn dial_finding(whose: &str, address: &str, probe: &ClusterProbe) -> Option<Finding> {
    let readdress =
        "if it runs, set address in its settings.toml, or open the port in the firewall";
    let start = start_hint(probe);
    let why = probe.addresses.get(address)?;
    let next = match why {
        Dialed::Open => return None,
        Dialed::DnsSilent => "check the servers in /etc/resolv.conf: getent hosts NAME",
        Dialed::NameUnknown => "add the name to the DNS, or set address in its settings.toml",
        Dialed::Closed(_) if probe.newest().is_some() => readdress,
        Dialed::Closed(_) => &start,
    };

    Some(Finding::problem(
        format!("this machine cannot reach {whose} at {address}: {why}"),
        next,
    ))
}

/// Reports nodes that are unreachable, although they are not known to be down.
fn addresses(probe: &ClusterProbe) -> Vec<Finding> {
    let of_node = |node: &NodeRecord| {
        let is_alive = has_answered(probe, node.node)
            || state_of(probe, node.node).is_some_and(|it| it != NodeState::Lost);
        let is_of_name =
            |address: &&String| !matches!(probe.addresses.get(*address), Some(Dialed::Closed(_)));
        let mut own = [&node.endpoint, &node.bulk_endpoint]
            .into_iter()
            .filter(|it| is_alive || is_of_name(it));
        own.find_map(|address| {
            dial_finding(
                &format!("{} {}", node.role, node.full_name()),
                address,
                probe,
            )
        })
    };
    probe.listed().iter().filter_map(of_node).collect()
}

fn disks(probe: &ClusterProbe) -> Vec<Finding> {
    let of_masters = probe.answers().map(|answer| {
        (
            answer.health.node,
            (format!("master {}", answer.health.name), answer.health.disk),
        )
    });
    let nodes = probe
        .leader
        .iter()
        .flat_map(|(_, nodes)| nodes)
        .filter(|node| node.state != NodeState::Lost);
    let all: BTreeMap<_, _> = nodes
        .map(|node| {
            let name = format!("{} {}", node.role, node.full_name());
            (node.node, (name, node.health.disk))
        })
        .chain(of_masters)
        .collect();

    let finding = |(name, disk): (String, DiskState)| {
        let next = match disk {
            DiskState::Ok => return None,
            DiskState::Full => {
                "on its machine, free some disk space: df -h. To delete data of the cluster: zg job remove JOB, or: zg file remove FILE"
            }
            DiskState::Stalled => "on its machine, look for errors of the disk: dmesg",
        };
        Some(Finding::problem(
            format!("the disk of {name} is {}", disk.word()),
            next,
        ))
    };
    all.into_values().filter_map(finding).collect()
}

fn damaged_files(probe: &ClusterProbe) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in probe.leader.iter().flat_map(|(_, nodes)| nodes) {
        let files = match node.health.damaged_files {
            0 => continue,
            1 => "1 file".to_owned(),
            count => format!("{count} files"),
        };
        findings.push(Finding::problem(
            format!(
                "the disk of storage {} has damaged {files}",
                node.full_name()
            ),
            "on its machine, look for errors of the disk: dmesg. To list lost files: zg file fsck. \
             To clear this message, empty damaged/ in the node's directory",
        ));
    }
    findings
}

/// Names the jobs that use the most disk space on a full storage node.
pub fn largest_jobs(jobs: Vec<JobRecord>) -> Option<Finding> {
    let (names, largest) = client::admin::usage::largest_jobs(jobs)?;
    Some(Finding::problem(
        format!("storage is full; the largest jobs are: {names}"),
        format!("to delete one with its results: zg job remove {largest}"),
    ))
}

fn clocks(probe: &ClusterProbe) -> Vec<Finding> {
    let ahead: BTreeMap<&str, i64> = probe
        .answers()
        .map(|answer| (&*answer.health.name, answer.ahead_us))
        .collect();
    let all: Vec<(&str, i64)> = ahead.into_iter().chain([("this machine", 0)]).collect();
    let mut sorted: Vec<i64> = all.iter().map(|(_, ahead)| *ahead).collect();

    // If two clocks disagree, neither is known to be right.
    sorted.sort_by_key(|ahead| {
        if all.len() == 2 {
            ahead.saturating_abs()
        } else {
            *ahead
        }
    });
    let median = sorted[(sorted.len() - 1) / 2];
    let other = if all.len() == 2 {
        "this machine's clock"
    } else {
        "the others"
    };

    let finding = |(name, ahead): (&str, i64)| {
        let error = Some(ahead.saturating_sub(median))
            .filter(|error| error.saturating_abs() >= CLOCK_ERROR_MIN_US)?;
        let amount = age_text(error.unsigned_abs() / 1_000);
        let side = if error > 0 { "ahead of" } else { "behind" };
        let what = format!("the clock of {name} is {amount} {side} {other}");
        Some(Finding::problem(
            what,
            "on the machine with the wrong clock: timedatectl set-ntp true",
        ))
    };
    all.iter().copied().filter_map(finding).collect()
}

fn versions(probe: &ClusterProbe) -> Vec<Finding> {
    let nodes = probe
        .leader
        .as_ref()
        .map_or(probe.listed(), |(_, nodes)| nodes);
    let mut nodes = nodes.to_vec();
    nodes.retain(|node| !probe.up.as_ref().is_some_and(|up| up.upgrades(node)));

    let others: BTreeSet<&str> = nodes
        .iter()
        .map(|node| &*node.version)
        .filter(|it| ![VERSION, ""].contains(it))
        .collect();
    let finding = |version: &str| {
        let names = names(nodes.iter().filter(|node| node.version == version));
        let next = if upgrade::is_newer_than_own(version) {
            format!("install zg {version} on this machine")
        } else {
            "install one version, and see: zg node list".into()
        };
        Finding::advice(
            format!("this is zg {VERSION}, but version {version} runs on {names}"),
            next,
        )
    };
    others.into_iter().map(finding).collect()
}

/// Reports all that `zg up` repairs as one finding.
fn of_up(up: &UpMachines, status: &StatusRecord, nodes: &[NodeRecord]) -> Option<Finding> {
    let stopped = up.stopped(nodes);
    let outdated = up.outdated(status, nodes);
    let old_build = format!(
        "this zg is newer than the one on {}",
        shortened(outdated.iter().copied())
    );
    if stopped.is_empty() {
        return (!outdated.is_empty()).then(|| Finding::advice(old_build, &up.up_command));
    }

    let mut what = format!("stopped or unreachable: {}", shortened(stopped));
    if !outdated.is_empty() {
        what += &format!("; {old_build}");
    }
    let next = format!(
        "{}. If a machine will not come back: {}",
        up.up_command, up.down_command
    );
    Some(Finding::problem(what, next))
}

fn of_leader(probe: &ClusterProbe, status: &StatusRecord, nodes: &[NodeRecord]) -> Vec<Finding> {
    let start_hint = start_hint(probe);
    let up = probe.up.as_ref();
    let mut all = Vec::from_iter(up.and_then(|up| of_up(up, status, nodes)));

    for role in [Role::LoadBalancer, Role::Storage, Role::Worker] {
        let of_role = || nodes.iter().filter(move |node| node.role == role);
        let others = of_role().filter(|node| !probe.is_of_up(node));
        let lost = names(others.filter(|node| node.state == NodeState::Lost && !node.has_left));
        if !lost.is_empty() {
            all.push(Finding::problem(
                format!("{role} {lost}: lost"),
                format!(
                    "{start_hint}. If it will not come back: zg node remove NAME, or with \
                     its ID to keep the machine's other roles"
                ),
            ));
        }
        if of_role().next().is_none() && (role != Role::Worker || up.is_none()) {
            let finding = if role == Role::Worker {
                Finding::advice
            } else {
                Finding::problem
            };
            all.push(finding(
                format!("the cluster has no {role}"),
                format!("zg invite {role}"),
            ));
        }
    }

    let next = NextBuild::of(nodes, status.build.as_ref())
        .filter(|next| !up.is_some_and(|up| up.switches_to(&next.build)));
    all.extend(
        next.iter()
            .map(|next| Finding::advice(next.text(), next.next_step())),
    );
    let troubles = upgrade::troubles(nodes).take(NAMES_MAX);
    all.extend(troubles.map(|what| {
        Finding::problem(
            what,
            "read the log on its machine, fix the cause, and restart it",
        )
    }));

    if let Some(mismatch) = balancer_mismatch(nodes, status) {
        all.push(Finding::problem(mismatch.problem, mismatch.next));
    }

    let suspects = names(nodes.iter().filter(|node| node.health.is_suspect));
    if !suspects.is_empty() {
        all.push(Finding::problem(
            format!("chunks keep failing on {suspects}, unlike on other workers"),
            "zg job explain JOB",
        ));
    }
    if status.files_lost > 0 {
        all.push(Finding::problem(
            format!("{} stored files have no replica left", status.files_lost),
            "zg file fsck. If a backup has them: zg restore --files BACKUP",
        ));
    }
    all
}

fn upkeep(upkeep: &Upkeep, backed_up_at: Option<WallTime>, now: WallTime) -> Vec<Finding> {
    let nearly_full = upkeep
        .tables
        .iter()
        .filter(|table| table.used >= table.max / 10 * 8);
    let mut all: Vec<Finding> = nearly_full
        .map(|it| {
            Finding::problem(
                format!("{} of {} {} are in use", it.used, it.max, it.what),
                &it.remedy,
            )
        })
        .collect();

    let back_up = "zg backup FILE, and set backup_dir in the settings of a master";
    match backed_up_at.map(|at| now.0.saturating_sub(at.0) / 1_000) {
        None => all.push(Finding::advice("there is no backup", back_up)),
        Some(age) if age > BACKUP_AGE_MAX_MS => {
            all.push(Finding::advice(
                format!("the last backup is {} old", age_text(age)),
                back_up,
            ));
        }
        Some(_) => {}
    }

    if upkeep.operator_keys == 1 {
        all.push(Finding::advice(
            "there is only one operator key",
            "zg key add, then on another machine: zg login FILE",
        ));
    }
    if upkeep.is_deletion_paused {
        all.push(Finding::advice(
            "deletion has been paused since the restore",
            "zg cluster resume-deletion",
        ));
    }
    all
}
