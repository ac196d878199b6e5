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
        let Some(ToChunk::Follow { output, error }) = self.socket.receive() else {
            return;
        };
        let mut offsets: Vec<(OutputStream, u64)> = Vec::new();
        offsets.extend(output.map(|offset| (OutputStream::Output, offset)));
        offsets.extend(error.map(|offset| (OutputStream::Error, offset)));

        while let Some(has_sent) = self.send_new_output(&mut offsets) {
            if !has_sent && self.woken.recv_timeout(self.interval).is_err() && self.is_abandoned() {
                return;
            }
        }
    }

    /// Sends new output. Returns whether there was any, or `None` if the run or the stream has
    /// ended.
    fn send_new_output(&self, offsets: &mut [(OutputStream, u64)]) -> Option<bool> {
        let mut has_sent = false;
        for (stream, offset) in offsets {
            // The file appears with the first output.
            let path = stream_of(&self.slot, *stream);
            let (_, bytes) =
                read_spool(&path, *offset, PAYLOAD_SIZE_MAX as u32).unwrap_or_default();
            // After the end of the run, the file may have the output of the next one.
            if self.has_ended.load(Ordering::SeqCst) {
                return None;
            }

            if !bytes.is_empty() {
                *offset += bytes.len() as u64;
                let stream = *stream;
                self.socket
                    .send(&FromChunk::Output { stream, bytes })
                    .ok()?;
                has_sent = true;
            }
        }
        Some(has_sent)
    }

    /// The client sends nothing after its request, so a readable socket means that it has
    /// disconnected.
    fn is_abandoned(&self) -> bool {
        let mut polled = [PollFd::new(self.socket.socket(), PollFlags::IN)];
        poll(&mut polled, Some(&Timespec::default())) == Ok(1)
    }
}
