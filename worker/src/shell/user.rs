//! The Unix users of programs. A worker that runs as root starts each program as the user of the job's account.

use std::ffi::{CStr, CString};
use std::fs;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::ptr;

use rustix::process::geteuid;
use wire::event::USER_ID_FIRST;
use wire::{SandboxLevel, bytes_text};

use crate::core::JobDetails;

/// Home directory of users that exist only in the cluster. It is the run's private `/tmp`.
pub(super) const HOME: &[u8] = b"/tmp";
/// The value of `USER` for these users. Without it, programs would look for a name in the user database and fail.
pub(super) const NAME: &[u8] = b"ziggurat";
/// Size of the buffer for an entry of the user database.
const ENTRY_SIZE: usize = 16 * 1024;

/// The user that a program runs as.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct UnixUser {
    pub(super) id: u32,
    pub(super) group: u32,
    pub(super) home: Vec<u8>,
}

impl UnixUser {
    /// The user that runs this job's programs. `None` = the worker's user or, for operators, the container image's
    /// user.
    pub(super) fn of_job(job: &JobDetails, level: SandboxLevel) -> Result<Option<Self>, String> {
        let id = job.user_id;
        let (has_image, is_operator) = (job.spec.image_input.is_some(), id == USER_ID_FIRST);
        if id == 0 || !geteuid().is_root() || has_image && is_operator {
            return Ok(None);
        }
        if level == SandboxLevel::None && !has_image {
            // Other users cannot enter the worker's directory.
            let why = "this worker runs as root without a sandbox, so it runs only programs of operators";
            return if is_operator { Ok(None) } else { Err(why.into()) };
        }
        if job.user_name.is_empty() {
            return Ok(Some(Self { id, group: id, home: HOME.to_vec() }));
        }
        let name = bytes_text(&job.user_name);
        match find(&job.user_name) {
            Ok(Some(found)) if found.id == id => Ok(Some(found)),
            Ok(Some(found)) => Err(format!("user {name} has id {} on this worker, not {id}", found.id)),
            Ok(None) => Err(format!("there is no user {name} on this worker")),
            Err(error) => Err(format!("cannot look up user {name}: {error}")),
        }
    }
}

/// The id of the user that owns the inputs of a job.
pub(super) fn owner_of_inputs(job: &JobDetails, level: SandboxLevel) -> u32 {
    let user = UnixUser::of_job(job, level).ok().flatten();
    user.map_or_else(|| geteuid().as_raw(), |user| user.id)
}

/// Changes the owner of a file, or of a directory and its contents. Does nothing if the user already owns it.
pub(super) fn give(path: &Path, user: u32) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.uid() != user {
        lchown(path, Some(user), Some(user))?;
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            give(&entry?.path(), user)?;
        }
    }
    Ok(())
}

/// Looks up a user of this machine.
fn find(name: &[u8]) -> io::Result<Option<UnixUser>> {
    let name = CString::new(name)?;
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut buffer = vec![0; ENTRY_SIZE];
    let mut found = ptr::null_mut();
    // SAFETY: all pointers are valid for the call, and the length is that of the buffer.
    let errno =
        unsafe { libc::getpwnam_r(name.as_ptr(), entry.as_mut_ptr(), buffer.as_mut_ptr(), buffer.len(), &mut found) };
    if errno != 0 {
        return Err(io::Error::from_raw_os_error(errno));
    }
    if found.is_null() {
        return Ok(None);
    }
    // SAFETY: the call has filled the entry, whose texts are in the buffer.
    let (entry, home) = unsafe {
        let entry = entry.assume_init();
        (entry, CStr::from_ptr(entry.pw_dir).to_bytes().to_vec())
    };
    Ok(Some(UnixUser { id: entry.pw_uid, group: entry.pw_gid, home }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_name() {
        let root = find(b"root").expect("the database can be read").expect("root exists");
        assert_eq!((root.id, root.group), (0, 0));
        assert_eq!(find(b"nobody-of-that-name").expect("the database can be read"), None);
    }
}
