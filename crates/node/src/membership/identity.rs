//! The identity of a node: its uuid and boot counter, kept in the data directory.
//!
//! The uuid never changes. The counter distinguishes the boots of the node and orders them. The
//! files `NODE` and `BOOT` have one line of text each. BOOT is written first, so a crash during the
//! first start cannot leave a NODE without a BOOT. A directory with NODE but no BOOT is therefore
//! damaged, and is refused: if the counter started at 1 again, this boot would look older than
//! earlier ones.

pub mod format;

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use wire::{BootNonce, DataFormatError, NodeId};

use crate::system::disk::{parent, replace_file};

/// The identity of a node in this boot. It locks the data directory against other processes.
#[derive(Debug)]
pub struct NodeIdentity {
    pub node: NodeId,
    pub boot: BootNonce,
    _lock: File,
}

/// A data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("data directory {} is in use by another process", dir.display())]
    InUse { dir: PathBuf },
    #[error("data directory {} {why}", dir.display())]
    OtherFormat { dir: PathBuf, why: DataFormatError },
    #[error("data directory {}: {what}: {source}", dir.display())]
    Io {
        dir: PathBuf,
        what: &'static str,
        source: io::Error,
    },
    #[error("{} contains '{value}', expected {expected}", path.display())]
    Damaged {
        path: PathBuf,
        value: String,
        expected: &'static str,
    },
    #[error("{} is missing: restore it, or start as a new node with an empty data directory", path.display())]
    BootMissing { path: PathBuf },
    #[error("data directory {} belongs to node {found}, but the settings specify {wanted}", dir.display())]
    OtherNode {
        dir: PathBuf,
        found: NodeId,
        wanted: NodeId,
    },
}

impl NodeIdentity {
    /// Opens or creates the data directory, and increments the boot counter. A new directory gets
    /// the uuid `preset`, or a random one. Fails if the directory belongs to a node other than
    /// `preset`.
    pub fn open(
        dir: impl AsRef<Path>,
        preset: Option<NodeId>,
    ) -> Result<NodeIdentity, IdentityError> {
        let dir = dir.as_ref();
        let failed = |what| {
            move |source| IdentityError::Io {
                dir: dir.to_owned(),
                what,
                source,
            }
        };
        create(dir).map_err(failed("cannot create"))?;
        let lock = lock(dir)?;

        let node_path = dir.join("NODE");
        let boot_path = dir.join("BOOT");
        let node_text = read_line(&node_path).map_err(failed("cannot read NODE"))?;
        let boot_text = read_line(&boot_path).map_err(failed("cannot read BOOT"))?;

        let known = match &node_text {
            None => None,
            Some(text) => Some(text.parse::<NodeId>().map_err(|_| IdentityError::Damaged {
                path: node_path.clone(),
                value: text.clone(),
                expected: "a uuid",
            })?),
        };
        if let (Some(found), Some(wanted)) = (known, preset)
            && found != wanted
        {
            return Err(IdentityError::OtherNode {
                dir: dir.to_owned(),
                found,
                wanted,
            });
        }

        let boots_before = match &boot_text {
            None if known.is_some() => return Err(IdentityError::BootMissing { path: boot_path }),
            None => 0,
            Some(text) => parse_start_counter(text, &boot_path)?,
        };

        let start_counter = boots_before + 1;
        write_boot(&boot_path, start_counter).map_err(failed("cannot write BOOT"))?;
        let node = match known {
            Some(node) => node,
            None => {
                let node = preset.unwrap_or_else(NodeId::random);
                replace_file(&node_path, format!("{node}\n").as_bytes(), 0o644)
                    .map_err(failed("cannot write NODE"))?;
                node
            }
        };

        let boot = BootNonce::new(
            start_counter,
            random_bits().map_err(failed("cannot generate a random number"))?,
        );
        Ok(NodeIdentity {
            node,
            boot,
            _lock: lock,
        })
    }
}

/// Parses the line in the file `BOOT`. The counter must be low enough to be incremented once more.
fn parse_start_counter(text: &str, path: &Path) -> Result<u32, IdentityError> {
    match text.parse::<u32>() {
        Ok(count) if count < u32::MAX => Ok(count),
        Ok(_) | Err(_) => Err(IdentityError::Damaged {
            path: path.to_owned(),
            value: text.to_owned(),
            expected: "a start counter below 4294967295",
        }),
    }
}

/// Writes the file `BOOT`. On a full disk, the file is overwritten in place. That is atomic too:
/// the text never gets shorter, and fits into one sector.
fn write_boot(path: &Path, start_counter: u32) -> io::Result<()> {
    let text = format!("{start_counter}\n");
    match replace_file(path, text.as_bytes(), 0o644) {
        Err(error) if crate::system::disk::is_full(&error) && path.exists() => {
            let file = File::options().write(true).open(path)?;
            file.write_all_at(text.as_bytes(), 0)
                .and_then(|()| file.sync_all())
        }
        written => written,
    }
}

/// Creates the directory and its missing parents, and syncs them to disk.
fn create(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = parent(dir);
    create(parent)?;
    match DirBuilder::new().mode(0o700).create(dir) {
        // Another process created it meanwhile.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
        made => made?,
    }
    File::open(parent)?.sync_all()
}

/// Locks a data directory until the file is closed. Fails if a process runs there, or if the
/// directory has an unknown format.
pub fn lock(dir: &Path) -> Result<File, IdentityError> {
    format::check_or_record(dir)?;

    let failed = |source| IdentityError::Io {
        dir: dir.to_owned(),
        what: "cannot lock LOCK",
        source,
    };
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(dir.join("LOCK"))
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => Err(IdentityError::InUse {
            dir: dir.to_owned(),
        }),
        Err(fs::TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Returns how often the node in this data directory has started, or `None` if that is unknown.
pub fn start_counter(dir: &Path) -> Option<u32> {
    let path = dir.join("BOOT");
    parse_start_counter(&read_line(&path).ok()??, &path).ok()
}

fn read_line(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn random_bits() -> io::Result<u32> {
    let mut bits = [0u8; 4];
    rustix::rand::getrandom(&mut bits, rustix::rand::GetRandomFlags::empty())?;
    Ok(u32::from_ne_bytes(bits))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_id_stays_and_the_boot_counter_rises() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("cluster/worker-1");
        let first = NodeIdentity::open(&dir, None).unwrap();
        let node = first.node;
        let boot = first.boot;
        drop(first);
        let second = NodeIdentity::open(&dir, None).unwrap();
        assert_eq!(second.node, node);
        assert!(second.boot > boot);
        assert_eq!(second.boot.0 >> 32, 2);
        assert_eq!(
            fs::read_to_string(dir.join("NODE")).unwrap(),
            format!("{node}\n")
        );
    }

    #[test]
    fn two_processes_cannot_share_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let first = NodeIdentity::open(dir.path(), None).unwrap();
        let refused = NodeIdentity::open(dir.path(), None).unwrap_err();
        assert!(matches!(refused, IdentityError::InUse { .. }), "{refused}");
        // The refused start did not count.
        drop(first);
        assert_eq!(
            NodeIdentity::open(dir.path(), None).unwrap().boot.0 >> 32,
            2
        );
    }

    #[test]
    fn a_preset_node_id_is_used_only_for_a_new_directory() {
        let dir = tempfile::tempdir().unwrap();
        let wanted = NodeId([7; 16]);
        assert_eq!(
            NodeIdentity::open(dir.path(), Some(wanted)).unwrap().node,
            wanted
        );
        let refused = NodeIdentity::open(dir.path(), Some(NodeId([8; 16]))).unwrap_err();
        assert!(
            matches!(refused, IdentityError::OtherNode { .. }),
            "{refused}"
        );
    }

    #[test]
    fn a_damaged_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        drop(NodeIdentity::open(dir.path(), None).unwrap());
        fs::write(dir.path().join("BOOT"), "many").unwrap();
        let refused = NodeIdentity::open(dir.path(), None)
            .unwrap_err()
            .to_string();
        assert!(
            refused.contains("BOOT") && refused.contains("many"),
            "{refused}"
        );
        fs::remove_file(dir.path().join("BOOT")).unwrap();
        assert!(matches!(
            NodeIdentity::open(dir.path(), None),
            Err(IdentityError::BootMissing { .. })
        ));
    }
}
