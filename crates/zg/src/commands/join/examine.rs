//! Prints what is wrong with the worker that `zg join` starts.

use std::fs;
use std::io::{self, IsTerminal};

use client::Cluster;
use launch::newcomer::{Newcomer, examine_when_up};
use node::directory::ProcessDir;
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};
use terminal::context::{CommandResult, Context};
use terminal::output::eprint;

use crate::ui::findings::workers_text;

/// Examines a worker that is up. Returns 1 if there is a problem.
pub fn examine_now(context: &Context, worker: Newcomer) -> CommandResult {
    let examination = worker.examine(|| context.connect().ok())?;

    let mut text = workers_text(&examination.findings);
    if !examination.is_logged_in {
        text += "to run a test job on this worker, run zg doctor where you are logged in\n";
    }
    eprint(&text);
    Ok(u8::from(examination.findings.has_problem()))
}

/// Starts a child process that examines the worker which this process is about to become. This
/// happens only for a logged-in user at a terminal; the worker logs its own findings in any case.
///
/// Must be called before any thread is started.
pub fn examine_later(context: &Context, dir: &ProcessDir) {
    let is_wanted = io::stderr().is_terminal() && context.output.shows_progress();
    if !is_wanted || Cluster::find(context.cluster.as_deref()).is_err() || is_alone_in_group() {
        return;
    }

    let worker = getpid();
    // SAFETY: this process has a single thread, so the child may do anything.
    if unsafe { libc::fork() } != 0 {
        return;
    }

    let _ = set_parent_process_death_signal(Some(Signal::TERM));
    if getppid() == Some(worker) {
        match context
            .connect()
            .and_then(|login| examine_when_up(login, dir))
        {
            Ok(Some(findings)) => eprint(&workers_text(&findings)),
            Ok(None) => {}
            Err(failure) => eprint(&format!("zg join: no test job ran: {}\n", failure.message)),
        }
    }
    std::process::exit(0);
}

/// True if this process has its own cgroup. A child process in that cgroup would prevent the worker
/// from creating cgroups below it.
fn is_alone_in_group() -> bool {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let Some(group) = groups.lines().find_map(|line| line.strip_prefix("0::")) else {
        return false;
    };
    fs::read_to_string(format!("/sys/fs/cgroup{group}/cgroup.procs"))
        .is_ok_and(|members| members.lines().count() == 1)
}
