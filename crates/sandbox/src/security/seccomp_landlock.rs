//! Seccomp and Landlock confinement for programs that run on another account's worker.
//!
//! It is a second line of defense in case the sandbox has a hole. Landlock denies access to all
//! files outside the sandbox's own directories, however a program has reached them. A seccomp
//! filter denies the same system calls as in containers, including the calls for keyrings and user
//! namespaces. Other programs are not confined this way, because Apptainer and profilers need those
//! calls.
//!
//! Without a sandbox, Landlock also does the work of read-only mounts.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use job::TMP_DIRECTORIES;
use landlock::{
    ABI, Access, AccessFs, BitFlags, CompatLevel, Compatible, PathBeneath, Ruleset, RulesetAttr,
    RulesetCreated, RulesetCreatedAttr,
};
use libc::c_long;
use rustix::fs::{FileType, fstat};
use rustix::io::Errno;
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

use crate::linux::path::open_path;
use crate::linux::syscall::last_errno;
use crate::protocol::paths::HOST;

/// Pairs the constants of `libc` with their names.
macro_rules! calls {
    ($($constant:ident),* $(,)?) => {
        &[$((stringify!($constant), libc::$constant)),*]
    };
}

/// System calls that programs do not need, and that were used to escape from containers.
const DENIED_CALLS: &[(&str, c_long)] = calls![
    SYS_add_key,
    SYS_bpf,
    SYS_fsconfig,
    SYS_fsmount,
    SYS_fsopen,
    SYS_fspick,
    SYS_init_module,
    SYS_finit_module,
    SYS_delete_module,
    SYS_io_uring_enter,
    SYS_io_uring_register,
    SYS_io_uring_setup,
    SYS_kexec_file_load,
    SYS_kexec_load,
    SYS_keyctl,
    SYS_mount,
    SYS_mount_setattr,
    SYS_move_mount,
    SYS_open_by_handle_at,
    SYS_open_tree,
    SYS_perf_event_open,
    SYS_pivot_root,
    SYS_quotactl,
    SYS_reboot,
    SYS_request_key,
    SYS_setns,
    SYS_swapoff,
    SYS_swapon,
    SYS_umount2,
    SYS_unshare,
    SYS_userfaultfd,
];

/// On x86-64, a program reaches the same calls with this bit set in their numbers.
const X32_BIT: c_long = 0x4000_0000;

/// The newest Landlock version whose access rights the rules handle.
const LANDLOCK: ABI = ABI::V5;

/// The directories of devices, sockets, locks and the kernel's settings.
const ALWAYS_WRITABLE: [&str; 4] = ["/dev", "/proc", "/run", "/sys"];

/// The names of the system calls that are denied by the seccomp filter and in containers.
pub fn denied_calls() -> Vec<&'static str> {
    DENIED_CALLS
        .iter()
        .map(|(constant, _)| constant.trim_start_matches("SYS_"))
        .collect()
}

/// The seccomp filters, which all programs of a slot share.
#[derive(Debug)]
pub(crate) struct SeccompLandlock {
    filters: [BpfProgram; 2],
}

/// The seccomp filters and Landlock rules of one program.
pub(crate) struct ProgramRestrictions<'a> {
    filters: &'a [BpfProgram],
    /// The Landlock rules; `None` if the kernel has no usable Landlock.
    ruleset: Option<OwnedFd>,
}

impl SeccompLandlock {
    /// Fails if the kernel has no seccomp filters.
    pub(crate) fn new() -> io::Result<Self> {
        let action = libc::SECCOMP_RET_ERRNO;
        // SAFETY: the call only reads the action, which outlives it.
        let available = unsafe {
            let operation = libc::SECCOMP_GET_ACTION_AVAIL;
            libc::syscall(libc::SYS_seccomp, operation, 0, &raw const action)
        };
        if available < 0 {
            let why = format!("cannot filter system calls: {}", io::Error::last_os_error());
            return Err(io::Error::other(why));
        }

        let filters = filters().map_err(io::Error::other)?;
        Ok(Self { filters })
    }

    /// Prepares the confinement of a program with these standard streams. The mounts of its run
    /// must exist.
    pub(crate) fn around(&self, streams: &[OwnedFd]) -> io::Result<ProgramRestrictions<'_>> {
        Ok(ProgramRestrictions {
            filters: &self.filters,
            ruleset: ruleset(streams).map_err(io::Error::other)?,
        })
    }
}

impl ProgramRestrictions<'_> {
    /// For a program without a sandbox: denies writes outside these directories and those of
    /// devices and temporary files. Returns `None` before Linux 5.19.
    pub(crate) fn of_writes(
        directories: &[&Path],
        streams: &[OwnedFd],
    ) -> io::Result<Option<ProgramRestrictions<'static>>> {
        let ruleset = write_ruleset(directories, streams).map_err(io::Error::other)?;
        Ok(ruleset.map(|ruleset| ProgramRestrictions {
            filters: &[],
            ruleset: Some(ruleset),
        }))
    }

    /// Confines this process. It only makes system calls, so a new process that shares the memory
    /// of its parent may call it.
    pub(crate) fn enter(&self) -> Result<(), Errno> {
        if let Some(ruleset) = &self.ruleset {
            rustix::thread::set_no_new_privs(true)?;
            // SAFETY: the call takes no pointer.
            let result =
                unsafe { libc::syscall(libc::SYS_landlock_restrict_self, ruleset.as_raw_fd(), 0) };
            if result < 0 {
                return Err(last_errno());
            }
        }

        for filter in self.filters {
            seccompiler::apply_filter(filter).map_err(|_| last_errno())?;
        }
        Ok(())
    }
}

fn filters() -> Result<[BpfProgram; 2], BackendError> {
    let flag = libc::CLONE_NEWUSER as u64;
    let has_flag = SeccompCmpOp::MaskedEq(flag);
    let new_user = SeccompCondition::new(0, SeccompCmpArgLen::Dword, has_flag, flag)?;

    let mut denied = BTreeMap::from([(libc::SYS_clone, vec![SeccompRule::new(vec![new_user])?])]);
    denied.extend(DENIED_CALLS.iter().map(|(_, number)| (*number, Vec::new())));

    // A filter cannot read the flags of `clone3`. On ENOSYS, the C library falls back to `clone`.
    let missing = BTreeMap::from([(libc::SYS_clone3, Vec::new())]);
    Ok([filter(denied, libc::EPERM)?, filter(missing, libc::ENOSYS)?])
}

/// Builds a filter that fails the given system calls with `errno`. The filter kills programs for
/// another architecture, such as 32-bit programs, whose system calls have different numbers.
fn filter(
    mut calls: BTreeMap<c_long, Vec<SeccompRule>>,
    errno: i32,
) -> Result<BpfProgram, BackendError> {
    if cfg!(target_arch = "x86_64") {
        for (number, rules) in calls.clone() {
            calls.insert(number | X32_BIT, rules);
        }
    }

    let failure = SeccompAction::Errno(errno.unsigned_abs());
    let architecture = std::env::consts::ARCH.try_into()?;
    SeccompFilter::new(calls, SeccompAction::Allow, failure, architecture)?.try_into()
}

/// Why the Landlock rules cannot be created.
#[derive(Debug, thiserror::Error)]
enum RulesError {
    #[error(transparent)]
    Landlock(#[from] landlock::RulesetError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Begins rules that deny these accesses.
fn denying(access: BitFlags<AccessFs>) -> Result<RulesetCreated, RulesError> {
    // Before Linux 5.19, Landlock would deny every rename between directories.
    Ok(Ruleset::default()
        .set_compatibility(CompatLevel::SoftRequirement)
        .handle_access(AccessFs::Refer)?
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(access)?
        .create()?)
}

/// See `ProgramRestrictions::of_writes`.
fn write_ruleset(
    directories: &[&Path],
    streams: &[OwnedFd],
) -> Result<Option<OwnedFd>, RulesError> {
    let writes = AccessFs::from_write(ABI::V3);
    let mut rules = denying(writes)?;

    let always = ALWAYS_WRITABLE
        .iter()
        .chain(&TMP_DIRECTORIES)
        .map(Path::new);
    for directory in always.chain(directories.iter().copied()) {
        if let Ok(directory) = open_path(directory) {
            rules = rules.add_rule(PathBeneath::new(directory, writes))?;
        }
    }

    // Programs open their streams again, as in `echo > /dev/stderr`.
    for stream in &streams[1..] {
        if FileType::from_raw_mode(fstat(stream).map_err(io::Error::from)?.st_mode).is_file() {
            rules = rules.add_rule(PathBeneath::new(
                stream,
                AccessFs::WriteFile | AccessFs::Truncate,
            ))?;
        }
    }
    Ok(rules.into())
}

/// The rules that allow the directories of the sandbox and the standard streams.
fn ruleset(streams: &[OwnedFd]) -> Result<Option<OwnedFd>, RulesError> {
    let mut rules = denying(AccessFs::from_all(LANDLOCK))?;

    // Access rights on the root directory also apply to `HOST`, so grant only the rights that `ls
    // /` needs.
    rules = rules.add_rule(PathBeneath::new(
        open_path(Path::new("/"))?,
        AccessFs::ReadDir,
    ))?;
    for entry in fs::read_dir("/")? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.path() != Path::new(HOST) {
            let directory = open_path(&entry.path())?;
            rules = rules.add_rule(PathBeneath::new(directory, AccessFs::from_all(LANDLOCK)))?;
        }
    }

    // Programs open their streams again, as in `cat /dev/stdin`. Landlock ignores pipes.
    for stream in streams {
        let rights = match FileType::from_raw_mode(fstat(stream).map_err(io::Error::from)?.st_mode)
        {
            FileType::RegularFile => AccessFs::ReadFile.into(),
            FileType::CharacterDevice => {
                AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate | AccessFs::IoctlDev
            }
            _ => continue,
        };
        rules = rules.add_rule(PathBeneath::new(stream, rights))?;
    }
    Ok(rules.into())
}
