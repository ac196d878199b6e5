//! A cluster started by `zg dev`, and the commands that tests run against it.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use node::Clock;
use serde_json::Value;

use crate::processes::{mounts_of, signal};

const ZG: &str = env!("CARGO_BIN_EXE_zg");
/// Jobs get this variable, so it must not lead to the programs of the person who runs the tests.
pub const PATH: &str = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin";
/// Upper bound of every wait. A test that reaches it has failed.
pub const SOON: Duration = Duration::from_secs(60);

/// A running cluster. Dropping it kills `zg dev` and every process of the cluster.
pub struct Dev {
    child: Child,
    reader: Option<JoinHandle<()>>,
    /// Working directory of all commands; the cluster and the log of `zg dev` are in it too.
    folder: tempfile::TempDir,
    /// The cluster directory.
    pub cluster: PathBuf,
}

/// Exit code and output of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub code: Option<i32>,
    pub stdout: Vec<u8>,
    pub stderr: String,
}

impl CommandOutput {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Asserts that the command failed with `code` and that its error contains all of `words`.
    pub fn expect_error(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        for word in words {
            assert!(
                self.stderr.contains(word),
                "the error does not contain '{word}': {self:?}"
            );
        }
    }

    pub fn expect_success(self) -> Self {
        assert_eq!(self.code, Some(0), "{}", self.stderr);
        self
    }
}

/// The name of a test case, and the function that runs it.
pub type Case = (&'static str, fn(&Dev));

/// Runs test cases one after the other against the same cluster, because starting a cluster takes longer than most
/// cases do. A failed case does not stop the others; the final panic message lists all failed cases.
///
/// The environment variable `CASE` selects the cases whose name contains its value.
pub fn run_cases(dev: Dev, cases: &[Case]) {
    let selected = std::env::var("CASE").unwrap_or_default();
    let mut failed = Vec::new();
    for (name, case) in cases.iter().filter(|(name, _)| name.contains(&selected)) {
        let clock = Clock::new();
        let started_at = clock.now();
        eprintln!("case {name}");
        if catch_unwind(AssertUnwindSafe(|| case(&dev))).is_err() {
            failed.push(*name);
        }
        eprintln!("  took {:?}", clock.now().since(started_at));
    }
    assert!(
        failed.is_empty(),
        "failed cases: {}\n{}",
        failed.join(", "),
        dev.logs()
    );
    dev.stop();
}

/// The cases for `run_cases`: each function with its name.
macro_rules! cases {
    ($($case:path),+ $(,)?) => { &[$((stringify!($case), $case as fn(&$crate::dev::Dev))),+] };
}
pub(crate) use cases;

impl Dev {
    pub fn start(workers: u32) -> Dev {
        Self::start_with(workers, &[])
    }

    /// Starts a cluster with further arguments for `zg dev`.
    pub fn start_with(workers: u32, arguments: &[&str]) -> Dev {
        Self::start_in(short_folder(), workers, arguments)
    }

    /// Starts a cluster in `folder/cluster`, or restarts the one that is there.
    pub fn start_in(folder: tempfile::TempDir, workers: u32, arguments: &[&str]) -> Dev {
        let cluster = folder.path().join("cluster");
        let log = File::create(folder.path().join("dev.log")).expect("a log");
        let mut child = Command::new(ZG)
            .args(["dev", "--workers", &workers.to_string(), "--dir"])
            .arg(&cluster)
            .args(if arguments.contains(&"--cpus") {
                &[][..]
            } else {
                &["--cpus", "2"]
            })
            .args(arguments)
            .env("XDG_RUNTIME_DIR", folder.path())
            .env("ZG_LOG", "info")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("zg starts");
        let mut stdout = BufReader::new(child.stdout.take().expect("it is piped"));
        let (tx, rx) = std::sync::mpsc::channel();
        let reader = std::thread::spawn(move || {
            let mut line = String::new();
            while stdout.read_line(&mut line).is_ok_and(|length| length > 0) {
                // Only the first line is received; the others are read so that the pipe never fills.
                let _ = tx.send(std::mem::take(&mut line));
            }
        });
        let mut dev = Dev {
            child,
            reader: Some(reader),
            folder,
            cluster,
        };
        let line = rx
            .recv_timeout(SOON)
            .unwrap_or_else(|_| panic!("zg dev is not ready: {}", dev.logs()));
        let ready = line
            .trim_end()
            .strip_prefix("ready: ZG_CLUSTER=")
            .map(PathBuf::from);
        dev.cluster = ready.unwrap_or_else(|| panic!("zg dev printed: {line}"));
        dev
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Writes a file into the working directory of all commands.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.folder().join(name);
        fs::write(&path, content).expect("written");
        path
    }

    /// A `zg` command for this cluster.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = zg(arguments);
        command
            .env("ZG_CLUSTER", &self.cluster)
            .current_dir(self.folder());
        command
    }

    pub fn zg(&self, arguments: &[&str]) -> CommandOutput {
        run_explaining(&mut self.command(arguments), || self.logs())
    }

    /// Runs a command with `--json` and parses its output.
    pub fn json(&self, arguments: &[&str]) -> Value {
        let output = self.zg(&[&["--json"], arguments].concat());
        assert_eq!(
            output.code,
            Some(0),
            "{arguments:?}: {}\n{}",
            output.stderr,
            self.logs()
        );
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

    /// Stores a file or directory and returns its id.
    pub fn put(&self, name: &str) -> String {
        self.json(&["file", "put", name])["file"]["id"]
            .as_str()
            .expect("an id")
            .to_owned()
    }

    /// The number of storage nodes that have a file.
    pub fn copies(&self, file: &str) -> u64 {
        self.json(&["file", "stat", file])["file"]["copies"]
            .as_u64()
            .expect("a number")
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
        assert_eq!(
            output.code,
            Some(0),
            "{}\n{}\n{}",
            output.stderr,
            self.job(job),
            self.logs()
        );
        self.job(job)
    }

    /// Waits until the job has ended, and asserts that all of its chunks succeeded.
    pub fn expect_finished(&self, job: &str) {
        let record = self.wait(job);
        assert_eq!(
            record["state"],
            "finished",
            "{record} {:?}\n{}",
            self.chunks(job),
            self.logs()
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
        until(find).unwrap_or_else(|| panic!("no node has {field} = {value}\n{}", self.logs()))
    }

    /// Sends a signal to the process of a node.
    pub fn signal(&self, name: &str, number: i32) {
        signal(
            self.node(name)["pid"].as_i64().expect("a pid") as libc::pid_t,
            number,
        );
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
            // The masters may be among them, so the query may fail.
            let output = self.zg(&["--json", "node", "list"]);
            let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let now = answer["nodes"]
                .as_array()
                .map(|nodes| pids(nodes))
                .unwrap_or_default();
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

    /// Waits until `is_true` returns true. `what` completes the sentence "waited too long until".
    pub fn wait_until(&self, what: &str, mut is_true: impl FnMut() -> bool) {
        assert!(
            until(|| is_true().then_some(())).is_some(),
            "waited too long until {what}\n{}",
            self.logs()
        );
    }

    /// Kills `zg dev` itself, and nothing else.
    pub fn kill_dev(&mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it is ours");
    }

    /// Stops the cluster as Ctrl-C does, and returns its folder.
    pub fn stop(mut self) -> tempfile::TempDir {
        signal(self.child.id() as libc::pid_t, libc::SIGINT);
        let status = wait_for(&mut self.child);
        assert!(status.success(), "{status}: {}", self.logs());
        assert_eq!(mounts_of(&self.cluster), [""; 0], "a mount is left over");
        std::mem::replace(&mut self.folder, short_folder())
    }

    /// The last lines of all logs, for messages of failed tests.
    pub fn logs(&self) -> String {
        let tail = |path: PathBuf| {
            let text = fs::read(&path).unwrap_or_default();
            let text =
                String::from_utf8_lossy(&text[text.len().saturating_sub(2000)..]).into_owned();
            format!("== {}\n{text}\n", path.display())
        };
        let entries = fs::read_dir(self.folder().join("cluster"))
            .into_iter()
            .flatten()
            .flatten();
        let logs = entries
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|end| end == "log"));
        logs.chain([self.folder().join("dev.log")])
            .map(tail)
            .collect()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Both calls fail only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(reader) = self.reader.take() {
            let _ = reader.join();
        }
    }
}

/// Returns a `zg` command that finds neither a cluster nor the settings of the person who runs the tests.
pub fn zg(arguments: &[&str]) -> Command {
    let mut command = Command::new(ZG);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .env_remove("ZG_CLUSTER");
    command
        .env("XDG_RUNTIME_DIR", "/nonexistent")
        .env("HOME", "/nonexistent")
        .env("NO_COLOR", "1");
    command.env("PATH", PATH);
    command
}

/// Runs a command to completion. Kills it and panics if it takes longer than three times `SOON`.
pub fn run(command: &mut Command) -> CommandOutput {
    run_explaining(command, String::new)
}

/// Like `run`, and adds the text from `explain` to the panic.
fn run_explaining(command: &mut Command, explain: impl Fn() -> String) -> CommandOutput {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    let file = |name: &str| File::create(path(name)).expect("a file");
    let mut child = command
        .stdout(file("out"))
        .stderr(file("err"))
        .spawn()
        .expect("it starts");
    let status = until_within(3 * SOON, || child.try_wait().expect("it is ours"));
    let stderr =
        String::from_utf8_lossy(&fs::read(path("err")).expect("it was written")).into_owned();
    let Some(status) = status else {
        child.kill().expect("it runs");
        child.wait().expect("it is ours");
        panic!("{command:?} does not end: {stderr}\n{}", explain());
    };
    CommandOutput {
        code: status.code(),
        stdout: fs::read(path("out")).expect("it was written"),
        stderr,
    }
}

/// Waits until a child has ended.
pub fn wait_for(child: &mut Child) -> ExitStatus {
    until(|| child.try_wait().expect("it is ours")).expect("it ends")
}

/// Polls `find` until it returns a value. Returns `None` if that takes longer than `SOON`.
pub fn until<T>(find: impl FnMut() -> Option<T>) -> Option<T> {
    until_within(SOON, find)
}

fn until_within<T>(limit: Duration, mut find: impl FnMut() -> Option<T>) -> Option<T> {
    let clock = Clock::new();
    let deadline = clock.now() + limit;
    loop {
        if let Some(found) = find() {
            return Some(found);
        }
        if clock.now() >= deadline {
            return None;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A temporary folder whose path is short enough for the addresses of local sockets.
pub fn short_folder() -> tempfile::TempDir {
    tempfile::Builder::new()
        .prefix("zg-test-")
        .tempdir_in("/tmp")
        .expect("a folder")
}
