//! Chunks avoid the GPUs and the memory that other people's programs occupy.

use sim::hardware::{GIB, Hardware, Neighbour};
use sim::scenario::Scenario;
use wire::explanation::{Obstacle, OccupiedWorker};
use wire::{Instant, JobId};

use crate::plans::*;

const NEIGHBOUR_ENDS_AT: Instant = Instant(30_000_000);

/// A machine with 4 CPUs, 2 GPUs and 64 GiB, of which another program occupies these amounts.
fn shared_machine(gpus: u32, memory: u64) -> Hardware {
    let neighbour = Neighbour {
        gpus,
        memory,
        ends_at: NEIGHBOUR_ENDS_AT,
    };
    Hardware {
        neighbour: Some(neighbour),
        ..gpu_machine(4, 2)
    }
}

/// A worker measures its machine at least once for each heartbeat.
#[track_caller]
fn assert_starts_after_the_neighbour(cluster: &mut Scenario, job: JobId) {
    cluster.until("the job starts", |it| runs(it, job).next().is_some());
    let at = runs(cluster, job)
        .next()
        .expect("it has started")
        .started_at;
    assert!((NEIGHBOUR_ENDS_AT..NEIGHBOUR_ENDS_AT + 2 * SECOND).contains(&at));
}

#[test]
fn a_job_waits_for_an_occupied_gpu_without_reserving_its_worker() {
    let mut cluster = Scenario::calm(vec![shared_machine(1, 0)]);
    let wide = cluster.submit(with_gpus(array(1, 4.0, 1.0), 2));
    let narrow = cluster.submit(with_gpus(array(2, 1.0, 5.0), 1));
    cluster.run(SECOND);
    assert_eq!(running(&cluster, narrow), 1);

    let explanation = cluster.load_balancer().core.explain(wide);
    let resource = "GPUs".into();
    assert_eq!(explanation.obstacle, Obstacle::Occupied { resource });
    let worker = OccupiedWorker {
        name: "w1".into(),
        gpus: Some(1),
        memory_left: None,
    };
    assert_eq!(explanation.occupied_workers, [worker]);

    assert_starts_after_the_neighbour(&mut cluster, wide);
}

#[test]
fn chunks_run_where_their_memory_is_available() {
    let mut cluster = Scenario::calm(vec![
        shared_machine(0, 50 * GIB),
        shared_machine(0, 20 * GIB),
    ]);
    let mut large = array(1, 4.0, 1.0);
    large.spec.limits.memory = Some(60 * GIB);
    let large = cluster.submit(large);
    let mut medium = array(8, 1.0, 10.0);
    medium.spec.limits.memory = Some(16 * GIB);
    let medium = cluster.submit(medium);
    cluster.run(5 * SECOND);
    assert_eq!(running(&cluster, medium), 2);

    let explanation = cluster.load_balancer().core.explain(large);
    let resource = "memory".into();
    assert_eq!(explanation.obstacle, Obstacle::Occupied { resource });
    let workers = explanation.occupied_workers.iter();
    let mut left: Vec<_> = workers.map(|worker| worker.memory_left).collect();
    left.sort();
    assert_eq!(left, [Some(14 * GIB), Some(44 * GIB)]);

    assert_starts_after_the_neighbour(&mut cluster, large);
}
