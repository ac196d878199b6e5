//! The software that a job takes along: environments, their interpreters and editable packages, and
//! other prefixes.
//!
//! Each is mounted at the path that it has here, because scripts, libraries and settings contain
//! that path.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};

use client::escape::quoted;
use client::quantity::size_text;
use client::report::Failure;
use client::{FileSet, JobRequest, LinkRule, WalkRules};
use wire::job::{
    FilePlace, MountKind, SystemPython, WORK_DIRECTORY, can_be_covered, is_of_system,
    is_system_software,
};

use super::folder::{DEFAULT_SIZE_MAX, FolderFiles, add_sources, is_apart, is_cluster};
use super::named::NamedPaths;
use super::{Here, PlannedTree, ProjectPlan, mount};
use crate::command::is_executable;
use crate::local::LocalInput;

/// The directories of conda's base environment with its downloads and the other environments.
const NOT_OF_BASE: [&str; 2] = ["pkgs", "envs"];

pub(super) struct SoftwareSet<'a> {
    here: &'a Here,
    /// False for a job in an image.
    can_mount: bool,
    /// Directories that are sent completely, by their real paths, with all paths at which they
    /// appear.
    whole: BTreeMap<PathBuf, BTreeSet<PathBuf>>,
    /// Those of `--software`, in order.
    prefixes: Vec<PathBuf>,
    /// The directories from which Python imports: those of editable packages, and of `PYTHONPATH`.
    editables: BTreeSet<PathBuf>,
    /// Directories that are sent like the folder, without what they ignore.
    sources: BTreeMap<PathBuf, FileSet>,
    interpreters: Vec<SystemPython>,
    notes: Vec<String>,
}

/// True for a venv or a conda environment.
pub(super) fn is_environment(path: &Path) -> bool {
    path.join("pyvenv.cfg").is_file() || path.join("conda-meta").is_dir()
}

fn is_conda_base(path: &Path) -> bool {
    path.join("conda-meta").is_dir()
        && NOT_OF_BASE
            .iter()
            .chain(&["condabin"])
            .any(|name| path.join(name).is_dir())
}

/// The environment that an absolute path lies in.
fn environment_of(path: &Path) -> Option<&Path> {
    path.ancestors().find(|above| is_environment(above))
}

impl<'a> SoftwareSet<'a> {
    pub(super) fn new(here: &'a Here, can_mount: bool) -> Self {
        let (whole, prefixes, editables, sources, interpreters, notes) = Default::default();
        Self {
            here,
            can_mount,
            whole,
            prefixes,
            editables,
            sources,
            interpreters,
            notes,
        }
    }

    /// Adds a directory of `--software`.
    pub(super) fn add_prefix(&mut self, typed: &Path) -> Result<(), Failure> {
        let refused = |why: &str| Failure::usage(format!("--software {}: {why}", typed.display()));
        let path = self.here.absolute(typed);
        if !typed
            .metadata()
            .map_err(|error| Failure::unreadable(typed, &error))?
            .is_dir()
        {
            return Err(refused("it is not a directory").hint("Name the directory above bin"));
        }
        if !self.can_mount {
            return Err(
                refused("an image brings its own software").hint("Remove --software or --image")
            );
        }
        if path == self.here.path || !can_be_covered(&path) {
            let hint = "Install the software in a directory of its own, outside /usr";
            return Err(refused("this directory cannot be replaced on a worker").hint(hint));
        }
        self.add_whole(&path)?;
        self.prefixes.push(path);
        Ok(())
    }

    /// Takes the inputs that are environments in the folder, which work only at their own paths.
    /// Returns true if there are any.
    pub(super) fn take_inputs(&mut self, inputs: &mut Vec<LocalInput>) -> Result<bool, Failure> {
        let mut is_any_inside = false;
        for input in std::mem::take(inputs) {
            let path = self.here.absolute(&input.path);
            let is_software = is_environment(&path) && self.add_environment(&path)?;
            if is_software && input.is_unplaced && path.starts_with(&self.here.path) {
                is_any_inside = true;
            } else {
                inputs.push(input);
            }
        }
        Ok(is_any_inside)
    }

    /// Adds the environments that the command uses, and removes their files from `named`. Returns
    /// true if it names one by a relative path.
    pub(super) fn add_defaults(
        &mut self,
        named: &mut NamedPaths,
        has_folder: bool,
    ) -> Result<bool, Failure> {
        // A tool of pipx is a link into its venv.
        if let Some((_, path)) = named
            .program_found
            .as_mut()
            .filter(|(_, path)| environment_of(path).is_none())
            && let Some(real) = path
                .canonicalize()
                .ok()
                .filter(|real| environment_of(real).is_some())
        {
            named.programs.insert(real.clone());
            *path = real;
        }
        if named
            .program_found
            .as_ref()
            .is_some_and(|(name, _)| self.find_program(name).is_some())
        {
            named.programs.clear();
        }
        let inside = named.inside.iter().map(|inner| self.here.path.join(inner));
        let relative: Vec<PathBuf> = inside
            .chain(named.program_outside.clone())
            .chain(named.used_environments.clone())
            .collect();
        let outside = named
            .outside
            .iter()
            .map(|(path, _)| path)
            .filter(|path| path.exists());
        let paths = relative.iter().chain(&named.programs).chain(outside);
        let mut used: BTreeSet<PathBuf> = paths
            .filter_map(|path| environment_of(path))
            .map(Path::to_owned)
            .collect();
        let active = ["VIRTUAL_ENV", "CONDA_PREFIX"]
            .map(|name| std::env::var_os(name).map(|path| self.here.absolute(path.as_ref())));
        for environment in active
            .into_iter()
            .flatten()
            .filter(|path| is_environment(path))
        {
            let is_called = named
                .bare
                .iter()
                .any(|word| is_executable(&environment.join("bin").join(word)));
            let is_replaced =
                is_conda_base(&environment) && !(used.is_empty() && self.whole.is_empty());
            if (has_folder || is_called) && !is_replaced {
                used.insert(environment);
            }
        }
        used.retain(|environment| !self.here.path.starts_with(environment));
        for environment in &used {
            if is_conda_base(environment) && !self.has(environment) {
                let path = quoted(environment);
                self.notes.push(format!(
                    "conda's base environment is not sent by default; to send it, add --software {path}"
                ));
            } else {
                self.add_environment(environment)?;
            }
        }
        let is_sent = |path: &Path| used.iter().any(|environment| path.starts_with(environment));
        named
            .inside
            .retain(|inner| !is_sent(&self.here.path.join(inner)));
        named
            .parents
            .retain(|inner| !is_sent(&self.here.path.join(inner)));
        named
            .program_inside
            .take_if(|inner| is_sent(&self.here.path.join(inner)));
        named.program_outside.take_if(|path| is_sent(path));
        Ok(relative.iter().any(|path| is_sent(path)))
    }

    /// Adds the directory of a program that was typed as `../NAME`, because the program may use its
    /// neighbours.
    pub(super) fn add_program(&mut self, program: &Path, can_place: bool) -> Result<(), Failure> {
        let directory = program.parent().expect("a file has a directory");
        if self.has(program) && can_place {
            return Ok(());
        }
        if !self.can_mount || !can_place || !can_be_covered(directory) {
            let message = format!(
                "the program {} is outside this folder, and cannot be sent to its path",
                program.display()
            );
            return Err(Failure::usage(message)
                .hint("Copy it into this folder, or run zg in its directory"));
        }
        if !self.add_sources(directory)? {
            self.sources
                .insert(directory.to_owned(), FileSet::default());
        }
        let (set, name) = (
            self.sources.get_mut(directory).expect("added above"),
            program.file_name().expect("it is a file"),
        );
        set.add(name.as_ref(), program, &WalkRules::default())?;
        set.make_executable(name.as_ref());
        Ok(())
    }

    /// Returns false if the environment cannot be mounted, so that the workers need their own.
    fn add_environment(&mut self, path: &Path) -> Result<bool, Failure> {
        let is_possible = can_be_covered(path) || path.starts_with(&self.here.path);
        if is_possible {
            self.add_whole(path)?;
        } else {
            self.notes.push(format!(
                "{} is in a directory of the system, so the workers need their own",
                path.display()
            ));
        }
        Ok(is_possible)
    }

    fn add_whole(&mut self, path: &Path) -> Result<(), Failure> {
        let real = path
            .canonicalize()
            .map_err(|error| Failure::unreadable(path, &error))?;
        let is_new = !self.whole.contains_key(&real);
        self.whole
            .entry(real.clone())
            .or_default()
            .extend([path.to_owned(), real.clone()]);
        if is_new && is_environment(path) {
            self.editables.extend(editables(&real));
            self.add_interpreter(path)?;
        }
        Ok(())
    }

    /// Adds the Python that a venv was made from, or requires it of the workers if it is the
    /// system's.
    fn add_interpreter(&mut self, venv: &Path) -> Result<(), Failure> {
        let Ok(settings) = fs::read_to_string(venv.join("pyvenv.cfg")) else {
            return Ok(());
        };
        let is_home = |(key, _): &(&str, &str)| key.trim() == "home";
        let home = settings
            .lines()
            .filter_map(|line| line.split_once('='))
            .find(is_home)
            .map(|(_, home)| Path::new(home.trim()));
        let version = libraries(venv).find_map(|library| {
            Some(
                library
                    .file_name()?
                    .to_str()?
                    .strip_prefix("python")?
                    .to_owned(),
            )
        });
        let (Some(home), Some(version)) = (home, version) else {
            return Ok(());
        };
        // The first file outside the venv that its links lead to. A venv may also have a copy.
        let links = std::iter::successors(Some(venv.join("bin/python")), |link| {
            Some(link.parent()?.join(link.read_link().ok()?))
        });
        let outside = links.take(40).find(|path| !path.starts_with(venv));
        let path = outside.unwrap_or_else(|| home.join(format!("python{version}")));
        let real = path.canonicalize().unwrap_or_else(|_| path.clone());
        if is_system_software(&real) {
            let path = if is_system_software(&path) {
                path
            } else {
                real
            };
            self.interpreters.push(SystemPython {
                path: path.into_os_string().into_encoded_bytes(),
                version,
            });
            return Ok(());
        }
        for prefix in [real.ancestors().nth(2), home.parent()]
            .into_iter()
            .flatten()
        {
            if prefix
                .join("lib")
                .join(format!("python{version}/os.py"))
                .is_file()
            {
                self.add_environment(&self.here.absolute(prefix))?;
            }
        }
        Ok(())
    }

    /// True if this path is sent.
    pub(super) fn has(&self, path: &Path) -> bool {
        self.whole
            .values()
            .flatten()
            .any(|directory| path.starts_with(directory))
    }

    pub(super) fn has_environment(&self) -> bool {
        self.whole.keys().any(|path| is_environment(path))
    }

    /// Adds the directories of the job's `PYTHONPATH`, like editable packages.
    pub(super) fn add_python_path(&mut self, request: &JobRequest) {
        let own = request
            .env
            .iter()
            .rfind(|variable| variable.name.0 == b"PYTHONPATH");
        let value = own
            .and_then(|variable| variable.value.as_ref())
            .map(|value| value.as_os_str().to_owned());
        let value = value
            .or_else(|| std::env::var_os("PYTHONPATH"))
            .unwrap_or_default();
        let directories = std::env::split_paths(&value).map(|path| self.here.absolute(&path));
        self.editables
            .extend(directories.filter(|path| *path != self.here.path && path.is_dir()));
    }

    pub(super) fn has_editables(&self) -> bool {
        !self.editables.is_empty()
    }

    /// The first program with this name in a directory of `--software`.
    pub(super) fn find_program(&self, name: &OsStr) -> Option<PathBuf> {
        self.prefixes
            .iter()
            .map(|prefix| prefix.join("bin").join(name))
            .find(|path| is_executable(path))
    }

    /// Adds the editable packages. `is_placed` means that the folder appears at its own path.
    pub(super) fn add_editables(
        &mut self,
        folder: &mut FolderFiles<'_>,
        is_placed: bool,
    ) -> Result<(), Failure> {
        for directory in self.editables.clone() {
            let is_sent = match self.here.locate(&directory) {
                _ if self.has(&directory) || is_of_system(&directory) => true,
                FilePlace::Inside(inner) if is_placed => folder.add_package(&inner)?,
                _ if self
                    .sources
                    .keys()
                    .any(|above| directory.starts_with(above)) =>
                {
                    true
                }
                _ => can_be_covered(&directory) && self.add_sources(&directory)?,
            };
            if !is_sent {
                let option = if directory == self.here.path {
                    "--input .".into()
                } else {
                    format!("--software {}", quoted(&directory))
                };
                self.notes.push(format!(
                    "the Python modules in {} are not sent; to send them, add {option}",
                    directory.display()
                ));
            }
        }
        Ok(())
    }

    /// Returns false if the directory is too large, or has the user's home in it.
    fn add_sources(&mut self, directory: &Path) -> Result<bool, Failure> {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        if std::env::home_dir().is_some_and(|home| real(&home).starts_with(real(directory))) {
            return Ok(false);
        }
        let mut set = FileSet::default();
        if add_sources(
            &mut set,
            [Path::new(""), directory],
            &is_apart,
            Some(DEFAULT_SIZE_MAX),
            true,
        )?
        .is_too_large
        {
            self.notes.push(format!(
                "{} has more than {}",
                directory.display(),
                size_text(DEFAULT_SIZE_MAX)
            ));
            return Ok(false);
        }
        self.sources.insert(directory.to_owned(), set);
        Ok(true)
    }

    pub(super) fn finish(mut self, plan: &mut ProjectPlan, is_placed: bool) -> Result<(), Failure> {
        let kept: Vec<PathBuf> = self
            .whole
            .values()
            .flatten()
            .chain(self.sources.keys())
            .cloned()
            .collect();
        let mut trees = Vec::new();
        for (real, paths) in std::mem::take(&mut self.whole) {
            let is_base = is_conda_base(&real);
            let is_of_conda =
                |path: &Path| is_base && NOT_OF_BASE.iter().any(|name| path == real.join(name));
            let skips = |path: &Path, metadata: &Metadata| {
                is_of_conda(path) || metadata.is_dir() && is_cluster(path)
            };
            let rules = WalkRules {
                links: LinkRule::FollowLeaving(&kept),
                skips: Some(&skips),
                is_lenient: true,
                ..WalkRules::default()
            };
            let mut set = FileSet::default();
            set.add(Path::new(""), &real, &rules)?;
            trees.push((real, paths, set));
            plan.project.architecture = Some(std::env::consts::ARCH.into());
        }
        trees.extend(
            std::mem::take(&mut self.sources)
                .into_iter()
                .map(|(path, set)| (path.clone(), [path].into(), set)),
        );
        plan.project.mounts.extend(
            self.prefixes
                .iter()
                .map(|prefix| mount(prefix, MountKind::Prefix)),
        );
        for (root, mut paths, set) in trees {
            // If the folder cannot have its own path, relative paths must still lead to the
            // software in it.
            let inner = paths
                .iter()
                .filter_map(|path| path.strip_prefix(&self.here.path).ok());
            let in_work: Vec<PathBuf> = inner
                .map(|inner| Path::new(WORK_DIRECTORY).join(inner))
                .collect();
            paths.retain(|path| can_be_covered(path));
            paths.extend(in_work.into_iter().filter(|path| {
                !is_placed && !can_be_covered(&self.here.path) && path != Path::new(WORK_DIRECTORY)
            }));
            let others = paths.iter().filter(|path| !self.prefixes.contains(path));
            plan.project
                .mounts
                .extend(others.map(|path| mount(path, MountKind::Software)));
            let paths = paths
                .into_iter()
                .map(|path| FilePlace::Outside(path).input_path())
                .collect();
            plan.trees.push(PlannedTree {
                paths,
                title: Some(self.here.shown(&root)),
                root,
                set,
            });
        }
        plan.project.interpreters = self.interpreters;
        plan.notes.append(&mut self.notes);
        Ok(())
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// The directories `lib/python3.N` of an environment.
fn libraries(environment: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(&environment.join("lib"))
        .filter(|path| !path.is_symlink() && path.join("site-packages").is_dir())
}

/// The directories outside an environment from which it imports packages.
fn editables(environment: &Path) -> BTreeSet<PathBuf> {
    let (mut found, mut projects) = (BTreeSet::new(), Vec::new());
    for entry in libraries(environment).flat_map(|library| entries(&library.join("site-packages")))
    {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
        if name.ends_with(".pth") {
            found.extend(
                read(&entry)
                    .lines()
                    .filter(|line| line.starts_with('/'))
                    .map(|line| PathBuf::from(line.trim_end())),
            );
        } else if name.starts_with("__editable__") && name.ends_with("_finder.py") {
            // setuptools maps each package to its directory, or to a module without its extension.
            let text = read(&entry);
            let texts = text
                .lines()
                .filter(|line| line.starts_with("MAPPING"))
                .flat_map(|line| line.split(['\'', '"']));
            let paths = texts.filter(|text| text.starts_with('/')).map(Path::new);
            found.extend(
                paths
                    .filter_map(|path| {
                        if path.is_dir() {
                            Some(path)
                        } else {
                            path.parent()
                        }
                    })
                    .map(Path::to_owned),
            );
        } else if name.ends_with(".dist-info") {
            let origin: serde_json::Value =
                serde_json::from_str(&read(&entry.join("direct_url.json"))).unwrap_or_default();
            let url = origin["url"]
                .as_str()
                .filter(|_| origin["dir_info"]["editable"] == true);
            projects.extend(
                url.and_then(|url| url.strip_prefix("file://"))
                    .map(|path| PathBuf::from(path.replace("%20", " "))),
            );
        }
    }
    // Other build tools import through hooks of their own.
    projects.retain(|project| !found.iter().any(|directory| directory.starts_with(project)));
    found.extend(projects);
    found
        .into_iter()
        .filter(|path| path.is_dir() && !path.starts_with(environment))
        .map(|path| path.components().collect())
        .collect()
}
