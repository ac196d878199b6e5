//! The user and group ids that a program runs with, and how a slot process that runs as root
//! switches to them.

use rustix::io::Errno;
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// The Unix user of a run.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Credentials {
    #[bilrost(1)]
    pub user: u32,
    #[bilrost(2)]
    pub group: u32,
    /// Supplementary groups.
    #[bilrost(tag(3), encoding(packed))]
    pub groups: Vec<u32>,
    /// True if the user exists only in the cluster. The sandbox then adds it to `/etc/passwd` and
    /// `/etc/group`.
    #[bilrost(4)]
    pub is_of_cluster: bool,
}

/// Name and home directory of users that exist only in the cluster. The home is the run's private
/// `/tmp`.
pub const CLUSTER_USER_NAME: &str = "ziggurat";
pub const CLUSTER_USER_HOME: &str = "/tmp";

impl Credentials {
    /// Returns the contents of `/etc/passwd` and `/etc/group` with entries for this user and its
    /// group.
    pub fn added_to(&self, [passwd, group]: [&str; 2], name: &str, home: &str) -> [String; 2] {
        let Self {
            user, group: id, ..
        } = self;
        let has_group = group
            .lines()
            .any(|line| line.split(':').nth(2) == Some(&id.to_string()));
        let passwd = with_entry(passwd, *user, name, &format!("{id}::{home}:/bin/sh"));
        [
            passwd,
            if has_group {
                group.to_owned()
            } else {
                with_entry(group, *id, name, "")
            },
        ]
    }

    /// Switches this thread to the user permanently.
    pub(crate) fn assume_for_good(&self) -> Result<(), Errno> {
        self.assume(Uid::from_raw(self.user), Gid::from_raw(self.group))
    }

    fn assume(&self, saved_user: Uid, saved_group: Gid) -> Result<(), Errno> {
        let user = Uid::from_raw(self.user);
        let group = Gid::from_raw(self.group);
        set_thread_groups(
            &self
                .groups
                .iter()
                .copied()
                .map(Gid::from_raw)
                .collect::<Vec<_>>(),
        )?;
        set_thread_res_gid(group, group, saved_group)?;
        set_thread_res_uid(user, user, saved_user)
    }
}

/// Appends the line `name:x:id:rest`, in place of lines with the same name or id.
fn with_entry(file: &str, id: u32, name: &str, rest: &str) -> String {
    let id = id.to_string();
    let is_other =
        |line: &&str| line.split(':').next() != Some(name) && line.split(':').nth(2) != Some(&id);
    let others: String = file
        .lines()
        .filter(is_other)
        .flat_map(|line| [line, "\n"])
        .collect();
    format!("{others}{name}:x:{id}:{rest}\n")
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
        user.assume(Uid::ROOT, Gid::ROOT)?;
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
