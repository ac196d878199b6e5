//! `zg slurm`: installs Slurm's commands as symlinks to `zg`.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use clap::Args;
use client::report::Failure;
use slurm::command_names;
use terminal::context::{self, CommandResult};
use wire::ErrorCode;

/// Install Slurm-compatible commands, such as sbatch and squeue
///
/// This creates symlinks to zg in a directory, and prints the directory's path. The other commands
/// are scancel, sacct, sstat, sinfo, srun, scontrol and sacctmgr. To use them, run: PATH=$(zg
/// slurm):$PATH
#[derive(Args)]
pub struct SlurmCommand {
    /// Directory for the symlinks [default: ~/.local/share/ziggurat/slurm]
    directory: Option<PathBuf>,
}

impl SlurmCommand {
    pub fn execute(self, context: &context::Context) -> CommandResult {
        let home = || {
            std::env::var_os("HOME")
                .map(|home| Path::new(&home).join(".local/share/ziggurat/slurm"))
        };
        let directory = self.directory.or_else(home);
        let directory = directory
            .ok_or_else(|| Failure::usage("$HOME is not set").hint("Use: zg slurm DIRECTORY"))?;

        let program = std::env::current_exe()
            .map_err(|error| Failure::new(ErrorCode::System, error.to_string()))?;
        std::fs::create_dir_all(&directory)
            .map_err(|error| Failure::unwritable(&directory, &error))?;
        let directory = directory
            .canonicalize()
            .map_err(|error| Failure::unwritable(&directory, &error))?;

        for name in command_names() {
            let symlink_path = directory.join(name);
            // An existing symlink may point to another version of `zg`.
            if symlink_path.is_symlink() {
                std::fs::remove_file(&symlink_path)
                    .map_err(|error| Failure::unwritable(&symlink_path, &error))?;
            }
            symlink(&program, &symlink_path)
                .map_err(|error| Failure::unwritable(&symlink_path, &error))?;
        }

        context
            .output
            .value("directory", directory.to_string_lossy().into(), || {
                directory.display().to_string()
            });
        Ok(0)
    }
}
