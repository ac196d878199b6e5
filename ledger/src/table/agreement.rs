//! Agreements between a client, workers and testers (ledger spec §4.2).

use borsh::{BorshDeserialize, BorshSerialize};

use crate::word::worded;
use crate::{Name, PublicKey};

pub type Address = [u8; 20];

worded!(
    /// The state of an agreement.
    #[derive(Default)]
    AgreementState {
        #[default]
        Created = "CREATED", Active = "ACTIVE", Settled = "SETTLED"
    }
);

/// Counts of an account's chunks in an agreement, by whether their outputs matched the majority.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct ComparedChunks {
    pub account: Name,
    pub agreed: u64,
    pub differed: u64,
}

impl ComparedChunks {
    fn add(&mut self, more: &Self) {
        self.agreed = self.agreed.saturating_add(more.agreed);
        self.differed = self.differed.saturating_add(more.differed);
    }
}

/// A worker of an agreement.
#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct AgreementWorker {
    pub account: Name,
    pub pubkey: PublicKey,
    /// Price per block at the time of purchase.
    pub price: u64,
    pub endpoint: String,
    pub dtport: u16,
    pub port: u16,
    /// Height of the acknowledgement, if there was one.
    pub acked_at: Option<u64>,
    /// True if the worker did not acknowledge in time.
    pub is_no_show: bool,
    /// Number of blocks in which its node was up.
    pub blocks_up: u64,
    /// `blocks_up` when its last output was accepted.
    pub blocks_worked: u64,
    pub chunks: ComparedChunks,
    /// Set when the agreement is settled: true if the worker was paid.
    pub has_passed: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
pub struct Tester {
    pub account: Name,
    /// Height at which the tester was drawn.
    pub since: u64,
    pub chunks: ComparedChunks,
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct Agreement {
    pub client: Name,
    /// The key that has signed the purchase. Letters to the client are sealed for it.
    pub client_pubkey: PublicKey,
    pub workers: Vec<AgreementWorker>,
    /// All testers drawn so far, including replaced ones.
    pub testers: Vec<Tester>,
    /// Total price of all workers per block.
    pub price: u64,
    pub redundancy: u32,
    pub app_type: String,
    /// Height of the purchase.
    pub start: u64,
    /// Height at which the agreement is settled, unless its job ends before.
    pub end: u64,
    /// Amount that is neither paid nor refunded yet.
    pub escrow: u64,
    pub job: Option<[u8; 16]>,
    pub state: AgreementState,
}

impl Agreement {
    pub(crate) fn length(&self) -> u64 {
        self.end - self.start
    }

    pub fn is_open(&self) -> bool {
        self.state != AgreementState::Settled
    }

    pub(crate) fn worker(&mut self, account: Name) -> Option<&mut AgreementWorker> {
        self.workers.iter_mut().find(|worker| worker.account == account)
    }

    /// The most that a worker can earn.
    pub(crate) fn share_max(&self) -> u64 {
        self.workers.iter().map(|worker| worker.price).max().unwrap_or(0) * self.length()
    }

    /// Adds chunks that a worker or tester has run.
    pub(crate) fn add_compared(&mut self, chunks: &ComparedChunks) {
        if let Some(worker) = self.worker(chunks.account) {
            worker.chunks.add(chunks);
            if chunks.agreed > 0 {
                // The current block counts too.
                worker.blocks_worked = worker.blocks_up + 1;
            }
        } else if let Some(tester) = self.testers.iter_mut().find(|tester| tester.account == chunks.account) {
            tester.chunks.add(chunks);
        }
    }

    /// Number of blocks for which a worker is paid: up to its last accepted output or, without a job, all blocks in
    /// which it was available. Zero if any output differed from the majority.
    pub(crate) fn paid_blocks(&self, worker: &AgreementWorker) -> u64 {
        let blocks = if self.job.is_some() { worker.blocks_worked } else { worker.blocks_up };
        if worker.chunks.differed > 0 { 0 } else { blocks.min(self.length()) }
    }
}

/// The output produced by more than half of a chunk's runs, if any.
pub fn majority<T: PartialEq>(outputs: &[T]) -> Option<&T> {
    outputs.iter().find(|output| outputs.iter().filter(|other| other == output).count() * 2 > outputs.len())
}
