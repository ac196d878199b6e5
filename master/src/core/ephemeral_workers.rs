//! Detects ephemeral workers that have exited without deregistering, for example because their
//! allocation was killed.
//!
//! Silence counts only while this master leads, because workers cannot report while there is no
//! leader.

use std::collections::BTreeMap;

use wire::change::NodeStep;
use wire::{BootNonce, ChangeNode, Duration, FixedPart, Instant, Kind, NodeId, Record};

use super::Core;
use super::backlog::RequestKey;

/// Time between two checks of all ephemeral workers.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The leader's view of the ephemeral workers.
#[derive(Debug, Default)]
pub(super) struct EphemeralWorkerWatch {
    /// Time at which this leader first saw each ephemeral worker's key.
    noticed: BTreeMap<NodeId, Instant>,
    check_at: Instant,
}

impl Core {
    /// Removes the ephemeral workers that have been silent for too long.
    pub(super) fn consider_ephemeral_workers(&mut self, now: Instant) {
        if !self.is_ready() || self.is_disk_full || now < self.ephemeral_workers.check_at {
            return;
        }

        let before = &self.ephemeral_workers.noticed;
        let noticed = self
            .state
            .directory
            .ephemeral_workers()
            .map(|node| (node, before.get(&node).copied().unwrap_or(now)));
        self.ephemeral_workers = EphemeralWorkerWatch {
            noticed: noticed.collect(),
            check_at: now + CHECK_INTERVAL,
        };

        let silence_max = self
            .config
            .timings
            .ephemeral_silence_ms
            .max(self.config.timings.grace_ms);
        let is_gone = |(node, noticed_at): &(&NodeId, &Instant)| {
            now.since(**noticed_at) >= silence_max
                && !self.presence.is_alive(**node, now, silence_max)
        };
        let gone: Vec<NodeId> = self
            .ephemeral_workers
            .noticed
            .iter()
            .filter(is_gone)
            .map(|(node, _)| *node)
            .collect();

        for node in gone {
            let leave = NodeStep::Leave {
                boot: BootNonce(u64::MAX),
            }
            .to_record();
            let frame = ChangeNode {
                subject: node,
                ..ChangeNode::DEFAULT
            }
            .frame(self.config.node, &leave);
            self.propose_own(
                RequestKey::EphemeralWorkerGone { node },
                Kind::ChangeNode,
                frame,
            );
        }
    }
}
