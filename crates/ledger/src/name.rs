//! Account names: up to 13 characters packed into 64 bits, as in EOSIO (ledger-rules.md,
//! "Names, assets and identifiers").

use std::fmt;
use std::str::FromStr;

use borsh::{BorshDeserialize, BorshSerialize};
use sha2::{Digest, Sha256};
use wire::AccountId;

use crate::{Rejection, Result};

const ALPHABET: &[u8; 32] = b".12345abcdefghijklmnopqrstuvwxyz";
const LENGTH_MAX: usize = 13;

/// Zero is the empty name, which no account has.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    Default,
    BorshSerialize,
    BorshDeserialize,
)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Name(pub u64);

impl Name {
    /// The id of a cluster's account in the ledger's formats: its user name if that can be packed,
    /// otherwise `u.` and ten characters of the name's hash. The masters refuse a new account whose
    /// id is taken. Empty for the operators. The id of a project `OWNER/NAME` begins with `p.`, so
    /// that nobody can search for a project name that collides with the id of a future account.
    pub fn of(account: AccountId) -> Self {
        let Some(name) = account.name() else {
            return Self::default();
        };
        name.parse().unwrap_or_else(|_| {
            let mut alias = String::from(if account.prefix().is_some() {
                "p."
            } else {
                "u."
            });
            for byte in &Sha256::digest(name)[..10] {
                alias.push(char::from(ALPHABET[1 + usize::from(byte % 31)]));
            }
            alias.parse().expect("it has 12 valid characters")
        })
    }

    /// Returns the cluster account whose name is the text of this name. This is the inverse of
    /// `Name::of`.
    pub fn account(self) -> AccountId {
        self.to_string().parse().unwrap_or_default()
    }
}

impl FromStr for Name {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self> {
        let invalid = || {
            Rejection::new(
                "name_invalid",
                format!("name '{text}' must be 1 to 13 of a-z, 1-5 and '.'"),
            )
        };
        if text.is_empty() || text.len() > LENGTH_MAX || text.ends_with('.') {
            return Err(invalid());
        }
        let mut value = 0;
        for (position, character) in text.bytes().enumerate() {
            let digit = ALPHABET
                .iter()
                .position(|known| *known == character)
                .ok_or_else(invalid)? as u64;
            // The first twelve characters take 5 bits each, starting at the most significant bit.
            // The thirteenth has only 4 bits.
            value |= match position {
                0..12 => digit << (59 - 5 * position),
                _ if digit <= 15 => digit,
                _ => return Err(invalid()),
            };
        }
        Ok(Self(value))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digit = |position: usize| match position {
            0..12 => self.0 >> (59 - 5 * position) & 31,
            _ => self.0 & 15,
        };
        let text: String = (0..LENGTH_MAX)
            .map(|position| char::from(ALPHABET[digit(position) as usize]))
            .collect();
        to.write_str(text.trim_end_matches('.'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_their_test_vectors() {
        for (text, value) in [
            ("x", 16717361816799281152),
            ("alice", 3773036822876127232),
            ("bob", 4399453885987553280),
            ("clusterjobs", 4933003632646942720),
            ("clusterreg", 4933003632775987200),
            ("zzzzzzzzzzzzj", u64::MAX),
        ] {
            assert_eq!(text.parse(), Ok(Name(value)));
            assert_eq!(Name(value).to_string(), text);
        }
        for text in [
            "wörker",
            "Alice",
            "node6",
            "a.",
            "zzzzzzzzzzzzz",
            "",
            "aaaaaaaaaaaaaa",
        ] {
            assert_eq!(
                text.parse::<Name>().unwrap_err().code,
                "name_invalid",
                "{text}"
            );
        }
    }
}
