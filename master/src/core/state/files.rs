//! Stored files: their replicas, references to them, and their deletion.
//!
//! A file is kept while something references it: a job that has not ended (its inputs), a job that
//! has not been deleted (its code and outputs), a tree (its parts), or the ledger (archived rows).
//! Without references it is kept until its pin ends and for some time after its last use, unless it
//! is deleted early (`files/early.rs`). Then it is *condemned*: it cannot be used, and storage
//! nodes delete their replicas. Uploading it again before the last replica is gone restores it.
//!
//! References are counted while entries are applied, and time comes from the entries' stamps, so
//! all masters agree.

mod early;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use wire::change::ClientId;
use wire::record::{FileRecord, StoredFile};
use wire::{AccountId, DecodeError, FileClass, FileId, Hash, NodeId, WallTime};

use super::consistency::require;
use super::outcome::{Changed, RequestOutcome};

/// Maximum number of files that one `Expire` request condemns. The rest follow with the next
/// request.
const CONDEMNED_AT_ONCE_MAX: usize = 1_000;

/// Approximate memory of a file's record with one holding account and its name for the file, in
/// bytes.
const FILE_COST: u64 = 512;

/// The masters' memory that is charged to each account that holds a file, in bytes.
pub(super) fn state_bytes_of_file(num_parts: usize) -> u64 {
    FILE_COST + (num_parts * size_of::<FileId>()) as u64
}

/// The space that an account's files use, in bytes. Each account that holds a file is charged its
/// full size, regardless of the number of replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FileTally {
    pub stored: u64,
    pub state: u64,
}

/// A file on storage nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
#[bilrost(default_per_field)]
pub struct TrackedFile {
    #[bilrost(1)]
    pub number: u64,
    #[bilrost(2)]
    pub hash: Hash,
    #[bilrost(3)]
    pub length: u64,
    #[bilrost(4)]
    pub class: FileClass,
    /// Storage nodes that have a durable replica, sorted.
    #[bilrost(tag(5), encoding(packed))]
    pub replicas: Vec<NodeId>,
    #[bilrost(6)]
    pub stored_at: WallTime,
    /// Number of references from jobs, trees and the ledger.
    #[bilrost(ignore)]
    pub needed_by: u64,
    /// Time of the last use: the latest upload, or the latest release of a reference.
    #[bilrost(7)]
    pub wanted_at: WallTime,
    /// True if the file is being deleted. It cannot be used, but uploading it again restores it.
    #[bilrost(8)]
    pub is_condemned: bool,
    /// True if the file was deleted early, rather than by expiry.
    #[bilrost(9)]
    pub is_removed: bool,
    /// The files that a tree contains, sorted. For results, their `ContentsFile` until it is
    /// dropped.
    #[bilrost(tag(10), encoding(packed))]
    pub parts: Vec<FileId>,
    /// The accounts that may use the file because they stored it, directly or through their jobs.
    /// Sorted.
    #[bilrost(11)]
    holders: Vec<FileHold>,
    /// Total length of `parts`, in bytes.
    #[bilrost(12)]
    parts_length: u64,
    /// The clients that are about to submit the file, each with the time of its claim.
    #[bilrost(13)]
    claims: BTreeMap<ClientId, WallTime>,
    /// Numbers of the existing jobs that have released their reference to the file.
    #[bilrost(tag(14), encoding(packed))]
    past_users: BTreeSet<u64>,
}

/// An account's hold on a file. Accounts that store the same content know nothing of each other.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
struct FileHold {
    #[bilrost(1)]
    account: AccountId,
    /// The name under which the account stored the file; may be empty.
    #[bilrost(tag(2), encoding(plainbytes))]
    name: Vec<u8>,
    #[bilrost(3)]
    pinned_until: Option<WallTime>,
}

impl TrackedFile {
    /// The length of the file and its parts, in bytes.
    pub fn size(&self) -> u64 {
        self.length.saturating_add(self.parts_length)
    }

    fn hold_of(&self, account: AccountId) -> Option<&FileHold> {
        self.holders.iter().find(|hold| hold.account == account)
    }

    /// Returns the account's hold on the file, and adds one if the account has none.
    fn hold_for(&mut self, account: AccountId) -> &mut FileHold {
        let position = self.holders.partition_point(|hold| hold.account < account);
        if self.hold_of(account).is_none() {
            self.holders.insert(
                position,
                FileHold {
                    account,
                    ..FileHold::default()
                },
            );
        }
        &mut self.holders[position]
    }

    /// Returns the time at which the file's last pin expires.
    fn pinned_until(&self) -> Option<WallTime> {
        self.holders
            .iter()
            .filter_map(|hold| hold.pinned_until)
            .max()
    }

    /// True if the stored file has the same content.
    fn is_same(&self, file: &StoredFile) -> bool {
        (self.hash, self.length) == (file.hash, file.length)
    }

    /// Records replicas on `nodes`. Returns false if all of the nodes already have a replica.
    fn add_replicas(&mut self, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        let before = self.replicas.len();
        self.replicas.extend(nodes);
        self.replicas.sort_unstable();
        self.replicas.dedup();
        self.replicas.len() > before
    }

    /// Returns the time since which the file has been neither referenced nor pinned, or `None` if
    /// it is referenced or being deleted.
    pub fn idle_since(&self) -> Option<WallTime> {
        (self.needed_by == 0 && !self.is_condemned)
            .then(|| self.wanted_at.max(self.pinned_until().unwrap_or_default()))
    }

    /// True if the file is under-replicated, not counting replicas on drained nodes. False if it is
    /// condemned, or has no replica left to replicate from.
    fn is_short(&self, leaving: &BTreeSet<NodeId>, replicas_wanted: usize) -> bool {
        let staying = self
            .replicas
            .iter()
            .filter(|node| !leaving.contains(node))
            .count();
        !self.is_condemned && !self.replicas.is_empty() && staying < replicas_wanted
    }
}

/// All files in the log.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
#[bilrost(default_per_field)]
pub struct FileTable {
    #[bilrost(1)]
    by_id: BTreeMap<FileId, TrackedFile>,
    /// The files, in the order in which they were recorded.
    #[bilrost(ignore)]
    pub by_number: BTreeMap<u64, FileId>,
    /// Number of the newest file, which may have been deleted since.
    #[bilrost(2)]
    pub last_number: u64,
    /// Drained storage nodes, whose replicas do not count.
    #[bilrost(ignore)]
    pub leaving: BTreeSet<NodeId>,
    /// Removed storage nodes. Receipts that they issued are ignored, until they register again.
    #[bilrost(tag(3), encoding(packed))]
    pub gone: BTreeSet<NodeId>,
    /// Required number of replicas of each file. This is a setting, not part of the log.
    #[bilrost(ignore)]
    replicas_wanted: usize,
    /// Files with fewer than `replicas_wanted` replicas.
    #[bilrost(ignore)]
    pub short: BTreeSet<FileId>,
    /// Files without any replica. They stay until they are stored again or are no longer
    /// referenced.
    #[bilrost(ignore)]
    pub lost: BTreeSet<FileId>,
    /// Files that were deleted early. They stay until every storage node has dropped its replica.
    #[bilrost(ignore)]
    pub removed: BTreeSet<FileId>,
    /// Unreferenced files, by the time at which they became idle.
    #[bilrost(ignore)]
    pub idle: BTreeSet<IdleFile>,
    #[bilrost(ignore)]
    tallies: BTreeMap<AccountId, FileTally>,
    /// The `past_users` of all files, by job number.
    #[bilrost(ignore)]
    past_uses: BTreeSet<(u64, FileId)>,
    /// See `ExistingFiles::removals`.
    #[bilrost(4)]
    pub removals: u64,
}

/// A file without references.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct IdleFile {
    pub since: WallTime,
    pub id: FileId,
}

impl FileTable {
    /// Returns a file if it can be used, that is, if it is not being deleted.
    pub fn get(&self, id: FileId) -> Option<&TrackedFile> {
        self.by_id.get(&id).filter(|file| !file.is_condemned)
    }

    /// True if a storage node has the file, even if it is being deleted.
    pub fn is_at(&self, id: FileId, node: NodeId) -> bool {
        self.by_id
            .get(&id)
            .is_some_and(|file| file.replicas.contains(&node))
    }

    /// All files after `after`, including those that are being deleted.
    pub fn all_after(&self, after: FileId) -> impl Iterator<Item = (FileId, &TrackedFile)> {
        self.by_id
            .range((Bound::Excluded(after), Bound::Unbounded))
            .map(|(id, file)| (*id, file))
    }

    /// Sets the required number of replicas of each file.
    pub fn set_replicas(&mut self, replicas: usize) {
        if self.replicas_wanted != replicas {
            self.replicas_wanted = replicas;
            self.find_short();
        }
    }

    fn find_short(&mut self) {
        let is_short = |file: &TrackedFile| file.is_short(&self.leaving, self.replicas_wanted);
        self.short = self
            .by_id
            .iter()
            .filter(|(_, file)| is_short(file))
            .map(|(id, _)| *id)
            .collect();
    }

    /// Sets whether a storage node is drained.
    pub fn set_leaving(&mut self, node: NodeId, is_leaving: bool) {
        let is_new = if is_leaving {
            self.leaving.insert(node)
        } else {
            self.leaving.remove(&node)
        };
        if is_new {
            self.find_short();
        }
    }

    /// Number of files that only this node has.
    pub fn count_only_at(&self, node: NodeId) -> usize {
        self.by_id
            .values()
            .filter(|file| !file.is_condemned && file.replicas[..] == [node])
            .count()
    }

    /// Removes a storage node with all its replicas.
    pub fn forget_node(&mut self, node: NodeId) {
        let held = self
            .by_id
            .iter()
            .filter(|(_, file)| file.replicas.contains(&node));
        let held: Vec<FileId> = held.map(|(id, _)| *id).collect();
        self.drop_replicas(node, &held, true)
            .expect("lost replicas can always be removed");
        self.set_leaving(node, false);
        self.gone.insert(node);
    }

    /// The file, and the trees that list it.
    pub fn with_trees(&self, id: FileId) -> BTreeSet<FileId> {
        let lists_it = |(_, tree): &(&FileId, &TrackedFile)| tree.parts.binary_search(&id).is_ok();
        self.by_id
            .iter()
            .filter(lists_it)
            .map(|(tree, _)| *tree)
            .chain([id])
            .collect()
    }

    /// Returns the file with the contents of the results in file `id`, unless the contents were
    /// dropped.
    pub fn contents_of(&self, id: FileId) -> Option<FileId> {
        let file = self
            .get(id)
            .filter(|file| file.class == FileClass::Result)?;
        file.parts.first().copied()
    }

    /// Returns `files` together with the `contents_of` each file.
    pub fn with_contents(&self, files: impl IntoIterator<Item = FileId>) -> Vec<FileId> {
        let both = |file| [Some(file), self.contents_of(file)];
        files.into_iter().flat_map(both).flatten().collect()
    }

    /// Deletes the `contents_of` a file, which must exist, and returns its id.
    pub fn drop_contents(&mut self, id: FileId, stamp: WallTime) -> FileId {
        let contents = self.change(id, |file| {
            file.parts_length = 0;
            file.parts.remove(0)
        });
        let contents = contents.expect("the file exists");

        self.release(contents, stamp);
        self.remove(contents, stamp).expect("a part exists");
        contents
    }

    /// True if no storage node has the file, or one of the files that it lists.
    pub fn has_lost_bytes(&self, id: FileId) -> bool {
        let parts = self.get(id).map_or(&[][..], |file| &file.parts);
        self.lost.contains(&id) || parts.iter().any(|part| self.lost.contains(part))
    }

    /// True if the tree lists the file.
    pub fn has_part(&self, tree: FileId, part: FileId) -> bool {
        self.get(tree)
            .is_some_and(|tree| tree.parts.binary_search(&part).is_ok())
    }

    /// The record that an account sees, with its own name and pin for the file. An operator who
    /// does not hold the file sees another account's name and pin.
    pub fn record(&self, id: FileId, account: AccountId) -> Option<FileRecord> {
        let file = self.get(id)?;
        let seen = || {
            file.holders
                .iter()
                .filter(|hold| account.is_first() || hold.account == account)
        };
        Some(FileRecord {
            file: id,
            hash: file.hash,
            length: file.length,
            class: file.class,
            replicas: file.replicas.len() as u32,
            stored_at: file.stored_at,
            needed_by: file.needed_by,
            pinned_until: seen().filter_map(|hold| hold.pinned_until).max(),
            name: seen()
                .map(|hold| &hold.name)
                .find(|name| !name.is_empty())
                .cloned()
                .unwrap_or_default(),
            parts_length: (file.class == FileClass::Tree).then_some(file.parts_length),
        })
    }

    /// Records an uploaded file, and restores it if it was being deleted. `parts` are the files
    /// that a tree contains. Returns false if nothing new was recorded. If the uuid belongs to
    /// other content, the first content stays.
    pub fn store(&mut self, file: &StoredFile, parts: &[FileId], stamp: WallTime) -> Changed<bool> {
        let StoredFile {
            file: id,
            hash,
            length,
            class,
            ..
        } = *file;
        let known = self.by_id.get(&id);
        if let Some(TrackedFile { hash, length, .. }) = known.filter(|known| !known.is_same(file)) {
            let detail = format!("file {id} is known with hash {hash} and {length} bytes");
            return Err(RequestOutcome::ExistsDifferent { detail });
        }

        let listed = known.map_or(&[][..], |known| &known.parts);
        let new_parts = parts
            .iter()
            .filter(|part| listed.binary_search(part).is_err());
        let new_parts: BTreeSet<FileId> = new_parts.copied().collect();
        if let Some(missing) = new_parts
            .iter()
            .find(|part| **part == id || self.get(**part).is_none())
        {
            return Err(RequestOutcome::UnknownFile { file: *missing });
        }

        let is_new = known.is_none();
        if is_new {
            self.last_number += 1;
            let number = self.last_number;
            self.by_number.insert(number, id);
            self.insert(
                id,
                TrackedFile {
                    number,
                    hash,
                    length,
                    class,
                    stored_at: stamp,
                    ..TrackedFile::default()
                },
            );
        }

        let mut parts_length: u64 = 0;
        for part in &new_parts {
            self.need(*part);
            parts_length = parts_length.saturating_add(self.by_id[part].length);
        }
        let replicas = self.add_replicas(file);
        let is_saved = self.change(id, |known| {
            known.wanted_at = known.wanted_at.max(stamp);
            known.parts.extend(&new_parts);
            known.parts.sort_unstable();
            known.parts_length = known.parts_length.saturating_add(parts_length);
            if class == FileClass::Tree {
                known.class = FileClass::Tree;
            }
            known.is_removed = false;
            std::mem::take(&mut known.is_condemned)
        });
        Ok(is_new || replicas || !new_parts.is_empty() || is_saved == Some(true))
    }

    /// True if `store` would record nothing new, and `client` has claimed the file after `since`.
    pub fn is_stored(
        &self,
        file: &StoredFile,
        parts: &[FileId],
        client: ClientId,
        since: WallTime,
    ) -> bool {
        self.get(file.file).is_some_and(|known| {
            known.is_same(file)
                && file
                    .receipts
                    .iter()
                    .all(|receipt| known.replicas.contains(&receipt.node))
                && parts
                    .iter()
                    .all(|part| known.parts.binary_search(part).is_ok())
                && known.claims.get(&client).is_some_and(|at| *at >= since)
        })
    }

    /// Records additional replicas of an existing file. Returns false if no replica is new.
    pub fn add_replicas(&mut self, file: &StoredFile) -> bool {
        if !self
            .by_id
            .get(&file.file)
            .is_some_and(|known| known.is_same(file))
        {
            return false;
        }
        let nodes = file.receipts.iter().map(|receipt| receipt.node);
        let nodes: Vec<NodeId> = nodes.filter(|node| !self.gone.contains(node)).collect();
        self.change(file.file, |known| known.add_replicas(nodes)) == Some(true)
    }

    /// Adds a reference to the file.
    pub fn need(&mut self, id: FileId) {
        self.change(id, |file| file.needed_by += 1);
    }

    /// Removes a reference to the file, at the given time.
    pub fn release(&mut self, id: FileId, since: WallTime) {
        self.change(id, |file| {
            file.needed_by = file
                .needed_by
                .checked_sub(1)
                .expect("every release follows a need");
            file.wanted_at = file.wanted_at.max(since);
        });
    }

    /// Condemns files that have been unused since `before`, up to a limit. Returns their number.
    pub fn condemn_idle(&mut self, before: WallTime, stamp: WallTime) -> u64 {
        let mut condemned = 0;
        while let Some(&IdleFile { since, id }) = self.idle.first()
            && since <= before
            && condemned < CONDEMNED_AT_ONCE_MAX
        {
            self.condemn(id, stamp);
            condemned += 1;
        }
        condemned as u64
    }

    fn condemn(&mut self, id: FileId, stamp: WallTime) {
        let taken = self.change(id, |file| {
            file.is_condemned = true;
            file.parts_length = 0;
            file.claims.clear();
            (
                std::mem::take(&mut file.parts),
                std::mem::take(&mut file.past_users),
            )
        });
        let (parts, past_users) = taken.expect("the file exists");
        for job in past_users {
            self.past_uses.remove(&(job, id));
        }

        // The parts may be about to become parts of another tree, so they start a new idle period.
        for part in parts.iter() {
            self.release(*part, stamp);
        }
        self.forget_if_gone(id);
    }

    /// Removes a node's replicas of these files. Unless the replicas are lost, the node may drop
    /// only condemned or unknown files. If any file is still in use, nothing is removed. Instead,
    /// the node is recorded as having a replica of each file in use, because these replicas may
    /// have been missing from the log.
    pub fn drop_replicas(&mut self, node: NodeId, files: &[FileId], are_lost: bool) -> Changed {
        let kept = files
            .iter()
            .copied()
            .filter(|id| !are_lost && self.get(*id).is_some());
        let kept: Vec<FileId> = kept.collect();
        if let Some(first) = kept.first() {
            for id in &kept {
                self.change(*id, |file| file.add_replicas([node]));
            }
            return Err(RequestOutcome::NeededFile { file: *first });
        }
        for id in files {
            self.change(*id, |file| file.replicas.retain(|copy| *copy != node));
            self.forget_if_gone(*id);
        }
        Ok(files.len() as u64)
    }

    fn forget_if_gone(&mut self, id: FileId) {
        if self
            .by_id
            .get(&id)
            .is_some_and(|file| file.is_condemned && file.replicas.is_empty())
        {
            let file = self.by_id.remove(&id).expect("the file exists");
            self.note(id, &file, false);
            self.by_number.remove(&file.number);
        }
    }

    /// Keeps a file for an account at least until `until`, even if unused, and gives it a name.
    pub fn pin(
        &mut self,
        id: FileId,
        account: AccountId,
        name: Option<&[u8]>,
        until: WallTime,
    ) -> Changed<()> {
        self.get(id)
            .ok_or(RequestOutcome::UnknownFile { file: id })?;
        self.change(id, |file| {
            let hold = file.hold_for(account);
            hold.pinned_until = hold.pinned_until.max(Some(until));
            if let Some(name) = name {
                hold.name = name.to_vec();
            }
        });
        Ok(())
    }

    /// Extends the pins that last beyond `from` by the time between `from` and `to`.
    pub fn extend_pins(&mut self, from: WallTime, to: WallTime) {
        let pinned = self
            .by_id
            .iter()
            .filter(|(_, file)| file.pinned_until() > Some(from));
        for id in pinned.map(|(id, _)| *id).collect::<Vec<FileId>>() {
            self.change(id, |file| {
                let ends = file
                    .holders
                    .iter_mut()
                    .filter_map(|hold| hold.pinned_until.as_mut());
                for end in ends.filter(|end| **end > from) {
                    end.0 = end.0.saturating_add(to.0 - from.0);
                }
            });
        }
    }

    /// Removes an account's pin and starts a new idle period. Operators who do not hold the file
    /// remove all pins.
    pub fn unpin(
        &mut self,
        id: FileId,
        account: AccountId,
        is_operator: bool,
        stamp: WallTime,
    ) -> Changed<()> {
        self.get(id)
            .ok_or(RequestOutcome::UnknownFile { file: id })?;
        self.change(id, |file| {
            let is_for_all = is_operator && file.hold_of(account).is_none();
            for hold in file
                .holders
                .iter_mut()
                .filter(|hold| is_for_all || hold.account == account)
            {
                hold.pinned_until = None;
            }
            file.wanted_at = file.wanted_at.max(stamp);
        });
        Ok(())
    }

    /// Adds an account to the holders of the file. Returns false if it was a holder already.
    pub fn hold(&mut self, id: FileId, account: AccountId) -> bool {
        let is_new = self
            .by_id
            .get(&id)
            .is_some_and(|file| file.hold_of(account).is_none());
        self.change(id, |file| file.hold_for(account).account);
        is_new
    }

    /// True if the account is among the holders of a file that is not being deleted.
    pub fn has_hold(&self, id: FileId, account: AccountId) -> bool {
        self.get(id)
            .is_some_and(|file| file.hold_of(account).is_some())
    }

    /// The length of a file that the account has recorded, even if it is being deleted.
    pub fn length_recorded_by(&self, id: FileId, account: AccountId) -> Option<u64> {
        let file = self.by_id.get(&id)?;
        file.hold_of(account).map(|_| file.length)
    }

    pub fn tally(&self, account: AccountId) -> FileTally {
        self.tallies.get(&account).copied().unwrap_or_default()
    }

    /// True if this account may use the file.
    pub fn is_held(&self, id: FileId, account: AccountId) -> bool {
        account.is_first() || self.has_hold(id, account)
    }

    /// True if the file exists and this account may use it.
    pub fn is_usable(&self, id: FileId, account: AccountId) -> bool {
        self.get(id).is_some() && self.is_held(id, account)
    }

    /// Gives all files of an account to another one.
    pub fn give(&mut self, from: AccountId, to: AccountId) {
        let held = self
            .by_id
            .iter()
            .filter(|(_, file)| file.hold_of(from).is_some());
        for id in held.map(|(id, _)| *id).collect::<Vec<FileId>>() {
            self.change(id, |file| {
                let given = file
                    .holders
                    .extract_if(.., |hold| hold.account == from)
                    .next()
                    .expect("it was found above");
                let hold = file.hold_for(to);
                hold.pinned_until = hold.pinned_until.max(given.pinned_until);
                if hold.name.is_empty() {
                    hold.name = given.name;
                }
            });
        }
    }

    /// Removes an account from the holders of the file. Returns false, and changes nothing, if it
    /// is the only holder or not a holder.
    pub fn drop_hold(&mut self, id: FileId, account: AccountId, stamp: WallTime) -> bool {
        self.change(id, |file| {
            let is_shared = file.holders.len() > 1 && file.hold_of(account).is_some();
            if is_shared {
                file.holders.retain(|hold| hold.account != account);
                file.wanted_at = file.wanted_at.max(stamp);
            }
            is_shared
        }) == Some(true)
    }

    /// Removes all pins, and condemns the file if it is not referenced. Returns whether it was
    /// condemned.
    pub fn remove(&mut self, id: FileId, stamp: WallTime) -> Changed<bool> {
        self.get(id)
            .ok_or(RequestOutcome::UnknownFile { file: id })?;
        self.change(id, |file| {
            for hold in &mut file.holders {
                hold.pinned_until = None;
            }
            file.wanted_at = file.wanted_at.max(stamp);
        });
        let is_idle = self.by_id[&id].idle_since().is_some();
        if is_idle {
            self.change(id, |file| file.is_removed = true);
            self.removals = self.removals.wrapping_add(1);
            self.condemn(id, stamp);
        }
        Ok(is_idle)
    }

    /// Sets the class of a file, for example to mark it as a segment.
    pub fn set_class(&mut self, id: FileId, class: FileClass) {
        self.change(id, |file| file.class = class);
    }

    fn insert(&mut self, id: FileId, file: TrackedFile) {
        self.note(id, &file, true);
        self.by_id.insert(id, file);
    }

    /// Changes a file, if it exists, and updates the sets and tallies.
    fn change<T>(&mut self, id: FileId, change: impl FnOnce(&mut TrackedFile) -> T) -> Option<T> {
        let mut file = std::mem::take(self.by_id.get_mut(&id)?);
        self.note(id, &file, false);
        let changed = change(&mut file);
        self.note(id, &file, true);
        self.by_id.insert(id, file);
        Some(changed)
    }

    /// Adds the file to, or removes it from, the sets and tallies that apply to it.
    fn note(&mut self, id: FileId, file: &TrackedFile, is_added: bool) {
        if file.is_short(&self.leaving, self.replicas_wanted) {
            let _ = if is_added {
                self.short.insert(id)
            } else {
                self.short.remove(&id)
            };
        }
        if file.replicas.is_empty() && !file.is_condemned {
            let _ = if is_added {
                self.lost.insert(id)
            } else {
                self.lost.remove(&id)
            };
        }
        if file.is_condemned && file.is_removed {
            let _ = if is_added {
                self.removed.insert(id)
            } else {
                self.removed.remove(&id)
            };
        }

        for FileHold { account, .. } in file.holders.iter().filter(|_| !file.is_condemned) {
            let tally = self.tallies.entry(*account).or_default();
            // Lengths come from receipts, so no sum of real files wraps around.
            let step = if is_added {
                u64::wrapping_add
            } else {
                u64::wrapping_sub
            };
            tally.stored = step(tally.stored, file.length);
            tally.state = step(tally.state, state_bytes_of_file(file.parts.len()));
            if tally.state == 0 {
                self.tallies.remove(account);
            }
        }

        if let Some(since) = file.idle_since() {
            let _ = if is_added {
                self.idle.insert(IdleFile { since, id })
            } else {
                self.idle.remove(&IdleFile { since, id })
            };
        }
    }

    /// Checks the files that were read from a snapshot, and derives the sets. The caller adds the
    /// references of jobs, and the drained nodes.
    pub fn restore(&mut self) -> Result<(), DecodeError> {
        for (id, file) in std::mem::take(&mut self.by_id) {
            let is_in_order = file.holders.is_sorted_by(|a, b| a.account < b.account)
                && file.replicas.is_sorted()
                && file.parts.is_sorted_by(|a, b| a < b);
            let is_in_use = !file.parts.is_empty() || !file.past_users.is_empty();
            let is_half_deleted = file.is_condemned && (file.replicas.is_empty() || is_in_use);
            require(
                is_in_order && !is_half_deleted,
                "the replicas or parts of a file are inconsistent",
            )?;
            let is_new = self.by_number.insert(file.number, id).is_none();
            require(
                is_new && file.number <= self.last_number,
                "two files have the same number",
            )?;
            self.past_uses
                .extend(file.past_users.iter().map(|job| (*job, id)));
            self.insert(id, file);
        }
        let parts: Vec<FileId> = self
            .by_id
            .values()
            .flat_map(|file| file.parts.iter().copied())
            .collect();
        for part in parts {
            require(self.get(part).is_some(), "a tree contains an unknown file")?;
            self.need(part);
        }
        Ok(())
    }

    /// Panics if the table is inconsistent. `needs` contains every reference from jobs and the
    /// ledger.
    pub fn check_invariants(&self, needs: impl Iterator<Item = FileId>) {
        let mut needed: BTreeMap<FileId, u64> = BTreeMap::new();
        let parts = self
            .by_id
            .values()
            .flat_map(|file| file.parts.iter().copied());
        for file in needs.chain(parts) {
            *needed.entry(file).or_default() += 1;
        }
        assert!(
            needed.keys().all(|file| self.get(*file).is_some()),
            "referenced files exist and are not condemned"
        );

        let mut again = Self {
            leaving: self.leaving.clone(),
            replicas_wanted: self.replicas_wanted,
            ..Self::default()
        };
        for (id, file) in &self.by_id {
            assert_eq!(
                needed.get(id).copied().unwrap_or(0),
                file.needed_by,
                "references to {id} are counted"
            );
            assert_eq!(
                self.by_number.get(&file.number),
                Some(id),
                "{id} is listed under its number"
            );
            assert!(
                !file.is_condemned || (file.parts.is_empty() && !file.replicas.is_empty()),
                "condemned file {id} has replicas and no parts"
            );
            again.note(*id, file, true);
        }
        assert_eq!(
            self.by_number.len(),
            self.by_id.len(),
            "every file has its own number"
        );

        let sets = |files: &Self| {
            (
                files.short.clone(),
                files.lost.clone(),
                files.removed.clone(),
                files.idle.clone(),
            )
        };
        assert!(
            sets(&again) == sets(self) && again.tallies == self.tallies,
            "the sets and tallies match the files"
        );
    }
}
