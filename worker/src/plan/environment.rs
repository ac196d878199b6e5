//! The environment variables of programs.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;

use gang::Roster;
use image::PATH_DEFAULT;
use job::LINE_COLUMN;
use job::environment_variables::POOL_VARIABLES;
use sandbox::{CLUSTER_USER_HOME, NulByte, c_string};
use wire::job::MountKind;
use wire::resources::thousandths_text;

use super::limits::Limits;
use super::places::{in_subdirectory, moves_files, path_bytes};
use super::planner::{Planner, shown_project_place};
use crate::host::gpus::{RunGpus, VISIBLE_DEVICES};

/// Environment variables that hold the user's name.
const USER_VARIABLES: [&[u8]; 2] = [b"USER", b"LOGNAME"];

/// Returns the complete environment, with each environment variable as `NAME=value`.
pub(super) fn variables(planner: &Planner<'_>, limits: &Limits) -> Result<Vec<CString>, NulByte> {
    let Planner { chunk, spec, .. } = planner;
    let mut variables = inherited(planner);
    set_defaults(planner, limits, &mut variables);

    for (name, value) in &spec.command.environment {
        variables.set(name, &planner.adjust_word(value));
    }
    for (name, value) in planner.staged.secrets.into_iter().flatten() {
        variables.set(name.as_bytes(), &value.0);
    }
    for mount in spec.project.mounts.iter().rev() {
        if mount.kind == MountKind::Prefix {
            variables.search_first(&planner.adjust_path(&[&mount.path[..], b"/bin"].concat()));
        }
    }

    // These come after the job's environment variables, so that the job cannot override them.
    for (name, value) in run_variables(planner, limits) {
        variables.set(name.as_bytes(), &value);
    }
    for (name, value) in chunk.chunk_variables() {
        variables.set(name.as_bytes(), value.as_bytes());
    }
    if let Some(roster) = &chunk.roster {
        let own = planner.zg.join(job::gang::AGENT_DIRECTORY);
        variables.search_last(&path_bytes(&own.join("bin")));
        for (name, value) in roster.variables(&own) {
            variables.set(name.as_bytes(), value.as_bytes());
        }
    }

    if moves_files(spec)
        && let Some(home) = planner.workspace_home()
    {
        variables.set(b"HOME", &home);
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
        .map(|(name, value)| c_string([&name[..], b"=", &value[..]].concat()))
        .collect()
}

/// The environment variable that describes the gang to its agent and its file server.
pub(super) fn roster_variable(roster: &Roster) -> Result<CString, NulByte> {
    c_string(format!("{}={}", gang::ROSTER_VARIABLE, roster.to_json()))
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
fn set_defaults(planner: &Planner<'_>, limits: &Limits, variables: &mut Environment) {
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
        let cpus = (limits.cpus_milli / 1000).max(1).to_string();
        for name in POOL_VARIABLES {
            variables.set(name.as_bytes(), cpus.as_bytes());
        }
    }

    for (name, value) in chunk.roster.iter().flat_map(|it| it.default_variables()) {
        variables.set(name.as_bytes(), value.as_bytes());
    }

    // Otherwise Python buffers its output, and loses it if the chunk is canceled.
    variables.set(b"PYTHONUNBUFFERED", b"1");

    if planner.is_confined() {
        variables.set(b"TMPDIR", b"/tmp");
    } else {
        variables.set(b"TMPDIR", &path_bytes(&planner.zg.join("tmp")));
    }
}

/// The environment variables that describe a run and its directories.
fn run_variables(planner: &Planner<'_>, limits: &Limits) -> [(&'static str, Vec<u8>); 12] {
    let Planner {
        chunk, spec, zg, ..
    } = planner;
    let submitted = planner.inputs();
    let submitted = submitted.map(|it| it.join(shown_project_place(chunk)));
    let inputs = in_subdirectory(&spec.project, &planner.seen_as("in", submitted));

    [
        ("ZG_JOB_ID", chunk.job.shown_id().to_string().into()),
        ("ZG_JOB_NUMBER", chunk.job.number.to_string().into()),
        ("ZG_ATTEMPT", chunk.attempt.to_string().into()),
        ("ZG_INPUT_DIR", path_bytes(&inputs)),
        ("ZG_OUTPUT_DIR", path_bytes(&zg.join("out"))),
        ("ZG_SCRATCH_DIR", path_bytes(&planner.scratch)),
        ("ZG_ERROR_FILE", path_bytes(&zg.join("error"))),
        ("ZG_CPUS", thousandths_text(limits.cpus_milli.into()).into()),
        ("ZG_MEM", limits.memory.unwrap_or(0).to_string().into()),
        ("ZG_NODE_ID", planner.host.node.clone().into()),
        (
            "ZG_SUBMIT_DIR",
            spec.command.submit_dir.clone().unwrap_or_default(),
        ),
        // Without `PWD`, shells would print the real path: /zg/tmp instead of /tmp.
        ("PWD", path_bytes(&planner.directory)),
    ]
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

    fn set_user(&mut self, user: &[u8]) {
        for name in USER_VARIABLES {
            self.set(name, user);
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
