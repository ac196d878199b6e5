//! Fetches many objects for a worker, over connections that stay open.
//!
//! Requests arrive on standard input, and the objects leave on standard output, interleaved. The
//! process ends with its input.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};

use tokio::sync::mpsc;
use tokio::task::{AbortHandle, spawn_local};
use wire::frame;

use crate::error::{TransferError, check_variables};
use crate::get::WantedObject;

/// Maximum number of an object's bytes in one message.
const PIECE_SIZE_MAX: usize = 1 << 20;

/// A message about the download with the number `download`, in either direction.
#[derive(Debug, PartialEq, Eq)]
pub struct Message {
    pub download: u64,
    pub kind: MessageKind,
    pub body: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// From the worker. The body is a JSON array of the URL, the version and the size.
    Get,
    /// From the worker, which no longer wants the object.
    Cancel,
    /// The next bytes of the object.
    Piece,
    /// All bytes were sent, and are those of the requested version.
    Done,
    /// The body is the reason.
    Failed,
}

impl MessageKind {
    const ALL: [Self; 5] = [
        Self::Get,
        Self::Cancel,
        Self::Piece,
        Self::Done,
        Self::Failed,
    ];

    /// Writes a message of this kind.
    pub fn write(self, to: &mut impl Write, download: u64, body: &[u8]) -> io::Result<()> {
        let header = [&[self as u8][..], &download.to_le_bytes()].concat();
        let mut bytes = Vec::new();
        frame::append(&mut bytes, &header, &[body]);
        to.write_all(&bytes)
    }
}

impl Message {
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let ([kind, download @ ..], body) = frame::read::<9>(from, PIECE_SIZE_MAX)?;
        let kind = MessageKind::ALL.get(usize::from(kind));
        Ok(Self {
            download: u64::from_le_bytes(download),
            kind: *kind.ok_or(io::ErrorKind::InvalidData)?,
            body,
        })
    }
}

/// Returns the body of `MessageKind::Get`.
pub fn request(object: &job::RemoteObject) -> Vec<u8> {
    let words = (&object.url, &object.version, object.size);
    serde_json::to_vec(&words).expect("it has only text and numbers")
}

pub(crate) async fn serve() -> Result<(), TransferError> {
    let (sender, mut requests) = mpsc::unbounded_channel();
    tokio::task::spawn_blocking(move || {
        let mut stdin = BufReader::new(io::stdin());
        while let Ok(request) = Message::read(&mut stdin)
            && sender.send(request).is_ok()
        {}
    });

    let mut downloads = BTreeMap::<u64, AbortHandle>::new();
    while let Some(request) = requests.recv().await {
        downloads.retain(|_, task| !task.is_finished());
        if request.kind == MessageKind::Get {
            downloads.insert(
                request.download,
                spawn_local(answer(request)).abort_handle(),
            );
        } else if let Some(task) = downloads.remove(&request.download) {
            task.abort();
        }
    }
    Ok(())
}

async fn answer(request: Message) {
    let mut pieces = Pieces(request.download);
    // If a write fails, the worker has gone, and the input ends too.
    let _ = match fetch(&request.body, &mut pieces).await {
        Ok(()) => pieces.send(MessageKind::Done, b""),
        Err(error) => pieces.send(MessageKind::Failed, error.line().as_bytes()),
    };
}

async fn fetch(request: &[u8], to: &mut Pieces) -> Result<(), TransferError> {
    check_variables()?;
    let (url, version, size): (String, String, Option<u64>) =
        serde_json::from_slice(request).map_err(|_| TransferError::usage())?;
    WantedObject::new(&url, &version, size)?
        .copy(to)
        .await
        .map(drop)
}

/// Sends the bytes of the download with this number.
struct Pieces(u64);

impl Pieces {
    fn send(&self, kind: MessageKind, body: &[u8]) -> io::Result<()> {
        let mut stdout = io::stdout().lock();
        kind.write(&mut stdout, self.0, body)?;
        stdout.flush()
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_SIZE_MAX)];
        self.send(MessageKind::Piece, piece)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
