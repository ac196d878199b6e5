//! A read-only file system that shows the inputs of jobs under their names, and any stored file
//! under its id.
//!
//! While the file system is mounted, every process that accesses it waits for an answer from this
//! worker. If the worker is killed or stopped, a watchdog process (`watchdog`) unmounts it. A
//! keeper thread sends the watchdog a heartbeat each second, and mounts again if another process
//! has unmounted the file system. Threads of the worker never access paths below the mount, since
//! they could wait for themselves.
//!
//! A worker that is not root mounts in namespaces (`namespace.rs`). Only its own programs can wait
//! for that mount, so it needs no watchdog.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread;

use content::workspace::Workspace;
use fetcher::{FetcherHandle, FileCache};
use node::channel::{self, Orders};
use parking_lot::Mutex;
use sandbox::NamespaceFiles;
use wire::record::InputCounts;
use wire::workspace::LayerReads;
use wire::{FileId, JobId};

use crate::plan::workspace::TreeBytes;

pub mod fetcher;
mod files;
mod inodes;
mod input;
mod keeper;
mod kernel;
pub mod listing;
mod machine;
pub mod mount_table;
mod namespace;
mod policy;
mod published;
mod session;
mod trace;
mod waiting;
pub mod watchdog;
mod workspace;

use crate::plan::job::WorkspacePlace;
use files::FileServer;
pub use files::{Miss, Missed};
use inodes::InodeTable;
pub use inodes::{BaseWithdrawn, HOLLOW_NAME};
pub use input::{Content, InputTree, LayerRole};
use keeper::{CurrentMount, Keeper, Withdrawn};
pub use keeper::{MountError, MountSettings};
pub use machine::{MachineReads, MachineView};
pub use namespace::mount_and_send;
pub use policy::AWAITED_SIZE_MAX;
pub use published::{InputKind, PublishedInput};
use session::Fuser;
pub use trace::UsedPaths;
pub use workspace::{FetchedNews, MountedWorkspace, WorkspaceSource};

/// Maximum number of withdrawn jobs that are queued for the keeper. If the queue is full, a job's
/// name stays in the kernel's cache until the job is published again.
const WITHDRAWN_MAX: usize = 4096;

/// The mounted file system. Dropping it unmounts.
pub struct Mount {
    server: Arc<FileServer<Fuser>>,
    path: PathBuf,
    current: Arc<Mutex<Option<CurrentMount>>>,
    keeper: Mutex<Option<(Orders<Withdrawn>, thread::JoinHandle<()>)>>,
}

impl Mount {
    /// Removes mounts left by earlier processes, then mounts the file system.
    pub fn open(
        settings: MountSettings,
        cache: Arc<dyn FileCache>,
        fetcher: FetcherHandle,
    ) -> Result<Self, MountError> {
        let inodes = InodeTable::new(settings.mtime_s, rustix::process::geteuid().as_raw());
        let server = Arc::new(FileServer::new(
            inodes,
            cache,
            fetcher,
            settings.read_timeout,
        ));

        let path = settings.path();
        let current = Arc::default();
        let keeper = Keeper::mount(settings, Arc::clone(&server), Arc::clone(&current))?;
        let (withdrawn, waiting) = channel::to_helper(WITHDRAWN_MAX);
        let thread = thread::Builder::new()
            .name("mount".into())
            .spawn(move || keeper.run(&waiting));
        let keeper = Mutex::new(Some((withdrawn, thread.map_err(MountError::Thread)?)));

        Ok(Self {
            server,
            path,
            current,
            keeper,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the number of the current mount, counted from 1. Returns `None` if nothing is
    /// mounted: programs would find no inputs.
    pub fn current(&self) -> Option<u64> {
        let current = self.current.lock();
        let mount = current.as_ref()?;
        (session::count_closed(&mount.devices) == Ok(0)).then_some(mount.number)
    }

    /// The namespaces of the current mount, unless it is mounted directly on the host.
    pub fn namespaces(&self) -> Option<NamespaceFiles> {
        self.current.lock().as_ref()?.namespaces.clone()
    }

    /// Checks whether any open file has changed since it was opened. `take_missed` returns the
    /// affected jobs.
    pub fn check_open_files(&self) {
        self.server.check_open_files();
    }

    /// Returns the processes and jobs that could not read an input, or may have read wrong data,
    /// since the last call. Each is recorded before its program receives the error.
    pub fn take_missed(&self) -> Vec<Miss> {
        std::mem::take(&mut self.server.missed.lock())
    }

    /// Shuts the socket of an executor's process down before a program of its slot receives an error
    /// for an input. A call could catch that error, and its result would leave before the run is stopped.
    pub fn end_calls_at_miss(&self, slot_process: u32, socket: Weak<OwnedFd>) {
        let mut sockets = self.server.call_sockets.lock();
        sockets.retain(|_, socket| socket.strong_count() > 0);
        sockets.insert(slot_process, socket);
    }

    /// Fails the reads that are waiting for storage although their programs are being stopped:
    /// reads of killed processes, and of descendants of `slot_processes`. A read fails if it has
    /// been waiting since the previous call.
    pub fn fail_reads_of_ending(&self, slot_processes: &[u32]) {
        self.server.fail_reads_of_ending(slot_processes);
    }

    /// The ids of the slot processes whose programs have been waiting for a read since the last
    /// call of `fail_reads_of_ending`.
    pub fn slots_with_slow_reads(&self) -> BTreeSet<u32> {
        self.server.slots_with_slow_reads()
    }

    /// Closes the cache files that no program has open, so that evicting them frees their space.
    pub fn close_idle_files(&self) {
        self.server.close_idle_files();
    }

    /// Unpins the files that programs have stopped reading. Only a mount without opens has any.
    pub fn unpin_unread_files(&self) {
        self.server.unpin_unread_files();
    }

    /// Counts of reads and opens by programs.
    pub fn counts(&self) -> InputCounts {
        self.server.counts()
    }

    /// Shows the inputs of a job as files of the user `owner`, replacing earlier ones. They are
    /// added to the inputs of `base`, which must stay published meanwhile. Must not be called on
    /// the main loop or on a thread that answers the kernel.
    ///
    /// Returns the names in the quiet mount of the layers that complete the job's `HOLLOW_NAME`.
    pub fn publish(
        &self,
        job: JobId,
        owner: u32,
        base: Option<JobId>,
        inputs: Vec<PublishedInput>,
    ) -> Result<Vec<String>, BaseWithdrawn> {
        self.server.inodes_mut().withdraw(job);
        keeper::invalidate_job(&self.current, job);

        let mut inodes = self.server.inodes_mut();
        inodes.publish(job, owner, base, inputs)?;
        Ok(inodes.environments_of(job))
    }

    /// Starts recording which workspace paths programs access through `inputs`. No program may have
    /// used the inputs yet.
    pub fn trace(&self, inputs: JobId, workspace: WorkspacePlace) -> Result<(), BaseWithdrawn> {
        let root = self.server.inodes().root_of(inputs).ok_or(BaseWithdrawn)?;
        self.server.traces.lock().begin(inputs, root, workspace);
        Ok(())
    }

    /// Adds the worker's own directories to the traced inputs of a run of `job`.
    pub fn trace_machine(&self, inputs: JobId, job: JobId, view: Arc<MachineView>) {
        self.server.machine.lock().begin(inputs, job, view);
    }

    /// Ends a trace. Programs can no longer use its inputs.
    pub fn take_trace(&self, inputs: JobId) -> Option<(UsedPaths, MachineReads)> {
        let machine = self.server.machine.lock().end(inputs);
        let used = self.server.traces.lock().end(inputs)?;
        Some((used, machine))
    }

    /// The workspace of a job, including the uploads so far.
    pub fn workspace_of(&self, job: JobId) -> Option<Workspace<TreeBytes>> {
        self.server.inodes().workspace_of(job)
    }

    /// The parts of an environment's layer that a user's programs have read since the worker
    /// started.
    pub fn reads(&self, owner: u32, layer: FileId) -> LayerReads {
        self.server.reads(owner, layer)
    }

    /// Fetches the blocks of a layer that `read` lists in the background, as far as they fit the
    /// cache.
    pub fn fetch_blocks(&self, layer: &InputTree, read: &LayerReads) {
        self.server.fetch_blocks(layer, read);
    }

    /// Number of the files that the cache has evicted so far.
    pub fn evictions(&self) -> u64 {
        self.server.evictions()
    }

    /// Removes a job from the mount. Returns immediately.
    pub fn withdraw(&self, job: JobId) {
        self.take_trace(job);
        let files = self.server.inodes_mut().withdraw(job);
        // If the queue is full, the kernel keeps a stale name in its cache.
        if let Some((withdrawn, _)) = &*self.keeper.lock() {
            let _ = withdrawn.try_send(Withdrawn { job, files });
        }
    }

    /// Unmounts, even if the file system is in use.
    pub fn close(&self) {
        let Some((withdrawn, keeper)) = self.keeper.lock().take() else {
            return;
        };
        drop(withdrawn);
        if keeper.join().is_err() {
            tracing::error!("the thread of the mount has panicked");
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.close();
    }
}
