//! Replicates each file to other storage nodes.
//!
//! A client gets its receipts once the replicas exist. If a node does not accept a replica, the
//! next node is tried, and later uploads skip the failed node until it is available again. The
//! masters use the receipts to find under-replicated files, and list those files in `copy_files`
//! when enough nodes are available.

use std::collections::BTreeMap;

use wire::record::{NodeRecord, Receipt, StoredFile};
use wire::{Duration, FileClass, FileId, NodeId, PeerId, PutDone, Reader, RecordFile, Writer};

use super::disk::{DiskOrder, DiskOutput, DiskResult, Sealed};
use super::pending::{AwaitedReceipts, AwaitedReplicas, PendingOrder};
use super::{Storage, Timer};

/// Time until unavailable nodes are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl Storage {
    /// Called when a file is durable on this node. Starts replicating it, or replies at once if the
    /// file is itself a replica.
    pub(super) fn on_sealed(&mut self, client: AwaitedReceipts, is_replica: bool) {
        if is_replica {
            return self.send_receipts(&client, &[]);
        }
        self.continue_replication(AwaitedReplicas {
            client,
            asked: Vec::new(),
            stored_by: Vec::new(),
        });
    }

    /// Sends the file to the next node. If there are enough replicas or no nodes are left, sends
    /// the client its receipts.
    fn continue_replication(&mut self, mut replicas: AwaitedReplicas) {
        let file = replicas.client.sealed.file;
        let is_complete = replicas.stored_by.len() + 1 >= self.replica_targets.replicas;
        let next = self
            .replica_targets
            .next(file, &replicas.asked)
            .filter(|_| !is_complete);

        match next
            .filter(|node| !self.replica_targets.unavailable.contains(&node.node))
            .cloned()
        {
            Some(to) => {
                replicas.asked.push(to.node);
                let order = DiskOrder::Copy {
                    to: Box::new(to),
                    files: vec![file],
                    is_awaited: true,
                };
                self.order(PendingOrder::Copy { replicas }, order);
            }
            None => self.send_receipts(&replicas.client, &replicas.stored_by),
        }
    }

    pub(super) fn on_copied(&mut self, mut replicas: AwaitedReplicas, result: DiskResult) {
        let node = *replicas.asked.last().expect("a node was asked");
        if self
            .count_replicas(node, result)
            .contains(&replicas.client.sealed)
        {
            replicas.stored_by.push(node);
        }
        self.continue_replication(replicas);
    }

    /// Counts the replicas that a node has stored, and records whether the node is available.
    /// Returns the files.
    fn count_replicas(&mut self, node: NodeId, result: DiskResult) -> Vec<Sealed> {
        let Ok(DiskOutput::Copied {
            files,
            is_unavailable,
        }) = result
        else {
            unreachable!("a copy returned {result:?}")
        };

        self.counts.replicas += files.len() as u64;
        if is_unavailable {
            self.replica_targets.unavailable.insert(node);
            self.timers
                .set_earlier(Timer::Unavailable, self.now + RETRY_INTERVAL);
        } else {
            self.replica_targets.unavailable.remove(&node);
        }
        files
    }

    /// Probes each unavailable node by replicating an empty list of files to it. Without the probe,
    /// a node that has recovered would get no files as long as other nodes are available.
    pub(super) fn on_unavailable_due(&mut self) {
        let targets = &self.replica_targets;
        let is_unavailable = |node: &&NodeRecord| targets.unavailable.contains(&node.node);
        let unavailable: Vec<NodeRecord> = targets
            .others
            .iter()
            .filter(is_unavailable)
            .cloned()
            .collect();
        for to in unavailable {
            self.replicate_in_background(to, Vec::new());
        }
    }

    fn replicate_in_background(&mut self, to: NodeRecord, files: Vec<FileId>) {
        let pending = PendingOrder::BackgroundReplication { node: to.node };
        self.order(
            pending,
            DiskOrder::Copy {
                to: Box::new(to),
                files,
                is_awaited: false,
            },
        );
    }

    fn receipt(&self, node: NodeId, sealed: &Sealed) -> Receipt {
        let Sealed { file, hash, length } = *sealed;
        Receipt {
            node,
            mac: content::receipt(&self.config.receipt_key, node, file, hash, length),
        }
    }

    /// Sends `put_done` with receipts for this node and `others`.
    fn send_receipts(&mut self, client: &AwaitedReceipts, others: &[NodeId]) {
        let AwaitedReceipts {
            key,
            request,
            to,
            sealed,
        } = client;

        let mut body = Writer::new();
        for node in [&[self.config.node], others].concat() {
            body.plain(&self.receipt(node, sealed));
        }

        let fixed = PutDone {
            request: *request,
            upload: key.1,
            file_length: sealed.length,
            hash: sealed.hash,
            ..PutDone::DEFAULT
        };
        self.send(*to, &fixed, &body.bytes);
    }

    /// Handles the leader's list of under-replicated files. A list that arrives while another is
    /// being processed is ignored, because the leader sends it again.
    pub(super) fn on_replicate_files(&mut self, from: PeerId, num_files: u32, body: &[u8]) {
        let Ok(files) = Reader::new(body).slice::<FileId>(num_files as usize) else {
            return;
        };
        let is_busy = self
            .pending
            .values()
            .any(|order| matches!(order, PendingOrder::BackgroundReplication { .. }));
        if self.leader() != Some(from) || is_busy {
            return;
        }

        let mut by_target: BTreeMap<NodeId, Vec<FileId>> = BTreeMap::new();
        for file in files {
            for target in self.replica_targets.all(*file) {
                by_target.entry(target).or_default().push(*file);
            }
        }

        for to in self.replica_targets.others.clone() {
            if let Some(files) = by_target.remove(&to.node) {
                self.replicate_in_background(to, files);
            }
        }
    }

    /// Reports new replicas to the masters. If a report is lost, the masters list the file again.
    pub(super) fn on_background_copied(&mut self, node: NodeId, result: DiskResult) {
        let files = self.count_replicas(node, result);
        let Some(leader) = self.leader() else { return };

        for sealed in files {
            let Sealed { file, hash, length } = sealed;
            let receipts = [self.config.node, node]
                .map(|node| self.receipt(node, &sealed))
                .to_vec();
            let mut body = Writer::new();
            StoredFile {
                file,
                hash,
                length,
                class: FileClass::Input,
                receipts,
            }
            .encode(&mut body);

            let fixed = RecordFile {
                request: self.next_request(),
                ..RecordFile::DEFAULT
            };
            self.send(leader, &fixed, &body.bytes);
        }
    }
}
