//! Runs the system's ssh, with the user's configuration.
//!
//! All processes of a user share one connection to a host, through a control socket that only this
//! user can open. The first process that needs it starts it, and it ends after an idle hour.
//!
//! A log file next to the socket holds ssh's errors. While no connection is open, it describes the
//! last failure, so that the processes of a user do not each repeat a login that has just failed.

use std::fs::{self, File, TryLockError};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::time::Duration;
use std::{env, fmt, thread};

use rustix::process::geteuid;
use serde::Deserialize;

use crate::system::child;
use crate::system::clock::Clock;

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
const SHARED_OPTIONS: [&str; 5] = [
    "ControlMaster=yes",
    "ControlPersist=1h",
    "ServerAliveInterval=3",
    "ServerAliveCountMax=3",
    "LogLevel=ERROR",
];

/// Pause after a failed login, before any process of the user tries again by itself.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
/// The same after the host has denied the login. Many hosts ban a client that fails often.
const DENIAL_PAUSE: Duration = Duration::from_secs(60);
/// Time limit for waiting, without a user, for the login of another process. That process may show
/// a prompt that nobody answers.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// Parts of the errors with which ssh ends before it has reached sshd.
const UNREACHABLE_ERRORS: [&str; 3] = ["connect to host", "Could not resolve", "timed out"];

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
    /// The last line of an earlier attempt's error output.
    #[error("{0}")]
    Earlier(String),
    #[error("another zg command is still logging in")]
    Busy,
}

impl SshError {
    /// Returns true if ssh has not reached the host, so a password would not have helped.
    pub fn is_unreachable(&self) -> bool {
        let why = self.why.to_string();
        UNREACHABLE_ERRORS.iter().any(|part| why.contains(part))
    }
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

/// The hosts through which a process reaches, with ssh, the addresses that it cannot reach
/// directly. The first host that responds is used.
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

    /// Returns true if there are no hosts, so that ssh is never used.
    pub fn is_direct(&self) -> bool {
        self.0.is_empty()
    }

    pub fn hosts(&self) -> &[String] {
        &self.0
    }

    /// Lets ssh ask the user, if a connection has needed ssh and could not log in by itself.
    /// Returns true if it has logged in.
    pub fn connect(&self) -> Result<bool, SshError> {
        let sessions = self.sessions()?;
        if sessions.iter().any(SshSession::is_open) {
            return Ok(false);
        }

        for session in sessions {
            if session.failure().is_some_and(|it| !it.is_unreachable()) {
                session.open(Prompts::Allowed)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the error for the first host, if the last login has failed on every host.
    pub fn failure(&self) -> Option<SshError> {
        let sessions = match self.sessions() {
            Ok(sessions) => sessions,
            Err(error) => return Some(error),
        };
        let failures: Option<Vec<SshError>> = sessions.iter().map(SshSession::failure).collect();
        failures?.into_iter().next()
    }

    /// Returns true if the shared connection to one of the hosts is open.
    pub fn is_open(&self) -> bool {
        self.sessions()
            .is_ok_and(|sessions| sessions.iter().any(SshSession::is_open))
    }

    /// Returns the shared connections to all hosts, the open ones first.
    pub(crate) fn sessions(&self) -> Result<Vec<SshSession>, SshError> {
        let sessions = self.0.iter().map(|host| SshSession::of(host));
        let mut sessions: Vec<SshSession> = sessions.collect::<Result<_, _>>()?;
        sessions.sort_by_cached_key(|session| !session.is_open());
        Ok(sessions)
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

    pub(crate) fn is_open(&self) -> bool {
        UnixStream::connect(&self.socket).is_ok()
    }

    /// Connects, unless this user is connected already.
    pub fn open(&self, prompts: Prompts) -> Result<(), SshError> {
        match self.lock(None).map_err(|why| self.error(why))? {
            Some(lock) => self.start(lock, prompts).map_err(|why| self.error(why)),
            None => Ok(()),
        }
    }

    /// Like `open` without prompts, but does not repeat a login that has just failed.
    pub(crate) fn open_paced(&self) -> Result<(), SshError> {
        let lock = self.lock(Some(LOCK_TIMEOUT));
        let Some(lock) = lock.map_err(|why| self.error(why))? else {
            return Ok(());
        };

        if let Some(failure) = self.failure() {
            let is_denied = failure.why.to_string().contains("Permission denied");
            let pause = if is_denied {
                DENIAL_PAUSE
            } else {
                FAILURE_PAUSE
            };
            let failed_at = lock.metadata().and_then(|log| log.modified());
            if failed_at.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < pause)) {
                return Err(failure);
            }
        }
        self.start(lock, Prompts::Never)
            .map_err(|why| self.error(why))
    }

    /// Returns the error of the last login, unless it has succeeded or is still in progress.
    fn failure(&self) -> Option<SshError> {
        let line = last_line(&fs::read(self.log_path()).ok()?)?;
        (!self.is_open()).then(|| self.error(SshFailure::Earlier(line)))
    }

    fn error(&self, why: SshFailure) -> SshError {
        SshError {
            host: self.host.clone(),
            why,
        }
    }

    fn log_path(&self) -> PathBuf {
        self.socket.with_extension("log")
    }

    /// Locks the log file, which gives the right to log in. Returns `None` if the connection is
    /// open, or another process opens it meanwhile.
    fn lock(&self, timeout: Option<Duration>) -> Result<Option<File>, SshFailure> {
        let log = File::options()
            .create(true)
            .read(true)
            .append(true)
            .open(self.log_path())?;

        let clock = Clock::new();
        let deadline = timeout.map(|timeout| clock.now() + timeout);
        loop {
            let attempt = log.try_lock();
            if self.is_open() {
                return Ok(None);
            }
            match attempt {
                Ok(()) => return Ok(Some(log)),
                Err(TryLockError::Error(error)) => return Err(error.into()),
                Err(TryLockError::WouldBlock) if deadline.is_some_and(|at| at <= clock.now()) => {
                    return Err(SshFailure::Busy);
                }
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_INTERVAL),
            }
        }
    }

    /// Logs in, and leaves the outcome in the log file.
    fn start(&self, lock: File, prompts: Prompts) -> Result<(), SshFailure> {
        // ssh would not replace the socket of a connection that was killed.
        let _ = fs::remove_file(&self.socket);
        lock.set_len(0)?;

        let outcome = self.run_login(lock, prompts);
        match &outcome {
            Ok(()) => fs::write(self.log_path(), "")?,
            Err(SshFailure::Exited {
                last_line: Some(_), ..
            }) => {}
            Err(why) => fs::write(self.log_path(), why.to_string())?,
        }
        outcome
    }

    fn run_login(&self, lock: File, prompts: Prompts) -> Result<(), SshFailure> {
        let mut ssh = self.ssh(&SHARED_OPTIONS);
        if prompts == Prompts::Never {
            // `BatchMode` does not apply to a jump host, so take away the means to ask as well.
            ssh.args(["-o", "BatchMode=yes"])
                .env("SSH_ASKPASS_REQUIRE", "never");
            child::start_session(&mut ssh);
        }

        // ssh holds the lock, as its standard input, because it may outlive this process. A second
        // ssh for the same socket would never end. The errors go to a file because ssh's background
        // process would keep a pipe open.
        ssh.args(["-f", "-N", "--", &self.host])
            .current_dir("/")
            .stdin(lock)
            .stdout(Stdio::null())
            .stderr(File::options().append(true).open(self.log_path())?);
        let mut login = ssh.spawn().map_err(SshFailure::Start)?;
        drop(ssh);

        let status = login.wait()?;
        if status.success() {
            return Ok(());
        }
        Err(SshFailure::Exited {
            status,
            last_line: last_line(&fs::read(self.log_path())?),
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
        let _ = fs::remove_file(self.log_path());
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
