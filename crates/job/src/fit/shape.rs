//! What the chunks of a job need, what a worker offers, and what a chunk costs there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::allocator::AllocatorRecord;
use wire::credit::{ChunkNeed, SLOTS_PER_CPU};
use wire::file_systems::{FileSystems, Machine};
use wire::job::{JobControl, JobSpec, Requirements};
use wire::owner::JobOwner;
use wire::record::{NodeRecord, WorkerOffer};
use wire::resources::WHOLE;
use wire::{AccountId, Duration, NodeId, NodeName, Resources, WallTime};

/// The longest time from SIGTERM to SIGKILL for a preemptible chunk.
const PREEMPTIBLE_GRACE_MAX: Duration = Duration::from_secs(30);
/// The number of CPUs that a GPU is worth, unless its worker states its own worth.
const GPU_WORTH: u64 = 16;
/// The fraction of its memory share that is reserved for a free GPU by default, in thousandths.
const GPU_MEMORY_MILLI: u64 = 500;

/// What each chunk of a job needs from a worker. Many jobs have the same shape. Shapes are ordered
/// by their CPUs first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct JobShape {
    /// Thousandths of a CPU.
    pub cpus_milli: u64,
    /// Memory in bytes; `None` if the chunk shares the unreserved memory.
    pub memory: Option<u64>,
    pub requirements: Requirements,
    pub has_image: bool,
    /// See `JobSpec::needs_mount`.
    pub needs_mount: bool,
    /// The detected shared directories that the job relies on, if any.
    pub file_systems: Option<Arc<FileSystems>>,
    /// True if only the owner's personal workers may run the job. See `JobShape::set_owner`.
    pub needs_personal_worker: bool,
    /// Time from SIGTERM to SIGKILL.
    pub grace: Duration,
    /// The only nodes that may run the job; `None` allows all nodes that serve its owner.
    pub placement: Option<BTreeSet<NodeId>>,
    /// The workers in `placement` that belong to other accounts, each with the CPUs that the job's
    /// project may hold there, in thousandths.
    pub admitted: BTreeMap<NodeId, u64>,
    /// True if the job must not use the resources reserved for free GPUs: it needs no GPUs, and
    /// fits on a worker without any. Only load balancers set this.
    pub spares_gpus: bool,
}

/// The properties that identically configured workers share: everything but name and end time.
/// Kinds are ordered by account first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct WorkerKind {
    /// The only account whose jobs these workers run; `None` if they serve all accounts.
    pub account: Option<AccountId>,
    pub total: Resources,
    pub labels: BTreeMap<String, String>,
    pub runs_containers: bool,
    pub copies_workspaces: bool,
    /// The memory, in bytes, that is accounted for a chunk without a memory limit.
    pub default_memory: u64,
    /// The CPUs that the whole worker counts as in the recent usage of accounts, in thousandths.
    pub worth_milli: u64,
    /// The CPUs and the memory that are reserved for each free GPU. See `JobShape::spares_gpus`.
    pub kept_per_gpu: Resources,
}

/// The properties of one worker.
#[derive(Clone, Copy, Debug)]
pub struct WorkerFacts<'a> {
    pub node: NodeId,
    pub name: &'a str,
    pub kind: &'a WorkerKind,
    pub machine: &'a Machine,
    /// Time until the worker's end time, if it has one.
    pub time_left: Option<Duration>,
}

impl JobShape {
    /// Returns the shape of a job that was not placed.
    pub fn of(spec: &JobSpec) -> Self {
        let mut grace = Duration::from_millis(spec.limits.grace_ms);
        if spec.requirements.is_preemptible {
            grace = grace.min(PREEMPTIBLE_GRACE_MAX);
        }

        let workspace = spec.project.workspace.as_ref();
        let file_systems = workspace
            .map(|workspace| &workspace.origin.file_systems)
            .filter(|evidence| !evidence.directories.is_empty());

        Self {
            cpus_milli: spec.limits.cpus_milli.into(),
            memory: spec.limits.memory,
            requirements: spec.requirements.clone(),
            has_image: spec.inputs.image.is_some(),
            needs_mount: spec.needs_mount(),
            file_systems: file_systems.cloned().map(Arc::new),
            needs_personal_worker: false,
            grace,
            placement: None,
            admitted: BTreeMap::new(),
            spares_gpus: false,
        }
    }

    /// Applies the settings that have changed since the job was submitted.
    pub fn set_control(&mut self, control: &JobControl) {
        self.memory = control.memory;
        self.requirements.computer.take_if(|_| !control.is_local);
    }

    /// Restricts a job with host options to personal workers if its owner has only an allocated id.
    /// Other workers would give it access to their machines that no operator has granted.
    pub fn set_owner(&mut self, owner: &JobOwner, has_host_options: bool) {
        let is_allocated = owner.user_id.is_some() && owner.user_name.is_none();
        self.needs_personal_worker = has_host_options && is_allocated;
    }

    /// Returns true if the job's chunks run as gangs.
    pub fn has_members(&self) -> bool {
        self.requirements.members.is_some()
    }

    /// Returns true for the shape of a self-test, which is the only job without CPUs.
    pub fn is_self_test(&self) -> bool {
        self.cpus_milli == 0
    }

    /// Returns false if the allocator starts no worker for such a job, even if the job fits. GPUs
    /// are too scarce to be allocated for work that does not use them.
    pub fn counts_for(&self, allocator: &AllocatorRecord) -> bool {
        allocator.plan.offer.gpus == 0 || self.requirements.gpus_milli > 0
    }

    /// See `Requirements::width`.
    pub fn width(&self) -> u64 {
        self.requirements.width()
    }

    /// Returns the minimum resources that a chunk holds on any worker.
    pub fn resources(&self) -> Resources {
        Resources {
            cpus_milli: self.cpus_milli,
            memory: self.memory.unwrap_or(0),
            gpus_milli: self.requirements.gpus_milli,
            named: self.requirements.named.clone(),
        }
    }

    /// See `WorkerKind::billed_cpus`.
    pub fn billed_cpus_on(&self, kind: &WorkerKind) -> u64 {
        kind.billed_cpus(&self.need_on(kind, AccountId::First).resources)
    }

    /// Returns the resources that a chunk holds on a worker of this kind.
    pub fn need_on(&self, kind: &WorkerKind, account: AccountId) -> ChunkNeed {
        let mut resources = self.resources();
        if self.memory.is_none() && !self.is_self_test() {
            resources.memory = kind.default_memory.min(kind.total.memory);
        }
        if self.requirements.is_exclusive {
            resources.cpus_milli = resources.cpus_milli.max(kind.total.cpus_milli);
        }
        ChunkNeed {
            resources,
            is_memory_reserved: self.memory.is_some(),
            account,
            is_preemptible: self.requirements.is_preemptible,
        }
    }
}

impl WorkerKind {
    pub fn new(
        cpus_milli: u32,
        memory: u64,
        account: Option<AccountId>,
        offer: &WorkerOffer,
    ) -> Self {
        let gpus_milli = u64::from(offer.gpus) * WHOLE;
        let usual_worth = u64::from(cpus_milli) + GPU_WORTH * gpus_milli;
        let memory_milli = offer
            .gpu_keeps_memory_milli
            .map_or(GPU_MEMORY_MILLI, u64::from);
        let kept_per_gpu = Resources {
            cpus_milli: offer.gpu_keeps_cpus_milli.map_or(WHOLE, u64::from),
            memory: memory
                .checked_div(gpus_milli)
                .unwrap_or(0)
                .saturating_mul(memory_milli),
            ..Resources::default()
        };

        Self {
            account,
            total: Resources {
                cpus_milli: cpus_milli.into(),
                memory,
                gpus_milli,
                named: offer.pools.clone(),
            },
            labels: offer.labels.clone(),
            runs_containers: offer.runs_containers,
            copies_workspaces: offer.copies_workspaces,
            default_memory: offer.default_memory,
            worth_milli: offer.worth_milli.map_or(usual_worth, u64::from),
            kept_per_gpu,
        }
    }

    pub fn of_node(node: &NodeRecord) -> Self {
        Self::new(node.cpus_milli, node.memory, node.account, &node.offer)
    }

    /// Returns the kind of the workers that an allocator starts.
    pub fn of_allocator(allocator: &AllocatorRecord) -> Self {
        let plan = &allocator.plan;
        let account = (!plan.serves_all).then_some(allocator.account);
        Self::new(plan.cpus_milli, plan.memory, account, &plan.offer)
    }

    /// Returns the CPUs, in thousandths, that a chunk holding `held` is billed for in quotas,
    /// budgets and funds. If it holds a larger share of the memory or slots than of the CPUs, it is
    /// billed for that share of the CPUs, because other work cannot use them. The default memory
    /// counts as at most one CPU.
    pub fn billed_cpus(&self, held: &Resources) -> u64 {
        // A self-test holds no resources.
        if held.cpus_milli == 0 {
            return 0;
        }

        let total = &self.total;
        let memory = u128::from(held.memory.min(total.memory));
        let mut of_memory =
            (u128::from(total.cpus_milli) * memory / u128::from(total.memory.max(1))) as u64;
        if held.memory <= self.default_memory {
            of_memory = of_memory.min(WHOLE);
        }

        let of_slots = WHOLE / SLOTS_PER_CPU;
        held.cpus_milli.max(of_memory).max(of_slots)
    }

    /// Returns the CPUs, in thousandths, that a chunk holding `held` adds to the recent usage of
    /// its account: the largest fraction of the worker that it blocks, times the worker's worth. A
    /// worker that serves only one account has a worth of zero.
    pub fn worth_of(&self, held: &Resources) -> u64 {
        if self.account.is_some() {
            return 0;
        }

        let total = &self.total;
        let by_cpus = self.worth_milli.saturating_mul(self.billed_cpus(held));
        let by_gpus = self.worth_milli.saturating_mul(held.gpus_milli);
        (by_cpus / total.cpus_milli.max(1))
            .max(by_gpus / total.gpus_milli.max(1))
            .min(self.worth_milli)
    }

    /// Returns the resources that a chunk of this shape may not use because they are reserved for
    /// the free GPUs (given in thousandths).
    pub fn kept_from(&self, shape: &JobShape, free_gpus_milli: u64) -> Resources {
        let mut kept = Resources::default();
        if shape.spares_gpus {
            kept.add(&self.kept_per_gpu, free_gpus_milli);
        }
        kept.part(WHOLE)
    }

    /// Returns true if the labels satisfy a rule of `Requirements::labels`.
    pub(super) fn satisfies(&self, rule: &str) -> bool {
        rule.split('|').any(|choice| match choice.split_once('=') {
            Some((key, value)) => self.labels.get(key).is_some_and(|known| known == value),
            None => self
                .labels
                .iter()
                .any(|(key, value)| key == choice || value == choice),
        })
    }
}

impl<'a> WorkerFacts<'a> {
    /// Returns the properties of a worker, which is of this `kind`, at the time `now`.
    pub fn of_node(node: &'a NodeRecord, kind: &'a WorkerKind, now: WallTime) -> Self {
        let time_left = node
            .offer
            .ends_at
            .map(|end| Duration::from_micros(end.0.saturating_sub(now.0)));
        Self {
            node: node.node,
            name: &node.name,
            kind,
            machine: &node.offer.machine,
            time_left,
        }
    }

    /// Returns the properties of a new worker of an allocator, which is of this `kind`.
    pub fn of_allocator(allocator: &'a AllocatorRecord, kind: &'a WorkerKind) -> Self {
        let plan = &allocator.plan;
        Self {
            node: NodeId::NIL,
            name: &plan.name,
            kind,
            machine: &plan.offer.machine,
            time_left: Some(Duration::from_millis(plan.time_left_ms)),
        }
    }

    pub fn node_name(self) -> NodeName<'a> {
        NodeName::new(self.kind.account, self.name)
    }

    /// Returns true if the worker serves only this account, and runs programs as its own Unix user.
    pub fn is_personal(self, account: AccountId) -> bool {
        self.kind.account == Some(account) && self.machine.user.is_some()
    }
}
