//! An operator who types the commands that set up a cluster, for the tests of those commands.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::command::{CommandOutput, run, zg};
use super::disk::{Folder, short_folder};
use super::network::reserve_default_ports;
use super::processes::Process;
use super::wait::until;

/// A person whose home is a temporary folder.
pub struct Operator(Folder);

impl Operator {
    pub fn new() -> Self {
        reserve_default_ports();
        Self(short_folder())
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

    /// Waits until a log has these words.
    pub fn expect_logged(&self, name: &str, words: &str) {
        assert!(
            until(|| self.log(name).contains(words).then_some(())).is_some(),
            "{words}: {}",
            self.log(name)
        );
    }

    pub fn nodes(&self) -> Vec<Value> {
        let answer: Value =
            serde_json::from_slice(&self.zg("--json node list").stdout).unwrap_or_default();
        answer["nodes"].as_array().cloned().unwrap_or_default()
    }

    pub fn expect_up(&self, count: usize) {
        let is_up = |node: &&Value| node["state"] == "up" && node["is_learner"] == false;
        let found = until(|| (self.nodes().iter().filter(is_up).count() == count).then_some(()));
        assert!(
            found.is_some(),
            "{}\n{}",
            self.zg("node list").text(),
            ["a", "b", "c"].map(|it| self.log(it)).concat()
        );
    }
}
