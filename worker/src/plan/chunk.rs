//! One run of a chunk as the core has assigned it, and the values that follow from its job and its
//! row.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::PathPattern;
use gang::Roster;
use job::{ChunkHost, ChunkValues, PlaceholderValues, RowIdentity, RowUrl, TableRow};
use sandbox::SLOT;
use wire::JobId;
use wire::job::ChunkInput;
use wire::path::as_path;
use wire::stream::ClientStdin;

use super::host::Host;
use super::job::JobPlan;
use crate::core::JobDetails;
use crate::host::directory::{Directory, WORK_PLACE};
use crate::host::user::UnixUser;

/// One run of a chunk on this worker.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    /// Number of the run, unique on this worker.
    pub(crate) id: u64,
    pub(crate) job: Arc<JobDetails>,
    pub(crate) plan: Arc<JobPlan>,
    pub(crate) chunk: u32,
    pub(crate) attempt: u32,
    /// The memory that the core has reserved for the run, in bytes.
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
}

impl Chunk {
    /// A run with the job's CPUs and inputs, as the worker's user, and without reserved memory.
    pub(crate) fn new(
        id: u64,
        job: Arc<JobDetails>,
        plan: Arc<JobPlan>,
        chunk: u32,
        attempt: u32,
    ) -> Self {
        Self {
            id,
            memory: None,
            cpus_milli: job.spec.limits.cpus_milli,
            inputs: job.id,
            job,
            plan,
            chunk,
            attempt,
            gpus: Vec::new(),
            gpu_indexes: Vec::new(),
            user: None,
            node: "".into(),
            roster: None,
            hosts: Vec::new(),
            row: TableRow::default(),
            identity: None,
        }
    }

    /// In a gang, only member 0 has files.
    pub(crate) fn has_checkpoints(&self) -> bool {
        self.job.spec.outputs.checkpoint_ms.is_some() && self.rank() == 0
    }

    /// Number of the chunk in the job's array.
    pub(crate) fn chunk_number(&self) -> u64 {
        self.job.spec.array.number(self.chunk)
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

    /// Sets `node` and `hosts`. Only a sandbox can resolve the name of a worker.
    pub(crate) fn name_hosts(&mut self, host: &Host) {
        self.node = host.name.clone();

        let Some(roster) = &self.roster else {
            let is_named = self.plan.has_sandbox() && node::is_plain_host_name(&self.node);
            return self.hosts.push(ChunkHost {
                name: if is_named {
                    self.node.to_string()
                } else {
                    host.machine_name.clone()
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

    /// The directory of the inputs that all chunks share. The worker must not access it, because it
    /// may be on the worker's own mount.
    pub(super) fn job_files(&self, directory: &Directory) -> PathBuf {
        self.files(self.job.id, directory)
    }

    /// Like `job_files`, including the inputs that only this chunk has.
    pub(crate) fn own_files(&self, directory: &Directory) -> PathBuf {
        self.files(self.inputs, directory)
    }

    fn files(&self, inputs: JobId, directory: &Directory) -> PathBuf {
        match &directory.mount {
            Some(mount) if !self.plan.writes_inputs => mount.join("job").join(inputs.to_string()),
            Some(_) | None => directory.staged_files(inputs),
        }
    }

    /// The directory in which the program finds the objects that the URLs of its row refer to.
    /// `None` if that is its working directory.
    pub(crate) fn object_directory(&self, directory: &Directory) -> Option<PathBuf> {
        self.job.spec.host.cwd.as_ref()?;
        Some(if self.plan.isolation.is_confined() {
            Path::new(SLOT).join("in")
        } else {
            self.own_files(directory).join(Path::new(WORK_PLACE))
        })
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
        inputs.filter(|input| RowUrl::of(input, &self.values()).is_none())
    }

    /// The patterns of `--output`. Values substituted into them match literally.
    pub(crate) fn output_patterns(&self) -> Vec<Vec<u8>> {
        let escape = |value: &[u8]| {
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
    pub(super) fn path_on_machine(&self, pattern: &[u8]) -> PathBuf {
        let path = self.values().with_placeholders(pattern);
        // A relative path is relative to the directory that the job was submitted from.
        let submit_dir = self.job.spec.command.submit_dir.as_deref();
        submit_dir.unwrap_or(Path::new("")).join(as_path(&path))
    }
}
