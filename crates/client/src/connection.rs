//! Sends requests to the masters and returns their answers.
//!
//! A request is sent again until it is answered. Requests are numbered and idempotent, so repeating
//! one is safe. Which master receives it depends on the answers:
//!
//! - A follower redirects to the leader, which gets the request next, even if `cluster.toml` does
//!   not list it.
//! - A master that is busy or starting gets the request again after a pause that grows each time.
//! - If a master does not respond or is not connected, the others are probed for the current
//!   leader.
//!
//! The last known leader is first in `cluster.toml`. Connections to the others are opened only if
//! it fails.

mod progress;
mod query;
mod resend;
mod ssh_login;
pub(crate) mod storage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use content::segment::Segment;
use content::tree::Tree;
use node::core::Masters;
use node::settings::Server;
use node::signal::Stop;
use node::ssh::Prompts;
use node::{Clock, Endpoint, EndpointConfig, Frame, PeerClass};
use wire::query::{AnyQuery, GetStatus, TypedQuery};
use wire::record::{NodeRecord, SegmentRecord};
use wire::{
    BootNonce, Duration, ErrorCode, FileId, Instant, Kind, MasterAddress, NodeId, PeerId, Role,
    ToClient,
};

use crate::{ClientError, Cluster};
pub use resend::Pacing;
use resend::Resend;

/// Time until a request fails.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time until a query fails. It is shorter than `TIMEOUT`, because a query changes nothing.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Time until a patient connection reports an outage. An election needs no report.
const OUTAGE_REPORT_DELAY: Duration = Duration::from_secs(5);
const REQUESTS_IN_FLIGHT_MAX: usize = 64;
const MESSAGES_PER_TURN_MAX: usize = 64;

/// Called with the number of bytes transferred, and the total if it is known.
pub type OnProgress = Box<dyn FnMut(u64, Option<u64>)>;

/// Called with the reason when a request takes a long time, and with `None` at the next answer.
pub type OnWaiting = Box<dyn FnMut(Option<&str>)>;

/// How long requests and downloads continue beyond their timeout while the cluster is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    None,
    Until(Instant),
    Forever,
}

/// A position in the masters' log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// For a change, the term of its log entry, or 0 if the entry was compacted. For a query, the
    /// term of the leader.
    pub term: u64,
    /// For a change, the index of its log entry. For a query, the last index that the answer
    /// includes.
    pub index: u64,
}

/// A client's connection to its cluster.
pub struct Connection {
    pub(crate) cluster: Cluster,
    pub(crate) clock: Clock,
    /// Time until a request fails. Default: 30 s.
    pub timeout: Duration,
    /// Time until a query fails, at most `timeout`. Default: 10 s.
    pub query_timeout: Duration,
    /// Default: none.
    pub patience: Patience,
    pub pacing: Pacing,
    /// Whether ssh may ask the user when a request needs it. Default: never.
    pub prompts: Prompts,
    pub on_waiting: Option<OnWaiting>,
    /// The role of the node whose silence was reported, until such a node answers.
    waiting_for: Option<Role>,
    pub on_progress: Option<OnProgress>,
    /// During a transfer of several files: the size of the completed files and the size of all
    /// files, in bytes.
    pub(crate) transfer: Option<(u64, u64)>,
    pub(crate) endpoint: Endpoint,
    /// The masters of `cluster`, and those learned from redirects.
    pub(crate) masters: Masters,
    /// The master that is first in `cluster.toml`.
    first: PeerId,
    /// The leader according to the last redirect.
    named_leader: Option<PeerId>,
    /// True once a request has been answered.
    has_answer: bool,
    /// Connections to storage nodes, each with the node's endpoint.
    pub(crate) storages: BTreeMap<NodeId, (String, PeerId)>,
    /// The most recent result of `nodes`.
    pub(crate) listed_nodes: Vec<NodeRecord>,
    /// The storage node that receives uploads, chosen on first use.
    pub(crate) storage_node: Option<NodeId>,
    /// The storage nodes to read from, in order of preference, with their names.
    pub(crate) replicas: Vec<(PeerId, String)>,
    pub(crate) last_request: u64,
    /// Number of times that `request` has sent or resent a frame.
    pub(crate) transmissions: u64,
    /// Random state for the jitter that spreads out the retries of many clients.
    jitter: u64,
    /// Highest log index in an answer so far. Later answers must include it.
    pub(crate) index: u64,
    /// The most recently read segment. It is cached so that paging through a job's chunks reads
    /// each segment only once.
    pub(crate) last_segment: Option<(SegmentRecord, Segment)>,
    /// The queries of `send_ahead` by request number, each with its answer once that has arrived.
    ahead: BTreeMap<u64, (AnyQuery, Option<Frame>)>,
    /// The trees that this process has built for its latest jobs, so that it need not download them.
    pub own_trees: BTreeMap<FileId, Arc<Tree<Vec<u8>>>>,
    /// Position of the newest answer.
    position: Position,
    stop: Option<Stop>,
    /// While another thread has this flag set, requests and transfers fail as after a signal.
    pub interruption: Option<Arc<AtomicBool>>,
    /// Signals interrupt no request before this time.
    signals_deferred_until: Option<Instant>,
}

impl Connection {
    /// Starts to connect to the first master of `cluster`. Succeeds even if the cluster is down.
    pub fn open(cluster: Cluster) -> Result<Self, ClientError> {
        let failed = |error: node::EndpointError| ClientError::Cluster {
            path: cluster.dir.clone(),
            why: error.to_string(),
        };

        // Several clients may use one certificate at the same time. Random numbers distinguish
        // them.
        let (upper, lower) = NodeId::random().halves();
        let boot = BootNonce::new(1, upper as u32);
        let config = EndpointConfig {
            via: cluster.via.clone(),
            ..EndpointConfig::new(cluster.node, boot, cluster.certificate.clone())
        };
        let mut endpoint = Endpoint::open(config).map_err(failed)?;

        let mut connections = Vec::new();
        for Server {
            endpoint: address,
            key,
        } in cluster.masters.iter().cloned()
        {
            let peer =
                endpoint.connect_on_demand(&address, Some(key), Role::Master, PeerClass::Control);
            connections.push((
                peer.map_err(failed)?,
                MasterAddress {
                    endpoint: address,
                    key,
                },
            ));
        }

        let masters = Masters::new(connections);
        let Some(first) = masters.target() else {
            return Err(ClientError::Cluster {
                path: cluster.dir,
                why: "no masters".into(),
            });
        };
        endpoint.need(first).map_err(failed)?;

        Ok(Self {
            cluster,
            clock: Clock::new(),
            timeout: TIMEOUT,
            query_timeout: QUERY_TIMEOUT,
            patience: Patience::None,
            pacing: Pacing::default(),
            prompts: Prompts::Never,
            on_waiting: None,
            waiting_for: None,
            on_progress: None,
            transfer: None,
            endpoint,
            masters,
            first,
            named_leader: None,
            has_answer: false,
            storages: BTreeMap::new(),
            listed_nodes: Vec::new(),
            storage_node: None,
            replicas: Vec::new(),
            last_request: wire::change::first_request(lower),
            transmissions: 0,
            jitter: upper | 1,
            index: 0,
            last_segment: None,
            ahead: BTreeMap::new(),
            own_trees: BTreeMap::new(),
            position: Position::default(),
            stop: None,
            interruption: None,
            signals_deferred_until: None,
        })
    }

    /// The clock for deadlines.
    pub fn clock(&self) -> Clock {
        self.clock
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// True if a master does not know the key of this client, and has therefore refused the
    /// connection.
    pub fn is_key_refused(&self) -> bool {
        self.masters
            .peers()
            .any(|peer| self.endpoint.is_refused(peer))
    }

    /// True if a request has waited for a long time, and nothing has been answered since.
    pub fn is_waiting(&self) -> bool {
        self.waiting_for.is_some()
    }

    /// The log position of the newest answer.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Makes SIGINT and SIGTERM interrupt requests (`ClientError::Interrupted`) instead of ending
    /// the process.
    pub fn catch_signals(&mut self) {
        self.stop = Some(Stop::install(&self.endpoint.bell()));
        self.signals_deferred_until = None;
    }

    /// Catches signals, but lets them interrupt requests only after `catch_signals`, or after the
    /// time in which a working cluster answers.
    pub fn defer_signals(&mut self) {
        self.catch_signals();
        self.signals_deferred_until = Some(self.clock.now() + OUTAGE_REPORT_DELAY);
    }

    /// Stops signals from interrupting requests. Needed for requests that follow an interruption.
    pub fn ignore_signals(&mut self) {
        self.stop = None;
    }

    /// Fails if a signal has arrived since `catch_signals`, or if `interruption` is set.
    pub fn check_signals(&self) -> Result<(), ClientError> {
        if self
            .interruption
            .as_ref()
            .is_some_and(|flag| flag.load(Ordering::Relaxed))
        {
            return Err(ClientError::Interrupted);
        }

        let deferred_until = self.signals_deferred_until;
        let is_deferred = deferred_until.is_some_and(|end| self.clock.now() < end);
        match self.stop {
            Some(stop) if stop.requested() && !is_deferred => Err(ClientError::Interrupted),
            Some(_) | None => Ok(()),
        }
    }

    /// Sends a request until it is answered, and returns the answer. An `error` message becomes a
    /// `ClientError`. `build` makes the request's frame from its number.
    pub(crate) fn request(
        &mut self,
        build: impl FnOnce(u64) -> Vec<u8>,
    ) -> Result<Frame, ClientError> {
        self.request_within(self.pacing.resend_interval, self.timeout, build)
    }

    /// Like `request`, with another timeout. `interval` is the time until the first resend.
    pub(crate) fn request_within(
        &mut self,
        interval: Duration,
        timeout: Duration,
        build: impl FnOnce(u64) -> Vec<u8>,
    ) -> Result<Frame, ClientError> {
        let answer = self.request_until(None, interval, timeout, build)?;
        Ok(answer.expect("without `end` there is an answer or an error"))
    }

    /// Like `request_within`, but returns `None` at `end`.
    pub(crate) fn request_until(
        &mut self,
        end: Option<Instant>,
        interval: Duration,
        timeout: Duration,
        build: impl FnOnce(u64) -> Vec<u8>,
    ) -> Result<Option<Frame>, ClientError> {
        let request = self.next_request();
        let frame = build(request);
        if frame.first() != Some(&(Kind::Query as u8)) {
            self.ahead.clear();
        }
        let start = self.clock.now();
        let mut deadline = start + timeout;
        let report_delay = match self.patience {
            // Do not report a delay after only one lost message.
            Patience::None => interval * 3 / 2,
            Patience::Until(_) | Patience::Forever => OUTAGE_REPORT_DELAY,
        };
        let mut report_at = Some(start + report_delay);
        let mut refused = None;
        let probe = self.next_request();
        let mut resend = Resend::new(self.pacing, interval, start);

        loop {
            self.check_signals()?;
            // The time that the user takes to enter a password does not count.
            if self.log_in_for_leader(self.clock.now().since(start)) {
                deadline = self.clock.now() + timeout;
                resend = Resend::new(self.pacing, interval, self.clock.now());
                report_at = None;
            }

            let now = self.clock.now();
            if end.is_some_and(|end| now >= end) {
                return Ok(None);
            }
            if now >= deadline {
                if !self.keeps_waiting() {
                    return Err(self.timeout_error(refused, now.since(start)));
                }
                deadline = now + timeout;
                resend = Resend::new(self.pacing, interval, now);
                report_at = Some(now + report_delay);
            }

            if now >= resend.at {
                self.transmit(&frame, &mut resend, now);
            }
            let probe_at = self.probe_leader(probe, &mut resend, now);
            if report_at.take_if(|at| now >= *at).is_some() {
                let why = match &refused {
                    Some(refusal) => format!("waiting for the cluster: {refusal}"),
                    None => format!("waiting for a master at {}", self.endpoints()),
                };
                self.report_waiting(Role::Master, &why);
            }

            let timers = [Some(deadline), Some(resend.at), report_at, probe_at, end];
            self.endpoint.wait(timers.into_iter().flatten().min());

            for (from, frame) in self.answers_to(request, probe) {
                let answer = ToClient::decode(&frame)?;
                if answer.request() == probe {
                    self.on_probe_answer(from, &answer, &mut resend);
                } else if let ToClient::Error(error, detail) = answer {
                    let code = ErrorCode::from_number(error.code);
                    refused = Some(self.on_refusal(code, wire::detail_text(detail))?);
                    resend.on_refusal(code, self.masters.peers().count(), self.clock.now());
                } else {
                    self.note_position(&answer);
                    self.note_leader(from);
                    self.has_answer = true;
                    self.report_answer(Role::Master);
                    return Ok(Some(frame));
                }
            }
        }
    }

    /// Sends a request to the presumed leader, or to the next master if the presumed leader did not
    /// respond.
    fn transmit(&mut self, frame: &[u8], resend: &mut Resend, now: Instant) {
        if !resend.is_answered {
            self.masters.try_next();
        }
        // If the queue is full, the frame is lost and sent again later.
        let _ = self.endpoint.send(self.target(), frame.to_vec());
        self.transmissions += 1;
        resend.on_sent(now, self.next_jitter());
    }

    /// True if a request that has reached its timeout continues. A cluster whose directory was
    /// deleted does not come back.
    pub(crate) fn keeps_waiting(&self) -> bool {
        let is_patient = match self.patience {
            Patience::None => false,
            Patience::Until(end) => self.clock.now() < end,
            Patience::Forever => true,
        };
        is_patient && self.cluster.dir.exists()
    }

    fn timeout_error(&self, refused: Option<ClientError>, waited: Duration) -> ClientError {
        if let Patience::Until(_) = self.patience {
            return ClientError::TimedOut {
                what: "the cluster is still unavailable".into(),
                waited: Duration::from_secs(waited.as_secs()),
            };
        }
        refused.unwrap_or_else(|| ClientError::NoMaster {
            endpoints: self.endpoints(),
            waited,
            dir: self.cluster.dir.clone(),
        })
    }

    pub(crate) fn report_waiting(&mut self, role: Role, why: &str) {
        self.waiting_for = Some(role);
        if let Some(on_waiting) = &mut self.on_waiting {
            on_waiting(Some(why));
        }
    }

    /// Ends a reported wait for a node with this role.
    pub(crate) fn report_answer(&mut self, role: Role) {
        if self.waiting_for.take_if(|it| *it == role).is_some()
            && let Some(on_waiting) = &mut self.on_waiting
        {
            on_waiting(None);
        }
    }

    /// Records the master that answered in `cluster.toml`, so that the next process contacts it
    /// first.
    fn note_leader(&mut self, leader: PeerId) {
        if let Some((_, address)) = self
            .masters
            .addresses()
            .find(|(peer, _)| *peer == leader && leader != self.first)
        {
            self.first = leader;
            // Ignore errors: the file may belong to another user, whose own client will update it.
            let _ = self.cluster.put_first(&address.endpoint, address.key);
        }
    }

    fn note_position(&mut self, answer: &ToClient<'_>) {
        self.position = position_of(answer).unwrap_or(self.position);
        self.index = self.index.max(self.position.index);
    }

    /// Sends a request that changes the state, and returns the number of changed items.
    pub(crate) fn commit(
        &mut self,
        build: impl FnOnce(u64) -> Vec<u8>,
    ) -> Result<u64, ClientError> {
        let frame = self.request(build)?;
        let ToClient::Committed(committed, _) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol(
                "unexpected message in answer to a change".into(),
            ));
        };
        Ok(committed.changed)
    }

    /// Sends `count` state-changing requests concurrently. Returns the number of items that each
    /// request changed.
    pub(crate) fn commit_each(
        &mut self,
        count: usize,
        build: impl Fn(usize, u64) -> Vec<u8>,
    ) -> Result<Vec<u64>, ClientError> {
        if count == 1 {
            return Ok(vec![self.commit(|request| build(0, request))?]);
        }

        let mut changed = Vec::with_capacity(count);
        for (at, answer) in self.request_each(count, &build).into_iter().enumerate() {
            changed.push(match answer.as_deref().map(ToClient::decode) {
                Some(Ok(answer @ ToClient::Committed(committed, _))) => {
                    self.note_position(&answer);
                    committed.changed
                }
                // The request was refused or lost. Requests are idempotent, so send it again by
                // itself.
                _ => self.commit(|request| build(at, request))?,
            });
        }
        Ok(changed)
    }

    /// Sends `count` requests at the same time. Returns `None` for a request that was not answered
    /// soon: the caller has to repeat it with `request`. `build` makes a frame from the request's
    /// index and number.
    pub(crate) fn request_each(
        &mut self,
        count: usize,
        build: impl Fn(usize, u64) -> Vec<u8>,
    ) -> Vec<Option<Frame>> {
        let mut answers: Vec<Option<Frame>> = (0..count).map(|_| None).collect();
        for begin in (0..count).step_by(REQUESTS_IN_FLIGHT_MAX) {
            let end = count.min(begin + REQUESTS_IN_FLIGHT_MAX);
            let mut waiting: BTreeMap<u64, usize> = BTreeMap::new();
            for at in begin..end {
                let request = self.next_request();
                waiting.insert(request, at);
                // If the queue is full, the request stays unanswered.
                let _ = self.endpoint.send(self.target(), build(at, request));
            }

            let mut deadline = self.clock.now() + self.pacing.resend_interval;
            while !waiting.is_empty() && self.clock.now() < deadline {
                self.endpoint.wait(Some(deadline));
                self.endpoint
                    .drain(MESSAGES_PER_TURN_MAX, &mut |_, _, frames| {
                        let Some(frame) = frames.into_iter().next() else {
                            return;
                        };
                        let request = ToClient::decode(&frame).ok().map(|answer| answer.request());
                        if let Some(at) = request.and_then(|request| waiting.remove(&request)) {
                            answers[at] = Some(frame);
                            deadline = self.clock.now() + self.pacing.resend_interval;
                        }
                    });
            }

            if waiting.len() == end - begin {
                // The master is not responding. `request` will find another one.
                break;
            }
        }
        answers
    }

    /// Probes another master for the leader if the current master is unresponsive or not connected.
    /// Returns when to call this again. `probe` is the number that all probes of one request share.
    fn probe_leader(&mut self, probe: u64, resend: &mut Resend, now: Instant) -> Option<Instant> {
        let others: Vec<PeerId> = self.masters.others().collect();
        if others.is_empty() {
            return None;
        }
        let due = resend.probe_due(self.endpoint.is_connected(self.target()))?;
        if now < due {
            return Some(due);
        }

        for other in &others {
            // A master with an unusable address is never connected.
            let _ = self.endpoint.need(*other);
        }
        let other = others[resend.probe_count % others.len()];
        if self.endpoint.is_connected(other) {
            let frame = GetStatus.frame(self.cluster.node, probe, 0);
            // If the queue is full, the next master is asked soon.
            let _ = self.endpoint.send(other, frame);
        }
        Some(resend.on_probed(now))
    }

    /// Switches to the leader that a probed master reports, which may be that master itself. If it
    /// reports the current target, the target is slow or the election is not over.
    fn on_probe_answer(&mut self, from: PeerId, answer: &ToClient<'_>, resend: &mut Resend) {
        let leader = match answer {
            ToClient::Error(error, detail)
                if ErrorCode::from_number(error.code) == Some(ErrorCode::NotLeader) =>
            {
                let named = MasterAddress::parse(detail);
                self.named_leader = named.and_then(|named| self.connect_named(named));
                self.named_leader
            }
            ToClient::Answer(..) => Some(from).filter(|from| self.masters.contains(*from)),
            _ => None,
        };

        if let Some(leader) =
            leader.filter(|leader| *leader != self.target() && !resend.is_answered)
        {
            self.masters.turn_to(leader);
            resend.on_new_leader(self.clock.now());
        }
    }

    /// Returns the connection to the leader that a redirect names, and opens it if necessary.
    fn connect_named(&mut self, named: MasterAddress) -> Option<PeerId> {
        // A master may also be connected under another endpoint.
        let has_key = |(peer, known): &(PeerId, &MasterAddress)| {
            known.key == named.key && self.endpoint.is_connected(*peer)
        };
        let by_key = || self.masters.addresses().find(has_key).map(|(peer, _)| peer);
        let known = self.masters.at(&named).or_else(by_key);
        if known.is_some() || !self.masters.is_new(&named) {
            return known;
        }

        let peer = self
            .endpoint
            .connect(
                &named.endpoint,
                Some(named.key),
                Role::Master,
                PeerClass::Control,
            )
            .ok()?;
        self.masters.insert(peer, named);
        Some(peer)
    }

    /// The master that receives requests: the presumed leader.
    pub(crate) fn target(&self) -> PeerId {
        self.masters
            .target()
            .expect("`open` refuses a cluster without masters")
    }

    pub(crate) fn next_jitter(&mut self) -> u64 {
        self.jitter ^= self.jitter << 13;
        self.jitter ^= self.jitter >> 7;
        self.jitter ^= self.jitter << 17;
        self.jitter
    }

    /// Returns a new request number.
    pub(crate) fn next_request(&mut self) -> u64 {
        // Reserves a range of numbers for the requests of one file transfer.
        self.last_request += 1 << 24;
        self.last_request
    }

    /// Returns the received answers to `request` and to `probe`, and keeps those to the queries that
    /// were sent ahead. Other messages are dropped.
    fn answers_to(&mut self, request: u64, probe: u64) -> Vec<(PeerId, Frame)> {
        let mut answers = Vec::new();
        self.endpoint
            .drain(MESSAGES_PER_TURN_MAX, &mut |from, _, frames| {
                let Some(frame) = frames.into_iter().next() else {
                    return;
                };
                let is_answer = match ToClient::decode(&frame) {
                    // A master of 0.3.0 omits the number of a request that it does not know.
                    Ok(ToClient::Error(error, _)) if error.request == 0 => {
                        error.code == ErrorCode::UnknownType as u16
                    }
                    Ok(ToClient::Answer(fixed, _))
                        if let Some((_, answer)) = self.ahead.get_mut(&fixed.request) =>
                    {
                        *answer = Some(frame);
                        return;
                    }
                    Ok(answer) => [request, probe].contains(&answer.request()),
                    Err(_) => false,
                };
                if is_answer {
                    answers.push((from, frame));
                }
            });
        answers
    }

    /// Fails if repeating the request is useless. Otherwise returns the error to report at the
    /// deadline.
    pub(crate) fn on_refusal(
        &mut self,
        code: Option<ErrorCode>,
        detail: String,
    ) -> Result<ClientError, ClientError> {
        let Some(code) = code else {
            return Err(ClientError::Protocol(format!(
                "unknown error code: {detail}"
            )));
        };

        match code {
            ErrorCode::NotLeader => {
                let named = MasterAddress::parse(detail.as_bytes());
                let leader = named
                    .as_ref()
                    .map(|named| format!("the leader is {}", named.endpoint));
                let detail =
                    leader.unwrap_or_else(|| "the masters have not elected a leader yet".into());
                self.named_leader = named.and_then(|named| self.connect_named(named));
                match self.named_leader {
                    Some(leader) => self.masters.turn_to(leader),
                    None => self.masters.try_next(),
                }
                Ok(ClientError::Refused { code, detail })
            }
            ErrorCode::Busy | ErrorCode::NotReady => Ok(ClientError::Refused { code, detail }),
            // Any other refusal is final.
            _ => Err(ClientError::Refused { code, detail }),
        }
    }

    pub(crate) fn endpoints(&self) -> String {
        let addresses = self.masters.addresses();
        let endpoints: Vec<&str> = addresses.map(|(_, master)| &*master.endpoint).collect();
        let endpoints = endpoints.join(", ");

        let via = &self.cluster.via;
        match via.failure() {
            Some(failure) => format!("{endpoints} ({failure})"),
            None if via.is_direct() => endpoints,
            None => format!("{endpoints}, directly or through {via}"),
        }
    }
}

fn position_of(answer: &ToClient<'_>) -> Option<Position> {
    let (term, index) = match answer {
        ToClient::JobAccepted(fixed, _) => (fixed.term, fixed.index),
        ToClient::Committed(fixed, _) => (fixed.term, fixed.index),
        ToClient::LedgerReply(fixed, _) => (fixed.term, fixed.index),
        ToClient::Answer(fixed, _) => (fixed.term, fixed.index),
        ToClient::WatchBatch(fixed, _) => (fixed.term, fixed.index),
        _ => return None,
    };
    Some(Position { term, index })
}

#[cfg(test)]
mod tests {
    use super::*;
    use node::Certificate;

    fn connect_to_silent_cluster(dir: &str) -> Connection {
        // The listener is closed at once, so connections to its port are refused.
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let endpoint = format!("tcp://127.0.0.1:{port}");
        let cluster = Cluster {
            via: node::Via::default(),
            dir: dir.into(),
            masters: vec![Server {
                endpoint,
                key: Certificate::new().public,
            }],
            certificate: Certificate::new(),
            node: NodeId([7; 16]),
        };
        let mut connection = Connection::open(cluster).unwrap();
        connection.timeout = Duration::from_millis(100);
        connection
    }

    #[test]
    fn the_error_for_a_silent_cluster_names_its_endpoint() {
        let mut connection = connect_to_silent_cluster("/");

        let error = connection.status().unwrap_err();

        let endpoint = &connection.cluster.masters[0].endpoint;
        assert!(matches!(error, ClientError::NoMaster { .. }), "{error}");
        assert!(error.to_string().contains(endpoint), "{error}");
    }

    #[test]
    fn a_patient_request_continues_beyond_its_timeout() {
        let mut connection = connect_to_silent_cluster("/");
        let end = connection.clock.now() + connection.timeout * 3;
        connection.patience = Patience::Until(end);

        let error = connection.status().unwrap_err();

        assert!(matches!(error, ClientError::TimedOut { .. }), "{error}");
        assert!(end <= connection.clock.now());
    }

    #[test]
    fn no_request_waits_for_a_cluster_whose_directory_was_deleted() {
        let mut connection = connect_to_silent_cluster("/nowhere");
        connection.patience = Patience::Forever;

        let error = connection.status().unwrap_err();

        assert!(matches!(error, ClientError::NoMaster { .. }), "{error}");
    }
}
