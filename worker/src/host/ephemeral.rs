//! An ephemeral worker, which runs in an allocation of another system: its size, end time, name and
//! directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use node::Clock;
use node::clock::parse_end;
use node::directory::{ProcessDir, host_name};
use node::remove::remove_tree;
use sandbox::own_memory_limit;
use wire::{NodeId, WallTime};

use super::machine_memory;
use crate::{Config, ShellError};

const MIB: u64 = 1 << 20;
const SQUEUE_TIMEOUT: Duration = Duration::from_secs(20);
const DIR_PREFIX: &str = "zg-ephemeral-";
/// A file that is locked while the directory's ephemeral worker is running.
const LOCK: &str = "running";

/// Returns how long an ephemeral worker runs in an allocation that ends after `left`. The rest of
/// the time is reserved for returning its chunks.
pub fn working_time(left: Duration) -> Duration {
    left - (left / 10).min(Duration::from_secs(60))
}

/// The batch job that this process runs in, as described by its environment variables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BatchJob {
    id: String,
    is_slurm: bool,
    cpus: Option<u32>,
    /// The job's memory, in bytes.
    memory: Option<u64>,
    has_gpus: bool,
    ends_at: Option<WallTime>,
}

/// Why the end of a batch job cannot be found out.
#[derive(Debug, thiserror::Error)]
enum UnknownEnd {
    #[error("PBS_WALLTIME is not a number of seconds")]
    Walltime,
    #[error("squeue does not answer")]
    NoAnswer,
    #[error("cannot run squeue: {0}")]
    NotRun(io::Error),
    #[error("squeue printed '{printed}': {errors}")]
    Output { printed: String, errors: String },
}

impl BatchJob {
    pub(crate) fn of_environment() -> Option<Self> {
        Self::of(|name| std::env::var(name).ok(), Clock.wall())
    }

    fn of(variable: impl Fn(&str) -> Option<String>, now: WallTime) -> Option<Self> {
        // Slurm writes 0 for "all memory".
        let number = |name: &str| {
            variable(name)?
                .parse::<u64>()
                .ok()
                .filter(|number| *number > 0)
        };
        let cpus_of = |names: &[&str]| {
            names
                .iter()
                .find_map(|name| u32::try_from(number(name)?).ok())
        };
        let has_gpus = variable("CUDA_VISIBLE_DEVICES").is_some();
        let after = |start: WallTime, seconds: u64| {
            WallTime(start.0.saturating_add(seconds.saturating_mul(1_000_000)))
        };

        let Some(id) = variable("SLURM_JOB_ID") else {
            let id = variable("PBS_JOBID")?.split('.').next()?.to_owned();
            let cpus = cpus_of(&["NCPUS", "PBS_NUM_PPN"]);
            let ends_at = number("PBS_WALLTIME").map(|it| after(now, it));
            return Some(Self {
                id,
                is_slurm: false,
                cpus,
                memory: None,
                has_gpus,
                ends_at,
            });
        };

        // The batch script has the job's whole share of its node. An srun task shares it with the
        // other tasks of its step.
        let on_node = cpus_of(&["SLURM_CPUS_ON_NODE"]);
        let is_one_of_several = number("SLURM_STEP_NUM_TASKS") > number("SLURM_STEP_NUM_NODES");
        let cpus = if is_one_of_several {
            cpus_of(&["SLURM_CPUS_PER_TASK"]).or(Some(1))
        } else {
            on_node
        };

        let part = |mib: u64| {
            mib.saturating_mul(cpus.unwrap_or(1).into()) / u64::from(on_node.or(cpus).unwrap_or(1))
        };
        let per_cpu = || Some(number("SLURM_MEM_PER_CPU")?.saturating_mul(cpus?.into()));
        let memory = number("SLURM_MEM_PER_NODE")
            .map(part)
            .or_else(per_cpu)
            .map(|mib| mib.saturating_mul(MIB));

        let ends_at = number("SLURM_JOB_END_TIME").map(|seconds| after(WallTime(0), seconds));
        Some(Self {
            id,
            is_slurm: true,
            cpus,
            memory,
            has_gpus,
            ends_at,
        })
    }

    /// Time until the job ends. `Ok(None)` = it has no limit.
    fn time_left(&self, now: WallTime) -> Result<Option<Duration>, UnknownEnd> {
        if let Some(end) = self.ends_at {
            return Ok(Some(Duration::from_micros(end.0.saturating_sub(now.0))));
        }
        if !self.is_slurm {
            return Err(UnknownEnd::Walltime);
        }

        // Slurm before 23.02 has no environment variable for the end time.
        let mut squeue = Command::new("squeue");
        squeue
            .args(["--noheader", "--format=%L", "--jobs", &self.id])
            .stdin(Stdio::null());
        let (tx, rx) = node::channel::unbounded();
        std::thread::spawn(move || tx.send(squeue.output()));
        let output = rx
            .recv_timeout(SQUEUE_TIMEOUT)
            .map_err(|_| UnknownEnd::NoAnswer)?;
        let output = output.map_err(UnknownEnd::NotRun)?;

        let text = String::from_utf8_lossy(&output.stdout);
        match text.lines().next().unwrap_or_default().trim() {
            "UNLIMITED" | "NOT_SET" => Ok(None),
            left => parse_slurm_time(left)
                .map(Some)
                .ok_or_else(|| UnknownEnd::Output {
                    printed: left.to_owned(),
                    errors: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
                }),
        }
    }
}

/// Parses `[[DAYS-]HOURS:]MINUTES:SECONDS`.
fn parse_slurm_time(text: &str) -> Option<Duration> {
    let parts: Vec<u64> = text
        .split(['-', ':'])
        .map(|part| part.parse().ok())
        .collect::<Option<_>>()?;
    let seconds = parts
        .iter()
        .rev()
        .zip([1, 60, 3_600, 86_400])
        .map(|(count, unit)| count * unit)
        .sum();
    (2..=4)
        .contains(&parts.len())
        .then(|| Duration::from_secs(seconds))
}

/// Returns the name of an ephemeral worker: its host, followed by its batch job or a random suffix.
pub(crate) fn name(job: Option<&BatchJob>) -> String {
    let id = job.map_or_else(
        || NodeId::random().to_string()[..4].to_owned(),
        |job| job.id.replace(['[', ']'], "_"),
    );
    format!("{}-{id}", host_name())
}

/// Fills in the CPUs and memory of any worker, ephemeral or not. Explicit settings and options take
/// precedence.
pub(crate) fn fit_size(config: &mut Config, job: Option<&BatchJob>) {
    // Without a setting, the worker counts the CPUs that its affinity and its cgroups allow.
    if config.cpus.is_empty() {
        config.slots = config.slots.or(job.and_then(|job| job.cpus));
    }

    let limits = [
        job.and_then(|job| job.memory),
        own_memory_limit(),
        Some(machine_memory()),
    ];
    config.memory = config.memory.or(limits.into_iter().flatten().min());

    if job.is_some_and(|job| !job.has_gpus) {
        config.gpus.get_or_insert_default();
    }
}

/// Fills in the end time of an ephemeral worker. The settings or options may specify an earlier
/// one.
pub(crate) fn fit_end(config: &mut Config, job: Option<&BatchJob>) -> Result<(), ShellError> {
    let Some(job) = job else { return Ok(()) };

    let now = Clock.wall();
    let given = config
        .until
        .as_deref()
        .map(|until| parse_end(until, now))
        .transpose()?;
    match job.time_left(now) {
        Ok(Some(left)) => {
            let end = WallTime(now.0 + working_time(left).as_micros() as u64);
            config.until = Some(format!(
                "@{}",
                given.map_or(end, |given| given.min(end)).0 / 1_000_000
            ));
        }
        Err(why) if given.is_none() => {
            tracing::warn!(
                why = why.to_string(),
                "the end of the allocation is unknown: use --until"
            )
        }
        Ok(None) | Err(_) => {}
    }
    Ok(())
}

/// The temporary directory of an ephemeral worker. It is removed when this is dropped.
pub(crate) struct EphemeralDir {
    path: PathBuf,
    _lock: File,
}

impl EphemeralDir {
    /// Creates the directory below `parent`, or below `$TMPDIR`. Also removes the directories that
    /// killed ephemeral workers have left there.
    pub(crate) fn create(parent: Option<&Path>) -> Result<Self, ShellError> {
        let parent = parent.map_or_else(std::env::temp_dir, Path::to_owned);
        let create = || -> io::Result<Self> {
            fs::create_dir_all(&parent)?;
            remove_abandoned(&parent);
            let path = parent.canonicalize()?.join(format!(
                "{DIR_PREFIX}{}",
                &NodeId::random().to_string()[..8]
            ));
            fs::DirBuilder::new().mode(0o700).create(&path)?;

            // The file is renamed only once it is locked, so that no other worker considers this
            // directory abandoned.
            let fresh = path.join("new");
            let named = path.join(format!("{LOCK}-{}", host_name()));
            let lock = File::create(&fresh)?;
            match lock.lock() {
                Ok(()) => fs::rename(fresh, named)?,
                Err(error) => {
                    tracing::warn!(%error, "cannot lock the directory: it stays if this worker is killed")
                }
            }
            Ok(Self { path, _lock: lock })
        };

        create().map_err(|error| {
            format!(
                "cannot create a directory in {}: {error}; use --dir",
                parent.display()
            )
            .into()
        })
    }

    pub(crate) fn process_dir(&self) -> ProcessDir {
        ProcessDir(self.path.join("worker"))
    }
}

impl Drop for EphemeralDir {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&self.path) {
            tracing::warn!(dir = %self.path.display(), %error, "cannot remove the temporary directory");
        }
    }
}

/// Removes the directories of this user's ephemeral workers on this machine that are no longer
/// running. Other machines' directories are kept, because a shared file system may not show their
/// locks.
fn remove_abandoned(parent: &Path) {
    let user = rustix::process::geteuid().as_raw();
    let lock = format!("{LOCK}-{}", host_name());
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_own = entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(DIR_PREFIX.as_bytes())
            && entry
                .metadata()
                .is_ok_and(|found| found.is_dir() && found.uid() == user);
        let is_unlocked = |file: File| file.try_lock().is_ok();
        if is_own
            && File::options()
                .write(true)
                .open(entry.path().join(&lock))
                .is_ok_and(is_unlocked)
        {
            // Another worker may be removing the directory at the same time.
            let _ = remove_tree(&entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_job(variables: &str) -> Option<(Option<u32>, Option<u64>)> {
        let variable = |name: &str| {
            variables
                .split(' ')
                .find_map(|pair| Some(pair.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        };
        BatchJob::of(variable, WallTime(0))
            .map(|job| (job.cpus, job.memory.map(|bytes| bytes / MIB)))
    }

    #[test]
    fn the_size_comes_from_the_variables_of_the_batch_system() {
        let job = "SLURM_JOB_ID=7 SLURM_CPUS_ON_NODE=8";
        assert_eq!(size_of_job("HOME=/"), None);
        assert_eq!(
            size_of_job(&format!("{job} SLURM_MEM_PER_NODE=500")),
            Some((Some(8), Some(500)))
        );
        assert_eq!(
            size_of_job(&format!("{job} SLURM_MEM_PER_NODE=0")),
            Some((Some(8), None))
        );
        assert_eq!(
            size_of_job(&format!("{job} SLURM_MEM_PER_CPU=100")),
            Some((Some(8), Some(800)))
        );
        let task = "SLURM_STEP_NUM_TASKS=4 SLURM_STEP_NUM_NODES=1 SLURM_CPUS_PER_TASK=2 SLURM_MEM_PER_NODE=400";
        assert_eq!(
            size_of_job(&format!("{job} {task}")),
            Some((Some(2), Some(100)))
        );
        assert_eq!(
            size_of_job("PBS_JOBID=12.server NCPUS=4"),
            Some((Some(4), None))
        );
    }

    #[test]
    fn an_ephemeral_worker_stops_a_minute_or_a_tenth_before_its_end() {
        let working = |left| parse_slurm_time(left).map(|left| working_time(left).as_secs());
        assert_eq!(
            ["1:00", "10:00", "1-00:00:00", "INVALID", ""].map(working),
            [Some(54), Some(540), Some(86_340), None, None]
        );
    }

    #[test]
    fn only_the_directories_of_killed_ephemeral_workers_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let running = EphemeralDir::create(Some(parent.path())).unwrap();
        let killed = parent.path().join("zg-ephemeral-killed");
        fs::create_dir(&killed).unwrap();
        fs::write(killed.join(format!("{LOCK}-{}", host_name())), "").unwrap();
        drop(EphemeralDir::create(Some(parent.path())).unwrap());
        let left: Vec<PathBuf> = fs::read_dir(parent.path())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        assert_eq!(left, [running.path.as_path()]);
    }
}
