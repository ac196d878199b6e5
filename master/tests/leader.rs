//! Which requests the leader accepts, which it answers without a log entry, and which workers it
//! considers alive.

use job::WAIT_HINT;
use master::core::entry::CANCEL_RUNNING_MAX;
use wire::job::{ChunkLimits, HostAccess, Input, JobInputs, JobSpec};
use wire::record::StoredFile;
use wire::{ClientKey, Duration, FixedPart, Hash, Role, WorkerStatus};

use crate::scenario::frames::*;
use crate::scenario::*;

const GRACE: Duration = Duration::from_secs(5);

#[test]
fn a_repeated_submit_gets_the_same_answer_without_an_entry() {
    let mut master = a_master().build();
    let first = master.receives(CLIENT_PEER, submit(1, J1, &a_spec(4)));
    assert_eq!(first, ["1: job_accepted #1 number 1"]);
    let index = master.core.state().index;
    assert_eq!(
        master.receives(W1_PEER, submit(2, J1, &a_spec(4))),
        ["3: job_accepted #2 number 1"]
    );
    let other = master.receives(CLIENT_PEER, submit(3, J1, &a_spec(5)));
    assert_eq!(
        other,
        [format!(
            "1: error exists_different #3: job {J1} already exists as job 1, with other content"
        )]
    );
    assert_eq!(master.core.state().index, index);
}

#[test]
fn a_submit_repeated_while_in_progress_is_answered_once() {
    let mut master = a_master().slow_disk().build();
    master.persist_one();
    master.tick();
    master.persist_one();
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(4)));
    let unwritten = master.unwritten();
    assert_eq!(
        master.receives(CLIENT_PEER, submit(1, J1, &a_spec(4))),
        [""; 0]
    );
    assert_eq!(master.unwritten(), unwritten);
    assert_eq!(master.persist_one(), ["1: job_accepted #1 number 1"]);
}

#[test]
fn the_error_for_an_invalid_job_contains_the_value() {
    let mut master = a_master().build();
    let spec = JobSpec {
        host: HostAccess {
            stdout: Some(b"/logs/{zg.nope}".to_vec()),
            ..a_spec(1).host
        },
        ..a_spec(1)
    };
    let replies = master.receives(CLIENT_PEER, submit(1, J1, &spec));
    assert!(
        replies[0].starts_with("1: error invalid_request #1: ") && replies[0].contains("{zg.nope}"),
        "{replies:?}"
    );
    assert_eq!(replies.len(), 1);
}

#[test]
fn the_error_for_a_missing_input_names_it() {
    let mut master = a_master().build();
    let file = a_file(b"corpus");
    let input = Input {
        hash: file.hash,
        file_length: 6,
        path: "in/corpus".into(),
        ..Input::default()
    };
    let spec = |input: Input| JobSpec {
        inputs: JobInputs {
            files: vec![input],
            ..a_spec(1).inputs
        },
        ..a_spec(1)
    };
    let unknown = format!(
        "1: error file_unknown #1: input 'in/corpus': no file {} of 6 bytes is stored",
        file.file
    );
    assert_eq!(
        master.receives(
            CLIENT_PEER,
            submit_with(1, J1, &spec(input.clone()), &[file.file])
        ),
        [unknown]
    );

    master.receives(CLIENT_PEER, record_file(2, &file));
    let other = Input {
        hash: Hash([1; 32]),
        ..input.clone()
    };
    let refused = master.receives(CLIENT_PEER, submit_with(3, J1, &spec(other), &[file.file]));
    assert!(
        refused[0].starts_with("1: error file_unknown #3"),
        "{refused:?}"
    );
    let accepted = master.receives(CLIENT_PEER, submit_with(4, J1, &spec(input), &[file.file]));
    assert_eq!(accepted, ["1: job_accepted #4 number 1"]);
}

#[test]
fn a_job_that_no_worker_can_run_is_refused_once_there_are_workers() {
    let mut master = a_master().build();
    let spec = |cpus: u32| JobSpec {
        limits: ChunkLimits {
            cpus_milli: cpus * 1_000,
            ..a_spec(1).limits
        },
        ..a_spec(1)
    };
    assert_eq!(
        master.receives(CLIENT_PEER, submit(1, J1, &spec(64))),
        ["1: job_accepted #1 number 1"]
    );

    master
        .registers(W1_PEER, &a_node(W1, Role::Worker, 1))
        .registers(W2_PEER, &a_node(W2, Role::Worker, 1));
    let refused = master.receives(CLIENT_PEER, submit(2, J2, &spec(64)));
    assert_eq!(
        refused,
        [format!(
            "1: error impossible #2: no worker has 64 cpus (largest: worker-11, 2){WAIT_HINT}"
        )]
    );
    let large = JobSpec {
        limits: ChunkLimits {
            memory: Some(5 << 30),
            ..a_spec(1).limits
        },
        ..a_spec(1)
    };
    let refused = master.receives(CLIENT_PEER, submit(3, J2, &large));
    assert_eq!(
        refused,
        [format!(
            "1: error impossible #3: no worker has 5 GiB of memory (largest: worker-11, 4 GiB){WAIT_HINT}"
        )]
    );
    assert_eq!(
        master.receives(CLIENT_PEER, submit(4, J2, &spec(2))),
        ["1: job_accepted #4 number 2"]
    );
}

#[test]
fn a_new_leader_counts_the_workers_that_have_not_found_it_yet() {
    let mut master = a_master().build();
    let mut large = a_node(W2, Role::Worker, 1);
    large.cpus_milli = 64_000;
    master
        .registers(W1_PEER, &a_node(W1, Role::Worker, 1))
        .registers(W2_PEER, &large);
    let mut master = master.crash_and_restart();
    let spec = JobSpec {
        limits: ChunkLimits {
            cpus_milli: 64_000,
            ..a_spec(1).limits
        },
        ..a_spec(1)
    };
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    assert_eq!(
        master.receives(CLIENT_PEER, submit(1, J1, &spec)),
        ["1: job_accepted #1 number 1"]
    );
    master.wait(GRACE);
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    assert!(
        master.receives(CLIENT_PEER, submit(2, J2, &spec))[0].contains("no worker has 64 cpus")
    );
}

#[test]
fn repeated_results_are_confirmed_without_an_entry() {
    let mut master = a_master().build();
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(4)));
    let batch = succeeded(W1, J1, &[a_run(0, &[a_result(), a_result()])]).number(7);
    assert_eq!(master.receives(W1_PEER, batch.frame()), ["3: confirmed 7"]);
    let index = master.core.state().index;
    assert_eq!(master.receives(W1_PEER, batch.frame()), ["3: confirmed 7"]);
    assert_eq!(master.core.state().index, index);

    // Another run of a finished chunk is metered, once.
    for _ in 0..2 {
        assert_eq!(
            master.receives(W2_PEER, failed(W2, J1, 1, &[a_run(1, &[exit(1)])]).frame()),
            ["4: confirmed 1"]
        );
        assert_eq!(master.core.state().index, index + 1);
    }
}

#[test]
fn a_batch_repeated_while_in_progress_is_proposed_once() {
    let mut master = a_master().slow_disk().build();
    master.write_all();
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(4)));
    master.persist_one();
    let batch = succeeded(W1, J1, &[a_run(0, &[a_result()])]);
    master.receives(W1_PEER, batch.frame());
    assert_eq!(master.unwritten(), 1);
    // The worker repeats the batch over a new connection.
    assert_eq!(master.receives(W2_PEER, batch.frame()), [""; 0]);
    assert_eq!(master.unwritten(), 1);
    assert_eq!(master.persist_one(), ["3: confirmed 1"]);
}

#[test]
fn frequent_results_share_an_entry_and_delay_no_other_requests() {
    let mut master = a_master()
        .results_interval(Duration::from_millis(5))
        .build();
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(9)));
    let result = |chunk: u32| {
        succeeded(W1, J1, &[a_run(chunk, &[a_result()])])
            .number(chunk.into())
            .frame()
    };
    assert_eq!(
        master.receives(W1_PEER, result(1)),
        ["3: confirmed 1"],
        "the first result is not delayed"
    );
    let index = master.core.state().index;
    assert_eq!(master.receives(W1_PEER, result(2)), [""; 0]);
    assert_eq!(master.wait(Duration::from_millis(4)), [""; 0]);
    assert_eq!(master.receives(W1_PEER, result(3)), [""; 0]);
    assert_eq!(
        master.wait(Duration::from_millis(1)),
        ["3: confirmed 2", "3: confirmed 3"]
    );
    assert_eq!(master.core.state().index, index + 1);

    master.receives(W1_PEER, result(4));
    let replies = master.receives(CLIENT_PEER, submit(2, J2, &a_spec(1)));
    assert_eq!(replies, ["3: confirmed 4", "1: job_accepted #2 number 2"]);
}

#[test]
fn the_inputs_of_ended_jobs_are_deleted_early_when_storage_is_full() {
    let mut master = a_master().build();
    master
        .registers(W1_PEER, &a_node(W1, Role::Worker, 1))
        .registers(W2_PEER, &a_node(STORAGE, Role::Storage, 1));
    let mut spec = a_spec(1);
    spec.inputs.files.push(Input {
        path: "in".into(),
        file_length: size_of::<wire::JobId>() as u64,
        ..Default::default()
    });
    for (number, job) in [(1, J1), (2, J2)] {
        let file = a_file(&job.0);
        master.receives(CLIENT_PEER, record_file(number, &file));
        master.receives(CLIENT_PEER, submit_with(number, job, &spec, &[file.file]));
    }
    master.receives(CLIENT_PEER, cancel(1, J1, 0, 1));

    for (is_full, expected) in [(false, [true, true]), (true, [false, true])] {
        let heartbeat = WorkerStatus {
            boot: boot(1),
            is_full,
            ..WorkerStatus::DEFAULT
        };
        master.receives_frames(&[(W2_PEER, heartbeat.frame(STORAGE, b""))]);
        master.wait(Duration::from_secs(1));

        let files = &master.core.state().files;
        let are_stored = [J1, J2].map(|job| files.get(a_file(&job.0).file).is_some());
        assert_eq!(are_stored, expected);
    }
}

#[test]
fn a_file_needs_a_valid_receipt() {
    let mut master = a_master().build();
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(4)));
    let file = a_file(b"x");
    let mut forged = file.clone();
    forged.receipts[0].mac[0] ^= 1;
    let bare = StoredFile {
        receipts: vec![],
        ..file.clone()
    };
    let invalid = |request: u64, peer: u64| {
        format!(
            "{peer}: error receipt_invalid #{request}: file {} of 1 bytes has no valid receipt",
            file.file
        )
    };
    assert_eq!(
        master.receives(CLIENT_PEER, record_file(2, &forged)),
        [invalid(2, 1)]
    );
    assert_eq!(
        master.receives(CLIENT_PEER, record_file(3, &bare)),
        [invalid(3, 1)]
    );
    let batch = succeeded(W1, J1, &[a_run(0, &[a_result()])]);
    assert_eq!(
        master.receives(W1_PEER, batch.file(forged).frame()),
        [invalid(1, 3)]
    );

    assert_eq!(
        master.receives(CLIENT_PEER, record_file(4, &file)),
        ["1: committed #4 changed 1"]
    );
    let index = master.core.state().index;
    assert_eq!(
        master.receives(CLIENT_PEER, record_file(5, &file)),
        ["1: committed #5 changed 0"]
    );
    assert_eq!(master.core.state().index, index);
}

#[test]
fn a_hello_is_logged_once_and_answered_with_masters_and_storage_nodes() {
    let mut master = a_master().build();
    master.registers(CLIENT_PEER, &a_node(STORAGE, Role::Storage, 1));
    let hello_of_w1 = hello(5, &a_node(W1, Role::Worker, 1));
    let welcome = ["3: welcome #5 [\"storage-51\", \"m1\"]"];
    assert_eq!(master.receives(W1_PEER, hello_of_w1.clone()), welcome);
    let index = master.core.state().index;
    assert_eq!(master.receives(W1_PEER, hello_of_w1), welcome);
    assert_eq!(master.core.state().index, index);

    master.registers(W1_PEER, &a_node(W1, Role::Worker, 2));
    let old = master.receives(W1_PEER, hello(6, &a_node(W1, Role::Worker, 1)));
    assert_eq!(
        old,
        ["3: error invalid_request #6: a newer boot of worker-11 is registered: 2"]
    );
}

#[test]
fn a_node_registers_only_itself_in_the_role_of_its_certificate() {
    let mut master = a_master().build();
    let mut forged = hello(1, &a_node(W1, Role::Worker, 1));
    forged[1..17].copy_from_slice(&hello(1, &a_node(W2, Role::Worker, 1))[1..17]);
    assert!(master.receives(W1_PEER, forged)[0].starts_with("3: error not_allowed #1"));

    let frame = hello(2, &a_node(W1, Role::Storage, 1));
    let event = master::core::Event::Received {
        from: W1_PEER,
        role: Some(Role::Worker),
        key: ClientKey::default(),
        frame: &frame,
    };
    assert!(describe(W1_PEER, &master.step(event)[0].1).starts_with("3: error not_allowed #2"));
}

#[test]
fn a_heartbeat_of_an_unregistered_boot_is_refused() {
    let mut master = a_master().build();
    let stranger = master.receives(W1_PEER, heartbeat(W1, boot(1)));
    assert_eq!(
        stranger,
        [format!(
            "3: error not_registered #0: node {W1} is not registered in this boot"
        )]
    );
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    assert_eq!(
        master.receives(W1_PEER, heartbeat(W1, boot(1))),
        ["3: heartbeat"]
    );
    assert!(master.receives(W1_PEER, heartbeat(W1, boot(2)))[0].contains("not_registered"));
}

#[test]
fn a_new_leader_accepts_a_loss_only_after_a_grace_period() {
    let mut master = a_master().build();
    let epoch = master.makes_primary(1);
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(2)));
    master.wait(GRACE * 2);
    let mut master = master.crash_and_restart();
    let statement = lost(1, (boot(1), epoch), (W1, boot(1)), &[an_item(J1, 0, 2, 1)]);
    assert!(master.receives(BALANCER_PEER, statement.clone())[0].starts_with("2: error busy #1"));
    master.wait(GRACE);
    assert_eq!(
        master.receives(BALANCER_PEER, statement),
        ["2: committed #1 changed 2"]
    );
}

#[test]
fn requests_beyond_the_backlog_are_refused() {
    let mut master = a_master()
        .slow_disk()
        .limits(|limits| limits.backlog_max = 3)
        .build();
    master.write_all();
    let jobs: Vec<_> = (1..=5u8)
        .map(|n| {
            (
                CLIENT_PEER,
                submit(n.into(), wire::JobId([n; 16]), &a_spec(1)),
            )
        })
        .collect();
    let busy = |n: u8| format!("1: error busy #{n}: too many requests are in progress");
    assert_eq!(master.receives_all(&jobs), [busy(4), busy(5)]);
    assert_eq!(master.persist_one().len(), 3);
    assert_eq!(master.receives_all(&jobs[3..]), [""; 0]);
}

#[test]
fn a_cancel_is_answered_with_the_number_of_canceled_chunks() {
    let mut master = a_master().build();
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(4)));
    assert_eq!(
        master.receives(CLIENT_PEER, cancel(2, J1, 0, u32::MAX)),
        ["1: committed #2 changed 4"]
    );
    assert_eq!(
        master.receives(CLIENT_PEER, cancel(3, J1, 0, u32::MAX)),
        ["1: committed #3 changed 0"]
    );
    assert_eq!(
        master.receives(CLIENT_PEER, cancel(4, J2, 0, 1)),
        [format!("1: error unknown_job #4: no job {J2}")]
    );
}

#[test]
fn a_cancel_is_logged_with_the_running_chunks() {
    let mut master = a_master().build();
    master.makes_primary(1);
    master
        .registers(W1_PEER, &a_node(W1, Role::Worker, 1))
        .registers(W2_PEER, &a_node(W2, Role::Worker, 1));
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(9)));
    master.receives(CLIENT_PEER, submit(2, J2, &a_spec(9)));
    let second = Duration::from_secs(1);
    // The start time of chunk 2 comes from the first heartbeat. Chunk 3 has no age in these
    // heartbeats, so it is not running yet.
    for age in [second, 3 * second] {
        master.receives(
            W1_PEER,
            heartbeat_running(W1, boot(1), &[an_item(J1, 2, 2, 1)], &[age]),
        );
    }
    master.runs_all(&[
        (J1, 7, 1, W2),
        (J2, 0, 9, W1),
        (J1, 2, 2, W1),
        (J1, 3, 1, W2),
    ]);
    let forged = cancel_running(0, 9, &[running(0, 9, 1, W2, 1)]);
    let refused = master.receives(CLIENT_PEER, forged);
    assert!(
        refused[0].starts_with("1: error"),
        "only a leader can add running chunks: {refused:?}"
    );

    assert_eq!(
        master.receives(CLIENT_PEER, cancel(4, J1, 0, 6)),
        ["1: committed #4 changed 6"]
    );
    let canceled = |master: &Scenario, chunk| {
        let run = master.core.state().jobs[&J1].canceled.of(chunk)?;
        Some((
            chunk,
            run.worker,
            run.started_at.map_or(0, |at| at.0 - WALL),
        ))
    };
    let answers: Vec<_> = (0..9)
        .filter_map(|chunk| canceled(&master, chunk))
        .collect();
    assert_eq!(
        answers,
        [(2, W1, master.now.0 - 1_000_000), (3, W1, master.now.0)]
    );
    let index = master.core.state().index;
    assert_eq!(
        master.receives(CLIENT_PEER, cancel(4, J1, 0, 6)),
        ["1: committed #4 changed 0"]
    );
    assert_eq!(master.core.state().index, index);

    assert_eq!(
        master.receives(CLIENT_PEER, cancel(5, J1, 0, u32::MAX)),
        ["1: committed #5 changed 3"]
    );
    assert_eq!(canceled(&master, 7), Some((7, W2, master.now.0)));
    let before = master.core.state().encode();
    let restarted = master.crash_and_restart();
    let job = |bytes: &[u8]| master::core::state::State::decode(bytes).unwrap().jobs[&J1].clone();
    assert!(
        job(&before) == restarted.core.state().jobs[&J1],
        "the log contains the running chunks"
    );
}

#[test]
fn the_running_ranges_of_a_cancel_are_limited() {
    let mut master = a_master().build();
    master.makes_primary(1);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(3_000)));
    master.receives(W1_PEER, hello(1, &a_node(W1, Role::Worker, 1)));
    let ages: Vec<_> = (0..3_000).map(Duration::from_secs).collect();
    master.receives(
        W1_PEER,
        heartbeat_running(W1, boot(1), &[an_item(J1, 0, 3_000, 1)], &ages),
    );
    assert_eq!(
        master.receives(CLIENT_PEER, cancel(2, J1, 0, u32::MAX)),
        ["1: committed #2 changed 3000"]
    );
    let canceled = &master.core.state().jobs[&J1].canceled;
    assert_eq!(canceled.ranges().count(), CANCEL_RUNNING_MAX);
    assert!(canceled.of(0).is_some() && canceled.of(2_998).is_none());
}
