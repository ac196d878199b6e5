//! Git support for workspaces: finds the tracked files, and removes credentials from git's
//! configuration.

use std::ffi::{CStr, OsStr};
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use content::Stamp;
use job::is_repository;
use wire::EntryTime;

use crate::tree::{CacheFile, FileStamp, is_settled};

/// Settings without which git would read every file, because inodes and owners differ on a worker.
pub(crate) const SETTINGS: [(&str, &str); 2] =
    [("core.checkStat", "minimal"), ("core.trustCtime", "false")];
/// Substrings that mark a setting as a credential if they occur in its name.
const SECRET_WORDS: [&str; 5] = ["pass", "token", "secret", "extraheader", "apikey"];
const CONFIGURATIONS: [&str; 3] = [".gitconfig", ".gitmodules", ".lfsconfig"];

/// Runs git in a repository, and returns its output. `None` if git fails.
fn run(top: &Path, arguments: &[&str]) -> Option<Vec<u8>> {
    if !top.join(".git").exists() {
        return None;
    }

    // A relative directory in `PATH` could lead to a program of the project.
    let search = std::env::var_os("PATH").unwrap_or_default();
    let search = std::env::split_paths(&search).filter(|it| it.is_absolute());
    let mut programs = search.map(|directory| directory.join("git"));
    let git = programs.find(|path| crate::local::program::is_executable(path))?;

    // The configuration of a repository could name a program to run as its monitor.
    let output = Command::new(git)
        .args(["-c", "core.fsmonitor=false"])
        .args(arguments)
        .current_dir(top)
        .env_remove("GIT_DIR")
        .env_remove("GIT_INDEX_FILE")
        .stdin(Stdio::null())
        .output()
        .ok()?;
    output.status.success().then_some(output.stdout)
}

/// The commit that a repository has checked out.
pub(crate) fn head(top: &Path) -> Option<String> {
    let line = run(top, &["rev-parse", "--verify", "HEAD"])?;
    Some(String::from_utf8(line).ok()?.trim_end().to_owned())
}

/// The stamp of the index of a repository or a worktree.
pub(crate) fn index_stamp(top: &Path) -> Option<Stamp> {
    let link = top.join(".git");
    let own = match std::fs::read_to_string(&link) {
        Ok(text) => top.join(text.strip_prefix("gitdir: ")?.trim_end()),
        Err(_) => link,
    };
    Some(Stamp::of(&own.join("index").metadata().ok()?))
}

/// True if git could miss a change of this file with `SETTINGS`, which make it compare only the size
/// and the second of the modification time.
pub(crate) fn hides_change(file: &Stamp, index_time: EntryTime) -> bool {
    file.modified.s <= index_time.s
        && (index_time.s, index_time.ns) < (file.changed.s, file.changed.ns)
}

/// The files that git tracks in a project. They are listed on first use.
pub(crate) struct TrackedFiles {
    pub top: Option<PathBuf>,
    list: OnceLock<TrackedList>,
}

#[derive(Default)]
struct TrackedList {
    /// The relative paths, sorted by their bytes. Each ends with a zero byte.
    text: Vec<u8>,
    paths: Vec<Range<usize>>,
}

impl TrackedFiles {
    pub(crate) fn of(top: Option<PathBuf>) -> Self {
        let list = OnceLock::new();
        Self { top, list }
    }

    /// The paths relative to the project, sorted by their bytes.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &[u8]> {
        let list = self.list();
        list.paths.iter().map(|range| &list.text[range.clone()])
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.relative(path)
            .is_some_and(|inner| self.first_from(inner) == Some(inner))
    }

    pub(crate) fn has_any_below(&self, directory: &Path) -> bool {
        let prefix = match self.relative(directory) {
            None => return false,
            Some([]) => Vec::new(),
            Some(inner) => [inner, b"/"].concat(),
        };
        self.first_from(&prefix)
            .is_some_and(|path| path.starts_with(&prefix))
    }

    fn relative<'a>(&self, path: &'a Path) -> Option<&'a [u8]> {
        Some(
            path.strip_prefix(self.top.as_ref()?)
                .ok()?
                .as_os_str()
                .as_bytes(),
        )
    }

    /// The first path that does not sort before `start`.
    fn first_from(&self, start: &[u8]) -> Option<&[u8]> {
        let TrackedList { text, paths } = self.list();
        let first = paths.partition_point(|range| &text[range.clone()] < start);
        Some(&text[paths.get(first)?.clone()])
    }

    fn list(&self) -> &TrackedList {
        self.list.get_or_init(|| {
            let text = self.top.as_deref().and_then(list_files).unwrap_or_default();

            let mut paths = Vec::new();
            let mut start = 0;
            while let Ok(path) = CStr::from_bytes_until_nul(&text[start..]) {
                paths.push(start..start + path.count_bytes());
                start += path.count_bytes() + 1;
            }
            TrackedList { text, paths }
        })
    }
}

impl Hash for TrackedFiles {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.top, &self.list().text).hash(state);
    }
}

/// Returns `TrackedList::text`. git is asked only if its index has changed since the last time.
fn list_files(top: &Path) -> Option<Vec<u8>> {
    let now = node::Clock::new().wall();
    let stamp = index_stamp(top)?;
    let key = FileStamp::of(&stamp).0;

    let file = CacheFile::new("tracked", top.as_os_str().as_bytes());
    if let Some(mut text) = file.read().filter(|saved| saved.ends_with(&key)) {
        text.truncate(text.len() - key.len());
        return Some(text);
    }

    let printed = run(top, &["ls-files", "-z"])?;
    let mut paths = Vec::from_iter(printed.split_inclusive(|byte| *byte == 0));
    paths.sort();
    paths.dedup();

    let text = paths.concat();
    if is_settled(&stamp, now) {
        file.write([&text[..], &key].concat());
    }
    Some(text)
}

/// The real path of the repository, if `top` is one of its linked worktrees. The repository must
/// name the worktree too, because a file in a project must not widen the upload policy.
pub(crate) fn repository_of_worktree(top: &Path) -> Option<PathBuf> {
    let link = top.join(".git");
    let text = std::fs::read_to_string(&link).ok()?;
    let own = top.join(text.strip_prefix("gitdir: ")?.trim_end());
    let own = own.canonicalize().ok()?;

    let back = std::fs::read_to_string(own.join("gitdir")).ok()?;
    let is_named = own.join(back.trim_end()).canonicalize().ok()? == link;
    let worktrees = own.parent().filter(|it| it.ends_with("worktrees"))?;
    let repository = worktrees
        .parent()
        .filter(|it| it.join("objects").is_dir())?;
    is_named.then(|| repository.to_owned())
}

pub(crate) fn is_in_objects(path: &Path) -> bool {
    job::git_objects_of(path).is_some()
}

pub(crate) fn is_configuration(path: &Path) -> bool {
    // This runs for each stored file, and `Path::file_name` is slower.
    let mut names = path.as_os_str().as_bytes().rsplit(|byte| *byte == b'/');
    let name = OsStr::from_bytes(names.next().unwrap_or_default());

    let is_of_repository = (name == "config" || name == "config.worktree")
        && path.iter().any(|name| is_repository(name) || name == "git");
    is_of_repository || CONFIGURATIONS.iter().any(|known| name == *known)
}

/// Returns a configuration of the same length without passwords and tokens.
pub(crate) fn without_credentials(text: &[u8]) -> Vec<u8> {
    let mut clean = Vec::with_capacity(text.len());
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let content = line.strip_suffix(b"\n").unwrap_or(line);
        let mut kept = if is_secret_setting(content) {
            Vec::new()
        } else {
            without_users(content)
        };

        kept.resize(content.len(), b' ');
        clean.extend(kept);
        clean.extend(&line[content.len()..]);
    }
    clean
}

fn is_secret_setting(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line).to_lowercase();
    let Some((name, value)) = line.split_once('=').filter(|_| !line.starts_with('[')) else {
        return false;
    };
    // A helper may be a script that prints the password.
    SECRET_WORDS.iter().any(|word| name.contains(word)) || value.contains("password=")
}

/// Removes `USER:PASSWORD@` from the URLs in a line. A token may appear in place of the user.
fn without_users(line: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    let mut rest = line;
    while let Some((byte, after)) = rest.split_first() {
        kept.push(*byte);
        rest = after;

        if kept.ends_with(b"http://") || kept.ends_with(b"https://") {
            let host = rest.split(|byte| b"/\" ".contains(byte)).next();
            let at = host.and_then(|host| host.iter().rposition(|byte| *byte == b'@'));
            rest = at.map_or(rest, |at| &rest[at + 1..]);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_loses_its_credentials_and_keeps_its_length() {
        let text = "[remote \"origin\"]\n\turl = https://ann:SECRET@host/a.git\n\
            \tpushurl = git@host:a.git\n[url \"https://SECRET@host/\"]\n\
            [http]\n\textraHeader = Authorization: SECRET\n[user]\n\temail = ann@host";
        let clean = String::from_utf8(without_credentials(text.as_bytes())).unwrap();

        assert_eq!(clean.len(), text.len());
        assert!(!clean.contains("SECRET"), "{clean}");
        for kept in ["https://host/a.git", "git@host:a.git", "email = ann@host"] {
            assert!(clean.contains(kept), "{clean}");
        }
    }
}
