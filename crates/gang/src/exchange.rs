//! When agents tell each other of changed files (`stale.rs`).
//!
//! Two members do so before and after each command of `zg on`. Member 0 also asks all others at
//! intervals, and before it reports success.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, process, thread};

use crate::message::{Changes, Message};
use crate::on::EXIT_CODE_FAILED;
use crate::stale::{ChangedFiles, StaleError, StaleFiles};
use crate::{Roster, channel};

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A pause is this many times as long as the round before it.
const PAUSE_FACTOR: u32 = 50;

pub(crate) struct Exchange {
    roster: Roster,
    files: Mutex<StaleFiles>,
}

impl Exchange {
    pub fn new(roster: &Roster, files: StaleFiles) -> Self {
        Self {
            roster: roster.clone(),
            files: Mutex::new(files),
        }
    }

    pub fn repeat(&self) {
        let clock = node::Clock::new();
        let mut pause = PAUSE_MIN;
        loop {
            thread::sleep(pause);

            // The cluster decides whether a member is lost.
            let start = clock.now();
            let round = self.with_all(false).map(|()| clock.now().since(start));
            pause = PAUSE_MIN.max(round.unwrap_or_default() * PAUSE_FACTOR);
        }
    }

    /// For member 0.
    pub fn with_all(&self, is_last: bool) -> io::Result<()> {
        let files = self.lock().changes();
        (1..self.roster.peers.len()).try_for_each(|rank| self.call(rank, files.clone(), is_last))
    }

    pub fn with(&self, rank: usize) -> io::Result<()> {
        if rank == self.roster.rank {
            return Ok(());
        }

        let files = self.lock().changes();
        self.call(rank, files, false)
    }

    pub fn answer(&self, changes: Changes) -> Changes {
        let is_last = changes.is_last;
        self.take(changes);

        let files = self.lock().changes();
        Changes { files, is_last }
    }

    fn call(&self, rank: usize, files: ChangedFiles, is_last: bool) -> io::Result<()> {
        let request = Message::Changes(Changes { files, is_last });
        let reply = channel::ask(&self.roster, rank, &request)
            .map_err(|error| io::Error::other(format!("lost member {rank}: {error}")))?;
        let Message::Changes(changes) = reply else {
            return Err(io::ErrorKind::InvalidData.into());
        };

        self.take(changes);
        Ok(())
    }

    /// Ends this agent, and with it the attempt, if its member has opened an old file.
    fn take(&self, changes: Changes) {
        let mut files = self.lock();
        let learnt = files.learn(changes.files).map_err(StaleError::Watch);

        if let Err(error) = learnt.and_then(|()| files.check(changes.is_last)) {
            eprintln!("zg: member {} {error}", self.roster.rank);
            process::exit(EXIT_CODE_FAILED.into());
        }
    }

    fn lock(&self) -> MutexGuard<'_, StaleFiles> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
