//! The frames between Python, this process, and the processes on the workers.
//!
//! `python/src/ziggurat/worker/frames.py` describes all of them. Only those that this process reads
//! or writes are defined here.

use std::collections::BTreeMap;
use std::io::Read;

use client::report::Failure;
use serde::Deserialize;

use crate::ProcessId;

// Frame kinds that Python sends.
const START: u8 = 1;
const WANT: u8 = 2;
const SEND: u8 = 3;
const STOP: u8 = 4;
// Frame kinds that Python sends, and that are forwarded to processes.
pub(crate) const BLOB: u8 = 5;
pub(crate) const FORGET: u8 = 6;
// Frame kinds that are sent to Python.
pub(crate) const STARTED: u8 = 10;
pub(crate) const ATTACHED: u8 = 11;
pub(crate) const FRAMES: u8 = 12;
pub(crate) const GONE: u8 = 13;
pub(crate) const NOTE: u8 = 14;
pub(crate) const WARNING: u8 = 15;
// Frame kinds that are sent to processes.
pub(crate) const LEAVE: u8 = 23;
// Frame kinds that processes send.
pub(crate) const BYE: u8 = 48;

/// Length of the name of a blob.
pub(crate) const BLOB_NAME_SIZE: usize = 32;
/// Maximum number of a blob's bytes in one frame.
pub(crate) const PIECE_SIZE_MAX: usize = 256 << 10;
pub(crate) struct Frame {
    pub kind: u8,
    pub body: Vec<u8>,
}

pub(crate) enum FromProgram {
    Start(Box<Definition>),
    Want(Demand),
    /// Frames for a process, with the blobs that they use.
    Send {
        process: ProcessId,
        blobs: Vec<String>,
        frames: Vec<u8>,
    },
    Stop(ProcessId),
    Blob {
        name: String,
        piece: Vec<u8>,
    },
    Forget(String),
}

/// The job of the processes.
#[derive(Deserialize)]
pub(crate) struct Definition {
    /// The `JobRequest` from which the workspace is taken.
    pub request: serde_json::Map<String, serde_json::Value>,
    /// Replaces the request's command.
    pub command: Vec<String>,
    /// Overrides or removes environment variables of the request.
    pub variables: BTreeMap<String, Option<String>>,
}

#[derive(Deserialize)]
pub(crate) struct Demand {
    /// Number of processes that should be running or queued.
    pub count: usize,
    /// The name of a new job.
    pub name: String,
    /// The blobs that a new job gets as inputs.
    pub blobs: Vec<String>,
}

impl Frame {
    /// Reads a frame. Returns `None` at the end of the stream, even in the middle of a frame.
    pub(crate) fn read(from: &mut impl Read) -> Option<Self> {
        let ([kind], body) = wire::frame::read(from, usize::MAX).ok()?;
        Some(Self { kind, body })
    }
}

/// True if these bytes begin with a whole frame.
pub(crate) fn is_complete(bytes: &[u8]) -> bool {
    matches!(wire::frame::split::<1>(bytes, usize::MAX), Ok(Some(_)))
}

/// Takes a little-endian field from the front of `bytes`.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*field)
}

fn take_name(bytes: &mut &[u8]) -> Option<String> {
    let name = take::<BLOB_NAME_SIZE>(bytes)?;
    String::from_utf8(name.to_vec()).ok()
}

impl FromProgram {
    /// Reads the next message from Python. Returns `None` once Python has closed its socket.
    pub(crate) fn read(from: &mut impl Read) -> Result<Option<Self>, Failure> {
        let Some(Frame { kind, body }) = Frame::read(from) else {
            return Ok(None);
        };
        let message = Self::decode(kind, &body).ok_or_else(|| {
            Failure::usage("this zg does not match the Python package")
                .hint("Install both from the same wheel")
        })?;
        Ok(Some(message))
    }

    fn decode(kind: u8, mut body: &[u8]) -> Option<Self> {
        let body = &mut body;
        Some(match kind {
            START => Self::Start(serde_json::from_slice(body).ok()?),
            WANT => Self::Want(serde_json::from_slice(body).ok()?),
            STOP => Self::Stop(u32::from_le_bytes(take(body)?)),
            FORGET => Self::Forget(take_name(body)?),
            BLOB => Self::Blob {
                name: take_name(body)?,
                piece: body.to_vec(),
            },
            SEND => Self::Send {
                process: u32::from_le_bytes(take(body)?),
                blobs: (0..u32::from_le_bytes(take(body)?))
                    .map(|_| take_name(body))
                    .collect::<Option<_>>()?,
                frames: body.to_vec(),
            },
            _ => return None,
        })
    }
}
