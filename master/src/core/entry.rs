//! Encoding and decoding of the requests in log entries.
//!
//! Most requests are messages from other nodes, stored as they were received. The leader decodes a
//! request before it proposes it, and every master decodes it again to apply it, with the same
//! code. Requests that only the leader makes begin with a byte that is not a message type, so a
//! peer cannot send them. A request with a field that this version does not know is refused.

mod access_change;
mod message;
mod request;

use raft::eraftpb::{Entry, EntryType};
use wire::gang::MemberReport;
use wire::record::{AdmittedKey, ChunkItem, StoredFile, records, records_bytes};
use wire::{
    BootNonce, BuildName, ClientKey, DecodeError, JobId, NodeId, Reader, Record, Writer,
    choice_record,
};

use super::log;
use message::check_name;
pub(super) use message::{hello_frame, submit_of};
pub use request::*;

/// The first byte of a `LeaderRequest`.
const OF_LEADER: u8 = 200;
/// The first byte of an account's request. Its key (32 bytes) and the request follow.
const FROM_ACCOUNT: u8 = 201;

/// A request that only the leader makes.
#[derive(Clone, Debug, bilrost::Oneof)]
enum LeaderRequest<'a> {
    #[bilrost(1)]
    GrantEpoch(EpochGrant),
    /// A `cancel_job`, with the chunks that were running.
    #[bilrost(2)]
    Cancel(Cancel),
    #[bilrost(3)]
    ArchiveSegment(ArchivedSegment),
    #[bilrost(4)]
    ArchiveShard(ArchivedShard),
    #[bilrost(5)]
    ArchiveDefinition(ArchivedDefinition),
    #[bilrost(6)]
    Expire(Expiry),
    /// Creates the ledger from an encoded `ledger::Genesis`.
    #[bilrost(tag(7), encoding(plainbytes))]
    FoundLedger(&'a [u8]),
    /// The offered and rented nodes that are up, and the jobs of running reserved containers.
    #[bilrost(tag(8), message)]
    TickLedger {
        alive: Vec<NodeId>,
        running: Vec<JobId>,
    },
    /// A signed command, and the `submit_job` message of its job.
    #[bilrost(tag(9), message)]
    RunTask {
        #[bilrost(encoding(plainbytes))]
        command: &'a [u8],
        #[bilrost(encoding(plainbytes))]
        submit: &'a [u8],
    },
    /// Imports keys, given as packed `AdmittedKey`s.
    #[bilrost(tag(10), encoding(plainbytes))]
    ImportKeys(&'a [u8]),
    /// Records the surviving runs of a worker, given as packed `ChunkItem`s.
    #[bilrost(tag(11), message)]
    Survived {
        worker: NodeId,
        #[bilrost(encoding(plainbytes))]
        items: &'a [u8],
    },
    #[bilrost(12)]
    StoreSecret(EncryptedSecret),
    #[bilrost(13)]
    ShareKey(KeyShares),
    #[bilrost(14)]
    Meter(MeterReport),
    #[bilrost(15)]
    ArchiveJournal(StoredFile),
    /// A `lease_request` with its packed `ChunkItem`s, and the leader's lease timeout.
    #[bilrost(tag(16), message)]
    Lease {
        worker: NodeId,
        boot: BootNonce,
        number: u64,
        #[bilrost(encoding(plainbytes))]
        items: &'a [u8],
        wait_ms: u64,
        members: Vec<MemberReport>,
    },
    #[bilrost(17)]
    Abandon(Abandon),
    #[bilrost(18)]
    AddFileRequests(NewFileRequests),
    #[bilrost(19)]
    AbandonFileRequests(JobId),
}

choice_record!(LeaderRequest<'a>, 1 - 19);

impl LeaderRequest<'_> {
    fn frame(&self) -> Vec<u8> {
        [&[OF_LEADER][..], &self.to_record()].concat()
    }
}

/// Maximum number of running ranges in a `Cancel`. Further chunks are recorded as if they had been
/// waiting.
pub const CANCEL_RUNNING_MAX: usize = 1024;

/// Reports an entry that this build must neither apply nor skip.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EntryError {
    #[error("log entry {index} belongs to build {build}, and this is build {own}")]
    OtherBuild {
        index: u64,
        build: BuildName,
        own: BuildName,
    },
    #[error("log entry {index} is unreadable")]
    Unreadable { index: u64 },
}

/// Returns the bytes of an entry for `State::apply`. The empty entries of Raft belong to every
/// build.
pub fn payload<'a>(entry: &'a Entry, own: &BuildName) -> Result<&'a [u8], EntryError> {
    // A membership change carries these bytes in `context`, because its `data` is protobuf from
    // raft-rs, which is never parsed.
    let data = match entry.entry_type {
        EntryType::EntryNormal if entry.data.is_empty() => return Ok(&[]),
        EntryType::EntryNormal => &entry.data,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => &entry.context,
    };

    let index = entry.index;
    match log::split_build(data) {
        Some((build, _)) if build != *own => Err(EntryError::OtherBuild {
            index,
            build,
            own: own.clone(),
        }),
        Some((_, record)) if log::decode_entry(record).is_ok() => Ok(record),
        Some(_) | None => Err(EntryError::Unreadable { index }),
    }
}

/// Prefixes a request with the key of the account that sent it.
pub fn from_account(key: ClientKey, request: &[u8]) -> Vec<u8> {
    [&[FROM_ACCOUNT][..], &key.0, request].concat()
}

/// Reverses `from_account`: returns the sender's key, if there is one, and the request itself.
pub fn split_account(request: &[u8]) -> (Option<ClientKey>, &[u8]) {
    match request.split_first() {
        Some((&FROM_ACCOUNT, rest)) => match rest.split_first_chunk() {
            Some((key, request)) => (Some(ClientKey(*key)), request),
            None => (None, request),
        },
        _ => (None, request),
    }
}

/// Encodes a request to create the ledger.
pub fn creation_frame(genesis: &ledger::Genesis) -> Vec<u8> {
    LeaderRequest::FoundLedger(&genesis.encode()).frame()
}

/// Encodes a request to import the keys of the first nodes and operators.
pub fn import_frame(seeds: &[AdmittedKey]) -> Vec<u8> {
    let mut to = Writer::new();
    to.plain(seeds);
    LeaderRequest::ImportKeys(&to.bytes).frame()
}

/// Encodes a request to record the runs in `items` as the survivors of their chunks.
pub fn survived_frame(worker: NodeId, items: &[ChunkItem]) -> Vec<u8> {
    let items = records_bytes(items);
    LeaderRequest::Survived { worker, items }.frame()
}

/// Encodes a request to add a block to the ledger.
pub fn tick_frame(alive: &[NodeId], running: &[JobId]) -> Vec<u8> {
    LeaderRequest::TickLedger {
        alive: alive.to_vec(),
        running: running.to_vec(),
    }
    .frame()
}

/// Encodes a request to move the next part of the ledger's journal to a stored file.
pub fn journal_frame(file: StoredFile) -> Vec<u8> {
    LeaderRequest::ArchiveJournal(file).frame()
}

/// Encodes a request to time out the file requests that a job's chunks are waiting for.
pub fn abandon_file_requests_frame(job: JobId) -> Vec<u8> {
    LeaderRequest::AbandonFileRequests(job).frame()
}

/// Encodes a request to start a task.
pub(super) fn run_task_frame(command: &[u8], submit: &[u8]) -> Vec<u8> {
    LeaderRequest::RunTask { command, submit }.frame()
}

impl EpochGrant {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::GrantEpoch(*self).frame()
    }
}

impl LeaseList<'_> {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::Lease {
            worker: self.worker,
            boot: self.boot,
            number: self.number,
            items: records_bytes(self.items),
            wait_ms: self.wait_ms,
            members: self.members.clone(),
        }
        .frame()
    }
}

impl Abandon {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::Abandon(*self).frame()
    }
}

impl NewFileRequests {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::AddFileRequests(self.clone()).frame()
    }
}

impl MeterReport {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::Meter(self.clone()).frame()
    }
}

impl Expiry {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::Expire(*self).frame()
    }
}

impl EncryptedSecret {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::StoreSecret(self.clone()).frame()
    }
}

impl KeyShares {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::ShareKey(self.clone()).frame()
    }
}

impl ArchivedSegment {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::ArchiveSegment(self.clone()).frame()
    }
}

impl ArchivedShard {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::ArchiveShard(self.clone()).frame()
    }
}

impl ArchivedDefinition {
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::ArchiveDefinition(self.clone()).frame()
    }
}

impl<'a> LogRequest<'a> {
    /// Decodes a request of an entry.
    pub fn decode(frame: &'a [u8]) -> Result<Self, RequestError> {
        let Some((&OF_LEADER, record)) = frame.split_first() else {
            return Self::decode_message(frame);
        };

        Ok(match LeaderRequest::from_record(record)? {
            LeaderRequest::GrantEpoch(grant) => Self::GrantEpoch(grant),
            LeaderRequest::Cancel(cancel) => {
                cancel.check()?;
                Self::Cancel(cancel)
            }
            LeaderRequest::ArchiveSegment(archived) => {
                check_name(&archived.file)?;
                Self::ArchiveSegment(archived)
            }
            LeaderRequest::ArchiveShard(archived) => {
                check_name(&archived.file)?;
                Self::ArchiveShard(archived)
            }
            LeaderRequest::ArchiveDefinition(archived) => {
                check_name(&archived.file)?;
                Self::ArchiveDefinition(archived)
            }
            LeaderRequest::ArchiveJournal(file) => {
                check_name(&file)?;
                Self::ArchiveJournal(file)
            }
            LeaderRequest::AddFileRequests(asked) => Self::AddFileRequests(asked),
            LeaderRequest::AbandonFileRequests(job) => Self::AbandonFileRequests(job),
            LeaderRequest::Expire(expiry) => Self::Expire(expiry),
            LeaderRequest::FoundLedger(bytes) => {
                let genesis = ledger::Genesis::decode(bytes).ok_or(DecodeError::Body {
                    what: "invalid genesis",
                })?;
                Self::FoundLedger(Box::new(genesis))
            }
            LeaderRequest::TickLedger { alive, running } => Self::TickLedger {
                alive,
                running: running.into_iter().collect(),
            },
            LeaderRequest::RunTask { command, submit } => {
                Self::RunTask(command, Box::new(submit_of(submit)?))
            }
            LeaderRequest::ImportKeys(bytes) => {
                let mut from = Reader::new(bytes);
                let keys = from.slice(bytes.len() / size_of::<AdmittedKey>())?;
                from.end()?;
                Self::ImportKeys(keys)
            }
            LeaderRequest::Survived { worker, items } => Self::Survived(worker, records(items)?),
            LeaderRequest::Lease {
                worker,
                boot,
                number,
                items,
                wait_ms,
                members,
            } => Self::Lease(LeaseList {
                worker,
                boot,
                number,
                items: records(items)?,
                wait_ms,
                members,
            }),
            LeaderRequest::Abandon(abandon) => Self::Abandon(abandon),
            LeaderRequest::StoreSecret(secret) => Self::StoreSecret(Box::new(secret)),
            LeaderRequest::ShareKey(shares) => Self::ShareKey(shares),
            LeaderRequest::Meter(report) => Self::Meter(report),
        })
    }
}

impl Cancel {
    /// Encodes the request with its running chunks, at most `CANCEL_RUNNING_MAX` ranges.
    pub fn frame(&self) -> Vec<u8> {
        LeaderRequest::Cancel(self.clone()).frame()
    }

    fn check(&self) -> Result<(), RequestError> {
        let count = self.running.len();
        if count > CANCEL_RUNNING_MAX {
            return Err(RequestError::Rule(format!(
                "{count} running ranges, the limit is {CANCEL_RUNNING_MAX}"
            )));
        }

        let mut end = 0;
        for RunningRange { range, .. } in &self.running {
            if range.count == 0 || u64::from(range.first) < end || !range.is_within(u32::MAX) {
                return Err(DecodeError::Body {
                    what: "running ranges overlap or are not sorted",
                }
                .into());
            }
            end = range.end();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_grant_is_decoded_as_it_was_encoded() {
        let grant = EpochGrant {
            load_balancer: NodeId([3; 16]),
            boot: BootNonce(5),
            epoch: 7,
        };
        assert_eq!(
            LogRequest::decode(&grant.frame()),
            Ok(LogRequest::GrantEpoch(grant))
        );
        assert!(LogRequest::decode(&grant.frame()[..10]).is_err());
    }

    #[test]
    fn internal_numbers_are_not_message_types() {
        assert!(
            [OF_LEADER, FROM_ACCOUNT]
                .into_iter()
                .all(|number| wire::Kind::from_number(number).is_none())
        );
    }
}
