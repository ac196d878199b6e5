//! `zg-worker files`: serves the live mount of one run, inside its sandbox and as its user.
//!
//! The file server is the job's client, or member 0 of the run's gang. On member 0 it is this
//! process. The slot process kills the run when this process exits, so it outlasts the programs
//! that save their state after a SIGTERM.

use std::fs::Metadata;
use std::io::{self, Read, Write};
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{env, process, thread};

use gang::Roster;
use live::{Backend, Connection, FileServer, Layout, Mount, MountSources, Origin, Policy};
use node::signal::{SigSet, SignalQueue};
use rustix::fs::{AtFlags, statat};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sandbox::HELPER_DESCRIPTORS;

use crate::plan::live::LAYOUT_VARIABLE;

/// Interval at which the other processes are checked after a SIGTERM.
const STOP_INTERVAL: Duration = Duration::from_millis(20);

/// Interval at which a member that has lost its connection looks for member 0.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Number of the other members that use this file server.
static MEMBERS: AtomicUsize = AtomicUsize::new(0);

/// Set when the connection to the file server has ended.
static IS_CUT_OFF: AtomicBool = AtomicBool::new(false);

/// The policy of member 0. It restricts nothing, because the other members are the same job.
struct GangPolicy {
    /// The upper layer of the overlay that is served.
    upper: OwnedFd,
}

pub(crate) fn run() -> io::Result<()> {
    let layout = env::var(LAYOUT_VARIABLE).map_err(io::Error::other)?;
    let layout: Layout = serde_json::from_str(&layout)?;
    // SAFETY: the slot process has passed these descriptors, and nothing else uses them.
    let [device, own, upper, lower, stream] =
        HELPER_DESCRIPTORS.map(|number| unsafe { OwnedFd::from_raw_fd(number) });

    // Each file that a program has open needs a descriptor here.
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum;
    setrlimit(Resource::Nofile, Rlimit { current, ..limit })?;

    let signals = SignalQueue::block(SigSet::all())?;
    thread::spawn(move || exit_when_stopped(&signals));

    let server = match gang::files::given_roster()? {
        None => connect_to_client(stream.into())?,
        Some(roster) if roster.rank > 0 => connect_to_member_0(roster)?,
        Some(roster) => serve_members(roster, own.try_clone()?, GangPolicy { upper })?,
    };

    let sources = MountSources {
        server,
        own,
        snapshot: lower,
    };
    Mount::new(device, layout, sources).serve();
    Ok(())
}

fn connect_to_client(stream: UnixStream) -> io::Result<Arc<dyn Backend>> {
    Ok(connect(stream.try_clone()?, stream, |_| {
        eprintln!(
            "zg: the files of this job are no longer served: its client has exited, or was unreachable for too long"
        );
    }))
}

fn connect_to_member_0(roster: Roster) -> io::Result<Arc<dyn Backend>> {
    let (reader, writer) = gang::files::connect(&roster)?;
    Ok(connect(reader, writer, move |error| {
        // If member 0 has ended, its result counts, and the worker is about to stop this member.
        while !gang::files::is_served(&roster) {
            thread::sleep(SEARCH_INTERVAL);
        }
        eprintln!(
            "zg: member {} has lost the files of member 0: {error}",
            roster.rank
        );
    }))
}

/// When the stream ends, `on_lost` is called, and then this process exits.
fn connect(
    reader: impl Read + Send + 'static,
    writer: impl Write + Send + 'static,
    on_lost: impl FnOnce(io::Error) + Send + 'static,
) -> Arc<dyn Backend> {
    let connection = Arc::new(Connection::new(writer));
    let receiving = connection.clone();
    thread::spawn(move || {
        let error = receiving.receive_replies(reader);
        IS_CUT_OFF.store(true, Ordering::SeqCst);
        on_lost(error);
        process::exit(1);
    });
    connection
}

/// Serves the other members, and returns the session of member 0 itself.
fn serve_members(
    roster: Roster,
    root: OwnedFd,
    policy: GangPolicy,
) -> io::Result<Arc<dyn Backend>> {
    let listener = gang::files::listen(&roster)?;
    let server = FileServer::new(root);
    let policy = Arc::new(policy);
    let own = server.session(policy.clone());

    thread::spawn(move || {
        gang::files::accept(&listener, &roster, |reader, writer| {
            MEMBERS.fetch_add(1, Ordering::SeqCst);
            server.session(policy.clone()).serve(reader, writer);
            MEMBERS.fetch_sub(1, Ordering::SeqCst);
        });
    });
    Ok(Arc::new(own))
}

/// Waits for SIGTERM, and exits once nobody can use the files any more.
fn exit_when_stopped(signals: &SignalQueue) {
    // Only the slot process, which is process 1, stops a run.
    let is_stop = |signal: &node::signal::Received| {
        signal.number == libc::SIGTERM && signal.sender.is_some_and(|it| it.is_init())
    };
    while !signals.wait(None).iter().any(is_stop) {}

    loop {
        // The id -1 stands for all processes of the sandbox except this one and process 1.
        let has_programs = node::signal::send(-1, 0).is_ok();
        let is_used = has_programs || MEMBERS.load(Ordering::SeqCst) > 0;
        if !is_used || IS_CUT_OFF.load(Ordering::SeqCst) {
            process::exit(0);
        }
        thread::sleep(STOP_INTERVAL);
    }
}

impl Policy for GangPolicy {
    /// Every member has the lower layer.
    fn origin(&self, path: &Path, metadata: &Metadata) -> Origin {
        let in_upper = || statat(&self.upper, path, AtFlags::SYMLINK_NOFOLLOW);
        if metadata.is_file() && in_upper().err() == Some(Errno::NOENT) {
            Origin::Snapshot
        } else {
            Origin::Server
        }
    }
}
