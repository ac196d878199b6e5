//! This computer's records about its jobs, in the user's cache directory: which files each job may
//! read, which files jobs have requested, and the pending consent prompts with the user's
//! decisions.
//!
//! If a record is lost, fewer files are uploaded, never more.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::Cluster;
use client::report::Failure;
use client::request::Text;
use content::hash_bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wire::workspace::WorkspaceOrigin;
use wire::{Hash, JobId};

use super::policy::Grants;

/// Maximum number of a project's other commands whose hints are used.
const OTHER_HINTS_MAX: usize = 8;
/// Hints that are this much older than a project's newest hints are not considered recent.
const HINTS_AGE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// Identifies this user on this computer, with this key for a cluster.
pub fn computer_id(cluster: &Cluster) -> Hash {
    let cache = client::cache_directory().unwrap_or_default();
    let home = std::env::home_dir().unwrap_or_default();
    let host = node::directory::host_name();

    let key = &cluster.certificate.public.0[..];
    let paths = [&cache, &home].map(|path| path.as_os_str().as_bytes());
    hash_bytes(&[key, host.as_bytes(), paths[0], paths[1]].join(&0))
}

fn short(hash: Hash) -> String {
    wire::hex(&hash.0[..16])
}

fn load<T: DeserializeOwned>(name: &str) -> Option<T> {
    let bytes = fs::read(client::cache_directory()?.join(name)).ok()?;
    serde_json::from_slice(&bytes).ok()
}

fn save(name: &str, record: &impl Serialize) -> Result<(), Failure> {
    let missing = || {
        Failure::usage("zg has no cache directory for this job's records")
            .hint("Set XDG_CACHE_HOME to a directory that you can write")
    };
    let file = client::cache_directory().ok_or_else(missing)?.join(name);

    let bytes = serde_json::to_vec(record).expect("a record is plain data");
    client::replace_cached(&file, &bytes).map_err(|error| Failure::unwritable(&file, &error))
}

/// The record from which a job's file requests are served. All paths are real.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct WorkspaceRecord {
    pub grants: Grants,
    /// The roots of the workspace. No path outside the roots is listed or uploaded.
    pub roots: Vec<Text>,
    /// The paths that a worker that cannot mount receives, and the parts of them that are too
    /// large.
    pub copied: Vec<Text>,
    pub not_copied: Vec<Text>,
    /// The name of the job's hints.
    pub hints: String,
}

impl WorkspaceRecord {
    /// Saves the record, and returns the hash that identifies it.
    pub(super) fn save(&self) -> Result<Hash, Failure> {
        let hash = hash_bytes(&serde_json::to_vec(self).expect("a record is plain data"));
        save(&format!("view-{}", short(hash)), self)?;
        Ok(hash)
    }

    pub(super) fn load(hash: Hash) -> Option<Self> {
        load(&format!("view-{}", short(hash)))
    }
}

/// A file to which the layers uploaded for one workspace are appended. It exists while an executor
/// watches that workspace, and is deleted when this value is dropped.
pub(super) struct UploadLog {
    path: PathBuf,
    file: File,
    /// The beginning of a layer whose rest is still being written.
    unread: Vec<u8>,
}

impl UploadLog {
    fn path_of(origin: &WorkspaceOrigin) -> Option<PathBuf> {
        let name = format!("answers-{}-{}", short(origin.grants), origin.listed_at.0);
        Some(client::cache_directory()?.join(name))
    }

    pub(super) fn create(origin: &WorkspaceOrigin) -> io::Result<Self> {
        let path = Self::path_of(origin).ok_or(io::ErrorKind::NotFound)?;
        let mut options = File::options();
        let file = options
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&path)?;
        Ok(Self {
            path,
            file,
            unread: Vec::new(),
        })
    }

    /// Appends a layer if the workspace is being watched. This must happen before a worker receives
    /// the layer.
    pub(super) fn append(origin: &WorkspaceOrigin, layer: &[u8]) -> Result<(), Failure> {
        let Some(path) = Self::path_of(origin).filter(|path| path.exists()) else {
            return Ok(());
        };
        let record = [&(layer.len() as u64).to_le_bytes()[..], layer].concat();
        let file = File::options().append(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(&record));
        written.map_err(|error| Failure::unwritable(&path, &error))
    }

    /// The next layer, if it is complete.
    pub(super) fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.file.read_to_end(&mut self.unread)?;

        let Some((length, rest)) = self.unread.split_first_chunk() else {
            return Ok(None);
        };
        let Some((layer, rest)) = rest.split_at_checked(u64::from_le_bytes(*length) as usize)
        else {
            return Ok(None);
        };
        let layer = layer.to_vec();
        self.unread = rest.to_vec();
        Ok(Some(layer))
    }
}

impl Drop for UploadLog {
    fn drop(&mut self) {
        // A file that is left over is pruned with the cache.
        let _ = fs::remove_file(&self.path);
    }
}

/// The files that jobs with the same command have requested. This only affects which files are
/// stored early.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Hints {
    pub listed: BTreeSet<Text>,
    pub files: BTreeSet<Text>,
    pub environments: BTreeSet<Text>,
}

impl Hints {
    pub(super) fn name(computer: Hash, project_dir: &Path, command: &[&[u8]]) -> String {
        let project = hash_bytes(&[&computer.0, project_dir.as_os_str().as_bytes()].concat());
        let command = hash_bytes(&command.join(&0));
        format!("hints-{}-{}", short(project), short(command))
    }

    pub(super) fn load(name: &str) -> Self {
        load(name).unwrap_or_default()
    }

    /// The hints of the other recent commands in the same project.
    pub(super) fn of_others(name: &str) -> Self {
        let project = name.rsplit_once('-').map_or(name, |(project, _)| project);
        let files = client::cache_directory().and_then(|it| fs::read_dir(it).ok());

        let mut found = Vec::new();
        for file in files.into_iter().flatten().flatten() {
            let other = file.file_name().to_string_lossy().into_owned();
            if other.starts_with(project)
                && let Ok(time) = file.metadata().and_then(|it| it.modified())
            {
                found.push((time, other));
            }
        }
        found.sort();

        let mut hints = Self::default();
        let newest = found.last().map(|(time, _)| *time);
        for (time, other) in found.into_iter().rev().take(OTHER_HINTS_MAX) {
            if other != name && Some(time + HINTS_AGE_MAX) > newest {
                hints.extend(Self::load(&other));
            }
        }
        hints
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.listed.extend(other.listed);
        self.files.extend(other.files);
        self.environments.extend(other.environments);
    }

    /// Merges these hints into the saved hints. A failure only causes extra file requests later.
    pub(super) fn add_to(self, name: &str) {
        let mut all = Self::load(name);
        all.extend(self);
        let _ = save(name, &all);
    }
}

/// A job that is waiting for its user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Wait {
    /// The ID of the job.
    pub job: String,
    pub number: u64,
    pub cause: WaitCause,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WaitCause {
    /// The job reads `file`. The user would allow `subject`, which contains it.
    Consent {
        file: Text,
        subject: Text,
        /// True if the file needs consent only because the job has exceeded its upload limit.
        is_over_limit: bool,
    },
    /// Why an upload cannot be stored.
    Failure(String),
}

impl Wait {
    pub fn load_all(computer: Hash) -> Vec<Self> {
        load(&format!("waits-{}", short(computer))).unwrap_or_default()
    }

    pub(super) fn save_all(computer: Hash, waits: &[Self]) -> Result<(), Failure> {
        save(&format!("waits-{}", short(computer)), &waits)
    }
}

/// The user's decisions that apply to one job only, by real path.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Decisions {
    pub sent: Vec<Text>,
    pub denied: Vec<Text>,
}

impl Decisions {
    pub fn load(job: JobId) -> Self {
        load(&format!("decisions-{job}")).unwrap_or_default()
    }

    pub fn save(&self, job: JobId) -> Result<(), Failure> {
        save(&format!("decisions-{job}"), self)
    }

    pub(super) fn denies(&self, file: &Path) -> bool {
        self.denied.iter().any(|it| file.starts_with(it.as_path()))
    }
}

pub(super) fn texts<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Vec<Text> {
    paths.into_iter().map(Text::from).collect()
}
