//! Looks for paths of this machine on behalf of a job.

use std::path::PathBuf;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use sandbox::Credentials;

/// A file server may not respond.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// Finds the first of these paths that `user` can see, and returns it or the directory that has it.
pub(crate) fn first_directory(paths: Vec<PathBuf>, user: Option<Credentials>) -> Option<PathBuf> {
    let (sender, receiver) = mpsc::channel();
    let search = move || {
        if let Some(user) = user {
            set_thread_groups(&Vec::from_iter(user.groups.into_iter().map(Gid::from_raw))).ok()?;
            set_thread_gid(Gid::from_raw(user.group)).ok()?;
            set_thread_uid(Uid::from_raw(user.user)).ok()?;
        }

        let mut found = paths.into_iter().find(|path| path.exists())?;
        if !found.is_dir() {
            found.pop();
        }
        sender.send(found).ok()
    };

    thread::Builder::new()
        .name("lookup".into())
        .spawn(search)
        .ok()?;
    receiver.recv_timeout(WAIT_MAX).ok()
}
