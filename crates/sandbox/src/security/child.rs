//! Children of a slot process that work on the files of a run: the packer, the copier and the
//! mounter.
//!
//! Such a child runs as the run's user, and has no capabilities and only its own descriptors. Any
//! file that it reaches through a symlink was also accessible to the program.

use std::io;
use std::os::fd::RawFd;

use rustix::process::{
    DumpableBehavior, Signal, geteuid, set_dumpable_behavior, set_parent_process_death_signal,
};
use rustix::thread::{
    CapabilitySet, CapabilitySets, set_capabilities, set_keep_capabilities, set_no_new_privs,
};

use super::user::assume_for_good;
use crate::protocol::credentials::Credentials;

/// Drops all privileges and descriptors that the run's program does not have, except the `needed`
/// descriptors.
pub(crate) fn confine(user: Option<&Credentials>, needed: Vec<RawFd>) -> io::Result<()> {
    close_all_but(needed)?;

    if let Some(user) = user {
        assume_for_good(user)?;
    }
    // Only operators' programs run as root. They can write any file, so this process has to be able
    // to read it.
    let kept = if geteuid().is_root() {
        CapabilitySet::DAC_OVERRIDE
    } else {
        CapabilitySet::empty()
    };
    keep_only(kept)?;

    set_no_new_privs(true)?;
    // Changing the user resets both of these settings, so they come last.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Like `confine`, for the mounter of live files, which keeps the privilege to mount.
pub(crate) fn confine_mounter(user: Option<&Credentials>, needed: Vec<RawFd>) -> io::Result<()> {
    close_all_but(needed)?;
    if let Some(user) = user {
        set_keep_capabilities(true)?;
        assume_for_good(user)?;
    }

    let mut kept = CapabilitySet::SYS_ADMIN;
    kept.set(CapabilitySet::DAC_OVERRIDE, geteuid().is_root());
    keep_only(kept)?;
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

fn keep_only(kept: CapabilitySet) -> io::Result<()> {
    let sets = CapabilitySets {
        effective: kept,
        permitted: kept,
        inheritable: CapabilitySet::empty(),
    };
    Ok(set_capabilities(None, sets)?)
}

/// Closes all descriptors except the `needed` ones and standard input and output, which are
/// `/dev/null`.
fn close_all_but(mut needed: Vec<RawFd>) -> io::Result<()> {
    rustix::stdio::dup2_stderr(rustix::stdio::stdout())?;
    needed.sort_unstable();
    let mut first = 3;
    for end in needed.into_iter().chain([RawFd::MAX]) {
        // SAFETY: this process ends with `_exit`, so the owners of these descriptors never use them
        // again.
        if first < end && unsafe { libc::syscall(libc::SYS_close_range, first, end - 1, 0) } < 0 {
            return Err(io::Error::last_os_error());
        }
        first = end.saturating_add(1);
    }
    Ok(())
}
