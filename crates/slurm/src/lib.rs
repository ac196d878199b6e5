//! Slurm's commands, provided as symlinks to `zg`, so that existing scripts and tools for Slurm run
//! unmodified.
//!
//! A real Slurm is the reference for correct behavior: see `tests/slurm`. An option that affects
//! results either works or is refused by name, and `doc/reference/slurm.md` lists the remaining
//! differences.

mod allocation;
mod choice;
mod environment;
mod format;
mod id;
mod layout;
mod mpi;
mod need;
mod options;
mod pattern;
mod place;
mod request;
mod row;
mod sacct;
mod sacctmgr;
mod sbatch;
mod scancel;
mod scontrol;
mod sinfo;
mod squeue;
mod srun;
mod sstat;
mod state;
mod step;
mod table;
mod task;
mod time;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::CommandFactory;
use client::report::Failure;
use terminal::context::CommandResult;
use terminal::output::{Output, print, print_failure};

const CLUSTER: &str = "ziggurat";
/// The partition and the QOS of a job that names none.
const PARTITION: &str = "main";
const QOS: &str = "normal";

/// Submits a job, prints its output and returns its exit code, as `zg run` does.
pub type RunJob = fn(&terminal::context::Context, client::JobRequest, TaskInput) -> CommandResult;

/// The standard input for the program of a job that `RunJob` submits, unless the request names a
/// file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TaskInput {
    Nothing,
    /// The standard input of this process.
    Inherited,
    /// A terminal, if this process has one.
    Terminal,
}

/// The facilities that `zg` provides to the Slurm commands.
struct Context {
    zg: terminal::context::Context,
    run_job: RunJob,
}

impl Context {
    fn connect(&self) -> Result<client::Connection, Failure> {
        self.zg.connect()
    }
}

type Command = fn(&Context, Vec<OsString>) -> CommandResult;
type HelpText = fn() -> String;

/// The name of each command, what it does, and its help text.
const COMMANDS: [(&str, Command, HelpText); 10] = [
    ("sbatch", sbatch::execute, || {
        options::help("sbatch [OPTIONS] [SCRIPT [ARGUMENTS]]")
    }),
    ("srun", srun::execute, || {
        options::help("srun [OPTIONS] COMMAND [ARGUMENTS]")
    }),
    ("salloc", salloc, || {
        format!("{NO_SALLOC}. {INSTEAD_OF_SALLOC}")
    }),
    ("squeue", squeue::execute, help::<squeue::SqueueCommand>),
    ("sacct", sacct::execute, help::<sacct::SacctCommand>),
    ("sstat", sstat::execute, help::<sstat::SstatCommand>),
    ("scancel", scancel::execute, help::<scancel::ScancelCommand>),
    ("scontrol", scontrol::execute, || {
        format!(
            "Usage: scontrol [--oneliner] COMMAND\n\nCommands: {}",
            scontrol::CONTROLS
        )
    }),
    ("sinfo", sinfo::execute, help::<sinfo::SinfoCommand>),
    ("sacctmgr", sacctmgr::execute, || sacctmgr::USAGE.into()),
];

const NO_SALLOC: &str = "salloc is not supported";
const INSTEAD_OF_SALLOC: &str = "For a shell on a node: srun --pty bash";

fn salloc(_: &Context, _: Vec<OsString>) -> CommandResult {
    Err(Failure::usage(NO_SALLOC).hint(INSTEAD_OF_SALLOC))
}

fn help<T: CommandFactory>() -> String {
    T::command().render_help().to_string()
}

/// The names of the commands.
pub fn command_names() -> impl Iterator<Item = &'static str> {
    COMMANDS.into_iter().map(|(name, ..)| name)
}

/// Runs a Slurm command if this process was started under its name.
pub fn main(run_job: RunJob) -> Option<std::process::ExitCode> {
    let mut words = std::env::args_os();
    let program = PathBuf::from(words.next()?);
    let name = program.file_name()?.to_str()?;
    let (_, command, help) = COMMANDS.into_iter().find(|(known, ..)| *known == name)?;

    let words: Vec<OsString> = words.collect();
    if words
        .first()
        .is_some_and(|word| word == "--version" || word == "-V")
    {
        // Tools parse the version number.
        print(&format!(
            "slurm 24.05.0 (Ziggurat {})",
            env!("CARGO_PKG_VERSION")
        ));
        return Some(std::process::ExitCode::SUCCESS);
    }

    // In `squeue` and `sinfo`, `-h` omits the header.
    let has_short_help = !["squeue", "sinfo"].contains(&name);
    if words
        .first()
        .is_some_and(|word| word == "--help" || word == "--usage" || word == "-h" && has_short_help)
    {
        print(&format!(
            "{}\n\nThis is Ziggurat's {name}. The manual lists its differences from Slurm.",
            help().trim_end()
        ));
        return Some(std::process::ExitCode::SUCCESS);
    }

    let zg = terminal::context::Context {
        cluster: None,
        output: Output::new(false, true, true),
    };
    Some(match command(&Context { zg, run_job }, words) {
        Ok(code) => code.into(),
        Err(failure) => print_failure(&failure.at(name), false),
    })
}

/// The path of the symlink by which this process was started.
fn own_path() -> Option<PathBuf> {
    let name = PathBuf::from(std::env::args_os().next()?);
    let found = if name.components().count() > 1 {
        name
    } else {
        task::on_path(name.as_os_str())?
    };
    std::path::absolute(found).ok()
}

/// The user that runs this process.
fn user_name() -> String {
    let name = ["USER", "LOGNAME"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok().filter(|name| !name.is_empty()));
    name.unwrap_or_else(|| {
        if rustix::process::getuid().is_root() {
            "root".into()
        } else {
            "user".into()
        }
    })
}
