//! Worker startup: detects the machine's resources and capabilities, and opens the parts of the
//! shell.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::{fs, thread};

use content::LocalIdentity;
use node::file_systems::MountTable;
use node::{Announcer, Bind, Clock, Endpoint, EndpointConfig, HostAddress, PeerClass, signal};
use rustix::process::geteuid;
use sandbox::Groups;
use wire::capabilities::{Capabilities, Capability, MissingCapability};
use wire::record::WorkerOffer;
use wire::{Duration, Instant, NodeId, SandboxLevel, WallTime};

use super::{Shell, slots_failed};
use crate::ShellError;
use crate::config::Config;
use crate::core::{CoreConfig, ServerAddress, Worker};
use crate::host::container_runtime::ContainerRuntime;
use crate::host::container_runtime::NoRuntime;
use crate::host::directory::Directory;
use crate::host::disk::DiskMonitor;
use crate::host::gpu_monitor::GpuMonitor;
use crate::host::gpus::Gpus;
use crate::host::launcher::Launcher;
use crate::host::machine_use::MachineMeter;
use crate::host::scratch::{Medium, Scratch, remove_if_made};
use crate::host::startup::{Startup, cannot_start_threads};
use crate::host::sweep::Sweeper;
use crate::host::{machine_memory, missing_capabilities, systemd_scope};
use crate::output::OutputState;
use crate::run::{self, RunState};
use crate::stage::InputState;
use crate::stream::StreamState;

/// Time without a leader after which an ephemeral worker leaves.
const EPHEMERAL_LEADERLESS_MAX: Duration = Duration::from_secs(300);
/// The default of the setting `gpu_busy_memory`, in thousandths.
const GPU_BUSY_MEMORY_MILLI: u32 = 250;

pub(super) fn open_endpoint(
    config: &Config,
    identity: &LocalIdentity,
) -> Result<Endpoint, ShellError> {
    let binds = config.bind.iter().map(|address| Bind {
        address: address.clone(),
        class: PeerClass::Control,
    });
    Ok(Endpoint::open(EndpointConfig {
        binds: binds.collect(),
        certificates_dir: config.certificates_dir.clone(),
        address: config.address.clone(),
        ..identity.endpoint_config()
    })?)
}

/// Chooses the scratch directory, and deletes the previous process's leftovers.
pub(super) fn open_directories(
    config: &Config,
    stop: signal::Stop,
) -> Result<(Scratch, Directory), ShellError> {
    let previous = Scratch::previous(config);
    let scratch = Scratch::choose(config).map_err(|error| {
        format!("no directory can hold the cache and the slots: {error}. Set scratch_dir")
    })?;
    if scratch.path != previous {
        wait_for_earlier_slots(&previous.join("slot"), stop)?;
        Directory::vacate(&previous)
            .and_then(|()| remove_if_made(&previous))
            .map_err(|error| format!("cannot clear {}: {error}", previous.display()))?;
    }

    let directory = Directory::open(&config.dir, &scratch.path)
        .map_err(|error| format!("data directory {}: {error}", scratch.path.display()))?;
    Ok((scratch, directory))
}

impl Shell {
    /// Detects this machine's resources and capabilities, and starts the slots and the helper
    /// threads.
    pub(super) fn open(
        mut startup: Startup<'_>,
        mut endpoint: Endpoint,
        stop: signal::Stop,
    ) -> Result<Self, ShellError> {
        let config = startup.config;
        let node = startup.ourselves.node;
        let clock = Clock::new();
        let announcer = Announcer::new(
            config.address.as_deref(),
            config.masters.iter().map(|master| &*master.endpoint),
        );
        let bound = endpoint.bound().first().cloned().unwrap_or_default();
        let control = announcer.endpoint(config.endpoint.as_deref(), &bound);

        // Open the cgroups first. That kills the processes left by an earlier worker, which could
        // otherwise still start a container.
        let groups = open_groups(config, node).unwrap_or_else(|missing| {
            startup.missing_capabilities.push(missing);
            Groups::none()
        });
        wait_for_earlier_slots(&startup.directory.left(), stop)?;
        let runtime = find_runtime(config, node);
        let containers = runtime.as_ref().ok().map(ContainerRuntime::executor);
        let masters = endpoint.connect_masters(&config.masters, &config.dir)?;
        let cpus = run::usable_cpus(&config.cpus).map_err(slots_failed)?;
        let gpus = Arc::new(Gpus::find(config)?);
        let busy_milli = config.gpu_busy_memory.unwrap_or(GPU_BUSY_MEMORY_MILLI);
        let gpu_monitor = gpus
            .uuids()
            .map(|uuids| GpuMonitor::start(uuids, busy_milli))
            .transpose()
            .map_err(cannot_start_threads)?;
        let offer = offer(config, &gpus, &groups, clock.wall())?;
        let ends_at = offer
            .ends_at
            .map(|end| clock.now() + Duration::from_micros(end.0.saturating_sub(clock.wall().0)));
        let mut settings = CoreConfig {
            generation: endpoint.generation(),
            containers,
            masters,
            cpus,
            offer,
            ends_at,
            ..settings(config, &startup.ourselves, control.clone())
        };
        // An ephemeral worker that can use more CPUs than it was allocated shares them with other
        // workers, which would pin their programs to the same CPUs.
        if config.ephemeral.is_some() && (settings.slots as usize) < settings.cpus.len() {
            settings.cpus.clear();
        }

        let inputs = InputState::open(&mut startup, runtime)?;
        let mut sweeper =
            Sweeper::start(startup.directory.trash()).map_err(cannot_start_threads)?;
        let mount = inputs.mount.clone();
        let host = bound_address(&bound);
        let runs = RunState::open(
            &mut startup,
            &settings,
            gpus,
            groups,
            mount,
            host,
            announcer.ip(),
            &mut sweeper,
        )
        .map_err(slots_failed)?;
        let streams = StreamState::new(&startup);
        let (outputs, left) =
            OutputState::start(&startup, &inputs, clock.wall()).map_err(cannot_start_threads)?;

        let now = clock.now();
        settings.left = left;
        settings.sandbox = runs.host.level;
        settings.capabilities = capabilities(&mut startup);
        settings.serves_one_account = serves_one_account(config, runs.host.level)?;
        settings.has_bash = crate::host::environment::has_bash();
        settings.checks_users = runs.user_rules.is_root;
        settings.holds_results = runs.launcher != Launcher::SignalsWorker;
        settings.offer.isolates = runs.isolates;
        settings.offer.copies_workspaces = runs.host.copies_workspaces();
        if runs.user_rules.is_root && runs.host.level != SandboxLevel::None {
            settings.offer.machine.user = None;
        }
        settings.offer.host = announced_host(&announcer, &control);
        tracing::info!(%node, slots = settings.slots, dir = %config.dir.display(), "worker has started");

        let fixed = settings.load_balancers.clone();
        Ok(Self {
            ready_line: Some(ready_line(&settings)),
            core: Worker::new(settings, now),
            endpoint,
            clock,
            now,
            clock_offset_us: 0,
            fixed,
            connections: BTreeMap::new(),
            stop,
            directory: startup.directory,
            disk: DiskMonitor::new(startup.scratch.path.clone(), config.free_bytes_min),
            machine_meter: MachineMeter::default(),
            measure_machine_at: Instant(0),
            gpu_monitor,
            sweeper,
            storage: startup.storage,
            jobs: BTreeMap::new(),
            runs,
            inputs,
            outputs,
            streams,
            pending: VecDeque::new(),
            actions: Vec::new(),
        })
    }
}

/// Waits until the slot processes of the previous boot have killed their runs and ended. The
/// masters start those runs again as soon as this boot has registered.
fn wait_for_earlier_slots(left: &Path, stop: signal::Stop) -> Result<(), ShellError> {
    for slot in fs::read_dir(left).into_iter().flatten().flatten() {
        let path = slot.path();
        if sandbox::is_slot_in_use(&path) {
            tracing::info!(slot = %path.display(), "waiting for a zg-slot process of the previous worker to end");
        }

        while sandbox::is_slot_in_use(&path) {
            if stop.requested() {
                return Err(
                    "stopped while waiting for the processes of the previous worker".into(),
                );
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    Ok(())
}

/// Opens the cgroups. Moves to a systemd scope first if the current cgroups cannot be modified.
fn open_groups(config: &Config, node: NodeId) -> Result<Groups, MissingCapability> {
    if !config.groups {
        return Err(missing_capabilities::turned_off(
            Capability::Cgroups,
            "groups",
        ));
    }

    let opened = Groups::open(node).or_else(|error| {
        if !systemd_scope::may_leave_group() {
            return Err(error.to_string());
        }
        systemd_scope::enter(node)
            .map_err(|error| format!("cannot create a systemd scope: {error}"))?;
        Groups::open(node).map_err(|error| error.to_string())
    });
    opened.map_err(|why| missing_capabilities::failed(Capability::Cgroups, why))
}

/// Collects the results of all startup checks, and logs the missing capabilities.
fn capabilities(startup: &mut Startup<'_>) -> Capabilities {
    let mut missing_capabilities = std::mem::take(&mut startup.missing_capabilities);
    let scratch = startup.scratch.path.display().to_string();

    let place = match startup.scratch.medium {
        Medium::Disk => None,
        Medium::Memory => Some("in memory"),
        Medium::Network => Some("on a network file system"),
    };
    if let Some(place) = place {
        missing_capabilities.push(missing_capabilities::failed(
            Capability::LocalDisk,
            format!("{scratch} is {place}"),
        ));
    }

    let mount = startup.directory.mount.as_ref();
    Capabilities {
        missing_capabilities: missing_capabilities::settle(missing_capabilities),
        mount: mount.map(|path| path.display().to_string()),
        scratch,
    }
}

fn find_runtime(config: &Config, node: NodeId) -> Result<ContainerRuntime, NoRuntime> {
    let runtime = ContainerRuntime::find(config.docker_socket.as_deref(), node);
    match &runtime {
        Ok(runtime) => tracing::info!(?runtime, "this worker runs containers"),
        Err(why) => tracing::info!(why = why.to_string(), "this worker runs no containers"),
    }
    runtime
}

/// The IP address in a bound endpoint, or the unspecified address if it has none.
fn bound_address(bound: &str) -> IpAddr {
    bound
        .strip_prefix("tcp://")
        .and_then(|address| address.parse::<SocketAddr>().ok())
        .map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip())
}

/// Returns the host at which other machines reach this machine. `control` is empty if the worker
/// has no port.
fn announced_host(announcer: &Announcer, control: &str) -> String {
    let host =
        HostAddress::split(control).map_or_else(|| announcer.host(), HostAddress::first_host);
    node::bracketed(host)
}

fn serves_one_account(config: &Config, level: SandboxLevel) -> Result<bool, ShellError> {
    if config.trust_all_accounts && level == SandboxLevel::None && geteuid().is_root() {
        let why = "this worker has no sandbox, so trust_all_accounts would run the programs of all \
                   accounts as root. Start it as another user, or leave that setting out";
        return Err(why.into());
    }

    let serves_one_account = level != SandboxLevel::Full && !config.trust_all_accounts;
    if serves_one_account {
        tracing::info!(
            "this worker cannot change its user, so it runs only the jobs of the account that invited it"
        );
    }
    Ok(serves_one_account)
}

fn ready_line(settings: &CoreConfig) -> String {
    if settings.endpoint.is_empty() {
        "ready: this worker has no port".into()
    } else {
        format!("ready: {}", settings.endpoint)
    }
}

fn settings(config: &Config, identity: &LocalIdentity, endpoint: String) -> CoreConfig {
    let available = thread::available_parallelism().map_or(1, |cpus| cpus.get());
    let cpus = if config.cpus.is_empty() {
        available
    } else {
        config.cpus.len()
    } as u32;
    let servers = |servers: &[node::settings::Server]| {
        servers
            .iter()
            .map(|server| ServerAddress {
                endpoint: server.endpoint.clone(),
                key: Some(server.key),
            })
            .collect()
    };

    CoreConfig {
        name: config.name.clone(),
        public_key: identity.certificate.public,
        endpoint,
        pid: std::process::id(),
        memory: config.memory.unwrap_or_else(machine_memory),
        load_balancers: servers(&config.loadbalancers),
        grace_max: config.grace_max,
        program_trouble: node::program::restart_failure(),
        idle_max: config
            .ephemeral
            .as_ref()
            .and_then(|ephemeral| ephemeral.idle_max),
        leaderless_max: config.ephemeral.as_ref().map(|_| EPHEMERAL_LEADERLESS_MAX),
        ..CoreConfig::new(
            identity.node,
            identity.boot,
            config.slots.unwrap_or(cpus).max(1),
        )
    }
}

fn offer(
    config: &Config,
    gpus: &Gpus,
    groups: &Groups,
    now: WallTime,
) -> Result<WorkerOffer, ShellError> {
    let mut labels = config.labels.clone();
    if let Some(model) = gpus.model() {
        labels.entry("gpu".into()).or_insert(model);
    }

    let offer = WorkerOffer {
        isolates: false,
        copies_workspaces: false,
        host: String::new(),
        machine: MountTable::read().machine(),
        gpus: gpus.count().min(config.gpu_count.unwrap_or(u32::MAX)),
        worth_milli: config.worth,
        gpu_keeps_cpus_milli: config.gpu_keeps_cpus,
        gpu_keeps_memory_milli: config.gpu_keeps_memory,
        pools: config.resources.clone(),
        labels,
        runs_containers: false,
        default_memory: config.default_memory,
        ends_at: config
            .until
            .as_deref()
            .map(|until| node::clock::parse_end(until, now))
            .transpose()?,
        limits_memory: groups.limits_memory(),
        limits_cpus: groups.limits_cpus(),
        allocation: config
            .ephemeral
            .as_ref()
            .and_then(|ephemeral| ephemeral.allocation.clone()),
    };
    offer.check()?;
    Ok(offer)
}
