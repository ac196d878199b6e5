//! Sorts the paths of this computer into three kinds: those of the workspace, those that are shared
//! with the workers, and the rest, which belongs to each worker's system.
//!
//! The result depends on the machines and on the user's rules, never on what a command or a file
//! contains. Nothing here touches a network mount.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use job::can_be_covered;
use node::file_systems::TopDirectory;

use super::places::lift;
use super::rules::{Rule, UserRules};
use super::sharing::Sharing;

/// Maximum number of roots for inputs below `/tmp` or `/var`, each of which costs a mount. If there
/// are more, they are replaced by their parents.
const JOINED_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PathKind {
    Workspace,
    /// Shared by a rule of the user.
    Shared,
    /// Detected as shared, or a directory that only the workers have.
    InPlace,
}

/// A path has the kind of its nearest ancestor in the map. All keys are real paths.
#[derive(Clone, Debug, Default)]
pub(crate) struct PathKinds {
    kinds: BTreeMap<PathBuf, PathKind>,
    /// The real paths of symlinks outside the workspace, such as one in `/tmp`.
    aliases: BTreeMap<PathBuf, PathBuf>,
}

impl PathKinds {
    /// Sorts the paths that are the same for all jobs. `private_home` stays in the workspace even
    /// if the workers have it, unless a rule says otherwise.
    pub(crate) fn new(
        tops: &[TopDirectory],
        sharing: &Sharing,
        rules: &UserRules,
        private_home: Option<&Path>,
    ) -> Self {
        let mut kinds = Self::default();
        for top in tops {
            // A symlink is a root of its own, so that its target need not be examined.
            kinds.set(&top.path, PathKind::Workspace);
            kinds.set(&top.real, PathKind::Workspace);
        }

        let is_hidden = |path: &&PathBuf| {
            let mut above = path.ancestors();
            above.any(|it| rules.paths.get(it) == Some(&Rule::Hide))
        };
        let of_workers = sharing.of_workers.iter().filter(|it| !is_hidden(it));
        for path in sharing.shared.iter().chain(of_workers) {
            kinds.set_tree(path, PathKind::InPlace);
        }
        for path in &sharing.unshared {
            kinds.set(path, PathKind::Workspace);
        }
        if let Some(home) = private_home {
            kinds.set(home, PathKind::Workspace);
        }

        // Parents come first, so that the most specific rule wins.
        for (path, rule) in &rules.paths {
            match rule {
                Rule::Shared => kinds.set_tree(path, PathKind::Shared),
                Rule::Writable => kinds.set_tree(path, PathKind::InPlace),
                Rule::Send | Rule::Ask => kinds.set_tree(path, PathKind::Workspace),
                // Only a directory of the worker is masked.
                Rule::Hide if kinds.has_shared_below(path) => {
                    kinds.set_tree(path, PathKind::InPlace);
                }
                Rule::Hide => {}
            }
        }
        for path in &sharing.named {
            kinds.set_tree(path, PathKind::InPlace);
        }
        kinds
    }

    /// The kind of a real path, or `None` if it belongs to the worker's system.
    pub(crate) fn of(&self, path: &Path) -> Option<PathKind> {
        path.ancestors().find_map(|it| self.kinds.get(it)).copied()
    }

    /// True if chunks use this real path in place, in a directory that is not the system's.
    pub(crate) fn is_in_place(&self, path: &Path) -> bool {
        matches!(self.of(path), Some(PathKind::Shared | PathKind::InPlace))
    }

    fn has_shared_below(&self, directory: &Path) -> bool {
        let mut kinds = self.kinds.iter();
        kinds.any(|(path, kind)| *kind != PathKind::Workspace && path.starts_with(directory))
    }

    /// Gives a real path a kind. Exceptions below it remain.
    pub(crate) fn set(&mut self, path: &Path, kind: PathKind) {
        if can_be_covered(path) {
            self.kinds.insert(path.to_owned(), kind);
        }
    }

    fn set_tree(&mut self, directory: &Path, kind: PathKind) {
        // A rule for `/opt` or `/` has no root of its own, and applies to the roots in it.
        for (path, inner) in &mut self.kinds {
            if path.starts_with(directory) {
                *inner = kind;
            }
        }
        self.set(directory, kind);
    }

    /// Adds real paths to the workspace, if they would otherwise belong to the worker's system.
    pub(crate) fn join(&mut self, mut paths: BTreeSet<PathBuf>) {
        paths.retain(|path| self.of(path).is_none());
        lift(&mut paths, JOINED_MAX);
        for path in paths {
            self.set(&path, PathKind::Workspace);
        }
    }

    /// Makes `real` appear at `typed` too, unless a symlink on the way there does so already.
    pub(crate) fn add_alias(&mut self, typed: &Path, real: &Path) {
        let mut above = typed.ancestors().skip(1);
        let is_known = self.of(typed).is_some() || above.any(|it| self.aliases.contains_key(it));
        if typed != real && can_be_covered(typed) && can_be_covered(real) && !is_known {
            self.aliases.insert(typed.to_owned(), real.to_owned());
        }
    }

    /// Gives everything in this directory back to the worker's system.
    pub(crate) fn remove(&mut self, directory: &Path) {
        self.kinds.retain(|path, _| !path.starts_with(directory));
        self.aliases
            .retain(|typed, real| !typed.starts_with(directory) && !real.starts_with(directory));
    }

    /// The topmost real paths of a kind, and those that lie in a directory of another kind.
    pub(crate) fn tops(&self, kind: PathKind) -> impl Iterator<Item = &Path> {
        let paths = self.kinds.keys().map(PathBuf::as_path);
        paths.filter(move |path| {
            self.of(path) == Some(kind) && path.parent().and_then(|it| self.of(it)) != Some(kind)
        })
    }

    /// Each alias, with its real path.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = (&Path, &Path)> {
        let aliases = self.aliases.iter();
        aliases.map(|(typed, real)| (typed.as_path(), real.as_path()))
    }
}

#[cfg(test)]
mod tests {
    use super::PathKind::{InPlace, Shared, Workspace};
    use super::*;

    fn kinds(shared: &[&str], rules: &[(&str, Rule)], private_home: Option<&str>) -> PathKinds {
        let tops = ["/data", "/home/ann", "/opt/tool"].map(|path| TopDirectory {
            path: path.into(),
            real: path.into(),
            is_directory: true,
        });
        let mut sharing = Sharing::default();
        sharing.shared = shared.iter().map(PathBuf::from).collect();
        let mut own = UserRules::default();
        own.paths = rules.iter().map(|(it, rule)| (it.into(), *rule)).collect();
        PathKinds::new(&tops, &sharing, &own, private_home.map(Path::new))
    }

    #[test]
    fn a_path_has_the_kind_of_its_nearest_ancestor() {
        let kinds = kinds(&["/data/nfs"], &[], None);

        assert_eq!(kinds.of("/data/ref/a".as_ref()), Some(Workspace));
        assert_eq!(kinds.of("/data/nfs/a".as_ref()), Some(InPlace));
        for path in ["/usr/bin", "/tmp/a", "/opt/other", "/scratch"] {
            assert_eq!(kinds.of(path.as_ref()), None, "{path}");
        }
    }

    #[test]
    fn a_rule_of_the_user_wins_over_detection() {
        let rules = [
            ("/data", Rule::Send),
            ("/home/ann", Rule::Shared),
            ("/home/ann/mine", Rule::Ask),
        ];
        let kinds = kinds(&["/data/nfs"], &rules, Some("/home/ann"));

        assert_eq!(kinds.of("/data/nfs/a".as_ref()), Some(Workspace));
        assert_eq!(kinds.of("/home/ann/a".as_ref()), Some(Shared));
        assert_eq!(
            Vec::from_iter(kinds.tops(Workspace)),
            ["/data", "/home/ann/mine", "/opt/tool"].map(Path::new)
        );
    }

    #[test]
    fn an_input_joins_the_workspace_unless_it_is_shared() {
        let mut kinds = kinds(&["/data"], &[], None);
        kinds.join(["/data/a", "/tmp/b", "/usr/c"].map(PathBuf::from).into());

        assert_eq!(kinds.of("/data/a".as_ref()), Some(InPlace));
        assert_eq!(kinds.of("/tmp/b".as_ref()), Some(Workspace));
        assert_eq!(kinds.of("/usr/c".as_ref()), None);
    }

    #[test]
    fn a_hidden_directory_with_a_shared_one_in_it_is_masked_as_a_whole() {
        let kinds = kinds(&["/data/nfs"], &[("/data", Rule::Hide)], None);

        assert_eq!(Vec::from_iter(kinds.tops(InPlace)), [Path::new("/data")]);
    }
}
