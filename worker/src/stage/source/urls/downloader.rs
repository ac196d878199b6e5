//! The worker's end of a process that fetches objects. See `crates/remote/src/serve.rs`.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Cursor, Read};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use job::RemoteObject;
use node::channel::{self, Receiver, RecvTimeoutError, Sender};
use parking_lot::Mutex;
use remote::serve::{Message, MessageKind, request};

/// Interval at which a download checks whether its run has ended.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of pieces that wait for the reader of one download.
const PIECES_MAX: usize = 8;

/// The open downloads by their numbers; `None` once the process has ended.
type OpenDownloads = Mutex<Option<BTreeMap<u64, Sender<Message>>>>;

/// Dropping this kills the process.
#[derive(Debug)]
pub(super) struct Downloader {
    child: Child,
    requests: Mutex<ChildStdin>,
    open: Arc<OpenDownloads>,
    last_number: AtomicU64,
}

/// Reads the bytes of an object. End of file is reported only if the download has succeeded.
pub(super) struct Download<'a> {
    downloader: &'a Downloader,
    number: u64,
    messages: Receiver<Message>,
    piece: Cursor<Vec<u8>>,
    is_done: bool,
    has_run_ended: &'a AtomicBool,
}

impl Downloader {
    /// Starts the process. `gate` is locked meanwhile.
    pub(super) fn start(command: &mut Command, gate: &Mutex<()>) -> io::Result<Self> {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let gate = gate.lock();
        let mut child = command.spawn()?;
        drop(gate);

        let stdout = child.stdout.take().expect("it is a pipe");
        let downloader = Self {
            requests: Mutex::new(child.stdin.take().expect("it is a pipe")),
            child,
            open: Arc::new(Mutex::new(Some(BTreeMap::new()))),
            last_number: AtomicU64::new(0),
        };

        let open = downloader.open.clone();
        thread::Builder::new()
            .name("objects".into())
            .spawn(move || distribute(stdout, &open))?;
        Ok(downloader)
    }

    pub(super) fn is_running(&self) -> bool {
        self.open.lock().is_some()
    }

    /// Begins a download, which fails once `has_run_ended` is set.
    pub(super) fn get<'a>(
        &'a self,
        object: &RemoteObject,
        has_run_ended: &'a AtomicBool,
    ) -> Download<'a> {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed);
        let (sender, messages) = channel::bounded(PIECES_MAX);
        if let Some(open) = &mut *self.open.lock() {
            open.insert(number, sender);
        }

        self.send(MessageKind::Get, number, &request(object));
        Download {
            downloader: self,
            number,
            messages,
            piece: Cursor::default(),
            is_done: false,
            has_run_ended,
        }
    }

    fn send(&self, kind: MessageKind, number: u64, body: &[u8]) {
        // If the process has ended, `distribute` fails all downloads.
        let _ = kind.write(&mut *self.requests.lock(), number, body);
    }
}

impl Drop for Downloader {
    fn drop(&mut self) {
        // An error means that the process has exited already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Passes each message of the process to its download, until the process ends.
fn distribute(stdout: ChildStdout, open: &OpenDownloads) {
    let mut stdout = BufReader::new(stdout);
    while let Ok(message) = Message::read(&mut stdout) {
        let sender = open
            .lock()
            .as_ref()
            .and_then(|open| open.get(&message.download).cloned());
        if let Some(sender) = sender {
            // An error means that the download was canceled.
            let _ = sender.send(message);
        }
    }
    *open.lock() = None;
}

impl Download<'_> {
    fn next_message(&self) -> io::Result<Message> {
        while !self.has_run_ended.load(Ordering::Relaxed) {
            match self.messages.recv_timeout(LOOK_INTERVAL) {
                Ok(message) => return Ok(message),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(io::Error::other(
                        "the process that fetches objects has ended",
                    ));
                }
            }
        }
        Err(io::Error::other("the run has ended"))
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.piece.read(buffer)?;
            if length > 0 || self.is_done || buffer.is_empty() {
                return Ok(length);
            }

            let message = self.next_message()?;
            match message.kind {
                MessageKind::Piece => self.piece = Cursor::new(message.body),
                MessageKind::Done => self.is_done = true,
                _ => return Err(io::Error::other(String::from_utf8_lossy(&message.body))),
            }
        }
    }
}

impl Drop for Download<'_> {
    fn drop(&mut self) {
        if let Some(open) = &mut *self.downloader.open.lock() {
            open.remove(&self.number);
        }
        if !self.is_done {
            self.downloader.send(MessageKind::Cancel, self.number, b"");
        }
    }
}
