//! Paid jobs: which fund pays, and on whose nodes they may run.

use std::collections::{BTreeMap, BTreeSet};

use job::{JobDemand, JobShape, WorkerFacts, WorkerKind};
use ledger::{Name, ProtocolKey, Rejection};
use wire::job::{JobPayment, JobSpec};
use wire::resources::WHOLE;
use wire::suspicion::Suspicion;
use wire::usage::PAID_GRACE_MS_MAX;
use wire::{AccountId, JobId, NodeId, Role, WallTime};

use super::{AcceptedJob, AppliedEntry, JobPlacement, RequestOutcome, State};

/// Why no protocol pays for a job.
#[derive(Debug, thiserror::Error)]
enum PaymentError {
    #[error("this cluster has no ledger")]
    NoLedger,
    #[error(
        "project {project} has no fund. Give it one: zg project fund {project} AMOUNT --pay RATE"
    )]
    NoFund { project: AccountId },
    #[error("{}. See: zg ledger protocol add --help", .0.message)]
    Rejected(Rejection),
}

impl State {
    /// The owner of the protocol that pays for a new job. `None` if the job is unpaid.
    pub fn payer(&self, spec: &JobSpec) -> Result<Option<Name>, RequestOutcome> {
        let Some(payment) = spec.payment else {
            return Ok(None);
        };
        let refused = |why: String| RequestOutcome::refused(format!("cannot fund this job: {why}"));
        let protocol = self
            .paying_protocol(payment)
            .map_err(|error| refused(error.to_string()))?;
        let ProtocolKey { owner, researcher } = protocol;
        let ledger = self.ledger.as_ref().expect("it has the protocol");

        if spec.limits.grace_ms > PAID_GRACE_MS_MAX {
            return Err(refused(format!(
                "its --grace must be at most {}s",
                PAID_GRACE_MS_MAX / 1_000
            )));
        }
        match job::needs_own_workers(spec)
            .filter(|_| !ledger.admitted_nodes(owner, researcher).is_empty())
        {
            Some(option) => Err(refused(format!(
                "{option} does not work on the workers of other accounts"
            ))),
            None => Ok(Some(owner)),
        }
    }

    /// The protocol that a payment names.
    fn paying_protocol(&self, payment: JobPayment) -> Result<ProtocolKey, PaymentError> {
        let ledger = self.ledger.as_ref().ok_or(PaymentError::NoLedger)?;

        let project = payment.researcher;
        let mut owner = payment.protocol.map(Name::of);
        if owner.is_none() && self.projects.get(project).is_some() {
            let missing = PaymentError::NoFund { project };
            owner = Some(self.fund_owner(project).ok_or(missing)?);
        }

        let researcher = Name::of(payment.researcher);
        let (owner, _) = ledger
            .protocol_for(owner, researcher)
            .map_err(PaymentError::Rejected)?;
        Ok(ProtocolKey { owner, researcher })
    }

    /// Ends the admission of each suspect worker by the buyer whose jobs fail there.
    pub(super) fn suspend_admissions(
        &mut self,
        suspicions: &[Suspicion],
        applied: &mut AppliedEntry<'_>,
    ) {
        for suspicion in suspicions {
            // The fund may have been removed meanwhile.
            let Ok(protocol) = self.paying_protocol(suspicion.buyer) else {
                continue;
            };
            let ledger = self.ledger.as_mut().expect("it has the protocol");
            let suspended = ledger.suspend(protocol, suspicion.worker.0, self.stamp.0);
            applied.journal.extend(suspended.record);
        }

        if !suspicions.is_empty() {
            self.place_paid_jobs(applied);
        }
    }

    /// Returns the nodes of accounts that a job's protocol has admitted, each with its admitted
    /// CPUs in thousandths.
    pub(super) fn admitted_for(&self, protocol: Option<ProtocolKey>) -> BTreeMap<NodeId, u64> {
        let Some((ProtocolKey { owner, researcher }, ledger)) = protocol.zip(self.ledger.as_ref())
        else {
            return BTreeMap::new();
        };
        let admitted = ledger.admitted_nodes(owner, researcher).into_iter();
        let admitted = admitted.map(|(node, cpus)| (NodeId(node), u64::from(cpus) * WHOLE));
        let can_serve =
            |node: &NodeId| self.owner_of_node(*node).is_some() && self.nodes[node].can_be_sold();
        admitted.filter(|(node, _)| can_serve(node)).collect()
    }

    /// True if a new job can run on a node that the protocol of `payer` has admitted.
    pub fn fits_admitted(
        &self,
        demand: JobDemand<'_>,
        payer: Option<Name>,
        spec: &JobSpec,
        now: WallTime,
    ) -> bool {
        let admitted = self.admitted_for(protocol_of(payer, spec));
        let shape = JobShape {
            placement: Some(admitted.keys().copied().collect()),
            ..demand.shape.clone()
        };

        admitted.iter().any(|(node, cpus_milli)| {
            let node = &self.nodes[node];
            let kind = WorkerKind::of_node(node);
            shape.billed_cpus_on(&kind) <= *cpus_milli
                && JobDemand {
                    shape: &shape,
                    ..demand
                }
                .fits(WorkerFacts::of_node(node, &kind, now))
        })
    }

    /// The admitted nodes that can run this job.
    pub(super) fn admitted_hosts(&self, job: &AcceptedJob) -> BTreeMap<NodeId, u64> {
        self.admitted_for(
            job.protocol()
                .filter(|_| job.settings.needs_own_workers.is_none()),
        )
    }

    /// Places all paid jobs again, after admissions, offers or workers have changed.
    pub(super) fn place_paid_jobs(&mut self, applied: &mut AppliedEntry<'_>) {
        let jobs: Vec<JobId> = self.paid.values().flatten().map(|(_, job)| *job).collect();
        for job in jobs {
            self.place_paid_job(job, applied);
        }
    }

    /// Lets a paid job run on the workers that serve its owner, and on the workers that its
    /// protocol has admitted.
    pub(super) fn place_paid_job(&mut self, id: JobId, applied: &mut AppliedEntry<'_>) {
        let job = &self.jobs[&id];
        let admitted = self.admitted_hosts(job);
        if !job.redundant_runs.is_empty() {
            return self.place_redundant_runs(id, applied);
        }
        if job.settings.redundant_run.is_none() && (job.placement.is_some() || !admitted.is_empty())
        {
            let serving = self
                .nodes
                .values()
                .filter(|node| node.role == Role::Worker && node.serves(job.owner));
            let nodes = serving
                .map(|node| node.node)
                .chain(admitted.keys().copied())
                .collect();
            self.place(id, nodes, &admitted, applied);
        }
    }

    /// Changes the nodes on which a job may run. `admitted` may list other nodes too.
    pub(super) fn place(
        &mut self,
        id: JobId,
        nodes: BTreeSet<NodeId>,
        admitted: &BTreeMap<NodeId, u64>,
        applied: &mut AppliedEntry<'_>,
    ) {
        let job = self.jobs.get_mut(&id).expect("the job exists");
        let before = job.placement.clone().unwrap_or_default();
        let former = before.admitted.keys().chain(&before.dismissed);
        let placement = JobPlacement {
            dismissed: former
                .filter(|node| !nodes.contains(node))
                .copied()
                .collect(),
            admitted: admitted
                .iter()
                .filter(|(node, _)| nodes.contains(node))
                .map(|(node, cpus)| (*node, *cpus))
                .collect(),
            nodes,
            is_exclusive: false,
        };

        if job.placement.as_ref() != Some(&placement) {
            job.placement = Some(placement);
            self.report_placement(id, applied);
        }
    }
}

/// The protocol of `payer` that a new job names.
pub(super) fn protocol_of(payer: Option<Name>, spec: &JobSpec) -> Option<ProtocolKey> {
    Some(ProtocolKey {
        owner: payer?,
        researcher: Name::of(spec.payment?.researcher),
    })
}
