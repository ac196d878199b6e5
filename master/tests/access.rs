//! Access control: what owners, other accounts and operators may do, and what an invitation or a revoked key allows.

use crate::scenario::frames::*;
use crate::scenario::*;
use content::SealedRange;
use ledger::Name;
use wire::job::{Input, JobSpec};
use wire::record::{NodeRecord, Seal, StoredFile};
use wire::result::{Bundle, ChunkResult};
use wire::{
    ACCESS_INVITE, ACCESS_JOIN, ACCESS_REMOVE, ACCESS_REVOKE, ACCESS_TOKEN, ChangeAccess, ChangeNode, ChunkRange,
    ChunkState, ClientKey, Duration, FileId, FixedPart, ForgetJob, JobId, NODE_DRAIN, NodeId, PIN_DELETE, PinFile,
    QUERY_ALL, QUERY_ALL_USERS, Query, ReadOutput, Role, Scope, ShareJob, Subject, Watch, WatchSubject,
};

const OPERATOR: ClientKey = ClientKey([0; 32]);
const ANN: ClientKey = ClientKey([1; 32]);
const BOB: ClientKey = ClientKey([2; 32]);
const INVITATION: ClientKey = ClientKey([9; 32]);

fn name(text: &str) -> u64 {
    text.parse::<Name>().expect("a valid name").0
}

fn change(change: u8, key: ClientKey, account: &str) -> Vec<u8> {
    let account = if account.is_empty() { 0 } else { name(account) };
    // Each new key gets its own client id.
    let subject = NodeId([key.0[0]; 16]);
    ChangeAccess { request: 1, change, public_key: key, account, seconds: 60, subject, ..ChangeAccess::DEFAULT }
        .frame(CLIENT, b"")
}

/// Gives the account a key.
fn add(master: &mut Scenario, account: &str, key: ClientKey) {
    let invitation = ClientKey([key.0[0] + 100; 32]);
    assert_eq!(
        master.receives_from(OPERATOR, change(ACCESS_INVITE, invitation, account)),
        ["1: committed #1 changed 1"]
    );
    assert_eq!(master.receives_from(invitation, change(ACCESS_JOIN, key, "")), ["1: committed #1 changed 1"]);
}

/// Ann has submitted job J1, and Bob is another account.
fn ann_and_bob() -> Scenario {
    let mut master = a_master().build();
    add(&mut master, "ann", ANN);
    add(&mut master, "bob", BOB);
    let spec = JobSpec { name: b"secret".to_vec(), ..a_spec(2) };
    assert_eq!(master.receives_from(ANN, submit(1, J1, &spec)), ["1: job_accepted #1 number 1"]);
    master
}

fn query(subject: Subject, uuid: [u8; 16], flags: u32, text: &str) -> Vec<u8> {
    Query { request: 1, subject: subject as u16, uuid, flags, ..Query::DEFAULT }.frame(CLIENT, text.as_bytes())
}

/// Sends a query with this key. Returns the number of records in the answer, or the error.
fn asks(master: &mut Scenario, key: ClientKey, question: Vec<u8>) -> Result<u32, String> {
    let role = Some(Role::Client);
    let event = master::core::Event::Received { from: CLIENT_PEER, role, key, frame: &question };
    let mut sent = master.step(event);
    sent.extend(master.step(master::core::Event::Tick));
    match wire::Message::decode(&sent.first().expect("an answer").1).expect("a valid message") {
        wire::Message::Answer(answer, _) => Ok(answer.num_records),
        _ => Err(describe(sent[0].0, &sent[0].1)),
    }
}

#[test]
fn an_invitation_admits_one_key_until_it_expires() {
    let mut master = a_master().build();
    master.receives_from(OPERATOR, change(ACCESS_INVITE, INVITATION, "ann"));
    assert_eq!(master.admitted, [INVITATION]);
    let refused = master.receives_from(INVITATION, submit(1, J1, &a_spec(1)));
    assert!(refused[0].contains("an invitation can only register a new key"), "{refused:?}");
    for changed in [1, 0] {
        let joined = master.receives_from(INVITATION, change(ACCESS_JOIN, ANN, ""));
        assert_eq!(joined, [format!("1: committed #1 changed {changed}")], "a repetition is harmless");
    }
    let again = master.receives_from(INVITATION, change(ACCESS_JOIN, BOB, ""));
    assert!(again[0].contains("was used already"), "{again:?}");
    assert!(master.admitted.contains(&ANN) && !master.admitted.contains(&BOB));

    let late = ClientKey([8; 32]);
    master.receives_from(OPERATOR, change(ACCESS_INVITE, late, "bob"));
    master.wait(Duration::from_secs(61));
    let refused = master.receives_from(late, change(ACCESS_JOIN, BOB, ""));
    assert!(refused[0].contains("has expired"), "{refused:?}");
    assert!(master.receives_from(OPERATOR, change(ACCESS_JOIN, BOB, ""))[0].contains("not an invitation"));
}

#[test]
fn the_job_of_another_account_appears_not_to_exist() {
    let mut master = ann_and_bob();
    let unknown = format!("1: error unknown_job #2: no job {J1}");
    let requests = [
        cancel(2, J1, 0, 2),
        ForgetJob { request: 2, job_uuid: J1, ..ForgetJob::DEFAULT }.frame(CLIENT, b""),
        ReadOutput { request: 2, job_uuid: J1, stream: 1, ..ReadOutput::DEFAULT }.frame(CLIENT, b""),
        ReadOutput { request: 2, job_uuid: J1, stream: 1, session: 5, ..ReadOutput::DEFAULT }.frame(CLIENT, b""),
        Watch { request: 2, subject: WatchSubject::Job as u16, uuid: J1.0, ..Watch::DEFAULT }.frame(CLIENT, b""),
        submit(2, J2, &JobSpec { uses: vec![J1], ..a_spec(1) }),
    ];
    for request in &requests {
        assert_eq!(master.receives_from(BOB, request.clone()), [&*unknown]);
    }
    for subject in
        [Subject::Job, Subject::Chunks, Subject::Segments, Subject::States, Subject::Remains, Subject::JobInputs]
    {
        assert!(asks(&mut master, BOB, query(subject, J1.0, 0, "")).is_err(), "{subject:?}");
        assert!(asks(&mut master, ANN, query(subject, J1.0, 0, "")).is_ok(), "{subject:?}");
    }
    assert!(asks(&mut master, BOB, query(Subject::Definition, J1.0, 0, "")).is_err());
    assert_eq!(asks(&mut master, ANN, query(Subject::Definition, J1.0, 0, "")), Ok(1));
    for text in ["1", "last", &J1.simple()[..8]] {
        assert!(asks(&mut master, BOB, query(Subject::Job, [0; 16], 0, text)).is_err(), "{text}");
        assert_eq!(asks(&mut master, ANN, query(Subject::Job, [0; 16], 0, text)), Ok(1), "{text}");
    }
    assert_eq!(master.core.state().jobs[&J1].open.len(), 2);
    assert_eq!(master.receives_from(ANN, cancel(2, J1, 0, 1)), ["1: committed #2 changed 1"]);
    assert_eq!(master.receives_from(OPERATOR, cancel(3, J1, 1, 1)), ["1: committed #3 changed 1"]);
}

#[test]
fn an_account_cannot_take_the_idempotency_key_of_another() {
    let mut master = ann_and_bob();
    let keyed = |account| JobId::keyed(wire::Hash([3; 32]), account);
    for id in [keyed(0), keyed(name("ann")), keyed(name("ann")).part(wire::Hash([4; 32]))] {
        assert!(master.receives_from(BOB, submit(2, id, &a_spec(1)))[0].contains("belongs to another job"));
    }
    assert!(master.receives_from(BOB, submit(2, keyed(name("bob")), &a_spec(1)))[0].contains("job_accepted"));
    assert!(master.receives_from(ANN, submit(2, keyed(name("ann")), &a_spec(1)))[0].contains("job_accepted"));
}

#[test]
fn job_lists_show_own_jobs_and_hide_the_commands_of_others() {
    let mut master = ann_and_bob();
    let list = |flags| query(Subject::Jobs, [0; 16], QUERY_ALL | flags, "");
    assert_eq!([ANN, BOB, OPERATOR].map(|key| asks(&mut master, key, list(0))), [Ok(1), Ok(0), Ok(0)]);
    assert_eq!([ANN, BOB, OPERATOR].map(|key| asks(&mut master, key, list(QUERY_ALL_USERS))), [Ok(1), Ok(1), Ok(1)]);
    for (key, is_shown) in [(ANN, true), (BOB, false), (OPERATOR, true)] {
        let event = list(QUERY_ALL_USERS);
        let role = Some(Role::Client);
        let mut sent = master.step(master::core::Event::Received { from: CLIENT_PEER, role, key, frame: &event });
        sent.extend(master.step(master::core::Event::Tick));
        assert_eq!(sent[0].1.windows(6).any(|bytes| bytes == b"secret"), is_shown);
    }
    let dispatch = Watch { request: 2, subject: WatchSubject::Dispatch as u16, ..Watch::DEFAULT }.frame(CLIENT, b"");
    assert!(master.receives_from(ANN, dispatch)[0].contains("only load balancers"), "this watch would show all jobs");
}

#[test]
fn only_operators_change_nodes_accounts_and_payers() {
    let mut master = ann_and_bob();
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let drain = ChangeNode { request: 2, subject: W1, change: NODE_DRAIN, ..ChangeNode::DEFAULT }.frame(CLIENT, b"");
    assert!(master.receives_from(BOB, drain.clone())[0].contains("account bob may not change nodes"));
    for request in [
        change(ACCESS_INVITE, INVITATION, "ann"),
        change(ACCESS_REMOVE, OPERATOR, "ann"),
        change(ACCESS_REVOKE, ANN, ""),
    ] {
        assert!(master.receives_from(BOB, request)[0].contains("ask an operator"));
    }
    let outside = [
        JobSpec { no_sandbox: true, ..a_spec(1) },
        JobSpec { host_tmp: true, ..a_spec(1) },
        JobSpec { cwd: b"/root".to_vec(), ..a_spec(1) },
        JobSpec { stdout: b"/root/x".to_vec(), ..a_spec(1) },
        JobSpec { priority: 1, ..a_spec(1) },
    ];
    for spec in outside {
        assert!(master.receives_from(BOB, submit(2, J2, &spec))[0].contains("account bob may not use --"));
    }
    // A key that is in use cannot become an invitation, or its node would lose all other rights.
    let key_of_node = master.core.state().nodes[&W1].public_key;
    for request in [change(ACCESS_INVITE, key_of_node, "bob"), change(ACCESS_INVITE, OPERATOR, "bob")] {
        assert!(master.receives_from(BOB, request)[0].contains("key"));
    }
    let researcher = JobSpec { researcher: name("ann"), ..a_spec(1) };
    assert!(master.receives_from(BOB, submit(2, J2, &researcher))[0].contains("ann pays for"));
    assert_eq!(master.receives_from(OPERATOR, drain), ["1: committed #2 changed 1"]);
}

#[test]
fn a_revoked_key_has_no_rights_and_a_removed_account_no_jobs() {
    let mut master = ann_and_bob();
    assert_eq!(master.receives_from(BOB, change(ACCESS_REVOKE, BOB, "")), ["1: committed #1 changed 1"]);
    assert!(master.receives_from(BOB, submit(2, J2, &a_spec(1)))[0].contains("was revoked"));
    assert!(asks(&mut master, BOB, query(Subject::Jobs, [0; 16], QUERY_ALL_USERS, "")).is_err());
    let unknown = ClientKey([77; 32]);
    assert!(master.receives_from(unknown, submit(2, J2, &a_spec(1)))[0].contains("was revoked"));
    assert!(master.admitted.contains(&BOB), "a revoked key can still connect and get an error");
    master.receives_from(OPERATOR, change(ACCESS_REMOVE, OPERATOR, "ann"));
    assert_eq!(master.core.state().jobs[&J1].ended_state(0), Some(ChunkState::Canceled));
    let again = master.receives_from(OPERATOR, change(ACCESS_INVITE, INVITATION, "ann"));
    assert!(again[0].contains("choose another name"), "{again:?}");
    assert_eq!(master.crash_and_restart().admitted.len(), 3, "both withdrawn keys and bob's invitation");
}

/// A request for an account's access token that expires after a minute.
fn a_token(key: ClientKey, account: &str, scope: Scope) -> Vec<u8> {
    let fixed =
        ChangeAccess { request: 1, change: ACCESS_TOKEN, public_key: key, seconds: 60, ..ChangeAccess::DEFAULT };
    ChangeAccess { account: name(account), scope: scope as u8, ..fixed }.frame(CLIENT, b"")
}

#[test]
fn withdrawn_keys_do_not_count_against_the_limit() {
    let mut master = ann_and_bob();
    let before = master.core.state().directory.admitted(Role::Master).len();
    for number in 0..150 {
        let key = ClientKey([[number; 16], [200; 16]].concat().try_into().expect("32 bytes"));
        let request =
            if number % 2 == 0 { a_token(key, "bob", Scope::Write) } else { change(ACCESS_INVITE, key, "bob") };
        assert_eq!(master.receives_from(BOB, request), ["1: committed #1 changed 1"]);
        assert_eq!(master.receives_from(BOB, change(ACCESS_REVOKE, key, "")), ["1: committed #1 changed 1"]);
    }
    assert_eq!(master.core.state().directory.admitted(Role::Master).len(), before);
}

#[test]
fn the_accounts_of_operators_and_gateways_cannot_be_taken() {
    let mut master = a_master().build();
    for account in ["operator", "gateway"] {
        for request in [change(ACCESS_INVITE, INVITATION, account), a_token(INVITATION, account, Scope::Read)] {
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
    let list = || query(Subject::Jobs, [0; 16], QUERY_ALL, "");
    assert_eq!(asks(&mut master, token, list()), Ok(1));
    let index = master.core.state().index;
    master.wait(Duration::from_secs(61));
    assert_eq!(master.core.state().index, index, "no new entry has advanced the log's time");
    assert!(asks(&mut master, token, list()).is_err());
}

/// Sends a storage node's query: may the holder of the key store files, and read this one?
fn rights(master: &mut Scenario, key: ClientKey, file: FileId) -> u8 {
    let body = [&key.0[..], &FileId::NIL.0, &file.0].concat();
    let question = Query { request: 1, subject: Subject::Readable as u16, ..Query::DEFAULT }.frame(CLIENT, &body);
    let event =
        master::core::Event::Received { from: CLIENT_PEER, role: Some(Role::Storage), key: OPERATOR, frame: &question };
    let mut sent = master.step(event);
    sent.extend(master.step(master::core::Event::Tick));
    *sent[0].1.last().expect("an answer")
}

#[test]
fn storage_nodes_learn_who_may_store_and_read_a_file() {
    let mut master = ann_and_bob();
    let file = a_file(b"data");
    master.receives_from(ANN, record_file(2, &file));
    master.receives_from(ANN, submit_with(2, J2, &input_of(&file), &[file.file]));
    let reader = ClientKey([50; 32]);
    master.receives_from(ANN, a_token(reader, "ann", Scope::Read));
    let rights_of_all = |master: &mut Scenario| [ANN, reader, BOB].map(|key| rights(master, key, file.file));
    assert_eq!(rights_of_all(&mut master), [0b11, 0b10, 0b01]);
    let share = |is_shared| {
        let fixed = ShareJob { request: 4, job_uuid: J2, account: name("bob"), is_shared, ..ShareJob::DEFAULT };
        fixed.frame(CLIENT, b"")
    };
    master.receives_from(ANN, share(1));
    assert_eq!(rights_of_all(&mut master), [0b11, 0b10, 0b11]);
    master.core.state().check_invariants();
    let requeue = ReadOutput { request: 5, job_uuid: J2, stream: 1, flags: wire::READ_REQUEUE, ..ReadOutput::DEFAULT };
    let refused = master.receives_from(BOB, requeue.frame(CLIENT, b""));
    assert!(refused[0].contains("not_allowed") && refused[0].contains("may requeue"), "{refused:?}");
    master.receives_from(ANN, share(0));
    assert_eq!(rights_of_all(&mut master), [0b11, 0b10, 0b01]);
    // The inputs of a job that has ended are not shared any more.
    master.receives_from(ANN, share(1));
    master.receives_from(ANN, cancel(5, J2, 0, 1));
    assert_eq!(rights_of_all(&mut master), [0b11, 0b10, 0b01]);
    master.core.state().check_invariants();
}

fn input_of(file: &StoredFile) -> JobSpec {
    let input = Input { hash: file.hash, file_length: file.length, path: b"in".to_vec(), ..Input::default() };
    JobSpec { inputs: vec![input], ..a_spec(1) }
}

#[test]
fn a_file_belongs_to_every_account_that_stored_it() {
    let mut master = ann_and_bob();
    let file = a_file(b"data");
    let delete = PinFile { request: 3, file_uuid: file.file, flags: PIN_DELETE, ..PinFile::DEFAULT }.frame(CLIENT, b"");
    let look = || query(Subject::File, file.file.0, 0, "");
    master.receives_from(ANN, record_file(2, &file));
    for request in [submit_with(2, J2, &input_of(&file), &[file.file]), delete.clone()] {
        let refused = master.receives_from(BOB, request);
        assert!(refused[0].contains("file_unknown"), "{refused:?}");
    }
    assert!(asks(&mut master, BOB, look()).is_err());
    assert_eq!(asks(&mut master, BOB, query(Subject::Files, [0; 16], 0, "")), Ok(0));
    // Bob has the same content.
    master.receives_from(BOB, record_file(2, &file));
    assert_eq!(asks(&mut master, BOB, look()), Ok(1));
    master.receives_from(ANN, delete.clone());
    assert!(asks(&mut master, ANN, look()).is_err());
    assert_eq!(asks(&mut master, BOB, look()), Ok(1));
    master.receives_from(BOB, delete);
    assert!(asks(&mut master, OPERATOR, look()).is_err(), "the last holder deletes it");
}

#[test]
fn the_files_of_a_removed_account_can_be_given_to_another_one() {
    let mut master = ann_and_bob();
    let file = a_file(b"data");
    master.receives_from(ANN, record_file(2, &file));
    let remove = |heir: &str| {
        let fixed = ChangeAccess { request: 1, change: ACCESS_REMOVE, account: name("ann"), ..ChangeAccess::DEFAULT };
        fixed.frame(CLIENT, heir.as_bytes())
    };
    assert!(master.receives_from(OPERATOR, remove("eve"))[0].contains("no account eve"));
    assert_eq!(master.receives_from(OPERATOR, remove("bob")), ["1: committed #1 changed 1"]);
    assert_eq!(asks(&mut master, BOB, query(Subject::File, file.file.0, 0, "")), Ok(1));
    master.core.state().check_invariants();
}

#[test]
fn the_results_of_a_job_belong_to_its_owner() {
    let mut master = ann_and_bob();
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let file: StoredFile = a_file(b"result");
    let bundle = Bundle { file: file.file, stdout_length: 1, ..Bundle::default() };
    let results = [(); 2].map(|()| ChunkResult { bundle: Some(bundle), ..a_result() });
    master.receives(W1_PEER, succeeded(W1, J1, &[a_run(0, &results)]).file(file.clone()).frame());
    let look = |file: FileId| query(Subject::File, file.0, 0, "");
    assert_eq!(asks(&mut master, ANN, look(file.file)), Ok(1));
    assert!(asks(&mut master, BOB, look(file.file)).is_err());
}

#[test]
fn a_worker_may_report_only_chunks_assigned_to_it() {
    let mut master = ann_and_bob();
    let seal = |worker, first, count| {
        let range = ChunkRange::new(first, count);
        content::seal(content::seal_key(&RECEIPT_KEY), &SealedRange { job: J1, range, attempt: 1, epoch: 1, worker })
    };
    let forged = Seal { first: 0.into(), count: 2.into(), mac: [7; 16] };
    let batch = succeeded(W1, J1, &[a_run(0, &[a_result(), a_result()])]);
    let mut report = |seals: &[Seal]| {
        let (role, frame) = (Some(Role::Worker), batch.sealed(seals));
        let event = master::core::Event::Received { from: W1_PEER, role, key: OPERATOR, frame: &frame };
        let refused: Vec<String> = master.step(event).iter().map(|(to, frame)| describe(*to, frame)).collect();
        master.tick();
        (refused.concat(), master.core.state().jobs[&J1].open.len())
    };
    for seals in [vec![], vec![forged], vec![seal(W2, 0, 2)], vec![seal(W1, 1, 1)]] {
        let (refused, open) = report(&seals);
        assert!(refused.contains("were not assigned to this worker") && open == 2, "{refused}");
    }
    assert_eq!(report(&[seal(W1, 0, 1), seal(W1, 1, 5)]), (String::new(), 0));
}

#[test]
fn the_worker_of_an_account_cannot_serve_others() {
    let mut master = ann_and_bob();
    let (invitation, key) = (ClientKey([120; 32]), ClientKey([20; 32]));
    let invite = ChangeAccess {
        request: 1,
        change: ACCESS_INVITE,
        public_key: invitation,
        account: name("bob"),
        role: Role::Worker as u8,
        uses: 1,
        seconds: 60,
        ..ChangeAccess::DEFAULT
    };
    master.receives_from(BOB, invite.frame(CLIENT, b""));
    let join = ChangeAccess { request: 1, change: ACCESS_JOIN, public_key: key, subject: W1, ..ChangeAccess::DEFAULT };
    assert_eq!(master.receives_from(invitation, join.frame(CLIENT, b"")), ["1: committed #1 changed 1"]);
    let mut registers = |claimed| {
        let frame = hello(1, &NodeRecord { public_key: claimed, ..a_node(W1, Role::Worker, 1) });
        let event = master::core::Event::Received { from: W1_PEER, role: Some(Role::Worker), key, frame: &frame };
        master.step(event);
        master.tick();
        master.core.state().nodes.get(&W1).map(|node| node.account)
    };
    for claimed in [ClientKey([0; 32]), ANN, ClientKey([33; 32])] {
        assert_eq!(registers(claimed), None);
    }
    assert_eq!(registers(key), Some(name("bob")));
}
