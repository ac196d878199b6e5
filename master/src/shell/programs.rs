//! The copies of programs in a data directory, one for each build.
//!
//! They let a master continue with the build of its log after another one was installed. Programs
//! of different builds start each other, so the names in this file never change: the paths, the
//! options and the environment variable.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use node::program::RUNNING;
use node::settings::KEPT_FOR_VARIABLE;
use node::trial::{memory_file, try_program};
use rustix::fs::{Access, AtFlags, CWD};
use wire::{BuildName, Role};

use super::snapshot;
use crate::config::compiled_build;

const DIR: &str = "programs";
/// The file that names the build of a log without a snapshot.
const BUILD: &str = "BUILD";
/// The option that makes a master print its build.
pub const PRINT_BUILD: &str = "--build";
/// The option that makes a master load a snapshot from its standard input. If that fails, the
/// master prints the reason and exits with an error.
pub const CHECK_SNAPSHOT: &str = "--check-snapshot";
/// Number of programs that are kept besides the installed program and the running program.
const OTHERS_KEPT: usize = 2;
/// If this environment variable is set, a hard link replaces the copy. That is safe only if the
/// installed file is never overwritten in place, as with cargo.
const LINK_VARIABLE: &str = "ZG_LINK_PROGRAM";
/// A test creates another build by appending this text and a suffix to the file of the program.
const SUFFIX_MARK: &str = "\nbuild suffix: ";

/// The build of this program.
pub fn own_build() -> &'static BuildName {
    static OWN: LazyLock<BuildName> = LazyLock::new(|| {
        let suffixed = || {
            let file = File::open(RUNNING).ok()?;
            let mut tail = [0; 64];
            file.read_exact_at(&mut tail, file.metadata().ok()?.len().checked_sub(64)?)
                .ok()?;
            format!(
                "{}.{}",
                compiled_build(),
                String::from_utf8_lossy(&tail).rsplit_once(SUFFIX_MARK)?.1
            )
            .parse()
            .ok()
        };
        suffixed().unwrap_or_else(compiled_build)
    });
    &OWN
}

/// The build that was installed when this process was started.
pub(super) fn installed_build() -> BuildName {
    std::env::var(KEPT_FOR_VARIABLE)
        .ok()
        .and_then(|name| name.parse().ok())
        .unwrap_or_else(|| own_build().clone())
}

/// The build that must run in this data directory. `None` before the first start.
pub fn build_of(dir: &Path) -> Option<BuildName> {
    let of_snapshot = snapshot::header(dir).map(|header| header.successor);
    of_snapshot.or_else(|| {
        fs::read_to_string(dir.join(BUILD))
            .ok()?
            .trim()
            .parse()
            .ok()
    })
}

/// Sets the build that runs while there is no snapshot.
pub(super) fn set_first_build(dir: &Path, build: &BuildName) -> io::Result<()> {
    node::disk::replace_file(&dir.join(BUILD), format!("{build}\n").as_bytes(), 0o644)
}

pub fn program_path(dir: &Path, build: &BuildName) -> PathBuf {
    dir.join(DIR).join(build.as_str())
}

/// Copies the running program into the data directory, unless less than `free_bytes_min` would be
/// left.
pub(super) fn keep_own(dir: &Path, free_bytes_min: u64) -> io::Result<()> {
    let path = program_path(dir, own_build());
    let fresh = dir.join(DIR).join("new");
    // The open file stays the same even if another program is installed meanwhile.
    let mut own = File::open(RUNNING)?;
    if File::open(&path)
        .and_then(|kept| has_same_bytes(&kept, &File::open(RUNNING)?))
        .unwrap_or(false)
    {
        return Ok(());
    }

    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir.join(DIR))?;
    let _ = fs::remove_file(&fresh);
    remove_old(dir)?;

    let link = || rustix::fs::linkat(CWD, RUNNING, CWD, &fresh, AtFlags::SYMLINK_FOLLOW);
    if std::env::var_os(LINK_VARIABLE).is_none() || link().is_err() {
        if node::disk::free_bytes(dir) < free_bytes_min.saturating_add(own.metadata()?.len()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut copy = File::options()
            .write(true)
            .create_new(true)
            .mode(0o700)
            .open(&fresh)?;
        io::copy(&mut own, &mut copy)
            .and_then(|_| copy.sync_all())
            .inspect_err(|_| drop(fs::remove_file(&fresh)))?;
    }

    fs::rename(&fresh, &path)?;
    File::open(dir.join(DIR))?.sync_all()?;
    File::open(dir)?.sync_all()
}

fn has_same_bytes(one: &File, other: &File) -> io::Result<bool> {
    let a = one.metadata()?;
    let b = other.metadata()?;
    if a.len() != b.len() || (a.dev(), a.ino()) == (b.dev(), b.ino()) {
        return Ok(a.len() == b.len());
    }
    let [mut one, mut other] =
        [one, other].map(|file| BufReader::with_capacity(wire::limit::MIB, file));
    loop {
        let a = one.fill_buf()?;
        let b = other.fill_buf()?;
        let length = a.len().min(b.len());
        if length == 0 || a[..length] != b[..length] {
            return Ok(a.is_empty() && b.is_empty());
        }
        one.consume(length);
        other.consume(length);
    }
}

fn remove_old(dir: &Path) -> io::Result<()> {
    let needed = [build_of(dir), Some(own_build().clone())]
        .map(|build| build.map(|it| program_path(dir, &it)));
    let files = fs::read_dir(dir.join(DIR))?
        .flatten()
        .filter(|file| !needed.contains(&Some(file.path())));
    let mut others: Vec<_> = files
        .filter_map(|file| Some((file.metadata().ok()?.ctime(), file.path())))
        .collect();
    others.sort();
    others
        .iter()
        .rev()
        .skip(OTHERS_KEPT)
        .try_for_each(|(_, path)| fs::remove_file(path))
}

/// A kept program that can be started.
#[derive(Debug)]
pub struct KeptProgram {
    build: BuildName,
    path: PathBuf,
    /// An in-memory copy of the program, used if the program's file system does not allow
    /// execution.
    _in_memory: Option<File>,
}

impl KeptProgram {
    /// Opens the kept program of a build. Fails if the copy is missing, does not start, or is
    /// another build.
    pub fn open(dir: &Path, build: &BuildName) -> io::Result<Self> {
        let mut path = std::path::absolute(program_path(dir, build))?;
        let mut file = File::open(&path)?;
        let mut _in_memory = None;
        if rustix::fs::access(&path, Access::EXEC_OK).is_err() {
            let copy = _in_memory.insert(memory_file()?);
            io::copy(&mut file, copy)?;
            path = format!("/proc/self/fd/{}", copy.as_raw_fd()).into();
        }
        let program = Self {
            build: build.clone(),
            path,
            _in_memory,
        };
        try_program(
            program.command(Role::Master).arg(PRINT_BUILD),
            &[],
            build.as_str(),
        )
        .map_err(io::Error::other)?;
        Ok(program)
    }

    /// The command that runs a role. It works only while `self` exists.
    pub fn command(&self, role: Role) -> Command {
        let mut command = Command::new(&self.path);
        let installed = installed_build();
        command
            .arg0(format!("zg-{role}"))
            .env_remove(KEPT_FOR_VARIABLE);
        if self.build != installed {
            command.env(KEPT_FOR_VARIABLE, installed.as_str());
        }
        command
    }
}
