//! Access control: what owners, other accounts and operators may do, and what an invitation or a
//! revoked key allows.

use crate::scenario::frames::*;
use crate::scenario::*;
use content::SealedRange;
use wire::change::{AccessChange, NewToken, NodeStep, PinStep};
use wire::file_systems::{Machine, MachineMount};
use wire::job::{HostAccess, Input, JobInputs, JobPayment, JobSpec, StartRules};
use wire::query::{
    CheckReadable, CheckStored, FindJob, FindShared, GetDefinition, GetFile, GetJob, ListChunks,
    ListFiles, ListJobInputs, ListJobs, ListNodes, ListPartialOutputs, ListQuery, ListSegments,
    ListStates, Paging, ShareReads, TypedQuery,
};
use wire::record::{NodeRecord, Seal, StoredFile};
use wire::result::{Bundle, ChunkResult};
use wire::workspace::LayerReads;
use wire::{
    AccountId, Audience, ChunkRange, ChunkState, ClientKey, Duration, FileId, FixedPart, ForgetJob,
    JobId, NodeId, OpenStream, ReadOutput, Record, RequeueChunk, Role, Scope, Watch,
};

const OPERATOR: ClientKey = ClientKey([0; 32]);
const ANN: ClientKey = ClientKey([1; 32]);
const BOB: ClientKey = ClientKey([2; 32]);
const INVITATION: ClientKey = ClientKey([9; 32]);

/// Each new key gets its own client id.
fn join_as(key: ClientKey) -> Vec<u8> {
    join(key, NodeId([key.0[0]; 16]))
}

fn revoke(key: ClientKey) -> Vec<u8> {
    change_access(AccessChange::Revoke {
        key,
        with_joined: false,
    })
}

/// Gives the account a key.
fn add(master: &mut Scenario, account: &str, key: ClientKey) {
    let invitation = ClientKey([key.0[0] + 100; 32]);
    assert_eq!(
        master.receives_from(OPERATOR, invite(invitation, account, Role::Client)),
        ["1: committed #1 changed 1"]
    );
    assert_eq!(
        master.receives_from(invitation, join_as(key)),
        ["1: committed #1 changed 1"]
    );
}

/// Creates a scenario in which Ann has submitted job J1, and Bob is another account.
fn ann_and_bob() -> Scenario {
    let mut master = a_master().build();
    add(&mut master, "ann", ANN);
    add(&mut master, "bob", BOB);
    let spec = JobSpec {
        name: b"secret".to_vec(),
        ..a_spec(2)
    };
    assert_eq!(
        master.receives_from(ANN, submit(1, J1, &spec)),
        ["1: job_accepted #1 number 1"]
    );
    master
}

/// True if the holder of the key gets an answer.
fn may_ask(master: &mut Scenario, key: ClientKey, query: impl TypedQuery) -> bool {
    master.asks_as(key, Role::Client, query).is_ok()
}

/// The number of items that the holder of the key gets.
fn count(master: &mut Scenario, key: ClientKey, query: impl ListQuery) -> Option<usize> {
    Some(master.asks_as(key, Role::Client, query).ok()?.items.len())
}

fn all_jobs(of_all_users: bool) -> ListJobs {
    ListJobs {
        with_ended: true,
        of_all_users,
        ..ListJobs::default()
    }
}

#[test]
fn an_invitation_admits_one_key_until_it_expires() {
    let mut master = a_master().build();
    master.receives_from(OPERATOR, invite(INVITATION, "ann", Role::Client));
    assert_eq!(master.admitted, [INVITATION]);
    let refused = master.receives_from(INVITATION, submit(1, J1, &a_spec(1)));
    assert!(
        refused[0].contains("an invitation can only register a new key"),
        "{refused:?}"
    );
    for changed in [1, 0] {
        let joined = master.receives_from(INVITATION, join_as(ANN));
        assert_eq!(
            joined,
            [format!("1: committed #1 changed {changed}")],
            "a repetition is harmless"
        );
    }
    let again = master.receives_from(INVITATION, join_as(BOB));
    assert!(again[0].contains("was used already"), "{again:?}");
    assert!(master.admitted.contains(&ANN) && !master.admitted.contains(&BOB));

    let late = ClientKey([8; 32]);
    master.receives_from(OPERATOR, invite(late, "bob", Role::Client));
    master.wait(Duration::from_secs(61));
    let refused = master.receives_from(late, join_as(BOB));
    assert!(refused[0].contains("has expired"), "{refused:?}");
    assert!(master.receives_from(OPERATOR, join_as(BOB))[0].contains("not an invitation"));
}

#[test]
fn the_job_of_another_account_appears_not_to_exist() {
    let mut master = ann_and_bob();
    let unknown = format!("1: error unknown_job #2: no job {J1}");
    let requests = [
        cancel(2, J1, 0, 2),
        ForgetJob {
            request: 2,
            job_uuid: J1,
            ..ForgetJob::DEFAULT
        }
        .frame(CLIENT, b""),
        ReadOutput {
            request: 2,
            job_uuid: J1,
            stream: 1,
            ..ReadOutput::DEFAULT
        }
        .frame(CLIENT, b""),
        RequeueChunk {
            request: 2,
            job_uuid: J1,
            ..RequeueChunk::DEFAULT
        }
        .frame(CLIENT, b""),
        wire::SignalChunk {
            request: 2,
            job_uuid: J1,
            ..wire::SignalChunk::DEFAULT
        }
        .frame(CLIENT, b""),
        wire::SaveChunk {
            request: 2,
            job_uuid: J1,
            ..wire::SaveChunk::DEFAULT
        }
        .frame(CLIENT, b""),
        OpenStream {
            request: 2,
            job_uuid: J1,
            ..OpenStream::DEFAULT
        }
        .frame(CLIENT, b""),
        Watch {
            request: 2,
            job_uuid: J1,
            ..Watch::DEFAULT
        }
        .frame(CLIENT, b""),
        submit(
            2,
            J2,
            &JobSpec {
                inputs: JobInputs {
                    uses: vec![J1],
                    ..a_spec(1).inputs
                },
                ..a_spec(1)
            },
        ),
    ];

    for request in &requests {
        assert_eq!(master.receives_from(BOB, request.clone()), [&*unknown]);
    }

    let (job, page) = (J1, Paging::default());
    for key in [ANN, BOB] {
        let answers = [
            may_ask(&mut master, key, GetJob { job }),
            may_ask(&mut master, key, ListChunks { job, page }),
            may_ask(
                &mut master,
                key,
                ListSegments {
                    job,
                    wants_all: false,
                    page,
                },
            ),
            may_ask(&mut master, key, ListStates { job, page }),
            may_ask(
                &mut master,
                key,
                ListPartialOutputs {
                    job,
                    first_chunk: 0,
                    page,
                },
            ),
            may_ask(&mut master, key, ListJobInputs { job, page }),
            may_ask(&mut master, key, GetDefinition { job }),
        ];
        assert_eq!(answers, [key == ANN; 7]);

        for word in ["1", "last", "secret", &J1.simple()[..8]] {
            assert_eq!(
                may_ask(
                    &mut master,
                    key,
                    FindJob {
                        word: word.into(),
                        is_for_change: false
                    }
                ),
                key == ANN,
                "{word}"
            );
        }
    }

    assert_eq!(master.core.state().jobs[&J1].open.len(), 2);
    assert_eq!(
        master.receives_from(ANN, cancel(2, J1, 0, 1)),
        ["1: committed #2 changed 1"]
    );
    assert_eq!(
        master.receives_from(OPERATOR, cancel(3, J1, 1, 1)),
        ["1: committed #3 changed 1"]
    );
}

#[test]
fn an_account_cannot_take_the_idempotency_key_of_another() {
    let mut master = ann_and_bob();
    let keyed = |account| JobId::keyed(wire::Hash([3; 32]), account);
    for id in [
        keyed(AccountId::First),
        keyed(account("ann")),
        keyed(account("ann")).part(wire::Hash([4; 32])),
    ] {
        assert!(
            master.receives_from(BOB, submit(2, id, &a_spec(1)))[0]
                .contains("belongs to another job")
        );
    }
    assert!(
        master.receives_from(BOB, submit(2, keyed(account("bob")), &a_spec(1)))[0]
            .contains("job_accepted")
    );
    assert!(
        master.receives_from(ANN, submit(2, keyed(account("ann")), &a_spec(1)))[0]
            .contains("job_accepted")
    );
}

#[test]
fn job_lists_show_own_jobs_and_hide_the_commands_of_others() {
    let mut master = ann_and_bob();
    assert_eq!(
        [ANN, BOB, OPERATOR].map(|key| count(&mut master, key, all_jobs(false))),
        [1, 0, 0].map(Some)
    );
    for (key, is_shown) in [(ANN, true), (BOB, false), (OPERATOR, true)] {
        let jobs = master
            .asks_as(key, Role::Client, all_jobs(true))
            .expect("a list");
        assert_eq!(jobs.items.len(), 1);
        assert_eq!(
            jobs.to_record().windows(6).any(|bytes| bytes == b"secret"),
            is_shown
        );
    }
    let dispatch = Watch {
        request: 2,
        ..Watch::DEFAULT
    }
    .frame(CLIENT, b"");
    assert!(
        master.receives_from(ANN, dispatch)[0].contains("only load balancers"),
        "this watch would show all jobs"
    );
}

#[test]
fn only_operators_change_nodes_accounts_and_payers() {
    let mut master = ann_and_bob();
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let drain = change_node(2, W1, NodeStep::Drain);
    assert!(
        master.receives_from(BOB, drain.clone())[0].contains("account bob may not change nodes")
    );

    for request in [
        invite(INVITATION, "ann", Role::Client),
        remove_account("ann", None),
        revoke(ANN),
    ] {
        assert!(master.receives_from(BOB, request)[0].contains("ask an operator"));
    }

    let outside = [
        JobSpec {
            host: HostAccess {
                no_sandbox: true,
                ..a_spec(1).host
            },
            ..a_spec(1)
        },
        JobSpec {
            host: HostAccess {
                host_tmp: true,
                ..a_spec(1).host
            },
            ..a_spec(1)
        },
        JobSpec {
            host: HostAccess {
                cwd: Some(b"/root".to_vec()),
                ..a_spec(1).host
            },
            ..a_spec(1)
        },
        JobSpec {
            host: HostAccess {
                stdout: Some(b"/root/x".to_vec()),
                ..a_spec(1).host
            },
            ..a_spec(1)
        },
        JobSpec {
            start: StartRules {
                is_urgent: true,
                ..a_spec(1).start
            },
            ..a_spec(1)
        },
    ];
    for spec in outside {
        assert!(
            master.receives_from(BOB, submit(2, J2, &spec))[0]
                .contains("account bob may not use --")
        );
    }

    // A key that is in use cannot become an invitation, or its node would lose all other rights.
    let key_of_node = master.core.state().nodes[&W1].public_key;
    for request in [
        invite(key_of_node, "bob", Role::Client),
        invite(OPERATOR, "bob", Role::Client),
    ] {
        assert!(master.receives_from(BOB, request)[0].contains("key"));
    }

    let researcher = JobSpec {
        payment: Some(JobPayment {
            researcher: account("ann"),
            protocol: None,
        }),
        ..a_spec(1)
    };
    assert!(master.receives_from(BOB, submit(2, J2, &researcher))[0].contains("ann pays for"));

    assert_eq!(
        master.receives_from(OPERATOR, drain),
        ["1: committed #2 changed 1"]
    );
}

#[test]
fn a_revoked_key_has_no_rights_and_a_removed_account_no_jobs() {
    let mut master = ann_and_bob();
    assert_eq!(
        master.receives_from(BOB, revoke(BOB)),
        ["1: committed #1 changed 1"]
    );
    assert!(master.receives_from(BOB, submit(2, J2, &a_spec(1)))[0].contains("was revoked"));
    assert!(!may_ask(&mut master, BOB, all_jobs(true)));
    let unknown = ClientKey([77; 32]);
    assert!(master.receives_from(unknown, submit(2, J2, &a_spec(1)))[0].contains("was revoked"));
    assert!(
        master.admitted.contains(&BOB),
        "a revoked key can still connect and get an error"
    );
    master.receives_from(OPERATOR, remove_account("ann", None));
    assert_eq!(
        master.core.state().jobs[&J1].ended_state(0),
        Some(ChunkState::Canceled)
    );
    let again = master.receives_from(OPERATOR, invite(INVITATION, "ann", Role::Client));
    assert!(again[0].contains("choose another name"), "{again:?}");
    assert_eq!(
        master.crash_and_restart().admitted.len(),
        3,
        "both withdrawn keys and bob's invitation"
    );
}

/// A request for an account's access token that expires after a minute.
fn a_token(key: ClientKey, name: &str, scope: Scope) -> Vec<u8> {
    let token = NewToken {
        account: account(name),
        key,
        scope,
        seconds: Some(60),
        note: String::new(),
    };
    change_access(AccessChange::AddToken(token))
}

#[test]
fn withdrawn_keys_do_not_count_against_the_limit() {
    let mut master = ann_and_bob();
    let before = master.core.state().directory.admitted(Role::Master).len();
    for number in 0..150 {
        let key = ClientKey(
            [[number; 16], [200; 16]]
                .concat()
                .try_into()
                .expect("32 bytes"),
        );
        let request = if number % 2 == 0 {
            a_token(key, "bob", Scope::Write)
        } else {
            invite(key, "bob", Role::Client)
        };
        assert_eq!(
            master.receives_from(BOB, request),
            ["1: committed #1 changed 1"]
        );
        assert_eq!(
            master.receives_from(BOB, revoke(key)),
            ["1: committed #1 changed 1"]
        );
    }
    assert_eq!(
        master.core.state().directory.admitted(Role::Master).len(),
        before
    );
}

#[test]
fn the_accounts_of_operators_and_gateways_cannot_be_taken() {
    let mut master = a_master().build();
    for account in ["operator", "gateway"] {
        for request in [
            invite(INVITATION, account, Role::Client),
            a_token(INVITATION, account, Scope::Read),
        ] {
            let refused = master.receives_from(OPERATOR, request);
            assert!(refused[0].contains("is reserved"), "{refused:?}");
        }
    }
}

#[test]
fn an_access_token_expires_even_if_the_log_is_idle() {
    let mut master = ann_and_bob();
    let token = ClientKey([50; 32]);
    let refused = master.receives_from(ANN, a_token(token, "ann", Scope::Admin));
    assert!(refused[0].contains("use 'write'"), "{refused:?}");
    master.receives_from(ANN, a_token(token, "ann", Scope::Read));
    assert_eq!(count(&mut master, token, all_jobs(false)), Some(1));
    let index = master.core.state().index;
    master.wait(Duration::from_secs(61));
    assert_eq!(
        master.core.state().index,
        index,
        "no new entry has advanced the log's time"
    );
    assert!(
        master
            .asks_as(token, Role::Client, all_jobs(false))
            .is_err()
    );
}

/// Sends a storage node's query: may the holder of the key store files, and read this one?
fn rights(master: &mut Scenario, key: ClientKey, file: FileId) -> u8 {
    let query = CheckReadable {
        key,
        files: vec![FileId::NIL, file],
    };
    let verdicts = master
        .asks_as(OPERATOR, Role::Storage, query)
        .expect("an answer");
    wire::bits(verdicts.are_allowed)[0]
}

#[test]
fn storage_nodes_learn_who_may_store_and_read_a_file() {
    let mut master = ann_and_bob();
    let file = a_file(b"data");
    master.receives_from(ANN, record_file(2, &file));
    master.receives_from(ANN, submit_with(2, J2, &input_of(&file), &[file.file]));
    let reader = ClientKey([50; 32]);
    master.receives_from(ANN, a_token(reader, "ann", Scope::Read));
    let rights_of_all =
        |master: &mut Scenario| [ANN, reader, BOB].map(|key| rights(master, key, file.file));
    assert_eq!(rights_of_all(&mut master), [0b11, 0b10, 0b01]);
    let share = |is_shared| share_job(J2, Audience::Account(account("bob")), is_shared);
    master.receives_from(ANN, share(true));
    assert_eq!(rights_of_all(&mut master), [0b11, 0b10, 0b11]);
    master.core.state().check_invariants();
    let requeue = RequeueChunk {
        request: 5,
        job_uuid: J2,
        ..RequeueChunk::DEFAULT
    };
    let refused = master.receives_from(BOB, requeue.frame(CLIENT, b""));
    assert!(
        refused[0].contains("not_allowed") && refused[0].contains("may requeue"),
        "{refused:?}"
    );
    master.receives_from(ANN, share(false));
    assert_eq!(rights_of_all(&mut master), [0b11, 0b10, 0b01]);
    // The inputs of a job that has ended are not shared any more.
    master.receives_from(ANN, share(true));
    master.receives_from(ANN, cancel(5, J2, 0, 1));
    assert_eq!(rights_of_all(&mut master), [0b11, 0b10, 0b01]);
    master.core.state().check_invariants();
}

#[test]
fn the_worker_of_an_account_learns_only_which_of_its_files_exist() {
    let mut master = ann_and_bob();
    let files = [a_file(b"of ann"), a_file(b"of bob"), a_file(b"deleted")];
    for (key, file) in [ANN, BOB, ANN].into_iter().zip(&files) {
        master.receives_from(key, record_file(2, file));
    }
    master.receives_from(ANN, pin_file(files[2].file, PinStep::Delete));
    let (invitation, worker) = (ClientKey([120; 32]), ClientKey([20; 32]));
    master.receives_from(ANN, invite(invitation, "ann", Role::Worker));
    master.receives_from(invitation, join(worker, W1));
    let query = CheckStored {
        files: files.iter().map(|file| file.file).collect(),
    };
    let mut stored = |key| {
        master
            .asks_as(key, Role::Worker, query.clone())
            .expect("an answer")
            .are_stored
    };
    assert_eq!(stored(OPERATOR), [true, true, false]);
    assert_eq!(stored(worker), [true, false, false]);
}

/// Registers a worker of Ann that runs programs as the user 1000, and returns its machine.
fn add_personal_worker(master: &mut Scenario) -> Machine {
    let (invitation, key) = (ClientKey([120; 32]), ClientKey([20; 32]));
    master.receives_from(ANN, invite(invitation, "ann", Role::Worker));
    master.receives_from(invitation, join(key, W1));

    let root = MachineMount {
        point: b"/".to_vec(),
        device: Some((8, 1)),
        ..MachineMount::default()
    };
    let mut worker = a_node(W1, Role::Worker, 1);
    worker.public_key = key;
    worker.offer.machine = Machine {
        boot: Some("boot".into()),
        user: Some(1000),
        mounts: vec![root],
        ..Machine::default()
    };
    master.registers(W1_PEER, &worker);
    worker.offer.machine
}

#[test]
fn a_personal_worker_allows_host_options_only_to_its_account() {
    let mut master = ann_and_bob();
    add_personal_worker(&mut master);
    let mut spec = a_spec(1);
    spec.host.cwd = Some(b"/data".to_vec());

    assert!(master.receives_from(BOB, submit(2, J2, &spec))[0].contains("bob may not use --cwd"));
    assert!(master.receives_from(ANN, submit(2, J2, &spec))[0].contains("job_accepted"));
}

#[test]
fn an_account_may_drain_only_its_own_worker() {
    let mut master = ann_and_bob();
    add_personal_worker(&mut master);
    let drain = change_node(2, W1, NodeStep::Drain);

    assert!(master.receives_from(BOB, drain.clone())[0].contains("bob may not change nodes"));
    assert!(master.receives_from(ANN, drain)[0].contains("committed #2 changed 1"));
}

#[test]
fn only_the_accounts_that_a_worker_serves_learn_its_mounts() {
    let mut master = ann_and_bob();
    let find = FindShared {
        computer: add_personal_worker(&mut master),
        directories: vec![b"/data".to_vec()],
    };

    for (key, is_served) in [(ANN, true), (BOB, false)] {
        let found = master.asks_as(key, Role::Client, find.clone()).unwrap();
        assert_eq!(found.shared == find.directories, is_served);
        assert_eq!(found.is_same_user, is_served);

        let nodes = master.asks_as(key, Role::Client, ListNodes::default());
        let mut nodes = nodes.unwrap().items.into_iter();
        assert_eq!(nodes.any(|it| it.offer.machine == find.computer), is_served);
    }
}

#[test]
fn what_jobs_have_read_of_an_environment_stays_within_their_account() {
    let mut master = ann_and_bob();
    master.receives_from(BOB, submit(2, J2, &a_spec(1)));
    let (invitation, of_bob) = (ClientKey([120; 32]), ClientKey([20; 32]));
    master.receives_from(BOB, invite(invitation, "bob", Role::Worker));
    master.receives_from(invitation, join(of_bob, W1));

    let mut share = |key, job, command, blocks: &[(u32, u32)]| {
        let query = ShareReads {
            job,
            layer: a_file(b"the same venv").file,
            command: a_hash(command),
            read: LayerReads {
                blocks: blocks.to_vec(),
            },
        };
        Some(master.asks_as(key, Role::Worker, query).ok()?.blocks)
    };

    share(OPERATOR, J1, 1, &[(3, 0)]);
    share(OPERATOR, J1, 1, &[(1, 2), (3, 0)]);
    share(OPERATOR, J1, 2, &[(9, 9)]);
    assert_eq!(share(OPERATOR, J1, 1, &[]), Some(vec![(3, 0), (1, 2)]));
    assert_eq!(share(OPERATOR, J1, 3, &[]), Some(vec![(9, 9)]));

    assert_eq!(share(of_bob, J1, 1, &[]), None);
    assert_eq!(share(of_bob, J2, 1, &[]), Some(Vec::new()));
}

fn input_of(file: &StoredFile) -> JobSpec {
    let input = Input {
        hash: file.hash,
        file_length: file.length,
        path: "in".into(),
        ..Input::default()
    };
    JobSpec {
        inputs: JobInputs {
            files: vec![input],
            ..a_spec(1).inputs
        },
        ..a_spec(1)
    }
}

#[test]
fn a_file_belongs_to_every_account_that_stored_it() {
    let mut master = ann_and_bob();
    let file = a_file(b"data");
    let delete = pin_file(file.file, PinStep::Delete);
    let look = || GetFile { file: file.file };
    master.receives_from(ANN, record_file(2, &file));
    for request in [
        submit_with(2, J2, &input_of(&file), &[file.file]),
        delete.clone(),
    ] {
        let refused = master.receives_from(BOB, request);
        assert!(refused[0].contains("file_unknown"), "{refused:?}");
    }
    assert!(!may_ask(&mut master, BOB, look()));
    assert_eq!(count(&mut master, BOB, ListFiles::default()), Some(0));
    // Bob has the same content.
    master.receives_from(BOB, record_file(2, &file));
    assert!(may_ask(&mut master, BOB, look()));
    master.receives_from(ANN, delete.clone());
    assert!(!may_ask(&mut master, ANN, look()));
    assert!(may_ask(&mut master, BOB, look()));
    master.receives_from(BOB, delete);
    assert!(
        !may_ask(&mut master, OPERATOR, look()),
        "the last holder deletes it"
    );
}

#[test]
fn the_files_of_a_removed_account_can_be_given_to_another_one() {
    let mut master = ann_and_bob();
    let file = a_file(b"data");
    master.receives_from(ANN, record_file(2, &file));
    let remove = |heir| remove_account("ann", Some(heir));
    assert!(master.receives_from(OPERATOR, remove("eve"))[0].contains("no account eve"));
    assert_eq!(
        master.receives_from(OPERATOR, remove("bob")),
        ["1: committed #1 changed 1"]
    );
    assert!(may_ask(&mut master, BOB, GetFile { file: file.file }));
    master.core.state().check_invariants();
}

#[test]
fn the_results_of_a_job_belong_to_its_owner() {
    let mut master = ann_and_bob();
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let file: StoredFile = a_file(b"result");
    let bundle = Bundle {
        file: file.file,
        stdout_length: 1,
        ..Bundle::default()
    };
    let results = [(); 2].map(|()| ChunkResult {
        bundle: Some(bundle),
        ..a_result()
    });
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &results)])
            .file(file.clone())
            .frame(),
    );
    let look = |file| GetFile { file };
    assert!(may_ask(&mut master, ANN, look(file.file)));
    assert!(!may_ask(&mut master, BOB, look(file.file)));
}

#[test]
fn a_worker_may_report_only_chunks_assigned_to_it() {
    let mut master = ann_and_bob();
    let seal = |worker, first, count| {
        let range = ChunkRange::new(first, count);
        content::seal(
            content::seal_key(&RECEIPT_KEY),
            &SealedRange {
                job: J1,
                range,
                attempt: 1,
                epoch: 1,
                worker,
            },
        )
    };
    let forged = Seal {
        first: 0.into(),
        count: 2.into(),
        mac: [7; 16],
    };
    let batch = succeeded(W1, J1, &[a_run(0, &[a_result(), a_result()])]);
    let mut report = |seals: &[Seal]| {
        let (role, frame) = (Some(Role::Worker), batch.sealed(seals));
        let event = master::core::Event::Received {
            from: W1_PEER,
            role,
            key: OPERATOR,
            frame: &frame,
        };
        let refused: Vec<String> = master
            .step(event)
            .iter()
            .map(|(to, frame)| describe(*to, frame))
            .collect();
        master.tick();
        (refused.concat(), master.core.state().jobs[&J1].open.len())
    };
    for seals in [
        vec![],
        vec![forged],
        vec![seal(W2, 0, 2)],
        vec![seal(W1, 1, 1)],
    ] {
        let (refused, open) = report(&seals);
        assert!(
            refused.contains("were not assigned to this worker") && open == 2,
            "{refused}"
        );
    }
    assert_eq!(
        report(&[seal(W1, 0, 1), seal(W1, 1, 5)]),
        (String::new(), 0)
    );
}

#[test]
fn the_worker_of_an_account_cannot_serve_others() {
    let mut master = ann_and_bob();
    let (invitation, key) = (ClientKey([120; 32]), ClientKey([20; 32]));
    master.receives_from(BOB, invite(invitation, "bob", Role::Worker));
    assert_eq!(
        master.receives_from(invitation, join(key, W1)),
        ["1: committed #1 changed 1"]
    );
    let mut registers = |claimed| {
        let frame = hello(
            1,
            &NodeRecord {
                public_key: claimed,
                ..a_node(W1, Role::Worker, 1)
            },
        );
        let event = master::core::Event::Received {
            from: W1_PEER,
            role: Some(Role::Worker),
            key,
            frame: &frame,
        };
        master.step(event);
        master.tick();
        master.core.state().nodes.get(&W1).map(|node| node.account)
    };
    for claimed in [ClientKey([0; 32]), ANN, ClientKey([33; 32])] {
        assert_eq!(registers(claimed), None);
    }
    assert_eq!(registers(key), Some(Some(account("bob"))));
}

#[test]
fn only_the_owner_of_both_jobs_adopts_results() {
    let mut master = ann_and_bob();
    master.receives_from(BOB, submit(1, J2, &a_spec(2)));
    master.receives_from(ANN, share_job(J1, Audience::Everybody, true));
    for (key, job, earlier) in [
        (BOB, J2, J1),
        (BOB, J1, J2),
        (BOB, J1, J1),
        (OPERATOR, J2, J1),
    ] {
        let body = content::segment::Segment {
            job: earlier,
            records: vec![a_finished_chunk(0, a_result())],
        }
        .encode();
        let adopt = wire::AdoptResults {
            request: 2,
            job_uuid: job,
            ..wire::AdoptResults::DEFAULT
        };
        let answer = master.receives_from(key, adopt.frame(CLIENT, &body));
        assert!(answer[0].contains("error"), "{answer:?}");
    }
}

#[test]
fn an_account_cannot_end_the_sessions_of_another() {
    let mut master = ann_and_bob();
    let key = ClientKey([50; 32]);
    master.receives_from(ANN, a_token(key, "ann", Scope::Read));

    let end = change_access(AccessChange::EndDashboardSession { key, session: 7 });
    assert!(master.receives_from(BOB, end)[0].contains("operator"));
    assert!(
        !master
            .core
            .state()
            .directory
            .ended_sessions(key)
            .contains(7)
    );
}
