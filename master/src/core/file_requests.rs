//! The leader's handling of file requests for workspaces. It adds the workers' requests to the log,
//! relays status between workers and users' computers, and times out requests that have waited too
//! long. The query of a computer that has nothing to upload is parked until one of its jobs makes a
//! request, so that the computer does not have to poll.

use std::collections::BTreeMap;

use wire::query::{ListAsking, RequestFiles};
use wire::workspace::{
    AskingJobs, FILE_REQUESTS_MAX, FileRequest, OpenFileRequest, WorkspaceUpdate,
};
use wire::{AccountId, Duration, ErrorCode, Hash, Instant, JobId, Kind, PeerId, Record, WallTime};

use super::Core;
use super::backlog::RequestKey;
use super::entry::{NewFileRequests, abandon_file_requests_frame};
use super::event::{ErrorReply, Turn};
use super::state::access::owns;
use super::state::{AcceptedJob, Caller};

/// Maximum time for which a chunk waits for an upload before it fails.
const HOLD_MAX: Duration = Duration::from_secs(3 * 86_400);
/// Interval at which the leader looks for chunks that have waited longer than `HOLD_MAX`.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of jobs in an answer to `ListAsking`.
const ASKING_MAX: usize = 10_000;
/// Maximum size of the update in such an answer, in bytes.
const UPDATE_SIZE_MAX: usize = 1 << 20;
/// Time for which a `ListAsking` is parked. It is shorter than the client's resend interval.
const PARK_TIME: Duration = Duration::from_millis(800);

/// The leader's state for the users' computers that serve file requests.
#[derive(Debug, Default)]
pub(super) struct ServingComputers {
    /// The time at which each computer last reported an upload in progress.
    uploaded_at: BTreeMap<(AccountId, Hash), Instant>,
    checked_at: Option<Instant>,
    /// The parked queries, at most one for each connection.
    parked: BTreeMap<PeerId, ParkedQuery>,
}

#[derive(Debug)]
struct ParkedQuery {
    by: Caller,
    request: u64,
    list: ListAsking,
    deadline: Instant,
}

fn computer_of(job: &AcceptedJob) -> Option<(AccountId, Hash)> {
    Some((job.owner, job.settings.workspace.as_ref()?.computer))
}

impl Core {
    pub(super) fn workspace_update(
        &mut self,
        by: Caller,
        ask: &RequestFiles,
        now: Instant,
        wall: WallTime,
    ) -> Result<WorkspaceUpdate, ErrorReply> {
        let job = self.job(by, ask.job)?;
        let serves = matches!(by, Caller::Worker(audience) if self.state.serves(audience, job));
        if !serves && !owns(by, job) {
            let detail = format!(
                "only {} may see the workspace of job {}",
                job.owner, job.number
            );
            return Err(ErrorReply::new(ErrorCode::NotAllowed, detail));
        }
        if ask.paths.iter().any(|it| FileRequest::decode(it).is_none()) {
            let detail = "a file request must name a real path";
            return Err(ErrorReply::new(ErrorCode::InvalidRequest, detail));
        }

        let file_requests = &job.file_requests;
        let layers = file_requests.uploads.get(ask.known as usize..);
        let open = file_requests
            .open
            .iter()
            .map(|(path, file_request)| OpenFileRequest {
                path: path.clone(),
                age_ms: wall.0.saturating_sub(file_request.asked_at.0) / 1_000,
            });
        // A new leader has had no reports yet.
        let uploaded_at = computer_of(job).and_then(|it| self.computers.uploaded_at.get(&it));
        let active_at = uploaded_at.copied().max(self.leading_since).unwrap_or(now);
        let news = WorkspaceUpdate {
            layers: layers.unwrap_or_default().to_vec(),
            open: open.collect(),
            idle_ms: now.since(active_at).as_millis() as u64,
        };

        let may_ask = news.layers.is_empty() && job.is_live() && job.settings.workspace.is_some();
        let new = ask.paths.iter().filter(|path| file_requests.is_new(path));
        let paths: Vec<Vec<u8>> = new.take(FILE_REQUESTS_MAX).cloned().collect();
        if may_ask && !paths.is_empty() && !self.is_disk_full {
            let job = ask.job;
            let frame = NewFileRequests { job, paths }.frame();
            self.propose_own(RequestKey::FileRequests { job }, Kind::Query, frame);
        }
        Ok(news)
    }

    pub(super) fn asking_jobs_with_update(
        &mut self,
        by: Caller,
        list: ListAsking,
        now: Instant,
        wall: WallTime,
    ) -> AskingJobs {
        let mut jobs = self.asking_jobs(by, list, now);
        if let Some((job, known)) = list.served.filter(|(job, _)| jobs.asking.contains(job)) {
            let paths = Vec::new();
            let update = self.workspace_update(by, &RequestFiles { job, known, paths }, now, wall);
            jobs.update = update
                .ok()
                .filter(|update| update.to_record().len() <= UPDATE_SIZE_MAX);
        }
        jobs
    }

    fn asking_jobs(&mut self, by: Caller, list: ListAsking, now: Instant) -> AskingJobs {
        let computer = (by.account(), list.computer);

        let mut jobs = AskingJobs::default();
        for job in self.state.jobs_live.iter().map(|id| &self.state.jobs[id]) {
            if computer_of(job) != Some(computer) {
                continue;
            }
            jobs.count += 1;
            if !job.file_requests.open.is_empty() && jobs.asking.len() < ASKING_MAX {
                jobs.asking.push(job.job);
            }
        }

        if list.is_uploading && jobs.count > 0 {
            self.computers.uploaded_at.insert(computer, now);
        }
        jobs
    }

    /// Parks a query if its computer has unfinished jobs, but nothing to do. Returns true if so.
    pub(super) fn park_if_idle(
        &mut self,
        from: PeerId,
        by: Caller,
        request: u64,
        list: ListAsking,
        now: Instant,
    ) -> bool {
        // A repeated query must not be parked for ever.
        let earlier = self.computers.parked.remove(&from);
        let deadline = earlier.map_or(now + PARK_TIME, |it| it.deadline);

        let jobs = self.asking_jobs(by, list, now);
        let is_idle = !list.is_uploading && jobs.count > 0 && jobs.asking.is_empty();
        if is_idle {
            let query = ParkedQuery {
                by,
                request,
                list,
                deadline,
            };
            self.computers.parked.insert(from, query);
        }
        is_idle
    }

    /// Answers the parked queries of the computers whose jobs have new file requests.
    pub(super) fn wake_computers(&mut self, jobs: &[JobId], turn: &mut Turn<'_>) {
        for job in jobs {
            let computer = self.state.jobs.get(job).and_then(computer_of);
            self.answer_parked(
                |it| computer == Some((it.by.account(), it.list.computer)),
                turn,
            );
        }
    }

    /// Answers the parked queries that have waited long enough.
    pub(super) fn expire_parked_queries(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now;
        self.answer_parked(|query| query.deadline <= now, turn);
    }

    fn answer_parked(&mut self, is_due: impl Fn(&ParkedQuery) -> bool, turn: &mut Turn<'_>) {
        let parked = &mut self.computers.parked;
        for (from, query) in Vec::from_iter(parked.extract_if(.., |_, query| is_due(query))) {
            let wall = self.state.stamp.max(turn.wall);
            let jobs = self.asking_jobs_with_update(query.by, query.list, turn.now, wall);
            self.send_answer(from, query.request, &jobs.to_record(), turn);
        }
    }

    /// Times out the file requests of a job whose chunks have been held for too long.
    pub(super) fn consider_file_requests(&mut self, now: Instant, wall: WallTime) {
        let computers = &mut self.computers;
        if computers
            .checked_at
            .is_some_and(|at| now.since(at) < CHECK_INTERVAL)
        {
            return;
        }
        computers.checked_at = Some(now);
        computers
            .uploaded_at
            .retain(|_, at| now.since(*at) < HOLD_MAX);

        if !self.is_ready() || self.is_disk_full {
            return;
        }
        let limit = WallTime(wall.0.saturating_sub(HOLD_MAX.as_micros() as u64));
        let mut overdue = self.state.jobs_live.clone();
        overdue.retain(|id| {
            let since = self.state.jobs[id].file_requests.held_since();
            since.is_some_and(|since| since <= limit)
        });
        for job in overdue {
            let frame = abandon_file_requests_frame(job);
            self.propose_own(RequestKey::FileRequests { job }, Kind::Query, frame);
        }
    }
}
