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
    pub(super) fn add(&mut self, holder: PeerId, part: Part, reason: Reason, until: Instant) {
        if let Reason::Wrong(_) = reason {
            self.wrong.insert(holder, until);
        }
        self.reasons.insert((holder, part), (until, reason));
    }

    pub(super) fn remove_holder(&mut self, holder: PeerId) {
        self.reasons.retain(|(of, _), _| *of != holder);
        self.wrong.remove(&holder);
    }

    pub(super) fn excludes(&self, holder: PeerId, part: Part, now: Instant) -> bool {
        self.reasons(holder, part, now).next().is_some()
    }

    /// Returns whether the source recently sent wrong data for the file.
    pub(super) fn has_wrong(&self, holder: PeerId, now: Instant) -> bool {
        self.wrong.get(&holder).is_some_and(|until| now < *until)
    }

    /// Returns whether the source has refused the file, however long ago.
    pub(super) fn has_refused(&self, holder: PeerId) -> bool {
        matches!(
            self.reasons.get(&(holder, Part::File)),
            Some((_, Reason::Refused(_)))
        )
    }

    pub(super) fn reasons(
        &self,
        holder: PeerId,
        part: Part,
        now: Instant,
    ) -> impl Iterator<Item = &Reason> {
        let whole = (part != Part::File).then_some(Part::File);
        let found = whole
            .into_iter()
            .chain([part])
            .filter_map(move |part| self.reasons.get(&(holder, part)));
        found
            .filter(move |(until, _)| now < *until)
            .map(|(_, reason)| reason)
    }
}
