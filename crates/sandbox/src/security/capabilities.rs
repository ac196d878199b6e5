//! The capabilities that programs in a sandbox lose, even if they run as root.

use std::io;

use rustix::io::Errno;
use rustix::thread::{
    CapabilitySet, capabilities, remove_capability_from_bounding_set, set_capabilities,
    set_no_new_privs,
};

/// Capabilities dropped for programs that run as root, which could use them to leave the sandbox or
/// control the machine.
const DROPPED: &[CapabilitySet] = &[
    CapabilitySet::SYS_ADMIN,
    CapabilitySet::SYS_PTRACE,
    CapabilitySet::SYS_MODULE,
    CapabilitySet::SYS_RAWIO,
    CapabilitySet::SYS_BOOT,
    CapabilitySet::MKNOD,
    CapabilitySet::DAC_READ_SEARCH,
    CapabilitySet::BPF,
    CapabilitySet::PERFMON,
    CapabilitySet::CHECKPOINT_RESTORE,
    CapabilitySet::MAC_OVERRIDE,
    CapabilitySet::MAC_ADMIN,
    CapabilitySet::SYSLOG,
    CapabilitySet::SETPCAP,
    // A program could create immutable files, which the worker cannot delete.
    CapabilitySet::LINUX_IMMUTABLE,
];

/// Keeps the programs that this process starts from gaining privileges.
pub(crate) fn forbid_new_privileges() -> io::Result<()> {
    // Setuid programs such as sudo must not grant privileges.
    set_no_new_privs(true)?;
    for capability in DROPPED {
        // Older kernels do not support all of these capabilities.
        let _ = remove_capability_from_bounding_set(*capability);
    }
    Ok(())
}

/// Drops the capabilities of the slot process that its programs must not have. A new process calls
/// this before `execve`, which resolves an interpreter with the caller's privileges: with those
/// capabilities, `/proc/1/fd` would allow an escape from the sandbox.
pub(crate) fn drop_capabilities() -> Result<(), Errno> {
    let mut sets = capabilities(None)?;
    for capability in DROPPED {
        sets.effective.remove(*capability);
        sets.permitted.remove(*capability);
    }
    set_capabilities(None, sets)
}
