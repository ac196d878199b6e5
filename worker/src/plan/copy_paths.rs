//! Copy mode: a chunk runs in a private copy of the job's files, at another path.
//!
//! The copy mirrors the user's paths below the slot's `zg/view`. Only the project directory of a
//! job without a workspace is `zg/work`. Nothing here depends on the worker's capabilities.
//!
//! One rule adjusts arguments, environment variables and the targets of symlinks: an absolute path
//! that lies in a root, or names a copied file, leads into the copy. All other paths are the
//! worker's own.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use job::without_dots;
use sandbox::copy_path;
use sandbox::relocation::{MovedPath, Relocation};
use wire::EntryKind;
use wire::job::{JobMount, JobSpec, MountKind, Project, WORK_DIRECTORY};
use wire::path::as_path;
use wire::workspace::JobWorkspace;

use super::places::{
    in_place_directories, in_place_directory_of, place_in_workspace, project_place,
};
use super::workspace::StoredWorkspace;

/// True if the job's files are at other paths than on the user's computer. An image has the project
/// directory at `WORK_DIRECTORY` in both modes.
pub(crate) fn moves_files(spec: &JobSpec) -> bool {
    let project = &spec.project;
    let has_paths =
        project.workspace.is_some() || project.project_dir.is_some() || !project.mounts.is_empty();
    project.is_copy && has_paths && spec.inputs.image.is_none()
}

/// Translates paths of the user's computer to paths in the copy. The default translates nothing.
#[derive(Default)]
pub(crate) struct CopyPaths<'a> {
    /// Directories, each with its place relative to `/zg`; `None` = it is the worker's own. The
    /// deepest match applies, and the last of equal ones.
    directories: Vec<(&'a Path, Option<PathBuf>)>,
    /// See `copy_path`.
    environments: Vec<PathBuf>,
    workspace: Option<StoredWorkspace<'a>>,
}

impl<'a> CopyPaths<'a> {
    pub(crate) fn new(spec: &'a JobSpec, staged: Option<StoredWorkspace<'a>>) -> Self {
        let mut paths = Self::default();
        if !moves_files(spec) {
            return paths;
        }
        paths.workspace = staged;

        let project = &spec.project;
        for path in project
            .project_dir_paths()
            .chain([Path::new(WORK_DIRECTORY)])
        {
            paths.directories.push((path, Some(project_place(project))));
        }
        if let Some(workspace) = &project.workspace {
            paths.add_workspace(workspace);
        }
        for mount in &project.mounts {
            paths.add_mount(project, mount);
        }
        paths
    }

    fn add_workspace(&mut self, workspace: &'a JobWorkspace) {
        let roots = workspace.roots.iter();
        let roots = roots.map(|root| (&*root.path, &*root.real));
        let own = workspace.home().into_iter().chain(workspace.project_dir());
        for (path, real) in roots.chain(own.map(|path| (path, path))) {
            if in_place_directory_of(workspace, real).is_none() {
                let place = place_in_workspace(real);
                self.directories.push((path, Some(place.clone())));
                self.directories.push((real, Some(place)));
            }
        }

        let in_place = in_place_directories(workspace);
        self.directories.extend(in_place.map(|path| (path, None)));

        let environments = workspace.environments.iter();
        self.environments = environments.map(|path| path.to_path_buf()).collect();
    }

    fn add_mount(&mut self, project: &Project, mount: &'a JobMount) {
        let path = &mount.path;
        let place = match (project.in_project_dir(path), self.workspace) {
            (Some(inner), _) => project_place(project).iter().chain(inner).collect(),
            (None, Some(workspace)) => place_in_workspace(&workspace.resolve(path)),
            (None, None) => place_in_workspace(path),
        };

        match mount.kind {
            MountKind::ProjectDir => return,
            MountKind::ChunkFiles => {}
            MountKind::Prefix => self.environments.push(copy_path(&place)),
        }
        self.directories.push((path, Some(place)));
    }

    /// Adjusts an argument or the value of an environment variable: a path or a list of paths,
    /// which may follow `--option=`. `zg` is the slot's directory as the program sees it.
    pub(super) fn adjust_word(&self, word: &[u8], zg: &Path) -> Vec<u8> {
        let equals = word.iter().position(|byte| *byte == b'=');
        let start = equals.filter(|_| word.starts_with(b"-"));
        let (option, value) = word.split_at(start.map_or(0, |at| at + 1));

        let parts = value.split(|byte| *byte == b':');
        let parts = parts.map(|part| self.adjust_path(as_path(part), zg).into_os_string());
        let value = parts.collect::<Vec<_>>().join(OsStr::new(":"));
        [option, value.as_bytes()].concat()
    }

    /// Adjusts a single path.
    pub(super) fn adjust_path(&self, path: &Path, zg: &Path) -> PathBuf {
        match self.place_of(path) {
            Some(place) => zg.join(place),
            None => path.to_owned(),
        }
    }

    /// The place of a path relative to `/zg`; `None` if the path does not lead into the copy.
    pub(crate) fn place_of(&self, path: &Path) -> Option<PathBuf> {
        // The rest is kept byte by byte, because a final `/` or `/.` matters to `cp` and `rsync`.
        let bytes = path.as_os_str().as_bytes();
        let matches = self.directories.iter().filter_map(|(directory, place)| {
            let rest = bytes.strip_prefix(directory.as_os_str().as_bytes())?;
            matches!(rest, [] | [b'/', ..]).then_some((place, rest))
        });
        let Some((place, rest)) = matches.rev().min_by_key(|(_, rest)| rest.len()) else {
            return self.place_of_file(path);
        };

        let place = place.as_ref()?.as_os_str().as_bytes();
        Some(as_path(&[place, rest].concat()).to_owned())
    }

    /// The place of a copied file, or of a row's directory, that lies in no root.
    fn place_of_file(&self, path: &Path) -> Option<PathBuf> {
        let staged = self.workspace.filter(|_| path.is_absolute())?;
        let (_, at) = staged.find(path)?;

        let is_file = staged.layers.entry(at).kind() == EntryKind::File;
        let is_copied = is_file || staged.rows_layer == Some(at.layer);
        is_copied.then(|| place_in_workspace(&staged.resolve(path)))
    }

    /// Returns the order to adapt the environments; `None` if no file has moved.
    pub(super) fn relocation(&self, zg: &Path) -> Option<Relocation> {
        let mut moved = Vec::new();
        for (from, place) in &self.directories {
            let from = from.to_path_buf();
            moved.push(MovedPath {
                to: place.as_ref().map_or(from.clone(), |place| zg.join(place)),
                from,
            });
        }

        let environments = self.environments.clone();
        (!moved.is_empty()).then_some(Relocation {
            moved,
            environments,
        })
    }

    /// The target for the copy of a symlink. A target in the copy is relative, because all slots
    /// share the tree.
    pub(crate) fn target_in_copy(&self, symlink: &Path, target: &Path) -> PathBuf {
        if self.directories.is_empty() {
            return target.to_owned();
        }

        let directory = symlink.parent().expect("a symlink has a directory");
        let absolute = without_dots(&directory.join(target));
        match self.place_of(&absolute) {
            None if target.is_relative() => absolute,
            None => target.to_owned(),
            Some(place) if target.is_relative() && place == place_in_workspace(&absolute) => {
                target.to_owned()
            }
            Some(place) => relative_path(&place_in_workspace(directory), &place),
        }
    }
}

/// The relative path that leads from a directory to another path.
fn relative_path(from: &Path, to: &Path) -> PathBuf {
    let common = from.iter().zip(to).take_while(|(a, b)| a == b).count();
    let up = from.iter().skip(common).map(|_| "..".as_ref());

    let path: PathBuf = up.chain(to.iter().skip(common)).collect();
    if path.is_empty() { ".".into() } else { path }
}

#[cfg(test)]
pub(crate) mod tests {
    use wire::workspace::WorkspaceRoot;

    use super::*;

    /// A project in an unshared home, with an alias and a shared subdirectory.
    pub(crate) fn a_spec() -> JobSpec {
        let root = |path: &str, real: &str| WorkspaceRoot {
            path: path.into(),
            real: real.into(),
        };

        let mut spec = JobSpec::default();
        spec.project.is_copy = true;
        spec.project.workspace = Some(JobWorkspace {
            project_dir: Some("/home/ann/p".into()),
            home: Some("/home/ann".into()),
            roots: vec![root("/home/ann", "/home/ann"), root("/link", "/home/ann/p")],
            in_place: vec!["/home/ann/p/nfs".into()],
            ..JobWorkspace::default()
        });
        spec
    }

    fn adjusted(spec: &JobSpec, word: &str) -> String {
        let word = CopyPaths::new(spec, None).adjust_word(word.as_bytes(), Path::new("/s"));
        String::from_utf8(word).expect("text")
    }

    #[test]
    fn only_absolute_paths_in_a_root_are_adjusted() {
        let spec = a_spec();

        for (word, expected) in [
            ("/home/ann", "/s/view/home/ann"),
            ("/link/src/.", "/s/view/home/ann/p/src/."),
            ("--in=/home/ann/a=b", "--in=/s/view/home/ann/a=b"),
            ("/usr/bin:/link/bin", "/usr/bin:/s/view/home/ann/p/bin"),
        ] {
            assert_eq!(adjusted(&spec, word), expected);
        }
        for word in [
            "/home/anna",
            "/home",
            "a",
            "cat /link/a",
            "/home/ann/p/nfs/a",
        ] {
            assert_eq!(adjusted(&spec, word), word);
        }
    }

    #[test]
    fn nothing_is_adjusted_in_mount_mode() {
        let mut spec = a_spec();
        spec.project.is_copy = false;

        assert_eq!(adjusted(&spec, "/home/ann/a"), "/home/ann/a");
    }

    #[test]
    fn the_paths_of_plain_inputs_follow_the_same_rule() {
        let mut spec = JobSpec::default();
        spec.project.is_copy = true;
        spec.project.project_dir = Some("/p".into());
        spec.project.mounts.push(JobMount {
            path: "/data".into(),
            kind: MountKind::ChunkFiles,
        });

        assert_eq!(adjusted(&spec, "/p/a:/data/b"), "/s/work/a:/s/view/data/b");
    }

    #[test]
    fn a_symlink_keeps_leading_to_the_same_file() {
        let spec = a_spec();
        let paths = CopyPaths::new(&spec, None);

        for (target, expected) in [
            ("../data", "../data"),
            ("/home/ann/data", "../data"),
            ("/link", "."),
            ("../../../data", "/data"),
            ("nfs/a", "/home/ann/p/nfs/a"),
            ("/usr/bin/python3", "/usr/bin/python3"),
        ] {
            let found = paths.target_in_copy(Path::new("/home/ann/p/l"), Path::new(target));
            assert_eq!(found, Path::new(expected));
        }
    }
}
