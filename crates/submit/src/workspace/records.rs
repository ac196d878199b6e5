//! This computer's records about its jobs: which files each job may read, and the pending consent
//! prompts with the user's decisions. They are kept in the home, so that every login node with that
//! home can serve the jobs. Only hints are kept in the cache.
//!
//! If a record is lost, fewer files are uploaded, never more.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::Cluster;
use client::report::Failure;
use client::request::Text;
use content::hash_bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use wire::{Hash, JobId, WallTime};

use super::places::{real_home, records_directory};
use super::policy::Grants;
use super::rules::{Rule, UserRules};
use crate::tree::{cache_directory, replace_cached};

/// Maximum number of a project's other commands whose hints are used.
const OTHER_HINTS_MAX: usize = 8;
/// Hints that are this much older than a project's newest hints are not considered recent.
const HINTS_AGE_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Records are kept at least this long after their last submit, so that jobs can be resubmitted.
const RECORD_AGE_MIN: Duration = Duration::from_secs(90 * 86_400);

/// Identifies this home, with this key for a cluster. Login nodes that share the home have the same
/// ID, and computers that only have copies of the key do not.
pub fn computer_id(cluster: &Cluster) -> Hash {
    let random = records_directory().and_then(|it| random_id(&it).ok());
    let home = real_home().unwrap_or_default();

    let key = &cluster.certificate.public.0[..];
    let parts = [
        key,
        &random.unwrap_or_default(),
        home.as_os_str().as_bytes(),
    ];
    hash_bytes(&parts.join(&0))
}

/// Reads the random ID of a directory of records, and creates it on first use.
fn random_id(directory: &Path) -> io::Result<Vec<u8>> {
    let path = directory.join("id");
    if !path.exists() {
        let mut new = NamedTempFile::new_in(directory)?;
        writeln!(new, "{}", JobId::now())?;
        new.as_file().sync_all()?;
        // If another process has created the file meanwhile, its ID is used.
        let _ = new.persist_noclobber(&path);
    }
    fs::read(path)
}

pub(super) fn short(hash: Hash) -> String {
    wire::hex(&hash.0[..16])
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn to_json(record: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("a record is plain data")
}

pub(super) fn load<T: DeserializeOwned>(name: &str) -> Option<T> {
    read(&records_directory()?.join(name))
}

pub(super) fn save(name: &str, record: &impl Serialize) -> Result<(), Failure> {
    let Some(directory) = records_directory() else {
        return Err(Failure::usage("zg has no directory for this job's records")
            .hint("Set HOME to a directory that you can write"));
    };

    let path = directory.join(name);
    let created = fs::create_dir_all(path.parent().unwrap_or(&directory));
    let saved = created
        .and_then(|()| NamedTempFile::new_in(directory))
        .and_then(|mut new| {
            new.write_all(&to_json(record))?;
            new.persist(&path)?;
            Ok(())
        });
    saved.map_err(|error| Failure::unwritable(&path, &error))
}

/// Deletes a record that is no longer needed. A record that remains does no harm.
pub(super) fn remove(name: &str) {
    if let Some(directory) = records_directory() {
        let _ = fs::remove_file(directory.join(name));
    }
}

/// Deletes the old records of `computer`, which must have no unfinished job. The records for other
/// clusters stay, because their jobs may be unfinished.
pub(crate) fn prune(directory: &Path, computer: Hash, now: WallTime) {
    let limit = now.0.saturating_sub(RECORD_AGE_MIN.as_micros() as u64) / 1_000_000;
    let computer = short(computer);

    for file in fs::read_dir(directory).into_iter().flatten().flatten() {
        if !file.metadata().is_ok_and(|it| it.mtime() < limit as i64) {
            continue;
        }

        // The ID of the computer is part of the name of a file, or of a workspace's hints.
        let name = match read::<WorkspaceRecord>(&file.path()) {
            Some(record) => record.hints,
            None => file.file_name().to_string_lossy().into_owned(),
        };
        if name.contains(&computer) {
            let _ = fs::remove_file(file.path());
        }
    }
}

/// The record from which a job's file requests are served. All paths are real.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WorkspaceRecord {
    pub grants: Grants,
    /// The roots of the workspace. No path outside the roots is listed or uploaded.
    pub roots: Vec<Text>,
    /// The name of the job's hints.
    pub hints: String,
    /// True if the large files of environments may be uploaded in ranges.
    #[serde(default)]
    pub starts_early: bool,
    /// The environments that the job may have as listings. The limit of uploads does not apply to them.
    #[serde(default)]
    pub early_environments: Vec<Text>,
}

impl WorkspaceRecord {
    /// The hash that identifies the record.
    pub(crate) fn hash(&self) -> Hash {
        hash_bytes(&to_json(self))
    }

    pub(crate) fn save(&self) -> Result<(), Failure> {
        save(&format!("workspace-{}", short(self.hash())), self)
    }

    pub(crate) fn load(hash: Hash) -> Option<Self> {
        load(&format!("workspace-{}", short(hash)))
    }
}

/// The files that jobs with the same command have requested. This only affects which files are
/// stored early.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Hints {
    pub listed: BTreeSet<Text>,
    /// The names that were looked up in directories that were not listed, even if they were absent.
    pub looked_up: BTreeSet<Text>,
    pub files: BTreeSet<Text>,
    pub environments: BTreeSet<Text>,
}

impl Hints {
    pub(crate) fn name(computer: Hash, project_dir: &Path, command: &[&[u8]]) -> String {
        let project = hash_bytes(project_dir.as_os_str().as_bytes());
        let command = hash_bytes(&command.join(&0));
        format!(
            "hints-{}",
            [computer, project, command].map(short).join("-")
        )
    }

    pub(crate) fn load(name: &str) -> Self {
        let hints = cache_directory().and_then(|cache| read(&cache.join(name)));
        hints.unwrap_or_default()
    }

    /// The hints of the other recent commands in the same project.
    pub(crate) fn of_others(name: &str) -> Self {
        let project = name.rsplit_once('-').map_or(name, |(project, _)| project);
        let files = cache_directory().and_then(|cache| fs::read_dir(cache).ok());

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

    pub(crate) fn extend(&mut self, other: Self) {
        self.listed.extend(other.listed);
        self.looked_up.extend(other.looked_up);
        self.files.extend(other.files);
        self.environments.extend(other.environments);
    }

    /// Merges these hints into the saved hints. A failure only causes extra file requests later.
    pub(crate) fn add_to(self, name: &str) {
        if self.listed.is_empty()
            && self.looked_up.is_empty()
            && self.files.is_empty()
            && self.environments.is_empty()
        {
            return;
        }

        let mut all = Self::load(name);
        all.extend(self);
        if let Some(cache) = cache_directory() {
            let _ = replace_cached(&cache.join(name), &to_json(&all));
        }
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
    /// The job reads or lists `file`. The user would allow `subject`, which contains it.
    Consent {
        file: Text,
        subject: Text,
        is_listing: bool,
        /// True if the file needs consent only because the job has exceeded its upload limit.
        is_over_limit: bool,
    },
    /// Why an upload cannot be stored.
    Failure(String),
}

impl Wait {
    /// Each login node has its own serving process, and therefore its own list.
    fn name(computer: Hash) -> String {
        format!("waits-{}-{}", short(computer), node::directory::host_name())
    }

    pub fn load_all(computer: Hash) -> Vec<Self> {
        load(&Self::name(computer)).unwrap_or_default()
    }

    pub(crate) fn save_all(computer: Hash, waits: &[Self]) -> Result<(), Failure> {
        if waits.is_empty() {
            remove(&Self::name(computer));
            return Ok(());
        }
        save(&Self::name(computer), &waits)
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

    pub(crate) fn remove(job: JobId) {
        remove(&format!("decisions-{job}"));
    }

    /// Returns the rules with the paths that the user has allowed for this job.
    pub(crate) fn added_to(&self, mut rules: UserRules) -> UserRules {
        for path in &self.sent {
            rules.paths.insert(path.as_path().to_owned(), Rule::Send);
        }
        rules
    }

    pub(crate) fn denies(&self, file: &Path) -> bool {
        self.denied.iter().any(|it| file.starts_with(it.as_path()))
    }
}

pub(crate) fn texts<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Vec<Text> {
    paths.into_iter().map(Text::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_directory_keeps_its_own_id() {
        let first = tempfile::tempdir().unwrap();
        let second = tempfile::tempdir().unwrap();

        let id = random_id(first.path()).unwrap();
        assert_eq!(random_id(first.path()).unwrap(), id);
        assert_ne!(random_id(second.path()).unwrap(), id);
    }

    #[test]
    fn only_the_old_records_of_the_idle_cluster_are_pruned() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let idle = Hash([1; 32]);
        for (name, computer) in [("idle", idle), ("other", Hash([2; 32]))] {
            let record = WorkspaceRecord {
                hints: Hints::name(computer, Path::new("/project"), &[b"make"]),
                ..WorkspaceRecord::default()
            };
            fs::write(directory.join(name), to_json(&record)).unwrap();
        }
        random_id(directory).unwrap();

        let written = directory.metadata().unwrap().mtime() as u64;
        let remaining_after = |days: u64| {
            let now = WallTime((written + days * 86_400) * 1_000_000);
            prune(directory, idle, now);
            ["id", "idle", "other"].map(|name| directory.join(name).exists())
        };
        assert_eq!(remaining_after(89), [true, true, true]);
        assert_eq!(remaining_after(91), [true, false, true]);
    }
}
