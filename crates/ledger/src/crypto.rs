//! Hashes and signatures: SHA-256 and Ed25519.

use std::collections::BTreeMap;

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};

use crate::Result;
use crate::packed::{halves_of, pack};
use crate::reply::require;
use crate::text::from_hex;

/// A SHA-256 hash.
pub type Digest = [u8; 32];
/// An Ed25519 public key.
pub type PublicKey = [u8; 32];
/// An Ed25519 signature.
pub type SignatureBytes = [u8; 64];

pub(crate) fn sha256(parts: &[&[u8]]) -> Digest {
    use sha2::Digest as _;
    let mut hasher = sha2::Sha256::new();
    for part in parts.iter() {
        hasher.update(part);
    }
    hasher.finalize().into()
}

/// Verifies a signature strictly (RFC 8032 without cofactor), so that nobody can alter a valid
/// signature into a second valid one.
pub(crate) fn is_signed_by(key: &PublicKey, message: &[u8], signature: &SignatureBytes) -> bool {
    VerifyingKey::from_bytes(key).is_ok_and(|key| {
        key.verify_strict(message, &Signature::from_bytes(signature))
            .is_ok()
    })
}

/// True if the key is a curve point that is not of small order. Signatures for small-order keys can
/// be forged.
pub(crate) fn is_usable(key: &PublicKey) -> bool {
    VerifyingKey::from_bytes(key).is_ok_and(|key| !key.is_weak())
}

/// Signs `message` with a secret key.
pub fn signature(secret: &[u8; 32], message: &[u8]) -> SignatureBytes {
    SigningKey::from_bytes(secret).sign(message).to_bytes()
}

/// The public key of a secret key.
pub fn public_key(secret: &[u8; 32]) -> PublicKey {
    SigningKey::from_bytes(secret).verifying_key().to_bytes()
}

/// Parses a public key of 64 hexadecimal digits.
pub fn public_key_of(text: &str) -> Result<PublicKey> {
    Ok(require!(
        from_hex(text),
        "pubkey_invalid",
        "public key '{text}' must be 64 lower-case hex digits"
    ))
}

/// The digest by which the outputs of two runs of a chunk are compared.
///
/// It covers the exit code and the BLAKE3 hashes of standard output and of each output file, by
/// path.
pub fn output_digest(
    exit_code: i32,
    stdout: &[u8; 32],
    outputs: &BTreeMap<&[u8], [u8; 32]>,
) -> Digest {
    sha256(&[b"ZGO1", &pack(&(exit_code, stdout, outputs))])
}

/// The uuid of a redundant run of a job. `holder` is an account, or the number of the run starting
/// at 1.
pub fn redundant_run_id(job: [u8; 16], holder: u64) -> [u8; 16] {
    let digest = sha256(&[b"ZGJ1", &halves_of(job), &holder.to_le_bytes()]);
    *digest.first_chunk().expect("a hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_uuid_of_a_redundant_run_matches_its_test_vector() {
        let uuid = |text| crate::text::from_uuid(text).unwrap();
        let bob: crate::Name = "bob".parse().unwrap();
        let copy = redundant_run_id(uuid("01234567-89ab-cdef-0123-456789abcdef"), bob.0);
        assert_eq!(copy, uuid("352158af-aa04-206e-fc18-e9114d70d315"));
    }

    #[test]
    fn the_output_digest_matches_its_test_vector() {
        let hash = |text| from_hex::<32>(text).unwrap();
        // BLAKE3 of "hi\n" and of "42\n".
        let stdout = hash("0b8b60248fad7ac6dfac221b7e01a8b91c772421a15b387dd1fb2d6a94aee438");
        let file = hash("a16072b1b0f8588ee724b9d9fef7771759b1a884dedd56b869049e07fee3559b");
        let digest = output_digest(0, &stdout, &BTreeMap::from([(&b"out.txt"[..], file)]));
        assert_eq!(
            digest,
            hash("986e13ac908b8e5c758230bb5950d8868e3e2eac112bdf0bc46cc75a7b1034dd")
        );
    }
}
