//! Runs a worker: passes events to the core and performs its actions.
//!
//! One thread owns the core, the endpoint and the slots. It leaves slow work to helper threads, which fetch inputs
//! (stagers), store outputs (uploader) and delete leftover files (sweeper).

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{io, thread};

use content::{LocalIdentity, Store, SupplySettings};
use node::channel::{self, Inbox};
use node::metrics::{About, Exporter};
use node::{Bind, Certificate, Clock, Endpoint, EndpointConfig, NodeIdentity, PeerClass, signal};
use wire::record::InputCounts;
use wire::{Duration, FixedPart, Instant, JobId, MasterAddress, PeerId, Role, SandboxLevel, SessionReply};

use crate::config::Config;
use crate::core::{
    Action, CoreConfig, Disturbance, Event, JobDetails, Parcel, RunEnd, ServerAddress, SlotIndex, Usage, Worker,
};
use crate::mount::Mount;
use crate::slot::Groups;
use crate::supply::Supplier;

mod cache;
mod collect;
mod container;
mod cpus;
mod current_run;
mod directory;
mod disk;
mod input_tree;
mod inputs;
mod left;
mod masters;
mod metrics;
mod order_queue;
mod outbox;
mod output_reader;
mod previous;
mod program;
mod results;
mod runs;
mod sessions;
mod slots;
mod stage;
mod storage;
mod sweep;
mod upload;
mod user;
mod volumes;

use cache::{Cache, CacheLimits};
use collect::OutputLimits;
use container::{ContainerRuntime, Images};
use directory::Directory;
use disk::{DiskMonitor, mebibytes};
use inputs::{Mounted, mount};
use left::collect_left;
use masters::{MasterQueries, MasterQuestion, OpenQuestions, QuestionInbox};
use order_queue::OrderQueue;
use outbox::RunOutputs;
use output_reader::{OutputReader, ReadRequest};
use program::{BaseEnvironment, ChunkRun};
use runs::Retry;
use sessions::Sessions;
use slots::{SlotNeeds, SlotPool};
use stage::{JOB_STAGERS, RUN_STAGERS, StageOrder, StagingContext, StagingResult};
use storage::StorageList;
use sweep::Sweeper;
use upload::{OutboxDisk, Uploaded, Uploader};
use user::UnixUser;

const EVENTS_PER_TURN_MAX: usize = 256;
/// Reports from helper threads that may be queued for the main loop.
const REPORTS_MAX: usize = 1024;
/// How long to wait at exit until the masters have confirmed all results.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);
/// How long to wait at exit for the upload of the last outputs.
const UPLOAD_WAIT: Duration = Duration::from_secs(30);
/// Interval at which reads of programs that are to end are failed.
const READS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for outgoing messages at exit.
const LINGER: Duration = Duration::from_millis(200);

/// An error that ends the worker. It is only printed.
pub type ShellError = Box<dyn std::error::Error>;

fn cannot_start_threads(error: io::Error) -> ShellError {
    format!("cannot start the threads: {error}").into()
}

fn slots_failed(error: io::Error) -> ShellError {
    format!("slots: {error}").into()
}

/// Runs a worker until SIGTERM or SIGINT, and ends everything that it started.
///
/// Once the worker is up, it prints `ready: ENDPOINT` to standard output, without an endpoint if it binds none.
pub fn run(config: &Config) -> Result<(), ShellError> {
    let identity = NodeIdentity::open(&config.dir, config.node)?;
    let mut directory =
        Directory::open(&config.dir).map_err(|error| format!("data directory {}: {error}", config.dir.display()))?;
    let cache_limits = CacheLimits {
        size_max: config.cache_size_max.unwrap_or_else(|| node::disk::total_bytes(directory.root()) / 2),
        disk: directory.cache(),
        // The cache gives way before the disk counts as almost full.
        free_bytes_min: config.free_bytes_min.saturating_add(config.free_bytes_min / 2),
    };
    let cache = Arc::new(Cache::new(Store::open(&directory.cache(), identity.node)?, cache_limits)?);
    let certificate = Certificate::load(&config.certificate)?;
    let binds = config.bind.iter().map(|address| Bind { address: address.clone(), class: PeerClass::Control });
    let mut endpoint = Endpoint::open(EndpointConfig {
        binds: binds.collect(),
        certificates_dir: config.certificates_dir.clone(),
        ..EndpointConfig::new(identity.node, identity.boot, certificate.clone())
    })?;
    let bell = endpoint.bell();
    let stop = signal::Stop::install(&bell);
    let about = About { role: Role::Worker, name: config.name.clone(), dir: config.dir.clone() };
    let exporter = Exporter::start(config.metrics, about, bell.clone())?;
    let clock = Clock::new();
    let control = config.endpoint.clone().or_else(|| endpoint.bound().first().cloned()).unwrap_or_default();

    let host =
        endpoint.bound().first().and_then(|bound| Some(bound.strip_prefix("tcp://")?.parse::<SocketAddr>().ok()?.ip()));
    let host = host.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let gate = Arc::new(Mutex::new(()));
    let groups = match config.groups.then(|| Groups::open(identity.node)) {
        Some(Ok(groups)) => groups,
        Some(Err(error)) => {
            tracing::warn!(%error, "cannot create control groups: programs run without memory limits");
            Groups::none()
        }
        None => Groups::none(),
    };
    // Open the control groups first. That kills the processes left by an earlier worker, which could otherwise still
    // start a container.
    let runtime = ContainerRuntime::find(config.docker_socket.as_deref(), identity.node);
    match &runtime {
        Ok(runtime) => tracing::info!(?runtime, "this worker runs containers"),
        Err(why) => tracing::info!(why, "this worker runs no containers"),
    }
    let containers = runtime.as_ref().ok().map(ContainerRuntime::executor);
    let masters = endpoint.connect_masters(&config.masters, &config.dir)?;
    let settings = CoreConfig { containers, masters, ..settings(config, &identity, &certificate, control.clone()) };
    let storage = StorageList::of_settings(&config.storage);
    let ourselves = LocalIdentity { node: identity.node, boot: identity.boot, certificate };
    let supplier = Supplier::start(
        identity.node,
        identity.boot,
        ourselves.certificate.clone(),
        cache.clone(),
        SupplySettings::default(),
    )?;
    supplier.set_holders(storage.addresses());
    let open_mount = || mount(config, &identity, &cache, &supplier, &gate);
    let mount = config.fuse.then(open_mount).flatten();
    if mount.is_some() {
        // Read the files of local storage nodes in place only if inputs are mounted. Otherwise a program could write to
        // the store through a hard link.
        cache.store.borrow_from(&config.storage_dirs);
    }
    directory.mount = mount.as_ref().map(|mount| mount.path().to_owned());
    // Unmounted after the slots are closed, so that no program loses its inputs while it runs.
    let mounted = Mounted(mount.clone());
    let environment = BaseEnvironment::new(identity.node, &config.name);
    let (staged_tx, staged) = channel::to_owner(REPORTS_MAX, &bell);
    let (uploaded_tx, uploaded) = channel::to_owner(REPORTS_MAX, &bell);
    let (questions_tx, questions) = channel::to_owner(REPORTS_MAX, &bell);
    let images = Arc::new(Images::new(runtime, directory.images(), config.free_bytes_min));
    let masters = (!config.masters.is_empty()).then(|| MasterQueries::new(questions_tx));
    if let Some(masters) = &masters {
        volumes::sweep(directory.clone(), masters.clone()).map_err(cannot_start_threads)?;
    }
    let stage = StagingContext {
        directory: directory.clone(),
        cache: cache.clone(),
        images: images.clone(),
        supplier: supplier.clone(),
        mount: mount.clone(),
        storage: storage.clone(),
        masters,
        may_learn_storage: !config.masters.is_empty(),
        has_sandbox: config.sandbox,
        timeout: config.stage_timeout,
        free_bytes_min: config.free_bytes_min,
        gate: gate.clone(),
    };
    let stager = stage.start(JOB_STAGERS, &staged_tx).map_err(cannot_start_threads)?;
    let run_stager = stage.start(RUN_STAGERS, &staged_tx).map_err(cannot_start_threads)?;
    let outbox_disk = OutboxDisk { root: config.dir.clone(), free_bytes_min: config.free_bytes_min };
    let uploader = Uploader::start(ourselves, storage.clone(), config.output_size_max, outbox_disk, uploaded_tx)
        .map_err(cannot_start_threads)?;
    let reader = OutputReader::start(identity.node, &bell).map_err(cannot_start_threads)?;
    let mut sweeper = Sweeper::start(directory.trash()).map_err(cannot_start_threads)?;
    let hidden = hidden_paths(config, directory.root(), mount.as_deref());
    let mut slots = SlotPool::new(gate, &hidden, &config.cpus, groups).map_err(slots_failed)?;
    slots.open(0, &directory);
    let mount_number = mount.as_ref().and_then(|mount| mount.current());
    let level = if config.sandbox {
        slots.find_level(0, mount_number, &mut sweeper).map_err(slots_failed)?
    } else {
        SandboxLevel::None
    };
    tracing::info!(%level, "selected the sandbox level for programs");
    let needs = SlotNeeds { level, mount: mount_number, account: None };
    for slot in 0..settings.slots {
        slots.open(slot, &directory);
        slots.make_ready(slot, needs, &mut sweeper).map_err(slots_failed)?;
    }
    let now = clock.now();
    let output_limits = OutputLimits { size_max: config.output_size_max, free_bytes_min: config.free_bytes_min / 2 };
    let (left_tx, left_outputs) = channel::to_owner(REPORTS_MAX, &bell);
    let left = collect_left(&directory, output_limits, clock.wall(), &left_tx).map_err(cannot_start_threads)?;
    let serves_one_account = level != SandboxLevel::Full && !config.trust_all_accounts;
    if serves_one_account {
        tracing::info!("this worker cannot change its user, so it runs only the jobs of those who invited it");
    }
    let settings = CoreConfig { sandbox: level, serves_one_account, left, ..settings };

    tracing::info!(node = %identity.node, slots = settings.slots, dir = %config.dir.display(), "worker is up");
    println!("ready: {control}");
    let fixed = settings.load_balancers.clone();
    let mut shell = Shell {
        core: Worker::new(settings, now),
        endpoint,
        clock,
        now,
        fixed,
        connections: BTreeMap::new(),
        directory,
        mount,
        supplier,
        reported_counts: InputCounts::default(),
        cache: cache.clone(),
        images,
        disk: DiskMonitor::new(config.dir.clone(), config.free_bytes_min),
        slots,
        level,
        output_limits,
        stop,
        reads_checked_at: now,
        sweeper,
        environment,
        storage,
        jobs: BTreeMap::new(),
        users: BTreeMap::new(),
        stage_failures: BTreeMap::new(),
        stager: OrderQueue::new(stager),
        run_stager: OrderQueue::new(run_stager),
        host,
        has_masters: !config.masters.is_empty(),
        questions,
        open_questions: OpenQuestions::new(),
        staged,
        outbox_memory: 0,
        outbox: BTreeMap::new(),
        left_outputs,
        uploader: OrderQueue::new(uploader),
        uploaded,
        reader,
        sessions: Sessions::default(),
        pending: VecDeque::new(),
        retries: BTreeMap::new(),
        actions: Vec::new(),
    };
    while !stop.requested() {
        shell.turn()?;
        exporter.publish(|to| {
            shell.report_metrics(to);
            shell.endpoint.traffic().write_metrics(to);
        });
    }
    tracing::info!("worker stops");
    shell.wind_down()?;
    let Shell { core, mut endpoint, slots, images, directory, .. } = shell;
    // Waits until all slot processes have ended.
    drop(slots);
    for (to, frame) in core.farewell() {
        // If this message is lost, the peers detect the missing heartbeats.
        let _ = endpoint.send(to, frame);
    }
    images.close();
    volumes::unmount_all(&directory);
    drop(mounted);
    endpoint.close(LINGER);
    Ok(())
}

fn settings(config: &Config, identity: &NodeIdentity, certificate: &Certificate, endpoint: String) -> CoreConfig {
    let available = thread::available_parallelism().map_or(1, |cpus| cpus.get());
    let cpus = if config.cpus.is_empty() { available } else { config.cpus.len() } as u32;
    let servers = |servers: &[node::settings::Server]| {
        servers
            .iter()
            .map(|server| ServerAddress { endpoint: server.endpoint.clone(), key: Some(server.key) })
            .collect()
    };
    CoreConfig {
        name: config.name.clone(),
        public_key: certificate.public,
        endpoint,
        pid: std::process::id(),
        memory: config.memory.unwrap_or_else(memory),
        load_balancers: servers(&config.loadbalancers),
        grace_max: config.grace_max,
        ..CoreConfig::new(identity.node, identity.boot, config.slots.unwrap_or(cpus).max(1))
    }
}

/// Returns the cluster's files and directories on this machine, which the sandbox hides. Programs must not see keys or
/// the files of other jobs.
fn hidden_paths(config: &Config, directory: &Path, mount: Option<&Mount>) -> Vec<PathBuf> {
    let usual = ["/etc/ziggurat", "/var/lib/ziggurat", "/run/ziggurat"].map(PathBuf::from);
    let own = [Some(directory.to_owned()), Some(config.certificate.clone()), config.certificates_dir.clone()];
    let mount = mount.map(|mount| mount.path().to_owned());
    let listed = config.storage_dirs.iter().chain(&config.hidden).cloned();
    let paths = usual.into_iter().chain(own.into_iter().flatten()).chain(mount).chain(listed);
    // Resolve symbolic links now, because inside the sandbox they may point elsewhere.
    paths.filter_map(|path| path.canonicalize().ok()).collect()
}

/// A connection to a load balancer.
struct LoadBalancerConnection {
    endpoint: String,
    is_connected: bool,
}

/// An event that resulted directly from an action, and is queued for the core.
enum Pending {
    ConnectingMaster { peer: PeerId, address: MasterAddress },
    Connecting { peer: PeerId, endpoint: String },
    Disturbed { run: u64, by: Disturbance },
    NotSaved { save: u64 },
    Exited { run: u64, end: RunEnd, usage: Usage },
    Collected { run: u64, is_kept: bool },
}

struct Shell {
    core: Worker,
    endpoint: Endpoint,
    clock: Clock,
    /// Time at the start of this turn of the loop.
    now: Instant,
    /// Load balancers listed in the settings.
    fixed: Vec<ServerAddress>,
    connections: BTreeMap<PeerId, LoadBalancerConnection>,
    directory: Directory,
    mount: Option<Arc<Mount>>,
    supplier: Supplier,
    /// Counts last reported to the core.
    reported_counts: InputCounts,
    cache: Arc<Cache>,
    images: Arc<Images>,
    disk: DiskMonitor,
    slots: SlotPool,
    /// The sandbox level of programs, unless their job disables the sandbox.
    level: SandboxLevel,
    output_limits: OutputLimits,
    stop: signal::Stop,
    /// Time at which the reads of ending programs were last checked.
    reads_checked_at: Instant,
    sweeper: Sweeper,
    environment: BaseEnvironment,
    storage: StorageList,
    /// Jobs known to the core.
    jobs: BTreeMap<JobId, Arc<JobDetails>>,
    /// The Unix users of the jobs that have had a run.
    users: BTreeMap<JobId, Option<UnixUser>>,
    /// Why the files of these jobs cannot be fetched.
    stage_failures: BTreeMap<JobId, String>,
    stager: OrderQueue<StageOrder>,
    run_stager: OrderQueue<StageOrder>,
    /// Reserved containers are reached at this address.
    host: IpAddr,
    has_masters: bool,
    /// Queries from the stagers to the masters.
    questions: QuestionInbox,
    open_questions: OpenQuestions,
    staged: Inbox<StagingResult>,
    outbox: BTreeMap<u64, Arc<RunOutputs>>,
    /// Bytes of outputs that the outbox holds in memory.
    outbox_memory: usize,
    /// The outputs of the runs that the earlier process of this worker left.
    left_outputs: Inbox<RunOutputs>,
    uploader: OrderQueue<Arc<RunOutputs>>,
    uploaded: Inbox<Uploaded>,
    reader: OutputReader,
    sessions: Sessions,
    pending: VecDeque<Pending>,
    /// Slots that could not start a program or be cleaned, with the time of the next attempt.
    retries: BTreeMap<SlotIndex, (Instant, Retry)>,
    actions: Vec<Action>,
}

impl Shell {
    /// Returns the chunks, lets the programs end, and waits a limited time until their remains are stored.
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

    fn turn(&mut self) -> Result<(), ShellError> {
        let retries = self.retries.values().map(|(due, _)| *due);
        let look = (self.slots.is_busy() || self.disk.is_low()).then_some(self.disk.due);
        let reads =
            (self.slots.is_busy() && self.mount.is_some()).then_some(self.reads_checked_at + READS_CHECK_INTERVAL);
        let deadline = self.core.next_deadline().into_iter().chain(retries).chain(look).chain(reads).min();
        self.endpoint.wait_with(deadline, Some(self.slots.as_fd()));
        self.now = self.clock.now();
        // This comes before all timers, which would release the results that the signal puts in doubt.
        if self.stop.requested() {
            self.step(Event::Stop)?;
        }
        if let Some(mount) = self.mount.as_ref().filter(|_| self.reads_checked_at + READS_CHECK_INTERVAL <= self.now) {
            self.reads_checked_at = self.now;
            mount.fail_reads_of_ending(&self.slots.ending());
        }
        if self.disk.due <= self.now {
            self.check_disk()?;
            self.slots.record_runs(self.clock.wall());
            self.end_unused_sessions();
        }
        // Handle ended programs first: they free slots for new chunks.
        let ended = self.slots.take_events().map_err(slots_failed)?;
        self.check_inputs(&ended)?;
        for (slot, event) in ended {
            self.on_slot_event(slot, event)?;
        }
        self.retry_due()?;
        let mut messages = Vec::new();
        self.endpoint.drain(EVENTS_PER_TURN_MAX, &mut |from, _, frames| messages.push((from, frames)));
        self.report_connections()?;
        for (from, frames) in &messages {
            if let Some(frame) = frames.first() {
                self.step(Event::Received { from: *from, frame })?;
            }
        }
        while let Ok(staged) = self.staged.try_recv() {
            self.on_staged(staged)?;
        }
        while let Ok(outputs) = self.left_outputs.try_recv() {
            let outputs = Arc::new(outputs);
            self.outbox_memory += outputs.memory();
            self.outbox.insert(outputs.run.id, outputs.clone());
            self.uploader.push(outputs);
        }
        while let Ok(Uploaded { file, parcels }) = self.uploaded.try_recv() {
            self.on_uploaded(&parcels);
            self.step(Event::Uploaded { file: file.as_ref(), parcels: &parcels })?;
        }
        while let Some(read) = self.reader.next() {
            // If the run has ended, these bytes may belong to the next run in its slot.
            let frame = if self.slots.is_running(read.slot, read.run) { read.frame } else { read.empty };
            self.perform(Action::Send { to: read.to, frame })?;
        }
        self.take_questions()?;
        self.stager.flush();
        self.run_stager.flush();
        self.uploader.flush();
        let counts = self.input_counts();
        if counts != self.reported_counts {
            self.reported_counts = counts;
            self.step(Event::InputsCounted { counts })?;
        }
        self.step(Event::Tick { at: self.clock.wall() })
    }

    /// Reports newly established connections to the core.
    fn report_connections(&mut self) -> Result<(), ShellError> {
        let mut connected = Vec::new();
        for (peer, connection) in &mut self.connections {
            let was_connected = connection.is_connected;
            connection.is_connected = self.endpoint.is_connected(*peer);
            if connection.is_connected && !was_connected {
                tracing::info!(endpoint = connection.endpoint, "connected to a load balancer");
                connected.push((*peer, connection.endpoint.clone()));
            }
        }
        for (peer, endpoint) in connected {
            self.step(Event::Connected { peer, endpoint: &endpoint })?;
        }
        Ok(())
    }

    /// Passes queries from helper threads to the core.
    fn take_questions(&mut self) -> Result<(), ShellError> {
        while let Ok(MasterQuestion { request, question, answer }) = self.questions.try_recv() {
            self.open_questions.insert(request, answer);
            self.step(Event::Ask { request, question })?;
        }
        Ok(())
    }

    fn on_answered(&mut self, request: u64, answer: Result<Vec<u8>, String>) {
        if let Some(asker) = self.open_questions.remove(&request) {
            // An error means that the thread has ended.
            let _ = asker.send(answer);
        }
    }

    fn on_staged(&mut self, staged: StagingResult) -> Result<(), ShellError> {
        let StagingResult { job, run, result } = staged;
        if let Some(run) = run {
            return self.on_run_staged(run, result);
        }
        if !self.jobs.contains_key(&job) {
            // The job was removed while its files were being fetched.
            self.release(job);
        }
        self.stage_failures.remove(&job);
        let Err(error) = result else { return self.step(Event::Staged { job }) };
        tracing::warn!(%job, %error, "cannot fetch the inputs");
        self.check_disk()?;
        let is_temporary = error.kind == Disturbance::Temporary;
        if !is_temporary && self.jobs.contains_key(&job) {
            self.stage_failures.insert(job, error.why);
        }
        self.step(Event::StageFailed { job, is_temporary })
    }

    /// Checks the free disk space. If it is too low, kills the run that uses the most. No further run is killed until
    /// the files of that run are deleted.
    fn check_disk(&mut self) -> Result<(), ShellError> {
        let was_low = self.disk.is_low();
        self.disk.measure(self.now);
        // The cache gives way before anything is killed.
        let mut may_shrink = true;
        while self.disk.is_low() && may_shrink {
            may_shrink = self.cache.give_way();
            if let Some(mount) = &self.mount {
                mount.close_idle_files();
            }
            self.disk.measure(self.now);
        }
        let is_low = self.disk.is_low();
        let (free, free_bytes_min) = (self.disk.free_bytes, self.disk.free_bytes_min);
        if is_low != was_low {
            if is_low {
                tracing::error!(free, free_bytes_min, "the disk is almost full: no program starts until space is free");
            } else {
                tracing::info!(free, free_bytes_min, "the disk has enough free space again");
            }
            self.step(Event::DiskLow { is_low })?;
        }
        if !is_low || self.sweeper.is_busy() {
            return Ok(());
        }
        // Outputs that wait for storage are the engine's bytes. If there would be room without them, no run is to blame,
        // and one is stopped only to keep the disk from filling up completely.
        let is_engine_to_blame = free.saturating_add(self.directory.held_by_outbox()) >= free_bytes_min;
        if is_engine_to_blame && free >= self.disk.held_bytes_min() {
            return Ok(());
        }
        let is_large = |(_, held): &(SlotIndex, u64)| *held >= self.disk.held_bytes_min();
        let Some((slot, held)) = self.slots.fullest().filter(is_large) else { return Ok(()) };
        let current = self.slots.current(slot);
        let run = current.run.id;
        let [held, free, least] = [held, free, free_bytes_min].map(mebibytes);
        let why = if is_engine_to_blame {
            "this run was stopped because outputs that wait for storage fill the disk of its worker".to_owned()
        } else {
            format!(
                "this run filled the disk of its worker and was killed: it used {held} while {free} were free, and \
                 {least} must stay free. Only the first part of its standard output and error is kept"
            )
        };
        tracing::error!(job = %current.run.job.id, chunk = current.run.chunk, slot, run, why);
        current.overfull = Some(why);
        if is_engine_to_blame {
            self.step(Event::Disturbed { run, by: Disturbance::Temporary })?;
        }
        self.step(Event::Overfull { run })
    }

    fn exited(&mut self, run: u64, end: RunEnd, usage: Usage) -> Result<(), ShellError> {
        self.pending.push_back(Pending::Exited { run, end, usage });
        self.settle()
    }

    /// Passes an event to the core, then all events that follow from it.
    fn step(&mut self, event: Event<'_>) -> Result<(), ShellError> {
        self.step_once(event)?;
        self.settle()
    }

    fn settle(&mut self) -> Result<(), ShellError> {
        while let Some(pending) = self.pending.pop_front() {
            match pending {
                Pending::ConnectingMaster { peer, address } => {
                    self.step_once(Event::ConnectingMaster { peer, address: &address })?;
                }
                Pending::Connecting { peer, endpoint } => {
                    self.step_once(Event::Connecting { peer, endpoint: &endpoint })?;
                }
                Pending::Disturbed { run, by } => self.step_once(Event::Disturbed { run, by })?,
                Pending::NotSaved { save } => {
                    let parcels = [Parcel { run: save, bundle: None, is_refused: false }];
                    self.step_once(Event::Uploaded { file: None, parcels: &parcels })?;
                }
                Pending::Exited { run, end, usage } => {
                    let at = self.clock.wall();
                    self.step_once(Event::Exited { run, end, usage, at })?;
                }
                Pending::Collected { run, is_kept } => self.step_once(Event::Collected { run, is_kept })?,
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
            Action::Remember { contacts } => self.endpoint.remember(self.directory.root(), &contacts),
            Action::Connect { server } => self.connect(server)?,
            Action::Disconnect { peer } => {
                self.connections.remove(&peer);
                self.endpoint.disconnect(peer);
            }
            Action::UseStorage { nodes } => {
                self.storage.replace(&nodes);
                self.supplier.set_holders(self.storage.addresses());
            }
            Action::AddJob { details } => {
                tracing::info!(job = %details.id, number = details.number, "new job");
                self.jobs.insert(details.id, Arc::from(details));
            }
            Action::Stage { job } => self.stager.push(StageOrder::Job(self.details(job))),
            Action::RemoveJob { job } => {
                self.jobs.remove(&job);
                self.users.remove(&job);
                self.stage_failures.remove(&job);
                self.release(job);
                self.discard(&self.directory.job(job));
            }
            Action::Answered { request, answer } => self.on_answered(request, answer),
            Action::Start { slot, run, job, chunk, attempt, memory } => {
                let job = self.details(job);
                let inputs = if job.has_inputs_for_each() { JobId::now() } else { job.id };
                let node = self.environment.name.clone();
                let run = ChunkRun { memory, inputs, node, ..ChunkRun::new(run, job, chunk, attempt) };
                self.start(slot, run);
            }
            Action::Save { slot, run: _, save, has_files } => self.save(slot, save, has_files),
            Action::Signal { slot, run, signal } => self.slots.at(slot).signal(run, signal),
            Action::Terminate { slot, run } => {
                self.cancel_start(slot, run, libc::SIGTERM);
                self.slots.at(slot).terminate(run);
            }
            Action::Kill { slot, run } => {
                self.cancel_start(slot, run, libc::SIGKILL);
                self.slots.at(slot).kill(run);
            }
            Action::Collect { slot, run: _, take } => self.collect(slot, take),
            Action::StopCollecting { slot, run } => self.slots.at(slot).stop_pack(run),
            Action::Upload { job: _, run } => {
                let outputs = self.outbox.get(&run).expect("outputs are collected before they are uploaded").clone();
                self.uploader.push(outputs);
            }
            Action::Release { run } => {
                let outputs = self.outbox.remove(&run).expect("outputs are collected before they are released");
                self.outbox_memory -= outputs.memory();
                for file in outputs.files() {
                    self.discard(file);
                }
            }
            Action::Converse { to, slot, run, request, session, step } => {
                let (reply, output) = self.converse(slot, run, session, &step);
                let frame = SessionReply { request, ..reply }.frame(self.core.node(), &output);
                return self.perform(Action::Send { to, frame });
            }
            Action::SendOutput { to, slot, run, stream, offset, length, answer } => {
                // Until the program has started, the file holds the output of the previous run.
                if !self.slots.is_running(slot, run) {
                    let frame = self.reader.empty(&answer);
                    return self.perform(Action::Send { to, frame });
                }
                let path = self.directory.stream(slot, stream);
                self.reader.request(ReadRequest { to, slot, run, path, offset, length, answer });
            }
        }
        Ok(())
    }

    fn connect_master(&mut self, address: MasterAddress) {
        match self.endpoint.connect(&address.endpoint, Some(address.key), Role::Master, PeerClass::Control) {
            Ok(peer) => self.pending.push_back(Pending::ConnectingMaster { peer, address }),
            Err(error) => tracing::error!(%address, %error, "cannot connect to a master that the masters listed"),
        }
    }

    fn connect(&mut self, server: ServerAddress) -> Result<(), ShellError> {
        match self.endpoint.connect(&server.endpoint, server.key, Role::LoadBalancer, PeerClass::Control) {
            Ok(peer) => {
                self.pending.push_back(Pending::Connecting { peer, endpoint: server.endpoint.clone() });
                self.connections
                    .insert(peer, LoadBalancerConnection { endpoint: server.endpoint, is_connected: false });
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
        self.jobs.get(&job).expect("the core refers to known jobs only").clone()
    }

    /// Releases cached inputs, images and mounted names that only this job used.
    fn release(&mut self, job: JobId) {
        self.cache.release(job);
        self.images.clone().release(job, |path| self.discard(path));
        // This comes last, because it cancels fetches of files that no job needs any more.
        if let Some(mount) = &self.mount {
            mount.withdraw(job);
        }
    }

    fn discard(&mut self, path: &Path) {
        if let Err(error) = self.sweeper.discard(path) {
            tracing::warn!(path = %path.display(), %error, "cannot delete: left until the next start");
        }
    }
}

/// Total memory of this machine, in bytes.
fn memory() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram * u64::from(info.mem_unit)
}
