//! Runs the system's ssh, with the user's configuration.
//!
//! All processes of a user share one connection to a host, through a control socket that only this
//! user can open. The first process that needs it starts it, and it ends after an idle hour.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::{env, fmt};

use rustix::process::geteuid;
use serde::Deserialize;

/// Options for all our connections. Port forwardings in the user's configuration are meant for
/// interactive sessions only.
const OPTIONS: [&str; 5] = [
    "ClearAllForwardings=yes",
    "ForwardAgent=no",
    "ForwardX11=no",
    "RequestTTY=no",
    "ConnectTimeout=10",
];
/// Options of the shared connection, with which ssh detects a dead host after 12 s.
const SHARED_OPTIONS: [&str; 4] = [
    "ControlMaster=yes",
    "ControlPersist=1h",
    "ServerAliveInterval=3",
    "ServerAliveCountMax=3",
];

/// ssh cannot connect to a host.
#[derive(Debug, thiserror::Error)]
#[error("cannot reach {host} with ssh: {why}")]
pub struct SshError {
    pub host: String,
    pub why: SshFailure,
}

#[derive(Debug, thiserror::Error)]
pub enum SshFailure {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("cannot start ssh: {0}")]
    Start(io::Error),
    /// `last_line` is the end of ssh's error output.
    #[error("{}", last_line.clone().unwrap_or_else(|| status.to_string()))]
    Exited {
        status: ExitStatus,
        last_line: Option<String>,
    },
}

/// A text that is not a host in the form that ssh accepts.
#[derive(Debug, thiserror::Error)]
#[error("expected HOST or USER@HOST; set other options in ~/.ssh/config")]
pub struct DestinationError;

/// An invalid host in a list of hosts.
#[derive(Debug, thiserror::Error)]
#[error("'{host}': {DestinationError}")]
pub struct ViaError {
    host: String,
}

/// Whether ssh may ask for a password, or about an unknown host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Prompts {
    Allowed,
    Never,
}

/// The hosts through which a process reaches its cluster with ssh. The first that answers is used.
/// Without any, it connects directly.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct Via(Vec<String>);

impl TryFrom<Vec<String>> for Via {
    type Error = ViaError;

    fn try_from(hosts: Vec<String>) -> Result<Self, ViaError> {
        for host in &hosts {
            parse_destination(host).map_err(|_| ViaError { host: host.clone() })?;
        }
        Ok(Self(hosts))
    }
}

impl fmt::Display for Via {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(" or "))
    }
}

/// Validates a host in the form that ssh accepts.
pub fn parse_destination(text: &str) -> Result<String, DestinationError> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-@:/[]%".contains(it);
    if text.is_empty() || text.starts_with('-') || !text.chars().all(is_allowed) {
        return Err(DestinationError);
    }
    Ok(text.to_owned())
}

impl Via {
    /// Creates the list from `hosts`, all of which must have passed `parse_destination`.
    pub fn new(hosts: impl IntoIterator<Item = String>) -> Self {
        Self(hosts.into_iter().collect())
    }

    pub fn is_direct(&self) -> bool {
        self.0.is_empty()
    }

    pub fn hosts(&self) -> &[String] {
        &self.0
    }

    /// Starts the shared connection, unless one runs or none is needed. ssh may ask the user.
    pub fn connect(&self) -> Result<(), SshError> {
        if !self.is_direct() {
            self.session(Prompts::Allowed)?;
        }
        Ok(())
    }

    /// Returns a shared connection to one of the hosts. If all fail, returns the error for the
    /// first host.
    pub(crate) fn session(&self, prompts: Prompts) -> Result<SshSession, SshError> {
        let sessions = self.0.iter().map(|host| SshSession::of(host));
        let sessions: Vec<SshSession> = sessions.collect::<Result<_, _>>()?;
        if let Some(open) = sessions.iter().find(|session| session.is_open()) {
            return Ok(open.clone());
        }

        let mut first_error = None;
        for session in sessions {
            match session.open(prompts) {
                Ok(()) => return Ok(session),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.expect("a direct connection needs no session"))
    }
}

/// The shared connection to one host. It need not be open.
#[derive(Clone, Debug)]
pub struct SshSession {
    host: String,
    /// The control socket.
    socket: PathBuf,
}

impl SshSession {
    pub fn of(host: &str) -> Result<Self, SshError> {
        // Include the home directory in the hash, because the ssh configuration there defines what
        // the host name means.
        let mut hasher = DefaultHasher::new();
        (host, env::var_os("HOME")).hash(&mut hasher);

        let dir = control_dir().map_err(|error| SshError {
            host: host.to_owned(),
            why: error.into(),
        })?;
        Ok(Self {
            host: host.to_owned(),
            socket: dir.join(format!("{:016x}", hasher.finish())),
        })
    }

    fn is_open(&self) -> bool {
        UnixStream::connect(&self.socket).is_ok()
    }

    /// Connects, unless this user is connected already.
    pub fn open(&self, prompts: Prompts) -> Result<(), SshError> {
        self.start(prompts).map_err(|why| SshError {
            host: self.host.clone(),
            why,
        })
    }

    fn start(&self, prompts: Prompts) -> Result<(), SshFailure> {
        // The file serves as the lock and receives ssh's error output. A pipe would be kept open by
        // ssh's background process.
        let path = self.socket.with_extension("log");
        let mut log = File::options()
            .create(true)
            .read(true)
            .append(true)
            .open(&path)?;
        log.lock()?;
        if self.is_open() {
            return Ok(());
        }

        // ssh would not replace the socket of a connection that was killed.
        let _ = fs::remove_file(&self.socket);
        log.set_len(0)?;
        let mut ssh = self.ssh(&SHARED_OPTIONS);
        if prompts == Prompts::Never {
            ssh.args(["-o", "BatchMode=yes"]);
        }
        ssh.args(["-f", "-N", "--", &self.host])
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            // Unlike a copy of the descriptor, this does not hold the lock.
            .stderr(File::options().append(true).open(&path)?);
        let status = ssh.status().map_err(SshFailure::Start)?;
        if status.success() {
            return Ok(());
        }

        let mut errors = Vec::new();
        log.rewind()?;
        log.read_to_end(&mut errors)?;
        Err(SshFailure::Exited {
            status,
            last_line: last_line(&errors),
        })
    }

    /// Closes the shared connection, which also ends everything that uses it.
    pub fn close(&self) {
        if self.is_open() {
            let _ = self
                .ssh(&[])
                .args(["-O", "exit", "--", &self.host])
                .output();
        }

        let _ = fs::remove_file(&self.socket);
        let _ = fs::remove_file(self.socket.with_extension("log"));
        // This fails while the user has other connections.
        let _ = fs::remove_dir(crate::system::disk::parent(&self.socket));
    }

    /// Returns the command that runs a line in the user's shell on the host.
    pub fn command(&self, line: &str) -> Command {
        // ssh refuses a command line if the configuration sets `RemoteCommand`. Versions before 7.6
        // do not have that option.
        const NO_COMMAND: [&str; 2] = ["-o", "RemoteCommand=none"];
        static IS_KNOWN: LazyLock<bool> = LazyLock::new(|| {
            let tried = Command::new("ssh").args(NO_COMMAND).arg("-V").output();
            tried.is_ok_and(|it| it.status.success())
        });

        let mut ssh = self.client();
        if *IS_KNOWN {
            ssh.args(NO_COMMAND);
        }
        ssh.args(["--", &self.host, line]);
        ssh
    }

    /// Returns the command whose standard input and output are a connection from the host to
    /// `HOST:PORT`.
    pub(crate) fn forward(&self, target: &str) -> Command {
        let mut ssh = self.client();
        ssh.args(["-W", target, "--", &self.host]);
        ssh
    }

    fn client(&self) -> Command {
        self.ssh(&["ControlMaster=no", "BatchMode=yes"])
    }

    fn ssh(&self, more_options: &[&str]) -> Command {
        let mut ssh = Command::new("ssh");
        ssh.arg("-S").arg(&self.socket);
        for option in OPTIONS.iter().chain(more_options) {
            ssh.args(["-o", option]);
        }
        ssh
    }
}

/// Returns the last non-blank line of a program's error output.
pub fn last_line(errors: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(errors);
    let line = text.lines().map(str::trim).rfind(|line| !line.is_empty())?;
    Some(line.to_owned())
}

/// Creates the directory for this user's control sockets. It is not in the home directory, which
/// may be shared with other machines and whose path may be too long for a socket.
fn control_dir() -> io::Result<PathBuf> {
    let user = geteuid().as_raw();
    let is_private = |dir: &Path| {
        fs::symlink_metadata(dir)
            .is_ok_and(|it| it.is_dir() && it.uid() == user && it.mode() & 0o077 == 0)
    };

    let dir = match env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from) {
        Some(runtime) if is_private(&runtime) => runtime.join("ziggurat-ssh"),
        Some(_) | None => PathBuf::from(format!("/tmp/ziggurat-ssh-{user}")),
    };
    match fs::DirBuilder::new().mode(0o700).create(&dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(io::Error::other(format!("{}: {error}", dir.display())))
        }
        _ if is_private(&dir) => Ok(dir),
        _ => Err(io::Error::other(format!(
            "{} is not private: set XDG_RUNTIME_DIR to a directory that only you can enter",
            dir.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_cannot_be_an_option_of_ssh() {
        for right in ["head", "ann@10.0.0.1", "ssh://head:2222", "fd00::1"] {
            assert!(parse_destination(right).is_ok(), "{right}");
        }
        for wrong in ["", "-oProxyCommand=x", "a b", "a;b", "$(x)"] {
            assert!(parse_destination(wrong).is_err(), "{wrong}");
        }
    }
}
