//! The upload policy: finds the rule that applies to a real path.
//!
//! The first of these that applies decides:
//!
//! 1. Ziggurat's own keys
//! 2. a user's rule or an `--input` for exactly this path
//! 3. a hidden ancestor directory
//! 4. `.zgignore` and the built-in list of credentials
//! 5. a name that looks private, and git's objects if they may have what a `.zgignore` hides
//! 6. a shared directory, unless a root of the workspace lies in between
//! 7. a user's rule for an ancestor directory
//! 8. the defaults
//!
//! Files in a project can therefore only restrict what is uploaded.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;

use std::path::{Path, PathBuf};

use client::ClientError;
use client::cluster::known::KnownClusters;
use client::request::Text;
use content::Stamp;
use content::workspace::{ENVIRONMENT_MARKS, is_part_of_venv};
use job::{git_objects_of, looks_private};
use node::file_systems::MountTable;
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};
use wire::WallTime;
use wire::path::as_path;

use super::git::TrackedFiles;
use super::listing::{Names, NetworkMounts};
use super::places::records_directory;
use super::rules::{Rule, UserRules, shipped_rules};
use super::software::is_environment;
use crate::tree::{FileStatus, GIT_IGNORE, IgnoreFiles, ZG_IGNORE, cache_directory, changed_at};

/// Files that mark a directory as belonging to a node or a client.
const KEY_FILES: [&str; 3] = [
    "own.key_secret",
    "receipt.key",
    node::directory::CLIENT_CERTIFICATE,
];
const KEY_ENDINGS: [&[u8]; 2] = [b".key_secret", b".invitation"];
/// The first bytes of invitations and backups, which may have any name.
const SECRET_BEGINNINGS: [&[u8]; 2] = [
    b"# An invitation to a cluster",
    wire::BACKUP_MAGIC.as_bytes(),
];
/// Directories that never contain the user's files.
const KERNEL_DIRECTORIES: [&str; 3] = ["/proc", "/sys", "/dev"];

/// The paths that the command line of one job allows, in addition to the user's rules. All paths
/// are real.
///
/// The grants never leave this computer. Uploads depend on them, and never on what the cluster
/// reports about a job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Grants {
    pub home: Option<Text>,
    pub project: Option<Text>,
    /// The repository of the project, if that is a git worktree.
    pub repository: Option<Text>,
    /// The current directory, which may be listed even if it is not in a project.
    pub directory: Option<Text>,
    /// The directories that chunks use in place, and the roots of the workspace, which may lie in
    /// them.
    pub in_place: Vec<Text>,
    pub roots: Vec<Text>,
    /// The directories of `PATH` and similar environment variables.
    pub searched: Vec<Text>,
    /// Installations that are treated like environments.
    pub software: Vec<Text>,
    /// The paths that `--input` names explicitly.
    pub inputs: Vec<Text>,
    /// The targets of the symlinks that `--input` names explicitly, and the directories in `/tmp`
    /// that the command names. They never reveal a hidden or private file.
    #[serde(default)]
    pub linked: Vec<Text>,
    /// True if the project has a `.zgignore`, whose paths may be in git's objects.
    #[serde(default)]
    pub has_zg_ignore: bool,
    /// The paths that the command, the table and the patterns of `--input` name. These files are
    /// stored with the job.
    #[serde(skip)]
    pub named: Vec<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Verdict {
    pub rule: Rule,
    /// True if the user has chosen the rule, for this path or for a directory above it.
    pub is_chosen: bool,
    /// True for Ziggurat's own keys and the files next to them.
    pub is_ours: bool,
    pub is_software: bool,
    /// True for software that is part of an environment, as opposed to only being on the built-in
    /// list.
    pub is_in_environment: bool,
    /// True if git ignores the path. Such a file is not stored speculatively.
    pub is_ignored: bool,
}

/// The policy that the entries of a directory inherit.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Scope {
    pub verdict: Verdict,
    /// For an environment, the verdict inherited by entries other than its usual directories.
    beside_environment: Option<Verdict>,
    hidden: IgnoreFiles,
    ignored: IgnoreFiles,
}

/// The rules that apply to one specific path.
#[derive(Clone, Copy, Hash, Default)]
struct PathRules {
    is_ours: bool,
    chosen: Option<Rule>,
    is_input: bool,
    default: Option<Rule>,
    is_software: bool,
    is_environment: bool,
    is_in_place: bool,
    is_root: bool,
}

/// The verdict for a file depends only on this, on the `Scope` of its directory, and on its name. So
/// their hashes tell whether an earlier verdict still holds.
#[derive(Hash)]
pub(crate) struct UploadPolicy {
    paths: BTreeMap<Vec<u8>, PathRules>,
    home: Option<PathBuf>,
    project: Option<PathBuf>,
    directory: Option<PathBuf>,
    pub(crate) mounts: MountTable,
    /// The mount points of the network file systems in `mounts`.
    pub(crate) network_mounts: NetworkMounts,
    /// If set, a directory that got its mark later is no environment. A worker could have made the
    /// mark, to reveal the private files below it.
    pub(crate) environments_before: Option<WallTime>,
    pub(crate) tracked: TrackedFiles,
    /// See `Grants::has_zg_ignore`.
    has_zg_ignore: bool,
}

impl Scope {
    /// True if this directory, or one above it, has a `.zgignore`.
    pub(crate) fn has_zg_ignore(&self) -> bool {
        !self.hidden.is_empty()
    }

    /// The scope above the root directory.
    pub(crate) fn outermost() -> Self {
        let verdict = Verdict {
            rule: Rule::Ask,
            is_chosen: false,
            is_ours: false,
            is_software: false,
            is_in_environment: false,
            is_ignored: false,
        };
        Self {
            verdict,
            beside_environment: None,
            hidden: IgnoreFiles::default(),
            ignored: IgnoreFiles::default(),
        }
    }
}

impl UploadPolicy {
    pub(crate) fn new(rules: &UserRules, grants: &Grants) -> Self {
        let mounts = MountTable::read();

        let path_of = |text: &Text| text.as_path().to_owned();
        let mut policy = Self {
            paths: BTreeMap::new(),
            home: grants.home.as_ref().map(path_of),
            project: grants.project.as_ref().map(path_of),
            directory: grants.directory.as_ref().map(path_of),
            network_mounts: NetworkMounts::of(&mounts),
            mounts,
            environments_before: None,
            tracked: TrackedFiles::of(grants.project.as_ref().map(path_of)),
            has_zg_ignore: grants.has_zg_ignore,
        };

        let directories = grants.project.iter().chain(&grants.searched);
        let directories = directories.chain(&grants.repository).chain(&grants.linked);
        let named = grants.named.iter().map(PathBuf::as_path);
        for path in directories.map(Text::as_path).chain(named) {
            policy.at(path).default = Some(Rule::Send);
        }
        for path in &grants.software {
            policy.at(path.as_path()).is_environment = true;
        }
        policy.add_shipped_rules();

        for path in &grants.inputs {
            policy.at(path.as_path()).is_input = true;
        }
        for path in &grants.in_place {
            policy.at(path.as_path()).is_in_place = true;
        }
        for path in grants.roots.iter().chain(&grants.project) {
            policy.at(path.as_path()).is_root = true;
        }
        for (path, rule) in &rules.paths {
            // Nothing of either is uploaded.
            let rule = if *rule == Rule::Writable {
                Rule::Shared
            } else {
                *rule
            };
            policy.at(path).chosen = Some(rule);
        }

        for path in own_directories() {
            policy.at(&path.canonicalize().unwrap_or(path)).is_ours = true;
        }
        policy
    }

    fn add_shipped_rules(&mut self) {
        let Some(home) = self.home.clone() else {
            return;
        };
        let is_remote = self.mounts.is_remote(&home);

        // Most of these paths do not exist, and many begin with the same name.
        let mut tops = BTreeMap::new();
        for (rule, inner) in shipped_rules() {
            let path = home.join(inner);
            let top = home.join(inner.iter().next().unwrap_or_default());
            let has_top = *tops.entry(top).or_insert_with_key(|top| {
                self.is_network_mount(top) || top.symlink_metadata().is_ok()
            });

            // Every job uses the home, but not the network mounts that its symlinks lead to.
            let real = if !has_top {
                None
            } else if is_remote {
                path.canonicalize().ok()
            } else {
                self.mounts.real_path_in(&home, inner)
            };

            if rule == Rule::Hide {
                for path in real.iter().chain([&path]) {
                    self.at(path).default = Some(rule);
                }
            } else if let Some(real) = real.filter(|it| !self.is_above_user(it)) {
                self.at(&real).is_software = true;
            }
        }
    }

    fn at(&mut self, path: &Path) -> &mut PathRules {
        let path = path.as_os_str().as_bytes();
        self.paths.entry(path.to_vec()).or_default()
    }

    /// True for a directory that contains the home or project directory, and therefore more than
    /// just software.
    fn is_above_user(&self, path: &Path) -> bool {
        let mut own = self.home.iter().chain(&self.project);
        own.any(|own| own.starts_with(path))
    }

    /// True if a real path is the mount point of a network file system.
    pub(crate) fn is_network_mount(&self, path: &Path) -> bool {
        self.network_mounts.contains(path)
    }

    /// The paths that a rule hides completely, whether or not they exist.
    pub(crate) fn hidden_paths(&self) -> Vec<PathBuf> {
        let hidden = self.paths.iter().filter(|(_, own)| {
            let default = own.default.filter(|_| !own.is_input);
            own.is_ours || own.chosen.or(default) == Some(Rule::Hide)
        });
        let mut open = Vec::from_iter(hidden.map(|(path, _)| as_path(path).to_owned()));

        let mut paths = Vec::new();
        while let Some(path) = open.pop() {
            if !self.has_exception_below(&path) {
                paths.push(path);
                continue;
            }

            for entry in path.read_dir().into_iter().flatten().flatten() {
                let own = self.paths.get(entry.path().as_os_str().as_bytes());
                if own.is_none_or(|own| !own.is_input && own.chosen.is_none()) {
                    open.push(entry.path());
                }
            }
        }
        paths
    }

    /// True if the names in this directory may be uploaded whatever its rule is.
    pub(crate) fn may_list(&self, directory: &Path) -> bool {
        let mut own = self.home.iter().chain(&self.project);
        own.any(|own| directory.starts_with(own)) || self.directory.as_deref() == Some(directory)
    }

    pub(crate) fn is_environment(&self, path: &Path) -> bool {
        let has_old_marks = |time| {
            let marks = ENVIRONMENT_MARKS.iter().map(|mark| path.join(mark));
            let found = marks.flat_map(|mark| mark.symlink_metadata());
            let newest = found.map(|mark| changed_at(&Stamp::of(&mark))).max();
            newest.is_some_and(|newest| newest < time)
        };
        is_environment(path)
            && !self.is_above_user(path)
            && self.environments_before.is_none_or(has_old_marks)
    }

    /// Determines the policy for an entry. `kind` is the type of the entry itself, and `above` is
    /// the scope of its directory. If the `names` in a directory are known, fewer are looked up.
    pub(crate) fn policy(
        &self,
        above: &Scope,
        path: &Path,
        kind: FileType,
        names: Option<&Names>,
    ) -> Verdict {
        let is_usual = |name: &OsStr| is_part_of_venv(name) || name == "ssl";
        let mut inherited = above
            .beside_environment
            .filter(|_| !path.file_name().is_some_and(is_usual))
            .unwrap_or(above.verdict);
        let own = self.paths.get(path.as_os_str().as_bytes());
        let mut own = own.copied().unwrap_or_default();
        if own.is_root {
            own.chosen.take_if(|rule| *rule == Rule::Shared);
            if inherited.rule == Rule::Shared {
                inherited = Scope::outermost().verdict;
            }
        }
        let is_directory = kind.is_dir();

        // An environment has thousands of directories, so they are not examined.
        let is_examined = is_directory && !inherited.is_software && !self.is_network_mount(path);
        let has_keys = is_examined
            && KEY_FILES
                .iter()
                .any(|name| may_have(names, name) && path.join(name).exists());
        if inherited.is_ours || own.is_ours || has_keys || has_own_name(path) {
            return Verdict {
                rule: Rule::Hide,
                is_ours: true,
                ..inherited
            };
        }

        let may_be_marked =
            is_examined && ENVIRONMENT_MARKS.iter().any(|mark| may_have(names, mark));
        let is_environment = own.is_environment || may_be_marked && self.is_environment(path);
        let is_software = own.is_software || is_environment;
        let verdict = Verdict {
            is_in_environment: inherited.is_in_environment || is_environment,
            is_software: inherited.is_software || is_software,
            is_ignored: inherited.is_ignored
                || above.ignored.decide(path, is_directory) == Some(true),
            ..inherited
        };
        let is_hidden = own.default == Some(Rule::Hide)
            || above.hidden.decide(path, is_directory) == Some(true);
        // Software includes certificates and test keys, which are not private.
        let is_dot_file = path
            .file_name()
            .is_some_and(|it| it.as_bytes().starts_with(b"."));
        let is_private = kind.is_file()
            && !verdict.is_in_environment
            && (!verdict.is_software || is_dot_file)
            && looks_private(path)
            && !self.tracked.contains(path);
        // Searching the history would be slow, and would miss a file that was only ever staged.
        let is_private_history = is_directory
            && !verdict.is_software
            && (self.has_zg_ignore || above.has_zg_ignore())
            && git_objects_of(path) == Some(path);

        let (rule, is_chosen) = match (own.chosen, inherited.rule) {
            (Some(Rule::Ask), _) if own.is_input => (Rule::Send, true),
            (Some(rule), _) => (rule, true),
            (None, Rule::Hide) if inherited.is_chosen || !own.is_input => return verdict,
            _ if own.is_input => (Rule::Send, true),
            _ if is_hidden => (Rule::Hide, false),
            _ if is_private => (Rule::Ask, false),
            (None, Rule::Send) if is_private_history => (Rule::Ask, false),
            _ if own.is_in_place => (Rule::Shared, false),
            // A row's file is stored if it gets another path.
            (None, Rule::Shared) if own.default == Some(Rule::Send) => (Rule::Send, false),
            (None, Rule::Shared) => return verdict,
            _ if inherited.is_chosen => return verdict,
            _ if is_software || own.default == Some(Rule::Send) => (Rule::Send, false),
            _ => return verdict,
        };
        Verdict {
            rule,
            is_chosen,
            ..verdict
        }
    }

    /// True if an entry with this verdict appears not to exist to programs.
    pub(crate) fn is_hidden(&self, path: &Path, kind: FileType, verdict: Verdict) -> bool {
        let is_special = !kind.is_file() && !kind.is_dir() && !kind.is_symlink();
        let is_passed = || kind.is_dir() && !verdict.is_ours && self.has_exception_below(path);
        is_special || verdict.rule == Rule::Hide && !is_passed()
    }

    /// Reads the ignore files of a directory.
    pub(crate) fn enter(
        &self,
        above: &Scope,
        path: &Path,
        mode: u32,
        verdict: Verdict,
        names: Option<&Names>,
    ) -> Result<Scope, ClientError> {
        // Anything may lie beside the files that mark an environment, and a result may have put
        // them there.
        let is_default = verdict.rule == Rule::Send && !verdict.is_chosen;
        let is_top = verdict.is_in_environment && !above.verdict.is_in_environment;
        let beside_environment = is_top.then(|| {
            if is_default && path.join("pyvenv.cfg").is_file() {
                above.verdict
            } else {
                Verdict {
                    is_software: above.verdict.is_software,
                    is_in_environment: false,
                    ..verdict
                }
            }
        });
        let mut scope = Scope {
            verdict,
            beside_environment,
            ..above.clone()
        };

        let is_project = self.project.as_deref() == Some(path);
        if is_public(mode) && !is_project {
            return Ok(scope);
        }

        if may_have(names, ZG_IGNORE) {
            scope.hidden = scope.hidden.with_zg_ignore(path)?;
        }
        if is_project {
            scope.ignored = IgnoreFiles::of_repository(path);
        }
        let is_in_project = || self.project.iter().any(|project| path.starts_with(project));
        if may_have(names, GIT_IGNORE) && is_in_project() && (is_project || !verdict.is_software) {
            scope.ignored = scope.ignored.with_git_ignore(path);
        }
        Ok(scope)
    }

    /// True if the user has made something in this directory visible.
    fn has_exception_below(&self, directory: &Path) -> bool {
        let prefix = [directory.as_os_str().as_bytes(), b"/"].concat();
        let after = self.paths.range(prefix.clone()..);
        after
            .take_while(|(path, _)| path.starts_with(&prefix))
            .any(|(_, it)| it.is_input || it.chosen.is_some_and(|rule| rule != Rule::Hide))
    }
}

/// True for the mode of a directory like `/tmp`, into which anybody can put a file.
pub(crate) fn is_public(mode: u32) -> bool {
    mode & 0o1002 == 0o1002
}

/// False if a directory certainly has nothing at this relative path.
fn may_have(names: Option<&Names>, path: &str) -> bool {
    let name = path.split('/').next().unwrap_or(path).as_bytes();
    // Some file systems ignore the case of names.
    names.is_none_or(|names| names.iter().any(|known| known.eq_ignore_ascii_case(name)))
}

fn own_directories() -> impl Iterator<Item = PathBuf> {
    let settings = KnownClusters::of_user().map(|known| known.directory().to_owned());
    let others = [
        node::directory::state_dir(),
        client::cluster::dev_notes::notes_dir(),
    ];
    let kernel = KERNEL_DIRECTORIES.map(PathBuf::from);
    let own = settings.into_iter().chain(cache_directory());
    let records = records_directory();
    own.chain(records).chain(others).chain(kernel)
}

fn has_own_name(path: &Path) -> bool {
    let path = path.as_os_str().as_bytes();
    path.ends_with(b"/.zg") || KEY_ENDINGS.iter().any(|ending| path.ends_with(ending))
}

/// True for an invitation or a backup under any name. This has to read the file, so it is checked
/// only just before its content is sent.
pub(crate) fn is_own_secret(path: &Path, status: FileStatus) -> bool {
    // Ziggurat creates these files readable by their owner only.
    if !status.is_file() || status.mode & 0o177 != 0 {
        return false;
    }

    let mut head = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(32).read_to_end(&mut head));
    SECRET_BEGINNINGS
        .iter()
        .any(|start| head.starts_with(start))
}
