//! Valid messages of every kind, from which the targets start.
//!
//! They share a small set of nodes, jobs and numbers, so that one message often refers to the subject of another.

use wire::change::*;
use wire::credit::{Credit, CreditReport, JobCredit, WorkerRoom};
use wire::event::{JobOwner, LogEvent};
use wire::explanation::Explanation;
use wire::job::{
    ChunkLimits, Dependency, Input, Invocation, JobAdditions, JobBody, JobControl, JobInputs,
    JobOutputs, JobSpec, RetryOn, RetryPolicy, Service, StartRules,
};
use wire::query::*;
use wire::quota::{LimitKind, LimitSetting, QuotaChange, Quotas};
use wire::record::{ChunkItem, NodeList, NodeRecord, RunLoad, StoredFile, holding, records_bytes};
use wire::result::{Bundle, ChunkResult};
use wire::run::Run;
use wire::running::encode_running;
use wire::*;

use crate::messages::a_finished_chunk;
pub use crate::messages::{
    BALANCER, CLIENT, RECEIPT_KEY, STORAGE, W1 as WORKER, W2 as OTHER_WORKER,
};
use crate::messages::{
    J1, J2, a_file, a_node, a_result, a_spec, balancer_heartbeat, failed, hello, record_file,
    submit_graph, submit_with, submit_with_additions, succeeded,
};

pub const MASTER: NodeId = NodeId([0xA1; 16]);
/// Keys of an operator, an invitation and an account.
pub const KEYS: [ClientKey; 3] = [ClientKey([0; 32]), ClientKey([11; 32]), ClientKey([12; 32])];
pub const JOBS: [JobId; 2] = [J1, J2];
/// The job of a reserved container.
pub const RESERVED: JobId = JobId([30; 16]);
/// The boot of every node.
pub const BOOT: BootNonce = BootNonce(1 << 32 | 0xABCD);
pub const EPOCH: u64 = 1;
/// Number of chunks of each job.
pub const CHUNKS: u32 = 12;
/// The id of a cluster founded by `MASTER`.
pub const CLUSTER: [u8; 16] = [
    187, 130, 114, 26, 158, 88, 40, 11, 36, 204, 215, 55, 195, 108, 242, 114,
];
pub const OPERATOR_SECRET: [u8; 32] = [9; 32];
pub const WALL: u64 = 1_795_513_666_000_000;

pub fn genesis() -> ledger::Genesis {
    let key = ledger::action::public_key(&OPERATOR_SECRET);
    ledger::Genesis {
        cluster: CLUSTER,
        ..ledger::Genesis::new(vec![(name("operator"), key)])
    }
}

fn name(text: &str) -> ledger::Name {
    text.parse().expect("it is a valid name")
}

/// Commands to the ledger, in a valid order.
fn commands() -> Vec<Vec<u8>> {
    use ledger::Kind::{CreateToken, IssueToken, RegisterMarketWorker, StartPackage};
    let (operator, contract) = (
        name("operator").0.to_le_bytes(),
        name("zgtoken").0.to_le_bytes(),
    );
    let amount = "500.0000 ZIG"
        .parse::<ledger::Asset>()
        .expect("it is a valid amount")
        .encode();
    let bodies = [
        (CreateToken, [&contract[..], &operator, &amount].concat()),
        (
            IssueToken,
            [&contract[..], &operator, &amount, &[0; 4]].concat(),
        ),
        (
            RegisterMarketWorker,
            [&[0; 16][..], &[1, 0, 0, 0, b'w'], &[0; 6]].concat(),
        ),
        (StartPackage, b"\x01\0\0\0p".to_vec()),
    ];
    let sign = |(nonce, (kind, body)): (u64, (ledger::Kind, Vec<u8>))| {
        let command = ledger::action::sign(
            CLUSTER,
            name("operator"),
            nonce,
            kind,
            &body,
            &OPERATOR_SECRET,
        );
        LedgerCommand {
            request: 100 + nonce,
            ..LedgerCommand::DEFAULT
        }
        .frame(CLIENT, &command)
    };
    (1..).zip(bodies).map(sign).collect()
}

pub fn node(node: NodeId, role: Role) -> NodeRecord {
    a_node(node, role, BOOT.start_counter())
}

pub fn nodes() -> [NodeRecord; 5] {
    [
        node(MASTER, Role::Master),
        node(BALANCER, Role::LoadBalancer),
        node(WORKER, Role::Worker),
        node(OTHER_WORKER, Role::Worker),
        node(STORAGE, Role::Storage),
    ]
}

pub fn stored_file(content: &[u8]) -> StoredFile {
    StoredFile {
        class: FileClass::Result,
        ..a_file(content)
    }
}

/// A spec that uses fields of most subjects.
pub fn spec() -> JobSpec {
    let input = stored_file(b"input");
    JobSpec {
        name: b"name".to_vec(),
        array: ArraySpec {
            parts: vec![(1, 19, 2), (40, 41, 1)],
            running_max: Some(3),
        },
        command: Invocation {
            arguments: vec![b"sh".to_vec(), b"-c".to_vec(), b"echo {}".to_vec()],
            environment: [(b"KEY".to_vec(), b"VALUE".to_vec())].into(),
            ..Invocation::default()
        },
        inputs: JobInputs {
            files: vec![Input {
                hash: input.hash,
                file_length: input.length,
                piece: Some((1, 2)),
                path: b"a/b".to_vec(),
                ..Input::default()
            }],
            stdin: Some(0),
            ..JobInputs::default()
        },
        outputs: JobOutputs {
            patterns: vec![b"*.txt".to_vec()],
            ..JobOutputs::default()
        },
        retry: RetryPolicy {
            count: 2,
            on: RetryOn {
                exit_codes: Some(vec![1, 2]),
                ..RetryOn::default()
            },
            max_fails: Some(5),
            ..RetryPolicy::default()
        },
        limits: ChunkLimits {
            time_limit_ms: Some(60_000),
            ..ChunkLimits::default()
        },
        ..JobSpec::default()
    }
}

pub fn plain_spec() -> JobSpec {
    JobSpec {
        retry: RetryPolicy {
            count: 1,
            crash_limit: 2,
            ..a_spec(CHUNKS).retry
        },
        ..a_spec(CHUNKS)
    }
}

pub fn submit(request: u64, job: JobId, spec: &JobSpec) -> Vec<u8> {
    submit_with(request, job, spec, &input_files(spec))
}

fn input_files(spec: &JobSpec) -> Vec<FileId> {
    spec.inputs
        .files
        .iter()
        .map(|input| FileId::of(input.hash))
        .collect()
}

pub fn items(job: JobId) -> Vec<ChunkItem> {
    let item = |first, count, attempt, state| {
        ChunkItem::new(job, ChunkRange::new(first, count), attempt, state)
    };
    vec![
        item(0, 2, 1, holding::RUNNING),
        item(2, 3, 1, holding::QUEUED),
        item(6, 1, 2, holding::ENDED_WELL),
        item(8, 1, 1, holding::ENDED_BADLY),
    ]
}

/// Results of every kind.
fn all_results() -> Vec<Vec<u8>> {
    let file = stored_file(b"outputs of some chunks");
    let bundle = Bundle {
        file: file.file,
        offset: 3,
        index_length: 2,
        stdout_length: 5,
        outputs_length: 7,
        digest: Hash([8; 32]),
        ..Bundle::default()
    };
    let result = ChunkResult {
        started_at: Some(WallTime(WALL)),
        ..a_result()
    };
    let written = ChunkResult {
        bundle: Some(bundle),
        ..result
    };
    let killed = ChunkResult {
        exit_code: None,
        signal: Some(9),
        cause: Cause::Signal,
        ..result
    };
    let exited = ChunkResult {
        exit_code: Some(2),
        cause: Cause::Exit,
        started_at: Some(WallTime(WALL + 5)),
        ..result
    };
    let never = ChunkResult {
        started_at: None,
        exit_code: None,
        cause: Cause::Policy,
        ..result
    };
    let mut frames = Vec::new();
    for job in JOBS {
        let runs = [
            Run::new(0, [result, result, written]),
            Run::new(5, [result]),
        ];
        frames.push(succeeded(WORKER, job, &runs).file(file.clone()).frame());
        let mut second_attempt = succeeded(WORKER, job, &[Run::new(3, [result; 4])]);
        second_attempt.fixed.attempt = 2;
        frames.push(second_attempt.frame());
        frames.push(
            failed(
                WORKER,
                job,
                1,
                &[Run::new(2, [killed, exited, exited, never])],
            )
            .frame(),
        );
        frames.push(failed(WORKER, job, 2, &[Run::new(2, [exited, killed])]).frame());
    }
    frames
}

fn lost(job: JobId, has_newer_boot: bool) -> Vec<u8> {
    let items = items(job);
    let fixed = Lost {
        request: 4,
        worker_uuid: WORKER,
        worker_boot: BOOT,
        epoch: EPOCH,
        boot: BOOT,
        num_items: items.len() as u32,
        has_newer_boot,
        ..Lost::DEFAULT
    };
    fixed.frame(BALANCER, records_bytes(&items))
}

/// Messages that can become log entries.
pub fn requests() -> Vec<Vec<u8>> {
    let file = stored_file(b"input");
    let mut frames = vec![record_file(3, &file)];
    frames.extend([
        submit(1, JOBS[0], &plain_spec()),
        submit(2, JOBS[1], &spec()),
    ]);
    let after = vec![Dependency::on(DependencyKind::Each, JOBS[0])];
    let parts = [
        (JobId([21; 16]), plain_spec()),
        (
            JobId([22; 16]),
            JobSpec {
                start: StartRules {
                    after,
                    ..plain_spec().start
                },
                ..plain_spec()
            },
        ),
    ];
    frames.push(submit_graph(3, JobId([20; 16]), b"graph", &parts));
    frames.extend(nodes().iter().map(|node| hello(1, node)));
    frames.extend(all_results());
    for are_lost in [false, true] {
        let fixed = DropFiles {
            request: 7,
            boot: BOOT,
            are_lost,
            num_files: 1,
            ..DropFiles::DEFAULT
        };
        frames.push(fixed.frame(STORAGE, &file.file.0));
    }
    for step in [
        PinStep::Pin {
            seconds: 60,
            name: Some(b"name".to_vec()),
        },
        PinStep::Unpin,
        PinStep::Delete,
    ] {
        frames.push(
            PinFile {
                file_uuid: file.file,
                ..PinFile::DEFAULT
            }
            .frame(CLIENT, &step.to_record()),
        );
    }
    for job in JOBS {
        frames.extend([lost(job, false), lost(job, true)]);
        frames.extend(membership_changes());
        frames.extend(access_changes());
        let cancel = CancelJob {
            request: 5,
            job_uuid: job,
            ..CancelJob::DEFAULT
        };
        frames.push(
            CancelJob {
                first: 4,
                count: 3,
                ..cancel
            }
            .frame(CLIENT, b""),
        );
        frames.push(cancel.frame(CLIENT, b""));
        let sharing = Sharing {
            with: Audience::Everybody,
            is_shared: true,
        };
        frames.push(
            ShareJob {
                request: 8,
                job_uuid: job,
                ..ShareJob::DEFAULT
            }
            .frame(CLIENT, &sharing.to_record()),
        );
        for step in [
            JobStep::Hold,
            JobStep::Release,
            JobStep::SetPriority(5),
            JobStep::SetRunningMax(Some(5)),
            JobStep::BeginAt(Some(WallTime(5))),
            JobStep::SetTimeLimit(Some(5)),
            JobStep::SetMemory(5),
            JobStep::SetUrgent(true),
        ] {
            frames.push(
                ChangeJob {
                    request: 9,
                    job_uuid: job,
                    ..ChangeJob::DEFAULT
                }
                .frame(CLIENT, &step.to_record()),
            );
        }
        let record = a_finished_chunk(0, a_result());
        let earlier = segment::Segment {
            job: J1,
            records: vec![record],
        }
        .encode();
        frames.push(
            AdoptResults {
                request: 10,
                job_uuid: job,
                ..AdoptResults::DEFAULT
            }
            .frame(CLIENT, &earlier),
        );
        frames.push(
            ForgetJob {
                job_uuid: job,
                ..ForgetJob::DEFAULT
            }
            .frame(CLIENT, b""),
        );
    }
    frames.extend(commands());
    frames
}

fn membership_changes() -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let new = NewMaster {
        public_key: ClientKey([8; 32]),
        name: "m2".into(),
        endpoint: "tcp://127.0.0.1:3".into(),
        raft_endpoint: "tcp://127.0.0.1:4".into(),
    };
    for step in [
        MasterStep::Add(new),
        MasterStep::Promote,
        MasterStep::Remove,
    ] {
        let fixed = ChangeMaster {
            request: 6,
            subject: OTHER_WORKER,
            ..ChangeMaster::DEFAULT
        };
        frames.push(fixed.frame(CLIENT, &step.to_record()));
    }
    frames.push(
        wire::SwitchBuild {
            request: 6,
            ..wire::SwitchBuild::DEFAULT
        }
        .frame(CLIENT, b"9.0.0+0123"),
    );
    let forget = NodeStep::Forget { are_lost: false };
    for (step, subject) in [
        (NodeStep::Drain, STORAGE),
        (NodeStep::Undrain, STORAGE),
        (forget, OTHER_WORKER),
    ] {
        frames.push(
            ChangeNode {
                request: 7,
                subject,
                ..ChangeNode::DEFAULT
            }
            .frame(CLIENT, &step.to_record()),
        );
    }
    frames
}

fn access_changes() -> Vec<Vec<u8>> {
    let account = "ann".parse().expect("it is a valid name");
    let changes = [
        AccessChange::Invite(NewInvitation::new(account, KEYS[1], Role::Client, 60)),
        AccessChange::Join {
            key: KEYS[2],
            node: CLIENT,
            is_guest: false,
        },
        AccessChange::Remove {
            account,
            heir: None,
        },
        AccessChange::Revoke {
            key: KEYS[2],
            with_joined: false,
        },
        AccessChange::Revoke {
            key: KEYS[1],
            with_joined: true,
        },
        AccessChange::AddToken(NewToken {
            account,
            key: KEYS[2],
            scope: Scope::Read,
            seconds: Some(60),
            note: "n".into(),
        }),
        AccessChange::AddGateway {
            url: "https://example.org/zg".into(),
        },
        AccessChange::SetQuotas {
            changes: quota_changes(),
        },
        AccessChange::SetUnixUser {
            account,
            user: Some(NamedUser {
                id: 1001,
                name: "ann".into(),
            }),
        },
    ];
    let fixed = ChangeAccess {
        request: 7,
        ..ChangeAccess::DEFAULT
    };
    changes
        .iter()
        .map(|change| fixed.frame(CLIENT, &change.to_record()))
        .collect()
}

fn quota_changes() -> Vec<QuotaChange> {
    let setting = Some(LimitSetting {
        amount: Some(3_000),
    });
    vec![
        QuotaChange::Limit {
            account: None,
            kind: LimitKind::Cpus,
            setting,
        },
        QuotaChange::Pool {
            name: "licence".into(),
            amount: Some(2),
        },
    ]
}

/// A body that starts with the credit of a worker on which `holding` short chunks run, and the length of the credit.
fn with_credit(number: u64, holding: u32, rest: &[u8]) -> (Vec<u8>, u32) {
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
    let mut room = WorkerRoom::unused(&total, 8);
    room.free.subtract(&held, 1);
    let job = JobCredit {
        job: JOBS[0],
        holding,
        held,
        ends_at: vec![Instant(2_000_000)],
        prefetched: 1,
        queued_at: Some(Instant(5)),
        chunk_time_us: Some(20_000),
        failures: 3,
        has_succeeded: false,
    };
    let credit = Credit {
        room,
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

fn worker_statuses() -> Vec<Vec<u8>> {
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

/// Messages from workers to load balancers, except statuses.
fn worker_inventories() -> Vec<Vec<u8>> {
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
                job_uuid: job,
                count: CHUNKS,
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

/// Messages from load balancers to workers and masters.
fn balancer_messages() -> Vec<Vec<u8>> {
    let mut frames = vec![
        InventoryRequest {
            epoch: EPOCH,
            boot: BOOT,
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

/// Events of every kind, in a valid order.
pub fn events(submits: &[Vec<u8>; 2]) -> Vec<LogEvent<'_>> {
    let [first, second] = JOBS;
    let ranges = vec![ChunkRange::new(0, 2), ChunkRange::new(5, 1)];
    let mut quotas = Quotas::default();
    quota_changes()
        .into_iter()
        .for_each(|change| quotas.apply(change));
    vec![
        LogEvent::NodeRegistered {
            node: node(WORKER, Role::Worker),
        },
        LogEvent::EpochGranted {
            load_balancer: BALANCER,
            boot: BOOT,
            epoch: EPOCH,
        },
        LogEvent::JobAccepted {
            number: 1,
            submitted_at: WallTime(WALL),
            owner: JobOwner::default(),
            frame: (&submits[0][..]).into(),
        },
        LogEvent::ChunksEnded {
            job: first,
            state: ChunkState::Finished,
            ranges: ranges.clone(),
        },
        LogEvent::JobPlaced {
            job: first,
            nodes: vec![WORKER],
            is_exclusive: true,
            admitted: Vec::new(),
        },
        LogEvent::HolderFreed {
            job: first,
            worker: WORKER,
            boot: BOOT,
            attempt_max: 1,
            ranges: ranges.clone(),
        },
        LogEvent::ChunksWaiting {
            job: first,
            attempt: 2,
            wait_ms: 5,
            ranges,
        },
        LogEvent::JobSnapshot {
            number: 2,
            submitted_at: WallTime(WALL),
            owner: JobOwner::default(),
            frame: (&submits[1][..]).into(),
            ended: vec![(ChunkState::Failed, ChunkSet::full(3))],
            attempts: vec![(ChunkRange::new(4, 2), 3)],
            blocked: ChunkSet::full(1),
            control: JobControl {
                running_max: Some(2),
                ..JobControl::default()
            },
        },
        LogEvent::ChunksReleased {
            job: second,
            ranges: vec![ChunkRange::new(0, 1)],
        },
        LogEvent::JobChanged {
            job: second,
            control: JobControl {
                is_held: true,
                ..JobControl::default()
            },
        },
        LogEvent::JobEnded {
            job: second,
            state: JobState::Failed,
            at: WallTime(WALL),
        },
        LogEvent::QuotasChanged { quotas },
    ]
}

/// Messages from masters.
fn master_messages() -> Vec<Vec<u8>> {
    let list = NodeList {
        nodes: nodes().into(),
    }
    .to_record();
    let mut frames = vec![
        NodeWelcome {
            request: BOOT.0.rotate_left(32) + 1,
            index: 5,
            term: 1,
            epoch: 1,
            nodes_version: 1,
            ..NodeWelcome::DEFAULT
        }
        .frame(MASTER, &list),
        LeaderHeartbeat {
            term: 1,
            index: 5,
            epoch: 1,
            is_leader: true,
            ..LeaderHeartbeat::DEFAULT
        }
        .frame(MASTER, b""),
        LedgerReply {
            request: 1,
            term: 1,
            index: 5,
            ..LedgerReply::DEFAULT
        }
        .frame(MASTER, &[0; 38]),
        OutputRead {
            request: 1,
            attempt: 1,
            ..OutputRead::DEFAULT
        }
        .frame(MASTER, b"line"),
        ReadOutput {
            request: 1,
            job_uuid: JOBS[0],
            attempt: 1,
            stream: 1,
            ..ReadOutput::DEFAULT
        }
        .frame(MASTER, b""),
        RequeueChunk {
            request: 1,
            job_uuid: JOBS[0],
            attempt: 1,
            ..RequeueChunk::DEFAULT
        }
        .frame(MASTER, b""),
        ChunkRequeued {
            request: 1,
            was_running: true,
            ..ChunkRequeued::DEFAULT
        }
        .frame(MASTER, b""),
        wire::SignalChunk {
            job_uuid: JOBS[0],
            attempt: 1,
            signal: 10,
            ..wire::SignalChunk::DEFAULT
        }
        .frame(MASTER, b""),
        wire::ChunkSignaled {
            request: 1,
            was_running: true,
            ..wire::ChunkSignaled::DEFAULT
        }
        .frame(MASTER, b""),
        wire::MasterNotice {
            generation: 1,
            is_full: true,
            ..wire::MasterNotice::DEFAULT
        }
        .frame(MASTER, b""),
        session(MASTER),
        ExplainJob {
            request: 1,
            job_uuid: JOBS[0],
            ..ExplainJob::DEFAULT
        }
        .frame(MASTER, b""),
        SessionReply {
            request: 1,
            is_found: true,
            ..SessionReply::DEFAULT
        }
        .frame(MASTER, b"line"),
        Committed {
            request: 1,
            term: 1,
            index: 5,
            changed: 1,
            ..Committed::DEFAULT
        }
        .frame(MASTER, b""),
        JobAccepted {
            request: 1,
            job_uuid: JOBS[0],
            number: 1,
            index: 5,
            ..JobAccepted::DEFAULT
        }
        .frame(MASTER, b""),
        Answer {
            request: 1,
            index: 5,
            ..Answer::DEFAULT
        }
        .frame(MASTER, &list),
        CopyFiles {
            num_files: 1,
            ..CopyFiles::DEFAULT
        }
        .frame(MASTER, &[7; 16]),
        ReconcileFiles {
            last: FileId([0xFF; 16]),
            num_files: 1,
            ..ReconcileFiles::DEFAULT
        }
        .frame(MASTER, &[7; 17]),
        StateHash {
            index: 5,
            hash: Hash([3; 32]),
            ..StateHash::DEFAULT
        }
        .frame(MASTER, b""),
        error_frame(
            MASTER,
            ErrorCode::NotLeader,
            Some(Kind::NodeHello),
            1,
            JOBS[0],
            "tcp://127.0.0.1:2",
        ),
        error_frame(
            WORKER,
            ErrorCode::UnknownJob,
            Some(Kind::WorkerRequest),
            1,
            JOBS[0],
            "no such job",
        ),
        error_frame(
            STORAGE,
            ErrorCode::FileUnknown,
            Some(Kind::FileRequest),
            1,
            JobId::NIL,
            "no such file",
        ),
    ];
    for job in JOBS {
        let confirmed = ResultConfirmed {
            batch: 1,
            job_uuid: job,
            index: 5,
            ..ResultConfirmed::DEFAULT
        };
        frames.push(confirmed.frame(MASTER, b""));
    }
    let submits = [
        submit(1, JOBS[0], &plain_spec()),
        submit(2, JOBS[1], &plain_spec()),
    ];
    for (at, event) in (0..).zip(events(&submits)) {
        let mut body = Writer::new();
        event.encode(&mut body);
        let batch = WatchBatch {
            request: 1,
            after: at,
            index: at + 1,
            term: 1,
            num_events: 1,
            is_snapshot: matches!(event, LogEvent::JobSnapshot { .. }),
            ..WatchBatch::DEFAULT
        };
        frames.push(batch.frame(MASTER, &body.bytes));
    }
    frames
}

fn session(sender: NodeId) -> Vec<u8> {
    let step = SessionStep {
        start: Some(SessionCommand {
            terminal: b"dumb".to_vec(),
            words: vec![b"sh".to_vec()],
        }),
        terminal: Some(TerminalSize {
            rows: 24,
            columns: 80,
        }),
        input: b"ls\n".to_vec(),
        input_offset: 0,
        is_input_complete: false,
        stream: OutputStream::Output,
        offset: 0,
        length: 100,
        is_last: false,
    };
    let fixed = SessionRequest {
        request: 1,
        job_uuid: JOBS[0],
        attempt: 1,
        session: 1,
        ..SessionRequest::DEFAULT
    };
    fixed.frame(sender, &step.to_record())
}

/// One query of each kind.
pub fn questions() -> Vec<AnyQuestion> {
    let (job, file, page) = (JOBS[0], stored_file(b"input").file, Paging::new(1, 3));
    vec![
        ListJobs {
            with_ended: true,
            page,
            ..ListJobs::default()
        }
        .into(),
        GetJob { job }.into(),
        FindJob {
            word: "last".into(),
            is_for_change: true,
        }
        .into(),
        ListChunks { job, page }.into(),
        ListSegments {
            job,
            wants_all: true,
            page,
        }
        .into(),
        ListStates { job, page }.into(),
        ListRemains {
            job,
            first_chunk: 1,
            page,
        }
        .into(),
        ListJobInputs { job, page }.into(),
        GetDefinition { job }.into(),
        ListRunning {
            worker: WORKER,
            page,
        }
        .into(),
        ListFiles {
            is_newest_first: true,
            page,
        }
        .into(),
        GetFile { file }.into(),
        ListFileUsers { file, page }.into(),
        CheckReadable {
            key: KEYS[2],
            files: vec![file],
        }
        .into(),
        CheckShown {
            job,
            files: vec![file],
        }
        .into(),
        CheckStored { files: vec![file] }.into(),
        ListNodes { page }.into(),
        ListInputCounts { page }.into(),
        GetStatus.into(),
        ListAccounts { page }.into(),
        GetOwnAccount.into(),
        FindTokenOwner { key: KEYS[2] }.into(),
        ListEvents { page }.into(),
        GetReceiptKey.into(),
        ViewLedger {
            path: "accounts".into(),
        }
        .into(),
        ReadJournal { position: 1 }.into(),
    ]
}

/// Queries and watches.
fn queries() -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    for (request, question) in (1..).zip(questions()) {
        frames.push(
            Query {
                request,
                ..Query::DEFAULT
            }
            .frame(CLIENT, &question.to_record()),
        );
    }
    frames.push(
        ReadOutput {
            job_uuid: JOBS[0],
            attempt: 1,
            stream: 1,
            ..ReadOutput::DEFAULT
        }
        .frame(CLIENT, b""),
    );
    frames.push(
        RequeueChunk {
            job_uuid: JOBS[0],
            attempt: 1,
            ..RequeueChunk::DEFAULT
        }
        .frame(CLIENT, b""),
    );
    frames.push(session(CLIENT));
    frames.push(
        ExplainJob {
            job_uuid: JOBS[0],
            ..ExplainJob::DEFAULT
        }
        .frame(CLIENT, b""),
    );
    for is_fresh in [false, true] {
        let watch = Watch {
            request: 7,
            is_fresh,
            ..Watch::DEFAULT
        };
        frames.push(watch.frame(BALANCER, b""));
        frames.push(
            Watch {
                job_uuid: JOBS[0],
                ..watch
            }
            .frame(CLIENT, b""),
        );
    }
    frames
}

/// File transfers, from both sides.
fn transfers() -> Vec<Vec<u8>> {
    let file = stored_file(b"input");
    let (file_uuid, file_length, hash) = (file.file, file.length, file.hash);
    let request = FileRequest {
        file_uuid,
        request: 1,
        ..FileRequest::DEFAULT
    };
    let mut receipts = Writer::new();
    receipts.plain(&file.receipts[0]);
    vec![
        request.frame(CLIENT, b""),
        request.seed_frame(CLIENT, b""),
        FileRequest {
            part: FilePart::Outline as u32,
            ..request
        }
        .frame(WORKER, b""),
        FileResponse {
            file_uuid,
            file_length,
            request: 1,
            ..FileResponse::DEFAULT
        }
        .frame(STORAGE, b""),
        PutBegin {
            request: 1,
            upload: 6,
            file_length,
            hash,
            is_checked: true,
            ..PutBegin::DEFAULT
        }
        .frame(CLIENT, b""),
        PutBegin {
            request: 1,
            upload: 6,
            ..PutBegin::DEFAULT
        }
        .frame(WORKER, b""),
        PutBlock {
            upload: 6,
            ..PutBlock::DEFAULT
        }
        .frame(CLIENT, b""),
        PutCommit {
            request: 1,
            upload: 6,
            file_length,
            hash,
            ..PutCommit::DEFAULT
        }
        .frame(CLIENT, b""),
        PutGrant {
            request: 1,
            upload: 6,
            credit: 4,
            ..PutGrant::DEFAULT
        }
        .frame(STORAGE, b""),
        PutAck {
            upload: 6,
            contiguous: file_length,
            credit: 4,
            ..PutAck::DEFAULT
        }
        .frame(STORAGE, b""),
        PutDone {
            request: 1,
            upload: 6,
            file_uuid,
            file_length,
            hash,
            ..PutDone::DEFAULT
        }
        .frame(STORAGE, &receipts.bytes),
        HaveRequest {
            request: 1,
            num_files: 1,
            ..HaveRequest::DEFAULT
        }
        .frame(CLIENT, &file.file.0),
        HaveResponse {
            request: 1,
            num_files: 1,
            ..HaveResponse::DEFAULT
        }
        .frame(STORAGE, &[1]),
    ]
}

/// The value of `RaftMessage::step` for a snapshot, whose message also lists the members.
const SNAPSHOT_STEP: u8 = 8;

/// Raft messages of every type.
pub fn steps(to: NodeId, from: NodeId) -> Vec<Vec<u8>> {
    let step = |step| {
        let mut body = Writer::new();
        body.raw(b"context!");
        let num_members = if step == SNAPSHOT_STEP { 2 } else { 0 };
        if num_members > 0 {
            body.plain(&1).raw(&[0]).plain(&2).raw(&[1]);
        }
        for index in 1..3 {
            body.varint(1)
                .varint(index)
                .raw(&[0])
                .string(b"")
                .string(b"");
        }
        let fixed = RaftMessage {
            to_uuid: to,
            term: 1,
            context_length: 8,
            num_entries: 2,
            num_members,
            step,
            boot: BOOT,
            ..RaftMessage::DEFAULT
        };
        fixed.frame(from, &body.bytes)
    };
    (0..10).map(step).collect()
}

fn of_kinds(frames: Vec<Vec<u8>>, kinds: &[Kind]) -> Vec<Vec<u8>> {
    let of_kind = |kind: &Kind| {
        frames
            .iter()
            .filter(|frame| frame[0] == *kind as u8)
            .cloned()
            .collect::<Vec<_>>()
    };
    kinds.iter().flat_map(of_kind).collect()
}

/// Gives a master nodes, a primary load balancer, an account, and jobs of which one has copies.
pub fn master_opening() -> Vec<Vec<u8>> {
    let mut frames = of_kinds(requests(), &[Kind::NodeHello, Kind::RecordFile]);
    frames.extend(of_kinds(worker_statuses(), &[Kind::WorkerStatus]));
    frames.extend([
        balancer_heartbeat(BOOT, 0, &[]),
        submit(1, JOBS[0], &plain_spec()),
    ]);
    frames.push(submit(
        2,
        JOBS[1],
        &JobSpec {
            redundancy: Some(2),
            ..plain_spec()
        },
    ));
    frames.extend(commands());
    frames
}

/// Makes a load balancer the primary. One worker is full of chunks, and then gets a reserved container; the other has a
/// job that was placed on it, as copies are.
pub fn balancer_opening() -> Vec<Vec<u8>> {
    let service = Service {
        reservation: 1,
        workload: 1,
        port: 31_000,
        until: WallTime(u64::MAX),
        volumes: Vec::new(),
        secrets: [].into(),
    };
    let reserved = JobSpec {
        start: StartRules {
            priority: i32::MAX,
            ..a_spec(1).start
        },
        ..a_spec(1)
    };
    let reserved = submit_with_additions(
        RESERVED,
        &reserved,
        &JobAdditions {
            service: Some(service),
            copy: None,
        },
    );
    let submits = [
        submit(1, JOBS[0], &plain_spec()),
        submit(2, JOBS[1], &plain_spec()),
        reserved,
    ];
    let accepted = |number: usize| LogEvent::JobAccepted {
        number: number as u64 + 1,
        submitted_at: WallTime(WALL),
        owner: JobOwner::default(),
        frame: (&submits[number][..]).into(),
    };
    let batch = |events: &[LogEvent<'_>], is_snapshot| {
        let mut body = Writer::new();
        events.iter().for_each(|event| event.encode(&mut body));
        let num_events = events.len() as u32;
        WatchBatch {
            term: 1,
            num_events,
            is_snapshot,
            ..WatchBatch::DEFAULT
        }
        .frame(MASTER, &body.bytes)
    };
    let mut events: Vec<_> = nodes()
        .into_iter()
        .map(|node| LogEvent::NodeRegistered { node })
        .collect();
    events.extend([
        LogEvent::EpochGranted {
            load_balancer: BALANCER,
            boot: BOOT,
            epoch: EPOCH,
        },
        accepted(0),
        accepted(1),
    ]);
    events.push(LogEvent::JobPlaced {
        job: JOBS[1],
        nodes: vec![OTHER_WORKER],
        is_exclusive: false,
        admitted: Vec::new(),
    });
    let mut frames = of_kinds(master_messages(), &[Kind::NodeWelcome]);
    frames.push(batch(&events, true));
    let (body, credit_length) = with_credit(1, 0, b"");
    let idle = Inventory {
        boot: BOOT,
        epoch: EPOCH,
        credit_length,
        ..Inventory::DEFAULT
    };
    frames.extend([WORKER, OTHER_WORKER].map(|worker| idle.frame(worker, &body)));
    frames.push(batch(
        &[
            accepted(2),
            LogEvent::JobPlaced {
                job: RESERVED,
                nodes: vec![WORKER],
                is_exclusive: false,
                admitted: Vec::new(),
            },
        ],
        false,
    ));
    frames
}

/// Registers a worker, and gives it chunks of two jobs.
pub fn worker_opening() -> Vec<Vec<u8>> {
    let mut frames = of_kinds(master_messages(), &[Kind::NodeWelcome]);
    frames.extend(of_kinds(
        balancer_messages(),
        &[Kind::InventoryRequest, Kind::WorkerRequest],
    ));
    frames
}

/// Registers a storage node that has another one to copy to, and begins uploads.
pub fn storage_opening() -> Vec<Vec<u8>> {
    [
        of_kinds(master_messages(), &[Kind::NodeWelcome]),
        of_kinds(transfers(), &[Kind::PutBegin]),
    ]
    .concat()
}

/// Messages of every kind.
pub fn frames() -> Vec<Vec<u8>> {
    let mut frames = requests();
    for more in [
        worker_statuses(),
        worker_inventories(),
        balancer_messages(),
        master_messages(),
        queries(),
        transfers(),
    ] {
        frames.extend(more);
    }
    frames.extend(steps(MASTER, BALANCER));
    frames
}
