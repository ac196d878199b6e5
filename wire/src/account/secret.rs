//! Secrets: named values of an account that jobs get as environment variables, and that no listing
//! shows.
//!
//! See `doc/internals/decisions/0024-urls-and-secrets.md`.

use std::collections::BTreeMap;
use std::fmt;

use crate::limit::KIB;
use crate::{ChunkRange, Hash, NodeId, WallTime, choice_record};

/// Maximum size of a value, in bytes.
pub const VALUE_SIZE_MAX: usize = 32 * KIB;

/// Maximum number of the secrets of a job, and of the nodes that a secret names.
pub const NAMED_MAX: usize = 32;

/// The secret with this prefix and the name of a registry has `USER:PASSWORD` for that registry.
pub const REGISTRY_PREFIX: &str = "registry:";

/// The value of a secret. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Default, bilrost::Message)]
pub struct SecretValue(#[bilrost(tag(1), encoding(plainbytes))] pub Vec<u8>);

impl fmt::Debug for SecretValue {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("(secret)")
    }
}

/// The secrets of a job, by name.
pub type SecretValues = BTreeMap<String, SecretValue>;

/// A secret to set. The leader encrypts the value before it enters the log.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NewSecret {
    #[bilrost(1)]
    pub name: String,
    #[bilrost(2)]
    pub value: SecretValue,
    /// Workers of other accounts that may get the value.
    #[bilrost(tag(3), encoding(packed))]
    pub nodes: Vec<NodeId>,
}

/// A secret in a listing.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct SecretRecord {
    #[bilrost(1)]
    pub name: String,
    #[bilrost(2)]
    pub set_at: WallTime,
    /// See `NewSecret::nodes`.
    #[bilrost(tag(3), encoding(packed))]
    pub nodes: Vec<NodeId>,
}

/// Proves that a chunk was assigned to a worker.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct AssignmentProof {
    /// Index of the chunk.
    #[bilrost(1)]
    pub chunk: u32,
    #[bilrost(2)]
    pub attempt: u32,
    #[bilrost(3)]
    pub epoch: u64,
    /// The assigned range, and its seal.
    #[bilrost(4)]
    pub range: ChunkRange,
    #[bilrost(tag(5), encoding(plainbytes))]
    pub mac: [u8; 16],
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum SecretsAnswer {
    #[bilrost(tag(1), message)]
    Values {
        values: SecretValues,
        /// Represents the values of the program's secrets in the key of a cached job. Only masters
        /// can compute it, so it cannot be used to guess the values.
        digest: Hash,
    },
    /// The worker does not hold the current attempt of this chunk.
    #[bilrost(tag(2), message)]
    NotHeld,
    /// A secret is missing, or is not for this worker.
    #[bilrost(tag(3), message)]
    Refused { why: String },
}

choice_record!(SecretsAnswer, 1 - 3);

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RegistryLogin {
    /// `USER:PASSWORD`; `None` if the owner of the task has no secret for this registry.
    #[bilrost(1)]
    pub login: Option<SecretValue>,
}
