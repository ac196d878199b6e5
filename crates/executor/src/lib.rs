//! `zg executor`: the child process through which a Python executor uses its cluster.
//!
//! Python decides which process runs which call, and how many processes it wants. This crate
//! submits their chunks (`jobs.rs`), passes frames between Python and the stream of each
//! (`process.rs`), and serves them the files of this computer. It never reads a pickle.
//! See `doc/internals/decisions/0019-python-executor.md`.

#![forbid(unsafe_code)]

mod blobs;
mod frame;
mod jobs;
mod process;
mod program;

use std::collections::BTreeMap;
use std::io::BufReader;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;

use client::report::Failure;
use client::{Cluster, Connection};
use node::channel::{self, Sender};
use parking_lot::Mutex;

use blobs::Blobs;
use frame::FromProgram;
use jobs::{JobEvent, Jobs};
use process::Outgoing;
use program::Program;

/// The number of a process, from 1.
type ProcessId = u32;

/// Ensures that the process that serves the workers' file requests is running.
pub type StartServingFiles = fn(&Cluster);

/// The state shared by all threads.
struct Shared {
    program: Program,
    blobs: Blobs,
    /// The queue of each process that has a stream.
    queues: Mutex<BTreeMap<ProcessId, Sender<Outgoing>>>,
    events: Sender<JobEvent>,
}

/// Serves the Python program at the other end of `socket`. When that program closes the socket or
/// exits, all jobs are canceled.
pub fn serve(
    connection: Connection,
    socket: UnixStream,
    start_serving_files: StartServingFiles,
) -> Result<(), Failure> {
    let reader = socket.try_clone().map_err(system_failure)?;
    let (events, received) = channel::unbounded();
    let shared = Arc::new(Shared {
        program: Program::new(socket),
        blobs: Blobs::new().map_err(system_failure)?,
        queues: Mutex::default(),
        events,
    });

    let reading = shared.clone();
    thread::spawn(move || reading.end_with(read_program(&reading, reader)));

    let outcome = Jobs::new(connection, shared.clone(), start_serving_files).run(&received);
    shared.blobs.remove_all();
    outcome
}

impl Shared {
    fn end_with(&self, outcome: Result<(), Failure>) {
        self.notify(JobEvent::End(outcome));
    }

    fn notify(&self, event: JobEvent) {
        // The receiver is dropped only when this process is about to exit.
        let _ = self.events.send(event);
    }

    /// Queues a message for a process, unless that process has exited.
    fn enqueue(&self, process: ProcessId, outgoing: Outgoing) {
        if let Some(queue) = self.queues.lock().get(&process) {
            let _ = queue.send(outgoing);
        }
    }
}

/// Reads and handles the frames from Python. Never waits for the network or for Python, so that
/// Python can always write.
fn read_program(shared: &Shared, socket: UnixStream) -> Result<(), Failure> {
    let mut reader = BufReader::new(socket);
    while let Some(message) = FromProgram::read(&mut reader)? {
        match message {
            FromProgram::Start(start) => shared.notify(JobEvent::Start(start)),
            FromProgram::Want(demand) => shared.notify(JobEvent::Want(demand)),
            FromProgram::Stop(process) => shared.notify(JobEvent::Stop(process)),
            FromProgram::Blob { name, piece } => {
                shared.blobs.append(&name, &piece).map_err(system_failure)?
            }
            FromProgram::Forget(name) => {
                shared.blobs.remove(&name);
                for queue in shared.queues.lock().values() {
                    let _ = queue.send(Outgoing::Forget(name.clone()));
                }
            }
            FromProgram::Send {
                process,
                blobs,
                frames,
            } => {
                for name in &blobs {
                    let blob = shared.blobs.find(name);
                    let blob = blob.expect("Python sends a blob before it uses it");
                    shared.enqueue(process, Outgoing::Blob(blob));
                }
                shared.enqueue(process, Outgoing::Frames(frames));
            }
        }
    }
    Ok(())
}

fn system_failure(error: std::io::Error) -> Failure {
    Failure::new(wire::ErrorCode::System, error.to_string())
}
