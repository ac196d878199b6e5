//! The streams of clients to running chunks.
//!
//! One thread moves the bytes of all streams to and from their relays (`relay_thread.rs`). Each
//! stream has further threads that connect it to its run: to the output (`follow.rs`), to standard
//! input (`stdin.rs`), or to a session command (`session.rs`). The main loop only decides which
//! stream belongs to which run, so that no client can delay it.

pub(crate) mod client_socket;
pub(crate) mod follow;
pub(crate) mod port;
pub(crate) mod relay_thread;
pub(crate) mod session;
pub(crate) mod stdin;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::{io, thread};

use content::LocalIdentity;
use node::channel::{self, Inbox, Outbox};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use stream::StreamSettings;
use stream::records::RecordSocket;
use wire::stream::{ClientStdin, OUTPUT_SILENCE_MAX, StreamPurpose};
use wire::{Duration, StreamId};

use crate::host::order_queue::REPORTS_MAX;
use crate::host::startup::Startup;
use client_socket::ClientSocket;
use follow::{Followers, SpoolWatcher};
use relay_thread::{RelayOrder, RelayThread};
use session::Session;
use stdin::RunStdin;

/// Maximum number of a run's streams that read its output. Users that the job is shared with may
/// open them too.
const OUTPUT_STREAMS_MAX: usize = 16;
/// Maximum number of a run's sessions and forwarded connections.
const SESSIONS_MAX: usize = 64;

pub(crate) struct StreamState {
    ourselves: LocalIdentity,
    /// See `Config::client_timeout`.
    pub(crate) client_timeout: Duration,
    /// The relay thread. Like `watcher`, it is started when it is first needed.
    relays: Option<RelayThread>,
    pub(crate) watcher: Option<SpoolWatcher>,
    pub(crate) runs: BTreeMap<u64, RunStreams>,
    /// The streams that the relay thread has, each with the token that it holds.
    pub(crate) open: BTreeMap<StreamId, std::sync::Weak<()>>,
    pub(crate) last_session: u64,
    pub(crate) reporter: Outbox<StreamReport>,
    pub(crate) reports: Inbox<StreamReport>,
}

/// The streams of one run.
#[derive(Default)]
pub(crate) struct RunStreams {
    /// The streams that wait for the program to start.
    pub(crate) waiting: Vec<(StreamId, StreamPurpose)>,
    /// All of the run's streams, each with a flag that is true if it reads the output.
    pub(crate) all: Vec<(StreamId, bool)>,
    /// True once a client has a stream to standard input.
    has_client: bool,
    pub(crate) stdin: Option<RunStdin>,
    /// True once a client has a stream for the live files.
    has_file_server: bool,
    pub(crate) files: Option<ClientSocket>,
    pub(crate) followers: Followers,
    pub(crate) sessions: BTreeMap<u64, Session>,
}

/// A report from a stream's thread to the main loop.
pub(crate) enum StreamReport {
    /// See `RunStdin::failure`.
    StdinFailed { run: u64 },
    /// The client of a session has disconnected.
    Abandoned { run: u64, session: u64 },
}

impl StreamState {
    pub(crate) fn new(startup: &Startup<'_>) -> Self {
        let (reporter, reports) = channel::to_owner(REPORTS_MAX, &startup.bell);
        Self {
            ourselves: startup.ourselves.clone(),
            client_timeout: startup.config.client_timeout,
            relays: None,
            watcher: None,
            runs: BTreeMap::new(),
            open: BTreeMap::new(),
            last_session: 0,
            reporter,
            reports,
        }
    }

    pub(crate) fn is_open(&self, stream: StreamId) -> bool {
        self.open
            .get(&stream)
            .is_some_and(|token| token.strong_count() > 0)
    }

    /// The runs for which `RunStdin::awaits_input` is true.
    pub(crate) fn runs_with_open_stdin(&self) -> impl Iterator<Item = u64> {
        self.runs
            .iter()
            .filter(|(_, streams)| streams.stdin.as_ref().is_some_and(RunStdin::awaits_input))
            .map(|(run, _)| *run)
    }

    pub(crate) fn order(&self, order: RelayOrder) {
        let relays = self.relays.as_ref();
        relays
            .expect("it starts with the first stream")
            .order(order);
    }

    /// Adds a stream that waits for its run. Returns false if the run has too many of its kind.
    pub(crate) fn add(
        &mut self,
        stream: StreamId,
        run: u64,
        purpose: StreamPurpose,
        client_stdin: ClientStdin,
    ) -> io::Result<bool> {
        if self.relays.is_none() {
            self.relays = Some(RelayThread::start(&self.ourselves)?);
        }
        self.open.retain(|_, token| token.strong_count() > 0);

        let streams = self.runs.entry(run).or_default();
        streams.all.retain(|(id, _)| self.open.contains_key(id));
        let is_output = purpose == StreamPurpose::Output;
        let count = streams.all.iter().filter(|it| it.1 == is_output).count();
        let has_capacity = match purpose {
            StreamPurpose::Output => count < OUTPUT_STREAMS_MAX,
            StreamPurpose::Session(_) | StreamPurpose::Port(_) => count < SESSIONS_MAX,
            StreamPurpose::Stdin => {
                client_stdin.is_streamed() && !std::mem::replace(&mut streams.has_client, true)
            }
            StreamPurpose::Files => !std::mem::replace(&mut streams.has_file_server, true),
        };
        if !has_capacity {
            return Ok(false);
        }

        let silence_max = if is_output {
            OUTPUT_SILENCE_MAX
        } else {
            self.client_timeout
        };
        let settings = StreamSettings {
            silence_max: Some(silence_max),
            token: Arc::default(),
        };
        streams.all.push((stream, is_output));
        streams.waiting.push((stream, purpose));
        self.open.insert(stream, Arc::downgrade(&settings.token));
        self.order(RelayOrder::Add(stream, settings));
        Ok(true)
    }

    /// Creates a socket pair for a stream, and returns the end for the stream's threads.
    pub(crate) fn connect(&self, stream: StreamId) -> io::Result<RecordSocket> {
        let (of_relay, own) = UnixStream::pair()?;
        self.order(RelayOrder::SetSocket(stream, Arc::new(of_relay.into())));
        Ok(RecordSocket::new(own))
    }

    pub(crate) fn on_session_ended(&mut self, run: u64, session: u64, exit_code: u8) {
        let streams = self.runs.get_mut(&run);
        if let Some(session) = streams.and_then(|streams| streams.sessions.remove(&session)) {
            session.end(exit_code);
        }
    }

    /// Ends the streams of a run whose program has ended. They still deliver what they have read.
    pub(crate) fn end_run(&mut self, run: u64) {
        let waiting = self.runs.remove(&run).map(|streams| streams.waiting);
        for (stream, _) in waiting.unwrap_or_default() {
            self.order(RelayOrder::Abort(stream));
        }
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new()
        .name(name.into())
        .spawn(work)
        .map(drop)
}

/// Writes to a non-blocking pipe or terminal. Returns false if it has no reader, or if the stream
/// of `socket` ends while it is full.
fn write_all(file: &OwnedFd, mut bytes: &[u8], socket: &RecordSocket) -> bool {
    while !bytes.is_empty() {
        match rustix::io::write(file, bytes) {
            Ok(length) => bytes = &bytes[length..],
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => {
                let mut polled = [
                    PollFd::new(file, PollFlags::OUT),
                    PollFd::new(socket.socket(), PollFlags::empty()),
                ];
                let _ = poll(&mut polled, None);
                let ended = PollFlags::HUP | PollFlags::ERR;
                if polled.iter().any(|it| it.revents().intersects(ended)) {
                    return false;
                }
            }
            Err(_) => return false,
        }
    }
    true
}
