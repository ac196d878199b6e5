//! Remembers the files for which a storage node has sent wrong data.
//!
//! That node is asked to verify its replica, and quarantines it if it is damaged. Later requests
//! then find no file at all, but their error should still name the cause.

use std::collections::VecDeque;

use content::FetchError;
use wire::{Duration, FileAddress, FileId, Instant};

/// Maximum number of reports that are kept, and their maximum age.
const REPORTS_MAX: usize = 256;
const REPORT_AGE_MAX: Duration = Duration::from_secs(3_600);

struct DamageReport {
    file: FileId,
    at: Instant,
    error: FetchError,
}

/// The reports, the oldest first.
#[derive(Default)]
pub(super) struct DamageReports(VecDeque<DamageReport>);

impl DamageReports {
    pub(super) fn add(&mut self, file: FileId, replica: String, what: &'static str, now: Instant) {
        self.0
            .retain(|report| report.file != file && now.since(report.at) < REPORT_AGE_MAX);
        if self.0.len() == REPORTS_MAX {
            self.0.pop_front();
        }
        let error = FetchError::Wrong {
            address: FileAddress { file, piece: None },
            what,
            replicas: vec![replica],
        };
        self.0.push_back(DamageReport {
            file,
            at: now,
            error,
        });
    }

    pub(super) fn files(&self) -> Vec<FileId> {
        self.0.iter().map(|report| report.file).collect()
    }

    /// Replaces the error about a missing file with the earlier error about its wrong data.
    pub(super) fn explain(&self, error: FetchError, now: Instant) -> FetchError {
        let FetchError::FileUnknown(address) = error else {
            return error;
        };
        let is_cause = |report: &&DamageReport| {
            report.file == address.file && now.since(report.at) < REPORT_AGE_MAX
        };
        self.0
            .iter()
            .find(is_cause)
            .map_or(error, |report| report.error.clone())
    }
}
