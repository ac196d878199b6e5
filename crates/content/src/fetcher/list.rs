//! Prefetches a list of ranges in order, before tickets request them.

use super::*;

/// Maximum number of listed blocks that one step skips because they cannot be requested yet.
const WAITING_MAX: usize = 256;

impl Fetcher {
    pub(super) fn on_listed(&mut self, ranges: &[WantedRange]) {
        for range in ranges {
            let file = range.wanted.file;
            if self.add_file(range.wanted, false).is_err() {
                continue;
            }

            let entry = self.files.get_mut(&file).expect("added above");
            let end = range.offset.saturating_add(range.length);
            let end = end.min(entry.length().unwrap_or(end));
            for block in range.offset / BLOCK..end.div_ceil(BLOCK) {
                if entry.listed.insert(block) {
                    self.listed.push_back((file, block));
                }
            }
            self.queue_metadata(file);
        }
    }

    /// Requests listed blocks until the window is full.
    pub(super) fn start_listed(&mut self) {
        let mut waiting = 0;
        let mut has_capacity = self.in_flight() < self.window;
        while has_capacity && waiting < WAITING_MAX.min(self.listed.len()) {
            let (file, block) = self.listed[waiting];
            if self.start_if_listed(file, block) {
                self.listed.remove(waiting);
                has_capacity = self.in_flight() < self.window;
            } else {
                waiting += 1;
            }
        }
    }

    /// Returns false if the block has to stay in the queue.
    fn start_if_listed(&mut self, file: FileId, block: u64) -> bool {
        let entry = self.files.get_mut(&file);
        let Some(entry) = entry.filter(|entry| entry.listed.contains(&block)) else {
            return true;
        };
        if entry.stage != FileStage::Ready {
            return false;
        }

        match entry.blocks.get(block as usize) {
            Some(BlockProgress::Absent | BlockProgress::Unverified) => {
                self.start_block(file, block)
            }
            // The block stays listed, so that it returns to the queue if its request fails.
            Some(
                BlockProgress::Queued { .. } | BlockProgress::Requested | BlockProgress::Verifying,
            ) => true,
            Some(BlockProgress::Held) | None => {
                entry.listed.remove(&block);
                true
            }
        }
    }
}
