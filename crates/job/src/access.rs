//! Decides what a job needs from the machines of its workers, and when its chunks need a lease.

use wire::job::{HostAccess, JobAdditions, JobSpec};
use wire::path::UserPath;

/// Returns the first host option of the job: an option that gives it more access to the
/// worker's machine than the sandbox does.
pub fn host_option(spec: &JobSpec) -> Option<&'static str> {
    let HostAccess {
        cwd,
        stdin,
        stdout,
        stderr,
        no_sandbox,
        host_tmp,
        truncates: _,
        umask: _,
        stack_limit: _,
        writable: _,
    } = &spec.host;
    let options = [
        ("--no-sandbox", *no_sandbox),
        ("--cwd", cwd.is_some()),
        ("--host-stdin", stdin.is_some()),
        ("--stdout", stdout.is_some()),
        ("--stderr", stderr.is_some()),
        ("--host-tmp", *host_tmp),
        ("a shared path", !spec.project.shared_paths().is_empty()),
    ];
    options
        .into_iter()
        .find(|(_, is_used)| *is_used)
        .map(|(option, _)| option)
}

pub fn has_host_options(spec: &JobSpec) -> bool {
    host_option(spec).is_some()
}

/// Returns the option that keeps the job off the workers of other accounts, which give it no
/// access to their files or network.
pub fn needs_own_workers(spec: &JobSpec) -> Option<&'static str> {
    if has_host_options(spec) {
        host_option(spec)
    } else if spec.project.workspace.is_some() {
        Some("a workspace with your files")
    } else if spec.has_objects() {
        Some("a URL for each chunk")
    } else {
        spec.is_transfer().then_some("a transfer")
    }
}

/// Returns true if all attempts of a chunk work on the same paths of the machine, so that two
/// of them must never run at once.
pub fn shares_paths(spec: &JobSpec) -> bool {
    let host = &spec.host;
    let has_streams = host.stdout.is_some() || host.stderr.is_some();
    host.cwd.is_some() || has_streams || !spec.project.shared_paths().is_empty()
}

/// Returns the directories of the machine in which programs may write, if the others are read-only.
pub fn writable_directories(spec: &JobSpec) -> Option<&[UserPath]> {
    let host = &spec.host;
    let is_unrestricted = host.cwd.is_some() || host.no_sandbox;
    let writable = host.writable.as_ref().filter(|_| !is_unrestricted)?;
    Some(&writable.paths)
}

/// Returns true if programs may write to a shared directory or a network mount. Two attempts of a
/// chunk must not do that at once.
pub fn may_write_in_place(spec: &JobSpec) -> bool {
    writable_directories(spec).is_some_and(|paths| !paths.is_empty())
}

/// Returns true if chunks need a lease only because they may write in place. Most of them never do.
/// So they are leased while they are still queued, and a young one moves soon if its worker is lost.
pub fn has_short_lease(spec: &JobSpec) -> bool {
    may_write_in_place(spec) && !forbids_overlap(spec)
}

/// Returns true if a run must be known to have exited before the next attempt of its chunk
/// starts.
pub fn forbids_overlap(spec: &JobSpec) -> bool {
    shares_paths(spec) || spec.retry.crash_limit <= 1
}

/// Returns true if a worker needs a lease from the masters to run a chunk. See
/// `doc/internals/decisions/0030-leases.md`.
pub fn is_leased(spec: &JobSpec, additions: &JobAdditions) -> bool {
    let is_exempt = spec.command.is_noop
        || spec.redundancy.is_some()
        || additions.redundant_run.is_some()
        || additions.service.is_some();
    let has_members = spec.requirements.members.is_some();
    !is_exempt && (forbids_overlap(spec) || may_write_in_place(spec) || has_members)
}
