//! The streams of clients to running chunks.
//!
//! One thread moves the bytes of all streams to and from their relays (`relay_thread.rs`). Each
//! stream has further threads that connect it to its run: to the output (`follow.rs`), to standard
//! input (`stdin.rs`), or to a session command (`session.rs`). The main loop only decides which
//! stream belongs to which run, so that no client can delay it.

mod follow;
mod relay_thread;
mod session;
mod stdin;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;

use content::LocalIdentity;
use node::channel::{self, Inbox, Outbox};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use sandbox::WORKER_NAME;
use stream::StreamSettings;
use stream::records::RecordSocket;
use wire::stream::{ClientStdin, SILENCE_MAX, SOCKET_SILENCE_MAX, SessionCommand, StreamPurpose};
use wire::{FixedPart, StreamId, StreamOpened};

use super::{Pending, REPORTS_MAX, Shell, ShellError, Startup};
use crate::core::{Action, Disturbance, Event, SlotIndex, StreamRequest};
use follow::{Followers, SpoolWatcher};
use relay_thread::{RelayOrder, RelayThread};
use session::Session;
use stdin::RunStdin;

/// Maximum number of a run's streams that read its output. Users that the job is shared with may
/// open them too.
const OUTPUT_STREAMS_MAX: usize = 16;
/// Maximum number of a run's sessions and forwarded connections.
const SESSIONS_MAX: usize = 64;

pub(super) struct StreamState {
    ourselves: LocalIdentity,
    /// The relay thread. Like `watcher`, it is started when it is first needed.
    relays: Option<RelayThread>,
    watcher: Option<SpoolWatcher>,
    runs: BTreeMap<u64, RunStreams>,
    /// The streams that the relay thread has, each with the token that it holds.
    open: BTreeMap<StreamId, std::sync::Weak<()>>,
    last_session: u64,
    reporter: Outbox<StreamReport>,
    reports: Inbox<StreamReport>,
}

/// The streams of one run.
#[derive(Default)]
struct RunStreams {
    /// The streams that wait for the program to start.
    waiting: Vec<(StreamId, StreamPurpose)>,
    /// All of the run's streams, each with a flag that is true if it reads the output.
    all: Vec<(StreamId, bool)>,
    /// True once a client has a stream to standard input.
    has_client: bool,
    stdin: Option<RunStdin>,
    followers: Followers,
    sessions: BTreeMap<u64, Session>,
}

/// A report from a stream's thread to the main loop.
enum StreamReport {
    /// See `RunStdin::failure`.
    StdinFailed { run: u64 },
    /// The client of a session has disconnected.
    Abandoned { run: u64, session: u64 },
}

impl StreamState {
    pub(super) fn new(startup: &Startup<'_>) -> Self {
        let (reporter, reports) = channel::to_owner(REPORTS_MAX, &startup.bell);
        Self {
            ourselves: startup.ourselves.clone(),
            relays: None,
            watcher: None,
            runs: BTreeMap::new(),
            open: BTreeMap::new(),
            last_session: 0,
            reporter,
            reports,
        }
    }

    fn is_open(&self, stream: StreamId) -> bool {
        self.open
            .get(&stream)
            .is_some_and(|token| token.strong_count() > 0)
    }

    fn order(&self, order: RelayOrder) {
        let relays = self.relays.as_ref();
        relays
            .expect("it starts with the first stream")
            .order(order);
    }

    /// Adds a stream that waits for its run. Returns false if the run has too many of its kind.
    fn add(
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
        };
        if !has_capacity {
            return Ok(false);
        }

        let is_socket = purpose == StreamPurpose::Stdin && client_stdin == ClientStdin::Socket;
        let settings = StreamSettings {
            silence_max: if is_socket {
                SOCKET_SILENCE_MAX
            } else {
                SILENCE_MAX
            },
            token: Arc::default(),
        };
        streams.all.push((stream, is_output));
        streams.waiting.push((stream, purpose));
        self.open.insert(stream, Arc::downgrade(&settings.token));
        self.order(RelayOrder::Add(stream, settings));
        Ok(true)
    }

    /// Creates a socket pair for a stream, and returns the end for the stream's threads.
    fn connect(&self, stream: StreamId) -> io::Result<RecordSocket> {
        let (of_relay, own) = UnixStream::pair()?;
        self.order(RelayOrder::SetSocket(stream, of_relay.into()));
        Ok(RecordSocket::new(own))
    }

    pub(super) fn on_session_ended(&mut self, run: u64, session: u64, exit_code: u8) {
        let streams = self.runs.get_mut(&run);
        if let Some(session) = streams.and_then(|streams| streams.sessions.remove(&session)) {
            session.end(exit_code);
        }
    }

    /// Ends the streams of a run whose program has ended. They still deliver what they have read.
    pub(super) fn end_run(&mut self, run: u64) {
        let waiting = self.runs.remove(&run).map(|streams| streams.waiting);
        for (stream, _) in waiting.unwrap_or_default() {
            self.order(RelayOrder::Abort(stream));
        }
    }
}

impl Shell {
    pub(super) fn open_stream(&mut self, request: StreamRequest) -> Result<(), ShellError> {
        let StreamRequest {
            from,
            stream,
            relay,
            new,
            answer,
        } = request;

        let mut is_open = self.streams.is_open(stream);
        if let Some((slot, run, purpose)) = new.filter(|_| !is_open) {
            let spec = &self.runs.slots.current(slot).run.job.spec;
            let added = self
                .streams
                .add(stream, run, purpose, spec.inputs.client_stdin);
            is_open = added.unwrap_or_else(|error| {
                tracing::error!(%error, "cannot open a stream");
                false
            });
            self.serve_waiting_streams(slot, run);
        }

        let answer = if is_open {
            self.streams.order(RelayOrder::SetRelay(stream, relay));
            answer
        } else {
            StreamOpened {
                request: answer.request,
                is_over: true,
                ..StreamOpened::DEFAULT
            }
        };
        let frame = answer.frame(self.core.node(), b"");
        self.perform(Action::Send { to: from, frame })
    }

    /// Connects the streams that wait for a run, if its program has started.
    pub(super) fn serve_waiting_streams(&mut self, slot: SlotIndex, run: u64) {
        let streams = self.streams.runs.get_mut(&run);
        let Some(streams) = streams.filter(|_| self.runs.slots.is_running(slot, run)) else {
            return;
        };

        for (stream, purpose) in std::mem::take(&mut streams.waiting) {
            let served = match purpose {
                StreamPurpose::Output => self.follow_output(slot, run, stream),
                StreamPurpose::Stdin => self.attach_stdin(run, stream),
                StreamPurpose::Session(command) => self.start_session(slot, run, stream, &command),
                StreamPurpose::Port(port) => {
                    let command = SessionCommand {
                        words: vec![
                            WORKER_NAME.into(),
                            "connect".into(),
                            port.to_string().into(),
                        ],
                        ..SessionCommand::default()
                    };
                    self.start_session(slot, run, stream, &command)
                }
            };
            if let Err(error) = served {
                tracing::error!(run, %error, "cannot serve a stream");
                self.streams.order(RelayOrder::Abort(stream));
            }
        }
    }

    fn follow_output(&mut self, slot: SlotIndex, run: u64, stream: StreamId) -> io::Result<()> {
        let socket = self.streams.connect(stream)?;
        let watcher = self.streams.watcher.get_or_insert_with(SpoolWatcher::start);
        let streams = self.streams.runs.entry(run).or_default();
        let path = &self.runs.slots.at(slot).path;
        streams.followers.add(socket, path, watcher)
    }

    fn attach_stdin(&mut self, run: u64, stream: StreamId) -> io::Result<()> {
        let streams = self.streams.runs.get_mut(&run);
        match streams.and_then(|streams| streams.stdin.as_mut()?.take_socket()) {
            Some(socket) => self.streams.order(RelayOrder::SetSocket(stream, socket)),
            None => self.streams.order(RelayOrder::Abort(stream)),
        }
        Ok(())
    }

    fn start_session(
        &mut self,
        slot: SlotIndex,
        run: u64,
        stream: StreamId,
        command: &SessionCommand,
    ) -> io::Result<()> {
        let session = Session::new(self.streams.connect(stream)?);
        self.streams.last_session += 1;
        let number = self.streams.last_session;

        match self.join(slot, number, command) {
            Ok(()) => {
                let streams = self.streams.runs.entry(run).or_default();
                streams.sessions.insert(number, session);
            }
            Err(why) => session.refuse(&why.to_string()),
        }
        Ok(())
    }

    /// Takes the worker's ends of the standard streams of a program or of a session command.
    pub(super) fn on_streams_opened(
        &mut self,
        slot: SlotIndex,
        run: u64,
        session: Option<u64>,
        files: Vec<OwnedFd>,
    ) -> Result<(), ShellError> {
        let reporter = self.streams.reporter.clone();
        let streams = self.streams.runs.entry(run).or_default();
        if let Some(number) = session {
            let on_abandoned = move || {
                let _ = reporter.send(StreamReport::Abandoned {
                    run,
                    session: number,
                });
            };
            let session = streams.sessions.get_mut(&number);
            if session.is_none_or(|session| session.start(files, on_abandoned).is_err()) {
                self.runs.slots.at(slot).leave(run, number);
            }
            return Ok(());
        }

        let current = self.runs.slots.current(slot);
        let client_stdin = current.run.client_stdin();
        let has_engine = current.image.as_ref().is_some_and(|it| it.has_engine());
        let on_failure = move || {
            let _ = reporter.send(StreamReport::StdinFailed { run });
        };
        match RunStdin::start(files, client_stdin, has_engine, on_failure) {
            Ok(stdin) => streams.stdin = Some(stdin),
            // The program may have seen the end of its input.
            Err(error) => {
                tracing::error!(run, %error, "cannot connect the standard input of a run");
                let by = Disturbance::Temporary;
                self.step(Event::Disturbed { run, by })?;
                self.step(Event::Abandoned { run })?;
            }
        }
        Ok(())
    }

    /// Queues the events that result from a run's use of its standard input. Returns true if the
    /// run has to fail.
    pub(super) fn check_stdin(&mut self, run: u64) -> bool {
        let streams = self.streams.runs.get(&run);
        let stdin = streams.and_then(|streams| streams.stdin.as_ref());
        let Some((stdin, slot)) = stdin.zip(self.runs.slots.slot_of(run)) else {
            return false;
        };

        if stdin.is_used() {
            self.pending
                .push_back(Pending::Event(Event::Unkeyed { run }));
        }
        let Some(why) = stdin.failure() else {
            return false;
        };

        let current = self.runs.slots.current(slot);
        let of_member = "only member 0 gets piped standard input, but another one reads it. To give \
                         all of it to each member, add --stdin -";
        current.note = Some(if 0 < current.run.rank() {
            of_member.into()
        } else {
            why
        });
        let by = Disturbance::InputMissing;
        self.pending
            .push_back(Pending::Event(Event::Disturbed { run, by }));
        true
    }

    pub(super) fn poll_streams(&mut self) -> Result<(), ShellError> {
        while let Ok(report) = self.streams.reports.try_recv() {
            match report {
                StreamReport::StdinFailed { run } => {
                    if self.check_stdin(run) {
                        self.settle()?;
                        self.step(Event::Abandoned { run })?;
                    }
                }
                StreamReport::Abandoned { run, session } => {
                    if let Some(slot) = self.runs.slots.slot_of(run) {
                        self.runs.slots.at(slot).leave(run, session);
                    }
                }
            }
        }
        Ok(())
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
