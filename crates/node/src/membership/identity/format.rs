//! The format version of a data directory, which is recorded in its `FORMAT` file.
//!
//! A directory in an unknown format is refused before anything in it changes. A used directory
//! without the file has format 1, so `FORMAT` is written first. Opening a directory never raises its
//! format: until the masters have switched, the previous build still runs in it.

use std::path::Path;

use wire::DATA_FORMAT;

use super::{IdentityError, read_line};
use crate::system::disk::replace_file;

const FORMAT: &str = "FORMAT";

/// Fails if `dir` has data in an unknown format. It only reads, and `dir` need not exist.
pub fn check(dir: &Path) -> Result<(), IdentityError> {
    let is_used = ["LOCK", "NODE"].iter().any(|name| dir.join(name).exists());
    if !is_used {
        return Ok(());
    }

    let stated = read_line(&dir.join(FORMAT)).map_err(|source| IdentityError::Io {
        dir: dir.to_owned(),
        what: "cannot read FORMAT",
        source,
    })?;
    let stated = stated.unwrap_or_else(|| "1".to_owned());
    let found = stated.parse().map_err(|_| IdentityError::Damaged {
        path: dir.join(FORMAT),
        value: stated,
        expected: "a number",
    })?;
    wire::check_data_format(found).map_err(|why| IdentityError::OtherFormat {
        dir: dir.to_owned(),
        why,
    })
}

/// Checks the format of `dir`, and records it if the directory is new.
pub(crate) fn check_or_record(dir: &Path) -> Result<(), IdentityError> {
    check(dir)?;

    let path = dir.join(FORMAT);
    if path.exists() {
        return Ok(());
    }
    let text = format!("{DATA_FORMAT}\n");
    replace_file(&path, text.as_bytes(), 0o644).map_err(|source| IdentityError::Io {
        dir: dir.to_owned(),
        what: "cannot write FORMAT",
        source,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::NodeIdentity;

    const NODE: (&str, &str) = ("NODE", "07070707-0707-0707-0707-070707070707\n");
    const BOOT: (&str, &str) = ("BOOT", "3\n");

    #[test]
    fn a_directory_of_any_release_opens_and_keeps_its_format() {
        for format in 8..=wire::DATA_FORMAT {
            let dir = tempfile::tempdir().unwrap();
            let stated = format!("{format}\n");
            for (name, text) in [NODE, BOOT, ("FORMAT", &stated)] {
                fs::write(dir.path().join(name), text).unwrap();
            }

            NodeIdentity::open(dir.path(), None).unwrap();

            let after = fs::read_to_string(dir.path().join("FORMAT")).unwrap();
            assert_eq!(after, stated);
        }
    }

    #[test]
    fn a_directory_in_an_unknown_format_is_refused_and_left_untouched() {
        for (files, words) in [
            (&[NODE, BOOT][..], "has format 1,"),
            // A master that was restored, but has not started since.
            (&[("LOCK", "")], "has format 1,"),
            (&[NODE, BOOT, ("FORMAT", "99\n")], "has format 99,"),
            (&[NODE, BOOT, ("FORMAT", "x\n")], "expected a number"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for (name, text) in files {
                fs::write(dir.path().join(name), text).unwrap();
            }

            let refused = NodeIdentity::open(dir.path(), None).unwrap_err();

            assert!(refused.to_string().contains(words), "{refused}");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), files.len());
            for (name, text) in files {
                assert_eq!(fs::read_to_string(dir.path().join(name)).unwrap(), *text);
            }
        }
    }
}
