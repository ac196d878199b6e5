//! The `zg` command line. The commands are in `commands/`, and what they share for printing is in
//! `ui/`.

mod commands;
mod help;
#[cfg(test)]
mod hints;
mod role;
mod ui;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Arg, ArgAction, Args, ColorChoice, CommandFactory, FromArgMatches, Parser};
use client::report::Failure;
use terminal::context::Context;
use terminal::output::{Output, has_print_failed, print_failure};
use terminal::status_line;

use commands::TopLevelCommand;
use commands::job::run::run_request;

/// Run arrays of programs on many machines
#[derive(Parser)]
#[command(
    name = "zg",
    version,
    // The help has no line to spare for the version flag.
    disable_version_flag = true,
    arg = Arg::new("version").short('V').long("version").action(ArgAction::Version).hide(true),
    arg_required_else_help = true
)]
struct Cli {
    #[command(flatten)]
    global: GlobalFlags,
    #[command(subcommand)]
    command: TopLevelCommand,
}

#[derive(Args)]
#[command(next_help_heading = "Global options")]
struct GlobalFlags {
    /// Cluster name or directory [default: $ZG_CLUSTER]
    #[arg(long, global = true, value_name = "DIR")]
    cluster: Option<PathBuf>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// Print no progress or notes; in lists, only ids
    #[arg(short, long, global = true)]
    quiet: bool,
    /// Color states: auto, or never (as with NO_COLOR)
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto", value_parser = ["auto", "never"])]
    #[arg(hide_default_value = true, hide_possible_values = true)]
    color: String,
}

fn main() -> ExitCode {
    if let Some(code) = role::main() {
        return code;
    }

    // Rust ignores SIGPIPE. `zg job list | head` must end quietly, like other programs.
    node::signal::restore_default(node::signal::Signal::SIGPIPE);
    if let Some(code) = slurm::main(run_request) {
        return exit_with(code);
    }

    let cli = match parse() {
        Ok(cli) => cli,
        Err(error) => return refuse(&error),
    };
    let output = Output::new(
        cli.global.json,
        cli.global.quiet,
        cli.global.color == "never",
    );
    let context = Context {
        cluster: cli.global.cluster,
        output,
    };

    let code = match cli.command.execute(&context, command_tree) {
        Ok(0) if has_print_failed() => ExitCode::FAILURE,
        Ok(code) => ExitCode::from(code),
        Err(failure) => print_failure(&failure, context.output.is_json()),
    };
    exit_with(code)
}

fn exit_with(code: ExitCode) -> ExitCode {
    status_line::erase();

    // A program that outlives the grace period after Ctrl-C is killed.
    let endings = [libc::SIGINT, libc::SIGKILL].map(|signal| ExitCode::from(128 + signal as u8));
    if endings.contains(&code) {
        node::signal::end_if_interrupted();
    }
    code
}

fn command_tree() -> clap::Command {
    help::with_overview(help::with_aliases(Cli::command()).subcommands(role::commands()))
}

/// Parses a daily command without the `command_tree`, which takes longer to build than some
/// commands take to run. Returns `None` for other commands, for help and for errors.
fn parse_daily(words: &[OsString]) -> Option<Cli> {
    let zg = GlobalFlags::augment_args(clap::Command::new("zg"));
    let matches = zg
        .subcommands(commands::daily())
        .try_get_matches_from(words);
    Cli::from_arg_matches(&matches.ok()?).ok()
}

fn parse() -> Result<Cli, clap::Error> {
    let mut words: Vec<OsString> = std::env::args_os().collect();
    if let Some(cli) = parse_daily(&words) {
        return Ok(cli);
    }

    let color = if std::env::var_os("NO_COLOR").is_some() {
        ColorChoice::Never
    } else {
        ColorChoice::Auto
    };
    let mut command = command_tree().color(color);

    // The `help` command of clap cannot have options.
    if matches!(&words[..], [_, help, all] if help == "help" && (all == "--all" || all == "-a")) {
        command = help::with_all_commands(command);
        words.pop();
    }

    let matches = command.try_get_matches_from_mut(words)?;
    if let Some(role) = matches.subcommand_name().and_then(wire::Role::from_word) {
        let message = format!(
            "`{role}` must be the first argument of zg; it does not accept the global options"
        );
        return Err(command.error(clap::error::ErrorKind::ArgumentConflict, message));
    }
    Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
}

/// Prints why a command line was not run. This includes requests for the help and the version.
fn refuse(error: &clap::Error) -> ExitCode {
    let wants_json = std::env::args_os()
        .skip(1)
        .take_while(|word| word != "--")
        .any(|word| word == "--json");
    if let Some(failure) = help::misplaced_command(command_tree(), error) {
        return print_failure(&failure, wants_json);
    }
    if !wants_json || !error.use_stderr() {
        error.exit();
    }

    // Keep only the first paragraph; the rest is usage advice.
    let text = error.render().to_string();
    let message = text.split("\n\n").next().unwrap_or_default();
    let failure = Failure::usage(message.trim_start_matches("error: "));
    print_failure(&failure.hint("See: zg --help"), true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        command_tree().debug_assert();
    }

    #[test]
    fn daily_commands_have_the_same_options_with_and_without_the_tree() {
        let options_of = |mut command: clap::Command| {
            command.build();
            let options = command.get_arguments().map(|it| format!("{it:?}"));
            Vec::from_iter(options)
        };
        for daily in commands::daily() {
            let complete = Cli::command().find_subcommand(daily.get_name()).cloned();
            assert_eq!(options_of(daily), options_of(complete.unwrap()));
        }

        let parse = |line: &str| parse_daily(&Vec::from_iter(line.split(' ').map(Into::into)));
        assert!(parse("zg run --json -- true").unwrap().global.json);
        assert!(parse("zg -q job info 1").unwrap().global.quiet);
        for line in ["zg", "zg job", "zg run --help", "zg run --tpus 1", "zg up"] {
            assert!(parse(line).is_none(), "{line}");
        }
    }

    #[test]
    fn unknown_flags_are_refused() {
        for flags in [&["--tpus", "1"][..], &["--nonsense"]] {
            let words = [&["zg", "submit"], flags, &["--", "true"]].concat();
            let error = Cli::try_parse_from(words).err().expect("an unknown flag");
            assert_eq!(error.exit_code(), 2);
            assert!(error.to_string().contains(flags[0]), "{error}");
        }
    }

    #[test]
    fn flags_after_the_command_belong_to_it() {
        for words in [
            &["zg", "submit", "--", "ls", "--json"][..],
            &["zg", "submit", "ls", "--json"],
        ] {
            let cli = Cli::try_parse_from(words).unwrap();
            assert!(!cli.global.json);
            let TopLevelCommand::Submit(submit) = cli.command else {
                panic!("not a submit")
            };
            assert_eq!(submit.job.command, ["ls".into(), "--json".into()]);
        }
    }
}
