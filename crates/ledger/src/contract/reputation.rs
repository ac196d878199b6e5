//! Verdicts on the workers of agreements. The verdicts determine the sellers' scores.
//!
//! A worker fails if it fails a check, is down for too long, or gives a wrong output. The client's
//! program decides which output is wrong, and it can tell workers apart. So wrong outputs cost a
//! seller at most one failure for each client.

use crate::Name;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::table::agreement::{Agreement, AgreementWorker};
use crate::table::id::Address;

/// A worker passes only if it was down for at most one block out of this many.
const BLOCKS_PER_DOWN_BLOCK: u64 = 10;
/// Maximum number of blocks for which a worker may be down, however long its agreement is.
const DOWN_BLOCKS_MAX: u64 = 60;
/// Number of missed blocks that never count as a failure. After a restart, the masters miss a few
/// blocks for every worker.
const DOWN_BLOCKS_EXCUSED: u64 = 5;

impl AgreementWorker {
    /// True if the worker passes when its rental ends at `height`, after it was up for `blocks_up`.
    /// `None` if the rental was too short for a verdict, so that a client who ends it at once
    /// changes no score.
    pub(super) fn verdict(&self, blocks_up: u64, height: u64) -> Option<bool> {
        if self.has_failed_check {
            return Some(false);
        }

        // A worker that never acknowledges is counted as a no-show instead.
        let blocks = height - self.acked_at?;
        let blocks_down = blocks.saturating_sub(blocks_up);
        if blocks_down > (blocks / BLOCKS_PER_DOWN_BLOCK).min(DOWN_BLOCKS_MAX) {
            return (blocks_down > DOWN_BLOCKS_EXCUSED).then_some(false);
        }
        (blocks_up > 0).then_some(true)
    }
}

impl Agreement {
    fn worker_of(&self, seller: Name) -> Option<&AgreementWorker> {
        self.workers.iter().find(|worker| worker.account == seller)
    }
}

impl Ledger {
    /// Revises the verdict on a seller whose redundant run of a job produced a wrong output. The
    /// job belongs to `owner`, and its agreement is settled. The seller loses the pass, and may
    /// fail instead.
    pub fn judge_wrong_output(
        &mut self,
        job: [u8; 16],
        owner: Name,
        seller: Name,
        epoch_us: u64,
    ) -> Applied {
        let Some(address) = self.last_agreement_of(job, seller) else {
            return self.unchanged(Ok(()));
        };

        // If the job's owner bought the agreement under another name, it may also own the workers
        // that formed the majority.
        let client = self.market.agreements[&address].client;
        let is_failure = client == owner && !self.has_failed_for(client, seller);

        self.advance_time(epoch_us);
        let worker = self.market.agreement(address).worker(seller);
        let worker = worker.expect("it belongs to the agreement");
        let had_passed = worker.has_passed.take_if(|passed| *passed).is_some();
        if is_failure {
            worker.has_passed = Some(false);
        }

        let reputation = self.market.reputation.entry(seller).or_default();
        reputation.passed -= u64::from(had_passed);
        reputation.failed += u64::from(is_failure);
        emit!(
            self,
            "market.wrong_output",
            agreement = address,
            worker = seller
        );
        self.finish(LedgerInput::WrongOutput { job, owner, seller })
    }

    /// The latest settled agreement in which the seller ran the job.
    fn last_agreement_of(&self, job: [u8; 16], seller: Name) -> Option<Address> {
        let agreements = self.market.agreements.iter();
        let served = agreements.filter(|(_, agreement)| {
            agreement.job == Some(job)
                && !agreement.is_open()
                && agreement.worker_of(seller).is_some()
        });
        let (address, _) = served.max_by_key(|(_, agreement)| agreement.start)?;
        Some(*address)
    }

    /// True if the seller has failed one of the client's agreements that the ledger still keeps.
    fn has_failed_for(&self, client: Name, seller: Name) -> bool {
        let agreements = self.market.agreements.values();
        agreements
            .filter(|agreement| agreement.client == client)
            .filter_map(|agreement| agreement.worker_of(seller))
            .any(|worker| worker.has_passed == Some(false))
    }
}
