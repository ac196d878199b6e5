//! Agreements after their purchase: acknowledgement, the end of rentals, and the settlement.
//!
//! The masters run the client's job on the bought workers. What that job does never changes pay.
//! `reputation.rs` decides the verdicts on the workers.

use super::rentals::BLOCK_US;
use crate::arguments::unpack;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::reply::{ensure, require};
use crate::table::agreement::{Agreement, AgreementState, AgreementWorker};
use crate::table::id::{Address, RentalId};
use crate::{Kind, Name, Result, SignedCommand};

impl Ledger {
    pub fn agreement(&self, address: Address) -> Option<&Agreement> {
        self.market.agreements.get(&address)
    }

    /// The agreements that have a job, and whose first check has ended.
    pub fn served_agreements(&self) -> impl Iterator<Item = (Address, [u8; 16], &Agreement)> {
        let open = self
            .market
            .open
            .values()
            .map(|address| (*address, &self.market.agreements[address]));
        let active = open.filter(|(_, agreement)| {
            agreement.state == AgreementState::Active
                && (agreement.check.is_none() || agreement.checks > 0)
        });
        active.filter_map(|(address, agreement)| Some((address, agreement.job?, agreement)))
    }

    /// The job that a command attaches to an agreement.
    pub fn attached_job(command: &[u8]) -> Option<[u8; 16]> {
        let command = SignedCommand::decode(command).ok()?;
        let attached = unpack(command.body, |from| (from.array::<20>(), from.uuid())).ok();
        attached
            .filter(|_| command.kind == Kind::AttachJob as u16)
            .map(|(_, job)| job)
    }

    /// Settles an agreement whose job has ended.
    pub fn end_agreement(&mut self, address: Address, epoch_us: u64) -> Applied {
        if !self.agreement(address).is_some_and(Agreement::is_open) {
            return self.unchanged(Ok(()));
        }
        self.advance_time(epoch_us);
        self.settle(address);
        self.finish(LedgerInput::AgreementEnded(address))
    }

    fn expect_agreement(&mut self, address: Address) -> Result<&mut Agreement> {
        Ok(require!(
            self.market.agreements.get_mut(&address),
            "agreement_unknown",
            "there is no such agreement"
        ))
    }

    /// Returns the sender's worker entry, if the sender can still serve the agreement.
    fn expect_serving(&mut self, address: Address, sender: Name) -> Result<&mut AgreementWorker> {
        let agreement = self.expect_agreement(address)?;
        let is_open = agreement.is_open();
        let worker = agreement.worker(sender);
        let worker = require!(
            worker,
            "not_authorized",
            "'{sender}' is not a worker of this agreement"
        );
        ensure!(
            is_open && !worker.has_left,
            "state_invalid",
            "the agreement has ended for '{sender}'"
        );
        Ok(worker)
    }

    pub(crate) fn acknowledge(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (address, endpoint, dtport, port) = unpack(body, |from| {
            (from.array(), from.text(1..=128), from.u16(), from.u16())
        })?;
        let height = self.height();
        let worker = self.expect_serving(address, sender)?;
        worker.acked_at.get_or_insert(height);
        worker.endpoint = endpoint;
        worker.dtport = dtport;
        worker.port = port;
        emit!(
            self,
            "market.acknowledged",
            agreement = address,
            worker = sender
        );
        self.activate(address);
        Ok(())
    }

    /// Activates an agreement once every worker has acknowledged or missed its deadline.
    fn activate(&mut self, address: Address) {
        let agreement = self.market.agreement(address);
        let is_settled = |worker: &AgreementWorker| worker.acked_at.is_some() || worker.has_left;
        if agreement.state == AgreementState::Created && agreement.workers.iter().all(is_settled) {
            agreement.state = AgreementState::Active;
            emit!(self, "market.active", agreement = address);
            self.start_check(address);
        }
    }

    pub(crate) fn set_ports(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (address, dtport, port) = unpack(body, |from| (from.array(), from.u16(), from.u16()))?;
        let worker = self.expect_serving(address, sender)?;
        ensure!(
            worker.acked_at.is_some(),
            "state_invalid",
            "'{sender}' has not acknowledged yet"
        );
        worker.dtport = dtport;
        worker.port = port;
        emit!(
            self,
            "market.ports_set",
            agreement = address,
            worker = sender
        );
        Ok(())
    }

    /// Acknowledges an agreement for the worker with this rental, in the first block in which its
    /// node is up.
    pub(super) fn on_worker_up(&mut self, address: Address, rental: RentalId) {
        let height = self.height();
        let mut workers = self.market.agreement(address).workers.iter_mut();
        if let Some(worker) =
            workers.find(|worker| worker.rental == rental && worker.acked_at.is_none())
        {
            worker.acked_at = Some(height);
            let worker = worker.account;
            emit!(self, "market.acknowledged", agreement = address, worker);
            self.activate(address);
        }
    }

    /// Attaches a job to an agreement. The masters have already checked that the job exists and is
    /// waiting.
    pub(crate) fn attach_job(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (address, job) = unpack(body, |from| (from.array(), from.uuid()))?;
        let agreement = self.expect_agreement(address)?;
        ensure!(
            agreement.client == sender,
            "not_authorized",
            "'{sender}' is not the client of this agreement"
        );
        ensure!(
            agreement.is_open(),
            "state_invalid",
            "the agreement has ended"
        );
        ensure!(
            agreement.job.is_none(),
            "job_attached",
            "the agreement already has a job"
        );
        agreement.job = Some(job);
        emit!(self, "market.job_attached", agreement = address);
        Ok(())
    }

    pub(crate) fn end_agreement_early(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let address = unpack(body, |from| from.array())?;
        ensure!(
            self.expect_agreement(address)?.is_open(),
            "state_invalid",
            "the agreement has ended"
        );
        let has_left = self.leave_agreement(address, sender);
        ensure!(
            has_left,
            "not_authorized",
            "'{sender}' is neither the buyer nor the seller of a rental in this agreement"
        );
        Ok(())
    }

    /// Ends an account's participation in an open agreement. The client ends the whole agreement;
    /// any other account ends only its own rental. Returns false if the account is not a
    /// participant.
    pub(super) fn leave_agreement(&mut self, address: Address, account: Name) -> bool {
        let agreement = &self.market.agreements[&address];
        if agreement.is_open() && agreement.client == account {
            self.settle(address);
            return true;
        }
        let is_own = |rental: &RentalId| {
            self.rentals.open.contains(rental) && self.rentals.all[rental].seller == account
        };
        let Some(rental) = agreement.rentals().find(is_own) else {
            return false;
        };
        self.close_rental(rental);
        emit!(self, "market.rental_ended", agreement = address, account);

        let height = self.height();
        let blocks = self.rentals.all[&rental].held_us / BLOCK_US;
        let agreement = self.market.agreement(address);
        if let Some(worker) = agreement.worker(account) {
            // Leaving is allowed, but it neither hides a failure nor earns a pass.
            worker.has_passed = worker.verdict(blocks, height).filter(|passed| !passed);
            worker.has_left = true;
        }
        // The remaining workers can no longer form a majority for any chunk.
        if agreement.serving().count() * 2 <= agreement.redundancy as usize {
            self.settle(address);
        } else {
            self.activate(address);
        }
        true
    }

    /// Handles missed acknowledgements, then draws new testers, then settles expired agreements.
    /// Each step processes the agreements in the order of purchase.
    pub(crate) fn tick_market(&mut self) {
        let height = self.height();
        let rules = self.market.rules.clone();
        let open: Vec<Address> = self.market.open.values().copied().collect();

        for address in &open {
            let Agreement {
                start, end, state, ..
            } = *self.market.agreement(*address);
            if state == AgreementState::Created
                && height >= end.min(start.saturating_add(rules.ack_blocks))
            {
                self.drop_no_shows(*address);
            }
        }

        for address in open.iter().filter(|_| rules.rotate_testers_every > 0) {
            let Agreement {
                start,
                end,
                state,
                check,
                ..
            } = *self.market.agreement(*address);
            let is_due =
                height < end && (height - start).is_multiple_of(rules.rotate_testers_every);
            if is_due && state == AgreementState::Active && check.is_none() {
                self.rotate_testers(*address);
                self.start_check(*address);
            }
        }

        for address in open {
            let agreement = self.market.agreement(address);
            if agreement.is_open() && height >= agreement.end {
                self.settle(address);
            }
        }
    }

    /// Ends the rentals of the workers that have not acknowledged in time.
    fn drop_no_shows(&mut self, address: Address) {
        let mut missing = Vec::new();
        for worker in &mut self.market.agreement(address).workers {
            if worker.acked_at.is_none() && !worker.has_left {
                worker.is_no_show = true;
                missing.push((worker.account, worker.rental));
            }
        }
        for (worker, rental) in &missing {
            self.market.reputation.entry(*worker).or_default().no_show += 1;
            let refunded = self.market.money(self.rentals.all[rental].escrow);
            emit!(
                self,
                "market.no_show",
                agreement = address,
                worker = *worker,
                refunded
            );
        }
        for (worker, _) in missing {
            self.leave_agreement(address, worker);
        }
    }

    /// Ends all rentals of an agreement, and turns its reports into reputation.
    fn settle(&mut self, address: Address) {
        let mut agreement = self.market.agreements[&address].clone();
        let mut paid = 0;
        let mut refunded = 0;
        for id in agreement.rentals() {
            self.settle_rental(id);
            paid += self.rentals.all[&id].paid;
            refunded += self.rentals.all[&id].escrow;
            self.close_rental(id);
        }

        let height = self.height();
        let mut verdicts = Vec::new();
        for worker in &mut agreement.workers {
            let blocks = self.rentals.all[&worker.rental].held_us / BLOCK_US;
            if !worker.has_left || worker.has_failed_check {
                worker.has_passed = worker.verdict(blocks, height);
            }
            worker.has_left = true;

            let reputation = self.market.reputation.entry(worker.account).or_default();
            reputation.blocks_served += blocks;
            let Some(has_passed) = worker.has_passed else {
                continue;
            };
            reputation.passed += u64::from(has_passed);
            reputation.failed += u64::from(!has_passed);
            verdicts.push(format!(
                "{} {}",
                worker.account,
                if has_passed { "pass" } else { "fail" }
            ));
        }

        for tester in &agreement.testers {
            let reputation = self.market.reputation.entry(tester.account).or_default();
            reputation.reports += tester.reports;
            reputation.agreed_with_majority += tester.agreed;
        }

        self.market.agreements.insert(
            address,
            Agreement {
                state: AgreementState::Settled,
                check: None,
                ..agreement
            },
        );
        self.market.open.retain(|_, open| *open != address);

        let paid = self.market.money(paid);
        let refunded = self.market.money(refunded);
        emit!(
            self,
            "market.settled",
            agreement = address,
            verdicts = &*verdicts.join(", "),
            paid,
            refunded
        );
    }
}
