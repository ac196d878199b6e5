//! Finds out whether process ids have wrapped around.
//!
//! Tools that signal many processes, such as `pkill` and systemd with cgroup v1, go by rising ids.
//! They reach a parent before its children only until the ids wrap around.

use procfs::{Current, CurrentSI, KernelStats, LoadAverage, ProcResult};

/// The moment at which a process was started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PidMark {
    pid: u32,
    /// Number of processes and threads that the machine had created.
    forks: u64,
}

impl PidMark {
    /// Marks a process that was just started. Returns `None` if `/proc` lacks the counter.
    pub(crate) fn new(pid: u32) -> Option<Self> {
        let forks = KernelStats::current().ok()?.processes;
        Some(Self { pid, forks })
    }

    /// True if all processes that were created since have higher ids.
    pub(crate) fn precedes_all(self) -> bool {
        self.compare().unwrap_or(false)
    }

    fn compare(self) -> ProcResult<bool> {
        let latest = LoadAverage::current()?.latest_pid;
        let forks = KernelStats::current()?.processes;
        let pid_max = procfs::sys::kernel::pid_max()?.unsigned_abs();

        // After a whole round, the latest id is higher again. A round skips the ids in use.
        Ok(self.pid <= latest && forks.wrapping_sub(self.forks) < u64::from(pid_max / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_id_or_a_whole_round_of_ids_ends_the_order() {
        let first = PidMark::new(1).unwrap();
        assert!(first.precedes_all());

        let pid = u32::MAX;
        assert!(!PidMark { pid, ..first }.precedes_all());

        let forks = first.forks.wrapping_sub(1 << 22);
        assert!(!PidMark { forks, ..first }.precedes_all());
    }
}
