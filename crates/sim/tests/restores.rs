//! A restore keeps everything in its backup and never reuses a number, whichever nodes crash during
//! it.

use sim::client::JobPlan;
use sim::many;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::world::{LOAD_BALANCER, MASTER, STORAGE};
use wire::change::AccessChange;
use wire::{Duration, JobId, Role};

fn with_output(chunks: u32, duration: Duration) -> JobPlan {
    JobPlan::new(
        chunks,
        Behaviour {
            output_per_mille: 1_000,
            ..Behaviour::lasting(duration)
        },
    )
}

/// Creates a cluster that was just restored. Also returns a job that had ended before the backup, a
/// job that was running, and the number of the last job that the restore lost.
fn a_restored_cluster() -> (Scenario, [JobId; 2], u64) {
    let mut cluster = Scenario::with_three_masters(2);
    let ended = cluster.submit(with_output(5, Duration::from_millis(10)));
    cluster.until_ended(ended);
    let running = cluster.submit(with_output(12, Duration::from_millis(300)));
    cluster.until("some chunks have ended", |it| {
        it.ended(running, 2).is_some() && it.world.backup().is_some()
    });
    let backup = cluster
        .world
        .backup()
        .expect("the leader has applied everything");
    cluster.until_ended(running);
    let lost = cluster.submit(with_output(3, Duration::from_secs(3)));
    cluster.until_started(lost, 2, 1);
    let lost_number = cluster.world.checker.history.state.jobs[&lost].number;
    cluster.world.restore(&backup, MASTER);
    (cluster, [ended, running], lost_number)
}

fn have_all_followed(cluster: &Scenario) -> bool {
    let state = &cluster.world.checker.history.state;
    let mut nodes = cluster
        .world
        .machines
        .iter()
        .filter(|it| ![Role::Master, Role::Client].contains(&it.role));
    nodes.all(|it| {
        it.generation == state.generation() && it.is_up() && state.nodes[&it.node].boot == it.boot
    })
}

/// Runs until the master has written or applied, or a node has restarted.
fn run_one_step(cluster: &mut Scenario) {
    let progress = |cluster: &Scenario| {
        let nodes: Vec<_> = cluster
            .world
            .machines
            .iter()
            .map(|it| (it.boots, it.is_up(), it.generation))
            .collect();
        (cluster.index(), cluster.master().disk.is_writing(), nodes)
    };
    let before = progress(cluster);
    cluster.until("something happens", |cluster| progress(cluster) != before);
}

#[test]
#[ignore = "ci"]
fn a_restore_survives_a_crash_at_every_step_and_the_return_of_the_old_masters() {
    let (mut cluster, mut steps) = (a_restored_cluster().0, 0);
    while !have_all_followed(&cluster) {
        run_one_step(&mut cluster);
        steps += 1;
    }
    assert!(steps > 15, "{steps} steps");
    let victims = [MASTER, LOAD_BALANCER, STORAGE, cluster.world.worker(1)];
    let cases: Vec<_> = (0..=steps)
        .flat_map(|step| victims.map(|victim| (step, victim)))
        .collect();
    many::on_all_cpus(&cases, |(step, victim)| {
        let (mut cluster, [ended, running], lost_number) = a_restored_cluster();
        for _ in 0..*step {
            run_one_step(&mut cluster);
        }
        cluster.crash(*victim);
        cluster.run(Duration::from_millis(300));
        cluster.restart(*victim);
        cluster.until("all nodes follow the new generation", have_all_followed);
        // The former masters elect a leader, which knows none of the files that are stored from now
        // on.
        for master in cluster.world.masters() {
            cluster.restart(master);
        }
        let new = cluster.submit(with_output(4, Duration::from_millis(10)));
        assert!(cluster.world.checker.history.state.jobs[&new].number > lost_number);
        cluster.set_up(vec![AccessChange::ResumeDeletion]);
        // This also compares all chunk records with the records at the time of the backup, and the
        // files with the log.
        cluster.settle();
        let finished = [ended, running, new].map(|job| {
            cluster.world.checker.history.state.jobs[&job]
                .counts()
                .finished
        });
        assert_eq!(finished, [5, 12, 4], "step {step}, {victim:?}");
        assert!((0..5).all(|chunk| cluster.runs(ended, chunk).len() == 1));
    });
}
