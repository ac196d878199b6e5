//! Describes this machine, so that the masters can find the directories that it shares with others.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use job::{is_of_system, without_dots};
use wire::file_systems::{Machine, MachineMount};

use super::{Mount, MountTable};
use crate::network::announce::loopback_ip;
use crate::system::interfaces::interface_addresses;

/// Directories of the system with mounts that come and go. Nothing in them is ever shared.
const UNDESCRIBED: [&str; 8] = [
    "/run",
    "/snap",
    "/var/snap",
    "/var/lib/containerd",
    "/var/lib/containers",
    "/var/lib/docker",
    "/var/lib/kubelet",
    "/var/lib/snapd",
];
const ADDRESSES_MAX: usize = 16;
/// Number of digits of the machine id that are sent. The whole id is confidential.
const MACHINE_ID_DIGITS: usize = 12;
/// The greatest depth to which mounts are described if there are too many.
const DEPTH_MAX: usize = 8;

impl MountTable {
    /// Describes this machine and this process's user, within the limits of `Machine::check`.
    pub fn machine(&self) -> Machine {
        let first_word = |path: &str| {
            let text = fs::read_to_string(path).ok()?;
            text.split_whitespace().next().map(str::to_owned)
        };
        let addresses = interface_addresses().into_iter().take(ADDRESSES_MAX);
        let mut machine = Machine {
            boot: first_word("/proc/sys/kernel/random/boot_id"),
            host_name: crate::membership::directory::host_name(),
            machine_id: first_word("/etc/machine-id")
                .and_then(|id| id.get(..MACHINE_ID_DIGITS).map(str::to_owned)),
            addresses: addresses.map(|address| address.to_string()).collect(),
            user: Some(rustix::process::geteuid().as_raw()),
            mounts: Vec::new(),
        };

        for depth in [usize::MAX].into_iter().chain((0..=DEPTH_MAX).rev()) {
            machine.mounts = self.describe(depth);
            if machine.check().is_ok() {
                return machine;
            }
        }
        Machine::default()
    }

    /// Describes the visible mounts. A directory at this depth that has deeper mounts is described
    /// as unknown, so that it matches nothing.
    fn describe(&self, depth: usize) -> Vec<MachineMount> {
        let mut described = BTreeMap::new();
        for point in self.by_point.keys().filter(|point| !is_of_system(point)) {
            // An autofs map stands for its mounts, whether or not they are mounted at the moment.
            let entered = self.mounts_towards(point);
            let map = entered.iter().find(|mount| mount.is_named_map());
            let Some(mount) = map.or(entered.last()) else {
                continue;
            };
            if mount.point != *point || mount.source.starts_with("ziggurat:") {
                continue;
            }

            let mut ancestors = point.ancestors();
            let unknown =
                ancestors.find(|it| UNDESCRIBED.iter().any(|name| *it == Path::new(name)));
            let shown = unknown.unwrap_or(point).iter();
            let shown: PathBuf = shown.take(depth.saturating_add(1)).collect();
            let description = if unknown.is_none() && shown == *point {
                mount.describe()
            } else {
                MachineMount::default()
            };
            described.insert(shown, description);
        }

        let with_point = |(point, mount)| MachineMount {
            point: bytes(point),
            ..mount
        };
        described.into_iter().map(with_point).collect()
    }
}

impl Mount {
    /// Returns true for an autofs map. The automount points of systemd all have the same source.
    fn is_named_map(&self) -> bool {
        self.kind == "autofs" && !self.source.starts_with("systemd-")
    }

    /// Describes everything but the mount point.
    fn describe(&self) -> MachineMount {
        let local = MachineMount {
            root: bytes(self.root.clone()),
            device: Some(self.device),
            ..MachineMount::default()
        };
        if !self.is_remote() {
            return local;
        }

        let (server, export) = self.source.split_once(":/").unwrap_or((&self.source, ""));
        let mut options = self.options.split(',');
        let address = options.find_map(|option| option.strip_prefix("addr="));
        let is_nfs = matches!(&*self.kind, "nfs" | "nfs4");
        let kind = if is_nfs { "nfs" } else { &self.kind };

        // Sources such as `s3fs` or `127.0.0.1:/` mean something else on each machine.
        let mut hosts = [server].into_iter().chain(address);
        let is_ambiguous = hosts.any(|host| host == "localhost" || loopback_ip(host).is_some())
            || self.is_fuse() && !self.source.contains(':')
            || self.kind == "autofs" && !self.is_named_map();
        if is_ambiguous {
            return local;
        }

        let root = format!("/{export}/{}", self.root.display());
        MachineMount {
            root: bytes(without_dots(Path::new(&root))),
            source: Some(format!("{kind} {server}")),
            nfs_server: address.filter(|_| is_nfs).map(str::to_owned),
            ..local
        }
    }
}

fn bytes(path: PathBuf) -> Vec<u8> {
    path.into_os_string().into_vec()
}

#[cfg(test)]
mod tests {
    use wire::bytes_text;

    use super::super::tests::table;
    use super::*;

    fn lines(mounts: &[MachineMount]) -> Vec<String> {
        let line = |mount: &MachineMount| {
            let source = match (&mount.source, mount.device) {
                (Some(source), _) => source,
                (None, Some(_)) => "local",
                (None, None) => "unknown",
            };
            let root = bytes_text(&mount.root);
            format!("{}: {source} {root}", bytes_text(&mount.point))
        };
        mounts.iter().map(line).collect()
    }

    #[test]
    fn only_sources_that_name_a_server_or_a_map_are_evidence() {
        let table = table(
            "2 1 0:2 / /data rw - nfs4 files:/export/data/ rw,addr=10.0.0.2\n\
             3 1 0:3 / /efs rw - nfs4 127.0.0.1:/ rw,addr=127.0.0.1\n\
             4 1 0:4 / /home rw - autofs auto.home rw\n\
             5 4 0:5 / /home/ann rw - nfs files:/h/ann rw\n\
             6 1 0:6 / /lazy rw - autofs systemd-1 rw\n\
             7 1 0:7 / /proc rw - proc proc rw\n\
             8 1 0:8 / /run/user/1 rw - tmpfs tmpfs rw\n\
             9 1 0:9 / /s3 rw - fuse.s3fs s3fs rw",
        );

        let mounts = table.machine().mounts;

        let expected = [
            "/: local /",
            "/data: nfs files /export/data",
            "/efs: local /",
            "/home: autofs auto.home /",
            "/lazy: local /",
            "/run: unknown ",
            "/s3: local /",
        ];
        assert_eq!(lines(&mounts), expected);
        assert_eq!(mounts[1].nfs_server.as_deref(), Some("10.0.0.2"));
    }

    #[test]
    fn a_directory_with_too_many_mounts_is_unknown() {
        let mount = |id| format!("{id} 1 0:{id} / /pool/{id} rw - zfs pool/{id} rw\n");
        let table = table(&(2..500).map(mount).collect::<String>());

        assert_eq!(
            lines(&table.machine().mounts),
            ["/: local /", "/pool: unknown "]
        );
    }
}
