//! Encrypted letters between the client and the workers of an agreement (ledger-rules.md,
//! "Mailbox").
//!
//! The text is encrypted as a libsodium sealed box, with the recipient's public key converted to
//! X25519.

use client::Connection;
use client::cluster::key::Secret;
use client::report::Failure;
use crypto_box::aead::OsRng;
use crypto_box::aead::rand_core::CryptoRngCore;
use ledger::action::text::{from_base64, from_hex, hex};
use ledger::mailbox::{self, Draft};
use ledger::{PublicKey, Rejection, action, public_key_of};
use serde_json::{Value, json};

use super::signing_account::SigningAccount;
use crate::ui::json_text::plain;

/// Number of blocks for which the masters keep a letter.
const TTL: u32 = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LetterText<'a> {
    /// A client asks a worker for its endpoint.
    EndpointRequest,
    Endpoint(&'a str),
}

impl LetterText<'_> {
    fn json(self, agreement: &str) -> Value {
        match self {
            Self::EndpointRequest => json!({ "agreement": agreement, "kind": "ip_request" }),
            Self::Endpoint(endpoint) => {
                json!({ "agreement": agreement, "endpoint": endpoint, "kind": "endpoint" })
            }
        }
    }
}

/// A decrypted letter.
pub struct ReceivedLetter {
    pub from: String,
    json: Value,
}

impl ReceivedLetter {
    /// Parses the letter's text. Returns `None` if the text is of an unknown kind.
    pub fn text(&self) -> Option<LetterText<'_>> {
        match self.json["kind"].as_str()? {
            "ip_request" => Some(LetterText::EndpointRequest),
            "endpoint" => self.json["endpoint"].as_str().map(LetterText::Endpoint),
            _ => None,
        }
    }
}

impl SigningAccount {
    /// Encrypts and signs a letter about an agreement to the owner of the public key `to`. Sending
    /// it twice has no further effect.
    pub fn letter(
        &self,
        cluster: [u8; 16],
        to: &str,
        agreement: &str,
        text: LetterText<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let to = public_key_of(to)?;
        let topic = agreement.strip_prefix("0x").and_then(from_hex);
        let payload = seal(&mut OsRng, &to, text.json(agreement).to_string().as_bytes());
        let invalid = || {
            Rejection::new(
                "field_invalid",
                format!("invalid public key {} or agreement '{agreement}'", hex(&to)),
            )
        };
        let (topic, payload) = topic.zip(payload).ok_or_else(invalid)?;
        Ok(Draft {
            from: self.name,
            to,
            topic,
            ttl: TTL,
            payload: &payload,
        }
        .sign(cluster, &self.secret))
    }

    /// The letters that this account has received about an agreement, newest last.
    pub fn letters(
        &self,
        connection: &mut Connection,
        agreement: &str,
    ) -> Result<Vec<ReceivedLetter>, Failure> {
        let own = hex(&action::public_key(&self.secret));
        let mut rows =
            connection.view_all(&format!("market/mailbox?to={own}&topic={agreement}"))?;
        rows.sort_by_key(|row| row["expires"].as_u64());
        let read = |row: &Value| {
            let payload = open(&self.secret, &from_base64(row["payload"].as_str()?)?)?;
            let json: Value = serde_json::from_slice(&payload).ok()?;
            // The sealed text could have been replayed from a letter about another agreement.
            (json["agreement"] == agreement).then(|| ReceivedLetter {
                from: plain(&row["from"]),
                json,
            })
        };
        Ok(rows.iter().filter_map(read).collect())
    }
}

fn seal(random: &mut impl CryptoRngCore, to: &PublicKey, text: &[u8]) -> Option<Vec<u8>> {
    crypto_box::PublicKey::from(mailbox::sealing_key(to)?)
        .seal(random, text)
        .ok()
}

fn open(secret: &Secret, sealed: &[u8]) -> Option<Vec<u8>> {
    crypto_box::SecretKey::from(mailbox::opening_key(secret))
        .unseal(sealed)
        .ok()
}

#[cfg(test)]
mod tests {
    use crypto_box::aead::rand_core::{CryptoRng, Error, RngCore};

    use super::*;

    /// A random generator that returns the ephemeral secret of the test vector: 32 bytes with the
    /// value 9.
    struct Nines;

    impl RngCore for Nines {
        fn next_u32(&mut self) -> u32 {
            0x0909_0909
        }

        fn next_u64(&mut self) -> u64 {
            0x0909_0909_0909_0909
        }

        fn fill_bytes(&mut self, bytes: &mut [u8]) {
            bytes.fill(9);
        }

        fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
            self.fill_bytes(bytes);
            Ok(())
        }
    }

    impl CryptoRng for Nines {}

    #[test]
    fn a_sealed_letter_matches_its_test_vector() {
        let text =
            r#"{"agreement":"0xe703775d0ecd2094821d47f4859c7a92ec7b4009","kind":"ip_request"}"#;
        assert_eq!(
            LetterText::EndpointRequest
                .json("0xe703775d0ecd2094821d47f4859c7a92ec7b4009")
                .to_string(),
            text
        );
        let sealed = seal(&mut Nines, &action::public_key(&[3; 32]), text.as_bytes()).unwrap();
        assert_eq!(
            hex(&sealed),
            "57db4b359f23ae5e146e4e2512056704722506348c150c14753d0c933d04d421eb98d4ef5bd858271b11a0e704d26ba4afa1cc2b4cc81d31579f52c288cc51778774b1ff933413fbbdb67e526115aa041a22d5ed253892564084294c42af0a62c3e3abae162fc1aa962d2b1d3b74070e4fbe81ade65f885cd38a37c3bea9"
        );
        assert_eq!(open(&[3; 32], &sealed).as_deref(), Some(text.as_bytes()));
        assert_eq!(open(&[2; 32], &sealed), None);
    }
}
