//! How the system that has started this worker stops it.
//!
//! A program may react to SIGTERM by exiting with code 0. If it is signaled before any process of
//! the worker, its half result looks like a whole one. See
//! `doc/internals/decisions/0033-real-work.md`.

/// Slurm, PBS, LSF, Grid Engine, HTCondor and Ziggurat set one of these in their jobs.
const BATCH_VARIABLES: [&str; 6] = [
    SLURM_VARIABLE,
    "PBS_JOBID",
    "LSB_JOBID",
    "SGE_TASK_ID",
    "_CONDOR_SLOT",
    "ZG_JOB_ID",
];
const SLURM_VARIABLE: &str = "SLURM_JOB_ID";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Launcher {
    /// A stop signals only the worker.
    SignalsWorker,
    /// A stop signals all processes, but a slot process gets SIGTERM or SIGCONT before its programs
    /// get SIGTERM, unless process ids have wrapped around.
    SignalsSlotFirst,
    Unknown,
}

impl Launcher {
    pub(crate) fn detect() -> Self {
        Self::of(|name| std::env::var(name).ok())
    }

    fn of(variable: impl Fn(&str) -> Option<String>) -> Self {
        // A batch job may have inherited `ZG_KILL_MODE` from an allocator.
        let batch = BATCH_VARIABLES
            .into_iter()
            .filter(|name| variable(name).is_some());
        match (
            &batch.collect::<Vec<_>>()[..],
            variable("ZG_KILL_MODE").as_deref(),
        ) {
            ([], Some("mixed")) => Self::SignalsWorker,
            ([], Some("detached")) | ([SLURM_VARIABLE], _) => Self::SignalsSlotFirst,
            _ => Self::Unknown,
        }
    }
}

pub(crate) fn is_in_batch_job() -> bool {
    BATCH_VARIABLES
        .iter()
        .any(|name| std::env::var_os(name).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(variables: &[(&str, &str)], expected: Launcher) {
        let variable = |wanted: &str| {
            let found = variables.iter().find(|(name, _)| *name == wanted);
            found.map(|(_, value)| value.to_string())
        };
        assert_eq!(Launcher::of(variable), expected, "{variables:?}");
    }

    #[test]
    fn a_batch_system_overrides_what_the_worker_was_promised() {
        let mixed = ("ZG_KILL_MODE", "mixed");
        let detached = ("ZG_KILL_MODE", "detached");
        let slurm = ("SLURM_JOB_ID", "1");

        check(&[], Launcher::Unknown);
        check(&[mixed], Launcher::SignalsWorker);
        check(&[detached], Launcher::SignalsSlotFirst);
        check(&[mixed, slurm], Launcher::SignalsSlotFirst);
        check(&[detached, ("PBS_JOBID", "1")], Launcher::Unknown);
        check(&[slurm, ("ZG_JOB_ID", "1")], Launcher::Unknown);
    }
}
