//! The archive of completed work: rows in 1,024 shards, each with a hash that anybody can check
//! (ledger-rules.md, "Shards and cold segments").
//!
//! The rows of a long shard are moved to a file on the storage nodes, a cold segment. Their keys
//! stay here, so that no work is recorded twice. Rows are loaded back only from a file that matches
//! the recorded hash.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};

use crate::crypto::sha256;
use crate::reply::{ensure, require};
use crate::{Digest, Name, Result};

const SHARDS: u16 = 1024;
const BUCKETS: u8 = 64;

/// Completed work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct JobRow {
    pub worker: Name,
    /// Duration in microseconds, unique per worker.
    pub time: u64,
    pub researcher: Name,
}

/// Identifies a `JobRow`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct RowKey {
    pub(crate) worker: Name,
    pub(crate) time: u64,
}

/// The position of an in-memory row within its shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct HotRow {
    pub(crate) bucket: u8,
    pub(crate) key: RowKey,
}

/// A file with all rows that a shard had when the file was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct StoredShard {
    pub shard: u16,
    /// The file's uuid, in text order.
    pub file: [u8; 16],
    pub digest: Digest,
}

impl StoredShard {
    /// Describes a stored file. `content` is the result of `Ledger::shard_content`.
    pub fn new(shard: u16, file: [u8; 16], content: &[u8]) -> Self {
        Self {
            shard,
            file,
            digest: sha256(&[content]),
        }
    }
}

/// A file with rows of a shard.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct ColdSegment {
    /// The file's uuid, in text order.
    pub(crate) file: [u8; 16],
    pub(crate) digest: Digest,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Shards {
    /// The researcher of each row, keyed by worker and time. `None` means that the row is in a cold
    /// segment.
    pub(crate) rows: BTreeMap<RowKey, Option<Name>>,
    /// Keys of the rows that are in memory, by shard.
    pub(crate) hot: BTreeMap<u16, BTreeSet<HotRow>>,
    /// Cold segments of each shard in order of creation.
    segments: BTreeMap<u16, Vec<ColdSegment>>,
}

/// Returns the shard and bucket of a row.
fn place_of(worker: Name, time: u64) -> (u16, u8) {
    let digest = sha256(&[&worker.0.to_le_bytes(), &time.to_le_bytes()]);
    let word = |at: usize| u64::from_le_bytes(digest[at..at + 8].try_into().expect("eight bytes"));
    (
        (word(0) % u64::from(SHARDS)) as u16,
        (word(8) % u64::from(BUCKETS)) as u8,
    )
}

impl Shards {
    pub(crate) fn has(&self, worker: Name, time: u64) -> bool {
        self.rows.contains_key(&RowKey { worker, time })
    }

    pub(crate) fn insert(&mut self, row: JobRow) {
        let JobRow {
            worker,
            time,
            researcher,
        } = row;
        let key = RowKey { worker, time };
        let (shard, bucket) = place_of(worker, time);
        self.rows.insert(key, Some(researcher));
        self.hot
            .entry(shard)
            .or_default()
            .insert(HotRow { bucket, key });
    }

    pub(crate) fn remove(&mut self, row: JobRow) -> Result<()> {
        let JobRow {
            worker,
            time,
            researcher,
        } = row;
        let key = RowKey { worker, time };
        let (shard, bucket) = place_of(worker, time);
        let row = self.rows.get(&key);
        let row = require!(row, "job_unknown", "'{worker}' has no job of {time} us");
        let other = require!(
            row,
            "row_cold",
            "the row is in a cold segment of shard {shard}: load the segment first"
        );
        ensure!(
            *other == researcher,
            "researcher_mismatch",
            "the job was done for '{other}'"
        );

        self.rows.remove(&key);
        let hot = self.hot.get_mut(&shard).expect("the row is in memory");
        hot.remove(&HotRow { bucket, key });
        if hot.is_empty() {
            self.hot.remove(&shard);
        }
        Ok(())
    }

    /// Encodes a shard's in-memory rows for hashing and storage: for each bucket, the row count and
    /// then the rows.
    pub(crate) fn content(&self, shard: u16) -> Vec<u8> {
        let mut buckets = vec![Vec::new(); BUCKETS.into()];
        for HotRow { bucket, key } in self.hot.get(&shard).into_iter().flatten() {
            let researcher = self.rows[key].expect("the row is in memory");
            buckets[usize::from(*bucket)].push((key.worker, researcher, key.time));
        }
        buckets.iter().flat_map(crate::packed::pack).collect()
    }

    pub(crate) fn root(&self, shard: u16) -> Digest {
        let hot = sha256(&[&self.content(shard)]);
        let segments = self
            .segments
            .get(&shard)
            .into_iter()
            .flatten()
            .map(|segment| &segment.digest[..]);
        sha256(
            &std::iter::once(&hot[..])
                .chain(segments)
                .collect::<Vec<_>>(),
        )
    }

    pub(crate) fn roots(&self) -> Vec<Digest> {
        (0..SHARDS).map(|shard| self.root(shard)).collect()
    }

    /// Returns each non-empty shard's number, its number of rows in memory, and its cold segments.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = (u16, usize, &[ColdSegment])> {
        let in_use: BTreeSet<u16> = self
            .hot
            .keys()
            .chain(self.segments.keys())
            .copied()
            .collect();
        in_use.into_iter().map(|shard| {
            let segments = self.segments.get(&shard).map_or(&[][..], Vec::as_slice);
            (
                shard,
                self.hot.get(&shard).map_or(0, BTreeSet::len),
                segments,
            )
        })
    }

    /// Drops the rows of a shard that are stored in a file.
    pub(crate) fn push_cold(&mut self, stored: &StoredShard) -> Result<()> {
        let StoredShard {
            shard,
            file,
            digest,
        } = *stored;
        expect_shard(shard)?;
        let is_same = sha256(&[&self.content(shard)]) == digest;
        ensure!(
            is_same,
            "shard_hash_mismatch",
            "shard {shard} has changed since the file was written"
        );

        for row in self.hot.remove(&shard).unwrap_or_default() {
            self.rows.insert(row.key, None);
        }
        self.segments
            .entry(shard)
            .or_default()
            .push(ColdSegment { file, digest });
        Ok(())
    }

    /// Loads the rows of a cold segment back into memory.
    pub(crate) fn load_cold(&mut self, shard: u16, file: [u8; 16], content: &[u8]) -> Result<()> {
        expect_shard(shard)?;
        let position = self
            .segments
            .get(&shard)
            .and_then(|all| all.iter().position(|segment| segment.file == file));
        let position = require!(
            position,
            "segment_unknown",
            "shard {shard} has no such segment"
        );
        let is_stored =
            |_: &Vec<JobRow>| sha256(&[content]) == self.segments[&shard][position].digest;
        let rows = rows_of(content).filter(is_stored);
        let rows = require!(
            rows,
            "shard_hash_mismatch",
            "the content does not match the segment's hash"
        );

        let segments = self.segments.get_mut(&shard).expect("looked up above");
        segments.remove(position);
        if segments.is_empty() {
            self.segments.remove(&shard);
        }
        for row in rows {
            self.insert(row);
        }
        Ok(())
    }

    pub(crate) fn check_invariants(&self) {
        let hot = self
            .hot
            .iter()
            .flat_map(|(shard, rows)| rows.iter().map(move |row| (*shard, *row)));
        let mut count = 0;
        for (shard, HotRow { bucket, key }) in hot {
            assert_eq!(place_of(key.worker, key.time), (shard, bucket));
            assert!(self.rows.get(&key).is_some_and(Option::is_some));
            count += 1;
        }
        assert_eq!(
            count,
            self.rows
                .values()
                .filter(|researcher| researcher.is_some())
                .count()
        );
    }
}

pub(crate) fn expect_shard(shard: u16) -> Result<()> {
    ensure!(
        shard < SHARDS,
        "shard_unknown",
        "shards are 0 to {}, not {shard}",
        SHARDS - 1
    );
    Ok(())
}

/// The hash over all shards.
pub(crate) fn root_of(shards: &[Digest]) -> Digest {
    sha256(&shards.iter().map(|root| &root[..]).collect::<Vec<_>>())
}

/// Parses the output of `Shards::content`.
fn rows_of(mut content: &[u8]) -> Option<Vec<JobRow>> {
    let mut rows = Vec::new();
    for _ in 0..BUCKETS {
        let bucket = Vec::<(Name, Name, u64)>::deserialize(&mut content).ok()?;
        rows.extend(bucket.into_iter().map(|(worker, researcher, time)| JobRow {
            worker,
            researcher,
            time,
        }));
    }
    content.is_empty().then_some(rows)
}
