//! Reads the events of inotify as they come, so that each has a time and the kernel drops none.

use std::ffi::OsString;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use wire::Instant;
use wire::path::as_path;

/// The time of an event is known to within this, unless the agent has to wait for a CPU.
const RESOLUTION: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 20_000_000,
};

pub(super) struct Event {
    pub watch: i32,
    /// `None` = the watched directory itself.
    pub entry: Option<OsString>,
    pub flags: ReadFlags,
    /// It happened between these times.
    pub earliest: Instant,
    pub latest: Instant,
}

pub(super) struct EventQueue {
    inotify: OwnedFd,
    pub clock: node::Clock,
    received: Mutex<Received>,
}

struct Received {
    events: Vec<Event>,
    /// All events from before this time have been read.
    complete_at: Instant,
}

impl EventQueue {
    pub fn new() -> io::Result<Self> {
        let clock = node::Clock::new();
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK);
        Ok(Self {
            inotify: inotify.map_err(|_| over_limit("max_user_instances"))?,
            received: Mutex::new(Received {
                events: Vec::new(),
                complete_at: clock.now(),
            }),
            clock,
        })
    }

    /// `None` if programs cannot list the directory either.
    pub fn watch(&self, directory: &Path) -> io::Result<Option<i32>> {
        // Single reads and writes would be too many.
        let uses = WatchFlags::OPEN | WatchFlags::CLOSE | WatchFlags::ATTRIB;
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        let options = WatchFlags::ONLYDIR | WatchFlags::DONT_FOLLOW | WatchFlags::EXCL_UNLINK;

        match inotify::add_watch(&self.inotify, directory, uses | names | options) {
            Ok(watch) => Ok(Some(watch)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::ACCESS | Errno::NAMETOOLONG) => Ok(None),
            Err(Errno::NOSPC) => Err(over_limit("max_user_watches")),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits a moment for events. Returns true if there are some to take.
    pub fn wait(&self) -> io::Result<bool> {
        let mut waited = [PollFd::new(&self.inotify, PollFlags::IN)];
        let _ = poll(&mut waited, Some(&RESOLUTION));
        Ok(!self.read()?.events.is_empty())
    }

    /// All events up to now.
    pub fn take(&self) -> io::Result<Vec<Event>> {
        Ok(std::mem::take(&mut self.read()?.events))
    }

    fn read(&self) -> io::Result<MutexGuard<'_, Received>> {
        let mut received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let earliest = std::mem::replace(&mut received.complete_at, self.clock.now());

        let mut buffer = [MaybeUninit::uninit(); 16_384];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        loop {
            let event = match reader.next() {
                Err(Errno::AGAIN) => return Ok(received),
                event => event?,
            };
            if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                return Err(over_limit("max_queued_events"));
            }

            received.events.push(Event {
                watch: event.wd(),
                entry: event.file_name().map(|it| as_path(it.to_bytes()).into()),
                flags: event.events(),
                earliest,
                latest: self.clock.now(),
            });
        }
    }
}

fn over_limit(setting: &str) -> io::Error {
    io::Error::other(format!(
        "fs.inotify.{setting} is too low on its worker. Raise it, or use these files in /tmp or with --cwd"
    ))
}
