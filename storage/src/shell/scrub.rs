//! Chooses the next file that the scrub reads.
//!
//! A pass reads the files in the order of their ids, and begins a week after the previous pass
//! began. The progress is saved after each file, so a restart neither repeats a pass nor abandons
//! it.

use std::fs;

use content::Store;
use wire::{Duration, FileId, WallTime};

/// The file in the store's directory that holds the progress: the start of the last pass in
/// microseconds since 1970 and, until that pass has ended, the id of the last file read.
const PROGRESS: &str = "SCRUB";
/// Time from the start of one pass to the start of the next.
const PASS_INTERVAL: Duration = Duration::from_secs(7 * 86_400);

/// The progress of the scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Scrub {
    /// The start of the last pass.
    began_at: Option<WallTime>,
    /// The last file that the current pass has read. `None` between passes.
    last: Option<FileId>,
}

impl Scrub {
    /// Loads the saved progress. If it is missing or unreadable, a pass is due.
    pub(super) fn load(store: &Store) -> Self {
        let text = fs::read_to_string(store.dir().join(PROGRESS)).unwrap_or_default();
        let mut words = text.split_whitespace();
        let began_at = words.next().and_then(|word| word.parse().ok());
        let last = words.next().and_then(|word| word.parse().ok());
        Self {
            began_at: began_at.map(WallTime),
            last,
        }
    }

    /// Returns the file to read now, if one is due. The caller then calls `on_read`.
    pub(super) fn next_file(&mut self, store: &Store, now: WallTime) -> Option<FileId> {
        if let Some(last) = self.last {
            let next = store.next_after(last);
            if next.is_none() {
                self.last = None;
                self.save(store);
            }
            return next;
        }

        // A start in the far future comes from a wrong clock, and must not suspend the scrub.
        let is_recent = self.began_at.is_some_and(|began_at| {
            Duration::from_micros(now.0.abs_diff(began_at.0)) < PASS_INTERVAL
        });
        if is_recent {
            return None;
        }

        let first = store.next_after(FileId::NIL)?;
        self.began_at = Some(now);
        Some(first)
    }

    /// Records that `file` has been read.
    pub(super) fn on_read(&mut self, store: &Store, file: FileId) {
        self.last = Some(file);
        self.save(store);
    }

    fn save(&self, store: &Store) {
        let began_at = self.began_at.map_or(0, |time| time.0);
        let text = match self.last {
            Some(last) => format!("{began_at} {last}\n"),
            None => format!("{began_at}\n"),
        };

        // If this fails, as on a full disk, some files are read again after a restart.
        let path = store.dir().join(PROGRESS);
        if let Err(error) = node::disk::replace_file(&path, text.as_bytes(), 0o644) {
            tracing::debug!(%error, "cannot save the progress of the scrub");
        }
    }
}

#[cfg(test)]
mod tests {
    use content::Expected;
    use wire::NodeId;

    use super::*;

    fn a_store(file_count: u8) -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path(), NodeId([1; 16])).expect("created");
        for byte in 0..file_count {
            store.begin(1, None).expect("begun");
            store.write(1, 0, &[byte]).expect("written");
            store.commit(1, Expected::Anything, 1).expect("stored");
        }
        (dir, store)
    }

    /// Starts the scrub as after a restart, and lets it take `steps` steps on the given day.
    /// Returns the files that it has read.
    fn run(store: &Store, day: u64, steps: usize) -> Vec<FileId> {
        let now = WallTime(day * 86_400 * 1_000_000);
        let mut scrub = Scrub::load(store);

        let mut files = Vec::new();
        for _ in 0..steps {
            if let Some(file) = scrub.next_file(store, now) {
                scrub.on_read(store, file);
                files.push(file);
            }
        }
        files
    }

    #[test]
    fn a_node_that_restarts_daily_reads_each_file_once_a_week() {
        let (_dir, store) = a_store(5);
        let all: Vec<FileId> = store.list().into_iter().map(|(file, _)| file).collect();

        for monday in [700, 707, 714] {
            let week: Vec<_> = (0..7).map(|day| run(&store, monday + day, 2)).collect();

            let counts: Vec<usize> = week.iter().map(Vec::len).collect();
            assert_eq!(counts, [2, 2, 1, 0, 0, 0, 0]);
            assert_eq!(week.concat(), all);
        }
    }

    #[test]
    fn a_wrong_clock_or_unreadable_progress_does_not_suspend_the_scrub() {
        let (dir, store) = a_store(3);
        assert_eq!(run(&store, 9_000, 100).len(), 3);
        assert_eq!(run(&store, 700, 100).len(), 3);
        assert_eq!(run(&store, 700, 100).len(), 0);

        fs::write(dir.path().join(PROGRESS), "damaged").expect("written");
        assert_eq!(run(&store, 700, 100).len(), 3);
    }
}
