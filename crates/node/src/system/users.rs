//! The user database of this machine, as the C library sees it: files, LDAP and so on.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStringExt;

use nix::errno::Errno;
use nix::unistd::{self, Gid, Group, Uid};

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
    /// Returns the ids of all the user's groups, including the primary group. The function
    /// in `nix` would repeat the query, which may go to a server, for each doubling of its list.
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

/// Looks up a user by name. A name that is not UTF-8 is never found.
pub fn by_name(name: &[u8]) -> io::Result<Option<User>> {
    let Ok(name) = str::from_utf8(name) else {
        return Ok(None);
    };
    let Some(user) = found(unistd::User::from_name(name))? else {
        return Ok(None);
    };

    Ok(Some(User {
        name: CString::new(user.name)?,
        id: user.uid.as_raw(),
        group: user.gid.as_raw(),
        home: CString::new(user.dir.into_os_string().into_vec())?,
    }))
}

/// Returns the name of the user that this process runs as. Returns `None` if the database has no
/// entry for it, or if the name is not UTF-8.
pub fn own_name() -> Option<Vec<u8>> {
    let name = unistd::User::from_uid(Uid::effective()).ok()??.name;
    (!name.contains(char::REPLACEMENT_CHARACTER)).then(|| name.into_bytes())
}

/// Returns true if the group is named after the user that this process runs as, and has no other
/// members.
pub fn is_own_group(id: u32) -> bool {
    let Ok(Some(group)) = Group::from_gid(Gid::from_raw(id)) else {
        return false;
    };
    own_name().as_deref() == Some(group.name.as_bytes())
        && group.mem.iter().all(|member| *member == group.name)
}

/// Returns true if a user or a group has this id.
pub fn is_in_use(id: u32) -> io::Result<bool> {
    let is_group = match Group::from_gid(Gid::from_raw(id)) {
        // The group has more members than `nix` reads.
        Err(Errno::ERANGE) => true,
        group => found(group)?.is_some(),
    };
    Ok(is_group || found(unistd::User::from_uid(Uid::from_raw(id)))?.is_some())
}

fn found<T>(entry: nix::Result<Option<T>>) -> io::Result<Option<T>> {
    match entry {
        // A container may have no database at all.
        Err(Errno::ENOENT) => Ok(None),
        entry => Ok(entry?),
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
