//! Answers to queries.

use crate::scenario::frames::*;
use crate::scenario::*;
use wire::capability_report::{CapabilityReport, Unreachable};
use wire::job::{Input, JobInputs, JobSpec, RetryPolicy};
use wire::query::{
    FindJob, GetFile, GetJob, GetOwnAccount, GetStatus, ListCapabilityReports, ListChunks,
    ListFiles, ListInputCounts, ListJobInputs, ListJobs, ListNodes, ListQuery, ListRunning, Paging,
    StoredInput, TypedQuery,
};
use wire::record::{ChunkCounts, ChunkRecord, InputCounts, JobRecord, NodeInputs, StoredFile};
use wire::{
    Cause, ChunkState, Duration, ErrorCode, FixedPart, JobId, JobState, LoadBalancerHeartbeat,
    NodeId, NodeState, Record, Role, WorkerCapabilityReport, Writer,
};

/// Returns the items of a page, and the key of the next page (0 if there is none).
fn ask<Q: ListQuery>(master: &mut Scenario, query: Q) -> (Vec<Q::Item>, u64) {
    let page = master.asks(query).expect("a page");
    (page.items, page.next.unwrap_or(0))
}

fn chunks_of_j1(master: &mut Scenario) -> (Vec<ChunkRecord>, u64) {
    ask(
        master,
        ListChunks {
            job: J1,
            page: Paging::default(),
        },
    )
}

fn job_by(master: &mut Scenario, text: &str) -> Result<JobRecord, (ErrorCode, String)> {
    master.asks(FindJob {
        word: text.into(),
        is_for_change: false,
    })
}

#[test]
fn a_job_is_selected_by_number_uuid_prefix_or_last() {
    let mut master = a_master().build();
    let (one, two) = (
        "11112222-0000-7000-8000-000000000001",
        "11113333-0000-7000-8000-000000000002",
    );
    for (request, id) in [(1, one), (2, two)] {
        master.receives(
            CLIENT_PEER,
            submit(request, id.parse().unwrap(), &a_spec(3)),
        );
    }
    for (text, number) in [
        ("1", 1),
        ("2", 2),
        ("last", 2),
        (one, 1),
        ("11112222", 1),
        ("1111-3333", 2),
    ] {
        assert_eq!(
            job_by(&mut master, text).map(|job| job.number),
            Ok(number),
            "{text}"
        );
    }
    assert_eq!(
        master
            .asks(GetJob {
                job: one.parse().unwrap()
            })
            .unwrap()
            .number,
        1
    );
    let too_long = format!("{one}0");
    for text in ["3", "abcdef", "11113", "", "job one", "%", &too_long] {
        assert_eq!(
            job_by(&mut master, text),
            Err((ErrorCode::UnknownJob, format!("no job '{text}'")))
        );
    }
    let (code, detail) = job_by(&mut master, "11-11").unwrap_err();
    assert!(
        code == ErrorCode::UnknownJob && detail.contains(one) && detail.contains(two),
        "{detail}"
    );
}

#[test]
fn running_chunks_are_counted() {
    let mut master = a_master().build();
    master.makes_primary(1);
    master.receives(
        CLIENT_PEER,
        submit(
            1,
            J1,
            &JobSpec {
                name: b"count".to_vec(),
                ..a_spec(10)
            },
        ),
    );
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[a_result(), a_result()])]).frame(),
    );
    master.runs(J1, 1, 4, W2);
    let job = job_by(&mut master, "1").unwrap();
    let expected = ChunkCounts {
        waiting: 4,
        running: 4,
        finished: 2,
        ..ChunkCounts::default()
    };
    assert_eq!(
        (job.counts, job.state, job.name.as_slice()),
        (expected, JobState::Running, &b"count"[..])
    );
    assert_eq!(
        (job.command.as_slice(), job.started_at, job.finished_at),
        (&b"true"[..], time(5_000), None)
    );
    let status = master.asks(GetStatus).unwrap();
    assert_eq!(
        (
            status.chunks_running,
            status.chunks_waiting,
            status.jobs_live
        ),
        (4, 4, 1)
    );
    assert_eq!(
        (status.leader, status.primary, status.epoch),
        (MASTER, Some(BALANCER), 1)
    );
}

#[test]
fn a_stale_heartbeat_does_not_make_a_blocked_chunk_running() {
    let mut master = a_master().build();
    master.makes_primary(1);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(2)));
    let mut each = a_spec(2);
    each.start.after = vec![wire::job::Dependency::on(wire::DependencyKind::Each, J1)];
    master.receives(CLIENT_PEER, submit(2, J2, &each));
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[a_result()])]).frame(),
    );
    master.runs(J2, 0, 1, W2);
    master.receives(
        W1_PEER,
        succeeded(W1, J2, &[a_run(0, &[a_result()])])
            .number(2)
            .frame(),
    );
    let expected = ChunkCounts {
        waiting: 1,
        finished: 1,
        ..ChunkCounts::default()
    };
    assert_eq!(job_by(&mut master, "2").unwrap().counts, expected);
}

#[test]
fn a_capability_report_is_bounded_and_ends_with_its_boot() {
    let mut master = a_master().build();
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let unreachable = Unreachable {
        node: W1,
        address: "é".repeat(2_000),
        why: String::new(),
    };
    let capability_report = CapabilityReport {
        unreachable: vec![unreachable; 100],
        ..CapabilityReport::default()
    };
    let fixed = WorkerCapabilityReport {
        boot: boot(1),
        ..WorkerCapabilityReport::DEFAULT
    };
    let frame = fixed.frame(W1, &capability_report.to_record());

    master.receives(W1_PEER, frame.clone());
    let (capability_reports, _) = ask(&mut master, ListCapabilityReports::default());
    let kept = &capability_reports[0].capability_report.unreachable;
    assert_eq!((kept.len(), kept[0].address.len()), (16, 1024));

    master.registers(W1_PEER, &a_node(W1, Role::Worker, 2));
    master.receives(W1_PEER, frame);
    assert_eq!(ask(&mut master, ListCapabilityReports::default()).0, []);
}

#[test]
fn input_statistics_come_from_the_last_heartbeat_or_result() {
    let mut master = a_master().build();
    let inputs = |master: &mut Scenario| ask(master, ListInputCounts::default()).0;
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    assert_eq!(inputs(&mut master), []);
    for bytes_fetched in [7, 9] {
        let counts = InputCounts {
            opens_cached: 2,
            bytes_fetched,
            ..InputCounts::default()
        };
        master.receives(W1_PEER, heartbeat_counting(W1, boot(1), counts));
        assert_eq!(inputs(&mut master), [NodeInputs { node: W1, counts }]);
    }
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(1)));
    let counts = InputCounts {
        opens_passthrough: 3,
        bytes_fetched: 20,
        ..InputCounts::default()
    };
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[a_result()])])
            .counting(counts)
            .frame(),
    );
    assert_eq!(
        inputs(&mut master),
        [NodeInputs { node: W1, counts }],
        "results contain the statistics too"
    );
}

#[test]
fn chunk_records_contain_state_worker_and_result() {
    let mut master = a_master().build();
    let epoch = master.makes_primary(1);
    master.receives(
        CLIENT_PEER,
        submit(
            1,
            J1,
            &JobSpec {
                retry: RetryPolicy {
                    crash_limit: 1,
                    ..a_spec(6).retry
                },
                ..a_spec(6)
            },
        ),
    );
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[a_result()])]).frame(),
    );
    master.receives(
        W1_PEER,
        failed(W1, J1, 1, &[a_run(1, &[exit(3)])]).number(2).frame(),
    );
    master.wait(Duration::from_secs(5));
    master.receives(
        BALANCER_PEER,
        lost(1, (boot(1), epoch), (W2, boot(1)), &[an_item(J1, 2, 1, 1)]),
    );
    master.receives(CLIENT_PEER, cancel(2, J1, 3, 1));
    master.runs(J1, 4, 1, W2);
    let (chunks, next) = chunks_of_j1(&mut master);
    let answers: Vec<_> = chunks
        .iter()
        .map(|c| {
            (
                c.chunk,
                c.state,
                c.node.unwrap_or(wire::NodeId::NIL),
                c.result.map(|r| r.cause),
            )
        })
        .collect();
    let nobody = wire::NodeId::NIL;
    let expected = [
        (0, ChunkState::Finished, W1, Some(Cause::None)),
        (1, ChunkState::Failed, W1, Some(Cause::Exit)),
        (2, ChunkState::Failed, nobody, Some(Cause::WorkerLost)),
        (3, ChunkState::Canceled, nobody, None),
        (4, ChunkState::Running, W2, None),
        (5, ChunkState::Waiting, nobody, None),
    ];
    assert_eq!((answers.as_slice(), next), (&expected[..], 0));
    assert_eq!(chunks[1].result.unwrap().exit_code, Some(3));
}

#[test]
fn chunk_records_contain_start_and_cancel_times() {
    let mut master = a_master().build();
    master.makes_primary(1);
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(4)));
    let ages = [Duration::from_millis(300)];
    master.receives(
        W1_PEER,
        heartbeat_running(W1, boot(1), &[an_item(J1, 1, 1, 1)], &ages),
    );
    master.runs_all(&[(J1, 1, 1, W1), (J1, 2, 1, W2)]);

    let (now, nobody) = (WALL + master.now.0, wire::NodeId::NIL);
    let started_at = now - 300_000;
    let answers = |master: &mut Scenario| {
        let (chunks, _) = chunks_of_j1(master);
        assert!(
            chunks
                .iter()
                .all(|chunk| chunk.attempt == 1 && chunk.result.is_none())
        );
        chunks
            .iter()
            .map(|c| {
                (
                    c.state,
                    c.node.unwrap_or(wire::NodeId::NIL),
                    c.started_at.unwrap_or_default().0,
                    c.finished_at.unwrap_or_default().0,
                )
            })
            .collect::<Vec<_>>()
    };

    use ChunkState::{Canceled, Running, Stopping, Waiting};
    let waiting = (Waiting, nobody, 0, 0);
    assert_eq!(
        answers(&mut master),
        [
            waiting,
            (Running, W1, started_at, 0),
            (Running, W2, now, 0),
            waiting
        ]
    );
    assert_eq!(
        job_by(&mut master, "1").unwrap().started_at,
        time(started_at)
    );

    master.wait(Duration::from_millis(50));
    let canceled_at = WALL + master.now.0;
    master.receives(CLIENT_PEER, cancel(2, J1, 0, 3));
    master.wait(Duration::from_millis(50));
    assert_eq!(answers(&mut master)[1], (Stopping, W1, started_at, 0));

    // The workers never report, so their runs are abandoned.
    master.wait(Duration::from_secs(6));
    let expected = [
        (Canceled, nobody, 0, 0),
        (Canceled, W1, started_at, canceled_at),
        (Canceled, W2, now, canceled_at),
        waiting,
    ];
    assert_eq!(answers(&mut master), expected);
    assert_eq!(
        job_by(&mut master, "1").unwrap().started_at,
        time(started_at)
    );
}

#[test]
fn running_chunks_of_a_worker_are_listed() {
    let mut master = a_master().build();
    let epoch = master.makes_primary(1);
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    for (request, job) in [(1, J1), (2, J2)] {
        master.receives(CLIENT_PEER, submit(request, job, &a_spec(5)));
    }
    let items = [an_item(J1, 1, 3, 1), an_item(J2, 4, 1, 1)];
    master.receives(
        W1_PEER,
        heartbeat_running(W1, boot(1), &items, &[Duration::from_millis(300); 4]),
    );
    let answers = |master: &mut Scenario, node: wire::NodeId| {
        let (chunks, _) = ask(
            master,
            ListRunning {
                worker: node,
                page: Paging::default(),
            },
        );
        assert!(
            chunks
                .iter()
                .all(|it| it.chunk.state == ChunkState::Running && it.chunk.node == Some(W1))
        );
        chunks
            .iter()
            .map(|it| (it.job, it.chunk.chunk))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        answers(&mut master, W1),
        [(J2, 4), (J1, 3), (J1, 2), (J1, 1)]
    );
    assert_eq!(answers(&mut master, W2), []);
    // One chunk ends and one is assigned to another worker before the next heartbeat.
    master.receives(CLIENT_PEER, cancel(3, J1, 3, 1));
    // A loss is accepted only after some seconds of silence.
    master.wait(Duration::from_secs(6));
    master.receives(
        BALANCER_PEER,
        lost(1, (boot(1), epoch), (W1, boot(1)), &[an_item(J1, 2, 1, 1)]),
    );
    assert_eq!(
        answers(&mut master, W1),
        [],
        "it has been silent for too long"
    );
    master.receives(
        W1_PEER,
        heartbeat_running(W1, boot(1), &items, &[Duration::from_secs(6); 4]),
    );
    assert_eq!(
        answers(&mut master, W1),
        [(J2, 4), (J1, 2), (J1, 1)],
        "the lost run has survived"
    );
}

#[test]
fn inputs_are_listed_after_the_job_has_ended() {
    let mut master = a_master()
        .limits(|limits| limits.definition_bytes_max = 0)
        .build();
    master.registers(wire::PeerId(9), &a_node(STORAGE, Role::Storage, 1));
    let files: Vec<_> = (0..120u8).map(|number| a_file(&[number])).collect();
    for (number, file) in files.iter().enumerate() {
        master.receives(CLIENT_PEER, record_file(number as u64, file));
    }
    let input = |(number, file): (usize, &StoredFile)| Input {
        hash: file.hash,
        file_length: file.length,
        path: format!("in{number}").into_bytes().into(),
        ..Input::default()
    };
    let inputs: Vec<Input> = files.iter().enumerate().map(input).collect();
    let ids: Vec<_> = files.iter().map(|file| file.file).collect();
    let spec = JobSpec {
        inputs: JobInputs {
            files: inputs.clone(),
            ..a_spec(1).inputs
        },
        ..a_spec(1)
    };
    master.receives(CLIENT_PEER, submit_with(200, J1, &spec, &ids));
    let expected: Vec<_> = ids
        .into_iter()
        .zip(inputs)
        .map(|(file, input)| StoredInput { file, input })
        .collect();
    let answers = |master: &mut Scenario, after, limit| {
        ask(
            master,
            ListJobInputs {
                job: J1,
                page: Paging::new(after, limit),
            },
        )
    };
    assert_eq!(answers(&mut master, 0, 50), (expected[..50].to_vec(), 50));
    assert_eq!(answers(&mut master, 50, 100), (expected[50..].to_vec(), 0));
    master.receives(CLIENT_PEER, cancel(201, J1, 0, 1));
    assert_eq!(answers(&mut master, 0, 1000), (expected.clone(), 0));
    // Once the job's definition has moved to a file, only the first 100 inputs stay in memory.
    master.wait(Duration::from_secs(1));
    let (ticket, bytes) = master
        .segments
        .pop_front()
        .expect("the definition moves to a file");
    master.step(master::core::Event::SegmentStored {
        ticket,
        file: &a_file(&bytes),
    });
    master.wait(Duration::from_secs(1));
    assert_eq!(answers(&mut master, 0, 1000), (expected[..100].to_vec(), 0));
}

#[test]
fn long_lists_are_divided_into_pages() {
    let mut master = a_master().build();
    for n in 1..=5u8 {
        master.receives(
            CLIENT_PEER,
            submit(n.into(), JobId([n; 16]), &a_spec(2_500)),
        );
        master.receives(CLIENT_PEER, record_file(n.into(), &a_file(&[n])));
    }
    master.receives(CLIENT_PEER, cancel(9, JobId([2; 16]), 0, u32::MAX));

    let jobs = |after, with_ended| ListJobs {
        with_ended,
        page: Paging::new(after, 2),
        ..ListJobs::default()
    };
    let mut numbers = |query: ListJobs| {
        let (jobs, next) = ask(&mut master, query);
        (jobs.iter().map(|job| job.number).collect::<Vec<_>>(), next)
    };
    assert_eq!(numbers(jobs(0, false)), (vec![1, 3], 3));
    assert_eq!(numbers(jobs(3, false)), (vec![4, 5], 0));
    assert_eq!(numbers(jobs(0, true)), (vec![1, 2], 2));

    let (mut after, mut chunks) = (0, Vec::new());
    loop {
        let (page, next) = ask(
            &mut master,
            ListChunks {
                job: JobId([1; 16]),
                page: Paging::new(after, 1_000),
            },
        );
        assert!(page.len() <= 1_000);
        chunks.extend(page.iter().map(|chunk| chunk.chunk));
        if next == 0 {
            break;
        }
        after = next;
    }
    assert_eq!(chunks, (0..2_500).collect::<Vec<_>>());

    let files = |after| ListFiles {
        is_newest_first: false,
        page: Paging::new(after, 3),
    };
    let (page, next) = ask(&mut master, files(0));
    assert_eq!((page.len(), next), (3, 3));
    assert_eq!(ask(&mut master, files(next)).0.len(), 2);
}

#[test]
fn a_file_is_found_by_its_uuid() {
    let mut master = a_master().build();
    let file = a_file(b"content");
    master.receives(CLIENT_PEER, record_file(1, &file));
    let record = master.asks(GetFile { file: file.file }).unwrap();
    assert_eq!(
        (record.length, record.hash, record.replicas),
        (7, file.hash, 1)
    );
    let unknown = wire::FileId([9; 16]);
    let refused = master.asks(GetFile { file: unknown }).unwrap_err();
    assert_eq!(
        refused,
        (ErrorCode::FileUnknown, format!("no file {unknown}"))
    );
}

#[test]
fn nodes_without_heartbeats_are_lost() {
    let mut master = a_master().build();
    master.makes_primary(1);
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let nodes = |master: &mut Scenario| {
        let (nodes, _) = ask(master, ListNodes::default());
        nodes
            .iter()
            .map(|n| (n.name.clone(), n.state, n.is_leader, n.is_primary))
            .collect::<Vec<_>>()
    };
    let w1 = |state| ("worker-11".to_owned(), state, false, false);
    let m1 = ("m1".to_owned(), NodeState::Up, true, false);
    let balancer = |state| ("loadbalancer-b1".to_owned(), state, false, true);
    assert_eq!(
        nodes(&mut master),
        [w1(NodeState::Unready), m1.clone(), balancer(NodeState::Up)]
    );
    master.wait(Duration::from_secs(4));
    master.receives(BALANCER_PEER, balancer_heartbeat(boot(1), 1, &[]));
    master.wait(Duration::from_secs(2));
    assert_eq!(
        nodes(&mut master),
        [w1(NodeState::Lost), m1, balancer(NodeState::Up)]
    );
}

/// The state of `W1` after a heartbeat of the primary load balancer.
fn state_after_heartbeat(master: &mut Scenario, index: u64, unready: &[NodeId]) -> NodeState {
    let fixed = LoadBalancerHeartbeat {
        boot: boot(1),
        epoch: 1,
        index,
        num_unready: unready.len() as u32,
        ..LoadBalancerHeartbeat::DEFAULT
    };
    let frame = fixed.frame(BALANCER, &Writer::new().plain(unready).bytes);
    master.receives(BALANCER_PEER, frame);

    let (nodes, _) = ask(master, ListNodes::default());
    nodes[0].state
}

#[test]
fn each_boot_of_a_worker_is_up_only_when_the_primary_knows_and_reaches_it() {
    let master = &mut a_master().build();
    master.makes_primary(1);

    for start in [1, 2] {
        master.registers(W1_PEER, &a_node(W1, Role::Worker, start));
        let index = master.core.state().index;

        assert_eq!(
            state_after_heartbeat(master, index - 1, &[]),
            NodeState::Unready
        );
        assert_eq!(
            state_after_heartbeat(master, index, &[W1]),
            NodeState::Unready
        );
        assert_eq!(state_after_heartbeat(master, index, &[]), NodeState::Up);
    }
}

#[test]
fn an_answer_is_at_least_as_new_as_the_requested_index() {
    let mut master = a_master().build();
    let index = master.core.state().index;
    assert_eq!(
        master.receives(CLIENT_PEER, GetOwnAccount.frame(CLIENT, 1, index)),
        ["1: answer #1"]
    );
    assert!(
        master.receives(CLIENT_PEER, GetOwnAccount.frame(CLIENT, 1, index + 1))[0]
            .contains("not_ready")
    );
}

#[test]
fn a_name_selects_the_newest_job_and_a_change_refuses_an_ambiguous_one() {
    let mut master = a_master().build();
    for (number, name) in [(1, "idx"), (2, "idx"), (3, "1"), (4, "0303"), (5, "last")] {
        let spec = JobSpec {
            name: name.into(),
            ..a_spec(1)
        };
        master.receives(
            CLIENT_PEER,
            submit(number.into(), JobId([number; 16]), &spec),
        );
    }
    for (word, number) in [
        ("idx", 2),
        ("1", 1),
        ("name:1", 3),
        ("0303", 4),
        ("030303", 3),
        ("name:last", 5),
    ] {
        assert_eq!(
            job_by(&mut master, word).map(|job| job.number),
            Ok(number),
            "{word}"
        );
    }
    let change = || FindJob {
        word: "idx".into(),
        is_for_change: true,
    };
    let (code, text) = master.asks(change()).unwrap_err();
    assert!(
        code == ErrorCode::InvalidRequest && text.contains("1,2"),
        "{text}"
    );
    master.receives(CLIENT_PEER, cancel(9, J1, 0, 1));
    assert_eq!(master.asks(change()).unwrap().number, 2);
    for (number, name) in [(6, "99"), (7, "idx")] {
        let spec = JobSpec {
            name: name.into(),
            ..a_spec(1)
        };
        master.receives(
            CLIENT_PEER,
            submit(10 + u64::from(number), JobId([number; 16]), &spec),
        );
    }
    assert!(
        job_by(&mut master, "99").is_err(),
        "a number is never a name"
    );
    master.receives(CLIENT_PEER, cancel(20, JobId([7; 16]), 0, 1));
    assert!(
        master
            .asks(change())
            .unwrap_err()
            .1
            .contains("is 7, but 2 is unfinished")
    );
}
