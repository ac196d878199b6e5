//! An operator who types the commands that set up a cluster, for the tests of those commands.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::command::{CommandOutput, run, zg};
use super::disk::{Directory, short_directory};
use super::network::reserve_default_ports;
use super::processes::Process;
use super::wait::{until, wait_until};

/// A user whose home is a temporary directory.
pub struct Operator(Directory);

impl Operator {
    pub fn new() -> Self {
        reserve_default_ports();
        Self(short_directory())
    }

    pub fn home(&self) -> &Path {
        self.0.path()
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = zg(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(self.home()).env("HOME", self.home());
        command
    }

    pub fn zg(&self, line: &str) -> CommandOutput {
        run(&mut self.command(line))
    }

    pub fn start(&self, log: &str, line: &str) -> Process {
        Process::of(
            &mut self.command(line),
            &self.home().join(format!("{log}.log")),
        )
    }

    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.home().join(format!("{name}.log"))).unwrap_or_default()
    }

    /// Runs a command that must succeed, and returns what it prints.
    pub fn says(&self, line: &str) -> String {
        self.zg(line).expect_success().text()
    }

    /// Runs a command with `--json` and parses its output.
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.says(&format!("--json {line}"))).expect("JSON")
    }

    /// Waits until a log contains the text `words`.
    pub fn expect_logged(&self, name: &str, words: &str) {
        wait_until(&format!("{name} logs '{words}'"), || {
            self.log(name).contains(words)
        });
    }

    pub fn nodes(&self) -> Vec<Value> {
        until("the masters answer", || {
            self.zg("--json node list").list("nodes")
        })
    }

    /// Returns the ID of the storage node of the machine `name`.
    pub fn storage_of(&self, name: &str) -> String {
        let nodes = self.nodes();
        let storage = nodes
            .iter()
            .find(|node| node["name"] == name && node["role"] == "storage");
        let id = storage.and_then(|node| node["id"].as_str());
        id.expect("it has a storage node").to_owned()
    }

    pub fn expect_up(&self, count: usize) {
        let is_up = |node: &&Value| node["state"] == "up" && node["is_learner"] == false;
        wait_until(&format!("{count} nodes are up"), || {
            self.nodes().iter().filter(is_up).count() == count
        });
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in ["a", "b", "c", "w"] {
                eprintln!("== {name}.log\n{}", self.log(name));
            }
        }
    }
}
