//! User requests for a running chunk: read its output, requeue it, signal it, or open a stream to
//! it.

use wire::limit::OUTPUT_READ_SIZE_MAX;
use wire::stream::{StreamOrder, StreamPurpose};
use wire::{
    ChunkRange, ChunkRequeued, ChunkSignaled, Instant, JobId, OpenStream, OutputRead, OutputStream,
    PeerId, ReadOutput, Record, RequeueChunk, SignalChunk, SignalTarget, StreamOpened,
};

use super::Worker;
use super::event::{Action, OutputPart, SlotIndex, StreamRequest};
use super::stop_reason::StopReason;

impl Worker {
    /// The slot and the number of the run, if this attempt of the chunk is running here.
    pub(super) fn running_attempt(
        &self,
        job: JobId,
        chunk: u32,
        attempt: u32,
    ) -> Option<(SlotIndex, u64)> {
        let mut runs = self.slots.within(job, ChunkRange::one(chunk));
        runs.find(|(_, run)| run.attempt == attempt && run.result.is_none())
            .map(|(slot, run)| (slot, run.run))
    }

    /// True for a self-test job. A self-test holds no resources, so its owner may neither suspend
    /// it nor run commands beside it.
    fn is_self_test(&self, job: JobId) -> bool {
        self.jobs
            .at(job)
            .is_some_and(|job| job.shape.is_self_test())
    }

    /// Returns the number that identifies a run in the cluster. The upper half of the boot nonce
    /// differs between boots of one worker, and the lower half between workers.
    fn public_number(&self, run: u64) -> u64 {
        self.settings.boot.0 ^ run
    }

    /// Sends the output of a running chunk. The answer is empty if the requested attempt is not
    /// running here.
    pub(super) fn on_read_output(
        &mut self,
        from: PeerId,
        request: &ReadOutput,
        actions: &mut Vec<Action>,
    ) {
        let found = self.running_attempt(request.job_uuid, request.chunk, request.attempt);
        let empty = OutputRead {
            request: request.request,
            ..OutputRead::DEFAULT
        };
        let part = match OutputStream::from_number(request.stream) {
            Some(stream) => Some(OutputPart::From(stream, request.offset)),
            None => (request.stream == 0).then_some(OutputPart::Latest),
        };
        let Some(((slot, run), part)) = found.zip(part) else {
            return self.send(from, empty, b"", actions);
        };

        let answer = OutputRead {
            attempt: request.attempt,
            worker_uuid: self.settings.node,
            run: self.public_number(run),
            ..empty
        };
        let length = request.length.min(OUTPUT_READ_SIZE_MAX as u32);
        actions.push(Action::SendOutput {
            to: from,
            slot,
            run,
            part,
            length,
            answer,
        });
    }

    pub(super) fn on_requeue(
        &mut self,
        from: PeerId,
        request: &RequeueChunk,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let found = self.running_attempt(request.job_uuid, request.chunk, request.attempt);
        let answer = ChunkRequeued {
            request: request.request,
            was_running: found.is_some(),
            ..ChunkRequeued::DEFAULT
        };
        if !self.load_balancers.contains(from) {
            self.send(from, answer, b"", actions);
        }
        if let Some((slot, _)) = found {
            self.end_run(slot, StopReason::Requeued, now, actions);
        }
    }

    pub(super) fn on_signal(
        &mut self,
        from: PeerId,
        request: &SignalChunk,
        actions: &mut Vec<Action>,
    ) {
        let SignalChunk {
            request,
            job_uuid,
            chunk,
            attempt,
            nonce,
            signal,
            target,
            ..
        } = *request;

        // With an image, the program that this worker has started is the container runtime.
        let has_image = self
            .jobs
            .at(job_uuid)
            .is_some_and(|job| job.shape.has_image);
        let found = self
            .running_attempt(job_uuid, chunk, attempt)
            .filter(|_| !has_image && !self.is_self_test(job_uuid))
            .zip(SignalTarget::from_number(target));
        self.send(
            from,
            ChunkSignaled {
                request,
                was_running: found.is_some(),
                ..ChunkSignaled::DEFAULT
            },
            b"",
            actions,
        );

        let Some(((slot, run), target)) = found else {
            return;
        };
        let nonces = &mut self
            .slots
            .at(slot)
            .expect("it was just found")
            .signal_nonces;
        if !nonces.contains(&Some(nonce)) {
            nonces.rotate_right(1);
            nonces[0] = Some(nonce);
            actions.push(Action::Signal {
                slot,
                run,
                number: signal,
                target,
            });
        }
    }

    pub(super) fn on_open_stream(
        &mut self,
        from: PeerId,
        request: &OpenStream,
        body: &[u8],
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let declined = StreamOpened {
            request: request.request,
            ..StreamOpened::DEFAULT
        };
        let Ok(StreamOrder { purpose, relay }) = StreamOrder::from_record(body) else {
            return self.send(from, declined, b"", actions);
        };

        let ended = StreamOpened {
            is_over: true,
            ..declined
        };
        let found = self.running_attempt(request.job_uuid, request.chunk, request.attempt);

        let mut new = None;
        if request.worker_uuid.is_nil() {
            let purpose = StreamPurpose::from_record(&purpose).ok();
            let may_open = |purpose: &StreamPurpose| {
                *purpose == StreamPurpose::Output || !self.is_self_test(request.job_uuid)
            };
            let Some(purpose) = purpose.filter(may_open) else {
                return self.send(from, ended, b"", actions);
            };
            let Some((slot, run)) = found else {
                return self.send(from, declined, b"", actions);
            };
            new = Some((slot, run, purpose));
        } else if found.is_none() && self.health.time_without_storage(now).is_some() {
            // No relay can deliver the end of the stream, and its client would wait for it.
            return self.send(from, ended, b"", actions);
        }

        let answer = StreamOpened {
            attempt: request.attempt,
            worker_uuid: self.settings.node,
            run: new
                .as_ref()
                .map_or(0, |(_, run, _)| self.public_number(*run)),
            ..declined
        };
        actions.push(Action::OpenStream(Box::new(StreamRequest {
            from,
            stream: request.stream,
            relay,
            new,
            answer,
        })));
    }
}
