//! The resources of a simulated worker's machine.

use job::WorkerKind;
use wire::Instant;
use wire::record::WorkerOffer;
use worker::core::DEFAULT_MEMORY;

use crate::faults::{FAULTS_FROM, FAULTS_UNTIL};
use crate::random::Random;

pub const GIB: u64 = 1 << 30;
/// The pool of some workers, and the pool of the cluster.
pub const WORKER_POOL: &str = "scratch";
pub const CLUSTER_POOL: &str = "licence";

#[derive(Clone, Debug)]
pub struct Hardware {
    pub cpus: u32,
    /// Memory in bytes.
    pub memory: u64,
    pub offer: WorkerOffer,
    /// The worker's end time. A process that starts after it has no end time.
    pub ends_at: Option<Instant>,
    /// Every program that starts from this time on fails at once.
    pub breaks_at: Option<Instant>,
    pub neighbour: Option<Neighbour>,
}

/// Another person's program on a worker's machine.
#[derive(Clone, Copy, Debug)]
pub struct Neighbour {
    /// Number of GPUs that it fills, from the first one on.
    pub gpus: u32,
    /// Memory in bytes.
    pub memory: u64,
    pub ends_at: Instant,
}

impl Hardware {
    /// Returns a machine with more memory than its chunks need.
    pub fn with_cpus(cpus: u32) -> Self {
        let offer = WorkerOffer {
            default_memory: DEFAULT_MEMORY,
            ..WorkerOffer::default()
        };
        Self {
            cpus,
            memory: 64 * GIB,
            offer,
            ends_at: None,
            breaks_at: None,
            neighbour: None,
        }
    }

    /// Returns the machines of a random run. The first can run every job that `JobPlan::random`
    /// draws.
    pub fn random(count: usize, random: &mut Random) -> Vec<Self> {
        let mut all = vec![Self::of(4, 4 * GIB, 2, true)];
        while all.len() < count {
            let cpus = *random.pick(&[1, 2, 2, 4]);
            let memory = *random.pick(&[GIB, 4 * GIB]);
            let mut machine = Self::of(
                cpus,
                memory,
                *random.pick(&[0, 0, 1, 2]),
                random.happens(500),
            );
            machine.ends_at = random
                .happens(200)
                .then(|| Instant(random.between(FAULTS_FROM.0, FAULTS_UNTIL.0)));
            machine.breaks_at = random
                .happens(80)
                .then(|| Instant(random.between(0, FAULTS_UNTIL.0)));
            all.push(machine);
        }
        all
    }

    fn of(cpus: u32, memory: u64, gpus: u32, has_disk: bool) -> Self {
        let mut machine = Self {
            memory,
            ..Self::with_cpus(cpus)
        };
        machine.offer.gpus = gpus;
        if has_disk {
            machine.offer.pools.insert(WORKER_POOL.into(), 2);
            machine.offer.labels.insert("disk".into(), "ssd".into());
        }
        machine
    }

    pub fn kind(&self) -> WorkerKind {
        WorkerKind::new(self.cpus * 1_000, self.memory, None, &self.offer)
    }
}
