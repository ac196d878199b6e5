//! Finds processes by their environment or arguments, signals them, and starts nodes without
//! `zg dev`.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use wire::NodeId;

use super::command::role_command;
use super::network::reserve_default_ports;
use super::wait::{wait_for, wait_until};

pub fn signal(pid: libc::pid_t, signal: i32) {
    let (target, signal) = (
        Pid::from_raw(pid).expect("a pid"),
        Signal::from_named_raw(signal).expect("a signal"),
    );
    assert_eq!(
        kill_process(target, signal),
        Ok(()),
        "process {pid} is gone"
    );
}

/// Signals a process that may have ended.
pub fn try_signal(pid: libc::pid_t, signal: i32) {
    let _ = kill_process(
        Pid::from_raw(pid).expect("a pid"),
        Signal::from_named_raw(signal).expect("a signal"),
    );
}

/// The children of a process, their children, and so on.
pub fn descendants(pid: libc::pid_t) -> Vec<libc::pid_t> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let lists: Vec<String> = threads
        .filter_map(|it| fs::read_to_string(it.path().join("children")).ok())
        .collect();
    let children = lists
        .iter()
        .flat_map(|list| list.split_whitespace())
        .filter_map(|child| child.parse().ok());
    children
        .flat_map(|child| descendants(child).into_iter().chain([child]))
        .collect()
}

/// An environment variable that no other process has. Everything that a chunk starts inherits it.
pub struct Mark(String);

impl Mark {
    pub fn new() -> Mark {
        Mark(format!("ZG_TEST_MARK={}", NodeId::random()))
    }

    /// Returns `NAME=VALUE`, to be passed to `--env`.
    pub fn variable(&self) -> &str {
        &self.0
    }

    /// Lists the processes that have the mark in their environment. `zg` is not among them, because
    /// it only has the mark as an argument.
    pub fn processes(&self) -> Vec<libc::pid_t> {
        // A process that exits during the check does not count.
        let has_it = |pid: &libc::pid_t| {
            let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environment
                .split(|byte| *byte == 0)
                .any(|variable| variable == self.0.as_bytes())
        };
        processes().filter(has_it).collect()
    }

    pub fn expect_gone(&self) {
        wait_until("all marked processes have ended", || {
            self.processes().is_empty()
        });
    }

    /// Waits until at least `count` processes have the mark.
    pub fn wait_for(&self, count: usize) {
        wait_until(&format!("{count} marked processes run"), || {
            self.processes().len() >= count
        });
    }
}

pub(super) fn processes() -> impl Iterator<Item = libc::pid_t> {
    fs::read_dir("/proc")
        .expect("there is a /proc")
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The command lines of all processes.
pub fn command_lines() -> impl Iterator<Item = (libc::pid_t, Vec<String>)> {
    processes().map(|pid| {
        let text = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        (
            pid,
            text.split(|byte| *byte == 0)
                .map(|word| String::from_utf8_lossy(word).into_owned())
                .collect(),
        )
    })
}

/// The processes that name a directory in their arguments or work in it, except for the client
/// process that serves file requests.
pub fn processes_of(dir: &Path) -> Vec<(libc::pid_t, Vec<String>)> {
    let name = dir.to_string_lossy();
    let works_there =
        |pid| fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
    command_lines()
        .filter(|(pid, words)| words.iter().any(|word| word.contains(&*name)) || works_there(*pid))
        .filter(|(_, words)| !words.iter().any(|word| word == "serve-files"))
        .collect()
}

/// The mounts of a cluster's workers, as the kernel lists them.
pub fn mounts_of(cluster: &Path) -> Vec<String> {
    let paths = fs::read_dir(cluster)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let settings = paths.map(|path| path.join("settings.toml"));
    let settings: String = settings
        .filter_map(|path| fs::read_to_string(path).ok())
        .collect();
    let nodes: Vec<&str> = settings
        .lines()
        .filter_map(|line| line.strip_circumfix("node = \"", '"'))
        .collect();
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo").expect("it is text");
    mounts
        .lines()
        .filter(|line| nodes.iter().any(|node| line.contains(node)))
        .map(str::to_owned)
        .collect()
}

/// A cluster process that a test starts directly, without `zg dev`. Dropping it kills the process.
pub struct Process(Child);

impl Process {
    pub fn start(program: &str, cluster: &Path, settings: &str, arguments: &[&str]) -> Process {
        Self::start_in(&[], program, cluster, settings, arguments)
    }

    /// As `start`, with further environment variables.
    pub fn start_in(
        variables: &[(&str, &str)],
        program: &str,
        cluster: &Path,
        settings: &str,
        arguments: &[&str],
    ) -> Process {
        let mut command = role_command(program);
        command
            .envs(variables.iter().copied())
            .arg(cluster.join(settings))
            .args(arguments);
        Self::of(&mut command, &cluster.join(format!("{settings}.log")))
    }

    /// Starts a command whose output goes to the file `log`.
    pub fn of(command: &mut Command, log: &Path) -> Process {
        reserve_default_ports();

        let log = File::create(log).expect("a log");
        let output = log.try_clone().expect("a log");
        Process(
            command
                .stdin(Stdio::null())
                .stdout(output)
                .stderr(log)
                .spawn()
                .expect("it starts"),
        )
    }

    /// Starts a program that joins a cluster and keeps its files in `dir`. Its log is `DIR.log`.
    pub fn join(program: &str, invitation: &Path, dir: &Path) -> Process {
        let mut command = role_command(program);
        Self::of(
            command.arg("--join").arg(invitation).arg("--dir").arg(dir),
            &dir.with_extension("log"),
        )
    }

    /// Ends the process with SIGTERM, and waits for it.
    pub fn stop(&mut self) {
        self.signal(libc::SIGTERM);
        assert!(wait_for(&mut self.0).success());
    }

    pub fn signal(&self, number: i32) {
        signal(self.0.id() as libc::pid_t, number);
    }

    /// Waits until the process has ended, and returns its exit code.
    pub fn exit_code(&mut self) -> Option<i32> {
        wait_for(&mut self.0).code()
    }

    /// Waits until the process has failed, and returns the last line of its log.
    pub fn last_words(&mut self, cluster: &Path, settings: &str) -> String {
        let status = wait_for(&mut self.0);
        let log = fs::read_to_string(cluster.join(format!("{settings}.log"))).unwrap_or_default();
        assert_eq!(status.code(), Some(1), "{log}");
        log.lines().last().unwrap_or_default().to_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
