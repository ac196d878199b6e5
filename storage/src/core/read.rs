//! Requests that only read: file contents, and which files are stored.

use content::{Ask, ServeRefusal};
use wire::{Duration, ErrorCode, FileId, HaveRequest, HaveResponse, PeerId};

use super::disk::{DiskError, DiskOrder, DiskOutput, DiskResult};
use super::pending::PendingOrder;
use super::{Action, Storage, busy, refusal};

/// Time before a worker can have the same replica checked again. A thousand workers may get the
/// same wrong bytes, and the fault may lie with one of them.
const WORKER_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// Maximum number of files that are checked for workers within `WORKER_CHECK_INTERVAL`.
const WORKER_CHECKS_MAX: usize = 4_096;

impl Storage {
    pub(super) fn on_file_request(&mut self, from: PeerId, ask: Ask) {
        let size = ask.size_max();
        let limits = &self.config.limits;
        if self.read_bytes + size > limits.read_bytes_max
            || self.requests_of(from) >= limits.reads_per_peer_max
        {
            let frame = ask.refusal(self.config.node, &busy("too many simultaneous reads"));
            return self.actions.push(Action::Send { to: from, frame });
        }
        self.read_bytes += size;
        self.order(
            PendingOrder::Read { to: from, ask },
            DiskOrder::Read { ask },
        );
    }

    pub(super) fn on_read(&mut self, to: PeerId, ask: Ask, result: DiskResult) {
        self.read_bytes -= ask.size_max();
        match result {
            Ok(DiskOutput::Read {
                file_length,
                plain_length,
            }) => {
                let frame = ask.response(self.config.node, file_length, plain_length);
                self.actions.push(Action::SendContent { to, frame });
            }
            Ok(other) => unreachable!("a read returned {other:?}"),
            Err(error) => {
                let refusal = self.refusal_of(error);
                self.actions.push(Action::Send {
                    to,
                    frame: ask.refusal(self.config.node, &refusal),
                });
            }
        }
    }

    /// Converts a disk error to a refusal for the peer. If the stored replica may have been
    /// modified, starts a check, after which the peer can try again.
    pub(super) fn refusal_of(&mut self, error: DiskError) -> ServeRefusal {
        match error {
            DiskError::Unchecked(file) => {
                self.check_file(file);
                refusal(
                    ErrorCode::NotReady,
                    "the stored replica must be checked first",
                )
            }
            DiskError::Refused(refusal) => refusal,
        }
    }

    /// Answers which of the listed files are stored. Files that the sender may not read are
    /// reported as missing.
    pub(super) fn on_have_request(
        &mut self,
        from: PeerId,
        have: &HaveRequest,
        body: &[u8],
        is_worker: bool,
        may_read: impl Fn(FileId) -> bool,
    ) -> Result<(), ServeRefusal> {
        let request = have.request;
        let num_files = have.num_files;
        let (ids, rest) = body.as_chunks::<16>();
        if ids.len() as u64 != u64::from(num_files) || !rest.is_empty() {
            let detail = format!(
                "num_files is {num_files}, but the body has {} bytes",
                body.len()
            );
            return Err(refusal(ErrorCode::Malformed, detail));
        }
        if self.requests_of(from) >= self.config.limits.reads_per_peer_max {
            return Err(busy("too many simultaneous requests"));
        }

        let shown = |id: &[u8; 16]| {
            Some(FileId(*id))
                .filter(|file| may_read(*file))
                .unwrap_or(FileId::NIL)
        };
        let files: Vec<FileId> = ids.iter().map(shown).collect();
        let is_read = have.is_checked && (!is_worker || self.admit_worker_check(&files));
        // A request that only checks the files needs no grace period.
        if !is_read
            && !files
                .iter()
                .filter(|file| !file.is_nil())
                .all(|file| self.renew_grace_period(*file))
        {
            return Err(busy("one of the files is being deleted"));
        }

        self.order(
            PendingOrder::Have {
                to: from,
                request,
                num_files,
            },
            DiskOrder::Have { files, is_read },
        );
        Ok(())
    }

    /// Returns true if a worker may have `files` checked now, and if so records the check.
    fn admit_worker_check(&mut self, files: &[FileId]) -> bool {
        let now = self.now;
        self.worker_checks
            .retain(|_, at| now.since(*at) < WORKER_CHECK_INTERVAL);
        let [file] = *files else { return false };
        let is_due = !file.is_nil() && !self.worker_checks.contains_key(&file);
        let is_admitted = is_due && self.worker_checks.len() < WORKER_CHECKS_MAX;
        if is_admitted {
            self.worker_checks.insert(file, now);
        }
        is_admitted
    }

    pub(super) fn on_had(&mut self, to: PeerId, request: u64, num_files: u32, result: DiskResult) {
        let Ok(DiskOutput::Had { bits, damaged }) = result else {
            unreachable!("a have returned {result:?}")
        };
        assert_eq!(bits.len(), (num_files as usize).div_ceil(8));
        let fixed = HaveResponse {
            request,
            ..HaveResponse::DEFAULT
        };
        self.send(to, &fixed, &bits);
        for file in damaged {
            self.on_damaged(file);
        }
    }

    /// Number of requests from one peer that wait for the disk.
    pub(super) fn requests_of(&self, peer: PeerId) -> usize {
        self.pending
            .values()
            .filter(|order| order.peer() == Some(peer))
            .count()
    }
}
