//! Agreements from their purchase to the settlement: acknowledgement, testing, payment (ledger spec §4.4 to §4.6).
//!
//! An agreement is a purchase of worker time. The masters run the client's job on the purchased workers, and a random
//! sample of its chunks on testers, which are other workers drawn at random. The masters compare the outputs and report
//! here which accounts agreed with the majority. An account whose outputs differ is not paid, and forfeits its deposit
//! up to the amount that the worker could have earned. That money is destroyed, so a false accusation earns nothing.

use crate::arguments::unpack;
use crate::crypto::sha256;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::reply::{ensure, require};
use crate::table::agreement::{Address, Agreement, AgreementState, AgreementWorker, ComparedChunks, Tester};
use crate::table::earnings::Work;
use crate::table::market::MarketWorker;
use crate::{Digest, Kind, Name, Result, SignedCommand};

impl Ledger {
    pub fn agreement(&self, address: Address) -> Option<&Agreement> {
        self.market.agreements.get(&address)
    }

    /// The active agreements that have a job.
    pub fn served_agreements(&self) -> impl Iterator<Item = (Address, [u8; 16], &Agreement)> {
        let open = self.market.open.values().map(|address| (*address, &self.market.agreements[address]));
        let active = open.filter(|(_, agreement)| agreement.state == AgreementState::Active);
        active.filter_map(|(address, agreement)| Some((address, agreement.job?, agreement)))
    }

    /// The job that a command attaches to an agreement.
    pub fn attached_job(command: &[u8]) -> Option<[u8; 16]> {
        let command = SignedCommand::decode(command).ok()?;
        let attached = unpack(command.body, |from| (from.array::<20>(), from.uuid())).ok();
        attached.filter(|_| command.kind == Kind::AttachJob as u16).map(|(_, job)| job)
    }

    /// Records, for each account, how many outputs agreed with the majority.
    pub fn compare(&mut self, address: Address, chunks: &[ComparedChunks], epoch_us: u64) -> Applied {
        let Some(agreement) = self.market.agreements.get_mut(&address).filter(|agreement| agreement.is_open()) else {
            return self.unchanged(Ok(()));
        };
        chunks.iter().for_each(|chunks| agreement.add_compared(chunks));
        self.advance_time(epoch_us);
        for ComparedChunks { account, differed, .. } in chunks.iter().filter(|chunks| chunks.differed > 0) {
            emit!(self, "market.outputs_differ", agreement = address, account = *account, chunks = *differed);
        }
        self.finish(LedgerInput::Compared(address, chunks.to_vec()))
    }

    /// Settles an agreement whose job has ended.
    pub fn end_agreement(&mut self, address: Address, epoch_us: u64) -> Applied {
        let open = self.market.open.iter().find(|(_, open)| **open == address);
        let Some(number) = open.map(|(number, _)| *number) else { return self.unchanged(Ok(())) };
        self.advance_time(epoch_us);
        self.settle(number, address);
        self.finish(LedgerInput::AgreementEnded(address))
    }

    fn expect_agreement(&mut self, address: Address) -> Result<&mut Agreement> {
        Ok(require!(self.market.agreements.get_mut(&address), "agreement_unknown", "there is no such agreement"))
    }

    /// Returns the sender's worker entry, if the sender can still serve the agreement.
    fn expect_serving(&mut self, address: Address, sender: Name) -> Result<&mut AgreementWorker> {
        let agreement = self.expect_agreement(address)?;
        let is_open = agreement.is_open();
        let worker = agreement.worker(sender);
        let worker = require!(worker, "not_authorized", "'{sender}' is not a worker of this agreement");
        ensure!(is_open && !worker.is_no_show, "state_invalid", "the agreement has ended for '{sender}'");
        Ok(worker)
    }

    pub(crate) fn acknowledge(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (address, endpoint, dtport, port) =
            unpack(body, |from| (from.array(), from.text(1..=128), from.u16(), from.u16()))?;
        let height = self.height();
        let worker = self.expect_serving(address, sender)?;
        worker.acked_at.get_or_insert(height);
        (worker.endpoint, worker.dtport, worker.port) = (endpoint, dtport, port);
        emit!(self, "market.acknowledged", agreement = address, worker = sender);
        self.activate(address);
        Ok(())
    }

    /// Activates an agreement once every worker has acknowledged or missed its deadline.
    fn activate(&mut self, address: Address) {
        let agreement = self.market.agreement(address);
        let is_settled = |worker: &AgreementWorker| worker.acked_at.is_some() || worker.is_no_show;
        if agreement.state == AgreementState::Created && agreement.workers.iter().all(is_settled) {
            agreement.state = AgreementState::Active;
            emit!(self, "market.active", agreement = address);
        }
    }

    pub(crate) fn set_ports(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (address, dtport, port) = unpack(body, |from| (from.array(), from.u16(), from.u16()))?;
        let worker = self.expect_serving(address, sender)?;
        ensure!(worker.acked_at.is_some(), "state_invalid", "'{sender}' has not acknowledged yet");
        (worker.dtport, worker.port) = (dtport, port);
        emit!(self, "market.ports_set", agreement = address, worker = sender);
        Ok(())
    }

    /// Counts one block of uptime for a worker of an agreement. The first block also acknowledges the agreement.
    pub(super) fn count_service(&mut self, account: Name) {
        let Some(address) = self.market.workers.get(&account).and_then(|worker| worker.agreement) else { return };
        let height = self.height();
        let worker = self.market.agreement(address).worker(account).expect("the worker is assigned to it");
        worker.blocks_up += 1;
        if worker.acked_at.is_none() {
            worker.acked_at = Some(height);
            emit!(self, "market.acknowledged", agreement = address, worker = account);
            self.activate(address);
        }
    }

    /// Attaches a job to an agreement. The masters have already checked that the job exists and is waiting.
    pub(crate) fn attach_job(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (address, job) = unpack(body, |from| (from.array(), from.uuid()))?;
        let agreement = self.expect_agreement(address)?;
        ensure!(agreement.client == sender, "not_authorized", "'{sender}' is not the client of this agreement");
        ensure!(agreement.is_open(), "state_invalid", "the agreement has ended");
        ensure!(agreement.job.is_none(), "job_attached", "the agreement already has a job");
        agreement.job = Some(job);
        emit!(self, "market.job_attached", agreement = address);
        Ok(())
    }

    /// Handles missed acknowledgements, then draws new testers, then settles expired agreements. Each step processes
    /// the agreements in the order of purchase.
    pub(crate) fn tick_market(&mut self) {
        let (height, ack_blocks) = (self.height(), self.market.rules.ack_blocks);
        let open: Vec<(u64, Address)> = self.market.open.iter().map(|(number, address)| (*number, *address)).collect();
        for (number, address) in &open {
            let Agreement { start, end, state, .. } = *self.market.agreement(*address);
            if state == AgreementState::Created && height >= end.min(start.saturating_add(ack_blocks)) {
                self.drop_no_shows(*number, *address);
            }
        }
        let every = self.market.rules.rotate_testers_every;
        for (_, address) in open.iter().filter(|_| every > 0) {
            let agreement = &self.market.agreements[address];
            let is_running = agreement.is_open() && height < agreement.end;
            if is_running && (height - agreement.start).is_multiple_of(every) {
                let mut testers = self.draw_testers(*address, agreement);
                // Earlier testers stay in the list: they may still be running chunks, and their deposits are at stake.
                testers.retain(|drawn| agreement.testers.iter().all(|known| known.account != drawn.account));
                self.market.agreement(*address).testers.extend(testers);
            }
        }
        for (number, address) in open {
            let agreement = self.market.agreement(address);
            if agreement.is_open() && height >= agreement.end {
                self.settle(number, address);
            }
        }
    }

    /// Releases the workers that have not acknowledged in time, and refunds their share.
    fn drop_no_shows(&mut self, number: u64, address: Address) {
        let agreement = self.market.agreement(address);
        let (client, length) = (agreement.client, agreement.length());
        let mut missing = Vec::new();
        for worker in agreement.workers.iter_mut().filter(|worker| worker.acked_at.is_none()) {
            worker.is_no_show = true;
            agreement.price -= worker.price;
            missing.push((worker.account, worker.price * length));
        }
        let are_all_missing = missing.len() == agreement.workers.len();
        let refunded = missing.iter().map(|(_, share)| share).sum();
        for (worker, share) in missing {
            self.market.reputation.entry(worker).or_default().no_show += 1;
            self.release_worker(address, worker, client, share);
            emit!(self, "market.no_show", agreement = address, worker, refunded = self.market.money(share));
        }
        if are_all_missing {
            self.close(number, address, 0, refunded);
        } else {
            self.activate(address);
        }
    }

    /// Ends a worker's service, and pays its share of the escrow to `payee`.
    fn release_worker(&mut self, address: Address, worker: Name, payee: Name, share: u64) {
        if let Some(worker) = self.market.workers.get_mut(&worker) {
            worker.agreement = None;
        }
        let agreement = self.market.agreement(address);
        agreement.escrow = agreement.escrow.checked_sub(share).expect("escrow holds the share of each worker");
        self.tokens.unlock(self.market.rules.token.0, payee, self.market.money(share));
    }

    /// Pays the workers for accepted outputs, refunds the rest to the client, and updates reputations.
    fn settle(&mut self, number: u64, address: Address) {
        let agreement = self.market.agreements[&address].clone();
        let length = agreement.length();
        let (mut paid, mut refunded) = (0, 0);
        for (position, worker) in agreement.workers.iter().enumerate().filter(|(_, worker)| !worker.is_no_show) {
            let blocks = agreement.paid_blocks(worker);
            let reputation = self.market.reputation.entry(worker.account).or_default();
            reputation.passed += u64::from(blocks > 0);
            reputation.failed += u64::from(blocks == 0);
            reputation.blocks_served += blocks;
            let (pay, rest) = (worker.price * blocks, worker.price * (length - blocks));
            (paid, refunded) = (paid + pay, refunded + rest);
            self.release_worker(address, worker.account, worker.account, pay);
            self.release_worker(address, worker.account, agreement.client, rest);
            self.market.agreement(address).workers[position].has_passed = Some(blocks > 0);
            if pay > 0 {
                let work = Work::Agreement { agreement: address, blocks, price: worker.price, lost: 0 };
                self.earn(worker.account, agreement.client, work, self.market.rules.token.1);
            }
            self.punish(address, agreement.client, &worker.chunks, worker.price * length);
        }
        for tester in &agreement.testers {
            let ComparedChunks { agreed, differed, .. } = tester.chunks;
            let reputation = self.market.reputation.entry(tester.account).or_default();
            reputation.reports += agreed + differed;
            reputation.agreed_with_majority += agreed;
            self.punish(address, agreement.client, &tester.chunks, agreement.share_max());
        }
        self.close(number, address, paid, refunded);
    }

    /// Destroys up to `gain` of an account's deposit if its outputs differed from the majority.
    fn punish(&mut self, address: Address, client: Name, chunks: &ComparedChunks, gain: u64) {
        let account = chunks.account;
        let Some(worker) = self.market.workers.get_mut(&account).filter(|_| chunks.differed > 0) else { return };
        let lost = worker.deposit.min(gain);
        worker.deposit -= lost;
        let work = Work::Agreement { agreement: address, blocks: 0, price: worker.price, lost };
        self.earn(account, client, work, self.market.rules.token.1);
        let lost = self.market.money(lost);
        self.tokens.destroy_locked(self.market.rules.token.0, lost);
        emit!(self, "market.deposit_lost", agreement = address, account, quantity = lost);
    }

    fn close(&mut self, number: u64, address: Address, paid: u64, refunded: u64) {
        let agreement = self.market.agreement(address);
        assert_eq!(agreement.escrow, 0, "all escrow was paid or refunded");
        agreement.state = AgreementState::Settled;
        let verdict = |worker: &AgreementWorker| {
            let word = if worker.has_passed? { "pass" } else { "fail" };
            Some(format!("{} {word}", worker.account))
        };
        let verdicts = agreement.workers.iter().filter_map(verdict).collect::<Vec<_>>().join(", ");
        self.market.open.remove(&number);
        emit!(
            self,
            "market.settled",
            agreement = address,
            verdicts = &*verdicts,
            paid = self.market.money(paid),
            refunded = self.market.money(refunded)
        );
    }

    /// Draws testers for an agreement, excluding its client and workers. Testers must be up and idle, and have as much
    /// at stake as the workers. Volunteers are preferred to other workers.
    pub(super) fn draw_testers(&self, address: Address, agreement: &Agreement) -> Vec<Tester> {
        let can_test = |name: &Name, worker: &MarketWorker| {
            *name != agreement.client
                && agreement.workers.iter().all(|assigned| assigned.account != *name)
                && worker.agreement.is_none()
                && worker.deposit >= agreement.share_max()
                && self.is_market_worker_up(worker)
        };
        let others = self.market.workers.iter().filter(|(name, worker)| can_test(name, worker));
        let mut others: Vec<_> = others.map(|(name, worker)| (worker.index, worker.is_tester, *name)).collect();
        others.sort();
        if others.iter().any(|(_, is_tester, _)| *is_tester) {
            others.retain(|(_, is_tester, _)| *is_tester);
        }
        let candidates = others.into_iter().map(|(.., name)| name).collect();
        let drawn = draw(self.chance(), address, candidates, self.market.rules.tester_count);
        let (since, chunks) = (self.height(), |account| ComparedChunks { account, ..ComparedChunks::default() });
        drawn.into_iter().map(|account| Tester { account, since, chunks: chunks(account) }).collect()
    }
}

/// Draws up to `count` candidates. The result depends only on the arguments.
fn draw(chance: Digest, address: Address, mut candidates: Vec<Name>, count: usize) -> Vec<Name> {
    let key = sha256(&[b"ZGT1", &chance, &address]);
    let count = count.min(candidates.len()) as u32;
    let draw_one = |number: u32| {
        let digest = sha256(&[&key, &number.to_le_bytes()]);
        let random = u64::from_le_bytes(*digest.first_chunk().expect("a hash has 32 bytes"));
        candidates.remove((random % candidates.len() as u64) as usize)
    };
    (0..count).map(draw_one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h8_testers_are_drawn_by_the_block() {
        let bytes = |text| crate::text::from_hex(text).unwrap();
        let names = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<Name>>();
        let candidates = names(&["carol", "dave", "erin", "frank", "gina", "hank"]);
        let block = bytes("1b1cc336b0d67b05d047aae9c06e4535d533ad4b341c8b459744c4dfa8521ff6");
        let address = crate::text::from_hex("e703775d0ecd2094821d47f4859c7a92ec7b4009").unwrap();
        assert_eq!(draw(block, address, candidates.clone(), 3), names(&["erin", "gina", "carol"]));
        assert_eq!(draw(block, address, candidates, 9).len(), 6);
    }
}
