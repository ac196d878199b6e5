//! Volumes of reservations: directories of limited size that containers share, and that outlive
//! them.
//!
//! `volumes/<reservation>-<workload>/` contains a file system image of the reserved size (`disk`),
//! its mount point (`data`), and a file with the end time of the reservation and the jobs that use
//! the volume (`users`). The volume is deleted when one of these jobs is canceled, which happens
//! when the reservation ends, or when the end time has passed and none of them is live. A
//! reservation may have been extended beyond that time.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{io, thread};

use node::Clock;
use node::remove::remove_tree;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::mount::{UnmountFlags, unmount};
use wire::job::{Service, Volume};
use wire::{JobId, JobState, WallTime};

use crate::host::directory::Directory;
use crate::host::file_error::FileError;
use crate::mount::fetcher::InputError;
use crate::stage::masters::MasterQueries;

/// How often to look for volumes that are no longer reserved.
const SWEEP_PAUSE: Duration = Duration::from_secs(10);

/// Why a volume cannot be created or mounted.
#[derive(Debug, thiserror::Error)]
enum VolumeError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{program}: {stderr}")]
    ProgramFailed { program: String, stderr: String },
}

/// Returns the mount point of a volume.
pub(crate) fn mount_point(directory: &Directory, service: &Service, volume: &Volume) -> PathBuf {
    directory
        .volumes()
        .join(format!("{}-{}", service.reservation, volume.workload))
        .join("data")
}

/// Creates and mounts the volumes of a container.
pub(crate) fn provide(
    directory: &Directory,
    job: JobId,
    service: &Service,
) -> Result<(), InputError> {
    for volume in &service.volumes {
        let at = mount_point(directory, service, volume);
        let made = note_user(&at, job, service.until).and_then(|()| make(&at, volume.size));
        made.map_err(|why| {
            format!(
                "cannot provide volume {}-{}: {why}",
                service.reservation, volume.workload
            )
        })?;
    }
    Ok(())
}

fn volume_of(at: &Path) -> &Path {
    at.parent().expect("it is in the directory of the volume")
}

/// Records the end of the reservation, in microseconds since 1970, and adds a job to the volume's
/// users.
fn note_user(at: &Path, job: JobId, until: WallTime) -> Result<(), VolumeError> {
    let users = volume_of(at).join("users");
    let before = fs::read_to_string(&users).unwrap_or_else(|_| format!("{}\n", until.0));
    if before.contains(&job.to_string()) {
        return Ok(());
    }
    let written =
        fs::create_dir_all(at).and_then(|()| fs::write(&users, format!("{before}{job}\n")));
    Ok(written.map_err(FileError::at(&users))?)
}

fn make(at: &Path, size: u64) -> Result<(), VolumeError> {
    let volume = volume_of(at);
    let failed = &FileError::at(volume);
    if is_mounted(at).map_err(failed)? {
        return Ok(());
    }

    let disk = volume.join("disk");
    if !disk.exists() {
        let new = volume.join("disk.new");
        // Allocate the whole file now, so that filling the volume later takes no disk space from
        // others.
        let allocated = File::create(&new).map_err(failed)?;
        fallocate(&allocated, FallocateFlags::empty(), 0, size)
            .map_err(|errno| failed(errno.into()))?;
        execute(
            Command::new("mkfs.ext4")
                .args(["-q", "-F", "-m", "0", "-E", "nodiscard"])
                .arg(&new),
        )?;
        fs::rename(new, &disk).map_err(failed)?;
    }

    execute(
        Command::new("mount")
            .args(["-t", "ext4", "-o", "loop,nosuid,nodev"])
            .arg(&disk)
            .arg(at),
    )?;
    // Containers expect an empty directory.
    let _ = fs::remove_dir(at.join("lost+found"));
    Ok(fs::set_permissions(at, Permissions::from_mode(0o755)).map_err(failed)?)
}

fn is_mounted(at: &Path) -> io::Result<bool> {
    Ok(fs::metadata(at)?.dev() != fs::metadata(at.join(".."))?.dev())
}

fn execute(command: &mut Command) -> Result<(), VolumeError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .output()
        .map_err(FileError::at(Path::new(&program)))?;
    if output.status.success() {
        return Ok(());
    }

    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(VolumeError::ProgramFailed { program, stderr })
}

/// Unmounts all volumes. Their files stay for the next start of the worker.
pub(crate) fn unmount_all(directory: &Directory) {
    for volume in list(directory) {
        let _ = unmount(volume.join("data"), UnmountFlags::DETACH);
    }
}

fn list(directory: &Directory) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory.volumes())
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Starts a thread that deletes the volumes whose reservation has ended.
pub(crate) fn sweep(directory: Directory, masters: MasterQueries) -> io::Result<()> {
    let clock = Clock::new();
    let has_ended = move |volume: &Path| {
        let users = fs::read_to_string(volume.join("users")).unwrap_or_default();
        let mut lines = users.lines();
        let is_over = lines
            .next()
            .and_then(|until| until.parse().ok())
            .is_some_and(|until| WallTime(until) < clock.wall());
        // A container may exit before its reservation ends, so only a canceled job counts. If the
        // query fails, the volume is kept.
        let is_canceled = |job: JobId| {
            masters
                .job(job)
                .is_ok_and(|job| job.state == JobState::Canceled)
        };
        let is_gone = |job: JobId| {
            masters.job(job).map_or_else(
                |error| error.is_unknown_job(),
                |job| job.state.is_terminal(),
            )
        };
        let jobs: Vec<JobId> = lines.filter_map(|job| job.parse().ok()).collect();
        jobs.iter().copied().any(is_canceled) || is_over && jobs.into_iter().all(is_gone)
    };

    let look = move || {
        loop {
            for volume in list(&directory).filter(|volume| has_ended(volume)) {
                let _ = unmount(volume.join("data"), UnmountFlags::DETACH);
                // Truncate the image: containers started since it was mounted hold a copy of the
                // mount, which would keep its disk space in use.
                let _ = File::options()
                    .write(true)
                    .open(volume.join("disk"))
                    .and_then(|disk| disk.set_len(0));
                match remove_tree(&volume) {
                    Ok(()) => {
                        tracing::info!(volume = %volume.display(), "deleted a volume that is no longer reserved")
                    }
                    Err(error) => {
                        tracing::warn!(volume = %volume.display(), %error, "cannot delete a volume")
                    }
                }
            }
            thread::sleep(SWEEP_PAUSE);
        }
    };
    thread::Builder::new()
        .name("volumes".into())
        .spawn(look)
        .map(drop)
}
