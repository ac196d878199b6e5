//! Randomizes the process ids in a sandbox.
//!
//! Each sandbox numbers its processes independently, and programs use their ids as seeds or to name
//! temporary files in shared directories.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use rustix::rand::{GetRandomFlags, getrandom};

/// Process ids below this are not used again after the ids have wrapped around.
const PID_MIN: u32 = 300;

/// The counter from which the kernel takes the process ids of this namespace.
#[derive(Debug)]
pub(super) struct PidCounter {
    /// The file that sets the last process id.
    last: File,
    /// The number of process ids.
    count: u32,
}

impl PidCounter {
    /// Returns `None` if the kernel has no such file.
    pub(super) fn open() -> Option<Self> {
        let count = fs::read_to_string("/proc/sys/kernel/pid_max").ok()?;
        let count = count.trim().parse().ok()?;
        let last = File::options()
            .write(true)
            .open("/proc/sys/kernel/ns_last_pid")
            .ok()?;
        (count > PID_MIN).then_some(Self { last, count })
    }

    /// Randomizes the next process id.
    pub(super) fn shuffle(&self) {
        let mut random = [0; 4];
        if getrandom(&mut random, GetRandomFlags::empty()).is_ok() {
            let pid = PID_MIN + u32::from_ne_bytes(random) % (self.count - PID_MIN);
            let _ = self.last.write_at(pid.to_string().as_bytes(), 0);
        }
    }
}
