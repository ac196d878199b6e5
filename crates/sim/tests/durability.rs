//! Masters acknowledge nothing before it is on enough disks.

use master::core::raft_id;
use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use wire::Duration;

/// The time of a write to a slow disk. Shorter than an election timeout.
const WRITE_TIME: Duration = Duration::from_millis(100);

/// Submits a job, and checks that its acknowledgement waits for a slow disk.
fn assert_waits_for_a_write(cluster: &mut Scenario) {
    let leader = cluster.leader().expect("a master leads");
    cluster.send_job(leader, JobPlan::new(1, Behaviour::default()));
    cluster.run(WRITE_TIME);
    assert_eq!(cluster.acknowledged(), 0);

    cluster.settle();
    assert_eq!(cluster.acknowledged(), 1);
}

#[test]
fn a_job_waits_for_the_disk_of_a_follower() {
    let mut cluster = Scenario::with_three_masters(1);
    for follower in cluster.followers() {
        cluster.slow_disk(follower, WRITE_TIME);
    }

    assert_waits_for_a_write(&mut cluster);
}

#[test]
fn a_job_waits_for_the_leaders_disk_if_a_follower_is_down() {
    let mut cluster = Scenario::with_three_masters(1);
    let leader = cluster.leader().expect("a master leads");
    cluster.crash(cluster.followers()[0]);
    cluster.slow_disk(leader, WRITE_TIME);

    assert_waits_for_a_write(&mut cluster);
}

#[test]
fn a_cancel_waits_for_a_majority() {
    let mut cluster = Scenario::with_three_masters(1);
    let leader = cluster.leader().expect("a master leads");
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(Duration::from_secs(60))));
    cluster.run(Duration::from_secs(1));

    cluster.cut_from_masters(leader);
    cluster.client("cancel", |client, context| client.cancel(job, context));
    cluster.run(WRITE_TIME);
    assert_eq!(cluster.acknowledged(), 1, "only the job is acknowledged");

    cluster.settle();
    assert_eq!(cluster.acknowledged(), 2);
}

#[test]
fn a_vote_survives_a_crash_of_the_voter() {
    let mut cluster = Scenario::with_three_masters(1);
    let leader = cluster.leader().expect("a master leads");
    let voters = cluster.followers();
    for voter in &voters {
        cluster.slow_disk(*voter, WRITE_TIME);
    }

    cluster.crash(leader);
    cluster.until("another master leads", |it| it.leader().is_some());
    let elected = cluster.leader().expect("a master leads");

    let vote = raft_id(cluster.world.machine(elected).node);
    for voter in voters {
        cluster.crash(voter);
        assert_eq!(cluster.master_disk(voter).durable.hard_state.vote, vote);
    }
    cluster.settle();
}
