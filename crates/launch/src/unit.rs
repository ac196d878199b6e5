//! Installs a server or a single process as a systemd unit: a system unit for root, and a user unit
//! for others.
//!
//! Several hosts may share a home, and with it the user units. So a user unit has its host in its
//! name, and starts only there.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use client::escape::printable;
use client::report::Failure;
use node::Clock;
use node::directory::host_name;
use node::program::EXIT_CODE_REMOVED;
use terminal::output::eprint;
use wire::{ErrorCode, Role};

use crate::ready::READY_TIMEOUT;

/// Interval between checks that a new unit has not failed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of restarts after which a new unit counts as failed.
const RESTARTS_MAX: u64 = 3;

/// Options that need no privileges, so they work in user units too. See systemd.exec(5).
const RESTRICTIONS: &str = "\
NoNewPrivileges=yes
LockPersonality=yes
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM";

/// Options for system units. The capabilities are for ports such as 443, and for files of other
/// users, such as the key of a certificate.
const PROTECTIONS: &str = "\
CapabilityBoundingSet=CAP_NET_BIND_SERVICE CAP_DAC_OVERRIDE
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHome=read-only
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectSystem=strict";

/// A worker needs its privileges to build sandboxes, and its programs would inherit any
/// restriction.
const WORKER_OPTIONS: &str = "\
# Workers create cgroups below this one.
Delegate=yes";

const TMP_DIRECTORIES: [&str; 2] = ["/tmp", "/var/tmp"];

/// A unit that can be installed.
pub struct SystemdUnit {
    /// `server`, or a role.
    kind: &'static str,
    /// The directory of the server or process.
    dir: PathBuf,
    is_user: bool,
    /// The name of this machine, without its domain.
    host: String,
    /// The directory of units.
    units: PathBuf,
}

impl SystemdUnit {
    /// Checks that systemd runs and that the unit is free, before an invitation is used up.
    pub fn prepare(kind: &'static str, dir: &Path) -> Result<Self, Failure> {
        if dir.to_string_lossy().contains(char::is_control) {
            let message = format!("a systemd unit cannot name the directory {dir:?}");
            return Err(Failure::usage(message).hint("Use a path without control characters"));
        }

        let is_user = !rustix::process::geteuid().is_root();
        let variable = |name| {
            std::env::var_os(name)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };
        let config =
            variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
        let units = if is_user {
            config.unwrap_or_default().join("systemd/user")
        } else {
            "/etc/systemd/system".into()
        };

        let service = Self {
            kind,
            dir: dir.to_owned(),
            is_user,
            host: host_name(),
            units,
        };
        service
            .systemctl(&["show-environment"])
            .map_err(|failure| failure.hint("Leave out --service"))?;

        let path = service.path_of(&service.name());
        if service.is_own(&path) == Some(false) {
            let message = format!(
                "{} exists, but is not for {}",
                path.display(),
                dir.display()
            );
            return Err(Failure::new(ErrorCode::Exists, message).hint("Stop and delete it first"));
        }
        Ok(service)
    }

    /// Writes a unit that runs `zg` with these arguments, and starts it now and at each boot.
    pub fn install(&self, arguments: &[String]) -> Result<(), Failure> {
        let program = std::env::current_exe()
            .map_err(|error| Failure::io(Path::new("/proc/self/exe"), &error))?;
        let name = self.name();
        let path = self.path_of(&name);
        let text = self.text(&program.to_string_lossy(), arguments);
        fs::create_dir_all(&self.units)
            .and_then(|()| fs::write(&path, text))
            .map_err(|error| Failure::unwritable(&path, &error))?;

        if self.is_user
            && let Err(why) = enable_lingering()
        {
            eprint(&format!(
                "warning: the unit stops when you log out, because lingering could not be enabled: {why}\n  \
                     Ask an administrator to run: loginctl enable-linger {}\n",
                rustix::process::geteuid().as_raw()
            ));
        }

        self.systemctl(&["daemon-reload"])?;
        self.systemctl(&["enable", &name])?;
        self.systemctl(&["restart", &name])?;
        Ok(())
    }

    /// Ensures that the unit keeps running after a logout. Returns false if that is refused.
    pub(crate) fn outlive_logout(&self) -> bool {
        !self.is_user || enable_lingering().is_ok()
    }

    pub(crate) fn is_installed(&self) -> bool {
        self.is_own(&self.path_of(&self.name())) == Some(true)
    }

    /// Stops an installed unit, also for the next boot.
    pub(crate) fn disable(&self) -> Result<(), Failure> {
        self.systemctl(&["disable", "--now", &self.name()])
            .map(drop)
    }

    /// Deletes a unit that is disabled.
    pub(crate) fn remove(&self) -> Result<(), Failure> {
        let path = self.path_of(&self.name());
        fs::remove_file(&path).map_err(|error| Failure::unwritable(&path, &error))?;

        if self.is_user {
            // The removals fail unless the directories are empty.
            let wants = self.units.join("default.target.wants");
            for dir in wants.ancestors().take(4) {
                let _ = fs::remove_dir(dir);
            }
        }

        // This fails unless systemd still lists the unit as failed.
        let _ = self.systemctl(&["reset-failed", &self.name()]);
        self.systemctl(&["daemon-reload"]).map(drop)
    }

    /// The last lines of the unit's log.
    pub(crate) fn last_lines(&self, count: usize) -> Vec<String> {
        let mut journal = Command::new("journalctl");
        journal.args([
            self.journal_option(),
            &self.name(),
            "--output=cat",
            "--quiet",
        ]);
        journal.arg(format!("--lines={count}"));

        let text = output_of(&mut journal).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Waits until the installed unit's nodes have registered. Fails with the end of the unit's log
    /// if it keeps exiting, or takes too long.
    ///
    /// `pause` waits a moment, and returns true to abandon the wait.
    pub fn wait_until_up(
        &self,
        mut is_up: impl FnMut() -> bool,
        mut pause: impl FnMut() -> bool,
    ) -> Result<(), Failure> {
        let clock = Clock::new();
        let deadline = clock.now() + READY_TIMEOUT;
        let restarts_before = self.restarts();
        let mut check_at = clock.now() + CHECK_INTERVAL;

        while !is_up() {
            if pause() || clock.now() > deadline {
                return Err(self.failure("has not registered with the cluster yet"));
            }
            if clock.now() >= check_at {
                let has_ended = matches!(&*self.property("ActiveState"), "failed" | "inactive");
                if has_ended || self.restarts() >= restarts_before + RESTARTS_MAX {
                    return Err(self.failure("does not start"));
                }
                check_at = clock.now() + CHECK_INTERVAL;
            }
        }
        Ok(())
    }

    /// Says where the unit was installed, and how to read its log.
    pub fn installed_text(&self) -> String {
        let path = self.path_of(&self.name());
        format!(
            "installed and started {}. {}",
            path.display(),
            self.log_hint()
        )
    }

    /// A failure of the installed unit, with the last lines of its log.
    fn failure(&self, what: &str) -> Failure {
        let name = self.name();

        let mut hint = String::new();
        for line in self.last_lines(10) {
            hint += &format!("{}\n  ", printable(line.as_bytes()));
        }
        let user = if self.is_user { " --user" } else { "" };
        hint += &format!(
            "{}. To stop it: systemctl{user} disable --now {name}",
            self.log_hint()
        );

        Failure::new(
            ErrorCode::RoleFailed,
            format!("{name} is installed, but {what}"),
        )
        .hint(hint)
    }

    fn property(&self, property: &str) -> String {
        self.systemctl(&["show", "--value", "--property", property, &self.name()])
            .unwrap_or_default()
    }

    fn restarts(&self) -> u64 {
        self.property("NRestarts").parse().unwrap_or(0)
    }

    pub(crate) fn log_hint(&self) -> String {
        format!(
            "For its log: journalctl {} {}",
            self.journal_option(),
            self.name()
        )
    }

    fn journal_option(&self) -> &'static str {
        if self.is_user {
            "--user-unit"
        } else {
            "--unit"
        }
    }

    fn name(&self) -> String {
        if self.is_user {
            format!("ziggurat-{}-{}", self.kind, self.host_with("_"))
        } else {
            format!("ziggurat-{}", self.kind)
        }
    }

    /// The host's name, with `other` in place of each character that a unit's name cannot have.
    fn host_with(&self, other: &str) -> String {
        self.host
            .replace(|it: char| !it.is_ascii_alphanumeric() && it != '-', other)
    }

    fn path_of(&self, name: &str) -> PathBuf {
        self.units.join(format!("{name}.service"))
    }

    /// Whether the unit at `path` is for the same directory. `None` if there is no such unit.
    fn is_own(&self, path: &Path) -> Option<bool> {
        let text = fs::read_to_string(path).ok()?;
        Some(text.lines().any(|line| line == self.heading()))
    }

    /// The lines that keep a user unit from starting on other hosts.
    fn conditions(&self) -> String {
        if !self.is_user {
            return String::new();
        }
        let host = self.host_with("?");
        format!("ConditionHost=|{host}\nConditionHost=|{host}.*\n")
    }

    fn heading(&self) -> String {
        format!("# Written by zg for {}", self.dir.display())
    }

    fn text(&self, program: &str, arguments: &[String]) -> String {
        let words: Vec<String> = [program]
            .into_iter()
            .chain(arguments.iter().map(String::as_str))
            .map(quoted)
            .collect();
        let target = if self.is_user {
            "default"
        } else {
            "multi-user"
        };
        format!(
            "{}

[Unit]
Description=Ziggurat {}
After=network-online.target
Wants=network-online.target
StartLimitIntervalSec=0
{}
[Service]
ExecStart={}
SyslogIdentifier={}
Restart=on-failure
RestartSec=1
# It was removed from the cluster.
RestartPreventExitStatus={EXIT_CODE_REMOVED}
# A child process that runs out of memory must not end the unit.
OOMPolicy=continue
# Send SIGTERM to the main process only; it stops its child processes.
KillMode=mixed
Environment=ZG_KILL_MODE=mixed
TimeoutStopSec=120
{}

[Install]
WantedBy={target}.target
",
            self.heading(),
            self.kind,
            self.conditions(),
            words.join(" "),
            self.name(),
            self.confinement(Path::new(program)),
        )
    }

    /// The options that limit what the processes of the unit can do to the machine.
    fn confinement(&self, program: &Path) -> String {
        if self.kind == Role::Worker.word() {
            return WORKER_OPTIONS.into();
        }
        if self.is_user {
            return RESTRICTIONS.into();
        }

        let is_in_tmp = TMP_DIRECTORIES
            .iter()
            .any(|tmp| self.dir.starts_with(tmp) || program.starts_with(tmp));
        let tmp = if is_in_tmp {
            // A private temporary directory would hide the unit's own files.
            format!("ReadWritePaths={}", TMP_DIRECTORIES.join(" "))
        } else {
            "PrivateTmp=yes".into()
        };

        let dir = quoted_path(&self.dir.to_string_lossy());
        format!(
            "{RESTRICTIONS}
{PROTECTIONS}
{tmp}
# If a setting names a directory elsewhere, add it with: systemctl edit {}
ReadWritePaths={dir}",
            self.name()
        )
    }

    /// Runs systemctl, and returns its output.
    fn systemctl(&self, arguments: &[&str]) -> Result<String, Failure> {
        let mut command = Command::new("systemctl");
        command
            .args(self.is_user.then_some("--user"))
            .args(arguments);
        output_of(&mut command).map_err(|why| {
            let message = format!("systemctl {} has failed: {why}", arguments.join(" "));
            Failure::new(ErrorCode::System, message)
        })
    }
}

/// Why a command of systemd has failed.
#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error(transparent)]
    Spawn(#[from] io::Error),
    #[error("{}", String::from_utf8_lossy(stderr).trim().replace('\n', " "))]
    Failed { stderr: Vec<u8> },
}

/// Keeps the units of this user running after a logout.
fn enable_lingering() -> Result<(), CommandError> {
    let user = rustix::process::geteuid().as_raw().to_string();
    let mut show = Command::new("loginctl");
    show.args(["show-user", "--value", "--property=Linger", &user]);
    if output_of(&mut show).is_ok_and(|linger| linger == "yes") {
        return Ok(());
    }

    let mut enable = Command::new("loginctl");
    enable.args(["--no-ask-password", "enable-linger", &user]);
    output_of(&mut enable).map(drop)
}

/// Runs a command, and returns its output.
fn output_of(command: &mut Command) -> Result<String, CommandError> {
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    } else {
        Err(CommandError::Failed {
            stderr: output.stderr,
        })
    }
}

/// Quotes a command-line argument; see systemd.service(5).
fn quoted(word: &str) -> String {
    quoted_path(word).replace('$', "$$")
}

/// Quotes a path in an option, where environment variables are not expanded.
fn quoted_path(path: &str) -> String {
    let escaped = path
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('%', "%%");
    format!("\"{escaped}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_of(kind: &'static str, dir: &str, is_user: bool) -> Vec<String> {
        let unit = SystemdUnit {
            kind,
            dir: dir.into(),
            is_user,
            host: "node-7".into(),
            units: PathBuf::new(),
        };
        unit.text("/usr/bin/zg", &[])
            .lines()
            .map(String::from)
            .collect()
    }

    #[test]
    fn a_server_may_write_only_to_its_directory() {
        let lines = lines_of("server", "/srv/100% $zg", false);
        for line in [
            "ProtectSystem=strict",
            "PrivateTmp=yes",
            r#"ReadWritePaths="/srv/100%% $zg""#,
        ] {
            assert!(lines.contains(&line.into()), "{line}: {lines:#?}");
        }
    }

    #[test]
    fn a_server_below_tmp_still_finds_its_directory() {
        assert!(!lines_of("server", "/var/tmp/zg", false).contains(&"PrivateTmp=yes".into()));
    }

    #[test]
    fn a_user_unit_has_no_option_that_needs_privileges() {
        let lines = lines_of("server", "/home/ann/zg", true);
        assert!(lines.contains(&"NoNewPrivileges=yes".into()));
        assert!(!lines.iter().any(|line| line.starts_with("Protect")));
    }

    #[test]
    fn only_a_user_unit_is_tied_to_its_host() {
        let condition = "ConditionHost=|node-7".to_owned();
        assert!(lines_of("worker", "/home/ann/zg", true).contains(&condition));
        assert!(!lines_of("worker", "/srv/zg", false).contains(&condition));
    }

    #[test]
    fn a_worker_keeps_its_privileges() {
        let lines = lines_of("worker", "/srv/zg", false);
        assert!(lines.contains(&"Delegate=yes".into()));
        assert!(!lines.contains(&"NoNewPrivileges=yes".into()));
    }
}
