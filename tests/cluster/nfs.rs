//! Rules that a directory on NFS imposes, checked on a local disk.

use std::fs;

use crate::support::Dev;

/// NFS refuses an exclusive lock on a descriptor that is open only for reading.
#[test]
fn every_lock_of_a_server_is_on_a_writable_descriptor() {
    rootless!();
    let dev = Dev::start(1);
    for name in ["master1", "loadbalancer1", "storage1"] {
        let descriptors = fs::read_dir(format!("/proc/{}/fdinfo", dev.pid(name))).expect("it runs");
        let locks: Vec<String> = descriptors
            .filter_map(|entry| fs::read_to_string(entry.ok()?.path()).ok())
            .filter(|info| info.contains("FLOCK") && info.contains("WRITE"))
            .collect();
        assert!(!locks.is_empty(), "{name} locks nothing");

        for info in locks {
            let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
            let flags = i32::from_str_radix(flags.expect("listed").trim(), 8).expect("octal");
            assert_ne!(flags & libc::O_ACCMODE, libc::O_RDONLY, "{name}: {info}");
        }
    }
}
