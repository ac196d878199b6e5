//! Replicates files to other storage nodes, on threads that may block.

use std::collections::BTreeSet;
use std::sync::Arc;

use content::{
    FetchError, LocalIdentity, PutError, ReplicaAddress, ReplicaClient, ReplicaClients, Source,
    Stat, Store,
};
use node::{Clock, EndpointError};
use parking_lot::Mutex;
use wire::record::NodeRecord;
use wire::{Duration, ErrorCode, FileId, NodeId};

use crate::core::{DiskOutput, Sealed};

/// Time without progress after which replication fails.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The other node sends no messages while it verifies and syncs a file, so the timeout grows with
/// the file size: one second per this many bytes.
const BYTES_PER_SECOND: u64 = 128 << 20;
/// Maximum time for replicating one list of files, so that the replicas made so far can be reported
/// to the masters.
const LIST_TIME: Duration = Duration::from_secs(2);

/// Why another storage node does not accept replicas.
#[derive(Debug, thiserror::Error)]
enum UnavailableNode {
    #[error(transparent)]
    Connect(#[from] EndpointError),
    #[error(transparent)]
    Ask(#[from] FetchError),
    #[error(transparent)]
    Put(#[from] PutError),
}

/// The state of one thread.
pub(super) struct Replicator {
    replicas: ReplicaClients,
    store: Arc<Store>,
    /// Nodes that recently failed, shared by all threads.
    unavailable: Arc<Mutex<BTreeSet<NodeId>>>,
    clock: Clock,
}

impl Replicator {
    pub(super) fn new(
        ourselves: LocalIdentity,
        store: Arc<Store>,
        unavailable: Arc<Mutex<BTreeSet<NodeId>>>,
    ) -> Self {
        Self {
            replicas: ReplicaClients::new(ourselves),
            store,
            unavailable,
            clock: Clock::new(),
        }
    }

    /// Replicates files to the node `to` for up to `LIST_TIME`. Returns at once if a client is
    /// waiting and that node has failed recently.
    pub(super) fn replicate(
        &mut self,
        to: &NodeRecord,
        files: &[FileId],
        is_awaited: bool,
    ) -> DiskOutput {
        let unavailable = self.unavailable.clone();
        let unavailable = || unavailable.lock();
        if is_awaited && unavailable().contains(&to.node) {
            return DiskOutput::Copied {
                files: Vec::new(),
                is_unavailable: true,
            };
        }
        let mut copied = Vec::new();
        let result = self.replicate_each(to, files, &mut copied);
        if let Err(error) = &result {
            tracing::warn!(node = to.name, %error, "another storage node does not accept replicas");
            unavailable().insert(to.node);
        } else {
            unavailable().remove(&to.node);
        }
        DiskOutput::Copied {
            files: copied,
            is_unavailable: result.is_err(),
        }
    }

    /// Replicates the files one by one. Returns an error if the other node does not answer or has
    /// no disk space.
    fn replicate_each(
        &mut self,
        to: &NodeRecord,
        files: &[FileId],
        copied: &mut Vec<Sealed>,
    ) -> Result<(), UnavailableNode> {
        let store = self.store.clone();
        let clock = self.clock;
        let replica = self.replicas.to(&ReplicaAddress::of_node(to))?;
        let until = clock.now() + LIST_TIME;

        // A single small file is sent without asking first whether the other node has it.
        let is_small = |file| {
            store
                .length(file)
                .is_ok_and(|length| length < BYTES_PER_SECOND)
        };
        let known = match files {
            [file] if is_small(*file) => vec![false],
            _ => replica.have(files, REPLICATION_TIMEOUT)?,
        };

        for (file, is_known) in files.iter().zip(known) {
            // A file that may have been modified is checked first. A missing file is skipped.
            let stat = store.sealed(*file).or_else(|_| store.check(*file));
            let Ok(Stat { hash, length }) = stat else {
                continue;
            };
            let sealed = Sealed {
                file: *file,
                hash,
                length,
            };

            match if is_known {
                Ok(())
            } else {
                replicate_one(&store, replica, &sealed)
            } {
                Ok(()) => copied.push(sealed),
                Err(
                    error @ (PutError::Deadline { .. }
                    | PutError::Protocol { .. }
                    | PutError::Refused {
                        code: ErrorCode::DiskFull,
                        ..
                    }),
                ) => return Err(error.into()),
                // The problem is this file, not the node.
                Err(error) => {
                    tracing::warn!(node = to.name, %file, %error, "cannot replicate a file")
                }
            }

            if clock.now() >= until {
                break;
            }
        }
        Ok(())
    }
}

fn replicate_one(
    store: &Store,
    replica: &mut ReplicaClient,
    sealed: &Sealed,
) -> Result<(), PutError> {
    let path = store.path(sealed.file);
    let path = path.map_err(|error| PutError::Local {
        what: sealed.file.to_string(),
        why: error.to_string(),
    })?;
    let timeout = REPLICATION_TIMEOUT + Duration::from_secs(sealed.length / BYTES_PER_SECOND);
    replica
        .replicate(&mut Source::of_file(&path)?, sealed.hash, timeout)
        .map(drop)
}
