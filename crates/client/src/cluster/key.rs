//! The secret keys of ledger accounts: `accounts/NAME.key` in the cluster directory, 64 hex digits.
//!
//! Anyone who can read a key can use its account, and only a login's key can be replaced. A key is
//! therefore written to disk before it is registered, and a key file that other users can read is
//! refused.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ledger::Name;
use ledger::action::text::{from_hex, hex};

use crate::ClientError;

pub type Secret = [u8; 32];

pub fn path_of(dir: &Path, account: Name) -> PathBuf {
    dir.join("accounts").join(format!("{account}.key"))
}

/// Parses a secret key or access token: 64 hex digits.
pub fn parse(text: &str) -> Option<Secret> {
    from_hex(text.trim())
}

/// Reads the secret key of an account.
pub fn load(dir: &Path, account: Name) -> Result<Secret, ClientError> {
    let path = path_of(dir, account);
    let failed = |why: &dyn std::fmt::Display| ClientError::local(path.display(), why);
    let mut text = String::new();
    let mut file = File::open(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => ClientError::KeyUnknown {
            account,
            path: path.clone(),
        },
        _ => failed(&error),
    })?;
    if file
        .metadata()
        .map_err(|error| failed(&error))?
        .permissions()
        .mode()
        & 0o077
        != 0
    {
        return Err(ClientError::KeyOpen { path });
    }
    file.read_to_string(&mut text)
        .map_err(|error| failed(&error))?;
    parse(&text).ok_or_else(|| failed(&"expected a secret key of 64 hex digits"))
}

/// Returns the secret key of an account, and creates it if there is none.
pub fn make(dir: &Path, account: Name) -> Result<Secret, ClientError> {
    let path = path_of(dir, account);
    if !path.exists() {
        create(&path).map_err(|error| ClientError::local(path.display(), error))?;
    }
    load(dir, account)
}

fn create(path: &Path) -> io::Result<()> {
    let directory = path.parent().expect("the path contains accounts/");
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;

    let mut secret = Secret::default();
    File::open("/dev/urandom")?.read_exact(&mut secret)?;

    let fresh = path.with_extension(format!("{}.new", std::process::id()));
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&fresh)?;
    writeln!(file, "{}", hex(&secret))?;
    file.sync_all()?;

    // Unlike a rename, a hard link never replaces a key that another process has created in the
    // meantime.
    let linked = fs::hard_link(&fresh, path);
    fs::remove_file(&fresh)?;
    linked.or_else(|error| {
        if error.kind() == ErrorKind::AlreadyExists {
            Ok(())
        } else {
            Err(error)
        }
    })?;

    [
        directory,
        directory
            .parent()
            .expect("accounts/ is in the cluster directory"),
    ]
    .iter()
    .try_for_each(|dir| File::open(dir)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_created_once_and_only_its_owner_can_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let bob: Name = "bob".parse().unwrap();
        let code = |loaded: Result<Secret, ClientError>| loaded.unwrap_err().word().to_owned();
        assert_eq!(code(load(dir.path(), bob)), "key_unknown");
        let secret = make(dir.path(), bob).unwrap();
        assert_eq!(make(dir.path(), bob).unwrap(), secret);
        assert_ne!(make(dir.path(), "alice".parse().unwrap()).unwrap(), secret);

        let path = dir.path().join("accounts/bob.key");
        let mode_of = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(
            (mode_of(&path), mode_of(path.parent().unwrap())),
            (0o600, 0o700)
        );
        assert_eq!(
            fs::read_to_string(&path).unwrap(),
            format!("{}\n", hex(&secret))
        );
        assert_eq!(
            fs::read_dir(path.parent().unwrap()).unwrap().count(),
            2,
            "no temporary file is left"
        );

        for mode in [0o640, 0o604, 0o660] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert!(
                matches!(load(dir.path(), bob), Err(ClientError::KeyOpen { .. })),
                "{mode:o}"
            );
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).unwrap();
        assert_eq!(load(dir.path(), bob).unwrap(), secret);
    }
}
