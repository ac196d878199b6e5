//! Checks an account's storage quota before an upload.
//!
//! The masters count a file only once its sender records it, which happens after the upload, or
//! never. So this node adds the usage that the masters cannot know: the account's open uploads, and
//! its finished uploads that are not recorded yet. Each quota query lists the latter, so that every
//! file is counted exactly once.
//!
//! The uploads of workers are not checked: the results of accepted jobs are always kept.

use std::collections::BTreeMap;

use content::ServeRefusal;
use job::quota_refusal;
use wire::query::StorageQuota;
use wire::quota::QuotaKind;
use wire::{ClientKey, ErrorCode, FileId, Hash};

use super::disk::Sealed;
use super::readers::{LimitedAccount, SenderRights};
use super::upload_table::Charge;
use super::{Storage, refusal};

/// Maximum number of unrecorded files of one account. A client records its files 256 at a time.
const UNRECORDED_MAX: usize = 8_192;

/// The files that an account with a storage quota has uploaded to this node, but not recorded.
#[derive(Debug, Default)]
pub(super) struct UnrecordedFiles {
    /// The key of the account's last upload, for queries to the masters.
    key: ClientKey,
    /// The length of each file in bytes.
    lengths: BTreeMap<FileId, u64>,
}

impl Storage {
    /// Returns the amount that a new upload is charged to its account, or refuses the upload.
    /// `None` if the account has no storage quota.
    pub(super) fn charge_for(
        &self,
        rights: &SenderRights,
        hash: Hash,
        length: Option<u64>,
    ) -> Result<Option<Charge>, ServeRefusal> {
        let (Some(account), Some(quota)) = (rights.account, &rights.quota) else {
            return Ok(None);
        };
        let Some(length) = length else {
            return Err(not_allowed(format!(
                "{} has a 'stored' quota: announce the length of the file",
                quota.account
            )));
        };

        let no_files = BTreeMap::new();
        let unrecorded = self.unrecorded.get(&account);
        let unrecorded = unrecorded.map_or(&no_files, |files| &files.lengths);
        if unrecorded.len() >= UNRECORDED_MAX {
            return Err(not_allowed(format!(
                "{} has uploaded {UNRECORDED_MAX} files without recording them: record them, or wait until they expire",
                quota.account
            )));
        }

        let mut pending: u64 = unrecorded.values().sum();
        let mut is_being_sent = false;
        for upload in self.uploads.open.values() {
            if let Some(charge) = upload.charge.filter(|_| upload.account == Some(account)) {
                pending += charge.bytes;
                is_being_sent |= upload.hash == hash;
            }
        }

        // A file that is already counted may be sent again, for example if its last replica was
        // lost. If different bytes arrive instead, they are counted from their commit on.
        let file = FileId::of(hash);
        let recorded = quota.recorded.get(&file).filter(|_| rights.may_read(file));
        let is_counted = recorded.or(unrecorded.get(&file)) == Some(&length) && !is_being_sent;
        let bytes = if is_counted { 0 } else { length };

        if pending + bytes > quota.limit.saturating_sub(quota.used) {
            return Err(quota_exceeded(quota, pending, bytes));
        }
        Ok(Some(Charge {
            key: rights.key,
            bytes,
        }))
    }

    /// Counts a finished upload against its account, until the account records it.
    pub(super) fn add_unrecorded(
        &mut self,
        account: LimitedAccount,
        key: ClientKey,
        sealed: &Sealed,
    ) {
        let files = self.unrecorded.entry(account).or_default();
        files.key = key;
        files.lengths.insert(sealed.file, sealed.length);
    }

    pub(super) fn unrecorded_files(&self, account: Option<LimitedAccount>) -> Vec<FileId> {
        let files = account.and_then(|account| self.unrecorded.get(&account));
        files.map_or(Vec::new(), |files| files.lengths.keys().copied().collect())
    }

    /// Stops counting the files that the masters now count.
    pub(super) fn on_quota(&mut self, account: LimitedAccount, quota: &StorageQuota) {
        if let Some(files) = self.unrecorded.get_mut(&account) {
            files
                .lengths
                .retain(|file, _| !quota.recorded.contains_key(file));
        }
    }

    /// Asks the masters which files have been recorded in the meantime, because the masters drop
    /// that information some time after a file is deleted. Files whose grace period has expired
    /// stop counting: they are about to be deleted, unless another account has them too.
    pub(super) fn review_unrecorded(&mut self) {
        let grace_periods = &self.reconciler.grace_periods;
        self.unrecorded.retain(|_, files| {
            files
                .lengths
                .retain(|file, _| grace_periods.has(*file, self.now));
            !files.lengths.is_empty()
        });

        let keys: Vec<ClientKey> = self.unrecorded.values().map(|files| files.key).collect();
        for key in keys {
            self.request_quota(key);
        }
    }
}

fn quota_exceeded(quota: &StorageQuota, pending: u64, more: u64) -> ServeRefusal {
    let kind = QuotaKind::Stored;
    let used = quota.used.saturating_add(pending);
    let mut detail = quota_refusal(quota.account, kind, quota.limit, used, more);
    if pending > 0 {
        detail += &format!(
            ". That includes {} of uploads that are unfinished or not recorded yet",
            kind.text(pending)
        );
    }
    not_allowed(detail)
}

fn not_allowed(detail: String) -> ServeRefusal {
    refusal(ErrorCode::NotAllowed, detail)
}
