//! Turns the state of a backup into the state of a new generation. See
//! `doc/internals/decisions/0027-backups.md`.

use wire::record::{AdmittedKey, NodeRecord, RestoreRecord};
use wire::{AccountId, BootNonce, NodeId, WallTime};

use super::{Epoch, Membership, State};

/// The history of backups and restores.
#[derive(Clone, PartialEq, Debug, Default, bilrost::Message)]
pub struct RecoveryHistory {
    /// The restores so far, oldest first.
    #[bilrost(1)]
    pub restores: Vec<RestoreRecord>,
    #[bilrost(2)]
    pub is_deletion_paused: bool,
    /// The masters before the last restore. If they are still running, they are sent a notice to
    /// stop.
    #[bilrost(3)]
    pub former_masters: Vec<NodeRecord>,
    /// The time at which an operator last wrote a backup.
    #[bilrost(4)]
    pub backed_up_at: Option<WallTime>,
}

/// The numbers that a restore must not use again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UsedNumbers {
    pub generation: u64,
    pub term: u64,
    pub index: u64,
    pub epoch: u64,
    pub job: u64,
    pub file: u64,
}

impl UsedNumbers {
    /// The numbers used by a state whose last entry has this term.
    pub fn of(state: &State, term: u64) -> Self {
        let generation = state.generation();
        Self {
            generation,
            term,
            index: state.index,
            epoch: state.epoch.number,
            job: state.last_job_number,
            file: state.files.last_number,
        }
    }
}

impl State {
    /// See `RestoreRecord::generation`.
    pub fn generation(&self) -> u64 {
        self.recovery
            .restores
            .last()
            .map_or(0, |restore| restore.generation)
    }

    /// Prepares a state from another build for the rules of this build. Call it after
    /// `begin_generation`.
    pub fn change_rules(&mut self) {
        self.journal.tail.extend(
            self.ledger
                .iter_mut()
                .flat_map(|ledger| ledger.change_rules().record),
        );
    }

    /// Makes `master` the only member, and admits the key of a new operator. Returns the term to
    /// continue with.
    ///
    /// It is unknown which numbers were used between the backup and the restore. So each counter
    /// skips ahead of its value in `used` by a constant, plus an amount proportional to the elapsed
    /// time. The proportional part also orders two restores of the same backup. `seen` holds
    /// numbers that are known to have been used after the backup.
    pub fn begin_generation(
        &mut self,
        master: NodeId,
        operator: AdmittedKey,
        used: UsedNumbers,
        seen: UsedNumbers,
        now: WallTime,
    ) -> u64 {
        let lost_ms = now.0.saturating_sub(self.stamp.0) / 1_000;
        let ahead = |number: fn(UsedNumbers) -> u64, step: u64, per_second: u64| {
            let guess = number(used) + step + per_second * lost_ms / 1_000;
            if guess > number(seen) {
                guess
            } else {
                number(seen) + step
            }
        };

        self.index = ahead(|it| it.index, 1_000_000_000, 10_000);
        self.last_job_number = ahead(|it| it.job, 1_000_000, 10);
        self.files.last_number = ahead(|it| it.file, 1_000_000_000, 10_000);
        self.epoch = Epoch {
            number: ahead(|it| it.epoch, 1_000_000, 10),
            ..Epoch::default()
        };

        self.recovery.restores.push(RestoreRecord {
            generation: (now.0 / 1_000_000).max(used.generation.max(seen.generation) + 1),
            kept_until: self.stamp,
            journal_record: self.ledger.as_ref().map_or(0, ::ledger::Ledger::number),
        });
        self.recovery.is_deletion_paused = true;

        let members = std::mem::replace(&mut self.members, [(master, Membership::Voter)].into());
        self.recovery.former_masters = members
            .keys()
            .filter_map(|node| self.nodes.get(node))
            .cloned()
            .collect();
        for node in members.into_keys().filter(|node| *node != master) {
            self.removed.insert(node, self.index);
            self.directory.revoke_node(node);
            self.take_node(node);
        }

        // The master's data directory may be new, in which case it counts its boots from 1.
        if let Some(own) = self.nodes.get(&master).cloned() {
            self.put_node(NodeRecord {
                boot: BootNonce::NONE,
                ..own
            });
        }

        self.directory.import(&[operator], self.stamp);
        self.nodes_version += 1;
        self.keys_version += 1;
        self.admin_events.push(
            now.max(self.stamp),
            AccountId::First,
            "restore the cluster".into(),
        );
        ahead(|it| it.term, 1_000_000, 10)
    }
}
