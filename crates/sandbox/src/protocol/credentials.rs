//! The Unix user of a run, and its entries in the user database.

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

/// The user database, in the order of `Credentials::added_to`.
pub const USER_FILES: [&str; 2] = ["/etc/passwd", "/etc/group"];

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
