//! The command line of `zg-worker` and `zg worker`.
//!
//! The worker starts its own executable again for its helper processes: `zg-worker slot` runs programs in one slot,
//! `zg-worker watch` is the watchdog of the mount, and `zg-worker container` stands in for a container that runs in a
//! Docker Engine.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use node::program::TRUST_OPTION;
use wire::Role;

use crate::{Config, shell, slot};

/// Runs a worker or one of its helper processes, with the arguments that follow the name of the program.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    match &arguments[..] {
        [word] if word == "slot" => slot::process::run(),
        [word, mount, source] if word == "watch" && source.to_str().is_some() => {
            node::log::init();
            crate::watch::run(Path::new(mount), &source.to_string_lossy());
            ExitCode::SUCCESS
        }
        [word, what, socket, name] if word == "container" && name.to_str().is_some() => {
            contain(what, Path::new(socket), &name.to_string_lossy())
        }
        _ => {
            let (trusts, others): (Vec<_>, Vec<_>) = arguments.into_iter().partition(|word| word == TRUST_OPTION);
            node::program::run(Role::Worker, others, |path| {
                let mut config = Config::load(path)?;
                config.trust_all_accounts |= !trusts.is_empty();
                shell::run(&config)
            })
        }
    }
}

/// Runs a container in its slot, or removes it.
fn contain(what: &OsStr, socket: &Path, name: &str) -> ExitCode {
    if what == "run" {
        let Some(code) = image::engine::run(socket, name) else {
            // The container's program was killed. Die by SIGKILL too, so that the slot process reports the correct
            // cause.
            let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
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
