//! Replays a journal to audit it.
//!
//! A ledger depends only on its inputs. A replay applies all records again, verifies their
//! signatures, and compares the hash after each one. The hash differs if any record was changed,
//! added or left out.
//!
//! Rules change between releases. So an `Audit` checks the hashes of all records, but requires a
//! successful replay only from the last rule change onwards.

pub use crate::record::{JournalRecord, LedgerInput};

use crate::Digest;
use crate::ledger::{Applied, Ledger};

/// The reason why a journal failed its audit.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JournalError {
    #[error("found record {found} where {expected} was expected")]
    OutOfPlace { expected: u64, found: u64 },
    #[error("record {number} was changed: replaying it gives a different hash")]
    Different { number: u64 },
    #[error("record {number} was changed: its hash does not match its content")]
    Unchained { number: u64 },
}

#[derive(Clone, Debug, Default)]
pub struct Replay {
    /// The ledger after the last record.
    pub ledger: Option<Ledger>,
}

impl Replay {
    /// The number of the last record.
    pub fn number(&self) -> u64 {
        self.ledger.as_ref().map_or(0, Ledger::number)
    }

    /// Applies the next record.
    pub fn take(&mut self, record: JournalRecord) -> Result<(), JournalError> {
        let JournalRecord {
            number,
            epoch_us,
            input,
            hash,
            effects: _,
        } = record;
        let expected = self.number() + 1;
        if number != expected {
            return Err(JournalError::OutOfPlace {
                expected,
                found: number,
            });
        }

        match (&mut self.ledger, input) {
            (ledger @ None, LedgerInput::Genesis(genesis)) => {
                *ledger = Some(Ledger::new(&genesis, epoch_us).0)
            }
            (None, _) | (Some(_), LedgerInput::Genesis(_)) => {
                return Err(JournalError::Different { number });
            }
            (Some(ledger), input) => drop(repeat(ledger, input, epoch_us)),
        }

        let is_same = self
            .ledger
            .as_ref()
            .is_some_and(|ledger| (ledger.number(), ledger.hash()) == (number, hash));
        if is_same {
            Ok(())
        } else {
            Err(JournalError::Different { number })
        }
    }
}

/// Replays an input other than the genesis.
fn repeat(ledger: &mut Ledger, input: LedgerInput, epoch_us: u64) -> Applied {
    match input {
        LedgerInput::Genesis(_) => unreachable!("the genesis creates the ledger"),
        LedgerInput::Command(command) => ledger.apply(&command, epoch_us),
        LedgerInput::TaskRun(run) => ledger.replay_run(run, epoch_us),
        LedgerInput::Tick => ledger.tick(epoch_us),
        LedgerInput::NodesUp(nodes) => ledger.on_nodes_up(&nodes, epoch_us),
        LedgerInput::Offer(command, machine) => ledger.apply_on(&command, Some(&machine), epoch_us),
        LedgerInput::Checked(address, results) => ledger.end_check(address, &results, epoch_us),
        LedgerInput::AgreementEnded(address) => ledger.end_agreement(address, epoch_us),
        LedgerInput::WrongOutput { job, owner, seller } => {
            ledger.judge_wrong_output(job, owner, seller, epoch_us)
        }
        LedgerInput::NodeSuspect(protocol, node) => ledger.suspend(protocol, node, epoch_us),
        LedgerInput::ProjectOpened(name) => ledger.open_project(name, epoch_us),
        LedgerInput::WorkloadReported(at, state, message, data) => {
            ledger.report_workload(at, state, &message, &data, epoch_us)
        }
        LedgerInput::KeyAdded(name, key, login) => ledger.add_key(name, key, login, epoch_us),
        LedgerInput::LoginsEnded(logins) => ledger.end_logins(&logins, epoch_us),
        LedgerInput::AccountClosed(name, heir) => ledger.close_account(name, heir, epoch_us),
        LedgerInput::Work(work) => ledger.meter(&work, epoch_us),
        LedgerInput::WorkEnded(job) => ledger.settle_work(job, epoch_us),
        LedgerInput::RunEnded(job, end) => ledger.end_run(job, end, epoch_us),
        LedgerInput::ShardStored(stored) => ledger.push_stored(&stored, epoch_us),
        LedgerInput::RulesChanged(_) => ledger.change_rules(),
    }
}

/// Verifies a journal whose older parts may have been written under other rules.
#[derive(Debug, Default)]
pub struct Audit {
    /// Number and hash of the last record.
    number: u64,
    hash: Digest,
    replay: Replay,
    /// Set if the replay has failed. The failure is ignored if a rule change follows it.
    failure: Option<JournalError>,
    /// The rule change from which the replay starts. For earlier records, only the hashes could be
    /// checked.
    pub replayed_from: Option<u64>,
}

impl Audit {
    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn hash(&self) -> Digest {
        self.hash
    }

    /// Checks the next record. Errors of the replay are reported by `ledger`.
    pub fn take(&mut self, record: JournalRecord) -> Result<(), JournalError> {
        let number = record.number;
        let expected = self.number + 1;
        if number != expected {
            return Err(JournalError::OutOfPlace {
                expected,
                found: number,
            });
        }
        if record.chained(&self.hash) != record.hash {
            return Err(JournalError::Unchained { number });
        }

        self.number = number;
        self.hash = record.hash;
        let change = matches!(record.input, LedgerInput::RulesChanged(_)).then(|| record.clone());
        if self.failure.is_none() {
            self.failure = self.replay.take(record).err();
        }

        if let Some(
            change @ JournalRecord {
                input: LedgerInput::RulesChanged(state),
                ..
            },
        ) = &change
            && self.failure.is_some()
        {
            self.replay.ledger = Ledger::decode(state);
            self.failure = self.replay.take(change.clone()).err();
            self.replayed_from = Some(number);
        }
        Ok(())
    }

    /// Returns the ledger after the last record, or an error if the records since the last rule
    /// change do not replay under this build's rules.
    pub fn ledger(self) -> Result<Option<Ledger>, JournalError> {
        self.failure.map_or(Ok(self.replay.ledger), Err)
    }
}
