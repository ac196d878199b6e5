//! Signed commands: the envelope with sender, nonce and signature (ledger-rules.md,
//! "Signed commands").

use crate::crypto::{SignatureBytes, is_signed_by, sha256, signature};
use crate::packed::{halves_of, pack};
use crate::reply::ensure;
use crate::{Account, AccountKey, Digest, Kind, Name, PublicKey, Rejection, Result};

const MAGIC: [u8; 4] = *b"ZGC1";
const HEAD_SIZE: usize = 42;
/// Maximum size of a command in bytes, including its signature.
pub const SIZE_MAX: usize = 1 << 20;

/// A decoded command. Its signature is not verified yet.
#[derive(Clone, Copy, Debug)]
pub struct SignedCommand<'a> {
    /// The cluster's uuid, in text order.
    pub cluster: [u8; 16],
    pub account: Name,
    pub nonce: u64,
    /// The number of a `Kind`; may be unknown.
    pub kind: u16,
    pub body: &'a [u8],
    /// The signed bytes.
    message: &'a [u8],
    signature: SignatureBytes,
}

impl<'a> SignedCommand<'a> {
    pub fn decode(bytes: &'a [u8]) -> Result<Self> {
        ensure!(
            bytes.len() <= SIZE_MAX,
            "command_too_large",
            "command has {} bytes, limit is {SIZE_MAX}",
            bytes.len()
        );
        let malformed = || Rejection::new("envelope_malformed", "not a signed command");
        let (message, signature) = bytes.split_last_chunk().ok_or_else(malformed)?;
        let (head, body) = message.split_at_checked(HEAD_SIZE).ok_or_else(malformed)?;
        let (magic, cluster, account, nonce, kind, length): ([u8; 4], _, _, _, _, u32) =
            borsh::from_slice(head).map_err(|_| malformed())?;
        if magic != MAGIC || length as usize != body.len() {
            return Err(malformed());
        }
        let cluster = halves_of(cluster);
        Ok(Self {
            cluster,
            account,
            nonce,
            kind,
            body,
            message,
            signature: *signature,
        })
    }

    /// The hash by which a resent command is recognized.
    pub fn digest(&self) -> Digest {
        sha256(&[self.message])
    }

    pub fn is_signed_by(&self, key: &PublicKey) -> bool {
        is_signed_by(key, self.message, &self.signature)
    }

    /// The key of `account` that signed this command, if any.
    pub(crate) fn signer_in<'b>(&self, account: &'b Account) -> Option<&'b AccountKey> {
        account.signer_of(self.message, &self.signature)
    }

    /// Returns the key in a self-registration. The account may not have this key yet, so the
    /// command is verified with the key itself.
    pub(crate) fn registered_key(&self) -> Option<PublicKey> {
        let (name, rest) = self.body.split_first_chunk::<8>()?;
        let is_own = self.kind == Kind::RegisterAccount as u16
            && u64::from_le_bytes(*name) == self.account.0;
        rest.first_chunk().copied().filter(|_| is_own)
    }
}

/// The bytes to sign. A command consists of these bytes and the 64-byte signature.
pub fn message(cluster: [u8; 16], account: Name, nonce: u64, kind: u16, body: &[u8]) -> Vec<u8> {
    pack(&(MAGIC, halves_of(cluster), account, nonce, kind, body))
}

/// Makes a signed command. `cluster` is in text order.
pub fn sign(
    cluster: [u8; 16],
    account: Name,
    nonce: u64,
    kind: Kind,
    body: &[u8],
    secret: &[u8; 32],
) -> Vec<u8> {
    let mut command = message(cluster, account, nonce, kind as u16, body);
    command.extend(signature(secret, &command));
    command
}
