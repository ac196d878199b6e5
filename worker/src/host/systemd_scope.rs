//! Requests a cgroup from systemd that the worker may modify.
//!
//! The cgroup of a login session belongs to systemd, and contains the shell too. A worker that was
//! started there moves into a delegated scope. It never leaves the cgroup of a batch job, a
//! container or a service, or a cgroup with limits, because it would escape those limits and would
//! not be stopped with the cgroup.

use std::os::fd::{IntoRawFd, OwnedFd};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::geteuid;
use wire::NodeId;

use super::launcher::is_in_batch_job;
use super::missing_capabilities::is_in_container;
use super::subprocess;

/// The cgroup files that begin with `max` unless the cgroup has a limit.
const LIMITS: [&str; 3] = ["memory.max", "memory.high", "cpu.max"];

/// The wait for systemd to move the worker.
const MOVE_PAUSE: Duration = Duration::from_millis(10);
const MOVE_PAUSES_MAX: u32 = 500;

/// True if the worker may move out of its cgroup.
pub(crate) fn may_leave_group() -> bool {
    let Some(group) = own_group().filter(|group| is_of_session(group)) else {
        return false;
    };

    let directory = Path::new("/sys/fs/cgroup").join(group.trim_start_matches('/'));
    let has_limit = LIMITS.iter().any(|name| {
        fs::read_to_string(directory.join(name)).is_ok_and(|limit| !limit.starts_with("max"))
    });
    !is_in_batch_job() && !has_limit && !is_in_container()
}

/// The path of this process's cgroup, if the machine has only cgroup v2.
fn own_group() -> Option<String> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    Some(groups.strip_prefix("0::")?.trim_end().to_owned())
}

/// True for the cgroup of a login session or of a terminal window.
fn is_of_session(group: &str) -> bool {
    group.starts_with("/user.slice/") && group.ends_with(".scope")
}

/// Moves this process into a new delegated scope, which ends with it.
pub(crate) fn enter(node: NodeId) -> io::Result<()> {
    let is_user = !geteuid().is_root();
    let placeholder = is_user.then(keep_session_open).transpose()?;

    let pid = std::process::id().to_string();
    let unit = format!("zg-worker-{}-{pid}.scope", &node.to_string()[..8]);
    let mut busctl = Command::new("busctl");
    busctl
        .args(is_user.then_some("--user"))
        .args([
            "--timeout=10",
            "--allow-interactive-authorization=no",
            "call",
        ])
        .args(["org.freedesktop.systemd1", "/org/freedesktop/systemd1"])
        .args(["org.freedesktop.systemd1.Manager", "StartTransientUnit"])
        .args(["ssa(sv)a(sa(sv))", &unit, "fail", "3"])
        .args(["PIDs", "au", "1", &pid])
        .args(["Delegate", "b", "true"])
        .args(["CollectMode", "s", "inactive-or-failed"])
        .arg("0");
    subprocess::run(busctl.stdin(Stdio::null()))?;

    for _ in 0..MOVE_PAUSES_MAX {
        if own_group().is_some_and(|group| group.ends_with(&unit)) {
            // The pipe stays open as long as this process exists, even if it is restarted.
            if let Some(pipe) = placeholder {
                fcntl_setfd(&pipe, FdFlags::empty())?;
                let _ = pipe.into_raw_fd();
            }
            return Ok(());
        }
        std::thread::sleep(MOVE_PAUSE);
    }
    Err(io::Error::other(format!("{unit} has not started")))
}

/// Leaves a process in the session, until the returned pipe is closed.
///
/// systemd stops a user's scopes when the user's last session ends, and a session ends with its
/// last process. A worker that was started with `nohup` would otherwise not survive the logout.
fn keep_session_open() -> io::Result<OwnedFd> {
    let (reader, writer) = io::pipe()?;

    // The shell exits at once, so nothing has to be reaped later.
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "trap '' HUP; exec 3<&0; cat <&3 > /dev/null 2>&1 &"]);
    subprocess::run(shell.stdin(reader).current_dir("/"))?;
    Ok(writer.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sessions_and_terminals_are_left() {
        let user = "/user.slice/user-1000.slice";
        for own in [
            "session-4.scope",
            "user@1000.service/app.slice/vte-spawn-1.scope",
        ] {
            assert!(is_of_session(&format!("{user}/{own}")), "{own}");
        }

        for group in [
            "/",
            "/system.slice/docker-1f.scope",
            "/system.slice/slurmstepd.scope/job_7/step_extern/user/task_0",
            "/user.slice/user-1000.slice/user@1000.service/app.slice/own.service",
        ] {
            assert!(!is_of_session(group), "{group}");
        }
    }
}
