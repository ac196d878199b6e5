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

/// The options with a value that only workers have.
const VALUE_OPTIONS: [&str; 3] = ["--label", "--resource", "--until"];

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
            let (own, others) = take_own_options(arguments);
            node::program::run(Role::Worker, others, |path| {
                let mut config = Config::load(path)?;
                own.iter().try_for_each(|(option, value)| apply_option(&mut config, option, value))?;
                shell::run(&config)
            })
        }
    }
}

/// Separates the options that only workers have, each with its value, from the other arguments.
fn take_own_options(arguments: Vec<OsString>) -> (Vec<(String, String)>, Vec<OsString>) {
    let (mut own, mut others) = (Vec::new(), Vec::new());
    let mut words = arguments.into_iter();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        match text.split_once('=') {
            Some((option, value)) if VALUE_OPTIONS.contains(&option) => own.push((option.into(), value.into())),
            _ if VALUE_OPTIONS.contains(&&*text) => {
                own.push((text, words.next().unwrap_or_default().to_string_lossy().into_owned()));
            }
            _ if text == TRUST_OPTION => own.push((text, String::new())),
            _ => others.push(word),
        }
    }
    (own, others)
}

fn apply_option(config: &mut Config, option: &str, value: &str) -> Result<(), String> {
    let invalid = |example: &str| format!("invalid {option} '{value}': expected for example {example}");
    match option {
        "--label" => {
            let (key, value) = value.split_once('=').ok_or_else(|| invalid("site=north"))?;
            config.labels.insert(key.into(), value.into());
        }
        "--resource" => {
            let pool = value.split_once('=').and_then(|(name, amount)| Some((name, amount.parse().ok()?)));
            let (name, amount) = pool.ok_or_else(|| invalid("fpga=2"))?;
            config.resources.insert(name.into(), amount);
        }
        "--until" => config.until = Some(value.into()),
        _ => config.trust_all_accounts = true,
    }
    Ok(())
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
