//! A cluster started with `zg dev`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use xtask::{DevProcess, isolated_command};

/// Stops the cluster when dropped.
pub struct BenchCluster {
    dev: DevProcess,
    zg: PathBuf,
    /// Replaces the user's home, cache and runtime directory.
    private: TempDir,
}

impl BenchCluster {
    /// Starts `zg dev` with these options, and returns when the cluster is ready.
    pub fn start(options: &[&str]) -> Self {
        let zg = binaries().join("zg");
        let private = TempDir::new().expect("a directory");
        let mut command = isolated_command(&zg, private.path());
        command.env("TMPDIR", private.path());
        let dev = DevProcess::start(command.arg("dev").args(options)).expect("zg dev starts");
        Self { dev, zg, private }
    }

    pub fn dir(&self) -> &Path {
        self.dev.dir()
    }

    /// A `zg` command for this cluster, without output.
    pub fn zg(&self) -> Command {
        let mut zg = isolated_command(&self.zg, self.private.path());
        zg.env("ZG_CLUSTER", self.dev.dir())
            .arg("--quiet")
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        zg
    }

    /// Runs an array of `/bin/true` without a workspace, and waits for it.
    pub fn run_true(&self, chunks: usize) {
        let mut zg = self.zg();
        zg.args(["submit", "--wait", "--no-input"]);
        zg.args([&format!("--array=1-{chunks}"), "--", "/bin/true"]);

        let status = zg.status().expect("zg submit starts");
        assert!(status.success(), "the job failed: {status}");
    }
}

/// The directory of this build's binaries. Cargo puts the benchmarks somewhere below it.
pub fn binaries() -> PathBuf {
    let own = std::env::current_exe().expect("the path of this process");
    own.ancestors()
        .find(|directory| directory.join("zg").is_file())
        .expect("the programs are missing: run `cargo build --release`")
        .to_owned()
}
