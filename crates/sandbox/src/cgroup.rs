//! Cgroups, which limit a slot's memory, CPU time and number of processes, and list all of its
//! processes.
//!
//! The worker creates one cgroup per slot below its own cgroup (`zg-NODE/SLOT`). The slot process
//! enters it first, and every process that it starts inherits the membership. The only cost per run
//! is writing a changed limit. A slot process removes its cgroup when it exits. The worker removes
//! remaining cgroups when it stops, and again at its next start.
//!
//! The slots of chunks without a memory limit are in `zg-NODE/shared`, which is limited to the
//! unreserved memory.
//!
//! The kernel has two versions: cgroup v1 with a hierarchy for each controller, and cgroup v2 with
//! one hierarchy for all. In v2 a cgroup that enables controllers for its children cannot contain
//! processes itself, so the worker moves to `zg-NODE/worker`.

mod hierarchy;
mod limit;
pub(crate) mod mount;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use wire::NodeId;

use crate::linux::clock::now;
use crate::linux::process_tree::is_ending;
use crate::protocol::settings::SlotSettings;
pub use hierarchy::own_memory_limit;
use hierarchy::{Hierarchies, MEMORY};
pub(crate) use limit::{CpuTime, Memory, OomScore};
use limit::{statistic, with_path, write};

/// Maximum number of processes and threads in a slot. It suffices for ordinary programs and keeps a
/// fork bomb from exhausting the machine.
pub const TASKS_MAX: u32 = 4096;
/// How long to wait for the killed processes of a cgroup to exit.
const END_TIME_MAX: Duration = Duration::from_secs(2);
/// Interval between checks of a cgroup whose processes were killed.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

const PIDS: &str = "pids";
const CPU: &str = "cpu";
/// The controller that counts CPU time in cgroup v1. Cgroup v2 always counts it.
const CPU_ACCOUNTING: &str = "cpuacct";

const MEMBERS: &str = "cgroup.procs";
/// Lists the controllers enabled for child cgroups. Exists only in cgroup v2.
const CHILD_CONTROLLERS: &str = "cgroup.subtree_control";
/// The cgroup that the worker moves to in cgroup v2.
const WORKER_GROUP: &str = "worker";
const SHARED_GROUP: &str = "shared";

/// The cgroups of one worker. Dropping this kills their processes and removes them.
#[derive(Debug)]
pub struct Groups {
    parents: Vec<ParentGroup>,
    /// The memory controller of the shared cgroup.
    shared: Option<Memory>,
}

/// The worker's cgroup in one hierarchy.
#[derive(Debug)]
struct ParentGroup {
    /// `zg-NODE`, the parent of the slots' cgroups.
    path: PathBuf,
    /// Controllers that the worker enabled in its original cgroup, if it had to move out of it.
    enabled: Option<Vec<&'static str>>,
}

/// The cgroup of one slot: one directory in each hierarchy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group(Vec<PathBuf>);

impl Groups {
    /// Creates the parent cgroup for the worker `node`, and kills processes that an earlier worker
    /// left in it.
    pub fn open(node: NodeId) -> io::Result<Groups> {
        let hierarchies = Hierarchies::read()?;
        let mut groups = Groups::none();
        for controller in [MEMORY, PIDS, CPU, CPU_ACCOUNTING] {
            let opened = match hierarchies.usable_group(controller) {
                Some(base) => groups.add(&base, node, controller),
                None => Err(io::Error::other(format!(
                    "this machine has no usable {controller} controller"
                ))),
            };
            // Cgroups are pointless without the memory controller. The other limits are optional.
            if controller == MEMORY {
                opened?;
            }
        }

        for parent in &groups.parents {
            let shared = parent.path.join(SHARED_GROUP);
            fs::create_dir_all(&shared).map_err(|error| with_path(error, &shared))?;
            if is_version_2(&shared) {
                let enabled = fs::read_to_string(parent.path.join(CHILD_CONTROLLERS))?;
                let wanted: Vec<String> = enabled
                    .split_ascii_whitespace()
                    .map(|name| format!("+{name}"))
                    .collect();
                fs::write(shared.join(CHILD_CONTROLLERS), wanted.join(" "))
                    .map_err(|error| with_path(error, &shared))?;
            }
            if groups.shared.is_none() {
                groups.shared = Memory::open(&shared)?;
            }
        }
        Ok(groups)
    }

    /// Returns an empty set, for running programs without cgroups.
    pub fn none() -> Groups {
        Groups {
            parents: Vec::new(),
            shared: None,
        }
    }

    fn add(&mut self, base: &Path, node: NodeId, controller: &'static str) -> io::Result<()> {
        let path = base.join(format!("zg-{node}"));
        if let Some(parent) = self.parents.iter_mut().find(|parent| parent.path == path) {
            return parent.enable(base, controller);
        }

        if path.is_dir() {
            kill_and_remove(&path);
        }
        match fs::create_dir(&path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(with_path(error, &path));
            }
            Ok(()) | Err(_) => (),
        }

        // From here on, dropping `self` removes the cgroup.
        self.parents.push(ParentGroup {
            path,
            enabled: None,
        });
        self.parents
            .last_mut()
            .expect("just added")
            .enable(base, controller)
    }

    pub fn limits_memory(&self) -> bool {
        self.shared.is_some()
    }

    pub fn limits_cpus(&self) -> bool {
        self.parents
            .iter()
            .any(|parent| CpuTime::open(&parent.path.join(SHARED_GROUP)).is_some())
    }

    /// Limits the memory of all shared slots together. Fails if the slots already use more than
    /// `bytes`.
    pub fn limit_shared(&mut self, bytes: u64) -> io::Result<()> {
        let Some(memory) = &mut self.shared else {
            return Ok(());
        };

        // Cgroup v2 would kill programs to get below the limit.
        if memory.limit.flatten().is_none_or(|before| bytes < before) {
            let used = self
                .parents
                .iter()
                .find_map(|parent| memory_used(&parent.path.join(SHARED_GROUP)));
            if let Some(used) = used.filter(|used| bytes < *used) {
                return Err(io::Error::other(format!(
                    "chunks without a memory limit are using {used} bytes"
                )));
            }
        }

        if memory.limit == Some(Some(bytes)) {
            Ok(())
        } else {
            memory.limit(Some(bytes))
        }
    }

    /// Creates the cgroup of a slot, or resets its limits. Returns `None` if cgroups are not used.
    /// `is_shared` puts it below the shared cgroup.
    pub fn slot(&self, slot: u32, is_shared: bool) -> io::Result<Option<Group>> {
        if self.parents.is_empty() {
            return Ok(None);
        }

        let name = if is_shared {
            format!("{SHARED_GROUP}/{slot}")
        } else {
            slot.to_string()
        };
        let group = Group(
            self.parents
                .iter()
                .map(|parent| parent.path.join(&name))
                .collect(),
        );

        for directory in &group.0 {
            fs::create_dir_all(directory).map_err(|error| with_path(error, directory))?;
            if let Some(mut memory) = Memory::open(directory)? {
                memory.limit(None)?;
            }
            if let Some(mut cpu_time) = CpuTime::open(directory) {
                cpu_time.limit(None)?;
            }
            let tasks = directory.join("pids.max");
            if tasks.exists() {
                fs::write(&tasks, TASKS_MAX.to_string())
                    .map_err(|error| with_path(error, &tasks))?;
            }
            let swap = directory.join("memory.swap.max");
            if swap.exists() {
                // In version 1 the limit covers memory and swap together; in version 2 each has its
                // own.
                fs::write(&swap, "0").map_err(|error| with_path(error, &swap))?;
            }
        }
        Ok(Some(group))
    }
}

impl Drop for Groups {
    fn drop(&mut self) {
        for parent in &self.parents {
            parent.disable();
            kill_and_remove(&parent.path);
        }
    }
}

impl ParentGroup {
    /// Enables the controller for child cgroups. Does nothing in cgroup v1, where it is always
    /// enabled.
    fn enable(&mut self, base: &Path, controller: &'static str) -> io::Result<()> {
        if !is_version_2(base) {
            return Ok(());
        }

        let wanted = format!("+{controller}");
        let of_base = base.join(CHILD_CONTROLLERS);
        let is_enabled = fs::read_to_string(&of_base)?
            .split_ascii_whitespace()
            .any(|name| name == controller);
        if !is_enabled {
            if self.enabled.is_none() {
                let worker_group = self.path.join(WORKER_GROUP);
                fs::create_dir_all(&worker_group)
                    .map_err(|error| with_path(error, &worker_group))?;
                enter(&worker_group)?;
                self.enabled = Some(Vec::new());
            }
            fs::write(&of_base, &wanted).map_err(|error| {
                let path = of_base.display();
                io::Error::new(
                    error.kind(),
                    format!(
                        "{path}: {error} (the worker's cgroup must not contain other processes)"
                    ),
                )
            })?;
            self.enabled.as_mut().expect("set above").push(controller);
        }

        let own = self.path.join(CHILD_CONTROLLERS);
        fs::write(&own, &wanted).map_err(|error| with_path(error, &own))
    }

    /// Undoes `enable`, as far as the slots' cgroups allow.
    fn disable(&self) {
        let Some(controllers) = &self.enabled else {
            return;
        };
        // Controllers cannot be disabled while the slots' cgroups use them.
        for slot in children(&self.path).filter(|path| !path.ends_with(WORKER_GROUP)) {
            kill_and_remove(&slot);
        }
        let Some(base) = self.path.parent() else {
            return;
        };
        for controller in controllers {
            for path in [&*self.path, base] {
                let _ = fs::write(path.join(CHILD_CONTROLLERS), format!("-{controller}"));
            }
        }
        let _ = enter(base);
    }
}

impl Group {
    /// Returns the cgroup that a slot process receives in its settings, if there is one.
    pub(crate) fn of(settings: &SlotSettings) -> Option<Group> {
        (!settings.group.is_empty()).then(|| Group(settings.group.clone()))
    }

    pub fn directories(&self) -> &[PathBuf] {
        &self.0
    }

    /// Moves this process into the cgroup.
    pub(crate) fn enter(&self) -> io::Result<()> {
        self.0.iter().try_for_each(|directory| enter(directory))
    }

    /// Moves this process, the last member, out of the cgroup and removes the cgroup. `worker` is
    /// the process that started this one.
    pub(crate) fn leave(&self, worker: Pid) {
        for directory in &self.0 {
            let Some(parent) = worker_parent(directory) else {
                continue;
            };
            if groups_outside(parent).any(|outside| enter(&outside).is_ok()) {
                kill_and_remove(directory);
                // A worker that was killed leaves its cgroups behind, so the last slot removes
                // them. A dying worker's sockets are closed before its children are reparented.
                let is_killed = is_ending(worker.as_raw_pid().unsigned_abs());
                if is_killed || getppid().is_none_or(|parent| parent != worker) {
                    let _ = fs::remove_dir(parent.join(SHARED_GROUP));
                    let _ = fs::remove_dir(parent);
                }
            }
        }
    }

    /// Opens the files needed to leave the cgroup later, when this process can no longer see the
    /// cgroup file system.
    pub(crate) fn exit(&self) -> GroupExit {
        let open = |outside: PathBuf| {
            fs::File::options()
                .write(true)
                .open(outside.join(MEMBERS))
                .ok()
        };
        let parents = self
            .0
            .iter()
            .filter_map(|directory| worker_parent(directory));
        GroupExit(
            parents
                .filter_map(|parent| groups_outside(parent).find_map(open))
                .collect(),
        )
    }

    /// Kills all processes in the cgroup.
    pub(crate) fn kill(&self) {
        // Prevents new processes while the members are killed.
        self.0.iter().for_each(|directory| prevent_forks(directory));
        let deadline = now() + END_TIME_MAX;
        while self.0.iter().any(|directory| kill_members(directory)) && now() < deadline {
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    /// The CPU time that the cgroup has used so far, in microseconds.
    pub fn cpu_time_used(&self) -> Option<u64> {
        let of_version_1 = |directory: &Path| {
            Some(
                fs::read_to_string(directory.join("cpuacct.usage"))
                    .ok()?
                    .trim()
                    .parse::<u64>()
                    .ok()?
                    / 1000,
            )
        };
        let of_version_2 = |directory: &Path| {
            statistic(
                &fs::read_to_string(directory.join("cpu.stat")).ok()?,
                "usage_usec",
            )
        };
        self.0
            .iter()
            .find_map(|directory| of_version_1(directory).or_else(|| of_version_2(directory)))
    }

    /// The memory that the cgroup uses, without cached files, in bytes.
    pub fn memory_used(&self) -> Option<u64> {
        self.0.iter().find_map(|directory| memory_used(directory))
    }

    /// Returns the cgroup's CPU time limit, or `None` if no hierarchy has one.
    pub(crate) fn cpu_time(&self) -> Option<CpuTime> {
        self.0.iter().find_map(|directory| CpuTime::open(directory))
    }

    /// Returns the cgroup's memory controller, or `None` if no hierarchy has one.
    pub(crate) fn memory(&self) -> io::Result<Option<Memory>> {
        for directory in &self.0 {
            if let Some(memory) = Memory::open(directory)? {
                return Ok(Some(memory));
            }
        }
        Ok(None)
    }
}

/// The unreclaimable memory of the cgroup at `directory` and its children, in bytes.
fn memory_used(directory: &Path) -> Option<u64> {
    let text = fs::read_to_string(directory.join("memory.stat")).ok()?;
    let either =
        |version_1, version_2| statistic(&text, version_1).or_else(|| statistic(&text, version_2));
    Some(either("total_rss", "anon")? + either("total_shmem", "shmem").unwrap_or(0))
}

/// Returns `zg-NODE`, given the directory of a slot's cgroup.
fn worker_parent(slot: &Path) -> Option<&Path> {
    slot.ancestors()
        .skip(1)
        .find(|parent| !parent.ends_with(SHARED_GROUP))
}

/// The cgroups that the worker itself may be in, given the parent of its slots' cgroups. If the
/// worker has moved to its own child cgroup, the cgroups above it accept no processes. Otherwise
/// that child cgroup does not exist.
fn groups_outside(parent: &Path) -> impl Iterator<Item = PathBuf> {
    [
        Some(parent.join(WORKER_GROUP)),
        parent.parent().map(Path::to_owned),
    ]
    .into_iter()
    .flatten()
}

/// The open process lists of the worker's own cgroups. Writing to them moves a process there.
#[derive(Debug)]
pub(crate) struct GroupExit(Vec<fs::File>);

impl GroupExit {
    /// Moves this process out of its slot's cgroup. If that fails, the slot's limits still apply to
    /// it.
    pub(crate) fn leave(&self) {
        for members in &self.0 {
            let _ = write(members, "0");
        }
    }
}

fn is_version_2(directory: &Path) -> bool {
    directory.join(CHILD_CONTROLLERS).exists()
}

/// Moves this process into the cgroup at `directory`.
fn enter(directory: &Path) -> io::Result<()> {
    fs::write(directory.join(MEMBERS), "0").map_err(|error| with_path(error, directory))
}

/// Kills all processes in the cgroup at `directory` and its children, and removes the cgroups as
/// far as possible.
fn kill_and_remove(directory: &Path) {
    prevent_forks(directory);
    let deadline = now() + END_TIME_MAX;
    loop {
        for inner in children(directory) {
            kill_and_remove(&inner);
        }
        kill_members(directory);
        match fs::remove_dir(directory) {
            Err(error) if error.kind() == ErrorKind::ResourceBusy && now() < deadline => {
                std::thread::sleep(CHECK_INTERVAL);
            }
            Ok(()) | Err(_) => return,
        }
    }
}

fn prevent_forks(directory: &Path) {
    let tasks = directory.join("pids.max");
    if tasks.exists() {
        let _ = fs::write(tasks, "0");
    }
}

/// Kills the processes in the cgroup at `directory` and its children. Returns false if there were
/// none.
fn kill_members(directory: &Path) -> bool {
    let mut is_any = false;
    for inner in children(directory) {
        is_any |= kill_members(&inner);
    }
    let members = fs::read_to_string(directory.join(MEMBERS)).unwrap_or_default();
    // 0 stands for members outside of this process id namespace.
    let pids = members
        .lines()
        .filter_map(|line| Pid::from_raw(line.parse().ok()?));
    for pid in pids.filter(|pid| *pid != getpid()) {
        // Process ids are assigned cyclically, so an id that was just read has not been reused yet.
        let _ = kill_process(pid, Signal::KILL);
        is_any = true;
    }
    is_any
}

/// Returns the direct child cgroups.
fn children(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
}
