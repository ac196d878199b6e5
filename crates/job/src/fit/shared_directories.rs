//! Decides which directories two machines have in common.
//!
//! Equal names prove nothing, so each machine is described by its mounts. A path is shared if it
//! leads to the same place in the same file system on both. Mounts also cover directories that are
//! created later, and can be compared without touching any file. See
//! `doc/internals/decisions/0037-shared-file-systems.md`.

use std::collections::BTreeSet;

use wire::file_systems::{FileSystems, Machine, MachineMount, SharedDirectories};
use wire::path::is_within;

/// Maximum number of paths that one query compares. With more, nothing counts as shared.
const COMPARED_MAX: usize = 4_096;
/// Maximum number of paths in `SharedDirectories::of_workers`, and in `network_mounts`.
const OF_WORKERS_MAX: usize = 64;

/// Compares the `directories` of a computer, and all mount points in them, with the workers.
/// The fields about the ability to mount are left to the caller.
pub fn find_shared(
    computer: &Machine,
    directories: &[Vec<u8>],
    is_user_mapped: bool,
    workers: &[&Machine],
) -> SharedDirectories {
    if workers.is_empty() {
        return SharedDirectories::default();
    }
    let mut found = SharedDirectories {
        is_user_mapped,
        is_same_user: workers
            .iter()
            .all(|it| runs_as_user_of(it, computer, is_user_mapped)),
        is_only_this_computer: workers
            .iter()
            .all(|it| has_boot_of(it, computer) && it.host_name == computer.host_name),
        ..SharedDirectories::default()
    };

    let worker_mounts = workers.iter().flat_map(|worker| &worker.mounts);
    let mounts = worker_mounts.clone().chain(&computer.mounts);
    let mut paths: BTreeSet<&Vec<u8>> = mounts.map(|mount| &mount.point).collect();
    paths.retain(|point| directories.iter().any(|it| is_within(point, it)));
    paths.extend(directories);

    // A directory sorts before the paths in it.
    if paths.len() <= COMPARED_MAX {
        for path in paths {
            let is_shared = workers.iter().all(|worker| shares(computer, worker, path));
            match (found.is_shared(path), is_shared) {
                (false, true) => found.shared.push(path.clone()),
                (true, false) => found.unshared.push(path.clone()),
                (true, true) | (false, false) => {}
            }
        }
    }

    let on_network = worker_mounts.filter(|mount| mount.source.is_some());
    let mut points: BTreeSet<&Vec<u8>> = on_network.map(|mount| &mount.point).collect();
    found.network_mounts = points
        .iter()
        .take(OF_WORKERS_MAX)
        .copied()
        .cloned()
        .collect();
    points.retain(|point| {
        let has_point = |worker: &&Machine| worker.mounts.iter().any(|it| it.point == **point);
        !found.is_shared(point) && workers.iter().all(has_point)
    });
    found.of_workers = points.into_iter().take(OF_WORKERS_MAX).cloned().collect();
    found
}

/// Returns true if the worker runs programs as the user who submitted the job.
pub(super) fn has_user_on(evidence: &FileSystems, worker: &Machine) -> bool {
    runs_as_user_of(worker, &evidence.machine, evidence.is_user_mapped)
}

/// Returns the first path that the job needs in place, but that differs on the worker.
pub(super) fn difference<'a>(evidence: &'a FileSystems, worker: &'a Machine) -> Option<&'a [u8]> {
    for directory in &evidence.directories {
        let mounts = evidence.machine.mounts.iter().chain(&worker.mounts);
        let inner = mounts
            .map(|mount| &mount.point)
            .filter(|point| *point != directory && is_within(point, directory));

        for path in [directory].into_iter().chain(inner) {
            let mut unshared = evidence.unshared.iter();
            let is_same = unshared.any(|it| is_within(path, it) && is_within(it, directory))
                || shares(&evidence.machine, worker, path)
                || has_kept(&evidence.machine, worker, path);
            if !is_same {
                return Some(path);
            }
        }
    }
    None
}

/// Returns the mount that holds a path.
fn mount_of<'a>(machine: &'a Machine, path: &[u8]) -> Option<&'a MachineMount> {
    let above = machine
        .mounts
        .iter()
        .filter(|it| is_within(path, &it.point));
    above.max_by_key(|mount| mount.point.len())
}

/// Returns true if the worker `machine` runs programs as the user of `computer`.
fn runs_as_user_of(machine: &Machine, computer: &Machine, is_user_mapped: bool) -> bool {
    match machine.user {
        Some(user) => computer.user == Some(user),
        None => is_user_mapped,
    }
}

fn has_boot_of(machine: &Machine, other: &Machine) -> bool {
    machine.boot.is_some() && machine.boot == other.boot
}

/// Returns true if the path is the same directory on both machines.
fn shares(machine: &Machine, other: &Machine, path: &[u8]) -> bool {
    let (Some(own), Some(theirs)) = (mount_of(machine, path), mount_of(other, path)) else {
        return false;
    };
    if exports(machine, own, theirs) || exports(other, theirs, own) {
        return true;
    }

    let is_same_file_system = has_boot_of(machine, other) && are_equal(&own.device, &theirs.device)
        || are_equal(&own.source, &theirs.source)
        || are_equal(&own.nfs_server, &theirs.nfs_server);
    is_same_file_system && place_of(own, path).eq(place_of(theirs, path))
}

/// Returns true if `theirs` mounts a directory of the mount `own` of `machine` over NFS, at its
/// path.
fn exports(machine: &Machine, own: &MachineMount, theirs: &MachineMount) -> bool {
    let server = theirs.nfs_server.as_ref();
    server.is_some_and(|server| machine.addresses.contains(server))
        && theirs.root == theirs.point
        && is_local(own)
        // An export does not always include the file systems that are mounted below it.
        && is_within(&theirs.point, &own.point)
}

/// Returns true if `other` is `machine` after a reboot, or the same container after a restart,
/// with the same local mount at the path. Clones of a virtual machine look like this too, so it
/// never starts any sharing.
fn has_kept(machine: &Machine, other: &Machine, path: &[u8]) -> bool {
    let (Some(own), Some(theirs)) = (mount_of(machine, path), mount_of(other, path)) else {
        return false;
    };
    (!has_boot_of(machine, other) || own.point == b"/")
        && machine.host_name == other.host_name
        && machine.machine_id == other.machine_id
        && is_local(own)
        && is_local(theirs)
        && own.point == theirs.point
        && own.root == theirs.root
}

fn is_local(mount: &MachineMount) -> bool {
    mount.device.is_some() && mount.source.is_none()
}

/// Returns the names that lead to a path of the mount in its file system.
fn place_of<'a>(mount: &'a MachineMount, path: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let parts = [&mount.root[..], &path[mount.point.len()..]].into_iter();
    let names = parts.flat_map(|part| part.split(|byte| *byte == b'/'));
    names.filter(|name| !name.is_empty())
}

/// Returns true if both values are known and equal.
fn are_equal<T: PartialEq>(first: &Option<T>, second: &Option<T>) -> bool {
    first.is_some() && first == second
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::bytes_text;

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
        find_shared(computer, &directories, false, workers)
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
        assert_eq!(
            difference(&relying_on(&computer, &[&worker]), &worker),
            None
        );
    }

    #[test]
    fn a_late_worker_must_have_the_directories_and_the_user() {
        let computer = machine("a", &[nfs("/data", "s", "/d")]);
        let mut worker = machine("b", &[nfs("/data", "s", "/d")]);
        let job = relying_on(&computer, &[&worker]);
        assert!(has_user_on(&job, &worker));

        assert_eq!(difference(&job, &machine("c", &[])), Some(&b"/data"[..]));
        worker.mounts.push(local("/data/tmp", 3, "/"));
        assert_eq!(difference(&job, &worker), Some(&b"/data/tmp"[..]));

        for user in [Some(1001), None] {
            worker.user = user;
            assert!(!has_user_on(&job, &worker));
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
        assert_eq!(difference(&job, &rebooted), None);
        assert_eq!(text(&find(&computer, &[&rebooted]).shared), "");
    }
}
