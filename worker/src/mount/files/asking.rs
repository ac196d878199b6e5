//! Sends file requests for workspace entries that are not stored yet, and blocks programs until
//! they are uploaded.
//!
//! A workspace has one thread while programs are waiting. The thread polls the masters, so lost
//! messages and leader changes need no special handling.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use content::workspace::NodeContent;
use node::Clock;
use sandbox::{Ancestry, origin_of};

use super::{FileServer, Missed};
use crate::core::Disturbance;
use crate::mount::fetcher::InputError;
use crate::mount::inodes::MissingEntry;
use crate::mount::kernel::Kernel;
use crate::mount::workspace::{Continuation, FetchedNews, MountedWorkspace, Need, WaitingUse};

/// The pause between two queries is the shortest wait so far divided by `PAUSE_DIVISOR`, within the
/// bounds below.
const PAUSE_DIVISOR: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_millis(3);
const PAUSE_MAX: Duration = Duration::from_millis(500);

impl<K: Kernel> FileServer<K> {
    /// Calls `then` once the entry has what is needed, or with the error for the program.
    pub(super) fn when_answered(
        self: &Arc<Self>,
        inode: u64,
        need: Need,
        missing: MissingEntry,
        reader: u32,
        then: Continuation,
    ) {
        let MissingEntry {
            workspace, path, ..
        } = missing;
        let waiting_use = WaitingUse {
            inode,
            need,
            path,
            reader,
            since: Clock::new().now(),
            then: self.waiting.add(reader, then, |then| then(Err(libc::EIO))),
        };
        let Some(waiting_use) = self.settle(waiting_use, None) else {
            return;
        };

        let mut waiting = workspace.waiting.lock();
        waiting.new.push(waiting_use);
        workspace.has_new.notify_one();
        if std::mem::replace(&mut waiting.has_thread, true) {
            return;
        }

        let server = self.clone();
        let asked = workspace.clone();
        let started = thread::Builder::new()
            .name("asking".into())
            .spawn(move || server.ask_while_waiting(&asked));
        if let Err(error) = started {
            waiting.has_thread = false;
            let error = InputError::temporary(error);
            for waiting_use in waiting.new.drain(..) {
                self.refuse(&workspace, &waiting_use, error.clone());
            }
        }
    }

    fn ask_while_waiting(&self, workspace: &MountedWorkspace) {
        let mut uses: Vec<WaitingUse> = Vec::new();
        let mut pause = Duration::ZERO;
        loop {
            let mut waiting = workspace.waiting.lock();
            workspace
                .has_new
                .wait_while_for(&mut waiting, |waiting| waiting.new.is_empty(), pause);
            uses.append(&mut waiting.new);
            uses.retain(|waiting_use| !waiting_use.then.is_taken());
            if uses.is_empty() {
                waiting.has_thread = false;
                return;
            }
            drop(waiting);

            uses = self.ask_once(workspace, uses);
            let shortest = uses.iter().map(WaitingUse::waited).min();
            pause = shortest.map_or(Duration::ZERO, |wait| {
                (wait / PAUSE_DIVISOR).clamp(PAUSE_MIN, PAUSE_MAX)
            });
        }
    }

    /// Queries the masters once, and returns the accesses that must keep waiting.
    fn ask_once(&self, workspace: &MountedWorkspace, mut uses: Vec<WaitingUse>) -> Vec<WaitingUse> {
        // The last response may already cover accesses that arrived after it was requested.
        uses = uses
            .into_iter()
            .filter_map(|it| self.settle(it, None))
            .collect();
        let requests: BTreeSet<Vec<u8>> = uses.iter().map(WaitingUse::file_request).collect();

        let known = self.inodes().upload_count(workspace);
        let asked = known
            .ok_or_else(|| InputError::temporary("the workspace is no longer mounted"))
            .and_then(|known| workspace.source.ask(Vec::from_iter(requests), known));
        let fetched = match asked {
            Ok(fetched) => fetched,
            Err(error) => {
                for waiting_use in &uses {
                    self.refuse(
                        workspace,
                        waiting_use,
                        error.clone().about(waiting_use.path.display()),
                    );
                }
                return Vec::new();
            }
        };

        if !fetched.layers.is_empty() {
            self.inodes_mut().add_uploads(workspace, &fetched.layers);
        }
        let settle = |waiting_use| self.settle(waiting_use, Some(&fetched));
        uses.into_iter().filter_map(settle).collect()
    }

    /// Continues or fails a request, or returns it if it must keep waiting.
    fn settle(&self, waiting_use: WaitingUse, fetched: Option<&FetchedNews>) -> Option<WaitingUse> {
        let need = &waiting_use.need;
        let missing = self.inodes().missing(waiting_use.inode, need.name());
        let missing = missing.filter(|entry| match need {
            Need::Content => entry.ranges.is_empty(),
            Need::Name(_) => true,
            Need::Range(bytes) => entry.range_with(bytes).is_none(),
        });
        let Some(MissingEntry {
            workspace,
            path,
            is_directory,
            content,
            ..
        }) = missing
        else {
            waiting_use.then.take()?(Ok(()));
            return None;
        };

        let error = match content {
            NodeContent::Denied => workspace.denied(&path, is_directory),
            // A local import may have refreshed it.
            NodeContent::Changed if content::reads::is_bytecode(&path) => {
                waiting_use.then.take()?(Err(libc::EIO));
                return None;
            }
            NodeContent::Changed => workspace.changed(&path),
            NodeContent::Pending | NodeContent::Known(_) => {
                if !fetched.is_some_and(|fetched| is_overdue(&workspace, &waiting_use, fetched)) {
                    return Some(waiting_use);
                }
                workspace.not_uploaded(&path)
            }
        };
        self.refuse(&workspace, &waiting_use, error);
        None
    }

    /// Fails a request. The run is marked first, because its program may swallow the error.
    fn refuse(&self, workspace: &MountedWorkspace, waiting_use: &WaitingUse, error: InputError) {
        let Some(then) = waiting_use.then.take() else {
            return;
        };

        if error.kind != Disturbance::InputMissing {
            tracing::info!(job = %workspace.job, %error, "a file request has failed");
        }
        let affected = match origin_of(waiting_use.reader) {
            Ancestry::Child(child) => Some(Missed::Process(child)),
            Ancestry::Other => Some(Missed::Job(workspace.job)),
            Ancestry::Ended => None,
        };
        self.note_missed(affected, &error);
        then(Err(libc::EIO));
    }
}

fn is_overdue(
    workspace: &MountedWorkspace,
    waiting_use: &WaitingUse,
    fetched: &FetchedNews,
) -> bool {
    let silence = fetched.silence(&waiting_use.file_request(), waiting_use.waited());
    if silence < workspace.patience_min {
        return false;
    }

    let slot_process = match origin_of(waiting_use.reader) {
        Ancestry::Child(child) => Some(child),
        Ancestry::Other | Ancestry::Ended => None,
    };
    silence >= workspace.patience(slot_process, waiting_use.since)
}
