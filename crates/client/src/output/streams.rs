//! Opens streams to running chunks, and keeps them alive when relays and leaders fail.
//!
//! One thread with its own connection serves all streams of a `Streams`. If the worker of a stream
//! stops responding, the thread asks the leader for another relay. The leader's response also
//! reports whether the worker has been lost. See `doc/internals/decisions/0035-streams.md`.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use node::Bell;
use node::channel::{self, Receiver, Sender, TryRecvError};
use parking_lot::Mutex;
use stream::{Pump, StreamSettings};
use wire::stream::{OUTPUT_SILENCE_MAX, RelayAddress, StreamPurpose};
use wire::{
    Duration, ErrorCode, FixedPart, Instant, JobId, NodeId, OpenStream, Record, Role, StreamId,
    StreamOpened, ToClient,
};

use crate::{ClientError, Cluster, Connection};

/// Time without a packet from a worker after which its stream moves to another relay. A worker
/// sends a packet every second.
const RELAY_SILENCE_MAX: Duration = Duration::from_millis(2_500);
/// Time without a packet after which a stream counts as interrupted. Another relay has been tried
/// by then.
const INTERRUPTION_TIME: Duration = Duration::from_secs(5);
/// Time after which a request is repeated. The leader may hold it for a second.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a temporary refusal, and minimum time between two attempts to open a stream.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which another master is tried if there is no connection to the presumed leader.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(500);
/// Time to send the last packets when the streams are closed.
const LINGER: Duration = Duration::from_millis(200);
const MESSAGES_PER_TURN_MAX: usize = 256;

/// The streams from a process to one cluster. Clones share the same streams. No connection is made
/// until the first stream is opened.
#[derive(Clone)]
pub struct Streams {
    cluster: Cluster,
    thread: Arc<Mutex<Option<StreamThread>>>,
    is_interrupted: Arc<AtomicBool>,
}

/// A stream to one run of a chunk.
#[derive(Debug)]
pub struct ChunkStream {
    /// Reaches end of file when the stream ends, for whatever reason.
    pub socket: UnixStream,
    pub worker: NodeId,
    pub attempt: u32,
    /// Identifies the run in the cluster.
    pub run: u64,
}

/// The result of an attempt to open a stream.
#[derive(Debug)]
pub enum Opened {
    Stream(ChunkStream),
    /// The chunk has not started within a second, or its program has just ended.
    NotRunning,
    /// The chunk has ended, or its run accepts no more streams of this kind.
    Over,
}

struct StreamThread {
    orders: Sender<OpenOrder>,
    bell: Bell,
    handle: JoinHandle<()>,
}

struct OpenOrder {
    job: JobId,
    chunk: u32,
    purpose: StreamPurpose,
    /// True if the order waits until its chunk runs or has ended, also through an outage.
    is_patient: bool,
    answer: Sender<Result<Opened, ClientError>>,
}

/// The thread's state for one stream.
struct StreamRoute {
    /// The next request to send for this stream.
    request: OpenStream,
    send_at: Instant,
    /// Set until the stream is open.
    opening: Option<Opening>,
}

struct Opening {
    order: OpenOrder,
    begun_at: Instant,
    refusal: Option<ClientError>,
}

struct Router {
    connection: Connection,
    pump: Pump,
    /// The streams, keyed by request number.
    routes: BTreeMap<u64, StreamRoute>,
    /// The send time of the first request after the most recent response from a master.
    unanswered_since: Option<Instant>,
    /// See `Streams::is_interrupted`.
    is_interrupted: Arc<AtomicBool>,
}

impl Streams {
    pub fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone(),
            thread: Arc::default(),
            is_interrupted: Arc::default(),
        }
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// True while the worker of an open stream has been out of reach for some seconds.
    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }

    /// Tries to open a stream to the chunk with index `chunk`. Callers may try again at once.
    pub fn open(
        &self,
        job: JobId,
        chunk: u32,
        purpose: StreamPurpose,
    ) -> Result<Opened, ClientError> {
        self.try_open(job, chunk, purpose, false)
    }

    fn try_open(
        &self,
        job: JobId,
        chunk: u32,
        purpose: StreamPurpose,
        is_patient: bool,
    ) -> Result<Opened, ClientError> {
        let clock = node::Clock::new();
        let begun_at = clock.now();
        let (answer, answered) = channel::unbounded();
        self.order(OpenOrder {
            job,
            chunk,
            purpose,
            is_patient,
            answer,
        })?;

        let opened = answered.recv().unwrap_or(Ok(Opened::Over))?;
        if let Opened::NotRunning = opened {
            thread::sleep((begun_at + RETRY_INTERVAL).since(clock.now()));
        }
        Ok(opened)
    }

    /// Waits for a run of the chunk, also through an outage of the cluster. Returns `None` instead
    /// of `Opened::Over`.
    pub fn open_when_running(
        &self,
        job: JobId,
        chunk: u32,
        purpose: &StreamPurpose,
    ) -> Result<Option<ChunkStream>, ClientError> {
        match self.try_open(job, chunk, purpose.clone(), true)? {
            Opened::Stream(stream) => Ok(Some(stream)),
            Opened::Over | Opened::NotRunning => Ok(None),
        }
    }

    /// Ends all streams, and notifies their workers. Otherwise the workers would notice that this
    /// process has exited only after their timeout.
    pub fn close(&self) {
        let thread = self.thread.lock().take();
        if let Some(StreamThread {
            orders,
            bell,
            handle,
        }) = thread
        {
            drop(orders);
            bell.ring();
            let _ = handle.join();
        }
    }

    fn order(&self, order: OpenOrder) -> Result<(), ClientError> {
        let mut thread = self.thread.lock();
        let thread = match &mut *thread {
            Some(thread) => thread,
            unstarted => unstarted.insert(StreamThread::start(self)?),
        };

        // If the thread has panicked, the order is dropped, and its sender gets no answer.
        let _ = thread.orders.send(order);
        thread.bell.ring();
        Ok(())
    }
}

impl StreamThread {
    fn start(streams: &Streams) -> Result<Self, ClientError> {
        let failed = |error| ClientError::local("the thread for streams", error);
        let (orders, received) = channel::unbounded();
        let (started, has_started) = channel::unbounded();

        let cluster = streams.cluster.clone();
        let is_interrupted = streams.is_interrupted.clone();
        let pump = Pump::new(Role::Client).map_err(failed)?;
        let serve = move || match Connection::open(cluster) {
            Ok(connection) => {
                let _ = started.send(Ok(connection.endpoint.bell()));
                Router::new(connection, pump, is_interrupted).serve(&received);
            }
            Err(error) => drop(started.send(Err(error))),
        };
        let handle = thread::Builder::new().name("streams".into()).spawn(serve);

        Ok(Self {
            orders,
            handle: handle.map_err(failed)?,
            bell: has_started.recv().expect("the thread answers first")?,
        })
    }
}

impl Router {
    fn new(connection: Connection, pump: Pump, is_interrupted: Arc<AtomicBool>) -> Self {
        Self {
            connection,
            pump,
            routes: BTreeMap::new(),
            unanswered_since: None,
            is_interrupted,
        }
    }

    /// Runs until the last clone of its `Streams` is dropped or closed.
    fn serve(mut self, orders: &Receiver<OpenOrder>) {
        let clock = self.connection.clock();
        let mut check_at = clock.now();
        loop {
            let deadline = self
                .pump
                .next_deadline()
                .map_or(check_at, |it| it.min(check_at));
            let endpoint = &mut self.connection.endpoint;
            endpoint.wait_with(Some(deadline), Some(self.pump.as_fd()));
            let now = clock.now();

            self.receive(now);
            self.pump.turn(&mut self.connection.endpoint, now);
            match orders.try_recv() {
                Ok(order) => {
                    self.add(order, now);
                    check_at = now;
                }
                Err(TryRecvError::Empty) if now < check_at => {}
                Err(TryRecvError::Empty) => {
                    self.check_routes(now);
                    check_at = now + RETRY_INTERVAL;
                }
                Err(TryRecvError::Disconnected) => break,
            }
        }

        self.pump.close(&mut self.connection.endpoint);
        self.connection.endpoint.close(LINGER);
    }

    fn add(&mut self, order: OpenOrder, now: Instant) {
        let request = OpenStream {
            request: self.connection.next_request(),
            job_uuid: order.job,
            chunk: order.chunk,
            stream: StreamId::random(),
            ..OpenStream::DEFAULT
        };
        let opening = Opening {
            order,
            begun_at: now,
            refusal: None,
        };
        let route = StreamRoute {
            request,
            send_at: now,
            opening: Some(opening),
        };
        self.routes.insert(request.request, route);
    }

    /// Sends the requests that are due, and removes the streams that have ended.
    fn check_routes(&mut self, now: Instant) {
        let has_new_target = self.leave_silent_master(now);
        let is_moving = !self.connection.endpoint.moving().is_empty();

        let routes = self.routes.values();
        let oldest = routes
            .filter_map(|it| self.pump.received_at(it.request.stream))
            .min();
        let is_silent = oldest.is_some_and(|at| now.since(at) > INTERRUPTION_TIME);
        self.is_interrupted
            .store(is_silent && !is_moving, Ordering::Relaxed);

        let timeout = self.connection.query_timeout;
        for (number, mut route) in std::mem::take(&mut self.routes) {
            let purpose = match route.opening.take() {
                Some(opening)
                    if !opening.order.is_patient && now.since(opening.begun_at) > timeout =>
                {
                    self.abandon(opening, now);
                    continue;
                }
                Some(opening) => Some(route.opening.insert(opening).order.purpose.to_record()),
                None => match self.pump.received_at(route.request.stream) {
                    // Use the purpose that needs the fewest rights. The worker ignores it.
                    Some(at) if now.since(at) > RELAY_SILENCE_MAX && !is_moving => {
                        Some(StreamPurpose::Output.to_record())
                    }
                    Some(_) => None,
                    None => continue,
                },
            };

            if let Some(purpose) = purpose.filter(|_| route.send_at <= now || has_new_target) {
                let frame = route.request.frame(self.connection.cluster.node, &purpose);
                let target = self.connection.target();
                // If the queue is full, the request is sent again later.
                let _ = self.connection.endpoint.send(target, frame);
                route.send_at = now + RESEND_INTERVAL;
                self.unanswered_since.get_or_insert(now);
            }
            self.routes.insert(number, route);
        }
    }

    /// Switches to another master if the current master is unresponsive. Returns true if it
    /// switched.
    fn leave_silent_master(&mut self, now: Instant) -> bool {
        let is_connected = self
            .connection
            .endpoint
            .is_connected(self.connection.target());
        let patience = if is_connected {
            RESEND_INTERVAL
        } else {
            CONNECT_TIME_MAX
        };

        let silent = self
            .unanswered_since
            .take_if(|at| now.since(*at) >= patience);
        let has_others = self.connection.masters.others().next().is_some();
        if silent.is_some() {
            self.connection.masters.try_next();
        }
        silent.is_some() && has_others
    }

    fn abandon(&self, opening: Opening, now: Instant) {
        let error = opening.refusal.unwrap_or_else(|| ClientError::NoMaster {
            endpoints: self.connection.endpoints(),
            waited: now.since(opening.begun_at),
            dir: self.connection.cluster.dir.clone(),
        });
        let _ = opening.order.answer.send(Err(error));
    }

    fn receive(&mut self, now: Instant) {
        let mut messages = Vec::new();
        let endpoint = &mut self.connection.endpoint;
        endpoint.drain(MESSAGES_PER_TURN_MAX, &mut |from, _, frames| {
            messages.push((from, frames));
        });

        for (from, frames) in messages {
            let is_master = self.connection.masters.contains(from);
            match ToClient::decode(&frames[0]) {
                Ok(ToClient::StreamPacket(packet, body)) => {
                    let endpoint = &mut self.connection.endpoint;
                    self.pump.on_packet(endpoint, from, &packet, body, now);
                }
                Ok(ToClient::StreamOpened(answer, body)) if is_master => {
                    self.unanswered_since = None;
                    self.on_answer(&answer, body, now);
                }
                Ok(ToClient::Error(error, detail)) if is_master => {
                    self.unanswered_since = None;
                    self.on_refusal(&error, detail, now);
                }
                Ok(_) | Err(_) => {}
            }
        }
    }

    fn on_answer(&mut self, answer: &StreamOpened, body: &[u8], now: Instant) {
        let Some(mut route) = self.routes.remove(&answer.request) else {
            return;
        };
        let stream = route.request.stream;
        let relay = RelayAddress::from_record_lenient(body).ok();
        let relay = relay.filter(|_| answer.attempt > 0);

        match (route.opening.take(), relay) {
            (opening, Some(relay)) => {
                if let Some(opening) = opening {
                    self.open(stream, opening.order, answer, now);
                }
                let endpoint = &mut self.connection.endpoint;
                self.pump.set_relay(endpoint, stream, &relay, now);

                // Use a new request number, so that late responses to the previous request are
                // ignored.
                route.request = OpenStream {
                    request: self.connection.next_request(),
                    attempt: answer.attempt,
                    worker_uuid: answer.worker_uuid,
                    relay_uuid: relay.node,
                    ..route.request
                };
                route.send_at = now + RELAY_SILENCE_MAX;
                self.routes.insert(route.request.request, route);
            }
            // A new leader gives this answer even if its predecessor has opened the stream. The
            // worker then accepts no other stream to the run's input, so the request is repeated.
            (Some(opening), None) if opening.order.is_patient && !answer.is_over => {
                route.opening = Some(opening);
                route.send_at = now + RETRY_INTERVAL;
                self.routes.insert(answer.request, route);
            }
            (Some(opening), None) => {
                let opened = if answer.is_over {
                    Opened::Over
                } else {
                    Opened::NotRunning
                };
                let _ = opening.order.answer.send(Ok(opened));
            }
            (None, None) if answer.is_over => self.pump.abort(stream),
            (None, None) => {
                route.send_at = now + RESEND_INTERVAL / 4;
                self.routes.insert(answer.request, route);
            }
        }
    }

    fn open(&mut self, id: StreamId, order: OpenOrder, answer: &StreamOpened, now: Instant) {
        let opened = UnixStream::pair().map(|(of_pump, socket)| {
            let settings = StreamSettings {
                silence_max: (order.purpose == StreamPurpose::Output).then_some(OUTPUT_SILENCE_MAX),
                token: Arc::default(),
            };
            self.pump.add(id, settings, now);
            self.pump.set_socket(id, Arc::new(of_pump.into()));

            Opened::Stream(ChunkStream {
                socket,
                worker: answer.worker_uuid,
                attempt: answer.attempt,
                run: answer.run,
            })
        });
        let opened = opened.map_err(|error| ClientError::local("the socket of a stream", error));
        let _ = order.answer.send(opened);
    }

    fn on_refusal(&mut self, error: &wire::Error, detail: &[u8], now: Instant) {
        let code = ErrorCode::from_number(error.code);
        let verdict = self.connection.on_refusal(code, wire::detail_text(detail));

        let Some(route) = self.routes.get_mut(&error.request) else {
            return;
        };
        route.send_at = now + RETRY_INTERVAL;

        let refused = ClientError::Refused {
            code: code.unwrap_or(ErrorCode::Malformed),
            detail: wire::detail_text(detail),
        };
        match (&mut route.opening, verdict.is_ok()) {
            (Some(opening), true) => opening.refusal = Some(refused),
            (None, true) => {}
            (Some(opening), false) => {
                let _ = opening.order.answer.send(Err(refused));
                self.routes.remove(&error.request);
            }
            (None, false) => self.pump.abort(route.request.stream),
        }
    }
}
