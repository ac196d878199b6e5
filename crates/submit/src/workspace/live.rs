//! Serves the current files of this computer to the runs of a job: those of an executor, or of
//! `zg shell`.
//!
//! A worker may be malicious. It can read only what a file request would get, and write only the
//! project and the directories that the user has allowed (`live/policy.rs`).

mod policy;
mod rules;

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use client::escape::{printable, quoted};
use client::records::send_all;
use client::report::Failure;
use client::{Connection, JobDraft};
use live::{FileServer, Session};
use rustix::fs::{Mode, OFlags};
use wire::{AccountId, JobId, NodeId};

use super::records::WaitCause;
use policy::LivePolicy;

/// The file server of this process. All runs must use the same one, so that it knows which of them
/// write the same file.
#[derive(Clone)]
pub struct LiveServer(Arc<FileServer>);

/// The files that the runs of one workspace may use.
pub struct LiveWorkspace {
    server: LiveServer,
    policy: Arc<LivePolicy>,
}

/// The session of one run. Once this is dropped, the run has no locks, and can write nothing more.
pub struct ServedRun {
    session: Arc<Session>,
    socket: UnixStream,
}

/// Something that the user should know. Each is reported once.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Notice {
    /// A program waits until the user decides.
    Wait(WaitCause),
    /// A program could not write this path, and the user would have to allow `subject`.
    NotWritable { path: PathBuf, subject: PathBuf },
    /// A program could not create this path, and no rule would permit it.
    Forbidden { path: PathBuf, why: &'static str },
    /// Programs spend most of their time waiting to read files.
    Slow,
}

/// Whose worker a run has.
pub enum WorkerOwner {
    /// The cluster's or the user's own. Only such a worker may be served.
    Trusted,
    Other {
        worker: String,
        account: AccountId,
    },
    /// The worker has left the cluster.
    Unknown,
}

impl LiveServer {
    pub fn new() -> Result<Self, Failure> {
        let root = Path::new("/");
        let opened = rustix::fs::open(root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        let opened = opened.map_err(|errno| Failure::io(root, &errno.into()))?;
        Ok(Self(FileServer::new(opened)))
    }
}

impl LiveWorkspace {
    /// Returns `None` unless the job's runs mount live files. If `prompted` is set, the user's
    /// `Decisions` for that job count too.
    pub fn new(
        server: &LiveServer,
        connection: &mut Connection,
        draft: &JobDraft,
        prompted: Option<JobId>,
        on_notice: impl Fn(Notice) + Send + Sync + 'static,
    ) -> Result<Option<Self>, Failure> {
        let spec = &draft.spec;
        let is_mounted = !spec.project.is_copy && spec.inputs.image.is_none();
        let workspace = spec.project.workspace.as_ref();
        let Some(workspace) = workspace.filter(|_| spec.inputs.has_live_files && is_mounted) else {
            return Ok(None);
        };

        let policy = LivePolicy::new(connection, draft, workspace, prompted, Box::new(on_notice))?;
        Ok(Some(Self {
            server: server.clone(),
            policy: Arc::new(policy),
        }))
    }

    /// Serves the stream of a run until it ends. Its worker must be `WorkerOwner::Trusted`.
    pub fn serve_to_end(&self, socket: &UnixStream) {
        serve(&self.server.0.session(self.policy.clone()), socket);
    }

    /// Like `serve_to_end`, on other threads.
    pub fn serve(&self, socket: UnixStream) -> io::Result<ServedRun> {
        let session = Arc::new(self.server.0.session(self.policy.clone()));
        let run = ServedRun {
            session: session.clone(),
            socket: socket.try_clone()?,
        };

        let thread = thread::Builder::new().name("files".into());
        thread.spawn(move || serve(&session, &socket))?;
        Ok(run)
    }
}

fn serve(session: &Session, socket: &UnixStream) {
    session.serve(socket, QuietSocket(socket));
    // After an invalid request, the stream is still open.
    let _ = socket.shutdown(Shutdown::Both);
}

impl Drop for ServedRun {
    fn drop(&mut self) {
        // The shutdown fails only if the stream has already ended.
        let _ = self.socket.shutdown(Shutdown::Both);
        self.session.close();
    }
}

/// A socket whose end raises no SIGPIPE.
struct QuietSocket<'a>(&'a UnixStream);

impl io::Write for QuietSocket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        send_all(self.0, bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Notice {
    /// The line for a user who cannot be prompted. `who` names the program, and `option` the way to
    /// name an input.
    pub fn text(&self, who: &str, option: &str) -> String {
        match self {
            Self::Wait(WaitCause::Consent {
                file,
                subject,
                is_listing,
                ..
            }) => format!(
                "{who} {} {}, and waits until you run: zg allow {}",
                consent_verb(file.as_path(), *is_listing),
                printable(&file.0),
                quoted(subject.as_path())
            ),
            Self::Wait(WaitCause::Failure(why)) => {
                format!("{who} waits for files that cannot be sent: {why}")
            }
            Self::NotWritable { path, subject } => format!(
                "{who} may not write {}. To permit that: zg allow {}",
                quoted(path),
                quoted(subject)
            ),
            Self::Forbidden { path, why } => {
                format!("{who} may not create {}: {why}", quoted(path))
            }
            Self::Slow => format!(
                "{who} spends most of its time waiting for your files. Data that does not change is \
                 faster with {option}"
            ),
        }
    }
}

/// What a program does with a file that needs consent.
pub fn consent_verb(file: &Path, is_listing: bool) -> &'static str {
    if is_listing {
        "lists"
    } else if file.exists() {
        "reads"
    } else {
        "creates"
    }
}

impl WorkerOwner {
    pub fn of(connection: &mut Connection, worker: NodeId) -> Result<Self, Failure> {
        let nodes = connection.nodes_with(|node| node.node == worker)?;
        let Some(node) = nodes.into_iter().find(|node| node.node == worker) else {
            return Ok(Self::Unknown);
        };

        Ok(match node.account {
            Some(account) if account != connection.own_account()? => Self::Other {
                worker: node.name,
                account,
            },
            Some(_) | None => Self::Trusted,
        })
    }
}
