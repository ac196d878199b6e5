//! Admission: the owner of a protocol lets a node of another account run its jobs, with a stated
//! number of CPUs.
//!
//! A node reports its own run times, so they cannot be trusted. The number of CPUs bounds what it
//! can be paid.

use std::collections::BTreeMap;

use crate::arguments::unpack;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::reply::{ensure, require};
use crate::table::jobs::{ContributionKey, ContributorRole, ProtocolKey};
use crate::table::registry::{AdmissionEnd, AdmittedWorker, Dismissal, Protocol};
use crate::{Name, NodeUuid, Offer, Result};

impl Ledger {
    /// The nodes that run the jobs of a protocol now, each with its number of admitted CPUs.
    pub fn admitted_nodes(&self, owner: Name, researcher: Name) -> BTreeMap<NodeUuid, u32> {
        let Some(protocol) = self.protocol(owner, researcher) else {
            return BTreeMap::new();
        };
        let admitted = protocol.admitted.iter();
        let working = admitted.filter(|(node, _)| {
            self.admission_obstacle(protocol, researcher, **node)
                .is_none()
        });
        working.map(|(node, worker)| (*node, worker.cpus)).collect()
    }

    /// Returns a short code for the reason why an admitted node gets no work.
    pub(crate) fn admission_obstacle(
        &self,
        protocol: &Protocol,
        researcher: Name,
        node: NodeUuid,
    ) -> Option<&'static str> {
        match (protocol.admitted[&node].end, self.offer(node)) {
            (Some(end), _) => Some(end.reason.word()),
            (None, Some(offer)) if offer.serves(researcher) => {
                (!self.meets_price(protocol, offer)).then_some("too_dear")
            }
            (None, _) => Some("not_offered"),
        }
    }

    fn meets_price(&self, protocol: &Protocol, offer: &Offer) -> bool {
        let price = offer.cpu_price().hourly();
        let pay = protocol.pay.hourly();
        price.amount == 0
            || self
                .market
                .rules
                .token
                .is(protocol.tokencontract, pay.symbol)
                && pay.amount >= price.amount
    }

    /// Returns the protocol whose workers and dispatcher `sender` chooses: the sender's own
    /// protocol, or the researcher's main protocol if the sender acts for the jobs contract.
    pub(super) fn protocol_of_sender(&self, sender: Name, researcher: Name) -> Result<ProtocolKey> {
        if self.protocol(sender, researcher).is_some() {
            self.expect_connected()?;
            return Ok(ProtocolKey {
                owner: sender,
                researcher,
            });
        }
        self.expect_jobs_authority(sender)?;
        self.registry.main_of(researcher)
    }

    /// Registers a worker for a researcher, and admits its node if it has offered one.
    pub(crate) fn register_worker(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (worker, researcher, cpus, node) = unpack(body, |from| {
            (
                from.name(),
                from.name(),
                from.appended(|from| from.u32()),
                from.node(),
            )
        })?;

        let key = self.protocol_of_sender(sender, researcher)?;
        self.accounts.expect(worker)?;
        let is_selling = self
            .market
            .offers
            .values()
            .any(|offer| offer.seller == worker && offer.serves(researcher));
        if !is_selling && cpus.is_none() && node.is_empty() {
            return self.add_contributor(ContributorRole::Worker, worker, researcher);
        }

        let offer = self.market.offer_of(worker, &node)?;
        let protocol = &self.registry.protocols[&key];
        let name = &offer.machine.name;
        let offered = offer.machine.cpus;
        ensure!(
            offer.serves(researcher),
            "not_offered",
            "'{worker}' has not offered {name} to '{researcher}'"
        );
        let price = offer.cpu_price();
        let pay = protocol.pay;
        ensure!(
            self.meets_price(protocol, offer),
            "price_too_high",
            "{name} costs {price}, but '{researcher}' pays {pay}"
        );
        let cpus = cpus.unwrap_or(offered);
        require!(
            (1..=offered).contains(&cpus).then_some(()),
            "cpus_invalid",
            "admit 1 to {offered} CPUs of {name}, not {cpus}"
        );

        let node = offer.machine.uuid;
        let name = name.clone();
        self.admit_node(key, worker, node, name, cpus);

        self.jobs
            .contributions
            .entry(ContributionKey::new(
                ContributorRole::Worker,
                worker,
                researcher,
            ))
            .or_default();
        emit!(
            self,
            "jobs.worker_registered",
            worker,
            researcher,
            cpus = u64::from(cpus)
        );
        Ok(())
    }

    /// Admits a node for a protocol, or changes its number of CPUs.
    fn admit_node(
        &mut self,
        key: ProtocolKey,
        seller: Name,
        node: NodeUuid,
        name: String,
        cpus: u32,
    ) {
        let now = self.epoch_us;
        let protocol = self.registry.protocols.get_mut(&key);
        let admitted = &mut protocol.expect("the caller has found it").admitted;

        // Time that has already passed is still counted with the previously admitted number of
        // CPUs.
        let unused = admitted
            .get(&node)
            .filter(|known| known.end.is_none())
            .map_or(0, |known| known.allowance(0, now));
        let counted_until_us = now.saturating_sub(unused / u64::from(cpus));
        admitted.insert(
            node,
            AdmittedWorker {
                seller,
                name,
                cpus,
                counted_until_us,
                end: None,
            },
        );
    }

    /// Ends the admission of one or all of a worker's nodes. The worker's row is kept while it is
    /// still owed money.
    pub(crate) fn delete_worker(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (worker, researcher, node) =
            unpack(body, |from| (from.name(), from.name(), from.node()))?;

        let has_protocol = self.registry.main_of(researcher).is_ok();
        let mut dismissed = 0;
        if has_protocol {
            let key = self.protocol_of_sender(sender, researcher)?;
            let now = self.epoch_us;
            for (uuid, admitted) in &mut self
                .registry
                .protocols
                .get_mut(&key)
                .expect("found above")
                .admitted
            {
                let is_named =
                    node.is_empty() || admitted.name == node || crate::node_id(uuid) == node;
                if admitted.seller == worker && is_named && admitted.end.is_none() {
                    admitted.end = Some(Dismissal {
                        reason: AdmissionEnd::Dismissed,
                        at_us: now,
                    });
                    dismissed += 1;
                }
            }
        } else {
            self.expect_jobs_authority(sender)?;
        }

        if dismissed > 0 {
            emit!(
                self,
                "jobs.worker_dismissed",
                worker,
                researcher,
                nodes = dismissed
            );
            return Ok(());
        }

        ensure!(
            node.is_empty(),
            "not_registered",
            "'{researcher}' has not admitted a node '{node}' of '{worker}'"
        );
        self.remove_contributor(ContributorRole::Worker, worker, researcher)
    }

    /// Ends the admission of a node that fails jobs of this protocol which succeed on other nodes.
    /// Other protocols keep the node, because these jobs may be at fault.
    pub fn suspend(&mut self, key: ProtocolKey, node: NodeUuid, epoch_us: u64) -> Applied {
        let protocol = self.registry.protocols.get_mut(&key);
        let admitted = protocol.and_then(|protocol| protocol.admitted.get_mut(&node));
        let Some(admitted) = admitted.filter(|admitted| admitted.end.is_none()) else {
            return self.unchanged(Ok(()));
        };

        admitted.end = Some(Dismissal {
            reason: AdmissionEnd::Suspect,
            at_us: self.epoch_us.max(epoch_us),
        });
        let worker = admitted.seller;
        let researcher = key.researcher;

        self.advance_time(epoch_us);
        emit!(self, "jobs.worker_suspended", worker, researcher);
        self.finish(LedgerInput::NodeSuspect(key, node))
    }
}
