//! Verdicts on the workers of agreements, from which the scores of their sellers follow.
//!
//! A worker fails if it fails a check or is down for too long.

use crate::table::agreement::AgreementWorker;

/// A worker passes only if it was down for at most one in so many of its blocks.
const BLOCKS_PER_DOWN_BLOCK: u64 = 10;
/// Number of blocks for which a worker may be down, however long its agreement is.
const DOWN_BLOCKS_MAX: u64 = 60;
/// Number of missed blocks that are never a failure. After a restart, the masters miss a few of
/// every worker.
const DOWN_BLOCKS_EXCUSED: u64 = 5;

impl AgreementWorker {
    /// True if the worker passes when its lease ends at `height`, after it was up for `blocks_up`.
    /// `None` if the lease was too short to tell, so that a client who ends it at once changes no
    /// score.
    pub(super) fn verdict(&self, blocks_up: u64, height: u64) -> Option<bool> {
        if self.has_failed_check {
            return Some(false);
        }

        // A worker that never acknowledges is counted as a no-show instead.
        let blocks = height - self.acked_at?;
        let blocks_down = blocks.saturating_sub(blocks_up);
        if blocks_down > (blocks / BLOCKS_PER_DOWN_BLOCK).min(DOWN_BLOCKS_MAX) {
            return (blocks_down > DOWN_BLOCKS_EXCUSED).then_some(false);
        }
        (blocks_up > 0).then_some(true)
    }
}
