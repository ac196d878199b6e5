//! One run of a chunk, and the values and paths that follow from its job and its row.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use content::PathPattern;
use gang::Roster;
use sandbox::{SLOT, SharedInputs};
use wire::job::{
    ChunkHost, ChunkInput, ChunkValues, PlaceholderValues, RESERVED_PATH, RowIdentity, TableRow,
    as_path,
};
use wire::secret::{AssignmentProof, SecretValues};
use wire::stream::ClientStdin;
use wire::{Hash, JobId};

use super::error::ProgramError;
use super::places::in_place_directories;
use super::user::UnixUser;
use crate::core::{JobDetails, KeyedRun};
use crate::host::directory::Directory;
use crate::mount::HOLLOW_NAME;
use crate::mount::mount_table::MountKind;
use crate::stage::copy_mode::{CopyPaths, moves_files, project_place};
use crate::stage::images::UnpackedImage;
use crate::stage::reuse::CacheMiss;
use crate::stage::stage::StagedJob;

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
    /// The run's CPU share, in thousandths of a CPU.
    pub(crate) cpus_milli: u32,
    /// The indexes of the run's GPUs in the worker's list of GPUs.
    pub(crate) gpus: Vec<u32>,
    /// The indexes of the run's GPUs on the machine.
    pub(crate) gpu_indexes: Vec<usize>,
    /// The id under which the run's inputs are published. This is the job's id, unless each chunk
    /// has its own inputs.
    pub(crate) inputs: JobId,
    /// True if `Directory::previous` has files of earlier attempts.
    pub(crate) has_previous: bool,
    /// A note for the run's standard error that explains why the files of the last attempt were not
    /// used.
    pub(crate) previous_note: Option<String>,
    /// The user that the program runs as; `None` = the user of the worker.
    pub(crate) user: Option<UnixUser>,
    /// Name of this worker.
    pub(crate) node: Arc<str>,
    /// The gang's roster, if the run is a member of a gang.
    pub(crate) roster: Option<Arc<Roster>>,
    /// See `PlaceholderValues::hosts`.
    pub(crate) hosts: Vec<ChunkHost>,
    pub(crate) row: TableRow,
    /// The identity of the row; `None` if the job has no table.
    pub(crate) identity: Option<RowIdentity>,
    pub(crate) staged: Arc<StagedJob>,
    /// The inputs that only this chunk has, in the form of `CopyOrder::renewed`.
    pub(crate) own_paths: Vec<Vec<u8>>,
    /// Replaces `StagedJob::environments` if the chunk has its own inputs.
    pub(crate) own_environments: Option<Vec<String>>,
    /// Size of a copy of the chunk's own inputs in bytes, if the run uses copies.
    pub(crate) own_copy_size: u64,
    /// The input directories that programs could change.
    pub(crate) shared_inputs: Vec<SharedInputs>,
    /// The run's cache key, if its job is cached.
    pub(crate) keyed: Option<KeyedRun>,
    /// Set if the job is cached, and no earlier result matches.
    pub(crate) miss: Option<Arc<CacheMiss>>,
    /// Set if the run ends while its files are being prepared.
    pub(crate) has_ended: Arc<AtomicBool>,
    /// The proof of the chunk's assignment, if the job has secrets.
    pub(crate) proof: Option<AssignmentProof>,
    /// The job's secrets. Empty once the program has started.
    pub(crate) secrets: SecretValues,
}

impl ChunkRun {
    /// A run with the job's memory limit and inputs, as the worker's user.
    pub(crate) fn new(id: u64, job: Arc<JobDetails>, chunk: u32, attempt: u32) -> Self {
        let memory = job.spec.limits.memory;
        let inputs = job.id;
        Self {
            id,
            cpus_milli: job.spec.limits.cpus_milli,
            gpus: Vec::new(),
            gpu_indexes: Vec::new(),
            job,
            chunk,
            attempt,
            memory,
            inputs,
            has_previous: false,
            previous_note: None,
            user: None,
            node: "".into(),
            roster: None,
            hosts: Vec::new(),
            row: TableRow::default(),
            identity: None,
            staged: Arc::default(),
            own_paths: Vec::new(),
            own_environments: None,
            own_copy_size: 0,
            shared_inputs: Vec::new(),
            keyed: None,
            miss: None,
            has_ended: Arc::default(),
            proof: None,
            secrets: SecretValues::new(),
        }
    }

    /// Number of the chunk in the job's array.
    pub(crate) fn chunk_number(&self) -> u64 {
        self.job.spec.array.number(self.chunk)
    }

    /// Sets the row, and with it the identity. The job must be staged.
    pub(crate) fn set_row(&mut self, row: TableRow) {
        let table = &self.job.spec.table;
        let identities = &self.staged.identities;
        self.identity =
            (!table.is_empty()).then(|| identities.of(table, self.chunk_number(), &row));
        self.row = row;
    }

    /// The environment variables that tell the chunks of a job apart. A row gets no number and no
    /// count, so that it does the same work when other rows are added.
    pub(crate) fn chunk_variables(&self) -> Vec<(&'static str, String)> {
        match &self.identity {
            Some(identity) => vec![("ZG_CHUNK", identity.id(content::hash_bytes))],
            None => vec![
                ("ZG_CHUNK", self.chunk_number().to_string()),
                ("ZG_CHUNK_COUNT", self.job.chunk_count.to_string()),
            ],
        }
    }

    /// The run's rank in its gang, or 0 if it has no gang.
    pub(crate) fn rank(&self) -> usize {
        self.roster.as_ref().map_or(0, |roster| roster.rank)
    }

    /// Only member 0 gets the client's stdin. Any other member that reads stdin must fail instead
    /// of succeeding with empty input.
    pub(crate) fn client_stdin(&self) -> ClientStdin {
        match self.job.spec.inputs.client_stdin {
            of_job if of_job.is_streamed() && 0 < self.rank() => ClientStdin::Withheld,
            of_job => of_job,
        }
    }

    /// Sets `hosts`. Only a sandbox can resolve the name of a worker.
    pub(crate) fn name_hosts(&mut self, has_sandbox: bool) {
        let Some(roster) = &self.roster else {
            let is_named = has_sandbox && node::is_plain_host_name(&self.node);
            return self.hosts.push(ChunkHost {
                name: if is_named {
                    self.node.to_string()
                } else {
                    machine_name()
                },
                cpus: self.cpus_milli.div_ceil(1000),
            });
        };

        for peer in &roster.peers {
            self.hosts.push(ChunkHost {
                name: peer.host.clone(),
                cpus: peer.cpus,
            });
        }
    }

    /// See `shows_inputs`.
    pub(crate) fn has_inputs(&self) -> bool {
        shows_inputs(&self.job)
    }

    /// The directory of the inputs that all chunks share. The worker must not access it, because it
    /// may be on the worker's own mount.
    pub(crate) fn job_files(&self, directory: &Directory) -> PathBuf {
        self.files(self.job.id, directory)
    }

    /// Like `job_files`, including the inputs that only this chunk has.
    pub(crate) fn own_files(&self, directory: &Directory) -> PathBuf {
        self.files(self.inputs, directory)
    }

    /// See `StartProgram::layers`.
    pub(crate) fn layers(&self, directory: &Directory) -> Vec<PathBuf> {
        let own = self.own_environments.as_ref();
        let names = own.unwrap_or(&self.staged.environments);
        let Some(mount) = directory.mount.as_ref().filter(|_| !names.is_empty()) else {
            return Vec::new();
        };

        let mut layers = vec![self.own_files(directory).join(HOLLOW_NAME)];
        layers.extend(
            names
                .iter()
                .map(|name| MountKind::Quiet.path(mount).join(name)),
        );
        layers
    }

    fn files(&self, inputs: JobId, directory: &Directory) -> PathBuf {
        match &directory.mount {
            Some(mount) if !self.staged.is_written => mount.join("job").join(inputs.to_string()),
            Some(_) | None => directory.staged_files(inputs),
        }
    }

    pub(crate) fn copy_paths(&self) -> CopyPaths<'_> {
        self.staged.copy_paths(&self.job.spec)
    }

    /// See `SlotNeeds::places`.
    pub(crate) fn places(&self) -> Option<Hash> {
        let spec = &self.job.spec;
        let mounts = spec.project.mounts.iter().map(|mount| &mount.path[..]);
        let roots = spec
            .project
            .workspace
            .iter()
            .flat_map(|workspace| &workspace.roots);
        let in_place = spec.project.workspace.iter().flat_map(in_place_directories);
        // A sandbox has the top-level directories that the machine had when it was made.
        let top_level = self.staged.machine.as_ref().map(|view| view.root_stamp());
        let paths: Vec<&[u8]> = spec
            .project
            .project_dir
            .as_deref()
            .into_iter()
            .chain(mounts)
            .chain(roots.map(|root| &root.path[..]))
            .chain(in_place.map(|path| path.as_os_str().as_bytes()))
            .chain(top_level.iter().map(|stamp| &stamp.0[..]))
            .collect();
        let flags = [spec.host.host_tmp, spec.project.is_copy].map(u8::from);
        (!paths.is_empty()).then(|| content::hash_bytes(&[&paths.join(&0)[..], &flags].concat()))
    }

    /// The project directory, if it appears at the path that it has on the user's machine. `zg` is
    /// the slot's directory as the program sees it.
    pub(crate) fn project_dir(&self, zg: &Path, image: Option<&UnpackedImage>) -> Option<&Path> {
        self.job
            .spec
            .project
            .project_dir
            .as_deref()
            .filter(|_| zg == Path::new(SLOT) && image.is_none() && !moves_files(&self.job.spec))
            .map(as_path)
    }

    /// Where programs find the project directory as it was submitted.
    pub(crate) fn original_project_dir(&self, zg: &Path, directory: &Directory) -> PathBuf {
        if zg == Path::new(SLOT) || !self.has_inputs() {
            zg.join("in")
        } else {
            self.own_files(directory).join("zg").join(self.own_place())
        }
    }

    /// The run's own working directory in the slot's directory `zg`.
    pub(crate) fn scratch_directory(&self, zg: &Path) -> PathBuf {
        self.in_subdirectory(&zg.join(self.own_place()))
    }

    /// The directory below `/zg` at which programs find the project directory.
    fn own_place(&self) -> PathBuf {
        if moves_files(&self.job.spec) {
            project_place(&self.job.spec.project)
        } else {
            "work".into()
        }
    }

    /// The working directory, given the path of the project directory.
    pub(crate) fn in_subdirectory(&self, project_dir: &Path) -> PathBuf {
        let inner = self.job.spec.project.subdirectory();
        project_dir.iter().chain(inner).collect()
    }

    /// The line for the `--stderr` file that explains why the run is stopped, in Slurm's format.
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
        let job = self.job.number;
        let chunk = self.chunk_number();
        let attempt = self.attempt;
        let placeholders = PlaceholderValues {
            job,
            chunk,
            index: self.chunk,
            attempt,
            node: &self.node,
            cpus: self.cpus_milli.div_ceil(1000),
            gpus: &self.gpu_indexes,
            hosts: &self.hosts,
            rank: self.rank(),
        };
        ChunkValues {
            row: &self.row,
            replace: self.job.spec.command.replace.as_deref(),
            placeholders,
        }
    }

    /// Returns the inputs of the run's row that are the user's files rather than URLs.
    pub(crate) fn local_inputs(&self) -> impl Iterator<Item = &ChunkInput> {
        let inputs = self.job.spec.project.chunk_inputs.iter();
        inputs.filter(|input| input.url_of(&self.values()).is_none())
    }

    /// The patterns of `--output`. Values substituted into them match literally.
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

    /// Replaces the placeholders in a path of the job, and makes it absolute.
    pub(crate) fn path_on_machine(&self, pattern: &[u8]) -> PathBuf {
        let path = self.values().with_placeholders(pattern);
        // A relative path is relative to the directory that the job was submitted from.
        let submit_dir = self
            .job
            .spec
            .command
            .submit_dir
            .as_deref()
            .unwrap_or_default();
        Path::new(OsStr::from_bytes(submit_dir)).join(OsStr::from_bytes(&path))
    }
}

/// The name that `hostname` prints.
pub(crate) fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into()
}

/// True if the programs of a job find input files in their working directory, or in a mount.
pub(crate) fn shows_inputs(job: &JobDetails) -> bool {
    let JobDetails { spec, inputs, .. } = job;
    let is_visible = |position: usize| {
        let is_reserved = spec
            .inputs
            .files
            .get(position)
            .is_some_and(|input| input.path.starts_with(RESERVED_PATH));
        !is_reserved && ![spec.inputs.program, spec.inputs.image].contains(&Some(position as u32))
    };

    !spec.inputs.results.is_empty()
        || !spec.project.chunk_inputs.is_empty()
        || spec.has_objects()
        || spec.project.project_dir.is_some()
        || spec.project.workspace.is_some()
        || !spec.project.mounts.is_empty()
        || (0..inputs.len()).any(is_visible)
}

/// Returns the working directory, as the program sees it. `zg` is the slot's directory.
pub(crate) fn working_directory(
    run: &ChunkRun,
    zg: &Path,
    image: Option<&UnpackedImage>,
) -> Result<PathBuf, ProgramError> {
    if let Some(cwd) = &run.job.spec.host.cwd {
        return Ok(run.path_on_machine(cwd));
    }
    if let Some(project_dir) = run.project_dir(zg, image) {
        return Ok(run.in_subdirectory(project_dir));
    }
    let of_image = image
        .and_then(|image| image.image.as_ref().ok())
        .map(|image| &image.working_directory);
    let of_image = of_image.filter(|path| path.starts_with('/') && *path != "/");
    Ok(of_image.map_or_else(|| run.scratch_directory(zg), PathBuf::from))
}
