//! The paths in a store's directory, and their checks and cleanup when the store is opened.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use node::exhaustion::is_exhausted;
use wire::{FileId, NodeId};

use super::disk::MOVING_EXTENSION;
use super::error::StoreError;

/// Format version of the directory. Other versions are refused.
const VERSION: &str = "1\n";

/// The paths inside one store.
#[derive(Debug, Clone)]
pub(super) struct StoreLayout {
    pub(super) dir: PathBuf,
}

impl StoreLayout {
    pub(super) fn staging(&self) -> PathBuf {
        self.dir.join("staging")
    }

    pub(super) fn part(&self, upload: u64) -> PathBuf {
        self.staging().join(format!("{upload:016x}.part"))
    }

    pub(super) fn files(&self) -> PathBuf {
        self.dir.join("files")
    }

    pub(super) fn partial(&self) -> PathBuf {
        self.dir.join("partial")
    }

    pub(super) fn part_of(&self, file: FileId) -> PathBuf {
        self.partial().join(format!("{file}.part"))
    }

    pub(super) fn trash(&self) -> PathBuf {
        self.dir.join("trash")
    }

    /// Returns the path at which a damaged replica of `file` is kept.
    pub(super) fn damaged(&self, file: FileId) -> PathBuf {
        self.quarantine().join(format!("{file}.dat"))
    }

    pub(super) fn quarantine(&self) -> PathBuf {
        self.dir.join("damaged")
    }

    /// Removes the directories of a deleted file, unless they are in use. Up to 65,792 empty ones
    /// would otherwise take 257 MiB. The caller must hold `Store::publishing`.
    pub(super) fn remove_empty_directories(&self, file: FileId) {
        for directory in self.of(file).0.iter().rev() {
            let _ = fs::remove_dir(directory);
        }
    }

    pub(super) fn create_directories(&self) -> io::Result<()> {
        for directory in [
            self.staging(),
            self.files(),
            self.trash(),
            self.quarantine(),
        ] {
            fs::create_dir_all(directory)?;
        }
        Ok(())
    }

    /// Returns the two directories of `file`, the outer one first, and its path.
    pub(super) fn of(&self, file: FileId) -> ([PathBuf; 2], PathBuf) {
        let name = file.to_string();
        let outer = self.files().join(&name[0..2]);
        let inner = outer.join(&name[2..4]);
        let path = inner.join(format!("{name}.dat"));
        ([outer, inner], path)
    }

    pub(super) fn outline(&self, file: FileId) -> PathBuf {
        self.of(file).1.with_extension("out")
    }

    /// Creates or checks the directory for `node`. The returned lock excludes other processes while
    /// it is open.
    pub(super) fn open(dir: &Path, node: NodeId) -> Result<(Self, File), StoreError> {
        let layout = Self {
            dir: dir.to_path_buf(),
        };
        let fail = |path: &Path| {
            let path = path.to_path_buf();
            move |error| StoreError::Unusable {
                path,
                why: io::Error::to_string(&error),
            }
        };
        layout.create_directories().map_err(fail(dir))?;
        layout.check("VERSION", VERSION, "the format")?;
        let lock = layout.lock().map_err(fail(dir))?;
        layout.check("NODE", &format!("{node}\n"), "the node")?;
        Ok((layout, lock))
    }

    fn lock(&self) -> io::Result<File> {
        // Lock VERSION and not LOCK: the node's identity uses LOCK, and may be in the same
        // directory.
        let path = self.dir.join("VERSION");
        // NFS grants an exclusive lock only on a file that is open for writing.
        let lock = File::options().write(true).open(path)?;
        match lock.try_lock() {
            Ok(()) => Ok(lock),
            Err(TryLockError::WouldBlock) => {
                Err(io::Error::other("another process has this store open"))
            }
            Err(TryLockError::Error(error)) => Err(io::Error::new(
                error.kind(),
                format!("cannot lock VERSION: {error}"),
            )),
        }
    }

    /// Checks that the file `name` has the content `expected`, or creates it if it is missing.
    pub(super) fn check(&self, name: &str, expected: &str, what: &str) -> Result<(), StoreError> {
        let path = self.dir.join(name);
        match fs::read_to_string(&path) {
            Ok(found) if found == expected => Ok(()),
            Ok(found) => {
                let why = format!(
                    "{what} is {:?}, expected {:?}",
                    found.trim(),
                    expected.trim()
                );
                Err(StoreError::Unusable { path, why })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => self
                .write_whole(&path, expected)
                .map_err(|error| StoreError::Unusable {
                    path: path.clone(),
                    why: error.to_string(),
                }),
            Err(error) if is_exhausted(&error) => Err(error.into()),
            Err(error) => Err(StoreError::Unusable {
                path,
                why: error.to_string(),
            }),
        }
    }

    /// Writes a file durably. After a crash it is missing or complete.
    fn write_whole(&self, path: &Path, text: &str) -> io::Result<()> {
        let temporary = path.with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(&self.dir)?.sync_all()
    }

    /// Deletes unfinished uploads of an earlier process.
    pub(super) fn sweep_staging(&self) -> io::Result<()> {
        for entry in fs::read_dir(self.staging())? {
            fs::remove_file(entry?.path())?;
        }
        Ok(())
    }

    /// Makes all files durable. An earlier process may have ended between a rename and its fsync,
    /// and this process will report every file that it finds as stored.
    pub(super) fn sync_all(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.dir)?)?)
    }

    /// Lists the stored files with their lengths, and deletes outlines without a file and files
    /// whose move was interrupted.
    pub(super) fn scan(&self) -> io::Result<BTreeMap<FileId, u64>> {
        let mut found = BTreeMap::new();
        let mut outlines = Vec::new();
        for outer in directories(&self.files())? {
            for inner in directories(&outer)? {
                for entry in fs::read_dir(inner)? {
                    let entry = entry?;
                    let name = entry.file_name();
                    match split_name(&name) {
                        Some((id, "dat")) if entry.path() == self.of(id).1 => {
                            found.insert(id, entry.metadata()?.len());
                        }
                        Some((id, "out")) if entry.path() == self.outline(id) => outlines.push(id),
                        None if is_moving(&entry.path()) => fs::remove_file(entry.path())?,
                        Some(_) | None => {
                            tracing::warn!(path = %entry.path().display(), "not a file of the store")
                        }
                    }
                }
            }
        }
        for id in outlines.into_iter().filter(|id| !found.contains_key(id)) {
            fs::remove_file(self.outline(id))?;
        }
        Ok(found)
    }

    /// Lists the partial files, and deletes outlines that have no partial file or whose move was
    /// interrupted.
    pub(super) fn scan_partial(&self) -> io::Result<Vec<FileId>> {
        let entries = match fs::read_dir(self.partial()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut found = Vec::new();
        for entry in entries {
            let entry = entry?;
            let path = entry.path();
            match split_name(&entry.file_name()) {
                Some((id, "part")) => found.push(id),
                Some((id, "out")) if !self.part_of(id).exists() => fs::remove_file(path)?,
                Some((_, "out")) => {}
                None if is_moving(&path) => fs::remove_file(path)?,
                Some(_) | None => tracing::warn!(path = %path.display(), "not a file of the store"),
            }
        }
        Ok(found)
    }
}

/// Splits a file name into the file's id and the extension.
fn split_name(name: &std::ffi::OsStr) -> Option<(FileId, &str)> {
    let (id, kind) = name.to_str()?.rsplit_once('.')?;
    Some((id.parse().ok()?, kind))
}

fn is_moving(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == MOVING_EXTENSION)
}

fn directories(parent: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    Ok(found)
}
