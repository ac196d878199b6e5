//! Connects the tasks of a step as MPI ranks, through the launcher of the program's MPI library.
//!
//! The tasks also get environment variables that make every other MPI library fail at startup
//! (`gang::mpi`).

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::ArgMatches;
use client::report::Failure;
use gang::mpi::Library;

use crate::environment::variable;
use crate::options::text;
use crate::task::on_path;

/// The names of launchers, in the order in which they are tried.
const LAUNCHERS: [&str; 5] = [
    "mpirun",
    "mpiexec",
    "mpiexec.hydra",
    "mpirun.openmpi",
    "mpiexec.mpich",
];

/// The script that runs as each rank. Its arguments are the environment variables of each rank,
/// followed by the command; `$0` is the number of ranks.
const RANK: &str = r#"rank=${OMPI_COMM_WORLD_RANK:-${PMI_RANK:-$PMIX_RANK}}
eval "own=\${$((rank + 1))}"; export $own; shift $0; exec "$@""#;

/// The job has reserved the CPUs, so Open MPI must neither count nor choose them.
const OPEN_MPI_VARIABLES: [(&str, &str); 4] = [
    ("OMPI_MCA_rmaps_base_oversubscribe", "1"),
    ("OMPI_MCA_hwloc_base_binding_policy", "none"),
    ("PRTE_MCA_rmaps_default_mapping_policy", ":oversubscribe"),
    ("PRTE_MCA_hwloc_default_binding_policy", "none"),
];

/// Environment variables from which a launcher would conclude that it can start its daemons with
/// `srun`.
const HIDDEN: [&str; 3] = ["SLURM_JOB_ID", "SLURM_JOBID", "SLURM_NODELIST"];

pub struct Launcher {
    library: Library,
    path: PathBuf,
}

/// One rank of a step.
pub struct Rank<'a> {
    /// The rank's host, or `None` if the job has only one node.
    pub host: Option<&'a str>,
    /// The rank's environment variables. No value contains a space.
    pub variables: Vec<(&'static str, String)>,
}

fn requested_type(matches: &ArgMatches) -> Option<String> {
    let option = text(matches, "mpi").map(str::to_owned);
    option.or_else(|| variable("SLURM_MPI_TYPE"))
}

/// Whether the user has explicitly enabled or disabled MPI. `None` if neither.
pub fn is_requested(matches: &ArgMatches) -> Option<bool> {
    requested_type(matches).map(|kind| kind != "none")
}

fn guard_of(library: Library) -> (&'static str, String) {
    library.guard(match library {
        Library::OpenMpi => "srun --mpi=pmix",
        Library::Mpich => "srun --mpi=pmi2",
    })
}

/// Removes the guards of a step from the `NAME=VALUE` pairs that a new job inherits.
pub fn without_guards(mut variables: Vec<OsString>) -> Vec<OsString> {
    for (name, value) in Library::ALL.map(guard_of) {
        variables.retain(|pair| *pair != *format!("{name}={value}"));
    }
    variables
}

/// Makes the MPI libraries that `launcher` does not connect fail at startup. Without `is_needed`,
/// only removes the guards of an outer step.
pub fn guard(command: &mut Command, launcher: Option<&Launcher>, is_needed: bool) {
    for library in Library::ALL {
        let (name, value) = guard_of(library);
        if is_needed && launcher.is_none_or(|it| it.library != library) {
            command.env(name, value);
        } else if variable(name) == Some(value) {
            command.env_remove(name);
        }
    }
}

impl Launcher {
    /// The launcher for a step, if one is requested or if several tasks run an MPI program.
    /// `directory` is the tasks' working directory.
    pub fn find(
        matches: &ArgMatches,
        tasks: u32,
        program: &OsStr,
        directory: &Path,
    ) -> Result<Option<Self>, Failure> {
        let is_requested = is_requested(matches);
        if !is_requested.unwrap_or(1 < tasks) {
            return Ok(None);
        }

        let is_bare = !program.as_encoded_bytes().contains(&b'/');
        let path = if is_bare {
            on_path(program)
        } else {
            Some(directory.join(program))
        };
        let linked = path.and_then(|path| linked_library(&path));
        if linked.is_none() && is_requested.is_none() {
            return Ok(None);
        }

        // A script does not reveal its MPI library, so the requested type selects among the
        // launchers in the same directory as the first one.
        let is_pmix = requested_type(matches).is_some_and(|kind| kind.starts_with("pmix"));
        let wanted = linked.unwrap_or(if is_pmix {
            Library::OpenMpi
        } else {
            Library::Mpich
        });
        let mut first = None;
        for launcher in LAUNCHERS.into_iter().filter_map(Self::named) {
            let is_beside = first
                .as_ref()
                .is_none_or(|it: &Self| it.path.parent() == launcher.path.parent());
            if launcher.library == wanted && (is_beside || linked.is_some()) {
                return Ok(Some(launcher));
            }
            first.get_or_insert(launcher);
        }

        let missing = Failure::usage(format!(
            "no mpirun on PATH can connect the ranks of {}",
            program.display()
        ));
        let found = first.filter(|_| linked.is_none()).map(Some);
        found.ok_or(
            missing.hint("Put the mpirun of the program's MPI library on PATH, or use --mpi=none"),
        )
    }

    fn named(name: &str) -> Option<Self> {
        let path = on_path(name.as_ref())?;
        let version = output_of(Command::new(&path).arg("--version"))?;

        let library = if version.contains("Open MPI") || version.contains("OpenRTE") {
            Library::OpenMpi
        } else if version.contains("HYDRA") || version.contains("Intel") {
            Library::Mpich
        } else {
            return None;
        };
        Some(Self { library, path })
    }

    pub fn path(&self) -> &OsStr {
        self.path.as_os_str()
    }

    /// Completes the `command` of this launcher, so that it runs `words` as these ranks.
    pub fn launch(&self, command: &mut Command, ranks: &[Rank<'_>], words: &[OsString]) {
        let count = ranks.len().to_string();
        command.args(["-n", &count]);
        self.place(
            command,
            &ranks.iter().filter_map(|it| it.host).collect::<Vec<_>>(),
        );

        command.arg("env");
        for name in HIDDEN {
            command.env_remove(name);
            command.args(variable(name).map(|value| format!("{name}={value}")));
        }

        command.args(["/bin/sh", "-c", RANK, &count]);
        for rank in ranks {
            let pairs = rank
                .variables
                .iter()
                .map(|(name, value)| format!("{name}={value}"));
            command.arg(pairs.collect::<Vec<_>>().join(" "));
        }
        command.args(words).envs(OPEN_MPI_VARIABLES);
    }

    /// Tells the launcher where to start the ranks. `hosts` has the host of each rank.
    fn place(&self, command: &mut Command, hosts: &[&str]) {
        if hosts.is_empty() {
            return;
        }

        let blocks: Vec<&[&str]> = hosts.chunk_by(|a, b| a == b).collect();
        let list: Vec<String> = blocks
            .iter()
            .map(|it| format!("{}:{}", it[0], it.len()))
            .collect();
        if self.library == Library::Mpich {
            command.args(["-hosts", &list.join(",")]);
            return;
        }

        let is_cyclic = blocks[1..].iter().any(|block| block[0] == hosts[0]);
        let policy = if is_cyclic {
            "node:oversubscribe"
        } else {
            "slot:oversubscribe"
        };
        command.args(["--host", &list.join(","), "--map-by", policy]);
        // With a host file too, the list would only select among its hosts.
        command.env_remove("OMPI_MCA_orte_default_hostfile");
        command.env_remove("PRTE_MCA_prte_default_hostfile");
    }
}

fn linked_library(program: &Path) -> Option<Library> {
    let libraries = output_of(Command::new("ldd").arg(program))?;
    if libraries.contains("libmpich") || libraries.contains("libmpi.so.12") {
        return Some(Library::Mpich);
    }
    libraries.contains("libmpi.so").then_some(Library::OpenMpi)
}

fn output_of(command: &mut Command) -> Option<String> {
    let output = command.stdin(Stdio::null()).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into())
}
