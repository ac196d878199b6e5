//! Files are stored, used, deleted and stored again while machines crash, jobs are removed and
//! clients ask for space. No file is deleted while it is needed, and at the end the disks contain
//! exactly the files in the log.

use sim::client::{ClientLoad, JobPlan};
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::seed::{CheckLevel, run_as};
use sim::shell::GRACE_PERIOD;
use wire::Duration;

/// Covers the time from a save to the end of its chunk, and from the end of a grace period to the
/// deletion.
const SLACK: Duration = Duration::from_secs(5);
/// Number of acknowledged requests in all seeds together.
const REQUESTS: u64 = 10_000;

#[test]
#[ignore = "ci"]
fn only_unused_files_are_deleted() {
    let workload = ClientLoad {
        pause_min: Duration::from_millis(5),
        pause_max: Duration::from_millis(40),
        is_about_files: true,
        long_per_cent: 5,
    };
    let (mut requests, mut seed) = (0, 0);
    while requests < REQUESTS {
        seed += 1;
        let report =
            run_as(seed, CheckLevel::Quick, workload).unwrap_or_else(|failure| panic!("{failure}"));
        requests += report.acknowledged;
    }
    println!("{requests} requests in {seed} seeds");
}

/// Seed 1798532000055 failed at 1561a92, because its last job ended so late that its saved outputs
/// were still in their grace period when the simulator timed out.
#[test]
fn the_saved_outputs_of_a_slow_job_are_deleted_when_their_grace_periods_end() {
    let mut cluster = Scenario::with_workers(1);
    // A worker saves the output of a program after 30 s, and the result supersedes that file.
    let behaviour = Behaviour {
        output_per_mille: 1000,
        ..Behaviour::lasting(Duration::from_secs(32))
    };
    let mut plan = JobPlan::new(6, behaviour);
    plan.spec.array.running_max = Some(1);
    let job = cluster.submit(plan);

    cluster.settle();

    let (ended_at, _) = cluster.runs(job, 5)[0].ended.expect("it has ended");
    let cleanup = cluster.world.now.since(ended_at);
    assert!(
        GRACE_PERIOD - SLACK < cleanup && cleanup < 2 * GRACE_PERIOD + SLACK,
        "{cleanup:?}"
    );
}
