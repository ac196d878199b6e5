//! The random requests of a client.

use wire::job::Dependency;
use wire::job::WritableDirectories;
use wire::{AccountId, DependencyKind, Duration, JobId};

use super::{Client, ClientLoad, ClientRequest, JobPlan, PROGRAM, tenants};
use crate::context::TurnContext;
use crate::process::Behaviour;
use crate::random::Random;

/// One in this many requests is followed by a command to the ledger.
const COMMAND_EVERY: u64 = 2;
/// Submissions per thousand that are graphs.
const GRAPHS_PER_MILLE: u64 = 60;
/// Small jobs per thousand that have redundant runs, whose outputs are compared.
const COMPARED_PER_MILLE: u64 = 80;
/// Small jobs per thousand whose chunks have members.
const GANGS_PER_MILLE: u64 = 120;
/// Jobs per thousand that need more or less than one CPU of any worker.
const NEEDS_PER_MILLE: u64 = 600;
/// Jobs per thousand that start after another one.
const FOLLOWS_PER_MILLE: u64 = 200;
/// Jobs per thousand that work on the machine's paths, and that may not be repeated.
const SHARED_PATHS_PER_MILLE: u64 = 200;
const UNREPEATABLE_PER_MILLE: u64 = 50;
/// Jobs per thousand whose chunks request files of their workspace.
const ASKING_PER_MILLE: u64 = 150;

impl Client {
    /// Sends the requests that are due, and draws the time of the next ones.
    pub(super) fn continue_workload(
        &mut self,
        workload: ClientLoad,
        context: &mut TurnContext<'_>,
    ) {
        let min = workload.pause_min.as_micros() as u64;
        let max = workload.pause_max.as_micros() as u64;
        self.next_request_at =
            context.now + Duration::from_micros(context.random.between(min, max));

        self.send_random_request(workload, context);
        if std::mem::take(&mut self.ledger_client.needs_program) {
            self.upload(PROGRAM.to_vec(), context.now);
        }

        if !self.ledger_client.is_waiting && self.requests.is_multiple_of(COMMAND_EVERY) {
            let request = self.next_request();
            let frame = self.ledger_client.frame(self.node, request, context.random);
            self.send_request(ClientRequest::Command, frame, context);
        }

        if !self.ephemeral_workers.is_waiting {
            let request = self.next_request();
            let (frame, key) = self.ephemeral_workers.frame(self.node, request);
            self.send_frames(ClientRequest::Access, vec![frame, key.0.to_vec()], context);
        }
    }

    fn send_random_request(&mut self, workload: ClientLoad, context: &mut TurnContext<'_>) {
        let choice = if workload.is_about_files {
            // One request in eight submits a job.
            *context.random.pick(&[12, 15, 16, 31, 31, 35, 35, 99])
        } else {
            context.random.between(0, 100)
        };

        match choice {
            0..12 => {
                if let Some(job) = self.recent_job(context.random) {
                    self.cancel(job, context);
                }
            }
            12..15 => self.forget_random_job(context),
            16 if workload.is_about_files => self.make_space(context),
            15..17 if !self.files.is_empty() => {
                let file = context.random.pick(&self.files).file;
                self.remove(file, context);
            }
            17..31 => {
                if let Some(job) = self.recent_job(context.random) {
                    self.query(job, context);
                }
            }
            // The file may have been deleted, or its deletion may be pending.
            31..34 if !self.contents.is_empty() => {
                let bytes = context.random.pick(&self.contents).clone();
                self.upload(bytes, context.now);
                self.continue_transfers(context);
            }
            31..39 => {
                let size = context.random.between(0, 5_000) as usize;
                let bytes: Vec<u8> = (0..size).map(|_| context.random.draw() as u8).collect();
                self.contents.push(bytes.clone());
                self.upload(bytes, context.now);
                self.continue_transfers(context);
            }
            _ => self.submit_random_job(workload, context),
        }
    }

    /// Returns one of the latest jobs, which are the most likely to be still live.
    fn recent_job(&self, random: &mut Random) -> Option<JobId> {
        let live: Vec<JobId> = self
            .jobs
            .iter()
            .filter(|(_, job)| job.ended_at.is_none())
            .map(|(id, _)| *id)
            .collect();
        let low = live.len().saturating_sub(8) as u64;
        live.get(random.between(low, live.len() as u64) as usize)
            .copied()
    }

    fn forget_random_job(&mut self, context: &mut TurnContext<'_>) {
        let mut ended = Vec::new();
        for (id, job) in &self.jobs {
            let has_ended = job.accepted.is_some() && job.ended_at.is_some();
            if has_ended && !job.is_forgotten && !self.watchers.contains_key(id) {
                ended.push(*id);
            }
        }

        if !ended.is_empty() {
            self.forget(*context.random.pick(&ended), context);
        }
    }

    fn submit_random_job(&mut self, workload: ClientLoad, context: &mut TurnContext<'_>) {
        let mut plan = self.random_plan(workload, context);

        if context.random.happens(GRAPHS_PER_MILLE) {
            let count = context.random.between(2, 5);
            let mut plans: Vec<JobPlan> = (0..count)
                .map(|_| JobPlan::random(&[], workload.long_per_cent, context.random))
                .collect();
            // With equal sizes, the second job depends on the first chunk by chunk.
            plans[1].chunk_count = plans[0].chunk_count;
            self.submit_graph(plans, context);
        } else {
            // Files and earlier jobs belong to the operators.
            let is_plain = plan.input.is_none()
                && plan.spec.start.after.is_empty()
                && plan.spec.redundancy.is_none()
                && !job::has_host_options(&plan.spec);
            if self.has_tenants && self.setup.is_empty() && is_plain {
                plan.owner = *context.random.pick(&tenants::accounts());
            }

            let is_own = plan.owner == AccountId::First && plan.spec.redundancy.is_none();
            if is_own && context.random.happens(ASKING_PER_MILLE) {
                plan.behaviour.uploads_max = context.random.between(1, 4);
            }
            self.submit(plan, context);
        }
    }

    fn random_plan(&self, workload: ClientLoad, context: &mut TurnContext<'_>) -> JobPlan {
        let mut plan = JobPlan::random(&self.files, workload.long_per_cent, context.random);
        if plan.chunk_count < 31 && context.random.happens(COMPARED_PER_MILLE) {
            plan.spec.redundancy = Some(context.random.between(2, 4) as u32);
        } else if plan.chunk_count < 31 && context.random.happens(GANGS_PER_MILLE) {
            plan.draw_members(context.random);
        } else if context.random.happens(NEEDS_PER_MILLE) {
            plan.draw_needs(context.random);
        }

        let may_share = self.has_tenants && self.setup.is_empty() && plan.spec.redundancy.is_none();
        if may_share && context.random.happens(SHARED_PATHS_PER_MILLE) {
            plan.spec.host.cwd = Some(b"/shared".to_vec());
        } else if plan.spec.redundancy.is_none() && context.random.happens(SHARED_PATHS_PER_MILLE) {
            let paths = vec!["/shared".into()];
            plan.spec.host.writable = Some(WritableDirectories { paths });
        }
        if context.random.happens(UNREPEATABLE_PER_MILLE) {
            plan.spec.retry.crash_limit = 1;
        }

        if workload.is_about_files && !self.files.is_empty() {
            plan = JobPlan::new(
                2,
                Behaviour {
                    output_per_mille: 500,
                    ..Behaviour::default()
                },
            );
            plan.input = Some(context.random.pick(&self.files).clone());
        }

        if context.random.happens(FOLLOWS_PER_MILLE)
            && let Some(job) = self.recent_job(context.random)
            && self.jobs[&job].accepted.is_some()
        {
            plan.spec.start.after = self.dependencies(job, &plan, context);
        }
        plan
    }

    /// Returns random dependencies on a submitted job.
    pub(super) fn dependencies(
        &self,
        job: JobId,
        plan: &JobPlan,
        context: &mut TurnContext<'_>,
    ) -> Vec<Dependency> {
        let is_alike = self.jobs[&job].plan.chunk_count == plan.chunk_count;
        let kinds = [
            DependencyKind::Ok,
            DependencyKind::Any,
            DependencyKind::Fail,
            DependencyKind::NotOk,
        ];
        let kind = if is_alike {
            DependencyKind::Each
        } else {
            *context.random.pick(&kinds)
        };

        // A stage may need its own counterpart, and also all results of the same job.
        let mut dependencies = vec![Dependency::on(kind, job)];
        if is_alike && plan.chunk_count % 2 == 1 {
            dependencies.push(Dependency::on(DependencyKind::Ok, job));
        }
        dependencies
    }
}
