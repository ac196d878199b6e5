//! Runs a self-test job on each selected worker, checks its results, and removes it.
//!
//! `job::self_test` explains why it starts even on a busy worker.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;

use client::report::Failure;
use client::{
    ClientError, Connection, JobDraft, PartialOutputChoice, ResultSelector, result_pages,
};
use job::{SELF_TEST_CREATED, SELF_TEST_INPUT};
use wire::record::{JobRecord, NodeRecord};
use wire::{
    Duration, EntryKind, ErrorCode, FileId, Instant, JobId, JobState, NodeId, OutputStream,
};

/// Time limit for one self-test, from its submission to its end.
const SELF_TEST_TIMEOUT: Duration = Duration::from_secs(20);
/// No further self-test is submitted after this time.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for canceled self-tests to end.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of self-tests that run at the same time.
const RUNNING_MAX: usize = 64;

/// The outcome of a self-test. Each text gives the reason.
pub enum Verdict {
    Passed,
    Failed(String),
    NotTried(String),
}

struct Running<'a> {
    candidate: &'a NodeRecord,
    job: JobId,
    deadline: Instant,
}

/// The self-tests of one command.
struct SelfTests<'a> {
    connection: &'a mut Connection,
    /// The content of the input file. It is random, so that no worker has it in its cache.
    line: String,
    input: FileId,
    /// The jobs that have not been removed yet.
    jobs: Vec<JobId>,
}

/// Returns a verdict for each candidate. Fails if the cluster refuses the input or stops
/// responding, and on Ctrl-C.
pub fn run(
    connection: &mut Connection,
    candidates: &[&NodeRecord],
) -> Result<BTreeMap<NodeId, Verdict>, ClientError> {
    let line = wire::hex(&NodeId::random().0);
    let input = connection.put_reader(format!("{line}\n").as_bytes())?.file;
    let mut self_tests = SelfTests {
        connection,
        line,
        input,
        jobs: Vec::new(),
    };

    self_tests.connection.catch_signals();
    let verdicts = self_tests.run_all(candidates);
    self_tests.connection.ignore_signals();

    // If the cleanup fails, the remaining jobs and files are eventually deleted like any others.
    let _ = self_tests.clean_up();
    verdicts
}

impl SelfTests<'_> {
    fn run_all(
        &mut self,
        candidates: &[&NodeRecord],
    ) -> Result<BTreeMap<NodeId, Verdict>, ClientError> {
        let clock = self.connection.clock();
        let end = clock.now() + TOTAL_TIMEOUT;
        let mut verdicts = BTreeMap::new();
        let mut waiting = candidates.iter().copied();
        let mut running = Vec::new();

        while verdicts.len() < candidates.len() {
            for candidate in waiting.by_ref().take(RUNNING_MAX - running.len()) {
                let why = if clock.now() >= end {
                    format!("the limit of {} s was reached", TOTAL_TIMEOUT.as_secs())
                } else {
                    match self.submit(candidate) {
                        Ok(submitted) => {
                            running.push(submitted);
                            continue;
                        }
                        Err(ClientError::Refused { detail, .. }) => detail,
                        Err(error) => return Err(error),
                    }
                };
                verdicts.insert(candidate.node, Verdict::NotTried(why));
            }

            thread::sleep(POLL_INTERVAL);
            for self_test in std::mem::take(&mut running) {
                match self.verdict_of(&self_test)? {
                    Some(verdict) => drop(verdicts.insert(self_test.candidate.node, verdict)),
                    None => running.push(self_test),
                }
            }
        }
        Ok(verdicts)
    }

    fn submit<'a>(&mut self, candidate: &'a NodeRecord) -> Result<Running<'a>, ClientError> {
        let mut spec = job::self_test(&candidate.full_name());
        spec.project.is_copy = candidate.offer.copies_workspaces;
        let draft = JobDraft {
            job: self.connection.new_job_id(None)?,
            spec,
            program: Vec::new(),
            inputs: vec![self.input],
        };

        // An interrupted request may still create the job.
        self.jobs.push(draft.job);
        self.connection.submit(&draft)?;
        Ok(Running {
            candidate,
            job: draft.job,
            deadline: self.connection.clock().now() + SELF_TEST_TIMEOUT,
        })
    }

    /// Returns the verdict of a self-test, or `None` if its job is still running and has not timed
    /// out.
    fn verdict_of(&mut self, self_test: &Running<'_>) -> Result<Option<Verdict>, ClientError> {
        let is_late = self.connection.clock().now() >= self_test.deadline;
        let job = self.connection.job_by_id(self_test.job)?;
        if job.state == JobState::Finished {
            return Ok(Some(match self.compare(&job) {
                Ok(None) => Verdict::Passed,
                Ok(Some(difference)) => Verdict::Failed(difference),
                Err(failure) => {
                    self.connection.check_signals()?;
                    Verdict::Failed(format!("cannot fetch its results: {}", failure.message))
                }
            }));
        }
        if job.state.is_terminal() {
            return Ok(Some(Verdict::Failed(self.failure_text(&job)?)));
        }
        if !is_late {
            return Ok(None);
        }

        let mut why = format!("it has not ended after {} s", SELF_TEST_TIMEOUT.as_secs());
        if let Some(reason) = self.connection.wait_reason(&job)? {
            why = format!("{why}: {}", reason.text);
        }
        self.connection.cancel(job.job, None)?;
        Ok(Some(Verdict::Failed(why)))
    }

    fn failure_text(&mut self, job: &JobRecord) -> Result<String, ClientError> {
        let chunks = self.connection.chunks(job.job)?;
        let Some(chunk) = chunks.first().filter(|chunk| chunk.result.is_some()) else {
            return Ok(format!("it was {}", job.state));
        };

        let mut parts = vec![client::explain::failures::cause_text(chunk)];
        parts.extend(self.connection.last_lines(chunk, OutputStream::Error, 1));
        Ok(parts.join(": "))
    }

    /// Fetches the results, and describes the first one that is missing or wrong.
    fn compare(&mut self, job: &JobRecord) -> Result<Option<String>, Failure> {
        let selector: ResultSelector = job.number.to_string().parse().expect("it is a number");
        let mut pages = result_pages(job, &selector, PartialOutputChoice::Nothing)?;
        let results = pages.next(self.connection)?.unwrap_or_default();

        let expected = [
            (
                SELF_TEST_INPUT,
                "changed input",
                format!("{} changed\n", self.line),
            ),
            (
                SELF_TEST_CREATED,
                "created file",
                format!("{}\n", self.line),
            ),
        ];
        for (path, what, content) in expected {
            let Some(result) = results.iter().find(|it| it.path == *Path::new(path)) else {
                return Ok(Some(format!("the {what} is missing from its results")));
            };

            let mut found = Vec::new();
            if result.entry.kind == EntryKind::File && result.entry.length == content.len() as u64 {
                let mut list = self.connection.result_list([result]);
                self.connection.read_result(&mut list, result, &mut found)?;
            }
            if found != content.as_bytes() {
                return Ok(Some(format!("the {what} has the wrong content")));
            }
        }
        Ok(None)
    }

    fn clean_up(&mut self) -> Result<(), ClientError> {
        let deadline = self.connection.clock().now() + CLEANUP_TIMEOUT;
        loop {
            for job in std::mem::take(&mut self.jobs) {
                match self.connection.job_by_id(job) {
                    Ok(record) if record.state.is_terminal() => self.connection.forget_job(job)?,
                    Ok(_) => {
                        self.connection.cancel(job, None)?;
                        self.jobs.push(job);
                    }
                    // The job's submission was refused.
                    Err(ClientError::Refused {
                        code: ErrorCode::UnknownJob | ErrorCode::NotFound,
                        ..
                    }) => {}
                    Err(error) => return Err(error),
                }
            }

            if self.jobs.is_empty() || self.connection.clock().now() >= deadline {
                return self.connection.delete_file(self.input).map(drop);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
