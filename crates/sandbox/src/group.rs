//! Control groups. They limit a slot's memory, CPU time and number of processes, and list all of its processes.
//!
//! The worker creates one group per slot below its own group (`zg-NODE/SLOT`). The slot process enters it first, and
//! every process that it starts inherits the membership. The only cost per run is writing a changed limit. A slot
//! process removes its group when it exits. The worker removes remaining groups when it stops, and again at its next
//! start.
//!
//! The slots of chunks without a memory limit are in `zg-NODE/shared`, which is limited to the memory that nobody has
//! reserved.
//!
//! The kernel has two versions: version 1 with a hierarchy for each controller, and version 2 with one hierarchy for
//! all. In version 2 a group that enables controllers for its children cannot contain processes itself, so the worker
//! moves to `zg-NODE/worker`.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use wire::NodeId;

use crate::clock::now;

/// Maximum number of processes and threads in a slot. It suffices for ordinary programs and keeps a fork bomb from
/// exhausting the machine.
pub const TASKS_MAX: u32 = 4096;
/// How long to wait for killed members of a group to end.
const END_TIME_MAX: Duration = Duration::from_secs(2);
/// Interval of checking a group whose members were killed.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

const MEMORY: &str = "memory";
const PIDS: &str = "pids";
const CPU: &str = "cpu";
/// Counts CPU time in version 1. Version 2 always does.
const CPU_ACCOUNTING: &str = "cpuacct";

/// The period in which CPU time is limited, in microseconds: the kernel's default.
const CPU_PERIOD_US: u64 = 100_000;
/// The kernel refuses a smaller limit per period.
const CPU_QUOTA_MIN_US: u64 = 1_000;

const MEMBERS: &str = "cgroup.procs";
/// Lists the controllers enabled for child groups. Exists in version 2 only.
const CHILD_CONTROLLERS: &str = "cgroup.subtree_control";
/// The group that the worker moves to in version 2.
const WORKER_GROUP: &str = "worker";
const SHARED_GROUP: &str = "shared";

/// The groups of one worker. Dropping them kills all members and removes the groups.
#[derive(Debug)]
pub struct Groups {
    parents: Vec<ParentGroup>,
    /// The memory controller of the shared group.
    shared: Option<Memory>,
}

/// The worker's group in one hierarchy.
#[derive(Debug)]
struct ParentGroup {
    /// `zg-NODE`, the parent of the slots' groups.
    path: PathBuf,
    /// Controllers that the worker enabled in its original group, if it had to move out of it.
    enabled: Option<Vec<&'static str>>,
}

/// The group of one slot: one directory in each hierarchy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group(Vec<PathBuf>);

impl Groups {
    /// Creates the parent group for the worker `node`, and kills processes that an earlier worker left in it.
    pub fn open(node: NodeId) -> io::Result<Groups> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let mounts = fs::read_to_string("/proc/self/mountinfo")?;
        let mut groups = Groups::none();
        for controller in [MEMORY, PIDS, CPU, CPU_ACCOUNTING] {
            let opened = match own_group(&own, &mounts, controller) {
                Some(base) => groups.add(&base, node, controller),
                None => Err(io::Error::other(format!(
                    "this machine has no usable {controller} controller"
                ))),
            };
            // Groups are pointless without the memory controller. The other limits are optional.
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

    /// Returns an empty set of groups, for running programs without control groups.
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

        // From here on, dropping `self` removes it.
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

    /// Limits the memory of all shared slots together. Fails if they use more than that.
    pub fn limit_shared(&mut self, bytes: u64) -> io::Result<()> {
        let Some(memory) = &mut self.shared else {
            return Ok(());
        };

        // Version 2 would kill programs to get below the limit.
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

    /// Creates the group of a slot, or resets its limits. Returns `None` if there are no groups. `is_shared` puts it
    /// into the shared group.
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
                // In version 1 the limit covers memory and swap together; in version 2 each has its own.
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
    /// Enables the controller for child groups. Does nothing in version 1, where it is always enabled.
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
                        "{path}: {error} (the worker's group must not contain other processes)"
                    ),
                )
            })?;
            self.enabled.as_mut().expect("set above").push(controller);
        }

        let own = self.path.join(CHILD_CONTROLLERS);
        fs::write(&own, &wanted).map_err(|error| with_path(error, &own))
    }

    /// Undoes `enable`, as far as the slots' groups allow.
    fn disable(&self) {
        let Some(controllers) = &self.enabled else {
            return;
        };
        // Controllers cannot be disabled while the slots' groups use them.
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
    /// Returns the group with these directories, which a slot process receives as arguments.
    pub fn at(directories: Vec<PathBuf>) -> Option<Group> {
        if directories.is_empty() {
            None
        } else {
            Some(Group(directories))
        }
    }

    pub fn directories(&self) -> &[PathBuf] {
        &self.0
    }

    /// Moves this process into the group.
    pub(crate) fn enter(&self) -> io::Result<()> {
        self.0.iter().try_for_each(|directory| enter(directory))
    }

    /// Moves this process, the last member, out of the group and removes the group. `worker` has started it.
    pub(crate) fn leave(&self, worker: Pid) {
        for directory in &self.0 {
            let Some(parent) = worker_parent(directory) else {
                continue;
            };
            if groups_outside(parent).any(|outside| enter(&outside).is_ok()) {
                kill_and_remove(directory);
                // A worker that was killed leaves its groups behind, so the last slot removes them.
                if getppid().is_none_or(|parent| parent != worker) {
                    let _ = fs::remove_dir(parent.join(SHARED_GROUP));
                    let _ = fs::remove_dir(parent);
                }
            }
        }
    }

    /// Opens the way out of the group, for a process that no longer sees the control groups.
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

    /// Kills all members of the group.
    pub(crate) fn kill(&self) {
        // Prevents new processes while the members are killed.
        self.0.iter().for_each(|directory| prevent_forks(directory));
        let deadline = now() + END_TIME_MAX;
        while self.0.iter().any(|directory| kill_members(directory)) && now() < deadline {
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    /// The CPU time that the group has used so far, in microseconds.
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

    /// The memory that the group uses, without cached files, in bytes.
    pub fn memory_used(&self) -> Option<u64> {
        self.0.iter().find_map(|directory| memory_used(directory))
    }

    /// Returns the limit on the group's CPU time, or `None` if no hierarchy has one.
    pub(crate) fn cpu_time(&self) -> Option<CpuTime> {
        self.0.iter().find_map(|directory| CpuTime::open(directory))
    }

    /// Returns the group's memory controller, or `None` if no hierarchy has one.
    pub(crate) fn memory(&self) -> io::Result<Option<Memory>> {
        for directory in &self.0 {
            if let Some(memory) = Memory::open(directory)? {
                return Ok(Some(memory));
            }
        }
        Ok(None)
    }
}

/// The memory of the group at `directory` and of its child groups that cannot be reclaimed, in bytes.
fn memory_used(directory: &Path) -> Option<u64> {
    let text = fs::read_to_string(directory.join("memory.stat")).ok()?;
    let either =
        |version_1, version_2| statistic(&text, version_1).or_else(|| statistic(&text, version_2));
    Some(either("total_rss", "anon")? + either("total_shmem", "shmem").unwrap_or(0))
}

/// The number in the line `NAME NUMBER` of a kernel file.
fn statistic(text: &str, name: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// `zg-NODE`, given the directory of a slot's group.
fn worker_parent(slot: &Path) -> Option<&Path> {
    slot.ancestors()
        .skip(1)
        .find(|parent| !parent.ends_with(SHARED_GROUP))
}

/// The groups that the worker itself may be in, given the parent of its slots' groups. If the worker has moved to its
/// own subgroup, the groups above it accept no processes. If it has not, that subgroup does not exist.
fn groups_outside(parent: &Path) -> impl Iterator<Item = PathBuf> {
    [
        Some(parent.join(WORKER_GROUP)),
        parent.parent().map(Path::to_owned),
    ]
    .into_iter()
    .flatten()
}

/// The open lists of members of the worker's own groups.
#[derive(Debug)]
pub(crate) struct GroupExit(Vec<fs::File>);

impl GroupExit {
    /// Moves this process out of its slot's group. If that fails, the slot's limits still apply to it.
    pub(crate) fn leave(&self) {
        for members in &self.0 {
            let _ = write(members, "0");
        }
    }
}

/// The limit on the CPU time of a slot's group.
#[derive(Debug)]
pub(crate) struct CpuTime {
    file: fs::File,
    /// The suffix that follows the quota in the limit file.
    period: String,
    unlimited: &'static str,
    /// Current limit in thousandths of a CPU, as last written; `None` if unknown.
    limit: Option<Option<u32>>,
}

impl CpuTime {
    /// Returns `None` if the directory has no CPU controller.
    fn open(directory: &Path) -> Option<CpuTime> {
        let open = |name: &str| {
            fs::File::options()
                .write(true)
                .open(directory.join(name))
                .ok()
        };
        let version_2 = open("cpu.max").map(|file| (file, format!(" {CPU_PERIOD_US}"), "max"));
        let (file, period, unlimited) =
            version_2.or_else(|| Some((open("cpu.cfs_quota_us")?, String::new(), "-1")))?;
        Some(CpuTime {
            file,
            period,
            unlimited,
            limit: None,
        })
    }

    /// Sets the limit in thousandths of a CPU.
    pub(crate) fn limit(&mut self, milli: Option<u32>) -> io::Result<()> {
        if self.limit.replace(milli) == Some(milli) {
            return Ok(());
        }
        let time = match milli {
            Some(milli) => (u64::from(milli) * CPU_PERIOD_US / 1000)
                .max(CPU_QUOTA_MIN_US)
                .to_string(),
            None => self.unlimited.to_owned(),
        };
        let written = write(&self.file, &format!("{time}{}", self.period));
        written.inspect_err(|_| self.limit = None)
    }
}

/// The memory controller of a slot's group. Its files stay open, so that a check takes only a microsecond.
#[derive(Debug)]
pub(crate) struct Memory {
    /// The limit files, in the order in which they must be written to lower the limit.
    limits: Vec<fs::File>,
    unlimited: &'static str,
    /// Peak usage; writing to it resets it.
    peak: Option<fs::File>,
    /// Contains a line `oom_kill N`.
    events: fs::File,
    /// Current limit, as last written; `None` if unknown.
    limit: Option<Option<u64>>,
    /// Number of processes killed for lack of memory when last checked.
    kills: u64,
}

impl Memory {
    /// Returns `None` if the directory has no memory controller.
    fn open(directory: &Path) -> io::Result<Option<Memory>> {
        let open = |name: &str| match fs::File::options()
            .read(true)
            .write(true)
            .open(directory.join(name))
        {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(with_path(error, &directory.join(name))),
        };
        let (limits, unlimited, events, peak) = if let Some(limit) = open("memory.max")? {
            (
                vec![limit],
                "max",
                "memory.events",
                open("memory.peak").unwrap_or_default(),
            )
        } else if let Some(limit) = open("memory.limit_in_bytes")? {
            let limits = [limit]
                .into_iter()
                .chain(open("memory.memsw.limit_in_bytes")?)
                .collect();
            (
                limits,
                "-1",
                "memory.oom_control",
                open("memory.max_usage_in_bytes")?,
            )
        } else {
            return Ok(None);
        };

        let events =
            fs::File::open(directory.join(events)).map_err(|error| with_path(error, directory))?;
        let mut memory = Memory {
            limits,
            unlimited,
            peak,
            events,
            limit: None,
            kills: 0,
        };
        memory.has_killed();
        Ok(Some(memory))
    }

    /// Sets the memory limit of the group in bytes.
    pub(crate) fn limit(&mut self, bytes: Option<u64>) -> io::Result<()> {
        if bytes.is_some() {
            // Reset the peak. Some kernels cannot do that, and report the peak since the group was created.
            self.peak.iter().for_each(|peak| drop(write(peak, "0")));
        }
        if self.limit.replace(bytes) == Some(bytes) {
            return Ok(());
        }

        let text = bytes.map_or_else(|| self.unlimited.to_owned(), |bytes| bytes.to_string());
        // The limit of memory plus swap cannot be below that of memory alone. Raising needs one order and lowering
        // the other; the kernel rejects the wrong order without harm.
        let raised = self
            .limits
            .iter()
            .rev()
            .try_for_each(|limit| write(limit, &text));
        let written =
            raised.or_else(|_| self.limits.iter().try_for_each(|limit| write(limit, &text)));
        if written.is_err() {
            self.limit = None;
        }
        written
    }

    /// Returns true if the kernel has killed a member for lack of memory since the last call.
    pub(crate) fn has_killed(&mut self) -> bool {
        let known = self.kills;
        let line = |text: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
        };
        self.kills = read(&self.events, line).unwrap_or(known);
        known < self.kills
    }

    /// Returns the peak memory usage since a limit was last set, in bytes.
    pub(crate) fn peak(&self) -> u64 {
        self.peak
            .as_ref()
            .and_then(|peak| read(peak, |text| text.trim().parse().ok()))
            .unwrap_or(0)
    }
}

/// Makes the kernel prefer a program over the slot process when it must kill a process for lack of memory.
#[derive(Debug)]
pub(crate) struct OomScore {
    file: fs::File,
    own: String,
}

impl OomScore {
    /// Returns `None` if the kernel does not support it.
    pub(crate) fn open() -> Option<OomScore> {
        let path = "/proc/self/oom_score_adj";
        let own = fs::read_to_string(path).ok()?;
        Some(OomScore {
            file: fs::File::options().write(true).open(path).ok()?,
            own,
        })
    }

    /// Calls `start` so that the new process is the first one killed when memory runs out. Children inherit the OOM
    /// score, so this process raises its own score and restores it afterwards. Lowering the score of the slot process
    /// instead would require a privilege.
    pub(crate) fn start_first_victim<T>(this: Option<&OomScore>, start: impl FnOnce() -> T) -> T {
        let Some(oom_score) = this else {
            return start();
        };
        let _ = write(&oom_score.file, "1000");
        let started = start();
        let _ = write(&oom_score.file, &oom_score.own);
        started
    }
}

/// The smallest memory limit of this process's group and of the groups above it, in bytes.
pub fn own_memory_limit() -> Option<u64> {
    let (own, mounts) = (
        fs::read_to_string("/proc/self/cgroup").ok()?,
        fs::read_to_string("/proc/self/mountinfo").ok()?,
    );
    let group = group_in_hierarchy(&own, &mounts, MEMORY)?;
    let files = group
        .ancestors()
        .flat_map(|group| ["memory.max", "memory.limit_in_bytes"].map(|name| group.join(name)));
    files
        .filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
        .min()
}

/// Returns the directory of this process's group, if that has the controller.
fn own_group(own: &str, mounts: &str, controller: &str) -> Option<PathBuf> {
    let has_it = |path: &PathBuf| match fs::read_to_string(path.join("cgroup.controllers")) {
        Ok(controllers) => controllers
            .split_ascii_whitespace()
            .any(|name| name == controller),
        // Version 1 has a hierarchy for each controller.
        Err(_) => own
            .lines()
            .filter_map(|line| line.split(':').nth(1))
            .any(|list| list.split(',').any(|it| it == controller)),
    };
    group_in_hierarchy(own, mounts, controller).filter(has_it)
}

/// Returns the directory of this process's group in the hierarchy of a controller, or else in the unified one.
fn group_in_hierarchy(own: &str, mounts: &str, controller: &str) -> Option<PathBuf> {
    let mut unified = None;
    for line in own.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, group) = (fields.next()?, fields.next()?);
        if controllers.split(',').any(|name| name == controller) {
            return mounted(mounts, "cgroup", controller, group);
        }
        if controllers.is_empty() {
            unified = mounted(mounts, "cgroup2", "", group);
        }
    }
    unified
}

/// Returns the directory of a group according to `/proc/self/mountinfo`.
fn mounted(mounts: &str, kind: &str, controller: &str, group: &str) -> Option<PathBuf> {
    mounts.lines().find_map(|line| {
        let (mount, tree) = line.split_once(" - ")?;
        let mut tree = tree.split(' ');
        let is_it = tree.next()? == kind
            && (controller.is_empty() || tree.nth(1)?.split(',').any(|it| it == controller));
        let mut mount = mount.split(' ').skip(3);
        let (root, point) = (mount.next()?, mount.next()?);
        // A path that begins with `/..` is above the root of the mount, and not visible here.
        let inside = Path::new(group)
            .strip_prefix(root)
            .ok()
            .filter(|inside| !inside.starts_with(".."))?;
        is_it.then(|| Path::new(point).join(inside))
    })
}

fn is_version_2(directory: &Path) -> bool {
    directory.join(CHILD_CONTROLLERS).exists()
}

/// Moves this process into the group at `directory`.
fn enter(directory: &Path) -> io::Result<()> {
    fs::write(directory.join(MEMBERS), "0").map_err(|error| with_path(error, directory))
}

/// Kills all members of the group at `directory` and of its child groups, and removes the groups as far as possible.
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

/// Kills the members of the group at `directory` and of its child groups. Returns false if there were none.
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

/// Returns the direct child groups.
fn children(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
}

/// Parses a short kernel file.
fn read<T>(file: &fs::File, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
    let mut bytes = [0; 512];
    let length = file.read_at(&mut bytes, 0).ok()?;
    parse(std::str::from_utf8(&bytes[..length]).ok()?)
}

/// Writes to the start of a kernel file.
fn write(file: &fs::File, text: &str) -> io::Result<()> {
    file.write_at(text.as_bytes(), 0).map(drop)
}

fn with_path(error: io::Error, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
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
        let found = |own: &str, controller: &str| own_group(own, MOUNTS, controller);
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
        // Groups outside of the mount, or above this namespace, are not accessible.
        for outside in [
            "4:memory:/docker/other\n",
            "4:memory:/docker/abc/../other\n",
            "4:memory:/../x\n",
            "4:pids:/x\n",
            "",
        ] {
            assert_eq!(found(outside, "memory"), None, "{outside}");
        }
        let unified = mounted(MOUNTS, "cgroup2", "", "/system.slice/zg.service");
        assert_eq!(
            unified.as_deref(),
            Some(Path::new("/sys/fs/cgroup/unified/system.slice/zg.service"))
        );
    }
}
