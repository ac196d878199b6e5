//! The GPUs and the memory that other programs on the machine occupy.

use std::collections::BTreeMap;

use wire::machine_use::MachineUse;
use worker::core::{Event, GpuSample, RunEnd};

use crate::scenario::{Scenario, a_worker, job};

const GIB: u64 = 1 << 30;

/// A worker that offers this many GPUs, and whose chunks need one each.
fn a_worker_with_gpus(count: u32) -> Scenario {
    let mut worker = a_worker()
        .with_one_load_balancer()
        .with(|settings| settings.offer.gpus = count)
        .build();
    worker.spec.requirements.gpus_milli = 1_000;
    worker
}

fn sample_gpus(worker: &mut Scenario, filled: &[bool]) {
    let sample = GpuSample {
        listed: filled.to_vec(),
        unlisted: Vec::new(),
    };
    worker.step(Event::GpusMeasured { sample });
}

/// Reports the available memory, and the memory that each chunk of job 1 uses.
fn measure_memory(worker: &mut Scenario, available: u64, used: &[u64]) {
    let mut resident = BTreeMap::new();
    for (chunk, bytes) in (0..).zip(used) {
        resident.insert(worker.runs[&(job(1), chunk)].1, *bytes);
    }

    let machine = MachineUse {
        cpus: 4,
        memory: 4 * GIB,
        memory_used: 4 * GIB - available,
        ..MachineUse::default()
    };
    worker.step(Event::MachineMeasured {
        machine,
        resident: &resident,
    });
}

#[test]
fn an_occupied_gpu_is_assigned_when_it_is_empty_again() {
    let mut worker = a_worker_with_gpus(2);
    sample_gpus(&mut worker, &[true, false]);
    worker.assign(1, job(1), 0, 2);
    assert_eq!(worker.started_gpus, [[1]]);

    sample_gpus(&mut worker, &[false, true]);
    assert_eq!(worker.started_gpus, [[1], [0]]);
}

#[test]
fn the_memory_of_a_chunk_that_has_just_ended_does_not_occupy_its_gpu() {
    let mut worker = a_worker_with_gpus(1);
    worker.assign(1, job(1), 0, 1);
    sample_gpus(&mut worker, &[true]);
    worker.ends(job(1), 0, RunEnd::Code(0));

    sample_gpus(&mut worker, &[true]);
    assert_eq!(worker.credit().capacity.free.gpus_milli, 1_000);

    sample_gpus(&mut worker, &[true]);
    assert_eq!(worker.credit().capacity.free.gpus_milli, 0);
}

#[test]
fn a_share_of_one_gpu_is_whichever_is_idle() {
    let mut worker = a_worker_with_gpus(1);
    sample_gpus(&mut worker, &[true, false, false]);
    worker.assign(1, job(1), 0, 2);
    sample_gpus(&mut worker, &[false, true, false]);
    assert_eq!(worker.started_gpus, [[1]]);
}

#[test]
fn memory_that_running_chunks_have_not_touched_is_not_available() {
    let mut worker = a_worker().slots(4).with_one_load_balancer().build();
    worker.spec.limits.memory = Some(GIB);
    measure_memory(&mut worker, 2 * GIB, &[]);
    worker.assign(1, job(1), 0, 3);
    measure_memory(&mut worker, 2 * GIB, &[0, 0]);
    assert_eq!(worker.worker.running_count(), 2);

    // The other program has freed memory, and the chunks have filled theirs.
    measure_memory(&mut worker, GIB, &[GIB, GIB]);
    assert_eq!(worker.worker.running_count(), 3);
}

#[test]
fn pages_that_the_processes_of_a_chunk_share_keep_no_other_chunk_from_starting() {
    let mut worker = a_worker().slots(4).with_one_load_balancer().build();
    worker.assign(1, job(1), 0, 1);
    measure_memory(&mut worker, 3 * GIB, &[9 * GIB]);

    worker.spec.limits.memory = Some(2 * GIB);
    worker.assign(2, job(2), 0, 2);
    assert_eq!(worker.worker.running_count(), 2);
}

#[test]
fn a_chunk_without_a_memory_limit_starts_on_a_full_machine() {
    let mut worker = a_worker().with_one_load_balancer().build();
    measure_memory(&mut worker, 0, &[]);
    worker.assign(1, job(1), 0, 1);
    assert_eq!(worker.worker.running_count(), 1);
}
