//! The disk of a storage node. Committed files survive a crash; uploads do not.

use std::collections::{BTreeMap, BTreeSet};

use content::{AskRange, OutlineHasher, ServeRefusal, hash_bytes};
use storage::{DiskError, DiskOrder, DiskOutput, DiskResult, DiskTicket, Sealed};
use wire::{Duration, ErrorCode, FileId, Instant};

use crate::random::Random;

/// The result of a `DiskOrder`, an operation that the core requested from the disk.
#[derive(Debug)]
pub struct StorageWork {
    pub ticket: DiskTicket,
    pub result: DiskResult,
    /// Content that the order read.
    pub content: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct QueuedDiskOrder {
    ticket: DiskTicket,
    order: DiskOrder,
    payload: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct StorageDisk {
    files: BTreeMap<FileId, Vec<u8>>,
    /// Damaged files. The damage is detected when a file is read.
    damaged: BTreeSet<FileId>,
    /// Files deleted at the masters' request, in the order of their deletion.
    pub discarded: Vec<FileId>,
    uploads: BTreeMap<u64, Vec<u8>>,
    /// Pending orders, by number.
    pending: BTreeMap<u64, QueuedDiskOrder>,
    orders: u64,
    /// When the last pending order completes: the disk performs one at a time.
    busy_until: Instant,
}

impl StorageDisk {
    pub fn has(&self, file: FileId) -> bool {
        self.files.contains_key(&file)
    }

    pub fn list(&self) -> impl Iterator<Item = FileId> {
        self.files.keys().copied()
    }

    /// Files that are not damaged.
    pub fn list_intact(&self) -> impl Iterator<Item = FileId> {
        self.list().filter(|file| !self.damaged.contains(file))
    }

    pub fn damage(&mut self, file: FileId) {
        if self.has(file) {
            self.damaged.insert(file);
        }
    }

    /// Verifies a file, and deletes it if it is damaged. Returns false if it is damaged or missing.
    fn check(&mut self, file: FileId) -> bool {
        if self.damaged.remove(&file) {
            self.files.remove(&file);
        }
        self.has(file)
    }

    pub fn read(&self, file: FileId) -> Option<&[u8]> {
        self.files.get(&file).map(Vec::as_slice)
    }

    /// Removes all uploads and pending orders, as a new process does.
    pub fn start(&mut self) {
        self.uploads.clear();
        self.pending.clear();
        self.busy_until = Instant::default();
    }

    /// Queues an order, and returns its number for `perform`.
    pub fn order(&mut self, ticket: DiskTicket, order: DiskOrder, payload: Vec<u8>) -> u64 {
        self.orders += 1;
        self.pending.insert(
            self.orders,
            QueuedDiskOrder {
                ticket,
                order,
                payload,
            },
        );
        self.orders
    }

    /// Returns when an order that takes this long completes.
    pub fn ready_at(&mut self, now: Instant, takes: Duration) -> Instant {
        self.busy_until = self.busy_until.max(now) + takes;
        self.busy_until
    }

    pub fn perform(&mut self, number: u64) -> StorageWork {
        let QueuedDiskOrder {
            ticket,
            order,
            payload,
        } = self
            .pending
            .remove(&number)
            .expect("each order is performed once");
        let (result, content) = self.result(order, &payload);
        StorageWork {
            ticket,
            result,
            content,
        }
    }

    fn result(&mut self, order: DiskOrder, payload: &[u8]) -> (DiskResult, Vec<Vec<u8>>) {
        let output = match order {
            DiskOrder::Begin { hash, .. } if self.damaged.contains(&FileId::of(hash)) => {
                return (Err(DiskError::Unchecked(FileId::of(hash))), Vec::new());
            }
            DiskOrder::Begin {
                upload,
                length: _,
                hash,
                is_result: _,
                is_checked: _,
            } => match self.files.get(&FileId::of(hash)) {
                Some(bytes) if !hash.is_nil() => DiskOutput::Exists {
                    length: bytes.len() as u64,
                },
                Some(_) | None => {
                    self.uploads.insert(upload, Vec::new());
                    DiskOutput::Begun
                }
            },
            DiskOrder::Write {
                upload,
                offset,
                length: _,
            } => match self.uploads.get_mut(&upload) {
                Some(bytes) => {
                    if offset as usize <= bytes.len() {
                        bytes.truncate(offset as usize);
                        bytes.extend_from_slice(payload);
                    }
                    DiskOutput::Written {
                        contiguous: bytes.len() as u64,
                    }
                }
                None => return (Err(refused(ErrorCode::UploadUnknown)), Vec::new()),
            },
            DiskOrder::Commit {
                upload,
                hash,
                length,
            } => return (self.commit(upload, hash, length), Vec::new()),
            DiskOrder::Abort { upload } => {
                self.uploads.remove(&upload);
                DiskOutput::Aborted
            }
            DiskOrder::Read { ask } if self.damaged.contains(&ask.file) => {
                return (Err(DiskError::Unchecked(ask.file)), Vec::new());
            }
            DiskOrder::Read { ask } => match self.files.get(&ask.file) {
                Some(bytes) => {
                    let range = |of: &[u8], offset: u64, length: u64| {
                        let start = (offset as usize).min(of.len());
                        of[start..(start + length as usize).min(of.len())].to_vec()
                    };
                    let part = match ask.range {
                        AskRange::Whole => bytes.clone(),
                        AskRange::Part { offset, length } => range(bytes, offset, length),
                        AskRange::Outline { offset, length } => {
                            let mut hasher = OutlineHasher::default();
                            hasher.update(bytes);
                            range(&hasher.finish().encode(), offset, length)
                        }
                        AskRange::Unknown { .. } => {
                            return (Err(refused(ErrorCode::InvalidRequest)), Vec::new());
                        }
                    };
                    return (
                        Ok(DiskOutput::Read {
                            file_length: bytes.len() as u64,
                        }),
                        vec![part],
                    );
                }
                None => return (Err(refused(ErrorCode::FileUnknown)), Vec::new()),
            },
            DiskOrder::Copy { .. } => unreachable!("the shell performs copies"),
            DiskOrder::Check { file } => DiskOutput::Checked {
                is_right: self.check(file),
            },
            DiskOrder::Have { files, is_read } => {
                let damaged = files
                    .iter()
                    .copied()
                    .filter(|file| is_read && self.has(*file) && !self.check(*file));
                let damaged = damaged.collect();
                let is_here = |file: &FileId| self.has(*file) && !self.damaged.contains(file);
                DiskOutput::Had {
                    bits: wire::bits(files.iter().map(is_here)),
                    damaged,
                }
            }
            DiskOrder::Compare {
                group: _,
                after,
                last,
                files,
            } => {
                let here = self.list().filter(|file| *file > after && *file <= last);
                let listed: BTreeSet<&FileId> = files.iter().collect();
                let unlisted = here.filter(|file| !listed.contains(file)).collect();
                DiskOutput::Compared {
                    missing: files.into_iter().filter(|file| !self.has(*file)).collect(),
                    unlisted,
                }
            }
            DiskOrder::Discard { files } => {
                for file in files {
                    self.files.remove(&file);
                    self.damaged.remove(&file);
                    self.discarded.push(file);
                }
                DiskOutput::Discarded
            }
            DiskOrder::EmptyTrash { .. } => DiskOutput::TrashEmptied { is_full: false },
            DiskOrder::Scrub { after } => {
                // A simulated run is too short to scrub all files, so check the damaged ones first.
                let next = self
                    .damaged
                    .first()
                    .copied()
                    .or_else(|| self.list().find(|file| *file > after));
                let is_right = next.is_none_or(|file| self.check(file));
                DiskOutput::Scrubbed {
                    file: next.unwrap_or(FileId::NIL),
                    length: 0,
                    is_right,
                }
            }
        };
        (Ok(output), Vec::new())
    }

    fn commit(&mut self, upload: u64, hash: wire::Hash, length: u64) -> DiskResult {
        let file = FileId::of(hash);
        if self.damaged.contains(&file) {
            return Err(DiskError::Unchecked(file));
        }
        let bytes = self.uploads.remove(&upload);
        if self.has(file) {
            return Ok(DiskOutput::Committed(Sealed { file, hash, length }));
        }
        let bytes = bytes.ok_or_else(|| refused(ErrorCode::UploadUnknown))?;
        if hash_bytes(&bytes) != hash || bytes.len() as u64 != length {
            return Err(refused(ErrorCode::HashMismatch));
        }
        self.files.insert(file, bytes);
        Ok(DiskOutput::Committed(Sealed { file, hash, length }))
    }

    /// Completes a random number of the pending orders without reporting them.
    pub fn crash(&mut self, random: &mut Random) {
        let done = random.between(0, self.pending.len() as u64 + 1);
        let numbers: Vec<u64> = self.pending.keys().copied().take(done as usize).collect();
        for number in numbers {
            self.perform(number);
        }
        self.start();
    }
}

fn refused(code: ErrorCode) -> DiskError {
    DiskError::Refused(ServeRefusal {
        code,
        detail: "simulated".into(),
    })
}
