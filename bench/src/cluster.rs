//! A cluster started with `zg dev`.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Stops the cluster when dropped.
pub struct BenchCluster {
    dev: Child,
    dir: PathBuf,
    zg: PathBuf,
}

impl BenchCluster {
    /// Starts `zg dev` with these options, and returns when the cluster is ready.
    pub fn start(options: &[&str]) -> Self {
        let zg = binaries().join("zg");
        assert!(
            zg.exists(),
            "{} is missing; run: cargo build --release",
            zg.display()
        );
        let mut dev = Command::new(&zg)
            .arg("dev")
            .args(options)
            .stdout(Stdio::piped())
            .spawn()
            .expect("zg dev starts");
        let mut line = String::new();
        BufReader::new(dev.stdout.take().expect("it is piped"))
            .read_line(&mut line)
            .expect("zg dev prints a line");
        let dir = line
            .trim()
            .strip_prefix("ready: ZG_CLUSTER=")
            .unwrap_or_else(|| panic!("zg dev printed: {line}"));
        Self {
            dev,
            dir: dir.into(),
            zg,
        }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// A `zg` command for this cluster, without output.
    pub fn zg(&self) -> Command {
        let mut zg = Command::new(&self.zg);
        zg.env("ZG_CLUSTER", &self.dir)
            .arg("--quiet")
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        zg
    }
}

impl Drop for BenchCluster {
    fn drop(&mut self) {
        let _ = Command::new("kill")
            .args(["-INT", &self.dev.id().to_string()])
            .status();
        let _ = self.dev.wait();
    }
}

/// The directory of this build's binaries. The benchmarks themselves are in its subdirectory `deps/`.
pub fn binaries() -> PathBuf {
    let own = std::env::current_exe().expect("the path of this process");
    own.parent()
        .and_then(Path::parent)
        .expect("benchmarks are in deps/")
        .to_owned()
}
