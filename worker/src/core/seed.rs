//! Jobs that arrive in the original protocol, which has neither masters nor epochs.

use wire::{
    ChunkRange, ErrorCode, FixedPart, Instant, JobId, Kind, PeerId, StatusState, WorkerRequest,
    WorkerStatus,
};

use super::Worker;
use super::event::{Action, JobDetails};
use super::queue::{Origin, Queued};
use super::settings::JOBS_MAX;

impl Worker {
    /// Handles a request in the original protocol. It creates a seed job: a job with one chunk,
    /// whose result is sent only to the peer that made the request.
    pub(super) fn on_seed_request(
        &mut self,
        from: PeerId,
        request: &WorkerRequest,
        body: &[u8],
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let kind = Some(Kind::WorkerRequest);
        let id = request.job_uuid;
        if let Some(job) = self.jobs.at(id) {
            if job.seed_peer != Some(from) {
                let detail = format!("job {id} was already sent by another peer");
                return self.refuse(
                    from,
                    ErrorCode::ExistsDifferent,
                    kind,
                    0,
                    id,
                    &detail,
                    actions,
                );
            }
            if !job.held.is_empty() {
                let is_running = self.slots.within(id, ChunkRange::one(0)).next().is_some();
                let state = if is_running {
                    StatusState::Running
                } else {
                    StatusState::Accepted
                };
                return self.send_seed_status(from, id, state, actions);
            }
        }

        if !self.jobs.has_capacity() {
            let detail = format!("{JOBS_MAX} jobs have chunks on this worker");
            return self.refuse(from, ErrorCode::Busy, kind, 0, id, &detail, actions);
        }
        // The job may still be known, if a load balancer killed its chunk.
        if self.jobs.at(id).is_none() {
            match JobDetails::decode(request, body, self.settings.has_bash) {
                Ok(details) => self.add_job(details, Some(from), now, actions),
                Err(error) => {
                    let why = error.to_string();
                    return self.refuse(from, ErrorCode::Malformed, kind, 0, id, &why, actions);
                }
            }
        }

        self.send_seed_status(from, id, StatusState::Accepted, actions);
        let queued = Queued {
            job: id,
            range: ChunkRange::one(0),
            attempt: 1,
            origin: Origin::default(),
            since: now,
            is_appended: false,
        };
        self.accept(queued, None, now, actions);
    }

    pub(super) fn send_seed_status(
        &self,
        to: PeerId,
        job: JobId,
        state: StatusState,
        actions: &mut Vec<Action>,
    ) {
        let status = WorkerStatus {
            job_uuid: job,
            state: state as u8,
            ..WorkerStatus::DEFAULT
        };
        actions.push(Action::Send {
            to,
            frame: status.seed_frame(self.settings.node, &[]),
        });
    }

    /// Sends the final status of a seed job and removes the job. Does nothing for other jobs.
    pub(super) fn finish_seed_job(
        &mut self,
        id: JobId,
        state: StatusState,
        actions: &mut Vec<Action>,
    ) {
        let Some(peer) = self.jobs.at(id).and_then(|job| job.seed_peer) else {
            return;
        };
        self.send_seed_status(peer, id, state, actions);
        self.remove_job(id, actions);
    }
}
