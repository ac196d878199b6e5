//! Reads local directories on demand, assigns each entry its rule, and records which are chosen.
//!
//! The scan never follows a symlink, so the upload policy is always applied to an entry's real
//! path. `Scan::store` is the only place that selects the content of a file for upload.

mod layers;

use std::collections::{BTreeMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::ops::Index;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use client::ClientError;
use client::report::Failure;
use content::tree::DEPTH_MAX;
use node::path_walk::{PathWalk, Step};
use wire::Hash;
use wire::limit::NAME_SIZE_MAX;

use super::git;
use super::index::{self, DIRECTORIES_PER_THREAD_MIN, Fingerprint, ScanIndex};
use super::listing::{ENTRIES_PER_THREAD_MIN, Names};
use super::parallel;
use super::policy::{Scope, UploadPolicy, Verdict, is_own_secret};
use super::rules::Rule;
use super::software::is_apart_from_environment;
use crate::tree::FileStatus;

/// The file that marks its directory as a cache.
pub(crate) const CACHE_TAG: &str = "CACHEDIR.TAG";

/// Maximum size of a small file, in bytes.
pub(crate) const SMALL_SIZE_MAX: u64 = 1 << 20;
/// Maximum number of directories that are read ahead together.
const BATCH_MAX: usize = 256;

const ROOT: EntryId = EntryId(0);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct EntryId(usize);

/// Reading ahead stops after this many entries, or after files of this total size in bytes.
#[derive(Clone, Copy)]
pub(crate) struct ReadLimit {
    pub entries: usize,
    pub bytes: u64,
}

impl ReadLimit {
    pub(crate) const NONE: Self = Self {
        entries: usize::MAX,
        bytes: u64::MAX,
    };
}

pub(crate) struct LocalEntry {
    pub path: PathBuf,
    name_length: u32,
    pub metadata: FileStatus,
    pub verdict: Verdict,
    pub parent: EntryId,
    /// True if the entry appears not to exist to programs.
    pub is_hidden: bool,
    /// True if the entry is included in a layer.
    pub is_shown: bool,
    /// True for a file that git tracks, once the project has been divided into parts.
    pub is_tracked: bool,
    /// True if the file is stored, or the directory is listed.
    pub is_present: bool,
    /// True if the entry is part of a tree that an earlier command has stored whole.
    is_reused: bool,
    /// True if the file differs from what the job should see.
    has_changed: bool,
    /// True for a directory whose names may not be uploaded without consent.
    is_private: bool,
    /// True for a network mount that was not entered, since its server may not respond. Its
    /// `metadata` is that of its parent directory.
    pub is_unvisited: bool,
    /// The layer of this entry and its descendants, unless an earlier layer includes them.
    layer: Option<usize>,
    scope: OnceLock<Box<Scope>>,
    /// The known entries of a directory, sorted by name.
    children: Vec<EntryId>,
    has_all_children: bool,
}

pub(crate) struct Scan<'a> {
    pub policy: &'a UploadPolicy,
    /// All scanned entries. Each entry comes after its parent directory.
    entries: Vec<LocalEntry>,
    /// The names that were looked up in each directory, and do not exist.
    absent: BTreeMap<EntryId, Vec<OsString>>,
    pub index: ScanIndex,
    /// See `ScanIndex::context_of`.
    context: Option<Hash>,
    /// The error from reading a `.zgignore` file. Nothing in that file's directory is uploaded.
    pub error: OnceLock<ClientError>,
    /// For a layer that stores only small files, the earlier layer that stores its large files.
    pub large_layers: BTreeMap<usize, usize>,
}

impl Index<EntryId> for Scan<'_> {
    type Output = LocalEntry;

    fn index(&self, id: EntryId) -> &LocalEntry {
        &self.entries[id.0]
    }
}

impl LocalEntry {
    /// `name_length` is the length of the path's last name.
    fn new(
        policy: &UploadPolicy,
        parent: EntryId,
        path: PathBuf,
        name_length: usize,
        metadata: FileStatus,
        verdict: Verdict,
    ) -> Self {
        Self {
            is_hidden: policy.is_hidden(&path, metadata.kind(), verdict),
            is_private: metadata.is_dir() && verdict.rule == Rule::Ask && !policy.may_list(&path),
            is_unvisited: metadata.is_dir() && policy.is_network_mount(&path),
            path,
            name_length: name_length as u32,
            metadata,
            verdict,
            parent,
            is_shown: false,
            is_tracked: false,
            is_present: false,
            is_reused: false,
            has_changed: false,
            layer: None,
            scope: OnceLock::new(),
            children: Vec::new(),
            has_all_children: false,
        }
    }

    fn name(&self) -> &[u8] {
        let path = self.path.as_os_str().as_bytes();
        &path[path.len() - self.name_length as usize..]
    }

    /// True for a directory that may be listed without consent.
    fn may_be_listed(&self) -> bool {
        self.can_be_listed() && !self.is_private && self.path.iter().count() < DEPTH_MAX
    }

    /// True for a directory whose entries can be in a workspace.
    pub(crate) fn can_be_listed(&self) -> bool {
        self.metadata.is_dir() && !self.is_hidden && self.verdict.rule != Rule::Shared
    }

    /// True for a directory that may be listed only with the user's consent.
    pub(crate) fn needs_consent_to_list(&self) -> bool {
        self.can_be_listed() && self.is_private
    }

    /// True for a file that may be stored without asking the user.
    pub(crate) fn can_be_sent(&self) -> bool {
        self.metadata.is_file() && !self.is_hidden && self.verdict.rule == Rule::Send
    }

    /// True for a file that needs the user's consent.
    pub(crate) fn needs_consent(&self) -> bool {
        self.metadata.is_file() && self.metadata.len() > 0 && self.verdict.rule == Rule::Ask
    }
}

impl<'a> Scan<'a> {
    pub(crate) fn new(policy: &'a UploadPolicy) -> Result<Self, Failure> {
        Self::with_index(policy, ScanIndex::default())
    }

    pub(crate) fn with_index(policy: &'a UploadPolicy, index: ScanIndex) -> Result<Self, Failure> {
        let root = Path::new("/");
        let metadata = root.metadata().map_err(|error| Failure::io(root, &error))?;
        let status = FileStatus::of(&metadata);

        let verdict = policy.policy(&Scope::outermost(), root, status.kind(), None);
        let mut root = LocalEntry::new(policy, ROOT, root.into(), 0, status, verdict);
        root.is_shown = true;

        Ok(Self {
            policy,
            context: index.context_of(policy),
            index,
            entries: vec![root],
            absent: BTreeMap::new(),
            error: OnceLock::new(),
            large_layers: BTreeMap::new(),
        })
    }

    /// Builds the entry for a name in a directory with this scope. `known` is a verdict that still
    /// holds if the entry is a file.
    fn entry(
        &self,
        directory: EntryId,
        scope: &Scope,
        name: &[u8],
        status: FileStatus,
        known: Option<Verdict>,
    ) -> LocalEntry {
        let above = self[directory].path.as_os_str().as_bytes();
        let above = above.strip_suffix(b"/").unwrap_or(above);
        let path = PathBuf::from(OsString::from_vec([above, b"/", name].concat()));

        let verdict = known.filter(|_| status.is_file()).unwrap_or_else(|| {
            let names = status
                .is_dir()
                .then(|| self.index.names(&path, &status.stamp));
            self.policy
                .policy(scope, &path, status.kind(), names.flatten())
        });
        let mut entry = LocalEntry::new(self.policy, directory, path, name.len(), status, verdict);
        entry.is_reused = self[directory].is_reused;
        entry.is_present = entry.is_reused;
        entry
    }

    /// The position of a name among the known entries of a directory, or where it belongs.
    fn search(&self, directory: EntryId, name: &[u8]) -> Result<usize, usize> {
        let children = &self[directory].children;
        children.binary_search_by(|child| self[*child].name().cmp(name))
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = EntryId> + use<> {
        (0..self.entries.len()).map(EntryId)
    }

    fn scope(&self, directory: EntryId, names: Option<&Names>) -> &Scope {
        let entry = &self[directory];
        entry.scope.get_or_init(|| {
            let above = match directory {
                ROOT => &Scope::outermost(),
                _ => self.scope(entry.parent, None),
            };
            let entered = self.policy.enter(
                above,
                &entry.path,
                entry.metadata.mode,
                entry.verdict,
                names,
            );
            Box::new(entered.unwrap_or_else(|error| {
                self.error.get_or_init(|| error);
                let mut scope = Scope::outermost();
                scope.verdict.is_chosen = true;
                scope
            }))
        })
    }

    /// True if the scan has found a `.zgignore`, and also git's objects that it may send unasked.
    pub(crate) fn exposes_history(&self) -> bool {
        let mut scopes = self.entries.iter().filter_map(|entry| entry.scope.get());
        let is_exposed = |entry: &LocalEntry| {
            let verdict = entry.verdict;
            verdict.rule == Rule::Send && !verdict.is_software && git::is_in_objects(&entry.path)
        };
        scopes.any(|scope| scope.has_zg_ignore()) && self.entries.iter().any(is_exposed)
    }

    /// Reads the metadata of a network mount that is about to be entered.
    fn visit(&mut self, directory: EntryId) {
        let entry = &mut self.entries[directory.0];
        if entry.is_unvisited
            && let Ok(metadata) = entry.path.join(".").metadata()
        {
            entry.metadata = FileStatus::of(&metadata);
            entry.is_unvisited = false;
        }
    }

    /// Finds an entry of a directory by its name.
    pub(crate) fn child(&mut self, directory: EntryId, name: &OsStr) -> Option<EntryId> {
        let entry = &self[directory];
        let position = match self.search(directory, name.as_bytes()) {
            Ok(position) => return Some(entry.children[position]),
            Err(_) if entry.has_all_children => return None,
            Err(position) => position,
        };

        let path = (entry.metadata.is_dir() && !entry.is_hidden).then(|| entry.path.join(name))?;
        let status = if self.policy.is_network_mount(&path) {
            entry.metadata
        } else {
            FileStatus::of(&path.symlink_metadata().ok()?)
        };

        self.visit(directory);
        let scope = self.scope(directory, None);
        let child = self.entry(directory, scope, name.as_bytes(), status, None);

        let id = EntryId(self.entries.len());
        self.entries.push(child);
        self.entries[directory.0].children.insert(position, id);
        Some(id)
    }

    /// The entries of a directory, by name. `None` if it cannot be listed, or needs consent.
    pub(crate) fn children(&mut self, directory: EntryId) -> Option<Vec<EntryId>> {
        self.read_each(vec![directory]);

        let entry = &self[directory];
        entry.has_all_children.then(|| entry.children.clone())
    }

    /// Reads the directories that `enters` selects, from `tops` downwards and in parallel. This
    /// changes no layer, and only makes later calls faster.
    pub(crate) fn read_ahead(
        &mut self,
        tops: &[EntryId],
        mut limit: ReadLimit,
        enters: impl Fn(&LocalEntry) -> bool,
    ) {
        let is_entered = |entry: &LocalEntry| entry.metadata.is_dir() && enters(entry);
        let mut open = VecDeque::from_iter(tops.iter().copied());
        open.retain(|id| is_entered(&self[*id]));

        // The batches grow slowly, so that little is read beyond the limit.
        let mut batch_size = 1;
        while !open.is_empty() && limit.entries > 0 && limit.bytes > 0 {
            let batch = Vec::from_iter(open.drain(..batch_size.min(open.len())));
            batch_size = BATCH_MAX.min(batch_size + batch.len());
            self.read_each(batch.clone());

            for &id in batch.iter().flat_map(|it| &self[*it].children) {
                limit.entries = limit.entries.saturating_sub(1);
                if is_entered(&self[id]) {
                    open.push_back(id);
                } else {
                    limit.bytes = limit.bytes.saturating_sub(self[id].metadata.len());
                }
            }
        }
    }

    /// Adds all entries of those directories that may be listed.
    fn read_each(&mut self, mut directories: Vec<EntryId>) {
        directories.retain(|id| !self[*id].has_all_children && self[*id].may_be_listed());
        for directory in &directories {
            self.visit(*directory);
        }

        let listings = parallel::map(&directories, DIRECTORIES_PER_THREAD_MIN, |directory| {
            self.read(*directory)
        });
        self.entries
            .reserve(listings.iter().flatten().map(Vec::len).sum());
        for (directory, listing) in directories.into_iter().zip(listings) {
            if let Some(entries) = listing {
                self.add_all(directory, entries);
            }
        }
    }

    /// Completes a directory. The entries that it has already are kept.
    fn add_all(&mut self, directory: EntryId, mut entries: Vec<LocalEntry>) {
        let has_known = !self[directory].children.is_empty();
        if has_known {
            entries.retain(|entry| self.search(directory, entry.name()).is_err());
        }

        let mut children = std::mem::take(&mut self.entries[directory.0].children);
        children.extend((self.entries.len()..).take(entries.len()).map(EntryId));
        self.entries.append(&mut entries);
        if has_known {
            children.sort_by_key(|child| self[*child].name());
        }

        let entry = &mut self.entries[directory.0];
        entry.children = children;
        entry.has_all_children = true;
    }

    /// Reads the entries of a directory, sorted by name. `None` if it cannot be listed.
    fn read(&self, directory: EntryId) -> Option<Vec<LocalEntry>> {
        let LocalEntry { path, metadata, .. } = &self[directory];
        let listing = self
            .index
            .list(path, &metadata.stamp, &self.policy.network_mounts)?;

        let scope = self.scope(directory, Some(&listing.names));
        let context = self
            .context
            .map(|shared| index::hash_of(&(shared.0, scope)));
        let known = context.and_then(|context| self.index.verdicts(path, &listing, context));

        let found = Vec::from_iter(listing.names.iter().zip(&listing.statuses).enumerate());
        let entries = parallel::map(&found, ENTRIES_PER_THREAD_MIN, |&(at, (name, status))| {
            let verdict = known.and_then(|codes| index::decode(*codes.get(at)?));
            Some(self.entry(directory, scope, name, (*status)?, verdict))
        });

        if let Some(context) = context.filter(|_| known.is_none()) {
            let files = entries
                .iter()
                .map(|entry| entry.as_ref().filter(|entry| entry.metadata.is_file()));
            self.index.insert(
                path,
                listing,
                context,
                files.map(|file| Some(file?.verdict)),
            );
        }

        let mut existing = Vec::with_capacity(entries.len());
        existing.extend(entries.into_iter().flatten());
        Some(existing)
    }

    /// Finds a real path. Also returns `None` for a path below a hidden directory.
    pub(crate) fn find(&mut self, path: &Path) -> Option<EntryId> {
        let mut names = path.components().skip(1);
        names.try_fold(ROOT, |directory, name| match name {
            Component::Normal(name) => self.child(directory, name),
            _ => None,
        })
    }

    /// True if the directories that were read show that an absolute path does not exist.
    pub(crate) fn lacks(&self, path: &Path) -> bool {
        let mut at = ROOT;
        for component in path.components().skip(1) {
            let Component::Normal(name) = component else {
                return false;
            };
            match self.search(at, name.as_bytes()) {
                Ok(position) => at = self[at].children[position],
                Err(_) => return self[at].has_all_children,
            }
        }
        false
    }

    /// Finds a real path, or else the last directory above it that can be found.
    pub(crate) fn nearest(&mut self, path: &Path) -> EntryId {
        path.ancestors()
            .find_map(|it| self.find(it))
            .unwrap_or(ROOT)
    }

    /// Follows an absolute path as a program would, and shows every entry along the way. If the
    /// path does not exist, the error is the last entry that does.
    pub(crate) fn follow(&mut self, path: &Path) -> Result<EntryId, EntryId> {
        let mut at = ROOT;
        let mut walk = PathWalk::new(path);
        while let Some(step) = walk.next() {
            at = match step {
                Step::Child(name) => self.child(at, &name).ok_or(at)?,
                Step::Root => ROOT,
                Step::Parent => self[at].parent,
            };
            self.show(at);

            if self[at].metadata.is_symlink() && !self[at].is_hidden {
                if !self[at]
                    .path
                    .read_link()
                    .is_ok_and(|target| walk.follow(&target))
                {
                    return Err(at);
                }
                at = self[at].parent;
            }
        }
        Ok(at)
    }

    /// Includes an entry and its ancestors in a layer.
    pub(crate) fn show(&mut self, mut id: EntryId) {
        while !self[id].is_shown {
            self.entries[id.0].is_shown = true;
            id = self[id].parent;
        }
    }

    /// Shows the entry at a real path, or else that there is none, without listing its directory.
    /// Returns false if the directory cannot be searched.
    pub(crate) fn look_up(&mut self, path: &Path) -> bool {
        let directory = path.parent().and_then(|it| self.find(it));
        let directory = directory.filter(|id| self[*id].can_be_listed());
        let name = path.file_name().filter(|it| it.len() <= NAME_SIZE_MAX);
        let Some((directory, name)) = directory.zip(name) else {
            return false;
        };

        if let Some(child) = self.child(directory, name) {
            self.show(child);
        } else if is_absent(path) {
            self.show(directory);
            self.absent.entry(directory).or_default().push(name.into());
        } else {
            return false;
        }
        true
    }

    /// Shows all entries of a directory, and returns them.
    pub(crate) fn list(&mut self, directory: EntryId) -> Option<Vec<EntryId>> {
        let children = self.children(directory)?;
        self.show(directory);
        self.entries[directory.0].is_present = true;
        for child in &children {
            self.entries[child.0].is_shown = true;
        }
        Some(children)
    }

    /// Keeps an entry and everything below it out of the workspace.
    pub(crate) fn leave_out(&mut self, id: EntryId) {
        self.entries[id.0].is_hidden = true;
    }

    /// Marks the entries of a directory that have these sorted names as tracked, and adds them to `found`.
    pub(crate) fn mark_tracked<'n>(
        &mut self,
        directory: EntryId,
        names: impl Iterator<Item = &'n [u8]>,
        found: &mut Vec<EntryId>,
    ) {
        // Most entries are tracked, so the next one is tried before a search.
        let mut next = 0;
        for name in names {
            let guess = self[directory].children.get(next).copied();
            let file = guess.filter(|id| self[*id].name() == name);
            next = match file {
                Some(_) => next + 1,
                None => self
                    .search(directory, name)
                    .map_or(next, |position| position + 1),
            };

            if let Some(file) = file.or_else(|| self.child(directory, OsStr::from_bytes(name))) {
                self.entries[file.0].is_tracked = true;
                found.push(file);
            }
        }
    }

    pub(crate) fn mark_changed(&mut self, file: EntryId) {
        self.entries[file.0].has_changed = true;
    }

    /// Stores a file if its rule allows that. Returns true if it is stored.
    pub(crate) fn store(&mut self, file: EntryId, layer: usize) -> bool {
        if self[file].is_present || !self[file].can_be_sent() {
            return self[file].is_present;
        }

        let entry = &mut self.entries[file.0];
        if entry.is_own_secret() {
            entry.is_hidden = true;
            return false;
        }
        let large_layer = self.large_layers.get(&layer).copied();
        let large_layer = large_layer.filter(|_| entry.metadata.len() > SMALL_SIZE_MAX);
        entry.is_present = true;
        entry.layer = Some(large_layer.unwrap_or(layer));
        self.show(file);
        true
    }

    /// Stores a file, or all files of a directory that may be uploaded.
    pub(crate) fn store_all(&mut self, top: EntryId, layer: usize) {
        self.entries[top.0].layer.get_or_insert(layer);
        self.read_ahead(&[top], ReadLimit::NONE, LocalEntry::is_stored_with_parent);

        let mut open = vec![top];
        while let Some(id) = open.pop() {
            if self[id].metadata.is_file() {
                self.store(id, layer);
            } else if self[id].is_stored_with_parent() {
                open.extend(self.list(id).unwrap_or_default());
            }
        }
    }

    /// Identifies a directory tree together with its verdicts, and with anything else that its layer
    /// depends on.
    pub(crate) fn fingerprint(
        &self,
        top: EntryId,
        other: impl std::hash::Hash,
    ) -> Option<Fingerprint> {
        let entry = &self[top];
        let above = self.scope(entry.parent, None);
        let context = index::hash_of(&(self.context?.0, above, entry.verdict, other));
        self.index.fingerprint(&entry.path, entry.metadata, context)
    }

    /// Like `store_all` for a tree that is stored whole, but reads nothing. Its layer stays incomplete.
    pub(crate) fn reuse_all(&mut self, top: EntryId, layer: usize) {
        self.entries[top.0].layer.get_or_insert(layer);
        self.show(top);

        let mut open = vec![top];
        while let Some(id) = open.pop() {
            let entry = &mut self.entries[id.0];
            entry.is_reused = true;
            entry.is_present = true;
            open.extend(&entry.children);
        }
    }

    /// Drops the scan without waiting for its memory to be freed.
    pub(crate) fn discard(self) {
        parallel::free(self.entries);
    }
}

/// True if a local program would find nothing at this path.
fn is_absent(path: &Path) -> bool {
    let error = path.symlink_metadata().err().map(|error| error.kind());
    matches!(
        error,
        Some(ErrorKind::NotFound | ErrorKind::PermissionDenied)
    )
}

impl LocalEntry {
    /// True for an invitation or a backup under any name.
    pub(crate) fn is_own_secret(&self) -> bool {
        is_own_secret(&self.path, self.metadata)
    }

    /// True for a directory that `Scan::store_all` enters.
    pub(crate) fn is_stored_with_parent(&self) -> bool {
        self.verdict.rule != Rule::Ask && !is_apart_from_environment(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::workspace::UserRules;
    use crate::workspace::policy::Grants;

    /// A project with 20 directories, each of which has 3 files of 1,000 bytes.
    fn a_project() -> (tempfile::TempDir, PathBuf, UploadPolicy) {
        let directory = tempfile::tempdir().unwrap();
        let project = directory.path().canonicalize().unwrap();
        for number in 0..20 {
            let inner = project.join(format!("d{number:02}"));
            fs::create_dir(&inner).unwrap();
            for name in ["plain", "hidden", ".env"] {
                fs::write(inner.join(name), [b'x'; 1_000]).unwrap();
            }
        }

        let grants = Grants {
            project: Some((&project).into()),
            ..Grants::default()
        };
        let policy = UploadPolicy::new(&UserRules::default(), &grants);
        (directory, project, policy)
    }

    #[test]
    fn directories_that_are_read_in_parallel_obey_the_policy() {
        let (_directory, project, policy) = a_project();
        fs::write(project.join(".zgignore"), "hidden\n").unwrap();
        fs::write(project.join("d19/.zgignore"), "*\n").unwrap();

        let mut scan = Scan::new(&policy).unwrap();
        let top = scan.find(&project).unwrap();
        scan.store_all(top, 0);

        let entries = scan.ids().map(|id| &scan[id]);
        let stored = entries.filter(|it| it.is_present && it.metadata.is_file());
        let mut stored = Vec::from_iter(stored.map(|it| it.path.clone()));
        stored.sort();

        let mut expected = vec![project.join(".zgignore")];
        expected.extend((0..19).map(|number| project.join(format!("d{number:02}/plain"))));
        assert_eq!(stored, expected);
    }

    #[test]
    fn reading_ahead_stops_near_its_limit_and_shows_nothing() {
        let (_directory, project, policy) = a_project();
        let mut scan = Scan::new(&policy).unwrap();
        let top = scan.find(&project).unwrap();

        let limit = ReadLimit {
            bytes: 10_000,
            ..ReadLimit::NONE
        };
        scan.read_ahead(&[top], limit, |_| true);

        let files = scan.ids().filter(|id| scan[*id].metadata.is_file()).count();
        assert!((10..=20).contains(&files), "{files}");
        assert!(scan.ids().all(|id| id == ROOT || !scan[id].is_shown));
    }
}
