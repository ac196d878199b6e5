//! Registers tickets and the files that they need, and answers or fails the tickets.

use super::*;

impl Fetcher {
    pub(super) fn on_asked(
        &mut self,
        ticket: FetcherTicket,
        wanted: Wanted,
        need: NeededData,
        timeout: Duration,
    ) {
        let file = wanted.file;
        assert!(!self.tickets.contains_key(&ticket), "{ticket:?} is in use");
        let added = if self.tickets.len() < TICKETS_MAX {
            self.add_file(wanted, true)
        } else {
            Err(local_error(file, "too many reads are waiting"))
        };
        if let Err(why) = added {
            return self.actions.push(FetcherAction::Fail { ticket, why });
        }

        self.tickets.insert(
            ticket,
            PendingTicket {
                file,
                need,
                timeout,
                deadline: self.now + timeout,
            },
        );
        let entry = self.files.get_mut(&file).expect("added above");
        entry.tickets.insert(ticket, need);
        // The kernel repeats failed reads at once, so a read keeps the exclusions. Any other
        // request is a fresh attempt and clears them, because a source's replica may have been
        // repaired since.
        if !matches!(need, NeededData::Range { .. }) {
            entry.exclusions = Exclusions::default();
        }

        match need {
            NeededData::Range { offset, length } => self.read_ahead(file, offset, length),
            NeededData::Whole => self.raise_fetching(file, Fetching::Whole),
            NeededData::Length => {}
        }
        self.queue_metadata(file);
        self.answer_or_queue(file, ticket);

        // After a recent failure, fail the ticket at once, except for `NeededData::Whole`: its
        // timeout is long enough to wait for a storage node that is restarting.
        let entry = self.files.get(&file);
        let muted = entry
            .and_then(|entry| entry.muted.as_ref())
            .filter(|(until, _)| self.now < *until);
        if let Some((_, why)) = muted
            && need != NeededData::Whole
            && self.tickets.contains_key(&ticket)
        {
            let why = why.clone();
            self.fail(ticket, why);
        }
    }

    /// Adds the file. If it was added before, fills in a hash or length that was unknown until now.
    pub(super) fn add_file(&mut self, wanted: Wanted, has_ticket: bool) -> Result<(), FetchError> {
        let file = wanted.file;
        let mismatch = FetchError::Mismatch {
            address: FileAddress { file, piece: None },
        };
        if wanted.hash.is_some_and(|hash| !file.names(hash)) {
            return Err(mismatch);
        }

        let Some(entry) = self.files.get_mut(&file) else {
            if self.files.len() >= self.settings.files_max && !self.make_space(has_ticket) {
                return Err(local_error(file, "too many files are being fetched"));
            }
            self.files.insert(file, IncomingFile::new(wanted));
            self.open(file);
            return Ok(());
        };

        let before = entry.wanted;
        let known = Wanted {
            file,
            hash: before.hash.or(wanted.hash),
            length: before.length.or(wanted.length),
        };
        if wanted.hash.is_some() && wanted.hash != known.hash
            || wanted.length.is_some() && wanted.length != known.length
        {
            return Err(mismatch);
        }

        if known != before {
            // The file was opened without this hash or length, so restart it. Dequeue it first,
            // because it is queued under its old length.
            self.remove_from_queues(file);
            self.files.get_mut(&file).expect("found above").wanted = known;
            self.restart(file);
        }
        Ok(())
    }

    /// Opens the file, or requests its length first.
    pub(super) fn open(&mut self, file: FileId) {
        let entry = self.files.get_mut(&file).expect("the caller has the file");
        let length = entry.length();
        if length.is_some() {
            entry.stage = FileStage::Working;
            let wanted = Wanted {
                length,
                ..entry.wanted
            };
            self.start_task(file, FetcherTask::Open(wanted));
        } else {
            entry.stage = FileStage::Length {
                is_requested: false,
            };
            self.queue_metadata(file);
        }
    }

    /// Discards all progress of the file, but not its tickets, and starts again.
    pub(super) fn restart(&mut self, file: FileId) {
        self.cancel_work(file);
        let entry = self.files.get_mut(&file).expect("the caller has the file");
        entry.reset();
        self.listed
            .extend(entry.listed.iter().map(|block| (file, *block)));
        self.open(file);
    }

    /// Removes a file without tickets.
    pub(super) fn close(&mut self, file: FileId) {
        self.cancel_work(file);
        if let Some(entry) = self.files.remove(&file) {
            assert!(entry.tickets.is_empty(), "{file} is closed with tickets");
        }
    }

    /// Makes the driver close the file, and drops all requests and tasks for it.
    fn cancel_work(&mut self, file: FileId) {
        let Some(entry) = self.files.get(&file) else {
            return;
        };
        if !matches!(entry.stage, FileStage::Length { .. }) {
            self.actions.push(FetcherAction::Close { file });
        }
        self.requests.retain(|_, request| request.file != file);
        self.remove_from_queues(file);
        for pending in self
            .works
            .values_mut()
            .filter(|pending| pending.file == Some(file))
        {
            pending.file = None;
        }
    }

    fn remove_from_queues(&mut self, file: FileId) {
        self.metadata_queue.retain(|queued| *queued != file);
        for queue in &mut self.block_queues {
            queue.retain(|(queued, _)| *queued != file);
        }
        if let Some(length) = self.files.get(&file).and_then(IncomingFile::length) {
            self.whole.remove(&(length, file));
        }
    }

    /// Closes files without tickets so that another file can be opened. Lazily fetched files are
    /// closed first, starting with those that are not muted (see `MUTE_TIME`). Files that are
    /// fetched whole are closed only if the new file has a ticket.
    fn make_space(&mut self, has_ticket: bool) -> bool {
        let now = self.now;
        let is_muted =
            |entry: &IncomingFile| entry.muted.as_ref().is_some_and(|(until, _)| now < *until);
        let is_idle =
            |entry: &IncomingFile| entry.tickets.is_empty() && entry.how == Fetching::Lazily;
        for with_muted in [false, true] {
            let found = self
                .files
                .iter()
                .filter(|(_, entry)| is_idle(entry) && is_muted(entry) == with_muted);
            let idle: Vec<FileId> = found.map(|(file, _)| *file).collect();
            if !idle.is_empty() {
                for file in &idle {
                    self.close(*file);
                }
                return true;
            }
        }
        let found = self
            .files
            .iter()
            .find(|(_, entry)| has_ticket && entry.tickets.is_empty())
            .map(|(file, _)| *file);
        found.map(|file| self.close(file)).is_some()
    }

    /// Answers the ticket if its data is here, otherwise queues the missing blocks.
    fn answer_or_queue(&mut self, file: FileId, ticket: FetcherTicket) {
        let Some(entry) = self.files.get_mut(&file) else {
            return;
        };
        let Some(need) = entry.tickets.get(&ticket).copied() else {
            return;
        };
        if entry.is_met(need) {
            let length = entry
                .length()
                .expect("the length is known before any need is met");
            self.remove_ticket(ticket);
            return self.actions.push(FetcherAction::Answer { ticket, length });
        }
        let [demand_queue, ahead_queue] = &mut self.block_queues;
        for block in entry.missing(need) {
            if entry.enqueue(block, Priority::Demand) {
                ahead_queue.retain(|queued| *queued != (file, block));
                demand_queue.push_back((file, block));
            }
        }
    }

    pub(super) fn answer_or_queue_all(&mut self, file: FileId) {
        let Some(entry) = self.files.get(&file) else {
            return;
        };
        let tickets: Vec<FetcherTicket> = entry.tickets.keys().copied().collect();
        for ticket in tickets {
            self.answer_or_queue(file, ticket);
        }
    }

    /// Returns false if the ticket was answered or failed before.
    fn remove_ticket(&mut self, ticket: FetcherTicket) -> bool {
        let Some(pending) = self.tickets.remove(&ticket) else {
            return false;
        };
        if let Some(entry) = self.files.get_mut(&pending.file) {
            entry.tickets.remove(&ticket);
        }
        true
    }

    pub(super) fn fail(&mut self, ticket: FetcherTicket, why: FetchError) {
        if self.remove_ticket(ticket) {
            self.actions.push(FetcherAction::Fail { ticket, why });
        }
    }

    /// Fails all tickets of the file and stops fetching it.
    pub(super) fn fail_all(&mut self, file: FileId, why: &FetchError) {
        let Some(entry) = self.files.get_mut(&file) else {
            return;
        };
        entry.dequeue_all();
        entry.listed.clear();
        entry.how = Fetching::Lazily;
        let tickets: Vec<FetcherTicket> = entry.tickets.keys().copied().collect();
        self.remove_from_queues(file);
        for ticket in tickets {
            self.fail(ticket, why.clone());
        }
    }

    /// Queues the blocks that a sequential reader will need next.
    pub(super) fn read_ahead(&mut self, file: FileId, offset: u64, length: u64) {
        let Some(entry) = self.files.get_mut(&file) else {
            return;
        };
        for block in entry.on_read(offset, length) {
            if entry.enqueue(block, Priority::Ahead) {
                self.block_queues[Priority::Ahead as usize].push_back((file, block));
            }
        }
    }

    pub(super) fn raise_fetching(&mut self, file: FileId, how: Fetching) {
        let entry = self.files.get_mut(&file).expect("the caller has the file");
        entry.how = entry.how.max(how);
        entry.cursor = 0;
        // Sealing may work now.
        entry.is_unsealable &= how == Fetching::Lazily;
        if entry.how == Fetching::Whole
            && entry.stage == FileStage::Ready
            && let Some(length) = entry.length()
        {
            self.whole.insert((length, file));
        }
        self.queue_metadata(file);
        self.seal_if_complete(file);
    }
}
