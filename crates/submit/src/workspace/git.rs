//! Git support for workspaces: finds the tracked files, and removes credentials from git's
//! configuration.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use content::Stamp;
use job::is_repository;
use wire::EntryTime;
use wire::path::as_path;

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

/// The time at which the index of a repository or a worktree was written.
pub(crate) fn index_time(top: &Path) -> Option<EntryTime> {
    let link = top.join(".git");
    let own = match std::fs::read_to_string(&link) {
        Ok(text) => top.join(text.strip_prefix("gitdir: ")?.trim_end()),
        Err(_) => link,
    };
    Some(Stamp::of(&own.join("index").metadata().ok()?).modified)
}

/// True if git could miss a change of this file with `SETTINGS`, which make it compare only the size
/// and the second of the modification time.
pub(crate) fn hides_change(file: &Stamp, index_time: EntryTime) -> bool {
    file.modified.s <= index_time.s
        && (index_time.s, index_time.ns) < (file.changed.s, file.changed.ns)
}

/// The absolute paths of a repository's tracked files, sorted by their bytes.
#[derive(Default)]
pub(crate) struct TrackedFiles(Vec<Vec<u8>>);

impl TrackedFiles {
    /// Asks git for the files. There are none if git fails.
    pub(crate) fn of(top: &Path) -> Self {
        let names = run(top, &["ls-files", "-z"]).unwrap_or_default();
        let top = top.as_os_str().as_bytes();

        let names = names.split(|byte| *byte == 0).filter(|it| !it.is_empty());
        let mut paths = Vec::from_iter(names.map(|name| [top, b"/", name].concat()));
        paths.sort();
        paths.dedup();
        Self(paths)
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().map(|path| as_path(path))
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        let path = path.as_os_str().as_bytes();
        self.0.binary_search_by(|it| it[..].cmp(path)).is_ok()
    }

    pub(crate) fn has_any_below(&self, directory: &Path) -> bool {
        let prefix = [directory.as_os_str().as_bytes(), b"/"].concat();
        let first = self.0.partition_point(|path| *path < prefix);
        self.0.get(first).is_some_and(|it| it.starts_with(&prefix))
    }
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
    let name = path.file_name().unwrap_or_default();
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
