//! What a job takes from the shell that submits it, and the form in which the masters keep its
//! environment variables.
//!
//! See `doc/internals/decisions/0040-environment-variables.md`.

use std::collections::{BTreeMap, BTreeSet};

/// Environment variables, by name.
pub type Variables = BTreeMap<Vec<u8>, Vec<u8>>;

/// What a job has taken from the shell that submitted it.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Inherited {
    /// The names in `Invocation::environment` whose values nobody has typed. Listings show only
    /// these names.
    #[bilrost(tag(1), encoding(packed<plainbytes>))]
    pub names: BTreeSet<Vec<u8>>,
    /// The default for `HostAccess::umask`. It is not part of the key of a cached job.
    #[bilrost(2)]
    pub umask: Option<u32>,
    /// Like `umask`, for `HostAccess::stack_limit`.
    #[bilrost(3)]
    pub stack_limit: Option<u64>,
    /// The variables that look secret, and that were sent without asking. They are the reason for
    /// `Requirements::computer`.
    #[bilrost(4)]
    pub unsettled: BTreeSet<String>,
}

/// The environment variables of a job, as the masters keep them.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct EncryptedVariables {
    /// The inherited variables, and the others. They are encrypted apart, so that the jobs of a
    /// graph have equal bytes for the first, which compress.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub ciphertexts: Vec<Vec<u8>>,
    /// True if the job uses `{zg.chunk_id}`, for which the masters reserve numbers.
    #[bilrost(2)]
    pub has_chunk_ids: bool,
}

/// The fields of `Invocation` that the masters encrypt.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct PlainVariables {
    #[bilrost(tag(1), encoding(map<plainbytes, plainbytes>))]
    pub environment: Variables,
    #[bilrost(tag(2), encoding(map<plainbytes, plainbytes>))]
    pub chunk_environment: Variables,
}
