//! Plans the faults of one seed before it starts.

use wire::{Duration, Instant};

use crate::context::{BROKEN_BUILD, DiskPace};
use crate::network::{Host, LinkQuality};
use crate::random::Random;
use crate::schedule::FaultStep;
use crate::world::World;

/// Faults start at `FAULTS_FROM` or later, and all have ended at `FAULTS_UNTIL`.
pub const FAULTS_FROM: Instant = Instant(2_000_000);
pub const FAULTS_UNTIL: Instant = Instant(42_000_000);
/// Number of faults per seed.
const FAULTS_MIN: u64 = 12;
const FAULTS_MAX: u64 = 32;

/// From this seed on, every third also switches builds.
const SWITCHES_FROM_SEED: u64 = 1_000_000;

/// Plans the faults of a seed, and returns their number.
pub fn plan(world: &mut World) -> u64 {
    let mut random = Random::new(world.random().draw());
    let count = random.between(FAULTS_MIN, FAULTS_MAX + 1);
    for _ in 0..count {
        let at = Instant(random.between(FAULTS_FROM.0, FAULTS_UNTIL.0));
        plan_one(world, at, &mut random);
    }
    if world.settings.seed >= SWITCHES_FROM_SEED && world.settings.seed.is_multiple_of(3) {
        plan_switches(world, &mut random);
    }
    count
}

/// Plans upgrades and downgrades, which overlap with the other faults. Some are requested too
/// early.
fn plan_switches(world: &mut World, random: &mut Random) {
    const ROUND_US: u64 = 8_000_000;
    for start in (FAULTS_FROM.0..=FAULTS_UNTIL.0 - ROUND_US).step_by(ROUND_US as usize) {
        let build = *random.pick(&[0, 1, 1, 2, 2, BROKEN_BUILD]);
        for host in world.masters() {
            world.plan(
                Instant(start + random.between(0, ROUND_US / 3)),
                FaultStep::Install { host, build },
            );
        }
        for _ in 0..3 {
            world.plan(
                Instant(start + random.between(ROUND_US / 4, ROUND_US)),
                FaultStep::Switch { build },
            );
        }
    }
}

/// Draws the duration of a fault: from 10 ms to 12 s, more than twice the grace period for silent
/// workers.
fn draw_length(random: &mut Random) -> Duration {
    let max_ms = *random.pick(&[300, 3_000, 12_000]);
    Duration::from_millis(random.between(10, max_ms))
}

fn plan_one(world: &mut World, at: Instant, random: &mut Random) {
    let end = (at + draw_length(random)).min(FAULTS_UNTIL);

    match random.between(0, 100) {
        0..5 => {
            // Longer than the election timeout. On resuming, the process handles the messages that
            // arrived meanwhile.
            let pause = Duration::from_millis(random.between(800, 4_000));
            let cut = pause + Duration::from_millis(random.between(100, 2_000));
            world.plan(at, FaultStep::Depose { pause, cut });
        }
        5..7 => world.plan(at, FaultStep::PowerCut),
        7..38 => plan_crash(world, at, end, random),
        38..52 => {
            let host = any_host(world, random);
            world.plan(at, FaultStep::Pause { host });
            world.plan(end, FaultStep::Resume { host });
        }
        52..80 => plan_cut(world, at, end, random),
        80..84 => plan_drain(world, at, end, random),
        84..90 => plan_bad_links(world, at, end, random),
        90..92 => plan_full_disk(world, at, end, random),
        92..96 => plan_slow_disk(world, at, end, random),
        96..98 => {
            let host = any_storage(world, random);
            world.plan(at, FaultStep::DamageFile { host });
        }
        _ => {
            let host = any_host(world, random);
            // Up to a day in either direction.
            let by_us = random.between(0, 2 * 86_400_000_000) as i64 - 86_400_000_000;
            world.plan(at, FaultStep::WallJump { host, by_us });
        }
    }
}

fn plan_crash(world: &mut World, at: Instant, end: Instant, random: &mut Random) {
    let host = any_host(world, random);
    let crashes_on_write = world.masters().contains(&host) && random.happens(500);
    let is_stopped = world.workers().any(|worker| worker == host) && random.happens(300);
    let change = if crashes_on_write {
        FaultStep::CrashOnWrite { host }
    } else if is_stopped {
        FaultStep::Stop { host }
    } else {
        FaultStep::Crash { host }
    };

    world.plan(at, change);
    world.plan(end, FaultStep::Restart { host });
}

fn plan_drain(world: &mut World, at: Instant, end: Instant, random: &mut Random) {
    let host = any_host(world, random);
    if world.masters().contains(&host) {
        return;
    }

    for (time, is_drained) in [(at, true), (end, false)] {
        world.plan(time, FaultStep::Drain { host, is_drained });
    }
}

fn plan_bad_links(world: &mut World, at: Instant, end: Instant, random: &mut Random) {
    let loss_per_mille = random.between(0, 300);
    let duplicate_per_mille = random.between(0, 300);
    let late_per_mille = random.between(0, 200);
    let keeps_order = random.happens(500);
    let quality = LinkQuality {
        loss_per_mille,
        duplicate_per_mille,
        late_per_mille,
        keeps_order,
        ..LinkQuality::BAD
    };
    world.plan(at, FaultStep::LinkQuality(quality));
    world.plan(end, FaultStep::LinkQuality(LinkQuality::GOOD));
}

fn plan_full_disk(world: &mut World, at: Instant, end: Instant, random: &mut Random) {
    let host = any_master(world, random);
    for (time, is_full) in [(at, true), (end, false)] {
        world.plan(time, FaultStep::DiskFull { host, is_full });
    }
}

fn plan_slow_disk(world: &mut World, at: Instant, end: Instant, random: &mut Random) {
    let host = if random.between(0, 2) == 0 {
        any_master(world, random)
    } else {
        any_storage(world, random)
    };
    for (time, pace) in [(at, DiskPace::SLOW), (end, DiskPace::FAST)] {
        world.plan(time, FaultStep::DiskPace { host, pace });
    }
}

/// Cuts the connection of two machines, in one direction or both.
fn plan_cut(world: &mut World, at: Instant, end: Instant, random: &mut Random) {
    let worker = any_worker(world, random);
    let client = world.client(1 + random.between(0, world.settings.clients as u64) as usize);
    let master = any_master(world, random);
    let storage = any_storage(world, random);
    let load_balancer = any_load_balancer(world, random);

    let masters = world.masters();
    let mut pairs = vec![
        (worker, load_balancer),
        (worker, load_balancer),
        (worker, master),
        (worker, master),
        (load_balancer, master),
        (load_balancer, master),
        (worker, storage),
        (client, master),
        (client, storage),
    ];
    let others: Vec<Host> = masters
        .iter()
        .copied()
        .filter(|other| *other != master)
        .collect();
    pairs.extend(others.iter().map(|other| (master, *other)));
    pairs.extend(others.iter().map(|other| (master, *other)));

    let (a, b) = *random.pick(&pairs);
    let mut directions = match random.between(0, 4) {
        0 => vec![(a, b)],
        1 => vec![(b, a)],
        _ => vec![(a, b), (b, a)],
    };

    let both_ways = |a: Host, b: Host| [(a, b), (b, a)];
    // Sometimes a master is cut off from the other masters, but not from its clients.
    if random.happens(200) {
        directions.extend(
            others
                .into_iter()
                .flat_map(|other| both_ways(master, other)),
        );
    }
    // Sometimes a worker is cut off from all masters and load balancers.
    if random.happens(300) {
        let servers = masters.into_iter().chain(world.load_balancers());
        directions.extend(servers.flat_map(|server| both_ways(worker, server)));
    }

    for (from, to) in directions {
        world.plan(at, FaultStep::CutOneWay { from, to });
        world.plan(end, FaultStep::FixOneWay { from, to });
    }
}

fn any_master(world: &World, random: &mut Random) -> Host {
    *random.pick(&world.masters())
}

fn any_load_balancer(world: &World, random: &mut Random) -> Host {
    *random.pick(&world.load_balancers())
}

fn any_storage(world: &World, random: &mut Random) -> Host {
    *random.pick(&world.storages())
}

fn any_worker(world: &World, random: &mut Random) -> Host {
    world.worker(1 + random.between(0, world.settings.workers as u64) as usize)
}

/// Returns any machine except the clients, which never crash.
fn any_host(world: &World, random: &mut Random) -> Host {
    match random.between(0, 10) {
        0..2 => any_master(world, random),
        2..5 => any_load_balancer(world, random),
        5..6 => any_storage(world, random),
        _ => any_worker(world, random),
    }
}
