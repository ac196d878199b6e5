//! The user database of this machine, as the C library sees it: files, LDAP and so on.

use std::ffi::{CStr, CString};
use std::io;
use std::mem::MaybeUninit;
use std::ptr;

use rustix::process::geteuid;

/// Size of the first buffer for an entry, in bytes. A group with many members needs more.
const ENTRY_SIZE: usize = 16 * 1024;
const ENTRY_SIZE_MAX: usize = 64 * 1024 * 1024;

/// An entry of the user database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct User {
    pub name: CString,
    pub id: u32,
    /// The id of the user's primary group.
    pub group: u32,
    pub home: CString,
}

impl User {
    /// Returns the ids of all the user's groups, including the primary group.
    pub fn groups(&self) -> Vec<u32> {
        let mut groups = vec![0; 64];
        loop {
            let mut count = groups.len() as i32;
            // SAFETY: the list has capacity for `count` groups.
            let status = unsafe {
                libc::getgrouplist(
                    self.name.as_ptr(),
                    self.group,
                    groups.as_mut_ptr(),
                    &mut count,
                )
            };

            groups.resize(count as usize, 0);
            if status >= 0 {
                return groups;
            }
        }
    }
}

/// Looks up a user by name.
pub fn by_name(name: &[u8]) -> io::Result<Option<User>> {
    let name = CString::new(name)?;
    look_up(
        // SAFETY: `look_up` passes pointers that are valid for the call, and the buffer's size.
        |entry, buffer, size, found| unsafe {
            libc::getpwnam_r(name.as_ptr(), entry, buffer, size, found)
        },
        copy_user,
    )
}

fn by_id(id: u32) -> io::Result<Option<User>> {
    look_up(
        // SAFETY: `look_up` passes pointers that are valid for the call, and the buffer's size.
        |entry, buffer, size, found| unsafe { libc::getpwuid_r(id, entry, buffer, size, found) },
        copy_user,
    )
}

/// Returns the name of the user that this process runs as. Returns `None` if the database has no
/// entry for it.
pub fn own_name() -> Option<Vec<u8>> {
    let own = by_id(geteuid().as_raw()).ok()??;
    Some(own.name.into_bytes())
}

/// Returns true if a user or a group has this id.
pub fn is_in_use(id: u32) -> io::Result<bool> {
    let group = look_up(
        // SAFETY: `look_up` passes pointers that are valid for the call, and the buffer's size.
        |entry, buffer, size, found| unsafe { libc::getgrgid_r(id, entry, buffer, size, found) },
        |_: &libc::group| (),
    )?;
    Ok(group.is_some() || by_id(id)?.is_some())
}

fn copy_user(entry: &libc::passwd) -> User {
    User {
        // SAFETY: `look_up` passes a filled entry, whose texts are still in its buffer.
        name: unsafe { CStr::from_ptr(entry.pw_name) }.to_owned(),
        id: entry.pw_uid,
        group: entry.pw_gid,
        // SAFETY: as above.
        home: unsafe { CStr::from_ptr(entry.pw_dir) }.to_owned(),
    }
}

/// Reads an entry with a function such as `getpwnam_r`, and returns the result of calling `copy` on
/// it.
fn look_up<Entry, T>(
    read: impl Fn(*mut Entry, *mut libc::c_char, usize, *mut *mut Entry) -> i32,
    copy: impl FnOnce(&Entry) -> T,
) -> io::Result<Option<T>> {
    let mut entry = MaybeUninit::<Entry>::uninit();
    let mut buffer = vec![0; ENTRY_SIZE];
    let mut found = ptr::null_mut();

    loop {
        let size = buffer.len();
        match read(
            entry.as_mut_ptr(),
            buffer.as_mut_ptr(),
            size,
            &raw mut found,
        ) {
            // SAFETY: `found` is null, or points to the entry, which the call has filled.
            0 => return Ok(unsafe { found.as_ref() }.map(copy)),
            // A container may have no database at all.
            libc::ENOENT => return Ok(None),
            libc::ERANGE if size < ENTRY_SIZE_MAX => buffer.resize(2 * size, 0),
            errno => return Err(io::Error::from_raw_os_error(errno)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_name() {
        let root = by_name(b"root").unwrap().expect("root exists");

        assert_eq!((root.id, root.group), (0, 0));
        assert!(root.groups().contains(&0));
        assert_eq!(by_name(b"nobody-of-that-name").unwrap(), None);
    }

    #[test]
    fn only_the_ids_of_users_and_groups_are_in_use() {
        assert!(is_in_use(0).unwrap());
        assert!(!is_in_use(1_999_999_999).unwrap());
    }
}
