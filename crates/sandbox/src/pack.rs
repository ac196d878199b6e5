//! The packer: a child of the slot process that copies the files of a run into one file, the pack.
//!
//! A program chooses the names of its files, and may replace any of them with a symlink at any
//! moment. So no privileged process opens them. The packer runs as the run's user, inside its
//! sandbox if there is one, and has no capabilities and only its own descriptors. It can read only
//! files that the program could have read too, and if it blocks, it delays only its own slot.
//!
//! A few small files are packed without a new process: see `additions.rs`.

mod area;
mod copy;
mod deleted;
mod find;
mod leftover;
mod machine;
mod manifest;
mod unchanged;
mod workspace;
mod written;

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};

use libc::pid_t;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::Signal;

use crate::additions::Additions;
use crate::c_text::CText;
use crate::child;
use crate::credentials::Credentials;
use crate::group::GroupExit;
use crate::relocation::Relocation;
use crate::shared_inputs::SharedInputs;
use copy::SourceFiles;
pub use manifest::{OUTPUTS_MAX, PackManifest, PackedFile};
pub use workspace::{OuterArea, WorkspaceAreas};

/// Makes the packer stop reading and report the remaining files as omitted. This is not SIGTERM,
/// which a batch system sends to all processes at once.
pub(crate) const STOP: Signal = Signal::XCPU;

/// Which files of a run are packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum PackScope {
    /// Only `$ZG_ERROR_FILE`.
    ErrorFile = 0,
    /// The output directory of a program that is still running.
    Save = 1,
    /// The partial outputs of a failed run: all of its files. Declared outputs may be missing.
    PartialOutputs = 2,
    /// All files of a run that has succeeded.
    Results = 3,
}

/// Where the working directory of a run is.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum WorkingDirectory {
    /// `/zg/work`.
    Slot,
    /// A directory of the machine. Other programs may share it, so only declared outputs are
    /// collected from it.
    #[bilrost(tag(10), encoding(CText))]
    Machine(CString),
    /// A directory of the run's container. Only declared outputs are collected from it.
    #[bilrost(tag(11), encoding(CText))]
    Container(CString),
}

/// The command to pack the files of a run.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PackOrder {
    /// Number of the run, or of the save.
    #[bilrost(1)]
    pub number: u64,
    /// The user that the packer runs as; `None` = the user of the slot process.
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
    /// True if the working directory began with copies of the inputs. See `copier.rs`.
    #[bilrost(7)]
    pub has_copies: bool,
    /// Maximum number of stored bytes of all files together.
    #[bilrost(8)]
    pub size_max: u64,
    /// Minimum free disk space, in bytes. Below it, the pack stops growing.
    #[bilrost(9)]
    pub free_bytes_min: u64,
    /// The inputs that `/zg` began with, as a path on the machine.
    #[bilrost(tag(12), encoding(CText))]
    pub inputs: Option<CString>,
    /// The other paths at which the program saw `/zg/work`.
    #[bilrost(tag(13), encoding(unpacked<CText>))]
    pub project_dirs: Vec<CString>,
    /// See `StartProgram::machine_overlay`.
    #[bilrost(tag(16), encoding(CText))]
    pub machine_overlay: Option<CString>,
    /// The input directories that the job's chunks share. The run fails if any of them has changed.
    #[bilrost(17)]
    pub shared_inputs: Vec<SharedInputs>,
    /// Set if the program saw the job's files at other paths.
    #[bilrost(18)]
    pub relocation: Option<Relocation>,
    /// Set if the job has a workspace.
    #[bilrost(19)]
    pub workspace: Option<WorkspaceAreas>,
    /// True if a small pack may be sent in the report, instead of being written to `pack`.
    #[bilrost(20)]
    pub may_send: bool,
    /// True for a member of a gang. The files that match a pattern may be on another member.
    #[bilrost(21)]
    pub is_partial: bool,
}

/// The descriptors that the slot process opens for the packer. No program can change any of these
/// paths.
pub(crate) struct PackFiles {
    /// The directory that programs see as `/zg`, without the inputs.
    pub(crate) slot: OwnedFd,
    /// The changes that a container has made to its image.
    pub(crate) container: Option<OwnedFd>,
    /// See `PackOrder::inputs`.
    pub(crate) inputs: Option<OwnedFd>,
    /// See `StartProgram::machine_overlay`.
    pub(crate) machine_overlay: Option<OwnedFd>,
    /// The stamps of the copies, if the run has some.
    pub(crate) stamps: Option<File>,
    /// The record of `deletions.rs`, if the run has one and another attempt may follow.
    pub(crate) deletions: Option<File>,
    /// True if this process sees the files as the program did.
    pub(crate) is_in_sandbox: bool,
}

/// Starts the packer and returns its process id. The packer exits with 0 if it has written the
/// complete pack and its manifest. With `exit`, the packer leaves the slot's cgroup, so that it
/// does not count against the memory of a running program.
pub(crate) fn start(
    order: &PackOrder,
    files: PackFiles,
    pack: &File,
    exit: Option<&GroupExit>,
) -> io::Result<pid_t> {
    child::fork(|| {
        if let Some(exit) = exit {
            exit.leave();
        }

        let mut needed = vec![pack.as_raw_fd(), files.slot.as_raw_fd()];
        for file in [&files.container, &files.inputs, &files.machine_overlay] {
            needed.extend(file.as_ref().map(AsRawFd::as_raw_fd));
        }
        for file in [&files.stamps, &files.deletions] {
            needed.extend(file.as_ref().map(AsRawFd::as_raw_fd));
        }
        child::confine(order.user.as_ref(), needed)?;

        copy::pack(order, &files, pack, SourceFiles::Consumed)
    })
}

/// Packs in this process, and returns the pack. Does not modify any of the `additions`.
pub(crate) fn to_bytes(
    order: &PackOrder,
    files: &PackFiles,
    additions: &Additions,
) -> io::Result<Vec<u8>> {
    // A limit on the CPU time of this process sends the same signal.
    check_time()?;

    // The ancestors of the working directory need not be searched again.
    let mut order = order.clone();
    if let Some(WorkspaceAreas { work, outer, .. }) = &mut order.workspace {
        let work = work.as_ref().map(OuterArea::place);
        outer.retain(|outer| additions.has_below(outer.place(), work));
    }

    let mut pack = File::from(memfd_create(c"pack", MemfdFlags::CLOEXEC)?);
    copy::pack(&order, files, &pack, SourceFiles::Kept)?;

    let mut bytes = Vec::new();
    pack.rewind()?;
    pack.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Fails once the packer has received [`STOP`]. Like all signals in a slot process, that signal is
/// blocked and stays pending.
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
