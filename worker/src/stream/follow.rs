//! Sends the output of a run to a client as it is written.
//!
//! The output is read from the spool files, so a slow client costs no memory and never delays the
//! program. The stream ends with the program. The client reads the rest from storage.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use node::channel::{self, Orders, Receiver};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify;
use rustix::io::Errno;
use stream::records::{PAYLOAD_SIZE_MAX, RecordSocket};
use wire::OutputStream;
use wire::stream::{FromChunk, ToChunk};

use crate::host::directory::stream_of;
use crate::lock;
use crate::output::read_spool;

/// Interval at which a follower checks whether its client has disconnected.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a follower polls files that cannot be watched because the kernel's inotify
/// limit is reached.
const UNWATCHED_INTERVAL: Duration = Duration::from_millis(20);

/// Wakes a follower.
type Waker = Arc<Orders<()>>;
/// The followers of each watched directory.
type Watches = Mutex<BTreeMap<i32, Vec<Waker>>>;

/// Wakes followers when their files grow. All followers share one inotify instance, because the
/// number of instances per user is small.
pub(crate) struct SpoolWatcher {
    inotify: Option<Arc<OwnedFd>>,
    watches: Arc<Watches>,
}

/// The followers of one run. They stop when this is dropped.
#[derive(Default)]
pub(crate) struct Followers {
    has_ended: Arc<AtomicBool>,
    wakers: Vec<std::sync::Weak<Orders<()>>>,
}

struct Follower {
    socket: RecordSocket,
    slot: PathBuf,
    has_ended: Arc<AtomicBool>,
    woken: Receiver<()>,
    interval: Duration,
}

/// How much of a stream has been sent.
struct Position {
    stream: OutputStream,
    offset: u64,
    /// True if the last record has ended with a part of a line.
    is_within_line: bool,
}

/// Removes a follower from the watches when it is dropped.
struct Watch {
    inotify: Arc<OwnedFd>,
    watches: Arc<Watches>,
    number: i32,
    waker: Waker,
}

impl SpoolWatcher {
    pub(crate) fn start() -> Self {
        let watches = Arc::<Watches>::default();
        let inotify = inotify::init(inotify::CreateFlags::CLOEXEC)
            .ok()
            .map(Arc::new);

        let inotify = inotify.filter(|inotify| {
            let inotify = inotify.clone();
            let watches = watches.clone();
            super::spawn("spool-watcher", move || wake_followers(&inotify, &watches)).is_ok()
        });
        Self { inotify, watches }
    }

    fn watch(&self, slot: &Path, waker: &Waker) -> Option<Watch> {
        let inotify = self.inotify.clone()?;
        let spool = stream_of(slot, OutputStream::Output).parent()?.to_owned();

        let mut watches = lock(&self.watches);
        let number = inotify::add_watch(&*inotify, spool, inotify::WatchFlags::MODIFY).ok()?;
        watches.entry(number).or_default().push(waker.clone());
        Some(Watch {
            inotify,
            watches: self.watches.clone(),
            number,
            waker: waker.clone(),
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut watches = lock(&self.watches);
        let wakers = watches.entry(self.number).or_default();
        wakers.retain(|waker| !Arc::ptr_eq(waker, &self.waker));

        if wakers.is_empty() {
            watches.remove(&self.number);
            // The kernel has already removed the watch if the directory was deleted.
            let _ = inotify::remove_watch(&*self.inotify, self.number);
        }
    }
}

fn wake_followers(inotify: &OwnedFd, watches: &Watches) {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(inotify, &mut buffer);
    loop {
        let number = match events.next() {
            Ok(event) => event.wd(),
            Err(Errno::INTR) => continue,
            Err(error) => return tracing::error!(%error, "cannot watch the output of runs"),
        };
        for waker in lock(watches).get(&number).into_iter().flatten() {
            // If the channel is full, a wakeup is already pending.
            let _ = waker.try_send(());
        }
    }
}

impl Followers {
    pub(crate) fn add(
        &mut self,
        socket: RecordSocket,
        slot: &Path,
        watcher: &SpoolWatcher,
    ) -> io::Result<()> {
        let (waker, woken) = channel::to_helper(1);
        let waker = Arc::new(waker);
        self.wakers.retain(|waker| waker.strong_count() > 0);
        self.wakers.push(Arc::downgrade(&waker));

        let watch = watcher.watch(slot, &waker);
        let follower = Follower {
            socket,
            slot: slot.to_owned(),
            has_ended: self.has_ended.clone(),
            woken,
            interval: watch
                .as_ref()
                .map_or(UNWATCHED_INTERVAL, |_| CHECK_INTERVAL),
        };
        super::spawn("follower", move || {
            let _registered = (waker, watch);
            follower.run();
        })
    }
}

impl Drop for Followers {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::SeqCst);
        for waker in self.wakers.iter().filter_map(std::sync::Weak::upgrade) {
            let _ = waker.try_send(());
        }
    }
}

impl Follower {
    fn run(&self) {
        let Some(ToChunk::Follow {
            output,
            error,
            is_error_first,
        }) = self.socket.receive()
        else {
            return;
        };
        let mut positions = Vec::new();
        positions.extend(output.map(|offset| Position::new(OutputStream::Output, offset)));
        positions.extend(error.map(|offset| Position::new(OutputStream::Error, offset)));
        if is_error_first {
            positions.reverse();
        }

        while let Some(has_sent) = self.send_new_output(&mut positions) {
            if !has_sent && self.woken.recv_timeout(self.interval).is_err() && self.is_abandoned() {
                return;
            }
        }
    }

    /// Sends new output. Returns whether there was any, or `None` if the run or the stream has
    /// ended.
    fn send_new_output(&self, positions: &mut [Position]) -> Option<bool> {
        let records = read_new_output(positions, |position| {
            // The file appears with the first output.
            let path = stream_of(&self.slot, position.stream);
            let read = read_spool(&path, position.offset, PAYLOAD_SIZE_MAX as u32);
            read.unwrap_or_default().1
        });
        // After the end of the run, the files may have the output of the next one.
        if self.has_ended.load(Ordering::SeqCst) {
            return None;
        }

        for record in &records {
            self.socket.send(record).ok()?;
        }
        Some(!records.is_empty())
    }

    /// The client sends nothing after its request, so a readable socket means that it has
    /// disconnected.
    fn is_abandoned(&self) -> bool {
        let mut polled = [PollFd::new(self.socket.socket(), PollFlags::IN)];
        poll(&mut polled, Some(&Timespec::default())) == Ok(1)
    }
}

impl Position {
    fn new(stream: OutputStream, offset: u64) -> Self {
        Self {
            stream,
            offset,
            is_within_line: false,
        }
    }

    /// Moves behind `bytes`, and returns their record.
    fn advance(&mut self, bytes: Vec<u8>) -> FromChunk {
        self.offset += bytes.len() as u64;
        self.is_within_line = !bytes.ends_with(b"\n");
        let stream = self.stream;
        FromChunk::Output { stream, bytes }
    }
}

/// Returns the next records of all streams. `read` returns the bytes that follow a position.
///
/// A terminal shows both streams, so the rest of an incomplete line goes before the output of the
/// other stream. That rest is read last, so it is there if the program has written it first.
fn read_new_output(
    positions: &mut [Position],
    mut read: impl FnMut(&Position) -> Vec<u8>,
) -> Vec<FromChunk> {
    let mut records = Vec::new();
    for index in 0..positions.len() {
        let stream = positions[index].stream;
        let bytes = read(&positions[index]);
        if bytes.is_empty() {
            continue;
        }

        let mut others = positions.iter_mut().filter(|other| other.stream != stream);
        if let Some(other) = others.find(|other| other.is_within_line) {
            let mut rest = read(other);
            if let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                rest.truncate(end + 1);
                records.push(other.advance(rest));
            }
        }
        records.push(positions[index].advance(bytes));
    }
    records
}

#[cfg(test)]
mod tests {
    use OutputStream::{Error, Output};

    use super::*;

    /// Returns what a terminal shows if the program performs `speed` writes before each read.
    fn shown(writes: &[(OutputStream, &str)], speed: usize) -> String {
        let mut positions = [Position::new(Output, 0), Position::new(Error, 0)];
        let mut count = 0;
        let mut read = |position: &Position| {
            count += speed;
            let written = writes.iter().take(count);
            let own = written.filter(|(stream, _)| *stream == position.stream);
            let spool = String::from_iter(own.map(|(_, text)| *text));
            spool[position.offset as usize..].into()
        };

        let mut shown = Vec::new();
        for _ in writes {
            for record in read_new_output(&mut positions, &mut read) {
                let FromChunk::Output { bytes, .. } = record else {
                    panic!("no output: {record:?}")
                };
                shown.extend(bytes);
            }
        }
        String::from_utf8(shown).unwrap()
    }

    #[test]
    fn a_line_that_is_written_in_parts_is_not_split_by_the_other_stream() {
        for (one, other) in [(Output, Error), (Error, Output)] {
            let mut writes = Vec::new();
            for (stream, word) in [(one, "a"), (other, "b"), (one, "c"), (other, "d")] {
                writes.extend([word, " ", word, "\n"].map(|text| (stream, text)));
            }

            for speed in 1..writes.len() {
                let shown = shown(&writes, speed);
                let mut lines = Vec::from_iter(shown.lines());
                lines.sort_unstable();
                assert_eq!(lines, ["a a", "b b", "c c", "d d"], "{speed}: {shown:?}");
            }
        }
    }

    #[test]
    fn a_line_without_an_end_delays_nothing() {
        let writes = [(Error, "Name: "), (Output, "a\n"), (Output, "b\n")];
        assert_eq!(shown(&writes, 1).len(), "Name: a\nb\n".len());
    }
}
