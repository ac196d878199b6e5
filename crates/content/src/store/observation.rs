//! Detects changes of a cached file that a program has read directly.

use crate::Stamp;

/// The state of a cached file at the moment when a program opened it. The program's reads are not
/// checked, so this is used afterwards to detect changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Observation {
    pub(super) modifications: u64,
    /// `None` if the file was not sealed yet.
    pub(super) sealed: Option<Stamp>,
    pub(super) is_borrowed: bool,
}

impl Observation {
    pub fn was_sealed(&self) -> bool {
        self.sealed.is_some()
    }
}
