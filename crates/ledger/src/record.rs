//! The inputs of a ledger, and their records in the journal.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::crypto::sha256;
use crate::packed::pack;
use crate::{
    Address, CheckResult, Digest, Genesis, Login, MeteredWork, Name, NodeUuid, OwnedWorker,
    ProtocolKey, PublicKey, ResultState, StoredShard, TaskRunEnd, WorkloadId,
};

/// Anything that changes a ledger. All inputs come from the masters' log.
///
/// Journals are kept for ever, so variants are only appended, and their encodings never change.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub enum LedgerInput {
    /// The parameters of the ledger. This is always the first input, and occurs only once.
    Genesis(Genesis),
    /// The bytes of a signed command, unless it runs a task.
    Command(Vec<u8>),
    Tick,
    /// Time for which runs of a paid job occupied a node.
    Work(MeteredWork),
    /// The paid job with this number has ended.
    WorkEnded(u64),
    /// The job of a task's run has ended.
    RunEnded([u8; 16], TaskRunEnd),
    /// The masters stored the rows of a shard in a file.
    ShardStored(StoredShard),
    /// The listed nodes are up in the current block.
    NodesUp(Vec<NodeUuid>),
    /// The bytes of a signed command that offers this node.
    Offer(Vec<u8>, OwnedWorker),
    /// The check of an agreement has ended, with the given result for each node.
    Checked(Address, Vec<(NodeUuid, CheckResult)>),
    /// The job of an agreement has ended.
    AgreementEnded(Address),
    /// The result of a reserved workload: its state, a message, and data in JSON.
    WorkloadReported(WorkloadId, ResultState, String, String),
    /// A login of the account has authorized this key.
    KeyAdded(Name, PublicKey, Login),
    /// The listed logins have ended, which revokes their keys.
    LoginsEnded(Vec<(Name, Login)>),
    /// The account was removed from the cluster. Its money goes to the second account, if one is
    /// given.
    AccountClosed(Name, Option<Name>),
    /// A project of this name was created.
    ProjectOpened(Name),
    TaskRun(RedactedRun),
    /// The masters switch to new rules. Contains the encoded ledger before this input, without its
    /// private parts.
    RulesChanged(Vec<u8>),
    /// In a job of `owner` under an agreement, the other redundant runs outvoted the run of
    /// `seller`.
    WrongOutput {
        job: [u8; 16],
        owner: Name,
        seller: Name,
    },
    /// The node fails jobs of the protocol that succeed on other nodes.
    NodeSuspect(ProtocolKey, NodeUuid),
}

/// A command that runs a task, as recorded in the journal. The journal is public, so the run's
/// command line and parameters are omitted, and therefore the signature is too.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct RedactedRun {
    pub account: Name,
    pub key: PublicKey,
    pub nonce: u64,
    pub digest: Digest,
    /// The arguments without the private ones, or the code with which the command was rejected.
    pub body: Result<Vec<u8>, String>,
}

/// An input with the hash of the ledger after it.
///
/// The hash is chained over all inputs, replies and events, so any change to a journal is detected.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct JournalRecord {
    /// Records are numbered from 1 without gaps.
    pub number: u64,
    /// Time at which the input was applied, in microseconds since 1970.
    pub epoch_us: u64,
    pub input: LedgerInput,
    /// Hash of the reply and the events. It allows the chain to be checked without the rules that
    /// produced them.
    pub effects: Digest,
    pub hash: Digest,
}

impl JournalRecord {
    /// The value that `hash` must have, given the hash of the previous record.
    pub(crate) fn chained(&self, before: &Digest) -> Digest {
        sha256(&[
            before,
            &pack(&(self.number, self.epoch_us, &self.input, self.effects)),
        ])
    }

    pub fn encode(&self) -> Vec<u8> {
        pack(self)
    }

    /// Takes the first record off the bytes, or returns `None` if it is incomplete or malformed.
    pub fn decode(from: &mut &[u8]) -> Option<JournalRecord> {
        let mut rest = *from;
        let record = JournalRecord::deserialize(&mut rest).ok()?;
        *from = rest;
        Some(record)
    }
}
