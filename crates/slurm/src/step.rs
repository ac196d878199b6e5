//! A step: what `srun` does inside a job. It waits for its share of the job, and starts a command
//! once for each task.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::ArgMatches;
use client::report::Failure;
use terminal::context::CommandResult;
use wire::ErrorCode;
use wire::resources::WHOLE;
use wire::variables::POOL_VARIABLES;

use crate::allocation::{JobAllocation, StepHold};
use crate::environment::{exports_all, named_exports};
use crate::options::{check_nodes, count, is_given, text};
use crate::request::{appends, memory, tasks};
use crate::task::{self, StepTask, Supervision, TaskInput};
use crate::time::time_limit;
use crate::{pattern, place, user_name};

/// Options that only a job can honor.
const OF_JOB: [&str; 4] = ["begin", "dependency", "hold", "signal"];

/// Runs as each rank of `mpirun`, which must not see that it is in a job: it would start its
/// daemons with `srun`.
const RANK: &str = r#"rank=${OMPI_COMM_WORLD_RANK:-${PMIX_RANK:-$PMI_RANK}}
export SLURM_JOB_ID=$0 SLURM_JOBID=$0 SLURM_NODELIST=$SLURMD_NODENAME SLURM_PROCID=$rank SLURM_LOCALID=$rank
exec "$@""#;
/// The job has reserved the CPUs, so Open MPI must neither count nor choose them.
const MPI_VARIABLES: [(&str, &str); 4] = [
    ("OMPI_MCA_rmaps_base_oversubscribe", "1"),
    ("OMPI_MCA_hwloc_base_binding_policy", "none"),
    ("PRTE_MCA_rmaps_default_mapping_policy", ":oversubscribe"),
    ("PRTE_MCA_hwloc_default_binding_policy", "none"),
];

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn number(name: &str) -> Option<u32> {
    variable(name)?
        .rsplit(':')
        .next()?
        .parse()
        .ok()
        .filter(|number| *number > 0)
}

pub fn is_mpi(matches: &ArgMatches) -> bool {
    text(matches, "mpi")
        .map(str::to_owned)
        .or_else(|| variable("SLURM_MPI_TYPE"))
        .is_some_and(|kind| kind != "none")
}

/// The variables that all tasks of a step get.
pub fn variables(step: u64, tasks: u32) -> impl Iterator<Item = (&'static str, String)> {
    let of_step = ["SLURM_STEP_ID", "SLURM_STEPID"].map(|name| (name, step.to_string()));
    let counts = [
        "SLURM_NTASKS",
        "SLURM_NPROCS",
        "SLURM_TASKS_PER_NODE",
        "SLURM_STEP_NUM_TASKS",
        "SLURM_STEP_TASKS_PER_NODE",
    ];
    let counts = counts.map(|name| (name, tasks.to_string()));
    of_step
        .into_iter()
        .chain(counts)
        .chain([("SLURM_STEP_NUM_NODES", "1".into())])
}

/// What a step asks of its job.
struct StepNeed {
    tasks: u32,
    cpus: u32,
    /// The CPUs that each task should use, at least 1.
    threads: u32,
    gpus: u32,
    gpus_per_task: Option<u32>,
}

impl StepNeed {
    fn of(matches: &ArgMatches, job: &JobAllocation) -> Result<Self, Failure> {
        // In Slurm, the job's number of tasks wins over the step's `--ntasks-per-node`.
        let tasks = count(matches, "ntasks")?
            .or(number("SLURM_NTASKS"))
            .or(tasks(matches)?)
            .unwrap_or(1);
        let own_cpus = count(matches, "cpus-per-task")?.or(number("SRUN_CPUS_PER_TASK"));
        let is_overcommitted =
            matches.get_flag("overcommit") || variable("SLURM_OVERCOMMIT").is_some();
        let least = own_cpus.unwrap_or(1).saturating_mul(tasks);

        let too_much = |what: &str, need: String, has: String| {
            Failure::usage(format!(
                "the step needs {need} {what}, but its job has {has}"
            ))
            .exit(1)
        };
        if least > job.cpus && !is_overcommitted {
            return Err(too_much("CPUs", least.to_string(), job.cpus.to_string())
                .hint("Lower --ntasks, or add --overcommit"));
        }

        let job_memory = variable("ZG_MEM")
            .and_then(|bytes| bytes.parse::<u64>().ok())
            .filter(|bytes| *bytes > 0);
        if let Some((need, has)) = memory(matches, "mem")?
            .zip(job_memory)
            .filter(|(need, has)| need > has)
        {
            return Err(too_much(
                "MiB",
                (need >> 20).to_string(),
                (has >> 20).to_string(),
            ));
        }

        let is_exact =
            own_cpus.is_some() || matches.get_flag("exact") || is_given(matches, "exclusive");
        let per_task = own_cpus.or(number("SLURM_CPUS_PER_TASK"));
        let exact = per_task.unwrap_or(1).saturating_mul(tasks).min(job.cpus);
        let cpus = if is_exact { exact } else { job.cpus };
        let threads = (cpus / tasks).min(per_task.unwrap_or(cpus)).max(1);

        let own_gpus = place::request(matches, tasks)?
            .gpus
            .map(|gpus| (gpus.0 / WHOLE) as u32);
        let gpus_per_task = match own_gpus {
            Some(gpus) => is_given(matches, "gpus-per-task").then_some(gpus / tasks),
            None => number("SLURM_GPUS_PER_TASK"),
        };
        let gpus = own_gpus
            .or(gpus_per_task.map(|each| each.saturating_mul(tasks)))
            .unwrap_or(0);
        if gpus as usize > job.gpus.len() {
            return Err(too_much(
                "GPUs",
                gpus.to_string(),
                job.gpus.len().to_string(),
            ));
        }

        Ok(Self {
            tasks,
            cpus,
            threads,
            gpus,
            gpus_per_task,
        })
    }
}

pub fn run(matches: &ArgMatches, command: &[OsString]) -> CommandResult {
    check_nodes(matches)?;
    if let Some(option) = OF_JOB.into_iter().find(|option| is_given(matches, option)) {
        return Err(
            Failure::usage(format!("--{option} is not supported inside a job"))
                .hint("Give it to sbatch"),
        );
    }

    let job = JobAllocation::of_this_job();
    let need = StepNeed::of(matches, &job)?;
    let is_mpi = is_mpi(matches);
    let has_label = matches.get_flag("label") || number("SLURM_LABELIO").is_some();
    let has_own_files = ["output", "error"]
        .iter()
        .any(|it| text(matches, it).is_some_and(|name| name.contains("%t")));
    if is_mpi && (has_label || has_own_files || need.gpus_per_task.is_some() && need.tasks > 1) {
        return Err(Failure::usage(
            "--mpi cannot be combined with --label, --gpus-per-task, or %t in a file name",
        ));
    }
    let time_limit = text(matches, "time")
        .map(time_limit)
        .transpose()?
        .flatten()
        .map(Duration::from_millis);

    let hold = hold_share(matches, &job, &need)?;

    let mut step = StepLaunch {
        matches,
        job,
        need,
        hold,
        files: BTreeMap::new(),
    };
    let mut tasks = Vec::new();
    for rank in 0..if is_mpi { 1 } else { step.need.tasks } {
        tasks.push(step.task(command, rank, is_mpi, has_label)?);
    }

    let ends_together = text(matches, "kill-on-bad-exit")
        .map_or(number("SLURM_KILL_BAD_EXIT").is_some(), |value| {
            value != "0"
        });
    let node = variable("SLURMD_NODENAME").unwrap_or_default();
    task::run(
        tasks,
        &Supervision {
            node,
            time_limit,
            ends_together,
        },
    )
}

/// Waits for the step's share of the job. A step with `--overlap` reserves nothing.
fn hold_share(
    matches: &ArgMatches,
    job: &JobAllocation,
    need: &StepNeed,
) -> Result<StepHold, Failure> {
    let overlaps = matches.get_flag("overlap") || variable("SLURM_OVERLAP").is_some();
    let held = if overlaps {
        job.hold(0, 0)
    } else {
        job.hold(need.cpus, need.gpus)
    };
    let mut hold = held.map_err(|error| {
        Failure::new(ErrorCode::System, format!("cannot reserve CPUs: {error}"))
    })?;

    if overlaps {
        hold.gpus = job.gpus[..need.gpus as usize].to_vec();
    }
    Ok(hold)
}

fn own_stream(stream: impl AsFd) -> Result<File, Failure> {
    let copy = stream.as_fd().try_clone_to_owned();
    copy.map(File::from)
        .map_err(|error| Failure::new(ErrorCode::System, error.to_string()))
}

struct StepLaunch<'a> {
    matches: &'a ArgMatches,
    job: JobAllocation,
    need: StepNeed,
    hold: StepHold,
    /// Tasks that name the same file share it, so that it is emptied once.
    files: BTreeMap<PathBuf, File>,
}

impl StepLaunch<'_> {
    fn directory(&self) -> &Path {
        Path::new(text(self.matches, "chdir").unwrap_or("."))
    }

    fn task(
        &mut self,
        words: &[OsString],
        rank: u32,
        is_mpi: bool,
        has_label: bool,
    ) -> Result<StepTask, Failure> {
        let stdout = self.file("output", rank)?;
        let stderr = match self.file("error", rank)? {
            None => self.file("output", rank)?,
            file => file,
        };

        let width = (self.need.tasks - 1).to_string().len();
        Ok(StepTask {
            command: self.command(words, rank, is_mpi),
            input: self.input(rank)?,
            stdout: stdout.map_or_else(|| own_stream(std::io::stdout()), Ok)?,
            stderr: stderr.map_or_else(|| own_stream(std::io::stderr()), Ok)?,
            label: has_label.then(|| format!("{rank:width$}: ")),
        })
    }

    fn command(&self, words: &[OsString], rank: u32, is_mpi: bool) -> Command {
        let program = task::program(&words[0], self.directory());
        let mut command = Command::new(if is_mpi {
            "mpirun".as_ref()
        } else {
            program.as_os_str()
        });

        let export = text(self.matches, "export").unwrap_or("ALL");
        if !exports_all(export) {
            let is_kept = |name: &str| {
                name.starts_with("SLURM")
                    || name.starts_with("ZG_")
                    || ["PATH", "CUDA_VISIBLE_DEVICES"].contains(&name)
            };
            command
                .env_clear()
                .envs(std::env::vars_os().filter(|(name, _)| is_kept(&name.to_string_lossy())));
        }

        // Tasks are not bound to CPUs, so a program that counts them finds all of the job.
        for name in POOL_VARIABLES {
            let is_set = exports_all(export) && std::env::var_os(name).is_some();
            if !is_set && self.need.threads < self.job.cpus {
                command.env(name, self.need.threads.to_string());
            }
        }
        command
            .envs(named_exports(export))
            .envs(variables(self.hold.number, self.need.tasks));
        command
            .env("SLURM_PROCID", rank.to_string())
            .env("SLURM_LOCALID", rank.to_string());
        let cpus = text(self.matches, "cpus-per-task")
            .map(str::to_owned)
            .or_else(|| variable("SRUN_CPUS_PER_TASK"));
        command.envs(cpus.map(|cpus| ("SLURM_CPUS_PER_TASK", cpus)));
        command.envs(variable("SLURMD_NODENAME").map(|node| ("SLURM_STEP_NODELIST", node)));
        self.set_gpus(&mut command, rank);

        if is_mpi {
            let job = variable("SLURM_JOB_ID").unwrap_or_default();
            command
                .args([
                    "-n",
                    &self.need.tasks.to_string(),
                    "/bin/sh",
                    "-c",
                    RANK,
                    &job,
                ])
                .arg(program);
            command
                .envs(MPI_VARIABLES)
                .env_remove("SLURM_JOB_ID")
                .env_remove("SLURM_JOBID")
                .env_remove("SLURM_NODELIST");
        }

        if is_given(self.matches, "chdir") {
            command.current_dir(self.directory());
        }
        command.args(&words[1..]);
        command
    }

    /// A step that asks for no GPUs sees all of its job, except with `--gres=none`.
    fn set_gpus(&self, command: &mut Command, rank: u32) {
        if self.job.gpus.is_empty() {
            return;
        }
        if self.need.gpus == 0
            && text(self.matches, "gres").is_some_and(|it| it.eq_ignore_ascii_case("none"))
        {
            command
                .env("CUDA_VISIBLE_DEVICES", "")
                .env_remove("SLURM_GPUS_ON_NODE");
            return;
        }

        let of_step = if self.need.gpus == 0 {
            &self.job.gpus
        } else {
            &self.hold.gpus
        };
        let of_task = match self.need.gpus_per_task {
            Some(each) => &of_step[(rank * each) as usize..][..each as usize],
            None => of_step,
        };

        let of_job = variable("SLURM_JOB_GPUS").unwrap_or_default();
        let named = self.job.gpus.iter().zip(of_job.split(','));
        let indexes: Vec<&str> = named
            .filter_map(|(name, index)| of_task.contains(name).then_some(index))
            .collect();
        command
            .env("CUDA_VISIBLE_DEVICES", of_task.join(","))
            .env("SLURM_STEP_GPUS", indexes.join(","))
            .env("SLURM_GPUS_ON_NODE", of_step.len().to_string());
    }

    fn path(&self, pattern: &str, rank: u32) -> Result<PathBuf, Failure> {
        let id = variable("SLURM_JOB_ID").unwrap_or_default();
        let step = self.hold.number;
        let path = pattern::expand(pattern, |letter, width| {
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
                'n' => padded("0"),
                'N' => variable("SLURMD_NODENAME")?,
                'u' => user_name(),
                'x' => variable("SLURM_JOB_NAME")?,
                _ => return None,
            })
        })?;
        Ok(self.directory().join(path))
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
