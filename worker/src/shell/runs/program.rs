//! Builds the start command of a program: arguments, environment, working directory and standard streams.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString, OsStr};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::PathPattern;
use sandbox::{
    CLUSTER_USER_HOME, SLOT, ShownDirectory, StartProgram, WORKER_EXECUTABLE, WORKER_NAME, c_path,
    c_string,
};
use wire::job::{
    ChunkValues, JobSpec, LINE_COLUMN, MountKind, PlaceholderValues, RESERVED_PATH, ROOT_PATH,
    STDIN_PATH, TableRow, WORK_DIRECTORY, as_path, column_variable, object_columns,
};
use wire::limit::NAME_SIZE_MAX;
use wire::resources::thousandths_text;
use wire::secret::{AssignmentProof, SecretValues};
use wire::{Hash, JobId, NodeId, SessionCommand};

use super::container::UnpackedImage;
use super::error::ProgramError;
use super::gpus::Gpus;
use super::gpus::VISIBLE_DEVICES;
use super::user::{UnixUser, own_name};
use crate::core::{JobDetails, KeyedRun};
use crate::shell::directory::{Directory, place_of};
use crate::shell::inputs::stage::StagedJob;

/// Variables that programs inherit from the worker, each with a default in case the worker's environment lacks it.
const INHERITED: &[(&str, &str)] = &[
    ("PATH", "/usr/local/bin:/usr/bin:/bin"),
    ("HOME", "/"),
    ("LANG", "C.UTF-8"),
];
const RESTARTS: &[u8] = b"%{RESTARTS}";

/// Variables with the name of the user.
const USER_VARIABLES: [&[u8]; 2] = [b"USER", b"LOGNAME"];

/// Variables from which OpenMP, the numerical libraries, Python, joblib and R take the size of their pools.
const POOL_VARIABLES: [&str; 5] = [
    "OMP_NUM_THREADS",
    "PYTHON_CPU_COUNT",
    "LOKY_MAX_CPU_COUNT",
    "MC_CORES",
    "R_PARALLELLY_AVAILABLECORES_FALLBACK",
];

/// `argv[0]` of a program without a name.
const NAMELESS: &CStr = c"program";

/// The standard streams of a command, as paths on the machine.
#[derive(Debug, Default)]
pub(crate) struct SessionStreams {
    /// A pipe, or the terminal.
    pub(crate) input: CString,
    /// Standard output and error; empty for a terminal.
    pub(crate) outputs: [CString; 2],
}

/// One run of a chunk on this worker.
#[derive(Clone, Debug)]
pub(crate) struct ChunkRun {
    /// Number of the run, unique on this worker.
    pub(crate) id: u64,
    pub(crate) job: Arc<JobDetails>,
    pub(crate) chunk: u32,
    pub(crate) attempt: u32,
    /// Memory limit in bytes.
    pub(crate) memory: Option<u64>,
    /// Thousandths of a CPU.
    pub(crate) cpus_milli: u32,
    /// The positions of its GPUs among those of the worker.
    pub(crate) gpus: Vec<u32>,
    /// The id under which the run's inputs are published. This is the job's id, unless each chunk has its own inputs.
    pub(crate) inputs: JobId,
    /// True if `Directory::previous` has files of earlier attempts.
    pub(crate) has_previous: bool,
    /// `None` = the user of the worker.
    pub(crate) user: Option<UnixUser>,
    /// Name of this worker.
    pub(crate) node: Arc<str>,
    pub(crate) row: TableRow,
    pub(crate) staged: Arc<StagedJob>,
    /// The names in the working directory of the inputs that only this chunk has.
    pub(crate) own_names: BTreeSet<Vec<u8>>,
    /// Set if its job is cached.
    pub(crate) keyed: Option<KeyedRun>,
    /// Set if its job has secrets.
    pub(crate) proof: Option<AssignmentProof>,
    /// Empty once its program has started.
    pub(crate) secrets: SecretValues,
}

impl ChunkRun {
    /// A run with the job's memory limit and inputs, as the worker's user.
    pub(crate) fn new(id: u64, job: Arc<JobDetails>, chunk: u32, attempt: u32) -> Self {
        let (memory, inputs) = (job.spec.limits.memory, job.id);
        Self {
            id,
            cpus_milli: job.spec.limits.cpus_milli,
            gpus: Vec::new(),
            job,
            chunk,
            attempt,
            memory,
            inputs,
            has_previous: false,
            user: None,
            node: "".into(),
            row: TableRow::default(),
            staged: Arc::default(),
            own_names: BTreeSet::new(),
            keyed: None,
            proof: None,
            secrets: SecretValues::new(),
        }
    }

    /// Number of the chunk in the job's array.
    pub(crate) fn chunk_number(&self) -> u64 {
        self.job.spec.array.number(self.chunk)
    }

    /// The names of the inputs in the working directory.
    pub(crate) fn input_names(&self) -> BTreeSet<Vec<u8>> {
        self.staged.names.union(&self.own_names).cloned().collect()
    }

    /// True if programs find input files in their working directory, or in a mount.
    pub(crate) fn has_inputs(&self) -> bool {
        let JobDetails { spec, inputs, .. } = &*self.job;
        let is_visible = |position: usize| {
            let is_reserved = spec
                .inputs
                .files
                .get(position)
                .is_some_and(|input| input.path.starts_with(RESERVED_PATH));
            !is_reserved
                && ![spec.inputs.program, spec.inputs.image].contains(&Some(position as u32))
        };
        !spec.inputs.results.is_empty()
            || !spec.project.chunk_inputs.is_empty()
            || self.places().is_some()
            || (0..inputs.len()).any(is_visible)
    }

    /// See `SlotNeeds::places`.
    pub(crate) fn places(&self) -> Option<Hash> {
        let spec = &self.job.spec;
        let mounts = spec.project.mounts.iter().map(|mount| &mount.path[..]);
        let paths: Vec<&[u8]> = spec
            .project
            .folder
            .as_deref()
            .into_iter()
            .chain(mounts)
            .collect();
        (!paths.is_empty()).then(|| {
            content::hash_bytes(&[paths.join(&0), vec![spec.host.host_tmp.into()]].concat())
        })
    }

    /// The working directory, if it appears at the path that it has on the user's machine. `zg` is the slot's directory
    /// as the program sees it.
    pub(crate) fn folder(&self, zg: &Path, image: Option<&UnpackedImage>) -> Option<&Path> {
        self.job
            .spec
            .project
            .folder
            .as_deref()
            .filter(|_| zg == Path::new(SLOT) && image.is_none())
            .map(as_path)
    }

    /// The directories to mount in a sandbox, each after those that it lies in.
    fn shown_directories(
        &self,
        directory: &Directory,
    ) -> Result<Vec<ShownDirectory>, ProgramError> {
        let project = &self.job.spec.project;
        let (mut inner, mut outer) = (Vec::new(), Vec::new());
        for mount in project
            .mounts
            .iter()
            .filter(|mount| mount.kind != MountKind::Folder)
        {
            let inputs = if mount.kind == MountKind::ChunkFiles {
                self.inputs
            } else {
                self.job.id
            };
            let (files, source) = (
                Some(c_path(&directory.files(inputs))?),
                c_string([ROOT_PATH, &mount.path].concat())?,
            );
            match project.inner_path(mount) {
                Some(within) => {
                    inner.push(ShownDirectory {
                        files,
                        source,
                        at: c_path(&Path::new(WORK_DIRECTORY).join(within))?,
                    });
                }
                None => outer.push(ShownDirectory {
                    files,
                    source,
                    at: c_path(mount.path())?,
                }),
            }
        }

        for folder in project.folder_paths() {
            outer.push(ShownDirectory {
                files: None,
                source: c_string(WORK_DIRECTORY)?,
                at: c_path(folder)?,
            });
        }

        inner.sort_by_key(|shown| shown.at.count_bytes());
        outer.sort_by_key(|shown| shown.at.count_bytes());
        inner.append(&mut outer);
        Ok(inner)
    }

    /// The line for the file of `--stderr` that says why the run is stopped. It has the form of Slurm's.
    pub(crate) fn stop_notice(&self, reason: &str, at: wire::WallTime) -> String {
        let mut job = self.job.number.to_string();
        if self.job.spec.array != wire::ArraySpec::plain(1) {
            job += &format!("_{}", self.chunk_number());
        }
        let time = at.rfc3339();
        let (seconds, _) = time.split_once('.').expect("it has microseconds");
        format!(
            "zg: *** JOB {job} ON {} CANCELLED AT {seconds}Z{reason} ***\n",
            self.node
        )
    }

    /// The values that replace columns and placeholders.
    pub(crate) fn values(&self) -> ChunkValues<'_> {
        let (job, chunk, attempt) = (self.job.number, self.chunk_number(), self.attempt);
        let placeholders = PlaceholderValues {
            job,
            chunk,
            attempt,
            node: &self.node,
            cpus: self.cpus_milli.div_ceil(1000),
        };
        ChunkValues {
            row: &self.row,
            replace: self.job.spec.command.replace.as_deref(),
            placeholders,
        }
    }

    /// The paths in the working directory of the objects that are fetched for this run.
    pub(crate) fn object_paths(&self) -> impl Iterator<Item = &[u8]> {
        let cells = self
            .job
            .spec
            .project
            .object_columns
            .iter()
            .filter_map(|column| self.row.cell(column));
        cells.map(|path| path.strip_prefix(b"./").unwrap_or(path))
    }

    /// The modification time that its objects get, in nanoseconds since 1970. Those that keep it are no results.
    pub(crate) fn objects_time_ns(&self) -> u64 {
        // Whole seconds, which every file system can store.
        (self.staged.modified.s.max(0) as u64)
            .saturating_add(1)
            .saturating_mul(1_000_000_000)
    }

    /// The patterns of `--output`. A value in them matches only itself.
    pub(crate) fn output_patterns(&self) -> Vec<Vec<u8>> {
        let escape = |value: &[u8], _: &[u8]| {
            let parts = value
                .utf8_chunks()
                .map(|part| PathPattern::escape(part.valid()) + &"?".repeat(part.invalid().len()));
            parts.collect::<String>().into_bytes()
        };
        let values = ChunkValues {
            replace: None,
            ..self.values()
        };
        self.job
            .spec
            .outputs
            .patterns
            .iter()
            .map(|pattern| values.escaped(pattern, escape))
            .collect()
    }

    /// Replaces the columns and placeholders in a path or variable of the job.
    fn expand(&self, pattern: &[u8]) -> Result<Vec<u8>, ProgramError> {
        Ok(self.values().with_placeholders(pattern)?)
    }

    /// Replaces the placeholders in a path of the job, and makes it absolute.
    fn path_on_machine(&self, pattern: &[u8]) -> Result<PathBuf, ProgramError> {
        let path = self.expand(pattern)?;
        // A relative path is relative to the directory that the job was submitted from.
        let submit_dir = self
            .job
            .spec
            .command
            .submit_dir
            .as_deref()
            .unwrap_or_default();
        Ok(Path::new(OsStr::from_bytes(submit_dir)).join(OsStr::from_bytes(&path)))
    }
}

/// The slot that a program runs in.
pub(crate) struct SlotPlace<'a> {
    /// The slot's directory on the machine.
    pub(crate) path: &'a Path,
    /// True if programs see its subdirectory `zg` as `/zg`.
    pub(crate) has_sandbox: bool,
    /// See `StartProgram::changes`.
    pub(crate) changes: u64,
    pub(crate) cpus: &'a [u32],
    pub(crate) output_size_max: u64,
}

/// The part of the environment that all programs on this worker share.
#[derive(Debug)]
pub(crate) struct BaseEnvironment {
    node: String,
    pub(crate) name: Arc<str>,
    inherited: Vec<(Vec<u8>, Vec<u8>)>,
    gpus: Arc<Gpus>,
}

impl BaseEnvironment {
    pub(crate) fn new(node: NodeId, name: &str, gpus: Arc<Gpus>) -> Self {
        let inherited = INHERITED.iter().map(|(name, default)| {
            let value = std::env::var_os(name).unwrap_or_else(|| (*default).into());
            (name.as_bytes().to_vec(), value.into_vec())
        });
        let user = own_name().or_else(|| Some(std::env::var_os("USER")?.into_vec()));
        let user = user
            .iter()
            .flat_map(|user| USER_VARIABLES.map(|name| (name.to_vec(), user.clone())));
        Self {
            node: node.to_string(),
            name: name.into(),
            inherited: inherited.chain(user).collect(),
            gpus,
        }
    }

    /// Returns the command that starts this run. If the run uses an image, this also prepares the slot's container.
    pub(crate) fn start(
        &self,
        run: &ChunkRun,
        directory: &Directory,
        slot: &SlotPlace<'_>,
        image: Option<&UnpackedImage>,
    ) -> Result<StartProgram, ProgramError> {
        let mut start = self.plain_start(run, directory, slot, image)?;

        if run.has_inputs() && links_inputs(slot.has_sandbox, image) {
            let from = if image.is_some() {
                Path::new("/zg/in").to_owned()
            } else {
                directory.files(run.inputs).join("zg/work")
            };
            link_inputs(run, &from, slot.path).map_err(ProgramError::LinkInputs)?;
        }

        if let Some(image) = image {
            // The client displays the same name as `container_id` in a chunk's details.
            let name = format!("{}.{}.{}", run.job.number, run.chunk, run.attempt);
            let edits = self.gpus.edits_for(&run.gpus)?;
            return image.contain(start, run, &name, slot.path, directory, &edits);
        }

        if start.arguments.is_empty() {
            start.arguments.push(NAMELESS.into());
        }
        if start.program.is_empty() {
            start.program = start.arguments[0].clone();
        }
        with_transfer(start, run)
    }

    /// The command of a run, before a container runtime or a transfer is put in front of it.
    fn plain_start(
        &self,
        run: &ChunkRun,
        directory: &Directory,
        slot: &SlotPlace<'_>,
        image: Option<&UnpackedImage>,
    ) -> Result<StartProgram, ProgramError> {
        let (job, spec) = (&run.job, &run.job.spec);
        let zg = zg_directory(slot.path, slot.has_sandbox, image);
        let arguments = spec.command.arguments_with(&run.values());
        let stdin = standard_input(run, directory);
        let inputs = run
            .has_inputs()
            .then(|| directory.files(run.inputs).join("zg"));
        let program_directory = has_program_file(job).then(|| directory.program(job.id));
        let previous = run.has_previous.then(|| directory.previous(run.id));

        Ok(StartProgram {
            run: run.id,
            program: c_path(&program_path(job, &zg, directory, image))?,
            arguments: arguments
                .into_iter()
                .map(c_string)
                .collect::<Result<_, _>>()?,
            variables: self.variables(run, &zg, directory, image)?,
            directory: c_path(&working_directory(run, &zg, image)?)?,
            stdin: stdin
                .as_ref()
                .map_or(Ok(c"/dev/null".into()), |(_, place)| c_string(&**place))?,
            stdin_files: stdin.map(|(files, _)| c_path(&files)).transpose()?,
            shown: if slot.has_sandbox {
                run.shown_directories(directory)?
            } else {
                Vec::new()
            },
            stdout: c_path(&slot.path.join("spool/stdout"))?,
            stderr: c_path(&slot.path.join("spool/stderr"))?,
            stdout_file: host_file(run, spec.host.stdout.as_deref())?,
            stderr_file: host_file(run, spec.host.stderr.as_deref())?,
            stdin_file: host_file(run, spec.host.stdin.as_deref())?,
            truncates: spec.host.truncates,
            umask: spec.host.umask,
            inputs: inputs.as_deref().map(c_path).transpose()?,
            program_directory: program_directory.as_deref().map(c_path).transpose()?,
            previous: previous.as_deref().map(c_path).transpose()?,
            host_tmp: spec.host.host_tmp,
            changes: slot.changes,
            user: run.user.as_ref().map(|user| user.ids.clone()),
            memory: run.memory,
            output_size_max: slot.output_size_max,
            cpus: slot.cpus.to_vec(),
            cpus_milli: run.cpus_milli,
            denied_devices: self
                .gpus
                .denied_to(&run.gpus)
                .map(|device| c_path(&device))
                .collect::<Result<_, _>>()?,
            ..StartProgram::default()
        })
    }

    /// Returns the start command for a session (`zg job shell`), with the same files, variables and rights as the run's
    /// program. `slot` is the slot's directory and whether programs see it as `/zg`.
    pub(crate) fn join(
        &self,
        run: &ChunkRun,
        directory: &Directory,
        slot: (&Path, bool),
        image: Option<&UnpackedImage>,
        (session, command): (u64, &SessionCommand),
        streams: SessionStreams,
    ) -> Result<StartProgram, ProgramError> {
        let (path, has_sandbox) = slot;
        let zg = zg_directory(path, has_sandbox, image);

        let words = command
            .words
            .iter()
            .map(|word| c_string(&**word))
            .collect::<Result<Vec<_>, _>>()?;
        let kind = c_string([b"TERM=", &command.terminal[..]].concat())?;
        let [stdout, stderr] = streams.outputs;
        let start = StartProgram {
            run: run.id,
            stdin: streams.input,
            stdout,
            stderr,
            ..StartProgram::default()
        };
        if let Some(image) = image {
            return image.join(start, session, words, kind, path);
        }

        let mut variables = self.variables(run, &zg, directory, None)?;
        variables.push(kind);
        let directory = c_path(&working_directory(run, &zg, None)?)?;
        let program = words.first().cloned().ok_or(ProgramError::EmptyCommand)?;
        let user = run.user.as_ref().map(|user| user.ids.clone());
        Ok(StartProgram {
            program,
            arguments: words,
            variables,
            directory,
            user,
            ..start
        })
    }

    /// Returns the complete environment. `zg` is the slot's directory as the program sees it.
    fn variables(
        &self,
        run: &ChunkRun,
        zg: &Path,
        directory: &Directory,
        image: Option<&UnpackedImage>,
    ) -> Result<Vec<CString>, ProgramError> {
        let spec = &run.job.spec;
        let mut variables = self.defaults(run, zg, image);

        for (name, value) in &spec.command.environment {
            variables.set(name, value);
        }
        for (name, value) in &run.secrets {
            variables.set(name.as_bytes(), &value.0);
        }
        for prefix in spec
            .project
            .mounts
            .iter()
            .rev()
            .filter(|mount| mount.kind == MountKind::Prefix)
        {
            variables.search_first(&[&prefix.path[..], b"/bin"].concat());
        }

        // These come after the job's variables, so that it cannot override them.
        for (name, value) in self.run_variables(run, zg, directory, image)? {
            variables.set(name.as_bytes(), &value);
        }
        if !spec.shows_chunk_numbers() {
            variables
                .0
                .retain(|(name, _)| name != b"ZG_CHUNK" && name != b"ZG_CHUNK_COUNT");
        }

        for (name, pattern) in &spec.command.chunk_environment {
            // Scripts for Slurm ask whether `SLURM_RESTART_COUNT` is set.
            if run.attempt > 1 || !pattern.windows(RESTARTS.len()).any(|part| part == RESTARTS) {
                variables.set(name, &run.expand(pattern)?);
            }
        }
        if let Some(visible) = self.gpus.visible_to(&run.gpus) {
            variables.set(VISIBLE_DEVICES.as_bytes(), visible.as_bytes());
            variables.set(
                b"ZG_GPUS",
                thousandths_text(spec.requirements.gpus_milli).as_bytes(),
            );
        }
        for (column, cell) in &run.row.0 {
            variables.set(column_variable(column).as_bytes(), cell);
        }
        if let Some(line) = run.row.cell(LINE_COLUMN) {
            variables.set(b"ZG_ENTRY", line);
        }
        if let Some(port) = run.job.container_port() {
            variables.set(b"PORT", port.to_string().as_bytes());
        }

        variables
            .0
            .into_iter()
            .map(|(name, value)| Ok(c_string([&name[..], b"=", &value[..]].concat())?))
            .collect()
    }

    /// The variables that a job can override.
    fn defaults(&self, run: &ChunkRun, zg: &Path, image: Option<&UnpackedImage>) -> Environment {
        let mut variables = Environment::default();
        // Containers do not inherit variables of this machine.
        let inherited = image.map_or(&self.inherited, |image| &image.variables);
        for (name, value) in inherited {
            variables.set(name, value);
        }

        if let Some(user) = &run.user {
            // The user's home directory on this machine does not exist in a container.
            let home = if image.is_some() {
                CLUSTER_USER_HOME.as_bytes()
            } else {
                &user.home
            };
            variables.set(b"HOME", home);
            for name in USER_VARIABLES {
                variables.set(name, &user.name);
            }
        }

        let cpus = u64::from(run.cpus_milli);
        for name in POOL_VARIABLES {
            variables.set(name.as_bytes(), (cpus / 1000).max(1).to_string().as_bytes());
        }
        // Otherwise Python holds its output back, and loses it if the chunk is canceled.
        variables.set(b"PYTHONUNBUFFERED", b"1");

        let in_sandbox = zg == Path::new(SLOT);
        let tmp = if in_sandbox {
            "/tmp".into()
        } else {
            zg.join("tmp")
        };
        variables.set(b"TMPDIR", tmp.as_os_str().as_bytes());
        variables
    }

    /// The variables that describe a run and its directories.
    fn run_variables(
        &self,
        run: &ChunkRun,
        zg: &Path,
        directory: &Directory,
        image: Option<&UnpackedImage>,
    ) -> Result<[(&'static str, Vec<u8>); 15], ProgramError> {
        let spec = &run.job.spec;
        let in_sandbox = zg == Path::new(SLOT);
        let inputs = if in_sandbox || !run.has_inputs() {
            zg.join("in")
        } else {
            directory.files(run.inputs).join("zg/work")
        };
        let previous = if in_sandbox || !run.has_previous {
            zg.join("prev")
        } else {
            directory.previous(run.id)
        };

        Ok([
            ("ZG_JOB_ID", run.job.shown_id().to_string().into()),
            ("ZG_JOB_NUMBER", run.job.number.to_string().into()),
            ("ZG_CHUNK", run.chunk_number().to_string().into()),
            ("ZG_CHUNK_COUNT", run.job.chunk_count.to_string().into()),
            ("ZG_ATTEMPT", run.attempt.to_string().into()),
            ("ZG_INPUT_DIR", path_bytes(&inputs)),
            ("ZG_OUTPUT_DIR", path_bytes(&zg.join("out"))),
            ("ZG_PREVIOUS_DIR", path_bytes(&previous)),
            ("ZG_SCRATCH_DIR", path_bytes(&zg.join("work"))),
            ("ZG_ERROR_FILE", path_bytes(&zg.join("error"))),
            ("ZG_CPUS", thousandths_text(run.cpus_milli.into()).into()),
            ("ZG_MEM", run.memory.unwrap_or(0).to_string().into()),
            ("ZG_NODE_ID", self.node.clone().into()),
            (
                "ZG_SUBMIT_DIR",
                spec.command.submit_dir.clone().unwrap_or_default(),
            ),
            // Without `PWD`, shells would print the real path: /zg/tmp instead of /tmp.
            ("PWD", path_bytes(&working_directory(run, zg, image)?)),
        ])
    }
}

/// The directory of inputs that has the run's standard input, and the path in it. `None` if it has none.
fn standard_input(run: &ChunkRun, directory: &Directory) -> Option<(PathBuf, Vec<u8>)> {
    let spec = &run.job.spec;
    let has_own_stdin = spec
        .project
        .chunk_inputs
        .iter()
        .any(|input| input.to.as_deref() == Some(STDIN_PATH));
    if has_own_stdin {
        return Some((directory.files(run.inputs), STDIN_PATH.to_vec()));
    }

    let input = spec.inputs.files.get(spec.inputs.stdin? as usize)?;
    Some((directory.files(run.job.id), place_of(&input.path)))
}

fn has_program_file(job: &JobDetails) -> bool {
    !job.program.is_empty() || job.spec.inputs.program.is_some()
}

/// The path of the job's program, as the program sees it. It is empty if the first argument or the image names it.
fn program_path(
    job: &JobDetails,
    zg: &Path,
    directory: &Directory,
    image: Option<&UnpackedImage>,
) -> PathBuf {
    if has_program_file(job) {
        let bin = if zg == Path::new(SLOT) {
            zg.join("bin")
        } else {
            directory.program(job.id)
        };
        return bin.join(OsStr::from_bytes(program_name(&job.spec)));
    }

    match job.spec.project.program.as_deref().map(as_path) {
        // An image may have a working directory of its own.
        Some(program) if image.is_some() => Path::new(WORK_DIRECTORY).join(program),
        program => program.map(Path::to_owned).unwrap_or_default(),
    }
}

/// The file of the machine that a job has named for a standard stream.
fn host_file(run: &ChunkRun, pattern: Option<&[u8]>) -> Result<Option<CString>, ProgramError> {
    let Some(pattern) = pattern else {
        return Ok(None);
    };
    Ok(Some(c_path(&run.path_on_machine(pattern)?)?))
}

/// Creates links in the slot's working directory to the inputs, which the program sees in `from`.
fn link_inputs(run: &ChunkRun, from: &Path, slot: &Path) -> io::Result<()> {
    let project = &run.job.spec.project;
    for name in run.input_names() {
        let name = as_path(&name);
        // Without a sandbox, software is the worker's own.
        let target = project
            .mounts
            .iter()
            .find(|mount| project.inner_path(mount) == Some(name))
            .map_or(from.join(name), |mount| mount.path().into());

        match symlink(target, slot.join("zg/work").join(name)) {
            // The link is left from an earlier, failed start of this run.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            linked => linked?,
        }
    }
    Ok(())
}

/// Returns the path at which programs see the subdirectory `zg` of the slot at `slot`.
pub(crate) fn zg_directory(
    slot: &Path,
    has_sandbox: bool,
    image: Option<&UnpackedImage>,
) -> PathBuf {
    if has_sandbox || image.is_some() {
        PathBuf::from(SLOT)
    } else {
        slot.join("zg")
    }
}

/// Makes this worker's executable the program of a transfer, or puts it before a program that needs objects.
fn with_transfer(mut start: StartProgram, run: &ChunkRun) -> Result<StartProgram, ProgramError> {
    let columns = &run.job.spec.project.object_columns;
    let mut words: Vec<Vec<u8>> = vec![WORKER_NAME.into(), b"transfer".into()];
    if run.job.spec.is_transfer() {
        start.arguments.remove(0);
    } else if columns.is_empty() {
        return Ok(start);
    } else {
        words.extend([
            b"with".into(),
            run.objects_time_ns().to_string().into(),
            columns.len().to_string().into(),
        ]);
        let cell = |column: String| run.row.cell(&column).unwrap_or_default().to_vec();
        words.extend(
            columns
                .iter()
                .flat_map(|column| object_columns(column))
                .map(cell),
        );
        words.push(start.program.into_bytes());
    }

    let words = words
        .into_iter()
        .map(c_string)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(StartProgram {
        program: c_string(WORKER_EXECUTABLE)?,
        arguments: [words, start.arguments].concat(),
        ..start
    })
}

/// True if the inputs are linked into the working directory. Without a sandbox there is no overlay, and a Docker Engine
/// cannot mount the slot's overlay.
pub(crate) fn links_inputs(has_sandbox: bool, image: Option<&UnpackedImage>) -> bool {
    image.map_or(!has_sandbox, UnpackedImage::has_engine)
}

/// Returns the working directory, as the program sees it. `zg` is the slot's directory.
pub(crate) fn working_directory(
    run: &ChunkRun,
    zg: &Path,
    image: Option<&UnpackedImage>,
) -> Result<PathBuf, ProgramError> {
    if let Some(cwd) = &run.job.spec.host.cwd {
        return run.path_on_machine(cwd);
    }
    if let Some(folder) = run.folder(zg, image) {
        return Ok(folder.to_owned());
    }
    let of_image = image
        .and_then(|image| image.image.as_ref().ok())
        .map(|image| &image.working_directory);
    let of_image = of_image.filter(|path| path.starts_with('/') && *path != "/");
    Ok(of_image.map_or_else(|| zg.join("work"), PathBuf::from))
}

/// Environment variables in the order in which they were first set. Later values override earlier ones.
#[derive(Default)]
struct Environment(Vec<(Vec<u8>, Vec<u8>)>);

impl Environment {
    fn set(&mut self, name: &[u8], value: &[u8]) {
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => *known = value.to_vec(),
            None => self.0.push((name.to_vec(), value.to_vec())),
        }
    }

    /// Makes a directory the first of `PATH`.
    fn search_first(&mut self, directory: &[u8]) {
        let Some((_, search)) = self.0.iter_mut().find(|(name, _)| name == b"PATH") else {
            return;
        };
        if search.split(|byte| *byte == b':').next() != Some(directory) {
            *search = [directory, b":", search].concat();
        }
    }
}

fn path_bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}

/// The file name of a program that comes with its job.
pub(crate) fn program_name(spec: &JobSpec) -> &[u8] {
    let name = spec
        .command
        .arguments
        .first()
        .and_then(|word| word.rsplit(|byte| *byte == b'/').next());
    name.filter(|name| !matches!(*name, b"" | b"." | b"..") && name.len() <= NAME_SIZE_MAX)
        .unwrap_or(NAMELESS.to_bytes())
}

#[cfg(test)]
mod tests {
    use wire::job::{ChunkLimits, HostAccess, Invocation, JobSpec};
    use wire::{ArraySpec, JobId};

    use super::*;

    fn a_job(spec: JobSpec) -> JobDetails {
        JobDetails {
            chunk_count: 3,
            ..JobDetails::of_spec(JobId([1; 16]), 7, spec)
        }
    }

    fn start_of(job: JobDetails, has_sandbox: bool) -> StartProgram {
        let root = tempfile::tempdir().expect("a directory");
        let directory = Directory::open(root.path()).expect("we own it");
        let environment = BaseEnvironment::new(NodeId([2; 16]), "w1", Arc::default());
        let row = TableRow(vec![(LINE_COLUMN.into(), b"b c".to_vec())]);
        let run = ChunkRun {
            node: "w1".into(),
            row,
            ..ChunkRun::new(1, Arc::new(job), 1, 2)
        };
        let path = Path::new("/slot/0");
        let slot = SlotPlace {
            path,
            has_sandbox,
            changes: 0,
            cpus: &[],
            output_size_max: 1,
        };
        environment
            .start(&run, &directory, &slot, None)
            .expect("it has no NUL")
    }

    fn variable(start: &StartProgram, name: &str) -> Option<String> {
        let text = |variable: &CString| variable.to_str().expect("variables are text").to_owned();
        start
            .variables
            .iter()
            .map(text)
            .find_map(|it| it.strip_prefix(&format!("{name}=")).map(str::to_owned))
    }

    #[test]
    fn a_program_sees_the_array_index_of_its_chunk() {
        let spec = JobSpec {
            array: ArraySpec::parse("5-9:2").expect("an array"),
            command: Invocation {
                arguments: vec![b"echo".to_vec(), b"{} %{CHUNK} _".to_vec()],
                environment: [
                    (b"LANG".to_vec(), b"de".to_vec()),
                    (b"ZG_CHUNK".to_vec(), b"no".to_vec()),
                ]
                .into(),
                chunk_environment: [(b"TASK".to_vec(), b"%{JOB}_%{CHUNK}@%{NODE}".to_vec())].into(),
                replace: Some(b"_".to_vec()),
                ..Invocation::default()
            },
            limits: ChunkLimits {
                cpus_milli: 1500,
                ..ChunkLimits::default()
            },
            ..JobSpec::default()
        };
        let start = start_of(a_job(spec.clone()), true);
        assert_eq!(start.program.as_c_str(), c"echo");
        assert_eq!(start.arguments[1].as_c_str(), c"{} %{CHUNK} b c");
        let values = [
            "ZG_CHUNK",
            "ZG_ENTRY",
            "ZG_JOB_NUMBER",
            "ZG_CHUNK_COUNT",
            "ZG_CPUS",
            "OMP_NUM_THREADS",
            "LANG",
        ]
        .map(|name| variable(&start, name).unwrap_or_default());
        assert_eq!(values, ["7", "b c", "7", "3", "1.5", "1", "de"]);
        assert_eq!(variable(&start, "TASK").as_deref(), Some("7_7@w1"));
        assert_eq!(
            variable(&start, "ZG_OUTPUT_DIR").as_deref(),
            Some("/zg/out")
        );
        assert_eq!(start.directory.as_c_str(), c"/zg/work");
        let outside = start_of(a_job(spec), false);
        assert_eq!(
            variable(&outside, "ZG_OUTPUT_DIR").as_deref(),
            Some("/slot/0/zg/out")
        );
        assert_eq!(start.stdin.as_c_str(), c"/dev/null");
    }

    #[test]
    fn a_program_sent_with_the_job_runs_under_its_own_name() {
        let mut job = a_job(JobSpec::of_command(["./count"]));
        job.program = b"#!/bin/sh".to_vec();
        let start = start_of(job.clone(), true);
        assert_eq!(start.program.as_c_str(), c"/zg/bin/count");
        assert_eq!(start.arguments[0].as_c_str(), c"./count");
        job.spec.command.arguments.clear();
        assert_eq!(start_of(job, true).arguments[0].as_c_str(), c"program");
    }

    #[test]
    fn a_relative_directory_starts_at_the_submit_directory() {
        let spec = JobSpec {
            host: HostAccess {
                cwd: Some(b"a/%{CHUNK}".to_vec()),
                ..HostAccess::default()
            },
            command: Invocation {
                submit_dir: Some(b"/home/u".to_vec()),
                ..Invocation::default()
            },
            ..JobSpec::default()
        };
        let array = ArraySpec::parse("1-3").expect("an array");
        let start = start_of(a_job(JobSpec { array, ..spec }), true);
        assert_eq!(start.directory.as_c_str(), c"/home/u/a/2");
    }
}
