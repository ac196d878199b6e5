//! Checks that the chunks that a worker runs or is assigned never exceed its resources.

use std::collections::BTreeMap;

use wire::resources::WHOLE;
use wire::{Instant, Resources};

use crate::machine::Machine;
use crate::shell::WorkerShell;

/// Checks the programs that run on a worker.
pub fn check_runs(shell: &WorkerShell, machine: &Machine) {
    let name = &machine.name;
    let mut sum = Resources::default();
    let mut devices = BTreeMap::new();
    for run in shell.uses.values() {
        sum.add(&run.resources, 1);
        assert_eq!(
            run.devices.len() as u64,
            run.resources.gpus_milli.div_ceil(WHOLE),
            "{name} gives other GPUs"
        );
        for device in &run.devices {
            let (account, used) = devices.entry(*device).or_insert((run.account, 0));
            *used += run.resources.gpus_milli.min(WHOLE);
            assert_eq!(
                *account, run.account,
                "GPU {device} of {name} serves two accounts"
            );
            assert!(
                *used <= WHOLE && *device < machine.hardware.offer.gpus,
                "GPU {device} of {name} is overcommitted"
            );
        }
    }
    assert!(
        machine.hardware.kind().total.covers(&sum),
        "{name} is overcommitted: it runs {sum:?}"
    );
}

/// Checks that all chunks on a worker can run at once, except the prefetched and the preemptible
/// ones.
pub fn check_assigned(shell: &WorkerShell, machine: &Machine, now: Instant) {
    let mut sum = Resources::default();
    for job in &shell.core.credit(now).jobs {
        if !shell.is_preemptible(job.job) {
            sum.add(&job.held, 1);
        }
    }

    assert!(
        machine.hardware.kind().total.covers(&sum),
        "{} is overcommitted: it was sent {sum:?}",
        machine.name
    );
}
