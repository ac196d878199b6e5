//! The `main` function that all roles share: it finds the settings, joins a cluster if asked to,
//! and prints errors.

use std::error::Error;
use std::ffi::{CString, OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgMatches, Args, Command, FromArgMatches};
use tracing::Level;
use wire::{ClientKey, Role};

use crate::membership::directory::{ProcessDir, default_dir};
use crate::membership::invitation::{InvitationFile, JOIN_VARIABLE};
use crate::membership::join::JoinOptions;
use crate::network::ssh::Via;
use crate::system::{signal, trial};
use crate::{JoinError, Removed, StartAfresh, StartInstalled, log};

/// The exit code of a node that was removed from its cluster. Supervisors do not restart it.
pub const EXIT_CODE_REMOVED: u8 = 78;

/// The arguments that all roles have.
#[derive(Args, Debug)]
pub struct RoleArguments {
    /// Settings file
    #[arg(value_name = "SETTINGS.toml", conflicts_with_all = ["join", "dir", "address", "name"])]
    pub settings: Option<PathBuf>,
    /// Join a cluster with an invitation; - reads standard input [default: the text in $ZG_JOIN]
    ///
    /// The file is needed only at the first start.
    #[arg(long, value_name = "FILE")]
    pub join: Option<PathBuf>,
    #[command(flatten)]
    pub place: PlaceArguments,
}

/// Where a process or a server keeps its files, and how other nodes reach it.
#[derive(Args, Clone, Debug)]
pub struct PlaceArguments {
    /// Directory for keys, settings and data [default: below /var/lib/ziggurat, or
    /// ~/.local/state/ziggurat]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Host name or IP address at which other machines reach this one [default: found at each
    /// start]
    #[arg(long, value_name = "HOST", value_parser = crate::parse_host)]
    pub address: Option<String>,
    /// Name of this machine; used at the first start only [default: the host name]
    #[arg(long, value_parser = parse_name)]
    pub name: Option<String>,
}

fn parse_name(text: &str) -> Result<String, wire::resources::WordError> {
    wire::resources::check_word("a name", text).map(|()| text.to_owned())
}

impl PlaceArguments {
    pub fn dir_of(&self, role: Role) -> ProcessDir {
        ProcessDir(self.dir.clone().unwrap_or_else(|| default_dir(role.word())))
    }

    pub fn join_options(&self) -> JoinOptions {
        JoinOptions {
            name: self.name.clone(),
            address: self.address.clone(),
            ..JoinOptions::default()
        }
    }

    /// Returns the path of the role's settings. At the first start, joins the cluster with the
    /// invitation.
    pub fn settle(
        &self,
        role: Role,
        via: &Via,
        invitation: impl FnOnce() -> Result<InvitationFile, JoinError>,
    ) -> Result<PathBuf, JoinError> {
        let dir = self.dir_of(role);
        crate::membership::identity::format::check(&dir.0)?;

        if dir.is_complete() {
            dir.certificate(role, "")?;
            let text = format!(
                "{} has a {role} already, so the invitation is not used",
                dir.0.display()
            );
            log::print(
                Level::INFO,
                &format!("{text}; a new {role} needs another --dir"),
            );
        } else {
            let options = JoinOptions {
                via: via.clone(),
                ..self.join_options()
            };
            invitation()?.for_role(role)?.accept(&dir, &options)?;
        }
        if let Some(address) = self.address.as_deref().filter(|_| role != Role::Gateway) {
            dir.set_address(Some(address))?;
        }
        Ok(dir.settings())
    }
}

impl RoleArguments {
    /// Returns the path of the settings: the one given on the command line, or else the result of
    /// `PlaceArguments::settle`.
    pub fn settings(&self, role: Role, via: &Via) -> Result<PathBuf, JoinError> {
        if let Some(path) = &self.settings {
            return Ok(path.clone());
        }
        let dir = self.place.dir_of(role);
        // The settings of a running process stay as they are.
        let _lock = dir
            .is_complete()
            .then(|| crate::membership::identity::lock(&dir.0))
            .transpose()?;
        self.place
            .settle(role, via, || InvitationFile::load(self.join.as_deref()))
    }
}

/// Returns the command line of a role, named as the role.
pub fn command(role: Role) -> Command {
    let about = match role {
        Role::Master => "Run a master, which keeps the replicated log of jobs and results",
        Role::LoadBalancer => "Run a load balancer, which assigns chunks to workers",
        Role::Storage => "Run a storage node, which keeps files",
        Role::Worker => "Run a worker, which runs the programs of jobs",
        Role::Gateway => "Run a gateway, which serves the REST API and the dashboard",
        Role::Client => "Run arrays of programs on many machines",
    };
    let command = RoleArguments::augment_args(Command::new(role.word()))
        .about(about)
        .long_about(None);
    command.after_help(format!("`zg {role}` and `zg-{role}` are the same."))
}

/// Reads the `arguments`, without the name of the program. Exits after a usage error, `--help` or
/// `--version`.
pub fn parse(command: Command, arguments: Vec<OsString>) -> (RoleArguments, ArgMatches) {
    let name = format!("zg-{}", command.get_name());
    let mut command = command
        .bin_name(&name)
        .display_name(&name)
        .version(env!("CARGO_PKG_VERSION"))
        .no_binary_name(true);
    let matches = command
        .try_get_matches_from_mut(arguments)
        .unwrap_or_else(|error| error.exit());
    let common = RoleArguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if common.settings.is_none()
        && common.join.is_none()
        && std::env::var_os(JOIN_VARIABLE).is_none()
    {
        let message = "a settings file or --join FILE is required";
        command
            .error(clap::error::ErrorKind::MissingRequiredArgument, message)
            .exit();
    }
    (common, matches)
}

/// Runs a role that has no options of its own. `run` gets the path of the settings.
pub fn main(
    role: Role,
    arguments: Vec<OsString>,
    run: impl FnOnce(&Path) -> Result<(), Box<dyn Error>>,
) -> ExitCode {
    let (arguments, _) = parse(command(role), arguments);
    execute(role, || run(&arguments.settings(role, &Via::default())?)).into()
}

/// Initializes this process for the role, calls `run`, and prints any error. Returns the exit code.
pub fn execute(role: Role, run: impl FnOnce() -> Result<(), Box<dyn Error>>) -> u8 {
    let name = format!("zg-{role}");
    // Tools such as top show this name. Without it, every role that `zg` runs would be called zg.
    let _ = rustix::thread::set_name(&CString::new(name.as_str()).expect("it has no NUL"));
    log::init(&name);
    signal::ignore_hangup();

    let installed = installed_path();
    let Err(mut error) = run() else { return 0 };
    if error.is::<StartAfresh>() || error.is::<StartInstalled>() {
        if signal::release() {
            return 0;
        }

        let mut failure = restart_failure();
        if error.is::<StartInstalled>() {
            log::print(
                Level::INFO,
                &format!("{name}: {error}: starting {}", installed.display()),
            );
            let tried = trial::try_program(
                again(&installed, &installed, None).arg(CHECK_ONLY),
                &[],
                CHECK_PASSED,
            );
            let why = tried.map_or_else(
                |why| why.to_string(),
                |()| again(&installed, &installed, None).exec().to_string(),
            );
            error = format!("cannot start {}: {why}", installed.display()).into();
            failure = Some(format!(
                "it runs its old program, because the installed one does not start: {why}"
            ));
        }

        log::print(Level::WARN, &format!("{name}: {error}: starting afresh"));
        error = format!(
            "cannot start again: {}",
            again(Path::new(RUNNING), &installed, failure).exec()
        )
        .into();
    }

    log::print(Level::ERROR, &format!("{name}: {error}"));
    if error.is::<Removed>() {
        EXIT_CODE_REMOVED
    } else {
        1
    }
}

/// The program of this process, even if its file was replaced or deleted.
pub const RUNNING: &str = "/proc/self/exe";

/// Makes a worker read its options and settings, print `CHECK_PASSED`, and exit. Other releases
/// rely on both strings, so they must never change.
pub const CHECK_ONLY: &str = "--check-only";
pub const CHECK_PASSED: &str = "ok";

const INSTALLED_VARIABLE: &str = "ZG_INSTALLED";
const FAILURE_VARIABLE: &str = "ZG_RESTART_FAILED";

/// The environment variable in which a server passes `NodeRecord::server_keys` to its master, in
/// Z85 and separated by commas.
pub const SERVER_KEYS_VARIABLE: &str = "ZG_SERVER_KEYS";

pub fn server_keys() -> Vec<ClientKey> {
    let text = std::env::var(SERVER_KEYS_VARIABLE).unwrap_or_default();
    let keys = text.split(',').filter_map(wire::parse_z85);
    keys.map(ClientKey).collect()
}

/// Returns the reason why this process still runs its old program after a restart, if it does.
pub fn restart_failure() -> Option<String> {
    std::env::var(FAILURE_VARIABLE).ok()
}

/// Returns the path by which this program was started. Another program may be installed there by
/// now.
pub fn installed_path() -> PathBuf {
    if let Some(path) = std::env::var_os(INSTALLED_VARIABLE) {
        return path.into();
    }
    // Unlike `RUNNING`, this does not follow symlinks, which an installation may redirect.
    let given = Path::new(OsStr::from_bytes(rustix::param::linux_execfn().to_bytes()));
    if let Some(path) = std::path::absolute(given)
        .ok()
        .filter(|path| !path.starts_with("/proc"))
    {
        return path;
    }
    let real = std::fs::read_link(RUNNING).unwrap_or_else(|_| RUNNING.into());
    let real = real.as_os_str().as_bytes();
    OsStr::from_bytes(real.strip_suffix(b" (deleted)").unwrap_or(real)).into()
}

/// Returns the command that runs `program` with the arguments of this process.
fn again(program: &Path, installed: &Path, failure: Option<String>) -> std::process::Command {
    let mut command = std::process::Command::new(program);
    let mut words = std::env::args_os();
    command
        .arg0(words.next().unwrap_or_default())
        .args(words)
        .env(INSTALLED_VARIABLE, installed);
    command
        .env_remove(FAILURE_VARIABLE)
        .envs(failure.map(|why| (FAILURE_VARIABLE, why)));
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_starts_from_settings_or_joins() {
        let is_valid = |text: &str| {
            command(Role::Master)
                .no_binary_name(true)
                .try_get_matches_from(text.split(' '))
                .is_ok()
        };
        for right in [
            "m1.toml",
            "--join - --dir d",
            "--dir d --join i --address m1.example",
        ] {
            assert!(is_valid(right), "{right}");
        }
        for wrong in [
            "a b",
            "--join",
            "--join a --join b",
            "--fast",
            "a --dir d",
            "--join i --address h:1",
        ] {
            assert!(!is_valid(wrong), "{wrong}");
        }
    }
}
