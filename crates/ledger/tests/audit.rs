//! An audit checks all hashes, and replays the records since the last rule change.

use crate::support::*;
use ledger::journal::{Audit, JournalError, JournalRecord};
use ledger::{Kind, Ledger};

/// Creates the first record, followed by a record that the current rules would not have written
/// because the ledger's height jumps.
fn under_other_rules() -> (Ledger, Vec<u8>) {
    let (ledger, mut journal) = Ledger::new(&genesis(), NOW);
    let mut ahead = ledger.clone();
    ahead.tick(NOW);
    // The encoding begins with the number and the hash.
    let mut ledger = Ledger::decode(&[&ledger.encode()[..40], &ahead.encode()[40..]].concat())
        .expect("a ledger");
    journal.extend(ledger.tick(NOW).record);
    (ledger, journal)
}

/// Returns the ledger, and the record from which the rules were replayed.
fn audit(mut journal: &[u8]) -> Result<(Option<Ledger>, Option<u64>), JournalError> {
    let mut audit = Audit::default();
    while let Some(record) = JournalRecord::decode(&mut journal) {
        audit.take(record)?;
    }
    let from = audit.replayed_from;
    Ok((audit.ledger()?, from))
}

#[test]
fn other_rules_are_accepted_only_before_a_change() {
    let (mut ledger, mut journal) = under_other_rules();
    assert_eq!(audit(&journal), Err(JournalError::Different { number: 2 }));
    journal.extend(ledger.change_rules().record);
    journal.extend(ledger.tick(NOW).record);
    assert_eq!(audit(&journal), Ok((Some(ledger), Some(3))));
}

#[test]
fn a_record_before_a_change_cannot_be_altered() {
    let (mut ledger, mut journal) = under_other_rules();
    // The last byte before the hash.
    let at = journal.len() - 33;
    journal[at] ^= 1;
    journal.extend(ledger.change_rules().record);
    assert_eq!(audit(&journal), Err(JournalError::Unchained { number: 2 }));
}

#[test]
fn unchanged_rules_are_replayed_from_the_beginning() {
    let (mut ledger, mut journal) = Ledger::new(&genesis(), NOW);
    journal.extend(
        [ledger.tick(NOW), ledger.change_rules(), ledger.tick(NOW)]
            .map(|it| it.record)
            .concat(),
    );
    assert_eq!(audit(&journal), Ok((Some(ledger), None)));
}

#[test]
fn a_change_of_rules_does_not_publish_the_arguments_of_tasks() {
    let mut world = World::new();
    world.accept(
        "operator",
        Kind::CreateTask,
        Body::default().text("redis").text("").text(""),
    );
    let status = |status: u8| Body::default().u64(1).raw(&[status]);
    world.accept(
        "operator",
        Kind::SetTaskStatus,
        status(1).raw(&[0]).u64(0).text(""),
    );
    world.accept(
        "operator",
        Kind::SetTaskStatus,
        status(2).raw(&[1]).raw(&[7; 32]).u64(9).text(""),
    );
    let run = Body::default()
        .u64(1)
        .u64(1)
        .u32(1)
        .text("secret")
        .u32(1)
        .text("A")
        .text("secret");
    world.accept("alice", Kind::RunTask, run.raw(&[0]).text(""));
    let secrets = |bytes: Vec<u8>| bytes.windows(6).filter(|it| it == b"secret").count();
    assert_eq!(secrets(world.ledger.change_rules().record), 0);
    assert_eq!(secrets(world.ledger.encode()), 2);
}
