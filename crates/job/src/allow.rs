//! Decides which path a user should allow so that a job can read a file, and which files look
//! private.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use wire::bytes_text;
use wire::workspace::JobWorkspace;

use crate::template::shell_word;

/// Names of files that usually hold secrets. `*` stands for any text, at one end.
#[rustfmt::skip]
const PRIVATE_NAMES: &[&str] = &[
    ".env", ".env.*", ".env~", "*.env", ".envrc", ".netrc", ".npmrc", ".pypirc", ".pgpass", ".Renviron",
    ".git-credentials", "id_rsa*", "id_dsa*", "id_ecdsa*", "id_ed25519*", "*.pem", "*.key", "*.p12",
    "*.pfx", "*.jks", "*.keystore", "*.keytab", "*.kdbx", "*.tfstate", "token", ".token", "*.token",
    "credentials", "credentials.json", "credentials.toml", "kaggle.json", "client_secret*",
    "secrets.json", "secrets.toml", "secrets.yaml", "secrets.yml", "service-account.json",
    "service_account.json", "credentials.yaml", "credentials.yml", "token.json", "*.tfvars",
    "config.local",
];
/// Suffixes that mark a file with such a name as not secret.
const PUBLIC_ENDINGS: [&str; 4] = [".pub", ".example", ".sample", ".template"];
/// Directories in the home directory that contain the directories of many programs.
const COLLECTIONS: [&str; 5] = [
    ".cache",
    ".config",
    ".local",
    ".local/share",
    ".local/state",
];

/// Like `subject_of`, for a file whose directories have unknown owners.
pub fn path_to_allow<'a>(workspace: &JobWorkspace, file: &'a Path) -> &'a Path {
    subject_of(workspace, file, false, |_| false)
}

/// Returns the path that a user would allow so that a job can read this file or list this
/// directory: the directory that it logically belongs to, such as `~/data` or `/data/ref`, or
/// else the path itself. Outside the home, a directory that the user owns is preferred.
pub fn subject_of<'a>(
    workspace: &JobWorkspace,
    path: &'a Path,
    is_directory: bool,
    is_own: impl Fn(&Path) -> bool,
) -> &'a Path {
    if !is_directory && looks_private(path) {
        return path;
    }
    if let Some(objects) = git_objects_of(path) {
        return objects;
    }

    let ancestors = path.ancestors().skip(usize::from(!is_directory));
    let mut directories: Vec<&Path> = ancestors
        .filter(|it| can_be_offered(workspace, it))
        .collect();
    directories.reverse();

    // A top-level directory such as `/scratch` has the files of many users.
    let is_in_home = workspace.home().is_some_and(|home| path.starts_with(home));
    let mut inner = directories.iter().filter(|it| it.iter().count() > 2);
    let own = inner.clone().find(|it| !is_in_home && is_own(it));
    let subject = own.or(inner.next()).or(directories.first());
    subject.copied().unwrap_or(path)
}

/// Returns false for a directory that contains the project, the home, or the directories of
/// many programs.
fn can_be_offered(workspace: &JobWorkspace, directory: &Path) -> bool {
    let mut own = workspace.project_dir().into_iter().chain(workspace.home());
    let in_home = workspace
        .home()
        .and_then(|it| directory.strip_prefix(it).ok());
    workspace.root_of(directory).is_some()
        && !own.any(|it| it.starts_with(directory))
        && !COLLECTIONS.iter().any(|it| in_home == Some(Path::new(it)))
}

/// Returns the command that allows a file or a listing, if the owners are unknown.
pub fn allow_command(workspace: &JobWorkspace, path: &Path, is_directory: bool) -> String {
    let subject = subject_of(workspace, path, is_directory, |_| false);
    let word = shell_word(subject.as_os_str().as_encoded_bytes());
    format!("zg allow {}", bytes_text(&word))
}

/// Returns true if a file has a name that files with passwords or keys usually have.
pub fn looks_private(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    PRIVATE_NAMES.iter().any(|it| matches_name(it, &name))
        && !PUBLIC_ENDINGS.iter().any(|end| name.ends_with(end))
}

/// Returns the directory of git's objects that a path is in, or that it is. Its files have the
/// repository's history, and never change once they exist.
pub fn git_objects_of(path: &Path) -> Option<&Path> {
    // Most paths lie in no repository, and splitting them into ancestors is slow.
    let mut names = path.as_os_str().as_bytes().split(|byte| *byte == b'/');
    names.find(|name| is_repository(OsStr::from_bytes(name)))?;

    let is_objects = |above: &&Path| {
        (above.ends_with("objects") || above.ends_with("lfs")) && above.iter().any(is_repository)
    };
    path.ancestors().filter(is_objects).last()
}

/// Returns true for `.git`, and for the usual names of bare repositories.
pub fn is_repository(name: &OsStr) -> bool {
    name.as_encoded_bytes().ends_with(b".git") || name == ".bare"
}

/// Returns true if a name matches a pattern, in which `*` stands for any text, at one end.
pub fn matches_name(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (_, Some(start)) => name.starts_with(start),
        (None, None) => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use wire::workspace::WorkspaceRoot;

    use super::*;

    #[test]
    fn the_path_to_allow_is_the_subject_of_a_file() {
        let root = |path: &str| WorkspaceRoot {
            path: path.into(),
            real: path.into(),
        };
        let workspace = JobWorkspace {
            project_dir: Some("/home/ann/work/p".into()),
            home: Some("/home/ann".into()),
            roots: vec![root("/home/ann"), root("/data"), root("/opt/tool")],
            ..JobWorkspace::default()
        };

        for (file, allowed) in [
            ("/home/ann/data/raw/a.csv", "/home/ann/data"),
            ("/home/ann/a.csv", "/home/ann/a.csv"),
            ("/home/ann/work/q/a.csv", "/home/ann/work/q"),
            ("/home/ann/.cache/torch/hub/w", "/home/ann/.cache/torch"),
            ("/home/ann/.local/share/x/y", "/home/ann/.local/share/x"),
            ("/home/ann/data/.env", "/home/ann/data/.env"),
            ("/data/ref/g/h.fa", "/data/ref"),
            ("/data/h.fa", "/data"),
            ("/opt/tool/bin/x", "/opt/tool"),
        ] {
            assert_eq!(
                path_to_allow(&workspace, Path::new(file)),
                Path::new(allowed)
            );
        }
    }

    #[test]
    fn the_subject_of_a_listing_is_the_users_own_directory() {
        let workspace = JobWorkspace {
            project_dir: Some("/scratch/lab/p".into()),
            roots: vec![WorkspaceRoot {
                path: "/scratch".into(),
                real: "/scratch".into(),
            }],
            ..JobWorkspace::default()
        };

        for (listed, allowed) in [
            ("/scratch/users/ann/runs", "/scratch/users/ann"),
            ("/scratch/users/bob/runs", "/scratch/users"),
            ("/scratch/lab/q/runs", "/scratch/lab/q"),
            ("/scratch/ref", "/scratch/ref"),
            ("/scratch", "/scratch"),
        ] {
            let is_own = |path: &Path| path.starts_with("/scratch/users/ann");
            let subject = subject_of(&workspace, Path::new(listed), true, is_own);
            assert_eq!(subject, Path::new(allowed));
        }
    }

    #[test]
    fn keys_look_private_and_their_examples_do_not() {
        for name in ".env .env.local a/id_rsa tls.key prod.env".split(' ') {
            assert!(looks_private(Path::new(name)), "{name}");
        }
        for name in ".env.example id_rsa.pub keys.py tokens.txt environment".split(' ') {
            assert!(!looks_private(Path::new(name)), "{name}");
        }
    }
}
