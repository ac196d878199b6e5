//! Finds and signals the descendants of a slot process.
//!
//! Processes come and go while `/proc` is read. Therefore a signal is sent only to a process that
//! still has the parent it was found under, the tree counts as complete only when another walk
//! finds no new process, and processes are stopped before they are killed so that they cannot fork
//! meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;

use libc::pid_t;
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, makedev, statx};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};

/// Maximum number of walks over a growing process tree. Each walk stops all processes that it
/// finds, so another walk is needed only if a program forks faster than it is stopped.
pub(crate) const STOP_PASSES_MAX: u32 = 64;

/// Maximum number of ancestors to follow from a process. It also guarantees that the walk ends
/// while processes come and go.
const GENERATIONS_MAX: u32 = 10_000;

/// Processes, each with the parent it was found under.
pub(crate) type ProcessTree = BTreeMap<pid_t, pid_t>;

/// Fields of `/proc/<pid>/stat`.
#[derive(Debug, PartialEq, Eq)]
struct ProcessStat {
    state: u8,
    parent: pid_t,
    session: pid_t,
}

/// Returns all descendants of the process `root`, including zombies.
pub(crate) fn descendants(root: pid_t) -> ProcessTree {
    let mut tree = ProcessTree::new();
    let mut parents = vec![root];
    while let Some(parent) = parents.pop() {
        let Some(children) = children_of(parent) else {
            return descendants_by_scan(root);
        };
        for child in children {
            if tree.insert(child, parent).is_none() {
                parents.push(child);
            }
        }
    }
    tree
}

/// Returns the resident memory of the descendants of `root` that no file backs, in bytes. Pages
/// that several processes share after a fork count for each of them.
pub(crate) fn resident_memory(root: pid_t) -> u64 {
    let processes = descendants(root).into_keys();
    let kibibytes = processes.filter_map(|pid| kib_field(pid, "status", "RssAnon:"));
    kibibytes.sum::<u64>() * 1024
}

/// Returns the disk space on `device` used by each deleted file that descendants of `root` have
/// open, in bytes. Walking directories does not find these files, and they are freed when the last
/// process closes them. Files in a container's overlay count too: they are on the same disk, but
/// have the device number of the overlay.
pub(crate) fn deleted_open_sizes(root: pid_t, device: u64) -> Vec<u64> {
    let mut is_on_disk = BTreeMap::from([(device, true)]);
    let mut seen = BTreeSet::new();
    let mut held = Vec::new();
    for pid in descendants(root).into_keys() {
        // Processes that have exited have no open files.
        for descriptor in fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten()
            .flatten()
        {
            // A live file would wait for its server.
            let path = descriptor.path();
            let Ok(file) = statx(
                CWD,
                &path,
                AtFlags::STATX_DONT_SYNC,
                StatxFlags::BASIC_STATS,
            ) else {
                continue;
            };

            let is_file = FileType::from_raw_mode(file.stx_mode.into()).is_file();
            if !is_file || file.stx_nlink > 0 {
                continue;
            }

            let own_device = makedev(file.stx_dev_major, file.stx_dev_minor);
            let is_meant = *is_on_disk
                .entry(own_device)
                .or_insert_with(|| is_in_overlay(pid, &descriptor.file_name()));
            if is_meant && seen.insert((own_device, file.stx_ino)) {
                held.push(file.stx_blocks * 512);
            }
        }
    }
    held
}

/// Returns the memory that descendants of this process use, in bytes. The result is a cheap
/// estimate that counts shared memory once per process. If the estimate exceeds `limit`, the exact
/// usage is returned instead.
pub(crate) fn memory_bytes(limit: u64) -> u64 {
    let processes: Vec<pid_t> = descendants(own_pid()).into_keys().collect();
    // A process that has exited uses no memory.
    let sum = |file: &str, field: &str| {
        processes
            .iter()
            .map(|pid| kib_field(*pid, file, field).unwrap_or(0) * 1024)
            .sum()
    };
    let estimate = sum("status", "VmRSS:");
    if estimate <= limit {
        estimate
    } else {
        sum("smaps_rollup", "Pss:")
    }
}

/// Reads a line such as `VmRSS:  1234 kB` from a file in `/proc/<pid>`.
fn kib_field(pid: pid_t, file: &str, field: &str) -> Option<u64> {
    // The file may contain the name of the process, which can have any bytes.
    let bytes = fs::read(format!("/proc/{pid}/{file}")).ok()?;
    String::from_utf8_lossy(&bytes)
        .lines()
        .find_map(|line| line.strip_prefix(field))?
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .ok()
}

/// True if a descriptor of a process is in an overlay. `statfs` would wait for a live file's server.
fn is_in_overlay(pid: pid_t, descriptor: &OsStr) -> bool {
    let read = |file: &str| {
        let bytes = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    };

    let info = read(&format!("fdinfo/{}", descriptor.display()));
    let mount = info.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    read("mountinfo")
        .lines()
        .any(|line| line.split(' ').next() == mount.map(str::trim) && line.contains(" - overlay "))
}

/// The signal with this number, which may be a real-time signal.
pub(crate) fn signal_of(number: u8) -> Option<Signal> {
    let number = i32::from(number);
    if (libc::SIGRTMIN()..=libc::SIGRTMAX()).contains(&number) {
        // SAFETY: the C library has not reserved the signals in this range.
        return Some(unsafe { Signal::from_raw_unchecked(number) });
    }
    Signal::from_named_raw(number)
}

/// The processes that `target` names, if `main` is the program of a run.
pub(crate) fn targets(main: pid_t, target: wire::SignalTarget) -> ProcessTree {
    let mut program = ProcessTree::from([(main, own_pid())]);
    if target == wire::SignalTarget::Program {
        return program;
    }
    let children = descendants(main);
    if target == wire::SignalTarget::Children {
        return children;
    }
    program.extend(children);
    if target == wire::SignalTarget::All {
        return program;
    }
    let is_srun =
        |pid: &pid_t| status_field(*pid, "Name:").is_some_and(|name| name.trim() == "srun");
    program
        .into_keys()
        .filter(is_srun)
        .flat_map(descendants)
        .collect()
}

/// Sends a signal once to all processes in the tree.
pub(crate) fn signal(tree: &ProcessTree, signal: Signal) {
    for (pid, parent) in tree {
        signal_one(*pid, *parent, signal);
    }
}

/// Kills all descendants of this process except `spared`, and returns those it found. The caller
/// reaps them, and repeats the call until it finds none.
pub(crate) fn kill_descendants(spared: &ProcessTree) -> ProcessTree {
    let root = own_pid();
    let mut found = ProcessTree::new();
    // A stopped process cannot fork, so this catches up with a program that forks faster than it is
    // killed.
    for _ in 0..STOP_PASSES_MAX {
        let mut fresh = descendants(root);
        fresh.retain(|pid, _| !found.contains_key(pid) && !spared.contains_key(pid));
        if fresh.is_empty() {
            break;
        }
        signal(&fresh, Signal::STOP);
        found.append(&mut fresh);
    }
    signal(&found, Signal::KILL);
    found
}

/// Kills all processes of a session after its slot process has died. Processes that created a
/// session of their own escape.
pub(crate) fn kill_session(session: pid_t) {
    for _ in 0..STOP_PASSES_MAX {
        let mut members = all_processes();
        members.retain(|(_, stat)| stat.session == session && stat.state != b'Z');
        if members.is_empty() {
            return;
        }
        for (pid, stat) in members {
            signal_one(pid, stat.parent, Signal::KILL);
        }
    }
}

pub(crate) fn own_pid() -> pid_t {
    pid_t::try_from(std::process::id()).expect("a process id is a positive pid_t")
}

/// The child of this process from which another process descends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ancestry {
    /// The process is this child, or a descendant of it.
    Child(u32),
    /// The process is not a descendant, as far as can be determined.
    Other,
    /// The process has ended.
    Ended,
}

/// Finds the child of this process that a process or thread descends from.
pub fn origin_of(of: u32) -> Ancestry {
    let mut at = of as pid_t;
    for generation in 0..GENERATIONS_MAX {
        match stat_of(at) {
            Some(stat) if generation == 0 && matches!(stat.state, b'Z' | b'X') => {
                return Ancestry::Ended;
            }
            Some(stat) if stat.parent == own_pid() => return Ancestry::Child(at as u32),
            Some(stat) if stat.parent > 1 => at = stat.parent,
            None if generation == 0 && of != 0 => return Ancestry::Ended,
            Some(_) | None => return Ancestry::Other,
        }
    }
    Ancestry::Other
}

/// True if a process or thread has ended, or is about to be ended by a signal.
pub fn is_ending(of: u32) -> bool {
    let pid = of as pid_t;
    // The kernel marks every thread of a process that a signal will end as killed.
    let is_killed = ["SigPnd:", "ShdPnd:"]
        .iter()
        .any(|field| has_signal(pid, field, Signal::KILL));
    of != 0 && (is_killed || !is_alive(pid))
}

/// True unless the process has ended. It may not have been reaped yet.
pub(crate) fn is_alive(pid: pid_t) -> bool {
    stat_of(pid).is_some_and(|stat| !matches!(stat.state, b'Z' | b'X'))
}

/// True if a signal has stopped the process or thread.
pub(crate) fn is_stopped(pid: pid_t) -> bool {
    stat_of(pid).is_some_and(|stat| stat.state == b'T')
}

/// The process that traces a thread, if one does.
pub(crate) fn tracer_of(thread: pid_t) -> Option<pid_t> {
    let tracer = status_field(thread, "TracerPid:")?.trim().parse().ok()?;
    (tracer != 0).then_some(tracer)
}

/// The threads of a process. Empty if the process has exited.
pub(crate) fn threads_of(pid: pid_t) -> Vec<pid_t> {
    let entries = fs::read_dir(format!("/proc/{pid}/task")).into_iter();
    entries
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect()
}

/// The processes of a tree with their parents, each after its parent.
pub(crate) fn parents_first(tree: &ProcessTree) -> Vec<(pid_t, pid_t)> {
    let mut order: Vec<(pid_t, pid_t)> = tree.iter().map(|(pid, parent)| (*pid, *parent)).collect();
    order.sort_by_cached_key(|(_, parent)| {
        let ancestors = std::iter::successors(Some(parent), |pid| tree.get(pid));
        ancestors.take(tree.len()).count()
    });
    order
}

/// True if the signal is in a set of the process, such as `SigCgt:` for the signals that it
/// handles.
pub(crate) fn has_signal(pid: pid_t, field: &str, signal: Signal) -> bool {
    let set = status_field(pid, field).and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
    set.is_some_and(|set| set >> (signal.as_raw() - 1) & 1 == 1)
}

/// True for process 1 of a container.
pub(crate) fn is_init(pid: pid_t) -> bool {
    status_field(pid, "NSpid:").is_some_and(|ids| ids.split_ascii_whitespace().last() == Some("1"))
}

fn status_field(pid: pid_t, field: &str) -> Option<String> {
    let text = fs::read(format!("/proc/{pid}/status")).ok()?;
    String::from_utf8_lossy(&text)
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .map(str::to_owned)
}

/// Returns the children of all threads of a process, or `None` if this kernel does not list them.
fn children_of(parent: pid_t) -> Option<Vec<pid_t>> {
    let mut children = Vec::new();
    // A process that has ended has no children.
    let Ok(threads) = fs::read_dir(format!("/proc/{parent}/task")) else {
        return Some(children);
    };
    for thread in threads.flatten() {
        match fs::read_to_string(thread.path().join("children")) {
            Ok(list) => children.extend(
                list.split_ascii_whitespace()
                    .filter_map(|pid| pid.parse::<pid_t>().ok()),
            ),
            // The thread has ended.
            Err(_) if !thread.path().exists() => (),
            Err(_) => return None,
        }
    }
    Some(children)
}

/// Like [`descendants`], for kernels that do not list children: reads the parents of all processes.
fn descendants_by_scan(root: pid_t) -> ProcessTree {
    let processes = all_processes();
    let mut tree = ProcessTree::new();
    let mut parents = vec![root];
    while let Some(parent) = parents.pop() {
        for (pid, stat) in &processes {
            if stat.parent == parent && tree.insert(*pid, parent).is_none() {
                parents.push(*pid);
            }
        }
    }
    tree
}

fn all_processes() -> Vec<(pid_t, ProcessStat)> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let pids = entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<pid_t>().ok());
    pids.filter_map(|pid| Some((pid, stat_of(pid)?))).collect()
}

fn stat_of(pid: pid_t) -> Option<ProcessStat> {
    parse_stat(&fs::read(format!("/proc/{pid}/stat")).ok()?)
}

fn parse_stat(line: &[u8]) -> Option<ProcessStat> {
    // The second field is the program's name in parentheses, which may itself contain parentheses
    // and spaces.
    let name_end = line.iter().rposition(|byte| *byte == b')')?;
    let mut fields = std::str::from_utf8(&line[name_end + 1..])
        .ok()?
        .split_ascii_whitespace();
    let state = *fields.next()?.as_bytes().first()?;
    let parent = fields.next()?.parse().ok()?;
    let session = fields.nth(1)?.parse().ok()?;
    Some(ProcessStat {
        state,
        parent,
        session,
    })
}

/// Sends a signal to a process if it is still the one that was found under `parent`.
fn signal_one(pid: pid_t, parent: pid_t, signal: Signal) {
    let Some(id) = Pid::from_raw(pid) else { return };
    if parent == own_pid() {
        // The id of a child is not reused before it is reaped.
        let _ = kill_process(id, signal);
        return;
    }

    // The id may have been reused by another process since it was found. The handle refers to its
    // current owner, which is the right process if it still has the same parent, or became our
    // child because that parent died.
    let handle = pidfd_open(id, PidfdFlags::empty());
    if !stat_of(pid).is_some_and(|stat| stat.parent == parent || stat.parent == own_pid()) {
        return;
    }

    // Old kernels and some system call filters lack these two calls. The id would then have to be
    // reused in the microseconds since the check.
    let sent = handle.and_then(|handle| pidfd_send_signal(handle, signal));
    if sent.is_err_and(|errno| errno != Errno::SRCH) {
        let _ = kill_process(id, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_measured_although_the_name_of_a_process_is_not_utf8() {
        rustix::thread::set_name(c"\xff").unwrap();
        let thread = rustix::thread::gettid().as_raw_nonzero().get();

        assert!(kib_field(thread, "status", "VmRSS:").is_some_and(|kib| 0 < kib));
    }

    #[test]
    fn descendants_of_a_child_are_distinguished_from_unrelated_and_ended_processes() {
        use std::io::{BufRead, BufReader};
        use std::process::{Command, Stdio};
        let mut child = Command::new("sh")
            .args([
                "-c",
                "(setsid sh -c 'echo $$; exec sleep 1000' & wait); exit",
            ])
            .stdout(Stdio::piped())
            .spawn()
            .expect("started");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("piped"))
            .read_line(&mut line)
            .expect("it prints a line");
        let deep: u32 = line.trim().parse().expect("a number");
        assert_eq!(origin_of(deep), Ancestry::Child(child.id()));
        assert_eq!(origin_of(child.id()), Ancestry::Child(child.id()));
        assert_eq!(origin_of(1), Ancestry::Other);
        assert_eq!(origin_of(0), Ancestry::Other);
        signal(
            &[(
                deep as pid_t,
                stat_of(deep as pid_t).expect("it runs").parent,
            )]
            .into(),
            Signal::KILL,
        );
        child.kill().expect("it runs");
        // Until it is reaped, it remains as a zombie.
        while origin_of(child.id()) != Ancestry::Ended {
            std::thread::yield_now();
        }
        child.wait().expect("it has exited");
        assert_eq!(origin_of(child.id()), Ancestry::Ended);
    }

    #[test]
    fn deleted_open_files_count_in_an_overlay_too_and_even_if_they_are_empty() {
        xtask::needs!(Root);
        use std::io::{BufRead, BufReader};
        use std::process::{Command, Stdio};

        let dir = tempfile::tempdir().expect("a directory");
        let script = "set -e; mount -t tmpfs zg .; cd \"$PWD\"; mkdir lower upper work root
            mount -t overlay zg -o lowerdir=lower,upperdir=upper,workdir=work root
            exec 3> root/file 4> root/empty; head -c 1048576 /dev/zero >&3; rm root/file root/empty
            echo ready; read end";
        let mut child = Command::new("unshare")
            .args(["--mount", "sh", "-c", script])
            .current_dir(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("started");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("piped"))
            .read_line(&mut line)
            .expect("it prints a line");
        assert_eq!(line, "ready\n");
        assert_eq!(deleted_open_sizes(own_pid(), 0), [1 << 20, 0]);
        drop(child.stdin.take());
        child.wait().expect("it has exited");
    }

    #[test]
    fn a_program_name_may_contain_parentheses() {
        let stat = parse_stat(b"42 (a) R 1 (b)) S 17 42 16 0 -1 4194560 120");
        assert_eq!(
            stat,
            Some(ProcessStat {
                state: b'S',
                parent: 17,
                session: 16
            })
        );
        assert_eq!(parse_stat(b""), None);
        assert_eq!(parse_stat(b"42 (sh) S 17"), None);
    }
}
