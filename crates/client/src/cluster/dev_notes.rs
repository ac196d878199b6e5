//! Marker files through which clients find the cluster of a running `zg dev`.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Returns the directory in which each running `zg dev` of this user leaves a marker file. The file
/// is named after the process ID and contains the path of the cluster directory.
pub fn notes_dir() -> PathBuf {
    let user = rustix::process::getuid().as_raw();
    match std::env::var_os("XDG_RUNTIME_DIR").filter(|dir| !dir.is_empty()) {
        Some(dir) => PathBuf::from(dir).join("ziggurat"),
        None => PathBuf::from(format!("/tmp/ziggurat-{user}")),
    }
}

/// Records that process `pid` runs the cluster in `dir`. `notes` is the directory from `notes_dir`.
pub fn note_running(notes: &Path, pid: u32, dir: &Path) -> std::io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(notes) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            return Err(std::io::Error::new(
                error.kind(),
                format!("{}: {error}", notes.display()),
            ));
        }
        _ => {}
    }
    if !is_ours(notes) {
        return Err(std::io::Error::other(format!(
            "{} belongs to another user",
            notes.display()
        )));
    }

    // Remove the marker files that killed processes have left behind.
    for (pid, note) in noted(notes) {
        if !runs(pid) {
            let _ = fs::remove_file(note);
        }
    }

    let fresh = notes.join(format!("{pid}.new"));
    fs::write(&fresh, dir.as_os_str().as_encoded_bytes())?;
    fs::rename(&fresh, notes.join(pid.to_string()))
}

/// Removes the marker file of `pid`.
pub fn forget_running(notes: &Path, pid: u32) -> std::io::Result<()> {
    let is_gone = |error: &std::io::Error| error.kind() == ErrorKind::NotFound;
    fs::remove_file(notes.join(pid.to_string()))
        .or_else(|error| if is_gone(&error) { Ok(()) } else { Err(error) })?;
    match fs::remove_dir(notes) {
        // Other clusters may still have marker files here.
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty || is_gone(&error) => Ok(()),
        outcome => outcome,
    }
}

/// The cluster directory of this user's newest `zg dev` that is still running.
pub fn running_dev() -> Option<PathBuf> {
    running_dir(&notes_dir())
}

/// The cluster directory of the newest `zg dev` that is still running.
fn running_dir(notes: &Path) -> Option<PathBuf> {
    // In /tmp, another user could have created the marker files to redirect this client.
    if !is_ours(notes) {
        return None;
    }

    let mut running: Vec<PathBuf> = noted(notes)
        .into_iter()
        .filter(|(pid, _)| runs(*pid))
        .map(|(_, note)| note)
        .collect();
    running.sort_by_key(|note| fs::metadata(note).and_then(|note| note.modified()).ok());
    let dirs = running
        .iter()
        .rev()
        .filter_map(|note| fs::read_to_string(note).ok())
        .map(PathBuf::from);
    dirs.into_iter()
        .find(|dir| dir.join("cluster.toml").exists())
}

/// The process ID and path of each marker file.
fn noted(notes: &Path) -> Vec<(u32, PathBuf)> {
    let entries = fs::read_dir(notes).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
        .collect()
}

fn runs(pid: u32) -> bool {
    let pid = i32::try_from(pid)
        .ok()
        .and_then(rustix::process::Pid::from_raw);
    pid.is_some_and(|pid| rustix::process::test_kill_process(pid).is_ok())
}

fn is_ours(dir: &Path) -> bool {
    let user = rustix::process::getuid().as_raw();
    fs::symlink_metadata(dir).is_ok_and(|dir| dir.is_dir() && dir.uid() == user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_running_cluster_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let notes = directory.path().join("notes");
        let [older, newer] = ["older", "newer"].map(|name| directory.path().join(name));
        for dir in [&older, &newer] {
            fs::create_dir(dir).unwrap();
            fs::write(dir.join("cluster.toml"), "").unwrap();
        }

        // Two processes that outlive this test, and one that has exited.
        let one = std::process::id();
        let other = std::os::unix::process::parent_id();
        let mut ended = std::process::Command::new("true").spawn().unwrap();
        ended.wait().unwrap();
        assert_eq!(running_dir(&notes), None);

        note_running(&notes, one, &older).unwrap();
        let note = fs::File::options()
            .write(true)
            .open(notes.join(one.to_string()))
            .unwrap();
        note.set_modified(std::time::UNIX_EPOCH).unwrap();
        note_running(&notes, other, &newer).unwrap();
        assert_eq!(running_dir(&notes), Some(newer.clone()));
        forget_running(&notes, other).unwrap();
        assert_eq!(running_dir(&notes), Some(older.clone()));

        note_running(&notes, ended.id(), &newer).unwrap();
        assert_eq!(
            running_dir(&notes),
            Some(older),
            "the cluster of an ended process is not found"
        );
        note_running(&notes, one, &newer).unwrap();
        assert!(
            !notes.join(ended.id().to_string()).exists(),
            "the note of an ended process is removed"
        );
        forget_running(&notes, one).unwrap();
        assert!(!notes.exists());
        forget_running(&notes, one).unwrap();
    }
}
