//! Checks that masters acknowledge only durable entries. An entry is durable when it is on the
//! disks of a majority of the masters.
//!
//! A violation would cause visible harm only if all machines crashed at once. The checker therefore
//! inspects the disks whenever an acknowledgement is sent.

use master::core::raft_id;
use wire::{Message, RaftMessage, Role};

use crate::machine::Machine;
use crate::network::Host;

/// Values of `RaftMessage::step`.
const APPEND_RESPONSE: u8 = 1;
const VOTE_RESPONSE: u8 = 3;

/// Checks a message that a master is sending.
pub fn on_sent(machines: &[Machine], from: Host, to: Host, message: &Message<'_>) {
    match message {
        Message::RaftMessage(step, _) if step.reject == 0 => {
            check_step(&machines[from.0], &machines[to.0], step)
        }
        Message::JobAccepted(accepted, _) => check_agreed(machines, from, accepted.index),
        Message::Committed(committed, _) => check_agreed(machines, from, committed.index),
        Message::ResultConfirmed(confirmed, _) => check_agreed(machines, from, confirmed.index),
        _ => {}
    }
}

fn check_step(from: &Machine, to: &Machine, step: &RaftMessage) {
    let name = &from.name;
    let disk = from.master_disk().expect("a master has a disk");
    let term = step.term;
    let index = step.index;
    if step.step == APPEND_RESPONSE {
        let is_durable = index <= disk.snapshot_index || disk.entry(index).is_some();
        assert!(
            is_durable,
            "{name} acknowledges entry {index}, which is not on its disk"
        );
    } else if step.step == VOTE_RESPONSE {
        let kept = &disk.durable.hard_state;
        let is_durable = kept.term > term || (kept.term == term && kept.vote == raft_id(to.node));
        assert!(
            is_durable,
            "{name} votes in term {term}, but its disk does not have the vote: {kept:?}"
        );
    }
}

/// Checks that an acknowledged entry is on the disks of a majority of the masters, running or not.
fn check_agreed(machines: &[Machine], from: Host, index: u64) {
    let masters = machines
        .iter()
        .filter(|machine| machine.role == Role::Master && !machine.is_former);
    let disks: Vec<_> = masters.filter_map(Machine::master_disk).collect();
    let own = machines[from.0].master_disk().expect("a master has a disk");
    let term = own.entry(index).map(|entry| entry.term);
    let have = disks.iter().filter(|disk| {
        index <= disk.snapshot_index
            || disk
                .entry(index)
                .is_some_and(|entry| term.is_none_or(|term| term == entry.term))
    });
    let have = have.count();
    let all = disks.len();
    let name = &machines[from.0].name;
    assert!(
        have * 2 > all,
        "{name} acknowledges entry {index}, which is on {have} of {all} disks"
    );
}
