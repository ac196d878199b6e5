//! Agreements between a client, workers and testers.

use borsh::{BorshDeserialize, BorshSerialize};

use super::id::{NodeUuid, RentalId};
use crate::word::worded;
use crate::{Digest, Name, PublicKey};

worded!(
    /// The state of an agreement.
    #[derive(Default)]
    AgreementState { #[default] Created = "CREATED", Active = "ACTIVE", Settled = "SETTLED" }
);

/// A worker of an agreement.
#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct AgreementWorker {
    pub account: Name,
    pub node: NodeUuid,
    pub pubkey: PublicKey,
    pub(crate) rental: RentalId,
    pub endpoint: String,
    pub dtport: u16,
    pub port: u16,
    /// Height of the acknowledgement, if there was one.
    pub acked_at: Option<u64>,
    /// True if the worker did not acknowledge in time.
    pub is_no_show: bool,
    /// True once the worker's rental has ended.
    pub has_left: bool,
    pub checks_passed: u64,
    /// True if the worker has failed a check that the testers passed.
    pub has_failed_check: bool,
    /// The verdict, once the worker's rental has ended. `None` if the rental does not affect the
    /// score.
    pub has_passed: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Tester {
    pub account: Name,
    pub node: NodeUuid,
    pub(crate) rental: RentalId,
    /// Height at which the tester was drawn.
    pub since: u64,
    /// Number of checks that the tester has answered.
    pub reports: u64,
    /// Number of answered checks in which the tester's output was correct.
    pub agreed: u64,
}

/// A short job that the workers and the testers of an agreement all run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct AgreementCheck {
    /// The input of the job. Nobody knows it before the check starts.
    pub seed: Digest,
    /// Height at which the check started.
    pub start: u64,
}

/// The result of a check on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub enum CheckResult {
    /// The check succeeded. Contains the digest of its output.
    Output(Digest),
    Failed,
    /// The check has not finished on this node.
    Missing,
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Agreement {
    pub client: Name,
    /// The key that signed the purchase. Letters to the client are encrypted for this key.
    pub client_pubkey: PublicKey,
    pub workers: Vec<AgreementWorker>,
    /// All testers drawn so far, including replaced ones.
    pub testers: Vec<Tester>,
    pub redundancy: u32,
    pub app_type: String,
    /// Height of the purchase.
    pub start: u64,
    /// Height at which the agreement is settled, unless it is ended before.
    pub end: u64,
    pub job: Option<[u8; 16]>,
    pub state: AgreementState,
    /// The check that is running.
    pub check: Option<AgreementCheck>,
    /// Number of checks that have ended.
    pub checks: u64,
    /// Number of days since the agreement was settled.
    pub(crate) days_over: u32,
}

impl Agreement {
    pub fn is_open(&self) -> bool {
        self.state != AgreementState::Settled
    }

    pub(crate) fn worker(&mut self, account: Name) -> Option<&mut AgreementWorker> {
        self.workers
            .iter_mut()
            .find(|worker| worker.account == account)
    }

    /// The workers whose rentals have not ended.
    pub fn serving(&self) -> impl Iterator<Item = &AgreementWorker> {
        self.workers.iter().filter(|worker| !worker.has_left)
    }

    /// Returns the rentals of the agreement's workers and testers.
    pub(crate) fn rentals(&self) -> impl Iterator<Item = RentalId> {
        self.workers
            .iter()
            .map(|worker| worker.rental)
            .chain(self.testers.iter().map(|tester| tester.rental))
    }
}

/// The output that more than half of `requested` runs have produced, if any.
pub fn majority<T: PartialEq>(outputs: &[T], requested: usize) -> Option<&T> {
    outputs
        .iter()
        .find(|output| outputs.iter().filter(|other| other == output).count() * 2 > requested)
}
