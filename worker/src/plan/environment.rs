//! The environment variables of programs.

use std::ffi::CString;
use std::net::IpAddr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::sync::Arc;

use sandbox::{CLUSTER_USER_HOME, SLOT, c_string};
use wire::NodeId;
use wire::environment_variables::POOL_VARIABLES;
use wire::job::{LINE_COLUMN, MountKind, column_variable};
use wire::resources::thousandths_text;
use wire::workspace::JobWorkspace;

use super::chunk_run::{ChunkRun, working_directory};
use super::error::ProgramError;
use super::isolation::Isolation;
use crate::host::directory::Directory;
use crate::host::gpus::{Gpus, VISIBLE_DEVICES};
use crate::stage::copy_mode::moves_files;
use crate::stage::images::UnpackedImage;

/// Environment variables that programs inherit from the worker, each with a default in case the
/// worker does not have it.
const INHERITED: &[(&str, &str)] = &[("PATH", SEARCH_PATH), ("HOME", "/"), ("LANG", "C.UTF-8")];
const SEARCH_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// Environment variables that hold the user's name.
const USER_VARIABLES: [&[u8]; 2] = [b"USER", b"LOGNAME"];

/// The part of the environment that all programs on this worker share.
#[derive(Debug)]
pub(crate) struct BaseEnvironment {
    node: String,
    pub(crate) name: Arc<str>,
    /// The address at which other machines reach this machine.
    pub(crate) ip: IpAddr,
    inherited: Vec<(Vec<u8>, Vec<u8>)>,
    pub(crate) gpus: Arc<Gpus>,
}

impl BaseEnvironment {
    pub(crate) fn new(node: NodeId, name: &str, ip: IpAddr, gpus: Arc<Gpus>) -> Self {
        let inherited = INHERITED.iter().map(|(name, default)| {
            let value = std::env::var_os(name).unwrap_or_else(|| (*default).into());
            (name.as_bytes().to_vec(), value.into_vec())
        });
        let user = node::users::own_name().or_else(|| Some(std::env::var_os("USER")?.into_vec()));
        let user = user
            .iter()
            .flat_map(|user| USER_VARIABLES.map(|name| (name.to_vec(), user.clone())));
        Self {
            node: node.to_string(),
            name: name.into(),
            ip,
            inherited: inherited.chain(user).collect(),
            gpus,
        }
    }

    /// Returns the complete environment. `zg` is the slot's directory as the program sees it.
    pub(crate) fn variables(
        &self,
        run: &ChunkRun,
        zg: &Path,
        isolation: Isolation,
        directory: &Directory,
        image: Option<&UnpackedImage>,
    ) -> Result<Vec<CString>, ProgramError> {
        let spec = &run.job.spec;
        let mut variables = self.defaults(run, zg, image);
        let paths = run.copy_paths();

        for (name, value) in &spec.command.environment {
            variables.set(name, &paths.adjust_word(value, zg));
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
            variables.search_first(&paths.adjust_path(&[&prefix.path[..], b"/bin"].concat(), zg));
        }

        // These come after the job's environment variables, so that the job cannot override them.
        for (name, value) in self.run_variables(run, zg, directory, image)? {
            variables.set(name.as_bytes(), &value);
        }
        for (name, value) in run.chunk_variables() {
            variables.set(name.as_bytes(), value.as_bytes());
        }
        if let Some(roster) = &run.roster {
            let own = zg.join(wire::gang::AGENT_DIRECTORY);
            variables.search_last(&path_bytes(&own.join("bin")));
            for (name, value) in roster.variables(&own) {
                variables.set(name.as_bytes(), value.as_bytes());
            }
        }

        let home = spec.project.workspace.as_ref().and_then(JobWorkspace::home);
        if let Some(home) = home.filter(|_| moves_files(spec)) {
            variables.set(b"HOME", &paths.adjust_path(home.as_os_str().as_bytes(), zg));
        }

        for (name, pattern) in &spec.command.chunk_environment {
            // Slurm scripts test whether `SLURM_RESTART_COUNT` is set.
            if run.attempt > 1 || name != b"SLURM_RESTART_COUNT" {
                let value = run.values().with_placeholders(pattern);
                variables.set(name, &paths.adjust_word(&value, zg));
            }
        }
        if let Some(visible) = self.gpus.visible_to(&run.gpus, isolation.is_confined()) {
            if image.is_some() {
                // CUDA images request all GPUs, and a Docker Engine with NVIDIA's runtime would add
                // them.
                variables.set(b"NVIDIA_VISIBLE_DEVICES", b"void");
            }
            variables.set(VISIBLE_DEVICES.as_bytes(), visible.as_bytes());
            variables.set(
                b"ZG_GPUS",
                thousandths_text(spec.requirements.gpus_milli).as_bytes(),
            );
        }
        for (column, cell) in &run.row.0 {
            variables.set(
                column_variable(column).as_bytes(),
                &paths.adjust_word(cell, zg),
            );
        }
        if let Some(line) = run.row.cell(LINE_COLUMN) {
            variables.set(b"ZG_ENTRY", &paths.adjust_word(line, zg));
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

    /// The environment variables that a job can override.
    fn defaults(&self, run: &ChunkRun, zg: &Path, image: Option<&UnpackedImage>) -> Environment {
        let mut variables = Environment::default();
        // Containers do not inherit this machine's environment variables.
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

        // `srun` and `sbatch` forward all environment variables, and could not distinguish these
        // from the user's own.
        if !run.job.spec.is_of_slurm() {
            let cpus = (run.cpus_milli / 1000).max(1).to_string();
            for name in POOL_VARIABLES {
                variables.set(name.as_bytes(), cpus.as_bytes());
            }
        }

        for (name, value) in run.roster.iter().flat_map(|it| it.default_variables()) {
            variables.set(name.as_bytes(), value.as_bytes());
        }

        // Otherwise Python buffers its output, and loses it if the chunk is canceled.
        variables.set(b"PYTHONUNBUFFERED", b"1");

        let tmp = if zg == Path::new(SLOT) {
            "/tmp".into()
        } else {
            zg.join("tmp")
        };
        variables.set(b"TMPDIR", tmp.as_os_str().as_bytes());
        variables
    }

    /// The environment variables that describe a run and its directories.
    fn run_variables(
        &self,
        run: &ChunkRun,
        zg: &Path,
        directory: &Directory,
        image: Option<&UnpackedImage>,
    ) -> Result<[(&'static str, Vec<u8>); 13], ProgramError> {
        let spec = &run.job.spec;
        let in_sandbox = zg == Path::new(SLOT);
        let inputs = run.original_project_dir(zg, directory);
        let previous = if in_sandbox || !run.has_previous {
            zg.join("prev")
        } else {
            directory.previous(run.id)
        };

        Ok([
            ("ZG_JOB_ID", run.job.shown_id().to_string().into()),
            ("ZG_JOB_NUMBER", run.job.number.to_string().into()),
            ("ZG_ATTEMPT", run.attempt.to_string().into()),
            ("ZG_INPUT_DIR", path_bytes(&run.in_subdirectory(&inputs))),
            ("ZG_OUTPUT_DIR", path_bytes(&zg.join("out"))),
            ("ZG_PREVIOUS_DIR", path_bytes(&previous)),
            ("ZG_SCRATCH_DIR", path_bytes(&run.scratch_directory(zg))),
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

/// Environment variables in the order in which they were first set. Later values override earlier
/// ones.
#[derive(Default)]
struct Environment(Vec<(Vec<u8>, Vec<u8>)>);

impl Environment {
    fn set(&mut self, name: &[u8], value: &[u8]) {
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => *known = value.to_vec(),
            None => self.0.push((name.to_vec(), value.to_vec())),
        }
    }

    /// Appends a directory to `PATH`.
    fn search_last(&mut self, directory: &[u8]) {
        if let Some((_, search)) = self.0.iter_mut().find(|(name, _)| name == b"PATH") {
            *search = [search, &b":"[..], directory].concat();
        }
    }

    /// Prepends a directory to `PATH`.
    fn search_first(&mut self, directory: &[u8]) {
        let Some((_, search)) = self.0.iter_mut().find(|(name, _)| name == b"PATH") else {
            return;
        };
        if search.split(|byte| *byte == b':').next() != Some(directory) {
            *search = [directory, b":", search].concat();
        }
    }
}

/// The `PATH` of a program whose job sets none.
pub(crate) fn default_search_path() -> Vec<u8> {
    std::env::var_os("PATH").map_or_else(|| SEARCH_PATH.into(), OsStringExt::into_vec)
}

pub(crate) fn path_bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}
