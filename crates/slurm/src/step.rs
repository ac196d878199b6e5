//! A step: what `srun` does inside a job. It waits for its share of the job, and starts a command
//! once for each task.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::ArgMatches;
use client::report::Failure;
use job::environment_variables::POOL_VARIABLES;
use job::gang::counts_text;
use terminal::context::CommandResult;
use wire::ErrorCode;

use crate::allocation::{JobAllocation, JobNode, NodeShare, StepHold};
use crate::environment::{exports_all, named_exports, number, variable};
use crate::layout::{is_cyclic, nodes_of_ranks};
use crate::mpi::{self, Launcher, Rank};
use crate::need::StepNeed;
use crate::options::{is_given, text};
use crate::request::appends;
use crate::task::{self, StepTask, Supervision, TaskInput};
use crate::time::time_limit;
use crate::{pattern, user_name};

/// Options that only a job can honor.
const OF_JOB: [&str; 4] = ["begin", "dependency", "hold", "signal"];

/// The names and values of environment variables.
type Variables = Vec<(&'static str, String)>;

/// The environment variables that all tasks of a step get. `counts` has the number of tasks on each
/// node.
pub fn variables(
    step: u64,
    counts: &[u32],
) -> impl Iterator<Item = (&'static str, String)> + use<> {
    let groups: [(&[&str], String); 4] = [
        (&["SLURM_STEP_ID", "SLURM_STEPID"], step.to_string()),
        (
            &["SLURM_NTASKS", "SLURM_NPROCS", "SLURM_STEP_NUM_TASKS"],
            counts.iter().sum::<u32>().to_string(),
        ),
        (
            &["SLURM_TASKS_PER_NODE", "SLURM_STEP_TASKS_PER_NODE"],
            counts_text(counts),
        ),
        (
            &["SLURM_NNODES", "SLURM_STEP_NUM_NODES"],
            counts.len().to_string(),
        ),
    ];
    groups
        .into_iter()
        .flat_map(|(names, value)| names.iter().map(move |name| (*name, value.clone())))
}

pub fn run(matches: &ArgMatches, command: &[OsString]) -> CommandResult {
    if let Some(option) = OF_JOB.into_iter().find(|option| is_given(matches, option)) {
        return Err(
            Failure::usage(format!("--{option} is not supported inside a job"))
                .hint("Pass it to sbatch instead"),
        );
    }

    let job = JobAllocation::of_this_job().map_err(system_failure)?;
    let need = StepNeed::of(matches, &job)?;
    let time_limit = text(matches, "time").map(time_limit).transpose()?.flatten();

    let directory = Path::new(text(matches, "chdir").unwrap_or("."));
    let mut words = command.to_vec();
    words[0] = task::program(&words[0], directory);

    let launcher = Launcher::find(matches, need.tasks, &words[0], directory)?;
    if launcher.is_some() {
        check_shared_output(matches, &job)?;
    }

    let distribution = text(matches, "distribution")
        .map(str::to_owned)
        .or_else(|| variable("SLURM_DISTRIBUTION"));
    let is_cyclic = 1 < job.nodes.len() && is_cyclic(distribution.as_deref().unwrap_or("block"))?;

    let overlaps = matches.get_flag("overlap") || variable("SLURM_OVERLAP").is_some();
    let hold = job
        .hold(overlaps, |free| need.plan(&job, free))
        .map_err(system_failure)?;
    let counts: Vec<u32> = hold.shares.iter().map(|share| share.tasks).collect();
    let mut step = StepLaunch {
        matches,
        directory,
        job,
        need,
        hold,
        shares_of_ranks: nodes_of_ranks(&counts, is_cyclic),
        counts,
        files: BTreeMap::new(),
    };

    let supervision = Supervision {
        time_limit: time_limit.map(Duration::from_millis),
        ends_together: text(matches, "kill-on-bad-exit")
            .map_or(number("SLURM_KILL_BAD_EXIT").is_some(), |it| it != "0"),
    };
    task::run(step.tasks(&words, launcher.as_ref())?, &supervision)
}

fn has_label(matches: &ArgMatches) -> bool {
    matches.get_flag("label") || number("SLURM_LABELIO").is_some()
}

/// Checks the output options of an MPI step, in which the output of all ranks comes from their
/// launcher.
fn check_shared_output(matches: &ArgMatches, job: &JobAllocation) -> Result<(), Failure> {
    let letters = if job.nodes.len() == 1 { "t" } else { "tnN" };
    let names = ["output", "error"]
        .into_iter()
        .filter_map(|option| text(matches, option));
    let has_own_files = names.flat_map(|name| name.split('%').skip(1)).any(|rest| {
        let rest = rest.trim_start_matches(|it: char| it.is_ascii_digit());
        rest.starts_with(|it| letters.contains(it))
    });

    if has_label(matches) || has_own_files {
        let why = "the ranks of MPI cannot have --label, or a file for each task or node";
        return Err(Failure::usage(why).hint("For tasks that are not connected: --mpi=none"));
    }
    Ok(())
}

fn is_always_exported(name: &str) -> bool {
    name.starts_with("SLURM")
        || name.starts_with("ZG_")
        || ["PATH", "CUDA_VISIBLE_DEVICES"].contains(&name)
        || gang::is_launcher_variable(name)
}

fn system_failure(error: std::io::Error) -> Failure {
    Failure::new(ErrorCode::System, format!("cannot start the step: {error}"))
}

fn own_stream(stream: impl AsFd) -> Result<File, Failure> {
    let copy = stream.as_fd().try_clone_to_owned();
    copy.map(File::from).map_err(system_failure)
}

struct StepLaunch<'a> {
    matches: &'a ArgMatches,
    directory: &'a Path,
    job: JobAllocation,
    need: StepNeed,
    hold: StepHold,
    /// The number of tasks of each of `hold.shares`.
    counts: Vec<u32>,
    /// For each rank, its position in `hold.shares`.
    shares_of_ranks: Vec<usize>,
    /// Tasks that name the same file share it, so that it is emptied once.
    files: BTreeMap<PathBuf, File>,
}

impl StepLaunch<'_> {
    fn share(&self, rank: u32) -> &NodeShare {
        &self.hold.shares[self.shares_of_ranks[rank as usize]]
    }

    fn node(&self, rank: u32) -> &JobNode {
        &self.job.nodes[self.share(rank).node]
    }

    /// Returns the ranks that are on the same node as `rank`.
    fn neighbours(&self, rank: u32) -> impl Iterator<Item = u32> {
        (0..self.need.tasks).filter(move |other| self.share(*other).node == self.share(rank).node)
    }

    /// The processes to start: one for each rank, or only their launcher.
    fn tasks(
        &mut self,
        words: &[OsString],
        launcher: Option<&Launcher>,
    ) -> Result<Vec<StepTask>, Failure> {
        let ranks = 0..self.need.tasks;
        let Some(launcher) = launcher else {
            return ranks
                .map(|rank| self.task(self.task_command(words, rank), rank))
                .collect();
        };

        let ranks = ranks.map(|rank| Rank {
            host: (1 < self.job.nodes.len()).then_some(&*self.node(rank).host),
            variables: self.task_variables(rank),
        });
        let mut command = self.command(launcher.path(), Some(launcher));
        launcher.launch(&mut command, &ranks.collect::<Vec<_>>(), words);
        Ok(vec![self.task(command, 0)?])
    }

    fn task(&mut self, command: Command, rank: u32) -> Result<StepTask, Failure> {
        let stdout = self.file("output", rank)?;
        let stderr = match self.file("error", rank)? {
            None => self.file("output", rank)?,
            file => file,
        };

        let width = (self.need.tasks - 1).to_string().len();
        Ok(StepTask {
            command,
            node: self.node(rank).host.clone(),
            input: self.input(rank)?,
            stdout: stdout.map_or_else(|| own_stream(std::io::stdout()), Ok)?,
            stderr: stderr.map_or_else(|| own_stream(std::io::stderr()), Ok)?,
            label: has_label(self.matches).then(|| format!("{rank:width$}: ")),
        })
    }

    /// Builds the command for one task. A task on another node is started through `zg on`.
    fn task_command(&self, words: &[OsString], rank: u32) -> Command {
        let neighbours: Vec<String> = self.neighbours(rank).map(|it| it.to_string()).collect();
        let mut variables = self.task_variables(rank);
        variables.push(("SLURM_GTIDS", neighbours.join(",")));

        let node = self.share(rank).node;
        let mut command;
        if node == self.job.own_node() {
            command = self.command(&words[0], None);
            command.args(&words[1..]);
        } else {
            let names = variables.iter().map(|(name, _)| *name);
            command = self.command("/proc/self/exe".as_ref(), None);
            command
                .arg0("zg")
                .args(gang::on::task_arguments(node, names))
                .args(words);
        }

        command.envs(variables);
        command
    }

    fn export(&self) -> &str {
        text(self.matches, "export").unwrap_or("ALL")
    }

    /// A command with the directory and the environment variables that all tasks share.
    fn command(&self, program: &OsStr, launcher: Option<&Launcher>) -> Command {
        let mut command = Command::new(program);
        if is_given(self.matches, "chdir") {
            command.current_dir(self.directory);
        }

        if !exports_all(self.export()) {
            let all = std::env::vars_os();
            command
                .env_clear()
                .envs(all.filter(|(name, _)| is_always_exported(&name.to_string_lossy())));
        }
        command.envs(named_exports(self.export()));
        command.envs(variables(self.hold.number, &self.counts));

        let shares = self.hold.shares.iter();
        let hosts: Vec<&str> = shares.map(|it| &*self.job.nodes[it.node].host).collect();
        command.env("SLURM_STEP_NODELIST", hosts.join(","));

        let cpus = text(self.matches, "cpus-per-task")
            .map(str::to_owned)
            .or_else(|| variable("SRUN_CPUS_PER_TASK"));
        command.envs(cpus.map(|cpus| ("SLURM_CPUS_PER_TASK", cpus)));
        if self.hides_gpus() {
            command.env_remove("SLURM_GPUS_ON_NODE");
        }

        let may_be_mpi = 1 < self.need.tasks && mpi::is_requested(self.matches) != Some(false);
        mpi::guard(&mut command, launcher, may_be_mpi);
        command
    }

    /// The environment variables that differ between tasks.
    fn task_variables(&self, rank: u32) -> Variables {
        let node = self.node(rank);
        let local = self
            .neighbours(rank)
            .take_while(|other| *other < rank)
            .count();
        let mut variables = vec![
            ("SLURM_PROCID", rank.to_string()),
            ("SLURM_LOCALID", local.to_string()),
            (
                "SLURM_NODEID",
                self.shares_of_ranks[rank as usize].to_string(),
            ),
            ("SLURM_CPUS_ON_NODE", node.cpus.to_string()),
        ];

        // Tasks are not bound to CPUs, so a program that counts CPUs finds all of the job's CPUs.
        let threads = self.need.threads(self.share(rank));
        for name in POOL_VARIABLES {
            let is_set = exports_all(self.export()) && std::env::var_os(name).is_some()
                || named_exports(self.export()).any(|(named, _)| named == name);
            if !is_set && threads < node.cpus {
                variables.push((name, threads.to_string()));
            }
        }

        variables.extend(self.gpu_variables(rank, local));
        variables
    }

    fn hides_gpus(&self) -> bool {
        let is_none = text(self.matches, "gres").is_some_and(|it| it.eq_ignore_ascii_case("none"));
        is_none && self.share(0).gpus.is_empty()
    }

    /// Returns the GPU environment variables of a task. A step that requests no GPUs sees all of
    /// its job's GPUs, except with `--gres=none`.
    fn gpu_variables(&self, rank: u32, local: usize) -> Variables {
        let node = self.node(rank);
        if node.gpus.is_empty() {
            return Vec::new();
        }
        if self.hides_gpus() {
            return vec![("CUDA_VISIBLE_DEVICES", String::new())];
        }

        let mut of_step = self.share(rank).gpus.clone();
        if of_step.is_empty() {
            of_step.extend(0..node.gpus.len());
        }
        let of_task = match self.need.gpus_per_task {
            Some(each) => &of_step[local * each as usize..][..each as usize],
            None => &of_step,
        };

        let [names, indexes] = [&node.gpus, &node.gpu_indexes].map(|all| {
            let chosen: Vec<&str> = of_task
                .iter()
                .filter_map(|at| Some(&**all.get(*at)?))
                .collect();
            chosen.join(",")
        });
        vec![
            ("CUDA_VISIBLE_DEVICES", names),
            ("SLURM_STEP_GPUS", indexes),
            ("SLURM_GPUS_ON_NODE", of_step.len().to_string()),
        ]
    }

    fn path(&self, pattern: &str, rank: u32) -> Result<PathBuf, Failure> {
        let id = variable("SLURM_JOB_ID").unwrap_or_default();
        let step = self.hold.number;
        let path = pattern::expand(pattern, str::to_owned, |letter, width| {
            let padded = |number: &str| format!("{number:0>width$}");
            Some(match letter {
                '%' => "%".into(),
                'j' => padded(&id),
                'J' => format!("{}.{step}", padded(&id)),
                'A' => padded(&variable("SLURM_ARRAY_JOB_ID").unwrap_or_else(|| id.clone())),
                'a' => padded(
                    variable("SLURM_ARRAY_TASK_ID")
                        .as_deref()
                        .unwrap_or(pattern::NO_ELEMENT),
                ),
                't' => padded(&rank.to_string()),
                's' => padded(&step.to_string()),
                'n' => padded(&self.shares_of_ranks[rank as usize].to_string()),
                'N' => self.node(rank).host.clone(),
                'u' => user_name(),
                'x' => variable("SLURM_JOB_NAME")?,
                _ => return None,
            })
        })?;
        Ok(self.directory.join(path))
    }

    /// Opens the file of `--output` or `--error`.
    fn file(&mut self, option: &str, rank: u32) -> Result<Option<File>, Failure> {
        let path = match text(self.matches, option) {
            None | Some("all") => return Ok(None),
            Some("none") => "/dev/null".into(),
            Some(pattern) => self.path(pattern, rank)?,
        };

        let unwritable = |error| Failure::unwritable(&path, &error);
        if !self.files.contains_key(&path) {
            let file = File::options()
                .append(true)
                .create(true)
                .open(&path)
                .map_err(unwritable)?;
            let mode = text(self.matches, "open-mode")
                .map(str::to_owned)
                .or_else(|| variable("SLURM_OPEN_MODE"));
            if !appends(mode.as_deref()) && file.metadata().is_ok_and(|found| found.is_file()) {
                file.set_len(0).map_err(unwritable)?;
            }
            self.files.insert(path.clone(), file);
        }
        self.files[&path].try_clone().map(Some).map_err(unwritable)
    }

    fn input(&self, rank: u32) -> Result<TaskInput, Failure> {
        let value = text(self.matches, "input").unwrap_or("all");
        Ok(match (value, value.parse::<u32>()) {
            ("all", _) => TaskInput::Own,
            (_, Ok(reader)) if reader == rank => TaskInput::Own,
            ("none", _) | (_, Ok(_)) => TaskInput::Nothing,
            (pattern, Err(_)) => {
                let path = self.path(pattern, rank)?;
                TaskInput::File(
                    File::open(&path).map_err(|error| Failure::unreadable(&path, &error))?,
                )
            }
        })
    }
}
