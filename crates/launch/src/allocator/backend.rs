//! A back end of `zg alloc`: the shell commands that submit, list and cancel allocations.
//! doc/operations/slurm.md describes the file.

use std::io::{self, Read, Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use client::report::Failure;
use node::Clock;
use node::signal::SigSet;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Deserialize;

use super::planner::{Allocation, AllocationState};
use crate::supervisor::last_lines;

const BUILT_IN: [(&str, &str); 2] = [
    ("slurm", include_str!("slurm.toml")),
    ("kubernetes", include_str!("kubernetes.toml")),
];
/// Time after which a command is killed.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub fn is_built_in(word: &str) -> bool {
    BUILT_IN.iter().any(|(name, _)| *name == word)
}

/// The file of a back end.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Templates {
    /// Submits the script on its standard input.
    pub submit: String,
    /// Prints a line `ID STATE NAME` for each allocation.
    pub list: String,
    /// Removes an allocation that is not running.
    pub cancel: String,
    /// Prints the end of an allocation's log. Without it, the file `$log` is read.
    pub log: Option<String>,
    /// The path of `zg` in an allocation. Defaults to the path of this program.
    pub program: Option<String>,
}

impl Templates {
    /// Reads a built-in back end by its name, or a file.
    pub fn load(word: &str) -> Result<Self, Failure> {
        let text = match BUILT_IN.iter().find(|(name, _)| *name == word) {
            Some((_, text)) => (*text).to_owned(),
            None => node::text::read(word).map_err(|error| {
                Failure::usage(format!("cannot read the back end '{word}': {error}"))
                    .hint("Use slurm, kubernetes or a file")
            })?,
        };
        node::settings::parse(&text)
            .map_err(|why| Failure::usage(format!("the back end {word} is not valid: {why}")))
    }

    /// Refuses Ziggurat's own Slurm commands: the allocations would wait for the workers that they
    /// are to start.
    pub fn check_commands(&self) -> Result<(), Failure> {
        for (name, template) in [
            ("sbatch", &self.submit),
            ("squeue", &self.list),
            ("scancel", &self.cancel),
        ] {
            let version = || {
                Command::new(name)
                    .arg("--version")
                    .stdin(Stdio::null())
                    .output()
            };
            if template.contains(name)
                && version()
                    .is_ok_and(|it| String::from_utf8_lossy(&it.stdout).contains("Ziggurat"))
            {
                let message = format!("the {name} in PATH is a symlink to zg, not Slurm's");
                return Err(
                    Failure::usage(message).hint("Remove the directory of `zg slurm` from PATH")
                );
            }
        }
        Ok(())
    }
}

/// Runs the templates.
pub struct Backend {
    pub templates: Templates,
    /// The environment variables that all templates get.
    pub variables: Vec<(&'static str, String)>,
    /// The user's arguments, as `"$@"`.
    pub arguments: Vec<String>,
}

impl Backend {
    /// The listed allocations whose names `is_own` accepts.
    pub fn list(&self, is_own: impl Fn(&str) -> bool) -> Result<Vec<Allocation>, BackendError> {
        let text = self.run(&self.templates.list, &[], "")?;
        let own = text
            .lines()
            .filter(|line| line.split_whitespace().any(&is_own));
        let parse = |line: &str| {
            let allocation = parse_line(line).filter(|allocation| is_own(&allocation.name));
            allocation.ok_or_else(|| BackendError::BadListing { line: line.into() })
        };
        own.map(parse).collect()
    }

    pub fn submit(&self, name: &str, log: &Path, script: &str) -> Result<(), BackendError> {
        self.run(
            &self.templates.submit,
            &[("name", name), ("log", &log.to_string_lossy())],
            script,
        )
        .map(drop)
    }

    pub fn cancel(&self, allocation: &Allocation) -> Result<(), BackendError> {
        self.run(
            &self.templates.cancel,
            &[("id", &allocation.id), ("name", &allocation.name)],
            "",
        )
        .map(drop)
    }

    /// The last lines of an allocation's log.
    pub fn log(&self, allocation: &Allocation, file: &Path) -> Vec<String> {
        let Some(template) = &self.templates.log else {
            return last_lines(file, 0, 10);
        };
        let variables = [
            ("id", &*allocation.id),
            ("name", &allocation.name),
            ("log", &file.to_string_lossy()),
        ];
        self.run(template, &variables, "")
            .unwrap_or_else(|error| error.to_string())
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Runs a template, and returns its standard output.
    fn run(
        &self,
        template: &str,
        variables: &[(&str, &str)],
        input: &str,
    ) -> Result<String, BackendError> {
        let mut command = Command::new("/bin/sh");
        command
            .args(["-ec", template, "sh"])
            .args(&self.arguments)
            .process_group(0);
        command
            .envs(self.variables.iter().cloned())
            .envs(variables.iter().copied());
        node::child::unblock_signals(&mut command, SigSet::all());
        run_with_timeout(&mut command, input)
    }
}

/// Why a command of a back end has failed.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    #[error("cannot run the command: {0}")]
    Io(#[from] io::Error),
    #[error("it did not end within {} s", COMMAND_TIMEOUT.as_secs())]
    TimedOut,
    #[error("{stderr} ({status})")]
    Failed { status: ExitStatus, stderr: String },
    #[error("expected ID STATE NAME, but got '{line}'")]
    BadListing { line: String },
}

/// Runs a command with a timeout. Its standard streams are unnamed files, so that a process that
/// the command leaves behind cannot block the caller.
fn run_with_timeout(command: &mut Command, input: &str) -> Result<String, BackendError> {
    let mut stdin = tempfile::tempfile()?;
    let stdout = tempfile::tempfile()?;
    let stderr = tempfile::tempfile()?;
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;
    let mut child = command
        .stdin(stdin)
        .stdout(stdout.try_clone()?)
        .stderr(stderr.try_clone()?)
        .spawn()?;

    let deadline = Clock.now() + COMMAND_TIMEOUT;
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None if Clock.now() < deadline => std::thread::sleep(POLL_INTERVAL),
            None => {
                kill_process_group(Pid::from_child(&child), Signal::KILL)
                    .map_err(io::Error::from)?;
                child.wait()?;
                return Err(BackendError::TimedOut);
            }
        }
    };

    if !status.success() {
        let stderr = read_trimmed(stderr)?;
        return Err(BackendError::Failed { status, stderr });
    }
    Ok(read_trimmed(stdout)?)
}

fn read_trimmed(mut file: std::fs::File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut bytes))?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

fn parse_line(line: &str) -> Option<Allocation> {
    let [id, state, name] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    // An unknown state counts as running, so that the allocation is never canceled.
    let state = match &*state.to_ascii_lowercase() {
        "pending" => AllocationState::Pending,
        "failed" | "succeeded" | "ended" => AllocationState::Ended,
        _ => AllocationState::Running,
    };
    Some(Allocation {
        id: id.into(),
        name: name.into(),
        state,
    })
}
