//! Clusters for the demo and the screenshot: `zg dev` in a temporary directory.

use crate::{Result, output_of, run, shell, target};
use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// How long `zg dev` may take to get a token for the web page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Builds `zg`, which contains all roles, and returns its directory.
pub(crate) fn build(profile: &str, more: &[&str]) -> Result<PathBuf> {
    let mut arguments = vec![
        "build",
        "--locked",
        "--profile",
        profile,
        "--bins",
        "--package",
        "zg",
    ];
    arguments.extend(more);
    run("cargo", &arguments)?;
    Ok(target()?.join(profile))
}

/// A running cluster. Dropping it stops it and removes its directory.
pub(crate) struct DevCluster {
    dev: Child,
    /// The lines that `zg dev` prints.
    printed: Receiver<String>,
    zg: PathBuf,
    /// Contains the cluster directory and the log of `zg dev`.
    pub(crate) folder: PathBuf,
}

impl DevCluster {
    /// Starts `zg dev` with these options, and returns when the cluster is ready to run jobs.
    pub(crate) fn start(programs: &Path, purpose: &str, options: &[&str]) -> Result<DevCluster> {
        let zg = programs.join("zg");
        // The directory's path must be short, because paths of Unix sockets are limited to about 100 bytes.
        let folder = std::env::temp_dir().join(format!("zg-{purpose}-{}", std::process::id()));
        let log = folder.join("dev.log");
        std::fs::create_dir(&folder)
            .map_err(|error| format!("cannot create {}: {error}", folder.display()))?;
        let stderr = File::create(&log)
            .map_err(|error| format!("cannot write {}: {error}", log.display()))?;
        let mut command = Command::new(&zg);
        command
            .arg("dev")
            .args(options)
            .arg("--dir")
            .arg(folder.join("cluster"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr);
        let mut dev = command
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", zg.display()))?;
        let (sender, printed) = channel();
        let stdout = BufReader::new(dev.stdout.take().expect("its standard output is piped"));
        // This thread ends when `zg dev` exits. It keeps reading after the receiver is dropped, so that `zg dev` never
        // blocks on a full pipe.
        std::thread::spawn(move || {
            stdout
                .lines()
                .map_while(std::io::Result::ok)
                .for_each(|line| _ = sender.send(line))
        });
        let cluster = DevCluster {
            dev,
            printed,
            zg,
            folder,
        };
        if cluster
            .printed
            .iter()
            .any(|line| line.starts_with("ready:"))
        {
            return Ok(cluster);
        }
        Err(format!(
            "zg dev ended before the cluster was ready: {}",
            cluster.errors()
        ))
    }

    /// The address of the web page, with a token.
    pub(crate) fn page(&self) -> Result<String> {
        self.printed_after("web page: ")
    }

    /// Waits for the next line of `zg dev` that begins with `prefix`, and returns the rest of it.
    pub(crate) fn printed_after(&self, prefix: &str) -> Result<String> {
        while let Ok(line) = self.printed.recv_timeout(PAGE_TIMEOUT) {
            if let Some(rest) = line.strip_prefix(prefix) {
                return Ok(rest.to_owned());
            }
        }
        Err(format!(
            "zg dev printed no line that begins with '{prefix}': {}",
            self.errors()
        ))
    }

    /// Runs `zg` in this cluster and returns its output.
    pub(crate) fn zg(&self, arguments: &[&str]) -> Result<String> {
        zg(
            Command::new(&self.zg),
            &self.folder.join("cluster"),
            arguments,
        )
    }

    /// Runs `zg --json` in this cluster.
    pub(crate) fn json(&self, arguments: &[&str]) -> Result<Value> {
        parse(&self.zg(&[&["--json"], arguments].concat())?)
    }

    /// Stops the cluster as Ctrl-C does.
    pub(crate) fn stop(mut self) -> Result {
        let status = self.interrupt()?;
        if status.success() {
            Ok(())
        } else {
            Err(format!("zg dev failed ({status}): {}", self.errors()))
        }
    }

    fn interrupt(&mut self) -> Result<std::process::ExitStatus> {
        shell("kill -INT $1", &[&self.dev.id().to_string()])?;
        self.dev
            .wait()
            .map_err(|error| format!("cannot wait for zg dev: {error}"))
    }

    fn errors(&self) -> String {
        std::fs::read_to_string(self.folder.join("dev.log"))
            .unwrap_or_default()
            .trim()
            .to_owned()
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if let Ok(None) = self.dev.try_wait()
            && let Err(error) = self.interrupt()
        {
            eprintln!("warning: {error}");
        }
        if let Err(error) = std::fs::remove_dir_all(&self.folder) {
            eprintln!("warning: cannot remove {}: {error}", self.folder.display());
        }
    }
}

/// Runs the command `zg` with `arguments` against the cluster in the directory `cluster`, and returns its output.
pub(crate) fn zg(mut zg: Command, cluster: &Path, arguments: &[&str]) -> Result<String> {
    output_of(zg.args(arguments).env("ZG_CLUSTER", cluster))
}

pub(crate) fn parse(json: &str) -> Result<Value> {
    serde_json::from_str(json).map_err(|error| format!("the output of zg is not JSON: {error}"))
}
