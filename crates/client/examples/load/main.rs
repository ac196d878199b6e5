//! Load for `cargo xtask nemesis`: clients that send requests without pause, and record the answers.
//!
//! `load CLUSTER JOURNAL` prints the history, one `HistoryLine` for each event. Each line of standard input describes a
//! fault, and is repeated in the history with its time, so that all times are from the same clock. At the end of
//! standard input, the program waits until all jobs have ended, and prints their results. Besides many small jobs,
//! there are always two with thousands of chunks, and each of these chunks adds a line to JOURNAL.

mod guests;
mod payments;

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io::{BufRead, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{ClientError, Cluster, Connection, JobDraft, Position};
use node::Clock;
use payments::Accounts;
use wire::job::Input;
use wire::{ArraySpec, ChunkState, Duration, FileAddress, FileId, Instant, JobId, NodeId};

/// Number of clients that submit small jobs. Nine more cancel jobs, query jobs, wait for jobs, use files, record work,
/// pay for work, invite guests, and run long jobs (two clients).
const SUBMITTERS: u64 = 4;
const CLIENTS: u64 = SUBMITTERS + 9;
/// Pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(15);
/// Number of recent jobs from which the other clients choose one.
const RECENT_JOBS_MAX: usize = 64;
/// Time after the last fault within which all jobs must end.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum number of chunks of a small job.
const CHUNKS_MAX: u64 = 3;
const LONG_CHUNKS: u32 = 5_000;
/// Half of the maximum file size.
const FILE_SIZE: u64 = 4 << 20;
/// Maximum number of stored files: the disks are small.
const FILES_MAX: usize = 400;
/// Pause between two files.
const FILE_PAUSE: Duration = Duration::from_millis(200);
/// The program of a job that reads a file. It fails if the checksum differs from its argument.
const READING_PROGRAM: &str = "[ \"$(cksum <\"$ZG_INPUT_DIR/in\")\" = \"$0\" ]";
/// The program of a long job. It writes the time and its identity to the journal, and takes 20 ms.
const LONG_PROGRAM: &str = "read at rest </proc/uptime
    echo \"$at $ZG_JOB_ID $ZG_CHUNK $ZG_ATTEMPT $ZG_NODE_ID\" >>\"$0\"
    exec sleep 0.02";

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let [dir, journal] = &arguments[..] else {
        eprintln!("usage: load CLUSTER JOURNAL <HARM >HISTORY");
        return ExitCode::from(2);
    };
    match load(Path::new(dir), journal) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn load(dir: &Path, journal: &OsStr) -> Result<(), ClientError> {
    let cluster = Cluster::load(dir)?;
    let program = vec![
        b"/bin/sh".to_vec(),
        b"-c".to_vec(),
        LONG_PROGRAM.into(),
        journal.as_bytes().to_vec(),
    ];
    let shared = Shared {
        clock: Clock::new(),
        is_over: AtomicBool::new(false),
        recent: Mutex::default(),
        files: Mutex::default(),
        accounts: Accounts::open(&cluster)?,
        program,
    };
    for node in Connection::open(cluster.clone())?.nodes()? {
        print_line(&HistoryLine::Node {
            node: node.node,
            name: &node.name,
        });
    }
    std::thread::scope(|scope| {
        let clients = (0..CLIENTS).map(|number| {
            let (cluster, shared) = (&cluster, &shared);
            scope.spawn(move || Client::open(cluster, shared, number).map(Client::work))
        });
        let clients: Vec<_> = clients.collect();
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            print_line(&HistoryLine::Harm {
                at: shared.clock.now(),
                what: &line,
            });
        }
        shared.is_over.store(true, Ordering::SeqCst);
        clients
            .into_iter()
            .try_for_each(|client| client.join().expect("a client panicked"))
    })?;
    print_end(&cluster, &shared)
}

/// The state shared by all clients.
struct Shared {
    clock: Clock,
    is_over: AtomicBool,
    /// The jobs that were acknowledged last.
    recent: Mutex<VecDeque<JobId>>,
    /// The stored files, each with the seed from which its content is generated.
    files: Mutex<Vec<(FileId, u64)>>,
    accounts: Accounts,
    /// The program and arguments of a long job.
    program: Vec<Vec<u8>>,
}

/// One line of the history. Times are microseconds of the machine's monotonic clock.
enum HistoryLine<'a> {
    /// `node NODE NAME`: the UUID of a process.
    Node { node: NodeId, name: &'a str },
    /// `harm AT WHAT`: a fault.
    Harm { at: Instant, what: &'a str },
    /// `VERB BEGUN ENDED TERM INDEX JOB WHAT`: an answer, the time of its first request, and its position in the log.
    Answer {
        verb: &'a str,
        begun: Instant,
        ended: Instant,
        position: Position,
        job: JobId,
        what: &'a str,
    },
    /// `failed BEGUN ENDED VERB JOB CODE WHY`: a request that may or may not have been executed.
    Failed {
        verb: &'a str,
        begun: Instant,
        ended: Instant,
        job: JobId,
        why: &'a ClientError,
    },
    /// `put BEGUN ENDED FILE`: a stored file.
    Put {
        begun: Instant,
        ended: Instant,
        file: FileId,
    },
    /// `get BEGUN ENDED FILE WHAT`: a file that was read back. WHAT is `right`, or the error.
    Get {
        begun: Instant,
        ended: Instant,
        file: FileId,
        what: &'a str,
    },
    /// `VERB BEGUN ENDED AMOUNT HOW`: the work time that was recorded or paid, in microseconds. HOW is `now`, `before`
    /// if an earlier copy of the command took effect, or the error code.
    Ledger {
        verb: &'a str,
        begun: Instant,
        ended: Instant,
        amount: u64,
        how: &'a str,
    },
    /// `guest BEGUN ENDED WHAT`: a guest joined, submitted a job, and lost access. WHAT is `right`, or the error.
    Guest {
        begun: Instant,
        ended: Instant,
        what: &'a str,
    },
    /// `end JOB NUMBER CHUNKS WHAT`: the results of an ended job.
    End {
        job: JobId,
        number: u64,
        chunks: u64,
        what: &'a str,
    },
    /// `books COUNTED UNPAID PAID`: the ledger's final sums of work time.
    Books {
        counted: u64,
        unpaid: u64,
        paid: u64,
    },
}

impl fmt::Display for HistoryLine<'_> {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HistoryLine::Node { node, name } => write!(to, "node {node} {name}"),
            HistoryLine::Harm { at, what } => write!(to, "harm {} {what}", at.0),
            HistoryLine::Answer {
                verb,
                begun,
                ended,
                position,
                job,
                what,
            } => {
                write!(
                    to,
                    "{verb} {} {} {} {} {job} {what}",
                    begun.0, ended.0, position.term, position.index
                )
            }
            HistoryLine::Failed {
                verb,
                begun,
                ended,
                job,
                why,
            } => {
                let (code, why) = (why.word(), why.to_string().replace('\n', " "));
                write!(
                    to,
                    "failed {} {} {verb} {job} {code} {why}",
                    begun.0, ended.0
                )
            }
            HistoryLine::Put { begun, ended, file } => {
                write!(to, "put {} {} {file}", begun.0, ended.0)
            }
            HistoryLine::Get {
                begun,
                ended,
                file,
                what,
            } => write!(to, "get {} {} {file} {what}", begun.0, ended.0),
            HistoryLine::Ledger {
                verb,
                begun,
                ended,
                amount,
                how,
            } => {
                write!(to, "{verb} {} {} {amount} {how}", begun.0, ended.0)
            }
            HistoryLine::Guest { begun, ended, what } => {
                write!(to, "guest {} {} {what}", begun.0, ended.0)
            }
            HistoryLine::End {
                job,
                number,
                chunks,
                what,
            } => write!(to, "end {job} {number} {chunks} {what}"),
            HistoryLine::Books {
                counted,
                unpaid,
                paid,
            } => write!(to, "books {counted} {unpaid} {paid}"),
        }
    }
}

/// Prints a line of the history. If it cannot be printed, the process exits: an incomplete history cannot be checked.
fn print_line(line: &HistoryLine<'_>) {
    let mut out = std::io::stdout().lock();
    if writeln!(out, "{line}").and_then(|()| out.flush()).is_err() {
        std::process::exit(1);
    }
}

struct Client<'a> {
    connection: Connection,
    shared: &'a Shared,
    number: u64,
    random: u64,
}

impl<'a> Client<'a> {
    fn open(cluster: &Cluster, shared: &'a Shared, number: u64) -> Result<Self, ClientError> {
        let connection = Connection::open(cluster.clone())?;
        let random = shared.clock.now().0 ^ (number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        Ok(Self {
            connection,
            shared,
            number,
            random,
        })
    }

    fn work(mut self) {
        while !self.is_over() {
            match self.number.checked_sub(SUBMITTERS) {
                None => self.submit(),
                Some(0) => self.request_recent("cancel", |connection, job| {
                    Ok(connection.cancel(job, None)?.to_string())
                }),
                Some(1) => self.request_recent("query", |connection, job| {
                    Ok(connection.job(&job.to_string())?.number.to_string())
                }),
                Some(2) => self.request_recent("wait", |connection, job| {
                    let deadline = connection.clock().now() + Duration::from_secs(20);
                    connection.wait_job(job, Some(deadline), |_, _| {})?;
                    results(connection, job)
                }),
                Some(3) => self.use_files(),
                Some(4) => self.count_time(),
                Some(5) => self.pay(),
                Some(6) => {
                    let begun = self.shared.clock.now();
                    if let Some(outcome) = self.receive_guest() {
                        let what =
                            outcome.map_or_else(|why| why.replace('\n', " "), |()| "right".into());
                        print_line(&HistoryLine::Guest {
                            begun,
                            ended: self.shared.clock.now(),
                            what: &what,
                        });
                    }
                }
                Some(_) => self.run_long_job(),
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn is_over(&self) -> bool {
        self.shared.is_over.load(Ordering::SeqCst)
    }

    fn submit(&mut self) {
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

    /// Stores a file, reads one back, and sometimes submits a job that reads one.
    fn use_files(&mut self) {
        std::thread::sleep(FILE_PAUSE);
        let stored = self.shared.files.lock().expect("a client panicked").clone();
        if stored.len() < FILES_MAX {
            let number = self.random_below(u64::MAX);
            let content = content(number);
            let begun = self.shared.clock.now();
            match self.connection.put_reader(&content[..]) {
                Ok(staged) => {
                    self.shared
                        .files
                        .lock()
                        .expect("a client panicked")
                        .push((staged.file, number));
                    print_line(&HistoryLine::Put {
                        begun,
                        ended: self.shared.clock.now(),
                        file: staged.file,
                    });
                }
                // The file was not acknowledged, so its loss is not an error.
                Err(why) => eprintln!("cannot store a file: {why}"),
            }
        }
        if stored.is_empty() {
            return;
        }
        let (file, number) = stored[self.random_below(stored.len() as u64) as usize];
        read_back(&mut self.connection, &self.shared.clock, file, number);
        if self.random_below(4) == 0 {
            let (file, number) = stored[self.random_below(stored.len() as u64) as usize];
            let content = content(number);
            let mut draft = JobDraft::new(vec![
                b"/bin/sh".to_vec(),
                b"-c".to_vec(),
                READING_PROGRAM.into(),
                checksum(&content).into_bytes(),
            ]);
            draft.spec.inputs.files = vec![Input {
                file_length: content.len() as u64,
                path: b"in".to_vec(),
                ..Input::default()
            }];
            draft.inputs = vec![file];
            self.submit_draft(&draft, 1);
        }
    }

    /// Submits a long job, and waits until it ends or the test is over.
    fn run_long_job(&mut self) {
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
    fn submit_draft(&mut self, draft: &JobDraft, chunks: u32) -> Option<JobId> {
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
    fn request_recent(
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

    /// A random number below `bound`.
    fn random_below(&mut self, bound: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % bound
    }
}

/// Generates the content of a file from a number.
fn content(number: u64) -> Vec<u8> {
    let length = (FILE_SIZE * 2) >> (number % 16);
    let mut state = number | 1;
    let words = (0..length / 8).map(|_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.flatten().collect()
}

/// The output of POSIX `cksum`.
fn checksum(content: &[u8]) -> String {
    let mut cksum = Command::new("cksum")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("cksum starts");
    cksum
        .stdin
        .take()
        .expect("stdin is piped")
        .write_all(content)
        .expect("cksum reads its input");
    let output = cksum.wait_with_output().expect("cksum ends");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Reads a stored file, and records whether its content is right.
fn read_back(connection: &mut Connection, clock: &Clock, file: FileId, number: u64) {
    let (begun, mut read) = (clock.now(), Vec::new());
    let what = match connection.read_to(FileAddress { file, piece: None }, &mut read) {
        Ok(_) if read == content(number) => "right".into(),
        Ok(length) => format!("{length} bytes with wrong content"),
        Err(why) => why.to_string().replace('\n', " "),
    };
    print_line(&HistoryLine::Get {
        begun,
        ended: clock.now(),
        file,
        what: &what,
    });
}

/// Returns the results of all chunks of an ended job as a string without spaces. This string must never change.
fn results(connection: &mut Connection, job: JobId) -> Result<String, ClientError> {
    let chunks = connection.chunks(job)?;
    let words = chunks.iter().map(|chunk| {
        let (number, state, attempt) = (chunk.chunk, chunk.state.word(), chunk.attempt);
        match &chunk.result {
            // The result of a canceled chunk may arrive later.
            Some(result) if chunk.state != ChunkState::Canceled => {
                let (start, length, code) = (
                    result.started_at.map_or(0, |at| at.0),
                    result.duration_us,
                    result.exit_code,
                );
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

/// Waits until all jobs have ended, and prints their results.
fn print_end(cluster: &Cluster, shared: &Shared) -> Result<(), ClientError> {
    let mut connection = Connection::open(cluster.clone())?;
    connection.query_timeout = connection.timeout;
    let deadline = shared.clock.now() + SETTLE_TIMEOUT;
    for job in connection.jobs(false)? {
        match connection.wait_job(job.job, Some(deadline), |_, _| {}) {
            Ok(_) | Err(ClientError::TimedOut { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    for (file, number) in shared.files.lock().expect("a client panicked").iter() {
        read_back(&mut connection, &shared.clock, *file, *number);
    }
    for record in connection.jobs(true)? {
        let what = results(&mut connection, record.job)?;
        print_line(&HistoryLine::End {
            job: record.job,
            number: record.number,
            chunks: record.counts.total(),
            what: &what,
        });
    }
    payments::print_books(&mut connection)
}
