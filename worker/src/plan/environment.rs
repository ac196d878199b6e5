//! The environment variables of programs.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use gang::Roster;
use image::PATH_DEFAULT;
use job::LINE_COLUMN;
use job::environment_variables::POOL_VARIABLES;
use sandbox::CLUSTER_USER_HOME;
use wire::job::MountKind;
use wire::resources::thousandths_text;

use super::places::in_subdirectory;
use super::planner::Planner;
use crate::host::gpus::{RunGpus, VISIBLE_DEVICES};

/// Environment variables that hold the user's name.
const USER_VARIABLES: [&[u8]; 2] = [b"USER", b"LOGNAME"];

/// Returns the complete environment, with each environment variable as `NAME=value`.
pub(super) fn variables(planner: &Planner<'_>) -> Vec<OsString> {
    let Planner { chunk, spec, .. } = planner;
    let mut variables = inherited(planner);
    set_defaults(planner, &mut variables);

    for (name, value) in &spec.command.environment {
        variables.set(name, &planner.adjust_word(value));
    }
    for (name, value) in planner.staged.secrets.into_iter().flatten() {
        variables.set(name.as_bytes(), &value.0);
    }
    for mount in spec.project.mounts.iter().rev() {
        if mount.kind == MountKind::Prefix {
            variables.search_first(&planner.adjust_path(&mount.path.join("bin")));
        }
    }

    // These come after the job's environment variables, so that the job cannot override them.
    set_run_variables(planner, &mut variables);
    for (name, value) in chunk.chunk_variables() {
        variables.set(name.as_bytes(), value.as_bytes());
    }
    if let Some(roster) = &chunk.roster {
        let own = planner.zg.join(job::gang::AGENT_DIRECTORY);
        variables.search_last(&own.join("bin"));
        for (name, value) in roster.variables(&own) {
            variables.set(name.as_bytes(), value.as_bytes());
        }
    }

    if planner.job_plan.moves_files
        && let Some(home) = planner.workspace_home()
    {
        variables.set_path("HOME", &home);
    }

    for (name, pattern) in &spec.command.chunk_environment {
        // Slurm scripts test whether `SLURM_RESTART_COUNT` is set.
        if chunk.attempt > 1 || name != b"SLURM_RESTART_COUNT" {
            let value = chunk.values().with_placeholders(pattern);
            variables.set(name, &planner.adjust_word(&value));
        }
    }
    if let Some(gpus) = &planner.slot.gpus {
        set_gpus(planner, gpus, &mut variables);
    }
    for (name, cell) in chunk.row.variables() {
        variables.set(name.as_bytes(), &planner.adjust_word(cell));
    }
    if let Some(line) = chunk.row.cell(LINE_COLUMN) {
        variables.set(b"ZG_ENTRY", &planner.adjust_word(line));
    }
    if let Some(port) = chunk.job.container_port() {
        variables.set(b"PORT", port.to_string().as_bytes());
    }

    let variables = variables.0.into_iter();
    variables
        .map(|(name, value)| OsString::from_vec([name, value].join(&b'=')))
        .collect()
}

/// The environment variable that describes the gang to its agent and its file server.
pub(super) fn roster_variable(roster: &Roster) -> OsString {
    format!("{}={}", gang::ROSTER_VARIABLE, roster.to_json()).into()
}

/// The environment variables of the worker. A container gets those of its image instead.
fn inherited(planner: &Planner<'_>) -> Environment {
    let host = planner.host;
    let mut variables = Environment::default();

    match planner.staged.image.map(|it| &it.image) {
        None => {
            variables.0.clone_from(&host.inherited);
            for (name, value) in host.variables.for_job(&planner.chunk.job) {
                variables.set(name, value);
            }
            if let Some(name) = &host.user_name {
                variables.set_user(name);
            }
        }
        Some(Ok(image)) => {
            variables.set(b"PATH", PATH_DEFAULT.as_bytes());
            variables.set(b"HOME", image.user.home.as_bytes());
            for (name, value) in image.environment.iter().filter_map(|it| it.split_once('=')) {
                variables.set(name.as_bytes(), value.as_bytes());
            }
        }
        Some(Err(_)) => {}
    }
    variables
}

/// Sets the environment variables that a job can override.
fn set_defaults(planner: &Planner<'_>, variables: &mut Environment) {
    let chunk = planner.chunk;
    if let Some(user) = &chunk.user {
        // The user's home directory on this machine does not exist in a container.
        let home = if planner.staged.image.is_some() {
            CLUSTER_USER_HOME.as_bytes()
        } else {
            &user.home
        };
        variables.set(b"HOME", home);
        variables.set_user(&user.name);
    }

    // `srun` and `sbatch` forward all environment variables, and could not distinguish these
    // from the user's own.
    if !planner.spec.is_of_slurm() {
        let cpus = (chunk.cpus_milli / 1000).max(1).to_string();
        for name in POOL_VARIABLES {
            variables.set(name.as_bytes(), cpus.as_bytes());
        }
    }

    for (name, value) in chunk.roster.iter().flat_map(|it| it.default_variables()) {
        variables.set(name.as_bytes(), value.as_bytes());
    }

    // Otherwise Python buffers its output, and loses it if the chunk is canceled.
    variables.set(b"PYTHONUNBUFFERED", b"1");

    let workspace = planner.spec.project.workspace.as_ref();
    if planner.is_confined() && workspace.is_none_or(|workspace| workspace.temporary.is_empty()) {
        variables.set(b"TMPDIR", b"/tmp");
    } else {
        variables.set_path("TMPDIR", &planner.zg.join("tmp"));
    }
}

/// Sets the environment variables that describe a run and its directories.
fn set_run_variables(planner: &Planner<'_>, variables: &mut Environment) {
    let Planner {
        chunk, spec, zg, ..
    } = planner;
    variables.set(b"ZG_JOB_ID", chunk.job.shown_id().to_string().as_bytes());
    variables.set(b"ZG_JOB_NUMBER", chunk.job.number.to_string().as_bytes());
    variables.set(b"ZG_ATTEMPT", chunk.attempt.to_string().as_bytes());

    let place = planner.job_plan.shown_project_place();
    let submitted = planner.inputs().map(|inputs| inputs.join(place));
    let inputs = in_subdirectory(&spec.project, &planner.seen_as("in", submitted));
    variables.set_path("ZG_INPUT_DIR", &inputs);
    variables.set_path("ZG_OUTPUT_DIR", &zg.join("out"));
    variables.set_path("ZG_SCRATCH_DIR", &planner.scratch);
    variables.set_path("ZG_ERROR_FILE", &zg.join("error"));

    let submit_dir = spec.command.submit_dir.as_deref();
    variables.set(
        b"ZG_CPUS",
        thousandths_text(chunk.cpus_milli.into()).as_bytes(),
    );
    variables.set(b"ZG_MEM", chunk.memory.unwrap_or(0).to_string().as_bytes());
    variables.set(b"ZG_NODE_ID", planner.host.node.as_bytes());
    variables.set_path("ZG_SUBMIT_DIR", submit_dir.unwrap_or(Path::new("")));
    // Without `PWD`, shells would print the real path: /zg/tmp instead of /tmp.
    variables.set_path("PWD", &planner.directory);
}

/// Many programs accept only indexes. A run that can open only its own GPUs gets their indexes,
/// starting at zero. Any other run gets UUIDs, because its index 0 could be the GPU of another run.
fn set_gpus(planner: &Planner<'_>, gpus: &RunGpus, variables: &mut Environment) {
    if planner.staged.image.is_some() {
        // CUDA images request all GPUs, and a Docker Engine with NVIDIA's runtime would add them.
        variables.set(b"NVIDIA_VISIBLE_DEVICES", b"void");
    }

    let names = if planner.is_confined() && gpus.can_hide_others {
        (0..gpus.uuids.len()).map(|it| it.to_string()).collect()
    } else {
        gpus.uuids.clone()
    };
    variables.set(VISIBLE_DEVICES.as_bytes(), names.join(",").as_bytes());

    let count = thousandths_text(planner.spec.requirements.gpus_milli);
    variables.set(b"ZG_GPUS", count.as_bytes());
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

    fn set_path(&mut self, name: &str, path: &Path) {
        self.set(name.as_bytes(), path.as_os_str().as_encoded_bytes());
    }

    fn set_user(&mut self, user: &[u8]) {
        for name in USER_VARIABLES {
            self.set(name, user);
        }
    }

    /// Appends a directory to `PATH`.
    fn search_last(&mut self, directory: &Path) {
        let directory = directory.as_os_str().as_encoded_bytes();
        if let Some((_, search)) = self.0.iter_mut().find(|(name, _)| name == b"PATH") {
            *search = [search, &b":"[..], directory].concat();
        }
    }

    /// Prepends a directory to `PATH`.
    fn search_first(&mut self, directory: &Path) {
        let directory = directory.as_os_str().as_encoded_bytes();
        let Some((_, search)) = self.0.iter_mut().find(|(name, _)| name == b"PATH") else {
            return;
        };
        if search.split(|byte| *byte == b':').next() != Some(directory) {
            *search = [directory, b":", search].concat();
        }
    }
}
