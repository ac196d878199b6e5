//! Plans for combinations of options. Snapshots show how a plan differs from that of a plain job in
//! a sandbox, which has a snapshot of its own.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gang::Roster;
use image::{Engine, Image, User};
use insta::assert_snapshot;
use job::{LINE_COLUMN, TableRow};
use sandbox::{
    BackendOrder, Credentials, Mount, Outputs, RunFiles, Source, WorkingDirectory, WorkspaceAreas,
    Writes,
};
use wire::gang::{GangStart, MemberAddress};
use wire::job::{ChunkInput, Input, JobCache, JobMount, JobSpec, MountKind};
use wire::stream::ClientStdin;
use wire::workspace::{JobWorkspace, WorkspaceRoot};
use wire::{ArraySpec, FileId, Hash, JobId, SandboxLevel};

use super::chunk::Chunk;
use super::error::PlanError;
use super::host::Host;
use super::job::{JobPlan, WorkLayer};
use super::machine::MachineLayout;
use super::planner::Planner;
use super::run::RunPlan;
use super::slot::{SlotNeeds, SlotPlace};
use super::staged::{StagedInputs, UnpackedImage};
use crate::core::JobDetails;
use crate::host::container_runtime::{ContainerRuntime, NoRuntime};
use crate::host::directory::Directory;
use crate::host::gpus::RunGpus;
use crate::host::user::UnixUser;

/// The many environment variables for MPI and PyTorch are left out of snapshots.
const LAUNCHER_PREFIXES: [&str; 5] = ["OMPI_", "PRTE_", "HYDRA_", "I_MPI_", "PET_"];

/// The second attempt of chunk 1 of job 7, on a worker that is root and has all capabilities.
struct Case {
    host: Host,
    job: JobDetails,
    row: TableRow,
    user: Option<UnixUser>,
    rank: Option<u32>,
    has_gpu: bool,
    image: Option<UnpackedImage>,
    machine: Option<MachineLayout>,
    named_inputs: Vec<PathBuf>,
    is_resumed: bool,
}

fn a_job() -> Case {
    let host = Host {
        node: "NODE".into(),
        name: "w1".into(),
        machine_name: "machine1".into(),
        ip: [10, 0, 0, 1].into(),
        directory: Directory::at("/w".into(), Some("/m/inputs".into())),
        is_root: true,
        level: SandboxLevel::Full,
        has_overlay: true,
        has_mount: true,
        has_engine: false,
        memory: 8_000,
        output_size_max: 9_000,
        inherited: vec![("PATH".into(), "/bin".into()), ("HOME".into(), "/".into())],
        variables: Default::default(),
        user_name: Some("root".into()),
        listed_home: None,
    };
    let spec = JobSpec {
        array: ArraySpec::parse("1-3").expect("an array"),
        ..JobSpec::of_command(["work", "/home/ann/p/a"])
    };

    Case {
        host,
        job: JobDetails::of_spec(JobId([1; 16]), 7, spec),
        row: TableRow::default(),
        user: None,
        rank: None,
        has_gpu: false,
        image: None,
        machine: None,
        named_inputs: Vec::new(),
        is_resumed: false,
    }
}

impl Case {
    fn with(mut self, change: impl FnOnce(&mut JobSpec)) -> Self {
        change(&mut self.job.spec);
        self
    }

    fn without_sandbox(mut self) -> Self {
        self.host.level = SandboxLevel::None;
        self
    }

    fn without_root(mut self) -> Self {
        self.host.is_root = false;
        self.host.has_overlay = self.host.level != SandboxLevel::None;
        self
    }

    fn with_input(mut self, path: &str) -> Self {
        self.job.inputs.push(FileId([2; 16]));
        self.job.spec.inputs.files.push(Input {
            path: path.into(),
            ..Input::default()
        });
        self
    }

    /// The job was submitted from `src` in the project `/home/ann/p`.
    fn with_workspace(self) -> Self {
        self.with_input(".zg/view/0").with(|spec| {
            spec.command.submit_dir = Some("/home/ann/p/src".into());
            spec.project.project_dir = Some("/home/ann/p".into());
            spec.project.workspace = Some(JobWorkspace {
                project_dir: Some("/home/ann/p".into()),
                subdirectory: "src".into(),
                home: Some("/home/ann".into()),
                roots: vec![WorkspaceRoot {
                    path: "/home/ann".into(),
                    real: "/home/ann".into(),
                }],
                shared: vec!["/nfs".into()],
                hidden: vec!["/nfs/key".into()],
                ..JobWorkspace::default()
            });
        })
    }

    fn in_copy_mode(self) -> Self {
        self.with(|spec| spec.project.is_copy = true)
    }

    fn with_image(mut self, runtime: Result<ContainerRuntime, NoRuntime>) -> Self {
        let image = Image {
            entrypoint: vec!["/entry".into()],
            command: vec!["default".into()],
            environment: vec!["OF_IMAGE=1".into()],
            working_directory: String::new(),
            user: User {
                uid: 33,
                gid: 34,
                groups: Vec::new(),
                home: "/var/www".into(),
            },
            user_files: Default::default(),
        };
        self.host.has_engine = matches!(runtime, Ok(ContainerRuntime::Docker(_)));
        self.image = Some(UnpackedImage {
            runtime,
            root: "/w/images/IMAGE/rootfs".into(),
            image: Ok(image),
        });

        self.job.spec.inputs.image = Some(self.job.inputs.len() as u32);
        self.with_input("image")
    }

    fn with_crun(self) -> Self {
        self.with_image(Ok(ContainerRuntime::Crun("/bin/crun".into())))
    }

    fn with_docker(self) -> Self {
        self.with_image(Ok(ContainerRuntime::Docker(Engine {
            socket: "/run/docker.sock".into(),
            owner: "zg".into(),
        })))
    }

    fn in_image_directory(mut self, directory: &str) -> Self {
        let unpacked = self.image.as_mut().expect("it has an image");
        unpacked.image.as_mut().expect("usable").working_directory = directory.into();
        self
    }

    fn with_cluster_user(mut self) -> Self {
        let ids = Credentials {
            user: 5000,
            group: 5000,
            groups: Vec::new(),
            is_of_cluster: true,
        };
        self.user = Some(UnixUser {
            ids,
            name: "zg".into(),
            home: "/tmp".into(),
        });
        self
    }

    fn with_line(mut self, line: &str) -> Self {
        self.row = TableRow(vec![(LINE_COLUMN.into(), line.into())]);
        self
    }

    fn with_gpu(mut self) -> Self {
        self.has_gpu = true;
        self.with(|spec| spec.requirements.gpus_milli = 1000)
    }

    fn in_gang(mut self, rank: u32) -> Self {
        self.rank = Some(rank);
        self.with(|spec| spec.requirements.members = Some(2))
    }

    fn of_slurm(self) -> Self {
        self.with(|spec| {
            spec.command.is_of_slurm = true;
            let variables = &mut spec.command.chunk_environment;
            variables.insert("SLURM_JOB_ID".into(), "{zg.job}".into());
            variables.insert("SLURM_RESTART_COUNT".into(), "1".into());
        })
    }

    fn chunk(&self) -> Chunk {
        let plan = Arc::new(JobPlan::new(&self.job, &self.host));
        let mut chunk = Chunk::new(1, Arc::new(self.job.clone()), plan, 1, 2);
        chunk.memory = self.job.spec.limits.memory;
        if chunk.plan.has_chunk_inputs {
            chunk.inputs = JobId([3; 16]);
        }
        chunk.row = self.row.clone();
        chunk.user = self.user.clone();
        chunk.roster = self.rank.map(|rank| self.roster(rank).into());
        chunk.name_hosts(&self.host);
        chunk
    }

    fn roster(&self, rank: u32) -> Roster {
        let members = [1, 2].map(|number| MemberAddress {
            name: format!("w{number}"),
            host_name: format!("machine{number}"),
            ip: format!("10.0.0.{number}"),
            free_port: 4000,
            cpus: 1,
            has_sandbox: self.host.level != SandboxLevel::None,
            ..MemberAddress::default()
        });
        let gang = GangStart {
            rank,
            members: members.into(),
            secret: Hash::NIL,
        };
        Roster::new(&gang, &self.job.spec)
    }

    fn plan(&self) -> Result<RunPlan, PlanError> {
        let staged = StagedInputs {
            machine: self.machine.as_ref(),
            named_inputs: &self.named_inputs,
            is_resumed: self.is_resumed,
            image: self.image.as_ref(),
            ..StagedInputs::default()
        };
        let gpus = RunGpus {
            uuids: vec!["GPU-b".into()],
            can_hide_others: true,
            denied_devices: vec!["/dev/nvidia0".into()],
        };
        let slot = SlotPlace {
            path: Path::new("/w/slot/0"),
            cpus: &[2],
            gpus: self.has_gpu.then_some(gpus),
            earlier_paths: &[],
        };
        RunPlan::new(&Planner::new(&self.host, &self.chunk(), &staged, &slot))
    }

    fn lines(&self) -> Lines {
        let chunk = self.chunk();
        let mut lines = Lines::default();
        lines.add_job(&chunk);
        lines.add_needs(SlotNeeds::of(&chunk, self.machine.as_ref(), None));
        match self.plan() {
            Ok(plan) => lines.add_run(&plan),
            Err(error) => lines.add("error", error),
        }
        lines
    }

    /// The lines that a plain job does not have, and the names of those that only it has.
    fn changes(&self) -> String {
        let plain = a_job().lines().0;
        let own = self.lines().0;

        let mut changes = Lines(own.clone());
        changes.0.retain(|line| !plain.contains(line));
        for (name, _) in &plain {
            if own.iter().all(|(other, _)| other != name) {
                changes.add(name, "(unset)");
            }
        }
        changes.text()
    }
}

/// The parts of a plan that are set, each with a name.
#[derive(Default)]
struct Lines(Vec<(String, String)>);

impl Lines {
    fn add(&mut self, name: &str, value: impl ToString) {
        self.0.push((name.to_owned(), value.to_string()));
    }

    /// Adds a value without quotes, unless it is absent, empty or false.
    fn show(&mut self, name: &str, value: impl std::fmt::Debug) {
        let text = format!("{value:?}").replace('"', "");
        let inner = text
            .strip_prefix("Some(")
            .and_then(|it| it.strip_suffix(')'));
        if !["None", "[]", "false", "Nothing"].contains(&&*text) {
            self.add(name, inner.unwrap_or(&text));
        }
    }

    fn text(&self) -> String {
        let lines = self.0.iter().map(|(name, it)| format!("{name:30} {it}"));
        let lines: Vec<_> = lines.map(|line| line.trim_end().to_owned()).collect();
        let text = lines.join("\n");
        text.replace(&JobId([1; 16]).to_string(), "JOB")
            .replace(&JobId([3; 16]).to_string(), "CHUNK")
    }

    fn add_job(&mut self, chunk: &Chunk) {
        let plan = &chunk.plan;
        self.add("job.isolation", format!("{:?}", plan.isolation));
        self.show("job.layer", plan.layer.unwrap_or(WorkLayer::Overlay));
        let mounted = plan.mounted_workspace.as_ref();
        self.show(
            "job.mounted_workspace",
            mounted.map(|mounted| &mounted.path),
        );
        self.show("job.lacks_mount", plan.lacks_mount);
        self.show("job.writes_inputs", plan.writes_inputs);
        self.show("job.checks_inputs", plan.checks_inputs());
        self.show("job.has_chunk_inputs", plan.has_chunk_inputs);
        self.show("job.traces_machine", plan.traces_machine);
    }

    fn add_needs(&mut self, needs: SlotNeeds) {
        self.add("slot.level", needs.level);
        self.show("slot.has_mount_points", needs.places.is_some());
        self.show("slot.is_renamed", needs.exposed_job.is_some());
        self.show("slot.is_shared", needs.is_shared);
        self.show("slot.is_foreign", needs.is_foreign);
    }

    fn add_run(&mut self, plan: &RunPlan) {
        let start = &plan.start;
        self.show("program", &start.program);
        self.show("arguments", &start.arguments);
        self.show("directory", &start.directory);
        self.show("umask", start.umask.map(|it| format!("{it:o}")));
        self.show("user", start.user.as_ref().map(|it| [it.user, it.group]));
        for variable in &start.variables {
            let (name, value) = split(variable);
            if LAUNCHER_PREFIXES.iter().any(|it| name.starts_with(it)) {
                continue;
            }
            let is_roster = name == gang::ROSTER_VARIABLE;
            self.add(
                &format!("${name}"),
                if is_roster { "a roster" } else { value },
            );
        }

        let streams = &start.streams;
        let input = streams.stdin_inputs.as_ref().zip(streams.stdin.as_ref());
        self.show("streams.stdin", input.map(|(files, path)| files.join(path)));
        self.show("streams.connected", streams.connected);
        self.show("streams.stdout_file", &streams.stdout_file);
        self.show("streams.stderr_file", &streams.stderr_file);

        let files = &start.files;
        self.show(
            "checkpoint",
            start
                .checkpoint
                .as_ref()
                .map(|checkpoint| &checkpoint.directory),
        );
        self.add_files(files);

        for point in start.live.iter().flat_map(|live| &live.points) {
            let source = match &point.source {
                Some(source) => format!("live {source:?}"),
                None if point.is_read_only => "the snapshot, read-only".into(),
                None => "what it was".into(),
            };
            self.add(
                "live.point",
                format!("{:?} <- {source}", point.at).replace('"', ""),
            );
        }

        let limits = &start.limits;
        self.show("limits.memory", limits.memory);
        self.show("limits.shown_memory", limits.shown_memory);
        self.show("limits.cpus_milli", limits.cpus_milli);
        self.show("limits.cpus", &limits.cpus);
        self.show("limits.output_size_max", limits.output_size_max);
        self.show("limits.denied_devices", &limits.denied_devices);

        self.add_outputs(&plan.outputs);
        self.show("outputs.may_pack_in_slot", plan.may_pack_in_slot);
        if let Some(container) = &plan.container {
            self.add("container.name", &container.name);
            self.show("container.zg", container.source_of(&files.mounts[0]));
        }
    }

    fn add_files(&mut self, files: &RunFiles) {
        self.show("files.inputs", &files.inputs.directory);
        match &files.inputs.backend {
            BackendOrder::None => {}
            BackendOrder::Overlay(order) => self.show("files.overlay", &order.at),
            BackendOrder::Copies(order) if order.relocation.is_some() => {
                self.add("files.copies", "relocated");
            }
            BackendOrder::Copies(_) => self.add("files.copies", "unchanged"),
        }
        self.show("files.hosts", &files.hosts);
        self.show("files.home", &files.home);
        for mount in &files.mounts {
            self.show("files.mount", describe(mount));
        }
    }

    fn add_outputs(&mut self, outputs: &Outputs) {
        for pattern in &outputs.patterns {
            self.add("outputs.pattern", String::from_utf8_lossy(pattern));
        }
        let foreign =
            Some(&outputs.directory).filter(|directory| **directory != WorkingDirectory::Slot);
        self.show("outputs.foreign_directory", foreign);
        self.show("outputs.has_agent", outputs.has_agent);
        self.show("outputs.project_dirs", &outputs.project_dirs);
        if let Some(WorkspaceAreas { work, outer, .. }) = &outputs.workspace {
            for area in work.iter().chain(outer) {
                self.show(
                    "outputs.area",
                    format!("{:?} = {:?}", area.place, area.origin).replace('"', ""),
                );
            }
        }
    }
}

fn split(variable: &OsString) -> (&str, &str) {
    let text = variable.to_str().expect("variables are text");
    text.split_once('=').expect("it has a value")
}

/// `AT <- SOURCE`, and how a directory of the machine is mounted.
fn describe(mount: &Mount) -> String {
    let Mount {
        at, path, masked, ..
    } = mount;
    let text = match &mount.source {
        Source::Slot => format!("{at:?} <- {:?}", Path::new("/zg").join(path)),
        Source::Inputs(files) => format!("{at:?} <- {path:?} in {files:?}"),
        source if masked.is_empty() => format!("{at:?} <- {path:?} of {source:?}"),
        source => format!("{at:?} <- {path:?} of {source:?}, masking {masked:?}"),
    };
    let access = match mount.writes {
        Writes::Allowed => "",
        Writes::Refused => ", read-only",
    };
    text.replace('"', "") + access
}

/// The changes of several cases, each below its title.
fn compared<const N: usize>(cases: [(&str, Case); N]) -> String {
    let sections = cases.map(|(title, case)| format!("# {title}\n{}\n", case.changes()));
    sections.join("\n")
}

fn variable(plan: &RunPlan, name: &str) -> Option<String> {
    let mut variables = plan.start.variables.iter().map(split);
    let (_, value) = variables.find(|(known, _)| *known == name)?;
    Some(value.to_owned())
}

#[test]
fn a_plain_job() {
    assert_snapshot!(a_job().lines().text());
}

#[test]
fn an_input_file_at_each_level_of_isolation() {
    let job = || {
        let mut job = a_job()
            .with_input("data")
            .with(|it| it.inputs.stdin = Some(0));
        job.job.program = b"#!/bin/sh".to_vec();
        job.is_resumed = true;
        job
    };

    assert_snapshot!(compared([
        ("sandbox", job()),
        ("no sandbox", job().without_sandbox()),
        (
            "no sandbox, no root",
            job().without_sandbox().without_root()
        ),
        ("crun", job().with_crun()),
        ("Docker", job().with_docker()),
    ]));
}

#[test]
fn a_workspace_in_each_mode() {
    let job = || a_job().with_workspace();

    assert_snapshot!(compared([
        ("mounted", job()),
        ("copy mode", job().in_copy_mode()),
        (
            "copy mode, no sandbox",
            job().in_copy_mode().without_sandbox()
        ),
        (
            "crun, a user of the cluster",
            job().with_crun().with_cluster_user()
        ),
        ("Docker, copy mode", job().with_docker().in_copy_mode()),
    ]));
}

#[test]
fn the_live_files_of_a_client() {
    let job = || {
        a_job().with_workspace().with(|spec| {
            spec.inputs.has_live_files = true;
            let workspace = spec.project.workspace.as_mut().expect("it has one");
            workspace.environments.push("/home/ann/p/venv".into());
            workspace.inputs.push("/home/ann/p/data".into());
        })
    };

    assert_snapshot!(compared([
        ("mounted", job()),
        ("copy mode", job().in_copy_mode()),
        ("crun", job().with_crun()),
    ]));
}

#[test]
fn the_directories_of_the_worker() {
    let mut cached = a_job().with_workspace();
    cached.job.spec.cache = Some(JobCache::default());
    cached.named_inputs = vec!["/nfs/genome".into()];
    cached.machine = Some(MachineLayout {
        borders: [("/nfs".into(), true)].into(),
        tops: ["/nfs".into()].into(),
        ..MachineLayout::default()
    });

    let mut foreign = a_job().with_workspace().with_cluster_user();
    foreign.job.is_foreign = true;

    assert_snapshot!(compared([
        ("cached", cached),
        ("of another account", foreign)
    ]));
}

#[test]
fn memory_cpus_and_gpus() {
    let job = || {
        a_job().with_gpu().with(|spec| {
            spec.limits.memory = Some(2_000);
            spec.limits.cpus_milli = 2500;
        })
    };

    assert_snapshot!(compared([
        ("sandbox", job()),
        ("no sandbox", job().without_sandbox()),
        ("Docker", job().with_docker()),
    ]));
}

#[test]
fn rows_and_their_files() {
    let job = |to: Option<&[u8]>| {
        a_job()
            .with_input(".zg/chunks")
            .with_line("/data/a*")
            .with(|spec| {
                spec.command.arguments = vec!["wc".into(), "--in=_".into()];
                spec.command.replace = Some("_".into());
                spec.outputs.patterns = vec!["{line}.out".into()];
                spec.project.chunk_inputs.push(ChunkInput {
                    path: "{}".into(),
                    to: to.map(Vec::from),
                });
                spec.project.mounts.push(JobMount {
                    path: "/data".into(),
                    kind: MountKind::ChunkFiles,
                });
            })
    };

    assert_snapshot!(compared([
        ("mounted", job(None)),
        (
            "copy mode, as stdin",
            job(Some(b".zg/stdin")).in_copy_mode()
        ),
    ]));
}

#[test]
fn gangs_and_slurm() {
    let on_machine = || {
        a_job().with(|spec| {
            spec.command.submit_dir = Some("/home/ann".into());
            spec.inputs.client_stdin = ClientStdin::Pipe;
            spec.host.cwd = Some("run{#}".into());
            spec.host.stdout = Some("{zg.job}.out".into());
            spec.host.umask = Some(0o077);
        })
    };

    assert_snapshot!(compared([
        (
            "member 0 with a workspace",
            a_job().with_workspace().in_gang(0)
        ),
        (
            "member 1, --cwd, no sandbox",
            on_machine().without_sandbox().in_gang(1)
        ),
        ("Slurm, one node", on_machine().of_slurm()),
        ("Slurm, member 1", on_machine().of_slurm().in_gang(1)),
    ]));
}

#[test]
fn an_image_supplies_a_command_and_a_working_directory() {
    let job = a_job().with_crun().in_image_directory("/srv");
    let plan = job.with(|it| it.command.arguments.clear()).plan();
    let plan = plan.expect("the image has a command");

    assert_eq!(plan.start.arguments, ["/entry", "default"]);
    assert_eq!(plan.start.directory, Path::new("/srv"));
    assert_eq!(
        plan.outputs.directory,
        WorkingDirectory::Container("/srv".into())
    );
}

#[test]
fn a_docker_engine_cannot_return_outputs_from_the_directory_of_an_image() {
    let job = a_job().with_docker().in_image_directory("/srv");
    let plan = job.with(|it| it.outputs.patterns.push("a".into())).plan();

    assert!(matches!(plan, Err(PlanError::OutputsInEngine { directory }) if directory == "/srv"));
}

#[test]
fn without_a_container_runtime_chunks_fail_with_the_reason() {
    let job = a_job().with_image(Err(NoRuntime::NotInstalled("crun")));

    assert_eq!(
        job.plan().expect_err("nothing runs it").to_string(),
        "this worker runs no containers: install the package crun and restart the worker"
    );
}

#[test]
fn a_project_runs_without_a_sandbox_only_in_copy_mode() {
    let job = a_job().without_sandbox();
    let job = job.with(|it| it.project.project_dir = Some("/home/ann/p".into()));
    assert!(job.chunk().plan.lacks_mount);

    assert!(!job.in_copy_mode().chunk().plan.lacks_mount);
}

#[test]
fn a_program_sees_the_array_index_of_its_chunk() {
    let job = a_job().with_line("b c").with(|spec| {
        spec.array = ArraySpec::parse("5-9:2").expect("an array");
        spec.limits.cpus_milli = 1500;

        let command = &mut spec.command;
        command.arguments = vec!["echo".into(), "{} {{#}} _".into()];
        command.environment.insert("LANG".into(), "de".into());
        command.environment.insert("ZG_CHUNK".into(), "no".into());
        command
            .chunk_environment
            .insert("TASK".into(), "{zg.job}_{#}@{zg.node}".into());
        command.replace = Some("_".into());
    });

    let plan = job.plan().expect("it has no NUL");
    assert_eq!(plan.start.program, Path::new("echo"));
    assert_eq!(plan.start.arguments[1], "{} {#} b c");
    assert_eq!(plan.start.directory, Path::new("/zg/work"));
    assert_eq!(plan.start.streams.stdin, None);
    for (name, value) in [
        ("ZG_CHUNK", "7"),
        ("ZG_ENTRY", "b c"),
        ("ZG_JOB_NUMBER", "7"),
        ("ZG_CHUNK_COUNT", "3"),
        ("ZG_CPUS", "1.5"),
        ("OMP_NUM_THREADS", "1"),
        ("LANG", "de"),
        ("TASK", "7_7@w1"),
        ("ZG_OUTPUT_DIR", "/zg/out"),
    ] {
        assert_eq!(variable(&plan, name).as_deref(), Some(value), "{name}");
    }

    let outside = job.without_sandbox().plan().expect("it has no NUL");
    assert_eq!(
        variable(&outside, "ZG_OUTPUT_DIR").as_deref(),
        Some("/w/slot/0/zg/out")
    );
}

#[test]
fn a_program_sent_with_the_job_runs_under_its_own_name() {
    let mut job = a_job().with(|it| it.command.arguments = vec!["./count".into()]);
    job.job.program = b"#!/bin/sh".to_vec();
    let command = job.plan().expect("it has no NUL").start;
    assert_eq!(command.program, Path::new("/zg/bin/count"));
    assert_eq!(command.arguments[0], "./count");

    job.job.spec.command.arguments.clear();
    let command = job.plan().expect("it has no NUL").start;
    assert_eq!(command.arguments[0], "program");
}

#[test]
fn a_relative_directory_starts_at_the_submit_directory() {
    let job = a_job().with(|spec| {
        spec.host.cwd = Some("a/{#}".into());
        spec.command.submit_dir = Some("/home/u".into());
    });

    let plan = job.plan().expect("it has no NUL");
    assert_eq!(plan.start.directory, Path::new("/home/u/a/2"));
}
