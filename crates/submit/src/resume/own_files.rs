//! Recognizes the files that a study has itself put on this computer: its downloaded results, and
//! the files to which the output of `zg` was redirected. They are no reason to run a row again.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::Connection;
use client::report::Failure;
use client::study::StudyJob;
use wire::path::as_path;
use wire::{EntryKind, Hash, JobId};

use super::snapshot::{FileChange, Version};
use crate::surroundings::Here;
use crate::tree::{FileStamp, HashIndex};

/// Number of chunks whose outputs are listed at once.
const CHUNKS_PER_PAGE: usize = 1_000;

pub(super) struct OwnFiles<'a> {
    jobs: Vec<&'a StudyJob>,
    /// The results of the jobs, once they were needed.
    results: Option<HashSet<ResultStamp>>,
    outputs: HashIndex,
    /// The files to which this command writes.
    redirected: BTreeSet<PathBuf>,
}

/// A download keeps the name, the length and the time of a file, and the target of a symlink. A file
/// of the user does not have all of them by chance.
#[derive(PartialEq, Eq, Hash)]
enum ResultStamp {
    File(Vec<u8>, u64, i128),
    Symlink(Vec<u8>, Vec<u8>),
}

/// Records that the output of this command is about this job, if it goes to files of the project.
pub fn record_output(job: JobId) {
    let files = redirected();
    let Some(here) = (!files.is_empty()).then(Here::find).and_then(Result::ok) else {
        return;
    };

    let mut index = HashIndex::of_outputs(here.project_dir());
    for path in files
        .iter()
        .filter(|path| path.starts_with(here.project_dir()))
    {
        let mut mark = Hash::NIL;
        mark.0[..16].copy_from_slice(&job.0);
        mark.0[16..].copy_from_slice(&identity(path).unwrap_or_default());
        index.insert(key_of(path), mark);
    }
    index.save();
}

impl<'a> OwnFiles<'a> {
    pub(super) fn new(jobs: Vec<&'a StudyJob>, here: &Here) -> Self {
        Self {
            jobs,
            results: None,
            outputs: HashIndex::of_outputs(here.project_dir()),
            redirected: redirected(),
        }
    }

    /// True if the output of a command about the study went to this path.
    pub(super) fn is_output(&self, path: &Path) -> bool {
        let is_recorded = self.outputs.peek(key_of(path)).is_some_and(|mark| {
            let (job, file) = mark.0.split_at(16);
            self.jobs.iter().any(|own| own.record.job.0 == job)
                && identity(path).is_none_or(|found| found == file)
        });
        is_recorded || self.redirected.contains(path)
    }

    /// True if a change is the download of a result, or its deletion.
    pub(super) fn is_result(
        &mut self,
        connection: &mut Connection,
        change: &FileChange,
    ) -> Result<bool, Failure> {
        let name = file_name(&change.path);
        let stamp = match &change.version {
            None => return Ok(false),
            Some(Version::Symlink(target)) => ResultStamp::Symlink(name, target.clone()),
            Some(Version::File {
                length, modified, ..
            }) => {
                let modified_ns = i128::from(modified.s) * 1_000_000_000 + i128::from(modified.ns);
                ResultStamp::File(name, *length, modified_ns)
            }
        };

        if self.results.is_none() {
            self.results = Some(self.read_results(connection)?);
        }
        Ok(self.results.iter().any(|results| results.contains(&stamp)))
    }

    fn read_results(&self, connection: &mut Connection) -> Result<HashSet<ResultStamp>, Failure> {
        let mut stamps = HashSet::new();
        for page in self
            .jobs
            .iter()
            .flat_map(|job| job.chunks.chunks(CHUNKS_PER_PAGE))
        {
            for output in connection.outputs_of(page)?.into_iter().flatten().flatten() {
                let name = file_name(as_path(&output.name));
                match output.kind {
                    EntryKind::Directory => {}
                    EntryKind::Symlink => {
                        stamps.extend([ResultStamp::Symlink(name, output.target)])
                    }
                    // An archive of the REST API has only seconds.
                    EntryKind::File => stamps.extend([1, 1_000_000_000].map(|unit| {
                        let modified_ns = output.modified_ns / unit * unit;
                        ResultStamp::File(name.clone(), output.length, modified_ns.into())
                    })),
                }
            }
        }
        Ok(stamps)
    }
}

/// The files that are the standard output and error of this process, and those that the next command
/// of its pipeline writes, as `tee` does.
fn redirected() -> BTreeSet<PathBuf> {
    let mut descriptors = Vec::from(["/proc/self/fd/1", "/proc/self/fd/2"].map(PathBuf::from));
    let output = descriptors[0].read_link().ok();
    if output
        .as_ref()
        .is_some_and(|target| target.as_os_str().as_bytes().starts_with(b"pipe:"))
    {
        let shell = std::os::unix::process::parent_id();
        let siblings = fs::read_to_string(format!("/proc/{shell}/task/{shell}/children"));
        for sibling in siblings.unwrap_or_default().split_whitespace() {
            let directory = PathBuf::from(format!("/proc/{sibling}/fd"));
            if directory.join("0").read_link().ok() == output {
                let entries = directory.read_dir().into_iter().flatten().flatten();
                descriptors.extend(entries.map(|entry| entry.path()));
            }
        }
    }

    // The mode of a descriptor's symlink shows how it was opened.
    let is_written = |path: &&PathBuf| {
        path.is_file()
            && path
                .symlink_metadata()
                .is_ok_and(|link| link.mode() & 0o200 != 0)
    };
    let files = descriptors.iter().filter(is_written);
    files.filter_map(|path| path.read_link().ok()).collect()
}

fn key_of(path: &Path) -> FileStamp {
    FileStamp::of_bytes(path.as_os_str().as_bytes())
}

/// Identifies a file, whatever is written to it. `None` if it does not exist.
fn identity(path: &Path) -> Option<[u8; 16]> {
    Some(FileStamp::of_directory(path, &path.symlink_metadata().ok()?).0)
}

fn file_name(path: &Path) -> Vec<u8> {
    path.file_name().unwrap_or_default().as_bytes().to_vec()
}
