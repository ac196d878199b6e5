//! Exclusions: parts of a file that are temporarily not requested from a source.
//!
//! Wrong data excludes a source only for that part of that file, and only for a few seconds: its
//! replica may have been repaired since.

use std::collections::BTreeMap;

use wire::{Instant, PeerId};

use crate::FetchError;

/// A part of a file: the unit of requests and exclusions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Part {
    /// The file as a whole. In an exclusion it covers the outline and all blocks; a request for it
    /// fetches only the length.
    File,
    Outline,
    Block(u64),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Reason {
    /// The source sent wrong data.
    Wrong(&'static str),
    Refused(FetchError),
    /// The source will have the file soon.
    NotReady,
}

/// The exclusions for one file.
#[derive(Default, Debug)]
pub(super) struct Exclusions {
    /// Each reason with its expiry time.
    reasons: BTreeMap<(PeerId, Part), (Instant, Reason)>,
    /// Sources that sent wrong data for this file, each with the time at which that mark expires.
    wrong: BTreeMap<PeerId, Instant>,
}

impl Exclusions {
    pub(super) fn add(&mut self, replica: PeerId, part: Part, reason: Reason, until: Instant) {
        if let Reason::Wrong(_) = reason {
            self.wrong.insert(replica, until);
        }
        self.reasons.insert((replica, part), (until, reason));
    }

    pub(super) fn remove_replica(&mut self, replica: PeerId) {
        self.reasons.retain(|(of, _), _| *of != replica);
        self.wrong.remove(&replica);
    }

    pub(super) fn excludes(&self, replica: PeerId, part: Part, now: Instant) -> bool {
        self.reasons(replica, part, now).next().is_some()
    }

    /// Returns whether the source recently sent wrong data for the file.
    pub(super) fn has_wrong(&self, replica: PeerId, now: Instant) -> bool {
        self.wrong.get(&replica).is_some_and(|until| now < *until)
    }

    /// Returns whether the source has refused the file, however long ago.
    pub(super) fn has_refused(&self, replica: PeerId) -> bool {
        matches!(
            self.reasons.get(&(replica, Part::File)),
            Some((_, Reason::Refused(_)))
        )
    }

    pub(super) fn reasons(
        &self,
        replica: PeerId,
        part: Part,
        now: Instant,
    ) -> impl Iterator<Item = &Reason> {
        let whole = (part != Part::File).then_some(Part::File);
        let found = whole
            .into_iter()
            .chain([part])
            .filter_map(move |part| self.reasons.get(&(replica, part)));
        found
            .filter(move |(until, _)| now < *until)
            .map(|(_, reason)| reason)
    }
}
