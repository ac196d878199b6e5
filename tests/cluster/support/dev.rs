//! A cluster started by `zg dev`, and the commands that tests run against it.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use serde_json::Value;
use xtask::DevProcess;

use super::command::{CommandOutput, run};
use super::disk::{Directory, SmallDisk, short_directory, with_own_scratch};
use super::machine::Machine;
use super::processes::{mounts_of, signal};
use super::wait::{SOON, time_out, until, wait_until};

/// A running cluster. Dropping it stops the cluster, and checks that it ends cleanly.
pub struct Dev {
    /// The `zg dev` process, or `None` after the cluster was stopped or killed.
    process: Option<DevProcess>,
    /// Working directory of all commands; the cluster and the log of `zg dev` are in it too.
    directory: Directory,
    /// The cluster directory.
    pub cluster: PathBuf,
    pub(super) machine: Arc<Machine>,
}

impl Dev {
    /// Starts a cluster without a gateway. Each worker offers two CPUs.
    pub fn start(workers: u32) -> Dev {
        Self::start_with(workers, &["--no-gateway"])
    }

    /// Starts a cluster that also serves the REST API.
    pub fn with_gateway(workers: u32) -> Dev {
        Self::start_with(workers, &[])
    }

    /// Starts a cluster with these arguments for `zg dev`. With `--user NAME`, the login of that
    /// account is in the directory NAME.
    pub fn start_with(workers: u32, arguments: &[&str]) -> Dev {
        Self::start_in(short_directory(), workers, arguments)
    }

    /// Starts a cluster of two workers whose nodes all share this disk.
    pub fn start_on(disk: &SmallDisk) -> Dev {
        let directory = short_directory();
        fs::create_dir(disk.path("c")).expect("made");
        symlink(disk.path("c"), directory.path().join("cluster")).expect("linked");

        let dev = Self::start_in(directory, 2, &["--no-gateway"]);
        dev.configure(&["worker1", "worker2"], with_own_scratch);

        // The tests need a known amount of free space, and the size of the program that a master
        // keeps depends on its build.
        fs::remove_dir_all(dev.cluster.join("master1/programs")).ok();
        dev.wait_until("the master has noticed the free space", || {
            let log = fs::read_to_string(dev.cluster.join("master1.log")).expect("a log");
            log.matches("the disk is almost full").count()
                == log.matches("the disk has free space again").count()
        });
        dev
    }

    /// Starts a cluster in `directory/cluster`, or restarts the one that is there.
    pub fn start_in(directory: Directory, workers: u32, arguments: &[&str]) -> Dev {
        let machine = Machine::of_test();

        let users: Vec<&str> = arguments
            .windows(2)
            .filter(|pair| pair[0] == "--user")
            .map(|pair| pair[1])
            .collect();

        // This directory is the project of all jobs. These files contain its path, which a worker
        // without a sandbox refuses.
        let mut ignored = String::from("/*.log\n/*.invitation\n/ziggurat\n");
        for name in &users {
            ignored += &format!("/{name}\n");
        }
        fs::write(directory.path().join(".zgignore"), ignored).expect("written");

        let cluster = directory.path().join("cluster");
        let mut command = machine.command(machine.zg());
        command
            .args(["dev", "--workers", &workers.to_string(), "--dir"])
            .arg(&cluster)
            .args(arguments)
            .env("XDG_RUNTIME_DIR", directory.path())
            .env("ZG_LOG", "info")
            .stderr(File::create(directory.path().join("dev.log")).expect("a log"));
        if !arguments.contains(&"--cpus") {
            command.args(["--cpus", "2"]);
        }

        // From here on, a panic prints the logs.
        let mut dev = Dev {
            process: None,
            directory,
            cluster,
            machine,
        };
        let process = DevProcess::start(&mut command).unwrap_or_else(|error| {
            let log = fs::read_to_string(dev.directory().join("dev.log")).expect("a log");
            if error.kind() == ErrorKind::TimedOut || log.contains("the cluster is not ready") {
                time_out("the cluster is ready");
            }
            panic!("the cluster does not start: {error}");
        });

        // `zg dev` creates the accounts after the cluster is ready.
        for name in users {
            let login = process
                .printed_after(&format!("user {name}: zg --cluster "))
                .expect("the account exists");
            symlink(login, dev.directory().join(name)).expect("linked");
        }

        dev.cluster = process.dir().to_owned();
        dev.process = Some(process);
        dev
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Writes a file into the working directory of all commands.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.directory().join(name);
        fs::write(&path, content).expect("written");
        path
    }

    /// A `zg` command for this cluster.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.machine.command(self.machine.zg());
        command
            .args(arguments)
            .env("ZG_CLUSTER", &self.cluster)
            .current_dir(self.directory());
        command
    }

    pub fn zg(&self, arguments: &[&str]) -> CommandOutput {
        run(&mut self.command(arguments))
    }

    /// Runs `zg` with the login in the directory `who`.
    pub fn zg_as(&self, who: &str, arguments: &[&str]) -> CommandOutput {
        self.zg(&[&["--cluster", who], arguments].concat())
    }

    /// Runs a command with `--json` and parses its output.
    pub fn json(&self, arguments: &[&str]) -> Value {
        let output = self.zg(&[&["--json"], arguments].concat());
        assert_eq!(output.code, Some(0), "{arguments:?}: {}", output.stderr,);
        let value: Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
        assert_eq!(value["schema_version"], 1);
        value
    }

    /// Runs a command that prints a list, and returns the list with this name.
    pub fn list(&self, arguments: &[&str], name: &str) -> Vec<Value> {
        self.json(arguments)[name]
            .as_array()
            .expect("a list")
            .clone()
    }

    /// Makes all further jobs of the first account run as root, or as the user that their image
    /// names.
    pub fn map_to_root(&self) {
        self.zg(&["user", "set-unix-user", "operator", "root:0"])
            .expect_success();
    }

    /// Stores a file or directory and returns its id.
    pub fn put(&self, name: &str) -> String {
        self.json(&["file", "put", name])["file"]["id"]
            .as_str()
            .expect("an id")
            .to_owned()
    }

    /// The number of storage nodes that have a file.
    pub fn replicas(&self, file: &str) -> u64 {
        self.json(&["file", "stat", file])["file"]["replicas"]
            .as_u64()
            .expect("a number")
    }

    /// The path of a file in the directory of a storage node, or in the cache of a worker.
    pub fn path_in(&self, store: &str, file: &str) -> PathBuf {
        let path = format!("{store}/files/{}/{}/{file}.dat", &file[..2], &file[2..4]);
        self.cluster.join(path)
    }

    /// The counters of a worker for its inputs.
    pub fn inputs_of(&self, worker: &str) -> Value {
        self.json(&["node", "info", worker])["node"]["inputs"].clone()
    }

    /// Submits a job and returns its number.
    pub fn submit(&self, arguments: &[&str]) -> String {
        self.json(&[&["submit"], arguments].concat())["job"]["number"].to_string()
    }

    pub fn job(&self, job: &str) -> Value {
        self.json(&["job", "info", job])["job"].clone()
    }

    pub fn chunks(&self, job: &str) -> Vec<Value> {
        self.list(&["chunk", "list", job], "chunks")
    }

    /// Waits until the job has ended and returns its record.
    pub fn wait(&self, job: &str) -> Value {
        let timeout = format!("{}s", SOON.as_secs());
        let output = self.zg(&[
            "job",
            "wait",
            job,
            "--timeout",
            &timeout,
            "--ignore-failures",
        ]);
        if output.code == Some(124) {
            time_out(&format!("job {job} ends: {}", self.job(job)));
        }
        assert_eq!(output.code, Some(0), "{}\n{}", output.stderr, self.job(job),);
        self.job(job)
    }

    /// Waits until the job has ended, and asserts that all of its chunks succeeded.
    pub fn expect_finished(&self, job: &str) {
        let record = self.wait(job);
        assert_eq!(
            record["state"],
            "finished",
            "{record} {:?}",
            self.chunks(job),
        );
    }

    pub fn nodes(&self) -> Vec<Value> {
        self.list(&["node", "list"], "nodes")
    }

    pub fn node(&self, name: &str) -> Value {
        self.nodes()
            .into_iter()
            .find(|node| node["name"] == name)
            .unwrap_or_else(|| panic!("no node {name}"))
    }

    /// The name of the first node whose `field` has this value, such as `is_leader` and `true`.
    pub fn name_of(&self, field: &str, value: impl Into<Value>) -> String {
        let value = value.into();
        let find = || {
            self.nodes().iter().find(|node| node[field] == value)?["name"]
                .as_str()
                .map(str::to_owned)
        };
        until(&format!("a node has {field} = {value}"), find)
    }

    /// The process id of a node.
    pub fn pid(&self, name: &str) -> libc::pid_t {
        self.node(name)["pid"].as_i64().expect("a pid") as libc::pid_t
    }

    /// Sends a signal to the process of a node.
    pub fn signal(&self, name: &str, number: i32) {
        signal(self.pid(name), number);
    }

    /// Kills nodes outright, as a power cut would, and waits until `zg dev` has restarted them.
    pub fn restart(&self, names: &[&str]) {
        self.restart_by(libc::SIGKILL, names);
    }

    /// Ends nodes with a signal, and waits until `zg dev` has restarted them.
    pub fn restart_by(&self, number: i32, names: &[&str]) {
        let pids = |nodes: &[Value]| -> Vec<Value> {
            let pid = |name: &&str| {
                nodes
                    .iter()
                    .find(|node| node["name"] == **name)
                    .map(|node| node["pid"].clone())
            };
            names.iter().filter_map(pid).collect()
        };
        let before = pids(&self.nodes());
        before
            .iter()
            .for_each(|pid| signal(pid.as_i64().expect("a pid") as libc::pid_t, number));
        self.wait_until(&format!("{names:?} are restarted"), || {
            // The masters may be among the restarted nodes, so the query may fail.
            let output = self.zg(&["--json", "node", "list"]);
            let Some(nodes) = output.list("nodes") else {
                return false;
            };
            let now = pids(&nodes);
            now.len() == names.len() && now.iter().all(|pid| !before.contains(pid))
        });
    }

    /// Changes the settings of the given nodes and restarts the nodes.
    pub fn configure(&self, names: &[&str], change: impl Fn(&str) -> String) {
        for name in names {
            let path = self.cluster.join(format!("{name}/settings.toml"));
            let settings = fs::read_to_string(&path).expect("its settings");
            fs::write(&path, change(&settings)).expect("written");
        }
        self.restart(names);
    }

    /// Waits for a state of this cluster.
    #[track_caller]
    pub fn wait_until(&self, what: &str, is_true: impl FnMut() -> bool) {
        wait_until(what, is_true);
    }

    /// Kills `zg dev` itself, and nothing else.
    pub fn kill_dev(&mut self) {
        let mut process = self.process.take().expect("it runs");
        process.kill().expect("it is ours");
    }

    /// Stops the cluster, and returns its directory for another start.
    pub fn stop(mut self) -> Directory {
        self.expect_clean_stop();
        std::mem::replace(&mut self.directory, short_directory())
    }

    fn expect_clean_stop(&mut self) {
        let Some(mut process) = self.process.take() else {
            return;
        };
        let status = process.stop().expect("it is ours");
        assert!(status.success(), "{status}: {}", self.logs());
        assert_eq!(mounts_of(&self.cluster), [""; 0], "a mount is left over");
    }

    /// The last lines of all logs, for messages of failed tests.
    pub fn logs(&self) -> String {
        let tail = |path: PathBuf| {
            let text = fs::read(&path).unwrap_or_default();
            let text =
                String::from_utf8_lossy(&text[text.len().saturating_sub(2000)..]).into_owned();
            format!("== {}\n{text}\n", path.display())
        };
        let entries = fs::read_dir(self.directory().join("cluster"))
            .into_iter()
            .flatten()
            .flatten();
        let logs = entries
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|end| end == "log"));
        logs.chain([self.directory().join("dev.log")])
            .map(tail)
            .collect()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        } else {
            self.expect_clean_stop();
        }
    }
}
