//! Checks that no chunk runs again unnecessarily.
//!
//! A second run is allowed in these cases: the worker was declared lost while alive; the result
//! reached the leader only after the worker's boot had died; or a new primary assigned the chunk
//! elsewhere, because its worker had been silent for the grace period. Starting any other chunk
//! that has finished or that another living worker holds is a violation.

use std::collections::{BTreeMap, BTreeSet};

use wire::record::holding;
use wire::{BootNonce, ChunkRange, ChunkState, Instant, JobId, Message, WorkerRequest};

use super::GRACE;
use super::history::{Effect, History};
use crate::machine::Machine;
use crate::network::Host;
use crate::process::{RunEntry, RunJournal};
use crate::role::Process;
use crate::shell::{LoadBalancerShell, WorkerShell};

#[derive(Debug, Default)]
pub struct Reruns {
    may_rerun: BTreeSet<(JobId, u32)>,
    /// Per worker, the chunks that were assigned elsewhere while it was silent. They may run twice
    /// if a delayed request for them still reaches that worker.
    reassigned: BTreeMap<Host, BTreeSet<(JobId, u32)>>,
    views: BTreeMap<Host, LoadBalancerView>,
    /// The last epoch whose grace period has ended.
    grace_ended_in: u64,
    /// The highest request number sent to each boot of a worker in each epoch.
    numbers: BTreeMap<(u64, Host, BootNonce), u64>,
    /// Number of second runs that were allowed.
    pub excused: u64,
}

/// The state of one load balancer.
#[derive(Debug, Default)]
struct LoadBalancerView {
    /// The epoch in which the load balancer acts as primary, and since when. Two load balancers may
    /// act as primary at the same time.
    epoch: Option<(u64, Instant)>,
    /// Log index that the load balancer has reached.
    index: u64,
    /// The last inventory (list of held chunks) from each boot of a worker: its epoch, and the log
    /// index that the load balancer must reach before it can use the inventory.
    inventories: BTreeMap<(Host, u32), (u64, u64)>,
}

impl LoadBalancerView {
    /// Returns true if the load balancer has used an inventory from the worker in this epoch.
    fn has_inventory(&self, machine: &Machine, epoch: u64) -> bool {
        let known = self.inventories.get(&(machine.host, machine.boots));
        known.is_some_and(|(of_epoch, index)| *of_epoch == epoch && *index <= self.index)
    }
}

impl Reruns {
    /// Updates the view of a load balancer. When the grace period of a new primary ends, allows a
    /// second run of the chunks on workers that have sent it no inventory, because the primary then
    /// assigns them elsewhere.
    pub fn on_load_balancer(
        &mut self,
        host: Host,
        shell: &LoadBalancerShell,
        machines: &[Machine],
        history: &History,
        now: Instant,
    ) {
        let view = self.views.entry(host).or_default();
        view.index = shell.core.index();
        let epoch = shell.core.epoch();
        if epoch != view.epoch.map(|(epoch, _)| epoch) {
            view.epoch = epoch.map(|epoch| (epoch, now));
        }

        let Some((epoch, since)) = view.epoch else {
            return;
        };
        if now.since(since) < GRACE || self.grace_ended_in >= epoch {
            return;
        }
        self.grace_ended_in = epoch;

        for machine in machines {
            if view.has_inventory(machine, epoch) {
                continue;
            }
            let Some(Process::Worker(shell)) = machine.process.as_ref() else {
                continue;
            };
            for job in history
                .state
                .jobs_live
                .iter()
                .map(|job| &history.state.jobs[job])
            {
                let held = job
                    .open
                    .iter()
                    .filter(|chunk| holds(shell, job.job, *chunk).is_some());
                self.may_rerun.extend(held.map(|chunk| (job.job, chunk)));
            }
        }
    }

    pub fn on_arrival_at_load_balancer(
        &mut self,
        machines: &[Machine],
        from: Host,
        to: Host,
        message: &Message<'_>,
    ) {
        let Message::Inventory(inventory, _) = message else {
            return;
        };
        let machine = &machines[from.0];
        let view = self.views.entry(to).or_default();
        if view
            .epoch
            .is_some_and(|(epoch, _)| epoch == inventory.epoch)
            && machine.boot == inventory.boot
        {
            let epoch = inventory.epoch;
            // Do not replace an inventory that the load balancer has already used.
            if !view.has_inventory(machine, epoch) {
                view.inventories
                    .insert((from, machine.boots), (epoch, inventory.confirmed_index));
            }
            if view.has_inventory(machine, epoch) {
                self.reassigned.remove(&from);
            }
        }
    }

    /// Called when a primary assigns a range of chunks to a worker.
    pub fn on_dispatch(
        &mut self,
        machines: &[Machine],
        from: Host,
        to: Host,
        request: &WorkerRequest,
        now: Instant,
    ) {
        let epoch = request.epoch;
        let sequence = request.sequence;
        let number = self
            .numbers
            .entry((epoch, to, request.worker_boot))
            .or_default();
        if sequence <= *number {
            return;
        }
        *number = sequence;

        let view = self.views.entry(from).or_default();
        let Some((_, since)) = view.epoch.filter(|(reign, _)| *reign == epoch) else {
            return;
        };
        if now.since(since) < GRACE {
            return;
        }

        let job = request.job_uuid;
        let range = ChunkRange::new(request.first, request.count);
        for machine in machines.iter().filter(|machine| machine.host != to) {
            let Some(Process::Worker(shell)) = machine.process.as_ref() else {
                continue;
            };
            if view.has_inventory(machine, epoch) {
                continue;
            }
            for chunk in range.chunks() {
                if holds(shell, job, chunk).is_some() {
                    self.may_rerun.insert((job, chunk));
                } else {
                    self.reassigned
                        .entry(machine.host)
                        .or_default()
                        .insert((job, chunk));
                }
            }
        }
    }

    /// Called when a request arrives at a worker.
    pub fn on_request_arriving(&mut self, machine: &Machine, request: &WorkerRequest) {
        let Some(Process::Worker(shell)) = machine.process.as_ref() else {
            return;
        };
        let Some(reassigned) = self.reassigned.get(&machine.host) else {
            return;
        };
        if request.epoch < shell.core.epoch() || request.worker_boot != machine.boot {
            return;
        }

        let job = request.job_uuid;
        let range = ChunkRange::new(request.first, request.count);
        let taken = range
            .chunks()
            .map(|chunk| (job, chunk))
            .filter(|place| reassigned.contains(place));
        self.may_rerun.extend(taken);
    }

    pub fn on_effect(&mut self, effect: Effect) {
        let (Effect::Lost { job, range } | Effect::LateResult { job, range }) = effect;
        self.may_rerun
            .extend(range.chunks().map(|chunk| (job, chunk)));
    }

    pub fn on_run(
        &mut self,
        run: &RunEntry,
        machines: &[Machine],
        journal: &RunJournal,
        history: &History,
    ) {
        let job = run.job;
        let chunk = run.chunk;
        // A worker that has not learned of a restore yet continues work that the restored state
        // does not contain.
        let is_current = |machine: &Machine| machine.generation == history.state.generation();
        if !is_current(&machines[run.host.0]) {
            return;
        }

        let is_twin = |other: &&RunEntry| {
            (other.host, other.boot) == (run.host, run.boot)
                && other.ended.is_none()
                && *other != run
        };
        let twin = journal.of_chunk(job, chunk).find(is_twin);
        assert!(
            twin.is_none(),
            "chunk {chunk} of job {job} runs twice at the same time on one worker: {twin:?}"
        );

        // A worker may still start a chunk of a job that was canceled and forgotten.
        let is_blocked = history
            .state
            .jobs
            .get(&job)
            .is_some_and(|job| job.dependencies.blocks(chunk));
        assert!(
            !is_blocked,
            "chunk {chunk} of job {job} starts before the job that it follows"
        );

        // `gangs` checks the attempts of members.
        if run.member.is_some() {
            return;
        }

        let is_excused = self.may_rerun.contains(&(job, chunk));
        let mut why = None;
        if history.ended_state(job, chunk) == Some(ChunkState::Finished) {
            why = Some("it has finished".to_string());
        }
        let current = history.attempt(job, chunk);
        if history.ended_state(job, chunk).is_none() {
            for machine in machines
                .iter()
                .filter(|machine| machine.host != run.host && is_current(machine))
            {
                let Some(Process::Worker(shell)) = machine.process.as_ref() else {
                    continue;
                };
                // A failed earlier attempt does not count: the worker holds it only until the
                // failure is confirmed.
                if let Some((state, attempt)) = holds(shell, job, chunk)
                    && (state != holding::ENDED_BADLY || attempt >= current)
                {
                    why = Some(format!(
                        "{} holds it (state {state}, attempt {attempt})",
                        machine.name
                    ));
                }
            }
        }

        let Some(why) = why else { return };
        assert!(
            is_excused,
            "chunk {chunk} of job {job} starts on {} for attempt {} (current {current}) but {why}",
            machines[run.host.0].name, run.attempt
        );
        self.excused += 1;
    }
}

fn holds(shell: &WorkerShell, job: JobId, chunk: u32) -> Option<(u8, u32)> {
    shell.core.holding_of(job, chunk)
}
