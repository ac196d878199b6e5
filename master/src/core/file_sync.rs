//! Synchronizes storage nodes with the log, in reply to their heartbeats.
//!
//! There is no separate request to delete a file. Instead, a storage node regularly receives the
//! next page of the list of files that it should have, and deletes those that are marked for
//! deletion. A lost page is sent again in the next pass over the list. By comparing the list with
//! its disk, the node also finds files that the log does not record, and files that it has lost.
//!
//! Uploads wait for all replicas, so under-replicated files exist only after a node was down, added
//! or drained. One of the nodes that have such a file is asked to replicate it. Files that cannot
//! be replicated do not delay others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use wire::{FileId, FixedPart, NodeId, NodeState, ReconcileFiles, ReplicateFiles, Role};

use super::state::State;

/// Maximum number of files per message.
const FILES_MAX: usize = 1_024;
/// Maximum number of files that are examined for one message. Most of them may belong to other
/// nodes.
const FILES_EXAMINED_MAX: usize = 8_192;
/// The highest possible file id.
const LAST: FileId = FileId([0xFF; 16]);

/// Per storage node, the file after which the next replication request and the next page start.
#[derive(Debug, Default)]
pub(super) struct FileSync {
    copied: BTreeMap<NodeId, FileId>,
    listed: BTreeMap<NodeId, FileId>,
    /// Nodes whose last page contained only files that users have deleted.
    hurried: BTreeSet<NodeId>,
}

fn empty_page(state: &State) -> ReconcileFiles {
    let generation = state.generation();
    ReconcileFiles {
        group: state.group,
        generation,
        keeps_all: state.recovery.is_deletion_paused,
        ..ReconcileFiles::DEFAULT
    }
}

impl FileSync {
    /// Returns the messages that `master` sends in reply to a heartbeat of `node`. Empty unless
    /// `node` is a storage node.
    pub(super) fn messages(
        &mut self,
        master: NodeId,
        node: NodeId,
        state: &State,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Vec<Vec<u8>> {
        if state
            .nodes
            .get(&node)
            .is_none_or(|known| known.role != Role::Storage)
        {
            return Vec::new();
        }
        let replicas = self.files_to_replicate(node, state, is_alive);
        let mut messages = Vec::new();
        if !replicas.is_empty() {
            let body: Vec<u8> = replicas.iter().flat_map(|file| file.0).collect();
            messages.push(
                ReplicateFiles {
                    num_files: replicas.len() as u32,
                    ..ReplicateFiles::DEFAULT
                }
                .frame(master, &body),
            );
        }

        messages.push(
            self.removed_page(master, node, state)
                .unwrap_or_else(|| self.next_page(master, node, state)),
        );
        messages
    }

    /// The next under-replicated files that `node` should replicate to other nodes.
    fn files_to_replicate(
        &mut self,
        node: NodeId,
        state: &State,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Vec<FileId> {
        if state.files.short.is_empty() {
            return Vec::new();
        }
        let storages = state
            .listed_nodes()
            .filter(|other| other.role == Role::Storage);
        let receivers =
            storages.filter(|other| other.state != NodeState::Draining && is_alive(other.node));
        let receivers: Vec<NodeId> = receivers.map(|other| other.node).collect();

        // One of the nodes that have a replica replicates the file, preferably a node that is not
        // drained.
        let is_source = |file: FileId| {
            let replicas = &state
                .files
                .get(file)
                .expect("under-replicated files exist")
                .replicas;
            let sources = replicas.iter().filter(|replica| is_alive(**replica));
            sources.min_by_key(|replica| state.files.leaving.contains(*replica)) == Some(&node)
                && receivers
                    .iter()
                    .any(|receiver| !replicas.contains(receiver))
        };

        let after = self.copied.get(&node).copied().unwrap_or(FileId::NIL);
        // If no file follows `after`, `last` stays nil, which starts the next pass.
        let mut files = Vec::new();
        let mut last = FileId::NIL;
        for file in state
            .files
            .short
            .range((Bound::Excluded(after), Bound::Unbounded))
            .take(FILES_EXAMINED_MAX)
        {
            last = *file;
            if is_source(*file) {
                files.push(*file);
            }
            if files.len() == FILES_MAX {
                break;
            }
        }

        self.copied.insert(node, last);
        files
    }

    /// Returns a page of the files that users have deleted. While such files exist, these pages
    /// alternate with normal pages.
    fn removed_page(&mut self, master: NodeId, node: NodeId, state: &State) -> Option<Vec<u8>> {
        let is_there = |file: &&FileId| state.files.is_at(**file, node);
        let files: Vec<FileId> = state
            .files
            .removed
            .iter()
            .filter(is_there)
            .take(FILES_MAX)
            .copied()
            .collect();
        if files.is_empty() || self.hurried.remove(&node) {
            return None;
        }
        self.hurried.insert(node);
        // The page covers an empty range of ids, so the node does not compare its other files with
        // it.
        let num_files = files.len() as u32;
        let fixed = ReconcileFiles {
            after: LAST,
            last: LAST,
            num_files,
            are_removed: true,
            ..empty_page(state)
        };
        let mut body: Vec<u8> = files.iter().flat_map(|file| file.0).collect();
        body.extend(wire::bits(files.iter().map(|_| true)));
        Some(fixed.frame(master, &body))
    }

    /// The next page of the files that `node` has according to the log.
    fn next_page(&mut self, master: NodeId, node: NodeId, state: &State) -> Vec<u8> {
        let after = self.listed.get(&node).copied().unwrap_or(FileId::NIL);
        let mut files = Vec::new();
        let mut are_condemned = Vec::new();
        let mut last = LAST;
        for (position, (id, file)) in state.files.all_after(after).enumerate() {
            if file.replicas.contains(&node) {
                files.push(id);
                // Only `removed_page` marks the others, because they bypass the trash.
                are_condemned.push(file.is_condemned && !file.is_removed);
            }
            if files.len() >= FILES_MAX || position + 1 >= FILES_EXAMINED_MAX {
                last = id;
                break;
            }
        }
        self.listed
            .insert(node, if last == LAST { FileId::NIL } else { last });
        let mut body: Vec<u8> = files.iter().flat_map(|file| file.0).collect();
        body.extend(wire::bits(are_condemned));
        let num_files = files.len() as u32;
        let fixed = ReconcileFiles {
            after,
            last,
            num_files,
            ..empty_page(state)
        };
        fixed.frame(master, &body)
    }
}
