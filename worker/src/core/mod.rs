//! The decisions of a worker: which chunks it accepts, when each starts, and when its result is
//! sent.
//!
//! Load balancers assign chunks for which the worker has credit, that is, free resources. A chunk
//! waits in a queue until its inputs are here, or if it is prefetched, until a chunk of the same
//! job ends. One execution of a chunk in a slot is called a run. Results and outputs of ended
//! chunks are kept until the masters confirm that the results are in the log. A load balancer can
//! take back queued chunks, but not started ones.

#![warn(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]

mod assignment;
mod capability_report;
mod control;
mod cpus;
mod credit;
mod disk;
mod event;
mod gang;
mod gpus;
mod health;
mod invariant;
mod job;
mod lease;
mod life;
mod memory;
mod preemption;
mod query;
mod queue;
mod range;
mod registration;
mod report;
mod requested_saves;
mod result;
mod retry;
mod saves;
mod seed;
mod settings;
mod slots;
mod stop;
mod stop_reason;
mod streaks;

use node::core::{MasterLink, TimerTable};
use wire::machine_use::MachineUse;
use wire::record::{DiskSpace, InputCounts};
use wire::secret::AssignmentProof;
use wire::{
    ChunkRange, ErrorCode, FixedPart, Instant, JobId, Kind, NodeId, PeerId, Role, ToWorker,
    WallTime, WorkerStatus,
};

pub use capability_report::NeededEndpoint;
pub use event::{
    Action, AppendedRun, DiskResource, DiskUsage, Disturbance, Event, HealthCheck, JobDetails,
    JobUser, KeyedRun, OutputPart, Parcel, Refusal, RunEnd, SlotIndex, StartTrouble, StreamRequest,
    Take, Usage,
};
pub use gpus::GpuSample;
pub use settings::{
    COLLECT_TIME_MAX, CoreConfig, DEFAULT_MEMORY, HELD_DURATION_MIN, JOBS_MAX, KILLS_MAX, LeftRun,
    QUEUED_RANGES_MAX, RANGE_READ_INTERVAL, RESULT_HOLD, ServerAddress, UNCONFIRMED_MAX,
};

use assignment::Assignment;
use capability_report::CapabilityReportState;
use cpus::CpuLoads;
use credit::ReportedCredit;
use health::Health;
use job::{StagingState, WorkerJobs};
use lease::Lease;
use query::Queries;
use queue::Queue;
use range::Ranges;
use registration::LoadBalancers;
use result::Results;
use saves::Saves;
use slots::Slots;
use stop::{Activity, EndStage};
use streaks::Streaks;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Timer {
    /// The next heartbeat to masters and load balancers.
    Heartbeat,
    /// Sends a small change of the credit to the load balancers.
    Credit,
    /// Sends the results that are ready.
    Results,
    /// Sends unconfirmed batches of results again.
    Resend,
    /// Removes jobs that have had no chunks here for a while.
    IdleJobs,
    /// Ends chunks of jobs without a program.
    Noops,
    /// The time limit of the run in this slot.
    TimeLimit(SlotIndex),
    /// Sends the warning signal before the time limit to the run in this slot.
    Signal(SlotIndex),
    /// Sends SIGKILL to the run in this slot if it has not ended after SIGTERM, or stops the
    /// reading of its files.
    Deadline(SlotIndex),
    /// Recalls the chunks that are appended to a long run.
    Ranges,
    /// Releases results that were held back.
    Holds,
    /// Returns all chunks of a stopping worker, unless a program is left.
    Return,
    /// Fires at the worker's end time, and again when the wait for its last results times out.
    End,
    /// The next save of the outputs of the run in this slot.
    Save(SlotIndex),
    /// Retries the start of the run in this slot, or the cleaning of the slot.
    Retry(SlotIndex),
}

/// Counts of the attempts that have ended on this worker since its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EndedCounts {
    pub finished: u64,
    pub failed: u64,
    pub canceled: u64,
}

/// The core of a worker.
#[derive(Debug)]
pub struct Worker {
    settings: CoreConfig,
    masters: MasterLink,
    load_balancers: LoadBalancers,
    assignment: Assignment,
    jobs: WorkerJobs,
    queue: Queue,
    ranges: Ranges,
    slots: Slots,
    cpus: CpuLoads,
    results: Results,
    lease: Lease,
    members: gang::Members,
    queries: Queries,
    saves: Saves,
    streaks: Streaks,
    kind: ::job::WorkerKind,
    reported: ReportedCredit,
    is_disk_low: bool,
    is_disk_stalled: bool,
    health: Health,
    disk_space: DiskSpace,
    /// The last measured use of the machine's CPUs and memory.
    machine: MachineUse,
    /// See `LeaderHeartbeat::is_ready`.
    is_ready: bool,
    is_stopping: bool,
    /// True while an operator wants this worker to finish its runs and restart.
    must_restart: bool,
    lifetime: EndStage,
    activity: Activity,
    inputs: InputCounts,
    capability_report: CapabilityReportState,
    timers: TimerTable<Timer>,
    /// Time at which the leaky bucket that limits early heartbeats is empty.
    reports_drained_at: Instant,
    /// The id of the last run.
    last_run: u64,
    ended: EndedCounts,
}

impl Worker {
    pub fn new(mut settings: CoreConfig, now: Instant) -> Self {
        settings.offer.runs_containers = settings.containers.is_some();
        let kind = ::job::WorkerKind::new(
            settings.slots.saturating_mul(1_000),
            settings.memory,
            None,
            &settings.offer,
        );

        let mut timers = TimerTable::default();
        if let Some(end) = settings.ends_at {
            timers.set(Timer::End, end);
        }
        timers.set(Timer::Heartbeat, now + settings.heartbeat_interval);

        Self {
            masters: registration::master_link(&settings, now),
            load_balancers: LoadBalancers::new(&settings),
            assignment: Assignment::default(),
            jobs: WorkerJobs::default(),
            queue: Queue::default(),
            ranges: Ranges::default(),
            slots: Slots::new(&kind.total),
            cpus: CpuLoads::new(&settings.cpus),
            results: Results::default(),
            lease: Lease::default(),
            members: gang::Members::default(),
            queries: Queries::default(),
            saves: Saves::new(&settings.left, now),
            streaks: Streaks::default(),
            kind,
            reported: ReportedCredit::default(),
            is_disk_low: false,
            is_disk_stalled: false,
            health: Health::default(),
            disk_space: DiskSpace::default(),
            machine: MachineUse::default(),
            is_ready: settings.masters.is_empty(),
            is_stopping: false,
            must_restart: false,
            lifetime: EndStage::Running,
            activity: Activity::new(now),
            inputs: InputCounts::default(),
            capability_report: CapabilityReportState::default(),
            timers,
            reports_drained_at: now,
            last_run: settings.left.len() as u64,
            ended: EndedCounts::default(),
            settings,
        }
    }

    /// Handles one event, and appends the actions to perform, in order.
    pub fn step(&mut self, event: Event<'_>, now: Instant, actions: &mut Vec<Action>) {
        let leader = self.masters.leader();
        let has_left = self.load_balancers.has_left;
        let first_action = actions.len();
        self.check_lease(now);

        match event {
            Event::Received { from, .. } if has_left && self.load_balancers.contains(from) => {}
            Event::ConnectingMaster { peer, address } => {
                self.masters.on_connecting(peer, address.clone(), actions)
            }
            Event::Connecting { peer, endpoint } => self.on_connecting(peer, endpoint, actions),
            Event::Connected { peer, endpoint } => self.on_connected(peer, endpoint, now, actions),
            Event::Received { from, frame } => self.on_frame(from, frame, now, actions),
            Event::Staged { job } => self.on_staged(job),
            Event::CopiesMeasured {
                job,
                size,
                free_bytes,
            } => self.on_copies_measured(job, size, free_bytes),
            Event::StageFailed { job, is_temporary } => {
                self.on_stage_failed(job, is_temporary, now, actions)
            }
            Event::UserRefused { job, refusal } => self.on_user_refused(job, refusal, now, actions),
            Event::PortsBound {
                job,
                chunk,
                address,
            } => self.on_ports_bound(job, chunk, address, now, actions),
            Event::MergeFailed { run } => self.on_merge_failed(run),
            Event::FilesNotSaved { slot, save } => self.end_requested_save(slot, save, false),
            Event::Keyed { run, keyed } => self.on_keyed(run, keyed),
            Event::StartFailed { run, trouble, at } => {
                self.on_start_failed(run, trouble, at, now, actions)
            }
            Event::SlotProcessEnded { slot } => {
                self.end_pause(slot, now);
            }
            Event::Exited {
                run,
                end,
                usage,
                at,
            } => self.on_exited(run, end, usage, at, now, actions),
            Event::SlotReset { run } => self.on_slot_reset(run),
            Event::Recalled { slot, first } => self.on_recalled(slot, first),
            Event::Unsignaled { run } => self.on_unsignaled(run),
            Event::Collected { run, is_kept } => self.on_collected(run, is_kept, now, actions),
            Event::CleanFailed { run, is_kept } => self.on_clean_failed(run, is_kept, now),
            Event::Uploaded {
                file,
                contents,
                references,
                parcels,
            } => {
                self.results.on_uploaded(file, contents, parcels, now);
                self.on_saves_stored(file, contents, references, parcels, now, actions);
            }
            Event::Ask { request, query } => self.on_ask(request, query, actions),
            Event::Stop => self.on_stop(now, actions),
            Event::SlotSignaled { slot } => self.return_runs(|other| other == slot, now, actions),
            Event::DiskLow { is_low } => self.on_disk_low(is_low, actions),
            Event::DiskStalled { is_stalled } => self.is_disk_stalled = is_stalled,
            Event::HealthChecked { check, failure } => self.on_health_checked(check, failure, now),
            Event::InputsAwaited { runs } => self.on_inputs_awaited(runs, now, actions),
            Event::SpaceMeasured { space } => self.disk_space = space,
            Event::DiskMeasured { usage } => self.on_disk_measured(usage, actions),
            Event::FailedOnFullDisk { run, usage } => self.on_failed_on_full_disk(run, usage),
            Event::Measured { loads } => self.on_measured(loads),
            Event::MachineMeasured { machine, resident } => {
                self.machine = machine;
                let available = machine.memory.saturating_sub(machine.memory_used);
                self.slots.on_memory_measured(available, resident);
            }
            Event::GpusMeasured { sample } => self.slots.gpus.on_sample(sample),
            Event::ClockOffset { offset_us } => self.lease.clock_offset_us = offset_us,
            Event::InputsCounted { counts } => self.inputs = counts,
            Event::Dialed { unreachable } => self.capability_report.on_dialed(unreachable),
            Event::Disturbed { run, by } => self.slots.disturb(by, |held| held.run == run),
            Event::Abandoned { run } => self.on_abandoned(run, now, actions),
            Event::Unkeyed { run } => self.on_unkeyed(run),
            Event::JobDisturbed { job, by } => self
                .slots
                .disturb(by, |held| held.job == job && held.result.is_none()),
            Event::Tick { at } => self.on_tick(at, now, actions),
        }
        self.execute_deferred(now, actions);

        if self.masters.leader() != leader {
            self.review_health(now);
            self.resend_all_results(now, actions);
            self.request_lease(now, actions);
            self.capability_report.send_again();
        }
        if self.is_disk_low {
            // Drop idle jobs: their cached inputs may be the only space that can be freed.
            while let Some(idle) = self.jobs.longest_idle() {
                self.remove_job(idle, actions);
            }
        }

        self.start_chunks(now, actions);
        self.review_members(now, actions);
        self.expect_noops(now);

        if has_left {
            // Any message would make a load balancer treat this worker as a new one.
            let mut added = actions.split_off(first_action);
            added.retain(|action| {
                !matches!(action, Action::Send { to, .. } if self.load_balancers.contains(*to))
            });
            actions.append(&mut added);
        }
    }

    /// Returns the time at which the core needs its next `Tick`. Any event may change it.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers
            .next_deadline()
            .into_iter()
            .chain(self.masters.next_deadline())
            .min()
    }

    pub fn node(&self) -> NodeId {
        self.settings.node
    }

    /// True if the leader has confirmed that the primary load balancer reaches this worker, or if
    /// there are no masters.
    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Returns the number of CPUs offered to chunks.
    pub fn slot_count(&self) -> u32 {
        self.settings.slots
    }

    pub fn ended(&self) -> EndedCounts {
        self.ended
    }

    pub fn running_count(&self) -> usize {
        self.slots.run_count()
    }

    /// Returns the number of chunks that are waiting for a slot.
    pub fn queued_count(&self) -> u64 {
        self.queue.chunk_count()
    }

    /// Returns the number of ended chunks whose results are not yet confirmed.
    pub fn unconfirmed_count(&self) -> usize {
        self.results.len()
    }

    /// Returns the queued chunks, and a number that changes whenever chunks are added.
    pub fn queued(&self) -> (u64, impl Iterator<Item = (JobId, ChunkRange)>) {
        let entries = self.queue.entries();
        (
            self.queue.changes(),
            entries.map(|queued| (queued.job, queued.range)),
        )
    }

    /// True while the files of a job are being fetched.
    pub fn is_staging(&self) -> bool {
        let mut jobs = self.jobs.all();
        jobs.any(|(_, job)| job.staging == StagingState::Fetching)
    }

    /// True while outputs of ended chunks are being uploaded.
    pub fn is_uploading(&self) -> bool {
        self.results.is_uploading()
    }

    /// True if the chunk is queued, runs, or has an unconfirmed result on this worker. Used by the
    /// simulator's checkers.
    pub fn holds(&self, job: JobId, chunk: u32) -> bool {
        let has_chunk = self
            .jobs
            .at(job)
            .is_some_and(|job| job.held.contains(chunk));
        has_chunk && !self.jobs.is_seed(job)
    }

    /// Returns the state and attempt number of a chunk if this worker holds it. Used by the
    /// simulator's checkers.
    pub fn holding_of(&self, job: JobId, chunk: u32) -> Option<(u8, u32)> {
        if !self.holds(job, chunk) {
            return None;
        }

        let mut items = self.held_items();
        let item = items.find(|item| item.job() == job && item.range().contains(chunk))?;
        Some((item.state, item.attempt))
    }

    /// Returns the proof for the masters that the chunk in this slot was assigned to this worker.
    pub fn proof_for(&self, slot: SlotIndex) -> Option<AssignmentProof> {
        let (_, run) = self.slots.runs().find(|(other, _)| *other == slot)?;
        let epoch = run.origin.epoch;
        let seal = run.origin.seal;
        Some(AssignmentProof {
            chunk: run.chunk,
            attempt: run.attempt,
            epoch,
            range: seal.range(),
            mac: seal.mac,
        })
    }

    /// The highest epoch seen.
    pub fn epoch(&self) -> u64 {
        self.assignment.epoch
    }

    /// False while no chunk may start.
    fn starts_chunks(&self) -> bool {
        let is_leaving =
            self.is_stopping || self.must_restart || self.lifetime != EndStage::Running;
        !self.is_disk_low && !self.is_disk_stalled && self.health.failure().is_none() && !is_leaving
    }

    fn on_frame(&mut self, from: PeerId, frame: &[u8], now: Instant, actions: &mut Vec<Action>) {
        if !self.masters.screen(from, frame, actions) {
            return;
        }
        let message = match ToWorker::decode(frame) {
            Ok(message) => message,
            Err(error) => {
                let refusal = wire::refusal(self.settings.node, frame, error);
                return actions.extend(refusal.map(|frame| Action::Send { to: from, frame }));
            }
        };

        let kind = message.kind();
        let role = self.role_of(from);
        match message {
            ToWorker::Error(error, detail) if role == Some(Role::Master) => {
                self.on_master_error(from, &error, detail, now, actions);
            }
            // Errors from load balancers need no reaction.
            ToWorker::Error(..) => {}
            ToWorker::FileRequest(request, _) => {
                let detail = format!("no file {} on this worker", request.file_uuid);
                self.refuse(
                    from,
                    ErrorCode::FileUnknown,
                    Some(kind),
                    request.request,
                    JobId::NIL,
                    &detail,
                    actions,
                );
            }
            // Only peers that this worker has connected to may send the other messages.
            _ if !role.is_some_and(|role| kind.senders().contains(&role)) => {
                self.refuse_sender(from, kind, role, actions);
            }
            _ if self.defer(from, frame, &message, actions) => {}
            ToWorker::WorkerRequest(request, body) => {
                self.on_worker_request(from, &request, body, now, actions)
            }
            ToWorker::Retract(retract, _) => self.on_retract(from, &retract, now, actions),
            ToWorker::Kill(kill, _) => self.on_kill(from, &kill, now, actions),
            ToWorker::InventoryRequest(request, _) => {
                self.on_inventory_request(from, request.epoch, now, actions)
            }
            ToWorker::NodeWelcome(welcome, body) => {
                self.on_welcome(from, &welcome, body, now, actions)
            }
            ToWorker::LeaderHeartbeat(heartbeat, _) => {
                self.masters.on_leader_heartbeat(from, &heartbeat, now);
                self.on_restart_order(heartbeat.must_restart, actions);
                if heartbeat.is_leader {
                    self.lease.is_holder = heartbeat.is_holder;
                    self.is_ready = heartbeat.is_ready;
                    if !heartbeat.has_storage {
                        self.health.outage_at = now;
                    }
                }
            }
            ToWorker::LeaseReply(reply, body) => self.on_lease_reply(&reply, body, now, actions),
            ToWorker::GangChanged(changed, _) => {
                self.lease.has_news |= changed.boot == self.settings.boot
            }
            ToWorker::ResultConfirmed(confirmed, _) => {
                self.on_result_confirmed(confirmed.batch, confirmed.index, now, actions);
            }
            ToWorker::Answer(answer, body) => self.on_answer(&answer, body, actions),
            ToWorker::ReadOutput(request, _) => self.on_read_output(from, &request, actions),
            ToWorker::RequeueChunk(request, _) => self.on_requeue(from, &request, now, actions),
            ToWorker::SignalChunk(request, _) => self.on_signal(from, &request, actions),
            ToWorker::SaveChunk(request, _) => self.on_save_chunk(from, &request, now, actions),
            ToWorker::OpenStream(request, body) => {
                self.on_open_stream(from, &request, body, now, actions)
            }
        }
    }

    /// Refuses a message that this peer may not send.
    fn refuse_sender(
        &self,
        from: PeerId,
        kind: Kind,
        role: Option<Role>,
        actions: &mut Vec<Action>,
    ) {
        let from_whom = role.map_or("a peer that it did not connect to", Role::word);
        let detail = format!("a worker does not accept {} from {from_whom}", kind.name());
        self.refuse(
            from,
            ErrorCode::NotAllowed,
            Some(kind),
            0,
            JobId::NIL,
            &detail,
            actions,
        );
    }

    fn on_tick(&mut self, at: WallTime, now: Instant, actions: &mut Vec<Action>) {
        self.connect_load_balancers(actions);
        self.masters.tick(now, actions);
        self.age_streaks(now);

        while let Some(timer) = self.timers.pop_due(now) {
            match timer {
                Timer::Heartbeat => self.on_heartbeat_due(now, actions),
                Timer::Credit => self.send_credit(0, &[], now, actions),
                Timer::End => self.on_end(now, actions),
                Timer::Results => self.report_results(now, actions),
                Timer::Resend => self.resend_results(now, actions),
                Timer::IdleJobs => self.remove_idle_jobs(now, actions),
                Timer::Noops => self.end_noops(at),
                Timer::TimeLimit(slot) => self.on_time_limit(slot, now, actions),
                Timer::Signal(slot) => self.send_signal(slot, actions),
                Timer::Deadline(slot) => self.on_deadline(slot, actions),
                Timer::Holds => self.release_holds(now),
                // `review_ranges` follows.
                Timer::Ranges => {}
                Timer::Return => self.return_all(actions),
                Timer::Retry(slot) => self.on_retry_due(slot, at, now, actions),
                Timer::Save(slot) => self.save_run(slot, at, now, actions),
            }
        }

        self.review_ranges(now, actions);
        self.report_results_if_due(now, actions);
        self.request_lease_if_due(now, actions);
        self.send_credit_if_due(now, actions);
        self.send_capability_report_if_due(now, actions);
    }

    /// Returns a status with only the fields that describe the worker itself. The caller fills in
    /// the rest.
    fn status(&self) -> WorkerStatus {
        WorkerStatus {
            boot: self.settings.boot,
            epoch: self.assignment.epoch,
            seen_sequence: self.assignment.seen,
            confirmed_index: self.assignment.confirmed_index,
            is_full: self.is_disk_low,
            is_stalled: self.is_disk_stalled,
            is_unhealthy: self.health.failure().is_some(),
            is_leaderless: self.health.is_leaderless() && self.queued_count() == 0,
            ..WorkerStatus::DEFAULT
        }
    }

    fn send(&self, to: PeerId, message: impl FixedPart, body: &[u8], actions: &mut Vec<Action>) {
        actions.push(Action::Send {
            to,
            frame: message.frame(self.settings.node, body),
        });
    }

    fn send_to_load_balancers(
        &self,
        message: impl FixedPart,
        body: &[u8],
        actions: &mut Vec<Action>,
    ) {
        let frame = message.frame(self.settings.node, body);
        for to in self.load_balancers.peers() {
            actions.push(Action::Send {
                to,
                frame: frame.clone(),
            });
        }
    }

    fn refuse(
        &self,
        to: PeerId,
        code: ErrorCode,
        regarding: Option<Kind>,
        request: u64,
        job: JobId,
        detail: &str,
        actions: &mut Vec<Action>,
    ) {
        let frame = wire::error_frame(self.settings.node, code, regarding, request, job, detail);
        actions.push(Action::Send { to, frame });
    }
}
