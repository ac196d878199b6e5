//! Runs `zg` without a cluster, and without the settings of the person who runs the tests.

use std::path::Path;
use std::process::{Command, Output};
use std::sync::OnceLock;

/// The commands that only programs run, and that no help lists.
pub const UNLISTED: [&str; 3] = ["serve-files", "executor", "up-agent"];

/// Builds a command from a line whose arguments are separated by spaces.
pub fn command(line: &str) -> Command {
    // Not even root can create a directory there.
    let mut zg = xtask::isolated_command(env!("CARGO_BIN_EXE_zg"), Path::new("/proc/nonexistent"));
    zg.args(line.split_whitespace());
    zg
}

/// Runs a command line in a terminal of this width.
pub fn run(line: &str, columns: u32) -> Output {
    command(line)
        .env("COLUMNS", columns.to_string())
        .output()
        .expect("zg starts")
}

/// The standard output of a command that succeeds.
pub fn stdout(line: &str) -> String {
    let output = run(line, 100);
    assert!(output.status.success(), "zg {line}: {output:?}");
    String::from_utf8(output.stdout).expect("it is text")
}

/// Each command line, with its output and its exit code.
pub fn transcript(lines: &[&str]) -> String {
    let mut text = String::new();
    for line in lines {
        let output = run(line, 100);
        text += &format!("$ zg {line}\n{}", String::from_utf8_lossy(&output.stdout));
        if !output.stderr.is_empty() {
            text += &format!("[stderr]\n{}", String::from_utf8_lossy(&output.stderr));
        }
        text += &format!("[{}]\n\n", output.status);
    }
    text
}

/// The long help of one command.
pub struct Help {
    /// The subcommand names after `zg`.
    pub words: Vec<String>,
    pub text: String,
}

impl Help {
    pub fn of(words: Vec<String>) -> Self {
        let text = match &words[..] {
            [] => stdout("help --all"),
            _ => stdout(&format!("{} --help", words.join(" "))),
        };
        Self { words, text }
    }

    pub fn name(&self) -> String {
        format!("zg {}", self.words.join(" ")).trim_end().to_owned()
    }

    /// The options that the help lists: each long name, with its short name if it has one.
    pub fn options(&self) -> Vec<(&str, Option<&str>)> {
        let mut options = Vec::new();
        for line in self.text.lines() {
            let is_option = line.get(6..8) == Some("--") && line.starts_with("  ");
            if is_option {
                let long = line[6..].split([' ', '[']).next().unwrap_or_default();
                options.push((long, Some(&line[2..4]).filter(|it| it.starts_with('-'))));
            }
        }
        options
    }

    /// The commands that the help lists.
    pub fn commands(&self) -> Vec<&str> {
        self.text
            .split("\n\n")
            .filter(|section| {
                section.starts_with("Commands") || section.starts_with("Daily commands")
            })
            .flat_map(str::lines)
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
            .filter(|name| !["", "help"].contains(name))
            .collect()
    }
}

/// The help texts of all commands. Each command comes before its subcommands.
pub fn all_helps() -> &'static [Help] {
    static HELPS: OnceLock<Vec<Help>> = OnceLock::new();
    HELPS.get_or_init(|| {
        let mut helps = helps_from(Vec::new());
        helps.extend(UNLISTED.map(|name| Help::of(vec![name.to_owned()])));
        helps
    })
}

fn helps_from(words: Vec<String>) -> Vec<Help> {
    let help = Help::of(words);
    let mut helps = Vec::new();
    for name in help.commands() {
        helps.extend(helps_from([&help.words[..], &[name.to_owned()]].concat()));
    }
    helps.insert(0, help);
    helps
}
