//! Finds the software environments of a job, and their dependencies outside the environment.
//!
//! This only affects which files are stored early. A program that needs more files requests them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use job::{is_system_software, without_dots};
use wire::job::SystemPython;

/// The directories of conda's base environment with its downloads and the other environments.
const NOT_OF_BASE: [&str; 2] = ["pkgs", "envs"];

/// The Python from which a venv was made.
pub(crate) enum Interpreter {
    /// A system Python, which the workers must have.
    OfSystem(SystemPython),
    /// A separately installed Python, with the typed path and the real path of its installation.
    Installed(BTreeSet<PathBuf>),
}

/// True for a venv or a conda environment.
pub(crate) fn is_environment(path: &Path) -> bool {
    path.join("pyvenv.cfg").is_file() || path.join("conda-meta").is_dir()
}

/// True for a directory that is inside an environment, but is not part of it.
pub(crate) fn is_apart_from_environment(path: &Path) -> bool {
    NOT_OF_BASE.iter().any(|name| path.ends_with(name))
        && path.with_file_name("conda-meta").is_dir()
}

/// The environments that this shell has activated. conda's base is active in most shells, whatever
/// the work is.
pub(crate) fn active_environments() -> impl Iterator<Item = PathBuf> {
    let paths = ["VIRTUAL_ENV", "CONDA_PREFIX"].map(std::env::var_os);
    let paths = paths.into_iter().flatten().map(PathBuf::from);
    paths.filter(|path| {
        path.is_absolute() && is_environment(path) && !path.join("condabin").is_dir()
    })
}

/// The directory in which a program is installed. pyenv's programs are in `shims`.
pub(crate) fn prefix_of(program: &Path) -> Option<&Path> {
    let directory = program.parent()?;
    if directory.ends_with("bin") || directory.ends_with("shims") {
        directory.parent()
    } else {
        Some(directory)
    }
}

/// Returns the interpreter of a venv, or `None` if the environment is not a venv.
pub(crate) fn interpreter_of(venv: &Path) -> Option<Interpreter> {
    let settings = fs::read_to_string(venv.join("pyvenv.cfg")).ok()?;
    let mut settings = settings.lines().filter_map(|line| line.split_once('='));
    let (_, home) = settings.find(|(key, _)| key.trim() == "home")?;
    let home = Path::new(home.trim());

    let library = libraries(venv).next()?;
    let version = library.file_name()?.to_str()?.strip_prefix("python")?;

    // The first file outside the venv that its symlinks lead to. A venv may also have a copy
    // instead.
    let symlinks = std::iter::successors(Some(venv.join("bin/python")), |symlink| {
        Some(symlink.parent()?.join(symlink.read_link().ok()?))
    });
    let outside = symlinks.take(40).find(|path| !path.starts_with(venv));
    let path = outside.unwrap_or_else(|| home.join(format!("python{version}")));
    let real = path.canonicalize().unwrap_or_else(|_| path.clone());

    if is_system_software(&real) {
        let path = if is_system_software(&path) {
            path
        } else {
            real
        };
        return Some(Interpreter::OfSystem(SystemPython {
            path: path.into_os_string().into_encoded_bytes().into(),
            version: version.to_owned(),
        }));
    }

    // These paths come from a file in the project, so they count only if they really are Python
    // installations.
    let prefixes = [real.ancestors().nth(2), home.parent()]
        .into_iter()
        .flatten();
    let prefixes = prefixes.filter(|prefix| prefix.is_absolute() && is_python(prefix));
    Some(Interpreter::Installed(prefixes.map(without_dots).collect()))
}

/// True for the prefix of a Python, such as one that pyenv or uv has installed. `~/.local` may be
/// such a prefix, but contains much more.
pub(crate) fn is_python(prefix: &Path) -> bool {
    !prefix.ends_with(".local") && libraries(prefix).any(|library| library.join("os.py").is_file())
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// The directories `lib/python3.N` of an environment.
pub(crate) fn libraries(environment: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(&environment.join("lib"))
        .filter(|path| !path.is_symlink() && path.join("site-packages").is_dir())
}

/// The directories outside an environment from which it imports packages.
pub(crate) fn editables(environment: &Path) -> BTreeSet<PathBuf> {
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
