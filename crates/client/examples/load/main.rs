//! Load for `cargo xtask soak nemesis`: clients that send requests without pause, and record the
//! answers.
//!
//! `load CLUSTER JOURNAL` prints the history, one `HistoryLine` for each event. Each line of
//! standard input describes a fault, and is repeated in the history with its time, so that all
//! times are from the same clock. At the end of standard input, the program waits until all jobs
//! have ended, and prints their results. Besides many small jobs, there are always two with
//! thousands of chunks, and each of these chunks adds a line to JOURNAL.

mod files;
mod guests;
mod history;
mod jobs;
mod payments;
mod state;

use std::ffi::{OsStr, OsString};
use std::io::BufRead;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{ClientError, Cluster, Connection};
use node::Clock;
use wire::Duration;

use crate::files::read_back;
use crate::history::{HistoryLine, print_line};
use crate::jobs::{LONG_PROGRAM, results};
use crate::payments::Accounts;
use crate::state::{Client, Shared};

/// Number of clients that submit small jobs. Nine more cancel jobs, query jobs, wait for jobs, use
/// files, record work, pay for work, invite temporary users, and run long jobs (two clients).
const SUBMITTERS: u64 = 4;
const CLIENTS: u64 = SUBMITTERS + 9;
/// Pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(15);
/// Time after the last fault within which all jobs must end.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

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
    let accounts = Accounts::open(&cluster)?;
    let shared = Shared {
        clock: Clock::new(),
        is_over: AtomicBool::new(false),
        recent: Mutex::default(),
        files: Mutex::default(),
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
            let cluster = &cluster;
            let shared = &shared;
            let accounts = &accounts;
            scope.spawn(move || {
                Client::open(cluster, shared, number).map(|client| client.work(accounts))
            })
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

impl Client<'_> {
    fn work(mut self, accounts: &Accounts) {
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
                Some(4) => self.count_time(accounts),
                Some(5) => self.pay(accounts),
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
