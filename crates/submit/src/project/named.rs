//! Finds the local files that a command names, and its program.
//!
//! Any word of any argument may be a name, because an argument may be the script of a shell. A word
//! that merely happens to be one costs some bytes. A missed one makes the program fail, or run
//! without its data.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use client::JobRequest;
use client::escape::quoted;
use client::report::Failure;
use wire::job::{FilePlace, JobMount, Project, as_path, can_be_covered, is_of_system, replace};

use super::chunk_files::ChunkFiles;
use super::software::{SoftwareSet, is_environment};
use super::{Here, LocalOptions};
use crate::command::{prefix_of, search};
use crate::pattern;
use crate::table::LocalRows;

/// Number of chunks whose arguments are examined.
const CHUNKS_EXAMINED_MAX: u64 = 200_000;
/// Maximum number of `--input` options that a note suggests.
const SUGGESTED_MAX: usize = 3;
/// Every machine has its programs here, though not the same ones.
const SYSTEM_PROGRAMS: [&str; 6] = [
    "/bin",
    "/sbin",
    "/usr/bin",
    "/usr/sbin",
    "/usr/local/bin",
    "/usr/local/sbin",
];
/// An argument in one of these directories is expected to exist on the workers, as are those of the
/// system.
const COMMON_DIRECTORIES: [&str; 4] = ["/boot", "/opt", "/run", "/var"];

/// Words that stand for the whole folder. Test runners search it, and would pass if they found
/// nothing.
const LOOKING_WORDS: [&str; 4] = [".", "./", "unittest", "pytest"];
/// Number of the named scripts that are searched for an environment, and of the bytes of each.
const SCRIPTS_EXAMINED_MAX: usize = 16;
const SCRIPT_SIZE_MAX: u64 = 64 * 1024;

#[derive(Default)]
pub(super) struct NamedPaths {
    /// Existing paths in the folder that no input provides.
    pub(super) inside: BTreeSet<PathBuf>,
    /// Directories of the folder in which the command names something that does not exist, such as
    /// an output.
    pub(super) parents: BTreeSet<PathBuf>,
    /// Absolute paths outside the folder that may be in an environment, each with the word that
    /// names it.
    pub(super) outside: BTreeSet<(PathBuf, PathBuf)>,
    /// The absolute paths of the program and of its interpreter.
    pub(super) programs: BTreeSet<PathBuf>,
    /// The absolute paths of the environments that the named scripts mention.
    pub(super) used_environments: BTreeSet<PathBuf>,
    /// The words without a slash, which may be programs of an environment.
    pub(super) bare: BTreeSet<OsString>,
    /// True if the command looks at the folder without naming a file, as with `.` or `*.txt`.
    looks_around: bool,
    /// True if a word stands for the whole folder.
    pub(super) names_all: bool,
    /// The paths of the folder that its patterns match.
    matched: BTreeSet<PathBuf>,
    /// The program, if it is a file of the folder.
    pub(super) program_inside: Option<PathBuf>,
    /// The absolute path of the program, if it was typed as a relative one that leaves the folder.
    pub(super) program_outside: Option<PathBuf>,
    /// The name of the program and its absolute path, if it was found in `PATH`.
    pub(super) program_found: Option<(OsString, PathBuf)>,
    /// True if the program is not in `PATH`, so that only the workers may have it.
    pub(super) is_program_unknown: bool,
}

/// Looks up the words of a command.
struct WordSearch<'a> {
    named: NamedPaths,
    here: &'a Here,
    chunks: &'a ChunkFiles,
    options: &'a LocalOptions,
    /// The paths of all other inputs.
    provided: BTreeSet<PathBuf>,
    /// The names in the folder.
    names: BTreeSet<OsString>,
    /// False if an absolute path leads to the worker's own files even if it is in the folder.
    covers_folder: bool,
    has_inputs: bool,
}

impl NamedPaths {
    /// True if a pattern of the command matches this path of the folder, a directory above it, or
    /// something in it.
    pub(super) fn has_match(&self, inner: &Path) -> bool {
        let next = self.matched.range(inner.to_owned()..).next();
        next.is_some_and(|next| next.starts_with(inner))
            || inner.ancestors().any(|above| self.matched.contains(above))
    }

    pub(super) fn find(
        request: &JobRequest,
        rows: &LocalRows,
        options: &LocalOptions,
        chunks: &ChunkFiles,
        here: &Here,
    ) -> Result<Self, Failure> {
        let provided: BTreeSet<PathBuf> = options
            .inputs
            .iter()
            .map(|input| input.to.clone())
            .chain(options.stored.clone())
            .collect();
        let shows_machine = request.no_sandbox || request.host_tmp && here.path.starts_with("/tmp");
        let mut search = WordSearch {
            named: Self::default(),
            names: std::fs::read_dir(".")
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.file_name())
                .filter(|name| !options.is_own_result(&here.path.join(name)))
                .collect(),
            covers_folder: can_be_covered(&here.path) && request.image.is_none() && !shows_machine,
            has_inputs: !provided.is_empty()
                || !chunks.provided.is_empty()
                || !chunks.inputs.is_empty(),
            here,
            chunks,
            options,
            provided,
        };
        let names = rows.names();
        let has_own_program = request.program.is_some() || request.program_file.is_some();
        let program = request.command.first().filter(|word| !names.is_in(&word.0));
        if let Some(program) = program.filter(|_| !has_own_program && !request.noop) {
            search.program(
                program.as_path(),
                request,
                options.has_defaults && !options.has_built_software,
            );
        }
        if request.cwd.is_some() {
            return Ok(search.named);
        }
        let arguments = request
            .command
            .iter()
            .skip(usize::from(program.is_some()))
            .chain(&request.shell);
        let words: BTreeSet<Vec<u8>> = arguments.flat_map(|argument| words(&argument.0)).collect();
        let has_python = request
            .command
            .iter()
            .chain(&request.shell)
            .any(|word| client::request::Text::from("python").is_in(&word.0));
        let (varying, constant): (Vec<_>, Vec<_>) =
            words.into_iter().partition(|word| names.is_in(word));
        for word in &constant {
            search.constant(as_path(word), has_python);
        }
        rows.for_each(
            if varying.is_empty() {
                0
            } else {
                CHUNKS_EXAMINED_MAX
            },
            |values| {
                for word in &varying {
                    search.path(as_path(&values.argument(word)), true);
                }
                Ok(())
            },
        )?;
        search.find_environments_in_scripts();
        Ok(search.named)
    }

    /// True if the command needs the folder.
    pub(super) fn names_folder(&self) -> bool {
        self.looks_around || !self.inside.is_empty() || !self.parents.is_empty()
    }

    /// See `Project::program`. A worker must not find another program of the same name.
    pub(super) fn program_to_run(
        &self,
        software: &SoftwareSet<'_>,
        has_image: bool,
    ) -> Option<Vec<u8>> {
        let in_folder = self
            .program_inside
            .as_ref()
            .map(|inner| Path::new(".").join(inner));
        let path = match &self.program_found {
            None => in_folder.filter(|_| has_image)?,
            Some((name, _)) if let Some(path) = software.find_program(name) => path,
            Some((_, path)) if is_system_program(path) => return None,
            Some((_, path)) => in_folder.unwrap_or_else(|| path.clone()),
        };
        Some(path.into_os_string().into_encoded_bytes())
    }

    /// Returns a note if a later word of the command is a program here that is neither the system's
    /// nor sent.
    pub(super) fn note_of_programs(
        &self,
        request: &JobRequest,
        project: &Project,
    ) -> Option<String> {
        let is_there = |path: &Path| {
            let mounts = project
                .mounts
                .iter()
                .map(JobMount::path)
                .chain(project.folder_paths());
            is_system_program(path)
                || path.is_relative()
                || mounts.into_iter().any(|above| path.starts_with(above))
        };
        let mut found = self
            .bare
            .iter()
            .filter_map(|word| Some((word.display(), search(word, request)?)));
        let (name, path) = found.find(|(_, path)| !is_there(path))?;
        let option = prefix_of(&path)
            .map(|prefix| format!("; to send it, add --software {}", quoted(prefix)));
        let path = path.display();
        Some(format!(
            "{path} is not sent, so a worker may run another {name}{}",
            option.unwrap_or_default()
        ))
    }

    /// Returns a note if arguments name local files that are not sent, with the `--input` options
    /// to add.
    pub(super) fn note_of_unsent(&self, has_folder: bool, project: &Project) -> Option<String> {
        let is_mounted = |path: &Path| {
            project
                .mounts
                .iter()
                .any(|mount| path.starts_with(mount.path()))
        };
        let is_common = |path: &Path| {
            COMMON_DIRECTORIES
                .iter()
                .any(|directory| path.starts_with(directory))
        };
        let is_unsent = |path: &Path| path.is_file() && !is_mounted(path) && !is_common(path);
        let outside = self
            .outside
            .iter()
            .filter(|(path, _)| is_unsent(path))
            .map(|(_, word)| (word, true));
        // Common words such as `test` are also names of directories.
        let is_missing = |path: &&PathBuf| {
            !has_folder && Some(*path) != self.program_inside.as_ref() && path.is_file()
        };
        let mut unsent = self
            .inside
            .iter()
            .filter(is_missing)
            .map(|path| (path, false))
            .chain(outside);
        let (first, is_outside) = unsent.next()?;
        let others: Vec<&PathBuf> = unsent.map(|(path, _)| path).collect();
        let (subject, object) = match others.len() {
            0 => (format!("{} may", first.display()), "it"),
            1 => (format!("{} and another file may", first.display()), "them"),
            count => (
                format!("{} and {count} other files may", first.display()),
                "them",
            ),
        };
        let flag =
            |path: &PathBuf| match self.inside.contains(path) && path.components().count() > 1 {
                true => format!("--input {}", quoted(format!("{0}:{0}", path.display()))),
                false => format!("--input {}", quoted(path)),
            };
        let flags: Vec<String> = [first]
            .into_iter()
            .chain(others.iter().copied())
            .take(SUGGESTED_MAX)
            .map(flag)
            .collect();
        let more = if others.len() >= SUGGESTED_MAX {
            " .."
        } else {
            ""
        };
        let name = quoted(first.file_name().unwrap_or_default());
        let renamed = if is_outside {
            format!(", and write {name} instead of {}", quoted(first))
        } else {
            String::new()
        };
        Some(format!(
            "{subject} be missing on the workers; to send {object}, add {}{more}{renamed}",
            flags.join(" ")
        ))
    }
}

impl WordSearch<'_> {
    fn program(&mut self, word: &Path, request: &JobRequest, may_search: bool) {
        let is_looked_up = !word.as_os_str().as_bytes().contains(&b'/');
        let path = match is_looked_up {
            true if !may_search || request.image.is_some() => return,
            true => search(word.as_os_str(), request),
            false => Some(word.to_owned()).filter(|path| path.is_file() && request.cwd.is_none()),
        };
        self.named.is_program_unknown = is_looked_up && path.is_none();
        let Some(path) = path else { return };
        let absolute = self.here.absolute(&path);
        match self.here.locate(&path) {
            _ if request.cwd.is_some() => {}
            FilePlace::Inside(inner) => {
                self.path(&path, false);
                self.named.program_inside = self.named.inside.contains(&inner).then_some(inner);
            }
            FilePlace::Outside(_) if path.is_relative() => {
                self.named.program_outside = Some(absolute.clone())
            }
            FilePlace::Outside(_) => {}
        }
        if let Some(interpreter) = interpreter(&path).filter(|_| request.cwd.is_none()) {
            words(&interpreter)
                .iter()
                .for_each(|word| self.note_software(as_path(word)));
        }
        self.note_software(&absolute);
        self.named.program_found = is_looked_up.then(|| (word.into(), absolute));
    }

    /// Notes a program that may be in an environment, but that no note should suggest as an input.
    fn note_software(&mut self, path: &Path) {
        match path.is_absolute() {
            true => drop(self.named.programs.insert(path.to_owned())),
            false => drop(self.named.bare.insert(path.into())),
        }
    }

    /// Looks up a word that is the same for all chunks.
    fn constant(&mut self, word: &Path, has_python: bool) {
        let word = word
            .strip_prefix("$PWD")
            .or(word.strip_prefix("${PWD}"))
            .unwrap_or(word);
        self.path(word, false);
        let text = word.to_string_lossy();
        if !text.contains('/') {
            self.named.bare.insert(word.into());
        }
        // `import model` and `-m tools.train` name files too.
        if has_python && !text.contains('/') {
            let module = text.split('.').next().unwrap_or_default();
            self.path(Path::new(&format!("{module}.py")), false);
            self.named.looks_around |= text.contains('.')
                && self.names.contains(OsStr::new(module))
                && Path::new(module).is_dir();
        }
        // With inputs, these mean the inputs.
        let is_pattern = || {
            text.contains(['*', '?'])
                && word.is_relative()
                && !text.contains("**")
                && !text.contains("..")
        };
        let matched = is_pattern()
            .then(|| pattern::expand(word.as_os_str()).ok())
            .flatten();
        let names_all = LOOKING_WORDS.contains(&&*text);
        self.named.names_all |= names_all;
        self.named.looks_around |= !self.has_inputs && (names_all || matched.is_some());
        self.named
            .matched
            .extend(matched.iter().flatten().flatten().filter_map(|path| {
                match self.here.locate(path) {
                    FilePlace::Inside(inner) => Some(inner),
                    FilePlace::Outside(_) => None,
                }
            }));
    }

    /// Notes a word if it is a local path. `is_varying` means that it comes from a chunk's row.
    fn path(&mut self, word: &Path, is_varying: bool) {
        let place = self.here.locate(word);
        match &place {
            FilePlace::Outside(path) => {
                let is_provided = is_varying && self.chunks.sources.contains(&place);
                if !is_of_system(path)
                    && !is_provided
                    && self.named.outside.len() < 1_000
                    && self.covers_folder | word.is_relative()
                {
                    self.named.outside.insert((path.clone(), word.to_owned()));
                }
            }
            FilePlace::Inside(_) if word.is_absolute() && !self.covers_folder => {}
            FilePlace::Inside(inner) => match inner.iter().next() {
                None => self.named.looks_around |= word.is_absolute(),
                Some(first)
                    if !self.names.contains(first)
                        || self.here.path == Path::new("/")
                            && is_of_system(&self.here.absolute(word)) => {}
                Some(_) if word.is_relative() && self.is_provided(inner, is_varying) => {}
                Some(_) if is_varying && self.chunks.sources.contains(&place) => {}
                Some(_) if self.exists(inner) => drop(self.named.inside.insert(inner.clone())),
                Some(_) => {
                    let parent = inner
                        .ancestors()
                        .find(|above| above.is_dir() && self.exists(above));
                    let parent = parent.filter(|parent| !self.is_provided(parent, is_varying));
                    self.named.parents.extend(parent.map(Path::to_owned));
                }
            },
        }
    }

    /// True if the folder has this path. A cached job does not see what an earlier run of its
    /// command has added.
    fn exists(&self, inner: &Path) -> bool {
        inner.exists() && !self.options.is_own_result(&self.here.path.join(inner))
    }

    /// Notes the environments of the folder that a wrapper script or the Makefile uses, as in
    /// `. .venv/bin/activate`.
    fn find_environments_in_scripts(&mut self) {
        let environments: Vec<&OsString> = self
            .names
            .iter()
            .filter(|name| is_environment(name.as_ref()))
            .collect();
        if environments.is_empty() {
            return;
        }
        let is_script = |path: &&PathBuf| {
            path.extension().is_some_and(|end| end == "sh")
                || Some(*path) == self.named.program_inside.as_ref()
        };
        let mut scripts: Vec<PathBuf> = self
            .named
            .inside
            .iter()
            .filter(is_script)
            .cloned()
            .collect();
        scripts.truncate(SCRIPTS_EXAMINED_MAX);
        let program = self.named.program_found.as_ref().map(|(name, _)| name);
        if program
            .into_iter()
            .chain(&self.named.bare)
            .any(|word| word == "make")
        {
            scripts.push("Makefile".into());
        }
        for script in scripts {
            let mut text = Vec::new();
            let _ = std::fs::File::open(script)
                .and_then(|file| file.take(SCRIPT_SIZE_MAX).read_to_end(&mut text));
            let is_used = |name: &&&OsString| {
                let words = text
                    .split(|byte| byte.is_ascii_whitespace() || b"'\"`;|&<>()=:".contains(byte));
                words.map(as_path).any(|word| {
                    word.ancestors().any(|above| above.ends_with(name))
                        && (word.iter().count() > 1 || name.as_bytes().ends_with(b"venv"))
                })
            };
            self.named.used_environments.extend(
                environments
                    .iter()
                    .filter(is_used)
                    .map(|name| self.here.path.join(name)),
            );
        }
    }

    /// True if an input lies at, above or below this path. The file of one chunk provides nothing
    /// to the others.
    fn is_provided(&self, path: &Path, is_varying: bool) -> bool {
        let has_below = |paths: &BTreeSet<PathBuf>| {
            paths
                .range(path.to_owned()..)
                .find(|other| *other != path)
                .is_some_and(|other| other.starts_with(path))
        };
        let has_above =
            |paths: &BTreeSet<PathBuf>| path.ancestors().any(|above| paths.contains(above));
        let is_of_one = !is_varying
            && path.ancestors().any(|above| {
                self.chunks
                    .sources
                    .contains(&FilePlace::Inside(above.into()))
            });
        has_above(&self.provided)
            || has_below(&self.provided)
            || has_below(&self.chunks.provided)
            || has_above(&self.chunks.provided) && !is_of_one
    }
}

fn is_system_program(path: &Path) -> bool {
    SYSTEM_PROGRAMS
        .iter()
        .any(|system| path.parent() == Some(Path::new(system)))
}

/// The parts of an argument that may be paths: all of it, what follows `=` or an option such as
/// `-I`, quoted texts, and the words of a shell.
fn words(argument: &[u8]) -> BTreeSet<Vec<u8>> {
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
