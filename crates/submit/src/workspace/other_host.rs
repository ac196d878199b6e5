//! Decides which file requests a login node serves for a job that another one has submitted.

use std::path::{Path, PathBuf};

use node::directory::host_name;
use node::file_systems::MountTable;
use wire::workspace::{FileRequest, OpenFileRequest, WorkspaceOrigin, WorkspaceUpdate};

use super::places::real_home;
use super::records::WaitCause;

/// Another login node takes over a job once a file request has waited this long without any upload
/// in progress. It must exceed the agent's `UPLOAD_REPORT_INTERVAL`.
const TAKEOVER_MS: u64 = 7_000;

/// The state for serving a job that another login node has submitted.
pub(super) struct OtherHost {
    name: String,
    home: Option<PathBuf>,
    mounts: MountTable,
    has_taken_over: bool,
}

impl OtherHost {
    /// Returns `None` if the job was submitted on this host.
    pub(super) fn of(origin: &WorkspaceOrigin) -> Option<Self> {
        (origin.name != host_name()).then(|| Self {
            name: origin.name.clone(),
            home: real_home(),
            mounts: MountTable::read(),
            has_taken_over: false,
        })
    }

    /// True if this real path is the same on both hosts. A local disk, such as `/tmp`, is not.
    pub(super) fn shares(&self, path: &Path) -> bool {
        self.home.iter().any(|home| path.starts_with(home)) || self.mounts.is_remote(path)
    }

    /// Removes the file requests that this host must leave open. Returns a message for the user if
    /// one of them is overdue.
    pub(super) fn select(&mut self, update: &mut WorkspaceUpdate, job: u64) -> Option<WaitCause> {
        let is_idle = update.idle_ms >= TAKEOVER_MS;
        let open = update.open.iter();
        let mut overdue = open.filter(|it| is_idle && it.age_ms >= TAKEOVER_MS);
        self.has_taken_over |= overdue.clone().next().is_some();

        let local = overdue.find(|it| !self.shares(path_of(it)));
        let cause = local.map(|request| {
            let path = path_of(request).display();
            let host = &self.name;
            WaitCause::Failure(format!("{path} is on {host}. Run there: zg wait {job}"))
        });

        let open = &mut update.open;
        open.retain(|it| self.has_taken_over && self.shares(path_of(it)));
        cause
    }
}

fn path_of(request: &OpenFileRequest) -> &Path {
    FileRequest::decode(&request.path).map_or(Path::new("/"), FileRequest::path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the paths that `host` serves of these requests, and its message.
    fn select(
        host: &mut OtherHost,
        paths: &[&str],
        age_ms: u64,
    ) -> (Vec<String>, Option<WaitCause>) {
        let open = paths.iter().map(|path| OpenFileRequest {
            path: path.as_bytes().to_vec(),
            age_ms,
        });
        let mut update = WorkspaceUpdate {
            open: open.collect(),
            idle_ms: TAKEOVER_MS,
            ..WorkspaceUpdate::default()
        };

        let cause = host.select(&mut update, 7);
        let served = update.open.into_iter().map(|it| String::from_utf8(it.path));
        (served.map(Result::unwrap).collect(), cause)
    }

    #[test]
    fn another_login_node_takes_over_only_the_paths_that_it_shares() {
        let host = &mut OtherHost {
            name: "login1".into(),
            home: Some("/home/ann".into()),
            mounts: MountTable::default(),
            has_taken_over: false,
        };
        let paths = ["/home/ann/a", "/tmp/b"];
        let served = vec!["/home/ann/a".to_owned()];
        let cause = WaitCause::Failure("/tmp/b is on login1. Run there: zg wait 7".into());

        assert_eq!(select(host, &paths, 0), (vec![], None));
        assert_eq!(
            select(host, &paths, TAKEOVER_MS),
            (served.clone(), Some(cause))
        );
        assert_eq!(select(host, &paths, 0), (served, None));
    }
}
