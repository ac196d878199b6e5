//! Chunks that the load balancer retracts from a worker are neither lost nor run twice.

use sim::client::JobPlan;
use sim::network::Host;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::world::{FilterId, LOAD_BALANCER, MASTER};
use wire::{ChunkRange, Duration, JobId, Kind, Retract, RetractAnswer};

const SECOND: Duration = Duration::from_secs(1);

/// A cluster in which two short chunks of a job have ended on worker `w1`. So the two of `range`
/// were prefetched there, behind two that turn out to be long. Then `w2` starts, and the load
/// balancer retracts them.
struct Retracting {
    cluster: Scenario,
    job: JobId,
    w1: Host,
    w2: Host,
    range: ChunkRange,
    filter: FilterId,
}

impl Retracting {
    /// Sets up the cluster. `filter` is called before the job is submitted.
    fn new(filter: impl FnOnce(&mut Scenario, Host) -> FilterId) -> Self {
        let mut cluster = Scenario::with_workers(2);
        let (w1, w2) = (cluster.world.worker(1), cluster.world.worker(2));
        cluster.crash(w2);
        // Wait until the load balancer stops using the crashed worker, so that all chunks go to the
        // other one.
        cluster.run(4 * SECOND);
        let filter = filter(&mut cluster, w1);
        let behaviour = Behaviour {
            short_chunks: 2,
            duration_min_us: 1_000,
            ..Behaviour::lasting(5 * SECOND)
        };
        let job = cluster.submit(JobPlan::new(6, behaviour));
        cluster.until("one worker has all chunks", |cluster| {
            (0..6).all(|chunk| cluster.was_requested(w1, job, chunk))
        });
        cluster.restart(w2);
        cluster.until("chunks are retracted", |cluster| {
            !retracts(cluster, w1).is_empty()
        });
        Self {
            cluster,
            job,
            w1,
            w2,
            range: ChunkRange::new(4, 2),
            filter,
        }
    }

    fn is_held_by_w1(&self) -> bool {
        self.range
            .chunks()
            .all(|chunk| self.cluster.counts_as_held(self.w1, self.job, chunk))
    }

    fn is_requested_from_w2(&self) -> bool {
        self.range
            .chunks()
            .any(|chunk| self.cluster.was_requested(self.w2, self.job, chunk))
    }

    fn until_answered(&mut self) {
        let w1 = self.w1;
        let is_answered =
            |cluster: &Scenario| !cluster.sent::<RetractAnswer>(w1, LOAD_BALANCER).is_empty();
        self.cluster.until("the retract is answered", is_answered);
    }

    /// Checks at the end that each chunk ran once.
    fn settle(&mut self) {
        self.cluster.settle();
        for chunk in 0..6 {
            let history = self.cluster.history(self.job, chunk);
            assert_eq!(history.len(), 1, "chunk {chunk} ran {history:?}");
        }
    }
}

fn retracts(cluster: &Scenario, worker: Host) -> Vec<Retract> {
    cluster.sent(LOAD_BALANCER, worker)
}

#[test]
fn running_chunks_are_not_given_back() {
    let mut test = Retracting::new(|cluster, w1| cluster.hold(LOAD_BALANCER, w1, Kind::Retract));
    let (job, w1, range) = (test.job, test.w1, test.range);
    let has_started = |cluster: &Scenario| {
        range
            .chunks()
            .all(|chunk| cluster.runs(job, chunk).len() == 1)
    };
    test.cluster
        .until("all retracted chunks have started", has_started);
    test.cluster.release(test.filter);
    test.until_answered();
    test.cluster.run(Duration::from_millis(100));
    assert!(test.is_held_by_w1());
    test.settle();
    assert!(
        range
            .chunks()
            .all(|chunk| test.cluster.history(job, chunk) == [(w1, 1)])
    );
    assert!(!test.is_requested_from_w2());
}

#[test]
fn retract_that_overtakes_its_request_waits_for_it() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let requests = cluster.hold(LOAD_BALANCER, w1, Kind::WorkerRequest);
    let job = cluster.submit(JobPlan::new(2, Behaviour::lasting(SECOND)));
    cluster.world.change(FaultStep::Drain {
        host: w1,
        is_drained: true,
    });
    cluster.run(2 * SECOND);
    assert!(
        retracts(&cluster, w1).len() > 1,
        "the retract is not repeated"
    );
    let answers: Vec<RetractAnswer> = cluster.sent(w1, LOAD_BALANCER);
    assert!(
        answers.is_empty(),
        "the worker answered before it had received the request"
    );
    assert!(cluster.counts_as_held(w1, job, 0));
    cluster.release(requests);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1)]);
}

#[test]
fn retract_answer_ahead_of_the_load_balancers_log_waits() {
    let mut test = Retracting::new(|cluster, w1| cluster.hold(LOAD_BALANCER, w1, Kind::Retract));
    let (job, w1, range) = (test.job, test.w1, test.range);
    let batches = test.cluster.hold(MASTER, LOAD_BALANCER, Kind::WatchBatch);
    test.cluster
        .until("the chunks have finished and are confirmed", |cluster| {
            cluster.worker(w1).core.unconfirmed_count() == 0
                && range
                    .chunks()
                    .all(|chunk| cluster.ended(job, chunk).is_some())
        });
    // The worker holds none of the chunks any more, but the load balancer has not received the
    // events that explain it.
    test.cluster.release(test.filter);
    test.until_answered();
    test.cluster.run(3 * SECOND);
    assert!(
        test.is_held_by_w1(),
        "the load balancer used an answer ahead of its log"
    );
    assert!(!test.is_requested_from_w2());
    test.cluster.release(batches);
    test.settle();
}

#[test]
fn retract_is_repeated_until_it_is_answered() {
    let mut test =
        Retracting::new(|cluster, w1| cluster.lose(w1, LOAD_BALANCER, Kind::RetractAnswer));
    let (job, w1, w2, range) = (test.job, test.w1, test.w2, test.range);
    let first = retracts(&test.cluster, w1)[0];
    // Later requests are acknowledged, which shows that the retract was processed. But the answer
    // itself is lost.
    test.cluster.run(SECOND);
    let is_given_back = |chunk| {
        test.cluster
            .worker(w1)
            .core
            .holding_of(job, chunk)
            .is_none()
    };
    assert!(range.chunks().all(is_given_back));
    assert!(test.is_held_by_w1() && !test.is_requested_from_w2());
    test.cluster.release(test.filter);
    let is_reassigned = |cluster: &Scenario| {
        range
            .chunks()
            .all(|chunk| cluster.was_requested(w2, job, chunk))
    };
    test.cluster
        .until("the chunks are reassigned", is_reassigned);
    assert!(
        retracts(&test.cluster, w1)
            .iter()
            .filter(|retract| retract.sequence == first.sequence)
            .count()
            > 1
    );
    test.settle();
    assert!(
        range
            .chunks()
            .all(|chunk| test.cluster.history(job, chunk) == [(w2, 1)])
    );
}
