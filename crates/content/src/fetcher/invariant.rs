//! The invariants of a fetcher between two steps.

use super::*;

impl Fetcher {
    /// Panics if an invariant is violated.
    pub fn check_invariants(&self) {
        assert!(self.tickets.len() <= TICKETS_MAX, "too many tickets");
        assert!(
            self.files.len() <= self.settings.files_max,
            "too many files"
        );

        for (ticket, pending) in &self.tickets {
            assert_eq!(
                self.files[&pending.file].tickets.get(ticket),
                Some(&pending.need),
                "{ticket:?} has no file"
            );
        }
        let of_files: usize = self.files.values().map(|entry| entry.tickets.len()).sum();
        assert_eq!(of_files, self.tickets.len(), "a file has an unknown ticket");

        for request in self.requests.values() {
            let entry = &self.files[&request.file];
            match request.part {
                Part::File => assert_eq!(entry.stage, FileStage::Length { is_requested: true }),
                Part::Outline => {
                    let from = Some(request.to);
                    let offset = request.offset;
                    assert_eq!(
                        entry.stage,
                        FileStage::Outline {
                            from,
                            offset,
                            is_requested: true
                        }
                    );
                }
                Part::Block(block) => {
                    assert_eq!(entry.blocks[block as usize], BlockProgress::Requested)
                }
            }
        }

        for (file, entry) in &self.files {
            self.check_file(*file, entry);
        }

        let in_flight_max = self.settings.blocks_in_flight_max + DEMAND_EXTRA;
        let is_metadata = |request: &&SentRequest| !matches!(request.part, Part::Block(_));
        let metadata = self.requests.values().filter(is_metadata).count();
        assert!(
            self.in_flight() <= in_flight_max + metadata,
            "{} blocks in flight",
            self.in_flight()
        );
    }

    fn check_file(&self, file: FileId, entry: &IncomingFile) {
        self.check_stage(file, entry);
        for (block, progress) in (0..).zip(&entry.blocks) {
            self.check_block(file, entry, block, progress);
        }

        let waits_for_whole = entry
            .tickets
            .values()
            .any(|need| *need == NeededData::Whole);
        assert!(
            !waits_for_whole || entry.how == Fetching::Whole,
            "{file} is needed whole and fetched lazily"
        );
    }

    /// Checks that the requests and tasks of a file are consistent with its stage and its blocks.
    fn check_stage(&self, file: FileId, entry: &IncomingFile) {
        let requests = self
            .requests
            .values()
            .filter(|request| request.file == file)
            .count();
        let tasks: Vec<FetcherTask> = self
            .works
            .values()
            .filter(|pending| pending.file == Some(file))
            .map(|pending| pending.task)
            .collect();
        let count =
            |is: fn(&BlockProgress) -> bool| entry.blocks.iter().filter(|block| is(block)).count();
        assert_eq!(
            entry.held,
            count(|block| *block == BlockProgress::Held) as u64,
            "held blocks of {file}"
        );

        match entry.stage {
            FileStage::Length { is_requested } | FileStage::Outline { is_requested, .. } => {
                assert_eq!(
                    (requests, tasks.len()),
                    (usize::from(is_requested), 0),
                    "metadata requests of {file}"
                );
                let queued = self
                    .metadata_queue
                    .iter()
                    .filter(|queued| **queued == file)
                    .count();
                assert!(
                    is_requested || queued == 1 || !entry.is_needed() && queued == 0,
                    "{file} waits for no request"
                );
            }
            FileStage::Working => assert_eq!((requests, tasks.len()), (0, 1), "tasks for {file}"),
            FileStage::Sealing => assert_eq!(
                (requests, &tasks[..]),
                (0, &[FetcherTask::Seal][..]),
                "tasks for {file}"
            ),
            FileStage::Ready => {
                assert_eq!(
                    requests,
                    count(|block| *block == BlockProgress::Requested),
                    "requested blocks of {file}"
                );
                assert_eq!(
                    tasks.len(),
                    count(|block| *block == BlockProgress::Verifying),
                    "blocks to verify of {file}"
                );
                assert!(
                    entry.is_unsealable || !entry.is_complete(),
                    "{file} is complete and not sealed"
                );
                let is_any_met = entry.tickets.values().any(|need| entry.is_met(*need));
                assert!(!is_any_met, "a ticket for {file} can be answered");
            }
        }
    }

    fn check_block(
        &self,
        file: FileId,
        entry: &IncomingFile,
        block: u64,
        progress: &BlockProgress,
    ) {
        let is_queued = |queue: &VecDeque<(FileId, u64)>| {
            queue
                .iter()
                .filter(|queued| **queued == (file, block))
                .count()
        };

        match progress {
            BlockProgress::Queued { priority, .. } => {
                let expected = if *priority == Priority::Demand {
                    [1, 0]
                } else {
                    [0, 1]
                };
                assert_eq!([0, 1].map(|at| is_queued(&self.block_queues[at])), expected);
            }
            BlockProgress::Absent | BlockProgress::Unverified
                if entry.stage != FileStage::Ready => {}
            BlockProgress::Absent | BlockProgress::Unverified => {
                assert!(
                    !entry.is_demanded(block),
                    "block {block} of {file} is demanded and not queued"
                );
                let is_in_whole = entry
                    .length()
                    .is_some_and(|length| self.whole.contains(&(length, file)));
                let will_be_fetched = entry.cursor <= block && is_in_whole;
                assert!(
                    entry.how == Fetching::Lazily || will_be_fetched,
                    "block {block} of {file} is skipped"
                );
            }
            BlockProgress::Requested | BlockProgress::Verifying | BlockProgress::Held => {}
        }
    }
}
