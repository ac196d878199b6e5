//! The chunks of an executor: submits as many as Python requests, and determines why one has ended.
//!
//! Each chunk is one process, and is never restarted. If its worker is lost, the chunk is canceled,
//! and Python requests another one if it still has calls. A single thread handles all communication
//! with the masters.

mod workspace;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;

use client::escape::printable;
use client::report::{Failure, Notes};
use client::{ChunkStream, ClientError, Connection, OutputCursor, Streams};
use node::channel::{Receiver, RecvTimeoutError};
use serde_json::json;
use submit::workspace::live::{Notice, ServedRun, WorkerOwner};
use submit::workspace::{Wait, computer_id};
use wire::query::FindWanted;
use wire::record::ChunkRecord;
use wire::stream::StreamPurpose;
use wire::{
    ArraySpec, Cause, ChunkRange, ChunkState, Duration, ErrorCode, Instant, JobId, NodeId,
    OutputStream,
};

use crate::frame::{self, Definition, Demand};
use crate::process::{self, Outgoing};
use crate::{ProcessId, Shared, StartServingFiles, system_failure};
use workspace::{ExecutorWorkspace, WorkspaceSource, notice_text};

const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// How often, and for how long, a chunk's record is polled after its stream has ended.
const ENDING_INTERVAL: Duration = Duration::from_millis(50);
const ENDING_TIME_MAX: Duration = Duration::from_secs(20);
/// A process that has run for this long yields its resources to other accounts.
const YIELD_AGE: Duration = Duration::from_secs(60);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) enum JobEvent {
    Start(Box<Definition>),
    Want(Demand),
    Stop(ProcessId),
    /// The stream of a process for its calls, and the one for its files if they are live.
    Opened(ProcessId, ChunkStream, Option<ChunkStream>),
    /// The stream of a process has ended, or could not be opened. The flag is true if the process
    /// exited cleanly.
    Closed(ProcessId, bool),
    /// Python has exited, or a thread has failed.
    End(Result<(), Failure>),
}

pub(crate) struct Jobs {
    connection: Connection,
    shared: Arc<Shared>,
    streams: Streams,
    start_serving_files: StartServingFiles,
    source: Option<WorkspaceSource>,
    /// The most recent demand from Python, or `None` once it has been met.
    demand: Option<Demand>,
    /// A job whose submission has not been acknowledged.
    unconfirmed: Option<(client::JobDraft, Arc<ExecutorWorkspace>, BTreeSet<String>)>,
    chunks: BTreeMap<ProcessId, Chunk>,
    last_process: ProcessId,
    /// The chunks that still have to be canceled.
    unwanted: Vec<(JobId, ChunkRange)>,
    has_warned_of_outage: bool,
    warnings: BTreeSet<String>,
}

struct Chunk {
    job: Arc<SubmittedJob>,
    index: u32,
    state: ProcessState,
    /// Dropped before its calls are repeated, so that a lost process can write nothing more.
    files: Option<ServedRun>,
}

struct SubmittedJob {
    id: JobId,
    number: u64,
    workspace: Arc<ExecutorWorkspace>,
    /// The blobs among the job's inputs.
    blobs: BTreeSet<String>,
}

#[derive(Clone, Copy)]
enum ProcessState {
    Waiting,
    Running {
        worker: NodeId,
        attempt: u32,
        since: Instant,
        is_leaving: bool,
    },
    /// The process's stream ended without a clean exit.
    Ending {
        attempt: u32,
        since: Instant,
    },
}

impl Chunk {
    fn range(&self) -> (JobId, ChunkRange) {
        (self.job.id, ChunkRange::one(self.index))
    }

    fn name(&self) -> String {
        format!("{}.{}", self.job.number, self.index + 1)
    }
}

impl Jobs {
    pub(crate) fn new(
        connection: Connection,
        shared: Arc<Shared>,
        start_serving_files: StartServingFiles,
    ) -> Self {
        let streams = Streams::new(connection.cluster());
        Self {
            connection,
            shared,
            streams,
            start_serving_files,
            source: None,
            demand: None,
            unconfirmed: None,
            chunks: BTreeMap::new(),
            last_process: 0,
            unwanted: Vec::new(),
            has_warned_of_outage: false,
            warnings: BTreeSet::new(),
        }
    }

    /// Runs until Python exits or an error occurs, and then cancels the remaining chunks.
    pub(crate) fn run(mut self, events: &Receiver<JobEvent>) -> Result<(), Failure> {
        let outcome = self.serve(events);

        self.unwanted.extend(self.chunks.values().map(Chunk::range));
        let unconfirmed = self.unconfirmed.iter();
        self.unwanted
            .extend(unconfirmed.map(|(draft, ..)| (draft.job, ChunkRange::new(0, u32::MAX))));
        self.connection.timeout = CANCEL_TIMEOUT;
        // Ignore errors: processes also exit when their streams end.
        let _ = self.cancel_unwanted();
        self.streams.close();
        outcome
    }

    fn serve(&mut self, events: &Receiver<JobEvent>) -> Result<(), Failure> {
        let clock = self.connection.clock();
        let parent = std::os::unix::process::parent_id();
        let mut tick_at = clock.now() + TICK_INTERVAL;

        // A process that the program has forked may keep its socket open.
        while std::os::unix::process::parent_id() == parent {
            let is_ending = |chunk: &Chunk| matches!(chunk.state, ProcessState::Ending { .. });
            let timeout = if self.chunks.values().any(is_ending) {
                ENDING_INTERVAL
            } else {
                tick_at.since(clock.now())
            };

            let first = events.recv_timeout(timeout);
            assert!(!matches!(first, Err(RecvTimeoutError::Disconnected)));
            for event in first.into_iter().chain(events.try_iter()) {
                if let JobEvent::End(outcome) = event {
                    return outcome;
                }
                self.on_event(event)?;
            }

            let is_tick = clock.now() >= tick_at;
            if is_tick {
                tick_at = clock.now() + TICK_INTERVAL;
            }
            match self.advance(is_tick) {
                Ok(()) => self.has_warned_of_outage &= self.connection.is_waiting(),
                Err(failure) => self.survive(failure)?,
            }
        }
        Ok(())
    }

    /// Continues after an outage of the cluster. The failed operation is retried.
    fn survive(&mut self, failure: Failure) -> Result<(), Failure> {
        if !failure.is_outage() {
            return Err(failure);
        }

        if !std::mem::replace(&mut self.has_warned_of_outage, true) {
            let message = &failure.message;
            self.shared
                .program
                .warn(&format!("{message}. Trying again"));
        }
        Ok(())
    }

    fn on_event(&mut self, event: JobEvent) -> Result<(), Failure> {
        match event {
            JobEvent::Start(definition) => self.source = Some(WorkspaceSource::new(*definition)?),
            JobEvent::Want(demand) => self.demand = Some(demand),
            JobEvent::Stop(process) => self
                .unwanted
                .extend(self.chunks.get(&process).map(Chunk::range)),
            JobEvent::Opened(process, calls, files) => self.attach(process, calls, files)?,
            JobEvent::Closed(process, true) => self.remove(process, "left", ""),
            JobEvent::Closed(process, false) => {
                let since = self.connection.clock().now();
                if let Some(chunk) = self.chunks.get_mut(&process) {
                    let attempt = match chunk.state {
                        ProcessState::Running { attempt, .. } => attempt,
                        ProcessState::Waiting | ProcessState::Ending { .. } => 0,
                    };
                    chunk.state = ProcessState::Ending { attempt, since };
                }
            }
            JobEvent::End(_) => unreachable!("the loop ends instead"),
        }
        Ok(())
    }

    /// Performs all pending work that needs the masters.
    fn advance(&mut self, is_tick: bool) -> Result<(), Failure> {
        if let Some(source) = self
            .source
            .as_mut()
            .filter(|source| !source.has_workspace())
        {
            source.current(&mut self.connection, &self.shared)?;
            self.shared.program.send(frame::STARTED, 0, b"");
        }

        self.check_endings()?;
        self.meet_demand()?;
        self.cancel_unwanted()?;
        if is_tick && !self.chunks.is_empty() {
            self.report_troubles();
            self.yield_resources()?;
        }
        Ok(())
    }

    fn meet_demand(&mut self) -> Result<(), Failure> {
        self.submit()?;
        let Some(demand) = &self.demand else {
            return Ok(());
        };

        let missing = demand.count.saturating_sub(self.chunks.len());
        if missing > 0 {
            let source = self
                .source
                .as_mut()
                .expect("Python starts with the definition");
            let (mut draft, workspace, blobs) =
                source.draft(&mut self.connection, &self.shared, demand)?;
            draft.spec.array = ArraySpec::parse(&format!("1-{missing}")).expect("it is a range");
            self.unconfirmed = Some((draft, workspace, blobs));
        }

        let surplus = self.chunks.len().saturating_sub(demand.count);
        let newest_first = self.chunks.iter().rev();
        let waiting =
            newest_first.filter(|(_, chunk)| matches!(chunk.state, ProcessState::Waiting));
        let waiting: Vec<ProcessId> = waiting.map(|(process, _)| *process).take(surplus).collect();
        for process in waiting {
            self.unwanted
                .extend(self.chunks.remove(&process).as_ref().map(Chunk::range));
        }

        self.demand = None;
        self.submit()
    }

    fn submit(&mut self) -> Result<(), Failure> {
        let Some((draft, ..)) = &self.unconfirmed else {
            return Ok(());
        };
        let submitted = self.connection.submit(draft)?;
        let (draft, workspace, blobs) = self.unconfirmed.take().expect("checked above");

        let job = Arc::new(SubmittedJob {
            id: submitted.job,
            number: submitted.number,
            workspace,
            blobs,
        });
        for index in 0..draft.chunk_count()? {
            self.last_process += 1;
            let chunk = Chunk {
                job: job.clone(),
                index,
                state: ProcessState::Waiting,
                files: None,
            };
            self.chunks.insert(self.last_process, chunk);
            self.open_streams(self.last_process, &job, index)?;
        }

        if job.workspace.has_snapshot() {
            (self.start_serving_files)(self.connection.cluster());
        }
        Ok(())
    }

    fn open_streams(
        &self,
        process: ProcessId,
        job: &SubmittedJob,
        index: u32,
    ) -> Result<(), Failure> {
        let streams = self.streams.clone();
        let shared = self.shared.clone();
        let id = job.id;
        let is_live = job.workspace.live.is_some();

        let open = move || {
            let event = open_streams(&streams, process, id, index, is_live);
            shared.notify(event.unwrap_or_else(|error| JobEvent::End(Err(error.into()))));
        };
        thread::Builder::new().spawn(open).map_err(system_failure)?;
        Ok(())
    }

    fn attach(
        &mut self,
        process: ProcessId,
        stream: ChunkStream,
        files: Option<ChunkStream>,
    ) -> Result<(), Failure> {
        let Some(job) = self.chunks.get(&process).map(|chunk| chunk.job.clone()) else {
            return Ok(());
        };
        match self.check_worker(&job, stream.worker) {
            Ok(true) => {}
            Ok(false) => return self.on_event(JobEvent::Closed(process, false)),
            Err(failure) => {
                self.survive(failure)?;
                return self.on_event(JobEvent::Closed(process, false));
            }
        }

        let chunk = self.chunks.get_mut(&process).expect("found above");
        if let Some((live, files)) = job.workspace.live.as_ref().zip(files) {
            chunk.files = Some(live.serve(files.socket).map_err(system_failure)?);
        }
        chunk.state = ProcessState::Running {
            worker: stream.worker,
            attempt: stream.attempt,
            since: self.connection.clock().now(),
            is_leaving: false,
        };
        process::start_writer(&self.shared, process, &stream.socket, job.blobs.clone())
            .map_err(system_failure)?;
        let about = json!({ "id": job.id.to_string(), "number": job.number, "chunk": self.chunks[&process].name() });
        self.shared
            .program
            .send(frame::ATTACHED, process, about.to_string().as_bytes());
        let shared = self.shared.clone();
        let read = move || {
            let has_left = process::read_stream(&shared, process, stream.socket);
            shared.notify(JobEvent::Closed(process, has_left));
        };
        thread::Builder::new().spawn(read).map_err(system_failure)?;
        Ok(())
    }

    /// Fails if the worker belongs to another account, because its results are pickles, which can
    /// run arbitrary code here. Returns false if the worker has left the cluster.
    fn check_worker(&mut self, job: &SubmittedJob, worker: NodeId) -> Result<bool, Failure> {
        let (worker, account) = match WorkerOwner::of(&mut self.connection, worker)? {
            WorkerOwner::Trusted => return Ok(true),
            WorkerOwner::Unknown => return Ok(false),
            WorkerOwner::Other { worker, account } => (worker, account),
        };

        let message = format!(
            "job {} runs on {worker}, a worker of {account}. Its results are not unpickled, because \
             that could run any code here",
            job.number
        );
        let hint = "Leave out project=, or select your own workers with node=";
        Err(Failure::new(ErrorCode::NotAllowed, message).hint(hint))
    }

    /// Reports to Python why the streams of processes have ended, once the chunk records show the
    /// cause.
    fn check_endings(&mut self) -> Result<(), Failure> {
        let ending = self
            .chunks
            .iter()
            .filter_map(|(process, chunk)| match chunk.state {
                ProcessState::Ending { attempt, since } => Some((*process, attempt, since)),
                ProcessState::Waiting | ProcessState::Running { .. } => None,
            });

        for (process, attempt, since) in ending.collect::<Vec<_>>() {
            let chunk = &self.chunks[&process];
            let job = chunk.job.clone();
            let record = self.connection.chunk_at(job.id, chunk.index)?;
            let is_late = self.connection.clock().now().since(since) > ENDING_TIME_MAX;

            if record.state.is_terminal() || record.state == ChunkState::Stopping {
                let cause = cause_of(&record);
                job.workspace.spoil_if(cause == "input_missing");
                let line = self.last_error_line(job.id, record)?;
                self.remove(process, cause, &line);
            } else if record.attempt > attempt || is_late {
                self.unwanted.push(chunk.range());
                let is_preempted = record.stops > 0
                    && self
                        .connection
                        .job_by_id(job.id)?
                        .requirements
                        .is_preemptible;
                self.remove(process, if is_preempted { "preempted" } else { "lost" }, "");
            }
        }
        Ok(())
    }

    fn last_error_line(&mut self, job: JobId, record: ChunkRecord) -> Result<String, Failure> {
        let mut cursor = OutputCursor::new(job, record.chunk, OutputStream::Error, 0).tail(2_000);
        let mut text = Vec::new();
        self.connection
            .read_stored_output(&mut cursor, record, &mut text)?;

        let mut lines = text.trim_ascii_end().rsplit(|byte| *byte == b'\n');
        Ok(printable(lines.next().unwrap_or_default()))
    }

    fn remove(&mut self, process: ProcessId, cause: &str, line: &str) {
        let Some(mut chunk) = self.chunks.remove(&process) else {
            return;
        };
        self.shared.queues.lock().remove(&process);
        chunk.files = None;

        let about = json!({ "chunk": chunk.name(), "cause": cause, "line": line });
        self.shared
            .program
            .send(frame::GONE, process, about.to_string().as_bytes());
    }

    fn cancel_unwanted(&mut self) -> Result<(), ClientError> {
        if !self.unwanted.is_empty() {
            self.connection.cancel_each(&self.unwanted)?;
            self.unwanted.clear();
        }
        Ok(())
    }

    /// Warns about chunks that are waiting for the user to act.
    fn report_troubles(&mut self) {
        let mut lines = Vec::new();
        if self
            .chunks
            .values()
            .any(|chunk| chunk.job.workspace.has_snapshot())
        {
            (self.start_serving_files)(self.connection.cluster());
        }
        for Wait { number, cause, .. } in Wait::load_all(computer_id(self.connection.cluster())) {
            if !self.chunks.values().any(|chunk| chunk.job.number == number) {
                continue;
            }
            lines.push(notice_text(&Notice::Wait(cause)));
        }

        for line in lines {
            if self.warnings.insert(line.clone()) {
                self.shared.program.warn(&line);
            }
        }
    }

    /// Lets old processes exit after their current call, if other accounts are waiting for their
    /// resources.
    fn yield_resources(&mut self) -> Result<(), Failure> {
        let now = self.connection.clock().now();
        let mut old = Vec::new();
        for (process, chunk) in &self.chunks {
            if let ProcessState::Running {
                worker,
                since,
                is_leaving: false,
                ..
            } = chunk.state
                && now.since(since) >= YIELD_AGE
            {
                old.push((*process, worker));
            }
        }
        if old.is_empty() {
            return Ok(());
        }

        let workers = old.iter().map(|(_, worker)| *worker).collect();
        for wanted in self.connection.ask(&FindWanted { workers })?.workers {
            let Some(position) = old.iter().position(|(_, worker)| *worker == wanted) else {
                continue;
            };
            let (process, _) = old.remove(position);
            self.shared.enqueue(process, Outgoing::Leave);
            if let Some(Chunk {
                state: ProcessState::Running { is_leaving, .. },
                ..
            }) = self.chunks.get_mut(&process)
            {
                *is_leaving = true;
            }
        }
        Ok(())
    }
}

/// Opens the streams of a process, once its chunk runs.
fn open_streams(
    streams: &Streams,
    process: ProcessId,
    job: JobId,
    index: u32,
    is_live: bool,
) -> Result<JobEvent, ClientError> {
    let Some(calls) = streams.open_when_running(job, index, &StreamPurpose::Stdin)? else {
        return Ok(JobEvent::Closed(process, false));
    };
    if !is_live {
        return Ok(JobEvent::Opened(process, calls, None));
    }

    // Only the worker of the first stream is checked.
    let files = streams.open_when_running(job, index, &StreamPurpose::Files)?;
    let files = files.filter(|it| (it.worker, it.run) == (calls.worker, calls.run));
    Ok(match files {
        Some(files) => JobEvent::Opened(process, calls, Some(files)),
        None => JobEvent::Closed(process, false),
    })
}

/// Returns the cause to report in the `GONE` frame for a chunk that has ended.
fn cause_of(record: &ChunkRecord) -> &'static str {
    match (record.state, record.result.map(|result| result.cause)) {
        (ChunkState::Canceled | ChunkState::Aborted | ChunkState::Stopping, _) => "canceled",
        (_, Some(Cause::Oom)) => "oom",
        (_, Some(Cause::InputMissing)) => "input_missing",
        (_, Some(Cause::Exit | Cause::Signal | Cause::Timeout | Cause::Policy)) => "failed",
        _ => "lost",
    }
}
