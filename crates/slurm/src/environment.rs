//! `--export`: the environment variables that a job or a step inherits from this process.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use submit::environment::is_own_variable;

use crate::own_path;

/// Where Slurm searches for programs if `PATH` is not exported.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The items of `--export`. A comma between quotes belongs to its value, and so do the quotes.
fn export_items(export: &str) -> impl Iterator<Item = &str> {
    let mut quote = None;
    let items = export.split(move |character| {
        if quote == Some(character) {
            quote = None;
        } else if quote.is_none() && ['"', '\''].contains(&character) {
            quote = Some(character);
        }
        character == ',' && quote.is_none()
    });
    items.filter(|item| !item.is_empty())
}

pub fn exports_all(export: &str) -> bool {
    export_items(export).any(|item| item.eq_ignore_ascii_case("ALL"))
}

/// Returns the environment variables that `--export` selects, as `NAME=VALUE`. A later entry
/// overrides an earlier one.
pub fn inherited(export: &str) -> Vec<OsString> {
    let mut variables: Vec<OsString> = Vec::new();
    if exports_all(export) {
        // As in Slurm, a job that is submitted by another job keeps the `SLURM_` environment
        // variables that it does not set itself.
        let is_kept = |name: &str| match name {
            "TMPDIR" => !is_temporary_directory_of_chunk(),
            _ => {
                !["SLURM_RESTART_COUNT", "SLURM_JOB_GPUS"].contains(&name) && !is_own_variable(name)
            }
        };
        let all = std::env::vars_os().filter(|(name, _)| is_kept(&name.to_string_lossy()));
        variables.extend(all.map(|(name, value)| [name, value].join("=".as_ref())));
    } else if let Some(links) = own_path().as_deref().and_then(Path::parent) {
        // Otherwise the script would not find `srun`, or would find the `srun` of another Slurm.
        variables.push(
            [
                "PATH=".as_ref(),
                links.as_os_str(),
                ":".as_ref(),
                PATH.as_ref(),
            ]
            .join(OsStr::new("")),
        );
    }

    variables
        .extend(named_exports(export).map(|(name, value)| [name.into(), value].join("=".as_ref())));
    variables
}

/// True if `TMPDIR` is deleted with the chunk that this process runs in.
fn is_temporary_directory_of_chunk() -> bool {
    let path = |name| std::env::var_os(name).map(PathBuf::from);
    path("ZG_SCRATCH_DIR")
        .is_some_and(|scratch| path("TMPDIR") == Some(scratch.with_file_name("tmp")))
}

/// The environment variables that `--export` names. Unset ones are not exported.
pub fn named_exports(export: &str) -> impl Iterator<Item = (&str, OsString)> {
    export_items(export).filter_map(|item| match item.split_once('=') {
        Some((name, value)) => Some((name, value.into())),
        None => Some((item, std::env::var_os(item)?)),
    })
}

/// An environment variable of this process, unless it is empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The positive number in an environment variable, or after its last colon.
pub fn number(name: &str) -> Option<u32> {
    let number = variable(name)?.rsplit(':').next()?.parse().ok();
    number.filter(|number| *number > 0)
}
