//! Access tokens and their owners.

use std::fmt;

use client::cluster::key::Secret;
use ledger::Name;
use wire::{Scope, WallTime};

/// An access token: the secret key of the connections that act for its owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessToken(pub Secret);

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

/// The owner of a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TokenOwner {
    pub account: Name,
    /// True if the token belongs to an operator.
    pub is_operator: bool,
    pub scope: Scope,
    /// When the token expires; `None` means never.
    pub ends_at: Option<WallTime>,
    pub token: AccessToken,
}
