//! The stream of one process: a thread reads it, and another one writes it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;

use client::records::send_all;
use node::channel::{self, Receiver};

use crate::blobs::Blob;
use crate::frame::{self, Frame};
use crate::{ProcessId, Shared};

/// Bytes of frames that are passed to Python at once.
const BATCH_SIZE_MAX: usize = 256 << 10;

/// A message in the ordered queue of a process.
pub(crate) enum Outgoing {
    Frames(Vec<u8>),
    /// A blob, which is sent unless the process already has it.
    Blob(Arc<Blob>),
    Forget(String),
    Leave,
}

/// Starts the thread that writes to a process. `inputs` are the blobs that it has as inputs.
pub(crate) fn start_writer(
    shared: &Shared,
    process: ProcessId,
    socket: &UnixStream,
    inputs: BTreeSet<String>,
) -> io::Result<()> {
    let (queue, queued) = channel::unbounded();
    shared.queues.lock().insert(process, queue);

    let socket = socket.try_clone()?;
    let write = move || {
        // A process must not continue if it is missing a blob.
        if write_stream(&socket, &queued, &inputs).is_err() {
            let _ = socket.shutdown(Shutdown::Write);
        }
    };
    thread::Builder::new().spawn(write).map(drop)
}

fn write_stream(
    socket: &UnixStream,
    queued: &Receiver<Outgoing>,
    inputs: &BTreeSet<String>,
) -> io::Result<()> {
    let mut blobs = BTreeSet::new();

    for outgoing in queued {
        match outgoing {
            Outgoing::Frames(frames) => send_all(socket, &frames)?,
            Outgoing::Blob(blob) => {
                if !inputs.contains(&blob.name) && blobs.insert(blob.name.clone()) {
                    send_blob(socket, &blob)?;
                }
            }
            Outgoing::Forget(name) => {
                if blobs.remove(&name) {
                    send_frame(socket, frame::FORGET, &[name.as_bytes()])?;
                }
            }
            Outgoing::Leave => send_frame(socket, frame::LEAVE, &[])?,
        }
    }
    Ok(())
}

fn send_frame(socket: &UnixStream, kind: u8, parts: &[&[u8]]) -> io::Result<()> {
    let mut bytes = Vec::new();
    wire::frame::append(&mut bytes, &[kind], parts);
    send_all(socket, &bytes)
}

fn send_blob(socket: &UnixStream, blob: &Blob) -> io::Result<()> {
    let mut file = File::open(&blob.path)?;
    let mut piece = vec![0; frame::PIECE_SIZE_MAX];
    loop {
        match file.read(&mut piece)? {
            0 => return Ok(()),
            length => send_frame(
                socket,
                frame::BLOB,
                &[blob.name.as_bytes(), &piece[..length]],
            )?,
        }
    }
}

/// Passes the frames of a process to Python. Returns true if the process exited cleanly.
pub(crate) fn read_stream(shared: &Shared, process: ProcessId, socket: UnixStream) -> bool {
    let mut reader = BufReader::with_capacity(BATCH_SIZE_MAX, socket);
    let mut batch = Vec::new();
    let mut has_left = false;

    while !has_left && let Some(Frame { kind, body }) = Frame::read(&mut reader) {
        wire::frame::append(&mut batch, &[kind], &[&body]);
        has_left = kind == frame::BYE;

        let is_next_here = frame::is_complete(reader.buffer()) && !has_left;
        if !is_next_here || batch.len() >= BATCH_SIZE_MAX {
            shared.program.send(frame::FRAMES, process, &batch);
            batch.clear();
        }
    }

    // A run is killed if its live files go away, so they are served until the process has exited.
    if has_left {
        let _ = io::copy(&mut reader, &mut io::sink());
    }
    has_left
}
