//! The resources that a step requests from its job, and the placement of its tasks on the job's
//! nodes.

use clap::ArgMatches;
use client::report::Failure;
use wire::resources::WHOLE;

use crate::allocation::{Amounts, JobAllocation, JobNode, NodeShare};
use crate::environment::{number, variable};
use crate::options::{count, is_given, text};
use crate::place::{self, hosts};
use crate::request::memory;

pub struct StepNeed {
    pub tasks: u32,
    nodes: NodeChoice,
    /// Maximum number of tasks on one node.
    per_node_max: u32,
    /// The CPUs that each task must have.
    least_cpus: u32,
    /// The CPUs that each task should have.
    cpus_per_task: Option<u32>,
    /// False if the step holds all CPUs of its nodes.
    is_exact: bool,
    gpus_per_node: u32,
    pub gpus_per_task: Option<u32>,
}

/// The nodes that a step may use, as indexes into its job's nodes.
struct NodeChoice {
    /// The allowed nodes. The step must use the first `required` of them.
    allowed: Vec<usize>,
    required: usize,
    count: usize,
}

fn too_much(what: &str, need: u64, has: u64) -> Failure {
    Failure::usage(format!(
        "the step needs {need} {what}, but can get only {has}"
    ))
    .exit(1)
}

impl NodeChoice {
    fn of(matches: &ArgMatches, job: &JobAllocation, tasks: Option<u32>) -> Result<Self, Failure> {
        let mut allowed = Vec::new();
        for host in hosts(text(matches, "nodelist").unwrap_or_default())? {
            allowed.push(job.find(&host)?);
        }
        allowed.sort_unstable();
        allowed.dedup();
        let required = allowed.len();

        let excluded = hosts(text(matches, "exclude").unwrap_or_default())?;
        let excluded: Vec<usize> = excluded.iter().filter_map(|it| job.find(it).ok()).collect();
        let relative = text(matches, "relative").unwrap_or("0");
        let first = relative.parse().map_err(|_| {
            Failure::usage(format!("--relative: '{relative}' is not a number from 0"))
        })?;
        for node in first..job.nodes.len() {
            let is_excluded = 1 < job.nodes.len() && excluded.contains(&node);
            if !is_excluded && !allowed.contains(&node) {
                allowed.push(node);
            }
        }

        let wanted = count(matches, "nodes")?.unwrap_or(allowed.len().max(1) as u32);
        let count = wanted.min(tasks.unwrap_or(wanted)) as usize;
        if allowed.len() < count {
            return Err(too_much("nodes", count as u64, allowed.len() as u64));
        }

        // If more nodes are named than needed, any of them will do.
        if count < required {
            allowed.truncate(required);
            return Ok(Self {
                allowed,
                required: 0,
                count,
            });
        }
        Ok(Self {
            allowed,
            required,
            count,
        })
    }
}

impl StepNeed {
    /// Computes the needs of a step from its options. Fails if the job could never run the step.
    pub fn of(matches: &ArgMatches, job: &JobAllocation) -> Result<Self, Failure> {
        // In Slurm, the job's number of tasks wins over the step's `--ntasks-per-node`.
        let given = count(matches, "ntasks")?.or(number("SLURM_NTASKS"));
        let per_node = count(matches, "ntasks-per-node")?;
        let nodes = NodeChoice::of(matches, job, given)?;
        let node_count = nodes.count as u32;
        let tasks = given.unwrap_or(per_node.unwrap_or(1).saturating_mul(node_count));

        let own_cpus = count(matches, "cpus-per-task")?.or(number("SRUN_CPUS_PER_TASK"));
        let is_overcommitted =
            matches.get_flag("overcommit") || variable("SLURM_OVERCOMMIT").is_some();

        let own_gpus = place::request(matches, 1, node_count)?.gpus;
        let own_gpus = own_gpus.map(|gpus| (gpus.0 / WHOLE) as u32);
        let gpus_per_task = match own_gpus {
            Some(_) => {
                text(matches, "gpus-per-task").and_then(|it| it.rsplit(':').next()?.parse().ok())
            }
            None => number("SLURM_GPUS_PER_TASK"),
        };

        let need = Self {
            tasks,
            nodes,
            per_node_max: per_node.map_or(tasks, |each| each.max(tasks.div_ceil(node_count))),
            least_cpus: if is_overcommitted {
                0
            } else {
                own_cpus.unwrap_or(1)
            },
            cpus_per_task: own_cpus.or(number("SLURM_CPUS_PER_TASK")),
            is_exact: own_cpus.is_some()
                || matches.get_flag("exact")
                || is_given(matches, "exclusive"),
            gpus_per_node: own_gpus.unwrap_or(0),
            gpus_per_task,
        };
        need.check_size(job)?;
        check_memory(matches)?;
        Ok(need)
    }

    fn check_size(&self, job: &JobAllocation) -> Result<(), Failure> {
        let all: Vec<Amounts> = job.nodes.iter().map(JobNode::amounts).collect();
        if self.plan(job, &all).is_some() {
            return Ok(());
        }

        let tasks = self.tasks.div_ceil(self.nodes.count as u32);
        let allowed = self.nodes.allowed.iter().map(|node| &job.nodes[*node]);
        let node = allowed.min_by_key(|node| node.cpus).expect("it has a node");
        let gpus = self.amounts(node, tasks).gpus;
        if node.amounts().gpus < gpus {
            return Err(too_much(
                "GPUs on a node",
                gpus.into(),
                node.gpus.len() as u64,
            ));
        }

        let cpus = self.least_cpus.saturating_mul(tasks);
        Err(too_much("CPUs on a node", cpus.into(), node.cpus.into())
            .hint("Lower --ntasks, or add --overcommit"))
    }

    /// The resources that this many tasks reserve on a node.
    fn amounts(&self, node: &JobNode, tasks: u32) -> Amounts {
        let exact = self.cpus_per_task.unwrap_or(1).saturating_mul(tasks);
        let of_tasks = self.gpus_per_task.unwrap_or(0).saturating_mul(tasks);
        Amounts {
            cpus: if self.is_exact {
                exact.min(node.cpus)
            } else {
                node.cpus
            },
            gpus: self.gpus_per_node.max(of_tasks),
        }
    }

    fn fits(&self, node: &JobNode, free: Amounts, tasks: u32) -> bool {
        let held = self.amounts(node, tasks);
        tasks <= self.per_node_max
            && self.least_cpus.saturating_mul(tasks) <= node.cpus
            && held.cpus <= free.cpus
            && held.gpus <= free.gpus
    }

    /// Spreads the tasks as evenly as the `free` amounts of the nodes allow. `None` if they do not
    /// fit.
    pub fn plan(&self, job: &JobAllocation, free: &[Amounts]) -> Option<Vec<NodeShare>> {
        let NodeChoice {
            required, count, ..
        } = self.nodes;
        let fits = |node: usize, tasks| self.fits(&job.nodes[node], free[node], tasks);

        let even = self.tasks.div_ceil(count as u32);
        let mut chosen = self.nodes.allowed.clone();
        chosen[required..].sort_by_key(|node| (!fits(*node, even), !fits(*node, 1)));
        chosen.truncate(count);
        chosen.sort_unstable();

        let mut counts = vec![0; count];
        for _ in 0..self.tasks {
            let with_capacity = (0..count).filter(|at| fits(chosen[*at], counts[*at] + 1));
            let emptiest = with_capacity.min_by_key(|at| counts[*at])?;
            counts[emptiest] += 1;
        }
        if counts.contains(&0) {
            return None;
        }

        let shares = chosen
            .into_iter()
            .zip(counts)
            .map(|(node, tasks)| NodeShare {
                node,
                tasks,
                amounts: self.amounts(&job.nodes[node], tasks),
                gpus: Vec::new(),
            });
        Some(shares.collect())
    }

    /// The CPUs that each task of a share should use, at least 1.
    pub fn threads(&self, share: &NodeShare) -> u32 {
        let part = share.amounts.cpus / share.tasks;
        part.min(self.cpus_per_task.unwrap_or(part)).max(1)
    }
}

fn check_memory(matches: &ArgMatches) -> Result<(), Failure> {
    let of_job = variable("ZG_MEM").and_then(|bytes| bytes.parse::<u64>().ok());
    match memory(matches, "mem")?.zip(of_job) {
        Some((need, has)) if 0 < has && has < need => Err(too_much("MiB", need >> 20, has >> 20)),
        _ => Ok(()),
    }
}
