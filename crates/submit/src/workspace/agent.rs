//! The process that serves file requests for one user and cluster, as long as jobs from this
//! computer are unfinished or environments are being uploaded.
//!
//! It listens on an abstract socket, whose name the kernel frees when the process exits. The name
//! therefore serves both as a lock and as the way to wake the process.
//!
//! Login nodes that share a home each run their own process. It leaves a job to the node that has
//! submitted it while that node responds. If both upload a file, workers use the first upload.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::thread;
use std::time::Duration;

use client::report::Failure;
use client::{ClientError, Cluster, Connection};
use node::channel::{self, Receiver, RecvTimeoutError};
use node::directory::host_name;
use rustix::net::{RecvFlags, recv};
use wire::query::ListAsking;
use wire::workspace::{AskingJobs, WorkspaceUpdate};
use wire::{ErrorCode, Hash, Instant, JobId};

use super::background::Uploader;
use super::places::records_directory;
use super::records::{self, Decisions, Wait, WaitCause, computer_id};
use super::served_job::{Served, ServedJob};

/// Pause between two queries. The leader answers only when a job requests a file, or after almost a
/// second.
const PAUSE: Duration = Duration::from_millis(10);
/// Interval at which the masters are queried while there are no jobs, or after an error.
/// `wake` ends it early.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a file request that is waiting for the user's consent is checked again.
const WAIT_INTERVAL: Duration = Duration::from_millis(200);
/// How long the process stays alive without jobs, since the next command would start it again.
const LINGER: Duration = Duration::from_secs(5);
/// How long the process stays alive while the cluster is unreachable. By then its jobs have failed.
const OUTAGE_MAX: Duration = Duration::from_secs(3 * 86_400);
const UPLOAD_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A job's layers are dropped from memory if it has requested no files for this long.
const JOB_IDLE_MAX: Duration = Duration::from_secs(600);

fn address_of(computer: Hash) -> io::Result<SocketAddr> {
    let id = content::hash_bytes(&[&computer.0, host_name().as_bytes()].concat());
    SocketAddr::from_abstract_name(format!("ziggurat-uploads-{id}"))
}

/// Wakes the process. Returns false if it has to be started. With `has_news`, it stays alive
/// for a new job.
pub fn wake(cluster: &Cluster, has_news: bool) -> bool {
    let sent = UnixDatagram::unbound().and_then(|socket| {
        socket.set_nonblocking(true)?;
        socket.send_to_addr(&[has_news.into()], &address_of(computer_id(cluster))?)
    });
    sent.map_or_else(|error| error.kind() == ErrorKind::WouldBlock, |_| true)
}

struct Agent {
    connection: Connection,
    computer: Hash,
    /// The jobs that have requested files, each with the time of its last request.
    jobs: BTreeMap<JobId, (ServedJob, Instant)>,
    waits: Option<Vec<Wait>>,
    /// The jobs that have waited for the user, and may have `Decisions`.
    prompted: BTreeSet<JobId>,
    /// The job that was served last.
    served: Option<JobId>,
    /// The time of the last new job or upload.
    active_at: Instant,
}

/// Serves file requests until no job from this computer is unfinished. Returns immediately if
/// another process is already serving them.
pub fn serve(connection: Connection) -> Result<(), Failure> {
    let mut agent = Agent::new(connection);
    let mut uploader = Uploader::new(agent.computer);
    while let Ok(socket) = address_of(agent.computer).and_then(|it| UnixDatagram::bind_addr(&it)) {
        let has_cluster = agent.serve(&socket, &mut uploader);
        drop(socket);

        if !has_cluster {
            break;
        }

        // A job may have been submitted just before the socket was closed.
        if agent.list()?.count == 0 && !uploader.has_records() {
            agent.prune();
            break;
        }
    }
    Ok(())
}

impl Agent {
    fn new(connection: Connection) -> Self {
        Self {
            computer: computer_id(connection.cluster()),
            jobs: BTreeMap::new(),
            waits: None,
            prompted: BTreeSet::new(),
            served: None,
            active_at: connection.clock().now(),
            connection,
        }
    }

    /// Opens a connection that also knows the masters which later commands have recorded, if there
    /// are any.
    fn reconnect(&self) -> Option<Connection> {
        let mut cluster = self.connection.cluster().clone();
        let recorded = Cluster::load(&cluster.dir).ok()?.masters;
        if recorded.iter().all(|it| cluster.masters.contains(it)) {
            return None;
        }

        cluster.masters = recorded;
        Connection::open(cluster).ok()
    }

    /// Returns true if the masters refuse the key. A network that fails during a handshake looks
    /// like a refusal, so a new connection has to confirm it.
    fn is_key_refused(&self) -> bool {
        if !self.connection.is_key_refused() {
            return false;
        }
        let Ok(connection) = Connection::open(self.connection.cluster().clone()) else {
            return false;
        };

        let mut other = Self::new(connection);
        other.list().is_err() && other.connection.is_key_refused()
    }

    fn list(&mut self) -> Result<AskingJobs, ClientError> {
        let served = self
            .served
            .and_then(|id| Some((id, self.jobs.get(&id)?.0.known_uploads())));
        self.connection.watch_file_requests(&ListAsking {
            computer: self.computer,
            is_uploading: false,
            served,
        })
    }

    /// Deletes the records that are no longer needed. No job may be unfinished.
    fn prune(&self) {
        for job in &self.prompted {
            Decisions::remove(*job);
        }
        if let Some(directory) = records_directory() {
            records::prune(&directory, self.computer, self.connection.clock().wall());
        }
    }

    fn since(&self, time: Instant) -> Duration {
        let passed = self.connection.clock().now().since(time);
        Duration::from_millis(passed.as_millis() as u64)
    }

    /// Runs the serving loop. Returns false if it stopped because the cluster is unreachable.
    fn serve(&mut self, socket: &UnixDatagram, uploader: &mut Uploader) -> bool {
        let mut clock = self.connection.clock();
        let mut seen_at = clock.now();
        let mut has_jobs = true;

        while self.connection.cluster().dir.exists() {
            let listed = self.list();
            let has_failed = listed.is_err();
            let is_uploading = uploader.poll(self.connection.cluster());
            let mut has_served = false;
            match listed {
                Ok(jobs) => {
                    seen_at = clock.now();
                    has_jobs = jobs.count > 0;
                    has_served = self.serve_all(jobs);
                }
                // A job may have been submitted while the request was timing out.
                Err(_) if !has_jobs && receive_news(socket, PAUSE) => has_jobs = true,
                Err(_) if !has_jobs && !is_uploading || self.is_key_refused() => return false,
                Err(_) if self.since(seen_at) > OUTAGE_MAX => return false,
                Err(_) => {
                    if let Some(connection) = self.reconnect() {
                        *self = Self::new(connection);
                        clock = self.connection.clock();
                        seen_at = clock.now();
                    }
                }
            }

            if has_served {
                uploader.pause();
                continue;
            }
            if !has_jobs && !is_uploading && self.since(self.active_at) > LINGER {
                return true;
            }

            let pause = if !has_jobs || has_failed {
                IDLE_INTERVAL
            } else if self.waits.iter().any(|waits| !waits.is_empty()) {
                WAIT_INTERVAL
            } else {
                PAUSE
            };
            if receive_news(socket, pause) {
                self.active_at = clock.now();
                has_jobs = true;
            }
        }
        false
    }

    /// Returns true if there were file requests, and all of them are served.
    fn serve_all(&mut self, jobs: AskingJobs) -> bool {
        let has_jobs = jobs.count > 0;
        let mut update = self.served.zip(jobs.update);

        let now = self.connection.clock().now();
        let idle_max = wire::Duration::from_secs(JOB_IDLE_MAX.as_secs());
        self.jobs
            .retain(|_, (_, asked_at)| has_jobs && now.since(*asked_at) < idle_max);

        let mut waits = Vec::new();
        let mut has_served = !jobs.asking.is_empty();
        for job in jobs.asking {
            let update = update
                .take_if(|(served, _)| *served == job)
                .map(|(_, update)| update);
            let outcome = self.serve_job(job, update);
            has_served &= outcome.as_ref().is_ok_and(|served| served.is_complete);
            let own = outcome
                .map(|served| served.waits)
                .unwrap_or_else(|failure| {
                    self.jobs.remove(&job);
                    // A command that waits for the job reports this outage itself.
                    if failure.has_code(ErrorCode::NoLeader) {
                        return Vec::new();
                    }

                    let number = self.connection.job_by_id(job).map_or(0, |it| it.number);
                    vec![Wait {
                        job: job.to_string(),
                        number,
                        cause: WaitCause::Failure(failure.message),
                    }]
                });
            if own.is_empty() {
                self.active_at = self.connection.clock().now();
            } else {
                self.prompted.insert(job);
            }
            waits.extend(own);
        }

        if self.waits.as_ref() != Some(&waits) && Wait::save_all(self.computer, &waits).is_ok() {
            self.waits = Some(waits);
        }
        has_served
    }

    fn serve_job(&mut self, id: JobId, update: Option<WorkspaceUpdate>) -> Result<Served, Failure> {
        let now = self.connection.clock().now();
        let job = match self.jobs.remove(&id) {
            Some((job, _)) => Some(job),
            None => ServedJob::load(&mut self.connection, id)?,
        };
        let Some(mut job) = job else {
            return Ok(Served::default());
        };

        let cluster = self.connection.cluster().clone();
        let computer = self.computer;
        let served = thread::scope(|scope| {
            let (_until_done, done) = channel::unbounded();
            scope.spawn(move || report_upload(&cluster, computer, &done));
            job.serve(&mut self.connection, update)
        })?;

        self.jobs.insert(id, (job, now));
        self.served = Some(id);
        Ok(served)
    }
}

/// Waits up to `timeout` for a call of `wake`. Returns true if any call so far has news.
fn receive_news(socket: &UnixDatagram, timeout: Duration) -> bool {
    let _ = socket.set_read_timeout(Some(timeout));

    let mut has_news = false;
    let mut message = [0];
    let mut flags = RecvFlags::empty();
    while recv(socket, &mut message, flags).is_ok() {
        has_news |= message != [0];
        flags = RecvFlags::DONTWAIT;
    }
    has_news
}

/// Reports to the masters that an upload is in progress, until `done` is closed.
fn report_upload(cluster: &Cluster, computer: Hash, done: &Receiver<()>) {
    let mut connection = None;
    while done.recv_timeout(UPLOAD_REPORT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        connection = connection.or_else(|| Connection::open(cluster.clone()).ok());
        if let Some(connection) = &mut connection {
            // If this fails, the runs are returned, and start again once the upload is complete.
            let _ = connection.ask(&ListAsking {
                computer,
                is_uploading: true,
                served: None,
            });
        }
    }
}
