//! Keeps the help short and the commands easy to guess: groups, daily options, aliases, and hints.

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command};
use client::report::Failure;
use client::request::{COMMON, TABLE};

/// The commands that `zg --help` lists. The roles and a few hidden ones work too.
#[rustfmt::skip]
const GROUPS: [(&str, &[&str]); 3] = [
    ("Daily commands", &[
        "run", "submit", "list", "logs", "wait", "get", "table", "cancel", "explain", "shell",
        "ui", "allow",
    ]),
    ("Commands for jobs, data and accounts", &[
        "job", "chunk", "on", "file", "secret", "store", "task", "service", "slurm",
        "login", "whoami", "key", "token", "user", "usage", "budget", "project", "ledger",
    ]),
    ("Commands for clusters", &[
        "up", "down", "status", "top", "doctor", "dev", "server", "invite", "join", "alloc", "node",
        "cluster", "events", "backup", "restore",
    ]),
];

/// The verbs that have a short form, wherever they appear.
const ALIASES: [(&str, &str); 2] = [("list", "ls"), ("remove", "rm")];

/// Replaces the one list of commands in the help of `zg` by `GROUPS`.
pub fn with_groups(zg: Command) -> Command {
    let header = zg.get_styles().get_header();
    let literal = zg.get_styles().get_literal();

    let mut template = String::from("{about}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in names {
            let about = zg
                .find_subcommand(name)
                .and_then(Command::get_about)
                .expect("a listed command exists, and has a help text");
            template += &format!("  {literal}{name:<11}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Global options:{header:#}\n{{options}}");

    zg.help_template(template)
}

/// Adds the `ALIASES` to all commands below this one.
pub fn with_aliases(mut command: Command) -> Command {
    for (verb, alias) in ALIASES {
        // `zg job ls` is a command of its own, because it also lists the files of a job.
        if command.find_subcommand(alias).is_none() {
            command = command.mut_subcommands(|below| {
                if below.get_name() == verb {
                    below.visible_alias(alias)
                } else {
                    below
                }
            });
        }
    }
    command.mut_subcommands(with_aliases)
}

/// Leaves an option of a job out of `-h`, unless it is in daily use. `--help` has them all.
pub fn shorten(option: Arg) -> Arg {
    let is_daily = option.is_positional()
        || option.get_id() == "wait"
        || matches!(option.get_help_heading(), Some(COMMON | TABLE));
    option.hide_short_help(!is_daily)
}

/// Names the right command if the first word is unknown, but its meaning is clear.
pub fn misplaced_command(zg: Command, error: &clap::Error) -> Option<Failure> {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let word = error.get(ContextKind::InvalidSubcommand)?.to_string();

    let hint = match word.as_str() {
        "version" => "Use: zg --version".to_owned(),
        "result" | "results" => {
            "For the results of a job: zg job ls JOB. For the results of tasks: zg task result list"
                .to_owned()
        }
        "jobs" => "Use: zg list".to_owned(),
        "nodes" | "workers" => "Use: zg node list".to_owned(),
        verb => {
            zg.find_subcommand("job")?.find_subcommand(verb)?;
            format!("Use: zg job {verb}")
        }
    };

    // The unknown word may also have followed a noun, as in `zg node hold`.
    let matches = zg.allow_external_subcommands(true).try_get_matches().ok()?;
    let is_first = matches.subcommand_name() == Some(&word);
    is_first.then(|| Failure::usage(format!("zg has no command '{word}'")).hint(hint))
}
