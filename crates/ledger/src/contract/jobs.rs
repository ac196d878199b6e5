//! The jobs contract: time contributed to each researcher, and payouts (ledger-rules.md,
//! "Actions of the jobs contract").

use crate::arguments::unpack;
use crate::event::emit;
use crate::ledger::Ledger;
use crate::reply::{ensure, require};
use crate::table::earnings::Work;
use crate::table::jobs::{
    Contribution, ContributionKey, ContributorRole, Metered, ProtocolKey, TIME_MAX,
};
use crate::table::registry::{Creditor, Protocol};
use crate::table::shards::JobRow;
use crate::{Asset, Name, Result};

impl Ledger {
    /// The connected registry contract, or the placeholder name `x` if there is none.
    pub(crate) fn connected_registry(&self) -> Name {
        if self.jobs.is_connected {
            self.registry_contract
        } else {
            no_registry()
        }
    }

    pub fn contribution(
        &self,
        role: ContributorRole,
        contributor: Name,
        researcher: Name,
    ) -> Option<Contribution> {
        self.jobs
            .contributions
            .get(&ContributionKey::new(role, contributor, researcher))
            .copied()
    }

    /// All contributions in this role, each with its contributor and researcher.
    pub fn contributions(
        &self,
        role: ContributorRole,
    ) -> impl Iterator<Item = (Name, Name, Contribution)> {
        let first = ContributionKey::new(role, Name(0), Name(0));
        let last = ContributionKey::new(role, Name(u64::MAX), Name(u64::MAX));
        self.jobs
            .contributions
            .range(first..=last)
            .map(|(key, it)| (key.contributor, key.researcher, *it))
    }

    /// Fails unless `sender` may act for the jobs contract and a registry is connected
    /// (precondition J in ledger-rules.md).
    pub(crate) fn expect_jobs_authority(&self, sender: Name) -> Result<()> {
        self.expect_authority(sender, self.jobs_contract)?;
        self.expect_connected()
    }

    pub(crate) fn expect_connected(&self) -> Result<()> {
        let registry = self.registry_contract;
        ensure!(
            self.jobs.is_connected,
            "not_connected",
            "no registry is connected: run zg ledger contract connect {registry}"
        );
        Ok(())
    }

    /// Fails unless the researcher has a protocol (precondition K in ledger-rules.md).
    fn expect_researcher(&self, researcher: Name) -> Result<()> {
        self.registry.main_of(researcher).map(drop)
    }

    pub(crate) fn connect_registry(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let registry = unpack(body, |from| from.name())?;
        self.expect_authority(sender, self.jobs_contract)?;
        let is_known = [self.registry_contract, no_registry()].contains(&registry);
        ensure!(
            is_known,
            "registry_unknown",
            "'{registry}' is not a registry contract"
        );
        self.jobs.is_connected = registry == self.registry_contract;
        emit!(self, "jobs.connected", registry_contract = registry);
        Ok(())
    }

    /// Sets the dispatcher of one protocol, and replaces the previous one. Anybody can add a
    /// protocol for a researcher, so the choice must not affect the researcher's other protocols.
    pub(crate) fn register_dispatcher(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (dispatcher, researcher) = unpack(body, |from| (from.name(), from.name()))?;
        let key = self.protocol_of_sender(sender, researcher)?;
        self.accounts.expect(dispatcher)?;
        ensure!(
            self.registry.protocols[&key].dispatcher != Some(dispatcher),
            "already_registered",
            "'{dispatcher}' is already a dispatcher of '{researcher}'"
        );

        self.set_dispatcher(key, Some(dispatcher));
        let row = ContributionKey::new(ContributorRole::Dispatcher, dispatcher, researcher);
        self.jobs.contributions.entry(row).or_default();
        emit!(self, "jobs.dispatcher_registered", dispatcher, researcher);
        Ok(())
    }

    fn set_dispatcher(&mut self, key: ProtocolKey, dispatcher: Option<Name>) {
        let protocol = self.registry.protocols.get_mut(&key);
        protocol.expect("the caller has found it").dispatcher = dispatcher;
    }

    pub(super) fn add_contributor(
        &mut self,
        role: ContributorRole,
        contributor: Name,
        researcher: Name,
    ) -> Result<()> {
        let is_new = self.contribution(role, contributor, researcher).is_none();
        let word = role.word();
        ensure!(
            is_new,
            "already_registered",
            "'{contributor}' is already a {word} of '{researcher}'"
        );

        self.jobs.contributions.insert(
            ContributionKey::new(role, contributor, researcher),
            Contribution::default(),
        );
        let fields = [
            (word, contributor.into()),
            ("researcher", researcher.into()),
        ];
        self.emit(format!("jobs.{word}_registered"), fields);
        Ok(())
    }

    /// Removes the dispatcher of one protocol. Its row stays while another protocol uses it.
    pub(crate) fn delete_dispatcher(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (dispatcher, researcher) = unpack(body, |from| (from.name(), from.name()))?;
        let role = ContributorRole::Dispatcher;
        let Some(owners) = self.registry.owners.get(&researcher) else {
            self.expect_jobs_authority(sender)?;
            return self.remove_contributor(role, dispatcher, researcher);
        };

        let key = self.protocol_of_sender(sender, researcher)?;
        let is_own = self.registry.protocols[&key].dispatcher == Some(dispatcher);
        let is_shared = owners.iter().any(|&owner| {
            let other = ProtocolKey { owner, researcher };
            let is_named = self.registry.protocols[&other].dispatcher == Some(dispatcher);
            other != key && (is_named || self.owes_dispatcher(other, dispatcher))
        });

        if is_shared {
            ensure!(
                is_own,
                "not_registered",
                "'{dispatcher}' is a dispatcher of another owner's protocol for '{researcher}'"
            );
            ensure!(
                !self.owes_dispatcher(key, dispatcher),
                "unpaid_remaining",
                "'{dispatcher}' still has unpaid time: run zg ledger contract payout first"
            );
            emit!(self, "jobs.dispatcher_deleted", dispatcher, researcher);
        } else {
            self.remove_contributor(role, dispatcher, researcher)?;
        }

        if is_own {
            self.set_dispatcher(key, None);
        }
        Ok(())
    }

    /// True if a protocol owes a dispatcher money, or has metered time for it.
    fn owes_dispatcher(&self, key: ProtocolKey, contributor: Name) -> bool {
        let role = ContributorRole::Dispatcher;
        let debts = &self.registry.protocols[&key].debts;
        let debt = debts.get(&Creditor { role, contributor });
        let is_metered =
            |of: &Metered| (of.role, of.protocol, of.contributor) == (role, key, contributor);
        debt.is_some_and(|debt| debt.due.units() > 0) || self.jobs.metered.keys().any(is_metered)
    }

    pub(super) fn remove_contributor(
        &mut self,
        role: ContributorRole,
        contributor: Name,
        researcher: Name,
    ) -> Result<()> {
        self.jobs.find(role, contributor, researcher)?;
        let word = role.word();
        let metered = |of: &Metered| {
            (of.role, of.contributor, of.protocol.researcher) == (role, contributor, researcher)
        };
        let due = self.registry.due_to(role, contributor, researcher);
        let is_settled = due.is_none() && !self.jobs.metered.keys().any(metered);
        let due = due.map_or_else(|| "time".into(), |due| due.to_string());
        ensure!(
            is_settled,
            "unpaid_remaining",
            "'{contributor}' is still owed {due}: run zg ledger contract payout first"
        );

        self.jobs
            .contributions
            .remove(&ContributionKey::new(role, contributor, researcher));
        self.registry
            .clear_unpaid_time(Creditor { role, contributor }, researcher);
        self.emit(
            format!("jobs.{word}_deleted"),
            [
                (word, contributor.into()),
                ("researcher", researcher.into()),
            ],
        );
        Ok(())
    }

    pub(crate) fn new_job(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (researcher, worker, time) =
            unpack(body, |from| (from.name(), from.name(), from.u64()))?;
        self.expect_jobs_authority(sender)?;
        let protocol = self.registry.main_of(researcher)?;
        let role = ContributorRole::Worker;
        let contributor = worker;
        let job = 0;
        self.add_job(
            JobRow {
                worker,
                time,
                researcher,
            },
            Metered {
                role,
                protocol,
                contributor,
                job,
            },
            time,
        )
    }

    /// Adds a row, and credits its worker with `duration`. `row.time` is the row's key. It equals
    /// `duration`, unless metering found that key taken.
    pub(crate) fn add_job(&mut self, row: JobRow, of: Metered, duration: u64) -> Result<()> {
        let JobRow {
            worker,
            time,
            researcher,
        } = row;
        expect_time(duration)?;
        let before = self
            .jobs
            .find(ContributorRole::Worker, worker, researcher)?;
        ensure!(
            !self.jobs.shards.has(worker, time),
            "job_exists",
            "'{worker}' already has a job row with the key {time}"
        );
        let after = before.add(duration)?;

        self.jobs.shards.insert(row);
        self.jobs.contributions.insert(
            ContributionKey::new(ContributorRole::Worker, worker, researcher),
            after,
        );
        emit!(self, "jobs.job_added", worker, researcher, time);
        self.credit(of, duration);
        Ok(())
    }

    pub(crate) fn remove_job(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (researcher, worker, time) =
            unpack(body, |from| (from.name(), from.name(), from.u64()))?;
        self.expect_jobs_authority(sender)?;
        self.expect_researcher(researcher)?;
        self.jobs
            .find(ContributorRole::Worker, worker, researcher)?;
        self.jobs.shards.remove(JobRow {
            worker,
            time,
            researcher,
        })?;
        emit!(self, "jobs.job_removed", worker, researcher, time);
        Ok(())
    }

    pub(crate) fn update_dispatcher(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (researcher, dispatcher, time) =
            unpack(body, |from| (from.name(), from.name(), from.u64()))?;
        self.expect_jobs_authority(sender)?;
        let protocol = self.registry.main_of(researcher)?;
        let role = ContributorRole::Dispatcher;
        let contributor = dispatcher;
        let job = 0;
        self.add_dispatched(
            Metered {
                role,
                protocol,
                contributor,
                job,
            },
            time,
        )
    }

    /// Credits a dispatcher with time.
    pub(crate) fn add_dispatched(&mut self, of: Metered, time: u64) -> Result<()> {
        let dispatcher = of.contributor;
        let researcher = of.protocol.researcher;
        expect_time(time)?;
        let after = self
            .jobs
            .find(ContributorRole::Dispatcher, dispatcher, researcher)?
            .add(time)?;
        self.jobs.contributions.insert(
            ContributionKey::new(ContributorRole::Dispatcher, dispatcher, researcher),
            after,
        );
        emit!(self, "jobs.dispatcher_time", dispatcher, researcher, time);
        self.credit(of, time);
        Ok(())
    }

    /// Adds the pay for recorded time to the protocol's debts.
    fn credit(&mut self, of: Metered, time: u64) {
        let Metered {
            role,
            protocol,
            contributor,
            job,
        } = of;
        let payer = self
            .registry
            .protocols
            .get_mut(&protocol)
            .expect("a protocol stays while it owes something");
        let rate = payer.rate(role);
        payer
            .debts
            .entry(Creditor { role, contributor })
            .or_default()
            .add(time, rate.earned(time));

        let customer = payer.fundaccount;
        self.earn(
            contributor,
            customer,
            Work::Job {
                job,
                role,
                time,
                rate,
            },
        );
    }

    /// Pays a contributor the amount due, up to the fund's balance. Returns the amount, and whether
    /// it went to another account.
    pub(crate) fn payout(&mut self, sender: Name, body: &[u8]) -> Result<(Asset, bool)> {
        let (owner, funder, researcher, contributor, role) = unpack(body, |from| {
            (
                from.name(),
                from.name(),
                from.name(),
                from.name(),
                from.text(0..=usize::MAX),
            )
        })?;

        let may_order = sender == funder || sender == contributor;
        ensure!(
            may_order,
            "not_authorized",
            "'{sender}' may not order a payout from '{funder}'"
        );
        self.expect_connected()?;
        let known = ContributorRole::ALL
            .into_iter()
            .find(|known| known.word() == role);
        let role = require!(
            known,
            "type_invalid",
            "'{role}' is neither worker nor dispatcher"
        );

        let protocol = self.registry.find(owner, researcher)?;
        let Protocol {
            fundaccount, fund, ..
        } = *protocol;
        let Contribution { total_time, .. } = self.jobs.find(role, contributor, researcher)?;
        ensure!(
            funder == fundaccount,
            "funder_mismatch",
            "this protocol is funded by '{fundaccount}', not '{funder}'"
        );
        self.expect_registry_grant()?;

        let due = protocol
            .debts
            .get(&Creditor { role, contributor })
            .map_or(0, |debt| debt.due.units());
        ensure!(
            due > 0,
            "nothing_to_pay",
            "'{contributor}' has been paid for all {total_time} us"
        );
        let due = Asset {
            amount: due,
            ..fund
        };
        ensure!(
            fund.amount > 0,
            "fund_exhausted",
            "{due} is due, but the fund is empty: add money to it"
        );

        let quantity = self.pay(ProtocolKey { owner, researcher }, role, contributor);
        Ok((quantity, contributor != fundaccount))
    }
}

fn expect_time(time: u64) -> Result<()> {
    ensure!(time > 0, "time_zero", "time must be positive");
    ensure!(
        time <= TIME_MAX,
        "time_overflow",
        "{time} us exceeds the limit of 2^63 - 1"
    );
    Ok(())
}

fn no_registry() -> Name {
    "x".parse().expect("x is a name")
}
