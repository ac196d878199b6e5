//! Tasks of the driver and their outcomes.

use super::*;
use crate::BlockState;

impl Fetcher {
    pub(super) fn start_task(&mut self, file: FileId, task: FetcherTask) {
        self.next_work += 1;
        let work = FetcherTaskId(self.next_work);
        let block_length = match task {
            FetcherTask::Fill { block, .. } | FetcherTask::Check { block } => {
                Some(self.files[&file].size_of(block))
            }
            FetcherTask::Open(_) | FetcherTask::Outline { .. } | FetcherTask::Seal => None,
        };

        self.works.insert(
            work,
            PendingWork {
                file: Some(file),
                task,
                block_length,
            },
        );
        self.actions.push(FetcherAction::Start { work, file, task });
    }

    pub(super) fn on_done(&mut self, work: FetcherTaskId, outcome: Outcome) {
        let pending = self
            .works
            .remove(&work)
            .expect("the driver reports each task once");
        let Some(file) = pending.file else { return };
        let entry = self
            .files
            .get_mut(&file)
            .expect("closing a file clears the file of its tasks");

        match (pending.task, outcome) {
            (
                FetcherTask::Open(_),
                Outcome::Opened {
                    blocks,
                    has_outline,
                },
            ) => self.on_opened(file, &blocks, has_outline),
            (FetcherTask::Open(_), Outcome::Sealed) | (FetcherTask::Seal, Outcome::Right) => {
                self.on_sealed(file)
            }
            (FetcherTask::Outline { .. }, Outcome::Right) => self.on_ready(file),
            (FetcherTask::Outline { from }, Outcome::Wrong) => {
                self.requeue(file, Part::Outline);
                let what = "the outline does not match the file";
                self.on_wrong_data(file, from, Part::Outline, what);
            }
            (FetcherTask::Fill { block, .. } | FetcherTask::Check { block }, Outcome::Right) => {
                entry.set(block, BlockProgress::Held);
                entry.muted = None;
                self.answer_or_queue_all(file);
                self.seal_if_complete(file);
            }
            (FetcherTask::Fill { block, from }, Outcome::Wrong) => {
                self.requeue(file, Part::Block(block));
                let what = "a block does not match the file";
                self.on_wrong_data(file, from, Part::Block(block), what);
            }
            (FetcherTask::Check { block }, Outcome::Wrong) => {
                self.requeue(file, Part::Block(block))
            }
            (FetcherTask::Seal, Outcome::Wrong) => self.restart(file),
            (
                FetcherTask::Fill { block, .. } | FetcherTask::Check { block },
                Outcome::Failed(why),
            ) => {
                entry.set(block, BlockProgress::Absent);
                self.on_local_failure(file, &why);
            }
            (FetcherTask::Open(_) | FetcherTask::Outline { .. }, Outcome::Failed(why)) => {
                self.on_local_failure(file, &why);
                self.close(file);
            }
            (FetcherTask::Seal, Outcome::Failed(why)) => {
                entry.stage = FileStage::Ready;
                entry.is_unsealable = true;
                self.on_local_failure(file, &why);
            }
            (
                task,
                outcome @ (Outcome::Opened { .. }
                | Outcome::Sealed
                | Outcome::Right
                | Outcome::Wrong),
            ) => {
                unreachable!("{task:?} ended with {outcome:?}")
            }
        }
    }

    fn on_opened(&mut self, file: FileId, blocks: &[BlockState], has_outline: bool) {
        let entry = self.files.get_mut(&file).expect("the file has a task");
        let length = entry.length().expect("files are opened with a length");
        assert_eq!(
            blocks.len() as u64,
            crate::blocks(length),
            "blocks of {file}"
        );

        entry.on_opened(blocks);
        if has_outline || outline_size(length) == 0 {
            self.on_ready(file);
        } else {
            self.requeue(file, Part::Outline);
        }
    }

    /// Answers all tickets of a file that is complete, and closes it.
    fn on_sealed(&mut self, file: FileId) {
        let entry = self.files.get_mut(&file).expect("the file has a task");
        let length = entry.length().expect("files are opened with a length");
        for ticket in std::mem::take(&mut entry.tickets).into_keys() {
            self.tickets.remove(&ticket);
            self.actions.push(FetcherAction::Answer { ticket, length });
        }
        self.close(file);
    }

    pub(super) fn on_dropped(&mut self, file: FileId, block: u64) {
        let Some(entry) = self
            .files
            .get_mut(&file)
            .filter(|entry| entry.stage == FileStage::Ready)
        else {
            return;
        };
        let Some(progress @ BlockProgress::Held) = entry.blocks.get_mut(block as usize) else {
            return;
        };
        *progress = BlockProgress::Absent;
        entry.held -= 1;
        entry.cursor = entry.cursor.min(block);
        // The file does not fit, so fetching it in the background would never end.
        if !entry
            .tickets
            .values()
            .any(|need| *need == crate::NeededData::Whole)
        {
            entry.how = Fetching::Lazily;
        }
        self.requeue(file, Part::Block(block));
    }

    /// Starts fetching blocks, once the file is open and has its outline.
    fn on_ready(&mut self, file: FileId) {
        let entry = self.files.get_mut(&file).expect("the caller has the file");
        entry.stage = FileStage::Ready;
        // Verifying blocks that are in the cache needs no network, and afterwards the file can be
        // sealed.
        let how = if entry.is_all_in_cache() {
            Fetching::Whole
        } else {
            entry.how
        };
        self.raise_fetching(file, how);
        self.answer_or_queue_all(file);
        self.seal_if_complete(file);
    }

    pub(super) fn seal_if_complete(&mut self, file: FileId) {
        let Some(entry) = self.files.get_mut(&file) else {
            return;
        };
        if entry.stage == FileStage::Ready && entry.is_complete() && !entry.is_unsealable {
            entry.stage = FileStage::Sealing;
            self.start_task(file, FetcherTask::Seal);
        }
    }
}
