//! Letters between clients and workers that know each other's key, but not each other's address
//! (ledger-rules.md, "Mailbox").
//!
//! Letters are not part of the ledger. Only the leader keeps them, in memory, so they are lost if
//! it fails. A sender that gets no answer sends its letter again.
//!
//! A letter is sent like a command, as
//! `ZGM1 ‖ cluster ‖ from ‖ to ‖ topic ‖ ttl ‖ payload ‖ signature`. The signature covers the
//! preceding fields, with the payload replaced by its SHA-256. The SHA-256 of these signed bytes is
//! the letter's id.

use std::collections::BTreeMap;

use ed25519_dalek::{SigningKey, VerifyingKey};

use crate::arguments::unpack;
use crate::crypto::{SignatureBytes, sha256, signature};
use crate::ledger::Ledger;
use crate::packed::{halves_of, pack};
use crate::reply::{ensure, require};
use crate::{Address, Digest, Name, PublicKey, Rejection, Reply, Result};

const MAGIC: [u8; 4] = *b"ZGM1";
/// Size in bytes of the fields before the payload.
const HEAD_SIZE: usize = 84;
pub const PAYLOAD_MAX: usize = 4096;
const TTL_MAX: u32 = 1000;
/// Maximum number of letters to one key.
const LETTERS_PER_RECIPIENT_MAX: usize = 64;
/// Maximum number of letters from one account, so that it cannot fill the mailbox alone.
pub const LETTERS_PER_SENDER_MAX: usize = 1024;
/// Maximum number of letters in total; 64 MiB with the longest payloads.
const LETTERS_MAX: usize = 16_384;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Letter {
    pub from: Name,
    /// The agreement that the letter is about.
    pub topic: Address,
    /// Height at which the letter is deleted.
    pub expires: u64,
    /// The payload, encrypted for the recipient.
    pub payload: Vec<u8>,
    pub signature: SignatureBytes,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Mailbox {
    /// The letters, keyed by recipient and id.
    letters: BTreeMap<(PublicKey, Digest), Letter>,
    /// Height at which expired letters were last deleted.
    cleared_at: u64,
}

impl Mailbox {
    /// True if these bytes are for the mailbox, not for the ledger.
    pub fn takes(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC)
    }

    /// Keeps a letter and replies with its id. Sending it again has no effect and gets the same
    /// reply.
    pub fn post(&mut self, ledger: &Ledger, bytes: &[u8]) -> Reply {
        ledger.reply(self.keep(ledger, bytes).map(|id| id.to_vec()))
    }

    fn keep(&mut self, ledger: &Ledger, bytes: &[u8]) -> Result<Digest> {
        let malformed = || Rejection::new("envelope_malformed", "not a signed letter");
        let (letter, signature) = bytes.split_last_chunk().ok_or_else(malformed)?;
        let (head, payload) = letter.split_at_checked(HEAD_SIZE).ok_or_else(malformed)?;
        if !Self::takes(bytes) {
            return Err(malformed());
        }
        let (cluster, from, to, topic, ttl) = unpack(&head[MAGIC.len()..], |from| {
            (
                from.uuid(),
                Name(from.u64()),
                from.array(),
                from.array(),
                from.u32(),
            )
        })?;

        ensure!(
            cluster == ledger.cluster,
            "cluster_mismatch",
            "the letter was signed for another cluster"
        );
        let sender = require!(
            ledger.account(from),
            "sender_unknown",
            "unknown account '{from}'"
        );
        ensure!(
            (1..=TTL_MAX).contains(&ttl),
            "ttl_invalid",
            "ttl must be 1 to {TTL_MAX} blocks, not {ttl}"
        );
        let size = payload.len();
        ensure!(
            size <= PAYLOAD_MAX,
            "field_too_long",
            "payload has {size} bytes, limit is {PAYLOAD_MAX}"
        );

        let signed = signed_bytes(head, payload);
        let is_signed = sender.signer_of(&signed, signature).is_some();
        ensure!(
            is_signed,
            "signature_invalid",
            "not signed by a valid key of '{from}'"
        );

        self.clear(ledger.height());
        let id = sha256(&[&signed]);
        if self.letters.contains_key(&(to, id)) {
            return Ok(id);
        }
        self.check_capacity(from, to, ledger.height())?;

        let expires = ledger.height() + u64::from(ttl);
        let payload = payload.to_vec();
        self.letters.insert(
            (to, id),
            Letter {
                from,
                topic,
                expires,
                payload,
                signature: *signature,
            },
        );
        Ok(id)
    }

    /// Refuses a letter if its recipient, its sender or the whole mailbox has reached the limit on
    /// letters.
    fn check_capacity(&self, from: Name, to: PublicKey, height: u64) -> Result<()> {
        let received = self.read(to, None, height).count();
        ensure!(
            received < LETTERS_PER_RECIPIENT_MAX,
            "mailbox_full",
            "this key already has {LETTERS_PER_RECIPIENT_MAX} letters"
        );

        let sent = self.letters.values().filter(|it| it.from == from).count();
        ensure!(
            sent < LETTERS_PER_SENDER_MAX,
            "mailbox_full",
            "'{from}' already has {LETTERS_PER_SENDER_MAX} letters in the mailbox"
        );

        ensure!(
            self.letters.len() < LETTERS_MAX,
            "mailbox_full",
            "the mailbox already has {LETTERS_MAX} letters"
        );
        Ok(())
    }

    /// True if at least one letter has not expired at `height`.
    pub fn has_letters(&self, height: u64) -> bool {
        self.letters.values().any(|letter| letter.expires >= height)
    }

    /// Deletes expired letters, at most once per block.
    fn clear(&mut self, height: u64) {
        if self.cleared_at < height {
            self.letters.retain(|_, letter| letter.expires > height);
            self.cleared_at = height;
        }
    }

    /// Returns the unexpired letters addressed to a key, in the order of their ids.
    pub fn read(
        &self,
        to: PublicKey,
        topic: Option<Address>,
        height: u64,
    ) -> impl Iterator<Item = (&Digest, &Letter)> {
        let all = self
            .letters
            .range((to, [0; 32])..=(to, [0xff; 32]))
            .map(|((_, id), letter)| (id, letter));
        all.filter(move |(_, letter)| {
            letter.expires > height && topic.is_none_or(|topic| topic == letter.topic)
        })
    }
}

fn signed_bytes(head: &[u8], payload: &[u8]) -> Vec<u8> {
    [head, &sha256(&[payload])].concat()
}

/// A letter to be signed.
#[derive(Clone, Copy, Debug)]
pub struct Draft<'a> {
    pub from: Name,
    pub to: PublicKey,
    pub topic: Address,
    /// Number of blocks for which the letter is kept.
    pub ttl: u32,
    pub payload: &'a [u8],
}

impl Draft<'_> {
    /// Makes the signed letter. `cluster` is in text order.
    pub fn sign(&self, cluster: [u8; 16], secret: &[u8; 32]) -> Vec<u8> {
        self.with_signature(
            cluster,
            &signature(secret, &signed_bytes(&self.head(cluster), self.payload)),
        )
    }

    /// Builds the letter from a signature that was computed elsewhere.
    pub fn with_signature(&self, cluster: [u8; 16], signature: &SignatureBytes) -> Vec<u8> {
        [&self.head(cluster), self.payload, signature].concat()
    }

    fn head(&self, cluster: [u8; 16]) -> Vec<u8> {
        pack(&(
            MAGIC,
            halves_of(cluster),
            self.from,
            self.to,
            self.topic,
            self.ttl,
        ))
    }
}

/// Returns the X25519 key with which a payload is sealed for an account, or `None` if `key` is not
/// a point on the curve.
pub fn sealing_key(key: &PublicKey) -> Option<[u8; 32]> {
    VerifyingKey::from_bytes(key)
        .ok()
        .map(|key| key.to_montgomery().to_bytes())
}

/// The secret X25519 key with which an account opens payloads sealed for it.
pub fn opening_key(secret: &[u8; 32]) -> [u8; 32] {
    SigningKey::from_bytes(secret).to_scalar_bytes()
}
