//! The steps that crun and a Docker Engine share: the files of a container, and its end.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use image::cdi::ContainerEdits;
use image::{BindMount, Container, User, engine};
use sandbox::{ENGINE_AWAY, StartError, StartProgram, Writes};

use super::error::ProgramError;
use super::{crun, docker};
use crate::core::RunEnd;
use crate::host::container_runtime::ContainerRuntime;
use crate::host::directory::Directory;
use crate::host::file_error::FileError;
use crate::plan::container::{CONTAINER, ContainerPlan};

/// Exit code of the runtime if it could not start the program.
const NOT_STARTED: i32 = engine::REFUSED;

/// Creates a container for the program of `start`, and turns `start` into the command that runs it.
pub(super) fn create(
    plan: &ContainerPlan,
    start: &mut StartProgram,
    slot: &Path,
    directory: &Directory,
    edits: &ContainerEdits,
) -> Result<(), ProgramError> {
    let mut mounts = Vec::new();
    for mount in &start.files.mounts {
        mounts.push(BindMount {
            source: text(plan.source_of(mount))?,
            path: text(&mount.at)?,
            is_writable: mount.writes == Writes::Allowed,
        });
    }
    let container = Container {
        name: &plan.name,
        arguments: &texts(&start.arguments)?,
        directory: &text(&start.directory)?,
        environment: &texts(&start.variables)?,
        user: &plan.user,
        mounts: &mounts,
        edits,
        denied_calls: &sandbox::denied_calls(),
        has_terminal: start.has_terminal(),
        umask: start.umask,
    };

    for (path, content) in &plan.files {
        write_for_all(path, content).map_err(FileError::at(path))?;
    }
    let at = slot.join(CONTAINER);
    for path in &plan.owned {
        give(path, &plan.user).map_err(FileError::at(&at))?;
    }

    start.variables.clear();
    match &plan.runtime {
        ContainerRuntime::Crun(program) => {
            crun::start(program, &container, &plan.root, start, slot, directory)
        }
        ContainerRuntime::Docker(engine) => {
            docker::start(engine, &container, &plan.root, start, slot)
        }
    }
}

/// Returns the command that runs `words` inside the slot's running container.
pub(super) fn join(
    runtime: &ContainerRuntime,
    session: u64,
    words: Vec<OsString>,
    variable: &OsStr,
    has_terminal: bool,
    slot: &Path,
) -> Result<StartProgram, ProgramError> {
    let start = match runtime {
        ContainerRuntime::Crun(program) => {
            crun::join(program, session, &words, variable, has_terminal, slot)?
        }
        ContainerRuntime::Docker(engine) => {
            docker::join(engine, words, variable, has_terminal, slot)
        }
    };

    let variables = [
        "PATH=/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin",
        "HOME=/",
    ];
    Ok(StartProgram {
        variables: variables.map(OsString::from).into(),
        ..start
    })
}

/// Writes a file that everybody may read, unless it has this content already.
fn write_for_all(path: &Path, content: &str) -> io::Result<()> {
    if fs::read(path).is_ok_and(|known| known == content.as_bytes()) {
        return Ok(());
    }
    fs::write(path, content)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o644))
}

/// Makes the container's user the owner of a directory.
fn give(path: &Path, user: &User) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    // The previous run may have had another user.
    if (metadata.uid(), metadata.gid()) != (user.uid, user.gid) {
        lchown(path, Some(user.uid), Some(user.gid))?;
    }
    Ok(())
}

/// Converts to UTF-8, which the runtime's settings require.
fn text(string: impl AsRef<OsStr>) -> Result<String, ProgramError> {
    let string = string.as_ref();
    string
        .to_str()
        .map(str::to_owned)
        .ok_or_else(|| ProgramError::NotUtf8(string.to_owned()))
}

fn texts(strings: &[OsString]) -> Result<Vec<String>, ProgramError> {
    strings.iter().map(text).collect()
}

/// Determines how a container's program ended from the runtime's exit code. A program killed by a
/// signal has exit code 128 plus the signal number, as with Docker: the runtime does not
/// distinguish it from a program that exits with that code.
pub(crate) fn program_end(
    slot: &Path,
    code: u8,
    used: Option<&engine::ContainerUsage>,
) -> Result<RunEnd, StartError> {
    let is_engine_away = i32::from(code) == engine::AWAY;
    if is_engine_away || i32::from(code) == NOT_STARTED {
        let log = fs::read_to_string(slot.join(CONTAINER).join(engine::LOG)).unwrap_or_default();
        if !log.trim().is_empty() {
            let is_missing = ["No such file or directory", "no such file", "not found"]
                .iter()
                .any(|it| log.contains(it));
            return Err(StartError {
                exit_code: if is_missing && !is_engine_away {
                    127
                } else {
                    126
                },
                errno: if is_engine_away { ENGINE_AWAY } else { 0 },
                message: format!("cannot run the container: {}", log.trim()),
            });
        }
    }

    let is_out_of_memory = used.is_some_and(|used| used.is_out_of_memory);
    Ok(if is_out_of_memory {
        RunEnd::OutOfMemory
    } else {
        RunEnd::Code(code)
    })
}

/// Deletes the settings of the slot's container, which contain its environment variables.
pub(crate) fn remove_settings(slot: &Path) {
    let files = fs::read_dir(slot.join(CONTAINER))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    for path in files.filter(|path| path.extension().is_some_and(|end| end == "json")) {
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot delete the settings of a container");
        }
    }
}

/// Resource usage reported by a Docker Engine. With crun, the slot process measures it.
pub(crate) fn usage(slot: &Path) -> Option<engine::ContainerUsage> {
    serde_json::from_slice(&fs::read(slot.join(CONTAINER).join(engine::USAGE)).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_of_the_runtime_shows_how_the_program_ended() {
        let slot = tempfile::tempdir().expect("a directory");
        let ended = |code| program_end(slot.path(), code, None);
        assert_eq!(ended(1), Ok(RunEnd::Code(1)));
        assert_eq!(ended(139), Ok(RunEnd::Code(139)));
        fs::create_dir(slot.path().join(CONTAINER)).expect("created");
        fs::write(
            slot.path().join(CONTAINER).join(engine::LOG),
            "x: No such file or directory\n",
        )
        .expect("written");
        assert_eq!(
            ended(1).map_err(|error| (error.exit_code, error.errno)),
            Err((127, 0))
        );
        assert_eq!(
            ended(engine::AWAY as u8).map_err(|error| (error.exit_code, error.errno)),
            Err((126, ENGINE_AWAY))
        );
        assert_eq!(ended(3), Ok(RunEnd::Code(3)));
    }
}
