//! Moving long shards to files.

use crate::support::*;
use ledger::journal::{JournalError, JournalRecord, LedgerInput, Replay};
use ledger::{Kind, Ledger, StoredShard};
use sha2::{Digest, Sha256};

/// Maximum number of rows that a shard keeps in memory.
const ROWS_MAX: usize = 4096;
const SHARD: u16 = 120;
const FILE: [u8; 16] = [7; 16];

/// Returns the job times for which bob's row falls into `SHARD`.
fn times() -> impl Iterator<Item = u64> {
    let is_in_shard = |time: &u64| {
        let digest = Sha256::new()
            .chain_update(name("bob").0.to_le_bytes())
            .chain_update(time.to_le_bytes())
            .finalize();
        u64::from_le_bytes(*digest.first_chunk().expect("a hash has 32 bytes")) % 1024
            == u64::from(SHARD)
    };
    (1..).filter(is_in_shard)
}

/// Creates a world in which bob has one recorded job for each of `times`.
fn at_work(times: &[u64]) -> World {
    let mut world = World::with_protocol("500.0000 ZIG", ONE, ONE);
    for time in times {
        // Bypass `accept`, which would check all invariants after every command.
        let command = world.command("clusterjobs", Kind::NewJob, job(*time));
        assert_eq!(
            world.ledger.apply(&command, NOW).reply.outcome,
            Ok(Vec::new())
        );
    }
    world
}

fn stored(ledger: &Ledger) -> StoredShard {
    StoredShard::new(SHARD, FILE, &ledger.shard_content(SHARD))
}

fn long(ledger: &Ledger) -> Vec<u16> {
    ledger.long_shards(ROWS_MAX).collect()
}

#[test]
#[ignore = "ci"]
fn a_long_shard_moves_to_a_file_and_its_keys_remain() {
    let times: Vec<u64> = times().take(ROWS_MAX + 1).collect();
    let (last, before) = times.split_last().expect("there are many");
    let mut world = at_work(before);
    assert!(long(&world.ledger).is_empty());
    world.accept("clusterjobs", Kind::NewJob, job(*last));
    assert_eq!(long(&world.ledger), [SHARD]);

    let before = world.ledger.clone();
    let applied = world.ledger.push_stored(&stored(&before), NOW);
    assert_eq!(applied.events[0].kind, "jobs.shard_cold");
    world.ledger.check_invariants();
    assert_eq!(
        (long(&world.ledger), world.ledger.rows().count()),
        (vec![], 0)
    );
    assert_eq!(
        world.submit("clusterjobs", Kind::NewJob, job(*last)),
        Err("job_exists")
    );
    // The shard's hash still covers the rows.
    let (content, empty) = (before.shard_content(SHARD), Sha256::digest([0; 4 * 64]));
    let root = Sha256::digest([empty, Sha256::digest(&content)].concat());
    assert_eq!(world.ledger.shard_root(SHARD)[..], root[..]);

    // Loading the file restores the archive.
    let load = Body::default()
        .u16(SHARD)
        .raw(&FILE)
        .u32(content.len() as u32)
        .raw(&content);
    world.accept("clusterjobs", Kind::LoadCold, load);
    assert_eq!(
        (world.ledger.jobs_root(), long(&world.ledger)),
        (before.jobs_root(), vec![SHARD])
    );
}

#[test]
fn the_journal_records_the_file_of_a_cold_segment() {
    let times: Vec<u64> = times().take(3).collect();
    let before = at_work(&times).ledger;
    let mut ledger = before.clone();
    let record = ledger.push_stored(&stored(&before), NOW).record;
    let record = JournalRecord::decode(&mut &record[..]).expect("a complete record");
    let mut replay = Replay {
        ledger: Some(before.clone()),
    };
    replay.take(record.clone()).unwrap();
    assert!(replay.ledger == Some(ledger));

    let number = record.number;
    for other in [
        StoredShard {
            file: [8; 16],
            ..stored(&before)
        },
        StoredShard {
            digest: [0; 32],
            ..stored(&before)
        },
    ] {
        let mut replay = Replay {
            ledger: Some(before.clone()),
        };
        let record = JournalRecord {
            input: LedgerInput::ShardStored(other),
            ..record.clone()
        };
        assert_eq!(replay.take(record), Err(JournalError::Different { number }));
    }
}

#[test]
fn an_outdated_shard_file_is_refused() {
    let times: Vec<u64> = times().take(4).collect();
    let mut world = at_work(&times[..3]);
    let before = stored(&world.ledger);
    world.accept("clusterjobs", Kind::NewJob, job(times[3]));
    let ledger = world.ledger.clone();
    for (wrong, code) in [
        (before, "shard_hash_mismatch"),
        (
            StoredShard {
                shard: SHARD + 1,
                ..stored(&ledger)
            },
            "shard_hash_mismatch",
        ),
        (
            StoredShard::new(1024, FILE, &ledger.shard_content(1024)),
            "shard_unknown",
        ),
    ] {
        let applied = world.ledger.push_stored(&wrong, NOW);
        assert_eq!(
            applied
                .reply
                .outcome
                .expect_err("the file is outdated")
                .code,
            code
        );
        assert!(applied.record.is_empty() && applied.events.is_empty() && world.ledger == ledger);
    }
    // Without a registry the contract refuses every change, so no shard is reported as long.
    assert!(world.ledger.long_shards(3).eq([SHARD]));
    world.accept(
        "clusterjobs",
        Kind::ConnectRegistry,
        Body::default().name("x"),
    );
    assert_eq!(world.ledger.long_shards(3).count(), 0);
    let applied = world.ledger.push_stored(&stored(&world.ledger), NOW);
    assert_eq!(
        applied
            .reply
            .outcome
            .expect_err("the file is outdated")
            .code,
        "not_connected"
    );
}
