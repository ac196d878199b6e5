//! Information about the member that this process runs in, obtained from its agent.
//!
//! The gang's secret is not stored in a file or in the environment variables of programs, which MPI
//! sends to other machines unencrypted. It is read from the agent's environment.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::{env, fs, io};

use rustix::fs::Mode;
use rustix::process::{Pid, Resource, getrlimit, umask};
use wire::bytes_text;

use crate::message::{Message, RemoteCommand, Variables};
use crate::variables::{AGENT_LINK, ROSTER_VARIABLE, own_directory};
use crate::{Roster, channel};

pub struct OwnMember {
    pub roster: Roster,
    /// The environment variables and working directory that the member started with.
    variables: Variables,
    directory: PathBuf,
    /// The slot process, which delivers the worker's signals.
    pub(crate) slot: Pid,
}

impl OwnMember {
    /// Finds the member that this process runs in. Returns `None` outside of a chunk with
    /// `--nodes`.
    pub fn find() -> io::Result<Option<Self>> {
        let Some(directory) = own_directory() else {
            return Ok(None);
        };

        let agent = directory.join(AGENT_LINK);
        let found = Self::of_agent(&agent)
            .map_err(|error| io::Error::other(format!("cannot read {}: {error}", agent.display())));
        found.map(Some)
    }

    fn of_agent(agent: &std::path::Path) -> io::Result<Self> {
        let mut variables = Variables::new();
        for pair in fs::read(agent.join("environ"))?.split(|byte| *byte == 0) {
            if let Some(at) = pair.iter().position(|byte| *byte == b'=') {
                variables.insert(pair[..at].to_vec(), pair[at + 1..].to_vec());
            }
        }
        let roster = variables.remove(ROSTER_VARIABLE.as_bytes());

        let status = fs::read_to_string(agent.join("status"))?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));

        Ok(Self {
            roster: serde_json::from_slice(&roster.unwrap_or_default())?,
            variables,
            directory: fs::read_link(agent.join("cwd"))?,
            slot: parent
                .and_then(|pid| Pid::from_raw(pid.trim().parse().ok()?))
                .unwrap_or(Pid::INIT),
        })
    }

    /// Requests the environment variables that a member started with.
    pub fn variables_of(&self, rank: usize) -> io::Result<BTreeMap<String, String>> {
        let (sender, mut receiver) = channel::call(&self.roster, rank)?;
        sender.send(&Message::Describe)?;
        let reply = receiver.receive()?;
        let Message::Variables(variables) = reply else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let pairs = variables.into_iter();
        Ok(pairs
            .map(|(name, value)| (bytes_text(&name), bytes_text(&value)))
            .collect())
    }

    /// Builds a command that inherits this process's working directory, the environment variables
    /// that changed since the member started, and the ones named in `passed`. All other environment
    /// variables come from the member that runs the command.
    pub(crate) fn command(
        &self,
        words: Vec<OsString>,
        passed: &[OsString],
    ) -> io::Result<RemoteCommand> {
        let mut unset = self.variables.clone();
        let mut set = Variables::new();
        for (name, value) in env::vars_os() {
            let original = unset.remove(name.as_encoded_bytes());
            if original.as_deref() != Some(value.as_encoded_bytes()) || passed.contains(&name) {
                set.insert(name.into_vec(), value.into_vec());
            }
        }

        let current = env::current_dir()?;
        let directory = current.strip_prefix(&self.directory).unwrap_or(&current);

        Ok(RemoteCommand {
            words: Some(words.into_iter().map(OsString::into_vec).collect()),
            directory: directory.as_os_str().as_encoded_bytes().to_vec(),
            set,
            unset: unset.into_keys().collect(),
            is_task: false,
            umask: Some(umask(Mode::empty()).bits()),
            stack_size: getrlimit(Resource::Stack).current.or(Some(u64::MAX)),
        })
    }
}
