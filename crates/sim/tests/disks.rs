//! Full disks and interrupted writes.

use master::core::Ticket;
use sim::client::JobPlan;
use sim::context::DiskPace;
use sim::disk::{MasterDisk, Write};
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::world::MASTER;
use wire::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_snapshot_that_does_not_fit_on_the_disk_blocks_no_requests() {
    let mut cluster = Scenario::with_workers(1);
    // A slow disk, so that the snapshot is still pending when the disk fills up.
    cluster.world.change(FaultStep::DiskPace {
        host: MASTER,
        pace: DiskPace::SLOW,
    });
    while !cluster.master().disk.is_snapshot_next() {
        cluster.submit(JobPlan::new(1, Behaviour::lasting(600 * SECOND)));
    }
    cluster.world.change(FaultStep::DiskFull {
        host: MASTER,
        is_full: true,
    });
    cluster.run(SECOND);
    assert!(cluster.master().disk.is_snapshot_next());
    cluster.world.change(FaultStep::DiskFull {
        host: MASTER,
        is_full: false,
    });
    cluster.submit(JobPlan::new(1, Behaviour::default()));
}

#[test]
fn a_write_interrupted_by_a_crash_is_dropped() {
    let mut cluster = Scenario::with_three_masters(1);
    let follower = cluster.followers()[0];
    let is_torn = |cluster: &Scenario| {
        cluster
            .world
            .machine(follower)
            .master_disk()
            .is_some_and(MasterDisk::is_torn)
    };
    // A crash may leave no record of the write at all, so several may be needed.
    while !is_torn(&cluster) {
        cluster.restart(follower);
        cluster
            .world
            .change(FaultStep::CrashOnWrite { host: follower });
        cluster.submit(JobPlan::new(1, Behaviour::default()));
        cluster.until("the master has crashed", |cluster| {
            !cluster.world.machine(follower).is_up()
        });
    }
    cluster.restart(follower);
    assert!(!is_torn(&cluster));
    cluster.settle();
}

#[test]
fn a_disk_keeps_the_newer_snapshot_if_an_older_one_is_written_later() {
    let mut disk = MasterDisk::default();
    for index in [9, 5] {
        let snapshot = Write::Snapshot {
            ticket: Ticket(index),
            index,
            bytes: vec![index as u8],
        };
        disk.write(snapshot, Instant(0), SECOND);
        disk.perform();
    }

    assert_eq!(disk.recover().snapshot, Some(vec![9]));
}
