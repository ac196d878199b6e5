//! The files of the worker's machine that a job names as its standard streams. They are opened as
//! the job's user.

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::protocol::start::StartProgram;
use crate::rootfs::Sandbox;

/// The umask for the files of a job that does not specify one.
const UMASK_DEFAULT: u32 = 0o022;

/// Opens the file of `--host-stdin`.
pub(crate) fn open_input(sandbox: &Sandbox, path: &Path) -> Result<OwnedFd, Errno> {
    let file = sandbox.open_stream(path, OFlags::RDONLY)?;
    rustix::fs::fcntl_setfl(&file, OFlags::empty())?;
    Ok(file)
}

/// Opens the file of `--stdout` or `--stderr`.
pub(crate) fn open_output(
    sandbox: &Sandbox,
    path: &Path,
    start: &StartProgram,
) -> Result<OwnedFd, Errno> {
    let own_umask =
        rustix::process::umask(Mode::from_raw_mode(start.umask.unwrap_or(UMASK_DEFAULT)));
    let opened = open_creating(
        sandbox,
        path,
        OFlags::WRONLY | OFlags::CREATE | OFlags::APPEND,
    );
    rustix::process::umask(own_umask);
    let file = opened?;

    let found = rustix::fs::fstat(&file)?;
    let kind = FileType::from_raw_mode(found.st_mode);
    if start.streams.truncates && kind.is_file() && found.st_size > 0 {
        rustix::fs::ftruncate(&file, 0)?;
    }

    if !start.is_runtime() {
        rustix::fs::fcntl_setfl(&file, OFlags::APPEND)?;
        return Ok(file);
    }

    // This process copies the output of a container, and must not wait for a reader.
    let is_null = kind.is_char_device() && found.st_rdev == rustix::fs::makedev(1, 3);
    if is_null || is_plain(&file)? {
        Ok(file)
    } else {
        Err(Errno::NOTSUP)
    }
}

/// Opens a file, and creates the directories above it that are missing, as Slurm does.
fn open_creating(sandbox: &Sandbox, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    match (sandbox.open_stream(path, flags), path.parent()) {
        (Err(Errno::NOENT), Some(directory)) => {
            create_directory(sandbox, directory)?;
            sandbox.open_stream(path, flags)
        }
        (opened, _) => opened,
    }
}

fn create_directory(sandbox: &Sandbox, path: &Path) -> Result<(), Errno> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::NOENT)?;
    let parent = open_creating_directory(sandbox, parent)?;
    match rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o777)) {
        // Another chunk may have created the directory first.
        Err(Errno::EXIST) => Ok(()),
        created => created,
    }
}

fn open_creating_directory(sandbox: &Sandbox, path: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY;
    match sandbox.open_stream(path, flags) {
        Err(Errno::NOENT) => {
            create_directory(sandbox, path)?;
            sandbox.open_stream(path, flags)
        }
        opened => opened,
    }
}

/// True if this process may write to a file on behalf of the user who opened it.
fn is_plain(file: &OwnedFd) -> Result<bool, Errno> {
    let is_regular = FileType::from_raw_mode(rustix::fs::fstat(file)?.st_mode).is_file();
    // Kernel pseudo-files have no blocks, and check permissions on every write.
    Ok(is_regular && rustix::fs::fstatfs(file)?.f_blocks > 0)
}

/// The current run's `--stderr` file, if it is a plain file. It is the first place where the user
/// looks for errors.
#[derive(Default)]
pub(crate) struct ErrorFile(Option<OwnedFd>);

impl ErrorFile {
    pub(crate) fn of(start: &StartProgram, stderr: &OwnedFd) -> Self {
        let is_kept = start.streams.stderr_file.is_some() && is_plain(stderr) == Ok(true);
        Self(is_kept.then(|| stderr.try_clone().ok()).flatten())
    }

    /// Like `of` for a run with checkpoints, but also accepts the pipe to the spool file.
    pub(crate) fn for_saves(start: &StartProgram, stderr: &OwnedFd) -> Self {
        match (start.has_checkpoints, &start.streams.stderr_file) {
            (false, _) => Self::default(),
            (true, Some(_)) => Self::of(start, stderr),
            (true, None) => Self(stderr.try_clone().ok()),
        }
    }

    /// Appends a line. If that fails, the run's result still has the cause.
    pub(crate) fn note(&self, line: &str) {
        if let Some(file) = &self.0 {
            let _ = rustix::io::write(file, line.as_bytes());
        }
    }
}
