//! The rows of long shards move to files, and back.

use master::core::entry::ArchivedShard;
use master::core::log;
use master::core::state::{RequestOutcome, State};
use wire::FileClass;
use wire::change::PinStep;

use super::*;

/// The operator's job rows with the times in `TIMES` all fall into this shard.
const SHARD: u16 = 1;
const TIMES: [u64; 4] = [2, 786, 1282, 1401];

fn work(time: u64) -> serde_json::Value {
    json!({"researcher":"operator","worker":"operator","time":time})
}

/// A master with a storage node and a limit of two rows per shard. One shard has three rows. The
/// next nonce is 9.
fn a_master_with_a_long_shard() -> Scenario {
    let mut master = with_money(a_master().limits(|limits| limits.shard_rows_max = 2));
    master.registers(STORAGE_PEER, &a_node(STORAGE, Role::Storage, 1));
    let rows = TIMES[..3].iter().map(|time| (Kind::NewJob, work(*time)));
    let all = research().into_iter().chain(rows);
    (2..)
        .zip(all)
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    master
}

/// Completes the oldest pending upload. Returns the file and its bytes.
fn stores(master: &mut Scenario) -> (wire::record::StoredFile, Vec<u8>) {
    let (ticket, bytes) = master.segments.pop_front().expect("a pending upload");
    let file = a_file(&bytes);
    master.step(Event::SegmentStored {
        ticket,
        file: &file,
    });
    master.tick();
    (file, bytes)
}

#[test]
fn a_shard_with_too_many_rows_is_archived_permanently() {
    let mut master = a_master_with_a_long_shard();
    // This row is in another shard, which is not full.
    does(&mut master, 9, Kind::NewJob, work(12));
    master.wait(LONG);
    assert_eq!(master.segments.len(), 1, "one upload at a time");
    let content = ledger_of(&master).shard_content(SHARD);
    let (file, bytes) = stores(&mut master);
    assert!(bytes == content);
    assert!(ledger_of(&master).rows().map(|row| row.time).eq([12]));
    assert_eq!(
        asks(&mut master, 10, Kind::NewJob, &work(TIMES[0])),
        "job_exists"
    );
    let replies = master.receives(CLIENT_PEER, query("contracts/jobs/shards"));
    assert!(
        replies[0].contains(&format!("\"shard_uri\":\"{}\"", file.file)),
        "{replies:?}"
    );
    master.wait(LONG);
    assert!(master.segments.is_empty(), "no second upload");

    let state = master.core.state();
    assert_eq!(
        state.files.get(file.file).expect("the file exists").class,
        FileClass::Segment
    );
    let read = State::decode(&state.encode()).expect("a valid snapshot");
    read.check_invariants();
    assert!(
        read.encode() == state.encode(),
        "a snapshot contains the whole state"
    );
    // An earlier leader may have logged the same request.
    let frame = ArchivedShard {
        shard: SHARD,
        file: file.clone(),
    }
    .frame();
    let (mut twice, entry) = (state.clone(), log::encode_entry(state.stamp, [&frame[..]]));
    let applied = twice.apply(state.index + 1, &entry);
    assert!(
        matches!(applied.outcomes[..], [RequestOutcome::Refused(_)]) && applied.journal.is_empty()
    );
    assert!(twice.ledger == state.ledger && twice.files == state.files);

    master.receives(CLIENT_PEER, pin_file(file.file, PinStep::Delete));
    assert!(
        master.core.state().files.get(file.file).is_some(),
        "the file cannot be deleted"
    );

    let (mut records, mut replay) = (&master.core.state().journal.tail[..], Replay::default());
    while let Some(record) = JournalRecord::decode(&mut records) {
        replay.take(record).unwrap();
    }
    assert_eq!(
        replay.ledger.expect("the ledger exists").hash(),
        ledger_of(&master).hash()
    );
}

#[test]
fn rows_are_archived_only_in_a_file_that_contains_them() {
    let mut master = a_master_with_a_long_shard();
    let content = ledger_of(&master).shard_content(SHARD);
    let digest =
        ledger::action::text::hex(&ledger::StoredShard::new(SHARD, [0; 16], &content).digest);
    let push = |file: &wire::record::StoredFile| {
        packed(
            Kind::PushCold,
            &json!({"shard": SHARD, "file": file.file.to_string(), "digest": digest}),
        )
    };
    let (right, other) = (a_file(&content), a_file(b"something else"));
    let refused = master.receives(
        CLIENT_PEER,
        command(&master, 9, 9, Kind::PushCold, &push(&right)),
    );
    assert!(refused[0].contains("file_unknown"), "{refused:?}");
    for file in [&right, &other] {
        master.receives(CLIENT_PEER, record_file(10, file));
    }
    let refused = master.receives(
        CLIENT_PEER,
        command(&master, 11, 9, Kind::PushCold, &push(&other)),
    );
    assert!(refused[0].contains("does not match shard"), "{refused:?}");
    assert_eq!(ledger_of(&master).rows().count(), 3);
    assert_eq!(
        master.receives(
            CLIENT_PEER,
            command(&master, 12, 9, Kind::PushCold, &push(&right))
        ),
        ["1: reply #12 done"]
    );
    assert_eq!(ledger_of(&master).rows().count(), 0);
    master.core.state().check_invariants();
}

#[test]
fn a_row_added_during_the_upload_of_its_shard_is_archived_next() {
    let mut master = a_master_with_a_long_shard();
    master.wait(LONG);
    does(&mut master, 9, Kind::NewJob, work(TIMES[3]));
    let root = ledger_of(&master).jobs_root();
    let (file, _) = stores(&mut master);
    assert_eq!(
        (
            ledger_of(&master).rows().count(),
            ledger_of(&master).jobs_root()
        ),
        (4, root)
    );
    assert!(
        master.core.state().files.get(file.file).is_none(),
        "the file is not recorded"
    );
    master.wait(LONG);
    stores(&mut master);
    assert_eq!(ledger_of(&master).rows().count(), 0);
}

#[test]
fn rows_loaded_from_a_file_stay_in_memory_for_a_while() {
    let mut master = a_master_with_a_long_shard();
    master.wait(LONG);
    let (file, bytes) = stores(&mut master);
    assert_eq!(
        asks(&mut master, 9, Kind::RemoveJob, &work(TIMES[0])),
        "row_cold"
    );
    let content = ledger::action::text::base64(&bytes);
    does(
        &mut master,
        10,
        Kind::LoadCold,
        json!({"shard":SHARD,"file":file.file.to_string(),"content":content}),
    );
    master.wait(Duration::from_secs(50));
    assert!(master.segments.is_empty());
    does(&mut master, 11, Kind::RemoveJob, work(TIMES[0]));
    does(&mut master, 12, Kind::NewJob, work(TIMES[3]));
    master.wait(LONG);
    stores(&mut master);
    assert_eq!(ledger_of(&master).rows().count(), 0);
}
