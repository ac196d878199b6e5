//! The keys that an endpoint admits: those that the masters list, and the public certificates
//! `*.key` in a directory.
//!
//! The directory is watched while the endpoint runs. New certificates are accepted at once, removed
//! ones are refused. The masters' list overrides the certificates, so that a revoked key is refused
//! everywhere.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

use parking_lot::{Mutex, MutexGuard};
use wire::record::AdmittedKey;
use wire::{ClientKey, Instant, NodeId, Role};

use crate::security::certificate::{Certificate, CertificateError};
use crate::system::clock::Clock;
use crate::system::exhaustion::is_exhausted;

/// Minimum time between two reads of the directory that are caused by unknown keys.
const REREAD_INTERVAL: Duration = Duration::from_secs(1);
/// Resolution of modification times. If the directory changed less than this long ago, a further
/// change may leave its modification time the same.
const STAMP_STEP_NS: i64 = 50_000_000;

#[derive(Debug)]
pub(crate) struct AllowList {
    dir: Option<PathBuf>,
    /// See `EndpointConfig::answers_revoked`.
    answers_revoked: bool,
    state: Mutex<AllowListState>,
    /// Number of changes. The endpoint checks its connections again when it rises.
    version: AtomicU64,
}

#[derive(Debug, Default)]
struct AllowListState {
    entries: BTreeMap<ClientKey, KeyHolder>,
    /// The certificates in the directory at the last complete read.
    certified: BTreeMap<ClientKey, KeyHolder>,
    /// Keys added by `admit`.
    added: BTreeMap<ClientKey, KeyHolder>,
    /// Keys listed by the masters. `None` means that the key is revoked.
    listed: BTreeMap<ClientKey, Option<KeyHolder>>,
    /// Modification time of the directory at the last read, in nanoseconds. `None` means that the
    /// directory must be read again.
    stamp: Option<i64>,
    read_at: Option<Instant>,
}

/// The owner of a key, as stated in its certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeyHolder {
    pub(crate) role: Option<Role>,
    pub(crate) node: Option<NodeId>,
    /// See `AdmittedKey::account`. Unless it is 0, the masters decide what the key may do.
    pub(crate) account: u64,
}

impl AllowList {
    /// Reads the directory, if there is one. It must exist.
    pub(crate) fn open(dir: Option<&Path>, answers_revoked: bool) -> io::Result<AllowList> {
        dir.map(fs::read_dir).transpose()?;
        let list = AllowList {
            dir: dir.map(Path::to_owned),
            answers_revoked,
            state: Mutex::default(),
            version: AtomicU64::new(0),
        };
        list.refresh();
        Ok(list)
    }

    /// Reads the directory again if it has changed.
    pub(crate) fn refresh(&self) {
        self.refresh_locked(&mut self.lock());
    }

    /// Looks up a key. If it is unknown, the directory may be read again.
    pub(crate) fn find(&self, key: ClientKey) -> Option<KeyHolder> {
        let mut state = self.lock();
        if !state.entries.contains_key(&key) {
            // Overwriting a certificate does not change the modification time of the directory.
            let is_old = state
                .read_at
                .is_none_or(|read_at| Clock.now().since(read_at) >= REREAD_INTERVAL);
            if is_old {
                state.stamp = None;
            }
            self.refresh_locked(&mut state);
        }
        state.entries.get(&key).copied()
    }

    /// Returns true for a revoked key that may still connect, in order to be notified of its
    /// revocation.
    pub(crate) fn is_answered(&self, key: ClientKey) -> bool {
        self.answers_revoked && self.lock().listed.get(&key).is_some_and(Option::is_none)
    }

    /// Admits a key without a certificate in the directory.
    pub(crate) fn admit(&self, key: ClientKey, entry: KeyHolder) {
        let mut state = self.lock();
        state.added.insert(key, entry);
        state.stamp = None;
        self.refresh_locked(&mut state);
    }

    /// Replaces the keys listed by the masters.
    pub(crate) fn set_listed(&self, keys: &[AdmittedKey]) {
        let holder = |listed: &AdmittedKey| {
            let role = Role::from_number(listed.role)?;
            let node = Some(listed.node).filter(|node| !node.is_nil());
            Some(KeyHolder {
                role: Some(role),
                node,
                account: listed.account.get(),
            })
        };
        let mut state = self.lock();
        state.listed = keys
            .iter()
            .map(|listed| (listed.key, holder(listed)))
            .collect();
        state.stamp = None;
        self.refresh_locked(&mut state);
    }

    /// Returns the certificates that name a role and a node.
    pub(crate) fn certified(&self) -> Vec<AdmittedKey> {
        let files = self
            .read_certificates()
            .unwrap_or_else(|| self.lock().certified.clone())
            .into_iter();
        let listed = |(key, holder): (ClientKey, KeyHolder)| {
            Some(AdmittedKey {
                key,
                node: holder.node?,
                role: holder.role? as u8,
                ..AdmittedKey::default()
            })
        };
        files.filter_map(listed).collect()
    }

    /// Returns the key that is bound to `node`.
    pub(crate) fn owner(&self, node: NodeId) -> Option<ClientKey> {
        let state = self.lock();
        state
            .entries
            .iter()
            .find(|(_, holder)| holder.node == Some(node))
            .map(|(key, _)| *key)
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    fn lock(&self) -> MutexGuard<'_, AllowListState> {
        self.state.lock()
    }

    /// Returns `None` if the process is out of file descriptors or memory, which must not revoke
    /// any key.
    fn read_certificates(&self) -> Option<BTreeMap<ClientKey, KeyHolder>> {
        self.dir.as_deref().map_or(Some(BTreeMap::new()), read_dir)
    }

    fn refresh_locked(&self, state: &mut AllowListState) {
        // A directory that cannot be read admits no key.
        let stamp_of = |dir| {
            fs::metadata(dir)
                .map(|found| found.mtime() * 1_000_000_000 + found.mtime_nsec())
                .ok()
        };
        let stamp = self.dir.as_deref().map_or(Some(0), stamp_of);
        if stamp.is_some() && stamp == state.stamp {
            return;
        }
        let is_settled =
            stamp.is_some_and(|stamp| Clock.wall().0 as i64 * 1_000 - stamp > STAMP_STEP_NS);

        let certified = self.read_certificates();
        state.stamp = stamp.filter(|_| is_settled && certified.is_some());
        if let Some(certified) = certified {
            state.certified = certified;
        }

        let mut entries = state.certified.clone();
        entries.extend(&state.added);
        for (key, holder) in &state.listed {
            match holder {
                Some(holder) => entries.insert(*key, *holder),
                None => entries.remove(key),
            };
        }

        state.read_at = Some(Clock.now());
        if entries != state.entries {
            tracing::info!(keys = entries.len(), "the admitted keys have changed");
            state.entries = entries;
            self.version.fetch_add(1, Ordering::Release);
        }
    }
}

fn read_dir(dir: &Path) -> Option<BTreeMap<ClientKey, KeyHolder>> {
    let mut entries = BTreeMap::new();
    let mut paths: Vec<PathBuf> = match fs::read_dir(dir) {
        Ok(files) => files.flatten().map(|file| file.path()).collect(),
        Err(error) if is_exhausted(&error) => return None,
        Err(error) => {
            tracing::error!(dir = %dir.display(), %error, "cannot read certificates: all keys are refused");
            return Some(entries);
        }
    };
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "key"));
    // Sorted, so that the same certificate always wins a conflict.
    paths.sort();

    for path in paths {
        let certificate = match Certificate::load(&path) {
            Ok(certificate) => certificate,
            Err(CertificateError::Io { source, .. }) if is_exhausted(&source) => return None,
            Err(error) => {
                tracing::warn!(%error, "certificate ignored");
                continue;
            }
        };
        if entries.contains_key(&certificate.public) {
            tracing::warn!(path = %path.display(), "certificate ignored: another file has the same key");
            continue;
        }

        let entry = KeyHolder {
            role: certificate.role(),
            node: certificate.node(),
            account: 0,
        };
        if entry.node.is_none() && entry.role.is_some_and(|role| role != Role::Client) {
            tracing::warn!(path = %path.display(), "certificate has a role but no node: most of its owner's messages will be refused");
        }
        entries.insert(certificate.public, entry);
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_the_directory_are_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let list = AllowList::open(Some(dir.path()), false).unwrap();
        let node = NodeId([3; 16]);
        let late = Certificate::new()
            .with("role", Role::Worker)
            .with("node", node);
        assert_eq!(list.find(late.public), None);

        let path = dir.path().join("late.key");
        late.save_public(&path).unwrap();
        assert_eq!(
            list.find(late.public),
            Some(KeyHolder {
                role: Some(Role::Worker),
                node: Some(node),
                account: 0
            })
        );
        assert_eq!(list.owner(node), Some(late.public));

        let version = list.version();
        fs::remove_file(&path).unwrap();
        list.refresh();
        assert_eq!(list.find(late.public), None);
        assert_eq!(list.owner(node), None);
        assert_ne!(list.version(), version);

        drop(dir);
        list.refresh();
        assert_eq!(list.find(late.public), None);
    }
}
