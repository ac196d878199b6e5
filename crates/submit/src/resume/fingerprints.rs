//! The fingerprints of the files and URLs that belong to single rows, and of in-place inputs.
//!
//! They are stored with the table, which is kept as long as the results. So a job can be resumed
//! after its input files have been deleted from storage, and also if they were never uploaded.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use client::report::Failure;
use client::{ClientError, Connection, JobDraft, LoadedTable, SentFiles};
use content::Hasher;
use job::{ChunkValues, ObjectList, TableRow, can_be_covered, piece_of};
use node::file_systems::MountTable;
use wire::job::{FactorRows, InputRole, JobSpec, JobTable, TablePart};
use wire::path::as_path;
use wire::{FileAddress, Hash};

use crate::table::LocalRows;

/// Maximum number of entries in a directory that no option names as the input of a row, and in all
/// such directories of a job. They are read at every submission.
const DIRECTORY_ENTRIES_MAX: usize = 10_000;
const JOB_ENTRIES_MAX: usize = 100_000;

/// The fingerprint of a directory that exceeds those limits.
const NOT_COMPARED: Hash = Hash::NIL;

/// The fingerprint of each file, directory or URL, by its path as it was typed.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Fingerprints(BTreeMap<Vec<u8>, Hash>);

impl Fingerprints {
    /// Examines the rows of a new job. `files` are its local files, which have been hashed, and
    /// `named` has the paths that cells and arguments name, and the in-place inputs.
    pub(crate) fn find(
        rows: &LocalRows,
        named: BTreeSet<Vec<u8>>,
        files: &SentFiles,
        objects: &ObjectList,
    ) -> Result<Self, Failure> {
        let mut inputs = BTreeSet::new();
        if !files.spec.project.chunk_inputs.is_empty() || !rows.file_columns.is_empty() {
            rows.for_each(u64::MAX, |values| {
                let matches = rows.file_columns.iter().flat_map(|it| values.row.cell(it));
                inputs.extend(input_paths(&files.spec, values).chain(matches.map(Vec::from)));
                Ok(())
            })?;
        }

        let mounts = MountTable::read();
        let mut entries_left = JOB_ENTRIES_MAX;
        let mut found = BTreeMap::new();
        for path in named.union(&inputs) {
            let is_compared = inputs.contains(path)
                || !as_path(path).is_dir()
                || is_small(as_path(path), &mounts, &mut entries_left);
            let hash = if is_compared {
                fingerprint(path, files, objects)
            } else {
                NOT_COMPARED
            };
            found.insert(path.clone(), hash);
        }
        Ok(Self(found))
    }

    /// Reads the fingerprints of a job whose files are stored.
    pub(crate) fn load(connection: &mut Connection, draft: &JobDraft) -> Result<Self, Failure> {
        let Some(position) = draft
            .spec
            .input_with(InputRole::Table(TablePart::Fingerprints))
        else {
            return Ok(Self::default());
        };

        let file = draft.inputs[position];
        let mut bytes = Vec::new();
        connection.read_to(FileAddress { file, piece: None }, &mut bytes)?;
        Ok(Self::decode(&bytes))
    }

    /// Writes each fingerprint, followed by its path and a zero byte.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (path, hash) in &self.0 {
            bytes.extend(hash.0);
            bytes.extend(path);
            bytes.push(0);
        }
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Self {
        let mut found = BTreeMap::new();
        while let Some((hash, rest)) = bytes.split_first_chunk()
            && let Some(end) = rest.iter().position(|byte| *byte == 0)
        {
            found.insert(rest[..end].to_vec(), Hash(*hash));
            bytes = &rest[end + 1..];
        }
        Self(found)
    }

    pub(crate) fn get(&self, path: &[u8]) -> Option<Hash> {
        self.0.get(path).copied()
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.keys().map(|path| as_path(path))
    }

    /// True if both jobs have a fingerprint of a path, and the two differ.
    pub(crate) fn has_changed(&self, new: &Self, path: &[u8]) -> bool {
        let both = self.0.get(path).zip(new.0.get(path));
        both.is_some_and(|(before, now)| before != now)
    }

    /// True if a path of which nothing was stored differs from its fingerprint.
    pub(crate) fn has_changed_in_place(&self, path: &[u8]) -> bool {
        let before = self.get(path).filter(|hash| *hash != NOT_COMPARED);
        before.is_some_and(|before| {
            let mut hasher = Hasher::default();
            add_local(&mut hasher, as_path(path), None);
            hasher.finish() != before
        })
    }

    pub(crate) fn is_too_large(&self, path: &[u8]) -> bool {
        self.0.get(path) == Some(&NOT_COMPARED)
    }
}

/// True for a local file or directory, except for the current directory `here`, its ancestors, and
/// the directories of the system.
pub(crate) fn can_belong_to_row(path: &Path, here: &Path) -> bool {
    match path.metadata() {
        Ok(metadata) if metadata.is_dir() => path
            .canonicalize()
            .is_ok_and(|real| !here.starts_with(&real) && can_be_covered(&real)),
        found => found.is_ok_and(|metadata| metadata.is_file()),
    }
}

/// Returns the cells that are paths which can belong to a row.
pub(crate) fn files_in_cells(rows: &LocalRows, here: &Path) -> Result<BTreeSet<Vec<u8>>, Failure> {
    // Most cells are no paths, and each lookup may be a request to a file server.
    let entries = Path::new(".").read_dir().into_iter().flatten().flatten();
    let names = BTreeSet::from_iter(entries.map(|entry| entry.file_name()));
    let is_named = |path: &Path| match path.components().next() {
        Some(Component::Normal(first)) if !names.contains(first) => false,
        Some(_) | None => can_belong_to_row(path, here),
    };

    let mut found = BTreeSet::new();
    let LoadedTable { table, stored } = &rows.table;
    for (factor, file) in table.factors.iter().zip(stored) {
        let is_of_files = rows.file_columns.contains(&factor.columns[0]);
        let mut add = |cells: &[Vec<u8>]| {
            for cell in cells {
                if !found.contains(cell) && (is_of_files || is_named(as_path(cell))) {
                    found.insert(cell.clone());
                }
            }
        };

        match &factor.rows {
            FactorRows::Empty => {}
            FactorRows::Listed { cells } | FactorRows::Values { values: cells } => add(cells),
            FactorRows::Stored(count) => {
                let alone = JobTable {
                    factors: vec![factor.clone()],
                };
                for number in 1..=u64::from(*count) {
                    let row = TableRow::read(&alone, number, |_, piece| piece_of(file, piece));
                    let cells = row.map_err(ClientError::from)?.0.into_iter();
                    add(&Vec::from_iter(cells.map(|(_, cell)| cell)));
                }
            }
        }
    }
    Ok(found)
}

/// True if a directory is within the limits, and has no network mount below it, which may not
/// respond. Subtracts the entries that were read from `entries_left`.
fn is_small(directory: &Path, mounts: &MountTable, entries_left: &mut usize) -> bool {
    let end = entries_left.saturating_sub(DIRECTORY_ENTRIES_MAX);
    let mut pending: Vec<PathBuf> = directory.canonicalize().into_iter().collect();
    while let Some(directory) = pending.pop() {
        for entry in directory.read_dir().into_iter().flatten().flatten() {
            if *entries_left == end || mounts.is_remote_point(&entry.path()) {
                return false;
            }
            *entries_left -= 1;
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(entry.path());
            }
        }
    }
    true
}

pub(super) fn input_paths(
    spec: &JobSpec,
    values: &ChunkValues<'_>,
) -> impl Iterator<Item = Vec<u8>> {
    let inputs = spec.project.chunk_inputs.iter();
    inputs.map(|input| values.argument(&input.path))
}

fn fingerprint(path: &[u8], files: &SentFiles, objects: &ObjectList) -> Hash {
    let mut hasher = Hasher::default();
    match objects.by_url.get(&*String::from_utf8_lossy(path)) {
        Some(objects) => {
            for object in objects {
                let text = format!("{}\0{}\0{:?}\0", object.path, object.version, object.size);
                hasher.update(text.as_bytes());
            }
        }
        None => add_local(&mut hasher, as_path(path), Some(files)),
    }
    hasher.finish()
}

/// Adds a file, or a directory with everything below it. An uploaded file counts with its content,
/// and any other file with its size and time.
fn add_local(hasher: &mut Hasher, path: &Path, files: Option<&SentFiles>) {
    hasher.update(path.as_os_str().as_bytes());
    hasher.update(&[0]);

    let Ok(metadata) = path.metadata() else {
        return;
    };
    if !metadata.is_dir() {
        match files.and_then(|files| files.stored_hash(path)) {
            Some(hash) => hasher.update(&hash.0),
            None => {
                let stamp = (metadata.len(), metadata.mtime(), metadata.mtime_nsec());
                hasher.update(format!("{stamp:?}").as_bytes());
            }
        }
        return;
    }

    let entries = path.read_dir().into_iter().flatten().flatten();
    let mut inner = Vec::from_iter(entries.map(|entry| entry.path()));
    inner.sort();
    for path in inner {
        // A symlink to a directory may form a loop, so only its target counts.
        match path.read_link() {
            Ok(target) if path.is_dir() => hasher.update(format!("{path:?}{target:?}").as_bytes()),
            Ok(_) | Err(_) => add_local(hasher, &path, files),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_may_contain_the_byte_that_ends_a_path() {
        let entries = [(b"a".to_vec(), Hash::NIL), (b"b\n".to_vec(), Hash([7; 32]))];
        let fingerprints = Fingerprints(entries.into());

        assert_eq!(Fingerprints::decode(&fingerprints.encode()), fingerprints);
    }
}
