//! The holders of files, and which of them to ask next.

use std::collections::BTreeMap;

use wire::{Duration, FileId, Instant, PeerId};

use super::exclusion::{Exclusions, Part};

/// If a holder has problems with this many files at once, the holder itself is considered faulty.
pub(super) const FILES_MAX: usize = 4;

#[derive(Default, Debug)]
pub(super) struct HolderView {
    pub(super) name: String,
    /// Time when data last arrived from this holder.
    pub(super) silent_since: Instant,
    /// Response time of the last answered request.
    pub(super) response_time: Duration,
    /// Set after wrong data for several files. Until this time, the holder is used only as a last resort.
    pub(super) rests_until: Option<Instant>,
    /// Set if the holder is busy. It gets no requests until this time.
    pub(super) pauses_until: Option<Instant>,
    /// Set after a timeout. Until this time, the holder is used only as a last resort.
    pub(super) slow_until: Option<Instant>,
    /// Files that it did not have ready, and when to ask for them again.
    not_ready: BTreeMap<FileId, Instant>,
}

impl HolderView {
    pub(super) fn on_answer(&mut self, now: Instant) {
        self.silent_since = now;
        self.slow_until = None;
    }

    /// Records that the holder does not have a file ready. With several such files the holder itself is paused.
    pub(super) fn on_not_ready(&mut self, file: FileId, until: Instant) {
        self.not_ready.insert(file, until);
        if self.not_ready.len() >= FILES_MAX {
            self.pauses_until = Some(until);
        }
    }
}

#[derive(Default, Debug)]
pub(super) struct HolderViews {
    /// In order of preference.
    pub(super) order: Vec<PeerId>,
    by_peer: BTreeMap<PeerId, HolderView>,
}

impl HolderViews {
    /// Sets the list of holders and returns those that are no longer on it.
    pub(super) fn replace(&mut self, peers: &[(PeerId, String)]) -> Vec<PeerId> {
        let before = std::mem::replace(&mut self.order, peers.iter().map(|(peer, _)| *peer).collect());
        let removed: Vec<PeerId> = before.into_iter().filter(|peer| !self.order.contains(peer)).collect();
        removed.iter().for_each(|peer| drop(self.by_peer.remove(peer)));
        for (peer, name) in peers {
            self.by_peer.entry(*peer).or_default().name.clone_from(name);
        }
        removed
    }

    pub(super) fn is_known(&self, peer: PeerId) -> bool {
        self.by_peer.contains_key(&peer)
    }

    /// Returns a holder, which must be known. The holder of a pending request always is, because requests to removed
    /// holders are dropped.
    pub(super) fn get(&self, peer: PeerId) -> &HolderView {
        &self.by_peer[&peer]
    }

    /// Like `get`.
    pub(super) fn get_mut(&mut self, peer: PeerId) -> &mut HolderView {
        self.by_peer.get_mut(&peer).expect("a known holder")
    }

    /// The best holder that may be asked now; `preferred` wins among equals.
    pub(super) fn choose(
        &self,
        preferred: Option<PeerId>,
        exclusions: &Exclusions,
        part: Part,
        now: Instant,
    ) -> Option<PeerId> {
        let may_be_asked =
            |peer: &PeerId| self.get(*peer).pauses_until.is_none() && !exclusions.excludes(*peer, part, now);
        self.order.iter().copied().filter(may_be_asked).min_by_key(|peer| {
            let HolderView { slow_until, rests_until, .. } = self.get(*peer);
            // Among slow holders, prefer the one whose last timeout is the oldest.
            (*slow_until, rests_until.is_some(), exclusions.has_wrong(*peer, now), preferred != Some(*peer))
        })
    }

    /// Clears all expired states.
    pub(super) fn expire(&mut self, now: Instant) {
        for holder in self.by_peer.values_mut() {
            for until in [&mut holder.rests_until, &mut holder.pauses_until, &mut holder.slow_until] {
                until.take_if(|until| *until <= now);
            }
            holder.not_ready.retain(|_, until| now < *until);
        }
    }

    /// When the next pause ends.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let all = self.by_peer.values();
        all.flat_map(|holder| holder.not_ready.values().copied().chain(holder.pauses_until)).min()
    }
}
