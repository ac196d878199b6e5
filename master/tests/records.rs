//! A log and a snapshot that an earlier version has written must load, and fields of a later
//! version must be refused.
//!
//! The files in `golden/` are never written again. A new field takes no bytes while it has its
//! empty value.

use master::core::state::{RequestOutcome, State};
use wire::job::JobBody;
use wire::{FixedPart, Kind, Reader, Record, SubmitJob, Writer};

use crate::apply::Replica;
use crate::scenario::frames::*;

const LOG: &[u8] = include_bytes!("golden/log.bin");
const SNAPSHOT: &[u8] = include_bytes!("golden/snapshot.bin");
/// A field whose number is 30 above that of the last one, with the value 1.
const NEWER_FIELD: [u8; 2] = [30 << 2, 1];

fn check_golden_state(state: &State) {
    state.check_invariants();
    let (first, second) = (&state.jobs[&J1], &state.jobs[&J2]);
    assert_eq!(
        (first.owner, first.counts().finished, first.counts().failed),
        (account("j.smith-2"), 2, 1)
    );
    assert_eq!((first.counts().canceled, first.control.priority), (1, -3));
    assert_eq!(
        (&second.settings.name[..], second.counts().waiting),
        (&b"second"[..], 2)
    );
    assert_eq!(state.nodes[&W1].name, "worker-11");
    assert_eq!(
        state
            .files
            .get(a_file(b"input").file)
            .map(|file| file.length),
        Some(5)
    );
}

#[test]
fn an_old_snapshot_loads() {
    let state = State::decode(SNAPSHOT).expect("a valid snapshot");
    check_golden_state(&state);
    assert!(state.encode() == SNAPSHOT);
}

#[test]
fn an_old_log_is_applied() {
    let (mut state, mut from) = (State::default(), Reader::new(LOG));
    while !from.is_empty() {
        let applied = state.apply(state.index + 1, from.string().expect("an entry"));
        assert!(
            !matches!(applied.outcomes[..], [] | [RequestOutcome::Refused(_)]),
            "{:?}",
            applied.outcomes
        );
    }
    check_golden_state(&state);
}

#[test]
fn a_snapshot_with_an_unknown_field_is_refused() {
    let mut from = Reader::new(SNAPSHOT);
    let mut newer = Writer::new();
    newer
        .string(&[from.string().expect("a record"), &NEWER_FIELD].concat())
        .raw(from.rest());
    assert_eq!(
        State::decode(&newer.bytes).err(),
        Some(wire::DecodeError::UnknownField)
    );
}

#[test]
fn a_job_with_an_unknown_field_is_refused() {
    let spec = [a_spec(1).to_record(), NEWER_FIELD.into()].concat();
    let body = JobBody {
        program: b"",
        inputs: &[],
        spec: &spec,
        additions: b"",
    }
    .to_bytes();
    let in_spec = SubmitJob {
        job_uuid: J1,
        chunk_count: 1,
        ..SubmitJob::DEFAULT
    }
    .frame(CLIENT, &body);
    // The header states the length of the fixed part.
    let (mut in_fixed_part, size) = (submit(1, J1, &a_spec(1)), Kind::SubmitJob.fixed_size());
    in_fixed_part.insert(size, 1);
    let at = in_fixed_part
        .windows(8)
        .position(|bytes| bytes == (size as u64).to_le_bytes())
        .expect("the length");
    in_fixed_part[at] += 1;
    // A newer sender that does not use its field.
    let mut unused = in_fixed_part.clone();
    unused[size] = 0;
    assert!(matches!(
        Replica::default().one(unused).0,
        RequestOutcome::Accepted { .. }
    ));
    for request in [in_spec, in_fixed_part] {
        let (outcome, _) = Replica::default().one(request);
        assert!(
            matches!(&outcome, RequestOutcome::Refused(why) if why.to_string().contains("does not know")),
            "{outcome:?}"
        );
    }
}
