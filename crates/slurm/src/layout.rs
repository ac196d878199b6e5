//! How many nodes a job gets, and how tasks are spread over nodes.
//!
//! All members of a chunk hold the same resources, so tasks are spread evenly.

use clap::ArgMatches;
use client::report::Failure;
use wire::gang::MEMBERS_MAX;

use crate::options::{count, text};
use crate::place::hosts;

#[derive(Clone, Copy)]
pub struct JobLayout {
    pub nodes: u32,
    /// The most nodes that the options allow.
    nodes_max: u32,
    /// The number of tasks, or `None` if no option sets it.
    pub tasks: Option<u32>,
}

impl JobLayout {
    /// Returns the layout with the fewest nodes that the options allow.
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

        // More nodes help only if each of them then gets fewer tasks.
        let nodes_max = match (tasks, per_node) {
            (Some(tasks), None) if named == 0 => tasks.min(most.unwrap_or(tasks)),
            (Some(tasks), None) => tasks.min(most.unwrap_or(named)),
            _ => nodes,
        };
        Ok(Self {
            nodes,
            nodes_max: nodes_max.clamp(nodes, MEMBERS_MAX),
            tasks: tasks.or(per_node.map(|each| each.saturating_mul(nodes))),
        })
    }

    /// True if the options allow more nodes than this layout has.
    pub fn can_grow(&self) -> bool {
        self.nodes < self.nodes_max
    }

    /// Returns this layout and those with more nodes that the options allow, the narrowest first.
    pub fn alternatives(self) -> impl Iterator<Item = Self> {
        (self.nodes..=self.nodes_max).map(move |nodes| Self { nodes, ..self })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::parse;

    #[test]
    fn only_tasks_without_a_fixed_layout_may_get_more_nodes() {
        for (line, expected) in [
            ("", 1..=1),
            ("-n 48", 1..=48),
            ("-n 1000", 1..=MEMBERS_MAX),
            ("-n 48 -N 1", 1..=1),
            ("-n 48 -N 2-4", 2..=4),
            ("-n 3 -N 2-4", 2..=3),
            ("-n 1 -N 2", 1..=1),
            ("-N 2-4", 2..=2),
            ("-n 48 --ntasks-per-node 20", 3..=3),
            ("-n 48 -w a,b", 2..=2),
            ("-n 48 -w a,b -N 1-2", 1..=2),
        ] {
            let words = line.split_whitespace().map(Into::into).collect();
            let layout = JobLayout::of(&parse("sbatch", words).unwrap()).unwrap();
            let nodes: Vec<u32> = layout.alternatives().map(|it| it.nodes).collect();
            assert_eq!(nodes, Vec::from_iter(expected), "{line}");
        }
    }
}
