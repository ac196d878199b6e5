//! Queues the data to request, chooses a source for it, and sends the request.

use super::*;

impl Fetcher {
    /// Requeues a part whose request failed, if the part is still needed. Read-ahead is not
    /// repeated: the next read queues it.
    pub(super) fn requeue(&mut self, file: FileId, part: Part) {
        let Some(entry) = self.files.get_mut(&file) else {
            return;
        };

        match part {
            Part::File => {
                entry.stage = FileStage::Length {
                    is_requested: false,
                }
            }
            // Start over, because the next source may send a different outline.
            Part::Outline => {
                entry.stage = FileStage::Outline {
                    from: None,
                    offset: 0,
                    is_requested: false,
                }
            }
            Part::Block(block) => {
                entry.set(block, BlockProgress::Absent);
                if entry.is_demanded(block) {
                    if entry.enqueue(block, Priority::Demand) {
                        self.block_queues[Priority::Demand as usize].push_front((file, block));
                    }
                } else if entry.how == Fetching::Whole
                    && let Some(length) = entry.length()
                {
                    entry.cursor = entry.cursor.min(block);
                    self.whole.insert((length, file));
                } else if entry.listed.contains(&block) {
                    self.listed.push_front((file, block));
                }
            }
        }

        self.queue_metadata(file);
    }

    /// Queues the request for the length or outline, if it is due and the file is needed.
    pub(super) fn queue_metadata(&mut self, file: FileId) {
        let Some(entry) = self.files.get(&file) else {
            return;
        };
        let is_due = matches!(
            entry.stage,
            FileStage::Length {
                is_requested: false
            } | FileStage::Outline {
                is_requested: false,
                ..
            }
        );
        if is_due && entry.is_needed() && !self.metadata_queue.contains(&file) {
            self.metadata_queue.push_back(file);
        }
    }

    pub(super) fn requeue_requests_to(&mut self, replica: PeerId) {
        let requests: Vec<SentRequest> = self
            .requests
            .extract_if(.., |_, request| request.to == replica)
            .map(|(_, request)| request)
            .collect();
        // Iterate in reverse, because each request is pushed to the front of its queue.
        for request in requests.into_iter().rev() {
            self.requeue(request.file, request.part);
        }
    }

    /// Returns the total size of the outstanding requests and of the blocks being verified, in
    /// whole blocks.
    pub(super) fn in_flight(&self) -> usize {
        let requested = self.requests.values().map(|request| request.length);
        let verified = self.works.values().filter_map(|work| work.block_length);

        let lengths = requested.chain(verified);
        let total: u64 = lengths.map(|length| length.max(REQUEST_SIZE_MIN)).sum();
        (total / BLOCK) as usize
    }

    /// Sends as many queued requests as the window allows.
    pub(super) fn send_requests(&mut self) {
        self.replicas.expire(self.now);
        for _ in 0..self.metadata_queue.len() {
            let Some(file) = self.metadata_queue.pop_front() else {
                break;
            };
            if !self.request_metadata(file) {
                self.metadata_queue.push_back(file);
            }
        }
        self.start_queued(Priority::Demand, self.window + DEMAND_EXTRA);
        self.start_queued(Priority::Ahead, self.window);
        self.start_listed();

        let mut next = self.whole.first().copied();
        while let Some(file) = next.filter(|_| self.in_flight() < self.window) {
            let is_started = self.start_whole(file.1);
            next = self
                .whole
                .range((Bound::Excluded(file), Bound::Unbounded))
                .next()
                .copied();
            if is_started {
                self.whole.remove(&file);
            }
        }
    }

    fn start_queued(&mut self, priority: Priority, in_flight_max: usize) {
        let mut queue = std::mem::take(&mut self.block_queues[priority as usize]);
        let mut is_full = false;
        queue.retain(|(file, block)| {
            is_full = is_full || self.in_flight() >= in_flight_max;
            is_full || !self.start_block(*file, *block)
        });
        self.block_queues[priority as usize] = queue;
    }

    /// Starts blocks of a file that is fetched whole. Returns true once all are started.
    fn start_whole(&mut self, file: FileId) -> bool {
        while self.in_flight() < self.window {
            let is_wanted = |entry: &&mut IncomingFile| {
                entry.stage == FileStage::Ready && entry.how == Fetching::Whole
            };
            let next = self
                .files
                .get_mut(&file)
                .filter(is_wanted)
                .and_then(IncomingFile::next_for_whole);
            let Some(block) = next else { return true };
            if !self.start_block(file, block) {
                return false;
            }
        }
        false
    }

    /// Requests the length or the next part of the outline. Returns false if no source may be asked
    /// for it now.
    fn request_metadata(&mut self, file: FileId) -> bool {
        let Some(entry) = self.files.get_mut(&file) else {
            return true;
        };
        let (part, begun_by) = match entry.stage {
            FileStage::Length {
                is_requested: false,
            } => (Part::File, None),
            FileStage::Outline {
                from,
                is_requested: false,
                ..
            } => (Part::Outline, from),
            FileStage::Length { is_requested: true }
            | FileStage::Outline {
                is_requested: true, ..
            }
            | FileStage::Working
            | FileStage::Ready
            | FileStage::Sealing => return true,
        };

        let in_turn = || {
            self.replicas
                .in_turn(file.0[0].into(), &entry.exclusions, |_| 0, self.now)
        };
        let preferred = begun_by
            .or(entry.preferred)
            .or_else(|| self.settings.spreads.then(in_turn)?);
        let Some(to) = self
            .replicas
            .choose(preferred, &entry.exclusions, part, self.now)
        else {
            let Some(why) = self.why_unavailable(file, part) else {
                return false;
            };
            self.fail_all(file, &why);
            return true;
        };

        let mut offset = 0;
        let mut length = 0;
        if let FileStage::Outline {
            from,
            offset: received,
            ..
        } = entry.stage
        {
            offset = if from == Some(to) { received } else { 0 };
            length = (outline_size(entry.length().unwrap_or(0)) - offset).min(BLOCK);
            entry.stage = FileStage::Outline {
                from: Some(to),
                offset,
                is_requested: true,
            };
        } else {
            entry.stage = FileStage::Length { is_requested: true };
        }
        self.send_request(file, part, offset, length, to);
        true
    }

    /// Verifies a block that is in the cache already, or requests it. Returns false if no source
    /// may be asked for it now.
    pub(super) fn start_block(&mut self, file: FileId, block: u64) -> bool {
        let entry = self
            .files
            .get_mut(&file)
            .expect("closing a file removes it from all queues");
        if matches!(
            entry.blocks[block as usize],
            BlockProgress::Unverified
                | BlockProgress::Queued {
                    is_unverified: true,
                    ..
                }
        ) {
            entry.set(block, BlockProgress::Verifying);
            self.start_task(file, FetcherTask::Check { block });
            return true;
        }

        let part = Part::Block(block);
        let open_requests = |peer| {
            self.requests
                .values()
                .filter(|request| request.to == peer)
                .count()
        };
        // Offset by the file id, so that single-block files are spread over the sources too.
        let turn = usize::from(file.0[0]) + block as usize;
        let preferred = if self.settings.spreads {
            self.replicas
                .in_turn(turn, &entry.exclusions, open_requests, self.now)
                .or(entry.preferred)
        } else {
            entry.preferred
        };
        let Some(to) = self
            .replicas
            .choose(preferred, &entry.exclusions, part, self.now)
        else {
            let Some(why) = self.why_unavailable(file, part) else {
                return false;
            };
            self.fail_block(file, block, &why);
            return true;
        };

        entry.set(block, BlockProgress::Requested);
        let length = entry.size_of(block);
        self.send_request(file, part, block * BLOCK, length, to);
        if self.settings.spreads {
            self.probe(file);
        }
        true
    }

    fn send_request(&mut self, file: FileId, part: Part, offset: u64, length: u64, to: PeerId) {
        let number = self.next_request;
        self.next_request += 1;
        let sent = SentRequest {
            file,
            part,
            offset,
            length,
            to,
            at: self.now,
            overtaken_at: None,
        };
        self.requests.insert(number, sent);
        self.actions.push(FetcherAction::Send {
            to,
            request: sent.message(number),
        });
    }

    /// Sends an empty request to a source that has stopped answering. Nothing waits for the
    /// response.
    fn probe(&mut self, file: FileId) {
        let Some(to) = self.replicas.take_probe(self.now) else {
            return;
        };
        let request = FileRequest {
            file_uuid: file,
            length: 0,
            request: self.next_request,
            ..FileRequest::DEFAULT
        };
        self.next_request += 1;
        self.actions.push(FetcherAction::Send { to, request });
    }
}
