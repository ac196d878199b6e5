//! Finds the program of a command, and the local paths that its arguments name.
//!
//! Any word of any argument may be a path, because an argument may be a shell script. A false match
//! only uploads some extra bytes, and a missed path only costs a file request.

use std::collections::BTreeSet;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use client::report::Failure;
use job::{is_of_system, replace};
use wire::path::as_path;

use super::ObservedJob;
use super::temporary::TemporaryPaths;
use crate::local::program::search;
use crate::mode::Delivery;
use crate::surroundings::Here;

/// Maximum number of chunks whose arguments are examined.
const CHUNKS_EXAMINED_MAX: u64 = 200_000;
/// Every machine has programs in these directories, though not the same ones.
const SYSTEM_PROGRAMS: [&str; 6] = [
    "/bin",
    "/sbin",
    "/usr/bin",
    "/usr/sbin",
    "/usr/local/bin",
    "/usr/local/sbin",
];

/// The local paths that a command refers to. All paths are absolute, exist, and are outside the
/// system directories.
#[derive(Default)]
pub(super) struct CommandPaths {
    /// The program, its interpreter, and the programs in `PATH` that the arguments name.
    pub programs: BTreeSet<PathBuf>,
    /// The files and directories that the arguments name.
    pub named: BTreeSet<PathBuf>,
    pub words: NamedWords,
    pub temporary: TemporaryPaths,
    /// The program and its interpreter.
    pub started: BTreeSet<PathBuf>,
    /// The program, if it was typed as a relative path.
    pub local_program: Option<PathBuf>,
    /// See `Project::program`. A worker must not find another program of the same name.
    pub program_to_run: Option<Vec<u8>>,
    /// True if the program is not in `PATH`, so that only the workers may have it.
    pub is_program_unknown: bool,
}

/// The words of a command that are the paths of local files or directories, as `path_of_word`
/// returns them.
#[derive(Default)]
pub(crate) struct NamedWords {
    pub constant: BTreeSet<PathBuf>,
    /// The words with placeholders, with the values of each row.
    pub of_rows: BTreeSet<PathBuf>,
}

impl CommandPaths {
    /// Finds the paths of a command. For a job that sees no local files, only the program is looked
    /// up.
    pub(super) fn find(job: ObservedJob<'_>) -> Result<Self, Failure> {
        let ObservedJob { request, rows, .. } = job;
        let mut paths = Self::default();
        let names = rows.names();

        // A printed definition has its program among its files.
        let has_own_program =
            request.program.is_some() || request.program_file.is_some() || request.places.is_some();
        let program = request.command.first().filter(|word| !names.is_in(&word.0));
        if let Some(program) = program.filter(|_| !has_own_program && !request.noop) {
            paths.add_program(program.as_path(), job);
        }
        paths.started.clone_from(&paths.programs);
        paths.words.constant.extend(paths.local_program.clone());
        let has_workspace = job.mode.files.wants_workspace();
        if !has_workspace && (!job.mode.files.has_cwd() || request.slurm) {
            return Ok(paths);
        }

        let arguments = request.command.iter().skip(usize::from(program.is_some()));
        let arguments = arguments.chain(&request.shell);
        let words: BTreeSet<Vec<u8>> = arguments.flat_map(|argument| words(&argument.0)).collect();
        let has_temporary = has_workspace
            && job.mode.inherits
            && job.mode.delivery == Delivery::Mount
            && !request.host_tmp;
        let (varying, constant): (Vec<_>, Vec<_>) = words.iter().partition(|it| names.is_in(it));
        for word in constant {
            let named = paths.add_word(as_path(word), job);
            paths.words.constant.extend(named);
            if has_workspace {
                paths.add_searched(as_path(word), job);
            }
            if has_temporary {
                paths.temporary.add(as_path(word), job);
            }
        }

        let count = if varying.is_empty() {
            0
        } else {
            CHUNKS_EXAMINED_MAX
        };
        rows.for_each(count, |values| {
            for word in &varying {
                let value = values.argument(word);
                let named = paths.add_word(as_path(&value), job);
                paths.words.of_rows.extend(named);
                if has_temporary {
                    paths.temporary.add(as_path(&value), job);
                }
            }
            Ok(())
        })?;
        Ok(paths)
    }

    fn add_program(&mut self, word: &Path, job: ObservedJob<'_>) {
        let here = &job.surroundings.here;
        let path = if word.as_os_str().as_bytes().contains(&b'/') {
            let is_provided = job
                .inputs
                .stored_paths
                .iter()
                .any(|to| here.absolute(word).starts_with(here.path.join(to)));
            Some(here.absolute(word)).filter(|path| path.is_file() && !is_provided)
        } else if job.mode.inherits && job.inputs.built.is_empty() {
            let found = installed(word, job);
            let is_of_system = |path: &&PathBuf| {
                SYSTEM_PROGRAMS
                    .iter()
                    .any(|it| path.parent() == Some(it.as_ref()))
            };
            let pinned = found.as_ref().filter(|path| !is_of_system(path));
            self.program_to_run = pinned.map(|path| path.as_os_str().as_bytes().to_vec());
            self.is_program_unknown = found.is_none();
            found
        } else {
            None
        };
        let Some(path) = path else { return };

        if word.is_relative() && word.iter().count() > 1 && !job.mode.files.has_cwd() {
            self.local_program = Some(path.clone());
            if job.request.image.is_some() {
                self.program_to_run = Some(word.as_os_str().as_bytes().to_vec());
            }
        }

        for word in interpreter(&path).iter().flat_map(|line| words(line)) {
            let word = as_path(&word);
            self.add_searched(word, job);
            if word.is_absolute() && word.is_file() && !is_of_system(word) {
                self.programs.insert(word.to_owned());
            }
        }
        if !is_of_system(&path) || path.starts_with(&here.path) {
            self.programs.insert(path);
        }
    }

    fn add_searched(&mut self, word: &Path, job: ObservedJob<'_>) {
        let found = installed(word, job);
        self.programs
            .extend(found.filter(|path| !is_of_system(path)));
    }

    /// Returns the path of a word, if it names a local file or directory.
    fn add_word(&mut self, word: &Path, job: ObservedJob<'_>) -> Option<PathBuf> {
        let here = &job.surroundings.here;
        let typed = path_of_word(word, here);
        let path = here.absolute(&typed);
        if !path.exists() || is_of_system(&path) && word.is_absolute() {
            return None;
        }

        if job.mode.files.wants_workspace() {
            self.named.insert(path);
        }
        Some(typed)
    }
}

/// Returns a word with the home or the current directory in place of a shell's name for it.
pub(crate) fn path_of_word(word: &Path, here: &Here) -> PathBuf {
    let home = here.typed_home.as_deref().unwrap_or(Path::new(""));
    let beginnings = [
        ("~", home),
        ("$HOME", home),
        ("${HOME}", home),
        ("$PWD", &here.path),
        ("${PWD}", &here.path),
    ];
    let expanded = beginnings
        .iter()
        .find_map(|(short, long)| Some(long.join(word.strip_prefix(short).ok()?)));
    expanded.unwrap_or_else(|| word.to_owned())
}

/// Finds a program in the `PATH` of a job.
fn installed(name: &Path, job: ObservedJob<'_>) -> Option<PathBuf> {
    let path = search(name.as_os_str(), job.environment.value("PATH")?)?;
    Some(job.surroundings.here.absolute(&path))
}

/// The parts of an argument that may be paths: the whole argument, the text after `=` or after an
/// option such as `-I`, quoted strings, and shell words.
pub(crate) fn words(argument: &[u8]) -> BTreeSet<Vec<u8>> {
    const ESCAPED_SPACE: &[u8] = b"\0";
    let joined = replace(argument, br"\ ", ESCAPED_SPACE);
    let mut words = BTreeSet::from([argument]);
    words.extend(argument.splitn(2, |byte| *byte == b'=').skip(1));
    words.extend(argument.split(|byte| b"'\"".contains(byte)));
    for word in joined.split(|byte| byte.is_ascii_whitespace() || b"'\"`;|&<>()=,".contains(byte)) {
        words.insert(word);
        if let [b'-', b'I' | b'L' | b'f' | b'm', value @ ..] = word {
            words.insert(value);
        }
    }
    words
        .into_iter()
        .filter(|word| !word.is_empty())
        .map(|word| replace(word, ESCAPED_SPACE, b" ").into())
        .collect()
}

/// The rest of a script's first line, after `#!`.
fn interpreter(program: &Path) -> Option<Vec<u8>> {
    let mut head = Vec::new();
    std::fs::File::open(program)
        .ok()?
        .take(256)
        .read_to_end(&mut head)
        .ok()?;
    Some(
        head.strip_prefix(b"#!")?
            .split(|byte| *byte == b'\n')
            .next()?
            .to_vec(),
    )
}
