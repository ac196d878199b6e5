//! Records which workspace paths a cached run accesses.
//!
//! The kernel answers a lookup from its cache if any program has made it before. So for a traced
//! run each directory gets a separate inode number, called an alias, which makes all names below it
//! new to the kernel. Files keep their numbers, and with them their cached pages. That is why a
//! file counts as read once it has been looked up.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use content::reads::Access;
use wire::JobId;
use wire::path::as_path;

use super::inodes::{ALIAS_BIT, HOLLOW_NAME};
use super::machine::MACHINE_BIT;
use crate::plan::job::WorkspacePlace;

/// How many times, and at which interval, a process is polled until it is blocked on its request.
const LOOKS_MAX: u32 = 5_000;
const LOOK_INTERVAL: Duration = Duration::from_micros(20);

/// The real workspace paths that a run has accessed.
pub type UsedPaths = BTreeSet<(Access, PathBuf)>;

#[derive(Debug, Default)]
pub(super) struct Traces {
    alias_count: u64,
    directories: BTreeMap<u64, TracedDirectory>,
    runs: BTreeMap<JobId, RunTrace>,
    /// The alias of the topmost directory of each run, by its inode.
    roots: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct RunTrace {
    workspace: WorkspacePlace,
    aliases: Vec<u64>,
    used: UsedPaths,
}

#[derive(Debug)]
struct TracedDirectory {
    run: JobId,
    inode: u64,
    /// The directory's path among the inputs.
    place: PathBuf,
    /// The aliases of the subdirectories, by name.
    children: BTreeMap<Vec<u8>, u64>,
    is_listed: bool,
}

pub(super) fn is_alias(inode: u64) -> bool {
    inode & ALIAS_BIT != 0
}

impl Traces {
    /// Begins to trace the inputs with this id, whose topmost directory is `root`.
    pub(super) fn begin(&mut self, run: JobId, root: u64, workspace: WorkspacePlace) {
        let trace = RunTrace {
            workspace,
            aliases: Vec::new(),
            used: UsedPaths::new(),
        };
        self.runs.insert(run, trace);

        let alias = self.add_alias(run, root, PathBuf::new());
        self.roots.insert(root, alias);
    }

    /// Ends a trace and returns the accessed paths. Returns `None` if the inputs of `run` are not
    /// traced.
    pub(super) fn end(&mut self, run: JobId) -> Option<UsedPaths> {
        let trace = self.runs.remove(&run)?;
        for alias in &trace.aliases {
            self.directories.remove(alias);
        }
        self.roots.retain(|_, alias| *alias != trace.aliases[0]);
        Some(trace.used)
    }

    /// The inode that an alias refers to. Any other number is returned unchanged.
    pub(super) fn inode_of(&self, alias: u64) -> u64 {
        self.directories.get(&alias).map_or(alias, |it| it.inode)
    }

    /// The number that the kernel gets for the topmost directory of some inputs.
    pub(super) fn root_alias(&self, inode: u64) -> u64 {
        self.roots.get(&inode).copied().unwrap_or(inode)
    }

    /// The number that the kernel gets for a subdirectory of an alias.
    pub(super) fn child_alias(&mut self, parent: u64, name: &[u8], inode: u64) -> u64 {
        let Some(directory) = self.directories.get(&parent) else {
            return inode;
        };
        if let Some(alias) = directory.children.get(name) {
            return *alias;
        }

        // The hollow copy corresponds to the slot's directory.
        let is_hollow_copy = directory.place == Path::new("") && name == HOLLOW_NAME.as_bytes();
        let slot = self.runs[&directory.run].workspace.place.iter().next();
        let place = match slot.filter(|_| is_hollow_copy) {
            Some(slot) => slot.into(),
            None => directory.place.join(as_path(name)),
        };

        let alias = self.add_alias(directory.run, inode, place);
        let directory = self.directories.get_mut(&parent).expect("found above");
        directory.children.insert(name.to_vec(), alias);
        alias
    }

    fn add_alias(&mut self, run: JobId, inode: u64, place: PathBuf) -> u64 {
        self.alias_count += 1;
        assert!(self.alias_count < MACHINE_BIT, "no aliases are left");
        let alias = ALIAS_BIT | self.alias_count;

        let directory = TracedDirectory {
            run,
            inode,
            place,
            children: BTreeMap::new(),
            is_listed: false,
        };
        self.directories.insert(alias, directory);
        let trace = self.runs.get_mut(&run).expect("a directory has its run");
        trace.aliases.push(alias);
        alias
    }

    /// The run whose directory `zg` has this alias. `None` for any other directory.
    pub(super) fn run_of_slot(&self, alias: u64) -> Option<JobId> {
        let directory = self.directories.get(&alias)?;
        let slot = self.runs[&directory.run].workspace.place.iter().next()?;
        (directory.place == slot).then_some(directory.run)
    }

    pub(super) fn is_listed(&self, alias: u64) -> bool {
        self.directories.get(&alias).is_some_and(|it| it.is_listed)
    }

    /// Records an access to a directory, or to a name in it.
    pub(super) fn note(&mut self, alias: u64, name: Option<&[u8]>, access: Access) {
        let Some(directory) = self.directories.get_mut(&alias) else {
            return;
        };
        directory.is_listed |= access == Access::Listing;

        let trace = self.runs.get_mut(&directory.run);
        let trace = trace.expect("a directory has its run");
        if let Ok(inner) = directory.place.strip_prefix(&trace.workspace.place) {
            let names = inner.iter().chain(name.map(|it| as_path(it).as_os_str()));
            let path = trace.workspace.path.iter().chain(names).collect();
            trace.used.insert((access, path));
        }
    }
}

/// True if a thread that waits for the mount is known to be listing a directory. An overlay looks
/// up each name that it lists, only to learn its inode number.
pub(super) fn is_listing(thread: u32) -> bool {
    for _ in 0..LOOKS_MAX {
        let call = fs::read_to_string(format!("/proc/{thread}/syscall")).unwrap_or_default();
        if !call.starts_with("running") {
            let number = call.split(' ').next().and_then(|it| it.parse().ok());
            return number == Some(libc::SYS_getdents64);
        }
        thread::sleep(LOOK_INTERVAL);
    }
    false
}
