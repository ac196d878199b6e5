//! Records how much of the log is durable, to detect a log that lost acknowledged data.
//!
//! A crash can interrupt a write that was not acknowledged, and a broken disk can damage one that
//! was. Both leave garbage at the end of the log. To tell them apart, writes are numbered, and the
//! file `SYNCED` contains the number of the last synced write. A log that ends before that write
//! lost acknowledged data. `SYNCED` is overwritten in place and not synced, which would double the
//! cost of a write. It is exact after a crash of the process. After a power loss it may be too low,
//! but never too high.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::data_dir::write_new;
use super::load_error::LoadError;

pub(super) const NAME: &str = "SYNCED";

/// The file `SYNCED`.
pub(super) struct SyncMark {
    path: PathBuf,
    file: File,
    /// The number that the file contained when it was opened.
    pub(super) synced: u64,
}

impl SyncMark {
    /// Opens the mark. Creates it if it is missing and `is_new` is true, that is, if the log is
    /// empty.
    pub(super) fn open(dir: &Path, is_new: bool) -> Result<Self, LoadError> {
        let path = dir.join(NAME);
        let failed = |source| LoadError::Io {
            path: path.clone(),
            source,
        };
        if !path.try_exists().map_err(failed)? {
            if !is_new {
                return Err(LoadError::Damaged(format!(
                    "{} is missing, but the log is not empty",
                    path.display()
                )));
            }
            write_new(&path, &encode(0)).map_err(failed)?;
        }
        let bytes = std::fs::read(&path).map_err(failed)?;
        let damaged = || LoadError::Damaged(format!("{} is damaged", path.display()));
        let synced = decode(&bytes).ok_or_else(damaged)?;
        let file = File::options().write(true).open(&path).map_err(failed)?;
        Ok(Self { path, file, synced })
    }

    /// Records that the log is durable up to this write.
    pub(super) fn set(&self, number: u64) {
        if let Err(error) = self.file.write_all_at(&encode(number), 0) {
            // If the mark is too low, damage may be taken for an interrupted write, but an
            // undamaged log is never refused.
            tracing::warn!(path = %self.path.display(), %error, "cannot record the last synced write");
        }
    }
}

/// Encodes the number and its complement, so that garbage is detected.
fn encode(number: u64) -> [u8; 16] {
    (u128::from(number) << 64 | u128::from(!number)).to_le_bytes()
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let number = (u128::from_le_bytes(bytes.try_into().ok()?) >> 64) as u64;
    (encode(number) == *bytes).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_number_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let mark = SyncMark::open(dir.path(), true).unwrap();
        assert_eq!(mark.synced, 0);
        mark.set(7);
        mark.set(1 << 40);
        assert_eq!(SyncMark::open(dir.path(), true).unwrap().synced, 1 << 40);
    }

    #[test]
    fn a_missing_mark_is_an_error_if_the_log_is_not_empty() {
        let dir = tempfile::tempdir().unwrap();
        let refused = SyncMark::open(dir.path(), false)
            .err()
            .expect("it is refused")
            .to_string();
        assert!(
            refused.contains(NAME) && refused.contains("missing"),
            "{refused}"
        );
    }

    #[test]
    fn a_damaged_mark_is_an_error_that_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        SyncMark::open(dir.path(), true).unwrap();
        for damaged in [&[0u8; 16][..], b"", b"7"] {
            std::fs::write(dir.path().join(NAME), damaged).unwrap();
            let refused = SyncMark::open(dir.path(), true)
                .err()
                .expect("it is refused")
                .to_string();
            assert!(refused.contains(NAME), "{refused}");
        }
    }
}
