//! The container of a run: its settings, the command that starts it, and its end.
//!
//! Each run sees its image through an overlay: its changes go to the slot's directory
//! (`slot/<n>/container/upper`), and the image itself stays unchanged.

use std::ffi::{CStr, CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use image::cdi::ContainerEdits;
use image::{BindMount, Container, Engine, Image, User, engine};
use node::remove::remove_tree;
use sandbox::{
    Connected, Credentials, ENGINE_AWAY, NulByte, SLOT, StartError, StartProgram, TASKS_MAX,
    USER_FILES, WORKER_EXECUTABLE, WORKER_NAME, c_path, c_string,
};
use serde_json::Value;
use wire::job::as_path;

use crate::core::RunEnd;
use crate::host::container_runtime::ContainerRuntime;
use crate::host::directory::Directory;
use crate::host::sweep::Sweeper;
use crate::plan::chunk_run::ChunkRun;
use crate::plan::error::{FileError, NoRuntime, ProgramError, UnusableImage};
use crate::stage::images::UnpackedImage;
use crate::stage::volumes::mount_point;

/// Directory of a slot that holds the container of its run.
pub(crate) const CONTAINER: &str = "container";
/// Files in the container's directory: the runtime's settings and its log. A Docker Engine uses the
/// same names.
const SETTINGS: &str = engine::REQUEST;
const LOG: &str = engine::LOG;
/// Directories of a slot that belong to the user of its container.
const OWN: [&str; 4] = ["zg", "zg/out", "zg/work", "zg/tmp"];

/// Arguments for crun, which runs in the container's directory. Its cgroup support is disabled,
/// because the slot already has a cgroup.
const RUNTIME_ARGUMENTS: [&CStr; 7] = [
    c"crun",
    c"--cgroup-manager=disabled",
    c"--root=state",
    c"--log=log",
    c"run",
    c"--bundle=.",
    c"chunk",
];
/// The runtime's state of a running container.
const STATE: &str = "state/chunk";
/// Exit code of the runtime if it could not start the program.
const NOT_STARTED: i32 = engine::REFUSED;

impl UnpackedImage {
    /// Creates a container for the program in the slot, and returns the command that runs it.
    ///
    /// As with Docker, arguments follow the image's entry point, and the image's own arguments are
    /// used if there are none. A program that comes with the job replaces both.
    pub(crate) fn contain(
        &self,
        start: StartProgram,
        run: &ChunkRun,
        name: &str,
        slot: &Path,
        directory: &Directory,
        edits: &ContainerEdits,
    ) -> Result<StartProgram, ProgramError> {
        let runtime = self.runtime.as_ref().map_err(NoRuntime::clone)?;
        let image = self.image.as_ref().map_err(UnusableImage::clone)?;

        let mut mounts = self.slot_mounts(&start, slot)?;
        let volumes = add_volumes(run, directory, &mut mounts)?;
        let arguments = arguments_in(image, &start)?;
        let working_directory = c_text(&start.directory)?;

        // The container runs as the user of the job's account. Only operators' containers run as
        // the user that the image specifies.
        let ids = start.user.clone().unwrap_or_else(|| credentials_of(image));
        let user = User {
            uid: ids.user,
            gid: ids.group,
            groups: ids.groups.clone(),
            home: image.user.home.clone(),
        };
        if let Some(known) = &run.user {
            mounts.extend(write_user_files(image, &ids, &known.name, slot)?);
        }
        // A Docker Engine mounts its own cgroup.
        if matches!(runtime, ContainerRuntime::Crun(_)) {
            mounts.push(BindMount {
                source: text(slot.join(CONTAINER).join(sandbox::CONTAINER_GROUPS))?,
                path: sandbox::GROUPS.into(),
                is_writable: false,
            });
        }

        let start = StartProgram {
            user: Some(ids),
            is_runtime: true,
            ..start
        };
        let container = Container {
            name,
            arguments: &arguments,
            environment: &texts(&start.variables)?,
            directory: &working_directory,
            user: &user,
            mounts: &mounts,
            edits,
            denied_calls: &sandbox::denied_calls(),
            has_terminal: start.has_terminal(),
        };
        let at = slot.join(CONTAINER);
        for path in OWN.iter().map(|name| slot.join(name)).chain(volumes) {
            give(&path, &user).map_err(FileError::at(&at))?;
        }

        match runtime {
            ContainerRuntime::Crun(program) => {
                self.with_crun(program, &container, start, slot, directory)
            }
            ContainerRuntime::Docker(engine) => {
                self.with_engine(engine, &container, start, slot, run)
            }
        }
    }

    /// The mounts of `/zg`, of the directories in it, and of `/tmp`.
    fn slot_mounts(
        &self,
        start: &StartProgram,
        slot: &Path,
    ) -> Result<Vec<BindMount>, ProgramError> {
        // With inputs, crun starts with an overlay mounted in the container's directory; see
        // `crates/sandbox/src/process/container.rs`.
        let workspace = start
            .machine_overlay
            .as_ref()
            .map(|path| as_path(path.as_bytes()));
        let zg = match workspace {
            Some(workspace) => workspace.to_owned(),
            None if start.inputs.is_none() || start.copy.is_some() => slot.join("zg"),
            None => slot.join(CONTAINER).join("zg"),
        };
        // An engine that cannot see the overlay would silently use its empty mount point. This path
        // is missing there, so the engine fails instead.
        let tmp = workspace.map_or_else(|| slot.join("zg/tmp"), |workspace| workspace.join("tmp"));

        let mut mounts = vec![
            BindMount {
                source: text(zg)?,
                path: SLOT.into(),
                is_writable: true,
            },
            BindMount {
                source: text(tmp)?,
                path: "/tmp".into(),
                is_writable: true,
            },
        ];

        for (source, below, path) in [
            (&start.inputs, "/work", "/zg/in"),
            (&start.program_directory, "", "/zg/bin"),
            (&start.previous, "", "/zg/prev"),
        ] {
            if let Some(source) = source {
                let source = format!("{}{below}", c_text(source)?);
                mounts.push(BindMount {
                    source,
                    path: path.into(),
                    is_writable: false,
                });
            }
        }
        Ok(mounts)
    }

    /// Writes the settings of a container, and returns the command that runs it with crun, which is
    /// at `program`.
    fn with_crun(
        &self,
        program: &Path,
        container: &Container<'_>,
        start: StartProgram,
        slot: &Path,
        directory: &Directory,
    ) -> Result<StartProgram, ProgramError> {
        let at = slot.join(CONTAINER);
        self.prepare(
            &at,
            &directory.mount_points(),
            &container.config(&at.join("root")),
        )
        .map_err(FileError::at(&at))?;

        Ok(StartProgram {
            program: c_path(program)?,
            arguments: RUNTIME_ARGUMENTS.map(CString::from).into(),
            variables: Vec::new(),
            directory: c_path(slot)?,
            container: Some(c_path(&at)?),
            ..start
        })
    }

    /// Writes the request for a container, and returns the command that runs it in a Docker Engine.
    fn with_engine(
        &self,
        engine: &Engine,
        container: &Container<'_>,
        start: StartProgram,
        slot: &Path,
        run: &ChunkRun,
    ) -> Result<StartProgram, ProgramError> {
        let spec = &run.job.spec;
        if !spec.outputs.patterns.is_empty() && !Path::new(container.directory).starts_with(SLOT) {
            return Err(ProgramError::OutputsInEngine {
                directory: container.directory.to_owned(),
            });
        }

        let file = self
            .root
            .parent()
            .and_then(Path::file_name)
            .unwrap_or_default()
            .to_string_lossy();
        let has_input = start.stdin_files.is_some() || start.connected != Connected::Nothing;
        let request = container.request(
            &engine.image(&file),
            start.memory.unwrap_or(0),
            run.cpus_milli,
            TASKS_MAX,
            has_input,
        );

        let at = slot.join(CONTAINER);
        remove_tree(&at)
            .and_then(|()| fs::create_dir(&at))
            .map_err(FileError::at(&at))?;
        fs::write(at.join(SETTINGS), request).map_err(FileError::at(&at))?;

        Ok(StartProgram {
            program: c_string(WORKER_EXECUTABLE)?,
            arguments: engine_command(engine, "run", slot)?,
            sweeper: engine_command(engine, "remove", slot)?,
            variables: Vec::new(),
            directory: c_path(&at)?,
            // The engine enforces the limit.
            memory: None,
            ..start
        })
    }

    /// Returns the command that runs `words` inside the slot's running container. The standard
    /// streams are taken from `start`.
    pub(crate) fn join(
        &self,
        start: StartProgram,
        session: u64,
        mut words: Vec<CString>,
        variable: CString,
        slot: &Path,
    ) -> Result<StartProgram, ProgramError> {
        let has_terminal = start.has_terminal();
        let (file, host, container): (CString, CString, CString);
        let (program, own, directory) = match self.runtime.as_ref().map_err(NoRuntime::clone)? {
            ContainerRuntime::Crun(program) => {
                let at = slot.join(CONTAINER);
                let process = at.join(format!("{session}.json"));
                beside(&at, &words, &variable, has_terminal)
                    .and_then(|settings| fs::write(&process, settings))
                    .map_err(FileError::at(&process))
                    .map_err(ProgramError::SessionSettings)?;
                file = c_path(&process)?;
                let [name, manager, state, log, .., chunk] = RUNTIME_ARGUMENTS;
                let own = vec![
                    name,
                    manager,
                    state,
                    log,
                    c"exec",
                    c"--process",
                    &file,
                    chunk,
                ];
                words.clear();
                (c_path(program)?, own, at)
            }
            ContainerRuntime::Docker(engine) => {
                host = c_string([b"unix://", engine.socket.as_os_str().as_bytes()].concat())?;
                container = c_string(engine.container(&slot_name(slot)))?;
                let streams = if has_terminal { c"-it" } else { c"-i" };
                let own = vec![
                    c"docker", c"--host", &host, c"exec", streams, c"--env", &variable, &container,
                ];
                (c"docker".into(), own, slot.to_owned())
            }
        };

        let variables = [
            c"PATH=/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin",
            c"HOME=/",
        ]
        .map(CString::from)
        .into();
        let directory = c_path(&directory)?;
        Ok(StartProgram {
            program,
            arguments: own.into_iter().map(CString::from).chain(words).collect(),
            variables,
            directory,
            ..start
        })
    }

    /// Returns a function that finds the main process of the slot's container, if the container is
    /// running.
    pub(crate) fn process_finder(&self, slot: &Path) -> Box<dyn Fn() -> Option<u32> + Send> {
        match &self.runtime {
            Ok(ContainerRuntime::Docker(engine)) => {
                let socket = engine.socket.clone();
                let name = engine.container(&slot_name(slot));
                Box::new(move || engine::process(&socket, &name))
            }
            Ok(ContainerRuntime::Crun(_)) | Err(_) => {
                let status = slot.join(CONTAINER).join(STATE).join("status");
                Box::new(move || {
                    let status: Value = serde_json::from_slice(&fs::read(&status).ok()?).ok()?;
                    status["pid"].as_u64().map(|pid| pid as u32)
                })
            }
        }
    }

    /// Removes the slot's container from the Docker Engine, where it may still run after the slot
    /// process has died.
    pub(crate) fn remove_container(&self, slot: &Path) -> io::Result<()> {
        match &self.runtime {
            Ok(ContainerRuntime::Docker(engine)) => {
                engine::remove(&engine.socket, &engine.container(&slot_name(slot)))
                    .map_err(io::Error::other)
            }
            Ok(ContainerRuntime::Crun(_)) | Err(_) => Ok(()),
        }
    }

    /// Creates the files that crun needs.
    fn prepare(&self, at: &Path, points: &Path, settings: &[u8]) -> io::Result<()> {
        let leads = |name, to: &Path| fs::read_link(at.join(name)).is_ok_and(|it| it == to);
        // An existing settings file means that an earlier start of this run failed and is being
        // retried.
        let is_made =
            leads("lower", &self.root) && leads("points", points) && !at.join(SETTINGS).exists();
        if !is_made {
            remove_tree(at)?;
            for name in ["", "upper", "work", "root", "zg"] {
                fs::create_dir(at.join(name))?;
            }
            symlink(&self.root, at.join("lower"))?;
            symlink(points, at.join("points"))?;
        }
        fs::write(at.join(SETTINGS), settings)
    }
}

/// Adds the volumes of a reserved container to `mounts`, and returns their directories on this
/// machine.
fn add_volumes(
    run: &ChunkRun,
    directory: &Directory,
    mounts: &mut Vec<BindMount>,
) -> Result<Vec<PathBuf>, ProgramError> {
    let Some(service) = &run.job.additions.service else {
        return Ok(Vec::new());
    };

    let mut volumes = Vec::new();
    for volume in &service.volumes {
        let source = mount_point(directory, service, volume);
        let path = text(OsStr::from_bytes(&volume.path))?;
        mounts.push(BindMount {
            source: text(&source)?,
            path,
            is_writable: true,
        });
        volumes.push(source);
    }
    Ok(volumes)
}

/// Combines the arguments of a run with the entry point and the command of its image.
fn arguments_in(image: &Image, start: &StartProgram) -> Result<Vec<String>, ProgramError> {
    let mut arguments = texts(&start.arguments)?;
    if start.program.is_empty() {
        let own = if arguments.is_empty() {
            &image.command[..]
        } else {
            &[]
        };
        arguments.splice(..0, image.entrypoint.iter().chain(own).cloned());
    } else {
        arguments.splice(..arguments.len().min(1), [c_text(&start.program)?]);
    }

    if arguments.is_empty() {
        return Err(ProgramError::ImageWithoutCommand);
    }
    Ok(arguments)
}

/// The user that an image specifies.
fn credentials_of(image: &Image) -> Credentials {
    Credentials {
        user: image.user.uid,
        group: image.user.gid,
        groups: image.user.groups.clone(),
        is_of_cluster: false,
    }
}

/// Writes the image's user database with an entry for this user to the slot, and returns the mounts
/// that show it.
fn write_user_files(
    image: &Image,
    ids: &Credentials,
    name: &[u8],
    slot: &Path,
) -> Result<Vec<BindMount>, ProgramError> {
    let contents = ids.added_to(
        image.user_files.each_ref().map(String::as_str),
        &String::from_utf8_lossy(name),
        sandbox::CLUSTER_USER_HOME,
    );

    let mut mounts = Vec::new();
    for (path, content) in USER_FILES.into_iter().zip(contents) {
        let source = slot.join(Path::new(path).file_name().expect("it has a name"));
        write_for_all(&source, &content).map_err(FileError::at(&source))?;
        mounts.push(BindMount {
            source: text(source)?,
            path: path.into(),
            is_writable: false,
        });
    }
    Ok(mounts)
}

/// The arguments of the helper process that runs or removes the slot's container in a Docker
/// Engine.
fn engine_command(engine: &Engine, verb: &str, slot: &Path) -> Result<Vec<CString>, NulByte> {
    let name = engine.container(&slot_name(slot));
    let socket = engine.socket.as_os_str().as_bytes();
    let words = [
        WORKER_NAME.as_bytes(),
        b"container",
        verb.as_bytes(),
        socket,
        name.as_bytes(),
    ];
    words.into_iter().map(c_string).collect()
}

/// Returns crun's settings for an additional process in the container at `at`. They are copied from
/// the main program, with `words` as the arguments and one more environment variable.
fn beside(
    at: &Path,
    words: &[CString],
    variable: &CStr,
    has_terminal: bool,
) -> io::Result<Vec<u8>> {
    let mut settings: Value = serde_json::from_slice(&fs::read(at.join(SETTINGS))?)?;
    let mut process = settings["process"].take();
    process["args"] = words.iter().map(|word| word.to_string_lossy()).collect();
    process["terminal"] = has_terminal.into();
    if let Some(variables) = process["env"].as_array_mut() {
        variables.push(variable.to_string_lossy().into());
    }
    Ok(serde_json::to_vec(&process)?)
}

/// Returns the slot's number as text, for naming its container in the Docker Engine.
fn slot_name(slot: &Path) -> String {
    slot.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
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

/// Keeps the container directory for the next run if the last one changed nothing, and deletes it
/// otherwise.
pub(crate) fn clean(slot: &Path, sweeper: &mut Sweeper) -> io::Result<()> {
    let at = slot.join(CONTAINER);
    if !at.exists() {
        return Ok(());
    }
    if reset(&at).is_ok() {
        Ok(())
    } else {
        sweeper.discard(&at)
    }
}

/// Resets an unchanged container directory. Creating directories costs more than everything else
/// that a worker does for a chunk, so as few as possible are recreated.
fn reset(at: &Path) -> io::Result<()> {
    // A killed runtime leaves its state, and the next run would find the container's name in use.
    remove_tree(&at.join(STATE))?;
    let upper = at.join("upper");
    // Recreate the directory even though it is empty: the run may have changed its owner or
    // attributes.
    fs::remove_dir(&upper)?;
    fs::create_dir(&upper)?;
    // The kernel marks a volatile overlay as possibly incomplete and refuses to mount it again.
    // Nothing was written to this overlay, so the mark can be removed.
    let mark = at.join("work/work/incompat/volatile");
    fs::remove_file(mark.join("dirty"))?;
    fs::remove_dir(mark)?;
    fs::remove_file(at.join(LOG))?;
    fs::remove_file(at.join(SETTINGS))
}

/// Converts to UTF-8, which the runtime's settings require.
fn text(string: impl AsRef<OsStr>) -> Result<String, ProgramError> {
    let string = string.as_ref();
    string
        .to_str()
        .map(str::to_owned)
        .ok_or_else(|| ProgramError::NotUtf8(string.to_owned()))
}

fn c_text(string: &CStr) -> Result<String, ProgramError> {
    text(OsStr::from_bytes(string.to_bytes()))
}

fn texts(strings: &[CString]) -> Result<Vec<String>, ProgramError> {
    strings.iter().map(|string| c_text(string)).collect()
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
        let log = fs::read_to_string(slot.join(CONTAINER).join(LOG)).unwrap_or_default();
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
    use std::sync::Arc;

    use wire::{FileId, JobId};

    use super::*;
    use crate::stage::images::Images;

    #[test]
    fn without_a_container_runtime_no_image_is_fetched_and_chunks_fail_with_the_reason() {
        let dir = tempfile::tempdir().expect("a directory");
        let images = Images::new(
            Err(NoRuntime::NotInstalled("crun")),
            dir.path().to_owned(),
            0,
        );
        let file = FileId([1; 16]);
        images
            .fetch(JobId([1; 16]), file, || panic!("no runtime needs it"))
            .expect("this is not an error");
        let start = StartProgram {
            arguments: vec![c"true".into()],
            ..StartProgram::default()
        };
        let unpacked = images.at(file).expect("known");
        let directory = Directory::open(dir.path(), dir.path()).expect("we own it");
        let run = ChunkRun::new(
            1,
            Arc::new(crate::core::JobDetails::of_spec(
                JobId([1; 16]),
                1,
                Default::default(),
            )),
            0,
            1,
        );
        let contained = unpacked.contain(
            start,
            &run,
            "1.0.1",
            dir.path(),
            &directory,
            &ContainerEdits::default(),
        );
        assert_eq!(
            contained.expect_err("nothing runs it").to_string(),
            "this worker runs no containers: install the package crun and restart the worker"
        );
    }

    #[test]
    fn the_exit_code_of_the_runtime_shows_how_the_program_ended() {
        let slot = tempfile::tempdir().expect("a directory");
        let ended = |code| program_end(slot.path(), code, None);
        assert_eq!(ended(1), Ok(RunEnd::Code(1)));
        assert_eq!(ended(139), Ok(RunEnd::Code(139)));
        fs::create_dir(slot.path().join(CONTAINER)).expect("created");
        fs::write(
            slot.path().join(CONTAINER).join(LOG),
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
