//! Connects the streams of clients to the runs in the slots.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use sandbox::WORKER_NAME;
use wire::stream::{ClientStdin, SessionCommand, StreamPurpose};
use wire::{FixedPart, StreamId, StreamOpened};

use super::{Pending, Shell};
use crate::ShellError;
use crate::core::{Action, Disturbance, Event, SlotIndex, StreamRequest};
use crate::plan::job::LiveFiles;
use crate::stream::client_socket::ClientSocket;
use crate::stream::follow::SpoolWatcher;
use crate::stream::relay_thread::RelayOrder;
use crate::stream::session::Session;
use crate::stream::stdin::RunStdin;
use crate::stream::{RunStreams, StreamReport};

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
                StreamPurpose::Stdin => {
                    self.attach(run, stream, |it| it.stdin.as_ref()?.socket.take())
                }
                StreamPurpose::Files => self.attach(run, stream, |it| it.files.as_ref()?.take()),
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

    /// Connects a stream to the socket that `take` returns.
    fn attach(
        &self,
        run: u64,
        stream: StreamId,
        take: fn(&RunStreams) -> Option<Arc<OwnedFd>>,
    ) -> io::Result<()> {
        match self.streams.runs.get(&run).and_then(take) {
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
        mut files: Vec<OwnedFd>,
    ) -> Result<(), ShellError> {
        let reporter = self.streams.reporter.clone();
        let client_timeout = self.streams.client_timeout;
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
        if current.run.plan.live_files == LiveFiles::OfClient {
            // If this fails, the socket is closed, which ends the run.
            let socket = files.pop().map(|it| ClientSocket::new(it, client_timeout));
            streams.files = socket.and_then(Result::ok);
        }
        let client_stdin = current.run.client_stdin();
        if client_stdin == ClientStdin::Unused {
            return Ok(());
        }

        let has_engine = current.run.plan.has_engine();
        let on_failure = move || {
            let _ = reporter.send(StreamReport::StdinFailed { run });
        };
        match RunStdin::start(files, client_stdin, has_engine, client_timeout, on_failure) {
            Ok(stdin) => {
                if client_stdin == ClientStdin::Socket
                    && let Some(mount) = &self.inputs.mount
                    && let Some(link) = &self.runs.slots.at(slot).link
                {
                    mount.end_calls_at_miss(link.pid(), stdin.socket.downgrade());
                }
                streams.stdin = Some(stdin);
            }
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
