//! Shares the CPUs and GPUs of a job among its steps.
//!
//! Each is a file in the chunk's scratch directory, and a step holds it as a lock. So it is free
//! again however `srun` ends, and no process has to keep the books.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

/// How long a step pauses before it tries again.
const PAUSE: Duration = Duration::from_millis(100);

pub struct JobAllocation {
    directory: PathBuf,
    pub cpus: u32,
    /// The names of the job's GPUs.
    pub gpus: Vec<String>,
}

/// What a step holds until this is dropped.
pub struct StepHold {
    /// The steps of a job count from 0.
    pub number: u64,
    pub gpus: Vec<String>,
    _locks: Vec<File>,
}

impl JobAllocation {
    /// The allocation of the job that this process belongs to.
    pub fn of_this_job() -> Self {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let scratch =
            std::env::var_os("ZG_SCRATCH_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
        let gpus = variable("CUDA_VISIBLE_DEVICES");
        let held = variable("ZG_CPUS")
            .parse::<f64>()
            .map_or(1, |cpus| cpus.ceil() as u32);

        Self {
            directory: scratch.join(".srun"),
            cpus: variable("SLURM_CPUS_ON_NODE")
                .parse()
                .unwrap_or(held)
                .min(held),
            gpus: gpus
                .split(',')
                .filter(|gpu| !gpu.is_empty())
                .map(str::to_owned)
                .collect(),
        }
    }

    /// Waits until these amounts are free. The job must have them.
    pub fn hold(&self, cpus: u32, gpus: u32) -> io::Result<StepHold> {
        std::fs::create_dir_all(&self.directory)?;
        let all_cpus: Vec<String> = (0..self.cpus).map(|cpu| format!("cpu{cpu}")).collect();
        loop {
            // One step at a time takes all that it needs or nothing, so two never wait for each
            // other.
            let mut steps = self.open("steps")?;
            steps.lock()?;
            if let Some((_, mut locks)) = self.take(&all_cpus, cpus)?
                && let Some((gpus, gpu_locks)) = self.take(&self.gpus, gpus)?
            {
                let number = steps.metadata()?.len();
                steps.write_all(b".")?;
                locks.extend(gpu_locks);
                return Ok(StepHold {
                    number,
                    gpus,
                    _locks: locks,
                });
            }
            drop(steps);
            std::thread::sleep(PAUSE);
        }
    }

    /// Locks `count` of the things with these names, and returns their names. `None` if too few are
    /// free.
    fn take(&self, names: &[String], count: u32) -> io::Result<Option<(Vec<String>, Vec<File>)>> {
        let mut taken = Vec::new();
        let mut locks = Vec::new();
        for name in names {
            if locks.len() == count as usize {
                break;
            }
            let file = self.open(&name.replace('/', "-"))?;
            match file.try_lock() {
                Ok(()) => {
                    taken.push(name.clone());
                    locks.push(file);
                }
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Ok((locks.len() == count as usize).then_some((taken, locks)))
    }

    fn open(&self, name: &str) -> io::Result<File> {
        File::options()
            .append(true)
            .create(true)
            .open(self.directory.join(name))
    }
}
