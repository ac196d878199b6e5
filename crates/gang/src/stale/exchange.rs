//! When agents send each other their changes and their time, and when they judge.
//!
//! Two members do so before and after each command of `zg on`. Member 0 also calls all others at
//! the start, at intervals, and before it reports success.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, process, thread};

use wire::Instant;

use super::events::EventQueue;
use super::history::{Finding, shown};
use super::watcher::Watcher;
use crate::message::{Changes, Complaint, Judgement, Message};
use crate::on::EXIT_CODE_FAILED;
use crate::roster::MemberFiles;
use crate::{Roster, channel};

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A pause is this many times as long as the round before it.
const PAUSE_FACTOR: u32 = 50;
/// The time that a program has to write a file that it has missed. Then the copy is its own.
const CHANGE_WAIT: Duration = Duration::from_secs(5);

pub(crate) struct Exchange {
    roster: Roster,
    queue: Arc<EventQueue>,
    state: Mutex<State>,
}

struct State {
    watcher: Watcher,
    /// By rank.
    progress: BTreeMap<usize, Progress>,
    /// The finding that fails the chunk if it stays, and since when it is known.
    suspect: Option<(Finding, Instant)>,
}

/// Numbers of changes in the logs of two members.
#[derive(Default)]
struct Progress {
    /// Those of this member that the other one has.
    acknowledged: u64,
    received: u64,
}

impl State {
    /// An old copy that was opened, and then not written for `CHANGE_WAIT`.
    fn lasting_old_copy(&mut self, now: Instant) -> Option<Finding> {
        let old_copies = || self.watcher.history.old_copies();
        let earlier = self.suspect.take();
        self.suspect = earlier
            .filter(|(suspect, _)| old_copies().any(|it| it == *suspect))
            .or_else(|| Some((old_copies().next()?, now)));

        let (finding, since) = self.suspect.clone()?;
        (since + CHANGE_WAIT <= now).then_some(finding)
    }
}

impl Exchange {
    /// Begins to watch. `new_file` was written just now.
    pub fn new(roster: &Roster, files: MemberFiles, new_file: &Metadata) -> Self {
        let queue = Arc::new(or_fail(roster, EventQueue::new()));
        let watcher = Watcher::new(files, queue.clone(), roster.rank, new_file);
        let state = State {
            watcher: or_fail(roster, watcher),
            progress: BTreeMap::new(),
            suspect: None,
        };

        Self {
            roster: roster.clone(),
            queue,
            state: Mutex::new(state),
        }
    }

    /// Records events for as long as the agent lives. Reading them never waits for the state.
    pub fn watch(&self) {
        thread::scope(|scope| {
            let recorder = scope.spawn(|| {
                loop {
                    thread::park();
                    or_fail(&self.roster, self.lock().watcher.take_events());
                }
            });
            loop {
                if or_fail(&self.roster, self.queue.wait()) {
                    recorder.thread().unpark();
                }
            }
        })
    }

    /// For member 0. The first round finds the clock that is ahead, and the second sets all to it.
    pub fn start(&self) -> io::Result<()> {
        self.round(Judgement::None)?;
        self.round(Judgement::None).map(drop)
    }

    /// For member 0.
    pub fn repeat(&self) {
        let clock = &self.queue.clock;
        let mut pause = PAUSE_MIN;
        loop {
            thread::sleep(pause);

            // The cluster decides whether a member is lost.
            let start = clock.now();
            let round = self.round(Judgement::Interim);
            let time = round.map(|_| clock.now().since(start));
            pause = PAUSE_MIN.max(time.unwrap_or_default() * PAUSE_FACTOR);
        }
    }

    /// For member 0, once the job's command has succeeded. The first round collects all changes.
    pub fn finish(&self) -> io::Result<()> {
        self.round(Judgement::None)?;
        if let Some(warning) = self.round(Judgement::Last)? {
            eprintln!("zg: warning: {warning}");
        }
        Ok(())
    }

    /// For member 0, once the job's command has failed. No event shows that `make && mpirun` has
    /// looked for its program on another member.
    pub fn explain_failure(&self) {
        if let Some(name) = self.complete_state().watcher.own_program() {
            eprintln!(
                "zg: note: only member 0 has '{}'. If the others need it, build it before the job",
                shown(name).display()
            );
        }
    }

    pub fn with(&self, rank: usize) -> io::Result<()> {
        if rank == self.roster.rank {
            return Ok(());
        }
        self.call(rank, Judgement::None).map(drop)
    }

    pub fn answer(&self, request: Changes) -> Changes {
        let rank = request.sender as usize;
        let judgement = request.judgement;

        let mut state = self.take(request);
        Changes {
            complaint: self.judge(&mut state, judgement),
            ..self.changes_for(&mut state, rank)
        }
    }

    /// Ends this agent, and with it the attempt, or returns the warning of the lowest rank.
    fn round(&self, judgement: Judgement) -> io::Result<Option<String>> {
        let mut complaints = Vec::from_iter(self.judge(&mut self.complete_state(), judgement));
        for rank in 1..self.roster.peers.len() {
            complaints.extend(self.call(rank, judgement)?);
        }

        if let Some(failure) = complaints.iter().find(|it| it.is_failure) {
            fail(&failure.text);
        }
        Ok(complaints.into_iter().next().map(|it| it.text))
    }

    fn call(&self, rank: usize, judgement: Judgement) -> io::Result<Option<Complaint>> {
        // The time in the request must not include the handshake.
        let reply = channel::call(&self.roster, rank).and_then(|(sender, mut receiver)| {
            let request = Changes {
                judgement,
                ..self.changes_for(&mut self.complete_state(), rank)
            };
            sender.send(&Message::Changes(request))?;
            receiver.receive()
        });
        let reply =
            reply.map_err(|error| io::Error::other(format!("lost member {rank}: {error}")))?;
        let Message::Changes(mut changes) = reply else {
            return Err(io::ErrorKind::InvalidData.into());
        };

        let complaint = changes.complaint.take();
        drop(self.take(changes));
        Ok(complaint)
    }

    fn changes_for(&self, state: &mut State, rank: usize) -> Changes {
        let progress = state.progress.entry(rank).or_default();
        let log = state.watcher.history.log().iter();
        Changes {
            sender: self.roster.rank as u32,
            first: progress.acknowledged,
            changes: log.skip(progress.acknowledged as usize).cloned().collect(),
            received: progress.received,
            sent_at: state.watcher.clock.time(self.queue.clock.now()),
            judgement: Judgement::None,
            complaint: None,
        }
    }

    fn take(&self, message: Changes) -> MutexGuard<'_, State> {
        let received_at = self.queue.clock.now();
        let mut guard = self.complete_state();
        let state = &mut *guard;
        let clock = &mut state.watcher.clock;
        clock.receive(message.sent_at, received_at);

        let progress = state.progress.entry(message.sender as usize).or_default();
        progress.acknowledged = progress.acknowledged.max(message.received);

        let known = progress.received.saturating_sub(message.first);
        for change in message.changes.into_iter().skip(known as usize) {
            progress.received += 1;
            or_fail(&self.roster, state.watcher.learn(change));
        }
        guard
    }

    fn judge(&self, state: &mut State, judgement: Judgement) -> Option<Complaint> {
        let watcher = &state.watcher;
        let finding = match judgement {
            Judgement::None => None,
            Judgement::Last => watcher.history.findings(|it| watcher.has(it)).min(),
            Judgement::Interim => state.lasting_old_copy(self.queue.clock.now()),
        };
        Some(finding?.complaint(self.roster.rank))
    }

    fn complete_state(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        or_fail(&self.roster, state.watcher.catch_up());
        state
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn or_fail<T>(roster: &Roster, watched: io::Result<T>) -> T {
    let rank = roster.rank;
    watched.unwrap_or_else(|error| fail(&format!("member {rank} cannot watch its files: {error}")))
}

fn fail(text: &str) -> ! {
    eprintln!("zg: {text}");
    process::exit(EXIT_CODE_FAILED.into())
}
