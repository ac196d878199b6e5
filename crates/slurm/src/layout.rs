//! How many nodes a job gets, and how tasks are spread over nodes.
//!
//! All members of a chunk hold the same resources, so tasks are spread evenly.

use clap::ArgMatches;
use client::report::Failure;
use wire::gang::MEMBERS_MAX;

use crate::options::{count, text};
use crate::place::hosts;

pub struct JobLayout {
    pub nodes: u32,
    /// The number of tasks, or `None` if no option sets it.
    pub tasks: Option<u32>,
}

impl JobLayout {
    pub fn of(matches: &ArgMatches) -> Result<Self, Failure> {
        let tasks = count(matches, "ntasks")?;
        let per_node = count(matches, "ntasks-per-node")?;
        let for_tasks = tasks
            .zip(per_node)
            .map_or(1, |(all, each)| all.div_ceil(each));
        let named = hosts(text(matches, "nodelist").unwrap_or_default())?.len() as u32;

        let nodes = count(matches, "nodes")?.unwrap_or(named).max(for_tasks);
        let most = text(matches, "nodes").and_then(|range| range.rsplit('-').next()?.parse().ok());
        if let Some(most) = most.filter(|most: &u32| *most < for_tasks) {
            return Err(Failure::usage(format!(
                "--ntasks and --ntasks-per-node need {for_tasks} nodes, but --nodes allows {most}"
            )));
        }

        let nodes = nodes.min(tasks.unwrap_or(nodes));
        if MEMBERS_MAX < nodes {
            return Err(Failure::usage(format!(
                "--nodes {nodes}: a job has at most {MEMBERS_MAX}"
            )));
        }
        Ok(Self {
            nodes,
            tasks: tasks.or(per_node.map(|each| each.saturating_mul(nodes))),
        })
    }

    /// Returns the number of tasks on each node. The first node has the most tasks.
    pub fn tasks_per_node(&self) -> Vec<u32> {
        let tasks = self.tasks.unwrap_or(self.nodes);
        (0..self.nodes)
            .map(|node| (tasks - node).div_ceil(self.nodes))
            .collect()
    }
}

/// Parses a value of `--distribution`. Its parts after the first concern sockets and cores.
pub fn is_cyclic(distribution: &str) -> Result<bool, Failure> {
    match distribution.split([':', ',']).next() {
        Some("cyclic") => Ok(true),
        Some("block" | "*") => Ok(false),
        _ => Err(Failure::usage(format!(
            "--distribution: '{distribution}' is not supported on several nodes: use block or cyclic"
        ))),
    }
}

/// For each rank, the index of its node in `counts`, which holds the number of tasks on each node.
pub fn nodes_of_ranks(counts: &[u32], is_cyclic: bool) -> Vec<usize> {
    let mut tasks = Vec::new();
    for (node, count) in counts.iter().enumerate() {
        tasks.extend((0..*count).map(|round| (round, node)));
    }

    if is_cyclic {
        tasks.sort_unstable();
    }
    tasks.into_iter().map(|(_, node)| node).collect()
}
