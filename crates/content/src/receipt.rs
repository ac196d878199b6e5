//! Receipts, seals of assignments, tokens for plain bulk sockets, and the key for all of them.
//!
//! With a receipt a storage node confirms that a file is durable. It is a MAC, not a signature, so
//! anyone who can verify a receipt can also create one. Therefore only storage nodes and masters
//! have the key; workers and clients pass receipts on.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use wire::record::Seal;
use wire::{ChunkRange, FileId, Hash, JobId, NodeId};

/// Generates a receipt key.
pub fn new_receipt_key() -> io::Result<[u8; 32]> {
    let mut key = [0; 32];
    File::open("/dev/urandom")?.read_exact(&mut key)?;
    Ok(key)
}

/// Writes a receipt key to a new file with mode 0600, as 64 hexadecimal digits and a newline.
pub fn save_receipt_key(path: &Path, key: &[u8; 32]) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(format!("{}\n", wire::hex(key)).as_bytes())?;
    file.sync_all()
}

/// Reads a receipt key from a file.
pub fn load_receipt_key(path: &Path) -> io::Result<[u8; 32]> {
    let text = fs::read_to_string(path)?;
    let key = wire::parse_hex(text.trim()).and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
    key.ok_or_else(|| io::Error::other("a receipt key is 64 hexadecimal digits"))
}

/// Returns the receipt of `storage` for a durable replica of a file: a MAC over node uuid, file
/// uuid, hash and length (u64, little-endian) with the cluster's receipt key.
pub fn receipt(key: &[u8; 32], storage: NodeId, file: FileId, hash: Hash, length: u64) -> [u8; 32] {
    let mut mac = blake3::Hasher::new_keyed(key);
    mac.update(&storage.0)
        .update(&file.0)
        .update(&hash.0)
        .update(&length.to_le_bytes());
    *mac.finalize().as_bytes()
}

/// Verifies a receipt, in constant time.
pub fn verify_receipt(
    key: &[u8; 32],
    storage: NodeId,
    file: FileId,
    hash: Hash,
    length: u64,
    claimed: &[u8; 32],
) -> bool {
    // blake3::Hash compares in constant time.
    blake3::Hash::from_bytes(receipt(key, storage, file, hash, length))
        == blake3::Hash::from_bytes(*claimed)
}

/// Returns the key with which load balancers seal assignments. They cannot create receipts with it.
pub fn seal_key(key: &[u8; 32]) -> Hash {
    Hash(
        *blake3::Hasher::new_keyed(key)
            .update(b"seal")
            .finalize()
            .as_bytes(),
    )
}

/// Derives the secret of a gang. The log has only the nonces of its members, and a storage node has
/// only the key.
pub fn gang_secret(key: &[u8; 32], nonces: impl Iterator<Item = Hash>) -> Hash {
    let mut hasher = blake3::Hasher::new_keyed(key);
    hasher.update(b"gang");
    for nonce in nonces {
        hasher.update(&nonce.0);
    }
    Hash(*hasher.finalize().as_bytes())
}

/// Derives the secret key of the gateways' ledger account, so that masters can give it to a gateway
/// that joins.
pub fn gateway_key(key: &[u8; 32]) -> Hash {
    Hash(
        *blake3::Hasher::new_keyed(key)
            .update(b"gateway account")
            .finalize()
            .as_bytes(),
    )
}

/// The assignment of a range of chunks to a worker, which `seal` authenticates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SealedRange {
    pub job: JobId,
    pub range: ChunkRange,
    pub attempt: u32,
    pub epoch: u64,
    pub worker: NodeId,
}

/// Returns the proof that the range was assigned to the worker.
pub fn seal(key: Hash, sealed: &SealedRange) -> Seal {
    let SealedRange {
        job,
        range: ChunkRange { first, count },
        attempt,
        epoch,
        worker,
    } = *sealed;
    let mut mac = blake3::Hasher::new_keyed(&key.0);
    mac.update(&job.0)
        .update(&worker.0)
        .update(&epoch.to_le_bytes());
    for number in [first, count, attempt] {
        mac.update(&number.to_le_bytes());
    }
    let mac = *mac
        .finalize()
        .as_bytes()
        .first_chunk()
        .expect("32 bytes begin with 16");
    Seal {
        first: first.into(),
        count: count.into(),
        mac,
    }
}

/// Returns the token that admits a node to the plain bulk sockets of storage nodes: a MAC over its
/// uuid and eight zeros with the cluster's receipt key. It is sent unencrypted and stays valid as
/// long as the key, so plain sockets are only safe on networks without eavesdroppers.
fn bulk_token(key: &[u8; 32], node: NodeId) -> [u8; 16] {
    let mut mac = blake3::Hasher::new_keyed(key);
    // Shorter than the input of any receipt, so that a token is never a valid receipt or vice
    // versa.
    mac.update(&node.0).update(&[0; 8]);
    *mac.finalize()
        .as_bytes()
        .first_chunk()
        .expect("32 bytes begin with 16")
}

/// Returns the address of a bulk socket with the token of this node.
pub fn bulk_address(key: &[u8; 32], node: NodeId, address: &str) -> String {
    node::with_token(address, &bulk_token(key, node))
}

/// Verifies the token of a node, in constant time.
pub fn verify_bulk_token(key: &[u8; 32], node: NodeId, claimed: &[u8; 16]) -> bool {
    let padded = |token: [u8; 16]| {
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(&token);
        blake3::Hash::from_bytes(bytes)
    };
    padded(bulk_token(key, node)) == padded(*claimed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash_bytes;

    #[test]
    fn a_receipt_is_valid_for_one_node_file_hash_and_length() {
        let key = [7; 32];
        let node = NodeId([1; 16]);
        let hash = hash_bytes(b"x");
        let file = FileId::of(hash);
        let good = receipt(&key, node, file, hash, 1);
        assert!(verify_receipt(&key, node, file, hash, 1, &good));
        assert!(!verify_receipt(&[8; 32], node, file, hash, 1, &good));
        assert!(!verify_receipt(&key, NodeId([2; 16]), file, hash, 1, &good));
        assert!(!verify_receipt(&key, node, FileId([0; 16]), hash, 1, &good));
        assert!(!verify_receipt(
            &key,
            node,
            file,
            hash_bytes(b"y"),
            1,
            &good
        ));
        assert!(!verify_receipt(&key, node, file, hash, 2, &good));
    }

    #[test]
    fn a_seal_is_valid_for_one_range_attempt_epoch_and_worker() {
        let key = seal_key(&[7; 32]);
        let range = ChunkRange::new(3, 5);
        let sealed = SealedRange {
            job: JobId([1; 16]),
            range,
            attempt: 1,
            epoch: 2,
            worker: NodeId([3; 16]),
        };
        let good = seal(key, &sealed);
        assert_eq!(good.range(), range);

        for other in [
            SealedRange {
                job: JobId([9; 16]),
                ..sealed
            },
            SealedRange {
                range: ChunkRange::new(3, 6),
                ..sealed
            },
            SealedRange {
                attempt: 2,
                ..sealed
            },
            SealedRange { epoch: 3, ..sealed },
            SealedRange {
                worker: NodeId([9; 16]),
                ..sealed
            },
        ] {
            assert_ne!(seal(key, &other).mac, good.mac);
        }
        assert_ne!(seal(seal_key(&[8; 32]), &sealed).mac, good.mac);
    }

    #[test]
    fn a_token_is_valid_for_one_node_and_one_key() {
        let token = bulk_token(&[7; 32], NodeId([1; 16]));
        assert!(verify_bulk_token(&[7; 32], NodeId([1; 16]), &token));
        assert!(!verify_bulk_token(&[7; 32], NodeId([2; 16]), &token));
        assert!(!verify_bulk_token(&[8; 32], NodeId([1; 16]), &token));
    }

    #[test]
    fn a_saved_key_can_be_loaded_and_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("receipt.key");
        let key = new_receipt_key().unwrap();
        assert_ne!(key, new_receipt_key().unwrap());
        save_receipt_key(&path, &key).unwrap();
        assert_eq!(load_receipt_key(&path).unwrap(), key);
        assert!(save_receipt_key(&path, &key).is_err());
        fs::write(&path, "short").unwrap();
        assert!(load_receipt_key(&path).is_err());
    }
}
