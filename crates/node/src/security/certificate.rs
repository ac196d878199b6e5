//! ZeroMQ certificate files in the format of CZMQ's zcert and pyzmq's `zmq.auth`.
//!
//! The format is ZPL: section names at the margin, indented lines `name = value` below them,
//! comments after `#`. The public file `x.key` has the sections `metadata` and `curve`, with the
//! public key in Z85. The secret file `x.key_secret` also has the secret key. Our metadata are
//! `role` (what the owner may do), `node` (its uuid) and `name` (for people).

use std::collections::BTreeMap;
use std::ffi::{CString, c_char, c_int};
use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use wire::{ClientKey, NodeId, Role};
pub use wire::{parse_z85, z85};

use crate::system::disk::replace_file;

const SIZE_MAX: u64 = 64 * 1024;

unsafe extern "C" {
    /// Derives a public key from a secret key. This function is in libzmq, but `zmq_sys` does not
    /// export it.
    fn zmq_curve_public(public: *mut c_char, secret: *const c_char) -> c_int;
}

/// A CURVE key with metadata about its owner. `secret` is set only for our own key.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    pub public: ClientKey,
    pub secret: Option<[u8; 32]>,
    pub metadata: BTreeMap<String, String>,
}

/// A certificate file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("certificate {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("certificate {}: {what}", path.display())]
    Malformed { path: PathBuf, what: Malformation },
    #[error("certificate {} has a secret key but mode {mode:04o}: run chmod 600 on it", path.display())]
    Exposed { path: PathBuf, mode: u32 },
    #[error("cannot write secret certificate {}: there is no secret key", path.display())]
    NoSecret { path: PathBuf },
}

/// What is wrong with the text of a certificate.
#[derive(Debug, thiserror::Error)]
pub enum Malformation {
    #[error("larger than {SIZE_MAX} bytes")]
    TooLarge,
    #[error("missing closing quote in {value}")]
    OpenQuote { value: String },
    #[error("{name} '{value}' is not 40 characters of Z85")]
    Key { name: String, value: String },
    #[error("no public-key in section curve")]
    NoPublicKey,
    #[error("unknown role '{word}' in metadata")]
    Role { word: String },
    #[error("node '{text}' in metadata is not a uuid")]
    Node { text: String },
    #[error("metadata {name:?} = {value:?} contains a character that is not allowed")]
    Character { name: String, value: String },
}

impl Certificate {
    /// Generates a key pair without metadata. Panics if libzmq has no CURVE; `Endpoint::open`
    /// reports that as an error.
    #[expect(
        clippy::new_without_default,
        reason = "each call gives another key, unlike a default"
    )]
    pub fn new() -> Certificate {
        let pair = zmq::CurveKeyPair::new().expect("libzmq has CURVE");
        Certificate {
            public: ClientKey(pair.public_key),
            secret: Some(pair.secret_key),
            metadata: BTreeMap::new(),
        }
    }

    /// Creates the key pair with this secret key, without metadata.
    pub fn from_secret(secret: [u8; 32]) -> Certificate {
        let text = CString::new(z85(&secret)).expect("Z85 has no zeros");
        let mut public = [0u8; 41];
        // SAFETY: the call reads 40 characters and a zero, and writes as many.
        let result = unsafe { zmq_curve_public(public.as_mut_ptr().cast(), text.as_ptr()) };
        assert_eq!(result, 0, "libzmq has CURVE");
        let public = str::from_utf8(&public[..40])
            .ok()
            .and_then(parse_z85)
            .expect("libzmq returns Z85");
        Certificate {
            public: ClientKey(public),
            secret: Some(secret),
            metadata: BTreeMap::new(),
        }
    }

    /// Adds an item of metadata.
    pub fn with(mut self, name: &str, value: impl fmt::Display) -> Certificate {
        self.metadata.insert(name.into(), value.to_string());
        self
    }

    /// Returns the certificate without its secret key.
    pub fn to_public(&self) -> Certificate {
        Certificate {
            public: self.public,
            secret: None,
            metadata: self.metadata.clone(),
        }
    }

    /// Returns the owner's role. `None` means that the owner may send only the messages of the
    /// original protocol (kinds 1 to 4).
    pub fn role(&self) -> Option<Role> {
        self.metadata
            .get("role")
            .and_then(|word| Role::from_word(word))
    }

    /// Returns the node that the key is bound to.
    pub fn node(&self) -> Option<NodeId> {
        self.metadata.get("node").and_then(|text| text.parse().ok())
    }

    pub fn name(&self) -> Option<&str> {
        self.metadata.get("name").map(String::as_str)
    }

    /// Reads a public or secret file. A secret file that other users can read is refused.
    pub fn load(path: impl AsRef<Path>) -> Result<Certificate, CertificateError> {
        let path = path.as_ref();
        let failed = |source| CertificateError::Io {
            path: path.to_owned(),
            source,
        };
        let attributes = fs::metadata(path).map_err(failed)?;
        if attributes.len() > SIZE_MAX {
            return Err(CertificateError::Malformed {
                path: path.to_owned(),
                what: Malformation::TooLarge,
            });
        }

        let text = fs::read_to_string(path).map_err(failed)?;
        let certificate =
            Certificate::parse(&text).map_err(|what| CertificateError::Malformed {
                path: path.to_owned(),
                what,
            })?;

        let mode = attributes.permissions().mode() & 0o777;
        if certificate.secret.is_some() && mode & 0o077 != 0 {
            return Err(CertificateError::Exposed {
                path: path.to_owned(),
                mode,
            });
        }
        Ok(certificate)
    }

    /// Writes the public file, and atomically replaces an old one.
    pub fn save_public(&self, path: impl AsRef<Path>) -> Result<(), CertificateError> {
        save(path.as_ref(), &self.to_public(), 0o644)
    }

    /// Writes the secret file with permissions for its owner only.
    pub fn save_secret(&self, path: impl AsRef<Path>) -> Result<(), CertificateError> {
        if self.secret.is_none() {
            return Err(CertificateError::NoSecret {
                path: path.as_ref().to_owned(),
            });
        }
        save(path.as_ref(), self, 0o600)
    }

    /// Parses the text of a file.
    pub fn parse(text: &str) -> Result<Certificate, Malformation> {
        let mut section = "";
        let mut public = None;
        let mut secret = None;
        let mut metadata = BTreeMap::new();
        for line in text.lines() {
            let content = line.trim();
            if content.is_empty() || content.starts_with('#') {
                continue;
            }
            let Some((name, value)) = content.split_once('=') else {
                section = content;
                continue;
            };

            let name = name.trim();
            let value = unquote(value.trim())?;
            match (section, name) {
                ("curve", "public-key") => public = Some(key(name, value)?),
                ("curve", "secret-key") => secret = Some(key(name, value)?),
                ("metadata", _) => {
                    metadata.insert(name.to_owned(), value.to_owned());
                }
                // Other programs may add their own sections and keys.
                _ => {}
            }
        }

        let public = ClientKey(public.ok_or(Malformation::NoPublicKey)?);
        let certificate = Certificate {
            public,
            secret,
            metadata,
        };

        // An invalid role or node must not be treated as a missing one.
        if let Some(word) = certificate.metadata.get("role")
            && certificate.role().is_none()
        {
            return Err(Malformation::Role { word: word.clone() });
        }
        if let Some(text) = certificate.metadata.get("node")
            && certificate.node().is_none()
        {
            return Err(Malformation::Node { text: text.clone() });
        }
        Ok(certificate)
    }
}

impl fmt::Display for Certificate {
    /// Writes the text of the file, with the secret key if there is one.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let warning = if self.secret.is_some() {
            "#   ZeroMQ CURVE **Secret** Certificate\n#   DO NOT PROVIDE THIS FILE TO OTHER USERS nor change its permissions.\n"
        } else {
            "#   ZeroMQ CURVE Public Certificate\n#   Exchange securely, or use a secure mechanism to verify the contents\n#   of this file after exchange.\n"
        };
        write!(f, "{warning}\nmetadata\n")?;
        for (name, value) in &self.metadata {
            writeln!(f, "    {name} = \"{value}\"")?;
        }
        writeln!(f, "curve\n    public-key = \"{}\"", z85(&self.public.0))?;
        if let Some(secret) = &self.secret {
            writeln!(f, "    secret-key = \"{}\"", z85(secret))?;
        }
        Ok(())
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secret = self.secret.map(|_| "…");
        f.debug_struct("Certificate")
            .field("public", &self.public)
            .field("secret", &secret)
            .field("metadata", &self.metadata)
            .finish()
    }
}

fn save(path: &Path, certificate: &Certificate, mode: u32) -> Result<(), CertificateError> {
    let is_line = |text: &str| !text.contains(['"', '\n', '\r', '=']);
    if let Some((name, value)) = certificate
        .metadata
        .iter()
        .find(|(name, value)| !is_line(name) || !is_line(value))
    {
        let what = Malformation::Character {
            name: name.clone(),
            value: value.clone(),
        };
        return Err(CertificateError::Malformed {
            path: path.to_owned(),
            what,
        });
    }
    replace_file(path, certificate.to_string().as_bytes(), mode).map_err(|source| {
        CertificateError::Io {
            path: path.to_owned(),
            source,
        }
    })
}

/// Parses a ZPL value: quoted, or plain text up to a comment.
fn unquote(value: &str) -> Result<&str, Malformation> {
    for quote in ['"', '\''] {
        if let Some(rest) = value.strip_prefix(quote) {
            let (inside, _) = rest
                .split_once(quote)
                .ok_or_else(|| Malformation::OpenQuote {
                    value: value.to_owned(),
                })?;
            return Ok(inside);
        }
    }
    // A `#` starts a comment only after a space, because it is also a Z85 digit.
    Ok(value.split(" #").next().unwrap_or("").trim_end())
}

fn key(name: &str, value: &str) -> Result<[u8; 32], Malformation> {
    parse_z85(value).ok_or_else(|| Malformation::Key {
        name: name.to_owned(),
        value: value.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // As `zmq.auth.create_certificates(dir, "worker", {"role": "worker", ...})` writes it: metadata
    // without quotes.
    const PYZMQ_SECRET: &str = r#"#   ****  Generated on 2024-05-01 12:00:00.123456 by pyzmq  ****
#   ZeroMQ CURVE **Secret** Certificate
#   DO NOT PROVIDE THIS FILE TO OTHER USERS nor change its permissions.

metadata
    role = worker
    node = 00112233-4455-6677-8899-aabbccddeeff
curve
    public-key = "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"
    secret-key = "D:)Q[IlAW!ahhC2ac:9*A}h:p?([4%wOTJ%JR%cs"
"#;

    #[test]
    fn a_secret_key_gives_its_public_key() {
        let pair = Certificate::new();
        assert_eq!(Certificate::from_secret(pair.secret.unwrap()), pair);
    }

    #[test]
    fn a_file_written_by_pyzmq_can_be_read() {
        let certificate = Certificate::parse(PYZMQ_SECRET).unwrap();
        // The key pair of libzmq's own CURVE test.
        assert_eq!(
            z85(&certificate.public.0),
            "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"
        );
        assert_eq!(
            z85(&certificate.secret.unwrap()),
            "D:)Q[IlAW!ahhC2ac:9*A}h:p?([4%wOTJ%JR%cs"
        );
        assert_eq!(certificate.role(), Some(Role::Worker));
        assert_eq!(
            certificate.node().unwrap().to_string(),
            "00112233-4455-6677-8899-aabbccddeeff"
        );
        assert_eq!(certificate.name(), None);
    }

    #[test]
    fn a_written_file_has_the_same_lines_as_pyzmq_and_round_trips() {
        let certificate = Certificate::parse(PYZMQ_SECRET).unwrap();
        let text = certificate.to_string();
        let lines = |text: &str| -> Vec<String> {
            text.lines()
                .filter(|line| !line.starts_with('#') && !line.is_empty())
                .map(str::to_owned)
                .collect()
        };
        let quoted = PYZMQ_SECRET
            .replace("role = worker", "role = \"worker\"")
            .replace(
                "00112233-4455-6677-8899-aabbccddeeff",
                "\"00112233-4455-6677-8899-aabbccddeeff\"",
            );
        let mut expected = lines(&quoted);
        expected.swap(1, 2);
        assert_eq!(lines(&text), expected);
        assert_eq!(Certificate::parse(&text).unwrap(), certificate);
        assert!(!certificate.to_public().to_string().contains("secret-key"));
    }

    #[test]
    fn z85_matches_libzmq() {
        for _ in 0..100 {
            let key = Certificate::new().public.0;
            assert_eq!(z85(&key), zmq::z85_encode(&key).unwrap());
            assert_eq!(parse_z85(&z85(&key)), Some(key));
        }
        assert_eq!(parse_z85(&"#".repeat(40)), None);
        assert_eq!(parse_z85(&"~".repeat(40)), None);
        assert_eq!(parse_z85("abc"), None);
    }

    #[test]
    fn files_round_trip_and_only_the_owner_can_read_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let certificate = Certificate::new()
            .with("role", Role::Storage)
            .with("node", NodeId([5; 16]))
            .with("name", "s1");
        let public = dir.path().join("s1.key");
        let secret = dir.path().join("s1.key_secret");
        certificate.save_public(&public).unwrap();
        certificate.save_secret(&secret).unwrap();
        certificate.save_secret(&secret).unwrap();
        assert_eq!(Certificate::load(&public).unwrap(), certificate.to_public());
        assert_eq!(Certificate::load(&secret).unwrap(), certificate);
        assert_eq!(
            fs::metadata(&secret).unwrap().permissions().mode() & 0o777,
            0o600
        );
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(
            Certificate::load(&secret),
            Err(CertificateError::Exposed { mode: 0o640, .. })
        ));
        assert!(matches!(
            certificate.to_public().save_secret(&secret),
            Err(CertificateError::NoSecret { .. })
        ));
    }

    #[test]
    fn an_invalid_certificate_is_refused_with_its_reason() {
        let error = |text: &str| Certificate::parse(text).unwrap_err().to_string();
        assert!(error("").contains("public-key"));
        assert!(error("curve\n  public-key = \"short\"").contains("short"));
        let curve = "curve\n  public-key = \"Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID\"\n";
        assert!(error(&format!("metadata\n  role = wizard\n{curve}")).contains("wizard"));
        assert!(error(&format!("metadata\n  node = w3\n{curve}")).contains("w3"));
        assert!(
            error(&format!("metadata\n  role = \"worker\n{curve}"))
                .contains("missing closing quote")
        );
    }

    #[test]
    fn debug_output_hides_the_secret_key() {
        let certificate = Certificate::new();
        let printed = format!("{certificate:?}");
        assert!(
            !printed.contains(&format!("{:?}", certificate.secret.unwrap())),
            "{printed}"
        );
    }
}
