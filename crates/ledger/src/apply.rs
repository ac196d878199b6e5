//! The state machine: checks signed commands, applies them, and starts blocks.

use crate::command::SignedCommand;
use crate::contract::tasks::without_private_arguments;
use crate::ledger::{Applied, Ledger};
use crate::packed::pack;
use crate::record::{LedgerInput, RedactedRun};
use crate::reply::{ensure, reject, require};
use crate::table::accounts::AnsweredCommand;
use crate::table::reservations::Purpose;
use crate::{Digest, Kind, Name, OwnedWorker, PublicKey, Rejection, Reply, Result};

/// Number of replies kept for each account.
const REPLIES_MAX: usize = 16;

/// The leader's decision on whether a command enters the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Admission {
    Propose,
    /// The command was already applied. This is its original reply.
    Answered(Reply),
    /// The command does not enter the log and does not use up its nonce.
    Refused(Reply),
}

impl Ledger {
    /// Checks whether a command may enter the log. Changes nothing.
    pub fn admit(&self, bytes: &[u8]) -> Admission {
        let checked = SignedCommand::decode(bytes).and_then(|command| {
            let (_, answered) = self.check_command(&command)?;
            // A task's run is logged together with its job. An invalid run has no job, so its
            // command must be refused here.
            if answered.is_none() && command.kind == Kind::RunTask as u16 {
                self.check_run(command.account, &command.digest(), command.body)?;
            }
            Ok(answered)
        });
        match checked {
            Ok(None) => Admission::Propose,
            Ok(Some(reply)) => Admission::Answered(reply),
            Err(rejection) => Admission::Refused(self.reply(Err(rejection))),
        }
    }

    /// Checks the cluster, sender, signature and nonce. Returns the signing key, and the earlier
    /// reply if the same command was already answered.
    fn check_command(&self, command: &SignedCommand<'_>) -> Result<(PublicKey, Option<Reply>)> {
        let SignedCommand {
            account: sender,
            nonce,
            ..
        } = *command;
        ensure!(
            command.cluster == self.cluster,
            "cluster_mismatch",
            "the command was signed for another cluster"
        );

        let Some(account) = self.accounts.by_name.get(&sender) else {
            let key = require!(
                command.registered_key(),
                "sender_unknown",
                "unknown account '{sender}'"
            );
            ensure!(
                command.is_signed_by(&key),
                "signature_invalid",
                "the registration is not signed with the key being registered"
            );
            ensure!(nonce > 0, "nonce_replayed", "nonces start at 1");
            // Without an account there is no nonce to use up, so a registration that would fail
            // stays out of the log.
            return self
                .check_registration(sender, command.body)
                .map(|_| (key, None));
        };

        let signer = require!(
            command.signer_in(account),
            "signature_invalid",
            "not signed by a valid key of '{sender}'"
        );

        let digest = command.digest();
        let is_same =
            |answered: &&AnsweredCommand| (answered.nonce, answered.digest) == (nonce, digest);
        if let Some(answered) = account.replies.iter().find(is_same) {
            return Ok((
                signer.pubkey,
                Some(Reply {
                    is_replayed: true,
                    ..answered.reply.clone()
                }),
            ));
        }

        let last = signer.last_nonce;
        ensure!(
            nonce > last,
            "nonce_replayed",
            "nonce {nonce} of '{sender}' must be above {last}, the last one used"
        );
        Ok((signer.pubkey, None))
    }

    /// Applies a command from the log. A command that `admit` would now refuse changes nothing.
    pub fn apply(&mut self, bytes: &[u8], epoch_us: u64) -> Applied {
        self.apply_on(bytes, None, epoch_us)
    }

    /// Applies a command that may offer a node. `machine` is the sender's worker that
    /// `offered_node` names.
    pub fn apply_on(
        &mut self,
        bytes: &[u8],
        machine: Option<&OwnedWorker>,
        epoch_us: u64,
    ) -> Applied {
        self.advance_time(epoch_us);
        let checked = SignedCommand::decode(bytes)
            .and_then(|command| Ok((command, self.check_command(&command)?)));
        let (command, key) = match checked {
            Ok((command, (key, None))) => (command, key),
            Ok((_, (_, Some(reply)))) => {
                return Applied {
                    reply,
                    events: Vec::new(),
                    record: Vec::new(),
                };
            }
            Err(rejection) => return self.unchanged(Err(rejection)),
        };

        let SignedCommand {
            account,
            nonce,
            body,
            ..
        } = command;
        let digest = command.digest();
        let outcome = self.perform(&command, key, machine);

        let input = match machine {
            _ if command.kind == Kind::RunTask as u16 => {
                let body = outcome
                    .as_ref()
                    .map(|_| without_private_arguments(body))
                    .map_err(|why| why.code.to_string());
                LedgerInput::TaskRun(RedactedRun {
                    account,
                    key,
                    nonce,
                    digest,
                    body,
                })
            }
            Some(machine) => LedgerInput::Offer(bytes.into(), machine.clone()),
            None => LedgerInput::Command(bytes.into()),
        };

        let reply = self.answer(account, key, nonce, digest, outcome);
        self.applied(input, reply)
    }

    /// Repeats the effects of a task's run from the journal.
    pub(crate) fn replay_run(&mut self, run: RedactedRun, epoch_us: u64) -> Applied {
        self.advance_time(epoch_us);
        let RedactedRun {
            account,
            key,
            nonce,
            digest,
            ref body,
        } = run;
        let outcome = match body {
            Ok(body) => self.run_task(account, &digest, body).map(|ids| pack(&ids)),
            Err(code) => Err(Rejection {
                code: code.clone().into(),
                message: String::new(),
            }),
        };

        let reply = self.answer(account, key, nonce, digest, outcome);
        self.applied(LedgerInput::TaskRun(run), reply)
    }

    /// Uses up the nonce of a command, and keeps its reply.
    fn answer(
        &mut self,
        sender: Name,
        key: PublicKey,
        nonce: u64,
        digest: Digest,
        outcome: Result<Vec<u8>>,
    ) -> Reply {
        self.logged.push(digest);
        let reply = self.reply(outcome);
        if let Some(account) = self.accounts.by_name.get_mut(&sender) {
            account
                .keys
                .iter_mut()
                .filter(|known| known.pubkey == key)
                .for_each(|known| known.last_nonce = nonce);
            account.replies.push_back(AnsweredCommand {
                nonce,
                digest,
                reply: reply.clone(),
            });
            if account.replies.len() > REPLIES_MAX {
                account.replies.pop_front();
            }
        }
        reply
    }

    /// Starts the next block, and performs all state transitions that are due.
    pub fn tick(&mut self, epoch_us: u64) -> Applied {
        self.advance_time(epoch_us);
        let before_us = self.block_us;
        self.next_block();

        self.count_uptime(self.block_us - before_us);
        self.tick_reservations();
        self.tick_market();
        self.tick_retention(before_us);

        if self.height().is_multiple_of(self.meter_flush_ticks) {
            self.flush_metered(|_| true);
            self.pay_debts();
            for rental in self.rentals.open.clone() {
                self.settle_rental(rental);
            }
        }
        self.finish(LedgerInput::Tick)
    }

    /// Performs an action and returns its packed result. Every action checks everything before it
    /// changes anything.
    fn perform(
        &mut self,
        command: &SignedCommand<'_>,
        key: PublicKey,
        machine: Option<&OwnedWorker>,
    ) -> Result<Vec<u8>> {
        let SignedCommand {
            account: sender,
            body,
            kind,
            ..
        } = *command;

        match require!(
            Kind::from_number(kind),
            "kind_unknown",
            "no command has kind {kind:#06x}"
        ) {
            Kind::RegisterAccount => return Ok(pack(&self.register_account(sender, body)?)),
            Kind::SetRoles => self.set_roles(sender, body)?,
            Kind::GrantCode => self.grant_code(sender, body)?,
            Kind::RevokeCode => self.revoke_code(sender, body)?,
            Kind::CreateToken => self.create_token(sender, body)?,
            Kind::IssueToken => self.issue_token(sender, body)?,
            Kind::Transfer => self.transfer(sender, body)?,
            Kind::RetireToken => self.retire_token(sender, body)?,
            Kind::AddProtocol => self.add_protocol(sender, body)?,
            Kind::FundProtocol => self.fund_protocol(sender, body)?,
            Kind::DeleteProtocol => self.delete_protocol(sender, body)?,
            Kind::PayProtocol => reject!(
                "contract_only",
                "registry.payout is called by jobs.payout only"
            ),
            Kind::ConnectRegistry => self.connect_registry(sender, body)?,
            Kind::RegisterWorker => self.register_worker(sender, body)?,
            Kind::RegisterDispatcher => self.register_dispatcher(sender, body)?,
            Kind::DeleteWorker => self.delete_worker(sender, body)?,
            Kind::DeleteDispatcher => self.delete_dispatcher(sender, body)?,
            Kind::NewJob => self.new_job(sender, body)?,
            Kind::RemoveJob => self.remove_job(sender, body)?,
            Kind::UpdateDispatcher => self.update_dispatcher(sender, body)?,
            Kind::Payout => return Ok(pack(&self.payout(sender, body)?)),
            Kind::PushCold => self.push_cold(sender, body)?,
            Kind::LoadCold => self.load_cold(sender, body)?,
            Kind::RegisterMarketWorker | Kind::OfferNode => {
                return Ok(pack(&self.make_offer(command, key, machine)?));
            }
            Kind::ChangePrice => self.change_price(sender, body)?,
            Kind::UnregisterMarketWorker => self.unregister_market_worker(sender, body)?,
            Kind::BuyContract => {
                return Ok(pack(&self.buy_contract(
                    sender,
                    key,
                    command.nonce,
                    body,
                )?));
            }
            Kind::Acknowledge => self.acknowledge(sender, body)?,
            Kind::SetPorts => self.set_ports(sender, body)?,
            Kind::AttachJob => self.attach_job(sender, body)?,
            Kind::ExtendAgreement => return Ok(pack(&self.extend_agreement(sender, body)?)),
            Kind::EndAgreement => self.end_agreement_early(sender, body)?,
            Kind::SetCheck => self.set_check(sender, body)?,
            Kind::ExtendReservation => return Ok(pack(&self.extend_reservation(sender, body)?)),
            Kind::RegisterReservation => {
                return Ok(pack(&self.register_reservation(sender, body)?));
            }
            Kind::SignCustomer => self.sign_customer(body)?,
            Kind::SignProvision => self.sign_reservation(body, Purpose::Provision)?,
            Kind::SignFarmer => self.sign_reservation(body, Purpose::Farmer)?,
            Kind::SignDelete => self.sign_reservation(body, Purpose::Delete)?,
            Kind::SetResult => self.set_result(sender, body)?,
            Kind::DeleteWorkload => self.delete_workload(sender, body)?,
            Kind::StartPackage => self.start_package(sender, body)?,
            Kind::CreateTask => return Ok(pack(&self.create_task(sender, body)?)),
            Kind::SetTaskStatus => self.set_task_status(sender, body)?,
            Kind::RemoveTask => self.remove_task(sender, body)?,
            Kind::RefreshTask => self.refresh_task(sender, body)?,
            Kind::RunTask => return Ok(pack(&self.run_task(sender, &command.digest(), body)?)),
        }
        Ok(Vec::new())
    }
}
