//! Clusters for the demo and the screenshot: `zg dev` in a temporary directory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use xtask::DevProcess;

use crate::{Result, cargo, execute, output, output_of, programs, setup, shell};

/// A `PATH` that finds the system's Python, and no Python in the developer's home directory.
pub(crate) const SYSTEM_PATH: &str = "/usr/bin:/bin";

/// Builds `zg`, which contains all roles, and returns its directory.
pub(crate) fn build() -> Result<PathBuf> {
    setup::require(setup::FOR_BUILD)?;
    // With `--workspace`, the libraries get the same features as for the tests, which reuse them.
    execute(&mut cargo("build --locked --workspace --bin zg"))?;
    programs()
}

/// A running cluster. Dropping it stops it and removes its directory.
pub(crate) struct DevCluster {
    dev: DevProcess,
    zg: PathBuf,
    /// Contains the cluster directory and the log of `zg dev`.
    pub(crate) directory: PathBuf,
}

impl DevCluster {
    /// Starts `zg dev` with these options, and returns when the cluster is ready to run jobs.
    pub(crate) fn start(programs: &Path, purpose: &str, options: &[&str]) -> Result<DevCluster> {
        let zg = programs.join("zg");
        // The directory's path must be short, because paths of Unix sockets are limited to about
        // 100 bytes.
        let directory = std::env::temp_dir().join(format!("zg-{purpose}-{}", std::process::id()));
        let log = directory.join("dev.log");
        std::fs::create_dir(&directory)
            .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
        let stderr = File::create(&log)
            .map_err(|error| format!("cannot write {}: {error}", log.display()))?;

        let mut command = xtask::isolated_command(&zg, &directory);
        command
            .arg("dev")
            .args(options)
            .arg("--dir")
            .arg(directory.join("cluster"))
            .stderr(stderr);
        match DevProcess::start(&mut command) {
            Ok(dev) => Ok(DevCluster { dev, zg, directory }),
            Err(error) => {
                let errors = errors_in(&directory);
                remove(&directory);
                Err(format!("cannot start a cluster: {error}: {errors}"))
            }
        }
    }

    /// Copies `examples/first-project` into a home of its own, and returns the copy.
    pub(crate) fn copy_first_project(&self) -> Result<PathBuf> {
        let home = self.directory.join("home");
        std::fs::create_dir(&home)
            .map_err(|error| format!("cannot create {}: {error}", home.display()))?;
        output(
            "cp",
            &["-r", "examples/first-project", &home.to_string_lossy()],
        )?;
        Ok(home.join("first-project"))
    }

    /// The command `zg` with these words, as a user of this cluster runs it in `project`.
    pub(crate) fn command(&self, project: &Path, words: &str) -> Command {
        let mut zg = xtask::isolated_command(&self.zg, &self.directory);
        zg.args(words.split(' '))
            .current_dir(project)
            .env("PATH", SYSTEM_PATH)
            .env("ZG_CLUSTER", self.dev.dir());
        zg
    }

    /// Stops the cluster, and fails unless `zg dev` ends cleanly.
    pub(crate) fn stop(mut self) -> Result {
        let status = self
            .dev
            .stop()
            .map_err(|error| format!("cannot stop zg dev: {error}"))?;
        if status.success() {
            Ok(())
        } else {
            Err(format!(
                "zg dev failed ({status}): {}",
                errors_in(&self.directory)
            ))
        }
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if self.dev.stop().is_ok() {
            remove(&self.directory);
        }
    }
}

/// The standard error of the `zg dev` in `directory`.
fn errors_in(directory: &Path) -> String {
    let log = std::fs::read_to_string(directory.join("dev.log")).unwrap_or_default();
    log.trim().to_owned()
}

fn remove(directory: &Path) {
    // Overlays leave directories without permissions.
    let script = r#"chmod -R u+rwX "$1"; rm -rf "$1""#;
    if let Err(error) = shell(script, &[&directory.to_string_lossy()]) {
        eprintln!("warning: cannot remove {}: {error}", directory.display());
    }
}

/// Runs the command `zg` with `arguments` against the cluster in the directory `cluster`, and
/// returns its output.
pub(crate) fn zg(mut zg: Command, cluster: &Path, arguments: &[&str]) -> Result<String> {
    output_of(zg.args(arguments).env("ZG_CLUSTER", cluster))
}

pub(crate) fn parse(json: &str) -> Result<Value> {
    serde_json::from_str(json).map_err(|error| format!("the output of zg is not JSON: {error}"))
}
