//! Switches all masters to another build, at one snapshot. See
//! `doc/internals/decisions/0028-builds.md`.
//!
//! The leader stops proposing, applies its whole log, and computes the snapshot that the switch
//! would leave. Only if the next build can load that snapshot does it propose the switch, as the
//! very next entry. A master that applies the switch saves that snapshot, applies nothing more, and
//! runs the next build.
//!
//! A new leader proposes nothing before it has applied the log of earlier terms. So no entry of the
//! old build can follow a switch.

use wire::{BuildName, ErrorCode, NodeId, WallTime};

use super::backlog::PendingReply;
use super::entry::EntryError;
use super::event::{Action, ErrorReply, LogLevel, Ticket, Turn};
use super::recovery::encode_snapshot;
use super::state::{Membership, RequestOutcome};
use super::{Core, log};

/// The switch that this leader is preparing. Meanwhile the leader proposes nothing else.
#[derive(Debug)]
pub(super) struct PendingSwitch {
    build: BuildName,
    reply: PendingReply,
    stage: SwitchStage,
}

#[derive(Debug)]
enum SwitchStage {
    /// Earlier entries are not applied yet.
    Draining {
        request: Vec<u8>,
    },
    /// The next build loads the snapshot that this entry leaves.
    Checking {
        ticket: Ticket,
        entry: Vec<u8>,
    },
    Proposed,
}

/// The state of this build's shutdown after a switch. The master applies no more entries, and
/// ignores all messages.
#[derive(Debug)]
pub(super) enum Departure {
    /// The snapshot of the switch is not durable yet.
    Saving {
        ticket: Ticket,
        build: BuildName,
    },
    Done,
}

impl Core {
    /// Refuses a switch unless every voter has registered `build` as its next build.
    pub(super) fn check_voters_have(&self, build: &BuildName) -> Result<(), ErrorReply> {
        let voters = self
            .state
            .members
            .iter()
            .filter(|(_, membership)| **membership == Membership::Voter);
        let record = |node: &NodeId| self.state.nodes.get(node);
        let lacking: Vec<String> = voters
            .filter(|(node, _)| {
                record(node).is_none_or(|record| record.next_build.as_ref() != Some(build))
            })
            .map(|(node, _)| record(node).map_or(node.to_string(), |record| record.name.clone()))
            .collect();

        if lacking.is_empty() {
            return Ok(());
        }
        let detail = format!(
            "build {build} is not ready on {}: install it there, and restart",
            lacking.join(", ")
        );
        Err(ErrorReply::new(ErrorCode::InvalidRequest, detail))
    }

    pub(super) fn begin_switch(&mut self, build: BuildName, reply: PendingReply, request: Vec<u8>) {
        self.switch = Some(PendingSwitch {
            build,
            reply,
            stage: SwitchStage::Draining { request },
        });
    }

    /// Starts the check of the next build, once all entries are applied.
    pub(super) fn consider_switch(&mut self, turn: &mut Turn<'_>) {
        let Some(PendingSwitch {
            build,
            reply,
            stage: SwitchStage::Draining { request },
        }) = &self.switch
        else {
            return;
        };
        if self.state.index < self.raft.proposed_index() {
            return;
        }
        // The entries that were just applied may have changed the voters.
        if let Err(error) = self.check_voters_have(build) {
            return self.abandon_switch(error, turn);
        }

        let entry = log::encode_entry(turn.wall, [&request[..]]);
        let mut after = self.state.clone();
        let applied = after.apply(after.index + 1, &entry);
        if applied.switch.is_none() {
            self.answer(reply, &applied.outcomes[0], self.state.index, turn);
            self.switch = None;
            return;
        }

        let snapshot = encode_snapshot(self.raft.term(), &after, &self.config.build, build);
        let ticket = turn.next_ticket();
        let build = build.clone();
        let reply = *reply;
        turn.log(
            LogLevel::Info,
            format!("checking whether build {build} can load the state"),
        );
        turn.actions.push(Action::CheckBuild {
            ticket,
            build: build.clone(),
            snapshot,
        });

        self.switch = Some(PendingSwitch {
            build,
            reply,
            stage: SwitchStage::Checking { ticket, entry },
        });
    }

    pub(super) fn on_build_checked(
        &mut self,
        done: Ticket,
        refusal: Option<&str>,
        turn: &mut Turn<'_>,
    ) {
        let Some(PendingSwitch { build, stage, .. }) = &mut self.switch else {
            return;
        };
        let SwitchStage::Checking { ticket, entry } = stage else {
            return;
        };
        if *ticket != done {
            return;
        }

        if let Some(why) = refusal {
            let detail = format!("build {build} cannot take over, so nothing has changed: {why}");
            turn.log(LogLevel::Warn, detail.clone());
            return self.abandon_switch(ErrorReply::new(ErrorCode::InvalidRequest, detail), turn);
        }

        assert_eq!(
            self.raft.proposed_index(),
            self.state.index,
            "nothing is proposed during the check"
        );
        match self
            .raft
            .propose(log::with_build(&self.config.build, entry))
        {
            Some(_) => *stage = SwitchStage::Proposed,
            None => self.abandon_switch(
                ErrorReply::new(ErrorCode::NotReady, "another master takes over"),
                turn,
            ),
        }
    }

    pub(super) fn abandon_switch(&mut self, error: ErrorReply, turn: &mut Turn<'_>) {
        if let Some(switch) = self.switch.take() {
            self.refuse(&switch.reply, error, turn);
        }
    }

    /// Saves the snapshot of the switch that was just applied.
    pub(super) fn on_switched(&mut self, build: BuildName, term: u64, turn: &mut Turn<'_>) {
        let index = self.state.index;
        if let Some(switch) = self.switch.take() {
            self.answer(
                &switch.reply,
                &RequestOutcome::Changed { changed: 1 },
                index,
                turn,
            );
        }
        if self.is_ready() {
            self.resign(turn);
        }

        turn.log(
            LogLevel::Info,
            format!("switching to build {build} at index {index}"),
        );
        let ticket = turn.next_ticket();
        let bytes = encode_snapshot(term, &self.state, &self.config.build, &build);
        turn.actions.push(Action::KeepBackup {
            index,
            bytes: self.backup_of(bytes.clone()).encode(),
        });
        turn.actions.push(Action::SaveSnapshot {
            ticket,
            index,
            term,
            bytes,
        });

        self.departure = Some(Departure::Saving { ticket, build });
    }

    /// Runs the next build if that build continues from the snapshot with this ticket.
    pub(super) fn depart_after(&mut self, saved: Ticket, turn: &mut Turn<'_>) {
        let build = match &self.departure {
            Some(Departure::Saving { ticket, build }) => (*ticket == saved).then(|| build.clone()),
            Some(Departure::Done) => None,
            None => self.snapshots.other_build_after(saved),
        };
        if let Some(build) = build {
            self.depart(Action::RunBuild { build }, turn);
        }
    }

    pub(super) fn on_entry_error(&mut self, error: EntryError, turn: &mut Turn<'_>) {
        // The first leader of a new group decides its build.
        let is_new = self.state.stamp == WallTime(0) && self.snapshots.index == 0;
        match error {
            EntryError::OtherBuild { build, .. } if is_new => {
                self.depart(Action::RunBuild { build }, turn)
            }
            EntryError::OtherBuild { .. } | EntryError::Unreadable { .. } => {
                self.depart(Action::RefuseEntry { error }, turn);
            }
        }
    }

    fn depart(&mut self, last: Action, turn: &mut Turn<'_>) {
        self.departure = Some(Departure::Done);
        self.leading_since = None;
        turn.actions.push(last);
    }
}
