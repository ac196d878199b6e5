//! Ids: nodes, jobs and files have uuids, connections have local numbers.

use std::fmt;
use std::str::FromStr;

use uuid::Uuid;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::encoding::{Encoding, encodings, field_as};
use crate::{AccountId, DecodeError, Reader, Writer};

/// A text that is not a valid id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{value}' is not a {kind}: expected {expected}")]
pub struct ParseIdError {
    pub value: String,
    pub kind: &'static str,
    pub expected: &'static str,
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
        )]
        #[repr(C)]
        pub struct $name(pub [u8; 16]);

        impl $name {
            /// All zero: no id. In a `worker_status`, the node itself.
            pub const NIL: Self = Self([0; 16]);

            pub fn is_nil(self) -> bool {
                self == Self::NIL
            }

            /// Creates an id from the two big-endian halves that are sent.
            pub fn from_halves(upper: u64, lower: u64) -> Self {
                Self(Uuid::from_u64_pair(upper, lower).into_bytes())
            }

            /// Returns the two big-endian halves, `(upper, lower)`.
            pub fn halves(self) -> (u64, u64) {
                Uuid::from_bytes(self.0).as_u64_pair()
            }
        }

        field_as!($name, [u8; 16], PlainBytes, empty $name::NIL, to |id| id.0, from |bytes| Some($name(bytes)));

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                Uuid::from_bytes(self.0).as_hyphenated().fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                match Uuid::try_parse(text) {
                    Ok(id) => Ok(Self(id.into_bytes())),
                    Err(_) => Err(ParseIdError { value: text.into(), kind: $kind, expected: "a uuid" }),
                }
            }
        }
    };
}

uuid_id!(
    /// Id of a node or client: a uuid v4, created at the first start and kept in the data
    /// directory.
    NodeId,
    "node id"
);
uuid_id!(
    /// Id of a job, created by the client: a uuid v7, or a uuid v8 if it is derived from an
    /// idempotency key. A retried submit has the same id, so it is the same job.
    JobId,
    "job id"
);
uuid_id!(
    /// Id of a file: a uuid v8 derived from the BLAKE3 hash of its content.
    FileId,
    "file id"
);
uuid_id!(
    /// Id of a stream: a uuid v4, created by the client. It is secret, because a relay connects the
    /// peers that use it.
    StreamId,
    "stream id"
);

impl StreamId {
    /// Creates a random id. For clients only.
    pub fn random() -> Self {
        Self(Uuid::new_v4().into_bytes())
    }
}

impl NodeId {
    /// Creates a random id. For shells only; cores receive their ids.
    pub fn random() -> Self {
        Self(Uuid::new_v4().into_bytes())
    }
}

/// Marks the ids that `JobId::keyed` makes.
const KEYED_MARK: &[u8; 3] = b"key";

impl JobId {
    /// Creates a time-ordered id. For clients only.
    pub fn now() -> Self {
        Self(Uuid::now_v7().into_bytes())
    }

    /// Derives an id from the hash of an idempotency key. Such an id can be guessed, so its last
    /// bytes identify `account`, and masters accept the id only from that account.
    pub fn keyed(hash: Hash, account: AccountId) -> Self {
        let mut end = Self::NIL;
        end.0[9..12].copy_from_slice(KEYED_MARK);
        // FNV-1a of the name.
        let name = account.name().unwrap_or_default();
        let mark = name.bytes().fold(0x811c_9dc5u32, |mark, byte| {
            (mark ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        });
        end.0[12..].copy_from_slice(&mark.to_be_bytes());
        end.part(hash)
    }

    /// Derives the id of one of a graph's jobs from the graph's id, `self`. Both ids are tied to
    /// the same account.
    pub fn part(self, hash: Hash) -> Self {
        let mut bytes = FileId::of(hash).0;
        bytes[9..].copy_from_slice(&self.0[9..]);
        Self(bytes)
    }

    /// Returns true if `account` may use this id: it is not derived from another account's
    /// idempotency key.
    pub fn is_free_for(self, account: AccountId) -> bool {
        let is_keyed = self.0[6] >> 4 == 8 && self.0[9..12] == *KEYED_MARK;
        !is_keyed || self.0[9..] == Self::keyed(Hash::NIL, account).0[9..]
    }

    /// Returns the id in hexadecimal, without hyphens.
    pub fn simple(self) -> String {
        Uuid::from_bytes(self.0).as_simple().to_string()
    }
}

impl FileId {
    /// Returns the id of the content with this hash: the first 16 bytes, with version 8 and the
    /// variant of RFC 9562.
    pub fn of(hash: Hash) -> Self {
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&hash.0[..16]);
        Self(Uuid::new_v8(bytes).into_bytes())
    }

    /// Returns true if this id belongs to content with this hash. Only 122 bits are compared; the
    /// file record has the whole hash.
    pub fn names(self, hash: Hash) -> bool {
        Self::of(hash) == self
    }
}

/// A BLAKE3-256 hash.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    FromBytes,
    IntoBytes,
    KnownLayout,
    Immutable,
    Unaligned,
)]
#[repr(C)]
pub struct Hash(pub [u8; 32]);

impl Hash {
    /// All zero: unknown hash.
    pub const NIL: Self = Self([0; 32]);

    pub fn is_nil(self) -> bool {
        self == Self::NIL
    }
}

field_as!(Hash, [u8; 32], PlainBytes, empty Hash::NIL, to |hash| hash.0, from |bytes| Some(Hash(bytes)));

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::hex(&self.0))
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hash({})", &crate::hex(&self.0)[..12])
    }
}

/// The public key of a CURVE certificate.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    FromBytes,
    IntoBytes,
    KnownLayout,
    Immutable,
    Unaligned,
)]
#[repr(C)]
pub struct ClientKey(pub [u8; 32]);

field_as!(ClientKey, [u8; 32], PlainBytes, empty ClientKey([0; 32]), to |key| key.0, from |bytes| Some(ClientKey(bytes)));

impl fmt::Debug for ClientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClientKey({})", &crate::hex(&self.0)[..12])
    }
}

/// Identifies one boot of a node: a start counter in the high half, random bits in the low half.
/// Later boots are greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct BootNonce(pub u64);

field_as!(BootNonce, u64, Varint, empty BootNonce::NONE, to |boot| boot.0, from |number| Some(BootNonce(number)));

impl BootNonce {
    /// A value that stands for no boot. It is less than every real boot nonce.
    pub const NONE: Self = Self(0);

    /// Creates a boot nonce. `start_counter` starts at 1. `random` distinguishes two nodes that
    /// started from clones of the same disk.
    pub fn new(start_counter: u32, random: u32) -> Self {
        Self(u64::from(start_counter) << 32 | u64::from(random))
    }

    /// Returns the number of starts of the node, this one included.
    pub fn start_counter(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

/// A connection of this process. The shell assigns the number; it is never sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PeerId(pub u64);

/// A file, or a piece of one, written `<uuid>` or `<uuid>@<offset>+<length>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileAddress {
    pub file: FileId,
    /// `(offset, length)` in bytes; `None` for the whole file.
    pub piece: Option<(u64, u64)>,
}

impl FileAddress {
    /// Returns this piece without its first `offset` bytes. `None` if nothing remains, or if it is
    /// a whole file.
    pub fn skip(self, offset: u64) -> Option<Self> {
        let (begin, length) = self.piece?;
        (offset < length).then(|| Self {
            piece: Some((begin + offset, length - offset)),
            ..self
        })
    }

    /// Returns the last `size` bytes of this piece, or all of it if it is shorter. `None` as for
    /// `skip`.
    pub fn last(self, size: u64) -> Option<Self> {
        let (_, length) = self.piece?;
        self.skip(length.saturating_sub(size))
    }
}

impl fmt::Display for FileAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.piece {
            None => self.file.fmt(f),
            Some((offset, length)) => write!(f, "{}@{offset}+{length}", self.file),
        }
    }
}

impl FromStr for FileAddress {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let wrong = || ParseIdError {
            value: text.into(),
            kind: "file address",
            expected: "<uuid> or <uuid>@<offset>+<length>",
        };
        let Some((file, piece)) = text.split_once('@') else {
            return Ok(Self {
                file: text.parse().map_err(|_| wrong())?,
                piece: None,
            });
        };
        let (offset, length) = piece.split_once('+').ok_or_else(wrong)?;
        let piece = (
            offset.parse().map_err(|_| wrong())?,
            length.parse().map_err(|_| wrong())?,
        );
        Ok(Self {
            file: file.parse().map_err(|_| wrong())?,
            piece: Some(piece),
        })
    }
}

encodings! {
    NodeId: |id, to| to.plain(id), |from| Ok(*from.plain()?);
    JobId: |id, to| to.plain(id), |from| Ok(*from.plain()?);
    FileId: |id, to| to.plain(id), |from| Ok(*from.plain()?);
    Hash: |hash, to| to.plain(hash), |from| Ok(*from.plain()?);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_id_is_the_hash_with_version_and_variant_set() {
        let id = FileId::of(Hash([0xff; 32]));
        assert_eq!(id.to_string(), "ffffffff-ffff-8fff-bfff-ffffffffffff");
        assert!(id.names(Hash([0xff; 32])));
        assert!(!id.names(Hash([0; 32])));
    }

    #[test]
    fn halves_are_big_endian() {
        let id: NodeId = "00112233-4455-6677-8899-aabbccddeeff".parse().unwrap();
        assert_eq!(id.halves(), (0x0011_2233_4455_6677, 0x8899_aabb_ccdd_eeff));
        assert_eq!(NodeId::from_halves(id.halves().0, id.halves().1), id);
    }

    #[test]
    fn a_file_address_round_trips_through_text() {
        for text in [
            "ffffffff-ffff-8fff-bfff-ffffffffffff",
            "ffffffff-ffff-8fff-bfff-ffffffffffff@12+0",
        ] {
            assert_eq!(text.parse::<FileAddress>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "x",
            "ffffffff-ffff-8fff-bfff-ffffffffffff@1",
            "ffffffff-ffff-8fff-bfff-ffffffffffff@-1+2",
        ] {
            assert!(text.parse::<FileAddress>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_later_boot_is_greater_than_an_earlier_one() {
        assert!(BootNonce::new(2, 0) > BootNonce::new(1, u32::MAX));
        assert!(BootNonce::new(1, 0) > BootNonce::NONE);
    }
}
