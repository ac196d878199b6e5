//! Finds the paths around the project that a job's scripts may pass to `find` and similar programs.
//!
//! These programs follow no links, so a worker that cannot mount does not notice if they miss
//! files. Such a worker does not get the job. This is a guess, and no parser of the shell: if the
//! scripts have such a program anywhere, each `~/NAME` and `../NAME` in them counts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use client::JobRequest;
use wire::job::without_dots;
use wire::workspace::matches_name;

use super::{CommandPaths, Here};

/// The beginnings of the commands whose operands are all paths to walk.
const WALKERS: [&str; 5] = ["find ", "du ", "ls -l", "ls -al", "grep -r"];
/// Those that may also name a directory to change to, or to write to.
const OTHER_WALKERS: [&str; 6] = ["tar ", "stat ", "rsync ", "cp -r", "cp -R", "cp -a"];
/// What `make` reads without an argument that names it.
const MAKEFILES: [&str; 3] = ["GNUmakefile", "makefile", "Makefile"];
/// The characters that end a command, and those that also end a word.
const COMMAND_ENDS: &str = "\n;|&()`'";
const WORD_ENDS: &str = " \t\"{}[]<>,=";
/// Number of files that are read, and the size of each in bytes.
const SCRIPTS_MAX: usize = 64;
const SCRIPT_SIZE_MAX: u64 = 256 << 10;

/// Returns absolute paths, which need not exist.
pub(crate) fn walked_paths(
    request: &JobRequest,
    command: &CommandPaths,
    here: &Here,
) -> BTreeSet<PathBuf> {
    let scripts = read_scripts(request, command, &here.path);
    let all: String = scripts.values().map(String::as_str).collect();
    let walkers = || WALKERS.iter().chain(&OTHER_WALKERS);
    if !commands(&all).any(|command| walkers().any(|it| command.starts_with(it))) {
        return BTreeSet::new();
    }

    let home = std::env::home_dir().unwrap_or_default();
    let values = used_values(request, &all);
    let mut walked = BTreeSet::new();
    for (directory, text) in scripts.iter().chain([(&here.path, &values)]) {
        let text = with_tildes(text, &home);

        // A script may change to its own directory.
        for path in spelled_paths(&text) {
            let mut found = expand(path, &home, directory);
            if found.is_empty() {
                found = expand(path, &home, &here.path);
            }
            walked.extend(found);
        }
        walked.extend(walked_from_above(&text, &home, &here.path));
    }

    // The way to anything deeper follows a link, which is noticed.
    let is_around = |path: &Path| home.starts_with(path) || here.path.starts_with(path);
    walked.retain(|path| path.parent().is_none_or(is_around));
    walked
}

/// The text of the command and of the scripts that it leads to, without comments, by directory.
fn read_scripts(
    request: &JobRequest,
    command: &CommandPaths,
    here: &Path,
) -> BTreeMap<PathBuf, String> {
    let arguments = request.command.iter().chain(&request.shell);
    let arguments: Vec<String> = arguments.map(ToString::to_string).collect();
    let line = arguments.join(" ").replace(" -c ", "\n") + "\n";

    let mut open: Vec<PathBuf> = command.programs.union(&command.common).cloned().collect();
    if words(&line).any(|word| word == "make") {
        let directories = command.common.iter().map(PathBuf::as_path).chain([here]);
        open.extend(directories.flat_map(|it| MAKEFILES.map(|name| it.join(name))));
    }

    let mut scripts = BTreeMap::from([(here.to_owned(), line)]);
    let mut read = BTreeSet::new();
    while let Some(path) = open.pop().filter(|_| read.len() < SCRIPTS_MAX) {
        let Some(text) = read_text(&path).filter(|_| read.insert(path.clone())) else {
            continue;
        };

        let named: BTreeSet<&str> = words(&text).filter(|it| it.contains(['.', '/'])).collect();
        let named = named.into_iter().map(|word| without_dots(&here.join(word)));
        open.extend(named.filter(|it| it.starts_with(here) && is_script(it)));

        let directory = path.parent().unwrap_or(here).to_owned();
        scripts.entry(directory).or_default().push_str(&text);
    }
    scripts
}

fn read_text(path: &Path) -> Option<String> {
    let found = path.metadata().ok()?;
    let is_small = found.is_file() && found.len() <= SCRIPT_SIZE_MAX;
    let bytes = is_small.then(|| fs::read(path).ok())??;

    let text = String::from_utf8_lossy(&bytes).replace("\\\n", " ");
    let lines = text.lines().filter(|it| !it.trim_start().starts_with('#'));
    Some(lines.flat_map(|line| [line, "\n"]).collect())
}

fn is_script(path: &Path) -> bool {
    let has_ending = path.extension().is_some_and(|it| it == "sh" || it == "mk");
    has_ending || crate::command::is_executable(path)
}

fn ends_word(character: char) -> bool {
    COMMAND_ENDS.contains(character) || WORD_ENDS.contains(character)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(ends_word).filter(|word| !word.is_empty())
}

/// Each begins with its program.
fn commands(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it| COMMAND_ENDS.contains(it)).map(|command| {
        let mut command = command.trim_start_matches([' ', '\t', '@', '"']);
        for keyword in ["if ", "then ", "else ", "do ", "shell ", "xargs "] {
            command = command.strip_prefix(keyword).unwrap_or(command);
        }
        command
    })
}

/// The values of the job's variables that a text has the names of.
fn used_values(request: &JobRequest, text: &str) -> String {
    let names = text.split(|it: char| !it.is_alphanumeric() && it != '_');

    let mut values = String::new();
    for name in names.filter(|it| !it.is_empty()).collect::<BTreeSet<_>>() {
        let own = request.env.iter().rfind(|it| it.name.0 == name.as_bytes());
        let own = own.and_then(|it| Some(it.value.as_ref()?.to_string()));
        if let Some(value) = own.or_else(|| std::env::var(name).ok()) {
            values += &format!("\"{value}\"\n");
        }
    }
    values
}

/// Writes the home as `~`.
fn with_tildes(text: &str, home: &Path) -> String {
    let mut text = text.to_owned();
    for name in ["${HOME}", "$(HOME)", "$HOME", &home.to_string_lossy()] {
        if name.len() > 1 {
            text = text.replace(name, "~");
        }
    }
    text.replace("~\"/", "~/")
}

/// The paths that begin with `~/` or `../`: each up to the end of its word, and up to a quote.
fn spelled_paths(text: &str) -> BTreeSet<&str> {
    let mut paths = BTreeSet::new();
    for (start, _) in text.match_indices("~/").chain(text.match_indices("../")) {
        if !text[..start].ends_with("../") {
            paths.extend(text[start..].split(ends_word).next());
            paths.extend(text[start..].split(['"', '\'', '\n']).next());
        }
    }
    paths
}

/// The entries that a path names, whose last name may begin or end with `*`.
fn expand(path: &str, home: &Path, directory: &Path) -> Vec<PathBuf> {
    let (parent, pattern) = path
        .trim_end_matches('/')
        .rsplit_once('/')
        .unwrap_or_default();
    let parent = match parent.strip_prefix('~') {
        Some(inner) => home.join(inner.trim_start_matches('/')),
        None => without_dots(&directory.join(parent)),
    };

    let mut paths = vec![parent.join(pattern)];
    if pattern.contains('*') {
        let entries = parent.read_dir().into_iter().flatten().flatten();
        let is_matched = |name: &str| matches_name(pattern, name) && !name.starts_with('.');
        let matched = entries.filter(|it| is_matched(&it.file_name().to_string_lossy()));
        paths.extend(matched.map(|entry| entry.path()));
    }
    paths.retain(|path| !matches!(pattern, "" | "." | "..") && path.exists());
    paths
}

/// The home, the current directory and its parent, where a walker begins there.
fn walked_from_above(text: &str, home: &Path, here: &Path) -> Vec<PathBuf> {
    let stays = !commands(text).any(|command| words(command).next() == Some("cd"));

    let mut walked = Vec::new();
    for command in commands(text).filter(|it| WALKERS.iter().any(|name| it.starts_with(name))) {
        let has_no_path = command.starts_with("find -");
        for word in words(command).chain(has_no_path.then_some(".")) {
            match word.trim_end_matches('/') {
                "~" => walked.push(home.to_owned()),
                "." | ".." if stays => walked.push(without_dots(&here.join(word))),
                _ => {}
            }
        }
    }
    walked
}
