//! Builds the start command of a program: arguments, environment, working directory and standard
//! streams.

use std::ffi::{CStr, CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use sandbox::{
    Connected, CopyOrder, SLOT, ShownDirectory, StartProgram, WORKER_EXECUTABLE, WORKER_NAME,
    c_path, c_string,
};
use wire::job::{ChunkValues, JobSpec, STDIN_PATH, WORK_DIRECTORY, as_path};
use wire::limit::NAME_SIZE_MAX;
use wire::stream::{ClientStdin, SessionCommand};
use wire::workspace::JobWorkspace;

use super::chunk_run::{ChunkRun, machine_name, working_directory};
use super::environment::{BaseEnvironment, path_bytes};
use super::error::ProgramError;
use super::isolation::Isolation;
use crate::core::JobDetails;
use crate::host::directory::{Directory, place_of};
use crate::stage::images::UnpackedImage;

/// `argv[0]` of a program without a name.
const NAMELESS: &CStr = c"program";

/// The slot that a program runs in.
pub(crate) struct SlotPlace<'a> {
    /// The slot's directory on the machine.
    pub(crate) path: &'a Path,
    pub(crate) isolation: Isolation,
    /// See `StartProgram::changes`.
    pub(crate) changes: u64,
    pub(crate) cpus: &'a [u32],
    pub(crate) copy: Option<CopyOrder>,
    pub(crate) output_size_max: u64,
    /// All memory that the worker offers, in bytes.
    pub(crate) worker_memory: u64,
}

/// Where the agent of a member sees the slot's directory without the inputs below it.
const WRITTEN: &str = "/.written";

impl BaseEnvironment {
    /// Returns the command that starts this run. If the run uses an image, this also prepares the
    /// slot's container.
    pub(crate) fn start(
        &self,
        run: &ChunkRun,
        directory: &Directory,
        slot: &SlotPlace<'_>,
        image: Option<&UnpackedImage>,
    ) -> Result<StartProgram, ProgramError> {
        let mut start = self.plain_start(run, directory, slot, image)?;

        if let Some(image) = image {
            // The client displays the same name as `container_id` in a chunk's details.
            let name = format!("{}.{}.{}", run.job.number, run.chunk, run.attempt);
            let edits = self.gpus.edits_for(&run.gpus)?;
            return image.contain(start, run, &name, slot.path, directory, &edits);
        }

        if start.arguments.is_empty() {
            start.arguments.push(NAMELESS.into());
        }
        if start.program.is_empty() {
            start.program = start.arguments[0].clone();
        }
        with_agent(with_transfer(start, run)?, run, slot)
    }

    /// See `StartProgram::hosts`.
    fn host_entries(&self, run: &ChunkRun) -> Vec<(String, String)> {
        let entries = match (&run.roster, &run.hosts[..]) {
            (Some(roster), _) => roster.host_entries(),
            (None, [own]) if run.job.spec.is_of_slurm() && own.name != machine_name() => {
                vec![(self.ip, &*own.name)]
            }
            (None, _) => Vec::new(),
        };

        let entries = entries.into_iter();
        entries
            .map(|(ip, name)| (ip.to_string(), name.into()))
            .collect()
    }

    /// The command of a run, before a container runtime or a transfer is put in front of it.
    fn plain_start(
        &self,
        run: &ChunkRun,
        directory: &Directory,
        slot: &SlotPlace<'_>,
        image: Option<&UnpackedImage>,
    ) -> Result<StartProgram, ProgramError> {
        let job = &run.job;
        let spec = &run.job.spec;
        let zg = slot.isolation.zg_directory(slot.path);
        let paths = run.copy_paths();
        // A cell may be a path that becomes a part of a longer argument, such as a script.
        let mut row = run.row.clone();
        for (_, cell) in &mut row.0 {
            *cell = paths.adjust_word(cell, &zg);
        }
        let arguments = spec.command.arguments_with(&ChunkValues {
            row: &row,
            ..run.values()
        });

        let mut program = path_bytes(&program_path(job, &zg, directory, image));
        if !has_program_file(job) {
            program = paths.adjust_path(&program, &zg);
        }
        let overlay = slot.isolation.machine_overlay(slot.path);
        let stdin = standard_input(run, directory);
        let inputs = run
            .has_inputs()
            .then(|| run.own_files(directory).join("zg"));
        let program_directory = has_program_file(job).then(|| directory.program(job.id));
        let home = spec.project.workspace.as_ref().and_then(JobWorkspace::home);
        let home = home.map(|home| paths.adjust_path(home.as_os_str().as_bytes(), &zg));
        let previous = run.has_previous.then(|| directory.previous(run.id));

        Ok(StartProgram {
            run: run.id,
            program: c_string(program)?,
            machine_overlay: overlay.as_deref().map(c_path).transpose()?,
            layers: run
                .layers(directory)
                .iter()
                .map(|layer| c_path(layer))
                .collect::<Result<_, _>>()?,
            work_inputs: Some(c_path(&slot.isolation.project_dir_place(&spec.project))?),
            work_place: c_path(&run.work_place(slot.isolation))?,
            home: home.map(c_string).transpose()?,
            arguments: arguments
                .iter()
                .map(|argument| c_string(paths.adjust_word(argument, &zg)))
                .collect::<Result<_, _>>()?,
            variables: self.variables(run, &zg, slot.isolation, directory, image)?,
            directory: c_path(&working_directory(run, &zg, image)?)?,
            stdin: stdin
                .as_ref()
                .map_or(Ok(c"/dev/null".into()), |(_, place)| c_string(&**place))?,
            connected: match run.client_stdin() {
                ClientStdin::Unused => Connected::Nothing,
                ClientStdin::Withheld | ClientStdin::Pipe => Connected::Pipes,
                ClientStdin::Terminal(size) => Connected::Terminal(size),
                ClientStdin::Socket => Connected::Socket,
            },
            stdin_files: stdin.map(|(files, _)| c_path(&files)).transpose()?,
            shown: if slot.isolation.has_sandbox() {
                run.shown_directories(directory)?
            } else {
                Vec::new()
            },
            stdout: c_path(&slot.path.join("spool/stdout"))?,
            stderr: c_path(&slot.path.join("spool/stderr"))?,
            stdout_file: host_file(run, spec.host.stdout.as_deref())?,
            stderr_file: host_file(run, spec.host.stderr.as_deref())?,
            stdin_file: host_file(run, spec.host.stdin.as_deref())?,
            truncates: spec.host.truncates,
            umask: spec.host.umask,
            inputs: inputs.as_deref().map(c_path).transpose()?,
            program_directory: program_directory.as_deref().map(c_path).transpose()?,
            previous: previous.as_deref().map(c_path).transpose()?,
            host_tmp: spec.host.host_tmp,
            hosts: self.host_entries(run),
            changes: slot.changes,
            copy: slot.copy.clone(),
            user: run.user.as_ref().map(|user| user.ids.clone()),
            memory: run.memory,
            shown_memory: run.memory.unwrap_or(slot.worker_memory),
            output_size_max: slot.output_size_max,
            cpus: slot.cpus.to_vec(),
            cpus_milli: run.cpus_milli,
            denied_devices: self
                .gpus
                .denied_to(&run.gpus)
                .map(|device| c_path(&device))
                .collect::<Result<_, _>>()?,
            ..StartProgram::default()
        })
    }

    /// Returns the start command for a session (`zg job shell`), with the same files, environment
    /// variables and permissions as the run's program. `slot` is the slot's directory, and the
    /// run's isolation.
    pub(crate) fn join(
        &self,
        run: &ChunkRun,
        directory: &Directory,
        slot: (&Path, Isolation),
        image: Option<&UnpackedImage>,
        (session, command): (u64, &SessionCommand),
    ) -> Result<StartProgram, ProgramError> {
        let (path, isolation) = slot;
        let zg = isolation.zg_directory(path);

        let words = command
            .words
            .iter()
            .map(|word| c_string(&**word))
            .collect::<Result<Vec<_>, _>>()?;
        let kind = c_string([b"TERM=", &command.terminal_type[..]].concat())?;
        let start = StartProgram {
            run: run.id,
            connected: command
                .terminal
                .map_or(Connected::Pipes, Connected::Terminal),
            ..StartProgram::default()
        };
        if let Some(image) = image {
            return image.join(start, session, words, kind, path);
        }

        let mut variables = self.variables(run, &zg, isolation, directory, None)?;
        variables.push(kind);
        let directory = c_path(&working_directory(run, &zg, None)?)?;
        let program = match words.first().ok_or(ProgramError::EmptyCommand)? {
            name if name.as_bytes() == WORKER_NAME.as_bytes() => c_string(WORKER_EXECUTABLE)?,
            name => name.clone(),
        };
        let user = run.user.as_ref().map(|user| user.ids.clone());
        Ok(StartProgram {
            program,
            arguments: words,
            variables,
            directory,
            user,
            ..start
        })
    }
}

/// The input directory that contains the run's standard input, and the path within it. `None` if
/// the run has no standard input.
fn standard_input(run: &ChunkRun, directory: &Directory) -> Option<(PathBuf, Vec<u8>)> {
    let spec = &run.job.spec;
    let has_own_stdin = spec
        .project
        .chunk_inputs
        .iter()
        .any(|input| input.to.as_deref() == Some(STDIN_PATH));
    if has_own_stdin {
        return Some((run.own_files(directory), STDIN_PATH.to_vec()));
    }

    let input = spec.inputs.files.get(spec.inputs.stdin? as usize)?;
    Some((run.job_files(directory), place_of(&input.path)))
}

fn has_program_file(job: &JobDetails) -> bool {
    !job.program.is_empty() || job.spec.inputs.program.is_some()
}

/// The path of the job's program, as the program sees it. It is empty if the first argument or the
/// image names it.
fn program_path(
    job: &JobDetails,
    zg: &Path,
    directory: &Directory,
    image: Option<&UnpackedImage>,
) -> PathBuf {
    if has_program_file(job) {
        let bin = if zg == Path::new(SLOT) {
            zg.join("bin")
        } else {
            directory.program(job.id)
        };
        return bin.join(OsStr::from_bytes(program_name(&job.spec)));
    }

    match job.spec.project.program.as_deref().map(as_path) {
        // An image may have a working directory of its own.
        Some(program) if image.is_some() => {
            let directory = Path::new(WORK_DIRECTORY).join(job.spec.project.subdirectory());
            directory.join(program)
        }
        program => program.map(Path::to_owned).unwrap_or_default(),
    }
}

/// The file of the machine that a job has named for a standard stream.
fn host_file(run: &ChunkRun, pattern: Option<&[u8]>) -> Result<Option<CString>, ProgramError> {
    let Some(pattern) = pattern else {
        return Ok(None);
    };
    Ok(Some(c_path(&run.path_on_machine(pattern))?))
}

/// Makes this worker's executable the program of a transfer.
fn with_transfer(mut start: StartProgram, run: &ChunkRun) -> Result<StartProgram, ProgramError> {
    let spec = &run.job.spec;
    if !spec.is_transfer() {
        return Ok(start);
    }

    let mut words: Vec<&[u8]> = vec![WORKER_NAME.as_bytes(), b"transfer"];
    start.arguments.remove(0);
    // The transfer's remaining parameters are in its list of objects.
    if let Some(order) = spec.write_order() {
        words.extend([&spec.command.arguments[1], order.prefix]);
        start.arguments.clear();
    }

    let words = words
        .into_iter()
        .map(c_string)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(StartProgram {
        program: c_string(WORKER_EXECUTABLE)?,
        arguments: [words, start.arguments].concat(),
        ..start
    })
}

/// Wraps the command of a member in the agent.
fn with_agent(
    mut start: StartProgram,
    run: &ChunkRun,
    slot: &SlotPlace<'_>,
) -> Result<StartProgram, ProgramError> {
    let Some(roster) = &run.roster else {
        return Ok(start);
    };

    let program = std::mem::replace(&mut start.program, c_string(WORKER_EXECUTABLE)?);
    let words = [c_string(WORKER_NAME)?, c"member".into(), program];
    start.arguments.splice(..0, words);

    let mut written = slot.path.join("zg");
    if slot.isolation.has_sandbox() {
        written = WRITTEN.into();
        start.shown.push(ShownDirectory {
            files: Some(c_path(slot.path)?),
            source: c"zg".into(),
            at: c_path(&written)?,
            in_place: None,
        });
    }

    let files = (!run.job.spec.is_of_slurm()).then(|| gang::MemberFiles {
        current: path_bytes(&slot.isolation.zg_directory(slot.path)),
        written: path_bytes(&written),
        project_dir: path_bytes(&slot.isolation.project_dir_place(&run.job.spec.project)),
        listed: run.staged.watched_directories().to_vec(),
    });
    let variable = format!("{}={}", gang::ROSTER_VARIABLE, roster.to_json(files));
    start.variables.insert(0, c_string(variable)?);

    // The output of commands goes through member 0.
    if 0 < roster.rank {
        start.stdout_file = None;
        start.stderr_file = None;
    }
    Ok(start)
}

/// The file name of a program that comes with its job.
pub(crate) fn program_name(spec: &JobSpec) -> &[u8] {
    let name = spec
        .command
        .arguments
        .first()
        .and_then(|word| word.rsplit(|byte| *byte == b'/').next());
    name.filter(|name| !matches!(*name, b"" | b"." | b"..") && name.len() <= NAME_SIZE_MAX)
        .unwrap_or(NAMELESS.to_bytes())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use wire::job::{ChunkLimits, HostAccess, Invocation, JobSpec, LINE_COLUMN, TableRow};
    use wire::{ArraySpec, JobId, NodeId, SandboxLevel};

    use super::*;

    fn a_job(spec: JobSpec) -> JobDetails {
        JobDetails {
            chunk_count: 3,
            ..JobDetails::of_spec(JobId([1; 16]), 7, spec)
        }
    }

    fn start_of(job: JobDetails, has_sandbox: bool) -> StartProgram {
        let root = tempfile::tempdir().expect("a directory");
        let directory = Directory::open(root.path(), root.path()).expect("we own it");
        let environment =
            BaseEnvironment::new(NodeId([2; 16]), "w1", [10, 0, 0, 1].into(), Arc::default());
        let row = TableRow(vec![(LINE_COLUMN.into(), b"b c".to_vec())]);
        let run = ChunkRun {
            node: "w1".into(),
            row,
            ..ChunkRun::new(1, Arc::new(job), 1, 2)
        };
        let path = Path::new("/slot/0");
        let level = match has_sandbox {
            true => SandboxLevel::Full,
            false => SandboxLevel::None,
        };
        let slot = SlotPlace {
            path,
            isolation: Isolation {
                level,
                ..Isolation::NONE
            },
            changes: 0,
            cpus: &[],
            copy: None,
            output_size_max: 1,
            worker_memory: 1 << 30,
        };
        environment
            .start(&run, &directory, &slot, None)
            .expect("it has no NUL")
    }

    fn variable(start: &StartProgram, name: &str) -> Option<String> {
        let text = |variable: &CString| variable.to_str().expect("variables are text").to_owned();
        start
            .variables
            .iter()
            .map(text)
            .find_map(|it| it.strip_prefix(&format!("{name}=")).map(str::to_owned))
    }

    #[test]
    fn a_program_sees_the_array_index_of_its_chunk() {
        let spec = JobSpec {
            array: ArraySpec::parse("5-9:2").expect("an array"),
            command: Invocation {
                arguments: vec![b"echo".to_vec(), b"{} {{#}} _".to_vec()],
                environment: [
                    (b"LANG".to_vec(), b"de".to_vec()),
                    (b"ZG_CHUNK".to_vec(), b"no".to_vec()),
                ]
                .into(),
                chunk_environment: [(b"TASK".to_vec(), b"{zg.job}_{#}@{zg.node}".to_vec())].into(),
                replace: Some(b"_".to_vec()),
                ..Invocation::default()
            },
            limits: ChunkLimits {
                cpus_milli: 1500,
                ..ChunkLimits::default()
            },
            ..JobSpec::default()
        };
        let start = start_of(a_job(spec.clone()), true);
        assert_eq!(start.program.as_c_str(), c"echo");
        assert_eq!(start.arguments[1].as_c_str(), c"{} {#} b c");
        let values = [
            "ZG_CHUNK",
            "ZG_ENTRY",
            "ZG_JOB_NUMBER",
            "ZG_CHUNK_COUNT",
            "ZG_CPUS",
            "OMP_NUM_THREADS",
            "LANG",
        ]
        .map(|name| variable(&start, name).unwrap_or_default());
        assert_eq!(values, ["7", "b c", "7", "3", "1.5", "1", "de"]);
        assert_eq!(variable(&start, "TASK").as_deref(), Some("7_7@w1"));
        assert_eq!(
            variable(&start, "ZG_OUTPUT_DIR").as_deref(),
            Some("/zg/out")
        );
        assert_eq!(start.directory.as_c_str(), c"/zg/work");
        let outside = start_of(a_job(spec), false);
        assert_eq!(
            variable(&outside, "ZG_OUTPUT_DIR").as_deref(),
            Some("/slot/0/zg/out")
        );
        assert_eq!(start.stdin.as_c_str(), c"/dev/null");
    }

    #[test]
    fn a_program_sent_with_the_job_runs_under_its_own_name() {
        let mut job = a_job(JobSpec::of_command(["./count"]));
        job.program = b"#!/bin/sh".to_vec();
        let start = start_of(job.clone(), true);
        assert_eq!(start.program.as_c_str(), c"/zg/bin/count");
        assert_eq!(start.arguments[0].as_c_str(), c"./count");
        job.spec.command.arguments.clear();
        assert_eq!(start_of(job, true).arguments[0].as_c_str(), c"program");
    }

    #[test]
    fn a_relative_directory_starts_at_the_submit_directory() {
        let spec = JobSpec {
            host: HostAccess {
                cwd: Some(b"a/{#}".to_vec()),
                ..HostAccess::default()
            },
            command: Invocation {
                submit_dir: Some(b"/home/u".to_vec()),
                ..Invocation::default()
            },
            ..JobSpec::default()
        };
        let array = ArraySpec::parse("1-3").expect("an array");
        let start = start_of(a_job(JobSpec { array, ..spec }), true);
        assert_eq!(start.directory.as_c_str(), c"/home/u/a/2");
    }
}
