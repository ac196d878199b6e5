//! Sends the output of a run to a client as it is written.
//!
//! The output is read from the spool files, so a slow client costs no memory and never delays the
//! program. The stream ends with the program. The client reads the rest from storage.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use node::Clock;
use node::channel::{self, Orders, Receiver};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify;
use rustix::io::Errno;
use stream::records::{PAYLOAD_SIZE_MAX, RecordSocket};
use wire::stream::{FromChunk, ToChunk};
use wire::{Instant, OutputStream};

use crate::host::directory::stream_of;
use crate::output::read_spool;

/// Interval at which a follower checks whether its client has disconnected.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a follower polls files while a stream waits for the other's line, or if they
/// cannot be watched because the kernel's inotify limit is reached.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum time for which an incomplete line delays the other stream. A prompt may never end.
const LINE_WAIT_MAX: wire::Duration = wire::Duration::from_millis(250);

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
    /// The time at which the first part of an incomplete line was sent.
    line_began_at: Option<Instant>,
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

        let mut watches = self.watches.lock();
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
        let mut watches = self.watches.lock();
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
        for waker in watches.lock().get(&number).into_iter().flatten() {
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
            interval: watch.as_ref().map_or(POLL_INTERVAL, |_| CHECK_INTERVAL),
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
        let clock = Clock::new();
        let mut positions = Vec::new();
        for (stream, offset, is_within_line) in [
            (OutputStream::Output, output, false),
            (OutputStream::Error, error, is_error_first),
        ] {
            positions.extend(offset.map(|offset| Position {
                stream,
                offset,
                line_began_at: is_within_line.then(|| clock.now()),
            }));
        }

        loop {
            let now = clock.now();
            let Some(has_sent) = self.send_new_output(&mut positions, now) else {
                return;
            };

            let interval = if positions.iter().any(|it| it.holds_line(now)) {
                POLL_INTERVAL
            } else {
                self.interval
            };
            if !has_sent && self.woken.recv_timeout(interval).is_err() && self.is_abandoned() {
                return;
            }
        }
    }

    /// Sends new output. Returns whether there was any, or `None` if the run or the stream has
    /// ended.
    fn send_new_output(&self, positions: &mut [Position], now: Instant) -> Option<bool> {
        let records = read_new_output(positions, now, |position| {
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
    /// True if the other stream has to wait for the end of this stream's line.
    fn holds_line(&self, now: Instant) -> bool {
        self.line_began_at
            .is_some_and(|began_at| now.since(began_at) < LINE_WAIT_MAX)
    }
}

/// Returns the next record of each stream. `read` returns the bytes that follow a position.
///
/// A terminal shows both streams, and their files do not tell which bytes were written first. So
/// one stream waits while the other is within a line. The part of a line itself is never delayed.
fn read_new_output(
    positions: &mut [Position],
    now: Instant,
    mut read: impl FnMut(&Position) -> Vec<u8>,
) -> Vec<FromChunk> {
    positions.sort_by_key(|it| (it.line_began_at.is_none(), it.stream == OutputStream::Error));

    let mut records = Vec::new();
    for index in 0..positions.len() {
        let stream = positions[index].stream;
        let mut others = positions.iter().filter(|other| other.stream != stream);
        if others.any(|other| other.holds_line(now)) {
            continue;
        }

        let position = &mut positions[index];
        let mut bytes = read(position);
        match bytes.iter().rposition(|byte| *byte == b'\n') {
            // The next line begins in the next record, so that the other stream gets its turn.
            Some(end) => {
                bytes.truncate(end + 1);
                position.line_began_at = None;
            }
            None if bytes.is_empty() => continue,
            None => position.line_began_at = position.line_began_at.or(Some(now)),
        }
        position.offset += bytes.len() as u64;
        records.push(FromChunk::Output { stream, bytes });
    }
    records
}

#[cfg(test)]
mod tests {
    use OutputStream::{Error, Output};

    use super::*;

    /// Returns what a terminal shows after each step. A step has its time in milliseconds, and the
    /// contents of both files.
    fn shown(steps: &[(u64, &str, &str)]) -> Vec<String> {
        let start = Clock::new().now();
        let mut positions = [Output, Error].map(|stream| Position {
            stream,
            offset: 0,
            line_began_at: None,
        });

        let mut shown = Vec::new();
        for (time_ms, output, error) in steps {
            let now = start + wire::Duration::from_millis(*time_ms);
            let read = |position: &Position| {
                let spool = if position.stream == Output {
                    output
                } else {
                    error
                };
                spool[position.offset as usize..].into()
            };

            let mut text = Vec::new();
            for record in (0..3).flat_map(|_| read_new_output(&mut positions, now, read)) {
                let FromChunk::Output { bytes, .. } = record else {
                    panic!("no output: {record:?}")
                };
                text.extend(bytes);
            }
            shown.push(String::from_utf8(text).unwrap());
        }
        shown
    }

    #[test]
    fn a_line_that_is_written_in_parts_is_not_split_by_the_other_stream() {
        let steps = [
            (0, "epoch 1\nepoch ", ""),
            (1, "epoch 1\nepoch ", "crashed"),
            (2, "epoch 1\nepoch 2\nepoch ", "crashed"),
            (3, "epoch 1\nepoch 2\nepoch 3\n", "crashed"),
            (9_000, "epoch 1\nepoch 2\nepoch 3\n", "crashed\n"),
        ];
        let expected = ["epoch 1\nepoch ", "", "2\ncrashed", "", "\nepoch 3\n"];
        assert_eq!(shown(&steps), expected);
    }

    #[test]
    fn a_line_that_never_ends_delays_the_other_stream_only_once() {
        let steps = [
            (0, "", "1%"),
            (200, "a\n", "1%\r2%"),
            (300, "a\n", "1%\r2%"),
            (301, "a\nb\n", "1%\r2%\r3%"),
        ];
        assert_eq!(shown(&steps), ["1%", "\r2%", "a\n", "\r3%b\n"]);
    }
}
