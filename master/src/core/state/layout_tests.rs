//! Snapshots of release 0.1.0 have tuples where the state has these structs.
//!
//! That is why their fields are numbered from 0, as bilrost numbers those of a tuple.

use std::collections::{BTreeMap, BTreeSet};

use wire::result::ChunkResult;
use wire::usage::BudgetUnit;
use wire::{AccountId, FileId, JobId, NodeId, Record, WallTime};

use super::job::FailedRun;
use super::journal::JournalFile;
use super::leaps::Leap;
use super::meter::{RunKey, RunTimes, StoredProtocol, WorkerAttempt};
use super::results::BundleFile;
use super::timed_job::TimedJob;
use super::usage::BudgetKey;

// Each field is tried with its empty value, which takes no bytes, and with another one.
const TIMES: [WallTime; 2] = [WallTime(0), WallTime(1 << 50)];
const NODES: [NodeId; 2] = [NodeId::NIL, NodeId([7; 16])];
const FILES: [FileId; 2] = [FileId::NIL, FileId([8; 16])];

/// The bytes of a record that has `items` as values in each kind of container.
macro_rules! as_values {
    ($type:ty, $items:expr) => {{
        #[derive(PartialEq, Debug, bilrost::Message)]
        struct Holder(
            Option<$type>,
            Option<$type>,
            Vec<$type>,
            BTreeMap<u32, $type>,
        );

        let (first, last) = ($items.first().copied(), $items.last().copied());
        round_trip(&Holder(
            first,
            last,
            $items.clone(),
            (0..).zip($items).collect(),
        ))
    }};
}

/// The bytes of a record that has `items` as keys. They also show the order of the keys.
macro_rules! as_keys {
    ($type:ty, $items:expr) => {{
        #[derive(PartialEq, Debug, bilrost::Message)]
        struct Holder(BTreeSet<$type>, BTreeMap<$type, u32>);

        let keys = $items.into_iter();
        round_trip(&Holder(keys.clone().collect(), keys.zip(0..).collect()))
    }};
}

/// Asserts that a struct has the bytes of the tuple of these fields, in all their combinations.
macro_rules! assert_tuple {
    ($encode:ident, $name:ident { $($field:ident: $type:ty = $values:expr),+ }) => {{
        let mut structs = Vec::new();
        let mut tuples = Vec::new();
        for combination in 0..1_usize << [$(stringify!($field)),+].len() {
            let mut choices = (0_u32..).map(|bit| (combination >> bit) & 1_usize);
            $(let $field: $type = $values[choices.next().unwrap()];)+
            structs.push($name { $($field),+ });
            tuples.push(($($field),+));
        }
        assert_eq!($encode!($name, structs), $encode!(($($type),+), tuples));
    }};
}

fn round_trip<T: for<'a> Record<'a> + PartialEq + std::fmt::Debug>(value: &T) -> Vec<u8> {
    let bytes = value.to_record();
    assert_eq!(T::from_record(&bytes).as_ref(), Ok(value));
    bytes
}

#[test]
fn the_keys_of_the_meter_have_the_bytes_and_the_order_of_tuples() {
    let jobs = [JobId::NIL, JobId([9; 16])];
    assert_tuple!(
        as_keys,
        TimedJob {
            at: WallTime = TIMES,
            job: JobId = jobs
        }
    );
    assert_tuple!(
        as_keys,
        WorkerAttempt {
            worker: NodeId = NODES,
            attempt: u32 = [0, 300]
        }
    );
    assert_tuple!(
        as_keys,
        RunKey {
            worker: NodeId = NODES,
            attempt: u32 = [0, 300],
            chunk: u32 = [0, u32::MAX]
        }
    );
}

#[test]
fn the_values_of_the_meter_have_the_bytes_of_tuples() {
    assert_tuple!(
        as_values,
        RunTimes {
            wall_us: u64 = [0, 300],
            cpu_us: u64 = [0, u64::MAX]
        }
    );
    assert_tuple!(
        as_values,
        StoredProtocol {
            owner: u64 = [0, 1],
            researcher: u64 = [0, 300]
        }
    );
}

#[test]
fn the_keys_of_budgets_have_the_bytes_and_the_order_of_tuples() {
    let holders = [AccountId::First, "ann".parse().unwrap()];
    let units = BudgetUnit::ALL;
    assert_tuple!(
        as_keys,
        BudgetKey {
            holder: AccountId = holders,
            unit: BudgetUnit = units
        }
    );
}

#[test]
fn lists_of_files_have_the_bytes_of_tuples() {
    assert_tuple!(
        as_values,
        BundleFile {
            file: FileId = FILES,
            bundles: u32 = [0, 300]
        }
    );
    assert_tuple!(
        as_values,
        JournalFile {
            file: FileId = FILES,
            end: u64 = [0, u64::MAX]
        }
    );
}

#[test]
fn leaps_have_the_bytes_of_tuples() {
    assert_tuple!(
        as_values,
        Leap {
            from: WallTime = TIMES,
            to: WallTime = TIMES
        }
    );
}

#[test]
fn a_failed_run_has_the_bytes_of_a_tuple() {
    let empty = <() as bilrost::encoding::EmptyState<(), ChunkResult>>::empty();
    let failed = ChunkResult {
        exit_code: Some(3),
        ..empty
    };
    assert_tuple!(
        as_values,
        FailedRun {
            recorded_at: WallTime = TIMES,
            result: ChunkResult = [empty, failed]
        }
    );
}
