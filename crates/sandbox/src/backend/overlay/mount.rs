//! Mounts overlays, and tests whether they work on a machine.

use std::ffi::CString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::mount::mount;
use rustix::process::geteuid;

use crate::linux::namespace::{enter_mount_namespace, enter_user_namespace, is_root_of_machine};
use crate::linux::path::{PRIVATE, descriptor_path, failed, open_path};

/// The directories of an overlay.
pub(super) struct Layers {
    /// The read-only layers, topmost first.
    pub(super) lower: Vec<PathBuf>,
    pub(super) upper: PathBuf,
    /// The kernel's work directory. It must be on the same file system as `upper`.
    pub(super) work: PathBuf,
}

impl Layers {
    pub(super) fn mount(&self, at: &Path) -> io::Result<()> {
        self.clear_mark()?;

        // A path that contains a comma or a colon cannot be used in a mount option.
        let lower = self.lower.iter().map(|path| open_path(path));
        let lower = lower.collect::<io::Result<Vec<_>>>()?;
        let upper = open_path(&self.upper)?;
        let work = open_path(&self.work)?;

        // `volatile` avoids a sync of the whole disk when it is unmounted: the files need not
        // survive a crash. Without redirects and metadata-only copies, all changes are ordinary
        // files in the slot's directory.
        let attributes = if is_root_of_machine() {
            "redirect_dir=off,metacopy=off"
        } else {
            "userxattr"
        };
        let options = format!(
            "lowerdir={},upperdir={},workdir={},{attributes},index=off,xino=on,volatile",
            Vec::from_iter(lower.iter().map(descriptor_path)).join(":"),
            descriptor_path(&upper),
            descriptor_path(&work),
        );
        let options = CString::new(options).expect("it has no NUL");

        mount("zg", at, "overlay", PRIVATE, options.as_c_str())
            .map_err(|error| failed("mount", "an overlay", error))
    }

    /// Removes the mark that the kernel leaves in a volatile overlay. The kernel would refuse to
    /// mount a marked overlay again, because it may be incomplete after a crash.
    fn clear_mark(&self) -> io::Result<()> {
        let mark = self.work.join("work/incompat/volatile");
        match fs::remove_file(mark.join("dirty")).and_then(|()| fs::remove_dir(&mark)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

/// Mounts an overlay in an empty directory, and changes its files as programs do. Some file systems
/// allow the mount, and fail later.
///
/// This process enters new namespaces, so it must exit afterwards.
pub fn try_in(directory: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        enter_user_namespace()?;
    }
    enter_mount_namespace()?;

    let lower = directory.join("lower");
    let overlay = Layers {
        lower: vec![lower.clone()],
        upper: directory.join("upper"),
        work: directory.join("work"),
    };
    let workspace = directory.join("view");
    for path in [&overlay.upper, &overlay.work, &workspace] {
        fs::create_dir(path)?;
    }
    for name in ["changed", "replaced"] {
        fs::create_dir_all(lower.join(name))?;
        fs::write(lower.join(name).join("file"), "old")?;
    }
    overlay.mount(&workspace)?;

    change_files(&workspace)
        .map_err(|error| io::Error::other(format!("cannot change files in an overlay: {error}")))
}

fn change_files(workspace: &Path) -> io::Result<()> {
    fs::write(workspace.join("changed/file"), "new")?;
    fs::rename(
        workspace.join("changed/file"),
        workspace.join("changed/moved"),
    )?;

    let replaced = workspace.join("replaced");
    fs::remove_dir_all(&replaced)?;
    fs::create_dir(&replaced)?;
    match fs::read_dir(&replaced)?.next() {
        Some(_) => Err(io::Error::other("a deleted file is still there")),
        None => Ok(()),
    }
}
