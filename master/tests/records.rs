//! Snapshots and jobs with fields of a later version are refused, and so are backups in an unknown
//! format. The backups of releases open.

use std::fs::{self, File};
use std::path::Path;

use master::core::state::{RequestOutcome, State};
use master::core::{Backup, decode_snapshot};
use wire::job::JobBody;
use wire::{FixedPart, Kind, Reader, Record, SubmitJob, Writer};

use crate::apply::Replica;
use crate::scenario::frames::*;

/// A field with the value 1, whose number is 128 above the previous field's number.
const NEWER_FIELD: [u8; 3] = [0x80, 3, 1];

#[test]
fn a_snapshot_with_an_unknown_field_is_refused() {
    let snapshot = State::default().encode();
    let mut from = Reader::new(&snapshot);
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

#[test]
fn a_backup_in_an_unknown_format_is_refused() {
    for (start, words) in [
        ("ziggurat backup 1\n", "has format 1,"),
        ("ziggurat backup 99\n", "has format 99,"),
        ("ziggurat backup notes\n", "not a backup"),
    ] {
        let refused = Backup::read(start.as_bytes()).unwrap_err();
        assert!(refused.to_string().contains(words), "{refused}");
    }
}

/// The tests that restore a release cover a table only if it has rows.
#[test]
fn the_record_of_each_release_has_rows_in_every_table_of_its_ledger() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/releases");
    for entry in fs::read_dir(releases).expect("listed") {
        let directory = entry.expect("listed").path();
        if !directory.is_dir() {
            continue;
        }

        let backup = File::open(directory.join("used/cluster.backup")).expect("opened");
        let backup = Backup::read(backup).expect("a backup");
        let (state, _) = decode_snapshot(&backup.snapshot).expect("a snapshot");
        let ledger = format!("{:#?}", state.ledger.expect("it has a ledger"));

        // Tables are the collections on the second and third level. Later releases may add some.
        let layout = fs::read_to_string(directory.join("ledger.txt")).expect("read");
        let empty: Vec<&str> = ledger
            .lines()
            .filter(|line| matches!(line.len() - line.trim_start().len(), 8 | 12))
            .filter_map(|line| line.strip_suffix(": {},").or(line.strip_suffix(": [],")))
            .map(str::trim_start)
            .filter(|name| layout.contains(&format!("{name} ")))
            .collect();
        assert_eq!(empty, [""; 0], "{}", directory.display());
    }
}
