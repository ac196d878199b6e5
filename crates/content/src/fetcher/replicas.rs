//! Tracks the sources of files, and chooses the one to send the next request to.

use std::collections::BTreeMap;

use wire::{Duration, FileId, Instant, PeerId};

use super::FAST_RESPONSE;
use super::exclusion::{Exclusions, Part};

/// If a source has problems with this many files at once, the source itself is considered faulty.
pub(super) const FILES_MAX: usize = 4;
/// Time between probes of a source that has stopped answering.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default, Debug)]
pub(super) struct ReplicaState {
    pub(super) name: String,
    /// Time when data last arrived from this source.
    pub(super) silent_since: Instant,
    /// Response time of the last answered request.
    pub(super) response_time: Duration,
    /// Set after wrong data for several files. Until this time, the source is used only as a last
    /// resort.
    pub(super) rests_until: Option<Instant>,
    /// Set if the source is busy. It gets no requests until this time.
    pub(super) pauses_until: Option<Instant>,
    /// Set after a timeout. Until this time, the source is used only as a last resort.
    pub(super) slow_until: Option<Instant>,
    /// Set from a timeout until the source's next message: the time of its next probe. Meanwhile
    /// blocks are not spread to it, because each would delay its reader by another timeout.
    pub(super) probe_at: Option<Instant>,
    /// Files that the source did not have ready, and when to request them again.
    not_ready: BTreeMap<FileId, Instant>,
}

impl ReplicaState {
    pub(super) fn on_answer(&mut self, now: Instant) {
        self.silent_since = now;
        self.slow_until = None;
    }

    /// Records that the source does not have a file ready. With several such files the source
    /// itself is paused.
    pub(super) fn on_not_ready(&mut self, file: FileId, until: Instant) {
        self.not_ready.insert(file, until);
        if self.not_ready.len() >= FILES_MAX {
            self.pauses_until = Some(until);
        }
    }
}

#[derive(Default, Debug)]
pub(super) struct ReplicaStates {
    /// The sources, in order of preference.
    pub(super) order: Vec<PeerId>,
    by_peer: BTreeMap<PeerId, ReplicaState>,
}

impl ReplicaStates {
    /// Sets the list of sources and returns those that are no longer on it.
    pub(super) fn replace(&mut self, peers: &[(PeerId, String)]) -> Vec<PeerId> {
        let before = std::mem::replace(
            &mut self.order,
            peers.iter().map(|(peer, _)| *peer).collect(),
        );
        let removed: Vec<PeerId> = before
            .into_iter()
            .filter(|peer| !self.order.contains(peer))
            .collect();
        for peer in &removed {
            self.by_peer.remove(peer);
        }
        for (peer, name) in peers {
            self.by_peer.entry(*peer).or_default().name.clone_from(name);
        }
        removed
    }

    pub(super) fn is_known(&self, peer: PeerId) -> bool {
        self.by_peer.contains_key(&peer)
    }

    /// Returns a source, which must be known. The source of a pending request always is, because
    /// requests to removed sources are dropped.
    pub(super) fn get(&self, peer: PeerId) -> &ReplicaState {
        &self.by_peer[&peer]
    }

    /// Like `get`.
    pub(super) fn get_mut(&mut self, peer: PeerId) -> &mut ReplicaState {
        self.by_peer.get_mut(&peer).expect("a known holder")
    }

    /// Returns the best source that may receive a request now; `preferred` wins ties.
    pub(super) fn choose(
        &self,
        preferred: Option<PeerId>,
        exclusions: &Exclusions,
        part: Part,
        now: Instant,
    ) -> Option<PeerId> {
        let may_be_asked = |peer: &PeerId| {
            self.get(*peer).pauses_until.is_none() && !exclusions.excludes(*peer, part, now)
        };
        self.order
            .iter()
            .copied()
            .filter(may_be_asked)
            .min_by_key(|peer| {
                let ReplicaState {
                    slow_until,
                    rests_until,
                    ..
                } = self.get(*peer);
                // Among slow sources, prefer the one whose last timeout is the oldest.
                (
                    *slow_until,
                    rests_until.is_some(),
                    exclusions.has_wrong(*peer, now),
                    preferred != Some(*peer),
                )
            })
    }

    /// Chooses the source of a block so that all sources of the file share the load. They are used
    /// round-robin, but a slow source is skipped while it has outstanding requests.
    pub(super) fn in_turn(
        &self,
        turn: usize,
        exclusions: &Exclusions,
        open_requests: impl Fn(PeerId) -> usize,
        now: Instant,
    ) -> Option<PeerId> {
        let is_sound = |peer: &PeerId| {
            let ReplicaState {
                probe_at,
                rests_until,
                pauses_until,
                ..
            } = self.get(*peer);
            let is_avoided = probe_at.is_some() || rests_until.is_some() || pauses_until.is_some();
            !is_avoided && !exclusions.has_refused(*peer) && !exclusions.has_wrong(*peer, now)
        };
        let mut sound: Vec<PeerId> = self.order.iter().copied().filter(is_sound).collect();
        let first = turn.checked_rem(sound.len())?;
        sound.rotate_left(first);
        let backlog = |peer: &PeerId| {
            if self.get(*peer).response_time < FAST_RESPONSE {
                0
            } else {
                open_requests(*peer)
            }
        };
        sound.into_iter().min_by_key(backlog)
    }

    /// Records that a source is reachable.
    pub(super) fn on_message(&mut self, from: PeerId) {
        if let Some(replica) = self.by_peer.get_mut(&from) {
            replica.probe_at = None;
        }
    }

    /// Returns a source whose probe is due, and schedules its next probe.
    pub(super) fn take_probe(&mut self, now: Instant) -> Option<PeerId> {
        let is_due = |replica: &ReplicaState| replica.probe_at.is_some_and(|at| at <= now);
        let (peer, replica) = self
            .by_peer
            .iter_mut()
            .find(|(_, replica)| is_due(replica))?;
        replica.probe_at = Some(now + PROBE_INTERVAL);
        Some(*peer)
    }

    /// Clears all expired states.
    pub(super) fn expire(&mut self, now: Instant) {
        for replica in self.by_peer.values_mut() {
            for until in [
                &mut replica.rests_until,
                &mut replica.pauses_until,
                &mut replica.slow_until,
            ] {
                until.take_if(|until| *until <= now);
            }
            replica.not_ready.retain(|_, until| now < *until);
        }
    }

    /// Returns the time at which the next pause ends.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let all = self.by_peer.values();
        all.flat_map(|replica| {
            replica
                .not_ready
                .values()
                .copied()
                .chain(replica.pauses_until)
        })
        .min()
    }
}
