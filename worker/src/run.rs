//! Executes plans: the slots that programs run in, and the sandbox, crun or Docker Engine that
//! starts them.

pub(crate) mod container;
mod crun;
pub(crate) mod current_run;
mod docker;
pub(crate) mod entering;
pub(crate) mod error;
pub(crate) mod files_helper;
pub(crate) mod last_save;
mod ports;
pub(crate) mod record;
pub(crate) mod slot;
pub(crate) mod slots;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use image::cdi::ContainerEdits;
use rustix::process::geteuid;
use rustix::thread::{CpuSet, sched_getaffinity};
use sandbox::{Connected, Groups, NextRun, StartProgram};
use wire::capabilities::{Capability, MissingCapability};
use wire::stream::SessionCommand;
use wire::{Executor, Instant, JobId, SandboxLevel};

use crate::core::{AppendedRun, CoreConfig, JobDetails, SlotIndex};
use crate::host::environment::{WorkerVariables, inherited_variables, user_name};
use crate::host::gpus::Gpus;
use crate::host::launcher::Launcher;
use crate::host::startup::Startup;
use crate::host::sweep::Sweeper;
use crate::host::user::{UnixUser, UserError, UserRules, listed_home};
use crate::host::{machine_name, missing_capabilities};
use crate::mount::Mount;
use crate::plan::chunk::Chunk;
use crate::plan::host::Host;
use crate::plan::job::JobPlan;
use crate::plan::planner::Planner;
use crate::plan::run::{RunPlan, SessionPlan, next_run};
use crate::plan::slot::SlotNeeds;
use crate::stage::chunk_run::ChunkRun;
use crate::stage::hidden::hidden_paths;
use current_run::Packing;
use error::ProgramError;
use slots::SlotPool;

/// The state of the runs. Dropping it waits until all slot processes have ended.
pub(crate) struct RunState {
    pub(crate) slots: SlotPool,
    pub(crate) host: Host,
    pub(crate) gpus: Arc<Gpus>,
    plans: BTreeMap<JobId, Arc<JobPlan>>,
    /// True if this worker can build the sandbox for jobs of other accounts.
    pub(crate) isolates: bool,
    pub(crate) user_rules: UserRules,
    /// The Unix users of the jobs that were staged.
    users: BTreeMap<JobId, Option<UnixUser>>,
    /// Reserved containers are reached at this address.
    pub(crate) bound_ip: IpAddr,
    ports: ports::MemberPorts,
    /// When the reports of the slots with a range are read next.
    pub(crate) read_ranges_at: Instant,
    pub(crate) launcher: Launcher,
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
        bound_ip: IpAddr,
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

        let host = Host {
            node: startup.ourselves.node.to_string(),
            name: startup.config.name.as_str().into(),
            machine_name: machine_name(),
            ip: announced_ip,
            directory: startup.directory.clone(),
            is_root: geteuid().is_root(),
            level,
            has_overlay,
            has_mount: mount.is_some(),
            has_engine: settings.containers == Some(Executor::Docker),
            memory: settings.memory,
            output_size_max: startup.config.output_size_max,
            inherited: inherited_variables(),
            variables: WorkerVariables::find(startup.config.share_variables),
            user_name: user_name(),
            listed_home: None,
        };
        Ok(Self {
            slots,
            host,
            gpus,
            plans: BTreeMap::new(),
            user_rules: UserRules::new(
                startup.config,
                startup.user_id_first,
                level != SandboxLevel::None,
            ),
            users: BTreeMap::new(),
            bound_ip,
            ports: BTreeMap::new(),
            isolates,
            read_ranges_at: Instant(0),
            launcher: Launcher::detect(),
            measure_at: Instant(0),
        })
    }

    /// Makes the plan that all chunks of a job share.
    pub(crate) fn add_job(&mut self, job: &JobDetails) {
        // A machine may get its name, and reach its user database, after the worker has started.
        self.host.machine_name = machine_name();
        if job.spec.project.workspace.is_some() {
            self.host.listed_home = listed_home(None).map(PathBuf::from);
        }

        let plan = JobPlan::new(job, &self.host);
        self.plans.insert(job.id, Arc::new(plan));
    }

    pub(crate) fn remove_job(&mut self, job: JobId) {
        self.plans.remove(&job);
        self.users.remove(&job);
    }

    pub(crate) fn plan_of(&self, job: JobId) -> Arc<JobPlan> {
        let plan = self.plans.get(&job);
        plan.expect("the core refers to known jobs only").clone()
    }

    /// A run of the job for which only the chunk is missing. It has no GPUs.
    pub(crate) fn template_of(&self, job: &Arc<JobDetails>) -> ChunkRun {
        let mut chunk = Chunk::new(0, job.clone(), self.plan_of(job.id), 0, 1);
        chunk.name_hosts(&self.host);
        ChunkRun::new(chunk)
    }

    /// See `CurrentRun::note_covered_path`.
    pub(crate) fn note_covered_path(&mut self, index: SlotIndex) {
        self.slots.current(index).note_covered_path(&self.host.name);
    }

    /// Plans the run of a slot that is ready, and returns the command for its slot process.
    pub(crate) fn prepare_run(&mut self, index: SlotIndex) -> Result<StartProgram, ProgramError> {
        let slot = self.slots.at(index);
        let current = slot.current.as_ref().expect("the slot has a run");
        let edits = match current.image {
            Some(_) => self.gpus.edits_for(&current.run.gpus)?,
            None => ContainerEdits::default(),
        };

        let staged = current.staged_inputs(&self.host.directory);
        let place = slot.place(&self.gpus);
        let plan = RunPlan::new(&Planner::new(&self.host, &current.run, &staged, &place))?;
        let mut start = StartProgram {
            changes: slot.changes,
            lease_end: current.lease_end,
            ..plan.start
        };
        if let Some(container) = &plan.container {
            container::create(
                container,
                &mut start,
                &slot.path,
                &self.host.directory,
                &edits,
            )?;
        }

        self.slots.current(index).packing = Packing {
            user: start.user.clone(),
            inputs: start.files.inputs.clone(),
            outputs: plan.outputs,
            may_be_in_slot: plan.may_pack_in_slot,
        };
        Ok(start)
    }

    /// Plans a run that is appended to the slot's range. Returns `None` if it must be started
    /// alone, because its row has to be fetched or its command is invalid.
    pub(crate) fn prepare_next(
        &mut self,
        index: SlotIndex,
        appended: AppendedRun,
    ) -> Option<(ChunkRun, NextRun)> {
        let slot = self.slots.at(index);
        let mut run = slot.current.as_ref()?.run.clone();
        run.id = appended.run;
        run.chunk = appended.chunk;
        run.attempt = appended.attempt;
        run.set_row(run.staged.row(&run.job.spec.table, run.chunk_number())?);

        let staged = run.staged_inputs(None, &self.host.directory);
        let place = slot.place(&self.gpus);
        let mut next = next_run(&Planner::new(&self.host, &run, &staged, &place)).ok()?;
        next.start.lease_end = appended.lease_end;
        Some((run, next))
    }

    /// Returns the command that starts a session (`zg job shell`) beside the program of a slot.
    pub(crate) fn prepare_session(
        &mut self,
        index: SlotIndex,
        session: u64,
        command: &SessionCommand,
    ) -> Result<StartProgram, ProgramError> {
        let slot = self.slots.at(index);
        let current = slot.current.as_ref().expect("the slot has a run");
        let staged = current.staged_inputs(&self.host.directory);
        let place = slot.place(&self.gpus);
        let planner = Planner::new(&self.host, &current.run, &staged, &place);

        let mut start = match SessionPlan::new(&planner, command)? {
            SessionPlan::InSlot(start) => *start,
            SessionPlan::InContainer {
                runtime,
                words,
                variable,
            } => {
                let has_terminal = command.terminal.is_some();
                container::join(
                    &runtime,
                    session,
                    words,
                    &variable,
                    has_terminal,
                    &slot.path,
                )?
            }
        };
        start.run = current.run.id;
        start.streams.connected = command
            .terminal
            .map_or(Connected::Pipes, Connected::Terminal);
        Ok(start)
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
