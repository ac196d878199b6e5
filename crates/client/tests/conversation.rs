//! Tests the requests that the client sends and how it handles the answers. The masters follow a
//! script, but the sockets are real.
//!
//! To show that the client acts at once, a test disables the timers that would make it act later.
//! The default times are tested without a clock, in `src/connection/resend.rs`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use client::{ClientError, Cluster, Connection, JobDraft, JobSelector, Pacing};
use ledger::{Rejection, Reply};
use node::settings::Server;
use node::{Bind, Certificate, Clock, Endpoint, EndpointConfig, PeerClass};
use wire::event::LogEvent;
use wire::query::{AnyQuery, LedgerAnswer, Page};
use wire::record::{ChunkCounts, JobRecord};
use wire::{
    Answer, BootNonce, Committed, Duration, ErrorCode, FixedPart, JobAccepted, JobId, JobState,
    Kind, LedgerReply, Message, NodeId, PinFile, Record, WallTime, WatchBatch, Writer, error_frame,
};

/// Returns the frames that answer a message. The second argument counts the messages received
/// before it.
type Script = Box<dyn FnMut(Message<'_>, usize) -> Vec<Vec<u8>> + Send>;

const MASTER: NodeId = NodeId([1; 16]);
const CLIENT: NodeId = NodeId([2; 16]);
const JOB: JobId = JobId([3; 16]);

/// Time until a request fails. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A duration long enough to disable a timer.
const NEVER: Duration = Duration::from_secs(3_600);
/// The duration of a timer that has to expire, but only after a scripted master has answered.
const AMPLE: Duration = Duration::from_secs(3);

/// A master that answers by a script, in a thread of its own.
struct ScriptedMaster {
    server: Server,
    received: Arc<Mutex<Vec<Vec<u8>>>>,
    is_over: Arc<AtomicBool>,
    bell: node::Bell,
    thread: Option<JoinHandle<()>>,
}

impl ScriptedMaster {
    fn start(certificates: &Path, mut script: Script) -> ScriptedMaster {
        let own = Certificate::new();
        let key = own.public;
        let mut config = EndpointConfig::new(MASTER, BootNonce::new(1, 1), own);
        config.binds = vec![Bind {
            address: "tcp://127.0.0.1:*".into(),
            class: PeerClass::Control,
        }];
        config.certificates_dir = Some(certificates.to_owned());
        let mut endpoint = Endpoint::open(config).expect("it opens");
        let server = Server {
            endpoint: endpoint.bound().remove(0),
            key,
        };

        let received = Arc::new(Mutex::new(Vec::new()));
        let is_over = Arc::new(AtomicBool::new(false));
        let bell = endpoint.bell();
        let thread = std::thread::spawn({
            let received = received.clone();
            let is_over = is_over.clone();
            move || {
                while !is_over.load(Ordering::SeqCst) {
                    endpoint.wait(None);
                    let mut answers = Vec::new();
                    endpoint.drain(64, &mut |peer, _, frames| {
                        let mut received = received.lock().expect("no panic");
                        let message = Message::decode(&frames[0]).expect("it is a message");
                        answers.extend(
                            script(message, received.len())
                                .into_iter()
                                .map(|answer| (peer, answer)),
                        );
                        received.push(frames[0].to_vec());
                    });
                    for (peer, answer) in answers {
                        endpoint.send(peer, answer).expect("it goes out");
                    }
                }
            }
        });

        ScriptedMaster {
            server,
            received,
            is_over,
            bell,
            thread: Some(thread),
        }
    }

    /// This master's address, as a follower sends it in a `NotLeader` error.
    fn address(&self) -> String {
        let Server { endpoint, key } = self.server.clone();
        wire::MasterAddress { endpoint, key }.to_string()
    }

    fn received(&self) -> Vec<Vec<u8>> {
        self.received.lock().expect("no panic").clone()
    }

    /// Waits until this master has been asked for jobs `count` times. Probes do not count.
    fn expect_listings(&self, count: usize) {
        let clock = Clock::new();
        let deadline = clock.now() + TIMEOUT;
        let is_listing = |typed_query: &AnyQuery| matches!(typed_query, AnyQuery::ListJobs(_));
        while self.count_queries(is_listing) < count && clock.now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(self.count_queries(is_listing), count);
    }

    fn count_queries(&self, is_counted: impl Fn(&AnyQuery) -> bool) -> usize {
        self.received()
            .iter()
            .filter_map(|frame| match Message::decode(frame) {
                Ok(Message::Query(_, body)) => AnyQuery::from_record(body).ok(),
                _ => None,
            })
            .filter(is_counted)
            .count()
    }
}

impl Drop for ScriptedMaster {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::SeqCst);
        self.bell.ring();
        if let Some(thread) = self.thread.take() {
            // A panic of the script has failed the test already.
            let _ = thread.join();
        }
    }
}

/// A directory that contains the client's certificate, and that certificate.
fn certificates() -> (tempfile::TempDir, Certificate) {
    let directory = tempfile::tempdir().expect("a directory");
    let own = Certificate::new()
        .with("role", "client")
        .with("node", CLIENT);
    own.save_public(directory.path().join("client.key"))
        .expect("written");
    (directory, own)
}

/// Opens a connection that neither repeats an unanswered request nor probes other masters.
fn connect(own: Certificate, masters: &[&ScriptedMaster]) -> Connection {
    let masters = masters.iter().map(|master| master.server.clone()).collect();
    let mut connection = Connection::open(Cluster {
        via: node::Via::default(),
        dir: "/test".into(),
        masters,
        certificate: own,
        node: CLIENT,
    })
    .expect("it opens");

    connection.timeout = TIMEOUT;
    connection.query_timeout = TIMEOUT;
    connection.pacing = Pacing {
        resend_interval: NEVER,
        silence_max: NEVER,
        connect_timeout: NEVER,
        probes_max: usize::MAX,
    };
    connection
}

fn request_of(message: Message<'_>) -> u64 {
    match message {
        Message::Query(query, _) => query.request,
        Message::SubmitJob(submit, _) => submit.request,
        Message::Watch(watch, _) => watch.request,
        other => panic!("{:?} was not expected", other.kind()),
    }
}

fn accepted(request: u64) -> Vec<u8> {
    JobAccepted {
        request,
        number: 7,
        index: 5,
        ..JobAccepted::DEFAULT
    }
    .frame(MASTER, &[])
}

fn refused(request: u64, code: ErrorCode, detail: &str) -> Vec<u8> {
    error_frame(MASTER, code, Some(Kind::Query), request, JobId::NIL, detail)
}

fn a_job(number: u64, state: JobState) -> JobRecord {
    let counts = ChunkCounts {
        waiting: 1,
        ..ChunkCounts::default()
    };
    JobRecord {
        state,
        ..JobRecord::new(JOB, number, counts)
    }
}

fn jobs(request: u64, next: u64, jobs: &[JobRecord]) -> Vec<u8> {
    let page = Page {
        items: jobs.to_vec(),
        next: (next > 0).then_some(next),
    };
    answer(request, &page.to_record())
}

fn answer(request: u64, body: &[u8]) -> Vec<u8> {
    Answer {
        request,
        index: 5,
        ..Answer::DEFAULT
    }
    .frame(MASTER, body)
}

/// A leader without jobs.
fn leads() -> Script {
    Box::new(|message, _| vec![jobs(request_of(message), 0, &[])])
}

/// A follower that redirects every request to `leader`.
fn follows(leader: &ScriptedMaster) -> Script {
    let address = leader.address();
    Box::new(move |message, _| vec![refused(request_of(message), ErrorCode::NotLeader, &address)])
}

#[test]
fn only_the_refused_or_lost_requests_of_a_batch_are_resent() {
    let (directory, own) = certificates();
    let files: Vec<std::path::PathBuf> = (0..4)
        .map(|number| directory.path().join(number.to_string()))
        .collect();
    for path in &files {
        std::fs::write(path, path.as_os_str().as_encoded_bytes()).expect("written");
    }

    let script = move |message: Message<'_>, before| {
        let Message::PinFile(PinFile { request, .. }, _) = message else {
            // After its claims, the client asks for the list of storage nodes.
            return vec![answer(request_of(message), b"")];
        };
        let committed = Committed {
            request,
            changed: 1,
            ..Committed::DEFAULT
        };
        match before {
            // The second claim is refused as busy, and the third is lost.
            1 => vec![refused(request, ErrorCode::Busy, "the backlog is full")],
            2 => vec![],
            _ => vec![committed.frame(MASTER, b"")],
        }
    };

    let master = ScriptedMaster::start(directory.path(), Box::new(script));
    let mut connection = connect(own, &[&master]);
    connection.pacing.resend_interval = AMPLE;
    let described: Vec<_> = files
        .iter()
        .map(|path| {
            let source = client::InputSource::Local(path.clone());
            (
                path.as_path(),
                connection.describe(&source).expect("it is read"),
            )
        })
        .collect();

    let without_storage = connection
        .upload_each(&described)
        .expect_err("there is no storage node");
    assert!(
        without_storage.to_string().contains("storage"),
        "{without_storage}"
    );
    let mut claims = master.received();
    claims.retain(|frame| matches!(Message::decode(frame), Ok(Message::PinFile(..))));
    assert_eq!(claims.len(), 6, "two claims are repeated");
}

#[test]
fn a_lost_request_is_sent_again_unchanged() {
    let (directory, own) = certificates();
    let script = |message: Message<'_>, before| {
        if before == 0 {
            vec![]
        } else {
            vec![accepted(request_of(message))]
        }
    };
    let master = ScriptedMaster::start(directory.path(), Box::new(script));
    let mut connection = connect(own, &[&master]);
    connection.pacing.resend_interval = AMPLE;

    let submitted = connection
        .submit(&JobDraft::new(vec![b"true".to_vec()]))
        .expect("accepted");
    assert_eq!((submitted.number, submitted.index), (7, 5));
    let received = master.received();
    assert_eq!(received.len(), 2);
    assert!(received[0] == received[1], "the same bytes");
}

#[test]
fn a_redirect_to_an_unknown_leader_is_followed_at_once() {
    let (directory, own) = certificates();
    let leader = ScriptedMaster::start(directory.path(), leads());
    let follower = ScriptedMaster::start(directory.path(), follows(&leader));
    let mut connection = connect(own, &[&follower]);

    assert_eq!(connection.jobs(true).expect("answered"), []);
    assert_eq!(connection.jobs(true).expect("answered"), []);
    assert_eq!((follower.received().len(), leader.received().len()), (1, 2));
}

#[test]
fn a_new_leader_is_asked_as_soon_as_a_follower_names_it() {
    let (directory, own) = certificates();
    let stopped = ScriptedMaster::start(
        directory.path(),
        Box::new(|message, before| match before {
            0 => vec![jobs(request_of(message), 0, &[])],
            _ => vec![],
        }),
    );
    let new = ScriptedMaster::start(directory.path(), leads());
    let named = [stopped.address(), String::new(), new.address()];
    let script = move |message: Message<'_>, before: usize| {
        vec![refused(
            request_of(message),
            ErrorCode::NotLeader,
            &named[before.min(2)],
        )]
    };
    let follower = ScriptedMaster::start(directory.path(), Box::new(script));
    let mut connection = connect(own, &[&stopped, &follower]);

    assert_eq!(connection.jobs(true).expect("answered"), []);
    assert_eq!(follower.received().len(), 0, "the leader has answered");

    connection.pacing.silence_max = Pacing::default().silence_max;
    assert_eq!(connection.jobs(true).expect("answered"), []);
    // The stopped leader gets each request once.
    stopped.expect_listings(2);
    new.expect_listings(1);
}

#[test]
fn a_follower_that_names_a_silent_leader_is_asked_again() {
    let (directory, own) = certificates();
    let stopped = ScriptedMaster::start(directory.path(), Box::new(|_, _| vec![]));
    let named = stopped.address();
    let script = move |message: Message<'_>, before| match before {
        0 => vec![refused(request_of(message), ErrorCode::NotLeader, &named)],
        _ => vec![jobs(request_of(message), 0, &[])],
    };
    let follower = ScriptedMaster::start(directory.path(), Box::new(script));
    let mut connection = connect(own, &[&follower, &stopped]);
    connection.pacing = Pacing {
        resend_interval: NEVER,
        probes_max: usize::MAX,
        ..Pacing::default()
    };

    assert_eq!(connection.jobs(true).expect("answered"), []);
    stopped.expect_listings(1);
}

#[test]
fn when_the_connection_to_the_leader_breaks_another_master_is_asked_at_once() {
    let (directory, own) = certificates();
    let [leader, next] =
        [leads(), leads()].map(|script| ScriptedMaster::start(directory.path(), script));
    let mut connection = connect(own, &[&leader, &next]);

    assert_eq!(connection.jobs(true).expect("answered"), []);
    assert_eq!(leader.received().len(), 1);

    drop(leader);
    connection.pacing.connect_timeout = Pacing::default().connect_timeout;
    assert_eq!(connection.jobs(true).expect("answered"), []);
    next.expect_listings(1);
}

#[test]
fn a_busy_master_is_asked_again_until_the_deadline() {
    let (directory, own) = certificates();
    let script = |message: Message<'_>, before| match before {
        0..3 => vec![refused(
            request_of(message),
            ErrorCode::Busy,
            "the backlog is full",
        )],
        3 => vec![jobs(request_of(message), 0, &[])],
        _ => vec![refused(
            request_of(message),
            ErrorCode::Busy,
            "the backlog is full",
        )],
    };
    let master = ScriptedMaster::start(directory.path(), Box::new(script));
    let mut connection = connect(own, &[&master]);

    assert_eq!(connection.jobs(true).expect("answered"), []);

    connection.timeout = AMPLE;
    let error = connection.jobs(true).expect_err("it stays busy");
    assert!(
        matches!(
            error,
            ClientError::Refused {
                code: ErrorCode::Busy,
                ..
            }
        ),
        "{error:?}"
    );
}

#[test]
fn a_wait_for_a_busy_master_is_reported_once_with_the_reason() {
    let busy = |message: Message<'_>, _| {
        vec![refused(
            request_of(message),
            ErrorCode::Busy,
            "the disk is full",
        )]
    };
    check_reported_wait(Box::new(busy), "the disk is full");
}

#[test]
fn a_wait_for_a_silent_master_is_reported_once_with_the_reason() {
    check_reported_wait(Box::new(|_, _| vec![]), "tcp://");
}

fn check_reported_wait(script: Script, reason: &str) {
    let (directory, own) = certificates();
    let master = ScriptedMaster::start(directory.path(), script);
    let mut connection = connect(own, &[&master]);
    // The report comes after one and a half intervals.
    connection.pacing.resend_interval = AMPLE * 2 / 3;
    connection.query_timeout = AMPLE * 2;
    let reported = Arc::new(Mutex::new(Vec::new()));
    connection.on_waiting = Some(Box::new({
        let reported = reported.clone();
        move |why| {
            reported
                .lock()
                .expect("no panic")
                .extend(why.map(str::to_owned))
        }
    }));

    let begun = connection.clock().now();
    let error = connection.jobs(true).expect_err("it stays so");
    assert!(
        connection.clock().now().since(begun) < connection.timeout,
        "a query ends at its own timeout"
    );

    let reported = reported.lock().expect("no panic");
    assert!(
        reported.len() == 1 && reported[0].contains(reason),
        "{reported:?}"
    );
    assert!(error.to_string().contains(reason), "{error}");
}

#[test]
fn a_request_that_the_master_does_not_know_fails_at_once() {
    let (directory, own) = certificates();
    let script = |_: Message<'_>, _| vec![refused(0, ErrorCode::UnknownType, "unknown type")];
    let master = ScriptedMaster::start(directory.path(), Box::new(script));

    let error = connect(own, &[&master]).job("9").expect_err("refused");

    let report = client::report::Failure::from(error).to_string();
    assert!(
        report.contains("Upgrade this zg or the cluster"),
        "{report}"
    );
    assert_eq!(master.received().len(), 1);
}

#[test]
fn a_refusal_is_returned_at_once_with_the_masters_message() {
    const DETAIL: &str = "no job '9'. This explanation is longer than a name that a message \
                          would quote, and has the next step at its very end: zg list --all";
    let (directory, own) = certificates();
    let script =
        |message: Message<'_>, _| vec![refused(request_of(message), ErrorCode::UnknownJob, DETAIL)];
    let master = ScriptedMaster::start(directory.path(), Box::new(script));
    let error = connect(own, &[&master])
        .job("9")
        .expect_err("there is none");
    assert_eq!(
        (error.word(), error.to_string().as_str()),
        ("unknown_job", DETAIL)
    );
    assert_eq!(master.received().len(), 1);
}

/// Selects jobs as an operator who owns jobs 1 and 3. Job 2, named "theirs", belongs to a user.
fn select_as_operator(line: &str) -> Result<Vec<u64>, ClientError> {
    let (directory, own) = certificates();
    let script = |message: Message<'_>, _| {
        let Message::Query(query, body) = message else {
            panic!("a query is expected")
        };
        let request = query.request;
        let job = |number| a_job(number, JobState::Waiting);

        vec![match AnyQuery::from_record(body) {
            Ok(AnyQuery::ListJobs(_)) => jobs(request, 0, &[job(1), job(3)]),
            Ok(AnyQuery::FindJob(find)) if ["2", "theirs"].contains(&&*find.word) => {
                answer(request, &job(2).to_record())
            }
            _ => refused(request, ErrorCode::UnknownJob, "no such job"),
        }]
    };
    let master = ScriptedMaster::start(directory.path(), Box::new(script));

    let words = line.split(' ').map(|word| word.parse().expect("a job"));
    let selector = JobSelector::union(&Vec::from_iter(words));
    let selected = connect(own, &[&master]).select_jobs(&selector, true)?;
    Ok(selected.iter().map(|job| job.number).collect())
}

#[test]
fn a_list_of_numbers_may_include_the_job_of_another_account() {
    assert_eq!(select_as_operator("3 2").expect("both exist"), [2, 3]);
}

#[test]
fn a_list_with_an_unknown_number_selects_nothing() {
    let error = select_as_operator("1 9").expect_err("9 is unknown");
    assert_eq!(error.word(), "unknown_job");
}

#[test]
fn a_range_skips_the_jobs_of_other_accounts() {
    assert_eq!(select_as_operator("1-9").expect("two exist"), [1, 3]);
}

#[test]
fn a_list_may_mix_names_and_numbers_and_selects_each_job_once() {
    let selected = select_as_operator("theirs 3-9 2").expect("all exist");
    assert_eq!(selected, [2, 3]);
}

#[test]
fn lists_are_read_page_by_page() {
    let (directory, own) = certificates();
    let script = |message: Message<'_>, before: usize| {
        let Message::Query(query, body) = message else {
            panic!("a query is expected")
        };
        let Ok(AnyQuery::ListJobs(typed_query)) = AnyQuery::from_record(body) else {
            panic!("jobs are listed")
        };
        assert_eq!(typed_query.page.start.unwrap_or(0), before as u64);
        let next = if before == 2 { 0 } else { before as u64 + 1 };
        // The client ignores an answer to another request.
        let request = query.request;
        vec![
            jobs(request ^ 1, 0, &[]),
            jobs(request, next, &[a_job(before as u64, JobState::Waiting)]),
        ]
    };

    let master = ScriptedMaster::start(directory.path(), Box::new(script));
    let listed = connect(own, &[&master]).jobs(false).expect("answered");
    assert_eq!(
        listed.iter().map(|job| job.number).collect::<Vec<_>>(),
        [0, 1, 2]
    );
}

#[test]
fn a_wait_ends_with_the_job_or_at_its_own_limit() {
    let (directory, own) = certificates();
    let mut has_ended = false;
    let script = move |message: Message<'_>, before| match message {
        Message::Query(query, _) => {
            let state = if has_ended {
                JobState::Finished
            } else {
                JobState::Running
            };
            vec![answer(query.request, &a_job(1, state).to_record())]
        }
        // During the first wait nothing happens.
        Message::Watch(..) if before < 2 => vec![],
        Message::Watch(watch, _) => {
            has_ended = true;
            let mut body = Writer::new();
            LogEvent::JobEnded {
                job: JOB,
                state: JobState::Finished,
                at: WallTime(9),
            }
            .encode(&mut body);
            let fixed = WatchBatch {
                request: watch.request,
                after: watch.after,
                ..WatchBatch::DEFAULT
            };
            vec![
                WatchBatch {
                    index: 6,
                    num_events: 1,
                    ..fixed
                }
                .frame(MASTER, &body.bytes),
            ]
        }
        other => panic!("{:?} was not expected", other.kind()),
    };

    let master = ScriptedMaster::start(directory.path(), Box::new(script));
    let mut connection = connect(own, &[&master]);
    let deadline = Clock::new().now() + Duration::from_millis(100);
    let error = connection
        .wait_job(JOB, Some(deadline), |_, _| ())
        .expect_err("it does not end");
    assert!(matches!(error, ClientError::TimedOut { .. }), "{error:?}");

    let record = connection.wait_job(JOB, None, |_, _| ()).expect("it ends");
    assert_eq!(record.state, JobState::Finished);
}

/// Signs a command for a master that answers with these errors, and then accepts it. Returns the
/// reply, and the commands that were sent.
fn sign_despite(errors: &'static [&str]) -> (Reply, Vec<Vec<u8>>) {
    let (commands_tx, commands) = node::channel::unbounded();
    let mut errors = errors.iter();
    let script: Script = Box::new(move |message, _| {
        let Message::LedgerCommand(fixed, command) = message else {
            let view = LedgerAnswer::View {
                json: format!(r#"{{"cluster":"{MASTER}"}}"#),
                next: None,
            };
            return vec![answer(request_of(message), &view.to_record())];
        };
        commands_tx.send(command.to_vec()).expect("the test waits");

        let outcome = match errors.next().copied() {
            Some("not_leader") => return vec![refused(fixed.request, ErrorCode::NotLeader, "")],
            Some(code) => Err(Rejection::new(code, "")),
            None => Ok(Vec::new()),
        };
        let reply = Reply {
            is_replayed: false,
            height: 1,
            epoch: 1,
            seq: 1,
            outcome,
        };
        let fixed = LedgerReply {
            request: fixed.request,
            ..LedgerReply::DEFAULT
        };
        vec![fixed.frame(MASTER, &reply.encode())]
    });

    let (directory, own) = certificates();
    let master = ScriptedMaster::start(directory.path(), script);
    let alice = "alice".parse().expect("a name");
    let reply = connect(own, &[&master]).sign(alice, &[7; 32], ledger::Kind::Transfer, b"");
    (reply.expect("a reply"), commands.try_iter().collect())
}

#[test]
fn a_command_that_another_one_overtakes_is_signed_again() {
    let (reply, commands) = sign_despite(&["nonce_replayed"]);

    assert_eq!(reply.outcome, Ok(Vec::new()));
    assert_eq!(commands.len(), 2);
    assert_ne!(commands[0], commands[1]);
}

#[test]
fn a_command_that_may_have_been_applied_is_not_signed_again() {
    let (reply, commands) = sign_despite(&["not_leader", "nonce_replayed"]);

    assert_eq!(reply.outcome.unwrap_err().code, "nonce_replayed");
    assert_eq!(commands.len(), 2);
    assert_eq!(commands[0], commands[1]);
}
