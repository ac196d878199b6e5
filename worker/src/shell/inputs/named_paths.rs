//! The programs and files of the worker's machine that the command of a cached run names.
//!
//! They do not pass through the mount, so their sizes and times stand for their contents. Any word may
//! be a path or a program: one too many costs at most a run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use content::view::Found;
use sandbox::AsUser;
use wire::Hash;
use wire::job::{as_path, is_system_software, replace, without_dots};
use wire::reads::{Access, Read};

use super::keys::KeyHasher;
use super::stage::Stager;
use crate::lock;
use crate::shell::runs::chunk_run::ChunkRun;
use crate::shell::runs::environment::default_search_path;
use crate::shell::runs::isolation::Isolation;

/// A directory with more entries is not compared, so its runs are not reused.
const ENTRIES_MAX: usize = 100_000;
/// Number of the other entries of a path's directory that are looked at.
const SIBLINGS_MAX: usize = 2_000;

/// The files in these directories have no lasting content.
const VOLATILE: [&str; 5] = ["/proc", "/sys", "/dev", "/run", "/zg"];
/// Each sandbox has these for itself.
const PRIVATE: [&str; 2] = ["/tmp", "/var/tmp"];

/// What separates the paths in an argument, such as a script or `--reference=/srv/a,/srv/b`.
const SEPARATORS: &[u8] = b" \t\n\"'`=:,;|&<>(){}@";

/// The stamps of the paths that the runs of a job have named. `None` = too large to compare.
#[derive(Debug, Default)]
pub(super) struct MachineStamps(Mutex<BTreeMap<PathBuf, Option<Hash>>>);

/// Where a program finds the paths that it names.
struct PathFinder<'a> {
    run: &'a ChunkRun,
    isolation: Isolation,
}

impl Stager {
    /// Looks with the rights of the job's user, who must learn nothing else from it.
    pub(super) fn named_paths(
        &self,
        run: &ChunkRun,
        stamps: &MachineStamps,
        isolation: Isolation,
    ) -> Vec<Read> {
        if isolation.has_image {
            return Vec::new();
        }

        let user = self.context.user_rules.user_of(&run.job);
        let acting = user.map(|user| AsUser::of(user.as_ref().map(|user| &user.ids)));
        let Ok(Ok(_acting)) = acting else {
            return vec![machine_read(Path::new("/"), None)];
        };

        let mut reads = Vec::new();
        for path in (PathFinder { run, isolation }).find_all() {
            let known = lock(&stamps.0).get(&path).copied();
            let found = known.unwrap_or_else(|| stamp_of(&path));
            reads.push(machine_read(&path, found));
            lock(&stamps.0).insert(path, found);
        }
        reads
    }
}

fn machine_read(path: &Path, found: Option<Hash>) -> Read {
    Read {
        access: Access::Machine,
        path: path.as_os_str().as_bytes().to_vec(),
        found,
    }
}

impl PathFinder<'_> {
    /// The named paths that exist on the machine.
    fn find_all(&self) -> BTreeSet<PathBuf> {
        let spec = &self.run.job.spec;
        let mut texts = spec.command.arguments_with(&self.run.values());
        texts.extend(spec.project.program.clone());
        texts.extend(self.run.row.0.iter().map(|(_, cell)| cell.clone()));

        texts.extend(self.paths_in_variables(&texts));

        let mut paths = BTreeSet::new();
        for word in &BTreeSet::from_iter(texts.iter().flat_map(|text| words_of(text))) {
            let path = self.of_machine(as_path(before_wildcard(word)));
            paths.extend(path.iter().flat_map(|path| with_prefix(path)));
            if !word.contains(&b'/') {
                paths.extend(self.program_named(word));
            }
        }
        paths
    }

    /// The values of variables that are files, or paths that the command gets by their names.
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

    /// The first file with this name in `PATH`, unless that is one of the view.
    fn program_named(&self, name: &[u8]) -> Option<PathBuf> {
        let of_job = self.run.job.spec.command.environment.get(&b"PATH"[..]);
        let search = of_job.cloned().unwrap_or_else(default_search_path);

        for directory in search.split(|byte| *byte == b':') {
            let path = as_path(directory).join(as_path(name));
            if let Some(path) = self.of_machine(&path).filter(|it| it.is_file()) {
                return Some(path);
            }

            let view = self.run.staged.view.as_ref();
            let found = view.map(|it| it.view.find(&it.resolve(&path)));
            if matches!(found, Some(Found::Node(_))) && self.isolation.is_confined() {
                return None;
            }
        }
        None
    }

    /// `None` if the path leads to the job's own files.
    fn of_machine(&self, path: &Path) -> Option<PathBuf> {
        let spec = &self.run.job.spec;
        let view = self.run.staged.view.as_ref();

        let directory = view.and_then(|it| it.spec.directory());
        let directory = directory.or_else(|| Some(as_path(spec.project.folder.as_ref()?).into()));
        let path = match directory {
            Some(directory) => directory.join(path),
            None => Some(path).filter(|it| it.is_absolute())?.to_owned(),
        };
        let path = view.map_or_else(|| without_dots(&path), |it| it.resolve(&path));

        let is_in = |directories: &[&str]| directories.iter().any(|it| path.starts_with(it));
        let is_covered = view.is_some_and(|it| it.spec.root_of(&path).is_some())
            || spec
                .project
                .mounts
                .iter()
                .any(|it| path.starts_with(it.path()))
            || is_in(&PRIVATE) && !spec.host.host_tmp;
        let is_own = spec.project.in_folder(&path).is_some()
            || view
                .and_then(|it| it.spec.folder())
                .is_some_and(|it| path.starts_with(it))
            || is_covered && self.isolation.is_confined();

        // A single slash is a separator or an operator.
        let is_named = !is_own && !is_in(&VOLATILE) && path != Path::new("/");
        is_named.then_some(path)
    }
}

/// The parts of an argument that may be paths.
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
        let found = [Some(part), after_option, after_name].into_iter().flatten();
        words.extend(found.map(|word| replace(word, b"\0", b" ").into_owned()));
    }

    words.retain(|word| !word.is_empty());
    words
}

/// The path if it exists, and the files whose names add an extension to it. Programs find an index
/// such as `genome.fa.fai` or `genome.1.bt2` in that way.
fn with_prefix(path: &Path) -> Vec<PathBuf> {
    let prefix = [path.as_os_str().as_bytes(), b"."].concat();
    let siblings = path.parent().into_iter().flat_map(fs::read_dir).flatten();

    let siblings = siblings.flatten().take(SIBLINGS_MAX).map(|it| it.path());
    let mut paths = Vec::from_iter(siblings);
    paths.retain(|it| it.as_os_str().as_bytes().starts_with(&prefix));
    paths.extend(path.exists().then(|| path.to_owned()));
    paths
}

/// For a pattern, the directory that the shell would list.
fn before_wildcard(word: &[u8]) -> &[u8] {
    let Some(wildcard) = word.iter().position(|byte| b"*?[{$".contains(byte)) else {
        return word;
    };
    let slash = word[..wildcard].iter().rposition(|byte| *byte == b'/');
    &word[..slash.unwrap_or(0)]
}

/// Hashes the real path, size and time of a file, or of all files below a directory.
fn stamp_of(top: &Path) -> Option<Hash> {
    let mut key = KeyHasher::default();
    let mut visited = BTreeSet::new();
    let mut open = vec![top.to_owned()];

    for _ in 0..ENTRIES_MAX {
        let Some(path) = open.pop() else {
            return Some(key.finish());
        };
        key.add("path", &[path.as_os_str().as_bytes()]);

        let real = path.canonicalize().unwrap_or_default();
        let is_volatile = VOLATILE.iter().any(|it| real.starts_with(it));
        match Some(&real).filter(|_| !is_volatile).map(fs::metadata) {
            Some(Ok(found)) if found.is_file() => {
                let stamp = format!("{} {}.{}", found.len(), found.mtime(), found.mtime_nsec());
                key.add("file", &[real.as_os_str().as_bytes(), stamp.as_bytes()]);
            }
            Some(Ok(found)) if found.is_dir() && visited.insert((found.dev(), found.ino())) => {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                open.extend(entries.map(|it| it.path()).collect::<BTreeSet<_>>());
            }
            Some(_) | None => {}
        }
    }
    None
}
