//! Decides which directories two machines have in common.
//!
//! Equal names prove nothing, so each machine is described by its mounts. A path is shared if it
//! leads to the same place in the same file system on both. Mounts also cover directories that are
//! created later, and can be compared without touching any file. See
//! `doc/decisions/0037-shared-file-systems.md`.

use std::collections::BTreeSet;

use crate::job::{MOUNTS_MAX, as_path};
use crate::limit::{KIB, PATH_SIZE_MAX};
use crate::workspace::is_workspace_path;

/// Maximum number of mounts in the description of a machine.
pub const MACHINE_MOUNTS_MAX: usize = 128;
/// Maximum size of the description of a machine, in bytes.
pub const MACHINE_SIZE_MAX: usize = 16 * KIB;
/// Maximum number of paths that one query compares. With more, nothing counts as shared.
const COMPARED_MAX: usize = 4_096;
/// Maximum number of paths in `SharedDirectories::of_workers`.
const OF_WORKERS_MAX: usize = 64;

/// The identity and the mounts of a machine, as one process sees them. The default shares nothing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct Machine {
    /// The kernel's boot id, which the containers of one machine have in common.
    #[bilrost(1)]
    pub boot: Option<String>,
    #[bilrost(2)]
    pub host_name: String,
    /// A part of `/etc/machine-id`.
    #[bilrost(3)]
    pub machine_id: Option<String>,
    /// The IP addresses at which it could serve NFS.
    #[bilrost(4)]
    pub addresses: Vec<String>,
    /// The id of the Unix user that runs programs; `None` for a worker that switches to the user
    /// of each job.
    #[bilrost(5)]
    pub user: Option<u32>,
    #[bilrost(6)]
    pub mounts: Vec<MachineMount>,
}

/// A mount of a machine. A mount with neither `device` nor `source` matches no other.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct MachineMount {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub point: Vec<u8>,
    /// The mounted directory, as a path in its file system or on its server.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub root: Vec<u8>,
    /// Major and minor number, which identify the file system during one boot.
    #[bilrost(3)]
    pub device: Option<(u32, u32)>,
    /// Type and server of a network file system, such as `nfs files.example.org`.
    #[bilrost(4)]
    pub source: Option<String>,
    /// The IP address of an NFS server.
    #[bilrost(5)]
    pub nfs_server: Option<String>,
}

/// The detected shared directories that a job relies on. Only workers that have them may run it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct FileSystems {
    /// The user's computer, with the mounts of `directories`.
    #[bilrost(1)]
    pub machine: Machine,
    #[bilrost(tag(2), encoding(plainbytes))]
    pub directories: Vec<Vec<u8>>,
    /// The paths inside `directories` that may differ.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub unshared: Vec<Vec<u8>>,
    /// See `SharedDirectories::is_user_mapped`.
    #[bilrost(4)]
    pub is_user_mapped: bool,
}

/// What a computer has in common with all known workers of an account.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct SharedDirectories {
    /// The directories that are the same everywhere, whichever user runs programs.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub shared: Vec<Vec<u8>>,
    /// The paths inside `shared` that differ on a worker.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub unshared: Vec<Vec<u8>>,
    /// The network mount points that all workers have, but that are not shared.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub of_workers: Vec<Vec<u8>>,
    /// True if the account's jobs run as the computer's user on workers that switch users.
    #[bilrost(4)]
    pub is_user_mapped: bool,
    /// True if they run as that user on all workers.
    #[bilrost(5)]
    pub is_same_user: bool,
    /// True if there are workers, and all run on the computer itself.
    #[bilrost(6)]
    pub is_only_this_computer: bool,
    /// True if there are workers, and none can mount a workspace.
    #[bilrost(7)]
    pub cannot_mount: bool,
    /// If `cannot_mount`, the fix that one of them suggests.
    #[bilrost(8)]
    pub mount_fix: Option<String>,
}

/// Returns true if `path` is `directory` or lies below it. Both are normalized absolute paths.
pub fn is_within(path: &[u8], directory: &[u8]) -> bool {
    let rest = path.strip_prefix(directory);
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'/')) || directory == b"/")
}

impl Machine {
    /// Returns the rule that the description breaks, if any.
    pub fn check(&self) -> Result<(), String> {
        let size = bilrost::Message::encoded_len(self);
        if self.mounts.len() > MACHINE_MOUNTS_MAX || size > MACHINE_SIZE_MAX {
            return Err(format!(
                "the description of a machine can have at most {MACHINE_MOUNTS_MAX} mounts and \
                 {MACHINE_SIZE_MAX} bytes"
            ));
        }
        check_paths(self.mounts.iter().map(|mount| &mount.point))
    }

    /// Returns the mount that holds a path.
    pub fn mount_of(&self, path: &[u8]) -> Option<&MachineMount> {
        let above = self.mounts.iter().filter(|it| is_within(path, &it.point));
        above.max_by_key(|mount| mount.point.len())
    }

    /// Returns true if this worker runs programs as the user of `computer`.
    fn runs_as_user_of(&self, computer: &Self, is_user_mapped: bool) -> bool {
        match self.user {
            Some(user) => computer.user == Some(user),
            None => is_user_mapped,
        }
    }

    fn has_boot_of(&self, other: &Self) -> bool {
        self.boot.is_some() && self.boot == other.boot
    }

    /// Returns true if the path is the same directory on both machines.
    fn shares(&self, other: &Self, path: &[u8]) -> bool {
        let (Some(own), Some(theirs)) = (self.mount_of(path), other.mount_of(path)) else {
            return false;
        };
        if self.exports(own, theirs) || other.exports(theirs, own) {
            return true;
        }

        let is_same_file_system = self.has_boot_of(other) && are_equal(&own.device, &theirs.device)
            || are_equal(&own.source, &theirs.source)
            || are_equal(&own.nfs_server, &theirs.nfs_server);
        is_same_file_system && own.place_of(path).eq(theirs.place_of(path))
    }

    /// Returns true if `theirs` mounts a directory of this machine's `own` over NFS, at its path.
    fn exports(&self, own: &MachineMount, theirs: &MachineMount) -> bool {
        let server = theirs.nfs_server.as_ref();
        server.is_some_and(|server| self.addresses.contains(server))
            && theirs.root == theirs.point
            && own.is_local()
            // An export does not always include the file systems that are mounted below it.
            && is_within(&theirs.point, &own.point)
    }

    /// Returns true if `other` is this machine after a reboot, or this container after a restart,
    /// with the same local mount at the path. Clones of a virtual machine look like this too, so it
    /// never starts any sharing.
    fn has_kept(&self, other: &Self, path: &[u8]) -> bool {
        let (Some(own), Some(theirs)) = (self.mount_of(path), other.mount_of(path)) else {
            return false;
        };
        (!self.has_boot_of(other) || own.point == b"/")
            && self.host_name == other.host_name
            && self.machine_id == other.machine_id
            && own.is_local()
            && theirs.is_local()
            && own.point == theirs.point
            && own.root == theirs.root
    }
}

impl MachineMount {
    fn is_local(&self) -> bool {
        self.device.is_some() && self.source.is_none()
    }

    /// Returns the names that lead to a path of this mount in its file system.
    fn place_of<'a>(&'a self, path: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let parts = [&self.root[..], &path[self.point.len()..]].into_iter();
        let names = parts.flat_map(|part| part.split(|byte| *byte == b'/'));
        names.filter(|name| !name.is_empty())
    }
}

impl FileSystems {
    /// Returns the rule that the evidence breaks, if any.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.directories.len() + self.unshared.len() > MOUNTS_MAX {
            return Err(format!(
                "a job can rely on at most {MOUNTS_MAX} shared directories"
            ));
        }
        check_paths(self.directories.iter().chain(&self.unshared))?;
        self.machine.check()
    }

    /// Returns true if the worker runs programs as the user who submitted the job.
    pub fn has_user_on(&self, worker: &Machine) -> bool {
        worker.runs_as_user_of(&self.machine, self.is_user_mapped)
    }

    /// Returns the first path that the job needs in place, but that differs on the worker.
    pub fn difference<'a>(&'a self, worker: &'a Machine) -> Option<&'a [u8]> {
        for directory in &self.directories {
            let mounts = self.machine.mounts.iter().chain(&worker.mounts);
            let inner = mounts
                .map(|mount| &mount.point)
                .filter(|point| *point != directory && is_within(point, directory));

            for path in [directory].into_iter().chain(inner) {
                let mut unshared = self.unshared.iter();
                let is_same = unshared.any(|it| is_within(path, it) && is_within(it, directory))
                    || self.machine.shares(worker, path)
                    || self.machine.has_kept(worker, path);
                if !is_same {
                    return Some(path);
                }
            }
        }
        None
    }
}

impl SharedDirectories {
    /// Compares the `directories` of a computer, and all mount points in them, with the workers.
    /// The fields about the ability to mount are left to the caller.
    pub fn find(
        computer: &Machine,
        directories: &[Vec<u8>],
        is_user_mapped: bool,
        workers: &[&Machine],
    ) -> Self {
        if workers.is_empty() {
            return Self::default();
        }
        let mut found = Self {
            is_user_mapped,
            is_same_user: workers
                .iter()
                .all(|it| it.runs_as_user_of(computer, is_user_mapped)),
            is_only_this_computer: workers
                .iter()
                .all(|it| it.has_boot_of(computer) && it.host_name == computer.host_name),
            ..Self::default()
        };

        let worker_mounts = workers.iter().flat_map(|worker| &worker.mounts);
        let mounts = worker_mounts.clone().chain(&computer.mounts);
        let mut paths: BTreeSet<&Vec<u8>> = mounts.map(|mount| &mount.point).collect();
        paths.retain(|point| directories.iter().any(|it| is_within(point, it)));
        paths.extend(directories);

        // A directory sorts before the paths in it.
        if paths.len() <= COMPARED_MAX {
            for path in paths {
                let is_shared = workers.iter().all(|worker| computer.shares(worker, path));
                match (found.is_shared(path), is_shared) {
                    (false, true) => found.shared.push(path.clone()),
                    (true, false) => found.unshared.push(path.clone()),
                    (true, true) | (false, false) => {}
                }
            }
        }

        let on_network = worker_mounts.filter(|mount| mount.source.is_some());
        let mut points: BTreeSet<&Vec<u8>> = on_network.map(|mount| &mount.point).collect();
        points.retain(|point| {
            let has_point = |worker: &&Machine| worker.mounts.iter().any(|it| it.point == **point);
            !found.is_shared(point) && workers.iter().all(has_point)
        });
        found.of_workers = points.into_iter().take(OF_WORKERS_MAX).cloned().collect();
        found
    }

    /// Returns true if a path lies in `shared`, and in no deeper directory of `unshared`.
    pub fn is_shared(&self, path: &[u8]) -> bool {
        let deepest = |directories: &[Vec<u8>]| {
            let above = directories.iter().filter(|it| is_within(path, it));
            above.map(Vec::len).max()
        };
        deepest(&self.unshared) < deepest(&self.shared)
    }
}

/// Refuses paths that are not normalized and absolute.
pub(crate) fn check_paths<'a>(mut paths: impl Iterator<Item = &'a Vec<u8>>) -> Result<(), String> {
    match paths.find(|path| path.len() > PATH_SIZE_MAX || !is_workspace_path(path)) {
        Some(path) => Err(format!(
            "{:?} is not a normalized absolute path",
            as_path(path)
        )),
        None => Ok(()),
    }
}

/// Returns true if both values are known and equal.
fn are_equal<T: PartialEq>(first: &Option<T>, second: &Option<T>) -> bool {
    first.is_some() && first == second
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bytes_text;

    fn local(point: &str, minor: u32, root: &str) -> MachineMount {
        MachineMount {
            point: point.into(),
            root: root.into(),
            device: Some((8, minor)),
            ..MachineMount::default()
        }
    }

    /// A mount from the machine that `machine` creates for this name.
    fn nfs(point: &str, server: &str, export: &str) -> MachineMount {
        MachineMount {
            source: Some(format!("nfs {server}")),
            nfs_server: Some(format!("address of {server}")),
            ..local(point, 99, export)
        }
    }

    fn machine(name: &str, mounts: &[MachineMount]) -> Machine {
        Machine {
            boot: Some(format!("boot of {name}")),
            host_name: name.into(),
            machine_id: Some(format!("id of {name}")),
            addresses: vec![format!("address of {name}")],
            user: Some(1000),
            mounts: [&[local("/", 1, "/")], mounts].concat(),
        }
    }

    fn find(computer: &Machine, workers: &[&Machine]) -> SharedDirectories {
        let directories = [b"/data".to_vec(), b"/home/ann".to_vec()];
        SharedDirectories::find(computer, &directories, false, workers)
    }

    fn text(paths: &[Vec<u8>]) -> String {
        bytes_text(&paths.join(&b' '))
    }

    fn relying_on(computer: &Machine, workers: &[&Machine]) -> FileSystems {
        let found = find(computer, workers);
        FileSystems {
            machine: computer.clone(),
            directories: found.shared,
            unshared: found.unshared,
            is_user_mapped: false,
        }
    }

    #[test]
    fn equal_local_mounts_of_two_machines_are_not_shared() {
        let computer = machine("a", &[local("/data", 2, "/")]);
        let other = machine("b", &[local("/data", 2, "/")]);

        assert_eq!(text(&find(&computer, &[&other]).shared), "");
        assert_eq!(text(&find(&computer, &[]).shared), "");

        let alone = find(&computer, &[&computer]);
        assert_eq!(text(&alone.shared), "/data /home/ann");
        assert!(alone.is_only_this_computer);
    }

    #[test]
    fn a_container_shares_what_is_bound_at_the_same_path() {
        let computer = machine("a", &[]);
        let container = Machine {
            host_name: "container".into(),
            mounts: vec![
                local("/", 7, "/"),
                local("/data", 1, "/data"),
                local("/home/ann", 1, "/home/bob"),
            ],
            ..computer.clone()
        };

        let found = find(&computer, &[&container]);
        assert_eq!(text(&found.shared), "/data");
        assert!(!found.is_only_this_computer);
    }

    #[test]
    fn a_network_mount_must_lead_to_the_same_place_on_all_workers() {
        let computer = machine("a", &[nfs("/home", "s", "/h"), nfs("/data", "s", "/d")]);
        let first = machine("b", &computer.mounts[1..]);
        let second = machine(
            "c",
            &[nfs("/home/ann", "s", "/h/ann"), nfs("/data", "s", "/e")],
        );

        assert_eq!(text(&find(&computer, &[&first]).shared), "/data /home/ann");
        let found = find(&computer, &[&first, &second]);
        assert_eq!(text(&found.shared), "/home/ann");
        assert_eq!(text(&found.of_workers), "/data");
    }

    #[test]
    fn an_nfs_server_shares_its_exports_in_both_directions() {
        let head = machine("head", &[]);
        let node = machine(
            "b",
            &[nfs("/home", "head", "/home"), nfs("/data", "head", "/big")],
        );

        assert_eq!(text(&find(&head, &[&node]).shared), "/home/ann");
        assert_eq!(text(&find(&node, &[&head]).shared), "/home/ann");
    }

    #[test]
    fn shared_and_unshared_directories_can_be_nested() {
        let common = [nfs("/data/ref", "s", "/r"), nfs("/home", "s", "/h")];
        let mut computer = machine("a", &common);
        computer.mounts.push(local("/home/ann/disk", 2, "/"));
        let worker = machine("b", &common);

        let found = find(&computer, &[&worker]);
        assert_eq!(text(&found.shared), "/data/ref /home/ann");
        assert_eq!(text(&found.unshared), "/home/ann/disk");
        assert_eq!(relying_on(&computer, &[&worker]).difference(&worker), None);
    }

    #[test]
    fn a_late_worker_must_have_the_directories_and_the_user() {
        let computer = machine("a", &[nfs("/data", "s", "/d")]);
        let mut worker = machine("b", &[nfs("/data", "s", "/d")]);
        let job = relying_on(&computer, &[&worker]);
        assert!(job.has_user_on(&worker));

        assert_eq!(job.difference(&machine("c", &[])), Some(&b"/data"[..]));
        worker.mounts.push(local("/data/tmp", 3, "/"));
        assert_eq!(job.difference(&worker), Some(&b"/data/tmp"[..]));

        for user in [Some(1001), None] {
            worker.user = user;
            assert!(!job.has_user_on(&worker));
            assert!(!find(&computer, &[&worker]).is_same_user);
        }
    }

    #[test]
    fn a_queued_job_survives_a_reboot_but_a_clone_starts_no_sharing() {
        let computer = machine("a", &[]);
        let rebooted = Machine {
            boot: Some("another boot".into()),
            mounts: vec![local("/", 5, "/")],
            ..computer.clone()
        };

        let job = relying_on(&computer, &[&computer]);
        assert_eq!(job.difference(&rebooted), None);
        assert_eq!(text(&find(&computer, &[&rebooted]).shared), "");
    }
}
