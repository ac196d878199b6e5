//! The Unix users of programs. A worker that runs as root starts each program as the user of the
//! job's account.

use std::ffi::{CStr, CString};
use std::fs;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::ptr;

use rustix::process::geteuid;
use sandbox::{CLUSTER_USER_HOME, CLUSTER_USER_NAME, Credentials};
use wire::event::USER_ID_FIRST;
use wire::{SandboxLevel, bytes_text};

use crate::core::JobDetails;

/// Size of the buffer for an entry of the user database.
const ENTRY_SIZE: usize = 16 * 1024;

/// Why this worker has no user for the programs of a job.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UserError {
    #[error("this worker runs the jobs of other accounts only in a sandbox")]
    ForeignWithoutSandbox,
    #[error("this worker runs as root without a sandbox, so it runs only programs of operators")]
    RootWithoutSandbox,
    #[error("user {name} has id {found} on this worker, not {id}")]
    OtherId { name: String, found: u32, id: u32 },
    #[error("there is no user {name} on this worker")]
    Unknown { name: String },
    #[error("cannot look up user {name}: {source}")]
    Lookup { name: String, source: io::Error },
}

/// The user that a program runs as.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct UnixUser {
    pub(crate) ids: Credentials,
    pub(crate) name: Vec<u8>,
    pub(crate) home: Vec<u8>,
}

impl UnixUser {
    /// The user that runs this job's programs. `None` = the worker's user or, for operators, the
    /// container image's user.
    pub(crate) fn of_job(job: &JobDetails, level: SandboxLevel) -> Result<Option<Self>, UserError> {
        if job.is_foreign
            && (job.spec.uses_machine()
                || level == SandboxLevel::None && job.spec.inputs.image.is_none())
        {
            return Err(UserError::ForeignWithoutSandbox);
        }
        let Some(id) = job.user_id else {
            return Ok(None);
        };

        let has_image = job.spec.inputs.image.is_some();
        let is_operator = id == USER_ID_FIRST;
        if !geteuid().is_root() || has_image && is_operator && !job.is_foreign {
            return Ok(None);
        }
        if level == SandboxLevel::None && !has_image {
            // Other users cannot enter the worker's directory.
            return if is_operator {
                Ok(None)
            } else {
                Err(UserError::RootWithoutSandbox)
            };
        }

        let Some(user_name) = &job.user_name else {
            let ids = Credentials {
                user: id,
                group: id,
                groups: Vec::new(),
                is_of_cluster: true,
            };
            return Ok(Some(Self {
                ids,
                name: CLUSTER_USER_NAME.into(),
                home: CLUSTER_USER_HOME.into(),
            }));
        };

        let name = bytes_text(user_name);
        match find(user_name) {
            Ok(Some(found)) if found.ids.user == id => Ok(Some(found)),
            Ok(Some(found)) => Err(UserError::OtherId {
                name,
                found: found.ids.user,
                id,
            }),
            Ok(None) => Err(UserError::Unknown { name }),
            Err(source) => Err(UserError::Lookup { name, source }),
        }
    }
}

/// The id of the user that owns the inputs of a job.
pub(crate) fn owner_of_inputs(job: &JobDetails, level: SandboxLevel) -> u32 {
    let user = UnixUser::of_job(job, level).ok().flatten();
    user.map_or_else(|| geteuid().as_raw(), |user| user.ids.user)
}

/// Changes the owner of a file, or of a directory and its contents. Does nothing if the user
/// already owns it.
///
/// The tree must be one that no program can reach yet, because its names are resolved again for
/// each file.
pub(crate) fn give(path: &Path, user: u32) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    // A file with several names is shared with other runs, and has its owner already.
    if metadata.uid() != user && (metadata.is_dir() || metadata.nlink() == 1) {
        lchown(path, Some(user), Some(user))?;
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            give(&entry?.path(), user)?;
        }
    }
    Ok(())
}

/// The name of the user that this process runs as.
pub(crate) fn own_name() -> Option<Vec<u8>> {
    // SAFETY: `look_up` passes pointers that are valid for the call, and the length of its buffer.
    let own = look_up(|entry, buffer, found| unsafe {
        libc::getpwuid_r(
            geteuid().as_raw(),
            entry,
            buffer.as_mut_ptr(),
            buffer.len(),
            found,
        )
    });
    Some(own.ok()??.name)
}

/// Looks up a user of this machine.
fn find(name: &[u8]) -> io::Result<Option<UnixUser>> {
    let name = CString::new(name)?;
    // SAFETY: `look_up` passes pointers that are valid for the call, and the length of its buffer.
    look_up(|entry, buffer, found| unsafe {
        libc::getpwnam_r(
            name.as_ptr(),
            entry,
            buffer.as_mut_ptr(),
            buffer.len(),
            found,
        )
    })
}

/// The groups of a user of this machine, including its own `group`.
fn groups_of(name: &CStr, group: u32) -> Vec<u32> {
    let mut groups = vec![0; 64];
    loop {
        let mut count = groups.len() as i32;
        // SAFETY: the list has room for `count` groups.
        let is_complete =
            unsafe { libc::getgrouplist(name.as_ptr(), group, groups.as_mut_ptr(), &mut count) }
                >= 0;
        groups.resize(count as usize, 0);
        if is_complete {
            return groups;
        }
    }
}

/// Reads an entry of the user database with a function such as `getpwnam_r`.
fn look_up(
    read: impl FnOnce(*mut libc::passwd, &mut [libc::c_char], *mut *mut libc::passwd) -> i32,
) -> io::Result<Option<UnixUser>> {
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut buffer = vec![0; ENTRY_SIZE];
    let mut found = ptr::null_mut();
    let errno = read(entry.as_mut_ptr(), &mut buffer, &raw mut found);
    if errno != 0 {
        return Err(io::Error::from_raw_os_error(errno));
    }
    if found.is_null() {
        return Ok(None);
    }
    // SAFETY: the call has filled the entry, whose texts are in the buffer.
    let (entry, name, home) = unsafe {
        let entry = entry.assume_init();
        (
            entry,
            CStr::from_ptr(entry.pw_name),
            CStr::from_ptr(entry.pw_dir).to_bytes().to_vec(),
        )
    };
    let groups = groups_of(name, entry.pw_gid);
    let ids = Credentials {
        user: entry.pw_uid,
        group: entry.pw_gid,
        groups,
        is_of_cluster: false,
    };
    Ok(Some(UnixUser {
        ids,
        name: name.to_bytes().to_vec(),
        home,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_name() {
        let root = find(b"root")
            .expect("the database can be read")
            .expect("root exists");
        assert_eq!((root.ids.user, root.ids.group), (0, 0));
        assert_eq!(
            find(b"nobody-of-that-name").expect("the database can be read"),
            None
        );
    }
}
