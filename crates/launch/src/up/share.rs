//! The part of a machine that its worker offers: `zg up --cpus --mem --gpus`.
//!
//! The worker's settings hold the share. The record on this computer keeps a copy, for a worker
//! that has to be replaced.

use std::fs;

use client::quantity::size_text;
use client::report::Failure;
use node::directory::ProcessDir;
use node::identity::start_counter;
use serde::{Deserialize, Serialize};

/// The file in a worker's directory that holds its start counter at the last change of its share.
const SHARE_CHANGED: &str = "SHARE_CHANGED";

/// The worker's settings of the same names. `None` offers all that the machine has.
#[derive(Serialize, Deserialize, Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Share {
    slots: Option<u32>,
    memory: Option<u64>,
    gpu_count: Option<u32>,
}

/// The value of `--cpus`, `--mem` or `--gpus`.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Amount<T> {
    All,
    Only(T),
}

/// The options of one `zg up`. An option that was not given changes nothing.
#[derive(Serialize, Deserialize, Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ShareChange {
    pub cpus: Option<Amount<u32>>,
    /// Memory in bytes.
    pub memory: Option<Amount<u64>>,
    pub gpus: Option<Amount<u32>>,
}

impl<T> Amount<T> {
    fn limit(self) -> Option<T> {
        match self {
            Self::All => None,
            Self::Only(amount) => Some(amount),
        }
    }
}

impl ShareChange {
    pub(super) fn apply(self, old: Share) -> Share {
        Share {
            slots: self.cpus.map_or(old.slots, Amount::limit),
            memory: self.memory.map_or(old.memory, Amount::limit),
            gpu_count: self.gpus.map_or(old.gpu_count, Amount::limit),
        }
    }

    /// Fails if the CPUs or the memory are more than this machine has. The GPUs are a maximum.
    pub(super) fn check(self) -> Result<(), Failure> {
        let too_much = |option: String, total: String| {
            Err(Failure::usage(format!(
                "{option} is more than the {total} that it has"
            )))
        };

        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        if let Some(Amount::Only(wanted)) = self.cpus
            && wanted as usize > cpus
        {
            return too_much(format!("--cpus {wanted}"), cpus.to_string());
        }

        let system = rustix::system::sysinfo();
        let memory = system.totalram * u64::from(system.mem_unit);
        if let Some(Amount::Only(wanted)) = self.memory
            && wanted > memory
        {
            return too_much(format!("--mem {}", size_text(wanted)), size_text(memory));
        }
        Ok(())
    }
}

impl Share {
    /// Reads the share of the worker in `dir`. Returns `None` if there is no worker.
    pub(super) fn read(dir: &ProcessDir) -> Option<Self> {
        node::settings::load(dir.settings()).ok()
    }

    /// Changes the settings of the worker in `dir`, which reads them at its next start.
    pub(super) fn write(self, dir: &ProcessDir) -> Result<(), Failure> {
        dir.set_setting("slots", self.slots)?;
        dir.set_setting("memory", self.memory)?;
        dir.set_setting("gpu_count", self.gpu_count)?;

        if let Some(counter) = start_counter(&dir.0) {
            dir.write(SHARE_CHANGED, &counter.to_string())?;
        }
        Ok(())
    }

    /// True if the worker in `dir` has not started since its share was changed.
    pub(super) fn is_pending(dir: &ProcessDir) -> bool {
        let changed_at = fs::read_to_string(dir.0.join(SHARE_CHANGED));
        changed_at.is_ok_and(|counter| counter.parse().ok() == start_counter(&dir.0))
    }
}

#[cfg(test)]
mod tests {
    use node::NodeIdentity;
    use node::directory::SETTINGS;

    use super::*;

    #[test]
    fn a_change_keeps_what_it_does_not_name_and_is_pending_until_the_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let dir = ProcessDir(directory.path().to_owned());
        drop(NodeIdentity::open(&dir.0, None).unwrap());
        dir.write(SETTINGS, "name = 'h2'\nslots = 4\nmemory = 1000\n")
            .unwrap();
        assert!(!Share::is_pending(&dir));

        let change = ShareChange {
            cpus: None,
            memory: Some(Amount::All),
            gpus: Some(Amount::Only(0)),
        };
        let share = change.apply(Share::read(&dir).unwrap());
        share.write(&dir).unwrap();
        assert_eq!(
            fs::read_to_string(dir.settings()).unwrap(),
            "gpu_count = 0\nname = 'h2'\nslots = 4\n"
        );
        assert!(Share::is_pending(&dir));

        drop(NodeIdentity::open(&dir.0, None).unwrap());
        assert!(!Share::is_pending(&dir));
    }
}
