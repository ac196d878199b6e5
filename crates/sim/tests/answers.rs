//! Clients get correct answers although requests are repeated or overtaken, and leaders change.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::world::MASTER;
use wire::{Answer, Duration, ErrorCode, FixedPart, JobAccepted, Kind, RaftMessage};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_repeated_submit_is_the_same_job() {
    let mut cluster = Scenario::with_workers(1);
    let client = cluster.world.client(1);
    let answers = cluster.lose(MASTER, client, Kind::JobAccepted);
    let job = cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.until_ended(job);

    cluster.release(answers);
    cluster.until("the job is acknowledged", |it| it.acknowledged() == 1);
    let accepted = cluster.sent::<JobAccepted>(MASTER, client);
    let numbers: Vec<u64> = accepted.iter().map(|it| it.number).collect();
    assert_eq!(numbers, [1, 1], "the job was accepted twice");

    cluster.settle();
    assert_eq!(cluster.runs(job, 0).len(), 1);
}

#[test]
fn a_query_and_a_cancel_that_overtake_their_job_are_refused() {
    let mut cluster = Scenario::with_workers(1);
    let client = cluster.world.client(1);
    let submits = cluster.hold(client, MASTER, Kind::SubmitJob);
    let job = cluster.send_job(MASTER, JobPlan::new(1, Behaviour::default()));

    cluster.client("query", |client, context| client.query(job, context));
    cluster.client("cancel", |client, context| client.cancel(job, context));
    cluster.run(SECOND / 10);
    assert_eq!(cluster.errors(MASTER, client, ErrorCode::UnknownJob), 2);

    cluster.release(submits);
    cluster.settle();
    assert_eq!(cluster.runs(job, 0).len(), 1);
}

#[test]
fn a_new_leader_knows_the_job_that_the_old_one_acknowledged_last() {
    let mut cluster = Scenario::with_three_masters(1);
    cluster.run(SECOND);
    let leader = cluster.leader().expect("a master leads");

    // The followers store the job, but receive no message that marks it as committed.
    let before = cluster.index();
    let commits = cluster.world.lose(move |envelope| {
        let frame = &envelope.frames[0];
        envelope.from == leader
            && frame[0] == Kind::RaftMessage as u8
            && RaftMessage::decode(frame, |step, _| step.commit > before) == Ok(true)
    });
    let job = cluster.send_job(leader, JobPlan::new(1, Behaviour::default()));
    cluster.until("the job is acknowledged", |it| it.acknowledged() == 1);
    for follower in cluster.followers() {
        assert_eq!(cluster.applied(follower), before);
    }

    cluster.crash(leader);
    cluster.client("query", |client, context| client.query(job, context));
    cluster.until("another master leads", |it| it.leader().is_some());
    cluster.release(commits);
    cluster.settle();
}

#[test]
fn a_replaced_leader_answers_no_query() {
    let mut cluster = Scenario::with_three_masters(1);
    let client = cluster.world.client(1);
    let old = cluster.leader().expect("a master leads");
    cluster.cut_from_masters(old);
    cluster.world.change(FaultStep::Pause { host: old });
    let job = cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.until("the job is acknowledged", |it| it.acknowledged() == 1);

    // The old leader lacks the job, and handles the query before any of its timers.
    cluster.client("query", |client, context| {
        client.connect_to(old, context.now);
        client.query(job, context);
    });
    cluster.run(SECOND / 10);
    cluster.world.change(FaultStep::Resume { host: old });

    cluster.settle();
    assert!(cluster.sent::<Answer>(old, client).is_empty());
}

#[test]
fn a_replaced_leader_acknowledges_no_job_whose_entry_was_overwritten() {
    let mut cluster = Scenario::with_three_masters(1);
    let client = cluster.world.client(1);
    let old = cluster.leader().expect("a master leads");
    cluster.cut_from_masters(old);
    for _ in 0..5 {
        cluster.send_job(old, JobPlan::new(1, Behaviour::default()));
        cluster.run(SECOND / 20);
    }

    // The successor writes other entries at the same indexes.
    cluster.until("all jobs are acknowledged", |it| it.acknowledged() == 5);
    cluster.heal();

    cluster.settle();
    assert!(
        cluster.sent::<JobAccepted>(old, client).is_empty(),
        "the old leader answered from the entries of its successor"
    );
}
