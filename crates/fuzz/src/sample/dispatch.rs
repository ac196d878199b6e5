//! Messages of workers and load balancers.

use wire::capabilities::{Capabilities, Capability, MissingCapability};
use wire::capability_report::{CapabilityReport, Unreachable};
use wire::credit::{
    Credit, CreditReport, FailureStreak, JobCredit, PreemptibleRun, StreakFailure, WorkerCapacity,
};
use wire::explanation::Explanation;
use wire::gang::{
    GangPhase, GangStart, GangState, GangStates, MemberAddress, MemberReport, MemberReports,
};
use wire::job::JobBody;
use wire::record::{RunLoad, records_bytes};
use wire::running::encode_running;
use wire::*;

use super::subject::{
    BALANCER, BOOT, CHUNKS, EPOCH, JOBS, MASTER, OTHER_WORKER, WORKER, input_files, items,
    plain_spec, spec,
};
use crate::messages::balancer_heartbeat;

/// Returns a body that starts with the credit of a worker on which `holding` short chunks run, and
/// the length of the credit.
pub(super) fn with_credit(number: u64, holding: u32, rest: &[u8]) -> (Vec<u8>, u32) {
    let total = Resources {
        cpus_milli: 2_000,
        memory: 4 << 30,
        gpus_milli: 1_000,
        ..Resources::default()
    };
    let held = Resources {
        cpus_milli: u64::from(holding) * 1_000,
        ..Resources::default()
    };
    let mut capacity = WorkerCapacity::unused(&total, 8);
    capacity.free.subtract(&held, 1);

    let job = JobCredit {
        open_ended: Vec::new(),
        job: JOBS[0],
        holding,
        held,
        ends_at: vec![Instant(2_000_000)],
        prefetched: 1,
        queued_at: Some(Instant(5)),
        chunk_time_us: Some(20_000),
        preemptible: vec![PreemptibleRun {
            chunk: 0,
            attempt: 1,
            started_at: Instant(3),
            is_ending: false,
        }],
        backfilled: 1,
        has_succeeded: false,
    };
    let failures = (1..=5).map(|number| StreakFailure {
        is_excused: false,
        number,
        job: JOBS[0],
    });
    let streak = FailureStreak {
        failures: failures.collect(),
        is_trying: false,
    };
    let credit = Credit {
        capacity_if_preempted: (holding > 0).then(|| WorkerCapacity::unused(&total, 8)),
        streaks: [(wire::AccountId::First, streak)].into(),
        capacity,
        chunks: 5,
        jobs: Vec::from_iter((holding > 0).then_some(job)),
        ..Credit::default()
    };

    CreditReport {
        number,
        clock: Instant(1_000),
        record: &credit.to_record(),
    }
    .before(rest)
}

pub(super) fn worker_statuses() -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let status = WorkerStatus {
        boot: BOOT,
        epoch: EPOCH,
        seen_sequence: 1,
        ..WorkerStatus::DEFAULT
    };

    for worker in [WORKER, OTHER_WORKER] {
        frames.push(status.frame(worker, b""));
        frames.push(status.seed_frame(worker, b""));

        let items = &items(JOBS[0])[..2];
        let load = Some(RunLoad {
            cpus_milli: 900,
            memory: 1 << 20,
            totals: None,
        });
        let running = encode_running(
            items,
            [7, 900, 5].map(|age| (Duration::from_micros(age), load)),
        );
        frames.push(
            WorkerStatus {
                num_items: 2,
                ..status
            }
            .frame(worker, &running),
        );
        for (number, holding) in [(2, 2), (5, 1), (6, 0)] {
            let (body, credit_length) = with_credit(number, holding, &running);
            frames.push(
                WorkerStatus {
                    num_items: 2,
                    credit_length,
                    ..status
                }
                .frame(worker, &body),
            );
        }

        for state in [
            StatusState::Accepted,
            StatusState::Fetching,
            StatusState::Running,
            StatusState::Killed,
        ] {
            let status = WorkerStatus {
                job_uuid: JOBS[0],
                state: state as u8,
                count: 3,
                ..status
            };
            frames.push(status.frame(worker, b""));
        }
    }
    frames
}

/// Returns messages from workers to load balancers, except statuses.
pub(super) fn worker_inventories() -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    for worker in [WORKER, OTHER_WORKER] {
        for job in JOBS {
            let items = items(job);
            let (body, credit_length) = with_credit(3, 2, records_bytes(&items));
            let inventory = Inventory {
                boot: BOOT,
                epoch: EPOCH,
                seen_sequence: 1,
                credit_length,
                num_items: items.len() as u32,
                ..Inventory::DEFAULT
            };
            frames.push(inventory.frame(worker, &body));
            let answer = RetractAnswer {
                boot: BOOT,
                epoch: EPOCH,
                sequence: 1,
                seen_sequence: 1,
                credit_length,
                ..RetractAnswer::DEFAULT
            };
            frames.push(answer.frame(worker, &body));
        }
        frames.push(
            Killed {
                request: 1,
                boot: BOOT,
                ..Killed::DEFAULT
            }
            .frame(worker, b""),
        );
    }
    frames
}

/// Returns a worker's capability report.
pub(super) fn capability_report() -> Vec<u8> {
    let capability_report = CapabilityReport {
        capabilities: Capabilities {
            missing_capabilities: vec![MissingCapability {
                capability: Capability::Overlay,
                why: "permission denied".into(),
                fix: "allow it".into(),
            }],
            mount: Some("/mnt".into()),
            scratch: "/var/tmp".into(),
        },
        unreachable: vec![Unreachable {
            node: BALANCER,
            address: "head:7101".into(),
            why: "timed out".into(),
        }],
        has_dialed: true,
        health_failure: Some("GPU 1 is lost".into()),
    };
    let fixed = WorkerCapabilityReport {
        boot: BOOT,
        ..WorkerCapabilityReport::DEFAULT
    };
    fixed.frame(WORKER, &capability_report.to_record())
}

/// Returns a client's upload in response to a worker's file request.
pub(super) fn workspace_upload() -> Vec<u8> {
    let answer = workspace::WorkspaceUpload {
        is_software: true,
        layer: Some(FileId::of(Hash([1; 32]))),
        paths: vec![b"/home/ann/data".to_vec()],
    };
    let fixed = ExtendWorkspace {
        request: 1,
        job_uuid: JOBS[0],
        ..ExtendWorkspace::DEFAULT
    };
    fixed.frame(WORKER, &answer.to_record())
}

/// Returns a worker's request for a lease, and the master's reply.
pub(super) fn leases() -> Vec<Vec<u8>> {
    let items = &items(JOBS[0])[..2];
    let request = LeaseRequest {
        request: 1,
        boot: BOOT,
        num_items: 2,
        ..LeaseRequest::DEFAULT
    };
    let reply = LeaseReply {
        request: 1,
        boot: BOOT,
        lease_ms: 30_000,
        num_items: 2,
        ..LeaseReply::DEFAULT
    };

    let changed = wire::GangChanged {
        boot: BOOT,
        ..wire::GangChanged::DEFAULT
    };
    let [reports, states] = gang_records().map(|record| [records_bytes(items), &record].concat());
    vec![
        request.frame(WORKER, &reports),
        reply.frame(MASTER, &states),
        changed.frame(MASTER, b""),
    ]
}

/// Returns the `MemberReports` and the `GangStates` of a gang with one member.
fn gang_records() -> [Vec<u8>; 2] {
    let address = MemberAddress {
        ip: "10.0.0.1".into(),
        ..MemberAddress::default()
    };
    let report = MemberReport {
        job: JOBS[0],
        chunk: 0,
        attempt: 1,
        address: Some(address.clone()),
        phase: GangPhase::Running,
    };
    let state = GangState {
        job: JOBS[0],
        chunk: 0,
        attempt: 1,
        start: GangStart {
            rank: 0,
            members: vec![address],
            secret: wire::Hash::NIL,
        },
        phase: GangPhase::Stopping,
        ends: Vec::new(),
    };

    [
        MemberReports { all: vec![report] }.to_record(),
        GangStates { all: vec![state] }.to_record(),
    ]
}

/// Returns messages from load balancers to workers and masters.
pub(super) fn balancer_messages() -> Vec<Vec<u8>> {
    let mut frames = vec![
        InventoryRequest {
            epoch: EPOCH,
            ..InventoryRequest::DEFAULT
        }
        .frame(BALANCER, b""),
    ];
    for (job, spec) in JOBS.into_iter().zip([plain_spec(), spec()]) {
        let inputs = input_files(&spec);
        let request = WorkerRequest {
            job_uuid: job,
            num_input_files: inputs.len() as u64,
            count: 4,
            chunk_count: CHUNKS,
            epoch: EPOCH,
            sequence: 1,
            worker_boot: BOOT,
            job_number: 1,
            ..WorkerRequest::DEFAULT
        };

        let body = JobBody::encode(b"", &inputs, &spec);
        frames.extend([
            request.frame(BALANCER, &body),
            request.seed_frame(BALANCER, &body),
        ]);
        for (first, sequence) in [(4, 2), (8, 3), (12, 4)] {
            let behind = first % 8;
            let known = WorkerRequest {
                num_input_files: 0,
                first,
                sequence,
                behind,
                is_known: true,
                ..request
            };
            frames.push(known.frame(BALANCER, b""));
        }

        let retract = Retract {
            job_uuid: job,
            count: 4,
            epoch: EPOCH,
            sequence: 2,
            worker_boot: BOOT,
            ..Retract::DEFAULT
        };
        frames.push(retract.frame(BALANCER, b""));
        let kill = Kill {
            request: 1,
            job_uuid: job,
            count: 4,
            epoch: EPOCH,
            index: 9,
            ..Kill::DEFAULT
        };
        frames.push(kill.frame(BALANCER, b""));
        frames.push(balancer_heartbeat(BOOT, EPOCH, &[WORKER]));
    }

    let explained = JobExplained {
        request: 1,
        ..JobExplained::DEFAULT
    };
    frames.push(explained.frame(BALANCER, &Explanation::default().to_record()));
    frames
}
