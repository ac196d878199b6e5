//! Long runs are counted while they run, exactly once, whichever node fails.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::world::MASTER;
use wire::{Duration, JobId};

const MINUTE: Duration = Duration::from_secs(60);

fn held(cluster: &Scenario, job: JobId) -> Duration {
    Duration::from_micros(cluster.master().core.state().jobs[&job].used.cpus_held_us)
}

#[test]
fn a_lost_run_is_counted_up_to_its_last_minute_and_a_restart_of_the_master_adds_nothing() {
    let mut cluster = Scenario::with_workers(1);
    let worker = cluster.world.worker(1);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(4 * MINUTE)));
    cluster.until_started(job, 0, 1);
    cluster.run(3 * MINUTE);
    cluster.crash(worker);
    let lost = held(&cluster, job);
    assert!((2 * MINUTE..=3 * MINUTE).contains(&lost), "{lost:?}");
    cluster.restart(worker);
    cluster.until_started(job, 0, 2);
    cluster.run(2 * MINUTE);
    cluster.crash(MASTER);
    cluster.restart(MASTER);
    cluster.run(2 * MINUTE);
    cluster.until_ended(job);
    assert_eq!(held(&cluster, job), lost + 4 * MINUTE);
}

#[test]
fn a_canceled_run_is_counted_until_it_has_stopped() {
    let mut cluster = Scenario::with_workers(1);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(4 * MINUTE)));
    cluster.until_started(job, 0, 1);
    cluster.run(MINUTE + MINUTE / 4);
    cluster.cancel(job);
    cluster.settle();
    let run = cluster.runs(job, 0)[0];
    assert_eq!(
        held(&cluster, job),
        run.ended.expect("it was stopped").0.since(run.started_at)
    );
}

/// Checks that a run is counted in full although the master's clock jumps during it.
fn assert_counted_despite_a_jump(by_us: i64) {
    let mut cluster = Scenario::with_workers(1);
    let duration = Duration::from_secs(3);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(duration)));
    cluster.until_started(job, 0, 1);

    cluster.world.change(FaultStep::WallJump {
        host: MASTER,
        by_us,
    });
    cluster.settle();
    assert_eq!(held(&cluster, job), duration, "the run was miscounted");
}

#[test]
fn a_clock_that_is_set_back_by_an_hour_shortens_no_run() {
    assert_counted_despite_a_jump(-3_600_000_000);
}

#[test]
fn a_clock_that_is_set_back_by_half_a_second_shortens_no_run() {
    assert_counted_despite_a_jump(-500_000);
}
