//! The event stream of the REST API. All listeners with the same token share one feed, which runs
//! only while it has listeners.
//!
//! Each event has JSON data:
//! - `status`, once a second: `status` and `nodes`
//! - `job`: a job that has changed, even if only its number of running chunks did
//! - `jobs`: too many jobs have changed, so lists have to be read again
//! - `ledger`: an event of the ledger, whose number is the event's id
//! - `trouble`: the masters are not responding

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::response::Response;
use client::{ClientError, Cluster, Connection, json};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::sync::broadcast;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::BroadcastStream;
use wire::JobId;
use wire::query::{ListJobs, Paging};
use wire::record::JobRecord;

use crate::reply;

/// Maximum number of events queued for a slow listener. On overflow, it gets a `jobs` event in
/// place of the lost ones.
const QUEUE_MAX: usize = 1024;
/// Minimum pause between two checks for changes.
const INTERVAL: Duration = Duration::from_millis(250);
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Number of newest jobs that are checked for changes, besides all that have not ended.
const JOBS_MAX: u32 = 50;

/// An encoded event.
#[derive(Clone, Debug)]
struct FeedMessage {
    /// The number of a ledger event.
    seq: Option<u64>,
    bytes: Bytes,
}

impl FeedMessage {
    fn new(event: &str, seq: Option<u64>, data: &Value) -> Self {
        let id = seq.map(|seq| format!("id: {seq}\n")).unwrap_or_default();
        Self {
            seq,
            bytes: format!("{id}event: {event}\ndata: {data}\n\n").into(),
        }
    }

    fn ledger(event: &Value) -> Self {
        Self::new("ledger", seq_of(event), event)
    }

    /// Returns the `jobs` event: lists of jobs must be read again.
    fn jobs() -> Self {
        Self::new("jobs", None, &json!({}))
    }
}

/// Polls the cluster for changes that are visible to one token, and broadcasts them to listeners.
#[derive(Clone)]
pub struct Feed {
    cluster: Arc<Cluster>,
    messages: broadcast::Sender<FeedMessage>,
    state: Arc<Mutex<FeedState>>,
}

#[derive(Default)]
struct FeedState {
    /// True while a thread polls for changes. It exits after the last listener has left.
    is_running: bool,
    /// The number of the last ledger event sent; `None` until the thread has begun.
    last_seq: Option<u64>,
}

pub struct Listener(broadcast::Receiver<FeedMessage>);

/// Jobs as they were last sent.
type KnownJobs = BTreeMap<JobId, JobRecord>;

impl Feed {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            messages: broadcast::channel(QUEUE_MAX).0,
            state: Arc::default(),
        }
    }

    /// Adds a listener; `last_seq` is the number of the last ledger event that it has received.
    pub fn listen(&self, last_seq: Option<u64>) -> Listener {
        let listener = self.subscribe(last_seq);
        let mut state = self.state();
        if !std::mem::replace(&mut state.is_running, true) {
            let feed = self.clone();
            thread::spawn(move || feed.run());
        }
        listener
    }

    fn subscribe(&self, last_seq: Option<u64>) -> Listener {
        let mut state = self.state();
        // Resume after the first listener's last event. The listener reads past events by itself,
        // so starting at the newest event could skip those that occur just after that read.
        state.last_seq = state.last_seq.or(last_seq);
        Listener(self.messages.subscribe())
    }

    fn state(&self) -> MutexGuard<'_, FeedState> {
        self.state.lock()
    }

    fn send(&self, message: FeedMessage) {
        // Sending fails if there are no listeners, which is harmless.
        let _ = self.messages.send(message);
    }

    /// Returns false once the last listener has left. The thread must then exit.
    fn has_listeners(&self) -> bool {
        let mut state = self.state();
        let has_listeners = self.messages.receiver_count() > 0;
        if !has_listeners {
            *state = FeedState::default();
        }
        has_listeners
    }

    fn run(&self) {
        while self.has_listeners() {
            let watched = Connection::open((*self.cluster).clone())
                .and_then(|connection| self.watch(connection));
            match watched {
                Ok(()) => return,
                Err(error) => self.send(FeedMessage::new(
                    "trouble",
                    None,
                    &json!({ "message": error.to_string() }),
                )),
            }
            thread::sleep(INTERVAL);
        }
    }

    /// Sends changes until there are no listeners.
    fn watch(&self, mut connection: Connection) -> Result<(), ClientError> {
        if let Some(last) = last_event(&mut connection)? {
            let mut state = self.state();
            // A listener's last event number may be too high, if it came from an earlier cluster
            // at the same address.
            state.last_seq = Some(state.last_seq.unwrap_or(last).min(last));
        }

        let mut status_sent_at = None;
        let mut known = None;
        while self.has_listeners() {
            if status_sent_at.is_none_or(|at| connection.clock().now().since(at) >= STATUS_INTERVAL)
            {
                status_sent_at = Some(connection.clock().now());
                let status = connection.status()?;
                let nodes = connection.nodes()?;
                let nodes_json: Vec<_> = nodes.iter().map(json::node).collect();
                let status =
                    json!({ "status": json::status(&status, &nodes), "nodes": nodes_json });
                self.send(FeedMessage::new("status", None, &status));
            }

            let start = connection.clock().now();
            let jobs = read_jobs(&mut connection, known.as_ref())?;
            changes(known.as_ref(), &jobs)
                .into_iter()
                .for_each(|message| self.send(message));
            known = Some(jobs);

            let last_seq = self.state().last_seq;
            if let Some(last_seq) = last_seq {
                for event in events_after(&mut connection, last_seq)? {
                    let message = FeedMessage::ledger(&event);
                    self.state().last_seq = message.seq;
                    self.send(message);
                }
            }
            // Reading a long queue must not keep the masters busy.
            thread::sleep(INTERVAL.max(3 * connection.clock().now().since(start)));
        }
        Ok(())
    }
}

/// Reads the newest jobs, all that have not ended, and some of the `known` ones that just have.
fn read_jobs(
    connection: &mut Connection,
    known: Option<&KnownJobs>,
) -> Result<KnownJobs, ClientError> {
    let newest = connection.ask(&ListJobs {
        with_ended: true,
        of_all_users: true,
        is_newest_first: true,
        page: Paging {
            start: None,
            limit: Some(JOBS_MAX),
        },
    })?;
    let live = connection.jobs_of(false, true)?;
    let listed = newest.items.into_iter().chain(live);
    let mut jobs: KnownJobs = listed.map(|job| (job.job, job)).collect();

    let known = known.into_iter().flat_map(KnownJobs::values);
    let ended = known.filter(|job| !job.state.is_terminal() && !jobs.contains_key(&job.job));
    for job in Vec::from_iter(ended.take(JOBS_MAX as usize)) {
        let found = connection.job_before(job.number + 1)?;
        jobs.extend(
            found
                .filter(|found| found.job == job.job)
                .map(|found| (job.job, found)),
        );
    }
    Ok(jobs)
}

/// Returns the events for jobs that differ from `known`.
fn changes(known: Option<&KnownJobs>, jobs: &KnownJobs) -> Vec<FeedMessage> {
    // A listener may have read the jobs before the first check.
    let Some(known) = known else {
        return vec![FeedMessage::jobs()];
    };
    let changed = jobs.iter().filter(|(id, job)| known.get(id) != Some(job));
    let mut messages: Vec<_> = changed
        .map(|(_, job)| FeedMessage::new("job", None, &json::job(job).into()))
        .collect();
    // A live job is no longer listed: it was deleted, or too many have ended at once.
    if known
        .values()
        .any(|job| !job.state.is_terminal() && !jobs.contains_key(&job.job))
    {
        messages.push(FeedMessage::jobs());
    }
    messages
}

/// Returns the event stream of a listener, starting with the ledger events that it missed.
pub fn stream(Listener(messages): Listener, missed: &[Value]) -> Response {
    let last_missed = missed.last().and_then(seq_of);
    let messages = BroadcastStream::new(messages).filter_map(move |message| match message {
        Ok(message) if message.seq.is_some() && message.seq <= last_missed => None,
        Ok(message) => Some(message.bytes),
        // The listener was too slow and has lost messages.
        Err(_) => Some(FeedMessage::jobs().bytes),
    });
    // The browser reconnects after 1 s. Sent first, so that the response begins at once.
    let mut start = b"retry: 1000\n\n".to_vec();
    missed
        .iter()
        .for_each(|event| start.extend(FeedMessage::ledger(event).bytes));
    let pieces = tokio_stream::once(Bytes::from(start))
        .chain(messages)
        .map(Ok::<_, Infallible>);
    reply::bytes("text/event-stream", Body::from_stream(pieces))
}

/// Returns the number of a ledger event, which JSON may hold as a string.
fn seq_of(event: &Value) -> Option<u64> {
    event["seq"].to_string().trim_matches('"').parse().ok()
}

/// Returns the number of the ledger's last event; `None` if the cluster has no ledger.
fn last_event(connection: &mut Connection) -> Result<Option<u64>, ClientError> {
    match connection.view("ledger") {
        Ok(view) => Ok(seq_of(&view.body)),
        Err(ClientError::Refused { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the ledger events after number `seq` that are still stored.
pub fn events_after(connection: &mut Connection, seq: u64) -> Result<Vec<Value>, ClientError> {
    connection.view_after("events", Some(seq.to_string()))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use node::Certificate;
    use wire::NodeId;

    use super::*;

    fn a_feed() -> Feed {
        let certificate = Certificate::from_secret([1; 32]);
        let node = NodeId([1; 16]);
        Feed::new(Arc::new(Cluster {
            via: node::Via::default(),
            dir: PathBuf::new(),
            masters: Vec::new(),
            certificate,
            node,
        }))
    }

    #[test]
    fn a_listener_that_reconnects_receives_each_ledger_event_once() {
        let feed = a_feed();
        assert!(!feed.has_listeners());
        let event = |seq: u64| json!({ "seq": seq });
        let returning = feed.subscribe(Some(3));
        let new = feed.subscribe(None);
        assert!(feed.has_listeners());
        assert_eq!(feed.state().last_seq, Some(3));
        // The feed also finds events 4 and 5, which the returning listener reads by itself.
        for seq in 4..=6 {
            feed.messages
                .send(FeedMessage::ledger(&event(seq)))
                .unwrap();
        }
        drop(feed);
        let ids = |response| -> Vec<String> {
            text(response)
                .lines()
                .filter_map(|line| Some(line.strip_prefix("id: ")?.to_owned()))
                .collect()
        };
        assert_eq!(
            ids(stream(returning, &[event(4), event(5)])),
            ["4", "5", "6"]
        );
        assert_eq!(ids(stream(new, &[])), ["4", "5", "6"]);
    }

    fn text(response: Response) -> String {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let bytes = runtime
            .block_on(axum::body::to_bytes(response.into_body(), usize::MAX))
            .unwrap();
        String::from_utf8(bytes.to_vec()).unwrap()
    }

    #[test]
    fn only_changed_jobs_are_sent() {
        let job = |number: u8, running| {
            let counts = wire::record::ChunkCounts {
                running,
                ..Default::default()
            };
            let job = JobId([number; 16]);
            let record = JobRecord::new(job, number.into(), counts);
            (job, record)
        };
        let kinds = |known: Option<&KnownJobs>, jobs: &KnownJobs| -> Vec<bool> {
            changes(known, jobs)
                .iter()
                .map(|message| message.bytes.starts_with(b"event: jobs"))
                .collect()
        };
        let before = KnownJobs::from([job(1, 1), job(2, 0), job(3, 1)]);
        assert_eq!(kinds(None, &before), [true]);
        assert!(kinds(Some(&before), &before).is_empty());
        let after = KnownJobs::from([job(1, 1), job(2, 5), job(4, 1)]);
        assert_eq!(kinds(Some(&before), &after), [false, false, true]);
    }
}
