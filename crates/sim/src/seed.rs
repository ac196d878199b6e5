//! Runs one seed: a cluster under load with faults, then without faults until everything has
//! recovered.

use std::panic::{AssertUnwindSafe, catch_unwind};

use wire::limit::REPLICAS_DEFAULT;
use wire::{Duration, Instant, NodeId, NodeState};

use crate::checker::GRACE;
use crate::client::ClientLoad;
use crate::faults;
use crate::hardware::Hardware;
use crate::network::LinkQuality;
use crate::random::Random;
use crate::role::Process;
use crate::schedule::FaultStep;
use crate::world::{Settings, World};

/// Time limit for the recovery after the faults. It restarts whenever a chunk ends.
const RECOVERY_MAX: Duration = Duration::from_secs(180);
/// Every run lasts at least until this simulated time.
const LIFE_MIN: Instant = Instant(60_000_000);
const MASTERS: usize = 3;
const LOAD_BALANCERS: usize = 2;
const STORAGES: usize = 2;
const WORKERS: usize = 4;
/// See `CheckLevel::Quick`: invariants are checked after one in this many events.
const INVARIANTS_EVERY: u64 = 499;

/// The result of a seed that passed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SeedReport {
    pub faults: u64,
    /// Number of acknowledged requests, excluding queries.
    pub acknowledged: u64,
    pub runs: u64,
    pub steps: u64,
    /// Number of second runs that the protocol allows.
    pub excused: u64,
    /// Hash of all events. Equal runs have equal hashes.
    pub trace_hash: u64,
}

/// The first violation in a seed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("seed {seed} failed at step {step}: {what}; replay: cargo run --bin sim -- --seed {seed}")]
pub struct SeedFailure {
    pub seed: u64,
    pub step: u64,
    pub what: String,
    /// Hash of all events. Equal runs have equal hashes.
    pub trace_hash: u64,
}

/// How often the cores check their invariants. The events of a seed do not depend on this.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckLevel {
    /// Occasionally, and at the end.
    Quick,
    /// After every event.
    Thorough,
    /// After every event, which is also printed.
    Traced,
}

const WORKLOAD: ClientLoad = ClientLoad {
    pause_min: Duration::from_millis(60),
    pause_max: Duration::from_millis(360),
    is_about_files: false,
    long_per_cent: 5,
};
/// After the recovery from the faults, so many long chunks arrive that some have to wait.
const BUSY_WORKLOAD: ClientLoad = ClientLoad {
    long_per_cent: 35,
    ..WORKLOAD
};
const BUSY_TIME: Duration = Duration::from_secs(4);

pub fn run(seed: u64, level: CheckLevel) -> Result<SeedReport, SeedFailure> {
    run_as(seed, level, WORKLOAD)
}

/// Runs one seed with another workload.
pub fn run_as(
    seed: u64,
    level: CheckLevel,
    workload: ClientLoad,
) -> Result<SeedReport, SeedFailure> {
    let invariants_every = if level == CheckLevel::Quick {
        INVARIANTS_EVERY
    } else {
        1
    };
    let is_traced = level == CheckLevel::Traced;
    let settings = Settings {
        seed,
        masters: MASTERS,
        load_balancers: LOAD_BALANCERS,
        // Some seeds have more storage nodes than replicas of each file, others the same number.
        storages: if seed.is_multiple_of(4) {
            STORAGES + 1
        } else {
            STORAGES
        },
        replicas: if seed.is_multiple_of(8) {
            REPLICAS_DEFAULT + 1
        } else {
            REPLICAS_DEFAULT
        },
        // Short enough for recent usage to decay, and for jobs to become overdue.
        half_life: Duration::from_secs(1 + seed % 7),
        workers: WORKERS,
        hardware: Hardware::random(WORKERS, &mut Random::new(!seed)),
        workload: Some(workload),
        is_traced,
        invariants_every,
        ..Settings::default()
    };
    let mut world = None;
    let result = catch_unwind(AssertUnwindSafe(|| {
        let world = world.insert(World::new(settings));
        let faults = faults::plan(world);
        live(world);
        SeedReport {
            faults,
            acknowledged: world.checker.acknowledgements.count,
            runs: world.journal.runs.len() as u64,
            steps: world.steps,
            excused: world.checker.reruns.excused,
            trace_hash: world.trace.hash(),
        }
    }));
    let (step, trace_hash) = world.map_or((0, 0), |world| (world.steps, world.trace.hash()));
    result.map_err(|panic| SeedFailure {
        seed,
        step,
        what: text_of(&*panic),
        trace_hash,
    })
}

/// Runs one seed with few invariant checks. If it fails, it is run again with all of them, to
/// report the event at which it went wrong.
pub fn run_quickly(seed: u64) -> Result<SeedReport, SeedFailure> {
    run(seed, CheckLevel::Quick)
        .map_err(|late| run(seed, CheckLevel::Thorough).err().unwrap_or(late))
}

fn live(world: &mut World) {
    world.turn(world.client(1), "adds tenants", |process, context| {
        if let Process::Client(client) = process {
            client.add_tenants(context);
        }
    });
    world.run_until(faults::FAULTS_UNTIL);
    end_faults(world);

    // A delayed request may still drain a node, so wait for all late messages before undraining.
    world.run_until(world.now + Duration::from_micros(LinkQuality::BAD.late_max_us));
    undrain_all(world);
    world.run_until(world.now + GRACE);

    world.checker.waits.is_calm = true;
    set_workload(world, Some(BUSY_WORKLOAD));
    world.run_until(world.now + BUSY_TIME);
    set_workload(world, None);

    world.run_until(world.now.max(LIFE_MIN));
    settle(world, |world| {
        world.run_until(world.now + Duration::from_millis(500))
    });
}

/// Calls `advance` until the cluster has settled, and checks its final state.
///
/// The time limit counts from the end of the last chunk. A job that runs one chunk at a time may
/// take minutes, and the files that it leaves are then kept for up to two grace periods.
pub fn settle(world: &mut World, advance: fn(&mut World)) {
    let mut deadline = world.now + RECOVERY_MAX;
    while world.now < deadline && !is_settled(world) {
        let ended_before = world.checker.history.ended_count();
        advance(world);
        if world.checker.history.ended_count() > ended_before {
            deadline = world.now + RECOVERY_MAX;
        }
    }

    // The checkers come first, because they can name the cause.
    world.check_end();
    assert!(is_settled(world), "the cluster has not settled");
}

fn undrain_all(world: &mut World) {
    let nodes = &world.checker.history.state.nodes;
    let is_drained = |node: &NodeId| {
        nodes
            .get(node)
            .is_some_and(|record| record.state == NodeState::Draining)
    };
    let drained = world
        .machines
        .iter()
        .filter(|machine| is_drained(&machine.node))
        .map(|machine| machine.host);
    for host in drained.collect::<Vec<_>>() {
        world.change(FaultStep::Drain {
            host,
            is_drained: false,
        });
    }
}

/// Ends all faults and the random requests of the clients.
pub fn end_faults(world: &mut World) {
    let now = world.now;
    world.network.heal();
    world.link_quality = LinkQuality::GOOD;
    for host in world
        .machines
        .iter()
        .map(|machine| machine.host)
        .collect::<Vec<_>>()
    {
        world.plan(now, FaultStep::Resume { host });
        world.plan(now, FaultStep::Restart { host });
        world.plan(
            now,
            FaultStep::DiskFull {
                host,
                is_full: false,
            },
        );
        world.plan(
            now,
            FaultStep::DiskPace {
                host,
                pace: crate::context::DiskPace::FAST,
            },
        );
    }
    // Run everything that is due now.
    world.run_until(Instant(now.0 + 1));
    set_workload(world, None);
}

fn set_workload(world: &mut World, workload: Option<ClientLoad>) {
    for client in 1..=world.settings.clients {
        world.turn(world.client(client), "workload", |process, _| {
            if let Process::Client(client) = process {
                client.set_workload(workload);
            }
        });
    }
}

/// Returns true if there is a leader, all masters have applied the same entries, every job has
/// ended, every request is answered, no worker holds a chunk, and every file has exactly the
/// replicas that it should have.
pub fn is_settled(world: &World) -> bool {
    let is_quiet = |process: &Process| match process {
        Process::Client(client) => client.is_settled(),
        Process::Worker(shell) => shell.held_count() == 0,
        Process::Master(shell) => shell.core.state().index == world.checker.history.state.index,
        Process::LoadBalancer(_) | Process::Storage(_) => true,
    };
    world.leader().is_some()
        && world.checker.history.state.jobs_live.is_empty()
        && world.machines.iter().all(|machine| machine.is_former || machine.process.as_ref().is_some_and(is_quiet))
        // Last, because these visit every file.
        && world.checker.history.under_replicated(&world.machines).next().is_none()
        && world.checker.history.untidy(&world.machines).is_empty()
}

fn text_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "it panicked".into())
}
