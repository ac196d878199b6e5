//! The command line of `zg-worker` and `zg worker`.
//!
//! The worker starts its own executable again for its helper processes: `zg-worker slot` runs
//! programs in one slot, `zg-worker watch` is the watchdog of the mount, `zg-worker mount` and
//! `zg-worker try-overlay` mount in namespaces, `zg-worker container` stands in for a container
//! that runs in a Docker Engine, and `zg-worker transfer` performs transfers. `zg-worker member` is
//! the agent of a gang member, inside which this executable also serves as `zg on`. `zg-worker files`
//! serves live files, and `attach`, `enter`, `protect` and `seal` prepare the files of a command.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Command, FromArgMatches};
use node::Via;
use node::invitation::InvitationFile;
use node::join::JoinOptions;
use node::program::{self, RoleArguments};
use node::quantity::{ParseError, parse_duration_ms, parse_size};
use wire::Role;

use crate::config::EphemeralSettings;
use crate::host::ephemeral::{self, BatchJob, EphemeralDir};
use crate::host::subprocess;
use crate::mount::mount_and_send;
use crate::run::{entering, files_helper};
use crate::{Config, ShellError, shell};

/// Default of `--idle`.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// The options that only workers have.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Worker options")]
pub struct WorkerOptions {
    /// Number of CPUs to offer [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub cpus: Option<u32>,
    /// Memory to offer, such as 120G [default: all]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub mem: Option<u64>,
    /// Add a label that jobs can select with --require
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub labels: Vec<(String, String)>,
    /// Offer a resource pool that jobs can request with --resource
    #[arg(long = "resource", value_name = "NAME=N", value_parser = parse_pool)]
    pub resources: Vec<(String, u64)>,
    /// Use ssh to this host for addresses that cannot be reached directly
    ///
    /// ssh must be able to log in without a prompt, or the worker cannot reconnect by itself.
    #[arg(long, value_name = "HOST", value_parser = node::ssh::parse_destination)]
    pub via: Option<String>,
    /// Stop after a duration such as 8h, or at @SECONDS since 1970
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Run jobs of all accounts even if this worker cannot switch users
    ///
    /// Their programs can then read and write all files of the user who runs the worker.
    #[arg(long)]
    pub trust_all_accounts: bool,
    /// Run as an ephemeral worker [default when joining inside a Slurm or PBS job]
    ///
    /// An ephemeral worker runs in another system's allocation. It offers the allocation's
    /// resources, stops shortly before the allocation ends, and leaves when it is idle or has not
    /// reached a master for 5 minutes. It keeps its files in a temporary directory, below --dir if
    /// that is given. The masters remove the worker and its key when it leaves.
    #[arg(long)]
    pub ephemeral: bool,
    /// Do not run as an ephemeral worker, even inside a Slurm or PBS job
    #[arg(long, conflicts_with_all = ["ephemeral", "idle"])]
    pub no_ephemeral: bool,
    /// Idle time after which an ephemeral worker leaves, or 'never' [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = parse_idle)]
    pub idle: Option<IdleLimit>,
}

/// The value of `--idle`; `None` = never leave.
#[derive(Clone, Copy, Debug)]
pub struct IdleLimit(pub Option<Duration>);

/// The value of an option lacks the form `NAME=VALUE`.
#[derive(Debug, thiserror::Error)]
#[error("expected for example {example}")]
pub struct NotAPair {
    example: &'static str,
}

pub fn parse_label(text: &str) -> Result<(String, String), NotAPair> {
    text.split_once('=')
        .map(|(key, value)| (key.into(), value.into()))
        .ok_or(NotAPair {
            example: "site=north",
        })
}

pub fn parse_pool(text: &str) -> Result<(String, u64), NotAPair> {
    let pool = text
        .split_once('=')
        .and_then(|(name, amount)| Some((name.into(), amount.parse().ok()?)));
    pool.ok_or(NotAPair { example: "fpga=2" })
}

fn parse_idle(text: &str) -> Result<IdleLimit, ParseError> {
    let limit_ms = (text != "never")
        .then(|| parse_duration_ms(text))
        .transpose()?;
    Ok(IdleLimit(limit_ms.map(Duration::from_millis)))
}

impl WorkerOptions {
    /// Converts these options back to command-line arguments.
    pub fn to_arguments(&self) -> Vec<String> {
        let Self {
            cpus,
            mem,
            labels,
            resources,
            via,
            until,
            trust_all_accounts,
            ephemeral,
            no_ephemeral,
            idle,
        } = self;

        let mut arguments = Vec::new();
        arguments.extend(cpus.map(|cpus| format!("--cpus={cpus}")));
        arguments.extend(mem.map(|bytes| format!("--mem={bytes}B")));
        arguments.extend(
            labels
                .iter()
                .map(|(key, value)| format!("--label={key}={value}")),
        );
        arguments.extend(
            resources
                .iter()
                .map(|(name, amount)| format!("--resource={name}={amount}")),
        );
        arguments.extend(via.iter().map(|host| format!("--via={host}")));
        arguments.extend(until.iter().map(|until| format!("--until={until}")));
        let limit = |IdleLimit(limit)| {
            limit.map_or("never".into(), |limit: Duration| {
                format!("{}ms", limit.as_millis())
            })
        };
        arguments.extend(idle.map(|idle| format!("--idle={}", limit(idle))));

        let flags = [
            ("--trust-all-accounts", trust_all_accounts),
            ("--ephemeral", ephemeral),
            ("--no-ephemeral", no_ephemeral),
        ];
        arguments.extend(
            flags
                .into_iter()
                .filter(|(_, is_set)| **is_set)
                .map(|(flag, _)| flag.to_owned()),
        );
        arguments
    }

    /// True if the worker is ephemeral. `has_settings` is true if a settings file was given.
    pub fn is_ephemeral(&self, has_settings: bool) -> bool {
        self.ephemeral
            || !self.no_ephemeral && !has_settings && BatchJob::of_environment().is_some()
    }

    pub fn via(&self) -> Via {
        Via::new(self.via.clone())
    }

    fn load(&self, settings: &Path) -> Result<Config, ShellError> {
        let mut config = Config::load(settings)?;
        config.slots = self.cpus.or(config.slots);
        config.memory = self.mem.or(config.memory);
        config.labels.extend(self.labels.iter().cloned());
        config.resources.extend(self.resources.iter().cloned());
        if self.via.is_some() {
            config.via = self.via();
        }
        config.until = self.until.clone().or(config.until);
        config.trust_all_accounts |= self.trust_all_accounts;
        Ok(config)
    }
}

/// The command line of a worker.
pub fn command() -> Command {
    let common = program::command(Role::Worker);
    let about = common.get_about().cloned().unwrap_or_default();
    WorkerOptions::augment_args(common)
        .about(about)
        .long_about(None)
}

/// Runs a worker or one of its helper processes, with the arguments that follow the name of the
/// program.
pub fn main(mut arguments: Vec<OsString>) -> ExitCode {
    match &arguments[..] {
        [word] if word == "slot" => sandbox::process::run(),
        [word, rest @ ..] if word == "transfer" => remote::main(rest),
        [word, mount, source] if word == "watch" && source.to_str().is_some() => {
            node::log::init("zg-worker");
            crate::mount::watchdog::run(Path::new(mount), &source.to_string_lossy());
            ExitCode::SUCCESS
        }
        [word, path, source] if word == "mount" && source.to_str().is_some() => {
            subprocess::finish(mount_and_send(Path::new(path), &source.to_string_lossy()))
        }
        [word, rest @ ..] if word == "member" => gang::agent::main(rest),
        [word] if word == "files" => subprocess::finish(files_helper::run()),
        [word, rest @ ..] if word == "attach" => entering::main(entering::attach, rest),
        [word, rest @ ..] if word == "enter" => entering::main(entering::enter, rest),
        [word, rest @ ..] if word == "protect" => entering::main(entering::protect, rest),
        [word, rest @ ..] if word == "seal" => entering::main(entering::seal, rest),
        [word, rest @ ..] if word == "on" => gang::on::main(rest),
        [word, port] if word == "connect" => subprocess::finish(crate::stream::port::connect(port)),
        [word, directory] if word == "try-overlay" => {
            subprocess::finish(sandbox::overlay::try_in(Path::new(directory)))
        }
        [word, what, socket, name] if word == "container" && name.to_str().is_some() => {
            contain(what, Path::new(socket), &name.to_string_lossy())
        }
        _ => {
            let is_check = arguments
                .pop_if(|last| last == program::CHECK_ONLY)
                .is_some();
            let (common, matches) = program::parse(command(), arguments);
            let options =
                WorkerOptions::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
            program::execute(Role::Worker, || {
                if is_check {
                    check(&common, &options)
                } else {
                    run(&common, &options)
                }
            })
            .into()
        }
    }
}

fn check(common: &RoleArguments, options: &WorkerOptions) -> Result<(), ShellError> {
    sandbox::check_kernel()?;
    options.load(&common.settings(Role::Worker, &options.via())?)?;
    println!("{}", program::CHECK_PASSED);
    Ok(())
}

fn run(common: &RoleArguments, options: &WorkerOptions) -> Result<(), ShellError> {
    sandbox::check_kernel()?;
    let batch_job = BatchJob::of_environment();
    if !options.is_ephemeral(common.settings.is_some()) {
        if options.idle.is_some() {
            return Err(
                "--idle applies only to an ephemeral worker: add --ephemeral, or omit --idle"
                    .into(),
            );
        }
        let mut config = options.load(&common.settings(Role::Worker, &options.via())?)?;
        ephemeral::fit_size(&mut config, batch_job.as_ref());
        return shell::run(&config);
    }

    // The directory is removed when this function returns.
    let (_dir, settings, allocation) = match &common.settings {
        Some(settings) => (None, settings.clone(), None),
        None => {
            let invitation =
                InvitationFile::load(common.join.as_deref())?.for_role(Role::Worker)?;
            let dir = EphemeralDir::create(common.place.dir.as_deref())?;
            let name = common
                .place
                .name
                .clone()
                .unwrap_or_else(|| ephemeral::name(batch_job.as_ref()));
            let join = JoinOptions {
                name: Some(name),
                is_ephemeral: true,
                via: options.via(),
                ..common.place.join_options()
            };
            let own = dir.process_dir();
            invitation.accept(&own, &join)?;
            (Some(dir), own.settings(), invitation.allocation)
        }
    };

    let mut config = options.load(&settings)?;
    config.ephemeral = Some(EphemeralSettings {
        idle_max: options.idle.map_or(Some(IDLE_MAX), |idle| idle.0),
        allocation,
    });
    ephemeral::fit_size(&mut config, batch_job.as_ref());
    ephemeral::fit_end(&mut config, batch_job.as_ref())?;
    shell::run(&config)
}

/// Runs a container in its slot, or removes it.
fn contain(what: &OsStr, socket: &Path, name: &str) -> ExitCode {
    if what == "run" {
        let Some(code) = image::engine::run(socket, name) else {
            // The container's program was killed. Die by SIGKILL too, so that the slot process
            // reports the correct cause.
            let _ = rustix::process::kill_process(
                rustix::process::getpid(),
                rustix::process::Signal::KILL,
            );
            return ExitCode::FAILURE;
        };
        return ExitCode::from(code as u8);
    }
    match image::engine::remove(socket, name) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("zg-worker: cannot remove container {name}: {why}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_survive_their_conversion_to_arguments() {
        let parse = |words: Vec<String>| {
            let matches = command()
                .no_binary_name(true)
                .try_get_matches_from(words)
                .unwrap();
            WorkerOptions::from_arg_matches(&matches).unwrap()
        };
        let line = "--cpus 3 --mem 5G --label a=b --resource c=2 --until 8h --trust-all-accounts --ephemeral --idle 90s";
        let options = parse(line.split(' ').map(str::to_owned).collect());
        assert_eq!(
            format!("{:?}", parse(options.to_arguments())),
            format!("{options:?}")
        );
    }
}
