//! The program of a run, its arguments and its working directory.

use std::ffi::{CStr, CString};
use std::path::{Path, PathBuf};

use image::Image;
use job::{ChunkValues, WriteOrder};
use sandbox::{NulByte, WORKER_EXECUTABLE, WORKER_NAME, c_string};
use wire::job::{JobSpec, WORK_DIRECTORY};
use wire::limit::NAME_SIZE_MAX;
use wire::path::as_path;

use super::error::PlanError;
use super::places::path_bytes;
use super::planner::Planner;

/// `argv[0]` of a program without a name.
const NAMELESS: &CStr = c"program";

/// A command, with paths as its program sees them.
#[derive(Debug)]
pub(crate) struct Command {
    /// A path, or a name to look up in `PATH`.
    pub(crate) program: CString,
    /// The complete `argv`, including `argv[0]`.
    pub(crate) arguments: Vec<CString>,
    /// The working directory.
    pub(crate) directory: PathBuf,
    /// `None` keeps the slot process's umask.
    pub(crate) umask: Option<u32>,
    /// The soft stack limit in bytes. `None` keeps the slot process's limit.
    pub(crate) stack_limit: Option<u64>,
}

impl Command {
    /// The command of a run without an image.
    pub(super) fn new(planner: &Planner<'_>) -> Result<Self, NulByte> {
        let mut command = Self::of_job(planner)?;
        if command.arguments.is_empty() {
            command.arguments.push(NAMELESS.into());
        }
        if command.program.is_empty() {
            command.program = command.arguments[0].clone();
        }

        if planner.spec.is_transfer() {
            command.make_transfer(planner.spec)?;
        }
        if planner.chunk.roster.is_some() {
            command.wrap(&[c"member"])?;
        }
        Ok(command)
    }

    /// As with Docker, arguments follow the image's entry point, and the image's own arguments are
    /// used if there are none. A program that comes with the job replaces both.
    pub(super) fn in_image(planner: &Planner<'_>, image: &Image) -> Result<Self, PlanError> {
        let mut command = Self::of_job(planner)?;
        let arguments = &mut command.arguments;
        if command.program.is_empty() {
            let own = if arguments.is_empty() {
                &image.command[..]
            } else {
                &[]
            };
            let words = image.entrypoint.iter().chain(own).map(|it| c_string(&**it));
            arguments.splice(..0, words.collect::<Result<Vec<_>, _>>()?);
        } else {
            arguments.splice(..arguments.len().min(1), [command.program]);
        }

        let program = arguments.first().ok_or(PlanError::ImageWithoutCommand)?;
        command.program = program.clone();
        Ok(command)
    }

    /// The command of a session (`zg job shell`) beside a run without an image.
    pub(super) fn of_session(
        planner: &Planner<'_>,
        words: Vec<CString>,
    ) -> Result<Self, PlanError> {
        let program = match words.first().ok_or(PlanError::EmptyCommand)? {
            name if name.as_bytes() == WORKER_NAME.as_bytes() => c_string(WORKER_EXECUTABLE)?,
            name => name.clone(),
        };
        Ok(Self {
            program,
            arguments: words,
            directory: planner.directory.clone(),
            umask: None,
            stack_limit: None,
        })
    }

    /// The command as the job gives it. The program is empty if the first argument or the image
    /// names it.
    fn of_job(planner: &Planner<'_>) -> Result<Self, NulByte> {
        let Planner { chunk, spec, .. } = planner;

        // A cell may be a path that becomes a part of a longer argument, such as a script.
        let mut row = chunk.row.clone();
        for (_, cell) in &mut row.0 {
            *cell = planner.adjust_word(cell);
        }
        let values = ChunkValues {
            row: &row,
            ..chunk.values()
        };
        let arguments = values.arguments(&spec.command);
        let arguments = arguments.iter().map(|it| c_string(planner.adjust_word(it)));

        Ok(Self {
            program: c_string(program_path(planner))?,
            arguments: arguments.collect::<Result<_, _>>()?,
            directory: planner.directory.clone(),
            umask: spec.host.umask.or(spec.command.inherited.umask),
            stack_limit: spec.host.stack_limit.or(spec.command.inherited.stack_limit),
        })
    }

    /// Makes this worker's executable the program of a transfer.
    fn make_transfer(&mut self, spec: &JobSpec) -> Result<(), NulByte> {
        let mut words = vec![c_string(WORKER_NAME)?, c"transfer".into()];
        match WriteOrder::of(spec) {
            // The transfer's remaining parameters are in its list of objects.
            Some(order) => {
                words.push(c_string(&*spec.command.arguments[1])?);
                words.push(c_string(order.prefix)?);
            }
            None => words.extend(self.arguments.drain(1..)),
        }

        self.program = c_string(WORKER_EXECUTABLE)?;
        self.arguments = words;
        Ok(())
    }

    /// Makes a helper of the worker's executable start this command. The helper gets these words,
    /// the program, and its complete `argv`.
    pub(super) fn wrap(&mut self, helper: &[&CStr]) -> Result<(), NulByte> {
        let mut words = vec![c_string(WORKER_NAME)?];
        words.extend(helper.iter().copied().map(CString::from));
        words.push(std::mem::replace(
            &mut self.program,
            c_string(WORKER_EXECUTABLE)?,
        ));
        self.arguments.splice(..0, words);
        Ok(())
    }
}

fn program_path(planner: &Planner<'_>) -> Vec<u8> {
    if let Some(directory) = planner.program_directory() {
        let bin = planner.seen_as("bin", Some(directory));
        return path_bytes(&bin.join(as_path(program_name(planner.spec))));
    }

    let project = &planner.spec.project;
    match &project.program {
        // An image may have a working directory of its own.
        Some(program) if planner.staged.image.is_some() => {
            let directory = Path::new(WORK_DIRECTORY).join(project.subdirectory());
            path_bytes(&directory.join(as_path(program)))
        }
        Some(program) => planner.adjust_path(program),
        None => Vec::new(),
    }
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
