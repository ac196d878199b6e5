//! Writes a backup each day, on a thread of its own: the directory may be on a slow or missing
//! disk.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use node::channel::{Inbox, Orders, Outbox, Receiver, RecvTimeoutError, to_helper, to_owner};
use node::{Bell, Clock};
use wire::{Duration, WallTime};

const KEPT: usize = 7;
/// How often the thread checks whether today's backup exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

pub(super) enum BackupNews {
    /// Today's backup is missing. The thread waits for its bytes.
    Wanted,
    /// The time of today's backup.
    Exists(WallTime),
}

pub(super) struct DailyBackups {
    pub(super) news: Inbox<BackupNews>,
    pub(super) backups: Orders<Vec<u8>>,
}

impl DailyBackups {
    /// Starts the backup thread. `name` is the master's name, because several masters may share the
    /// directory.
    pub(super) fn start(dir: PathBuf, name: &str, bell: &Bell) -> io::Result<Self> {
        let ((outbox, news), (backups, received)) = (to_owner(1, bell), to_helper(1));
        let suffix = format!(".{}.backup", name.replace('/', "-"));
        std::thread::Builder::new()
            .name("master-backup".into())
            .spawn(move || run(&dir, &suffix, &outbox, &received))?;
        Ok(Self { news, backups })
    }
}

fn run(
    dir: &Path,
    suffix: &str,
    news: &Outbox<BackupNews>,
    backups: &Receiver<Vec<u8>>,
) -> Option<()> {
    loop {
        let today =
            chrono::DateTime::from_timestamp_micros(Clock::new().wall().0 as i64)?.date_naive();
        let path = dir.join(format!("{today}{suffix}"));
        if !path.exists() {
            news.send(BackupNews::Wanted).ok()?;
            match write(dir, &path, suffix, &backups.recv().ok()?) {
                Ok(()) => tracing::info!(path = %path.display(), "wrote the daily backup"),
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "cannot write the daily backup")
                }
            }
        }
        let written_at = path.metadata().and_then(|file| file.modified()).ok();
        if let Some(age) = written_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok()) {
            news.send(BackupNews::Exists(WallTime(age.as_micros() as u64)))
                .ok()?;
        }
        if backups.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Disconnected) {
            return None;
        }
    }
}

/// Writes a backup, and deletes this master's old backups.
fn write(dir: &Path, path: &Path, suffix: &str, bytes: &[u8]) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    node::disk::replace_file(path, bytes, 0o600)?;
    let is_own = |name: &str| {
        name.strip_suffix(suffix)
            .is_some_and(|day| day.parse::<chrono::NaiveDate>().is_ok())
    };
    let files = fs::read_dir(dir)?
        .flatten()
        .filter(|file| file.file_name().to_str().is_some_and(is_own));
    // Backups dated after today come from a wrong clock, and must not displace today's backup.
    let mut older: Vec<PathBuf> = files
        .map(|file| file.path())
        .filter(|other| other.as_path() < path)
        .collect();
    older.sort();
    older
        .iter()
        .rev()
        .skip(KEPT - 1)
        .try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_seven_of_this_master_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let others = [
            "2020-01-01.m2.backup",
            "mine.m1.backup",
            "2099-01-01.m1.backup",
        ];
        for name in others {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let path = |day: u32| dir.path().join(format!("2026-01-{day:02}.m1.backup"));
        for day in 1..=10 {
            write(dir.path(), &path(day), ".m1.backup", b"state").unwrap();
        }
        assert_eq!(
            (1..=10)
                .filter(|day| path(*day).exists())
                .collect::<Vec<_>>(),
            [4, 5, 6, 7, 8, 9, 10]
        );
        assert!(others.iter().all(|name| dir.path().join(name).exists()));
    }
}
