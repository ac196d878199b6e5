//! Ephemeral workers, and the demand of waiting jobs that is reported to allocators.

use wire::allocator::{AllocatorPlan, WorkerDemand};
use wire::change::{AccessChange, JobStep, NewInvitation, NodeStep};
use wire::job::JobSpec;
use wire::query::{GetDemand, GetJob, GetOwnAccount, ListEvents};
use wire::quota::{QuotaChange, QuotaKind, QuotaSetting};
use wire::record::NodeRecord;
use wire::result::ChunkResult;
use wire::{AccountId, ClientKey, Duration, NodeId, Role};

use crate::scenario::frames::*;
use crate::scenario::group::job;
use crate::scenario::*;

const ANN: ClientKey = ClientKey([0xa1; 32]);
const MINUTE: Duration = Duration::from_secs(60);

fn with_ann() -> Scenario {
    add_ann(a_master().build())
}

pub fn add_ann(mut master: Scenario) -> Scenario {
    let invitation = ClientKey([0xa0; 32]);
    master.receives(CLIENT_PEER, invite(invitation, "ann", Role::Client));
    master.receives_from(invitation, join(ANN, NodeId([0xa1; 16])));
    master
}

/// Has Ann invite the ephemeral worker of an allocation, which then joins. Returns the worker's
/// record.
pub fn add_ephemeral_worker(master: &mut Scenario, number: u16) -> NodeRecord {
    let key = |kind: u8| {
        ClientKey(std::array::from_fn(|at| {
            [kind, number as u8, (number >> 8) as u8][at % 3]
        }))
    };
    let (node, allocation) = (
        NodeId(*key(3).0.first_chunk().unwrap()),
        Some(format!("a-{number}")),
    );
    master.receives_from(ANN, change_access(AccessChange::SetAllocator(a_plan())));
    let invitation = NewInvitation::new(account("ann"), key(1), Role::Worker, 3_600);
    let invite = AccessChange::Invite(NewInvitation {
        allocation: allocation.clone(),
        ..invitation
    });
    assert_eq!(
        master.receives_from(ANN, change_access(invite)),
        ["1: committed #1 changed 1"]
    );
    assert!(master.receives_from(key(1), join(key(2), node))[0].contains("add --ephemeral"));
    let join = change_access(AccessChange::Join {
        key: key(2),
        node,
        is_ephemeral: true,
    });
    assert_eq!(
        master.receives_from(key(1), join),
        ["1: committed #1 changed 1"]
    );
    let mut record = NodeRecord {
        public_key: key(2),
        ..a_node(node, Role::Worker, 1)
    };
    record.offer.allocation = allocation;
    record
}

fn key_count(master: &mut Scenario) -> usize {
    master
        .asks_as(ANN, Role::Client, GetOwnAccount)
        .unwrap()
        .keys
        .len()
}

#[test]
fn ephemeral_workers_that_come_and_go_reach_no_limit() {
    let mut master = with_ann();
    master.checks_invariants = false;
    let ephemeral_workers: Vec<NodeRecord> = (0..300)
        .map(|number| add_ephemeral_worker(&mut master, number))
        .collect();
    for ephemeral_worker in ephemeral_workers {
        master.registers(W1_PEER, &ephemeral_worker);
        master.receives(
            CLIENT_PEER,
            change_node(
                1,
                ephemeral_worker.node,
                NodeStep::Leave {
                    boot: ephemeral_worker.boot,
                },
            ),
        );
        assert!(
            !master
                .core
                .state()
                .nodes
                .contains_key(&ephemeral_worker.node)
        );
    }
    assert_eq!(key_count(&mut master), 1);
    assert!(
        master
            .asks_as(ANN, Role::Client, ListEvents::default())
            .unwrap()
            .items
            .len()
            < 5
    );
}

#[test]
fn an_ephemeral_worker_is_forgotten_after_ten_minutes_of_silence_towards_one_leader() {
    let mut master = with_ann();
    let [silent, alive, _never_registered] =
        [1, 2, 3].map(|number| add_ephemeral_worker(&mut master, number));
    master
        .registers(W1_PEER, &silent)
        .registers(W1_PEER, &alive)
        .registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.wait(9 * MINUTE);
    let mut master = master.crash_and_restart();
    master.wait(9 * MINUTE);
    assert_eq!(key_count(&mut master), 4);
    master.receives(W1_PEER, heartbeat(alive.node, alive.boot));
    master.wait(2 * MINUTE);
    assert_eq!(key_count(&mut master), 2);
    let is_listed =
        [silent.node, alive.node, W1].map(|node| master.core.state().nodes.contains_key(&node));
    assert_eq!(is_listed, [false, true, true]);
}

const INVITATION: ClientKey = ClientKey([0xb0; 32]);
const EPHEMERAL_WORKER: ClientKey = ClientKey([0xb1; 32]);

/// Creates a scenario in which the first account starts an allocator, and invites the ephemeral
/// worker of an allocation.
fn with_allocation(serves_all: bool) -> Scenario {
    let mut master = with_ann();
    let plan = AllocatorPlan {
        serves_all,
        ..a_plan()
    };
    master.receives(CLIENT_PEER, change_access(AccessChange::SetAllocator(plan)));

    let invitation = NewInvitation {
        allocation: Some("a-1".into()),
        ..NewInvitation::new(AccountId::First, INVITATION, Role::Worker, 30 * 86_400)
    };
    master.receives(CLIENT_PEER, change_access(AccessChange::Invite(invitation)));
    master
}

fn ephemeral_worker_joins(master: &mut Scenario) -> String {
    let join = AccessChange::Join {
        key: EPHEMERAL_WORKER,
        node: W1,
        is_ephemeral: true,
    };
    master
        .receives_from(INVITATION, change_access(join))
        .concat()
}

/// Registers an ephemeral worker that offers to serve everybody. Returns the only account that it
/// does serve, and whether it can read a job of Ann.
fn reach_of_ephemeral_worker(serves_all: bool) -> (Option<AccountId>, bool) {
    let mut master = with_allocation(serves_all);
    master.receives_from(ANN, submit(1, job(1), &a_spec(1)));
    assert_eq!(
        ephemeral_worker_joins(&mut master),
        "1: committed #1 changed 1"
    );

    let record = NodeRecord {
        public_key: EPHEMERAL_WORKER,
        ..a_node(W1, Role::Worker, 1)
    };
    master.registers(W1_PEER, &record);

    // Nodes pass a key to their cores only if the masters have listed it with an account.
    let admitted = master.core.state().directory.admitted(Role::Storage);
    let listed = admitted
        .iter()
        .find(|it| it.key == EPHEMERAL_WORKER)
        .unwrap();
    assert_eq!(listed.account.get() == 0, serves_all);

    let anns_job = master.asks_as(EPHEMERAL_WORKER, Role::Worker, GetJob { job: job(1) });
    (master.core.state().nodes[&W1].account, anns_job.is_ok())
}

#[test]
fn an_ephemeral_worker_serves_no_more_accounts_than_its_allocator() {
    assert_eq!(
        reach_of_ephemeral_worker(false),
        (Some(AccountId::First), false)
    );
    assert_eq!(reach_of_ephemeral_worker(true), (None, true));
}

#[test]
fn the_invitation_of_an_allocation_is_valid_only_while_its_allocator_runs() {
    let mut master = with_allocation(false);
    master.wait(MINUTE);
    assert!(ephemeral_worker_joins(&mut master).contains("the allocator of a-1 has stopped"));

    let renewal = AccessChange::SetAllocator(a_plan());
    master.receives(CLIENT_PEER, change_access(renewal));
    assert_eq!(
        ephemeral_worker_joins(&mut master),
        "1: committed #1 changed 1"
    );
}

/// Returns the plan of Ann's allocator, which starts workers with 8 CPUs that have an hour left.
fn a_plan() -> AllocatorPlan {
    let (name, system) = ("a".into(), "slurm".into());
    AllocatorPlan {
        name,
        system,
        cpus_milli: 8_000,
        memory: 64 << 30,
        time_left_ms: 3_600_000,
        ..Default::default()
    }
}

fn demand(master: &mut Scenario) -> WorkerDemand {
    master.receives_from(ANN, change_access(AccessChange::SetAllocator(a_plan())));
    master
        .asks_as(
            ANN,
            Role::Client,
            GetDemand {
                allocator: "a".into(),
            },
        )
        .unwrap()
}

fn with_cpus(chunks: u32, cpus: u32) -> JobSpec {
    let mut spec = a_spec(chunks);
    spec.limits.cpus_milli = cpus * 1_000;
    spec
}

#[test]
fn a_job_that_only_an_allocator_fits_is_accepted_while_that_runs() {
    let mut master = with_ann();
    let submits = |master: &mut Scenario, number, cpus| {
        master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
        master
            .receives_from(ANN, submit(1, job(number), &with_cpus(1, cpus)))
            .concat()
    };
    assert!(submits(&mut master, 1, 8).contains("no worker has 8 cpus"));
    demand(&mut master);
    let mut master = master.crash_and_restart();
    assert!(submits(&mut master, 1, 8).contains("job_accepted"));
    assert!(submits(&mut master, 2, 9).contains("(largest: ann/a, 8)"));
    assert!(
        master.receives(CLIENT_PEER, submit(1, job(3), &with_cpus(1, 8)))[0].contains("no worker"),
        "not Ann's"
    );
    master.wait(MINUTE);
    assert!(submits(&mut master, 4, 8).contains("no worker has 8 cpus"));
    let for_all = AccessChange::SetAllocator(AllocatorPlan {
        serves_all: true,
        ..a_plan()
    });
    assert!(master.receives_from(ANN, change_access(for_all))[0].contains("ask an operator"));
}

#[test]
fn only_chunks_that_could_start_on_a_new_worker_count() {
    let mut master = with_ann();
    master.receives(CLIENT_PEER, submit(1, job(1), &a_spec(100)));
    assert_eq!(demand(&mut master).workers, 0, "that job is not Ann's");
    master.receives_from(ANN, submit(1, job(2), &with_cpus(9, 3)));
    assert_eq!(demand(&mut master).workers, 5);
    master.receives_from(ANN, change_job(job(2), JobStep::SetRunningMax(Some(4))));
    assert_eq!(demand(&mut master).workers, 2);
    let limit = Some(QuotaSetting {
        amount: Some(6_000),
    });
    let changes = vec![QuotaChange::Account {
        account: None,
        kind: QuotaKind::Cpus,
        setting: limit,
    }];
    master.receives(
        CLIENT_PEER,
        change_access(AccessChange::SetQuotas { changes }),
    );
    assert_eq!(demand(&mut master).workers, 1);
    master.receives_from(
        ANN,
        change_job(job(2), JobStep::SetTimeLimit(Some(3_600_000))),
    );
    assert_eq!(
        demand(&mut master),
        WorkerDemand {
            too_long: Some(2),
            ..WorkerDemand::default()
        }
    );
    master.receives_from(ANN, change_job(job(2), JobStep::Hold));
    assert_eq!(demand(&mut master), WorkerDemand::default());
}

#[test]
fn an_allocator_whose_workers_cannot_mount_learns_of_a_job_that_needs_it() {
    let mut master = with_ann();
    let mut spec = a_spec(1);
    spec.project.project_dir = Some("/home/ann/project".into());
    master.receives_from(ANN, submit(1, J1, &spec));
    assert_eq!(demand(&mut master).workers, 1);

    let mut plan = a_plan();
    plan.offer.copies_workspaces = true;
    master.receives_from(ANN, change_access(AccessChange::SetAllocator(plan)));
    let allocator = "a".into();

    assert_eq!(
        master.asks_as(ANN, Role::Client, GetDemand { allocator }),
        Ok(WorkerDemand {
            needs_mount: Some(1),
            ..WorkerDemand::default()
        })
    );
}

#[test]
fn work_that_connected_workers_will_soon_do_needs_no_allocation() {
    let mut master = with_ann();
    master.receives_from(ANN, submit(1, J1, &a_spec(1_000)));
    assert_eq!(demand(&mut master).workers, 125);
    let ephemeral_worker = add_ephemeral_worker(&mut master, 1);
    master.registers(W1_PEER, &ephemeral_worker);
    let with_idle_ephemeral_worker = demand(&mut master);
    assert_eq!(
        (
            with_idle_ephemeral_worker.workers,
            with_idle_ephemeral_worker.registered.len()
        ),
        (124, 1)
    );

    // Chunks take a second, so a worker finishes 480 chunks in a minute.
    let result = ChunkResult {
        duration_us: 1_000_000,
        ..a_result()
    };
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.receives(
        CLIENT_PEER,
        change_node(
            1,
            ephemeral_worker.node,
            NodeStep::Leave {
                boot: ephemeral_worker.boot,
            },
        ),
    );
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[result; 10])]).frame(),
    );
    assert_eq!(demand(&mut master).workers, 3);
    master.runs(J1, 10, 17, W1);
    assert_eq!(demand(&mut master).workers, 0);

    // The same chunks on a worker that is about to end.
    let mut ending = a_node(W1, Role::Worker, 2);
    ending.offer.ends_at = Some(wire::WallTime(1));
    master.registers(W1_PEER, &ending).runs(J1, 27, 17, W1);
    assert_eq!(demand(&mut master).workers, 3);
}
