//! Uploads, from `put_begin` to the receipts.
//!
//! Credit limits memory: each grant and acknowledgement states how many blocks the sender may have
//! in flight, and the sum never exceeds the limits of this node. A repeated message is answered
//! again, but has no further effect.

use content::ServeRefusal;
use wire::limit::{ATTACHED_SIZE_MAX, BLOCK_SIZE};
use wire::{
    ErrorCode, FileClass, FileId, Hash, Kind, NodeId, PeerId, PutAck, PutBegin, PutBlock,
    PutCommit, PutGrant,
};

use super::disk::{DiskError, DiskOrder, DiskOutput, DiskResult};
use super::pending::{AwaitedReceipts, PendingOrder, UploadKey};
use super::readers::{LimitedAccount, SenderRights};
use super::upload_table::{Upload, UploadState};
use super::{Storage, Timer, busy, refusal};

/// `put_begin.file_length` if the length is not known yet.
const LENGTH_UNKNOWN: u64 = u64::MAX;

const DELETING: &str = "the stored replica is being deleted";
const COMMITTING: &str = "the commit is in progress";

/// How long a node counts as full after it has refused the contents of a result. Contents never get
/// the space that is reserved for results, so that transfers can continue and free space.
const OUT_OF_SPACE_TIME: wire::Duration = wire::Duration::from_secs(5);

impl Storage {
    /// Handles `put_begin`. A sender that may not read the file must not learn that it is stored,
    /// and has to send all bytes.
    pub(super) fn on_put_begin(
        &mut self,
        from: PeerId,
        rights: &SenderRights,
        sender: NodeId,
        begin: &PutBegin,
        payload: u64,
    ) -> Result<(), ServeRefusal> {
        let key = (sender, begin.upload);
        let request = begin.request;
        let length = Some(begin.file_length).filter(|length| *length != LENGTH_UNKNOWN);

        if let Some(upload) = self.uploads.open.get_mut(&key) {
            let is_same = (upload.hash, upload.length) == (begin.hash, length);
            if is_same {
                upload.peer = from;
            }
            return match (upload.state, is_same) {
                // The grant follows when the disk is ready. Until then, `busy` shows that this node
                // is alive.
                (UploadState::Beginning, true) => Err(busy("disk space is being reserved")),
                (UploadState::Checking { .. }, true) => {
                    Err(busy("the stored replica is being checked"))
                }
                (UploadState::Open | UploadState::Committing, true) => {
                    upload.active_at = self.now;
                    self.grant(key, request);
                    Ok(())
                }
                // A sender that has restarted numbers its uploads from the beginning, so the old
                // upload is abandoned.
                (UploadState::Open, false) => {
                    self.abort_upload(key);
                    self.on_put_begin(from, rights, sender, begin, payload)
                }
                (
                    UploadState::Beginning | UploadState::Checking { .. } | UploadState::Committing,
                    false,
                ) => Err(busy("another upload with this number is in progress")),
            };
        }

        let account = rights.account;
        self.check_upload_limits(account, length)?;
        let charge = self.charge_for(rights, begin.hash, length)?;
        if !begin.hash.is_nil() && !self.renew_grace_period(FileId::of(begin.hash)) {
            return Err(busy(DELETING));
        }

        // Results may use the reserved disk space, so an account must not claim their class.
        let may_send_results = rights.is_worker || account.is_none();
        let upload = Upload {
            number: self.uploads.next_number(),
            peer: from,
            hash: begin.hash,
            length,
            is_result: begin.class == FileClass::Result as u16 && may_send_results,
            is_contents: begin.class == FileClass::Contents as u16 && may_send_results,
            is_secret: !rights.may_read(FileId::of(begin.hash)),
            account,
            charge,
            state: UploadState::Beginning,
            attached: None,
            contiguous: 0,
            blocks_in_flight: 0,
            active_at: self.now,
        };
        let order = upload.begin_order(begin.is_checked);
        self.uploads.open.insert(key, upload);
        self.order(PendingOrder::Begin { key, request }, order);

        // Content that cannot be taken now is ignored. Its sender then gets a grant.
        let is_whole = length == Some(payload) && (1..=ATTACHED_SIZE_MAX).contains(&payload);
        let has_capacity = self.uploads.blocks_in_flight < self.config.limits.blocks_in_flight_max;
        if is_whole && has_capacity && !begin.hash.is_nil() {
            self.uploads
                .open
                .get_mut(&key)
                .expect("inserted above")
                .attached = Some(request);
            self.write(key, 0, payload, false);
        }
        Ok(())
    }

    /// Checks that a new upload stays within the limits of this node and the quota of its account.
    fn check_upload_limits(
        &self,
        account: Option<LimitedAccount>,
        length: Option<u64>,
    ) -> Result<(), ServeRefusal> {
        let limits = &self.config.limits;
        if let Some(length) = length.filter(|length| *length > limits.file_size_max) {
            let detail = format!(
                "a file of {length} bytes exceeds the limit of {} bytes",
                limits.file_size_max
            );
            return Err(refusal(ErrorCode::TooLarge, detail));
        }

        let of_account = self
            .uploads
            .open
            .values()
            .filter(|upload| upload.account == account)
            .count();
        let max = limits.uploads_max;
        let account_max = (max / 8).max(1);
        if account.is_some() && of_account >= account_max {
            return Err(busy(format!(
                "this account has {account_max} simultaneous uploads, which is the limit"
            )));
        }

        // A tenth of the uploads is reserved for nodes, so that results can always be stored.
        let open_max = if account.is_none() {
            max
        } else {
            max - max / 10
        };
        if self.uploads.open.len() >= open_max {
            return Err(busy(format!(
                "the limit of {max} simultaneous uploads is reached"
            )));
        }
        Ok(())
    }

    /// Continues uploads that waited for the check of a stored replica.
    pub(super) fn continue_uploads(&mut self, file: FileId) {
        let mut orders = Vec::new();
        for (key, upload) in &mut self.uploads.open {
            let UploadState::Checking { request } = upload.state else {
                continue;
            };
            if FileId::of(upload.hash) == file {
                upload.state = UploadState::Beginning;
                upload.active_at = self.now;
                orders.push((
                    PendingOrder::Begin { key: *key, request },
                    upload.begin_order(false),
                ));
            }
        }
        for (pending, order) in orders {
            self.order(pending, order);
        }
    }

    pub(super) fn on_begun(&mut self, key: UploadKey, request: u64, result: DiskResult) {
        let upload = self
            .uploads
            .open
            .get_mut(&key)
            .expect("an upload is not aborted while the disk begins it");
        assert_eq!(upload.state, UploadState::Beginning);
        let to = upload.peer;

        match result {
            Ok(DiskOutput::Begun) => {
                upload.state = UploadState::Open;
                upload.active_at = self.now;
                if upload.attached.is_none() {
                    self.grant(key, request);
                }
            }
            Ok(DiskOutput::Exists { length }) => {
                self.uploads.open.remove(&key);
                self.send_grant(to, key, request, length, 0, true);
            }
            Ok(other) => unreachable!("the begin of an upload returned {other:?}"),
            Err(DiskError::Unchecked(file)) => {
                upload.state = UploadState::Checking { request };
                if !self.check_file(file) {
                    self.uploads.open.remove(&key);
                    self.refuse(
                        to,
                        Kind::PutBegin,
                        request,
                        &busy("too many files are being checked"),
                    );
                }
            }
            Err(DiskError::Refused(refusal)) => {
                if refusal.code == ErrorCode::DiskFull {
                    // The file may simply be too large, so check whether the disk is really full.
                    self.reconciler.needs_space = true;
                    self.timers.set_earlier(Timer::Trash, self.now);

                    let upload = self.uploads.open.get(&key);
                    if upload.is_some_and(|it| it.is_contents) {
                        self.out_of_space_until = self.now + OUT_OF_SPACE_TIME;
                    }
                }
                self.uploads.open.remove(&key);
                self.refuse(to, Kind::PutBegin, request, &refusal);
            }
        }
    }

    pub(super) fn on_put_block(
        &mut self,
        from: PeerId,
        sender: NodeId,
        block: &PutBlock,
        payload: u64,
    ) -> Result<(), ServeRefusal> {
        let key = (sender, block.upload);
        let limits = &self.config.limits;
        let is_compressed = block.plain_length > 0;
        let length = if is_compressed {
            block.plain_length.into()
        } else {
            payload
        };
        let sizes = 1..=BLOCK_SIZE as u64;
        if !sizes.contains(&payload) || !sizes.contains(&length) {
            let detail = format!("a block needs 1 to {BLOCK_SIZE} bytes in the second frame");
            return Err(refusal(ErrorCode::InvalidRequest, detail));
        }

        let Some(upload) = self.uploads.open.get_mut(&key) else {
            return Err(refusal(
                ErrorCode::UploadUnknown,
                format!("unknown upload {}", key.1),
            ));
        };
        upload.peer = from;
        upload.active_at = self.now;
        match upload.state {
            UploadState::Open => {}
            // A repeated block that arrived late.
            UploadState::Committing => return Ok(()),
            UploadState::Beginning | UploadState::Checking { .. } => {
                return Err(busy("no credit was granted yet"));
            }
        }
        if upload.blocks_in_flight >= limits.blocks_per_upload_max
            || self.uploads.blocks_in_flight >= limits.blocks_in_flight_max
        {
            return Err(busy("the upload has exceeded its credit"));
        }

        self.write(key, block.offset, length, is_compressed);
        Ok(())
    }

    /// Writes the second frame of the current message to an open upload.
    fn write(&mut self, key: UploadKey, offset: u64, length: u64, is_compressed: bool) {
        let upload = self.uploads.open.get_mut(&key).expect("the caller has it");

        upload.blocks_in_flight += 1;
        self.uploads.blocks_in_flight += 1;
        let number = upload.number;
        let order = DiskOrder::Write {
            upload: number,
            offset,
            length,
            is_compressed,
        };
        self.order(
            PendingOrder::Write {
                key,
                upload: number,
            },
            order,
        );
    }

    pub(super) fn on_written(&mut self, key: UploadKey, number: u64, result: DiskResult) {
        self.uploads.blocks_in_flight -= 1;
        // The upload may have been aborted, and begun again with another number.
        let Some(upload) = self
            .uploads
            .open
            .get_mut(&key)
            .filter(|upload| upload.number == number)
        else {
            return;
        };

        upload.blocks_in_flight -= 1;
        let to = upload.peer;
        let attached = upload.attached.take();
        if attached.is_some() && upload.state != UploadState::Open {
            // The upload could not begin at once, so its sender gets a grant later.
            return;
        }

        match result {
            Ok(DiskOutput::Written { contiguous }) => {
                upload.contiguous = contiguous;
                upload.active_at = self.now;
                if let Some(request) = attached {
                    return self.commit_attached(key, request);
                }

                let fixed = PutAck {
                    upload: key.1,
                    contiguous,
                    credit: self.credit(),
                    ..PutAck::DEFAULT
                };
                self.send(to, &fixed, &[]);
            }
            // The store has aborted the upload.
            Err(DiskError::Refused(refusal)) => {
                self.uploads.open.remove(&key);
                self.refuse(to, Kind::PutBlock, key.1, &refusal);
            }
            Ok(_) | Err(DiskError::Unchecked(_)) => unreachable!("a write returned {result:?}"),
        }
    }

    /// Commits an upload whose content came with its `put_begin`.
    fn commit_attached(&mut self, key: UploadKey, request: u64) {
        let upload = &self.uploads.open[&key];
        let to = upload.peer;
        let commit = PutCommit {
            request,
            upload: key.1,
            file_length: upload.contiguous,
            hash: upload.hash,
            ..PutCommit::DEFAULT
        };

        if let Err(refusal) = self.on_put_commit(to, key.0, &commit, false) {
            self.refuse(to, Kind::PutCommit, request, &refusal);
        }
    }

    /// Handles `put_commit`. Without `may_read`, the sender gets receipts only for bytes that it
    /// has sent.
    pub(super) fn on_put_commit(
        &mut self,
        from: PeerId,
        sender: NodeId,
        commit: &PutCommit,
        may_read: bool,
    ) -> Result<(), ServeRefusal> {
        let key = (sender, commit.upload);
        let request = commit.request;
        if commit.hash.is_nil() {
            return Err(refusal(
                ErrorCode::InvalidRequest,
                "a commit needs the hash of the content",
            ));
        }
        if !self.renew_grace_period(FileId::of(commit.hash)) {
            return Err(busy(DELETING));
        }

        let mut hash = commit.hash;
        let number = if let Some(upload) = self.uploads.open.get_mut(&key) {
            if upload.is_secret {
                // Without a hash, the disk does not look for a stored replica.
                hash = Hash::NIL;
            }
            upload.peer = from;
            upload.active_at = self.now;
            match upload.state {
                UploadState::Open => {
                    upload.state = UploadState::Committing;
                    upload.number
                }
                // The reply follows when the disk is done. Until then, `busy` shows that this node
                // is alive.
                UploadState::Committing => return Err(busy(COMMITTING)),
                UploadState::Beginning | UploadState::Checking { .. } => {
                    return Err(busy("the upload has not begun yet"));
                }
            }
        } else if self.redirect_commit(key, from) {
            return Err(busy(COMMITTING));
        } else if self.requests_of(from) >= self.config.limits.reads_per_peer_max {
            return Err(busy("too many simultaneous requests"));
        } else if !may_read {
            return Err(refusal(
                ErrorCode::UploadUnknown,
                "no such upload: send the file again",
            ));
        } else {
            // The file may be stored already, for example if its receipts were lost. The disk finds
            // no upload with the new number, and looks for the file.
            self.uploads.next_number()
        };

        let is_replica = commit.is_replica;
        let order = DiskOrder::Commit {
            upload: number,
            hash,
            length: commit.file_length,
        };
        self.order(
            PendingOrder::Commit {
                key,
                upload: number,
                request,
                to: from,
                is_replica,
            },
            order,
        );
        Ok(())
    }

    /// Redirects the reply to a pending commit of this upload to `to`. Returns false if no commit
    /// is waiting for the disk or for replicas.
    fn redirect_commit(&mut self, key: UploadKey, to: PeerId) -> bool {
        for order in self.pending.values_mut() {
            let (pending, peer) = if let PendingOrder::Commit { key, to, .. } = order {
                (*key, to)
            } else if let PendingOrder::Copy { replicas } = order {
                (replicas.client.key, &mut replicas.client.to)
            } else {
                continue;
            };
            if pending == key {
                *peer = to;
                return true;
            }
        }
        false
    }

    pub(super) fn on_committed(
        &mut self,
        key: UploadKey,
        number: u64,
        request: u64,
        to: PeerId,
        is_replica: bool,
        result: DiskResult,
    ) {
        let is_open = self
            .uploads
            .open
            .get(&key)
            .is_some_and(|upload| upload.number == number);
        let upload = is_open.then(|| self.uploads.open.remove(&key)).flatten();
        let to = upload.as_ref().map_or(to, |upload| upload.peer);

        match result {
            Ok(DiskOutput::Committed(sealed)) => {
                if let Some((account, charge)) = upload.and_then(|it| it.account.zip(it.charge)) {
                    self.add_unrecorded(account, charge.key, &sealed);
                }
                self.on_stored(sealed.file);
                self.on_sealed(
                    AwaitedReceipts {
                        key,
                        request,
                        to,
                        sealed,
                    },
                    is_replica,
                );
            }
            Ok(other) => unreachable!("a commit returned {other:?}"),
            Err(error) => {
                let refusal = self.refusal_of(error);
                self.refuse(to, Kind::PutCommit, request, &refusal);
            }
        }
    }

    /// Aborts uploads without progress.
    pub(super) fn on_idle_uploads(&mut self) {
        let timeout = self.config.limits.upload_idle_timeout;
        let is_idle = |upload: &Upload| {
            upload.state == UploadState::Open
                && upload.blocks_in_flight == 0
                && upload.active_at + timeout <= self.now
        };
        let idle: Vec<UploadKey> = self
            .uploads
            .open
            .iter()
            .filter(|(_, upload)| is_idle(upload))
            .map(|(key, _)| *key)
            .collect();
        for key in idle {
            self.abort_upload(key);
        }
        self.timers.set(Timer::IdleUploads, self.now + timeout / 4);
    }

    fn abort_upload(&mut self, key: UploadKey) {
        let upload = self.uploads.open.remove(&key).expect("an open upload");
        self.order(
            PendingOrder::Abort,
            DiskOrder::Abort {
                upload: upload.number,
            },
        );
    }

    fn grant(&mut self, key: UploadKey, request: u64) {
        let upload = &self.uploads.open[&key];
        // Blocks that wait for the disk have used credit, and their acknowledgements return it.
        let credit = self.credit().saturating_sub(upload.blocks_in_flight);
        self.send_grant(upload.peer, key, request, upload.contiguous, credit, false);
    }

    fn send_grant(
        &mut self,
        to: PeerId,
        key: UploadKey,
        request: u64,
        contiguous: u64,
        credit: u32,
        exists: bool,
    ) {
        let fixed = PutGrant {
            accepts_compressed: true,
            request,
            upload: key.1,
            contiguous,
            credit,
            exists,
            ..PutGrant::DEFAULT
        };
        self.send(to, &fixed, &[]);
    }

    /// Returns the number of blocks after `contiguous` that one upload may have in flight: an equal
    /// share of the limit, but at least one.
    fn credit(&self) -> u32 {
        let limits = &self.config.limits;
        let share = limits.blocks_in_flight_max / (self.uploads.open.len().max(1) as u32);
        share.clamp(1, limits.blocks_per_upload_max)
    }
}
