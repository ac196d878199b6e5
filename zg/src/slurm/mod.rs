//! Slurm's commands, provided as symlinks to `zg`, so that existing scripts and tools for Slurm run unmodified.
//!
//! `doc/slurm.md` lists which options are supported, ignored and refused.

mod format;
mod id;
mod options;
mod place;
mod queue;
mod request;
mod row;
mod sbatch;
mod srun;
mod steer;

use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use clap::Args;
use wire::ErrorCode;

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::output::{Output, print};

/// The name of the cluster, and of its only partition.
const CLUSTER: &str = "ziggurat";
const PARTITION: &str = "main";

type Command = fn(&Context, Vec<OsString>) -> CommandResult;

const COMMANDS: [(&str, Command); 8] = [
    ("sbatch", sbatch::execute),
    ("srun", srun::execute),
    ("squeue", queue::squeue),
    ("sacct", queue::sacct),
    ("scancel", steer::scancel),
    ("scontrol", steer::scontrol),
    ("sinfo", queue::sinfo),
    ("sacctmgr", steer::sacctmgr),
];

/// Runs a Slurm command if this process was started under its name.
pub fn main() -> Option<std::process::ExitCode> {
    let mut words = std::env::args_os();
    let program = PathBuf::from(words.next()?);
    let name = program.file_name()?.to_str()?;
    let (_, command) = COMMANDS.into_iter().find(|(known, _)| *known == name)?;
    let words: Vec<OsString> = words.collect();
    if words.first().is_some_and(|word| word == "--version" || word == "-V") {
        // Tools parse the version number.
        print(&format!("slurm 24.05.0 (Ziggurat {})", env!("CARGO_PKG_VERSION")));
        return Some(std::process::ExitCode::SUCCESS);
    }
    let context = Context { cluster: None, output: Output::new(false, true, true) };
    Some(match command(&context, words) {
        Ok(code) => code.into(),
        Err(failure) => failure.at(name).print(false),
    })
}

/// Install Slurm-compatible commands: sbatch, squeue, scancel, sacct, sinfo, srun, scontrol and sacctmgr
///
/// Creates links to zg in a directory and prints its path. To use them: PATH=$(zg slurm):$PATH
#[derive(Args)]
pub struct SlurmCommand {
    /// Directory of the links [default: ~/.local/share/ziggurat/slurm]
    directory: Option<PathBuf>,
}

impl SlurmCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let home = || std::env::var_os("HOME").map(|home| Path::new(&home).join(".local/share/ziggurat/slurm"));
        let directory = self.directory.or_else(home);
        let directory = directory.ok_or_else(|| Failure::usage("$HOME is not set").hint("Use: zg slurm DIRECTORY"))?;
        let program = std::env::current_exe().map_err(|error| Failure::new(ErrorCode::System, error.to_string()))?;
        std::fs::create_dir_all(&directory).map_err(|error| Failure::unwritable(&directory, &error))?;
        let directory = directory.canonicalize().map_err(|error| Failure::unwritable(&directory, &error))?;
        for (name, _) in COMMANDS {
            let link = directory.join(name);
            // An existing link may point to another version of `zg`.
            if link.is_symlink() {
                std::fs::remove_file(&link).map_err(|error| Failure::unwritable(&link, &error))?;
            }
            symlink(&program, &link).map_err(|error| Failure::unwritable(&link, &error))?;
        }
        context.output.value("directory", directory.to_string_lossy().into(), || directory.display().to_string());
        Ok(0)
    }
}

/// The user that runs this process.
fn user_name() -> String {
    let name =
        ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok().filter(|name| !name.is_empty()));
    name.unwrap_or_else(|| if rustix::process::getuid().is_root() { "root".into() } else { "user".into() })
}
