//! The ledger's journal on disk: files of records, named after the number of their first record.
//!
//! After a restart, all entries since the last snapshot are applied again and produce the same records. So a record
//! replaces the existing one with its number and all later ones, and the journal only has to be synced before a
//! snapshot is saved.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ledger::journal::JournalRecord;
use wire::limit::BLOCK_SIZE;

use super::data_dir::numbered_files;

/// Folder in the data directory.
const DIR: &str = "ledger";
const SUFFIX: &str = ".journal";
/// Size at which a new file is started.
const FILE_SIZE_MAX: u64 = 64 * wire::limit::MIB as u64;

pub(super) struct LedgerJournal {
    dir: PathBuf,
    open: Option<OpenJournal>,
}

struct OpenJournal {
    file: File,
    size: u64,
    /// Number of the next record.
    next: u64,
}

impl LedgerJournal {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.join(DIR), open: None }
    }

    /// Writes complete records. They replace existing ones from the first one's number on.
    pub(super) fn write(&mut self, records: &[u8]) -> io::Result<()> {
        let first = JournalRecord::number_of(records).expect("the core returns complete records");
        let mut open = match self.open.take() {
            Some(open) if open.next == first && open.size < FILE_SIZE_MAX => open,
            before => {
                before.map_or(Ok(()), |before| before.file.sync_data())?;
                self.open_at(first)?
            }
        };
        open.file.write_all_at(records, open.size)?;
        open.size += records.len() as u64;
        open.next = end_of(records, u64::MAX).1;
        self.open = Some(open);
        Ok(())
    }

    /// Reads at most `BLOCK_SIZE` bytes. `position` is an offset into the concatenation of all files.
    pub(super) fn read(&self, mut position: u64) -> io::Result<Vec<u8>> {
        for (_, path) in numbered_files(&self.dir, SUFFIX)? {
            let file = File::open(path)?;
            let size = file.metadata()?.len();
            if position < size {
                let mut bytes = vec![0; (size - position).min(BLOCK_SIZE as u64) as usize];
                file.read_exact_at(&mut bytes, position)?;
                return Ok(bytes);
            }
            position -= size;
        }
        Ok(Vec::new())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.open.as_ref().map_or(Ok(()), |open| open.file.sync_data())
    }

    /// Opens the file to which the record `first` belongs, and removes all records from this one on.
    fn open_at(&self, first: u64) -> io::Result<OpenJournal> {
        fs::create_dir_all(&self.dir)?;
        let mut files = numbered_files(&self.dir, SUFFIX)?;
        for (_, path) in files.extract_if(.., |(begin, _)| *begin >= first) {
            fs::remove_file(path)?;
        }
        if let Some((begin, path)) = files.pop() {
            let (size, next) = end_of(&fs::read(&path)?, first);
            // Records may be missing after a snapshot from the leader was installed. Other masters have them.
            if next.max(begin) == first && (size as u64) < FILE_SIZE_MAX {
                let file = File::options().write(true).open(path)?;
                file.set_len(size as u64)?;
                return Ok(OpenJournal { file, size: size as u64, next });
            }
        }
        let file = File::create_new(self.dir.join(format!("{first:020}{SUFFIX}")))?;
        File::open(&self.dir)?.sync_all()?;
        Ok(OpenJournal { file, size: 0, next: first })
    }
}

/// The size of the complete records with numbers below `before`, and the number of the next record.
fn end_of(bytes: &[u8], before: u64) -> (usize, u64) {
    let (mut rest, mut next) = (bytes, 0);
    while JournalRecord::number_of(rest).is_some_and(|number| number < before) {
        let Some(record) = JournalRecord::decode(&mut rest) else { break };
        next = record.number + 1;
    }
    (bytes.len() - rest.len(), next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ledger::journal::{LedgerInput, Replay};
    use ledger::{Genesis, Ledger};

    /// The first `count` records of a ledger.
    fn records(count: usize) -> Vec<Vec<u8>> {
        let (mut ledger, first) = Ledger::new(&Genesis::new(Vec::new()), 1);
        let ticks = (1..count).map(|_| ledger.tick(2).record);
        std::iter::once(first).chain(ticks.collect::<Vec<_>>()).collect()
    }

    /// The record numbers in each file.
    fn numbers(dir: &Path) -> Vec<Vec<u64>> {
        let files = numbered_files(&dir.join(DIR), SUFFIX).unwrap();
        let read = |(_, path): &(u64, PathBuf)| {
            let bytes = fs::read(path).unwrap();
            let mut rest = &bytes[..];
            let numbers = std::iter::from_fn(|| JournalRecord::decode(&mut rest)).map(|record| record.number).collect();
            assert!(rest.is_empty(), "{} ends with a complete record", path.display());
            numbers
        };
        files.iter().map(read).collect()
    }

    #[test]
    fn records_written_again_after_a_crash_replace_the_earlier_ones() {
        let dir = tempfile::tempdir().unwrap();
        let records = records(8);
        LedgerJournal::new(dir.path()).write(&records[..6].concat()).unwrap();
        let (_, path) = numbered_files(&dir.path().join(DIR), SUFFIX).unwrap().pop().unwrap();
        // A crash may have interrupted the last write.
        let torn = fs::metadata(&path).unwrap().len() - 3;
        File::options().write(true).open(&path).unwrap().set_len(torn).unwrap();
        let mut journal = LedgerJournal::new(dir.path());
        journal.write(&records[3]).unwrap();
        journal.write(&records[4..].concat()).unwrap();
        journal.sync().unwrap();
        assert_eq!(numbers(dir.path()), [(1..=8).collect::<Vec<_>>()]);
        let (bytes, mut replay) = (fs::read(path).unwrap(), Replay::default());
        let mut rest = &bytes[..];
        while let Some(record) = JournalRecord::decode(&mut rest) {
            assert!(matches!(record.input, LedgerInput::Genesis(_) | LedgerInput::Tick));
            replay.take(record).unwrap();
        }
        assert_eq!(replay.number(), 8);
    }

    #[test]
    fn a_gap_after_a_snapshot_starts_a_new_file() {
        let dir = tempfile::tempdir().unwrap();
        let records = records(9);
        let mut journal = LedgerJournal::new(dir.path());
        journal.write(&records[..2].concat()).unwrap();
        journal.write(&records[5..7].concat()).unwrap();
        assert_eq!(numbers(dir.path()), [vec![1, 2], vec![6, 7]]);
        journal.write(&records[7]).unwrap();
        let mut journal = LedgerJournal::new(dir.path());
        journal.write(&records[8]).unwrap();
        assert_eq!(numbers(dir.path()), [vec![1, 2], vec![6, 7, 8, 9]]);
        journal.write(&records[2]).unwrap();
        assert_eq!(numbers(dir.path()), [[1, 2, 3]], "later records are removed");
    }
}
