//! The data directory: the master's identity, and how it became a member of its group.
//!
//! A master that lost its directory would have forgotten its votes and acknowledgements. So a
//! master starts without data only if the file `INITIAL_MASTERS` marks it as new. That file is
//! written by `zg cluster init`, or when the master joins with an invitation, in which case the
//! group adds it as a learner. The last step of the first start writes `MEMBERS`. If that file
//! exists, the identity and the log must exist too.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use node::{IdentityError, NodeIdentity};
use wire::NodeId;

/// Subdirectory for the log in the data directory.
pub(super) const LOG: &str = "log";
/// The file with the uuids of the group's initial masters, one per line, or `JOINED`. If the file
/// is empty, this master creates the group alone.
pub(super) const INITIAL_MASTERS: &str = "INITIAL_MASTERS";
/// Permanent copy of `INITIAL_MASTERS`, or `JOINED`.
pub(super) const MEMBERS: &str = "MEMBERS";
/// Content of `MEMBERS` if this master joined an existing group.
const JOINED: &str = "joined";

/// Reports that a master cannot start in this directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error(
        "{} contains no master. To create a cluster, run zg cluster init. To add a master to an existing cluster, \
         invite it: zg invite master. If this master has run before, its data is lost: remove it with zg node \
         remove-master and invite another one, or restore a backup: zg restore BACKUP",
        dir.display()
    )]
    Empty { dir: PathBuf },
    #[error(
        "{} is missing, but {} exists, so this master may have lost acknowledged requests and cannot start. Remove it \
         with zg node remove-master and invite another one, or restore a backup: zg restore BACKUP",
        missing.display(), beside.display()
    )]
    Torn { missing: PathBuf, beside: PathBuf },
    #[error("{} contains '{value}', expected one uuid per line", path.display())]
    Damaged { path: PathBuf, value: String },
    #[error("{}: {what}: {source}", path.display())]
    Io {
        path: PathBuf,
        what: &'static str,
        source: io::Error,
    },
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// A directory from which the master can start.
pub(super) struct DataDir {
    dir: PathBuf,
    pub(super) identity: NodeIdentity,
    /// The initial masters of the group. Empty if this master joins, or has joined, an existing
    /// group.
    pub(super) initial_masters: Vec<NodeId>,
    is_new: bool,
}

impl DataDir {
    /// Opens the directory. Nothing is created in a directory without a master, unless it contains
    /// `INITIAL_MASTERS`.
    pub(super) fn open(dir: &Path, node: Option<NodeId>) -> Result<Self, DataDirError> {
        let members_path = dir.join(MEMBERS);
        let initial_masters_path = dir.join(INITIAL_MASTERS);
        let known = read(&members_path)?;
        let text = match &known {
            Some(_) => known.clone(),
            None => read(&initial_masters_path)?,
        };

        let initial_masters = match &known {
            Some(text) => {
                for needed in ["NODE", LOG] {
                    let missing = dir.join(needed);
                    if !missing.exists() {
                        return Err(DataDirError::Torn {
                            missing,
                            beside: members_path,
                        });
                    }
                }
                parse(text, &members_path)?
            }
            None => match &text {
                Some(text) => parse(text, &initial_masters_path)?,
                None => {
                    return Err(DataDirError::Empty {
                        dir: dir.to_owned(),
                    });
                }
            },
        };

        let identity = NodeIdentity::open(dir, node)?;
        let is_joiner = text.is_some_and(|text| text.trim() == JOINED);
        let is_alone = initial_masters.is_empty() && !is_joiner;
        let initial_masters = if is_alone {
            vec![identity.node]
        } else {
            initial_masters
        };
        Ok(Self {
            dir: dir.to_owned(),
            identity,
            initial_masters,
            is_new: known.is_none(),
        })
    }

    /// Writes `MEMBERS` at the first start. Identity and log must exist.
    pub(super) fn mark_initialized(&self) -> Result<(), DataDirError> {
        if !self.is_new {
            return Ok(());
        }
        let path = self.dir.join(MEMBERS);
        let lines: String = self
            .initial_masters
            .iter()
            .map(|initial_master| format!("{initial_master}\n"))
            .collect();
        let text = if lines.is_empty() {
            format!("{JOINED}\n")
        } else {
            lines
        };
        write_new(&path, text.as_bytes()).map_err(|source| DataDirError::Io {
            path,
            what: "cannot write",
            source,
        })?;
        // `INITIAL_MASTERS` is ignored from now on, so a failure to delete it does no harm.
        let _ = fs::remove_file(self.dir.join(INITIAL_MASTERS));
        Ok(())
    }
}

/// Returns the initial masters of the group of a master that has data. The list is empty if the
/// master has joined an existing group.
pub(super) fn initial_masters_of(dir: &Path) -> Result<Vec<NodeId>, DataDirError> {
    let path = [MEMBERS, INITIAL_MASTERS]
        .map(|name| dir.join(name))
        .into_iter()
        .find(|path| path.exists());
    let path = path.ok_or_else(|| DataDirError::Empty {
        dir: dir.to_owned(),
    })?;
    parse(&read(&path)?.unwrap_or_default(), &path)
}

fn read(path: &Path) -> Result<Option<String>, DataDirError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(DataDirError::Io {
            path: path.to_owned(),
            what: "cannot read",
            source,
        }),
    }
}

fn parse(text: &str, path: &Path) -> Result<Vec<NodeId>, DataDirError> {
    if text.trim() == JOINED {
        return Ok(Vec::new());
    }
    let uuids: Result<Vec<NodeId>, _> = text.lines().map(str::parse).collect();
    uuids.map_err(|_| DataDirError::Damaged {
        path: path.to_owned(),
        value: text.trim().to_owned(),
    })
}

/// The files in `dir` whose names consist of a number and `suffix`, in order of their numbers.
pub(super) fn numbered_files(dir: &Path, suffix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .and_then(|name| name.strip_suffix(suffix));
        files.extend(
            name.and_then(|name| name.parse().ok())
                .map(|number| (number, path)),
        );
    }
    files.sort();
    Ok(files)
}

/// Creates a file atomically and durably: after a crash, it is complete or does not exist.
pub(super) fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let fresh = path.with_extension("new");
    let mut file = File::create(&fresh)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&fresh, path)?;
    let dir = path.parent().expect("the path has a parent");
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path) -> Result<DataDir, String> {
        DataDir::open(dir, None).map_err(|error| error.to_string())
    }

    fn first_start(dir: &Path) -> DataDir {
        let first = open(dir).unwrap_or_else(|refused| panic!("{refused}"));
        fs::create_dir(dir.join(LOG)).unwrap();
        first.mark_initialized().unwrap();
        first
    }

    #[test]
    fn a_master_starts_in_an_empty_directory_only_if_it_creates_or_joins_a_group() {
        let dir = tempfile::tempdir().unwrap();
        let refused = open(dir.path()).err().expect("it is refused");
        assert!(
            refused.contains("zg cluster init") && refused.contains("zg invite master"),
            "{refused}"
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

        fs::write(dir.path().join(INITIAL_MASTERS), "").unwrap();
        let first = first_start(dir.path());
        assert_eq!(first.initial_masters, [first.identity.node]);
        assert!(
            !dir.path().join(INITIAL_MASTERS).exists(),
            "INITIAL_MASTERS is deleted after the first start"
        );
        drop(first);
        let again = open(dir.path()).unwrap_or_else(|refused| panic!("{refused}"));
        assert_eq!(again.initial_masters, [again.identity.node]);

        let joiner = tempfile::tempdir().unwrap();
        fs::write(joiner.path().join(INITIAL_MASTERS), JOINED).unwrap();
        assert_eq!(first_start(joiner.path()).initial_masters, []);
        let again = open(joiner.path()).unwrap_or_else(|refused| panic!("{refused}"));
        assert_eq!(again.initial_masters, []);
    }

    #[test]
    fn an_emptied_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(INITIAL_MASTERS), "").unwrap();
        drop(first_start(dir.path()));
        for entry in fs::read_dir(dir.path()).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                fs::remove_dir_all(&path).unwrap()
            } else {
                fs::remove_file(&path).unwrap()
            }
        }
        let refused = open(dir.path()).err().expect("it is refused");
        assert!(refused.contains("zg node remove-master"), "{refused}");
    }

    #[test]
    fn a_member_without_its_log_or_identity_is_refused() {
        for lost in ["NODE", LOG] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(INITIAL_MASTERS), "").unwrap();
            drop(first_start(dir.path()));
            let path = dir.path().join(lost);
            if lost == LOG {
                fs::remove_dir(&path).unwrap()
            } else {
                fs::remove_file(&path).unwrap()
            }
            let refused = open(dir.path()).err().expect("it is refused");
            assert!(refused.contains(path.to_str().unwrap()), "{refused}");
        }
    }

    #[test]
    fn a_damaged_members_file_is_an_error_that_shows_its_content() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(MEMBERS), "m1\n").unwrap();
        for needed in ["NODE", LOG] {
            fs::create_dir(dir.path().join(needed)).unwrap();
        }
        let refused = open(dir.path()).err().expect("it is refused");
        assert!(
            refused.contains("MEMBERS") && refused.contains("m1"),
            "{refused}"
        );
    }
}
