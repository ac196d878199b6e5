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

    /// Lists the files that are not damaged.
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

        let mut content = Vec::new();
        let result = self.result(order, &payload, &mut content);
        StorageWork {
            ticket,
            result,
            content,
        }
    }

    /// Performs an order. The bytes that it reads are appended to `content`.
    fn result(
        &mut self,
        order: DiskOrder,
        payload: &[u8],
        content: &mut Vec<Vec<u8>>,
    ) -> DiskResult {
        let output = match order {
            DiskOrder::Begin { upload, hash, .. } => self.begin(upload, hash)?,
            DiskOrder::Write { upload, offset, .. } => self.write(upload, offset, payload)?,
            DiskOrder::Commit {
                upload,
                hash,
                length,
            } => self.commit(upload, hash, length)?,
            DiskOrder::Abort { upload } => {
                self.uploads.remove(&upload);
                DiskOutput::Aborted
            }
            DiskOrder::Read { ask } => self.read_range(ask.file, ask.range, content)?,
            DiskOrder::Copy { .. } => unreachable!("the shell performs copies"),
            DiskOrder::Check { file } => DiskOutput::Checked {
                is_right: self.check(file),
            },
            DiskOrder::Have { files, is_read } => self.have(&files, is_read),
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
            DiskOrder::Discard { files, .. } => {
                for file in files {
                    self.files.remove(&file);
                    self.damaged.remove(&file);
                    self.discarded.push(file);
                }
                DiskOutput::Discarded
            }
            DiskOrder::EmptyTrash { .. } => DiskOutput::TrashEmptied { is_full: false },
            DiskOrder::Scrub => self.scrub(),
        };
        Ok(output)
    }

    fn begin(&mut self, upload: u64, hash: wire::Hash) -> DiskResult {
        let file = FileId::of(hash);
        if self.damaged.contains(&file) {
            return Err(DiskError::Unchecked(file));
        }
        if let Some(bytes) = self.files.get(&file)
            && !hash.is_nil()
        {
            return Ok(DiskOutput::Exists {
                length: bytes.len() as u64,
            });
        }

        self.uploads.insert(upload, Vec::new());
        Ok(DiskOutput::Begun)
    }

    fn write(&mut self, upload: u64, offset: u64, payload: &[u8]) -> DiskResult {
        let Some(bytes) = self.uploads.get_mut(&upload) else {
            return Err(refused(ErrorCode::UploadUnknown));
        };

        if offset as usize <= bytes.len() {
            bytes.truncate(offset as usize);
            bytes.extend_from_slice(payload);
        }
        Ok(DiskOutput::Written {
            contiguous: bytes.len() as u64,
        })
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

    fn read_range(&self, file: FileId, range: AskRange, content: &mut Vec<Vec<u8>>) -> DiskResult {
        if self.damaged.contains(&file) {
            return Err(DiskError::Unchecked(file));
        }
        let Some(bytes) = self.files.get(&file) else {
            return Err(refused(ErrorCode::FileUnknown));
        };

        content.push(match range {
            AskRange::Whole => bytes.clone(),
            AskRange::Part { offset, length } => part_of(bytes, offset, length),
            AskRange::Outline { offset, length } => {
                let mut hasher = OutlineHasher::default();
                hasher.update(bytes);
                part_of(&hasher.finish().encode(), offset, length)
            }
            AskRange::Unknown { .. } => return Err(refused(ErrorCode::InvalidRequest)),
        });
        Ok(DiskOutput::Read {
            plain_length: 0,
            file_length: bytes.len() as u64,
        })
    }

    fn have(&mut self, files: &[FileId], is_read: bool) -> DiskOutput {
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

    fn scrub(&mut self) -> DiskOutput {
        // A simulated run is too short to scrub all files, so check only the damaged ones.
        let next = self.damaged.first().copied();
        let is_right = next.is_none_or(|file| self.check(file));
        DiskOutput::Scrubbed {
            file: next.unwrap_or(FileId::NIL),
            length: 0,
            is_right,
            damaged_count: 0,
        }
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

fn part_of(bytes: &[u8], offset: u64, length: u64) -> Vec<u8> {
    let start = (offset as usize).min(bytes.len());
    let end = (start + length as usize).min(bytes.len());
    bytes[start..end].to_vec()
}

fn refused(code: ErrorCode) -> DiskError {
    DiskError::Refused(ServeRefusal {
        code,
        detail: "simulated".into(),
    })
}
