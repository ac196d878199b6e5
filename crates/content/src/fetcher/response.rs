//! Handles responses from sources.

use super::*;

impl Fetcher {
    pub(super) fn on_received(
        &mut self,
        from: PeerId,
        message: &ToClient<'_>,
        payload_length: u64,
    ) {
        self.replicas.on_message(from);
        if let ToClient::Error(error, detail) = message {
            return self.on_refused(from, error.request, error.code, detail);
        }
        let ToClient::FileResponse(response, _) = message else {
            return;
        };
        if response.status != 0 {
            let code = u16::try_from(response.status).unwrap_or(u16::MAX);
            return self.on_refused(from, response.request, code, b"");
        }

        let file = response.file_uuid;
        let sent = self.requests.get(&response.request).copied();
        let Some(request) = sent.filter(|request| request.file == file && request.to == from)
        else {
            return self.on_late_response(from, response, payload_length);
        };

        self.requests.remove(&response.request);
        self.on_answer(response.request, &request);
        self.on_response(&request, response, payload_length);
    }

    /// Checks a response against its request, and uses the length, block or part of the outline in
    /// it.
    fn on_response(&mut self, request: &SentRequest, response: &FileResponse, payload_length: u64) {
        let file = request.file;
        let from = request.to;
        let entry = self
            .files
            .get_mut(&file)
            .expect("closing a file drops its requests");
        if request.part == Part::File {
            entry.reported = Some((response.file_length, from));
            return self.open(file);
        }

        if entry.length() != Some(response.file_length) {
            // One of two sources reported a wrong length. Suspect the first: its report was never
            // confirmed.
            let suspect = entry.reported.map_or(from, |(_, reporter)| reporter);
            self.requeue(file, request.part);
            return self.on_wrong_data(file, suspect, Part::File, "the file length differs");
        }

        let received = (response.is_outline, response.offset, payload_length);
        let expected = (
            request.part == Part::Outline,
            request.offset,
            request.length,
        );
        if received != expected {
            self.requeue(file, request.part);
            return self.on_wrong_data(file, from, request.part, "wrong size");
        }

        if let Part::Block(block) = request.part {
            entry.preferred = Some(from);
            return self.fill(file, block, from);
        }

        self.actions.push(FetcherAction::Append {
            file,
            offset: request.offset,
        });
        let offset = request.offset + payload_length;
        if offset == outline_size(response.file_length) {
            entry.stage = FileStage::Working;
            self.start_task(file, FetcherTask::Outline { from });
        } else {
            entry.stage = FileStage::Outline {
                from: Some(from),
                offset,
                is_requested: false,
            };
            self.queue_metadata(file);
        }
    }

    fn fill(&mut self, file: FileId, block: u64, from: PeerId) {
        self.files
            .get_mut(&file)
            .expect("the caller has the file")
            .set(block, BlockProgress::Verifying);
        self.start_task(file, FetcherTask::Fill { block, from });
    }

    /// Uses a block that arrives after its request timed out, if it is still needed: files never
    /// change.
    fn on_late_response(&mut self, from: PeerId, response: &FileResponse, payload_length: u64) {
        let file = response.file_uuid;
        let offset = response.offset;
        let is_usable = self.replicas.is_known(from) && !response.is_outline;
        let Some(entry) = self.files.get_mut(&file).filter(|_| is_usable) else {
            return;
        };

        let block = offset / BLOCK;
        let is_needed = entry.stage == FileStage::Ready
            && !entry
                .exclusions
                .excludes(from, Part::Block(block), self.now)
            && entry.length() == Some(response.file_length)
            && match entry.blocks.get(block as usize) {
                Some(BlockProgress::Queued { .. } | BlockProgress::Requested) => true,
                // A file that is fetched whole needs every block. A muted file can use any block
                // too: once one arrives, its reads no longer fail at once.
                Some(BlockProgress::Absent) => {
                    entry.how == Fetching::Whole
                        || entry.listed.contains(&block)
                        || entry.muted.is_some()
                }
                Some(
                    BlockProgress::Unverified | BlockProgress::Verifying | BlockProgress::Held,
                )
                | None => false,
            };
        if !is_needed || !offset.is_multiple_of(BLOCK) || payload_length != entry.size_of(block) {
            return;
        }

        self.requests
            .retain(|_, request| (request.file, request.part) != (file, Part::Block(block)));
        // If the block is wrong it is queued again, and must not be queued twice.
        for queue in &mut self.block_queues {
            queue.retain(|queued| *queued != (file, block));
        }

        if self.in_flight() < self.settings.blocks_in_flight_max + DEMAND_EXTRA {
            self.fill(file, block, from);
        } else {
            self.requeue(file, Part::Block(block));
        }
    }

    /// Marks earlier requests to the same source as overtaken, and adapts the window to the
    /// response time.
    fn on_answer(&mut self, number: u64, request: &SentRequest) {
        let response_time = self.now.since(request.at);
        let replica = self.replicas.get_mut(request.to);
        replica.on_answer(self.now);
        replica.response_time = response_time;
        for (_, earlier) in self
            .requests
            .range_mut(..number)
            .filter(|(_, earlier)| earlier.to == request.to)
        {
            earlier.overtaken_at.get_or_insert(self.now);
        }
        if response_time < FAST_RESPONSE {
            self.window = (self.window + 1).min(self.settings.blocks_in_flight_max);
        } else if response_time > SLOW_RESPONSE && number >= self.window_halved_before {
            self.window = (self.window / 2)
                .max(WINDOW_MIN)
                .min(self.settings.blocks_in_flight_max);
            self.window_halved_before = self.next_request;
        }
    }

    /// Restarts the timeouts of requests to this source, and of all tickets except those that wait
    /// for another source.
    pub(super) fn on_moving(&mut self, from: PeerId) {
        if !self.replicas.is_known(from) {
            return;
        }
        self.replicas.get_mut(from).silent_since = self.now;
        let is_arriving =
            |request: &SentRequest| request.to == from && request.overtaken_at.is_none();
        let (here, elsewhere): (Vec<_>, Vec<_>) =
            self.requests.values().copied().partition(is_arriving);
        let has =
            |requests: &[SentRequest], file| requests.iter().any(|request| request.file == file);
        for pending in self
            .tickets
            .values_mut()
            .filter(|pending| pending.timeout > ANSWER_TIMEOUT)
        {
            if has(&here, pending.file) || !has(&elsewhere, pending.file) {
                pending.deadline = pending.deadline.max(self.now + pending.timeout);
            }
        }
    }

    fn on_refused(&mut self, from: PeerId, number: u64, code: u16, detail: &[u8]) {
        let Some(request) = self
            .requests
            .get(&number)
            .copied()
            .filter(|request| request.to == from)
        else {
            return;
        };
        self.requests.remove(&number);
        let file = request.file;
        self.requeue(file, request.part);

        let replica = self.replicas.get_mut(from);
        replica.on_answer(self.now);
        let soon = self.now + BUSY_PAUSE;
        if ErrorCode::from_number(code) == Some(ErrorCode::Busy) {
            replica.pauses_until = Some(soon);
            return;
        }

        let (reason, until) =
            match FetchError::of_refusal(FileAddress { file, piece: None }, code, detail) {
                Some(error) => (Reason::Refused(error), self.now + EXCLUSION_TIME),
                None => {
                    replica.on_not_ready(file, soon);
                    (Reason::NotReady, soon)
                }
            };
        let entry = self
            .files
            .get_mut(&file)
            .expect("closing a file drops its requests");
        entry.exclusions.add(from, Part::File, reason, until);
    }
}
