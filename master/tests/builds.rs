//! A master applies only the entries of its own build, and a build reports which record it cannot
//! read.

use master::config::compiled_build;
use master::core::state::State;
use master::core::{check_snapshot, encode_snapshot, log};
use wire::{BuildName, Record, Writer};

use crate::scenario::frames::*;
use crate::scenario::group::{Group, SECONDS, job};
use crate::scenario::*;

/// A field with the value 1, whose number is 30 above the previous field's number.
const NEWER_FIELD: [u8; 2] = [30 << 2, 1];

fn other_build() -> BuildName {
    "9.0.0+other".parse().expect("a name")
}

#[test]
fn a_master_stops_at_an_entry_that_is_unreadable_or_of_another_build() {
    for (build, appended, why) in [
        (other_build(), &[][..], "belongs to build 9.0.0+other"),
        (compiled_build(), &NEWER_FIELD, "unreadable"),
    ] {
        let mut group = Group::new(3);
        group.run(SECONDS);
        let (leader, follower) = (group.leader(), group.follower());
        for number in 1..=2 {
            group.ask(leader, &submit(number, job(number), &a_spec(1)));
            group.run(SECONDS);
        }
        let index = group.core(follower).state().jobs[&job(1)].index;
        group.crash(follower);
        let entry = group.members[follower]
            .disk
            .entries
            .iter_mut()
            .find(|entry| entry.index == index)
            .expect("kept");
        let (_, record) = log::split_build(&entry.data).expect("it names its build");
        entry.data = log::with_build(&build, &[record, appended].concat()).into();
        group.start(follower);
        group.run(SECONDS);
        let halted = group.members[follower].halted.clone().unwrap_or_default();
        assert!(
            halted.contains(&format!("entry {index} ")) && halted.contains(why),
            "{halted}"
        );
        assert!(
            group.members[follower]
                .core
                .as_ref()
                .is_none_or(|core| core.state().jobs.is_empty())
        );
    }
}

#[test]
fn an_initial_master_of_another_build_asks_for_the_build_of_the_first_leader() {
    let mut group = Group::with(3, |config| {
        if config.name == "m2" {
            config.build = other_build();
        }
    });
    group.cut.insert(2);
    group.run(SECONDS);
    group.cut.clear();
    group.run(SECONDS);
    assert_eq!(
        group.members[2].halted,
        Some(format!("runs {}", compiled_build()))
    );
}

#[test]
fn a_build_names_the_record_that_it_does_not_know() {
    let mut master = a_master().build();
    master.receives_all(&[
        (CLIENT_PEER, submit(1, J1, &a_spec(1))),
        (CLIENT_PEER, submit(2, J2, &a_spec(1))),
    ]);
    let (state, own) = (master.core.state(), compiled_build());
    let check = |state: &State, next: &BuildName| {
        check_snapshot(&encode_snapshot(1, state, &other_build(), next), &own)
            .map_err(|error| error.to_string())
    };
    assert_eq!(check(state, &own), Ok(()));
    assert_eq!(
        check(state, &other_build()),
        Err(format!("its program is build {own}"))
    );

    let mut newer = state.clone();
    newer
        .jobs
        .get_mut(&J2)
        .expect("accepted")
        .frame
        .extend(NEWER_FIELD);
    assert_eq!(
        check(&newer, &own),
        Err("it does not know a part of job 2".into())
    );

    // The record of a state with only this field, whose content is `NEWER_FIELD`.
    let named = |number: u64| {
        let (mut record, mut bytes) = (Writer::new(), Writer::new());
        record
            .raw(&State::default().to_record())
            .varint(number << 2 | 1)
            .string(&NEWER_FIELD);
        State::unreadable_record(&bytes.string(&record.bytes).bytes)
    };
    assert_eq!(named(24).as_deref(), Some("the secrets"));
    assert_eq!(named(6).as_deref(), Some("field 6 of the state"));
}
