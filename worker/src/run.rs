//! The runs of programs: the slots that they run in, their users and their containers.

pub(crate) mod container;
pub(crate) mod copies;
pub(crate) mod current_run;
mod ports;
pub(crate) mod slot;
pub(crate) mod slots;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::process::geteuid;
use rustix::thread::{CpuSet, sched_getaffinity};
use sandbox::Groups;
use wire::capabilities::{Capability, MissingCapability};
use wire::{Executor, Instant, JobId, SandboxLevel};

use crate::core::{CoreConfig, JobDetails};
use crate::host::gpus::Gpus;
use crate::host::missing_capabilities;
use crate::host::startup::Startup;
use crate::host::sweep::Sweeper;
use crate::mount::Mount;
use crate::mount::mount_table::MountKind;
use crate::plan::chunk_run::shows_inputs;
use crate::plan::environment::BaseEnvironment;
use crate::plan::isolation::{Isolation, WorkLayer, WorkspaceMode};
use crate::plan::user::{UnixUser, UserError, UserRules};
use crate::stage::copy_mode::moves_files;
use slots::{SlotNeeds, SlotPool};

/// The state of the runs. Dropping it waits until all slot processes have ended.
pub(crate) struct RunState {
    pub(crate) slots: SlotPool,
    /// The sandbox level of programs, unless their job disables the sandbox.
    pub(crate) level: SandboxLevel,
    /// True if overlays work in the scratch directory.
    has_overlay: bool,
    has_mount: bool,
    /// True if a Docker Engine runs the containers.
    has_engine: bool,
    /// True if this worker can build the sandbox for jobs of other accounts.
    pub(crate) isolates: bool,
    pub(crate) user_rules: UserRules,
    /// The Unix users of the jobs that were staged.
    pub(crate) users: BTreeMap<JobId, Option<UnixUser>>,
    pub(crate) environment: BaseEnvironment,
    /// Reserved containers are reached at this address.
    pub(crate) host: IpAddr,
    ports: ports::MemberPorts,
    /// Maximum memory that all programs may use together, in bytes.
    pub(crate) memory: u64,
    /// When the running programs are measured next.
    pub(crate) measure_at: Instant,
}

impl RunState {
    /// Finds the sandbox level, and starts the processes of one slot per CPU.
    pub(crate) fn open(
        startup: &mut Startup<'_>,
        settings: &CoreConfig,
        gpus: Arc<Gpus>,
        groups: Groups,
        mount: Option<Arc<Mount>>,
        host: IpAddr,
        announced_ip: IpAddr,
        sweeper: &mut Sweeper,
    ) -> io::Result<Self> {
        let hidden = hidden_paths(startup);
        let mut slots = SlotPool::new(startup.gate.clone(), &hidden, groups, mount.clone())?;
        let mount = mount.and_then(|mount| mount.current());
        slots.open(0, &startup.directory);

        let level = find_level(startup, &mut slots, mount, sweeper)?;
        tracing::info!(%level, "selected the sandbox level for programs");
        let has_overlay = find_overlay(startup, level);
        let isolates = slots.can_isolate(0, level, sweeper)?;

        for slot in 0..settings.slots {
            slots.open(slot, &startup.directory);
            slots.make_ready(slot, SlotNeeds::idle(level, mount), sweeper)?;
        }

        let environment = BaseEnvironment::new(
            startup.ourselves.node,
            &startup.config.name,
            announced_ip,
            gpus,
        );
        Ok(Self {
            slots,
            level,
            has_overlay,
            has_mount: mount.is_some(),
            has_engine: settings.containers == Some(Executor::Docker),
            user_rules: UserRules::new(
                startup.config,
                startup.user_id_first,
                level != SandboxLevel::None,
            ),
            users: BTreeMap::new(),
            environment,
            host,
            ports: BTreeMap::new(),
            isolates,
            memory: settings.memory,
            measure_at: Instant(0),
        })
    }

    /// Decides how the runs of a job are isolated.
    pub(crate) fn isolation_of(&self, job: &JobDetails) -> Isolation {
        let has_image = job.spec.inputs.image.is_some();
        let level = if job.spec.host.no_sandbox || has_image {
            SandboxLevel::None
        } else {
            self.level
        };

        let has_namespace = level != SandboxLevel::None || has_image && !self.has_engine;
        let layer = match (self.has_overlay, has_namespace) {
            _ if !shows_inputs(job) => WorkLayer::Overlay,
            // Only copies can be adapted to another path.
            _ if moves_files(&job.spec) => WorkLayer::Copies,
            (true, true) => WorkLayer::Overlay,
            (true, false) if geteuid().is_root() => WorkLayer::MachineOverlay,
            _ => WorkLayer::Copies,
        };

        let mut isolation = Isolation {
            level,
            has_image,
            layer,
            workspace: None,
        };
        let can_mount = self.has_mount && layer != WorkLayer::Copies && isolation.is_confined();
        let mode = if job.spec.project.is_copy || !can_mount {
            WorkspaceMode::Copied
        } else if has_image {
            WorkspaceMode::ProjectDir
        } else {
            WorkspaceMode::Whole
        };
        isolation.workspace = job.spec.project.workspace.is_some().then_some(mode);
        isolation
    }

    /// See `WorkerOffer::copies_workspaces`.
    pub(crate) fn copies_workspaces(&self) -> bool {
        !self.has_mount || !self.has_overlay || self.level == SandboxLevel::None
    }

    /// The user of a job's programs. The user database may be slow, so it is read once for each
    /// job.
    pub(crate) fn user_of(&mut self, job: &JobDetails) -> Result<Option<UnixUser>, UserError> {
        if let Some(user) = self.users.get(&job.id) {
            return Ok(user.clone());
        }

        let user = self.user_rules.user_of(job)?;
        self.users.insert(job.id, user.clone());
        Ok(user)
    }
}

/// Tries the sandbox in the first slot.
fn find_level(
    startup: &mut Startup<'_>,
    slots: &mut SlotPool,
    mount: Option<u64>,
    sweeper: &mut Sweeper,
) -> io::Result<SandboxLevel> {
    if !startup.config.sandbox {
        let missing = missing_capabilities::turned_off(Capability::Sandbox, "sandbox");
        startup.missing_capabilities.push(missing);
        return Ok(SandboxLevel::None);
    }

    let best = if geteuid().is_root() {
        SandboxLevel::Full
    } else {
        SandboxLevel::User
    };
    let Some(why) = slots.try_process(0, SlotNeeds::idle(best, mount), sweeper)? else {
        return Ok(best);
    };
    startup
        .missing_capabilities
        .push(missing_capabilities::failed(Capability::Sandbox, why));

    match slots.try_process(0, SlotNeeds::idle(SandboxLevel::None, mount), sweeper)? {
        None => Ok(SandboxLevel::None),
        Some(why) => Err(io::Error::other(why)),
    }
}

/// True if mounting an overlay works on this machine.
fn find_overlay(startup: &mut Startup<'_>, level: SandboxLevel) -> bool {
    let missing = match &startup.scratch.overlay {
        Err(error) => missing_capabilities::failed(Capability::Overlay, error),
        Ok(()) if level != SandboxLevel::None || geteuid().is_root() => return true,
        Ok(()) => MissingCapability {
            fix: "give it a sandbox".to_owned(),
            ..missing_capabilities::failed(Capability::Overlay, "without root, it needs a sandbox")
        },
    };
    startup.missing_capabilities.push(missing);
    false
}

/// Returns the numbers of the CPUs that programs may use: the `chosen` ones, or else all CPUs
/// available to this process.
pub(crate) fn usable_cpus(chosen: &[u32]) -> io::Result<Vec<u32>> {
    let usable = sched_getaffinity(None)?;
    let usable: Vec<u32> = (0..CpuSet::MAX_CPU)
        .filter(|cpu| usable.is_set(*cpu))
        .map(|cpu| cpu as u32)
        .collect();
    if let Some(cpu) = chosen.iter().find(|cpu| !usable.contains(cpu)) {
        return Err(io::Error::other(format!(
            "the setting `cpus` has {cpu}, but only {usable:?} can be used"
        )));
    }
    Ok(if chosen.is_empty() {
        usable
    } else {
        chosen.to_vec()
    })
}

/// Returns the cluster's files and directories on this machine, which the sandbox hides. Programs
/// must not see keys or the files of other jobs.
pub(crate) fn hidden_paths(startup: &Startup<'_>) -> Vec<PathBuf> {
    let Startup {
        config, directory, ..
    } = startup;
    let mut paths = ["/etc/ziggurat", "/var/lib/ziggurat", "/run/ziggurat"]
        .map(PathBuf::from)
        .to_vec();
    paths.extend([
        node::directory::state_dir(),
        directory.own().to_owned(),
        directory.root().to_owned(),
        config.certificate.clone(),
    ]);
    paths.extend(config.certificates_dir.clone());
    if let Some(mount) = &directory.mount {
        paths.extend(MountKind::ALL.map(|kind| kind.path(mount)));
    }
    paths.extend(config.storage_dirs.iter().chain(&config.hidden).cloned());
    // Resolve symbolic links now, because inside the sandbox they may point elsewhere.
    paths
        .iter()
        .filter_map(|path| path.canonicalize().ok())
        .collect()
}
