//! The roles of a cluster as commands of `zg`.
//!
//! `zg master` is the same program as `zg-master`, and so is a symlink to `zg` with that name. A
//! role parses its own arguments, before anything else happens in this process.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use client::report::Failure;
use terminal::output::print_failure;
use wire::{ErrorCode, Role};

/// A role that this program contains.
struct BuiltInRole {
    role: Role,
    /// Takes the arguments without the name of the program.
    main: fn(Vec<OsString>) -> ExitCode,
}

const ROLES: &[BuiltInRole] = &[
    BuiltInRole {
        role: Role::Master,
        main: master::main,
    },
    BuiltInRole {
        role: Role::LoadBalancer,
        main: loadbalancer::main,
    },
    BuiltInRole {
        role: Role::Storage,
        main: storage::main,
    },
    BuiltInRole {
        role: Role::Worker,
        main: worker::main,
    },
    BuiltInRole {
        role: Role::Gateway,
        main: gateway::main,
    },
];

/// Runs a role if the name of this process or its first argument asks for one.
pub fn main() -> Option<ExitCode> {
    let mut words = std::env::args_os();
    let program = words.next()?;
    let name = Path::new(&program)
        .file_name()
        .and_then(OsStr::to_str)
        .and_then(|name| name.strip_prefix("zg-"));
    if let Some(named) = name.and_then(find) {
        return Some((named.main)(words.collect()));
    }

    let named = find(words.next()?.to_str()?)?;
    let arguments: Vec<OsString> = words.collect();
    if let Some(verb) = arguments.first().and_then(|word| verb_of_nodes(word)) {
        let failure = Failure::usage(format!(
            "`zg {}` runs that role, and has no command '{verb}'",
            named.role
        ));
        return Some(print_failure(
            &failure.hint(format!("Use: zg node {verb}")),
            false,
        ));
    }
    Some((named.main)(arguments))
}

/// Recognizes a `zg node` subcommand that was given in place of a role's settings file.
fn verb_of_nodes(word: &OsStr) -> Option<&str> {
    const VERBS: [&str; 8] = [
        "list", "ls", "info", "drain", "undrain", "restart", "remove", "rm",
    ];
    word.to_str()
        .filter(|word| VERBS.contains(word) && !Path::new(word).exists())
}

fn find(word: &str) -> Option<&'static BuiltInRole> {
    ROLES.iter().find(|known| known.role.word() == word)
}

/// Fails if this program would refuse the settings of a role that a server runs.
pub fn check_settings(role: Role, path: &Path) -> Result<(), Failure> {
    let refusal = match role {
        Role::LoadBalancer => loadbalancer::config::Config::load(path)
            .err()
            .map(|it| it.to_string()),
        Role::Storage => storage::Config::load(path).err().map(|it| it.to_string()),
        Role::Gateway => gateway::Config::load(path).err().map(|it| it.to_string()),
        _ => None,
    };
    refusal.map_or(Ok(()), |why| {
        Err(Failure::new(ErrorCode::ClusterInvalid, why))
    })
}

/// The roles as subcommands, for the help, the completions and the manual pages.
pub fn commands() -> impl Iterator<Item = Command> {
    let command = |role| {
        if role == Role::Worker {
            worker::command_line::command()
        } else {
            node::program::command(role)
        }
    };
    ROLES.iter().map(move |known| command(known.role))
}
