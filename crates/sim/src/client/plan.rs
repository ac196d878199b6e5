//! The jobs that clients submit.

use wire::job::{Input, JobBody, JobSpec};
use wire::record::StoredFile;
use wire::{AccountId, ArraySpec, Duration, FixedPart, JobId, NodeId, SubmitJob};

use crate::hardware::{CLUSTER_POOL, GIB, WORKER_POOL};
use crate::process::Behaviour;
use crate::random::Random;

#[derive(Clone, Debug)]
pub struct JobPlan {
    pub chunk_count: u32,
    pub behaviour: Behaviour,
    /// The job's other options. Its `array` and `arguments` are overwritten from `chunk_count` and
    /// `behaviour`.
    pub spec: JobSpec,
    pub input: Option<StoredFile>,
    pub owner: AccountId,
}

impl JobPlan {
    pub fn new(chunk_count: u32, behaviour: Behaviour) -> Self {
        Self {
            chunk_count,
            behaviour,
            spec: JobSpec::default(),
            input: None,
            owner: AccountId::First,
        }
    }

    /// Plans one chunk that takes this long, fails at its first attempt, and is retried once.
    pub fn failing_once(duration: Duration) -> Self {
        let mut plan = Self::new(
            1,
            Behaviour {
                fail_attempt_max: 1,
                ..Behaviour::lasting(duration)
            },
        );
        plan.spec.retry.count = 1;
        plan
    }

    /// Returns a random job, as users might submit it. `long_per_cent` is the percentage of jobs
    /// with long chunks.
    pub fn random(files: &[StoredFile], long_per_cent: u64, random: &mut Random) -> Self {
        let size = random.between(0, 100);
        let (low, high) = match size {
            0..55 => (1, 5),
            55..95 => (5, 31),
            _ => (31, 201),
        };
        let chunk_count = random.between(low, high) as u32;

        let is_long = size < long_per_cent;
        let (duration_min_us, duration_max_us) = if is_long {
            (200_000, 1_500_000)
        } else {
            (500, 25_000)
        };
        let behaviour = Behaviour {
            duration_min_us,
            duration_max_us,
            fail_per_mille: *random.pick(&[0, 0, 30, 300]),
            output_per_mille: *random.pick(&[0, 0, 200, 1_000]),
            ..Behaviour::default()
        };

        let mut plan = Self::new(chunk_count, behaviour);
        plan.spec.retry.count = *random.pick(&[0, 1, 3]);
        plan.spec.retry.wait_ms = *random.pick(&[0, 50]);
        plan.spec.retry.max_fails = (random.happens(150)).then(|| random.between(0, 3) as u32);
        plan.spec.start.priority = random.between(0, 3) as i32;
        if random.happens(100) {
            plan.spec.array.running_max = Some(random.between(1, 4) as u32);
        }
        if is_long && random.happens(300) {
            plan.spec.limits.time_limit_ms = Some(500);
        }
        if !files.is_empty() && random.happens(250) {
            plan.input = Some(random.pick(files).clone());
        }
        plan
    }

    /// Gives the job's chunks members that fit on any worker.
    pub fn draw_members(&mut self, random: &mut Random) {
        self.spec.start.waits_for_workers = true;
        self.spec.limits.cpus_milli = *random.pick(&[250, 1_000]);
        self.spec.limits.grace_ms = 100;
        self.spec.requirements.members = Some(random.between(1, 4) as u32);
        self.spec.requirements.is_preemptible = random.happens(150);
    }

    /// Gives the job random resource requirements.
    pub fn draw_needs(&mut self, random: &mut Random) {
        let JobSpec {
            limits,
            requirements,
            start,
            ..
        } = &mut self.spec;
        start.waits_for_workers = true;
        limits.cpus_milli = *random.pick(&[250, 1_000, 1_000, 1_000, 2_000, 4_000]);
        limits.memory = *random.pick(&[None, None, Some(GIB / 2), Some(3 * GIB)]);
        limits.grace_ms = *random.pick(&[100, 100, 2_000]);
        if limits.time_limit_ms.is_none() && random.happens(700) {
            limits.time_limit_ms =
                Some(self.behaviour.duration_max_us / 1_000 + random.between(50, 500));
        }
        requirements.is_preemptible = random.happens(150);
        match random.between(0, 20) {
            0..3 => requirements.gpus_milli = *random.pick(&[300, 500, 1_000, 2_000]),
            3 => requirements.named = [(WORKER_POOL.into(), random.between(1, 3))].into(),
            4 => requirements.named = [(CLUSTER_POOL.into(), random.between(1, 3))].into(),
            5 => requirements.labels = ["disk=ssd".into()].into(),
            6 => requirements.nodes = ["w1".into(), "w2".into()].into(),
            7 => requirements.excluded_nodes = ["w2".into()].into(),
            8 => requirements.is_exclusive = true,
            _ => {}
        }
    }

    pub(super) fn frame(&self, sender: NodeId, job: JobId, request: u64) -> Vec<u8> {
        let mut spec = self.spec.clone();
        spec.array = ArraySpec {
            running_max: spec.array.running_max,
            ..ArraySpec::plain(self.chunk_count)
        };
        spec.command.arguments = self.behaviour.arguments();
        let input = |file: &StoredFile| Input {
            hash: file.hash,
            file_length: file.length,
            path: "in".into(),
            ..Input::default()
        };
        spec.inputs.files = self.input.iter().map(input).collect();
        let uuids: Vec<_> = self.input.iter().map(|file| file.file).collect();
        let body = JobBody::encode(b"", &uuids, &spec);
        let fixed = SubmitJob {
            job_uuid: job,
            num_input_files: uuids.len() as u64,
            request,
            chunk_count: self.chunk_count,
            ..SubmitJob::DEFAULT
        };
        fixed.frame(sender, &body)
    }
}
