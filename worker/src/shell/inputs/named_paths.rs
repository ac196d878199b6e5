//! The programs and files of the worker's machine that a cached run names: in its command, or in a
//! text file such as its script.
//!
//! Any word may be a path or a program: one too many costs at most a run.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use content::workspace::Found;
use content::{SEARCHED_HEAD_SIZE, hash_bytes};
use node::Clock;
use sandbox::{AsUser, Credentials};
use wire::job::{ROOT_PATH, as_path, is_of_system, is_system_software, replace, without_dots};
use wire::reads::{Access, Read};
use wire::{Hash, WallTime};

use super::mentions::{files_in, open_unblocked, searched};
use super::stage::{InputFile, Stager};
use super::stamps::{SMALL_FILE_SIZE_MAX, Stamp, Stamps, VOLATILE, is_executable, listing_of};
use crate::lock;
use crate::shell::runs::chunk_run::ChunkRun;
use crate::shell::runs::environment::default_search_path;
use crate::shell::runs::isolation::Isolation;
use crate::shell::runs::places::in_place_directory_of;

/// A run is not reused if one of its files names more paths.
const PATHS_PER_FILE_MAX: usize = 1_000;

/// Each sandbox has these for itself.
const PRIVATE: [&str; 2] = ["/tmp", "/var/tmp"];

/// What separates the paths in an argument, such as a script or `--reference=/srv/a,/srv/b`.
const SEPARATORS: &[u8] = b" \t\n\"'`=:,;|&<>(){}@";

/// What the runs of a job have found out about the machine.
#[derive(Debug, Default)]
pub(super) struct MachineMemory {
    stamps: Stamps,
    /// The paths that each file names. `None` = unknown.
    named: Mutex<BTreeMap<Hash, Option<BTreeSet<PathBuf>>>>,
}

/// How a run sees the machine.
#[derive(Clone, Debug)]
pub(super) struct MachineAccess {
    isolation: Isolation,
    /// The outer `None` = this worker cannot take the job's user.
    user: Option<Option<Credentials>>,
    /// A time before the start of its program.
    prepared_at: WallTime,
}

/// Finds and stamps the paths that one run names.
pub(super) struct NamedPaths<'a> {
    pub(super) run: &'a ChunkRun,
    pub(super) access: &'a MachineAccess,
    pub(super) memory: &'a MachineMemory,
}

impl Stager {
    pub(super) fn machine_access(&self, run: &ChunkRun, isolation: Isolation) -> MachineAccess {
        let user = self.context.user_rules.user_of(&run.job).ok();
        MachineAccess {
            isolation,
            user: user.map(|user| user.map(|it| it.ids)),
            prepared_at: Clock::new().wall(),
        }
    }

    /// The paths that inputs outside the view name. The mount does not record which of their files
    /// a run reads, so of a directory only the programs and the small files at its top are
    /// searched, and of an environment nothing.
    pub(super) fn named_in_inputs(
        &self,
        machine: &NamedPaths<'_>,
        inputs: &[InputFile],
    ) -> Vec<Read> {
        let is_small_at_top = |file: &InputFile| {
            let is_small = |(_, length)| length <= SMALL_FILE_SIZE_MAX;
            !file.path.contains(&b'/') && file.address.piece.is_some_and(is_small)
        };

        let mut named = Vec::new();
        let mut files = Vec::new();
        for input in inputs {
            if !input.is_tree {
                files.push(input.clone());
            } else if !input.path.starts_with(ROOT_PATH) {
                let listed = self.for_each_page(input, |page| {
                    files.extend(files_in(page, |file| {
                        searched(file).is_program() || is_small_at_top(file)
                    }));
                    Ok(())
                });
                named.extend(
                    listed
                        .err()
                        .map(|_| machine_read(as_path(&input.path), None)),
                );
            }
        }

        for file in files {
            let id = hash_bytes(file.address.to_string().as_bytes());
            let shown = as_path(&file.path);
            match self.reader_of(&file) {
                Ok(content) => named.extend(machine.of_file(id, shown, content)),
                Err(_) => named.push(machine_read(shown, None)),
            }
        }
        named
    }
}

impl MachineAccess {
    /// Looks with the rights of the job's user, who must learn nothing else from it. `None` if this
    /// thread cannot take them.
    pub(super) fn as_user<T>(&self, look: impl FnOnce() -> T) -> Option<T> {
        let _acting = AsUser::of(self.user.as_ref()?.as_ref()).ok()?;
        Some(look())
    }
}

fn machine_read(path: &Path, found: Option<Hash>) -> Read {
    Read {
        access: Access::Machine,
        path: path.as_os_str().as_bytes().to_vec(),
        found,
    }
}

impl NamedPaths<'_> {
    /// The paths that the command names.
    pub(super) fn of_command(&self) -> Vec<Read> {
        if self.access.isolation.has_image {
            return Vec::new();
        }

        let paths = self.access.as_user(|| self.find_in_command());
        self.reads(paths, Path::new("/"))
    }

    /// The paths that a file names, if it is text. `id` stands for its content, and `shown` is its
    /// own path.
    pub(super) fn of_file(&self, id: Hash, shown: &Path, content: impl io::Read) -> Vec<Read> {
        if self.access.isolation.has_image {
            return Vec::new();
        }

        self.reads(self.named_in(id, || head_of(content).ok()), shown)
    }

    /// The hash of what a path has now. `None` if that is not known, or if the path has become part
    /// of the workspace.
    pub(super) fn found_at(&self, path: &Path) -> Option<Hash> {
        self.of_machine(path)?;
        Some(self.stamp(path)?.hash)
    }

    /// Stamps these paths, and those that the small files among them name. If `paths` are unknown,
    /// the run is not reused, and `zg job explain` names `source`.
    fn reads(&self, paths: Option<BTreeSet<PathBuf>>, source: &Path) -> Vec<Read> {
        let Some(mut open) = paths else {
            return vec![machine_read(source, None)];
        };

        let mut found = BTreeMap::new();
        while let Some(path) = open.pop_first() {
            // The program may have read what was there before a later change.
            let stamp = self.stamp(&path);
            let stamp = stamp.filter(|it| it.changed_at < self.access.prepared_at);
            let named = stamp.and_then(|stamp| self.named_on_machine(&path, stamp));

            found.insert(path, stamp.filter(|_| named.is_some()).map(|it| it.hash));
            open.extend(
                named
                    .into_iter()
                    .flatten()
                    .filter(|it| !found.contains_key(it)),
            );
        }
        found
            .iter()
            .map(|(path, hash)| machine_read(path, *hash))
            .collect()
    }

    fn named_on_machine(&self, path: &Path, stamp: Stamp) -> Option<BTreeSet<PathBuf>> {
        if !stamp.is_searched {
            return Some(BTreeSet::new());
        }

        let read = || match open_unblocked(path).and_then(head_of) {
            // A file that the user cannot read names nothing to her program either.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Some(Vec::new()),
            head => head.ok(),
        };
        self.named_in(stamp.hash, || self.access.as_user(read)?)
    }

    /// The paths in the text that `read` returns, which is called once for each `id`.
    fn named_in(
        &self,
        id: Hash,
        read: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<BTreeSet<PathBuf>> {
        if let Some(known) = lock(&self.memory.named).get(&id) {
            return known.clone();
        }

        let paths = read().and_then(|text| self.access.as_user(|| self.find_in_file(&text))?);
        lock(&self.memory.named).insert(id, paths.clone());
        paths
    }

    fn stamp(&self, path: &Path) -> Option<Stamp> {
        let stamps = &self.memory.stamps;
        let known = stamps.known(path);
        known.or_else(|| self.access.as_user(|| stamps.take(path))?)
    }

    /// The path if it exists, and its companions.
    fn with_companions(&self, path: &Path) -> BTreeSet<PathBuf> {
        let mut paths = self.memory.stamps.companions_of(path);
        paths.extend(path.exists().then(|| path.to_owned()));
        paths
    }

    /// The named paths that exist on the machine, and the listings of its directories on `PATH`.
    /// Any program may look there for another one, which may be installed later.
    fn find_in_command(&self) -> BTreeSet<PathBuf> {
        let spec = &self.run.job.spec;
        let mut texts = spec.command.arguments_with(&self.run.values());
        texts.extend(spec.project.program.clone());
        texts.extend(self.run.row.0.iter().map(|(_, cell)| cell.clone()));

        texts.extend(self.paths_in_variables(&texts));

        let mut paths = BTreeSet::from_iter(self.program_directories().map(|it| listing_of(&it)));
        for word in &BTreeSet::from_iter(texts.iter().flat_map(|text| words_of(text))) {
            let path = self.of_machine(as_path(before_wildcard(word)));
            paths.extend(path.iter().flat_map(|path| self.with_companions(path)));
            if !word.contains(&b'/') {
                paths.extend(self.programs_named(word));
            }
        }
        paths
    }

    /// `None` if the file names too many paths.
    fn find_in_file(&self, text: &[u8]) -> Option<BTreeSet<PathBuf>> {
        if text.contains(&0) {
            return Some(BTreeSet::new());
        }

        let variables = &self.run.job.spec.command.environment;
        let words = text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
        let values = BTreeSet::from_iter(words.filter_map(|word| variables.get(word)));

        let mut named = self.paths_in_text(text);
        named.extend(values.iter().flat_map(|value| self.paths_in_text(value)));
        if named.len() > PATHS_PER_FILE_MAX {
            return None;
        }

        let mut paths = self.programs_in_text(text);
        paths.extend(named.iter().flat_map(|path| self.with_companions(path)));
        paths.extend(named);
        paths.retain(|path| !is_of_system(path));
        Some(paths)
    }

    fn paths_in_text(&self, text: &[u8]) -> BTreeSet<PathBuf> {
        // Most slashes are in URLs, dates and formulas. Only few lines are split into words.
        let tops = self.memory.stamps.names_in(Path::new("/"));
        let may_have_path = |line: &&[u8]| {
            let is_top = |part: &[u8]| tops.iter().any(|top| part.starts_with(top));
            let is_absolute = line.split(|byte| *byte == b'/').skip(1).any(is_top);
            is_absolute || line.windows(3).any(|it| it == b"../")
        };
        let lines = text.split(|byte| b"\r\n".contains(byte));

        let mut paths = BTreeSet::new();
        for line in lines.filter(may_have_path) {
            let words = words_of(line);
            paths.extend(
                words
                    .iter()
                    .filter_map(|word| self.path_in_line(word, line)),
            );
        }
        paths
    }

    /// A missing path is cut after its first missing name, which counts because it may appear
    /// later.
    fn path_in_line(&self, word: &[u8], line: &[u8]) -> Option<PathBuf> {
        let word = before_wildcard(word);
        let is_path = word.starts_with(b"/") || word.starts_with(b"../");
        let path = self
            .of_machine(as_path(word))
            .filter(|it| is_path && !is_of_system(it))?;

        let missing = path.ancestors().take_while(|it| !it.exists()).last();
        let path = missing.unwrap_or(&path);

        // `base + "/data"` does not mean all of the machine's /data.
        let is_top = path.parent() == Some(Path::new("/"));
        let is_meant = !is_top || missing.is_none() && !is_only_appended(word, line);
        is_meant.then(|| path.to_owned())
    }

    /// The words of a text that `PATH` finds on the machine, outside its operating system.
    fn programs_in_text(&self, text: &[u8]) -> BTreeSet<PathBuf> {
        let directories = self.program_directories();
        let listings = Vec::from_iter(directories.map(|it| self.memory.stamps.names_in(&it)));

        let words = text.split(|byte| SEPARATORS.contains(byte));
        let is_program = |word: &&[u8]| listings.iter().any(|names| names.contains(*word));
        BTreeSet::from_iter(words.filter(is_program))
            .iter()
            .flat_map(|name| self.programs_named(name))
            .collect()
    }

    /// The directories of the machine on `PATH`, outside its operating system.
    fn program_directories(&self) -> impl Iterator<Item = PathBuf> {
        self.search_path()
            .into_iter()
            .filter_map(|it| self.of_machine(&it))
            .filter(|it| !is_of_system(it))
    }

    fn search_path(&self) -> Vec<PathBuf> {
        let of_job = self.run.job.spec.command.environment.get(&b"PATH"[..]);
        let search = of_job.cloned().unwrap_or_else(default_search_path);

        let directories = search.split(|byte| *byte == b':');
        directories.map(|it| as_path(it).to_owned()).collect()
    }

    /// The values of variables that are files, or paths that the command or a chunk gets by their
    /// names.
    fn paths_in_variables(&self, texts: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let command = &self.run.job.spec.command;
        let values = self.run.values();
        let own = command.chunk_environment.iter();
        let own = own.filter_map(|(name, it)| Some((name, values.with_placeholders(it).ok()?)));
        let shared = command
            .environment
            .iter()
            .map(|(name, it)| (name, it.clone()));

        let is_named = |name: &[u8]| {
            let mut words = texts
                .iter()
                .flat_map(|it| it.split(|byte| *byte == b'$').skip(1));
            words.any(|it| it.strip_prefix(b"{").unwrap_or(it).starts_with(name))
                || command.chunk_environment.contains_key(name)
        };
        let counts = |(name, value): &(&Vec<u8>, Vec<u8>)| {
            let path = as_path(value);
            path.is_absolute() && !is_system_software(path) && (path.is_file() || is_named(name))
        };
        own.chain(shared)
            .filter(counts)
            .map(|(_, value)| value)
            .collect()
    }

    /// The files with this name in `PATH`, up to the first that is executable or belongs to the
    /// view.
    fn programs_named(&self, name: &[u8]) -> Vec<PathBuf> {
        let mut files: Vec<PathBuf> = Vec::new();
        for directory in self.search_path() {
            let path = directory.join(as_path(name));
            files.extend(self.of_machine(&path).filter(|it| it.is_file()));

            let last = files.last().and_then(|it| it.metadata().ok());
            if last.as_ref().is_some_and(is_executable) {
                break;
            }

            let workspace = self.run.staged.workspace.as_ref();
            let found = workspace.map(|it| it.workspace.find(&it.resolve(&path)));
            if matches!(found, Some(Found::Node(_))) {
                break;
            }
        }
        files
    }

    /// `None` if the path leads to the job's own files.
    fn of_machine(&self, path: &Path) -> Option<PathBuf> {
        let spec = &self.run.job.spec;
        let workspace = self.run.staged.workspace.as_ref();

        let directory = workspace.and_then(|it| it.spec.directory());
        let directory =
            directory.or_else(|| Some(as_path(spec.project.project_dir.as_ref()?).into()));
        let path = match directory {
            Some(directory) => directory.join(path),
            None => Some(path).filter(|it| it.is_absolute())?.to_owned(),
        };
        let path = workspace.map_or_else(|| without_dots(&path), |it| it.resolve(&path));

        let is_in = |directories: &[&str]| directories.iter().any(|it| path.starts_with(it));
        let is_covered = workspace.is_some_and(|it| it.spec.root_of(&path).is_some())
            || spec
                .project
                .mounts
                .iter()
                .any(|it| path.starts_with(it.path()))
            || is_in(&PRIVATE) && !spec.host.host_tmp;
        let is_own = spec.project.in_project_dir(&path).is_some()
            || workspace
                .and_then(|it| it.spec.project_dir())
                .is_some_and(|it| path.starts_with(it))
            || is_covered && self.access.isolation.is_confined() && !spec.project.is_copy;
        let is_in_place =
            workspace.is_some_and(|it| in_place_directory_of(&it.spec, &path).is_some());

        // A single slash is a separator or an operator.
        let is_named = (is_in_place || !is_own) && !is_in(&VOLATILE) && path != Path::new("/");
        is_named.then_some(path)
    }
}

/// True if the word is joined to something before it, wherever it stands in the line.
fn is_only_appended(word: &[u8], line: &[u8]) -> bool {
    let mut starts = (0..line.len()).filter(|at| line[*at..].starts_with(word));
    starts.all(|at| match &line[..at] {
        [before @ .., quote @ (b'"' | b'\'')] => {
            let is_closing = before.iter().filter(|byte| *byte == quote).count() % 2 == 1;
            is_closing || before.trim_ascii_end().ends_with(b"+")
        }
        [.., last] => b"})".contains(last),
        [] => false,
    })
}

fn head_of(content: impl io::Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    content.take(SEARCHED_HEAD_SIZE).read_to_end(&mut head)?;
    Ok(head)
}

/// The parts of an argument or a line that may be paths.
fn words_of(text: &[u8]) -> Vec<Vec<u8>> {
    let unescaped = replace(text, b"\\ ", b"\0");
    let quoted = text.split(|byte| b"\"'".contains(byte));
    let plain = unescaped.split(|byte| SEPARATORS.contains(byte));
    let with_braces = unescaped.split(|byte| SEPARATORS.contains(byte) && *byte != b'{');

    let mut words = Vec::new();
    for part in [text]
        .into_iter()
        .chain(quoted)
        .chain(plain)
        .chain(with_braces)
    {
        let after_option = part.strip_prefix(b"-").and_then(|it| it.get(1..));
        let after_name = part.splitn(2, |byte| *byte == b'=').nth(1);
        // As in `${REF:-/srv/ref}`.
        let default = part.strip_prefix(b"-").or(part.strip_prefix(b"+"));
        let found = [Some(part), after_option, after_name, default]
            .into_iter()
            .flatten();
        words.extend(found.map(|word| replace(word, b"\0", b" ").into_owned()));
    }

    words.retain(|word| !word.is_empty());
    words
}

/// For a pattern, the directory that the shell would list.
fn before_wildcard(word: &[u8]) -> &[u8] {
    let Some(wildcard) = word.iter().position(|byte| b"*?[{$".contains(byte)) else {
        return word;
    };
    let slash = word[..wildcard].iter().rposition(|byte| *byte == b'/');
    let slash = slash.unwrap_or(0);

    // In `D=/srv/a; cat $D`, the wildcard belongs to another command.
    let is_one_name = !word[slash..wildcard]
        .iter()
        .any(|byte| b";&|".contains(byte));
    if is_one_name { &word[..slash] } else { b"" }
}
