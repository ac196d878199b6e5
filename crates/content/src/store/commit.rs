//! Commits uploads: a file is verified and made durable before it gets its name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use wire::{FileId, Hash};

use super::disk::Disk;
use super::error::StoreError;
use super::upload::{Commit, CommittedFile, StoreUpload};
use super::{Expected, Store};
use crate::Outline;

/// A complete and verified file under a temporary name.
struct VerifiedFile {
    file: Arc<File>,
    from: PathBuf,
    hash: Hash,
    outline: Outline,
}

impl Store {
    /// Verifies an upload, makes it durable and gives it its name. Succeeds even without the upload
    /// if the store has the expected file already. An upload whose content differs from `expected`
    /// is aborted.
    pub fn commit(
        &self,
        upload: u64,
        expected: Expected,
        length: u64,
    ) -> Result<CommittedFile, StoreError> {
        self.commit_each(&[Commit {
            upload,
            expected,
            length,
        }])
        .pop()
        .expect("one result for each")
    }

    /// Like `commit`, for several uploads whose syncs overlap. Returns a result for each.
    pub fn commit_each(&self, commits: &[Commit]) -> Vec<Result<CommittedFile, StoreError>> {
        let mut ready = Vec::with_capacity(commits.len());
        let found: Vec<_> = commits
            .iter()
            .map(|commit| self.end(commit, &mut ready))
            .collect();
        let mut published = self.publish(&ready).into_iter();
        let mut answers = Vec::with_capacity(commits.len());
        for (commit, found) in commits.iter().zip(found) {
            let answer = match found {
                Ok(None) => published.next().expect("one result for each"),
                Ok(Some(found)) => Ok(found),
                Err(error) => Err(error),
            };
            match &answer {
                Ok(CommittedFile {
                    already_there: false,
                    ..
                }) => {
                    self.uploads.lock().remove(&commit.upload);
                }
                // Another thread may be committing the same upload.
                Err(StoreError::UploadUnknown(_)) => {}
                Ok(_) | Err(_) => self.abort(commit.upload),
            }
            answers.push(answer);
        }
        answers
    }

    /// Returns the file if the store has it already, otherwise verifies the upload and adds it to
    /// `ready`.
    fn end(
        &self,
        commit: &Commit,
        ready: &mut Vec<VerifiedFile>,
    ) -> Result<Option<CommittedFile>, StoreError> {
        self.check_disk()?;
        let Commit {
            upload,
            expected,
            length,
        } = *commit;

        let found = match expected {
            Expected::Hash(hash) => self.find(hash)?,
            Expected::Id(file) if self.have(file) => self.find(self.stat(file)?.hash)?,
            Expected::Id(_) | Expected::Anything => None,
        };
        if found.is_some() {
            return Ok(found);
        }

        let shared = self
            .uploads
            .lock()
            .get(&upload)
            .cloned()
            .ok_or_else(|| match expected {
                Expected::Hash(hash) if self.have(FileId::of(hash)) => {
                    StoreError::Unchecked(FileId::of(hash))
                }
                Expected::Hash(_) | Expected::Id(_) | Expected::Anything => {
                    StoreError::UploadUnknown(upload)
                }
            })?;
        let mut state = shared.lock();
        if state.is_ending {
            return Err(StoreError::UploadUnknown(upload));
        }

        let (hash, outline) = self.verify(&state, expected, length)?;
        if state.length.is_some_and(|reserved| reserved != length) {
            self.disk.truncate(&state.file, length)?;
        }

        state.is_ending = true;
        ready.push(VerifiedFile {
            file: state.file.clone(),
            from: state.path.clone(),
            hash,
            outline,
        });
        Ok(None)
    }

    fn verify(
        &self,
        state: &StoreUpload,
        expected: Expected,
        length: u64,
    ) -> Result<(Hash, Outline), StoreError> {
        if state.held != length {
            return Err(StoreError::Mismatch(format!(
                "received {} of {length} bytes",
                state.held
            )));
        }
        let hash = state.hasher.hash();
        if expected.is_met_by(hash) {
            return Ok((hash, state.hasher.finish()));
        }
        let expected = match expected {
            Expected::Hash(expected) => expected.to_string(),
            Expected::Id(file) => file.to_string(),
            Expected::Anything => "anything".into(),
        };
        Err(StoreError::Mismatch(format!(
            "expected {expected}, found hash {hash}"
        )))
    }

    /// Makes files durable and visible, and returns a result for each. The order matters: first the
    /// contents are made durable under temporary names, then the files are renamed, then the
    /// directories are made durable, and only then do results report success.
    fn publish(&self, ready: &[VerifiedFile]) -> Vec<Result<CommittedFile, StoreError>> {
        let sealed: Vec<_> = ready.iter().map(|ready| self.seal_content(ready)).collect();
        let contents: Vec<&File> = ready
            .iter()
            .zip(&sealed)
            .filter(|(_, is)| is.is_ok())
            .map(|(it, _)| &*it.file)
            .collect();
        let is_durable = self.disk.is_cache || self.sync_contents(&contents).is_ok();

        let _publishing = self.publishing.lock();
        let mut placed = BTreeMap::new();
        let mut changed = BTreeSet::new();
        let mut answers = Vec::with_capacity(ready.len());
        for (ready, sealed) in ready.iter().zip(sealed) {
            answers.push(match sealed {
                Ok(()) if is_durable => self.place(ready, &mut placed, &mut changed),
                Ok(()) => Err(StoreError::Bad),
                Err(error) => Err(error.into()),
            });
        }

        // Sync even after a failure, because later commits expect existing directories to be
        // durable.
        if !self.disk.is_cache && self.sync_directories(&changed).is_err() {
            for answer in &mut answers {
                *answer = Err(StoreError::Bad);
            }
        }

        for committed in answers
            .iter()
            .flatten()
            .filter(|committed| !committed.already_there)
        {
            self.files.lock().insert(committed.file, committed.length);
            // The file may have replaced a damaged one.
            self.drop_from_memory(committed.file);
        }
        answers
    }

    fn seal_content(&self, ready: &VerifiedFile) -> io::Result<()> {
        self.disk.set_hash(&ready.file, ready.hash)?;
        self.disk.seal(&ready.file)
    }

    /// Renames a durable file to its final name, and adds the changed directories to `changed`.
    /// `placed` has the files that were renamed in the same batch.
    fn place(
        &self,
        ready: &VerifiedFile,
        placed: &mut BTreeMap<FileId, CommittedFile>,
        changed: &mut BTreeSet<PathBuf>,
    ) -> Result<CommittedFile, StoreError> {
        let VerifiedFile {
            from,
            hash,
            outline,
            ..
        } = ready;
        let (hash, id) = (*hash, FileId::of(*hash));
        if let Some(found) = self.find(hash)? {
            return Ok(found);
        }
        if let Some(twin) = placed.get(&id) {
            let here = twin.hash;
            let asked = hash;
            let found = CommittedFile {
                already_there: true,
                ..*twin
            };
            return if here == asked {
                Ok(found)
            } else {
                Err(StoreError::ExistsDifferent {
                    file: id,
                    here,
                    asked,
                })
            };
        }

        let (directories, path) = self.layout.of(id);
        let mut parent = self.layout.files();
        for directory in directories {
            if self.disk.create_directory(&directory)? {
                changed.insert(parent);
            }
            parent = directory;
        }

        self.keep_outline(id, outline);
        self.disk.move_file(from, &path)?;
        changed.insert(parent);

        let committed = CommittedFile {
            file: id,
            hash,
            length: outline.length(),
            already_there: false,
        };
        placed.insert(id, committed);
        Ok(committed)
    }

    /// Syncs only these files, because syncing the filesystem would wait for all its writers.
    fn sync_contents(&self, contents: &[&File]) -> io::Result<()> {
        // Start all writes first, so that the disk performs them together and the first sync
        // commits the journal for all files.
        for content in contents {
            Disk::start_writing(content);
        }
        for content in contents {
            self.disk.sync_data(content)?;
        }
        Ok(())
    }

    fn sync_directories(&self, changed: &BTreeSet<PathBuf>) -> io::Result<()> {
        for path in changed {
            // Descriptors may have run out. Syncing the whole filesystem needs no new one.
            let Ok(directory) = File::open(path) else {
                return self.disk.sync_filesystem(&self.lock);
            };
            self.disk.sync_directory(&directory)?;
        }
        Ok(())
    }
}
