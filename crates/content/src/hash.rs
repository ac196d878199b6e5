//! BLAKE3 hashes, and how the content of a file is verified.

use std::io::{self, Read};

use wire::{FileId, Hash};

/// Hashes content piece by piece.
#[derive(Clone, Debug, Default)]
pub struct Hasher(blake3::Hasher);

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the hash of all bytes so far.
    pub fn finish(&self) -> Hash {
        Hash(*self.0.finalize().as_bytes())
    }
}

impl io::Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// How the content of a file is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// The content must have this hash.
    Hash(Hash),
    /// The content's hash must match the 122 bits in this id.
    Id(FileId),
    /// Any content is accepted; for data that this process wrote itself.
    Anything,
}

impl Expected {
    pub fn is_met_by(self, hash: Hash) -> bool {
        match self {
            Self::Hash(expected) => expected == hash,
            Self::Id(file) => file.names(hash),
            Self::Anything => true,
        }
    }
}

/// Returns the plain BLAKE3-256 hash of `bytes`, as printed by `b3sum`.
pub fn hash_bytes(bytes: &[u8]) -> Hash {
    Hash(*blake3::hash(bytes).as_bytes())
}

/// Reads `source` to its end and returns its hash and length.
pub fn hash_file(source: impl Read) -> io::Result<(Hash, u64)> {
    let mut hasher = Hasher::default();
    hasher.0.update_reader(source)?;
    Ok((hasher.finish(), hasher.0.count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_have_the_same_hash_as_the_whole() {
        let mut hasher = Hasher::default();
        hasher.update(b"he");
        hasher.update(b"llo");
        assert_eq!(hasher.finish(), hash_bytes(b"hello"));
        assert_eq!(hash_file(&b"hello"[..]).unwrap(), (hash_bytes(b"hello"), 5));
    }

    #[test]
    fn the_hash_is_plain_blake3() {
        let empty = "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262";
        assert_eq!(hash_bytes(b"").to_string(), empty);
    }
}
