//! The packer: a child of the slot process that copies the files of a run into one file, the pack.
//!
//! A program chooses the names of its files, and may replace any of them with a link at any moment.
//! So no privileged process opens them. The packer runs as the run's user, inside its sandbox if
//! there is one, and has no capabilities and no descriptors but its own. Whatever it is led to, the
//! program could have read too. Whatever makes it wait delays only its own slot.

mod area;
mod copy;
mod find;
mod leftover;
mod manifest;

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind};

use libc::pid_t;
use rustix::process::{
    DumpableBehavior, Signal, geteuid, set_dumpable_behavior, set_parent_process_death_signal,
};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities, set_no_new_privs};

use crate::c_text::CText;
use crate::credentials::Credentials;
use crate::group::GroupExit;
pub use manifest::{OUTPUTS_MAX, PackManifest, PackedFile};

/// Asks the packer to stop reading and to name the rest as left out. It is not SIGTERM, which a
/// batch system sends to all processes at once.
pub(crate) const STOP: Signal = Signal::XCPU;

/// Which files of a run are packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum PackScope {
    /// Only `$ZG_ERROR_FILE`.
    ErrorFile = 0,
    /// The output directory of a program that is still running.
    Save = 1,
    /// All files of a run that has failed. Declared outputs may be missing.
    Remains = 2,
    /// All files of a run that has succeeded.
    Results = 3,
}

/// Where the working directory of a run is.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum WorkingDirectory {
    /// `/zg/work`.
    Slot,
    /// This directory of the machine. Other programs may share it, so only declared outputs are
    /// taken from it.
    #[bilrost(tag(10), encoding(CText))]
    Machine(CString),
    /// This directory of the run's container. Only declared outputs are taken from it.
    #[bilrost(tag(11), encoding(CText))]
    Container(CString),
}

/// The command to pack the files of a run.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PackOrder {
    /// Number of the run, or of the save.
    #[bilrost(1)]
    pub number: u64,
    /// `None` = the user of the slot process.
    #[bilrost(2)]
    pub user: Option<Credentials>,
    /// The pack to create, as a path on the machine.
    #[bilrost(tag(3), encoding(CText))]
    pub pack: CString,
    #[bilrost(4)]
    pub scope: PackScope,
    #[bilrost(oneof(10, 11))]
    pub directory: WorkingDirectory,
    /// The patterns of `--output`.
    #[bilrost(tag(6), encoding(unpacked<CText>))]
    pub patterns: Vec<CString>,
    /// Names of the links to inputs that the worker has put into the working directory.
    #[bilrost(tag(7), encoding(unpacked<CText>))]
    pub input_links: Vec<CString>,
    /// Limit for the stored bytes of all files together.
    #[bilrost(8)]
    pub size_max: u64,
    /// The pack stops growing if its disk has fewer free bytes.
    #[bilrost(9)]
    pub free_bytes_min: u64,
    /// The inputs of the working directory, as a path on the machine.
    #[bilrost(tag(12), encoding(CText))]
    pub inputs: Option<CString>,
    /// The other paths at which the program saw `/zg/work`.
    #[bilrost(tag(13), encoding(unpacked<CText>))]
    pub folders: Vec<CString>,
    /// The paths of the objects that were fetched into the working directory.
    #[bilrost(tag(14), encoding(unpacked<CText>))]
    pub objects: Vec<CString>,
    /// The modification time that they got, in nanoseconds since 1970.
    #[bilrost(15)]
    pub objects_time_ns: u64,
}

/// What the slot process opens for the packer. No program can change any of these paths.
pub(crate) struct PackFiles {
    pub(crate) pack: File,
    /// The directory that programs see as `/zg`, without the inputs.
    pub(crate) slot: OwnedFd,
    /// The changes that a container has made to its image.
    pub(crate) container: Option<OwnedFd>,
    /// See `PackOrder::inputs`.
    pub(crate) inputs: Option<OwnedFd>,
    /// True if this process sees the files as the program did.
    pub(crate) is_in_sandbox: bool,
}

/// Starts the packer and returns its process id. It exits with 0 if the pack is complete with its
/// manifest. With `exit`, it leaves the slot's control group, so that it does not use the memory of
/// a running program.
pub(crate) fn start(
    order: &PackOrder,
    files: PackFiles,
    exit: Option<&GroupExit>,
) -> io::Result<pid_t> {
    // SAFETY: the only other thread of a slot process copies streams. The child takes none of its
    // locks, and the C library keeps the allocator usable after a fork.
    let pid = unsafe { libc::fork() };
    if pid != 0 {
        return if pid < 0 {
            Err(io::Error::last_os_error())
        } else {
            Ok(pid)
        };
    }

    let packed = catch_unwind(AssertUnwindSafe(|| {
        if let Some(exit) = exit {
            exit.leave();
        }
        confine(order.user.as_ref(), &files)?;
        copy::pack(order, files)
    }));
    // SAFETY: `_exit` runs no code that belongs to the parent.
    unsafe { libc::_exit(i32::from(!matches!(packed, Ok(Ok(()))))) }
}

/// Gives up everything that the run's program did not have.
fn confine(user: Option<&Credentials>, files: &PackFiles) -> io::Result<()> {
    let mut needed = vec![files.pack.as_raw_fd(), files.slot.as_raw_fd()];
    needed.extend(
        files
            .container
            .iter()
            .chain(&files.inputs)
            .map(AsRawFd::as_raw_fd),
    );
    close_all_but(needed)?;

    if let Some(user) = user {
        user.assume_for_good()?;
    }
    // Only operators' programs run as root. They can write any file, so their packer has to be able
    // to read it.
    let kept = if geteuid().is_root() {
        CapabilitySet::DAC_OVERRIDE
    } else {
        CapabilitySet::empty()
    };
    set_capabilities(
        None,
        CapabilitySets {
            effective: kept,
            permitted: kept,
            inheritable: CapabilitySet::empty(),
        },
    )?;

    set_no_new_privs(true)?;
    // A change of the user resets both of these, so they come last.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Closes all descriptors except these, and except standard input and output, which are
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

/// Fails once the packer has received [`STOP`]. Like all signals in a slot process, it is blocked
/// and stays pending.
fn check_time() -> io::Result<()> {
    let mut pending = MaybeUninit::uninit();
    // SAFETY: `sigpending` initialises the set.
    let is_stopped = unsafe {
        libc::sigpending(pending.as_mut_ptr());
        libc::sigismember(pending.as_ptr(), STOP.as_raw()) == 1
    };
    if is_stopped {
        Err(io::Error::other("there was no time left to read it"))
    } else {
        Ok(())
    }
}
