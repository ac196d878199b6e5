//! Compiles the Python modules of an environment that have no bytecode, while the environment is
//! uploaded.
//!
//! uv writes no bytecode when it installs packages. Locally, the first import makes up for that. On
//! a cluster, every chunk would compile again, because its changes to an environment are not kept.

use std::ffi::OsStr;

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;

use rustix::fs::{Access, access};

use super::software::libraries;
use crate::tree::CacheFile;

/// One process is started per this many modules, up to one for each CPU.
const MODULES_PER_PROCESS: usize = 50;

/// The modules of an environment that lack bytecode.
#[derive(Default)]
pub(crate) struct Compilation(Vec<Library>);

struct Library {
    path: PathBuf,
    /// The environment's own interpreter.
    python: PathBuf,
    modules: Vec<PathBuf>,
}

impl Compilation {
    pub(super) fn find(environment: &Path) -> Self {
        let mut found = Vec::new();
        for path in libraries(environment) {
            let record = record_of(&path);
            if record.0.is_none() || record.read() == Some(state_of(&path)) {
                continue;
            }
            let Some((python, ending)) = python_of(environment, &path).zip(ending_of(&path)) else {
                continue;
            };

            let mut modules = Vec::new();
            find_modules(&path, &ending, &mut modules);
            if modules.is_empty() {
                record.write(state_of(&path));
            } else {
                found.push(Library {
                    path,
                    python,
                    modules,
                });
            }
        }
        Self(found)
    }

    pub(crate) fn module_count(&self) -> usize {
        self.0.iter().map(|library| library.modules.len()).sum()
    }

    pub(crate) fn run(&self) -> io::Result<()> {
        for Library {
            path,
            python,
            modules,
        } in &self.0
        {
            // If a background upload is compiling, little is left to do after it.
            let lock = CacheFile::new("compiling", path.as_os_str().as_bytes()).open_lock();
            let _lock = lock.filter(|file| file.lock().is_ok());

            let compiled = run(python, path, modules);
            // Some modules never compile. They are tried again only when the packages change.
            record_of(path).write(state_of(path));
            compiled?;
        }
        Ok(())
    }
}

/// The file with the state in which a library was last compiled.
fn record_of(library: &Path) -> CacheFile {
    CacheFile::new("compiled", library.as_os_str().as_bytes())
}

/// Returns a fingerprint of a library, which changes when a package is installed or removed.
fn state_of(library: &Path) -> Vec<u8> {
    let packages = library.join("site-packages").metadata();
    let state = packages.map(|it| (it.ino(), it.ctime(), it.ctime_nsec()));
    format!("{:?}", state.ok()).into_bytes()
}

/// The real path of the interpreter. When started by that path, it reads no settings from the
/// environment.
fn python_of(environment: &Path, library: &Path) -> Option<PathBuf> {
    let name = library.file_name()?;
    let real = environment.join("bin").join(name).canonicalize().ok()?;
    let is_python = real.file_name()?.as_bytes().starts_with(b"python");
    is_python.then_some(real)
}

/// The suffix of CPython's bytecode file names for a library such as `lib/python3.12`.
fn ending_of(library: &Path) -> Option<String> {
    let version = library.file_name()?.to_str()?.strip_prefix("python")?;
    let digits: String = version.chars().filter(char::is_ascii_digit).collect();
    Some(format!(".cpython-{digits}.pyc"))
}

/// Adds the modules below a directory that have no bytecode. Symlinks are not followed.
fn find_modules(directory: &Path, ending: &str, modules: &mut Vec<PathBuf>) {
    let cache = directory.join("__pycache__");
    for entry in directory.read_dir().into_iter().flatten().flatten() {
        let Ok(kind) = entry.file_type() else {
            continue;
        };
        let name = entry.file_name();
        // The compiler reads one path from each line.
        if name.as_bytes().contains(&b'\n') {
            continue;
        }

        if kind.is_dir() && name != "__pycache__" {
            find_modules(&entry.path(), ending, modules);
        } else if let Some(stem) = name.as_bytes().strip_suffix(b".py") {
            let bytecode = cache.join(OsStr::from_bytes(&[stem, ending.as_bytes()].concat()));
            if kind.is_file() && !bytecode.exists() && !cache.is_symlink() {
                modules.push(entry.path());
            }
        }
    }
}

fn run(python: &Path, library: &Path, modules: &[PathBuf]) -> io::Result<()> {
    access(library.join("site-packages"), Access::WRITE_OK)?;

    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let count = cpus.min(modules.len().div_ceil(MODULES_PER_PROCESS));
    let mut compilers = Vec::new();
    for first in 0..count {
        compilers.push(start(python, modules.iter().skip(first).step_by(count)));
    }

    // A compiler fails if one module has a syntax error, as examples in tests do.
    for compiler in compilers {
        compiler?.wait()?;
    }
    Ok(())
}

fn start<'a>(python: &Path, modules: impl Iterator<Item = &'a PathBuf>) -> io::Result<Child> {
    // In isolated mode and without `site`, Python runs no code from the environment's packages.
    let mut compiler = Command::new(python)
        .args([
            "-I",
            "-S",
            "-X",
            "utf8",
            "-m",
            "compileall",
            "-qq",
            "-i",
            "-",
        ])
        .env_remove("SOURCE_DATE_EPOCH")
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;

    let mut list = Vec::new();
    for module in modules {
        list.extend(module.as_os_str().as_bytes());
        list.push(b'\n');
    }
    let mut input = compiler.stdin.take().expect("it is piped");
    input.write_all(&list)?;
    Ok(compiler)
}
