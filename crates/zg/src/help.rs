//! Keeps the help short and the commands easy to guess: groups, daily options, aliases, and hints.

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command};
use client::report::Failure;
use client::request::{COMMON, TABLE};

/// A heading, and the commands below it.
type Group = (&'static str, &'static [&'static str]);

/// The commands that `zg --help` lists. They fit one screen.
#[rustfmt::skip]
const COMMON_GROUPS: [Group; 2] = [
    ("Daily commands", &[
        "run", "submit", "list", "logs", "wait", "get", "table", "cancel", "explain", "shell",
        "ui", "job",
    ]),
    ("Commands for your cluster", &[
        "up", "down", "login", "status", "top", "doctor", "node", "alloc",
    ]),
];

/// The commands that only `zg help --all` lists.
#[rustfmt::skip]
const OTHER_GROUPS: [Group; 5] = [
    ("Commands for jobs and data", &[
        "allow", "chunk", "on", "file", "secret", "store", "task", "service", "slurm",
    ]),
    ("Commands for accounts", &[
        "whoami", "key", "token", "user", "usage", "budget", "project", "ledger",
    ]),
    ("Commands for operators", &[
        "dev", "server", "invite", "join", "cluster", "events", "backup", "restore",
    ]),
    ("Commands that run one role", &["master", "loadbalancer", "storage", "worker", "gateway"]),
    ("Commands for installers", &["completions", "man"]),
];

/// The verbs that have a short form, wherever they appear.
const ALIASES: [(&str, &str); 2] = [("list", "ls"), ("remove", "rm")];

/// Makes the help of `zg` list only the common commands.
pub fn with_overview(zg: Command) -> Command {
    let template = template(&zg, &COMMON_GROUPS)
        + "\nSee 'zg help COMMAND' for its options, and 'zg help --all' for all commands.";
    zg.help_template(template)
}

/// Makes the help of `zg` list all commands, and the global options.
pub fn with_all_commands(zg: Command) -> Command {
    let header = zg.get_styles().get_header();
    let template = template(&zg, &[&COMMON_GROUPS[..], &OTHER_GROUPS].concat())
        + &format!("\n{header}Global options:{header:#}\n{{options}}");
    zg.help_template(template)
}

/// The start of a help template that lists these groups of commands.
fn template(zg: &Command, groups: &[Group]) -> String {
    let header = zg.get_styles().get_header();
    let literal = zg.get_styles().get_literal();
    let names = groups.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or(0);

    let mut template = String::from("{about}\n{usage-heading} {usage}\n");
    for (heading, names) in groups {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in *names {
            let about = zg
                .find_subcommand(name)
                .and_then(Command::get_about)
                .expect("a listed command exists, and has a help text");
            template += &format!("  {literal}{name:<width$}{literal:#}  {about}\n");
        }
    }
    template
}

/// Adds the `ALIASES` to all subcommands of `command`, recursively.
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

/// Suggests the right command if the first argument is unknown, but its meaning is clear.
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

    // The unknown subcommand may also have followed a noun, as in `zg node hold`.
    let matches = zg.allow_external_subcommands(true).try_get_matches().ok()?;
    let is_first = matches.subcommand_name() == Some(&word);
    is_first.then(|| Failure::usage(format!("zg has no command '{word}'")).hint(hint))
}
