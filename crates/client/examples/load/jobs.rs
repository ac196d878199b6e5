//! Submits jobs, and sends requests about recent ones.

use client::{ClientError, Connection, JobDraft};
use wire::{ArraySpec, ChunkState, Duration, Instant, JobId};

use crate::history::{HistoryLine, print_line};
use crate::state::Client;

/// Maximum number of recent jobs from which the other clients choose one.
const RECENT_JOBS_MAX: usize = 64;
/// Maximum number of chunks of a small job.
const CHUNKS_MAX: u64 = 3;
const LONG_CHUNKS: u32 = 5_000;
/// The program of a long job. It writes the time and its identity to the journal, and takes 20 ms.
pub const LONG_PROGRAM: &str = "read at rest </proc/uptime
    echo \"$at $ZG_JOB_ID $ZG_CHUNK $ZG_ATTEMPT $ZG_NODE_ID\" >>\"$0\"
    exec sleep 0.02";

impl Client<'_> {
    pub fn submit(&mut self) {
        let chunks = 1 + self.random_below(CHUNKS_MAX) as u32;
        // Most jobs are no-ops, which leaves capacity for those that run a program.
        let is_noop = self.random_below(4) != 0;
        let Some(job) = self.submit_array(vec![b"/bin/true".to_vec()], is_noop, chunks) else {
            return;
        };

        let mut recent = self.shared.recent.lock().expect("a client panicked");
        recent.push_back(job);
        if recent.len() > RECENT_JOBS_MAX {
            recent.pop_front();
        }
    }

    /// Submits a long job, and waits until it ends or the test is over.
    pub fn run_long_job(&mut self) {
        let Some(job) = self.submit_array(self.shared.program.clone(), false, LONG_CHUNKS) else {
            return;
        };
        while !self.is_over() {
            let deadline = self.connection.clock().now() + Duration::from_secs(1);
            if self
                .connection
                .wait_job(job, Some(deadline), |_, _| {})
                .is_ok()
            {
                return;
            }
        }
    }

    fn submit_array(&mut self, program: Vec<Vec<u8>>, is_noop: bool, chunks: u32) -> Option<JobId> {
        let mut draft = JobDraft::new(program);
        draft.spec.command.is_noop = is_noop;
        // The journal may be in /tmp.
        draft.spec.host.host_tmp = true;
        draft.spec.array = ArraySpec::plain(chunks);
        self.submit_draft(&draft, chunks)
    }

    /// Submits a job, and repeats the request until it is acknowledged or the test is over.
    pub fn submit_draft(&mut self, draft: &JobDraft, chunks: u32) -> Option<JobId> {
        let begun = self.shared.clock.now();
        // Submitting the same draft again does not create another job.
        loop {
            let answer = self
                .connection
                .submit(draft)
                .map(|submitted| format!("{} {chunks}", submitted.number));
            let is_known = answer.is_ok();
            self.record("submit", begun, draft.job, answer);
            if is_known {
                return Some(draft.job);
            }
            if self.is_over() {
                return None;
            }
        }
    }

    /// Sends a request about a recent job.
    pub fn request_recent(
        &mut self,
        verb: &'static str,
        ask: impl FnOnce(&mut Connection, JobId) -> Result<String, ClientError>,
    ) {
        let random = self.random_below(RECENT_JOBS_MAX as u64) as usize;
        let recent = self.shared.recent.lock().expect("a client panicked");
        let Some(job) = recent.get(random % recent.len().max(1)).copied() else {
            return;
        };
        drop(recent);

        let begun = self.shared.clock.now();
        let answer = ask(&mut self.connection, job);
        self.record(verb, begun, job, answer);
    }

    fn record(
        &self,
        verb: &'static str,
        begun: Instant,
        job: JobId,
        answer: Result<String, ClientError>,
    ) {
        let ended = self.shared.clock.now();
        let position = self.connection.position();
        match &answer {
            Ok(what) => print_line(&HistoryLine::Answer {
                verb,
                begun,
                ended,
                position,
                job,
                what,
            }),
            Err(why) => print_line(&HistoryLine::Failed {
                verb,
                begun,
                ended,
                job,
                why,
            }),
        }
    }
}

/// Returns the results of all chunks of an ended job as a string without spaces. This string must
/// never change.
pub fn results(connection: &mut Connection, job: JobId) -> Result<String, ClientError> {
    let chunks = connection.chunks(job)?;
    let words = chunks.iter().map(|chunk| {
        let number = chunk.chunk;
        let state = chunk.state.word();
        let attempt = chunk.attempt;
        match &chunk.result {
            // The result of a canceled chunk may arrive later.
            Some(result) if chunk.state != ChunkState::Canceled => {
                let start = result.started_at.map_or(0, |at| at.0);
                let length = result.duration_us;
                let code = result.exit_code;
                format!(
                    "{number}:{state}:{attempt}:{start}:{length}:{}",
                    code.map_or("-".into(), |code| code.to_string())
                )
            }
            Some(_) | None => format!("{number}:{state}"),
        }
    });
    Ok(words.collect::<Vec<_>>().join(","))
}
