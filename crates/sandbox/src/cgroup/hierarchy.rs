//! Finds the cgroups that this process is in.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use node::file_systems::{Mount, read_mounts};
use procfs::{FromBufRead, ProcessCGroup, ProcessCGroups};

pub(super) const MEMORY: &str = "memory";

/// The smallest memory limit of this process's cgroup and its ancestors, in bytes.
pub fn own_memory_limit() -> Option<u64> {
    let group = Hierarchies::read().ok()?.own_group(MEMORY)?;
    let files = group
        .ancestors()
        .flat_map(|group| ["memory.max", "memory.limit_in_bytes"].map(|name| group.join(name)));
    files
        .filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
        .min()
}

/// The cgroups of this process, and the mounts through which it reaches them.
#[derive(Default)]
pub(super) struct Hierarchies {
    own: Vec<ProcessCGroup>,
    mounts: Vec<Mount>,
}

impl Hierarchies {
    pub(super) fn read() -> io::Result<Self> {
        Self::parse(&fs::read_to_string("/proc/self/cgroup")?, read_mounts()?)
    }

    fn parse(own: &str, mounts: Vec<Mount>) -> io::Result<Self> {
        let own = ProcessCGroups::from_buf_read(own.as_bytes()).map_err(io::Error::other)?;
        Ok(Self { own: own.0, mounts })
    }

    /// Like `own_group`, but only if the controller is available in that cgroup.
    pub(super) fn usable_group(&self, controller: &str) -> Option<PathBuf> {
        let path = self.own_group(controller)?;
        let is_available = match fs::read_to_string(path.join("cgroup.controllers")) {
            Ok(controllers) => controllers
                .split_ascii_whitespace()
                .any(|name| name == controller),
            Err(_) => self.of_version_1(controller).is_some(),
        };
        is_available.then_some(path)
    }

    /// Returns the directory of this process's cgroup in the hierarchy of a controller, or else in
    /// the unified hierarchy.
    pub(super) fn own_group(&self, controller: &str) -> Option<PathBuf> {
        if let Some(group) = self.of_version_1(controller) {
            return mounted(&self.mounts, "cgroup", controller, &group.pathname);
        }

        let unified = self.own.iter().find(|group| group.controllers.is_empty())?;
        mounted(&self.mounts, "cgroup2", "", &unified.pathname)
    }

    /// Version 1 has a hierarchy for each controller.
    fn of_version_1(&self, controller: &str) -> Option<&ProcessCGroup> {
        let mut groups = self.own.iter();
        groups.find(|group| group.controllers.iter().any(|name| name == controller))
    }
}

/// Returns the directory of a cgroup according to `/proc/self/mountinfo`.
fn mounted(mounts: &[Mount], kind: &str, controller: &str, group: &str) -> Option<PathBuf> {
    mounts.iter().find_map(|mount| {
        let is_it = mount.kind == kind
            && (controller.is_empty() || mount.options.split(',').any(|it| it == controller));
        // A path that begins with `/..` is above the root of the mount, and not visible here.
        let inside = Path::new(group)
            .strip_prefix(&mount.root)
            .ok()
            .filter(|inside| !inside.starts_with(".."))?;
        is_it.then(|| mount.point.join(inside))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
30 25 0:26 / /sys/fs/cgroup ro,nosuid shared:4 - tmpfs tmpfs ro,mode=755
31 30 0:27 / /sys/fs/cgroup/unified rw,nosuid shared:5 - cgroup2 cgroup2 rw,nsdelegate
35 30 0:31 / /sys/fs/cgroup/cpu,cpuacct rw shared:9 - cgroup cgroup rw,cpu,cpuacct
36 30 0:32 /docker/abc /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory
";

    #[test]
    fn a_group_is_found_by_its_controller() {
        let mounts = node::file_systems::parse_mounts(MOUNTS.as_bytes());
        let found = |own: &str, controller: &str| {
            let hierarchies = Hierarchies::parse(own, mounts.clone()).expect("well formed");
            hierarchies.usable_group(controller)
        };
        let own = "4:memory:/docker/abc/service\n3:cpu,cpuacct:/user:1000\n0::/init.scope\n";
        assert_eq!(
            found(own, "memory").as_deref(),
            Some(Path::new("/sys/fs/cgroup/memory/service"))
        );
        assert_eq!(
            found(own, "cpuacct").as_deref(),
            Some(Path::new("/sys/fs/cgroup/cpu,cpuacct/user:1000"))
        );
        assert_eq!(
            found("4:memory:/docker/abc\n", "memory").as_deref(),
            Some(Path::new("/sys/fs/cgroup/memory/"))
        );
        // Cgroups outside of the mount, or above this namespace, are not accessible.
        for outside in [
            "4:memory:/docker/other\n",
            "4:memory:/docker/abc/../other\n",
            "4:memory:/../x\n",
            "4:pids:/x\n",
            "",
        ] {
            assert_eq!(found(outside, "memory"), None, "{outside}");
        }
        let unified = mounted(&mounts, "cgroup2", "", "/system.slice/zg.service");
        assert_eq!(
            unified.as_deref(),
            Some(Path::new("/sys/fs/cgroup/unified/system.slice/zg.service"))
        );
    }
}
