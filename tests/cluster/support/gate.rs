//! Holds a program in a state that would otherwise pass before the test has seen it.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use rustix::fs::{CWD, Mode, mkfifoat};

use super::disk::{Directory, short_directory};

/// Maximum number of times that an open gate can be passed. A pipe holds this many bytes without
/// blocking.
const PASSES_MAX: usize = 4096;

/// A FIFO below `/tmp`, which a job reaches with `--host-tmp`.
pub struct Gate {
    fifo: File,
    directory: Directory,
}

impl Gate {
    pub fn closed() -> Self {
        let directory = short_directory();
        let path = directory.path().join("gate");
        mkfifoat(CWD, &path, Mode::empty()).expect("made");
        fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("it is ours");

        // With both ends open here, no `open` blocks and no byte is lost.
        let fifo = File::options().read(true).write(true).open(path);
        Self {
            fifo: fifo.expect("opened"),
            directory,
        }
    }

    /// A shell command that waits until the gate is open.
    pub fn wait(&self) -> String {
        format!("read _ < {}/gate", self.directory.path().display())
    }

    pub fn open(&self) {
        (&self.fifo)
            .write_all(&[b'\n'; PASSES_MAX])
            .expect("written");
    }
}
