//! Invitation files.
//!
//! An invitation is a key pair. Masters admit connections with its public key, but allow only one
//! request on them: registering another key. This way masters never have to admit unknown keys, and
//! the new secret key never leaves its machine. The file for a server contains one invitation for
//! each of its processes.

use std::env;
use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use wire::{ClientKey, Role, parse_z85, z85};

use crate::membership::join_error::JoinError;
use crate::security::certificate::Certificate;
use crate::settings::file::masters_line;
use crate::settings::{self, Server};

/// Environment variable for the text of an invitation.
pub const JOIN_VARIABLE: &str = "ZG_JOIN";

/// The invitation of one person or process.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Invitation {
    #[serde(deserialize_with = "role")]
    pub role: Role,
    /// The invited person's account, or the account whose jobs an invited worker runs. Empty if
    /// there is no such account.
    #[serde(default)]
    pub account: String,
    /// The name of the allocation whose ephemeral worker is invited.
    pub allocation: Option<String>,
    #[serde(deserialize_with = "settings::public_key")]
    public: ClientKey,
    secret: String,
    pub masters: Vec<Server>,
}

/// The contents of an invitation file.
#[derive(Clone, Debug)]
pub enum InvitationFile {
    Single(Invitation),
    Server(Vec<Invitation>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ServerFile {
    server: Vec<Invitation>,
}

fn role<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Role, D::Error> {
    let word = String::deserialize(from)?;
    Role::from_word(&word).ok_or_else(|| serde::de::Error::custom(format!("unknown role '{word}'")))
}

impl Invitation {
    /// Creates an invitation. `certificate` holds its key pair, which the masters admit.
    pub fn new(
        role: Role,
        account: String,
        certificate: &Certificate,
        masters: Vec<Server>,
    ) -> Self {
        let secret = certificate.secret.expect("an invitation has a secret key");
        Self {
            role,
            account,
            allocation: None,
            public: certificate.public,
            secret: z85(&secret),
            masters,
        }
    }

    /// Returns the invitation's key pair.
    pub fn certificate(&self) -> Certificate {
        Certificate {
            public: self.public,
            secret: parse_z85(&self.secret),
            metadata: Default::default(),
        }
    }

    fn fields(&self) -> String {
        let mut text = format!("role = \"{}\"\n", self.role);
        if !self.account.is_empty() {
            let _ = writeln!(text, "account = \"{}\"", self.account);
        }
        if let Some(allocation) = &self.allocation {
            let _ = writeln!(text, "allocation = \"{allocation}\"");
        }
        let _ = writeln!(
            text,
            "public = \"{}\"\nsecret = \"{}\"",
            z85(&self.public.0),
            self.secret
        );
        text + &masters_line(&self.masters)
    }
}

impl InvitationFile {
    pub fn to_text(&self) -> String {
        let (verb, fields) = match self {
            Self::Single(one) => (
                if one.role == Role::Client {
                    "login"
                } else {
                    "join"
                },
                one.fields(),
            ),
            Self::Server(all) => (
                "join",
                all.iter()
                    .map(|one| format!("\n[[server]]\n{}", one.fields()))
                    .collect(),
            ),
        };
        format!(
            "# An invitation to a cluster. Keep it secret. To accept it: zg {verb} FILE\n{fields}"
        )
    }

    /// Parses the text of a file. `name` identifies its source in error messages.
    pub fn parse(text: &str, name: &str) -> Result<Self, JoinError> {
        let invalid = |why: &str| JoinError::Invitation {
            name: name.to_owned(),
            why: why.to_owned(),
        };
        let file = if text.contains("[[server]]") {
            toml::from_str(text).map(|file: ServerFile| Self::Server(file.server))
        } else {
            toml::from_str(text).map(Self::Single)
        };
        let file = file.map_err(|error| invalid(error.message()))?;
        let all = match &file {
            Self::Single(one) => std::slice::from_ref(one),
            Self::Server(all) => all,
        };
        if all.iter().any(|one| parse_z85(&one.secret).is_none()) {
            return Err(invalid("its secret is not a key"));
        }
        if all.iter().any(|one| one.masters.is_empty()) {
            return Err(invalid("it names no masters"));
        }
        Ok(file)
    }

    /// Reads an invitation file. The path `-` means standard input, and `None` means the
    /// environment variable `ZG_JOIN`.
    pub fn load(path: Option<&Path>) -> Result<Self, JoinError> {
        let Some(path) = path else {
            return Self::parse(
                &env::var(JOIN_VARIABLE).unwrap_or_default(),
                &format!("in {JOIN_VARIABLE}"),
            );
        };
        let (text, name) = if path == Path::new("-") {
            let name = PathBuf::from("on standard input");
            (crate::text::read_from(io::stdin()), name)
        } else {
            (crate::text::read(path), path.to_owned())
        };
        let text = text.map_err(|source| JoinError::Io {
            path: name.clone(),
            source,
        })?;
        Self::parse(&text, &name.to_string_lossy())
    }

    /// Returns the invitation if the file contains one for this role only.
    pub fn for_role(self, wanted: Role) -> Result<Invitation, JoinError> {
        let word = |role| {
            if role == Role::Client {
                "person"
            } else {
                Role::word(role)
            }
        };
        let (found, verb) = match self {
            Self::Single(one) if one.role == wanted => return Ok(one),
            Self::Single(one) => (
                word(one.role),
                if one.role == Role::Client {
                    "login"
                } else {
                    "join"
                },
            ),
            Self::Server(_) => ("server", "join"),
        };
        Err(JoinError::Role {
            found,
            wanted: word(wanted),
            verb,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn an_invitation(role: Role) -> Invitation {
        let masters = vec![Server {
            endpoint: "tcp://10.0.0.1:7001".into(),
            key: Certificate::new().public,
        }];
        Invitation::new(role, "ann".into(), &Certificate::new(), masters)
    }

    #[test]
    fn an_invitation_is_read_as_it_was_written() {
        let invitation = Invitation {
            allocation: Some("a-1".into()),
            ..an_invitation(Role::Worker)
        };
        let text = InvitationFile::Single(invitation.clone()).to_text();
        let read = InvitationFile::parse(&text, "x")
            .unwrap()
            .for_role(Role::Worker)
            .unwrap();
        assert_eq!(format!("{read:?}"), format!("{invitation:?}"));
        for (from, to, why) in [
            ("worker\"", "wizard\"", "wizard"),
            ("secret = \"", "secret = \"x", "secret"),
            ("masters", "mister", "x"),
        ] {
            let refused = InvitationFile::parse(&text.replacen(from, to, 1), "x")
                .unwrap_err()
                .to_string();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn an_invitation_for_another_role_names_the_right_command() {
        let server = InvitationFile::Server(vec![
            an_invitation(Role::Master),
            an_invitation(Role::Storage),
        ]);
        let refusal = |file: InvitationFile| {
            InvitationFile::parse(&file.to_text(), "x")
                .unwrap()
                .for_role(Role::Master)
                .unwrap_err()
                .to_string()
        };
        assert_eq!(
            refusal(server),
            "this invitation is for a server, not for a master: run zg join FILE"
        );
        assert!(
            refusal(InvitationFile::Single(an_invitation(Role::Client))).ends_with("zg login FILE")
        );
    }
}
