//! Copy mode: a chunk runs in a private copy of the job's files, at another path.
//!
//! The copy mirrors the user's paths below the slot's `zg/view`. Only the project directory of a job
//! without a workspace is `zg/work`. Nothing here depends on the worker's capabilities.
//!
//! One rule adjusts arguments, environment variables and the targets of symlinks: an absolute path
//! that lies in a root, or names a copied file, leads into the copy. All other paths are the
//! worker's own.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::workspace::{CopyChoice, Workspace, WorkspaceNode};
use sandbox::relocation::{MovedPath, Relocation};
use sandbox::{WORKSPACE, c_path};
use wire::EntryKind;
use wire::job::{
    JobMount, JobSpec, MountKind, Project, ROOT_PATH, WORK_DIRECTORY, as_path, without_dots,
};
use wire::tree::{EntryState, Tree, TreeWriter};
use wire::workspace::JobWorkspace;

use super::layout::part_of;
use super::stage::{InputFile, StagedJob};
use super::workspace::StagedWorkspace;
use crate::host::directory::WORK_PLACE;
use crate::mount::TreeBytes;
use crate::plan::isolation::place_in_workspace;
use crate::plan::places::{in_place_directories, in_place_directory_of, own_roots};

/// True if the job's files are at other paths than on the user's computer. An image has the project
/// directory at `WORK_DIRECTORY` in both modes.
pub(crate) fn moves_files(spec: &JobSpec) -> bool {
    let project = &spec.project;
    let has_paths =
        project.workspace.is_some() || project.project_dir.is_some() || !project.mounts.is_empty();
    project.is_copy && has_paths && spec.inputs.image.is_none()
}

/// The project directory of a job without an image, relative to `/zg`.
pub(crate) fn project_place(project: &Project) -> PathBuf {
    let workspace = project.workspace.as_ref();
    let project_dir = workspace.and_then(JobWorkspace::project_dir);
    project_dir.map_or("work".into(), place_in_workspace)
}

/// Translates paths of the user's computer to paths in the copy. The default translates nothing.
#[derive(Default)]
pub(crate) struct CopyPaths<'a> {
    /// Directories, each with its place relative to `/zg`; `None` = it is the worker's own. The
    /// deepest match applies, and the last of equal ones.
    directories: Vec<(&'a Path, Option<PathBuf>)>,
    /// In the form of `CopyOrder::renewed`.
    environments: Vec<PathBuf>,
    workspace: Option<&'a StagedWorkspace>,
}

impl StagedJob {
    pub(crate) fn copy_paths<'a>(&'a self, spec: &'a JobSpec) -> CopyPaths<'a> {
        CopyPaths::new(spec, self.workspace.as_ref())
    }
}

impl<'a> CopyPaths<'a> {
    pub(super) fn new(spec: &'a JobSpec, staged: Option<&'a StagedWorkspace>) -> Self {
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
        let roots = roots.map(|root| (as_path(&root.path), as_path(&root.real)));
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
        self.environments = environments.map(|it| as_path(it).to_owned()).collect();
    }

    fn add_mount(&mut self, project: &Project, mount: &'a JobMount) {
        let path = mount.path();
        let place = match (project.in_project_dir(path), self.workspace) {
            (Some(inner), _) => project_place(project).iter().chain(inner).collect(),
            (None, Some(workspace)) => place_in_workspace(&workspace.resolve(path)),
            (None, None) => place_in_workspace(path),
        };

        match mount.kind {
            MountKind::ProjectDir => return,
            MountKind::ChunkFiles => {}
            MountKind::Prefix => self.environments.push(match place.strip_prefix(WORKSPACE) {
                Ok(inner) => Path::new("/").join(inner),
                Err(_) => place.iter().skip(1).collect(),
            }),
        }
        self.directories.push((path, Some(place)));
    }

    /// Adjusts an argument or the value of an environment variable: a path or a list of paths, which
    /// may follow `--option=`. `zg` is the slot's directory as the program sees it.
    pub(crate) fn adjust_word(&self, word: &[u8], zg: &Path) -> Vec<u8> {
        let equals = word.iter().position(|byte| *byte == b'=');
        let start = equals.filter(|_| word.starts_with(b"-"));
        let (option, value) = word.split_at(start.map_or(0, |at| at + 1));

        let parts = value.split(|byte| *byte == b':');
        let parts: Vec<_> = parts.map(|part| self.adjust_path(part, zg)).collect();
        [option, &parts.join(&b':')].concat()
    }

    /// Adjusts a single path.
    pub(crate) fn adjust_path(&self, path: &[u8], zg: &Path) -> Vec<u8> {
        match self.place_of(path) {
            Some(place) => zg.join(place).into_os_string().into_encoded_bytes(),
            None => path.to_vec(),
        }
    }

    /// The place of a path relative to `/zg`; `None` if the path does not lead into the copy.
    fn place_of(&self, path: &[u8]) -> Option<PathBuf> {
        // The rest is kept byte by byte, because a final `/` or `/.` matters to `cp` and `rsync`.
        let matches = self.directories.iter().filter_map(|(directory, place)| {
            let rest = path.strip_prefix(directory.as_os_str().as_bytes())?;
            matches!(rest, [] | [b'/', ..]).then_some((place, rest))
        });
        let Some((place, rest)) = matches.rev().min_by_key(|(_, rest)| rest.len()) else {
            return self.place_of_file(as_path(path));
        };

        let place = place.as_ref()?.as_os_str().as_bytes();
        Some(as_path(&[place, rest].concat()).to_owned())
    }

    /// The place of a copied file, or of a row's directory, that lies in no root.
    fn place_of_file(&self, path: &Path) -> Option<PathBuf> {
        let staged = self.workspace.filter(|_| path.is_absolute())?;
        let (_, at) = staged.find_stored(path).ok()?;

        let is_file = staged.workspace.entry(at).kind() == EntryKind::File;
        let is_copied = is_file || staged.rows_layer == Some(at.layer);
        is_copied.then(|| place_in_workspace(&staged.resolve(path)))
    }

    /// Returns the order to adapt the environments; `None` if no file has moved.
    pub(crate) fn relocation(&self, zg: &Path) -> Option<Relocation> {
        let checked = |path: &Path| c_path(path).expect("the path was checked");

        let mut moved = Vec::new();
        for (from, place) in &self.directories {
            let to = place.as_ref().map(|place| zg.join(place));
            moved.push(MovedPath {
                from: checked(from),
                to: checked(to.as_deref().unwrap_or(from)),
            });
        }

        let environments = self.environments.iter().map(|it| checked(it)).collect();
        (!moved.is_empty()).then_some(Relocation {
            moved,
            environments,
        })
    }

    /// Moves the inputs that a job without a workspace has for absolute paths into the copy.
    pub(super) fn place_plain_inputs(&self, inputs: &mut [InputFile]) {
        for input in inputs {
            let path = input.path.strip_prefix(ROOT_PATH);
            if let Some(place) = path.and_then(|path| self.place_of(path)) {
                input.path = input_path(&place);
            }
        }
    }

    /// Builds the plain tree of a directory's stored entries.
    fn tree_of(&self, workspace: &Workspace<TreeBytes>, top: &WorkspaceNode) -> Vec<u8> {
        workspace.to_tree(top, &mut |path, node, is_stored| {
            let entry = workspace.entry(node.first);
            let target = as_path(workspace.tree(node.first).target(entry));

            match entry.kind() {
                EntryKind::Symlink => CopyChoice::Symlink(self.target_in_copy(path, target)),
                _ if is_stored || workspace.children(node, 0).next().is_some() => CopyChoice::Copy,
                EntryKind::File | EntryKind::Directory => CopyChoice::Skip,
            }
        })
    }

    /// The target for the copy of a symlink. A target in the copy is relative, because all slots
    /// share the tree.
    fn target_in_copy(&self, symlink: &Path, target: &Path) -> PathBuf {
        if self.directories.is_empty() {
            return target.to_owned();
        }

        let directory = symlink.parent().expect("a symlink has a directory");
        let absolute = without_dots(&directory.join(target));
        match self.place_of(absolute.as_os_str().as_bytes()) {
            None if target.is_relative() => absolute,
            None => target.to_owned(),
            Some(place) if target.is_relative() && place == place_in_workspace(&absolute) => {
                target.to_owned()
            }
            Some(place) => relative_path(&place_in_workspace(directory), &place),
        }
    }
}

impl StagedWorkspace {
    /// The copy that all chunks of a job share. An image gets only the project directory.
    pub(super) fn shared_copy(&self, spec: &JobSpec) -> Option<InputFile> {
        let mut workspace = Workspace::default();
        for directory in in_place_directories(&self.spec) {
            if !own_roots(&self.spec).any(|root| root.starts_with(directory)) {
                workspace.push(symlink_layer(directory));
            }
        }
        for (position, layer) in self.workspace.layers().enumerate() {
            if self.rows_layer != Some(position) {
                workspace.push(layer.clone());
            }
        }

        let (top, place) = if moves_files(spec) {
            (Path::new("/"), input_path(Path::new(WORKSPACE)))
        } else {
            (self.spec.project_dir()?, WORK_PLACE.to_vec())
        };
        let top = workspace.find(top).node()?;
        let tree = CopyPaths::new(spec, Some(self)).tree_of(&workspace, &top);
        Some(InputFile::of_tree(tree, place))
    }

    /// The copies of a row's file or directory that only its own chunk gets. If the path is a
    /// symlink, both the symlink and its target become a copy.
    pub(super) fn row_copies(&self, spec: &JobSpec, path: &Path) -> Vec<InputFile> {
        let stored = self.find_stored(path).ok();
        let Some((node, at)) = stored.filter(|(_, at)| self.rows_layer == Some(at.layer)) else {
            return Vec::new();
        };

        let mut paths = vec![self.resolve(path)];
        if let Some((parent, name)) = path.parent().zip(path.file_name()) {
            paths.push(self.resolve(parent).join(name));
        }
        paths.dedup();

        let mut copies = Vec::new();
        for path in paths {
            let place = input_path(&place_in_workspace(&path));
            if self.workspace.entry(at).kind() == EntryKind::Directory {
                let tree = CopyPaths::new(spec, Some(self)).tree_of(&self.workspace, &node);
                copies.push(InputFile::of_tree(tree, place));
            } else {
                copies.extend(part_of(self.workspace.tree(at), at.position, place));
            }
        }
        copies
    }
}

/// The path of an input at this place, which is relative to `/zg`.
pub(super) fn input_path(place: &Path) -> Vec<u8> {
    [b"zg/", place.as_os_str().as_bytes()].concat()
}

/// A layer with one symlink at `path`, which leads to the worker's directory of that name.
fn symlink_layer(path: &Path) -> Tree<TreeBytes> {
    let mut to = TreeWriter::new(0);
    let mut directory = 0;

    let mut names = path.iter().skip(1).peekable();
    while let Some(name) = names.next() {
        to.set_state(directory, EntryState::Passed, 0.into());
        to.open_directory(directory);
        let child = match names.peek() {
            Some(_) => to.add_directory(name.as_bytes(), 0, 0o755),
            None => to.add_symlink(name.as_bytes(), 0, path.as_os_str().as_bytes()),
        };
        to.close_directory(directory);
        directory = child;
    }
    Tree::decode_layer(TreeBytes(Arc::new(to.finish_layer()))).expect("the path was checked")
}

/// The relative path that leads from a directory to another path.
fn relative_path(from: &Path, to: &Path) -> PathBuf {
    let common = from.iter().zip(to).take_while(|(a, b)| a == b).count();
    let up = from.iter().skip(common).map(|_| "..".as_ref());

    let path: PathBuf = up.chain(to.iter().skip(common)).collect();
    if path.as_os_str().is_empty() {
        ".".into()
    } else {
        path
    }
}

#[cfg(test)]
mod tests {
    use wire::workspace::WorkspaceRoot;

    use super::*;

    /// A project in an unshared home, with an alias and a shared subdirectory.
    fn a_spec() -> JobSpec {
        let root = |path: &str, real: &str| WorkspaceRoot {
            path: path.into(),
            real: real.into(),
        };

        let mut spec = JobSpec::default();
        spec.project.is_copy = true;
        spec.project.workspace = Some(JobWorkspace {
            project_dir: Some(b"/home/ann/p".to_vec()),
            home: Some(b"/home/ann".to_vec()),
            roots: vec![root("/home/ann", "/home/ann"), root("/link", "/home/ann/p")],
            in_place: vec![b"/home/ann/p/nfs".to_vec()],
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
        spec.project.project_dir = Some(b"/p".to_vec());
        spec.project.mounts.push(JobMount {
            path: b"/data".to_vec(),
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

    #[test]
    fn a_shared_directory_becomes_a_symlink() {
        let mut workspace = Workspace::default();
        workspace.push(symlink_layer(Path::new("/home/ann/p/nfs")));
        let top = workspace.find(Path::new("/")).node().expect("the root");

        let tree = CopyPaths::new(&a_spec(), None).tree_of(&workspace, &top);
        let tree = Tree::decode(tree).expect("a tree");
        let at = tree.find_path(b"home/ann/p/nfs").expect("it was copied");
        assert_eq!(tree.target(&tree.entries()[at]), b"/home/ann/p/nfs");
    }
}
