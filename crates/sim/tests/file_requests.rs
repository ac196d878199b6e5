//! Chunks that wait for an upload of a workspace file do not use up a retry, and all chunks get the
//! same uploads.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::world::MASTER;
use wire::{ChunkState, Duration, Kind};

const SECOND: Duration = Duration::from_secs(1);

/// Plans a job in which every second chunk needs an upload, starting with the first.
fn asking(chunk_count: u32) -> JobPlan {
    let behaviour = Behaviour {
        uploads_max: 1,
        ..Behaviour::default()
    };
    JobPlan::new(chunk_count, behaviour)
}

#[test]
fn a_chunk_is_held_until_its_upload_exists_and_the_others_continue() {
    let mut cluster = Scenario::with_workers(2);
    let client = cluster.world.client(1);
    let filter = cluster.lose(client, MASTER, Kind::ExtendWorkspace);
    let job = cluster.submit(asking(4));

    cluster.run(20 * SECOND);
    for chunk in 0..4 {
        let expected = (chunk % 2 == 1).then_some(ChunkState::Finished);
        assert_eq!(cluster.ended(job, chunk), expected, "chunk {chunk}");
        assert_eq!(cluster.runs(job, chunk).len(), 1, "chunk {chunk}");
    }

    cluster.release(filter);
    cluster.until_ended(job);
    assert!((0..4).all(|chunk| cluster.ended(job, chunk) == Some(ChunkState::Finished)));
    cluster.settle();
}

#[test]
fn a_held_chunk_stays_held_when_the_load_balancer_and_the_master_restart() {
    let mut cluster = Scenario::with_workers(1);
    let client = cluster.world.client(1);
    let filter = cluster.lose(client, MASTER, Kind::ExtendWorkspace);
    let job = cluster.submit(asking(1));
    cluster.run(5 * SECOND);

    for host in [sim::world::LOAD_BALANCER, MASTER] {
        cluster.crash(host);
        cluster.restart(host);
        cluster.run(20 * SECOND);
    }
    assert_eq!(cluster.runs(job, 0).len(), 1);

    cluster.release(filter);
    cluster.until_ended(job);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
    cluster.settle();
}
