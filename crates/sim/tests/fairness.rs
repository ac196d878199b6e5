//! Over time, accounts get their shares, the workers stay busy, and every job that fits starts. All
//! are checked against the journal of actual runs.

use sim::client::{JobPlan, tenants};
use sim::hardware::{GIB, Hardware};
use sim::random::Random;
use sim::scenario::Scenario;
use sim::world::{MASTER, Settings};
use wire::Duration;
use wire::quota::QuotaKind;
use wire::recent_use::HALF_LIFE_DEFAULT;

use crate::plans::*;

const HALF_LIFE: Duration = Duration::from_secs(48);
/// The least utilisation for any mix of jobs. A worker must drain for each chunk that needs all of
/// it, which costs much if that chunk is shorter than the others.
const BUSY_MIN: f64 = 0.7;
const NAMES: [&str; 4] = ["ann", "bob", "cid", "dan"];

fn a_cluster(seed: u64, half_life: Duration, hardware: Vec<Hardware>) -> Scenario {
    let mut cluster = Scenario::new(Settings {
        seed,
        half_life,
        load_balancers: 2,
        workers: hardware.len(),
        hardware,
        invariants_every: 1_000,
        ..Settings::default()
    });
    cluster.world.sent = None;
    cluster
}

#[track_caller]
fn assert_within_a_fifth(amounts: &[f64], what: &str) {
    let mean = amounts.iter().sum::<f64>() / amounts.len() as f64;
    let is_fair = amounts
        .iter()
        .all(|amount| (amount / mean - 1.0).abs() < 0.2);
    assert!(is_fair, "{what}: {amounts:.0?}");
}

/// The most by which the shares of two accounts may differ after `time`, given the cost of the
/// largest chunk.
///
/// A chunk cannot be preempted, so it may put its account ahead by its whole cost, as a packet does
/// in fair queueing. The scheduler compares usage that decays, so it also forgets such a lead, at
/// the rate of ln 2 in each half-life.
fn lead_max(chunk_cost: f64, time: Duration) -> f64 {
    chunk_cost * (1.0 + std::f64::consts::LN_2 * time.div_duration_f64(HALF_LIFE))
}

#[track_caller]
fn assert_busy(fraction: f64, least: f64, what: &str) {
    assert!(least <= fraction, "{what}: only {fraction:.2} busy");
}

/// Runs four accounts with random weights and shapes for ten half-lives. In each half-life, the
/// primary or the master is restarted twice.
fn check_shares(seed: u64) {
    let mut random = Random::new(seed);
    let workers = random.between(1, 4) as usize;
    let mut cluster = a_cluster(seed, HALF_LIFE, vec![gpu_machine(8, 4); workers]);

    // Either all accounts compete for GPUs, or none does. Otherwise one account could legitimately
    // get the resources that the others leave idle.
    let has_gpus = random.happens(500);
    let mut streams = Vec::new();
    let mut chunk_cost_max: f64 = 0.0;
    for name in NAMES {
        let account = cluster.add_account(name);
        let weight = *random.pick(&[1, 1, 2]);
        cluster.set_quota(tenants::limit(account, QuotaKind::Weight, weight * 1_000));

        let quarters = *random.pick(&[1, 1, 2, 4]);
        let seconds = *random.pick(&[1.0, 2.0, 8.0]);
        let mut plan = of(account, stream(1.0, seconds));
        plan.spec.limits.memory = Some(quarters * 16 * GIB);
        if has_gpus {
            plan.spec.limits.memory = None;
            plan = with_gpus(plan, quarters);
        } else if random.happens(500) {
            plan.spec.limits.cpus_milli = quarters as u32 * 2_000;
        }

        let seconds_max = plan.behaviour.duration_max_us as f64 / 1e6;
        chunk_cost_max = chunk_cost_max.max(seconds_max * quarters as f64 / weight as f64);
        streams.push((cluster.submit(plan), quarters as f64, weight as f64));
    }

    let since = cluster.world.now;
    for _ in 0..20 {
        cluster.run(HALF_LIFE / 2);
        let host = *random.pick(&[MASTER, cluster.primary().expect("there is one")]);
        cluster.crash(host);
        cluster.run(SECOND);
        cluster.restart(host);
    }

    let mut shares = Vec::new();
    let mut used = 0.0;
    for (job, quarters, weight) in streams {
        let amount = seconds_of(&cluster, job) * quarters;
        shares.push(amount / weight);
        used += amount;
    }
    shares.sort_by(f64::total_cmp);

    let time = cluster.world.now.since(since);
    let lead_max = lead_max(chunk_cost_max, time);
    assert!(
        shares[shares.len() - 1] - shares[0] <= lead_max,
        "seed {seed}: the shares {shares:.0?} differ by more than {lead_max:.0}"
    );
    let offered = 4.0 * workers as f64 * time.as_secs_f64();
    assert_busy(used / offered, BUSY_MIN, &format!("seed {seed}"));
}

/// Returns a job that fits the cluster and the quotas of `check_starts`.
fn any_job(random: &mut Random) -> JobPlan {
    let mut plan = stream(*random.pick(&[1.0, 1.0, 2.0, 4.0, 8.0]), 1.5);
    plan.chunk_count = 1;
    plan.spec.limits.grace_ms = 100;
    plan.spec.limits.time_limit_ms = *random.pick(&[None, Some(2_000), Some(20_000)]);
    plan.spec.limits.memory = *random.pick(&[None, None, Some(40 * GIB)]);
    plan.spec.start.priority = random.between(0, 2) as i32;
    match random.between(0, 3) {
        0 => with_gpus(plan, random.between(1, 5)),
        1 => licensed(plan, random.between(1, 5)),
        _ => plan,
    }
}

/// Each account has two streams, and single jobs keep arriving. The first eight of these must
/// start.
fn check_starts(seed: u64) {
    let half_life = 12 * SECOND;
    let mut random = Random::new(seed);
    let hardware = vec![gpu_machine(8, 0), gpu_machine(8, 0), gpu_machine(8, 4)];
    let mut cluster = a_cluster(seed, half_life, hardware);
    let accounts = NAMES.map(|name| cluster.add_account(name));
    cluster.set_quota(licences(4));
    cluster.set_quota(tenants::limit(accounts[0], QuotaKind::Cpus, 8_000));
    cluster.set_quota(tenants::limit(accounts[1], QuotaKind::Gpus, 4_000));
    cluster.set_quota(tenants::limit(accounts[2], QuotaKind::Weight, 50));

    let mut judged = Vec::new();
    for chunk_count in [5_000, 5_000, 1, 1] {
        for owner in accounts {
            judged.push(cluster.submit(JobPlan {
                chunk_count,
                owner,
                ..any_job(&mut random)
            }));
        }
        cluster.run(2 * SECOND);
    }

    // Each account has four checked jobs, one of which becomes overdue in each half-life.
    let deadline = cluster.world.now + half_life * 6;
    while let Some(job) = judged
        .iter()
        .find(|job| runs(&cluster, **job).next().is_none())
    {
        assert!(
            cluster.world.now < deadline,
            "seed {seed}: job {job} starves"
        );
        cluster.submit(of(*random.pick(&accounts), any_job(&mut random)));
        cluster.run(SECOND / 2);
    }
}

#[test]
#[ignore = "ci"]
fn accounts_get_their_shares_through_take_overs_and_restarts() {
    for seed in 1..=6 {
        check_shares(seed);
    }
}

#[test]
fn every_job_starts_under_endless_arrivals() {
    for seed in 1..=12 {
        check_starts(seed);
    }
}

#[test]
fn long_wide_chunks_get_no_more_than_short_narrow_ones() {
    for half_life in [HALF_LIFE, HALF_LIFE_DEFAULT] {
        let mut cluster = a_cluster(1, half_life, vec![gpu_machine(8, 4)]);
        let streams =
            [("ann", 4, 8.0), ("bob", 1, 1.0), ("cid", 1, 1.0)].map(|(name, gpus, seconds)| {
                let account = cluster.add_account(name);
                (
                    cluster.submit(of(account, with_gpus(stream(1.0, seconds), gpus))),
                    gpus as f64,
                )
            });

        cluster.run(300 * SECOND);
        let used = streams.map(|(job, gpus)| seconds_of(&cluster, job) * gpus);
        assert_within_a_fifth(&used, &format!("{half_life:?}"));
    }
}

#[test]
fn a_stream_of_wide_chunks_leaves_few_gpus_idle() {
    // The narrow chunks take much less than, a quarter of, and all of the time counted in advance.
    for half_life in [HALF_LIFE_DEFAULT, 720 * SECOND, 180 * SECOND] {
        let mut cluster = a_cluster(1, half_life, vec![gpu_machine(16, 8)]);
        let streams =
            [("bob", 1, 4.0), ("cid", 1, 4.0), ("ann", 8, 8.0)].map(|(name, gpus, seconds)| {
                let account = cluster.add_account(name);
                (
                    cluster.submit(of(account, with_gpus(stream(1.0, seconds), gpus))),
                    gpus as f64,
                )
            });

        cluster.run(300 * SECOND);
        let used = streams.map(|(job, gpus)| seconds_of(&cluster, job) * gpus);
        let what = format!("{half_life:?}");
        assert_busy(used.iter().sum::<f64>() / (8.0 * 300.0), 0.85, &what);
        assert_within_a_fifth(&used, &what);
    }
}

#[test]
fn use_outlasts_the_restart_of_all_servers() {
    let mut cluster = a_cluster(1, HALF_LIFE_DEFAULT, vec![Hardware::with_cpus(1)]);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.add_account(name));
    assert_takes(&mut cluster, of(ann, array(1, 1.0, 10.0)), 10.0);

    for host in cluster.world.load_balancers().into_iter().chain([MASTER]) {
        cluster.crash(host);
        cluster.restart(host);
    }
    cluster.until_ready();

    let since = cluster.world.now;
    cluster.submit(of(bob, array(20, 1.0, 3.0)));
    let job = cluster.submit(of(ann, array(1, 1.0, 1.0)));
    assert_starts(&mut cluster, job, since, 12.0);
}

#[test]
fn an_account_that_holds_cpus_gets_gpus() {
    // With 64 CPUs, this account's usage always stays above the usage of the others.
    for (cpus, gpus, wait_max) in [(1, 2, 4 * SECOND), (64, 1, HALF_LIFE + 4 * SECOND)] {
        let mut cluster = a_cluster(1, HALF_LIFE, vec![gpu_machine(64, 0), gpu_machine(4, 4)]);
        let eve = cluster.add_account("eve");
        cluster.submit(of(eve, array(1, cpus.into(), 1_000.0)));
        for name in NAMES {
            let account = cluster.add_account(name);
            cluster.submit(of(account, limited(with_gpus(stream(1.0, 1.5), 1), 9)));
        }
        cluster.run(5 * SECOND);

        let job = cluster.submit(of(eve, with_gpus(array(1, 1.0, 1.0), gpus)));
        cluster.run(wait_max);
        assert_eq!(runs(&cluster, job).count(), 1, "with {cpus} CPUs");
    }
}

#[test]
fn a_small_job_does_not_wait_for_the_whole_of_an_array() {
    for cpus in [1, 4] {
        let mut cluster = cluster_of(1, cpus);
        cluster.submit(array(100, 1.0, 1.0));
        cluster.submit(array(100, 1.0, 1.0));

        let small = cluster.submit(array(2, cpus.into(), 1.0));
        cluster.run(10 * SECOND);
        assert!(!cluster.is_live(small));
    }
}

#[test]
fn an_array_does_not_wait_for_all_younger_jobs() {
    let mut cluster = cluster_of(1, 1);
    let older = cluster.submit(array(5, 1.0, 1.0));
    for _ in 0..30 {
        cluster.submit(array(1, 1.0, 1.0));
    }

    cluster.run(10 * SECOND);
    assert!(!cluster.is_live(older));
}

mod soak {
    #[test]
    #[ignore = "soak"]
    fn shares_hold_for_many_seeds() {
        // A seed that fails must not hide the later ones.
        let fails = |seed: &u64| std::panic::catch_unwind(|| super::check_shares(*seed)).is_err();
        let failed: Vec<u64> = (100..160).filter(fails).collect();
        assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
    }

    #[test]
    #[ignore = "soak"]
    fn every_job_starts_for_many_seeds() {
        for seed in 100..300 {
            super::check_starts(seed);
        }
    }
}
