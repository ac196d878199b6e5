//! The program of a run, its arguments and its working directory.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use image::Image;
use job::{ChunkValues, WriteOrder};
use sandbox::{StartProgram, WORKER_EXECUTABLE, WORKER_NAME};
use wire::job::{JobSpec, WORK_DIRECTORY};
use wire::limit::NAME_SIZE_MAX;
use wire::path::as_path;

use super::error::PlanError;
use super::planner::Planner;

/// `argv[0]` of a program without a name.
const NAMELESS: &str = "program";

/// See the same fields of `StartProgram`.
pub(super) struct Command {
    program: PathBuf,
    arguments: Vec<OsString>,
    pub(super) directory: PathBuf,
}

impl Command {
    /// The command of a run without an image.
    pub(super) fn new(planner: &Planner<'_>) -> Self {
        let mut arguments = arguments(planner);
        if arguments.is_empty() {
            arguments.push(NAMELESS.into());
        }
        let mut command = Self {
            program: program_path(planner).unwrap_or_else(|| arguments[0].clone().into()),
            arguments,
            directory: planner.directory.clone(),
        };

        if planner.spec.is_transfer() {
            command.make_transfer(planner.spec);
        }
        if planner.chunk.roster.is_some() {
            command.wrap("member", None);
        }
        command
    }

    /// As with Docker, arguments follow the image's entry point, and the image's own arguments are
    /// used if there are none. A program that comes with the job replaces both.
    pub(super) fn in_image(planner: &Planner<'_>, image: &Image) -> Result<Self, PlanError> {
        let mut arguments = arguments(planner);
        if let Some(program) = program_path(planner) {
            arguments.splice(..arguments.len().min(1), [program.into()]);
        } else {
            let own = image.command.iter().filter(|_| arguments.is_empty());
            let words: Vec<_> = image
                .entrypoint
                .iter()
                .chain(own)
                .map(OsString::from)
                .collect();
            arguments.splice(..0, words);
        }

        Ok(Self {
            program: arguments
                .first()
                .ok_or(PlanError::ImageWithoutCommand)?
                .into(),
            arguments,
            directory: planner.directory.clone(),
        })
    }

    /// The command of a session (`zg job shell`) beside a run without an image.
    pub(super) fn of_session(
        planner: &Planner<'_>,
        words: Vec<OsString>,
    ) -> Result<Self, PlanError> {
        let program = match words.first().ok_or(PlanError::EmptyCommand)? {
            name if name == WORKER_NAME => WORKER_EXECUTABLE.into(),
            name => name.into(),
        };
        Ok(Self {
            program,
            arguments: words,
            directory: planner.directory.clone(),
        })
    }

    pub(super) fn set_in(self, start: &mut StartProgram) {
        start.program = self.program;
        start.arguments = self.arguments;
        start.directory = self.directory;
    }

    /// Makes this worker's executable the program of a transfer.
    fn make_transfer(&mut self, spec: &JobSpec) {
        let mut words = vec![WORKER_NAME.into(), "transfer".into()];
        match WriteOrder::of(spec) {
            // The transfer's remaining parameters are in its list of objects.
            Some(order) => {
                words.push(OsString::from_vec(spec.command.arguments[1].clone()));
                words.push(OsString::from_vec(order.prefix.into()));
            }
            None => words.extend(self.arguments.drain(1..)),
        }

        self.program = WORKER_EXECUTABLE.into();
        self.arguments = words;
    }

    /// Makes a subcommand of the worker's executable start this command. It gets `directory`, the
    /// program, and its complete `argv`.
    pub(super) fn wrap(&mut self, subcommand: &str, directory: Option<&Path>) {
        let program = std::mem::replace(&mut self.program, WORKER_EXECUTABLE.into());
        let mut words = vec![OsStr::new(WORKER_NAME), OsStr::new(subcommand)];
        words.extend(directory.map(Path::as_os_str));
        words.push(program.as_os_str());
        self.arguments
            .splice(..0, words.into_iter().map(OsString::from));
    }
}

/// The arguments as the job gives them.
fn arguments(planner: &Planner<'_>) -> Vec<OsString> {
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

    let words = values.arguments(&spec.command).into_iter();
    words
        .map(|word| OsString::from_vec(planner.adjust_word(&word)))
        .collect()
}

/// Returns `None` if the first argument or the image names the program.
fn program_path(planner: &Planner<'_>) -> Option<PathBuf> {
    if let Some(directory) = planner.program_directory() {
        let bin = planner.seen_as("bin", Some(directory));
        return Some(bin.join(as_path(program_name(planner.spec))));
    }

    let project = &planner.spec.project;
    let program = as_path(project.program.as_ref()?);
    if planner.staged.image.is_some() {
        // An image may have a working directory of its own.
        return Some(
            Path::new(WORK_DIRECTORY)
                .join(project.subdirectory())
                .join(program),
        );
    }
    Some(planner.adjust_path(program)).filter(|path| !path.is_empty())
}

/// The file name of a program that comes with its job.
pub(crate) fn program_name(spec: &JobSpec) -> &[u8] {
    let name = spec
        .command
        .arguments
        .first()
        .and_then(|word| word.rsplit(|byte| *byte == b'/').next());
    name.filter(|name| !matches!(*name, b"" | b"." | b"..") && name.len() <= NAME_SIZE_MAX)
        .unwrap_or(NAMELESS.as_bytes())
}
