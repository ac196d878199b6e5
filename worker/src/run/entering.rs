//! The helpers that prepare the files of a command, and then execute it.
//!
//! Each takes a directory, the program, and its complete `argv`.

use std::ffi::OsString;
use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::FromRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use content::workspace::ENVIRONMENT_MARKS;
use rustix::thread::{CapabilitySet, capabilities, set_capabilities, set_no_new_privs};
use sandbox::ATTACH_DESCRIPTOR;
use sandbox::outcome::{EXIT_CODE_NOT_FOUND, EXIT_CODE_NOT_STARTABLE};

/// The directories that programs expect to be able to create in a home.
const HOME_DIRECTORIES: [&str; 3] = [".cache", ".config", ".local"];

/// Calls `prepare` with the directory, and executes the command. Returns only if either fails.
pub(crate) fn main(prepare: fn(&Path) -> io::Result<()>, words: &[OsString]) -> ExitCode {
    let [directory, program, name, arguments @ ..] = words else {
        eprintln!("zg-worker: only a worker can start this helper");
        return ExitCode::FAILURE;
    };
    if let Err(error) = prepare(Path::new(directory)) {
        eprintln!("zg: cannot enter {}: {error}", directory.display());
        return EXIT_CODE_NOT_STARTABLE.into();
    }

    let error = Command::new(program).arg0(name).args(arguments).exec();
    eprintln!("zg: cannot run {}: {error}", program.display());
    match error.kind() {
        ErrorKind::NotFound => EXIT_CODE_NOT_FOUND.into(),
        _ => EXIT_CODE_NOT_STARTABLE.into(),
    }
}

/// `zg-worker enter`: enters a directory.
pub(crate) fn enter(directory: &Path) -> io::Result<()> {
    std::env::set_current_dir(directory)
}

/// `zg-worker attach`: has the live files mounted, and enters a directory there.
pub(crate) fn attach(directory: &Path) -> io::Result<()> {
    // SAFETY: the slot process has passed this socket, and nothing else uses it.
    let mut mounter = unsafe { UnixStream::from_raw_fd(ATTACH_DESCRIPTOR) };
    mounter.write_all(&[0])?;

    let mut reply = String::new();
    mounter.read_to_string(&mut reply)?;
    match &*reply {
        "\0" => enter(directory),
        "" => Err(io::Error::other("the live files were not mounted")),
        _ => Err(io::Error::other(reply)),
    }
}

/// `zg-worker protect`: makes the copy of a workspace read-only, apart from its environments and
/// the dot files of its home.
pub(crate) fn protect(directory: &Path) -> io::Result<()> {
    let home = std::env::home_dir().filter(|home| home.starts_with(directory));
    if let Some(home) = &home {
        for name in HOME_DIRECTORIES {
            fs::create_dir_all(home.join(name))?;
        }
    }

    let here = std::env::current_dir()?;
    remove_write_permissions(directory, |path, _| {
        let name = path.file_name().unwrap_or_default().as_encoded_bytes();
        let is_setting = path.parent() == home.as_deref() && name.starts_with(b".");
        let is_environment = ENVIRONMENT_MARKS.iter().any(|it| path.join(it).exists());
        (is_setting || is_environment) && !here.starts_with(path)
    })
}

/// `zg-worker seal`: forbids new files below a directory. Its files keep their permissions, because
/// an overlay would copy them for that change.
pub(crate) fn seal(directory: &Path) -> io::Result<()> {
    remove_write_permissions(directory, |_, metadata| metadata.is_file())
}

/// Afterwards, not even root can write the entries, unless they or their ancestors are exempt.
fn remove_write_permissions(
    directory: &Path,
    is_exempt: impl Fn(&Path, &Metadata) -> bool,
) -> io::Result<()> {
    let mut open = Vec::from_iter(directory.exists().then(|| directory.to_owned()));
    while let Some(path) = open.pop() {
        let metadata = path.symlink_metadata()?;
        if metadata.is_symlink() || is_exempt(&path, &metadata) {
            continue;
        }
        fs::set_permissions(&path, Permissions::from_mode(metadata.mode() & !0o222))?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                open.push(entry?.path());
            }
        }
    }

    let mut sets = capabilities(None)?;
    if sets.permitted.contains(CapabilitySet::DAC_OVERRIDE) {
        sets.effective.remove(CapabilitySet::DAC_OVERRIDE);
        sets.permitted.remove(CapabilitySet::DAC_OVERRIDE);
        set_capabilities(None, sets)?;
        set_no_new_privs(true)?;
    }
    Ok(())
}
