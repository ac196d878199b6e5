//! Runs a worker: passes events to the core and performs its actions.
//!
//! One thread owns the core, the endpoint and the slots. It leaves slow work to helper threads,
//! which fetch inputs (stagers), store outputs (uploader) and delete leftover files (sweeper).
//! The files below `shell/` connect the core to the worker's other folders, none of which knows the
//! loop.

mod disk;
mod health;
mod inputs;
mod metrics;
mod misses;
mod outputs;
mod ranges;
mod runs;
mod start;
mod streams;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use content::LocalIdentity;
use node::metrics::{About, Exporter};
use node::{Certificate, Clock, Endpoint, NodeIdentity, PeerClass, signal};
use parking_lot::Mutex;
use wire::{Duration, Instant, JobId, MasterAddress, PeerId, Role};

use crate::ShellError;
use crate::config::Config;
use crate::core::{Action, Event, JobDetails, ServerAddress, Worker};
use crate::host::directory::Directory;
use crate::host::disk::DiskMonitor;
use crate::host::gpu_monitor::GpuMonitor;
use crate::host::machine_use::MachineMeter;
use crate::host::scratch::{self, Scratch};
use crate::host::startup::{Startup, cannot_start_threads};
use crate::host::storage::StorageList;
use crate::host::sweep::Sweeper;
use crate::host::user::UserError;
use crate::host::user_ids;
use crate::output::{OutputState, ReadRequest};
use crate::plan::chunk::Chunk;
use crate::run::RunState;
use crate::stage::InputState;
use crate::stage::chunk_run::ChunkRun;
use crate::stage::threads::JobOrder;
use crate::stream::StreamState;
use health::HealthMonitor;

const EVENTS_PER_TURN_MAX: usize = 256;
/// How long to wait at exit until the masters have confirmed all results.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);
/// How long to wait at exit for the upload of the last outputs.
const UPLOAD_WAIT: Duration = Duration::from_secs(30);
/// How long to wait for outgoing messages at exit.
const LINGER: Duration = Duration::from_millis(200);
/// Smaller changes of the offset between the clocks are not reported to the core.
const CLOCK_ERROR_MAX_US: u64 = 10_000;

fn slots_failed(error: io::Error) -> ShellError {
    format!("slots: {error}").into()
}

/// Deletes the files that a stopped worker has outside of its own directory.
pub fn remove_scratch(config: &Config) -> io::Result<()> {
    let scratch = Scratch::previous(config);
    Directory::vacate(&scratch)?;
    scratch::remove_if_made(&scratch)
}

/// Runs a worker until SIGTERM or SIGINT, and stops everything that it started.
///
/// Once it can receive work, it prints `ready: ENDPOINT` to standard output, or a line saying that
/// it has no port.
pub fn run(config: &Config) -> Result<(), ShellError> {
    Directory::check_own(&config.dir)?;
    let user_id_first = user_ids::first_id(config)?;
    let identity = NodeIdentity::open(&config.dir, config.node)?;
    let ourselves = LocalIdentity {
        node: identity.node,
        boot: identity.boot,
        certificate: Certificate::load(&config.certificate)?,
        via: config.via.clone(),
    };

    let endpoint = start::open_endpoint(config, &ourselves)?;
    let bell = endpoint.bell();
    let stop = signal::Stop::install(&bell);
    let (scratch, directory) = start::open_directories(config, stop)?;
    let about = About {
        role: Role::Worker,
        name: config.name.clone(),
        dir: scratch.path.clone(),
    };
    let exporter = Exporter::start(config.metrics, about, bell.clone())?;

    let startup = Startup {
        config,
        ourselves,
        user_id_first,
        scratch: &scratch,
        directory,
        missing_capabilities: Vec::new(),
        storage: StorageList::of_settings(&config.storage),
        gate: Arc::new(Mutex::new(())),
        bell: bell.clone(),
    };
    let mut shell = Shell::open(startup, endpoint, stop)?;

    let mut membership = Ok(());
    let mut probe = node::disk::DiskProbe::start(&scratch.path).map_err(cannot_start_threads)?;
    let mut health = HealthMonitor::start(config, &shell).map_err(cannot_start_threads)?;

    while !stop.requested() && !shell.core.is_over() && membership.is_ok() {
        if let Some(line) = shell.ready_line.take_if(|_| shell.core.is_ready()) {
            // The reader may have closed the pipe by now, which must not stop the worker.
            let _ = writeln!(io::stdout(), "{line}");
        }
        health.poll(&mut shell)?;
        shell.turn()?;
        if let Some(is_stalled) = probe.change(shell.now) {
            shell.step(Event::DiskStalled { is_stalled })?;
        }
        if let Some(space) = probe.new_space() {
            shell.step(Event::SpaceMeasured { space })?;
        }
        membership = shell.endpoint.check_membership(shell.core.master_link());
        if membership.is_ok() && shell.core.may_restart() {
            membership = Err(node::StartInstalled.into());
        }
        exporter.publish(|to| {
            shell.report_metrics(to);
            shell.endpoint.traffic().write_metrics(to);
        });
    }

    drop(health);
    tracing::info!(
        "worker stops: {}",
        shell.core.end_reason().unwrap_or("stop requested")
    );
    shell.wind_down()?;
    let must_restart = membership
        .as_ref()
        .is_err_and(|why| why.is::<node::StartInstalled>());
    shell.close(must_restart);

    match membership {
        // Do not restart: an ephemeral worker has discarded its key, and a stop signal must not be
        // lost.
        Err(why)
            if why.is::<node::StartAfresh>()
                && (config.ephemeral.is_some() || stop.requested()) =>
        {
            tracing::warn!("{why}");
            Ok(())
        }
        membership => membership,
    }
}

/// A connection to a load balancer.
struct LoadBalancerConnection {
    endpoint: String,
    is_connected: bool,
}

/// An event that resulted directly from an action, and is queued for the core.
enum Pending {
    ConnectingMaster {
        peer: PeerId,
        address: MasterAddress,
    },
    Connecting {
        peer: PeerId,
        endpoint: String,
    },
    /// An event that borrows nothing.
    Event(Event<'static>),
}

struct Shell {
    core: Worker,
    /// The line to print when the worker is ready. `None` once it is printed.
    ready_line: Option<String>,
    endpoint: Endpoint,
    clock: Clock,
    /// Time at the start of this turn of the loop.
    now: Instant,
    /// The last `Event::ClockOffset`.
    clock_offset_us: i64,
    /// Load balancers listed in the settings.
    fixed: Vec<ServerAddress>,
    connections: BTreeMap<PeerId, LoadBalancerConnection>,
    stop: signal::Stop,
    directory: Directory,
    disk: DiskMonitor,
    machine_meter: MachineMeter,
    measure_machine_at: Instant,
    /// `None` if the machine has no GPUs.
    gpu_monitor: Option<GpuMonitor>,
    sweeper: Sweeper,
    storage: StorageList,
    /// Jobs known to the core.
    jobs: BTreeMap<JobId, Arc<JobDetails>>,
    /// Dropped before `inputs`, so that no program loses its inputs while it runs.
    runs: RunState,
    inputs: InputState,
    outputs: OutputState,
    streams: StreamState,
    pending: VecDeque<Pending>,
    actions: Vec<Action>,
}

impl Shell {
    /// Returns the chunks, lets the programs exit, and waits a limited time until their partial
    /// outputs are stored.
    fn wind_down(&mut self) -> Result<(), ShellError> {
        self.step(Event::Stop)?;
        while self.core.running_count() > 0 {
            self.turn()?;
        }

        let uploads_end = self.clock.now() + UPLOAD_WAIT;
        while self.core.is_uploading() && self.clock.now() < uploads_end {
            self.turn()?;
        }

        let deadline = self.clock.now() + CONFIRMATION_WAIT;
        while self.core.unconfirmed_count() > 0 && self.clock.now() < deadline {
            self.turn()?;
        }
        Ok(())
    }

    /// Ends the slot processes, notifies the peers, and unmounts the inputs.
    fn close(self, must_restart: bool) {
        let Shell {
            core,
            mut endpoint,
            runs,
            inputs,
            directory,
            stop,
            ..
        } = self;
        drop(runs);

        // A worker that restarts stays registered, so that it is shown as lost if it does not come
        // back.
        let notices = if must_restart && !stop.requested() {
            core.stopped_notices()
        } else {
            core.farewell()
        };
        for (to, frame) in notices {
            // If this message is lost, the peers detect the missing heartbeats.
            let _ = endpoint.send(to, frame);
        }

        inputs.images.close();
        crate::stage::source::volumes::unmount_all(&directory);
        drop(inputs);
        endpoint.close(LINGER);
    }

    fn turn(&mut self) -> Result<(), ShellError> {
        let is_busy = self.runs.slots.is_busy();
        let disk_due = (is_busy || self.disk.is_low()).then_some(self.disk.due);
        let reads_due = self.inputs.reads_check_due().filter(|_| is_busy);
        let deadline = [
            self.core.next_deadline(),
            disk_due,
            reads_due,
            is_busy.then_some(self.runs.measure_at),
            self.runs
                .slots
                .has_ranges()
                .then_some(self.runs.read_ranges_at),
        ]
        .into_iter()
        .flatten()
        .min();
        self.endpoint
            .wait_with(deadline, Some(self.runs.slots.as_fd()));
        self.read_clocks()?;

        // Handle the signal before any timers, which would release results that the signal may have
        // affected.
        if self.stop.requested() {
            self.step(Event::Stop)?;
        }
        if reads_due.is_some_and(|due| due <= self.now) {
            self.inputs.check_reads(&self.runs.slots.ending(), self.now);
        }
        if self.disk.due <= self.now {
            self.check_disk()?;
            self.runs.slots.record_runs(self.clock.wall());
        }
        self.measure_runs()?;
        if let Some(sample) = self.gpu_monitor.as_mut().and_then(GpuMonitor::new_sample) {
            self.step(Event::GpusMeasured { sample })?;
        }

        // Handle ended programs first: they free slots for new chunks.
        let reads_ranges = self.are_ranges_due();
        let events = self
            .runs
            .slots
            .take_events(reads_ranges)
            .map_err(slots_failed)?;
        let mount = self.take_misses(&events)?;
        for (slot, event) in events {
            self.check_inputs(slot, &event, mount)?;
            self.on_slot_event(slot, event)?;
        }
        self.report_current_misses()?;

        let mut messages = Vec::new();
        self.endpoint
            .drain(EVENTS_PER_TURN_MAX, &mut |from, _, frames| {
                messages.push((from, frames))
            });
        self.report_connections()?;
        for (from, frames) in &messages {
            if let Some(frame) = frames.first() {
                self.step(Event::Received { from: *from, frame })?;
            }
        }

        self.poll_inputs()?;
        self.poll_outputs()?;
        self.poll_streams()?;
        self.step(Event::Tick {
            at: self.clock.wall(),
        })
    }

    /// Sets the time of this turn, and reports if the machine was suspended.
    fn read_clocks(&mut self) -> Result<(), ShellError> {
        // In this order, a delay between the two readings can only shorten a lease.
        let boot_time = sandbox::boot_time_us();
        self.now = self.clock.now();

        let offset_us = boot_time.cast_signed() - self.now.0.cast_signed();
        if offset_us.abs_diff(self.clock_offset_us) <= CLOCK_ERROR_MAX_US {
            return Ok(());
        }
        self.clock_offset_us = offset_us;
        self.step(Event::ClockOffset { offset_us })
    }

    /// Reports newly established connections to the core.
    fn report_connections(&mut self) -> Result<(), ShellError> {
        let mut connected = Vec::new();
        for (peer, connection) in &mut self.connections {
            let was_connected = connection.is_connected;
            connection.is_connected = self.endpoint.is_connected(*peer);
            if connection.is_connected && !was_connected {
                tracing::info!(
                    endpoint = connection.endpoint,
                    "connected to a load balancer"
                );
                connected.push((*peer, connection.endpoint.clone()));
            }
        }

        for (peer, endpoint) in connected {
            self.step(Event::Connected {
                peer,
                endpoint: &endpoint,
            })?;
        }
        Ok(())
    }

    /// Passes an event to the core, then all events that follow from it.
    fn step(&mut self, event: Event<'_>) -> Result<(), ShellError> {
        self.step_once(event)?;
        self.settle()
    }

    /// Finds the Unix user of a job, and then fetches its files.
    fn stage(&mut self, job: Arc<JobDetails>) {
        // Other errors may be temporary, so each run tries again.
        if let Err(error @ UserError::Refused { refusal, .. }) = self.runs.user_of(&job) {
            tracing::warn!(job = job.number, "cannot run the job: {error}");
            let job = job.id;
            let event = Event::UserRefused { job, refusal };
            return self.pending.push_back(Pending::Event(event));
        }

        if !job.has_files() {
            let event = Event::Staged { job: job.id };
            return self.pending.push_back(Pending::Event(event));
        }

        let plan = self.runs.plan_of(job.id);
        self.inputs.job_orders.push(JobOrder { job, plan });
    }

    fn settle(&mut self) -> Result<(), ShellError> {
        while let Some(pending) = self.pending.pop_front() {
            match pending {
                Pending::ConnectingMaster { peer, address } => {
                    self.step_once(Event::ConnectingMaster {
                        peer,
                        address: &address,
                    })?;
                }
                Pending::Connecting { peer, endpoint } => {
                    self.step_once(Event::Connecting {
                        peer,
                        endpoint: &endpoint,
                    })?;
                }
                Pending::Event(event) => self.step_once(event)?,
            }
        }
        Ok(())
    }

    fn step_once(&mut self, event: Event<'_>) -> Result<(), ShellError> {
        let mut actions = std::mem::take(&mut self.actions);
        self.core.step(event, self.now, &mut actions);
        for action in actions.drain(..) {
            self.perform(action)?;
        }
        self.actions = actions;
        Ok(())
    }

    fn perform(&mut self, action: Action) -> Result<(), ShellError> {
        match action {
            Action::Send { to, frame } => {
                // The core repeats important messages until they are answered.
                if let Err(error) = self.endpoint.send(to, frame) {
                    tracing::debug!(?to, %error, "cannot send a message");
                }
            }
            Action::ConnectMaster { address } => self.connect_master(address),
            Action::Remember { contacts } => self.endpoint.remember(&contacts),
            Action::Connect { server } => self.connect(server)?,
            Action::Disconnect { peer } => {
                self.connections.remove(&peer);
                self.endpoint.disconnect(peer);
            }
            Action::UseStorage { nodes } => {
                self.storage.replace(&nodes);
                self.inputs.fetcher.set_replicas(self.storage.addresses());
            }
            Action::AddJob { details } => {
                tracing::info!(job = %details.id, number = details.number, "new job");
                self.runs.add_job(&details);
                self.jobs.insert(details.id, Arc::from(details));
            }
            Action::Stage { job } => self.stage(self.details(job)),
            Action::RemoveJob { job } => {
                self.jobs.remove(&job);
                self.runs.remove_job(job);
                self.discard_idle_copies(Some(job));
                self.inputs.stage_failures.remove(&job);
                self.release_inputs(job);
                self.discard(&self.directory.job(job));
            }
            Action::Answered { request, answer } => self.inputs.on_answered(request, answer),
            Action::BindPorts { job, chunk, cpus } => self.bind_ports(job, chunk, cpus),
            Action::ClosePorts { job, chunk } => self.runs.close_ports(job, chunk),
            Action::Start {
                slot,
                run,
                job,
                chunk,
                attempt,
                memory,
                cpus,
                cpus_milli,
                gpus,
                lease_end,
                gang,
            } => {
                let run = Chunk::new(
                    run,
                    self.details(job),
                    self.runs.plan_of(job),
                    chunk,
                    attempt,
                );
                let run = Chunk {
                    memory,
                    cpus_milli,
                    gpu_indexes: self.runs.gpus.indexes(&gpus),
                    gpus,
                    roster: gang.map(|gang| Arc::new(gang::Roster::new(&gang, &run.job.spec))),
                    ..run
                };
                self.start(slot, ChunkRun::new(run), cpus, lease_end);
            }
            Action::Renew {
                slot,
                run,
                lease_end,
            } => self.runs.slots.at(slot).renew(run, lease_end),
            Action::Append { slot, runs } => return self.append(slot, &runs),
            Action::Recall { slot } => self.recall(slot),
            Action::StartAgain { slot, run: _ } => self.try_start(slot),
            Action::Save {
                slot,
                run: _,
                save,
                is_checkpoint,
            } => self.save(slot, save, is_checkpoint),
            Action::ForgetSave { slot } => {
                self.runs.slots.current(slot).last_save = Arc::default();
            }
            Action::Signal {
                slot,
                run,
                number,
                target,
            } => self.signal(slot, run, number, target),
            Action::Terminate { slot, run, reason } => {
                self.cancel_staging(slot, libc::SIGTERM);
                self.runs
                    .slots
                    .at(slot)
                    .terminate(run, reason, self.clock.wall());
            }
            Action::Kill { slot, run } => self.kill(slot, run),
            Action::Evict {
                slot,
                run,
                resource,
                held,
                is_engine_to_blame,
            } => self.evict(slot, run, resource, held, is_engine_to_blame),
            Action::Clean { slot, run, is_kept } => self.clean(slot, run, is_kept),
            Action::Collect { slot, run, take } => {
                self.streams.end_run(run);
                self.collect(slot, take);
            }
            Action::StopCollecting { slot, run } => self.runs.slots.at(slot).stop_pack(run),
            Action::Upload { job: _, run } => self.outputs.upload(run),
            Action::Merge {
                job: _,
                run,
                ends,
                is_success,
            } => self.outputs.merge(run, ends, is_success),
            Action::Release { run } => self.release_outputs(run),
            Action::OpenStream(request) => return self.open_stream(*request),
            Action::SendOutput {
                to,
                slot,
                run,
                part,
                length,
                answer,
            } => {
                // Until the program has started, the file holds the output of the previous run.
                if !self.runs.slots.is_running(slot, run) {
                    let frame = self.outputs.reader.empty(&answer);
                    return self.perform(Action::Send { to, frame });
                }
                let slot_path = self.runs.slots.at(slot).path.clone();
                self.outputs.reader.request(ReadRequest {
                    to,
                    slot,
                    run,
                    slot_path,
                    part,
                    length,
                    answer,
                });
            }
        }
        Ok(())
    }

    fn bind_ports(&mut self, job: JobId, chunk: u32, cpus: u32) {
        let bound = self.runs.bind_ports(job, chunk, cpus);
        let address = bound
            .inspect_err(|error| tracing::warn!(%error, "cannot bind the ports of a member"))
            .ok();
        self.pending.push_back(Pending::Event(Event::PortsBound {
            job,
            chunk,
            address,
        }));
    }

    fn connect_master(&mut self, address: MasterAddress) {
        match self.endpoint.connect(
            &address.endpoint,
            Some(address.key),
            Role::Master,
            PeerClass::Control,
        ) {
            Ok(peer) => self
                .pending
                .push_back(Pending::ConnectingMaster { peer, address }),
            Err(error) => {
                tracing::error!(%address, %error, "cannot connect to a master that the masters listed")
            }
        }
    }

    fn connect(&mut self, server: ServerAddress) -> Result<(), ShellError> {
        match self.endpoint.connect(
            &server.endpoint,
            server.key,
            Role::LoadBalancer,
            PeerClass::Control,
        ) {
            Ok(peer) => {
                self.pending.push_back(Pending::Connecting {
                    peer,
                    endpoint: server.endpoint.clone(),
                });
                self.connections.insert(
                    peer,
                    LoadBalancerConnection {
                        endpoint: server.endpoint,
                        is_connected: false,
                    },
                );
                Ok(())
            }
            Err(error) if self.fixed.contains(&server) => Err(error.into()),
            Err(error) => {
                tracing::error!(endpoint = server.endpoint, %error, "cannot connect to a load balancer that the masters listed");
                Ok(())
            }
        }
    }

    fn details(&self, job: JobId) -> Arc<JobDetails> {
        self.jobs
            .get(&job)
            .expect("the core refers to known jobs only")
            .clone()
    }

    fn discard(&mut self, path: &Path) {
        if let Err(error) = self.sweeper.discard(path) {
            tracing::warn!(path = %path.display(), %error, "cannot delete: left until the next start");
        }
    }
}
