//! The configuration of a container: `config.json` for an OCI runtime, or the request to a Docker
//! Engine.
//!
//! It is stricter than Docker's default: only a loopback network, no devices but its GPUs, no new
//! privileges. There is no user namespace, so root in the container is root of the machine,
//! confined only by the capabilities and system calls that are denied here.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};

use crate::cdi::{ContainerEdits, DeviceMount, DeviceNode};
use crate::user::User;

/// The `PATH` for images that set none.
pub const PATH_DEFAULT: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A file or directory of the machine that is mounted in a container.
#[derive(Clone, Debug)]
pub struct BindMount {
    pub source: String,
    /// The mount point in the container.
    pub path: String,
    pub is_writable: bool,
}

/// One container.
#[derive(Clone, Copy, Debug)]
pub struct Container<'a> {
    /// The host name in the container.
    pub name: &'a str,
    /// The program, looked up in the `PATH` of `environment`, and its arguments.
    pub arguments: &'a [String],
    /// The environment variables, each as `NAME=value`.
    pub environment: &'a [String],
    /// The working directory, created if it does not exist.
    pub directory: &'a str,
    pub user: &'a User,
    pub mounts: &'a [BindMount],
    /// The additions that the container needs for its devices.
    pub edits: &'a ContainerEdits,
    /// The names of the system calls that fail. A Docker Engine uses its own list.
    pub denied_calls: &'a [&'a str],
    /// Whether an OCI runtime gives the program a terminal. A Docker Engine never does.
    pub has_terminal: bool,
    /// The umask that an OCI runtime sets instead of its default. A Docker Engine cannot set one.
    pub umask: Option<u32>,
}

/// The capabilities of root in a container: Docker's defaults without those for devices, raw
/// sockets, the audit log and file capabilities.
const CAPABILITIES: &[&str] = &[
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_NET_BIND_SERVICE",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];

const EPERM: u32 = 1;
const ENOSYS: u32 = 38;
/// The flag of `clone` that creates a user namespace, in which the caller is root.
const CLONE_NEWUSER: u64 = 0x1000_0000;

impl Container<'_> {
    /// The request that creates the container in a Docker Engine. `memory` is in bytes, 0 for no
    /// limit; `processes` limits the number of simultaneous processes; without `has_input`,
    /// standard input is empty. The engine runs no hooks for devices.
    pub fn request(
        &self,
        image: &str,
        memory: u64,
        cpus_milli: u32,
        processes: u32,
        has_input: bool,
    ) -> Vec<u8> {
        let of_driver = |mount: &DeviceMount| BindMount {
            source: mount.host_path.clone(),
            path: mount.container_path.clone(),
            is_writable: mount.options.iter().any(|option| option == "rw"),
        };
        let mounts: Vec<BindMount> = self
            .mounts
            .iter()
            .cloned()
            .chain(self.edits.mounts.iter().map(of_driver))
            .collect();
        let device = |node: &DeviceNode| json!({ "PathOnHost": node.host_path(), "PathInContainer": node.path, "CgroupPermissions": "rw" });

        let User {
            uid,
            gid,
            groups,
            home: _,
        } = self.user;
        let groups: Vec<String> = groups.iter().map(u32::to_string).collect();
        let mount = |mount: &BindMount| json!({ "Type": "bind", "Source": mount.source, "Target": mount.path, "ReadOnly": !mount.is_writable });

        let request = json!({
            "Image": image,
            "Hostname": self.name,
            "Entrypoint": self.arguments,
            "Env": self.variables(),
            "WorkingDir": self.directory,
            "User": format!("{uid}:{gid}"),
            "NetworkDisabled": true,
            "OpenStdin": has_input,
            "StdinOnce": has_input,
            "HostConfig": {
                "NetworkMode": "none",
                "Devices": self.edits.device_nodes.iter().map(device).collect::<Vec<_>>(),
                "CpuPeriod": 100_000,
                "CpuQuota": u64::from(cpus_milli.max(10)) * 100,
                "Mounts": mounts.iter().map(mount).collect::<Vec<_>>(),
                "Memory": memory,
                "MemorySwap": memory,
                "PidsLimit": processes,
                "CapDrop": ["ALL"],
                "CapAdd": CAPABILITIES,
                "SecurityOpt": ["no-new-privileges"],
                "GroupAdd": groups,
                // `engine::run` streams the output, so the engine need not store it.
                "LogConfig": { "Type": "none" },
            },
        });
        request.to_string().into_bytes()
    }

    /// The `config.json` for an OCI runtime; `root` is the mounted root directory of the container.
    pub fn config(&self, root: &Path) -> Vec<u8> {
        let User {
            uid,
            gid,
            groups,
            home: _,
        } = self.user;
        let capabilities: &[&str] = if *uid == 0 { CAPABILITIES } else { &[] };

        let mut config = json!({
            "ociVersion": "1.0.0",
            "process": {
                "terminal": self.has_terminal,
                "user": { "uid": uid, "gid": gid, "additionalGids": groups, "umask": self.umask },
                "args": self.arguments,
                "env": self.variables(),
                "cwd": self.directory,
                "capabilities": {
                    "bounding": capabilities, "effective": capabilities, "permitted": capabilities,
                },
                "noNewPrivileges": true,
            },
            "root": { "path": root.to_string_lossy(), "readonly": false },
            "hostname": self.name,
            "mounts": self.mounts(),
            "hooks": self.hooks(),
            "linux": {
                "namespaces": [
                    { "type": "pid" }, { "type": "network" }, { "type": "ipc" }, { "type": "uts" }, { "type": "mount" },
                    { "type": "cgroup" },
                ],
                "maskedPaths": [
                    "/proc/acpi", "/proc/asound", "/proc/kcore", "/proc/keys", "/proc/latency_stats",
                    "/proc/timer_list", "/proc/timer_stats", "/proc/sched_debug", "/proc/scsi", "/sys/firmware",
                    "/sys/devices/virtual/powercap",
                ],
                "readonlyPaths": ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"],
                "seccomp": seccomp(self.denied_calls),
            },
        });

        let variables = config["process"]["env"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|it| it.as_str());
        if variables
            .filter_map(|it| it.strip_prefix("PORT=")?.parse::<u16>().ok())
            .any(|port| port < 1024)
        {
            // As Docker does. The container has a network of its own.
            config["linux"]["sysctl"] = json!({ "net.ipv4.ip_unprivileged_port_start": "0" });
        }
        config.to_string().into_bytes()
    }

    /// The environment variables of the devices and of the container. The container's take
    /// precedence.
    fn variables(&self) -> Vec<&String> {
        let name = |variable: &String| variable.split('=').next().map(str::to_owned);
        let is_new = |variable: &&String| {
            self.environment
                .iter()
                .all(|own| name(own) != name(variable))
        };
        self.edits
            .env
            .iter()
            .filter(is_new)
            .chain(self.environment)
            .collect()
    }

    fn hooks(&self) -> BTreeMap<&str, Vec<Value>> {
        let mut hooks = BTreeMap::<&str, Vec<Value>>::new();
        for hook in &self.edits.hooks {
            hooks
                .entry(&hook.hook_name)
                .or_default()
                .push(json!({ "path": hook.path, "args": hook.args, "env": hook.env }));
        }
        hooks
    }

    fn mounts(&self) -> Vec<Value> {
        let own = |kind: &str, at: &str, options: &[&str]| json!({ "destination": at, "type": kind, "source": kind, "options": options });
        let mut mounts = vec![
            own("proc", "/proc", &["nosuid", "noexec", "nodev"]),
            own(
                "tmpfs",
                "/dev",
                &["nosuid", "strictatime", "mode=755", "size=65536k"],
            ),
            own(
                "devpts",
                "/dev/pts",
                &[
                    "nosuid",
                    "noexec",
                    "newinstance",
                    "ptmxmode=0666",
                    "mode=0620",
                    "gid=5",
                ],
            ),
            own(
                "tmpfs",
                "/dev/shm",
                &["nosuid", "noexec", "nodev", "mode=1777"],
            ),
            own("mqueue", "/dev/mqueue", &["nosuid", "noexec", "nodev"]),
            own("sysfs", "/sys", &["nosuid", "noexec", "nodev", "ro"]),
        ];

        mounts.extend(self.mounts.iter().map(|mount| {
            let access = if mount.is_writable { "rw" } else { "ro" };
            let options = ["rbind", access, "nosuid", "nodev"];
            json!({ "destination": mount.path, "type": "bind", "source": mount.source, "options": options })
        }));

        let bind = |source: &str, at: &str, options: Vec<&str>| json!({ "destination": at, "type": "bind", "source": source, "options": options });
        for node in &self.edits.device_nodes {
            mounts.push(bind(
                node.host_path(),
                &node.path,
                vec!["bind", "rw", "nosuid", "noexec"],
            ));
        }
        for mount in &self.edits.mounts {
            let options = mount
                .options
                .iter()
                .map(String::as_str)
                .chain(["bind"])
                .collect();
            mounts.push(bind(&mount.host_path, &mount.container_path, options));
        }
        mounts
    }
}

fn seccomp(denied_calls: &[&str]) -> Value {
    // Includes 32-bit programs.
    let architectures: &[&str] = match std::env::consts::ARCH {
        "x86_64" => &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"],
        "aarch64" => &["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
        _ => &[],
    };
    let new_user = json!({ "index": 0, "value": CLONE_NEWUSER, "valueTwo": CLONE_NEWUSER, "op": "SCMP_CMP_MASKED_EQ" });
    json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "architectures": architectures,
        "syscalls": [
            { "names": denied_calls, "action": "SCMP_ACT_ERRNO", "errnoRet": EPERM },
            { "names": ["clone"], "action": "SCMP_ACT_ERRNO", "errnoRet": EPERM, "args": [new_user] },
            // A filter cannot read the flags of `clone3`. On ENOSYS, the C library falls back to
            // `clone`.
            { "names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS },
        ],
    })
}
