//! Deletes unreferenced files, and reports missing and damaged ones.
//!
//! The leader sends its list of the files on this node page by page. A file that is marked as
//! unreferenced, or that is not listed, is deleted unless it is in its grace period. The masters
//! must agree first. While the deletion is pending, the file is not reported to any peer as stored.
//! Files that are missing or damaged are reported as lost, so that they are replicated again from
//! other nodes.

use std::collections::BTreeSet;

use wire::limit::SHORT_GRACE_PERIOD;
use wire::{DropFiles, Duration, ErrorCode, FileId, PeerId, ReconcileFiles, bit};

use super::disk::{DiskOrder, DiskOutput, DiskResult};
use super::pending::PendingOrder;
use super::{DropRequest, Storage, Timer};

/// Maximum number of files in one `drop_files`.
const DROPPED_FILES_MAX: usize = 1_024;
/// Time between cleanups of the trash.
pub(super) const TRASH_INTERVAL: Duration = Duration::from_secs(60);
/// Time between cleanups of the trash while the disk is full.
const FULL_TRASH_INTERVAL: Duration = Duration::from_secs(5);
/// Average number of bytes per second that a pass of the scrub reads to find damaged files.
const SCRUB_RATE: u64 = 16 << 20;
/// Minimum pause between scrubbing two files.
const SCRUB_PAUSE: Duration = Duration::from_secs(1);

impl Storage {
    /// Renews the grace periods of all files. Needed after a restart or an outage of the masters,
    /// when any file may have been reported to a peer that has not yet been able to record it.
    pub(super) fn renew_all_grace_periods(&mut self) {
        self.reconciler
            .grace_periods
            .renew_all(self.config.limits.grace_period, self.now);
        self.reconciler.short_grace_periods.renew_all(
            self.config.limits.grace_period.min(SHORT_GRACE_PERIOD),
            self.now,
        );
    }

    /// Renews the grace period of a file before it is reported to a peer as stored. Returns false
    /// if the file is being deleted.
    pub(super) fn renew_grace_period(&mut self, file: FileId) -> bool {
        if self
            .reconciler
            .dropping
            .as_ref()
            .is_some_and(|dropping| dropping.files.contains(&file))
        {
            return false;
        }
        self.reconciler
            .grace_periods
            .renew(file, self.config.limits.grace_period, self.now);
        self.reconciler.short_grace_periods.renew(
            file,
            self.config.limits.grace_period.min(SHORT_GRACE_PERIOD),
            self.now,
        );
        true
    }

    /// Handles one page of the leader's list of the files on this node.
    pub(super) fn on_reconcile_files(&mut self, from: PeerId, page: &ReconcileFiles, body: &[u8]) {
        let (ids, _) = body.as_chunks::<16>();
        let count = page.num_files as usize;
        // An ignored page is sent again in the next pass over the list.
        if self.leader() != Some(from) || self.reconciler.is_comparing || ids.len() < count {
            return;
        }
        let files: Vec<FileId> = ids[..count].iter().map(|id| FileId(*id)).collect();
        let bits = &body[count * 16..];
        let to_go = files
            .iter()
            .enumerate()
            .filter(|(at, _)| bit(bits, *at))
            .map(|(_, file)| *file)
            .collect();
        self.reconciler.keeps_all = page.keeps_all;
        self.reconciler.is_comparing = true;
        let order = DiskOrder::Compare {
            group: page.group,
            after: page.after,
            last: page.last,
            files,
        };
        let is_removed = page.are_removed;
        self.order(PendingOrder::Compare { to_go, is_removed }, order);
    }

    pub(super) fn on_compared(
        &mut self,
        mut to_go: Vec<FileId>,
        is_removed: bool,
        result: DiskResult,
    ) {
        let Ok(DiskOutput::Compared { missing, unlisted }) = result else {
            unreachable!("a comparison returned {result:?}")
        };

        self.reconciler.is_comparing = false;
        let stored_meanwhile = std::mem::take(&mut self.reconciler.stored_meanwhile);
        let is_missing = |file: &FileId| !stored_meanwhile.contains(file) && !to_go.contains(file);
        self.reconciler
            .damaged
            .extend(missing.into_iter().filter(is_missing));

        to_go.extend(unlisted);
        let (grace_periods, grace_period) = if is_removed {
            (
                &mut self.reconciler.short_grace_periods,
                self.config.limits.grace_period.min(SHORT_GRACE_PERIOD),
            )
        } else {
            (
                &mut self.reconciler.grace_periods,
                self.config.limits.grace_period,
            )
        };
        grace_periods.turn(grace_period, self.now);
        to_go.retain(|file| !self.reconciler.keeps_all && !grace_periods.has(*file, self.now));

        // Lost files are more urgent: they have to be replicated again.
        self.report_damaged();
        if !to_go.is_empty() && self.reconciler.dropping.is_none() {
            self.drop_files(to_go, false, is_removed);
        }
    }

    /// Called when a file has become durable. Discards any unsent report that it is damaged.
    pub(super) fn on_stored(&mut self, file: FileId) {
        self.reconciler.damaged.remove(&file);
        if self.reconciler.is_comparing {
            self.reconciler.stored_meanwhile.insert(file);
        }
    }

    /// Reports a missing or damaged file to the masters.
    pub(super) fn on_damaged(&mut self, file: FileId) {
        // The replica was removed, and its replacement has not been checked.
        self.worker_checks.remove(&file);
        self.counts.damaged_files += u64::from(self.reconciler.damaged.insert(file));
        self.report_damaged();
    }

    fn report_damaged(&mut self) {
        if self.reconciler.dropping.is_some() || self.leader().is_none() {
            return;
        }
        let damaged = &mut self.reconciler.damaged;
        let damaged: Vec<FileId> = std::iter::from_fn(|| damaged.pop_first())
            .take(DROPPED_FILES_MAX)
            .collect();
        if !damaged.is_empty() {
            self.drop_files(damaged, true, false);
        }
    }

    fn drop_files(&mut self, mut files: Vec<FileId>, are_lost: bool, are_removed: bool) {
        files.truncate(DROPPED_FILES_MAX);
        let files: BTreeSet<FileId> = files.into_iter().collect();
        self.reconciler.dropping = Some(DropRequest {
            request: self.next_request(),
            files,
            are_lost,
            are_removed,
            is_agreed: false,
        });
        self.ask_to_drop();
    }

    /// Sends the current `drop_files`. It is repeated with every heartbeat until the masters
    /// answer.
    pub(super) fn ask_to_drop(&mut self) {
        let (Some(to), Some(dropping)) = (self.leader(), &self.reconciler.dropping) else {
            return;
        };
        if dropping.is_agreed {
            return;
        }
        let fixed = DropFiles {
            request: dropping.request,
            boot: self.config.boot,
            are_lost: dropping.are_lost,
            num_files: dropping.files.len() as u32,
            ..DropFiles::DEFAULT
        };
        let body: Vec<u8> = dropping.files.iter().flat_map(|file| file.0).collect();
        self.send(to, &fixed, &body);
    }

    /// Completes the pending `drop_files` once the masters have committed it.
    pub(super) fn on_request_committed(&mut self, request: u64) {
        let Some(dropping) = self
            .reconciler
            .dropping
            .as_mut()
            .filter(|dropping| dropping.request == request)
        else {
            return;
        };
        if dropping.are_lost {
            self.reconciler.dropping = None;
        } else if !dropping.is_agreed {
            dropping.is_agreed = true;
            let files = dropping.files.iter().copied().collect();
            let is_final = dropping.are_removed;
            self.order(
                PendingOrder::Discard,
                DiskOrder::Discard { files, is_final },
            );
        }
    }

    /// Handles a refusal of `drop_files`. If the refusal is final, the request is abandoned and the
    /// files are kept.
    pub(super) fn on_request_refused(&mut self, request: u64, code: ErrorCode) {
        let is_final = !matches!(
            code,
            ErrorCode::Busy
                | ErrorCode::NotReady
                | ErrorCode::NotLeader
                | ErrorCode::DiskFull
                | ErrorCode::NotRegistered
        );
        if is_final {
            self.reconciler
                .dropping
                .take_if(|dropping| dropping.request == request && !dropping.is_agreed);
        }
    }

    pub(super) fn on_trash_due(&mut self) {
        let needs_space = std::mem::take(&mut self.reconciler.needs_space);
        let age = if self.reconciler.keeps_all {
            Duration::MAX
        } else if needs_space {
            Duration::ZERO
        } else {
            self.config.limits.trash_time
        };
        self.order(PendingOrder::EmptyTrash, DiskOrder::EmptyTrash { age });
        self.timers.set(Timer::Trash, self.now + TRASH_INTERVAL);
    }

    /// Records whether the disk is full. If so, the masters delete expendable files early.
    pub(super) fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
        if is_full {
            self.timers
                .set_earlier(Timer::Trash, self.now + FULL_TRASH_INTERVAL);
        }
    }

    pub(super) fn on_scrubbed(&mut self, result: DiskResult) {
        let Ok(DiskOutput::Scrubbed {
            file,
            length,
            is_right,
            damaged_count,
        }) = result
        else {
            unreachable!("a scrub returned {result:?}")
        };
        self.counts.scrubbed_files += u64::from(!file.is_nil());
        self.counts.scrubbed_bytes += length;
        self.reconciler.damaged_count = damaged_count;

        let pause =
            Duration::from_millis(length.saturating_mul(1_000) / SCRUB_RATE).max(SCRUB_PAUSE);
        self.timers.set(Timer::Scrub, self.now + pause);
        if !is_right {
            self.on_damaged(file);
        }
    }
}
