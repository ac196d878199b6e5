//! A job's workspace as the mount shows it, and the programs that are waiting for its entries.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use node::Clock;
use parking_lot::{Condvar, Mutex};
use wire::workspace::{FileRequest, JobWorkspace, WorkspaceUpdate};
use wire::{Instant, JobId};

use super::fetcher::InputError;
use super::input::InputTree;
use super::waiting::SharedReply;
use crate::core::Disturbance;

/// Maximum number of hidden paths that a note lists.
const HIDDEN_MAX: usize = 8;
/// Maximum number of missing paths that are looked up on the machine.
const ABSENT_MAX: usize = 256;

/// Sends a workspace's file requests to the masters.
pub trait WorkspaceSource: Send + Sync {
    /// Requests `paths`, and fetches the uploads after the first `known` ones. Waits for the
    /// masters and for storage, but not for the user's computer.
    fn ask(&self, paths: Vec<Vec<u8>>, known: u32) -> Result<FetchedNews, InputError>;
}

pub struct FetchedNews {
    pub news: WorkspaceUpdate,
    /// The layers of the uploads in `news`.
    pub layers: Vec<Arc<InputTree>>,
}

impl FetchedNews {
    /// How long the file request for `path` has made no progress. `waited` is how long the run
    /// itself has waited for it.
    pub fn silence(&self, path: &[u8], waited: Duration) -> Duration {
        let file_request = self.news.open.iter().find(|open| open.path == path);
        let age = Duration::from_millis(file_request.map_or(0, |open| open.age_ms));
        age.max(waited)
            .min(Duration::from_millis(self.news.idle_ms))
    }
}

/// Continues a kernel request, or fails it with an error number.
pub(super) type Continuation = Box<dyn FnOnce(Result<(), i32>) + Send>;

/// What a kernel request needs of an inode.
pub(super) enum Need {
    /// The names in a directory, or the bytes of a file. Any range shows that a file comes in ranges,
    /// which meets this need too.
    Content,
    /// The entry with this name in a directory.
    Name(Vec<u8>),
    Range(Range<u64>),
}

impl Need {
    pub(super) fn name(&self) -> Option<&[u8]> {
        match self {
            Self::Name(name) => Some(name),
            Self::Content | Self::Range(_) => None,
        }
    }
}

/// A kernel request that is waiting for a file, a listing or a lookup.
pub(super) struct WaitingUse {
    pub(super) inode: u64,
    pub(super) need: Need,
    pub(super) path: PathBuf,
    /// The process id that the kernel has reported.
    pub(super) reader: u32,
    pub(super) since: Instant,
    pub(super) then: Arc<SharedReply<Continuation>>,
}

impl WaitingUse {
    pub(super) fn file_request(&self) -> Vec<u8> {
        let path = &self.path;
        let request = match &self.need {
            Need::Content => FileRequest::Content(path),
            Need::Name(_) => FileRequest::Lookup(path),
            Need::Range(bytes) => FileRequest::Range {
                path,
                offset: bytes.start,
                length: (bytes.end - bytes.start) as u32,
            },
        };
        request.encode()
    }

    pub(super) fn waited(&self) -> Duration {
        between(self.since, Clock::new().now())
    }
}

fn between(start: Instant, end: Instant) -> Duration {
    Duration::from_micros(end.0.saturating_sub(start.0))
}

#[derive(Default)]
pub(super) struct WaitingUses {
    /// The accesses that the requesting thread has not seen yet.
    pub(super) new: Vec<WaitingUse>,
    pub(super) has_thread: bool,
}

pub struct MountedWorkspace {
    pub(super) job: JobId,
    pub(super) spec: JobWorkspace,
    pub(super) source: Box<dyn WorkspaceSource>,
    /// A run waits for an upload for as long as it has already run, but at least this long.
    pub(super) patience_min: Duration,
    pub(super) waiting: Mutex<WaitingUses>,
    pub(super) has_new: Condvar,
    hidden: Mutex<BTreeSet<PathBuf>>,
    /// The paths of `note_absent`, each with true until it is taken.
    absent: Mutex<BTreeMap<PathBuf, bool>>,
    /// When the current run of each slot process was started.
    starts: Mutex<BTreeMap<u32, Instant>>,
    mounted_at: Instant,
}

impl fmt::Debug for MountedWorkspace {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "the workspace of job {}", self.job)
    }
}

impl MountedWorkspace {
    pub fn new(
        job: JobId,
        spec: JobWorkspace,
        source: Box<dyn WorkspaceSource>,
        patience_min: Duration,
    ) -> Self {
        Self {
            job,
            spec,
            source,
            patience_min,
            waiting: Mutex::default(),
            has_new: Condvar::new(),
            hidden: Mutex::default(),
            absent: Mutex::default(),
            starts: Mutex::default(),
            mounted_at: Clock::new().now(),
        }
    }

    /// Some of the hidden paths that the job's programs on this worker have looked for.
    pub fn hidden_paths(&self) -> BTreeSet<PathBuf> {
        self.hidden.lock().clone()
    }

    pub(super) fn note_hidden(&self, path: PathBuf) {
        let mut hidden = self.hidden.lock();
        if hidden.len() < HIDDEN_MAX {
            hidden.insert(path);
        }
    }

    /// Returns the missing paths outside the home and the project that the job's programs have
    /// looked for since the last call.
    pub fn take_absent_paths(&self) -> Vec<PathBuf> {
        let mut absent = self.absent.lock();
        let new = absent.iter_mut().filter(|(_, is_new)| **is_new);
        let new = new.map(|(path, is_new)| {
            *is_new = false;
            path.clone()
        });
        new.collect()
    }

    pub(super) fn note_absent(&self, path: PathBuf) {
        let mut own = self.spec.home().into_iter().chain(self.spec.project_dir());
        // The sandbox looks for the mount points of the directories that are used in place.
        let is_mount_point = self
            .spec
            .in_place
            .iter()
            .any(|inner| inner.starts_with(&path));
        if own.any(|own| path.starts_with(own)) || job::is_in_tmp(&path) || is_mount_point {
            return;
        }

        let mut absent = self.absent.lock();
        if absent.len() < ABSENT_MAX {
            absent.entry(path).or_insert(true);
        }
    }

    pub fn note_start(&self, slot_process: u32) {
        self.starts.lock().insert(slot_process, Clock::new().now());
    }

    /// How long a run waits for an upload, starting at `since`. A program that a Docker Engine has
    /// started has no slot process.
    pub(super) fn patience(&self, slot_process: Option<u32>, since: Instant) -> Duration {
        let started_at = slot_process.and_then(|process| self.starts.lock().get(&process).copied());
        let ran = between(started_at.unwrap_or(self.mounted_at), since);
        ran.max(self.patience_min)
    }

    pub(super) fn denied(&self, path: &Path, is_directory: bool) -> InputError {
        let command = job::allow_command(&self.spec, path, is_directory);
        let action = if is_directory { "listed" } else { "sent" };
        InputError::lasting(format_args!(
            "{} was not {action}, because you have not allowed it. To allow it: {command}",
            path.display()
        ))
    }

    pub(super) fn changed(&self, path: &Path) -> InputError {
        InputError::lasting(format_args!(
            "{} has changed on {} since the job was submitted, or cannot be read there. To send it \
             with the job, add it with --input",
            path.display(),
            self.spec.origin.name
        ))
    }

    pub(super) fn not_uploaded(&self, path: &Path) -> InputError {
        let computer = &self.spec.origin.name;
        InputError {
            why: format!("{computer} has not sent {}", path.display()),
            kind: Disturbance::NotUploaded,
        }
    }
}
