//! The simulated shell of a worker. Programs are simulated; file transfers use the real code of
//! `content`.

mod file_requests;
mod members;
mod ranges;

use std::collections::{BTreeMap, VecDeque};

use wire::job::Input;
use wire::machine_use::MachineUse;
use wire::record::{NodeRecord, WorkerOffer};
use wire::result::Bundle;
use wire::{
    AccountId, Duration, FileClass, FileId, FixedPart, Instant, JobId, PeerId, Resources, Role,
    ToClient, WallTime,
};
use worker::core::{
    Action, CoreConfig, Event, GpuSample, JobDetails, Parcel, RunEnd, ServerAddress, SlotIndex,
    StartTrouble, Take, Usage, Worker,
};

use self::ranges::SimSlot;
use super::storage::GRACE_PERIOD;
use crate::context::{SimSettings, TurnContext};
use crate::network::{self, Host};
use crate::process::{Behaviour, Ending, RunEntry, RunNumber, SimMember};
use crate::transfer::{SimDownload, SimUpload};

/// Maximum number of runs whose outputs are stored in one file.
const RUNS_PER_FILE_MAX: usize = 16;

/// How often the output of a running program is saved. Short, because most simulated programs run
/// for about 20 ms or less.
const SAVE_INTERVAL: Duration = Duration::from_millis(5);

/// How many starts in a thousand fail in a random run.
const FAILED_STARTS_PER_MILLE: u64 = 20;

/// An event that the shell delivers after a delay.
#[derive(Debug)]
enum Delayed {
    Connecting {
        server: Host,
    },
    Connected {
        server: Host,
    },
    Exited {
        run: u64,
        end: RunEnd,
    },
    Collected {
        run: u64,
        is_kept: bool,
    },
    Staged {
        job: JobId,
    },
    Reports {
        slot: SlotIndex,
    },
    /// A run that is waiting for an upload repeats its file request.
    Ask {
        run: u64,
    },
}

/// A chunk whose program is about to be started.
#[derive(Clone, Copy, Debug)]
struct SimStart {
    job: JobId,
    chunk: u32,
    attempt: u32,
    lease_end: Option<Instant>,
    member: Option<SimMember>,
}

#[derive(Debug)]
struct SimProgram {
    number: RunNumber,
    job: JobId,
    chunk: u32,
    behaviour: Behaviour,
    started_at: Instant,
    /// How the run ends as soon as it is thawed.
    frozen_end: Option<RunEnd>,
    /// Set while the run waits for an upload: how it will end, and how long it will then take.
    blocked: Option<(RunEnd, Duration)>,
}

/// The resources that a run uses, according to its job and the action that started it.
#[derive(Debug)]
pub struct SimUse {
    pub is_preemptible: bool,
    pub account: AccountId,
    pub resources: Resources,
    /// The positions of the run's GPUs.
    pub devices: Vec<u32>,
}

/// The inputs of a job that are being fetched.
#[derive(Debug)]
struct Staging {
    /// Indices of the inputs to fetch.
    missing: VecDeque<usize>,
    download: Option<SimDownload>,
}

#[derive(Debug)]
pub struct WorkerShell {
    pub core: Worker,
    identity: SimSettings,
    jobs: BTreeMap<JobId, JobDetails>,
    programs: BTreeMap<u64, SimProgram>,
    slots: BTreeMap<SlotIndex, SimSlot>,
    /// The last run whose outputs its slot has collected.
    reset_run: Option<u64>,
    /// The resources that each run uses, from its start until its program has ended.
    pub uses: BTreeMap<u64, SimUse>,
    /// The runs whose last start has failed.
    unstarted: BTreeMap<u64, SimStart>,
    delayed: BTreeMap<u64, Delayed>,
    delayed_count: u64,
    /// The storage nodes listed by the masters.
    storages: Vec<Host>,
    staging: BTreeMap<JobId, Staging>,
    /// Collected output of each run.
    kept: BTreeMap<u64, Vec<u8>>,
    upload_queue: VecDeque<(JobId, u64)>,
    upload: Option<(SimUpload, Vec<(u64, Bundle)>)>,
    transfers: u64,
    /// The uploads for the workspace of each job.
    uploads: BTreeMap<JobId, Vec<FileId>>,
    /// For each open query about a workspace: its job, and the number of uploads that were known.
    queries: BTreeMap<u64, (JobId, usize)>,
    /// The load balancers to which the worker is connected.
    load_balancers: Vec<Host>,
    /// Starts and ends of programs, for the trace.
    pub notes: Vec<String>,
}

impl WorkerShell {
    pub fn start(identity: &SimSettings, context: &TurnContext<'_>) -> Self {
        let server = |host: &Host| ServerAddress {
            endpoint: network::endpoint(*host),
            key: None,
        };
        let hardware = &identity.hardware;
        let ends_at = hardware.ends_at.filter(|end| context.now < *end);
        let wall_time = |at: Instant| WallTime(context.wall.0 + (at.0 - context.now.0));

        let mut settings = CoreConfig {
            generation: identity.generation,
            name: identity.name.clone(),
            public_key: identity.key,
            masters: identity
                .masters
                .iter()
                .map(|host| crate::context::master(*host))
                .collect(),
            load_balancers: identity.load_balancers.iter().map(server).collect(),
            receipt_age_max: GRACE_PERIOD / 2,
            grace_max: if identity.is_random {
                Duration::from_secs(2)
            } else {
                Duration::from_secs(120)
            },
            memory: hardware.memory,
            offer: WorkerOffer {
                ends_at: ends_at.map(wall_time),
                ..hardware.offer.clone()
            },
            ends_at,
            ..CoreConfig::new(identity.node, identity.boot, hardware.cpus)
        };
        if identity.is_random {
            settings.save_interval = SAVE_INTERVAL;
        }

        Self {
            core: Worker::new(settings, context.now),
            identity: identity.clone(),
            jobs: BTreeMap::new(),
            programs: BTreeMap::new(),
            slots: BTreeMap::new(),
            reset_run: None,
            uses: BTreeMap::new(),
            unstarted: BTreeMap::new(),
            delayed: BTreeMap::new(),
            delayed_count: 0,
            storages: Vec::new(),
            staging: BTreeMap::new(),
            kept: BTreeMap::new(),
            upload_queue: VecDeque::new(),
            upload: None,
            transfers: 0,
            uploads: BTreeMap::new(),
            queries: BTreeMap::new(),
            load_balancers: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Returns the number of chunks that are queued, running, or have unconfirmed results.
    pub fn held_count(&self) -> u64 {
        self.core.queued_count()
            + self.core.running_count() as u64
            + self.core.unconfirmed_count() as u64
    }

    pub fn is_preemptible(&self, job: JobId) -> bool {
        let details = self.jobs.get(&job);
        details.is_some_and(|it| it.spec.requirements.is_preemptible)
    }

    pub fn receive(&mut self, from: PeerId, frames: &[Vec<u8>], context: &mut TurnContext<'_>) {
        let Some((first, content)) = frames.split_first() else {
            return;
        };
        let (host, _) = network::resolve(from);
        if self.storages.contains(&host) {
            return self.receive_from_storage(host, first, content, context);
        }
        if !self.receive_news(first, context) {
            self.step(Event::Received { from, frame: first }, context);
        }
    }

    pub fn due(&mut self, number: u64, context: &mut TurnContext<'_>) {
        match self.delayed.remove(&number).expect("a timer expires once") {
            Delayed::Connecting { server } => {
                let endpoint = &network::endpoint(server);
                self.step(
                    Event::Connecting {
                        peer: network::server(server),
                        endpoint,
                    },
                    context,
                );
            }
            Delayed::Connected { server } => self.connected(server, context),
            Delayed::Exited { run, end } => self.exited(run, end, context),
            Delayed::Collected { run, is_kept } => {
                self.step(Event::Collected { run, is_kept }, context)
            }
            Delayed::Staged { job } => self.step(Event::Staged { job }, context),
            Delayed::Reports { slot } => self.deliver_reports(slot, context),
            Delayed::Ask { run } => self.ask(run, context),
        }
    }

    pub fn tick(&mut self, context: &mut TurnContext<'_>) {
        self.continue_transfers(context);
        self.measure_neighbour(context);
        self.step(
            Event::Tick {
                at: WallTime(context.wall.0),
            },
            context,
        );
        if self.core.is_over() {
            // Another process replaces this one, as in the next allocation of a batch system.
            self.stop(context);
            context.crashes_machine = true;
        }
    }

    /// Reports what another person's program occupies. Simulated chunks touch no memory.
    fn measure_neighbour(&mut self, context: &mut TurnContext<'_>) {
        let hardware = &self.identity.hardware;
        let Some(neighbour) = hardware.neighbour else {
            return;
        };
        let is_running = context.now < neighbour.ends_at;

        let gpus = 0..hardware.offer.gpus;
        let sample = GpuSample {
            listed: gpus.map(|gpu| is_running && gpu < neighbour.gpus).collect(),
            unlisted: Vec::new(),
        };
        let machine = MachineUse {
            cpus: hardware.cpus,
            memory: hardware.memory,
            memory_used: if is_running { neighbour.memory } else { 0 },
            ..MachineUse::default()
        };

        let resident = &BTreeMap::new();
        self.step(Event::GpusMeasured { sample }, context);
        self.step(Event::MachineMeasured { machine, resident }, context);
    }

    pub fn reconnected(&mut self, server: Host, context: &mut TurnContext<'_>) {
        if self.load_balancers.contains(&server) {
            self.connected(server, context);
        }
    }

    fn connected(&mut self, server: Host, context: &mut TurnContext<'_>) {
        let endpoint = &network::endpoint(server);
        self.step(
            Event::Connected {
                peer: network::server(server),
                endpoint,
            },
            context,
        );
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let upload = self
            .upload
            .as_ref()
            .and_then(|(upload, _)| upload.next_deadline());
        let downloads = self
            .staging
            .values()
            .filter_map(|staging| staging.download.as_ref()?.next_deadline());
        self.core
            .next_deadline()
            .into_iter()
            .chain(upload)
            .chain(downloads)
            .min()
    }

    pub fn check_invariants(&self) {
        self.core.check_invariants();
    }

    pub fn crash(self, context: &mut TurnContext<'_>) {
        for program in self.programs.into_values() {
            context
                .journal
                .end(program.number, context.now, Ending::Killed);
        }
    }

    /// Sends the last messages. The caller then ends the process.
    pub fn stop(&mut self, context: &mut TurnContext<'_>) {
        self.step(Event::Stop, context);
        self.core
            .farewell()
            .into_iter()
            .for_each(|(to, frame)| context.send(to, frame));
    }

    fn step(&mut self, event: Event<'_>, context: &mut TurnContext<'_>) {
        let mut actions = Vec::new();
        self.core.step(event, context.now, &mut actions);
        for action in actions {
            self.perform(action, context);
        }
    }

    fn perform(&mut self, action: Action, context: &mut TurnContext<'_>) {
        match action {
            Action::Send { to, frame } => context.send(to, frame),
            Action::ConnectMaster { address } => {
                let peer = crate::context::connect(&address);
                self.step(
                    Event::ConnectingMaster {
                        peer,
                        address: &address,
                    },
                    context,
                );
            }
            Action::Connect { server } => self.connect(&server, context),
            Action::Disconnect { .. } | Action::Answered { .. } => {}
            Action::Remember { contacts } => context.generation = Some(contacts.generation),
            Action::UseStorage { nodes } => self.use_storage(&nodes, context),
            Action::AddJob { details } => {
                self.jobs.insert(details.id, *details);
            }
            Action::Stage { job } => self.stage(job, context),
            Action::RemoveJob { job } => {
                self.jobs.remove(&job);
                self.staging.remove(&job);
                self.uploads.remove(&job);
            }
            Action::Start {
                run,
                job,
                chunk,
                attempt,
                slot,
                memory,
                cpus: _,
                cpus_milli,
                gpus,
                lease_end,
                gang,
            } => {
                self.slots.insert(slot, SimSlot::new(job, run));
                let member = gang.map(|gang| SimMember {
                    secret: gang.secret,
                    rank: gang.rank,
                    width: gang.members.len(),
                });
                if member.is_some_and(|member| member.rank == 0) {
                    self.kept.insert(run, b"member 0\n".to_vec());
                }

                let JobDetails { spec, account, .. } = &self.jobs[&job];
                let resources = Resources {
                    cpus_milli: cpus_milli.into(),
                    memory: memory.unwrap_or(self.identity.hardware.offer.default_memory),
                    gpus_milli: spec.requirements.gpus_milli,
                    named: spec.requirements.named.clone(),
                };
                self.uses.insert(
                    run,
                    SimUse {
                        account: *account,
                        resources,
                        devices: gpus,
                        is_preemptible: spec.requirements.is_preemptible,
                    },
                );

                self.try_start(
                    run,
                    SimStart {
                        job,
                        chunk,
                        attempt,
                        lease_end: lease_end.map(Instant),
                        member,
                    },
                    context,
                );
            }
            Action::Append { slot, runs } => self.append(slot, runs, context),
            Action::Recall { slot } => self.recall(slot, context),
            Action::Renew {
                run,
                lease_end,
                slot: _,
            } => self.renew(run, Instant(lease_end), context),
            Action::StartAgain { run, slot: _ } => {
                let start = self
                    .unstarted
                    .remove(&run)
                    .expect("only a failed start is retried");

                self.try_start(run, start, context);
            }
            Action::Clean { .. } | Action::Evict { .. } => {
                unreachable!("the simulated disk is never full")
            }
            // Simulated programs ignore warning signals, and their outputs are collected at once.
            Action::Signal { .. } | Action::StopCollecting { .. } => {}
            Action::Terminate { run, .. } => {
                // Some programs ignore the signal.
                if !context.random.happens(100) {
                    let end = RunEnd::Signal(15);
                    self.delay(100, 5_000, Delayed::Exited { run, end }, context);
                }
            }
            Action::Kill { run, slot: _ } => {
                let end = RunEnd::Signal(9);
                self.delay(50, 1_000, Delayed::Exited { run, end }, context);
            }
            Action::Collect { run, take, slot: _ } => self.collect(run, take, context),
            Action::Save {
                run,
                save,
                slot: _,
                is_checkpoint: _,
            } => self.save(run, save, context),
            Action::ForgetSave { .. } => {}
            Action::BindPorts { job, chunk, .. } => self.bind_ports(job, chunk, context),
            Action::ClosePorts { .. } => {}
            Action::Upload { job, run } | Action::Merge { job, run, .. } => {
                self.upload_queue.push_back((job, run));
                self.continue_transfers(context);
            }
            Action::Release { run } => {
                self.kept.remove(&run);
            }
            // No simulated client opens a stream.
            Action::OpenStream(_) => {}
            // Simulated programs write only when they end.
            Action::SendOutput { to, answer, .. } => {
                context.send(to, answer.frame(self.identity.node, b""))
            }
        }
    }

    fn renew(&mut self, run: u64, lease_end: Instant, context: &mut TurnContext<'_>) {
        if let Some(start) = self.unstarted.get_mut(&run) {
            start.lease_end = Some(lease_end);
        }

        let Some(program) = self.programs.get_mut(&run) else {
            return;
        };
        context.journal.leases.insert(program.number, lease_end);
        if let Some(end) = program.frozen_end.take() {
            self.delay(50, 1_000, Delayed::Exited { run, end }, context);
        }
    }

    fn connect(&mut self, server: &ServerAddress, context: &mut TurnContext<'_>) {
        let server = network::host_at(&server.endpoint).expect("all endpoints are simulated");
        self.load_balancers.push(server);
        self.delay_by(
            Duration::from_micros(1),
            Delayed::Connecting { server },
            context,
        );
        self.delay(100, 3_000, Delayed::Connected { server }, context);
    }

    fn collect(&mut self, run: u64, take: Take, context: &mut TurnContext<'_>) {
        self.unstarted.remove(&run);
        self.uses.remove(&run);
        let is_kept = match take {
            Take::Everything
            | Take::PartialOutputs
            | Take::Checkpoint
            | Take::Streams
            | Take::Heads => self.kept.contains_key(&run),
            Take::Nothing => {
                self.kept.remove(&run);
                false
            }
        };
        if self.reset_run == Some(run) {
            return self.step(Event::Collected { run, is_kept }, context);
        }
        self.delay(20, 500, Delayed::Collected { run, is_kept }, context);
    }

    fn save(&mut self, run: u64, save: u64, context: &mut TurnContext<'_>) {
        // The run may have ended without a report yet.
        let Some(&SimProgram { job, .. }) = self.programs.get(&run) else {
            return;
        };
        let written = format!("job {job} so far: {:?}\n", context.now);
        self.kept.insert(save, written.into_bytes());
        self.upload_queue.push_back((job, save));
        self.continue_transfers(context);
    }

    fn delay(&mut self, min_us: u64, max_us: u64, delayed: Delayed, context: &mut TurnContext<'_>) {
        let delay = Duration::from_micros(context.random.between(min_us, max_us));
        self.delay_by(delay, delayed, context);
    }

    fn delay_by(&mut self, delay: Duration, delayed: Delayed, context: &mut TurnContext<'_>) {
        self.delayed_count += 1;
        self.delayed.insert(self.delayed_count, delayed);
        context.after(delay, self.delayed_count);
    }

    fn try_start(&mut self, run: u64, start: SimStart, context: &mut TurnContext<'_>) {
        if !self.identity.is_random || !context.random.happens(FAILED_STARTS_PER_MILLE) {
            return self.start_program(run, start, context);
        }
        let troubles = [
            StartTrouble::NoResources,
            StartTrouble::EngineAway,
            StartTrouble::NoMount,
        ];
        let trouble = troubles[context.random.between(0, 2) as usize];
        context.note(&mut self.notes, || {
            format!("cannot start run {run}: {trouble:?}")
        });
        self.unstarted.insert(run, start);
        let at = WallTime(context.wall.0);
        self.report_end(run, Event::StartFailed { run, trouble, at }, false, context);
    }

    fn start_program(&mut self, run: u64, start: SimStart, context: &mut TurnContext<'_>) {
        let SimStart {
            job,
            chunk,
            attempt,
            lease_end,
            member,
        } = start;
        let details = self.jobs.get(&job).expect("the core sent the job first");
        assert!(
            chunk < details.chunk_count,
            "job {job} has no chunk {chunk}"
        );

        let behaviour = match Behaviour::parse(&details.spec.command.arguments)
            .expect("the job's body is intact")
        {
            _ if self
                .identity
                .hardware
                .breaks_at
                .is_some_and(|at| at <= context.now) =>
            {
                Behaviour {
                    fail_per_mille: 1_000,
                    ..Behaviour::default()
                }
            }
            behaviour => behaviour,
        };

        context.note(&mut self.notes, || {
            format!(
                "starts {}[{chunk}], attempt {attempt}",
                wire::hex(&job.0[12..])
            )
        });
        let number = context.journal.start(RunEntry {
            host: self.identity.host,
            worker: self.identity.node,
            boot: self.identity.boot,
            job,
            shown_job: details.shown_id(),
            chunk,
            attempt,
            member,
            started_at: context.now,
            ended: None,
        });

        if let Some(lease_end) = lease_end {
            context.journal.leases.insert(number, lease_end);
        }

        if context.random.happens(behaviour.output_per_mille) {
            let line = format!("job {job} chunk {chunk} attempt {attempt}\n");
            self.kept.insert(
                run,
                line.repeat(context.random.between(1, 20) as usize)
                    .into_bytes(),
            );
        }
        let fails = context.random.happens(behaviour.fail_per_mille)
            || u64::from(attempt) <= behaviour.fail_attempt_max;

        let end = RunEnd::Code(if fails { 3 } else { 0 });
        let program = SimProgram {
            number,
            job,
            chunk,
            behaviour,
            started_at: context.now,
            frozen_end: None,
            blocked: Some((end, behaviour.duration(chunk, context.random))),
        };
        self.programs.insert(run, program);
        self.ask(run, context);
    }

    fn exited(&mut self, run: u64, end: RunEnd, context: &mut TurnContext<'_>) {
        let Some(end) = self.end_in_gang(run, end, context) else {
            return;
        };
        // A program may exit by itself before a signal arrives.
        let Some(program) = self.programs.get_mut(&run) else {
            return;
        };
        let lease_end = context.journal.leases.get(&program.number);
        if lease_end.is_some_and(|at| *at <= context.now) && end != RunEnd::Signal(9) {
            program.frozen_end.get_or_insert(end);
            return;
        }

        if program.behaviour.is_poison {
            context.crashes_machine = true;
            return;
        }
        let ending = match end {
            RunEnd::Code(0) => Ending::Succeeded,
            RunEnd::Code(_) | RunEnd::NotStarted { .. } => Ending::Failed,
            RunEnd::Signal(signal) => Ending::Signal(signal),
            RunEnd::OutOfMemory | RunEnd::OutputTooLarge => Ending::Signal(9),
        };
        context.journal.end(program.number, context.now, ending);
        context.note(&mut self.notes, || {
            format!(
                "{}[{}] ended: {ending:?}",
                wire::hex(&program.job.0[12..]),
                program.chunk
            )
        });
        let duration_us = context.now.since(program.started_at).as_micros() as u64;
        let program = self.programs.remove(&run).expect("found above");
        let is_reset = ending == Ending::Succeeded && self.resets_slot(&program, context);

        let usage = Usage {
            duration_us,
            cpu_us: duration_us,
            max_rss_kib: 1_000,
        };
        let at = WallTime(context.wall.0);
        self.report_end(
            run,
            Event::Exited {
                run,
                end,
                usage,
                at,
            },
            is_reset,
            context,
        );
    }

    fn use_storage(&mut self, nodes: &[NodeRecord], context: &mut TurnContext<'_>) {
        if !nodes.is_empty() {
            self.storages = nodes
                .iter()
                .filter_map(|node| network::host_at(&node.endpoint))
                .collect();
        }
        self.continue_transfers(context);
    }

    fn stage(&mut self, job: JobId, context: &mut TurnContext<'_>) {
        let inputs = self.jobs[&job].inputs.len();
        if inputs == 0 {
            return self.delay(50, 1_000, Delayed::Staged { job }, context);
        }
        self.staging.insert(
            job,
            Staging {
                missing: (0..inputs).collect(),
                download: None,
            },
        );
        self.continue_transfers(context);
    }

    fn next_transfer(&mut self) -> u64 {
        self.transfers += 1;
        // Each download uses up to 1,000 request numbers.
        self.identity.number_base + self.transfers * 1_000
    }

    /// Continues uploads and downloads.
    fn continue_transfers(&mut self, context: &mut TurnContext<'_>) {
        if self.storages.is_empty() {
            return;
        }

        let now = context.now;
        self.begin_upload(now);
        let number = self.next_transfer();
        if let Some((upload, _)) = &mut self.upload {
            upload.switch_node_if_stalled(self.identity.node, number, &self.storages, now);
            let storage = network::server(upload.to);
            context.sent.extend(
                upload
                    .messages(now)
                    .into_iter()
                    .map(|frames| (storage, frames)),
            );
        }

        let storages = self
            .identity
            .roles
            .iter()
            .filter(|role| **role == Role::Storage)
            .count();
        let jobs: Vec<JobId> = self.staging.keys().copied().collect();
        for job in jobs {
            let first_request = self.next_transfer();
            let staging = self.staging.get_mut(&job).expect("listed above");
            if staging.download.is_none()
                && let Some(position) = staging.missing.pop_front()
            {
                let Input {
                    hash, file_length, ..
                } = self.jobs[&job].spec.inputs.files[position];
                staging.download = Some(SimDownload::new(
                    self.identity.node,
                    first_request,
                    hash,
                    file_length,
                ));
            }

            if let Some(download) = &mut staging.download {
                match download.messages(&self.storages, now) {
                    Ok(messages) => {
                        for (storage, frame) in messages {
                            context.send(storage, frame);
                        }
                    }
                    // This may fail only while the worker's list of storage nodes is incomplete.
                    Err(error) => assert!(
                        self.storages.len() < storages,
                        "cannot fetch a recorded input: {error}"
                    ),
                }
            }
        }
    }

    /// Starts to upload the outputs of several runs of one job as one file.
    fn begin_upload(&mut self, now: Instant) {
        if self.upload.is_some() {
            return;
        }
        let Some((job, _)) = self.upload_queue.front().copied() else {
            return;
        };
        let mut bytes = Vec::new();
        let mut bundles = Vec::new();
        while let Some((_, run)) = self
            .upload_queue
            .front()
            .copied()
            .filter(|(next, _)| *next == job)
            && bundles.len() < RUNS_PER_FILE_MAX
        {
            self.upload_queue.pop_front();
            // The output may have been released meanwhile.
            let Some(output) = self.kept.get(&run) else {
                continue;
            };
            let offset = bytes.len() as u64;
            let stdout_length = output.len() as u64;
            let bundle = Bundle {
                offset,
                stdout_length,
                ..Bundle::default()
            };
            bytes.extend_from_slice(output);
            bundles.push((run, bundle));
        }
        if !bundles.is_empty() {
            let number = self.next_transfer();
            let upload = SimUpload::new(
                self.identity.node,
                number,
                FileClass::Result,
                bytes,
                &self.storages,
                now,
            );
            self.upload = Some((upload, bundles));
        }
    }

    fn receive_from_storage(
        &mut self,
        from: Host,
        frame: &[u8],
        content: &[Vec<u8>],
        context: &mut TurnContext<'_>,
    ) {
        let message = ToClient::decode(frame).expect("nodes send valid messages");
        if let Some((upload, _)) = self.upload.as_mut().filter(|(upload, _)| upload.to == from) {
            upload.receive(&message, context.now);
        }
        if let Some(file) = self.upload.as_ref().and_then(|(upload, _)| upload.stored()) {
            let (_, bundles) = self.upload.take().expect("it was stored above");
            let parcel = |(run, bundle): (u64, Bundle)| Parcel {
                run,
                bundle: Some(Bundle {
                    file: file.file,
                    ..bundle
                }),
                is_refused: false,
            };
            let parcels: Vec<Parcel> = bundles.into_iter().map(parcel).collect();
            self.step(
                Event::Uploaded {
                    references: &[],
                    contents: None,
                    file: Some(&file),
                    parcels: &parcels,
                },
                context,
            );
        }
        let jobs: Vec<JobId> = self.staging.keys().copied().collect();
        for job in jobs {
            let staging = self.staging.get_mut(&job).expect("listed above");
            let Some(download) = &mut staging.download else {
                continue;
            };
            download.receive(from, frame, content, context.now);
            if download.is_done() {
                staging.download = None;
                if staging.missing.is_empty() {
                    self.staging.remove(&job);
                    self.step(Event::Staged { job }, context);
                }
            }
        }
        self.continue_transfers(context);
    }
}
