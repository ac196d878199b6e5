//! Switches a thread of a slot process that runs as root to the user of a run.

use rustix::io::Errno;
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::protocol::credentials::Credentials;

/// Switches this thread to the user permanently.
pub(super) fn assume_for_good(user: &Credentials) -> Result<(), Errno> {
    assume(user, Uid::from_raw(user.user), Gid::from_raw(user.group))
}

fn assume(credentials: &Credentials, saved_user: Uid, saved_group: Gid) -> Result<(), Errno> {
    let user = Uid::from_raw(credentials.user);
    let group = Gid::from_raw(credentials.group);
    let groups = credentials.groups.iter().copied().map(Gid::from_raw);

    set_thread_groups(&groups.collect::<Vec<_>>())?;
    set_thread_res_gid(group, group, saved_group)?;
    set_thread_res_uid(user, user, saved_user)
}

/// While this guard exists, the current thread has only the rights of a user. Programs that it
/// starts run as that user, and cannot regain privileges.
///
/// The effective ids change too, not only those for files: parts of `/proc` check the effective
/// user.
pub struct AsUser(());

impl AsUser {
    /// Switches this thread to `user`. `None` stands for the slot process's own user, and changes
    /// nothing.
    pub fn of(user: Option<&Credentials>) -> Result<Option<AsUser>, Errno> {
        let Some(user) = user else { return Ok(None) };
        // Create the guard first, so that an error below restores the ids.
        let acting = AsUser(());
        assume(user, Uid::ROOT, Gid::ROOT)?;
        Ok(Some(acting))
    }
}

impl Drop for AsUser {
    fn drop(&mut self) {
        // The saved ids are root's, so these calls cannot fail.
        let _ = set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT);
        let _ = set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT);
        let _ = set_thread_groups(&[]);
    }
}
