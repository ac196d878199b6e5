//! Installs a server or a single process as a systemd unit: a system unit for root, and a user unit
//! for others.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use client::report::Failure;
use node::program::EXIT_CODE_REMOVED;
use terminal::output::print;
use wire::{ErrorCode, Role};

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

/// A worker needs its privileges to build sandboxes, and its programs would inherit any restriction.
const WORKER_OPTIONS: &str = "\
# Workers create control groups below this one.
Delegate=yes";

const TMP_DIRECTORIES: [&str; 2] = ["/tmp", "/var/tmp"];

/// A unit that can be installed.
pub struct SystemdUnit {
    /// `server`, or a role.
    kind: &'static str,
    /// The directory of the server or process.
    dir: PathBuf,
    is_user: bool,
    path: PathBuf,
}

impl SystemdUnit {
    /// Checks that systemd runs and that the unit is free, before an invitation is used up.
    pub fn prepare(kind: &'static str, dir: &Path) -> Result<Self, Failure> {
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
            path: units.join(format!("ziggurat-{kind}.service")),
        };
        service
            .systemctl(&["show-environment"])
            .map_err(|failure| failure.hint("Leave out --service"))?;

        if fs::read_to_string(&service.path)
            .is_ok_and(|text| !text.lines().any(|line| line == service.heading()))
        {
            let message = format!(
                "{} exists, but is not for {}",
                service.path.display(),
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
        let written =
            fs::create_dir_all(self.path.parent().expect("it is in a directory of units"))
                .and_then(|()| {
                    fs::write(&self.path, self.text(&program.to_string_lossy(), arguments))
                });
        written.map_err(|error| Failure::unwritable(&self.path, &error))?;
        let name = self.name();
        for arguments in [
            &["daemon-reload"][..],
            &["enable", &name],
            &["restart", &name],
        ] {
            self.systemctl(arguments)?;
        }
        print(&format!(
            "installed and started {}. {}",
            self.path.display(),
            self.log_hint()
        ));
        if self.is_user {
            print("to keep it running while you are logged out: loginctl enable-linger");
        }
        Ok(())
    }

    pub fn log_hint(&self) -> String {
        format!(
            "For its log: journalctl {} {}",
            if self.is_user {
                "--user-unit"
            } else {
                "--unit"
            },
            self.name()
        )
    }

    fn name(&self) -> String {
        format!("ziggurat-{}", self.kind)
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
TimeoutStopSec=120
{}

[Install]
WantedBy={target}.target
",
            self.heading(),
            self.kind,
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
            // A private one would hide the unit's own files.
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

    fn systemctl(&self, arguments: &[&str]) -> Result<(), Failure> {
        let mut command = Command::new("systemctl");
        let output = command
            .args(self.is_user.then_some("--user"))
            .args(arguments)
            .stdin(Stdio::null())
            .output();
        let why = match output {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => String::from_utf8_lossy(&output.stderr)
                .trim()
                .replace('\n', " "),
            Err(error) => error.to_string(),
        };
        Err(Failure::new(
            ErrorCode::System,
            format!("systemctl {} has failed: {why}", arguments.join(" ")),
        ))
    }
}

/// Quotes a word of a command line; see systemd.service(5).
fn quoted(word: &str) -> String {
    quoted_path(word).replace('$', "$$")
}

/// Quotes a path in an option, where variables are not replaced.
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
            path: PathBuf::new(),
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
    fn a_worker_keeps_its_privileges() {
        let lines = lines_of("worker", "/srv/zg", false);
        assert!(lines.contains(&"Delegate=yes".into()));
        assert!(!lines.contains(&"NoNewPrivileges=yes".into()));
    }
}
