//! Masters switch builds at one snapshot, whichever nodes crash during the switch.

use sim::client::JobPlan;
use sim::context::{BROKEN_BUILD, build};
use sim::many;
use sim::network::Host;
use sim::process::Behaviour;
use sim::role::Process;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::world::World;
use wire::{Duration, ErrorCode, JobId, Kind};

const LONG: Duration = Duration::from_secs(4);

fn install(cluster: &mut Scenario, masters: &[Host], number: u8) {
    for host in masters {
        cluster.world.change(FaultStep::Install {
            host: *host,
            build: number,
        });
        let node = cluster.world.machine(*host).node;
        cluster.until("the master offers the build", |cluster| {
            let record = cluster.world.checker.history.state.nodes.get(&node);
            record.is_some_and(|it| it.next_build == Some(build(number)))
                && cluster.leader().is_some()
        });
    }
}

fn runs_build(world: &World, host: Host, number: u8) -> bool {
    matches!(&world.machine(host).process, Some(Process::Master(shell)) if *shell.core.build() == build(number))
}

fn all_run(cluster: &Scenario, number: u8) -> bool {
    cluster
        .world
        .masters()
        .iter()
        .all(|host| runs_build(&cluster.world, *host, number))
        && cluster.leader().is_some()
}

/// Creates three masters with build 1 installed, one job whose chunks run during the switch, and
/// one job whose results arrive during it.
fn a_busy_cluster() -> (Scenario, [JobId; 2]) {
    let mut cluster = Scenario::with_three_masters(2);
    let masters = cluster.world.masters();
    install(&mut cluster, &masters, 1);
    let long = cluster.submit(JobPlan::new(2, Behaviour::lasting(LONG)));
    let short = cluster.submit(JobPlan::new(
        20,
        Behaviour::lasting(Duration::from_millis(40)),
    ));
    cluster.until_started(short, 3, 1);
    (cluster, [long, short])
}

fn expect_one_run_each(cluster: &mut Scenario, jobs: [JobId; 2]) {
    cluster.settle();
    for job in jobs {
        let state = &cluster.world.checker.history.state.jobs[&job];
        assert_eq!(
            state.counts().finished,
            u64::from(state.settings.chunk_count)
        );
        assert!((0..state.settings.chunk_count).all(|chunk| cluster.runs(job, chunk).len() == 1));
    }
}

/// Runs until a master has written, applied, sent or restarted.
fn run_until_a_master_acts(cluster: &mut Scenario) {
    let progress = |cluster: &Scenario| {
        let of = |host: Host| {
            let machine = cluster.world.machine(host);
            let (disk, applied) = (
                machine.master_disk().expect("a master"),
                machine.is_up().then(|| cluster.applied(host)),
            );
            (
                machine.boots,
                applied,
                disk.is_writing(),
                disk.snapshot_index,
                disk.durable.hard_state.term,
            )
        };
        cluster
            .world
            .masters()
            .into_iter()
            .map(of)
            .collect::<Vec<_>>()
    };
    let before = progress(cluster);
    cluster.until("a master acts", |cluster| progress(cluster) != before);
}

#[test]
#[ignore = "ci"]
fn a_switch_survives_a_crash_at_every_step() {
    let (mut cluster, mut steps) = (a_busy_cluster().0, 0);
    cluster.world.change(FaultStep::Switch { build: 1 });
    while !all_run(&cluster, 1) {
        run_until_a_master_acts(&mut cluster);
        steps += 1;
    }
    assert!(steps > 20, "{steps} steps");
    let cases: Vec<(u32, usize)> = (0..=steps)
        .flat_map(|step| (0..4).map(move |victims| (step, victims)))
        .collect();
    many::on_all_cpus(&cases, |(step, victims)| {
        let (mut cluster, jobs) = a_busy_cluster();
        let (leader, followers) = (cluster.leader().expect("a leader"), cluster.followers());
        let victims = [
            vec![leader],
            vec![followers[0]],
            followers,
            cluster.world.masters(),
        ][*victims]
            .clone();
        cluster.world.change(FaultStep::Switch { build: 1 });
        for _ in 0..*step {
            run_until_a_master_acts(&mut cluster);
        }
        for host in &victims {
            cluster.crash(*host);
        }
        cluster.run(Duration::from_millis(1_500));
        for host in &victims {
            cluster.restart(*host);
        }
        cluster.until("all masters run the next build", |cluster| {
            all_run(cluster, 1)
        });
        expect_one_run_each(&mut cluster, jobs);
        assert_eq!(
            cluster.world.checker.history.switches.len(),
            1,
            "step {step}, {victims:?}"
        );
    });
}

#[test]
fn a_switch_waits_for_every_voter_and_a_refusal_changes_nothing() {
    let (mut cluster, jobs) = a_busy_cluster();
    let (masters, client) = (cluster.world.masters(), cluster.world.client(1));
    let refusals = |it: &Scenario| {
        masters
            .iter()
            .map(|host| it.errors(*host, client, ErrorCode::InvalidRequest))
            .sum::<usize>()
    };
    for (installed_on, refused) in [(&masters[..2], 1), (&masters[2..], 2)] {
        install(&mut cluster, installed_on, BROKEN_BUILD);
        cluster.world.change(FaultStep::Switch {
            build: BROKEN_BUILD,
        });
        cluster.until("it is refused", |cluster| refusals(cluster) >= refused);
    }
    expect_one_run_each(&mut cluster, jobs);
    assert!(all_run(&cluster, 0));
}

#[test]
fn a_master_that_missed_an_upgrade_and_a_downgrade_follows_by_snapshots() {
    let (mut cluster, jobs) = a_busy_cluster();
    let (masters, late) = (cluster.world.masters(), cluster.followers()[0]);
    cluster.crash(late);
    cluster.world.change(FaultStep::Switch { build: 1 });
    cluster.until("the next build leads", |it| {
        it.leader()
            .is_some_and(|host| runs_build(&it.world, host, 1))
    });
    cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.restart(late);
    cluster.until("it runs the next build", |cluster| all_run(cluster, 1));
    let switch = cluster.world.checker.history.switches[0];
    let has_backup = |host: &Host| {
        cluster
            .world
            .machine(*host)
            .master_disk()
            .expect("a master")
            .switches
            .contains(&switch)
    };
    assert!(
        masters
            .iter()
            .all(|host| has_backup(host) == (*host != late))
    );

    install(&mut cluster, &masters, 0);
    cluster.world.change(FaultStep::Switch { build: 0 });
    cluster.until("all run the first build again", |cluster| {
        all_run(cluster, 0)
    });
    expect_one_run_each(&mut cluster, jobs);
}

#[test]
fn a_worker_returns_a_job_that_it_cannot_decode_and_is_not_offered_it_again() {
    let mut cluster = Scenario::with_workers(2);
    let (old, new) = (cluster.world.worker(1), cluster.world.worker(2));
    cluster.crash(new);
    cluster.run(Duration::from_secs(6));
    cluster.world.machines[old.0].is_older_release = true;
    // Drop the errors: the worker's credit reports the refusal too.
    cluster.lose(old, sim::world::LOAD_BALANCER, Kind::Error);
    let mut plan = JobPlan::new(300, Behaviour::default());
    plan.spec.name = sim::world::NEWER_JOB.into();
    let job = cluster.submit(plan);
    let other = cluster.submit(JobPlan::new(5, Behaviour::default()));
    cluster.until_ended(other);
    let offers = cluster.requests(old, job).len();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.requests(old, job).len(), offers);
    let explanation = cluster.load_balancer().core.explain(job);
    assert_eq!(explanation.unreadable_on, ["w1"]);
    assert!(
        format!("{:?}", explanation.obstacle).contains("cannot decode"),
        "{explanation:?}"
    );

    cluster.restart(new);
    cluster.until_ended(job);
    assert!((0..300).all(|chunk| cluster.history(job, chunk) == [(new, 1)]));
}
