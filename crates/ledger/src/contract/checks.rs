//! Testers and checks: how the market learns that a worker is able to compute.
//!
//! The testers of an agreement are other nodes, drawn at random. They and the bought workers run
//! the same short job, which the operators define. They never see the client's job, so a tester can
//! neither read nor decide its results. The first check ends before that job starts, so that the
//! client cannot make a worker fail it.

use std::collections::BTreeSet;

use super::market::{cost_of_blocks, total};
use super::rentals::NewRental;
use crate::arguments::unpack;
use crate::crypto::sha256;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::reply::ensure;
use crate::table::agreement::{Agreement, AgreementCheck, CheckResult, Tester, majority};
use crate::table::id::Address;
use crate::table::rental::RentalUse;
use crate::{Digest, Name, NodeUuid, Offer, Result};

/// Maximum duration of a check, in blocks.
const CHECK_BLOCKS: u64 = 30;
/// Maximum ratio of the price of one CPU of a tester to the price of a whole bought worker. More
/// expensive testers are not drawn, because one offer could otherwise make every purchase too
/// expensive.
const PRICE_FACTOR_MAX: i128 = 10;
/// The script of the built-in check.
const BUILT_IN_CHECK: &str = r#"x=$CHECK_SEED; for i in $(seq 20); do x=$({ echo "$x"; seq 20000; } | sha256sum) || exit; done; echo "$x""#;

impl Ledger {
    /// Returns the command line of check jobs. The command reads its input from `$CHECK_SEED`.
    pub fn check_command_line(&self) -> Vec<String> {
        if self.market.check.is_empty() {
            ["sh", "-c", BUILT_IN_CHECK].map(String::from).into()
        } else {
            self.market.check.clone()
        }
    }

    pub(crate) fn set_check(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let command = unpack(body, |from| {
            from.list(4, |from| from.long_text(4096).to_owned())
        })?;
        self.expect_operator(sender)?;
        ensure!(
            command.len() <= 64,
            "field_too_long",
            "a check has at most 64 arguments"
        );
        ensure!(
            command.first().is_none_or(|program| !program.is_empty()),
            "field_invalid",
            "the program has no name"
        );
        emit!(self, "market.check_set", arguments = command.len() as u64);
        self.market.check = command;
        Ok(())
    }

    /// Returns the offers that may act as testers of `workers` for `client`, in the order of their
    /// registration.
    pub(crate) fn tester_candidates(&self, client: Name, workers: &[Offer]) -> Vec<&Offer> {
        let dearest = workers
            .iter()
            .map(|worker| worker.whole_price().hourly().amount)
            .max()
            .unwrap_or(0);
        let parties = workers
            .iter()
            .map(|worker| worker.seller)
            .chain([client])
            .collect();
        self.testers_without(&parties, i128::from(dearest) * PRICE_FACTOR_MAX)
    }

    fn testers_without(&self, parties: &BTreeSet<Name>, price_max: i128) -> Vec<&Offer> {
        let can_test = |offer: &&Offer| {
            offer.is_tester
                && !parties.contains(&offer.seller)
                && i128::from(offer.cpu_price().hourly().amount) <= price_max
                && self.rentals.is_free(offer.machine.uuid)
                && self.is_up(offer)
        };
        let mut candidates: Vec<&Offer> = self.market.offers.values().filter(can_test).collect();
        candidates.sort_by_key(|offer| offer.index);
        // Two nodes of one owner would be a majority against an honest worker.
        let mut sellers = BTreeSet::new();
        candidates.retain(|offer| sellers.insert(offer.seller));
        candidates
    }

    pub(super) fn draw_testers(&self, address: Address, candidates: Vec<&Offer>) -> Vec<Offer> {
        draw(
            self.chance(),
            address,
            candidates,
            self.market.rules.tester_count,
        )
        .into_iter()
        .cloned()
        .collect()
    }

    /// The number of blocks for which a tester is rented in an agreement that lasts `length` more
    /// blocks.
    fn testing_blocks(&self, length: u64) -> u64 {
        match self.market.rules.rotate_testers_every {
            0 => CHECK_BLOCKS,
            every => length
                .div_ceil(every)
                .saturating_mul(CHECK_BLOCKS)
                .min(length),
        }
    }

    /// Returns the maximum cost of `testers`, or `None` if it exceeds the largest possible amount.
    pub(crate) fn testing_cost(&self, testers: &[Offer], length: u64) -> Option<u64> {
        total(
            testers
                .iter()
                .map(|tester| cost_of_blocks(tester.cpu_price(), self.testing_blocks(length))),
        )
    }

    /// Rents a tester. The caller has checked the client's balance.
    pub(super) fn add_tester(&mut self, address: Address, offer: &Offer) {
        let Agreement { end, .. } = *self.market.agreement(address);
        let escrow = self
            .testing_cost(std::slice::from_ref(offer), end - self.height())
            .expect("the caller has checked it");
        self.rent_tester(address, offer, escrow);
    }

    fn rent_tester(&mut self, address: Address, offer: &Offer, escrow: u64) {
        let buyer = self.market.agreement(address).client;
        let rental = self.open_rental(
            offer,
            NewRental {
                buyer,
                usage: RentalUse::Testing(address),
                price: offer.cpu_price(),
                escrow,
            },
        );
        self.rentals.existing(rental).held_since = None;
        let account = offer.seller;
        let node = offer.machine.uuid;
        let since = self.height();
        self.market.agreement(address).testers.push(Tester {
            account,
            node,
            rental,
            since,
            reports: 0,
            agreed: 0,
        });
    }

    /// The testers of an agreement whose rentals have not ended.
    pub fn current_testers<'a>(
        &'a self,
        agreement: &'a Agreement,
    ) -> impl Iterator<Item = &'a Tester> {
        agreement
            .testers
            .iter()
            .filter(|tester| self.rentals.open.contains(&tester.rental))
    }

    /// Replaces each tester with one that costs no more, if there is one. The new tester takes over
    /// the old tester's escrow, so the client never pays more than was agreed at the purchase.
    pub(super) fn rotate_testers(&mut self, address: Address) {
        let current: Vec<Tester> = self
            .current_testers(&self.market.agreements[&address])
            .copied()
            .collect();
        for tester in current {
            self.settle_rental(tester.rental);
            let agreement = &self.market.agreements[&address];
            let rental = &self.rentals.all[&tester.rental];
            let escrow = rental.escrow;
            let testers = self.current_testers(agreement).map(|tester| tester.account);
            let parties = agreement
                .workers
                .iter()
                .map(|worker| worker.account)
                .chain(testers)
                .chain([agreement.client]);
            let candidates =
                self.testers_without(&parties.collect(), rental.price.hourly().amount.into());
            if let Some(next) = draw(self.chance(), address, candidates, 1).pop().cloned() {
                self.close_rental(tester.rental);
                self.rent_tester(address, &next, escrow);
            }
        }
    }

    /// Starts a check with the testers whose escrow still pays for one.
    pub(super) fn start_check(&mut self, address: Address) {
        let current: Vec<Tester> = self
            .current_testers(&self.market.agreements[&address])
            .copied()
            .collect();
        let mut has_tester = false;
        for tester in current {
            self.settle_rental(tester.rental);
            let rental = self.rentals.existing(tester.rental);
            if cost_of_blocks(rental.price, 1).is_some_and(|cost| cost <= rental.escrow) {
                rental.held_since = Some(self.epoch_us);
                has_tester = true;
            } else {
                self.close_rental(tester.rental);
            }
        }
        let check = AgreementCheck {
            seed: sha256(&[b"ZGK1", &self.chance(), &address]),
            start: self.height(),
        };
        self.market.agreement(address).check = has_tester.then_some(check);
    }

    /// The running checks, each with its agreement and the nodes that run it.
    pub fn running_checks(&self) -> impl Iterator<Item = (Address, AgreementCheck, Vec<NodeUuid>)> {
        self.market.open.values().filter_map(|address| {
            let agreement = &self.market.agreements[address];
            let testers = self.current_testers(agreement).map(|tester| tester.node);
            Some((
                *address,
                agreement.check?,
                agreement
                    .serving()
                    .map(|worker| worker.node)
                    .chain(testers)
                    .collect(),
            ))
        })
    }

    /// Ends a check once its outcome is final: all nodes have answered, a majority that includes
    /// all workers agrees, or the check has timed out. Otherwise changes nothing.
    pub fn end_check(
        &mut self,
        address: Address,
        results: &[(NodeUuid, CheckResult)],
        epoch_us: u64,
    ) -> Applied {
        let found = self
            .agreement(address)
            .and_then(|agreement| Some((agreement, agreement.check?)));
        let Some((agreement, check)) = found else {
            return self.unchanged(Ok(()));
        };

        let testers: Vec<Tester> = self.current_testers(agreement).copied().collect();
        let of_testers: Vec<CheckResult> = testers
            .iter()
            .map(|tester| result_of(results, tester.node))
            .collect();
        let of_workers: Vec<CheckResult> = agreement
            .serving()
            .map(|worker| result_of(results, worker.node))
            .collect();
        let all = [&of_workers[..], &of_testers].concat();
        let outputs: Vec<CheckResult> = all.iter().copied().filter(is_output).collect();

        // The correct output is the majority output among the nodes that produced one. That
        // majority must include a tester.
        let right = majority(&outputs, outputs.len())
            .copied()
            .filter(|right| of_testers.contains(right));
        let is_confirmed = majority(&outputs, all.len()).is_some()
            && of_workers.iter().all(|it| Some(*it) == right);
        if !is_confirmed
            && all.contains(&CheckResult::Missing)
            && self.height() < check.start + CHECK_BLOCKS
        {
            return self.unchanged(Ok(()));
        }

        let is_first = agreement.checks == 0;
        let workers = agreement.serving().map(|it| it.account).collect::<Vec<_>>();
        self.advance_time(epoch_us);
        for (tester, result) in testers.iter().zip(of_testers) {
            self.note_report(address, tester, result, right);
        }

        let agreement = self.market.agreement(address);
        agreement.check = None;
        agreement.checks += 1;
        if let Some(right) = right {
            for (account, result) in workers.into_iter().zip(of_workers) {
                self.judge_worker(address, account, result, right, is_first);
            }
        }

        let failed = self.market.agreements[&address]
            .serving()
            .filter(|worker| worker.has_failed_check);
        for account in failed.map(|worker| worker.account).collect::<Vec<_>>() {
            self.leave_agreement(address, account);
        }
        self.finish(LedgerInput::Checked(address, results.to_vec()))
    }

    /// Counts the result of a tester, and stops paying for its time.
    fn note_report(
        &mut self,
        address: Address,
        tester: &Tester,
        result: CheckResult,
        right: Option<CheckResult>,
    ) {
        self.rentals.existing(tester.rental).held_since = None;

        let mut known = self.market.agreement(address).testers.iter_mut();
        let known = known
            .find(|known| known.rental == tester.rental)
            .expect("it belongs to the agreement");
        known.reports += u64::from(result != CheckResult::Missing);
        known.agreed += u64::from(Some(result) == right);

        if self.market.rules.rotate_testers_every == 0 {
            self.close_rental(tester.rental);
        }
    }

    /// Records whether a worker has passed a check whose right output is known.
    fn judge_worker(
        &mut self,
        address: Address,
        account: Name,
        result: CheckResult,
        right: CheckResult,
        is_first: bool,
    ) {
        let worker = self
            .market
            .agreement(address)
            .worker(account)
            .expect("it belongs to the agreement");

        if result == right {
            worker.checks_passed += 1;
        // Later checks run alongside the client's job, which can prevent them from starting or
        // finishing.
        } else if is_first || is_output(&result) {
            worker.has_failed_check = true;
            emit!(
                self,
                "market.check_failed",
                agreement = address,
                worker = account
            );
        }
    }
}

fn result_of(results: &[(NodeUuid, CheckResult)], node: NodeUuid) -> CheckResult {
    results
        .iter()
        .find(|(known, _)| *known == node)
        .map_or(CheckResult::Missing, |(_, result)| *result)
}

fn is_output(result: &CheckResult) -> bool {
    matches!(result, CheckResult::Output(_))
}

/// Draws up to `count` candidates. The result depends only on the arguments.
fn draw<T>(chance: Digest, address: Address, mut candidates: Vec<T>, count: usize) -> Vec<T> {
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
    fn testers_are_drawn_by_the_block() {
        let bytes = |text| crate::text::from_hex(text).unwrap();
        let names = |texts: &[&str]| {
            texts
                .iter()
                .map(|text| text.parse().unwrap())
                .collect::<Vec<Name>>()
        };
        let candidates = names(&["carol", "dave", "erin", "frank", "gina", "hank"]);
        let block = bytes("1b1cc336b0d67b05d047aae9c06e4535d533ad4b341c8b459744c4dfa8521ff6");
        let address = crate::text::from_hex("e703775d0ecd2094821d47f4859c7a92ec7b4009").unwrap();
        assert_eq!(
            draw(block, address, candidates.clone(), 3),
            names(&["erin", "gina", "carol"])
        );
        assert_eq!(draw(block, address, candidates, 9).len(), 6);
    }
}
