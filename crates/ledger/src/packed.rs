//! The packed encoding of commands and replies: little-endian, no padding, lengths before texts and
//! lists (ledger-rules.md, "Encoding").

use borsh::BorshSerialize;

/// Packs a value, or several as a tuple. Borsh writes exactly the ledger's encoding.
pub(crate) fn pack(value: &impl BorshSerialize) -> Vec<u8> {
    borsh::to_vec(value).expect("writing to memory does not fail")
}

/// Converts a uuid between text order and its packed form: two halves, each little-endian. The
/// conversion is its own inverse.
pub(crate) fn halves_of(mut uuid: [u8; 16]) -> [u8; 16] {
    uuid[..8].reverse();
    uuid[8..].reverse();
    uuid
}
